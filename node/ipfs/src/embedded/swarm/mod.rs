//! Swarm of the embedded IPFS node, with identify, ping and streams for blocks and the DHT.
//!
//! The swarm has its own key, and the secret of the cluster does not protect it. Without the public
//! network, it dials only the addresses that `swarm connect` names.
//!
//! ```text
//!  dht, nat ─▶ dial ─▶ event_loop ─▶ transport    TCP, QUIC, WebSocket, relays
//!               │          │
//!               └▶ manager ◀┘                     limits, and idle connections
//! ```
//!
//! **Architecture invariant:** libp2p's types stay in this directory.

mod addresses;
mod dht;
mod dial;
mod event_loop;
mod filter;
mod hole_punching;
mod late_flush;
mod manager;
mod nat;
mod paced;
mod peers;
mod reachability;
mod relay_client;
#[cfg(test)]
mod tests;
mod traffic;
mod transport;
pub(super) mod untrusted;

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::channel::mpsc as futures_mpsc;
use ipfs_cluster_protocol::id::PeerId;
use ipfs_cluster_runtime::{
    env::{Env, FuturesByteStream},
    net::{
        KeyPair, NetError,
        connections::{self, ConnectionLimits},
        streams::{self, InboundSender, StreamError, StreamProtocol},
        to_libp2p_id,
    },
};
use libp2p::{
    Multiaddr, Swarm, identify,
    identity::Keypair,
    kad::PeerInfo,
    ping, relay,
    swarm::{self, NetworkBehaviour, behaviour::toggle::Toggle},
};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

use self::{
    addresses::{Dialable, parse_peer_address},
    dht::{DhtProtocol, LookupPermits, ServerTable},
    event_loop::{Command, EventLoop},
    manager::Manager,
    nat::AddressSource,
    traffic::TrafficCounter,
};
pub(super) use self::{
    dht::{Closest, DhtServer, KnownServers, LookupError, ProvideError, SERVERS_PER_KEY, position},
    dial::DialFailure,
    filter::AddressFilter,
    manager::Path,
};
pub use self::{
    dht::{EntryPoint, check_bootstrap, check_routers},
    peers::{ConnectedPeer, PeerIdentity},
    traffic::Traffic,
};
use super::{
    PublicNetwork, RoutingType, SwarmSettings, USER_AGENT,
    bitswap::{StreamOpener, Version},
    is_http_address, transfer,
};

/// Timeout of a command to the event loop.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which a connection without streams is closed, unless [`connections`] keeps it open.
/// Bitswap streams stay open for one minute after the last message.
const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of commands that wait for the event loop.
const QUEUED_COMMANDS_MAX: usize = 256;
/// Maximum number of accepted streams that wait for the event loop.
const ACCEPTED_STREAMS_MAX: usize = 512;
/// The [`Manager`] limits the number of all connections. Hole punching opens several to one peer.
const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits {
    incoming: usize::MAX,
    outgoing: usize::MAX,
    requested: usize::MAX,
    per_peer: 8,
};

#[derive(Debug, Clone, Copy)]
struct BitswapProtocol {
    version: Version,
    name: &'static str,
}

/// Supported protocols, newest first.
const PROTOCOLS: [BitswapProtocol; 4] = [
    BitswapProtocol {
        version: Version::V1_2,
        name: "/ipfs/bitswap/1.2.0",
    },
    BitswapProtocol {
        version: Version::V1_1,
        name: "/ipfs/bitswap/1.1.0",
    },
    BitswapProtocol {
        version: Version::V1_0,
        name: "/ipfs/bitswap/1.0.0",
    },
    BitswapProtocol {
        version: Version::V1_0,
        name: "/ipfs/bitswap",
    },
];

impl StreamProtocol for BitswapProtocol {
    fn name(self) -> &'static str {
        self.name
    }
}

/// Protocol of the copies between members.
#[derive(Debug, Clone, Copy)]
struct TransferProtocol;

impl StreamProtocol for TransferProtocol {
    fn name(self) -> &'static str {
        transfer::PROTOCOL
    }
}

/// Peers with their addresses.
type PeerAddresses = Arc<[(libp2p::PeerId, Vec<Multiaddr>)]>;

