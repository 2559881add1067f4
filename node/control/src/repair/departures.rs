//! Ends the removal of members, and reports the pins that hold up a drain.
//!
//! A member usually leaves after all its pins have moved. Pins cannot move if they are denied or
//! if no peer has their content, and a lost member needs no drain. Such a member leaves once
//! [`LastCopyCheck`] passes.

use crate::monitor::StoreFault;
use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_protocol::{
    api::failure::PinFailure,
    id::{Cid, MemberNo, PeerId, PinSeq},
    limits::PAGE_MAX,
    pin::Pin,
    state::{
        Member, PinSet, StateRead, StoreError,
        query::{self, StoredPin},
    },
};
use roaring::RoaringBitmap;
use tokio::time::Instant;

use super::{Repairer, Round};
use crate::cluster::{
    Cluster, ClusterError,
    leader::last_copies::{LastCopies, LastCopyCheck},
};

/// Time for the queries about one member in each round.
const QUERY_TIME: Duration = Duration::from_secs(1);
/// Timeout for the removal of a member.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Pins that keep a member from leaving until an operator acts.
#[derive(Debug)]
pub(super) struct Obstacle {
    pub(super) pins: u64,
    /// Description with the next step.
    pub(super) text: String,
}

/// Members that leave, during the term of this leader.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// Checks that wait for confirmations, by the number of the member and whether it is lost.
    checks: BTreeMap<(MemberNo, bool), LastCopyCheck>,
    obstacles: BTreeMap<MemberNo, Obstacle>,
    /// Rows of the trash that the members still have to hand over.
    pub(super) trash: BTreeMap<MemberNo, u64>,
}

impl Departures {
    pub(super) fn obstacle(&self, member: MemberNo) -> Option<&Obstacle> {
        self.obstacles.get(&member)
    }
}

/// Remaining pins of a member in one set.
#[derive(Debug, Default)]
struct RemainingPins {
    /// Whether a pin may still get another copy. The other fields are then incomplete.
    may_move: bool,
    /// Number of pins that other members have failed to fetch.
    stuck: u64,
    /// First of these pins, and whether it is denied.
    example: Option<(Cid, bool)>,
}

impl Repairer {
    /// Removes the members that clients have removed, once no pin needs them. The next leader
    /// removes this peer.
    pub(super) async fn check_departures(&mut self, round: &Round) -> Result<(), ClusterError> {
        let mut earlier = std::mem::take(&mut self.departures).checks;
        for member in round.members.iter().filter(|member| member.is_draining()) {
            let number = member.number;
            let is_over = |since| round.now.ms_since(since) >= self.grace_ms();
            let is_lost = member.is_removing() && member.down_since.is_some_and(is_over);
            if !is_lost && !self.examine_pins(member, &round.members).await? {
                continue;
            }
            let leader = self.cluster.leader();
            let check = match earlier.remove(&(number, is_lost)) {
                Some(check) => check,
                None if is_lost => leader.start_check(member).await?,
                None => leader
                    .start_check(member)
                    .await?
                    .after_drain(Duration::from_millis(self.grace_ms())),
            };
            self.try_removal(check, is_lost, &round.members).await?;
        }
        Ok(())
    }

