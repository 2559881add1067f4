//! Decisions of the leader: placement, expiry, membership and repair.

use std::collections::BTreeSet;

use ipfs_cluster_core::{
    command::{Command, IfRev},
    id::{PeerId, PinSeq},
    pin::{Holders, Pin, PinSpec, Replication},
    placement::{self, Availability, Candidate, Candidates, PlacementRequest, Rules},
    repair::{
        MemberHealth, PlanInput, RepairQueue, RepairSets, RepairStep, check_pause, plan,
        release_command,
    },
    state::{PinSet, query},
    time::Timestamp,
};
use rand::{Rng as _, seq::IndexedRandom as _};
use roaring::RoaringBitmap;

use super::{Checked, Violation, cluster::ModelCluster, tracker::ALL, violated};

/// Time in milliseconds after which repair replaces a peer that is down.
pub(crate) const GRACE_MS: u64 = 3_000;

impl ModelCluster {
    /// Pins a random CID, or changes its pin.
    pub(crate) fn pin(&mut self) {
        let cid = self.random_cid();
        let max = self.rng.random_range(1..=4);
        let min = self.rng.random_range(1..=max);
        let replication = if self.rng.random_bool(0.15) {
            Replication::Everywhere
        } else {
            Replication::Factor { min, max }
        };
        let mut spec = PinSpec::new(cid, replication);
        spec.name = format!("n{}", self.rng.random_range(0..10));
        if self.rng.random_bool(0.2) {
            let expiry = self.clock + self.rng.random_range(0..=200_000);
            spec.expire_at = Some(Timestamp(expiry));
        }
        let current = query::pin_by_cid(&self.state, &cid).unwrap();
        let current = current.as_ref();
        let request = PlacementRequest {
            cid: &cid,
            size: 0,
            replication,
            user_allocations: &[],
            rules: Rules::NONE,
            holders: current.map_or(&[], |pin| &pin.allocations),
            excluded: &[],
        };
        if let Ok(allocations) = placement::place(&request, &self.candidates()) {
            let if_rev = current.map_or(IfRev::Absent, |pin| IfRev::Equals(pin.rev));
            let origin = self.random_member();
            self.submit(
                origin,
                Command::Pin {
                    spec,
                    allocations,
                    if_rev,
                },
            );
        }
    }

    pub(crate) fn unpin(&mut self) {
        let (cid, origin) = (self.random_cid(), self.random_member());
        self.submit(origin, Command::Unpin { cid });
    }

    /// Removes a pin that has expired according to a clock that may be two minutes ahead.
    pub(crate) fn expire(&mut self) {
        let now = Timestamp(self.clock + self.rng.random_range(0..=120_000));
        let expired = query::expired(&self.state, now, ALL).unwrap();
        if let Some((seq, if_rev)) = expired.choose(&mut self.rng).copied() {
            self.submit(0, Command::RemoveExpired { seq, if_rev });
        }
    }

    /// Stops, restarts or drains a random peer. The first peer proposes these commands, so it never
    /// stops.
    pub(crate) fn change_health(&mut self) {
        let (at, now) = (self.random_member(), self.clock);
        let node = &mut self.peers[at];
        let peer = node.id.clone();
        let command = match self.rng.random_range(0..10) {
            0..=3 if at != 0 && node.down_since.is_none() => {
                node.down_since = Some(now);
                Command::MarkDown { peer }
            }
            4..=7 if node.down_since.is_some() => {
                node.down_since = None;
                Command::MarkUp { peer }
            }
            8 => {
                node.draining = !node.draining;
                let on = node.draining;
                Command::SetDraining { peer, on }
            }
            _ => return,
        };
        self.submit(0, command);
    }

    /// Removes a random member, or admits a peer.
    pub(crate) fn change_membership(&mut self) {
        let members = self.members();
        if members.len() > 3 && self.rng.random_bool(0.5) {
            let at = self.random_member();
            if at != 0 {
                self.remove(at);
            }
            return;
        }
        let others: Vec<usize> = (0..self.peers.len())
            .filter(|at| !members.contains(at))
            .collect();
        if let Some(at) = others.choose(&mut self.rng).copied() {
            self.admit(at);
        }
    }

    pub(crate) fn remove(&mut self, at: usize) {
        self.peers[at].member = false;
        self.tables.remove(at);
        let peer = self.peers[at].id.clone();
        self.submit(0, Command::RemoveMember { peer, force: true });
    }

    fn candidates(&self) -> Candidates {
        let mut candidates = Candidates::new(Vec::new());
        for peer in self.peers.iter().filter(|peer| peer.member) {
            let availability = match (peer.down_since, peer.draining) {
                (Some(_), _) => Availability::Down,
                (None, true) => Availability::Draining,
                (None, false) => Availability::Up,
            };
            candidates.insert(Candidate::new(peer.id.clone(), availability));
        }
        candidates
    }

    fn health(&self) -> Vec<MemberHealth> {
        let members = query::members(&self.state).unwrap();
        let health = |id: PeerId| {
            let peer = self.peers.iter().find(|peer| peer.id == id).unwrap();
            MemberHealth {
                peer: id,
                down_for_ms: peer.down_since.map(|since| self.clock - since),
                draining: peer.draining,
                connected: peer.down_since.is_none(),
                ignored_by_guard: false,
            }
        };
        members.into_iter().map(|m| health(m.peer)).collect()
    }

