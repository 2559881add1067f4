//! Configuration and start of the network.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    num::NonZeroU8,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, channel::mpsc as futures_mpsc};
use libp2p::{
    Multiaddr, Swarm, gossipsub, identify, ping,
    swarm::{self, NetworkBehaviour, SwarmEvent},
};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

use super::{
    Net, addresses,
    connections::{self, ConnectionLimits},
    dht,
    dialer::{DialBackoff, Dialer},
    error::NetError,
    event_loop::EventLoop,
    gossip::{self, MessageSigner},
    hello,
    key_pair::KeyPair,
    local_search::LocalSearch,
    peerstore::PeerstoreWriter,
    protocols::Protocol,
    shared::NetState,
    streams::{self, InboundSender},
    transport::{self, TransportConfig},
};
use crate::env::Env;

/// Maximum number of inbound streams negotiated at the same time on one connection. Peers open
/// streams in bursts.
const NEGOTIATING_STREAMS_MAX: usize = 1024;
/// Time after which an idle connection with a peer that is not a member is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the start of a listener.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of connections that this peer opened to peers that are not members.
const OUTGOING_CONNECTIONS_MAX: usize = 512;
/// Maximum number of connections with one peer that is not a member.
pub(super) const CONNECTIONS_PER_PEER_MAX: usize = 8;
/// Maximum number of accepted streams that wait for their handshake.
pub(super) const ACCEPTED_STREAMS_MAX: usize = 512;
/// Maximum number of commands that wait for the event loop.
const QUEUED_COMMANDS_MAX: usize = 512;

/// Configuration of the network.
#[derive(Clone)]
pub struct NetConfig {
    /// Key pair of this peer, which determines its ID.
    pub key_pair: KeyPair,
    /// Secret that all peers of the cluster share. `None` disables the check.
    pub cluster_secret: Option<[u8; 32]>,
    /// Addresses to listen on. Unsupported addresses are skipped with a warning.
    pub listen: Vec<Multiaddr>,
    /// Addresses to advertise instead of the listen addresses.
    pub announce: Vec<Multiaddr>,
    /// Addresses and networks (`/ip4/10.0.0.0/ipcidr/8`) that are never advertised.
    pub no_announce: Vec<Multiaddr>,
    /// Known addresses of other peers, with `/p2p/`.
    pub bootstrap: Vec<Multiaddr>,
    /// Maximum number of incoming connections of peers that are not members.
    pub non_member_connections_max: u32,
    /// Time limit for connecting to an address, including the handshake.
    pub dial_timeout: Duration,
    /// Silence after which the connection to a live peer is closed. Pings are sent three times as
    /// often.
    pub idle_timeout: Duration,
    /// Interval at which members announce their recent messages to those that missed one.
    pub gossip_heartbeat: Duration,
    /// File for the addresses of the members.
    pub peerstore: Option<PathBuf>,
    /// Whether to search for peers in the local network.
    pub mdns: bool,
}

impl NetConfig {
    /// Returns a configuration without secret and addresses, with the timeouts and limits of Go
    /// IPFS Cluster.
    #[must_use]
    pub fn new(key_pair: KeyPair) -> Self {
        Self {
            key_pair,
            cluster_secret: None,
            listen: Vec::new(),
            announce: Vec::new(),
            no_announce: Vec::new(),
            bootstrap: Vec::new(),
            non_member_connections_max: 400,
            dial_timeout: Duration::from_secs(3),
            idle_timeout: Duration::from_secs(10),
            gossip_heartbeat: Duration::from_secs(3),
            peerstore: None,
            mdns: false,
        }
    }
}

impl fmt::Debug for NetConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NetConfig")
            .field("key_pair", &self.key_pair)
            .field("cluster_secret", &self.cluster_secret.map(|_| "…"))
            .field("listen", &self.listen)
            .field("announce", &self.announce)
            .field("no_announce", &self.no_announce)
            .field("bootstrap", &self.bootstrap)
            .field(
                "non_member_connections_max",
                &self.non_member_connections_max,
            )
            .field("dial_timeout", &self.dial_timeout)
            .field("idle_timeout", &self.idle_timeout)
            .field("gossip_heartbeat", &self.gossip_heartbeat)
            .field("peerstore", &self.peerstore)
            .field("mdns", &self.mdns)
            .finish()
    }
}

