//! Finds sharded content of which a part has no pin, for example after a partial restore.
//!
//! No peer stores the root itself, so the replica index cannot judge it.

use std::{collections::BTreeSet, time::Duration};

use ipfs_cluster_protocol::{
    api::overview::ProblemCode,
    id::{Cid, PinSeq},
    limits::PAGE_MAX,
    state::query,
};
use tokio::time::{sleep, timeout};

use crate::{
    causes::{Finding, PinKind, list, restore_content},
    cluster::{Cluster, ClusterError},
};

/// Minimum pause between two passes.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// Further pause for each root.
const PAUSE_PER_ROOT: Duration = Duration::from_millis(100);
/// Interval between two passes if no pin changes. An unreadable list may have arrived since.
const IDLE_INTERVAL: Duration = Duration::from_secs(300);

impl Cluster {
    /// Reports the roots that lack a part in two passes. A restore adds the parts one by one.
    pub(super) async fn check_shards(&self) {
        let mut applied = self.0.consensus.state().applied();
        let mut before = BTreeSet::new();
        loop {
            applied.mark_unchanged();
            sleep(PAUSE_MIN).await;
            let (roots, mut found) = (self.0.replicas.sharded_roots(), BTreeSet::new());
            for seq in &roots {
                found.extend(self.incomplete_root(PinSeq(seq)).await.ok().flatten());
                sleep(PAUSE_PER_ROOT).await;
            }
            let cids = Vec::from_iter(found.intersection(&before).map(Cid::to_string));
            let problem = (!cids.is_empty()).then(|| {
                let message = format!(
                    "sharded content lacks pins of its shards: {}",
                    list(&cids, "and")
                );
                Finding::new(message, restore_content(PinKind::Sharded))
            });
            self.0.problems.set(ProblemCode::ShardsMissing, problem);
            if std::mem::replace(&mut before, found) == before && !roots.is_empty() {
                let _ = timeout(IDLE_INTERVAL, applied.changed()).await;
            }
        }
    }

    async fn incomplete_root(&self, seq: PinSeq) -> Result<Option<Cid>, ClusterError> {
        let pin = self
            .read_state(move |state| query::live_pins(state, &[seq]))
            .await?
            .pop();
        let Some((root, list)) = pin.and_then(|pin| Some((pin.spec.cid, pin.spec.related_cid?)))
        else {
            return Ok(None);
        };
        // A pinned list that no peer can read has a problem of its own.
        let is_complete = self.are_pinned(&[list]).await?
            && self
                .are_pinned(&self.read_shards(list).await.unwrap_or_default())
                .await?;
        Ok((!is_complete).then_some(root))
    }

    async fn are_pinned(&self, cids: &[Cid]) -> Result<bool, ClusterError> {
        for page in cids.chunks(PAGE_MAX) {
            let page = page.to_vec();
            if self
                .read_state(move |state| query::pins_by_cid(state, &page))
                .await?
                .contains(&None)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
