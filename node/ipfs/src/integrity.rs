//! Hashes all blocks of a pin on the disk of an IPFS node, and repairs the bad ones.
//!
//! The walk is the same for all nodes. [`StoredBlocks`] hides how a node reads and replaces a block.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
    sync::{
        Arc, OnceLock,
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
    pin::PinSpec,
    time::Timestamp,
};
use parking_lot::Mutex;
use tokio::{
    sync::{MutexGuard, broadcast},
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
/// Maximum number of events that wait for a reader.
pub(crate) const QUEUED_EVENTS_MAX: usize = 256;
/// Number of concurrent reads of one pin.
const CONCURRENT_READS: usize = 2;
/// Number of lost blocks after which a walk fetches no further ones. Each attempt takes
/// [`REPLACE_TIMEOUT`].
const FAILED_FETCHES_MAX: u64 = 8;
/// Maximum pause after a read.
const REST_MAX: Duration = Duration::from_secs(5);
/// Number of blocks in each generation of [`WholeDags`].
const WHOLE_DAGS_MAX: usize = 128 * 1024;
/// Number of links from which a node gets a place beyond the first quarter of these.
const WIDE_NODE_LINKS: usize = 16;
/// Maximum number of leaves that a walk sorts by their places. Each one takes 80 bytes.
const SORTED_LEAVES_MAX: usize = 256 * 1024;

/// Knowledge of a node about a stored block.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stored {
    pub(crate) len: u64,
    /// `false` if that is unknown.
    pub(crate) is_leaf: bool,
    /// Position in the order of the disk.
    pub(crate) place: [u32; 3],
    /// Last time that [`StoredBlocks::hash_pack`] has found the block whole.
    pub(crate) hashed_at: Option<Timestamp>,
}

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
    /// A read found a corrupt block. The node keeps it, and does not know its pins.
    KeptCorrupt(Cid),
    /// A read has waited several seconds for a block, or has given up. Its copy on another node may be corrupt or lost.
    #[doc(hidden)]
    Searched {
        cid: Cid,
        /// First block of the read, or else the block itself.
        root: Cid,
    },
}

/// Root for [`BlockEvent::Searched`]: the first block of a read, unless its blocks are unrelated.
#[derive(Debug, Default)]
pub(crate) struct ReadRoot(OnceLock<Option<Cid>>);

impl ReadRoot {
    pub(crate) fn unrelated() -> Self {
        Self(None.into())
    }

    /// Takes effect only before the first block.
    pub(crate) fn set_unrelated(&self) {
        let _ = self.0.set(None);
    }

    /// Records a requested block, and returns its root.
    pub(crate) fn of(&self, cid: Cid) -> Cid {
        self.0.get_or_init(|| Some(cid)).unwrap_or(cid)
    }
}

/// Blocks on the disk of a node. Denylists do not apply to reads.
#[async_trait]
pub trait StoredBlocks: Send + Sync + fmt::Debug {
    /// Reads and hashes the first blocks of a list, at least one. The node does not use the network.
    async fn read(&self, cids: &[Cid]) -> Result<Vec<BlockState>, IpfsError>;

    /// Fetches a block from other nodes, and stores it. The caller limits the time.
    async fn fetch(&self, cid: &Cid) -> Result<Bytes, IpfsError>;

    /// Looks up blocks without reading them. `None` stands for a missing or an unknown one.
    #[doc(hidden)]
    async fn locate(&self, cids: Vec<Cid>) -> Result<Vec<Option<Stored>>, IpfsError> {
        Ok(vec![None; cids.len()])
    }

    /// Hashes the last file of blocks before a position. Returns its position and its hashed bytes.
    #[doc(hidden)]
    async fn hash_pack(&self, _before: u64) -> Result<Option<(u64, u64)>, IpfsError> {
        Ok(None)
    }

    /// Removes a corrupt block, unless reading it has removed it.
    async fn discard(&self, _cid: &Cid) -> Result<(), IpfsError> {
        Ok(())
    }

    /// Returns the links of a stored block that only the node can decode.
    async fn foreign_links(&self, cid: &Cid) -> Result<Vec<Cid>, IpfsError> {
        Err(IpfsError::Rejected(format!("failed to decode block {cid}")))
    }

    /// Like [`Self::read`] for one block, which may be larger than those that nodes exchange.
    #[doc(hidden)]
    async fn read_large(&self, cid: &Cid) -> Result<Option<BlockState>, IpfsError> {
        Ok(self.read(&[*cid]).await?.pop())
    }

