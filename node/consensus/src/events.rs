//! Recent events of the cluster, in memory.
//!
//! The consensus records the events of applied log entries, and the peer adds the problems that it
//! finds. The log keeps up to `PIN_EVENTS_BYTES_MAX` of events of pins and `OTHER_EVENTS_MAX`
//! others. It is empty after a start, and after the peer replaced its state with a snapshot.
//!
//! **Invariant:** the log drops all events of an index or none. A reader that continues at a held
//! index therefore misses no event.

use std::{collections::VecDeque, sync::Arc};

use ipfs_cluster_protocol::{
    api::{event::Event, overview::ProblemCode, time::Time},
    event::{EventCategory, EventType, StateEvent},
    id::{Cid, LogIndex, PeerId},
    rpc::DamageEvent,
    time::Timestamp,
};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Maximum estimated size of the events of pins in bytes.
const PIN_EVENTS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of other events.
const OTHER_EVENTS_MAX: usize = 10_000;
/// Maximum number of clients that wait for new events.
const FOLLOWERS_MAX: usize = 16;
/// Maximum number of events that a reader examines at once, so that it does not delay the log.
const SCAN_MAX: usize = 4096;
/// Estimated size in bytes of an event without its texts.
const EVENT_BYTES: usize = size_of::<StoredEvent>() + 64;

/// Events of one applied log entry.
#[derive(Debug)]
pub(crate) struct EntryEvents {
    pub(crate) index: LogIndex,
    pub(crate) time: Timestamp,
    pub(crate) events: Vec<StateEvent>,
}

/// Problem that this peer found, or that ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProblemEvent {
    pub is_raised: bool,
    pub code: ProblemCode,
    pub peer: Option<PeerId>,
    pub message: String,
    pub time: Timestamp,
}

/// Conditions for events. All of them must apply.
#[derive(Debug, Clone, Default)]
pub struct EventFilter {
    /// Categories, or an empty list for all.
    pub categories: Vec<EventCategory>,
    pub peer: Option<PeerId>,
    pub cid: Option<Cid>,
    /// Only events with this index or a higher one. The log of this peer can end before it.
    pub since: Option<LogIndex>,
    /// Only events with a lower index.
    pub before: Option<LogIndex>,
}

impl EventFilter {
    /// Returns whether events of pins, or all other events, can match.
    fn includes(&self, pins: bool) -> bool {
        let is_kind = |category: &EventCategory| (*category == EventCategory::Pin) == pins;
        // Events of pins have no peer.
        let is_excluded = pins && self.peer.is_some();
        !is_excluded && (self.categories.is_empty() || self.categories.iter().any(is_kind))
    }

    fn matches(&self, event: &StoredEvent, cid: Option<&[u8]>) -> bool {
        let is_listed = |category| self.categories.contains(&category);
        (self.categories.is_empty() || event.event_type.category().is_some_and(is_listed))
            && self
                .peer
                .as_ref()
                .is_none_or(|p| event.peer.as_ref() == Some(p))
            && cid.is_none_or(|cid| event.cid.as_deref() == Some(cid))
            && self.since.is_none_or(|since| event.index >= since)
            && self.before.is_none_or(|before| event.index < before)
    }
}

/// Error of a reader whose next events are no longer in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this peer has no events before index {first}")]
pub struct EventsGone {
    /// First index whose events are complete.
    pub(crate) first: LogIndex,
}

/// Position of a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventPosition {
    /// Number of the next event. The numbers are local to this peer.
    next: u64,
    /// Numbers from which on the queues were complete when the reader started.
    complete: [u64; 2],
}

/// Part of the events of a reader.
#[derive(Debug)]
pub struct EventPage {
    pub events: Vec<Event>,
    /// Position after the examined events.
    pub next: EventPosition,
    /// Whether the page reaches the end of the log.
    pub is_last: bool,
}

/// Progress of the log, for readers that wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Progress {
    /// Number of the next event.
    next: u64,
    /// Last applied log entry.
    applied: LogIndex,
    is_closed: bool,
}

/// Log of recent events. Cheap to clone.
#[derive(Debug, Clone)]
pub struct EventLog(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    pub events: Mutex<StoredEvents>,
    progress: watch::Sender<Progress>,
    followers: Arc<Semaphore>,
}

#[derive(Debug)]
struct StoredEvent {
    number: u64,
    index: LogIndex,
    time: Timestamp,
    event_type: EventType,
    peer: Option<PeerId>,
    /// Binary form, which is shorter than [`Cid`].
    cid: Option<Box<[u8]>>,
    code: Option<ProblemCode>,
    detail: Box<str>,
}

