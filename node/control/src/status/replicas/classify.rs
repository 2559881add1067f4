//! Determines the classes of the 65,536 pins of a block.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::{
    api::{overview::PinClasses, tally::Evidence, time::Time},
    id::{Boot, MemberNo},
};
use roaring::RoaringBitmap;

use super::{EVERYWHERE, MemberPins, everywhere_min};

/// Numbers of copies of the pins in a block. Index n has the pins with more than n copies.
#[derive(Debug, Default)]
pub(crate) struct CopyCounts(Vec<RoaringBitmap>);

impl CopyCounts {
    /// Adds the copies of one member.
    pub(crate) fn add(&mut self, mut added: RoaringBitmap) {
        for pins in &mut self.0 {
            let more = &*pins & &added;
            *pins |= added;
            added = more;
        }
        if !added.is_empty() {
            self.0.push(added);
        }
    }

    /// Returns those of the pins that have this number of copies, or more.
    pub(crate) fn with_at_least(&self, copies: u32, pins: &RoaringBitmap) -> RoaringBitmap {
        let Some(index) = copies.checked_sub(1) else {
            return pins.clone();
        };
        self.0
            .get(index as usize)
            .map(|enough| pins & enough)
            .unwrap_or_default()
    }
}

/// Pins of a member in a block.
#[derive(Debug, Clone, Default)]
pub(super) struct MemberBlock {
    pub(super) is_live: bool,
    /// Whether the status of the pins is known.
    pub(super) is_known: bool,
    pub(super) allocated: RoaringBitmap,
    pub(super) pinned: RoaringBitmap,
    /// Pins that the member had, and has queued again after a change.
    pub(super) requeued: RoaringBitmap,
    pub(super) fetching: RoaringBitmap,
    /// Pins that the IPFS node had and lost.
    pub(super) damaged: RoaringBitmap,
    pub(super) failing: RoaringBitmap,
}

impl MemberBlock {
    /// Returns the pins that the member has, or may have because their status is unknown.
    fn possible_replicas(&self) -> RoaringBitmap {
        match self.is_known {
            true => &self.allocated & &self.pinned,
            false => self.allocated.clone(),
        }
    }

    /// Returns the missing pins whose last attempt failed.
    fn failed(&self) -> RoaringBitmap {
        (&self.allocated - &self.pinned) & &self.failing
    }

    fn count(&self, unavailable: &RoaringBitmap) -> MemberPins {
        let failing = self.failed().len();
        MemberPins {
            allocated: self.allocated.len(),
            queued: (&self.allocated - &self.pinned).len() - failing,
            failing,
            unavailable: match self.is_live {
                true => 0,
                false => self.possible_replicas().intersection_len(unavailable),
            },
        }
    }
}

/// Result for a block.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct BlockCount {
    /// Pins of each class, in the order of `ReplicaClass::ALL`.
    pub(super) classes: [RoaringBitmap; 4],
    pub(super) failing: RoaringBitmap,
    /// Pending pins without a complete replica on any member.
    pub(super) without_copy: RoaringBitmap,
    /// Pins without a replica whose content the cluster has received before.
    pub(super) unconfirmed: RoaringBitmap,
    /// Pins with a live replica, but certainly fewer than their minimum.
    pub(super) below_minimum: RoaringBitmap,
    /// Pins of members that are not live.
    pub(super) of_absent: RoaringBitmap,
    /// Unavailable pins that had a replica, and have none on any member.
    pub(super) lost: RoaringBitmap,
    /// Pins with a replica that the state does not know.
    pub(super) unrecorded: RoaringBitmap,
    /// Failing pins with a live replica, but fewer than their minimum.
    pub(super) stuck: RoaringBitmap,
    /// Number of replicated pins with fewer live replicas than at their placement.
    pub(super) lacking: u64,
    /// Number of the replicated roots and lists of shards. That says nothing about their content, so the numbers leave them out.
    pub(super) sharded: u64,
    pub(super) members: Vec<MemberPins>,
    /// Pinned and requeued pins of each member since its start.
    pub(super) held: BTreeMap<(MemberNo, Option<Boot>), RoaringBitmap>,
}

/// Evidence that the pins of a block had a copy.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Pins of which a member has reported a complete copy.
    pub(super) had_copy: RoaringBitmap,
    /// Pins with a known size. The IPFS nodes may still be pinning their upload.
    pub(super) sized: RoaringBitmap,
    /// Lost pins of the previous count.
    pub(super) was_lost: RoaringBitmap,
}

impl History {
    /// Returns the pins that have lost their last copy, among some pins without a known copy.
    ///
    /// Each change of a pin queues it again on its holders, so a queued pin may still be complete.
    fn lost(&self, without_copy: &RoaringBitmap, members: &[MemberBlock]) -> RoaringBitmap {
        let mut lost = (&self.had_copy | &self.sized) & &self.was_lost;
        let (mut fetched_again, mut failed) = (self.had_copy.clone(), self.sized.clone());
        for member in members {
            lost |= &member.allocated & &member.damaged;
            let not_failed = &member.allocated - &member.failing;
            failed -= &not_failed;
            fetched_again -= not_failed - &member.fetching;
        }
        (lost | fetched_again | failed) & without_copy
    }
}

impl BlockCount {
    pub(super) fn classes(&self) -> PinClasses {
        let [replicated, pending, under_replicated, unavailable] =
            self.classes.each_ref().map(RoaringBitmap::len);
        let replicated = replicated.saturating_sub(self.sharded);
        PinClasses {
            total: replicated + pending + under_replicated + unavailable,
            replicated,
            pending,
            without_copy: self.without_copy.len(),
            under_replicated,
            unavailable,
            lost: self.lost.len(),
            failing: self.failing.len(),
            counted_at: Time::ZERO,
        }
    }

