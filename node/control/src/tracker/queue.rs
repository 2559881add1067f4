//! Job queue for the local IPFS node. The queue has no clock; callers pass the time.
//!
//! Only an attempt shows whether a CID is available. Every pin therefore gets a first attempt,
//! which is short while many pins wait ([`first_block_timeout`]). Each priority class has a
//! guaranteed share of the workers, so unavailable CIDs in one class do not delay the other
//! classes.
//!
//! | priority | jobs | workers |
//! |---|---|---|
//! | unpin | pins to remove | separate workers |
//! | newest, oldest | both ends of the new pins without an attempt; an end with unavailable CIDs gets only its share | remaining workers |
//! | repair | older pins without an attempt that this peer received now, because copies are missing | its share; all if there are no new pins |
//! | backlog | old pins without an attempt that a scan found; from both ends | its share; all if there are no newer pins |
//! | retry | failed pins, after an increasing delay | its share; half if there are no other pins |
//!
//! If the IPFS node [searches ahead](super::workers), its searches count as further workers. Retries
//! get few of them, because unavailable CIDs would keep the node and the public network busy for ever.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ipfs_cluster_protocol::{id::PinSeq, pin::PinPhase};

/// Delay of the first retry, in milliseconds.
const BACKOFF_MIN_MS: u64 = 2_000;
/// Maximum delay of a retry, in milliseconds.
const BACKOFF_MAX_MS: u64 = 10 * 60_000;
/// Time that a first attempt waits for the first block if no other pin needs the worker.
pub(super) const FIRST_BLOCK_TIMEOUT_MAX: Duration = Duration::from_secs(20);
/// Time that a first attempt always waits for the first block.
const FIRST_BLOCK_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Time in which all waiting pins get a first attempt, within the limits above.
const FIRST_ATTEMPT_WINDOW: Duration = Duration::from_secs(60);

/// Number of searches for each one that retries may use.
const SEARCHES_PER_RETRY: usize = 32;
/// Maximum number of concurrent local attempts.
pub(super) const LOCAL_WORKERS: usize = 4;

/// Part of the queue that a running job came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// Pins to remove.
    Unpin,
    /// Pins whose blocks the IPFS node may already have.
    Local,
    /// New pins without an attempt, from the oldest one.
    Oldest,
    /// New pins without an attempt, from the newest one.
    Newest,
    /// Replacements for lost copies, without an attempt.
    Repair,
    /// Old pins without an attempt.
    Backlog,
    /// Failed pins.
    Retry,
}

/// Kind of a waiting job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobKind {
    /// Removes a pin.
    Unpin,
    /// Adds a new pin.
    Pin,
    /// Adds a pin that lost a copy on another peer.
    Repair,
    /// Adds an old pin.
    Backlog,
}

impl JobKind {
    /// Returns the phase of a pin while its job waits.
    pub(super) fn queued_phase(self) -> PinPhase {
        match self {
            Self::Unpin => PinPhase::UnpinQueued,
            Self::Pin | Self::Repair | Self::Backlog => PinPhase::PinQueued,
        }
    }

    /// Returns the phase of a pin after a failure of its job.
    pub(super) fn error_phase(self) -> PinPhase {
        match self {
            Self::Unpin => PinPhase::UnpinError,
            Self::Pin | Self::Repair | Self::Backlog => PinPhase::PinError,
        }
    }
}

/// Part of the queue that contains a pin, with the ticket or the due time of its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    Waiting(JobKind, u64),
    RetryReady(u64),
    RetryDelayed(u64, JobKind),
}

/// Place that a pin keeps during its local attempt, see [`JobQueue::pop_local`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReservedPlace(JobKind, u64);

/// Place of a pin in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// The pin waits for a worker, behind this number of pins in the same part of the queue.
    Behind(usize),
    /// The pin failed and waits until this time.
    DelayedUntil(u64),
}

/// Priorities with a guaranteed share of the workers, in the order in which they get the remaining
/// workers.
const GUARANTEED: [Priority; 3] = [Priority::Repair, Priority::Backlog, Priority::Retry];

/// Number of busy workers per priority.
#[derive(Debug, Default)]
pub(super) struct ActiveJobs(BTreeMap<Priority, usize>);

impl ActiveJobs {
    pub(super) fn add(&mut self, priority: Priority) {
        *self.0.entry(priority).or_default() += 1;
    }

    pub(super) fn remove(&mut self, priority: Priority) {
        if let Some(count) = self.0.get_mut(&priority) {
            *count = count.saturating_sub(1);
        }
    }

    fn with_priority(&self, priority: Priority) -> usize {
        self.0.get(&priority).copied().unwrap_or(0)
    }

