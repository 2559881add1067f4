//! Fetches related blocks.

use std::{
    convert::Infallible,
    fmt,
    future::pending,
    pin::pin,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream, FuturesUnordered},
};
use ipfs_cluster_protocol::{
    content::{Block, hash::check_supported, path::ContentPath},
    id::{Cid, PeerId},
};
use parking_lot::Mutex;
use tokio::{
    sync::{SemaphorePermit, oneshot, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{
    super::{empty_directory, store::StoreError},
    BitswapShared,
    client::{ReceivedBlock, SessionId, SessionScope},
};
use crate::{BlockSource, IpfsError, denylist::Subject, integrity::ReadRoot};

/// Time after which the node searches for providers of a block that no peer has.
const SEARCH_DELAY: Duration = Duration::from_secs(1);
/// Minimum interval between the starts of two searches of a session.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// Time after which a session that started with the sender of its root searches for further providers.
const MORE_PROVIDERS_DELAY: Duration = Duration::from_secs(10);
/// Time after a search in which the requests to its providers start, and in which a provider must
/// send the block.
const RESPONSE_TIMES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));
/// Time after which the node queries other peers for a block.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which HTTP providers compete for a block that a bitswap peer sends. Without the
/// delay, the node would receive most blocks twice.
const HTTP_DELAY: Duration = Duration::from_secs(1);
/// Timeout of a block for a reader. Pins have their own timeout.
pub(in super::super) const BLOCK_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Time after which a reader gives up a block that no node offers. Reverse proxies wait 60 seconds.
const MISSING_BLOCK_TIMEOUT: Duration = Duration::from_secs(45);
/// Time after which a reader gives up a block that is damaged here, and that no node offers.
const DAMAGED_BLOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a block from members. A member that lost its connection can connect again meanwhile.
const MEMBER_BLOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which a connected peer must offer a block. It ends before the session would search.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(900);
/// Time in which a peer that has offered a block must send it or another one.
pub(in super::super) const OFFER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a relay checks whether a block is still offered.
const OFFER_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of HTTP providers of a session. New ones replace the oldest.
const PROVIDERS_MAX: usize = 128;

/// Use of the blocks of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum SessionKind {
    /// Blocks for a reader. The node stores them if it can.
    Read,
    /// Blocks of a pin. A block that cannot be stored is an error.
    Pin,
    /// Like [`Self::Pin`], for the root of a pin that waits for a worker.
    Root,
    /// Like [`Self::Pin`], for another holder of the pin. The session does not search.
    Relay,
    /// Blocks for a reader of the cluster's content. They come from members and are not stored.
    Members,
}

/// Related blocks. The node first requests a block from the peers that sent earlier blocks of the
/// session.
///
/// If no peer has a block, the session searches for providers of that block and of its first one,
/// because many nodes announce only roots. Those found remain sources for the other blocks.
pub(in super::super) struct Session {
    bitswap: Arc<BitswapShared>,
    id: SessionId,
    kind: SessionKind,
    /// Whether a block that no node offers is an error after some time.
    gives_up: bool,
    /// First requested block.
    root: OnceLock<Cid>,
    read_root: ReadRoot,
    search: Mutex<Search>,
    /// Has a clone for each running request to HTTP providers.
    http_requests: Arc<()>,
    /// Providers that the searches found. Some of them may serve HTTP.
    providers: watch::Sender<Vec<PeerId>>,
}

#[derive(Debug)]
struct Search {
    /// Time of the last received block, or of the start of the session.
    last_block: Instant,
    /// Whether all HTTP providers have failed to send a block since then.
    is_lacking: bool,
    /// Time of the first missing block, and whether a sender of the root was known.
    first_miss: Option<(Instant, bool)>,
    last_start: Option<Instant>,
    first_end: Arc<OnceLock<Instant>>,
    /// Tasks that add providers to the session. Dropping them stops the search.
    tasks: JoinSet<()>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &self.id)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.bitswap.state.lock().client.close_session(self.id);
    }
}

fn closed() -> IpfsError {
    IpfsError::Unreachable("the IPFS node is shutting down".to_owned())
}

impl Session {
    pub(super) fn open(bitswap: Arc<BitswapShared>, kind: SessionKind) -> Self {
        let scope = match kind {
            SessionKind::Members => SessionScope::Members,
            _ => SessionScope::AllPeers,
        };
        let id = bitswap.state.lock().client.open_session(scope);
        Self {
            bitswap,
            id,
            kind,
            gives_up: false,
            root: OnceLock::new(),
            read_root: ReadRoot::default(),
            search: Mutex::new(Search {
                last_block: Instant::now(),
                is_lacking: false,
                first_miss: None,
                last_start: None,
                first_end: Arc::default(),
                tasks: JoinSet::new(),
            }),
            http_requests: Arc::default(),
            providers: watch::Sender::default(),
        }
    }

