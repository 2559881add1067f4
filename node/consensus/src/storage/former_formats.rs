//! Converts the data directories of version 0.1.0, which have format 1, and of version 0.2.0, which
//! have format 2 and differ only in the log.
//!
//! The conversion writes new files next to the old ones. Then the caller changes the format in
//! `meta.json`, and [`rename_files`] puts the new files in place. After a crash, the next start
//! repeats the conversion or completes the renames. The old files stay until the peer is ready.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use ipfs_cluster_protocol::{
    codec::DecodeError,
    id::Rev,
    limits::OWNED_PINS_BYTES_MAX,
    state::{
        ROW_FORMAT,
        format1::{self, Converter},
        tx::StoreError,
    },
    time::Timestamp,
};
use ipfs_cluster_runtime::{
    database::{check_checksum, with_checksum},
    env::{Disk, OpenMode},
};
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, ReadableTableMetadata,
};
use serde::Deserialize;

use super::{
    data_dir::{DataDir, META_FILE, META_FILE_BYTES_MAX},
    database::{DatabaseOptions, open_database, open_table},
    error::{StorageError, catch_redb_panic, damaged, redb_error},
    raft_log::{convert_log, copy_log},
    tables::{
        FILE_INFO_TABLE, LogPos, PIN_SETS_TABLE, POSITION_BYTES_MAX, POSITION_KEY, Position,
        RawTable, TABLES, write_position,
    },
};

/// Format of version 0.1.0.
const FORMAT_1: u32 = 1;
/// Log file of both formats.
const FORMER_LOG: &str = "raft.redb";
/// Name of the file with the owned pins.
pub(super) const OWNED_PINS: &str = "ledger";
/// Suffix of new files before they replace the old ones.
const NEW: &str = "converted";
/// Suffix of old files with the name of a new one.
const OLD: &str = "format-1";
/// Files and directories that this conversion and that of version 0.2.0 create.
const FILES: [&str; 3] = [FORMER_LOG, DataDir::RAFT_LOG, DataDir::STATE];

/// Maximum size of the page cache.
const CACHE_BYTES: usize = 64 << 20;
/// Size of the rows in one commit in bytes.
const BATCH_BYTES: usize = 8 << 20;
/// Interval of the log messages about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Position of a state in format 1.
#[derive(Deserialize)]
struct OldPosition {
    log: Option<LogPos>,
    #[serde(with = "serde_bytes")]
    membership: Vec<u8>,
    rev: Rev,
    at: Timestamp,
}

fn with_suffix(dir: &Path, name: &str, suffix: &str) -> PathBuf {
    dir.join(format!("{name}.{suffix}"))
}

/// Writes the converted files of a data directory with this format. Does not change the old ones.
pub(super) fn convert_files(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    format: u32,
) -> Result<(), StorageError> {
    let (new_log, new_state) = (
        with_suffix(dir, DataDir::RAFT_LOG, NEW),
        with_suffix(dir, DataDir::STATE, NEW),
    );
    if disk.exists(&new_log) {
        let removed = disk.remove_dir_all(&new_log);
        removed.map_err(StorageError::io(&new_log))?;
    }
    let (log, state) = (dir.join(FORMER_LOG), dir.join(DataDir::STATE));
    if format != FORMAT_1 {
        // Version 0.2.0 may have ended during its own conversion.
        rename_files(&**disk, dir)?;
        if disk.exists(&log) {
            check_space(&**disk, dir, &[&log])?;
            copy_log(disk, &log, &new_log)?;
        }
        return Ok(());
    }
    if disk.exists(&new_state) {
        let removed = disk.remove_file(&new_state);
        removed.map_err(StorageError::io(&new_state))?;
    }
    let bytes = check_space(&**disk, dir, &[&log, &state])?;
    tracing::info!(path = %dir.display(), bytes, "converting data of version 0.1.0");
    let mut converter = Converter::default();
    let mut applied = None;
    if disk.exists(&state) {
        applied = convert_state(&**disk, &state, &new_state, &mut converter)?.log;
    }
    if disk.exists(&log) {
        convert_log(disk, &log, &new_log, applied, &mut converter)?;
    }
    let (owned_pins, meta) = (dir.join(OWNED_PINS), dir.join(META_FILE));
    if disk.exists(&owned_pins) {
        let copy = dir.join(DataDir::OWNED_PINS);
        copy_file(&**disk, &owned_pins, &copy, OWNED_PINS_BYTES_MAX)?;
    }
    let old_meta = with_suffix(dir, META_FILE, OLD);
    copy_file(&**disk, &meta, &old_meta, META_FILE_BYTES_MAX)
}

