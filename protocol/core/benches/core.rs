//! Measures the work of a leader per pin: placement, codec of log entries, and state machine.
//!
//! ```sh
//! cargo bench -p ipfs-cluster-protocol --bench core -- apply
//! ```

#![allow(clippy::unwrap_used, reason = "a failing benchmark should panic")]

use std::{collections::BTreeMap, hint::black_box};

use criterion::{BatchSize, Criterion, Throughput};

use ipfs_cluster_core::{
    command::{Command, CommandBatch, ENTRY_FORMAT, IfRev, Outcome, Session, SessionCommand},
    gossip::{Metric, MetricVersion},
    id::{Boot, Cid, ClusterId, Epoch, Incarnation, LogIndex, PeerId},
    limits::ENTRY_BYTES_MAX,
    pin::{PinSpec, Replication},
    placement::{Availability, Candidate, Candidates, FREE_SPACE, PlacementRequest, Rules, place},
    state::{EntryResult, MemoryState, apply},
    time::Timestamp,
};

const MEMBERS: u8 = 20;
/// Number of pins per log entry.
const ENTRY_PINS: u32 = 100;
/// Number of log entries that the state contains before a measurement.
const ENTRIES: u32 = 100;
const REPLICATION: Replication = Replication::Factor { min: 2, max: 3 };

fn peer(n: u8) -> PeerId {
    PeerId::from_bytes(&[&[0x12, 0x20], [n; 32].as_slice()].concat()).unwrap()
}

fn cid(n: u32) -> Cid {
    let digest = n.to_be_bytes().repeat(8);
    Cid::from_bytes(&[&[0x01, 0x55, 0x12, 0x20], digest.as_slice()].concat()).unwrap()
}

/// State of a cluster, with the next log index.
#[derive(Clone)]
struct Cluster {
    state: MemoryState,
    index: u64,
}

impl Cluster {
    /// Creates a cluster of [`MEMBERS`] peers without pins.
    fn new() -> Self {
        let (state, index) = (MemoryState::default(), 1);
        let mut cluster = Self { state, index };
        let (id, epoch) = (ClusterId([7; 16]), Epoch(1));
        cluster.apply(&entry(0, vec![Command::Init { cluster: id, epoch }]));
        for n in 1..=MEMBERS {
            let add = Command::AddMember {
                peer: peer(n),
                incarnation: Incarnation(cluster.index),
                name: String::new(),
                labels: BTreeMap::new(),
            };
            cluster.apply(&entry(u64::from(n), vec![add]));
        }
        cluster
    }

    fn apply(&mut self, entry: &CommandBatch) -> EntryResult {
        let result = apply(&mut self.state, LogIndex(self.index), entry).unwrap();
        self.index += 1;
        result
    }
}

/// Returns a log entry. The numbers of its commands follow `last_command`.
fn entry(last_command: u64, commands: Vec<Command>) -> CommandBatch {
    let session = |n| Session {
        origin: peer(1),
        // Log index of the first `AddMember`.
        incarnation: Incarnation(2),
        boot: Boot(1),
        n,
        first_pending: n,
    };
    let numbered = commands.into_iter().zip(last_command + 1..);
    let command = |(command, n)| SessionCommand {
        session: session(n),
        command,
    };
    CommandBatch {
        time: Timestamp(1_000_000),
        commands: numbered.map(command).collect(),
    }
}

/// Returns log entry `n` with new pins.
fn pins(n: u32) -> CommandBatch {
    let first = n * ENTRY_PINS;
    let pin = |n| Command::Pin {
        spec: PinSpec::new(cid(n), REPLICATION),
        allocations: (0..3).map(|copy| peer((n % 18) as u8 + copy + 1)).collect(),
        if_rev: IfRev::Absent,
    };
    let pins = first..first + ENTRY_PINS;
    entry(1_000 + u64::from(first), pins.map(pin).collect())
}

fn candidates() -> Candidates {
    let mut candidates = Candidates::new(vec!["tag:zone".to_owned(), FREE_SPACE.to_owned()]);
    for n in 1..=MEMBERS {
        let metric = |name: &str, value: String, weight| Metric {
            name: name.to_owned(),
            peer: peer(n),
            value,
            weight,
            partitionable: name != FREE_SPACE,
            valid: true,
            version: MetricVersion::default(),
            taken_at: Timestamp(0),
            ttl_ms: 30_000,
        };
        let free = (1 << 40) + i64::from(n);
        let zone = metric("tag:zone", (n % 3).to_string(), 0);
        candidates.insert(Candidate {
            metrics: vec![Some(zone), Some(metric(FREE_SPACE, free.to_string(), free))],
            ..Candidate::new(peer(n), Availability::Up)
        });
    }
    candidates
}

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    let mut cluster = Cluster::new();
    for n in 0..ENTRIES {
        cluster.apply(&pins(n));
    }
    let next = pins(ENTRIES);
    let result = cluster.clone().apply(&next);
    let is_applied = |outcome: &Outcome| matches!(outcome, Outcome::Applied { .. });
    assert!(result.outcomes.iter().all(is_applied), "{result:?}");

    let mut group = criterion.benchmark_group("entry of 100 pins");
    group.throughput(Throughput::Elements(ENTRY_PINS.into()));
    group.bench_function("apply", |bencher| {
        let apply = |cluster: &mut Cluster| cluster.apply(&next);
        bencher.iter_batched_ref(|| cluster.clone(), apply, BatchSize::LargeInput);
    });
    group.bench_function("encode", |bencher| {
        bencher.iter(|| ENTRY_FORMAT.encode(black_box(&next)));
    });
    let bytes = ENTRY_FORMAT.encode(&next);
    group.bench_function("decode", |bencher| {
        let decode = |bytes| ENTRY_FORMAT.decode::<CommandBatch>(bytes, ENTRY_BYTES_MAX);
        bencher.iter(|| decode(black_box(&bytes)).unwrap());
    });
    group.finish();

    let (candidates, cid) = (candidates(), cid(1));
    let request = PlacementRequest {
        cid: &cid,
        size: 1_000_000,
        replication: REPLICATION,
        user_allocations: &[],
        rules: Rules::NONE,
        holders: &[],
        excluded: &[],
    };
    criterion.bench_function("placement on 20 peers", |bencher| {
        bencher.iter(|| place(black_box(&request), &candidates).unwrap());
    });
    criterion.final_summary();
}
