//! Writes pins: one loop reads, decides, selects the holders and proposes.

use std::sync::Arc;

use ipfs_cluster_protocol::{
    api::hint::Reason,
    claim::{Claim, ClaimCommand, Owner},
    command::{Command, IfRev, LEVEL_TRASH, Session},
    content::links::check_codec,
    id::{Cid, PeerId},
    pin::{Pin, PinMode, PinSpec, PinType, Replication},
    request::PinRequestId,
    rpc::{Claimant, Existing, Peers, PinIntent, WriteError, Written},
    state::{StateHeader, StateRead, StoreError, query},
    tenant::TenantAction,
    time::Timestamp,
    trash::Remover,
};
use tokio::time::Instant;

use super::{
    Leader, NOTHING_TO_WRITE,
    decision::{Known, decide},
};
use crate::monitor::Monitor;

/// Checks the options of a requested pin.
pub(in crate::cluster) fn check_request(
    spec: &PinSpec,
    monitor: &Monitor,
) -> Result<(), WriteError> {
    let is_past = |at: Timestamp| at <= monitor.corrected_clock();
    if spec.expire_at.is_some_and(is_past) {
        return Err(WriteError::Invalid(Reason::new(
            "pin.ExpireAt set before current time",
            "give a later expiry; a duration counts from the start of the request, and includes the time of an upload",
        )));
    }
    if let Err(error) = check_codec(&spec.cid)
        && spec.mode == PinMode::Recursive
    {
        let text = format!("cannot follow the links of {}: {error}", spec.cid);
        return Err(WriteError::Invalid(Reason::new(
            text,
            "pin only this block with the mode direct",
        )));
    }
    spec.check_limits().map_err(WriteError::invalid)
}

fn is_restore(intent: &PinIntent) -> bool {
    matches!(intent.claimant, Claimant::Restored(..) | Claimant::Saved(_))
}

/// Returns the owner for the selection of the holders.
fn owner(claimant: &Claimant, known: &Known) -> Owner {
    match claimant {
        // Before lists had claims, they marked that of the operator.
        Claimant::List(list)
            if known
                .own
                .as_ref()
                .is_none_or(|own| !list.replaces(&own.metadata)) =>
        {
            list.owner()
        }
        Claimant::Request(id, _) => Owner::Request(*id),
        Claimant::Upload(owner) => owner.clone(),
        // The selection does not depend on the ID.
        Claimant::Tenant(tenant, _) => Owner::Tenant(tenant.clone(), PinRequestId::default()),
        _ => Owner::Operator,
    }
}

impl Leader {
    /// Commits a pin. If another client changes the pin in the meantime, the leader decides again.
    pub(super) async fn write_pin(
        &self,
        session: Session,
        intent: PinIntent,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let intent = Arc::new(intent);
        // A receiver of an upload must not leave with content that its last check has missed. The others may have failed or left.
        let _members = match &intent.peers {
            Peers::Stored(_) => Some(self.hold_members().await),
            _ => None,
        };
        // Most pins of a list are missing, and need no read.
        let (mut reads, mut is_latest) = (intent.existing != Existing::Keep, false);
        while Instant::now() < deadline {
            let of_read = intent.clone();
            let known = match reads {
                true => {
                    self.read_state(move |state| Known::read(state, &of_read))
                        .await?
                }
                false => Known::default(),
            };
            let was_read = std::mem::replace(&mut reads, true);
            match decide(&intent, &known)? {
                None if is_latest => return self.nothing_to_write(session).await,
                // A deposed leader must not report that a pin is strong enough.
                None => {
                    self.read_barrier(deadline).await?;
                    is_latest = true;
                }
                Some(spec) => match self
                    .try_pin(session.clone(), &intent, spec, &known, deadline)
                    .await
                {
                    Err(WriteError::Conflict) => {}
                    // An existing pin may need no selection.
                    Err(WriteError::Invalid(_)) if !was_read => {}
                    result => return result,
                },
            }
        }
        let text = format!(
            "failed to pin {}: other clients change the pin continuously",
            intent.spec.cid
        );
        Err(WriteError::Unavailable(text))
    }

    /// Checks the decided options, and selects their holders.
    pub(super) async fn checked_holders(
        &self,
        intent: &PinIntent,
        spec: &PinSpec,
        known: &Known,
    ) -> Result<Vec<PeerId>, WriteError> {
        if !is_restore(intent) && !matches!(intent.claimant, Claimant::Edited(_)) {
            // A restore raises pins with options that clients cannot choose.
            if intent.existing != Existing::Raise || known.own.is_none() {
                check_request(&intent.spec, &self.0.monitor)?;
            }
            spec.placement()
                .check_size(spec.size)
                .map_err(WriteError::invalid)?;
        }
        let owner = owner(&intent.claimant, known);
        self.holders(intent, owner, spec, known).await
    }

