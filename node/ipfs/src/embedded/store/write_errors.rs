//! Logs failed writes, and finds out whether the disk still accepts any.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{BlockStore, StoreError};

/// Minimum interval between two log lines about failed writes.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Failed writes of blocks or of pins.
#[derive(Debug, Default)]
pub(in crate::embedded) struct WriteErrors {
    last_log: Mutex<Option<Instant>>,
    last_error: Mutex<Option<Instant>>,
    /// Whether a write has failed since the last check.
    is_unchecked: AtomicBool,
}

impl WriteErrors {
    /// Logs an error unless another one was logged within [`LOG_INTERVAL`].
    pub(in crate::embedded) fn report(&self, error: &StoreError) {
        *self.last_error.lock() = Some(Instant::now());
        self.is_unchecked.store(true, Ordering::Relaxed);
        let mut last = self.last_log.lock();
        if last.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *last = Some(Instant::now());
            tracing::error!(%error, "failed to write to IPFS store");
        }
    }

    fn take_unchecked(&self) -> bool {
        self.is_unchecked.swap(false, Ordering::Relaxed)
    }
}

impl BlockStore {
    /// Returns whether a write has failed within this time.
    pub(in crate::embedded) fn has_failed_within(&self, time: Duration) -> bool {
        let last = *self.0.write_errors.last_error.lock();
        last.is_some_and(|at| at.elapsed() < time)
    }

    /// Fails if a partition accepts no writes for another reason than a full disk. Writes only after a
    /// failure, so that an idle disk can rest.
    pub(in crate::embedded) async fn check_writes(
        &self,
        of_pins: &WriteErrors,
    ) -> Result<(), StoreError> {
        let writes = self.0.write_errors.take_unchecked() | of_pins.take_unchecked();
        let checks = self.0.partitions.iter().enumerate().map(|(n, partition)| {
            let files = self.0.files.clone();
            let checked = partition
                .executor
                .run(move || files.check_writes(n, writes));
            async { checked.await? }
        });
        match try_join_all(checks).await {
            Err(error @ StoreError::Io { .. }) if !error.is_transient() => {
                self.0.write_errors.report(&error);
                Err(error)
            }
            _ => Ok(()),
        }
    }
}
