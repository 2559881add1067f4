//! Waits until a pin has enough copies.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use ipfs_cluster_protocol::{
    api::{
        copies::{CopiesGoal, CopiesState, PinCopies},
        status::{GlobalPinInfo, PinInfoShort, TrackerStatus},
    },
    command::LEVEL_GROWTH,
    id::Cid,
    pin::Pin,
    rpc::Confirmation,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::{Instant, sleep_until};

use super::parts::shard_list;
use crate::cluster::{
    Cluster, ClusterError,
    tenants::{SeenPin, hide_errors},
    write::BRIEF_WAIT,
};

/// First and maximum time between two counts. The time doubles.
const COUNT_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(200));

#[derive(Debug, Clone, Copy)]
struct Goal {
    copies: CopiesGoal,
    /// Time of the request, and the maximum age of the hashes at that time.
    hashes: Option<(Instant, Duration)>,
}

/// Takes a reported copy out of the count.
pub(super) fn discount(shown: &mut PinInfoShort, status: TrackerStatus, error: String) {
    (shown.status, shown.error, shown.attempt_count) = (status, error, 0);
}

impl Cluster {
    /// Returns the copies of a pin when they suffice, when waiting is in vain, or at the deadline.
    /// Sharded content has enough copies when all of its parts have.
    pub async fn wait_for_copies(
        &self,
        cid: Cid,
        goal: CopiesGoal,
        deadline: Instant,
    ) -> Result<PinCopies, ClusterError> {
        self.wait_for_hashed_copies(cid, goal, None, deadline).await
    }

    /// Like [`Self::wait_for_copies`]. With an age, only those copies suffice that their peers have hashed
    /// within this time.
    #[doc(hidden)]
    pub fn wait_for_hashed_copies(
        &self,
        cid: Cid,
        copies: CopiesGoal,
        age: Option<Duration>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<PinCopies, ClusterError>> {
        let hashes = age.map(|age| (Instant::now(), age));
        Box::pin(self.wait_for_goal(cid, Goal { copies, hashes }, deadline))
    }

    async fn wait_for_goal(
        &self,
        cid: Cid,
        goal: Goal,
        deadline: Instant,
    ) -> Result<PinCopies, ClusterError> {
        let spec = self.seen_pin(cid).await?.map(|seen| seen.pin.spec);
        let Some((list, name)) = spec.and_then(|spec| Some((shard_list(&spec)?, spec.name))) else {
            return self.wait_for_part(cid, goal, deadline).await;
        };
        let mut worst = self.wait_for_shards(list, goal, deadline).await?;
        if worst.state == CopiesState::NotPinned {
            worst.state = CopiesState::Missing;
        }
        if worst.state != CopiesState::Enough && !worst.error.is_empty() {
            worst.error = format!("part {}: {}", worst.cid, worst.error);
        }
        (worst.cid, worst.name) = (cid, name);
        Ok(worst)
    }

    /// Returns the first part without enough copies, or else the part with the fewest copies.
    async fn wait_for_shards(
        &self,
        list: Cid,
        goal: Goal,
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
            let doubt = std::cmp::max(&worst.error, &found.error).clone();
            worst = std::cmp::min_by_key(worst, found, |part| part.copies);
            worst.error = doubt;
        }
        Ok(worst)
    }

    async fn wait_for_part(
        &self,
        cid: Cid,
        goal: Goal,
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

    async fn count_pin_copies(&self, cid: Cid, goal: Goal) -> Result<PinCopies, ClusterError> {
        let view = self.status_view(false).await?;
        let Some(SeenPin { pin, is_shared }) = self.seen_pin(cid).await? else {
            let info = self
                .0
                .tables
                .read(|tables| view.unpinned_status(cid, None, tables, wall_clock()));
            return Ok(PinCopies::count(&info, -1, goal.copies));
        };
        let mut info = self.0.tables.read(|tables| {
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
            info
        });
        view.discount_stores(&pin, &mut info);
        let count =
            |info: &GlobalPinInfo| PinCopies::count(info, pin.spec.replication.min(), goal.copies);
        let mut copies = count(&info);
        // Older members confirm with any hash of the last hour.
        if let Some((at, age)) = goal.hashes
            && copies.state == CopiesState::Enough
            && self.has_level_within(LEVEL_GROWTH, BRIEF_WAIT).await?
        {
            let reading = self
                .keep_hashed_copies(&pin, &mut info, age.saturating_add(at.elapsed()))
                .await;
            copies = count(&info);
            copies.hashing = Some(reading);
        }
        Ok(copies)
    }

    /// Lets the holders hash their copies. Returns the number of those that have not finished.
    async fn keep_hashed_copies(&self, pin: &Pin, info: &mut GlobalPinInfo, age: Duration) -> u32 {
        let mut queries = Vec::new();
        for (peer, shown) in &mut info.peer_map {
            if shown.status == TrackerStatus::Pinned {
                queries.push(async move {
                    (
                        self.ask_for_recent_copy(peer, pin.seq, pin.rev, Some(age))
                            .await,
                        shown,
                    )
                });
            }
        }
        let mut reading = 0;
        for (confirmation, shown) in join_all(queries).await {
            let error = match confirmation {
                Confirmation::Hashed => continue,
                Confirmation::Reading => {
                    reading += 1;
                    shown.status = TrackerStatus::Pinning;
                    continue;
                }
                Confirmation::Unknown(reason) if !self.is_limited() => reason,
                _ => "a peer does not confirm its copy".to_owned(),
            };
            discount(shown, TrackerStatus::PinError, error);
        }
        reading
    }
}
