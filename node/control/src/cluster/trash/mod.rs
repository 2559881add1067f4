//! Lists and empties the trash. All operations read it page by page.

mod content;
pub(super) mod handover;
pub(super) mod lost;
mod restore;
pub(super) mod salvage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::{
        claim::ClaimInfo,
        hint::Reason,
        trash::{LISTED_MAX, TrashEntry, TrashInfo, TrashReport, TrashSelection},
    },
    claim::ClaimCommand,
    command::{LEVEL_LINKS, LEVEL_TRASH},
    id::{Cid, MemberNo, PeerId},
    pin::PinType,
    placement::RULES_KEY,
    rpc::{ClaimRequest, WriteRequest},
    state::{
        StateRead, StoreError,
        trash::{self, Scan},
    },
    trash::{Disposal, ROWS_PER_COMMAND, RemovalId, RowId, TrashRow},
};

use super::{Cluster, ClusterError, ItemStream};
use crate::monitor::CLOCK_OFFSET_MAX_MS;

pub(super) fn needs_upgrade() -> ClusterError {
    ClusterError::Invalid(Reason::new(
        "the trash, edits of pins and claims of lists need version 0.5.0 on all peers",
        "upgrade the other peers, and start those that are down",
    ))
}

fn rows_of_all_owners(state: &dyn StateRead) -> Result<u64, StoreError> {
    trash::owners(state)?
        .iter()
        .map(|owner| Ok(trash::size(state, owner.as_deref())?.rows))
        .sum()
}

/// Selected rows that a reader has not seen yet.
#[derive(Debug, Default)]
struct Rows {
    selection: TrashSelection,
    scans: VecDeque<Scan>,
    /// Selected CIDs without a row so far.
    unseen: BTreeSet<Cid>,
}

impl Rows {
    fn new(tenant: Option<&str>, selection: TrashSelection) -> Self {
        let scans = match &selection.cids[..] {
            [] => [Scan::newest_first(tenant)].into(),
            cids => cids.iter().map(|cid| Scan::of_cid(tenant, cid)).collect(),
        };
        let unseen = selection.cids.iter().copied().collect();
        Self {
            selection,
            scans,
            unseen,
        }
    }

    /// Returns the next rows, or `None` at the end.
    async fn next(&mut self, cluster: &Cluster) -> Result<Option<Vec<TrashRow>>, ClusterError> {
        if self.scans.is_empty() {
            return Ok(None);
        }
        let page;
        let mut rest = std::mem::take(self);
        (page, *self) = cluster
            .read_state(move |state| Ok((rest.page(state)?, rest)))
            .await?;
        tokio::task::yield_now().await;
        Ok(Some(page))
    }

    fn page(&mut self, state: &dyn StateRead) -> Result<Vec<TrashRow>, StoreError> {
        let mut rows = Vec::new();
        while rows.len() < ROWS_PER_COMMAND
            && let Some(scan) = self.scans.front_mut()
        {
            match scan.page(state, ROWS_PER_COMMAND - rows.len())? {
                page if page.is_empty() => drop(self.scans.pop_front()),
                page => rows.extend(page),
            }
        }
        // The times of the rows rise, apart from the differences between the clocks.
        let is_earlier = |row: &TrashRow| {
            Some(row.remover.at.plus_ms(2 * CLOCK_OFFSET_MAX_MS)) < self.selection.since
        };
        if self.selection.cids.is_empty() && rows.iter().all(is_earlier) {
            self.scans.clear();
        }
        rows.retain(|row| self.selection.matches(row));
        for row in rows.iter().filter(|row| row.part_of().is_none()) {
            self.unseen.remove(&row.claim.spec.cid);
        }
        Ok(rows)
    }

    /// Returns the rows of a sharded root, which include its parts.
    fn of_root(root: &TrashRow) -> Option<Self> {
        let is_root = root.claim.spec.pin_type == PinType::Meta && root.part_of().is_none();
        is_root.then(|| Self {
            scans: [Scan::of_cid(root.tenant.as_deref(), &root.claim.spec.cid)].into(),
            ..Self::default()
        })
    }
}

/// IDs of the present members.
struct Members(BTreeMap<MemberNo, PeerId>);

