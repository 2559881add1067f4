//! Finds the blocks in the packs of one partition. New entries are in memory, and older ones in [segments](super::segment).
//!
//! An entry names its pack by an ID. A pack that loses blocks gets a new ID and new entries, which ends all
//! earlier ones without tombstones.
//!
//! **Invariant:** the index is a cache. Only the footer of a pack and explicit removals decide which of its blocks
//! stay. A lookup in a damaged index fails, and never reports a block as missing.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    sync::{Arc, atomic::Ordering},
};

use ipfs_cluster_protocol::time::Timestamp;
use tokio::sync::watch;

use super::{
    BlockKey, PackEntry, Packs, StoreError,
    segment::{Entry, Segment},
};

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pack {
    pub(super) id: u32,
    /// Number of blocks, without removed ones.
    pub(super) blocks: u32,
    /// Size of these blocks, and of their records.
    pub(super) block_bytes: u32,
    pub(super) record_bytes: u32,
    /// Number of entries with the leaf flag.
    pub(super) leaves: u32,
    /// Offset after the last record.
    pub(super) end: u32,
    /// Length of the file with its footer, or 0 without one. Each removal changes it.
    pub(super) sealed_len: u32,
    /// The blocks before this offset have matched their hashes at `hashed_at`.
    pub(super) hashed_end: u32,
    pub(super) hashed_at: Timestamp,
}

/// Location of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) struct Location {
    pub(in super::super) pack: u32,
    pub(in super::super) offset: u32,
    pub(in super::super) len: u32,
    /// Whether the bytes are a node of dag-pb without links. `false` if that is unknown.
    pub(in super::super) is_leaf: bool,
    pub(in super::super) hashed_at: Option<Timestamp>,
}

#[derive(Default)]
pub(super) struct Index {
    pub(super) packs: BTreeMap<u32, Pack>,
    /// Numbers of the packs by their IDs.
    pub(super) numbers: HashMap<u32, u32>,
    /// Removed records that their packs still list, with their offsets.
    pub(super) removed: BTreeMap<u32, BTreeSet<(u32, BlockKey)>>,
    /// Packs that could not be read.
    pub(super) unread: BTreeSet<u32>,
    pub(super) recent: BTreeSet<Entry>,
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) last_id: u32,
    pub(super) block_bytes: u64,
    /// Number of changes of sealed packs since the last checkpoint.
    pub(super) unsaved: usize,
    /// Changes whenever entries end.
    pub(super) version: u64,
}

impl Index {
    /// Adds a pack, or replaces all its entries.
    pub(super) fn set_pack(
        &mut self,
        number: u32,
        entries: &[PackEntry],
        end: u32,
        sealed_len: u32,
    ) {
        self.drop_pack(number);
        self.last_id = self.last_id.wrapping_add(1);
        self.numbers.insert(self.last_id, number);
        self.packs.insert(
            number,
            Pack {
                id: self.last_id,
                sealed_len,
                ..Pack::default()
            },
        );
        self.unsaved += usize::from(sealed_len > 0);
        self.append(number, entries, end);
    }

    pub(super) fn append(&mut self, number: u32, entries: &[PackEntry], end: u32) {
        let Some(pack) = self.packs.get_mut(&number) else {
            return;
        };
        pack.end = end;
        for entry @ &PackEntry {
            key,
            offset,
            len,
            is_leaf,
            ..
        } in entries
        {
            self.recent.insert(Entry {
                key: u128::from_be_bytes(key),
                id: pack.id,
                offset,
                len,
                is_leaf,
            });
            pack.blocks += 1;
            pack.leaves += u32::from(is_leaf);
            pack.block_bytes = pack.block_bytes.saturating_add(len);
            pack.record_bytes = pack.record_bytes.saturating_add(entry.record_bytes());
            self.block_bytes += u64::from(len);
        }
    }

    pub(super) fn drop_pack(&mut self, number: u32) {
        if let Some(pack) = self.packs.remove(&number) {
            self.numbers.remove(&pack.id);
            self.removed.remove(&number);
            self.block_bytes = self.block_bytes.saturating_sub(pack.block_bytes.into());
            self.unsaved += usize::from(pack.sealed_len > 0);
            self.version += 1;
        }
    }

    /// Removes a record, and returns whether it was there.
    pub(super) fn remove(&mut self, number: u32, entry: &PackEntry) -> bool {
        let Some(pack) = self.packs.get_mut(&number) else {
            return false;
        };
        if !self
            .removed
            .entry(number)
            .or_default()
            .insert((entry.offset, entry.key))
        {
            return false;
        }
        pack.blocks = pack.blocks.saturating_sub(1);
        pack.block_bytes = pack.block_bytes.saturating_sub(entry.len);
        pack.record_bytes = pack.record_bytes.saturating_sub(entry.record_bytes());
        self.block_bytes = self.block_bytes.saturating_sub(entry.len.into());
        self.version += 1;
        true
    }

