//! Raises the feature level of a cluster that an older version has created.
//!
//! The leader does so as soon as all members support the new level. Later, one unreachable member
//! would prevent it, and with it the maintenance that the failure requires.
//!
//! The state hashes start with the new level, because the members have converted the states of
//! version 0.1.0 at different log entries.

use std::time::Duration;

use ipfs_cluster_protocol::{id::PeerId, mutation::announced_level, state::StateHeader};
use tokio::time::Instant;

use super::Leader;

/// Interval of the attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Raises the level while this peer leads. Never returns.
pub async fn run(leader: Leader) {
    let mut ticks = tokio::time::interval(RETRY_INTERVAL);
    loop {
        ticks.tick().await;
        let header = leader.read_state(|state| StateHeader::load(state)).await;
        let is_current = |header: &StateHeader| {
            header.feature_level >= announced_level() && !header.is_hash_pending
        };
        if header.is_ok_and(|header| is_current(&header)) {
            return std::future::pending().await;
        }
        if leader.is_leader() && leader.is_connected_to_all() {
            let deadline = Instant::now() + RETRY_INTERVAL;
            let raised = leader.ensure_feature_level(announced_level(), deadline);
            if let Err(e) = raised.await {
                tracing::debug!(error = %e, "failed to raise feature level");
            }
        }
    }
}

impl Leader {
    /// Returns whether this peer has a connection to each other member.
    fn is_connected_to_all(&self) -> bool {
        let members = self.0.consensus.members();
        let members: Vec<PeerId> = members.borrow().members.keys().cloned().collect();
        let net = &self.0.net;
        let mut others = members.iter().filter(|peer| *peer != net.local_peer());
        others.all(|peer| net.is_connected(peer))
    }
}
