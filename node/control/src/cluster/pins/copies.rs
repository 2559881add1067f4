//! Waits until a pin has enough copies.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::copies::{CopiesGoal, CopiesState, PinCopies},
    id::Cid,
    pin::PinType,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::{Instant, sleep_until};

use crate::cluster::{
    Cluster, ClusterError,
    tenants::{SeenPin, hide_errors},
};

/// First and maximum time between two counts. The time doubles.
const COUNT_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(200));

impl Cluster {
    /// Returns the copies of a pin when they suffice, when waiting is in vain, or at the deadline.
    /// Sharded content has enough copies when all of its parts have.
    pub async fn wait_for_copies(
        &self,
        cid: Cid,
        goal: CopiesGoal,
        deadline: Instant,
    ) -> Result<PinCopies, ClusterError> {
        let spec = self.seen_pin(cid).await?.map(|seen| seen.pin.spec);
        let sharded = spec.filter(|spec| spec.pin_type == PinType::Meta);
        let Some((list, name)) = sharded.and_then(|spec| Some((spec.related_cid?, spec.name)))
        else {
            return self.wait_for_part(cid, goal, deadline).await;
        };
        let mut worst = self.wait_for_shards(list, goal, deadline).await?;
        if worst.state == CopiesState::NotPinned {
            worst.state = CopiesState::Missing;
        }
        if !worst.error.is_empty() {
            worst.error = format!("part {}: {}", worst.cid, worst.error);
        }
        (worst.cid, worst.name) = (cid, name);
        Ok(worst)
    }

    /// Returns the first part without enough copies, or else the part with the fewest copies.
    async fn wait_for_shards(
        &self,
        list: Cid,
        goal: CopiesGoal,
        deadline: Instant,
    ) -> Result<PinCopies, ClusterError> {
        let mut worst = self.wait_for_part(list, goal, deadline).await?;
        if worst.state != CopiesState::Enough {
            return Ok(worst);
        }
        let Some(shards) = self.read_shards(list).await else {
            sleep_until(deadline).await;
            (worst.state, worst.copies) = (CopiesState::Fetching, 0);
            "failed to read the shard list".clone_into(&mut worst.error);
            return Ok(worst);
        };
        for shard in shards {
            let found = self.wait_for_part(shard, goal, deadline).await?;
            if found.state != CopiesState::Enough {
                return Ok(found);
            }
            worst = std::cmp::min_by_key(worst, found, |part| part.copies);
        }
        Ok(worst)
    }

    async fn wait_for_part(
        &self,
        cid: Cid,
        goal: CopiesGoal,
        deadline: Instant,
    ) -> Result<PinCopies, ClusterError> {
        let mut interval = COUNT_INTERVALS.0;
        loop {
            let found = self.count_pin_copies(cid, goal).await?;
            if found.state.ends_wait() || Instant::now() >= deadline {
                return Ok(found);
            }
            sleep_until(deadline.min(Instant::now() + interval)).await;
            interval = COUNT_INTERVALS.1.min(2 * interval);
        }
    }

    async fn count_pin_copies(
        &self,
        cid: Cid,
        goal: CopiesGoal,
    ) -> Result<PinCopies, ClusterError> {
        let view = self.status_view(false).await?;
        let seen = self.seen_pin(cid).await?;
        Ok(self.0.tables.read(|tables| {
            let Some(SeenPin { pin, is_shared }) = seen else {
                let info = view.unpinned_status(cid, None, tables, wall_clock());
                return PinCopies::count(&info, -1, goal);
            };
            let mut info = view.pin_status(&pin, tables);
            if is_shared {
                hide_errors(&mut info);
            }
            // An attempt without a response of the IPFS node says nothing about the content.
            for (peer, shown) in &mut info.peer_map {
                if let Some((_, Some(attempt))) = tables.status(peer, pin.seq, pin.rev) {
                    shown.attempt_count = attempt.attempts.into();
                }
            }
            PinCopies::count(&info, pin.spec.replication.min(), goal)
        }))
    }
}
