//! Pins of the embedded node.
//!
//! The file `pins.redb` contains the pins. The [`Journal`] and a table in memory contain the latest
//! changes. A change therefore costs one sync, and the file receives thousands of changes at once.
//! A start reads only the journal.
//!
//! **Invariant:** the file and then the journal, applied in order, result in the current pins. A
//! change may be in both.

mod journal;
mod reads;
mod recent;
mod record;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use ipfs_cluster_protocol::{codec::Format, id::Cid};
use ipfs_cluster_runtime::{
    database::RowFile,
    env::{Disk, Env, SerialExecutor},
};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};

use self::{
    journal::{CHANGES_PER_FRAME, Journal, PinChange},
    reads::PinPage,
    recent::{Changes, RecentChanges},
};
use super::{
    DirectoryLock,
    store::{StoreError, WriteErrors, WrittenBytes},
};

pub use self::record::PinRecord;
pub use ipfs_cluster_protocol::content::depth::PinDepth;

/// Maximum size of the file's page cache in bytes.
const CACHE_BYTES: usize = 32 << 20;
/// Number of rows that a scan reads at once. Other reads wait for them.
const SCANNED_ROWS: usize = 2048;
/// Time for which a start waits for the pins. The file of an earlier version may take longer.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Key of the row with the [`WrittenBytes`]. It precedes all CIDs.
const WRITTEN_KEY: &[u8] = &[];
const WRITTEN_FORMAT: Format = Format(1);

/// Limits of the recent changes. Tests use smaller ones.
#[derive(Debug, Clone, Copy)]
struct Limits {
    /// Number of recent changes at which the node writes them to the file.
    flushed_changes: usize,
    /// Number of recent changes from which on new ones wait for the file.
    recent_changes: usize,
    /// Size of a journal in bytes that is read into memory at once. A larger one is from an earlier
    /// version and moves to the file in several parts.
    journal_part_bytes: u64,
}

const LIMITS: Limits = Limits {
    flushed_changes: 32 * 1024,
    recent_changes: 128 * 1024,
    journal_part_bytes: 128 << 20,
};

/// Stored pins. Cheap to clone.
#[derive(Clone)]
pub(super) struct PinStore(Arc<PinStoreState>);

struct PinStoreState {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    limits: Limits,
    written: WrittenBytes,
    /// Writes the journal.
    journal_executor: SerialExecutor,
    /// Writes the file.
    file_executor: SerialExecutor,
    read_executor: SerialExecutor,
    /// Result of reading the journal, once it is available.
    loaded: watch::Sender<Option<Result<(), StoreError>>>,
    files: OnceLock<PinFiles>,
    recent: Mutex<RecentChanges>,
    /// Changes that the next job of the executor writes together.
    queued: Mutex<Vec<QueuedChange>>,
    /// Number of queued and running changes, by CID.
    pending: Mutex<BTreeMap<Cid, usize>>,
    write_errors: WriteErrors,
    /// Lock of the directory. It is released after the files are closed.
    lock: Mutex<Option<DirectoryLock>>,
}

struct PinFiles {
    /// `None` after the node has stopped.
    journal: Mutex<Option<Journal>>,
    pins: RowFile,
}

/// Change, and the receiver of the previous pin.
type QueuedChange = (
    PinChange,
    oneshot::Sender<Result<Option<PinRecord>, StoreError>>,
);

impl fmt::Debug for PinStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PinStore").finish_non_exhaustive()
    }
}

impl PinStore {
    /// Opens or creates the files in the directory of the node.
    ///
    /// Returns before the pins are available if this takes long. Other methods wait for them.
    pub(super) async fn open(
        dir: &Path,
        lock: DirectoryLock,
        written: WrittenBytes,
        env: &Env,
    ) -> Result<Self, StoreError> {
        Self::open_with(LIMITS, dir, lock, written, env).await
    }

    async fn open_with(
        limits: Limits,
        dir: &Path,
        lock: DirectoryLock,
        written: WrittenBytes,
        env: &Env,
    ) -> Result<Self, StoreError> {
        let state = Arc::new(PinStoreState {
            disk: env.disk.clone(),
            dir: dir.to_path_buf(),
            limits,
            written,
            journal_executor: env.executors.serial_executor("ipfs-pin-journal"),
            file_executor: env.executors.serial_executor("ipfs-pin-file"),
            read_executor: env.executors.serial_executor("ipfs-pin-read"),
            loaded: watch::Sender::default(),
            files: OnceLock::new(),
            recent: Mutex::default(),
            queued: Mutex::default(),
            pending: Mutex::default(),
            write_errors: WriteErrors::default(),
            lock: Mutex::new(Some(lock)),
        });
        let store = Self(state.clone());
        let loading = state.file_executor.clone().run(move || {
            let loaded = state.load();
            if let Err(error) = &loaded {
                tracing::error!(%error, "failed to load pins of IPFS node");
            }
            state.loaded.send_replace(Some(loaded));
        });
        match timeout(LOAD_TIMEOUT, loading).await {
            Ok(ran) => {
                ran?;
                store.loaded().await?;
            }
            Err(_) => tracing::info!("moving pins to a new file in the background"),
        }
        Ok(store)
    }

