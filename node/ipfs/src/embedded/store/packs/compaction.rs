//! Removes blocks from packs, and releases their space.
//!
//! A removed block first disappears from the index. If enough of a pack is unused, its remaining
//! blocks move to the last pack, and the file is removed. Otherwise, a new footer without the
//! removed blocks is written.

use ipfs_cluster_protocol::{content::hash::verify, id::Cid};

use super::{
    super::files::StoredBlock, BlockKey, Location, OpenMode, PackContents, PackEntry, Packs,
    Record, SMALL_PACK_BYTES, StoreError, batches, index::Pack, read_pack,
};

/// A pack is compacted if at least `1 / WASTE_DIVISOR` of its bytes are unused.
const WASTE_DIVISOR: u32 = 4;

impl Pack {
    fn is_wasteful(&self) -> bool {
        self.blocks == 0 || self.end.saturating_sub(self.record_bytes) >= self.end / WASTE_DIVISOR
    }
}

impl Location {
    pub(in super::super) fn block(self, key: BlockKey, cid: Cid) -> StoredBlock {
        StoredBlock {
            key,
            cid,
            len: self.len.into(),
            offset: self.offset,
        }
    }
}

impl Packs {
    /// Returns all records of a pack, including those of removed blocks.
    fn contents(&self, number: u32) -> Result<PackContents, StoreError> {
        self.check_loaded()?;
        self.check_file(number)?;
        let Some(pack) = self.pack(number) else {
            // The pack was compacted after it was listed.
            return Ok(PackContents::default());
        };
        if let Some(open) = self
            .open
            .lock()
            .iter()
            .flatten()
            .find(|open| open.number == number)
        {
            return Ok(PackContents {
                entries: open.entries.clone(),
                ..PackContents::default()
            });
        }
        let path = self.path(number);
        let read = || {
            self.disk
                .open(&path, OpenMode::Read)
                .and_then(|file| read_pack(&*file))
                .map_err(|e| StoreError::io(&path, &e))
        };
        let found = read()?;
        if found.sealed || pack.sealed_len == 0 && found.valid_len() == Some(pack.end.into()) {
            return Ok(found);
        }
        // The file has lost its footer or some records.
        self.reload(number)?;
        read()
    }

    /// Returns the entries of a pack without those of removed blocks.
    pub(super) fn live_blocks(&self, number: u32) -> Result<Vec<PackEntry>, StoreError> {
        Ok(self.without_removed(number, self.contents(number)?.entries))
    }

    /// Returns the blocks of a pack.
    pub(in super::super) fn blocks_of(&self, number: u32) -> Result<Vec<StoredBlock>, StoreError> {
        let stored = |entry: PackEntry| StoredBlock {
            key: entry.key,
            cid: entry.cid(),
            len: entry.len.into(),
            offset: entry.offset,
        };
        Ok(self.live_blocks(number)?.into_iter().map(stored).collect())
    }

    /// Removes a block from the index and returns whether it was there. Its bytes stay in the pack
    /// until [`Self::compact_if_needed`] moves the other blocks.
    pub(in super::super) fn remove(&self, number: u32, block: &StoredBlock) -> bool {
        let entry = PackEntry {
            key: block.key,
            multihash: *block.cid.0.hash(),
            offset: block.offset,
            len: block.len as u32,
            is_leaf: false,
        };
        self.index.write().remove(number, &entry)
    }

    /// Compacts a pack if enough of it is unused. Otherwise, if blocks were removed, writes a new
    /// footer so that a restart does not restore them.
    pub(in super::super) fn compact_if_needed(&self, number: u32) -> Result<(), StoreError> {
        let found = self.contents(number)?;
        let pack = self.pack(number);
        let has_removals = self.index.read().removed.contains_key(&number);
        // Only a footer records removals, so an open pack ends. Frequent collections would leave many small ones.
        let is_small = has_removals
            && self.take_open(number).is_some()
            && pack.is_some_and(|pack| pack.end <= SMALL_PACK_BYTES);
        if is_small || pack.is_some_and(|pack| pack.is_wasteful()) {
            return self.move_blocks(number, &self.without_removed(number, found.entries));
        }
        if !has_removals {
            return Ok(());
        }
        let path = self.path(number);
        let file = self
            .disk
            .open(&path, OpenMode::ReadWrite)
            .map_err(|e| StoreError::io(&path, &e))?;
        self.outdate_checkpoint();
        self.seal(number, &*file, &found)
    }

    /// Compacts all packs, starting with those that need the least space.
    pub(in super::super) fn compact_all(&self) -> Result<(), StoreError> {
        let index = self.index.read();
        let due = index
            .packs
            .iter()
            .filter(|(number, pack)| pack.is_wasteful() || index.removed.contains_key(number));
        let mut packs = Vec::from_iter(due.map(|(number, pack)| (pack.record_bytes, *number)));
        drop(index);
        packs.sort_unstable();
        packs
            .into_iter()
            .try_for_each(|(_, number)| self.compact_if_needed(number))
    }

    /// Moves the remaining blocks to the last pack and removes the file.
    fn move_blocks(&self, number: u32, live: &[PackEntry]) -> Result<(), StoreError> {
        self.take_open(number);
        for batch in batches(live, |entry| entry.len as usize) {
            let mut records = Vec::with_capacity(batch.len());
            for entry in batch {
                let data = self
                    .read_at(number, entry.offset, entry.len)?
                    .unwrap_or_default();
                if !self.has_other_record(number, entry)? {
                    // The flags must follow from the true bytes.
                    let is_whole = verify(&entry.cid(), &data).is_ok();
                    let record = Record::new(entry.key, entry.multihash, data);
                    records.push(Record {
                        has_links: record.has_links.filter(|_| is_whole),
                        ..record
                    });
                }
            }
            self.append(records)?;
        }
        self.remove_pack(number);
        Ok(())
    }

    /// Returns whether another pack has a whole copy of a block, as after an interrupted compaction.
    fn has_other_record(&self, number: u32, entry: &PackEntry) -> Result<bool, StoreError> {
        let Some(other) = self.find(&entry.key)?.filter(|other| other.pack != number) else {
            return Ok(false);
        };
        let data = self
            .read_at(other.pack, other.offset, other.len)
            .ok()
            .flatten();
        let is_whole = data.is_some_and(|data| {
            verify(&entry.cid(), &data).is_ok()
                && !self.has_corrupt_header(other, &entry.multihash, &data)
        });
        Ok(is_whole && self.is_complete(other.pack)?)
    }
}
