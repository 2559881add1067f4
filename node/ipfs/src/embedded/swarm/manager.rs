//! Decides which connections stay open, like the connection manager of Kubo.
//!
//! The node refuses no connection because of their number. It closes the least useful one instead.
//! A caller that needs a connection has a [`Hold`] on its peer, and waits while there are too many
//! holds. Connections of members and of held peers stay open.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use libp2p::{Multiaddr, PeerId, core::ConnectedPoint, swarm::ConnectionId};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use super::addresses::without_last_peer;
use crate::embedded::SwarmSettings;

/// Maximum number of incoming connections, unless the high water mark is above. Each one can take
/// about 1 MiB of queued requests.
const INCOMING_MAX: usize = 256;
/// Maximum number of outgoing connections, unless the high water mark or the number of holds is above.
const OUTGOING_MAX: usize = 768;
/// Time after an exchange of blocks for which a connection is in use. A message can take this long.
pub(super) const USE_TIME: Duration = Duration::from_secs(60);
/// Maximum number of concurrent requests to one DHT server. libp2p accepts 32.
const REQUESTS_PER_PEER_MAX: usize = 24;

/// Reason for a hold. Each has its own limit, so that dead peers of one kind do not delay the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Requests to a server of the DHT.
    Dht,
    /// Connection to a provider from a search.
    Provider,
    /// Connection to an address that a user or a pin named.
    Named,
}

/// Maximum number of held peers by [`Purpose`].
const HOLDS_MAX: [usize; 3] = [512, 192, 128];

/// Best connection to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::embedded) enum Path {
    /// Through a relay, which usually permits too few bytes for blocks.
    Relayed,
    Direct,
}

/// Connections of the node. Cheap to clone.
#[derive(Clone)]
pub(super) struct Manager(Arc<Shared>);

struct Shared {
    settings: SwarmSettings,
    state: Mutex<State>,
    permits: [Arc<Semaphore>; 3],
    opened: Notify,
}

#[derive(Default)]
struct State {
    members: BTreeSet<PeerId>,
    peers: BTreeMap<PeerId, Usage>,
    holds: BTreeMap<PeerId, Weak<Hold>>,
}

/// Connections of one peer, and their value.
struct Usage {
    connections: Vec<Connection>,
    /// Time of the latest connection, hold or exchange of blocks.
    active_at: Instant,
    in_use_until: Instant,
    /// End of the time for which a caller expects to need the peer.
    leased_until: Instant,
}

#[derive(Debug, Clone)]
pub(super) struct Connection {
    pub(super) id: ConnectionId,
    pub(super) path: Path,
    /// Address of the peer, or `None` if the connection is incoming.
    pub(super) dialed: Option<Multiaddr>,
    opened_at: Instant,
}

/// Keeps the manager from closing the connections of a peer. All callers share one hold.
pub(super) struct Hold {
    peer: PeerId,
    manager: Manager,
    /// One permit for each concurrent request.
    pub(super) requests: Arc<Semaphore>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Drop for Hold {
    fn drop(&mut self) {
        let state = &mut *self.manager.0.state.lock();
        // Another caller may have a new hold already.
        if !state.is_held(&self.peer) {
            state.holds.remove(&self.peer);
        }
        if let Some(usage) = state.peers.get_mut(&self.peer) {
            usage.active_at = Instant::now();
        }
    }
}

impl Manager {
    pub(super) fn new(settings: SwarmSettings) -> Self {
        Self(Arc::new(Shared {
            settings,
            state: Mutex::default(),
            permits: HOLDS_MAX.map(|max| Arc::new(Semaphore::new(max))),
            opened: Notify::new(),
        }))
    }

    pub(super) fn set_members(&self, members: BTreeSet<PeerId>) {
        self.0.state.lock().members = members;
    }

    /// Waits until the node can hold a peer.
    pub(super) async fn hold(&self, peer: PeerId, purpose: Purpose) -> Arc<Hold> {
        if self.0.state.lock().is_protected(&peer) {
            return self.hold_with(peer, None);
        }
        let permit = self.0.permits[purpose as usize].clone().acquire_owned();
        self.hold_with(peer, permit.await.ok())
    }

    /// Holds a peer at once. The caller limits the number of such holds.
    pub(super) fn hold_now(&self, peer: PeerId) -> Arc<Hold> {
        self.hold_with(peer, None)
    }