impl StoredEvent {
    fn bytes(&self) -> usize {
        EVENT_BYTES + self.detail.len() + self.cid.as_ref().map_or(0, |cid| cid.len())
    }

    fn to_api(&self) -> Event {
        let cid = self.cid.as_ref();
        Event {
            index: self.index.0,
            time: Time::from(self.time),
            event_type: self.event_type,
            peer: self.peer.clone(),
            cid: cid.and_then(|bytes| Cid::from_bytes(bytes).ok()),
            code: self.code,
            detail: self.detail.to_string(),
        }
    }
}

/// Events of one kind, and the start of their complete part.
#[derive(Debug)]
struct EventQueue {
    events: VecDeque<StoredEvent>,
    /// Estimated size.
    bytes: usize,
    /// First index whose events are complete.
    first_index: LogIndex,
    /// Time from which on the events are complete.
    first_time: Timestamp,
    /// Number from which on the events are complete.
    first_number: u64,
}

impl EventQueue {
    fn new(applied: LogIndex, at: Timestamp, first_number: u64) -> Self {
        Self {
            events: VecDeque::new(),
            bytes: 0,
            first_index: applied.next(),
            first_time: at,
            first_number,
        }
    }

    fn push(&mut self, event: StoredEvent) {
        self.bytes += event.bytes();
        self.events.push_back(event);
    }

    /// Drops the events of the oldest indexes until the queue is within its limits.
    fn shrink(&mut self, bytes_max: usize, events_max: usize) {
        while self.bytes > bytes_max || self.events.len() > events_max {
            let Some(oldest) = self.events.front().map(|event| event.index) else {
                return;
            };
            while self.events.front().is_some_and(|e| e.index == oldest) {
                if let Some(event) = self.events.pop_front() {
                    self.bytes -= event.bytes();
                    self.first_time = event.time;
                    self.first_number = event.number + 1;
                }
            }
            self.first_index = oldest.next();
        }
    }

    /// Returns the position of a number in the queue.
    fn position(&self, number: u64) -> usize {
        self.events.partition_point(|event| event.number < number)
    }
}

#[derive(Debug)]
struct StoredEvents {
    pins: EventQueue,
    others: EventQueue,
    /// Number of the next event.
    next: u64,
    /// Last applied log entry.
    applied: LogIndex,
}

impl StoredEvents {
    fn new(applied: LogIndex, at: Timestamp, next: u64) -> Self {
        Self {
            pins: EventQueue::new(applied, at, next),
            others: EventQueue::new(applied, at, next),
            next,
            applied,
        }
    }

    fn push(&mut self, mut event: StoredEvent) {
        event.number = self.next;
        self.next += 1;
        match event.event_type.category() {
            Some(EventCategory::Pin) => self.pins.push(event),
            _ => self.others.push(event),
        }
    }

    fn shrink(&mut self) {
        self.pins.shrink(PIN_EVENTS_BYTES_MAX, usize::MAX);
        self.others.shrink(usize::MAX, OTHER_EVENTS_MAX);
    }

    /// Returns the queues that can contain matching events.
    fn queues(&self, filter: &EventFilter) -> impl Iterator<Item = &EventQueue> {
        let others = filter.includes(false).then_some(&self.others);
        others
            .into_iter()
            .chain(filter.includes(true).then_some(&self.pins))
    }

    fn first_index(&self, filter: &EventFilter) -> LogIndex {
        let first = self.queues(filter).map(|queue| queue.first_index);
        first.max().unwrap_or_default()
    }

    fn reader(&self, next: u64) -> EventPosition {
        EventPosition {
            next,
            complete: [self.others.first_number, self.pins.first_number],
        }
    }

    /// Fails if the log has dropped events that the reader has not read.
    fn check(&self, at: EventPosition, filter: &EventFilter) -> Result<(), EventsGone> {
        let [others, pins] = at.complete;
        let is_lost =
            |queue: &EventQueue, complete: u64| queue.first_number > complete.max(at.next);
        if filter.includes(false) && is_lost(&self.others, others)
            || filter.includes(true) && is_lost(&self.pins, pins)
        {
            let first = self.first_index(filter);
            return Err(EventsGone { first });
        }
        Ok(())
    }
}

impl EventLog {
    /// Creates an empty log that begins after the applied entries.
    pub fn new(applied: LogIndex, at: Timestamp) -> Self {
        Self(Arc::new(Inner {
            events: Mutex::new(StoredEvents::new(applied, at, 0)),
            progress: watch::Sender::new(Progress {
                next: 0,
                applied,
                is_closed: false,
            }),
            followers: Arc::new(Semaphore::new(FOLLOWERS_MAX)),
        }))
    }

