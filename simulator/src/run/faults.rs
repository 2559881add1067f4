//! Applies the faults of a scenario.

use std::{collections::BTreeSet, time::Duration};

use super::{Run, violated};
use crate::{
    disk::{BlockDamage, Crash, DiskFaults, SimDisk},
    history::RequestKind,
    invariants::Violation,
    network::Link,
    observe::Observation,
    scenario::{Fault, IpfsFault, Target},
    workload::{Form, Maintenance},
    world::HostId,
};

impl Run {
    /// Applies a fault, reports it, and informs the invariants.
    #[expect(clippy::too_many_lines, reason = "one arm per fault")]
    pub(super) fn apply(&mut self, fault: &Fault) -> Result<(), Violation> {
        let mut observed = Vec::new();
        self.quorum.note_fault(fault);
        self.damage.note_fault(fault, self.sim.now());
        let text = match fault {
            Fault::Partition { side, one_way } => {
                let near = self.partition_side(side);
                let far = self.others(&near);
                self.cut(&near, &far);
                if *one_way {
                    format!("messages from peers {near:?} to {far:?} are lost")
                } else {
                    self.cut(&far, &near);
                    format!("partition between peers {near:?} and {far:?}")
                }
            }
            Fault::Bridge { peer } => {
                let bridge = self.resolve(peer);
                let others = self.others(&bridge);
                let (a, b) = others.split_at(others.len() / 2);
                self.cut(a, b);
                self.cut(b, a);
                format!("only peer {bridge:?} connects peers {a:?} and {b:?}")
            }
            Fault::Heal => {
                self.sim.world().lock().network.heal();
                "partitions end".to_owned()
            }
            Fault::ResetConnections { peer } => {
                let peers = self.resolve(peer);
                let mut world = self.sim.world().lock();
                for peer in &peers {
                    for other in &self.active_peers {
                        world.network.reset_between(*peer, *other);
                    }
                }
                format!("connections of peers {peers:?} are reset")
            }
            Fault::SlowLink { peer, latency_ms } => {
                let peers = self.resolve(peer);
                self.set_latency(&peers, latency_ms * 1_000);
                match latency_ms {
                    0 => format!("links of peers {peers:?} have normal latency"),
                    _ => format!("links of peers {peers:?} have {latency_ms} ms latency"),
                }
            }
            Fault::Crash { peer, kind } => {
                let peers = self.resolve(peer);
                self.stop(&peers, *kind);
                format!("peers {peers:?} stop ({kind:?})")
            }
            Fault::Restart { peer } => {
                let mut peers = self.resolve(peer);
                peers.retain(|peer| !self.is_up(*peer) && !self.has_left(*peer));
                self.start(&peers)?;
                format!("peers {peers:?} start")
            }
            Fault::SlowDisk { peer, slowdown } => {
                let peers = self.set_disk_faults(peer, |disk| disk.slowdown = *slowdown);
                format!("disks of peers {peers:?} are slower by the factor {slowdown}")
            }
            Fault::FullDisk { peer, full: true } => {
                let peers = self.resolve(peer);
                for host in peers.iter().filter_map(|peer| self.sim.host(*peer)) {
                    host.disk().fill();
                }
                format!("disks of peers {peers:?} are full")
            }
            Fault::FullDisk { peer, full: false } => {
                let normal = DiskFaults::default().capacity;
                let peers = self.set_disk_faults(peer, |disk| disk.capacity = normal);
                format!("disks of peers {peers:?} have free space")
            }
            Fault::SyncError { peer, count } => {
                let peers = self.set_disk_faults(peer, |disk| disk.failing_syncs = *count);
                observed.extend(
                    peers
                        .iter()
                        .filter_map(|peer| self.cluster.id(*peer))
                        .map(Observation::StoreBroken),
                );
                format!("the next {count} syncs of peers {peers:?} fail")
            }
            Fault::Clock {
                peer,
                seconds,
                drift_ppm,
            } => {
                let peers = self.resolve(peer);
                for peer in &peers {
                    if let Some(host) = self.sim.host_mut(*peer) {
                        host.set_wall_clock(seconds.saturating_mul(1_000_000_000), *drift_ppm);
                    }
                }
                format!(
                    "clocks of peers {peers:?} are {seconds} s ahead and drift by {drift_ppm} ppm"
                )
            }
            Fault::Ipfs { peer, fault } => {
                let peer = self.resolve_kubo(peer);
                if matches!(fault, IpfsFault::RepoLost | IpfsFault::PinsLost) {
                    self.exclude_last_copies(&[peer]);
                    observed.push(Observation::PinsLost { peer });
                }
                self.set_ipfs_fault(peer, *fault)?;
                if *fault != IpfsFault::None {
                    self.note_broken_store(peer)?;
                }
                format!("Kubo node of peer {peer}: {fault:?}")
            }
            Fault::Wipe { peer } => {
                let mut peers = self.resolve(peer);
                peers.retain(|peer| !self.is_required_voter(*peer));
                self.replace_disks(&peers, SimDisk::wipe)?;
                format!("peers {peers:?} restart with an empty disk")
            }
            Fault::ReadOnlyStore { peer, on } => {
                let peers = self.resolve(peer);
                for peer in &peers {
                    self.set_read_only(*peer, *on);
                    if *on {
                        self.note_broken_store(*peer)?;
                    }
                }
                format!("stores of peers {peers:?} are read-only: {on}")
            }
            Fault::Snapshot { peer } => {
                let peers = self.resolve(peer);
                for host in peers.iter().filter_map(|peer| self.sim.host(*peer)) {
                    host.disk().take_snapshot(self.sim.now());
                }
                format!("operators take snapshots of peers {peers:?}")
            }
            Fault::Rollback { peer } => {
                let mut peers = self.resolve(peer);
                let is_fair =
                    self.is_calm() && self.observer.statuses(&self.active_peers).is_some();
                peers.retain(|peer| is_fair && !self.is_required_voter(*peer));
                self.rolled_back.extend(&peers);
                self.replace_disks(&peers, SimDisk::roll_back)?;
                format!("peers {peers:?} return to their snapshots")
            }
            Fault::CountCopies => {
                if let Some(message) = self.find_missing_copy(true, &|_| true) {
                    return Err(violated("broken-stores-replaced", message));
                }
                "each pin has its copies in working stores".to_owned()
            }
            Fault::AddPeer => {
                let joins = self.joiners.pop_front();
                self.active_peers.extend(joins);
                self.start(joins.as_slice())?;
                format!("peer {:?} joins", joins.as_slice())
            }
            Fault::RemovePeer { peer, drain } => {
                let peers = self.resolve(peer);
                for peer in &peers {
                    self.remove_peer(*peer, *drain);
                }
                format!("peers {peers:?} are removed")
            }
            Fault::Backup { peer } => {
                let peers = self.resolve(peer);
                for peer in &peers {
                    self.observer.start_backup(&self.sim, *peer);
                }
                format!("clients create backups of peers {peers:?}")
            }
            Fault::Cordon { peer, duration } => {
                let peers = self.resolve(peer);
                for peer in &peers {
                    self.maintain(*peer, Maintenance::Cordon(*duration));
                }
                format!("peers {peers:?} are cordoned for {duration:?}")
            }
            Fault::Drain { peer } => {
                let peers = self.resolve(peer);
                for peer in &peers {
                    self.drained.insert(*peer);
                    self.maintain(*peer, Maintenance::Drain);
                }
                format!("the pins of peers {peers:?} move to other peers")
            }
            Fault::Balance => {
                self.maintain(1, Maintenance::Balance);
                observed.push(Observation::BalanceRequested);
                "a client starts a balance".to_owned()
            }
            Fault::ReadFiles => {
                let mut peers = self.resolve(&Target::All);
                peers.retain(|peer| self.is_up(*peer));
                let files = self.workload.read_files_once(&self.sim, &peers);
                format!("clients read {files} files through peers {peers:?}")
            }
            Fault::Upload { peer, files, local } => {
                let peers = self.resolve(peer);
                self.workload.upload(&self.sim, &peers, *files, *local);
                format!("clients upload {files} files to peers {peers:?}")
            }
            Fault::CollectGarbage { peer } => {
                let peers = self.resolve(peer);
                for peer in &peers {
                    let change = Maintenance::CollectGarbage;
                    self.workload
                        .maintain_peer(&self.sim, *peer, change, &[*peer]);
                }
                format!("clients collect the garbage of peers {peers:?}")
            }
            Fault::DamageBlocks { peer, damage } => {
                let peers = self.resolve(peer);
                let peers = self.embedded(&peers);
                self.exclude_last_copies(&peers);
                self.stop(&peers, Crash::PowerLoss);
                for peer in &peers {
                    if let Some(host) = self.sim.host(*peer) {
                        host.disk().damage_blocks(*damage);
                    }
                    if *damage == BlockDamage::Corrupt {
                        self.damage.corrupt_disks.insert(*peer);
                    }
                    observed.push(Observation::PinsLost { peer: *peer });
                }
                self.start(&peers)?;
                format!("peers {peers:?} restart with damaged blocks ({damage:?})")
            }
            Fault::Burst { pins } => {
                self.workload.burst(&self.sim, *pins);
                format!("clients pin {pins} CIDs at once")
            }
            Fault::Shutdown { peer, leave } => {
                let peers = self.resolve(peer);
                for peer in &peers {
                    self.shut_down(*peer, *leave);
                }
                format!("peers {peers:?} shut down (leave_on_shutdown: {leave})")
            }
            Fault::UploadShards { peer, pause } => {
                let peers = self.resolve(peer);
                self.workload
                    .upload_as(&self.sim, &peers, (Form::Sharded, 1), false, *pause);
                format!("a client uploads shards to peers {peers:?}, with a pause of {pause:?}")
            }
            Fault::PutBlocks { peer, blocks } => {
                let (peers, content) = (self.resolve(peer), (Form::Block, *blocks));
                self.workload
                    .upload_as(&self.sim, &peers, content, false, Duration::ZERO);
                format!("clients put {blocks} blocks on peers {peers:?}")
            }
            Fault::FlipBits { peer, files } => {
                let peers = self.resolve(peer);
                let copies: usize = peers.iter().map(|peer| self.flip_bits(*peer, *files)).sum();
                format!("bits flip in {copies} copies on peers {peers:?}")
            }
            Fault::UploadAgain => {
                format!(
                    "clients upload {} damaged files again",
                    self.upload_damaged_files()
                )
            }
            Fault::Recover => {
                let copies = self.check_damaged_copies(Maintenance::Recover);
                format!("clients recover {copies} damaged copies")
            }
            Fault::Verify => {
                let copies = self.check_damaged_copies(|_| Maintenance::Verify);
                if copies == 0 {
                    self.maintain(1, Maintenance::Verify);
                }
                format!("clients verify all pins, with {copies} damaged copies")
            }
            Fault::Repin { files } => {
                let mut peers = self.resolve(&Target::All);
                peers.retain(|peer| self.is_up(*peer));
                let files = self.latest_files(*files);
                for (file, peer) in files.iter().zip(peers.iter().cycle()) {
                    self.workload
                        .send(&self.sim, *peer, RequestKind::Pin, *file);
                }
                format!("clients pin {} files again", files.len())
            }
            Fault::Deny { files } => {
                let (via, files) = (self.resolve(&Target::All), self.latest_files(*files));
                for file in &files {
                    if let Some(block) = self.fault_rng.pick(&crate::workload::blocks(*file)) {
                        self.workload.deny(&self.sim, *file, block.cid, &via);
                    }
                }
                format!("clients deny a block of {} files", files.len())
            }
        };
        self.report_event(&text);
        self.observe(Observation::FirstFault)?;
        observed.into_iter().try_for_each(|seen| self.observe(seen))
    }

