//! Writes blocks into archives of limited size.
//!
//! The caller hashes, one thread writes, and another syncs the previous archive.

use std::{
    collections::BTreeSet,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    thread::{self, JoinHandle},
};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::car::{BlockKey, block_key, encode_header, section_head},
    id::Cid,
};
use serde::Serialize;

use super::{
    export::{CONTENT, FileError, archive_name},
    partial_file::PartialFile,
};

/// Size in bytes from which on data is written at once.
const BUFFER_BYTES: usize = 64 * 1024;
/// Size in bytes from which on blocks go to the thread.
const BATCH_BYTES: usize = 1024 * 1024;
/// Maximum number of batches that wait for the thread.
const WAITING_BATCHES_MAX: usize = 8;

/// Heads of sections with their blocks.
type Batch = Vec<(Vec<u8>, Bytes)>;
type Thread<T> = Option<JoinHandle<Result<T, FileError>>>;

/// New content of a run.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct Written {
    pub archives: u64,
    pub blocks: u64,
    pub bytes: u64,
}

#[derive(Debug)]
pub struct ArchiveWriter {
    keys: BTreeSet<BlockKey>,
    batch: Batch,
    batch_bytes: usize,
    batches: SyncSender<Batch>,
    /// Returns the number of its archives.
    thread: Thread<u64>,
    pub written: Written,
}

impl ArchiveWriter {
    pub fn new(dir: &Path, last_number: u64, bytes_max: u64) -> Self {
        let files = ArchiveFiles {
            dir: dir.to_owned(),
            bytes_max,
            number: last_number,
            open: None,
            buffer: Vec::new(),
            syncing: None,
        };
        let (batches, received) = sync_channel(WAITING_BATCHES_MAX);
        Self {
            keys: BTreeSet::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            batches,
            thread: Some(thread::spawn(move || files.write_all(&received))),
            written: Written::default(),
        }
    }

    /// Appends a block, unless this writer has already written it.
    pub fn write(&mut self, cid: &Cid, data: Bytes) -> Result<(), FileError> {
        if !self.keys.insert(block_key(cid)) {
            return Ok(());
        }
        let head = section_head(cid, data.len());
        self.written.blocks += 1;
        self.written.bytes += data.len() as u64;
        self.batch_bytes += head.len() + data.len();
        self.batch.push((head, data));
        if self.batch_bytes >= BATCH_BYTES {
            self.batch_bytes = 0;
            // Only an error ends the thread early.
            if self.batches.send(std::mem::take(&mut self.batch)).is_err() {
                join(&mut self.thread)?;
            }
        }
        Ok(())
    }

    /// Completes the last archive, and waits until all are durable.
    pub fn finish(mut self) -> Result<Written, FileError> {
        let _ = self.batches.send(self.batch);
        drop(self.batches);
        self.written.archives = join(&mut self.thread)?;
        Ok(self.written)
    }
}

fn join<T: Default>(thread: &mut Thread<T>) -> Result<T, FileError> {
    let panicked = |_| {
        Err(FileError::writing(
            Path::new(CONTENT),
            io::Error::other("internal error"),
        ))
    };
    match thread.take() {
        Some(thread) => thread.join().unwrap_or_else(panicked),
        None => Ok(T::default()),
    }
}

/// State of the thread that writes.
struct ArchiveFiles {
    dir: PathBuf,
    bytes_max: u64,
    /// Number of the latest archive.
    number: u64,
    /// Current archive with its size.
    open: Option<(PartialFile, u64)>,
    buffer: Vec<u8>,
    /// Syncs the previous archive.
    syncing: Thread<()>,
}

impl ArchiveFiles {
    /// Returns the number of the new archives. After an error, the current one is removed.
    fn write_all(mut self, batches: &Receiver<Batch>) -> Result<u64, FileError> {
        let (before, mut sections) = (self.number, batches.iter().flatten());
        let written = sections.try_for_each(|(head, data)| self.write(&head, &data));
        let closed = written.and_then(|()| self.close());
        join(&mut self.syncing).and(closed)?;
        Ok(self.number - before)
    }

    fn write(&mut self, head: &[u8], data: &[u8]) -> Result<(), FileError> {
        let len = (head.len() + data.len()) as u64;
        if self
            .open
            .as_ref()
            .is_some_and(|(_, size)| size + len > self.bytes_max)
        {
            self.close()?;
        }
        let appended = self.append(head, data);
        appended.map_err(|e| FileError::writing(&self.path(), e))
    }

    fn append(&mut self, head: &[u8], data: &[u8]) -> io::Result<()> {
        let (mut file, size) = match self.open.take() {
            Some(open) => open,
            None => {
                (self.number, self.buffer) = (self.number + 1, encode_header(&[]));
                (PartialFile::create(&self.path())?, self.buffer.len() as u64)
            }
        };
        self.buffer.extend_from_slice(head);
        if self.buffer.len() + data.len() < BUFFER_BYTES {
            self.buffer.extend_from_slice(data);
        } else {
            file.write_all(&self.buffer)?;
            file.write_all(data)?;
            self.buffer.clear();
        }
        self.open = Some((file, size + (head.len() + data.len()) as u64));
        Ok(())
    }

    fn path(&self) -> PathBuf {
        self.dir.join(archive_name(CONTENT, self.number))
    }

    fn close(&mut self) -> Result<(), FileError> {
        let Some((mut file, _)) = self.open.take() else {
            return Ok(());
        };
        join(&mut self.syncing)?;
        let (path, rest) = (self.path(), std::mem::take(&mut self.buffer));
        self.syncing = Some(thread::spawn(move || {
            let finished = file.write_all(&rest).and_then(|()| file.finish(&path));
            finished.map_err(|e| FileError::writing(&path, e))
        }));
        Ok(())
    }
}
