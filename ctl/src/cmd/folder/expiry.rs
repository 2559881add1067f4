//! Foresees whether a command ends versions of a folder, for its undo.

use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::folder::{FolderInfo, Retention},
    id::Cid,
    site::target_root,
    time::Timestamp,
    trash::Removal,
};

use crate::cmd::{CommandContext, clock, undo::Undo};

const NEVER: Timestamp = Timestamp(u64::MAX);

impl CommandContext {
    /// Returns whether the request for a retention ends a version of a folder at once.
    pub(super) async fn ends_version(
        &self,
        name: &str,
        retention: Retention,
    ) -> Result<bool, Error> {
        Ok(match self.client.folder(name).await? {
            Some(folder) if !folder.newest.incomplete => {
                let retention = folder.retention.changed_by(retention);
                retention.is_exceeded_by(folder.versions)
                    && is_due(self.end_of_oldest(&folder, retention).await)
            }
            _ => false,
        })
    }

    /// Returns the time from which its age no longer keeps the oldest version.
    async fn end_of_oldest(&self, folder: &FolderInfo, retention: Retention) -> Timestamp {
        if retention.seconds.is_some() {
            self.read_clock().await;
        }
        let replaced_at = folder.oldest_replaced_at.and_then(|at| at.timestamp());
        retention.end_after(replaced_at.unwrap_or(NEVER))
    }
}

fn is_due(end: Timestamp) -> bool {
    end <= clock::latest()
}

/// Undo for the versions that a save can end.
pub(super) struct Expiry<'a> {
    pub(super) undo: Undo<'a>,
    line: String,
    /// Time from which a new version ends the oldest one.
    end: Timestamp,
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
            end: NEVER,
            unchanged: None,
            keeps_retention: true,
        };
        if let Some(folder) = folder
            && let retention = new.map_or(folder.retention, |new| folder.retention.changed_by(new))
            && retention.is_exceeded_by(folder.versions + 1)
        {
            expiry.line = expiry.undo.line().await?;
            expiry.end = context.end_of_oldest(folder, retention).await;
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
