//! Walks the DAG of a pin and fetches its missing blocks.

use std::{
    future::pending,
    iter::{from_fn, repeat},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    content::{links::links, options::CHUNK_BYTES},
    id::Cid,
    mutation::{Mutation, is_injected},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use super::{
    bitswap::Session,
    difference::Base,
    gc_guard::FetchGuard,
    pin_store::PinDepth,
    store::{BlockStore, StoreError},
    transfer::Supply,
};
use crate::{IpfsError, PinProgress, frontier::Frontier};

/// Maximum number of blocks of one DAG that are fetched concurrently.
const DAG_FETCHES_MAX: usize = 512;
/// Maximum number of these blocks that come through bitswap or from the store. All pins share the
/// wantlist.
const SESSION_FETCHES_MAX: usize = 128;
/// Maximum estimated size of these blocks in bytes.
const DAG_FETCH_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Maximum number of leaves in one lookup of the store.
const LOOKUP_LEAVES_MAX: usize = 256;
/// Time without a block after which a fetch checks whether it still has a source.
const SOURCE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Result of the lookup of a block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Bytes(u64),
    Missing,
    Unknown,
}

/// Walk through the DAG of a pin.
pub(super) struct DagFetch<'a> {
    pub(super) store: &'a BlockStore,
    /// Fetches missing blocks. Without a session, the walk ends at the first missing block.
    pub(super) session: Option<Session>,
    /// Members that are asked before the session, and gateways that are asked with it.
    pub(super) supply: Option<Supply>,
    /// Protects the blocks of the DAG from garbage collection.
    pub(super) guard: &'a FetchGuard,
    /// Time without a new block after which the fetch fails.
    pub(super) stall_timeout: Duration,
    /// Whether the walk hashes the stored leaves, except for recent ones. Otherwise they only have to
    /// exist.
    pub(super) hashes_leaves: bool,
    /// Pin whose parts the walk skips.
    pub(super) base: Option<&'a Base>,
}

