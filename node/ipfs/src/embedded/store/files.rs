//! Directories of the store, and the blocks that formats before 4 stored in their own files.
//!
//! The path is `blocks/<shard>/<name>`. The name is the multihash of the block in base32, and the
//! shard is the second and third to last character of the name, as in Kubo's flatfs.

use std::{
    collections::{BTreeMap, HashSet},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::{RAW, hash::verify},
    id::{Cid, CidHash, WideCid},
    limits::BLOCK_BYTES_MAX,
};
use ipfs_cluster_runtime::env::{DirEntry, Disk, DiskFile, OpenMode, RESERVE_BYTES};
use multibase::Base;
use parking_lot::RwLock;

use super::{
    super::gc_guard::{BlockKey, block_key},
    PARTITIONS, StoreError,
    manifest::{Manifest, Part},
};

/// Access to the directories of the store. Cheap to clone.
#[derive(Clone)]
pub(super) struct BlockFiles {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// Shards that exist. Most stores have few, so that most lookups need no system call.
    shards: Arc<RwLock<HashSet<String>>>,
}

/// Location of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BlockPath {
    pub(super) shard: String,
    pub(super) path: PathBuf,
}

/// State of the shards of one partition.
pub(super) struct DirectoryState {
    /// Size of the blocks in each counted shard, in bytes.
    sizes: BTreeMap<String, u64>,
    manifest: Arc<Manifest>,
    /// Counted shards that have lost bytes while the node was stopped.
    pub(super) changed: Vec<String>,
}

impl DirectoryState {
    pub(super) fn new(manifest: Arc<Manifest>) -> Self {
        Self {
            sizes: BTreeMap::new(),
            manifest,
            changed: Vec::new(),
        }
    }

    /// Records the size that a counted shard has without some bytes.
    fn record(&self, shard: &str, removed: u64) {
        if let Some(size) = self.sizes.get(shard) {
            self.manifest
                .set(Part::shard(shard), size.saturating_sub(removed));
        }
    }

    /// Records the size of a shard after the first count.
    fn set_counted(&mut self, shard: String, bytes: u64) {
        if self.manifest.compare(Part::shard(&shard), bytes) {
            self.changed.push(shard.clone());
        }
        self.sizes.insert(shard, bytes);
    }

    fn subtract(&mut self, shard: &str, bytes: u64) {
        if let Some(size) = self.sizes.get_mut(shard) {
            *size = size.saturating_sub(bytes);
        }
        self.record(shard, 0);
    }
}

/// Block in the store.
#[derive(Debug, Clone)]
pub(super) struct StoredBlock {
    pub(super) key: BlockKey,
    /// CID with the codec of raw blocks, because the store does not know the codec.
    pub(super) cid: Cid,
    pub(super) len: u64,
    /// Offset in its file.
    pub(super) offset: u32,
}

/// Returns the directory and the name of the file of a block.
pub(super) fn shard_and_name(cid: &Cid) -> (String, String) {
    let name = Base::Base32Lower.encode(cid.0.hash().to_bytes());
    // A multihash has at least two bytes, hence four characters.
    let shard = name.get(name.len().saturating_sub(3)..name.len().saturating_sub(1));
    (shard.unwrap_or("__").to_owned(), name)
}

impl BlockFiles {
    pub(super) fn new(disk: Arc<dyn Disk>, root: PathBuf) -> Self {
        let shards = Arc::default();
        Self { disk, root, shards }
    }

    fn blocks(&self) -> PathBuf {
        self.root.join("blocks")
    }

    /// Returns the directory that contains the packs of a partition.
    pub(super) fn packs(&self, partition: usize) -> PathBuf {
        self.root.join("packs").join(partition.to_string())
    }

    pub(super) fn index(&self, partition: usize) -> PathBuf {
        self.root.join("index").join(partition.to_string())
    }

    pub(super) fn manifest(&self, partition: usize) -> PathBuf {
        self.root.join(format!("manifest-{partition}"))
    }

    fn tmp(&self) -> PathBuf {
        self.root.join("tmp")
    }

    /// Returns whether no node has used the directory yet.
    pub(super) fn is_new(&self) -> bool {
        !self.disk.exists(&self.blocks()) && !self.disk.exists(&self.tmp())
    }

    fn first_check(&self) -> PathBuf {
        self.root.join("first-check")
    }

    /// Returns whether a stop has interrupted the first check of a new or upgraded store.
    pub(super) fn awaits_first_check(&self) -> bool {
        self.disk.exists(&self.first_check())
    }

