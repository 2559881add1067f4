//! Reads the manifest of an export, and converts the errors of its files.

use std::{fmt::Display, io, path::Path};

use ipfs_cluster_ctl::files::export::{BACKUPS, FORMAT, FileError, MANIFEST, Manifest};
use ipfs_cluster_protocol::api::input::decode_file;
use serde::Deserialize;

use crate::{cmd::read_input, exit::CommandError};

const MANIFEST_BYTES_MAX: u64 = 256 * 1024 * 1024;

impl From<FileError> for CommandError {
    fn from(error: FileError) -> Self {
        match error.is_read {
            true => read_error(&error.path, error.source),
            false => Self::local("writing the export", &error).with_hint(error.hint()),
        }
    }
}

pub(super) fn write_error(path: &Path, error: io::Error) -> CommandError {
    FileError::writing(path, error).into()
}

pub(super) fn read_error(path: &Path, error: impl Display) -> CommandError {
    CommandError::local("reading the export", format!("{}: {error}", path.display()))
}

/// Returns `None` if no run has finished in the directory.
pub(in crate::cmd) fn read_manifest(dir: &Path) -> Result<Option<Manifest>, CommandError> {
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
