//! Event loop that owns the swarm.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use futures::{StreamExt, channel::mpsc as futures_mpsc};
use ipfs_cluster_runtime::net::{
    from_libp2p_id,
    streams::{InboundStream, StreamReply},
};
use libp2p::{
    Multiaddr, PeerId, Swarm, identify, ping,
    swarm::{
        DialError, SwarmEvent,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, oneshot},
    task::JoinSet,
};

use super::{
    Behaviour, BehaviourEvent, BitswapProtocol, PROTOCOLS, SharedState,
    dht::{self, Lookup, LookupReply, Lookups},
    filter::AddressFilter,
    peers::ConnectedPeer,
    records::DhtProtocol,
};
use crate::embedded::bitswap::Bitswap;

/// Maximum number of incoming streams that are served concurrently. Further streams wait.
const IPFS_STREAMS_MAX: usize = 8192;

pub(super) type DialReply = oneshot::Sender<Result<(), String>>;

pub(super) enum Command {
    Dial(Dial, DialReply),
    Open(PeerId, StreamReply<BitswapProtocol>),
    /// Opens a stream to a server of the DHT.
    OpenDht(PeerId, StreamReply<DhtProtocol>),
    StartLookup(Lookup),
    /// Adds a server of the DHT to the routing table.
    AddServer(PeerId, Multiaddr),
    /// Returns the servers in the routing table.
    ListServers(oneshot::Sender<Vec<String>>),
    SetMembers(BTreeSet<PeerId>),
    /// Adds or removes a public address.
    SetPublic(Multiaddr, bool),
}

/// Request for a connection.
pub(super) struct Dial {
    pub(super) peer: PeerId,
    pub(super) addresses: Vec<Multiaddr>,
    /// Whether other nodes reported the addresses. The address filter then applies.
    pub(super) is_learned: bool,
    /// Time for which the connection stays open without streams.
    pub(super) keep_alive: Duration,
    /// Permits a lookup in the DHT if no address is known.
    pub(super) lookup: Option<OwnedSemaphorePermit>,
}

pub(in crate::embedded) struct EventLoop {
    pub(super) swarm: Swarm<Behaviour>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) inbound: futures_mpsc::Receiver<InboundStream<BitswapProtocol>>,
    /// Events from the start of the listeners.
    pub(super) startup_events: Vec<SwarmEvent<BehaviourEvent>>,
    pub(super) shared: SharedState,
    pub(super) pending_dials: BTreeMap<PeerId, Vec<DialReply>>,
    pub(super) filter: AddressFilter,
    pub(super) lookups: Lookups,
    pub(super) dht_protocol: &'static [DhtProtocol],
}

