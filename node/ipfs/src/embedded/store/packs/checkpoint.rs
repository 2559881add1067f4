//! Saves the index, and merges its segments.
//!
//! The file `checkpoint` names the segments, and the sealed packs whose entries these contain. A start reads the
//! other packs. The file consists of big-endian words of 4 bytes:
//!
//! | words | content |
//! |---|---|
//! | 3 | last number of a pack, last ID, number of segments |
//! | 4 for each segment | number, entries, checksum and lines of the filter |
//! | 11 for each pack | number, and the fields of [`Pack`] |
//! | 1 | CRC-32 |
//!
//! From the first removal in one of these packs until the next checkpoint, the file is named `outdated`.
//!
//! The index only grows in memory while it cannot be written, so a full disk fails nothing.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, atomic::Ordering},
    vec,
};

use ipfs_cluster_protocol::time::Timestamp;
use ipfs_cluster_runtime::env::{OpenMode, RESERVE_BYTES};

use super::{
    Packs, file_name,
    index::{Index, Pack},
    segment::{Entry, Segment, SegmentWriter, damaged},
};

const FILE_NAME: &str = "checkpoint";
const OUTDATED_FILE_NAME: &str = "outdated";
/// Maximum size of the file, which suffices for 400 TB in a store.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// Space that an entry takes on the disk, in bytes.
const STORED_ENTRY_BYTES: u64 = 32;
/// Number of calls for upkeep that do nothing after an error.
const PAUSED_CALLS: u32 = 256;
/// Number of damaged indexes after which a process keeps the index in memory.
const REBUILDS_MAX: u32 = 8;
/// Maximum number of segments whose merge a start leaves to the next checkpoint. Each stop may add one.
pub(super) const START_SEGMENTS_MAX: usize = 16;

/// State of the files of an index.
#[derive(Default)]
pub(super) struct IndexFiles {
    last_segment: u32,
    pub(super) merge: Option<Merge>,
    /// Whether a checkpoint may have made a merge due.
    may_merge: bool,
    paused_calls: u32,
    pub(super) rebuilds: u32,
}

pub(super) struct Merge {
    inputs: Vec<Input>,
    output: SegmentWriter,
}

struct Input {
    number: u32,
    chunks: Box<dyn Iterator<Item = io::Result<Vec<Entry>>> + Send>,
    entries: vec::IntoIter<Entry>,
}

impl Merge {
    fn next(&mut self) -> io::Result<Option<Entry>> {
        for input in self
            .inputs
            .iter_mut()
            .filter(|input| input.entries.len() == 0)
        {
            input.entries = input
                .chunks
                .next()
                .transpose()?
                .unwrap_or_default()
                .into_iter();
        }
        let rest = self
            .inputs
            .iter_mut()
            .map(|input| &mut input.entries)
            .filter(|entries| entries.len() > 0);
        Ok(rest
            .min_by_key(|entries| entries.as_slice()[0].key)
            .and_then(Iterator::next))
    }
}

impl Index {
    fn have_most_entries_ended(&self) -> bool {
        let stored: usize = self.segments.iter().map(|segment| segment.len).sum();
        let blocks = self.packs.values().map(|pack| pack.blocks as usize);
        // The entry of a removed block lasts until its pack has a new footer.
        let lasting: usize = blocks.chain(self.removed.values().map(BTreeSet::len)).sum();
        stored > 2 * lasting
    }

    /// Returns the latest segments as soon as they triple the first of them, or all if most entries have ended.
    fn mergeable(&self) -> &[Arc<Segment>] {
        if self.have_most_entries_ended() {
            return &self.segments;
        }
        let mut later: usize = self.segments.iter().map(|segment| segment.len).sum();
        let first = self.segments.iter().position(|segment| {
            later -= segment.len;
            later >= 2 * segment.len
        });
        first.map_or(&[], |first| &self.segments[first..])
    }

    fn encode(&self, last_number: u32) -> Vec<u8> {
        let segments = self
            .segments
            .iter()
            .flat_map(|s| [s.number, s.len as u32, s.checksum, s.lines() as u32]);
        let settled = self
            .packs
            .iter()
            .filter(|(number, pack)| pack.sealed_len > 0 && !self.removed.contains_key(number));
        let packs = settled.flat_map(|(number, p)| {
            [
                *number,
                p.id,
                p.blocks,
                p.block_bytes,
                p.record_bytes,
                p.leaves,
                p.end,
                p.sealed_len,
                p.hashed_end,
                (p.hashed_at.0 >> 32) as u32,
                p.hashed_at.0 as u32,
            ]
        });
        let words = [last_number, self.last_id, self.segments.len() as u32]
            .into_iter()
            .chain(segments)
            .chain(packs);
        let mut bytes = Vec::from_iter(words.flat_map(u32::to_be_bytes));
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        bytes
    }
}

