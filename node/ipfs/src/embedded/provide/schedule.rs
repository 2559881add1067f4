//! Selects the next keys to announce, and knows which pins have records.
//!
//! The first 6 bits of a position divide the keys into slices. Each slice has a fixed time in the
//! interval for its sweep, which announces all of its keys. New pins wait in a queue of their slice.
//!
//! **Invariant:** a pin has records if its slice was swept and has no gaps, the pin is not waiting,
//! and this node announces it despite the members in [`Schedule::covered`].

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_protocol::{
    id::{Cid, PeerId},
    time::{Timestamp, millis},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    ProvideError,
    region::{Delivery, Key},
};
use crate::{AnnouncementTotals, Reach, embedded::is_http_address};

const SLICE_BITS: u32 = 6;
pub(super) const SLICES: usize = 1 << SLICE_BITS;
/// Maximum number of new pins that wait in one slice. Further pins make the slice due.
pub(super) const QUEUED_PINS_MAX: usize = 2048;
/// Number of new pins whose time of announcement is known. Earlier versions saved as many.
const RECENT_PINS_MAX: usize = 5000;
/// Maximum number of counted servers.
const SERVERS_MAX: usize = 64 * 1024;
/// Time for which DHT servers keep a record.
const RECORD_LIFETIME: Duration = Duration::from_secs(48 * 3600);
/// Number of takeover delays in an interval: 10 minutes in 22 hours, enough for a restart.
const TAKEOVER_DELAYS: u32 = 128;
/// Pause after the first failure. The pause doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
/// Number of consecutive failures after which other members no longer rely on this node.
const FAILURES_MAX: u32 = 3;

/// Other members that announce pins.
pub(super) type Others = Arc<BTreeSet<PeerId>>;

pub(super) fn slice_of(key: &Key) -> usize {
    (key.position >> (u64::BITS - SLICE_BITS)) as usize
}

/// Progress that survives a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announcements {
    /// Public addresses in the records.
    addresses: Vec<String>,
    /// Times of single pins. Only earlier versions write entries, and they require the field.
    pins: Vec<(Cid, Timestamp)>,
    #[serde(default)]
    slices: Vec<SavedSlice>,
    /// Members on which the announcements rely.
    #[serde(default)]
    others: BTreeSet<PeerId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SavedSlice {
    swept_at: Option<Timestamp>,
    is_complete: bool,
    share: Share,
}

/// Part of the pins that this node announces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Share {
    pub(super) selected: u64,
    pub(super) examined: u64,
}

impl Share {
    fn add(&mut self, other: Self) {
        self.selected = self.selected.saturating_add(other.selected);
        self.examined = self.examined.saturating_add(other.examined);
    }
}

/// Reason for a sweep. A reason that arises during a sweep outlasts it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Need {
    #[default]
    None,
    Waiting,
    Running,
}

impl Need {
    fn exists(self) -> bool {
        self != Self::None
    }

    fn change(&mut self, from: Self, to: Self) {
        if *self == from {
            *self = to;
        }
    }
}

#[derive(Debug, Default)]
struct Slice {
    /// Start of the last successful sweep.
    swept_at: Option<Timestamp>,
    /// Pins that are not waiting may lack records.
    gaps: Need,
    /// A member has stopped announcing.
    takeover: Need,
    /// Number of failed sweeps since the last success.
    failures: u32,
    share: Share,
    queued: BTreeSet<Key>,
    /// New pins whose announcement is in flight.
    sending: Arc<[Key]>,
}

/// Pause after failures.
#[derive(Debug, Default)]
struct Backoff {
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    fn is_paused(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    fn fail(&mut self) {
        let pause = PAUSE_MIN.saturating_mul(1 << self.failures.min(10));
        self.failures = self.failures.saturating_add(1);
        self.until = Some(Instant::now() + pause.min(PAUSE_MAX));
    }
}

/// Announcement of the pins in one slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Sweep {
    pub(super) slice: usize,
    pub(super) others: Others,
    /// Members before a takeover, which skips the pins that this node announced despite them.
    pub(super) covered: Option<Others>,
    started_at: Timestamp,
}

