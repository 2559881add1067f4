//! Tests the production state store on the simulated disk: which commits survive a crash.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use ipfs_cluster_consensus::storage::{Position, StateStore, StateStoreOptions};
use ipfs_cluster_protocol::{id::Rev, state::tx::Table};
use ipfs_cluster_runtime::env::Env;
use ipfs_cluster_sim::{
    disk::Crash, machines::host::Program, simulation::Simulation, world::Trace,
};

/// Opens the store in each process run, records its position and applies ten commits. The first
/// four commits are synced.
#[derive(Clone, Default)]
struct StoreProgram {
    /// Position of the store at the start of each process run.
    found: Arc<Mutex<Vec<Position>>>,
    applied: Arc<Mutex<Rev>>,
    /// Handle that outlives the crash, like those of a real peer.
    held: Arc<Mutex<Option<StateStore>>>,
}

const SYNCED: u64 = 4;
const COMMITS: u64 = 10;

async fn commit(store: &StateStore, rev: u64) -> Result<(), String> {
    let work = move |job: &mut ipfs_cluster_consensus::storage::ApplyTransaction<'_>| {
        job.step(|tx, position| {
            position.rev = Rev(rev);
            tx.put(Table::Cid, &rev.to_be_bytes(), &[0; 2000])
        })
    };
    store.apply(work).await.map_err(|e| e.to_string())
}

impl StoreProgram {
    async fn run(self, env: Env) -> Result<(), String> {
        let dir = PathBuf::from("/peer/state");
        env.disk.create_dir_all(&dir).map_err(|e| e.to_string())?;
        env.disk.sync_dir(&dir).map_err(|e| e.to_string())?;
        let store = StateStore::open(&env, dir.join("state.redb"), StateStoreOptions::default())
            .await
            .map_err(|e| e.to_string())?;
        let start = store.position();
        self.found.lock().unwrap().push(start.clone());
        *self.held.lock().unwrap() = Some(store.clone());
        for n in 1..=COMMITS {
            commit(&store, start.rev.0 + n).await?;
            *self.applied.lock().unwrap() = Rev(start.rev.0 + n);
            if n == SYNCED {
                store.sync().await.map_err(|e| e.to_string())?;
            }
        }
        futures::future::pending().await
    }
}

impl Program for StoreProgram {
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>> {
        self.clone().run(env).boxed()
    }

    fn release_handles(&mut self) {
        *self.held.lock().unwrap() = None;
    }
}

/// Returns the revision at the start of the second process run. The first run crashes after `wait`.
fn second_start(seed: u64, kind: Crash, wait: Duration) -> u64 {
    let mut sim = Simulation::new(seed, Trace::new(None));
    let program = StoreProgram::default();
    let host = sim.add_host("store", program.clone());
    sim.start_host(host).unwrap();
    let applied = program.applied.clone();
    let done = sim.run_until(Duration::from_secs(2), |_| {
        *applied.lock().unwrap() == Rev(COMMITS)
    });
    assert!(done, "{:?}", sim.take_exits());
    sim.run_for(wait);
    sim.crash_host(host, kind, true);
    sim.start_host(host).unwrap();
    sim.run_for(Duration::from_secs(1));
    assert!(sim.take_exits().is_empty(), "the store did not open again");
    let found = program.found.lock().unwrap();
    found[1].rev.0
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn power_loss_drops_unsynced_commits() {
    for seed in 0..20 {
        let rev = second_start(seed, Crash::PowerLoss, Duration::ZERO);
        assert_eq!(rev, SYNCED, "seed {seed}");
    }
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn crash_drops_flushed_unsynced_commits() {
    // The flusher has written the commits without a sync. Without the fence, the store would sync
    // them when it is dropped.
    for seed in 0..20 {
        for kind in [Crash::PowerLoss, Crash::Kill] {
            let rev = second_start(seed, kind, Duration::from_secs(3));
            assert_eq!(rev, SYNCED, "seed {seed} {kind:?}");
        }
    }
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn power_loss_keeps_commits_synced_by_flusher() {
    for seed in 0..5 {
        let rev = second_start(seed, Crash::PowerLoss, Duration::from_secs(10));
        assert_eq!(rev, COMMITS, "seed {seed}");
    }
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn store_opens_after_a_crash_during_its_creation() {
    for (step, kind) in (0..100).zip([Crash::PowerLoss, Crash::Kill].into_iter().cycle()) {
        let mut sim = Simulation::new(step, Trace::new(None));
        let program = StoreProgram::default();
        let host = sim.add_host("store", program.clone());
        sim.start_host(host).unwrap();
        sim.run_for(Duration::from_micros(300 * step));
        sim.crash_host(host, kind, true);
        program.found.lock().unwrap().clear();
        sim.start_host(host).unwrap();
        sim.run_for(Duration::from_secs(1));
        let starts = program.found.lock().unwrap().len();
        assert_eq!(starts, 1, "step {step}: {:?}", sim.take_exits());
    }
}
