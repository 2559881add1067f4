//! Clients that save versions of folders during collections, removals of the base and damage, and read them back.
//!
//! Each folder has one client, and exists only in the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU64,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{TryStreamExt, future::join};
use ipfs_cluster_ctl::client::{
    Client, ExactEntry,
    upload::{FileCache, UploadEvent, UploadGoal, UploadJob, hash},
};
use ipfs_cluster_protocol::{
    api::{
        add::AddParams, folder::VersionOptions, query::Query, status::TrackerStatus,
        tenant::TenantSettings, verify::VerifySelection,
    },
    id::Cid,
    tree::TREE_NAME,
};
use tokio::time::{sleep, timeout};

use super::{Workload, clients::Clients, tcp};
use crate::{
    invariants::Violation,
    scenario::Scenario,
    simulation::Simulation,
    world::{Micros, Rng, World},
};

const START_INTERVAL_US: Micros = 500_000;
const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(300);
const TENANT: &str = "folders";
const NIGHTS: usize = 4;
/// With this many chunks, a client asks before it sends.
const FILES: usize = 3;
const CHUNKS_PER_FILE: usize = 90;
const CHUNK_BYTES: usize = 64;
/// Maximum time from the start of an upload to its disturbance.
const RACE_MS_MAX: u64 = 150;

/// Returns whether a pin with this name can be a version, or its upload.
pub(super) fn is_version_name(name: &str) -> bool {
    name.is_empty() || name.starts_with("folder") || name == TREE_NAME
}

/// Folder whose client has not finished.
#[derive(Debug, Default)]
pub(crate) struct BusyFolder {
    pub(crate) started_at: Micros,
    pub(crate) roots: BTreeSet<Cid>,
    /// Whether a fault may have destroyed all copies.
    pub(crate) may_be_lost: bool,
    /// Bytes in which the run has to flip a bit on all disks.
    pub(crate) damage: Option<Bytes>,
    /// Last failure of a request that the client repeats.
    pub(crate) obstacle: Option<Violation>,
}

#[derive(Debug, Default)]
pub(crate) struct FolderState {
    pub(crate) busy: BTreeMap<u64, BusyFolder>,
    /// Roots of all uploads. Those that have failed may stay pinned without their content.
    pub(crate) roots: BTreeSet<Cid>,
    /// Numbers of the versions that were read back, and of those that followed damage.
    pub(crate) whole: u64,
    pub(crate) repaired: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FolderWorkload {
    seed: u64,
    clients: usize,
    /// Whether no fault makes a peer forget or hide damage. One run must then repair it.
    is_calm: bool,
    has_damage: bool,
    state: Arc<Mutex<FolderState>>,
}

impl FolderWorkload {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            seed: scenario.seed,
            clients: scenario.peer_config.folder_clients.into(),
            is_calm: scenario.faults.is_empty(),
            has_damage: scenario.kubo_peers == 0,
            state: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, FolderState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Workload {
    pub(crate) fn folders(&self) -> MutexGuard<'_, FolderState> {
        self.folders.lock()
    }

    /// Gives an idle client the next folder.
    pub(super) fn step_folders(&self, sim: &Simulation) {
        let now = sim.now();
        if now.is_multiple_of(START_INTERVAL_US)
            && self.folders().busy.len() < self.folders.clients
            && let Some(host) = sim.host(self.host)
        {
            host.spawn(now, self.folder_client(sim).run());
        }
    }

    /// Lets the operator unpin those of the CIDs that clients have uploaded, as soon as all of these have finished.
    pub(crate) fn give_up_versions(&self, sim: &Simulation, cids: &BTreeSet<Cid>) {
        let roots = cids & &self.folders().roots;
        if !roots.is_empty()
            && self.folders().busy.is_empty()
            && let Some(host) = sim.host(self.host)
        {
            let mut client = self.folder_client(sim);
            client.with_folder(|folder| folder.roots = roots);
            host.spawn(sim.now(), async move {
                for tenant in [None, Some(TENANT)] {
                    client.tenant = tenant;
                    client.unpin_roots().await;
                }
                client.all.lock().busy.remove(&client.number);
            });
        }
    }

