//! Converts each request that writes a pin to its intent.

use ipfs_cluster_protocol::{
    claim::Owner,
    codec,
    command::LEVEL_LONG_NAMES,
    id::{Cid, PeerId},
    limits::PIN_BYTES_MAX,
    list::ListId,
    other_names::without_names,
    pin::{Pin, PinSpec, PinType},
    placement::PlacementOptions,
    request::{PinRequestId, PinRequestKey},
    rpc::{
        ClaimRequest, Claimant, Existing, Peers, PinIntent, TenantWrite, WriteError, WriteRequest,
    },
    state::{StateRead, query},
};
use tokio::time::Instant;

use super::Leader;

pub(super) fn unknown_request() -> WriteError {
    WriteError::invalid("unknown request; upgrade the leader")
}

/// Returns the feature level that the write of a pin needs.
pub(super) fn intent_level(request: &WriteRequest) -> u32 {
    match request {
        // A raised pin is an ordinary pin, which older members can apply.
        WriteRequest::Claim(request) if matches!(**request, ClaimRequest::Raise(_)) => 0,
        WriteRequest::Pin { .. }
        | WriteRequest::PinIfAbsent { .. }
        | WriteRequest::Update { .. } => 0,
        WriteRequest::RestorePin { pin, .. } if pin.spec.has_long_name() => LEVEL_LONG_NAMES,
        request => request.feature_level(),
    }
}

impl Leader {
    pub(super) async fn intent(
        &self,
        request: WriteRequest,
        deadline: Instant,
    ) -> Result<PinIntent, WriteError> {
        let own = |spec, existing| PinIntent::new(Claimant::Operator, spec, existing);
        Ok(match request {
            WriteRequest::Pin { spec, holders } => own(*spec, Existing::Replace).stored_on(holders),
            WriteRequest::PinIfAbsent { spec } => own(*spec, Existing::Keep),
            WriteRequest::Update {
                from,
                to,
                name,
                expire_at,
            } => {
                let (mut spec, holders) = Box::pin(self.updated_spec(from, to, deadline)).await?;
                if !name.is_empty() {
                    spec.name = name;
                }
                spec.expire_at = expire_at
                    .filter(|at| *at > self.0.monitor.corrected_clock())
                    .or(spec.expire_at);
                own(spec, Existing::Replace).stored_on(holders)
            }
            WriteRequest::RestorePin { pin, overwrite } => PinIntent {
                claimant: Claimant::Restored(pin.submitted_at, pin.requests),
                spec: pin.spec,
                existing: if overwrite {
                    Existing::Replace
                } else {
                    Existing::Keep
                },
                peers: Peers::Saved(pin.allocations),
            },
            WriteRequest::AddRequest { id, spec, replaces } => {
                Box::pin(self.request_intent(id, *spec, replaces, deadline)).await?
            }
            WriteRequest::Tenant(tenant, write) => {
                let (pin, existing, peers) = match *write {
                    TenantWrite::Pin(pin, holders) => (
                        pin,
                        Existing::Replace,
                        holders.map_or(Peers::Select, Peers::Stored),
                    ),
                    // A request is a further claim.
                    TenantWrite::Raise(pin, peers) if pin.id.is_some() => {
                        (pin, Existing::Replace, peers)
                    }
                    TenantWrite::Raise(pin, peers) => (pin, Existing::Raise, peers),
                    _ => return Err(unknown_request()),
                };
                PinIntent {
                    spec: pin.spec.clone(),
                    claimant: Claimant::Tenant(tenant, pin),
                    existing,
                    peers,
                }
            }
            WriteRequest::Claim(request) => Box::pin(self.claim_intent(*request, deadline)).await?,
            _ => return Err(unknown_request()),
        })
    }

    async fn claim_intent(
        &self,
        request: ClaimRequest,
        deadline: Instant,
    ) -> Result<PinIntent, WriteError> {
        Ok(match request {
            ClaimRequest::Pin(intent) => *intent,
            ClaimRequest::Raise(spec) => PinIntent::new(Claimant::Operator, spec, Existing::Raise),
            ClaimRequest::Upload {
                owner,
                spec,
                holders,
            } => {
                PinIntent::new(Claimant::Upload(owner), spec, Existing::Replace).stored_on(holders)
            }
            ClaimRequest::Replace { from, to } => {
                let (spec, holders) = self.updated_spec(from, to, deadline).await?;
                PinIntent::new(Claimant::Successor(from), spec, Existing::Raise).stored_on(holders)
            }
            ClaimRequest::Restore { claims, .. }
                if codec::encoded_len(&claims) > 2 * PIN_BYTES_MAX =>
            {
                return Err(WriteError::invalid("too many claims in one request"));
            }
            ClaimRequest::Restore {
                claims,
                allocations,
            } => PinIntent {
                spec: claims.first().ok_or(WriteError::NotPinned)?.spec.clone(),
                claimant: Claimant::Saved(claims),
                existing: Existing::Replace,
                peers: Peers::Saved(allocations),
            },
            _ => return Err(unknown_request()),
        })
    }

    /// A request that replaces another one inherits its rules, its factors and its peers.
    async fn request_intent(
        &self,
        id: PinRequestId,
        mut spec: PinSpec,
        replaces: Option<PinRequestKey>,
        deadline: Instant,
    ) -> Result<PinIntent, WriteError> {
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
        Ok(
            PinIntent::new(Claimant::Request(id, replaces), spec, Existing::Replace)
                .stored_on(holders),
        )
    }

    /// Returns the options and the peers that `to` inherits from `from`.
    async fn updated_spec(
        &self,
        from: Cid,
        to: Cid,
        deadline: Instant,
    ) -> Result<(PinSpec, Option<Vec<PeerId>>), WriteError> {
        let (mut source, holders) = self
            .updatable_pin(PinRequestKey::Cid(from), deadline)
            .await?;
        ListId::erase(&mut source.metadata);
        let spec = PinSpec {
            cid: to,
            pin_update: Some(from),
            size: 0,
            metadata: without_names(&source.metadata),
            ..source
        };
        Ok((spec, holders))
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
}