    /// Plans the repair of one random set of pins.
    pub(crate) fn repair_some(&mut self) -> Checked {
        if let Some((set, departed)) = self.repair_sets().choose(&mut self.rng).copied() {
            self.repair(set, departed)?;
        }
        self.clean_up(0.3);
        Ok(())
    }

    /// Returns the sets of pins that may need repair, and whether their member was removed.
    pub(crate) fn repair_sets(&self) -> Vec<(PinSet, bool)> {
        let members = query::members(&self.state).unwrap();
        let removed = query::removed_members(&self.state).unwrap();
        let mut sets = vec![(PinSet::WrongCopyCount, false)];
        sets.extend(members.iter().map(|m| (PinSet::Allocated(m.number), false)));
        sets.extend(removed.iter().map(|m| (PinSet::Allocated(m.number), true)));
        sets
    }

    /// Plans the repair of a set of pins, and proposes its commands. Returns their number.
    pub(crate) fn repair(&mut self, set: PinSet, departed: bool) -> Result<usize, Violation> {
        let pins = query::pins_in_set(&self.state, set, PinSeq(0), ALL)
            .unwrap()
            .items;
        let removed = pins.iter().filter(|_| departed).map(|pin| pin.seq);
        let removed = removed.collect();
        self.repair_pins(&pins, &removed)
    }

    /// Plans the repair of the pins in the queue of a new leader, and proposes its commands.
    /// Returns their number.
    pub(crate) fn repair_queue(&mut self) -> Result<usize, Violation> {
        let members = query::members(&self.state).unwrap();
        let removed = query::removed_members(&self.state).unwrap();
        let health = self.health();
        let sets = RepairSets::new(&members, &health, GRACE_MS, &removed);
        let mut queue = RepairQueue::default();
        let unknown = |_, _| RoaringBitmap::new();
        queue.scan(&self.state, &sets, &unknown).unwrap();
        let is_paused = check_pause(&health).is_some();
        let selection = queue.select(&self.state, &sets, is_paused).unwrap();
        self.repair_pins(&selection.pins, &selection.of_removed_members)
    }

    fn repair_pins(
        &mut self,
        pins: &[Pin],
        removed: &BTreeSet<PinSeq>,
    ) -> Result<usize, Violation> {
        let (health, candidates) = (self.health(), self.candidates());
        let is_paused = check_pause(&health).is_some();
        let input = PlanInput::new(&health, GRACE_MS, is_paused, &candidates);
        let mut commands = Vec::new();
        for (_, step) in plan(pins, &input, removed, ALL).steps {
            match step {
                RepairStep::AddReplicas(command) => {
                    check_guard(&health, pins, &command)?;
                    commands.push(*command);
                }
                RepairStep::ReleaseReplicas(release) => {
                    let pin = pins.iter().find(|pin| pin.seq == release.seq).unwrap();
                    let confirmed = self.confirmed_holders(pin, release.holders);
                    commands.extend(release_command(pin, &input, &confirmed));
                }
            }
        }
        let count = commands.len();
        for command in commands {
            self.submit(0, command);
        }
        Ok(count)
    }

    /// Returns those of the requested peers that run and hold the pin.
    fn confirmed_holders(&self, pin: &Pin, mut requested: Vec<PeerId>) -> Vec<PeerId> {
        requested.retain(|id| {
            let peer = self.peers.iter().find(|peer| peer.id == *id).unwrap();
            peer.down_since.is_none() && peer.holds(&pin.spec.cid, pin.spec.mode)
        });
        requested
    }

    /// Proposes the removal of departed members without pins, each with this probability. Returns
    /// the number of commands.
    pub(crate) fn clean_up(&mut self, probability: f64) -> usize {
        let mut removed = query::removed_members(&self.state).unwrap();
        removed.retain(|member| member.needs_cleanup && self.rng.random_bool(probability));
        for member in &removed {
            let member = member.number;
            self.submit(0, Command::CleanUpMember { member });
        }
        removed.len()
    }
}

/// Checks that repair adds copies only to pins with one live copy while too many peers are down.
fn check_guard(health: &[MemberHealth], pins: &[Pin], command: &Command) -> Checked {
    let down = health.iter().filter(|m| m.down_for_ms.is_some()).count();
    let Command::SetAllocations {
        seq, allocations, ..
    } = command
    else {
        return Ok(());
    };
    let pin = pins.iter().find(|pin| pin.seq == *seq).unwrap();
    let is_up = |peer: &&PeerId| {
        health
            .iter()
            .any(|m| m.peer == **peer && m.down_for_ms.is_none())
    };
    let live = pin.allocations.iter().filter(is_up).count();
    let adds = allocations
        .iter()
        .any(|peer| !pin.allocations.contains(peer));
    let allocated = matches!(pin.spec.holders(), Holders::Allocated { .. });
    if down > (health.len() / 3).max(1) && allocated && adds && live > 1 {
        let message = format!("{down} peers are down, but {seq} with {live} live copies is copied");
        return Err(violated("repair-guard-respected", message));
    }
    Ok(())
}
