//! Executes one job on the IPFS node.
//!
//! A job reads the desired and the observed state of a pin again, compares them, and performs the
//! one necessary step.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ipfs_cluster_ipfs::{
    IpfsError, NodePinRequest, PinProgress,
    copy::{DagPart, Origins},
    embedded::PinDepth,
    size::measure,
};
use ipfs_cluster_protocol::{
    api::failure::PinFailure,
    id::{Cid, MemberNo, PinSeq, Rev},
    pin::{PinMode, PinPhase, PinSpec, PinType},
    reconcile::{Action, Desired, Observed, next_action},
    state::StateHeader,
    status::AttemptInfo,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::Instant;

use super::{
    JobContext, MeasuredSize, RemovalReport,
    admission::Rivals,
    queue::{FIRST_BLOCK_TIMEOUT_MAX, Priority, first_block_timeout},
    received::ReceivedContent,
    tenant_pins::WantedPin,
    workers::INCOMPLETE_SEARCHES_MAX,
};

/// Interval between two checks whether a fetch without a block has to stop.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Work on one pin.
#[derive(Debug, Clone)]
pub(super) struct Job {
    pub(super) seq: PinSeq,
    /// Number of this peer.
    pub(super) member_no: MemberNo,
    /// Failures of earlier jobs.
    pub(super) failures: u32,
    /// Progress of the job.
    pub(super) received: Arc<ReceivedContent>,
    pub(super) priority: Priority,
    /// Other pins that wait, if the job has the place of a tenant.
    pub(super) rivals: Option<Rivals>,
    /// Remaining quota of the tenants of the pin. The job reads it.
    pub(super) quota: Option<u64>,
}

impl Job {
    /// Returns whether the job must not fetch anything.
    fn is_local(&self) -> bool {
        self.priority == Priority::Local
    }

    /// Returns whether new pins of a tenant wait for the place of the job.
    pub(super) fn has_rivals(&self) -> bool {
        (self.rivals.as_ref()).is_some_and(|rivals| rivals.load(Ordering::Relaxed) > 0)
    }
}

/// Result of a job.
#[derive(Debug)]
pub(super) enum JobResult {
    /// The IPFS node has the desired pin.
    Pinned,
    /// The IPFS node lacks blocks, and this job must not fetch them. The next one does.
    BlocksMissing,
    /// The IPFS node has no pin of the cluster, and the job reported it.
    Removed,
    /// The state requires nothing from this peer.
    NotNeeded,
    Failed {
        phase: PinPhase,
        failure: PinFailure,
        /// The IPFS node did not respond.
        ipfs_unreachable: bool,
    },
}

impl JobResult {
    pub(super) fn failed(phase: PinPhase, error: String) -> Self {
        Self::of_failure(phase, PinFailure::parse(&error))
    }

    fn of_failure(phase: PinPhase, failure: PinFailure) -> Self {
        Self::Failed {
            phase,
            failure,
            ipfs_unreachable: false,
        }
    }

    pub(super) fn ipfs_failed(phase: PinPhase, e: &IpfsError) -> Self {
        Self::Failed {
            phase,
            failure: failure_of(e),
            ipfs_unreachable: matches!(e, IpfsError::Unreachable(_)),
        }
    }

    pub(super) fn is_ipfs_unreachable(&self) -> bool {
        matches!(
            self,
            Self::Failed {
                ipfs_unreachable: true,
                ..
            }
        )
    }
}

/// Executes a job. It can be aborted at any point.
pub(super) async fn run(context: JobContext, job: Job) -> JobResult {
    match context.wait_for_worker(&job).await {
        Ok(_worker) => Box::pin(execute(context, job)).await,
        Err(result) => result,
    }
}

pub(super) async fn execute(context: JobContext, mut job: Job) -> JobResult {
    let Job { seq, member_no, .. } = job;
    let read = context.parts.state.read(move |state| {
        Ok((
            WantedPin::read(state, member_no, seq)?,
            StateHeader::load(state)?.rev,
        ))
    });
    let (mut wanted, as_of) = match read.await {
        Ok(read) => read,
        Err(e) => return JobResult::failed(PinPhase::PinError, e.to_string()),
    };
    let is_moving = wanted
        .pin
        .as_ref()
        .is_some_and(|pin| pin.allocations.len() as u64 > u64::from(pin.target_copies));
    Box::pin(context.check_base(&mut wanted, is_moving)).await;
    let _turn = match is_moving {
        true => None,
        false => match Box::pin(context.prepare_root(&job, &mut wanted)).await {
            Ok(turn) => turn,
            Err(result) => return result,
        },
    };
    let (Some(of_tenants), Desired::Hold { spec, .. }) = (&wanted.of_tenants, &mut wanted.desired)
    else {
        return reconcile(&context, job, &wanted.desired, (is_moving, as_of)).await;
    };
    job.quota = of_tenants.bytes_max;
    if !job.is_local() {
        context.add_origins(spec, Some(of_tenants)).await;
    }
    let spec = spec.clone();
    match Box::pin(reconcile(
        &context,
        job.clone(),
        &wanted.desired,
        (is_moving, as_of),
    ))
    .await
    {
        JobResult::Pinned => Box::pin(context.report_size(&job, &spec)).await,
        result => result,
    }
}

/// Performs the step towards the state that was desired at the revision `as_of`.
async fn reconcile(
    context: &JobContext,
    job: Job,
    desired: &Desired,
    (is_moving, as_of): (bool, Rev),
) -> JobResult {
    let seq = job.seq;
    let (cid, rev, error_phase) = match desired {
        Desired::Hold { spec, rev, .. } => (spec.cid, *rev, PinPhase::PinError),
        Desired::Unpin { cid, rev } => (*cid, *rev, PinPhase::UnpinError),
        Desired::Nothing => return JobResult::NotNeeded,
    };
    let (ipfs, ledger) = (&context.parts.ipfs, &context.ledger);
    let holds = matches!(desired, Desired::Hold { .. });
    let _pinning = holds.then(|| ledger.suspects.begin_pin(cid));
    let needs_hash = || holds && ledger.needs_hash(seq, &cid);
    if job.is_local() && (needs_hash() || !ipfs.may_pin_local(cid).await) {
        return JobResult::BlocksMissing;
    }
    // After a crash, a pin that Kubo has completed needs its hash, too.
    if needs_hash() && !ledger.suspects.wait_for_save().await {
        let error =
            "failed to save the state of the verification in time; check the disk of the peer";
        return JobResult::failed(error_phase, error.to_owned());
    }
    let observed = match context.observe(seq, cid).await {
        Ok(observed) => observed,
        Err(e) => return JobResult::ipfs_failed(error_phase, &e),
    };
    let report = RemovalReport { seq, rev, as_of };
    let hashes = observed == Observed::Unpinned && ipfs.stored_blocks().hashes_new_pins();
    // The release of the surplus copy follows at once, and need not read these bytes again. Any other
    // copy may lie on the disk for a long time before its confirmation.
    let confirms = is_moving && hashes;
    let started_at = Instant::now();
    if confirms {
        ledger.start_hashing(seq);
    }
    let result = match (next_action(desired, observed), desired) {
        (Some(Action::Pin(mode)), Desired::Hold { spec, .. }) if job.is_local() => {
            context.pin_local(&job, spec, mode, observed).await
        }
        (Some(Action::Pin(mode)), Desired::Hold { spec, .. }) => {
            context.pin(job, spec, mode, observed).await
        }
        (Some(Action::Unpin), _) => context.unpin(cid, report).await,
        (Some(Action::ReportRemoved), _) => context.report_removal(report).await,
        (Some(Action::Pin(_)), _) => JobResult::NotNeeded,
        (None, Desired::Hold { spec, .. }) => context.complete_pin(job, spec, observed).await,
        (None, _) => JobResult::NotNeeded,
    };
    match (result, desired) {
        (JobResult::Pinned, Desired::Hold { spec, .. }) if needs_hash() => {
            Box::pin(context.repair(seq, spec)).await
        }
        (JobResult::Pinned, _) if confirms => {
            ledger.set_hashed(seq, started_at.elapsed());
            JobResult::Pinned
        }
        (JobResult::Pinned, Desired::Hold { spec, .. }) if hashes => {
            if let Some(from) = spec.pin_update {
                ledger.set_updated(seq, from);
            }
            JobResult::Pinned
        }
        (result, _) => result,
    }
}

impl JobContext {
    async fn observe(&self, seq: PinSeq, cid: Cid) -> Result<Observed, IpfsError> {
        let mode = self.parts.ipfs.pin_mode(cid).await?;
        Ok(mode.map_or(Observed::Unpinned, |mode| Observed::Pinned {
            mode,
            by_cluster: self.owned_pins.contains(seq),
        }))
    }

    /// Fetches the missing blocks of an existing pin.
    async fn complete_pin(&self, job: Job, spec: &PinSpec, observed: Observed) -> JobResult {
        let missing = match self.parts.ipfs.missing_content(spec.cid).await {
            Ok(None) => return JobResult::Pinned,
            Ok(Some(_)) if job.is_local() => return JobResult::BlocksMissing,
            Ok(Some(missing)) => missing,
            Err(e) => return JobResult::ipfs_failed(PinPhase::PinError, &e),
        };
        self.ledger.set_incomplete(job.seq);
        let info = AttemptInfo {
            error: missing,
            attempts: job.failures,
            phase_since: wall_clock(),
        };
        let phase = PinPhase::UnexpectedlyUnpinned;
        let tables = &self.parts.tables;
        tables.set_phase(job.seq, phase, Some(info.truncated()));
        let mode = match observed {
            Observed::Pinned { mode, .. } => mode,
            Observed::Unpinned => spec.mode,
        };
        self.pin(job, spec, mode, observed).await
    }

    /// Shows the attempt in the status table. After a failure, the table keeps the phase until the
    /// next success. The last error stays in any case.
    pub(super) fn show_attempt(&self, seq: PinSeq, phase: PinPhase) {
        let shown = self.parts.tables.read_own(|own| {
            let (phase, info) = own.phases().get(seq)?;
            Some((phase, info.cloned()))
        });
        let keeps_phase = [
            PinPhase::PinError,
            PinPhase::UnpinError,
            PinPhase::UnexpectedlyUnpinned,
        ];
        if !shown
            .as_ref()
            .is_some_and(|(shown, _)| keeps_phase.contains(shown))
        {
            let info = shown.and_then(|(_, info)| info);
            self.parts.tables.set_phase(seq, phase, info);
        }
    }

    /// Pins a CID if the IPFS node already has all of its blocks.
    async fn pin_local(
        &self,
        job: &Job,
        spec: &PinSpec,
        mode: PinMode,
        observed: Observed,
    ) -> JobResult {
        if unchecked_limit(job, spec).is_some() {
            return JobResult::BlocksMissing;
        }
        let seq = job.seq;
        if observed == Observed::Unpinned && self.owned_pins.insert(seq).await.is_err() {
            return JobResult::BlocksMissing;
        }
        let pinned = self.parts.ipfs.pin_local(pin_request(spec, mode)).await;
        if matches!(pinned, Ok(true)) {
            self.counters.started.fetch_add(1, Ordering::Relaxed);
            return JobResult::Pinned;
        }
        if observed == Observed::Unpinned {
            let responded = !matches!(pinned, Err(IpfsError::Unreachable(_)));
            self.release_ownership(seq, spec.cid, responded).await;
        }
        JobResult::BlocksMissing
    }

    /// Fetches and pins the content.
    async fn pin(&self, job: Job, spec: &PinSpec, mode: PinMode, observed: Observed) -> JobResult {
        if observed == Observed::Unpinned
            && let Err(e) = self.owned_pins.insert(job.seq).await
        {
            return owned_pins_failed(PinPhase::PinError, &e);
        }
        self.show_attempt(job.seq, PinPhase::Pinning);
        job.received.fetches.store(true, Ordering::Relaxed);
        let ipfs = &self.parts.ipfs;
        let origins = Origins::new(&**ipfs, &self.gateways, spec.cid, &spec.origins);
        let pinned = self.fetch_and_copy(&job, spec, mode, &origins);
        self.counters.started.fetch_add(1, Ordering::Relaxed);
        let started = Instant::now();
        let mut is_shortened = false;
        let mut stalled = || {
            let elapsed = Duration::from_secs(started.elapsed().as_secs());
            is_shortened = elapsed < FIRST_BLOCK_TIMEOUT_MAX;
            Err(IpfsError::Stalled(elapsed))
        };
        let result = tokio::select! {
            biased;
            () = self.follow_pin(&job, spec, &origins) => return JobResult::BlocksMissing,
            result = pinned => result,
            denied = ipfs.denylist().wait_until_denied(&spec.cid) => Err(denied),
            _ = self.wait_for_rivals(&job) => stalled(),
            () = self.wait_for_preemption(job.failures, &job.received) => stalled(),
            time = self.wait_to_give_way(&job, &spec.cid) => {
                is_shortened = job.failures < INCOMPLETE_SEARCHES_MAX;
                Err(IpfsError::Stalled(time))
            }
        };
        job.received.fetches.store(false, Ordering::Relaxed);
        let Err(e) = result else {
            let bytes = job.received.bytes();
            if bytes > 0 && spec.needs_size() {
                let seq = job.seq;
                // If the channel is full, another holder reports the size.
                let _ = self
                    .parts
                    .measured_sizes
                    .try_send(MeasuredSize { seq, bytes });
            }
            return JobResult::Pinned;
        };
        self.counters.failed.fetch_add(1, Ordering::Relaxed);
        if observed == Observed::Unpinned {
            let responded = !matches!(e, IpfsError::Unreachable(_));
            self.release_ownership(job.seq, spec.cid, responded).await;
        }
        // A shortened first attempt does not show that the content is unavailable.
        let phase = match is_shortened {
            true => PinPhase::PinQueued,
            false => PinPhase::PinError,
        };
        self.fetch_failed(phase, spec, &e, origins.last_error())
    }

    /// Returns the failure of a fetch, with the last error of its origins. If no block has arrived,
    /// the error names the providers.
    pub(super) fn fetch_failed(
        &self,
        phase: PinPhase,
        spec: &PinSpec,
        e: &IpfsError,
        of_origin: Option<String>,
    ) -> JobResult {
        let failure = match (e, failure_of(e), of_origin) {
            (&IpfsError::Stalled(after), _, origin) => {
                let search = self
                    .parts
                    .ipfs
                    .provider_search(&spec.cid)
                    .map(|s| s.to_string());
                PinFailure::Stalled {
                    after,
                    origin,
                    search,
                }
            }
            // The errors of Kubo are long, and the status shows only the start.
            (IpfsError::Rejected(_), PinFailure::Other(error), Some(origin)) => {
                PinFailure::Other(format!("{origin}; {error}"))
            }
            _ => return JobResult::ipfs_failed(phase, e),
        };
        JobResult::of_failure(phase, failure)
    }

    /// Runs [`Self::fetch`], and copies the blocks from gateways for a node that cannot use them.
    async fn fetch_and_copy(
        &self,
        job: &Job,
        spec: &PinSpec,
        mode: PinMode,
        origins: &Origins,
    ) -> Result<(), IpfsError> {
        let depth = PinDepth::new(mode, spec.pin_type == PinType::Shard);
        let mut part = DagPart::new(spec.cid, depth);
        part.bytes_max = unchecked_limit(job, spec).map_or(u64::MAX, |(limit, _)| limit);
        let report = |done: PinProgress| {
            self.counters.steps.fetch_add(1, Ordering::Relaxed);
            job.received.advance(done.blocks);
        };
        let request = |is_repeated| self.fetch(job, spec, mode, is_repeated);
        let is_pinned = || self.parts.ipfs.has_copy(spec.cid, mode);
        let fetch = || job.received.repeating(request, is_pinned);
        origins
            .pin(&*self.parts.ipfs, part, fetch, report, |e| {
                failure_of(e).is_above_limit()
            })
            .await
    }

    /// Fetches and pins the content, unless the content exceeds its limit.
    async fn fetch(
        &self,
        job: &Job,
        spec: &PinSpec,
        mode: PinMode,
        is_repeated: bool,
    ) -> Result<(), IpfsError> {
        let (ipfs, received) = (&self.parts.ipfs, job.received.clone());
        let (counters, bytes) = (self.counters.clone(), Arc::new(AtomicU64::new(0)));
        let own_bytes = bytes.clone();
        let report = move |progress: PinProgress| {
            bytes.fetch_max(progress.bytes, Ordering::Relaxed);
            counters.steps.fetch_add(1, Ordering::Relaxed);
            received.advance(progress.blocks);
            received.bytes.fetch_max(progress.bytes, Ordering::Relaxed);
        };
        if let Some((limit, failure)) = unchecked_limit(job, spec) {
            // The size of a CID never changes, so a retry would fetch the same blocks in vain.
            let is_known = self.parts.tables.read_own(|own| {
                let info = own.phases().get(job.seq).and_then(|(_, info)| info);
                info.is_some_and(|info| PinFailure::parse(&info.error) == failure)
            });
            let source = ipfs.pin_source(spec.cid);
            if is_known || measure(&*source, spec.cid, mode, limit, &report).await? > limit {
                return Err(IpfsError::rejected(failure));
            }
        }
        let mut request = pin_request(spec, mode);
        // Kubo reports no progress of an update.
        request.update_from.take_if(|_| is_repeated);
        if request.update_from.is_some() && !ipfs.has_member_source() {
            job.received.has_uncounted.store(true, Ordering::Relaxed);
        }
        ipfs.pin(request, Box::new(report)).await?;
        // Only the request that completes the pin knows its size.
        let size = own_bytes.load(Ordering::Relaxed);
        job.received.bytes.store(size, Ordering::Relaxed);
        Ok(())
    }

    /// Removes the ownership after a failed attempt, so that the cluster does not own a pin that
    /// another user adds before the next attempt.
    async fn release_ownership(&self, seq: PinSeq, cid: Cid, responded: bool) {
        if responded && matches!(self.parts.ipfs.pin_mode(cid).await, Ok(None)) {
            self.owned_pins.remove(seq);
        }
    }

    /// Resolves when another pin needs the worker and no block arrived in time.
    async fn wait_for_preemption(&self, failures: u32, received: &ReceivedContent) {
        let started = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if received.blocks() > 0 {
                std::future::pending::<()>().await;
            }
            let waiting = self.load.borrow().runnable;
            let timeout = first_block_timeout(waiting, self.parts.config.concurrent_pins, failures);
            if waiting > 0 && started.elapsed() >= timeout {
                return;
            }
        }
    }

    async fn unpin(&self, cid: Cid, report: RemovalReport) -> JobResult {
        if self.parts.unpin_disable {
            let error = super::UNPIN_DISABLED.into();
            return JobResult::failed(PinPhase::UnpinError, error);
        }
        self.show_attempt(report.seq, PinPhase::Unpinning);
        match self.parts.ipfs.unpin(cid).await {
            Ok(()) | Err(IpfsError::NotPinned) => self.report_removal(report).await,
            Err(e) => JobResult::ipfs_failed(PinPhase::UnpinError, &e),
        }
    }

    /// Reports that the IPFS node has no pin of the cluster. Any later pin of the CID is foreign,
    /// even if the report gets lost.
    async fn report_removal(&self, report: RemovalReport) -> JobResult {
        let seq = report.seq;
        self.parts.tables.set_phase(seq, PinPhase::Unpinning, None);
        if let Err(e) = self.owned_pins.remove_durably(seq).await {
            return owned_pins_failed(PinPhase::UnpinError, &e);
        }
        // The channel is full while the cluster has no quorum.
        let _ = self.parts.removal_reports.send(report).await;
        JobResult::Removed
    }
}

/// Returns the size limit of a pin if the leader could not check it, and the error beyond the limit.
fn unchecked_limit(job: &Job, spec: &PinSpec) -> Option<(u64, PinFailure)> {
    if spec.size > 0 || spec.pin_type != PinType::Data {
        return None;
    }
    // With the number in the error, a larger quota leads to another attempt.
    let quota = job
        .quota
        .map(|limit| (limit, PinFailure::AboveQuota(limit)));
    quota.or_else(|| {
        spec.placement()
            .max_size
            .map(|limit| (limit, PinFailure::TooLarge(limit)))
    })
}

fn failure_of(error: &IpfsError) -> PinFailure {
    PinFailure::parse(&error.to_string())
}

fn pin_request(spec: &PinSpec, mode: PinMode) -> NodePinRequest {
    NodePinRequest {
        cid: spec.cid,
        mode,
        links_only: spec.pin_type == PinType::Shard,
        name: spec.name.clone(),
        update_from: spec.pin_update,
    }
}

fn owned_pins_failed(phase: PinPhase, e: &std::io::Error) -> JobResult {
    JobResult::failed(phase, format!("failed to write list of owned pins: {e}"))
}
