//! Judges the copies of one pin by the status tables, for its explanation and as a part of sharded content.

use ipfs_cluster_protocol::{
    api::tally::{CopyState, Tally},
    pin::{Holders, Pin},
};

use super::status::{PeerColumn, StatusView};
use crate::{causes::Doubt, cluster::Cluster};

fn holders<'a>(pin: &'a Pin, view: &'a StatusView) -> impl Iterator<Item = &'a PeerColumn> {
    view.peers.iter().filter(|it| pin.is_held_by(&it.peer))
}

/// Returns whether a peer of a pin was removed and not replaced yet.
fn has_lost_holder(pin: &Pin) -> bool {
    let allocations = u32::try_from(pin.allocations.len()).unwrap_or(u32::MAX);
    matches!(pin.spec.holders(), Holders::Allocated { .. }) && allocations < pin.target_copies
}

impl Cluster {
    /// Returns the copies of a pin on all members.
    pub(crate) fn tally(&self, pin: &Pin, view: &StatusView) -> Tally {
        let tables = &self.0.tables;
        let holders: Vec<_> = tables.read(|tables| {
            holders(pin, view)
                .map(|it| it.holder(pin, tables))
                .collect()
        });
        Tally {
            has_lost_holder: has_lost_holder(pin),
            was_lost: self.0.replicas.is_lost(pin.seq),
            ..Tally::new(pin.spec.holders(), view.peers.len(), holders)
        }
    }

    /// Returns the name of a holder whose reported copy is in doubt.
    pub(crate) fn doubted_holder(&self, pin: &Pin, view: &StatusView) -> Option<(String, Doubt)> {
        self.0.tables.read(|tables| {
            let mut copies =
                holders(pin, view).filter(|it| it.holder(pin, tables).copy == CopyState::Whole);
            copies.find_map(|it| it.doubt.map(|doubt| (it.label(), doubt)))
        })
    }
}