    /// Returns the number of workers that may wait for the network.
    pub(super) fn pin_jobs(&self) -> usize {
        let others = [Priority::Unpin, Priority::Local];
        let others = others.into_iter().map(|other| self.with_priority(other));
        self.0.values().sum::<usize>() - others.sum::<usize>()
    }
}

/// Waiting jobs, at most one per pin.
#[derive(Debug)]
pub(super) struct JobQueue {
    max: usize,
    /// Number of jobs that can run without a worker.
    searches: usize,
    /// Jobs without an attempt, in the order of their arrival.
    waiting: BTreeMap<JobKind, BTreeMap<u64, PinSeq>>,
    /// Waiting pins without a local attempt.
    untried_locally: BTreeMap<u64, PinSeq>,
    retries_ready: BTreeMap<u64, PinSeq>,
    retries_delayed: BTreeSet<(u64, PinSeq)>,
    positions: BTreeMap<PinSeq, Position>,
    last_ticket: u64,
    pops: u64,
    /// Whether the last attempt from this end failed.
    oldest_unavailable: bool,
    newest_unavailable: bool,
    /// Whether the last job from the backlog was the newest one.
    took_newest_backlog: bool,
}

impl JobQueue {
    /// Returns a queue for at most `max` jobs.
    pub(super) fn new(max: usize) -> Self {
        Self {
            max: max.max(1),
            searches: 0,
            waiting: BTreeMap::new(),
            untried_locally: BTreeMap::new(),
            retries_ready: BTreeMap::new(),
            retries_delayed: BTreeSet::new(),
            positions: BTreeMap::new(),
            last_ticket: 0,
            pops: 0,
            oldest_unavailable: false,
            newest_unavailable: false,
            took_newest_backlog: false,
        }
    }

    pub(super) fn with_searches(self, searches: usize) -> Self {
        Self { searches, ..self }
    }

    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    /// Returns the number of jobs that the queue accepts without dropping another one.
    pub(super) fn free(&self) -> usize {
        self.max.saturating_sub(self.len())
    }

    /// Returns the number of pins without an attempt that the queue needs. They replace delayed
    /// retries. The number is 0 while more than half of the queue is runnable.
    pub(super) fn refill_len(&self) -> usize {
        let jobs = self.positions.len() - self.retries_delayed.len();
        if jobs <= self.max / 2 {
            self.max - jobs
        } else {
            0
        }
    }

    /// Returns the number of pins that idle workers would fetch now.
    pub(super) fn runnable(&self) -> usize {
        let unpins = self.waiting.get(&JobKind::Unpin).map_or(0, BTreeMap::len);
        self.positions.len() - self.retries_delayed.len() - unpins
    }

    pub(super) fn contains(&self, seq: PinSeq) -> bool {
        self.positions.contains_key(&seq)
    }

    /// Returns the place of a pin, if it has a waiting job.
    pub(super) fn place(&self, seq: PinSeq) -> Option<Place> {
        let ahead = |jobs: &BTreeMap<u64, PinSeq>, ticket| jobs.range(..ticket).count();
        Some(match *self.positions.get(&seq)? {
            Position::Waiting(kind, ticket) => {
                let jobs = self.waiting.get(&kind);
                Place::Behind(jobs.map_or(0, |jobs| ahead(jobs, ticket)))
            }
            Position::RetryReady(ticket) => Place::Behind(ahead(&self.retries_ready, ticket)),
            Position::RetryDelayed(at, _) => Place::DelayedUntil(at),
        })
    }

    /// Adds a job, or ends the delay of its retry. A full queue returns the pin that it dropped:
    /// the last delayed retry, an old pin without an attempt, or the new pin.
    pub(super) fn push(&mut self, seq: PinSeq, kind: JobKind) -> Option<PinSeq> {
        if let Some(Position::Waiting(waits, ticket)) = self.positions.get(&seq)
            && *waits == kind
        {
            if kind != JobKind::Unpin {
                // An upload may have stored the blocks since the last attempt.
                self.untried_locally.insert(*ticket, seq);
            }
            return None;
        }
        self.remove(seq);
        let mut evicted = None;
        if self.len() >= self.max {
            let Some(dropped) = self.least_urgent(kind) else {
                return Some(seq);
            };
            self.remove(dropped);
            evicted = Some(dropped);
        }
        self.insert_waiting(seq, kind);
        evicted
    }

