//! Bulk changes of pins: `POST /pins`, and the restore of a backup.
//!
//! A request first reads the pins that its changes concern, as of a time after the start of the
//! request. Changes that the state already contains need no write. The other changes are committed
//! concurrently, and each counts by itself. Changes of the same CID take effect in their order.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    codec,
    export::ExportedPin,
    id::{Cid, LogIndex, PinSeq},
    limits::PIN_BYTES_MAX,
    pin::{PinSpec, PinType},
    request::PinRequest,
    rpc::{ClaimRequest, WriteError, WriteRequest},
    state::{
        StateRead, StoreError,
        query::{self, UnpinPlan},
        restore::{RestoredPin, SavedPin},
    },
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;

use crate::cluster::{
    Cluster, ClusterError, Commit, ReadConsistency,
    leader::pin_writes::{check_request, raised_with_origins},
};

/// Maximum number of concurrent writes of one request. Clients send up to four requests at a time.
const CONCURRENT_WRITES_MAX: usize = 512;
/// Number of CIDs per read of the state. A read delays the state machine.
const CIDS_PER_READ: usize = 256;
/// Maximum time for which a dry run waits for a quorum. Without one, the dry run uses the state of
/// this peer.
const DRY_RUN_WAIT_MAX: Duration = Duration::from_secs(2);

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
    /// The operator's pin had weaker options.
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

impl PinChange {
    /// Returns the CID that the change concerns.
    #[must_use]
    pub fn cid(&self) -> Cid {
        match self {
            Self::Pin(spec) | Self::Raise(spec) => spec.cid,
            Self::Unpin(cid) => *cid,
            Self::Restore(pin) => pin.spec.cid,
            Self::RestoreClaims(saved) => saved.pin.spec.cid,
        }
    }

    /// Returns the options to which the change raises the operator's pin, instead of replacing it.
    fn minimum(&self, if_absent: bool) -> Option<&PinSpec> {
        match self {
            Self::Raise(spec) => Some(spec),
            Self::Restore(pin) if if_absent => Some(&pin.spec),
            _ => None,
        }
    }

    /// Returns whether the change has no effect on this pin.
    fn is_contained_in(&self, pin: &KnownPin, if_absent: bool) -> bool {
        match (self, pin) {
            (_, KnownPin::Unknown) | (Self::RestoreClaims(_), _) => false,
            (Self::Unpin(_), pin) => matches!(pin, KnownPin::Absent),
            (_, KnownPin::Absent | KnownPin::OfOthers) => false,
            // Otherwise the pin would end with its earlier requests.
            (
                _,
                KnownPin::Exists {
                    origin: Some(origin),
                    ..
                },
            ) if !origin.requests.is_empty()
                && !matches!(self, Self::Restore(pin) if !pin.requests.is_empty()) =>
            {
                false
            }
            (Self::Pin(wanted), KnownPin::Exists { spec, .. }) => {
                if_absent
                    || spec.user_allocations == wanted.user_allocations && has_options(spec, wanted)
            }
            (Self::Restore(restored), KnownPin::Exists { spec, origin }) if !if_absent => {
                has_options(spec, &restored.spec)
                    && origin
                        .as_ref()
                        .is_some_and(|origin| origin.equals(restored))
            }
            (Self::Raise(wanted), KnownPin::Exists { spec, .. }) => {
                has_options(spec, &raised_with_origins(spec, wanted))
            }
            (_, KnownPin::Exists { spec, .. }) => {
                let wanted = self.minimum(if_absent);
                wanted.is_none_or(|wanted| has_options(spec, &spec.raised_to(wanted)))
            }
        }
    }

    /// Returns whether the change restores a pin that has expired.
    fn is_expired(&self, now: Timestamp) -> bool {
        matches!(self, Self::Restore(pin) if has_expired(&pin.spec, now))
    }

    /// Returns the pin after this change.
    fn result(&self) -> KnownPin {
        match self {
            Self::Unpin(_) => KnownPin::Absent,
            Self::RestoreClaims(_) => KnownPin::Unknown,
            Self::Pin(spec) | Self::Raise(spec) => KnownPin::Exists {
                spec: spec.clone(),
                origin: None,
            },
            Self::Restore(pin) => KnownPin::Exists {
                spec: Box::new(pin.spec.clone()),
                origin: Some(PinOrigin {
                    submitted_at: pin.submitted_at,
                    requests: pin.requests.clone(),
                }),
            },
        }
    }