    /// Fails unless the node finds all blocks of a pin on its disk, also those that [`Self::read`] refuses.
    #[doc(hidden)]
    async fn check_complete(&self, spec: &PinSpec) -> Result<(), IpfsError> {
        Err(IpfsError::NotFound(format!("failed to read {}", spec.cid)))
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
    /// First ones of the lost blocks that had wrong bytes.
    #[doc(hidden)]
    pub corrupt_blocks: Vec<Cid>,
    /// First ones of the repaired blocks.
    #[doc(hidden)]
    pub repaired_blocks: Vec<Cid>,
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
    /// Time since which hashed packs count for their leaves. Walks take turns on the lock, and so skip each other's DAGs.
    #[doc(hidden)]
    pub after_packs: Option<(Timestamp, &'a tokio::sync::Mutex<()>)>,
}

type Observer<'a> = dyn Fn(Cid, bool) + Sync + 'a;

/// Turn of a walk, which ends before a repair.
type Turn<'a> = Mutex<Option<MutexGuard<'a, ()>>>;

/// Blocks that a walk has yet to read.
struct Unread {
    frontier: Frontier,
    /// Blocks of the next reads.
    next: VecDeque<(Cid, Place)>,
    /// Leaves with their places on the disk. Binary CIDs need less memory.
    leaves: Vec<([u32; 3], Box<[u8]>)>,
    /// Whether the walk reads the leaves now, beginning at their end.
    is_sorted: bool,
}

/// Block after its read and its repair.
struct CheckedBlock {
    /// Content, unless the block is lost.
    data: Option<Bytes>,
    damage: Option<String>,
    is_corrupt: bool,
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
            after_packs: None,
        }
    }

    /// Hashes the blocks.
    ///
    /// # Errors
    /// Returns [`IpfsError::NotPinned`] if a block is bad and the node has no such pin. Other errors
    /// mean that the state of the pin is unknown.
    pub async fn run(&self) -> Result<PinReport, IpfsError> {
        self.run_with(&|_, _| ()).await
    }

    /// Like [`Self::run`]. Tells at once whether each block that it reads is whole after its repair.
    #[doc(hidden)]
    pub async fn run_with(&self, observe: &Observer<'_>) -> Result<PinReport, IpfsError> {
        let mut report = PinReport::default();
        match self.walk(&mut report, observe).await {
            // An error must not hide the damage before it.
            Err(IpfsError::Rejected(_) | IpfsError::Unreachable(_)) if report.lost > 0 => {
                Ok(report)
            }
            result => result.map(|()| report),
        }
    }

