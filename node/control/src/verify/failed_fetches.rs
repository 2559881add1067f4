//! Hashes the copies that other members fail to fetch, because Kubo does not tell that it lacks a wanted block.
//!
//! The cause can also be the network, and concern all pins. The peer therefore hashes one copy at a time, and rests
//! after it. It repeats a hash only after a change of the pin, after damage, or in the next period of a day or more.

use std::time::Duration;

use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    api::failure::PinFailure,
    id::{PeerId, PinSeq},
    limits::PAGE_MAX,
    pin::PinPhase,
    state::query,
};
use roaring::RoaringTreemap;
use tokio::time::{Instant, sleep};

use super::pass::{ATTEMPTS_MAX, SCHEDULED_REST, Throttle, is_repair_paused};
use crate::cluster::{Cluster, ClusterError};

/// Pause between two pages of failing pins, and before another attempt.
const INTERVAL: Duration = Duration::from_secs(5);
/// Longest rest after a copy, because the other failing pins wait for it.
const REST_MAX: Duration = Duration::from_secs(600);
/// Number of pauses in a day. The time of the hashes does not count, so huge copies leave the disk idle, too.
const PAUSES_PER_DAY: u64 = 24 * 3600 / INTERVAL.as_secs();

/// Follows the failing pins. Never returns.
pub(super) async fn follow(cluster: &Cluster, rate: &Throttle) {
    let mut unexamined = RoaringTreemap::new();
    loop {
        for _ in 0..PAUSES_PER_DAY {
            sleep(INTERVAL).await;
            if unexamined.is_empty() {
                unexamined = cluster.replicas().failing_pins_with_copy();
            }
            if let Err(error) = examine_page(cluster, &mut unexamined, rate).await {
                tracing::debug!(%error, "failed to hash copy of failing pin");
            }
        }
        cluster.ledger().forget_examined();
    }
}

/// Removes the first pins from the set, and hashes their copies if that is due.
async fn examine_page(
    cluster: &Cluster,
    unexamined: &mut RoaringTreemap,
    rate: &Throttle,
) -> Result<(), ClusterError> {
    for seq in Vec::from_iter(unexamined.iter().take(PAGE_MAX).map(PinSeq)) {
        unexamined.remove(seq.0);
        if is_shown(cluster, seq)
            && !cluster.ledger().is_examined(seq)
            && may_wait_for_block(cluster, seq)
        {
            examine(cluster, seq, rate).await?;
        }
    }
    Ok(())
}

/// Hashes a copy. An outage during the read uses up an attempt, too, because the read may have caused it.
async fn examine(cluster: &Cluster, seq: PinSeq, rate: &Throttle) -> Result<(), ClusterError> {
    let mut attempts = 0;
    while attempts < ATTEMPTS_MAX {
        rate.wait().await;
        while is_repair_paused(cluster).await? || cluster.ipfs().id().await.is_err() {
            sleep(INTERVAL).await;
        }
        let pins = cluster.read_state(move |state| query::live_pins(state, &[seq]));
        let Some(pin) = pins.await?.pop().filter(|_| is_shown(cluster, seq)) else {
            break;
        };
        let (cid, started_at) = (pin.spec.cid, Instant::now());
        let Some(found) = cluster.examine_for_fetch(pin).await else {
            sleep(INTERVAL).await;
            continue;
        };
        // A release can join the check, so the reads themselves have no pauses.
        let rest = REST_MAX.min(started_at.elapsed() * SCHEDULED_REST);
        let Err(error @ IpfsError::Unreachable(_)) = found else {
            sleep(rest).await;
            break;
        };
        tracing::warn!(%cid, %error, "failed to hash copy after failed fetch");
        attempts += 1;
        sleep(rest.max(INTERVAL)).await;
    }
    Ok(())
}

fn is_shown(cluster: &Cluster, seq: PinSeq) -> bool {
    cluster.own_phase(seq) == Some(PinPhase::Pinned)
}

/// Returns whether a member fails to fetch a pin for a reason that a lost block explains.
fn may_wait_for_block(cluster: &Cluster, seq: PinSeq) -> bool {
    let members = cluster.member_watch();
    let members: Vec<PeerId> = members.borrow().members.keys().cloned().collect();
    cluster.status_tables().read(|tables| {
        let mut shown = members.iter().map(|peer| tables.last_status(peer, seq));
        shown.any(|status| match status {
            Some((PinPhase::PinError | PinPhase::UnexpectedlyUnpinned, Some(info))) => {
                let failure = PinFailure::parse(&info.error);
                info.attempts > 0
                    && matches!(failure, PinFailure::Stalled { .. } | PinFailure::Other(_))
            }
            _ => false,
        })
    })
}
