//! Knowledge of this peer about its copies: which ones were whole recently, and which are damaged.
//!
//! The sets are bitmaps, so ten million pins take about a megabyte.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use hashlink::LinkedHashMap;
use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode,
    embedded::PinDepth,
    integrity::{PinReport, PinWalk, Repair},
};
use ipfs_cluster_protocol::{
    id::{Cid, PinSeq},
    pin::{PinSpec, PinType},
    rpc::DamageEvent,
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use roaring::RoaringTreemap;
use tokio::{sync::Notify, time::Instant};

use super::{
    corrupt::report_if_corrupt,
    damage::{Damage, KnownDamage},
    events::EventQueue,
    pinned_once::PinnedOnce,
    repairs::RepairedBlocks,
    suspects::Suspects,
};

/// Time for which a hashed copy permits the release of other copies.
const HASH_AGE_MAX: Duration = Duration::from_secs(3600);
/// Time in which hashed copies share a bitmap.
const PERIOD: Duration = Duration::from_secs(300);
/// Maximum number of periods.
const PERIODS_MAX: usize = 512;
/// Maximum number of damaged copies whose lost block is known.
const LOST_BLOCKS_MAX: usize = 4096;
/// Maximum number of remembered updates. Others need a hash of the whole copy.
const UPDATES_MAX: usize = 4096;

/// Copies of this peer. The tracker and the verification share the ledger.
#[derive(Debug, Default)]
pub(crate) struct CopyLedger {
    sets: Mutex<Sets>,
    /// Notified after a copy has become damaged.
    damage_added: Notify,
    pub(super) events: EventQueue,
    pub(crate) damage: KnownDamage,
    pub(crate) suspects: Suspects,
    pub(crate) pinned_once: PinnedOnce,
    /// Number of bytes that were hashed since the start.
    pub(crate) hashed_bytes: AtomicU64,
    pub(super) repaired_blocks: RepairedBlocks,
}

#[derive(Debug, Default)]
struct Sets {
    hashed: VecDeque<Period>,
    /// Latest time since which a client wants hashes. It ends the current period.
    wanted_since: Option<Instant>,
    /// Last request of such a client. Expired periods stay while it asks.
    wanted_at: Option<Instant>,
    /// Copies that are being hashed, without a change of their pins or any new damage since.
    unchanged: RoaringTreemap,
    /// Copies whose hash a failed fetch has started, and which have neither changed nor lost a block since.
    examined: RoaringTreemap,
    damaged: RoaringTreemap,
    damaged_at: Option<Timestamp>,
    /// Damaged copies that the tracker does not know yet.
    untracked: RoaringTreemap,
    /// First lost block of a copy.
    lost_blocks: LinkedHashMap<PinSeq, Cid>,
    /// Damaged copies whose first lost block is whole again.
    repairable: RoaringTreemap,
    /// Copies that were pinned by their difference to a CID, with the time.
    updates: LinkedHashMap<PinSeq, (Cid, Instant)>,
}

/// Whole copies whose hashes expire together.
#[derive(Debug)]
struct Period {
    /// Start of the first read.
    start: Instant,
    expiry: Instant,
    seqs: RoaringTreemap,
}

/// Walk through a copy, whose result the ledger records.
#[derive(Debug)]
pub(crate) struct Hashing<'a> {
    ledger: &'a CopyLedger,
    seq: PinSeq,
    spec: &'a PinSpec,
    pub(super) walk: PinWalk<'a>,
    /// Whether the tracker already repairs the copy, and reports the events.
    pub(crate) is_known: bool,
    /// Start of the pass that reads the copy, which covers the damage that it repairs.
    pub(super) pass_start: Option<Timestamp>,
    node: &'a dyn IpfsNode,
}

