//! Sends the records to the DHT, whose servers drop a record after 48 hours.
//!
//! Each peer sends a record when it first sees the record. Afterwards, the members take turns
//! without messages between them, so names also live on without a quorum.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    content::ipns::format_name,
    id::PeerId,
    name::{Name, NameTable},
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::{Names, rest_after_pass};

/// Length of a turn in milliseconds.
const TURN_MS: u64 = 4 * 3600 * 1000;
/// Maximum number of turns in a round. Further members share turns, so that a single peer with
/// access to the DHT keeps all names alive.
const TURNS_MAX: usize = 5;
/// Delay after the first failure in milliseconds. Each further failure doubles it.
const RETRY_MS: u64 = 2000;
/// Maximum delay after a failure in milliseconds.
const RETRY_MS_MAX: u64 = 30 * 60 * 1000;
/// Interval at which the peer looks for due names.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for sending a record.
const SEND_TIMEOUT: Duration = Duration::from_secs(120);
const CONCURRENT_NAMES_MAX: usize = 32;
/// Number of names after which the peer looks for newer records in the state.
const NAMES_PER_PASS: usize = 128;

/// Sequence and end of the validity of a record.
type Version = Option<(u64, Timestamp)>;

fn version(name: &Name) -> Version {
    let record = name.record.as_ref();
    record.map(|record| (record.sequence, record.valid_until))
}

/// Last attempt of this peer for a name.
#[derive(Debug)]
struct Attempt {
    version: Version,
    at: Timestamp,
    /// Whether there was a valid record to send, or the error.
    result: Result<bool, String>,
    /// Number of consecutive failures.
    failures: u32,
}

/// Position of a peer among the members.
#[derive(Debug, Clone, Copy)]
struct Position {
    rank: usize,
    members: usize,
}

/// Last attempts of this peer.
#[derive(Debug, Default)]
pub(super) struct Publications(Mutex<BTreeMap<PeerId, Attempt>>);

/// Returns the number of the turn of a name at a time. The turns of the names start at different
/// times.
fn turn(id: &PeerId, at: Timestamp) -> u64 {
    let hash = Sha256::digest(id.as_bytes());
    let offset = hash[..5].iter().fold(0, |n, b| n << 8 | u64::from(*b));
    at.0.saturating_add(offset) / TURN_MS
}

impl Attempt {
    fn needs_repetition(&self, name: &Name, position: Position, now: Timestamp) -> bool {
        let delay = RETRY_MS << self.failures.saturating_sub(1).min(16);
        let turns = position.members.clamp(1, TURNS_MAX) as u64;
        let current = turn(&name.id, now);
        let is_own_turn = current % turns == position.rank as u64 % turns;
        self.version != version(name)
            || (self.failures > 0 && now.0.abs_diff(self.at.0) >= delay.min(RETRY_MS_MAX))
            || (is_own_turn && current != turn(&name.id, self.at))
    }
}

impl Publications {
    /// Returns the time at which this peer sent the record of a name, or the error.
    pub(super) fn result(&self, name: &Name) -> (Option<Timestamp>, Option<String>) {
        let attempts = self.0.lock();
        match attempts
            .get(&name.id)
            .filter(|a| a.version == version(name))
        {
            Some(attempt) => {
                let at = (attempt.result == Ok(true)).then_some(attempt.at);
                (at, attempt.result.clone().err())
            }
            None => (None, None),
        }
    }

    /// Records an attempt. Returns the number of consecutive failures.
    fn record(&self, name: &Name, at: Timestamp, result: Result<bool, String>) -> u32 {
        let mut attempts = self.0.lock();
        let earlier = attempts.get(&name.id).map_or(0, |last| last.failures);
        let failures = result.as_ref().map_or(earlier.saturating_add(1), |_| 0);
        let attempt = Attempt {
            version: version(name),
            at,
            result,
            failures,
        };
        attempts.insert(name.id.clone(), attempt);
        failures
    }

    /// Returns the next names to send, the newest records first.
    fn due(&self, names: &NameTable, position: Position, now: Timestamp) -> Vec<Name> {
        let mut attempts = self.0.lock();
        attempts.retain(|id, _| names.contains_key(id));
        let is_due = |name: &&Name| {
            let last = attempts.get(&name.id);
            last.is_none_or(|last| last.needs_repetition(name, position, now))
        };
        let mut due: Vec<&Name> = names.values().filter(is_due).collect();
        due.sort_by_key(|name| {
            let failures = attempts.get(&name.id).map_or(0, |last| last.failures);
            (
                failures,
                Reverse(name.record.as_ref().map(|r| r.valid_from)),
            )
        });
        due.into_iter().take(NAMES_PER_PASS).cloned().collect()
    }
}

