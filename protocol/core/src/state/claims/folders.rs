//! Retention of the versions of folders.
//!
//! No version ends with the command that adds its successor. A later command follows when the successor has its copies.

use super::revisions::Outcome;
use crate::{
    claim::Deployment,
    command::{LEVEL_RETENTION, LEVEL_VERSIONS, Rejection},
    pin::PinSpec,
    placement::{MAX_SIZE_KEY, RULES_KEY},
    records::{
        folder::{
            BRANCHES_MAX, Branch, MESSAGE_BYTES_MAX, Retention, VersionOptions, branch_of, label,
            split_key,
        },
        version::Version,
    },
    site::Site,
    state::{
        apply::CommandError, pin_commands::CommandContext, query, trash::Unfinished, tx::StoreError,
    },
    time::Timestamp,
    trash::Removal,
    tree::is_tree,
};

/// Maximum number of versions that one command ends.
const EXPIRED_VERSIONS_MAX: usize = 256;
/// Maximum number of commands whose waiting versions keep their ID.
const UNFINISHED_MAX: usize = 1024;

/// Checks that exactly the deployments to a folder have its options, and that they come from its owner.
pub(super) fn check_folder(deployment: &Deployment) -> Result<(), Rejection> {
    match (split_key(&deployment.host), &deployment.folder) {
        (None, None) => Ok(()),
        (Some((tenant, _)), Some(options))
            if tenant == deployment.tenant.as_deref()
                && options.message.len() <= MESSAGE_BYTES_MAX
                && options.branches.len() <= BRANCHES_MAX =>
        {
            Ok(())
        }
        _ => Err(Rejection::RecordConflict(
            "invalid version of a folder".to_owned(),
        )),
    }
}

/// Adds the metadata that does not affect the placement, as far as the limits allow. Catalogs select versions by it.
pub(super) fn take_metadata(spec: &mut PinSpec, from: &PinSpec) {
    let (mut extended, mut metadata) = (spec.clone(), from.metadata.clone());
    metadata.retain(|key, _| key != RULES_KEY && key != MAX_SIZE_KEY);
    extended.metadata.extend(metadata);
    if extended.check_restored_limits().is_ok() {
        *spec = extended;
    }
}

