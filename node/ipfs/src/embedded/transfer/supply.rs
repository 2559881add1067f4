//! Selects the members and gateways that send the blocks of one pin.

use std::{
    collections::BTreeMap,
    fmt,
    future::pending,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::hash::check_supported,
    id::{Cid, PeerId},
};
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::{
    super::{
        PinSources,
        bitswap::{BLOCK_TIMEOUT, Session},
        is_http_address,
    },
    PinOrigins, Transfers,
    link::Link,
    message::RelayedPin,
};
use crate::{BlockSource, IpfsError};

/// Time after which a pin looks up its sources again.
const SOURCES_TIME: Duration = Duration::from_secs(1);
/// Time for which a pin skips a member that has not sent one of its blocks.
const SKIP_TIME: Duration = Duration::from_secs(5);
/// Maximum number of blocks of a pin that a member fetches from a gateway for this node. A slow gateway
/// must leave most of the link to other pins.
const GATEWAY_BLOCKS_MAX: usize = 64;

/// Blocks of one pin from other members.
pub(in super::super) struct Supply {
    transfers: Transfers,
    root: Cid,
    /// Whether another member waits for the blocks.
    is_relay: bool,
    /// `None` if neither this node nor its relays are to use gateways.
    origins: Option<Arc<PinOrigins>>,
    /// Latest sources and their time. Concurrent requests share a lookup.
    sources: tokio::sync::Mutex<Option<(Instant, Arc<Sources>)>>,
    gateway_blocks: Semaphore,
    /// Has a clone for each running request to members or gateways.
    requests: Arc<()>,
    skipped_until: Mutex<BTreeMap<PeerId, Instant>>,
    /// Time of the last block, once there is one. Relays read it.
    last_block: OnceLock<Arc<Mutex<Instant>>>,
}

struct Sources {
    members: PinSources,
    relayed: Arc<RelayedPin>,
}

/// Member to ask, and the pin if the member is to fetch what it lacks.
type Selected<'a> = (&'a PeerId, Arc<Link>, Option<Arc<RelayedPin>>);

/// Blocks of one pin from the store, the members, or bitswap and gateways.
#[derive(Debug)]
struct PinBlocks(Supply, Session);

#[async_trait]
impl BlockSource for PinBlocks {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        let Self(supply, session) = self;
        let sizes = supply.transfers.parts.store.block_sizes(vec![*cid]).await;
        if matches!(sizes.as_deref(), Ok([None]))
            && let Some(data) = supply.get(cid).await?
        {
            return Ok(data);
        }
        let mut fetch = pin!(session.fetch_or(cid, supply.wait_for_gateways(cid)));
        loop {
            match timeout(BLOCK_TIMEOUT, &mut fetch).await {
                Ok(fetched) => return fetched,
                Err(_) if supply.is_waiting() => {}
                Err(_) => return Err(IpfsError::Stalled(BLOCK_TIMEOUT)),
            }
        }
    }
}

impl fmt::Debug for Supply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Supply").field(&self.root).finish()
    }
}

impl Supply {
    pub(in super::super) fn new(transfers: &Transfers, root: Cid) -> Self {
        Self {
            transfers: transfers.clone(),
            root,
            is_relay: false,
            origins: transfers.origins(&root),
            sources: tokio::sync::Mutex::default(),
            gateway_blocks: Semaphore::new(GATEWAY_BLOCKS_MAX),
            requests: Arc::default(),
            skipped_until: Mutex::default(),
            last_block: OnceLock::new(),
        }
    }

    /// Returns a source that asks the members before bitswap.
    pub(in super::super) fn into_source(self) -> Arc<dyn BlockSource> {
        let session = self.transfers.parts.bitswap.session().of_root(self.root);
        Arc::new(PinBlocks(self, session))
    }

    pub(in super::super) fn without_gateways(self) -> Self {
        Self {
            origins: None,
            ..self
        }
    }

    pub(super) fn relayed(self, addresses: &[String]) -> Self {
        let has_gateway = addresses.iter().any(|address| is_http_address(address));
        let origins =
            has_gateway.then(|| self.transfers.parts.relayed_origins(self.root, addresses));
        Self {
            is_relay: true,
            origins,
            ..self
        }
    }

    /// Returns a block after it is durable, or `None` if no member sends it.
    pub(in super::super) async fn get(&self, cid: &Cid) -> Result<Option<Bytes>, IpfsError> {
        check_supported(cid)?;
        self.transfers.parts.denylist.check_cid(cid)?;
        let _running = self.requests.clone();
        let (sources, mut tried) = (self.sources().await, Vec::new());
        let has_gateways = self
            .origins
            .as_deref()
            .is_some_and(PinOrigins::has_gateways);
        let _permit = match has_gateways && sources.members.holders.is_empty() {
            true => self.gateway_blocks.acquire().await.ok(),
            false => None,
        };
        while let Some((peer, link, relayed)) = self.select(cid, &sources, &tried) {
            if let Some(data) = self.transfers.parts.bitswap.latest_block(cid).await {
                return Ok(Some(data));
            }
            if let Some(stored) = link.get(*cid, relayed, self.is_relay).await {
                return Ok(Some(stored?));
            }
            let end = Instant::now() + SKIP_TIME;
            self.skipped_until.lock().insert(peer.clone(), end);
            tried.push(peer);
        }
        Ok(None)
    }

