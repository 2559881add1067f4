//! Converts the log files of versions 0.1.0 and 0.2.0, which were redb databases.

use std::{collections::BTreeMap, fmt::Display, path::Path, sync::Arc};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    codec::{DecodeError, Format},
    command::ENTRY_FORMAT,
    state::{
        format1::{self, Converter},
        tx::StoreError,
    },
};
use ipfs_cluster_runtime::{database::check_checksum, env::Disk};
use redb::{Database, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition};

use super::{
    LOG_METADATA_FORMAT, LogChange, LogRecord, MetadataKey, files::LogFiles, purged_index,
};
use crate::storage::{
    database::{DatabaseOptions, open_database, open_table},
    error::{StorageError, catch_redb_panic, damaged, redb_error},
    tables::LogPos,
};

/// Entries by index. A row consists of format, kind, big-endian term and body.
const ENTRIES_TABLE: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("log");
/// Metadata by name.
const METADATA_TABLE: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("slots");
const METADATA_NAMES: [(&str, MetadataKey); 6] = [
    ("vote", MetadataKey::Vote),
    ("committed", MetadataKey::Committed),
    ("purged", MetadataKey::Purged),
    ("identity", MetadataKey::Identity),
    ("boot", MetadataKey::Boot),
    ("heard_epoch", MetadataKey::HighestKnownEpoch),
];
/// Format of the rows in version 0.2.0.
const FORMAT_2: Format = Format(2);
/// Size of format, kind and term.
const ROW_HEADER_BYTES: usize = 10;

// Values of `LogRecord::kind` in format 1.
const BLANK: u8 = 0;
const COMMANDS: u8 = 1;

/// Size of the entries in one commit in bytes.
const BATCH_BYTES: usize = 8 << 20;
/// Maximum size of the page cache.
const CACHE_BYTES: usize = 4 << 20;

/// Copies the log of version 0.2.0 from the file `from` to the new directory `to`.
pub(in crate::storage) fn copy_log(
    disk: &Arc<dyn Disk>,
    from: &Path,
    to: &Path,
) -> Result<(), StorageError> {
    convert(disk, from, to, |old, new| {
        let metadata = old.metadata()?;
        let first = first_entry(&metadata);
        old.copy_entries(FORMAT_2, first, new, |record| Ok(record.body.to_vec()))?;
        Ok(metadata)
    })
}

/// Converts the log of version 0.1.0 in the file `from` into the new directory `to`. The state
/// contains the entries up to `applied`, and `converter` has converted the state.
pub(in crate::storage) fn convert_log(
    disk: &Arc<dyn Disk>,
    from: &Path,
    to: &Path,
    applied: Option<LogPos>,
    converter: &mut Converter,
) -> Result<(), StorageError> {
    convert(disk, from, to, |old, new| {
        let mut metadata = old.metadata()?;
        for key in [MetadataKey::Vote, MetadataKey::Identity] {
            if let Some(value) = metadata.get_mut(&key) {
                let converted = format1::replace_format(value, LOG_METADATA_FORMAT);
                *value = Bytes::from(converted.map_err(|e| old.invalid(format!("{key:?}"), e))?);
            }
        }
        let mut first = first_entry(&metadata);
        if let Some(last) = old.last_member_change(first, applied)? {
            first = last.index.saturating_add(1);
            metadata.insert(MetadataKey::Purged, encode_log_id(last));
        }
        old.copy_entries(format1::FORMAT, first, new, |record| match record.kind {
            BLANK => Ok(Vec::new()),
            COMMANDS => converter.convert_entry(&record.body),
            _ => format1::replace_format(&record.body, ENTRY_FORMAT),
        })?;
        Ok(metadata)
    })
}

/// Opens both logs, calls `copy` and stores the metadata that it returns.
fn convert(
    disk: &Arc<dyn Disk>,
    from: &Path,
    to: &Path,
    copy: impl FnOnce(&OldLog<'_>, &LogFiles) -> Result<BTreeMap<MetadataKey, Bytes>, StoreError>,
) -> Result<(), StorageError> {
    let options = DatabaseOptions {
        path: from.to_owned(),
        cache_bytes: CACHE_BYTES,
        verify_bytes_max: 0,
    };
    let database: Database = open_database(&**disk, &options)?;
    let (new, ..) = LogFiles::open(disk.clone(), to.to_owned())?;
    let converted = catch_redb_panic(from, || {
        let old = OldLog {
            txn: database.begin_read().map_err(redb_error(from))?,
            path: from,
        };
        let metadata = copy(&old, &new)?;
        let set = |(key, value)| LogChange::Set(key, value);
        new.commit(metadata.into_iter().map(set).collect(), None)
    });
    new.close();
    Ok(converted?)
}

/// Returns the index of the first entry that was not purged.
fn first_entry(metadata: &BTreeMap<MetadataKey, Bytes>) -> u64 {
    let purged = metadata.get(&MetadataKey::Purged);
    purged_index(purged.map(|id| &id[..])).map_or(0, |index| index.saturating_add(1))
}

/// Open log file of an earlier version.
struct OldLog<'a> {
    txn: ReadTransaction,
    path: &'a Path,
}

