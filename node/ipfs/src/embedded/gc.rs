//! Garbage collection: marks the blocks that pins hold, then removes the other blocks group by
//! group.
//!
//! Uploads, pins and reads continue during a collection. Marking reads blocks like any other
//! reader. Removal occupies the executor of a partition for a few blocks at a time.
//! [`GcGuard`](super::gc_guard::GcGuard) protects the blocks of unfinished uploads and pins.

mod automatic;
mod erasure;
mod marking;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::id::Cid;
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, timeout},
};

use self::marking::Marks;
pub(super) use self::{automatic::run_automatic_gc, erasure::Erasure};
use super::{
    Embedded, PinDepth,
    block_filter::BlockFilter,
    gc_guard::{GcRun, cid_key},
    store::{BlockGroup, BlockStore},
};
use crate::{GcEvent, IpfsError, IpfsStream};

/// Maximum time for which a collection or a removal waits for another one.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Removal of the unmarked blocks.
struct Sweep {
    store: BlockStore,
    marks: Arc<BlockFilter>,
    groups: Vec<BlockGroup>,
    _gc_run: GcRun,
}

impl Sweep {
    /// Removes blocks of the next group. Returns `None` after the last one. A failure does not end
    /// the removal.
    async fn next(&mut self) -> Result<Option<Vec<GcEvent>>, IpfsError> {
        let Some(group) = self.groups.pop() else {
            self.store.compact_all().await?;
            return Ok(None);
        };
        let swept = self.store.sweep(group, self.marks.clone()).await;
        Ok(Some(swept.unwrap_or_else(|error| {
            vec![GcEvent::Failed(error.to_string())]
        })))
    }
}

impl Embedded {
    /// Removes the blocks that belong to no pin, also those in the trash. Dropping the stream stops the removal.
    pub(super) async fn collect_garbage(&self) -> Result<IpfsStream<GcEvent>, IpfsError> {
        let mut trash = Marks::default();
        let removed = self
            .sweep_unmarked(async |unfinished| {
                // These marks only serve the count.
                if let Err(error) = self.mark_trash(&mut trash, None).await {
                    tracing::warn!(%error, "failed to read trash");
                }
                self.mark_pins(unfinished, false).await
            })
            .await?;
        let (trash, count) = (trash.blocks, self.collected_trash.clone());
        count.store(0, Ordering::Relaxed);
        Ok(removed
            .inspect_ok(move |event| {
                if let GcEvent::Removed(cid) = event
                    && cid_key(cid).is_some_and(|key| trash.contains(&key))
                {
                    count.fetch_add(1, Ordering::Relaxed);
                }
            })
            .boxed())
    }

    /// Waits for the end of another collection or removal, which the node may have started by itself.
    pub(super) async fn lock_gc(&self) -> Result<OwnedMutexGuard<()>, IpfsError> {
        let locked = timeout(LOCK_TIMEOUT, self.gc_lock.clone().lock_owned()).await;
        locked.map_err(|_| {
            IpfsError::rejected("garbage collection is running; try again after its end")
        })
    }

    /// Removes the blocks that `mark` does not return. It gets the pins that the node is fetching.
    async fn sweep_unmarked(
        &self,
        mark: impl AsyncFnOnce(Vec<(Cid, PinDepth)>) -> Result<BlockFilter, IpfsError>,
    ) -> Result<IpfsStream<GcEvent>, IpfsError> {
        let exclusive = self.lock_gc().await?;
        // Removing a block subtracts its size, so the size must be counted first.
        self.store.wait_until_counted().await?;
        // New pins protect their blocks from now on. Only the existing pins must be marked.
        let (gc_run, unfinished) = self.store.gc_guard().begin_gc();
        let started = Instant::now();
        self.store.read_all_packs().await?;
        let marks = Arc::new(mark(unfinished).await?);
        self.store.check_all_read()?;
        tracing::info!(blocks = marks.len(), duration = ?started.elapsed(), "marked pinned blocks");
        let sweep = Sweep {
            store: self.store.clone(),
            marks: marks.clone(),
            groups: self
                .store
                .groups_with(move |key| !marks.contains(key))
                .await?,
            _gc_run: gc_run,
        };
        let removed = stream::try_unfold(sweep, async |mut sweep| {
            let events = sweep.next().await?;
            let events = events.map(|events| stream::iter(events.into_iter().map(Ok)));
            Ok::<_, IpfsError>(events.map(|events| (events, sweep)))
        });
        // The next collection resets the counts, which the caller reads after the end of the stream.
        let keep_lock = move |_: &_| {
            let _held = &exclusive;
        };
        Ok(removed.try_flatten().inspect(keep_lock).boxed())
    }
}

#[cfg(test)]
mod tests;
