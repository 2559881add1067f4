//! Reserve of disk space with which a peer works on a full disk.
//!
//! The file `reserve` occupies space that other programs cannot use. If a write fails because the
//! disk is full, the file shrinks and the write is repeated. The peer can therefore start, move its
//! pins to other peers and delete content. The file grows again once there is enough free space.

use std::{
    fmt,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{DirEntry, Disk, DiskFile, Env, OpenMode};

/// Size of a reserve in bytes. A disk is full if it has less free space.
pub const RESERVE_BYTES: u64 = 16 << 20;
/// Part of the reserve that one failed write releases. Other programs on the full disk take what is
/// left of it.
const STEP_BYTES: u64 = 1 << 20;
/// Minimum interval between two attempts to fill the reserve.
const FILL_INTERVAL: Duration = Duration::from_secs(10);
/// Name of the file.
const FILE: &str = "reserve";

impl Env {
    /// Returns the same environment with a reserve in each of the directories. It serves the files below
    /// its directory, because directories can be on different disks.
    #[must_use]
    pub fn with_reserves(&self, dirs: impl IntoIterator<Item = PathBuf>) -> Self {
        let reserve = |dir: PathBuf| {
            Arc::new(Reserve {
                disk: self.disk.clone(),
                path: dir.join(FILE),
                dir,
                is_used: AtomicBool::new(false),
                next_fill: Mutex::new(Some(Instant::now())),
            })
        };
        let mut reserves: Vec<_> = dirs.into_iter().map(reserve).collect();
        // The innermost directory of a file comes first.
        reserves.sort_by_key(|reserve| std::cmp::Reverse(reserve.dir.components().count()));
        let disk = self.disk.clone();
        Self {
            disk: Arc::new(ReservedDisk { disk, reserves }),
            ..self.clone()
        }
    }
}

struct Reserve {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// File in `dir`.
    path: PathBuf,
    /// Whether a part of the reserve is released or missing.
    is_used: AtomicBool,
    /// Time of the next attempt to fill the reserve, or `None` if it is complete.
    next_fill: Mutex<Option<Instant>>,
}

impl fmt::Debug for Reserve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reserve").field(&self.path).finish()
    }
}

impl Reserve {
    /// Repeats a write with more space while the disk is full and the reserve lasts.
    fn write<T>(&self, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match write() {
                Err(e) if is_full(&e) && self.release().unwrap_or(false) => {}
                written => return written,
            }
        }
    }

    /// Releases a part of the reserve. Returns `false` if nothing is left.
    fn release(&self) -> io::Result<bool> {
        let mut next_fill = self.next_fill.lock();
        *next_fill = Some(Instant::now() + FILL_INTERVAL);
        let file = self.disk.open(&self.path, OpenMode::ReadWrite)?;
        let len = file.len()?;
        if !self.is_used.swap(true, Ordering::Relaxed) {
            tracing::error!(
                path = %self.path.display(), bytes = len,
                hint = "free some space; for a peer, run `ipfs-cluster-ctl peers drain` and then \
                        `ipfs-cluster-ctl ipfs gc`; for a follower, lower --max-size",
                "disk is full, using the reserve"
            );
        }
        if len == 0 {
            return Ok(false);
        }
        file.set_len(len.saturating_sub(STEP_BYTES))?;
        // Journaling file systems reuse the space after the truncation is durable.
        file.sync()?;
        Ok(true)
    }

    /// Fills the reserve if it is not complete and the disk has enough space.
    fn fill_if_due(&self) {
        let mut next_fill = self.next_fill.lock();
        if next_fill.is_none_or(|at| at > Instant::now()) {
            return;
        }
        let filled = self.fill();
        if let Err(error) = &filled {
            tracing::warn!(%error, path = %self.path.display(), "failed to reserve disk space");
        }
        let is_complete = filled.unwrap_or(false);
        *next_fill = (!is_complete).then(|| Instant::now() + FILL_INTERVAL);
        if self.is_used.swap(!is_complete, Ordering::Relaxed) && is_complete {
            tracing::info!(path = %self.path.display(), "disk has free space again");
        }
    }

    /// Fills the reserve. Returns `false` if the disk has too little space.
    fn fill(&self) -> io::Result<bool> {
        let file = match self.disk.open(&self.path, OpenMode::ReadWrite) {
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            opened => Some(opened?),
        };
        let len = file.as_ref().map_or(Ok(0), |file| file.len())?;
        let missing = RESERVE_BYTES.saturating_sub(len);
        if missing == 0 {
            return Ok(true);
        }
        // The rest is for the other files.
        if self.disk.free_space(&self.dir)? < missing + RESERVE_BYTES {
            return Ok(false);
        }
        let file = match file {
            Some(file) => file,
            None => self.disk.open(&self.path, OpenMode::Create)?,
        };
        file.allocate(RESERVE_BYTES)?;
        Ok(true)
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

/// File system whose writes use the reserves.
struct ReservedDisk {
    disk: Arc<dyn Disk>,
    reserves: Vec<Arc<Reserve>>,
}

impl ReservedDisk {
    fn reserve(&self, path: &Path) -> Option<&Arc<Reserve>> {
        let mut reserves = self.reserves.iter();
        reserves.find(|reserve| path.starts_with(&reserve.dir))
    }

    fn write<T>(&self, path: &Path, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match self.reserve(path) {
            Some(reserve) => reserve.write(write),
            None => write(),
        }
    }
}

impl Disk for ReservedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.write(path, || self.disk.open(path, mode))?;
        Ok(match self.reserve(path).cloned() {
            Some(reserve) => Arc::new(ReservedFile { file, reserve }),
            None => file,
        })
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.write(to, || self.disk.rename(from, to))
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.write(path, || self.disk.remove_file(path))
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.write(path, || self.disk.remove_dir_all(path))
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.write(path, || self.disk.create_dir_all(path))
    }
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(path)
    }
    fn names(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.names(path)
    }
    fn wants_small_files(&self) -> bool {
        self.disk.wants_small_files()
    }
    fn exists(&self, path: &Path) -> bool {
        self.disk.exists(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space(path)
    }
    fn total_space(&self, path: &Path) -> Option<u64> {
        self.disk.total_space(path)
    }
    fn is_full(&self, path: &Path) -> bool {
        let reserve = self.reserve(path);
        reserve.is_some_and(|reserve| reserve.is_used.load(Ordering::Relaxed))
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.write(path, || self.disk.lock(path))
    }
}

#[derive(Debug)]
struct ReservedFile {
    file: Arc<dyn DiskFile>,
    reserve: Arc<Reserve>,
}

impl DiskFile for ReservedFile {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, out)
    }
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.reserve.write(|| self.file.write_at(offset, data))
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.reserve.write(|| self.file.set_len(len))
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }
    fn sync(&self) -> io::Result<()> {
        self.file.sync()?;
        self.reserve.fill_if_due();
        Ok(())
    }
}
