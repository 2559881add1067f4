//! Saves of a folder that overlap with its other changes.
//!
//! **Invariant:** a save weakens nothing that its folder has got after the revision which the save follows.

use super::{change::ClaimChange, folders::take_metadata};
use crate::{
    claim::{Claim, Deployment, Owner},
    command::{LEVEL_REVISIONS, Rejection},
    pin::PinSpec,
    records::{folder::split_key, version::Version},
    site::{Site, target_root},
    state::{apply::CommandError, pin_commands::CommandContext, tx::StoreError},
};

/// Result of the comparison of a save with its folder.
#[derive(Clone, Copy)]
pub(super) struct Outcome {
    /// Whether another save has ended since the client began to list its files.
    pub(super) is_overtaken: bool,
    /// Whether the retention, the copies, the rules or the metadata may be newer than the save.
    pub(super) keeps_settings: bool,
    pub(super) is_incomplete: bool,
}

impl Outcome {
    /// `existing` is the version of the deployment, unless it is new.
    pub(super) fn of(deployment: &Deployment, folder: &Site, existing: Option<&Version>) -> Self {
        let (options, history) = (deployment.folder.as_ref(), &folder.history);
        let (saved, latest) = (history.revision_of_save(), history.revision());
        let follows = options.and_then(|it| it.follows).filter(|_| saved > 0);
        let is_overtaken = follows.is_some_and(|known| !(saved..=latest).contains(&known));
        let is_incomplete = options.is_some_and(|options| options.is_incomplete)
            || existing.map_or(is_overtaken, |version| {
                version.is_incomplete && (is_overtaken || deployment.number.is_some())
            });
        Self {
            is_overtaken,
            keeps_settings: follows.is_some_and(|known| known != latest),
            is_incomplete,
        }
    }
}

impl CommandContext<'_> {
    pub(super) fn has_revisions(&self) -> bool {
        self.header.feature_level >= LEVEL_REVISIONS
    }

    fn next_revision(&self, folder: &Site) -> u64 {
        // A recovery repeats the revisions of the state, and commands can share their time. JavaScript reads 53 bits.
        let mark = (self.log_time.0 << 10) | (self.rev.0 % 1024);
        match self.has_revisions() {
            true => mark.max(folder.history.revision().saturating_add(1)),
            false => mark,
        }
    }

    /// Gives a folder the revision of a save. At earlier levels, the first command with `follows` begins that.
    pub(super) fn note_save(&self, folder: &mut Site, has_follows: bool) {
        if self.has_revisions() || has_follows || folder.history.save_mark > 0 {
            let mark = self.next_revision(folder);
            (folder.history.save_mark, folder.history.settings_mark) = (mark, 0);
        }
    }

    pub(super) fn note_settings(&self, folder: &mut Site) {
        if self.has_revisions() {
            folder.history.settings_mark = self.next_revision(folder);
        }
    }

    fn version_claim(
        &self,
        host: &str,
        number: u64,
        target: &str,
    ) -> Result<Option<Claim>, StoreError> {
        let owner = Owner::Version(host.to_owned(), number);
        target_root(target).map_or(Ok(None), |root| self.claim(&root, &owner))
    }

    /// Gives the folders a new revision whose newest versions are among the owners of edited claims.
    pub(super) fn note_edit(&mut self, claims: &[Claim]) -> Result<(), StoreError> {
        for claim in claims {
            if let Owner::Version(key, number) = &claim.owner
                && self.has_revisions()
                && split_key(key).is_some()
                && let Some(mut folder) = self.site(key)?
                && folder.history.live == *number
            {
                self.note_settings(&mut folder);
                self.write_site(folder, None)?;
            }
        }
        Ok(())
    }

    /// Returns the options of the newest version if they may be newer than a save. Fails if its content exceeds their limit.
    pub(super) fn newer_options(
        &self,
        folder: &Site,
        target: &str,
        outcome: Outcome,
    ) -> Result<Option<PinSpec>, CommandError> {
        if !(outcome.keeps_settings && self.has_revisions()) {
            return Ok(None);
        }
        let Some(live) = self.version_claim(&folder.host, folder.history.live, &folder.target)?
        else {
            return Ok(None);
        };
        if let Some(root) = target_root(target)
            && let Some((_, row)) = self.live_row(&root)?
            && let Err(error) = live.spec.placement().check_size(row.spec.size)
        {
            let text = format!("the folder has changed meanwhile, and keeps its limit: {error}");
            return Err(Rejection::LimitExceeded(text).into());
        }
        Ok(Some(live.spec))
    }

    /// Gives a version the `newer` options, which later versions inherit. It adds its metadata, and under the same rules its copies.
    pub(super) fn keep_options(
        &mut self,
        version: &Version,
        newer: &PinSpec,
    ) -> Result<(), StoreError> {
        let Some(mut claim) = self.version_claim(&version.host, version.number, &version.target)?
        else {
            return Ok(());
        };
        let mut own = claim.spec.clone();
        let spec = &mut claim.spec;
        // No peers may exist for the copies of one save under the rules of the other.
        spec.replication = match own.placement().rules == newer.placement().rules {
            true => newer.replication.join(own.replication),
            false => newer.replication,
        };
        spec.metadata.clone_from(&newer.metadata);
        if spec.check_restored_limits().is_err() {
            (spec.origins, spec.user_allocations) = Default::default();
        }
        own.metadata
            .retain(|key, _| !newer.metadata.contains_key(key));
        take_metadata(spec, &own);
        self.change_claims(&own.cid, ClaimChange::new([], [claim]))
    }
}
