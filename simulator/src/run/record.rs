//! Records what the peers do, for the report of a run.

use ipfs_cluster_protocol::pin::Holders;

use super::Run;
use crate::{
    report::{Activity, Event, PeerSample, Sample},
    world::HostId,
};

impl Run {
    /// Returns the current activity of a peer.
    pub(super) fn activity(&self, peer: HostId) -> Activity {
        let running = peer
            .checked_sub(1)
            .and_then(|at| self.observer.peers().get(at));
        if !self.is_up(peer) {
            return Activity::Stopped;
        }
        let role = running.and_then(|r| r.status(|s| Activity::of_role(s.role, s.recovering)));
        role.unwrap_or(Activity::NotReady)
    }

    /// Adds an event to the recording.
    pub(super) fn record_event(&mut self, text: &str, is_violation: bool) {
        let at = self.sim.now();
        if let Some(recording) = &mut self.recording {
            recording.add_event(Event {
                at,
                text: text.to_owned(),
                is_violation,
            });
        }
    }

    /// Adds a sample to the recording if one is due. Only reads, so a run is the same without a
    /// recording.
    pub(super) fn record_sample(&mut self) {
        let at = self.sim.now();
        if self.recording.as_ref().is_some_and(|r| r.is_due(at)) {
            self.record_peers();
        }
    }

    /// Adds a sample to the recording, if there is one.
    pub(super) fn record_peers(&mut self) {
        if self.recording.is_none() {
            return;
        }
        let peers = 1..=self.observer.peers().len();
        let sample = Sample {
            at: self.sim.now(),
            peers: peers.map(|peer| self.sample(peer)).collect(),
            waiting_pins: self.waiting_pins(),
        };
        if let Some(recording) = &mut self.recording {
            recording.add_sample(sample);
        }
    }

    fn sample(&self, peer: HostId) -> PeerSample {
        let running = peer
            .checked_sub(1)
            .and_then(|at| self.observer.peers().get(at));
        let term = running.and_then(|running| running.status(|status| status.term));
        let mut world = self.sim.world().lock();
        let links = world.network.links();
        let is_cut = |other: &HostId| links.is_cut(peer, *other) || links.is_cut(*other, peer);
        let disconnected = (1..=self.observer.peers().len()).filter(is_cut).collect();
        drop(world);
        PeerSample {
            activity: self.activity(peer),
            term: term.unwrap_or(0),
            has_full_disk: self.sim.host(peer).is_some_and(|h| h.disk().is_full()),
            disconnected,
        }
    }

    /// Returns the number of pins with fewer copies on running peers than wanted, according to the
    /// newest state.
    fn waiting_pins(&self) -> Option<u64> {
        let state = self.newest_snapshot()?;
        let hosts = self.cluster.hosts_by_peer();
        let members = state.members.iter().filter_map(|m| hosts.get(&m.peer));
        let members: Vec<HostId> = members.copied().collect();
        let waits = |pin: &&ipfs_cluster_protocol::pin::Pin| {
            let wanted = match pin.spec.holders() {
                Holders::NoPeer => return false,
                Holders::Everywhere => members.len(),
                Holders::Allocated { min, .. } => {
                    usize::try_from(pin.target_copies.max(min)).unwrap_or(usize::MAX)
                }
            };
            let holds = |peer: &&HostId| {
                let view = self.snapshots.get(peer).filter(|_| self.is_up(**peer));
                let pins = view.and_then(|view| view.ipfs_pins.as_ref());
                pins.is_some_and(|pins| pins.contains(&pin.spec.cid))
            };
            members.iter().filter(holds).count() < wanted.min(members.len())
        };
        Some(state.pins.iter().filter(waits).count() as u64)
    }
}
