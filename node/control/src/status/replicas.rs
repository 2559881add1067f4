//! Replica index: the class of each pin, from bitmaps in memory.
//!
//! The index has the numbers of all live pins, grouped by their minimum number of replicas. With
//! the allocations in the state and the status tables, it determines the classes of 65,536 pins (a
//! block) at once. A block is counted again only after a change of its pins, of their status, or of
//! the members.
//!
//! `cluster::health::replicas` keeps the index up to date. The results are therefore a few seconds old.

mod classify;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use ipfs_cluster_protocol::{
    api::{
        overview::{PinClasses, ReplicaClass},
        tally::Tally,
        time::Time,
    },
    id::{Boot, Incarnation, MemberNo, PeerId, PinSeq, Rev},
    pin::{Holders, PinPhase},
    state::{
        PinSet, StateRead, StoreError,
        query::{Replicas, live_pins},
    },
    time::Timestamp,
};
use parking_lot::Mutex;
use roaring::{RoaringBitmap, RoaringTreemap};

pub(crate) use self::classify::CopyCounts;
use self::classify::{BlockCount, History, MemberBlock, classify, pins_with_fewer_replicas};
use super::StatusTables;

/// Key of the pins that all members store, instead of a minimum.
const EVERYWHERE: u32 = u32::MAX;

/// Returns the number of live replicas that a pin needs in a cluster with this number of members.
pub(crate) fn minimum_replicas(holders: Holders, members: usize) -> u32 {
    Tally::new(holders, members, []).minimum()
}

fn everywhere_min(members: usize) -> u32 {
    minimum_replicas(Holders::Everywhere, members)
}

/// Availability of the members, as input of the classes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMembers {
    /// Current members, in the order of their numbers.
    pub present: Vec<ReplicaMember>,
    /// Removed members whose pins may still need new replicas.
    pub removed: Vec<MemberNo>,
}

/// Member that stores pins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMember {
    /// Number in the pin sets.
    pub number: MemberNo,
    /// Peer ID.
    pub peer: PeerId,
    /// Whether the peer and its IPFS node respond.
    pub is_live: bool,
}

/// Numbers of pins of one member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemberPins {
    /// Pins that the member should hold.
    pub allocated: u64,
    /// Pins that the member still has to fetch, except failing ones.
    pub queued: u64,
    /// Pins whose last attempt failed.
    pub failing: u64,
    /// Unavailable pins that the member may hold.
    pub unavailable: u64,
}

/// Numbers of pins by class and by member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// Classes of all pins.
    pub classes: PinClasses,
    /// Replicated pins with fewer live replicas than at their placement.
    pub lacking: u64,
    /// Pins without a complete replica that a peer failed to fetch.
    pub unfetchable: u64,
    /// Pins with too few replicas whose missing replica a peer failed to fetch.
    pub stuck: u64,
    /// Lost pins that a peer failed to fetch again.
    pub lost_failing: u64,
    /// Pins of the current members.
    pub members: BTreeMap<PeerId, MemberPins>,
}

/// Replica index. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ReplicaIndex(Arc<Mutex<Index>>);

#[derive(Debug, Default)]
struct Index {
    blocks: BTreeMap<u64, Block>,
    /// Pins with fewer copies than their maximum, by their number of copies.
    below_maximum: BTreeMap<u32, RoaringTreemap>,
    /// Sum of all blocks, as soon as each of them was counted.
    counts: Option<Arc<ReplicaCounts>>,
}

/// 65,536 consecutive pin numbers.
#[derive(Debug, Default)]
struct Block {
    /// Number of changes of the pins.
    revision: u64,
    /// Live pins by their minimum number of replicas.
    by_minimum: BTreeMap<u32, RoaringBitmap>,
    /// Live lists of shards.
    shard_lists: RoaringBitmap,
    /// Live pins with a known size.
    sized: RoaringBitmap,
    /// Pins that may come from a backup or the trash, until they have their replicas.
    restored: RoaringBitmap,
    /// Pins that are not new: they were restored, had their replicas, or have lost a holder.
    settled: RoaringBitmap,
    count: Option<(CountInput, BlockCount)>,
}

