//! Estimates whether the store has new garbage. The estimate only schedules collections.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

#[derive(Debug, Default)]
pub(in crate::embedded) struct GarbageEstimate {
    /// New bytes that no pin has followed, such as those of failed uploads and cached fetches.
    loose_bytes: AtomicU64,
    has_unpins: AtomicBool,
}

impl GarbageEstimate {
    pub(super) fn add(&self, stored_bytes: u64) {
        self.loose_bytes.fetch_add(stored_bytes, Relaxed);
    }

    /// Subtracts bytes that were pinned or removed.
    pub(in crate::embedded) fn subtract(&self, bytes: u64) {
        let _ = self
            .loose_bytes
            .fetch_update(Relaxed, Relaxed, |loose| Some(loose.saturating_sub(bytes)));
    }

    pub(in crate::embedded) fn set_unpins(&self, has_unpins: bool) {
        self.has_unpins.store(has_unpins, Relaxed);
    }

    /// An unpin may free any number of bytes.
    pub(in crate::embedded) fn may_exceed(&self, bytes: u64) -> bool {
        self.has_unpins.load(Relaxed) || self.loose_bytes.load(Relaxed) > bytes
    }
}
