//! Effects of the maintenance of a peer.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Effects of a stop or a drain of a peer. Unknown values are `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerImpact {
    /// Effects if the peer stops now.
    pub if_stopped: StopImpact,
    /// Effects if the pins of the peer move to other peers.
    pub if_drained: DrainImpact,
}

/// Effects if a peer stops now, or of its stop if the peer is down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StopImpact {
    /// Whether the cluster keeps its quorum.
    pub quorum: bool,
    /// Number of voters that would still respond.
    #[serde(default)]
    pub voters_up: u32,
    /// Number of voters.
    #[serde(default)]
    pub voters: u32,
    /// Number of pins that become unavailable.
    pub unavailable: Option<u64>,
    /// Number of pins that become under-replicated.
    pub under_replicated: Option<u64>,
}

/// Effects if the pins of a peer move to other peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainImpact {
    /// Number of pins on the peer. Those with the factor -1 do not move, but need a copy on another
    /// peer.
    pub pins: u64,
    /// Number of pins with the factor -1 that no other available peer stores yet.
    #[serde(default)]
    pub without_copy: u64,
    /// Estimated size of the pins to move in bytes.
    pub bytes: Option<u64>,
    /// Free space of the other peers in bytes.
    pub free_bytes: Option<u64>,
    /// Estimated time in seconds at the maximum speed of the repair.
    pub seconds: Option<u64>,
    /// Maximum number of pins that the repair moves per second.
    #[serde(default)]
    pub pins_per_second: Option<u64>,
    /// Number of examined pins.
    pub examined: u64,
    /// Number of examined pins that cannot move, because too few other peers can store them.
    pub no_target: u64,
    /// Highest minimum factor of the pins that cannot move.
    #[serde(default)]
    pub needed_peers: u32,
    /// Number of other peers that can store pins.
    #[serde(default)]
    pub remaining_peers: u32,
    /// Number of examined pins that cannot move, because a denylist contains their CIDs.
    #[serde(default)]
    pub denied: u64,
    /// Upper bound of the number of pins in the trash that no other member has stored. Only a removal with a drain moves them.
    #[serde(default)]
    pub trash: u64,
    /// Number of pins of the peer among the first 10,000 lost pins of the cluster. They keep the peer if it has some of their blocks.
    #[serde(default)]
    pub lost: u64,
}