impl Block {
    fn sharded(&self) -> RoaringBitmap {
        self.by_minimum.get(&0).cloned().unwrap_or_default() | &self.shard_lists
    }
}

/// Versions of the data from which a block was counted.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CountInput {
    revision: u64,
    members: Arc<ReplicaMembers>,
    tables: Vec<TableVersion>,
}

/// Version of a block in the status table of a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct TableVersion {
    incarnation: Incarnation,
    boot: Boot,
    /// Whether the table contains the status of the pins.
    is_known: bool,
    generation: u64,
}

impl ReplicaIndex {
    /// Returns the classes of all pins, or `None` until the first count is complete.
    #[must_use]
    pub fn classes(&self) -> Option<PinClasses> {
        self.counts().map(|counts| counts.classes)
    }

    /// Returns the classes and the numbers of each member, or `None` until the first count is
    /// complete.
    #[must_use]
    pub fn counts(&self) -> Option<Arc<ReplicaCounts>> {
        self.0.lock().counts.clone()
    }

    /// Returns at most `limit` pins of a class in ascending order, starting with the number `from`.
    #[deprecated(note = "use Cluster::selected_allocations")]
    #[must_use]
    pub fn pins_in_class(&self, class: ReplicaClass, from: PinSeq, limit: usize) -> Vec<PinSeq> {
        self.pins(from, limit, &|count| &count.classes[class as usize])
    }

    /// Returns at most `limit` failing pins in ascending order, starting with the number `from`.
    #[must_use]
    pub fn failing_pins(&self, from: PinSeq, limit: usize) -> Vec<PinSeq> {
        self.pins(from, limit, &|count| &count.failing)
    }

    /// Returns at most `limit` lost pins in ascending order, starting with the number `from`.
    pub(crate) fn lost_pins(&self, from: PinSeq, limit: usize) -> Vec<PinSeq> {
        self.pins(from, limit, &|count| &count.lost)
    }

    /// Returns the pins without a reported copy whose content the cluster has received before.
    pub(crate) fn unconfirmed_pins(&self) -> RoaringTreemap {
        self.collect(|block| Some(block.count.as_ref()?.1.unconfirmed.clone()))
    }

    /// Returns the restored pins for which the holders have reported neither a copy nor a failure.
    pub(crate) fn unconfirmed_restores(&self) -> RoaringTreemap {
        self.collect(|block| {
            let (_, count) = block.count.as_ref()?;
            Some((&block.restored & &count.without_copy) - &count.failing)
        })
    }

    /// Returns the readable pins with too few replicas, except for new ones that the holders still fetch.
    pub(crate) fn pins_below_minimum(&self) -> RoaringTreemap {
        self.collect(|block| Some(&block.settled & &block.count.as_ref()?.1.below_minimum))
    }

    /// Returns the pins below their minimum that have a holder which is not live.
    pub(crate) fn pins_missing_a_holder(&self) -> RoaringTreemap {
        self.collect(|block| {
            let (_, count) = block.count.as_ref()?;
            Some(&count.below_minimum & &count.of_absent)
        })
    }

    /// Remembers the restored ones among changed pins.
    pub(crate) fn mark_restored(
        &self,
        pins: &[(PinSeq, Option<Replicas>)],
        is_restored: impl Fn(PinSeq) -> bool,
    ) {
        let blocks = &mut self.0.lock().blocks;
        for (seq, pin) in pins {
            let (segment, low) = seq.segment_and_offset();
            let block = blocks.entry(segment).or_default();
            for marked in [&mut block.restored, &mut block.settled] {
                if pin.is_none() {
                    marked.remove(low);
                } else if is_restored(*seq) {
                    marked.insert(low);
                }
            }
        }
    }

