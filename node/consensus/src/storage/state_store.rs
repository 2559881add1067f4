//! Replicated state of this peer, in `state.redb` and the overlay.
//!
//! The state machine applies log entries to the overlay, and the flusher writes them to the file.
//! All components of the peer read the state.

use std::{path::PathBuf, sync::Arc, time::Instant};

use ipfs_cluster_protocol::{
    id::{LogIndex, Rev},
    state::tx::{StateRead, StateTx, StoreError},
    time::Timestamp,
};
use ipfs_cluster_runtime::{
    env::{Disk, Env, OpenMode, SerialExecutor},
    stage::{StageTimer, StageTotals},
};
use parking_lot::{Mutex, RwLock};
use redb::{Database, ReadableDatabase};
use tokio::sync::{Notify, Semaphore, watch};

use super::{
    changes::ChangeFeed,
    database::{DatabaseOptions, open_database},
    error::{ReadError, StorageError, catch_redb_panic, redb_error},
    flush,
    overlay::{FileSnapshot, Overlay, StateView},
    reads::ReadQueue,
    snapshot,
    tables::{Position, read_position},
};

/// Maximum size of the overlay in bytes.
const OVERLAY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Position of this peer in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AppliedPosition {
    /// Last applied log entry.
    pub index: LogIndex,
    /// Last applied command.
    pub rev: Rev,
    /// Log time of the last entry with commands.
    pub log_time: Timestamp,
}

impl From<&Position> for AppliedPosition {
    fn from(p: &Position) -> Self {
        Self {
            index: LogIndex(p.log.map_or(0, |l| l.index)),
            rev: p.rev,
            log_time: p.log_time,
        }
    }
}

/// Limits of the store in bytes. Tests use smaller ones.
#[derive(Debug, Clone)]
pub struct StateStoreOptions {
    /// Maximum size of the page cache.
    pub cache_bytes: usize,
    /// Size of the overlay from which on the state machine waits for the flusher.
    pub overlay_bytes_max: usize,
    /// Size of the overlay from which on the flusher writes it without a delay.
    pub flush_bytes: usize,
    /// Size of the unsynced changes in the file from which on they are synced.
    pub sync_bytes: usize,
    /// Maximum size of a file that is verified completely when it is opened.
    pub verify_bytes_max: u64,
    /// Minimum size of a full snapshot chunk.
    pub chunk_bytes: usize,
}

impl Default for StateStoreOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 128 << 20,
            overlay_bytes_max: OVERLAY_BYTES_MAX,
            flush_bytes: OVERLAY_BYTES_MAX / 4,
            sync_bytes: 64 << 20,
            verify_bytes_max: 16 << 20,
            chunk_bytes: 512 << 10,
        }
    }
}

/// Progress of the flusher.
#[derive(Debug, Clone, Default)]
pub(super) struct FlushStatus {
    /// Size of the overlay in bytes.
    pub(super) bytes: usize,
    /// Error after which the file cannot be written any more.
    pub(super) failed: Option<StoreError>,
}

/// State that readers, the state machine and the flusher share.
pub(super) struct StoreState {
    pub(super) path: PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) options: StateStoreOptions,
    pub(super) overlay: RwLock<Overlay>,
    // Separate executors, so that a large flush delays no reader, and a long read no log entry.
    pub(super) write_executor: SerialExecutor,
    apply_executor: SerialExecutor,
    reads: ReadQueue,
    pub(super) snapshot_executor: SerialExecutor,
    changes: ChangeFeed,
    pub(super) applied: watch::Sender<AppliedPosition>,
    /// Position of the last synced commit.
    pub(super) synced: watch::Sender<Position>,
    pub(super) flush_status: watch::Sender<FlushStatus>,
    pub(super) flusher_wakeup: Notify,
    /// Number of pins that flushes have written since the search index last received pins.
    pub(super) unindexed_pins: watch::Sender<usize>,
    apply_time: StageTimer,
    /// Permits one outgoing snapshot at a time, because its read transaction keeps freed pages of
    /// the file.
    pub(super) snapshots: Arc<Semaphore>,
    /// Outgoing snapshot whose transfer was interrupted.
    pub(super) paused_transfer: Mutex<Option<snapshot::PausedTransfer>>,
    /// Permits one backup at a time, for the same reason.
    pub(super) backups: Arc<Semaphore>,
    /// Permits one incoming snapshot at a time, because all use the same file name.
    pub(super) receiving: Arc<Semaphore>,
    /// Incoming snapshot whose transfer was interrupted.
    pub(super) partial_snapshot: Mutex<Option<snapshot::PartialSnapshot>>,
}

