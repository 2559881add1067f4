//! Detects members whose state differs from the majority.
//!
//! Each member publishes rolling hashes of its state. If a majority has another hash at the same
//! log entry, the member must stop.
//!
//! Members apply an entry at different times, so each member stores its recent hashes. It publishes
//! the hash of its latest entry, and the hash at the last multiple of `CHECKPOINT_INTERVAL`. The
//! second one permits a comparison under load.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::{
    id::{LogIndex, PeerId},
    limits::STATE_HASHES_MAX,
};

/// Maximum number of own hashes that a member stores.
const REMEMBERED_HASHES_MAX: usize = 16 * 1024;
/// Number of log entries between two hashes that all members publish.
const CHECKPOINT_INTERVAL: u64 = 1024;

/// Hash of a state after a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    /// Index of the log entry.
    #[serde(rename = "i")]
    pub index: LogIndex,
    /// Rolling hash of all writes and outcomes.
    #[serde(rename = "h")]
    pub hash: u64,
}

/// Error of a member whose state differs from the majority.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "state of this peer differs from {} at log entry {index} (hash {local_hash:016x} instead of \
     {majority_hash:016x}): a peer has returned from an old snapshot of its machine, the disk or the \
     memory is faulty, or the versions are incompatible; save the pins of this peer with `state export`, run \
     `ipfs-cluster-service state cleanup`, then start this peer with `daemon --bootstrap` and the address \
     of another peer to copy its state",
    list(.majority)
)]
pub struct StateDiverged {
    /// Index of the log entry.
    pub index: LogIndex,
    /// Hash on this peer.
    pub local_hash: u64,
    /// Hash on the majority.
    pub majority_hash: u64,
    /// Members of the majority.
    pub majority: BTreeSet<PeerId>,
}

fn list(peers: &BTreeSet<PeerId>) -> String {
    let texts: Vec<String> = peers.iter().map(ToString::to_string).collect();
    texts.join(", ")
}

/// Hashes of this peer and of the other members.
#[derive(Debug, Clone, Default)]
pub struct StateHashes {
    /// Hashes of this peer in ascending order. Each hash is valid until the next entry in the list.
    local: VecDeque<StateHash>,
    /// Latest hashes of the other members.
    members: BTreeMap<PeerId, VecDeque<StateHash>>,
}

impl StateHashes {
    /// Replaces all hashes of this peer after the state was opened or replaced.
    pub fn reset(&mut self, now: StateHash) {
        self.local = VecDeque::from([now]);
    }

    /// Records the hash after an applied entry.
    pub fn record(&mut self, now: StateHash) {
        self.local.push_back(now);
        if self.local.len() > REMEMBERED_HASHES_MAX {
            self.local.pop_front();
        }
    }

    /// Returns the hashes for the other members. Returns an empty list before the first entry.
    #[must_use]
    pub fn recent(&self) -> Vec<StateHash> {
        let Some(newest) = self.local.back().copied() else {
            return Vec::new();
        };
        let index = LogIndex(newest.index.0 - newest.index.0 % CHECKPOINT_INTERVAL);
        let mark = self.hash_at(index).map(|hash| StateHash { index, hash });
        let hashes = mark.into_iter().chain([newest]);
        hashes.filter(|h| h.hash != 0).collect()
    }

    /// Records the published hashes of a member.
    pub fn receive(&mut self, from: PeerId, hashes: impl IntoIterator<Item = StateHash>) {
        let known = self.members.entry(from).or_default();
        for hash in hashes.into_iter().take(STATE_HASHES_MAX) {
            known.retain(|k| k.index != hash.index);
            known.push_back(hash);
            if known.len() > STATE_HASHES_MAX {
                known.pop_front();
            }
        }
    }

    /// Compares the state of this peer with the other members. Returns an error for the latest
    /// entry at which a majority has the same hash and this peer has another one.
    pub fn check(&mut self, members: &BTreeSet<PeerId>) -> Result<(), Box<StateDiverged>> {
        self.members.retain(|peer, _| members.contains(peer));
        let mut reported: BTreeMap<(LogIndex, u64), BTreeSet<PeerId>> = BTreeMap::new();
        for (peer, hashes) in &self.members {
            for StateHash { index, hash } in hashes {
                let by = reported.entry((*index, *hash)).or_default();
                by.insert(peer.clone());
            }
        }
        for ((index, theirs), by) in reported.into_iter().rev() {
            let ours = self.hash_at(index).filter(|ours| *ours != theirs);
            if let Some(ours) = ours
                && by.len() * 2 > members.len()
            {
                return Err(Box::new(StateDiverged {
                    index,
                    local_hash: ours,
                    majority_hash: theirs,
                    majority: by,
                }));
            }
        }
        Ok(())
    }

