//! Capacity and free space of the store.

use std::sync::atomic::Ordering;

use super::{BlockStore, DISK_FULL_PAUSE, Reader, StoreError};
use crate::{Capacity, embedded::STORAGE_LIMIT_KEY};

impl BlockStore {
    /// Returns the capacity. The free space is 0 for some time after the disk was full.
    pub(in crate::embedded) async fn capacity(&self) -> Result<Capacity, StoreError> {
        let used = self.used_bytes().await?;
        let files = self.0.files.clone();
        let (total, free) = self
            .0
            .readers
            .run(Reader::Client, move || files.disk_space())
            .await??;
        let capacity = Capacity::of_limit(self.0.storage_max, used, Some(STORAGE_LIMIT_KEY));
        let total = total.unwrap_or(used.saturating_add(free));
        let usable = used.saturating_add(capacity.on_disk(total, free).free);
        self.0
            .usable_bytes
            .store(usable.min(self.0.storage_max), Ordering::Relaxed);
        let full_since = *self.0.disk_full_since.lock();
        let is_full = full_since.is_some_and(|at| at.elapsed() < DISK_FULL_PAUSE);
        Ok(capacity.on_disk(total, if is_full { 0 } else { free }))
    }

    /// Returns the free space in bytes.
    pub(in crate::embedded) async fn free_space(&self) -> Result<u64, StoreError> {
        Ok(self.capacity().await?.free)
    }

    /// Returns the size to which the blocks could grow at the last call of [`Self::capacity`]. The
    /// files of other programs on the disk reduce the size.
    pub(in crate::embedded) fn storage_max(&self) -> u64 {
        self.0.usable_bytes.load(Ordering::Relaxed)
    }
}
