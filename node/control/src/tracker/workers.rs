//! Lets a job fetch the root of its pin before it takes a worker.
//!
//! A search on the public network takes many seconds and little else. If the IPFS node can fetch
//! many roots at a time, the queue therefore starts more jobs than there are workers. Only jobs with an
//! available root then wait for a worker, and the parts of the queue take turns. A job that finds no source for
//! the other blocks gives way to them.

use std::{sync::atomic::Ordering, time::Duration};

use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    id::Cid,
    pin::{PinPhase, PinSpec},
    reconcile::Desired,
    state::StateRead,
};
use ipfs_cluster_runtime::turns::{Turn, Turns};
use tokio::time::sleep;

use super::{
    JobContext,
    job::{self, CHECK_INTERVAL, Job, JobResult},
    queue::{FIRST_BLOCK_TIMEOUT_MAX, LOCAL_WORKERS, Priority},
    tenant_pins::WantedPin,
};

/// Number of failures after which even an incomplete search is an error of the pin.
pub(super) const INCOMPLETE_SEARCHES_MAX: u32 = 3;

/// Workers for the jobs that have searched ahead. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Workers {
    all: Turns,
    /// A retry may have its root and still lack the rest, so retries get only half of the workers.
    retries: Turns,
    /// Workers for attempts that fetch nothing.
    local: Turns,
}

/// Worker of a job. Dropping the value passes it on.
pub(super) type Worker = [Option<Turn>; 2];

impl Workers {
    pub(super) fn new(count: usize) -> Self {
        Self {
            all: Turns::new(count.max(1)),
            retries: Turns::new((count / 2).max(1)),
            local: Turns::new(LOCAL_WORKERS),
        }
    }

    async fn take(&self, priority: Priority) -> Worker {
        let retry = match priority {
            Priority::Retry => Some(self.retries.take(0).await),
            _ => None,
        };
        let line = match priority {
            Priority::Newest => Priority::Oldest,
            other => other,
        };
        [retry, Some(self.all.take(line as u64).await)]
    }

    /// Returns whether another pin waits for the worker of a job, or for its place among those of a tenant.
    fn is_needed(&self, job: &Job) -> bool {
        self.all.waiting() > 0
            || job.priority == Priority::Retry && self.retries.waiting() > 0
            || job.has_rivals()
    }
}

impl JobContext {
    /// Fetches the root of a new pin, and waits for a worker. Returns at once if the queue has already
    /// given the job a worker. Returns the result of a job that ends without one.
    pub(super) async fn wait_for_worker(&self, job: &Job) -> Result<Worker, JobResult> {
        let ipfs = &self.parts.ipfs;
        if ipfs.roots_ahead() == 0 || matches!(job.priority, Priority::Local | Priority::Unpin) {
            return Ok(Worker::default());
        }
        let (seq, member_no) = (job.seq, job.member_no);
        let read = move |state: &dyn StateRead| WantedPin::read(state, member_no, seq);
        // The job repeats each step that fails here, and reports the error.
        if let Ok(WantedPin {
            desired: Desired::Hold { mut spec, .. },
            of_tenants,
            ..
        }) = self.parts.state.read(read).await
            && !self.ledger.is_damaged(seq)
        {
            if ipfs.may_pin_local(spec.cid).await {
                self.try_locally(job).await?;
            } else if matches!(ipfs.pin_mode(spec.cid).await, Ok(None)) {
                self.show_attempt(seq, PinPhase::Pinning);
                self.add_origins(&mut spec, of_tenants.as_ref()).await;
                self.fetch_root(job, &spec).await?;
            }
        }
        job.received.waits.store(true, Ordering::Relaxed);
        let worker = self.workers.take(job.priority).await;
        job.received.waits.store(false, Ordering::Relaxed);
        Ok(worker)
    }

    /// Resolves when another job needs the worker of a pin whose further blocks have no source. Returns the time
    /// without a block.
    pub(super) async fn wait_to_give_way(&self, job: &Job, root: &Cid) -> Duration {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.workers.is_needed(job)
                && let Some(time) = self.parts.ipfs.time_without_source(root)
            {
                return Duration::from_secs(time.as_secs());
            }
        }
    }

    /// Ends a job whose blocks are all stored, so that an upload does not wait behind downloads.
    async fn try_locally(&self, job: &Job) -> Result<(), JobResult> {
        let _turn = self.workers.local.take(0).await;
        let local = Job {
            priority: Priority::Local,
            ..job.clone()
        };
        match Box::pin(job::execute(self.clone(), local)).await {
            JobResult::BlocksMissing => Ok(()),
            result => Err(result),
        }
    }

    /// Stores the root of a pin. Fails only if neither a node nor a gateway sends the root.
    async fn fetch_root(&self, job: &Job, spec: &PinSpec) -> Result<(), JobResult> {
        let ipfs = &*self.parts.ipfs;
        let origins = ipfs.use_origins(spec.cid, &spec.origins);
        let fetched = tokio::select! {
            biased;
            fetched = ipfs.fetch_root(spec.cid, &spec.origins) => fetched,
            elapsed = self.wait_for_rivals(job) => Err(IpfsError::Stalled(elapsed)),
        };
        match fetched {
            Err(IpfsError::Stalled(time)) => {
                let of_origin = origins.and_then(|origins| origins.last_error());
                Err(self.root_not_found(job, spec, time, of_origin))
            }
            _ => Ok(()),
        }
    }

    fn root_not_found(
        &self,
        job: &Job,
        spec: &PinSpec,
        time: Duration,
        of_origin: Option<String>,
    ) -> JobResult {
        self.counters.started.fetch_add(1, Ordering::Relaxed);
        self.counters.failed.fetch_add(1, Ordering::Relaxed);
        let search = self.parts.ipfs.provider_search(&spec.cid);
        // An incomplete search that ended early for other pins does not show that the content is
        // unavailable.
        let is_unavailable = search.is_some_and(|search| search.is_complete())
            || time >= FIRST_BLOCK_TIMEOUT_MAX
            || self.load.borrow().runnable == 0 && !job.has_rivals()
            || job.failures >= INCOMPLETE_SEARCHES_MAX;
        let phase = match is_unavailable {
            true => PinPhase::PinError,
            false => PinPhase::PinQueued,
        };
        self.fetch_failed(phase, spec, &IpfsError::Stalled(time), of_origin)
    }
}
