//! Follows the corrupt blocks that reads and hashes have found on Kubo.
//!
//! Kubo keeps such a block, and does not know its pins. Its first report therefore schedules a pass, also
//! during another one.
//!
//! **Invariant:** the overview warns until the block is whole, or until it is gone and a later pass over all pins has
//! ended.

use std::time::Duration;

use ipfs_cluster_ipfs::integrity::BlockState;
use ipfs_cluster_protocol::{id::Cid, time::Timestamp};
use ipfs_cluster_runtime::env::wall_clock;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::pass::PassRecord;
use crate::cluster::Cluster;

/// Maximum number of followed blocks. The pass that they start finds further ones.
const BLOCKS_MAX: usize = 64;
/// Interval and timeout of the checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CorruptBlock {
    pub(super) cid: Cid,
    /// `None` after a pass has found the copies that contain the block.
    found_at: Option<Timestamp>,
}

/// Records a block. Returns whether it is new.
pub(super) fn add(cluster: &Cluster, cid: Cid) -> bool {
    let mut blocks = cluster.ledger().corrupt_blocks.lock();
    let found_at = Some(wall_clock());
    if let Some(known) = blocks.iter_mut().find(|block| block.cid == cid) {
        // A newer pin may contain it.
        known.found_at = found_at;
        return false;
    }
    if blocks.len() >= BLOCKS_MAX {
        return false;
    }
    blocks.push(CorruptBlock { cid, found_at });
    drop(blocks);
    tracing::error!(%cid, "IPFS node has corrupt block");
    cluster.verifier().passes.set_suspect();
    cluster.report_damage();
    true
}

/// Checks the blocks at the end of a pass. A time in the future results from a wrong clock.
pub(super) async fn check_after(cluster: &Cluster, pass: &PassRecord) {
    if pass.report.total.is_some() {
        for CorruptBlock { found_at, .. } in cluster.ledger().corrupt_blocks.lock().iter_mut() {
            found_at.take_if(|at| *at <= pass.started_at || *at > wall_clock());
        }
    }
    check(cluster).await;
}

/// Forgets the resolved blocks up to the first other one.
async fn check(cluster: &Cluster) {
    let (blocks, stored) = (
        &cluster.ledger().corrupt_blocks,
        cluster.ipfs().stored_blocks(),
    );
    let first = || blocks.lock().first().copied();
    while let Some(CorruptBlock { cid, found_at }) = first() {
        let read = timeout(CHECK_INTERVAL, stored.read(&[cid])).await;
        match read.ok().and_then(Result::ok).as_deref() {
            Some([BlockState::Whole(_)]) => {}
            Some([BlockState::Missing]) if found_at.is_none() => {}
            _ => return,
        }
        blocks.lock().retain(|block| block.cid != cid);
        cluster.report_damage();
    }
}

/// Repeats the check. Never returns.
pub(super) async fn follow(cluster: &Cluster) {
    loop {
        sleep(CHECK_INTERVAL).await;
        check(cluster).await;
    }
}