/// Announcement of the new pins in one slice.
#[derive(Debug)]
pub(super) struct Batch {
    slice: usize,
    pub(super) keys: Arc<[Key]>,
    pub(super) others: Others,
}

/// Result of a [`Sweep`] or a [`Batch`].
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) share: Share,
    /// Keys that the node tried to announce, in their order.
    pub(super) keys: Vec<Key>,
    pub(super) result: Result<Delivery, ProvideError>,
}

/// Progress of a pin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    /// DHT servers have a record, which has this age.
    Announced(Duration),
    /// DHT servers have a record of at most this age, if this node announces the pin despite these
    /// members.
    Swept(Duration, Others),
    /// DHT servers may have no record. The last announcement may have failed.
    Pending(Option<ProvideError>),
}

/// Progress of the announcements.
#[derive(Debug)]
pub(super) struct Schedule {
    interval: Duration,
    /// Time of the first slice within the interval, in milliseconds. It differs between nodes.
    offset_ms: u64,
    /// Public addresses in the records.
    addresses: Vec<String>,
    /// Time since which the node can announce. `None` without a public address, and while the other
    /// members are unknown.
    ready_since: Option<Timestamp>,
    slices: Vec<Slice>,
    /// Slices with queued pins, in the order of their first pin.
    turns: VecDeque<usize>,
    /// Positions of the last new pins, and the times of their announcements.
    recent: VecDeque<(u64, Timestamp)>,
    others: Others,
    /// All members that were in `others` since the last complete takeover.
    covered: Others,
    takeover_at: Instant,
    sweep_backoff: Backoff,
    batch_backoff: Backoff,
    /// Duration of the last successful sweep with keys.
    sweep_time: Option<Duration>,
    /// Error of the last announcement, and the number of consecutive failures.
    error: Option<(ProvideError, u32)>,
    /// Time of the last confirmation, by the position of the server.
    servers: BTreeMap<u64, Timestamp>,
    succeeded: u64,
    failed: u64,
    records: u64,
}

impl Schedule {
    /// Continues with the announcements of an earlier process.
    pub(super) fn new(interval: Duration, offset_ms: u64, previous: Announcements) -> Self {
        let mut saved = previous.slices.into_iter();
        let slices = (0..SLICES).map(|_| saved.next().unwrap_or_default());
        let slices = slices.map(|saved| Slice {
            swept_at: saved.swept_at,
            gaps: match saved.is_complete {
                true => Need::None,
                false => Need::Waiting,
            },
            share: saved.share,
            ..Slice::default()
        });
        let pins = previous.pins.iter().take(RECENT_PINS_MAX);
        let others = Arc::new(previous.others);
        Self {
            interval,
            offset_ms,
            addresses: previous.addresses,
            ready_since: None,
            slices: slices.collect(),
            turns: VecDeque::new(),
            recent: pins
                .map(|(cid, at)| (Key::new(cid).position, *at))
                .collect(),
            covered: others.clone(),
            others,
            takeover_at: Instant::now(),
            sweep_backoff: Backoff::default(),
            batch_backoff: Backoff::default(),
            sweep_time: None,
            error: None,
            servers: BTreeMap::new(),
            succeeded: 0,
            failed: 0,
            records: 0,
        }
    }

    /// Returns the progress for the file. Queues are lost in a restart, so their slices have gaps.
    pub(super) fn announcements(&self) -> Announcements {
        let slices = self.slices.iter().map(|slice| SavedSlice {
            swept_at: slice.swept_at,
            is_complete: !slice.gaps.exists()
                && slice.queued.is_empty()
                && slice.sending.is_empty(),
            share: slice.share,
        });
        Announcements {
            addresses: self.addresses.clone(),
            pins: Vec::new(),
            slices: slices.collect(),
            others: (*self.covered).clone(),
        }
    }

