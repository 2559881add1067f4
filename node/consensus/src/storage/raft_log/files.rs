//! Files of the log.
//!
//! The log is a series of frames: magic, length, checksum and changes. Each commit appends one frame
//! and syncs it before the next one, so a crash can only damage the last frame, which the next start
//! removes. The peer does not start if an earlier frame is damaged, because the cluster counts on
//! its entries.
//!
//! The name of a file is the position of its first byte in the log. Its first frame repeats the
//! metadata, so that a purge can delete the files before it. Zeros are written ahead, because a sync
//! takes longer if it changes the length of the file.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use ipfs_cluster_protocol::{codec::Format, state::tx::StoreError};
use ipfs_cluster_runtime::{
    database::{check_checksum, with_checksum},
    env::{Disk, DiskFile, OpenMode},
    stage::StageTimer,
};
use parking_lot::{Mutex, RwLock};

use super::{LogChange, LogRecord, MetadataKey, purged_index, tail::RecentEntries};
use crate::storage::error::{StorageError, damaged};

/// Format of the changes in a frame.
const FORMAT: Format = Format(3);
const MAGIC: &[u8; 4] = b"RLOG";
/// Size of magic and length in bytes.
const HEADER_BYTES: usize = 8;
/// Size from which on a commit starts another file, in bytes.
const FILE_BYTES: u64 = 16 << 20;
/// The length of a file is a multiple of this number of bytes.
const CHUNK_BYTES: u64 = 1 << 20;

pub(super) type Metadata = BTreeMap<MetadataKey, Bytes>;

/// Open files of the log.
pub(super) struct LogFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// `None` after the log was closed, or after a failed commit.
    writer: Mutex<Option<Writer>>,
    index: RwLock<FrameIndex>,
    pub(super) append_time: StageTimer,
    pub(super) sync_time: StageTimer,
}

/// Last file, which receives the changes.
struct Writer {
    file: Arc<dyn DiskFile>,
    /// Position of the file in the log.
    start: u64,
    /// Length of the frames in the file.
    len: u64,
    /// Length of the file with the zeros behind the frames.
    file_len: u64,
    metadata: Metadata,
}

impl Writer {
    /// Appends a frame without a sync.
    fn append(&mut self, frame: &[u8]) -> io::Result<()> {
        self.extend(self.len + frame.len() as u64)?;
        self.file.write_at(self.len, frame)?;
        self.len += frame.len() as u64;
        Ok(())
    }

    /// Replaces the damaged frame behind the last one by zeros, and syncs the file. A killed process
    /// may have left a valid frame without a sync, and the peer confirms its entries from now on.
    fn recover(&mut self, rest: usize) -> io::Result<()> {
        if rest > 0 {
            self.file.write_at(self.len, &vec![0; rest])?;
        }
        self.file.sync()?;
        self.extend(self.len)
    }

    /// Extends the file with zeros. They are durable before a frame replaces them, so only files
    /// that were cut short end within a frame.
    fn extend(&mut self, len: u64) -> io::Result<()> {
        let wanted = len.max(self.file_len).next_multiple_of(CHUNK_BYTES);
        if wanted == self.file_len {
            return Ok(());
        }
        self.file.set_len(wanted)?;
        let zeros = usize::try_from(wanted - self.file_len).map_err(io::Error::other)?;
        self.file.write_at(self.file_len, &vec![0; zeros])?;
        self.file.sync()?;
        self.file_len = wanted;
        Ok(())
    }
}

/// Frame with entries.
#[derive(Debug, Clone, Copy)]
struct EntryFrame {
    /// Index of its first entry.
    first: u64,
    /// Position in the log.
    position: u64,
    len: usize,
}

/// Places of the entries.
#[derive(Default)]
struct FrameIndex {
    /// Files by their position in the log. Empty after the log was closed.
    files: BTreeMap<u64, Arc<dyn DiskFile>>,
    /// In the order of their first entries.
    frames: VecDeque<EntryFrame>,
}

impl FrameIndex {
    /// Adds the changes of the frame at this position.
    fn apply(&mut self, changes: &[LogChange], position: u64, len: usize) {
        for change in changes {
            match change {
                LogChange::Append(records) => {
                    let is_known = self.frames.back().is_some_and(|f| f.position == position);
                    if let Some(first) = records.first().filter(|_| !is_known) {
                        self.frames.push_back(EntryFrame {
                            first: first.index,
                            position,
                            len,
                        });
                    }
                }
                LogChange::Truncate(first) => {
                    while self.frames.pop_back_if(|f| f.first >= *first).is_some() {}
                }
                LogChange::Purge(last) => {
                    while self.frames.get(1).is_some_and(|f| f.first <= last + 1) {
                        self.frames.pop_front();
                    }
                }
                LogChange::Set(..) => {}
            }
        }
    }