/// Starts the network: listens on the configured addresses and connects to the configured peers.
pub async fn start(cfg: NetConfig, env: &Env) -> Result<Net, NetError> {
    let keys = cfg.key_pair.keypair().clone();
    let local = keys.public().to_peer_id();
    let network = dht::network_name(cfg.cluster_secret.as_ref());
    let shared = Arc::new(NetState::new(
        cfg.key_pair.peer_id(),
        local,
        cfg.cluster_secret,
    ));

    let failed = |e: &dyn fmt::Display| NetError::Transport(e.to_string());
    let layers = TransportConfig {
        keys: &keys,
        psk: cfg.cluster_secret,
        pings: shared.ping_times.clone(),
        meters: shared.meters.clone(),
        idle_timeout: cfg.idle_timeout,
        dial_timeout: cfg.dial_timeout,
    };
    let pipes = env.transport.raw_transport().map_err(|e| failed(&e))?;
    let transport = transport::build(pipes, layers).map_err(|e| failed(&e))?;
    let (accepted, inbound) = futures_mpsc::channel(ACCEPTED_STREAMS_MAX);
    let behaviour = behaviour(&cfg, &network, accepted)?;
    let swarm = Swarm::new(transport, behaviour, local, swarm_config());

    let mut event_loop = EventLoop {
        swarm,
        shared: shared.clone(),
        signer: MessageSigner::new(keys.clone()),
        keys,
        bootstrap: add_bootstrap_addresses(&cfg, &shared),
        announce: cfg.announce,
        no_announce: cfg.no_announce,
        dht_protocol: dht::protocol_name(&network).as_ref().to_owned(),
        dialer: Dialer::default(),
        reconnect: DialBackoff::default(),
        peerstore: cfg.peerstore.map(|path| PeerstoreWriter::new(path, env)),
        local_search: LocalSearch::new(cfg.mdns.then(|| env.discovery.clone()), &network),
        next_address_record: Instant::now(),
        logged_hosts: BTreeMap::new(),
        logged_go_peers: BTreeSet::new(),
    };
    let has_secret = cfg.cluster_secret.is_some();
    for event in listen(&mut event_loop.swarm, &cfg.listen, has_secret, env).await? {
        event_loop.on_event(event);
    }
    event_loop.refresh_addresses();

    let (commands, received) = mpsc::channel(QUEUED_COMMANDS_MAX);
    let tasks = vec![
        tokio::spawn(event_loop.run(received)),
        tokio::spawn(hello::accept_streams(inbound, shared.clone())),
    ];
    Ok(Net::new(shared, commands, tasks))
}

pub(super) fn swarm_config() -> swarm::Config {
    swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(IDLE_TIMEOUT)
        .with_max_negotiating_inbound_streams(NEGOTIATING_STREAMS_MAX)
        .with_per_connection_event_buffer_size(64)
        .with_dial_concurrency_factor(NonZeroU8::new(8).unwrap_or(NonZeroU8::MIN))
}

/// Adds the configured addresses to the address book, and returns their peers except this one.
fn add_bootstrap_addresses(cfg: &NetConfig, shared: &NetState) -> BTreeSet<libp2p::PeerId> {
    let mut peers = BTreeSet::new();
    let mut book = shared.address_book.lock();
    for address in &cfg.bootstrap {
        match addresses::peer_of(address) {
            None => tracing::warn!(%address, "skipped bootstrap address without /p2p/"),
            Some(peer) if peer == shared.local_libp2p => {}
            Some(_) if !addresses::is_dialable(address) => {
                tracing::warn!(%address, "skipped bootstrap address with an unsupported transport");
            }
            Some(peer) => {
                book.add_hints(&peer, std::slice::from_ref(address));
                peers.insert(peer);
            }
        }
    }
    peers
}

/// Listens on all supported addresses, and waits until the listeners are ready. Returns all events
/// of the swarm since the call.
pub async fn listen<B: NetworkBehaviour>(
    swarm: &mut Swarm<B>,
    configured: &[Multiaddr],
    has_secret: bool,
    env: &Env,
) -> Result<Vec<SwarmEvent<B::ToSwarm>>, NetError> {
    let (served, skipped) = addresses::split_listen_addresses(configured, has_secret);
    for skip in skipped {
        tracing::warn!(address = %skip.address, reason = skip.reason, "skipped listen address");
    }
    if served.is_empty() && !configured.is_empty() {
        return Err(NetError::NoUsableListenAddress(configured.to_vec()));
    }
    let mut events = Vec::new();
    for address in served {
        listen_on(swarm, &address, env, &mut events).await?;
    }
    Ok(events)
}

