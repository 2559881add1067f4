//! Removes the local peer from the cluster before it stops, and protects its last uploads.

use std::time::Duration;

use ipfs_cluster_protocol::{
    id::PeerId,
    pin::{Holders, Pin, PinPhase},
    rpc::WriteRequest,
    state::{Member, PinSet, query},
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{Cluster, ClusterError},
    status::TablesView,
};

/// Timeout for leaving the cluster.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Part of [`LEAVE_TIMEOUT`] for the transfer of the leadership.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);
/// Time that the other peers have to fetch the last uploads of this peer and to verify their copies.
const LAST_COPIES_TIMEOUT: Duration = Duration::from_secs(4);
/// Time that another peer has to pin an upload while the cluster removes this peer.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between two checks whether another peer has an upload.
const LAST_COPIES_INTERVAL: Duration = Duration::from_millis(100);

/// Reason why a peer did not leave its cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaveError {
    /// The cluster has no other member.
    #[error("this peer is the last member of its cluster, so it keeps its state")]
    LastMember,
    /// Some content would leave the cluster together with the peer.
    #[error(
        "no other available peer holds {pins} of the pins of this peer ({cids}); this peer stays a member: \
         start it again, then run `ipfs-cluster-ctl peers rm {peer} --wait`"
    )]
    LastCopies {
        /// ID of this peer.
        peer: PeerId,
        /// Number of the pins.
        pins: usize,
        /// First CIDs.
        cids: String,
    },
    /// The other peers have not confirmed their copies, or the leader has rejected the removal.
    #[error(
        "{reason}; this peer stays a member: start it again, then run `ipfs-cluster-ctl peers rm \
         {peer} --wait`"
    )]
    Refused {
        /// ID of this peer.
        peer: PeerId,
        /// Cause of the refusal.
        reason: String,
    },
    /// The removal was not confirmed.
    #[error(
        "{reason}; this peer keeps its state and may still be a member: run `ipfs-cluster-ctl peers rm \
         {peer}` on another peer"
    )]
    Failed {
        /// ID of this peer.
        peer: PeerId,
        /// Cause of the failure.
        reason: String,
    },
}

impl Cluster {
    /// Removes this peer from its cluster, unless it may have the only copy of a pin. Repair later
    /// replaces its copies.
    ///
    /// The peer can stop when this function returns, because the others no longer need its vote.
    pub async fn leave(&self) -> Result<(), LeaveError> {
        let inner = &self.0;
        let not_done = |reason: String| LeaveError::Failed {
            peer: inner.local_peer.clone(),
            reason,
        };
        let members = self.members().await;
        let members = members.map_err(|e| not_done(e.to_string()))?;
        // The state of a new member may not contain the member yet.
        let own = members.iter().find(|m| m.peer == inner.local_peer);
        if own.is_some() && members.len() == 1 {
            return Err(LeaveError::LastMember);
        }
        if let Some(own) = own {
            self.wait_for_other_copies(own).await?;
            let held = PinSet::Allocated(own.number);
            let pins = self.read_state(move |state| query::set_len(state, held));
            let pins = pins.await.unwrap_or(0);
            tracing::info!(pins, "leaving cluster");
        }
        let deadline = Instant::now() + LEAVE_TIMEOUT;
        // A leader cannot complete its own removal.
        let transfer_deadline = deadline.min(Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT);
        if !inner.consensus.resign_leadership(transfer_deadline).await {
            tracing::warn!("failed to transfer leadership");
        }
        match self.write_until(WriteRequest::Leave, deadline).await {
            Ok(_) => Ok(()),
            Err(e) if self.was_removed() => {
                tracing::info!(error = %e, "left cluster without confirmation");
                Ok(())
            }
            // The other members may have left in the meantime.
            Err(ClusterError::Invalid(_)) if self.is_last_member() => Err(LeaveError::LastMember),
            Err(ClusterError::Invalid(reason)) => Err(LeaveError::Refused {
                peer: inner.local_peer.clone(),
                reason: reason.to_string(),
            }),
            Err(e) => Err(not_done(e.to_string())),
        }
    }

    /// Waits until other peers have confirmed all pins that this peer stores. The leader checks them
    /// again, unless it has an older version.
    async fn wait_for_other_copies(&self, own: &Member) -> Result<(), LeaveError> {
        let (leader, peer) = (&self.0.leader, own.peer.clone());
        let deadline = Instant::now() + LAST_COPIES_TIMEOUT;
        let found = async {
            let mut check = leader.start_check(own).await?;
            leader.wait_for_copies(&mut check, deadline).await
        };
        match found.await {
            Ok(None) => Ok(()),
            Ok(Some(found)) if found.unconfirmed || found.trash.is_some() => {
                let reason = found.reason();
                Err(LeaveError::Refused { peer, reason })
            }
            Ok(Some(found)) => {
                let (pins, cids) = (found.count, found.cids());
                Err(LeaveError::LastCopies { peer, pins, cids })
            }
            Err(e) => {
                let reason = e.to_string();
                Err(LeaveError::Failed { peer, reason })
            }
        }
    }

    /// Waits until another peer has pinned an upload, if the cluster is about to remove this peer. The
    /// content must not leave the cluster with the peer.
    ///
    /// During a drain, allocated pins need no protection, because the peer stays until they have
    /// moved.
    pub(crate) async fn protect_upload(&self, pin: &Pin) -> Result<(), ClusterError> {
        let local_peer = &self.0.local_peer;
        let own = self.member(local_peer).await?;
        let is_removing = own.is_some_and(|own| own.is_removing());
        let is_at_risk = match pin.spec.holders() {
            Holders::NoPeer => false,
            Holders::Everywhere if is_removing => true,
            _ => self.0.consensus.is_leaving(),
        };
        if !is_at_risk {
            return Ok(());
        }
        let is_pinned = |tables: &TablesView<'_>, peer: &PeerId| {
            let status = tables.status(peer, pin.seq, pin.rev);
            status.is_some_and(|(phase, _)| phase == PinPhase::Pinned)
        };
        let deadline = Instant::now() + UPLOAD_TIMEOUT;
        loop {
            let members = self.members().await?;
            let mut others = members.iter().filter(|m| m.peer != *local_peer);
            let tables = &self.0.tables;
            if tables.read(|tables| others.any(|m| is_pinned(tables, &m.peer))) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let cid = pin.spec.cid;
                return Err(ClusterError::Unknown(format!(
                    "the cluster removes this peer, and no other peer has stored {cid} in time"
                )));
            }
            sleep(LAST_COPIES_INTERVAL).await;
        }
    }

    /// Returns whether the local state contains the removal of this peer.
    pub(crate) fn was_removed(&self) -> bool {
        let members = self.0.consensus.members();
        !members.borrow().members.contains_key(&self.0.local_peer)
    }

    fn is_last_member(&self) -> bool {
        self.0.consensus.members().borrow().members.len() == 1
    }
}
