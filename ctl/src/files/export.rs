//! Files of an export.
//!
//! ```text
//! content-000001.car         blocks, without roots; never changed
//! roots-000001.car           roots of the complete recursive pins, without blocks
//! backups/NAME/pins.ndjson   backup of each run that found a change, with pins.ndjson.records
//! backups/NAME/missing       pins of that backup whose content the archives have never had
//! manifest.json              description of the latest finished run
//! ```
//!
//! **Invariants:** a file has its name only when it is complete and synced. The manifest is written
//! after all files that it names.

mod download;
mod missing;
mod read;
mod writer;

use std::{
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use ipfs_cluster_protocol::{
    api::{backup::RecordBackup, time::Time},
    content::car::{CAR_ROOTS_MAX, encode_header},
    id::Cid,
};
use ipfs_cluster_runtime::env::wall_clock;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use self::{
    download::BlockBatches,
    missing::Missing,
    read::{Backup, export_of_backup, hash_file, list_backups, read_manifest},
    writer::{Conflict, Export, Finished, IncompletePins, Settings},
};
use super::partial_file::{PARTIAL_SUFFIX, PartialFile, replace_file, sync_parent};
use crate::client::Error;

pub const PINS: &str = "pins.ndjson";
pub const RECORDS: &str = "pins.ndjson.records";
/// Maximum number of incomplete pins in the manifest.
pub const LISTED_PINS_MAX: usize = 10_000;
pub const MANIFEST: &str = "manifest.json";
pub const BACKUPS: &str = "backups";
pub const CONTENT: &str = "content";
pub const ROOTS: &str = "roots";
/// Version of the layout.
pub const FORMAT: u32 = 1;

/// Description of a finished run.
#[derive(Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub cluster: String,
    pub index: u64,
    /// Start of the run, in UTC.
    pub time: String,
    /// CIDs and conditions of the command. Empty for all pins.
    pub selection: String,
    /// Name of the directory in `backups`.
    pub backup: String,
    pub records_sha256: String,
    pub pins: u64,
    pub archives: Vec<ListedArchive>,
    /// SHA-256 of each archive with roots. Unlike blocks, roots do not reveal their own damage.
    pub roots_sha256: Vec<String>,
    /// Number of the pins whose content is incomplete.
    pub incomplete_pins: u64,
    /// First of these pins.
    pub incomplete: Vec<IncompletePin>,
}

/// Archive with content.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedArchive {
    pub name: String,
    pub bytes: u64,
}

/// Pin whose content the archives lack.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct IncompletePin {
    pub cid: Cid,
    pub name: String,
    pub error: String,
}

/// Failure to read or write an export.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Source(#[from] Error),
    #[error("{}: {cause}", path.display())]
    Invalid {
        path: PathBuf,
        cause: String,
        hint: &'static str,
    },
    #[error("{} contains the backup of {conflict}", dir.display())]
    Occupied { dir: PathBuf, conflict: Conflict },
}

/// Failure of a file of an export.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct FileError {
    pub path: PathBuf,
    pub source: io::Error,
    /// Whether the file was read.
    pub is_read: bool,
}

impl FileError {
    pub fn writing(path: &Path, source: io::Error) -> Self {
        Self {
            path: path.to_owned(),
            source,
            is_read: false,
        }
    }

    fn reading(path: &Path, source: io::Error) -> Self {
        Self {
            is_read: true,
            ..Self::writing(path, source)
        }
    }

    /// Returns the next step after a failed write.
    #[must_use]
    pub fn hint(&self) -> String {
        let hint = match self.source.kind() {
            io::ErrorKind::WouldBlock => return "wait for its end".to_owned(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free some space",
            _ => "remove the cause",
        };
        format!("{hint}, and repeat the command to continue")
    }
}

impl Manifest {
    /// Returns the number of the last archive. It stays taken if the file was moved away.
    pub fn last_archive(&self) -> Option<u64> {
        archive_number(&self.archives.last()?.name, CONTENT)
    }

