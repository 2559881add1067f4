//! Files that an upload can read again after an interruption.

use std::{
    fs,
    io::{self, Read, Seek, SeekFrom},
    mem::replace,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    pin::Pin,
    task::{Context, Poll},
    time::SystemTime,
};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};

use crate::client::{EntryContent, ExactEntry, UploadEntry};

/// Steps of the times of files in nanoseconds, on file systems with fractions of seconds and on others.
const TICKS: (i128, i128) = (20_000_000, 2_000_000_000);

/// Properties that change with the content of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    size: u64,
    inode: u64,
    /// Last change of the content and of the inode, in nanoseconds since 1970.
    times: [i128; 2],
}

impl Stamp {
    fn of(meta: &fs::Metadata) -> Self {
        let times = [
            (meta.mtime(), meta.mtime_nsec()),
            (meta.ctime(), meta.ctime_nsec()),
        ];
        Self {
            size: meta.len(),
            inode: meta.ino(),
            times: times
                .map(|(seconds, nanos)| i128::from(seconds) * 1_000_000_000 + i128::from(nanos)),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Source {
    /// Path, latest stamp, and the inode at the time of the listing.
    File(PathBuf, Stamp, u64),
    /// Content, with a number that changes with it.
    Memory(Bytes, u64),
}

impl Source {
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::File(_, stamp, _) => stamp.size,
            Self::Memory(bytes, _) => bytes.len() as u64,
        }
    }

    pub(super) fn stamp(&self) -> Vec<u8> {
        match self {
            Self::File(_, Stamp { size, inode, times }, _) => {
                [(*size).into(), (*inode).into(), times[0], times[1]]
                    .map(i128::to_le_bytes)
                    .concat()
            }
            Self::Memory(_, revision) => revision.to_le_bytes().into(),
        }
    }

    pub(super) fn open(&self, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        Ok(match self {
            Self::File(path, ..) => {
                let mut file = fs::File::open(path)?;
                if offset > 0 {
                    file.seek(SeekFrom::Start(offset))?;
                }
                Box::new(file)
            }
            Self::Memory(bytes, _) => Box::new(io::Cursor::new(bytes.slice(offset as usize..))),
        })
    }

    /// Returns whether any later write changes the stamp. A write within the same tick of the clock would not.
    pub(super) fn is_settled(&self) -> bool {
        let Self::File(
            _,
            Stamp {
                times: [_, changed],
                ..
            },
            _,
        ) = self
        else {
            return true;
        };
        let tick = if changed % 10_000_000 == 0 {
            TICKS.1
        } else {
            TICKS.0
        };
        SystemTime::UNIX_EPOCH
            .elapsed()
            .is_ok_and(|now| now.as_nanos().cast_signed() > changed + tick)
    }

    /// Returns whether another file has taken the place of the listed one, which may have moved.
    pub(super) fn is_replaced(&self) -> bool {
        matches!(self, Self::File(_, stamp, listed) if stamp.inode != *listed)
    }

    /// Takes the present stamp of a file. Returns whether it differs.
    pub(super) fn refresh(&mut self) -> bool {
        let Self::File(path, stamp, _) = self else {
            return false;
        };
        !fs::metadata(path).is_ok_and(|now| replace(stamp, Stamp::of(&now)) == *stamp)
    }
}

impl ExactEntry {
    /// Describes a file on this machine. `name` is its path within the upload.
    #[must_use]
    pub fn file(name: &str, path: PathBuf, meta: &fs::Metadata) -> Self {
        let content = EntryContent::File(Box::pin(LazyFile::new(path.clone(), meta.len())));
        Self {
            source: Some(Source::File(path, Stamp::of(meta), meta.ino())),
            ..UploadEntry {
                content,
                ..UploadEntry::bytes(name, "")
            }
            .into()
        }
    }

    /// Returns the size of a file that can be read twice, or else 0.
    #[doc(hidden)]
    #[must_use]
    pub fn size(&self) -> u64 {
        self.source.as_ref().map_or(0, Source::size)
    }

    /// Makes the read of a file fail if the file changes meanwhile.
    pub(super) fn fail_on_change(&mut self) {
        if let Some(Source::File(path, stamp, _)) = &self.source {
            let mut file = LazyFile::new(path.clone(), stamp.size);
            file.must_stay = true;
            self.entry.content = EntryContent::File(Box::pin(file));
        }
    }

    /// Describes a file in memory. A cache takes the same name and revision for the same content.
    #[must_use]
    pub fn in_memory(name: &str, bytes: Bytes, revision: u64) -> Self {
        let content = EntryContent::File(Box::pin(io::Cursor::new(bytes.clone())));
        Self {
            source: Some(Source::Memory(bytes, revision)),
            ..UploadEntry {
                content,
                ..UploadEntry::bytes(name, "")
            }
            .into()
        }
    }
}

/// File that is opened at the first read, to limit the number of open files.
///
/// Its reads block the thread. For a small file, switching to another thread would take longer.
struct LazyFile {
    path: PathBuf,
    file: Option<(fs::File, Stamp)>,
    /// Whether a change during the reads is an error.
    must_stay: bool,
    /// Maximum number of bytes per read, which are zeroed first.
    read_bytes: usize,
}

impl LazyFile {
    fn new(path: PathBuf, size: u64) -> Self {
        Self {
            path,
            file: None,
            must_stay: false,
            // Files in `/proc` have the size 0.
            read_bytes: usize::try_from(size.max(4096)).unwrap_or(usize::MAX),
        }
    }
}

impl AsyncRead for LazyFile {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let (file, stamp) = match &mut this.file {
            Some(open) => open,
            None => {
                let file = fs::File::open(&this.path)?;
                let stamp = Stamp::of(&file.metadata()?);
                this.file.insert((file, stamp))
            }
        };
        let read = file.read(out.initialize_unfilled_to(out.remaining().min(this.read_bytes)))?;
        if read == 0 && this.must_stay && Stamp::of(&file.metadata()?) != *stamp {
            let text =
                "the file changed while it was read; save again, or leave it out with --ignore";
            return Poll::Ready(Err(io::Error::other(text)));
        }
        out.advance(read);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn changed_file_fails_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        for must_stay in [false, true] {
            fs::write(&path, "old").unwrap();
            let mut exact = ExactEntry::file("log", path.clone(), &fs::metadata(&path).unwrap());
            if must_stay {
                exact.fail_on_change();
            }
            let EntryContent::File(mut file) = exact.entry.content else {
                panic!("no file");
            };
            file.read_u8().await.unwrap();
            fs::write(&path, "longer").unwrap();
            assert_eq!(file.read_to_end(&mut Vec::new()).await.is_err(), must_stay);
        }
    }
}
