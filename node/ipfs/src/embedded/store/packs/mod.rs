//! Packs: files with many blocks each.
//!
//! `packs/<partition>/<number>` is one pack, in the layout of the module `format`. New blocks are
//! appended to the last pack and synced together, so a thousand small files cost a few syncs and no
//! file names. The [`index`] finds the blocks. Inner nodes have their own packs, so that a walk reads few files.
//!
//! A removed block leaves its bytes in the pack. If a quarter of a pack is unused, [`compaction`]
//! appends its remaining blocks to the last pack and removes the file.
//!
//! A crash may tear the end of the last pack. Each record contains the hash of its block, so a
//! restart finds all complete blocks.

mod checkpoint;
mod compaction;
mod format;
mod hashing;
mod index;
mod load;
mod segment;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::Block,
    id::CidHash,
    limits::{BLOCK_BYTES_MAX, CID_BYTES_MAX},
};
use ipfs_cluster_runtime::env::{Disk, DiskFile, OpenMode};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use self::{
    checkpoint::IndexFiles,
    format::{
        FILE_BYTES_MAX, FOOTER_BYTES_MAX, PackContents, PackEntry, footer, has_links, read_pack,
        record_header,
    },
    index::Index,
};
use super::{
    super::gc_guard::{BlockKey, block_key},
    Damage, StoreError,
    manifest::{Manifest, Part},
};

pub(super) use self::index::Location;

/// Size in bytes at which a new pack begins. The last batch may exceed it. On a full disk, the
/// remaining blocks of a pack must fit into the reserve.
const PACK_BYTES: u64 = 16 * 1024 * 1024;
/// Size in bytes up to which neither a stop nor a collection gives an open pack its footer.
const SMALL_PACK_BYTES: u32 = 256 * 1024;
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

const _: () = assert!(BLOCK_BYTES_MAX <= BATCH_BYTES_MAX);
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
    index_dir: PathBuf,
    limits: Limits,
    index: RwLock<Index>,
    files: Mutex<IndexFiles>,
    loaded: watch::Sender<bool>,
    has_damaged_index: AtomicBool,
    /// Packs that receive new blocks. The second one is for inner nodes.
    open: Mutex<[Option<OpenPack>; 2]>,
    /// Highest number of a pack so far.
    last_number: AtomicU32,
    damage: Arc<Damage>,
    manifest: Arc<Manifest>,
}

/// Thresholds at which files end.
struct Limits {
    pack_records: usize,
    /// Number of entries in memory, and of changed packs, at which a checkpoint is due.
    recent_entries: usize,
    unsaved_packs: usize,
}

impl Limits {
    const REAL: Self = Self {
        pack_records: PACK_RECORDS_MAX,
        recent_entries: 128 * 1024,
        unsaved_packs: 128,
    };
    const SMALL: Self = Self {
        pack_records: 5,
        recent_entries: 4,
        unsaved_packs: 2,
    };
}

struct OpenPack {
    number: u32,
    file: Arc<dyn DiskFile>,
    entries: Vec<PackEntry>,
}

fn file_name(number: u32) -> String {
    format!("{number:08}")
}