    /// Changes the log, and wakes the readers that wait.
    fn update(&self, change: impl FnOnce(&mut StoredEvents)) {
        let (next, applied) = {
            let mut stored = self.0.events.lock();
            change(&mut stored);
            stored.shrink();
            (stored.next, stored.applied)
        };
        self.0.progress.send_modify(|progress| {
            progress.next = progress.next.max(next);
            progress.applied = progress.applied.max(applied);
        });
    }

    /// Adds the events of log entries. `applied` is the last entry, which may have no events.
    pub(crate) fn record(&self, entries: Vec<EntryEvents>, applied: LogIndex) {
        self.update(|stored| {
            for entry in entries {
                for event in entry.events {
                    stored.push(StoredEvent {
                        number: 0,
                        index: entry.index,
                        time: entry.time,
                        event_type: event.event_type,
                        peer: event.peer,
                        cid: event.cid.map(|cid| cid.to_bytes().into()),
                        code: None,
                        detail: event.detail.into(),
                    });
                }
            }
            stored.applied = applied;
        });
    }

    /// Adds a problem at the current index.
    pub fn record_problem(&self, problem: ProblemEvent) {
        self.update(|stored| {
            stored.push(StoredEvent {
                number: 0,
                index: stored.applied,
                time: problem.time,
                event_type: match problem.is_raised {
                    true => EventType::ProblemRaised,
                    false => EventType::ProblemCleared,
                },
                peer: problem.peer,
                cid: None,
                code: Some(problem.code),
                detail: problem.message.into(),
            });
        });
    }

    /// Adds damage that a member found or repaired, at the current index.
    pub fn record_damage(&self, peer: &PeerId, events: Vec<DamageEvent>, time: Timestamp) {
        self.update(|stored| {
            for event in events {
                stored.push(StoredEvent {
                    number: 0,
                    index: stored.applied,
                    time,
                    event_type: match event.is_repaired {
                        true => EventType::DamageRepaired,
                        false => EventType::DamageFound,
                    },
                    peer: Some(peer.clone()),
                    cid: event.cid.map(|cid| cid.to_bytes().into()),
                    code: None,
                    detail: event.detail.into(),
                });
            }
        });
    }

    /// Drops all events after the state was replaced. Readers get an error.
    pub(crate) fn reset(&self, applied: LogIndex, at: Timestamp) {
        self.update(|stored| {
            // The skipped number causes the error also for readers that have read all events.
            *stored = StoredEvents::new(applied, at, stored.next + 1);
        });
    }

    /// Ends all readers that wait for events.
    pub fn close(&self) {
        let progress = &self.0.progress;
        progress.send_modify(|progress| progress.is_closed = true);
    }

    /// Returns a permit for a reader that waits for events, or `None` if there are too many.
    pub fn follow(&self) -> Option<OwnedSemaphorePermit> {
        self.0.followers.clone().try_acquire_owned().ok()
    }

    /// Waits for events after a position. Returns false if the peer stops before.
    pub async fn wait(&self, after: EventPosition) -> bool {
        let mut progress = self.0.progress.subscribe();
        let changed = progress.wait_for(|p| p.is_closed || p.next > after.next);
        changed
            .await
            .is_ok_and(|progress| progress.next > after.next)
    }

    /// Waits until the log contains the events of an applied entry.
    pub async fn wait_for_index(&self, index: LogIndex) {
        let mut progress = self.0.progress.subscribe();
        let reached = progress.wait_for(|p| p.is_closed || p.applied >= index);
        // Fails only if the peer stops.
        let _ = reached.await;
    }

    /// Returns the time from which on the log contains all events that a filter can match.
    pub fn complete_from(&self, filter: &EventFilter) -> Timestamp {
        let stored = self.0.events.lock();
        let from = stored.queues(filter).map(|queue| queue.first_time);
        from.max().unwrap_or_default()
    }

    /// Returns the position of the first event from an index on. Fails if the log does not contain
    /// all events from there on.
    pub fn since_index(
        &self,
        index: LogIndex,
        filter: &EventFilter,
    ) -> Result<EventPosition, EventsGone> {
        let stored = self.0.events.lock();
        let first = stored.first_index(filter);
        if index < first {
            return Err(EventsGone { first });
        }
        let found = stored.queues(filter).filter_map(|queue| {
            let at = queue.events.partition_point(|event| event.index < index);
            queue.events.get(at).map(|event| event.number)
        });
        Ok(stored.reader(found.min().unwrap_or(stored.next)))
    }

