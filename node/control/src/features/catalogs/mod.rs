//! Catalogs: lists of selected pins, published as IPFS content under an IPNS name.
//!
//! On the leader, `publisher` keeps each list current, and `pages` builds its blocks. On all peers, `sizes`
//! measures listed pins. [`follower`] is the other side: it needs no cluster, and pins what a list names.

pub mod follower;
mod pages;
mod publisher;
mod sizes;

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use ipfs_cluster_protocol::{
    api::{
        catalog::{CatalogInfo, CatalogSettings},
        hint::Reason,
        overview::ProblemCode,
    },
    catalog::{Catalog, CatalogChange, CatalogProblem, CatalogTable, Selection, check_name},
    command::{LEVEL_CATALOGS, Rejection},
    content::{
        DAG_CBOR,
        catalog::{BlockId, Root, Totals},
    },
    id::PeerId,
    limits::{CATALOG_PINS_MAX, CATALOGS_MAX},
    name::Name,
    site::target_root,
    time::Timestamp,
    units::format_count,
};
use ipfs_cluster_runtime::worker::Tasks;
use tokio::time::timeout;

use super::names::Names;
use crate::{
    causes::{Finding, Step},
    cluster::{Cluster, ClusterError, RequestError},
};

/// Maximum time for which the creation of a catalog waits for its first publication.
const FIRST_PUBLICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to read the root of a catalog.
const ROOT_TIMEOUT: Duration = Duration::from_secs(2);

/// Operations on catalogs. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Catalogs(Cluster);

fn too_large() -> String {
    format!(
        "it selects more than {} pins",
        format_count(CATALOG_PINS_MAX)
    )
}

fn describe_problem(problem: &CatalogProblem) -> String {
    match problem {
        CatalogProblem::Stale(error) => error.clone(),
        _ => too_large(),
    }
}

fn set_totals(info: &mut CatalogInfo, totals: Totals) {
    (info.pins, info.bytes) = (Some(totals.pins), Some(totals.bytes));
    info.unsized_pins = Some(totals.unsized_pins);
}