    /// Returns whether a pin had a replica, and had none at the last count.
    pub(crate) fn is_lost(&self, seq: PinSeq) -> bool {
        self.lost_pins(seq, 1) == [seq]
    }

    /// Returns at most `limit` pins with a replica that [`PinSet::HadCopy`] lacks, starting with the
    /// number `from`.
    pub(crate) fn unrecorded_pins(&self, from: PinSeq, limit: usize) -> Vec<PinSeq> {
        self.pins(from, limit, &|count| &count.unrecorded)
    }

    fn pins(
        &self,
        from: PinSeq,
        limit: usize,
        select: &dyn Fn(&BlockCount) -> &RoaringBitmap,
    ) -> Vec<PinSeq> {
        let index = self.0.lock();
        let (first, first_low) = from.segment_and_offset();
        let mut found = Vec::new();
        for (&segment, block) in index.blocks.range(first..) {
            let low = if segment == first { first_low } else { 0 };
            let missing = limit - found.len();
            if let Some((_, count)) = &block.count {
                let lows = select(count).range(low..).take(missing);
                found.extend(lows.map(|low| PinSeq::from_segment(segment, low)));
            }
            if found.len() >= limit {
                break;
            }
        }
        found
    }

    /// Returns the positions of the pins of a class in a segment of 65,536 numbers.
    #[must_use]
    pub fn class_in_segment(&self, class: ReplicaClass, segment: u64) -> RoaringBitmap {
        self.in_segment(segment, |count| &count.classes[class as usize])
    }

    /// Returns the positions of the pins in a segment whose last attempt failed on one of their
    /// peers.
    #[deprecated(note = "use failing_pins")]
    #[must_use]
    pub fn failing_in_segment(&self, segment: u64) -> RoaringBitmap {
        self.in_segment(segment, |count| &count.failing)
    }

    fn in_segment(
        &self,
        segment: u64,
        select: impl FnOnce(&BlockCount) -> &RoaringBitmap,
    ) -> RoaringBitmap {
        let index = self.0.lock();
        let count = index.blocks.get(&segment).and_then(|b| b.count.as_ref());
        count
            .map(|(_, count)| select(count).clone())
            .unwrap_or_default()
    }

    /// Returns the class of a pin, or `None` if the pin was not counted yet.
    #[must_use]
    pub fn class_of(&self, seq: PinSeq) -> Option<ReplicaClass> {
        let (segment, low) = seq.segment_and_offset();
        let index = self.0.lock();
        let (_, count) = index.blocks.get(&segment)?.count.as_ref()?;
        let mut classes = ReplicaClass::ALL.into_iter();
        classes.find(|class| count.classes[*class as usize].contains(low))
    }

    /// Returns the pins of a segment by the number of live replicas that they need in a cluster with
    /// this number of members. Pins of the last seconds can be missing.
    pub(crate) fn pins_by_minimum(
        &self,
        segment: u64,
        members: usize,
    ) -> Vec<(u32, RoaringBitmap)> {
        let index = self.0.lock();
        let pins = index.blocks.get(&segment).map(|block| &block.by_minimum);
        let pins = pins.into_iter().flatten().map(|(of, pins)| match *of {
            EVERYWHERE => (everywhere_min(members), pins.clone()),
            minimum => (minimum, pins.clone()),
        });
        pins.collect()
    }

    /// Removes all pins, before a scan adds them again.
    pub(crate) fn clear(&self) {
        *self.0.lock() = Index::default();
    }

    /// Returns the pins that may grow in a cluster with this number of stores, the fewest copies first.
    pub(crate) fn growable_pins(&self, stores: usize) -> Vec<RoaringTreemap> {
        let index = self.0.lock();
        let groups = index
            .below_maximum
            .iter()
            .filter(|(copies, _)| (**copies as usize) < stores);
        groups.map(|(_, pins)| pins.clone()).collect()
    }

