//! Reads files that fit into the memory, such as the records of a backup.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use ipfs_cluster_protocol::{
    api::{backup::RecordBackup, input::decode_file},
    units::format_size,
};
use sha2::{Digest, Sha256};

use super::{
    links::{SUFFIXES, place_of_backup},
    partial_file::with_suffix,
};

pub(crate) const RECORDS_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// Reads a file, or standard input for `-`.
pub fn read_file(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let input: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path)?),
    };
    let mut bytes = Vec::new();
    match input.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 <= bytes_max {
        true => Ok(bytes),
        false => Err(io::Error::other(format!(
            "larger than {}",
            format_size(bytes_max)
        ))),
    }
}

/// Returns the records in a file, and the hash of its bytes. Damage has the kind [`io::ErrorKind::InvalidData`].
pub fn read_records(path: &Path) -> io::Result<(RecordBackup, String)> {
    let text = read_file(path, RECORDS_BYTES_MAX)?;
    let backup = RecordBackup::parse(&decode_file(&text));
    let backup = backup.map_err(|damage| io::Error::new(io::ErrorKind::InvalidData, damage))?;
    Ok((backup, hex::encode(Sha256::digest(text))))
}

/// Returns the file of records that `backup` has written next to a list, if there is one.
#[must_use]
pub fn records_of(list: &Path) -> Option<PathBuf> {
    Some(with_suffix(&place_of_backup(list), SUFFIXES[0])).filter(|path| path.exists())
}
