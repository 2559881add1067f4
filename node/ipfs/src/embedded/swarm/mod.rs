//! Swarm of the embedded IPFS node: TCP, noise and yamux, with identify, ping and bitswap streams.
//!
//! The swarm has its own key, and the secret of the cluster does not protect it. Without the public
//! network, it dials only the addresses that `swarm connect` names.
//!
//! For the public network, the swarm contains a client of the DHT. Each lookup connects to dozens of
//! strangers, and idle connections close soon.
//!
//! **Architecture invariant:** libp2p's types stay in this directory.

mod dht;
mod entry;
mod event_loop;
mod filter;
mod paced;
mod peers;
mod providing;
mod reachability;
mod records;
#[cfg(test)]
mod tests;
mod values;

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{
    StreamExt,
    channel::mpsc as futures_mpsc,
    stream::{self, BoxStream},
};
use ipfs_cluster_protocol::id::{Cid, PeerId};
use ipfs_cluster_runtime::{
    env::{Env, FuturesByteStream},
    net::{
        self, KeyPair, NetError,
        connections::{self, ConnectionLimits},
        from_libp2p_id,
        streams::{self, StreamError, StreamProtocol},
        to_libp2p_id,
    },
};
use libp2p::{
    Multiaddr, Stream, Swarm, Transport,
    core::{muxing::StreamMuxerBox, upgrade},
    identify,
    identity::Keypair,
    kad::PeerInfo,
    multiaddr::Protocol,
    noise, ping,
    swarm::{self, NetworkBehaviour, behaviour::toggle::Toggle},
    yamux,
};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::timeout,
};

use self::{
    dht::{Dht, FoundServers, LOOKUPS_MAX, Lookup, LookupReply, Lookups, PROVIDERS_MAX},
    event_loop::{Command, Dial, EventLoop},
    paced::PacedMuxer,
    providing::ANNOUNCING_LOOKUPS_MAX,
    records::DhtProtocol,
};
use super::{
    PublicNetwork, RoutingType,
    bitswap::{StreamOpener, Version},
    is_http_address,
    routing::Provider,
};

pub(super) use self::{
    entry::KnownServers,
    filter::AddressFilter,
    providing::{Closest, DhtServer, ProvideError, SERVERS_PER_KEY},
};
pub use self::{
    entry::{EntryPoint, check_bootstrap, check_routers},
    peers::{ConnectedPeer, PeerIdentity},
};

/// Timeout of a command to the event loop.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for connecting to a peer, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after which a connection without streams is closed, unless [`connections`] keeps it open.
/// Bitswap streams stay open for one minute after the last message.
const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of commands that wait for the event loop.
const QUEUED_COMMANDS_MAX: usize = 256;
/// Maximum number of accepted streams that wait for the event loop.
const ACCEPTED_STREAMS_MAX: usize = 512;
/// Time for which a connection stays open without streams if a caller named its address, such as
/// the origin of a pin.
const NAMED_KEEP_ALIVE: Duration = Duration::from_secs(3600);
/// Time for which a connection to a provider stays open without streams.
const PROVIDER_KEEP_ALIVE: Duration = Duration::from_secs(120);
/// Each incoming connection can take about 1 MiB of queued requests. A lookup in the DHT connects to
/// dozens of other nodes.
const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits {
    incoming: 128,
    outgoing: 384,
    requested: 512,
    per_peer: 4,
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

/// Handle of the swarm. Cheap to clone. The swarm stops with its [`EventLoop`].
#[derive(Clone)]
pub(super) struct IpfsSwarm {
    peer: PeerId,
    commands: mpsc::Sender<Command>,
    shared: SharedState,
    /// Limits the lookups in the DHT. `None` if the DHT is disabled.
    lookups: Option<Arc<Semaphore>>,
    /// Limits the lookups for announcements.
    announcing: Arc<Semaphore>,
    /// Whether a server responded to the last lookup of servers.
    is_joined: watch::Sender<bool>,
    /// First peers in the DHT. Empty if the DHT is disabled.
    bootstrap: Arc<[(libp2p::PeerId, Multiaddr)]>,
    filter: AddressFilter,
}

/// State that the event loop publishes.
#[derive(Clone, Default)]
struct SharedState {
    listening: Arc<Mutex<Vec<Multiaddr>>>,
    connected: Arc<Mutex<BTreeMap<PeerId, ConnectedPeer>>>,
    /// Addresses at which other nodes reach this node.
    public: Arc<Mutex<Vec<Multiaddr>>>,
}

impl fmt::Debug for IpfsSwarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IpfsSwarm").field(&self.peer).finish()
    }
}

