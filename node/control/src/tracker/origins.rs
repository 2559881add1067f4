//! Turns to the origins of a pin while its job receives no block.

use std::{convert::Infallible, future::pending, time::Duration};

use ipfs_cluster_ipfs::connect_origins;
use ipfs_cluster_protocol::{
    pin::{PinMode, PinSpec},
    reconcile::{Desired, Observed},
    state::StateRead,
};

use super::{
    JobContext,
    job::{Job, JobResult},
    received::ReceivedContent,
    tenant_pins::WantedPin,
};

/// Time without a block after which a job looks for new origins, and connects again. For the latter, it doubles each time.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL_MAX: Duration = Duration::from_secs(20);

impl JobContext {
    /// Runs [`Self::pin`], and again if the pin gets an origin.
    ///
    /// A request stays while it advances, because it keeps a garbage collection of Kubo from the blocks.
    pub(super) async fn pin_with_later_origins(
        &self,
        job: Job,
        spec: &PinSpec,
        mode: PinMode,
        observed: Observed,
    ) -> JobResult {
        let mut spec = spec.clone();
        loop {
            spec.origins = tokio::select! {
                biased;
                result = self.pin(job.clone(), &spec, mode, observed) => return result,
                origins = self.wait_for_new_origin(&job, &spec.origins) => origins,
            };
        }
    }

    /// Returns all origins of the pin when the job lacks one of them, and receives no block.
    async fn wait_for_new_origin(&self, job: &Job, known: &[String]) -> Vec<String> {
        let (seq, member_no) = (job.seq, job.member_no);
        let read = move |state: &dyn StateRead| WantedPin::read(state, member_no, seq);
        loop {
            job.received.wait_for_pause(RECONNECT_INTERVAL).await;
            if let Ok(mut wanted) = self.parts.state.read(read).await
                && let Desired::Hold { spec, .. } = &mut wanted.desired
                && !spec.origins.iter().all(|origin| known.contains(origin))
            {
                self.add_origins(spec, wanted.of_tenants.as_ref()).await;
                return spec.origins.clone();
            }
        }
    }

    /// Connects to the origins of a pin, and again while no block arrives.
    pub(super) async fn stay_connected(
        &self,
        origins: &[String],
        received: &ReceivedContent,
    ) -> Infallible {
        let mut interval = RECONNECT_INTERVAL;
        while !origins.is_empty() {
            let _connecting = connect_origins(&self.parts.ipfs, origins);
            received.wait_for_pause(interval).await;
            interval = RECONNECT_INTERVAL_MAX.min(interval * 2);
        }
        pending().await
    }
}
