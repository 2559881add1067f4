//! Decides writes on pins and on requests of the Pinning Service API.
//!
//! For sharded content, the leader unpins the shards before the root. If a shard cannot be
//! unpinned, the root is still pinned and the client can try again.

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    command::{Command, IfRev, LEVEL_REQUESTS, Session},
    id::{Cid, PeerId},
    pin::{Holders, Pin, PinSpec, PinType},
    placement::PlacementOptions,
    request::{PinRequestId, PinRequestKey},
    rpc::{WriteError, Written},
    state::{StateRead, query},
    time::Timestamp,
};
use tokio::time::Instant;

use super::Leader;
use crate::cluster::add::sharded::read_shard_list;
use crate::monitor::Monitor;

/// Maximum number of shards that the leader unpins concurrently.
const CONCURRENT_UNPINS_MAX: usize = 64;

/// Checks the options of a requested pin.
pub(in crate::cluster) fn check_request(
    spec: &PinSpec,
    monitor: &Monitor,
) -> Result<(), WriteError> {
    let is_past = |at: Timestamp| at <= monitor.corrected_clock();
    if spec.expire_at.is_some_and(is_past) {
        return Err(WriteError::invalid("pin.ExpireAt set before current time"));
    }
    spec.check_limits().map_err(WriteError::invalid)
}