    /// Returns the frame that contains an entry, and the first entry of the next frame.
    fn find(&self, index: u64) -> Option<(EntryFrame, u64)> {
        let after = self.frames.partition_point(|f| f.first <= index);
        let frame = self.frames.get(after.checked_sub(1)?)?;
        Some((*frame, self.frames.get(after).map_or(u64::MAX, |f| f.first)))
    }

    /// Returns the file with a position, and the place in it.
    fn locate(&self, position: u64) -> Option<(Arc<dyn DiskFile>, u64)> {
        let (start, file) = self.files.range(..=position).next_back()?;
        Some((file.clone(), position - start))
    }

    /// Removes the files without needed entries, except for the last one. Returns their positions.
    fn take_purged_files(&mut self) -> Vec<u64> {
        let last = self.files.keys().next_back().copied().unwrap_or_default();
        let needed = self.frames.front().map_or(last, |f| f.position);
        let needed = self.files.range(..=needed).next_back();
        let Some(first) = needed.map(|(start, _)| *start) else {
            return Vec::new();
        };
        let kept = self.files.split_off(&first);
        std::mem::replace(&mut self.files, kept)
            .into_keys()
            .collect()
    }
}

fn encode_frame(position: u64, changes: &[LogChange]) -> Vec<u8> {
    let row = with_checksum(&position.to_be_bytes(), &FORMAT.encode(&changes));
    let mut frame = Vec::with_capacity(HEADER_BYTES + row.len());
    frame.extend_from_slice(MAGIC);
    frame.extend_from_slice(&(row.len() as u32).to_le_bytes());
    frame.extend_from_slice(&row);
    frame
}

/// Returns the encoded changes and the length of the frame at the start of `bytes`, if the frame is
/// complete and valid.
fn frame_body(position: u64, bytes: &[u8]) -> Option<(&[u8], usize)> {
    let (header, rest) = bytes.split_at_checked(HEADER_BYTES)?;
    let (magic, len) = header.split_first_chunk::<4>()?;
    let len = usize::try_from(u32::from_le_bytes(len.try_into().ok()?)).ok()?;
    let row = rest.get(..len).filter(|_| magic == MAGIC)?;
    let body = check_checksum(&position.to_be_bytes(), row)?;
    Some((body, HEADER_BYTES + len))
}

fn decode_changes(body: &[u8]) -> Result<Vec<LogChange>, String> {
    let changes = FORMAT.decode(body, usize::MAX);
    changes.map_err(|e| e.to_string())
}

fn file_path(dir: &Path, start: u64) -> PathBuf {
    dir.join(format!("{start:016x}"))
}

/// Creates the file at a position. Its first frame contains the metadata.
fn create_file(disk: &dyn Disk, dir: &Path, start: u64, metadata: &Metadata) -> io::Result<u64> {
    let purged = metadata.get(&MetadataKey::Purged);
    let purged = purged_index(purged.map(|id| &id[..])).map(LogChange::Purge);
    let values = metadata.iter();
    let values = values.map(|(key, value)| LogChange::Set(*key, value.clone()));
    let mut content = encode_frame(start, &purged.into_iter().chain(values).collect::<Vec<_>>());
    let len = content.len() as u64;
    content.resize(CHUNK_BYTES as usize, 0);
    disk.write_atomic(&file_path(dir, start), &content)?;
    Ok(len)
}

/// Content of the files, collected from the first frame to the last.
#[derive(Default)]
struct Replay {
    tail: RecentEntries,
    index: FrameIndex,
    metadata: Metadata,
    /// Position after the last frame.
    end: u64,
}