fn decode_pack(words: [u32; 11]) -> (u32, Pack) {
    let pack = Pack {
        id: words[1],
        blocks: words[2],
        block_bytes: words[3],
        record_bytes: words[4],
        leaves: words[5],
        end: words[6],
        sealed_len: words[7],
        hashed_end: words[8],
        hashed_at: Timestamp(u64::from(words[9]) << 32 | u64::from(words[10])),
    };
    (words[0], pack)
}

fn take_words<const N: usize>(rest: &mut &[[u8; 4]]) -> io::Result<[u32; N]> {
    let words;
    (words, *rest) = rest.split_first_chunk::<N>().ok_or_else(damaged)?;
    Ok(words.map(u32::from_be_bytes))
}

impl Packs {
    pub(super) fn read_checkpoint(&self, files: &mut IndexFiles) -> io::Result<Index> {
        let name = match self.has_outdated_checkpoint() {
            true => OUTDATED_FILE_NAME,
            false => FILE_NAME,
        };
        let bytes = self.disk.read(&self.index_dir.join(name), FILE_BYTES_MAX)?;
        let is_whole =
            |(body, sum): &(&[u8], &[u8; 4])| crc32fast::hash(body).to_be_bytes() == **sum;
        let mut rest = bytes
            .split_last_chunk()
            .filter(is_whole)
            .ok_or_else(damaged)?
            .0
            .as_chunks()
            .0;
        let [last_number, last_id, segments] = take_words(&mut rest)?;
        self.last_number.fetch_max(last_number, Ordering::Relaxed);
        let mut index = Index {
            last_id,
            ..Index::default()
        };
        for _ in 0..segments {
            let [number, len, checksum, lines] = take_words(&mut rest)?;
            let file = self
                .disk
                .open(&self.index_dir.join(file_name(number)), OpenMode::Read)?;
            index
                .segments
                .push(Segment::open(file, number, len as usize, checksum, lines as usize)?.into());
            files.last_segment = files.last_segment.max(number);
        }
        let packs = std::iter::from_fn(|| take_words(&mut rest).ok());
        index.packs = packs.map(decode_pack).collect();
        index.numbers = index
            .packs
            .iter()
            .map(|(number, pack)| (pack.id, *number))
            .collect();
        index.block_bytes = index
            .packs
            .values()
            .map(|pack| u64::from(pack.block_bytes))
            .sum();
        // The checkpoint of a stop often makes a merge due, which may read the whole index.
        files.may_merge =
            index.segments.len() > START_SEGMENTS_MAX || index.have_most_entries_ended();
        Ok(index)
    }

    /// Returns whether the checkpoint may have entries of removed blocks.
    pub(super) fn has_outdated_checkpoint(&self) -> bool {
        let exists = |name| self.disk.exists(&self.index_dir.join(name));
        exists(OUTDATED_FILE_NAME) && !exists(FILE_NAME)
    }