    /// Returns the pins that one holder fails to fetch, and another one may have.
    pub(crate) fn failing_pins_with_copy(&self) -> RoaringTreemap {
        self.collect(|block| {
            let (_, count) = block.count.as_ref()?;
            Some(&count.failing - &count.without_copy - &count.lost)
        })
    }

    /// Returns the failing pins of the first kind that has any: without a copy, below their minimum, others, and lost ones.
    pub(crate) fn worst_failing_pins(&self) -> RoaringTreemap {
        let kinds: [fn(&BlockCount) -> RoaringBitmap; 4] = [
            |count| &count.failing & &count.without_copy,
            |count| count.stuck.clone(),
            |count| &count.failing - &count.lost,
            |count| count.failing.clone(),
        ];
        let mut pins = kinds
            .iter()
            .map(|kind| self.collect(|block| Some(kind(&block.count.as_ref()?.1))));
        pins.find(|pins| !pins.is_empty()).unwrap_or_default()
    }

    /// Returns the pins that no peer stores.
    pub(crate) fn sharded_roots(&self) -> RoaringTreemap {
        self.collect(|block| block.by_minimum.get(&0).cloned())
    }

    /// Returns the positions in a segment of the pins whose class depends on shards: the roots and the lists.
    pub(crate) fn sharded_in_segment(&self, segment: u64) -> RoaringBitmap {
        let index = self.0.lock();
        index
            .blocks
            .get(&segment)
            .map(Block::sharded)
            .unwrap_or_default()
    }

    fn collect(&self, select: impl Fn(&Block) -> Option<RoaringBitmap>) -> RoaringTreemap {
        let mut pins = RoaringTreemap::new();
        for (segment, block) in &self.0.lock().blocks {
            pins.extend(
                select(block)
                    .into_iter()
                    .flatten()
                    .map(|low| PinSeq::from_segment(*segment, low).0),
            );
        }
        pins
    }

    /// Records changed pins. `None` stands for a removed pin.
    pub(crate) fn record(&self, pins: &[(PinSeq, Option<Replicas>)]) {
        self.update(
            pins.iter()
                .map(|(seq, pin)| (*seq, pin.map(|pin| (pin.holders, pin.has_size)))),
        );
        let Index {
            blocks,
            below_maximum: groups,
            ..
        } = &mut *self.0.lock();
        for (seq, pin) in pins {
            let (segment, low) = seq.segment_and_offset();
            let lists = &mut blocks.entry(segment).or_default().shard_lists;
            match pin.is_some_and(|pin| pin.is_shard_list) {
                true => lists.insert(low),
                false => lists.remove(low),
            };
            groups.retain(|_, pins| !pins.remove(seq.0) || !pins.is_empty());
            if let Some(pin) = pin
                && matches!(pin.holders, Holders::Allocated { max, .. } if pin.target_copies < max)
            {
                groups.entry(pin.target_copies).or_default().insert(seq.0);
            }
        }
    }

    /// Records the holders of changed pins, and whether their size is known. `None` stands for a
    /// removed pin.
    pub(crate) fn update(&self, pins: impl IntoIterator<Item = (PinSeq, Option<(Holders, bool)>)>) {
        let mut index = self.0.lock();
        for (seq, pin) in pins {
            let (segment, low) = seq.segment_and_offset();
            let block = index.blocks.entry(segment).or_default();
            block.revision += 1;
            match pin.is_some_and(|(_, has_size)| has_size) {
                true => block.sized.insert(low),
                false => block.sized.remove(low),
            };
            let minimum = pin.map(|(holders, _)| match holders {
                Holders::NoPeer => 0,
                Holders::Everywhere => EVERYWHERE,
                Holders::Allocated { min, .. } => min,
            });
            block.by_minimum.retain(|of, pins| {
                if Some(*of) != minimum {
                    pins.remove(low);
                }
                !pins.is_empty()
            });
            if let Some(minimum) = minimum {
                block.by_minimum.entry(minimum).or_default().insert(low);
            }
        }
    }

