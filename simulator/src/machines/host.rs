//! Simulated host: its disk, its clock, and the process runs of its program.

use std::{cell::Cell, fmt, sync::Arc, time::Duration};

use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use ipfs_cluster_protocol::{command::FEATURE_LEVEL_MAX, mutation};
use ipfs_cluster_runtime::env::{Env, LocalDiscovery};
use tokio::{runtime::Runtime, task::JoinHandle, time::Instant};

use crate::{
    disk::{Crash, SimDisk},
    executor::SimExecutors,
    interpose,
    network::{SimSockets, SimTransportFactory},
    world::{HostId, Micros, World},
};

/// Program of a host. One value serves all process runs.
pub trait Program {
    /// Executes one process run, starting from the content of the disk.
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>>;

    /// Drops all handles of the process run after its end. The disk is fenced before the call.
    fn release_handles(&mut self) {}
}

impl<F: FnMut(Env) -> BoxFuture<'static, Result<(), String>>> Program for F {
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>> {
        self(env)
    }
}

/// Maximum delay of timers on a host without input. Packets and completed disk jobs are processed
/// without this delay.
const IDLE_STEP_US: Micros = 4_000;

/// Result of a program that ended by itself.
pub type Exit = Result<(), String>;

struct ProcessRun {
    runtime: Runtime,
    main: Option<JoinHandle<Exit>>,
    /// Clock of the runtime at `started_at`.
    clock: Instant,
    started_at: Micros,
    /// Virtual time that the runtime has reached.
    clock_at: Cell<Micros>,
    /// Whether the runtime has a new task.
    has_new_task: Cell<bool>,
}

impl ProcessRun {
    /// Runs all tasks up to this time, including those that a timer starts at this time.
    fn run(&self, until: Micros) {
        let due = self.clock + Duration::from_micros(until.saturating_sub(self.started_at));
        self.runtime.block_on(async {
            tokio::time::sleep_until(due).await;
            tokio::task::yield_now().await;
        });
        self.clock_at.set(until);
    }
}

/// Host with its program.
pub struct Host {
    id: HostId,
    name: String,
    disk: SimDisk,
    program: Box<dyn Program>,
    process: Option<ProcessRun>,
    /// Error of the wall clock: offset and drift.
    wall_offset_ns: i64,
    wall_drift_ppm: i64,
    /// Highest feature level of the current or next process run.
    feature_level: u32,
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host")
            .field("name", &self.name)
            .field("up", &self.is_up())
            .finish_non_exhaustive()
    }
}

impl Host {
    pub(crate) fn new(id: HostId, name: String, seed: u64, program: Box<dyn Program>) -> Self {
        Self {
            id,
            name,
            disk: SimDisk::new(seed, id),
            program,
            process: None,
            wall_offset_ns: 0,
            wall_drift_ppm: 0,
            feature_level: FEATURE_LEVEL_MAX,
        }
    }

    /// Returns the number of the host.
    #[must_use]
    pub fn id(&self) -> HostId {
        self.id
    }

    /// Returns the name of the host in the trace.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the disk.
    #[must_use]
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Returns whether the program runs.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Sets the offset and the drift of the wall clock.
    pub fn set_wall_clock(&mut self, offset: i64, drift_ppm: i64) {
        self.wall_offset_ns = offset;
        self.wall_drift_ppm = drift_ppm;
    }

    /// Lets the program act as an earlier version until its process run ends.
    pub(crate) fn cap_feature_level(&mut self, level: u32) {
        self.feature_level = level;
    }

    pub(crate) fn feature_level(&self) -> u32 {
        self.feature_level
    }

    fn enter(&self, at: Micros) {
        mutation::cap_level(self.feature_level);
        let at = i64::try_from(at).unwrap_or(i64::MAX);
        // 1 ppm of a microsecond is 0.001 ns.
        let drift = at.saturating_mul(self.wall_drift_ppm) / 1_000;
        interpose::set_host(self.id, self.wall_offset_ns.saturating_add(drift));
    }

