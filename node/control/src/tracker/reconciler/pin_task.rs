//! Work of the tracker on a single pin: updates the status table, and schedules or ends jobs.

use std::{sync::Arc, time::Duration};

use ipfs_cluster_protocol::{
    api::failure::PinFailure,
    id::PinSeq,
    pin::{PinMode, PinPhase, PinSpec},
    reconcile::Desired,
    state::query::{self, StoredPin},
    status::AttemptInfo,
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;
use rand::Rng;
use roaring::RoaringTreemap;
use tokio::{
    task::{AbortHandle, JoinError},
    time::Instant,
};

use super::Reconciler;
use crate::tracker::{
    failure_log::LOGGED_ATTEMPTS_MIN,
    job::JobResult,
    queue::{JobKind, Place, Priority, ReservedPlace},
    received::ReceivedContent,
    scan::{DesiredPin, PinnedSet},
};

/// Age from which a newly allocated pin counts as a replacement for a lost copy. The clocks of the
/// peers may differ by a part of it.
const REPAIR_PIN_AGE_MIN: Duration = Duration::from_secs(60);
/// Number of failures whose retry delay is also the delay between two reports of a removed pin.
const REPORT_RETRY_ATTEMPTS: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Pin(PinMode),
    Unpin,
}

/// Reason for a comparison with the desired state.
#[derive(Debug, Clone, Copy)]
pub(super) enum Trigger<'a> {
    /// The pin changed in the state. The set has pins of which only the allocations changed.
    Changed(Option<&'a RoaringTreemap>),
    /// A scan reached the pin. The list of the IPFS node may be unavailable or outdated.
    Scanned(Option<&'a PinnedSet>),
    /// The IPFS node lost the pin.
    Lost,
    /// The queue has space for the pin again.
    Refilled {
        /// Whether the last attempt failed, so that the next one is delayed.
        has_failed: bool,
    },
}

/// Work on one pin.
#[derive(Debug, Default)]
pub(super) struct PinTask {
    /// None if the running job is the last one.
    pub(super) goal: Option<Goal>,
    /// Failures since the last success or change of the pin.
    pub(super) failures: u32,
    /// Content of the latest attempt.
    pub(super) received: Option<Arc<ReceivedContent>>,
    pub(super) running: Option<RunningJob>,
    /// See [`DesiredPin::unmeasured`].
    pub(super) unmeasured: Option<Vec<String>>,
}

/// Job of a pin. It counts as running until it ended, even after an abort, so that two jobs never
/// work on one pin.
#[derive(Debug)]
pub(super) struct RunningJob {
    pub(super) abort: AbortHandle,
    pub(super) started_at: Instant,
    pub(super) priority: Priority,
    pub(super) unpins: bool,
    /// The goal changed, so the result of the job is irrelevant.
    pub(super) superseded: bool,
    /// Place to which the pin returns after a local attempt.
    pub(super) place: Option<ReservedPlace>,
}

impl PinTask {
    fn job_kind(&self) -> JobKind {
        if self.goal == Some(Goal::Unpin) {
            JobKind::Unpin
        } else {
            JobKind::Pin
        }
    }

    /// Ignores the result of the running job. Returns false if no job runs.
    fn supersede_job(&mut self) -> bool {
        let Some(job) = &mut self.running else {
            return false;
        };
        job.superseded = true;
        // The IPFS node may already execute an unpin request, so the next job must see its effect.
        if !job.unpins {
            job.abort.abort();
        }
        true
    }
}

impl Reconciler {
    /// Updates the status table, and schedules a job if the pin may need one.
    pub(super) fn apply_desired(&mut self, pin: DesiredPin, trigger: Trigger<'_>) {
        let DesiredPin {
            seq,
            ref desired,
            unmeasured,
            is_replaced,
            is_removed,
        } = pin;
        if is_removed {
            self.context.ledger.pinned_once.remove(seq);
        }
        let is_unmeasured = unmeasured.is_some();
        if is_unmeasured || self.tasks.contains_key(&seq) {
            self.tasks.entry(seq).or_default().unmeasured = unmeasured;
        }
        if matches!(trigger, Trigger::Changed(_))
            && let Some(task) = self.tasks.get_mut(&seq)
        {
            // The failures may be due to the previous options of the pin.
            task.failures = 0;
        }
        if matches!(trigger, Trigger::Changed(_) | Trigger::Lost) {
            self.context.ledger.forget_hash(seq);
        }
        if !matches!(desired, Desired::Hold { .. }) {
            self.context.ledger.remove_damaged(seq);
            self.direct_pins.remove(seq.0);
        }
        if matches!(trigger, Trigger::Refilled { has_failed: true }) {
            let attempts = self.shown_attempt(seq).map_or(1, |info| info.attempts);
            self.tasks.entry(seq).or_default().failures = attempts.max(1);
        }
        match desired {
            Desired::Hold {
                spec, submitted_at, ..
            } => {
                let keeps_mode = match spec.mode {
                    PinMode::Direct => !self.direct_pins.insert(seq.0),
                    PinMode::Recursive => !self.direct_pins.remove(seq.0),
                };
                // The new holders or the next version use this copy, which must not appear as queued.
                let is_same_copy = matches!(trigger, Trigger::Changed(Some(moved))
    if moved.contains(seq.0) || is_replaced && keeps_mode && self.scan.is_none());
                self.ensure_pinned(seq, spec, *submitted_at, trigger, is_same_copy);
            }
            Desired::Unpin { .. } => {
                self.lost_pins.remove(seq.0);
                if !self.is_in_progress(seq, Goal::Unpin) {
                    self.schedule(seq, Goal::Unpin, JobKind::Unpin, PinPhase::UnpinQueued);
                }
            }
            Desired::Nothing => {
                self.cancel(seq);
                self.lost_pins.remove(seq.0);
                self.context.parts.tables.clear(seq);
                self.context.owned_pins.remove(seq);
            }
        }
    }

    fn ensure_pinned(
        &mut self,
        seq: PinSeq,
        spec: &PinSpec,
        submitted_at: Timestamp,
        trigger: Trigger<'_>,
        is_same_copy: bool,
    ) {
        let goal = Goal::Pin(spec.mode);
        let kind = self.job_kind(submitted_at, trigger);
        let ipfs_mode = match trigger {
            Trigger::Scanned(Some(pins)) => Some(pins.mode(&spec.cid)),
            Trigger::Lost => Some(None),
            Trigger::Scanned(None) | Trigger::Changed(_) | Trigger::Refilled { .. } => None,
        };
        let is_pinned = ipfs_mode.flatten().is_some_and(|m| m.covers(spec.mode));
        let is_running = self.tasks.get(&seq).is_some_and(|t| t.running.is_some());
        let ledger = &self.context.ledger;
        if ledger.is_damaged(seq) {
            self.lost_pins.insert(seq.0);
        } else if ipfs_mode == Some(None)
            && self.phase(seq) == Some(PinPhase::Pinned)
            && self.lost_pins.insert(seq.0)
        {
            ledger.set_incomplete(seq);
            ledger.report_damage(spec, "the IPFS node lost the pin or some of its blocks");
        }
        let is_lost = self.lost_pins.contains(seq.0);
        // Only a job finds the size for which the tenants pay.
        let needs_size = self
            .tasks
            .get(&seq)
            .is_some_and(|task| task.unmeasured.is_some());
        if is_same_copy && !needs_size && !is_lost && self.phase(seq) == Some(PinPhase::Pinned) {
            return;
        }
        let is_suspect = is_lost || ledger.needs_hash(seq, &spec.cid);
        if is_pinned && !is_running && !is_suspect && !needs_size {
            // A pin that existed before this peer ordered it stays foreign, because `owned_pins`
            // has no record of it.
            let failures = self.tasks.get(&seq).map_or(0, |task| task.failures);
            self.failure_log
                .log_recovery(failures, spec.cid, &spec.name);
            self.cancel(seq);
            self.set_phase(seq, PinPhase::Pinned);
        } else if !self.is_in_progress(seq, goal) {
            let phase = match is_pinned && needs_size && !is_suspect {
                true => PinPhase::Pinned,
                false => PinPhase::PinQueued,
            };
            self.schedule(seq, goal, kind, phase);
            if self.context.parts.ipfs.must_fetch(&spec.cid) {
                self.queue.skip_local(seq);
            }
            if matches!(trigger, Trigger::Refilled { has_failed: true }) {
                self.queue.remove(seq);
                let failures = self.tasks.get(&seq).map_or(1, |task| task.failures);
                self.schedule_retry(seq, failures);
            }
        } else if matches!(trigger, Trigger::Changed(_)) {
            // A change ends the delay of a retry, and may have added an origin.
            let may_have_origins = needs_size || !spec.origins.is_empty();
            if self.is_waiting(seq)
                || may_have_origins && self.fetch_of(seq).is_some_and(ReceivedContent::is_empty)
            {
                self.schedule(seq, goal, kind, PinPhase::PinQueued);
            } else if !spec.origins.is_empty()
                && self.phase(seq) == Some(PinPhase::PinError)
                && self.fetch_of(seq).is_some()
            {
                // The job takes the origin itself, and clients must wait for its result.
                self.set_phase(seq, PinPhase::Pinning);
            }
        }
    }

    /// Returns the progress of the job that fetches a pin.
    fn fetch_of(&self, seq: PinSeq) -> Option<&ReceivedContent> {
        let task = self.tasks.get(&seq)?;
        let fetches = task.running.as_ref()?.priority != Priority::Local;
        task.received.as_deref().filter(|_| fetches)
    }

    /// Returns whether a job with this goal waits or runs.
    fn is_in_progress(&self, seq: PinSeq, goal: Goal) -> bool {
        let task = self.tasks.get(&seq).filter(|t| t.goal == Some(goal));
        task.is_some_and(|t| t.running.is_some() || self.is_waiting(seq))
    }

    /// Returns whether a pin waits for a worker, or for a place of its tenants.
    fn is_waiting(&self, seq: PinSeq) -> bool {
        self.queue.contains(seq) || self.admission.line_len(seq).is_some()
    }

    /// Queues a pin that has got a place of a tenant.
    pub(super) fn return_to_queue(&mut self, seq: PinSeq) {
        match self.tasks.get(&seq).filter(|task| task.running.is_none()) {
            Some(task) if task.failures > 0 => self.schedule_retry(seq, 1),
            Some(task) => self.enqueue(seq, task.job_kind()),
            None => {}
        }
    }

    /// Selects the part of the queue for a pin. If this peer receives an older pin, the pin has
    /// lost a copy on another peer.
    fn job_kind(&self, submitted_at: Timestamp, trigger: Trigger<'_>) -> JobKind {
        let age = Duration::from_millis(wall_clock().ms_since(submitted_at));
        match trigger {
            Trigger::Changed(_) if age > REPAIR_PIN_AGE_MIN => JobKind::Repair,
            _ if age > self.context.parts.config.priority_pin_max_age => JobKind::Backlog,
            _ => JobKind::Pin,
        }
    }

    /// Sets the goal of a pin, and queues a job or restarts the running one.
    fn schedule(&mut self, seq: PinSeq, goal: Goal, kind: JobKind, phase: PinPhase) {
        let task = self.tasks.entry(seq).or_default();
        task.goal = Some(goal);
        let failures = task.failures;
        let restarts = task.supersede_job();
        // The table shows the last error until the next success.
        if failures == 0 || self.phase(seq) != Some(kind.error_phase()) {
            self.set_phase(seq, phase);
        }
        if !restarts {
            self.enqueue(seq, kind);
        }
    }

    /// Retries a failed pin immediately, unless a job runs. The table shows the progress of this
    /// attempt instead of the last error, because the user requested it.
    pub(super) fn retry_now(&mut self, seq: PinSeq, phase: PinPhase) {
        let task = self.tasks.entry(seq).or_default();
        let (kind, running_phase) = if phase == PinPhase::UnpinError {
            task.goal = Some(Goal::Unpin);
            (JobKind::Unpin, PinPhase::Unpinning)
        } else {
            (JobKind::Pin, PinPhase::Pinning)
        };
        if task.running.is_some() {
            self.set_phase(seq, running_phase);
        } else {
            self.set_phase(seq, kind.queued_phase());
            self.enqueue(seq, kind);
        }
        // A lost copy keeps its phase. With its failures, clients would not wait for this attempt.
        if let Some(lost @ PinPhase::UnexpectedlyUnpinned) = self.phase(seq) {
            self.context.parts.tables.set_phase(seq, lost, None);
        }
    }

    fn enqueue(&mut self, seq: PinSeq, kind: JobKind) {
        self.overflow.remove(seq);
        self.admission.stop_waiting(seq);
        if let Some(evicted) = self.queue.push(seq, kind) {
            self.move_to_overflow(evicted);
        }
    }

    /// Removes the task of a pin until the queue has space for it. The status table keeps the
    /// number of failures.
    fn move_to_overflow(&mut self, seq: PinSeq) {
        self.admission.leave(seq);
        let task = self.tasks.remove(&seq);
        let has_failed = task.is_some_and(|task| task.failures > 0);
        self.overflow.insert(seq, has_failed);
    }

    /// Ends the work on a pin.
    fn cancel(&mut self, seq: PinSeq) {
        self.queue.remove(seq);
        self.overflow.remove(seq);
        self.admission.leave(seq);
        if let Some(task) = self.tasks.get_mut(&seq) {
            task.goal = None;
            task.failures = 0;
            if !task.supersede_job() {
                self.tasks.remove(&seq);
            }
        }
    }

    /// Starts the next job after the goal changed, if the pin still has one.
    pub(super) fn finish_superseded(&mut self, seq: PinSeq) {
        let task = self.tasks.entry(seq).or_default();
        if task.goal.is_none() {
            self.tasks.remove(&seq);
            self.context.parts.tables.clear(seq);
            return;
        }
        let kind = task.job_kind();
        // The old job may have set its own phase after the goal changed.
        self.set_phase(seq, kind.queued_phase());
        self.enqueue(seq, kind);
    }

    /// Updates the status table, and schedules a retry if necessary.
    pub(super) async fn record_result(&mut self, seq: PinSeq, result: JobResult) {
        // The next query of a receiver waits for this method, and so sees the new phase.
        let _ = self.context.results.send(seq);
        match result {
            JobResult::Pinned => self.record_pinned(seq).await,
            // `finish_job` returns the pin to the queue.
            JobResult::BlocksMissing => {}
            // The work ends when the state contains the report, which can get lost.
            JobResult::Removed => {
                self.tasks.entry(seq).or_default().failures = 0;
                self.schedule_retry(seq, REPORT_RETRY_ATTEMPTS);
            }
            JobResult::NotNeeded => {
                self.tasks.remove(&seq);
                if let Some(number) = self.member_no {
                    let seqs = [seq.0].into_iter().collect();
                    let processed = self.process_pins(number, &seqs, Trigger::Changed(None));
                    if let Err(e) = processed.await {
                        self.overflow.insert(seq, false);
                        self.pause_after_read_error(&e);
                    }
                }
            }
            JobResult::Failed {
                phase,
                failure,
                ipfs_unreachable,
            } => {
                let task = self.tasks.entry(seq).or_default();
                // An unreachable IPFS node is not a failure of the pin.
                let added = u32::from(!ipfs_unreachable);
                task.failures = task.failures.saturating_add(added);
                let attempts = task.failures;
                let shown = self.phase(seq);
                if shown == Some(PinPhase::UnexpectedlyUnpinned) {
                    self.lost_pins.insert(seq.0);
                }
                let phase = match self.visible_phase(seq, phase) {
                    PinPhase::PinQueued if shown == Some(PinPhase::PinError) => PinPhase::PinError,
                    phase => phase,
                };
                let info = AttemptInfo {
                    error: failure.status_text(),
                    attempts,
                    phase_since: wall_clock(),
                };
                let tables = &self.context.parts.tables;
                tables.set_phase(seq, phase, Some(info.clone()));
                self.schedule_retry(seq, attempts.max(1));
                if !ipfs_unreachable {
                    self.log_failure(seq, &info).await;
                }
            }
        }
    }

    async fn record_pinned(&mut self, seq: PinSeq) {
        // The damage is newer than the job.
        if self.context.ledger.is_damaged(seq) {
            self.lost_pins.insert(seq.0);
            self.set_phase(seq, PinPhase::UnexpectedlyUnpinned);
            return self.enqueue(seq, JobKind::Repair);
        }
        let task = self.tasks.remove(&seq);
        let was_lost = self.lost_pins.remove(seq.0);
        self.set_phase(seq, PinPhase::Pinned);
        let failures = task.map_or(0, |task| task.failures);
        if (was_lost || failures >= LOGGED_ATTEMPTS_MIN)
            && let Some(StoredPin::Live(pin)) = self.stored_pin(seq).await
        {
            if was_lost {
                self.context.ledger.report_repair(&pin.spec);
            }
            self.failure_log
                .log_recovery(failures, pin.spec.cid, &pin.spec.name);
        }
    }

    async fn log_failure(&mut self, seq: PinSeq, info: &AttemptInfo) {
        let delay = match self.queue.place(seq) {
            Some(Place::DelayedUntil(at)) => Some(at.saturating_sub(self.now_ms())),
            Some(Place::Behind(_)) | None => None,
        };
        let failure = self.failure_log.failure(info.attempts, &info.error, delay);
        if let Some(failure) = failure {
            match self.stored_pin(seq).await {
                Some(StoredPin::Live(pin)) => failure.log(pin.spec.cid, &pin.spec.name),
                Some(StoredPin::Tombstone(tombstone)) => failure.log(tombstone.cid, ""),
                None => {}
            }
        }
    }

    pub(super) async fn stored_pin(&self, seq: PinSeq) -> Option<StoredPin> {
        let state = &self.context.parts.state;
        state
            .read(move |state| query::stored(state, seq))
            .await
            .ok()?
    }

    pub(super) async fn record_panic(&mut self, seq: PinSeq, e: &JoinError) {
        tracing::error!(%seq, error = %e, "pin job panicked");
        let kind = self.tasks.entry(seq).or_default().job_kind();
        let result = JobResult::failed(kind.error_phase(), format!("internal error: {e}"));
        self.record_result(seq, result).await;
    }

    fn schedule_retry(&mut self, seq: PinSeq, attempts: u32) {
        let kind = self.tasks.entry(seq).or_default().job_kind();
        // Otherwise the failed pins in the queue would keep their places forever.
        let has_waiting = self.overflow.has_untried() || self.overflow.has_failed();
        if kind != JobKind::Unpin && has_waiting && self.queue.free() == 0 {
            return self.move_to_overflow(seq);
        }
        let jitter = rand::rng().random();
        self.queue.retry(seq, kind, attempts, self.now_ms(), jitter);
    }

    /// Returns the phase for the status table. A new attempt must not hide a loss from the overview.
    fn visible_phase(&self, seq: PinSeq, phase: PinPhase) -> PinPhase {
        use PinPhase::{PinError, PinQueued, Pinning, UnexpectedlyUnpinned};
        let is_lost = || self.lost_pins.contains(seq.0) || self.context.ledger.is_damaged(seq);
        match phase {
            PinQueued | Pinning | PinError if is_lost() => UnexpectedlyUnpinned,
            phase => phase,
        }
    }

    /// Sets the phase in the status table. After a failure, the table also has the number of
    /// failures and the last error.
    fn set_phase(&self, seq: PinSeq, phase: PinPhase) {
        let phase = self.visible_phase(seq, phase);
        let attempts = self.tasks.get(&seq).map_or(0, |task| task.failures);
        let error = || self.shown_attempt(seq).unwrap_or_default().error;
        // A proxy may drop only the requests of pins. The check of the node then shows no cause.
        let is_dropped =
            || phase == PinPhase::PinQueued && PinFailure::parse(&error()).is_of_proxy();
        let info = (attempts > 0 || is_dropped()).then(|| AttemptInfo {
            error: error(),
            attempts,
            phase_since: wall_clock(),
        });
        if phase == PinPhase::Pinned && !self.context.parts.ipfs.has_member_source() {
            self.context.ledger.pinned_once.insert(seq);
        }
        self.context.parts.tables.set_phase(seq, phase, info);
    }

    fn shown_attempt(&self, seq: PinSeq) -> Option<AttemptInfo> {
        let tables = &self.context.parts.tables;
        tables.read_own(|own| own.phases().get(seq)?.1.cloned())
    }

    pub(super) fn phase(&self, seq: PinSeq) -> Option<PinPhase> {
        let tables = &self.context.parts.tables;
        tables.read_own(|own| own.phases().get(seq).map(|(phase, _)| phase))
    }
}
