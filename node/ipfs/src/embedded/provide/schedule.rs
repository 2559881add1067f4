//! Selects the next pin to announce. Callers pass the time.
//!
//! New pins come first, the latest one before the others. Then follow the pins whose records are
//! oldest.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

use ipfs_cluster_protocol::{id::Cid, time::Timestamp};
use serde::{Deserialize, Serialize};

use super::ProvideError;
use crate::embedded::is_http_address;

/// Maximum number of announced pins. Each announcement takes 10 to 20 s, and each interval must
/// have enough time for all of them.
pub(super) const PINS_MAX: usize = 5000;
/// Time for which DHT servers keep a record.
const RECORD_LIFETIME: Duration = Duration::from_secs(48 * 3600);
/// Delay before a failed announcement is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
/// Delay of all announcements after the first failure. The delay doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// Maximum delay of all announcements while they fail.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns whether a time that was at most `delay_max` away has passed. A later time means that the
/// clock was set back.
fn has_passed(time: Timestamp, now: Timestamp, delay_max: Duration) -> bool {
    time <= now || time > now.plus_ms(ms(delay_max))
}

/// Pin that the node announces.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Root {
    /// Time of the last successful announcement.
    announced_at: Option<Timestamp>,
    /// Time of the next announcement.
    due: Timestamp,
    is_running: bool,
    /// Error of the last announcement.
    error: Option<ProvideError>,
}

/// Progress of a pin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    /// DHT servers have a record, which has this age.
    Announced(Duration),
    /// DHT servers have no record. The last announcement may have failed.
    Pending(Option<ProvideError>),
}

/// Last announcements, which survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announcements {
    /// Public addresses of the node at the last announcement.
    pub(super) addresses: Vec<String>,
    /// Pins with the times of their last announcements.
    pub(super) pins: Vec<(Cid, Timestamp)>,
}

/// Announced pins and the times of their announcements.
#[derive(Debug)]
pub(super) struct Schedule {
    interval: Duration,
    /// Public addresses in the records.
    addresses: Vec<String>,
    pins: BTreeMap<Cid, Root>,
    /// Number of failed announcements since the last success.
    failures: u32,
    /// End of the pause after a failure.
    paused_until: Timestamp,
    /// Numbers of successful and failed announcements.
    outcomes: [u64; 2],
}

impl Schedule {
    /// Continues with the announcements of an earlier process.
    pub(super) fn new(interval: Duration, previous: Announcements, now: Timestamp) -> Self {
        let pins = previous.pins.into_iter().take(PINS_MAX);
        let pins = pins.map(|(cid, announced_at)| {
            // The clock may have been wrong.
            let announced_at = announced_at.min(now);
            let root = Root {
                announced_at: Some(announced_at),
                due: announced_at.plus_ms(ms(interval)),
                is_running: false,
                error: None,
            };
            (cid, root)
        });
        Self {
            interval,
            addresses: previous.addresses,
            pins: pins.collect(),
            failures: 0,
            paused_until: Timestamp(0),
            outcomes: [0; 2],
        }
    }

    pub(super) fn len(&self) -> usize {
        self.pins.len()
    }

    /// Returns all pins.
    pub(super) fn cids(&self) -> Vec<Cid> {
        self.pins.keys().copied().collect()
    }

    pub(super) fn is_full(&self) -> bool {
        self.pins.len() >= PINS_MAX
    }

    /// Returns the numbers of successful and failed announcements.
    pub(super) fn outcomes(&self) -> [u64; 2] {
        self.outcomes
    }

    /// Updates the public addresses. If all addresses for HTTP or for libp2p are new, the records have
    /// only outdated ones, and every pin is due.
    ///
    /// After a start, one kind is known before the other one. A missing kind is therefore no change.
    pub(super) fn set_addresses(&mut self, addresses: Vec<String>, now: Timestamp) {
        let (http, libp2p): (Vec<_>, _) = addresses.into_iter().partition(|a| is_http_address(a));
        for (is_http, addresses) in [(true, http), (false, libp2p)] {
            if addresses.is_empty() {
                continue;
            }
            if !addresses.iter().any(|new| self.addresses.contains(new)) {
                for root in self.pins.values_mut() {
                    root.announced_at = None;
                    root.due = now;
                }
            }
            self.addresses.retain(|old| is_http_address(old) != is_http);
            self.addresses.extend(addresses);
        }
    }

    /// Adds a pin. Returns false if the schedule is full.
    pub(super) fn add(&mut self, cid: Cid, now: Timestamp) -> bool {
        let is_full = self.is_full();
        match self.pins.entry(cid) {
            Entry::Occupied(_) => true,
            Entry::Vacant(_) if is_full => false,
            Entry::Vacant(entry) => {
                entry.insert(Root {
                    announced_at: None,
                    due: now,
                    is_running: false,
                    error: None,
                });
                true
            }
        }
    }