impl Members {
    async fn of(cluster: &Cluster) -> Result<Self, ClusterError> {
        Ok(Self(
            cluster
                .members()
                .await?
                .into_iter()
                .map(|member| (member.number, member.peer))
                .collect(),
        ))
    }

    fn holders(&self, row: &TrashRow) -> Vec<PeerId> {
        row.holders
            .iter()
            .filter_map(|number| self.0.get(number))
            .cloned()
            .collect()
    }

    fn entry(&self, row: TrashRow) -> TrashEntry {
        let reason = row.cause();
        let (mut claim, mut holders) = (ClaimInfo::from(&row.claim), self.holders(&row));
        claim.user_allocations = row.claim.spec.user_allocations;
        if row.tenant.is_some() {
            claim.metadata.remove(RULES_KEY);
            holders.clear();
        }
        TrashEntry {
            cid: row.claim.spec.cid,
            claim,
            size: row.claim.spec.size,
            holders,
            removed_at: row.remover.at.into(),
            removed_by: row.remover.by,
            reason,
            removal: row.remover.id.map(|id| id.to_string()),
        }
    }
}

#[doc(hidden)]
impl Cluster {
    pub(crate) async fn has_trash(&self) -> Result<bool, ClusterError> {
        self.has_level(LEVEL_TRASH).await
    }

    pub(super) async fn require_trash(&self) -> Result<(), ClusterError> {
        self.has_trash()
            .await?
            .then_some(())
            .ok_or_else(needs_upgrade)
    }

    /// Returns a handle whose removals leave rows with an ID.
    #[must_use]
    pub fn removing_as(mut self, id: Option<RemovalId>) -> Self {
        self.2.removal = id;
        self
    }

    /// Describes the caller's trash. Only the reply that there is none needs a quorum.
    pub async fn trash_info(&self) -> Result<TrashInfo, ClusterError> {
        // The local state then agrees with the result.
        self.has_trash().await?;
        self.local_trash_info().await
    }

    /// Like [`Self::trash_info`], but never needs a quorum. A peer that is behind may deny the trash.
    pub async fn local_trash_info(&self) -> Result<TrashInfo, ClusterError> {
        let tenant = self.tenant().map(str::to_owned);
        let size = self
            .read_state(move |state| trash::size(state, tenant.as_deref()))
            .await?;
        let owners = match self.tenant() {
            Some(_) => Vec::new(),
            None => self.read_state(trash::owners).await?,
        };
        let quotas = self.tenant().and_then(|name| self.find_tenant(name));
        Ok(TrashInfo {
            has_quota: quotas
                .is_some_and(|own| own.max_size.is_some() || size.rows * 2 >= own.max_pins),
            tenants: owners.into_iter().flatten().take(LISTED_MAX).collect(),
            enabled: self.0.leader.applied_level().await? >= LEVEL_TRASH,
            rows: size.rows,
            bytes: size.bytes,
            now: self.now().into(),
        })
    }

    /// Lists rows of the caller's trash, the newest first. Without a quorum, the latest ones may be missing.
    pub async fn list_trash(
        &self,
        selection: TrashSelection,
    ) -> Result<ItemStream<TrashEntry>, ClusterError> {
        self.require_trash().await?;
        self.wait_briefly_for_writes().await;
        let members = Members::of(self).await?;
        let pages = stream::try_unfold(
            (self.clone(), Rows::new(self.tenant(), selection)),
            |(cluster, mut rows)| async move {
                let page = rows.next(&cluster).await?;
                let roots = page.map(|page| {
                    stream::iter(
                        page.into_iter()
                            .filter(|row| row.part_of().is_none())
                            .map(Ok),
                    )
                });
                Ok::<_, ClusterError>(roots.map(|roots| (roots, (cluster, rows))))
            },
        );
        Ok(pages
            .try_flatten()
            .map_ok(move |row| members.entry(row))
            .boxed())
    }