    /// Returns the peers that a target selects at this moment.
    fn resolve(&mut self, target: &Target) -> Vec<HostId> {
        let mut candidates: Vec<HostId> = self.active_peers.iter().copied().collect();
        let leader = self.workload.leader();
        match (target, leader) {
            (Target::All, _) => return candidates,
            (Target::Peer(peer), _) => return vec![*peer],
            (Target::Leader, Some(leader)) => return vec![leader],
            (Target::Zone(zone), _) => {
                let zone = self.topology.peers_of(zone);
                candidates.retain(|peer| zone.contains(peer));
                return candidates;
            }
            (Target::Follower, Some(leader)) => candidates.retain(|peer| *peer != leader),
            (Target::Any | Target::Leader | Target::Follower, _) => {}
        }
        let drawn = self.fault_rng.pick(&candidates).copied();
        drawn.into_iter().collect()
    }

    /// Returns the selected peer if it has a Kubo node, otherwise a random peer with one.
    fn resolve_kubo(&mut self, target: &Target) -> HostId {
        let selected = self.resolve(target).first().copied().unwrap_or(1);
        let peers: Vec<HostId> = self.kubos.keys().copied().collect();
        if peers.contains(&selected) {
            return selected;
        }
        self.fault_rng.pick(&peers).copied().unwrap_or(selected)
    }