    /// Returns the position of the first held event from a time on.
    pub fn since_time(&self, time: Timestamp, filter: &EventFilter) -> EventPosition {
        let stored = self.0.events.lock();
        let pins = &stored.pins.events;
        let pin = pins.get(pins.partition_point(|event| event.time < time));
        // The times of problems are from another clock, so this queue is not always sorted.
        let mut others = stored.others.events.iter();
        let other = others.find(|event| event.time >= time);
        let pin = pin.filter(|_| filter.includes(true));
        let other = other.filter(|_| filter.includes(false));
        let found = pin.into_iter().chain(other).map(|event| event.number);
        stored.reader(found.min().unwrap_or(stored.next))
    }

    /// Returns the position of the `count` newest matching events. Includes all events of the
    /// oldest index.
    pub fn newest(&self, count: usize, filter: &EventFilter) -> EventPosition {
        let cid = filter.cid.map(|cid| cid.to_bytes());
        let mut missing = count;
        let mut oldest: Option<(u64, LogIndex)> = None;
        let mut before = u64::MAX;
        loop {
            let stored = self.0.events.lock();
            let newer = before;
            let events = stored.queues(filter).map(move |queue| {
                let end = queue.position(newer);
                queue.events.range(..end).rev()
            });
            let mut examined = 0;
            for event in merge(events, |a, b| a > b).take(SCAN_MAX) {
                examined += 1;
                before = event.number;
                let is_complete = missing == 0 && oldest.is_none_or(|(_, i)| i != event.index);
                if is_complete {
                    examined = 0;
                    break;
                }
                if filter.matches(event, cid.as_deref()) {
                    missing = missing.saturating_sub(1);
                    oldest = Some((event.number, event.index));
                }
            }
            if examined < SCAN_MAX {
                return stored.reader(oldest.map_or(stored.next, |(number, _)| number));
            }
        }
    }

    /// Returns the matching events among the next ones of a reader.
    pub fn page(&self, from: EventPosition, filter: &EventFilter) -> Result<EventPage, EventsGone> {
        let cid = filter.cid.map(|cid| cid.to_bytes());
        let stored = self.0.events.lock();
        stored.check(from, filter)?;
        let queues = stored.queues(filter).map(|queue| {
            let start = queue.position(from.next);
            queue.events.range(start..)
        });
        let mut page = EventPage {
            events: Vec::new(),
            next: from,
            is_last: false,
        };
        let mut examined = 0;
        for event in merge(queues, |a, b| a < b).take(SCAN_MAX) {
            examined += 1;
            page.next.next = event.number + 1;
            if filter.matches(event, cid.as_deref()) {
                page.events.push(event.to_api());
            }
        }
        if examined < SCAN_MAX {
            page.next.next = stored.next;
            page.is_last = true;
        }
        Ok(page)
    }
}

