//! Explanation why a pin is not replicated.

use std::fmt;

use ipfs_cluster_core::id::{Cid, PeerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    claim::ClaimInfo,
    network::{ProviderSearch, Reachability},
    overview::ReplicaClass,
    pin::Pin,
    time::Time,
};

/// Progress of a pin, with the cause of missing replicas and the next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PinExplanation {
    /// Requested CID.
    pub cid: Cid,
    /// Pin in the cluster. `null` if the CID is not pinned.
    pub pin: Option<Pin>,
    /// Total size of the blocks in bytes, or 0 if unknown.
    pub size: u64,
    /// Class of the pin. `null` if the CID is not pinned.
    pub class: Option<ReplicaClass>,
    /// Number of live replicas.
    pub replicas: u32,
    /// Number of live replicas that the pin needs.
    pub minimum: u32,
    /// First cause that applies.
    pub cause: PinCause,
    /// Description of the cause in one sentence, with names and numbers.
    pub message: String,
    /// Next step. A command comes last, after a colon. Empty if no action is necessary.
    pub hint: String,
    /// Whether IPFS nodes outside the cluster can find the content. `null` if the CID is not pinned.
    #[serde(default)]
    pub discovery: Option<PinDiscovery>,
    /// Whether web pages can load the content from the peers. `null` if no live peer has the content.
    #[serde(default)]
    pub browsers: Option<BrowserAccess>,
    /// First 10 claims that keep the pin. `/pins/CID/claims` lists all of them.
    #[serde(default)]
    pub claims: Vec<ClaimInfo>,
    /// Peers that should store the content.
    pub peers: Vec<ExplainedPeer>,
    /// Other peers.
    pub candidates: Vec<PinCandidate>,
}

/// Whether IPFS nodes outside the cluster can find a pin, with the next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PinDiscovery {
    /// Best status of all peers with the content.
    pub status: DiscoveryStatus,
    /// Description of the status in one sentence, with the names of the peers.
    pub message: String,
    /// Next step. A command comes last, after a colon. Empty if no action is necessary.
    pub hint: String,
}

/// Whether IPFS clients in web pages can find and load a pin, with the next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrowserAccess {
    /// Number of peers that have announced the pin, and whose gateway responds over HTTPS.
    pub providers: usize,
    /// `yes`, `no` or `unknown`, followed by the reason.
    pub message: String,
    /// Next step. A command comes last, after a colon. Empty if no action is necessary.
    pub hint: String,
}

/// Announcement of a pin on the public IPFS network, best status first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum DiscoveryStatus {
    /// Other IPFS nodes can find the pin in the DHT.
    Announced,
    /// The peer uses Kubo, which announces its pins according to its own configuration.
    Kubo,
    /// The peer has not announced the pin yet, or the last announcement has expired.
    Pending,
    /// Other IPFS nodes cannot connect to the peer.
    NoPublicAddress,
    /// The peer has more pins than its earlier version can announce.
    OverLimit,
    /// The configuration of the peer disables announcements.
    Disabled,
    /// Only the parts of the content have pins, and peers do not announce them.
    Sharded,
    /// No peer that responds has the content.
    NoReplica,
    /// The peers do not report the status, or only a newer version knows it.
    #[serde(other)]
    Unknown,
}

impl DiscoveryStatus {
    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Announced => "announced",
            Self::Kubo => "kubo",
            Self::Pending => "pending",
            Self::NoPublicAddress => "no_public_address",
            Self::OverLimit => "over_limit",
            Self::Disabled => "disabled",
            Self::Sharded => "sharded",
            Self::NoReplica => "no_replica",
            Self::Unknown => "unknown",
        }
    }
}

/// Progress of a peer that should store a pin. Unknown values are `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedPeer {
    /// Peer ID.
    pub id: PeerId,
    /// Configured name.
    pub name: String,
    /// Progress of the peer.
    pub status: ReplicaStatus,
    /// Start of this status.
    pub since: Option<Time>,
    /// Number of failed attempts since the last success or change of the pin.
    pub attempts: Option<u32>,
    /// Number of blocks that arrived in the latest attempt.
    pub blocks: Option<u64>,
    /// Last error. `null` if there is none.
    pub error: Option<String>,
    /// Time of the next attempt after a failure.
    pub next_attempt: Option<Time>,
    /// Providers that the peer has found, while it lacks the content.
    #[serde(default)]
    pub search: Option<ProviderSearch>,
    /// Way in which other IPFS nodes reach the embedded node of the peer.
    #[serde(default)]
    pub reachability: Option<Reachability>,
}

