//! Collects garbage after content of a tenant has left the trash, so that no gateway serves it.
//!
//! One run covers all earlier deletions. A file has the last covered revision, so a peer that was down catches up.

use std::{io, path::PathBuf};

use ipfs_cluster_protocol::{api::peers::SparedBlocks, id::Rev};
use ipfs_cluster_runtime::env::{Disk, Env};
use tokio::time::Instant;

use super::{
    Embedded,
    automatic::{CHECK_INTERVAL, FULL_PAUSE, PAUSE, REST_FACTOR},
};
use crate::IpfsError;

pub(in super::super) struct Erasure {
    env: Env,
    path: PathBuf,
    /// Content of the file, once it is read.
    covered: Option<Rev>,
    /// Last run that may have spared deleted content.
    incomplete: Option<Run>,
    /// Start of the wait for the unpins.
    waits_since: Option<Instant>,
    next_check: Instant,
}

#[derive(Clone, Copy)]
struct Run {
    erased: Rev,
    end: Instant,
    had_unpins: bool,
}

impl Erasure {
    pub(in super::super) fn new(path: PathBuf, env: &Env) -> Self {
        Self {
            env: env.clone(),
            path,
            covered: None,
            incomplete: None,
            waits_since: None,
            next_check: Instant::now(),
        }
    }

    pub(super) async fn collect_if_due(&mut self, node: &Embedded) -> Result<(), IpfsError> {
        let now = Instant::now();
        let Some(wanted) = node.wanted.as_ref().filter(|_| self.next_check <= now) else {
            return Ok(());
        };
        self.next_check = now + CHECK_INTERVAL;
        let erased = node.disposals().await?.erased;
        if erased == Rev::default() || erased == self.covered().await {
            return Ok(());
        }
        let has_unpins = wanted.has_unpins(erased).await?;
        let earlier = self.incomplete.filter(|run| run.erased == erased);
        if earlier.is_some_and(|run| now < run.end + FULL_PAUSE && run.had_unpins == has_unpins) {
            return Ok(());
        }
        if has_unpins && now < *self.waits_since.get_or_insert(now) + PAUSE {
            return Ok(());
        }
        self.waits_since = None;
        let removed = node.make_room(0).await;
        self.next_check = Instant::now() + PAUSE.max(now.elapsed() * REST_FACTOR);
        let blocks = removed?;
        tracing::info!(
            blocks,
            "collected garbage because content of tenants was deleted"
        );
        // A busy node always spares some running uploads, so these cause only one repetition.
        let spared = node.store.gc_guard().spared();
        if has_unpins
            || spared.awaiting_pin > 0
            || earlier.is_none() && spared != SparedBlocks::default()
        {
            self.incomplete = Some(Run {
                erased,
                end: Instant::now(),
                had_unpins: has_unpins,
            });
            return Ok(());
        }
        self.covered = Some(erased);
        self.with_file(move |disk, path| disk.write_atomic(&path, &erased.0.to_be_bytes()))
            .await
    }

    /// A missing or damaged file only costs a run.
    async fn covered(&mut self) -> Rev {
        if self.covered.is_none() {
            let bytes = self.with_file(|disk, path| disk.read(&path, 8)).await;
            let bytes = bytes.ok().and_then(|bytes| bytes.try_into().ok());
            self.covered = Some(Rev(u64::from_be_bytes(bytes.unwrap_or_default())));
        }
        self.covered.unwrap_or_default()
    }

    async fn with_file<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn Disk, PathBuf) -> io::Result<T> + Send + 'static,
    ) -> Result<T, IpfsError> {
        let (disk, path) = (self.env.disk.clone(), self.path.clone());
        let executor = self.env.executors.serial_executor("ipfs-dir");
        let done = executor.run(move || job(&*disk, path)).await;
        done.map_err(IpfsError::rejected)?
            .map_err(IpfsError::rejected)
    }
}