    /// Returns the number of blocks.
    pub(crate) fn block_count(&self) -> usize {
        self.0.lock().blocks.len()
    }

    /// Returns the blocks that changed since their last count.
    pub(crate) fn outdated_blocks(
        &self,
        tables: &StatusTables,
        members: &Arc<ReplicaMembers>,
    ) -> Vec<u64> {
        // A copy, because the locks of the index and of the tables must not be held together.
        let inputs: Vec<(u64, Option<CountInput>)> = {
            let index = self.0.lock();
            let current = |block: &Block| {
                let (input, count) = block.count.as_ref()?;
                // The feed of changes does not report recorded copies.
                let is_current = input.revision == block.revision && count.unrecorded.is_empty();
                is_current.then(|| input.clone())
            };
            let blocks = index.blocks.iter();
            blocks
                .map(|(segment, block)| (*segment, current(block)))
                .collect()
        };
        let is_outdated = |segment: u64, input: &Option<CountInput>| {
            input.as_ref().is_none_or(|input| {
                input.members != *members
                    || input.tables != table_versions(tables, members, segment)
            })
        };
        let outdated = inputs
            .iter()
            .filter(|(segment, input)| is_outdated(*segment, input));
        outdated.map(|(segment, _)| *segment).collect()
    }

    /// Counts a block and stores the result.
    pub(crate) fn count_block(
        &self,
        state: &dyn StateRead,
        tables: &StatusTables,
        members: &Arc<ReplicaMembers>,
        segment: u64,
    ) -> Result<(), StoreError> {
        // A change during the count makes the result outdated, because the versions are older.
        let input = CountInput {
            revision: self.revision(segment),
            members: members.clone(),
            tables: table_versions(tables, members, segment),
        };
        let had_copy = state.set_segment(PinSet::HadCopy, segment)?;
        let count = self.classify_block(state, tables, members, segment)?;
        if let Some(block) = self.0.lock().blocks.get_mut(&segment) {
            block.settled |= &count.classes[ReplicaClass::Replicated as usize];
            block.settled |= &count.classes[ReplicaClass::UnderReplicated as usize];
            block.restored -= had_copy;
            block.restored -= &count.classes[ReplicaClass::Replicated as usize];
            block.count = Some((input, count));
        }
        Ok(())
    }

    fn revision(&self, segment: u64) -> u64 {
        let index = self.0.lock();
        index.blocks.get(&segment).map_or(0, |block| block.revision)
    }