    pub(super) fn remove(&mut self, cid: &Cid) {
        self.pins.remove(cid);
    }

    /// Returns the next pin to announce. The caller reports the result to [`Self::complete`].
    pub(super) fn begin_next(&mut self, now: Timestamp) -> Option<Cid> {
        if !has_passed(self.paused_until, now, PAUSE_MAX) {
            return None;
        }
        let delay_max = self.interval.max(RETRY_DELAY);
        let waiting = self.pins.iter_mut().filter(|(_, root)| !root.is_running);
        let due = waiting.filter(|(_, root)| has_passed(root.due, now, delay_max));
        let next = due.min_by_key(|(_, root)| {
            let repeated = root.announced_at.map(|_| root.due);
            (repeated, Reverse(root.due))
        });
        let (cid, root) = next?;
        root.is_running = true;
        Some(*cid)
    }

    /// Records the result of an announcement.
    pub(super) fn complete(&mut self, cid: &Cid, result: Result<(), ProvideError>, now: Timestamp) {
        let due = match &result {
            Ok(()) => {
                self.outcomes[0] += 1;
                self.failures = 0;
                self.paused_until = Timestamp(0);
                now.plus_ms(ms(self.interval))
            }
            Err(error) => {
                self.outcomes[1] += 1;
                let pause = PAUSE_MIN.saturating_mul(1 << self.failures.min(10));
                self.failures = self.failures.saturating_add(1);
                self.paused_until = now.plus_ms(ms(pause.min(PAUSE_MAX)));
                match error {
                    // The pause of all announcements is enough.
                    ProvideError::NotConnected => now,
                    _ => now.plus_ms(ms(RETRY_DELAY)),
                }
            }
        };
        // The pin may have been removed in the meantime.
        if let Some(root) = self.pins.get_mut(cid) {
            if result.is_ok() {
                root.announced_at = Some(now);
            }
            root.due = due;
            root.is_running = false;
            root.error = result.err();
        }
    }

    /// Returns the progress of a pin, or `None` if the schedule does not contain it.
    pub(super) fn progress(&self, cid: &Cid, now: Timestamp) -> Option<Progress> {
        Some(self.pins.get(cid)?.progress(now))
    }

    /// Returns the number of pins that DHT servers have a record of.
    pub(super) fn announced(&self, now: Timestamp) -> usize {
        let roots = self.pins.values();
        let progress = roots.map(|root| root.progress(now));
        progress
            .filter(|progress| matches!(progress, Progress::Announced(_)))
            .count()
    }

    /// Returns the last announcements.
    pub(super) fn announcements(&self) -> Announcements {
        let pins = self.pins.iter();
        let pins = pins.filter_map(|(cid, root)| Some((*cid, root.announced_at?)));
        Announcements {
            addresses: self.addresses.clone(),
            pins: pins.collect(),
        }
    }
}

