//! Hashes the copies that other members fail to fetch, because Kubo does not tell that it lacks a wanted block.
//!
//! The cause can also be the network, and concern all pins. The peer therefore hashes one copy at a time, and each
//! only once while its pin fails.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::failure::PinFailure,
    id::{PeerId, PinSeq, Rev},
    limits::PAGE_MAX,
    pin::PinPhase,
    state::query,
};
use roaring::RoaringTreemap;
use tokio::time::sleep;

use super::pass::is_repair_paused;
use crate::cluster::{Cluster, ClusterError};

/// Pause between two pages of failing pins.
const INTERVAL: Duration = Duration::from_secs(5);

/// Follows the failing pins. Never returns.
pub(super) async fn follow(cluster: &Cluster) {
    let (mut hashed, mut unexamined) = (RoaringTreemap::new(), RoaringTreemap::new());
    loop {
        sleep(INTERVAL).await;
        let failing = cluster.replicas().failing_pins_with_copy();
        hashed &= &failing;
        unexamined &= &failing;
        if unexamined.is_empty() {
            unexamined = failing - &hashed;
        }
        for seq in Vec::from_iter(unexamined.iter().take(PAGE_MAX)) {
            unexamined.remove(seq);
            match examine(cluster, PinSeq(seq)).await {
                Ok(true) => hashed.extend([seq]),
                Ok(false) => {}
                Err(_) => break,
            }
        }
    }
}

/// Returns whether the peer has hashed its copy of a pin.
async fn examine(cluster: &Cluster, seq: PinSeq) -> Result<bool, ClusterError> {
    if cluster.own_phase(seq) != Some(PinPhase::Pinned)
        || !may_wait_for_block(cluster, seq)
        || is_repair_paused(cluster).await?
    {
        return Ok(false);
    }
    let pins = cluster.read_state(move |state| query::live_pins(state, &[seq]));
    match pins.await?.pop() {
        Some(pin) => Ok(cluster.wait_for_check(pin).await?),
        None => Ok(false),
    }
}

/// Returns whether a member fails to fetch a pin for a reason that a lost block explains.
fn may_wait_for_block(cluster: &Cluster, seq: PinSeq) -> bool {
    let members = cluster.member_watch();
    let members: Vec<PeerId> = members.borrow().members.keys().cloned().collect();
    cluster.status_tables().read(|tables| {
        let mut shown = members.iter().map(|peer| tables.status(peer, seq, Rev(0)));
        shown.any(|status| match status {
            Some((PinPhase::PinError | PinPhase::UnexpectedlyUnpinned, Some(info))) => matches!(
                PinFailure::parse(&info.error),
                PinFailure::Stalled { .. } | PinFailure::Other(_)
            ),
            _ => false,
        })
    })
}
