//! Clients that edit mutable files through all peers during collections, and read them back through others.
//!
//! Each client has a directory, and uses each name once. It forgets a name after an edit with an unknown outcome.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use ipfs_cluster_protocol::api::tenant::{TENANT_HEADER, TenantSettings};
use tokio::time::{sleep, timeout};

use super::{
    Workload,
    clients::Clients,
    http::{self, Body, Reply},
    links::LinkClient,
    puts::{self, Put, PutClient},
    tcp,
};
use crate::{
    invariants::Violation,
    machines::peer::PROXY_PORT,
    scenario::Scenario,
    simulation::Simulation,
    world::{Micros, Rng, World},
};

const START_INTERVAL_US: Micros = 250_000;
const TIMEOUT: Duration = Duration::from_secs(12);
const PAUSE: Duration = Duration::from_millis(300);
const EDITS: usize = 8;
pub(crate) const TENANT: &str = "files";
/// Size in bytes of a file that does not travel with its edit.
const LARGE_BYTES: usize = 140_000;

#[derive(Debug, Default)]
pub(crate) struct FilesState {
    /// Clients that have not finished, with the last failure of the read that they repeat.
    pub(crate) busy: BTreeMap<u64, Option<Violation>>,
    /// First response that contradicts an acknowledged edit.
    pub(crate) violation: Option<Violation>,
    /// Whether a fault may have destroyed all copies.
    pub(crate) may_be_lost: bool,
    /// Numbers of the sent edits, and of the acknowledged ones.
    pub(crate) sent: u64,
    pub(crate) acknowledged: u64,
    /// Acknowledged blocks, and the number of those whose copies the run has counted.
    pub(crate) puts: Vec<Put>,
    pub(crate) counted_puts: usize,
    /// Number of the clients that have started to send such blocks.
    put_clients: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FilesWorkload {
    seed: u64,
    clients: usize,
    /// The proxy leaves the files of the operator to a Kubo node that cannot list them.
    pub(super) has_kubo: bool,
    /// Multiaddr of the node that provides the blocks for `pin/add` and `pin/update`.
    pub(super) origin: Option<String>,
    /// Maximum error of the log time.
    pub(super) clock_error: Micros,
    state: Arc<Mutex<FilesState>>,
}

impl FilesWorkload {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            seed: scenario.seed,
            clients: scenario.peer_config.file_clients.into(),
            has_kubo: scenario.kubo_peers > 0,
            origin: None,
            clock_error: scenario.clock_error_max() * 1_000_000,
            state: Arc::default(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, FilesState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Workload {
    pub(crate) fn files(&self) -> MutexGuard<'_, FilesState> {
        self.files.lock()
    }

    /// Gives an idle client the next directory.
    pub(super) fn step_files(&self, sim: &Simulation) {
        let (now, number) = (sim.now(), sim.now() / START_INTERVAL_US);
        if now.is_multiple_of(START_INTERVAL_US)
            && self.files().busy.len() < self.files.clients
            && let Some(host) = sim.host(self.host)
        {
            self.files().busy.insert(number, None);
            let client = FilesClient {
                number,
                is_tenant: self.files.has_kubo || number % 3 > 0,
                rng: Rng::new(self.files.seed ^ (number << 32), "files"),
                peers: self.peers.len(),
                clients: self.clients.clone(),
                all: self.files.clone(),
                world: sim.world().clone(),
                known: BTreeMap::new(),
            };
            host.spawn(now, client.run());
        }
    }
}

/// Size of a file, and the text at its end.
type Content = (usize, String);

struct FilesClient {
    number: u64,
    is_tenant: bool,
    rng: Rng,
    peers: usize,
    clients: Clients,
    all: FilesWorkload,
    world: World,
    /// Acknowledged contents by path. `None` after a removal.
    known: BTreeMap<String, Option<Content>>,
}

impl FilesClient {
    async fn run(mut self) {
        let result = Box::pin(self.edit_files()).await.map_err(|e| e.to_string());
        self.world.note(format_args!(
            "client of files {} ends: {result:?}",
            self.number
        ));
        if self.number.is_multiple_of(2) {
            Box::pin(self.put_blocks()).await;
        }
        for (path, content) in self.known.clone() {
            while let Err(error) = Box::pin(self.check(&path, content.as_ref())).await
                && !self.all.lock().may_be_lost
            {
                let (property, message) = ("files-readable", format!("{path}: {error:#}"));
                let obstacle = Some(Violation { property, message });
                self.all.lock().busy.insert(self.number, obstacle);
                sleep(PAUSE).await;
            }
        }
        self.all.lock().busy.remove(&self.number);
    }

