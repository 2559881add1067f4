//! Journal of the latest changes of the pins.
//!
//! The journal is a sequence of frames: magic, length, checksum and changes. Each frame is synced
//! before the next one is written. So a crash can only damage the last frame, which the next start
//! removes. The node does not start if an earlier frame is damaged, because it would lose pins.
//!
//! Earlier versions had no other file for the pins, so their journals can have any length.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_protocol::{codec::Format, id::Cid};
use ipfs_cluster_runtime::env::{Disk, DiskFile, OpenMode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{PinRecord, StoreError};
use crate::embedded::store::{WrittenBytes, WrittenCounts};

/// Format of a frame with changes and [`WrittenBytes`]. Formats 1 and 2 have only the changes.
const FORMAT: Format = Format(3);
/// Maximum size of the changes of a frame in bytes.
const FRAME_BYTES_MAX: usize = 1024 * 1024;
/// Size of the parts in which the file is read, in bytes.
const CHUNK_BYTES: usize = 4 * FRAME_BYTES_MAX;
const MAGIC: &[u8; 4] = b"PINS";
/// Size of magic, length and checksum in bytes.
const HEADER_BYTES: usize = 4 + 4 + 8;
/// Maximum number of changes in a frame. Names have at most 255 characters.
pub(super) const CHANGES_PER_FRAME: usize = 512;

/// New pin of a CID, or its removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PinChange(pub(super) Cid, pub(super) Option<PinRecord>);

/// Open journal. All methods block.
pub(super) struct Journal {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    len: u64,
    /// Whether a write failed. The content of the file is then unknown, so the next write replaces
    /// the file.
    broken: bool,
    written: WrittenBytes,
}

fn encode_frame(changes: &[PinChange], written: WrittenCounts) -> Vec<u8> {
    let body = FORMAT.encode(&(changes, written));
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&checksum(&body));
    out.extend_from_slice(&body);
    out
}

fn checksum(body: &[u8]) -> [u8; 8] {
    let mut out = [0; 8];
    out.copy_from_slice(&Sha256::digest(body)[..8]);
    out
}

/// Returns the body of the frame at the start of `bytes`, if the frame is complete and valid.
fn decode_frame(bytes: &[u8]) -> Option<&[u8]> {
    let (header, rest) = bytes.split_at_checked(HEADER_BYTES)?;
    let (magic, header) = header.split_first_chunk::<4>()?;
    let (len, sum) = header.split_first_chunk::<4>()?;
    let len = usize::try_from(u32::from_le_bytes(*len)).ok()?;
    let body = rest.get(..len)?;
    (magic == MAGIC && len <= FRAME_BYTES_MAX && checksum(body) == sum).then_some(body)
}

