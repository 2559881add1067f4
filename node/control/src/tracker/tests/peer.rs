//! Peer with a tracker, a state and a list of owned pins on disk, and a stub of an IPFS node.
//!
//! Jobs run in place, so the tests are deterministic.

use std::{collections::BTreeMap, future::ready, sync::Arc, time::Duration};

use futures::future::{BoxFuture, FutureExt};
use ipfs_cluster_consensus::storage::{StateStore, StateStoreOptions};
use ipfs_cluster_protocol::{
    command::{Command, CommandBatch, IfRev, Outcome, Session, SessionCommand},
    id::{Boot, ClusterId, Epoch, Incarnation, LogIndex, PinSeq},
    pin::{PinPhase, PinSpec, Replication},
    state::{apply, query},
    status::TableId,
};
use ipfs_cluster_runtime::{
    env::{Env, Executors, Job, JobExecutor, SerialExecutor, real, wall_clock},
    worker::Tasks,
};
use ipfs_cluster_tests::stubs::{cid, peer as member};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::Instant};

use super::node::Node;
use crate::{
    config,
    status::StatusTables,
    tracker::{MeasuredSize, RemovalReport, Tracker, TrackerParts, run},
};

struct InPlace;

impl Executors for InPlace {
    fn serial_executor(&self, _: &str) -> SerialExecutor {
        SerialExecutor::new(Arc::new(Self))
    }
}

impl JobExecutor for InPlace {
    fn submit(&self, job: Job) -> BoxFuture<'static, ()> {
        job();
        ready(()).boxed()
    }
}

const CLUSTER: ClusterId = ClusterId([7; 16]);
/// Timeout in virtual time.
const TIMEOUT: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Peer {
    pub(super) dir: TempDir,
    env: Env,
    pub(super) state: StateStore,
    pub(super) node: Arc<Node>,
    pub(super) tables: StatusTables,
    pub(super) tracker: Tracker,
    pub(super) gone: mpsc::Receiver<RemovalReport>,
    pub(super) counted: mpsc::Receiver<MeasuredSize>,
    pub(super) workers: usize,
    pub(super) queue_max: usize,
    pub(super) listed_pins_max: usize,
    /// Whether the tracker learns of commits.
    pub(super) reports_changes: bool,
    running: Tasks,
    n: u64,
}

fn tables() -> StatusTables {
    StatusTables::new(TableId {
        peer: member(1),
        incarnation: Incarnation(1),
        boot: Boot(1),
    })
}

impl Peer {
    /// Starts member 1 of a cluster with two members.
    pub(super) async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut env = real::env();
        env.executors = Arc::new(InPlace);
        let path = dir.path().join("state.redb");
        let state = StateStore::open(&env, path, StateStoreOptions::default())
            .await
            .unwrap();
        let (_, gone) = mpsc::channel(1);
        let (_, counted) = mpsc::channel(1);
        let mut peer = Self {
            dir,
            env,
            state,
            node: Arc::new(Node::default()),
            tables: tables(),
            tracker: Tracker::new().0,
            gone,
            counted,
            workers: 4,
            queue_max: 1000,
            listed_pins_max: 1000,
            reports_changes: true,
            running: Tasks::new(),
            n: 0,
        };
        let (cluster, epoch) = (CLUSTER, Epoch(1));
        peer.commit(Command::Init { cluster, epoch }).await;
        for n in 1..=2 {
            peer.commit(Command::AddMember {
                peer: member(n),
                incarnation: Incarnation(n.into()),
                name: String::new(),
                labels: BTreeMap::new(),
            })
            .await;
        }
        peer.restart();
        peer
    }

    /// Restarts the tracker without a clean stop.
    pub(super) fn restart(&mut self) {
        self.stop();
        let (tracker, inbox) = Tracker::new();
        let (gone, reports) = mpsc::channel(16);
        let (sizes, counted) = mpsc::channel(16);
        self.counted = counted;
        self.state
            .changes()
            .add_everything(self.state.position().rev);
        (self.tracker, self.gone, self.tables) = (tracker, reports, tables());
        let parts = TrackerParts {
            local_peer: member(1),
            cluster: CLUSTER,
            owned_pins_file: self.dir.path().join("owned-pins"),
            state: self.state.clone(),
            ipfs: self.node.clone(),
            tables: self.tables.clone(),
            removal_reports: gone,
            measured_sizes: sizes,
            config: config::Tracker {
                concurrent_pins: self.workers,
                max_pin_queue_size: self.queue_max,
                priority_pin_max_age: Duration::from_secs(3600),
            },
            scan_interval: Duration::from_secs(60),
            listed_pins_max: self.listed_pins_max,
            unpin_disable: false,
        };
        let env = self.env.clone();
        self.running
            .spawn_graceful("tracker", |stop| run(parts, inbox, env, stop));
    }

    /// Stops the tracker immediately.
    pub(super) fn stop(&mut self) {
        self.running = Tasks::new();
    }

    pub(super) async fn commit(&mut self, command: Command) {
        self.n += 1;
        let (index, n) = (LogIndex(self.n), self.n);
        let session = Session {
            origin: member(1),
            incarnation: Incarnation(1),
            boot: Boot(1),
            n,
            first_pending: n,
        };
        let entry = CommandBatch {
            time: wall_clock(),
            commands: vec![SessionCommand { session, command }],
        };
        let work = self.state.apply(move |job| {
            job.step(|tx, position| {
                let applied = apply(tx, index, &entry)?;
                position.rev = applied.rev;
                Ok(applied)
            })
        });
        let applied = work.await.unwrap();
        let done = matches!(applied.outcomes.as_slice(), [Outcome::Applied { .. }]);
        assert!(done, "{:?}", applied.outcomes);
        if self.reports_changes {
            self.state.changes().record(&applied.changes, applied.rev);
        }
    }

    pub(super) async fn pin(&mut self, n: u32) {
        let spec = PinSpec::new(cid(n), Replication::new(1, 1).unwrap());
        self.pin_as(spec, IfRev::Any).await;
    }

    pub(super) async fn pin_as(&mut self, spec: PinSpec, if_rev: IfRev) {
        let allocations = vec![member(1)];
        self.commit(Command::Pin {
            spec,
            allocations,
            if_rev,
        })
        .await;
    }

    pub(super) async fn unpin(&mut self, n: u32) {
        self.commit(Command::Unpin { cid: cid(n) }).await;
    }

    /// Commits the next removal report.
    pub(super) async fn report(&mut self) {
        let RemovalReport { seq, as_of, .. } = self.gone.recv().await.unwrap();
        let (peer, seqs) = (member(1), vec![seq]);
        self.commit(Command::ReportRemoved { peer, as_of, seqs })
            .await;
    }

    pub(super) async fn seq(&self, n: u32) -> PinSeq {
        let read = self
            .state
            .read(move |s| query::pin_or_tombstone_by_cid(s, &cid(n)));
        read.await.unwrap().unwrap().seq()
    }

    pub(super) async fn phase(&self, n: u32) -> Option<PinPhase> {
        let seq = self.seq(n).await;
        self.tables
            .read_own(|own| own.phases().get(seq).map(|(phase, _)| phase))
    }

    pub(super) async fn until_phase(&self, n: u32, phase: PinPhase) {
        let seq = self.seq(n).await;
        let in_phase = || {
            self.tables
                .read_own(|own| own.phases().get(seq).map(|(phase, _)| phase))
                == Some(phase)
        };
        self.until(in_phase).await;
    }

    /// Waits in virtual time until a condition is true.
    pub(super) async fn until(&self, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition() {
            assert!(Instant::now() < deadline, "timeout");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
