//! Hashes all blocks of a pin on the disk of an IPFS node, and repairs the bad ones.
//!
//! The walk is the same for all nodes. [`StoredBlocks`] hides how a node reads and replaces a block.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream::FuturesOrdered};
use ipfs_cluster_protocol::{
    content::{hash::verify, links::links},
    id::Cid,
};
use parking_lot::Mutex;
use tokio::{
    sync::broadcast,
    time::{Instant, sleep, timeout},
};

use crate::{
    BlockSource, IpfsError, IpfsNode,
    embedded::PinDepth,
    frontier::{Frontier, Place},
};

/// Timeout for fetching a bad block from other nodes.
pub(crate) const REPLACE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of blocks in one read.
pub(crate) const BATCH_BLOCKS_MAX: usize = 64;
/// Number of concurrent reads of one pin.
const CONCURRENT_READS: usize = 2;
/// Number of lost blocks after which a walk fetches no further ones. Each attempt takes
/// [`REPLACE_TIMEOUT`].
const FAILED_FETCHES_MAX: u64 = 8;
/// Maximum pause after a read.
const REST_MAX: Duration = Duration::from_secs(5);
/// Number of blocks in each generation of [`WholeDags`].
const WHOLE_DAGS_MAX: usize = 32 * 1024;

/// Result of reading a block from the disk of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum BlockState {
    /// The bytes match the hash in the CID.
    Whole(Bytes),
    /// The node does not have the block.
    Missing,
    /// The bytes do not match the hash.
    Corrupt,
    /// The disk returned this error.
    Unreadable(String),
}

impl BlockState {
    /// Compares bytes with the hash in their CID.
    pub(crate) fn of(cid: &Cid, data: Bytes) -> Self {
        match verify(cid, &data) {
            Ok(()) => Self::Whole(data),
            Err(_) => Self::Corrupt,
        }
    }
}

/// Change of a block that a node reports, whichever reader caused it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BlockEvent {
    /// The node found a corrupt block.
    Corrupt(Cid),
    /// The node has a good copy of a corrupt block again.
    Replaced(Cid),
}

/// Blocks on the disk of a node. Denylists do not apply to reads.
#[async_trait]
pub trait StoredBlocks: Send + Sync + fmt::Debug {
    /// Reads and hashes the first blocks of a list, at least one. The node does not use the network.
    async fn read(&self, cids: &[Cid]) -> Result<Vec<BlockState>, IpfsError>;

    /// Fetches a block from other nodes, and stores it. The caller limits the time.
    async fn fetch(&self, cid: &Cid) -> Result<Bytes, IpfsError>;

    /// Removes a corrupt block, unless reading it has removed it.
    async fn discard(&self, _cid: &Cid) -> Result<(), IpfsError> {
        Ok(())
    }

    /// Returns the links of a stored block that only the node can decode.
    async fn foreign_links(&self, cid: &Cid) -> Result<Vec<Cid>, IpfsError> {
        Err(IpfsError::Rejected(format!("failed to decode block {cid}")))
    }

    /// Pauses after a read in the background, if the node serves clients.
    async fn yield_to_clients(&self, _hashed_bytes: usize) {}

    /// Returns whether a new pin hashes all blocks that did not arrive within the last hour, unless it updates another pin.
    fn hashes_new_pins(&self) -> bool {
        false
    }

    /// Returns the corrupt blocks that the node finds and replaces from now on.
    fn events(&self) -> broadcast::Receiver<BlockEvent> {
        broadcast::channel(1).1
    }
}

/// Blocks of a node that cannot tell stored blocks from fetched ones.
#[derive(Debug)]
pub(crate) struct SourceBlocks(pub(crate) Arc<dyn BlockSource>);

#[async_trait]
impl StoredBlocks for SourceBlocks {
    async fn read(&self, cids: &[Cid]) -> Result<Vec<BlockState>, IpfsError> {
        let Some(cid) = cids.first() else {
            return Ok(vec![]);
        };
        Ok(vec![BlockState::of(cid, self.0.get(cid).await?)])
    }

    async fn fetch(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        self.0.get(cid).await
    }
}