    fn classify_block(
        &self,
        state: &dyn StateRead,
        tables: &StatusTables,
        members: &ReplicaMembers,
        segment: u64,
    ) -> Result<BlockCount, StoreError> {
        let mut history = History {
            had_copy: state.set_segment(PinSet::HadCopy, segment)?,
            ..History::default()
        };
        let mut by_minimum = BTreeMap::new();
        let (mut was_held, mut held) = (BTreeMap::new(), BTreeMap::new());
        if let Some(block) = self.0.lock().blocks.get(&segment) {
            by_minimum.clone_from(&block.by_minimum);
            history.sized.clone_from(&block.sized);
            if let Some((_, count)) = &block.count {
                history.was_lost.clone_from(&count.lost);
                was_held.clone_from(&count.held);
            }
        }
        let everywhere = state.set_segment(PinSet::Everywhere, segment)?;
        let mut blocks = Vec::with_capacity(members.present.len());
        for member in &members.present {
            let allocated = state.set_segment(PinSet::Allocated(member.number), segment)?;
            blocks.push(tables.read(|view| {
                let table = view.table(&member.peer);
                let phases = table.map(|table| table.phases());
                let in_phase = |phase| {
                    let pins = phases.map(|phases| phases.pins_in_phase(phase, segment));
                    pins.unwrap_or_default()
                };
                let failing = phases.map(|phases| phases.failing_pins(segment));
                let (pinned, failing) = (in_phase(PinPhase::Pinned), failing.unwrap_or_default());
                let key = (member.number, table.map(|table| table.id().boot));
                let earlier: RoaringBitmap = was_held.remove(&key).unwrap_or_default();
                let requeued = (in_phase(PinPhase::PinQueued) - &failing) & earlier;
                held.insert(key, &pinned | &requeued);
                MemberBlock {
                    is_live: member.is_live,
                    is_known: view.as_of(&member.peer) > Rev(0),
                    allocated: allocated | &everywhere,
                    pinned,
                    requeued,
                    fetching: in_phase(PinPhase::Pinning),
                    damaged: in_phase(PinPhase::UnexpectedlyUnpinned),
                    failing,
                }
            }));
        }
        let mut of_removed = RoaringBitmap::new();
        for number in &members.removed {
            of_removed |= state.set_segment(PinSet::Allocated(*number), segment)?;
        }
        // The index lags behind the state. There, a removed pin has no holders, and would thus count as lost.
        let allocated = blocks.iter().map(|block| &block.allocated);
        for low in allocated.fold(&history.sized - &of_removed, |rest, pins| rest - pins) {
            if live_pins(state, &[PinSeq::from_segment(segment, low)])?.is_empty() {
                history.sized.remove(low);
            }
        }
        let mut count = classify(&by_minimum, &blocks, &of_removed, &history);
        let changed = state.set_segment(PinSet::WrongCopyCount, segment)?;
        let lacking = pins_with_fewer_replicas(&blocks, of_removed, &changed) - everywhere;
        count.lacking = lacking.intersection_len(&count.classes[ReplicaClass::Replicated as usize]);
        count.held = held;
        count.sharded = (self.sharded_in_segment(segment))
            .intersection_len(&count.classes[ReplicaClass::Replicated as usize]);
        Ok(count)
    }

    /// Publishes the sum of all blocks. Does nothing if a block was not counted yet.
    pub(crate) fn publish_counts(&self, members: &ReplicaMembers, now: Timestamp) {
        let mut index = self.0.lock();
        let mut sum = ReplicaCounts::default();
        let mut of_members = vec![MemberPins::default(); members.present.len()];
        for block in index.blocks.values() {
            let Some((_, count)) = &block.count else {
                return;
            };
            count.add_to(&mut sum.classes, &mut of_members);
            sum.lacking += count.lacking;
            sum.unfetchable += count.failing.intersection_len(&count.without_copy);
            sum.stuck += count.stuck.len();
            sum.lost_failing += count.failing.intersection_len(&count.lost);
        }
        sum.classes.counted_at = Time::from(now);
        let peers = members.present.iter().map(|member| member.peer.clone());
        sum.members = peers.zip(of_members).collect();
        index.counts = Some(Arc::new(sum));
    }

    /// Returns the numbers of all blocks.
    pub(crate) fn segments(&self) -> Vec<u64> {
        self.0.lock().blocks.keys().copied().collect()
    }

    /// Returns the classes that the pins of a block would have with other members, such as after a
    /// stop of one of them.
    pub(crate) fn classes_with(
        &self,
        state: &dyn StateRead,
        tables: &StatusTables,
        members: &ReplicaMembers,
        segment: u64,
    ) -> Result<PinClasses, StoreError> {
        let count = self.classify_block(state, tables, members, segment)?;
        Ok(count.classes())
    }
}

fn table_versions(
    tables: &StatusTables,
    members: &ReplicaMembers,
    segment: u64,
) -> Vec<TableVersion> {
    let version = |member: &ReplicaMember| {
        tables.read(|view| {
            view.table(&member.peer)
                .map_or_else(TableVersion::default, |table| TableVersion {
                    incarnation: table.id().incarnation,
                    boot: table.id().boot,
                    is_known: table.as_of() > Rev(0),
                    generation: table.phases().generation(segment),
                })
        })
    };
    members.present.iter().map(version).collect()
}
