//! Remembers the pins that Kubo has had. If it loses such a pin and its root, nothing else shows that it has the other blocks.

use bytes::Bytes;
use ipfs_cluster_protocol::id::PinSeq;
use parking_lot::Mutex;
use roaring::RoaringTreemap;

/// Maximum size of the saved set in bytes. It suffices for any selection of 16 million pins.
const SAVED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Pins of which Kubo has had a copy, until they are removed or a collection has taken their blocks.
///
/// The set may contain further pins. A collection then only asks their holders.
#[derive(Debug, Default)]
pub(crate) struct PinnedOnce(Mutex<RoaringTreemap>);

impl PinnedOnce {
    pub(crate) fn contains(&self, seq: PinSeq) -> bool {
        self.0.lock().contains(seq.0)
    }

    pub(crate) fn insert(&self, seq: PinSeq) {
        self.0.lock().insert(seq.0);
    }

    pub(crate) fn extend(&self, seqs: &RoaringTreemap) {
        *self.0.lock() |= seqs;
    }

    pub(crate) fn remove(&self, seq: PinSeq) {
        self.0.lock().remove(seq.0);
    }

    pub(crate) fn remove_all(&self, seqs: &RoaringTreemap) {
        *self.0.lock() -= seqs;
    }

    pub(super) fn load(&self, saved: &[u8]) {
        self.extend(&RoaringTreemap::deserialize_from(saved).unwrap_or_default());
    }

    /// Returns the input of [`Self::load`]. A set that is too large gets all pins between its first and its last one.
    pub(super) fn snapshot(&self) -> Bytes {
        let mut seqs = self.0.lock().clone();
        seqs.optimize();
        if seqs.serialized_size() > SAVED_BYTES_MAX
            && let Some((first, last)) = seqs.min().zip(seqs.max())
        {
            seqs.insert_range(first..=last);
            seqs.optimize();
        }
        let mut bytes = Vec::new();
        // A vector accepts all writes.
        let _ = seqs.serialize_into(&mut bytes);
        bytes.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_set_is_bounded_and_loses_no_pin() {
        for (end, is_exact) in [(1000, true), (20_000_000, false)] {
            let (before, after) = (PinnedOnce::default(), PinnedOnce::default());
            before.extend(&(10..end).step_by(10).collect());
            let saved = before.snapshot();
            assert!(saved.len() <= SAVED_BYTES_MAX);
            after.load(&saved);
            assert!(after.0.lock().is_superset(&before.0.lock()));
            assert_eq!(after.contains(PinSeq(11)), !is_exact);
            assert!(!after.contains(PinSeq(9)) && !after.contains(PinSeq(end)));
        }
    }
}
