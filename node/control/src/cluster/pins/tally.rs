//! Judges the copies of one pin by the status tables. The replica index does that for all pins at once.

use ipfs_cluster_protocol::{
    api::{
        overview::ReplicaClass,
        tally::{CopyState, Holder, Tally},
    },
    id::Rev,
    pin::{Holders, Pin, PinPhase},
};

use super::status::{PeerColumn, StatusView};
use crate::status::{ReplicaIndex, StatusTables, TablesView};

/// Returns whether a peer of a pin was removed and not replaced yet.
fn has_lost_holder(pin: &Pin) -> bool {
    let allocations = u32::try_from(pin.allocations.len()).unwrap_or(u32::MAX);
    matches!(pin.spec.holders(), Holders::Allocated { .. }) && allocations < pin.target_copies
}

impl PeerColumn {
    /// Returns the state of this peer as a holder of a pin.
    pub(crate) fn holder(&self, pin: &Pin, tables: &TablesView<'_>) -> Holder {
        let phase = match self.is_live {
            true => tables.status(&self.peer, pin.seq, pin.rev).map(|it| it.0),
            // It never reports on later changes of the pin, such as those of the repair.
            false => tables.last_phase(&self.peer, pin.seq),
        };
        let copy = match phase {
            Some(PinPhase::Pinned) => CopyState::Whole,
            _ if tables.as_of(&self.peer) == Rev(0) => CopyState::Unknown,
            _ => CopyState::Fetching,
        };
        let is_up = self.is_live;
        Holder { is_up, copy }
    }
}

impl StatusView {
    pub(super) fn members(&self) -> impl Iterator<Item = &PeerColumn> {
        self.peers.iter().chain(&self.hidden)
    }

    fn holders<'a>(&'a self, pin: &'a Pin) -> impl Iterator<Item = &'a PeerColumn> {
        self.members().filter(|it| pin.is_held_by(&it.peer))
    }

    /// Returns the copies of a pin.
    pub(crate) fn tally(&self, pin: &Pin, tables: &StatusTables, index: &ReplicaIndex) -> Tally {
        let holders: Vec<_> =
            tables.read(|tables| self.holders(pin).map(|it| it.holder(pin, tables)).collect());
        Tally {
            has_lost_holder: has_lost_holder(pin),
            was_lost: index.is_lost(pin.seq),
            ..Tally::new(pin.spec.holders(), self.members().count(), holders)
        }
    }

    /// Returns the class of a pin in a list. The index counts the copies of a silent holder until its ping expires.
    pub(crate) fn class(
        &self,
        pin: &Pin,
        tables: &StatusTables,
        index: &ReplicaIndex,
    ) -> Option<ReplicaClass> {
        let counted = index.class_of(pin.seq);
        if !self.holders(pin).any(|holder| holder.is_silent) {
            return counted;
        }
        // The factors of a tenant can be lower than those in the index.
        counted.max(Some(self.tally(pin, tables, index).class()))
    }

    /// Returns the name of a holder whose reported copy may contain damage that it has found.
    pub(crate) fn doubted_holder(&self, pin: &Pin, tables: &StatusTables) -> Option<String> {
        let mut damaged = self.holders(pin).filter(|it| it.has_unassigned_damage);
        let doubted = tables
            .read(|tables| damaged.find(|it| it.holder(pin, tables).copy == CopyState::Whole))?;
        Some(doubted.peer.label(&doubted.name))
    }
}
