//! Files that an upload can read again after an interruption.

use std::{
    fs,
    io::{self, Read, Seek, SeekFrom},
    mem::replace,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    pin::Pin,
    task::{Context, Poll},
    time::SystemTime,
};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};

use super::FileProblem;
use crate::client::{EntryContent, Error, ExactEntry, UploadEntry};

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

/// Returns whether an error means that a path no longer exists.
#[doc(hidden)]
#[must_use]
pub fn has_left(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

/// Returns the error of an upload that cannot read a file.
pub(super) fn unreadable(name: &str, error: &io::Error) -> Error {
    Error::Upload(match has_left(error) {
        true => format!(
            "{name} vanished during the upload; repeat the command, or leave it out with --ignore NAME"
        ),
        false if name.is_empty() => format!("reading the input: {error}"),
        false => format!("{name}: {error}"),
    })
}

#[derive(Debug, Clone)]
pub(crate) enum Source {
    /// Path, latest stamp, and a problem that a later read would not notice again.
    File(PathBuf, Stamp, Option<FileProblem>),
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

    /// Returns the part of the stamp of a file that only a write or `touch` changes.
    pub(super) fn content_stamp(&self) -> Option<Vec<u8>> {
        let Self::File(_, Stamp { size, inode, times }, _) = self else {
            return None;
        };
        Some(
            [(*size).into(), (*inode).into(), times[0]]
                .map(i128::to_le_bytes)
                .concat(),
        )
    }

    pub(super) fn open(&self, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        Ok(match self {
            Self::File(path, ..) => {
                let mut file = open_after_writes(path)?;
                if offset > 0 {
                    file.seek(SeekFrom::Start(offset))?;
                }
                Box::new(file)
            }
            Self::Memory(bytes, _) => Box::new(io::Cursor::new(bytes.slice(offset as usize..))),
        })
    }

    /// Makes the next write through a memory map change the times. Only the first write to a clean page does that.
    ///
    /// Notes the error of an earlier write, which a program that opens the file later no longer gets.
    #[cfg(target_os = "linux")]
    #[expect(unsafe_code, reason = "rustix lacks sync_file_range")]
    pub(super) fn start_writeback(&mut self) {
        use std::os::fd::AsRawFd;
        let Self::File(path, _, problem) = self else {
            return;
        };
        let Ok(file) = fs::File::open(path) else {
            return;
        };
        // Without the wait, the kernel would skip the pages that it is writing.
        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE;
        // SAFETY: The call takes no pointer, and the descriptor is open.
        let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
        let error = io::Error::last_os_error();
        if let (-1, Some(libc::EIO | libc::ENOSPC | libc::EDQUOT)) = (result, error.raw_os_error())
        {
            *problem = Some(FileProblem::Unwritten(error.to_string()));
        }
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

    /// Returns whether no program can change the file and keep its stamp.
    pub(super) fn has_reliable_stamp(&self) -> bool {
        /// ext4, XFS and Btrfs.
        const TYPES: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
        matches!(self, Self::File(path, ..) if is_on(path, &TYPES))
    }

    /// Returns the problem of a file after a read, given the change that the read has noticed.
    pub(super) fn problem(&self, change: Option<FileProblem>) -> Option<FileProblem> {
        match self {
            Self::File(.., Some(problem)) => Some(problem.clone()),
            _ => change,
        }
    }

    /// Takes the present stamp of a file. Returns whether it differs.
    pub(super) fn refresh(&mut self) -> io::Result<bool> {
        let Self::File(path, stamp, problem) = self else {
            return Ok(false);
        };
        let now = Stamp::of(&fs::metadata(&path)?);
        let before = replace(stamp, now);
        if now == before || (now.size, now.times) == (before.size, before.times) && renumbers(path)
        {
            return Ok(false);
        }
        // A rotation can also copy and truncate a log, or give its inode to the new one.
        if now.inode != before.inode
            || now.size < before.size
            || creation_time(path).is_some_and(|created| created > before.times[1])
        {
            problem.get_or_insert(FileProblem::Replaced);
        }
        Ok(true)
    }
}

/// Opens a file. A long write changes the times only at its start, and a read could overtake it.
fn open_after_writes(path: &Path) -> io::Result<fs::File> {
    let file = fs::File::open(path)?;
    // On ext4, this seek waits for a buffered write, unlike a read.
    #[cfg(target_os = "linux")]
    if let Ok(1..) = rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(0)) {
        (&file).rewind()?;
    }
    Ok(file)
}

/// Returns whether a file system can give a file a new inode when the kernel loads it again.
fn renumbers(path: &Path) -> bool {
    /// FUSE, FAT, exFAT and two of SMB.
    const TYPES: [u32; 5] = [0x6573_5546, 0x4d44, 0x2011_bab0, 0xff53_4d42, 0xfe53_4d42];
    is_on(path, &TYPES)
}

/// Returns whether a path is on a file system of one of these types.
#[cfg(target_os = "linux")]
fn is_on(path: &Path, types: &[u32]) -> bool {
    rustix::fs::statfs(path).is_ok_and(|system| types.contains(&(system.f_type as u32)))
}

#[cfg(not(target_os = "linux"))]
fn is_on(_: &Path, _: &[u32]) -> bool {
    false
}

/// Returns nanoseconds since 1970. With musl, the standard library lacks this time.
#[cfg(target_os = "linux")]
fn creation_time(path: &Path) -> Option<i128> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).ok()?;
    let time = (found.stx_mask & StatxFlags::BTIME.bits() != 0).then_some(found.stx_btime)?;
    Some(i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec))
}

