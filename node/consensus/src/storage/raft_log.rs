//! Raft log of this peer, in the directory `log`.
//!
//! Every commit is synced. Changes that arrive during a sync share the next commit, in their order.
//! The last entries also stay in memory, so replication rarely reads the files.
//!
//! The consensus encodes and interprets the entries.

mod files;
mod former_files;
mod tail;

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    codec::Format,
    mutation::{Mutation, is_injected},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, oneshot, watch},
    task::JoinHandle,
};
use tracing::error;

pub(super) use self::former_files::{convert_log, copy_log};
use ipfs_cluster_runtime::{
    env::{Env, SerialExecutor},
    stage::StageTotals,
};

use self::{files::LogFiles, tail::RecentEntries};
use super::{error::StorageError, tables::LogPos};

/// Format of the values of [`MetadataKey`]. The bodies of entries have `ENTRY_FORMAT`.
pub(crate) const LOG_METADATA_FORMAT: Format = Format(2);
/// Size of the waiting entries in bytes from which on appending waits for the disk.
const RAFT_LOG_QUEUE_BYTES_MAX: usize = 32 << 20;
/// Log entry, as stored and as sent to other peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogRecord {
    /// Log index.
    #[serde(rename = "i")]
    pub(crate) index: u64,
    /// Term of the leader that created the entry.
    #[serde(rename = "t")]
    pub(crate) term: u64,
    /// Type of the body.
    #[serde(rename = "k")]
    pub(crate) kind: u8,
    /// Encoded payload.
    #[serde(rename = "b")]
    pub(crate) body: Bytes,
}

/// Value stored in addition to the entries. The serialized names must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MetadataKey {
    /// Vote of this peer.
    Vote,
    /// Last log ID known to be committed.
    Committed,
    /// Last purged log ID.
    Purged,
    /// Identity of this peer in its cluster.
    Identity,
    /// Number of process starts.
    Boot,
    /// Highest epoch of the cluster that another member has reported.
    HighestKnownEpoch,
}

/// Metadata in the log when it was opened.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecoveredLog {
    /// Value of [`MetadataKey::Vote`].
    pub(crate) vote: Option<Bytes>,
    /// Value of [`MetadataKey::Committed`].
    pub(crate) committed: Option<Bytes>,
    /// Value of [`MetadataKey::Purged`].
    pub(crate) purged: Option<Bytes>,
    /// Value of [`MetadataKey::Identity`].
    pub(crate) identity: Option<Bytes>,
    /// Value of [`MetadataKey::Boot`].
    pub(crate) boot: Option<Bytes>,
    /// Value of [`MetadataKey::HighestKnownEpoch`].
    pub(crate) highest_known_epoch: Option<Bytes>,
}

/// Receives the result of a change after the sync.
pub(crate) type AppendCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Change of the log, as stored.
#[derive(Debug, Serialize, Deserialize)]
enum LogChange {
    #[serde(rename = "a")]
    Append(Vec<LogRecord>),
    /// Removes the entries from this index on.
    #[serde(rename = "t")]
    Truncate(u64),
    /// Removes the entries up to this index.
    #[serde(rename = "p")]
    Purge(u64),
    #[serde(rename = "s")]
    Set(MetadataKey, Bytes),
}

/// Returns the index of an encoded log ID; see `raft::wire::encode_log_id`.
fn purged_index(id: Option<&[u8]>) -> Option<u64> {
    let head = id?.get(..8)?;
    Some(u64::from_be_bytes(head.try_into().ok()?))
}

/// Changes for the next commit.
#[derive(Default)]
struct PendingChanges {
    changes: Vec<LogChange>,
    callbacks: Vec<AppendCallback>,
    /// Total size of the entries in `changes`.
    bytes: usize,
    /// Committed ID, which the next commit includes. It does not cause a commit.
    committed: Option<Bytes>,
    /// Error after which the log rejects all changes.
    failed: Option<String>,
}

struct LogState {
    queue: Mutex<PendingChanges>,
    writer_wakeup: Notify,
    queued_bytes: watch::Sender<usize>,
    tail: Mutex<RecentEntries>,
    files: Arc<LogFiles>,
    write_executor: SerialExecutor,
    read_executor: SerialExecutor,
}

/// Handle of the log. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RaftLog {
    shared: Arc<LogState>,
    _writer: Arc<WriterTask>,
}

impl std::fmt::Debug for RaftLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RaftLog")
    }
}

struct WriterTask(JoinHandle<()>);

