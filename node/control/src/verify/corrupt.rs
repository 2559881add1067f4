//! Follows the corrupt blocks that reads have found on Kubo.
//!
//! Kubo keeps such a block, and does not know its pins. Its first report therefore starts a pass.
//!
//! **Invariant:** the overview warns until the block is whole, or until it is gone and that pass has ended.

use std::time::Duration;

use ipfs_cluster_ipfs::integrity::BlockState;
use ipfs_cluster_protocol::id::Cid;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;

/// Interval and timeout of the checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Records a block. Returns whether it is new.
pub(super) fn add(cluster: &Cluster, cid: Cid) -> bool {
    let is_new = cluster.ledger().add_corrupt_block(cid);
    if is_new {
        tracing::error!(%cid, "IPFS node has corrupt block");
        cluster.verifier().passes.set_suspect();
        cluster.report_damage();
    }
    is_new
}

/// Forgets the resolved blocks up to the first other one.
pub(super) async fn check(cluster: &Cluster) {
    let ledger = cluster.ledger();
    while let Some(&cid) = ledger.corrupt_blocks().first() {
        let blocks = cluster.ipfs().stored_blocks();
        let read = timeout(CHECK_INTERVAL, blocks.read(&[cid])).await;
        match read.ok().and_then(Result::ok).as_deref() {
            Some([BlockState::Whole(_)]) => {}
            Some([BlockState::Missing]) if !cluster.verifier().passes.has_scheduled() => {}
            _ => return,
        }
        ledger.remove_corrupt_block(&cid);
        cluster.report_damage();
    }
}

/// Never returns.
pub(super) async fn follow(cluster: &Cluster) {
    loop {
        sleep(CHECK_INTERVAL).await;
        check(cluster).await;
    }
}
