//! Pins that share blocks, and so belong on the same peers.

use std::collections::{BTreeMap, BTreeSet};

use super::{Candidates, PlacementRequest, Reserved, Rules};
use crate::{
    id::{Cid, PeerId},
    pin::Pin,
    records::share::Share,
};

/// Families of the pins that a plan examines.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Families {
    /// Family of each pin, and the bytes that the pin adds to it.
    pins: BTreeMap<Cid, (u64, u64)>,
    holders: BTreeSet<(u64, PeerId)>,
    /// Like `holders`, without the pins that have a surplus copy.
    homes: BTreeSet<(u64, PeerId)>,
    /// Holders of the base of each pin, unless all peers have it.
    pub(crate) base_holders: BTreeMap<Cid, Vec<PeerId>>,
}

impl Families {
    pub(crate) fn insert(&mut self, share: &Share) {
        // The size 0 stands for an unknown one.
        self.pins
            .insert(share.cid, (share.lineage().family, share.added.max(1)));
    }

    /// Returns the family of a pin, and the bytes that the pin adds to it.
    #[must_use]
    pub fn of(&self, cid: &Cid) -> Option<(u64, u64)> {
        self.pins.get(cid).copied()
    }

    /// Returns the bytes that a pin needs on its holders.
    #[must_use]
    pub fn own_bytes(&self, pin: &Pin) -> u64 {
        let is_with = |base: &Vec<PeerId>| pin.allocations.iter().all(|peer| base.contains(peer));
        self.of(&pin.spec.cid)
            .filter(|_| self.base_holders.get(&pin.spec.cid).is_none_or(is_with))
            .map_or(pin.spec.size, |(_, added)| added)
    }

    pub(crate) fn add_holder(&mut self, cid: &Cid, peer: &PeerId) {
        self.holders
            .extend(self.of(cid).map(|(family, _)| (family, peer.clone())));
    }

    pub(crate) fn add_home(&mut self, cid: &Cid, peer: &PeerId) {
        self.homes
            .extend(self.of(cid).map(|(family, _)| (family, peer.clone())));
    }

    /// Returns the bytes that a pin adds to a peer, if the peer holds its family.
    pub(super) fn added_on(&self, cid: &Cid, peer: &PeerId) -> Option<u64> {
        let (family, added) = self.of(cid)?;
        self.holders
            .contains(&(family, peer.clone()))
            .then_some(added)
    }
}

impl Candidates {
    /// Sets the families of the pins that are placed next.
    #[doc(hidden)]
    pub fn set_families(&mut self, families: Families) {
        self.families = families;
    }

    #[doc(hidden)]
    #[must_use]
    pub fn families(&self) -> &Families {
        &self.families
    }

    /// Moves the `confirmed` peers of its family among the first `count` holders of a pin, without harm to its rules and its spread.
    /// Returns the peers of the family among these first holders.
    pub(crate) fn prefer_family(
        &self,
        pin: &Pin,
        rules: &Rules,
        holders: &mut [PeerId],
        count: usize,
        confirmed: &[PeerId],
    ) -> Vec<PeerId> {
        let Some((family, _)) = self.families.of(&pin.spec.cid) else {
            return Vec::new();
        };
        let has_family = |peer: &PeerId| self.families.homes.contains(&(family, peer.clone()));
        let (first, others) = holders.split_at_mut(count.min(holders.len()));
        for to in others
            .iter_mut()
            .filter(|peer| has_family(peer) && confirmed.contains(peer))
        {
            let request = PlacementRequest::new(&pin.spec, rules, first);
            let gives_way =
                |from: &PeerId| !has_family(from) && self.can_replace(&request, from, to);
            if let Some(at) = first.iter().rposition(gives_way) {
                std::mem::swap(&mut first[at], to);
            }
        }
        Vec::from_iter(first.iter().filter(|peer| has_family(peer)).cloned())
    }

    /// Reserves space for a new copy. Later pins of its family follow it.
    pub(crate) fn reserve_copy(&mut self, pin: &Pin, peer: &PeerId) {
        let added = self.families.added_on(&pin.spec.cid, peer);
        self.reserve(peer, Reserved::for_pin(added.unwrap_or(pin.spec.size)));
        self.families.add_holder(&pin.spec.cid, peer);
    }
}
