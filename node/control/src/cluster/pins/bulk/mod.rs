//! Bulk changes of pins: `POST /pins`, and the restore of a backup.
//!
//! A request first reads the pins that its changes concern, as of a time after the start of the
//! request. Changes that the state already contains need no write. The other changes are committed
//! concurrently, and each counts by itself. Changes of the same CID take effect in their order,
//! unless all of them are unpins.

mod compare;
mod restores;
mod unpins;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::edit::ReplacedPin,
    claim::ClaimCommand,
    export::ExportedPin,
    id::{Cid, LogIndex, PinSeq},
    list::ListId,
    other_names::RemovedName,
    pin::{PinSpec, PinType},
    rpc::{ClaimRequest, Claimant, Existing, PinIntent, WriteRequest},
    state::restore::{RestoredPin, SavedPin},
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;

use self::{
    compare::{KnownPin, known_pins, known_pins_of_tenant},
    unpins::{adjacent_names, sort_unpins},
};
use crate::cluster::{
    Cluster, ClusterError, Commit,
    leader::{decision::merge, pin_writes::check_request},
};

/// Maximum number of concurrent writes of one request. Clients send up to four requests at a time.
const CONCURRENT_WRITES_MAX: usize = 512;
/// Number of CIDs per read of the state. A read delays the state machine.
const CIDS_PER_READ: usize = 256;

/// Requested change of a pin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PinChange {
    /// Pins a CID, or changes its pin.
    Pin(Box<PinSpec>),
    /// Removes a pin.
    Unpin(Cid),
    /// Restores a pin from a backup.
    Restore(Box<RestoredPin>),
    /// Pins a CID with at least these options. Never weakens the pin of the operator.
    Raise(Box<PinSpec>),
    /// Restores a pin that has other owners than the operator.
    RestoreClaims(Box<SavedPin>),
}

/// Change with the details that only the REST API has.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct BulkChange {
    pub change: PinChange,
    /// Treatment of an existing pin by [`PinChange::Pin`].
    pub existing: Existing,
    /// List whose claim a pin or an unpin changes.
    pub list: Option<ListId>,
    /// Name to which an unpin is limited. An empty one is unknown, and stands for the only name of the pin.
    pub name: Option<String>,
    /// Origins of the request. A restored pin gets those that fit even if it exists or has other owners than the operator.
    pub origins: Vec<String>,
}

impl From<PinChange> for BulkChange {
    fn from(change: PinChange) -> Self {
        Self {
            change,
            existing: Existing::Replace,
            list: None,
            name: None,
            origins: Vec::new(),
        }
    }
}

/// Options of a bulk request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BulkOptions {
    /// Whether existing pins of the operator remain unchanged. A restore still raises weaker ones.
    pub if_absent: bool,
    /// Whether to report the effects without a change.
    pub dry_run: bool,
}

/// Effect of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeEffect {
    /// The pin has changed.
    Applied,
    /// The state already contained the change.
    Unchanged,
    /// The operator's pin had weaker options, or lacked a name of its backup.
    Raised,
    /// The unpin has ended claims, and others keep the pin.
    Kept,
}

/// Outcome of a bulk request.
#[derive(Debug)]
pub struct BulkOutcome {
    /// Results in the order of the changes.
    pub results: Vec<Result<ChangeEffect, ClusterError>>,
    /// Position of the last write in the log. `None` without a write.
    pub commit: Option<Commit>,
}

/// Effects that only the REST API reports, by the positions of their changes.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct BulkDetails {
    /// Effects on existing pins.
    pub replaced: BTreeMap<usize, ReplacedPin>,
    /// Unpins whose pin lacks their name.
    pub unknown_names: BTreeSet<usize>,
    /// Names that unpins have taken from claims that stay.
    pub removed_names: BTreeMap<usize, Vec<RemovedName>>,
    /// Unpins of names in a dry run that end no claim.
    pub only_names: BTreeSet<usize>,
}

/// Changes of one CID with their positions in the request.
#[derive(Debug)]
struct CidChanges {
    cid: Cid,
    changes: Vec<(usize, BulkChange)>,
}