    /// Returns the pin that a full queue drops for a job of this kind.
    fn least_urgent(&self, kind: JobKind) -> Option<PinSeq> {
        if let Some(&(_, last)) = self.retries_delayed.last() {
            return Some(last);
        }
        let backlog = self.waiting.get(&JobKind::Backlog);
        let backlog = backlog.filter(|_| kind != JobKind::Backlog);
        if let Some((_, last)) = backlog.and_then(BTreeMap::last_key_value) {
            return Some(*last);
        }
        // The blocks of the new pin may be local, those of the oldest one are not.
        let (ticket, oldest) = self.waiting.get(&JobKind::Pin)?.first_key_value()?;
        let is_tried = !self.untried_locally.contains_key(ticket);
        (kind == JobKind::Pin && is_tried).then_some(*oldest)
    }

    fn insert_waiting(&mut self, seq: PinSeq, kind: JobKind) {
        let ticket = self.next_ticket();
        if kind != JobKind::Unpin {
            self.untried_locally.insert(ticket, seq);
        }
        self.return_to(seq, ReservedPlace(kind, ticket));
    }

    /// Takes the next pin for a local attempt. The attempt fetches nothing, so it has its own workers
    /// and never waits for a fetch.
    pub(super) fn pop_local(&mut self, busy: &ActiveJobs) -> Option<(PinSeq, ReservedPlace)> {
        if busy.with_priority(Priority::Local) >= LOCAL_WORKERS {
            return None;
        }
        let (_, seq) = self.untried_locally.pop_first()?;
        let Some(Position::Waiting(kind, ticket)) = self.positions.get(&seq).copied() else {
            return None;
        };
        self.remove(seq);
        Some((seq, ReservedPlace(kind, ticket)))
    }

    /// Omits the local attempt of a pin. A list of new CIDs would otherwise cost one job for each.
    pub(super) fn skip_local(&mut self, seq: PinSeq) {
        if let Some(Position::Waiting(_, ticket)) = self.positions.get(&seq) {
            self.untried_locally.remove(ticket);
        }
    }

    /// Returns a pin to its place, because the IPFS node lacks some of its blocks.
    pub(super) fn return_to(&mut self, seq: PinSeq, ReservedPlace(kind, ticket): ReservedPlace) {
        self.waiting.entry(kind).or_default().insert(ticket, seq);
        self.positions.insert(seq, Position::Waiting(kind, ticket));
    }

    /// Queues a job that failed `attempts` times. A full queue accepts the job, because it had a
    /// place before. `jitter` is between 0 and 1. Unpin jobs return to their own priority.
    pub(super) fn retry(
        &mut self,
        seq: PinSeq,
        kind: JobKind,
        attempts: u32,
        now_ms: u64,
        jitter: f64,
    ) {
        if self.contains(seq) {
            return;
        }
        let at = now_ms.saturating_add(backoff_ms(attempts, jitter));
        self.retries_delayed.insert((at, seq));
        self.positions.insert(seq, Position::RetryDelayed(at, kind));
    }

    pub(super) fn remove(&mut self, seq: PinSeq) {
        match self.positions.remove(&seq) {
            Some(Position::Waiting(kind, ticket)) => {
                self.waiting.entry(kind).or_default().remove(&ticket);
                self.untried_locally.remove(&ticket);
            }
            Some(Position::RetryReady(ticket)) => {
                self.retries_ready.remove(&ticket);
            }
            Some(Position::RetryDelayed(at, _)) => {
                self.retries_delayed.remove(&(at, seq));
            }
            None => {}
        }
    }

    /// Takes the next job if a worker is idle.
    pub(super) fn pop(
        &mut self,
        now_ms: u64,
        busy: &ActiveJobs,
        workers: usize,
    ) -> Option<(PinSeq, Priority)> {
        self.release_due_retries(now_ms);
        if busy.with_priority(Priority::Unpin) < workers.div_ceil(2)
            && let Some(seq) = self.take(JobKind::Unpin, false)
        {
            return Some((seq, Priority::Unpin));
        }
        if busy.pin_jobs() >= workers + self.searches {
            return None;
        }
        let taken = self.take_pin(busy, workers)?;
        self.pops += 1;
        Some(taken)
    }

    fn take_pin(&mut self, busy: &ActiveJobs, workers: usize) -> Option<(PinSeq, Priority)> {
        let retries_max = (workers / 2).max(1) + self.searches / SEARCHES_PER_RETRY;
        let workers = workers + self.searches;
        let most = |priority| match priority {
            Priority::Retry => retries_max,
            _ => workers,
        };
        let share = (workers / 8).max(1);
        // With few workers, the priorities share their time instead.
        let guaranteed = workers >= 4 || self.pops % 4 == 3;
        if guaranteed {
            let mut priorities = GUARANTEED;
            if workers < 4 {
                priorities.rotate_left(usize::try_from(self.pops / 4 % 3).unwrap_or(0));
            }
            for priority in priorities {
                if busy.with_priority(priority) < share.min(most(priority))
                    && let Some(seq) = self.take_from(priority)
                {
                    return Some((seq, priority));
                }
            }
        }
        let end = self.next_end(busy, share);
        if let Some(seq) = self.take(JobKind::Pin, end == Priority::Newest) {
            return Some((seq, end));
        }
        let mut priorities = GUARANTEED.into_iter();
        priorities.find_map(|priority| {
            let is_free = busy.with_priority(priority) < most(priority);
            let seq = is_free.then(|| self.take_from(priority));
            Some((seq.flatten()?, priority))
        })
    }

