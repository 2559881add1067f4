//! Lets this peer pin the roots of a tree one after the other, each by its difference to the newest one that it has.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use ipfs_cluster_protocol::{claim::Owner, id::Cid, pin::Pin, reconcile::Desired, state::query};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::{
    JobContext,
    base::Base,
    job::{Job, JobResult},
    queue::Priority,
    tenant_pins::WantedPin,
};

type Turn = tokio::sync::Mutex<()>;

/// Turns of the jobs, by the keys of their trees.
#[derive(Debug, Clone, Default)]
pub(super) struct TreeTurns(Arc<Mutex<BTreeMap<String, Weak<Turn>>>>);

impl TreeTurns {
    /// Waits for the earlier roots. Without `waits`, returns `None` if there are any.
    async fn take(&self, key: String, waits: bool) -> Option<OwnedMutexGuard<()>> {
        let turn = {
            let mut turns = self.0.lock();
            turns.retain(|_, turn| turn.strong_count() > 0);
            let entry = turns.entry(key).or_default();
            let turn = entry.upgrade().unwrap_or_default();
            *entry = Arc::downgrade(&turn);
            turn
        };
        match waits {
            true => Some(turn.lock_owned().await),
            false => turn.try_lock_owned().ok(),
        }
    }
}

impl JobContext {
    /// Waits for the turn of a root of a tree, and selects its base. The error is the result of the job.
    pub(super) async fn prepare_root(
        &self,
        job: &Job,
        wanted: &mut WantedPin,
    ) -> Result<Option<OwnedMutexGuard<()>>, JobResult> {
        let is_in_tree = |pin: &&Pin| {
            let mut owners = pin.claims.iter().flat_map(|claims| &claims.owners);
            owners.any(|owner: &Owner| owner.tree().is_some())
        };
        let (Some(pin), Desired::Hold { spec, .. }) =
            (wanted.pin.as_ref().filter(is_in_tree), &mut wanted.desired)
        else {
            return Ok(None);
        };
        if !pin.is_only_in_trees() {
            self.parts.ipfs.announce_again(&spec.cid);
        }
        let Some((key, _)) = self.other_roots(pin.clone()).await else {
            return Ok(None);
        };
        let turn = self.trees.take(key, job.priority != Priority::Local).await;
        let turn = turn.ok_or(JobResult::BlocksMissing)?;
        let (_, roots) = self.other_roots(pin.clone()).await.unwrap_or_default();
        spec.pin_update = self.first_whole_root(roots).await;
        Ok(Some(turn))
    }

    async fn other_roots(&self, pin: Pin) -> Option<(String, Vec<Cid>)> {
        let read = self
            .parts
            .state
            .read(move |state| query::other_roots(state, &pin));
        read.await.ok()?
    }

    /// Returns the first of these roots that the IPFS node has pinned. The status table lags behind the last job.
    async fn first_whole_root(&self, roots: Vec<Cid>) -> Option<Cid> {
        for root in roots {
            if self.is_whole(Base::Root(root)).await {
                return Some(root);
            }
        }
        None
    }
}
