//! Layout of `state.redb`.
//!
//! The file has one redb table for each table of the state, one for the pin sets, and one for the
//! position. Names and keys are stored on disk and must not change.

use std::path::Path;

use ipfs_cluster_protocol::{
    codec::DecodeError,
    id::Rev,
    state::{
        ROW_FORMAT,
        tx::{PinSet, StoreError, Table},
    },
    time::Timestamp,
};
use ipfs_cluster_runtime::database::{check_checksum, with_checksum};
use redb::{ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};

use super::{
    database::open_table,
    error::{StorageError, damaged, redb_error},
};

/// Table of binary keys and of values with a checksum.
pub(super) type RawTable = TableDefinition<'static, &'static [u8], &'static [u8]>;

/// Tables of the state, in the order of [`Table`].
pub(super) const TABLES: [(Table, RawTable); Table::ALL.len()] = {
    let mut tables = [(Table::System, PIN_SETS_TABLE); Table::ALL.len()];
    let mut number = 0;
    while number < tables.len() {
        let table = Table::ALL[number];
        tables[number] = (table, TableDefinition::new(table.name()));
        number += 1;
    }
    tables
};

/// Segments of the pin sets, see [`set_key`].
pub(super) const PIN_SETS_TABLE: RawTable = TableDefinition::new("sets");
/// Table with the position of the state, and the state of the search index.
pub(super) const FILE_INFO_TABLE: RawTable = TableDefinition::new("file");
/// Key of the encoded [`Position`].
pub(super) const POSITION_KEY: &[u8] = b"position";
/// Maximum encoded size of the position in bytes. Includes the Raft membership.
pub(super) const POSITION_BYTES_MAX: usize = 64 * 1024;

/// Term and index of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPos {
    /// Term of the leader that created the entry.
    pub term: u64,
    /// Index of the entry in the log.
    pub index: u64,
}

/// Position of a state in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Last applied entry.
    pub log: Option<LogPos>,
    /// Last applied membership, encoded by the consensus. Empty before the first one.
    #[serde(with = "serde_bytes")]
    pub membership: Vec<u8>,
    /// Last applied command.
    pub rev: Rev,
    /// Log time of the last entry with commands.
    pub log_time: Timestamp,
    /// Earlier versions store none.
    #[doc(hidden)]
    #[serde(default)]
    pub landmarks: super::Landmarks,
}

/// Reads the position of a state file. Returns the default in a new file.
pub(super) fn read_position(txn: &ReadTransaction, path: &Path) -> Result<Position, StoreError> {
    let Some(table) = open_table(txn, FILE_INFO_TABLE, path)? else {
        return Ok(Position::default());
    };
    let Some(row) = table.get(POSITION_KEY).map_err(redb_error(path))? else {
        return Ok(Position::default());
    };
    let bytes = check_checksum(POSITION_KEY, row.value())
        .ok_or_else(|| damaged(path, "invalid checksum of the position"))?;
    ROW_FORMAT
        .decode(bytes, POSITION_BYTES_MAX)
        .map_err(|e| match e {
            DecodeError::UnsupportedFormat { found, supported } => {
                let error = StorageError::UnsupportedFormat {
                    path: path.to_path_buf(),
                    found: found.into(),
                    supported: supported.into(),
                };
                StoreError(error.to_string())
            }
            e => damaged(path, e),
        })
}

/// Writes the position of a state file.
pub(super) fn write_position(
    txn: &WriteTransaction,
    position: &Position,
) -> Result<(), redb::Error> {
    let row = with_checksum(POSITION_KEY, &ROW_FORMAT.encode(position));
    txn.open_table(FILE_INFO_TABLE)?
        .insert(POSITION_KEY, row.as_slice())?;
    Ok(())
}

/// Length of the set key in a key of [`PIN_SETS_TABLE`].
const SET_PREFIX_BYTES: usize = 5;

/// Returns the key of a segment: the key of the set and the big-endian segment number.
pub(super) fn set_key(set: PinSet, segment: u64) -> Vec<u8> {
    let mut key = set.key().to_vec();
    key.extend_from_slice(&segment.to_be_bytes());
    key
}

/// Returns the segment number in a key of [`PIN_SETS_TABLE`].
pub(super) fn segment_of(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(
        key.get(SET_PREFIX_BYTES..)?.try_into().ok()?,
    ))
}

/// Encodes a segment as format byte and roaring's portable format.
pub(super) fn encode_segment(segment: &RoaringBitmap) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + segment.serialized_size());
    out.push(ROW_FORMAT.0);
    segment
        .serialize_into(&mut out)
        .expect("writing to memory does not fail");
    out
}

/// Decodes the result of [`encode_segment`]. The caller has verified the row's checksum.
pub(super) fn decode_segment(bytes: &[u8]) -> Result<RoaringBitmap, String> {
    match bytes.split_first() {
        Some((&format, body)) if format == ROW_FORMAT.0 => {
            RoaringBitmap::deserialize_from(body).map_err(|e| e.to_string())
        }
        Some((format, _)) => Err(format!("unknown format {format} of a pin set")),
        None => Err("empty segment of a pin set".into()),
    }
}
