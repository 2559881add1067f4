//! Removes members from the cluster.
//!
//! An available member first transfers its pins (`repair`). The leader never removes itself, because
//! no peer could then complete the change of the voters. It transfers the leadership, and the next
//! leader removes the member.
//!
//! The leader removes one member at a time, and releases no copy meanwhile. Two members could
//! otherwise each leave because the other one has a copy.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::hint::Reason,
    command::{Command, Rejection, Session},
    id::PeerId,
    placement::Availability,
    rpc::{WriteError, Written},
    state::{Member, PinSet, query},
};
use tokio::{
    sync::{RwLockReadGuard, RwLockWriteGuard},
    time::{Instant, timeout_at},
};

use super::{
    Leader, NOTHING_TO_WRITE,
    damage_watch::DamageWatch,
    last_copies::{LastCopies, LastCopyCheck},
};

/// Time limit for the transfer of the leadership before the removal of the leader.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(8);
/// Time limit for the last check of the copies, during which releases and the pins of uploads wait.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Result of a removal that must not lose a pin.
type CheckedRemoval = Result<Result<Written, LastCopies>, WriteError>;

impl Leader {
    /// Removes a member. With `drain`, an available member first transfers its pins, and an
    /// unavailable one stays until other members have confirmed their copies.
    pub(super) async fn remove_member(
        &self,
        session: Session,
        peer: PeerId,
        drain: bool,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        // A deposed leader may lack the member, or the end of an earlier removal.
        self.read_barrier(deadline).await?;
        let Some(member) = self.removable_member(&peer).await? else {
            return Ok(NOTHING_TO_WRITE);
        };
        if !drain {
            if peer == *self.0.net.local_peer() {
                return self.hand_over_removal(deadline).await;
            }
            let _only = self.start_removal(deadline).await?;
            return self.commit_removal(peer, false, deadline).await;
        }
        if self.0.monitor.availability(&member) == Availability::Down {
            match self.check_and_remove(&member, deadline).await? {
                Ok(removed) => return Ok(removed),
                // The repair completes the removal.
                Err(found) if found.unconfirmed => {}
                Err(found) => {
                    let members = self.read_state(query::members).await?;
                    let step = self.0.monitor.shared_store_step(&peer, &members);
                    let reason = step.or(found.trash.clone()).unwrap_or_else(|| {
                        format!(
                            "{}; start the peer, unpin them, or lose them with drain=false (ipfs-cluster-ctl: --no-drain)",
                            found.reason()
                        )
                    });
                    let name = peer.label(&member.name);
                    return Err(WriteError::invalid(format!(
                        "cannot remove unavailable peer {name}: {reason}"
                    )));
                }
            }
        }
        if member.is_removing() {
            return Ok(NOTHING_TO_WRITE);
        }
        let drain = Command::SetDraining { peer, on: true };
        let committed = self.0.consensus.propose(session, drain, deadline);
        Ok(committed.await?.into())
    }

    /// Removes the origin, unless it may have the last copy of a pin. The origin may stop as soon as
    /// it receives the response. The quorum does not need the origin by then.
    pub(super) async fn remove_origin(
        &self,
        session: Session,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let peer = &session.origin;
        self.read_barrier(deadline).await?;
        let removed = match self.removable_member(peer).await? {
            None => NOTHING_TO_WRITE,
            Some(_) if peer == self.0.net.local_peer() => {
                return self.hand_over_removal(deadline).await;
            }
            Some(member) => {
                let removed = self.check_and_remove(&member, deadline).await?;
                removed.map_err(|found| WriteError::invalid(found.reason()))?
            }
        };
        let consensus = &self.0.consensus;
        consensus.wait_until_removed(peer, deadline).await?;
        Ok(removed)
    }

    /// Returns a member, or `None` if the peer is not a member. Fails if no member would stay.
    async fn removable_member(&self, peer: &PeerId) -> Result<Option<Member>, WriteError> {
        let members = self.read_state(query::members).await?;
        let Some(member) = members.iter().find(|member| member.peer == *peer) else {
            return Ok(None);
        };
        if members.len() == 1 {
            return Err(Rejection::LastMember.into());
        }
        let mut others = members.iter().filter(|other| other.peer != *peer);
        if others.all(Member::is_removing) {
            let message = format!("cannot remove peer {peer}: all other peers are being removed");
            let hint = "cancel the removal of one of them: `ipfs-cluster-ctl peers uncordon PEER`";
            return Err(WriteError::Invalid(Reason::new(message, hint)));
        }
        Ok(Some(member.clone()))
    }

