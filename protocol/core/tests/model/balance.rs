//! Balances of many pins with the state machine, the queue and the planner of the repair.
//!
//! Peers crash, fetches fail, commands get lost, and new leaders start without memory.
//! `BALANCE_PINS=100000 BALANCE_SEEDS=200` runs more pins and seeds.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_core::{
    command::{Command, CommandBatch, IfRev, Session, SessionCommand},
    gossip::Metric,
    id::{Boot, Cid, ClusterId, Incarnation, MemberNo, PeerId, PinSeq},
    pin::{Pin, PinSpec, Replication},
    placement::{Availability, Candidate, Candidates, RULES_KEY},
    repair::{
        Balance, BalanceEstimate, Capacities, MemberHealth, PlanInput, RepairQueue, RepairSets,
        RepairStep, SeqSet, plan, release_command,
    },
    state::{
        MemoryState, StateHeader, apply,
        query::{self, StoredPin},
        restore::init_cluster,
    },
    time::Timestamp,
};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use super::cluster::peer_id;

/// Number of pins that may get new copies in one round.
const BUDGET: usize = 200;
/// Seed in which a move fails just before the last count.
const FIRST_SEED: u64 = 108;

struct Peer {
    id: PeerId,
    region: &'static str,
    capacity: u64,
    stored: SeqSet,
    /// Sizes of the pins that the peer has to fetch.
    queued: BTreeMap<PinSeq, u64>,
    failed: SeqSet,
    /// Probability that a fetch fails.
    failures: f64,
    /// Number of rounds until the peer is up.
    downtime: u32,
}

struct Cluster {
    rng: StdRng,
    state: MemoryState,
    peers: Vec<Peer>,
    allocate_by: Vec<String>,
    commands: u64,
    fetched_bytes: u64,
    crashes: u64,
}

