//! Flips bits in stored blocks, and checks that the cluster does not rely on the damaged copies.
//!
//! A flip must be fair: the cluster must be able to keep the content. So another peer keeps a whole
//! copy. A peer may also trust a hash for an hour, which is longer than a run. So a flip only hits a
//! copy that arrived with an upload, and that the peer has had no reason to hash since.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    id::{Cid, PeerId, PinSeq, Rev},
    pin::{Holders, Pin},
};

use super::{Run, violated};
use crate::{
    history::RequestKind,
    invariants::Violation,
    observe::PeerSnapshot,
    scenario::Fault,
    workload::{Form, Maintenance, Receipt},
    world::{HostId, Micros},
};

/// Copies that can get flipped bits, and those that have them.
#[derive(Debug, Default)]
pub(super) struct Damage {
    /// Pins that have not changed since their upload, by CID.
    fresh: BTreeMap<Cid, FreshPin>,
    /// Last time at which any peer may have hashed its copies.
    hashed_at: Micros,
    /// Start of the current process run of each host.
    started_at: BTreeMap<HostId, Micros>,
    /// Damaged copies by peer and CID of the pin. They may have been repaired since.
    copies: BTreeMap<(HostId, Cid), DamagedCopy>,
    /// Peers whose files of blocks got other content in many places.
    pub(super) corrupt_disks: BTreeSet<HostId>,
}

#[derive(Debug)]
struct FreshPin {
    file: u64,
    /// Start of the upload.
    from: Micros,
    /// Peers that received the blocks.
    receivers: Vec<PeerId>,
    /// First observed revision.
    rev: Option<Rev>,
}

#[derive(Debug)]
struct DamagedCopy {
    file: u64,
    /// Other peers with a whole copy at the time of the damage, which the cluster has not released.
    keepers: BTreeSet<HostId>,
    /// Process run of the peer in which a client requested a check of the copy.
    checked_in: Option<u64>,
}

impl Damage {
    pub(super) fn note_fault(&mut self, fault: &Fault, now: Micros) {
        if matches!(
            fault,
            Fault::Drain { .. }
                | Fault::Balance
                | Fault::RemovePeer { .. }
                | Fault::Shutdown { leave: true, .. }
                | Fault::Recover
                | Fault::Verify
                | Fault::Repin { .. }
                | Fault::UploadAgain
        ) {
            self.hashed_at = now;
        }
    }

    pub(super) fn note_start(&mut self, host: HostId, now: Micros) {
        self.started_at.insert(host, now);
    }

    /// Notes that another fault destroys copies of these peers.
    pub(super) fn note_loss(&mut self, peers: &[HostId]) {
        for copy in self.copies.values_mut() {
            copy.keepers.retain(|peer| !peers.contains(peer));
        }
    }

    /// Returns the files with a damaged copy.
    pub(super) fn files(&self) -> BTreeSet<u64> {
        self.copies.values().map(|copy| copy.file).collect()
    }
}

fn pin_of<'a>(state: &'a PeerSnapshot, root: &Cid) -> Option<&'a Pin> {
    state.pins.iter().find(|pin| pin.spec.cid == *root)
}

impl Run {
    /// Notes the copies of a new upload.
    pub(super) fn note_upload(&mut self, receipt: &Receipt) {
        if self.damage.files().contains(&receipt.file) {
            return;
        }
        for part in self.workload.parts(receipt.file).iter() {
            let pin = FreshPin {
                file: receipt.file,
                from: receipt.from,
                receivers: receipt.holders.get(&part.root).cloned().unwrap_or_default(),
                rev: None,
            };
            self.damage.fresh.insert(part.root, pin);
        }
    }

    /// Notes that a peer fails to fetch these pins, so their holders may hash them.
    pub(super) fn note_failed_fetches(&mut self, seqs: &[PinSeq]) {
        let pins = self
            .newest_snapshot()
            .into_iter()
            .flat_map(|state| &state.pins);
        let failing = pins.filter(|pin| seqs.contains(&pin.seq));
        for root in Vec::from_iter(failing.map(|pin| pin.spec.cid)) {
            self.damage.fresh.remove(&root);
        }
    }

    /// Flips a bit in up to `count` copies of a peer. Returns their number.
    pub(super) fn flip_bits(&mut self, peer: HostId, count: u64) -> usize {
        let Some(state) = self.newest_snapshot().cloned() else {
            return 0;
        };
        let fair = self.damage.fresh.iter().filter_map(|(root, fresh)| {
            let pin =
                pin_of(&state, root).filter(|pin| self.is_unhashed(peer, pin, fresh, &state))?;
            let blocks = self.workload.blocks_of(root);
            let mut keepers = self.keepers(&blocks);
            (keepers.remove(&peer) && !keepers.is_empty())
                .then_some((pin, fresh.file, blocks, keepers))
        });
        let fair: Vec<_> = fair
            .take(usize::try_from(count).unwrap_or(usize::MAX))
            .collect();
        let flipped = fair.len();
        for (pin, file, blocks, keepers) in fair {
            let (root, checked_in) = (pin.spec.cid, None);
            let host = self.sim.host(self.node_of(peer));
            if let (Some(host), Some(block)) = (host, self.fault_rng.pick(&blocks)) {
                host.disk().flip_bit(&block.data);
            }
            self.sim
                .world()
                .note(format_args!("bit flips in {root} on peer {peer}"));
            self.damage.fresh.remove(&root);
            self.damage.copies.insert(
                (peer, root),
                DamagedCopy {
                    file,
                    keepers,
                    checked_in,
                },
            );
        }
        flipped
    }

