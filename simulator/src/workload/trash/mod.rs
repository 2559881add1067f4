//! Clients that remove and restore files, and then raise and edit their pins concurrently.
//!
//! Each file has one client, and exists only in the cluster. The clients have their own random numbers.

mod client;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use self::client::TrashClient;
use super::{
    Workload,
    content::{self, TRASH_FILES},
};
use crate::{
    invariants::Violation,
    scenario::Scenario,
    simulation::Simulation,
    world::{Micros, Rng},
};

/// Interval at which idle clients take a new file.
const START_INTERVAL_US: Micros = 500_000;

/// Progress of the client of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    #[default]
    Preparing,
    /// Only the trash keeps the content.
    Trashed,
    Restoring,
    /// A restore has reported the content as stored.
    Stored,
    /// The client has read the restored content.
    Read,
}

/// File that a client removes and restores.
#[derive(Debug, Default)]
pub(crate) struct TrashFile {
    pub(crate) started_at: Micros,
    pub(crate) stage: Stage,
    /// Whether a fault or an explicit collection may have destroyed the content.
    pub(crate) may_be_lost: bool,
    /// Whether a node with the content collected garbage in the stage [`Stage::Trashed`].
    pub(crate) has_met_collection: bool,
    pub(crate) is_finished: bool,
    /// Last failure of a request that the client repeats.
    pub(crate) obstacle: Option<Violation>,
    pub(crate) violation: Option<Violation>,
}

/// Files by number. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrashFiles(Arc<Mutex<BTreeMap<u64, TrashFile>>>);

impl TrashFiles {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, TrashFile>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct TrashWorkload {
    rng: Rng,
    clients: usize,
    has_tenant: bool,
    files: TrashFiles,
}

impl TrashWorkload {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: Rng::new(scenario.seed, "trash"),
            clients: scenario.peer_config.trash.clients.into(),
            has_tenant: scenario.peer_config.trash.tenant,
            files: TrashFiles::default(),
        }
    }
}

impl Workload {
    pub(crate) fn trash_files(&self) -> &TrashFiles {
        &self.trash.files
    }

    /// Gives an idle client the next file.
    pub(super) fn step_trash(&mut self, sim: &Simulation) {
        if !sim.now().is_multiple_of(START_INTERVAL_US) {
            return;
        }
        let mut files = self.trash.files.lock();
        let file = TRASH_FILES.start + files.len() as u64;
        let busy = files.values().filter(|file| !file.is_finished).count();
        if busy >= self.trash.clients || !TRASH_FILES.contains(&file) {
            return;
        }
        let (Some(host), Some(cid)) = (sim.host(self.host), content::cid(file)) else {
            return;
        };
        files.entry(file).or_default().started_at = sim.now();
        drop(files);
        let client = TrashClient {
            file,
            cid,
            rng: Mutex::new(Rng::new(self.trash.rng.next_u64(), "file")),
            tenant: (self.trash.has_tenant && file.is_multiple_of(3)).then_some("trash"),
            peers: self.peers.len(),
            clients: self.clients.clone(),
            files: self.trash.files.clone(),
            world: sim.world().clone(),
        };
        host.spawn(sim.now(), client.run());
    }
}
