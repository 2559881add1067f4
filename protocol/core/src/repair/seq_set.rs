//! Set of pin numbers, in segments like the sets of the state.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use crate::id::PinSeq;

/// Set of pin numbers. Ten million pins need about 1 MB.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeqSet {
    /// Segments that are not empty.
    segments: BTreeMap<u64, RoaringBitmap>,
}

impl SeqSet {
    /// Returns the number of pins.
    pub fn len(&self) -> u64 {
        self.segments.values().map(RoaringBitmap::len).sum()
    }

    /// Returns whether the set contains no pin.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns the pins of a segment.
    pub fn segment(&self, segment: u64) -> Option<&RoaringBitmap> {
        self.segments.get(&segment)
    }

    /// Returns the segments that are not empty.
    pub fn segments(&self) -> impl Iterator<Item = (u64, &RoaringBitmap)> {
        self.segments.iter().map(|(segment, pins)| (*segment, pins))
    }

    /// Replaces the pins of a segment.
    pub(super) fn set_segment(&mut self, segment: u64, pins: RoaringBitmap) {
        if pins.is_empty() {
            self.segments.remove(&segment);
        } else {
            self.segments.insert(segment, pins);
        }
    }

    /// Returns whether the set contains a pin.
    pub fn contains(&self, seq: PinSeq) -> bool {
        let (segment, offset) = seq.segment_and_offset();
        self.segment(segment)
            .is_some_and(|pins| pins.contains(offset))
    }

    /// Adds a pin.
    pub fn insert(&mut self, seq: PinSeq) {
        let (segment, offset) = seq.segment_and_offset();
        self.segments.entry(segment).or_default().insert(offset);
    }

    /// Removes a pin.
    pub fn remove(&mut self, seq: PinSeq) {
        let (segment, offset) = seq.segment_and_offset();
        if let Some(pins) = self.segments.get_mut(&segment) {
            pins.remove(offset);
            if pins.is_empty() {
                self.segments.remove(&segment);
            }
        }
    }

    /// Returns at most `limit` pins, starting at `from`.
    pub fn page(&self, from: PinSeq, limit: usize) -> Vec<PinSeq> {
        let (first, first_offset) = from.segment_and_offset();
        let segments = self.segments.range(first..);
        let pins = segments.flat_map(|(segment, pins)| {
            let offset = if *segment == first { first_offset } else { 0 };
            pins.range(offset..)
                .map(move |offset| PinSeq::from_segment(*segment, offset))
        });
        pins.take(limit).collect()
    }
}

impl FromIterator<PinSeq> for SeqSet {
    fn from_iter<I: IntoIterator<Item = PinSeq>>(seqs: I) -> Self {
        let mut set = Self::default();
        seqs.into_iter().for_each(|seq| set.insert(seq));
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_continues_across_segments() {
        let mut set = SeqSet::default();
        let seqs = [3, 70_000, 70_001, 5 << 32].map(PinSeq);
        for seq in seqs {
            set.insert(seq);
        }
        assert_eq!((set.len(), set.segments().count()), (4, 3));
        assert_eq!(set.page(PinSeq(0), 2), seqs[..2]);
        assert_eq!(set.page(PinSeq(70_001), 9), seqs[2..]);
        for seq in seqs {
            set.remove(seq);
        }
        assert!(set.is_empty());
    }
}
