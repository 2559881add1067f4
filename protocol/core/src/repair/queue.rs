//! Queue of the pins that need repair, the most endangered first.
//!
//! The pins of members that leave can be far more than one plan takes. [`RepairQueue::scan`] finds
//! all of them with bitmap operations and sorts them by [`Priority`]. Each plan then covers the
//! first pins of the queue.
//!
//! A pin leaves the queue when it gets new replicas. From then on, it has more allocations than
//! copies, so it is in `PinSet::WrongCopyCount` until the lost copy is released. Each plan covers
//! those pins of this set whose new replicas are complete according to the status tables. It also
//! covers a page of the whole set, and a page of the pins for which no peer was available.

use std::collections::BTreeSet;

use roaring::RoaringBitmap;

use super::{MemberHealth, RepairPlan, rule_check::RuleCheck, seq_set::SeqSet};
use crate::{
    id::{MemberNo, PinSeq},
    limits::PAGE_MAX,
    pin::Pin,
    placement::Candidates,
    state::{
        Member, PinSet, StateHeader, StateRead, StoreError,
        query::{self, RemovedMember, StoredPin},
    },
};

/// Maximum number of queued pins in a selection.
const QUEUED_PINS_MAX: usize = 1024;
/// Maximum number of pins with complete replicas in a selection.
const COMPLETE_PINS_MAX: usize = 512;
/// Maximum number of pins on each of the other pages of a selection.
const PAGE_PINS_MAX: usize = 256;

/// Members whose pins need repair, and members whose copies count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairSets {
    /// Members that were removed, or that are down for longer than the grace period.
    lost: BTreeSet<MemberNo>,
    /// Removed members. `lost` includes them.
    removed: BTreeSet<MemberNo>,
    /// Members whose pins move to other members.
    draining: BTreeSet<MemberNo>,
    /// Members that are up, or that count as up.
    live: BTreeSet<MemberNo>,
}

impl RepairSets {
    /// Returns the sets for these members. `health` contains the same members in the same order.
    #[must_use]
    pub fn new(
        members: &[Member],
        health: &[MemberHealth],
        grace_ms: u64,
        removed: &[RemovedMember],
    ) -> Self {
        let removed = removed.iter().filter(|member| member.pins_to_replace > 0);
        let removed: BTreeSet<MemberNo> = removed.map(|member| member.number).collect();
        let mut sets = Self {
            lost: removed.clone(),
            removed,
            ..Self::default()
        };
        for (member, health) in members.iter().zip(health) {
            match health.down_for_ms {
                None => _ = sets.live.insert(member.number),
                Some(ms) if ms >= grace_ms => _ = sets.lost.insert(member.number),
                Some(_) => {}
            }
            if health.draining {
                sets.draining.insert(member.number);
            }
        }
        sets
    }

    /// Returns whether pins have to leave a member.
    #[must_use]
    pub fn has_leaving_members(&self) -> bool {
        !self.lost.is_empty() || !self.draining.is_empty()
    }
}

/// Order in which pins get new replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Priority {
    /// A copy is lost, and one copy is left.
    OneCopy,
    /// All copies are lost. Other IPFS nodes may still have the content.
    NoCopy,
    /// A copy is lost, and several copies are left.
    SeveralCopies,
    /// All copies exist, and one of them is on a draining member.
    Draining,
}

const PRIORITIES: usize = 4;

/// Pins that need repair.
#[derive(Debug, Clone, Default)]
pub struct RepairQueue {
    /// Pins without enough allocations, by [`Priority`].
    queued: [SeqSet; PRIORITIES],
    /// Pins that have other allocations than copies, and at most one copy on a live member.
    changed_at_risk: SeqSet,
    /// Pins that have other allocations than copies, and that all their live members store.
    complete: SeqSet,
    /// Pins without an available peer for their missing copies.
    unplaceable: SeqSet,
    /// Pins whose allocations break their rules.
    misplaced: SeqSet,
    rule_check: RuleCheck,
    /// Starts of the next pages.
    next_misplaced: PinSeq,
    next_changed_at_risk: PinSeq,
    next_changed: PinSeq,
    next_unplaceable: PinSeq,
}

/// Pins for one plan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// The pins, each once.
    pub pins: Vec<Pin>,
    /// Numbers of all selected pins, including pins that no longer exist.
    seqs: BTreeSet<PinSeq>,
    /// Pins with an allocation to a removed member, as [`plan`](super::plan) needs them.
    pub of_removed_members: BTreeSet<PinSeq>,
}

/// Number of pins, with an example.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PinSample {
    /// Number of pins.
    pub count: u64,
    /// First of these pins.
    pub example: Option<PinSeq>,
}