    async fn walk(&self, report: &mut PinReport, observe: &Observer<'_>) -> Result<(), IpfsError> {
        let turn = &Turn::new(match self.after_packs {
            Some((_, turns)) => Some(turns.lock().await),
            None => None,
        });
        if let Some(cid) = self.suspect {
            for block in self.check(&[cid], self.repair, turn, observe).await? {
                report.add(cid, &block);
            }
            if report.lost > 0 {
                return Ok(());
            }
        }
        let mut unread = Unread {
            frontier: Frontier::new(self.root, self.depth),
            next: VecDeque::new(),
            leaves: Vec::new(),
            is_sorted: false,
        };
        let mut visited = Vec::new();
        let mut reads = FuturesOrdered::new();
        loop {
            let repair = match report.lost < FAILED_FETCHES_MAX {
                true => self.repair,
                false => Repair::Never,
            };
            while reads.len() < CONCURRENT_READS
                && let Some(batch) = self.next_batch(&mut unread, reads.is_empty()).await?
            {
                let cids = Vec::from_iter(batch.iter().map(|(cid, _)| *cid));
                reads.push_back(
                    async move { (self.check(&cids, repair, turn, observe).await, batch) },
                );
            }
            let Some((checked, batch)) = reads.next().await else {
                break;
            };
            let checked = checked?;
            batch
                .iter()
                .skip(checked.len())
                .rev()
                .for_each(|rest| unread.next.push_front(*rest));
            for ((cid, place), block) in batch.into_iter().zip(checked).rev() {
                report.add(cid, &block);
                let Some(data) = block.data else { continue };
                let links = if place.has_children() {
                    self.links(&cid, &data).await?
                } else {
                    Vec::new()
                };
                let places = WHOLE_DAGS_MAX / if links.len() < WIDE_NODE_LINKS { 4 } else { 1 };
                unread.frontier.push_links(place, links)?;
                if self.whole.is_some() && visited.len() < places {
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
        Ok(())
    }

    /// Returns the next blocks to read. Leaves come last, in the order of the disk. A running read may find more of them.
    async fn next_batch(
        &self,
        unread: &mut Unread,
        is_idle: bool,
    ) -> Result<Option<Vec<(Cid, Place)>>, IpfsError> {
        let Unread {
            frontier,
            next,
            leaves,
            is_sorted,
        } = unread;
        while next.is_empty() {
            if *is_sorted {
                let last = leaves
                    .drain(leaves.len().saturating_sub(BATCH_BLOCKS_MAX)..)
                    .rev();
                for (_, cid) in last {
                    next.push_back((
                        Cid::from_bytes(&cid).map_err(IpfsError::rejected)?,
                        Place::LEAF,
                    ));
                }
                *is_sorted = !leaves.is_empty();
                continue;
            }
            let is_new =
                |(cid, _): &(Cid, Place)| self.whole.is_none_or(|whole| !whole.contains(cid));
            let batch = Vec::from_iter(
                std::iter::from_fn(|| frontier.pop())
                    .filter(is_new)
                    .take(BATCH_BLOCKS_MAX),
            );
            if batch.is_empty() && (leaves.is_empty() || !is_idle) {
                return Ok(None);
            }
            // After an error, the reads name the bad block.
            let cids = batch.iter().map(|(cid, _)| *cid).collect();
            let stored = self
                .blocks
                .locate(cids)
                .await
                .unwrap_or_else(|_| vec![None; batch.len()]);
            for (&(cid, place), block) in batch.iter().zip(stored) {
                match block.filter(|block| block.is_leaf || !place.has_children()) {
                    Some(leaf)
                        if self
                            .after_packs
                            .is_some_and(|(since, _)| leaf.hashed_at >= Some(since)) => {}
                    Some(leaf) => leaves.push((leaf.place, cid.to_bytes().into())),
                    None => next.push_back((cid, place)),
                }
            }
            if batch.is_empty() || leaves.len() >= SORTED_LEAVES_MAX {
                leaves.sort_unstable_by(|a, b| b.cmp(a));
                leaves.dedup();
                *is_sorted = true;
            }
        }
        Ok(Some(
            next.drain(..next.len().min(BATCH_BLOCKS_MAX)).collect(),
        ))
    }

    async fn links(&self, cid: &Cid, data: &[u8]) -> Result<Vec<Cid>, IpfsError> {
        match links(cid, data) {
            Ok(links) => Ok(links),
            Err(_) => self.blocks.foreign_links(cid).await,
        }
    }

    /// Reads and repairs the first blocks of a list, at least one.
    async fn check(
        &self,
        cids: &[Cid],
        repair: Repair,
        turn: &Turn<'_>,
        observe: &Observer<'_>,
    ) -> Result<Vec<CheckedBlock>, IpfsError> {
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
        turn.lock().take_if(|_| !states.iter().all(is_whole));
        let blocks = cids.iter().zip(states);
        let blocks =
            join_all(blocks.map(|(cid, state)| self.repair_block(cid, state, repair))).await;
        for (cid, block) in cids.iter().zip(&blocks) {
            observe(*cid, block.data.is_some());
        }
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
                return CheckedBlock {
                    data,
                    damage,
                    is_corrupt,
                };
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
                // An upload of the block does not end the search of Kubo.
                Err(_) => match self.blocks.read(&[*cid]).await.as_deref() {
                    Ok([BlockState::Whole(stored)]) => data = Some(stored.clone()),
                    _ => damage = format!("{damage}, and no other node sends it"),
                },
            }
        }
        let damage = Some(damage);
        CheckedBlock {
            data,
            damage,
            is_corrupt,
        }
    }
}

impl PinReport {
    fn add(&mut self, cid: Cid, block: &CheckedBlock) {
        let Some(damage) = &block.damage else { return };
        if block.data.is_some() {
            self.repaired += 1;
            if self.repaired_blocks.len() < BATCH_BLOCKS_MAX {
                self.repaired_blocks.push(cid);
            }
            self.damage.get_or_insert_with(|| damage.clone());
            return;
        }
        self.lost += 1;
        if block.is_corrupt && self.corrupt_blocks.len() < BATCH_BLOCKS_MAX {
            self.corrupt_blocks.push(cid);
        }
        if self.lost_block.is_none() {
            (self.lost_block, self.damage) = (Some(cid), Some(damage.clone()));
        }
    }
}