    fn hold_with(&self, peer: PeerId, permit: Option<OwnedSemaphorePermit>) -> Arc<Hold> {
        let mut state = self.0.state.lock();
        let shared = state.holds.get(&peer).and_then(Weak::upgrade);
        shared.unwrap_or_else(|| {
            let hold = Arc::new(Hold {
                peer,
                manager: self.clone(),
                requests: Arc::new(Semaphore::new(REQUESTS_PER_PEER_MAX)),
                _permit: permit,
            });
            state.holds.insert(peer, Arc::downgrade(&hold));
            hold
        })
    }

    /// Returns the open connections of a peer.
    pub(super) fn connections(&self, peer: &PeerId) -> Vec<Connection> {
        let state = self.0.state.lock();
        let usage = state.peers.get(peer);
        usage.map_or_else(Vec::new, |usage| usage.connections.clone())
    }

    pub(super) fn path(&self, peer: &PeerId) -> Option<Path> {
        let state = self.0.state.lock();
        state
            .peers
            .get(peer)?
            .connections
            .iter()
            .map(|c| c.path)
            .max()
    }

    pub(super) async fn wait_until_direct(&self, peer: &PeerId) {
        loop {
            let opened = self.0.opened.notified();
            if self.path(peer) == Some(Path::Direct) {
                return;
            }
            opened.await;
        }
    }

    /// Records an exchange of blocks.
    pub(super) fn used(&self, peer: &PeerId) {
        if let Some(usage) = self.0.state.lock().peers.get_mut(peer) {
            usage.active_at = Instant::now();
            usage.in_use_until = usage.active_at + USE_TIME;
        }
    }

    /// Returns whether a peer is a member or exchanges blocks.
    pub(super) fn is_in_use(&self, peer: &PeerId) -> bool {
        let state = self.0.state.lock();
        let usage = state.peers.get(peer);
        state.members.contains(peer) || usage.is_some_and(|u| u.in_use_until > Instant::now())
    }

    /// Keeps the connections of a peer for this time, unless a new connection needs their place.
    pub(super) fn lease(&self, peer: &PeerId, time: Duration) {
        if let Some(usage) = self.0.state.lock().peers.get_mut(peer) {
            usage.leased_until = usage.leased_until.max(Instant::now() + time);
        }
    }

    /// Adds a connection. Returns the connections that must close for it.
    pub(super) fn opened(
        &self,
        peer: PeerId,
        id: ConnectionId,
        endpoint: &ConnectedPoint,
    ) -> Vec<ConnectionId> {
        let (now, is_incoming) = (Instant::now(), endpoint.is_listener());
        let path = match endpoint.is_relayed() {
            true => Path::Relayed,
            false => Path::Direct,
        };
        let mut state = self.0.state.lock();
        let usage = state.peers.entry(peer).or_insert(Usage {
            connections: Vec::new(),
            active_at: now,
            in_use_until: now,
            leased_until: now,
        });
        usage.active_at = now;
        usage.connections.push(Connection {
            id,
            path,
            dialed: (!is_incoming)
                .then(|| without_last_peer(endpoint.get_remote_address().clone())),
            opened_at: now,
        });
        // A relay ends its connection without warning, and the messages on it would be lost.
        let replaced = usage.connections.iter().filter(|c| c.path < path);
        let mut closing: Vec<_> = replaced.map(|c| (peer, c.id)).collect();
        let max = [OUTGOING_MAX, INCOMING_MAX][usize::from(is_incoming)];
        let same_kind = || {
            state
                .limited()
                .filter(|(.., c)| c.dialed.is_none() == is_incoming)
        };
        if same_kind().count() > max.max(self.0.settings.high_water) {
            let others = same_kind().filter(|(peer, _, c)| c.id != id && !state.is_held(peer));
            let least_useful = others.min_by_key(|(_, usage, _)| usage.value(now));
            let least_useful = least_useful.map(|(peer, _, c)| (*peer, c.id));
            closing.extend(least_useful.or((!state.is_protected(&peer)).then_some((peer, id))));
        }
        self.0.opened.notify_waiters();
        state.remove_all(closing)
    }

    pub(super) fn closed(&self, peer: PeerId, id: ConnectionId) {
        self.0.state.lock().remove_all(vec![(peer, id)]);
    }

