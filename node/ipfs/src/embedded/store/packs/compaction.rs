//! Removes blocks from packs, and releases their space.
//!
//! A removed block first disappears from the index. If enough of a pack is unused, its remaining
//! blocks move to the last pack, and the file is removed. Otherwise, a new footer without the
//! removed blocks is written.

use ipfs_cluster_protocol::id::Cid;

use super::{
    super::files::StoredBlock, BlockKey, OpenMode, PackContents, PackEntry, Packs, Part, Record,
    StoreError, batches, read_pack,
};

/// A pack is compacted if at least `1 / WASTE_DIVISOR` of its bytes are unused.
const WASTE_DIVISOR: u64 = 4;

impl Packs {
    /// Returns all records of a pack, including those of removed blocks.
    fn contents(&self, number: u32) -> Result<PackContents, StoreError> {
        if let Some(open) = self.open.lock().as_ref().filter(|o| o.number == number) {
            return Ok(PackContents {
                entries: open.entries.clone(),
                ..PackContents::default()
            });
        }
        let path = self.path(number);
        let failed = |e| StoreError::io(&path, &e);
        let file = self.disk.open(&path, OpenMode::Read).map_err(failed)?;
        read_pack(&*file).map_err(failed)
    }

    /// Returns the entries of a pack without those of removed blocks.
    fn live_blocks(&self, number: u32) -> Result<Vec<(BlockKey, PackEntry)>, StoreError> {
        if !self.index.read().packs.contains_key(&number) {
            // The pack was compacted after it was listed.
            return Ok(vec![]);
        }
        let entries = self.contents(number)?.entries;
        Ok(self.index.read().live_entries(number, &entries))
    }

    /// Returns the blocks of a pack.
    pub(in super::super) fn blocks_of(&self, number: u32) -> Result<Vec<StoredBlock>, StoreError> {
        let stored = |(key, entry): (BlockKey, PackEntry)| StoredBlock {
            key,
            cid: entry.cid(),
            len: u64::from(entry.len),
        };
        Ok(self.live_blocks(number)?.into_iter().map(stored).collect())
    }

    /// Removes a block from the index and returns whether it was there. Its bytes stay in the pack
    /// until [`Self::compact_if_needed`] moves the other blocks.
    pub(in super::super) fn remove_from_index(&self, block: &StoredBlock) -> bool {
        let mut index = self.index.write();
        let Some(location) = index.locations.remove(&block.key) else {
            return false;
        };
        let entry = PackEntry {
            multihash: *block.cid.0.hash(),
            offset: location.offset,
            len: location.len,
        };
        index.remove_bytes(location.pack, entry.record_bytes());
        true
    }

    /// Compacts a pack if enough of it is unused. Otherwise, if blocks were removed, writes a new
    /// footer so that a restart does not restore them.
    pub(in super::super) fn compact_if_needed(
        &self,
        number: u32,
        any_removed: bool,
    ) -> Result<(), StoreError> {
        let Some(pack) = self.index.read().packs.get(&number).copied() else {
            return Ok(());
        };
        if !self.check_file(number)? {
            return Ok(());
        }
        let path = self.path(number);
        let end = u64::from(pack.end);
        if pack.blocks == 0 || end.saturating_sub(pack.live_bytes) >= end / WASTE_DIVISOR {
            return self.move_live_blocks(number);
        }
        // An open pack has no footer. Blocks that a restart restores are garbage again.
        if !any_removed || self.is_open(number) {
            return Ok(());
        }
        let file = self.disk.open(&path, OpenMode::ReadWrite);
        let file = file.map_err(|e| StoreError::io(&path, &e))?;
        let found = read_pack(&*file).map_err(|e| StoreError::io(&path, &e))?;
        self.seal(number, &*file, &found)
    }

    /// Compacts all packs, starting with those that need the least space.
    pub(in super::super) fn compact_all(&self) -> Result<(), StoreError> {
        let index = self.index.read();
        let mut packs: Vec<(u64, u32)> = index
            .packs
            .iter()
            .map(|(n, p)| (p.live_bytes, *n))
            .collect();
        drop(index);
        packs.sort_unstable();
        packs
            .into_iter()
            .try_for_each(|(_, n)| self.compact_if_needed(n, false))
    }

    /// Reads a pack again if another program or the disk has shortened or removed the file. Returns
    /// whether the pack was complete.
    pub(in super::super) fn check_file(&self, number: u32) -> Result<bool, StoreError> {
        if self.is_complete(number)? {
            return Ok(true);
        }
        tracing::error!(path = %self.path(number).display(), "pack lost blocks");
        if self.is_open(number) {
            *self.open.lock() = None;
        }
        let mut index = self.index.write();
        index
            .locations
            .retain(|_, location| location.pack != number);
        index.packs.remove(&number);
        drop(index);
        self.manifest.report_damage();
        self.manifest.set(Part::pack(number), 0);
        if self.disk.exists(&self.path(number)) {
            self.index_pack(number)?;
        }
        Ok(false)
    }

    fn is_open(&self, number: u32) -> bool {
        let open = self.open.lock();
        open.as_ref().is_some_and(|open| open.number == number)
    }

    /// Moves the remaining blocks to the last pack and removes the file.
    fn move_live_blocks(&self, number: u32) -> Result<(), StoreError> {
        let live = self.live_blocks(number)?;
        if self.is_open(number) {
            *self.open.lock() = None;
        }
        for batch in batches(&live, |(_, entry)| entry.len as usize) {
            let mut records = Vec::with_capacity(batch.len());
            for (key, entry) in batch {
                records.push(Record {
                    key: *key,
                    multihash: entry.multihash,
                    data: self.read(key)?.unwrap_or_default(),
                });
            }
            self.append(&records)?;
        }
        self.remove_if_empty(number);
        Ok(())
    }

    /// Removes a corrupt block, also after a restart.
    pub(in super::super) fn quarantine(&self, key: &BlockKey, cid: &Cid) {
        let Some(location) = self.index.read().locations.get(key).copied() else {
            return;
        };
        let len = u64::from(location.len);
        self.remove_from_index(&StoredBlock {
            key: *key,
            cid: *cid,
            len,
        });
        if let Err(error) = self.compact_if_needed(location.pack, true) {
            tracing::warn!(%error, %cid, "failed to remove corrupt block permanently");
        }
    }
}
