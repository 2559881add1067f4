//! Decides writes on pins and on requests of the Pinning Service API.

use ipfs_cluster_protocol::{
    api::hint::with_hint,
    claim::{Claim, ClaimCommand, Owner},
    command::{Command, IfRev, LEVEL_REQUESTS, Session},
    content::links::check_codec,
    id::{Cid, PeerId},
    pin::{Holders, Pin, PinMode, PinSpec, PinType, Replication},
    placement::PlacementOptions,
    request::{PinRequestId, PinRequestKey},
    rpc::{WriteError, Written},
    state::{StateRead, StoreError, query},
    tenant::{TenantAction, WantedPin},
    time::Timestamp,
};
use tokio::time::Instant;

use super::{Leader, claims::unchanged};
use crate::monitor::Monitor;

/// Starts of the keys in the metadata that decide where a pin is, and which list removes it.
const CONTROLLING_KEYS: [&str; 2] = ["placement-", "sync-"];

/// Returns the options of a pin after a repeated import. The pin gets the name and the metadata that
/// it lacks. The wanted origins come first, and the earlier ones follow as far as they fit.
///
/// The state machine uses [`PinSpec::raised_to`], whose result must be the same in all versions.
pub(in crate::cluster) fn raised_by_import(own: &PinSpec, wanted: &PinSpec) -> PinSpec {
    let mut raised = own.raised_to(wanted);
    let mut labeled = raised.clone();
    if labeled.name.is_empty() {
        labeled.name.clone_from(&wanted.name);
    }
    for (key, value) in &wanted.metadata {
        if !CONTROLLING_KEYS.iter().any(|start| key.starts_with(start)) {
            labeled
                .metadata
                .entry(key.clone())
                .or_insert_with(|| value.clone());
        }
    }
    if labeled.check_restored_limits().is_ok() {
        raised = labeled;
    }
    if wanted.origins.iter().all(|o| own.origins.contains(o)) {
        return raised;
    }
    raised.origins.clear();
    for origin in wanted.origins.iter().chain(&own.origins) {
        if !raised.origins.contains(origin) {
            raised.origins.push(origin.clone());
            if raised.check_restored_limits().is_err() {
                raised.origins.pop();
            }
        }
    }
    raised
}

/// Checks the options of a requested pin.
pub(in crate::cluster) fn check_request(
    spec: &PinSpec,
    monitor: &Monitor,
) -> Result<(), WriteError> {
    let is_past = |at: Timestamp| at <= monitor.corrected_clock();
    if spec.expire_at.is_some_and(is_past) {
        return Err(WriteError::invalid("pin.ExpireAt set before current time"));
    }
    if let Err(error) = check_codec(&spec.cid)
        && spec.mode == PinMode::Recursive
    {
        let text = format!("cannot follow the links of {}: {error}", spec.cid);
        return Err(WriteError::invalid(with_hint(
            text,
            "pin only this block with the mode direct",
        )));
    }
    spec.check_limits().map_err(WriteError::invalid)
}

pub(super) fn keeps_changing(cid: &Cid) -> WriteError {
    WriteError::Unavailable(format!(
        "failed to pin {cid}: other clients change the pin continuously"
    ))
}

/// Reason for a pin.
#[derive(Debug)]
pub(super) enum PinWrite {
    Operator,
    /// The operator pins new content with the options of the old, which only raise an existing pin.
    /// This old content goes when the new content has its copies.
    Replace(Cid),
    /// New request of the Pinning Service API, which may replace another one.
    Request(PinRequestId, Option<PinRequestKey>),
    /// Temporary claim of an upload.
    Upload(Owner),
    /// Pin of the tenant with this name.
    Tenant(String, Box<WantedPin>),
}

impl PinWrite {
    fn owner(&self) -> Owner {
        match self {
            Self::Operator | Self::Replace(_) => Owner::Operator,
            Self::Request(id, _) => Owner::Request(*id),
            Self::Upload(owner) => owner.clone(),
            // The selection of the peers does not depend on the ID.
            Self::Tenant(tenant, _) => Owner::Tenant(tenant.clone(), PinRequestId::default()),
        }
    }

