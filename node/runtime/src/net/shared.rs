//! State shared by [`Net`](super::Net), the event loop and the tasks that accept streams.
//!
//! Each lock is held for one lookup or change, and never across an await.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::{Discriminant, discriminant},
    sync::{Arc, atomic::AtomicU64},
};

use ipfs_cluster_protocol::{
    hello::{Hello, HelloError},
    id::{ClusterId, Epoch, Incarnation, PeerId},
};
use libp2p::Multiaddr;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::Instant,
};

use super::{
    address_book::AddressBook,
    bandwidth::BandwidthMeters,
    early_streams::EarlyStreams,
    gossip::GossipMessage,
    liveness::PingTimes,
    protocols::{Protocol, Topic},
    stream::PeerStream,
    stream_limits::StreamLimits,
};
use crate::member_watch::{MemberList, MemberPublisher};

/// Maximum number of peers whose rejection is remembered, so that it is logged only once.
const LOGGED_PEERS_MAX: usize = 1024;
/// Maximum number of remembered peers of other clusters.
const OTHER_CLUSTERS_MAX: usize = 32;

pub(super) struct NetState {
    pub(super) cluster_secret: Option<[u8; 32]>,
    pub(super) local: PeerId,
    pub(super) local_libp2p: libp2p::PeerId,
    pub(super) members: MemberPublisher,
    /// Cluster whose member accepted a join request of this peer.
    pub(super) cluster_to_join: Mutex<Option<ClusterId>>,
    /// Connected peers, each with the time of its first open connection.
    pub(super) connected: watch::Sender<BTreeMap<PeerId, Instant>>,
    /// Members whose known addresses have failed since their last connection.
    pub(super) unreachable: watch::Sender<BTreeSet<PeerId>>,
    /// Advertised addresses of this peer, with `/p2p/`.
    pub(super) own_addresses: Mutex<Vec<Multiaddr>>,
    pub(super) address_book: Mutex<AddressBook>,
    pub(super) ping_times: PingTimes,
    pub(super) meters: BandwidthMeters,
    /// Highest epoch that a member has reported above the own one.
    pub(super) highest_known_epoch: watch::Sender<Epoch>,
    /// Later incarnation of this peer that a member has reported.
    pub(super) later_incarnation: watch::Sender<Option<Incarnation>>,
    /// Lets the event loop dial peers with new addresses.
    pub(super) addresses_changed: Notify,
    pub(super) stream_limits: StreamLimits,
    pub(super) early_streams: EarlyStreams,
    pub(super) acceptors: Mutex<BTreeMap<Protocol, mpsc::Sender<PeerStream>>>,
    pub(super) subscribers: Mutex<BTreeMap<Topic, mpsc::Sender<GossipMessage>>>,
    /// Peers of other clusters, with the time of their last handshake.
    pub(super) other_clusters: Mutex<BTreeMap<PeerId, (ClusterId, Instant)>>,
    pub(super) accepted_connections: AtomicU64,
    pub(super) gossip_published: AtomicU64,
    pub(super) gossip_delivered: AtomicU64,
    pub(super) gossip_dropped: Mutex<BTreeMap<Topic, u64>>,
    logged_rejections: Mutex<BTreeMap<PeerId, Discriminant<HelloError>>>,
}

impl NetState {
    pub(super) fn new(
        local: PeerId,
        local_libp2p: libp2p::PeerId,
        cluster_secret: Option<[u8; 32]>,
    ) -> Self {
        let members = MemberPublisher::default();
        Self {
            cluster_secret,
            local,
            local_libp2p,
            ping_times: PingTimes::new(members.subscribe()),
            members,
            cluster_to_join: Mutex::default(),
            connected: watch::Sender::default(),
            unreachable: watch::Sender::default(),
            own_addresses: Mutex::default(),
            address_book: Mutex::new(AddressBook::new(local_libp2p)),
            meters: BandwidthMeters::default(),
            highest_known_epoch: watch::Sender::new(Epoch(0)),
            later_incarnation: watch::Sender::new(None),
            addresses_changed: Notify::new(),
            stream_limits: StreamLimits::default(),
            early_streams: EarlyStreams::default(),
            acceptors: Mutex::default(),
            subscribers: Mutex::default(),
            other_clusters: Mutex::default(),
            accepted_connections: AtomicU64::new(0),
            gossip_published: AtomicU64::new(0),
            gossip_delivered: AtomicU64::new(0),
            gossip_dropped: Mutex::default(),
            logged_rejections: Mutex::default(),
        }
    }

    pub(super) fn members(&self) -> Arc<MemberList> {
        self.members.borrow().clone()
    }

    /// Records a failed dial of a disconnected peer, if the peer is a member.
    pub(super) fn record_unreachable(&self, peer: PeerId) {
        let list = self.members();
        self.unreachable.send_modify(|all| {
            all.insert(peer);
            all.retain(|peer| list.members.contains_key(peer));
        });
    }

    /// Records the cluster and the epoch in the `Hello` of another peer.
    pub(super) fn record_hello(&self, peer: &PeerId, theirs: &Hello) {
        let cluster = self.members().identity.map(|identity| identity.cluster);
        if cluster.is_some() && theirs.cluster == cluster {
            self.record_epoch(peer, theirs.epoch);
        }
        let mut others = self.other_clusters.lock();
        others.remove(peer);
        if let Some((own, other)) = cluster.zip(theirs.cluster)
            && own != other
            && others.len() < OTHER_CLUSTERS_MAX
        {
            others.insert(peer.clone(), (other, Instant::now()));
        }
    }

    /// Reports an epoch above the own one. Only members count, because a later epoch can stop the
    /// writes of this peer.
    pub(super) fn record_epoch(&self, peer: &PeerId, epoch: Epoch) {
        let list = self.members();
        let own = list.identity.map_or(Epoch(0), |identity| identity.epoch);
        if epoch <= own || !list.members.contains_key(peer) {
            return;
        }
        let is_new = self.highest_known_epoch.send_if_modified(|known| {
            let is_higher = epoch > *known;
            *known = epoch.max(*known);
            is_higher
        });
        if is_new {
            tracing::warn!(%peer, ours = %own, theirs = %epoch, "member reports a later epoch");
        }
    }

    /// Handles a rejection by another peer. A member may report a later incarnation of this peer.
    pub(super) fn on_rejected(&self, peer: &PeerId, refusal: &HelloError) {
        self.log_rejection(peer, refusal, false);
        let HelloError::IncarnationOutdated { refuser, refused } = refusal else {
            return;
        };
        let list = self.members();
        let own = list.identity.map(|identity| identity.incarnation);
        if own == Some(*refused) && refuser > refused && list.members.contains_key(peer) {
            self.later_incarnation.send_replace(Some(*refuser));
        }
    }

    /// Logs a rejection once per peer and cause, because a foreign peer may try forever.
    pub(super) fn log_rejection(&self, peer: &PeerId, refusal: &HelloError, by_us: bool) {
        let by = if by_us { "this peer" } else { "other peer" };
        if matches!(
            refusal,
            HelloError::NotAvailable { .. } | HelloError::Busy { .. }
        ) {
            tracing::debug!(%peer, by, error = %refusal, "stream rejected");
            return;
        }
        let mut logged = self.logged_rejections.lock();
        if logged.len() >= LOGGED_PEERS_MAX && !logged.contains_key(peer) {
            logged.clear();
        }
        if logged.insert(peer.clone(), discriminant(refusal)) != Some(discriminant(refusal)) {
            tracing::warn!(%peer, by, error = %refusal, "stream rejected");
        }
    }
}
