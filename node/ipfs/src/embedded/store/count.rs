//! Indexes and counts the blocks of earlier processes after a start.
//!
//! The node serves requests meanwhile. Lookups and writes wait for the index of the packs, and the
//! free space is unknown until all blocks are counted.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use tokio::time::{sleep, timeout_at};

use super::{
    BlockGroup, BlockStore, BlockStoreShared, IpfsError, PARTITIONS, Partition, Reader, StoreError,
    partition_of,
};

/// Delay before a failed count is repeated. The delay doubles after each failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// Time after the start in which uploads wait for the index.
const SHORT_START: Duration = Duration::from_secs(5);
/// Interval at which the manifests follow the checks of the pins.
const MANIFEST_INTERVAL: Duration = Duration::from_secs(2);

impl BlockStoreShared {
    /// Creates the directories, and reads the manifests. Without one of them, all pins must be checked.
    pub(super) fn prepare(&self) -> Result<(), StoreError> {
        let manifests = || self.partitions.iter().map(|partition| &partition.manifest);
        if self.files.prepare()? {
            manifests().for_each(|manifest| manifest.discard());
        }
        if manifests().filter(|manifest| !manifest.load()).count() > 0 {
            self.damage.report();
        }
        Ok(())
    }
}

impl BlockStore {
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
    /// process may not have synced. Compares the sizes with the manifests.
    pub(in super::super) async fn count_blocks(&self) -> Result<(), StoreError> {
        if !*self.0.indexed.borrow() {
            self.index_packs().await?;
        }
        let files = self.0.files.clone();
        let shards = self
            .0
            .readers
            .run(Reader::Client, move || files.shards())
            .await??;
        for shard in shards {
            let partition = self.0.partitions[partition_of(&shard)].clone();
            let (executor, files) = (partition.executor.clone(), self.0.files.clone());
            let counted =
                executor.run(move || files.count_shard(&mut partition.directories.lock(), &shard));
            let bytes = counted.await??;
            self.0.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        let mut changed = Vec::new();
        for partition in &self.0.partitions {
            let job = partition.clone();
            let finished = partition.executor.run(move || {
                job.manifest.finish_comparison();
                std::mem::take(&mut job.directories.lock().changed)
            });
            changed.extend(finished.await?);
        }
        self.0.counted.send_replace(true);
        for shard in changed {
            tracing::warn!(
                shard,
                "directory of blocks changed while IPFS node was stopped"
            );
            self.verify(BlockGroup::Shard(shard)).await?;
        }
        Ok(())
    }

    async fn index_packs(&self) -> Result<(), StoreError> {
        let partitions = self.0.partitions.iter().map(|partition| async move {
            let job = partition.clone();
            let numbers = partition.executor.run(move || job.packs.list()).await??;
            let (left, all) = (&partition.unread_packs, &partition.listed_packs);
            left.store(numbers.len(), Ordering::Relaxed);
            all.store(numbers.len(), Ordering::Relaxed);
            // A shutdown does not wait for the other packs.
            for number in numbers {
                let job = partition.clone();
                let indexed = partition.executor.run(move || job.packs.index_pack(number));
                indexed.await??;
                left.fetch_sub(1, Ordering::Relaxed);
            }
            Ok::<_, StoreError>(partition.packs.block_bytes())
        });
        let blocks = try_join_all(partitions).await?;
        self.0
            .used_bytes
            .fetch_add(blocks.iter().sum(), Ordering::Relaxed);

        self.0.indexed.send_replace(true);
        Ok(())
    }

    /// Writes and removes the manifests until the node stops.
    pub(in super::super) async fn keep_manifests(&self) {
        loop {
            sleep(MANIFEST_INTERVAL).await;
            for partition in &self.0.partitions {
                let manifest = partition.manifest.clone();
                if manifest.is_saved() != self.0.damage.is_resolved() {
                    let _ = partition
                        .executor
                        .run(move || manifest.follow_damage())
                        .await;
                }
            }
        }
    }

    /// Returns the percentage of the packs that the start has read, or `None` afterwards.
    pub(in super::super) fn loading(&self) -> Option<usize> {
        let percent = |partition: &Arc<Partition>| {
            let [left, all] = [&partition.unread_packs, &partition.listed_packs]
                .map(|n| n.load(Ordering::Relaxed));
            100 * all.saturating_sub(left) / all.max(1)
        };
        (!self.is_indexed())
            .then(|| self.0.partitions.iter().map(percent).sum::<usize>() / PARTITIONS)
    }

    /// Fails during a long start, so that an upload continues on other peers.
    pub(in super::super) async fn admit_upload(&self) -> Result<(), IpfsError> {
        let indexed = timeout_at(self.0.opened_at + SHORT_START, self.wait_until_indexed()).await;
        Ok(indexed.map_err(|_| {
            IpfsError::Unreachable(
                "the IPFS store still reads its packs after a start; retry when the peer is ready"
                    .to_owned(),
            )
        })??)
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

    /// Waits until the jobs of all partitions have run, and saves their manifests.
    pub(in super::super) async fn flush(&self) {
        let closed = self.0.partitions.iter().map(|partition| {
            let job = partition.clone();
            partition.executor.run(move || {
                if let Err(error) = job.packs.close() {
                    tracing::debug!(%error, "failed to write footer of pack");
                }
                job.manifest.follow_damage();
            })
        });
        join_all(closed).await;
    }
}