impl Cluster {
    /// Creates peers with these regions and capacities. The first three store the pins, whose sizes
    /// range from 1 kB to 2 MB.
    fn new(peers: &[(&'static str, u64)], pins: u64, copies: u32, rules: Option<&str>) -> Self {
        let peers = peers.iter().zip(1..).map(|(&(region, capacity), n)| Peer {
            id: peer_id(n),
            region,
            capacity: capacity << 40,
            stored: SeqSet::default(),
            queued: BTreeMap::new(),
            failed: SeqSet::default(),
            failures: 0.0,
            downtime: 0,
        });
        let mut cluster = Self {
            rng: StdRng::seed_from_u64(pins),
            state: MemoryState::default(),
            peers: peers.collect(),
            allocate_by: Vec::new(),
            commands: 0,
            fetched_bytes: 0,
            crashes: 0,
        };
        let members: Vec<_> = cluster
            .peers
            .iter()
            .map(|p| (p.id.clone(), String::new()))
            .collect();
        init_cluster(&mut cluster.state, ClusterId([7; 16]), &members).unwrap();
        let commands = (1..=pins).map(|n| {
            let cid = [&[0x01, 0x55, 0x12, 0x20], &n.to_be_bytes().repeat(4)[..]].concat();
            let (min, max) = (copies, copies);
            let mut spec = PinSpec::new(
                Cid::from_bytes(&cid).unwrap(),
                Replication::Factor { min, max },
            );
            spec.size = cluster.rng.random_range(1000..2000) << cluster.rng.random_range(0..=10);
            spec.metadata
                .extend(rules.map(|rules| (RULES_KEY.into(), rules.into())));
            let holders = (n..n + u64::from(copies)).map(|at| {
                let peer = &mut cluster.peers[at as usize % 3];
                peer.stored.insert(PinSeq(n));
                peer.id.clone()
            });
            Command::Pin {
                spec,
                allocations: holders.collect(),
                if_rev: IfRev::Absent,
            }
        });
        let commands: Vec<_> = commands.collect();
        commands
            .chunks(1000)
            .for_each(|batch| cluster.commit(batch.to_vec()));
        cluster
    }

    fn pins(&self, seqs: &[PinSeq]) -> Vec<Pin> {
        let found = query::pins_or_tombstones(&self.state, seqs).unwrap();
        found.into_iter().filter_map(StoredPin::live).collect()
    }

    /// Applies commands. Released peers delete their copies at once, which must leave the minimum.
    fn commit(&mut self, commands: Vec<Command>) {
        let commands = commands.into_iter().map(|command| {
            self.commands += 1;
            let session = Session {
                origin: self.peers[0].id.clone(),
                incarnation: Incarnation(1),
                boot: Boot(1),
                n: self.commands,
                first_pending: self.commands,
            };
            SessionCommand { session, command }
        });
        let batch = CommandBatch {
            time: Timestamp(1),
            commands: commands.collect(),
        };
        let index = StateHeader::load(&self.state).unwrap().index.next();
        let changes = apply(&mut self.state, index, &batch).unwrap().changes;
        for pin in self.pins(&changes.iter().map(|c| c.seq).collect::<Vec<_>>()) {
            for peer in &mut self.peers {
                if !pin.allocations.contains(&peer.id) {
                    peer.stored.remove(pin.seq);
                    peer.failed.remove(pin.seq);
                    peer.queued.remove(&pin.seq);
                } else if !peer.stored.contains(pin.seq) {
                    peer.queued.insert(pin.seq, pin.spec.size);
                }
            }
            let copies = self
                .peers
                .iter()
                .filter(|peer| peer.stored.contains(pin.seq));
            assert!(
                copies.count() as i32 >= pin.spec.replication.min(),
                "{pin:?}"
            );
        }
    }

    fn fetch(&mut self) {
        for peer in self.peers.iter_mut().filter(|peer| peer.downtime == 0) {
            for (seq, size) in std::mem::take(&mut peer.queued) {
                if self.rng.random_bool(0.2) {
                    peer.queued.insert(seq, size);
                } else if self.rng.random_bool(peer.failures) {
                    peer.failed.insert(seq);
                } else {
                    peer.stored.insert(seq);
                    self.fetched_bytes += size;
                }
            }
        }
    }

    fn movable(&self, pins: &[Pin]) -> SeqSet {
        let has_failed = |seq| self.peers.iter().any(|peer| peer.failed.contains(seq));
        pins.iter()
            .map(|pin| pin.seq)
            .filter(|seq| !has_failed(*seq))
            .collect()
    }

    fn capacities(&self) -> Capacities {
        self.peers
            .iter()
            .map(|p| (p.id.clone(), p.capacity))
            .collect()
    }

    fn candidates(&self) -> Candidates {
        let mut candidates = Candidates::new(self.allocate_by.clone());
        for peer in &self.peers {
            let metric = |name: &String| Metric {
                name: name.clone(),
                peer: peer.id.clone(),
                value: peer.region.into(),
                weight: 0,
                partitionable: true,
                valid: true,
                version: Default::default(),
                taken_at: Timestamp(0),
                ttl_ms: 1,
            };
            candidates.insert(Candidate {
                metrics: self.allocate_by.iter().map(metric).map(Some).collect(),
                tags: [("tag:region".into(), peer.region.into())].into(),
                ..Candidate::new(peer.id.clone(), Availability::Up)
            });
        }
        candidates
    }

    /// Returns the commands of one round of the leader, which notices only long downtimes.
    fn decide(&self, queue: &mut RepairQueue, balance: &mut Balance) -> Vec<Command> {
        let health = self.peers.iter().map(|peer| MemberHealth {
            peer: peer.id.clone(),
            down_for_ms: (peer.downtime > 2).then_some(0),
            draining: false,
            connected: true,
            ignored_by_guard: false,
        });
        let (health, candidates) = (health.collect::<Vec<_>>(), self.candidates());
        let input = || PlanInput::new(&health, 1, false, &candidates);
        let sets = RepairSets::new(&query::members(&self.state).unwrap(), &health, 1, &[]);
        let stored = |member: MemberNo, segment| {
            let stored = &self.peers[member.0 as usize - 1].stored;
            stored.segment(segment).cloned().unwrap_or_default()
        };
        queue.scan(&self.state, &sets, &stored).unwrap();
        let selected = queue.select(&self.state, &sets, false).unwrap();
        let movable = self.movable(&selected.pins);
        let of_repair = input().with_balance(Some(&movable));
        let repair = plan(&selected.pins, &of_repair, &BTreeSet::new(), BUDGET);
        queue.record(&selected, &repair);

        let (moving, mut moves) = (self.pins(&balance.moving()), Vec::new());
        balance.check_moves(&moving, &input().with_balance(Some(&self.movable(&moving))));
        while let Some(from) = balance.next_page(BUDGET - moves.len()) {
            let page = query::pins(&self.state, from, 64, &|_| true).unwrap();
            let movable = self.movable(&page.items);
            moves.extend(balance.plan(
                &page,
                &input().with_balance(Some(&movable)),
                BUDGET - moves.len(),
            ));
        }
        let commands = repair
            .steps
            .into_iter()
            .chain(moves)
            .filter_map(|(_, step)| match step {
                RepairStep::AddReplicas(command) => Some(*command),
                RepairStep::ReleaseReplicas(release) => {
                    let holders = self
                        .peers
                        .iter()
                        .filter(|p| p.downtime == 0 && p.stored.contains(release.seq));
                    let confirmed: Vec<_> = holders.map(|peer| peer.id.clone()).collect();
                    let at = selected.pins.partition_point(|pin| pin.seq < release.seq);
                    release_command(&selected.pins[at], &of_repair, &confirmed)
                }
            });
        commands.collect()
    }

    /// Runs a balance to its end. `crashes` is the probability of a crash in each round.
    fn balance(&mut self, crashes: f64) {
        let (mut queue, mut balance) = (RepairQueue::default(), Balance::new(self.capacities()));
        for _ in 0..100_000 {
            let mut commands = self.decide(&mut queue, &mut balance);
            if balance.is_complete() && commands.is_empty() {
                return;
            }
            for peer in &mut self.peers {
                peer.downtime = peer.downtime.saturating_sub(1);
            }
            if self.rng.random_bool(crashes) {
                self.crashes += 1;
                let at = self.rng.random_range(0..self.peers.len());
                self.peers[at].downtime = self.rng.random_range(1..6);
                // Every third crash hits the leader.
                if self.crashes % 3 == 1 {
                    commands.retain(|_| self.rng.random());
                    (queue, balance) = (RepairQueue::default(), Balance::new(self.capacities()));
                }
            }
            self.commit(commands);
            self.fetch();
        }
        panic!("the balance does not end");
    }

    /// Returns the bytes that each peer really stores.
    fn bytes(&self) -> Vec<u64> {
        let (mut bytes, mut next) = (vec![0; self.peers.len()], Some(PinSeq(0)));
        while let Some(from) = next {
            let page = query::pins(&self.state, from, 1000, &|_| true).unwrap();
            for (peer, sum) in self.peers.iter().zip(&mut bytes) {
                let stored = page
                    .items
                    .iter()
                    .filter(|pin| peer.stored.contains(pin.seq));
                *sum += stored.map(|pin| pin.spec.size).sum::<u64>();
            }
            next = page.next;
        }
        bytes
    }

    /// Runs a balance without faults, which must match its estimate. Returns the bytes of the peers.
    fn balance_as_estimated(&mut self) -> Vec<u64> {
        let mut estimate = BalanceEstimate::new(&self.capacities(), self.candidates());
        let mut next = Some(PinSeq(0));
        while let Some(from) = next {
            let page = query::pins(&self.state, from, 100, &|_| true).unwrap();
            let movable = self.movable(&page.items);
            next = estimate.examine(page, &movable);
        }
        self.balance(0.0);
        let (moved, levels) = estimate.after();
        let bytes: Vec<_> = self
            .peers
            .iter()
            .map(|p| levels.stored_by(&p.id).1)
            .collect();
        assert_eq!((moved.bytes, &bytes), (self.fetched_bytes, &self.bytes()));
        bytes
    }
}

/// Returns the difference between the largest and the smallest value, relative to the mean.
fn difference(bytes: &[u64]) -> f64 {
    let range = bytes.iter().max().unwrap() - bytes.iter().min().unwrap();
    range as f64 * bytes.len() as f64 / bytes.iter().sum::<u64>() as f64
}

#[test]
fn new_peers_get_their_share_despite_crashes() {
    let configured = |name, default| std::env::var(name).map_or(default, |n| n.parse().unwrap());
    let (pins, mut crashes): (u64, _) = (configured("BALANCE_PINS", 2000), 0);
    for seed in (0..configured("BALANCE_SEEDS", 6)).map(|n| FIRST_SEED + n) {
        let mut cluster = Cluster::new(&[("eu", 1); 5], pins, 1 + seed as u32 % 3, None);
        cluster.rng = StdRng::seed_from_u64(seed);
        cluster.peers[4].failures = 0.01;
        let necessary = cluster.bytes().iter().sum::<u64>() * 2 / 5;
        cluster.balance((5000.0 / pins as f64).min(0.2));
        let (left, moved) = (
            difference(&cluster.bytes()),
            cluster.fetched_bytes as f64 / necessary as f64,
        );
        println!(
            "seed {seed}: difference {left:.4} moved {moved:.4} crashes {}",
            cluster.crashes
        );
        assert!(left < 0.05 && moved <= 1.1, "seed {seed}");
        crashes += cluster.crashes;
    }
    assert!(crashes > 0);
}

#[test]
fn larger_peer_gets_larger_share() {
    let mut cluster = Cluster::new(&[("eu", 1), ("eu", 1), ("eu", 1), ("eu", 2)], 1000, 2, None);
    let mut bytes = cluster.balance_as_estimated();
    bytes[3] /= 2;
    assert!(difference(&bytes) < 0.05, "{bytes:?}");
    cluster.fetched_bytes = 0;
    cluster.balance(0.0);
    assert_eq!(cluster.fetched_bytes, 0);
}

#[test]
fn rules_and_spread_keep_copies_in_regions() {
    for rules in [Some("region=us:1,region=asia:1"), None] {
        let mut cluster = Cluster::new(
            &[("us", 1), ("asia", 1), ("eu", 1), ("eu", 1)],
            1000,
            3,
            rules,
        );
        cluster
            .allocate_by
            .extend(rules.is_none().then(|| "tag:region".into()));
        let (before, after) = (cluster.bytes(), cluster.balance_as_estimated());
        assert_eq!(before[..2], after[..2]);
        assert!(difference(&after[2..]) < 0.05, "{after:?}");
        assert_eq!(cluster.fetched_bytes, after[3]);
    }
}

#[test]
fn moves_to_failing_peer_are_undone() {
    let mut cluster = Cluster::new(&[("eu", 1); 4], 300, 3, None);
    cluster.peers[3].failures = 1.0;
    let before = cluster.bytes();
    cluster.balance(0.0);
    assert_eq!(cluster.bytes(), before);
    assert!(cluster.commands > 300 && cluster.peers[3].failed.is_empty());
}
