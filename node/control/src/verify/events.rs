//! Turns damage and its repair into events of all members, log lines and metrics.

use std::{
    future::pending,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use futures::future::join_all;
use ipfs_cluster_ipfs::integrity::BlockEvent;
use ipfs_cluster_protocol::{
    id::{Cid, PeerId},
    rpc::{DamageEvent, RpcRequest},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, broadcast::error::RecvError, mpsc},
    time::{Instant, timeout},
};

use super::{corrupt, damage::Damage};
use crate::cluster::Cluster;

/// Maximum number of events in each [`BUDGET_PERIOD`], so that a failing disk does not displace all
/// other events. The metrics count further damage, too.
const EVENTS_PER_PERIOD_MAX: usize = 200;
const BUDGET_PERIOD: Duration = Duration::from_secs(600);
/// Timeout for sending a request to a member.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Events that the members have yet to receive.
#[derive(Debug, Default)]
pub(super) struct EventQueue {
    queued: Mutex<Queued>,
    added: Notify,
    /// Numbers of events about copies and about blocks. Each pair counts damage and repairs.
    pub(super) counts: [[AtomicU64; 2]; 2],
}

#[derive(Debug, Default)]
struct Queued {
    events: Vec<DamageEvent>,
    /// Start of the period, and number of its events.
    period: Option<(Instant, usize)>,
}

impl EventQueue {
    pub(super) fn push(&self, event: DamageEvent) {
        let counts = &self.counts[usize::from(event.cid.is_none())];
        counts[usize::from(event.is_repaired)].fetch_add(1, Ordering::Relaxed);
        let mut queued = self.queued.lock();
        let period = queued.period.filter(|(at, _)| at.elapsed() < BUDGET_PERIOD);
        let (start, count) = period.unwrap_or((Instant::now(), 0));
        if count >= EVENTS_PER_PERIOD_MAX || queued.events.len() >= EVENTS_PER_PERIOD_MAX {
            return;
        }
        // The IPFS node logs its blocks.
        match (event.cid, event.is_repaired) {
            (Some(cid), true) => tracing::info!(%cid, "repaired damaged copy"),
            (Some(cid), false) => tracing::error!(%cid, cause = event.detail, "found damaged copy"),
            (None, _) => {}
        }
        queued.period = Some((start, count + 1));
        queued.events.push(event);
        self.added.notify_one();
    }
}

/// Reports the corrupt blocks that any reader of the IPFS node finds. Never returns.
pub(super) async fn follow_blocks(
    cluster: &Cluster,
    searches: mpsc::Sender<(Cid, Cid)>,
    finds: mpsc::Sender<(Cid, Cid)>,
) {
    let mut blocks = cluster.ipfs().stored_blocks().events();
    loop {
        let (is_repaired, detail) = match blocks.recv().await {
            Ok(BlockEvent::Corrupt(cid)) => {
                cluster.ledger().add_damage(Damage::FollowedBlock(cid));
                (false, format!("block {cid} is corrupt"))
            }
            Ok(BlockEvent::KeptCorrupt(cid)) if corrupt::add(cluster, cid) => {
                // No fetch reads the other copies of this block, and a removal may be about to rely on them.
                let _ = finds.try_send((cid, cid));
                (false, format!("block {cid} is corrupt"))
            }
            Ok(BlockEvent::Replaced(cid)) => {
                cluster.ledger().set_block_whole(cid);
                (true, format!("block {cid} is replaced"))
            }
            Ok(BlockEvent::Searched { cid, root }) => {
                // If the queue is full, a later read reports the block again.
                let _ = searches.try_send((cid, root));
                continue;
            }
            Ok(_) => continue,
            Err(RecvError::Lagged(_)) => {
                record_found_damage(cluster);
                continue;
            }
            Err(RecvError::Closed) => return pending().await,
        };
        let event = DamageEvent::new(is_repaired, None, detail);
        cluster.ledger().events.push(event);
    }
}

/// Follows the damage that the IPFS node cannot attribute to a block. Never returns.
pub(super) async fn follow_reports(cluster: &Cluster) {
    let mut reports = cluster.ipfs().damage_reports();
    // The store also finds damage while it opens.
    reports.mark_changed();
    while reports.changed().await.is_ok() {
        record_found_damage(cluster);
    }
    pending().await
}

fn record_found_damage(cluster: &Cluster) {
    if cluster.ipfs().has_found_damage() {
        cluster.ledger().add_damage(Damage::Copies);
    }
}

/// Sends the events to all members. A member that is down misses them. Never returns.
pub(super) async fn distribute(cluster: &Cluster) {
    let (queue, local_peer) = (&cluster.ledger().events, cluster.net().local_peer());
    loop {
        queue.added.notified().await;
        let events = std::mem::take(&mut queue.queued.lock().events);
        if !events.is_empty() {
            let peer = local_peer.clone();
            send_to_members(cluster, RpcRequest::Damage { peer, events }).await;
        }
    }
}

/// Sends a request to this peer and to the connected members, and ignores the responses.
pub(super) async fn send_to_members(cluster: &Cluster, request: RpcRequest) {
    let (net, members) = (cluster.net(), cluster.member_watch());
    let members: Vec<PeerId> = members.borrow().members.keys().cloned().collect();
    let is_reachable = |peer: &&PeerId| *peer == net.local_peer() || net.is_connected(peer);
    let send = |member| timeout(SEND_TIMEOUT, cluster.call(member, request.clone()));
    join_all(members.iter().filter(is_reachable).map(send)).await;
}
