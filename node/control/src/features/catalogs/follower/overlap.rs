//! Counts the bytes that versions of the same content have in common.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{catalog::CatalogEntry, pin::PinMode, records::share::Lineage};

use super::selection::Rank;

/// Set of pins, with the bytes by which the sum of their sizes is too high.
#[derive(Debug, Clone, Default)]
pub(super) struct Overlap {
    /// Places and sizes of the pins with a family, also outside the set.
    known: BTreeMap<Rank, (Lineage, u64)>,
    families: BTreeSet<u64>,
    members: BTreeMap<(Lineage, Rank), u64>,
    bytes: i128,
}

/// Returns the bytes that a later version does not add to an earlier one. Both are a total and a size.
fn common(earlier: Option<(u64, u64)>, later: Option<(u64, u64)>) -> i128 {
    earlier
        .zip(later)
        .map_or(0, |(a, b)| b.1.saturating_sub(b.0 - a.0).min(a.1).into())
}

impl Overlap {
    /// Notes the place of a pin. The first pin of a family has no mark, so it must come after another one.
    pub(super) fn learn(&mut self, entry: &CatalogEntry, rank: impl FnOnce() -> Rank) {
        self.families
            .extend(entry.lineage.map(|lineage| lineage.family));
        if self.has_families() && entry.mode == PinMode::Recursive {
            let lineage = entry
                .lineage
                .unwrap_or_else(|| Lineage::first(&entry.cid, entry.size));
            if self.families.contains(&lineage.family) {
                self.known.insert(rank(), (lineage, entry.size));
            }
        }
    }

    pub(super) fn has_families(&self) -> bool {
        !self.families.is_empty()
    }

    /// Returns a set of other pins. It also knows those of `earlier` that belong to it.
    pub(super) fn of(&self, earlier: &Self, contains: impl Fn(&Rank) -> bool) -> Self {
        let kept = earlier.known.iter().filter(|(rank, _)| contains(rank));
        let mut set = Self {
            known: kept
                .chain(&self.known)
                .map(|(rank, place)| (*rank, *place))
                .collect(),
            ..Self::default()
        };
        for rank in Vec::from_iter(set.known.keys().copied().filter(contains)) {
            set.set(&rank, true);
        }
        set
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.try_into().unwrap_or(0)
    }

    /// Adds or removes a pin.
    pub(super) fn set(&mut self, rank: &Rank, is_member: bool) {
        let Some(&(lineage, size)) = self.known.get(rank) else {
            return;
        };
        let key = (lineage, *rank);
        let was_member = self.members.remove(&key).is_some();
        let [before, after] = [
            self.members.range(..key).next_back(),
            self.members.range(key..).next(),
        ]
        .map(|other| {
            other
                .filter(|((other, _), _)| other.family == lineage.family)
                .map(|((other, _), size)| (other.total, *size))
        });
        let own = Some((lineage.total, size));
        self.bytes += (i128::from(is_member) - i128::from(was_member))
            * (common(before, own) + common(own, after) - common(before, after));
        self.members.extend(is_member.then_some((key, size)));
    }

    /// Returns [`Self::bytes`] with a further pin.
    pub(super) fn bytes_with(&mut self, rank: &Rank) -> u64 {
        let was_member = self
            .known
            .get(rank)
            .is_some_and(|(lineage, _)| self.members.contains_key(&(*lineage, *rank)));
        self.set(rank, true);
        let bytes = self.bytes();
        self.set(rank, was_member);
        bytes
    }
}
