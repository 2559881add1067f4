//! Foresees whether a command ends versions of a folder, for its undo.

use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        folder::{FolderInfo, Retention},
        site::VERSION_PAGE_MAX,
    },
    id::Cid,
    site::target_root,
    time::Timestamp,
    trash::Removal,
};

use crate::cmd::{CommandContext, clock, site::all_versions, undo::Undo};

impl CommandContext {
    /// Returns whether a retention ends a version of a folder at once.
    pub(super) async fn ends_version(
        &self,
        name: &str,
        retention: Retention,
    ) -> Result<bool, Error> {
        Ok(match self.client.folder(name).await? {
            Some(folder) if retention.is_exceeded_by(folder.versions) => {
                is_due(self.end_of_oldest(&folder, retention).await?)
            }
            _ => false,
        })
    }

    /// Returns the earliest time at which the age of the oldest version no longer keeps it.
    async fn end_of_oldest(
        &self,
        folder: &FolderInfo,
        retention: Retention,
    ) -> Result<Option<Timestamp>, Error> {
        let Some(seconds) = retention.seconds else {
            return Ok(Some(Timestamp::default()));
        };
        self.read_clock().await;
        // The oldest version and its direct successor have lower numbers.
        let limit = folder
            .newest
            .number
            .saturating_sub(folder.versions)
            .saturating_add(3);
        let page = |before: u64| {
            self.client
                .folder_history(&folder.name, before.min(limit), VERSION_PAGE_MAX)
        };
        let replaced_at = match &all_versions(page).await?[..] {
            [.., next, oldest] if next.number.abs_diff(oldest.number) == 1 => next.deployed_at,
            [.., oldest] if !oldest.live => oldest.deployed_at,
            _ => return Ok(None),
        };
        let replaced_at = replaced_at.timestamp().unwrap_or_default();
        Ok(Some(
            replaced_at.plus_ms(seconds.get().saturating_mul(1000)),
        ))
    }
}

fn is_due(end: Option<Timestamp>) -> bool {
    end.is_some_and(|end| end <= clock::latest())
}

/// Undo for the versions that a save can end.
pub(super) struct Expiry<'a> {
    pub(super) undo: Undo<'a>,
    line: String,
    /// Time from which a new version ends the oldest one.
    end: Option<Timestamp>,
    /// Root with which the save ends no version.
    unchanged: Option<Cid>,
    keeps_retention: bool,
}

impl<'a> Expiry<'a> {
    pub(super) async fn new(
        context: &'a CommandContext,
        folder: Option<&FolderInfo>,
        new: Option<Retention>,
    ) -> Result<Self, Error> {
        let mut expiry = Self {
            undo: context.undo(Removal::Keep),
            line: String::new(),
            end: None,
            unchanged: None,
            keeps_retention: true,
        };
        if let Some(folder) = folder
            && let retention = new.unwrap_or(folder.retention)
            && retention.is_exceeded_by(folder.versions + 1)
        {
            expiry.line = expiry.undo.line().await?;
            expiry.end = context.end_of_oldest(folder, retention).await?;
            expiry.keeps_retention = retention == folder.retention;
            // A restore or an incomplete version can have left a surplus.
            expiry.unchanged = target_root(&folder.newest.target)
                .filter(|_| !retention.is_exceeded_by(folder.versions));
        }
        Ok(expiry)
    }

    /// Prints the undo if a version with this root ends older ones.
    pub(super) fn announce(&self, root: Option<Cid>, bar: &ProgressBar) -> Result<(), Error> {
        if !is_due(self.end) || root.is_some() && root == self.unchanged {
            return Ok(());
        }
        match self.undo.print(&self.line, bar) {
            // A full log must not stop a nightly backup.
            Err(error) if !self.keeps_retention => Err(Error::Upload(error.to_string())),
            _ => Ok(()),
        }
    }
}