fn copy_file(disk: &dyn Disk, from: &Path, to: &Path, max: u64) -> Result<(), StorageError> {
    let bytes = disk.read(from, max).map_err(StorageError::io(from))?;
    disk.write_atomic(to, &bytes).map_err(StorageError::io(to))
}

/// Checks that the disk has space for a second copy of the files. Returns their size.
fn check_space(disk: &dyn Disk, dir: &Path, files: &[&Path]) -> Result<u64, StorageError> {
    let mut bytes = 0;
    for path in files.iter().filter(|path| disk.exists(path)) {
        let file = disk.open(path, OpenMode::Read);
        let len = file.and_then(|file| file.len());
        bytes += len.map_err(StorageError::io(path))?;
    }
    let needed = bytes + bytes / 4;
    let free = disk.free_space(dir).map_err(StorageError::io(dir))?;
    if free < needed {
        let text = format!(
            "cannot convert {} of an earlier version: {free} bytes are free, {needed} are needed; free space \
             and start the peer again",
            dir.display()
        );
        return Err(StoreError(text).into());
    }
    Ok(bytes)
}

/// Replaces the old files by the converted ones, and keeps the old ones under another name. Completes
/// the renames after a crash.
pub(super) fn rename_files(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    for name in FILES {
        let (new, current) = (with_suffix(dir, name, NEW), dir.join(name));
        if !disk.exists(&new) {
            continue;
        }
        let renamed = || {
            if disk.exists(&current) {
                disk.rename(&current, &with_suffix(dir, name, OLD))?;
            }
            disk.rename(&new, &current)?;
            disk.sync_dir(dir)
        };
        renamed().map_err(StorageError::io(&current))?;
    }
    Ok(())
}

/// Deletes the old files after the peer has become ready with the converted ones.
pub(super) fn delete_old_files(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let old = [FORMER_LOG, DataDir::STATE, META_FILE].map(|name| with_suffix(dir, name, OLD));
    let old = old
        .into_iter()
        .chain([dir.join(FORMER_LOG), dir.join(OWNED_PINS)]);
    let old: Vec<PathBuf> = old.filter(|path| disk.exists(path)).collect();
    for path in &old {
        disk.remove_file(path).map_err(StorageError::io(path))?;
    }
    if !old.is_empty() {
        tracing::info!(path = %dir.display(), "deleted old data of an earlier version");
    }
    Ok(())
}

/// Converts the state file `from` into the new file `to`. Returns the position of the state.
fn convert_state(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    converter: &mut Converter,
) -> Result<Position, StorageError> {
    let open = |path: &Path| {
        let options = DatabaseOptions {
            path: path.to_owned(),
            cache_bytes: CACHE_BYTES,
            verify_bytes_max: 0,
        };
        open_database(disk, &options)
    };
    let (source, target) = (open(from)?, open(to)?);
    let converted = catch_redb_panic(from, move || {
        let txn = source.begin_read().map_err(redb_error(from))?;
        let position = read_position(&txn, from)?;
        let mut copy = StateCopy {
            progress: Progress::new(&txn, from)?,
            txn,
            from,
            target: &target,
            to,
        };
        for (table, rows) in TABLES {
            copy.copy_table(rows, |key, value| converter.convert_row(table, key, value))?;
        }
        copy.copy_table(PIN_SETS_TABLE, |_, value| {
            format1::replace_format(value, ROW_FORMAT)
        })?;
        let mut txn = target.begin_write().map_err(redb_error(to))?;
        txn.set_quick_repair(true);
        write_position(&txn, &position).map_err(redb_error(to))?;
        txn.commit().map_err(redb_error(to))?;
        Ok(position)
    });
    Ok(converted?)
}