/// Reaction to a bad block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Repair {
    /// The walk ends.
    Never,
    /// The node fetches the block from other nodes. Kubo keeps its corrupt blocks instead.
    Fetch,
    /// Like `Fetch`, but Kubo first deletes all corrupt blocks of its repository.
    Replace,
}

/// Result of hashing a pin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PinReport {
    /// Number of bad blocks that are whole again.
    pub repaired: u64,
    /// Number of blocks that are still bad. The blocks below them were not read.
    pub lost: u64,
    /// First of the lost blocks.
    pub lost_block: Option<Cid>,
    /// Description of the first lost block, or else of the first repaired one.
    pub damage: Option<String>,
}

/// Roots of DAGs that were whole a short time ago. Pins that share them need not read them again.
/// The set forgets its older half when it is full.
#[derive(Debug, Default)]
pub struct WholeDags(Mutex<[BTreeSet<Box<[u8]>>; 2]>);

impl WholeDags {
    fn contains(&self, cid: &Cid) -> bool {
        let key = cid.to_bytes();
        self.0.lock().iter().any(|set| set.contains(&key[..]))
    }

    fn extend(&self, cids: Vec<Box<[u8]>>) {
        let mut sets = self.0.lock();
        for cid in cids {
            if sets[0].len() >= WHOLE_DAGS_MAX {
                sets.swap(0, 1);
                sets[0].clear();
            }
            sets[0].insert(cid);
        }
    }
}

/// Walk that hashes the blocks of one pin.
#[derive(Debug)]
#[non_exhaustive]
pub struct PinWalk<'a> {
    node: &'a dyn IpfsNode,
    blocks: Arc<dyn StoredBlocks>,
    root: Cid,
    depth: PinDepth,
    repair: Repair,
    /// Block that was lost in the last walk. While it stays lost, the walk reads nothing else.
    pub suspect: Option<Cid>,
    /// DAGs that the walk skips. It adds those of a whole pin.
    pub whole: Option<&'a WholeDags>,
    /// Counters to which the walk adds the hashed bytes.
    pub counters: Vec<&'a AtomicU64>,
    /// Pause after each read, as a multiple of the time of the read.
    pub rest: u32,
    /// Whether the walk slows down while the node serves clients.
    pub yields: bool,
}

/// Block after its read and its repair.
struct CheckedBlock {
    /// Content, unless the block is lost.
    data: Option<Bytes>,
    damage: Option<String>,
}

impl<'a> PinWalk<'a> {
    /// Creates a walk through the pin of a CID.
    pub fn new(node: &'a dyn IpfsNode, root: Cid, depth: PinDepth, repair: Repair) -> Self {
        Self {
            node,
            blocks: node.stored_blocks(),
            root,
            depth,
            repair,
            suspect: None,
            whole: None,
            counters: Vec::new(),
            rest: 0,
            yields: false,
        }
    }

    /// Hashes the blocks.
    ///
    /// # Errors
    /// Returns [`IpfsError::NotPinned`] if a block is bad and the node has no such pin. Other errors
    /// mean that the state of the pin is unknown.
    pub async fn run(&self) -> Result<PinReport, IpfsError> {
        let mut report = PinReport::default();
        if let Some(cid) = self.suspect {
            for block in self.check(&[cid], self.repair).await? {
                report.add(cid, &block);
            }
            if report.lost > 0 {
                return Ok(report);
            }
        }
        let (mut frontier, mut visited) = (Frontier::new(self.root), Vec::new());
        let mut reads = FuturesOrdered::new();
        loop {
            let repair = match report.lost < FAILED_FETCHES_MAX {
                true => self.repair,
                false => Repair::Never,
            };
            while reads.len() < CONCURRENT_READS
                && let Some(batch) = self.next_batch(&mut frontier)
            {
                reads.push_back(async move { (self.check(&batch, repair).await, batch) });
            }
            let Some((checked, batch)) = reads.next().await else {
                break;
            };
            let checked = checked?;
            let unread = batch.iter().skip(checked.len()).copied();
            frontier.push(Place::FRONT, unread.collect());
            for (cid, block) in batch.into_iter().zip(checked).rev() {
                report.add(cid, &block);
                let Some(data) = block.data else { continue };
                frontier.push_links(Place::FRONT, self.links(&cid, &data).await?)?;
                if self.whole.is_some() && visited.len() < WHOLE_DAGS_MAX {
                    visited.push(cid.to_bytes().into());
                }
            }
            if report.lost > 0 && self.repair == Repair::Never {
                break;
            }
        }
        let is_whole_dag = report.lost == 0 && self.depth == PinDepth::All;
        if let Some(whole) = self.whole.filter(|_| is_whole_dag) {
            whole.extend(visited);
        }
        Ok(report)
    }

