//! Lists, verifies and removes the blocks of the store, one group at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ipfs_cluster_protocol::id::Cid;

use super::{
    super::{
        block_filter::BlockFilter,
        gc_guard::{BlockKey, cid_key},
    },
    BlockStore, BlockStoreShared, PARTITIONS, Reader, StoreError,
    files::StoredBlock,
    partition_of,
};
use crate::{GcEvent, IpfsError};

/// Maximum number of blocks that one job removes, so that other jobs of the partition can run.
const BLOCKS_REMOVED_PER_JOB: usize = 64;

/// Group of blocks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) enum BlockGroup {
    /// Files of one shard.
    Shard(String),
    /// Blocks of one pack: number of the partition and number of the pack.
    Pack(usize, u32),
}

impl BlockGroup {
    fn partition(&self) -> usize {
        match self {
            Self::Shard(shard) => partition_of(shard),
            Self::Pack(partition, _) => *partition,
        }
    }
}

/// Result of verifying a group.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in super::super) struct VerifyCounts {
    pub(in super::super) valid: u64,
    pub(in super::super) corrupt: Vec<Cid>,
}

impl BlockStore {
    /// Returns all groups.
    pub(in super::super) async fn groups(&self) -> Result<Vec<BlockGroup>, StoreError> {
        self.groups_with(|_| true).await
    }

    /// Prepares a marking.
    pub(in super::super) async fn read_all_packs(&self) -> Result<(), IpfsError> {
        self.read_index().await?;
        for n in 0..PARTITIONS {
            let read = self
                .on_partition(n, move |store| store.partitions[n].packs.read_all_packs())
                .await;
            read.map_err(|error| {
                IpfsError::Rejected(format!(
                    "refused to remove blocks: {error}; repair the disk, or move this file away"
                ))
            })?;
        }
        Ok(())
    }

    /// Fails if a pack has become unreadable since [`Self::read_all_packs`].
    pub(in super::super) fn check_all_read(&self) -> Result<(), IpfsError> {
        match self
            .0
            .partitions
            .iter()
            .any(|partition| partition.packs.has_unread())
        {
            true => Err(IpfsError::rejected(
                "refused to remove blocks: a pack is unreadable; try again",
            )),
            false => Ok(()),
        }
    }

    /// Reads the index in order. This replaces a damaged one, and spares the lookups of a long walk their seeks.
    pub(in super::super) async fn read_index(&self) -> Result<(), StoreError> {
        self.groups_with(|_| false).await.map(drop)
    }

    /// Returns the groups that may have a selected block. Opens no pack.
    pub(in super::super) async fn groups_with(
        &self,
        is_selected: impl Fn(&BlockKey) -> bool + Send + Sync + 'static,
    ) -> Result<Vec<BlockGroup>, StoreError> {
        self.with_index(Reader::Upkeep, move |store| {
            let mut groups =
                Vec::from_iter(store.files.shards()?.into_iter().map(BlockGroup::Shard));
            for (n, partition) in store.partitions.iter().enumerate() {
                groups.extend(
                    partition
                        .packs
                        .packs_with(&is_selected)?
                        .into_iter()
                        .map(|number| BlockGroup::Pack(n, number)),
                );
            }
            Ok(groups)
        })
        .await
    }

    /// Removes the blocks of a group that are neither marked nor protected.
    pub(in super::super) async fn sweep(
        &self,
        group: BlockGroup,
        marks: Arc<BlockFilter>,
    ) -> Result<Vec<GcEvent>, StoreError> {
        self.remove_selected(group, |key| !marks.contains(key))
            .await
    }

    /// Removes stored blocks unless they are protected. The caller has checked that no pin holds them.
    pub(in super::super) async fn remove(&self, cids: &[Cid]) -> Result<Vec<GcEvent>, StoreError> {
        let mut events = self.remove_latest_records(cids).await?;
        // An interrupted compaction leaves a block in two packs.
        events.extend(self.remove_latest_records(cids).await?);
        Ok(events)
    }

    async fn remove_latest_records(&self, cids: &[Cid]) -> Result<Vec<GcEvent>, StoreError> {
        let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
        for cid in cids.iter().filter(|cid| !self.is_known_missing(cid)) {
            let Some(key) = cid_key(cid) else { continue };
            let cid = *cid;
            let group = match self
                .with_index(Reader::Client, move |store| store.find(&cid))
                .await?
            {
                (n, Some(at)) => BlockGroup::Pack(n, at.pack),
                (_, None) => BlockGroup::Shard(self.0.files.block_path(&cid).shard),
            };
            groups.entry(group).or_default().insert(key);
        }
        let mut events = Vec::new();
        for (group, keys) in groups {
            events.extend(
                self.remove_selected(group, |key| keys.contains(key))
                    .await?,
            );
        }
        Ok(events)
    }

