//! Members that store the content of each pin, as bitmaps of pin numbers.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    id::{MemberNo, PinSeq},
    repair::SeqSet,
};
use roaring::RoaringBitmap;

/// Complete copies of all members.
#[derive(Debug, Clone, Default)]
pub(super) struct Copies(BTreeMap<MemberNo, SeqSet>);

impl Copies {
    pub(super) fn insert(&mut self, member: MemberNo, seq: PinSeq) {
        self.0.entry(member).or_default().insert(seq);
    }

    pub(super) fn remove(&mut self, member: MemberNo, seq: PinSeq) {
        if let Some(pins) = self.0.get_mut(&member) {
            pins.remove(seq);
        }
    }

    /// Removes all copies of a member, and returns their numbers.
    pub(super) fn remove_member(&mut self, member: MemberNo) -> Vec<PinSeq> {
        let pins = self.0.remove(&member).unwrap_or_default();
        pins.page(PinSeq(0), usize::MAX)
    }

    pub(super) fn contains(&self, member: MemberNo, seq: PinSeq) -> bool {
        self.0.get(&member).is_some_and(|pins| pins.contains(seq))
    }

    /// Returns the pins in a segment that a member stores.
    pub(super) fn segment(&self, member: MemberNo, segment: u64) -> RoaringBitmap {
        let pins = self.0.get(&member).and_then(|pins| pins.segment(segment));
        pins.cloned().unwrap_or_default()
    }
}

/// Pins with too few copies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Shortage {
    /// Number of pins with a copy, but fewer than required.
    pub(super) too_few: u64,
    /// Number of pins without a copy.
    pub(super) none: u64,
    /// First of the pins without a copy.
    pub(super) examples: Vec<PinSeq>,
}

/// Pins by their required number of copies.
#[derive(Debug, Clone, Default)]
pub(super) struct Requirements(BTreeMap<usize, SeqSet>);

impl Requirements {
    pub(super) fn insert(&mut self, copies: usize, seq: PinSeq) {
        self.0.entry(copies.max(1)).or_default().insert(seq);
    }

    /// Counts the pins with too few copies on some members.
    pub(super) fn shortage(
        &self,
        copies: &Copies,
        members: &BTreeSet<MemberNo>,
        examples_max: usize,
    ) -> Shortage {
        let mut found = Shortage::default();
        let mut examples = BTreeSet::new();
        for (required, pins) in &self.0 {
            for (segment, pins) in pins.segments() {
                // Pins with at least one copy, at least two copies, and so on.
                let mut at_least = vec![RoaringBitmap::new(); *required];
                for member in members {
                    let mut added = copies.segment(*member, segment) & pins;
                    for counted in &mut at_least {
                        let carried = &*counted & &added;
                        *counted |= added;
                        added = carried;
                    }
                }
                let any = at_least.first().cloned().unwrap_or_default();
                let enough = at_least.pop().unwrap_or_default();
                found.too_few += any.len() - enough.len();
                let none = pins - any;
                found.none += none.len();
                let seqs = none.iter().take(examples_max);
                examples.extend(seqs.map(|offset| PinSeq::from_segment(segment, offset)));
            }
        }
        found.examples = examples.into_iter().take(examples_max).collect();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortage_counts_copies_on_selected_members() {
        let (mut copies, mut required) = (Copies::default(), Requirements::default());
        let holders: [(u64, usize, &[u32]); 5] = [
            (1, 2, &[1, 2, 3]),
            (2, 2, &[1, 2]),
            (3, 3, &[1, 2, 3]),
            (70_000, 1, &[3]),
            (70_001, 1, &[1]),
        ];
        for (seq, minimum, members) in holders {
            required.insert(minimum, PinSeq(seq));
            for member in members {
                copies.insert(MemberNo(*member), PinSeq(seq));
            }
        }
        let shortage = |members: &[u32]| {
            let members = members.iter().copied().map(MemberNo).collect();
            required.shortage(&copies, &members, 1)
        };
        assert_eq!(shortage(&[1, 2, 3]), Shortage::default());
        let found = shortage(&[1, 2]);
        assert_eq!((found.too_few, found.none), (1, 1));
        assert_eq!(found.examples, [PinSeq(70_000)]);
        let found = shortage(&[3]);
        assert_eq!((found.too_few, found.none), (2, 2));
        assert_eq!(found.examples, [PinSeq(2)]);
        assert_eq!(copies.remove_member(MemberNo(3)).len(), 3);
        assert!(!copies.contains(MemberNo(3), PinSeq(1)));
    }
}