    fn command(
        &self,
        spec: PinSpec,
        allocations: Vec<PeerId>,
        if_rev: IfRev,
        retries: bool,
    ) -> Command {
        match *self {
            Self::Operator => Command::Pin {
                spec,
                allocations,
                if_rev,
            },
            Self::Request(id, replaces) => Command::AddRequest {
                id,
                spec,
                allocations,
                if_rev,
                replaces,
            },
            Self::Replace(from) => Command::Claim(ClaimCommand::Update {
                from,
                spec: Box::new(spec),
                allocations,
                if_rev,
            }),
            Self::Tenant(ref tenant, ref wanted) => {
                let mut pin = wanted.clone();
                pin.spec = spec;
                Command::Tenant(
                    tenant.clone(),
                    TenantAction::Pin {
                        pin,
                        allocations,
                        if_rev,
                        retries,
                    },
                )
            }
            Self::Upload(_) => Command::Claim(ClaimCommand::Add {
                claims: vec![Claim::new(self.owner(), spec)],
                allocations,
                if_rev,
                retries,
            }),
        }
    }
}

impl Leader {
    /// Selects the peers for a pin and commits the pin. Without `holders`, the metrics decide. If
    /// another client changes the pin in the meantime, the leader selects again.
    pub(super) async fn pin(
        &self,
        session: Session,
        mut spec: PinSpec,
        holders: Option<Vec<PeerId>>,
        write: PinWrite,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        check_request(&spec, &self.0.monitor)?;
        let cid = spec.cid;
        // The only holder of an upload must not leave with content that its last check has missed.
        let _members = match &holders {
            Some(peers) if peers.len() < 2 => Some(self.hold_members().await),
            _ => None,
        };
        while Instant::now() < deadline {
            let current = self.read_state(move |state| query::pin_by_cid(state, &cid));
            let known = (current.await?, holders.as_deref());
            let pinned = self.try_pin(session.clone(), &mut spec, known, &write, deadline);
            if let Some(written) = pinned.await? {
                return Ok(written);
            }
        }
        Err(keeps_changing(&cid))
    }

    /// Commits a pin. Returns `None` if the `current` pin is outdated.
    pub(super) async fn try_pin(
        &self,
        session: Session,
        spec: &mut PinSpec,
        (current, holders): (Option<Pin>, Option<&[PeerId]>),
        write: &PinWrite,
        deadline: Instant,
    ) -> Result<Option<Written>, WriteError> {
        if let (PinWrite::Replace(_), Some(own)) =
            (write, current.as_ref().and_then(Pin::operator_spec))
            && own.pin_type == spec.pin_type
        {
            *spec = PinSpec {
                pin_update: spec.pin_update,
                ..own.raised_to(spec)
            };
        }
        // The operator can claim a sharded root again that only others keep.
        if let Some(root) = current
            .as_ref()
            .filter(|pin| pin.spec.pin_type == PinType::Meta && pin.operator_spec().is_none())
            && matches!(write, PinWrite::Operator)
            && spec.pin_type == PinType::Data
        {
            spec.pin_type = PinType::Meta;
            (spec.related_cid, spec.shard_size) = (root.spec.related_cid, root.spec.shard_size);
        }
        // The size is a property of the CID and the mode, so it outlives other changes of the pin.
        let same_mode = current.as_ref().filter(|pin| pin.spec.mode == spec.mode);
        if let Some(pin) = same_mode.filter(|_| spec.size == 0) {
            spec.size = pin.spec.size;
        }
        // A later owner must not override the rules of the pin with the factor -1.
        if let Some(pin) = current
            .as_ref()
            .filter(|pin| pin.spec.replication != Replication::Everywhere)
            && spec.replication == Replication::Everywhere
            && write.owner() != Owner::Operator
        {
            spec.replication = pin.spec.under_rules(spec.replication);
        }
        self.admit_placement(spec, deadline).await?;
        spec.placement()
            .check_size(spec.size)
            .map_err(WriteError::invalid)?;
        let allocations = self
            .allocate(spec, current.as_ref(), holders, write.owner())
            .await?;
        // Holders that have failed to fetch the content can now get it from the upload.
        let retries = matches!(write, PinWrite::Upload(_) | PinWrite::Tenant(..))
            && current.as_ref().is_some_and(|pin| {
                let (tally, whole) = self.reported_copies(pin);
                whole.len() < tally.holders.len()
            });
        let if_rev = unchanged(current.as_ref());
        let command = write.command(spec.clone(), allocations.clone(), if_rev, retries);
        let committed = match self.0.consensus.propose(session, command, deadline).await {
            Err(WriteError::Conflict) => return Ok(None),
            committed => committed?,
        };
        // Another client may have removed the pin after an earlier attempt.
        let planned = || Pin {
            seq: current.map(|pin| pin.seq).unwrap_or_default(),
            rev: committed.rev,
            target_copies: u32::try_from(allocations.len()).unwrap_or(u32::MAX),
            spec: spec.clone(),
            allocations,
            submitted_at: committed.time,
            claims: None,
        };
        Ok(Some(Written {
            index: committed.index,
            pin: Some(committed.pin.unwrap_or_else(planned)),
        }))
    }