impl Catalogs {
    /// Returns the operations on the catalogs of a cluster.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        Self(cluster.clone())
    }

    /// Starts the tasks that keep the catalogs current.
    pub fn start(&self, workers: &mut Tasks) {
        workers.spawn("catalog publisher", self.clone().run_publishers());
        workers.spawn("catalog sizes", self.clone().run_sizes());
    }

    fn table(&self) -> Arc<CatalogTable> {
        self.0.records::<Catalog>().borrow().clone()
    }

    pub(super) fn with_key(&self, key: &PeerId) -> Option<Catalog> {
        self.table().values().find(|c| c.key == *key).cloned()
    }

    /// Describes all catalogs, also without a quorum.
    pub async fn list(&self) -> Vec<CatalogInfo> {
        join_all(self.table().values().map(|c| self.describe(c))).await
    }

    async fn describe(&self, catalog: &Catalog) -> CatalogInfo {
        let mut info = CatalogInfo::from(catalog);
        info.problem = catalog.problem.as_ref().map(describe_problem);
        let Some(record) = Names::of(&self.0).record(&catalog.key) else {
            return info;
        };
        // A renewal keeps the sequence, which is the time of the publication.
        info.published_at = Some(Timestamp(record.sequence).min(record.valid_from).into());
        let source = self.0.ipfs().member_source();
        if let Some(cid) = target_root(&record.target)
            && let Ok(Ok(block)) = timeout(ROOT_TIMEOUT, source.get(&cid)).await
            && let Ok(root) = Root::decode(&block)
        {
            set_totals(&mut info, root.totals);
        }
        info
    }

    /// Creates a catalog, and its key unless that exists. A dry run only counts the pins.
    pub async fn create(
        &self,
        name: &str,
        settings: &CatalogSettings,
        dry_run: bool,
    ) -> Result<CatalogInfo, RequestError> {
        check_name(name).map_err(RequestError::invalid)?;
        let selection = settings.selection().map_err(RequestError::invalid)?;
        let placeholder = self.0.net().local_peer().clone();
        let mut catalog = Catalog::new(name.to_owned(), placeholder, selection);
        catalog.with_names = settings.with_names;
        catalog.gateways = settings.gateway_urls().map_err(RequestError::invalid)?;
        catalog.check().map_err(RequestError::invalid)?;
        self.0.wait_for_latest_writes().await?;
        let totals = self.count(&catalog.selection).await?;
        let mut info = CatalogInfo::from(&catalog);
        info.address.clear();
        if !dry_run {
            self.check_room(name, totals).await?;
            catalog.key = self.key(name).await?;
            let add = CatalogChange::Add(catalog.clone());
            self.0.change::<Catalog>(add).await?;
            let mut names = self.0.records::<Name>();
            let published = names.wait_for(|names| {
                (names.get(&catalog.key)).is_some_and(|name| name.record.is_some())
            });
            let _ = timeout(FIRST_PUBLICATION_TIMEOUT, published).await;
            info = self.describe(&catalog).await;
        }
        set_totals(&mut info, totals);
        Ok(info)
    }

    /// Refuses a catalog before its key exists, so that no key is left over.
    async fn check_room(&self, name: &str, totals: Totals) -> Result<(), RequestError> {
        let table = self.table();
        let (cause, hint) = if totals.pins > CATALOG_PINS_MAX {
            (too_large(), "divide the pins among several catalogs")
        } else if table.len() >= CATALOGS_MAX && !table.contains_key(name) {
            let cause = format!("the limit is {CATALOGS_MAX} catalogs");
            (cause, "remove one: `ipfs-cluster-ctl catalog rm NAME`")
        } else if !self.0.has_level(LEVEL_CATALOGS).await? {
            let cause = "some peers have an older version".to_owned();
            (
                cause,
                "upgrade and start all peers, and try again in a minute",
            )
        } else {
            return Ok(());
        };
        let message = format!("cannot create catalog {name}: {cause}");
        Err(RequestError::Conflict(Reason::new(message, hint)))
    }

    /// Returns the key of a catalog. It outlasts the catalog, so that a new one has the same address.
    async fn key(&self, name: &str) -> Result<PeerId, RequestError> {
        if let Some(current) = self.table().get(name) {
            return Ok(current.key.clone());
        }
        let (names, label) = (Names::of(&self.0), format!("catalog-{name}"));
        names.ensure_key(&label).await?;
        let key = names.find(&label).ok_or(Rejection::UnknownName)?;
        // The network still has the root of a catalog whose key was imported.
        let is_root = |cid| BlockId::in_cid(&cid, DAG_CBOR).is_some();
        match key.record {
            Some(record) if !target_root(&record.target).is_some_and(is_root) => {
                let message = format!("key {label} already publishes {}", record.target);
                let hint = "use another name, or rename the key: `ipfs-cluster-ctl key rename`";
                Err(RequestError::Conflict(Reason::new(message, hint)))
            }
            _ => Ok(key.id),
        }
    }

    async fn count(&self, selection: &Selection) -> Result<Totals, ClusterError> {
        let (mut totals, mut from) = (Totals::default(), 0);
        while let Some(page) = pages::next_page(&self.0, from).await? {
            let entries = pages::read_entries(&self.0, selection, page).await?;
            (totals, from) = (totals.plus(Totals::of(&entries)), page + 1);
        }
        Ok(totals)
    }

    /// Ends the publication. The key stays.
    pub async fn remove(&self, name: &str) -> Result<(), RequestError> {
        check_name(name).map_err(RequestError::invalid)?;
        let removal = CatalogChange::Remove(name.to_owned());
        self.0
            .change::<Catalog>(removal)
            .await
            .map_err(|error| match error {
                RequestError::NotFound(reason) => {
                    let hint = "list the catalogs: `ipfs-cluster-ctl catalog ls`";
                    RequestError::NotFound(Reason::new(reason.message, hint))
                }
                other => other,
            })
    }

    pub(super) fn report_problems(&self) {
        let table = self.table();
        let first = |is_stale: bool, hint: Step| {
            table.values().find_map(|catalog| {
                let problem = catalog.problem.as_ref()?;
                let (name, cause) = (&catalog.name, describe_problem(problem));
                let message = format!("followers of catalog {name} see an outdated list: {cause}");
                (matches!(problem, CatalogProblem::Stale(_)) == is_stale)
                    .then(|| Finding::new(message, hint.clone()))
            })
        };
        let problems = self.0.problems();
        let hint = "remove this cause and the other problems; the leader tries again by itself";
        problems.set(ProblemCode::CatalogStale, first(true, hint.into()));
        let hint = "divide the pins among several catalogs: ipfs-cluster-ctl catalog create --help";
        problems.set(
            ProblemCode::CatalogTooLarge,
            first(false, Step::write(hint)),
        );
    }
}