fn read_position(txn: &ReadTransaction, path: &Path) -> Result<Position, StoreError> {
    let Some(table) = open_table(txn, FILE_INFO_TABLE, path)? else {
        return Ok(Position::default());
    };
    let Some(row) = table.get(POSITION_KEY).map_err(redb_error(path))? else {
        return Ok(Position::default());
    };
    let invalid = || damaged(path, "invalid checksum of the position");
    let value = check_checksum(POSITION_KEY, row.value()).ok_or_else(invalid)?;
    let old: OldPosition = format1::FORMAT
        .decode(value, POSITION_BYTES_MAX)
        .map_err(|e| damaged(path, e))?;
    let membership = match old.membership.is_empty() {
        true => Ok(Vec::new()),
        false => format1::replace_format(&old.membership, ROW_FORMAT),
    };
    Ok(Position {
        log: old.log,
        membership: membership.map_err(|e| damaged(path, e))?,
        rev: old.rev,
        log_time: old.at,
        ..Position::default()
    })
}

/// Copies the rows of a state file.
struct StateCopy<'a> {
    txn: ReadTransaction,
    from: &'a Path,
    target: &'a Database,
    to: &'a Path,
    progress: Progress,
}

impl StateCopy<'_> {
    fn copy_table(
        &mut self,
        name: RawTable,
        mut convert: impl FnMut(&[u8], &[u8]) -> Result<Vec<u8>, DecodeError>,
    ) -> Result<(), StoreError> {
        let Some(table) = open_table(&self.txn, name, self.from)? else {
            return Ok(());
        };
        let rows = table.range(..).map_err(redb_error(self.from))?;
        let mut rows = rows.peekable();
        while rows.peek().is_some() {
            let mut txn = self.target.begin_write().map_err(redb_error(self.to))?;
            // The last commit syncs all previous ones.
            txn.set_durability(Durability::None)
                .map_err(|e| StoreError(e.to_string()))?;
            {
                let mut stored = txn.open_table(name).map_err(redb_error(self.to))?;
                let mut bytes = 0;
                while bytes < BATCH_BYTES
                    && let Some(row) = rows.next()
                {
                    let (key, value) = row.map_err(redb_error(self.from))?;
                    let key = key.value();
                    let invalid = || damaged(self.from, "invalid checksum of a row");
                    let value = check_checksum(key, value.value()).ok_or_else(invalid)?;
                    let value = convert(key, value).map_err(|e| damaged(self.from, e))?;
                    let row = with_checksum(key, &value);
                    bytes += key.len() + row.len();
                    stored
                        .insert(key, row.as_slice())
                        .map_err(redb_error(self.to))?;
                    self.progress.add_row();
                }
            }
            txn.commit().map_err(redb_error(self.to))?;
        }
        Ok(())
    }
}

/// Logs the progress of the conversion.
struct Progress {
    rows: u64,
    total: u64,
    next_message: Instant,
}

impl Progress {
    fn new(txn: &ReadTransaction, path: &Path) -> Result<Self, StoreError> {
        let mut total = 0;
        for table in TABLES
            .map(|(_, rows)| rows)
            .into_iter()
            .chain([PIN_SETS_TABLE])
        {
            if let Some(table) = open_table(txn, table, path)? {
                total += table.len().map_err(redb_error(path))?;
            }
        }
        Ok(Self {
            rows: 0,
            total,
            next_message: Instant::now() + PROGRESS_INTERVAL,
        })
    }

    fn add_row(&mut self) {
        self.rows += 1;
        if self.rows.is_multiple_of(4096) && Instant::now() >= self.next_message {
            self.next_message += PROGRESS_INTERVAL;
            let percent = self.rows.saturating_mul(100) / self.total.max(1);
            tracing::info!(
                rows = self.rows,
                percent,
                "converting data of version 0.1.0"
            );
        }
    }
}