    /// Waits until the pins are available, or have failed to load.
    pub(super) async fn wait_for_load(&self) {
        let _ = self.loaded().await;
    }

    /// Waits until the pins are available.
    async fn loaded(&self) -> Result<&PinFiles, StoreError> {
        let mut loaded = self.0.loaded.subscribe();
        let result = loaded.wait_for(Option::is_some).await;
        result
            .map_err(|_| StoreError::Closed)?
            .clone()
            .transpose()?;
        self.0.files.get().ok_or(StoreError::Closed)
    }

    /// Returns a pin. Earlier changes of the pin are included, also if their callers were canceled.
    pub(super) async fn get(&self, cid: &Cid) -> Result<Option<PinRecord>, StoreError> {
        let found = self.get_all(vec![*cid]).await?;
        Ok(found.into_iter().next().flatten())
    }

    /// Returns the pins of some CIDs, in their order.
    pub(super) async fn get_all(
        &self,
        cids: Vec<Cid>,
    ) -> Result<Vec<Option<PinRecord>>, StoreError> {
        self.loaded().await?;
        let is_pending = {
            let pending = self.0.pending.lock();
            !pending.is_empty() && cids.iter().any(|cid| pending.contains_key(cid))
        };
        if is_pending {
            self.0.journal_executor.run(|| ()).await?;
        }
        let state = self.0.clone();
        let read = self.0.read_executor.run(move || state.get_all(&cids));
        read.await?
    }

    /// Returns up to `n` pins after a position. A page may have fewer pins, also if others follow.
    pub(super) async fn page(&self, after: Option<Cid>, n: usize) -> Result<PinPage, StoreError> {
        self.loaded().await?;
        let state = self.0.clone();
        let read = self.0.read_executor.run(move || state.page(after, n));
        read.await?
    }

    /// Passes the encoded CIDs of all pins to `convert`, and its results to `collect`. CIDs may
    /// repeat, and their pins may be removed.
    pub(super) async fn scan<T: Send + 'static>(
        &self,
        convert: impl Fn(Vec<u8>) -> Option<T> + Copy + Send + 'static,
        mut collect: impl FnMut(T),
    ) -> Result<(), StoreError> {
        self.loaded().await?;
        // A change moves from this table to the file, so the table must be read first.
        let state = self.0.clone();
        let recent = self.0.read_executor.run(move || {
            let cids = state.recent.lock().pinned_cids();
            cids.into_iter().filter_map(convert).collect::<Vec<T>>()
        });
        recent.await?.into_iter().for_each(&mut collect);
        let mut position: Option<Option<Vec<u8>>> = Some(None);
        while let Some(after) = position {
            let state = self.0.clone();
            let read = self.0.read_executor.run(move || {
                let rows = state
                    .files()?
                    .pins
                    .page(after.as_deref().or(Some(WRITTEN_KEY)), SCANNED_ROWS);
                let rows = rows.map_err(|e| state.file_error(&e))?;
                let last = rows.last().map(|(cid, _)| cid.clone());
                let found = rows.into_iter().filter_map(|(cid, _)| convert(cid));
                Ok::<_, StoreError>((found.collect::<Vec<T>>(), last))
            });
            let (found, last) = read.await??;
            found.into_iter().for_each(&mut collect);
            position = last.map(Some);
        }
        Ok(())
    }

    /// Returns the number of pins. It is an estimate during the first seconds after a start.
    pub(super) fn len(&self) -> usize {
        self.0.recent.lock().pins()
    }

    /// Waits for space for a change. Limits the number of changes that the file lacks.
    pub(super) async fn wait_for_capacity(&self) -> Result<(), StoreError> {
        self.loaded().await?;
        while self.0.recent.lock().len() >= self.0.limits.recent_changes {
            let state = self.0.clone();
            self.0.file_executor.run(move || state.flush()).await??;
        }
        Ok(())
    }

    /// Changes or removes a pin, and returns the previous one. The change is durable when the
    /// future returns. Concurrent changes share a sync.
    ///
    /// The call determines the order of the changes, and dropping the future cancels none.
    pub(super) fn set(
        &self,
        cid: Cid,
        pin: Option<PinRecord>,
    ) -> impl Future<Output = Result<Option<PinRecord>, StoreError>> + Send + use<> {
        let (tx, rx) = oneshot::channel();
        let state = self.0.clone();
        *state.pending.lock().entry(cid).or_default() += 1;
        state.queued.lock().push((PinChange(cid, pin), tx));
        // This job or an earlier one writes the change.
        let job = state.clone();
        let ran = state.journal_executor.run(move || job.write_queued());
        async move {
            ran.await?;
            let written = rx.await.map_err(|_| StoreError::Closed)?;
            if let Err(error) = &written
                && *error != StoreError::Closed
            {
                state.write_errors.report(error);
            }
            written
        }
    }

    pub(super) fn write_errors(&self) -> &WriteErrors {
        &self.0.write_errors
    }

    /// Waits for earlier changes, closes the files and releases the lock of the directory.
    pub(super) async fn close(&self) {
        // A closed executor runs no jobs.
        let _ = self.0.file_executor.run(|| ()).await;
        let state = self.0.clone();
        let journal_closed = self.0.journal_executor.run(move || {
            if let Some(files) = state.files.get() {
                *files.journal.lock() = None;
            }
        });
        let _ = journal_closed.await;
        let state = self.0.clone();
        let closed = self.0.file_executor.run(move || {
            if let Some(files) = state.files.get() {
                files.pins.close();
            }
            *state.lock.lock() = None;
        });
        let _ = closed.await;
    }

    /// Delays all writes until the returned value is dropped.
    #[cfg(test)]
    pub(super) fn pause_writes(&self) -> std::sync::mpsc::Sender<()> {
        let (tx, rx) = std::sync::mpsc::channel();
        drop(self.0.journal_executor.run(move || rx.recv()));
        tx
    }

    /// Returns whether changes of a CID are not written yet.
    #[cfg(test)]
    pub(super) fn is_pending(&self, cid: &Cid) -> bool {
        self.0.pending.lock().contains_key(cid)
    }
}

