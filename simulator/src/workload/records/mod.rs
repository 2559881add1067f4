//! Clients that write, read, back up and restore tokens, sites, names and deny rules.
//!
//! These clients have their own random numbers, so a scenario without records runs as if they did
//! not exist.

mod backups;
mod reads;
mod restore;
mod writes;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ipfs_cluster_ctl::client::{Client, Error};

pub(crate) use self::backups::Backup;
use super::{Workload, clients::Clients, tcp};
use crate::{
    invariants::Violation,
    machines::peer::RunningPeer,
    records::{Key, Kind, Read, SLOTS, Write},
    simulation::Simulation,
    world::{HostId, Micros, Rng, World},
};

/// Time limit for a response.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum number of concurrent writes of a key. Each further one multiplies the possible orders.
const OPEN_WRITES_MAX: usize = 2;

/// Requests for records and their results.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// Writes in the order of the requests.
    pub(crate) writes: Vec<Write>,
    pub(crate) reads: Vec<Read>,
    /// Complete backups in the order of their arrival.
    pub(crate) backups: Vec<Arc<Backup>>,
    /// Number of acknowledged restores during the faults.
    pub(crate) restores: usize,
    /// Secrets of the acknowledged tokens, by the numbers of their writes.
    secrets: BTreeMap<usize, String>,
    /// Number of responses that were compared with the memory of their peers.
    pub(crate) compared: usize,
    /// First wrong response.
    pub(crate) violation: Option<Violation>,
}

impl Journal {
    /// Returns the writes for which clients wait.
    pub(crate) fn open_writes(&self) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(|write| write.end.is_none())
    }
}

/// Journal that the clients share. Cheap to clone.
#[derive(Debug, Clone, Default)]
struct SharedJournal(Arc<Mutex<Journal>>);

impl SharedJournal {
    fn lock(&self) -> MutexGuard<'_, Journal> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Source of random requests for records.
#[derive(Debug)]
pub(super) struct RecordWorkload {
    rng: Rng,
    next_at: Micros,
    journal: SharedJournal,
}

impl RecordWorkload {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(seed, "records"),
            next_at: 0,
            journal: SharedJournal::default(),
        }
    }

    fn random_key(&mut self) -> Key {
        let kind = self.rng.pick(&Kind::ALL).copied().unwrap_or(Kind::Token);
        Key::of(kind, self.rng.in_range(0, SLOTS - 1))
    }
}

/// Client of one peer.
#[derive(Clone)]
struct RecordClient {
    peer: HostId,
    running: RunningPeer,
    clients: Clients,
    journal: SharedJournal,
    world: World,
}

impl RecordClient {
    fn api(&self) -> Result<Client, Error> {
        self.clients.of(tcp(self.peer), TIMEOUT)
    }

    fn report(&self, property: &'static str, message: String) {
        let violation = Violation { property, message };
        self.journal.lock().violation.get_or_insert(violation);
    }
}

impl Workload {
    /// Returns whether clients write records.
    pub(crate) fn has_records(&self) -> bool {
        self.plan.records_per_second > 0
    }

    /// Locks the requests for records.
    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.records.journal.lock()
    }

    /// Sends the requests for records that are due: a write and a read, each to a random peer.
    pub(super) fn step_records(&mut self, sim: &Simulation) {
        if !self.has_records() {
            return;
        }
        self.step_backups(sim);
        let interval_max = 2_000_000 / self.plan.records_per_second;
        self.records.next_at = self.records.next_at.max(sim.now());
        while self.records.next_at <= sim.now() {
            self.records.next_at += self.records.rng.in_range(1, interval_max);
            self.write_record(sim);
            self.read_record(sim);
        }
    }

    fn write_record(&mut self, sim: &Simulation) {
        let key = self.records.random_key();
        let Some(client) = self.random_record_client(sim) else {
            return;
        };
        let mut journal = self.records.journal.lock();
        let open = journal.open_writes().filter(|write| write.key == key);
        if open.count() >= OPEN_WRITES_MAX {
            return;
        }
        let change = writes::random_change(&mut self.records.rng, &key, &journal.writes);
        let (from, end, number) = (sim.now(), None, journal.writes.len());
        let write = Write {
            key,
            change,
            from,
            end,
        };
        journal.writes.push(write.clone());
        drop(journal);
        self.spawn(sim, client.write(number, write));
    }

    fn read_record(&mut self, sim: &Simulation) {
        let key = self.records.random_key();
        let is_list = self.records.rng.chance_ppm(400_000);
        let is_newest = self.records.rng.chance_ppm(700_000);
        if let Some(client) = self.random_record_client(sim) {
            self.spawn(sim, client.read(key, is_list, is_newest));
        }
    }

    fn random_record_client(&mut self, sim: &Simulation) -> Option<RecordClient> {
        let peer = self.records.rng.in_range(1, self.peers.len() as u64);
        self.record_client(sim, usize::try_from(peer).ok()?)
    }

    /// Returns a client of a peer, unless the peer is stopped.
    fn record_client(&self, sim: &Simulation, peer: HostId) -> Option<RecordClient> {
        sim.host(peer).filter(|host| host.is_up())?;
        Some(RecordClient {
            peer,
            running: self.peers.get(peer.checked_sub(1)?)?.clone(),
            clients: self.clients.clone(),
            journal: self.records.journal.clone(),
            world: sim.world().clone(),
        })
    }

    fn spawn(&self, sim: &Simulation, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(clients) = sim.host(self.host) {
            clients.spawn(sim.now(), task);
        }
    }
}
