//! Keeps stores nearly full, and collects the results of the clients that remove and restore files.

use std::{collections::BTreeSet, time::Duration};

use ipfs_cluster_ipfs::{IpfsError, IpfsNode as _, SharedIpfs};
use tokio::time::sleep;

use super::{Run, violated};
use crate::{
    invariants::Violation,
    observe::Observation,
    scenario::{FULL_STORE_BYTES, IpfsFault, Scenario, TrashConfig},
    workload::{self, BALLAST, Stage, TrashFiles},
    world::HostId,
};

/// Interval at which a store is filled again.
const FILL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct TrashWatch {
    config: TrashConfig,
    /// Peers and process runs with a task that fills the store.
    filled: BTreeSet<(HostId, u64)>,
}

impl TrashWatch {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            config: scenario.peer_config.trash.clone(),
            filled: BTreeSet::new(),
        }
    }
}

impl Run {
    /// Fails if a client has found a violation. Marks the files that the cluster may lose.
    pub(super) fn check_trash_clients(&self) -> Result<(), Violation> {
        // A full Kubo node collects by itself, and does not know the trash.
        let kubos = self.kubos.values().map(|kubo| &kubo.node);
        let full = kubos.filter(|node| node.fault() == IpfsFault::Full);
        let full = Vec::from_iter(full.filter_map(|node| node.node()));
        let is_on_full_kubo = |cid| full.iter().any(|node| !node.must_fetch(&cid));
        let mut files = self.workload.trash_files().lock();
        for (number, file) in files.iter_mut() {
            file.violation.take().map_or(Ok(()), Err)?;
            if !file.is_finished {
                file.may_be_lost |= file.started_at <= self.data_lost_at
                    || !self.undrained.is_empty()
                    || file.stage < Stage::Stored && self.workload.is_collecting()
                    || (Stage::Trashed..Stage::Stored).contains(&file.stage)
                        && !full.is_empty()
                        && workload::cid(*number).is_some_and(is_on_full_kubo);
            }
        }
        Ok(())
    }

    /// Fills the stores of started peers, and tells the invariants which claims change.
    pub(super) fn watch_trash(&mut self) -> Result<(), Violation> {
        let (files, at) = (self.workload.trash_files().clone(), self.sim.now());
        for (running, peer) in self.observer.peers().iter().zip(1..) {
            let process = (peer, self.process_run(peer));
            if self.trash.config.full_stores
                && !self.kubos.contains_key(&peer)
                && let (Some(handles), Some(host)) = (running.handles(), self.sim.host(peer))
                && self.trash.filled.insert(process)
            {
                host.spawn(at, keep_full(handles.cluster.ipfs().clone(), files.clone()));
            }
        }
        let busy = Vec::from_iter(
            files
                .lock()
                .iter()
                .filter(|(_, file)| !file.is_finished)
                .map(|(number, _)| *number),
        );
        let mut cids = busy.into_iter().filter_map(workload::cid);
        cids.try_for_each(|cid| self.observe(Observation::ClaimRequested { cid, at }))
    }

    pub(super) fn check_trash_finished(&self) -> Result<(), Violation> {
        let files = self.workload.trash_files().lock();
        match files.iter().find(|(_, file)| !file.is_finished) {
            None => Ok(()),
            Some((number, file)) => Err(file.obstacle.clone().unwrap_or_else(|| {
                violated(
                    "requests-completed",
                    format!("the client of file {number} has not finished"),
                )
            })),
        }
    }

    /// Fails if too few files were in the trash during a collection.
    pub(super) fn verify_trash(&mut self) -> Result<(), Violation> {
        let files = self.workload.trash_files().lock();
        let read = files.values().filter(|file| file.stage == Stage::Read);
        let spared = read.clone().filter(|file| file.has_met_collection).count();
        let (read, all) = (read.count(), files.len());
        drop(files);
        let summary = format!(
            "trash: clients restored and read {read} of {all} files, {spared} after a collection"
        );
        if spared < self.trash.config.spared_min {
            return Err(violated("trash-meets-collections", summary));
        }
        if all > 0 {
            self.report_event(&summary);
        }
        Ok(())
    }
}

async fn keep_full(ipfs: SharedIpfs, files: TrashFiles) {
    loop {
        match fill_until_collected(&ipfs).await {
            Ok(()) => note_collection(&ipfs, &files).await,
            Err(error) => tracing::debug!(%error, "failed to fill store"),
        }
        sleep(FILL_INTERVAL).await;
    }
}

/// Stores one block of garbage, and returns when that block is gone.
///
/// The node protects the other blocks as completed uploads. So a collection never frees enough, and takes all
/// that it may take.
async fn fill_until_collected(ipfs: &SharedIpfs) -> Result<(), IpfsError> {
    let mut ballast = BALLAST.flat_map(workload::blocks);
    let Some(garbage) = ballast.next() else {
        return Ok(());
    };
    let cid = garbage.cid;
    ipfs.begin_upload().put(vec![garbage]).await?;
    while !ipfs.lacks_block(cid).await {
        while ipfs.repo_stat().await?.repo_size <= FULL_STORE_BYTES / 100 * 91
            && let Some(block) = ballast.next()
        {
            ipfs.block_put(vec![block]).await?;
        }
        sleep(FILL_INTERVAL).await;
    }
    Ok(())
}

async fn note_collection(ipfs: &SharedIpfs, files: &TrashFiles) {
    let trashed = Vec::from_iter(
        files
            .lock()
            .iter()
            .filter(|(_, file)| file.stage == Stage::Trashed)
            .map(|(number, _)| *number),
    );
    for number in trashed {
        if let Some(cid) = workload::cid(number)
            && !ipfs.lacks_block(cid).await
        {
            files.lock().entry(number).or_default().has_met_collection = true;
        }
    }
}