impl Journal {
    /// Opens or creates the file. Removes an incomplete last frame, and raises `written`.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        written: WrittenBytes,
    ) -> Result<Self, StoreError> {
        let failed = |e| StoreError::io(&path, &e);
        let file = disk.open(&path, OpenMode::Create).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        let mut journal = Self {
            disk,
            path: path.clone(),
            file,
            len,
            broken: false,
            written,
        };
        let valid = journal.read(&mut |_| Ok(()))?;
        if valid < len {
            let bytes = len - valid;
            tracing::warn!(path = %path.display(), bytes, "removed incomplete pin change");
            journal.file.set_len(valid).map_err(failed)?;
            journal.len = valid;
        }
        journal.file.sync().map_err(failed)?;
        let dir = path.parent().unwrap_or(Path::new("."));
        journal.disk.sync_dir(dir).map_err(failed)?;
        Ok(journal)
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_broken(&self) -> bool {
        self.broken
    }

    /// Passes all changes to `apply`, in their order. Returns the length of the valid part.
    pub(super) fn read(
        &self,
        apply: &mut dyn FnMut(PinChange) -> Result<(), StoreError>,
    ) -> Result<u64, StoreError> {
        let (mut at, mut chunk) = (0, vec![]);
        while at < self.len {
            let len = usize::try_from(self.len - at).map_or(CHUNK_BYTES, |n| n.min(CHUNK_BYTES));
            chunk.resize(len, 0);
            let read = self.file.read_at(at, &mut chunk);
            if read.map_err(|e| StoreError::io(&self.path, &e))? < len {
                return Err(StoreError::io(&self.path, &ErrorKind::UnexpectedEof.into()));
            }
            let is_last = at + len as u64 == self.len;
            let mut rest = chunk.as_slice();
            // The next chunk contains a frame completely if this one may not.
            while !rest.is_empty() && (is_last || rest.len() >= HEADER_BYTES + FRAME_BYTES_MAX) {
                let Some(body) = decode_frame(rest) else {
                    self.check_last_frame(at, rest)?;
                    return Ok(at);
                };
                for change in self.decode_changes(at, body)? {
                    apply(change)?;
                }
                let frame_bytes = HEADER_BYTES + body.len();
                rest = &rest[frame_bytes..];
                at += frame_bytes as u64;
            }
        }
        Ok(at)
    }

    fn decode_changes(&self, at: u64, body: &[u8]) -> Result<Vec<PinChange>, StoreError> {
        let changes = match body.first() {
            Some(earlier @ (1 | 2)) => Format(*earlier).decode(body, FRAME_BYTES_MAX),
            _ => FORMAT
                .decode(body, FRAME_BYTES_MAX)
                .map(|(changes, written)| {
                    self.written.raise(written);
                    changes
                }),
        };
        changes.map_err(|e| self.damaged(at, &e.to_string()))
    }

    /// Returns an error if an invalid frame cannot be the incomplete last one.
    fn check_last_frame(&self, at: u64, rest: &[u8]) -> Result<(), StoreError> {
        if self.len - at > (HEADER_BYTES + FRAME_BYTES_MAX) as u64 {
            return Err(self.damaged(at, "invalid frame"));
        }
        let later = (1..rest.len()).find(|n| decode_frame(&rest[*n..]).is_some());
        match later {
            Some(later) => {
                let later = at + later as u64;
                Err(self.damaged(at, &format!("a valid frame follows at byte {later}")))
            }
            None => Ok(()),
        }
    }

    fn damaged(&self, at: u64, reason: &str) -> StoreError {
        StoreError::DamagedPins {
            path: self.path.clone(),
            reason: format!("byte {at}: {reason}"),
        }
    }

    /// Appends changes in one frame and syncs them.
    pub(super) fn append(&mut self, changes: &[PinChange]) -> Result<(), StoreError> {
        let frame = encode_frame(changes, self.written.get());
        let written = self.file.write_at(self.len, &frame);
        let synced = written.and_then(|()| self.file.sync());
        if let Err(e) = synced {
            self.broken = true;
            // Otherwise a restart would bring a pin that the cluster has given up.
            let _ = self.file.set_len(self.len).and_then(|()| self.file.sync());
            return Err(StoreError::io(&self.path, &e));
        }
        self.len += frame.len() as u64;
        Ok(())
    }

    /// Replaces the content of the file.
    pub(super) fn replace(&mut self, changes: &[PinChange]) -> Result<(), StoreError> {
        let frames = changes.chunks(CHANGES_PER_FRAME);
        let bytes: Vec<u8> = frames
            .flat_map(|changes| encode_frame(changes, self.written.get()))
            .collect();
        let replaced = self.disk.write_atomic(&self.path, &bytes);
        let opened = replaced.and_then(|()| self.disk.open(&self.path, OpenMode::ReadWrite));
        // After an error, the open file may have been replaced already.
        self.broken = opened.is_err();
        self.file = opened.map_err(|e| StoreError::io(&self.path, &e))?;
        self.len = bytes.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::pin::PinMode;
    use ipfs_cluster_runtime::env::real;
    use ipfs_cluster_tests::stubs::cid;

    use super::*;

    fn pinned(n: u32, name: &str) -> PinChange {
        let pin = PinRecord {
            mode: PinMode::Direct,
            name: name.into(),
            links_only: false,
        };
        PinChange(cid(n), Some(pin))
    }

    fn open(path: &Path) -> Result<(Journal, Vec<PinChange>), StoreError> {
        let journal = Journal::open(
            real::env().disk,
            path.to_path_buf(),
            WrittenBytes::default(),
        )?;
        let mut changes = vec![];
        journal.read(&mut |change| {
            changes.push(change);
            Ok(())
        })?;
        Ok((journal, changes))
    }

    #[test]
    fn last_frame_torn_anywhere_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pins");
        let (mut journal, _) = open(&path).unwrap();
        journal.append(&[pinned(1, "one")]).unwrap();
        let keep = std::fs::read(&path).unwrap();
        journal.append(&[pinned(2, "two")]).unwrap();
        let whole = std::fs::read(&path).unwrap();
        for len in keep.len()..whole.len() {
            std::fs::write(&path, &whole[..len]).unwrap();
            let (_, changes) = open(&path).unwrap();
            assert_eq!(changes, [pinned(1, "one")], "{len}");
            assert_eq!(std::fs::read(&path).unwrap(), keep);
        }
    }

    #[test]
    fn damage_before_last_frame_fails_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pins");
        let (mut journal, _) = open(&path).unwrap();
        journal.append(&[pinned(1, "x")]).unwrap();
        journal.append(&[pinned(2, "x")]).unwrap();
        let whole = std::fs::read(&path).unwrap();
        for at in 0..whole.len() / 2 {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x10;
            std::fs::write(&path, &bytes).unwrap();
            let error = open(&path).err().unwrap();
            assert!(matches!(error, StoreError::DamagedPins { .. }), "{error}");
            assert_eq!(std::fs::read(&path).unwrap(), bytes, "file is unchanged");
        }
    }

    #[test]
    fn journal_longer_than_buffer_is_read_completely() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pins");
        let (mut journal, _) = open(&path).unwrap();
        let name = "n".repeat(255);
        let changes: Vec<_> = (0..20_000).map(|n| pinned(n, &name)).collect();
        journal.replace(&changes[..19_000]).unwrap();
        journal.append(&changes[19_000..20_000]).unwrap();
        assert!(journal.len() > 3 * FRAME_BYTES_MAX as u64);
        let (_, found) = open(&path).unwrap();
        assert!(found == changes);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[200_000] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        let error = open(&path).err().unwrap().to_string();
        assert!(error.contains("invalid frame"), "{error}");
    }

    #[test]
    fn change_whose_sync_failed_does_not_return() {
        use std::sync::atomic::Ordering::SeqCst;
        let dir = tempfile::tempdir().unwrap();
        let (env, failing) = ipfs_cluster_tests::stubs::failing_disk::env_with_failing_disk();
        let path = dir.path().join("pins");
        let mut journal = Journal::open(env.disk, path.clone(), WrittenBytes::default()).unwrap();
        // After this, writes arrive but syncs fail.
        failing.store(true, SeqCst);
        journal.file.sync().unwrap_err();
        failing.store(false, SeqCst);
        journal.append(&[pinned(1, "x")]).unwrap_err();
        assert_eq!(open(&path).unwrap().1, []);
    }
}