/// Groups the changes by CID, in the order of the first change of each CID.
fn group_by_cid(changes: Vec<BulkChange>) -> Vec<CidChanges> {
    let mut groups: Vec<CidChanges> = Vec::with_capacity(changes.len());
    let mut group_of = BTreeMap::new();
    for (position, change) in changes.into_iter().enumerate() {
        let cid = change.change.cid();
        let group = *group_of.entry(cid).or_insert(groups.len());
        match groups.get_mut(group) {
            Some(group) => group.changes.push((position, change)),
            None => groups.push(CidChanges {
                cid,
                changes: vec![(position, change)],
            }),
        }
    }
    groups
}

impl Cluster {
    /// Converts a pin object to a change. A restore keeps allocations, timestamps and requests, and
    /// permits all pin types.
    pub fn pin_change(
        &self,
        mut pin: ExportedPin,
        restore: bool,
    ) -> Result<PinChange, ClusterError> {
        let requested = (
            pin.pin.replication_factor_min,
            pin.pin.replication_factor_max,
        );
        if !restore {
            let pin = &mut pin.pin;
            (pin.replication_factor_min, pin.replication_factor_max) =
                self.complete_rules(&pin.name, pin.metadata.get_or_insert_default(), requested)?;
        }
        let spec = pin.pin.to_spec(self.0.settings.default_replication);
        let mut spec = spec.map_err(|e| self.replication_error(e, requested))?;
        if !restore {
            if spec.pin_type != PinType::Data {
                let text = format!("cannot pin type {}: only a restore can", spec.pin_type);
                return Err(ClusterError::invalid(text));
            }
            check_request(&spec, &self.0.monitor)?;
            return Ok(PinChange::Pin(Box::new(spec)));
        }
        spec.size = pin.size;
        let limits = spec.check_restored_limits();
        limits.map_err(ClusterError::invalid)?;
        // The state machine assigns the number of the pin.
        let requests = pin.requests.into_iter();
        let requests = requests.map(|request| request.into_request(PinSeq(0)));
        let requests = requests.collect::<Result<_, _>>();
        let claims = pin.pin.claims.map(|claims| claims.to_saved(&spec));
        let claims = claims.transpose().map_err(ClusterError::invalid)?;
        let restored = RestoredPin {
            spec,
            submitted_at: pin.pin.timestamp.timestamp().unwrap_or_else(wall_clock),
            allocations: pin.pin.allocations,
            requests: requests.map_err(ClusterError::invalid)?,
        };
        Ok(match claims.filter(|claims| !claims.is_empty()) {
            Some(claims) => PinChange::RestoreClaims(Box::new(SavedPin::new(restored, claims))),
            None => PinChange::Restore(Box::new(restored)),
        })
    }

    /// Applies changes of pins. Each change has its own result.
    ///
    /// # Errors
    /// Returns an error if this peer rejects writes, or if no quorum is available at the start.
    pub async fn change_pins(
        &self,
        changes: Vec<PinChange>,
        options: BulkOptions,
    ) -> Result<BulkOutcome, ClusterError> {
        Ok(self
            .apply_bulk(changes.into_iter().map(Into::into).collect(), options)
            .await?
            .0)
    }

    /// Waits for the latest writes. A dry run also works without a quorum.
    #[doc(hidden)]
    pub async fn wait_for_bulk(&self, options: BulkOptions) -> Result<(), ClusterError> {
        match options.dry_run {
            true => {
                self.check_accepts_writes()?;
                self.wait_briefly_for_writes().await;
            }
            false => self.wait_for_current_pins().await?,
        }
        Ok(())
    }

