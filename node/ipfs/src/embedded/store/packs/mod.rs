//! Packs: files with many small blocks each.
//!
//! `packs/<partition>/<number>` is one pack, in the layout of the module `format`. New blocks are
//! appended to the last pack and synced together, so a thousand small files cost a few syncs and no
//! file names. [`PackIndex`] keeps the location of each block in memory, about 50 bytes per block,
//! and is rebuilt from the packs at the start.
//!
//! A removed block leaves its bytes in the pack. If a quarter of a pack is unused, [`compaction`]
//! appends its remaining blocks to the last pack and removes the file.
//!
//! A crash may tear the end of the last pack. Each record contains the hash of its block, so a
//! restart finds all complete blocks. A pack is durable before the next pack begins.

mod compaction;
mod format;
mod load;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io::{self, ErrorKind},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use bytes::Bytes;
use ipfs_cluster_protocol::{content::Block, id::CidHash, limits::CID_BYTES_MAX};
use ipfs_cluster_runtime::env::{Disk, DiskFile, OpenMode};
use parking_lot::{Mutex, RwLock};

use self::format::{
    FILE_BYTES_MAX, FOOTER_BYTES_MAX, PackContents, PackEntry, footer, read_pack, record_header,
};
use super::{
    super::gc_guard::{BlockKey, block_key, cid_key},
    Damage, StoreError,
    manifest::{Manifest, Part},
};

pub(super) use self::format::PACKED_BLOCK_BYTES_MAX;

/// Size in bytes at which a new pack begins. The last batch may exceed it.
const PACK_BYTES: u64 = 16 * 1024 * 1024;
/// Number of blocks at which a new pack begins.
const PACK_RECORDS_MAX: usize = 8 * 1024;
/// Maximum number of blocks that are written with one sync.
const BATCH_BLOCKS_MAX: usize = 512;
/// Maximum size in bytes of the blocks that are written with one sync.
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Size in bytes above which a block is written without copying it to a buffer.
const DIRECT_WRITE_BYTES_MIN: usize = 32 * 1024;
/// Number of attempts to read a block. Compaction may move the block before its pack is opened.
const READ_TRIES: usize = 3;

const _: () = assert!(PACKED_BLOCK_BYTES_MAX <= BATCH_BYTES_MAX);
const _: () =
    assert!((PACK_RECORDS_MAX + BATCH_BLOCKS_MAX) * (CID_BYTES_MAX + 9) < FOOTER_BYTES_MAX);
const _: () = assert!(
    PACK_BYTES as usize
        + BATCH_BYTES_MAX
        + BATCH_BLOCKS_MAX * (CID_BYTES_MAX + 9)
        + FOOTER_BYTES_MAX
        < FILE_BYTES_MAX as usize
);

/// Packs of one partition. All operations except reads run on the executor of the partition.
pub(super) struct Packs {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    index: RwLock<PackIndex>,
    /// Pack that receives new blocks.
    open: Mutex<Option<OpenPack>>,
    /// Highest number of a pack so far.
    last_number: AtomicU32,
    damage: Arc<Damage>,
    manifest: Arc<Manifest>,
}

#[derive(Default)]
struct PackIndex {
    locations: HashMap<BlockKey, PackLocation>,
    packs: BTreeMap<u32, PackStats>,
}

/// Location of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PackLocation {
    pack: u32,
    offset: u32,
    pub(super) len: u32,
}

/// Statistics of a pack, which determine when it is compacted.
#[derive(Debug, Clone, Copy, Default)]
struct PackStats {
    /// Number of blocks, without removed ones.
    blocks: usize,
    /// Size of their records in bytes.
    live_bytes: u64,
    /// Offset after the last record.
    end: u32,
}

struct OpenPack {
    number: u32,
    file: Arc<dyn DiskFile>,
    entries: Vec<PackEntry>,
}

impl PackIndex {
    /// Sets the location of a block.
    fn insert(&mut self, number: u32, key: BlockKey, entry: &PackEntry) {
        let location = PackLocation {
            pack: number,
            offset: entry.offset,
            len: entry.len,
        };
        let (previous, bytes) = (self.locations.insert(key, location), entry.record_bytes());
        if let Some(previous) = previous {
            self.remove_bytes(previous.pack, bytes);
        }
        let pack = self.packs.entry(number).or_default();
        pack.blocks += 1;
        pack.live_bytes += bytes;
    }