#[cfg(not(target_os = "linux"))]
fn creation_time(path: &Path) -> Option<i128> {
    let time = fs::metadata(path).ok()?.created().ok()?;
    let since = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    Some(since.as_nanos().cast_signed())
}

impl ExactEntry {
    /// Describes a file on this machine. `name` is its path within the upload.
    #[must_use]
    pub fn file(name: &str, path: PathBuf, meta: &fs::Metadata) -> Self {
        let content = EntryContent::File(Box::pin(LazyFile::new(path.clone(), meta.len())));
        Self {
            source: Some(Source::File(path, Stamp::of(meta), None)),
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
    file: Option<fs::File>,
    /// Maximum number of bytes per read, which are zeroed first.
    read_bytes: usize,
}

impl LazyFile {
    fn new(path: PathBuf, size: u64) -> Self {
        Self {
            path,
            file: None,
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
        let file = match &mut this.file {
            Some(open) => open,
            None => this.file.insert(open_after_writes(&this.path)?),
        };
        let read = file.read(out.initialize_unfilled_to(out.remaining().min(this.read_bytes)))?;
        out.advance(read);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    fn listed(path: &Path) -> Source {
        let exact = ExactEntry::file("", path.to_owned(), &fs::metadata(path).unwrap());
        exact.source.unwrap()
    }

    fn wait_for_next_tick(source: &Source) {
        while !source.is_settled() {
            std::thread::yield_now();
        }
    }

    /// Returns `None` on other file systems than ext4, some of which hide writes.
    #[cfg(target_os = "linux")]
    pub(in super::super) fn zeros_on_ext4(len: u64) -> Option<tempfile::NamedTempFile> {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(len).unwrap();
        wait_for_next_tick(&listed(file.path()));
        (rustix::fs::fstatfs(&file).unwrap().f_type == 0xef53).then_some(file)
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn read_follows_a_write_that_has_begun() {
        use std::os::unix::fs::FileExt;
        const LEN: usize = 64 << 20;
        let Some(file) = zeros_on_ext4(LEN as u64 + 4096) else {
            return eprintln!("skipped without ext4");
        };
        let (before, mut last) = (listed(file.path()).stamp(), [0]);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| file.as_file().write_at(&vec![1; LEN], 4096).unwrap());
            while listed(file.path()).stamp() == before && !writer.is_finished() {
                std::thread::yield_now();
            }
            let mut opened = listed(file.path()).open(0).unwrap();
            (file.as_file().read_exact_at(&mut last, LEN as u64)).unwrap();
            assert_eq!(last, [1]);
            opened.read_exact(&mut last).unwrap();
            assert_eq!(last, [0], "the read starts in the hole");
        });
    }

    #[test]
    fn longer_file_is_replaced_only_if_it_is_new() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        for is_new in [false, true] {
            fs::write(&path, "old").unwrap();
            let mut source = listed(&path);
            wait_for_next_tick(&source);
            // ext4 gives the same inode to the next file.
            if is_new {
                fs::remove_file(&path).unwrap();
            }
            fs::write(&path, "longer").unwrap();
            assert!(source.refresh().unwrap());
            let expected = is_new.then_some(FileProblem::Replaced);
            assert_eq!(source.problem(None), expected);
        }
    }
}
