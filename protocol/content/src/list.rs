//! Lists the entries of a directory from its blocks. A large directory is a trie of blocks, see
//! `hamt`.
//!
//! [`DirectoryReader::next_block`] returns the block to read next. [`DirectoryReader::push_block`]
//! takes the block and returns its entries. The reader only keeps the links to the remaining
//! blocks.

use ipfs_cluster_core::id::Cid;

use super::{
    DAG_PB, RAW,
    dag_pb::{DagPbLink, DagPbNode},
    hamt::{HamtNode, HashPrefix},
    path::PathError,
    unixfs::{Attributes, UnixFsType},
};

/// Maximum number of blocks of a sharded directory.
const HAMT_NODES_MAX: usize = 1024 * 1024;
/// Maximum length of the target of a symbolic link in bytes, as on Linux.
const SYMLINK_TARGET_BYTES_MAX: usize = 4096;

/// Reader of a directory.
#[derive(Debug)]
pub struct DirectoryReader {
    /// Blocks to read with their positions in the trie. The next block is the last one.
    pending: Vec<(Cid, HashPrefix)>,
    /// Number of blocks read so far. The limit ends the walk of a hostile trie with repeated links.
    nodes_read: usize,
}

impl DirectoryReader {
    /// Starts at the root of a directory.
    #[must_use]
    pub fn new(root: Cid) -> Self {
        Self {
            pending: vec![(root, HashPrefix::default())],
            nodes_read: 0,
        }
    }

    /// Returns the number of known blocks that were not read yet.
    #[must_use]
    pub fn pending_blocks(&self) -> usize {
        self.pending.len()
    }

    /// Returns the block to read next, or `None` at the end of the directory.
    #[must_use]
    pub fn next_block(&self) -> Option<Cid> {
        self.pending.last().map(|(cid, _)| *cid)
    }

    /// Returns the known blocks after the next one.
    pub fn upcoming_blocks(&self) -> impl Iterator<Item = Cid> + '_ {
        self.pending.iter().rev().skip(1).map(|(cid, _)| *cid)
    }

    /// Takes the block that [`Self::next_block`] named, and returns its entries. For a file,
    /// returns its chunks without names, as Kubo does.
    pub fn push_block(&mut self, block: &[u8]) -> Result<Vec<DagPbLink>, PathError> {
        let Some((cid, prefix)) = self.pending.pop() else {
            return Ok(vec![]);
        };
        self.nodes_read += 1;
        if self.nodes_read > HAMT_NODES_MAX {
            return Err(PathError::TooLarge(cid));
        }
        if prefix.is_root() && cid.0.codec() == RAW {
            return Ok(vec![]);
        }
        if cid.0.codec() != DAG_PB {
            return Err(PathError::NotADirectory(cid));
        }
        let node = DagPbNode::decode(block)?;
        let fs = node.unixfs()?;
        match fs.kind {
            UnixFsType::HamtShard => {}
            UnixFsType::Directory | UnixFsType::File | UnixFsType::Raw if prefix.is_root() => {
                return Ok(node.links);
            }
            UnixFsType::Symlink | UnixFsType::Metadata if prefix.is_root() => return Ok(vec![]),
            _ => return Err(PathError::NotADirectory(cid)),
        }
        let hamt = HamtNode::read(&cid, &fs, node.links.len())?;
        let (entries, below) = hamt.children(&cid, prefix, node.links)?;
        self.pending.extend(below.into_iter().rev());
        Ok(entries)
    }
}

/// Type and size of a directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryInfo {
    /// Type of the entry.
    pub kind: EntryKind,
    /// Size of a file in bytes, or 0 for other entries.
    pub size: u64,
    /// Permissions and modification time, if stored.
    pub attributes: Attributes,
}

impl EntryInfo {
    /// Returns the bytes that a read of a symbolic link gives. As in Kubo, they are its target.
    #[doc(hidden)]
    #[must_use]
    pub fn link_bytes(&self) -> Option<&[u8]> {
        match &self.kind {
            EntryKind::Symlink(target) => Some(target),
            EntryKind::File | EntryKind::Directory => None,
        }
    }

    /// Returns the number of the bytes that a read gives, or 0 for a directory.
    #[doc(hidden)]
    #[must_use]
    pub fn read_size(&self) -> u64 {
        (self.link_bytes()).map_or(self.size, |bytes| bytes.len() as u64)
    }
}

/// Type of a directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryKind {
    /// File with one block or many.
    File,
    /// Directory with one block or many.
    Directory,
    /// Symbolic link with its target.
    Symlink(Vec<u8>),
}

/// Returns the type and size of an entry from its root block.
pub fn entry_info(cid: &Cid, block: &[u8]) -> Result<EntryInfo, PathError> {
    let file = |size, attributes| EntryInfo {
        kind: EntryKind::File,
        size,
        attributes,
    };
    match cid.0.codec() {
        RAW => return Ok(file(block.len() as u64, Attributes::default())),
        DAG_PB => {}
        _ => return Err(PathError::NotUnixFs(*cid)),
    }
    let node = DagPbNode::decode(block)?;
    let fs = node.unixfs()?;
    let data_len = fs.data.as_ref().map_or(0, |data| data.len() as u64);
    let kind = match fs.kind {
        UnixFsType::File | UnixFsType::Raw => {
            return Ok(file(fs.file_size.unwrap_or(data_len), fs.attributes));
        }
        UnixFsType::Directory | UnixFsType::HamtShard => EntryKind::Directory,
        UnixFsType::Symlink if data_len > SYMLINK_TARGET_BYTES_MAX as u64 => {
            return Err(PathError::TargetTooLong(*cid));
        }
        UnixFsType::Symlink => EntryKind::Symlink(fs.data.unwrap_or_default()),
        UnixFsType::Metadata => return Err(PathError::NotUnixFs(*cid)),
    };
    Ok(EntryInfo {
        kind,
        size: 0,
        attributes: fs.attributes,
    })
}

#[cfg(test)]
mod tests;