    async fn remove_selected(
        &self,
        group: BlockGroup,
        is_selected: impl Fn(&BlockKey) -> bool,
    ) -> Result<Vec<GcEvent>, StoreError> {
        let mut selected = self.blocks_in_group(group.clone()).await?;
        selected.retain(|block| is_selected(&block.key));
        let executor = &self.0.partitions[group.partition()].executor;
        let mut events = Vec::new();
        for batch in selected.chunks(BLOCKS_REMOVED_PER_JOB) {
            let (store, group, batch) = (self.0.clone(), group.clone(), batch.to_vec());
            let batch = executor.run(move || store.remove(&group, batch));
            events.extend(batch.await?);
        }
        if let BlockGroup::Pack(n, number) = group {
            let compacted = self.on_partition(n, move |store| {
                store.partitions[n].packs.compact_if_needed(number)
            });
            if let Err(error) = compacted.await {
                // `compact_all` repeats the compaction.
                tracing::debug!(%error, "failed to compact pack");
            }
        }
        Ok(events)
    }

    /// Compacts the packs whose compaction failed during [`Self::sweep`], for example because the
    /// disk was full.
    pub(in super::super) async fn compact_all(&self) -> Result<(), StoreError> {
        // The space that one partition releases may be the space that another partition needs.
        for _ in 0..PARTITIONS {
            let mut result = Ok(());
            for partition in &self.0.partitions {
                let job = partition.clone();
                let compacted = partition.executor.run(move || job.packs.compact_all());
                result = result.and(compacted.await?);
            }
            match result {
                Ok(()) => return Ok(()),
                Err(error) => tracing::warn!(%error, "failed to release space of removed blocks"),
            }
        }
        Ok(())
    }

    /// Returns the blocks of a group, with CIDs of raw blocks.
    pub(in super::super) async fn list(&self, group: BlockGroup) -> Result<Vec<Cid>, StoreError> {
        let blocks = self.blocks_in_group(group).await?;
        Ok(blocks.into_iter().map(|block| block.cid).collect())
    }

    /// Verifies the blocks of a group. Moves corrupt blocks to `corrupt/`.
    pub(in super::super) async fn verify(
        &self,
        group: BlockGroup,
    ) -> Result<VerifyCounts, StoreError> {
        let mut counts = VerifyCounts::default();
        for cid in self.list(group).await? {
            match self.get(&cid).await {
                Ok(Some(_)) => counts.valid += 1,
                // The block was removed after the group was listed.
                Ok(None) => {}
                Err(StoreError::Corrupt { cid, .. }) => counts.corrupt.push(cid),
                Err(error) => return Err(error),
            }
        }
        Ok(counts)
    }

    async fn blocks_in_group(&self, group: BlockGroup) -> Result<Vec<StoredBlock>, StoreError> {
        match group {
            BlockGroup::Shard(shard) => {
                let files = self.0.files.clone();
                self.0
                    .readers
                    .run(Reader::Client, move || files.blocks_of(&shard))
                    .await?
            }
            // Jobs of this executor change the last pack.
            BlockGroup::Pack(n, number) => {
                self.on_partition(n, move |store| store.partitions[n].packs.blocks_of(number))
                    .await
            }
        }
    }
}

impl BlockStoreShared {
    /// Removes blocks that are not protected. Callers run this on the executor of the partition.
    fn remove(&self, group: &BlockGroup, blocks: Vec<StoredBlock>) -> Vec<GcEvent> {
        let mut events = Vec::with_capacity(blocks.len());
        for block in blocks {
            let result = self
                .gc_guard
                .remove_unless_protected(&block.key, || match group {
                    BlockGroup::Shard(shard) => {
                        let mut directories =
                            self.partitions[partition_of(shard)].directories.lock();
                        self.files.remove(&mut directories, &block).map(|()| true)
                    }
                    BlockGroup::Pack(n, number) => {
                        Ok(self.partitions[*n].packs.remove(*number, &block))
                    }
                });
            match result.transpose() {
                Ok(Some(true)) => {
                    self.count_removal(block.len, matches!(group, BlockGroup::Shard(_)));
                    events.push(GcEvent::Removed(block.cid));
                }
                Ok(_) => {}
                Err(error) => {
                    let text = format!("failed to remove block {}: {error}", block.cid);
                    events.push(GcEvent::Failed(text));
                }
            }
        }
        events
    }
}