    /// Returns the members whose latest comparable hash differs, also if they are not a majority.
    #[doc(hidden)]
    #[must_use]
    pub fn differing(&self) -> BTreeSet<PeerId> {
        let differs = |theirs: &StateHash| Some(self.hash_at(theirs.index)? != theirs.hash);
        let found = self
            .members
            .iter()
            .filter(|(_, hashes)| hashes.iter().rev().find_map(differs) == Some(true));
        found.map(|(peer, _)| peer.clone()).collect()
    }

    /// Returns the hash of this peer after an entry, if known. Entries without commands do not
    /// change the hash. The hash is 0 until it starts (`StateHeader::is_hash_pending`).
    fn hash_at(&self, index: LogIndex) -> Option<u64> {
        if self.local.back()?.index < index {
            // This peer may not have applied the entry yet.
            return None;
        }
        let after = self.local.partition_point(|s| s.index <= index);
        let hash = self.local.get(after.checked_sub(1)?)?.hash;
        (hash != 0).then_some(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::tests::peer;

    fn peers(n: u8) -> BTreeSet<PeerId> {
        (1..=n).map(peer).collect()
    }

    fn at(index: u64, hash: u64) -> StateHash {
        let index = LogIndex(index);
        StateHash { index, hash }
    }

    /// Returns the hashes of a peer that has applied the entries up to `last`. Its state differs
    /// from entry `wrong` on.
    fn state_hashes(last: u64, wrong: u64) -> StateHashes {
        let mut hashes = StateHashes::default();
        hashes.reset(at(1, 100));
        for i in 2..=last {
            hashes.record(at(i, if i >= wrong { i * 7 } else { i * 3 }));
        }
        hashes
    }

    #[test]
    fn only_peer_differing_from_majority_reports_divergence() {
        let mut states = [
            state_hashes(9, u64::MAX),
            state_hashes(9, 5),
            state_hashes(9, u64::MAX),
        ];
        let reported: Vec<_> = states.iter().map(StateHashes::recent).collect();
        for (i, state) in states.iter_mut().enumerate() {
            for (j, statements) in reported.iter().enumerate().filter(|(j, _)| *j != i) {
                state.receive(peer(u8::try_from(j).unwrap() + 1), statements.clone());
            }
        }
        let [mut good, mut bad, mut also_good] = states;
        assert_eq!(good.check(&peers(3)), Ok(()));
        assert_eq!(also_good.check(&peers(3)), Ok(()));
        let diverged = bad.check(&peers(3)).unwrap_err();
        assert_eq!(
            (diverged.index, diverged.local_hash, diverged.majority_hash),
            (LogIndex(9), 63, 27)
        );
        assert_eq!(diverged.majority, BTreeSet::from([peer(1), peer(3)]));
        let text = diverged.to_string();
        assert!(
            text.contains("state cleanup") && text.contains("entry 9"),
            "{text}"
        );
    }

    #[test]
    fn half_or_split_peers_are_no_majority() {
        let mut own = state_hashes(9, u64::MAX);
        own.receive(peer(2), [at(9, 1)]);
        assert_eq!(own.check(&peers(2)), Ok(()));
        own.receive(peer(3), [at(9, 2)]);
        assert_eq!(own.check(&peers(3)), Ok(()));
        own.receive(peer(3), [at(9, 1)]);
        assert!(own.check(&peers(3)).is_err());
        // The hashes of former members do not count.
        assert_eq!(own.check(&peers(2)), Ok(()));
        assert_eq!(own.check(&peers(3)), Ok(()));
    }

    #[test]
    fn peers_at_different_entries_compare_common_checkpoint() {
        let mut own = state_hashes(5000, 3000);
        let (ahead, behind) = (state_hashes(5100, u64::MAX), state_hashes(4900, u64::MAX));
        own.receive(peer(2), ahead.recent());
        own.receive(peer(3), behind.recent());
        let diverged = own.check(&peers(3)).unwrap_err();
        assert_eq!(diverged.index, LogIndex(4096));
    }

    #[test]
    fn unknown_entries_are_not_compared() {
        let mut own = state_hashes(9, u64::MAX);
        for n in 2..=3 {
            own.receive(peer(n), [at(40, 1), at(0, 1)]);
        }
        assert_eq!(own.check(&peers(3)), Ok(()));
        // The peer applies the entry, and its hash differs.
        own.record(at(38, 5));
        own.record(at(41, 6));
        assert_eq!(own.check(&peers(3)).unwrap_err().local_hash, 5);
        // After a snapshot, the earlier hashes are unknown.
        own.reset(at(60, 9));
        assert_eq!(own.check(&peers(3)), Ok(()));
        assert_eq!(own.recent(), [at(60, 9)]);
    }

    #[test]
    fn remembered_hashes_are_bounded() {
        let mut own = state_hashes(REMEMBERED_HASHES_MAX as u64 + 500, u64::MAX);
        assert_eq!(own.local.len(), REMEMBERED_HASHES_MAX);
        for i in 0..100 {
            own.receive(peer(2), [at(i, i)]);
        }
        assert_eq!(own.members[&peer(2)].len(), STATE_HASHES_MAX);
    }
}
