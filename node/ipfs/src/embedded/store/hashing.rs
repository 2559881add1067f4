//! Finds blocks that have changed on the disk, and moves them to the directory `corrupt`.

use std::path::PathBuf;

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::{
        Block,
        hash::{inline_data, verify},
    },
    id::Cid,
};
use ipfs_cluster_runtime::env::wall_clock;

use super::{
    BlockStore, BlockStoreShared, PARTITIONS, Reader, StoreError, cid_key, leaves::LeafKey,
};
use crate::integrity::BlockState;

/// Number of bytes after which a read of several blocks ends, so that it hardly delays clients.
const HASHED_BYTES_PER_JOB: usize = 1024 * 1024;

impl BlockStore {
    /// Reads and hashes the first blocks of a list, at least one. Moves corrupt blocks aside.
    pub(in super::super) async fn hash_blocks(
        &self,
        cids: Vec<Cid>,
    ) -> Result<Vec<BlockState>, StoreError> {
        let blocks = self
            .with_index(Reader::Upkeep, move |store| store.hash_blocks(&cids))
            .await?;
        let mut states = Vec::with_capacity(blocks.len());
        for (cid, state, has_corrupt_header) in blocks {
            states.push(match state {
                BlockState::Whole(data) if has_corrupt_header => self.rewrite(cid, data).await?,
                BlockState::Corrupt => match self.quarantine(cid).await {
                    Ok(Some(data)) => BlockState::Whole(data),
                    Err(StoreError::Closed) => return Err(StoreError::Closed),
                    Err(error) if error.is_transient() => return Err(error),
                    Ok(None) | Err(_) => BlockState::Corrupt,
                },
                state => state,
            });
        }
        Ok(states)
    }

    /// Hashes the last pack before a position. Returns its position and its hashed bytes.
    pub(in super::super) async fn hash_pack(
        &self,
        before: u64,
    ) -> Result<Option<(u64, u64)>, StoreError> {
        self.wait_until_counted().await?;
        self.wait_until_indexed().await;
        let last = self
            .0
            .partitions
            .iter()
            .enumerate()
            .filter_map(|(n, partition)| {
                let end = before.saturating_sub(n as u64).div_ceil(PARTITIONS as u64);
                Some((
                    partition
                        .packs
                        .last_below(end.try_into().unwrap_or(u32::MAX))?,
                    n,
                ))
            });
        let Some((number, n)) = last.max() else {
            return self.read_index().await.map(|()| None);
        };
        let (partition, at, mut bytes) = (self.0.partitions[n].clone(), wall_clock(), 0);
        let (job, executor) = (partition.clone(), partition.executor.clone());
        if let Ok(hashing) = self
            .on_partition(n, move |store| {
                store.partitions[n].packs.begin_hashing(number)
            })
            .await
            .inspect_err(
                |error| tracing::error!(%error, hint = "check the disk", "failed to read pack"),
            )
            && let Some(whole) = self
                .0
                .readers
                .run(Reader::Upkeep, move || job.packs.hash(hashing))
                .await?
        {
            bytes = whole.bytes();
            executor
                .run(move || partition.packs.end_hashing(whole, at))
                .await?;
        }
        Ok(Some((
            u64::from(number) * PARTITIONS as u64 + n as u64,
            bytes,
        )))
    }

    /// Gives a whole block a new record in its pack. The block counts only if this works.
    async fn rewrite(&self, cid: Cid, data: Bytes) -> Result<BlockState, StoreError> {
        let (store, n) = (self.0.clone(), self.0.partition(&cid));
        let block = Block {
            cid,
            data: data.clone(),
        };
        let written = self.0.partitions[n].executor.run(move || {
            let packs = &store.partitions[n].packs;
            cid_key(&cid).map_or(Ok(()), |key| packs.rewrite(key, block))
        });
        written.await?.map(|()| BlockState::Whole(data))
    }

    /// Records that a block has matched its hash, so that the next attempt to pin it need not read it.
    pub(in super::super) fn set_hashed(&self, cid: &Cid, data: &[u8]) {
        let leaves = LeafKey::of_blocks([(cid, data)].into_iter());
        self.0.leaves.record(leaves);
    }

