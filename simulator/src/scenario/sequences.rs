//! Random sequences of faults that endanger stored content.
//!
//! Content is lost only if several events meet: a copy is damaged, its sibling is released, and the
//! garbage is collected. Independent faults rarely produce such an order. A sequence fixes the order,
//! and the seed draws the peers, the delays and the variant of each step.
//!
//! **Invariant:** the peers that stay can hold all pins, so each drain and each removal can end.

use std::{collections::BTreeSet, time::Duration};

use super::{Fault, IpfsFault, Scenario, Target, TimedFault};
use crate::{
    disk::{BlockDamage, Crash},
    world::{HostId, Rng},
};

/// Probability that a random scenario has sequences.
const SEQUENCES_PPM: u64 = 700_000;
/// Names of the random streams. Other names would change the run of each seed.
const STREAMS: (&str, &str) = ("has stories", "stories");
/// Time before the first sequence, in which the peers exchange their metrics.
const FIRST_SEQUENCE: Duration = Duration::from_secs(3);
/// Ranges of delays in milliseconds. Within `AT_ONCE`, the peers notice nothing. After `SETTLED`, new
/// pins are in the state and on their peers.
const AT_ONCE: (u64, u64) = (1, 60);
const SOON: (u64, u64) = (100, 1_500);
const SETTLED: (u64, u64) = (2_500, 4_000);
const LATER: (u64, u64) = (4_000, 10_000);
/// Delay that lets a run check the quorum after a removal.
const QUORUM_CHECKED: (u64, u64) = (26_000, 28_000);
/// Placement rules. Each scenario with zones has `eu` and `us`.
const RULES: [&str; 4] = [
    "group=eu",
    "group=eu,group=us",
    "group=us:1",
    "group=eu:1,group=us:1",
];

impl Scenario {
    /// Returns whether the seed of a random scenario selects sequences.
    pub(super) fn has_sequences(&self) -> bool {
        Rng::new(self.seed, STREAMS.0).chance_ppm(SEQUENCES_PPM)
    }

    /// Draws few copies, few requests and few other faults, so that the sequences take effect.
    pub(super) fn randomize_for_sequences(&mut self, rng: &mut Rng) {
        let work = &mut self.workload;
        (work.writes_per_second, work.reads_per_second) = (rng.in_range(1, 3), 1);
        work.cids = work.cids.min(10);
        let factors = [
            (1, 1),
            (1, 1),
            (1, 2),
            (1, 2),
            (2, 2),
            (2, 2),
            (2, 3),
            (-1, -1),
        ];
        let is_spare = |(min, _): &(i32, i32)| usize::try_from(*min).unwrap_or(0) < self.peers;
        let factors: Vec<_> = factors.into_iter().filter(is_spare).collect();
        let drawn = (0..rng.in_range(1, 2)).filter_map(|_| rng.pick(&factors).copied());
        work.replication = drawn.collect();
        if work.replication.is_empty() {
            work.replication.push((1, 1));
        }
        self.random_fault_every *= u32::try_from(rng.in_range(0, 2) * 2).unwrap_or(0);
        if !self.zones.is_empty() {
            self.workload.on = rng.pick(&RULES).map(|rules| (*rules).to_owned());
            if !self.can_hold_pins(&(1..=self.peers).collect()) {
                self.workload.on = None;
            }
        }
    }

    /// Returns whether these peers meet the factors and the rules of all pins.
    fn can_hold_pins(&self, peers: &BTreeSet<HostId>) -> bool {
        let minimums = self.workload.replication.iter();
        let minimums = minimums.filter_map(|(min, _)| usize::try_from(*min).ok());
        let min = minimums.max().unwrap_or(0).max(1);
        let in_zone = |name: &str| {
            let zones = self.zones.iter().filter(|zone| zone.name == name);
            zones
                .flat_map(|zone| &zone.peers)
                .filter(|peer| peers.contains(peer))
                .count()
        };
        let mut permitted = None;
        let rules = self.workload.on.iter().flat_map(|rules| rules.split(','));
        for rule in rules.filter_map(|rule| rule.strip_prefix("group=")) {
            match rule.split_once(':') {
                Some((zone, copies)) if in_zone(zone) < copies.parse().unwrap_or(1) => {
                    return false;
                }
                Some(_) => {}
                None => *permitted.get_or_insert(0) += in_zone(rule),
            }
        }
        permitted.unwrap_or(peers.len()) >= min
    }