impl DagFetch<'_> {
    /// Visits all blocks and returns whether the store contains them. They are then durable.
    ///
    /// # Errors
    /// With a session, fails if a missing block cannot be fetched. A denied block fails the walk at
    /// its end, so that the permitted content still gets another copy.
    pub(super) async fn fetch(
        &self,
        root: Cid,
        depth: PinDepth,
        progress: &mut (dyn FnMut(PinProgress) + Send),
    ) -> Result<bool, IpfsError> {
        // Until then, blocks of an earlier process may be unsynced, or removed although the index has them.
        self.store.wait_until_counted().await?;
        let mut frontier = Frontier::new(root, depth);
        let permits = Semaphore::new(SESSION_FETCHES_MAX);
        let mut fetches = FuturesUnordered::new();
        let mut done = PinProgress::default();
        let mut last_block = Instant::now();
        let mut denied = None;
        loop {
            // Blocks that start together share their lookup and their request.
            let limit = self.concurrent_fetches(done);
            let free = limit.saturating_sub(fetches.len());
            if free >= limit.div_ceil(4) {
                let (cids, places): (_, Vec<_>) = from_fn(|| frontier.pop()).take(free).unzip();
                for ((cid, found), place) in self.find_stored(cids).await.into_iter().zip(places) {
                    let fetch = self.fetch_block(cid, place.has_children(), found, &permits);
                    fetches.push(fetch.map(move |fetched| (fetched, place)));
                }
            }
            let check_at =
                (last_block + self.stall_timeout).min(Instant::now() + SOURCE_CHECK_INTERVAL);
            let (fetched, place) = match timeout_at(check_at, fetches.next()).await {
                Ok(Some(fetched)) => fetched,
                Ok(None) => break,
                Err(_) => {
                    self.check_stall(&mut last_block)?;
                    continue;
                }
            };
            if let Err(error @ IpfsError::Denied { .. }) = fetched {
                denied.get_or_insert(error);
                continue;
            }
            let Some((cid, bytes, children)) = fetched? else {
                return Ok(false);
            };
            self.visit(&cid, bytes, &mut done);
            if !is_injected(Mutation::PinWithoutLinks) {
                let mut others = Vec::new();
                for cids in frontier.unseen(children)?.chunks(LOOKUP_LEAVES_MAX) {
                    others.extend(self.visit_stored_leaves(cids, &mut done).await?);
                }
                frontier.push(place, others);
            }
            last_block = Instant::now();
            self.supply.iter().for_each(Supply::block_received);
            progress(done);
        }
        denied.map_or(Ok(true), Err)
    }

    /// Records whether the fetch has a source. Fails after the timeout, unless the blocks wait for something that works.
    fn check_stall(&self, last_block: &mut Instant) -> Result<(), IpfsError> {
        let (session, supply) = (self.session.as_ref(), self.supply.as_ref());
        let is_waiting = !self.store.is_indexed()
            || session.is_some_and(Session::is_waiting_for_http)
            || supply.is_some_and(Supply::is_waiting);
        if let Some(supply) = supply {
            let lacks_source =
                !is_waiting && !supply.has_requests() && session.is_some_and(Session::lacks_source);
            supply.set_without_source(lacks_source.then_some(*last_block));
        }
        if last_block.elapsed() >= self.stall_timeout {
            if !is_waiting {
                return Err(IpfsError::Stalled(self.stall_timeout));
            }
            *last_block = Instant::now();
        }
        Ok(())
    }

    fn concurrent_fetches(&self, done: PinProgress) -> usize {
        match self.supply {
            Some(_) => concurrent_fetches(done),
            None => concurrent_fetches(done).min(SESSION_FETCHES_MAX),
        }
    }

    /// Protects blocks, and looks them up if missing ones can be fetched.
    async fn find_stored(&self, cids: Vec<Cid>) -> Vec<(Cid, Found)> {
        cids.iter().for_each(|cid| self.guard.protect(cid));
        let mut sizes = Vec::new();
        if self.session.is_some() && !cids.is_empty() {
            // After an error, each block gets its own read.
            sizes = (self.store.block_sizes(cids.clone()).await).unwrap_or_default();
        }
        let found = sizes
            .into_iter()
            .map(|size| size.map_or(Found::Missing, Found::Bytes));
        cids.into_iter()
            .zip(found.chain(repeat(Found::Unknown)))
            .collect()
    }

    fn visit(&self, cid: &Cid, bytes: u64, done: &mut PinProgress) {
        self.guard.visited(cid);
        done.blocks += 1;
        done.bytes = done.bytes.saturating_add(bytes);
    }

    /// Visits the trusted leaves among blocks with one lookup. Returns the other blocks in their
    /// order.
    async fn visit_stored_leaves(
        &self,
        cids: &[Cid],
        done: &mut PinProgress,
    ) -> Result<Vec<Cid>, StoreError> {
        let leaves = cids
            .iter()
            .filter(|cid| !self.hashes_leaves || self.store.is_recent_leaf(cid));
        let leaves: Vec<Cid> = leaves.copied().collect();
        if leaves.is_empty() {
            return Ok(cids.to_vec());
        }
        leaves.iter().for_each(|cid| self.guard.protect(cid));
        let sizes = self.store.locate(leaves.clone()).await?;
        let mut leaves = leaves.iter().zip(sizes).peekable();
        let mut others = Vec::new();
        for cid in cids {
            match leaves.next_if(|(leaf, _)| *leaf == cid) {
                Some((_, Some(block))) if self.hashes_leaves || block.is_leaf => {
                    self.visit(cid, block.len, done)
                }
                _ => others.push(*cid),
            }
        }
        Ok(others)
    }

    /// Returns a block with its size and its links, or `None` if it is missing. Does not read trusted
    /// leaves.
    async fn fetch_block(
        &self,
        cid: Cid,
        follow_links: bool,
        found: Found,
        permits: &Semaphore,
    ) -> Result<Option<(Cid, u64, Vec<Cid>)>, IpfsError> {
        let is_trusted = !(follow_links || self.hashes_leaves) || self.store.is_recent_leaf(&cid);
        let size = match found {
            Found::Bytes(size) if is_trusted => Some(size),
            Found::Unknown if is_trusted => {
                self.store.block_sizes(vec![cid]).await?.pop().flatten()
            }
            _ => None,
        };
        if let Some(size) = size {
            return Ok(Some((cid, size, vec![])));
        }
        let is_missing = found == Found::Missing;
        let supplied = match &self.supply {
            Some(supply) if is_missing => supply.get(&cid).await?,
            _ => None,
        };
        let block = match supplied {
            Some(block) => block,
            None => {
                let _permit = permits.acquire().await;
                match self.read_or_fetch(&cid, is_missing).await? {
                    Some(block) => block,
                    None => return Ok(None),
                }
            }
        };
        let mut children = match follow_links {
            true => links(&cid, &block).map_err(|e| IpfsError::Rejected(format!("{cid}: {e}")))?,
            false => vec![],
        };
        if let Some(base) = self.base {
            base.skip_shared(&cid, &block, &mut children).await;
        }
        Ok(Some((cid, block.len() as u64, children)))
    }

    async fn read_or_fetch(&self, cid: &Cid, is_missing: bool) -> Result<Option<Bytes>, IpfsError> {
        let gateways = async {
            match &self.supply {
                Some(supply) => supply.wait_for_gateways(cid).await,
                None => pending().await,
            }
        };
        let block = match &self.session {
            Some(session) if is_missing => {
                return session.fetch_missing_or(cid, gateways).await.map(Some);
            }
            Some(session) => session.fetch_or(cid, gateways).await?,
            None => match self.store.get(cid).await {
                Ok(Some(block)) => block,
                Ok(None) | Err(StoreError::Corrupt { .. }) => return Ok(None),
                Err(error) => return Err(error.into()),
            },
        };
        self.store.set_hashed(cid, &block);
        Ok(Some(block))
    }
}

/// Returns how many blocks are fetched concurrently, according to the mean size of the blocks so
/// far. At first, the node assumes chunks of the default size.
fn concurrent_fetches(done: PinProgress) -> usize {
    const ASSUMED_BLOCKS: u64 = 8;
    let bytes = done
        .bytes
        .saturating_add(ASSUMED_BLOCKS * CHUNK_BYTES as u64);
    let mean = bytes / done.blocks.saturating_add(ASSUMED_BLOCKS);
    let blocks = DAG_FETCH_BYTES_MAX / mean.max(1);
    usize::try_from(blocks).map_or(DAG_FETCHES_MAX, |n| n.clamp(1, DAG_FETCHES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetch_concurrency_falls_with_block_size() {
        let done = |blocks: u64, each: u64| PinProgress {
            blocks,
            bytes: blocks * each,
        };
        assert_eq!(concurrent_fetches(done(0, 0)), 32);
        assert_eq!(concurrent_fetches(done(1000, CHUNK_BYTES as u64)), 32);
        assert_eq!(concurrent_fetches(done(1000, 10_000)), DAG_FETCHES_MAX);
        assert_eq!(concurrent_fetches(done(1000, 2 * 1024 * 1024)), 4);
        let huge = PinProgress {
            blocks: 1,
            bytes: u64::MAX,
        };
        assert_eq!(concurrent_fetches(huge), 1);
    }
}
