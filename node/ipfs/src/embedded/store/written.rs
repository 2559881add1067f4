//! Bytes that were ever written to the packs of each partition.
//!
//! The pins are saved together with these numbers. A start that finds fewer bytes has packs that are older than the
//! pins, for example from a backup. The manifests cannot tell that if they are as old as the packs.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use super::PARTITIONS;

pub(in super::super) type WrittenCounts = [u64; PARTITIONS];

/// Highest numbers that the packs or the pins have reported. Clones share them.
#[derive(Debug, Clone, Default)]
pub(in super::super) struct WrittenBytes(pub(super) [Arc<AtomicU64>; PARTITIONS]);

impl WrittenBytes {
    pub(in super::super) fn get(&self) -> WrittenCounts {
        self.0.each_ref().map(|bytes| bytes.load(Ordering::Relaxed))
    }

    pub(in super::super) fn raise(&self, saved: WrittenCounts) {
        for (bytes, saved) in self.0.iter().zip(saved) {
            bytes.fetch_max(saved, Ordering::Relaxed);
        }
    }
}