impl Leader {
    /// Selects the peers for a pin and commits the pin. Without `holders`, the metrics decide. If
    /// another client changes the pin in the meantime, the leader selects again.
    ///
    /// The same command can add a `request` of the Pinning Service API, which may replace another
    /// one.
    pub(super) async fn pin(
        &self,
        session: Session,
        mut spec: PinSpec,
        holders: Option<Vec<PeerId>>,
        request: Option<(PinRequestId, Option<PinRequestKey>)>,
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
            let current = current.await?;
            // The size is a property of the CID and the mode, so it outlives other changes of the pin.
            let same_mode = current.as_ref().filter(|pin| pin.spec.mode == spec.mode);
            if let Some(pin) = same_mode.filter(|_| spec.size == 0) {
                spec.size = pin.spec.size;
            }
            self.admit_placement(&mut spec, deadline).await?;
            spec.placement()
                .check_size(spec.size)
                .map_err(WriteError::invalid)?;
            let allocations = match (spec.holders(), &holders) {
                (Holders::NoPeer | Holders::Everywhere, _) => Vec::new(),
                (Holders::Allocated { .. }, Some(peers)) => {
                    // The metrics of these peers do not include the new content yet.
                    self.reserve(peers, spec.size);
                    self.enforce_rules(&spec, peers.clone()).await?
                }
                (Holders::Allocated { .. }, None) => {
                    let holders = current.as_ref().map_or(&[][..], |pin| &pin.allocations);
                    self.select_peers(&spec, holders, spec.size).await?
                }
            };
            let if_rev = current
                .as_ref()
                .map_or(IfRev::Absent, |pin| IfRev::Equals(pin.rev));
            let (new_spec, new_allocations) = (spec.clone(), allocations.clone());
            let command = match request {
                None => Command::Pin {
                    spec: new_spec,
                    allocations: new_allocations,
                    if_rev,
                },
                Some((id, replaces)) => Command::AddRequest {
                    id,
                    spec: new_spec,
                    allocations: new_allocations,
                    if_rev,
                    replaces,
                },
            };
            let consensus = &self.0.consensus;
            let committed = match consensus.propose(session.clone(), command, deadline).await {
                Err(WriteError::Conflict) => continue,
                committed => committed?,
            };
            // Another client may have removed the pin after an earlier attempt.
            let planned = || Pin {
                seq: current.map(|pin| pin.seq).unwrap_or_default(),
                rev: committed.rev,
                target_copies: u32::try_from(allocations.len()).unwrap_or(u32::MAX),
                spec,
                allocations,
                submitted_at: committed.time,
            };
            return Ok(Written {
                index: committed.index,
                pin: Some(committed.pin.unwrap_or_else(planned)),
            });
        }
        Err(WriteError::Unavailable(format!(
            "failed to pin {cid}: other clients change the pin continuously"
        )))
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
        let source = self.updatable_pin(PinRequestKey::Cid(from), deadline);
        let source = source.await?;
        let mut spec = PinSpec {
            cid: to,
            pin_update: Some(from),
            size: 0,
            ..source.spec
        };
        if !name.is_empty() {
            spec.name = name;
        }
        if let Some(at) = expire_at.filter(|at| *at > self.0.monitor.corrected_clock()) {
            spec.expire_at = Some(at);
        }
        let pinned = self.pin(session, spec, Some(source.allocations), None, deadline);
        pinned.await
    }

    /// Removes a pin. The result contains the removed pin.
    pub(super) async fn unpin(
        &self,
        session: Session,
        cid: Cid,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let pin = self.latest_pin(PinRequestKey::Cid(cid), deadline).await?;
        match pin.as_ref().map(|pin| pin.spec.pin_type) {
            Some(PinType::Shard) => {
                return Err(WriteError::invalid(
                    "cannot unpin a shard directly. Unpin content root CID instead",
                ));
            }
            Some(PinType::ClusterDag) => {
                return Err(WriteError::invalid(
                    "cannot unpin a Cluster DAG directly. Unpin content root CID instead",
                ));
            }
            Some(PinType::Meta) => {
                let shard_list = pin.as_ref().and_then(|pin| pin.spec.related_cid);
                // Boxed, because the future of a write is already large.
                Box::pin(self.unpin_shards(shard_list, deadline)).await?;
            }
            Some(PinType::Data) | None => {}
        }
        let consensus = &self.0.consensus;
        let committed = consensus.propose(session, Command::Unpin { cid }, deadline);
        let index = committed.await?.index;
        Ok(Written { index, pin })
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
            let old = self.updatable_pin(replaced, deadline).await?;
            PlacementOptions::inherit(&mut spec.metadata, &old.spec.metadata);
            // Other rules need other factors and peers.
            let has_same_rules = spec.placement().rules == old.spec.placement().rules;
            if has_same_rules {
                spec.replication = old.spec.replication;
            }
            spec.user_allocations = old.spec.user_allocations;
            if old.spec.cid != spec.cid {
                spec.pin_update = Some(old.spec.cid);
            }
            // A pin with all peers as holders has no allocations.
            holders = Some(old.allocations).filter(|peers| has_same_rules && !peers.is_empty());
        }
        let request = Some((id, replaces));
        let pinned = self.pin(session, spec, holders, request, deadline);
        pinned.await
    }

    /// Returns the pin that an update replaces.
    async fn updatable_pin(
        &self,
        key: PinRequestKey,
        deadline: Instant,
    ) -> Result<Pin, WriteError> {
        let pin = self.latest_pin(key, deadline).await?;
        let pin = pin.ok_or(WriteError::NotPinned)?;
        if pin.spec.pin_type != PinType::Data {
            return Err(WriteError::invalid("this pin type cannot be updated"));
        }
        Ok(pin)
    }

    /// Returns a pin, or `None` if it does not exist in the latest state.
    ///
    /// The state of a new or a deposed leader may lack committed pins. The leader therefore needs a
    /// read barrier before it reports that a pin does not exist.
    async fn latest_pin(
        &self,
        key: PinRequestKey,
        deadline: Instant,
    ) -> Result<Option<Pin>, WriteError> {
        let find = move |state: &dyn StateRead| {
            let id = match key {
                PinRequestKey::Cid(cid) => return query::pin_by_cid(state, &cid),
                PinRequestKey::Id(id) => id,
            };
            let Some(request) = query::request(state, id)? else {
                return Ok(None);
            };
            Ok(query::stored(state, request.seq)?.and_then(query::StoredPin::live))
        };
        if let Some(pin) = self.read_state(find).await? {
            return Ok(Some(pin));
        }
        let barrier = self.0.consensus.read_barrier(deadline).await;
        barrier.map_err(|e| WriteError::Unavailable(e.to_string()))?;
        self.read_state(find).await
    }

    /// Unpins the shards of a sharded DAG, then the list of the shards.
    async fn unpin_shards(
        &self,
        shard_list: Option<Cid>,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        let Some(list) = shard_list else {
            return Ok(());
        };
        let is_pinned = self.read_state(move |state| query::pin_by_cid(state, &list));
        if is_pinned.await?.is_some() {
            let limit = deadline.saturating_duration_since(Instant::now());
            let shards = read_shard_list(&self.0.ipfs, list, limit)
                .await
                .map_err(|cause| {
                    WriteError::invalid(format!(
                        "{cause}; start a peer that stores the list, then unpin again"
                    ))
                })?;
            let unpinned = shards
                .into_iter()
                .map(|cid| self.unpin_if_type(cid, PinType::Shard));
            stream::iter(unpinned)
                .buffer_unordered(CONCURRENT_UNPINS_MAX)
                .try_collect::<()>()
                .await?;
        }
        self.unpin_if_type(list, PinType::ClusterDag).await
    }

    /// Removes a pin if it still has this type.
    async fn unpin_if_type(&self, cid: Cid, pin_type: PinType) -> Result<(), WriteError> {
        let pin = self.read_state(move |state| query::pin_by_cid(state, &cid));
        if pin.await?.is_none_or(|pin| pin.spec.pin_type != pin_type) {
            return Ok(());
        }
        match self.propose_internal(Command::Unpin { cid }).await {
            Ok(_) | Err(WriteError::NotPinned) => Ok(()),
            Err(e) => Err(e),
        }
    }
}
