//! Marks the blocks that belong to pins.
//!
//! A pin may lack blocks after a damage of the disk. The collection fetches a missing block, because
//! the blocks below it are only known with its links. If this fails, the collection ends without a
//! removal: the blocks below may be the last copies. Blocks without links are not fetched.
//!
//! The cluster's pins that the node has not recorded yet may be incomplete. Uploads and fetches store
//! a DAG in such an order that all blocks of an acknowledged upload are found.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, FuturesUnordered},
};
use ipfs_cluster_protocol::{
    content::{
        DAG_PB, RAW,
        dag_pb::DagPbNode,
        links::{LinksError, links},
        unixfs::leaf_len,
    },
    id::Cid,
    limits::DAG_PENDING_MAX,
    time::Timestamp,
};
use tokio::time::timeout;

use super::super::{
    Embedded, PINS_PER_PAGE,
    bitswap::Session,
    block_filter::BlockFilter,
    gc_guard::{BlockKey, cid_key},
    pin_store::PinDepth,
    store::StoreError,
};
use super::automatic::TrashByAge;
use crate::IpfsError;

/// Maximum number of concurrent reads.
const CONCURRENT_READS: usize = 8;
/// Maximum number of remembered inner nodes. A node takes about 30 bytes.
const INNER_NODES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of remembered blocks without links.
const LEAVES_MAX: usize = 128 * 1024;
/// Timeout for fetching a missing block.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of failures after which a collection fetches no further blocks.
const FAILED_FETCHES_MAX: usize = 16;

/// Whether the node had all blocks of a DAG.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DagState {
    Complete,
    MayBeIncomplete,
}

/// Link to a block.
#[derive(Debug, Clone, Copy)]
struct Link {
    cid: Cid,
    /// Whether the block has no links according to the size in its parent.
    is_file_leaf: bool,
    /// Whether the store has the block, and knows that it has no links.
    is_stored_leaf: bool,
}

/// Last visited blocks, with the codec. One link can point to a block as raw data, and another one to
/// the same block as an inner node.
#[derive(Default)]
struct VisitedBlocks {
    newer: HashSet<(BlockKey, u64)>,
    older: HashSet<(BlockKey, u64)>,
}

impl VisitedBlocks {
    fn contains(&self, block: &(BlockKey, u64)) -> bool {
        self.newer.contains(block) || self.older.contains(block)
    }

    /// Adds a block. Removes the oldest ones if there are more than `max`.
    fn insert(&mut self, block: (BlockKey, u64), max: usize) {
        if self.newer.len() >= max / 2 {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(block);
    }
}

/// Reads the links of blocks.
struct LinkReader<'a> {
    node: &'a Embedded,
    session: Session,
    failed_fetches: AtomicUsize,
}

impl LinkReader<'_> {
    /// Returns the links of a block, or an empty list if the block is missing and has no known ones.
    async fn read(&self, link: Link, state: DagState) -> Result<(Cid, Vec<Link>), String> {
        let cid = link.cid;
        let block = match self.node.store.get(&cid).await {
            Ok(Some(block)) => block,
            Ok(None) if link.is_file_leaf || state == DagState::MayBeIncomplete => {
                return Ok((cid, vec![]));
            }
            Ok(None) | Err(StoreError::Corrupt { .. }) => self.fetch(&cid).await?,
            Err(error) => return Err(error.to_string()),
        };
        match decode_links(&cid, &block) {
            Ok(links) => Ok((
                cid,
                self.find_leaves(links).await.map_err(|e| e.to_string())?,
            )),
            // The node cannot pin blocks below such a block.
            Err(LinksError::Codec(_)) => Ok((cid, vec![])),
            Err(_) if state == DagState::MayBeIncomplete => Ok((cid, vec![])),
            Err(error) => Err(format!("{cid}: {error}")),
        }
    }

    async fn find_leaves(&self, mut links: Vec<Link>) -> Result<Vec<Link>, StoreError> {
        let nodes = Vec::from_iter(links.iter_mut().filter(|link| link.cid.0.codec() == DAG_PB));
        let cids = nodes.iter().map(|link| link.cid).collect();
        let leaves = self.node.store.are_leaves(cids).await?;
        for (link, is_leaf) in nodes.into_iter().zip(leaves) {
            link.is_stored_leaf = is_leaf;
        }
        Ok(links)
    }

    async fn fetch(&self, cid: &Cid) -> Result<Bytes, String> {
        let missing = format!("block {cid} is missing");
        if self.failed_fetches.load(Ordering::Relaxed) >= FAILED_FETCHES_MAX {
            return Err(missing);
        }
        match timeout(FETCH_TIMEOUT, self.session.fetch(cid)).await {
            Ok(Ok(block)) => {
                tracing::warn!(%cid, "fetched missing block of pin");
                Ok(block)
            }
            Ok(Err(_)) | Err(_) => {
                self.failed_fetches.fetch_add(1, Ordering::Relaxed);
                Err(missing)
            }
        }
    }
}

