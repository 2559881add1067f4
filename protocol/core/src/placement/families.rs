//! Pins that share blocks, and so belong on the same peers.

use std::collections::{BTreeMap, BTreeSet};

use super::{Candidates, Reserved};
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

    /// Reserves space for a new copy. Later pins of its family follow it.
    pub(crate) fn reserve_copy(&mut self, pin: &Pin, peer: &PeerId) {
        let added = self.families.added_on(&pin.spec.cid, peer);
        self.reserve(peer, Reserved::for_pin(added.unwrap_or(pin.spec.size)));
        self.families.add_holder(&pin.spec.cid, peer);
    }
}
