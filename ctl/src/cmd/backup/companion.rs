//! Files next to a backup. They are separate, because Go IPFS Cluster reads the file of the pins.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_ctl::files::partial_file::{replace_file, with_suffix};
use ipfs_cluster_protocol::api::input::decode_file;
use serde::{Serialize, de::DeserializeOwned};

use super::{is_stream, open_stream, target};
use crate::{cmd::read_input, exit::CommandError};

/// Maximum size of a file in bytes.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Kind of a file.
pub(super) struct Companion {
    /// Items in the plural.
    pub(super) items: &'static str,
    /// Flag with the path, and extension of the default path.
    pub(super) name: &'static str,
    /// Actions for errors: reading and writing.
    pub(super) actions: [&'static str; 2],
}

/// Returns no items if an older peer lacks the endpoint.
pub(super) fn or_default<T: Default>(response: Result<T, Error>) -> Result<T, Error> {
    match response {
        Err(Error::Api { code: 404, .. }) => Ok(T::default()),
        response => response,
    }
}

pub(super) fn json(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).unwrap_or_default() + "\n"
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    if path == Path::new("-") {
        return io::stdout().write_all(text.as_bytes());
    }
    if is_stream(path) {
        return open_stream(path)?.write_all(text.as_bytes());
    }
    replace_file(&target(path), text.as_bytes())
}

impl Companion {
    /// Returns the path in the flag, or the one next to the pins.
    pub(super) fn path(&self, flag: Option<&Path>, pins: &Path) -> PathBuf {
        flag.map_or_else(
            || with_suffix(pins, &format!(".{}", self.name)),
            Path::to_owned,
        )
    }

    /// Returns the file to restore. The backup of a cluster without such items has none.
    pub(super) fn existing(&self, flag: Option<&Path>, pins: &Path) -> Option<PathBuf> {
        Some(self.path(flag, pins)).filter(|path| flag.is_some() || path.exists())
    }

    pub(super) fn invalid(&self, path: &Path, cause: impl std::fmt::Display) -> CommandError {
        CommandError::local(self.actions[0], format!("{}: {cause}", path.display()))
    }

    pub(super) fn read_json<T: DeserializeOwned>(&self, path: &Path) -> Result<T, CommandError> {
        let file = read_input(self.actions[0], path, FILE_BYTES_MAX)?;
        serde_json::from_slice(&decode_file(&file)).map_err(|e| self.invalid(path, e))
    }

    /// Writes `count` items to the path in the flag, or next to the pins.
    pub(super) fn write(
        &self,
        flag: Option<&Path>,
        pins: &Path,
        count: usize,
        text: &str,
    ) -> Result<(), CommandError> {
        let (items, path) = (self.items, self.path(flag, pins));
        match flag {
            None if count == 0 && !path.exists() => Ok(()),
            None if is_stream(pins) => {
                let flag = self.name;
                eprintln!("warning: the backup lacks {count} {items}; add --{flag} FILE");
                Ok(())
            }
            _ => self.write_to(&path, count, text),
        }
    }

    pub(super) fn write_to(
        &self,
        path: &Path,
        count: usize,
        text: &str,
    ) -> Result<(), CommandError> {
        let (items, name) = (self.items, path.display());
        let failed = |e| CommandError::local(self.actions[1], format!("{name}: {e}"));
        write(path, text).map_err(failed)?;
        eprintln!("{count} {items} written to {name}.");
        Ok(())
    }
}
