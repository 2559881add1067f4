//! Reads the manifest and the backups of an export.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    path::{Path, PathBuf},
};

use ipfs_cluster_protocol::{
    api::{backup::RecordBackup, input::decode_file},
    export::ExportedPin,
};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::{BACKUPS, ExportError, FORMAT, FileError, MANIFEST, Manifest, PINS, RECORDS};
use crate::files::input::{read_file, read_records};

const MANIFEST_BYTES_MAX: u64 = 256 * 1024 * 1024;
const CHANGED: &str = "the file was cut off, edited or damaged";

/// Backup whose files are intact.
#[derive(Debug)]
pub struct Backup {
    pub dir: PathBuf,
    pub records: RecordBackup,
    pub(super) records_sha256: String,
}

impl Backup {
    /// Opens the backup that a manifest names.
    pub fn of(export: &Path, manifest: &Manifest) -> Result<Self, ExportError> {
        let backup = Self::open(&export.join(BACKUPS).join(&manifest.backup))?;
        match backup.records_sha256 == manifest.records_sha256 {
            true => Ok(backup),
            false => Err(damaged(&backup.dir.join(RECORDS), CHANGED)),
        }
    }

    pub fn open(dir: &Path) -> Result<Self, ExportError> {
        let (path, pins) = (dir.join(RECORDS), dir.join(PINS));
        let (records, records_sha256) = read_records(&path).map_err(|e| damaged(&path, e))?;
        if hash_file(&pins).map_err(|e| damaged(&pins, e))? != records.summary.pins_sha256 {
            return Err(damaged(&pins, CHANGED));
        }
        Ok(Self {
            dir: dir.to_owned(),
            records,
            records_sha256,
        })
    }

    /// Like [`Self::open`], and also fails for [`Self::differs_from_name`].
    pub fn open_unchanged(dir: &Path) -> Result<Self, ExportError> {
        let backup = Self::open(dir)?;
        match backup.differs_from_name() {
            Some(true) => Err(damaged(&dir.join(RECORDS), CHANGED)),
            _ => Ok(backup),
        }
    }

    /// Returns whether the records differ from the hash in the name of the directory, or `None` if the name has no hash.
    #[must_use]
    pub fn differs_from_name(&self) -> Option<bool> {
        let name = self.dir.file_name().unwrap_or_default().to_string_lossy();
        let is_hash = |text: &&str| hex::decode(text).is_ok_and(|hash| hash.len() == 4);
        let hash = name.split_once("Z-").map(|(_, hash)| hash).filter(is_hash);
        hash.map(|hash| !self.records_sha256.starts_with(hash))
    }

    pub fn pins(
        &self,
    ) -> Result<impl Iterator<Item = Result<ExportedPin, FileError>> + use<>, FileError> {
        let path = self.dir.join(PINS);
        let file = File::open(&path).map_err(|e| FileError::reading(&path, e))?;
        Ok(BufReader::new(file).split(b'\n').map(move |line| {
            let pin = line.and_then(|line| Ok(serde_json::from_slice(&line)?));
            pin.map_err(|e| FileError::reading(&path, e))
        }))
    }
}

fn damaged(path: &Path, cause: impl ToString) -> ExportError {
    ExportError::Invalid {
        path: path.to_owned(),
        cause: cause.to_string(),
        hint: "use another copy of the backup or another directory in backups, or import only its CAR files",
    }
}

/// Returns a directory in the `backups` of an export as an absolute path, and that export.
pub fn export_of_backup(dir: &Path) -> Option<(PathBuf, PathBuf)> {
    let dir = fs::canonicalize(dir.join(".")).ok();
    let dir = dir.filter(|dir| dir.join(PINS).is_file())?;
    let export = dir.parent().filter(|up| up.ends_with(BACKUPS))?.parent()?;
    Some((dir.clone(), export.to_owned()))
}

/// Returns the directories in the `backups` of an export, the latest first.
pub fn list_backups(export: &Path) -> Result<Vec<PathBuf>, FileError> {
    let dir = export.join(BACKUPS);
    let paths = fs::read_dir(&dir).and_then(|entries| entries.map(|it| Ok(it?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.map_err(|e| FileError::reading(&dir, e))?;
    // A name starts with the time, unless the user has changed it.
    paths.retain(|path| {
        match path
            .file_name()
            .and_then(|name| name.as_encoded_bytes().first())
        {
            Some(b'.') => false,
            Some(b'0'..=b'9') => path.is_dir(),
            _ => {
                path.is_dir()
                    && [PINS, RECORDS]
                        .iter()
                        .any(|file| path.join(file).try_exists().unwrap_or(true))
            }
        }
    });
    paths.sort_by(|a, b| b.cmp(a));
    Ok(paths)
}

/// Returns `None` if no run has finished in the directory.
pub fn read_manifest(dir: &Path) -> Result<Option<Manifest>, ExportError> {
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }
    let path = dir.join(MANIFEST);
    if !path.exists() {
        return Ok(None);
    }
    let invalid = |cause, hint| ExportError::Invalid {
        path: path.clone(),
        cause,
        hint,
    };
    let hint = "the archives do not need this file: restore a directory in backups, or move the file away and repeat the backup";
    let text = read_file(&path, MANIFEST_BYTES_MAX).map_err(|e| invalid(e.to_string(), hint))?;
    let text = decode_file(&text);
    let damaged = |e| invalid(format!("not the manifest of a backup: {e}"), hint);
    match serde_json::from_slice(&text).map_err(damaged)? {
        Versioned { format: FORMAT } => serde_json::from_slice(&text).map_err(damaged),
        Versioned { format } => Err(invalid(
            format!("unknown format {format}"),
            "upgrade ipfs-cluster-ctl",
        )),
    }
}

/// Returns the SHA-256 of a file in hex.
pub fn hash_file(path: &Path) -> io::Result<String> {
    let (mut file, mut hasher, mut buffer) = (File::open(path)?, Sha256::new(), vec![0; 64 * 1024]);
    while let read @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..read]);
    }
    Ok(hex::encode(hasher.finalize()))
}