/// Merges sorted events by their numbers.
fn merge<'a, I: Iterator<Item = &'a StoredEvent>>(
    queues: impl Iterator<Item = I>,
    is_first: fn(u64, u64) -> bool,
) -> impl Iterator<Item = &'a StoredEvent> {
    let mut queues: Vec<_> = queues.map(Iterator::peekable).collect();
    std::iter::from_fn(move || {
        let mut first: Option<(usize, u64)> = None;
        for (at, queue) in queues.iter_mut().enumerate() {
            if let Some(event) = queue.peek()
                && first.is_none_or(|(_, number)| is_first(event.number, number))
            {
                first = Some((at, event.number));
            }
        }
        first.and_then(|(at, _)| queues.get_mut(at)?.next())
    })
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    fn cid(n: u8) -> Cid {
        let mut bytes = vec![0x01, 0x55, 0x12, 0x20];
        bytes.extend([n; 32]);
        Cid::from_bytes(&bytes).unwrap()
    }

    /// Returns an entry that pins `pins` and marks a peer as down.
    fn entry(index: u64, pins: u8) -> EntryEvents {
        let event = |event_type, peer, cid| StateEvent {
            event_type,
            peer,
            cid,
            detail: String::new(),
        };
        let mut events = vec![event(EventType::PeerDown, Some(peer(1)), None)];
        events.extend((0..pins).map(|n| event(EventType::PinAdded, None, Some(cid(n)))));
        EntryEvents {
            index: LogIndex(index),
            time: Timestamp(index * 1000),
            events,
        }
    }

    fn indexes(log: &EventLog, at: EventPosition, filter: &EventFilter) -> Vec<u64> {
        let page = log.page(at, filter).unwrap();
        assert!(page.is_last);
        page.events.iter().map(|event| event.index).collect()
    }

    fn log(entries: impl IntoIterator<Item = u64>) -> EventLog {
        let log = EventLog::new(LogIndex(4), Timestamp(4000));
        for index in entries {
            log.record(vec![entry(index, 2)], LogIndex(index));
        }
        log
    }

    #[test]
    fn reader_starts_at_index_time_or_newest_events() {
        let (log, all) = (log([5, 7, 9]), EventFilter::default());
        let from = |index| log.since_index(LogIndex(index), &all);
        assert_eq!(from(4), Err(EventsGone { first: LogIndex(5) }));
        assert_eq!(indexes(&log, from(8).unwrap(), &all), [9, 9, 9]);
        assert_eq!(indexes(&log, from(10).unwrap(), &all), [0; 0]);
        let since = log.since_time(Timestamp(7000), &all);
        assert_eq!(indexes(&log, since, &all), [7, 7, 7, 9, 9, 9]);
        let newest = log.newest(4, &all);
        assert_eq!(indexes(&log, newest, &all), [7, 7, 7, 9, 9, 9]);
        assert_eq!(indexes(&log, log.newest(3, &all), &all), [9, 9, 9]);
        assert_eq!(log.complete_from(&all), Timestamp(4000));
    }

    #[test]
    fn all_conditions_must_apply() {
        let log = log([5, 7]);
        let matching = |filter: EventFilter| {
            let start = log.newest(100, &filter);
            indexes(&log, start, &filter)
        };
        let peers = EventFilter {
            categories: vec![EventCategory::Peer],
            ..EventFilter::default()
        };
        assert_eq!(matching(peers.clone()), [5, 7]);
        let other = EventFilter {
            peer: Some(peer(2)),
            ..peers.clone()
        };
        assert_eq!(matching(other), [0; 0]);
        let before = EventFilter {
            before: Some(LogIndex(7)),
            ..peers
        };
        assert_eq!(matching(before), [5]);
        let pin = EventFilter {
            cid: Some(cid(1)),
            ..EventFilter::default()
        };
        assert_eq!(matching(pin), [5, 7]);
    }

    #[test]
    fn full_log_drops_whole_indexes() {
        let log = log(5..5 + OTHER_EVENTS_MAX as u64);
        let all = EventFilter::default();
        let reader = log.since_index(LogIndex(5), &all).unwrap();
        log.record(vec![entry(20_000, 2), entry(20_001, 0)], LogIndex(20_001));
        let gone = EventsGone { first: LogIndex(7) };
        assert_eq!(log.page(reader, &all).unwrap_err(), gone);
        assert_eq!(log.since_index(LogIndex(6), &all), Err(gone));
        assert!(log.since_index(LogIndex(7), &all).is_ok());
        // Reads without an index return all held events.
        let start = log.since_time(Timestamp(0), &all);
        let page = log.page(start, &all).unwrap();
        assert_eq!((page.events.len(), page.is_last), (SCAN_MAX, false));
        assert!(log.page(page.next, &all).is_ok());
    }

    #[tokio::test]
    async fn replaced_state_ends_readers() {
        let (log, all) = (log([5]), EventFilter::default());
        let reader = log.page(log.newest(1, &all), &all).unwrap().next;
        log.reset(LogIndex(50), Timestamp(50_000));
        assert!(log.wait(reader).await);
        assert!(log.page(reader, &all).is_err());
        log.wait_for_index(LogIndex(50)).await;
        let reader = log.since_index(LogIndex(51), &all).unwrap();
        log.close();
        assert!(!log.wait(reader).await);
    }

    #[test]
    fn problems_have_the_current_index() {
        let (log, all) = (log([5]), EventFilter::default());
        log.record(Vec::new(), LogIndex(8));
        log.record_problem(ProblemEvent {
            is_raised: true,
            code: ProblemCode::DiskFull,
            peer: None,
            message: "peer3 has 48 GB free".to_owned(),
            time: Timestamp(1),
        });
        let start = log.since_index(LogIndex(6), &all).unwrap();
        let page = log.page(start, &all).unwrap();
        assert_eq!(page.events[0].index, 8);
        assert_eq!(page.events[0].code, Some(ProblemCode::DiskFull));
    }

    #[test]
    fn number_of_followers_is_limited() {
        let log = log([]);
        let permits: Vec<_> = (0..FOLLOWERS_MAX).map(|_| log.follow().unwrap()).collect();
        assert!(log.follow().is_none());
        drop(permits);
        assert!(log.follow().is_some());
    }
}
