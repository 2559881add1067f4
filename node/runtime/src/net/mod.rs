//! Network between the cluster peers: connections, streams, gossip and access control.
//!
//! [`start()`] returns a [`Net`], and one event loop owns the libp2p swarm. Both sides of a stream
//! first exchange a `Hello`. `access` decides which peer may open which stream. All queues,
//! messages and waiting times are bounded.
//!
//! **Architecture invariant:** this module does not interpret the content of streams and gossip
//! messages.

mod access;
mod address_book;
mod addresses;
mod bandwidth;
pub mod connections;
mod dht;
mod dialer;
mod early_streams;
mod error;
mod event_loop;
mod events;
mod gossip;
mod header_check;
mod hello;
mod http_host;
mod identities;
mod key_pair;
mod liveness;
mod local_search;
pub mod peerstore;
mod protocols;
mod shared;
mod start;
mod stream;
mod stream_limits;
pub mod streams;
#[cfg(test)]
pub(crate) mod tests;
mod transport;
pub mod websocket;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::peers::Bandwidth,
    id::{Epoch, Incarnation, PeerId},
    limits::GOSSIP_BYTES_MAX,
};
use libp2p::Multiaddr;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::{JoinHandle, JoinSet},
    time::{Instant, timeout},
};

use self::shared::NetState;
use crate::{member_watch::MemberPublisher, worker::wait_for_value};

pub use self::{
    addresses::{is_plain_tcp, is_quic, matches_rule},
    key_pair::{from_libp2p_id, to_libp2p_id},
    start::{listen, listen_on},
};
pub use self::{
    error::{DialError, NetError, PublishError, StreamError, StreamOpenError},
    gossip::GossipMessage,
    http_host::{HttpClientStreams, HttpHost, serve_http},
    key_pair::{InvalidKey, KeyPair, private_key_from_file, verify_signature},
    protocols::{Protocol, Topic},
    start::{NetConfig, start},
    stream::{PeerReceiver, PeerSender, PeerStream},
};

/// Maximum number of retries if the connection closes while a stream is being opened.
const OPEN_RETRIES_MAX: u32 = 2;
/// Maximum number of accepted streams of one protocol that wait for their server.
const QUEUED_STREAMS_PER_PROTOCOL_MAX: usize = 256;
/// Maximum number of messages of one topic that wait for their subscriber.
const QUEUED_MESSAGES_MAX: usize = 1024;
/// Time limit for opening a stream, including the search for the peer, the dial and the handshakes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(12);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
enum SwarmCommand {
    /// Connects to a peer, unless a connection exists.
    Connect(libp2p::PeerId, oneshot::Sender<Result<(), DialError>>),
    /// Opens a stream on the connection to a peer that has this number of newer ones.
    Open(
        libp2p::PeerId,
        usize,
        Protocol,
        streams::StreamReply<Protocol>,
    ),
    Dial(
        Multiaddr,
        oneshot::Sender<Result<libp2p::PeerId, DialError>>,
    ),
    Publish(Topic, Vec<u8>, oneshot::Sender<Result<(), PublishError>>),
    Shutdown(oneshot::Sender<()>),
}

/// Network of a peer. Cheap to clone. The network stops when the last clone is dropped.
#[derive(Clone)]
pub struct Net(Arc<Inner>);

struct Inner {
    shared: Arc<NetState>,
    commands: mpsc::Sender<SwarmCommand>,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl fmt::Debug for Net {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Net").field(&self.0.shared.local).finish()
    }
}

impl Net {
    fn new(
        shared: Arc<NetState>,
        commands: mpsc::Sender<SwarmCommand>,
        tasks: Vec<JoinHandle<()>>,
    ) -> Self {
        Self(Arc::new(Inner {
            shared,
            commands,
            tasks,
        }))
    }

    /// Returns a key for one purpose, which all peers derive from the cluster secret.
    #[doc(hidden)]
    #[must_use]
    pub fn derived_key(&self, purpose: &str) -> [u8; 32] {
        use sha2::{Digest, Sha256};
        let secret = self.0.shared.cluster_secret.unwrap_or_default();
        Sha256::new_with_prefix(purpose)
            .chain_update(secret)
            .finalize()
            .into()
    }

    /// Returns the ID of this peer.
    #[must_use]
    pub fn local_peer(&self) -> &PeerId {
        &self.0.shared.local
    }

    /// Returns the watch of the member list. The list determines the handshake of this peer, the
    /// access of others, and the peers to which this peer stays connected.
    #[must_use]
    pub fn members(&self) -> &MemberPublisher {
        &self.0.shared.members
    }

