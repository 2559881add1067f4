//! Writes the overlay to the state file, in large sorted batches.
//!
//! Most commits are not synced, because the log can restore them. The flusher syncs the file at
//! least every 5 s or 64 MiB. A restart therefore applies few entries again, and the log can be
//! purged.

use std::{sync::Arc, time::Duration};

use ipfs_cluster_protocol::state::tx::{StoreError, Table};
use ipfs_cluster_runtime::database::with_checksum;
use redb::{Database, Durability};
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout_at},
};
use tracing::{error, warn};

use super::{
    error::{ReadError, catch_redb_panic, redb_error},
    overlay::Layer,
    search,
    state_store::StoreState,
    tables::{PIN_SETS_TABLE, Position, TABLES, encode_segment, set_key, write_position},
};

/// Maximum delay before a change is written to the file.
const FLUSH_DELAY_MAX: Duration = Duration::from_secs(1);
/// Maximum delay before a written change is synced.
const SYNC_DELAY_MAX: Duration = Duration::from_secs(5);

/// Durability of a flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FlushMode {
    /// A crash can lose the changes in the file. The log still contains them.
    Unsynced,
    /// The changes survive a crash.
    Synced,
}

/// Task of the flusher. Dropping the value stops the task.
#[derive(Debug)]
pub(super) struct Flusher(JoinHandle<()>);

impl Drop for Flusher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Flusher {
    /// Stops the task. Later changes stay in memory until an explicit sync.
    pub(super) fn stop(&self) {
        self.0.abort();
    }

    pub(super) fn start(shared: Arc<StoreState>) -> Self {
        Self(tokio::spawn(async move {
            let index = async {
                if let ReadError::Store(error) = search::run_index(&shared).await {
                    warn!(%error, "failed to build search index; searches read all pins");
                }
            };
            let flush = async {
                if let Err(e) = flush_loop(&shared).await {
                    error!(error = %e, "failed to write state file");
                    shared.publish_flush_status(Some(StoreError(e.to_string())));
                }
            };
            tokio::join!(index, flush);
        }))
    }
}

async fn flush_loop(shared: &Arc<StoreState>) -> Result<(), ReadError> {
    let mut unsynced: usize = 0;
    // Deadline for syncing the unsynced changes in the file.
    let mut sync_at: Option<Instant> = None;
    loop {
        let mut bytes = wait_for_change(shared, sync_at).await;
        if bytes > 0 && bytes < shared.options.flush_bytes {
            wait_for_batch(shared, Instant::now() + FLUSH_DELAY_MAX).await;
            bytes = shared.flush_status.borrow().bytes;
        }
        let due = sync_at.is_some_and(|at| at <= Instant::now());
        let mode = if due || unsynced + bytes >= shared.options.sync_bytes {
            FlushMode::Synced
        } else {
            FlushMode::Unsynced
        };
        let flushed = flush_now(shared, mode).await?;
        match mode {
            FlushMode::Synced => (unsynced, sync_at) = (0, None),
            FlushMode::Unsynced if flushed > 0 => {
                unsynced += flushed;
                sync_at.get_or_insert(Instant::now() + SYNC_DELAY_MAX);
            }
            FlushMode::Unsynced => {}
        }
    }
}

/// Waits for changes or for `sync_at`. Returns the size of the overlay.
async fn wait_for_change(shared: &StoreState, sync_at: Option<Instant>) -> usize {
    loop {
        let bytes = shared.flush_status.borrow().bytes;
        if bytes > 0 {
            return bytes;
        }
        let changed = shared.flusher_wakeup.notified();
        match sync_at {
            None => changed.await,
            Some(at) => {
                if timeout_at(at, changed).await.is_err() {
                    return 0;
                }
            }
        }
    }
}

/// Waits until the changes fill a batch, but not longer than `until`.
async fn wait_for_batch(shared: &StoreState, until: Instant) {
    while shared.flush_status.borrow().bytes < shared.options.flush_bytes {
        if timeout_at(until, shared.flusher_wakeup.notified())
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Writes the current overlay to the file. Returns its size in bytes.
pub(super) async fn flush_now(
    shared: &Arc<StoreState>,
    mode: FlushMode,
) -> Result<usize, ReadError> {
    let inner = shared.clone();
    let flushed = shared
        .write_executor
        .run(move || catch_redb_panic(&inner.path, || write_layer(&inner, mode)))
        .await??;
    shared.publish_flush_status(None);
    Ok(flushed)
}

/// Writes one layer to the file. The write executor runs one call at a time.
fn write_layer(shared: &StoreState, mode: FlushMode) -> Result<usize, StoreError> {
    let (database, layer, position) = {
        let mut overlay = shared.overlay.write();
        if overlay.flushing.is_none() && !overlay.active.is_empty() {
            let layer = std::mem::take(&mut overlay.active);
            overlay.flushing = Some(Arc::new(layer));
        }
        let position = overlay
            .flushing
            .as_ref()
            .and_then(|l| l.position.clone())
            .unwrap_or_else(|| overlay.position.clone());
        (
            overlay.database()?.clone(),
            overlay.flushing.clone(),
            position,
        )
    };
    if layer.is_none() && (mode == FlushMode::Unsynced || *shared.synced.borrow() == position) {
        return Ok(0);
    }
    commit(shared, &database, layer.as_ref(), &position, mode)?;
    let mut overlay = shared.overlay.write();
    overlay.flushing = None;
    overlay.generation += 1;
    drop(overlay);
    if mode == FlushMode::Synced {
        shared.synced.send_replace(position);
    }
    let pins = layer.as_ref().map_or(0, |l| l.rows(Table::Pin).len());
    shared.unindexed_pins.send_modify(|sum| *sum += pins);
    Ok(layer.map_or(0, |l| l.bytes))
}

/// Writes the rows of a layer and the position in one transaction.
fn commit(
    shared: &StoreState,
    database: &Arc<Database>,
    layer: Option<&Arc<Layer>>,
    position: &Position,
    mode: FlushMode,
) -> Result<(), StoreError> {
    let path = &shared.path;
    let mut txn = database.begin_write().map_err(redb_error(path))?;
    let durability = match mode {
        FlushMode::Unsynced => Durability::None,
        FlushMode::Synced => Durability::Immediate,
    };
    txn.set_durability(durability)
        .map_err(|e| StoreError(format!("{}: {e}", path.display())))?;
    // Without this setting, the next start after a crash would read the whole file.
    txn.set_quick_repair(mode == FlushMode::Synced);
    if let Some(layer) = layer {
        search::update_changed_pins(&txn, database, layer, position, path)?;
        for (table, rows) in TABLES {
            let changed = layer.rows(table);
            if changed.is_empty() {
                continue;
            }
            let mut stored = txn.open_table(rows).map_err(redb_error(path))?;
            for (key, value) in changed {
                match value {
                    Some(value) => {
                        stored.insert(key.as_slice(), with_checksum(key, value).as_slice())
                    }
                    None => stored.remove(key.as_slice()),
                }
                .map_err(redb_error(path))?;
            }
        }
        let mut sets = txn.open_table(PIN_SETS_TABLE).map_err(redb_error(path))?;
        for ((set, segment), bitmap) in &layer.pin_sets {
            let key = set_key(*set, *segment);
            if bitmap.is_empty() {
                sets.remove(key.as_slice())
            } else {
                let row = with_checksum(&key, &encode_segment(bitmap));
                sets.insert(key.as_slice(), row.as_slice())
            }
            .map_err(redb_error(path))?;
        }
    }
    write_position(&txn, position).map_err(redb_error(path))?;
    txn.commit().map_err(redb_error(path))
}