    pub(super) fn is_removed(&self, number: u32, offset: u32, key: BlockKey) -> bool {
        self.removed
            .get(&number)
            .is_some_and(|removed| removed.contains(&(offset, key)))
    }

    fn locate(
        &self,
        entry @ &Entry {
            id,
            offset,
            len,
            is_leaf,
            ..
        }: &Entry,
    ) -> Option<Location> {
        let number = *self
            .numbers
            .get(&id)
            .filter(|number| !self.is_removed(**number, offset, entry.block_key()))?;
        let pack = self.packs.get(&number)?;
        Some(Location {
            pack: number,
            offset,
            len,
            is_leaf,
            hashed_at: (offset < pack.hashed_end).then_some(pack.hashed_at),
        })
    }

    fn recent(&self, key: u128) -> impl Iterator<Item = &Entry> {
        self.recent
            .range(
                Entry {
                    key,
                    ..Entry::default()
                }..,
            )
            .take_while(move |entry| entry.key == key)
    }
}

impl Packs {
    /// Returns whether the index has all packs. Damage makes it false again.
    pub(in super::super) fn loaded(&self) -> &watch::Sender<bool> {
        &self.loaded
    }

    pub(super) fn check_loaded(&self) -> Result<(), StoreError> {
        self.loaded
            .borrow()
            .then_some(())
            .ok_or_else(|| StoreError::loading(&self.index_dir))
    }

    /// Requests a new index after a failed read of a segment.
    pub(super) fn read_failed(&self, error: &io::Error) -> StoreError {
        let error = StoreError::io(&self.index_dir, error);
        if error.is_transient() {
            return error;
        }
        self.has_damaged_index.store(true, Ordering::Relaxed);
        if self.loaded.send_replace(false) {
            tracing::warn!(%error, hint = "check the disk", "failed to read index, building it again from the packs");
        }
        StoreError::loading(&self.index_dir)
    }

    /// Returns whether a block is known to be missing without a read of the disk.
    pub(in super::super) fn lacks(&self, key: &BlockKey) -> bool {
        let (index, key) = (self.index.read(), u128::from_be_bytes(*key));
        *self.loaded.borrow()
            && index.recent(key).all(|entry| index.locate(entry).is_none())
            && !index
                .segments
                .iter()
                .any(|segment| segment.may_contain(key))
    }

    /// Returns the latest record of a block.
    pub(in super::super) fn find(&self, key: &BlockKey) -> Result<Option<Location>, StoreError> {
        let (mut index, key, mut is_repeated) =
            (self.index.read(), u128::from_be_bytes(*key), false);
        loop {
            self.check_loaded()?;
            let (version, mut entries) =
                (index.version, Vec::from_iter(index.recent(key).copied()));
            let segments = Vec::from_iter(
                index
                    .segments
                    .iter()
                    .filter(|segment| segment.may_contain(key))
                    .cloned(),
            );
            // Writers wait for the disk only if the block may have moved during the first attempt.
            let held = (is_repeated || segments.is_empty()).then_some(index);
            for segment in segments {
                entries.extend(segment.find(key).map_err(|e| self.read_failed(&e))?);
            }
            index = held.unwrap_or_else(|| self.index.read());
            let found = entries.iter().filter_map(|entry| index.locate(entry)).max();
            if found.is_some() || index.version == version {
                return Ok(found);
            }
            is_repeated = true;
        }
    }

    /// Reads the whole index, and returns the packs with a selected block.
    pub(in super::super) fn packs_with(
        &self,
        is_selected: &dyn Fn(&BlockKey) -> bool,
    ) -> Result<BTreeSet<u32>, StoreError> {
        let index = self.index.read();
        self.check_loaded()?;
        let (recent, segments) = (
            Vec::from_iter(index.recent.iter().copied()),
            index.segments.clone(),
        );
        let numbers = index.numbers.clone();
        drop(index);
        let mut found = BTreeSet::new();
        for entries in segments
            .into_iter()
            .flat_map(Segment::chunks)
            .chain([Ok(recent)])
        {
            let entries = entries.map_err(|e| self.read_failed(&e))?.into_iter();
            found.extend(
                entries
                    .filter(|entry| is_selected(&entry.block_key()))
                    .filter_map(|entry| numbers.get(&entry.id)),
            );
        }
        Ok(found)
    }

    /// Returns the size of all blocks in bytes.
    pub(in super::super) fn block_bytes(&self) -> u64 {
        self.index.read().block_bytes
    }

    /// Returns the numbers of all packs.
    pub(in super::super) fn numbers(&self) -> Vec<u32> {
        self.index.read().packs.keys().copied().collect()
    }

    pub(in super::super) fn has_unread(&self) -> bool {
        !self.index.read().unread.is_empty()
    }

    pub(super) fn pack(&self, number: u32) -> Option<Pack> {
        self.index.read().packs.get(&number).copied()
    }
}