    /// Returns the client of a new folder, which is busy from now on.
    fn folder_client(&self, sim: &Simulation) -> FolderClient {
        let number = sim.now() / START_INTERVAL_US;
        self.folders().busy.entry(number).or_default().started_at = sim.now();
        FolderClient {
            number,
            name: format!("folder{number}"),
            tenant: number.is_multiple_of(3).then_some(TENANT),
            rng: Rng::new(self.folders.seed ^ (number << 32), "folder").into(),
            peers: self.peers.len(),
            clients: self.clients.clone(),
            all: self.folders.clone(),
            world: sim.world().clone(),
        }
    }
}

struct FolderClient {
    number: u64,
    name: String,
    tenant: Option<&'static str>,
    rng: Mutex<Rng>,
    peers: usize,
    clients: Clients,
    all: FolderWorkload,
    world: World,
}

/// Contents and revisions of the files.
type Files = [(Bytes, u64); FILES];

impl FolderClient {
    async fn run(self) {
        let result = Box::pin(self.save_versions())
            .await
            .map_err(|e| e.to_string());
        self.world
            .note(format_args!("client of {} ends: {result:?}", self.name));
        self.repeat("requests-completed", || self.remove()).await;
        self.all.lock().busy.remove(&self.number);
    }

    async fn save_versions(&self) -> Result<()> {
        if let Some(tenant) = self.tenant {
            self.api()?
                .acting_as(None)
                .set_tenant(tenant, &TenantSettings::default())
                .await?;
        }
        let (mut files, mut cache) = ([(); FILES].map(|()| self.new_file()), FileCache::default());
        for _ in 0..NIGHTS {
            files[self.draw(FILES as u64 - 1) as usize] = self.new_file();
            if self.draw(4) == 0 {
                cache = FileCache::default();
            }
            let (saved, may_be_removed) = join(self.save(&files, &cache), self.disturb()).await;
            // A failed request may take effect later.
            let (root, may_be_removed) = (
                saved.map(|(root, next)| {
                    cache = next;
                    root
                })?,
                may_be_removed?,
            );
            if may_be_removed && !self.exists().await? {
                continue;
            }
            self.repeat("version-whole", || self.read(root, &files))
                .await;
            self.all.lock().whole += 1;
            if self.all.has_damage && self.draw(5) == 0 {
                return Box::pin(self.damage_and_repair(root, &files, &cache)).await;
            }
        }
        Ok(())
    }

    async fn save(&self, files: &Files, cache: &FileCache) -> Result<(Cid, FileCache)> {
        let mut params = AddParams {
            chunker: format!("size-{CHUNK_BYTES}"),
            raw_leaves: self.number.is_multiple_of(2),
            ..AddParams::default()
        };
        if self.tenant.is_none() {
            (
                params.options.replication_factor_min,
                params.options.replication_factor_max,
            ) = (1, 2);
        }
        let mut options = VersionOptions::default();
        options.retention.get_or_insert_default().count = NonZeroU64::new(self.draw(2));
        // Another run has overtaken this one, unless the folder is new.
        options.follows = (self.draw(4) == 0).then_some(0);
        let entries = files.iter().enumerate().map(|(n, (bytes, revision))| {
            ExactEntry::in_memory(&format!("top/{n}/file"), bytes.clone(), *revision)
        });
        let (mut job, mut root) = (
            UploadJob::new(
                entries.collect(),
                params,
                UploadGoal::Folder(self.name.clone(), options),
            ),
            None,
        );
        let mut find_root = |event| {
            if let UploadEvent::Added(line) = event {
                root = line.cid;
            }
            Ok(())
        };
        hash(&job.params, &mut job.entries, &mut find_root).await?;
        if let Some(root) = root {
            self.world
                .note(format_args!("client of {} sends {root}", self.name));
        }
        self.all.lock().roots.extend(root);
        self.with_folder(|folder| folder.roots.extend(root));
        job.cache = cache.clone();
        let mut note = |event| {
            if let UploadEvent::Retry(error) = event {
                self.world
                    .note(format_args!("client of {} retries: {error}", self.name));
            }
            Ok(())
        };
        let report = timeout(TIMEOUT, self.api()?.upload(job, &mut note)).await??;
        self.world.note(format_args!(
            "client of {} has saved {}",
            self.name, report.root
        ));
        Ok((report.root, report.cache))
    }

    /// At times removes the folder, a version or the upload, and collects garbage, or else sets the retention.
    /// Returns whether it has removed the folder.
    async fn disturb(&self) -> Result<bool> {
        sleep(Duration::from_millis(self.draw(RACE_MS_MAX))).await;
        let kind = self.draw(3);
        if kind == 0 {
            self.remove().await?;
            let rows = Query::parse(&format!("name={}&since=2001-01-01T00:00:00Z", self.name));
            self.api()?
                .empty_trash(&rows)
                .await?
                .try_collect::<Vec<_>>()
                .await?;
        }
        if kind == 1 {
            // Older versions share blocks with the newest one, which cannot end.
            let number = 1 + self.draw(NIGHTS as u64 - 1);
            let _ = self.api()?.remove_folder_version(&self.name, number).await;
        }
        if kind == 3 {
            let _ = self
                .api()?
                .set_retention(&self.name, Default::default())
                .await;
        }
        if kind <= 1 || kind == 2 && self.unpin_roots().await {
            let _ = self.api()?.acting_as(None).gc(false).await;
        }
        Ok(kind == 0)
    }

