//! Connects openraft to the network, the log and the state of this peer.
//!
//! This module defines openraft's type parameters and its configuration. The other modules
//! of the consensus use the aliases of this module, never those of openraft.

pub(super) mod commit_notice;
pub(super) mod compaction;
pub(super) mod election;
pub(super) mod full_disk;
pub(super) mod known_entries;
pub(super) mod log_store;
pub(super) mod network;
pub(super) mod proposer;
pub(super) mod server;
pub(super) mod state_machine;
pub(super) mod wire;

use std::fmt;

use bytes::Bytes;
use ipfs_cluster_protocol::{
    command::Outcome,
    id::{Incarnation, PeerId},
    pin::Pin,
    time::Timestamp,
};
use openraft::{EmptyNode, SnapshotPolicy, impls::leader_id_std, type_config::alias};
use serde::{Deserialize, Serialize};

/// ID of a Raft node: a peer in one of its incarnations.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct NodeId {
    peer: PeerId,
    incarnation: Incarnation,
}

impl NodeId {
    pub(crate) fn new(peer: PeerId, incarnation: Incarnation) -> Self {
        Self { peer, incarnation }
    }

    pub(crate) fn peer(&self) -> &PeerId {
        &self.peer
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }
}

/// Creates the node IDs in openraft's test suite.
#[cfg(test)]
impl From<u64> for NodeId {
    fn from(n: u64) -> Self {
        let mut bytes = vec![0x12, 0x20];
        bytes.extend_from_slice(&[7; 24]);
        bytes.extend_from_slice(&n.to_be_bytes());
        let peer = PeerId::from_bytes(&bytes).expect("valid sha2-256 multihash");
        Self::new(peer, Incarnation(1))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.peer, self.incarnation)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Encoded [`CommandBatch`](ipfs_cluster_protocol::command::CommandBatch). Only the leader encodes
/// it, and only the state machine decodes it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncodedBatch(pub(crate) Bytes);

impl fmt::Debug for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Outcomes of the commands in a log entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandOutcomes {
    /// Time of the entry.
    pub(crate) time: Timestamp,
    /// Outcomes in the order of the commands.
    pub(crate) outcomes: Vec<Outcome>,
    /// Pins that the commands created or changed for a client, in the same order.
    pub(crate) pins: Vec<Option<Pin>>,
}

pub(crate) type LeaderId = leader_id_std::LeaderId<u64, NodeId>;

openraft::declare_raft_types!(
    pub(crate) TypeConfig:
        D = EncodedBatch,
        R = CommandOutcomes,
        NodeId = NodeId,
        Node = EmptyNode,
        LeaderId = LeaderId,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type Raft = openraft::Raft<TypeConfig, state_machine::StateMachine>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<TypeConfig>;

/// Time limit for the response to a heartbeat. openraft also derives its tick from the value.
const HEARTBEAT_INTERVAL_MS: u64 = 1000;
/// Election timeouts of openraft. Normally, [`election`] replaces a lost leader earlier.
const ELECTION_TIMEOUT_MS: std::ops::Range<u64> = 3000..5000;
/// Time for which a removed leader still responds to the clients and followers.
const REMOVED_LEADER_DELAY_MS: u64 = 200;

/// Returns openraft's configuration.
pub(super) fn config() -> Result<openraft::Config, openraft::ConfigError> {
    openraft::Config {
        cluster_name: "ipfs-cluster".into(),
        heartbeat_interval: HEARTBEAT_INTERVAL_MS,
        // `election` sends the heartbeats.
        enable_heartbeat: false,
        election_timeout_min: ELECTION_TIMEOUT_MS.start,
        election_timeout_max: ELECTION_TIMEOUT_MS.end,
        enable_pre_vote: Some(true),
        // `history` permits elections, and makes a member harmless that has lost the end of its log.
        enable_elect: false,
        allow_log_reversion: Some(true),
        // `compaction` triggers snapshots and purges by the size of the log.
        snapshot_policy: SnapshotPolicy::Never,
        replication_lag_threshold: u64::MAX,
        max_in_snapshot_log_to_keep: u64::MAX,
        // `log_store` limits the size of the requests in bytes.
        max_payload_entries: 1024,
        // Followers sync an entry at the same time as the leader.
        broadcast_submitted_on_append: Some(true),
        // Followers may have entries that the leader lost in a crash. If the leader continued in
        // its old term, it would use the same log IDs for other entries.
        enable_leader_restore: Some(false),
        removed_leader_step_down: openraft::StepDownPolicy::After(REMOVED_LEADER_DELAY_MS),
        api_channel_size: Some(4096),
        notification_channel_size: Some(4096),
        backoff: "50ms 100ms 200ms ...1s".into(),
        ..Default::default()
    }
    .validate()
}