    /// Returns the latest acknowledged files that have one pin.
    fn latest_files(&self, count: u64) -> Vec<u64> {
        let files = self.workload.uploads(true);
        let files = files.range(Form::File.numbers()).rev().copied();
        files
            .take(usize::try_from(count).unwrap_or(usize::MAX))
            .collect()
    }

    /// Returns the peers with an embedded IPFS node.
    fn embedded(&self, peers: &[HostId]) -> Vec<HostId> {
        let peers = peers.iter().copied();
        peers
            .filter(|peer| !self.kubos.contains_key(peer))
            .collect()
    }

    fn others(&self, peers: &[HostId]) -> Vec<HostId> {
        let others = self.active_peers.iter().copied();
        others.filter(|peer| !peers.contains(peer)).collect()
    }

    fn partition_side(&mut self, side: &[Target]) -> Vec<HostId> {
        if !side.is_empty() {
            let peers = side.iter().flat_map(|target| self.resolve(target));
            return peers.collect::<BTreeSet<_>>().into_iter().collect();
        }
        let mut peers = self.resolve(&Target::Leader);
        let minority = (self.active_peers.len() - 1) / 2;
        let others = self.others(&peers);
        peers.extend(others.iter().take(minority.saturating_sub(1)));
        peers
    }

    /// Returns the hosts of a peer, of its Kubo node, and of the followers on its side of a partition.
    fn hosts_of(&self, peer: HostId) -> impl Iterator<Item = HostId> {
        let kubo = self.kubos.get(&peer).map(|kubo| kubo.host);
        let followers = self
            .followers
            .hosts()
            .skip(peer - 1)
            .step_by(self.observer.peers().len());
        [peer].into_iter().chain(kubo).chain(followers)
    }