    /// Removes another member if its pins get confirmations in time.
    async fn check_and_remove(&self, member: &Member, deadline: Instant) -> CheckedRemoval {
        let mut check = self.start_check(member).await?;
        // The rest of the time is for the change of the voters.
        let now = Instant::now();
        let confirmed_by = now + deadline.saturating_duration_since(now) * 3 / 5;
        // The future of a write is already large.
        Box::pin(async {
            match self.wait_for_copies(&mut check, confirmed_by).await? {
                Some(found) => Ok(Err(found)),
                None => {
                    self.remove_checked(&mut check, &DamageWatch::default(), deadline)
                        .await
                }
            }
        })
        .await
    }

    /// Removes another member if a check that has passed still passes. The caller relies on copies
    /// of the members in `needed`, so the removal fails if one of them has left or reports new damage.
    pub(crate) async fn remove_checked(
        &self,
        check: &mut LastCopyCheck,
        needed: &DamageWatch,
        deadline: Instant,
    ) -> CheckedRemoval {
        let _only = self.start_removal(deadline).await?;
        let (peer, status) = (check.member().peer.clone(), self.0.consensus.status());
        let term = status.borrow().term;
        let Some(member) = self.removable_member(&peer).await? else {
            return Ok(Ok(NOTHING_TO_WRITE));
        };
        let allocated = PinSet::Allocated(member.number);
        let pins = self.read_state(move |state| query::set_len(state, allocated));
        let is_drained = pins.await? == 0 && member.is_removing();
        let checked_by = deadline.min(Instant::now() + LAST_CHECK_TIMEOUT);
        if let Some(found) = self.wait_for_copies(check, checked_by).await? {
            return Ok(Err(found));
        }
        let members = self.read_state(query::members).await?;
        let is_current = |watch: &DamageWatch| watch.is_current(self, &members);
        if status.borrow().term != term || !is_current(needed) || !is_current(&check.damage) {
            let reason = "the leader, the members or their copies changed during the removal";
            return Err(WriteError::Unavailable(reason.to_owned()));
        }
        self.commit_removal(peer, is_drained, deadline)
            .await
            .map(Ok)
    }

    /// Delays removals while the guard exists. The last check of a member then sees the result of
    /// the caller's command, or the command sees the removal.
    pub(crate) async fn hold_members(&self) -> RwLockReadGuard<'_, ()> {
        self.0.removal.read().await
    }

    /// Waits until no other removal or release runs, and until the state contains the earlier ones.
    async fn start_removal(
        &self,
        deadline: Instant,
    ) -> Result<RwLockWriteGuard<'_, ()>, WriteError> {
        let busy = || WriteError::Unavailable("timeout for earlier changes of the log".to_owned());
        let only = timeout_at(deadline, self.0.removal.write()).await;
        let only = only.map_err(|_| busy())?;
        // The log may contain a command that timed out, or one of the previous leader.
        let consensus = &self.0.consensus;
        let last = consensus.status().borrow().last_index;
        let applied = consensus.wait_applied(last, deadline).await;
        applied.map_err(|_| busy())?;
        Ok(only)
    }

    /// Removes another member immediately. Repair replaces the copies of its pins. If the member must
    /// be `empty`, the removal fails if a pin was allocated to the member in the meantime.
    async fn commit_removal(
        &self,
        peer: PeerId,
        empty: bool,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        *self.0.removed_at.lock() = Some(Instant::now());
        let consensus = &self.0.consensus;
        let removal = consensus.remove_member(peer.clone(), empty, deadline).await;
        if matches!(removal, Err(WriteError::Invalid(_))) {
            let member = self.read_state(move |state| query::member(state, &peer));
            if member.await?.is_none() {
                // An earlier attempt or another client removed the member first.
                return Ok(NOTHING_TO_WRITE);
            }
        }
        Ok(removal?.into())
    }

    /// Transfers the leadership to a peer that can remove this one. The origin then repeats its
    /// request there.
    async fn hand_over_removal(&self, deadline: Instant) -> Result<Written, WriteError> {
        let (consensus, local_peer) = (&self.0.consensus, self.0.net.local_peer());
        let transfer_deadline = deadline.min(Instant::now() + HANDOVER_TIMEOUT);
        if consensus.resign_leadership(transfer_deadline).await {
            let leader = consensus.status().borrow().leader.clone();
            return Err(WriteError::NotLeader { leader });
        }
        let message = format!(
            "cannot remove peer {local_peer}: it leads the cluster, and no other peer can take over"
        );
        let hint = "start another peer, and wait until it has the current state";
        Err(WriteError::Invalid(Reason::new(message, hint)))
    }
}
