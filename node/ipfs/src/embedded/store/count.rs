//! Indexes and counts the blocks of earlier processes after a start.
//!
//! The node serves requests meanwhile. Lookups and writes wait for the index of the packs, and the
//! free space is unknown until all blocks are counted.

use std::{sync::atomic::Ordering, time::Duration};

use futures::future::try_join_all;
use tokio::time::sleep;

use super::{BlockGroup, BlockStore, PARTITIONS, StoreError, partition_of, sizes::StoredSizes};

/// Delay before a failed count is repeated. The delay doubles after each failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

impl BlockStore {
    /// Passes the sizes at the last clean stop to the partitions. Without them, all pins must be
    /// checked.
    pub(super) fn set_previous_sizes(&self, sizes: Option<StoredSizes>) {
        let Some(sizes) = sizes else {
            self.0.damage.report();
            return;
        };
        for (shard, bytes) in sizes.shards {
            let mut directories = self.0.partitions[partition_of(&shard)].directories.lock();
            directories.previous_sizes.insert(shard, bytes);
        }
        *self.0.previous_packs.lock() = Some(sizes.packs);
    }

    /// Indexes and counts the blocks, and repeats this after errors.
    pub(in super::super) async fn count_blocks_with_retry(&self) {
        let mut delay = RETRY_DELAY;
        loop {
            match self.count_blocks().await {
                Ok(()) | Err(StoreError::Closed) => return,
                Err(error) => {
                    tracing::error!(%error, retry_in = ?delay, "failed to count blocks of IPFS store");
                }
            }
            sleep(delay).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Indexes the packs, counts the blocks in files, and syncs the directories that an earlier
    /// process may not have synced. Compares the sizes with those at the last clean stop.
    pub(in super::super) async fn count_blocks(&self) -> Result<(), StoreError> {
        if !*self.0.indexed.borrow() {
            self.index_packs().await?;
        }
        let files = self.0.files.clone();
        let shards = self.read_executor().run(move || files.shards()).await??;
        for shard in shards {
            let partition = self.0.partitions[partition_of(&shard)].clone();
            let (executor, files) = (partition.executor.clone(), self.0.files.clone());
            let counted =
                executor.run(move || files.count_shard(&mut partition.directories.lock(), &shard));
            let bytes = counted.await??;
            self.0.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        self.0.counted.send_replace(true);
        self.check_changed_shards().await
    }

    async fn index_packs(&self) -> Result<(), StoreError> {
        let partitions = self.0.partitions.iter().map(|partition| async move {
            let job = partition.clone();
            let numbers = partition.executor.run(move || job.packs.list()).await??;
            // A shutdown does not wait for the other packs.
            for number in numbers {
                let job = partition.clone();
                let indexed = partition.executor.run(move || job.packs.index_pack(number));
                indexed.await??;
            }
            Ok::<_, StoreError>((
                partition.packs.block_bytes(),
                partition.packs.record_bytes(),
            ))
        });
        let (blocks, records): (Vec<u64>, Vec<u64>) =
            try_join_all(partitions).await?.into_iter().unzip();
        self.0
            .used_bytes
            .fetch_add(blocks.iter().sum(), Ordering::Relaxed);
        let previous = self.0.previous_packs.lock().take();
        if previous.is_some_and(|previous| previous != records) {
            tracing::warn!("packs changed while IPFS node was stopped");
            self.0.damage.report();
        }
        self.0.indexed.send_replace(true);
        Ok(())
    }

    /// Verifies the blocks of the shards that changed while the node was stopped.
    async fn check_changed_shards(&self) -> Result<(), StoreError> {
        for n in 0..PARTITIONS {
            let (changed, missing) = {
                let mut directories = self.0.partitions[n].directories.lock();
                let missing = std::mem::take(&mut directories.previous_sizes);
                (std::mem::take(&mut directories.changed), missing)
            };
            if changed.is_empty() && missing.values().all(|bytes| *bytes == 0) {
                continue;
            }
            tracing::warn!(
                ?changed,
                missing = ?missing.keys(),
                "directories of blocks changed while IPFS node was stopped"
            );
            self.0.damage.report();
            for shard in changed {
                self.verify(BlockGroup::Shard(shard)).await?;
            }
        }
        Ok(())
    }

    /// Waits until the locations of all blocks in packs are known.
    pub(in super::super) async fn wait_until_indexed(&self) -> Result<(), StoreError> {
        if *self.0.indexed.borrow() {
            return Ok(());
        }
        let mut indexed = self.0.indexed.subscribe();
        let done = indexed.wait_for(|done| *done).await;
        done.map(|_| ()).map_err(|_| StoreError::Closed)
    }

    /// Waits until all blocks of earlier processes are counted and durable.
    pub(in super::super) async fn wait_until_counted(&self) -> Result<(), StoreError> {
        let mut counted = self.0.counted.subscribe();
        let done = counted.wait_for(|done| *done).await;
        done.map(|_| ()).map_err(|_| StoreError::Closed)
    }

    /// Waits until the jobs of all partitions have run. Then records the sizes of all blocks, unless
    /// a pin may be incomplete.
    pub(in super::super) async fn flush(&self) {
        let is_known = *self.0.counted.borrow() && self.0.damage.is_resolved();
        let closed = self.0.partitions.iter().map(|partition| {
            let job = partition.clone();
            partition.executor.run(move || {
                let sizes = job.directories.lock().sizes.clone();
                job.packs.close()?;
                Ok::<_, StoreError>((job.packs.record_bytes(), sizes))
            })
        });
        let closed = try_join_all(closed).await.map_err(StoreError::from);
        let written = async {
            let mut sizes = StoredSizes::default();
            for closed in closed? {
                let (packs, shards) = closed?;
                sizes.packs.push(packs);
                sizes.shards.extend(shards);
            }
            let files = self.0.files.clone();
            let write = move || files.write_sizes(&sizes);
            self.read_executor().run(write).await?
        };
        if is_known && let Err(error) = written.await {
            tracing::debug!(%error, "failed to write sizes of IPFS store");
        }
    }
}