    /// Selects the peers that all claims of a pin need after an owner has claimed `spec`.
    pub(super) async fn allocate(
        &self,
        spec: &PinSpec,
        current: Option<&Pin>,
        holders: Option<&[PeerId]>,
        owner: Owner,
    ) -> Result<Vec<PeerId>, WriteError> {
        let is_operator = owner == Owner::Operator;
        let shared = self.shared_spec(current, owner, spec).await?;
        let planned = shared.as_ref().unwrap_or(spec);
        if !matches!(planned.holders(), Holders::Allocated { .. }) {
            return Ok(Vec::new());
        }
        let present = current.map_or(&[][..], |pin| &pin.allocations);
        // The state machine keeps the present holders.
        let is_placed = shared.is_some()
            && current.is_some_and(|pin| {
                pin.spec.replication == planned.replication
                    && pin.spec.placement().rules == planned.placement().rules
            });
        let Some(peers) = holders else {
            return match is_placed && !is_operator {
                true => Ok(Vec::new()),
                false => self.select_peers(planned, present, planned.size).await,
            };
        };
        // The metrics of these peers do not include the new content yet. A second reservation for a
        // shard would take the space of the next ones.
        if spec.pin_type != PinType::Shard {
            self.reserve(peers, planned.size);
        }
        let is_enough = peers.len() >= usize::try_from(planned.replication.min()).unwrap_or(0);
        if is_placed || planned.replication == spec.replication && (is_enough || present.is_empty())
        {
            return self.enforce_rules(planned, peers.to_vec()).await;
        }
        let others = present.iter().filter(|peer| !peers.contains(peer));
        let known: Vec<PeerId> = peers.iter().chain(others).cloned().collect();
        self.select_peers(planned, &known, planned.size).await
    }

    /// Pins `to` with the options and the allocations of `from`.
    pub(super) async fn update(
        &self,
        session: Session,
        from: Cid,
        to: Cid,
        name: String,
        expire_at: Option<Timestamp>,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let (mut spec, holders) = self.updated_spec(from, to, deadline).await?;
        if !name.is_empty() {
            spec.name = name;
        }
        if let Some(at) = expire_at.filter(|at| *at > self.0.monitor.corrected_clock()) {
            spec.expire_at = Some(at);
        }
        self.pin(session, spec, holders, PinWrite::Operator, deadline)
            .await
    }

    /// Returns the options and the peers that `to` inherits from `from`.
    pub(super) async fn updated_spec(
        &self,
        from: Cid,
        to: Cid,
        deadline: Instant,
    ) -> Result<(PinSpec, Option<Vec<PeerId>>), WriteError> {
        let (source, holders) = self
            .updatable_pin(PinRequestKey::Cid(from), deadline)
            .await?;
        let spec = PinSpec {
            cid: to,
            pin_update: Some(from),
            size: 0,
            ..source
        };
        Ok((spec, holders))
    }