    /// Updates the statistics after a block was removed.
    fn remove_bytes(&mut self, number: u32, record_bytes: u64) {
        if let Some(pack) = self.packs.get_mut(&number) {
            pack.blocks = pack.blocks.saturating_sub(1);
            pack.live_bytes = pack.live_bytes.saturating_sub(record_bytes);
        }
    }

    /// Returns the entries of a pack without removed or moved blocks.
    fn live_entries(&self, number: u32, entries: &[PackEntry]) -> Vec<(BlockKey, PackEntry)> {
        let live = entries.iter().filter_map(|entry| {
            let key = block_key(&entry.multihash.to_bytes())?;
            let location = self.locations.get(&key)?;
            let is_live = (location.pack, location.offset) == (number, entry.offset);
            is_live.then(|| (key, entry.clone()))
        });
        live.collect()
    }
}

fn file_name(number: u32) -> String {
    format!("{number:08}")
}

impl Packs {
    /// Returns packs without an index, see [`Self::list`].
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        damage: Arc<Damage>,
        manifest: Arc<Manifest>,
    ) -> Self {
        Self {
            disk,
            dir,
            index: RwLock::default(),
            open: Mutex::new(None),
            last_number: AtomicU32::new(0),
            damage,
            manifest,
        }
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.join(file_name(number))
    }

    /// Writes the footer of a full pack. The footer omits removed blocks.
    fn seal(
        &self,
        number: u32,
        file: &dyn DiskFile,
        found: &PackContents,
    ) -> Result<(), StoreError> {
        let path = self.path(number);
        let failed = |e| StoreError::io(&path, &e);
        let live = self.index.read().live_entries(number, &found.entries);
        let entries: Vec<PackEntry> = live.into_iter().map(|(_, entry)| entry).collect();
        // Only an earlier footer may be overwritten. Damaged parts stay for a manual recovery.
        let at = if found.sealed {
            u64::from(found.end)
        } else {
            file.len().map_err(failed)?
        };
        let Some(footer) = footer(&entries).filter(|f| at + f.len() as u64 <= FILE_BYTES_MAX)
        else {
            // This version never writes such a large pack. Without a footer, each start reads all
            // records.
            return Ok(());
        };
        let written = file.write_at(at, &footer);
        let truncated = written.and_then(|()| file.set_len(at + footer.len() as u64));
        truncated.and_then(|()| file.sync()).map_err(failed)?;
        if let Some(pack) = self.index.write().packs.get_mut(&number) {
            pack.end = u32::try_from(at).unwrap_or(u32::MAX);
        }
        Ok(())
    }

    pub(super) fn location(&self, key: &BlockKey) -> Option<PackLocation> {
        self.index.read().locations.get(key).copied()
    }

    /// Returns the size of a block, or `None` if no pack contains it.
    pub(super) fn len(&self, key: &BlockKey) -> Option<u64> {
        Some(self.location(key)?.len.into())
    }

    /// Returns the number of the pack that contains a block.
    pub(super) fn pack_of(&self, key: &BlockKey) -> Option<u32> {
        let index = self.index.read();
        index.locations.get(key).map(|location| location.pack)
    }

    /// Returns the path of the pack that contains a block, or the directory of all packs.
    pub(super) fn pack_containing(&self, key: &BlockKey) -> PathBuf {
        let number = self.pack_of(key);
        number.map_or_else(|| self.dir.clone(), |number| self.path(number))
    }

    /// Returns whether the file of a pack has all blocks of the index. Does not read the blocks.
    pub(super) fn is_complete(&self, number: u32) -> Result<bool, StoreError> {
        let pack = self.index.read().packs.get(&number).copied();
        let end = pack.map_or(0, |pack| pack.end);
        Ok(self.file_len(number)?.unwrap_or(0) >= u64::from(end))
    }

    /// Returns the length of a pack in bytes, or `None` if the file does not exist.
    fn file_len(&self, number: u32) -> Result<Option<u64>, StoreError> {
        let path = self.path(number);
        let failed = |e| StoreError::io(&path, &e);
        match self.disk.open(&path, OpenMode::Read) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            opened => opened.and_then(|file| file.len()).map(Some).map_err(failed),
        }
    }

    /// Reads a block without verifying it. The result is too short if another program truncated the
    /// pack.
    pub(super) fn read(&self, key: &BlockKey) -> Result<Option<Bytes>, StoreError> {
        for _ in 0..READ_TRIES {
            let Some(location) = self.index.read().locations.get(key).copied() else {
                return Ok(None);
            };
            let path = self.path(location.pack);
            let failed = |e| StoreError::io(&path, &e);
            let file = match self.disk.open(&path, OpenMode::Read) {
                Err(e) if e.kind() == ErrorKind::NotFound => continue,
                opened => opened.map_err(failed)?,
            };
            let mut out = vec![0; location.len as usize];
            let n = file.read_at(u64::from(location.offset), &mut out);
            out.truncate(n.map_err(failed)?);
            return Ok(Some(out.into()));
        }
        Ok(Some(Bytes::new()))
    }

    /// Returns whether the next start would miss a block that the index has. Only a pack without a
    /// footer depends on the headers of its records.
    pub(super) fn has_corrupt_header(&self, key: &BlockKey, block: &CidHash, data: &[u8]) -> bool {
        let location = self.index.read().locations.get(key).copied();
        let last = self.last_number.load(Ordering::Relaxed);
        let found = location
            .filter(|location| location.pack == last)
            .and_then(|location| {
                let expected = record_header(block, data)?;
                let at = u64::from(location.offset).checked_sub(expected.len() as u64)?;
                let file = self.disk.open(&self.path(last), OpenMode::Read).ok()?;
                let mut header = vec![0; expected.len()];
                file.read_at(at, &mut header).ok()?;
                Some(header != expected)
            });
        found.unwrap_or(false)
    }

    /// Writes a block again whose record has a corrupt header.
    pub(super) fn rewrite(&self, key: BlockKey, block: Block) -> Result<(), StoreError> {
        let (multihash, data) = (*block.cid.0.hash(), block.data);
        if !self.has_corrupt_header(&key, &multihash, &data) {
            return Ok(());
        }
        self.damage.report_corrupt(block.cid);
        self.append(&[Record {
            key,
            multihash,
            data,
        }])?;
        self.damage.report_replaced(block.cid);
        Ok(())
    }

    /// Returns the numbers of all packs.
    pub(super) fn numbers(&self) -> Vec<u32> {
        self.index.read().packs.keys().copied().collect()
    }
}