/// Handle of the swarm. Cheap to clone. The swarm stops with its [`EventLoop`].
#[derive(Clone)]
pub(super) struct IpfsSwarm {
    peer: PeerId,
    commands: mpsc::Sender<Command>,
    shared: SharedState,
    manager: Manager,
    dialable: Dialable,
    settings: Arc<SwarmSettings>,
    address_source: AddressSource,
    static_relays: PeerAddresses,
    uses_dht: bool,
    lookups: Arc<LookupPermits>,
    traffic: Arc<TrafficCounter>,
    /// First peers in the DHT. Empty if the DHT is disabled.
    bootstrap: Arc<[(libp2p::PeerId, Multiaddr)]>,
}

/// State that the event loop publishes.
#[derive(Clone, Default)]
struct SharedState {
    listening: Arc<Mutex<Vec<Multiaddr>>>,
    connected: Arc<Mutex<BTreeMap<PeerId, ConnectedPeer>>>,
    /// Addresses at which other nodes reach this node.
    public: Arc<Mutex<Vec<Multiaddr>>>,
    nat: Arc<Mutex<NatState>>,
    servers: Arc<Mutex<ServerTable>>,
    /// Whether a server of the DHT has responded since the last lookup without a response.
    is_joined: watch::Sender<bool>,
}

#[derive(Debug, Clone, Copy, Default)]
struct NatState {
    /// Whether other nodes have failed to connect to all addresses.
    is_private: bool,
    /// Whether the router forwards a port because of UPnP.
    is_forwarded: bool,
}

impl SharedState {
    /// Records the response of a DHT server.
    fn add_server(&self, server: PeerInfo) {
        self.servers.lock().responded(server);
        let set = |is_joined: &mut bool| !std::mem::replace(is_joined, true);
        self.is_joined.send_if_modified(set);
    }
}

impl fmt::Debug for IpfsSwarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IpfsSwarm").field(&self.peer).finish()
    }
}

impl IpfsSwarm {
    /// Returns the ID of this node.
    pub(super) fn peer(&self) -> &PeerId {
        &self.peer
    }

    /// Returns the listen addresses, with `/p2p/`.
    pub(super) fn addresses(&self) -> Vec<String> {
        let listening = self.shared.listening.lock();
        let addresses = listening.iter().map(|a| format!("{a}/p2p/{}", self.peer));
        addresses.collect()
    }

    /// Returns the protocols that the node accepts on a direct connection, sorted by name.
    pub(super) fn protocols(&self) -> Vec<String> {
        let always = [
            identify::PROTOCOL_NAME,
            identify::PUSH_PROTOCOL_NAME,
            ping::PROTOCOL_NAME,
            relay::STOP_PROTOCOL_NAME,
        ];
        let mut names = Vec::from(always.map(|name| name.to_string()));
        names.extend(PROTOCOLS.map(|protocol| protocol.name.to_owned()));
        names.push(transfer::PROTOCOL.to_owned());
        if self.address_source == AddressSource::AutoNat {
            names.push("/libp2p/autonat/2/dial-back".to_owned());
        }
        names.sort();
        names
    }

    pub(super) fn traffic(&self) -> Traffic {
        self.traffic.get()
    }

    /// Returns the filter of addresses that the node learns on the public network.
    pub(super) fn address_filter(&self) -> &AddressFilter {
        &self.dialable.filter
    }

    /// Returns whether a peer is connected without a relay.
    pub(super) fn is_connected(&self, peer: &PeerId) -> bool {
        self.path(peer) == Some(Path::Direct)
    }

    /// Returns the best connection to a peer.
    pub(super) fn path(&self, peer: &PeerId) -> Option<Path> {
        self.manager.path(&to_libp2p_id(peer))
    }

    pub(super) fn connected_peers(&self) -> Vec<ConnectedPeer> {
        self.shared.connected.lock().values().cloned().collect()
    }

    /// Returns the addresses at which other nodes reach this node: those of the configuration,
    /// those that AutoNAT confirmed, or those of relays. The list is empty if other nodes cannot reach this node.
    pub(super) fn public_addresses(&self) -> Vec<String> {
        let public = self.shared.public.lock();
        public.iter().map(ToString::to_string).collect()
    }

