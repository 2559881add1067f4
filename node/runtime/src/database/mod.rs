//! redb databases on an [`env::Disk`](crate::env::Disk), with checksums in their rows.
//!
//! A stored row is a checksum of four bytes over key and value, followed by the value. redb
//! verifies the checksums of its pages only when it repairs or verifies a whole file. This takes
//! too long for a large file.

mod row_file;

use std::{
    cell::Cell,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::Arc,
};

use redb::{BackendError, StorageBackend};

use crate::env::{Disk, DiskFile, OpenMode};

pub use self::row_file::{FileRow, RowFile};

/// Adapter between redb and an open [`DiskFile`].
#[derive(Debug)]
pub struct RedbBackend(pub Arc<dyn DiskFile>);

impl StorageBackend for RedbBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let mut filled = 0;
        while filled < out.len() {
            let n = self.0.read_at(offset + filled as u64, &mut out[filled..])?;
            if n == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            filled += n;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_at(offset, data)?)
    }
}

/// Calls `open` with the file of a database and its length. Blocks.
///
/// A new file gets its name only after redb has written its header. After a crash, it would otherwise count as damaged.
#[doc(hidden)]
pub fn open_file<T, E>(
    disk: &dyn Disk,
    path: &Path,
    disk_error: impl Fn(io::Error) -> E,
    open: impl FnOnce(RedbBackend, u64) -> Result<T, E>,
) -> Result<T, E> {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = parent.unwrap_or(Path::new("."));
    match disk.open(path, OpenMode::ReadWrite) {
        Ok(file) => {
            let len = file.len().map_err(&disk_error)?;
            return open(RedbBackend(file), len);
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(disk_error(error)),
    }
    let names = disk.names(dir).map_err(&disk_error)?;
    if names.iter().any(|name| path.ends_with(name)) {
        let text = "it is a link to a missing file; mount the disk of that file";
        return Err(disk_error(io::Error::new(io::ErrorKind::NotFound, text)));
    }
    let unfinished = path.with_added_extension("init");
    if disk.exists(&unfinished) {
        disk.remove_file(&unfinished).map_err(&disk_error)?;
    }
    let file = disk.open(&unfinished, OpenMode::CreateNew);
    let database = open(RedbBackend(file.map_err(&disk_error)?), 0)?;
    disk.rename(&unfinished, path).map_err(&disk_error)?;
    disk.sync_dir(dir).map_err(&disk_error)?;
    Ok(database)
}

/// Returns the FNV-1a hash of key and value. It detects damage, but not manipulation.
fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in key.iter().chain([&0xff]).chain(value) {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    #[allow(
        clippy::cast_possible_truncation,
        reason = "combines both halves of the hash"
    )]
    let folded = (hash ^ (hash >> 32)) as u32;
    folded
}

/// Prepends the checksum to a value.
pub fn with_checksum(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + value.len());
    out.extend_from_slice(&checksum(key, value).to_be_bytes());
    out.extend_from_slice(value);
    out
}

/// Removes the checksum of a stored row. Returns `None` if key or value are damaged.
pub fn check_checksum<'a>(key: &[u8], stored: &'a [u8]) -> Option<&'a [u8]> {
    let (sum, value) = stored.split_at_checked(4)?;
    (sum == checksum(key, value).to_be_bytes()).then_some(value)
}

thread_local! {
    static CATCHES_PANICS: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the current thread converts panics into errors, so that a panic hook can ignore
/// them.
#[must_use]
pub fn catches_panics() -> bool {
    CATCHES_PANICS.get()
}

/// Runs work on a redb file and returns the message of its panic as an error.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    let outer = CATCHES_PANICS.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    CATCHES_PANICS.set(outer);
    done.map_err(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
        message.unwrap_or("internal check failed").to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::{check_checksum, with_checksum};

    #[test]
    fn checksum_detects_every_flipped_bit_and_wrong_key() {
        let (key, value) = (b"key".as_slice(), b"some value".as_slice());
        let sealed = with_checksum(key, value);
        assert_eq!(check_checksum(key, &sealed), Some(value));
        for bit in 0..sealed.len() * 8 {
            let mut bad = sealed.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(check_checksum(key, &bad), None, "bit {bit}");
        }
        assert_eq!(check_checksum(b"kez", &sealed), None);
        assert_eq!(check_checksum(key, b"abc"), None);
    }
}