    /// Updates the public addresses, and the other members that announce, if they are known.
    pub(super) fn observe(
        &mut self,
        addresses: Vec<String>,
        others: Option<BTreeSet<PeerId>>,
        now: Timestamp,
    ) {
        let others = others.filter(|_| !addresses.is_empty());
        self.ready_since = others.as_ref().map(|_| self.ready_since.unwrap_or(now));
        self.set_addresses(addresses);
        if let Some(others) = others.filter(|others| *others != *self.others) {
            self.set_others(others);
        }
    }

    /// If all addresses for HTTP or for libp2p are new, the records have only outdated ones.
    ///
    /// After a start, one kind is known before the other one. A missing kind is therefore no change.
    fn set_addresses(&mut self, addresses: Vec<String>) {
        let (http, libp2p): (Vec<_>, _) = addresses.into_iter().partition(|a| is_http_address(a));
        for (is_http, addresses) in [(true, http), (false, libp2p)] {
            if addresses.is_empty() {
                continue;
            }
            if !addresses.iter().any(|new| self.addresses.contains(new)) {
                self.recent.clear();
                for slice in &mut self.slices {
                    slice.gaps = Need::Waiting;
                }
            }
            self.addresses.retain(|old| is_http_address(old) != is_http);
            self.addresses.extend(addresses);
        }
    }

    fn set_others(&mut self, others: BTreeSet<PeerId>) {
        if self.covered == self.others {
            self.takeover_at = Instant::now() + self.interval / TAKEOVER_DELAYS;
        }
        self.covered = Arc::new(&*self.covered | &others);
        for slice in &mut self.slices {
            if *self.covered == others {
                slice.takeover = Need::None;
            } else if !self.others.is_subset(&others) {
                slice.takeover = Need::Waiting;
            }
        }
        self.others = Arc::new(others);
    }

    /// Queues a new pin.
    pub(super) fn add(&mut self, key: Key) {
        let number = slice_of(&key);
        let slice = &mut self.slices[number];
        if slice.queued.is_empty() {
            self.turns.push_back(number);
        }
        if slice.queued.len() < QUEUED_PINS_MAX {
            slice.queued.insert(key);
        } else if !slice.queued.contains(&key) {
            slice.gaps = Need::Waiting;
        }
    }

    /// Returns the time from which the records of a slice are due again.
    fn due_at(&self, number: usize, now: Timestamp) -> Timestamp {
        // After a later time, the clock was set back.
        let Some(last) = self.slices[number].swept_at.filter(|at| *at <= now) else {
            return Timestamp(0);
        };
        let interval = millis(self.interval).max(1);
        let phase = self.offset_ms % interval + interval / SLICES as u64 * number as u64;
        let since_turn = (last.0 % interval + interval - phase % interval) % interval;
        last.plus_ms(interval - since_turn)
    }

    fn needs_sweep(&self, number: usize, now: Timestamp) -> bool {
        self.slices[number].gaps.exists() || self.due_at(number, now) <= now
    }

    /// Returns up to `max` due sweeps, oldest first. The caller then reads the pins, and reports to
    /// [`Self::complete_sweep`]. A sweep without a report is returned again.
    pub(super) fn begin_sweeps(&mut self, max: usize, now: Timestamp) -> Vec<Sweep> {
        if self.ready_since.is_none() || self.sweep_backoff.is_paused() {
            return Vec::new();
        }
        let takes_over = Instant::now() >= self.takeover_at;
        let is_due = |n: &usize| {
            self.needs_sweep(*n, now) || takes_over && self.slices[*n].takeover.exists()
        };
        let mut due: Vec<usize> = (0..SLICES).filter(is_due).collect();
        due.sort_by_key(|n| (self.slices[*n].failures, self.slices[*n].swept_at));
        let begin = |number: usize| {
            let is_takeover = !self.needs_sweep(number, now);
            let slice = &mut self.slices[number];
            if slice.gaps.exists() {
                // The sweep includes these pins, and the gaps remain until it succeeds.
                slice.queued.clear();
                self.turns.retain(|turn| *turn != number);
            }
            slice.gaps.change(Need::Waiting, Need::Running);
            slice.takeover.change(Need::Waiting, Need::Running);
            Sweep {
                slice: number,
                others: self.others.clone(),
                covered: is_takeover.then(|| self.covered.clone()),
                started_at: now,
            }
        };
        due.into_iter().take(max).map(begin).collect()
    }

