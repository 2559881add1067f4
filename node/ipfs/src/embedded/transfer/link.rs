//! Requests blocks from one member, hashes them and stores them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io, mem,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    codec,
    content::{Block, hash::verify},
    id::{Cid, PeerId},
    limits::BLOCK_BYTES_MAX,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout},
};

use super::{
    super::StoreError,
    FULL_TIME, Parts,
    message::{
        Group, IDLE_TIMEOUT, PROGRESS_TIMEOUT, RelayedPin, Reply, Request, SILENCE_TIMEOUT,
        UNANSWERED_MAX, read_messages, write_frame,
    },
};

/// Size in bytes of the origins in a request, from which no further pin joins it.
const ORIGIN_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of requests for a block that one caller waits for.
const JOINED_REQUESTS_MAX: usize = 3;
/// Minimum time between two searches for abandoned blocks. Each reply and each heartbeat can start one.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which a member gets no requests after a failure.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// Time after which the node checks again whether a member has the protocol.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(60);

/// Caller that waits for a stored block. Dropping the value reports that the member does not send it.
type Waiter = oneshot::Sender<Result<Bytes, StoreError>>;

/// Block from its first request until it is stored.
struct Awaited {
    /// Pin for which the member fetches the block.
    relayed: Option<Arc<RelayedPin>>,
    waiters: Vec<Waiter>,
}

pub(super) struct Link {
    parts: Arc<Parts>,
    peer: PeerId,
    is_background: bool,
    state: Mutex<LinkState>,
    /// Notified if the next request may have content.
    has_work: Notify,
}

#[derive(Default)]
struct LinkState {
    awaited: BTreeMap<Cid, Awaited>,
    unsent: VecDeque<(Cid, Option<Arc<RelayedPin>>)>,
    unanswered: BTreeSet<Cid>,
    /// Time of the last answer, or of the first request after it. `None` without open requests.
    waits_since: Option<Instant>,
    corrupt: Vec<Cid>,
    /// Time of the last search for abandoned blocks.
    swept_at: Option<Instant>,
    paused_until: Option<Instant>,
    /// Time until which the member cannot relay blocks.
    full_until: Option<Instant>,
    is_closed: bool,
}

impl LinkState {
    fn is_usable(&self) -> bool {
        !self.is_closed && self.paused_until.is_none_or(|end| end <= Instant::now())
    }

    /// Forgets a block unless a caller still waits for it. Returns whether one does.
    fn keep_if_awaited(&mut self, cid: &Cid) -> bool {
        let awaited = self.awaited.get(cid);
        let is_awaited = awaited.is_some_and(|block| !block.waiters.iter().all(Waiter::is_closed));
        if !is_awaited {
            self.awaited.remove(cid);
        }
        is_awaited
    }

    fn next_groups(&mut self) -> Vec<Group> {
        let (mut groups, mut origin_bytes) = (Vec::<Group>::new(), 0);
        while self.unanswered.len() < UNANSWERED_MAX
            && origin_bytes < ORIGIN_BYTES_MAX
            && let Some((cid, relayed)) = self.unsent.pop_front()
        {
            if !self.keep_if_awaited(&cid) {
                continue;
            }
            self.unanswered.insert(cid);
            self.waits_since.get_or_insert_with(Instant::now);
            match groups.last_mut() {
                Some(last) if last.relayed.as_ref() == relayed.as_deref() => last.cids.push(cid),
                _ => {
                    let origins = relayed.iter().flat_map(|pin| &pin.origins);
                    origin_bytes += origins.map(String::len).sum::<usize>();
                    let (cids, relayed) = (vec![cid], relayed.as_deref().cloned());
                    groups.push(Group { cids, relayed });
                }
            }
        }
        groups
    }

