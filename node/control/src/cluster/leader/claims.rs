//! Decides the writes that only a cluster with claims has.

use ipfs_cluster_protocol::{
    api::tally::{CopyState, Holder, Tally},
    claim::{Claim, ClaimCommand, Owner},
    codec,
    command::{Command, IfRev, LEVEL_CLAIMS, Session},
    id::{Cid, PeerId},
    limits::PIN_BYTES_MAX,
    pin::{Pin, PinPhase, PinSpec, PinType},
    rpc::{ClaimRequest, WriteError, Written},
    state::{StateHeader, StateRead, StoreError, query},
};
use tokio::time::Instant;

use super::{
    Leader, NOTHING_TO_WRITE,
    pin_writes::{PinWrite, check_request, keeps_changing, raised_by_import},
};

/// Returns the condition that a pin is as the leader has read it.
pub(super) fn unchanged(pin: Option<&Pin>) -> IfRev {
    pin.map_or(IfRev::Absent, |pin| IfRev::Equals(pin.rev))
}

/// Returns a pin, and whether it ends with earlier requests unless the operator pins it again.
pub(super) fn read_pin(
    state: &dyn StateRead,
    cid: &Cid,
) -> Result<(Option<Pin>, bool), StoreError> {
    let Some(pin) = query::pin_by_cid(state, cid)? else {
        return Ok((None, false));
    };
    let has_claims = StateHeader::load(state)?.feature_level >= LEVEL_CLAIMS;
    let has_requests = has_claims && !query::unclaimed_requests(state, pin.seq)?.is_empty();
    Ok((Some(pin), has_requests))
}

impl Leader {
    pub(super) async fn claim(
        &self,
        session: Session,
        request: ClaimRequest,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        // A raised pin is an ordinary pin, which older members can apply.
        if !matches!(request, ClaimRequest::Raise(_)) {
            self.ensure_feature_level(request.feature_level(), deadline)
                .await?;
        }
        match request {
            ClaimRequest::Raise(spec) => self.ensure_claim(session, spec, true, deadline).await,
            ClaimRequest::Upload {
                owner,
                spec,
                holders,
            } => {
                self.pin(session, spec, holders, PinWrite::Upload(owner), deadline)
                    .await
            }
            ClaimRequest::Replace { from, to } => {
                let (spec, holders) = self.updated_spec(from, to, deadline).await?;
                self.pin(session, spec, holders, PinWrite::Replace(from), deadline)
                    .await
            }
            ClaimRequest::Restore {
                claims,
                allocations,
            } => {
                self.restore_claims(session, claims, allocations, deadline)
                    .await
            }
            ClaimRequest::Command(command) => {
                if let ClaimCommand::EndAll(cid) = command {
                    let pin = self.read_state(move |state| query::pin_by_cid(state, &cid));
                    let root = pin.await?.filter(|pin| pin.spec.pin_type == PinType::Meta);
                    if let Some(list) = root.and_then(|root| root.spec.related_cid) {
                        self.prepare_root_unpin(list, deadline).await?;
                    }
                }
                let committed =
                    self.0
                        .consensus
                        .propose(session, Command::Claim(command), deadline);
                let committed = committed.await?;
                Ok(Written {
                    index: committed.index,
                    pin: committed.pin,
                })
            }
            _ => Err(WriteError::invalid("unknown request; upgrade the leader")),
        }
    }

    /// Returns the result of a request that the state fulfills, perhaps through an earlier attempt.
    async fn nothing_to_write(&self, session: Session) -> Result<Written, WriteError> {
        self.read_state(move |state| {
            Ok(match query::applied_rev(state, &session)? {
                Some(_) => Written {
                    index: StateHeader::load(state)?.index,
                    pin: None,
                },
                None => NOTHING_TO_WRITE,
            })
        })
        .await
    }