    pub(super) async fn set_public(&self, address: Multiaddr, is_public: bool) {
        let _ = self
            .commands
            .send(Command::SetPublic(address, is_public))
            .await;
    }

    /// Replaces the list of the members' IPFS nodes. Callers repeat the call, so that a full queue
    /// only delays it.
    pub(super) fn set_members(&self, members: &[PeerId]) {
        let members = members.iter().map(to_libp2p_id).collect();
        let _ = self.commands.try_send(Command::SetMembers(members));
    }

    /// Returns `None` after a timeout, or if the connection or the swarm closes.
    async fn call<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, response) = oneshot::channel();
        let call = async {
            self.commands.send(command(reply)).await.ok()?;
            response.await.ok()
        };
        timeout(COMMAND_TIMEOUT, call).await.ok()?
    }
}

#[async_trait]
impl StreamOpener for IpfsSwarm {
    async fn open(&self, peer: &PeerId) -> io::Result<(Version, FuturesByteStream)> {
        let peer = to_libp2p_id(peer);
        let opened = self.call(|reply| Command::Open(peer, reply)).await;
        let opened = opened.unwrap_or(Err(StreamError::TimedOut));
        let (protocol, stream) = opened.map_err(io::Error::other)?;
        Ok((protocol.version, Box::new(stream)))
    }

    fn exchanges_blocks(&self, peer: &PeerId) {
        self.manager.used(&to_libp2p_id(peer));
    }

    fn expects_blocks(&self, peer: &PeerId) {
        self.manager.lease(&to_libp2p_id(peer), manager::USE_TIME);
    }
}

#[async_trait]
impl transfer::Network for IpfsSwarm {
    fn is_connected(&self, peer: &PeerId) -> bool {
        self.path(peer).is_some()
    }

