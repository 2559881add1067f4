//! Immutable file of the index, with sorted entries.
//!
//! | part | content |
//! |---|---|
//! | page of 1 KiB | up to 36 entries, zeros, and a CRC-32 that also covers the place of the page |
//! | entry | key (16 bytes), ID of the pack (4), offset (4), length with the leaf flag (4) |
//! | summary | first 8 bytes of each page, then a Bloom filter of the keys |
//!
//! Numbers are big-endian. Only the summary is in memory, so a lookup reads at most one page as a rule.

use std::{io, sync::Arc};

use bytes::{Buf, BufMut};
use ipfs_cluster_runtime::env::DiskFile;

use super::{
    BlockKey,
    format::{join_flag, split_flag},
};
use crate::embedded::block_filter::{Filter, Line, bits};

const PAGE_BYTES: usize = 1024;
const PAGE_ENTRIES: usize = 36;
const ENTRY_BYTES: usize = 28;
/// Number of pages in a sequential read or write.
const CHUNK_PAGES: usize = 1024;
/// With 12 bits for each key, the filter passes one of 200 other keys.
const KEYS_PER_LINE: usize = 42;

/// Place of a block. It counts as long as a pack has this ID.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) key: u128,
    pub(super) id: u32,
    pub(super) offset: u32,
    pub(super) len: u32,
    pub(super) is_leaf: bool,
}

impl Entry {
    pub(super) fn block_key(&self) -> BlockKey {
        self.key.to_be_bytes()
    }

    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let mut rest = &bytes[..];
        let (key, id, offset) = (rest.get_u128(), rest.get_u32(), rest.get_u32());
        let (len, is_leaf) = split_flag(rest.get_u32());
        Self {
            key,
            id,
            offset,
            len,
            is_leaf,
        }
    }
}

fn prefix(key: u128) -> u64 {
    (key >> 64) as u64
}

pub(super) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "wrong checksum or length")
}

#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u32,
    /// Number of the entries.
    pub(super) len: usize,
    /// Checksum of the summary.
    pub(super) checksum: u32,
    file: Arc<dyn DiskFile>,
    first_keys: Vec<u64>,
    filter: Filter,
}

impl Segment {
    pub(super) fn open(
        file: Arc<dyn DiskFile>,
        number: u32,
        len: usize,
        checksum: u32,
        lines: usize,
    ) -> io::Result<Self> {
        let pages = len.div_ceil(PAGE_ENTRIES);
        let (start, bytes) = (
            (pages * PAGE_BYTES) as u64,
            pages * 8 + lines * size_of::<Line>(),
        );
        if lines == 0 || file.len()? != start + bytes as u64 {
            return Err(damaged());
        }
        let (mut first_keys, mut filter) = (vec![0; pages], Filter::new(lines));
        let (mut at, mut sum) = (start, crc32fast::Hasher::new());
        for part in [&mut first_keys[..], filter.lines.as_flattened_mut()] {
            for words in part.chunks_mut(CHUNK_PAGES * PAGE_BYTES / 8) {
                let mut chunk = vec![0; words.len() * 8];
                at += file.read_at(at, &mut chunk)? as u64;
                sum.update(&chunk);
                words
                    .iter_mut()
                    .zip(chunk.as_chunks().0)
                    .for_each(|(word, bytes)| *word = u64::from_be_bytes(*bytes));
            }
        }
        (sum.finalize() == checksum)
            .then_some(Self {
                number,
                len,
                checksum,
                file,
                first_keys,
                filter,
            })
            .ok_or_else(damaged)
    }

    pub(super) fn lines(&self) -> usize {
        self.filter.lines.len()
    }

    pub(super) fn may_contain(&self, key: u128) -> bool {
        self.filter.contains(prefix(key), &bits(prefix(key)))
    }

    /// Returns all entries with a key.
    pub(super) fn find(&self, key: u128) -> io::Result<Vec<Entry>> {
        let first = self
            .first_keys
            .partition_point(|first| *first < prefix(key));
        let equal = self.first_keys[first..]
            .iter()
            .take_while(|first| **first == prefix(key))
            .count();
        let mut entries = self.read(first.saturating_sub(1), first + equal)?;
        entries.retain(|entry| entry.key == key);
        Ok(entries)
    }

