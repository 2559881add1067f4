//! Writes blocks. Writes that wait for the same partition share their sync.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared, try_join_all},
};
use ipfs_cluster_protocol::{
    content::{Block, hash::inline_data},
    id::Cid,
    limits::BLOCK_BYTES_MAX,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{BlockStore, BlockStoreShared, StoreError, cid_key, leaves::LeafKey};

/// A write of fewer than `SMALL_WRITE` blocks waits this long for others, if `MANY_IN_FLIGHT` blocks are requested.
const GATHER_TIME: Duration = Duration::from_millis(15);
const SMALL_WRITE: usize = 16;
const MANY_IN_FLIGHT: usize = 64;

/// Latest job that writes to a partition.
pub(super) struct QueuedWrite {
    /// Blocks of the job, until it starts.
    blocks: Weak<Mutex<Option<Vec<Block>>>>,
    gathers: bool,
    result: Shared<BoxFuture<'static, Result<(), StoreError>>>,
}

impl BlockStore {
    /// Stores blocks. They are durable when the method returns. The caller has verified them and
    /// protects them from garbage collection.
    pub(in super::super) async fn put(&self, blocks: Vec<Block>) -> Result<(), StoreError> {
        self.put_fetched(blocks, 0).await
    }

    /// Like [`Self::put`], while this number of blocks is requested from their sender.
    pub(in super::super) async fn put_fetched(
        &self,
        blocks: Vec<Block>,
        in_flight: usize,
    ) -> Result<(), StoreError> {
        let gathers = blocks.len() < SMALL_WRITE && in_flight >= MANY_IN_FLIGHT;
        let stored = self.store_blocks(blocks, gathers).await;
        if let Err(error) = &stored
            && *error != StoreError::Closed
        {
            self.0.write_errors.report(error);
            // The estimate may have missed the garbage that fills the store.
            self.0.garbage.set_unpins(true);
        }
        stored
    }

    async fn store_blocks(&self, blocks: Vec<Block>, gathers: bool) -> Result<(), StoreError> {
        let leaves = LeafKey::of_blocks(blocks.iter().map(|block| (&block.cid, &block.data[..])));
        let mut by_partition: BTreeMap<usize, Vec<Block>> = BTreeMap::new();
        let (mut incoming, mut names) = (0, BTreeSet::new());
        for block in blocks {
            let cid = &block.cid;
            if inline_data(cid).is_none() && names.insert(cid.0.hash().to_bytes()) {
                incoming += block.data.len() as u64;
                let partition = self.0.partition(cid);
                by_partition.entry(partition).or_default().push(block);
            }
        }
        self.wait_until_indexed().await;
        let (used, max) = (self.0.used_bytes(), self.0.storage_max);
        if used.saturating_add(incoming) > max {
            return Err(StoreError::StorageMaxReached {
                used,
                max,
                incoming,
            });
        }
        let writes = by_partition
            .into_iter()
            .map(|(n, blocks)| self.when_indexed(move || self.write(n, blocks.clone(), gathers)));
        let written = try_join_all(writes).await;
        match &written {
            Err(StoreError::DiskFull { .. }) => {
                *self.0.disk_full_since.lock() = Some(Instant::now());
            }
            Ok(written) if !written.is_empty() => *self.0.disk_full_since.lock() = None,
            Ok(_) | Err(_) => {}
        }
        written?;
        self.0.leaves.record(leaves);
        self.0.grown.notify_one();
        Ok(())
    }

    /// Adds blocks to the job that waits for the executor of the partition `n`, or to a new job.
    fn write(
        &self,
        n: usize,
        blocks: Vec<Block>,
        gathers: bool,
    ) -> Shared<BoxFuture<'static, Result<(), StoreError>>> {
        let partition = &self.0.partitions[n];
        let mut queued = partition.queued.lock();
        if let Some(job) = &*queued
            && (gathers || !job.gathers)
            && let Some(waiting) = job.blocks.upgrade()
            && let Some(waiting) = &mut *waiting.lock()
        {
            waiting.extend(blocks);
            return job.result.clone();
        }
        let (store, waiting) = (Arc::downgrade(&self.0), Arc::new(Mutex::new(Some(blocks))));
        let (blocks, pause) = (
            Arc::downgrade(&waiting),
            gathers.then(|| sleep(GATHER_TIME)),
        );
        let job = async move {
            if let Some(pause) = pause {
                pause.await;
            }
            let store = store.upgrade().ok_or(StoreError::Closed)?;
            let executor = store.partitions[n].executor.clone();
            executor
                .run(move || {
                    let blocks = waiting.lock().take();
                    store.write_and_report(n, blocks.unwrap_or_default())
                })
                .await?
        };
        let result = job.boxed().shared();
        queued
            .insert(QueuedWrite {
                blocks,
                gathers,
                result,
            })
            .result
            .clone()
    }
}

impl BlockStoreShared {
    fn write_and_report(&self, n: usize, mut blocks: Vec<Block>) -> Result<(), StoreError> {
        let (mut names, mut removed) = (BTreeSet::new(), Vec::new());
        blocks.retain(|block| names.insert(block.cid.0.hash().to_bytes()));
        let written = self.write(n, blocks, &mut removed);
        for cid in removed {
            match written {
                Ok(()) => self.damage.report_replaced(cid),
                Err(_) => self.damage.report(),
            }
        }
        written
    }

    /// Writes blocks of the partition `n`, on its executor. Adds those that replace damaged blocks to
    /// `removed`.
    fn write(
        &self,
        n: usize,
        blocks: Vec<Block>,
        removed: &mut Vec<Cid>,
    ) -> Result<(), StoreError> {
        self.files.check_free_space()?;
        let (partition, mut packed) = (&self.partitions[n], Vec::with_capacity(blocks.len()));
        for block in blocks {
            let key = cid_key(&block.cid).filter(|_| block.data.len() <= BLOCK_BYTES_MAX);
            let key = key.ok_or_else(|| {
                StoreError::io(&self.files.packs(n), &ErrorKind::InvalidInput.into())
            })?;
            let is_new =
                partition.packs.lacks(&key) && self.files.possible_path(&block.cid).is_none();
            // An interrupted compaction leaves two records.
            while !is_new && self.remove_if_different(n, &block)? {
                removed.push(block.cid);
            }
            if self.files.len(&block.cid)? == Some(block.data.len() as u64) {
                let shard = self.files.block_path(&block.cid).shard;
                self.file_bytes.fetch_add(
                    self.files
                        .count_shard(&mut partition.directories.lock(), &shard)?,
                    Ordering::Relaxed,
                );
            } else {
                packed.push((key, block));
            }
        }
        self.garbage.add(partition.packs.write(&packed)?);
        Ok(())
    }
}