    /// Like [`Self::change_pins`]. Also returns the details.
    #[doc(hidden)]
    pub async fn apply_bulk(
        &self,
        changes: Vec<BulkChange>,
        options: BulkOptions,
    ) -> Result<(BulkOutcome, BulkDetails), ClusterError> {
        let mut results = Vec::new();
        results.resize_with(changes.len(), || Ok(ChangeEffect::Unchanged));
        if changes.is_empty() {
            let commit = None;
            return Ok((BulkOutcome { results, commit }, BulkDetails::default()));
        }
        self.wait_for_bulk(options).await?;
        let mut groups = group_by_cid(changes).into_iter();
        let batches = std::iter::from_fn(|| {
            let batch: Vec<CidChanges> = groups.by_ref().take(CIDS_PER_READ).collect();
            (!batch.is_empty()).then_some(batch)
        });
        let run = Arc::new(BulkRun {
            cluster: self.clone(),
            options,
            now: self.0.monitor.expiry_time(),
            last_index: AtomicU64::new(0),
            unavailable: OnceLock::new(),
            details: Mutex::default(),
        });
        let reader = run.clone();
        let loaded = stream::iter(batches.collect::<Vec<_>>()).then(move |batch| {
            let run = reader.clone();
            async move { run.load(batch).await }
        });
        let groups = loaded.map_ok(|batch| stream::iter(batch).map(Ok::<_, ClusterError>));
        let writer = run.clone();
        let finished = groups.try_flatten().map_ok(move |(pin, changes)| {
            let run = writer.clone();
            async move { Ok::<_, ClusterError>(run.apply_changes(pin, changes).await) }
        });
        let mut finished = finished.try_buffer_unordered(CONCURRENT_WRITES_MAX).boxed();
        // With its budget used up, the task would poll all finished writes in vain.
        while let Some(group) = tokio::task::unconstrained(finished.try_next()).await? {
            for (position, result) in group {
                results[position] = result;
            }
        }
        let index = run.last_index.load(Ordering::Relaxed);
        let details = std::mem::take(&mut *run.details.lock());
        let is_kept = |effect: &Result<_, _>| matches!(effect, Ok(ChangeEffect::Kept));
        if index > 0 && (!details.unknown_names.is_empty() || results.iter().any(is_kept)) {
            // The caller then finds the remaining owners in the state of this peer.
            self.wait_for_events(LogIndex(index)).await;
        }
        let commit = (index > 0).then(|| Commit {
            index: LogIndex(index),
            epoch: self.epoch(),
        });
        Ok((BulkOutcome { results, commit }, details))
    }
}

/// Results of changes, with their positions in the request.
type LineResults = Vec<(usize, Result<ChangeEffect, ClusterError>)>;

fn count_kept_as_applied(results: &mut LineResults) {
    for (_, result) in results {
        if matches!(result, Ok(ChangeEffect::Kept)) {
            *result = Ok(ChangeEffect::Applied);
        }
    }
}

/// Bulk request in progress.
struct BulkRun {
    cluster: Cluster,
    options: BulkOptions,
    /// Time up to which restored claims have expired.
    now: Timestamp,
    /// Log index of the last write, or 0.
    last_index: AtomicU64,
    /// Error after which the remaining writes fail without an attempt. Otherwise, each of them
    /// would wait for a leader.
    unavailable: OnceLock<ClusterError>,
    details: Mutex<BulkDetails>,
}

impl BulkRun {
    /// Adds the current pins to the changes.
    async fn load(
        &self,
        batch: Vec<CidChanges>,
    ) -> Result<Vec<(KnownPin, Vec<(usize, BulkChange)>)>, ClusterError> {
        let cids: Vec<Cid> = batch.iter().map(|group| group.cid).collect();
        let tenant = self.cluster.tenant().map(str::to_owned);
        let pins = self.cluster.read_state(move |state| match tenant {
            Some(tenant) => known_pins_of_tenant(state, &tenant, &cids),
            None => known_pins(state, &cids),
        });
        let changes = batch.into_iter().map(|group| group.changes);
        Ok(pins.await?.into_iter().zip(changes).collect())
    }

