//! Decides what damage means for the other copies of this peer: new hashes, a pass over all pins, and a warning.
//!
//! A bad block is new only once, or its retries would prevent all releases.
//!
//! **Invariant:** a walk that finds a block whole ends its damage. So no valid hash relies on a known bad block.

use hashlink::LinkedHashMap;
use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_protocol::{id::Cid, time::Timestamp};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::CopyLedger;

/// Maximum number of known bad blocks. A further one replaces the oldest, which then counts as new again.
const BLOCKS_MAX: usize = 16_384;
/// Fingerprints that stand for blocks without a name.
const UNNAMED_BLOCK: u64 = 0;
const DROPPED_BLOCKS: u64 = 1;

/// Finding of this peer. A pass covers it if it starts after the finding, or at the given time.
#[derive(Debug, Clone, Copy)]
pub(super) enum Damage {
    /// A block is bad, and was not replaced at once.
    Block(Cid),
    /// Like `Block`, where its copy or the block itself counted as whole. So the last pass may have missed it.
    UnexpectedBlock(Cid),
    /// Kubo lacks a block of some pin.
    UnnamedBlock,
    /// Kubo has dropped the known corrupt blocks since this time, and with them all unknown ones.
    Dropped(Timestamp),
    /// A block is corrupt, and its pins are searched for in another way: the embedded node reports a gap, and
    /// [`super::corrupt`] follows a block of Kubo.
    FollowedBlock(Cid),
    /// Copies are incomplete, and the tracker repairs them.
    Copies,
    /// A disk rarely damages only one block.
    Symptom(Timestamp),
}

/// Damage of this peer that may concern any copy.
#[derive(Debug, Default)]
pub(crate) struct KnownDamage {
    state: Mutex<State>,
    /// Notified after damage that needs a pass.
    pub(super) added: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Bad blocks by their fingerprints.
    blocks: LinkedHashMap<u64, BadBlock>,
    /// Time of the latest finding that no pass has covered.
    unverified: Option<Timestamp>,
    /// Number of damage reports of the IPFS node that `unverified` includes.
    reports: u64,
    /// Number of these reports before the last complete check of the tracker.
    checked_reports: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct BadBlock {
    /// Time of its discovery, until a pass has covered it.
    unverified: Option<Timestamp>,
    seen_at: Timestamp,
}

/// Part of [`KnownDamage`] that survives a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedDamage {
    blocks: Vec<(u64, BadBlock)>,
    unverified: Option<Timestamp>,
}

/// All CIDs of a block have the same one, in each release.
fn fingerprint(cid: Cid) -> u64 {
    let mix = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    cid.0
        .hash()
        .digest()
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, mix)
}

impl CopyLedger {
    pub(super) fn add_damage(&self, damage: Damage) {
        let (mut state, now) = (self.damage.state.lock(), Some(wall_clock()));
        let (outdates_hashes, needs_pass) = match damage {
            Damage::Block(cid) => {
                // With too many blocks, each pass would find the forgotten ones, and cause another one.
                let has_room = !state.is_full();
                let is_new = state.add_block(fingerprint(cid), now);
                (is_new, now.filter(|_| is_new && has_room))
            }
            Damage::UnexpectedBlock(cid) => {
                let block = fingerprint(cid);
                if state
                    .blocks
                    .get(&block)
                    .is_some_and(|it| it.unverified.is_none())
                {
                    state.blocks.remove(&block);
                }
                let is_new = state.add_block(block, now);
                (is_new, now.filter(|_| is_new))
            }
            Damage::UnnamedBlock => {
                state.blocks.remove(&UNNAMED_BLOCK);
                state.add_block(UNNAMED_BLOCK, now);
                (true, now)
            }
            Damage::Dropped(since) => {
                state.blocks.remove(&DROPPED_BLOCKS);
                state.add_block(DROPPED_BLOCKS, Some(since));
                (false, Some(since))
            }
            Damage::FollowedBlock(cid) => (state.add_block(fingerprint(cid), None), None),
            Damage::Copies => (true, None),
            Damage::Symptom(at) => (false, Some(at)),
        };
        state.unverified = state.unverified.max(needs_pass);
        // Another finder of the same block must not return before this.
        if outdates_hashes {
            self.forget_hashes();
        }
        if needs_pass.is_some() {
            self.damage.added.notify_one();
        }
    }

    /// Returns whether a copy with the status `pinned` may contain damage that this peer has found.
    pub(crate) fn has_unassigned_damage(&self, node: &dyn IpfsNode) -> bool {
        // The node reports a lost block before it ends its replacement.
        let replaces_blocks = node.replaces_blocks();
        let (has_found, reports) = (node.has_found_damage(), *node.damage_reports().borrow());
        let state = self.damage.state.lock();
        replaces_blocks
            || has_found && state.checked_reports < reports
            || state.is_full()
            || state.blocks.values().any(|it| it.unverified.is_some())
    }
}

impl State {
    fn is_full(&self) -> bool {
        self.blocks.len() >= BLOCKS_MAX
    }

    /// Returns whether the block is new.
    fn add_block(&mut self, fingerprint: u64, unverified: Option<Timestamp>) -> bool {
        let seen_at = wall_clock();
        if let Some(known) = self.blocks.to_back(&fingerprint) {
            known.seen_at = seen_at;
            return false;
        }
        self.blocks.insert(
            fingerprint,
            BadBlock {
                unverified,
                seen_at,
            },
        );
        if self.blocks.len() > BLOCKS_MAX {
            self.blocks.pop_front();
        }
        true
    }

