//! Bitswap: exchanges blocks with other peers.
//!
//! ```text
//!  streams in ──▶ message ─┬─▶ client (what this node wants) ──┐ wantlist entries
//!                          └─▶ server (what other peers want) ─┤ replies
//!  streams out ◀── message ◀── write_loop ◀── SendQueue ◀──────┘ (one queue and one loop per peer)
//! ```
//!
//! [`client`] and [`server`] are pure. This module connects them to the streams and to the block
//! store.
//!
//! Blocks from peers are durable before waiting callers receive them. There are two exceptions: a
//! [`Session`] that does not require storage also returns blocks that could not be stored, and a
//! session for members keeps its blocks in a [`BlockCache`].
//!
//! An open stream keeps its connection, and a stream closes after a minute without messages.
//! Connections of sources therefore need no other protection.

mod cache;
mod client;
mod message;
mod peer;
mod server;
mod session;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use hashlink::LinkedHashSet;
use ipfs_cluster_protocol::{
    content::Block,
    id::{Cid, PeerId},
};
use ipfs_cluster_runtime::env::FuturesByteStream;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};

use self::{
    cache::BlockCache,
    client::{Client, ReceivedBlock, WantlistUpdate},
    message::{MESSAGE_BYTES_MAX, Message, WantlistEntry},
    peer::SendQueue,
    server::{Reply, Server},
};
use super::{
    gc_guard::{BlockKey, cid_key},
    search_ahead::{QUESTIONS_MAX, SEARCHES_MAX},
    store::BlockStore,
};
use crate::denylist::Denylist;

pub(super) use self::{
    peer::StreamOpener,
    session::{BLOCK_TIMEOUT, OFFER_TIMEOUT, Session, SessionKind},
};

/// Finds blocks on the public network.
#[async_trait]
pub(super) trait ProviderFinder: Send + Sync {
    /// Connects providers of a block and reports each one as soon as it is connected or registered
    /// for [`ProviderFinder::fetch_over_http`]. The stream ends in bounded time. Dropping it stops
    /// the search.
    fn find(&self, cid: &Cid) -> BoxStream<'static, PeerId>;

    /// Connects the providers that have sent the root of a DAG, and reports them like
    /// [`Self::find`]. Returns `None` if there are none.
    fn senders(&self, _root: &Cid) -> Option<BoxStream<'static, PeerId>> {
        None
    }

    /// Reports that a peer lacks a wanted block.
    fn lacks(&self, _cid: &Cid, _peer: &PeerId) {}

    /// Returns whether one of these providers has sent bytes over HTTP within this time, or has asked for a short pause.
    fn sends_over_http(&self, _providers: &[PeerId], _time: Duration) -> bool {
        false
    }

    /// Returns a verified block from those of these providers that serve HTTP. Returns `None` if
    /// none of them has the block. Dropping the future cancels the requests.
    async fn fetch_over_http(
        &self,
        cid: &Cid,
        kind: SessionKind,
        providers: &[PeerId],
    ) -> Option<Bytes>;
}

/// Maximum number of blocks that the node requests at a time. Kubo remembers 1024 wants of a peer.
const WANTS_MAX: usize = 512;
/// Number of further blocks for sessions for members, so that unavailable content does not delay
/// the content of the cluster.
const MEMBER_WANTS_MAX: usize = 256;
/// Number of further blocks that the node requests for other members.
const RELAY_WANTS_MAX: usize = 256;
/// Number of the latest stored blocks that the node remembers.
const LATEST_BLOCKS_MAX: usize = 4096;
/// Maximum number of blocks that all sessions request at a time, including the roots of waiting pins.
const ALL_WANTS_MAX: usize =
    WANTS_MAX + MEMBER_WANTS_MAX + RELAY_WANTS_MAX + SEARCHES_MAX + QUESTIONS_MAX;
/// Time after which the node closes the stream of a peer that does not read its replies.
const REPLY_QUEUE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of wantlist entries that are processed at once. Their replies may exceed the
/// limit of the queue.
const ENTRIES_PER_LOOKUP: usize = 256;
/// Bytes of a message that one permit of `read_permits` stands for.
const READ_PERMIT_BYTES: usize = 64 * 1024;
/// Maximum size in bytes of the messages from all peers that are being read or processed.
const READ_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum size in bytes of the messages of one peer that are being read. Kubo opens a stream for each
/// block, and a new stream needs a round trip for more than 256 KiB.
const PEER_READ_BYTES_MAX: usize = READ_BYTES_MAX / 2;