    /// Gives the operator a claim. An existing one stays, but with `raises` gets at least these options.
    pub(super) async fn ensure_claim(
        &self,
        session: Session,
        wanted: PinSpec,
        raises: bool,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let cid = wanted.cid;
        while Instant::now() < deadline {
            // A deposed leader must not report that a pin is strong enough.
            self.read_barrier(deadline).await?;
            let (current, has_requests) =
                self.read_state(move |state| read_pin(state, &cid)).await?;
            let mut spec = match current.as_ref().and_then(Pin::operator_spec) {
                Some(own)
                    if !has_requests && (!raises || raised_by_import(own, &wanted) == *own) =>
                {
                    return self.nothing_to_write(session).await;
                }
                Some(own) if raises => raised_by_import(own, &wanted),
                Some(own) => own.clone(),
                None => check_request(&wanted, &self.0.monitor).map(|()| wanted.clone())?,
            };
            let write = PinWrite::Operator;
            let pinned = self.try_pin(
                session.clone(),
                &mut spec,
                (current, None),
                &write,
                deadline,
            );
            if let Some(written) = pinned.await? {
                return Ok(written);
            }
        }
        Err(keeps_changing(&cid))
    }

    /// Adds claims of a backup. A new pin gets its `saved` allocations.
    async fn restore_claims(
        &self,
        session: Session,
        claims: Vec<Claim>,
        saved: Vec<PeerId>,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        if codec::encoded_len(&claims) > 2 * PIN_BYTES_MAX {
            return Err(WriteError::invalid("too many claims in one request"));
        }
        let cid = claims.first().ok_or(WriteError::NotPinned)?.spec.cid;
        while Instant::now() < deadline {
            let current = self.read_state(move |state| query::pin_by_cid(state, &cid));
            let current = current.await?;
            let planned = self.planned_spec(claims.clone()).await?;
            let planned = planned.ok_or(WriteError::NotPinned)?;
            let allocations = match &current {
                Some(pin) if pin.spec.replication == planned.replication => Vec::new(),
                Some(pin) => {
                    self.restored_allocations(&planned, &pin.allocations)
                        .await?
                }
                None => self.restored_allocations(&planned, &saved).await?,
            };
            let command = Command::Claim(ClaimCommand::Add {
                claims: claims.clone(),
                allocations,
                if_rev: unchanged(current.as_ref()),
                retries: false,
            });
            match self
                .0
                .consensus
                .propose(session.clone(), command, deadline)
                .await
            {
                Err(WriteError::Conflict) => {}
                committed => return Ok(committed?.into()),
            }
        }
        Err(keeps_changing(&cid))
    }

    /// Returns the options of a pin with further claims, or `None` below the level of claims.
    pub(super) async fn planned_spec(
        &self,
        claims: Vec<Claim>,
    ) -> Result<Option<PinSpec>, WriteError> {
        self.read_state(move |state| query::planned_spec(state, &claims))
            .await
    }

    /// Returns the options of a pin after an owner has claimed `spec`, or `None` if they are `spec`.
    pub(super) async fn shared_spec(
        &self,
        current: Option<&Pin>,
        owner: Owner,
        spec: &PinSpec,
    ) -> Result<Option<PinSpec>, WriteError> {
        match current {
            Some(pin) if pin.claims.is_some() || owner != Owner::Operator => {
                self.planned_spec(vec![Claim::new(owner, spec.clone())])
                    .await
            }
            _ => Ok(None),
        }
    }

    /// Returns the copies of a pin, and the holders that report a whole one.
    pub(crate) fn reported_copies(&self, pin: &Pin) -> (Tally, Vec<PeerId>) {
        let members = self.0.consensus.members().borrow().clone();
        let mut tally = Tally::new(pin.spec.holders(), members.members.len(), []);
        let mut whole = Vec::new();
        for peer in members.members.keys().filter(|peer| pin.is_held_by(peer)) {
            let phase = self
                .0
                .tables
                .read(|tables| Some(tables.status(peer, pin.seq, pin.rev)?.0));
            let copy = match phase {
                Some(PinPhase::Pinned) => {
                    whole.push(peer.clone());
                    CopyState::Whole
                }
                _ => CopyState::Fetching,
            };
            tally.holders.push(Holder { is_up: true, copy });
        }
        (tally, whole)
    }
}
