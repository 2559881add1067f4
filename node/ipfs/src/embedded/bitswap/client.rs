//! Wants of this node, and the peers that it requests the blocks from.
//!
//! The client is a pure state machine: calls change the state and return the messages to send.
//!
//! For the first block of a session, the client asks several peers whether they have the block. It
//! requests the block from the first peer that has it, which becomes a source of the session. It
//! requests further blocks directly from the source with the fewest pending blocks. If that source
//! lacks the block, is slow or disconnects, another one replaces it. While all sources are busy,
//! the client also asks other peers, and moves blocks to peers with less load.
//!
//! A search in the public network connects many peers that have nothing to do with the content.
//! [`Relevance`] limits the requests to the others. Sessions for members ask members only.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use ipfs_cluster_protocol::id::{Cid, PeerId};
use tokio::{sync::oneshot, time::Instant};

use super::{
    super::StoreError,
    message::{WantKind, WantlistEntry},
};

/// Number of pending blocks above which a source is busy.
const BUSY_SOURCE_BLOCKS: usize = 8;
/// Maximum number of visitors, and of preferred peers besides the members. A busy node meets
/// hundreds, and would send each query to all of them.
const RELEVANT_PEERS_MAX: usize = 32;

/// Time for which a peer counts as sending after a block.
const SENDING_TIME: Duration = Duration::from_secs(5);
/// Minimum interval between two requests for a block to a peer that is sending. Kubo would send a block
/// again that is already in flight.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Wantlist entry to send to a peer.
pub(super) type WantlistUpdate = (PeerId, WantlistEntry);

/// Block for a waiting caller.
#[derive(Debug, Clone)]
pub(super) struct ReceivedBlock {
    pub(super) data: Bytes,
    /// Result of storing the block.
    pub(super) stored: Result<(), StoreError>,
}

impl ReceivedBlock {
    /// Creates a block that the store contains, or that its callers do not store.
    pub(super) fn stored(data: Bytes) -> Self {
        let stored = Ok(());
        Self { data, stored }
    }
}

/// Caller that waits for a block. Dropping the value fails the call.
pub(super) type Waiter = oneshot::Sender<ReceivedBlock>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionId(u64);

/// Peers that a session uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionScope {
    AllPeers,
    /// Only members. The node does not store the blocks.
    Members,
}

/// Condition under which the client asks a connected peer for blocks of any session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relevance {
    /// Never. This node connected the peer for a search, or later peers have taken its place.
    Unrelated,
    /// If no other peer is known to have the block. The peer connected to this node, for example to
    /// deliver the content of a pin.
    Visitor,
    /// Always. The peer is a member, sent a block since it connected, or a user named it.
    Preferred,
}

#[derive(Debug)]
struct ConnectedPeer {
    /// Number of blocks that the peer still has to send.
    pending: usize,
    /// Time at which the peer last sent a wanted block.
    last_block: Option<Instant>,
    relevance: Relevance,
    /// Order in which the peers got their relevance.
    relevant_since: u64,
}

/// Last message between this node and a peer about a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerWant {
    /// This node asked whether the peer has the block.
    Have,
    /// This node requested the block.
    Block,
    /// The peer replied that it lacks the block.
    DontHave,
}

#[derive(Debug)]
struct PendingWant {
    /// The sources of all their sessions serve the want.
    waiters: Vec<(SessionId, Waiter)>,
    /// [`SessionScope::Members`] if all waiters have this scope.
    scope: SessionScope,
    requested: BTreeMap<PeerId, PeerWant>,
    /// Peers that have the block and did not receive a request for it.
    holders: VecDeque<PeerId>,
    /// Peer that received the current request for the block.
    sender: Option<PeerId>,
    /// Time of the start, or of the last repeated request.
    requested_at: Instant,
}

#[derive(Debug)]
struct OpenSession {
    scope: SessionScope,
    /// Peers that have blocks of the session.
    sources: BTreeSet<PeerId>,
    last_sender: Option<PeerId>,
}

/// Wants of this node.
#[derive(Debug, Default)]
pub(super) struct Client {
    peers: BTreeMap<PeerId, ConnectedPeer>,
    /// IPFS nodes of the other members, connected or not.
    members: BTreeSet<PeerId>,
    wants: BTreeMap<Cid, PendingWant>,
    sessions: BTreeMap<SessionId, OpenSession>,
    last_session: u64,
    last_relevance: u64,
}

fn want_entry(cid: Cid, kind: WantKind) -> WantlistEntry {
    WantlistEntry::Want {
        cid,
        kind,
        send_dont_have: true,
    }
}