    /// Records the obstacle of a draining member. Returns whether only the last check precedes its
    /// removal.
    async fn examine_pins(
        &mut self,
        member: &Member,
        members: &[Member],
    ) -> Result<bool, ClusterError> {
        let (cluster, number) = (&self.cluster, member.number);
        let shared_left = self.shared_pins.left(number);
        let shared_store = shared_store(cluster, member, members, shared_left);
        self.departures
            .obstacles
            .extend(shared_store.map(|found| (number, found)));
        let allocated = remaining_pins(cluster, member, members, PinSet::Allocated(number)).await?;
        if allocated.may_move {
            self.departures
                .obstacles
                .extend(dead_store(cluster, member).map(|found| (number, found)));
            self.shared_pins.postpone(number);
            return Ok(false);
        }
        let (mut pins, mut example) = (allocated.stuck, allocated.example);
        if shared_left > 0 {
            let shared = remaining_pins(cluster, member, members, PinSet::Everywhere).await?;
            pins += shared.stuck.min(shared_left);
            if shared.stuck >= shared_left {
                self.shared_pins.postpone(number);
            }
            example = shared.example.or(example);
        }
        if let Some((cid, is_denied)) = example {
            let text = match is_denied {
                true => format!(
                    "pin {cid} has denied content and gets no new copy; unpin it, or remove the \
                     rule with `ipfs-cluster-ctl deny rm`"
                ),
                false => format!(
                    "other peers fail to fetch pin {cid}, and this peer may have its last blocks; \
                     add the content again, or unpin it"
                ),
            };
            let obstacle = Obstacle { pins, text };
            self.departures.obstacles.insert(number, obstacle);
        }
        let is_other = member.peer != *cluster.net().local_peer();
        Ok(is_other && member.is_removing() && self.shared_pins.are_safe(number))
    }

    /// Continues the check of a member, and removes the member if the check passes.
    async fn try_removal(
        &mut self,
        mut check: LastCopyCheck,
        is_lost: bool,
        members: &[Member],
    ) -> Result<(), ClusterError> {
        let (leader, member) = (self.cluster.leader(), check.member().clone());
        let (number, peer) = (member.number, &member.peer);
        let found = leader.last_copies(&mut check, Instant::now() + QUERY_TIME);
        let found = found.await?;
        // The removal rests on recent confirmations.
        let is_renewed =
            found.is_none() && (check.renew() || (!is_lost && self.shared_pins.renew(number)));
        match found {
            None if is_renewed => {}
            None => {
                tracing::info!(%peer, name = member.name, "removing drained member");
                let deadline = Instant::now() + REMOVAL_TIMEOUT;
                let needed = &self.shared_pins.damage;
                match leader.remove_checked(&mut check, needed, deadline).await {
                    Ok(Ok(_)) => return Ok(()),
                    Ok(Err(_)) => {}
                    Err(e) => tracing::warn!(%peer, error = %e, "failed to remove drained member"),
                }
            }
            Some(LastCopies {
                trash: Some(text),
                count,
                unconfirmed,
                ..
            }) => {
                let pins = count as u64;
                self.departures.trash.insert(number, pins);
                match unconfirmed {
                    true => self.departures.obstacles.remove(&number),
                    false => self
                        .departures
                        .obstacles
                        .insert(number, Obstacle { pins, text }),
                };
            }
            Some(found) if found.unconfirmed => drop(self.departures.obstacles.remove(&number)),
            Some(found) => {
                // The confirmations would be old by the time an operator has acted.
                check.forget_confirmations();
                self.shared_pins.postpone(number);
                let (obstacles, reason) = (&mut self.departures.obstacles, found.reason());
                let accept = "or lose them with `ipfs-cluster-ctl peers rm --no-drain`";
                if is_lost {
                    let text = self
                        .cluster
                        .monitor()
                        .shared_store_step(peer, members)
                        .unwrap_or_else(|| format!("{reason}; start the peer, {accept}"));
                    let pins = found.count as u64;
                    obstacles.insert(number, Obstacle { pins, text });
                } else if let Some(obstacle) = obstacles.get_mut(&number) {
                    obstacle.text = format!(
                        "{reason}, which are denied or incomplete; remove their rules, add their \
                         content again, unpin them, {accept}"
                    );
                }
            }
        }
        self.departures.checks.insert((number, is_lost), check);
        Ok(())
    }
}