    /// Ends the requests that a reply answers. Returns its blocks that callers wait for.
    fn end_requests(&mut self, reply: Reply) -> Vec<Block> {
        let open = self.unanswered.len();
        self.full_until = reply.is_full.then(|| Instant::now() + FULL_TIME);
        for cid in &reply.missing {
            if self.unanswered.remove(cid) {
                self.awaited.remove(cid);
            }
        }
        let mut blocks = reply.blocks;
        blocks.retain(|Block { cid, .. }| self.unanswered.remove(cid) && self.keep_if_awaited(cid));
        if self.unanswered.len() < open {
            self.waits_since = (!self.unanswered.is_empty()).then(Instant::now);
        }
        blocks
    }

    /// Returns the relayed blocks for which no caller waits anymore. Each one is returned once.
    fn take_abandoned(&mut self) -> Vec<Cid> {
        if self
            .swept_at
            .is_some_and(|at| at.elapsed() < SWEEP_INTERVAL)
        {
            return Vec::new();
        }
        self.swept_at = Some(Instant::now());
        let is_abandoned = |cid: &&Cid| {
            // A later caller then repeats the request with its sources.
            self.awaited.get_mut(cid).is_some_and(|block| {
                block.waiters.iter().all(Waiter::is_closed) && block.relayed.take().is_some()
            })
        };
        self.unanswered
            .iter()
            .filter(is_abandoned)
            .copied()
            .collect()
    }

    fn has_waited(&self, time: Duration) -> bool {
        self.waits_since.is_some_and(|at| at.elapsed() >= time)
    }
}

impl Link {
    pub(super) fn new(parts: Arc<Parts>, peer: PeerId, is_background: bool) -> Arc<Self> {
        Arc::new(Self {
            parts,
            peer,
            is_background,
            state: Mutex::default(),
            has_work: Notify::new(),
        })
    }

    pub(super) fn is_usable(&self) -> bool {
        self.state.lock().is_usable()
    }

    pub(super) fn can_relay(&self) -> bool {
        let end = self.state.lock().full_until;
        end.is_none_or(|end| end <= Instant::now())
    }

    /// Returns the number of blocks in flight.
    pub(super) fn load(&self) -> usize {
        self.state.lock().awaited.len()
    }

    /// Returns a block after it is durable, or `None` if the member does not send it.
    ///
    /// A relay does not wait for the request of another pin. The chains of pins have different orders,
    /// so members could otherwise wait for each other in a circle.
    pub(super) async fn get(
        &self,
        cid: Cid,
        relayed: Option<Arc<RelayedPin>>,
        is_relay: bool,
    ) -> Option<Result<Bytes, StoreError>> {
        for _ in 0..JOINED_REQUESTS_MAX {
            let (waiter, result) = oneshot::channel();
            let is_own = self.request(cid, relayed.as_ref(), is_relay, waiter)?;
            self.has_work.notify_one();
            match result.await {
                // The request of another caller may have had fewer sources.
                Err(_) if !is_own => {}
                result => return result.ok(),
            }
        }
        None
    }

    /// Starts the request for a block, or joins the running one. Returns whether it has these sources.
    fn request(
        &self,
        cid: Cid,
        relayed: Option<&Arc<RelayedPin>>,
        is_relay: bool,
        waiter: Waiter,
    ) -> Option<bool> {
        let mut guard = self.state.lock();
        let state = Some(&mut *guard).filter(|state| state.is_usable())?;
        let awaited = state.awaited.entry(cid).or_insert_with(|| {
            state.unsent.push_back((cid, relayed.cloned()));
            Awaited {
                relayed: relayed.cloned(),
                waiters: Vec::new(),
            }
        });
        let running = awaited.relayed.as_ref();
        let root = relayed.map(|pin| pin.root);
        if is_relay && running.is_some_and(|pin| Some(pin.root) != root) {
            return None;
        }
        awaited.waiters.retain(|waiter| !waiter.is_closed());
        awaited.waiters.push(waiter);
        Some(relayed.is_none() || running == relayed)
    }

    /// Ends all requests, also future ones.
    pub(super) fn close(&self) {
        *self.state.lock() = LinkState {
            is_closed: true,
            ..LinkState::default()
        };
    }