impl PinSample {
    fn add(&mut self, segment: u64, pins: &RoaringBitmap) {
        self.count += pins.len();
        let first = pins
            .min()
            .map(|offset| PinSeq::from_segment(segment, offset));
        self.example = self.example.or(first);
    }
}

/// Function that returns the pins in a segment that a member stores, according to its status table.
pub type StoredPins<'a> = &'a dyn Fn(MemberNo, u64) -> RoaringBitmap;

impl RepairQueue {
    /// Finds all pins that need repair. Reads only bitmaps.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn scan(
        &mut self,
        state: &dyn StateRead,
        sets: &RepairSets,
        stored: StoredPins<'_>,
    ) -> Result<(), StoreError> {
        let leaving = sets.lost.union(&sets.draining).copied();
        let mut found = Self {
            next_changed_at_risk: self.next_changed_at_risk,
            next_changed: self.next_changed,
            next_unplaceable: self.next_unplaceable,
            next_misplaced: self.next_misplaced,
            misplaced: self.misplaced.clone(),
            rule_check: self.rule_check.clone(),
            ..Self::default()
        };
        let affected = leaving.map(PinSet::Allocated);
        let mut affected = segments(state, affected.chain([PinSet::WrongCopyCount]))?;
        affected.extend(self.misplaced.segments().map(|(segment, _)| segment));
        for segment in affected {
            found.scan_segment(state, sets, segment, stored, &self.unplaceable)?;
        }
        *self = found;
        Ok(())
    }

    /// Continues the search for pins that break their rules after a change of tags or of owners.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn check_rules(
        &mut self,
        state: &dyn StateRead,
        candidates: &Candidates,
    ) -> Result<(), StoreError> {
        self.rule_check
            .advance(state, candidates, &mut self.misplaced)?;
        // A new walk starts with the next call, after the writes that used the old tags.
        self.rule_check
            .observe(candidates, StateHeader::load(state)?.rev);
        Ok(())
    }

    fn scan_segment(
        &mut self,
        state: &dyn StateRead,
        sets: &RepairSets,
        segment: u64,
        stored: StoredPins<'_>,
        unplaceable: &SeqSet,
    ) -> Result<(), StoreError> {
        let allocated = |members: &BTreeSet<MemberNo>| {
            let mut pins = RoaringBitmap::new();
            for member in members {
                pins |= state.set_segment(PinSet::Allocated(*member), segment)?;
            }
            Ok::<_, StoreError>(pins)
        };
        let (lost, draining) = (allocated(&sets.lost)?, allocated(&sets.draining)?);
        let changed = state.set_segment(PinSet::WrongCopyCount, segment)?;
        // Pins with at least one and at least two copies on live members.
        let (mut once, mut twice) = (RoaringBitmap::new(), RoaringBitmap::new());
        let mut complete = changed.clone();
        if !lost.is_empty() || !changed.is_empty() {
            for member in &sets.live {
                let held = state.set_segment(PinSet::Allocated(*member), segment)?;
                if !changed.is_empty() && !sets.draining.contains(member) {
                    complete -= &held - &stored(*member, segment);
                }
                twice |= &once & &held;
                once |= held;
            }
        }
        self.complete.set_segment(segment, complete);
        self.changed_at_risk
            .set_segment(segment, (&changed & &lost) - &twice);
        if let Some(known) = unplaceable.segment(segment) {
            let misplaced = self.misplaced.segment(segment).cloned().unwrap_or_default();
            let affected = misplaced | &lost | &draining | &changed;
            self.unplaceable.set_segment(segment, known & &affected);
        }
        let known = self.unplaceable.segment(segment);
        let known = known.cloned().unwrap_or_default();
        let unchanged = &lost - &changed - &known;
        let draining = draining - lost - changed - known;
        let mut put = |priority: Priority, pins| {
            self.queued[priority as usize].set_segment(segment, pins);
        };
        put(Priority::OneCopy, (&unchanged & &once) - &twice);
        put(Priority::NoCopy, &unchanged - &once);
        put(Priority::SeveralCopies, unchanged & twice);
        put(Priority::Draining, draining);
        Ok(())
    }

    /// Returns whether the plans since the last scan have covered all queued pins.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queued.iter().all(SeqSet::is_empty) && self.complete.is_empty()
    }

    /// Returns the number of pins without an available peer for their missing copies.
    #[must_use]
    pub fn unplaceable(&self) -> u64 {
        self.unplaceable.len()
    }

    /// Returns the first of these pins.
    #[doc(hidden)]
    #[must_use]
    pub fn first_unplaceable(&self, limit: usize) -> Vec<PinSeq> {
        self.unplaceable.page(PinSeq(0), limit)
    }

    /// Returns the pins without an available peer for their missing copies: those of each member,
    /// and those that none of the members stores.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn unplaceable_by_member(
        &self,
        state: &dyn StateRead,
        members: &[MemberNo],
    ) -> Result<(Vec<PinSample>, PinSample), StoreError> {
        let (mut samples, mut others) = (
            vec![PinSample::default(); members.len()],
            PinSample::default(),
        );
        for (segment, pins) in self.unplaceable.segments() {
            let mut rest = pins.clone();
            for (member, sample) in members.iter().zip(&mut samples) {
                let allocated = state.set_segment(PinSet::Allocated(*member), segment)?;
                sample.add(segment, &(pins & &allocated));
                rest -= allocated;
            }
            others.add(segment, &rest);
        }
        Ok((samples, others))
    }

    /// Selects the pins for the next plan. While the guard pauses the repair, the selection
    /// contains only pins with a single copy, and pins that already have new replicas.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn select(
        &mut self,
        state: &dyn StateRead,
        sets: &RepairSets,
        is_paused: bool,
    ) -> Result<Selection, StoreError> {
        let priorities = if is_paused { 1 } else { PRIORITIES };
        let mut seqs = BTreeSet::new();
        for queued in &self.queued[..priorities] {
            let missing = QUEUED_PINS_MAX - seqs.len();
            seqs.extend(queued.page(PinSeq(0), missing));
        }
        seqs.extend(self.complete.page(PinSeq(0), COMPLETE_PINS_MAX));
        seqs.extend(next_page(
            &self.changed_at_risk,
            &mut self.next_changed_at_risk,
        ));
        seqs.extend(next_page(&self.unplaceable, &mut self.next_unplaceable));
        seqs.extend(next_page(&self.misplaced, &mut self.next_misplaced));
        let changed = query::seqs(
            state,
            PinSet::WrongCopyCount,
            self.next_changed,
            PAGE_PINS_MAX,
        )?;
        self.next_changed = changed.next.unwrap_or_default();
        seqs.extend(changed.items);

        let ordered: Vec<PinSeq> = seqs.iter().copied().collect();
        let pins = query::pins_or_tombstones(state, &ordered)?.into_iter();
        Ok(Selection {
            pins: pins.filter_map(StoredPin::live).collect(),
            of_removed_members: allocated_pins(state, &sets.removed, &seqs)?,
            seqs,
        })
    }

    /// Updates the queue after a plan for the selected pins. Pins that wait for budget or for the
    /// end of a pause stay in the queue.
    pub fn record(&mut self, selection: &Selection, plan: &RepairPlan) {
        let waiting: BTreeSet<PinSeq> = plan.deferred.iter().map(|(seq, _)| *seq).collect();
        for seq in selection.seqs.difference(&waiting) {
            self.unplaceable.remove(*seq);
            self.complete.remove(*seq);
            self.misplaced.remove(*seq);
            for queued in &mut self.queued {
                queued.remove(*seq);
            }
        }
        for seq in &plan.misplaced {
            self.misplaced.insert(*seq);
        }
        for (seq, _) in &plan.unplaceable {
            self.unplaceable.insert(*seq);
        }
    }
}

