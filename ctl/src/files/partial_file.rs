//! Files that get their name only when they are complete and synced.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

/// End of the name of a file that is being written.
pub const PARTIAL_SUFFIX: &str = ".partial";

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}

/// File that is being written. Dropping it removes it.
#[derive(Debug)]
pub struct PartialFile {
    file: File,
    path: PathBuf,
}

impl PartialFile {
    /// Creates a file next to a path.
    pub fn create(path: &Path) -> io::Result<Self> {
        let path = with_suffix(path, PARTIAL_SUFFIX);
        let file = File::create(&path)?;
        Ok(Self { file, path })
    }

    /// Syncs the file, and gives it its name.
    pub fn finish(self, path: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        // The next file reuses this memory, instead of displacing the cache of a peer.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
        fs::rename(&self.path, path)?;
        sync_parent(path)
    }
}

impl Write for PartialFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // A finished file has another name.
        let _ = fs::remove_file(&self.path);
    }
}

/// Creates or replaces a file.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = PartialFile::create(path)?;
    file.write_all(bytes)?;
    file.finish(path)
}

/// Makes the name of a file durable, if its directory can be read and synced.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    match File::open(parent.unwrap_or(Path::new("."))).and_then(|dir| dir.sync_all()) {
        Err(e) if matches!(e.kind(), InvalidInput | PermissionDenied | Unsupported) => Ok(()),
        synced => synced,
    }
}
