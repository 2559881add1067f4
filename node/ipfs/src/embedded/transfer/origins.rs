//! Fetches the blocks of a pin from the gateways among its origins.
//!
//! The node's own fetch and its relays share the requests, so a gateway sends each block once.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use ipfs_cluster_protocol::{content::Block, id::Cid};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{super::GatewaySource, Parts, Transfers, weak_map::WeakMap};
use crate::{
    BlockSource, IpfsError,
    copy::{CONCURRENT_FETCHES, FAILED_BLOCKS_MAX},
};

/// Origins of a pin. The node uses their gateways while the value exists.
pub struct PinOrigins {
    addresses: Vec<String>,
    gateways: Option<GatewaySource>,
    /// Each request holds the lock of its block until the block is stored.
    blocks: WeakMap<tokio::sync::Mutex<()>>,
    requests: Semaphore,
    /// Has a clone for each block that waits for a gateway.
    waiting: Arc<()>,
    failed_blocks: AtomicUsize,
    dial_error: Mutex<Option<String>>,
}

impl fmt::Debug for PinOrigins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PinOrigins").field(&self.addresses).finish()
    }
}

impl Transfers {
    /// Starts an attempt of this node to fetch a pin.
    pub(in super::super) fn use_origins(&self, root: Cid, addresses: &[String]) -> Arc<PinOrigins> {
        let origins = self.parts.origins_of(root, addresses);
        origins.failed_blocks.store(0, Ordering::Relaxed);
        origins
    }

    /// Returns the origins of a pin while they are in use.
    pub(in super::super) fn origins(&self, root: &Cid) -> Option<Arc<PinOrigins>> {
        self.parts.origins.get(root)
    }
}

impl Parts {
    pub(super) fn origins_of(&self, root: Cid, addresses: &[String]) -> Arc<PinOrigins> {
        let new = || PinOrigins {
            addresses: addresses.to_vec(),
            gateways: self.gateways.source(addresses),
            blocks: WeakMap::default(),
            requests: Semaphore::new(CONCURRENT_FETCHES),
            waiting: Arc::default(),
            failed_blocks: AtomicUsize::new(0),
            dial_error: Mutex::default(),
        };
        (self.origins).share(root, |known| known.addresses == addresses, new)
    }
}

impl PinOrigins {
    /// Returns the latest error of a gateway, or else that of a connection. It names the origin.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        let of_gateway = self.gateways.as_ref().and_then(GatewaySource::last_error);
        of_gateway.or_else(|| self.dial_error.lock().clone())
    }

    pub(in super::super) fn set_dial_error(&self, error: String) {
        *self.dial_error.lock() = Some(error);
    }

    /// Waits until the root of a pin without a worker may be requested. Returns `None` without a gateway.
    pub(in super::super) async fn turn_ahead(&self) -> Option<OwnedSemaphorePermit> {
        self.gateways.as_ref()?.turn_ahead().await
    }

    /// Returns whether a block waits for a gateway. Such a request has its own time limits.
    pub(super) fn is_waiting(&self) -> bool {
        Arc::strong_count(&self.waiting) > 1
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
        if self.failed_blocks.load(Ordering::Relaxed) >= FAILED_BLOCKS_MAX {
            return Ok(None);
        }
        let Ok(data) = gateways.get(cid).await else {
            self.failed_blocks.fetch_add(1, Ordering::Relaxed);
            return Ok(None);
        };
        let bytes = u32::try_from(data.len()).unwrap_or(u32::MAX);
        let _unwritten = parts.unwritten.acquire_many(bytes).await;
        drop(request);
        let block = Block {
            cid: *cid,
            data: data.clone(),
        };
        parts.put(&[block]).await?;
        Ok(Some(data))
    }
}