impl Packs {
    /// Returns packs without an index, see [`Self::list`].
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        index_dir: PathBuf,
        damage: Arc<Damage>,
        manifest: Arc<Manifest>,
    ) -> Self {
        Self {
            limits: if disk.wants_small_files() {
                Limits::SMALL
            } else {
                Limits::REAL
            },
            index_dir,
            files: Mutex::default(),
            has_damaged_index: AtomicBool::new(false),
            loaded: watch::Sender::default(),
            disk,
            dir,
            index: RwLock::default(),
            open: Mutex::default(),
            last_number: AtomicU32::new(0),
            damage,
            manifest,
        }
    }

    pub(super) fn path(&self, number: u32) -> PathBuf {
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
        let entries = self.without_removed(number, found.entries.clone());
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
        let (mut index, end) = (self.index.write(), at as u32);
        let sealed_len = end + footer.len() as u32;
        if index.removed.contains_key(&number) {
            index.set_pack(number, &entries, end, sealed_len);
        } else if let Some(pack) = index.packs.get_mut(&number) {
            (pack.end, pack.sealed_len) = (end, sealed_len);
            index.unsaved += 1;
        }
        Ok(())
    }

    /// Ends a pack. Its blocks are durable, and without the footer the next start reads all records.
    fn seal_open(&self, open: OpenPack) {
        let found = PackContents {
            entries: open.entries,
            ..PackContents::default()
        };
        if let Err(error) = self.seal(open.number, &*open.file, &found) {
            tracing::warn!(%error, "failed to write footer of pack");
        }
    }

    /// Ends the packs before a bad record, because a lookup prefers the later of two records.
    pub(super) fn prepare_replacement(&self, bad: Location) {
        self.seal_if(|number| number < bad.pack);
    }

    fn seal_if(&self, ends: impl Fn(u32) -> bool) {
        for open in self
            .open
            .lock()
            .iter_mut()
            .filter_map(|slot| slot.take_if(|open| ends(open.number)))
        {
            self.seal_open(open);
        }
    }

    fn without_removed(&self, number: u32, mut entries: Vec<PackEntry>) -> Vec<PackEntry> {
        let index = self.index.read();
        entries.retain(|entry| !index.is_removed(number, entry.offset, entry.key));
        entries
    }

    fn take_open(&self, number: u32) -> Option<OpenPack> {
        self.open
            .lock()
            .iter_mut()
            .find_map(|slot| slot.take_if(|open| open.number == number))
    }

    /// Returns whether the length of a pack matches the index. Does not read the blocks.
    pub(super) fn is_complete(&self, number: u32) -> Result<bool, StoreError> {
        let pack = self.pack(number).unwrap_or_default();
        let len = self.file_len(number)?.unwrap_or(0);
        Ok(len >= pack.end.into() && (pack.sealed_len == 0 || len == u64::from(pack.sealed_len)))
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
            let Some(location) = self.find(key)? else {
                return Ok(None);
            };
            if let Some(data) = self.read_at(location.pack, location.offset, location.len)? {
                return Ok(Some(data));
            }
        }
        Ok(Some(Bytes::new()))
    }

    /// Returns `None` if the file does not exist.
    pub(super) fn read_at(
        &self,
        number: u32,
        offset: u32,
        len: u32,
    ) -> Result<Option<Bytes>, StoreError> {
        let path = self.path(number);
        let failed = |e| StoreError::io(&path, &e);
        let file = match self.disk.open(&path, OpenMode::Read) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(failed)?,
        };
        let mut out = vec![0; len as usize];
        let n = file.read_at(offset.into(), &mut out).map_err(failed)?;
        out.truncate(n);
        Ok(Some(out.into()))
    }

    /// Returns whether the next start would miss a block that the index has. Only a pack without a
    /// footer depends on the headers of its records.
    pub(super) fn has_corrupt_header(&self, at: Location, block: &CidHash, data: &[u8]) -> bool {
        let found = self
            .pack(at.pack)
            .filter(|pack| pack.sealed_len == 0)
            .and_then(|_| {
                let expected = record_header(block, data)?;
                let len = expected.len() as u32;
                Some(
                    self.read_at(at.pack, at.offset.checked_sub(len)?, len)
                        .ok()??
                        != expected,
                )
            });
        found.unwrap_or(false)
    }

    /// Writes a block again whose record has a corrupt header.
    pub(super) fn rewrite(&self, key: BlockKey, block: Block) -> Result<(), StoreError> {
        match self.find(&key)? {
            Some(old) if self.has_corrupt_header(old, block.cid.0.hash(), &block.data) => {
                self.replace(old, key, block)
            }
            _ => Ok(()),
        }
    }

    /// Removes a record after a new one is durable.
    pub(super) fn replace(
        &self,
        old: Location,
        key: BlockKey,
        block: Block,
    ) -> Result<(), StoreError> {
        self.damage.report_corrupt(block.cid);
        self.prepare_replacement(old);
        self.append(vec![Record::new(key, *block.cid.0.hash(), block.data)])?;
        self.remove(old.pack, &old.block(key, block.cid));
        self.damage.report_replaced(block.cid);
        Ok(())
    }
}

/// Block to append.
struct Record {
    key: BlockKey,
    multihash: CidHash,
    data: Bytes,
    /// See [`has_links`].
    has_links: Option<bool>,
}