impl Root {
    fn progress(&self, now: Timestamp) -> Progress {
        let age = self.announced_at.map(|at| now.ms_since(at));
        let age = age.map(Duration::from_millis);
        match age.filter(|age| *age < RECORD_LIFETIME) {
            Some(age) => Progress::Announced(age),
            None => Progress::Pending(self.error.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::cid;

    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Returns a schedule with earlier announcements: numbers of CIDs and hours.
    fn schedule(announced: &[(u32, u64)], now: Timestamp) -> Schedule {
        let pins = announced.iter().map(|(n, hours)| (cid(*n), at(*hours)));
        let previous = Announcements {
            addresses: vec!["a".to_owned()],
            pins: pins.collect(),
        };
        Schedule::new(Duration::from_secs(22 * 3600), previous, now)
    }

    fn at(hours: u64) -> Timestamp {
        Timestamp((1000 + hours) * HOUR)
    }

    #[test]
    fn new_pins_precede_repeated_ones() {
        let mut pins = schedule(&[(1, 0), (2, 1), (3, 2)], at(22));
        assert!(pins.add(cid(4), at(22)));
        assert!(pins.add(cid(5), at(23)));
        let order = std::iter::from_fn(|| pins.begin_next(at(23)));
        assert_eq!(order.collect::<Vec<_>>(), [5, 4, 1, 2].map(cid));
        assert_eq!(pins.begin_next(at(24)), Some(cid(3)));
    }

    #[test]
    fn announcement_repeats_after_interval() {
        let mut pins = schedule(&[], at(0));
        pins.add(cid(1), at(0));
        assert_eq!(pins.progress(&cid(1), at(0)), Some(Progress::Pending(None)));
        assert_eq!(pins.begin_next(at(0)), Some(cid(1)));
        pins.complete(&cid(1), Ok(()), at(1));
        assert_eq!(pins.announcements().pins, [(cid(1), at(1))]);
        assert_eq!(pins.begin_next(at(22)), None);
        assert_eq!(pins.begin_next(at(23)), Some(cid(1)));
        pins.complete(&cid(1), Err(ProvideError::LookupFailed), at(23));
        let age = Duration::from_secs(47 * 3600);
        let announced = Progress::Announced(age);
        assert_eq!(pins.progress(&cid(1), at(48)), Some(announced));
        let expired = Progress::Pending(Some(ProvideError::LookupFailed));
        assert_eq!(pins.progress(&cid(1), at(49)), Some(expired));
        assert_eq!((pins.announced(at(48)), pins.announced(at(49))), (1, 0));
        assert_eq!(pins.outcomes(), [1, 1]);
    }

    #[test]
    fn failures_pause_all_announcements() {
        let mut pins = schedule(&[], at(0));
        pins.add(cid(1), at(0));
        pins.add(cid(2), at(0));
        let mut now = at(0);
        let mut pauses = Vec::new();
        for _ in 0..9 {
            let failed = pins.begin_next(now).unwrap();
            pins.complete(&failed, Err(ProvideError::NotConnected), now);
            let failed_at = now;
            while pins.begin_next(now).is_none() {
                now = now.plus_ms(5000);
            }
            pauses.push(now.ms_since(failed_at) / 1000);
            pins.pins.values_mut().for_each(|root| {
                root.is_running = false;
                root.due = failed_at;
            });
        }
        assert_eq!(pauses, [5, 10, 20, 40, 80, 160, 300, 300, 300]);
        let next = pins.begin_next(now).unwrap();
        pins.complete(&next, Ok(()), now);
        assert!(pins.begin_next(now).is_some(), "a success ends the pause");
    }

    #[test]
    fn full_schedule_rejects_pins() {
        let mut pins = schedule(&[], at(0));
        let added = (0..5000).filter(|n| pins.add(cid(*n), at(0)));
        assert_eq!(added.count(), PINS_MAX);
        assert!(!pins.add(cid(9999), at(0)));
        assert!(pins.add(cid(0), at(0)), "a repeated pin needs no place");
        pins.remove(&cid(7));
        assert!(pins.add(cid(9999), at(0)));
        assert_eq!(pins.len(), PINS_MAX);
    }

    #[test]
    fn record_from_the_future_counts_as_new() {
        let mut pins = schedule(&[(1, 500)], at(0));
        assert_eq!(pins.begin_next(at(22)), Some(cid(1)));
    }

    #[test]
    fn clock_set_back_does_not_stop_announcements() {
        let mut pins = schedule(&[], at(0));
        pins.add(cid(1), at(100));
        pins.begin_next(at(100));
        pins.complete(&cid(1), Err(ProvideError::LookupFailed), at(100));
        assert_eq!(pins.begin_next(at(0)), Some(cid(1)));
        pins.complete(&cid(1), Ok(()), at(100));
        assert_eq!(pins.begin_next(at(0)), Some(cid(1)));
    }

    #[test]
    fn removed_pin_ignores_its_result() {
        let mut pins = schedule(&[], at(0));
        pins.add(cid(1), at(0));
        pins.begin_next(at(0));
        pins.remove(&cid(1));
        pins.complete(&cid(1), Ok(()), at(0));
        assert_eq!(pins.announcements().pins, []);
    }

    #[test]
    fn new_gateway_repeats_announcements_once() {
        let mut pins = schedule(&[(1, 0)], at(1));
        for (addresses, due) in [
            ("a /tls/http", Some(cid(1))),
            ("a", None),
            ("/tls/http", None),
            ("a /tls/http", None),
            ("b /tls/http", Some(cid(1))),
        ] {
            pins.set_addresses(addresses.split(' ').map(str::to_owned).collect(), at(1));
            assert_eq!(pins.begin_next(at(1)), due, "{addresses}");
            pins.complete(&cid(1), Ok(()), at(1));
        }
    }

    #[test]
    fn only_entirely_new_addresses_repeat_announcements() {
        let mut pins = schedule(&[(1, 0)], at(1));
        let addresses = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        for known in [&["b", "a"][..], &["b"], &["b", "c"]] {
            pins.set_addresses(addresses(known), at(1));
            assert_eq!(pins.begin_next(at(1)), None);
        }
        pins.set_addresses(addresses(&["d"]), at(1));
        assert_eq!(pins.progress(&cid(1), at(1)), Some(Progress::Pending(None)));
        assert_eq!(pins.begin_next(at(1)), Some(cid(1)));
    }
}