impl CommandContext<'_> {
    /// Puts a new version into a branch, and returns the start of that. A restore brings the branches of its backup.
    pub(super) fn enter_branch(
        &self,
        folder: &mut Site,
        number: u64,
        deployment: &Deployment,
    ) -> Option<Timestamp> {
        let options = deployment.folder.as_ref()?;
        if is_tree(&folder.host) || self.header.feature_level < LEVEL_VERSIONS {
            return None;
        }
        let next = Branch {
            first: number,
            begun_at: self.log_time,
        };
        match deployment.number {
            Some(_) => folder.history.branches.clone_from(&options.branches),
            None => folder.history.extend_branch(next, self.header.epoch),
        }
        branch_of(&folder.history.branches, number)
    }

    /// Prepares a folder for the later versions in a backup.
    pub(super) fn continue_history(
        &mut self,
        mut folder: Site,
        newest: (u64, &str),
        saved: &VersionOptions,
    ) -> Result<(), CommandError> {
        let history = query::restored_history(self.tx, &folder, newest, saved)??;
        if history == folder.history {
            return Ok(());
        }
        let note = (history.retention != folder.history.retention).then(|| "retention".to_owned());
        folder.history = history;
        if note.is_some() {
            self.note_settings(&mut folder);
        }
        self.reschedule_expiry(&mut folder)?;
        Ok(self.write_site(folder, note)?)
    }

    /// Records in the versions of a folder that `newest` takes the place of the live one.
    pub(super) fn replace_newest(
        &mut self,
        folder: &mut Site,
        newest: &Version,
        options: &VersionOptions,
        outcome: Outcome,
    ) -> Result<(), StoreError> {
        let mut newest = Version {
            replaced_at: None,
            is_incomplete: outcome.is_incomplete,
            ..newest.clone()
        };
        self.note_save(folder, options.follows.is_some());
        if folder.history.live != newest.number {
            if let Some(former) = query::version(self.tx, &folder.host, folder.history.live)? {
                self.write_version(&Version {
                    replaced_at: Some(self.log_time),
                    ..former
                })?;
            }
            if newest.message.is_empty() {
                newest.message.clone_from(&options.message);
            }
        }
        let retention = &mut folder.history.retention;
        *retention = match (outcome.keeps_settings, options.retention) {
            (false, Some(request)) => self.changed_retention(*retention, request),
            (_, request) => retention.widened_by(request),
        };
        self.write_version(&newest)
    }

    fn changed_retention(&self, present: Retention, request: Retention) -> Retention {
        match self.header.feature_level >= LEVEL_RETENTION {
            true => present.changed_by(request),
            false => request,
        }
    }

    /// Returns the oldest versions that the count does not keep, each with the end of its time.
    fn surplus(
        &self,
        folder: &Site,
        limit: usize,
    ) -> Result<Vec<(Version, Timestamp)>, StoreError> {
        let history = &folder.history;
        let counts = (0..=history.count).rev().take(limit);
        let excess = counts
            .take_while(|count| history.retention.is_exceeded_by(*count))
            .count();
        if excess == 0 {
            return Ok(Vec::new());
        }
        let oldest = query::replaced_versions(self.tx, folder, excess)?.into_iter();
        Ok(Vec::from_iter(oldest.map(|(version, at)| {
            (version, history.retention.end_after(at))
        })))
    }

    /// Returns the number of the newest version whose time has ended.
    fn last_due(&self, folder: &Site) -> Result<Option<u64>, StoreError> {
        let mut limit = 2;
        loop {
            let mut due = self.surplus(folder, limit)?;
            due.truncate(
                due.iter()
                    .take_while(|(_, end)| *end <= self.log_time)
                    .count(),
            );
            if due.len() < limit {
                return Ok(due.pop().map(|(version, _)| version.number));
            }
            limit *= 8;
        }
    }

    /// Gives the versions that this command has made due its ID. Those that were due before keep theirs.
    ///
    /// While the live version is incomplete, they wait for the ID of the save that lets them end.
    fn begin_removal(&mut self, folder: &Site) -> Result<(), StoreError> {
        let subject = Unfinished::Versions(&folder.host);
        let removes = self.removal() == Some(Removal::Keep) && self.is_live_complete(folder)?;
        let own = self.removal_id().filter(|_| removes);
        let mut removals = self.unfinished(subject)?;
        removals.extend(own.map(|id| (id, u64::MAX)));
        removals.truncate(UNFINISHED_MAX);
        if removals.is_empty() {
            return Ok(());
        }
        match self.last_due(folder)? {
            Some(due) => {
                removals.truncate(removals.partition_point(|(_, last)| *last < due) + 1);
                removals
                    .iter_mut()
                    .for_each(|(_, last)| *last = due.min(*last));
            }
            None => removals.clear(),
        }
        self.set_unfinished(subject, &removals)
    }

    /// No version ends while the live one is incomplete.
    fn next_to_expire(&self, folder: &Site) -> Result<Option<(Version, Timestamp)>, StoreError> {
        let Some(next) = self.surplus(folder, 1)?.pop() else {
            return Ok(None);
        };
        Ok(self.is_live_complete(folder)?.then_some(next))
    }

    fn is_live_complete(&self, folder: &Site) -> Result<bool, StoreError> {
        let live = query::version(self.tx, &folder.host, folder.history.live)?;
        Ok(live.is_some_and(|live| !live.is_incomplete))
    }

    pub(super) fn schedule_expiry(&mut self, folder: &mut Site) -> Result<(), StoreError> {
        folder.history.next_expiry = self.next_to_expire(folder)?.map(|(_, end)| end);
        self.begin_removal(folder)
    }

    /// Like [`Self::schedule_expiry`], unless a restore has suspended the expiry.
    pub(super) fn reschedule_expiry(&mut self, folder: &mut Site) -> Result<(), StoreError> {
        match folder.history.next_expiry {
            Some(_) => self.schedule_expiry(folder),
            None => Ok(()),
        }
    }

    pub(super) fn set_retention(
        &mut self,
        key: &str,
        retention: Retention,
    ) -> Result<(), CommandError> {
        let mut folder = self.existing_site(key)?;
        folder.history.retention = self.changed_retention(folder.history.retention, retention);
        self.note_settings(&mut folder);
        self.schedule_expiry(&mut folder)?;
        Ok(self.write_site(folder, Some("retention".to_owned()))?)
    }

    pub(super) fn remove_version(&mut self, key: &str, number: u64) -> Result<(), CommandError> {
        let (mut folder, name) = (self.existing_site(key)?, label(key));
        if folder.history.live == number {
            let text = format!(
                "cannot remove version {number} of folder {name}: it is the newest one; \
                 save another one first, or remove all versions with \"folder rm {name}\""
            );
            return Err(Rejection::RecordConflict(text).into());
        }
        let unknown = || Rejection::UnknownRecord(format!("folder {name} has no version {number}"));
        let version = query::version(self.tx, key, number)?.ok_or_else(unknown)?;
        self.end_version(&mut folder, version)?;
        self.reschedule_expiry(&mut folder)?;
        Ok(self.write_site(folder, None)?)
    }

    pub(super) fn expire_versions(
        &mut self,
        key: &str,
        newest: &str,
        now: Timestamp,
    ) -> Result<(), CommandError> {
        let mut folder = self.existing_site(key)?;
        if folder.target != newest || folder.history.next_expiry.is_none() {
            return Ok(());
        }
        let subject = Unfinished::Versions(key);
        let (mut removals, own) = (self.unfinished(subject)?, self.removal_id());
        for _ in 0..EXPIRED_VERSIONS_MAX {
            match self.next_to_expire(&folder)? {
                Some((version, end)) if end <= now.min(self.log_time) => {
                    let begun = removals.iter().find(|(_, last)| *last >= version.number);
                    self.set_removal_id(begun.map(|(id, _)| *id).or(own));
                    removals.retain(|(_, last)| *last > version.number);
                    self.end_version(&mut folder, version)?
                }
                _ => break,
            }
        }
        self.set_unfinished(subject, &removals)?;
        folder.history.next_expiry = self.next_to_expire(&folder)?.map(|(_, end)| end);
        Ok(self.write_site(folder, None)?)
    }
}