    async fn edit_files(&mut self) -> Result<()> {
        if self.is_tenant {
            let mut settings = TenantSettings::default();
            (
                settings.replication_factor_min,
                settings.replication_factor_max,
            ) = (Some(1), Some(2));
            let peer = self.any_peer();
            let api = self.clients.of(tcp(peer), TIMEOUT)?;
            api.set_tenant(TENANT, &settings).await?;
        }
        for step in 0..EDITS {
            let changed = Box::pin(self.edit(step)).await.unwrap_or_default();
            for (path, content) in changed {
                // Another peer shows the edit at once.
                let _ = Box::pin(self.check(&path, content.as_ref())).await;
                self.known.insert(path, content);
            }
            if self.rng.in_range(0, 11) == 0 {
                let peer = self.any_peer();
                let _ = self.clients.of(tcp(peer), TIMEOUT)?.gc(false).await;
            }
        }
        if self.is_tenant && self.rng.in_range(0, 2) == 0 {
            let peers = [(); 4].map(|()| self.any_peer());
            let client = LinkClient {
                number: self.number,
                tenant: TENANT,
                peers,
                clients: &self.clients,
            };
            let found = Box::pin(client.run()).await?;
            let mut state = self.all.lock();
            state.violation = state.violation.take().or(found);
        }
        Ok(())
    }

    async fn put_blocks(&mut self) {
        let number = self.all.lock().put_clients;
        if number == puts::CLIENTS_MAX {
            return;
        }
        self.all.lock().put_clients += 1;
        let client = PutClient {
            number,
            is_tenant: self.is_tenant,
            peers: std::array::from_fn(|_| self.any_peer()),
            clients: &self.clients,
            all: &self.all,
        };
        let failures = client.run().await;
        self.world
            .note(format_args!("client of blocks {number} ends: {failures:?}"));
    }

    /// Sends a random edit, and returns the paths that it has changed.
    async fn edit(&mut self, step: usize) -> Result<Vec<(String, Option<Content>)>> {
        let new = format!("/{}/{}/{step}", self.number % 4, self.number);
        let text = format!("<{new}>");
        let mut present = self
            .known
            .iter()
            .filter_map(|(path, c)| Some((path.clone(), c.clone()?)));
        let old = present.nth(self.rng.in_range(0, 2) as usize);
        let (command, data, changed) = match (self.rng.in_range(0, 7), old) {
            (0, Some((path, _))) => (format!("rm?arg={path}"), String::new(), vec![(path, None)]),
            (1, Some((path, content))) => (
                format!("mv?arg={path}&arg={new}"),
                String::new(),
                vec![(path, None), (new, Some(content))],
            ),
            (2, Some((path, (size, _)))) => (
                format!("write?arg={path}&offset={size}"),
                text.clone(),
                vec![(path, Some((size + text.len(), text)))],
            ),
            (kind, _) => {
                let data = text.repeat(if kind == 3 {
                    LARGE_BYTES / text.len()
                } else {
                    1
                });
                let changed = vec![(new.clone(), Some((data.len(), text)))];
                (
                    format!("write?arg={new}&create=true&parents=true"),
                    data,
                    changed,
                )
            }
        };
        self.known
            .retain(|path, _| changed.iter().all(|(other, _)| other != path));
        self.all.lock().sent += 1;
        let reply = self.send(&command, Body::file(data.as_bytes())).await?;
        ensure!(reply.acknowledges(""), "{}", reply.body());
        self.all.lock().acknowledged += 1;
        Ok(changed)
    }

    /// Reads the end of a file. Fails without a definite response.
    async fn check(&mut self, path: &str, content: Option<&Content>) -> Result<()> {
        let offset = content.map_or(0, |(size, end)| size - end.len());
        let reply = self
            .send(&format!("read?arg={path}&offset={offset}"), Body::empty())
            .await?;
        let is_missing = reply.body().contains("file does not exist");
        if !(is_missing || reply.acknowledges("") || reply.body().contains("past end of file")) {
            bail!("{}", reply.body());
        }
        let mut state = self.all.lock();
        if !content.map_or(is_missing, |(_, end)| reply.acknowledges(end)) && !state.may_be_lost {
            state.violation.get_or_insert(Violation {
                property: "files-acknowledged",
                message: format!(
                    "{path} should be {content:?}, but a peer responds {:?}",
                    reply.body()
                ),
            });
        }
        Ok(())
    }

    async fn send(&mut self, command: &str, body: Body) -> Result<Reply> {
        let (request, peer) = (format!("POST /api/v0/files/{command}"), self.any_peer());
        let header = match self.is_tenant {
            true => format!("{TENANT_HEADER}: {TENANT}\r\n"),
            false => String::new(),
        };
        let sent = http::send_with(
            &*self.clients.connector,
            (peer, PROXY_PORT),
            (&request, &header),
            body,
        );
        timeout(TIMEOUT, sent).await?.ok().context("no response")
    }

    fn any_peer(&mut self) -> usize {
        1 + self.rng.in_range(0, self.peers as u64 - 1) as usize
    }
}