    /// Returns whether a sweep from [`Self::begin_sweeps`] should still start.
    pub(super) fn is_wanted(&self, sweep: &Sweep) -> bool {
        self.ready_since.is_some()
            && !self.sweep_backoff.is_paused()
            && (sweep.covered.is_none() || self.slices[sweep.slice].takeover.exists())
    }

    /// Records the result of a sweep that took `time`.
    pub(super) fn complete_sweep(
        &mut self,
        sweep: &Sweep,
        outcome: Outcome,
        time: Duration,
        now: Timestamp,
    ) {
        self.count(&outcome, now);
        let slice = &mut self.slices[sweep.slice];
        let Ok(delivery) = outcome.result else {
            slice.failures = slice.failures.saturating_add(1);
            return self.sweep_backoff.fail();
        };
        (slice.failures, slice.share) = (0, outcome.share);
        slice.gaps.change(Need::Running, Need::None);
        slice.takeover.change(Need::Running, Need::None);
        if sweep.covered.is_none() {
            slice.swept_at = Some(sweep.started_at);
        }
        if !self.slices.iter().any(|slice| slice.takeover.exists()) {
            self.covered = self.others.clone();
        }
        // Failures beyond the queue would repeat the sweep at once.
        if delivery.failed.len() > QUEUED_PINS_MAX {
            self.sweep_backoff.fail();
        } else if !outcome.keys.is_empty() {
            (self.sweep_backoff, self.sweep_time) = (Backoff::default(), Some(time));
        }
        delivery.failed.into_iter().for_each(|key| self.add(key));
    }

    /// Returns the new pins of one slice. The caller reports to [`Self::complete_batch`].
    pub(super) fn begin_batch(&mut self) -> Option<Batch> {
        if self.ready_since.is_none() || self.batch_backoff.is_paused() {
            return None;
        }
        let is_idle = |number: &usize| self.slices[*number].sending.is_empty();
        let number = self.turns.remove(self.turns.iter().position(is_idle)?)?;
        let slice = &mut self.slices[number];
        slice.sending = mem::take(&mut slice.queued).into_iter().collect();
        Some(Batch {
            slice: number,
            keys: slice.sending.clone(),
            others: self.others.clone(),
        })
    }

    /// Records the result of a batch, and queues its failed pins again.
    pub(super) fn complete_batch(&mut self, batch: &Batch, outcome: Outcome, now: Timestamp) {
        self.count(&outcome, now);
        let slice = &mut self.slices[batch.slice];
        slice.sending = Arc::default();
        let Ok(delivery) = outcome.result else {
            batch.keys.iter().for_each(|key| self.add(key.clone()));
            return self.batch_backoff.fail();
        };
        slice.share.add(outcome.share);
        let sent = outcome.keys.iter();
        let sent = sent.filter(|key| delivery.failed.binary_search(key).is_err());
        self.recent.extend(sent.map(|key| (key.position, now)));
        let excess = self.recent.len().saturating_sub(RECENT_PINS_MAX);
        self.recent.drain(..excess);
        if !outcome.keys.is_empty() {
            self.batch_backoff = Backoff::default();
        }
        delivery.failed.into_iter().for_each(|key| self.add(key));
    }