impl EventLoop {
    /// Runs until all handles are dropped. Without bitswap, the node exchanges no blocks.
    pub(in crate::embedded) async fn run(mut self, bitswap: Option<Bitswap>) {
        let bitswap = bitswap.as_ref();
        for event in mem::take(&mut self.startup_events) {
            self.on_event(event, bitswap);
        }
        let mut streams = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                command = self.commands.recv() => match command {
                    Some(command) => self.on_command(command),
                    None => return,
                },
                event = self.swarm.select_next_some() => self.on_event(event, bitswap),
                Some(_) = streams.join_next() => {}
                Some(inbound) = self.inbound.next(), if streams.len() < IPFS_STREAMS_MAX => {
                    let InboundStream { peer, stream, .. } = inbound;
                    if let Some((peer, bitswap)) = from_libp2p_id(&peer).zip(bitswap) {
                        streams.spawn(bitswap.clone().serve(peer, Box::new(stream)));
                    }
                }
            }
        }
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Dial(dial, reply) => self.dial(dial, reply),
            Command::Open(peer, reply) => {
                let streams = &mut self.swarm.behaviour_mut().streams;
                streams.open(peer, &PROTOCOLS, reply);
            }
            Command::OpenDht(peer, reply) => {
                let streams = &mut self.swarm.behaviour_mut().records;
                streams.open(peer, self.dht_protocol, reply);
            }
            Command::StartLookup(lookup) => self.start_lookup(lookup),
            Command::AddServer(peer, address) => {
                if let Some(dht) = self.swarm.behaviour_mut().dht.as_mut() {
                    dht.add_address(&peer, address);
                }
            }
            Command::ListServers(reply) => {
                let dht = self.swarm.behaviour_mut().dht.as_mut();
                let _ = reply.send(dht.map(dht::servers).unwrap_or_default());
            }
            Command::SetPublic(address, is_public) => {
                match is_public {
                    true => self.swarm.add_external_address(address),
                    false => self.swarm.remove_external_address(&address),
                }
                self.update_public_addresses();
            }
            Command::SetMembers(members) => {
                self.swarm.behaviour_mut().connections.set_members(members);
            }
        }
    }

    fn start_lookup(&mut self, lookup: Lookup) {
        if let Some(dht) = self.swarm.behaviour_mut().dht.as_mut() {
            self.lookups.start(dht, lookup);
        }
    }

    fn dial(&mut self, dial: Dial, reply: DialReply) {
        let peer = dial.peer;
        let is_connected = self.swarm.is_connected(&peer);
        let connections = &mut self.swarm.behaviour_mut().connections;
        if is_connected {
            connections.keep_alive(peer, dial.keep_alive);
            let _ = reply.send(Ok(()));
            return;
        }
        connections.request(peer, dial.keep_alive);
        let is_newly_exempt = !dial.is_learned && self.filter.exempt(peer);
        let is_unknown = dial.addresses.is_empty();
        // An attempt with wrong addresses from the DHT must not replace one with a named address.
        let condition = match is_newly_exempt {
            true => PeerCondition::Disconnected,
            false => PeerCondition::DisconnectedAndNotDialing,
        };
        let options = DialOpts::peer_id(peer)
            .condition(condition)
            .addresses(dial.addresses);
        let options = match is_unknown {
            true => options.extend_addresses_through_behaviour(),
            false => options,
        };
        let dialed = self.swarm.dial(options.build());
        if dialed.is_err() && is_newly_exempt {
            self.filter.end_exemption(&peer);
        }
        let waiting = self.pending_dials.entry(peer).or_default();
        waiting.retain(|reply| !reply.is_closed());
        waiting.push(reply);
        match (dialed, dial.lookup) {
            // The reply has the result of the dial in progress.
            (Ok(()) | Err(DialError::DialPeerConditionFalse(_)), _) => {}
            // The lookup connects to the peer as soon as a server reports its addresses.
            (Err(DialError::NoAddresses), Some(permit)) => self.start_lookup(Lookup {
                key: peer.to_bytes(),
                reply: LookupReply::Connection(peer),
                permit,
            }),
            (Err(error), _) => self.finish_dials(&peer, &Err(error.to_string())),
        }
    }

    fn finish_dials(&mut self, peer: &PeerId, result: &Result<(), String>) {
        self.filter.end_exemption(peer);
        self.swarm.behaviour_mut().connections.end_request(peer);
        if let Some(dht) = self.swarm.behaviour_mut().dht.as_mut() {
            self.lookups.stop_for_connection(dht, peer);
        }
        for reply in self.pending_dials.remove(peer).unwrap_or_default() {
            let _ = reply.send(result.clone());
        }
    }

    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>, bitswap: Option<&Bitswap>) {
        match event {
            SwarmEvent::NewListenAddr { .. } | SwarmEvent::ExpiredListenAddr { .. } => {
                *self.shared.listening.lock() = self.swarm.listeners().cloned().collect();
            }
            SwarmEvent::ListenerError { error, .. } => {
                tracing::warn!(%error, "listener of the IPFS node failed");
            }
            SwarmEvent::ConnectionEstablished {
                peer_id,
                num_established,
                endpoint,
                ..
            } => {
                if num_established.get() == 1
                    && let Some(peer) = from_libp2p_id(&peer_id)
                {
                    if let Some(bitswap) = bitswap {
                        bitswap.connected(&peer, endpoint.is_listener());
                    }
                    let connected = ConnectedPeer::new(peer.clone(), &endpoint);
                    self.shared.connected.lock().insert(peer, connected);
                }
                // Callers use the peer as soon as they receive the reply.
                self.finish_dials(&peer_id, &Ok(()));
            }
            SwarmEvent::ConnectionClosed {
                peer_id,
                num_established: 0,
                ..
            } => {
                if let Some(peer) = from_libp2p_id(&peer_id) {
                    self.shared.connected.lock().remove(&peer);
                    if let Some(bitswap) = bitswap {
                        bitswap.disconnected(&peer);
                    }
                }
            }
            SwarmEvent::OutgoingConnectionError {
                peer_id: Some(peer),
                error,
                ..
            } => self.finish_dials(&peer, &Err(error.to_string())),
            SwarmEvent::ExternalAddrConfirmed { .. } | SwarmEvent::ExternalAddrExpired { .. } => {
                self.update_public_addresses();
            }
            SwarmEvent::Behaviour(event) => self.on_behaviour_event(event),
            _ => {}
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
        let behaviour = self.swarm.behaviour_mut();
        match event {
            BehaviourEvent::Dht(event) => {
                let dht = behaviour.dht.as_mut();
                let searched = dht.and_then(|dht| self.lookups.on_event(dht, event));
                if let Some(peer) = searched {
                    self.finish_dials(&peer, &Err("found no address in the DHT".to_owned()));
                }
            }
            BehaviourEvent::Identify(identify::Event::Received { peer_id, info, .. }) => {
                if let Some(reachability) = behaviour.reachability.as_mut() {
                    reachability.reported(peer_id, &info.observed_addr);
                }
                self.update_peer(&peer_id, |peer| peer.identity = Some(info.into()));
            }
            BehaviourEvent::Ping(ping::Event {
                peer,
                result: Ok(latency),
                ..
            }) => self.update_peer(&peer, |peer| peer.latency = Some(latency)),
            _ => {}
        }
    }

    /// Publishes the addresses at which other nodes reach this node.
    pub(super) fn update_public_addresses(&self) {
        let mut addresses: Vec<_> = self.swarm.external_addresses().cloned().collect();
        addresses.sort_unstable();
        let mut public = self.shared.public.lock();
        if *public != addresses {
            tracing::info!(?addresses, "public addresses of the IPFS node changed");
            *public = addresses;
        }
    }
}
