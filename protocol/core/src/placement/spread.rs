//! Selects peers over nested partitions.
//!
//! ```text
//!  allocate_by = [tag:zone, freespace]        P1 has the first copy
//!
//!  tag:zone   a (1 copy)        b (0 copies)      b has the fewest copies,
//!  freespace  P1 9 GB  P2 5 GB  P3 2 GB  P4 7 GB  and P4 the most free space in b
//! ```

use std::{cmp::Reverse, collections::BTreeMap};

use super::{Candidate, Candidates};
use crate::{
    id::{Cid, PeerId},
    stable_hash::StableHasher,
};

/// Order of the partitions with equally many copies, the best first.
type Rank<'a> = (Reverse<i128>, Reverse<i128>, u64, &'a [u8]);

/// Peers with an equal value at one level, and their partitions at the next level.
struct Partition<'a> {
    rank: Rank<'a>,
    /// Weight of the partition and its children.
    total: i128,
    /// Number of peers with a copy.
    replicas: usize,
    /// Number of peers that can store a new copy.
    available_peers: usize,
    /// Whether one of these holds the family of the pin.
    has_family: bool,
    children: Children<'a>,
}

enum Children<'a> {
    Peer(&'a PeerId),
    Partitions(Vec<Partition<'a>>),
}

/// Selects at most `count` available peers in addition to the `holders`.
pub(super) fn choose_peers(
    candidates: &Candidates,
    cid: &Cid,
    holders: &[PeerId],
    is_available: &dyn Fn(&PeerId) -> bool,
    count: usize,
) -> Vec<PeerId> {
    let tree = PartitionTree {
        candidates,
        root: *cid,
        cid: cid.to_bytes(),
        holders,
        is_available,
    };
    let relevant = |c: &&Candidate| holders.contains(&c.peer) || is_available(&c.peer);
    let mut root = tree.partitions_at(candidates.iter().filter(relevant).collect(), 0);
    let mut chosen = Vec::new();
    while chosen.len() < count {
        let Some(peer) = take_best(&mut root) else {
            break;
        };
        chosen.push(peer.clone());
    }
    chosen
}

struct PartitionTree<'a> {
    candidates: &'a Candidates,
    root: Cid,
    cid: Vec<u8>,
    holders: &'a [PeerId],
    is_available: &'a dyn Fn(&PeerId) -> bool,
}

impl<'a> PartitionTree<'a> {
    /// Returns the partitions of some peers at a level of `allocate_by`.
    fn partitions_at(&self, peers: Vec<&'a Candidate>, level: usize) -> Vec<Partition<'a>> {
        if level == self.candidates.allocate_by.len() {
            return peers.into_iter().map(|c| self.leaf(c)).collect();
        }
        // Without a partitionable metric, each peer is a partition.
        let mut groups: BTreeMap<(&str, Option<&PeerId>), Vec<&'a Candidate>> = BTreeMap::new();
        for candidate in peers {
            let metric = candidate.metrics.get(level).and_then(Option::as_ref);
            let value = metric.map_or("", |metric| metric.value.as_str());
            let grouped = metric.is_some_and(|metric| metric.partitionable);
            let single_peer = (!grouped).then_some(&candidate.peer);
            groups
                .entry((value, single_peer))
                .or_default()
                .push(candidate);
        }
        let groups = groups.into_iter();
        groups
            .map(|((value, single_peer), peers)| {
                let name = single_peer.map_or(value.as_bytes(), PeerId::as_bytes);
                self.partition(name, peers, level)
            })
            .collect()
    }

    fn partition(&self, name: &'a [u8], peers: Vec<&'a Candidate>, level: usize) -> Partition<'a> {
        let weights = peers.iter().map(|c| self.candidates.weight(c, level));
        let weight = weights.flatten().max().unwrap_or(i128::MIN / (1 << 32));
        let below = self.partitions_at(peers, level + 1);
        let total = below
            .iter()
            .map(|p| p.total)
            .fold(weight, i128::saturating_add);
        Partition {
            rank: (
                Reverse(weight),
                Reverse(total),
                self.tie_breaker(name),
                name,
            ),
            total,
            replicas: below.iter().map(|p| p.replicas).sum(),
            available_peers: below.iter().map(|p| p.available_peers).sum(),
            has_family: below.iter().any(|p| p.has_family),
            children: Children::Partitions(below),
        }
    }

    fn leaf(&self, candidate: &'a Candidate) -> Partition<'a> {
        let name = candidate.peer.as_bytes();
        Partition {
            rank: (Reverse(0), Reverse(0), self.tie_breaker(name), name),
            total: 0,
            replicas: usize::from(self.holders.contains(&candidate.peer)),
            available_peers: usize::from((self.is_available)(&candidate.peer)),
            has_family: self
                .candidates
                .families
                .added_on(&self.root, &candidate.peer)
                .is_some()
                && (self.is_available)(&candidate.peer),
            children: Children::Peer(&candidate.peer),
        }
    }

    /// Returns a hash that orders equal partitions differently for each CID.
    fn tie_breaker(&self, name: &[u8]) -> u64 {
        let mut hasher = StableHasher::new(0);
        hasher.write(&self.cid);
        hasher.write(name);
        hasher.finish()
    }
}

/// Takes the next peer from the available partition with the fewest copies.
fn take_best<'a>(partitions: &mut [Partition<'a>]) -> Option<&'a PeerId> {
    let open = partitions.iter_mut().filter(|p| p.available_peers > 0);
    let partition = open.min_by_key(|p| (p.replicas, !p.has_family, p.rank))?;
    let peer = match &mut partition.children {
        Children::Peer(peer) => *peer,
        Children::Partitions(below) => take_best(below)?,
    };
    partition.available_peers -= 1;
    partition.replicas += 1;
    Some(peer)
}