    /// Applies the changes of one CID.
    async fn apply_changes(
        &self,
        mut pin: KnownPin,
        mut changes: Vec<(usize, BulkChange)>,
    ) -> LineResults {
        sort_unpins(&mut changes);
        let mut results = Vec::with_capacity(changes.len());
        let (mut changes, mut planned) = (changes.into_iter().peekable(), Vec::new());
        while let Some((position, line)) = changes.next() {
            if let Some(name) = line.unpinned_name().filter(|_| pin != KnownPin::Absent) {
                let cid = line.change.cid();
                // The checks of the names need the earlier writes.
                let written = self.last_index.load(Ordering::Relaxed);
                if !results.is_empty() && written > 0 {
                    self.cluster.wait_for_events(LogIndex(written)).await;
                }
                if !name.is_empty() {
                    let names = adjacent_names((position, name), &mut changes);
                    let unpinned = Box::pin(self.unpin_names(cid, names, &mut planned)).await;
                    pin = KnownPin::after_unpins(&unpinned);
                    results.extend(unpinned);
                    continue;
                }
                if let Err(error) = Box::pin(self.check_single_name(cid, &planned)).await {
                    results.push((position, Err(error)));
                    continue;
                }
            }
            // The change still applies, because it can add copies or extend the lifetime.
            let fits = line.check_origins(&pin, self.options.if_absent, self.now);
            let with_origins = |effect| fits.map(|()| effect);
            let (mut change, existing) = (line.change, line.existing);
            if let Some(list) = line.list {
                let result = Box::pin(self.sync(change, list)).await;
                results.push((position, result.and_then(with_origins)));
                continue;
            }
            let (intent, replaced) = self.compare(&mut change, existing, &pin);
            // Most CIDs have a single change, which needs no copy of the new pin.
            let changed = match changes.peek().is_some() || matches!(change, PinChange::Unpin(_)) {
                true => change.result(),
                false => KnownPin::Unknown,
            };
            let is_skipped = self.skips(&change, &pin);
            let takes_origins = !line.origins.is_empty() && !change.is_expired(self.now);
            let restored = change.restored_cid().filter(|_| takes_origins);
            let mut result = match change {
                change if is_skipped => self.add_names(change, &pin).await,
                PinChange::RestoreClaims(saved) => Box::pin(self.restore(*saved, &pin)).await,
                change => self.apply(change, intent, &pin).await,
            };
            if let (Some(cid), Ok(_)) = (restored, &result) {
                let added = Box::pin(self.add_origins(cid, line.origins)).await;
                result = added.and(result);
            }
            if let (Some(replaced), Ok(_)) = (replaced, &result) {
                self.details.lock().replaced.insert(position, replaced);
            }
            match result {
                Ok(ChangeEffect::Applied) => pin = changed,
                Ok(ChangeEffect::Unchanged | ChangeEffect::Raised) if is_skipped => {}
                _ => pin = KnownPin::Unknown,
            }
            results.push((position, result.and_then(with_origins)));
        }
        // The pin does not stay for the earlier names either.
        if pin == KnownPin::Absent {
            count_kept_as_applied(&mut results);
        }
        results
    }

    fn skips(&self, change: &PinChange, pin: &KnownPin) -> bool {
        change.is_expired(self.now) || change.is_contained_in(pin, self.options.if_absent)
    }

    /// Gives a pin the further names of a skipped change. Its options stay unchanged.
    async fn add_names(
        &self,
        change: PinChange,
        pin: &KnownPin,
    ) -> Result<ChangeEffect, ClusterError> {
        if change.adds_names(pin, self.options.if_absent) && !change.is_expired(self.now) {
            let is_restore = matches!(change, PinChange::Restore(_));
            let effect = Box::pin(self.apply(change, None, pin)).await?;
            // An import of a list reports further names in its own line.
            if is_restore {
                return Ok(effect);
            }
        }
        Ok(ChangeEffect::Unchanged)
    }

    /// Gives a replacement the options that the leader will decide. Returns its intent, and what the pin loses.
    fn compare(
        &self,
        change: &mut PinChange,
        existing: Existing,
        pin: &KnownPin,
    ) -> (Option<PinIntent>, Option<ReplacedPin>) {
        let (PinChange::Pin(wanted), false) = (change, self.options.if_absent) else {
            return (None, None);
        };
        let intent = Some(PinIntent::new(
            Claimant::Operator,
            (**wanted).clone(),
            existing,
        ));
        let (own, rules) = match pin {
            KnownPin::Exists { spec, .. } => (Some(&**spec), None),
            KnownPin::OfOthers { rules } => (None, rules.as_deref()),
            KnownPin::Unknown | KnownPin::Absent => (None, None),
        };
        let (keeps_rules, requested) = match existing {
            Existing::ReplaceKeepingRules { requested, .. } => {
                (true, (wanted.expire_at, requested))
            }
            _ => (false, (wanted.expire_at, (0, 0))),
        };
        if let Some(own) = own {
            let Ok(merged) = merge(existing, own, wanted) else {
                return (intent, None);
            };
            **wanted = merged;
        }
        (
            intent,
            ReplacedPin::new(own, rules, wanted, keeps_rules, requested),
        )
    }