    pub(super) fn add_to(&self, sum: &mut PinClasses, of_members: &mut [MemberPins]) {
        sum.add(&self.classes());
        for (sum, here) in of_members.iter_mut().zip(&self.members) {
            sum.allocated += here.allocated;
            sum.queued += here.queued;
            sum.failing += here.failing;
            sum.unavailable += here.unavailable;
        }
    }
}

/// Determines the classes of the pins in a block. `of_removed` contains the pins whose replicas
/// on removed members were not replaced yet.
pub(super) fn classify(
    by_minimum: &BTreeMap<u32, RoaringBitmap>,
    members: &[MemberBlock],
    of_removed: &RoaringBitmap,
    history: &History,
) -> BlockCount {
    let all = by_minimum
        .values()
        .fold(RoaringBitmap::new(), |all, pins| all | pins);
    let minimum = |of: u32| match of {
        EVERYWHERE => everywhere_min(members.len()),
        minimum => minimum,
    };
    let mut live = CopyCounts::default();
    // Pins that a member without a response may hold, pins that a live member may hold although its
    // status is unknown, and pins of members without a response.
    let [mut held_by_silent, mut uncertain, mut of_absent] = [(); 3].map(|()| RoaringBitmap::new());
    let mut unrecorded = RoaringBitmap::new();
    for member in members {
        unrecorded |= &member.allocated & &member.pinned;
        if member.is_live {
            live.add(&member.allocated & &member.pinned);
            uncertain |= match member.is_known {
                true => &member.allocated & &member.requeued,
                false => member.allocated.clone(),
            };
        } else {
            of_absent |= &member.allocated;
            held_by_silent |= member.possible_replicas();
        }
    }
    let mut replicated = RoaringBitmap::new();
    for (of, pins) in by_minimum {
        replicated |= live.with_at_least(minimum(*of), pins);
    }
    let readable = live.with_at_least(1, &all);
    let others = &all - &replicated;
    let evidence = Evidence {
        all,
        replicated,
        readable: readable.clone(),
        uncertain: uncertain.clone(),
        held_by_silent,
        lacks_holder: &of_absent | of_removed,
    };
    let [_, pending, _, unavailable] = evidence.clone().classes(RoaringBitmap::new());
    let without_copy = &pending - &readable - &uncertain;
    let lost = history.lost(&without_copy, members);
    let of_members = members.iter().map(|m| m.count(&unavailable)).collect();
    let live_members = members.iter().filter(|member| member.is_live);
    let failing = live_members.fold(RoaringBitmap::new(), |all, member| all | member.failed());
    BlockCount {
        classes: evidence.classes(lost.clone()),
        below_minimum: (&others & &readable) - &uncertain,
        of_absent,
        stuck: others & &readable & &failing,
        failing,
        unconfirmed: (&without_copy - &lost) & (&history.sized | &history.had_copy),
        without_copy: without_copy - &lost,
        lost,
        unrecorded: unrecorded - &history.had_copy,
        lacking: 0,
        sharded: 0,
        members: of_members,
        held: BTreeMap::new(),
    }
}

/// Returns the pins with fewer live replicas than at their placement. The pins in `changed` usually
/// have one allocation more than replicas, because a replacement waits for its content.
pub(super) fn pins_with_fewer_replicas(
    members: &[MemberBlock],
    of_removed: RoaringBitmap,
    changed: &RoaringBitmap,
) -> RoaringBitmap {
    let (mut once, mut twice) = (of_removed, RoaringBitmap::new());
    for member in members {
        let mut missing = member.allocated.clone();
        if member.is_live {
            missing -= &member.pinned;
        }
        twice |= &once & &missing;
        once |= missing;
    }
    (once - changed) | (twice & changed)
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::{
        api::tally::{CopyState, Holder, Tally},
        pin::Holders,
    };
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    fn any_holder() -> impl Strategy<Value = Holder> {
        use CopyState::{Failed, Fetching, Queued, Unknown, Whole};
        let copy = select(vec![Whole, Queued, Fetching, Failed, Unknown]);
        (any::<bool>(), copy).prop_map(|(is_up, copy)| Holder { is_up, copy })
    }

    proptest! {
        #[test]
        fn bitmaps_agree_with_tally_of_one_pin(
            holders in vec(any_holder(), 1..5),
            min in 0..5_u32,
            has_lost_holder: bool,
            had_copy: bool,
        ) {
            let pin_if = |is: bool| RoaringBitmap::from_iter(is.then_some(7));
            let (rule, key) = match min {
                0 => (Holders::Everywhere, EVERYWHERE),
                _ => (Holders::Allocated { min, max: 4 }, min),
            };
            let members = Vec::from_iter(holders.iter().map(|holder| MemberBlock {
                is_live: holder.is_up,
                is_known: holder.copy != CopyState::Unknown,
                allocated: pin_if(true),
                pinned: pin_if(holder.copy == CopyState::Whole),
                fetching: pin_if(holder.copy == CopyState::Fetching),
                failing: pin_if(holder.copy == CopyState::Failed),
                ..MemberBlock::default()
            }));
            let history = History { had_copy: pin_if(had_copy), ..History::default() };
            let pins = BTreeMap::from([(key, pin_if(true))]);
            let count = classify(&pins, &members, &pin_if(has_lost_holder), &history);
            let mut tally = Tally::new(rule, holders.len(), holders);
            (tally.has_lost_holder, tally.was_lost) = (has_lost_holder, count.lost.contains(7));
            prop_assert!(count.classes[tally.class() as usize].contains(7), "{count:?}");
        }
    }
}