impl StoreState {
    pub(super) fn is_closed(&self) -> bool {
        self.overlay.read().database.is_none()
    }

    pub(super) fn publish_flush_status(&self, failed: Option<StoreError>) {
        let bytes = self.overlay.read().bytes();
        let mut before = 0;
        self.flush_status.send_modify(|status| {
            before = std::mem::replace(&mut status.bytes, bytes);
            if failed.is_some() {
                status.failed = failed;
            }
        });
        // The flusher waits only for the first change, and then for a full batch.
        if before == 0 || bytes >= self.options.flush_bytes {
            self.flusher_wakeup.notify_one();
        }
    }

    fn publish_applied(&self, position: &Position) {
        let applied = AppliedPosition::from(position);
        self.applied.send_if_modified(|old| {
            let changed = *old != applied;
            *old = applied;
            changed
        });
    }
}

/// Handle of the state. Cheap to clone.
#[derive(Clone)]
pub struct StateStore {
    pub(super) shared: Arc<StoreState>,
    flusher: Arc<flush::Flusher>,
}

impl std::fmt::Debug for StateStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateStore")
            .field("path", &self.shared.path)
            .finish_non_exhaustive()
    }
}

impl StateStore {
    /// Opens the state file. Creates a missing file.
    pub async fn open(
        env: &Env,
        path: PathBuf,
        options: StateStoreOptions,
    ) -> Result<Self, StorageError> {
        let write_executor = env.executors.serial_executor("state-write");
        let (disk, file) = (env.disk.clone(), database_options(&path, &options));
        let (database, position) = write_executor
            .run(move || {
                snapshot::remove_leftovers(&*disk, &file.path)?;
                open_state_file(&*disk, &file)
            })
            .await??;
        let shared = Arc::new(StoreState {
            path,
            disk: env.disk.clone(),
            options,
            write_executor,
            apply_executor: env.executors.serial_executor("state-apply"),
            reads: ReadQueue::new(env.executors.serial_executor("state-read")),
            snapshot_executor: env.executors.serial_executor("state-snapshot"),
            changes: ChangeFeed::new(position.rev),
            applied: watch::Sender::new(AppliedPosition::from(&position)),
            synced: watch::Sender::new(position.clone()),
            overlay: RwLock::new(Overlay::new(Arc::new(database), position)),
            flush_status: watch::Sender::default(),
            flusher_wakeup: Notify::new(),
            unindexed_pins: watch::Sender::new(0),
            apply_time: StageTimer::default(),
            snapshots: Arc::new(Semaphore::new(1)),
            paused_transfer: Mutex::default(),
            backups: Arc::new(Semaphore::new(1)),
            receiving: Arc::new(Semaphore::new(1)),
            partial_snapshot: Mutex::default(),
        });
        Ok(Self {
            flusher: Arc::new(flush::Flusher::start(shared.clone())),
            shared,
        })
    }