impl Replay {
    /// Reads a file. Returns the length of its frames, and that of the damaged frame behind them.
    fn read(&mut self, start: u64, content: &[u8]) -> Result<(usize, usize), String> {
        if start != self.end {
            // A purge has deleted the files before this one. After a crash, some may be back.
            (self.tail, self.index.frames) = Default::default();
        }
        let mut at = 0;
        while let Some((body, len)) = frame_body(start + at as u64, &content[at..]) {
            let changes = decode_changes(body)?;
            self.index.apply(&changes, start + at as u64, len);
            for change in changes {
                self.apply(change)?;
            }
            at += len;
        }
        self.end = start + at as u64;
        let rest = &content[at..];
        let rest = &rest[..rest
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |n| n + 1)];
        let is_frame = |n: &usize| frame_body(self.end + *n as u64, &content[at + n..]).is_some();
        if at == 0 || (1..rest.len()).any(|n| rest[n..].starts_with(MAGIC) && is_frame(&n)) {
            return Err(format!("invalid data at byte {at}"));
        }
        if !rest.is_empty() && !(content.len() as u64).is_multiple_of(CHUNK_BYTES) {
            return Err("the end of the file is missing".to_owned());
        }
        Ok((at, rest.len()))
    }

    fn apply(&mut self, change: LogChange) -> Result<(), String> {
        match change {
            LogChange::Append(records) => {
                let next = self.tail.last().map(|last| last.index + 1);
                if let (Some(first), Some(last)) = (records.first(), records.last()) {
                    if next.is_some_and(|next| next != first.index) {
                        return Err(format!("entries before {} are missing", first.index));
                    }
                    self.tail.append(&records);
                    self.tail.set_synced(last.index);
                }
            }
            LogChange::Truncate(first) => self.tail.truncate_from(first),
            LogChange::Purge(last) => self.tail.purge(last),
            LogChange::Set(key, value) => {
                self.metadata.insert(key, value);
            }
        }
        Ok(())
    }

    /// Checks that no file is missing.
    fn check_start(&self) -> Result<(), String> {
        let purged = self.metadata.get(&MetadataKey::Purged);
        let purged = purged_index(purged.map(|id| &id[..]));
        let (first, next) = self.tail.bounds();
        let is_whole = match purged {
            Some(purged) => first == next || first == purged + 1,
            None => self.index.files.contains_key(&0),
        };
        match is_whole {
            true => Ok(()),
            false => Err(format!("entries before {first} are missing")),
        }
    }
}

