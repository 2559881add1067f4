//! Handles the events of the swarm.

use std::{net::IpAddr, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use libp2p::{
    Multiaddr, PeerId,
    core::{ConnectedPoint, PeerRecord},
    gossipsub, identify, kad,
    multiaddr::Protocol,
    ping,
    swarm::{ConnectionId, DialError as SwarmDialError, ListenError, SwarmEvent},
};
use tokio::{sync::mpsc::error::TrySendError, time::Instant};

use super::{
    dht,
    event_loop::EventLoop,
    gossip::{self, GossipMessage, Payload, RejectReason},
    header_check::InvalidHeader,
    key_pair::from_libp2p_id,
    protocols::{Topic, is_go_cluster_protocol},
    start::BehaviourEvent,
};

/// Maximum number of hosts, and of Go IPFS Cluster peers, whose connections are logged only once.
const LOGGED_HOSTS_MAX: usize = 1024;
/// Minimum time between two log messages about a wrong secret of the same host.
const WRONG_SECRET_LOG_INTERVAL: Duration = Duration::from_secs(600);
/// Time within which a second connection means that both peers dialed at once.
const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(3);

impl EventLoop {
    pub(super) fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(event) => self.on_behaviour(event),
            SwarmEvent::ConnectionEstablished {
                peer_id,
                connection_id,
                endpoint,
                num_established,
                ..
            } => {
                if let ConnectedPoint::Dialer { address, .. } = &endpoint {
                    let mut book = self.shared.address_book.lock();
                    // `Net::dial` accepts addresses that are not in the book.
                    book.add_hints(&peer_id, std::slice::from_ref(address));
                    book.on_dial_success(&peer_id, address);
                }
                self.dialer.on_connected(peer_id, connection_id);
                self.reconnect.reset(&peer_id);
                if num_established.get() == 1 {
                    self.on_connected(&peer_id);
                } else if self.is_simultaneous_dial(&peer_id) {
                    self.swarm.close_connection(connection_id);
                }
            }
            SwarmEvent::ConnectionClosed {
                peer_id,
                num_established: 0,
                cause,
                ..
            } => {
                let cause = cause.map(|c| c.to_string());
                tracing::debug!(peer = %peer_id, ?cause, "disconnected");
                self.on_disconnected(&peer_id);
            }
            SwarmEvent::OutgoingConnectionError {
                connection_id,
                peer_id,
                error,
            } => {
                self.on_dial_failed(connection_id, peer_id, &error);
            }
            SwarmEvent::IncomingConnection { .. } => {
                self.shared
                    .accepted_connections
                    .fetch_add(1, Ordering::Relaxed);
            }
            SwarmEvent::IncomingConnectionError {
                send_back_addr,
                error: ListenError::Transport(libp2p::TransportError::Other(error)),
                ..
            } => {
                if let Some(fault) = InvalidHeader::find(&error) {
                    self.log_wrong_secret(&send_back_addr, fault);
                }
            }
            SwarmEvent::NewListenAddr { address, .. } => {
                tracing::info!(%address, "listening");
                self.refresh_addresses();
            }
            SwarmEvent::ExpiredListenAddr { .. } => self.refresh_addresses(),
            SwarmEvent::ListenerClosed {
                addresses, reason, ..
            } => {
                tracing::error!(?addresses, ?reason, "listener closed");
                self.refresh_addresses();
            }
            _ => {}
        }
    }

    /// Returns whether this peer should close a second connection because both peers dialed at
    /// once.
    ///
    /// Only one of the two peers may close a connection, or each would close the one that the other
    /// keeps. Later connections stay open, because the first one may be dead.
    fn is_simultaneous_dial(&self, peer: &PeerId) -> bool {
        let connected = self.shared.connected.borrow();
        let since = from_libp2p_id(peer).and_then(|peer| connected.get(&peer).copied());
        self.shared.local_libp2p < *peer
            && since.is_some_and(|at| at.elapsed() < SIMULTANEOUS_DIAL_WINDOW)
    }

    fn on_connected(&mut self, peer: &PeerId) {
        self.schedule_address_record();
        if let Some(peer) = from_libp2p_id(peer) {
            let unreachable = &self.shared.unreachable;
            unreachable.send_if_modified(|all| all.remove(&peer));
            let connected = &self.shared.connected;
            connected.send_modify(|all| {
                all.insert(peer, Instant::now());
            });
        }
    }

    fn on_disconnected(&self, peer: &PeerId) {
        self.shared.ping_times.forget(peer);
        if let Some(peer) = from_libp2p_id(peer) {
            let connected = &self.shared.connected;
            connected.send_modify(|all| {
                all.remove(&peer);
            });
            self.shared.early_streams.close_to(&peer);
        }
    }

    fn on_dial_failed(
        &mut self,
        connection: ConnectionId,
        peer: Option<PeerId>,
        error: &SwarmDialError,
    ) {
        self.mark_addresses_failed(peer, error);
        let disconnected = peer.filter(|peer| !self.swarm.is_connected(peer));
        if matches!(error, SwarmDialError::Transport(_))
            && let Some(peer) = disconnected.as_ref().and_then(from_libp2p_id)
        {
            self.shared.record_unreachable(peer);
        }
        let shared = self.shared.clone();
        let book = shared.address_book.lock();
        let given_up = self
            .dialer
            .on_failed(&mut self.swarm, &book, connection, peer, error);
        drop(book);
        if let Some(peer) = given_up {
            tracing::debug!(%peer, %error, "failed to connect");
            self.on_connect_failed(peer);
        }
    }

    /// Lowers the priority of the addresses that failed.
    fn mark_addresses_failed(&mut self, peer: Option<PeerId>, error: &SwarmDialError) {
        match (peer, error) {
            (Some(peer), SwarmDialError::Transport(errors)) => {
                let mut book = self.shared.address_book.lock();
                for (address, _) in errors {
                    book.on_dial_failure(&peer, address);
                }
                drop(book);
                if let Some((address, fault)) = InvalidHeader::find_all(errors).next() {
                    self.log_wrong_secret(address, fault);
                }
            }
            (Some(peer), SwarmDialError::WrongPeerId { address, .. }) => {
                self.shared
                    .address_book
                    .lock()
                    .remove_address(&peer, address);
            }
            _ => {}
        }
    }

    /// Logs a wrong secret once per host, because a peer retries.
    fn log_wrong_secret(&mut self, address: &Multiaddr, fault: InvalidHeader) {
        let host = address.iter().find_map(|p| match p {
            Protocol::Ip4(ip) => Some(IpAddr::V4(ip)),
            Protocol::Ip6(ip) => Some(IpAddr::V6(ip)),
            _ => None,
        });
        let host = host.unwrap_or(IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED));
        let now = Instant::now();
        self.logged_hosts
            .retain(|_, at| now.duration_since(*at) < WRONG_SECRET_LOG_INTERVAL);
        if self.logged_hosts.len() < LOGGED_HOSTS_MAX
            && self.logged_hosts.insert(host, now).is_none()
        {
            tracing::warn!(%address, error = %fault, "connection rejected");
        }
    }

    fn on_behaviour(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Gossip(gossipsub::Event::Message {
                propagation_source,
                message_id,
                message,
            }) => self.on_gossip(&propagation_source, &message_id, message),
            BehaviourEvent::Identify(identify::Event::Received { peer_id, info, .. }) => {
                self.on_identified(peer_id, &info);
            }
            BehaviourEvent::Ping(ping::Event {
                peer,
                result: Ok(rtt),
                ..
            }) if self.swarm.is_connected(&peer) => self.shared.ping_times.record(peer, rtt),
            BehaviourEvent::Dht(event) => self.on_dht(event),
            _ => {}
        }
    }

    fn on_identified(&mut self, peer: PeerId, info: &identify::Info) {
        let go = info
            .protocols
            .iter()
            .any(|p| is_go_cluster_protocol(p.as_ref()));
        if go && self.logged_go_peers.len() < LOGGED_HOSTS_MAX && self.logged_go_peers.insert(peer)
        {
            tracing::warn!(
                %peer, agent = %info.agent_version,
                hint = "run `state export` in the Go cluster and `state import` here to move its pins",
                "ignored a peer of Go IPFS Cluster"
            );
        }
        let record = info.signed_peer_record.clone();
        let record = record.and_then(|e| PeerRecord::from_signed_envelope(e).ok());
        let seq = record.as_ref().map_or(0, PeerRecord::seq);
        let mut book = self.shared.address_book.lock();
        let changed = book.set_advertised(&peer, seq, &info.listen_addrs);
        drop(book);
        let speaks_dht = info
            .protocols
            .iter()
            .any(|p| p.as_ref() == self.dht_protocol);
        let routed = self.swarm.behaviour_mut().dht.kbucket(peer);
        let missing = routed.is_none_or(|b| b.iter().all(|e| *e.node.key.preimage() != peer));
        if speaks_dht && (changed || missing) {
            self.on_addresses_changed(&peer);
        }
    }

    fn on_dht(&mut self, event: kad::Event) {
        match event {
            kad::Event::OutboundQueryProgressed { id, step, .. } if step.last => {
                let shared = self.shared.clone();
                let book = shared.address_book.lock();
                let given_up = self.dialer.on_search_finished(&mut self.swarm, &book, id);
                drop(book);
                if let Some(peer) = given_up {
                    self.on_connect_failed(peer);
                }
            }
            kad::Event::RoutingUpdated {
                peer, addresses, ..
            } => {
                let advertised = self.shared.address_book.lock().advertised(&peer).to_vec();
                let table = &mut self.swarm.behaviour_mut().dht;
                dht::retain_advertised(table, &peer, &addresses, &advertised);
            }
            _ => {}
        }
    }

    fn on_gossip(
        &mut self,
        source: &PeerId,
        id: &gossipsub::MessageId,
        message: gossipsub::Message,
    ) {
        let list = self.shared.members();
        let topic = gossip::topic_from_hash(&message.topic);
        let verified = topic.map(|topic| gossip::verify(&list, source, topic, &message));
        let acceptance = match &verified {
            Some(Ok(_)) => gossipsub::MessageAcceptance::Accept,
            Some(Err(dropped)) => dropped.gossipsub_acceptance(),
            None => gossipsub::MessageAcceptance::Ignore,
        };
        self.swarm
            .behaviour_mut()
            .gossip
            .report_message_validation_result(id, source, acceptance);
        let (Some(topic), Some(verified)) = (topic, verified) else {
            return;
        };
        match verified {
            Ok((from, Payload::Message(body))) => {
                let body = Bytes::from(body);
                self.deliver(topic, GossipMessage { from, body });
            }
            Ok((from, Payload::AddressRecord(signed))) => self.on_address_record(&from, &signed),
            Err(dropped) => {
                *self.shared.gossip_dropped.lock().entry(topic).or_default() += 1;
                tracing::trace!(author = ?message.source, reason = ?dropped, "dropped gossip message");
                let author = message.source.as_ref().and_then(from_libp2p_id);
                if let (RejectReason::OtherEpoch(epoch), Some(from)) = (dropped, author) {
                    self.shared.record_epoch(&from, epoch);
                }
            }
        }
    }

    fn deliver(&self, topic: Topic, message: GossipMessage) {
        let subscriber = self.shared.subscribers.lock().get(&topic).cloned();
        let Some(subscriber) = subscriber else {
            return;
        };
        match subscriber.try_send(message) {
            Ok(()) => {
                self.shared.gossip_delivered.fetch_add(1, Ordering::Relaxed);
            }
            Err(TrySendError::Full(message)) => {
                *self.shared.gossip_dropped.lock().entry(topic).or_default() += 1;
                tracing::debug!(
                    topic = topic.name(), peer = %message.from,
                    "dropped gossip message because the subscriber is slow"
                );
            }
            Err(TrySendError::Closed(_)) => {}
        }
    }

    fn on_address_record(&mut self, from: &ipfs_cluster_protocol::id::PeerId, signed: &[u8]) {
        let Some(record) = gossip::decode_address_record(signed) else {
            return;
        };
        let changed = self.shared.address_book.lock().set_from_record(&record);
        if changed {
            let peer = record.peer_id();
            tracing::debug!(%peer, %from, "received new addresses");
            self.on_addresses_changed(&peer);
        }
    }
}
