//! Tells the feature level, and raises that of a cluster that an older version has created.
//!
//! The leader raises it as soon as all members support the new level. Later, one unreachable member
//! would prevent it, and with it the maintenance that the failure requires.
//!
//! The state hashes start with the new level, because the members have converted the states of
//! version 0.1.0 at different log entries.

use std::{sync::atomic::Ordering, time::Duration};

use ipfs_cluster_protocol::{
    command::Command,
    hello,
    id::PeerId,
    mutation::{Mutation, announced_level, is_injected},
    rpc::WriteError,
    state::{StateHeader, query},
};
use ipfs_cluster_runtime::net::Protocol;
use tokio::time::{Instant, sleep, timeout_at};

use super::Leader;
use crate::cluster::{Cluster, ClusterError};

/// Interval of the attempts. It is short, because removals have no undo until one succeeds.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Time in which the members have to tell their levels.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Raises the level while this peer leads. Never returns.
pub async fn run(leader: Leader) {
    loop {
        let header = leader.read_state(|state| StateHeader::load(state)).await;
        let is_current = |header: &StateHeader| {
            header.feature_level >= announced_level() && !header.is_hash_pending
        };
        if header.is_ok_and(|header| is_current(&header)) {
            return std::future::pending().await;
        }
        if leader.is_leader() && leader.is_connected_to_all() {
            let deadline = Instant::now() + ATTEMPT_TIMEOUT;
            let raised = leader.ensure_feature_level(announced_level(), deadline);
            if let Err(e) = raised.await {
                tracing::debug!(error = %e, "failed to raise feature level");
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

impl Cluster {
    /// Like [`Leader::has_level`], within the write timeout.
    pub(crate) async fn has_level(&self, level: u32) -> Result<bool, ClusterError> {
        self.has_level_within(level, self.0.settings.write_timeout)
            .await
    }

    pub(in crate::cluster) async fn has_level_within(
        &self,
        level: u32,
        limit: Duration,
    ) -> Result<bool, ClusterError> {
        Ok(self
            .0
            .leader
            .has_level(level, Instant::now() + limit)
            .await?)
    }
}

impl Leader {
    /// Returns whether the cluster has a feature level. Works on any peer.
    ///
    /// Only a "no" needs a quorum, and the state of this peer is then the latest. Otherwise, a peer that
    /// is behind would write as in an older cluster: without claims, shares or an undo.
    pub(super) async fn has_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> Result<bool, WriteError> {
        if self.0.feature_level.load(Ordering::Relaxed) >= level {
            return Ok(true);
        }
        Box::pin(async move {
            if self.applied_level().await? >= level {
                return Ok(true);
            }
            let barrier = self.read_barrier(deadline).await;
            barrier.map_err(|_| WriteError::NotLeader { leader: None })?;
            Ok(self.applied_level().await? >= level)
        })
        .await
    }

    /// Returns the level in the state of this peer, which may be behind.
    pub(in crate::cluster) async fn applied_level(&self) -> Result<u32, WriteError> {
        let level = self.read_state(StateHeader::load).await?.feature_level;
        self.0.feature_level.fetch_max(level, Ordering::Relaxed);
        Ok(level)
    }

    /// Raises the feature level to at least `level`. All members must support this level.
    pub(super) async fn ensure_feature_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        if self.0.feature_level.load(Ordering::Relaxed) >= level {
            return Ok(());
        }
        Box::pin(self.raise_feature_level(level, deadline)).await
    }

    async fn raise_feature_level(&self, level: u32, deadline: Instant) -> Result<(), WriteError> {
        let _change = self.0.level_change.lock().await;
        if self.applied_level().await? >= level {
            return Ok(());
        }
        let members = self.read_state(query::members).await?;
        let net = &self.0.net;
        for member in &members {
            let features = if member.peer == *net.local_peer() {
                hello::Hello::default().features
            } else {
                match timeout_at(deadline, net.open(&member.peer, Protocol::Rpc)).await {
                    Ok(Ok(stream)) => stream.hello.features,
                    _ => 0,
                }
            };
            if features & hello::feature_bit(level) == 0 && !is_injected(Mutation::LevelRaisedEarly)
            {
                return Err(WriteError::invalid(format!(
                    "feature level {level} is not available: peer {} ({}) is unreachable or has an \
                     older version; start or upgrade the peer",
                    member.name, member.peer
                )));
            }
        }
        let raised = self.propose_internal(Command::RaiseFeatureLevel { level });
        raised.await.map(drop)
    }

    /// Returns whether this peer has a connection to each other member.
    fn is_connected_to_all(&self) -> bool {
        let members = self.0.consensus.members();
        let members: Vec<PeerId> = members.borrow().members.keys().cloned().collect();
        let net = &self.0.net;
        let mut others = members.iter().filter(|peer| *peer != net.local_peer());
        others.all(|peer| net.is_connected(peer))
    }
}