/// Returns the positions of the files. Removes incomplete new files.
fn list_files(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<u64>> {
    let mut starts = Vec::new();
    for entry in disk.list(dir)? {
        match u64::from_str_radix(&entry.name, 16) {
            Ok(start) if entry.name.len() == 16 => starts.push(start),
            _ if entry.name.ends_with(".new") => disk.remove_file(&dir.join(entry.name))?,
            _ => {}
        }
    }
    Ok(starts)
}

impl LogFiles {
    /// Opens the log and verifies all frames. Creates a missing directory. Blocks.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
    ) -> Result<(Self, RecentEntries, Metadata), StorageError> {
        let failed = |e| StorageError::io(&dir)(e);
        if !disk.exists(&dir) {
            disk.create_dir_all(&dir).map_err(failed)?;
            let parent = dir.parent().unwrap_or(Path::new("."));
            disk.sync_dir(parent).map_err(failed)?;
        }
        let mut starts = list_files(&*disk, &dir).map_err(failed)?;
        if starts.is_empty() {
            create_file(&*disk, &dir, 0, &Metadata::new()).map_err(failed)?;
            starts.push(0);
        }
        let mut replay = Replay::default();
        let mut last = None;
        for start in starts {
            let path = file_path(&dir, start);
            let failed = |e| StorageError::io(&path)(e);
            let file = disk.open(&path, OpenMode::ReadWrite).map_err(failed)?;
            let len = file.len().map_err(failed)?;
            let mut content = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
            file.read_at(0, &mut content).map_err(failed)?;
            let read = replay.read(start, &content);
            let (frames, rest) = read.map_err(|e| StorageError::damaged(&path, e))?;
            replay.index.files.insert(start, file.clone());
            last = Some((start, file, len, frames as u64, rest));
        }
        replay
            .check_start()
            .map_err(|e| StorageError::damaged(&dir, e))?;
        let writer = match last {
            Some((start, file, file_len, len, rest)) => {
                let mut writer = Writer {
                    file,
                    start,
                    len,
                    file_len,
                    metadata: replay.metadata.clone(),
                };
                let recovered = writer.recover(rest);
                recovered.map_err(|e| StorageError::io(&file_path(&dir, start))(e))?;
                // The name of a new file may not be durable either.
                disk.sync_dir(&dir).map_err(failed)?;
                Some(writer)
            }
            None => None,
        };
        let files = Self {
            disk,
            dir: dir.clone(),
            writer: Mutex::new(writer),
            index: RwLock::new(replay.index),
            append_time: StageTimer::default(),
            sync_time: StageTimer::default(),
        };
        let (first, next) = replay.tail.bounds();
        if first < next
            && let Some(last) = files.read(next - 1, next, 0)?.first()
        {
            // The last change may have truncated the log.
            replay.tail.set_last_term(last.term);
        }
        Ok((files, replay.tail, replay.metadata))
    }

    /// Closes the files. Later calls fail.
    pub(super) fn close(&self) {
        *self.writer.lock() = None;
        *self.index.write() = FrameIndex::default();
    }

    fn closed(&self) -> StoreError {
        StoreError(format!("{}: log is closed", self.dir.display()))
    }

    /// See [`super::RaftLog::read`]. Blocks.
    pub(super) fn read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogRecord>, StoreError> {
        let mut out: Vec<LogRecord> = Vec::new();
        let (mut next, mut bytes) = (from, 0);
        while next < to {
            let (frame, end, file, offset) = {
                let index = self.index.read();
                let Some((frame, end)) = index.find(next) else {
                    return Err(self.closed());
                };
                let located = index.locate(frame.position);
                let (file, offset) = located.ok_or_else(|| self.closed())?;
                (frame, end.min(to), file, offset)
            };
            let path = || file_path(&self.dir, frame.position - offset);
            let mut content = vec![0; frame.len];
            file.read_at(offset, &mut content)
                .map_err(|e| StoreError(format!("{}: {e}", path().display())))?;
            let body = frame_body(frame.position, &content);
            let body = body.ok_or_else(|| "invalid checksum".to_owned());
            let changes = body.and_then(|(body, _)| decode_changes(body));
            let changes = changes.map_err(|e| damaged(&path(), format!("byte {offset}: {e}")))?;
            let before = next;
            for record in entries(changes) {
                if record.index < next || record.index >= end {
                    continue;
                }
                bytes += record.body.len();
                if !out.is_empty() && bytes > bytes_max {
                    return Ok(out);
                }
                next = record.index + 1;
                out.push(record);
            }
            if next == before {
                return Err(damaged(&path(), format!("entry {next} is missing")));
            }
        }
        Ok(out)
    }

    /// Commits the changes in their order and syncs them. After an error, all later commits fail.
    /// Blocks.
    pub(super) fn commit(
        &self,
        mut changes: Vec<LogChange>,
        committed: Option<Bytes>,
    ) -> Result<(), StoreError> {
        let mut slot = self.writer.lock();
        let mut writer = slot.take().ok_or_else(|| self.closed())?;
        let committed = committed.map(|id| LogChange::Set(MetadataKey::Committed, id));
        changes.extend(committed);
        self.write(&mut writer, &changes)
            .map_err(|e| StoreError(format!("{}: {e}", self.dir.display())))?;
        *slot = Some(writer);
        if changes.iter().any(|c| matches!(c, LogChange::Purge(_))) {
            self.remove_purged_files();
        }
        Ok(())
    }

    fn write(&self, writer: &mut Writer, changes: &[LogChange]) -> io::Result<()> {
        let begun = Instant::now();
        // Only whole files can be purged, which must free space soon on a full disk.
        let file_bytes = match self.disk.is_full(&self.dir) {
            true => CHUNK_BYTES,
            false => FILE_BYTES,
        };
        if writer.len >= file_bytes {
            self.start_file(writer)?;
        }
        let position = writer.start + writer.len;
        let frame = encode_frame(position, changes);
        writer.append(&frame)?;
        self.append_time.record(begun);
        let begun = Instant::now();
        writer.file.sync()?;
        self.sync_time.record(begun);
        for change in changes {
            if let LogChange::Set(key, value) = change {
                writer.metadata.insert(*key, value.clone());
            }
        }
        self.index.write().apply(changes, position, frame.len());
        Ok(())
    }

    fn start_file(&self, writer: &mut Writer) -> io::Result<()> {
        writer.start += writer.len;
        writer.len = create_file(&*self.disk, &self.dir, writer.start, &writer.metadata)?;
        let path = file_path(&self.dir, writer.start);
        writer.file = self.disk.open(&path, OpenMode::ReadWrite)?;
        writer.file_len = CHUNK_BYTES;
        let mut index = self.index.write();
        index.files.insert(writer.start, writer.file.clone());
        Ok(())
    }

    fn remove_purged_files(&self) {
        let purged = self.index.write().take_purged_files();
        for path in purged.into_iter().map(|start| file_path(&self.dir, start)) {
            if let Err(error) = self.disk.remove_file(&path) {
                let path = path.display();
                tracing::warn!(%path, %error, "failed to remove purged part of the log");
            }
        }
    }
}

/// Returns the entries that the changes of a frame leave.
fn entries(changes: Vec<LogChange>) -> Vec<LogRecord> {
    let mut out: Vec<LogRecord> = Vec::new();
    for change in changes {
        match change {
            LogChange::Append(records) => out.extend(records),
            LogChange::Truncate(first) => {
                out.truncate(out.partition_point(|record| record.index < first));
            }
            LogChange::Purge(_) | LogChange::Set(..) => {}
        }
    }
    out
}
