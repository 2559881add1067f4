//! Checks that the IPFS nodes have all blocks of the pins and of the uploaded files.

use std::collections::BTreeSet;

use ipfs_cluster_protocol::{content::Block, pin::Holders};

use super::{Run, violated};
use crate::{
    history::{RequestKind, Response, WriteId},
    invariants::Violation,
    workload::{Receipt, Shared},
    world::HostId,
};

/// Number of peers that sync an upload before its response, unless the response names fewer or warns.
pub(super) const SYNCED_COPIES: usize = 2;

impl Run {
    /// Stops checking the uploaded files whose last copy is on these peers. Requires a call before
    /// the peers lose data.
    pub(super) fn exclude_last_copies(&mut self, peers: &[HostId]) {
        self.data_lost_at = self.sim.now();
        self.damage.note_loss(peers);
        let uploads = self.workload.uploads(false).into_iter();
        // The sharded files of a round have common parts.
        let shared = (0..self.workload.claim_rounds()).map(|round| Shared::Sharded.numbers(round));
        for files in uploads.map(|file| file..file + 1).chain(shared) {
            let parts: Vec<_> = files
                .clone()
                .map(|file| self.workload.parts(file))
                .collect();
            let is_lost = parts.iter().flat_map(|parts| parts.iter()).any(|part| {
                peers
                    .iter()
                    .any(|peer| self.has_blocks(*peer, &part.blocks))
                    && self
                        .keepers(&part.blocks)
                        .iter()
                        .all(|peer| peers.contains(peer))
            });
            if is_lost {
                self.lost_uploads.extend(files);
            }
        }
    }

    /// Excludes the files that only the peers had which the cluster removed without a drain.
    pub(super) fn exclude_undrained_copies(&mut self) {
        let undrained = self.undrained.iter().copied();
        let removed: Vec<HostId> = undrained
            .filter(|peer| self.is_removal_accepted(*peer))
            .collect();
        if !removed.is_empty() {
            self.undrained.retain(|peer| !removed.contains(peer));
            self.exclude_last_copies(&removed);
        }
    }

    /// Returns the peers that have a whole copy of a pin, and no reason to give it up.
    pub(super) fn keepers(&self, blocks: &[Block]) -> BTreeSet<HostId> {
        let mut pins = self
            .newest_snapshot()
            .into_iter()
            .flat_map(|state| &state.pins);
        let Some(pin) = pins.find(|pin| Some(pin.spec.cid) == blocks.last().map(|root| root.cid))
        else {
            return BTreeSet::new();
        };
        // Further allocations wait for their release.
        let wanted = pin.allocations.iter().take(pin.target_copies as usize);
        let keeps = |peer: &HostId| {
            let id = self.cluster.id(*peer);
            let pins = self.snapshots.get(peer).and_then(|v| v.ipfs_pins.as_ref());
            (pin.spec.holders() == Holders::Everywhere
                || wanted.clone().any(|p| Some(p) == id.as_ref()))
                && pins.is_some_and(|pins| pins.contains(&pin.spec.cid))
                && self.has_blocks(*peer, blocks)
        };
        self.active_peers
            .difference(&self.drained)
            .copied()
            .filter(keeps)
            .collect()
    }

    /// Returns the host with the IPFS node of a peer.
    pub(super) fn node_of(&self, peer: HostId) -> HostId {
        self.kubos.get(&peer).map_or(peer, |kubo| kubo.host)
    }

    pub(super) fn has_blocks(&self, peer: HostId, blocks: &[Block]) -> bool {
        let host = self.sim.host(self.node_of(peer));
        host.is_some_and(|host| host.disk().has_blocks(blocks, self.sim.now()))
    }

    /// Checks that as many peers have synced an upload as its response states.
    pub(super) fn check_receipt(&self, receipt: &Receipt) -> Result<(), Violation> {
        if receipt.from <= self.data_lost_at {
            return Ok(());
        }
        let hosts = self.cluster.hosts_by_peer();
        for part in self.workload.parts(receipt.file).iter() {
            let named = receipt.holders.get(&part.root).into_iter().flatten();
            let named: Vec<HostId> = named.filter_map(|id| hosts.get(id).copied()).collect();
            let required = named.len().min(if receipt.has_warning {
                1
            } else {
                SYNCED_COPIES
            });
            // Another peer may replace a receiver that fails, unless there is only one.
            // Kubo can delete the blocks before its pin, after another holder has fetched them.
            let is_replaceable =
                named.len() > 1 || named.iter().any(|peer| self.kubos.contains_key(peer));
            let may_hold = |peer: &HostId| is_replaceable || named.contains(peer);
            let whole = hosts.values().copied().filter(may_hold);
            let whole: Vec<HostId> = whole
                .filter(|peer| self.has_blocks(*peer, &part.blocks))
                .collect();
            if whole.len() < required {
                let message = format!(
                    "the upload of {} to peers {named:?} is acknowledged with {required} copies, \
                     but only peers {whole:?} have synced its blocks",
                    part.root
                );
                return Err(violated("acknowledged-copies-stored", message));
            }
        }
        Ok(())
    }

    /// Checks that the disks of the members contain each block of the acknowledged uploads. Without
    /// such a block, the cluster cannot recover anymore.
    pub(super) fn check_uploads_stored(&self) -> Result<(), Violation> {
        let mut members = self.leaving_members();
        members.extend(self.active_peers.iter().chain(&self.undrained));
        for file in self.workload.uploads(true).difference(&self.lost_uploads) {
            for part in self.workload.parts(*file).iter() {
                let is_stored =
                    |block: &[Block]| members.iter().any(|peer| self.has_blocks(*peer, block));
                if !part.blocks.chunks(1).all(is_stored) {
                    let message = format!(
                        "no member has all blocks of {}, which belongs to upload {file}",
                        part.root
                    );
                    return Err(violated("acknowledged-content-kept", message));
                }
            }
        }
        Ok(())
    }

    /// Checks that the sizes of the pins on the IPFS nodes differ by less than 5 % of their mean.
    pub(super) fn check_balanced(&self) -> Result<(), Violation> {
        let bytes = self.snapshots_since(0).into_values().map(|view| {
            let stored = view.ipfs_pins.iter().flatten();
            stored
                .flat_map(|cid| self.workload.blocks_of(cid))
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

    /// Returns the files of the workload whose current pin comes from an acknowledged upload. Faults may
    /// destroy their copies, so this requires the origin.
    fn pinned_adds(&self) -> Vec<u64> {
        let history = self.workload.history().lock();
        let state = self
            .newest_snapshot()
            .filter(|_| self.workload.has_content());
        let pins = state.iter().flat_map(|state| &state.pins);
        let lasting = pins.filter(|pin| pin.spec.expire_at.is_none());
        let requests = lasting.filter_map(|pin| history.get(WriteId::of_name(&pin.spec.name)?.0));
        let adds = requests.filter(|request| {
            matches!(request.kind, RequestKind::Add { .. })
                && matches!(request.response, Some((_, Response::Acknowledged { .. })))
        });
        adds.map(|request| request.cid).collect()
    }

    /// Checks that each peer serves all acknowledged files.
    pub(super) fn check_uploads_readable(&self) -> Result<(), Violation> {
        let mut files: BTreeSet<u64> = self.workload.uploads(true);
        files.extend(self.pinned_adds());
        let files = files.difference(&self.lost_uploads).copied().collect();
        let read = self
            .workload
            .read_files(&self.sim, &self.active_peers, &files);
        let read = read.and(self.workload.check_single_reads());
        read.map_err(|message| violated("uploads-readable", message))
    }
}
