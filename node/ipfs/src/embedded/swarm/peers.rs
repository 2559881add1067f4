//! Connected peers, as their connections and the identify protocol describe them.

use std::time::Duration;

use ipfs_cluster_protocol::id::PeerId;
use libp2p::{core::ConnectedPoint, identify};

use super::addresses::without_last_peer;

/// Connected IPFS node.
#[derive(Debug, Clone)]
pub struct ConnectedPeer {
    pub peer: PeerId,
    /// Multiaddr of the first direct connection, or else of one through a relay, without `/p2p/`.
    pub address: String,
    /// Whether the peer opened this connection.
    pub is_incoming: bool,
    /// Latest round-trip time.
    pub latency: Option<Duration>,
    /// `None` until the peer has sent it.
    pub identity: Option<PeerIdentity>,
}

/// Information that a peer sends about itself.
#[derive(Debug, Clone)]
pub struct PeerIdentity {
    /// Name and version of its program.
    pub agent_version: String,
    /// Listen addresses, without `/p2p/`.
    pub addresses: Vec<String>,
    pub protocols: Vec<String>,
}

impl ConnectedPeer {
    pub(super) fn new(peer: PeerId, endpoint: &ConnectedPoint) -> Self {
        let address = without_last_peer(endpoint.get_remote_address().clone());
        Self {
            peer,
            address: address.to_string(),
            is_incoming: endpoint.is_listener(),
            latency: None,
            identity: None,
        }
    }
}

impl From<identify::Info> for PeerIdentity {
    fn from(info: identify::Info) -> Self {
        Self {
            agent_version: info.agent_version,
            addresses: info.listen_addrs.iter().map(ToString::to_string).collect(),
            protocols: info.protocols.iter().map(ToString::to_string).collect(),
        }
    }
}