    /// Returns a block after it is durable, or `None` if no gateway sends it. The caller has tried
    /// [`Self::get`].
    pub(in super::super) async fn ask_gateways(
        &self,
        cid: &Cid,
    ) -> Result<Option<Bytes>, IpfsError> {
        let _running = self.requests.clone();
        match &self.origins {
            Some(origins) => Box::pin(origins.fetch(&self.transfers.parts, cid)).await,
            None => Ok(None),
        }
    }

    /// Like [`Self::ask_gateways`], but outlasts outages, and never returns if no gateway sends the block.
    pub(in super::super) async fn wait_for_gateways(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        loop {
            match (self.ask_gateways(cid).await?, &self.origins) {
                (Some(data), _) => return Ok(data),
                (None, Some(origins)) => origins.wait_for_next_try(cid).await,
                (None, None) => pending().await,
            }
        }
    }

    /// Like [`Self::ask_gateways`], for another member. A node behind another one does so only if it
    /// already uses them. When they send no blocks, the member asks them itself, to report their errors.
    pub(super) async fn relay_from_gateways(&self, cid: &Cid) -> Result<bool, IpfsError> {
        let Some(origins) = &self.origins else {
            return Ok(false);
        };
        if !origins.has_sent() && self.fetcher(&self.sources().await.members).is_some() {
            return Ok(false);
        }
        tokio::select! {
            biased;
            fetched = self.ask_gateways(cid) => Ok(fetched?.is_some()),
            () = origins.wait_until_idle() => Ok(false),
        }
    }

    /// Returns whether a block of the pin waits for a gateway that works.
    pub(in super::super) fn is_waiting(&self) -> bool {
        self.origins.as_deref().is_some_and(PinOrigins::is_waiting)
    }

    /// Returns whether a member or a gateway may still send a block.
    pub(in super::super) fn has_requests(&self) -> bool {
        Arc::strong_count(&self.requests) > 1
    }

    /// Records that the node has got a block of the pin, from any source.
    pub(in super::super) fn block_received(&self) {
        let (fetches, now) = (&self.transfers.parts.own_fetches, Instant::now());
        let share = || fetches.share(self.root, |_| true, || Mutex::new(now));
        *self.last_block.get_or_init(share).lock() = now;
        self.set_without_source(None);
    }

    /// Records the time of the last block while no source is known for the next one.
    pub(in super::super) fn set_without_source(&self, since: Option<Instant>) {
        if let Some(origins) = &self.origins {
            origins.set_without_source(since);
        }
    }

    async fn sources(&self) -> Arc<Sources> {
        let mut known = self.sources.lock().await;
        if let Some((_, sources)) = known.as_ref().filter(|(at, _)| at.elapsed() < SOURCES_TIME) {
            return sources.clone();
        }
        let mut members = match self.transfers.membership.members() {
            Some(members) => members.sources(&self.root).await,
            None => PinSources::default(),
        };
        let (root, mut origins) = (self.root, std::mem::take(&mut members.origins));
        origins.retain(|address| self.origins.is_some() || !is_http_address(address));
        let relayed = Arc::new(RelayedPin { root, origins });
        let sources = Arc::new(Sources { members, relayed });
        *known = Some((Instant::now(), sources.clone()));
        sources
    }

    /// Returns the holder with the fewest blocks in flight, or else the first fetcher that works, or else
    /// a follower.
    fn select<'a>(
        &self,
        cid: &Cid,
        sources: &'a Sources,
        tried: &[&PeerId],
    ) -> Option<Selected<'a>> {
        let (members, now) = (&sources.members, Instant::now());
        let skipped = self.skipped_until.lock();
        let usable = |peer| Some((peer, self.transfers.link(peer, members.is_background)?));
        let may_have = |(peer, _): &(&PeerId, _)| {
            !tried.contains(peer) && skipped.get(*peer).is_none_or(|end| *end <= now)
        };
        let holders = members.holders.iter().filter_map(usable).filter(may_have);
        if let Some((peer, link)) = holders.min_by_key(|(_, link)| link.load()) {
            return Some((peer, link, None));
        }
        // A fetcher that lacks a block has already asked those before it.
        if let Some((peer, link)) = self.fetcher(members).filter(may_have) {
            return Some((peer, link, Some(sources.relayed.clone())));
        }
        // The request would delay each small pin, and could save only its root.
        let asks_followers = !self.is_relay && *cid != self.root;
        let followers = members.followers.iter().filter(|_| asks_followers);
        let (peer, link) = followers.filter_map(usable).find(may_have)?;
        Some((peer, link, None))
    }

    /// Returns the nearest holder before this one that can relay blocks.
    fn fetcher<'a>(&self, members: &'a PinSources) -> Option<(&'a PeerId, Arc<Link>)> {
        members.fetchers.iter().find_map(|peer| {
            let link = self.transfers.link(peer, members.is_background)?;
            link.can_relay().then_some((peer, link))
        })
    }
}
