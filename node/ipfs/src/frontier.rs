//! Order in which a walk visits the blocks of a DAG.

use std::{cmp::Reverse, collections::BTreeMap};

use ipfs_cluster_protocol::{
    content::{RAW, depth::PinDepth},
    id::Cid,
    limits::DAG_PENDING_MAX,
};

use crate::{IpfsError, SeenBlocks};

/// Range that a block and its descendants have in the depth-first order, and the levels below the block.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Place {
    start: u64,
    len: u64,
    depth: PinDepth,
}

impl Place {
    /// Place of a block whose links do not matter.
    pub(crate) const LEAF: Self = Self {
        start: 0,
        len: 0,
        depth: PinDepth::Root,
    };

    /// Returns whether the links of the block belong to the pin.
    pub(crate) fn has_children(self) -> bool {
        self.depth.below().is_some()
    }
}

/// Children of one block.
struct Siblings {
    /// The next block is the last one.
    cids: Vec<Cid>,
    next: Place,
}

/// Blocks to visit, in depth-first order to keep the list short.
///
/// The order does not depend on which parent arrives first. Holders that walk the same DAG thus want
/// the same blocks at the same time, and one can forward them to the next while they arrive.
pub(crate) struct Frontier {
    /// The key is the end of their places, and the number of their push.
    pending: BTreeMap<(u64, Reverse<u64>), Siblings>,
    len: usize,
    pushes: u64,
    /// Visited inner nodes. The set omits leaves: they are most of a DAG, and a repeated leaf only
    /// costs a lookup.
    seen: SeenBlocks,
}

impl Frontier {
    pub(crate) fn new(root: Cid, depth: PinDepth) -> Self {
        let mut frontier = Self {
            pending: BTreeMap::new(),
            len: 0,
            pushes: 0,
            seen: SeenBlocks::default(),
        };
        frontier.seen.insert(root.to_bytes());
        let (start, len) = (0, u64::MAX);
        frontier.insert(Place { start, len, depth }, vec![root]);
        frontier
    }

    pub(crate) fn pop(&mut self) -> Option<(Cid, Place)> {
        let mut first = self.pending.first_entry()?;
        let siblings = first.get_mut();
        let next = (siblings.cids.pop()?, siblings.next);
        siblings.next.start += siblings.next.len;
        if siblings.cids.is_empty() {
            first.remove();
        }
        self.len -= 1;
        Some(next)
    }

    /// Returns the links that the walk has not met before.
    pub(crate) fn unseen(&mut self, mut links: Vec<Cid>) -> Result<Vec<Cid>, IpfsError> {
        links.retain(|link| link.0.codec() == RAW || self.seen.insert(link.to_bytes()));
        if self.len + links.len() > DAG_PENDING_MAX {
            let text = format!("DAG is too wide: more than {DAG_PENDING_MAX} pending links");
            return Err(IpfsError::Rejected(text));
        }
        Ok(links)
    }

    /// Adds links at the place of their parent, if they belong to the pin.
    pub(crate) fn push(&mut self, parent: Place, links: Vec<Cid>) {
        if let Some(depth) = parent.depth.below() {
            self.insert(Place { depth, ..parent }, links);
        }
    }

    /// Returns a block that the walk has not visited after all.
    pub(crate) fn put_back(&mut self, (cid, place): (Cid, Place)) {
        self.insert(place, vec![cid]);
    }

    fn insert(&mut self, parent: Place, mut cids: Vec<Cid>) {
        let Some(len) = parent.len.checked_div(cids.len() as u64) else {
            return;
        };
        cids.reverse();
        self.len += cids.len();
        self.pushes += 1;
        let key = (parent.start + parent.len, Reverse(self.pushes));
        let next = Place { len, ..parent };
        self.pending.insert(key, Siblings { cids, next });
    }

    /// Adds the [`Self::unseen`] links of a block.
    pub(crate) fn push_links(&mut self, parent: Place, links: Vec<Cid>) -> Result<(), IpfsError> {
        let links = self.unseen(links)?;
        self.push(parent, links);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use ipfs_cluster_tests::stubs::cid;

    use super::*;

    fn rest(frontier: &mut Frontier) -> Vec<Cid> {
        from_fn(|| frontier.pop()).map(|(cid, _)| cid).collect()
    }

    #[test]
    fn order_does_not_depend_on_arrival_of_parents() {
        for arrivals in [[0, 1, 2], [2, 0, 1], [1, 2, 0]] {
            let mut frontier = Frontier::new(cid(0), PinDepth::All);
            let (_, root) = frontier.pop().unwrap();
            frontier.push(root, [1, 2, 3, 4].map(cid).into());
            let parents = [(); 3].map(|()| frontier.pop().unwrap().1);
            for n in arrivals {
                frontier.push(parents[n as usize], vec![cid(10 + 2 * n), cid(11 + 2 * n)]);
            }
            assert_eq!(rest(&mut frontier), [10, 11, 12, 13, 14, 15, 4].map(cid));
        }
    }

    #[test]
    fn deep_dag_stays_depth_first() {
        let mut frontier = Frontier::new(cid(0), PinDepth::All);
        for depth in 1..=200 {
            let (next, place) = frontier.pop().unwrap();
            assert_eq!(next, cid(depth - 1));
            frontier.push(place, vec![cid(depth), cid(1000 + depth)]);
        }
        let siblings = (1001..=1200).rev();
        let expected = [200].into_iter().chain(siblings).map(cid);
        assert_eq!(rest(&mut frontier), Vec::from_iter(expected));
    }
}
