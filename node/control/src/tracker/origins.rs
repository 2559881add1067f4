//! Turns to the origins of a pin while its job receives no block.

use std::{convert::Infallible, time::Duration};

use ipfs_cluster_ipfs::{connect_origins, copy::Origins};
use ipfs_cluster_protocol::{pin::PinSpec, reconcile::Desired, state::StateRead};
use tokio::time::sleep;

use super::{JobContext, job::Job, received::ReceivedContent, tenant_pins::WantedPin};

/// Time without a block after which a job reads its pin again.
const PAUSE: Duration = Duration::from_secs(5);
/// Time without a block after which a job connects to its origins again. It doubles each time.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL_MAX: Duration = Duration::from_secs(20);

impl JobContext {
    /// Keeps a job connected to the origins of its pin, and gives it new ones. Returns if the pin has got a stricter size limit.
    pub(super) async fn follow_pin(&self, job: &Job, spec: &PinSpec, origins: &Origins) {
        let mut used = spec.origins.clone();
        while let Some(addresses) = tokio::select! {
            biased;
            never = self.stay_connected(&used, &job.received) => match never {},
            changed = Box::pin(self.wait_for_change(job, spec, &used)) => changed,
        } {
            used = addresses;
            origins.replace(&*self.parts.ipfs, &self.gateways, spec.cid, &used);
        }
    }

    /// Waits for a pause in which the pin has a new origin, and returns all. Returns `None` for a stricter size limit.
    ///
    /// Only the operator's origins count as new. With theirs, tenants could restart a shared fetch without end.
    async fn wait_for_change(
        &self,
        job: &Job,
        old: &PinSpec,
        used: &[String],
    ) -> Option<Vec<String>> {
        let (seq, member_no) = (job.seq, job.member_no);
        let read = move |state: &dyn StateRead| WantedPin::read(state, member_no, seq);
        loop {
            let before = job.received.blocks();
            sleep(PAUSE).await;
            if job.received.blocks() == before
                && let Ok(wanted) = self.parts.state.read(read).await
                && let Desired::Hold { mut spec, .. } = wanted.desired
            {
                let of_tenants = wanted.of_tenants.as_ref();
                let limit = |spec: &PinSpec| spec.placement().max_size.unwrap_or(u64::MAX);
                let has_quota = of_tenants.is_some_and(|it| it.bytes_max.is_some());
                let is_stricter = limit(&spec) < limit(old) || limit(old) == u64::MAX && has_quota;
                // Other changes wait for the next attempt, because tenants can cause them at will.
                if is_stricter && job.quota.is_none() && spec.needs_size() {
                    return None;
                }
                if !spec.origins.iter().all(|new| used.contains(new)) {
                    self.add_origins(&mut spec, of_tenants).await;
                    return Some(spec.origins);
                }
            }
        }
    }

    /// Connects to the origins of a pin, and again while no block arrives.
    async fn stay_connected(&self, origins: &[String], received: &ReceivedContent) -> Infallible {
        let mut interval = RECONNECT_INTERVAL;
        while !origins.is_empty() {
            let _connecting = connect_origins(&self.parts.ipfs, origins);
            let mut before = None;
            while before.replace(received.blocks()) != Some(received.blocks()) {
                sleep(interval).await;
            }
            interval = RECONNECT_INTERVAL_MAX.min(interval * 2);
        }
        std::future::pending().await
    }
}