/// Splits a multiaddr that ends in `/p2p/<id>`.
fn parse_peer_address(text: &str) -> Result<(libp2p::PeerId, Multiaddr), String> {
    let invalid = |e| format!("failed to parse multiaddr {text:?}: {e}");
    let mut address: Multiaddr = text.parse().map_err(invalid)?;
    match address.pop() {
        Some(Protocol::P2p(peer)) => Ok((peer, address)),
        _ => Err(format!("multiaddr {text:?} does not end in /p2p/<id>")),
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

    /// Returns the filter of addresses that the node learns on the public network.
    pub(super) fn address_filter(&self) -> &AddressFilter {
        &self.filter
    }

    pub(super) fn connected_peers(&self) -> Vec<ConnectedPeer> {
        self.shared.connected.lock().values().cloned().collect()
    }

    /// Connects to an address, unless its peer is connected. Returns the peer.
    pub(super) async fn connect(&self, address: &str) -> Result<PeerId, String> {
        let (peer, address) = parse_peer_address(address)?;
        let dial = Dial {
            peer,
            addresses: vec![address],
            is_learned: false,
            keep_alive: NAMED_KEEP_ALIVE,
            lookup: None,
        };
        let result = self.dial(dial).await;
        let connected = result.and_then(|()| from_libp2p_id(&peer).ok_or("invalid peer ID".into()));
        connected.map_err(|why| format!("connect {peer} failure: {why}"))
    }

    async fn dial(&self, dial: Dial) -> Result<(), String> {
        let dialed = self.call(|reply| Command::Dial(dial, reply)).await;
        dialed.unwrap_or_else(|| Err("timed out".into()))
    }

    /// Searches the DHT for providers of a block. Returns at most 10, each once, in bounded time.
    /// Some have no address, but [`Self::connect_provider`] can find it. Dropping the stream stops
    /// the search.
    pub(super) fn find_providers(&self, cid: &Cid) -> BoxStream<'static, Provider> {
        let (found, providers) = mpsc::channel(PROVIDERS_MAX);
        let (swarm, key) = (self.clone(), cid.0.hash().to_bytes());
        let started = async move {
            swarm.start_lookup(key, LookupReply::Providers(found)).await;
            stream::unfold(providers, async |mut providers| {
                let provider = providers.recv().await?;
                Some((provider, providers))
            })
        };
        stream::once(started).flatten().boxed()
    }

    /// Connects to a provider. Searches the DHT for its address if none is known.
    pub(super) async fn connect_provider(&self, provider: &Provider) -> Result<(), String> {
        let addresses = provider.addresses.iter().filter_map(|a| a.parse().ok());
        let addresses: Vec<Multiaddr> = addresses.collect();
        let is_known =
            !addresses.is_empty() || self.shared.connected.lock().contains_key(&provider.id);
        self.dial(Dial {
            peer: to_libp2p_id(&provider.id),
            addresses,
            is_learned: true,
            keep_alive: PROVIDER_KEEP_ALIVE,
            lookup: match is_known {
                true => None,
                false => self.lookup_permit().await,
            },
        })
        .await
    }

    /// Waits until a lookup can start. Returns `None` if the DHT is disabled.
    async fn lookup_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.lookups.clone()?.acquire_owned().await.ok()
    }

    async fn start_lookup(&self, key: Vec<u8>, reply: LookupReply) {
        if let Some(permit) = self.lookup_permit().await {
            let lookup = Lookup { key, reply, permit };
            let _ = self.commands.send(Command::StartLookup(lookup)).await;
        }
    }

    /// Returns the DHT servers that are closest to a key.
    async fn closest_servers(&self, key: Vec<u8>) -> FoundServers {
        let (reply, servers) = oneshot::channel();
        self.start_lookup(key, LookupReply::Servers(reply)).await;
        let found = servers.await.unwrap_or_default();
        self.is_joined.send_replace(!found.servers.is_empty());
        found
    }

    /// Connects to a server of the DHT and opens a stream for requests.
    async fn open_dht(&self, server: PeerInfo) -> Result<Stream, String> {
        let dial = Dial {
            peer: server.peer_id,
            addresses: server.addrs,
            is_learned: true,
            keep_alive: Duration::ZERO,
            lookup: None,
        };
        self.dial_dht(dial).await
    }

    async fn dial_dht(&self, dial: Dial) -> Result<Stream, String> {
        let peer = dial.peer;
        self.dial(dial).await?;
        let opened = self.call(|reply| Command::OpenDht(peer, reply)).await;
        let opened = opened.unwrap_or(Err(StreamError::TimedOut));
        let (_, stream) = opened.map_err(|e| e.to_string())?;
        Ok(stream)
    }

    /// Returns the addresses at which other nodes reach this node: those of the configuration, or
    /// those that AutoNAT confirmed. The list is empty if other nodes cannot reach this node.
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
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    /// First, so that a rejected connection reaches no other behaviour.
    connections: connections::Behaviour,
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    streams: streams::Behaviour<BitswapProtocol>,
    dht: Toggle<Dht>,
    /// Outgoing streams for the own messages to DHT servers.
    records: streams::Behaviour<DhtProtocol>,
    /// Disabled if the node announces nothing, or if the configuration contains its addresses.
    reachability: Toggle<reachability::Behaviour>,
}

