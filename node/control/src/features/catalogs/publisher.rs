//! Publishes the catalogs while this peer leads.
//!
//! A round uploads the new blocks, pins the root on all peers, waits for two copies, and then replaces the
//! record. Until then, the earlier root protects the unchanged blocks. A crash leaves at most a claim that
//! expires.

use std::{collections::BTreeSet, future::pending, num::NonZeroU32, time::Duration};

use futures::{FutureExt, future::join_all};
use ipfs_cluster_consensus::storage::ChangeFeed;
use ipfs_cluster_ipfs::embedded::is_http_address;
use ipfs_cluster_protocol::api::overview::ReplicaClass;
use ipfs_cluster_protocol::{
    api::{
        add::AddParams,
        copies::{CopiesGoal, CopiesState},
        error::truncate_for_error,
    },
    catalog::{Catalog, CatalogChange, CatalogProblem, CatalogTable},
    claim::{Claim, ClaimCommand, Owner},
    command::{Command, IfRev},
    content::{Block, catalog::ADDRESSES_MAX},
    id::{Cid, Rev},
    limits::{CATALOG_PINS_MAX, STATUS_ERROR_BYTES_MAX},
    pin::{PinSpec, Replication},
    records::RecordChange,
    site::target_root,
    state::{StateHeader, query},
};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Catalogs,
    pages::{Pages, all_pages, changed_pages, read_entries},
};
use crate::{
    cluster::{Cluster, ClusterError, RequestError, UploadRoot, UploadSession},
    features::names::Names,
};

/// Minimum time between two publications, and the TTL of their records.
const INTERVAL: Duration = Duration::from_secs(30);
/// Minimum time between two rounds. The first change after a quiet time waits only for this.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two rounds of a catalog that is too large. Each reads all pins.
const TOO_LARGE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Time of failures after which a catalog is a problem.
const STALE_AFTER: Duration = Duration::from_secs(10 * 60);
/// Maximum time to wait for the copies of a root.
const COPIES_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of the peers that have a root before its publication.
const COPIES: NonZeroU32 = NonZeroU32::new(2).unwrap();
/// Maximum number of listed addresses of a member.
const ADDRESSES_PER_MEMBER_MAX: usize = 4;

/// Failure of a round.
#[derive(Debug)]
struct Failure(CatalogProblem);

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        RequestError::from(error).into()
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let mut text = error.to_string();
        text.truncate(text.floor_char_boundary(STATUS_ERROR_BYTES_MAX));
        Self(CatalogProblem::Stale(text))
    }
}

fn settings(table: &CatalogTable) -> Vec<Catalog> {
    table.values().map(Catalog::settings).collect()
}

/// Hashes the cluster ID and the epoch. The result has 48 bits, which are exact in JSON.
fn lineage(header: &StateHeader) -> u64 {
    let id = header.cluster.map(|id| id.0).unwrap_or_default();
    let hash = Sha256::new_with_prefix(id).chain_update(header.epoch.0.to_be_bytes());
    u64::from_be_bytes(hash.finalize().first_chunk().copied().unwrap_or_default()) >> 16
}

impl Catalogs {
    pub(super) async fn run_publishers(self) {
        let (mut status, mut table) = (self.0.consensus().status(), self.0.records::<Catalog>());
        loop {
            let current = settings(&table.borrow_and_update());
            let leads = status.borrow_and_update().is_leader();
            let mut publishers = Vec::new();
            for catalog in if leads { &current[..] } else { &[] } {
                publishers.push(Publisher::new(&self.0, catalog).run());
            }
            let is_open = tokio::select! {
                biased;
                is_open = async { table.wait_for(|table| settings(table) != current).await.is_ok() } => is_open,
                // The status changes with each write, which a cluster without catalogs need not follow.
                is_open = async { status.wait_for(|status| status.is_leader() != leads).await.is_ok() },
                    if !current.is_empty() => is_open,
                _ = join_all(publishers), if leads && !current.is_empty() => false,
            };
            if !is_open {
                return pending().await;
            }
        }
    }
}

/// Upload of the new blocks of a round. It starts with the first block.
struct Upload(Option<Box<dyn UploadSession>>);

impl Upload {
    async fn put(&mut self, cluster: &Cluster, block: Block) -> Result<(), ClusterError> {
        let session = match &mut self.0 {
            Some(session) => session,
            None => {
                let mut params = AddParams::default();
                let options = &mut params.options;
                (
                    options.replication_factor_min,
                    options.replication_factor_max,
                ) = (-1, -1);
                params.no_pin = true;
                self.0.insert(cluster.start_upload(params, 0).await?)
            }
        };
        session.put_blocks(vec![block]).await
    }