    /// Returns the write. If the change has a [`Self::minimum`], it leaves an existing pin as it is.
    fn into_write(self, if_absent: bool) -> WriteRequest {
        match self {
            Self::Pin(spec) if !if_absent => WriteRequest::Pin {
                spec,
                holders: None,
            },
            Self::Pin(spec) | Self::Raise(spec) => WriteRequest::PinIfAbsent { spec },
            Self::Unpin(cid) => WriteRequest::Unpin { cid },
            Self::Restore(pin) => WriteRequest::RestorePin {
                pin,
                overwrite: !if_absent,
            },
            Self::RestoreClaims(saved) => WriteRequest::Claim(Box::new(ClaimRequest::Restore {
                claims: saved.claims,
                allocations: saved.pin.allocations,
            })),
        }
    }
}

fn has_expired(spec: &PinSpec, now: Timestamp) -> bool {
    spec.expire_at.is_some_and(|at| at <= now)
}

/// Returns whether a pin has the wanted options. The preferred peers and the size do not count,
/// because backups contain no preferred peers, and the size is a property of the CID.
fn has_options(pin: &PinSpec, wanted: &PinSpec) -> bool {
    let PinSpec {
        cid,
        name,
        mode,
        pin_type,
        replication,
        user_allocations: _,
        expire_at,
        metadata,
        pin_update,
        origins,
        shard_size,
        size: _,
        related_cid,
    } = pin;
    *cid == wanted.cid
        && *name == wanted.name
        && *mode == wanted.mode
        && *pin_type == wanted.pin_type
        && *replication == wanted.replication
        && expire_at.map(seconds) == wanted.expire_at.map(seconds)
        && *metadata == wanted.metadata
        && *pin_update == wanted.pin_update
        && *origins == wanted.origins
        && *shard_size == wanted.shard_size
        && *related_cid == wanted.related_cid
}

/// Returns the precision of times in a backup.
fn seconds(at: Timestamp) -> u64 {
    at.0 / 1000
}

/// Pin of the operator before a change.
#[derive(Debug, Clone, PartialEq, Eq)]
enum KnownPin {
    /// The result of the previous change is unknown.
    Unknown,
    Absent,
    /// Only other owners have claims.
    OfOthers,
    Exists {
        spec: Box<PinSpec>,
        /// `None` if a previous change of the same request created the pin.
        origin: Option<PinOrigin>,
    },
}

/// Properties that only a restore sets.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PinOrigin {
    submitted_at: Timestamp,
    requests: Vec<PinRequest>,
}

impl PinOrigin {
    fn equals(&self, restored: &RestoredPin) -> bool {
        let is_same = |(a, b): (&PinRequest, &PinRequest)| {
            a.id == b.id && a.name == b.name && a.origins == b.origins && a.metadata == b.metadata
        };
        seconds(self.submitted_at) == seconds(restored.submitted_at)
            && self.requests.len() == restored.requests.len()
            && self.requests.iter().zip(&restored.requests).all(is_same)
    }
}

/// Changes of one CID with their positions in the request.
#[derive(Debug)]
struct CidChanges {
    cid: Cid,
    changes: Vec<(usize, PinChange)>,
}

