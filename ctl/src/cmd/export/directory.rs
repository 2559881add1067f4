//! Files of an export.
//!
//! ```text
//! content-000001.car         blocks, without roots; never changed
//! roots-000001.car           roots of the complete recursive pins, without blocks
//! backups/NAME/pins.ndjson   backup of each run that found a change, with pins.ndjson.records
//! manifest.json              description of the latest finished run
//! ```
//!
//! **Invariants:** a file has its name only when it is complete and synced. The manifest is written
//! after all files that it names.

use std::{
    fmt::Display,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use ipfs_cluster_protocol::{api::input::decode_file, id::Cid};
use serde::{Deserialize, Serialize};

use crate::{
    cmd::{
        partial_file::{PARTIAL_SUFFIX, replace_file},
        read_input,
    },
    exit::CommandError,
};

pub(in crate::cmd) const MANIFEST: &str = "manifest.json";
pub(in crate::cmd) const BACKUPS: &str = "backups";
pub(super) const CONTENT: &str = "content";
pub(super) const ROOTS: &str = "roots";
/// Version of the layout.
pub(super) const FORMAT: u32 = 1;
const MANIFEST_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Description of a finished run.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::cmd) struct Manifest {
    pub(super) format: u32,
    pub(super) cluster: String,
    pub(super) index: u64,
    /// Start of the run, in UTC.
    pub(super) time: String,
    /// CIDs and conditions of the command. Empty for all pins.
    pub(super) selection: String,
    /// Name of the directory in `backups`.
    pub(in crate::cmd) backup: String,
    pub(super) records_sha256: String,
    pub(super) pins: u64,
    pub(super) archives: Vec<ListedArchive>,
    /// SHA-256 of each archive with roots. Unlike blocks, roots do not reveal their own damage.
    pub(super) roots_sha256: Vec<String>,
    /// Number of the pins whose content is incomplete.
    pub(super) incomplete_pins: u64,
    /// First of these pins.
    pub(super) incomplete: Vec<IncompletePin>,
}

/// Archive with content.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ListedArchive {
    pub(super) name: String,
    pub(super) bytes: u64,
}

/// Pin whose content the archives lack.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct IncompletePin {
    pub(super) cid: Cid,
    pub(super) name: String,
    pub(super) error: String,
}

pub(super) fn write_error(path: &Path, error: &io::Error) -> CommandError {
    let hint = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free some space",
        _ => "remove the cause",
    };
    CommandError::local("writing the export", format!("{}: {error}", path.display()))
        .with_hint(format!("{hint}, and repeat the command to continue"))
}

pub(super) fn read_error(path: &Path, error: impl Display) -> CommandError {
    CommandError::local("reading the export", format!("{}: {error}", path.display()))
}

impl Manifest {
    /// Returns `None` if no run has finished in the directory.
    pub(in crate::cmd) fn read(dir: &Path) -> Result<Option<Self>, CommandError> {
        #[derive(Deserialize)]
        struct Versioned {
            format: u32,
        }
        let path = dir.join(MANIFEST);
        if !path.exists() {
            return Ok(None);
        }
        let text = read_input("reading the export", &path, MANIFEST_BYTES_MAX)?;
        let text = decode_file(&text);
        let damaged = |e| {
            let hint = format!(
                "the archives do not need this file: import a directory in {BACKUPS}, or move the file away and export again"
            );
            read_error(&path, format_args!("not the manifest of an export: {e}")).with_hint(hint)
        };
        match serde_json::from_slice(&text).map_err(damaged)? {
            Versioned { format: FORMAT } => serde_json::from_slice(&text).map_err(damaged),
            Versioned { format } => Err(read_error(&path, format_args!("unknown format {format}"))
                .with_hint("upgrade ipfs-cluster-ctl")),
        }
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), CommandError> {
        let text = serde_json::to_string_pretty(self).unwrap_or_default() + "\n";
        write_file(&dir.join(MANIFEST), text.as_bytes())
    }
}

/// Creates the directory, and locks it until the file is closed. Removes what an interrupted run has
/// left.
pub(super) fn lock(dir: &Path) -> Result<File, CommandError> {
    let failed = |e| write_error(dir, &e);
    fs::create_dir_all(dir.join(BACKUPS)).map_err(failed)?;
    let lock = File::create(dir.join("lock")).map_err(failed)?;
    // Some network file systems have no locks.
    if let Err(TryLockError::WouldBlock) = lock.try_lock() {
        let text = format!("another export is writing to {}", dir.display());
        return Err(CommandError::local("writing the export", text).with_hint("wait for its end"));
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

pub(super) fn archive_name(kind: &str, number: u64) -> String {
    format!("{kind}-{number:06}.car")
}

pub(super) fn archive_number(name: &str, kind: &str) -> Option<u64> {
    let number = name.strip_prefix(kind)?.strip_prefix('-')?;
    let number = number.strip_suffix(".car")?.parse::<u32>().ok()?.into();
    (archive_name(kind, number) == name).then_some(number)
}

/// Returns whether a file has the name of an archive in an export.
pub(in crate::cmd) fn is_named_by_export(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    archive_number(&name, CONTENT)
        .or(archive_number(&name, ROOTS))
        .is_some()
}

/// Returns the numbers and paths of the archives of a kind, in order.
pub(super) fn list_archives(dir: &Path, kind: &str) -> Result<Vec<(u64, PathBuf)>, CommandError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(|e| read_error(dir, e))? {
        let entry = entry.map_err(|e| read_error(dir, e))?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| archive_number(name, kind));
        found.extend(number.map(|number| (number, entry.path())));
    }
    found.sort();
    Ok(found)
}

/// Returns the names and sizes of the archives with content.
pub(super) fn describe_content(dir: &Path) -> Result<Vec<ListedArchive>, CommandError> {
    let describe = |(number, path): (u64, PathBuf)| {
        Ok(ListedArchive {
            name: archive_name(CONTENT, number),
            bytes: fs::metadata(&path).map_err(|e| read_error(&path, e))?.len(),
        })
    };
    list_archives(dir, CONTENT)?
        .into_iter()
        .map(describe)
        .collect()
}

/// Replaces a file unless it has this content.
pub(super) fn write_file(path: &Path, bytes: &[u8]) -> Result<(), CommandError> {
    let has_size = fs::metadata(path).is_ok_and(|old| old.len() == bytes.len() as u64);
    if has_size && fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    replace_file(path, bytes).map_err(|e| write_error(path, &e))
}