    async fn finish(self, cid: Cid) -> Result<(), ClusterError> {
        match self.0 {
            Some(session) => session
                .finish(vec![UploadRoot { cid, bytes: 0 }])
                .await
                .map(drop),
            None => Ok(()),
        }
    }
}

/// Publisher of one catalog.
struct Publisher<'a> {
    cluster: &'a Cluster,
    catalog: &'a Catalog,
    feed: ChangeFeed,
    seen: Rev,
    pages: Pages,
    /// Root that has the blocks of `pages`. Without one, the next round reads and uploads everything.
    root: Option<Cid>,
    denylist_version: u64,
}

impl<'a> Publisher<'a> {
    fn new(cluster: &'a Cluster, catalog: &'a Catalog) -> Self {
        Self {
            cluster,
            catalog,
            feed: cluster.consensus().state().changes().subscribe(),
            seen: Rev::default(),
            pages: Pages::default(),
            root: None,
            denylist_version: 0,
        }
    }

    async fn run(mut self) {
        let mut failing_since = None;
        loop {
            let started = Instant::now();
            let problem = match Box::pin(self.round()).await {
                Ok(has_published) => {
                    failing_since = None;
                    self.report(None).await;
                    // Rounds without a result take at most a tenth of the time.
                    let quiet = (10 * started.elapsed()).clamp(ROUND_INTERVAL, INTERVAL);
                    sleep_until(started + if has_published { INTERVAL } else { quiet }).await;
                    continue;
                }
                Err(Failure(problem)) => problem,
            };
            let is_first = failing_since.is_none();
            let is_long = failing_since.get_or_insert(started).elapsed() >= STALE_AFTER;
            if is_first {
                let (catalog, error) = (&self.catalog.name, super::describe_problem(&problem));
                tracing::warn!(catalog, error, "failed to publish catalog");
            }
            let pause = match problem {
                CatalogProblem::TooLarge => TOO_LARGE_INTERVAL,
                _ if is_first => ROUND_INTERVAL,
                _ => INTERVAL,
            };
            if is_long || problem == CatalogProblem::TooLarge {
                self.report(Some(problem)).await;
            }
            sleep(pause).await;
        }
    }

    async fn report(&self, problem: Option<CatalogProblem>) {
        let name = &self.catalog.name;
        let table = Catalogs::of(self.cluster).table();
        if table
            .get(name)
            .is_some_and(|current| current.problem != problem)
        {
            let report = CatalogChange::Report(name.clone(), problem);
            let proposed = self.propose(RecordChange::new::<Catalog>(&report).into());
            if let Err(error) = proposed.await {
                tracing::debug!(%error, "failed to report problem of catalog");
            }
        }
    }

    /// Commits a command, also if this peer refuses the writes of clients.
    async fn propose(&self, command: Command) -> Result<(), ClusterError> {
        let committed = self.cluster.leader().propose_internal(command).await?;
        self.cluster.wait_for_events(committed.index).await;
        Ok(())
    }

    /// Returns the root in the record, if it has a pin.
    async fn published_root(&self) -> Result<Option<Cid>, ClusterError> {
        let record = Names::of(self.cluster).record(&self.catalog.key);
        let Some(root) = record.and_then(|record| target_root(&record.target)) else {
            return Ok(None);
        };
        let owner = Owner::Name(self.catalog.key.clone());
        let claim = self
            .cluster
            .read_state(move |state| query::claim(state, &root, &owner));
        Ok(claim.await?.map(|_| root))
    }

    /// Returns whether no peer that responds has a root.
    async fn is_unavailable(&self, root: Cid) -> Result<bool, ClusterError> {
        let pin = self
            .cluster
            .read_state(move |state| query::pin_by_cid(state, &root));
        let class = pin
            .await?
            .and_then(|pin| self.cluster.replicas().class_of(pin.seq));
        Ok(class == Some(ReplicaClass::Unavailable))
    }

