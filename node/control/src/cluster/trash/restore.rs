//! Brings back the claims in the trash through ordinary writes, and then finds out which content is still there.
//!
//! **Invariant:** a row leaves the trash only after its claim is committed with all names and metadata. An interrupted restore can be repeated.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    api::{
        pin::PinOptions,
        trash::{LISTED_MAX, TrashReport, TrashSelection},
    },
    claim::Owner,
    id::{Cid, PinSeq, Rev},
    other_names::is_name_key,
    pin::{Holders, PinPhase, PinSpec},
    placement::RULES_KEY,
    records::share::Share,
    request::PinRequestKey,
    rpc::{Peers, TenantWrite, WriteRequest},
    state::{
        StateRead, StoreError, query,
        restore::{RestoredPin, SavedPin},
    },
    tenant::WantedPin,
    trash::{Disposal, ROWS_PER_COMMAND, RowId, TrashRow},
};
use roaring::RoaringTreemap;
use tokio::time::{Instant, sleep};

use super::{Members, Rows};
use crate::cluster::{
    BulkOptions, Cluster, ClusterError, ItemStream, PinChange, leader::decision::is_controlling,
};

/// Time without a further copy after which the remaining content counts as missing.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two counts of the copies.
const COUNT_INTERVAL: Duration = Duration::from_millis(250);
/// Number of concurrent writes of a tenant.
const CONCURRENT_WRITES: usize = 64;
/// Maximum number of names whose last restored pin is remembered.
const NAMES_MAX: usize = 100_000;

struct Restore {
    cluster: Cluster,
    members: Members,
    rows: Rows,
    /// Rows of the current page that return one by one, each with the next later pin of its name. The last one is next.
    versions: Vec<(TrashRow, Option<Cid>)>,
    /// CID of the oldest row so far with each name.
    oldest: BTreeMap<String, Cid>,
    report: TrashReport,
    /// Restored pins, apart from sharded content.
    pins: RoaringTreemap,
    /// Pins and parts without a reported copy.
    unconfirmed: RoaringTreemap,
    /// Rows that stay until their pins have a copy. Without a size, a pin does not show that some member has its content,
    /// so only the row keeps that member from leaving with it.
    kept: Vec<(PinSeq, RowId)>,
    /// Parts of the restored sharded roots.
    parts: BTreeMap<Cid, RoaringTreemap>,
    /// Last change of these pins. An earlier status may be from before their removal.
    rev: Rev,
    progress_at: Instant,
}

impl Cluster {
    /// Restores rows of the caller's trash while the caller reads the stream. Existing pins are only raised.
    #[doc(hidden)]
    pub async fn restore_trash(
        &self,
        selection: TrashSelection,
    ) -> Result<ItemStream<TrashReport>, ClusterError> {
        self.require_trash().await?;
        self.wait_for_latest_writes().await?;
        let restore = Restore {
            cluster: self.clone(),
            members: Members::of(self).await?,
            rows: Rows::new(self.tenant(), selection),
            versions: Vec::new(),
            oldest: BTreeMap::new(),
            report: TrashReport::default(),
            pins: RoaringTreemap::new(),
            unconfirmed: RoaringTreemap::new(),
            kept: Vec::new(),
            parts: BTreeMap::new(),
            rev: Rev(0),
            progress_at: Instant::now(),
        };
        let reports = stream::try_unfold(restore, |mut restore| async move {
            if restore.report.done {
                return Ok(None);
            }
            Box::pin(restore.step()).await?;
            Ok(Some((restore.report.clone(), restore)))
        });
        Ok(reports.boxed())
    }
}

/// Requests, lists and parts return as such. In the trash of the operator, the content of other owners becomes its pin.
fn restored_owner(row: &TrashRow) -> &Owner {
    match &row.claim.owner {
        owner @ (Owner::Request(_) | Owner::List(..) | Owner::Root(_)) => owner,
        _ => &Owner::Operator,
    }
}

