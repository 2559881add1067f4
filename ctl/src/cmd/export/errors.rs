//! Converts the errors of exports.

use std::{fmt::Display, path::Path};

use ipfs_cluster_ctl::files::export::{ExportError, FileError, MANIFEST};

use crate::exit::CommandError;

impl From<FileError> for CommandError {
    fn from(error: FileError) -> Self {
        match error.is_read {
            true => read_error(&error.path, error.source),
            false => Self::local("writing the backup", &error).with_hint(error.hint()),
        }
    }
}

impl From<ExportError> for CommandError {
    fn from(error: ExportError) -> Self {
        match error {
            ExportError::File(error) => error.into(),
            ExportError::Source(error) => error.into(),
            ExportError::Invalid { path, cause, hint } => read_error(&path, cause).with_hint(hint),
            ExportError::Occupied { .. } => Self::local("exporting", error).with_hint(format!(
                "use another directory, or move {MANIFEST} away to reuse the archives"
            )),
        }
    }
}

pub(super) fn read_error(path: &Path, error: impl Display) -> CommandError {
    CommandError::local("reading the backup", format!("{}: {error}", path.display()))
}