    /// Opens a stream whenever there are requests.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            while self.state.lock().unsent.is_empty() {
                self.has_work.notified().await;
            }
            let Err(error) = self.exchange().await else {
                continue;
            };
            let pause = match error.kind() {
                io::ErrorKind::Unsupported => UNSUPPORTED_PAUSE,
                _ => FAILURE_PAUSE,
            };
            let mut state = self.state.lock();
            if !state.awaited.is_empty() {
                tracing::debug!(peer = %self.peer, %error, "failed to copy blocks from member");
                *state = LinkState {
                    paused_until: Some(Instant::now() + pause),
                    is_closed: state.is_closed,
                    ..LinkState::default()
                };
            }
        }
    }

    /// Uses one stream until it is idle.
    async fn exchange(&self) -> io::Result<()> {
        let opened = self.parts.network.open_transfer(&self.peer);
        let (reader, writer) = timeout(SILENCE_TIMEOUT, opened).await??.split();
        tokio::select! {
            biased;
            idle = self.send_requests(writer) => idle,
            failed = self.receive_blocks(reader) => failed,
        }
    }

    async fn send_requests(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            if let Some(request) = self.next_request() {
                write_frame(&mut writer, &codec::encode(&request)).await?;
            } else if (timeout(IDLE_TIMEOUT, self.has_work.notified()).await).is_err()
                && self.load() == 0
            {
                return Ok(());
            }
        }
    }

    fn next_request(&self) -> Option<Request> {
        let mut state = self.state.lock();
        let (groups, corrupt) = (state.next_groups(), mem::take(&mut state.corrupt));
        let abandoned = state.take_abandoned();
        (!groups.is_empty() || !corrupt.is_empty() || !abandoned.is_empty()).then(|| Request {
            groups,
            corrupt,
            abandoned,
            is_background: self.is_background,
            has_clients: self.parts.yielding.has_clients(),
        })
    }

    /// Runs until the stream fails. Receives further blocks while the disk is busy.
    async fn receive_blocks(&self, reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let may_wait = |_| !self.state.lock().has_waited(SILENCE_TIMEOUT);
        let mut replies = pin!(read_messages::<Reply>(reader, may_wait));
        let (mut writes, mut is_full) = (FuturesUnordered::new(), false);
        loop {
            tokio::select! {
                biased;
                Some(()) = writes.next() => is_full &= !writes.is_empty(),
                Some(reply) = replies.next(), if !is_full => {
                    let blocks = self.accept(reply?)?;
                    let bytes: usize = blocks.iter().map(|block| block.data.len()).sum();
                    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
                    let permit = self.parts.unwritten.try_acquire_many(bytes).ok();
                    is_full = permit.is_none();
                    writes.push(async move {
                        self.store(blocks).await;
                        drop(permit);
                    });
                }
                else => return Ok(()),
            }
        }
    }

    /// Returns the requested blocks of a reply that match their hashes.
    fn accept(&self, reply: Reply) -> io::Result<Vec<Block>> {
        let blocks = self.state.lock().end_requests(reply);
        let is_valid =
            |b: &Block| b.data.len() <= BLOCK_BYTES_MAX && verify(&b.cid, &b.data).is_ok();
        let (valid, corrupt): (Vec<_>, Vec<_>) = blocks.into_iter().partition(is_valid);
        let mut state = self.state.lock();
        for Block { cid, .. } in corrupt {
            tracing::debug!(peer = %self.peer, %cid, "member sent corrupt block");
            state.awaited.remove(&cid);
            state.corrupt.push(cid);
        }
        self.has_work.notify_one();
        match state.has_waited(PROGRESS_TIMEOUT) {
            true => Err(io::Error::other("member answers no request")),
            false => Ok(valid),
        }
    }

    async fn store(&self, blocks: Vec<Block>) {
        if blocks.is_empty() {
            return;
        }
        let stored = self.parts.put(&blocks, self.load()).await;
        let mut state = self.state.lock();
        for Block { cid, data } in blocks {
            let awaited = state.awaited.remove(&cid);
            for waiter in awaited.into_iter().flat_map(|block| block.waiters) {
                let _ = waiter.send(stored.clone().map(|()| data.clone()));
            }
        }
    }
}
