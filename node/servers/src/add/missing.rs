//! Finds the blocks that CAR archives lack, from the links between their blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ipfs_cluster_control::cluster::Cluster;
use ipfs_cluster_protocol::{
    content::{
        Block,
        car::{BlockKey, block_key},
        hash::inline_data,
        links::{LinksError, links},
    },
    id::Cid,
    limits::DAG_SEEN_MAX,
};
use tokio::time::timeout;

/// Maximum time for the search of a block that the archives lack.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of links whose blocks have not arrived yet.
const PENDING_LINKS_MAX: usize = 64 * 1024;

/// Returns whether the IPFS node finds a block, for example on another member.
pub(super) async fn is_available(cluster: &Cluster, cid: Cid) -> bool {
    if cluster.must_not_search() {
        return false;
    }
    let source = cluster.block_source();
    let found = timeout(SEARCH_TIMEOUT, source.get(&cid)).await;
    matches!(found, Ok(Ok(_)))
}

/// Blocks and links of all archives of an import. Archives above the limits count as complete.
#[derive(Debug, Default)]
pub(crate) struct MissingBlocks {
    /// At most [`DAG_SEEN_MAX`].
    blocks: BTreeSet<BlockKey>,
    /// Links by their archive and block.
    pending: BTreeMap<(usize, BlockKey), Cid>,
    is_above_limit: bool,
}

impl MissingBlocks {
    /// Adds a block and its links.
    pub(super) fn add_block(&mut self, archive: usize, block: &Block) -> Result<(), LinksError> {
        self.add_links(archive, block, links(&block.cid, &block.data)?);
        Ok(())
    }

    /// Adds blocks of a single archive. A block with an unknown format has no links.
    pub(crate) fn add_blocks(&mut self, blocks: &[Block]) {
        for block in blocks {
            self.add_links(0, block, links(&block.cid, &block.data).unwrap_or_default());
        }
    }

    /// Returns whether the block is new, and no earlier block of the archive links to it.
    pub(super) fn add_links(&mut self, archive: usize, block: &Block, links: Vec<Cid>) -> bool {
        if self.is_above_limit {
            return false;
        }
        let key = block_key(&block.cid);
        let is_new = self.blocks.insert(key);
        let is_linked = self.pending.remove(&(archive, key)).is_some();
        let links = links.into_iter().filter(|link| !self.has_block(link));
        let links: Vec<_> = links.map(|l| ((archive, block_key(&l)), l)).collect();
        self.pending.extend(links);
        if self.blocks.len() > DAG_SEEN_MAX || self.pending.len() > PENDING_LINKS_MAX {
            *self = Self {
                is_above_limit: true,
                ..Self::default()
            };
        }
        is_new && !is_linked
    }

    pub(super) fn is_above_limit(&self) -> bool {
        self.is_above_limit
    }

    /// Returns whether a block may link to a block that no archive contains.
    pub(crate) fn may_lack_blocks(&self) -> bool {
        let mut links = self.pending.keys();
        self.is_above_limit || links.any(|(_, key)| !self.blocks.contains(key))
    }

    /// Returns whether an archive contains a block.
    pub(super) fn has_block(&self, cid: &Cid) -> bool {
        let is_known = self.is_above_limit || inline_data(cid).is_some();
        is_known || self.blocks.contains(&block_key(cid))
    }

    /// Returns the links of an archive to blocks that no archive contains.
    pub(super) fn missing_links(&self, archive: usize) -> impl Iterator<Item = Cid> {
        let links = self.pending.range((archive, 0)..=(archive, BlockKey::MAX));
        let missing = links.filter(|((_, key), _)| !self.blocks.contains(key));
        missing.map(|(_, cid)| *cid)
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::content::{
        DAG_PB, RAW,
        dag_pb::{DagPbLink, DagPbNode},
        hash::build_cid,
    };

    use super::*;

    fn raw(n: usize) -> Block {
        let data = n.to_be_bytes().to_vec();
        let cid = build_cid(1, RAW, 0x12, 32, &data).unwrap();
        let data = data.into();
        Block { cid, data }
    }

    fn node(links: &[Cid]) -> Block {
        let link = |cid: &Cid| DagPbLink {
            cid: *cid,
            name: Vec::new(),
            dag_size: 1,
        };
        let node = DagPbNode {
            links: links.iter().map(link).collect(),
            data: None,
        };
        let data = node.encode();
        let cid = build_cid(1, DAG_PB, 0x12, 32, &data).unwrap();
        let data = data.into();
        Block { cid, data }
    }

    #[test]
    fn missing_block_is_found_in_its_archive() {
        let (a, b, c) = (raw(1), raw(2), raw(3));
        let (first, second) = (node(&[a.cid, b.cid]), node(&[b.cid, c.cid]));
        let mut missing = MissingBlocks::default();
        assert!(!missing.has_block(&first.cid));
        missing.add_block(0, &first).unwrap();
        missing.add_block(1, &second).unwrap();
        missing.add_block(0, &a).unwrap();
        assert!(missing.has_block(&first.cid) && !missing.has_block(&b.cid));
        assert_eq!(missing.missing_links(0).next(), Some(b.cid));
        assert!(missing.may_lack_blocks());
        // Another archive contains the block.
        missing.add_block(1, &b).unwrap();
        assert_eq!(missing.missing_links(0).next(), None);
        assert_eq!(missing.missing_links(1).next(), Some(c.cid));
        missing.add_block(2, &c).unwrap();
        assert_eq!(missing.missing_links(1).next(), None);
        assert!(!missing.may_lack_blocks());
        let inline = build_cid(1, RAW, 0, 0, b"inline").unwrap();
        missing.add_block(3, &node(&[inline])).unwrap();
        assert_eq!(missing.missing_links(3).next(), None);
    }

    #[test]
    fn archive_above_limit_counts_as_complete() {
        let mut missing = MissingBlocks::default();
        let cids: Vec<Cid> = (0..=PENDING_LINKS_MAX).map(|n| raw(n).cid).collect();
        missing.add_block(0, &node(&cids[1..])).unwrap();
        assert!(missing.missing_links(0).next().is_some());
        missing.add_block(0, &node(&cids[..1])).unwrap();
        missing.add_block(0, &node(&cids[..2])).unwrap();
        assert_eq!(missing.missing_links(0).next(), None);
        assert!(missing.has_block(&cids[0]));
        assert!(missing.pending.is_empty() && missing.blocks.is_empty());
    }
}
