//! Removes members from the cluster.
//!
//! An available member first transfers its pins (`repair`). The leader never removes itself, because
//! no peer could then complete the change of the voters. It transfers the leadership, and the next
//! leader removes the member.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::hint::Reason,
    command::{Command, Rejection, Session},
    id::{PeerId, PinSeq, Rev},
    limits::PAGE_MAX,
    pin::{Pin, PinPhase},
    placement::Availability,
    rpc::{WriteError, Written},
    state::{
        Member, PinSet, StateRead, StoreError,
        query::{self, StoredPin},
    },
};
use tokio::time::Instant;

use super::{Leader, NOTHING_TO_WRITE};

/// Maximum number of CIDs in the description of last copies.
const LISTED_CIDS_MAX: usize = 3;
/// Time limit for the transfer of the leadership before the removal of the leader.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(8);

/// Pins that only one member may store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastCopies {
    /// Number of the pins.
    pub(crate) count: usize,
    /// CIDs of the first pins, for messages.
    pub(crate) cids: String,
}

impl Leader {
    /// Removes a member. With `drain`, an available member first transfers its pins, and an
    /// unavailable one stays while it may have the only copy of a pin.
    pub(super) async fn remove_member(
        &self,
        session: Session,
        peer: PeerId,
        drain: bool,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let members = self.read_state(query::members).await?;
        let Some(member) = members.iter().find(|member| member.peer == peer) else {
            return Ok(NOTHING_TO_WRITE);
        };
        if members.len() == 1 {
            return Err(Rejection::LastMember.into());
        }
        let mut others = members.iter().filter(|other| other.peer != peer);
        if others.all(Member::is_removing) {
            let message = format!("cannot remove peer {peer}: all other peers are being removed");
            let hint = "cancel the removal of one of them: `ipfs-cluster-ctl peers uncordon PEER`";
            return Err(WriteError::Invalid(Reason::new(message, hint)));
        }
        let is_available = self.0.monitor.availability(member) != Availability::Down;
        if drain && is_available {
            if member.is_removing() {
                return Ok(NOTHING_TO_WRITE);
            }
            let drain = Command::SetDraining { peer, on: true };
            let committed = self.0.consensus.propose(session, drain, deadline);
            return Ok(committed.await?.into());
        }
        if drain && let Some(LastCopies { count, cids }) = self.last_copies(member).await? {
            return Err(WriteError::invalid(format!(
                "cannot remove unavailable peer {peer}: no other available peer holds {count} of its \
                 pins ({cids}); start the peer, or lose the pins with drain=false (ipfs-cluster-ctl: \
                 --no-drain)",
            )));
        }
        self.remove_now(peer, false, deadline).await
    }

    /// Returns the pins that no other available member stores and that this member may store. Works
    /// on any peer.
    pub(crate) async fn last_copies(
        &self,
        member: &Member,
    ) -> Result<Option<LastCopies>, WriteError> {
        let monitor = &self.0.monitor;
        let is_other =
            |m: &&Member| m.peer != member.peer && monitor.availability(m) != Availability::Down;
        let members = self.read_state(query::members).await?;
        let others = members.iter().filter(is_other).map(|m| m.peer.clone());
        let (others, tables): (Vec<PeerId>, _) = (others.collect(), self.0.tables.clone());
        let member = member.clone();
        let read = move |state: &dyn StateRead| {
            let not_elsewhere =
                |segment, pins| Ok(tables.read(|t| t.not_pinned_by(&others, segment, pins)));
            let sets = [PinSet::Allocated(member.number), PinSet::Everywhere];
            let (mut count, mut first, mut next) = (0, Vec::new(), Some(PinSeq(0)));
            while let Some(from) = next {
                let page = query::filtered_seqs(state, &sets, &not_elsewhere, from, PAGE_MAX)?;
                let (as_of, phases) = tables.read(|tables| {
                    let phase = |seq: &PinSeq| tables.status(&member.peer, *seq, Rev(0));
                    let phases = page
                        .items
                        .iter()
                        .map(|seq| phase(seq).map(|(phase, _)| phase));
                    (tables.as_of(&member.peer), phases.collect::<Vec<_>>())
                });
                for (seq, phase) in page.items.into_iter().zip(phases) {
                    let may_store = match phase {
                        Some(phase) => phase != PinPhase::PinError,
                        None => may_be_unreported(state, &member, as_of, seq)?,
                    };
                    count += usize::from(may_store);
                    if may_store && first.len() < LISTED_CIDS_MAX {
                        first.push(seq);
                    }
                }
                next = page.next;
            }
            Ok((count, query::pins_or_tombstones(state, &first)?))
        };
        let (count, first) = self.read_state(read).await?;
        if count == 0 {
            return Ok(None);
        }
        let first = first.into_iter().filter_map(StoredPin::live);
        let mut cids: Vec<String> = first.map(|pin| pin.spec.cid.to_string()).collect();
        if count > cids.len() {
            cids.push("…".to_owned());
        }
        let cids = cids.join(", ");
        Ok(Some(LastCopies { count, cids }))
    }

    /// Removes the origin, which may stop as soon as it receives the response. The quorum does not
    /// need the origin by then.
    pub(super) async fn remove_origin(
        &self,
        session: Session,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let peer = session.origin.clone();
        let removal = self.remove_member(session, peer.clone(), false, deadline);
        let removed = removal.await?;
        let consensus = &self.0.consensus;
        consensus.wait_until_removed(&peer, deadline).await?;
        Ok(removed)
    }

    /// Removes a member immediately. Repair replaces the copies of its pins. If the member must be
    /// `empty`, the removal fails if a pin was allocated to the member in the meantime.
    pub(crate) async fn remove_now(
        &self,
        peer: PeerId,
        empty: bool,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let consensus = &self.0.consensus;
        if peer == *self.0.net.local_peer() {
            return self.hand_over_removal(deadline).await;
        }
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

/// Returns whether a member may store a pin that its status table does not contain. Such a pin is
/// newer than the table, and clients submitted it before the member went down.
fn may_be_unreported(
    state: &dyn StateRead,
    member: &Member,
    table_as_of: Rev,
    seq: PinSeq,
) -> Result<bool, StoreError> {
    let pin = query::stored(state, seq)?.and_then(StoredPin::live);
    let was_up = |pin: &Pin| {
        member
            .down_since
            .is_none_or(|down| pin.submitted_at <= down)
    };
    Ok(pin.is_some_and(|pin| pin.rev > table_as_of && was_up(&pin)))
}
