//! Garbage collection: marks the blocks that pins hold, then removes the other blocks group by
//! group.
//!
//! Uploads, pins and reads continue during a collection. Marking reads blocks like any other
//! reader. Removal occupies the executor of a partition for a few blocks at a time.
//! [`GcGuard`](super::gc_guard::GcGuard) protects the blocks of unfinished uploads and pins.

mod marking;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use tokio::{sync::OwnedMutexGuard, time::Instant};

use super::{
    Embedded,
    block_filter::BlockFilter,
    gc_guard::GcRun,
    store::{BlockGroup, BlockStore},
};
use crate::{GcEvent, IpfsError, IpfsStream};

/// Percentage of the storage limit above which an automatic garbage collection starts.
const GC_START_PERCENT: u64 = 90;
/// Percentage of the storage limit at which an automatic garbage collection ends.
const GC_STOP_PERCENT: u64 = 80;
/// Delay between two automatic garbage collections.
const GC_PAUSE: Duration = Duration::from_secs(60);

/// Removal of the unmarked blocks.
struct Sweep {
    store: BlockStore,
    marks: Arc<BlockFilter>,
    groups: Vec<BlockGroup>,
    _gc_run: GcRun,
    _exclusive: OwnedMutexGuard<()>,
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
    /// Removes the blocks that belong to no pin. Dropping the stream stops the removal.
    pub(super) async fn collect_garbage(&self) -> Result<IpfsStream<GcEvent>, IpfsError> {
        let exclusive = self.gc_lock.clone().try_lock_owned();
        let exclusive =
            exclusive.map_err(|_| IpfsError::rejected("garbage collection is already running"))?;
        // Removing a block subtracts its size, so the size must be counted first.
        self.store.wait_until_counted().await?;
        // New pins protect their blocks from now on. Only the existing pins must be marked.
        let (gc_run, unfinished) = self.store.gc_guard().begin_gc();
        let started = Instant::now();
        let marks = self.mark_pins(unfinished, false).await?;
        tracing::info!(blocks = marks.len(), duration = ?started.elapsed(), "marked pinned blocks");
        let sweep = Sweep {
            store: self.store.clone(),
            marks: Arc::new(marks),
            groups: self.store.groups().await?,
            _gc_run: gc_run,
            _exclusive: exclusive,
        };
        let removed = stream::try_unfold(sweep, async |mut sweep| {
            let events = sweep.next().await?;
            let events = events.map(|events| stream::iter(events.into_iter().map(Ok)));
            Ok::<_, IpfsError>(events.map(|events| (events, sweep)))
        });
        Ok(removed.try_flatten().boxed())
    }

    /// Removes blocks if the store is nearly full. Returns their number, or `None` if the store has
    /// enough space.
    async fn collect_if_nearly_full(&self) -> Result<Option<u64>, IpfsError> {
        let max = self.store.storage_max();
        if !exceeds_percent(self.store.used_bytes().await?, max, GC_START_PERCENT) {
            return Ok(None);
        }
        let mut removed = 0;
        let mut garbage = self.collect_garbage().await?;
        while exceeds_percent(self.store.used_bytes().await?, max, GC_STOP_PERCENT)
            && let Some(event) = garbage.try_next().await?
        {
            match event {
                GcEvent::Removed(_) => removed += 1,
                GcEvent::Failed(error) => tracing::warn!(error, "failed to remove block"),
            }
        }
        Ok(Some(removed))
    }
}

fn exceeds_percent(used: u64, max: u64, percent: u64) -> bool {
    u128::from(used) * 100 > u128::from(max) * u128::from(percent)
}

/// Collects garbage whenever the store is nearly full.
pub(super) async fn run_automatic_gc(node: Weak<Embedded>) {
    loop {
        let Some(store) = node.upgrade().map(|node| node.store.clone()) else {
            return;
        };
        store.wait_for_growth().await;
        drop(store);
        let Some(node) = node.upgrade() else { return };
        match node.collect_if_nearly_full().await {
            Ok(None) => continue,
            Ok(Some(blocks)) => {
                tracing::info!(
                    blocks,
                    "collected garbage because IPFS store was nearly full"
                );
            }
            Err(error) => {
                tracing::warn!(%error, "failed to collect garbage in nearly full IPFS store");
            }
        }
        drop(node);
        tokio::time::sleep(GC_PAUSE).await;
    }
}

#[cfg(test)]
mod tests;