fn decode_links(cid: &Cid, block: &[u8]) -> Result<Vec<Link>, LinksError> {
    if cid.0.codec() != DAG_PB {
        let links = links(cid, block)?.into_iter().map(|cid| Link {
            cid,
            is_file_leaf: false,
            is_stored_leaf: false,
        });
        return Ok(links.collect());
    }
    let node = DagPbNode::decode(block)?;
    // Directories have no sizes.
    let sizes = node.unixfs().map(|data| data.block_sizes);
    let sizes = sizes.ok().filter(|sizes| sizes.len() == node.links.len());
    let links = node.links.iter().enumerate().map(|(n, link)| Link {
        cid: link.cid,
        is_stored_leaf: false,
        is_file_leaf: sizes
            .as_ref()
            .is_some_and(|sizes| leaf_len(sizes[n]) == link.dag_size),
    });
    Ok(links.collect())
}

/// Marked blocks.
#[derive(Default)]
pub(super) struct Marks {
    pub(super) blocks: BlockFilter,
    /// Nodes whose links were followed.
    followed: VisitedBlocks,
    /// Blocks without links that are not raw. A file can contain the same leaf many times.
    leaves: VisitedBlocks,
}

impl Marks {
    /// Marks a block and returns whether its links must be followed.
    fn mark(&mut self, cid: &Cid) -> bool {
        let codec = cid.0.codec();
        let Some(key) = cid_key(cid) else {
            return codec != RAW;
        };
        self.blocks.insert(&key);
        let block = (key, codec);
        codec != RAW && !self.followed.contains(&block) && !self.leaves.contains(&block)
    }

    /// Marks a DAG. Skips parts that earlier pins marked.
    async fn mark_dag(
        &mut self,
        reader: &LinkReader<'_>,
        (root, depth): (Cid, PinDepth),
        state: DagState,
    ) -> Result<(), IpfsError> {
        let first = reader
            .find_leaves(vec![Link {
                cid: root,
                is_file_leaf: false,
                is_stored_leaf: false,
            }])
            .await?;
        let mut pending = Vec::from_iter(first.into_iter().map(|link| (link, depth)));
        let mut reads = FuturesUnordered::new();
        loop {
            while reads.len() < CONCURRENT_READS
                && let Some((link, depth)) = pending.pop()
            {
                if self.mark(&link.cid)
                    && !link.is_stored_leaf
                    && let Some(below) = depth.below()
                {
                    reads.push(async move { (reader.read(link, state).await, below) });
                }
            }
            let Some((read, below)) = reads.next().await else {
                return Ok(());
            };
            let (cid, mut links) = read.map_err(|error| incomplete_pin(&root, &error))?;
            if let Some(key) = cid_key(&cid) {
                let block = (key, cid.0.codec());
                if links.is_empty() {
                    self.leaves.insert(block, LEAVES_MAX);
                } else if depth == PinDepth::All {
                    self.followed.insert(block, INNER_NODES_MAX);
                }
            }
            links.retain(|link| self.mark(&link.cid) && !link.is_stored_leaf);
            if pending.len() + links.len() > DAG_PENDING_MAX {
                let text = format!("DAG of pin {root} is too wide");
                return Err(IpfsError::Rejected(text));
            }
            pending.extend(links.into_iter().map(|link| (link, below)));
        }
    }
}

