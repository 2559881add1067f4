//! Long-running tasks of a peer.

use std::{future::Future, time::Duration};

use futures::future::BoxFuture;
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

/// Named tasks that stop together. Dropping the set aborts them.
#[derive(Debug, Default)]
pub struct Tasks {
    stop: CancellationToken,
    graceful: JoinSet<&'static str>,
    abortable: JoinSet<&'static str>,
}

/// Waits for the first value of a watch. Never resolves if the sender is dropped before.
/// Cancel-safe.
pub async fn wait_for_value<T: Clone>(mut watch: watch::Receiver<Option<T>>) -> T {
    match watch
        .wait_for(Option::is_some)
        .await
        .map(|value| value.clone())
    {
        Ok(Some(value)) => value,
        _ => std::future::pending().await,
    }
}

/// Error of a task that exited before the peer stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("task \"{0}\" exited unexpectedly")]
pub struct TaskExited(pub String);

impl Tasks {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts a task that can be aborted at any await point.
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(task));
    }

    /// Tokio compiles its tasks again for each type of future.
    fn spawn_boxed(&mut self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.abortable.spawn(async move {
            task.await;
            name
        });
    }

    /// Starts a task that returns after the cancellation of its token.
    pub fn spawn_graceful<T>(
        &mut self,
        name: &'static str,
        task: impl FnOnce(CancellationToken) -> T,
    ) where
        T: Future<Output = ()> + Send + 'static,
    {
        let task = task(self.stop.clone());
        self.graceful.spawn(async move {
            task.await;
            name
        });
    }

    /// Waits until a task exits, after which the peer has to stop. Never resolves without tasks.
    pub async fn wait_for_exit(&mut self) -> TaskExited {
        let ended = tokio::select! {
            biased;
            Some(ended) = self.graceful.join_next() => ended,
            Some(ended) = self.abortable.join_next() => ended,
            else => std::future::pending().await,
        };
        match ended {
            Ok(name) => TaskExited(name.to_owned()),
            Err(e) => TaskExited(e.to_string()),
        }
    }

    /// Cancels the graceful tasks and waits for them until `timeout`. Then aborts all remaining
    /// tasks.
    pub async fn shutdown(mut self, timeout: Duration) {
        self.stop.cancel();
        let all = async { while self.graceful.join_next().await.is_some() {} };
        if tokio::time::timeout(timeout, all).await.is_err() {
            let remaining = self.graceful.len();
            tracing::debug!(remaining, "aborting tasks that did not stop in time");
            self.graceful.shutdown().await;
        }
        self.abortable.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn graceful_tasks_finish_and_others_are_aborted() {
        let mut tasks = Tasks::new();
        let (tx, mut finished) = tokio::sync::mpsc::channel(1);
        tasks.spawn_graceful("graceful", |stop| async move {
            stop.cancelled().await;
            tx.send(()).await.unwrap();
        });
        tasks.spawn("endless", std::future::pending());
        tasks.shutdown(Duration::from_secs(1)).await;
        assert_eq!(finished.recv().await, Some(()));
    }

    #[tokio::test]
    async fn ended_or_panicked_task_is_reported() {
        let mut tasks = Tasks::new();
        tasks.spawn("short", async {});
        assert_eq!(tasks.wait_for_exit().await, TaskExited("short".into()));
        tasks.spawn_graceful("broken", |_| async { panic!("on purpose") });
        assert!(tasks.wait_for_exit().await.0.contains("panic"));
    }
}