    /// Reads a consistent state, which includes the last applied entry. The closure runs on a
    /// thread for blocking work. It must read lists page by page, because its read transaction
    /// keeps freed pages of the file. There is no time limit, because a paused machine or a slow
    /// disk must not cause errors.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn StateRead) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ReadError> {
        self.shared.reads.read(&self.shared, read).await
    }

    /// Returns the changed pins. The feed supports one reader.
    #[must_use]
    pub fn changes(&self) -> &ChangeFeed {
        &self.shared.changes
    }

    /// Returns a watch of the position in the log.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<AppliedPosition> {
        self.shared.applied.subscribe()
    }

    /// Returns the position in the log.
    #[must_use]
    pub fn position(&self) -> Position {
        self.shared.overlay.read().position.clone()
    }

    /// Returns the position that survives a crash.
    #[must_use]
    pub fn synced(&self) -> Position {
        self.shared.synced.borrow().clone()
    }

    /// Changes the state. Calls run in order, and wait while the overlay is full.
    pub async fn apply<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut ApplyTransaction<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let max = self.shared.options.overlay_bytes_max;
        let mut status = self.shared.flush_status.subscribe();
        let ready = status
            .wait_for(|status| status.failed.is_some() || status.bytes < max)
            .await
            .map(|status| status.failed.clone());
        if let Ok(Some(failed)) = ready {
            return Err(failed.into());
        }
        let shared = self.shared.clone();
        let out = self.shared.apply_executor.run(move || {
            let begun = Instant::now();
            let done = catch_redb_panic(&shared.path, || {
                work(&mut ApplyTransaction {
                    shared: &shared,
                    file: None,
                })
            });
            shared.apply_time.record(begun);
            let position = shared.overlay.read().position.clone();
            shared.publish_applied(&position);
            shared.publish_flush_status(done.as_ref().err().cloned());
            done
        });
        Ok(out.await??)
    }

    /// Returns the time spent in applying log entries.
    #[must_use]
    pub fn apply_time(&self) -> StageTotals {
        self.shared.apply_time.totals()
    }

    /// Writes the overlay to the file and syncs the file. Returns the synced position.
    pub async fn sync(&self) -> Result<Position, ReadError> {
        flush::flush_now(&self.shared, flush::FlushMode::Synced).await?;
        Ok(self.synced())
    }

    /// Syncs and closes the file. Later calls fail.
    pub(crate) async fn close(&self) -> Result<(), ReadError> {
        self.flusher.stop();
        let flushed = self.sync().await;
        let shared = self.shared.clone();
        let closed = self.shared.write_executor.run(move || {
            let database = shared.overlay.write().database.take();
            let (outgoing, incoming) = (
                shared.paused_transfer.lock().take(),
                shared.partial_snapshot.lock().take(),
            );
            catch_redb_panic(&shared.path, || {
                drop((outgoing, incoming, database));
                Ok(())
            })
        });
        closed.await??;
        flushed.map(drop)
    }

    /// Replaces the state by a received snapshot.
    pub(crate) async fn install(
        &self,
        received: snapshot::ReceivedSnapshot,
    ) -> Result<Position, ReadError> {
        let shared = self.shared.clone();
        let position = self
            .shared
            .write_executor
            .run(move || {
                let position = catch_redb_panic(&shared.path, || received.install(&shared))?;
                shared.synced.send_replace(position.clone());
                shared.publish_applied(&position);
                shared.publish_flush_status(None);
                Ok::<_, StoreError>(position)
            })
            .await??;
        Ok(position)
    }

    /// Returns whether the transfer of a snapshot is in progress or may resume.
    pub(crate) fn is_sending_snapshot(&self) -> bool {
        self.shared.snapshots.available_permits() == 0
            || self.shared.paused_transfer.lock().is_some()
    }

    /// Returns the size of the state file in bytes.
    pub(crate) async fn file_len(&self) -> Result<u64, ReadError> {
        let shared = self.shared.clone();
        let len = self.shared.reads.executor().run(move || {
            shared
                .disk
                .open(&shared.path, OpenMode::Read)
                .and_then(|f| f.len())
                .map_err(|e| StoreError(format!("{}: {e}", shared.path.display())))
        });
        Ok(len.await??)
    }
}

/// Transaction of the state machine.
pub struct ApplyTransaction<'a> {
    shared: &'a StoreState,
    /// Read transaction, reused until the next flush.
    file: Option<FileSnapshot>,
}

impl std::fmt::Debug for ApplyTransaction<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ApplyTransaction")
    }
}

impl ApplyTransaction<'_> {
    /// Applies one log entry. Readers see all changes of the entry and its position at once.
    pub fn step<T>(
        &mut self,
        step: impl FnOnce(&mut dyn StateTx, &mut Position) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut overlay = self.shared.overlay.write();
        let base = match self.file.take() {
            Some(base) if base.generation == overlay.generation => base,
            _ => FileSnapshot::open(&overlay, &self.shared.path)?,
        };
        let mut position = overlay.position.clone();
        let out = step(
            &mut StateView {
                overlay: &mut *overlay,
                base: &base,
            },
            &mut position,
        )?;
        overlay.active.position = Some(position.clone());
        overlay.position = position;
        self.file = Some(base);
        Ok(out)
    }
}

pub(super) fn database_options(
    path: &std::path::Path,
    options: &StateStoreOptions,
) -> DatabaseOptions {
    DatabaseOptions {
        path: path.to_path_buf(),
        cache_bytes: options.cache_bytes,
        verify_bytes_max: options.verify_bytes_max,
    }
}

/// Opens a state file and returns its position.
pub(super) fn open_state_file(
    disk: &dyn Disk,
    file: &DatabaseOptions,
) -> Result<(Database, Position), StorageError> {
    let database = open_database(disk, file)?;
    let position = catch_redb_panic(&file.path, || {
        let txn = database.begin_read().map_err(redb_error(&file.path))?;
        read_position(&txn, &file.path)
    })?;
    Ok((database, position))
}