    /// Returns whether a pin has ended. The peers refuse that for versions, but not for their uploads.
    async fn unpin_roots(&self) -> bool {
        let mut has_ended = false;
        for root in self.with_folder(|folder| folder.roots.clone()) {
            if let Ok(api) = self.api() {
                has_ended |= api.unpin(root).await.is_ok();
            }
        }
        if has_ended {
            self.world
                .note(format_args!("client of {} gives up an upload", self.name));
        }
        has_ended
    }

    /// Damages a block in all copies of the newest version, and saves the same files after a verification.
    async fn damage_and_repair(&self, root: Cid, files: &Files, cache: &FileCache) -> Result<()> {
        // A holder that is still fetching could keep the block in memory.
        sleep(Duration::from_secs(1)).await;
        self.with_folder(|folder| folder.damage = Some(files[0].0.slice(..CHUNK_BYTES)));
        sleep(PAUSE).await;
        let mut selection = VerifySelection::default();
        selection.cids.push(root);
        self.api()?.acting_as(None).verify_start(&selection).await?;
        let found = async {
            let is_whole = |status| matches!(status, TrackerStatus::Pinned | TrackerStatus::Remote);
            while self
                .api()?
                .status(root, false)
                .await?
                .peer_map
                .values()
                .all(|peer| is_whole(peer.status))
            {
                sleep(PAUSE).await;
            }
            anyhow::Ok(())
        };
        timeout(TIMEOUT, found).await??;
        let is_saved = self.save(files, cache).await.is_ok();
        self.repeat("damage-repaired", || async {
            let read = self.read(root, files).await;
            if read.is_err() && !self.all.is_calm {
                self.save(files, cache).await?;
            }
            read
        })
        .await;
        self.all.lock().repaired += u64::from(is_saved);
        Ok(())
    }

    async fn read(&self, root: Cid, files: &Files) -> Result<()> {
        let api = self.api()?.acting_as(None);
        for (n, (bytes, _)) in files.iter().enumerate() {
            if !self.with_folder(|folder| folder.may_be_lost) {
                let chunks: Vec<_> = api
                    .content_cat(&format!("/ipfs/{root}/{n}/file"))
                    .await?
                    .try_collect()
                    .await?;
                ensure!(
                    chunks.concat() == *bytes,
                    "wrong content in file {n} of {root}"
                );
            }
        }
        Ok(())
    }

    /// Asks with a write, which no outdated peer can answer.
    async fn exists(&self) -> Result<bool> {
        match self
            .api()?
            .set_retention(&self.name, Default::default())
            .await
        {
            Err(error) if error.status() == 404 => Ok(false),
            found => Ok(found.map(|_| true)?),
        }
    }

    async fn remove(&self) -> Result<()> {
        match self.api()?.remove_folder(&self.name).await {
            Err(error) if error.status() == 404 => Ok(()),
            removed => removed.context("removal"),
        }
    }

    /// Repeats a request. Without a success within `converge_within`, the run violates the property.
    async fn repeat<F: Future<Output = Result<()>>>(
        &self,
        property: &'static str,
        request: impl Fn() -> F,
    ) {
        while let Err(error) = Box::pin(request()).await {
            let message = format!("{}: {error:#}", self.name);
            self.with_folder(|folder| folder.obstacle = Some(Violation { property, message }));
            sleep(PAUSE).await;
        }
        self.with_folder(|folder| folder.obstacle = None);
    }

    fn new_file(&self) -> (Bytes, u64) {
        (
            (0..CHUNKS_PER_FILE * CHUNK_BYTES)
                .map(|_| self.draw(255) as u8)
                .collect(),
            self.draw(1 << 60),
        )
    }

    fn api(&self) -> Result<Client> {
        Ok(self
            .clients
            .of(
                tcp(1 + self.draw(self.peers as u64 - 1) as usize),
                TIMEOUT / 2,
            )?
            .acting_as(self.tenant)
            .removing_as(self.number.into()))
    }

    fn draw(&self, max: u64) -> u64 {
        self.rng
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .in_range(0, max)
    }

    fn with_folder<T>(&self, access: impl FnOnce(&mut BusyFolder) -> T) -> T {
        access(self.all.lock().busy.entry(self.number).or_default())
    }
}