/// Groups the changes by CID, in the order of the first change of each CID.
fn group_by_cid(changes: Vec<PinChange>) -> Vec<CidChanges> {
    let mut groups: Vec<CidChanges> = Vec::with_capacity(changes.len());
    let mut group_of = BTreeMap::new();
    for (position, change) in changes.into_iter().enumerate() {
        let cid = change.cid();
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

/// Returns the current pins of several CIDs.
fn known_pins(state: &dyn StateRead, cids: &[Cid]) -> Result<Vec<KnownPin>, StoreError> {
    let mut known = Vec::with_capacity(cids.len());
    for pin in query::pins_by_cid(state, cids)? {
        let Some(pin) = pin else {
            known.push(KnownPin::Absent);
            continue;
        };
        let requests = query::unclaimed_requests(state, pin.seq)?;
        let spec = pin.claims.map_or(Some(pin.spec), |claims| claims.operator);
        let submitted_at = pin.submitted_at;
        known.push(spec.map_or(KnownPin::OfOthers, |spec| KnownPin::Exists {
            spec: Box::new(spec),
            origin: Some(PinOrigin {
                submitted_at,
                requests,
            }),
        }));
    }
    Ok(known)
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
        let mut results = Vec::new();
        results.resize_with(changes.len(), || Ok(ChangeEffect::Unchanged));
        if changes.is_empty() {
            let commit = None;
            return Ok(BulkOutcome { results, commit });
        }
        self.wait_for_current_pins(options).await?;
        let mut groups = group_by_cid(changes).into_iter();
        let batches = std::iter::from_fn(|| {
            let batch: Vec<CidChanges> = groups.by_ref().take(CIDS_PER_READ).collect();
            (!batch.is_empty()).then_some(batch)
        });
        let run = Arc::new(BulkRun {
            cluster: self.clone(),
            options,
            last_index: AtomicU64::new(0),
            unavailable: OnceLock::new(),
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
        while let Some(group) = finished.try_next().await? {
            for (position, result) in group {
                results[position] = result;
            }
        }
        let index = run.last_index.load(Ordering::Relaxed);
        if index > 0
            && results
                .iter()
                .any(|effect| matches!(effect, Ok(ChangeEffect::Kept)))
        {
            // The caller then finds the remaining owners in the state of this peer.
            self.wait_for_events(LogIndex(index)).await;
        }
        let commit = (index > 0).then(|| Commit {
            index: LogIndex(index),
            epoch: self.epoch(),
        });
        Ok(BulkOutcome { results, commit })
    }

    /// Waits until this peer has applied all writes that any peer confirmed before the request.
    async fn wait_for_current_pins(&self, options: BulkOptions) -> Result<(), ClusterError> {
        let latest = ReadConsistency::Linearizable;
        if options.dry_run {
            // Commands that only read also work without a quorum.
            let _ = self.wait_for_read(latest, DRY_RUN_WAIT_MAX).await;
            return Ok(());
        }
        self.check_writes_enabled()?;
        self.check_not_fenced()?;
        let timeout = self.0.settings.write_timeout;
        match self.wait_for_read(latest, timeout).await {
            Ok(_) => Ok(()),
            Err(ClusterError::Unavailable(_)) => Err(ClusterError::NoLeader),
            Err(e) => Err(e),
        }
    }
}

/// Bulk request in progress.
struct BulkRun {
    cluster: Cluster,
    options: BulkOptions,
    /// Log index of the last write, or 0.
    last_index: AtomicU64,
    /// Error after which the remaining writes fail without an attempt. Otherwise, each of them
    /// would wait for a leader.
    unavailable: OnceLock<ClusterError>,
}

impl BulkRun {
    /// Adds the current pins to the changes.
    async fn load(
        &self,
        batch: Vec<CidChanges>,
    ) -> Result<Vec<(KnownPin, Vec<(usize, PinChange)>)>, ClusterError> {
        let cids: Vec<Cid> = batch.iter().map(|group| group.cid).collect();
        let pins = self
            .cluster
            .read_state(move |state| known_pins(state, &cids));
        let changes = batch.into_iter().map(|group| group.changes);
        Ok(pins.await?.into_iter().zip(changes).collect())
    }

    /// Applies the changes of one CID in their order.
    async fn apply_changes(
        &self,
        mut pin: KnownPin,
        changes: Vec<(usize, PinChange)>,
    ) -> Vec<(usize, Result<ChangeEffect, ClusterError>)> {
        let mut results = Vec::with_capacity(changes.len());
        let last = changes.len().saturating_sub(1);
        for (n, (position, change)) in changes.into_iter().enumerate() {
            // Most CIDs have a single change, which needs no copy of the new pin.
            let changed = match n < last {
                true => change.result(),
                false => KnownPin::Unknown,
            };
            let is_skipped = self.skips(&change, &pin);
            let result = match change {
                _ if is_skipped => Ok(ChangeEffect::Unchanged),
                PinChange::RestoreClaims(saved) => Box::pin(self.restore(*saved, &pin)).await,
                change => self.apply(change, &pin).await,
            };
            match result {
                Ok(ChangeEffect::Applied) => pin = changed,
                Ok(ChangeEffect::Unchanged) if is_skipped => {}
                _ => pin = KnownPin::Unknown,
            }
            results.push((position, result));
        }
        results
    }

    fn now(&self) -> Timestamp {
        self.cluster.0.monitor.corrected_clock()
    }

    fn skips(&self, change: &PinChange, pin: &KnownPin) -> bool {
        change.is_expired(self.now()) || change.is_contained_in(pin, self.options.if_absent)
    }

    async fn apply(&self, change: PinChange, pin: &KnownPin) -> Result<ChangeEffect, ClusterError> {
        let BulkOptions { if_absent, dry_run } = self.options;
        let minimum = change.minimum(if_absent).cloned();
        let is_weaker = minimum.is_some() && matches!(pin, KnownPin::Exists { .. });
        match (dry_run, &change) {
            (true, PinChange::Unpin(cid)) => return self.planned_unpin(*cid).await,
            (true, _) if is_weaker => return Ok(ChangeEffect::Raised),
            (true, _) => return Ok(ChangeEffect::Applied),
            (false, _) => {}
        }
        if !is_weaker {
            let effect = self.write(change.into_write(if_absent)).await?;
            // Otherwise another client has just pinned the CID.
            if effect != ChangeEffect::Unchanged {
                return Ok(effect);
            }
        }
        let Some(minimum) = minimum else {
            return Ok(ChangeEffect::Unchanged);
        };
        let raise = WriteRequest::Claim(Box::new(ClaimRequest::Raise(minimum)));
        Ok(match Box::pin(self.write(raise)).await? {
            ChangeEffect::Applied => ChangeEffect::Raised,
            effect => effect,
        })
    }

    async fn planned_unpin(&self, cid: Cid) -> Result<ChangeEffect, ClusterError> {
        match self.cluster.unpin_plan(cid).await? {
            UnpinPlan::Refused(keeper) => Err(WriteError::Rejected(keeper.refusal()).into()),
            UnpinPlan::Kept(_) => Ok(ChangeEffect::Kept),
            _ => Ok(ChangeEffect::Applied),
        }
    }

    /// Restores the missing claims of a pin, and then that of the operator.
    async fn restore(
        &self,
        mut saved: SavedPin,
        pin: &KnownPin,
    ) -> Result<ChangeEffect, ClusterError> {
        let (own, mut claims) = (saved.operator_pin(), std::mem::take(&mut saved.claims));
        claims.retain(|claim| !has_expired(&claim.spec, self.now()) && !claim.owner.is_temporary());
        let missing = self.cluster.read_state(move |state| {
            Ok(Vec::from_iter(
                query::missing_claims(state, &claims)?.into_iter().cloned(),
            ))
        });
        let mut missing = missing.await?;
        let is_changed = !missing.is_empty();
        while !missing.is_empty() && !self.options.dry_run {
            let mut bytes = 0;
            let fitting = missing.iter().take_while(|claim| {
                bytes += codec::encoded_len(claim);
                bytes <= PIN_BYTES_MAX
            });
            let count = fitting.count().max(1);
            saved.claims = missing.drain(..count).collect();
            let change = PinChange::RestoreClaims(Box::new(saved.clone()));
            self.write(change.into_write(true)).await?;
        }
        let own = own.map(|own| PinChange::Restore(Box::new(own)));
        let effect = match own.filter(|own| !self.skips(own, pin)) {
            Some(own) => self.apply(own, pin).await?,
            None => ChangeEffect::Unchanged,
        };
        Ok(match effect {
            ChangeEffect::Unchanged if is_changed => ChangeEffect::Applied,
            effect => effect,
        })
    }

    async fn write(&self, request: WriteRequest) -> Result<ChangeEffect, ClusterError> {
        if let Some(error) = self.unavailable.get() {
            return Err(error.clone());
        }
        let is_removal = matches!(request, WriteRequest::Unpin { .. });
        match self.cluster.write(request).await {
            Ok(written) if written.index == LogIndex(0) => Ok(ChangeEffect::Unchanged),
            Ok(written) => {
                self.last_index
                    .fetch_max(written.index.0, Ordering::Relaxed);
                Ok(
                    match written
                        .pin
                        .is_some_and(|pin| is_removal && pin.claims.is_some())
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

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::{pin::Replication, request::PinRequestId};
    use ipfs_cluster_tests::stubs::cid;

    use super::*;

    fn spec(n: u32, name: &str) -> Box<PinSpec> {
        let mut spec = PinSpec::new(cid(n), Replication::new(1, 2).unwrap());
        spec.name = name.to_owned();
        Box::new(spec)
    }

    fn restored(name: &str, at: u64, ids: &[u64]) -> RestoredPin {
        let request = |id: &u64| PinRequest {
            id: PinRequestId(*id),
            seq: PinSeq(0),
            name: String::new(),
            origins: Vec::new(),
            metadata: BTreeMap::new(),
        };
        RestoredPin {
            spec: *spec(1, name),
            allocations: Vec::new(),
            submitted_at: Timestamp(at),
            requests: ids.iter().map(request).collect(),
        }
    }

    fn existing(pin: &RestoredPin) -> KnownPin {
        PinChange::Restore(Box::new(pin.clone())).result()
    }

    #[test]
    fn raise_adds_new_origins_first_and_once() {
        let (mut pin, mut wanted) = (restored("a", 1, &[]), spec(1, "a"));
        pin.spec.origins = (0..64).map(|n| format!("/dns/old{n}")).collect();
        wanted.origins = vec!["/dns/new".into(), "/dns/old63".into()];
        let raise = PinChange::Raise(wanted.clone());
        assert!(!raise.is_contained_in(&existing(&pin), true));
        pin.spec = raised_with_origins(&pin.spec, &wanted);
        let origins = &pin.spec.origins;
        assert_eq!(origins[..3], ["/dns/new", "/dns/old63", "/dns/old0"]);
        assert_eq!(origins.len(), 64);
        assert!(raise.is_contained_in(&existing(&pin), true));
    }

    #[test]
    fn equal_pin_contains_change_despite_other_size() {
        let mut pin = restored("a", 1, &[]);
        pin.spec.size = 100;
        let pin = existing(&pin);
        assert!(PinChange::Pin(spec(1, "a")).is_contained_in(&pin, false));
        assert!(!PinChange::Pin(spec(1, "b")).is_contained_in(&pin, false));
        assert!(PinChange::Pin(spec(1, "b")).is_contained_in(&pin, true));
        assert!(!PinChange::Unpin(cid(1)).is_contained_in(&pin, true));
        assert!(PinChange::Unpin(cid(1)).is_contained_in(&KnownPin::Absent, false));
        assert!(!PinChange::Pin(spec(1, "a")).is_contained_in(&KnownPin::Absent, true));
    }

    #[test]
    fn restore_compares_seconds_and_requests() {
        let pin = existing(&restored("a", 5999, &[7]));
        let is_contained =
            |change: RestoredPin| PinChange::Restore(Box::new(change)).is_contained_in(&pin, false);
        assert!(is_contained(restored("a", 5000, &[7])));
        assert!(!is_contained(restored("a", 6000, &[7])));
        assert!(!is_contained(restored("a", 5000, &[])));
        assert!(!is_contained(restored("b", 5000, &[7])));
    }

    #[test]
    fn expired_pins_are_not_restored() {
        let mut pin = restored("a", 1, &[]);
        pin.spec.expire_at = Some(Timestamp(1));
        let change = PinChange::Restore(Box::new(pin));
        assert!(change.is_expired(Timestamp(1)) && !change.is_expired(Timestamp(0)));
    }

    #[test]
    fn unknown_pin_contains_no_change() {
        for change in [PinChange::Unpin(cid(1)), PinChange::Pin(spec(1, "a"))] {
            assert!(!change.is_contained_in(&KnownPin::Unknown, true));
        }
    }

    #[test]
    fn changes_of_one_cid_keep_their_order() {
        let changes = vec![
            PinChange::Pin(spec(1, "a")),
            PinChange::Pin(spec(2, "b")),
            PinChange::Unpin(cid(1)),
        ];
        let groups = group_by_cid(changes);
        let positions = |group: &CidChanges| group.changes.iter().map(|c| c.0).collect::<Vec<_>>();
        assert_eq!(groups.len(), 2);
        assert_eq!(
            (positions(&groups[0]), positions(&groups[1])),
            (vec![0, 2], vec![1])
        );
    }
}