impl Client {
    pub(super) fn open_session(&mut self, scope: SessionScope) -> SessionId {
        self.last_session += 1;
        let id = SessionId(self.last_session);
        let session = OpenSession {
            scope,
            sources: BTreeSet::new(),
            last_sender: None,
        };
        self.sessions.insert(id, session);
        id
    }

    pub(super) fn close_session(&mut self, id: SessionId) {
        self.sessions.remove(&id);
    }

    /// Adds a peer. `is_incoming` tells whether the peer opened the connection.
    pub(super) fn connected(&mut self, peer: &PeerId, is_incoming: bool) -> Vec<WantlistUpdate> {
        self.peers.entry(peer.clone()).or_insert(ConnectedPeer {
            pending: 0,
            last_block: None,
            relevance: Relevance::Unrelated,
            relevant_since: 0,
        });
        match is_incoming {
            _ if self.members.contains(peer) => self.raise(peer, Relevance::Preferred),
            true => self.raise(peer, Relevance::Visitor),
            false => return vec![],
        }
        self.query_open_wants(peer)
    }

    /// Asks a peer for blocks of all sessions while it is connected.
    pub(super) fn prefer(&mut self, peer: &PeerId) -> Vec<WantlistUpdate> {
        if !self.peers.contains_key(peer) {
            return vec![];
        }
        self.raise(peer, Relevance::Preferred);
        self.query_open_wants(peer)
    }

    /// Raises or renews the relevance of a peer. If too many peers have it, the earliest one loses it.
    fn raise(&mut self, peer: &PeerId, relevance: Relevance) {
        let Some(raised) = self.peers.get_mut(peer) else {
            return;
        };
        self.last_relevance += 1;
        raised.relevant_since = self.last_relevance;
        if raised.relevance >= relevance {
            return;
        }
        raised.relevance = relevance;
        let peers = self.peers.iter_mut();
        let same = peers.filter(|(id, p)| p.relevance == relevance && !self.members.contains(*id));
        let same: Vec<_> = same.map(|(_, peer)| peer).collect();
        let is_full = same.len() > RELEVANT_PEERS_MAX;
        if let Some(earliest) = same
            .into_iter()
            .filter(|_| is_full)
            .min_by_key(|p| p.relevant_since)
        {
            earliest.relevance = Relevance::Unrelated;
        }
    }

    /// Replaces the list of the members' IPFS nodes.
    pub(super) fn set_members(&mut self, members: BTreeSet<PeerId>) -> Vec<WantlistUpdate> {
        let old = std::mem::replace(&mut self.members, members);
        let new: Vec<_> = self.members.difference(&old).cloned().collect();
        new.iter().flat_map(|peer| self.prefer(peer)).collect()
    }

    /// Asks whether a newly connected or preferred peer has the wanted blocks.
    fn query_open_wants(&mut self, peer: &PeerId) -> Vec<WantlistUpdate> {
        let relevance = self.relevance(peer);
        let is_member = self.members.contains(peer);
        let mut updates = vec![];
        for (cid, want) in &mut self.wants {
            let is_asked = match want.scope {
                SessionScope::Members => is_member,
                SessionScope::AllPeers => relevance >= want.required_relevance(),
            };
            if is_asked && !want.requested.contains_key(peer) {
                want.requested.insert(peer.clone(), PeerWant::Have);
                updates.push((peer.clone(), want_entry(*cid, WantKind::Have)));
            }
        }
        updates
    }

    fn relevance(&self, peer: &PeerId) -> Relevance {
        let peer = self.peers.get(peer);
        peer.map_or(Relevance::Unrelated, |peer| peer.relevance)
    }

    pub(super) fn disconnected(&mut self, peer: &PeerId) -> Vec<WantlistUpdate> {
        self.peers.remove(peer);
        for session in self.sessions.values_mut() {
            session.sources.remove(peer);
        }
        let mut orphans = vec![];
        for (cid, want) in &mut self.wants {
            want.requested.remove(peer);
            want.holders.retain(|p| p != peer);
            if want.sender.as_ref() == Some(peer) {
                want.sender = None;
                orphans.push(*cid);
            }
        }
        orphans
            .into_iter()
            .flat_map(|cid| self.select_source(&cid))
            .collect()
    }

    /// Adds a connected provider of a block to the sources of a session. Requests the blocks of the
    /// session from it that no other peer sends.
    pub(super) fn provider_found(
        &mut self,
        session: SessionId,
        peer: &PeerId,
    ) -> Vec<WantlistUpdate> {
        let Some(open) = self.sessions.get_mut(&session) else {
            return vec![];
        };
        if !self.peers.contains_key(peer) {
            return vec![];
        }
        open.sources.insert(peer.clone());
        let wants = self.wants.iter();
        let unsent = wants
            .filter(|(_, want)| want.sender.is_none() && want.sessions().any(|id| id == session));
        let unsent: Vec<Cid> = unsent.map(|(cid, _)| *cid).collect();
        unsent
            .iter()
            .flat_map(|cid| self.select_source(cid))
            .collect()
    }

