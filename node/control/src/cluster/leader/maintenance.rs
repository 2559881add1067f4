//! Decides about the maintenance of members and about pauses of the repair.

use ipfs_cluster_protocol::{
    command::{Command, LEVEL_OPERATIONS, Maintenance, Rejection, Session},
    id::PeerId,
    rpc::{MaintenanceChange, WriteError, Written},
    state::query,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::Instant;

use super::{Leader, NOTHING_TO_WRITE};

impl Leader {
    /// Starts or ends the maintenance of a member.
    pub(super) async fn set_maintenance(
        &self,
        session: Session,
        peer: PeerId,
        change: MaintenanceChange,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        self.read_barrier(deadline).await?;
        let id = peer.clone();
        let member = self.read_state(move |state| query::member(state, &id));
        let Some(member) = member.await? else {
            return Err(Rejection::NotAMember(peer).into());
        };
        let maintenance = match change {
            MaintenanceChange::Cordon { for_ms } => {
                let until = for_ms.map(|ms| wall_clock().plus_ms(ms));
                Some(Maintenance::Cordoned { until })
            }
            MaintenanceChange::Drain => Some(Maintenance::Draining),
            MaintenanceChange::Uncordon => None,
        };
        if maintenance == member.maintenance {
            return Ok(NOTHING_TO_WRITE);
        }
        // Clusters of older versions can also cancel a removal.
        let command = if maintenance.is_none() && member.is_removing() {
            Command::SetDraining { peer, on: false }
        } else {
            self.ensure_feature_level(LEVEL_OPERATIONS, deadline)
                .await?;
            Command::SetMaintenance { peer, maintenance }
        };
        let committed = self.0.consensus.propose(session, command, deadline);
        Ok(committed.await?.into())
    }

    /// Pauses the repair for this time in milliseconds. `None` resumes the repair, with `force`
    /// also if the guard has paused it.
    pub(super) async fn set_repair_pause(
        &self,
        session: Session,
        for_ms: Option<u64>,
        force: bool,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        self.ensure_feature_level(LEVEL_OPERATIONS, deadline)
            .await?;
        let command = Command::SetRepairPause {
            until: for_ms.map(|ms| wall_clock().plus_ms(ms)),
            ignore_guard: force,
        };
        let committed = self.0.consensus.propose(session, command, deadline);
        Ok(committed.await?.into())
    }
}
