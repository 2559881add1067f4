//! Cache of the leaves that the store has written or hashed recently.

use std::{collections::HashSet, time::Duration};

use ipfs_cluster_protocol::{content::links::links, id::Cid};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::super::gc_guard::{BlockKey, cid_key};

/// Maximum number of blocks in [`LeafCache`].
pub(super) const LEAVES_KNOWN_MAX: usize = 128 * 1024;
/// Time for which a new pin need not hash a leaf again.
const RECENT_AGE_MAX: Duration = Duration::from_secs(3600);

/// Key and codec of a leaf. In another codec, the same bytes can have links, or be invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct LeafKey(BlockKey, u64);

impl LeafKey {
    fn of(cid: &Cid) -> Option<Self> {
        Some(Self(cid_key(cid)?, cid.0.codec()))
    }

    /// Returns the keys of the leaves among blocks.
    pub(super) fn of_blocks<'a>(blocks: impl Iterator<Item = (&'a Cid, &'a [u8])>) -> Vec<Self> {
        let leaves = blocks.filter(|(cid, data)| links(cid, data).is_ok_and(|l| l.is_empty()));
        leaves.filter_map(|(cid, _)| Self::of(cid)).collect()
    }
}

#[derive(Debug, Default)]
struct Generation {
    start: Option<Instant>,
    keys: HashSet<LeafKey>,
}

impl Generation {
    fn is_younger(&self, age: Duration) -> bool {
        self.start.is_some_and(|start| start.elapsed() < age)
    }
}

/// Recent blocks without links.
///
/// The DAG walk that pins a recent upload need not read these blocks again. The cache has two
/// generations and drops the older one when the newer one is full or old.
#[derive(Debug, Default)]
pub(super) struct LeafCache(Mutex<[Generation; 2]>);

impl LeafCache {
    pub(super) fn record(&self, keys: Vec<LeafKey>) {
        let mut known = self.0.lock();
        let mut is_young = known[0].is_younger(RECENT_AGE_MAX / 2);
        for key in keys {
            if !is_young || known[0].keys.len() >= LEAVES_KNOWN_MAX / 2 {
                known.swap(0, 1);
                known[0].keys.clear();
                (known[0].start, is_young) = (Some(Instant::now()), true);
            }
            known[0].keys.insert(key);
        }
    }

    pub(super) fn is_recent(&self, cid: &Cid) -> bool {
        let Some(key) = LeafKey::of(cid) else {
            return false;
        };
        let known = self.0.lock();
        let has_key =
            |known: &Generation| known.keys.contains(&key) && known.is_younger(RECENT_AGE_MAX);
        known.iter().any(has_key)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ipfs_cluster_protocol::content::{
        Block, DAG_JSON, DAG_PB, JSON,
        dag_pb::{DagPbLink, DagPbNode},
        hash::build_cid,
    };

    use super::*;

    fn dag_pb_block(node: &DagPbNode) -> Block {
        let data = Bytes::from(node.encode());
        let cid = build_cid(1, DAG_PB, 0x12, 32, &data).unwrap();
        Block { cid, data }
    }

    /// Returns a different block without links for each number.
    fn leaf(n: u32) -> Block {
        dag_pb_block(&DagPbNode {
            links: vec![],
            data: Some(n.to_be_bytes().to_vec()),
        })
    }

    fn record(leaves: &LeafCache, blocks: &[Block]) {
        let blocks = blocks.iter().map(|block| (&block.cid, &block.data[..]));
        leaves.record(LeafKey::of_blocks(blocks));
    }

    #[tokio::test(start_paused = true)]
    async fn leaf_is_recent_for_an_hour() {
        let (leaves, block) = (LeafCache::default(), leaf(1));
        record(&leaves, std::slice::from_ref(&block));
        assert!(leaves.is_recent(&block.cid));
        tokio::time::advance(RECENT_AGE_MAX).await;
        assert!(!leaves.is_recent(&block.cid));
    }

    #[test]
    fn only_blocks_without_links_are_recorded() {
        let leaves = LeafCache::default();
        let below = leaf(1);
        let node = dag_pb_block(&DagPbNode {
            links: vec![DagPbLink {
                cid: below.cid,
                name: vec![],
                dag_size: 9,
            }],
            data: None,
        });
        record(&leaves, &[below.clone(), node.clone()]);
        assert!(leaves.is_recent(&below.cid) && !leaves.is_recent(&node.cid));
        assert!(!leaves.is_recent(&leaf(2).cid));
    }

    #[test]
    fn leaf_is_unknown_in_another_codec() {
        let (leaves, data) = (LeafCache::default(), br#"[{"/":"bafkqaaa"}]"#);
        let [plain, linked] =
            [JSON, DAG_JSON].map(|codec| build_cid(1, codec, 0x12, 32, data).unwrap());
        leaves.record(LeafKey::of_blocks([(&plain, &data[..])].into_iter()));
        assert!(leaves.is_recent(&plain) && !leaves.is_recent(&linked));
    }

    #[test]
    fn oldest_leaves_are_evicted_at_capacity() {
        let leaves = LeafCache::default();
        let n = u32::try_from(LEAVES_KNOWN_MAX + LEAVES_KNOWN_MAX / 2).unwrap();
        let all: Vec<_> = (0..n).map(leaf).collect();
        record(&leaves, &all);
        let known = all
            .iter()
            .filter(|block| leaves.is_recent(&block.cid))
            .count();
        assert!((LEAVES_KNOWN_MAX / 2..=LEAVES_KNOWN_MAX).contains(&known));
        assert!(leaves.is_recent(&all[n as usize - 1].cid) && !leaves.is_recent(&all[0].cid));
    }
}