impl CopyLedger {
    /// Prepares to hash a copy.
    pub(crate) fn hashing<'a>(
        &'a self,
        node: &'a dyn IpfsNode,
        seq: PinSeq,
        spec: &'a PinSpec,
        repair: Repair,
    ) -> Hashing<'a> {
        let depth = PinDepth::new(spec.mode, spec.pin_type == PinType::Shard);
        let mut walk = PinWalk::new(node, spec.cid, depth, repair);
        walk.counters.push(&self.hashed_bytes);
        Hashing {
            ledger: self,
            seq,
            spec,
            walk,
            is_known: self.is_damaged(seq),
            pass_start: None,
            node,
        }
    }

    /// Returns whether a copy was whole after the last change of its pin: within the last hour, or else after
    /// `since`.
    pub(super) fn is_hashed(&self, seq: PinSeq, since: Option<Instant>) -> bool {
        let mut sets = self.sets.lock();
        sets.wanted_since = sets.wanted_since.max(since);
        if since.is_some() {
            sets.wanted_at = Some(Instant::now());
        }
        let mut periods = sets.hashed.iter();
        periods.any(|p| {
            since.map_or(Instant::now() < p.expiry, |since| p.start >= since)
                && p.seqs.contains(seq.0)
        })
    }

    /// Records that the node starts to hash all blocks of a copy.
    pub(crate) fn start_hashing(&self, seq: PinSeq) {
        self.sets.lock().unchanged.insert(seq.0);
    }

    /// Records that the blocks were whole, unless a change or damage has followed [`Self::start_hashing`].
    ///
    /// The hash of a huge copy counts for twice its `read_time`. Otherwise the holders of the pin might
    /// never have valid hashes at the same time.
    pub(crate) fn set_hashed(&self, seq: PinSeq, read_time: Duration) {
        let mut sets = self.sets.lock();
        if !sets.unchanged.remove(seq.0) {
            return;
        }
        let now = Instant::now();
        if sets.wanted_at.is_none_or(|at| now - at >= HASH_AGE_MAX) {
            sets.hashed.retain(|period| now < period.expiry);
        }
        let start = now.checked_sub(read_time).unwrap_or(now);
        let expiry = now + HASH_AGE_MAX.max(2 * read_time);
        let wanted = sets.wanted_since.filter(|wanted| *wanted <= start);
        let fits = |p: &&mut Period| {
            (wanted..=Some(start)).contains(&Some(p.start))
                && p.expiry <= expiry
                && expiry - p.expiry < PERIOD
        };
        if let Some(period) = sets.hashed.iter_mut().rfind(fits) {
            period.seqs.insert(seq.0);
            return;
        }
        if sets.hashed.len() >= PERIODS_MAX {
            sets.hashed.pop_front();
        }
        let seqs = [seq.0].into_iter().collect();
        sets.hashed.push_back(Period {
            start,
            expiry,
            seqs,
        });
    }

    /// Records that the node has hashed those blocks of a copy that `from` lacks.
    pub(crate) fn set_updated(&self, seq: PinSeq, from: Cid) {
        let updates = &mut self.sets.lock().updates;
        updates.insert(seq, (from, Instant::now()));
        if updates.len() > UPDATES_MAX {
            updates.pop_front();
        }
    }

    pub(crate) fn is_updated(&self, seq: PinSeq, from: Cid) -> bool {
        let sets = self.sets.lock();
        !sets.damaged.contains(seq.0)
            && sets
                .updates
                .get(&seq)
                .is_some_and(|(base, at)| *base == from && at.elapsed() < HASH_AGE_MAX)
    }

    /// Requires a new hash of a copy, because its pin changed or the node lost blocks.
    pub(crate) fn forget_hash(&self, seq: PinSeq) {
        let mut sets = self.sets.lock();
        sets.unchanged.remove(seq.0);
        sets.examined.remove(seq.0);
        for period in &mut sets.hashed {
            period.seqs.remove(seq.0);
        }
    }

    /// Requires a new hash of each copy. [`Self::add_damage`] decides on that.
    pub(super) fn forget_hashes(&self) {
        let mut sets = self.sets.lock();
        sets.hashed.clear();
        sets.unchanged.clear();
        sets.updates.clear();
        sets.damaged_at = Some(wall_clock());
    }

    /// Returns the time of the last [`Self::forget_hashes`], which outdates the confirmations that the leader keeps.
    pub(crate) fn damaged_at(&self) -> Option<Timestamp> {
        self.sets.lock().damaged_at
    }

    /// Records that the failed fetch of another member has started the hash of a copy.
    pub(super) fn set_examined(&self, seq: PinSeq) {
        self.sets.lock().examined.insert(seq.0);
    }

    pub(super) fn is_examined(&self, seq: PinSeq) -> bool {
        self.sets.lock().examined.contains(seq.0)
    }

    pub(super) fn forget_examined(&self) {
        self.sets.lock().examined.clear();
    }

    pub(crate) fn is_damaged(&self, seq: PinSeq) -> bool {
        self.sets.lock().damaged.contains(seq.0)
    }

    pub(crate) fn has_damage(&self) -> bool {
        self.suspects.first_block().is_some() || !self.sets.lock().damaged.is_empty()
    }

    /// Returns whether a copy counts as pinned only after a hash.
    pub(crate) fn needs_hash(&self, seq: PinSeq, cid: &Cid) -> bool {
        self.is_damaged(seq) || self.suspects.has_root(cid)
    }

    /// Returns the first damaged copies.
    pub(super) fn damaged(&self, limit: usize) -> Vec<u64> {
        self.sets.lock().damaged.iter().take(limit).collect()
    }

    /// Adds damaged copies, which the tracker then repairs.
    pub(crate) fn add_damaged(&self, seqs: &RoaringTreemap) {
        let mut sets = self.sets.lock();
        let is_new = !seqs.is_subset(&sets.damaged);
        sets.damaged |= seqs;
        sets.untracked |= seqs;
        drop(sets);
        if is_new {
            self.add_damage(Damage::Copies);
        }
        self.damage_added.notify_one();
    }

    /// Requires a hash of a copy that the tracker already fetches again. The fetch only reads the
    /// missing blocks, and their cause may have damaged the others.
    pub(crate) fn set_incomplete(&self, seq: PinSeq) {
        self.forget_hash(seq);
        let is_new = self.sets.lock().damaged.insert(seq.0);
        if is_new {
            self.add_damage(Damage::Copies);
        }
    }

    /// Ends the damage of a block.
    pub(super) fn set_block_whole(&self, cid: Cid) {
        if self.damage.forget_block(cid) {
            let sets = &mut *self.sets.lock();
            let lost = sets.lost_blocks.iter();
            let waiting = lost.filter(|(_, block)| block.0.hash() == cid.0.hash());
            sets.repairable.extend(waiting.map(|(seq, _)| seq.0));
        }
    }

    /// Returns the damaged copies whose first lost block has returned since the last call.
    pub(super) fn take_repairable(&self) -> Vec<PinSeq> {
        let mut sets = self.sets.lock();
        let seqs = std::mem::take(&mut sets.repairable) & &sets.damaged;
        seqs.iter().map(PinSeq).collect()
    }

    /// Ends the damage of a copy that is whole, or that this peer no longer holds.
    pub(crate) fn remove_damaged(&self, seq: PinSeq) {
        let mut sets = self.sets.lock();
        sets.damaged.remove(seq.0);
        sets.untracked.remove(seq.0);
        sets.lost_blocks.remove(&seq);
    }

    /// Waits for damaged copies that no earlier call returned. Cancel-safe.
    pub(crate) async fn next_damaged(&self) -> RoaringTreemap {
        loop {
            let seqs = std::mem::take(&mut self.sets.lock().untracked);
            if !seqs.is_empty() {
                return seqs;
            }
            self.damage_added.notified().await;
        }
    }

    /// Reports that a copy is damaged.
    pub(crate) fn report_damage(&self, spec: &PinSpec, cause: &str) {
        let detail = format!("{}{cause}", name_prefix(spec));
        self.events
            .push(DamageEvent::new(false, Some(spec.cid), detail));
    }

    /// Reports that a damaged copy is whole again.
    pub(crate) fn report_repair(&self, spec: &PinSpec) {
        let detail = format!("{}the copy is whole again", name_prefix(spec));
        self.events
            .push(DamageEvent::new(true, Some(spec.cid), detail));
    }

    /// Returns the numbers of damaged and of repaired copies, and the same for blocks.
    pub(crate) fn damage_counts(&self) -> [[u64; 2]; 2] {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let counts = self.events.counts.each_ref();
        counts.map(|counts| counts.each_ref().map(load))
    }
}