    /// Errors are ignored, because the mark only decides whether a check comes with a warning.
    pub(super) fn set_first_check(&self, is_due: bool) {
        let path = self.first_check();
        let _ = match is_due {
            true => self.disk.open(&path, OpenMode::Create).map(drop),
            false => self.disk.remove_file(&path),
        };
    }

    /// Creates the directories and removes temporary files. Returns whether a version without manifests has stopped last.
    pub(super) fn prepare(&self) -> Result<bool, StoreError> {
        let was_older = self.disk.remove_file(&self.root.join("sizes")).is_ok();
        let partitions = (0..PARTITIONS).map(|partition| self.packs(partition));
        for dir in [self.blocks(), self.tmp()].into_iter().chain(partitions) {
            let created = self.disk.create_dir_all(&dir);
            created.map_err(|e| StoreError::io(&dir, &e))?;
        }
        let tmp = self.tmp();
        let list = self.disk.list(&tmp);
        for entry in list.map_err(|e| StoreError::io(&tmp, &e))? {
            let path = tmp.join(entry.name);
            let removed = self.disk.remove_file(&path);
            removed.map_err(|e| StoreError::io(&path, &e))?;
        }
        for dir in [&self.root.join("packs"), &self.root] {
            let synced = self.disk.sync_dir(dir);
            synced.map_err(|e| StoreError::io(dir, &e))?;
        }
        self.shards()?;
        Ok(was_older)
    }

    pub(super) fn block_path(&self, cid: &Cid) -> BlockPath {
        let (shard, name) = shard_and_name(cid);
        let path = self.blocks().join(&shard).join(name);
        BlockPath { shard, path }
    }

    /// Returns the size of the disk if it is known, and its free space, in bytes.
    pub(super) fn disk_space(&self) -> Result<(Option<u64>, u64), StoreError> {
        let free = self.disk.free_space(&self.root);
        let free = free.map_err(|e| StoreError::io(&self.root, &e))?;
        Ok((self.disk.total_space(&self.root), free))
    }

    /// Returns an error if the disk has no free space for blocks. The last space is for pins and
    /// for garbage collection, so that a peer can free its disk.
    pub(super) fn check_free_space(&self) -> Result<(), StoreError> {
        let free = self.disk.free_space(&self.root);
        match free.map_err(|e| StoreError::io(&self.root, &e))? {
            ..=RESERVE_BYTES => Err(StoreError::io(&self.root, &ErrorKind::StorageFull.into())),
            _ => Ok(()),
        }
    }

    /// Checks that the directories of a partition exist on a writable file system. With `writes`, also
    /// syncs a new file in each of them.
    pub(super) fn check_writes(&self, partition: usize, writes: bool) -> Result<(), StoreError> {
        let format = self.root.join("format");
        self.disk
            .open(&format, OpenMode::ReadWrite)
            .map_err(|e| StoreError::io(&format, &e))?;
        for dir in [self.packs(partition), self.tmp()] {
            if writes || !self.disk.exists(&dir) {
                let path = dir.join(format!("probe-{partition}"));
                let written = self.disk.write_atomic(&path, b"probe");
                written
                    .and_then(|()| self.disk.remove_file(&path))
                    .map_err(|e| StoreError::io(&dir, &e))?;
            }
        }
        Ok(())
    }

    pub(super) fn shards(&self) -> Result<Vec<String>, StoreError> {
        let dir = self.blocks();
        let list = self.disk.list(&dir);
        let list = list.map_err(|e| StoreError::io(&dir, &e))?;
        let names = list.iter().map(|entry| entry.name.clone());
        self.shards.write().extend(names);
        let shards = list.into_iter().filter(|entry| entry.is_dir);
        Ok(shards.map(|entry| entry.name).collect())
    }

    /// Returns the path of a block, unless its shard does not exist.
    pub(super) fn possible_path(&self, cid: &Cid) -> Option<PathBuf> {
        let shards = self.shards.read();
        let block = (!shards.is_empty()).then(|| self.block_path(cid))?;
        shards.contains(&block.shard).then_some(block.path)
    }

    /// Returns the blocks of a shard. Ignores unknown files.
    pub(super) fn blocks_of(&self, shard: &str) -> Result<Vec<StoredBlock>, StoreError> {
        let dir = self.blocks().join(shard);
        let list = self.disk.list(&dir).map_err(|e| StoreError::io(&dir, &e))?;
        let block = |entry: DirEntry| {
            let multihash = Base::Base32Lower.decode(&entry.name).ok()?;
            let hash = CidHash::from_bytes(&multihash).ok()?;
            Some(StoredBlock {
                key: block_key(&multihash)?,
                cid: Cid(WideCid::new_v1(RAW, hash)),
                len: entry.len,
                offset: 0,
            })
        };
        Ok(list.into_iter().filter_map(block).collect())
    }