impl Drop for WriterTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl RaftLog {
    /// Opens the log and verifies all entries. Creates a missing directory.
    pub(crate) async fn open(
        env: &Env,
        dir: PathBuf,
    ) -> Result<(Self, RecoveredLog), StorageError> {
        let write_executor = env.executors.serial_executor("log-write");
        let disk = env.disk.clone();
        let opened = write_executor.run(move || LogFiles::open(disk, dir));
        let (files, tail, mut metadata) = opened.await??;
        let mut value = |key| metadata.remove(&key);
        let recovered = RecoveredLog {
            vote: value(MetadataKey::Vote),
            committed: value(MetadataKey::Committed),
            purged: value(MetadataKey::Purged),
            identity: value(MetadataKey::Identity),
            boot: value(MetadataKey::Boot),
            highest_known_epoch: value(MetadataKey::HighestKnownEpoch),
        };
        let shared = Arc::new(LogState {
            queue: Mutex::default(),
            writer_wakeup: Notify::new(),
            queued_bytes: watch::Sender::default(),
            tail: Mutex::new(tail),
            files: Arc::new(files),
            write_executor,
            read_executor: env.executors.serial_executor("log-read"),
        });
        let writer = tokio::spawn(run_writer(shared.clone()));
        let log = Self {
            shared,
            _writer: Arc::new(WriterTask(writer)),
        };
        Ok((log, recovered))
    }

    /// Appends entries. `done` receives the result after the sync. Waits while the queue is full.
    pub(crate) async fn append(
        &self,
        records: Vec<LogRecord>,
        done: AppendCallback,
    ) -> io::Result<()> {
        let mut queued = self.shared.queued_bytes.subscribe();
        // The sender exists as long as this handle.
        let _ = queued
            .wait_for(|bytes| *bytes < RAFT_LOG_QUEUE_BYTES_MAX)
            .await;
        self.shared.tail.lock().append(&records);
        if is_injected(Mutation::AppendAckedBeforeFsync) {
            done(Ok(()));
            return self.submit([LogChange::Append(records)], Box::new(|_| {}));
        }
        self.submit([LogChange::Append(records)], done)
    }

    /// Stores a metadata value durably.
    pub(crate) async fn set_metadata(&self, key: MetadataKey, value: Bytes) -> io::Result<()> {
        self.commit([LogChange::Set(key, value)]).await
    }

    /// Stores the committed ID with the next commit, or after [`COMMITTED_DELAY_MAX`].
    pub(crate) fn set_committed_later(&self, value: Bytes) {
        self.shared.queue.lock().committed = Some(value);
        self.shared.writer_wakeup.notify_one();
    }

    /// Removes the entries from `first` on durably.
    pub(crate) async fn truncate_from(&self, first: u64) -> io::Result<()> {
        self.shared.tail.lock().truncate_from(first);
        self.commit([LogChange::Truncate(first)]).await?;
        // If the new last entry is not in memory, read its term from the files.
        let (first, next, known) = {
            let mut tail = self.shared.tail.lock();
            let known = tail.last_in_memory().map(|r| r.term);
            if let Some(term) = known {
                tail.set_last_term(term);
            }
            let (first, next) = tail.bounds();
            (first, next, known.is_some())
        };
        if !known && next > first {
            let last = self.read(next - 1, next, 0).await?;
            if let Some(last) = last.first() {
                self.shared.tail.lock().set_last_term(last.term);
            }
        }
        Ok(())
    }

    /// Removes the entries up to `last`, whose encoded ID is `id`, durably.
    pub(crate) async fn purge(&self, last: u64, id: Bytes) -> io::Result<()> {
        self.shared.tail.lock().purge(last);
        self.commit([
            LogChange::Purge(last),
            LogChange::Set(MetadataKey::Purged, id),
        ])
        .await
    }

    /// Returns the time spent in writing changes and in syncing them.
    pub(crate) fn write_times(&self) -> (StageTotals, StageTotals) {
        let files = &self.shared.files;
        (files.append_time.totals(), files.sync_time.totals())
    }

    /// Syncs all pending changes and closes the files. Later calls fail.
    pub(crate) async fn close(&self) -> io::Result<()> {
        // The empty commit also shows later whether the last changes are damaged.
        let flushed = self.commit([]).await;
        let files = self.shared.files.clone();
        self.shared
            .write_executor
            .run(move || files.close())
            .await?;
        flushed
    }

    /// Returns the position of the last entry.
    pub(crate) fn last(&self) -> Option<LogPos> {
        self.shared.tail.lock().last()
    }