fn name_prefix(spec: &PinSpec) -> String {
    match spec.name.as_str() {
        "" => String::new(),
        name => format!("{}: ", &name[..name.floor_char_boundary(256)]),
    }
}

impl Hashing<'_> {
    /// Starts with the block that the copy lacked the last time.
    pub(crate) fn starting_at_lost_block(mut self) -> Self {
        self.walk.suspect = self.ledger.sets.lock().lost_blocks.get(&self.seq).copied();
        self
    }

    /// Hashes the copy and records its damage.
    pub(crate) async fn run(&self) -> Result<PinReport, IpfsError> {
        let Self {
            ledger, seq, spec, ..
        } = *self;
        let started_at = Instant::now();
        let observe = |cid, is_whole| self.observe(cid, is_whole);
        let report = self.walk.run_with(&observe).await?;
        ledger.repaired_blocks.add(&report, started_at);
        let was_damaged = ledger.is_damaged(seq);
        let new_damage = report.damage.as_ref();
        let new_damage = new_damage.filter(|_| !self.is_known && !was_damaged);
        if let Some(cause) = new_damage {
            ledger.report_damage(spec, cause);
            ledger.add_damage(Damage::Symptom(self.pass_start.unwrap_or_else(wall_clock)));
        }
        let Some(lost_block) = report.lost_block else {
            if new_damage.is_some() {
                ledger.report_repair(spec);
            }
            self.set_whole();
            return Ok(report);
        };
        self.set_damaged();
        {
            let lost_blocks = &mut ledger.sets.lock().lost_blocks;
            lost_blocks.insert(seq, lost_block);
            if lost_blocks.len() > LOST_BLOCKS_MAX {
                lost_blocks.pop_front();
            }
        }
        // Other pins can contain the blocks, too, if Kubo still has their bytes.
        for cid in &report.corrupt_blocks {
            report_if_corrupt(self.node, *cid).await;
        }
        Ok(report)
    }

    fn observe(&self, cid: Cid, is_whole: bool) {
        match (is_whole, self.is_known) {
            (true, _) => self.ledger.set_block_whole(cid),
            (false, true) => self.ledger.add_damage(Damage::Block(cid)),
            (false, false) => self.ledger.add_damage(Damage::UnexpectedBlock(cid)),
        }
    }

    /// Reports and records without a read that the copy lacks its root block.
    pub(super) fn report_lost_root(&self) {
        if !self.is_known {
            let cause = "the IPFS node lost the root block";
            self.ledger.report_damage(self.spec, cause);
        }
        self.observe(self.spec.cid, false);
        self.set_damaged();
    }

    fn set_damaged(&self) {
        let Self { ledger, seq, .. } = *self;
        if !self.node.stored_blocks().hashes_new_pins() {
            ledger.suspects.set_damaged(self.spec.cid);
        }
        ledger.forget_hash(seq);
        if !ledger.is_damaged(seq) {
            ledger.add_damaged(&[seq.0].into_iter().collect());
        }
    }

    /// Records that the copy has no bad block.
    pub(crate) fn set_whole(&self) {
        // Damage that another walk found meanwhile may be newer than this read.
        if self.is_known {
            self.ledger.remove_damaged(self.seq);
        } else if self.ledger.is_damaged(self.seq) {
            return;
        }
        self.ledger
            .suspects
            .set_whole(self.spec.cid, self.spec.mode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(ledger: &CopyLedger, seq: u64) {
        ledger.start_hashing(PinSeq(seq));
        ledger.set_hashed(PinSeq(seq), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn hash_counts_for_at_most_an_hour() {
        let ledger = CopyLedger::default();
        for seq in 0..200 {
            hash(&ledger, seq);
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        let hashed: Vec<u64> = (0..200)
            .filter(|n| ledger.is_hashed(PinSeq(*n), None))
            .collect();
        assert_eq!(hashed, (145..200).collect::<Vec<_>>());
        assert_eq!(ledger.sets.lock().hashed.len(), 12);
    }

    #[tokio::test(start_paused = true)]
    async fn hash_of_huge_copy_outlasts_its_read() {
        let (ledger, huge) = (CopyLedger::default(), PinSeq(1));
        ledger.start_hashing(huge);
        ledger.set_hashed(huge, 3 * HASH_AGE_MAX);
        hash(&ledger, 2);
        tokio::time::advance(5 * HASH_AGE_MAX).await;
        assert!(ledger.is_hashed(huge, None) && !ledger.is_hashed(PinSeq(2), None));
        tokio::time::advance(HASH_AGE_MAX).await;
        assert!(!ledger.is_hashed(huge, None));
    }

    #[tokio::test(start_paused = true)]
    async fn hashes_stay_while_a_verdict_is_open() {
        let (ledger, since) = (CopyLedger::default(), Some(Instant::now()));
        for shard in 0..10 {
            hash(&ledger, shard);
            assert!(ledger.is_hashed(PinSeq(0), since));
            tokio::time::advance(HASH_AGE_MAX / 2).await;
        }
        assert!(!ledger.is_hashed(PinSeq(0), None));
    }

    #[tokio::test]
    async fn change_of_pin_requires_new_hash() {
        let (ledger, seq) = (CopyLedger::default(), PinSeq(7));
        hash(&ledger, 7);
        ledger.set_examined(seq);
        ledger.forget_hash(seq);
        assert!(!ledger.is_hashed(seq, None) && !ledger.is_examined(seq));
        ledger.start_hashing(seq);
        ledger.forget_hash(seq);
        ledger.set_hashed(seq, Duration::ZERO);
        assert!(
            !ledger.is_hashed(seq, None),
            "the read began before the change"
        );
    }

    #[tokio::test]
    async fn new_damage_requires_new_hashes_of_other_copies() {
        let ledger = CopyLedger::default();
        for (damaged, is_known) in [(3, false), (3, true), (4, false), (4, true)] {
            hash(&ledger, 1);
            ledger.start_hashing(PinSeq(2));
            match damaged {
                3 => ledger.add_damaged(&[damaged].into_iter().collect()),
                _ => ledger.set_incomplete(PinSeq(damaged)),
            }
            ledger.set_hashed(PinSeq(2), Duration::ZERO);
            let counts = [1, 2].map(|seq| ledger.is_hashed(PinSeq(seq), None));
            assert_eq!(counts, [is_known; 2]);
        }
    }

    #[tokio::test]
    async fn returned_block_ends_the_wait_of_its_copies_once() {
        let ledger = CopyLedger::default();
        let [block, other] = ["bafkqaaa", "bafkqaalb"].map(|cid| cid.parse::<Cid>().unwrap());
        for (seq, cid) in [(1, block), (2, other), (3, block)] {
            ledger.add_damage(Damage::Block(cid));
            ledger.set_incomplete(PinSeq(seq));
            ledger.sets.lock().lost_blocks.insert(PinSeq(seq), cid);
        }
        for expected in [vec![PinSeq(1), PinSeq(3)], vec![]] {
            ledger.set_block_whole(block);
            assert_eq!(ledger.take_repairable(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn verdict_needs_a_read_after_its_start() {
        let (ledger, seq, second) = (CopyLedger::default(), PinSeq(1), Duration::from_secs(1));
        let hash = async |read_time| {
            ledger.start_hashing(seq);
            tokio::time::advance(second).await;
            ledger.set_hashed(seq, read_time);
        };
        hash(second).await;
        let since = Some(Instant::now());
        assert!(ledger.is_hashed(seq, None) && !ledger.is_hashed(seq, since));
        hash(2 * second).await;
        assert!(!ledger.is_hashed(seq, since));
        hash(second).await;
        assert!(ledger.is_hashed(seq, since));
    }
}