    /// Adds one sequence after the other, until the workload ends.
    pub(super) fn add_sequences(&mut self) {
        let mut sequences = Sequences {
            rng: Rng::new(self.seed, STREAMS.1),
            at: FIRST_SEQUENCE,
            staying: (1..=self.peers).collect(),
            has_joiner: false,
            has_wiped: false,
            faults: Vec::new(),
            scenario: self,
        };
        while sequences.at < self.duration {
            sequences.add_sequence();
        }
        for _ in 0..sequences.rng.in_range(0, 2) {
            let end = u64::try_from(self.duration.as_millis()).unwrap_or(u64::MAX / 2);
            sequences.at = Duration::ZERO;
            sequences.then((0, end), Fault::Verify);
        }
        let mut faults = sequences.faults;
        faults.retain(|fault| fault.at < self.duration);
        self.faults.extend(faults);
        self.faults.sort_by_key(|fault| fault.at);
    }
}

struct Sequences<'a> {
    scenario: &'a Scenario,
    rng: Rng,
    /// Time of the last fault.
    at: Duration,
    /// Initial peers that are neither drained nor removed.
    staying: BTreeSet<HostId>,
    has_joiner: bool,
    has_wiped: bool,
    faults: Vec<TimedFault>,
}

impl Sequences<'_> {
    fn add_sequence(&mut self) {
        let mut factors = self.scenario.workload.replication.iter();
        let has_siblings = factors.any(|(_, max)| *max != 1);
        match self.rng.in_range(0, 14) {
            0..=3 if has_siblings => self.silent_damage(),
            0 | 7 | 8 => self.upload_after_crash(),
            1 | 5 => self.removal_of_lost_peer(),
            2 | 4 => self.removal_after_crash(),
            6 => self.departure_of_two(),
            9 => self.restarts_during_sharded_upload(),
            10 => self.departure_with_denied_content(),
            12 | 13 => self.broken_store(),
            14 => self.return_to_snapshot(),
            _ => self.disk_loss_after_upload(),
        }
        self.then(LATER, Fault::CollectGarbage { peer: Target::All });
    }

    /// Flips bits, then gives the cluster a reason to rely on the damaged copies, or to repair them.
    fn silent_damage(&mut self) {
        let (damaged, other) = self.two_peers();
        self.upload(SETTLED, other, false);
        // One peer may hold none of the files.
        let peer = if self.one_in(3) {
            Target::All
        } else {
            Target::Peer(damaged)
        };
        let files = self.rng.in_range(1, 8);
        self.then(SETTLED, Fault::FlipBits { peer, files });
        match self.rng.in_range(0, 7) {
            0 => self.then(SOON, Fault::UploadAgain),
            1 => self.then(SOON, Fault::Recover),
            2 => self.balance(),
            3 => self.then(SOON, Fault::Repin { files: 8 }),
            _ => self.depart(SOON, other),
        }
    }

    /// Breaks the IPFS node of a running peer between two uploads. The fault may last until the end.
    fn broken_store(&mut self) {
        let (mut broken, other) = self.two_peers();
        let kubos = Vec::from_iter(self.scenario.peers_with_kubo());
        broken = self.rng.pick(&kubos).copied().unwrap_or(broken);
        let peer = || Target::Peer(broken);
        let ipfs = |fault| Fault::Ipfs {
            peer: peer(),
            fault,
        };
        let read_only = |on| Fault::ReadOnlyStore { peer: peer(), on };
        let (start, end) = match self.rng.in_range(0, if kubos.is_empty() { 0 } else { 3 }) {
            0 => (read_only(true), read_only(false)),
            1 if !std::mem::replace(&mut self.has_wiped, true) => {
                (ipfs(IpfsFault::RepoLost), ipfs(IpfsFault::None))
            }
            2 => (ipfs(IpfsFault::Hung), ipfs(IpfsFault::None)),
            _ => (ipfs(IpfsFault::Down), ipfs(IpfsFault::None)),
        };
        self.upload(SOON, other, false);
        self.then(SETTLED, start);
        self.upload(SOON, other, false);
        if !self.one_in(3) {
            self.then(LATER, end);
        }
    }

    fn return_to_snapshot(&mut self) {
        let (restored, other) = self.two_peers();
        let peer = Target::Peer(restored);
        self.then(SOON, Fault::Snapshot { peer: peer.clone() });
        self.upload(SOON, other, false);
        if self.one_in(2) {
            self.restart(SETTLED, restored);
        }
        self.then(LATER, Fault::Rollback { peer });
    }

    /// Removes a peer before the cluster notices the crash of another one.
    fn removal_after_crash(&mut self) {
        let (crashed, removed) = self.two_peers();
        self.upload(SOON, removed, true);
        self.crash(SOON, Target::Peer(crashed));
        let drain = self.one_in(2);
        let delay = if self.remove(AT_ONCE, removed, drain) {
            QUORUM_CHECKED
        } else {
            SOON
        };
        self.then(delay, Fault::Restart { peer: Target::All });
    }

    /// Removes a peer that stays down, maybe after a restart of the others and a change of its pins.
    fn removal_of_lost_peer(&mut self) {
        let (lost, _) = self.two_peers();
        self.upload(SOON, lost, true);
        let crashed = if self.one_in(3) {
            Target::Peer(lost)
        } else {
            Target::All
        };
        self.crash(SETTLED, crashed);
        for peer in (1..=self.scenario.peers).filter(|peer| *peer != lost) {
            self.then(
                AT_ONCE,
                Fault::Restart {
                    peer: Target::Peer(peer),
                },
            );
        }
        // The cluster marks the peer as down after its last ping has expired.
        self.at += self.scenario.peer_config.ping_interval * 2 + Duration::from_secs(12);
        if !self.one_in(4) {
            self.then(LATER, Fault::Repin { files: 8 });
        }
        self.remove(SETTLED, lost, true);
        self.then(LATER, Fault::Restart { peer: Target::All });
    }

    /// Lets two peers go at the same time, which may share all copies of a file.
    fn departure_of_two(&mut self) {
        let (one, other) = self.two_peers();
        self.upload(SOON, one, false);
        if self.one_in(3) {
            self.depart(SETTLED, one);
            self.depart(AT_ONCE, other);
        } else {
            self.leave(SETTLED, one);
            self.leave((0, 3), other);
        }
    }

    /// Uploads while a peer is down that the cluster still selects. The receiver then restarts, which
    /// ends the protection of blocks without a pin.
    fn upload_after_crash(&mut self) {
        let (crashed, receiver) = self.two_peers();
        self.crash(SETTLED, Target::Peer(crashed));
        let peer = Target::Peer(receiver);
        if self.one_in(2) {
            self.upload(AT_ONCE, receiver, false);
        } else {
            let (peer, blocks) = (peer.clone(), self.rng.in_range(2, 8));
            self.then(AT_ONCE, Fault::PutBlocks { peer, blocks });
        }
        self.restart(SETTLED, receiver);
        self.then(SETTLED, Fault::CollectGarbage { peer });
        self.then(LATER, Fault::Restart { peer: Target::All });
    }

    /// Restarts the peers with the first shards and collects their garbage, before the upload ends.
    fn restarts_during_sharded_upload(&mut self) {
        let (receiver, first) = self.two_peers();
        let (peer, pause) = (Target::Peer(receiver), Duration::from_secs(9));
        self.then(SETTLED, Fault::UploadShards { peer, pause });
        // The upload continues as long as one peer of the current shard runs.
        self.restart(SOON, first);
        self.at += pause;
        for peer in self.staying.clone() {
            if peer != receiver && peer != first {
                self.restart(AT_ONCE, peer);
            }
        }
        self.then(SETTLED, Fault::CollectGarbage { peer: Target::All });
    }

    fn departure_with_denied_content(&mut self) {
        let (peer, _) = self.two_peers();
        self.upload(SOON, peer, false);
        let files = self.rng.in_range(1, 4);
        self.then(SETTLED, Fault::Deny { files });
        self.depart(SOON, peer);
    }

    fn disk_loss_after_upload(&mut self) {
        let (lost, receiver) = self.two_peers();
        self.upload(SOON, receiver, false);
        let (peer, damage) = (Target::Peer(lost), BlockDamage::Corrupt);
        match std::mem::replace(&mut self.has_wiped, true) {
            false => self.then(SOON, Fault::Wipe { peer }),
            true => self.then(SOON, Fault::DamageBlocks { peer, damage }),
        }
    }

    /// Uploads files, or sometimes a sharded file.
    fn upload(&mut self, delay: (u64, u64), peer: HostId, local: bool) {
        let (peer, files) = (Target::Peer(peer), self.rng.in_range(3, 8));
        match self.one_in(8) {
            true => self.then(
                delay,
                Fault::UploadShards {
                    peer,
                    pause: Duration::ZERO,
                },
            ),
            false => self.then(delay, Fault::Upload { peer, files, local }),
        }
    }

    fn crash(&mut self, delay: (u64, u64), peer: Target) {
        let kind = Crash::random(&mut self.rng);
        self.then(delay, Fault::Crash { peer, kind });
    }

    /// Restarts a peer, cleanly or with a crash.
    fn restart(&mut self, delay: (u64, u64), peer: HostId) {
        let peer = Target::Peer(peer);
        if self.one_in(2) {
            self.then(delay, Fault::Shutdown { peer, leave: false });
        } else {
            self.crash(delay, peer.clone());
            self.then(AT_ONCE, Fault::Restart { peer });
        }
    }

    /// Starts a balance, which has work if a peer has just joined.
    fn balance(&mut self) {
        if !std::mem::replace(&mut self.has_joiner, true) {
            self.then(SOON, Fault::AddPeer);
        }
        self.then(SETTLED, Fault::Balance);
    }

    /// Takes the pins from a peer in one of the ways that must keep all content.
    fn depart(&mut self, delay: (u64, u64), peer: HostId) {
        match self.rng.in_range(0, 2) {
            0 if self.spare(peer) => self.then(
                delay,
                Fault::Drain {
                    peer: Target::Peer(peer),
                },
            ),
            1 => self.leave(delay, peer),
            _ => _ = self.remove(delay, peer, true),
        }
    }

    fn leave(&mut self, delay: (u64, u64), peer: HostId) {
        if self.spare(peer) {
            let (peer, leave) = (Target::Peer(peer), true);
            self.then(delay, Fault::Shutdown { peer, leave });
        }
    }

    /// Removes a peer. Returns `false` if the cluster needs the peer.
    fn remove(&mut self, delay: (u64, u64), peer: HostId, drain: bool) -> bool {
        let is_spare = self.spare(peer);
        if is_spare {
            let peer = Target::Peer(peer);
            self.then(delay, Fault::RemovePeer { peer, drain });
        }
        is_spare
    }

    /// Takes a peer from those that stay, if the others can hold all pins.
    fn spare(&mut self, peer: HostId) -> bool {
        let mut others = self.staying.clone();
        let is_spare = others.remove(&peer) && self.scenario.can_hold_pins(&others);
        if is_spare {
            self.staying = others;
        }
        is_spare
    }

    /// Draws two peers that stay. They are equal if only one stays.
    fn two_peers(&mut self) -> (HostId, HostId) {
        let mut peers: Vec<HostId> = self.staying.iter().copied().collect();
        let one = self.rng.pick(&peers).copied().unwrap_or(1);
        peers.retain(|peer| *peer != one);
        (one, self.rng.pick(&peers).copied().unwrap_or(one))
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.rng.in_range(1, count) == 1
    }

    fn then(&mut self, (low, high): (u64, u64), fault: Fault) {
        self.at += Duration::from_millis(self.rng.in_range(low, high));
        self.faults.push(TimedFault { at: self.at, fault });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn() -> impl Iterator<Item = Scenario> {
        (0..200).map(|seed| {
            let mut scenario = Scenario::load("random").unwrap();
            scenario.seed = seed;
            scenario.randomize();
            scenario.add_random_faults();
            scenario
        })
    }

    #[test]
    fn faults_of_stored_content_are_frequent() {
        let texts: Vec<String> = drawn().map(|s| s.to_toml().unwrap()).collect();
        for fault in [
            "flip-bits",
            "upload-again",
            "recover\"",
            "repin",
            "verify",
            "deny",
            "upload-shards",
            "put-blocks",
            "leave = true",
            "\"drain\"",
            "balance\"",
            "group=",
        ] {
            let seeds = texts.iter().filter(|text| text.contains(fault)).count();
            assert!(seeds >= 10, "{fault}: {seeds}");
        }
        assert!(
            texts
                .iter()
                .any(|text| text.matches("remove-peer").count() > 1)
        );
    }

    #[test]
    fn peers_that_stay_can_hold_all_pins() {
        for scenario in drawn().filter(Scenario::has_sequences) {
            let mut peers: BTreeSet<HostId> = (1..=scenario.peers).collect();
            for timed in &scenario.faults {
                if let Fault::Drain {
                    peer: Target::Peer(peer),
                }
                | Fault::RemovePeer {
                    peer: Target::Peer(peer),
                    ..
                }
                | Fault::Shutdown {
                    peer: Target::Peer(peer),
                    leave: true,
                } = &timed.fault
                {
                    peers.remove(peer);
                }
            }
            assert!(scenario.can_hold_pins(&peers), "seed {}", scenario.seed);
        }
    }
}