const _: () = assert!(MESSAGE_BYTES_MAX < PEER_READ_BYTES_MAX);

/// Version of the protocol on a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    /// Blocks without CID. Their CIDs have version 0.
    V1_0,
    /// Blocks with the prefix of their CID.
    V1_1,
    /// Requests and replies about the existence of blocks.
    V1_2,
}

/// Handle of the protocol. Cheap to clone.
#[derive(Clone)]
pub(super) struct Bitswap(Arc<BitswapShared>);

struct BitswapShared {
    store: BlockStore,
    stream_opener: Arc<dyn StreamOpener>,
    /// `None` if the node does not use the public network.
    finder: Option<Arc<dyn ProviderFinder>>,
    /// Blocks that the node neither sends nor requests.
    denylist: Denylist,
    state: Mutex<BitswapState>,
    /// One permit for each block that the node requests from other peers.
    want_permits: Semaphore,
    /// One permit for each block that sessions for members request.
    member_want_permits: Semaphore,
    /// One permit for each block that the node requests for another member.
    relay_want_permits: Semaphore,
    /// Blocks that sessions for members received.
    cache: Mutex<BlockCache>,
    /// Limits the size of the messages that are being read or processed.
    read_permits: Arc<Semaphore>,
}

#[derive(Default)]
struct BitswapState {
    client: Client,
    server: Server,
    peers: BTreeMap<PeerId, Peer>,
    /// Latest stored blocks. A caller may have missed one of them a moment ago, and must not request
    /// it again.
    latest: LinkedHashSet<BlockKey>,
    closed: bool,
}

/// Connected peer.
struct Peer {
    send_queue: Arc<SendQueue>,
    /// Limits the messages of this peer that are being read.
    reads: Arc<Semaphore>,
    /// Task of [`peer::write_loop`].
    _writer: JoinSet<()>,
}

impl fmt::Debug for Bitswap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bitswap").finish_non_exhaustive()
    }
}

impl BitswapState {
    fn queue_updates(&self, updates: Vec<WantlistUpdate>) {
        for (peer, entry) in updates {
            if let Some(peer) = self.peers.get(&peer) {
                peer.send_queue.push_entry(entry);
            }
        }
    }

    fn queue_reply(&self, peer: &PeerId, cid: Cid, reply: Reply) {
        if let Some(peer) = self.peers.get(peer) {
            peer.send_queue.push_reply(cid, reply);
        }
    }
}

impl Bitswap {
    pub(super) fn new(
        store: BlockStore,
        stream_opener: Arc<dyn StreamOpener>,
        finder: Option<Arc<dyn ProviderFinder>>,
        denylist: Denylist,
    ) -> Self {
        Self(Arc::new(BitswapShared {
            store,
            stream_opener,
            finder,
            denylist,
            state: Mutex::default(),
            want_permits: Semaphore::new(WANTS_MAX),
            member_want_permits: Semaphore::new(MEMBER_WANTS_MAX),
            relay_want_permits: Semaphore::new(RELAY_WANTS_MAX),
            cache: Mutex::default(),
            read_permits: Semaphore::new(READ_BYTES_MAX / READ_PERMIT_BYTES).into(),
        }))
    }

    /// Opens a session for a reader. The node stores the blocks if it can.
    pub(super) fn session(&self) -> Session {
        Session::open(self.0.clone(), SessionKind::Read)
    }

    /// Opens a session that fails if a block cannot be stored.
    pub(super) fn storing_session(&self) -> Session {
        Session::open(self.0.clone(), SessionKind::Pin)
    }

    /// Opens a session for the root of a waiting pin. The caller limits the number of such sessions.
    pub(super) fn root_session(&self) -> Session {
        Session::open(self.0.clone(), SessionKind::Root)
    }

    /// Opens a session for blocks that another holder of a pin has requested.
    pub(super) fn relay_session(&self, root: Cid) -> Session {
        Session::open(self.0.clone(), SessionKind::Relay).of_root(root)
    }

    /// Opens a session that requests blocks from members only. The node holds some of the blocks in
    /// memory and stores none.
    pub(super) fn member_session(&self) -> Session {
        Session::open(self.0.clone(), SessionKind::Members)
    }

    /// Replaces the list of the members' IPFS nodes.
    pub(super) fn set_members(&self, members: &[PeerId]) {
        let members: BTreeSet<_> = members.iter().cloned().collect();
        let mut state = self.0.state.lock();
        let updates = state.client.set_members(members);
        state.queue_updates(updates);
    }