/// Peer without an allocation of the pin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PinCandidate {
    /// Peer ID.
    pub id: PeerId,
    /// Configured name.
    pub name: String,
    /// Reason why the peer cannot take a replica now. `null` if it can.
    pub reason: Option<String>,
}

/// Progress of a peer with the content of a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaStatus {
    /// The IPFS node has pinned the content.
    Pinned,
    /// The IPFS node fetches the content.
    Fetching,
    /// The last attempt failed, and the peer waits for the next one.
    Waiting,
    /// The peer fetches other pins first.
    Queued,
    /// The IPFS node of the peer does not respond.
    IpfsUnreachable,
    /// The peer does not respond.
    Down,
    /// Status that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl ReplicaStatus {
    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pinned => "pinned",
            Self::Fetching => "fetching",
            Self::Waiting => "waiting",
            Self::Queued => "queued",
            Self::IpfsUnreachable => "ipfs_unreachable",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

/// Cause of missing replicas, in the order in which the causes are checked. If no peer has a replica
/// and a peer failed to fetch the content, that failure is the cause. A pin with its minimum
/// of live replicas is `replicated`, unless a rule cannot be met.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum PinCause {
    /// The CID is not pinned.
    NotPinned,
    /// The pin had a replica, and no peer has one any more.
    Lost,
    /// The content is larger than the limit of the pin.
    TooLarge,
    /// Too few available peers have the tags that a rule of the pin requires.
    RuleUnmet,
    /// No leader has a quorum, so the pin cannot move to other peers.
    QuorumLost,
    /// Too few peers can store the content.
    NoTarget,
    /// A peer that should store the content does not respond.
    PeerDown,
    /// A peer that should store the content cannot reach its IPFS node.
    IpfsUnreachable,
    /// The disk of a peer that should store the content is almost full, or refuses writes.
    DiskFull,
    /// The pin lost a replica, and the repair is paused.
    RepairPaused,
    /// The peers fetch other pins first.
    Queued,
    /// No peer has received a block.
    NoProvider,
    /// A peer has received some blocks, then none.
    FetchStalled,
    /// The peers fetch the content.
    Fetching,
    /// The pin has its minimum of live replicas.
    Replicated,
    /// Cause that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl PinCause {
    /// All causes of this version.
    pub const ALL: [Self; 15] = [
        Self::NotPinned,
        Self::Lost,
        Self::TooLarge,
        Self::RuleUnmet,
        Self::QuorumLost,
        Self::NoTarget,
        Self::PeerDown,
        Self::IpfsUnreachable,
        Self::DiskFull,
        Self::RepairPaused,
        Self::Queued,
        Self::NoProvider,
        Self::FetchStalled,
        Self::Fetching,
        Self::Replicated,
    ];

    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotPinned => "not_pinned",
            Self::Lost => "lost",
            Self::TooLarge => "too_large",
            Self::RuleUnmet => "rule_unmet",
            Self::QuorumLost => "quorum_lost",
            Self::NoTarget => "no_target",
            Self::PeerDown => "peer_down",
            Self::IpfsUnreachable => "ipfs_unreachable",
            Self::DiskFull => "disk_full",
            Self::RepairPaused => "repair_paused",
            Self::Queued => "queued",
            Self::NoProvider => "no_provider",
            Self::FetchStalled => "fetch_stalled",
            Self::Fetching => "fetching",
            Self::Replicated => "replicated",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for PinCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_json() {
        for cause in PinCause::ALL {
            assert_eq!(serde_json::to_value(cause).unwrap(), cause.as_str());
        }
        for status in [
            ReplicaStatus::Pinned,
            ReplicaStatus::Fetching,
            ReplicaStatus::Waiting,
            ReplicaStatus::Queued,
            ReplicaStatus::IpfsUnreachable,
            ReplicaStatus::Down,
        ] {
            assert_eq!(serde_json::to_value(status).unwrap(), status.as_str());
        }
        for status in [
            DiscoveryStatus::Announced,
            DiscoveryStatus::Kubo,
            DiscoveryStatus::Pending,
            DiscoveryStatus::NoPublicAddress,
            DiscoveryStatus::OverLimit,
            DiscoveryStatus::Disabled,
            DiscoveryStatus::Sharded,
            DiscoveryStatus::NoReplica,
        ] {
            assert_eq!(serde_json::to_value(status).unwrap(), status.as_str());
        }
        let newer: PinCause = serde_json::from_str("\"other\"").unwrap();
        assert_eq!(newer, PinCause::Unknown);
    }
}
