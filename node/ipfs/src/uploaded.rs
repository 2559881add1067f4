//! Compares the DAG of an upload with the blocks that have arrived, and with an earlier DAG, its base.
//!
//! The comparison opens the largest subtree of both DAGs first. A parent is larger than its children, so equal subtrees
//! meet before one of them is opened, wherever they have moved. It reads only the nodes that differ.

use std::{
    collections::{BTreeMap, HashMap, HashSet, btree_map::Entry},
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::{DAG_PB, RAW, dag_pb::DagPbNode, hash::inline_data, links::links, unixfs::leaf_len},
    id::Cid,
    limits::DAG_PENDING_MAX,
};
use tokio::{task::consume_budget, time::Instant};

use crate::{
    IpfsError,
    integrity::{BlockState, StoredBlocks},
};

/// Time after which a walk reads no further nodes of the base. Their blocks then count as new.
const BASE_TIME: Duration = Duration::from_secs(45);
/// Number of pending subtrees from which a comparison opens the smallest ones first.
const FRONTIER_MAX: usize = DAG_PENDING_MAX / 2;
/// Maximum number of blocks of a base that [`BlockSet::of_dag`] finds.
const BASE_BLOCKS_MAX: usize = 3_000_000;
/// Value for a block that is not a leaf.
const INNER: u32 = u32::MAX;

/// Blocks with the sizes of the leaves. Clients cannot choose equal keys, because the hash has a secret seed.
#[derive(Debug, Default)]
pub struct BlockSet {
    seed: RandomState,
    sizes: HashMap<[u8; 8], u32>,
}

impl BlockSet {
    fn key(&self, cid: &Cid) -> [u8; 8] {
        self.seed
            .hash_one((cid.0.codec(), cid.0.hash().code(), cid.0.hash().digest()))
            .to_le_bytes()
    }

    /// Adds a block that matches its hash.
    pub fn insert(&mut self, cid: &Cid, data: &[u8]) {
        let is_leaf = links(cid, data).is_ok_and(|links| links.is_empty());
        let size = u32::try_from(data.len()).ok().filter(|_| is_leaf);
        self.sizes.insert(self.key(cid), size.unwrap_or(INNER));
    }

    pub fn remove(&mut self, cid: &Cid) {
        self.sizes.remove(&self.key(cid));
    }

    #[must_use]
    pub fn contains(&self, cid: &Cid) -> bool {
        self.sizes.contains_key(&self.key(cid))
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.sizes.len()
    }

    /// Returns the blocks to which the stored nodes of a DAG link, without their sizes.
    pub async fn of_dag(store: &dyn StoredBlocks, root: Cid) -> Result<Self, IpfsError> {
        let (mut set, mut pending, started_at) =
            (Self::default(), vec![root.to_bytes()], Instant::now());
        set.sizes.insert(set.key(&root), INNER);
        while let Some(Ok(cid)) = pending.pop().map(|cid| Cid::from_bytes(&cid))
            && set.count() < BASE_BLOCKS_MAX
            && started_at.elapsed() < BASE_TIME
        {
            let mut links = Node::read(store, &cid).await?.unwrap_or_default().links;
            links.retain(|link| {
                set.sizes.insert(set.key(&link.cid), INNER).is_none() && !link.looks_like_leaf
            });
            let stored = store
                .locate(links.iter().map(|link| link.cid).collect())
                .await?;
            let inner = links
                .iter()
                .zip(stored)
                .filter(|(_, stored)| !stored.is_some_and(|block| block.is_leaf));
            pending.extend(
                inner
                    .map(|(link, _)| link.cid.to_bytes())
                    .take(DAG_PENDING_MAX - pending.len()),
            );
        }
        Ok(set)
    }
}

#[derive(Debug, Clone, Copy)]
struct Link {
    cid: Cid,
    size: u64,
    /// Whether the parent describes the block as a leaf. This can be wrong.
    looks_like_leaf: bool,
}

#[derive(Debug, Default)]
struct Node {
    len: u64,
    links: Vec<Link>,
}

impl Node {
    /// Returns `None` unless the store has a whole block, which is raw or dag-pb.
    async fn read(store: &dyn StoredBlocks, cid: &Cid) -> Result<Option<Self>, IpfsError> {
        let state = match inline_data(cid) {
            Some(data) => Some(BlockState::Whole(Bytes::copy_from_slice(data))),
            None => store.read(&[*cid]).await?.pop(),
        };
        let Some(BlockState::Whole(data)) = state else {
            return Ok(None);
        };
        let links = match cid.0.codec() {
            RAW => Some(Vec::new()),
            DAG_PB => DagPbNode::decode(&data).ok().map(|node| {
                let parts = node
                    .unixfs()
                    .map(|file| file.block_sizes)
                    .unwrap_or_default();
                Vec::from_iter(node.links.iter().enumerate().map(|(n, link)| {
                    Link {
                        cid: link.cid,
                        size: link.dag_size,
                        looks_like_leaf: link.cid.0.codec() == RAW
                            || parts
                                .get(n)
                                .is_some_and(|part| leaf_len(*part) == link.dag_size),
                    }
                }))
            }),
            _ => None,
        };
        Ok(links.map(|links| Self {
            len: data.len() as u64,
            links,
        }))
    }