    /// Returns the size of all entries in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.shared.tail.lock().log_bytes()
    }

    /// Returns the lowest index after which the entries have at most `bytes` bytes.
    pub(crate) fn purge_index_for(&self, bytes: u64) -> Option<u64> {
        self.shared.tail.lock().purge_index_for(bytes)
    }

    /// Reads the entries from `from` to `to` (exclusive), up to `bytes_max` bytes but at least one
    /// entry.
    pub(crate) async fn read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<LogRecord>> {
        let (from, to) = {
            let tail = self.shared.tail.lock();
            let (first, next) = tail.bounds();
            let (from, to) = (from.max(first), to.min(next));
            if from >= to {
                return Ok(Vec::new());
            }
            if let Some(found) = tail.read(from, to, bytes_max) {
                return Ok(found);
            }
            // The files may not contain the entries in memory yet.
            (from, to.min(tail.first_in_memory()))
        };
        let files = self.shared.files.clone();
        self.shared
            .read_executor
            .run(move || files.read(from, to, bytes_max))
            .await?
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.0))
    }

    /// Purges entries up to an index with its encoded ID, appends entries and stores metadata. All
    /// changes are in one durable commit. No other task may use the log.
    pub(crate) async fn recover(
        &self,
        purge: Option<(u64, Bytes)>,
        records: Vec<LogRecord>,
        metadata: Vec<(MetadataKey, Bytes)>,
    ) -> io::Result<()> {
        let mut changes = Vec::new();
        {
            let mut tail = self.shared.tail.lock();
            if let Some((last, id)) = purge {
                tail.purge(last);
                changes.extend([
                    LogChange::Purge(last),
                    LogChange::Set(MetadataKey::Purged, id),
                ]);
            }
            tail.append(&records);
        }
        changes.push(LogChange::Append(records));
        let metadata = metadata.into_iter();
        changes.extend(metadata.map(|(key, value)| LogChange::Set(key, value)));
        self.commit(changes).await
    }

    /// Queues changes and waits until they are synced.
    async fn commit(&self, changes: impl IntoIterator<Item = LogChange>) -> io::Result<()> {
        let (tx, rx) = oneshot::channel();
        let done = Box::new(move |result| drop(tx.send(result)));
        self.submit(changes, done)?;
        rx.await
            .unwrap_or_else(|_| Err(io::ErrorKind::BrokenPipe.into()))
    }

    fn submit(
        &self,
        changes: impl IntoIterator<Item = LogChange>,
        done: AppendCallback,
    ) -> io::Result<()> {
        let mut queue = self.shared.queue.lock();
        if let Some(failed) = &queue.failed {
            return Err(io::Error::other(failed.clone()));
        }
        for change in changes {
            if let LogChange::Append(records) = &change {
                queue.bytes += records.iter().map(|r| r.body.len()).sum::<usize>();
            }
            queue.changes.push(change);
        }
        queue.callbacks.push(done);
        // Under the lock, so that the last value is the current one.
        self.shared.queued_bytes.send_replace(queue.bytes);
        drop(queue);
        self.shared.writer_wakeup.notify_one();
        Ok(())
    }
}

/// Time after which an idle log stores the committed ID. Without the ID, a restarted peer lets a leader with
/// another history replace acknowledged entries.
const COMMITTED_DELAY_MAX: Duration = Duration::from_millis(100);

/// Waits for further changes. Queues an empty commit if only the committed ID is pending.
async fn wait_for_changes(shared: &LogState) {
    let wakeup = shared.writer_wakeup.notified();
    if shared.queue.lock().committed.is_none() {
        wakeup.await;
    } else if tokio::time::timeout(COMMITTED_DELAY_MAX, wakeup)
        .await
        .is_err()
    {
        shared.queue.lock().callbacks.push(Box::new(drop));
    }
}

/// Commits the pending changes in batches until a commit fails.
async fn run_writer(shared: Arc<LogState>) {
    loop {
        let (changes, callbacks, committed) = {
            let mut queue = shared.queue.lock();
            queue.bytes = 0;
            let changes = std::mem::take(&mut queue.changes);
            let callbacks = std::mem::take(&mut queue.callbacks);
            let committed = queue.committed.take_if(|_| !callbacks.is_empty());
            shared.queued_bytes.send_replace(0);
            (changes, callbacks, committed)
        };
        if callbacks.is_empty() {
            wait_for_changes(&shared).await;
            continue;
        }
        let last_index = changes.iter().rev().find_map(|change| match change {
            LogChange::Append(records) => records.last().map(|r| r.index),
            _ => None,
        });
        let files = shared.files.clone();
        let result = shared
            .write_executor
            .run(move || files.commit(changes, committed))
            .await;
        let result = match result {
            Ok(Ok(())) => Ok(()),
            Ok(Err(e)) => Err(e.0),
            Err(closed) => Err(closed.to_string()),
        };
        if let Some(index) = last_index.filter(|_| result.is_ok()) {
            shared.tail.lock().set_synced(index);
        }
        for done in callbacks {
            done(result.clone().map_err(io::Error::other));
        }
        if let Err(e) = result {
            error!(error = %e, "failed to write log");
            let mut queue = shared.queue.lock();
            queue.failed = Some(e.clone());
            let callbacks = std::mem::take(&mut queue.callbacks);
            queue.changes.clear();
            // Wakes the callers that wait for a free queue. They then receive the error.
            shared.queued_bytes.send_replace(0);
            drop(queue);
            for done in callbacks {
                done(Err(io::Error::other(e.clone())));
            }
            return;
        }
    }
}