    /// Asks a connected peer for blocks of all sessions. Call this for a peer that a user or a pin
    /// named.
    pub(super) fn prefer(&self, peer: &PeerId) {
        let mut state = self.0.state.lock();
        let updates = state.client.prefer(peer);
        state.queue_updates(updates);
    }

    /// Starts to exchange blocks with a connected peer. `is_incoming` tells whether the peer opened
    /// the connection.
    pub(super) fn connected(&self, peer: &PeerId, is_incoming: bool) {
        let mut state = self.0.state.lock();
        if state.closed || state.peers.contains_key(peer) {
            return;
        }
        let send_queue = Arc::new(SendQueue::default());
        let mut writer = JoinSet::new();
        writer.spawn(peer::write_loop(
            peer.clone(),
            self.0.stream_opener.clone(),
            self.0.store.clone(),
            self.0.denylist.clone(),
            send_queue.clone(),
        ));
        let entry = Peer {
            send_queue,
            reads: Arc::new(Semaphore::new(PEER_READ_BYTES_MAX / READ_PERMIT_BYTES)),
            _writer: writer,
        };
        state.peers.insert(peer.clone(), entry);
        state.server.connected(peer);
        let updates = state.client.connected(peer, is_incoming);
        state.queue_updates(updates);
    }

    /// Stops the exchange with a peer, and requests its blocks from others.
    pub(super) fn disconnected(&self, peer: &PeerId) {
        let mut state = self.0.state.lock();
        state.peers.remove(peer);
        state.server.disconnected(peer);
        let updates = state.client.disconnected(peer);
        state.queue_updates(updates);
    }

    /// Receives the messages of a stream that a peer opened.
    pub(super) async fn serve(self, peer: PeerId, stream: FuturesByteStream) {
        let mut writes = JoinSet::new();
        if let Err(error) = self.0.serve_stream(&peer, stream, &mut writes).await {
            tracing::debug!(%peer, %error, "closed bitswap stream");
        }
        while writes.join_next().await.is_some() {}
    }

    /// Sends uploaded or copied blocks to the callers and peers that wait for them.
    pub(super) fn blocks_stored(&self, blocks: &[Block]) {
        for Block { cid, data } in blocks {
            let block = ReceivedBlock::stored(data.clone());
            self.0.complete_want(cid, block, None);
        }
    }

    /// Returns a block that was stored a moment ago.
    pub(super) async fn latest_block(&self, cid: &Cid) -> Option<Bytes> {
        self.0.latest_block(cid).await
    }

    /// Fails pending fetches and disconnects all peers.
    pub(super) fn close(&self) {
        let closed = BitswapState {
            closed: true,
            ..BitswapState::default()
        };
        // Dropping a want fails its waiters. The lock must be free by then.
        let open = std::mem::replace(&mut *self.0.state.lock(), closed);
        drop(open);
    }
}

impl BitswapShared {
    async fn latest_block(&self, cid: &Cid) -> Option<Bytes> {
        cid_key(cid).filter(|key| self.state.lock().latest.contains(key))?;
        self.store.get(cid).await.ok()?
    }

    /// Ends the want for a block, and sends the block to waiting callers and peers.
    fn complete_want(&self, cid: &Cid, block: ReceivedBlock, from: Option<&PeerId>) {
        let mut state = self.state.lock();
        let (waiters, cancels) = state.client.complete(cid, from);
        state.queue_updates(cancels);
        if block.stored.is_ok() {
            state.latest.extend(cid_key(cid));
            if state.latest.len() > LATEST_BLOCKS_MAX {
                state.latest.pop_front();
            }
            for (peer, reply) in state.server.block_stored(cid, block.data.len() as u64) {
                state.queue_reply(&peer, *cid, reply);
            }
        }
        drop(state);
        for waiter in waiters {
            let _ = waiter.send(block.clone());
        }
    }