    fn size(&self) -> Option<u64> {
        self.links
            .iter()
            .try_fold(self.len, |sum, link| sum.checked_add(link.size))
    }
}

type SizeAndCid = (u64, Vec<u8>);

/// Unopened subtrees, with the number of their occurrences in the new DAG minus that in the base.
#[derive(Default)]
struct Subtrees {
    counts: BTreeMap<SizeAndCid, (i64, bool)>,
    /// Number of the negative counts.
    of_base: usize,
}

impl Subtrees {
    fn add(&mut self, link: &Link, times: i64) {
        let mut entry = match self.counts.entry((link.size, link.cid.to_bytes())) {
            Entry::Vacant(entry) => entry.insert_entry((0, link.looks_like_leaf)),
            Entry::Occupied(entry) => entry,
        };
        let count = &mut entry.get_mut().0;
        self.of_base -= usize::from(*count < 0);
        *count = count.saturating_add(times);
        self.of_base += usize::from(*count < 0);
        if *count == 0 {
            entry.remove();
        }
    }

    /// Returns whether subtrees can still meet.
    fn is_matching(&self) -> bool {
        self.of_base > 0 && self.counts.len() < FRONTIER_MAX
    }

    fn has_new(&self) -> bool {
        self.counts.len() > self.of_base
    }

    fn pop(&mut self) -> Option<(Link, i64)> {
        let next = if self.is_matching() {
            self.counts.pop_last()
        } else {
            self.counts.pop_first()
        };
        let ((size, cid), (count, looks_like_leaf)) = next?;
        self.of_base -= usize::from(count < 0);
        Some((
            Link {
                cid: Cid::from_bytes(&cid).ok()?,
                size,
                looks_like_leaf,
            },
            count,
        ))
    }
}

/// Returns an upper bound of the bytes of a DAG that its base lacks.
///
/// With `arrived`, each block outside the base must be in this set, and have the size in its link. The inner error is the
/// first other block.
pub async fn added_bytes(
    store: &dyn StoredBlocks,
    (cid, size): (Cid, u64),
    base: Option<Cid>,
    arrived: Option<&BlockSet>,
) -> Result<Result<u64, Cid>, IpfsError> {
    let (mut subtrees, started_at) = (Subtrees::default(), Instant::now());
    subtrees.add(
        &Link {
            cid,
            size,
            looks_like_leaf: false,
        },
        1,
    );
    if let Some(cid) = base
        && let Some(size) = Node::read(store, &cid).await?.and_then(|root| root.size())
    {
        subtrees.add(
            &Link {
                cid,
                size,
                looks_like_leaf: false,
            },
            -1,
        );
    }
    let (mut added, mut opened) = (0_u64, HashSet::new());
    while subtrees.has_new() {
        consume_budget().await;
        let can_match = subtrees.is_matching() && started_at.elapsed() < BASE_TIME;
        let Some((link, count)) = subtrees
            .pop()
            .filter(|_| subtrees.counts.len() <= DAG_PENDING_MAX)
        else {
            return Ok(Err(cid));
        };
        let node = match arrived.filter(|_| count > 0) {
            Some(set) => match inline_data(&link.cid)
                .map(|_| &INNER)
                .or(set.sizes.get(&set.key(&link.cid)))
            {
                // No limit counts inline blocks, and they are too small to need this.
                Some(&INNER)
                    if inline_data(&link.cid).is_none()
                        && !opened.insert((set.key(&link.cid), link.size)) =>
                {
                    None
                }
                Some(&INNER) => match Node::read(store, &link.cid).await? {
                    Some(node) if node.size() == Some(link.size) => Some(node),
                    _ => return Ok(Err(link.cid)),
                },
                Some(len) if u64::from(*len) == link.size => None,
                _ => return Ok(Err(link.cid)),
            },
            None if !can_match || link.looks_like_leaf => None,
            None => match store.locate(vec![link.cid]).await?[..] {
                [Some(block)] if block.is_leaf => None,
                _ => Node::read(store, &link.cid).await?,
            },
        };
        let node = node.unwrap_or(Node {
            len: link.size,
            links: Vec::new(),
        });
        added = added.saturating_add(node.len.saturating_mul(count.try_into().unwrap_or(0)));
        node.links.iter().for_each(|link| subtrees.add(link, count));
    }
    Ok(Ok(added.min(size)))
}