/// Block to append.
struct Record {
    key: BlockKey,
    multihash: CidHash,
    data: Bytes,
}

/// Returns the key of a block that is small enough for a pack.
pub(super) fn pack_key(block: &Block) -> Option<BlockKey> {
    let is_small = block.data.len() <= PACKED_BLOCK_BYTES_MAX;
    is_small.then(|| cid_key(&block.cid)).flatten()
}

/// Splits a list of blocks into batches that are written with one sync.
fn batches<T>(blocks: &[T], size: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let (mut batches, mut rest) = (vec![], blocks);
    while !rest.is_empty() {
        let mut bytes = 0;
        let batch = rest.iter().take(BATCH_BLOCKS_MAX).take_while(|block| {
            bytes += size(block);
            bytes <= BATCH_BYTES_MAX
        });
        let (batch, after) = rest.split_at(batch.count().max(1));
        batches.push(batch);
        rest = after;
    }
    batches
}

impl Packs {
    /// Stores blocks. They are durable when the method returns.
    ///
    /// Calls `grown` with the size of new blocks, even if a later batch fails.
    pub(super) fn write(
        &self,
        blocks: &[(BlockKey, Block)],
        grown: &dyn Fn(u64),
    ) -> Result<(), StoreError> {
        let packs = blocks.iter().filter_map(|(key, _)| self.pack_of(key));
        for number in packs.collect::<BTreeSet<u32>>() {
            self.check_file(number)?;
        }
        let mut records = Vec::with_capacity(blocks.len());
        for (key, Block { cid, data }) in blocks {
            if self.len(key) != Some(data.len() as u64) {
                records.push(Record {
                    key: *key,
                    multihash: *cid.0.hash(),
                    data: data.clone(),
                });
            }
        }
        for batch in batches(&records, |r| r.data.len()) {
            self.append(batch)?;
            grown(batch.iter().map(|r| r.data.len() as u64).sum());
        }
        Ok(())
    }

    /// Writes and syncs a batch. If writing to an existing pack fails, tries a new pack.
    fn append(&self, records: &[Record]) -> Result<(), StoreError> {
        let had_open_pack = self.open.lock().is_some();
        match self.append_to_open(records) {
            Err(error) if had_open_pack => {
                let hint = "check the disk";
                tracing::error!(%error, hint, "failed to write or sync pack, starting a new one");
                self.append_to_open(records)
            }
            result => result,
        }
    }