    pub fn write(&self, dir: &Path) -> Result<(), FileError> {
        let text = serde_json::to_string_pretty(self).unwrap_or_default() + "\n";
        write_file(&dir.join(MANIFEST), text.as_bytes())
    }
}

#[must_use]
pub fn time_text() -> String {
    Time::from(wall_clock()).whole_seconds().to_string()
}

/// Returns the start of the name of a new run: the next second that no run has, so that the names tell their order.
fn free_time(export: &Path) -> Result<String, FileError> {
    let (runs, mut at) = (list_backups(export)?, wall_clock());
    loop {
        let time = Time::from(at).whole_seconds().to_string().replace(':', "");
        let mut names = runs.iter().filter_map(|run| run.file_name()?.to_str());
        if !names.any(|name| name.starts_with(&time)) {
            return Ok(time);
        }
        at = at.plus_ms(1000);
    }
}

/// Writes the files of a backup into a new directory, whose name starts with the time.
pub fn store_backup(
    export: &Path,
    pins: PartialFile,
    records: &RecordBackup,
) -> Result<PathBuf, FileError> {
    let text = records.to_lines();
    let hash = hex::encode(&Sha256::digest(&text)[..4]);
    let name = format!("{}-{hash}", free_time(export)?);
    let dir = export.join(BACKUPS).join(name);
    let failed = |e| FileError::writing(&dir, e);
    let new = dir.with_file_name(PARTIAL_SUFFIX);
    fs::create_dir_all(&new).map_err(failed)?;
    pins.finish(&new.join(PINS)).map_err(failed)?;
    write_file(&new.join(RECORDS), text.as_bytes())?;
    Missing::All.write(&new)?;
    fs::rename(&new, &dir).map_err(failed)?;
    sync_parent(&dir).map_err(failed)?;
    Ok(dir)
}

/// Writes the archives from which other programs learn the pins. Returns their hashes.
pub fn write_roots<E: From<FileError>>(
    dir: &Path,
    mut roots: impl Iterator<Item = Result<Cid, E>>,
) -> Result<Vec<String>, E> {
    let mut hashes = Vec::new();
    while let some = roots
        .by_ref()
        .take(CAR_ROOTS_MAX)
        .collect::<Result<Vec<_>, E>>()?
        && !some.is_empty()
    {
        let archive = encode_header(&some);
        hashes.push(hex::encode(Sha256::digest(&archive)));
        write_file(
            &dir.join(archive_name(ROOTS, hashes.len() as u64)),
            &archive,
        )?;
    }
    for (number, path) in list_archives(dir, ROOTS)? {
        if number > hashes.len() as u64 {
            fs::remove_file(&path).map_err(|e| FileError::writing(&path, e))?;
        }
    }
    Ok(hashes)
}

/// Creates the directory, and locks it until the file is closed. Removes what an interrupted run has
/// left.
pub fn lock(dir: &Path) -> Result<File, FileError> {
    let failed = |e| FileError::writing(dir, e);
    fs::create_dir_all(dir.join(BACKUPS)).map_err(failed)?;
    let lock = File::create(dir.join("lock")).map_err(failed)?;
    // Some network file systems have no locks.
    if let Err(TryLockError::WouldBlock) = lock.try_lock() {
        let text = "another backup is writing to the directory";
        return Err(failed(io::Error::new(io::ErrorKind::WouldBlock, text)));
    }
    for entry in fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(CONTENT) && name.ends_with(&format!(".car{PARTIAL_SUFFIX}")) {
            fs::remove_file(&path).map_err(failed)?;
        }
    }
    Ok(lock)
}

pub fn archive_name(kind: &str, number: u64) -> String {
    format!("{kind}-{number:06}.car")
}

pub fn archive_number(name: &str, kind: &str) -> Option<u64> {
    let number = name.strip_prefix(kind)?.strip_prefix('-')?;
    let number = number.strip_suffix(".car")?.parse::<u32>().ok()?.into();
    (archive_name(kind, number) == name).then_some(number)
}

/// Returns whether a file has the name of an archive in an export.
pub fn is_named_by_export(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    archive_number(&name, CONTENT)
        .or(archive_number(&name, ROOTS))
        .is_some()
}

/// Returns the numbers and paths of the archives of a kind, in order.
pub fn list_archives(dir: &Path, kind: &str) -> Result<Vec<(u64, PathBuf)>, FileError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(|e| FileError::reading(dir, e))? {
        let entry = entry.map_err(|e| FileError::reading(dir, e))?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| archive_number(name, kind));
        found.extend(number.map(|number| (number, entry.path())));
    }
    found.sort();
    Ok(found)
}

/// Returns the names and sizes of the archives with content.
pub fn describe_content(dir: &Path) -> Result<Vec<ListedArchive>, FileError> {
    let describe = |(number, path): (u64, PathBuf)| {
        Ok(ListedArchive {
            name: archive_name(CONTENT, number),
            bytes: fs::metadata(&path)
                .map_err(|e| FileError::reading(&path, e))?
                .len(),
        })
    };
    list_archives(dir, CONTENT)?
        .into_iter()
        .map(describe)
        .collect()
}

/// Replaces a file unless it has this content.
pub fn write_file(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let has_size = fs::metadata(path).is_ok_and(|old| old.len() == bytes.len() as u64);
    if has_size && fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    replace_file(path, bytes).map_err(|e| FileError::writing(path, e))
}