    fn update(&mut self, reports: u64) {
        // Any running pass covers a report, or a failing disk would get no rest.
        if std::mem::replace(&mut self.reports, reports) < reports {
            self.unverified = self.unverified.max(Some(Timestamp(0)));
        }
        // A time in the future results from a wrong clock.
        let now = Some(wall_clock());
        if self.unverified > now {
            self.unverified = now;
            for block in self.blocks.values_mut() {
                block.unverified = now.min(block.unverified);
            }
        }
    }
}

impl KnownDamage {
    pub(super) fn load(&self, saved: SavedDamage) {
        let mut state = self.state.lock();
        state.blocks.extend(saved.blocks);
        state.unverified = state.unverified.max(saved.unverified);
    }

    pub(super) fn snapshot(&self) -> SavedDamage {
        let state = self.state.lock();
        SavedDamage {
            blocks: Vec::from_iter(state.blocks.iter().map(|(key, block)| (*key, *block))),
            unverified: state.unverified,
        }
    }

    /// Lets the next damage of a block count as new. Returns whether it was bad.
    pub(super) fn forget_block(&self, cid: Cid) -> bool {
        let blocks = &mut self.state.lock().blocks;
        !blocks.is_empty() && blocks.remove(&fingerprint(cid)).is_some()
    }

    /// Records that Kubo has found the links of all pins.
    pub(super) fn forget_unnamed_block(&self) {
        self.state.lock().blocks.remove(&UNNAMED_BLOCK);
    }

    /// Returns the earliest start of a pass that covers all damage, if any is left. The IPFS node has made this number of reports.
    pub(super) fn unverified(&self, reports: u64) -> Option<Timestamp> {
        let mut state = self.state.lock();
        state.update(reports);
        state.unverified
    }

    /// Records the end of a pass over all pins. An unread copy may have any block, but another pass would not help.
    pub(super) fn set_verified(&self, started_at: Timestamp, has_read_all: bool, reports: u64) {
        let mut state = self.state.lock();
        state.update(reports);
        state.unverified.take_if(|at| *at <= started_at);
        if has_read_all {
            // A block that the pass has not seen belongs to no pin.
            state.blocks.retain(|_, block| {
                block.unverified.take_if(|at| *at <= started_at);
                block.seen_at >= started_at
            });
        }
    }

    /// Records that the tracker has looked up the blocks of all pins, after this number of reports.
    pub(crate) fn set_checked(&self, reports: u64) {
        self.state.lock().checked_reports = reports;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ipfs_cluster_protocol::{
        content::{DAG_PB, RAW, hash::HashFunction},
        id::{PinSeq, WideCid},
    };

    use super::*;

    fn cid(codec: u64, n: usize) -> Cid {
        let hash = HashFunction::SHA2_256.digest(&n.to_be_bytes());
        Cid(WideCid::new_v1(codec, hash))
    }

    /// Returns whether a bad block outdates a hash.
    fn is_new(ledger: &CopyLedger, n: usize) -> bool {
        ledger.start_hashing(PinSeq(1));
        ledger.set_hashed(PinSeq(1), Duration::ZERO);
        ledger.add_damage(Damage::Block(cid(RAW, n)));
        !ledger.is_hashed(PinSeq(1), None)
    }

    #[tokio::test]
    async fn bad_block_is_new_again_after_it_was_whole() {
        let ledger = CopyLedger::default();
        assert_eq!([7, 8, 7].map(|n| is_new(&ledger, n)), [true, true, false]);
        ledger.damage.forget_block(cid(DAG_PB, 8));
        assert_eq!([7, 8].map(|n| is_new(&ledger, n)), [false, true]);
    }

    #[tokio::test]
    async fn each_further_bad_block_is_new() {
        let ledger = CopyLedger::default();
        assert!((0..=BLOCKS_MAX).all(|n| is_new(&ledger, n)));
        assert_eq!(ledger.damage.snapshot().blocks.len(), BLOCKS_MAX);
        ledger.damage.set_verified(wall_clock(), false, 0);
        assert_eq!([1, 0].map(|n| is_new(&ledger, n)), [false, true]);
        assert_eq!(ledger.damage.unverified(0), None, "passes would never end");
        ledger.damage.set_verified(Timestamp(u64::MAX), true, 0);
        assert_eq!(ledger.damage.snapshot().blocks, []);
    }

    #[tokio::test]
    async fn damage_needs_a_later_pass_also_after_a_restart() {
        let (before, ledger) = (CopyLedger::default(), CopyLedger::default());
        assert!(is_new(&before, 7));
        ledger.damage.load(before.damage.snapshot());
        let at = ledger.damage.unverified(0).unwrap();
        ledger.damage.set_verified(Timestamp(at.0 - 1), true, 0);
        assert_eq!(ledger.damage.snapshot(), before.damage.snapshot());
        ledger.damage.set_verified(at, false, 0);
        assert_eq!(ledger.damage.snapshot().blocks[0].1.unverified, Some(at));
        ledger.damage.set_verified(at, true, 1);
        assert!(!is_new(&ledger, 7));
        assert_eq!(ledger.damage.snapshot().blocks[0].1.unverified, None);
        assert_eq!(ledger.damage.unverified(1), None);
        assert_eq!(ledger.damage.unverified(2), Some(Timestamp(0)));
        ledger.add_damage(Damage::Symptom(Timestamp(u64::MAX)));
        assert!(ledger.damage.unverified(2) <= Some(wall_clock()));
    }
}
