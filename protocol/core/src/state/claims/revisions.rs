//! Saves of a folder that overlap with its other changes.
//!
//! **Invariant:** a save weakens nothing that its folder has got after the revision which the save follows.

use super::{change::ClaimChange, folders::take_metadata};
use crate::{
    claim::{Claim, Deployment, Owner},
    command::LEVEL_REVISIONS,
    pin::PinSpec,
    placement::MAX_SIZE_KEY,
    records::version::Version,
    site::{Site, target_root},
    state::{pin_commands::CommandContext, tx::StoreError},
};

/// Result of the comparison of a save with its folder.
#[derive(Clone, Copy)]
pub(super) struct Outcome {
    /// Whether another save has ended since the client began to list its files.
    pub(super) is_overtaken: bool,
    /// Whether the retention may be newer than the save.
    pub(super) keeps_retention: bool,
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
            keeps_retention: follows.is_some_and(|known| known != latest),
            is_incomplete,
        }
    }
}

impl CommandContext<'_> {
    fn has_revisions(&self) -> bool {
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
            (folder.history.save_mark, folder.history.retention_mark) = (mark, 0);
        }
    }

    pub(super) fn note_retention(&self, folder: &mut Site) {
        if self.has_revisions() {
            folder.history.retention_mark = self.next_revision(folder);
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

    /// Returns the options of the newest version if they are newer than a save.
    pub(super) fn newer_options(
        &self,
        folder: &Site,
        outcome: Outcome,
    ) -> Result<Option<PinSpec>, StoreError> {
        if !(outcome.is_overtaken && self.has_revisions()) {
            return Ok(None);
        }
        let live = self.version_claim(&folder.host, folder.history.live, &folder.target)?;
        Ok(live.map(|claim| claim.spec))
    }

    /// Gives a version the `newer` copies, rules and metadata, which later versions inherit. It only adds metadata and copies.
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
        let (spec, placement) = (&mut claim.spec, newer.placement());
        // No peers may exist for the copies of one save under the rules of the other.
        spec.replication = match own.placement().rules == placement.rules {
            true => newer.replication.join(own.replication),
            false => newer.replication,
        };
        spec.metadata.clone_from(&newer.metadata);
        if placement.max_size.is_some_and(|limit| limit < own.size) {
            spec.metadata.remove(MAX_SIZE_KEY);
        }
        if spec.check_restored_limits().is_err() {
            (spec.origins, spec.user_allocations) = Default::default();
        }
        own.metadata
            .retain(|key, _| !newer.metadata.contains_key(key));
        take_metadata(spec, &own);
        self.change_claims(&own.cid, ClaimChange::new([], [claim]))
    }
}
