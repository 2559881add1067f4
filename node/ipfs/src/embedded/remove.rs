//! Removes the blocks that a client names.
//!
//! A removal is a garbage collection that sweeps only these blocks. It marks all pins first, so it
//! keeps whatever a collection keeps, except [loose blocks](super::gc_guard).

use std::collections::BTreeSet;

use ipfs_cluster_protocol::{
    content::{Block, hash::inline_data},
    id::Cid,
};

use super::{Embedded, gc_guard::cid_key};
use crate::{GcEvent, IpfsError};

/// Result of removing a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BlockRemoval {
    /// The store no longer contains the block.
    Removed,
    /// The store did not contain the block.
    Missing,
    /// A pin of the node or of the cluster holds the block.
    Pinned,
    /// An upload or a fetch needs the block.
    InUse,
}

impl Embedded {
    /// Stores verified blocks for which the client requests no pin. Garbage collection keeps them like
    /// any upload, but [`Self::remove_blocks`] removes them.
    pub async fn put_loose_blocks(&self, blocks: Vec<Block>) -> Result<(), IpfsError> {
        let guard = self.store.gc_guard().begin_upload();
        guard.protect(blocks.iter().map(|block| &block.cid));
        self.store.put(blocks.clone()).await?;
        self.bitswap.blocks_stored(&blocks);
        guard.complete_loose();
        Ok(())
    }

    /// Removes blocks that no pin and no upload needs. Returns a result for each CID.
    pub async fn remove_blocks(&self, cids: &[Cid]) -> Result<Vec<BlockRemoval>, IpfsError> {
        let _exclusive = self.lock_gc().await?;
        self.store.wait_until_counted().await?;
        let (_run, unfinished) = self.store.gc_guard().begin_removal();
        self.store.read_all_packs().await?;
        // Another peer may still have to fetch a loose block.
        let marks = self.mark_pins(unfinished, true).await?;
        self.store.check_all_read()?;
        let sizes = self.store.block_sizes(cids.to_vec()).await?;
        let known = |(cid, size): (&Cid, Option<u64>)| match cid_key(cid) {
            // Such a CID contains its block.
            _ if inline_data(cid).is_some() => Some(BlockRemoval::Removed),
            Some(key) if marks.contains(&key) => Some(BlockRemoval::Pinned),
            _ => size.is_none().then_some(BlockRemoval::Missing),
        };
        let known: Vec<_> = cids.iter().zip(sizes).map(known).collect();
        let unpinned = cids.iter().zip(&known).filter(|(_, known)| known.is_none());
        let unpinned: Vec<Cid> = unpinned.map(|(cid, _)| *cid).collect();
        let mut removed = BTreeSet::new();
        for event in self.store.remove(&unpinned).await? {
            match event {
                GcEvent::Removed(cid) => removed.insert(cid_key(&cid)),
                GcEvent::Failed(error) => return Err(IpfsError::Rejected(error)),
            };
        }
        let results = cids.iter().zip(known).map(|(cid, known)| match known {
            Some(known) => known,
            None if removed.contains(&cid_key(cid)) => BlockRemoval::Removed,
            None => BlockRemoval::InUse,
        });
        Ok(results.collect())
    }
}