    /// Returns whether a peer has had no reason to hash its copy of a pin.
    fn is_unhashed(&self, peer: HostId, pin: &Pin, fresh: &FreshPin, state: &PeerSnapshot) -> bool {
        let started_at = self.damage.started_at.get(&peer).copied().unwrap_or(0);
        let is_placed = match pin.spec.holders() {
            // A drain asks for confirmations of these pins as long as it lasts.
            Holders::Everywhere => self.drained.is_empty(),
            _ => {
                let receivers: BTreeSet<&PeerId> = fresh.receivers.iter().collect();
                receivers == pin.allocations.iter().collect()
                    && pin.allocations.len() <= pin.target_copies as usize
            }
        };
        let mut holders = state
            .members
            .iter()
            .filter(|m| fresh.receivers.contains(&m.peer));
        fresh.from > started_at.max(self.damage.hashed_at)
            && fresh.rev == Some(pin.rev)
            && is_placed
            && self
                .cluster
                .id(peer)
                .is_some_and(|id| fresh.receivers.contains(&id))
            && holders.all(|member| member.down_since.is_none() && !member.is_draining())
    }

    /// Follows the newest state, and checks its releases.
    pub(super) fn watch_copies(&mut self) -> Result<(), Violation> {
        let Some(state) = self.newest_snapshot().cloned() else {
            return Ok(());
        };
        if state.state_header.balance_since.is_some() || !self.leaving_members().is_empty() {
            self.damage.hashed_at = self.sim.now();
        }
        for (root, fresh) in &mut self.damage.fresh {
            fresh.rev = fresh.rev.or_else(|| Some(pin_of(&state, root)?.rev));
        }
        let copies: Vec<(HostId, Cid)> = self.damage.copies.keys().copied().collect();
        copies
            .into_iter()
            .try_for_each(|copy| self.check_release(copy, &state))
    }

    /// Checks that a damaged copy did not count when the cluster released a whole one.
    fn check_release(
        &mut self,
        (peer, root): (HostId, Cid),
        state: &PeerSnapshot,
    ) -> Result<(), Violation> {
        let is_whole = self.has_blocks(peer, &self.workload.blocks_of(&root));
        let (Some(pin), Some(copy)) = (
            pin_of(state, &root),
            self.damage.copies.get_mut(&(peer, root)),
        ) else {
            return Ok(());
        };
        // A repaired copy counts, also if its peer releases and collects it before the next snapshot.
        if is_whole {
            copy.keepers.clear();
        }
        let Holders::Allocated { min, .. } = pin.spec.holders() else {
            return Ok(());
        };
        let holds = |host: &HostId| {
            self.cluster
                .id(*host)
                .is_some_and(|id| pin.allocations.contains(&id))
        };
        let is_member = |host: &HostId| {
            let id = self.cluster.id(*host);
            state
                .members
                .iter()
                .any(|member| Some(&member.peer) == id.as_ref())
        };
        let released: Vec<HostId> = copy
            .keepers
            .extract_if(.., |host| !holds(host))
            .filter(is_member)
            .collect();
        if released.is_empty() || !holds(&peer) || pin.allocations.len() > min as usize {
            return Ok(());
        }
        let message = format!(
            "peers {released:?} released {root}, although the copy of peer {peer} is damaged and \
             one of the {min} required"
        );
        Err(violated("release-counts-whole-copies", message))
    }

    /// Returns whether a copy has flipped bits that the peer had no reason to find.
    pub(super) fn may_stay_damaged(&self, peer: HostId, root: Cid) -> bool {
        let copy = self.damage.copies.get(&(peer, root));
        copy.is_some_and(|copy| copy.checked_in != Some(self.process_run(peer)))
    }

    /// Sends a request to the peer of each damaged copy, which must then repair the copy. Returns the
    /// number of copies.
    pub(super) fn check_damaged_copies(&mut self, request: impl Fn(Cid) -> Maintenance) -> usize {
        let copies: Vec<(HostId, Cid)> = self.damage.copies.keys().copied().collect();
        let mut requests = Vec::new();
        for (peer, root) in copies.iter().copied() {
            let process_run = self.process_run(peer);
            let copy = self.damage.copies.entry((peer, root));
            copy.and_modify(|copy| copy.checked_in = Some(process_run));
            requests.push((peer, request(root)));
        }
        requests.dedup();
        for (peer, request) in requests {
            self.workload
                .maintain_peer(&self.sim, peer, request, &[peer]);
        }
        copies.len()
    }

    /// Starts a verification on the peers with corrupt files. If the damage has spared all parts that
    /// a start reads, only their weekly pass would find it.
    pub(super) fn verify_corrupt_disks(&self) {
        for peer in self.damage.corrupt_disks.intersection(&self.active_peers) {
            self.workload
                .maintain_peer(&self.sim, *peer, Maintenance::Verify, &[*peer]);
        }
    }

    /// Uploads the damaged files with one pin again, to the peers with the damage. Returns their
    /// number.
    pub(super) fn upload_damaged_files(&mut self) -> usize {
        let copies = self
            .damage
            .copies
            .iter()
            .map(|((peer, _), copy)| (*peer, copy.file));
        let copies: Vec<_> = copies
            .filter(|(_, file)| Form::of(*file) == Some(Form::File))
            .collect();
        for (peer, file) in &copies {
            let local = self.fault_rng.chance_ppm(500_000);
            self.workload
                .send(&self.sim, *peer, RequestKind::Add { local }, *file);
        }
        copies.len()
    }
}
