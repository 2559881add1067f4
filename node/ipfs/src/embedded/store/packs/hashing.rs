//! Hashes a pack with one read. A pack with a bad block only loses its time, so that the pins of its blocks read them.

use ipfs_cluster_protocol::{content::hash::verify, time::Timestamp};

use super::{FILE_BYTES_MAX, PackEntry, Packs, StoreError, has_links, index::Pack, record_header};

/// Pack that is being hashed.
pub(in super::super) struct Hashing {
    number: u32,
    pack: Pack,
    entries: Vec<PackEntry>,
}

impl Hashing {
    pub(in super::super) fn bytes(&self) -> u64 {
        self.pack.block_bytes.into()
    }
}

impl Packs {
    pub(in super::super) fn last_below(&self, end: u32) -> Option<u32> {
        Some(*self.index.read().packs.range(..end).next_back()?.0)
    }

    pub(in super::super) fn begin_hashing(&self, number: u32) -> Result<Hashing, StoreError> {
        self.index
            .write()
            .packs
            .entry(number)
            .and_modify(|pack| pack.hashed_end = 0);
        let entries = self.live_blocks(number)?;
        Ok(Hashing {
            number,
            pack: self.pack(number).unwrap_or_default(),
            entries,
        })
    }

    /// Runs on any thread. Returns `None` unless all blocks are whole.
    pub(in super::super) fn hash(&self, mut hashing: Hashing) -> Option<Hashing> {
        let bytes = self
            .read_at(
                hashing.number,
                0,
                hashing.pack.end.min(FILE_BYTES_MAX as u32),
            )
            .ok()??;
        for entry in &mut hashing.entries {
            let (before, rest) = bytes.split_at_checked(entry.offset as usize)?;
            let data = rest.get(..entry.len as usize)?;
            verify(&entry.cid(), data).ok()?;
            if hashing.pack.sealed_len == 0
                && !before.ends_with(&record_header(&entry.multihash, data)?)
            {
                return None;
            }
            entry.is_leaf = has_links(data) == Some(false);
        }
        Some(hashing)
    }

    /// Records the time, and the leaves in a pack of an earlier format.
    pub(in super::super) fn end_hashing(
        &self,
        Hashing {
            number,
            pack,
            entries,
        }: Hashing,
        at: Timestamp,
    ) {
        let mut index = self.index.write();
        if index.numbers.get(&pack.id) != Some(&number) {
            return;
        }
        let leaves = entries.iter().filter(|entry| entry.is_leaf).count();
        if pack.sealed_len > 0
            && leaves > pack.leaves as usize
            && !index.removed.contains_key(&number)
        {
            index.set_pack(number, &entries, pack.end, pack.sealed_len);
        }
        index
            .packs
            .entry(number)
            .and_modify(|now| (now.hashed_end, now.hashed_at) = (pack.end, at));
        index.unsaved += usize::from(pack.sealed_len > 0);
    }
}
