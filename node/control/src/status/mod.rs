//! Status tables of all members: the table of this peer, and copies of the others.
//!
//! The tracker writes the table of this peer through [`StatusTables`]. [`start`] runs the tasks
//! that synchronize the tables. They gossip the local changes, apply the deltas and digests of
//! other members, pull missed changes, and serve the pulls of other peers.
//!
//! [`TablesView`] reads all tables at one moment. A status request never causes a request to
//! another peer. `ipfs_cluster_core::status` explains the format.

mod gossip;
mod pull;
pub mod replicas;
#[cfg(test)]
pub(crate) mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_protocol::{
    id::{PeerId, PinSeq, Rev},
    pin::PinPhase,
    status::{AttemptInfo, Delta, OwnTable, PhaseSet, Table, TableCopy, TableDigest, TableId},
    time::millis,
};
use parking_lot::Mutex;
use roaring::{RoaringBitmap, RoaringTreemap};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use self::pull::PulledCopy;

pub use self::{
    gossip::{GossipIntervals, start},
    replicas::ReplicaIndex,
};

#[derive(Debug)]
struct Tables {
    own: OwnTable,
    copies: BTreeMap<PeerId, PulledCopy>,
}

#[derive(Debug)]
struct Shared {
    local_peer: PeerId,
    start: Instant,
    tables: Mutex<Tables>,
    /// Notified when the own table has unpublished changes.
    own_changed: Notify,
    /// Notified when a copy may need a pull.
    copy_outdated: Notify,
}

/// Status tables of all members. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StatusTables(Arc<Shared>);

impl StatusTables {
    /// Returns an empty table for this peer, without copies.
    #[must_use]
    pub fn new(id: TableId) -> Self {
        Self(Arc::new(Shared {
            local_peer: id.peer.clone(),
            start: Instant::now(),
            tables: Mutex::new(Tables {
                own: OwnTable::new(id),
                copies: BTreeMap::new(),
            }),
            own_changed: Notify::new(),
            copy_outdated: Notify::new(),
        }))
    }

    fn now_ms(&self) -> u64 {
        millis(self.0.start.elapsed())
    }

    /// Sets the phase of a pin on this peer.
    pub fn set_phase(&self, seq: PinSeq, phase: PinPhase, info: Option<AttemptInfo>) {
        self.update_own(|own| own.set(seq, phase, info));
    }

    /// Removes a pin from the table of this peer.
    pub fn clear(&self, seq: PinSeq) {
        self.update_own(|own| own.clear(seq));
    }

    /// Records that the table of this peer includes all changes of the state up to `as_of`.
    pub fn advance_as_of(&self, as_of: Rev) {
        self.update_own(|own| own.advance_as_of(as_of));
    }

    fn update_own(&self, change: impl FnOnce(&mut OwnTable)) {
        let has_changes = {
            let mut tables = self.0.tables.lock();
            change(&mut tables.own);
            tables.own.has_unpublished_changes()
        };
        if has_changes {
            self.0.own_changed.notify_one();
        }
    }

    /// Reads the table of this peer. The closure must be fast, because it blocks all other
    /// accesses.
    pub fn read_own<T>(&self, read: impl FnOnce(&Table) -> T) -> T {
        read(self.0.tables.lock().own.table())
    }

    /// Replaces the list of members. Drops the tables of other peers.
    pub fn set_members(&self, members: &BTreeSet<PeerId>) {
        let now = self.now_ms();
        let mut tables = self.0.tables.lock();
        tables.copies.retain(|peer, _| members.contains(peer));
        for peer in members.iter().filter(|p| **p != self.0.local_peer) {
            let copy = tables.copies.entry(peer.clone());
            copy.or_insert_with(|| PulledCopy::new(TableCopy::unknown(peer.clone(), now)));
        }
        drop(tables);
        self.0.copy_outdated.notify_one();
    }

    /// Returns the number of other members.
    fn copy_count(&self) -> usize {
        self.0.tables.lock().copies.len()
    }

    /// Calls a function with the copy of a member's table and the current time in milliseconds.
    /// Returns `None` if the peer is not another member.
    pub(crate) fn with_copy<T>(
        &self,
        peer: &PeerId,
        access: impl FnOnce(&mut TableCopy, u64) -> T,
    ) -> Option<T> {
        let now = self.now_ms();
        let mut tables = self.0.tables.lock();
        let copy = &mut tables.copies.get_mut(peer)?.copy;
        let result = access(copy, now);
        let is_outdated = copy.is_outdated();
        drop(tables);
        if is_outdated {
            self.0.copy_outdated.notify_one();
        }
        Some(result)
    }

    /// Waits until there is something to publish. Waits `as_of_delay` longer if no pins changed,
    /// but only the revision of the state.
    async fn wait_for_changes(&self, as_of_delay: Duration) {
        self.wait_until(OwnTable::has_unpublished_changes).await;
        let _ = timeout(as_of_delay, self.wait_until(OwnTable::has_unpublished_pins)).await;
    }

    async fn wait_until(&self, condition: impl Fn(&OwnTable) -> bool) {
        while !condition(&self.0.tables.lock().own) {
            self.0.own_changed.notified().await;
        }
    }

    fn next_delta(&self) -> Option<Delta> {
        self.0.tables.lock().own.next_delta()
    }

    fn digest(&self) -> Option<TableDigest> {
        self.0.tables.lock().own.digest()
    }