    pub(crate) fn start(&mut self, world: &World) -> std::io::Result<()> {
        if self.process.is_some() {
            return Ok(());
        }
        let booted = {
            let mut shared = world.lock();
            shared.network.connect_host(self.id);
            shared.trace(format_args!("boot {}", self.name));
            shared.now
        };
        self.enter(booted);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .on_thread_unpark(interpose::clear_cached_time)
            .build()?;
        let clock = runtime.block_on(async { Instant::now() });
        let main = {
            let _inside = runtime.enter();
            runtime.spawn(self.program.main(self.env(world)))
        };
        interpose::set_host(0, 0);
        self.process = Some(ProcessRun {
            runtime,
            main: Some(main),
            clock,
            started_at: booted,
            clock_at: Cell::new(booted),
            has_new_task: Cell::new(true),
        });
        Ok(())
    }

    fn env(&self, world: &World) -> Env {
        let sockets = Arc::new(SimSockets {
            world: world.clone(),
            host: self.id,
        });
        Env {
            transport: Arc::new(SimTransportFactory {
                world: world.clone(),
                host: self.id,
            }),
            disk: Arc::new(self.disk.files()),
            executors: Arc::new(SimExecutors::new(self.disk.clone())),
            listen: sockets.clone(),
            connect: sockets,
            discovery: Arc::new(NoDiscovery),
        }
    }

    /// Returns whether the host must run in this step, even without a packet.
    pub(crate) fn is_due(&self, now: Micros) -> bool {
        self.process.as_ref().is_some_and(|process| {
            process.has_new_task.get()
                || process.clock_at.get() + IDLE_STEP_US <= now
                || self.disk.next_completion().is_some_and(|at| at <= now)
        })
    }

    /// Runs all tasks up to a time at which the host receives input.
    pub(crate) fn advance_to(&self, until: Micros) {
        if let Some(process) = &self.process
            && process.clock_at.get() < until
        {
            self.enter(until);
            process.run(until);
            interpose::set_host(0, 0);
        }
    }

    /// Runs all tasks up to this time. Returns the result if the program ends.
    pub(crate) fn step(&mut self, until: Micros) -> Option<Exit> {
        self.enter(until);
        let process = self.process.as_mut()?;
        process.has_new_task.set(false);
        process.run(until);
        self.disk.remove_completions(until);
        let ended = process.main.take_if(|main| main.is_finished());
        let exit = ended.map(|main| {
            process
                .runtime
                .block_on(main)
                .unwrap_or_else(|panic| Err(panic.to_string()))
        });
        interpose::set_host(0, 0);
        exit
    }

    /// Spawns a task on the runtime of the host.
    pub fn spawn(&self, now: Micros, task: impl Future<Output = ()> + Send + 'static) {
        self.advance_to(now);
        if let Some(process) = &self.process {
            process.runtime.spawn(task);
            process.has_new_task.set(true);
        }
    }

    /// Ends the current process run. The next run finds only the data that this kind of crash
    /// keeps.
    pub(crate) fn crash(&mut self, world: &World, kind: Crash, silent: bool) {
        let now = world.lock().now;
        self.advance_to(now);
        let Some(process) = self.process.take() else {
            return;
        };
        // Stores commit and streams close cleanly when they are dropped, so the disk and the
        // network must reject this first.
        self.disk.fence();
        world.lock().network.disconnect_host(self.id, silent);
        self.enter(now);
        self.program.release_handles();
        drop(process);
        self.feature_level = FEATURE_LEVEL_MAX;
        let lost = self.disk.crash(kind, now);
        interpose::set_host(0, 0);
        world.note(format_args!(
            "crash {} {kind:?}: {lost} bytes lost",
            self.name
        ));
    }
}

/// Discovery without multicast.
struct NoDiscovery;

impl LocalDiscovery for NoDiscovery {
    fn discover(&self, _: &str, _: Vec<String>) -> BoxStream<'static, String> {
        stream::empty().boxed()
    }
}
