//! Turns to the origins of a pin while its job receives no block.

use std::{convert::Infallible, time::Duration};

use ipfs_cluster_ipfs::connect_origins;
use ipfs_cluster_protocol::{
    pin::{PinMode, PinSpec},
    reconcile::{Desired, Observed},
    state::StateRead,
};
use tokio::time::sleep;

use super::{
    JobContext,
    job::{Job, JobResult},
    received::ReceivedContent,
    tenant_pins::WantedPin,
};

/// Time without a block after which a job connects to its origins again. It doubles each time.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL_MAX: Duration = Duration::from_secs(20);
/// Interval at which a fetch without a source looks for new origins.
const NEW_ORIGIN_INTERVAL: Duration = Duration::from_secs(5);

impl JobContext {
    /// Fetches and pins the content. A fetch without a source starts again if the operator adds an origin.
    ///
    /// Kubo does not tell that it lacks a source. Its request continues during a pause, because it keeps Kubo's
    /// garbage collection from the blocks.
    pub(super) async fn pin(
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
                result = self.pin_once(job.clone(), &spec, mode, observed) => return result,
                origins = Box::pin(self.wait_for_new_origin(&job, &spec)) => origins,
            };
        }
    }

    /// Returns all origins of the pin when a fetch without a source lacks one of them.
    async fn wait_for_new_origin(&self, job: &Job, used: &PinSpec) -> Vec<String> {
        let (seq, member_no) = (job.seq, job.member_no);
        let read = move |state: &dyn StateRead| WantedPin::read(state, member_no, seq);
        loop {
            sleep(NEW_ORIGIN_INTERVAL).await;
            if self.parts.ipfs.time_without_source(&used.cid).is_some()
                && let Ok(mut wanted) = self.parts.state.read(read).await
                && let Desired::Hold { spec, .. } = &mut wanted.desired
                && !spec.origins.iter().all(|new| used.origins.contains(new))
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
            let mut before = None;
            while before.replace(received.blocks()) != Some(received.blocks()) {
                sleep(interval).await;
            }
            interval = RECONNECT_INTERVAL_MAX.min(interval * 2);
        }
        std::future::pending().await
    }
}
