//! Opens redb databases on a `Disk`. Their rows have the checksums of
//! [`ipfs_cluster_runtime::database`].

use std::path::{Path, PathBuf};

use ipfs_cluster_protocol::state::StoreError;
use ipfs_cluster_runtime::{database::open_file, env::Disk};
use redb::{Database, Key, ReadOnlyTable, ReadTransaction, TableDefinition, TableError, Value};

use super::error::{StorageError, catch_redb_panic, redb_error};

/// Options for opening a database file.
#[derive(Debug, Clone)]
pub(super) struct DatabaseOptions {
    pub(super) path: PathBuf,
    /// Maximum size of the page cache. Small files get a smaller cache.
    pub(super) cache_bytes: usize,
    /// Maximum size of a file that is verified completely when it is opened. Larger files rely on
    /// the checksums of their rows.
    pub(super) verify_bytes_max: u64,
}

/// Minimum size of the page cache, unless the options permit less.
const CACHE_BYTES_MIN: usize = 16 << 20;

/// Returns the cache size for a file. A quarter of the file is enough for the pages in frequent
/// use.
fn cache_bytes(len: u64, max: usize) -> usize {
    let quarter = usize::try_from(len / 4).unwrap_or(usize::MAX);
    quarter.clamp(CACHE_BYTES_MIN.min(max), max)
}

/// Opens or creates a database. Blocks, so call it in the file's executor.
pub(super) fn open_database(
    disk: &dyn Disk,
    file: &DatabaseOptions,
) -> Result<Database, StorageError> {
    let path = &file.path;
    let disk_error = |e| StorageError::io(path)(e);
    open_file(disk, path, disk_error, |backend, len| {
        catch_redb_panic(path, || {
            let mut builder = Database::builder();
            builder
                .set_cache_size(cache_bytes(len, file.cache_bytes))
                .set_check_integrity_on_open(len > 0 && len <= file.verify_bytes_max);
            let opened = builder.create_with_backend(backend);
            opened.map_err(redb_error(path))
        })
        .map_err(StorageError::from)
    })
}

/// Opens a table for reading. Returns `None` if the table has never had a row.
pub(super) fn open_table<K: Key + 'static, V: Value + 'static>(
    txn: &ReadTransaction,
    table: TableDefinition<'_, K, V>,
    path: &Path,
) -> Result<Option<ReadOnlyTable<K, V>>, StoreError> {
    match txn.open_table(table) {
        Ok(table) => Ok(Some(table)),
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        Err(e) => Err(redb_error(path)(e)),
    }
}
