//! Settings for the public IPFS network.

use std::time::Duration;

/// Search for peers and content on the public network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RoutingType {
    /// No search and no announcements. The node uses only peers that it is told to connect to.
    #[default]
    None,
    /// DHT and HTTP routers.
    AutoClient,
    /// Only the DHT.
    DhtClient,
    /// Only HTTP routers.
    Delegated,
}

impl RoutingType {
    /// Returns whether the node uses the DHT.
    #[must_use]
    pub fn uses_dht(self) -> bool {
        matches!(self, Self::AutoClient | Self::DhtClient)
    }

    /// Returns whether the node queries HTTP routers.
    #[must_use]
    pub fn uses_routers(self) -> bool {
        matches!(self, Self::AutoClient | Self::Delegated)
    }
}

/// Use of the public network. The default contacts no other peers and announces nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PublicNetwork {
    /// Search for peers and content.
    pub routing: RoutingType,
    /// Multiaddrs of the first peers in the DHT, with `/p2p/`.
    pub bootstrap: Vec<String>,
    /// URLs of HTTP routers, ending in `/routing/v1/providers`.
    pub delegated_routers: Vec<String>,
    /// Whether the node announces its pins in the DHT.
    pub provide: bool,
    /// Interval at which the node repeats each announcement. Above 0 if `provide` is true.
    pub provide_interval: Duration,
    /// Number of DHT servers that receive the records of a slice concurrently.
    pub provide_workers: usize,
    /// Multiaddrs that replace the detected public addresses, without `/p2p/`.
    pub announce: Vec<String>,
    /// Address ranges that the node never contacts because of the public network, such as
    /// `/ip4/10.0.0.0/ipcidr/8`.
    pub address_filters: Vec<String>,
    /// Maximum number of concurrent block requests to HTTP gateways; 0 to use none.
    pub http_retrieval_workers: usize,
    /// Whether to join the DHT for local networks instead of the public DHT, for tests.
    pub lan_dht: bool,
}

impl PublicNetwork {
    /// Returns whether the node announces its pins.
    #[must_use]
    pub fn announces(&self) -> bool {
        self.provide && self.routing.uses_dht()
    }
}

/// Transports and connections of the node. The defaults are those of Kubo.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "each is a key of Kubo")]
pub struct SwarmSettings {
    /// Number of connections above which the node closes idle ones. Members do not count.
    pub high_water: usize,
    /// Number of connections at which the node stops closing idle ones.
    pub low_water: usize,
    /// Time for which a new connection does not count as idle.
    pub grace_period: Duration,
    /// Whether the node dials QUIC, and listens for it on each TCP port.
    pub quic: bool,
    /// Whether the node dials `ws` and `wss`.
    pub websocket: bool,
    /// Whether the node uses relays in either direction.
    pub relay: bool,
    /// Whether a node without a public address lets other nodes contact it through relays.
    pub relay_client: bool,
    /// Multiaddrs of relays that replace those of the public network, with `/p2p/`.
    pub static_relays: Vec<String>,
    /// Whether the node replaces a connection through a relay by a direct one.
    pub hole_punching: bool,
    /// Whether a node that announces pins asks its router with UPnP to forward its ports.
    pub upnp: bool,
}

impl Default for SwarmSettings {
    fn default() -> Self {
        Self {
            high_water: 96,
            low_water: 32,
            grace_period: Duration::from_secs(20),
            quic: true,
            websocket: true,
            relay: true,
            relay_client: true,
            static_relays: Vec::new(),
            hole_punching: true,
            upnp: true,
        }
    }
}
