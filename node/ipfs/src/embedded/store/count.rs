//! Indexes and counts the blocks of earlier processes after a start.
//!
//! The node serves requests meanwhile. Lookups and writes wait for the index of the packs, and the
//! free space is unknown until all blocks are counted.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::{join, join_all, select_all};
use tokio::time::{sleep, timeout_at};

use super::{
    BlockGroup, BlockStore, BlockStoreShared, IpfsError, PARTITIONS, Partition, Reader, StoreError,
    partition_of,
};

/// Delay before a failed count is repeated. The delay doubles after each failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
const PACKS_PER_JOB: usize = 4;
/// Time after the start in which uploads wait for the index.
const SHORT_START: Duration = Duration::from_secs(5);
/// Interval at which the manifests follow the checks of the pins, and the index follows the packs.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

impl BlockStoreShared {
    /// Creates the directories, and reads the manifests. Without one of them, all pins must be checked.
    pub(super) fn prepare(&self) -> Result<(), StoreError> {
        let manifests = || self.partitions.iter().map(|partition| &partition.manifest);
        let is_new = self.files.is_new();
        let was_older = self.files.prepare()?;
        if was_older {
            manifests().for_each(|manifest| manifest.discard());
        }
        if manifests().filter(|manifest| !manifest.load()).count() > 0 {
            if is_new || was_older {
                self.files.set_first_check(true);
            }
            match is_new || was_older || self.files.awaits_first_check() {
                true => self.damage.report_routine(),
                false => self.damage.report(),
            }
        }
        Ok(())
    }
}

impl Partition {
    async fn wait_for_index(&self, is_loaded: bool) {
        let _ = self
            .packs
            .loaded()
            .subscribe()
            .wait_for(|now| *now == is_loaded)
            .await;
    }

    /// A shutdown waits for one job only.
    async fn load_index(self: &Arc<Self>) -> Result<(), StoreError> {
        if *self.packs.loaded().borrow() {
            return Ok(());
        }
        let job = self.clone();
        let numbers = self.executor.run(move || job.packs.list()).await??;
        self.unread_packs.store(numbers.len(), Ordering::Relaxed);
        self.listed_packs.store(numbers.len(), Ordering::Relaxed);
        for numbers in numbers.chunks(PACKS_PER_JOB).map(<[u32]>::to_vec) {
            let job = self.clone();
            self.executor
                .run(move || {
                    numbers.into_iter().try_for_each(|number| {
                        job.unread_packs.fetch_sub(1, Ordering::Relaxed);
                        job.packs.index_pack(number)
                    })
                })
                .await??;
            // A step for each job keeps up with a long start, and hardly delays a short one.
            if self.packs.needs_upkeep() {
                let job = self.clone();
                self.executor.run(move || job.packs.upkeep()).await?;
            }
        }
        let manifest = self.manifest.clone();
        self.executor
            .run(move || manifest.compare_with_pins())
            .await?;
        self.packs.loaded().send_replace(true);
        Ok(())
    }

    async fn keep_index(self: &Arc<Self>) {
        let mut is_due = self.packs.needs_upkeep();
        while is_due {
            let job = self.clone();
            is_due = self.executor.run(move || job.packs.upkeep()).await == Ok(true);
        }
    }
}

impl BlockStore {
    /// Indexes and counts the blocks, and repeats this after errors and after damage of the index.
    pub(in super::super) async fn count_blocks_with_retry(&self) {
        let mut delay = RETRY_DELAY;
        loop {
            match self.count_blocks().await {
                Err(StoreError::Closed) => return,
                Ok(()) => {
                    self.wait_for_damaged_index().await;
                    delay = RETRY_DELAY;
                    continue;
                }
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
        join_all(self.0.partitions.iter().map(Partition::load_index))
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        if *self.0.counted.borrow() {
            return Ok(());
        }
        let compare = |job: Arc<Partition>| {
            self.0
                .readers
                .run(Reader::Upkeep, move || job.packs.changed())
        };
        let compared = join_all(self.0.partitions.iter().cloned().map(compare)).await;
        for (partition, changed) in self.0.partitions.iter().zip(compared) {
            for number in changed?? {
                let job = partition.clone();
                partition
                    .executor
                    .run(move || job.packs.check_file(number))
                    .await??;
            }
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
            self.0.file_bytes.fetch_add(bytes, Ordering::Relaxed);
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
            // Only this task replaces a damaged index.
            tokio::select! {
                biased;
                () = self.wait_for_damaged_index() => break,
                verified = self.verify(BlockGroup::Shard(shard)) => drop(verified?),
            }
        }
        Ok(())
    }

    async fn wait_for_damaged_index(&self) {
        select_all(
            self.0
                .partitions
                .iter()
                .map(|partition| Box::pin(partition.wait_for_index(false))),
        )
        .await;
    }

    /// Writes the index and the manifests until the node stops.
    pub(in super::super) async fn keep_files(&self) {
        let upkeep = join_all(self.0.partitions.iter().map(|partition| async move {
            loop {
                sleep(UPKEEP_INTERVAL).await;
                let manifest = partition.manifest.clone();
                if manifest.is_saved() != self.0.damage.is_resolved() {
                    let _ = partition
                        .executor
                        .run(move || manifest.follow_damage())
                        .await;
                }
                partition.keep_index().await;
            }
        }));
        join(upkeep, self.end_first_check()).await;
    }

    /// Records the end of the first check as soon as the manifests exist.
    async fn end_first_check(&self) {
        while !self
            .0
            .partitions
            .iter()
            .all(|partition| partition.manifest.is_saved())
        {
            sleep(UPKEEP_INTERVAL).await;
        }
        let files = self.0.files.clone();
        let _ = self
            .0
            .readers
            .run(Reader::Upkeep, move || files.set_first_check(false))
            .await;
    }

    /// Returns the percentage of the packs that the start has read, or `None` afterwards.
    pub(in super::super) fn loading(&self) -> Option<usize> {
        let percent = |partition: &Arc<Partition>| {
            let [left, all] = [&partition.unread_packs, &partition.listed_packs]
                .map(|n| n.load(Ordering::Relaxed));
            if *partition.packs.loaded().borrow() {
                100
            } else {
                100 * all.saturating_sub(left) / all.max(1)
            }
        };
        (!self.is_indexed())
            .then(|| self.0.partitions.iter().map(percent).sum::<usize>() / PARTITIONS)
    }

    /// Fails during a long start, so that an upload continues on other peers.
    pub(in super::super) async fn admit_upload(&self) -> Result<(), IpfsError> {
        let indexed = timeout_at(self.0.opened_at + SHORT_START, self.wait_until_indexed()).await;
        indexed.map_err(|_| {
            IpfsError::Unreachable(
                "the IPFS store still reads its packs after a start; retry when the peer is ready"
                    .to_owned(),
            )
        })
    }

    /// Waits until the locations of all blocks in packs are known.
    pub(in super::super) async fn wait_until_indexed(&self) {
        for partition in self
            .0
            .partitions
            .iter()
            .filter(|partition| !*partition.packs.loaded().borrow())
        {
            partition.wait_for_index(true).await;
        }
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
                    tracing::debug!(%error, "failed to save index");
                }
                job.manifest.follow_damage();
            })
        });
        join_all(closed).await;
    }
}