    /// Adds a want, or another waiter to an existing want.
    pub(super) fn want(
        &mut self,
        cid: Cid,
        session: SessionId,
        waiter: Waiter,
    ) -> Vec<WantlistUpdate> {
        let open = self.sessions.get(&session);
        let scope = open.map_or(SessionScope::AllPeers, |session| session.scope);
        if let Some(want) = self.wants.get_mut(&cid) {
            want.waiters.push((session, waiter));
            if scope == SessionScope::Members {
                return vec![];
            }
            want.scope = scope;
            return match want.sender {
                Some(_) => vec![],
                None => self.select_source(&cid),
            };
        }
        let want = PendingWant {
            waiters: vec![(session, waiter)],
            scope,
            requested: BTreeMap::new(),
            holders: VecDeque::new(),
            sender: None,
            requested_at: Instant::now(),
        };
        self.wants.insert(cid, want);
        self.select_source(&cid)
    }

    pub(super) fn is_wanted(&self, cid: &Cid) -> bool {
        self.wants.contains_key(cid)
    }

    /// Returns whether a caller that stores its blocks waits for this one.
    pub(super) fn requires_storage(&self, cid: &Cid) -> bool {
        let want = self.wants.get(cid);
        want.is_some_and(|want| want.scope == SessionScope::AllPeers)
    }

    /// Returns whether a peer received a request for the block and did not reject it.
    pub(super) fn has_sender(&self, cid: &Cid) -> bool {
        self.wants.get(cid).is_some_and(|w| w.sender.is_some())
    }

    /// Returns whether a session wants blocks, and no peer sends any of them.
    pub(super) fn lacks_senders(&self, session: SessionId) -> bool {
        let is_own = |want: &&PendingWant| want.waiters.iter().any(|(id, _)| *id == session);
        let mut wants = self.wants.values().filter(is_own).peekable();
        wants.peek().is_some() && wants.all(|want| want.sender.is_none())
    }

    /// Returns when the sender of a wanted block last sent another one.
    pub(super) fn last_block_of_sender(&self, cid: &Cid) -> Option<Instant> {
        self.last_block_of(self.wants.get(cid)?.sender.as_ref()?)
    }

    /// Returns when a connected peer last sent a wanted block.
    pub(super) fn last_block_of(&self, peer: &PeerId) -> Option<Instant> {
        self.peers.get(peer)?.last_block
    }

    /// Returns whether a peer was asked if it has a wanted block, and has not denied it.
    pub(super) fn has_open_query(&self, cid: &Cid, peer: &PeerId) -> bool {
        let want = self.wants.get(cid);
        want.is_some_and(|want| want.requested.get(peer) == Some(&PeerWant::Have))
    }

    /// Returns whether all asked peers replied that they lack a wanted block.
    pub(super) fn is_refused(&self, cid: &Cid) -> bool {
        self.wants.get(cid).is_some_and(|want| {
            want.sender.is_none() && want.requested.values().all(|s| *s == PeerWant::DontHave)
        })
    }

    /// Returns the peer that sent the latest block of a session, unless it is a member.
    pub(super) fn last_stranger(&self, session: SessionId) -> Option<PeerId> {
        let sender = self.sessions.get(&session)?.last_sender.clone();
        sender.filter(|sender| !self.members.contains(sender))
    }

    /// Returns whether all members replied that they lack a wanted block, and no other peer sends
    /// the block.
    pub(super) fn members_lack(&self, cid: &Cid) -> bool {
        let lacks =
            |want: &PendingWant, peer| want.requested.get(peer) == Some(&PeerWant::DontHave);
        self.wants.get(cid).is_some_and(|want| {
            want.sender.is_none() && self.members.iter().all(|peer| lacks(want, peer))
        })
    }

    /// Removes dropped waiters. The want ends with its last waiter.
    pub(super) fn waiter_dropped(&mut self, cid: &Cid) -> Vec<WantlistUpdate> {
        let Some(want) = self.wants.get_mut(cid) else {
            return vec![];
        };
        want.waiters.retain(|(_, waiter)| !waiter.is_closed());
        match want.waiters.is_empty() {
            true => self.complete(cid, None).1,
            false => vec![],
        }
    }