    fn append_to_open(&self, records: &[Record]) -> Result<(), StoreError> {
        let mut slot = self.open.lock();
        let mut open = match slot.take() {
            Some(open) => open,
            None => self.create_pack()?,
        };
        let index = self.index.read();
        let start = index.packs.get(&open.number).map_or(0, |pack| pack.end);
        drop(index);
        let end = match self.write_records(&mut open, start, records) {
            Ok(end) => end,
            Err(error) => {
                self.abandon_pack(&open, start);
                return Err(error);
            }
        };
        self.manifest.set(Part::pack(open.number), end.into());
        if u64::from(end) < PACK_BYTES && open.entries.len() < PACK_RECORDS_MAX {
            *slot = Some(open);
            return Ok(());
        }
        let found = PackContents {
            entries: open.entries,
            ..PackContents::default()
        };
        self.manifest.sync();
        // The blocks are durable. Without the footer, the next start reads all records.
        if let Err(error) = self.seal(open.number, &*open.file, &found) {
            tracing::warn!(%error, "failed to write footer of pack");
        }
        Ok(())
    }

    /// Creates a pack and makes its file name durable.
    fn create_pack(&self) -> Result<OpenPack, StoreError> {
        let last = self.last_number.load(Ordering::Relaxed);
        let number = last.saturating_add(1);
        let path = self.path(number);
        let failed = |e| StoreError::io(&path, &e);
        let file = self.disk.open(&path, OpenMode::CreateNew).map_err(failed)?;
        if let Err(e) = self.disk.sync_dir(&self.dir) {
            let _ = self.disk.remove_file(&path);
            return Err(failed(e));
        }
        self.last_number.store(number, Ordering::Relaxed);
        // A lost pack may have had this number.
        self.manifest.compare(Part::pack(number), 0);
        self.index
            .write()
            .packs
            .insert(number, PackStats::default());
        Ok(OpenPack {
            number,
            file,
            entries: vec![],
        })
    }

    /// Appends records to a pack and returns the offset after them.
    fn write_records(
        &self,
        open: &mut OpenPack,
        start: u32,
        records: &[Record],
    ) -> Result<u32, StoreError> {
        let path = self.path(open.number);
        let written = append_records(&*open.file, start, records);
        let (end, entries) = written.map_err(|e| StoreError::io(&path, &e))?;
        let mut index = self.index.write();
        for (record, entry) in records.iter().zip(&entries) {
            index.insert(open.number, record.key, entry);
        }
        index.packs.entry(open.number).or_default().end = end;
        open.entries.extend(entries);
        Ok(end)
    }

    /// Ends a pack after a failed write or sync, because the content after `end` is unknown.
    fn abandon_pack(&self, open: &OpenPack, end: u32) {
        // If this fails, too, the next start only indexes valid records.
        let _ = open.file.set_len(u64::from(end));
        self.remove_if_empty(open.number);
    }

    /// Removes a pack without blocks.
    fn remove_if_empty(&self, number: u32) {
        let index = self.index.read();
        if index.packs.get(&number).is_none_or(|pack| pack.blocks > 0) {
            return;
        }
        // Readers must not wait for the disk, and do not need the pack any more.
        drop(index);
        self.manifest.set(Part::pack(number), 0);
        self.manifest.sync();
        let path = self.path(number);
        match self.disk.remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, path = %path.display(), "failed to remove empty pack");
            }
            Ok(()) | Err(_) => {
                self.index.write().packs.remove(&number);
            }
        }
    }
}

/// Writes and syncs records at the offset `start`. Returns the offset after them, and their
/// entries.
fn append_records(
    file: &dyn DiskFile,
    start: u32,
    records: &[Record],
) -> io::Result<(u32, Vec<PackEntry>)> {
    let too_large = || io::Error::from(ErrorKind::FileTooLarge);
    let offset = |at: u64| u32::try_from(at).map_err(|_| too_large());
    let (mut at, mut buffer) = (u64::from(start), Vec::new());
    let mut entries = Vec::with_capacity(records.len());
    for Record {
        multihash, data, ..
    } in records
    {
        buffer.extend(record_header(multihash, data).ok_or_else(too_large)?);
        entries.push(PackEntry {
            multihash: *multihash,
            offset: offset(at + buffer.len() as u64)?,
            len: offset(data.len() as u64)?,
        });
        if data.len() < DIRECT_WRITE_BYTES_MIN {
            buffer.extend_from_slice(data);
            continue;
        }
        file.write_at(at, &buffer)?;
        at += buffer.len() as u64;
        buffer.clear();
        file.write_at(at, data)?;
        at += data.len() as u64;
    }
    if !buffer.is_empty() {
        file.write_at(at, &buffer)?;
        at += buffer.len() as u64;
    }
    file.sync()?;
    Ok((offset(at)?, entries))
}