    /// Opens a stream within 12 s. Connects to the peer first if necessary. Uploads and requests also
    /// wait while too many of their streams are open.
    pub async fn open(
        &self,
        peer: &PeerId,
        proto: Protocol,
    ) -> Result<PeerStream, StreamOpenError> {
        let place = self.0.shared.stream_limits.acquire(peer, proto).await;
        let opening = async {
            match self.0.shared.early_streams.take(peer, proto).await {
                Some(stream) => Ok(stream),
                None => self.open_new(peer, proto).await,
            }
        };
        let opened = timeout(OPEN_TIMEOUT, opening).await;
        let stream = opened.unwrap_or_else(|_| {
            Err(StreamOpenError::TimedOut {
                peer: peer.clone(),
                proto,
            })
        });
        Ok(stream?.with_place(place))
    }

    async fn open_new(
        &self,
        peer: &PeerId,
        proto: Protocol,
    ) -> Result<PeerStream, StreamOpenError> {
        let target = to_libp2p_id(peer);
        let mut attempts = 0;
        loop {
            self.send_command(|reply| SwarmCommand::Connect(target, reply))
                .await
                .unwrap_or(Err(DialError::Stopped))?;
            let opened = self
                .send_command(|reply| SwarmCommand::Open(target, 0, proto, reply))
                .await;
            let failed = |reason: String| StreamOpenError::Failed {
                peer: peer.clone(),
                reason,
            };
            let greeted = match opened {
                Some(Ok((_, stream))) => {
                    hello::greet_acceptor(&self.0.shared, peer, proto, stream).await
                }
                Some(Err(streams::StreamError::Unsupported)) => {
                    return Err(StreamOpenError::Unsupported(proto));
                }
                Some(Err(e)) => Err(failed(e.to_string())),
                None => Err(failed("connection closed".into())),
            };
            // The connection may have been closed in the meantime, for example by a restart of the
            // peer.
            match greeted {
                Err(StreamOpenError::Failed { .. }) if attempts < OPEN_RETRIES_MAX => attempts += 1,
                outcome => return outcome,
            }
        }
    }

    /// Returns the streams of a protocol that other peers open. A later call replaces the receiver.
    /// Without a receiver, this peer rejects the streams.
    #[must_use]
    pub fn accept(&self, proto: Protocol) -> mpsc::Receiver<PeerStream> {
        let (sender, receiver) = mpsc::channel(QUEUED_STREAMS_PER_PROTOCOL_MAX);
        self.0.shared.acceptors.lock().insert(proto, sender);
        receiver
    }