    fn count(&mut self, outcome: &Outcome, now: Timestamp) {
        let keys = outcome.keys.len() as u64;
        match &outcome.result {
            Ok(_) if keys == 0 => {}
            Ok(delivery) => {
                self.error = None;
                self.records += delivery.records;
                self.failed += delivery.failed.len() as u64;
                self.succeeded += keys.saturating_sub(delivery.failed.len() as u64);
                for server in &delivery.servers {
                    if self.servers.len() >= SERVERS_MAX {
                        self.servers.pop_first();
                    }
                    self.servers.insert(*server, now);
                }
            }
            Err(error) => {
                self.failed += keys;
                let before = self.error.as_ref().map_or(0, |(_, failures)| *failures);
                self.error = Some((error.clone(), before.saturating_add(1)));
            }
        }
    }

    pub(super) fn progress(&self, key: &Key, now: Timestamp) -> Progress {
        let slice = &self.slices[slice_of(key)];
        let recent = self.recent.iter().rfind(|(at, _)| *at == key.position);
        let recent = recent.and_then(|(_, time)| record_age(*time, now));
        let is_waiting = slice.queued.contains(key) || slice.sending.binary_search(key).is_ok();
        let swept = slice.age(now).filter(|_| !is_waiting);
        match (recent, swept) {
            (Some(age), swept) => Progress::Announced(swept.map_or(age, |swept| swept.min(age))),
            (None, Some(age)) => match slice.takeover.exists() {
                true => Progress::Swept(age, self.covered.clone()),
                false => Progress::Swept(age, self.others.clone()),
            },
            (None, None) => Progress::Pending(self.error.clone().map(|(error, _)| error)),
        }
    }

    /// Returns the progress of a node with this number of pins and these public addresses.
    ///
    /// The node does not count single pins. It divides them by the shares of the last sweeps.
    pub(super) fn totals(
        &mut self,
        pins: usize,
        addresses: &[String],
        now: Timestamp,
    ) -> AnnouncementTotals {
        let interval = millis(self.interval);
        self.servers.retain(|_, at| now.ms_since(*at) <= interval);
        let (mut share, mut pending) = (Share::default(), 0);
        for slice in &self.slices {
            share.add(slice.share);
            let waiting = slice.queued.len() + slice.sending.len();
            pending += match slice.age(now) {
                Some(_) => waiting,
                None => waiting.max(pins.div_ceil(SLICES)),
            };
        }
        let pending = pending.min(pins);
        let part = share.selected as f64 / share.examined.max(1) as f64;
        let is_due = |n: &usize| self.needs_sweep(*n, now) || self.slices[*n].takeover.exists();
        let due = (0..SLICES).filter(is_due).count();
        let oldest = (0..SLICES).map(|n| self.due_at(n, now)).min();
        let late_since = self
            .ready_since
            .map(|ready| oldest.unwrap_or(now).max(ready));
        let is_failing = self.error.as_ref().is_some_and(|(_, n)| *n >= FAILURES_MAX);
        // Hole punching can fail, so other members do not leave pins to a node behind a relay.
        let mut direct = addresses.to_vec();
        direct.retain(|address| !address.ends_with("/p2p-circuit"));
        AnnouncementTotals {
            public_addresses: addresses.len(),
            reach: Reach::of(&direct).filter(|_| !is_failing),
            announced: ((pins - pending) as f64 * part).round() as usize,
            pending,
            succeeded: self.succeeded,
            failed: self.failed,
            records: self.records,
            servers: self.servers.len(),
            slices: SLICES,
            slices_done: SLICES - due,
            time_left: self.sweep_time.map(|time| time * due as u32),
            delay: Duration::from_millis(late_since.map_or(0, |since| now.ms_since(since))),
            error: self.error.as_ref().map(|(error, _)| error.to_string()),
        }
    }
}

impl Slice {
    /// Returns the age of the records, unless they are incomplete or expired.
    fn age(&self, now: Timestamp) -> Option<Duration> {
        record_age(self.swept_at.filter(|_| !self.gaps.exists())?, now)
    }
}

/// Returns the age of a record that has not expired.
fn record_age(sent_at: Timestamp, now: Timestamp) -> Option<Duration> {
    Some(Duration::from_millis(now.ms_since(sent_at))).filter(|age| *age < RECORD_LIFETIME)
}

#[cfg(test)]
mod tests;