    /// Ends the claims that an unpin ends. The result contains the removed pin without claims, or
    /// the pin that others keep.
    pub(super) async fn unpin(
        &self,
        session: Session,
        cid: Cid,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let pin = self.latest_state(move |state| query::pin_by_cid(state, &cid), deadline);
        let pin = pin.await?;
        if let Some(pin) = pin
            .as_ref()
            .filter(|pin| pin.spec.pin_type != PinType::Data)
        {
            // Boxed, because the future of a write is already large.
            match (pin.spec.pin_type, pin.spec.related_cid) {
                (PinType::Shard, _) => Box::pin(self.check_part_unpin(pin, "shard")).await?,
                (PinType::ClusterDag, _) => {
                    Box::pin(self.check_part_unpin(pin, "Cluster DAG")).await?
                }
                (_, Some(list)) => Box::pin(self.prepare_root_unpin(list, deadline)).await?,
                (_, None) => {}
            }
        }
        let consensus = &self.0.consensus;
        let committed = consensus
            .propose(session, Command::Unpin { cid }, deadline)
            .await?;
        let kept = committed.pin.filter(|pin| pin.operator_spec().is_none());
        let pin = kept.or(pin.map(|pin| Pin {
            claims: None,
            ..pin
        }));
        Ok(Written {
            index: committed.index,
            pin,
        })
    }

    /// Adds a request of the Pinning Service API and pins its CID in one command. If it replaces
    /// another request, it inherits the rules, the replication factors and the allocations.
    pub(super) async fn add_request(
        &self,
        session: Session,
        id: PinRequestId,
        mut spec: PinSpec,
        replaces: Option<PinRequestKey>,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        self.ensure_feature_level(LEVEL_REQUESTS, deadline).await?;
        let mut holders = None;
        if let Some(replaced) = replaces {
            let (old, old_holders) = self.updatable_pin(replaced, deadline).await?;
            PlacementOptions::inherit(&mut spec.metadata, &old.metadata);
            // Other rules need other factors and peers.
            if spec.placement().rules == old.placement().rules {
                (spec.replication, holders) = (old.replication, old_holders);
            }
            spec.user_allocations = old.user_allocations;
            if old.cid != spec.cid {
                spec.pin_update = Some(old.cid);
            }
        }
        let request = PinWrite::Request(id, replaces);
        self.pin(session, spec, holders, request, deadline).await
    }

    /// Returns the options of the claim that an update replaces, and the allocations of its pin.
    async fn updatable_pin(
        &self,
        key: PinRequestKey,
        deadline: Instant,
    ) -> Result<(PinSpec, Option<Vec<PeerId>>), WriteError> {
        let find = move |state: &dyn StateRead| {
            let (pin, owner) = match key {
                PinRequestKey::Cid(cid) => (query::pin_by_cid(state, &cid)?, Owner::Operator),
                PinRequestKey::Id(id) => {
                    let seqs = Vec::from_iter(query::request(state, id)?.map(|found| found.seq));
                    (query::live_pins(state, &seqs)?.pop(), Owner::Request(id))
                }
            };
            let with_claim = |pin: Pin| Ok((query::claim(state, &pin.spec.cid, &owner)?, pin));
            pin.map(with_claim).transpose()
        };
        let found = self.latest_state(find, deadline).await?;
        let (claim, pin) = found.ok_or(WriteError::NotPinned)?;
        if pin.spec.pin_type != PinType::Data {
            return Err(WriteError::invalid("this pin type cannot be updated"));
        }
        // A pin with all peers as holders has no allocations.
        let holders = Some(pin.allocations).filter(|peers| !peers.is_empty());
        // The expiry of another owner must not end the new content.
        let shared = PinSpec {
            expire_at: pin.spec.expire_at.filter(|_| pin.claims.is_none()),
            ..pin.spec
        };
        Ok((claim.map_or(shared, |claim| claim.spec), holders))
    }

    /// Finds something in the state. Returns `None` only if the latest state lacks it.
    ///
    /// The state of a new or a deposed leader may lack committed pins. The leader therefore needs a
    /// read barrier before it reports that a pin does not exist.
    pub(super) async fn latest_state<T: Send + 'static>(
        &self,
        find: impl Fn(&dyn StateRead) -> Result<Option<T>, StoreError> + Clone + Send + 'static,
        deadline: Instant,
    ) -> Result<Option<T>, WriteError> {
        if let Some(found) = self.read_state(find.clone()).await? {
            return Ok(Some(found));
        }
        self.read_barrier(deadline).await?;
        self.read_state(find).await
    }

    /// Waits until the state of this peer contains all committed writes.
    pub(super) async fn read_barrier(&self, deadline: Instant) -> Result<(), WriteError> {
        let barrier = self.0.consensus.read_barrier(deadline).await;
        barrier
            .map(drop)
            .map_err(|e| WriteError::Unavailable(e.to_string()))
    }
}