    /// Names the root, which the caller may get from another source.
    pub(in super::super) fn of_root(self, root: Cid) -> Self {
        self.root.get_or_init(|| root);
        self
    }

    /// Lets the session fail with the cause if no node offers a block.
    pub(in super::super) fn giving_up(mut self) -> Self {
        self.gives_up = true;
        self
    }

    /// Returns a block from the store or from another peer. Fetches corrupt blocks again.
    ///
    /// The method has no timeout, except after [`Self::giving_up`]. Dropping the future cancels the
    /// request.
    ///
    /// # Errors
    /// A session for members returns [`IpfsError::NotFound`] if no member has the block.
    pub(in super::super) async fn fetch(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        self.fetch_or(cid, pending()).await
    }

    /// Like [`Self::fetch`]. If the store lacks the block, another request competes with the peers.
    pub(in super::super) async fn fetch_or(
        &self,
        cid: &Cid,
        other: impl Future<Output = Result<Bytes, IpfsError>>,
    ) -> Result<Bytes, IpfsError> {
        self.check(cid)?;
        let store = &self.bitswap.store;
        let stored = match self.must_store() {
            true => store.get(cid).await,
            false => store.get_for_client(cid).await,
        };
        let is_damaged = match stored {
            Ok(Some(data)) => return Ok(data),
            Ok(None) => false,
            Err(error @ (StoreError::Corrupt { .. } | StoreError::Io { .. }))
                if !error.is_transient() =>
            {
                tracing::error!(%error, "fetching corrupt block again");
                true
            }
            Err(error) => return Err(error.into()),
        };
        if self.kind == SessionKind::Members
            && let Some(data) = self.bitswap.cache.lock().get(cid)
        {
            return Ok(data);
        }
        self.compete(cid, is_damaged, other).await
    }

    /// Like [`Self::fetch_or`], for a block that the caller has just missed in the store.
    pub(in super::super) async fn fetch_missing_or(
        &self,
        cid: &Cid,
        other: impl Future<Output = Result<Bytes, IpfsError>>,
    ) -> Result<Bytes, IpfsError> {
        self.check(cid)?;
        self.compete(cid, false, other).await
    }

    async fn compete(
        &self,
        cid: &Cid,
        is_damaged: bool,
        other: impl Future<Output = Result<Bytes, IpfsError>>,
    ) -> Result<Bytes, IpfsError> {
        let request = async {
            let _permit = self.permit().await;
            self.request(cid, is_damaged).await
        };
        tokio::select! {
            biased;
            fetched = request => fetched,
            fetched = other => fetched,
        }
    }

    /// Stores a missing block. Returns false if no connected peer offers it and the caller does not
    /// expect one to.
    pub(in super::super) async fn fetch_if_offered(
        &self,
        cid: &Cid,
        is_expected: impl Fn() -> bool,
    ) -> Result<bool, IpfsError> {
        self.check(cid)?;
        let _permit = self.permit().await;
        let mut request = pin!(self.request(cid, false));
        let started_at = Instant::now();
        loop {
            match timeout(OFFER_CHECK_INTERVAL, &mut request).await {
                Ok(fetched) => return fetched.map(|_| true),
                Err(_) if self.is_offered(cid, started_at.elapsed()) || is_expected() => {}
                Err(_) => return Ok(false),
            }
        }
    }

    fn check(&self, cid: &Cid) -> Result<(), IpfsError> {
        check_supported(cid)?;
        self.bitswap.denylist.check_cid(cid)?;
        self.root.get_or_init(|| *cid);
        self.read_root.of(*cid);
        Ok(())
    }

    fn must_store(&self) -> bool {
        !matches!(self.kind, SessionKind::Read | SessionKind::Members)
    }

