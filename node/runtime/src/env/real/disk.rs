//! Accesses the file system of the operating system.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use rustix::{fs::FallocateFlags, io::Errno};

use crate::env::{DirEntry, Disk, DiskFile, OpenMode};

/// Access only for the owner, because the directory contains keys.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
/// Number of attempts to lock a file. A killed process keeps its locks until its last write ends.
const LOCK_ATTEMPTS: u32 = 100;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// File system of the operating system.
#[derive(Debug)]
pub(super) struct FileSystem;

impl Disk for FileSystem {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => {
                options.write(true);
            }
            OpenMode::Create => {
                options.write(true).create(true);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
        }
        Ok(Arc::new(OpenFile {
            file: options.open(path)?,
            sync_failed: AtomicBool::new(false),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(DIRECTORY_MODE)
            .create(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut out = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let meta = match entry.metadata() {
                Ok(meta) => meta,
                // The file was removed after it was listed.
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                Err(e) => return Err(e),
            };
            // All names of this program are UTF-8. Ignore other files.
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            out.push(DirEntry {
                name,
                is_dir: meta.is_dir(),
                len: if meta.is_dir() { 0 } else { meta.len() },
            });
        }
        out.sort();
        Ok(out)
    }

    fn names(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        // The parent of a relative file name is an empty path.
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        File::open(path)?.sync_all()
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn total_space(&self, path: &Path) -> Option<u64> {
        let stat = rustix::fs::statvfs(path).ok()?;
        let of_root = stat.f_bfree.saturating_sub(stat.f_bavail);
        let blocks = stat.f_blocks.saturating_sub(of_root);
        Some(blocks.saturating_mul(stat.f_frsize)).filter(|bytes| *bytes > 0)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;
        for _ in 0..LOCK_ATTEMPTS {
            match file.try_lock() {
                Ok(()) => return Ok(Box::new(file)),
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_RETRY_DELAY),
                Err(TryLockError::Error(e)) => return Err(e),
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    }
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// Whether a sync has failed. The kernel may then drop the unwritten data and report success
    /// for the next sync.
    sync_failed: AtomicBool,
}

impl DiskFile for OpenFile {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while let Some(rest) = out.get_mut(done..).filter(|rest| !rest.is_empty()) {
            match self.file.read_at(rest, offset.saturating_add(done as u64)) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(done)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, len) {
            // Some network file systems only allocate written data.
            Err(Errno::OPNOTSUPP) => {
                let zeros = vec![0; 1 << 20];
                let parts = (self.len()?..len).step_by(zeros.len());
                for at in parts {
                    let part =
                        usize::try_from(len - at).map_or(zeros.len(), |n| n.min(zeros.len()));
                    self.write_at(at, &zeros[..part])?;
                }
                Ok(())
            }
            allocated => Ok(allocated?),
        }
    }

    fn sync(&self) -> io::Result<()> {
        if self.sync_failed.load(Ordering::Acquire) {
            return Err(io::Error::other("an earlier sync of this file failed"));
        }
        self.file
            .sync_data()
            .inspect_err(|_| self.sync_failed.store(true, Ordering::Release))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn mode_of(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn private_file_can_be_written_read_and_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let nested = dir.path().join("a/b");
        FileSystem.create_dir_all(&nested).unwrap();
        assert_eq!(mode_of(&nested), 0o700);
        let path = nested.join("f");
        assert_eq!(
            FileSystem
                .open(&path, OpenMode::ReadWrite)
                .unwrap_err()
                .kind(),
            io::ErrorKind::NotFound
        );
        let file = FileSystem.open(&path, OpenMode::CreateNew).unwrap();
        assert_eq!(mode_of(&path), 0o600);
        file.write_at(3, b"def").unwrap();
        file.write_at(0, b"abc").unwrap();
        file.sync().unwrap();
        let mut out = [0; 10];
        assert_eq!(file.read_at(1, &mut out).unwrap(), 5);
        assert_eq!(&out[..5], b"bcdef");
        file.set_len(2).unwrap();
        assert_eq!(file.len().unwrap(), 2);
        file.allocate(1 << 20).unwrap();
        let blocks = std::os::unix::fs::MetadataExt::blocks(&fs::metadata(&path).unwrap());
        assert!(blocks * 512 >= 1 << 20, "{blocks} blocks");
        assert!(FileSystem.open(&path, OpenMode::CreateNew).is_err());
        let read_only = FileSystem.open(&path, OpenMode::Read).unwrap();
        assert!(read_only.write_at(0, b"x").is_err());
    }

    #[test]
    fn directory_entries_are_sorted_and_files_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let disk: &dyn Disk = &FileSystem;
        disk.write_atomic(&dir.path().join("b"), b"one").unwrap();
        disk.write_atomic(&dir.path().join("b"), b"two!").unwrap();
        disk.create_dir_all(&dir.path().join("a")).unwrap();
        let entry = |name: &str, is_dir, len| DirEntry {
            name: name.to_owned(),
            is_dir,
            len,
        };
        assert_eq!(
            disk.list(dir.path()).unwrap(),
            [entry("a", true, 0), entry("b", false, 4)]
        );
        assert_eq!(disk.read(&dir.path().join("b"), 4).unwrap(), b"two!");
        assert!(disk.read(&dir.path().join("b"), 3).is_err());
        disk.remove_dir_all(&dir.path().join("a")).unwrap();
        disk.remove_file(&dir.path().join("b")).unwrap();
        assert!(disk.list(dir.path()).unwrap().is_empty());
    }

    #[test]
    fn second_lock_is_refused_until_release() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let held = FileSystem.lock(&path).unwrap();
        let refused = FileSystem.lock(&path).err().map(|e| e.kind());
        assert_eq!(refused, Some(io::ErrorKind::WouldBlock));
        // The holder is slow to end, like a killed process.
        thread::spawn(move || {
            thread::sleep(LOCK_RETRY_DELAY);
            drop(held);
        });
        assert!(FileSystem.lock(&path).is_ok());
    }

    #[test]
    fn free_space_is_not_zero() {
        let dir = tempfile::tempdir().unwrap();
        assert!(FileSystem.free_space(dir.path()).unwrap() > 0);
    }
}