/// Starts to listen on these addresses. The swarm works as soon as the event loop runs.
pub(super) async fn start(
    key: &KeyPair,
    listen: &[String],
    public: &PublicNetwork,
    env: &Env,
) -> Result<(IpfsSwarm, EventLoop), NetError> {
    let (accepted, inbound) = futures_mpsc::channel(ACCEPTED_STREAMS_MAX);
    let filter = AddressFilter::new(parse_addresses("address filter", &public.address_filters)?);
    let mut swarm = build(key.keypair(), accepted, public, &filter, env)?;
    let listen = parse_addresses("listen address", listen)?;
    let startup_events = net::listen(&mut swarm, &listen, false, env).await?;
    for address in parse_addresses("announced address", &public.announce)? {
        swarm.add_external_address(address);
    }
    let uses_dht = public.routing.uses_dht();
    let bootstrap = public.bootstrap.iter().filter(|_| uses_dht);
    let bootstrap = bootstrap.map(|text| parse_peer_address(text).map_err(NetError::InvalidConfig));
    let bootstrap = bootstrap.collect::<Result<_, _>>()?;
    let (commands, received) = mpsc::channel(QUEUED_COMMANDS_MAX);
    let shared = SharedState::default();
    *shared.listening.lock() = swarm.listeners().cloned().collect();
    let event_loop = EventLoop {
        swarm,
        commands: received,
        inbound,
        startup_events,
        shared: shared.clone(),
        pending_dials: BTreeMap::new(),
        filter,
        lookups: Lookups::default(),
        dht_protocol: records::protocol(public.lan_dht),
    };
    event_loop.update_public_addresses();
    let handle = IpfsSwarm {
        peer: key.peer_id(),
        commands,
        shared,
        lookups: uses_dht.then(|| Arc::new(Semaphore::new(LOOKUPS_MAX))),
        announcing: Arc::new(Semaphore::new(ANNOUNCING_LOOKUPS_MAX)),
        is_joined: watch::Sender::new(false),
        bootstrap,
        filter: event_loop.filter.clone(),
    };
    Ok((handle, event_loop))
}

fn parse_addresses(kind: &str, texts: &[String]) -> Result<Vec<Multiaddr>, NetError> {
    let parse = |text: &String| {
        let invalid = |e| NetError::InvalidConfig(format!("{kind} {text}: {e}"));
        text.parse().map_err(invalid)
    };
    texts.iter().map(parse).collect()
}

fn build(
    key: &Keypair,
    accepted: streams::InboundSender<BitswapProtocol>,
    public: &PublicNetwork,
    filter: &AddressFilter,
    env: &Env,
) -> Result<Swarm<Behaviour>, NetError> {
    let failed = |e: &dyn fmt::Display| NetError::Transport(e.to_string());
    let noise = noise::Config::new(key).map_err(|e| failed(&e))?;
    let rules = filter.clone();
    let is_allowed = Arc::new(move |address: &Multiaddr| rules.allows(address));
    let pipes = env.transport.filtered_transport(is_allowed);
    let pipes = pipes.map_err(|e| failed(&e))?;
    let transport = pipes
        .upgrade(upgrade::Version::V1Lazy)
        .authenticate(noise)
        .multiplex(yamux::Config::default())
        .timeout(CONNECT_TIMEOUT)
        .boxed();
    // `StreamExt` has a method of the same name.
    let transport = Transport::map(transport, |(peer, muxer), _| {
        (peer, StreamMuxerBox::new(PacedMuxer(muxer)))
    });
    let transport = transport.boxed();
    let agent = format!("ipfs-cluster-embedded/{}", env!("CARGO_PKG_VERSION"));
    let local = key.public().to_peer_id();
    let uses_dht = public.routing.uses_dht();
    // On the public network, other nodes learn no addresses of the local network.
    let identify = identify::Config::new("ipfs/0.1.0".into(), key.public())
        .with_hide_listen_addrs(public.routing != RoutingType::None);
    let checks_addresses = public.announces() && public.announce.iter().all(|a| is_http_address(a));
    let behaviour = Behaviour {
        connections: connections::Behaviour::new(CONNECTION_LIMITS),
        identify: identify::Behaviour::new(identify.with_agent_version(agent)),
        ping: ping::Behaviour::default(),
        streams: streams::Behaviour::new(accepted, &PROTOCOLS),
        dht: uses_dht
            .then(|| dht::behaviour(local, public.lan_dht))
            .into(),
        records: streams::Behaviour::new(futures_mpsc::channel(0).0, &[]),
        reachability: checks_addresses
            .then(|| reachability::Behaviour::new(filter.clone()))
            .into(),
    };
    let config = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(IDLE_CONNECTION_TIMEOUT)
        // Kubo opens a stream per message; the default of 128 would drop bursts.
        .with_max_negotiating_inbound_streams(1024);
    Ok(Swarm::new(transport, behaviour, local, config))
}