    async fn permit(&self) -> Option<SemaphorePermit<'_>> {
        let permits = match self.kind {
            SessionKind::Root => return None,
            SessionKind::Read | SessionKind::Pin => &self.bitswap.want_permits,
            SessionKind::Relay => &self.bitswap.relay_want_permits,
            SessionKind::Members => &self.bitswap.member_want_permits,
        };
        permits.acquire().await.ok()
    }

    /// Requests a block from other peers.
    async fn request(&self, cid: &Cid, is_damaged: bool) -> Result<Bytes, IpfsError> {
        let store = &self.bitswap.store;
        if let Some(data) = empty_directory::block_of(cid) {
            if self.must_store() {
                let (cid, data) = (*cid, data.clone());
                store.put(vec![Block { cid, data }]).await?;
            }
            return Ok(data);
        }
        self.use_sender_of_root(self.root.get().unwrap_or(cid));
        if let Some(data) = self.bitswap.latest_block(cid).await {
            return Ok(data);
        }
        let (waiter, response) = oneshot::channel();
        {
            let mut state = self.bitswap.state.lock();
            if state.closed {
                return Err(closed());
            }
            let updates = state.client.want(*cid, self.id, waiter);
            state.queue_updates(updates);
        }
        let _guard = WantGuard {
            bitswap: Arc::downgrade(&self.bitswap),
            cid: *cid,
        };
        let received = tokio::select! {
            biased;
            denied = self.bitswap.denylist.wait_until_denied(cid) => return Err(denied),
            received = self.wait_for_block(cid, response) => received?,
            error = self.wait_until_missing(cid, is_damaged) => return Err(error),
            never = self.fetch_over_http(cid) => match never {},
        };
        {
            let mut search = self.search.lock();
            (search.last_block, search.is_lacking) = (Instant::now(), false);
        }
        let ReceivedBlock { data, stored } = received;
        match (self.kind, stored) {
            (_, Err(error)) if self.must_store() => return Err(error.into()),
            (SessionKind::Members, _) => {
                // The block must not keep a larger message in memory.
                let copy = Bytes::copy_from_slice(&data);
                self.bitswap.cache.lock().insert(*cid, copy);
            }
            _ => {}
        }
        Ok(data)
    }

    /// Waits for a wanted block. Meanwhile, searches for further peers that have it.
    async fn wait_for_block(
        &self,
        cid: &Cid,
        mut response: oneshot::Receiver<ReceivedBlock>,
    ) -> Result<ReceivedBlock, IpfsError> {
        if let Ok(received) = timeout(SEARCH_DELAY, &mut response).await {
            return received.map_err(|_| closed());
        }
        let root = self.read_root.of(*cid);
        let report = || self.bitswap.store.damage().report_search(*cid, root);
        self.check_sources(cid, false).inspect_err(|_| report())?;
        let mut is_unreported = matches!(self.kind, SessionKind::Read | SessionKind::Members);
        loop {
            if let Ok(received) = timeout(RETRY_INTERVAL, &mut response).await {
                return received.map_err(|_| closed());
            }
            // An upload may have stored the block after the first lookup.
            let _kept = self.bitswap.store.gc_guard().keep([cid]);
            if let Some(data) = self.bitswap.store.get(cid).await? {
                let block = ReceivedBlock::stored(data);
                self.bitswap.complete_want(cid, block, None);
                continue;
            }
            if std::mem::take(&mut is_unreported) {
                report();
            }
            self.check_sources(cid, true)?;
            let mut state = self.bitswap.state.lock();
            let updates = state.client.retry(cid);
            state.queue_updates(updates);
        }
    }

    /// Returns an error for a reader after no node has offered a wanted block for some time.
    async fn wait_until_missing(&self, cid: &Cid, is_damaged: bool) -> IpfsError {
        if !self.gives_up {
            return pending().await;
        }
        sleep(DAMAGED_BLOCK_TIMEOUT).await;
        let is_damaged = is_damaged || self.bitswap.store.was_corrupt(*cid).await;
        let limit = match is_damaged {
            true => DAMAGED_BLOCK_TIMEOUT,
            false => MISSING_BLOCK_TIMEOUT,
        };
        sleep(limit - DAMAGED_BLOCK_TIMEOUT).await;
        // A sender can be slow.
        while self.has_sender(cid) || self.is_waiting_for_http() {
            sleep(RETRY_INTERVAL).await;
        }
        let members_lack = self.bitswap.state.lock().client.members_lack(cid);
        let cause = match is_damaged {
            true => "is damaged on this peer",
            false => "is missing or was damaged",
        };
        let next_step = match members_lack {
            true => "add the content again, or start a node that has it",
            false => "start the peers that are down, or add the content again",
        };
        IpfsError::NotFound(format!(
            "block {cid} {cause}, and no IPFS node has offered a copy within {limit:?}; {next_step}"
        ))
    }

    /// Starts a search if no peer sends a block, or if the block is late and no other block of the
    /// session arrives. A session for members fails instead if no member has the block.
    fn check_sources(&self, cid: &Cid, is_late: bool) -> Result<(), IpfsError> {
        if self.kind == SessionKind::Members {
            return match self.bitswap.state.lock().client.members_lack(cid) {
                true => Err(IpfsError::NotFound(format!("no member has block {cid}"))),
                false => Ok(()),
            };
        }
        let has_sender = self.has_sender(cid);
        let mut search = self.search.lock();
        let is_stalled = is_late && search.last_block.elapsed() >= RETRY_INTERVAL;
        while search.tasks.try_join_next().is_some() {}
        let is_due = (search.last_start)
            .is_none_or(|start| start.elapsed() >= SEARCH_INTERVAL && search.tasks.is_empty());
        if is_due && (is_stalled || !has_sender) {
            self.start_search(&mut search, cid);
        }
        Ok(())
    }

    fn start_search(&self, search: &mut Search, cid: &Cid) {
        let finder = self.bitswap.finder.as_ref();
        let Some(finder) = finder.filter(|_| self.kind != SessionKind::Relay) else {
            search.first_end.get_or_init(Instant::now);
            return;
        };
        let root = self.root.get().filter(|root| *root != cid);
        let found = root.into_iter().chain([cid]).map(|cid| finder.find(cid));
        let added = self.add_providers(stream::select_all(found).boxed());
        let end = search.first_end.clone();
        search.last_start = Some(Instant::now());
        search.tasks.spawn(async move {
            added.await;
            end.get_or_init(Instant::now);
        });
    }

    /// Adds the stranger that has sent the root to the sources. It is the first one that a search has
    /// reached, so a long transfer also searches for others.
    fn use_sender_of_root(&self, root: &Cid) {
        let finder = self.bitswap.finder.as_ref();
        let Some(finder) = finder.filter(|_| self.kind != SessionKind::Members) else {
            return;
        };
        let mut search = self.search.lock();
        match search.first_miss {
            None => {
                let senders = finder.senders(root);
                search.first_miss = Some((Instant::now(), senders.is_some()));
                if let Some(senders) = senders {
                    search.tasks.spawn(self.add_providers(senders));
                }
            }
            Some((at, true))
                if search.last_start.is_none() && at.elapsed() >= MORE_PROVIDERS_DELAY =>
            {
                self.start_search(&mut search, root);
            }
            Some(_) => {}
        }
    }

    /// Returns the work of adding found providers to the sources.
    fn add_providers(
        &self,
        mut found: BoxStream<'static, PeerId>,
    ) -> impl Future<Output = ()> + use<> {
        let (bitswap, session, providers) = (self.bitswap.clone(), self.id, self.providers.clone());
        async move {
            while let Some(peer) = found.next().await {
                let mut state = bitswap.state.lock();
                let updates = state.client.provider_found(session, &peer);
                state.queue_updates(updates);
                drop(state);
                providers.send_if_modified(|known| {
                    // The search can report a provider again, for example when it is connected.
                    let is_new = !known.contains(&peer);
                    if is_new {
                        known.truncate(PROVIDERS_MAX - 1);
                        known.insert(0, peer);
                    }
                    is_new
                });
            }
        }
    }

    /// Returns whether a peer has received a request for a wanted block, and has not rejected it.
    fn has_sender(&self, cid: &Cid) -> bool {
        self.bitswap.state.lock().client.has_sender(cid)
    }

    /// Returns whether the sender of a wanted block has sent another one within this time. On a slow
    /// link, the block then waits behind others. Requests over HTTP have their own time limits.
    pub(in super::super) fn is_sender_busy(&self, cid: &Cid, time: Duration) -> bool {
        let last_block = self.bitswap.state.lock().client.last_block_of_sender(cid);
        last_block.is_some_and(|at| at.elapsed() < time)
            || Arc::strong_count(&self.http_requests) > 1
    }

    /// Returns whether blocks wait for an HTTP provider that works, but is slow or limits its rate.
    pub(in super::super) fn is_waiting_for_http(&self) -> bool {
        let providers = self.providers.borrow().clone();
        let mut finder = self.bitswap.finder.iter();
        !self.search.lock().is_lacking
            && Arc::strong_count(&self.http_requests) > 1
            && finder.any(|finder| finder.sends_over_http(&providers, SEARCH_INTERVAL))
    }

    /// Returns whether a connected peer may still send a block that has been wanted for this time.
    pub(in super::super) fn is_offered(&self, cid: &Cid, elapsed: Duration) -> bool {
        let is_refused = self.bitswap.state.lock().client.is_refused(cid);
        !is_refused
            && (elapsed < QUESTION_TIMEOUT || self.has_sender(cid))
            && (elapsed < OFFER_TIMEOUT || self.is_sender_busy(cid, OFFER_TIMEOUT))
    }

    /// Returns whether a peer that has been connected for this time may still offer a wanted block. On a
    /// slow link, its reply waits behind the blocks that it sends.
    pub(in super::super) fn may_offer(&self, cid: &Cid, peer: &PeerId, elapsed: Duration) -> bool {
        let client = &self.bitswap.state.lock().client;
        let is_recent = |at: Instant| at.elapsed() < OFFER_TIMEOUT;
        client.has_open_query(cid, peer)
            && (elapsed < QUESTION_TIMEOUT || client.last_block_of(peer).is_some_and(is_recent))
    }

    /// Returns whether a search has ended, and none of its providers sends a wanted block.
    pub(in super::super) fn has_searched_in_vain(&self, cid: &Cid) -> bool {
        let time = match self.has_sender(cid) {
            true => RESPONSE_TIMES.1,
            false => RESPONSE_TIMES.0,
        };
        let first_end = self.search.lock().first_end.get().copied();
        first_end.is_some_and(|end| end.elapsed() >= time) && !self.is_sender_busy(cid, time)
    }

    /// Returns whether a search has ended, and no node sends any of the wanted blocks.
    pub(in super::super) fn lacks_source(&self) -> bool {
        let first_end = self.search.lock().first_end.get().copied();
        first_end.is_some_and(|end| end.elapsed() >= RESPONSE_TIMES.0)
            && Arc::strong_count(&self.http_requests) == 1
            && self.bitswap.state.lock().client.lacks_senders(self.id)
    }

    /// Returns the peer that sent the latest block, unless it is a member.
    pub(in super::super) fn last_stranger(&self) -> Option<PeerId> {
        self.bitswap.state.lock().client.last_stranger(self.id)
    }

    /// Requests a block from the providers that serve HTTP. A received block ends the want, so that
    /// the waiting callers receive it.
    async fn fetch_over_http(&self, cid: &Cid) -> Infallible {
        // Requests over HTTP are not shared, so a relay would repeat those of the node's own fetch.
        let finder = self.bitswap.finder.as_ref();
        let Some(finder) = finder.filter(|_| self.kind != SessionKind::Relay) else {
            return pending().await;
        };
        let mut providers = self.providers.subscribe();
        let mut queried = vec![];
        let mut fetches = FuturesUnordered::new();
        loop {
            let known = providers.borrow_and_update().clone();
            let mut new = known.clone();
            new.retain(|provider| !queried.contains(provider));
            queried = known;
            if !new.is_empty() {
                // Slow providers that were found earlier do not delay the new ones.
                fetches.push(async move {
                    let _running = self.http_requests.clone();
                    if self.has_sender(cid) {
                        sleep(HTTP_DELAY).await;
                    }
                    finder.fetch_over_http(cid, self.kind, &new).await
                });
            }
            tokio::select! {
                biased;
                Some(fetched) = fetches.next() => if let Some(data) = fetched {
                    let _storing = self.http_requests.clone();
                    let block = Block { cid: *cid, data };
                    self.bitswap.receive_blocks(None, vec![block]).await;
                    return pending().await;
                },
                Ok(()) = providers.changed() => {}
                () = sleep(SEARCH_INTERVAL), if fetches.is_empty() => {
                    self.search.lock().is_lacking |= !queried.is_empty();
                    queried.clear();
                }
            }
        }
    }
}

#[async_trait]
impl BlockSource for Session {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        let limit = match self.kind {
            SessionKind::Members => MEMBER_BLOCK_TIMEOUT,
            _ => BLOCK_TIMEOUT,
        };
        let fetched = timeout(limit, self.fetch(cid)).await;
        fetched.unwrap_or(Err(IpfsError::Stalled(limit)))
    }

    fn check_path(&self, path: &ContentPath) -> Result<(), IpfsError> {
        self.bitswap.denylist.check(&Subject::of_path(path))
    }

    fn set_unrelated(&self) {
        self.read_root.set_unrelated();
    }
}

/// Cancels a want when its waiter is dropped.
struct WantGuard {
    bitswap: Weak<BitswapShared>,
    cid: Cid,
}

impl Drop for WantGuard {
    fn drop(&mut self) {
        if let Some(bitswap) = self.bitswap.upgrade() {
            let mut state = bitswap.state.lock();
            let updates = state.client.waiter_dropped(&self.cid);
            state.queue_updates(updates);
        }
    }
}
