//! Threads that read the store, with one queue. Clients go first.
//!
//! A job never waits for the future of another one, so a caller that pauses delays no other one.

use std::{collections::VecDeque, sync::Arc};

use ipfs_cluster_runtime::env::{ExecutorClosed, Executors, Job, SerialExecutor};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of threads.
const THREADS: usize = 32;
/// Maximum for upkeep, whose reads also delay clients within the disk.
const UPKEEP_THREADS: usize = 8;

/// Cause of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    /// A client, or a short lookup.
    Client,
    /// Pins, copies, collections and verification.
    Upkeep,
}

/// Threads start when they are needed.
pub(super) struct Readers {
    executors: Arc<dyn Executors>,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    idle: Vec<SerialExecutor>,
    /// Numbers of running jobs by [`Reader`].
    running: [usize; 2],
    /// Jobs by [`Reader`]. Their callers wait for them, which limits their number.
    waiting: [VecDeque<Job>; 2],
}

impl Queue {
    fn may_start(&self, reader: Reader) -> bool {
        let [clients, upkeep] = self.running;
        clients + upkeep < THREADS && (reader == Reader::Client || upkeep < UPKEEP_THREADS)
    }

    /// Ends a job, and starts the next one on its thread. Upkeep keeps one thread under any load.
    fn next(&mut self, ended: Reader, thread: &SerialExecutor) -> Option<(Reader, Job)> {
        self.running[ended as usize] -= 1;
        let order = match (self.running, ended) {
            ([(1..), 0], _) | ([0, 0], Reader::Client) => [Reader::Upkeep, Reader::Client],
            _ => [Reader::Client, Reader::Upkeep],
        };
        for reader in order {
            if self.may_start(reader)
                && let Some(job) = self.waiting[reader as usize].pop_front()
            {
                self.running[reader as usize] += 1;
                return Some((reader, job));
            }
        }
        self.idle.push(thread.clone());
        None
    }
}

impl Readers {
    pub(super) fn new(executors: Arc<dyn Executors>) -> Self {
        let queue = Arc::default();
        Self { executors, queue }
    }

    /// Runs blocking work. Dropping the future cancels work that has not started.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        reader: Reader,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ExecutorClosed> {
        let (sender, result) = oneshot::channel();
        let job = Box::new(move || {
            if !sender.is_closed() {
                let _ = sender.send(work());
            }
        });
        if let Some(started) = self.submit(reader, job) {
            started.await?;
        }
        result.await.map_err(|_| ExecutorClosed)
    }

    /// Starts a job on a free thread, or queues it.
    fn submit(
        &self,
        mut reader: Reader,
        job: Job,
    ) -> Option<impl Future<Output = Result<(), ExecutorClosed>> + use<>> {
        let mut queue = self.queue.lock();
        if !queue.may_start(reader) {
            queue.waiting[reader as usize].push_back(job);
            return None;
        }
        queue.running[reader as usize] += 1;
        let idle = queue.idle.pop();
        drop(queue);
        let thread = idle.unwrap_or_else(|| self.executors.serial_executor("ipfs-read"));
        let (started, queue) = (thread.run(job), self.queue.clone());
        drop(thread.clone().run(move || {
            let next = |ended| queue.lock().next(ended, &thread);
            while let Some((of, job)) = next(reader) {
                reader = of;
                job();
            }
        }));
        Some(started)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use futures::{future::try_join_all, poll};
    use ipfs_cluster_runtime::env::real;

    use super::*;

    #[tokio::test]
    async fn clients_read_together_and_pass_waiting_upkeep() {
        let readers = Readers::new(real::env().executors);
        let (gates, waits): (Vec<_>, Vec<_>) = (0..20).map(|_| mpsc::channel::<()>()).unzip();
        let mut upkeep = try_join_all(
            waits
                .into_iter()
                .map(|gate| readers.run(Reader::Upkeep, move || gate.recv())),
        );
        assert!(poll!(&mut upkeep).is_pending());
        assert_eq!(readers.queue.lock().running, [0, 8]);
        let meetings = std::iter::repeat_n(Arc::new(Barrier::new(24)), 48);
        try_join_all(meetings.map(|all| readers.run(Reader::Client, move || all.wait())))
            .await
            .unwrap();
        drop(gates);
        assert_eq!(upkeep.await.unwrap().len(), 20);
    }
}
