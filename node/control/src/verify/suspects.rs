//! Corrupt blocks that Kubo keeps, and the roots that may contain them.
//!
//! Kubo accepts such a block for a new pin, and a pass skips a pin that is not complete yet.
//!
//! **Invariant:** if a job runs at any time at which a corrupt block is known, its root is suspect until it was read.

use std::{collections::BTreeMap, time::Duration};

use hashlink::LinkedHashMap;
use ipfs_cluster_protocol::{id::Cid, pin::PinMode, time::Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

/// Maximum number of followed blocks. The pass that they start finds further ones.
pub(super) const BLOCKS_MAX: usize = 64;
/// Maximum number of suspect roots without a job.
const ROOTS_MAX: usize = 4096;
/// Time for which a job waits until its root is saved.
const SAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Reason to read a root before it counts as pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Reason {
    /// The last hash has failed.
    Damaged,
    /// A job ran while a corrupt block was known.
    Unhashed,
}

/// Suspect blocks and roots of this peer.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    state: Mutex<State>,
    /// Notified after a root was added.
    pub(super) unsaved: Notify,
    /// Value of `State::additions` in the file.
    pub(super) saved: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// The oldest block is the first one.
    blocks: Vec<Cid>,
    /// Last time at which Kubo was known to have one of the blocks.
    kept_at: Timestamp,
    are_gone: bool,
    /// Entries outlast an unpin, because Kubo may keep the blocks.
    roots: LinkedHashMap<Cid, Reason>,
    /// Number of roots that have become unhashed since the start.
    additions: u64,
    /// Number of running jobs of each root.
    jobs: BTreeMap<Cid, usize>,
}

/// Part of [`Suspects`] that survives a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedSuspects {
    blocks: Vec<Cid>,
    gone_since: Option<Timestamp>,
    roots: Vec<(Cid, Reason)>,
}

/// Job that pins a root.
#[derive(Debug)]
pub(crate) struct Pinning<'a>(&'a Suspects, Cid);

impl Drop for Pinning<'_> {
    fn drop(&mut self) {
        let jobs = &mut self.0.state.lock().jobs;
        match jobs.get_mut(&self.1) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(jobs.remove(&self.1)),
        }
    }
}

impl Suspects {
    pub(super) fn load(&self, saved: SavedSuspects, now: Timestamp) {
        let mut state = self.state.lock();
        state.blocks = saved.blocks;
        state.kept_at = saved.gone_since.unwrap_or(now);
        state.are_gone = saved.gone_since.is_some();
        state.roots.extend(saved.roots);
    }

    /// Returns the content of the file, and the value for [`Self::saved`].
    pub(super) fn snapshot(&self) -> (SavedSuspects, u64) {
        let state = self.state.lock();
        let saved = SavedSuspects {
            blocks: state.blocks.clone(),
            gone_since: state.are_gone.then_some(state.kept_at),
            roots: Vec::from_iter(state.roots.iter().map(|(cid, reason)| (*cid, *reason))),
        };
        (saved, state.additions)
    }

    /// Waits until a restart would know the roots of all jobs. Returns `false` after a timeout.
    pub(crate) async fn wait_for_save(&self) -> bool {
        let (additions, mut saved) = (self.state.lock().additions, self.saved.subscribe());
        let wait = saved.wait_for(|saved| *saved >= additions);
        timeout(SAVE_TIMEOUT, wait).await.is_ok()
    }

    pub(super) fn blocks(&self) -> Vec<Cid> {
        self.state.lock().blocks.clone()
    }

    /// Returns a block that may belong to any copy, and whether Kubo has dropped all of them.
    pub(crate) fn first_block(&self) -> Option<(Cid, bool)> {
        let state = self.state.lock();
        Some((*state.blocks.first()?, state.are_gone))
    }

    /// Returns whether Kubo has a block that is known to be corrupt.
    pub(crate) fn has_kept_block(&self) -> bool {
        matches!(self.first_block(), Some((_, false)))
    }

    /// Records that Kubo has a corrupt block. Returns whether it was added to the list.
    pub(super) fn add_block(&self, cid: Cid, now: Timestamp) -> bool {
        let mut state = self.state.lock();
        let is_unknown = !state.blocks.contains(&cid);
        if is_unknown && state.are_gone {
            state.blocks.truncate(BLOCKS_MAX - 1);
        }
        let is_new = is_unknown && state.blocks.len() < BLOCKS_MAX;
        if is_new {
            state.blocks.push(cid);
        }
        (state.kept_at, state.are_gone) = (now, false);
        for root in Vec::from_iter(state.jobs.keys().copied()) {
            self.add_root(&mut state, root, Reason::Unhashed);
        }
        is_new
    }

    /// Records that Kubo still had one of the blocks at this time.
    pub(super) fn set_kept(&self, at: Timestamp) {
        let mut state = self.state.lock();
        (state.kept_at, state.are_gone) = (at, false);
    }

    /// Forgets a block that is whole again.
    pub(super) fn remove_block(&self, cid: Cid) {
        self.state.lock().blocks.retain(|other| *other != cid);
    }

    /// Records that Kubo lacks these blocks. If it has just lost the last one, returns the time from which a pass counts.
    pub(super) fn set_missing(&self, missing: &[Cid]) -> Option<Timestamp> {
        let mut state = self.state.lock();
        let is_new = !state.are_gone && !missing.is_empty() && state.blocks == missing;
        state.are_gone |= is_new;
        is_new.then_some(state.kept_at)
    }

    /// Records the end of a pass over all pins. A time in the future results from a wrong clock.
    pub(super) fn set_verified(&self, started_at: Timestamp, now: Timestamp) {
        let mut state = self.state.lock();
        if state.are_gone && (state.kept_at <= started_at || state.kept_at > now) {
            state.blocks.clear();
        }
    }

