//! Writes blocks into archives of limited size.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
};

use ipfs_cluster_protocol::{
    content::car::{BlockKey, block_key, encode_header, section_head},
    id::Cid,
};
use serde::Serialize;

use super::directory::{CONTENT, PartialFile, archive_name};
use crate::exit::CommandError;

/// Size in bytes from which on data is written at once.
const BUFFER_BYTES: usize = 128 * 1024;

/// New content of a run.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub(super) struct Written {
    pub(super) archives: u64,
    pub(super) blocks: u64,
    pub(super) bytes: u64,
}

#[derive(Debug)]
pub(super) struct ArchiveWriter {
    dir: PathBuf,
    bytes_max: u64,
    /// Number of the latest archive.
    number: u64,
    /// Current archive with its size.
    open: Option<(PartialFile, u64)>,
    buffer: Vec<u8>,
    /// Thread that syncs the previous archive.
    syncing: Option<JoinHandle<Result<(), CommandError>>>,
    keys: BTreeSet<BlockKey>,
    pub(super) written: Written,
}

impl ArchiveWriter {
    pub(super) fn new(dir: &Path, last_number: u64, bytes_max: u64) -> Self {
        Self {
            dir: dir.to_owned(),
            bytes_max,
            number: last_number,
            open: None,
            buffer: Vec::new(),
            syncing: None,
            keys: BTreeSet::new(),
            written: Written::default(),
        }
    }

    /// Appends a block, unless this writer has already written it.
    pub(super) fn write(&mut self, cid: &Cid, data: &[u8]) -> Result<(), CommandError> {
        if !self.keys.insert(block_key(cid)) {
            return Ok(());
        }
        let head = section_head(cid, data.len());
        let len = (head.len() + data.len()) as u64;
        if self
            .open
            .as_ref()
            .is_some_and(|(_, size)| size + len > self.bytes_max)
        {
            self.close()?;
        }
        // After an error, the archive is dropped.
        let (mut file, size) = match self.open.take() {
            Some(open) => open,
            None => {
                (self.number, self.buffer) = (self.number + 1, encode_header(&[]));
                (PartialFile::create(&self.path())?, self.buffer.len() as u64)
            }
        };
        self.buffer.extend(head);
        if self.buffer.len() + data.len() < BUFFER_BYTES {
            self.buffer.extend_from_slice(data);
        } else {
            file.write(&self.buffer)?;
            file.write(data)?;
            self.buffer.clear();
        }
        self.open = Some((file, size + len));
        self.written.blocks += 1;
        self.written.bytes += data.len() as u64;
        Ok(())
    }

    fn path(&self) -> PathBuf {
        self.dir.join(archive_name(CONTENT, self.number))
    }

    fn close(&mut self) -> Result<(), CommandError> {
        let Some((mut file, _)) = self.open.take() else {
            return Ok(());
        };
        file.write(&self.buffer)?;
        self.wait_for_sync()?;
        let path = self.path();
        self.syncing = Some(thread::spawn(move || file.finish(&path)));
        self.written.archives += 1;
        Ok(())
    }

    fn wait_for_sync(&mut self) -> Result<(), CommandError> {
        let panicked = |_| {
            Err(CommandError::local(
                "writing the export",
                "the sync has failed",
            ))
        };
        let thread = self.syncing.take();
        thread.map_or(Ok(()), |thread| thread.join().unwrap_or_else(panicked))
    }

    /// Completes the last archive, and waits until all are durable.
    pub(super) fn finish(mut self) -> Result<Written, CommandError> {
        let closed = self.close();
        self.wait_for_sync().and(closed).map(|()| self.written)
    }
}