    /// `replacement` is the intent of a change that replaces options.
    async fn apply(
        &self,
        change: PinChange,
        replacement: Option<PinIntent>,
        pin: &KnownPin,
    ) -> Result<ChangeEffect, ClusterError> {
        let BulkOptions { if_absent, dry_run } = self.options;
        let raise = change
            .minimum(if_absent)
            .map(|minimum| PinIntent::new(Claimant::Operator, minimum.clone(), Existing::Raise));
        let (is_raise, exists) = (raise.is_some(), matches!(pin, KnownPin::Exists { .. }));
        if let (true, PinChange::Unpin(cid)) = (dry_run, &change) {
            return Box::pin(Self::planned_unpin(&self.cluster, *cid)).await;
        }
        let Some(intent) = raise.or(replacement) else {
            return self.write(change.into_write(if_absent)).await;
        };
        // For a new pin, the leader then reads nothing.
        if *pin == KnownPin::Absent || is_raise && !exists {
            let effect = self.write(change.into_write(true)).await?;
            // Otherwise another client has just pinned the CID.
            if effect != ChangeEffect::Unchanged {
                return Ok(effect);
            }
        }
        let request = match dry_run {
            // The request for an older leader needs a quorum.
            true => WriteRequest::Claim(ClaimRequest::Pin(intent.into()).into()),
            false => Box::pin(self.cluster.request_for(intent)).await?,
        };
        Ok(match Box::pin(self.write(request)).await? {
            ChangeEffect::Applied if is_raise => ChangeEffect::Raised,
            effect => effect,
        })
    }

    /// Changes the claim of a list. The client has compared the list.
    async fn sync(&self, change: PinChange, list: ListId) -> Result<ChangeEffect, ClusterError> {
        self.cluster.require_trash().await?;
        let request = match (change, self.options.dry_run) {
            (PinChange::Unpin(cid), true)
                if self
                    .cluster
                    .keeper(cid, Some(list.clone()))
                    .await?
                    .is_some() =>
            {
                return Ok(ChangeEffect::Kept);
            }
            (PinChange::Unpin(_), true) => return Ok(ChangeEffect::Applied),
            (PinChange::Unpin(cid), _) => ClaimRequest::Command(ClaimCommand::Prune(cid, list)),
            (PinChange::Pin(mut spec), _) => {
                list.write_to(&mut spec.metadata);
                ClaimRequest::Pin(
                    PinIntent::new(Claimant::List(list), *spec, Existing::Replace).into(),
                )
            }
            _ => {
                return Err(ClusterError::invalid(
                    "a list can neither raise nor restore pins",
                ));
            }
        };
        self.write(WriteRequest::Claim(request.into())).await
    }

    fn write(
        &self,
        request: WriteRequest,
    ) -> impl Future<Output = Result<ChangeEffect, ClusterError>> {
        self.write_through(&self.cluster, request)
    }

    async fn write_through(
        &self,
        cluster: &Cluster,
        request: WriteRequest,
    ) -> Result<ChangeEffect, ClusterError> {
        if let Some(error) = self.unavailable.get() {
            return Err(error.clone());
        }
        if self.options.dry_run {
            return cluster
                .forecast(request)
                .await
                .map(|()| ChangeEffect::Applied);
        }
        let is_removal = request.pinned_cid().is_none();
        let is_prune = is_removal && matches!(request, WriteRequest::Claim(_));
        match cluster.write(request).await {
            Ok(written) if written.index == LogIndex(0) => Ok(ChangeEffect::Unchanged),
            Ok(written) => {
                self.last_index
                    .fetch_max(written.index.0, Ordering::Relaxed);
                Ok(
                    match written
                        .pin
                        .is_some_and(|pin| is_prune || is_removal && pin.claims.is_some())
                    {
                        true => ChangeEffect::Kept,
                        false => ChangeEffect::Applied,
                    },
                )
            }
            Err(ClusterError::NotPinned) if is_removal => Ok(ChangeEffect::Unchanged),
            Err(e) => {
                if matches!(e, ClusterError::NoLeader | ClusterError::Fenced(_)) {
                    let _ = self.unavailable.set(e.clone());
                }
                Err(e)
            }
        }
    }
}