    /// Processes the reply that a peer has a block.
    pub(super) fn have_received(&mut self, peer: &PeerId, cid: &Cid) -> Vec<WantlistUpdate> {
        let Some(want) = self.wants.get_mut(cid) else {
            return vec![];
        };
        if !matches!(
            want.requested.get(peer),
            Some(PeerWant::Have | PeerWant::DontHave)
        ) {
            return vec![];
        }
        want.update_sessions(&mut self.sessions, |session| {
            session.sources.insert(peer.clone());
        });
        if let Some(sender) = want.sender.clone() {
            if !want.holders.contains(peer) {
                want.holders.push_back(peer.clone());
            }
            return self.rebalance(&sender, peer, cid);
        }
        vec![self.request_block(peer.clone(), cid)]
    }

    pub(super) fn pending_blocks(&self, peer: &PeerId) -> usize {
        self.peers.get(peer).map_or(usize::MAX, |peer| peer.pending)
    }

    /// Moves the request for a block from its sender to another peer with less load.
    fn rebalance(&mut self, sender: &PeerId, other: &PeerId, cid: &Cid) -> Vec<WantlistUpdate> {
        if self.pending_blocks(sender) <= self.pending_blocks(other).saturating_add(1) {
            return vec![];
        }
        decrement_pending(&mut self.peers, sender);
        if let Some(want) = self.wants.get_mut(cid) {
            want.requested.insert(sender.clone(), PeerWant::Have);
            want.holders.push_back(sender.clone());
        }
        let cancel = (sender.clone(), WantlistEntry::Cancel(*cid));
        vec![cancel, self.request_block(other.clone(), cid)]
    }

    /// Processes the reply that a peer lacks a block.
    pub(super) fn dont_have_received(&mut self, peer: &PeerId, cid: &Cid) -> Vec<WantlistUpdate> {
        let Some(want) = self.wants.get_mut(cid) else {
            return vec![];
        };
        want.holders.retain(|p| p != peer);
        if let Some(sent) = want.requested.get_mut(peer) {
            *sent = PeerWant::DontHave;
        }
        if want.sender.as_ref() != Some(peer) {
            return vec![];
        }
        // Otherwise, each outdated provider record would delay all blocks of the session.
        want.update_sessions(&mut self.sessions, |session| {
            session.sources.remove(peer);
        });
        self.select_source(cid)
    }

    /// Asks the peers again for a block that is late, and changes its sender if another peer has
    /// the block.
    pub(super) fn retry(&mut self, cid: &Cid) -> Vec<WantlistUpdate> {
        let Some(want) = self.wants.get(cid) else {
            return vec![];
        };
        let slow = want.sender.clone();
        let is_sending = |at: Instant| at.elapsed() < SENDING_TIME;
        let is_queued = self.last_block_of_sender(cid).is_some_and(is_sending)
            && want.requested_at.elapsed() < REPEAT_INTERVAL;
        let mut asked = self.candidates(want, Relevance::Visitor);
        asked.retain(|p| Some(p) != slow.as_ref());
        let Some(want) = self.wants.get_mut(cid) else {
            return vec![];
        };
        want.requested.retain(|_, sent| *sent == PeerWant::Block);
        let mut updates: Vec<WantlistUpdate> = vec![];
        for peer in asked {
            want.requested.insert(peer.clone(), PeerWant::Have);
            updates.push((peer, want_entry(*cid, WantKind::Have)));
        }
        // A peer that never replies must not delay the next blocks, too. It becomes a source again
        // when it sends a block.
        want.update_sessions(&mut self.sessions, |session| {
            if let Some(slow) = slow.as_ref().filter(|_| session.sources.len() > 1) {
                session.sources.remove(slow);
            }
        });
        match slow {
            Some(_) if want.holders.is_empty() && is_queued => {}
            // The request may have been lost.
            Some(slow) if want.holders.is_empty() => {
                want.requested_at = Instant::now();
                updates.push((slow, want_entry(*cid, WantKind::Block)));
            }
            _ => updates.extend(self.select_source(cid)),
        }
        updates
    }

    /// Ends a want. Returns its waiters, and cancels for all peers except `from`, which sent the
    /// block.
    pub(super) fn complete(
        &mut self,
        cid: &Cid,
        from: Option<&PeerId>,
    ) -> (Vec<Waiter>, Vec<WantlistUpdate>) {
        let Some(want) = self.wants.remove(cid) else {
            return (vec![], vec![]);
        };
        if let Some(sender) = &want.sender {
            decrement_pending(&mut self.peers, sender);
        }
        if let Some(from) = from.filter(|from| self.peers.contains_key(*from)) {
            self.raise(from, Relevance::Preferred);
            self.peers
                .entry(from.clone())
                .and_modify(|peer| peer.last_block = Some(Instant::now()));
            want.update_sessions(&mut self.sessions, |session| {
                session.sources.insert(from.clone());
                session.last_sender = Some(from.clone());
            });
        }
        let others = want.requested.into_keys().filter(|p| Some(p) != from);
        let cancels = others.map(|p| (p, WantlistEntry::Cancel(*cid))).collect();
        let waiters = want.waiters.into_iter().map(|(_, waiter)| waiter);
        (waiters.collect(), cancels)
    }

