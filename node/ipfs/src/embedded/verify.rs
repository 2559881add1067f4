//! Verifies the blocks of the node, on request and periodically.
//!
//! [`Embedded::verify_blocks`] compares all blocks with their CIDs.
//!
//! Periodic checks verify all blocks, then walk each pin and fetch missing blocks again. A round
//! takes the configured time, regardless of the number of blocks. The first round starts at a random
//! position, so that a peer with frequent restarts still checks all of its blocks over time.
//!
//! [`replace_corrupt_blocks`] fetches the corrupt blocks that any reader finds. If no other node has
//! them, the tracker checks the pins of the cluster.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::ready, stream};
use ipfs_cluster_protocol::id::Cid;
use tokio::{
    sync::broadcast,
    time::{sleep, timeout},
};

use super::{
    Embedded, bitswap::Bitswap, fetch::DagFetch, pin_store::PinDepth, store::BlockStore,
    transfer::Transfers,
};
use crate::{
    IpfsError, IpfsStream,
    integrity::{BlockEvent, BlockState, REPLACE_TIMEOUT, Stored, StoredBlocks},
};

/// Timeout for fetching a missing block.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of corrupt blocks that are fetched concurrently.
const CONCURRENT_REPLACEMENTS: usize = 8;
/// Number of pins that a periodic check walks between two pauses.
const PINS_PER_PAGE: usize = 16;
/// Delay after a failed round.
const CHECK_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Event of [`Embedded::verify_blocks`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VerifyEvent {
    /// Number of further valid blocks.
    Valid(u64),
    /// Corrupt block, which the node moved to the directory `corrupt`.
    Corrupt(Cid),
}

/// Blocks in the store, for walks through pins.
#[derive(Debug)]
pub(super) struct OwnBlocks {
    store: BlockStore,
    bitswap: Bitswap,
    transfers: Transfers,
}

impl OwnBlocks {
    pub(super) fn of(node: &Embedded) -> Self {
        Self {
            store: node.store.clone(),
            bitswap: node.bitswap.clone(),
            transfers: node.transfers.clone(),
        }
    }
}

#[async_trait]
impl StoredBlocks for OwnBlocks {
    async fn read(&self, cids: &[Cid]) -> Result<Vec<BlockState>, IpfsError> {
        Ok(self.store.hash_blocks(cids.to_vec()).await?)
    }

    async fn fetch(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        self.bitswap.storing_session().fetch(cid).await
    }

    async fn locate(&self, cids: Vec<Cid>) -> Result<Vec<Option<Stored>>, IpfsError> {
        Ok(self.store.locate(cids).await?)
    }

    async fn hash_pack(&self, before: u64) -> Result<Option<(u64, u64)>, IpfsError> {
        Ok(self.store.hash_pack(before).await?)
    }

    async fn yield_to_clients(&self, hashed_bytes: usize) {
        self.transfers.yielding().hashed(hashed_bytes).await;
    }

    fn hashes_new_pins(&self) -> bool {
        true
    }

    fn events(&self) -> broadcast::Receiver<BlockEvent> {
        self.store.damage().events()
    }
}

impl Embedded {
    /// Removes a block from the store, as a damaged disk would. For tests of other crates.
    #[doc(hidden)]
    pub fn simulate_loss(&self, cid: &Cid) {
        self.store.simulate_loss(cid);
    }

    /// Compares all blocks with their CIDs. Moves corrupt blocks to the directory `corrupt`.
    pub async fn verify_blocks(&self) -> Result<IpfsStream<VerifyEvent>, IpfsError> {
        let (store, groups) = (self.store.clone(), self.store.groups().await?);
        let verified = stream::iter(groups).then(move |group| {
            let store = store.clone();
            async move { store.verify(group).await }
        });
        let events = verified.map_err(IpfsError::from).map_ok(|counts| {
            let corrupt = counts.corrupt.into_iter().map(VerifyEvent::Corrupt);
            let events = std::iter::once(VerifyEvent::Valid(counts.valid)).chain(corrupt);
            stream::iter(events.map(Ok))
        });
        Ok(events.try_flatten().boxed())
    }

    /// Lists all blocks. The store does not know their codecs, so all CIDs have the codec of raw
    /// blocks.
    pub async fn block_cids(&self) -> Result<IpfsStream<Cid>, IpfsError> {
        let (store, groups) = (self.store.clone(), self.store.groups().await?);
        let lists = stream::iter(groups).then(move |group| {
            let store = store.clone();
            async move { store.list(group).await }
        });
        let lists = lists
            .map_err(IpfsError::from)
            .map_ok(|cids| stream::iter(cids.into_iter().map(Ok)));
        Ok(lists.try_flatten().boxed())
    }

    /// Starts periodic checks. `round` is the time for checking all blocks and pins.
    pub fn start_periodic_checks(self: &Arc<Self>, round: Duration) {
        self.tasks
            .lock()
            .spawn(run_checks(Arc::downgrade(self), round));
    }

    /// Fetches the missing blocks of a pin.
    async fn refetch_missing(&self, root: Cid, depth: PinDepth) -> Result<(), IpfsError> {
        let guard = self.store.gc_guard().begin_fetch(root, depth);
        let fetch = DagFetch {
            store: &self.store,
            supply: None,
            session: Some(self.bitswap.storing_session()),
            guard: &guard,
            stall_timeout: FETCH_TIMEOUT,
            hashes_leaves: false,
            base: None,
        };
        fetch.fetch(root, depth, &mut |_| {}).await.map(drop)
    }

    /// Fetches a corrupt block again.
    async fn replace_corrupt_block(&self, cid: Cid) -> Result<(), Cid> {
        let session = self.bitswap.storing_session();
        let fetched = timeout(REPLACE_TIMEOUT, session.fetch(&cid)).await;
        match fetched.unwrap_or(Err(IpfsError::Stalled(REPLACE_TIMEOUT))) {
            Ok(_) => {
                self.store.damage().remove_corrupt(&cid);
                self.store.damage().report_replaced(cid);
                Ok(())
            }
            Err(error) => {
                tracing::error!(%cid, %error, "failed to replace corrupt block");
                Err(cid)
            }
        }
    }
}

/// Fetches corrupt blocks again, until the node stops. If no other node has a block, requests a check
/// of all pins.
pub(super) async fn replace_corrupt_blocks(node: Weak<Embedded>) {
    loop {
        let Some(damage) = node.upgrade().map(|node| node.store.damage().clone()) else {
            return;
        };
        let corrupt = damage.corrupt_blocks().await;
        let Some(node) = node.upgrade() else { return };
        let replaced = stream::iter(corrupt)
            .map(|cid| node.replace_corrupt_block(cid))
            .buffer_unordered(CONCURRENT_REPLACEMENTS);
        let lost: Vec<Cid> = replaced
            .filter_map(|result| ready(result.err()))
            .collect()
            .await;
        if !lost.is_empty() {
            damage.report();
        }
        // The store must not seem whole before the report.
        lost.iter().for_each(|cid| damage.remove_corrupt(cid));
    }
}

async fn run_checks(node: Weak<Embedded>, round: Duration) {
    let mut skip = rand::random::<u32>();
    loop {
        let checked = check_store(&node, round, skip).await;
        if node.strong_count() == 0 {
            return;
        }
        if let Err(error) = checked {
            tracing::warn!(%error, "failed to check IPFS store");
            sleep(CHECK_RETRY_DELAY).await;
        }
        skip = 0;
    }
}

/// Checks all blocks in the first half of the round, and all pins in the second half.
async fn check_store(node: &Weak<Embedded>, round: Duration, skip: u32) -> Result<(), IpfsError> {
    let stopped = || IpfsError::Unreachable("node has stopped".to_owned());
    let upgrade = || node.upgrade().ok_or_else(stopped);
    let mut groups = upgrade()?.store.groups().await?;
    let steps = u32::try_from(groups.len()).unwrap_or(u32::MAX).max(1);
    groups.drain(..usize::try_from(skip % steps).unwrap_or_default());
    for group in groups {
        sleep(round / 2 / steps).await;
        upgrade()?.store.verify(group).await?;
    }
    let pages = upgrade()?.pins.len().div_ceil(PINS_PER_PAGE);
    let pages = u32::try_from(pages).unwrap_or(u32::MAX).max(1);
    let (mut position, mut is_reported) = (Some(None), false);
    while let Some(after) = position {
        sleep(round / 2 / pages).await;
        let node = upgrade()?;
        let page = node.pins.page(after, PINS_PER_PAGE).await?;
        position = page.next.map(Some);
        for (root, pin) in page.pins {
            if let Err(error) = node.refetch_missing(root, pin.depth()).await {
                tracing::error!(%root, %error, "failed to fetch missing blocks of pin");
                if !is_reported {
                    node.store.damage().report();
                    is_reported = true;
                }
            }
        }
    }
    Ok(())
}