/// Listens on one address, and waits until the listener is ready. Collects the events of the swarm.
pub async fn listen_on<B: NetworkBehaviour>(
    swarm: &mut Swarm<B>,
    address: &Multiaddr,
    env: &Env,
    events: &mut Vec<SwarmEvent<B::ToSwarm>>,
) -> Result<(), NetError> {
    let failed = |reason: String| NetError::Listen {
        address: address.clone(),
        reason,
    };
    // libp2p sets SO_REUSEPORT, and would share the port with another process of the same user.
    if let Some(socket) = addresses::fixed_socket(address)
        && let Err(e) = env.listen.listen(socket).await
        && e.kind() == io::ErrorKind::AddrInUse
    {
        return Err(failed(e.to_string()));
    }
    let listener = swarm.listen_on(address.clone());
    let listener = listener.map_err(|e| failed(root_cause(&e)))?;
    let ready = async {
        loop {
            let event = swarm.select_next_some().await;
            let result = match &event {
                SwarmEvent::NewListenAddr { listener_id, .. } if *listener_id == listener => {
                    Some(Ok(()))
                }
                SwarmEvent::ListenerClosed {
                    listener_id,
                    reason,
                    ..
                } if *listener_id == listener => Some(Err(match reason {
                    Ok(()) => "listener closed".to_owned(),
                    Err(e) => root_cause(e),
                })),
                SwarmEvent::ListenerError { listener_id, error } if *listener_id == listener => {
                    Some(Err(root_cause(error)))
                }
                _ => None,
            };
            events.push(event);
            if let Some(result) = result {
                return result;
            }
        }
    };
    let result = timeout(LISTEN_TIMEOUT, ready).await;
    result
        .unwrap_or_else(|_| Err("listener reports no address".into()))
        .map_err(failed)
}

/// Returns the innermost cause, which is the error of the operating system.
pub(super) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut current = error;
    for _ in 0..32 {
        match current.source() {
            Some(inner) => current = inner,
            None => break,
        }
    }
    current.to_string()
}

#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    /// First, so that a rejected connection reaches no other behaviour.
    pub(super) connections: connections::Behaviour,
    pub(super) streams: streams::Behaviour<Protocol>,
    pub(super) gossip: gossipsub::Behaviour,
    pub(super) dht: dht::Behaviour,
    pub(super) identify: identify::Behaviour,
    pub(super) ping: ping::Behaviour,
}

fn behaviour(
    cfg: &NetConfig,
    network: &str,
    accepted: InboundSender<Protocol>,
) -> Result<Behaviour, NetError> {
    let keys = cfg.key_pair.keypair();
    let local = keys.public().to_peer_id();
    let limits = ConnectionLimits {
        incoming: usize::try_from(cfg.non_member_connections_max).unwrap_or(usize::MAX),
        outgoing: OUTGOING_CONNECTIONS_MAX,
        requested: 0,
        per_peer: CONNECTIONS_PER_PEER_MAX,
    };
    // Identify hides the listen addresses and sends only the external ones, which this peer
    // advertises. It has no address cache, because the address book selects the addresses to dial.
    let identify = identify::Config::new_with_signed_peer_record("ipfs-cluster/1".to_owned(), keys)
        .with_agent_version(concat!("ipfs-cluster-service/", env!("CARGO_PKG_VERSION")).into())
        .with_hide_listen_addrs(true)
        .with_cache_size(0)
        .with_interval(Duration::from_secs(300));
    Ok(Behaviour {
        connections: connections::Behaviour::new(limits),
        streams: streams::Behaviour::new(accepted, &Protocol::ALL),
        gossip: gossip::behaviour(local, cfg.gossip_heartbeat)?,
        dht: dht::behaviour(local, network),
        identify: identify::Behaviour::new(identify),
        ping: ping::Behaviour::new(ping::Config::new().with_interval(cfg.idle_timeout / 3)),
    })
}