    fn sources(&self, want: &PendingWant) -> BTreeSet<&PeerId> {
        let sessions = want.sessions().filter_map(|id| self.sessions.get(&id));
        sessions.flat_map(|session| &session.sources).collect()
    }

    /// Returns the connected peers that can receive a query for a block: those with at least this
    /// relevance, and the sources of the session.
    fn candidates(&self, want: &PendingWant, relevance: Relevance) -> Vec<PeerId> {
        let sources = self.sources(want);
        let peers = self.peers.iter().filter(|(id, peer)| match want.scope {
            SessionScope::Members => self.members.contains(*id),
            SessionScope::AllPeers => peer.relevance >= relevance || sources.contains(*id),
        });
        peers.map(|(id, _)| id.clone()).collect()
    }

    /// Requests a block from a peer that has it, or from a source of the session. If there is none
    /// or it is busy, also asks other peers whether they have the block.
    fn select_source(&mut self, cid: &Cid) -> Vec<WantlistUpdate> {
        let Some(want) = self.wants.get_mut(cid) else {
            return vec![];
        };
        if let Some(sender) = want.sender.take() {
            decrement_pending(&mut self.peers, &sender);
        }
        let Some(want) = self.wants.get(cid) else {
            return vec![];
        };
        let load = |p: &&PeerId| self.pending_blocks(p);
        let sources = self.sources(want);
        let usable = |p: &&PeerId| {
            let is_untried = !matches!(
                want.requested.get(*p),
                Some(PeerWant::Block | PeerWant::DontHave)
            );
            is_untried && (want.scope == SessionScope::AllPeers || self.members.contains(*p))
        };
        let holder = want.holders.iter().min_by_key(load);
        let source = holder.or_else(|| sources.iter().copied().filter(usable).min_by_key(load));
        let source = source.cloned();
        let mut asked = match &source {
            None => self.candidates(want, Relevance::Visitor),
            Some(peer) if load(&peer) >= BUSY_SOURCE_BLOCKS => {
                let mut others = self.candidates(want, Relevance::Preferred);
                // The other sources probably have the block, too.
                others.retain(|p| !sources.contains(p));
                // A stranger sends the block because the members have not offered the earlier ones.
                others.retain(|p| self.members.contains(peer) || !self.members.contains(p));
                others
            }
            Some(_) => vec![],
        };
        asked.retain(|p| !want.requested.contains_key(p));
        let mut updates = vec![];
        if let Some(want) = self.wants.get_mut(cid) {
            for peer in asked {
                want.requested.insert(peer.clone(), PeerWant::Have);
                updates.push((peer, want_entry(*cid, WantKind::Have)));
            }
        }
        if let Some(peer) = source {
            updates.push(self.request_block(peer, cid));
        }
        updates
    }

    fn request_block(&mut self, peer: PeerId, cid: &Cid) -> WantlistUpdate {
        if let Some(want) = self.wants.get_mut(cid) {
            want.holders.retain(|p| *p != peer);
            want.requested.insert(peer.clone(), PeerWant::Block);
            want.sender = Some(peer.clone());
        }
        if let Some(connected) = self.peers.get_mut(&peer) {
            connected.pending += 1;
        }
        (peer, want_entry(*cid, WantKind::Block))
    }
}

impl PendingWant {
    fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.waiters.iter().map(|(session, _)| *session)
    }

    fn update_sessions(
        &self,
        open: &mut BTreeMap<SessionId, OpenSession>,
        update: impl Fn(&mut OpenSession),
    ) {
        for id in self.sessions() {
            open.entry(id).and_modify(&update);
        }
    }

    /// Returns the minimum relevance of a newly connected peer that receives a query for the block.
    fn required_relevance(&self) -> Relevance {
        match self.sender {
            None => Relevance::Visitor,
            Some(_) => Relevance::Preferred,
        }
    }
}

fn decrement_pending(peers: &mut BTreeMap<PeerId, ConnectedPeer>, peer: &PeerId) {
    if let Some(peer) = peers.get_mut(peer) {
        peer.pending = peer.pending.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests;
