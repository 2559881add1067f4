//! Event loop that owns the libp2p swarm.
//!
//! The loop executes the commands of [`Net`](super::Net), keeps the members connected and gossips
//! the addresses of this peer. `events` handles the events of the swarm.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::StreamExt as _;
use libp2p::{Multiaddr, PeerId, Swarm, core::PeerRecord, identity::Keypair};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use super::{
    SwarmCommand, addresses,
    dialer::{DialBackoff, Dialer},
    error::PublishError,
    gossip::{self, MessageSigner, Payload},
    key_pair::{from_libp2p_id, to_libp2p_id},
    local_search::LocalSearch,
    peerstore::PeerstoreWriter,
    protocols::Topic,
    shared::NetState,
    start::Behaviour,
};
use crate::member_watch::MemberList;

/// Interval of the checks for due tasks.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Interval of the gossip about the addresses of this peer.
const ADDRESS_RECORD_INTERVAL: Duration = Duration::from_secs(30);
/// Delay of the address record after a change or a new connection.
const ADDRESS_RECORD_DELAY: Duration = Duration::from_secs(1);
/// Time that a connected member has to send its subscriptions.
const SUBSCRIPTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for closing the connections at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct EventLoop {
    pub(super) swarm: Swarm<Behaviour>,
    pub(super) shared: Arc<NetState>,
    pub(super) keys: Keypair,
    pub(super) signer: MessageSigner,
    /// Addresses to advertise instead of the listen addresses.
    pub(super) announce: Vec<Multiaddr>,
    /// Addresses and networks that are never advertised.
    pub(super) no_announce: Vec<Multiaddr>,
    /// Configured peers, to which this peer stays connected until it knows the members.
    pub(super) bootstrap: BTreeSet<PeerId>,
    pub(super) dht_protocol: String,
    pub(super) dialer: Dialer,
    pub(super) reconnect: DialBackoff,
    pub(super) peerstore: Option<PeerstoreWriter>,
    pub(super) local_search: LocalSearch,
    pub(super) next_address_record: Instant,
    /// Hosts whose wrong secret was logged, with the time.
    pub(super) logged_hosts: BTreeMap<IpAddr, Instant>,
    /// Peers of Go IPFS Cluster that were logged.
    pub(super) logged_go_peers: BTreeSet<PeerId>,
}

impl EventLoop {
    /// Runs until a shutdown or until the last [`Net`](super::Net) is dropped.
    pub(super) async fn run(mut self, mut commands: mpsc::Receiver<SwarmCommand>) {
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let shared = self.shared.clone();
        let mut members = shared.members.subscribe();
        // The list may have changed before this task started.
        members.mark_changed();
        loop {
            tokio::select! {
                biased;
                command = commands.recv() => match command {
                    Some(SwarmCommand::Shutdown(done)) => return self.shut_down(done).await,
                    Some(command) => self.on_command(command),
                    None => return,
                },
                Ok(()) = members.changed() => {
                    let list = members.borrow().clone();
                    self.on_members_changed(&list);
                }
                () = shared.addresses_changed.notified() => self.dial_missing_peers(),
                _ = tick.tick() => self.on_tick(),
                Some(address) = self.local_search.next() => self.on_local_address(&address),
                event = self.swarm.select_next_some() => self.on_event(event),
            }
        }
    }

    fn on_command(&mut self, command: SwarmCommand) {
        match command {
            SwarmCommand::Connect(peer, reply) => {
                let shared = self.shared.clone();
                let book = shared.address_book.lock();
                self.dialer
                    .connect(&mut self.swarm, &book, peer, Some(reply));
            }
            SwarmCommand::Open(peer, newer, proto, reply) => {
                let streams = &mut self.swarm.behaviour_mut().streams;
                streams.open_on(newer, peer, proto.as_list(), reply);
            }
            SwarmCommand::Dial(address, reply) => self.dialer.dial(&mut self.swarm, address, reply),
            SwarmCommand::Publish(topic, body, reply) => {
                let _ = reply.send(self.publish(topic, Payload::Message(body)));
            }
            // `run` handles this command.
            SwarmCommand::Shutdown(done) => drop(done),
        }
    }