impl PinStoreState {
    fn file_path(&self) -> PathBuf {
        self.dir.join("pins.redb")
    }

    /// Converts an error of the file.
    fn file_error(&self, error: &io::Error) -> StoreError {
        match error.kind() {
            ErrorKind::NotConnected => StoreError::Closed,
            ErrorKind::InvalidData => self.damaged(error),
            _ => StoreError::io(&self.file_path(), error),
        }
    }

    fn damaged(&self, reason: impl fmt::Display) -> StoreError {
        StoreError::DamagedPins {
            path: self.file_path(),
            reason: reason.to_string(),
        }
    }

    /// Opens the files and reads the journal.
    fn load(self: &Arc<Self>) -> Result<(), StoreError> {
        let pins = RowFile::open(self.disk.clone(), self.file_path(), CACHE_BYTES);
        let pins = pins.map_err(|e| self.file_error(&e))?;
        let mut journal = Journal::open(
            self.disk.clone(),
            self.dir.join("pins"),
            self.written.clone(),
        )?;
        let parts = journal
            .len()
            .div_ceil(self.limits.journal_part_bytes)
            .max(1);
        let mut changes = Changes::default();
        for part in 0..parts {
            changes.clear();
            journal.read(&mut |PinChange(cid, pin)| {
                if part_of(&cid, parts) == part {
                    changes.insert(cid.to_bytes(), pin);
                }
                Ok(())
            })?;
            if parts > 1 {
                self.write_file(&pins, &changes)?;
            }
        }
        if parts > 1 {
            changes.clear();
            journal.replace(&[])?;
        }
        let stored = self.read_totals(&pins)?;
        *self.recent.lock() = RecentChanges::new(changes, stored);
        let journal = Mutex::new(Some(journal));
        let _ = self.files.set(PinFiles { journal, pins });
        self.start_flush();
        Ok(())
    }

    fn write_file(&self, pins: &RowFile, changes: &Changes) -> Result<(), StoreError> {
        let rows = changes.iter();
        let rows = rows.map(|(cid, pin)| (cid.as_slice(), pin.as_ref().map(PinRecord::encode)));
        let written = (
            WRITTEN_KEY,
            Some(WRITTEN_FORMAT.encode(&self.written.get())),
        );
        pins.write(rows.chain([written]))
            .map_err(|e| self.file_error(&e))
    }