impl Names {
    /// Sends the due records until the peer stops.
    pub(super) async fn run_publisher(self) {
        let mut changes = self.0.records::<Name>();
        loop {
            let names = changes.borrow_and_update().clone();
            let members = self.0.member_watch().borrow().clone();
            let (peers, local) = (members.members.keys(), self.0.net().local_peer());
            let position = Position {
                members: peers.len(),
                rank: peers.take_while(|peer| *peer != local).count(),
            };
            let due = self
                .parts()
                .publications
                .due(&names, position, wall_clock());
            let is_complete = due.len() < NAMES_PER_PASS;
            let refresh = async |name| drop(self.refresh(name).await);
            stream::iter(due)
                .for_each_concurrent(CONCURRENT_NAMES_MAX, refresh)
                .await;
            let is_empty = names.is_empty();
            rest_after_pass(names).await;
            if is_empty {
                let _ = changes.changed().await;
            } else if is_complete {
                let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
            } else {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Sends the newest record of a name. Returns the name with this record.
    pub(super) async fn refresh(&self, mut name: Name) -> Name {
        if name.key.as_ref().is_none_or(|key| key.is_imported) {
            self.adopt_newer_record(&name.id).await;
            name.record = self.record(&name.id);
        }
        self.send(&name).await;
        name
    }

    /// Stores the record that the network has, if the state has an older one.
    pub(super) async fn adopt_newer_record(&self, id: &PeerId) {
        if let Some(record) = self.parts().resolver.search(id).await
            && let Err(error) = self.store_record(id, record).await
        {
            tracing::debug!(name = format_name(id), %error, "ignored record from network");
        }
    }

    /// Sends the record of a name to the DHT, and records the result.
    pub(super) async fn send(&self, name: &Name) {
        let ipfs = self.0.ipfs();
        let record = name.record.as_ref();
        let result = match record.filter(|record| record.valid_until > wall_clock()) {
            Some(record) if ipfs.denylist().check_name(&name.id).is_ok() => {
                let sent = ipfs.put_name_record(&name.id, &record.bytes);
                match timeout(SEND_TIMEOUT, sent).await {
                    Ok(sent) => sent.map(|()| true).map_err(|e| e.to_string()),
                    Err(_) => Err(format!("no result within {SEND_TIMEOUT:?}")),
                }
            }
            _ => Ok(false),
        };
        let (publications, error) = (&self.parts().publications, result.clone().err());
        if publications.record(name, wall_clock(), result) == 1 {
            let name = format_name(&name.id);
            tracing::info!(name, error, "failed to send record to DHT");
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    const HOUR_MS: u64 = 3600 * 1000;

    fn one_name() -> NameTable {
        let (id, key, record) = (peer(1), None, None);
        NameTable::from([(id.clone(), Name { id, key, record })])
    }

    /// Returns the hours of a week in which one of these members sends the name.
    fn hours_with_attempts(members: usize, ranks: &[usize]) -> Vec<u64> {
        let peers: Vec<_> = ranks
            .iter()
            .map(|r| (*r, Publications::default()))
            .collect();
        let mut hours = Vec::new();
        for hour in 0..168 {
            let now = Timestamp(hour * HOUR_MS);
            for (rank, publications) in &peers {
                let rank = *rank;
                for name in publications.due(&one_name(), Position { rank, members }, now) {
                    publications.record(&name, now, Ok(true));
                    hours.push(hour);
                }
            }
        }
        hours
    }

    fn longest_gap(hours: &[u64]) -> u64 {
        hours
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap()
    }

    #[test]
    fn members_take_turns_and_one_suffices() {
        let all = hours_with_attempts(3, &[0, 1, 2]);
        assert_eq!(longest_gap(&all), 4);
        assert!(all.len() <= 3 + 168 / 4, "{all:?}");
        assert_eq!(longest_gap(&hours_with_attempts(3, &[1])), 12);
        assert_eq!(longest_gap(&hours_with_attempts(32, &[31])), 20);
    }

    #[test]
    fn failure_is_repeated_with_growing_delay() {
        let (publications, names) = (Publications::default(), one_name());
        let position = Position {
            rank: 0,
            members: 1,
        };
        let mut seconds = Vec::new();
        for second in 0..20 {
            let now = Timestamp(second * 1000);
            for name in publications.due(&names, position, now) {
                publications.record(&name, now, Err("offline".to_owned()));
                seconds.push(second);
            }
        }
        assert_eq!(seconds, [0, 2, 6, 14]);
    }
}