    fn publish(&mut self, topic: Topic, payload: Payload) -> Result<(), PublishError> {
        use libp2p::gossipsub::PublishError as Error;
        let identity = self.shared.members().identity;
        let identity = identity.ok_or(PublishError::NoCluster)?;
        let signed = self.signer.sign(&identity, topic, payload);
        let signed = signed.map_err(|e| PublishError::Failed(e.to_string()))?;
        let len = signed.len();
        let published = self
            .swarm
            .behaviour_mut()
            .gossip
            .publish(gossip::gossipsub_topic(topic), signed);
        match published {
            Ok(_) | Err(Error::Duplicate) => {
                self.shared.gossip_published.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Err(Error::NoPeersSubscribedToTopic) => Err(PublishError::NoSubscribers),
            Err(Error::AllQueuesFull(_)) => Err(PublishError::Busy),
            Err(Error::MessageTooLarge) => Err(PublishError::TooLarge {
                len,
                max: ipfs_cluster_protocol::limits::GOSSIP_BYTES_MAX,
            }),
            Err(e) => Err(PublishError::Failed(e.to_string())),
        }
    }

    fn on_members_changed(&mut self, list: &MemberList) {
        let members: BTreeSet<_> = list
            .members
            .keys()
            .filter(|p| **p != self.shared.local)
            .map(to_libp2p_id)
            .collect();
        if members != *self.members() {
            let connections = &mut self.swarm.behaviour_mut().connections;
            connections.set_members(members);
            self.schedule_address_record();
        }
        self.dial_missing_peers();
    }

    /// Returns the other members.
    fn members(&self) -> &BTreeSet<PeerId> {
        self.swarm.behaviour().connections.members()
    }

    /// Gossipsub sends its subscriptions only on the first connection. A member that still had one to an
    /// earlier process of this peer would never receive its gossip.
    fn disconnect_unsubscribed(&mut self) {
        let peers = self.swarm.behaviour().gossip.all_peers();
        let silent =
            peers.filter(|(peer, topics)| topics.is_empty() && self.members().contains(peer));
        for peer in Vec::from_iter(silent.map(|(peer, _)| *peer)) {
            let since = from_libp2p_id(&peer)
                .and_then(|id| self.shared.connected.borrow().get(&id).copied());
            if since.is_some_and(|at| at.elapsed() >= SUBSCRIPTION_TIMEOUT) {
                tracing::debug!(%peer, "reconnecting to member without subscriptions");
                let _ = self.swarm.disconnect_peer_id(peer);
            }
        }
    }

    fn on_tick(&mut self) {
        self.shared.early_streams.close_expired();
        self.dial_missing_peers();
        self.disconnect_unsubscribed();
        self.local_search.update(&self.shared.own_addresses.lock());
        if Instant::now() >= self.next_address_record {
            self.next_address_record = Instant::now() + ADDRESS_RECORD_INTERVAL;
            self.publish_address_record();
        }
        if let Some(peerstore) = &mut self.peerstore {
            let members = self.swarm.behaviour().connections.members();
            peerstore.write_if_due(&self.shared, members);
        }
    }

    /// Returns the peers to which this peer stays connected: the members or, before it knows them,
    /// the configured peers.
    fn peers_to_connect(&self) -> &BTreeSet<PeerId> {
        let members = self.members();
        if members.is_empty() {
            &self.bootstrap
        } else {
            members
        }
    }

    fn dial_missing_peers(&mut self) {
        let now = Instant::now();
        let due: Vec<_> = self
            .peers_to_connect()
            .iter()
            .filter(|p| !self.swarm.is_connected(p) && !self.dialer.is_dialing(p))
            .filter(|p| self.reconnect.is_due(p, now))
            .copied()
            .collect();
        let shared = self.shared.clone();
        for peer in due {
            let book = shared.address_book.lock();
            let started = self.dialer.connect(&mut self.swarm, &book, peer, None);
            drop(book);
            if !started {
                self.on_connect_failed(peer);
            }
        }
        let members = self.swarm.behaviour().connections.members();
        let bootstrap = &self.bootstrap;
        self.reconnect
            .retain(|p| members.contains(p) || bootstrap.contains(p));
    }

    pub(super) fn on_connect_failed(&mut self, peer: PeerId) {
        if self.peers_to_connect().contains(&peer) {
            self.reconnect
                .failed(peer, Instant::now(), rand::random::<f64>());
        }
    }

    fn on_local_address(&mut self, address: &str) {
        let Ok(address) = address.parse::<Multiaddr>() else {
            return;
        };
        if let Some(peer) = addresses::peer_of(&address)
            && self.shared.address_book.lock().add_hints(&peer, &[address])
        {
            self.reconnect.reset(&peer);
        }
    }

    /// Advertises the current addresses of this peer.
    pub(super) fn refresh_addresses(&mut self) {
        let listening: Vec<_> = self.swarm.listeners().cloned().collect();
        let announced =
            addresses::announced_addresses(&listening, &self.announce, &self.no_announce);
        let before: Vec<_> = self.swarm.external_addresses().cloned().collect();
        if before.iter().collect::<BTreeSet<_>>() != announced.iter().collect() {
            for address in before.iter().filter(|a| !announced.contains(a)) {
                self.swarm.remove_external_address(address);
            }
            for address in announced.iter().filter(|a| !before.contains(a)) {
                self.swarm.add_external_address(address.clone());
            }
            let connected: Vec<_> = self.swarm.connected_peers().copied().collect();
            self.swarm.behaviour_mut().identify.push(connected);
            self.schedule_address_record();
        }
        let local = self.shared.local_libp2p;
        *self.shared.own_addresses.lock() = announced
            .iter()
            .map(|a| addresses::with_peer(a, &local))
            .collect();
    }

    /// Gossips the address record soon. Changes within [`ADDRESS_RECORD_DELAY`] share one message.
    pub(super) fn schedule_address_record(&mut self) {
        self.next_address_record = self
            .next_address_record
            .min(Instant::now() + ADDRESS_RECORD_DELAY);
    }

    fn publish_address_record(&mut self) {
        let own: Vec<_> = self
            .shared
            .own_addresses
            .lock()
            .iter()
            .map(addresses::without_peer)
            .collect();
        if own.is_empty() {
            return;
        }
        let signed = match PeerRecord::new(&self.keys, own) {
            Ok(record) => record.into_signed_envelope().into_protobuf_encoding(),
            Err(e) => return tracing::error!(error = %e, "failed to sign address record"),
        };
        match self.publish(Topic::Metrics, Payload::AddressRecord(signed)) {
            Ok(()) | Err(PublishError::NoSubscribers | PublishError::NoCluster) => {}
            Err(e) => tracing::debug!(error = %e, "failed to gossip address record"),
        }
    }

    async fn shut_down(mut self, done: oneshot::Sender<()>) {
        if let Some(peerstore) = self.peerstore.take() {
            let members = self.members().clone();
            peerstore.finish(&self.shared, &members).await;
        }
        let connected: Vec<_> = self.swarm.connected_peers().copied().collect();
        for peer in connected {
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let closed = async {
            while self.swarm.connected_peers().next().is_some() {
                self.swarm.select_next_some().await;
            }
        };
        if timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::debug!("failed to close all connections in time");
        }
        self.shared.connected.send_modify(BTreeMap::clear);
        let _ = done.send(());
    }

    /// Updates the routing table of the DHT, and permits to dial the new addresses without a pause.
    pub(super) fn on_addresses_changed(&mut self, peer: &PeerId) {
        let advertised = self.shared.address_book.lock().advertised(peer).to_vec();
        super::dht::set_addresses(&mut self.swarm.behaviour_mut().dht, peer, &advertised);
        self.reconnect.reset(peer);
    }
}
