//! Requests and responses about peers: identity, connections, traffic and garbage collection.

use std::collections::BTreeMap;

use ipfs_cluster_core::id::{Cid, PeerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};

use super::json;

/// Traffic by protocol ID. The empty ID covers handshakes, gossip and discovery.
pub type Bandwidth = BTreeMap<String, BandwidthStats>;

/// Traffic of a protocol.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct BandwidthStats {
    /// Received bytes since the start.
    pub total_in: u64,
    /// Sent bytes since the start.
    pub total_out: u64,
    /// Received bytes per second.
    #[serde(serialize_with = "serialize_rate")]
    pub rate_in: f64,
    /// Sent bytes per second.
    #[serde(serialize_with = "serialize_rate")]
    pub rate_out: f64,
}

/// Writes integers without a fraction, like Go.
#[allow(
    clippy::trivially_copy_pass_by_ref,
    clippy::cast_possible_truncation,
    reason = "serde passes a reference; the number is whole and small"
)]
fn serialize_rate<S: Serializer>(rate: &f64, to: S) -> Result<S::Ok, S::Error> {
    if rate.fract() == 0.0 && rate.abs() < 1e15 {
        to.serialize_i64(*rate as i64)
    } else {
        to.serialize_f64(*rate)
    }
}

/// Version of Go IPFS Cluster with the same API.
pub const API_VERSION: &str = "1.1.6";
/// Protocol ID that clients of Go IPFS Cluster expect.
pub const RPC_PROTOCOL_VERSION: &str = "/ipfscluster/1.0/rpc";

/// Cluster peer and its IPFS node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerInfo {
    /// Peer ID.
    pub id: PeerId,
    /// Multiaddresses with peer ID. `null` if the peer does not respond.
    pub addresses: Option<Vec<String>>,
    /// IDs of all members, including this peer. `null` if the peer does not respond.
    pub cluster_peers: Option<Vec<PeerId>>,
    /// Known multiaddresses of the other members.
    pub cluster_peers_addresses: Option<Vec<String>>,
    /// Version of the API.
    pub version: String,
    /// Always empty.
    #[serde(default)]
    pub commit: String,
    /// Always `/ipfscluster/1.0/rpc`, for compatibility.
    #[serde(default)]
    pub rpc_protocol_version: String,
    /// Reason why the peer does not respond. Empty on success.
    #[serde(default)]
    pub error: String,
    /// IPFS node of the peer.
    #[serde(default)]
    pub ipfs: IpfsInfo,
    /// Configured name.
    #[serde(default)]
    pub peername: String,
    /// Number of pins without enough copies on other peers. Only present while the peer is
    /// draining.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub draining: Option<u64>,
}

impl PeerInfo {
    /// Creates the entry of a peer that does not respond.
    #[must_use]
    pub fn unreachable(id: PeerId, error: String) -> Self {
        Self {
            id,
            addresses: None,
            cluster_peers: None,
            cluster_peers_addresses: None,
            version: String::new(),
            commit: String::new(),
            rpc_protocol_version: String::new(),
            error,
            ipfs: IpfsInfo::default(),
            peername: String::new(),
            draining: None,
        }
    }
}

/// Identity of an IPFS node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IpfsInfo {
    /// Peer ID. Absent if the node does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<PeerId>,
    /// Multiaddresses. `null` if the node does not respond.
    #[serde(default)]
    pub addresses: Option<Vec<String>>,
    /// Reason why the node does not respond. Empty on success.
    #[serde(default)]
    pub error: String,
}

/// Version of the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Version {
    /// Version of Go IPFS Cluster with the same API.
    pub version: String,
}

impl Default for Version {
    fn default() -> Self {
        Self {
            version: API_VERSION.to_owned(),
        }
    }
}

/// Request to add a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddPeerRequest {
    /// ID of the new peer.
    pub peer_id: String,
}

/// Connections between cluster peers and IPFS nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConnectGraph {
    /// Contacted peer.
    pub cluster_id: PeerId,
    /// Names of the peers.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub id_to_peername: BTreeMap<PeerId, String>,
    /// Connections between IPFS nodes.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub ipfs_links: BTreeMap<PeerId, Vec<PeerId>>,
    /// Connections between cluster peers. The list of an unreachable peer is empty.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub cluster_links: BTreeMap<PeerId, Vec<PeerId>>,
    /// Whether the contacted peer trusts a peer. Always true for members.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub cluster_trust_links: BTreeMap<PeerId, bool>,
    /// IPFS nodes of the peers. Peers whose node does not respond are absent.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub cluster_to_ipfs: BTreeMap<PeerId, PeerId>,
}

impl ConnectGraph {
    /// Creates a graph without connections.
    #[must_use]
    pub fn new(peer: PeerId) -> Self {
        Self {
            cluster_id: peer,
            id_to_peername: BTreeMap::new(),
            ipfs_links: BTreeMap::new(),
            cluster_links: BTreeMap::new(),
            cluster_trust_links: BTreeMap::new(),
            cluster_to_ipfs: BTreeMap::new(),
        }
    }
}

/// Result of a garbage collection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepoGc {
    /// Results by peer.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub peer_map: BTreeMap<PeerId, RepoGcPeer>,
}

/// Result of a garbage collection on a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepoGcPeer {
    /// Peer ID.
    pub peer: PeerId,
    /// Name of the peer.
    #[serde(default)]
    pub peername: String,
    /// Removed blocks.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub keys: Vec<RepoGcKey>,
    /// Reason why the peer failed. Absent on success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// Blocks without a pin that the embedded IPFS node has kept. Absent if there are none.
    #[serde(default, skip_serializing_if = "SparedBlocks::is_empty")]
    pub spared: SparedBlocks,
    /// Number of the removed blocks that belonged to the trash. Absent without any, and for Kubo.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash_blocks: Option<u64>,
    /// Number of the removed blocks. Absent if `keys` names all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed_blocks: Option<u64>,
    /// Bytes by which the store has shrunk during the collection. Absent without any, and for Kubo.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freed_bytes: Option<u64>,
}

/// Numbers of the blocks without a pin that a garbage collection has kept, by their reasons.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct SparedBlocks {
    /// Blocks of running uploads.
    pub uploading: u64,
    /// Blocks of uploads whose pin may follow. They stay for at least one hour.
    pub awaiting_pin: u64,
    /// Blocks that uploads and fetches used during the collection.
    pub in_use: u64,
}

impl SparedBlocks {
    /// Returns whether the collection has kept no such block.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Pin of an IPFS node that the cluster does not assign to its peer. It may be the only copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ExtraPin {
    /// CID of the content.
    pub cid: Cid,
}

impl ExtraPin {
    #[doc(hidden)]
    #[must_use]
    pub fn new(cid: Cid) -> Self {
        Self { cid }
    }
}

/// Removed block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepoGcKey {
    /// CID of the block.
    #[serde(default, deserialize_with = "json::optional_cid")]
    pub key: Option<Cid>,
    /// Reason why the removal failed. Absent on success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_peer_serializes_with_null_addresses() {
        let peer = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";
        let id = PeerInfo::unreachable(peer.parse().unwrap(), "failed to dial".to_owned());
        assert_eq!(
            serde_json::to_string(&id).unwrap(),
            format!(
                r#"{{"id":"{peer}","addresses":null,"cluster_peers":null,"cluster_peers_addresses":null,"version":"","commit":"","rpc_protocol_version":"","error":"failed to dial","ipfs":{{"addresses":null,"error":""}},"peername":""}}"#
            )
        );
    }
}
