//! Finds the blocks that CAR archives lack, from the links between their blocks.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    content::{
        Block,
        hash::inline_data,
        links::{LinksError, links},
    },
    id::Cid,
    limits::DAG_SEEN_MAX,
};

/// Maximum number of links whose blocks have not arrived yet.
const PENDING_LINKS_MAX: usize = 64 * 1024;

/// First bytes of the digest of a block. Archives may use several CIDs for the same block.
type BlockKey = u128;

fn block_key(cid: &Cid) -> BlockKey {
    let mut key = [0; size_of::<BlockKey>()];
    for (to, from) in key.iter_mut().zip(cid.0.hash().digest()) {
        *to = *from;
    }
    BlockKey::from_be_bytes(key)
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

    fn add_links(&mut self, archive: usize, block: &Block, links: Vec<Cid>) {
        if self.is_above_limit {
            return;
        }
        let key = block_key(&block.cid);
        self.blocks.insert(key);
        self.pending.remove(&(archive, key));
        let links = links.into_iter().filter(|link| !self.has_block(link));
        let links: Vec<_> = links.map(|l| ((archive, block_key(&l)), l)).collect();
        self.pending.extend(links);
        if self.blocks.len() > DAG_SEEN_MAX || self.pending.len() > PENDING_LINKS_MAX {
            *self = Self {
                is_above_limit: true,
                ..Self::default()
            };
        }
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

    /// Returns a link of an archive to a block that no archive contains.
    pub(super) fn missing_link(&self, archive: usize) -> Option<Cid> {
        let links = self.pending.range((archive, 0)..=(archive, BlockKey::MAX));
        let mut missing = links.filter(|((_, key), _)| !self.blocks.contains(key));
        missing.next().map(|(_, cid)| *cid)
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
        assert_eq!(missing.missing_link(0), Some(b.cid));
        assert!(missing.may_lack_blocks());
        // Another archive contains the block.
        missing.add_block(1, &b).unwrap();
        assert_eq!(missing.missing_link(0), None);
        assert_eq!(missing.missing_link(1), Some(c.cid));
        missing.add_block(2, &c).unwrap();
        assert_eq!(missing.missing_link(1), None);
        assert!(!missing.may_lack_blocks());
        let inline = build_cid(1, RAW, 0, 0, b"inline").unwrap();
        missing.add_block(3, &node(&[inline])).unwrap();
        assert_eq!(missing.missing_link(3), None);
    }

    #[test]
    fn archive_above_limit_counts_as_complete() {
        let mut missing = MissingBlocks::default();
        let cids: Vec<Cid> = (0..=PENDING_LINKS_MAX).map(|n| raw(n).cid).collect();
        missing.add_block(0, &node(&cids[1..])).unwrap();
        assert!(missing.missing_link(0).is_some());
        missing.add_block(0, &node(&cids[..1])).unwrap();
        missing.add_block(0, &node(&cids[..2])).unwrap();
        assert_eq!(missing.missing_link(0), None);
        assert!(missing.has_block(&cids[0]));
        assert!(missing.pending.is_empty() && missing.blocks.is_empty());
    }
}