    /// Adopts the written bytes in the file, and returns the number of its pins.
    fn read_totals(&self, pins: &RowFile) -> Result<u64, StoreError> {
        let failed = |e| self.file_error(&e);
        let rows = pins.len().map_err(failed)?;
        let Some(row) = pins.get(&[WRITTEN_KEY]).map_err(failed)?.pop().flatten() else {
            return Ok(rows);
        };
        self.written.raise(
            WRITTEN_FORMAT
                .decode(&row, row.len())
                .map_err(|e| self.damaged(e))?,
        );
        Ok(rows.saturating_sub(1))
    }

    fn files(&self) -> Result<&PinFiles, StoreError> {
        self.files.get().ok_or(StoreError::Closed)
    }

    fn write_queued(self: &Arc<Self>) {
        let queued = std::mem::take(&mut *self.queued.lock());
        let (changes, waiters): (Vec<_>, Vec<_>) = queued.into_iter().unzip();
        let mut waiters = waiters.into_iter();
        for changes in changes.chunks(CHANGES_PER_FRAME) {
            let written = self.write(changes);
            self.end_pending(changes);
            for (n, waiter) in waiters.by_ref().take(changes.len()).enumerate() {
                let previous = written.as_ref().map(|previous| previous[n].clone());
                let _ = waiter.send(previous.map_err(Clone::clone));
            }
        }
        if self.recent.lock().is_flush_due(self.limits.flushed_changes) {
            self.start_flush();
        }
    }

    fn end_pending(&self, changes: &[PinChange]) {
        let mut pending = self.pending.lock();
        for PinChange(cid, _) in changes {
            if let Some(n) = pending.get_mut(cid) {
                *n -= 1;
                if *n == 0 {
                    pending.remove(cid);
                }
            }
        }
    }

    /// Writes changes to the journal and returns the previous pins.
    fn write(&self, changes: &[PinChange]) -> Result<Vec<Option<PinRecord>>, StoreError> {
        let mut journal = self.files()?.journal.lock();
        let journal = journal.as_mut().ok_or(StoreError::Closed)?;
        let cids: Vec<Cid> = changes.iter().map(|change| change.0).collect();
        let mut previous = self.get_all(&cids)?;
        // A CID can occur repeatedly.
        let mut latest: BTreeMap<Cid, Option<PinRecord>> = BTreeMap::new();
        let (mut new, mut existed) = (vec![], vec![]);
        for (change, previous) in changes.iter().zip(&mut previous) {
            if let Some(pin) = latest.insert(change.0, change.1.clone()) {
                *previous = pin;
            }
            if change.1 != *previous {
                new.push(change.clone());
                existed.push(previous.is_some());
            }
        }
        if new.is_empty() {
            return Ok(previous);
        }
        if journal.is_broken() {
            let earlier = self.recent.lock().all();
            journal.replace(&earlier)?;
        }
        journal.append(&new)?;
        let mut recent = self.recent.lock();
        for (PinChange(cid, pin), existed) in new.into_iter().zip(existed) {
            recent.insert(cid.to_bytes(), pin, existed);
        }
        Ok(previous)
    }

    /// Writes the recent changes to the file in the background.
    fn start_flush(self: &Arc<Self>) {
        let state = self.clone();
        let flushed = self.file_executor.run(move || {
            if let Err(error) = state.flush()
                && error != StoreError::Closed
            {
                state.write_errors.report(&error);
            }
        });
        // The job runs without the future.
        drop(flushed);
    }

    /// Writes the recent changes to the file, and removes them from the journal.
    fn flush(self: &Arc<Self>) -> Result<(), StoreError> {
        let Some(changes) = self.recent.lock().begin_flush() else {
            return Ok(());
        };
        let pins = &self.files()?.pins;
        self.write_file(pins, &changes)?;
        let stored = self.read_totals(pins)?;
        self.recent.lock().end_flush(stored);
        let state = self.clone();
        let shortened = self.journal_executor.run(move || state.shorten_journal());
        // The job runs without the future.
        drop(shortened);
        Ok(())
    }

    fn shorten_journal(&self) {
        let Some(files) = self.files.get() else {
            return;
        };
        if let Some(journal) = &mut *files.journal.lock() {
            let changes = self.recent.lock().all();
            if let Err(error) = journal.replace(&changes) {
                self.write_errors.report(&error);
            }
        }
    }
}

/// Returns the part of a large journal that contains a CID. The CIDs of a part are neighbors in the
/// file, so that few of its pages change repeatedly.
fn part_of(cid: &Cid, parts: u64) -> u64 {
    let first = cid.0.hash().digest().first().copied().unwrap_or_default();
    u64::from(first) * parts / 256
}
