//! Finds and follows the corrupt blocks of Kubo.
//!
//! Kubo keeps such a block, and does not know its pins. Its first report therefore schedules a pass, also during another
//! one. So does its absence, because `ipfs repo verify --drop` also deletes the blocks that the peer does not know.
//!
//! **Invariant:** the overview warns until the block is whole. If a check has found it gone, it warns until a later
//! pass has read all copies.

use std::time::Duration;

use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode,
    integrity::{BlockEvent, BlockState},
    kubo::only_kubo_reads,
};
use ipfs_cluster_protocol::{id::Cid, rpc::RpcRequest, state::query, time::Timestamp};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{damage::Damage, events::send_to_members};
use crate::cluster::Cluster;

/// Interval and timeout of the checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Number of checks that together read all blocks.
const TURNS: u64 = 8;
/// Maximum number of blocks in a request to hash them.
pub(super) const SEARCHED_BLOCKS_MAX: usize = 32;

/// Records a block. Returns whether the peer begins to follow it.
pub(super) fn add(cluster: &Cluster, cid: Cid) -> bool {
    let (ledger, now) = (cluster.ledger(), wall_clock());
    let is_new = ledger.suspects.add_block(cid, now);
    ledger.add_damage(match is_new {
        true => Damage::UnexpectedBlock(cid),
        false if ledger.suspects.blocks().contains(&cid) => Damage::FollowedBlock(cid),
        false => Damage::Block(cid),
    });
    if is_new {
        tracing::error!(%cid, "IPFS node has corrupt block");
        // Kubo may have accepted the block for a new pin since a walk has found it.
        ledger.add_damage(Damage::Symptom(now));
        cluster.report_damage();
    }
    is_new
}

/// Reports a block if Kubo has it with wrong bytes. The embedded node reports such a block itself, during this read.
pub(super) async fn report_if_corrupt(node: &dyn IpfsNode, cid: Cid) {
    if node.stored_blocks().read(&[cid]).await == Ok(vec![BlockState::Corrupt]) {
        let _ = node.block_events().send(BlockEvent::KeptCorrupt(cid));
    }
}

/// Lets the members hash the blocks that reads are waiting for, or that are corrupt here. Kubo does not tell that it sends wrong bytes, or none.
pub(super) async fn ask_members(cluster: &Cluster, mut searched: mpsc::Receiver<(Cid, Cid)>) {
    let mut blocks = Vec::new();
    while searched.recv_many(&mut blocks, SEARCHED_BLOCKS_MAX).await > 0 {
        send_to_members(cluster, RpcRequest::HashBlocks(std::mem::take(&mut blocks))).await;
        sleep(CHECK_INTERVAL).await;
    }
}

impl Cluster {
    /// Responds to [`RpcRequest::HashBlocks`].
    pub(crate) async fn hash_blocks(&self, blocks: Vec<(Cid, Cid)>) {
        for (cid, root) in blocks.into_iter().take(SEARCHED_BLOCKS_MAX) {
            let checks = async {
                report_if_corrupt(&**self.ipfs(), cid).await;
                let pins = self.read_state(move |state| query::pins_by_cid(state, &[cid, root]));
                for pin in pins.await.unwrap_or_default().into_iter().flatten() {
                    self.check_copy_without(pin, cid).await;
                }
            };
            if timeout(CHECK_INTERVAL, checks).await.is_err() {
                return;
            }
        }
    }
}

/// Checks the blocks of one turn. Without a turn, checks all of them at the end of a pass, which may have read all copies
/// since `verified_at`.
pub(super) async fn check(cluster: &Cluster, turn: Option<u64>, verified_at: Option<Timestamp>) {
    let (suspects, stored) = (&cluster.ledger().suspects, cluster.ipfs().stored_blocks());
    let (blocks, mut missing) = (suspects.blocks(), Vec::new());
    if blocks.is_empty() {
        return;
    }
    let mut is_kept = false;
    for (n, cid) in (0..).zip(blocks) {
        // One block keeps the warning, so the others can take turns.
        if is_kept && turn.is_some_and(|turn| n % TURNS != turn) {
            continue;
        }
        let read_at = wall_clock();
        match timeout(CHECK_INTERVAL, stored.read_large(&cid)).await {
            Ok(Ok(Some(BlockState::Whole(_)))) => {
                suspects.remove_block(cid);
                cluster.ledger().set_block_whole(cid);
            }
            Ok(Ok(Some(BlockState::Missing))) => missing.push(cid),
            Ok(Ok(_)) => {
                suspects.set_kept(read_at);
                is_kept = true;
            }
            Ok(Err(refusal @ IpfsError::Rejected(_))) => {
                if only_kubo_reads(&refusal) {
                    suspects.set_kept(read_at);
                }
                is_kept = true;
            }
            _ => break,
        }
    }
    if let Some(since) = suspects.set_missing(&missing) {
        cluster.ledger().add_damage(Damage::Dropped(since));
    }
    if let Some(started_at) = verified_at {
        suspects.set_verified(started_at, wall_clock());
    }
    cluster.report_damage();
}

/// Repeats the check, and ends the delay of the repairs that have waited for a block. Never returns.
pub(super) async fn follow(cluster: &Cluster) {
    for turn in (0..TURNS).cycle() {
        sleep(CHECK_INTERVAL).await;
        check(cluster, Some(turn), None).await;
        let seqs = cluster.ledger().take_repairable();
        if !seqs.is_empty() {
            let pins = cluster.read_state(move |state| query::live_pins(state, &seqs));
            for pin in pins.await.unwrap_or_default() {
                cluster.tracker().recover(pin.spec.cid).await;
            }
        }
    }
}