    async fn open_transfer(&self, peer: &PeerId) -> io::Result<FuturesByteStream> {
        let peer = to_libp2p_id(peer);
        let opened = self.call(|reply| Command::OpenTransfer(peer, reply)).await;
        match opened.unwrap_or(Err(StreamError::TimedOut)) {
            Ok((_, stream)) => Ok(Box::new(stream)),
            Err(StreamError::Unsupported) => Err(io::ErrorKind::Unsupported.into()),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    async fn connect_origin(&self, addresses: &[String]) -> Option<PeerId> {
        let (origin, result) = self.connect(addresses).await.ok()?;
        result.is_ok().then_some(origin)
    }
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    /// First, so that a rejected connection reaches no other behaviour.
    connections: connections::Behaviour,
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    streams: streams::Behaviour<BitswapProtocol>,
    transfers: streams::Behaviour<TransferProtocol>,
    /// Outgoing streams to DHT servers.
    dht: streams::Behaviour<DhtProtocol>,
    /// Disabled if the node announces nothing, or if the configuration contains its addresses.
    reachability: Toggle<reachability::Behaviour>,
    relay: relay_client::Behaviour,
    hole_punching: Toggle<hole_punching::Behaviour>,
}

/// Starts to listen on these addresses. The swarm works as soon as the event loop runs.
pub(super) async fn start(
    key: &KeyPair,
    listen: &[String],
    public: &PublicNetwork,
    settings: &SwarmSettings,
    env: &Env,
) -> Result<(IpfsSwarm, EventLoop), NetError> {
    let address_source = match public.announce.iter().all(|a| is_http_address(a)) {
        false => AddressSource::Configuration,
        true if public.announces() => AddressSource::AutoNat,
        true => AddressSource::None,
    };
    let (accepted, inbound) = futures_mpsc::channel(ACCEPTED_STREAMS_MAX);
    let (accepted_transfers, transfers) = futures_mpsc::channel(ACCEPTED_STREAMS_MAX);
    let traffic = Arc::<TrafficCounter>::default();
    let (mut swarm, dialable) = build(
        key.keypair(),
        (accepted, accepted_transfers),
        public,
        address_source,
        settings,
        traffic.clone(),
        env,
    )?;
    let listen = parse_addresses("listen address", listen)?;
    let startup_events = transport::listen(&mut swarm, listen, dialable.quic, env).await?;
    let uses_dht = public.routing.uses_dht();
    let mut static_relays = BTreeMap::<_, Vec<_>>::new();
    for (relay, address) in parse_peers(&settings.static_relays)? {
        static_relays.entry(relay).or_default().push(address);
    }
    let (commands, received) = mpsc::channel(QUEUED_COMMANDS_MAX);
    let handle = IpfsSwarm {
        peer: key.peer_id(),
        commands,
        shared: SharedState::default(),
        manager: Manager::new(settings.clone()),
        dialable,
        settings: Arc::new(settings.clone()),
        address_source,
        static_relays: static_relays.into_iter().collect(),
        uses_dht,
        lookups: Arc::default(),
        traffic,
        bootstrap: parse_peers(if uses_dht { &public.bootstrap } else { &[] })?.into(),
    };
    let mut event_loop = EventLoop {
        swarm,
        commands: received,
        inbound,
        transfers,
        startup_events,
        shared: handle.shared.clone(),
        manager: handle.manager.clone(),
        dialable: handle.dialable.clone(),
        pending_dials: BTreeMap::new(),
        reservations: Vec::new(),
        dht_protocol: dht::protocol(public.lan_dht),
    };
    event_loop.update_listen_addresses();
    for address in parse_addresses("announced address", &public.announce)? {
        event_loop.set_public(address, true);
    }
    Ok((handle, event_loop))
}

fn parse_addresses(kind: &str, texts: &[String]) -> Result<Vec<Multiaddr>, NetError> {
    let parse = |text: &String| {
        let invalid = |e| NetError::InvalidConfig(format!("{kind} {text}: {e}"));
        text.parse().map_err(invalid)
    };
    texts.iter().map(parse).collect()
}

fn parse_peers(texts: &[String]) -> Result<Vec<(libp2p::PeerId, Multiaddr)>, NetError> {
    let parse = |text: &String| parse_peer_address(text).map_err(NetError::InvalidConfig);
    texts.iter().map(parse).collect()
}

fn build(
    key: &Keypair,
    accepted: (
        InboundSender<BitswapProtocol>,
        InboundSender<TransferProtocol>,
    ),
    public: &PublicNetwork,
    address_source: AddressSource,
    settings: &SwarmSettings,
    traffic: Arc<TrafficCounter>,
    env: &Env,
) -> Result<(Swarm<Behaviour>, Dialable), NetError> {
    let filter = AddressFilter::new(parse_addresses("address filter", &public.address_filters)?);
    let local = key.public().to_peer_id();
    let (relay_transport, relay) = relay::client::new(local);
    let (transport, dialable) =
        transport::build(key, relay_transport, settings, filter, traffic, env)?;
    // On the public network, other nodes learn no addresses of the local network.
    let identify = identify::Config::new("ipfs/0.1.0".into(), key.public())
        .with_hide_listen_addrs(public.routing != RoutingType::None)
        .with_cache_size(0);
    let behaviour = Behaviour {
        connections: connections::Behaviour::new(CONNECTION_LIMITS),
        identify: identify::Behaviour::new(identify.with_agent_version(USER_AGENT.to_owned())),
        ping: ping::Behaviour::default(),
        streams: streams::Behaviour::new(accepted.0, &PROTOCOLS),
        transfers: streams::Behaviour::new(accepted.1, &[TransferProtocol]),
        dht: streams::Behaviour::new(futures_mpsc::channel(0).0, &[]),
        reachability: (address_source == AddressSource::AutoNat)
            .then(|| reachability::Behaviour::new(dialable.filter.clone()))
            .into(),
        relay: relay_client::Behaviour::new(relay),
        hole_punching: (settings.relay && settings.hole_punching)
            .then(|| hole_punching::Behaviour::new(local))
            .into(),
    };
    let config = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(IDLE_CONNECTION_TIMEOUT)
        // All addresses of a peer are dialed together, the most promising ones with a head start.
        .with_smart_dial()
        // Kubo opens a stream per message; the default of 128 would drop bursts.
        .with_max_negotiating_inbound_streams(1024);
    Ok((Swarm::new(transport, behaviour, local, config), dialable))
}