    fn take_from(&mut self, priority: Priority) -> Option<PinSeq> {
        match priority {
            Priority::Repair => self.take(JobKind::Repair, false),
            Priority::Backlog => self.take_backlog(),
            Priority::Retry => self.take_ready(),
            Priority::Unpin | Priority::Local | Priority::Oldest | Priority::Newest => None,
        }
    }

    /// Selects the end of the new pins for the next job.
    fn next_end(&self, busy: &ActiveJobs, share: usize) -> Priority {
        match (self.oldest_unavailable, self.newest_unavailable) {
            (true, false) if busy.with_priority(Priority::Oldest) >= share => Priority::Newest,
            (true, false) => Priority::Oldest,
            (false, true) if busy.with_priority(Priority::Newest) >= share => Priority::Oldest,
            (false, true) => Priority::Newest,
            _ if busy.with_priority(Priority::Newest) < busy.with_priority(Priority::Oldest) => {
                Priority::Newest
            }
            _ => Priority::Oldest,
        }
    }

    /// Records whether the content of a finished job was available.
    pub(super) fn record_result(&mut self, priority: Priority, available: bool) {
        match priority {
            Priority::Oldest => self.oldest_unavailable = !available,
            Priority::Newest => self.newest_unavailable = !available,
            Priority::Unpin
            | Priority::Local
            | Priority::Repair
            | Priority::Backlog
            | Priority::Retry => {}
        }
    }

    /// Returns when the next delayed retry is due. It is later than the time of the last
    /// [`Self::release_due_retries`].
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.retries_delayed.first().map(|(at, _)| *at)
    }

    /// Ends the delay of the retries that are due.
    pub(super) fn release_due_retries(&mut self, now_ms: u64) {
        while let Some(&(at, seq)) = self.retries_delayed.first() {
            if at > now_ms {
                return;
            }
            self.retries_delayed.pop_first();
            if let Some(Position::RetryDelayed(_, JobKind::Unpin)) = self.positions.get(&seq) {
                self.insert_waiting(seq, JobKind::Unpin);
                continue;
            }
            let ticket = self.next_ticket();
            self.retries_ready.insert(ticket, seq);
            self.positions.insert(seq, Position::RetryReady(ticket));
        }
    }

    fn take(&mut self, kind: JobKind, last: bool) -> Option<PinSeq> {
        let waiting = self.waiting.get(&kind)?;
        let (_, seq) = if last {
            waiting.last_key_value()?
        } else {
            waiting.first_key_value()?
        };
        let seq = *seq;
        self.remove(seq);
        Some(seq)
    }

    /// Takes the oldest and the newest job in turns.
    fn take_backlog(&mut self) -> Option<PinSeq> {
        self.took_newest_backlog = !self.took_newest_backlog;
        self.take(JobKind::Backlog, self.took_newest_backlog)
    }

    fn take_ready(&mut self) -> Option<PinSeq> {
        let seq = *self.retries_ready.first_key_value()?.1;
        self.remove(seq);
        Some(seq)
    }

    fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }
}

/// Returns how long a pin without a block may use a worker that other pins need.
///
/// The time is shorter if many pins wait. It doubles with each failure, so that slow content
/// arrives eventually.
pub(super) fn first_block_timeout(waiting: usize, workers: usize, failures: u32) -> Duration {
    let workers = u32::try_from(workers).unwrap_or(u32::MAX);
    let waiting = u32::try_from(waiting).unwrap_or(u32::MAX).max(1);
    let share = FIRST_ATTEMPT_WINDOW.saturating_mul(workers) / waiting;
    share.clamp(FIRST_BLOCK_TIMEOUT_MIN, FIRST_BLOCK_TIMEOUT_MAX) * (1 << failures.min(10))
}

/// Returns the delay of a retry. It doubles with each failure, and half of it is random.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "the values are at most ten minutes"
)]
pub(super) fn backoff_ms(attempts: u32, jitter: f64) -> u64 {
    let doubled = BACKOFF_MIN_MS.saturating_mul(1 << attempts.saturating_sub(1).min(20));
    let full = doubled.min(BACKOFF_MAX_MS);
    full / 2 + (full as f64 / 2.0 * jitter.clamp(0.0, 1.0)) as u64
}
