//! File of sorted rows for the embedded IPFS node.
//!
//! Keys and values are bytes. Each write is durable when it returns. An error of the kind
//! `InvalidData` means that the file is damaged.

use std::{
    convert::identity,
    fmt,
    io::{self, ErrorKind},
    ops::Bound::{Excluded, Unbounded},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::RwLock;
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, ReadableTableMetadata,
    TableDefinition, TableError,
};

use super::{catch_panic, check_checksum, open_file, with_checksum};
use crate::env::Disk;

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
/// Maximum size of a file that is verified completely when it is opened.
const VERIFIED_BYTES_MAX: u64 = 4 << 20;

/// Row of a file: key and value.
pub type FileRow = (Vec<u8>, Vec<u8>);

/// Open file. All methods block.
pub struct RowFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    cache_bytes: usize,
    database: RwLock<DatabaseState>,
}

impl fmt::Debug for RowFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RowFile").field(&self.path).finish()
    }
}

enum DatabaseState {
    Open(Database),
    /// A write failed. The next access opens the file again, because redb rejects it otherwise.
    Failed,
    Closed,
}

impl RowFile {
    /// Opens or creates a file. `cache_bytes` is the maximum size of its page cache.
    pub fn open(disk: Arc<dyn Disk>, path: PathBuf, cache_bytes: usize) -> io::Result<Self> {
        let database = open(&*disk, &path, cache_bytes)?;
        Ok(Self {
            disk,
            path,
            cache_bytes,
            database: RwLock::new(DatabaseState::Open(database)),
        })
    }

    /// Returns the values of some keys.
    pub fn get<K: AsRef<[u8]>>(&self, keys: &[K]) -> io::Result<Vec<Option<Vec<u8>>>> {
        self.read(|txn| {
            let table = match txn.open_table(TABLE) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(vec![None; keys.len()]),
                table => table.map_err(redb_error)?,
            };
            let get = |key: &K| {
                let key = key.as_ref();
                let row = table.get(key).map_err(redb_error)?;
                row.map(|row| value(key, row.value())).transpose()
            };
            keys.iter().map(get).collect()
        })
    }

    /// Returns up to `limit` rows after a key, in the order of the keys.
    pub fn page(&self, after: Option<&[u8]>, limit: usize) -> io::Result<Vec<FileRow>> {
        self.read(|txn| {
            let table = match txn.open_table(TABLE) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(vec![]),
                table => table.map_err(redb_error)?,
            };
            let start = after.map_or(Unbounded, Excluded);
            let rows = table.range((start, Unbounded));
            let rows = rows.map_err(redb_error)?.take(limit);
            let rows = rows.map(|row| {
                let (key, row) = row.map_err(redb_error)?;
                let key = key.value().to_vec();
                let value = value(&key, row.value())?;
                Ok((key, value))
            });
            rows.collect()
        })
    }

    /// Returns the number of rows.
    #[expect(clippy::len_without_is_empty, reason = "callers need the number")]
    pub fn len(&self) -> io::Result<u64> {
        self.read(|txn| match txn.open_table(TABLE) {
            Err(TableError::TableDoesNotExist(_)) => Ok(0),
            table => table.map_err(redb_error)?.len().map_err(redb_error),
        })
    }

    /// Sets or removes rows in one transaction. Sorted keys are faster.
    pub fn write<'a>(
        &self,
        changes: impl Iterator<Item = (&'a [u8], Option<Vec<u8>>)>,
    ) -> io::Result<()> {
        let written = self.access(|database| {
            let mut txn = database.begin_write().map_err(redb_error)?;
            txn.set_durability(Durability::Immediate)
                .map_err(io::Error::other)?;
            // Without this setting, the next start after a crash would read the whole file.
            txn.set_quick_repair(true);
            let mut table = txn.open_table(TABLE).map_err(redb_error)?;
            for (key, value) in changes {
                match value {
                    Some(value) => table.insert(key, with_checksum(key, &value).as_slice()),
                    None => table.remove(key),
                }
                .map_err(redb_error)?;
            }
            drop(table);
            txn.commit().map_err(redb_error)
        });
        if written.is_err() {
            self.replace_state(DatabaseState::Failed);
        }
        written
    }

    /// Closes the file. Later accesses fail with `NotConnected`.
    pub fn close(&self) {
        self.replace_state(DatabaseState::Closed);
    }

    fn replace_state(&self, state: DatabaseState) {
        let mut current = self.database.write();
        let previous = std::mem::replace(&mut *current, state);
        let _ = catch_panic(|| drop(previous));
    }

    fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> io::Result<T>) -> io::Result<T> {
        self.access(|database| read(&database.begin_read().map_err(redb_error)?))
    }

    fn access<T>(&self, access: impl FnOnce(&Database) -> io::Result<T>) -> io::Result<T> {
        if matches!(*self.database.read(), DatabaseState::Failed) {
            let mut state = self.database.write();
            if matches!(*state, DatabaseState::Failed) {
                let database = open(&*self.disk, &self.path, self.cache_bytes)?;
                *state = DatabaseState::Open(database);
            }
        }
        match &*self.database.read() {
            DatabaseState::Open(database) => caught(|| access(database)),
            DatabaseState::Failed => Err(failed_earlier()),
            DatabaseState::Closed => Err(ErrorKind::NotConnected.into()),
        }
    }
}

fn open(disk: &dyn Disk, path: &Path, cache_bytes: usize) -> io::Result<Database> {
    open_file(disk, path, identity, |file, len| {
        caught(|| {
            let mut builder = Database::builder();
            builder
                .set_cache_size(cache_bytes)
                .set_check_integrity_on_open(len > 0 && len <= VERIFIED_BYTES_MAX);
            builder.create_with_backend(file).map_err(redb_error)
        })
    })
}

fn caught<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_panic(work).unwrap_or_else(|what| Err(damaged(what)))
}

fn failed_earlier() -> io::Error {
    io::Error::other("closed after an earlier disk failure")
}

fn damaged(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

fn value(key: &[u8], row: &[u8]) -> io::Result<Vec<u8>> {
    let value = check_checksum(key, row);
    Ok(value.ok_or_else(|| damaged("invalid checksum"))?.to_vec())
}

fn redb_error(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        redb::Error::PreviousIo => failed_earlier(),
        error => damaged(error),
    }
}