    /// Returns the entries in order, a megabyte at a time.
    pub(super) fn chunks(self: Arc<Self>) -> impl Iterator<Item = io::Result<Vec<Entry>>> + Send {
        let pages = self.first_keys.len();
        (0..pages)
            .step_by(CHUNK_PAGES)
            .map(move |first| self.read(first, pages.min(first + CHUNK_PAGES)))
    }

    fn read(&self, first: usize, end: usize) -> io::Result<Vec<Entry>> {
        let mut bytes = vec![0; (end - first) * PAGE_BYTES];
        self.file.read_at((first * PAGE_BYTES) as u64, &mut bytes)?;
        let mut entries = Vec::with_capacity((end - first) * PAGE_ENTRIES);
        for (number, page) in (first..).zip(bytes.chunks(PAGE_BYTES)) {
            let (body, sum) = page.split_at(PAGE_BYTES - 4);
            if sum != self.page_checksum(number, body) {
                return Err(damaged());
            }
            entries.extend(
                body.as_chunks()
                    .0
                    .iter()
                    .take(self.len - number * PAGE_ENTRIES)
                    .map(Entry::decode),
            );
        }
        Ok(entries)
    }

    fn page_checksum(&self, page: usize, body: &[u8]) -> [u8; 4] {
        let mut sum = crc32fast::Hasher::new_with_initial(self.number);
        sum.update(&self.first_keys[page].to_be_bytes());
        sum.update(body);
        sum.finalize().to_be_bytes()
    }
}

/// Writes sorted entries.
pub(super) struct SegmentWriter {
    pub(super) segment: Segment,
    buffer: Vec<u8>,
    written: u64,
}

impl SegmentWriter {
    pub(super) fn new(file: Arc<dyn DiskFile>, number: u32, entries_max: usize) -> Self {
        let (first_keys, filter) = (
            Vec::with_capacity(entries_max.div_ceil(PAGE_ENTRIES)),
            Filter::new(entries_max / KEYS_PER_LINE + 1),
        );
        Self {
            segment: Segment {
                number,
                len: 0,
                checksum: 0,
                file,
                first_keys,
                filter,
            },
            buffer: Vec::new(),
            written: 0,
        }
    }

    pub(super) fn push(&mut self, entry: &Entry) -> io::Result<()> {
        let hash = prefix(entry.key);
        if self.segment.len.is_multiple_of(PAGE_ENTRIES) {
            self.end_page();
            if self.buffer.len() >= CHUNK_PAGES * PAGE_BYTES {
                self.write()?;
            }
            self.segment.first_keys.push(hash);
        }
        self.segment.len += 1;
        self.segment.filter.insert(hash, &bits(hash));
        self.buffer.put_u128(entry.key);
        for word in [entry.id, entry.offset, join_flag(entry.len, entry.is_leaf)] {
            self.buffer.put_u32(word);
        }
        Ok(())
    }

    fn end_page(&mut self) {
        if let Some(page) = self.segment.first_keys.len().checked_sub(1) {
            let start = self.buffer.len() / PAGE_BYTES * PAGE_BYTES;
            self.buffer.resize(start + PAGE_BYTES - 4, 0);
            self.buffer
                .extend(self.segment.page_checksum(page, &self.buffer[start..]));
        }
    }

    /// One sync at the end of a large file would delay the blocks that wait for the executor.
    fn write(&mut self) -> io::Result<()> {
        self.segment.file.write_at(self.written, &self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        self.segment.file.sync()
    }

    pub(super) fn finish(mut self) -> io::Result<Arc<Segment>> {
        self.end_page();
        let (
            start,
            Segment {
                first_keys, filter, ..
            },
        ) = (self.buffer.len(), &self.segment);
        self.buffer.extend(
            first_keys
                .iter()
                .chain(filter.lines.as_flattened())
                .flat_map(|word| word.to_be_bytes()),
        );
        self.segment.checksum = crc32fast::hash(&self.buffer[start..]);
        self.write()?;
        Ok(Arc::new(self.segment))
    }
}
