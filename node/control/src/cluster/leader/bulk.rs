//! Decides conditional writes of bulk requests and restores.
//!
//! The log position of the result is 0 if the pin already exists.

use ipfs_cluster_protocol::{
    claim::Owner,
    command::{Command, IfRev, LEVEL_LONG_NAMES, LEVEL_OPERATIONS, Session},
    id::PeerId,
    pin::{Holders, PinSpec},
    rpc::{WriteError, Written},
    state::{query, restore::RestoredPin},
};
use tokio::time::Instant;

use super::{
    Leader, NOTHING_TO_WRITE,
    claims::{read_pin, unchanged},
    pin_writes::{check_request, keeps_changing},
};

impl Leader {
    /// Pins a CID unless the operator has pinned it.
    ///
    /// The leader proposes the command even if its state contains the pin. The pin may be the
    /// result of an earlier attempt, or the state may be outdated.
    pub(super) async fn pin_if_absent(
        &self,
        session: Session,
        mut spec: PinSpec,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        check_request(&spec, &self.0.monitor)?;
        self.admit_placement(&mut spec, deadline).await?;
        let allocations = match spec.holders() {
            Holders::NoPeer | Holders::Everywhere => Vec::new(),
            Holders::Allocated { .. } => self.select_peers(&spec, &[], spec.size).await?,
        };
        let cid = spec.cid;
        let command = Command::Pin {
            spec: spec.clone(),
            allocations,
            if_rev: IfRev::Absent,
        };
        let committed = self.0.consensus.propose(session.clone(), command, deadline);
        match committed.await {
            Err(WriteError::Conflict) => {}
            committed => return Ok(committed?.into()),
        }
        let (current, has_requests) = self.read_state(move |state| read_pin(state, &cid)).await?;
        match !has_requests && current.is_some_and(|pin| pin.operator_spec().is_some()) {
            true => Ok(NOTHING_TO_WRITE),
            false => Box::pin(self.ensure_claim(session, spec, false, deadline)).await,
        }
    }

    /// Restores a pin from a backup. Changes an existing claim of the operator only if `overwrite` is set.
    pub(super) async fn restore_pin(
        &self,
        session: Session,
        mut pin: RestoredPin,
        overwrite: bool,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let level = match pin.spec.has_long_name() {
            true => LEVEL_LONG_NAMES,
            false => LEVEL_OPERATIONS,
        };
        self.ensure_feature_level(level, deadline).await?;
        self.admit_placement(&mut pin.spec, deadline).await?;
        let cid = pin.spec.cid;
        // Most pins are missing, and need no read.
        let (mut reads, mut current) = (overwrite, None);
        while Instant::now() < deadline {
            if reads {
                current = self
                    .read_state(move |state| query::pin_by_cid(state, &cid))
                    .await?;
            }
            if !overwrite
                && current
                    .as_ref()
                    .is_some_and(|pin| pin.operator_spec().is_some())
            {
                return Ok(NOTHING_TO_WRITE);
            }
            let shared = self
                .shared_spec(current.as_ref(), Owner::Operator, &pin.spec)
                .await?;
            let planned = shared.as_ref().unwrap_or(&pin.spec);
            let allocations = match self.restored_allocations(planned, &pin.allocations).await {
                // With the claims of others, the pin may need no selection.
                Err(_) if !std::mem::replace(&mut reads, true) => continue,
                allocations => allocations?,
            };
            let command = Command::RestorePin {
                allocations,
                spec: pin.spec.clone(),
                if_rev: unchanged(current.as_ref()),
                submitted_at: pin.submitted_at,
                requests: pin.requests.clone(),
            };
            let committed = self.0.consensus.propose(session.clone(), command, deadline);
            match committed.await {
                Err(WriteError::Conflict) => reads = true,
                committed => return Ok(committed?.into()),
            }
        }
        Err(keeps_changing(&cid))
    }

    /// Returns the allocations of a restored pin. Allocations to members remain, also while a
    /// member is down. Other members replace the peers that have left the cluster.
    pub(super) async fn restored_allocations(
        &self,
        spec: &PinSpec,
        saved: &[PeerId],
    ) -> Result<Vec<PeerId>, WriteError> {
        let Holders::Allocated { min, max } = spec.holders() else {
            return Ok(Vec::new());
        };
        let as_usize = |factor: u32| usize::try_from(factor).unwrap_or(usize::MAX);
        let mut kept: Vec<PeerId> = Vec::new();
        {
            let members = self.0.consensus.members();
            let members = members.borrow();
            for peer in saved {
                if members.members.contains_key(peer) && !kept.contains(peer) {
                    kept.push(peer.clone());
                }
            }
        }
        let wanted = saved.len().min(as_usize(max)).max(as_usize(min));
        if kept.len() < wanted {
            let selected = self.select_peers(spec, &kept, spec.size).await?;
            let added = selected.into_iter().filter(|peer| !kept.contains(peer));
            let added: Vec<PeerId> = added.take(wanted - kept.len()).collect();
            kept.extend(added);
        }
        self.enforce_rules(spec, kept).await
    }
}