    /// Serves the streams of a protocol that other peers open, up to `limit` concurrently. Further
    /// streams wait. Dropping the returned future stops the server and all handlers.
    pub fn serve<H, F, E>(
        &self,
        proto: Protocol,
        limit: usize,
        handler: H,
    ) -> impl Future<Output = ()> + Send + use<H, F, E>
    where
        H: Fn(PeerStream) -> F + Send,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        serve_streams(self.accept(proto), limit, handler)
    }

    /// Publishes a message to the other members. This peer does not receive the message.
    pub async fn publish(&self, topic: Topic, body: Vec<u8>) -> Result<(), PublishError> {
        if body.len() > GOSSIP_BYTES_MAX {
            return Err(PublishError::TooLarge {
                len: body.len(),
                max: GOSSIP_BYTES_MAX,
            });
        }
        self.send_command(|reply| SwarmCommand::Publish(topic, body, reply))
            .await
            .unwrap_or(Err(PublishError::Stopped))
    }

    /// Returns the messages of the other members in this cluster and epoch. A later call replaces
    /// the receiver. A slow subscriber loses the newest messages.
    #[must_use]
    pub fn subscribe(&self, topic: Topic) -> mpsc::Receiver<GossipMessage> {
        let (sender, receiver) = mpsc::channel(QUEUED_MESSAGES_MAX);
        self.0.shared.subscribers.lock().insert(topic, sender);
        receiver
    }

    /// Adds possible addresses of a peer.
    pub fn add_addresses(&self, peer: &PeerId, addresses: &[Multiaddr]) {
        let peer = to_libp2p_id(peer);
        let shared = &self.0.shared;
        if shared.address_book.lock().add_hints(&peer, addresses) {
            shared.addresses_changed.notify_one();
        }
    }

    /// Returns the number of gossip messages since the start, by outcome.
    #[must_use]
    pub fn gossip_counters(&self) -> [(&'static str, u64); 3] {
        let shared = &self.0.shared;
        [
            ("published", shared.gossip_published.load(Ordering::Relaxed)),
            ("delivered", shared.gossip_delivered.load(Ordering::Relaxed)),
            ("dropped", shared.gossip_dropped.lock().values().sum()),
        ]
    }

    /// Connects to an address and returns the ID of its peer.
    pub async fn dial(&self, address: Multiaddr) -> Result<PeerId, DialError> {
        let dialed = self.send_command(|reply| SwarmCommand::Dial(address, reply));
        let peer = timeout(OPEN_TIMEOUT, dialed)
            .await
            .map_err(|_| DialError::TimedOut)?
            .unwrap_or(Err(DialError::Stopped))?;
        from_libp2p_id(&peer).ok_or_else(|| DialError::BadAddress(peer.to_string()))
    }

    /// Returns the connected peers.
    #[must_use]
    pub fn connected(&self) -> BTreeSet<PeerId> {
        self.0.shared.connected.borrow().keys().cloned().collect()
    }

    /// Returns a watch of the connected peers. Each has the time at which the peer connected.
    #[must_use]
    pub fn connections(&self) -> watch::Receiver<BTreeMap<PeerId, Instant>> {
        self.0.shared.connected.subscribe()
    }

    /// Returns whether this peer has an open connection to `peer`.
    #[must_use]
    pub fn is_connected(&self, peer: &PeerId) -> bool {
        self.0.shared.connected.borrow().contains_key(peer)
    }

    /// Resolves as soon as the known addresses of a member have failed since its last connection.
    pub async fn wait_until_unreachable(&self, member: &PeerId) {
        let mut unreachable = self.0.shared.unreachable.subscribe();
        // The sender exists as long as this handle.
        let _ = unreachable.wait_for(|all| all.contains(member)).await;
    }

    /// Returns the transferred bytes by protocol.
    #[must_use]
    pub fn bandwidth(&self) -> Bandwidth {
        self.0.shared.meters.stats()
    }

    /// Returns the advertised addresses of this peer, with `/p2p/`.
    #[must_use]
    pub fn listen_addresses(&self) -> Vec<Multiaddr> {
        self.0.shared.own_addresses.lock().clone()
    }

    /// Returns the known addresses of a peer, with `/p2p/`.
    #[must_use]
    pub fn addresses_of(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let target = to_libp2p_id(peer);
        let known = self.0.shared.address_book.lock().addresses(&target);
        with_peer(&known, &target)
    }

    /// Returns the last measured round trip to a connected peer.
    #[must_use]
    pub fn round_trip(&self, peer: &PeerId) -> Option<Duration> {
        self.0.shared.ping_times.rtt(&to_libp2p_id(peer))
    }

    /// Returns the time at which the last bytes of a peer arrived, or `None` without a connection.
    #[must_use]
    pub fn last_received(&self, peer: &PeerId) -> Option<Instant> {
        let times = &self.0.shared.ping_times;
        times.last_received(&to_libp2p_id(peer))
    }

    /// Returns a watch of the highest epoch that a member has reported above the own one.
    #[must_use]
    pub fn highest_known_epoch(&self) -> watch::Receiver<Epoch> {
        self.0.shared.highest_known_epoch.subscribe()
    }

    /// Resolves when a member reports that the cluster has admitted this peer again. Returns the
    /// later incarnation. The current incarnation is then outdated.
    pub async fn wait_for_later_incarnation(&self) -> Incarnation {
        wait_for_value(self.0.shared.later_incarnation.subscribe()).await
    }

    /// Writes the peerstore and closes the connections.
    pub async fn shutdown(&self) {
        let ended = self.send_command(SwarmCommand::Shutdown);
        if timeout(SHUTDOWN_TIMEOUT, ended).await.is_err() {
            tracing::warn!("failed to stop the network in time");
        }
    }

    async fn send_command<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> SwarmCommand,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.0.commands.send(command(reply)).await.ok()?;
        response.await.ok()
    }
}

/// Serves each stream in a separate task, see [`Net::serve`].
pub async fn serve_streams<H, F, E>(
    mut streams: mpsc::Receiver<PeerStream>,
    limit: usize,
    handler: H,
) where
    H: Fn(PeerStream) -> F + Send,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: fmt::Display + 'static,
{
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = tasks.join_next() => {}
            stream = streams.recv(), if tasks.len() < limit => {
                let Some(stream) = stream else { return };
                let (peer, proto) = (stream.peer.clone(), stream.protocol);
                let served = Box::pin(handler(stream));
                tasks.spawn(async move {
                    if let Err(error) = served.await {
                        tracing::debug!(%peer, %proto, %error, "stream failed");
                    }
                });
            }
        }
    }
}

fn with_peer(known: &[Multiaddr], peer: &libp2p::PeerId) -> Vec<Multiaddr> {
    let full = known.iter().map(|a| addresses::with_peer(a, peer));
    full.collect()
}
