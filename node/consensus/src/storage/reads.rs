//! Reads of the state, in batches.
//!
//! Reads that arrive while a batch runs share the next batch. A batch needs one job of the
//! executor, one lock and one read transaction. A hundred concurrent clients therefore do not cause
//! a hundred thread switches.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ipfs_cluster_protocol::state::tx::{StateRead, StoreError};
use ipfs_cluster_runtime::env::{ExecutorClosed, SerialExecutor};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    error::{ReadError, catch_redb_panic},
    overlay::{FileSnapshot, StateView},
    state_store::StoreState,
};

/// Time after which a batch ends, so that reads do not delay applying. The other reads get another
/// batch.
const BATCH_TIME_MAX: Duration = Duration::from_millis(2);

/// Read that waits for a batch. It receives the state, or the error of the batch.
type QueuedRead = Box<dyn FnOnce(Result<&dyn StateRead, StoreError>) + Send>;

/// Executes reads in the order of the calls.
pub(super) struct ReadQueue {
    executor: SerialExecutor,
    /// Bounded by the number of waiting callers.
    waiting: Arc<Mutex<Vec<QueuedRead>>>,
}

impl ReadQueue {
    pub(super) fn new(executor: SerialExecutor) -> Self {
        Self {
            executor,
            waiting: Arc::default(),
        }
    }

    /// Returns the executor, for other blocking work.
    pub(super) fn executor(&self) -> &SerialExecutor {
        &self.executor
    }

    /// See [`super::StateStore::read`].
    pub(super) async fn read<T: Send + 'static>(
        &self,
        shared: &Arc<StoreState>,
        read: impl FnOnce(&dyn StateRead) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let (reply, response) = oneshot::channel();
        let state = shared.clone();
        let queued: QueuedRead = Box::new(move |view| {
            let out = view.and_then(|view| catch_redb_panic(&state.path, || read(view)));
            // The caller may have been canceled.
            let _ = reply.send(out);
        });
        self.enqueue(shared, queued).await?;
        Ok(response.await.map_err(|_| ExecutorClosed)??)
    }

    /// Queues a read, and runs its batch if the read is the first one. Not generic, so all reads share the code.
    async fn enqueue(
        &self,
        shared: &Arc<StoreState>,
        queued: QueuedRead,
    ) -> Result<(), ExecutorClosed> {
        let first = {
            let mut waiting = self.waiting.lock();
            waiting.push(queued);
            waiting.len() == 1
        };
        if first {
            let batch = ReadBatch {
                shared: shared.clone(),
                waiting: self.waiting.clone(),
                started: false,
            };
            self.executor.run(move || batch.run()).await?;
        }
        Ok(())
    }
}

/// One job of the executor. If the job is dropped, the waiting reads are dropped too, and their
/// callers get [`ExecutorClosed`].
struct ReadBatch {
    shared: Arc<StoreState>,
    waiting: Arc<Mutex<Vec<QueuedRead>>>,
    started: bool,
}

impl ReadBatch {
    fn run(mut self) {
        self.started = true;
        let reads = std::mem::take(&mut *self.waiting.lock());
        let mut reads = reads.into_iter().peekable();
        while reads.peek().is_some() {
            let overlay = self.shared.overlay.read();
            let base = catch_redb_panic(&self.shared.path, || {
                FileSnapshot::open(&overlay, &self.shared.path)
            });
            let base = match base {
                Ok(base) => base,
                Err(e) => {
                    drop(overlay);
                    reads.for_each(|read| read(Err(e.clone())));
                    return;
                }
            };
            let view = StateView {
                overlay: &*overlay,
                base: &base,
            };
            let since = Instant::now();
            for read in reads.by_ref() {
                read(Ok(&view));
                if since.elapsed() >= BATCH_TIME_MAX {
                    break;
                }
            }
        }
    }
}

impl Drop for ReadBatch {
    fn drop(&mut self) {
        if !self.started {
            self.waiting.lock().clear();
        }
    }
}