    async fn try_pin(
        &self,
        session: Session,
        intent: &PinIntent,
        mut spec: PinSpec,
        known: &Known,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        // Below this level, the factor -1 of a later owner would override the rules of the pin.
        if let Some(pin) = &known.pin
            && pin.spec.replication != Replication::Everywhere
            && spec.replication == Replication::Everywhere
            && owner(&intent.claimant, known) != Owner::Operator
            && !self.has_level(LEVEL_TRASH, deadline).await?
        {
            spec.replication = pin.spec.under_rules(spec.replication);
        }
        self.admit_placement(&mut spec, deadline).await?;
        let allocations = self.checked_holders(intent, &spec, known).await?;
        let mut command = self.command(
            intent.claimant.clone(),
            spec.clone(),
            allocations.clone(),
            known,
        );
        if let Command::Claim(ClaimCommand::FinishUpload { if_rev, .. }) = &mut command
            && !self.has_level(LEVEL_TRASH, deadline).await?
        {
            *if_rev = None;
        }
        let committed = self.0.consensus.propose(session, command, deadline).await?;
        if is_restore(intent) || intent.existing == Existing::Keep {
            return Ok(committed.into());
        }
        // Another client may have removed the pin after an earlier attempt.
        let planned = || Pin {
            seq: known.pin.as_ref().map(|pin| pin.seq).unwrap_or_default(),
            rev: committed.rev,
            target_copies: u32::try_from(allocations.len()).unwrap_or(u32::MAX),
            spec,
            allocations,
            submitted_at: committed.time,
            claims: None,
        };
        Ok(Written {
            index: committed.index,
            pin: Some(committed.pin.unwrap_or_else(planned)),
        })
    }

    #[expect(clippy::too_many_lines, reason = "one arm per claimant")]
    pub(super) fn command(
        &self,
        claimant: Claimant,
        spec: PinSpec,
        allocations: Vec<PeerId>,
        known: &Known,
    ) -> Command {
        let if_rev = known
            .pin
            .as_ref()
            .map_or(IfRev::Absent, |pin| IfRev::Equals(pin.rev));
        // Holders that have failed to fetch the content can now get it from the upload.
        let retries = || {
            known.pin.as_ref().is_some_and(|pin| {
                let (tally, whole) = self.reported_copies(pin);
                whole.len() < tally.holders.len()
            })
        };
        match claimant {
            Claimant::List(_) if owner(&claimant, known) != Owner::Operator => {
                Command::Claim(ClaimCommand::Sync(spec.into(), allocations, if_rev))
            }
            Claimant::Operator | Claimant::List(_) => Command::Pin {
                spec,
                allocations,
                if_rev,
            },
            Claimant::Restored(submitted_at, requests) => Command::RestorePin {
                spec,
                allocations,
                if_rev,
                submitted_at,
                requests,
            },
            Claimant::Request(id, replaces) => Command::AddRequest {
                id,
                spec,
                allocations,
                if_rev,
                replaces,
            },
            Claimant::Successor(from) => Command::Claim(ClaimCommand::Update {
                from,
                spec: spec.into(),
                allocations,
                if_rev,
            }),
            Claimant::ShardedRoot { upload, parts } => Command::Claim(ClaimCommand::FinishUpload {
                upload,
                root: spec.into(),
                parts,
                if_rev: Some(if_rev),
            }),
            Claimant::Upload(owner) => Command::Claim(ClaimCommand::Add {
                claims: vec![Claim::new(owner, spec)],
                allocations,
                if_rev,
                retries: retries(),
            }),
            Claimant::Saved(claims) => Command::Claim(ClaimCommand::Add {
                claims,
                allocations,
                if_rev,
                retries: false,
            }),
            Claimant::Edited(edit) => {
                Command::Claim(ClaimCommand::Edit(spec.cid, edit, allocations, if_rev))
            }
            Claimant::Tenant(tenant, mut pin) => {
                pin.spec = spec;
                Command::Tenant(
                    tenant,
                    TenantAction::Pin {
                        pin,
                        allocations,
                        if_rev,
                        retries: retries(),
                    },
                )
            }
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

    /// Ends the claims that an unpin ends. The result contains the removed pin without claims, or
    /// the pin that others keep.
    pub(super) async fn unpin(
        &self,
        session: Session,
        cid: Cid,
        remover: Option<Remover>,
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
        let is_of_name = remover
            .as_ref()
            .is_some_and(|remover| !remover.name.is_empty());
        let committed = self
            .propose(session, Command::Unpin { cid }, remover, deadline)
            .await?;
        let kept = match is_of_name {
            true => self
                .read_state(move |state| query::pin_by_cid(state, &cid))
                .await?
                .map(Pin::with_claims),
            false => committed.pin.filter(|pin| pin.operator_spec().is_none()),
        };
        let pin = kept.or(pin.map(|pin| Pin {
            claims: None,
            ..pin
        }));
        Ok(Written {
            index: committed.index,
            pin,
        })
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
        let barrier = Box::pin(self.0.consensus.read_barrier(deadline)).await;
        barrier
            .map(drop)
            .map_err(|e| WriteError::Unavailable(e.to_string()))
    }
}