impl Record {
    fn new(key: BlockKey, multihash: CidHash, data: Bytes) -> Self {
        Self {
            key,
            multihash,
            has_links: has_links(&data),
            data,
        }
    }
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
    /// Returns the size of the new ones.
    pub(super) fn write(&self, blocks: &[(BlockKey, Block)]) -> Result<u64, StoreError> {
        let (mut records, mut checked) = (Vec::with_capacity(blocks.len()), BTreeSet::new());
        for (key, Block { cid, data }) in blocks {
            let mut found = self.find(key)?;
            while let Some(at) = found
                && checked.insert(at.pack)
                && !self.check_file(at.pack)?
            {
                found = self.find(key)?;
            }
            if found.is_none_or(|at| at.len as usize != data.len()) {
                records.push(Record::new(*key, *cid.0.hash(), data.clone()));
            }
        }
        let bytes = records.iter().map(|record| record.data.len() as u64).sum();
        self.append(records).map(|()| bytes)
    }

    /// Writes and syncs records. If writing to an existing pack fails, tries a new pack.
    fn append(&self, records: Vec<Record>) -> Result<(), StoreError> {
        let (inner, others): (Vec<_>, Vec<_>) = records
            .into_iter()
            .partition(|record| record.has_links == Some(true));
        for (slot, records) in self.open.lock().iter_mut().zip([others, inner]) {
            for batch in batches(&records, |record| record.data.len()) {
                let had_open_pack = slot.is_some();
                match self.append_to_open(slot, batch) {
                    Err(error) if had_open_pack => {
                        let hint = "check the disk";
                        tracing::error!(%error, hint, "failed to write or sync pack, starting a new one");
                        self.append_to_open(slot, batch)?;
                    }
                    result => result?,
                }
            }
        }
        Ok(())
    }

    fn append_to_open(
        &self,
        slot: &mut Option<OpenPack>,
        records: &[Record],
    ) -> Result<(), StoreError> {
        let mut open = match slot.take() {
            Some(open) => open,
            None => self.create_pack()?,
        };
        let start = self.pack(open.number).map_or(0, |pack| pack.end);
        let end = match self.write_records(&mut open, start, records) {
            Ok(end) => end,
            Err(error) => {
                self.abandon_pack(&open, start);
                return Err(error);
            }
        };
        self.manifest.set(Part::pack(open.number), end.into());
        let needs_footer = records
            .last()
            .is_some_and(|last| format::ends_like_footer(&last.data));
        if !needs_footer
            && u64::from(end) < PACK_BYTES
            && open.entries.len() < self.limits.pack_records
        {
            *slot = Some(open);
            return Ok(());
        }
        self.seal_open(open);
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
        self.index.write().set_pack(number, &[], 0, 0);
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
        // Writes to a file that has lost its name succeed.
        if self
            .file_len(open.number)
            .is_ok_and(|len| len < Some(end.into()))
        {
            self.manifest.report_damage();
            return Err(StoreError::io(
                &path,
                &io::Error::other("another program has replaced or removed the file"),
            ));
        }
        self.index.write().append(open.number, &entries, end);
        open.entries.extend(entries);
        Ok(end)
    }

    /// Ends a pack after a failed write or sync, because the content after `end` is unknown.
    fn abandon_pack(&self, open: &OpenPack, end: u32) {
        // If this fails, too, the next start only indexes valid records.
        let _ = open.file.set_len(u64::from(end));
        if open.entries.is_empty() {
            self.remove_pack(open.number);
        }
    }

    /// Removes a pack whose blocks are removed or have moved.
    fn remove_pack(&self, number: u32) {
        self.manifest.set(Part::pack(number), 0);
        self.manifest.sync();
        let path = self.path(number);
        match self.disk.remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, path = %path.display(), "failed to remove empty pack");
            }
            Ok(()) | Err(_) => {
                // A pack that returns after a power loss only contains garbage and duplicates.
                let _ = self.disk.sync_dir(&self.dir);
                self.index.write().drop_pack(number);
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
        key,
        multihash,
        data,
        has_links,
    } in records
    {
        buffer.extend(record_header(multihash, data).ok_or_else(too_large)?);
        entries.push(PackEntry {
            key: *key,
            multihash: *multihash,
            is_leaf: *has_links == Some(false),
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
