//! Remembers the pins that the snapshot of a disk has brought back to an embedded node.
//!
//! The cluster forgets a removed pin after its holders have reported the removal, and a peer never
//! unpins content only because the state lacks it. So such a pin may stay on the node.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::id::Cid;

use crate::world::{HostId, Micros};

#[derive(Debug, Default)]
pub(super) struct Rollbacks {
    /// Times of the rollbacks after which the node has not listed its pins yet.
    unlisted: BTreeMap<HostId, Micros>,
    /// First list of each node after its last rollback.
    pins: BTreeMap<HostId, BTreeSet<Cid>>,
}

impl Rollbacks {
    pub(super) fn note_rollback(&mut self, peer: HostId, at: Micros) {
        self.unlisted.insert(peer, at);
    }

    pub(super) fn note_pins(&mut self, peer: HostId, at: Micros, pins: &BTreeSet<Cid>) {
        if self.unlisted.get(&peer).is_some_and(|since| at > *since) {
            self.unlisted.remove(&peer);
            self.pins.insert(peer, pins.clone());
        }
    }

    pub(super) fn has_restored(&self, peer: HostId, cid: &Cid) -> bool {
        self.pins.get(&peer).is_some_and(|pins| pins.contains(cid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload;

    #[test]
    fn only_the_first_list_after_a_rollback_counts() {
        let [before, restored, later] = [1, 2, 3].map(|n| workload::cid(n).unwrap());
        let mut rollbacks = Rollbacks::default();
        rollbacks.note_rollback(1, 10);
        rollbacks.note_pins(1, 10, &BTreeSet::from([before]));
        rollbacks.note_pins(2, 11, &BTreeSet::from([restored]));
        rollbacks.note_pins(1, 11, &BTreeSet::from([restored]));
        rollbacks.note_pins(1, 12, &BTreeSet::from([restored, later]));
        assert!(rollbacks.has_restored(1, &restored));
        assert!(!rollbacks.has_restored(1, &before));
        assert!(!rollbacks.has_restored(1, &later));
        assert!(!rollbacks.has_restored(2, &restored));
    }
}