    /// Reads all tables at one moment. The closure must be fast, because it blocks all other
    /// accesses.
    pub fn read<T>(&self, read: impl FnOnce(&TablesView<'_>) -> T) -> T {
        let tables = self.0.tables.lock();
        read(&TablesView {
            local_peer: &self.0.local_peer,
            tables: &tables,
        })
    }
}

/// Status tables of all members at one moment.
#[derive(Debug)]
pub struct TablesView<'a> {
    local_peer: &'a PeerId,
    tables: &'a Tables,
}

impl<'a> TablesView<'a> {
    /// Returns all tables.
    pub fn all(&self) -> impl Iterator<Item = &'a Table> {
        let copies = self.tables.copies.values().map(|copy| copy.copy.table());
        copies.chain([self.tables.own.table()])
    }

    fn table(&self, peer: &PeerId) -> Option<&'a Table> {
        if peer == self.local_peer {
            return Some(self.tables.own.table());
        }
        Some(self.tables.copies.get(peer)?.copy.table())
    }

    /// Returns the last revision of the state that the table of a peer includes.
    #[must_use]
    pub fn as_of(&self, peer: &PeerId) -> Rev {
        self.table(peer).map_or(Rev(0), Table::as_of)
    }

    /// Returns the number of pins whose content the IPFS node of a peer lost.
    #[must_use]
    pub fn lost_pins(&self, peer: &PeerId) -> u64 {
        self.pins_with_phase(peer, PinPhase::UnexpectedlyUnpinned)
    }

    pub(crate) fn pins_with_phase(&self, peer: &PeerId, phase: PinPhase) -> u64 {
        let counts = self.table(peer).map(|table| table.phases().counts());
        counts.map_or(0, |counts| counts.get(phase))
    }

    /// Returns the phase of a pin on a peer. `rev` is the last change of the pin. Returns `None` if
    /// the peer does not have the pin.
    #[must_use]
    pub fn status(
        &self,
        peer: &PeerId,
        seq: PinSeq,
        rev: Rev,
    ) -> Option<(PinPhase, Option<&'a AttemptInfo>)> {
        self.table(peer)?.status(seq, rev)
    }

    /// Like [`Self::status`], also if the pin has changed since the report of the peer.
    pub(crate) fn last_status(
        &self,
        peer: &PeerId,
        seq: PinSeq,
    ) -> Option<(PinPhase, Option<&'a AttemptInfo>)> {
        self.status(peer, seq, Rev(0))
    }

    pub(crate) fn last_phase(&self, peer: &PeerId, seq: PinSeq) -> Option<PinPhase> {
        Some(self.last_status(peer, seq)?.0)
    }

    /// Returns the positions in a segment of 65,536 seqs that have a phase on a peer.
    #[must_use]
    pub fn known_pins(&self, peer: &PeerId, segment: u64) -> RoaringBitmap {
        let table = self.table(peer);
        table
            .map(|table| table.phases().known_pins(segment))
            .unwrap_or_default()
    }

    /// Returns the positions in a segment of 65,536 seqs that are in one of the `phases` on a peer.
    #[must_use]
    pub fn phases_in_segment(
        &self,
        peer: &PeerId,
        phases: &PhaseSet,
        segment: u64,
    ) -> RoaringBitmap {
        let mut found = RoaringBitmap::new();
        if let Some(table) = self.table(peer) {
            for phase in phases {
                found |= table.phases().pins_in_phase(*phase, segment);
            }
        }
        found
    }

    /// Returns the positions in a segment of 65,536 seqs whose last attempt failed on a peer.
    #[must_use]
    pub fn failing_pins(&self, peer: &PeerId, segment: u64) -> RoaringBitmap {
        let table = self.table(peer);
        table
            .map(|table| table.phases().failing_pins(segment))
            .unwrap_or_default()
    }

    /// Returns the pins that have a phase on a peer, in the segments of some `pins`.
    pub(crate) fn in_phase(
        &self,
        peer: &PeerId,
        phase: PinPhase,
        pins: &RoaringTreemap,
    ) -> RoaringTreemap {
        let (mut found, mut next) = (RoaringTreemap::new(), pins.min());
        while let Some(seq) = next {
            let (segment, offset) = PinSeq(seq).segment_and_offset();
            let first = seq - u64::from(offset);
            found.extend(
                self.phases_in_segment(peer, &PhaseSet::from([phase]), segment)
                    .iter()
                    .map(|offset| first + u64::from(offset)),
            );
            next = pins.select(pins.rank(first + u64::from(u16::MAX)));
        }
        found
    }

    /// Returns those of the `pins` of a segment that none of the peers has pinned.
    #[must_use]
    pub fn not_pinned_by(
        &self,
        peers: &[PeerId],
        segment: u64,
        mut pins: RoaringBitmap,
    ) -> RoaringBitmap {
        for table in peers.iter().filter_map(|peer| self.table(peer)) {
            pins -= table.phases().pins_in_phase(PinPhase::Pinned, segment);
        }
        pins
    }

    /// Returns at most `limit` pins that are in one of the `phases` on one of the peers, starting
    /// with the seq `from`. The phases can be outdated, see [`Self::status`].
    #[must_use]
    pub fn pins_in_phases<'p>(
        &self,
        peers: impl IntoIterator<Item = &'p PeerId>,
        phases: &PhaseSet,
        from: PinSeq,
        limit: usize,
    ) -> Vec<PinSeq> {
        let mut found = BTreeSet::new();
        for table in peers.into_iter().filter_map(|peer| self.table(peer)) {
            found.extend(table.phases().pins_in_phases(phases, from, limit));
        }
        found.into_iter().take(limit).collect()
    }
}
