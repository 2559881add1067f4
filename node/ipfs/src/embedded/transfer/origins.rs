//! Fetches the blocks of a pin from the gateways among its origins.
//!
//! The node's own fetch and its relays share the requests, so a gateway sends each block once.

use std::{collections::BTreeMap, fmt, future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use ipfs_cluster_protocol::{content::Block, id::Cid};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, sleep_until},
};

use super::{super::GatewaySource, Parts, Transfers, weak_map::WeakMap};
use crate::{
    BlockSource, IpfsError,
    copy::{CONCURRENT_FETCHES, FAILED_BLOCKS_MAX, NEXT_TRY_DELAY},
};

/// Time without a block after which neither a relay nor a stalled pin waits for the gateways.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// Origins of a pin. The node uses their gateways while the value exists.
pub struct PinOrigins {
    addresses: Vec<String>,
    gateways: Option<GatewaySource>,
    /// Each request holds the lock of its block until the block is stored.
    blocks: WeakMap<tokio::sync::Mutex<()>>,
    requests: Semaphore,
    /// Has a clone for each block that waits for a gateway.
    waiting: Arc<()>,
    attempt: Mutex<Attempt>,
}

/// Results since the start of the node's own attempt to fetch the pin.
#[derive(Default)]
struct Attempt {
    last_block: Option<Instant>,
    /// Blocks that no gateway has sent, and whether their next try is due.
    failed_blocks: BTreeMap<Cid, bool>,
    /// Time of the last block from any source, while no source is known for the next one.
    without_source_since: Option<Instant>,
    dial_error: Option<String>,
}

impl fmt::Debug for PinOrigins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PinOrigins").field(&self.addresses).finish()
    }
}

impl Transfers {
    /// Starts an attempt of this node to fetch a pin.
    pub(in super::super) fn use_origins(&self, root: Cid, addresses: &[String]) -> Arc<PinOrigins> {
        let fits = |known: &PinOrigins| known.addresses == addresses;
        let new = || self.parts.new_origins(addresses);
        let origins = self.parts.origins.share(root, fits, new);
        *origins.attempt.lock() = Attempt::default();
        origins
    }

    /// Returns the origins of a pin while they are in use.
    pub(in super::super) fn origins(&self, root: &Cid) -> Option<Arc<PinOrigins>> {
        self.parts.origins.get(root)
    }
}

impl Parts {
    /// Returns the origins for a relay. Those of the node's own fetch may be newer than the request.
    pub(super) fn relayed_origins(&self, root: Cid, addresses: &[String]) -> Arc<PinOrigins> {
        let new = || self.new_origins(addresses);
        self.origins.share(root, PinOrigins::has_gateways, new)
    }

    fn new_origins(&self, addresses: &[String]) -> PinOrigins {
        PinOrigins {
            addresses: addresses.to_vec(),
            gateways: self.gateways.source(addresses),
            blocks: WeakMap::default(),
            requests: Semaphore::new(CONCURRENT_FETCHES),
            waiting: Arc::default(),
            attempt: Mutex::default(),
        }
    }
}

impl PinOrigins {
    /// Returns the latest error of a gateway, or else that of a connection. It names the origin.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        let of_gateway = self.gateways.as_ref().and_then(GatewaySource::last_error);
        of_gateway.or_else(|| self.attempt.lock().dial_error.clone())
    }

    pub(in super::super) fn set_dial_error(&self, error: String) {
        self.attempt.lock().dial_error = Some(error);
    }

    pub(super) fn has_gateways(&self) -> bool {
        self.gateways.is_some()
    }

    /// Waits until no block has arrived for [`IDLE_TIME`] since the call.
    pub(super) async fn wait_until_idle(&self) {
        let mut since = Some(Instant::now());
        while let Some(start) = since {
            sleep_until(start + IDLE_TIME).await;
            since = self.attempt.lock().last_block.filter(|at| *at > start);
        }
    }

    /// Waits until the root of a pin without a worker may be requested. Returns `None` without a gateway.
    pub(in super::super) async fn turn_ahead(&self) -> Option<OwnedSemaphorePermit> {
        self.gateways.as_ref()?.turn_ahead().await
    }

    /// Returns whether blocks wait for a gateway that works, but is slow or limits its rate.
    pub(super) fn is_waiting(&self) -> bool {
        Arc::strong_count(&self.waiting) > 1
            && self.attempt.lock().failed_blocks.is_empty()
            && self
                .gateways
                .as_ref()
                .is_some_and(|gateways| gateways.is_working(IDLE_TIME))
    }

    /// Returns whether a gateway has sent a block in this attempt.
    pub(super) fn has_sent(&self) -> bool {
        self.attempt.lock().last_block.is_some()
    }

    /// See [`IpfsNode::time_without_source`](crate::IpfsNode::time_without_source).
    pub(in super::super) fn time_without_source(&self) -> Option<Duration> {
        Some(self.attempt.lock().without_source_since?.elapsed())
    }

    pub(super) fn set_without_source(&self, since: Option<Instant>) {
        self.attempt.lock().without_source_since = since;
    }

    /// Waits until [`Self::fetch`] may try a block again. Never returns if the gateways lack the block.
    pub(super) async fn wait_for_next_try(&self, cid: &Cid) {
        let was_asked = self.attempt.lock().failed_blocks.contains_key(cid);
        match &self.gateways {
            Some(gateways) if !was_asked || gateways.has_outage() => sleep(NEXT_TRY_DELAY).await,
            _ => pending().await,
        }
        if let Some(is_due) = self.attempt.lock().failed_blocks.get_mut(cid) {
            *is_due = true;
        }
    }

    /// Returns a block after it is durable, or `None` if no gateway sends it.
    pub(super) async fn fetch(&self, parts: &Parts, cid: &Cid) -> Result<Option<Bytes>, IpfsError> {
        let Some(gateways) = &self.gateways else {
            return Ok(None);
        };
        let _waiting = self.waiting.clone();
        let block = self.blocks.share(*cid, |_| true, Default::default);
        let _only = block.lock().await;
        let request = self.requests.acquire().await;
        if let Some(data) = parts.bitswap.latest_block(cid).await {
            return Ok(Some(data));
        }
        let is_hopeless = |failed: &BTreeMap<Cid, bool>| match failed.get(cid) {
            Some(is_due) => !is_due,
            None => failed.len() >= FAILED_BLOCKS_MAX,
        };
        if is_hopeless(&self.attempt.lock().failed_blocks) {
            return Ok(None);
        }
        let Ok(data) = gateways.get(cid).await else {
            self.attempt.lock().failed_blocks.insert(*cid, false);
            return Ok(None);
        };
        {
            let mut attempt = self.attempt.lock();
            attempt.last_block = Some(Instant::now());
            attempt.failed_blocks.remove(cid);
        }
        let bytes = u32::try_from(data.len()).unwrap_or(u32::MAX);
        let _unwritten = parts.unwritten.acquire_many(bytes).await;
        drop(request);
        let block = Block {
            cid: *cid,
            data: data.clone(),
        };
        parts.put(&[block], 0).await?;
        Ok(Some(data))
    }
}
