//! Plan and progress of a balance of the peers.

use ipfs_cluster_core::id::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::Time;

/// Progress of the balance. The numbers start again under each leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BalanceReport {
    /// Start of the balance. `null` if no balance runs.
    pub since: Option<Time>,
    /// Reason why no further pins move now. Empty otherwise.
    pub waiting: String,
    /// Number of copies that have moved or are moving.
    pub copies: u64,
    /// Size of these copies in bytes.
    pub bytes: u64,
    /// Number of pins whose new copies are not confirmed yet.
    pub moving: u64,
    /// Difference of the fill levels after these moves, in percent of the mean level. `null` until
    /// the leader has counted the pins.
    pub difference_percent: Option<u64>,
}

/// Effects of a balance that starts now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BalancePlan {
    /// Peers that take part.
    pub peers: Vec<BalancedPeer>,
    /// Reasons why the other peers do not take part, such as `peer2 is cordoned`.
    pub excluded: Vec<String>,
    /// Number of copies that move.
    pub copies: u64,
    /// Size of these copies in bytes.
    pub bytes: u64,
    /// Number of pins of unknown size. They count with the mean size of the others.
    pub unsized_pins: u64,
    /// Difference between the highest and the lowest fill level, in percent of the mean level.
    pub difference_percent: u64,
    /// Difference after the moves.
    pub difference_percent_after: u64,
    /// Whether the difference after the moves is less than 5 percent.
    pub balanced_after: bool,
}

/// Pins of a peer before and after a balance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BalancedPeer {
    /// Peer ID.
    pub id: PeerId,
    /// Configured name.
    pub name: String,
    /// Maximum size of the IPFS repository in bytes.
    pub capacity: u64,
    /// Number of pins.
    pub pins: u64,
    /// Size of the pins in bytes.
    pub bytes: u64,
    /// Number of pins after the moves.
    pub pins_after: u64,
    /// Size of the pins after the moves in bytes.
    pub bytes_after: u64,
}