    /// Moves a corrupt block aside and returns an error, or returns the block if it is valid now.
    ///
    /// Runs on the executor that writes the block, because the block may have been replaced since
    /// the failed read.
    pub(super) async fn quarantine(&self, cid: Cid) -> Result<Option<Bytes>, StoreError> {
        let n = self.0.partition(&cid);
        let moved = self.on_partition(n, move |store| {
            let Some(data) = store.read(&cid)? else {
                return Ok(None);
            };
            if verify(&cid, &data).is_ok() {
                return Ok(Some(data));
            }
            let path = store.move_aside(n, &cid, &data)?;
            store.damage.add_corrupt(cid);
            Err(StoreError::Corrupt { cid, path })
        });
        moved.await
    }
}

impl BlockStoreShared {
    /// Returns the states of the first blocks, and whether their records have corrupt headers.
    fn hash_blocks(&self, cids: &[Cid]) -> Result<Vec<(Cid, BlockState, bool)>, StoreError> {
        let mut blocks = Vec::new();
        for ((place, read), &cid) in self
            .read_batch(cids, HASHED_BYTES_PER_JOB)?
            .into_iter()
            .zip(cids)
        {
            let inline = inline_data(&cid).map(Bytes::copy_from_slice);
            let state = match inline.map_or(read, |data| Ok(Some(data))) {
                Ok(Some(data)) => BlockState::of(&cid, data),
                Ok(None) => BlockState::Missing,
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => BlockState::Unreadable(error.to_string()),
            };
            let has_corrupt_header = match (&state, place) {
                (BlockState::Whole(data), Some(at)) => self.partitions[self.partition(&cid)]
                    .packs
                    .has_corrupt_header(at, cid.0.hash(), data),
                _ => false,
            };
            blocks.push((cid, state, has_corrupt_header));
        }
        let whole = blocks.iter().filter_map(|(cid, state, _)| match state {
            BlockState::Whole(data) => Some((cid, &data[..])),
            _ => None,
        });
        self.leaves.record(LeafKey::of_blocks(whole));
        Ok(blocks)
    }

    /// Removes the stored copy of a valid block, unless it has the same bytes. Returns whether there
    /// was such a copy. Callers run this on the executor of the partition `n`.
    pub(super) fn remove_if_different(&self, n: usize, block: &Block) -> Result<bool, StoreError> {
        let cid = &block.cid;
        let stored = match self.read(cid) {
            Ok(None) => return Ok(false),
            Ok(Some(data)) if data == block.data => {
                let packs = &self.partitions[n].packs;
                cid_key(cid).map_or(Ok(()), |key| packs.rewrite(key, block.clone()))?;
                return Ok(false);
            }
            Ok(Some(data)) => data,
            // An error that does not concern the stored bytes also prevents their replacement.
            Err(error) if error.is_transient() || self.locate(&[*cid]).is_err() => {
                return Err(error);
            }
            // A read error may be temporary, so such a record stays until it is replaced.
            Err(_) => match cid_key(cid).zip(self.find(cid)?.1) {
                Some((key, old)) => {
                    return self.partitions[n]
                        .packs
                        .replace(old, key, block.clone())
                        .map(|()| false);
                }
                // A separate file keeps its bytes.
                None => Bytes::new(),
            },
        };
        self.damage.report_corrupt(*cid);
        self.move_aside(n, cid, &stored)?;
        Ok(true)
    }

    /// Removes a bad block and keeps its bytes for a manual recovery. Returns its former file.
    fn move_aside(&self, n: usize, cid: &Cid, data: &[u8]) -> Result<PathBuf, StoreError> {
        let packs = &self.partitions[n].packs;
        self.partitions[n].manifest.discard();
        let Some((key, at)) = cid_key(cid).zip(self.find(cid)?.1) else {
            self.count_removal(
                self.files
                    .quarantine(&mut self.partitions[n].directories.lock(), cid)?,
                true,
            );
            return Ok(self.files.block_path(cid).path);
        };
        self.files.write_quarantined(cid, data)?;
        packs.prepare_replacement(at);
        packs.remove(at.pack, &at.block(key, *cid));
        self.count_removal(at.len.into(), false);
        if let Err(error) = packs.compact_if_needed(at.pack) {
            tracing::warn!(%error, %cid, "failed to remove corrupt block permanently");
        }
        Ok(packs.path(at.pack))
    }
}
