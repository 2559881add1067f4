//! Event loop of the tracker, with the job queue and one [`PinTask`] per pin that needs work.

mod comparison;
mod content_check;
mod pin_task;
mod requests;

use std::{
    collections::{BTreeMap, HashMap},
    future::ready,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ipfs_cluster_consensus::storage::{ChangeFeed, ChangeSet, ReadError};
use ipfs_cluster_protocol::{
    id::{MemberNo, PinSeq, Rev},
    limits::LIST_PAGE_PINS_MAX,
    mutation::{Mutation, is_injected},
    pin::PinPhase,
    state::query,
    time::millis,
};
use roaring::RoaringTreemap;
use tokio::{
    sync::{mpsc, watch},
    task::{self, JoinError, JoinSet},
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use self::{
    comparison::Comparison,
    content_check::{ContentChecks, next_damage},
    pin_task::{Goal, PinTask, RunningJob, Trigger},
};
use super::{
    Inbox, JobContext, Load, TrackerRequest,
    admission::Admission,
    failure_log::FailureLog,
    job::{self, Job, JobResult},
    overflow::Overflow,
    queue::{ActiveJobs, JobQueue, Priority, ReservedPlace},
    received::ReceivedContent,
    scan::{self, DesiredPin, IpfsPins, Scan},
};

/// Maximum pause after the IPFS node did not respond.
const IPFS_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Minimum time between two reads of changes. A change after a pause is read at once. During many
/// writes, the tracker handles the changes together, because each read and each request to the IPFS
/// node costs about as much for one pin as for ten.
const CHANGES_INTERVAL: Duration = Duration::from_millis(20);
/// Pause after a failure to read the state.
const STATE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Pause if no work is scheduled.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Event loop. Everything except the number of failures can be restored from the state and the IPFS
/// node.
pub(super) struct Reconciler {
    context: JobContext,
    requests: mpsc::Receiver<TrackerRequest>,
    load: watch::Sender<Load>,
    start: Instant,
    /// Number of this peer, once the state contains the peer.
    member_no: Option<MemberNo>,
    queue: JobQueue,
    /// Pins that the queue had no place for.
    overflow: Overflow,
    admission: Admission,
    tasks: BTreeMap<PinSeq, PinTask>,
    jobs: JoinSet<JobResult>,
    /// Pins of the running jobs.
    job_pins: HashMap<task::Id, PinSeq>,
    active_jobs: ActiveJobs,
    scan: Option<Scan>,
    ipfs_listing: JoinSet<IpfsPins>,
    comparison: Comparison,
    content_checks: ContentChecks,
    /// Pins that the IPFS node lost, completely or in part. Only a job can confirm them again,
    /// because the list of the IPFS node may contain incomplete pins.
    lost_pins: RoaringTreemap,
    /// Pins whose last desired mode was direct.
    direct_pins: RoaringTreemap,
    failure_log: FailureLog,
    processed_rev: Rev,
    /// Time of the next read of changes.
    changes_at: Instant,
    /// End of the time in which each change is read at once.
    unpaused_until: Instant,
    /// End of the pause after a failure to read the state.
    state_retry_at: Instant,
    /// End of the pause after the IPFS node did not respond.
    ipfs_retry_at: Instant,
    ipfs_backoff: Duration,
}

impl Reconciler {
    pub(super) fn new(context: JobContext, inbox: Inbox) -> Self {
        let now = Instant::now();
        Self {
            requests: inbox.requests,
            load: inbox.load,
            start: now,
            member_no: None,
            queue: JobQueue::new(context.parts.config.max_pin_queue_size)
                .with_searches(context.parts.ipfs.roots_ahead()),
            overflow: Overflow::default(),
            admission: Admission::new(context.parts.config.concurrent_pins),
            tasks: BTreeMap::new(),
            jobs: JoinSet::new(),
            job_pins: HashMap::new(),
            active_jobs: ActiveJobs::default(),
            scan: None,
            ipfs_listing: JoinSet::new(),
            comparison: Comparison::new(now + context.parts.scan_interval),
            content_checks: ContentChecks::new(context.parts.ipfs.damage_reports()),
            lost_pins: RoaringTreemap::new(),
            direct_pins: RoaringTreemap::new(),
            failure_log: FailureLog::default(),
            processed_rev: Rev(0),
            changes_at: now,
            unpaused_until: now,
            state_retry_at: now,
            ipfs_retry_at: now,
            ipfs_backoff: Duration::ZERO,
            context,
        }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        loop {
            self.resolve_damage();
            self.start_jobs();
            let wakeup = self.next_wakeup();
            let (can_scan, can_refill) = (self.can_scan(), self.can_refill());
            let compare_at = self.comparison.next_at;
            let can_check = self.can_check_content();
            let can_receive = self.content_checks.has_capacity();
            let is_checking = self.content_checks.is_running();
            let handled_damage = self.content_checks.handled_damage;
            let changes = self.context.parts.state.changes();
            let changes_at = self.changes_at.max(self.state_retry_at);
            let can_read = self.member_no.is_some() && Instant::now() >= self.state_retry_at;
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(ended) = self.jobs.join_next_with_id() => self.finish_job(ended).await,
                seqs = self.context.ledger.next_damaged(), if can_read => {
                    self.process_damaged(seqs).await;
                }
                Some(request) = self.requests.recv(), if can_receive => {
                    self.unpause_for(&request);
                    self.handle_request(request).await;
                }
                Some(pins) = self.ipfs_listing.join_next() => {
                    self.finish_listing(pins.unwrap_or_default());
                }
                Some(page) = self.comparison.page.join_next() => self.finish_page(page).await,
                Some(page) = self.content_checks.page.join_next() => {
                    self.finish_content_page(page).await;
                }
                Some(check) = self.content_checks.single.join_next() => {
                    self.finish_single_check(check).await;
                }
                damage = next_damage(&mut self.content_checks.damage, handled_damage),
                    if !is_checking => self.start_content_check(damage),
                changes = next_changes(changes, self.processed_rev, changes_at) => {
                    self.process_changes(changes).await;
                }
                () = sleep_until(wakeup) => {}
                () = sleep_until(compare_at) => self.compare().await,
                () = ready(()), if can_scan || can_refill || can_check => {}
            }
            // One page per event, so that neither delays the other.
            if can_scan {
                self.scan_page().await;
            }
            if can_refill {
                self.refill_queue().await;
            }
            if can_check {
                self.check_next_page().await;
            }
        }
    }

    fn now_ms(&self) -> u64 {
        millis(self.start.elapsed())
    }

    /// Starts jobs on idle workers.
    fn start_jobs(&mut self) {
        let workers = self.context.parts.config.concurrent_pins.max(1);
        let now = self.now_ms();
        while let Some(seq) = self.admission.pop_ready() {
            self.return_to_queue(seq);
        }
        self.queue.release_due_retries(now);
        if let Some(member_no) = self.member_no
            && Instant::now() >= self.ipfs_retry_at
        {
            while let Some((seq, priority)) = self.queue.pop(now, &self.active_jobs, workers) {
                self.start_job(member_no, seq, priority, None);
            }
            while let Some((seq, place)) = self.queue.pop_local(&self.active_jobs) {
                self.start_job(member_no, seq, Priority::Local, Some(place));
            }
        }
        // Jobs without a worker search for their root, or wait.
        let ahead = self.active_jobs.pin_jobs().saturating_sub(workers);
        let load = Load {
            queued: self.queue.len() + self.overflow.len() + self.admission.len() + ahead,
            runnable: self.queue.runnable() + ahead,
            running: self.job_pins.len() - ahead,
        };
        self.load
            .send_if_modified(|old| std::mem::replace(old, load) != load);
    }

    fn start_job(
        &mut self,
        member_no: MemberNo,
        seq: PinSeq,
        priority: Priority,
        place: Option<ReservedPlace>,
    ) {
        let task = self.tasks.entry(seq).or_default();
        let mut rivals = None;
        if let Some(tenants) = task
            .unmeasured
            .as_ref()
            .filter(|tenants| !tenants.is_empty())
            && !matches!(priority, Priority::Local | Priority::Unpin)
        {
            rivals = self.admission.enter(seq, tenants, task.failures > 0);
            if rivals.is_none() {
                return;
            }
        }
        let received = Arc::<ReceivedContent>::default();
        task.received = Some(received.clone());
        let job = Job {
            seq,
            member_no,
            failures: task.failures,
            received,
            priority,
            rivals,
            quota: None,
        };
        let abort = self.jobs.spawn(job::run(self.context.clone(), job));
        self.job_pins.insert(abort.id(), seq);
        self.active_jobs.add(priority);
        task.running = Some(RunningJob {
            abort,
            started_at: Instant::now(),
            priority,
            unpins: task.goal == Some(Goal::Unpin),
            superseded: false,
            place,
        });
    }

    /// Returns when to continue without an event. The time is always in the future.
    fn next_wakeup(&self) -> Instant {
        let now = Instant::now();
        let next_job = if now < self.ipfs_retry_at {
            (self.queue.len() > 0).then_some(self.ipfs_retry_at)
        } else {
            let due = self.queue.next_due_ms();
            due.map(|ms| self.start + Duration::from_millis(ms))
        };
        let state_retry = (now < self.state_retry_at).then_some(self.state_retry_at);
        let check_retry = self.content_checks.retry_at().filter(|at| *at > now);
        let next = [next_job, state_retry, check_retry]
            .into_iter()
            .flatten()
            .min();
        next.unwrap_or(now + IDLE_TIMEOUT)
    }

    async fn finish_job(&mut self, ended: Result<(task::Id, JobResult), JoinError>) {
        let id = ended.as_ref().map_or_else(JoinError::id, |(id, _)| *id);
        let Some(seq) = self.job_pins.remove(&id) else {
            return;
        };
        let task = self.tasks.get_mut(&seq);
        let Some(job) = task.and_then(|task| task.running.take()) else {
            return;
        };
        self.active_jobs.remove(job.priority);
        if job.place.is_none() {
            self.context.counters.steps.fetch_add(1, Ordering::Relaxed);
        }
        if job.place.is_none() || !matches!(ended, Ok((_, JobResult::BlocksMissing))) {
            self.admission.leave(seq);
        }
        if let Some(scan) = &mut self.scan {
            scan.changed_pins.insert(seq.0);
        }
        match ended {
            _ if job.superseded => self.finish_superseded(seq),
            Ok((_, JobResult::BlocksMissing)) => match job.place {
                Some(place) => self.queue.return_to(seq, place),
                None => self.finish_superseded(seq),
            },
            // The pin was back when the job read it, and may be gone again.
            Ok((_, JobResult::Pinned)) if job.unpins => {
                self.record_result(seq, JobResult::NotNeeded).await
            }
            Ok((_, result)) => {
                self.update_ipfs_backoff(&result);
                if !result.is_ipfs_unreachable() {
                    let available = matches!(result, JobResult::Pinned);
                    self.queue.record_result(job.priority, available);
                }
                self.record_result(seq, result).await;
            }
            Err(e) => self.record_panic(seq, &e).await,
        }
    }

    /// Returns whether pins can return from the overflow to the queue. Pins without an attempt
    /// replace delayed retries, which then wait in the overflow.
    fn can_refill(&self) -> bool {
        let has_place = match self.overflow.has_untried() {
            true => self.queue.refill_len() > 0,
            false => self.overflow.has_failed() && self.queue.free() > 0,
        };
        has_place && self.member_no.is_some() && Instant::now() >= self.state_retry_at
    }

    /// Moves a page of pins from the overflow to the queue.
    async fn refill_queue(&mut self) {
        let Some(number) = self.member_no.filter(|_| self.can_refill()) else {
            return;
        };
        let has_failed = !self.overflow.has_untried();
        let seqs = match has_failed {
            true => {
                let limit = self.queue.free().min(LIST_PAGE_PINS_MAX);
                self.overflow.take_failed(limit)
            }
            false => {
                let limit = self.queue.refill_len().min(LIST_PAGE_PINS_MAX);
                self.overflow.take_untried(limit)
            }
        };
        let trigger = Trigger::Refilled { has_failed };
        if let Err(e) = self.process_pins(number, &seqs, trigger).await {
            for seq in seqs.iter().map(PinSeq) {
                if !self.queue.contains(seq) {
                    self.overflow.insert(seq, has_failed);
                }
            }
            self.pause_after_read_error(&e);
        }
    }

    fn update_ipfs_backoff(&mut self, result: &JobResult) {
        if !result.is_ipfs_unreachable() {
            self.ipfs_backoff = Duration::ZERO;
        } else if Instant::now() >= self.ipfs_retry_at {
            let doubled = self.ipfs_backoff * 2;
            self.ipfs_backoff = doubled.clamp(Duration::from_secs(1), IPFS_BACKOFF_MAX);
            self.ipfs_retry_at = Instant::now() + self.ipfs_backoff;
        }
    }

    /// Suspends the pauses between reads of changes if a peer asks for an unknown pin, because a client waits for it.
    /// The query can arrive before this peer has applied the pin, so one read is not enough.
    fn unpause_for(&mut self, request: &TrackerRequest) {
        if matches!(request, TrackerRequest::Attempts(seq, _) if self.phase(*seq).is_none()) {
            self.changes_at = self.start;
            self.unpaused_until = Instant::now() + CHANGES_INTERVAL;
        }
    }

    async fn process_changes(&mut self, changes: ChangeSet) {
        let now = Instant::now();
        if now >= self.unpaused_until {
            self.changes_at = now + CHANGES_INTERVAL;
        }
        if let Err(e) = self.try_process(&changes).await {
            self.context.parts.state.changes().put_back(&changes);
            self.pause_after_read_error(&e);
        }
    }

    async fn try_process(&mut self, changes: &ChangeSet) -> Result<(), ReadError> {
        let local_peer = self.context.parts.local_peer.clone();
        let read = self.context.parts.state.read(move |state| {
            let member = query::member(state, &local_peer)?;
            Ok(member.map(|member| member.number))
        });
        let member_no = read.await?;
        let is_new = member_no != self.member_no;
        self.member_no = member_no;
        let Some(number) = member_no else {
            self.processed_rev = self.processed_rev.max(changes.up_to);
            return Ok(());
        };
        if changes.everything || is_new {
            self.processed_rev = self.processed_rev.max(changes.up_to);
            self.start_scan(true);
            return Ok(());
        }
        let trigger = Trigger::Changed(Some(&changes.moved));
        self.process_pins(number, &changes.seqs, trigger).await?;
        self.processed_rev = self.processed_rev.max(changes.up_to);
        // No job checks these pins, so a running scan still has to.
        let moved = changes.moved.iter();
        let kept = moved.filter(|seq| self.phase(PinSeq(*seq)) == Some(PinPhase::Pinned));
        let kept: RoaringTreemap = kept.collect();
        if let Some(scan) = &mut self.scan {
            scan.changed_pins |= &changes.seqs - kept;
            if scan.rebuilds_table {
                return Ok(());
            }
        }
        self.context.parts.tables.advance_as_of(self.processed_rev);
        Ok(())
    }

    /// Applies the desired state of some pins.
    async fn process_pins(
        &mut self,
        number: MemberNo,
        seqs: &RoaringTreemap,
        trigger: Trigger<'_>,
    ) -> Result<(), ReadError> {
        let mut seqs = seqs.iter().map(PinSeq);
        loop {
            let page: Vec<PinSeq> = seqs.by_ref().take(LIST_PAGE_PINS_MAX).collect();
            if page.is_empty() {
                return Ok(());
            }
            let state = &self.context.parts.state;
            let read = state.read(move |state| scan::desired_pins(state, number, &page));
            for pin in read.await? {
                self.apply_desired(pin, trigger);
            }
        }
    }

    /// Delays the next attempt to read the state. The caller keeps the unprocessed pins.
    fn pause_after_read_error(&mut self, e: &ReadError) {
        tracing::warn!(error = %e, "failed to read state");
        self.state_retry_at = Instant::now() + STATE_RETRY_DELAY;
    }

    /// Starts a scan of all pins. Only a scan that rebuilds the table replaces a running one.
    fn start_scan(&mut self, rebuilds_table: bool) {
        if self.scan.is_some() && !rebuilds_table {
            return;
        }
        self.scan = Some(Scan::new(rebuilds_table));
        if is_injected(Mutation::UnpinOnAbsence) {
            tokio::spawn(super::mutations::unpin_unknown(self.context.parts.clone()));
        }
        let max = match rebuilds_table {
            true => scan::SCANNED_PINS_MAX,
            false => self.context.parts.listed_pins_max,
        };
        let listing = scan::list_ipfs_pins(self.context.parts.ipfs.clone(), max);
        self.ipfs_listing = JoinSet::new();
        self.ipfs_listing.spawn(listing);
    }

    fn can_scan(&self) -> bool {
        let scan = self.scan.as_ref();
        scan.is_some_and(|scan| scan.ipfs_pins.is_some()) && Instant::now() >= self.state_retry_at
    }

    async fn scan_page(&mut self) {
        // The last event may have started another scan or the pause after an error.
        if !self.can_scan() {
            return;
        }
        // Without a number, the next membership change starts another scan.
        let (Some(mut scan), Some(number)) = (self.scan.take(), self.member_no) else {
            return;
        };
        match scan.next_page(&self.context.parts.state, number).await {
            Ok(page) => {
                for pin in page {
                    self.apply_scanned(&scan, pin);
                }
                if !scan.is_complete() {
                    self.scan = Some(scan);
                } else if scan.rebuilds_table {
                    self.context.parts.tables.advance_as_of(self.processed_rev);
                }
            }
            Err(e) => {
                // The scan continues with the same page.
                self.scan = Some(scan);
                self.pause_after_read_error(&e);
            }
        }
    }

    fn apply_scanned(&mut self, scan: &Scan, pin: DesiredPin) {
        let seq = pin.seq;
        let changed = scan.changed_pins.contains(seq.0);
        let ipfs_pins = scan.ipfs_pins_for(seq);
        let is_known = changed || self.phase(seq) == Some(PinPhase::Pinned);
        if ipfs_pins.is_some() || scan.rebuilds_table || !is_known {
            self.apply_desired(pin, Trigger::Scanned(ipfs_pins));
        }
    }
}

/// Waits for the next changes, but not before the given time. Cancel-safe.
async fn next_changes(changes: &ChangeFeed, processed: Rev, not_before: Instant) -> ChangeSet {
    sleep_until(not_before).await;
    changes.next(processed).await
}