    /// Returns the pages to read. `is_intact` tells whether the published root has the blocks of `pages`.
    async fn due_pages(&mut self, is_intact: bool) -> Result<BTreeSet<u64>, ClusterError> {
        if !is_intact {
            // A new leader must not publish the state of before its election.
            self.cluster.wait_for_latest_writes().await?;
            self.pages = Pages::default();
        }
        let changes = self.feed.next(self.seen).now_or_never();
        self.seen = changes.as_ref().map_or(self.seen, |changes| changes.up_to);
        let changed = changes
            .as_ref()
            .map_or(Some(BTreeSet::new()), changed_pages);
        let version = self.cluster.ipfs().denylist().version();
        let has_same_rules = std::mem::replace(&mut self.denylist_version, version) == version;
        Ok(match changed.filter(|_| is_intact && has_same_rules) {
            Some(changed) => self.pages.due_for_sizes().chain(changed).collect(),
            None => self
                .pages
                .numbers()
                .chain(all_pages(self.cluster).await?)
                .collect(),
        })
    }

    /// Brings the catalog up to date. Returns whether this took a publication.
    async fn round(&mut self) -> Result<bool, Failure> {
        let built = self.root.take();
        let built = match built {
            Some(root) if !self.is_unavailable(root).await? => built,
            _ => None,
        };
        let published = self.published_root().await?;
        let due = self
            .due_pages(built.is_some() && built == published)
            .await?;
        let (mut upload, mut pins) = (Upload(None), 0);
        for page in due {
            let mut entries = read_entries(self.cluster, &self.catalog.selection, page).await?;
            pins += entries.len() as u64;
            if pins > CATALOG_PINS_MAX {
                return Err(Failure(CatalogProblem::TooLarge));
            }
            if !self.catalog.with_names {
                entries.iter_mut().for_each(|entry| entry.name.clear());
            }
            if let Some(block) = self.pages.set(page, &entries) {
                upload.put(self.cluster, block).await?;
            }
        }
        let (mut root, groups) = self
            .pages
            .finish()
            .ok_or(Failure(CatalogProblem::TooLarge))?;
        root.title.clone_from(&self.catalog.name);
        root.gateways.clone_from(&self.catalog.gateways);
        root.lineage = lineage(&self.cluster.read_state(StateHeader::load).await?);
        root.addresses = self.addresses();
        let root = root.encode();
        // An unchanged root is published after each full build. Its blocks restore lost copies, and its
        // record reaches the followers that have seen a later one before a restore.
        let (cid, is_new) = (root.cid, Some(root.cid) != published || built.is_none());
        if is_new {
            for block in groups.into_iter().chain([root]) {
                upload.put(self.cluster, block).await?;
            }
        }
        upload.finish(cid).await?;
        if is_new {
            self.publish(cid).await?;
        }
        self.root = Some(cid);
        Ok(is_new)
    }

    /// Returns addresses of the IPFS nodes of the members. Their public ones come last.
    fn addresses(&self) -> Vec<String> {
        let members = self.cluster.member_watch().borrow().clone();
        let pings = (members.members.keys()).filter_map(|p| self.cluster.monitor().last_ping(p));
        let addresses = pings.flat_map(|ping| {
            let all = ping.ipfs_addresses.into_iter().rev();
            let usable = all.filter(|a| !is_http_address(a) && a.len() <= 512);
            BTreeSet::from_iter(usable.take(ADDRESSES_PER_MEMBER_MAX))
        });
        addresses.take(ADDRESSES_MAX).collect()
    }

    async fn publish(&self, root: Cid) -> Result<(), Failure> {
        let (names, key) = (Names::of(self.cluster), &self.catalog.key);
        // Without its key, a catalog must not leave a pin in each round.
        let record = names
            .sign_with_time(key, format!("/ipfs/{root}"), INTERVAL)
            .await?;
        let mut spec = PinSpec::new(root, Replication::Everywhere);
        spec.name = format!("catalog {}", self.catalog.name);
        let claim = ClaimCommand::Add {
            claims: vec![Claim::new(Owner::Upload(self.catalog.upload()), spec)],
            allocations: Vec::new(),
            if_rev: IfRev::Any,
            retries: true,
        };
        self.propose(Command::Claim(claim)).await?;
        let (goal, deadline) = (CopiesGoal::Count(COPIES), Instant::now() + COPIES_TIMEOUT);
        let copies = self.cluster.wait_for_copies(root, goal, deadline).await?;
        if copies.state != CopiesState::Enough {
            let (have, need, error) = (
                copies.copies,
                copies.required,
                truncate_for_error(&copies.error),
            );
            let text = format!("{have} of {need} peers have stored the list {root} {error}");
            return Err(ClusterError::unavailable(text.trim_end()).into());
        }
        let (catalog, record) = (Box::new(self.catalog.clone()), Box::new(record));
        let publish = ClaimCommand::PublishCatalog { catalog, record };
        Ok(self.propose(Command::Claim(publish)).await?)
    }
}