    /// Deletes rows of the caller's trash while the caller reads the stream.
    pub async fn empty_trash(
        &self,
        selection: TrashSelection,
    ) -> Result<ItemStream<TrashReport>, ClusterError> {
        self.require_trash().await?;
        self.wait_for_latest_writes().await?;
        let start = (
            self.clone(),
            Rows::new(self.tenant(), selection),
            TrashReport::default(),
            self.tenant().is_some(),
        );
        let reports = stream::try_unfold(
            start,
            |(cluster, mut rows, mut report, erases)| async move {
                if report.done {
                    return Ok(None);
                }
                let page = rows.next(&cluster).await?;
                report.done = page.is_none();
                if report.done {
                    report.unknown_cids.extend(&rows.unseen);
                }
                let mut page = page.unwrap_or_default();
                if rows.selection != TrashSelection::default() {
                    // A further name, which lists do not show, must not delete a row for good.
                    let conditions = &rows.selection.conditions;
                    page.retain(|row| {
                        row.part_of().is_none() && conditions.matches_name(&row.claim.spec.name)
                    });
                }
                cluster.dispose(&page, Disposal::Emptied).await?;
                for root in &page {
                    cluster.empty_parts(root).await?;
                }
                let erases = erases || page.iter().any(|row| row.claim.tenant().is_some());
                if report.done && (erases || report.rows > 0) {
                    report.warning = cluster.obstacle_to_erasure(erases).await?;
                }
                // The content of expired rows is still in the stores.
                if report.done && report.rows == 0 && erases {
                    let tenant = cluster.tenant().map(str::to_owned);
                    cluster
                        .dispose_ids(tenant, Vec::new(), Disposal::Emptied)
                        .await?;
                }
                report.rows += page.iter().filter(|row| row.part_of().is_none()).count() as u64;
                Ok(Some((report.clone(), (cluster, rows, report, erases))))
            },
        );
        Ok(reports.boxed())
    }

    /// Returns why some peers will not collect deleted content now, or an empty text. Only that of tenants starts a collection.
    async fn obstacle_to_erasure(&self, is_of_tenant: bool) -> Result<String, ClusterError> {
        if !is_of_tenant {
            let text = "the peers serve deleted content at least until their next collection; `ipfs-cluster-ctl ipfs gc` starts one, \
                        and also deletes the content of the remaining trash";
            return Ok(text.to_owned());
        }
        let members = self.members().await?;
        let has_kubo = members
            .iter()
            .any(|member| self.0.monitor.report_of(&member.peer).has_kubo);
        let peers = match (has_kubo, self.has_level(LEVEL_LINKS).await?) {
            (true, _) => "peers with Kubo",
            (false, false) => "not all peers are upgraded, so they",
            (false, true) => return Ok(String::new()),
        };
        Ok(format!(
            "{peers} keep and serve deleted content, unless the operator runs `ipfs-cluster-ctl ipfs gc`"
        ))
    }

    /// Deletes the rows of some CIDs from the trash of all owners.
    pub(crate) async fn purge_trash(&self, cids: Vec<Cid>) -> Result<(), ClusterError> {
        self.empty_rows(Rows {
            scans: cids.iter().map(Scan::of_all_owners).collect(),
            ..Rows::default()
        })
        .await
    }

    /// Deletes the parts of a sharded root, unless another row of the root needs them.
    async fn empty_parts(&self, root: &TrashRow) -> Result<(), ClusterError> {
        let mut rows = Rows::of_root(root).unwrap_or_default();
        while let Some(page) = rows.next(self).await? {
            if page.iter().any(|row| row.part_of().is_none()) {
                return Ok(());
            }
        }
        self.empty_rows(Rows::of_root(root).unwrap_or_default())
            .await
    }

    async fn empty_rows(&self, mut rows: Rows) -> Result<(), ClusterError> {
        while let Some(page) = rows.next(self).await? {
            self.dispose(&page, Disposal::Emptied).await?;
        }
        Ok(())
    }

    /// Deletes rows that this handle has read.
    async fn dispose(&self, rows: &[TrashRow], why: Disposal) -> Result<(), ClusterError> {
        let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
        for row in rows {
            by_tenant
                .entry(row.tenant.clone())
                .or_default()
                .push(row.id);
        }
        for (tenant, ids) in by_tenant {
            self.dispose_ids(tenant, ids, why).await?;
        }
        Ok(())
    }

    async fn dispose_ids(
        &self,
        tenant: Option<String>,
        ids: Vec<RowId>,
        why: Disposal,
    ) -> Result<(), ClusterError> {
        let command = ClaimRequest::Command(ClaimCommand::Dispose(tenant, ids, why));
        let written = self
            .write_unlimited(WriteRequest::Claim(command.into()))
            .await?;
        self.wait_for_events(written.index).await;
        Ok(())
    }
}