/// Returns the pins that only the IPFS node of a member has, if this node does not respond.
fn dead_store(cluster: &Cluster, member: &Member) -> Option<Obstacle> {
    let fault = cluster.monitor().uncounted_store(&member.peer)?;
    if matches!(fault, StoreFault::Shared(_) | StoreFault::Loading) {
        return None;
    }
    let pins = cluster
        .replicas()
        .counts()?
        .members
        .get(&member.peer)?
        .unavailable;
    let text = format!(
        "{}, and may have the last copies; repair it, or lose them with `ipfs-cluster-ctl peers rm --no-drain`",
        fault.describe()
    );
    (pins > 0).then_some(Obstacle { pins, text })
}

/// Returns the pins of a member whose IPFS node also serves another member. They cannot move to that member.
fn shared_store(
    cluster: &Cluster,
    member: &Member,
    members: &[Member],
    shared_left: u64,
) -> Option<Obstacle> {
    let text = cluster.monitor().shared_store_step(&member.peer, members)?;
    let pins = cluster
        .replicas()
        .counts()?
        .members
        .get(&member.peer)?
        .allocated
        .max(shared_left);
    (pins > 0).then_some(Obstacle { pins, text })
}

/// Examines the pins in a set that still need a member. Reads only bitmaps while pins move.
async fn remaining_pins(
    cluster: &Cluster,
    member: &Member,
    members: &[Member],
    set: PinSet,
) -> Result<RemainingPins, ClusterError> {
    let staying = members.iter().filter(|other| !other.is_draining());
    let staying: Vec<PeerId> = staying.map(|other| other.peer.clone()).collect();
    let (leaving, tables) = (member.peer.clone(), cluster.status_tables().clone());
    let denylist = cluster.ipfs().denylist().clone();
    let read = move |state: &dyn StateRead| -> Result<RemainingPins, StoreError> {
        let failing = |peers: &[PeerId], segment| {
            let of_peer = |peer| tables.read(|t| t.failing_pins(peer, segment));
            let each = peers.iter().map(of_peer);
            each.fold(RoaringBitmap::new(), |all, pins| all | pins)
        };
        let own = std::slice::from_ref(&leaving);
        let mut found = RemainingPins::default();
        if set != PinSet::Everywhere {
            let moving = |segment, pins: RoaringBitmap| {
                Ok(pins - failing(own, segment) - failing(&staying, segment))
            };
            let page = query::filtered_seqs(state, &[set], &moving, PinSeq(0), 1)?;
            if !page.items.is_empty() {
                found.may_move = true;
                return Ok(found);
            }
        }
        let failing_elsewhere = |segment, pins: RoaringBitmap| {
            let pins = pins & failing(&staying, segment);
            Ok(match set {
                PinSet::Everywhere => tables.read(|t| t.not_pinned_by(&staying, segment, pins)),
                _ => pins,
            })
        };
        let is_denied_at = |peer: &PeerId, pin: &Pin| {
            let error = tables.read(|t| Some(t.last_status(peer, pin.seq)?.1?.error.clone()));
            error.is_some_and(|e| matches!(PinFailure::parse(&e), PinFailure::Denied { .. }))
        };
        let mut next = Some(PinSeq(0));
        while let Some(from) = next {
            let page = query::filtered_seqs(state, &[set], &failing_elsewhere, from, PAGE_MAX)?;
            next = page.next;
            let pins = query::pins_or_tombstones(state, &page.items)?.into_iter();
            for pin in pins.filter_map(StoredPin::live) {
                let is_denied = denylist.check_cid(&pin.spec.cid).is_err()
                    || (staying.iter()).any(|peer| is_denied_at(peer, &pin));
                let (segment, offset) = pin.seq.segment_and_offset();
                if !is_denied && !failing(own, segment).contains(offset) {
                    // The next attempt can fetch the copy of the member.
                    found.may_move = true;
                    return Ok(found);
                }
                found.stuck += 1;
                found.example.get_or_insert((pin.spec.cid, is_denied));
            }
        }
        Ok(found)
    };
    cluster.read_state(read).await
}