    /// Blocks messages in one direction.
    fn cut(&self, from: &[HostId], to: &[HostId]) {
        let mut world = self.sim.world().lock();
        for from in from.iter().flat_map(|peer| self.hosts_of(*peer)) {
            for to in to.iter().flat_map(|peer| self.hosts_of(*peer)) {
                world.network.links().cut(from, to);
            }
        }
    }

    fn set_latency(&self, peers: &[HostId], micros: u64) {
        let mut world = self.sim.world().lock();
        for peer in peers {
            for other in &self.active_peers {
                for (from, to) in [(*peer, *other), (*other, *peer)] {
                    let mut link = self.topology.link(from, to);
                    if micros > 0 {
                        link.latency_us = (micros, micros + micros / 4);
                    }
                    world.network.links().set(from, to, Some(link));
                }
            }
        }
    }

    fn set_disk_faults(
        &mut self,
        target: &Target,
        change: impl Fn(&mut DiskFaults),
    ) -> Vec<HostId> {
        let peers = self.resolve(target);
        for host in peers.iter().filter_map(|peer| self.sim.host(*peer)) {
            host.disk().set_faults(&change);
        }
        peers
    }

    fn set_ipfs_fault(&mut self, peer: HostId, fault: IpfsFault) -> Result<(), Violation> {
        let Some(kubo) = self.kubos.get(&peer).cloned() else {
            return Ok(());
        };
        kubo.node.set_fault(fault);
        if matches!(fault, IpfsFault::Down | IpfsFault::RepoLost) {
            self.sim.crash_host(kubo.host, Crash::Kill, false);
        }
        if let Some(host) = self.sim.host(kubo.host) {
            let capacity = match fault {
                IpfsFault::Full => 0,
                _ => DiskFaults::default().capacity,
            };
            host.disk().set_faults(|disk| disk.capacity = capacity);
            if fault == IpfsFault::RepoLost {
                host.disk().wipe();
            }
        }
        if fault == IpfsFault::Down {
            return Ok(());
        }
        self.start(&[kubo.host])?;
        if let (IpfsFault::PinsLost, Some(host)) = (fault, self.sim.host(kubo.host)) {
            host.spawn(self.sim.now(), kubo.node.lose_pins());
        }
        Ok(())
    }

