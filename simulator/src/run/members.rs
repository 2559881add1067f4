//! Removes peers from the cluster, and lets them leave.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ipfs_cluster_consensus::RaftStatus;

use super::Run;
use crate::{disk::Crash, invariants::Violation, machines::peer::RunningPeer, world::HostId};

impl Run {
    fn running(&self, peer: HostId) -> Option<&RunningPeer> {
        self.observer.peers().get(peer.checked_sub(1)?)
    }

    /// Returns whether a peer has stopped for good, because it was removed or has left.
    pub(super) fn has_left(&self, peer: HostId) -> bool {
        self.leaving.contains_key(&peer) && self.running(peer).is_some_and(RunningPeer::is_retired)
    }

    /// Returns the peers whose removal has been requested, and that are members in the newest state.
    /// A successful request only starts a removal with a drain.
    pub(super) fn leaving_members(&self) -> Vec<HostId> {
        let state = self.newest_snapshot();
        let members = state.iter().flat_map(|view| &view.members);
        let is_member = |peer: &HostId| {
            let id = self.cluster.id(*peer);
            members
                .clone()
                .any(|member| Some(&member.peer) == id.as_ref())
        };
        self.leaving.keys().copied().filter(is_member).collect()
    }

    /// Returns whether the cluster has accepted the request to remove a peer.
    pub(super) fn is_removal_accepted(&self, peer: HostId) -> bool {
        self.leaving
            .get(&peer)
            .is_some_and(|accepted| accepted.load(Ordering::Relaxed))
    }

    /// Returns whether the cluster would lose its quorum for good without the log of this peer.
    pub(super) fn is_required_voter(&self, peer: HostId) -> bool {
        let status = self.observer.latest_status(&self.active_peers);
        let required = |status: RaftStatus| {
            let votes = |peer: &HostId| {
                self.cluster
                    .id(*peer)
                    .is_some_and(|id| status.voters.contains(&id))
            };
            votes(&peer) && self.active_peers.iter().filter(|peer| votes(peer)).count() <= 2
        };
        status.is_none_or(required)
    }

    /// Starts a client that removes a peer through the other peers.
    pub(super) fn remove_peer(&mut self, peer: HostId, drain: bool) {
        self.watch_quorum();
        self.active_peers.remove(&peer);
        let wiped = self.wiped_peers.contains(&peer);
        if wiped {
            // The peer does not know that it was a member, and would join again.
            self.sim.crash_host(peer, Crash::Kill, false);
            self.restarts.remove(&peer);
            self.quorum.cancel();
        }
        let via: Vec<HostId> = self.active_peers.iter().copied().collect();
        let accepted = Arc::new(AtomicBool::new(false));
        // The copies of a wiped peer are already lost.
        let drain = drain && !wiped;
        self.workload
            .remove_peer(&self.sim, peer, drain, &via, accepted.clone());
        self.leaving.insert(peer, accepted);
        if !drain {
            self.undrained.insert(peer);
        }
    }

    /// Stops a peer cleanly. A client removes a peer that cannot try to leave.
    pub(super) fn shut_down(&mut self, peer: HostId, leaves: bool) {
        let stops = self
            .running(peer)
            .is_some_and(|running| running.shut_down(leaves));
        if leaves && stops {
            self.active_peers.remove(&peer);
            self.leaving.insert(peer, Arc::default());
            self.stopping.insert(peer, self.process_run(peer));
        } else if leaves {
            self.remove_peer(peer, true);
        }
    }

    /// Removes the peers that have stopped after an attempt to leave, as the error of a failed attempt
    /// advises. The request has no effect on a peer that has left.
    pub(super) fn remove_stopped_peers(&mut self) {
        let stopped = self
            .stopping
            .iter()
            .filter(|(peer, run)| self.process_run(**peer) != **run);
        for peer in stopped.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            self.stopping.remove(&peer);
            self.remove_peer(peer, true);
        }
    }

    /// Starts the stopped peers whose removal has not ended. The cluster may need their copies and
    /// their votes. A peer that lost its disk has neither, and would join again.
    pub(super) fn start_leaving_peers(&mut self) -> Result<(), Violation> {
        let members = self.leaving_members();
        let is_needed = |peer: &HostId| {
            (members.contains(peer) || !self.is_removal_accepted(*peer))
                && !self.wiped_peers.contains(peer)
                && !self.restarts.contains_key(peer)
        };
        let peers: Vec<HostId> = self.leaving.keys().copied().filter(is_needed).collect();
        self.start(&peers)
    }
}
