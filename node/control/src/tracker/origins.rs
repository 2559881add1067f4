//! Turns to the origins of a pin while its job receives no block.

use std::{convert::Infallible, sync::Arc, time::Duration};

use ipfs_cluster_ipfs::{connect_origins, copy::Origins};
use ipfs_cluster_protocol::{pin::PinSpec, reconcile::Desired, state::StateRead};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{JobContext, job::Job, received::ReceivedContent, tenant_pins::WantedPin};

/// Time without a block after which a job takes new origins, or connects to its origins again. The time between two
/// connections doubles.
const PAUSE: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL_MAX: Duration = Duration::from_secs(20);

/// Origins for the next request of a job.
pub(super) type LatestOrigins = Mutex<Arc<Origins>>;

impl JobContext {
    pub(super) fn open_origins(&self, spec: &PinSpec) -> Arc<Origins> {
        let ipfs = &*self.parts.ipfs;
        Arc::new(Origins::new(ipfs, &self.gateways, spec.cid, &spec.origins))
    }

    /// Keeps a job connected to the origins of its pin. A new origin gets a repetition of the request, and ends none.
    pub(super) async fn follow_origins(
        &self,
        job: &Job,
        spec: &PinSpec,
        latest: &LatestOrigins,
    ) -> Infallible {
        let mut addresses = spec.origins.clone();
        loop {
            let changed = tokio::select! {
                biased;
                never = self.stay_connected(&addresses, &job.received) => match never {},
                changed = Box::pin(self.wait_for_new_origin(job, &addresses)) => changed,
            };
            *latest.lock() = self.open_origins(&changed);
            addresses.clone_from(&changed.origins);
            job.received.repeat();
        }
    }

    /// Returns the pin when it has a further origin, and no block arrives.
    async fn wait_for_new_origin(&self, job: &Job, used: &[String]) -> Box<PinSpec> {
        let (seq, member_no, received) = (job.seq, job.member_no, &job.received);
        let read = move |state: &dyn StateRead| WantedPin::read(state, member_no, seq);
        loop {
            received.pin_changes.notified().await;
            let mut before = 0;
            while received.blocks() != before {
                before = received.blocks();
                sleep(PAUSE).await;
            }
            if let Ok(wanted) = self.parts.state.read(read).await
                && let Desired::Hold { mut spec, .. } = wanted.desired
            {
                self.add_origins(&mut spec, wanted.of_tenants.as_ref())
                    .await;
                if !spec.origins.iter().all(|new| used.contains(new)) {
                    return spec;
                }
            }
        }
    }

    /// Connects to the origins of a pin, and again while no block arrives.
    async fn stay_connected(&self, origins: &[String], received: &ReceivedContent) -> Infallible {
        let mut interval = PAUSE;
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