    /// Restarts peers with disks that have lost data.
    fn replace_disks(&mut self, peers: &[HostId], change: fn(&SimDisk)) -> Result<(), Violation> {
        self.stores.has_any |= !peers.is_empty();
        self.exclude_last_copies(&self.embedded(peers));
        self.stop(peers, Crash::PowerLoss);
        for peer in peers {
            if let Some(host) = self.sim.host(*peer) {
                change(host.disk());
            }
            self.observe(Observation::DiskLost { peer: *peer })?;
        }
        self.start(peers)
    }

    fn stop(&mut self, peers: &[HostId], kind: Crash) {
        for peer in peers {
            self.sim.crash_host(*peer, kind, kind == Crash::PowerLoss);
        }
    }

    /// Starts a client that changes the maintenance of a peer through any peer.
    fn maintain(&mut self, peer: HostId, change: Maintenance) {
        let via: Vec<HostId> = self.active_peers.iter().copied().collect();
        self.workload.maintain_peer(&self.sim, peer, change, &via);
    }

    /// Restores links, disks, clocks and Kubo nodes, and starts all stopped hosts.
    pub(super) fn end_all_faults(&mut self) -> Result<(), Violation> {
        for peer in 1..=self.observer.peers().len() {
            self.set_read_only(peer, false);
        }
        self.end_faults_of_machines()?;
        for peer in self.kubos.keys().copied().collect::<Vec<_>>() {
            self.set_ipfs_fault(peer, IpfsFault::None)?;
        }
        Ok(())
    }

    /// Ends all faults except those of the IPFS nodes.
    pub(super) fn end_faults_of_machines(&mut self) -> Result<(), Violation> {
        let without_loss = |link: Link| Link {
            loss_ppm: 0,
            reset_ppm: 0,
            ..link
        };
        self.quorum.cancel();
        let members: Vec<HostId> = self
            .active_peers
            .iter()
            .chain(self.leaving.keys())
            .copied()
            .collect();
        let mut world = self.sim.world().lock();
        let default = without_loss(self.topology.link(0, 0));
        world.network.links().set_default(default);
        for a in &members {
            for b in &members {
                let link = without_loss(self.topology.link(*a, *b));
                world.network.links().set(*a, *b, Some(link));
            }
        }
        world.network.heal();
        drop(world);
        let others = self.other_cluster.keys();
        let peers: Vec<HostId> = self.active_peers.iter().chain(others).copied().collect();
        for peer in peers.iter().chain(self.leaving.keys()) {
            if let Some(host) = self.sim.host_mut(*peer) {
                host.set_wall_clock(0, 0);
                host.disk().set_faults(|disk| *disk = DiskFaults::default());
            }
        }
        if let Some((_, gateway)) = &self.gateway {
            gateway.end_faults();
        }
        self.start(&peers)
    }

    pub(super) fn start(&mut self, hosts: &[HostId]) -> Result<(), Violation> {
        self.cluster
            .set_members(self.active_peers.iter().copied().collect());
        for host in hosts {
            if !self.is_up(*host) && !self.has_left(*host) {
                self.damage.note_start(*host, self.sim.now());
                let started = self.sim.start_host(*host);
                started.map_err(|error| violated("simulator", error.to_string()))?;
            }
        }
        Ok(())
    }
}