    /// Precedes a removal from a footer. Unlike a new checkpoint, this needs no space.
    pub(super) fn outdate_checkpoint(&self) {
        let [from, to] = [FILE_NAME, OUTDATED_FILE_NAME].map(|name| self.index_dir.join(name));
        let renamed = self.disk.rename(&from, &to);
        match renamed.and_then(|()| self.disk.sync_dir(&self.index_dir)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, path = %from.display(), "failed to rename index");
            }
            _ => {}
        }
    }

    pub(super) fn discard_checkpoint(&self) {
        for name in [OUTDATED_FILE_NAME, FILE_NAME] {
            if self.disk.remove_file(&self.index_dir.join(name)).is_ok() {
                let _ = self.disk.sync_dir(&self.index_dir);
            }
        }
        self.remove_segments(&BTreeSet::new());
    }

    fn remove_segments(&self, kept: &BTreeSet<u32>) {
        for number in self
            .numbered_files(&self.index_dir)
            .unwrap_or_default()
            .difference(kept)
        {
            let _ = self
                .disk
                .remove_file(&self.index_dir.join(file_name(*number)));
        }
    }

    fn is_checkpoint_due(&self) -> bool {
        let index = self.index.read();
        index.recent.len() >= self.limits.recent_entries
            || index.unsaved >= self.limits.unsaved_packs && *self.loaded.borrow()
    }

    /// Returns whether [`Self::upkeep`] has work. Does not wait for the disk.
    pub(in super::super) fn needs_upkeep(&self) -> bool {
        self.is_checkpoint_due()
            || self
                .files
                .try_lock()
                .is_some_and(|files| files.may_merge || files.merge.is_some())
    }

    /// Does a short step of a due checkpoint or merge. Returns whether another step should follow.
    pub(in super::super) fn upkeep(&self) -> bool {
        let files = &mut *self.files.lock();
        files.paused_calls = files.paused_calls.saturating_sub(1);
        if files.paused_calls > 0 || files.rebuilds >= REBUILDS_MAX {
            return false;
        }
        let step = match self.is_checkpoint_due() {
            true => self.save_checkpoint(files),
            false => self.merge(files),
        };
        if let Err(error) = &step {
            tracing::warn!(%error, path = %self.index_dir.display(), "failed to write index, keeping it in memory");
            files.paused_calls = PAUSED_CALLS;
        }
        step.is_ok() && (files.may_merge || files.merge.is_some())
    }

    /// Fails if a write would use the space that a collection needs.
    fn check_space(&self, entries: usize) -> io::Result<()> {
        self.disk.create_dir_all(&self.index_dir)?;
        let has_space = self.disk.free_space(&self.index_dir)?
            > RESERVE_BYTES + entries as u64 * STORED_ENTRY_BYTES;
        has_space
            .then_some(())
            .ok_or_else(|| io::ErrorKind::StorageFull.into())
    }

    fn create_segment(&self, files: &mut IndexFiles, entries: usize) -> io::Result<SegmentWriter> {
        self.check_space(entries)?;
        files.last_segment = files.last_segment.wrapping_add(1);
        let path = self.index_dir.join(file_name(files.last_segment));
        let _ = self.disk.remove_file(&path);
        Ok(SegmentWriter::new(
            self.disk.open(&path, OpenMode::CreateNew)?,
            files.last_segment,
            entries,
        ))
    }

    pub(super) fn save_checkpoint(&self, files: &mut IndexFiles) -> io::Result<()> {
        let index = self.index.read();
        self.check_space(2 * index.packs.len())?;
        let live = || {
            index
                .recent
                .iter()
                .filter(|entry| index.numbers.contains_key(&entry.id))
        };
        let mut segment = None;
        if let entries @ 1.. = live().count() {
            let mut output = self.create_segment(files, entries)?;
            live().try_for_each(|entry| output.push(entry))?;
            segment = Some(output.finish()?);
        }
        drop(index);
        let mut index = self.index.write();
        index.segments.extend(segment);
        let _saved = std::mem::take(&mut index.recent);
        let mut kept = BTreeSet::from_iter(index.segments.iter().map(|segment| segment.number));
        drop(index);
        let bytes = self
            .index
            .read()
            .encode(self.last_number.load(Ordering::Relaxed));
        self.disk.sync_dir(&self.index_dir)?;
        self.disk
            .write_atomic(&self.index_dir.join(FILE_NAME), &bytes)?;
        let _ = self
            .disk
            .remove_file(&self.index_dir.join(OUTDATED_FILE_NAME));
        (self.index.write().unsaved, files.may_merge) = (0, true);
        kept.extend(
            files
                .merge
                .as_ref()
                .map(|merge| merge.output.segment.number),
        );
        self.remove_segments(&kept);
        Ok(())
    }

    fn merge(&self, files: &mut IndexFiles) -> io::Result<()> {
        let Some(mut merge) = files.merge.take() else {
            return self.begin_merge(files);
        };
        if let Err(error) = self.check_space(self.limits.recent_entries) {
            let _ = self
                .disk
                .remove_file(&self.index_dir.join(file_name(merge.output.segment.number)));
            return Err(error);
        }
        for _ in 0..self.limits.recent_entries {
            let Some(entry) = merge
                .next()
                .map_err(|e| io::Error::other(self.read_failed(&e)))?
            else {
                let (merged, mut index) = (merge.output.finish()?, self.index.write());
                let is_input = |segment: &Arc<Segment>| {
                    merge
                        .inputs
                        .iter()
                        .any(|input| input.number == segment.number)
                };
                let first = index.segments.iter().position(is_input).unwrap_or(0);
                index.segments.insert(first, merged);
                index
                    .segments
                    .retain(|segment| segment.len > 0 && !is_input(segment));
                drop(index);
                return self.save_checkpoint(files);
            };
            if self.index.read().numbers.contains_key(&entry.id) {
                merge.output.push(&entry)?;
            }
        }
        files.merge = Some(merge);
        Ok(())
    }

    fn begin_merge(&self, files: &mut IndexFiles) -> io::Result<()> {
        if !std::mem::take(&mut files.may_merge) {
            return Ok(());
        }
        let segments = self.index.read().mergeable().to_vec();
        if !segments.is_empty() {
            let output =
                self.create_segment(files, segments.iter().map(|segment| segment.len).sum())?;
            let input = |segment: Arc<Segment>| Input {
                number: segment.number,
                chunks: Box::new(segment.chunks()),
                entries: Default::default(),
            };
            files.merge = Some(Merge {
                inputs: segments.into_iter().map(input).collect(),
                output,
            });
        }
        Ok(())
    }
}