/// Describes the names and the metadata of a restored row that the present pin of its owner has not taken.
fn conflicts_of(state: &dyn StateRead, row: &TrashRow) -> Result<Vec<String>, StoreError> {
    let spec @ PinSpec { cid, metadata, .. } = &row.claim.spec;
    if row.part_of().is_some() || spec.name.is_empty() && metadata.is_empty() {
        return Ok(Vec::new());
    }
    let present = match &row.tenant {
        None => Vec::from_iter(query::claim(state, cid, restored_owner(row))?.map(|own| own.spec)),
        Some(tenant) => {
            let requests = query::tenant_requests(state, tenant, PinRequestKey::Cid(*cid))?;
            Vec::from_iter(requests.into_iter().map(|request| request.claim.spec))
        }
    };
    // Another client has removed the pin again.
    if present.is_empty() {
        return Ok(Vec::new());
    }
    let names = spec
        .names()
        .filter(|name| !name.is_empty() && !present.iter().any(|own| own.has_name(name)))
        .map(|name| format!("{cid} has not got its name {name} back"));
    let values = metadata.iter().filter_map(|(key, value)| {
        let mut kept = present.iter().filter_map(|own| own.metadata.get(key));
        if is_controlling(key) || is_name_key(key) || kept.clone().any(|kept| kept == value) {
            return None;
        }
        Some(match kept.next() {
            Some(kept) => format!("{cid} keeps {key}={kept}; the removed pin had {key}={value}"),
            None => format!("{cid} has not got {key}={value} back"),
        })
    });
    Ok(names.chain(values).collect())
}

impl Restore {
    async fn step(&mut self) -> Result<(), ClusterError> {
        if let Some((row, later)) = self.versions.pop() {
            return self.restore_version(row, later).await;
        }
        match self.rows.next(&self.cluster).await? {
            Some(page) => self.restore_page(page).await,
            None => self.count_copies().await,
        }
    }

    async fn restore_page(&mut self, mut page: Vec<TrashRow>) -> Result<(), ClusterError> {
        page.retain(|row| row.part_of().is_none());
        // A CID stands for its last removal. Earlier rows have other options.
        let selection = &self.rows.selection;
        if !selection.cids.is_empty() && selection.since.is_none() && selection.removal.is_none() {
            let mut last = BTreeMap::new();
            page.sort_by_key(|row| Reverse(row.id));
            page.retain(|row| *last.entry(row.claim.spec.cid).or_insert(row.id.0) == row.id.0);
        }
        let mut ready = Vec::new();
        for row in page {
            let failed = self.report.failed;
            Box::pin(self.restore_parts(&row)).await?;
            ready.extend((self.report.failed == failed).then_some(row));
        }
        if self.oldest.len() > NAMES_MAX {
            self.oldest.clear();
        }
        let mut others = Vec::new();
        ready.sort_by_key(|row| Reverse(row.id));
        for row in ready {
            let PinSpec { name, cid, .. } = &row.claim.spec;
            let later = match name.is_empty() {
                true => None,
                false => self.oldest.insert(name.clone(), *cid),
            };
            match row.was_shared() {
                true => self.versions.push((row, later)),
                false => others.push(row),
            }
        }
        // The rules of the operator limit the later claims.
        others.sort_by_key(|row| row.claim.owner != Owner::Operator);
        self.versions
            .sort_by_key(|(row, _)| (row.claim.owner == Owner::Operator, row.id));
        self.restore_rows(others, None).await
    }

    /// A part that was removed several times gets the options of its first row. So those of the root's own removal come first.
    async fn restore_parts(&mut self, root: &TrashRow) -> Result<(), ClusterError> {
        for is_own in [true, false] {
            let mut parts = Rows::of_root(root).unwrap_or_default();
            while let Some(mut page) = parts.next(&self.cluster).await? {
                page.retain(|row| row.part_of().is_some() && (row.id.0 == root.id.0) == is_own);
                if !page.is_empty() {
                    self.restore_rows(page, None).await?;
                }
            }
        }
        Ok(())
    }

    /// Each version becomes the base of the one before it, so that all fit into their former quota.
    async fn restore_version(
        &mut self,
        row: TrashRow,
        later: Option<Cid>,
    ) -> Result<(), ClusterError> {
        let holders = self.members.holders(&row);
        let share = Box::pin(self.cluster.share_of_removed(&row.claim, later, holders)).await;
        self.restore_rows(vec![row], share.as_ref()).await
    }

