//! Finds and reads blocks in packs and files.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::{DAG_PB, RAW, hash::inline_data},
    id::Cid,
};

use super::{
    BlockStore, BlockStoreShared, LOOKUPS_MAX, Reader, StoreError, cid_key, packs::Location,
};
use crate::integrity::Stored;

type ReadBlock = (Option<Location>, Result<Option<Bytes>, StoreError>);

pub(super) struct Lookup {
    blocks: Vec<Option<Stored>>,
    /// Partitions and numbers of packs whose lengths differ from the index.
    changed_packs: Vec<(usize, u32)>,
}

impl BlockStore {
    /// Runs an operation as soon as the index is loaded, and again after a damaged one is replaced.
    pub(super) async fn when_indexed<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let mut attempts = 1;
        loop {
            self.wait_until_indexed().await;
            match attempt().await {
                Err(error)
                    if error.is_loading() && attempts < LOOKUPS_MAX * self.0.partitions.len() =>
                {
                    attempts += 1
                }
                result => return result,
            }
        }
    }

    /// Runs a read that needs the index.
    pub(super) async fn with_index<T: Send + 'static>(
        &self,
        reader: Reader,
        read: impl Fn(&BlockStoreShared) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Result<T, StoreError> {
        let read = Arc::new(read);
        self.when_indexed(|| {
            let (store, read) = (self.0.clone(), read.clone());
            async move { self.0.readers.run(reader, move || read(&store)).await? }
        })
        .await
    }

    /// Runs a job that needs the index on the executor of the partition `n`.
    pub(super) async fn on_partition<T: Send + 'static>(
        &self,
        n: usize,
        job: impl Fn(&BlockStoreShared) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Result<T, StoreError> {
        let job = Arc::new(job);
        self.when_indexed(|| {
            let (store, job) = (self.0.clone(), job.clone());
            async move {
                self.0.partitions[n]
                    .executor
                    .run(move || job(&store))
                    .await?
            }
        })
        .await
    }

    /// Returns the sizes of blocks, or `None` for missing blocks.
    pub(in super::super) async fn block_sizes(
        &self,
        cids: Vec<Cid>,
    ) -> Result<Vec<Option<u64>>, StoreError> {
        Ok(self
            .locate(cids)
            .await?
            .into_iter()
            .map(|block| Some(block?.len))
            .collect())
    }

    /// Returns for each block whether the index knows it as a leaf of dag-pb. Opens no pack.
    pub(in super::super) async fn are_leaves(
        &self,
        cids: Vec<Cid>,
    ) -> Result<Vec<bool>, StoreError> {
        if cids.is_empty() {
            return Ok(Vec::new());
        }
        self.with_index(Reader::Upkeep, move |store| {
            cids.iter()
                .map(|cid| Ok(store.find(cid)?.1.is_some_and(|at| at.is_leaf)))
                .collect()
        })
        .await
    }

    /// Returns what the store knows about blocks without reading them, or `None` for missing blocks.
    pub(in super::super) async fn locate(
        &self,
        cids: Vec<Cid>,
    ) -> Result<Vec<Option<Stored>>, StoreError> {
        let cids = Arc::new(cids);
        for attempt in 1..=LOOKUPS_MAX {
            if cids.iter().all(|cid| self.0.is_missing(cid)) {
                return Ok(vec![None; cids.len()]);
            }
            let cids = cids.clone();
            let lookup = self
                .with_index(Reader::Client, move |store| store.locate(&cids))
                .await?;
            // A length also differs while a collection writes the footer.
            let mut is_current = lookup.changed_packs.is_empty() || attempt == LOOKUPS_MAX;
            for (n, number) in lookup.changed_packs {
                is_current &= self
                    .on_partition(n, move |store| store.partitions[n].packs.check_file(number))
                    .await?;
            }
            if is_current {
                return Ok(lookup.blocks);
            }
        }
        Err(StoreError::loading(Path::new("index")))
    }
}

impl BlockStoreShared {
    /// Returns whether a block is known to be missing without a read of the disk.
    pub(super) fn is_missing(&self, cid: &Cid) -> bool {
        let packs = &self.partitions[self.partition(cid)].packs;
        inline_data(cid).is_none()
            && cid_key(cid).is_none_or(|key| packs.lacks(&key))
            && self.files.possible_path(cid).is_none()
    }

    /// Returns the partition of a block, and its place in a pack.
    pub(super) fn find(&self, cid: &Cid) -> Result<(usize, Option<Location>), StoreError> {
        let n = self.partition(cid);
        Ok((
            n,
            cid_key(cid).map_or(Ok(None), |key| self.partitions[n].packs.find(&key))?,
        ))
    }

    /// Looks up blocks, and checks the lengths of their packs.
    pub(super) fn locate(&self, cids: &[Cid]) -> Result<Lookup, StoreError> {
        let (mut blocks, mut packs) = (Vec::with_capacity(cids.len()), BTreeSet::new());
        for cid in cids {
            let is_raw = cid.0.codec() == RAW;
            let unpacked = |len| Stored {
                len,
                is_leaf: is_raw,
                place: Default::default(),
                hashed_at: None,
            };
            blocks.push(match (inline_data(cid), self.find(cid)?) {
                (Some(data), _) => Some(unpacked(data.len() as u64)),
                (None, (_, None)) => self.files.len(cid)?.map(unpacked),
                (None, (n, Some(at))) => {
                    packs.insert((n, at.pack));
                    Some(Stored {
                        len: at.len.into(),
                        is_leaf: is_raw || at.is_leaf && cid.0.codec() == DAG_PB,
                        place: [at.pack, n as u32, at.offset],
                        hashed_at: at.hashed_at,
                    })
                }
            });
        }
        let mut changed_packs = Vec::new();
        for (n, number) in packs {
            if !self.partitions[n].packs.is_complete(number)? {
                changed_packs.push((n, number));
            }
        }
        Ok(Lookup {
            blocks,
            changed_packs,
        })
    }

    /// Reads a block without verifying it.
    pub(super) fn read(&self, cid: &Cid) -> Result<Option<Bytes>, StoreError> {
        let packs = &self.partitions[self.partition(cid)].packs;
        match cid_key(cid).map_or(Ok(None), |key| packs.read(&key))? {
            Some(data) => Ok(Some(data)),
            None => self.files.read(cid),
        }
    }

    /// Reads the first blocks of a list in the order of the disk, up to this size and at least one.
    pub(super) fn read_batch(
        &self,
        cids: &[Cid],
        bytes_max: usize,
    ) -> Result<Vec<ReadBlock>, StoreError> {
        let (mut places, mut bytes) = (Vec::new(), 0);
        for (position, cid) in cids.iter().enumerate() {
            let (n, place) = self.find(cid)?;
            places.push((n, place, position));
            bytes += match place {
                Some(place) => u64::from(place.len),
                None => self.files.len(cid).ok().flatten().unwrap_or(0),
            };
            if bytes >= bytes_max as u64 {
                break;
            }
        }
        places.sort_unstable();
        let mut blocks = vec![(None, Ok(None)); places.len()];
        for (n, place, position) in places {
            let packed = place.map_or(Ok(None), |at| {
                self.partitions[n].packs.read_at(at.pack, at.offset, at.len)
            });
            blocks[position] = (
                place,
                if packed == Ok(None) {
                    self.read(&cids[position])
                } else {
                    packed
                },
            );
        }
        Ok(blocks)
    }
}
