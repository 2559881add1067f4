//! Progress of the announcements of pins on the public IPFS network.

use ipfs_cluster_core::id::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::explain::DiscoveryStatus;

/// Announcements of all members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Announcements {
    /// One entry for each member.
    pub peers: Vec<PeerAnnouncements>,
}

/// Announcements of one peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerAnnouncements {
    /// Peer ID.
    pub id: PeerId,
    /// Configured name.
    pub name: String,
    /// `announced` if no pin waits. Otherwise `pending`, `no_public_address`, `disabled`, `kubo` or
    /// `unknown`.
    pub status: DiscoveryStatus,
    /// Progress of the peer. `null` if the status is `disabled`, `kubo` or `unknown`.
    pub progress: Option<AnnouncementProgress>,
    /// Error of the last announcement, or of the request to the peer. Empty if there is none.
    pub error: String,
}

/// Progress of a peer that announces pins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AnnouncementProgress {
    /// Estimated number of pins that other IPFS nodes find at this peer.
    pub announced: u64,
    /// Estimated number of pins that the peer has yet to announce or to leave to other holders.
    pub pending: u64,
    /// Number of slices into which the peer divides its pins.
    pub slices: u64,
    /// Number of slices that are not due.
    pub slices_done: u64,
    /// Number of records that DHT servers confirmed since the start of the peer.
    pub records: u64,
    /// Number of DHT servers that confirmed records within the last interval.
    pub servers: u64,
    /// Estimated time for the due slices in seconds. `null` before the first slice with pins.
    pub seconds_left: Option<u64>,
    /// Time for which the oldest due slice has waited, in seconds.
    pub delay_seconds: u64,
}
