//! Latest changes of the pins, which the file does not contain yet.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use ipfs_cluster_protocol::id::Cid;

use super::{PinRecord, journal::PinChange};

/// Changed pins by encoded CID. `None` marks a removed pin.
pub(super) type Changes = BTreeMap<Vec<u8>, Option<PinRecord>>;

/// Changes in two layers: those that the file is receiving, and newer ones.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    flushing: Option<Arc<Changes>>,
    active: Changes,
    /// Number of pins without the active changes.
    pins_before: i64,
    /// Effect of the active changes on the number of pins.
    active_pins: i64,
}

impl RecentChanges {
    /// Creates the table after a start. `stored` is the number of pins in the file.
    pub(super) fn new(changes: Changes, stored: u64) -> Self {
        // The file may contain these pins already. The next flush corrects the number.
        let pins = changes.values().filter(|pin| pin.is_some()).count();
        Self {
            flushing: None,
            active: changes,
            pins_before: count(stored),
            active_pins: i64::try_from(pins).unwrap_or(i64::MAX),
        }
    }

    /// Returns the number of pins.
    pub(super) fn pins(&self) -> usize {
        usize::try_from(self.pins_before + self.active_pins).unwrap_or_default()
    }

    /// Returns the number of changes.
    pub(super) fn len(&self) -> usize {
        self.active.len() + self.flushing.as_ref().map_or(0, |changes| changes.len())
    }

    /// Returns whether the file should receive the active changes. After a failed flush, the next one
    /// starts when the table is full.
    pub(super) fn is_flush_due(&self, changes_min: usize) -> bool {
        self.flushing.is_none() && self.active.len() >= changes_min
    }

    /// Returns the layers, oldest first.
    fn layers(&self) -> impl DoubleEndedIterator<Item = &Changes> {
        let flushing = self.flushing.as_deref().into_iter();
        flushing.chain(std::iter::once(&self.active))
    }

    /// Returns the latest change of a pin.
    pub(super) fn get(&self, cid: &[u8]) -> Option<&Option<PinRecord>> {
        self.layers().rev().find_map(|layer| layer.get(cid))
    }

    /// Returns up to `n` changes of each layer after a position, oldest layer first.
    pub(super) fn after(
        &self,
        after: Option<&[u8]>,
        n: usize,
    ) -> Vec<Vec<(Vec<u8>, Option<PinRecord>)>> {
        let start = after.map_or(Unbounded, Excluded);
        let changes = |layer: &Changes| {
            let changes = layer.range::<[u8], _>((start, Unbounded)).take(n);
            changes
                .map(|(cid, pin)| (cid.clone(), pin.clone()))
                .collect()
        };
        self.layers().map(changes).collect()
    }

    /// Returns the encoded CIDs that a change has pinned.
    pub(super) fn pinned_cids(&self) -> Vec<Vec<u8>> {
        let pinned = self.layers().flatten().filter(|(_, pin)| pin.is_some());
        pinned.map(|(cid, _)| cid.clone()).collect()
    }

    /// Adds a change of a pin, which may have existed before.
    pub(super) fn insert(&mut self, cid: Vec<u8>, pin: Option<PinRecord>, existed: bool) {
        self.active_pins += i64::from(pin.is_some()) - i64::from(existed);
        self.active.insert(cid, pin);
    }

    /// Returns the changes that the file lacks, in the order of their application.
    pub(super) fn all(&self) -> Vec<PinChange> {
        let changes = self.layers().flatten();
        let changes = changes.filter_map(|(cid, pin)| {
            let cid = Cid::from_bytes(cid).ok()?;
            Some(PinChange(cid, pin.clone()))
        });
        changes.collect()
    }

    /// Returns the changes for the file. After an error, they are the same as before.
    pub(super) fn begin_flush(&mut self) -> Option<Arc<Changes>> {
        if self.flushing.is_none() && !self.active.is_empty() {
            self.flushing = Some(Arc::new(std::mem::take(&mut self.active)));
            self.pins_before += std::mem::take(&mut self.active_pins);
        }
        self.flushing.clone()
    }

    /// Removes the changes of the last flush. `stored` is the number of pins in the file.
    pub(super) fn end_flush(&mut self, stored: u64) {
        self.flushing = None;
        self.pins_before = count(stored);
    }
}

fn count(pins: u64) -> i64 {
    i64::try_from(pins).unwrap_or(i64::MAX)
}
