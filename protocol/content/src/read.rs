//! Reads the bytes of a file from its blocks.
//!
//! [`FileReader::next_block`] returns the block to read next, and [`FileReader::upcoming_blocks`]
//! the blocks after it, so that the caller can fetch them in advance. [`FileReader::push_block`]
//! takes the block and returns its bytes. The reader only keeps the links on the path to this
//! block.

use bytes::{Buf, Bytes};
use ipfs_cluster_core::id::Cid;

use super::{
    DAG_PB, RAW,
    dag_pb::{DagPbError, DagPbNode},
    unixfs::{UnixFs, UnixFsError, UnixFsType},
};

/// Maximum depth of the DAG of a file.
const FILE_DEPTH_MAX: usize = 64;

/// Error of reading a block as part of a file. Two messages are those of Kubo.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The block is a directory.
    #[error("this dag node is a directory")]
    Directory,
    /// The block is a symbolic link.
    #[error("this dag node is a symlink")]
    Symlink,
    /// The block is neither raw nor UnixFS.
    #[error("{0} is not a UnixFS file")]
    NotAFile(Cid),
    /// The DAG is deeper than `FILE_DEPTH_MAX`.
    #[error("the file is more than {FILE_DEPTH_MAX} levels deep")]
    TooDeep,
    /// The dag-pb node is invalid.
    #[error(transparent)]
    DagPb(#[from] DagPbError),
    /// The UnixFS data of the node is invalid.
    #[error(transparent)]
    UnixFs(#[from] UnixFsError),
}

/// Link to a part of a file.
#[derive(Debug, Clone, Copy)]
struct FilePart {
    cid: Cid,
    /// Bytes of the file in this part, or 0 if unknown.
    size: u64,
}

/// Reader of a file or of a byte range.
#[derive(Debug)]
pub struct FileReader {
    /// Parts to read, one list per level of the DAG. The next part of a level is the last in its
    /// list.
    stack: Vec<Vec<FilePart>>,
    /// Bytes before the requested range.
    skip: u64,
    /// Remaining bytes of the requested range.
    remaining: u64,
}

impl FileReader {
    /// Reads a whole file.
    #[must_use]
    pub fn new(root: Cid) -> Self {
        Self::range(root, 0, u64::MAX)
    }

    /// Reads `length` bytes, starting at `offset`. The reader skips earlier blocks if the inner
    /// nodes contain their sizes.
    #[must_use]
    pub fn range(root: Cid, offset: u64, length: u64) -> Self {
        Self {
            stack: vec![vec![FilePart { cid: root, size: 0 }]],
            skip: offset,
            remaining: length,
        }
    }

    /// Returns the block to read next, or `None` at the end of the range.
    #[must_use]
    pub fn next_block(&self) -> Option<Cid> {
        if self.remaining == 0 {
            return None;
        }
        let level = self.stack.iter().rev().find_map(|level| level.last());
        level.map(|part| part.cid)
    }

    /// Returns the blocks after the next one that are on the same level and contain bytes of the
    /// range.
    pub fn upcoming_blocks(&self) -> impl Iterator<Item = Cid> + '_ {
        let range_end = self.skip.saturating_add(self.remaining);
        let level = self.stack.iter().rev().find(|level| !level.is_empty());
        let parts = level.into_iter().flat_map(|level| level.iter().rev());
        let mut offset = 0_u64;
        let requested = parts.take_while(move |part| {
            let starts_within = offset < range_end;
            offset = offset.saturating_add(part.size);
            starts_within
        });
        requested.skip(1).map(|part| part.cid)
    }

    /// Takes the block that [`Self::next_block`] named, and returns its bytes of the file. Inner
    /// nodes usually contain none.
    pub fn push_block(&mut self, block: Bytes) -> Result<Bytes, ReadError> {
        while self.stack.last().is_some_and(Vec::is_empty) {
            self.stack.pop();
        }
        let Some(FilePart { cid, .. }) = self.stack.last_mut().and_then(Vec::pop) else {
            return Ok(Bytes::new());
        };
        match cid.0.codec() {
            RAW => return Ok(self.requested_part(block)),
            DAG_PB => {}
            _ => return Err(ReadError::NotAFile(cid)),
        }
        let (links, message) = DagPbNode::decode_parts(&block)?;
        let (fs, data) = UnixFs::decode_parts(message.ok_or(UnixFsError::Missing)?)?;
        match fs.kind {
            UnixFsType::File | UnixFsType::Raw => {}
            UnixFsType::Directory | UnixFsType::HamtShard => return Err(ReadError::Directory),
            UnixFsType::Symlink => return Err(ReadError::Symlink),
            UnixFsType::Metadata => return Err(ReadError::NotAFile(cid)),
        }
        let data = self.requested_part(block.slice_ref(data.unwrap_or_default()));
        // Sizes that do not match the links are ignored.
        let has_sizes = fs.block_sizes.len() == links.len();
        let sizes = fs.block_sizes.into_iter().filter(|_| has_sizes);
        let sizes = sizes.chain(std::iter::repeat(0));
        let parts = links.iter().zip(sizes);
        let parts = parts.map(|(link, size)| FilePart {
            cid: link.cid,
            size,
        });
        let mut parts: Vec<FilePart> = parts.collect();
        parts.reverse();
        while has_sizes
            && self.skip > 0
            && let Some(part) = parts.pop_if(|part| part.size <= self.skip)
        {
            self.skip -= part.size;
        }
        if !parts.is_empty() {
            if self.stack.len() >= FILE_DEPTH_MAX {
                return Err(ReadError::TooDeep);
            }
            self.stack.push(parts);
        }
        Ok(data)
    }

    /// Returns the requested part of the next bytes of the file.
    fn requested_part(&mut self, mut bytes: Bytes) -> Bytes {
        let skipped = self.skip.min(bytes.len() as u64);
        self.skip -= skipped;
        bytes.advance(skipped as usize);
        let taken = self.remaining.min(bytes.len() as u64);
        // `u64::MAX` means no limit.
        if self.remaining != u64::MAX {
            self.remaining -= taken;
        }
        bytes.truncate(taken as usize);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;
    use crate::{
        dag_pb::DagPbLink,
        file::FileBuilder,
        options::{ChunkerSpec, ImportOptions, Layout},
        unixfs::UnixFs,
    };

    fn read(mut file: FileReader, blocks: &BTreeMap<Cid, Bytes>) -> Result<Vec<u8>, ReadError> {
        let mut out = vec![];
        while let Some(cid) = file.next_block() {
            out.extend(file.push_block(blocks[&cid].clone())?);
        }
        Ok(out)
    }

    proptest! {
        #[test]
        fn imported_files_and_ranges_read_back(
            data in proptest::collection::vec(any::<u8>(), 0..3000),
            size in 1usize..60,
            file_links_max in 2usize..6,
            raw_leaves in any::<bool>(),
            trickle in any::<bool>(),
            (offset, length) in (0usize..4000, 0usize..4000),
        ) {
            let options = ImportOptions {
                chunker: ChunkerSpec::Size(size),
                layout: if trickle { Layout::Trickle } else { Layout::Balanced },
                file_links_max,
                raw_leaves,
                ..ImportOptions::default()
            };
            let (mut import, mut out) = (FileBuilder::new(&options).unwrap(), vec![]);
            import.write(Bytes::from(data.clone()), &mut out);
            let root = import.finish(&mut out);
            prop_assert_eq!(root.file_size, data.len() as u64);
            prop_assert_eq!(out.last().unwrap().cid, root.cid);
            let blocks = out.into_iter().map(|b| (b.cid, b.data)).collect();
            prop_assert_eq!(read(FileReader::new(root.cid), &blocks), Ok(data.clone()));
            let end = offset.saturating_add(length).min(data.len());
            let part = data.get(offset.min(end)..end).unwrap_or_default().to_vec();
            let range = FileReader::range(root.cid, offset as u64, length as u64);
            prop_assert_eq!(read(range, &blocks), Ok(part));
        }
    }

    #[test]
    fn directories_and_too_deep_files_are_rejected() {
        let naming = ImportOptions::default().cid_options;
        let directory = Bytes::from_static(&[0x0a, 2, 8, 1]);
        let cid = naming.cid_of(DAG_PB, &directory);
        assert_eq!(
            FileReader::new(cid).push_block(directory),
            Err(ReadError::Directory)
        );

        let mut node = Bytes::from_static(&[0x0a, 4, 8, 2, 0x18, 0]);
        let mut blocks = BTreeMap::new();
        for _ in 0..=FILE_DEPTH_MAX {
            let cid = naming.cid_of(DAG_PB, &node);
            blocks.insert(cid, node);
            let link = DagPbLink {
                cid,
                name: vec![],
                dag_size: 0,
            };
            let data = UnixFs::new(UnixFsType::File).encode();
            node = DagPbNode {
                links: vec![link],
                data: Some(data),
            }
            .encode()
            .into();
        }
        let root = naming.cid_of(DAG_PB, &node);
        blocks.insert(root, node);
        assert_eq!(
            read(FileReader::new(root), &blocks),
            Err(ReadError::TooDeep)
        );
    }

    #[test]
    fn range_read_requests_only_needed_blocks() {
        let options = ImportOptions {
            chunker: ChunkerSpec::Size(10),
            raw_leaves: true,
            file_links_max: 10,
            ..ImportOptions::default()
        };
        let (mut import, mut out) = (FileBuilder::new(&options).unwrap(), vec![]);
        import.write(vec![7; 10_000].into(), &mut out);
        let root = import.finish(&mut out);
        let blocks: BTreeMap<_, _> = out.into_iter().map(|b| (b.cid, b.data)).collect();
        let (mut file, mut blocks_read) = (FileReader::range(root.cid, 9_990, 10), 0);
        while let Some(cid) = file.next_block() {
            file.push_block(blocks[&cid].clone()).unwrap();
            assert_eq!(
                file.upcoming_blocks().count(),
                0,
                "the range is in one leaf"
            );
            blocks_read += 1;
        }
        // 1000 leaves with 10 links per node form 4 levels.
        assert_eq!(blocks_read, 4);
    }

    #[test]
    fn upcoming_blocks_are_listed_in_order() {
        let options = ImportOptions {
            chunker: ChunkerSpec::Size(1),
            raw_leaves: true,
            ..ImportOptions::default()
        };
        let (mut import, mut out) = (FileBuilder::new(&options).unwrap(), vec![]);
        import.write(Bytes::from_static(b"abcd"), &mut out);
        let root = import.finish(&mut out);
        let mut file = FileReader::new(root.cid);
        file.push_block(out[4].data.clone()).unwrap();
        assert_eq!(file.next_block(), Some(out[0].cid));
        assert_eq!(
            file.upcoming_blocks().collect::<Vec<_>>(),
            [out[1].cid, out[2].cid, out[3].cid]
        );
        let mut range = FileReader::range(root.cid, 1, 2);
        range.push_block(out[4].data.clone()).unwrap();
        assert_eq!(range.next_block(), Some(out[1].cid));
        assert_eq!(range.upcoming_blocks().collect::<Vec<_>>(), [out[2].cid]);
    }
}
