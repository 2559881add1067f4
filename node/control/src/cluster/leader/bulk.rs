//! Decides conditional writes of bulk requests and restores.
//!
//! The log position of the result is 0 if the pin already exists.

use ipfs_cluster_protocol::{
    command::{Command, IfRev, LEVEL_LONG_NAMES, LEVEL_OPERATIONS, Session},
    id::PeerId,
    pin::{Holders, PinSpec},
    rpc::{WriteError, Written},
    state::{query, restore::RestoredPin},
};
use tokio::time::Instant;

use super::{Leader, NOTHING_TO_WRITE, pin_writes::check_request};

impl Leader {
    /// Pins a CID unless it is pinned.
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
        let command = Command::Pin {
            spec,
            allocations,
            if_rev: IfRev::Absent,
        };
        let committed = self.0.consensus.propose(session, command, deadline);
        match committed.await {
            Err(WriteError::Conflict) => Ok(NOTHING_TO_WRITE),
            committed => Ok(committed?.into()),
        }
    }

    /// Restores a pin from a backup. Changes an existing pin only if `overwrite` is set.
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
        while Instant::now() < deadline {
            let if_rev = match overwrite {
                false => IfRev::Absent,
                true => {
                    let current = self.read_state(move |state| query::pin_by_cid(state, &cid));
                    let current = current.await?;
                    current.map_or(IfRev::Absent, |pin| IfRev::Equals(pin.rev))
                }
            };
            let command = Command::RestorePin {
                allocations: self.restored_allocations(&pin).await?,
                spec: pin.spec.clone(),
                if_rev,
                submitted_at: pin.submitted_at,
                requests: pin.requests.clone(),
            };
            let committed = self.0.consensus.propose(session.clone(), command, deadline);
            match committed.await {
                Err(WriteError::Conflict) if overwrite => {}
                Err(WriteError::Conflict) => return Ok(NOTHING_TO_WRITE),
                committed => return Ok(committed?.into()),
            }
        }
        Err(WriteError::Unavailable(format!(
            "failed to restore {cid}: other clients change the pin continuously"
        )))
    }

    /// Returns the allocations of a restored pin. Allocations to members remain, also while a
    /// member is down. Other members replace the peers that have left the cluster.
    async fn restored_allocations(&self, pin: &RestoredPin) -> Result<Vec<PeerId>, WriteError> {
        let Holders::Allocated { min, max } = pin.spec.holders() else {
            return Ok(Vec::new());
        };
        let as_usize = |factor: u32| usize::try_from(factor).unwrap_or(usize::MAX);
        let mut kept: Vec<PeerId> = Vec::new();
        {
            let members = self.0.consensus.members();
            let members = members.borrow();
            for peer in &pin.allocations {
                if members.members.contains_key(peer) && !kept.contains(peer) {
                    kept.push(peer.clone());
                }
            }
        }
        let wanted = pin.allocations.len().min(as_usize(max)).max(as_usize(min));
        if kept.len() < wanted {
            let selected = self.select_peers(&pin.spec, &kept, pin.spec.size).await?;
            let added = selected.into_iter().filter(|peer| !kept.contains(peer));
            let added: Vec<PeerId> = added.take(wanted - kept.len()).collect();
            kept.extend(added);
        }
        self.enforce_rules(&pin.spec, kept).await
    }
}
