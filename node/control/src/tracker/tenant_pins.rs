//! Steps of a job for a pin that tenants claim: their origins, their quota, and the size for which they pay.

use std::{sync::atomic::Ordering, time::Duration};

use ipfs_cluster_ipfs::size::measure;
use ipfs_cluster_protocol::{
    id::{MemberNo, PinSeq},
    pin::{Pin, PinPhase, PinSpec},
    reconcile::Desired,
    state::{
        StateRead, StoreError,
        query::{self, StoredPin, TenantFetch},
    },
};
use tokio::time::{Instant, sleep};

use super::{
    JobContext, MeasuredSize, admission,
    job::{CHECK_INTERVAL, Job, JobResult},
    queue::first_block_timeout,
};

/// Pin as a job reads it.
#[derive(Debug)]
pub(super) struct WantedPin {
    pub(super) desired: Desired,
    /// `None` after the removal.
    pub(super) pin: Option<Pin>,
    /// `None` unless this peer has to hold a pin that a tenant claims.
    pub(super) of_tenants: Option<TenantFetch>,
}

impl WantedPin {
    pub(super) fn read(
        state: &dyn StateRead,
        member_no: MemberNo,
        seq: PinSeq,
    ) -> Result<Self, StoreError> {
        let desired = query::desired_state(state, member_no, seq)?;
        let pin = query::stored(state, seq)?.and_then(StoredPin::live);
        let held = pin
            .as_ref()
            .filter(|_| matches!(desired, Desired::Hold { .. }));
        let of_tenants = held
            .map(|pin| query::tenant_fetch(state, pin))
            .transpose()?
            .flatten();
        Ok(Self {
            desired,
            pin,
            of_tenants,
        })
    }
}

/// Returns the tenants whose places a pin needs, if tenants claim it and its size is unknown.
pub(super) fn unmeasured(
    state: &dyn StateRead,
    seq: PinSeq,
    desired: &Desired,
) -> Result<Option<Vec<String>>, StoreError> {
    if !matches!(desired, Desired::Hold { spec, .. } if spec.needs_size()) {
        return Ok(None);
    }
    let Some(StoredPin::Live(pin)) = query::stored(state, seq)? else {
        return Ok(None);
    };
    Ok(query::tenant_fetch(state, &pin)?.map(|fetch| fetch.tenants))
}

impl JobContext {
    /// Adds those origins of tenants to a pin that the IPFS node may use.
    pub(super) async fn add_origins(&self, spec: &mut PinSpec, of_tenants: Option<&TenantFetch>) {
        if let Some(fetch) = of_tenants.filter(|fetch| !fetch.origins.is_empty()) {
            spec.origins
                .extend(self.parts.ipfs.admit_origins(fetch.origins.clone()).await);
        }
    }

    /// Reports the size of a pinned DAG, unless the fetch has. Until then, the pin counts as pending.
    pub(super) async fn report_size(&self, job: &Job, spec: &PinSpec) -> JobResult {
        if spec.needs_size() && job.received.bytes() == 0 {
            let source = self.parts.ipfs.block_source();
            match measure(&*source, spec.cid, spec.mode, u64::MAX, drop).await {
                // The size 0 stands for an unknown one.
                Ok(bytes) => drop(self.parts.measured_sizes.try_send(MeasuredSize {
                    seq: job.seq,
                    bytes: bytes.max(1),
                })),
                Err(error) => return JobResult::failed(PinPhase::PinError, error.to_string()),
            }
        }
        JobResult::Pinned
    }

    /// Resolves when other pins of the tenant need the place of a job that has no block yet. Returns the
    /// time of the attempt.
    pub(super) async fn wait_for_rivals(&self, job: &Job) -> Duration {
        let (started, places) = (
            Instant::now(),
            admission::places(self.parts.config.concurrent_pins),
        );
        while let Some(rivals) = job.rivals.as_ref().filter(|_| job.received.blocks() == 0) {
            let waiting = rivals.load(Ordering::Relaxed);
            if waiting > 0
                && started.elapsed() >= first_block_timeout(waiting, places, job.failures)
            {
                return Duration::from_secs(started.elapsed().as_secs());
            }
            sleep(CHECK_INTERVAL).await;
        }
        std::future::pending().await
    }
}
