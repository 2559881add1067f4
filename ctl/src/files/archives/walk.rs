//! Visits the blocks of pins, each block once.

use std::{collections::BTreeSet, fmt};

use ipfs_cluster_protocol::{
    api::pin::Pin,
    content::{
        car::{BlockKey, block_key},
        depth::PinDepth,
    },
    id::Cid,
    pin::PinType,
};
use tokio::task::coop::consume_budget;

use super::{Archives, NOT_FOUND};

/// Maximum number of blocks that an error names.
const NAMED_BLOCKS_MAX: usize = 3;

/// Block with the levels below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subtree {
    pub cid: Cid,
    pub depth: PinDepth,
}

impl Subtree {
    /// Returns the content of a pin. The shards of a sharded pin together contain its whole DAG.
    pub fn of(pin: &Pin) -> Self {
        let depth = match pin.max_depth {
            _ if pin.pin_type == PinType::Meta => PinDepth::All,
            0 => PinDepth::Root,
            1 => PinDepth::Links,
            _ => PinDepth::All,
        };
        Self {
            cid: pin.cid,
            depth,
        }
    }

    /// Returns whether the blocks below the root belong to the subtree.
    pub fn has_children(&self) -> bool {
        self.depth.below().is_some()
    }

    /// Returns a key. The links of a block depend on its codec.
    fn key(&self) -> BlockKey {
        let depth = self.depth as BlockKey;
        block_key(&self.cid) ^ (BlockKey::from(self.cid.0.codec()) << 16) ^ depth
    }
}

/// Walk in depth-first order.
#[derive(Debug, Default, Clone)]
pub struct Walk {
    /// Binary CIDs need less memory.
    pending: Vec<(Box<[u8]>, PinDepth)>,
    visited: BTreeSet<BlockKey>,
}

/// Blocks that a pin lacks.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Incomplete {
    /// First blocks with the reasons.
    pub named: Vec<(Cid, String)>,
    count: u64,
}

impl fmt::Display for Incomplete {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, (cid, reason)) in self.named.iter().enumerate() {
            let separator = if n == 0 { "" } else { "; " };
            write!(f, "{separator}missing block {cid}: {reason}")?;
        }
        match self.count - self.named.len() as u64 {
            0 => Ok(()),
            more => write!(f, "; and {more} more"),
        }
    }
}

impl Walk {
    pub fn push(&mut self, subtree: Subtree) {
        let cid = subtree.cid.to_bytes().into();
        self.pending.push((cid, subtree.depth));
    }

    pub fn push_children(&mut self, parent: &Subtree, links: &[Cid]) {
        let Some(depth) = parent.depth.below() else {
            return;
        };
        for cid in links.iter().rev() {
            self.push(Subtree { cid: *cid, depth });
        }
    }

    /// Marks a subtree as visited. Returns whether it is new.
    pub fn visit(&mut self, subtree: &Subtree) -> bool {
        self.visited.insert(subtree.key())
    }

    pub(crate) fn has_visited(&self, subtree: &Subtree) -> bool {
        self.visited.contains(&subtree.key())
    }

    /// Returns the next subtree that was not visited yet.
    pub fn pop(&mut self) -> Option<Subtree> {
        loop {
            let (cid, depth) = self.pending.pop()?;
            let subtree = Cid::from_bytes(&cid).map(|cid| Subtree { cid, depth });
            if let Some(subtree) = subtree.ok().filter(|subtree| self.visit(subtree)) {
                return Some(subtree);
            }
        }
    }

    /// Continues below a block of the archives. Returns its size.
    pub fn descend(&mut self, archives: &Archives, subtree: &Subtree) -> Result<u64, String> {
        let size = archives.size(&subtree.cid).ok_or(NOT_FOUND)?;
        if subtree.has_children() {
            self.push_children(subtree, &archives.links(&subtree.cid)?);
        }
        Ok(size)
    }

    /// Checks that archives contain all blocks of a subtree. Returns the size of the blocks that
    /// earlier checks did not visit. Afterwards, only complete subtrees count as visited.
    pub async fn check(&mut self, archives: &Archives, root: Subtree) -> Result<u64, Incomplete> {
        let (mut bytes, mut keys, mut lack) = (0, Vec::new(), Incomplete::default());
        self.push(root);
        while let Some(subtree) = self.pop() {
            keys.push(subtree.key());
            match self.descend(archives, &subtree) {
                Ok(size) => bytes += size,
                Err(reason) => {
                    lack.count += 1;
                    if lack.named.len() < NAMED_BLOCKS_MAX {
                        lack.named.push((subtree.cid, reason));
                    }
                }
            }
            consume_budget().await;
        }
        if lack.count == 0 {
            return Ok(bytes);
        }
        for key in &keys {
            self.visited.remove(key);
        }
        Err(lack)
    }
}
