//! Event loop that owns the swarm.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use futures::{StreamExt, channel::mpsc as futures_mpsc};
use ipfs_cluster_runtime::net::{
    from_libp2p_id,
    streams::{InboundStream, StreamProtocol as _, StreamReply},
};
use libp2p::{
    Multiaddr, PeerId, Swarm,
    core::{ConnectedPoint, transport::ListenerId},
    identify,
    kad::PeerInfo,
    ping,
    swarm::{
        ConnectionId, SwarmEvent,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use super::{
    Behaviour, BehaviourEvent, BitswapProtocol, DialFailure, PROTOCOLS, SharedState,
    TransferProtocol,
    addresses::{Dialable, is_relayed, without_last_peer},
    dht::DhtProtocol,
    dial::{Dial, DialReply, PendingDial},
    manager::{Manager, Path},
    peers::ConnectedPeer,
    reachability,
};
use crate::embedded::{bitswap::Bitswap, transfer::Transfers};

/// Maximum number of incoming streams that are served concurrently. Further streams wait.
const IPFS_STREAMS_MAX: usize = 8192;
/// Interval at which the node closes idle connections above the high water mark, as in Kubo.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of public addresses through one relay.
const ADDRESSES_PER_RELAY_MAX: usize = 4;

pub(super) enum Command {
    Dial(Path, Dial, DialReply),
    Disconnect(PeerId),
    Open(PeerId, StreamReply<BitswapProtocol>),
    OpenTransfer(PeerId, StreamReply<TransferProtocol>),
    /// Opens a stream to a server of the DHT.
    OpenDht(PeerId, StreamReply<DhtProtocol>),
    SetMembers(BTreeSet<PeerId>),
    /// Adds or removes a public address.
    SetPublic(Multiaddr, bool),
    /// Lets AutoNAT check the addresses now.
    CheckAddresses,
    /// Listens through a connected relay. The event loop drops the sender when the reservation ends.
    Reserve(Multiaddr, oneshot::Sender<()>),
}

/// Listener at a relay.
pub(super) struct Reservation {
    /// Public addresses that the relay has named.
    addresses: Vec<Multiaddr>,
    _end: oneshot::Sender<()>,
}

pub(in crate::embedded) struct EventLoop {
    pub(super) swarm: Swarm<Behaviour>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) inbound: futures_mpsc::Receiver<InboundStream<BitswapProtocol>>,
    pub(super) transfers: futures_mpsc::Receiver<InboundStream<TransferProtocol>>,
    /// Events from the start of the listeners.
    pub(super) startup_events: Vec<SwarmEvent<BehaviourEvent>>,
    pub(super) shared: SharedState,
    pub(super) manager: Manager,
    pub(super) dialable: Dialable,
    pub(super) pending_dials: BTreeMap<(PeerId, Path), PendingDial>,
    pub(super) reservations: Vec<(ListenerId, Reservation)>,
    pub(super) dht_protocol: &'static [DhtProtocol; 1],
}

impl EventLoop {
    /// Runs until all handles are dropped. Without the handlers, the node exchanges no blocks.
    pub(in crate::embedded) async fn run(mut self, handlers: Option<(Bitswap, Transfers)>) {
        let (bitswap, transfers) = handlers.unzip();
        let (bitswap, transfers) = (bitswap.as_ref(), transfers.as_ref());
        for event in mem::take(&mut self.startup_events) {
            self.on_event(event, bitswap);
        }
        let mut streams = JoinSet::new();
        let mut trims = interval(TRIM_INTERVAL);
        trims.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                command = self.commands.recv() => match command {
                    Some(command) => self.on_command(command),
                    None => return,
                },
                _ = trims.tick() => self.close(self.manager.trim()),
                Some(inbound) = self.inbound.next(), if streams.len() < IPFS_STREAMS_MAX => {
                    let InboundStream { peer, stream, .. } = inbound;
                    if let Some((peer, bitswap)) = from_libp2p_id(&peer).zip(bitswap) {
                        streams.spawn(bitswap.clone().serve(peer, Box::new(stream)));
                    }
                }
                Some(inbound) = self.transfers.next(), if streams.len() < IPFS_STREAMS_MAX => {
                    let InboundStream { peer, stream, .. } = inbound;
                    if let Some((peer, transfers)) = from_libp2p_id(&peer).zip(transfers) {
                        streams.spawn(transfers.clone().serve(peer, Box::new(stream)));
                    }
                }
                Some(_) = streams.join_next() => {}
                event = self.swarm.select_next_some() => self.on_event(event, bitswap),
            }
        }
    }

    fn on_command(&mut self, command: Command) {
        let behaviour = self.swarm.behaviour_mut();
        match command {
            Command::Dial(path, dial, reply) => self.dial(path, dial, reply),
            Command::Disconnect(peer) => drop(self.swarm.disconnect_peer_id(peer)),
            Command::Open(peer, reply) => behaviour.streams.open(peer, &PROTOCOLS, reply),
            Command::OpenTransfer(peer, reply) => {
                behaviour.transfers.open(peer, &[TransferProtocol], reply)
            }
            Command::OpenDht(peer, reply) => behaviour.dht.open(peer, self.dht_protocol, reply),
            Command::SetPublic(address, is_public) => self.set_public(address, is_public),
            Command::SetMembers(members) => {
                behaviour.connections.set_members(members.clone());
                self.manager.set_members(members);
            }
            Command::CheckAddresses => {
                if let Some(reachability) = behaviour.reachability.as_mut() {
                    reachability.check_now();
                }
            }
            Command::Reserve(address, end) => {
                if let Ok(listener) = self.swarm.listen_on(address) {
                    let (addresses, _end) = (Vec::new(), end);
                    let reservation = Reservation { addresses, _end };
                    self.reservations.push((listener, reservation));
                }
            }
        }
    }

    fn close(&mut self, connections: Vec<ConnectionId>) {
        for connection in connections {
            self.swarm.close_connection(connection);
        }
    }

    fn keep_alive(&mut self, peer: PeerId, time: Duration) {
        if !time.is_zero() {
            self.manager.lease(&peer, time);
            self.swarm
                .behaviour_mut()
                .connections
                .keep_alive(peer, time);
        }
    }

    fn dial(&mut self, path: Path, dial: Dial, reply: DialReply) {
        let peer = dial.peer;
        if self.manager.path(&peer) >= Some(path) {
            self.keep_alive(peer, dial.keep_alive);
            let _ = reply.send(Ok(()));
            return;
        }
        if dial.addresses.is_empty() {
            let _ = reply.send(Err(DialFailure::NoAddress));
            return;
        }
        if dial.is_named && path == Path::Direct {
            self.dialable.filter.exempt(peer);
        }
        let pending = self.pending_dials.entry((peer, path)).or_default();
        let addresses = pending.join(dial, reply);
        if addresses.is_empty() {
            return;
        }
        let options = DialOpts::peer_id(peer).condition(PeerCondition::Always);
        let options = options.addresses(addresses.clone()).build();
        let id = options.connection_id();
        pending.started(id, addresses);
        if let Err(error) = self.swarm.dial(options) {
            self.dial_failed(peer, id, DialFailure::from(&error));
        }
    }

    fn dial_failed(&mut self, peer: PeerId, id: ConnectionId, cause: DialFailure) {
        for path in [Path::Relayed, Path::Direct] {
            let pending = self.pending_dials.get_mut(&(peer, path));
            if let Some(failure) = pending.and_then(|pending| pending.failed(id, cause)) {
                self.finish_dial(peer, path, Err(failure));
            }
        }
    }

    fn finish_dial(&mut self, peer: PeerId, path: Path, result: Result<(), DialFailure>) {
        if let Some(pending) = self.pending_dials.remove(&(peer, path)) {
            if path == Path::Direct {
                self.dialable.filter.end_exemption(&peer);
            }
            self.keep_alive(peer, pending.keep_alive);
            pending.finish(result);
        }
    }

    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>, bitswap: Option<&Bitswap>) {
        match event {
            SwarmEvent::NewListenAddr {
                listener_id,
                address,
            } if is_relayed(&address) => self.add_relayed_address(listener_id, address),
            SwarmEvent::NewListenAddr { .. } | SwarmEvent::ExpiredListenAddr { .. } => {
                self.update_listen_addresses();
            }
            SwarmEvent::ListenerClosed { listener_id, .. } => self.end_reservation(listener_id),
            SwarmEvent::ListenerError { error, .. } => {
                tracing::warn!(%error, "listener of the IPFS node failed");
            }
            SwarmEvent::ConnectionEstablished {
                peer_id,
                connection_id,
                endpoint,
                ..
            } => self.connected(peer_id, connection_id, &endpoint, bitswap),
            SwarmEvent::ConnectionClosed {
                peer_id,
                connection_id,
                num_established,
                ..
            } => {
                self.manager.closed(peer_id, connection_id);
                if let Some(peer) = from_libp2p_id(&peer_id).filter(|_| num_established == 0) {
                    self.shared.connected.lock().remove(&peer);
                    if let Some(bitswap) = bitswap {
                        bitswap.disconnected(&peer);
                    }
                }
            }
            SwarmEvent::OutgoingConnectionError {
                peer_id: Some(peer),
                connection_id,
                error,
            } => {
                tracing::trace!(%peer, ?error, "failed to connect to IPFS node");
                self.dial_failed(peer, connection_id, DialFailure::from(&error));
            }
            SwarmEvent::ExternalAddrConfirmed { .. } | SwarmEvent::ExternalAddrExpired { .. } => {
                self.update_public_addresses();
            }
            SwarmEvent::Behaviour(event) => self.on_behaviour_event(event),
            _ => {}
        }
    }

    fn connected(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        endpoint: &ConnectedPoint,
        bitswap: Option<&Bitswap>,
    ) {
        let was_direct = self.manager.path(&peer) == Some(Path::Direct);
        self.close(self.manager.opened(peer, id, endpoint));
        if let Some(id) = from_libp2p_id(&peer).filter(|_| !was_direct) {
            if let Some(bitswap) = bitswap {
                bitswap.connected(&id, endpoint.is_listener());
            }
            let connected = ConnectedPeer::new(id.clone(), endpoint);
            self.shared.connected.lock().insert(id, connected);
        }
        // Callers use the peer as soon as they receive the reply.
        self.finish_dial(peer, Path::Relayed, Ok(()));
        if !endpoint.is_relayed() {
            self.finish_dial(peer, Path::Direct, Ok(()));
        }
    }

    /// Changes the information about a connected peer.
    fn update_peer(&self, peer: &PeerId, update: impl FnOnce(&mut ConnectedPeer)) {
        let mut connected = self.shared.connected.lock();
        if let Some(peer) = from_libp2p_id(peer)
            && let Some(peer) = connected.get_mut(&peer)
        {
            update(peer);
        }
    }

    fn on_behaviour_event(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Identify(identify::Event::Received {
                peer_id,
                connection_id,
                info,
            }) => self.identified(peer_id, connection_id, info),
            BehaviourEvent::Ping(ping::Event {
                peer,
                connection,
                result,
            }) => match result {
                Ok(latency) => self.update_peer(&peer, |peer| peer.latency = Some(latency)),
                // A router has forgotten the connection, or the peer is gone. TCP would notice it
                // only after 15 minutes. On a slow link, blocks can delay the response, too.
                Err(ping::Failure::Timeout) if !self.manager.is_in_use(&peer) => {
                    self.close(vec![connection]);
                }
                Err(_) => {}
            },
            BehaviourEvent::Reachability(()) => self.update_public_addresses(),
            _ => {}
        }
    }

    fn identified(&mut self, peer_id: PeerId, id: ConnectionId, info: identify::Info) {
        let mut connections = self.manager.connections(&peer_id).into_iter();
        if let Some(direct) = connections.find(|c| c.id == id && c.path == Path::Direct) {
            if let Some(reachability) = self.swarm.behaviour_mut().reachability.as_mut() {
                reachability.reported(peer_id, &info.observed_addr);
            }
            if let Some(address) = direct.dialed {
                self.identified_at(peer_id, address, &info);
            }
        }
        self.update_peer(&peer_id, |peer| peer.identity = Some(info.into()));
    }

    /// Uses the information of a peer that this node has reached at an address.
    fn identified_at(&mut self, peer_id: PeerId, address: Multiaddr, info: &identify::Info) {
        let offers = |protocol: &str| info.protocols.iter().any(|name| name.as_ref() == protocol);
        let behaviour = self.swarm.behaviour_mut();
        if let Some(hole_punching) = behaviour.hole_punching.as_mut() {
            // `identify` replaces the port that a router has chosen by the listen port.
            hole_punching.add_address(&info.observed_addr);
        }
        if let Some(checks) = behaviour.reachability.as_mut()
            && offers(reachability::PROTOCOL)
        {
            checks.add_server(peer_id, address.clone());
        }
        // After `swarm connect` to a server, the node is in its DHT.
        if offers(self.dht_protocol[0].name()) && !self.shared.servers.lock().contains(&peer_id) {
            let addrs = vec![address];
            self.shared.add_server(PeerInfo { peer_id, addrs });
        }
    }

    fn add_relayed_address(&mut self, listener: ListenerId, address: Multiaddr) {
        let is_usable = self
            .dialable
            .check(&without_last_peer(address.clone()), false);
        let reservation = self.reservations.iter_mut().find(|(id, _)| *id == listener);
        if let Some((_, Reservation { addresses, .. })) = reservation
            && is_usable.is_ok()
            && addresses.len() < ADDRESSES_PER_RELAY_MAX
            && !addresses.contains(&address)
        {
            addresses.push(address.clone());
            self.set_public(address, true);
        }
    }

    fn end_reservation(&mut self, listener: ListenerId) {
        let ended = self.reservations.extract_if(.., |(id, _)| *id == listener);
        for address in Vec::from_iter(ended.flat_map(|(_, ended)| ended.addresses)) {
            self.set_public(address, false);
        }
    }

    pub(super) fn set_public(&mut self, address: Multiaddr, is_public: bool) {
        match is_public {
            true => self.swarm.add_external_address(address),
            false => self.swarm.remove_external_address(&address),
        }
        self.update_public_addresses();
    }

    /// Publishes the listen addresses. Those of TCP come first, because members use the first ones.
    pub(super) fn update_listen_addresses(&self) {
        let listeners = self.swarm.listeners().filter(|a| !is_relayed(a));
        let mut addresses: Vec<_> = listeners.cloned().collect();
        addresses.sort_by_key(ipfs_cluster_runtime::net::is_quic);
        *self.shared.listening.lock() = addresses;
    }

    /// Publishes the addresses at which other nodes reach this node.
    fn update_public_addresses(&self) {
        let reachability = self.swarm.behaviour().reachability.as_ref();
        self.shared.nat.lock().is_private = reachability.is_some_and(|checks| checks.is_private());
        let addresses = self.swarm.external_addresses().cloned();
        let addresses: BTreeSet<_> = addresses.map(without_last_peer).collect();
        let addresses = Vec::from_iter(addresses);
        let mut public = self.shared.public.lock();
        if *public != addresses {
            tracing::info!(?addresses, "public addresses of the IPFS node changed");
            *public = addresses;
        }
    }
}