    /// Only a single row has a share.
    async fn restore_rows(
        &mut self,
        rows: Vec<TrashRow>,
        share: Option<&Share>,
    ) -> Result<(), ClusterError> {
        let results = match self.cluster.tenant() {
            Some(tenant) => self.pin_for_tenant(tenant, &rows, share).await,
            None => self.pin_for_operator(&rows).await?,
        };
        if let (Some(share), None) = (share, self.cluster.tenant()) {
            self.cluster.record_share(share).await;
        }
        let mut restored = Vec::new();
        for (row, result) in rows.into_iter().zip(results) {
            match result {
                Ok(()) => {
                    self.report.rows += u64::from(row.part_of().is_none());
                    self.report.without_expiry += u64::from(self.has_expired(&row));
                    restored.push(row);
                }
                Err(error) => {
                    self.report.failed += 1;
                    let text = format!("{}: {error}", row.claim.spec.cid);
                    self.report.errors.push(match error.hint() {
                        Some(hint) => format!("{text}; {hint}"),
                        None => text,
                    });
                    self.report.errors.truncate(LISTED_MAX);
                }
            }
        }
        self.cluster.wait_for_latest_writes().await?;
        let read = move |state: &dyn StateRead| {
            let cids = Vec::from_iter(restored.iter().map(|row| row.claim.spec.cid));
            let conflicts = restored.iter().map(|row| conflicts_of(state, row));
            let conflicts = conflicts.collect::<Result<Vec<_>, _>>()?;
            Ok((query::pins_by_cid(state, &cids)?, conflicts, restored))
        };
        let (pins, conflicts, restored) = self.cluster.read_state(read).await?;
        let mut ended = Vec::new();
        for ((row, pin), conflicts) in restored.into_iter().zip(pins).zip(conflicts) {
            let pin = pin.filter(|pin| pin.spec.holders() != Holders::NoPeer);
            if let Some(pin) = &pin {
                match row.part_of() {
                    Some(root) => self.parts.entry(root).or_default().insert(pin.seq.0),
                    None => self.pins.insert(pin.seq.0),
                };
                self.unconfirmed.insert(pin.seq.0);
                self.rev = self.rev.max(pin.rev);
            }
            if !conflicts.is_empty() {
                self.report.incomplete += 1;
                self.report.conflicts.extend(conflicts);
                self.report.conflicts.truncate(LISTED_MAX);
            } else if let Some(pin) = pin.filter(|pin| pin.spec.needs_size() && row.keeps_blocks())
            {
                self.kept.push((pin.seq, row.id));
            } else {
                ended.push(row);
            }
        }
        self.cluster.dispose(&ended, Disposal::Restored).await?;
        self.progress_at = Instant::now();
        Ok(())
    }

    /// In doubt, the pin loses its expiry. The margin covers the time until the write, which skips an expired pin.
    fn has_expired(&self, row: &TrashRow) -> bool {
        row.claim
            .spec
            .expire_at
            .is_some_and(|at| at <= self.cluster.now().plus_ms(60_000))
    }

    async fn pin_for_operator(
        &self,
        rows: &[TrashRow],
    ) -> Result<Vec<Result<(), ClusterError>>, ClusterError> {
        let (mut changes, mut positions) = (Vec::new(), Vec::new());
        for (position, row) in rows.iter().enumerate() {
            let mut claim = row.claim.clone();
            if self.has_expired(row) {
                claim.spec.expire_at = None;
            }
            let pin = RestoredPin {
                spec: claim.spec.clone(),
                allocations: self.members.holders(row),
                submitted_at: claim.since,
                requests: Vec::new(),
            };
            match restored_owner(row) {
                // The raise gives a new pin of the same CID the name and the metadata that it lacks.
                Owner::Operator => changes.extend([
                    PinChange::Restore(pin.into()),
                    PinChange::Raise(claim.spec.into()),
                ]),
                _ => changes.push(PinChange::RestoreClaims(
                    SavedPin::new(pin, vec![claim]).into(),
                )),
            }
            positions.resize(changes.len(), position);
        }
        let outcome = self
            .cluster
            .change_pins(
                changes,
                BulkOptions {
                    if_absent: true,
                    dry_run: false,
                },
            )
            .await?;
        let mut results = vec![Ok(()); rows.len()];
        for (position, result) in positions.into_iter().zip(outcome.results) {
            if let Err(error) = result {
                results[position] = Err(error);
            }
        }
        Ok(results)
    }