    /// Records a job until the result is dropped.
    pub(crate) fn begin_pin(&self, root: Cid) -> Pinning<'_> {
        let mut state = self.state.lock();
        *state.jobs.entry(root).or_default() += 1;
        if !state.blocks.is_empty() {
            self.add_root(&mut state, root, Reason::Unhashed);
        }
        Pinning(self, root)
    }

    pub(super) fn has_root(&self, root: &Cid) -> bool {
        self.state.lock().roots.contains_key(root)
    }

    pub(super) fn set_damaged(&self, root: Cid) {
        self.add_root(&mut self.state.lock(), root, Reason::Damaged);
    }

    /// Records that a pin has no bad block.
    pub(super) fn set_whole(&self, root: Cid, mode: PinMode) {
        let roots = &mut self.state.lock().roots;
        // A direct pin says nothing about the blocks below its root.
        if mode == PinMode::Recursive || roots.get(&root) != Some(&Reason::Damaged) {
            roots.remove(&root);
        }
    }

    fn add_root(&self, state: &mut State, root: Cid, reason: Reason) {
        let State { roots, jobs, .. } = state;
        let known = roots.get(&root);
        if known == Some(&reason) || known == Some(&Reason::Damaged) {
            return;
        }
        if known.is_none() && roots.len() >= ROOTS_MAX {
            let idle = roots.iter().filter(|(cid, _)| !jobs.contains_key(cid));
            let oldest = idle.min_by_key(|(_, reason)| **reason == Reason::Damaged);
            if let Some((&oldest, _)) = oldest {
                roots.remove(&oldest);
            }
        }
        roots.insert(root, reason);
        state.additions += u64::from(reason == Reason::Unhashed);
        self.unsaved.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use ipfs_cluster_protocol::content::options::ImportOptions;
    use ipfs_cluster_tests::import_file;

    use super::*;

    fn cid(n: usize) -> Cid {
        let (root, _) = import_file(&n.to_string().into(), &ImportOptions::default());
        root.cid
    }

    fn restarted(suspects: &Suspects, now: Timestamp) -> Suspects {
        let next = Suspects::default();
        next.load(suspects.snapshot().0, now);
        next
    }

    #[test]
    fn root_of_a_job_stays_suspect_after_its_block_is_forgotten() {
        let (suspects, [block, ended, running, later]) =
            (Suspects::default(), [0, 1, 2, 3].map(cid));
        drop(suspects.begin_pin(ended));
        let replaced = suspects.begin_pin(running);
        let _running = suspects.begin_pin(running);
        drop(replaced);
        assert!(suspects.add_block(block, Timestamp(1)));
        drop(suspects.begin_pin(later));
        suspects.remove_block(block);

        let suspects = restarted(&suspects, Timestamp(2));
        let roots = || [ended, running, later].map(|root| suspects.has_root(&root));
        assert_eq!(roots(), [false, true, true]);
        suspects.set_whole(running, PinMode::Recursive);
        assert_eq!(roots(), [false, false, true]);
    }

    #[test]
    fn further_roots_displace_neither_a_job_nor_damage() {
        let suspects = Suspects::default();
        suspects.add_block(cid(0), Timestamp(1));
        let _running = suspects.begin_pin(cid(1));
        suspects.set_damaged(cid(2));
        (3..ROOTS_MAX + 2).for_each(|n| drop(suspects.begin_pin(cid(n))));
        let kept = [1, 2, 3, 4].map(|n| suspects.has_root(&cid(n)));
        assert_eq!(kept, [true, true, false, true]);
    }

    #[test]
    fn each_further_block_is_followed_until_the_list_is_full() {
        let suspects = Suspects::default();
        let add = |n| suspects.add_block(cid(n), Timestamp(1));
        assert!((0..BLOCKS_MAX).all(add));
        assert!(!add(BLOCKS_MAX));
        suspects.set_missing(&suspects.blocks());
        assert!(add(BLOCKS_MAX));
    }

    #[test]
    fn blocks_end_with_a_pass_after_the_last_one_is_gone() {
        let (suspects, blocks) = (Suspects::default(), [0, 1].map(cid));
        assert!(suspects.add_block(blocks[0], Timestamp(1)));
        assert!(suspects.add_block(blocks[1], Timestamp(1)));
        assert!(!suspects.add_block(blocks[1], Timestamp(5)));
        assert_eq!(suspects.set_missing(&blocks[..1]), None);
        suspects.set_verified(Timestamp(6), Timestamp(7));
        assert_eq!(suspects.first_block(), Some((blocks[0], false)));
        assert_eq!(suspects.set_missing(&blocks), Some(Timestamp(5)));
        assert_eq!(suspects.set_missing(&blocks), None);

        let suspects = restarted(&suspects, Timestamp(8));
        suspects.set_verified(Timestamp(4), Timestamp(9));
        assert_eq!(suspects.first_block(), Some((blocks[0], true)));
        suspects.set_verified(Timestamp(6), Timestamp(9));
        assert_eq!(suspects.first_block(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn job_waits_until_its_root_is_saved() {
        let suspects = Suspects::default();
        suspects.add_block(cid(0), Timestamp(1));
        let (_, before) = suspects.snapshot();
        let _running = suspects.begin_pin(cid(1));
        assert!(suspects.unsaved.notified().now_or_never().is_some());
        suspects.saved.send_replace(before);
        assert!(!suspects.wait_for_save().await);
        suspects.saved.send_replace(suspects.snapshot().1);
        assert!(suspects.wait_for_save().await);
    }
}