    /// Removes the next blocks to read from the frontier.
    fn next_batch(&self, frontier: &mut Frontier) -> Option<Vec<Cid>> {
        let is_new = |cid: &Cid| self.whole.is_none_or(|whole| !whole.contains(cid));
        let next = std::iter::from_fn(|| Some(frontier.pop()?.0)).filter(is_new);
        Some(next.take(BATCH_BLOCKS_MAX).collect::<Vec<_>>()).filter(|batch| !batch.is_empty())
    }

    /// Returns those links of a block that belong to the pin.
    async fn links(&self, cid: &Cid, data: &[u8]) -> Result<Vec<Cid>, IpfsError> {
        if self.depth == PinDepth::Root || (self.depth == PinDepth::Links && *cid != self.root) {
            return Ok(vec![]);
        }
        match links(cid, data) {
            Ok(links) => Ok(links),
            Err(_) => self.blocks.foreign_links(cid).await,
        }
    }

    /// Reads and repairs the first blocks of a list, at least one.
    async fn check(&self, cids: &[Cid], repair: Repair) -> Result<Vec<CheckedBlock>, IpfsError> {
        let started = Instant::now();
        let states = self.blocks.read(cids).await?;
        if self.rest > 0 {
            sleep(started.elapsed().saturating_mul(self.rest).min(REST_MAX)).await;
        }
        if states.is_empty() {
            return Err(IpfsError::rejected("the IPFS node read no block"));
        }
        let is_whole = |state: &BlockState| matches!(state, BlockState::Whole(_));
        // A collection removes the blocks of a pin that ended during the walk.
        if !states.iter().all(is_whole) && self.node.pin_mode(self.root).await?.is_none() {
            return Err(IpfsError::NotPinned);
        }
        let blocks = cids.iter().zip(states);
        let blocks =
            join_all(blocks.map(|(cid, state)| self.repair_block(cid, state, repair))).await;
        let sizes = blocks.iter().filter_map(|block| block.data.as_ref());
        let bytes: usize = sizes.map(Bytes::len).sum();
        for counter in &self.counters {
            counter.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        if self.yields {
            self.blocks.yield_to_clients(bytes).await;
        }
        Ok(blocks)
    }

    async fn repair_block(&self, cid: &Cid, state: BlockState, repair: Repair) -> CheckedBlock {
        // A read error may be temporary, so only a wrong hash justifies a deletion.
        let is_corrupt = state == BlockState::Corrupt;
        let mut damage = match state {
            BlockState::Whole(data) => {
                let (data, damage) = (Some(data), None);
                return CheckedBlock { data, damage };
            }
            BlockState::Missing => format!("block {cid} is missing"),
            BlockState::Corrupt => format!("block {cid} is corrupt"),
            BlockState::Unreadable(error) => format!("block {cid} is unreadable: {error}"),
        };
        let mut data = None;
        if repair == Repair::Replace
            && is_corrupt
            && let Err(error) = self.blocks.discard(cid).await
        {
            damage = format!("{damage}, and {error}");
        } else if repair != Repair::Never {
            match timeout(REPLACE_TIMEOUT, self.blocks.fetch(cid)).await {
                Ok(Ok(fetched)) => data = Some(fetched),
                Ok(Err(error)) => damage = format!("{damage}: {error}"),
                Err(_) => damage = format!("{damage}, and no other node sends it"),
            }
        }
        let damage = Some(damage);
        CheckedBlock { data, damage }
    }
}

impl PinReport {
    fn add(&mut self, cid: Cid, block: &CheckedBlock) {
        let Some(damage) = &block.damage else { return };
        if block.data.is_some() {
            self.repaired += 1;
            self.damage.get_or_insert_with(|| damage.clone());
            return;
        }
        self.lost += 1;
        if self.lost_block.is_none() {
            (self.lost_block, self.damage) = (Some(cid), Some(damage.clone()));
        }
    }
}