/// Returns the next pins of a set. After the last pin, the next page starts from the beginning.
fn next_page(set: &SeqSet, next: &mut PinSeq) -> Vec<PinSeq> {
    let page = set.page(*next, PAGE_PINS_MAX);
    let last = page.last().filter(|_| page.len() == PAGE_PINS_MAX);
    *next = last.map_or(PinSeq(0), |last| last.next());
    page
}

/// Returns the segments that are not empty in at least one set.
pub(super) fn segments(
    state: &dyn StateRead,
    sets: impl Iterator<Item = PinSet>,
) -> Result<BTreeSet<u64>, StoreError> {
    let mut found = BTreeSet::new();
    for set in sets {
        let mut from = Some(0);
        while let Some(first) = from {
            let page = state.set_segments(set, first, PAGE_MAX)?;
            let last = page.last().filter(|_| page.len() == PAGE_MAX);
            from = last.and_then(|last| last.checked_add(1));
            found.extend(page);
        }
    }
    Ok(found)
}

/// Returns those of the pins that have an allocation to one of the members.
fn allocated_pins(
    state: &dyn StateRead,
    members: &BTreeSet<MemberNo>,
    seqs: &BTreeSet<PinSeq>,
) -> Result<BTreeSet<PinSeq>, StoreError> {
    let mut found = BTreeSet::new();
    for member in members {
        let mut loaded: Option<(u64, RoaringBitmap)> = None;
        for seq in seqs {
            let (segment, offset) = seq.segment_and_offset();
            let pins = match loaded.take() {
                Some((known, pins)) if known == segment => pins,
                _ => state.set_segment(PinSet::Allocated(*member), segment)?,
            };
            if pins.contains(offset) {
                found.insert(*seq);
            }
            loaded = Some((segment, pins));
        }
    }
    Ok(found)
}
