//! Transfer of the state to another peer.
//!
//! The sender reads all rows in one transaction and sends them in chunks. The receiver writes a new
//! file, and replaces its state file after it has verified the hash of all rows. Each chunk
//! contains the hash up to this chunk, so the receiver detects a fault immediately.
//!
//! After an interruption, the sender keeps its transaction and the receiver its file for a while.
//! The next transfer resumes at the position of the receiver if the sender still has the same
//! transaction. Otherwise, it starts again.

mod receive;
mod send;

use std::path::{Path, PathBuf};

use ipfs_cluster_runtime::env::Disk;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sha2::{Digest, Sha256};

use super::{
    error::StorageError,
    tables::{PIN_SETS_TABLE, Position, RawTable, TABLES},
};

pub(super) use self::{receive::PartialSnapshot, send::PausedTransfer};
pub(crate) use self::{receive::ReceivedSnapshot, send::SnapshotSource};

/// Message of a snapshot transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Chunk {
    /// First message.
    Start {
        /// Position of the state.
        position: Position,
    },
    /// Rows of one table in key order.
    Rows {
        /// Index into [`all_tables`].
        table: u8,
        /// Keys, and values with their checksums.
        rows: Vec<(ByteBuf, ByteBuf)>,
        /// Value of [`TransferProgress::hash`] after these rows.
        hash: ByteBuf,
    },
    /// Last message.
    End {
        /// Number of all rows.
        count: u64,
        /// Final value of [`TransferProgress::hash`].
        hash: ByteBuf,
    },
}

/// Progress of a transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransferProgress {
    /// Table of the last chunk.
    table: u8,
    /// Key of the last row. `None` before the first row.
    after: Option<ByteBuf>,
    /// Number of transferred rows.
    count: u64,
    /// SHA-256 over the previous hash and the rows of the last chunk. A row consists of the table,
    /// and of key and value with their lengths.
    hash: ByteBuf,
}

impl TransferProgress {
    fn start() -> Self {
        Self {
            table: 0,
            after: None,
            count: 0,
            hash: ByteBuf::from(Sha256::digest([]).to_vec()),
        }
    }

    /// Returns whether no row was transferred.
    pub(crate) fn is_start(&self) -> bool {
        self.count == 0
    }

    /// Returns the progress after further rows.
    fn after_rows(&self, table: u8, rows: &[(ByteBuf, ByteBuf)]) -> Self {
        let mut hash = Sha256::new();
        hash.update(&self.hash);
        for (key, value) in rows {
            hash.update([table]);
            hash.update((key.len() as u64).to_be_bytes());
            hash.update(key);
            hash.update((value.len() as u64).to_be_bytes());
            hash.update(value);
        }
        Self {
            table,
            after: rows.last().map(|(key, _)| key.clone()),
            count: self.count + rows.len() as u64,
            hash: ByteBuf::from(hash.finalize().to_vec()),
        }
    }
}

/// Number of tables before the pin sets in [`all_tables`]. Must not change, because peers with an
/// older version use the same numbers.
const TABLES_BEFORE_PIN_SETS: usize = 11;

/// Returns the tables of the state and the pin sets with their numbers in a transfer. Tables of
/// newer versions follow the pin sets.
fn all_tables() -> impl Iterator<Item = (u8, RawTable)> {
    let before = TABLES.iter().take(TABLES_BEFORE_PIN_SETS);
    let after = TABLES.iter().skip(TABLES_BEFORE_PIN_SETS);
    before
        .map(|(_, rows)| *rows)
        .chain([PIN_SETS_TABLE])
        .chain(after.map(|(_, rows)| *rows))
        .zip(0u8..)
        .map(|(rows, i)| (i, rows))
}

/// Returns the path of the file for an incoming snapshot.
fn partial_file_path(path: &Path) -> PathBuf {
    path.with_extension("redb.new")
}

/// Removes the file of an interrupted transfer.
pub(super) fn remove_leftovers(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    let path = partial_file_path(path);
    if disk.exists(&path) {
        disk.remove_file(&path).map_err(StorageError::io(&path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use redb::TableHandle;

    use super::*;

    #[test]
    fn table_numbers_match_older_versions() {
        let names: Vec<String> = all_tables().map(|(_, t)| t.name().to_owned()).collect();
        assert_eq!(names[0], "system");
        assert_eq!(
            names[10..16],
            ["requested", "sets", "token", "site", "ipns", "denied"]
        );
    }
}