impl OldLog<'_> {
    fn metadata(&self) -> Result<BTreeMap<MetadataKey, Bytes>, StoreError> {
        let mut found = BTreeMap::new();
        let Some(table) = open_table(&self.txn, METADATA_TABLE, self.path)? else {
            return Ok(found);
        };
        for (name, key) in METADATA_NAMES {
            if let Some(stored) = table.get(name).map_err(redb_error(self.path))? {
                let value = check_checksum(name.as_bytes(), stored.value());
                let value = value.ok_or_else(|| self.invalid(name, "wrong checksum"))?;
                found.insert(key, Bytes::copy_from_slice(value));
            }
        }
        Ok(found)
    }

    /// Returns the last entry up to `applied` that may have changed the members.
    fn last_member_change(
        &self,
        first: u64,
        applied: Option<LogPos>,
    ) -> Result<Option<LogPos>, StoreError> {
        let applied = applied.map_or(0, |applied| applied.index);
        let mut last = None;
        for record in self.entries(format1::FORMAT, first)? {
            let LogRecord {
                index,
                term,
                kind,
                body,
            } = record?;
            if index > applied {
                break;
            }
            let changes = kind == COMMANDS
                && Converter::changes_members(&body).map_err(|e| self.invalid(index, e))?;
            if changes {
                last = Some(LogPos { term, index });
            }
        }
        Ok(last)
    }

    /// Copies the entries from `first` on with converted bodies.
    fn copy_entries(
        &self,
        format: Format,
        first: u64,
        log: &LogFiles,
        mut convert: impl FnMut(&LogRecord) -> Result<Vec<u8>, DecodeError>,
    ) -> Result<(), StoreError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut next = None;
        for record in self.entries(format, first)? {
            let record = record?;
            if next.is_some_and(|next| next != record.index) {
                let missing = format!("entries before {} are missing", record.index);
                return Err(damaged(self.path, missing));
            }
            next = Some(record.index + 1);
            let body = convert(&record).map_err(|e| self.invalid(record.index, e))?;
            bytes += body.len();
            let body = Bytes::from(body);
            batch.push(LogRecord { body, ..record });
            if bytes >= BATCH_BYTES {
                log.commit(vec![LogChange::Append(std::mem::take(&mut batch))], None)?;
                bytes = 0;
            }
        }
        log.commit(vec![LogChange::Append(batch)], None)
    }

    fn entries(
        &self,
        format: Format,
        first: u64,
    ) -> Result<impl Iterator<Item = Result<LogRecord, StoreError>>, StoreError> {
        let table = open_table(&self.txn, ENTRIES_TABLE, self.path)?;
        let rows = table.map(|table| table.range_owned(first..)).transpose();
        let rows = rows.map_err(redb_error(self.path))?;
        Ok(rows.into_iter().flatten().map(move |row| {
            let (index, stored) = row.map_err(redb_error(self.path))?;
            decode(format, index.value(), stored.value()).map_err(|e| damaged(self.path, e))
        }))
    }

    fn invalid(&self, what: impl Display, error: impl Display) -> StoreError {
        damaged(self.path, format!("cannot convert {what}: {error}"))
    }
}

/// Decodes the row of an entry in this format.
fn decode(expected: Format, index: u64, stored: &[u8]) -> Result<LogRecord, String> {
    let row = check_checksum(&index.to_be_bytes(), stored)
        .ok_or_else(|| format!("invalid checksum of entry {index}"))?;
    let (head, body) = row
        .split_at_checked(ROW_HEADER_BYTES)
        .ok_or_else(|| format!("entry {index} is incomplete"))?;
    let [format, kind, term @ ..] = head else {
        return Err(format!("entry {index} is incomplete"));
    };
    if *format != expected.0 {
        return Err(format!(
            "entry {index} has format {format}, which this version does not support"
        ));
    }
    let term = <[u8; 8]>::try_from(term).map_err(|e| e.to_string())?;
    Ok(LogRecord {
        index,
        term: u64::from_be_bytes(term),
        kind: *kind,
        body: Bytes::copy_from_slice(body),
    })
}

/// Encodes a log ID like `raft::wire::encode_log_id`.
fn encode_log_id(id: LogPos) -> Bytes {
    [id.index.to_be_bytes(), id.term.to_be_bytes()]
        .concat()
        .into()
}