    /// The pins get the present factors of the tenant, and count for its quotas.
    async fn pin_for_tenant(
        &self,
        tenant: &str,
        rows: &[TrashRow],
        share: Option<&Share>,
    ) -> Vec<Result<(), ClusterError>> {
        let pin = |position: usize| async move {
            let (row, cluster) = (&rows[position], &self.cluster);
            let PinSpec {
                cid,
                name,
                mut metadata,
                origins,
                size,
                ..
            } = row.claim.spec.clone();
            metadata.remove(RULES_KEY);
            let spec = PinSpec {
                size,
                ..cluster.pin_spec(
                    cid,
                    &PinOptions {
                        name,
                        metadata,
                        origins,
                        ..PinOptions::default()
                    },
                )?
            };
            let mut pin = WantedPin::from(PinSpec {
                shard_size: 0,
                ..spec
            });
            if let Owner::Tenant(tenant, id) = row.claim.owner.clone()
                && !id.is_assigned()
            {
                let exists = move |state: &dyn StateRead| {
                    query::tenant_requests(state, &tenant, PinRequestKey::Id(id))
                };
                pin.id = cluster.read_state(exists).await?.is_empty().then_some(id);
            }
            pin.share = share.cloned().map(Box::new);
            let write = TenantWrite::Raise(pin.into(), Peers::Saved(self.members.holders(row)));
            cluster
                .write_unlimited(WriteRequest::Tenant(tenant.to_owned(), write.into()))
                .await
                .map(drop)
        };
        stream::iter(0..rows.len())
            .map(pin)
            .buffered(CONCURRENT_WRITES)
            .collect()
            .await
    }

    /// A node reports a new pin only after it has found all blocks.
    async fn count_copies(&mut self) -> Result<(), ClusterError> {
        let (cluster, before) = (&self.cluster, self.unconfirmed.len());
        if before > 0 {
            sleep(COUNT_INTERVAL).await;
        }
        for peer in self.members.0.values().filter(|peer| {
            cluster.is_reachable(peer) && cluster.monitor().uncounted_store(peer).is_none()
        }) {
            cluster.0.tables.read(|tables| {
                if tables.as_of(peer) >= self.rev {
                    self.unconfirmed -= tables.in_phase(peer, PinPhase::Pinned, &self.unconfirmed);
                }
            });
        }
        let stored = self
            .kept
            .extract_if(.., |(seq, _)| !self.unconfirmed.contains(seq.0));
        for ids in Vec::from_iter(stored.map(|(_, id)| id)).chunks(ROWS_PER_COMMAND) {
            let tenant = cluster.tenant().map(str::to_owned);
            cluster
                .dispose_ids(tenant, ids.to_vec(), Disposal::Restored)
                .await?;
        }
        let pins = &self.pins & &self.unconfirmed;
        let roots = self
            .parts
            .iter()
            .filter(|(_, parts)| !parts.is_disjoint(&self.unconfirmed));
        let roots = Vec::from_iter(roots.map(|(root, _)| *root));
        let missing = pins.len() + roots.len() as u64;
        (self.report.stored, self.report.missing) =
            (self.pins.len() + self.parts.len() as u64 - missing, missing);
        if self.unconfirmed.len() < before {
            self.progress_at = Instant::now();
        }
        if missing == 0 || self.progress_at.elapsed() >= STALL_TIMEOUT {
            let seqs = Vec::from_iter(pins.iter().take(LISTED_MAX).map(PinSeq));
            let pins = cluster
                .read_state(move |state| query::live_pins(state, &seqs))
                .await?;
            self.report.missing_cids = pins
                .iter()
                .map(|pin| pin.spec.cid)
                .chain(roots)
                .take(LISTED_MAX)
                .collect();
            self.report.unknown_cids.extend(&self.rows.unseen);
            self.report.done = true;
        }
        Ok(())
    }
}