    /// Returns the idle connections that must close because of the high water mark.
    pub(super) fn trim(&self) -> Vec<ConnectionId> {
        let (settings, now) = (&self.0.settings, Instant::now());
        let mut state = self.0.state.lock();
        let count = state.limited().count();
        if count <= settings.high_water {
            return Vec::new();
        }
        let idle = state.limited().filter(|(peer, usage, connection)| {
            let is_new = now.duration_since(connection.opened_at) < settings.grace_period;
            !is_new && !state.is_held(peer) && usage.in_use_until.max(usage.leased_until) <= now
        });
        let mut idle: Vec<_> = idle.collect();
        idle.sort_by_key(|(_, usage, _)| usage.active_at);
        idle.truncate(count.saturating_sub(settings.low_water));
        let closing = idle.into_iter().map(|(peer, _, c)| (*peer, c.id)).collect();
        state.remove_all(closing)
    }
}

impl Usage {
    fn value(&self, now: Instant) -> impl Ord {
        (
            self.in_use_until > now,
            self.leased_until > now,
            self.active_at,
        )
    }
}

impl State {
    fn is_held(&self, peer: &PeerId) -> bool {
        let hold = self.holds.get(peer);
        hold.is_some_and(|hold| hold.strong_count() > 0)
    }

    fn is_protected(&self, peer: &PeerId) -> bool {
        self.members.contains(peer) || self.is_held(peer)
    }

    /// Returns the connections that count for the limits.
    fn limited(&self) -> impl Iterator<Item = (&PeerId, &Usage, &Connection)> {
        let peers = self.peers.iter();
        let peers = peers.filter(|(peer, _)| !self.members.contains(peer));
        peers.flat_map(|(peer, usage)| usage.connections.iter().map(move |c| (peer, usage, c)))
    }

    fn remove_all(&mut self, connections: Vec<(PeerId, ConnectionId)>) -> Vec<ConnectionId> {
        let remove = |(peer, id)| {
            if let Some(usage) = self.peers.get_mut(&peer) {
                usage.connections.retain(|connection| connection.id != id);
                if usage.connections.is_empty() {
                    self.peers.remove(&peer);
                }
            }
            id
        };
        connections.into_iter().map(remove).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    /// Opens an incoming connection. Returns the numbers of the connections that must close.
    async fn visit(manager: &Manager, peer: PeerId, n: usize) -> Vec<ConnectionId> {
        advance(Duration::from_millis(1)).await;
        let endpoint = ConnectedPoint::Listener {
            local_addr: Multiaddr::empty(),
            send_back_addr: Multiaddr::empty(),
        };
        manager.opened(peer, ConnectionId::new_unchecked(n), &endpoint)
    }

    /// Returns a manager with visitors. The first ones are a member, held, in use and leased.
    async fn with_visitors(count: usize) -> (Manager, Arc<Hold>) {
        let manager = Manager::new(SwarmSettings::default());
        let peers: Vec<_> = (0..count).map(|_| PeerId::random()).collect();
        manager.set_members(BTreeSet::from([peers[0]]));
        for (n, peer) in peers.iter().enumerate() {
            assert_eq!(visit(&manager, *peer, n).await, []);
            if n == 3 {
                manager.used(&peers[2]);
                manager.lease(&peers[3], USE_TIME);
            }
        }
        let hold = manager.hold(peers[1], Purpose::Dht).await;
        (manager, hold)
    }

    fn ids(numbers: std::ops::Range<usize>) -> Vec<ConnectionId> {
        numbers.map(ConnectionId::new_unchecked).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn new_visitor_replaces_oldest_idle_one() {
        let (manager, _hold) = with_visitors(INCOMING_MAX + 1).await;
        assert_eq!(visit(&manager, PeerId::random(), 1000).await, ids(4..5));
        assert_eq!(visit(&manager, PeerId::random(), 1001).await, ids(5..6));
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_close_down_to_low_water() {
        let (at_high_water, _hold) = with_visitors(97).await;
        let (above, _hold) = with_visitors(98).await;
        assert_eq!(above.trim(), [], "the connections are new");
        advance(SwarmSettings::default().grace_period).await;
        assert_eq!(at_high_water.trim(), []);
        assert_eq!(above.trim(), ids(4..4 + 97 - 32));
    }

    #[tokio::test]
    async fn holds_wait_only_for_their_own_purpose() {
        let manager = Manager::new(SwarmSettings::default());
        let hold = |peer, purpose| manager.hold(peer, purpose).now_or_never();
        let peers: Vec<_> = (0..HOLDS_MAX[0]).map(|_| PeerId::random()).collect();
        let mut holds = Vec::new();
        for peer in &peers {
            holds.push(manager.hold(*peer, Purpose::Dht).await);
        }
        tokio::task::yield_now().await;
        assert!(hold(PeerId::random(), Purpose::Dht).is_none());
        assert!(hold(peers[0], Purpose::Dht).is_some());
        assert!(hold(PeerId::random(), Purpose::Named).is_some());
        holds.pop();
        assert!(hold(PeerId::random(), Purpose::Dht).is_some());
    }
}
