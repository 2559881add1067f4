//! Checks that the IPFS nodes have all blocks of the pins and of the uploaded files.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use ipfs_cluster_protocol::content::Block;

use super::{Run, violated};
use crate::{invariants::Violation, workload, world::HostId};

impl Run {
    /// Stops checking the uploaded files whose last copy is on these peers. Requires a call before
    /// the peers lose data.
    pub(super) fn exclude_last_copies(&mut self, peers: &[HostId]) {
        for file in self.workload.uploads(false) {
            let blocks = workload::blocks(file);
            let others = self.active_peers.iter().filter(|p| !peers.contains(p));
            let is_kept = others.clone().any(|p| self.has_pin(*p, &blocks));
            if !is_kept && peers.iter().any(|p| self.has_blocks(*p, &blocks)) {
                self.lost_uploads.insert(file);
            }
        }
    }

    /// Excludes the files that only the peers had which the cluster removed without a drain.
    pub(super) fn exclude_undrained_copies(&mut self) {
        let is_removed = |peer: &HostId| {
            let removed = self.leaving.get(peer);
            removed.is_some_and(|removed| removed.load(Ordering::Relaxed))
        };
        let removed: Vec<HostId> = self.undrained.iter().copied().filter(is_removed).collect();
        if !removed.is_empty() {
            self.undrained.retain(|peer| !removed.contains(peer));
            self.exclude_last_copies(&removed);
        }
    }

    /// Returns whether the IPFS node of a peer has pinned this content, and all blocks are on its
    /// disk.
    fn has_pin(&self, peer: HostId, blocks: &[Block]) -> bool {
        let pins = self.snapshots.get(&peer).and_then(|v| v.ipfs_pins.as_ref());
        let root = blocks.last().map(|root| root.cid);
        pins.zip(root)
            .is_some_and(|(pins, root)| pins.contains(&root))
            && self.has_blocks(peer, blocks)
    }

    pub(super) fn has_blocks(&self, peer: HostId, blocks: &[Block]) -> bool {
        let host = self.kubos.get(&peer).map_or(peer, |kubo| kubo.host);
        let host = self.sim.host(host);
        host.is_some_and(|host| host.disk().has_blocks(blocks, self.sim.now()))
    }

    /// Checks that the sizes of the pins on the IPFS nodes differ by less than 5 % of their mean.
    pub(super) fn check_balanced(&self) -> Result<(), Violation> {
        let bytes = self.snapshots_since(0).into_values().map(|view| {
            let stored = view.ipfs_pins.iter().flatten();
            let numbers = stored.filter_map(|cid| self.workload.numbers().get(cid));
            numbers
                .flat_map(|n| workload::blocks(*n))
                .map(|block| block.data.len())
                .sum()
        });
        let bytes: Vec<usize> = bytes.collect();
        let range = bytes.iter().max().unwrap_or(&0) - bytes.iter().min().unwrap_or(&0);
        if range * bytes.len() * 20 < bytes.iter().sum() {
            return Ok(());
        }
        Err(violated(
            "peers-balanced",
            format!("the peers store {bytes:?} bytes"),
        ))
    }

    /// Checks that each peer serves all acknowledged files.
    pub(super) fn check_uploads_readable(&self) -> Result<(), Violation> {
        let files: BTreeSet<u64> = self.workload.uploads(true);
        let files = files.difference(&self.lost_uploads).copied().collect();
        let read = self
            .workload
            .read_files(&self.sim, &self.active_peers, &files);
        let read = read.and(self.workload.check_single_reads());
        read.map_err(|message| violated("uploads-readable", message))
    }
}