    /// Processes the messages on a stream until its end. Reads further messages while `writes` store
    /// the blocks of earlier ones, so that they share their syncs.
    async fn serve_stream(
        self: &Arc<Self>,
        peer: &PeerId,
        mut stream: FuturesByteStream,
        writes: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let Some((reads, send_queue)) = self.peer(peer) else {
            return Ok(());
        };
        let closed = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        while let Some(len) = message::read_length(&mut stream).await? {
            while writes.try_join_next().is_some() {}
            let permits = u32::try_from(len / READ_PERMIT_BYTES + 1).unwrap_or(u32::MAX);
            let _read = reads.acquire_many(permits).await.map_err(closed)?;
            let bytes = self.read_permits.clone().acquire_many_owned(permits);
            let bytes = Arc::new(bytes.await.map_err(closed)?);
            let body = message::read_body(&mut stream, len).await?;
            let is_wanted = |cid: &Cid| self.state.lock().client.is_wanted(cid);
            let mut message = Message::decode(&body, is_wanted).map_err(io::Error::other)?;
            if !message.blocks.is_empty() {
                self.stream_opener.exchanges_blocks(peer);
                let (shared, peer, bytes) = (self.clone(), peer.clone(), bytes.clone());
                let blocks = std::mem::take(&mut message.blocks);
                writes.spawn(async move {
                    shared.receive_blocks(Some(&peer), blocks).await;
                    drop(bytes);
                });
            }
            self.receive_message(peer, message, &send_queue).await?;
        }
        Ok(())
    }

    fn peer(&self, peer: &PeerId) -> Option<(Arc<Semaphore>, Arc<SendQueue>)> {
        let state = self.state.lock();
        let peer = state.peers.get(peer)?;
        Some((peer.reads.clone(), peer.send_queue.clone()))
    }

    async fn receive_message(
        &self,
        peer: &PeerId,
        message: Message,
        send_queue: &SendQueue,
    ) -> io::Result<()> {
        if let Some(finder) = &self.finder {
            let missing = message.block_presences.iter().filter(|(_, have)| !have);
            missing.for_each(|(cid, _)| finder.lacks(cid, peer));
        }
        {
            let mut state = self.state.lock();
            for (cid, have) in message.block_presences {
                let updates = match have {
                    true => state.client.have_received(peer, &cid),
                    false => state.client.dont_have_received(peer, &cid),
                };
                state.queue_updates(updates);
            }
        }
        let mut entries = message.entries.as_slice();
        let mut full = message.full;
        while full || !entries.is_empty() {
            // The node stops reading from a peer that requests blocks but does not read the
            // replies.
            let capacity = timeout(REPLY_QUEUE_TIMEOUT, send_queue.wait_for_capacity()).await;
            capacity.map_err(|_| io::Error::other("peer does not read replies"))?;
            let (next, rest) = entries.split_at(entries.len().min(ENTRIES_PER_LOOKUP));
            self.receive_wantlist(peer, next, full).await;
            (entries, full) = (rest, false);
        }
        Ok(())
    }

    /// Stores verified blocks and sends them to waiting callers. `peer` is `None` for blocks from
    /// HTTP providers.
    async fn receive_blocks(&self, peer: Option<&PeerId>, mut blocks: Vec<Block>) {
        blocks.retain(|block| !self.complete_without_storage(block, peer));
        if blocks.is_empty() {
            return;
        }
        let _kept = self.store.gc_guard().keep(blocks.iter().map(|b| &b.cid));
        let in_flight = peer.map_or(0, |peer| self.state.lock().client.pending_blocks(peer));
        let stored = self.store.put_fetched(blocks.clone(), in_flight).await;
        for Block { cid, data } in blocks {
            let stored = stored.clone();
            self.complete_want(&cid, ReceivedBlock { data, stored }, peer);
        }
    }

    /// Sends a block to waiting callers if none of them stores it. Returns false if one does.
    fn complete_without_storage(&self, block: &Block, from: Option<&PeerId>) -> bool {
        let mut state = self.state.lock();
        if state.client.requires_storage(&block.cid) {
            return false;
        }
        let (waiters, cancels) = state.client.complete(&block.cid, from);
        state.queue_updates(cancels);
        drop(state);
        for waiter in waiters {
            let _ = waiter.send(ReceivedBlock::stored(block.data.clone()));
        }
        true
    }

    async fn receive_wantlist(&self, peer: &PeerId, entries: &[WantlistEntry], full: bool) {
        let cids = {
            let mut state = self.state.lock();
            state.server.update_wantlist(peer, entries, full)
        };
        if cids.is_empty() {
            return;
        }
        let sizes = match self.store.block_sizes(cids.clone()).await {
            Ok(sizes) => sizes,
            Err(error) => {
                tracing::warn!(%peer, %error, "failed to look up requested blocks");
                vec![None; cids.len()]
            }
        };
        let mut state = self.state.lock();
        for (cid, size) in cids.into_iter().zip(sizes) {
            if let Some(reply) = state.server.lookup_result(peer, &cid, size) {
                state.queue_reply(peer, cid, reply);
            }
        }
    }
}