impl Embedded {
    /// Marks the blocks that belong to pins, to the given unfinished pins, and to pins that the
    /// cluster wants on this node or, with `of_all_peers`, on any node.
    pub(in super::super) async fn mark_pins(
        &self,
        unfinished: Vec<(Cid, PinDepth)>,
        of_all_peers: bool,
    ) -> Result<BlockFilter, IpfsError> {
        let mut marks = Marks::default();
        self.mark_live_pins(&mut marks, unfinished, of_all_peers)
            .await?;
        Ok(marks.blocks)
    }

    fn link_reader(&self) -> LinkReader<'_> {
        LinkReader {
            node: self,
            session: self.bitswap.storing_session(),
            failed_fetches: AtomicUsize::new(0),
        }
    }

    /// Marks the trash, except what may yield and was removed up to `taken`. Returns what can yield next.
    pub(super) async fn mark_trash(
        &self,
        marks: &mut Marks,
        taken: Option<Timestamp>,
    ) -> Result<TrashByAge, IpfsError> {
        let (reader, mut next) = (self.link_reader(), TrashByAge::default());
        let Some(mut trash) = self.wanted.as_ref().map(|wanted| wanted.trash()) else {
            return Ok(next);
        };
        while let Some(pin) = trash.try_next().await? {
            if pin.may_yield && Some(pin.removed_at) <= taken {
                continue;
            }
            let is_unmarked = cid_key(&pin.root).is_some_and(|key| !marks.blocks.contains(&key));
            if pin.may_yield && is_unmarked && self.has_block(pin.root).await? {
                next.add(pin.removed_at, pin.size);
            }
            match marks
                .mark_dag(&reader, (pin.root, pin.depth), DagState::MayBeIncomplete)
                .await
            {
                // No node has completed this DAG, perhaps because it is too wide. Its unvisited parts may belong to others.
                Err(error) if pin.size == 0 => {
                    tracing::warn!(%error, "failed to mark pin in trash");
                    marks.followed = VisitedBlocks::default();
                }
                marked => marked?,
            }
        }
        Ok(next)
    }

    pub(super) async fn mark_live_pins(
        &self,
        marks: &mut Marks,
        unfinished: Vec<(Cid, PinDepth)>,
        of_all_peers: bool,
    ) -> Result<(), IpfsError> {
        // Fails if the peer does not know them, so this comes first.
        let wanted = match &self.wanted {
            Some(wanted) if of_all_peers => wanted.list_all().await?,
            Some(wanted) => wanted.list().await?,
            None => stream::empty().boxed(),
        };
        let reader = self.link_reader();
        // Complete pins come first, because the others skip their parts.
        let mut pins = self.pin_records();
        while let Some((root, pin)) = pins.try_next().await? {
            let pin = (root, pin.depth());
            marks.mark_dag(&reader, pin, DagState::Complete).await?;
        }
        for pin in unfinished {
            let marked = marks.mark_dag(&reader, pin, DagState::MayBeIncomplete);
            marked.await?;
        }
        let mut wanted = wanted.try_chunks(PINS_PER_PAGE);
        while let Some(page) = wanted.try_next().await.map_err(|error| error.1)? {
            let roots = page.iter().map(|(root, _)| *root).collect();
            let recorded = self.pins.get_all(roots).await?;
            for (pin, recorded) in page.into_iter().zip(recorded) {
                if recorded.is_none_or(|recorded| recorded.depth() < pin.1) {
                    let marked = marks.mark_dag(&reader, pin, DagState::MayBeIncomplete);
                    marked.await?;
                }
            }
        }
        Ok(())
    }
}

fn incomplete_pin(root: &Cid, error: &str) -> IpfsError {
    IpfsError::Rejected(format!(
        "garbage collection removed nothing: pin {root} is incomplete: {error}, and blocks below may \
         look like garbage; recover or unpin the pin, then try again"
    ))
}