    /// Removes a block. Succeeds if the block does not exist.
    pub(super) fn remove(
        &self,
        state: &mut DirectoryState,
        block: &StoredBlock,
    ) -> Result<(), StoreError> {
        let BlockPath { shard, path } = self.block_path(&block.cid);
        state.record(&shard, block.len);
        match self.disk.remove_file(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(StoreError::io(&path, &e)),
            Ok(()) => state.subtract(&shard, block.len),
            Err(_) => {}
        }
        Ok(())
    }

    /// Returns the size of a block, or `None` if it does not exist or was emptied.
    pub(super) fn len(&self, cid: &Cid) -> Result<Option<u64>, StoreError> {
        let Some(path) = self.possible_path(cid) else {
            return Ok(None);
        };
        let opened = self.open(&path)?;
        let len = opened.map(|f| f.len()).transpose();
        let len = len.map_err(|e| StoreError::io(&path, &e))?;
        Ok(len.filter(|len| *len > 0 || verify(cid, &[]).is_ok()))
    }

    /// Reads the file of a block without verifying the content.
    pub(super) fn read(&self, cid: &Cid) -> Result<Option<Bytes>, StoreError> {
        let Some(path) = self.possible_path(cid) else {
            return Ok(None);
        };
        let Some(file) = self.open(&path)? else {
            return Ok(None);
        };
        let read = || {
            // One byte above the limit is enough for the verification to fail.
            let len = file.len()?.min(BLOCK_BYTES_MAX as u64 + 1);
            let mut out = vec![0; usize::try_from(len).map_err(io::Error::other)?];
            let n = file.read_at(0, &mut out)?;
            out.truncate(n);
            Ok(out.into())
        };
        read().map(Some).map_err(|e| StoreError::io(&path, &e))
    }

    fn open(&self, path: &Path) -> Result<Option<Arc<dyn DiskFile>>, StoreError> {
        match self.disk.open(path, OpenMode::Read) {
            Ok(file) => Ok(Some(file)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(StoreError::io(path, &e)),
        }
    }

    /// Makes the file names of a shard durable. Returns the size of its blocks, or
    /// 0 if it was already counted.
    pub(super) fn count_shard(
        &self,
        state: &mut DirectoryState,
        shard: &str,
    ) -> Result<u64, StoreError> {
        if state.sizes.contains_key(shard) {
            return Ok(0);
        }
        let dir = self.blocks().join(shard);
        let list = self.disk.list(&dir).map_err(|e| StoreError::io(&dir, &e))?;
        // An earlier process may have died before it synced the new shard.
        let synced = self.disk.sync_dir(&self.blocks());
        synced.map_err(|e| StoreError::io(&dir, &e))?;
        self.disk
            .sync_dir(&dir)
            .map_err(|e| StoreError::io(&dir, &e))?;
        let bytes = list.iter().map(|e| e.len).sum();
        state.set_counted(shard.to_owned(), bytes);
        Ok(bytes)
    }

    /// Moves a corrupt file to `corrupt/`, so that the block can be stored again. Returns the size
    /// of the file.
    pub(super) fn quarantine(
        &self,
        state: &mut DirectoryState,
        cid: &Cid,
    ) -> Result<u64, StoreError> {
        let BlockPath { shard, path: from } = self.block_path(cid);
        let to = self.quarantine_path(cid)?;
        let len = self.len(cid)?.unwrap_or(0);
        let moved = self.disk.rename(&from, &to);
        moved.map_err(|e| StoreError::io(&from, &e))?;
        state.subtract(&shard, len);
        Ok(len)
    }

    /// Writes the data of a corrupt block to `corrupt/`.
    pub(super) fn write_quarantined(&self, cid: &Cid, data: &[u8]) -> Result<(), StoreError> {
        let to = self.quarantine_path(cid)?;
        let written = self.disk.write_atomic(&to, data);
        written.map_err(|e| StoreError::io(&to, &e))
    }

    /// Returns whether `corrupt/` contains a block.
    pub(super) fn is_quarantined(&self, cid: &Cid) -> bool {
        self.disk.exists(&self.quarantined_file(cid))
    }

    fn quarantined_file(&self, cid: &Cid) -> PathBuf {
        let block = self.block_path(cid).path;
        let name = block.file_name().unwrap_or_default();
        self.root.join("corrupt").join(name)
    }

    fn quarantine_path(&self, cid: &Cid) -> Result<PathBuf, StoreError> {
        let dir = self.root.join("corrupt");
        let created = self.disk.create_dir_all(&dir);
        created.map_err(|e| StoreError::io(&dir, &e))?;
        Ok(self.quarantined_file(cid))
    }
}
