//! Plans the repair of pins that lack copies, and the release of peers that no longer need to hold
//! a pin.
//!
//! ```text
//!  RepairQueue: pins of leaving members, wrong copy counts ─▶ repair_need ─▶ RepairNeed
//!                                                                              │
//!                  check_pause: too many members down? ────────────────────────┤
//!                                                                              ▼
//!   AddReplicas: allocate replacements, keep the old peers     (Command::SetAllocations)
//!        … the replacements pin the content …
//!   ReleaseReplicas: query the holders, release the old peers  (`HasPin`, Command::SetAllocations)
//! ```
//!
//! Each round computes the plan from the current state. So another leader continues the repair of
//! the last one, and the return of a peer ends its repair.
//!
//! The pins come from the `PinSet::Allocated` sets of members that are down, draining or removed
//! ([`removed_members`](crate::state::query::removed_members)), and from the set
//! `PinSet::WrongCopyCount`.
//!
//! [`plan`] starts with the pins at the highest risk, stays within a budget, and adds replacements
//! before it releases peers. [`RepairQueue`] contains the pins of all these sets in this order, so
//! a large drain does not delay the last copies of a peer that is down.
//!
//! [`check_pause`] pauses the repair if many members are down at once. The cause is then more
//! likely the network than the peers, and moving their data would make it worse. An operator can
//! exclude the members that are down from this check.

mod additions;
mod balance;
mod impact;
mod queue;
mod rule_check;
mod seq_set;
mod shared_pins;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    command::Command,
    id::{PeerId, PinSeq, Rev},
    mutation::{Mutation, is_injected},
    pin::{Holders, Pin},
    placement::{self, Candidates, PlacementRequest, Rules},
};

#[doc(hidden)]
pub use self::additions::{plan_growth, plan_replacements};
pub use self::{
    balance::{Balance, BalanceEstimate, Capacities, FillLevels, Moved},
    impact::{DrainEstimate, remaining_peers},
    queue::{PinSample, RepairQueue, RepairSets, Selection, StoredPins},
    seq_set::SeqSet,
    shared_pins::{CopyCheck, Departure, PinsInPhase, SharedPinChecks},
};

/// Health of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHealth {
    /// ID of the member.
    pub peer: PeerId,
    /// Length of the downtime in milliseconds, on a monotonic clock. None if the member is up, or
    /// if the repair has to wait for the member.
    pub down_for_ms: Option<u64>,
    /// Whether the pins of the member move to other peers.
    pub draining: bool,
    /// Whether the leader has a connection to the member. True for the leader itself.
    pub connected: bool,
    /// Whether the member does not pause the repair, although it is down.
    pub ignored_by_guard: bool,
}

/// Input of the planner.
#[derive(Debug, Clone)]
pub struct PlanInput<'a> {
    members: BTreeMap<&'a PeerId, &'a MemberHealth>,
    /// Time in milliseconds for which a peer that is down keeps its pins.
    grace_ms: u64,
    /// Whether [`check_pause`] pauses the repair.
    is_paused: bool,
    candidates: &'a Candidates,
    /// Pins that a balance may move, or `None` without a balance.
    movable: Option<&'a SeqSet>,
}

impl<'a> PlanInput<'a> {
    /// Returns the input for a plan.
    #[must_use]
    pub fn new(
        members: &'a [MemberHealth],
        grace_ms: u64,
        is_paused: bool,
        candidates: &'a Candidates,
    ) -> Self {
        let members = members.iter().map(|member| (&member.peer, member));
        Self {
            members: members.collect(),
            grace_ms,
            is_paused,
            candidates,
            movable: None,
        }
    }

    /// Returns the input during a balance. A pin is `movable` if a holder stores the content and no
    /// holder has failed to fetch it. The moves of other pins are undone.
    #[must_use]
    pub fn with_balance(self, movable: Option<&'a SeqSet>) -> Self {
        Self { movable, ..self }
    }

    /// Returns the bytes that a pin needs next to its base.
    #[doc(hidden)]
    #[must_use]
    pub fn own_bytes(&self, pin: &Pin) -> u64 {
        self.candidates.families().own_bytes(pin)
    }

    /// Returns whether the release of a surplus copy has to wait, because it would keep one of the `pending` peers for
    /// the other versions of the pin. The `reported` peers have their copies.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_family(&self, pin: &Pin, reported: &[PeerId], pending: &[PeerId]) -> bool {
        let need = repair_need(pin, self).filter(|need| need.urgency == Urgency::Surplus);
        need.is_some_and(|mut need| {
            let kept = self.prefer_family(pin, &mut need, &[reported, pending].concat());
            kept.iter().any(|peer| pending.contains(peer))
        })
    }

    /// Orders the kept peers of a pin, and returns those that stay for its family. A balance moves a family pin by pin.
    fn prefer_family(&self, pin: &Pin, need: &mut RepairNeed, holders: &[PeerId]) -> Vec<PeerId> {
        if self.is_movable(pin) {
            return Vec::new();
        }
        let (peers, count) = (&mut need.kept_peers, need.target_replicas);
        self.candidates
            .prefer_family(pin, &need.rules, peers, count, holders)
    }

    fn is_movable(&self, pin: &Pin) -> bool {
        self.movable.is_some_and(|pins| pins.contains(pin.seq))
    }

    fn member(&self, peer: &PeerId) -> Option<&'a MemberHealth> {
        self.members.get(peer).copied()
    }

    fn permits(&self, urgency: Urgency) -> bool {
        !self.is_paused || urgency == Urgency::LastReplica
    }
}

/// Step of a repair plan for one pin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairStep {
    /// Propose a command that adds peers to a pin, or only drops removed members.
    AddReplicas(Box<Command>),
    /// Query the holders, then release the other peers with [`release_command`].
    ReleaseReplicas(Release),
}

/// Holders that must confirm a pin before others release it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// Pin to release.
    pub seq: PinSeq,
    /// Last change of the pin.
    pub rev: Rev,
    /// Peers that receive the request `HasPin`.
    pub holders: Vec<PeerId>,
}

/// Steps for some pins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairPlan {
    /// Steps with the most urgent first.
    pub steps: Vec<(Urgency, RepairStep)>,
    /// Pins that wait for the end of a pause or for budget.
    pub deferred: Vec<(PinSeq, Urgency)>,
    /// Pins without an available peer for their missing copies.
    pub unplaceable: Vec<(PinSeq, Urgency)>,
    /// Pins whose allocations break their rules.
    pub misplaced: Vec<PinSeq>,
}

/// Plans the repair of some pins. At most `budget` pins get new peers. Releases move no data, so
/// they are not limited.
///
/// `of_removed` contains the pins from the sets of removed members. If such a pin has all copies,
/// its step only removes the pin from the set.
#[must_use]
pub fn plan(
    pins: &[Pin],
    input: &PlanInput<'_>,
    of_removed: &BTreeSet<PinSeq>,
    mut budget: usize,
) -> RepairPlan {
    let mut plan = RepairPlan::default();
    let mut needs = Vec::new();
    for pin in pins {
        match repair_need(pin, input) {
            Some(need) => needs.push((pin, need)),
            None if of_removed.contains(&pin.seq) => {
                let command = placement_command(pin, pin.allocations.clone());
                plan.steps
                    .push((Urgency::Surplus, RepairStep::AddReplicas(Box::new(command))));
            }
            None => {}
        }
    }
    // Only a pin with a live copy can be copied within the cluster.
    needs.sort_by_key(|(pin, need)| {
        let live = need.live_peers.len();
        (need.urgency, live == 0, live, pin.seq)
    });
    // Each step reserves space, which the next steps must not use.
    let mut candidates = input.candidates.clone();
    for (pin, need) in &needs {
        if !candidates.satisfy(&need.rules, &pin.allocations) {
            plan.misplaced.push(pin.seq);
        }
        if !input.permits(need.urgency) {
            plan.deferred.push((pin.seq, need.urgency));
        } else if need.missing_replicas == 0 {
            plan.request_release(pin, need);
        } else if budget == 0 {
            plan.deferred.push((pin.seq, need.urgency));
        } else {
            let added = plan.add_replicas(pin, need, input, &candidates);
            budget -= usize::from(!added.is_empty());
            for peer in &added {
                candidates.reserve_copy(pin, peer);
            }
        }
    }
    plan.steps.sort_by_key(|(urgency, _)| *urgency);
    plan
}

impl RepairPlan {
    /// Adds replacements for missing copies. Returns the new peers.
    fn add_replicas(
        &mut self,
        pin: &Pin,
        need: &RepairNeed,
        input: &PlanInput<'_>,
        candidates: &Candidates,
    ) -> Vec<PeerId> {
        let request = PlacementRequest {
            excluded: &need.leaving_peers,
            ..PlacementRequest::new(&pin.spec, &need.rules, &need.kept_peers)
        };
        let (kept, missing) = (&need.kept_peers, need.missing_replicas);
        let added = placement::place_additional(&request, kept, missing, candidates);
        if added.is_empty() {
            self.unplaceable.push((pin.seq, need.urgency));
            // A draining peer can still release the pin if enough others hold it.
            let vacancies = candidates.vacancies(&need.rules, &need.live_peers);
            if need.is_draining && vacancies == 0 {
                self.request_release(pin, need);
            }
            return added;
        }
        let is_member = |peer: &&PeerId| input.member(peer).is_some();
        let mut allocations: Vec<_> = pin.allocations.iter().filter(is_member).cloned().collect();
        allocations.extend(added.iter().cloned());
        let command = placement_command(pin, allocations);
        self.steps
            .push((need.urgency, RepairStep::AddReplicas(Box::new(command))));
        added
    }

    fn request_release(&mut self, pin: &Pin, need: &RepairNeed) {
        if need.live_peers.len() < need.minimum_replicas.max(1) {
            return;
        }
        let release = Release {
            seq: pin.seq,
            rev: pin.rev,
            holders: need.live_peers.clone(),
        };
        self.steps
            .push((need.urgency, RepairStep::ReleaseReplicas(release)));
    }
}

/// Returns the command that releases the peers that a pin no longer needs. `confirmed` contains the
/// peers that hold the pin. Returns `None` if they are too few, or if no peer can be released.
///
/// All wanted copies need a confirmation, with two exceptions: copies on peers within the grace
/// period, and copies without an available peer while another peer drains. The minimum and the
/// copies that rules reserve always need one.
#[must_use]
pub fn release_command(pin: &Pin, input: &PlanInput<'_>, confirmed: &[PeerId]) -> Option<Command> {
    let mut need = repair_need(pin, input)?;
    let candidates = input.candidates;
    input.prefer_family(pin, &mut need, confirmed);
    let (confirmed, unconfirmed): (Vec<_>, Vec<_>) = need
        .kept_peers
        .iter()
        .cloned()
        .partition(|peer| need.live_peers.contains(peer) && confirmed.contains(peer));
    let silent = need.kept_peers.len() - need.live_peers.len();
    let reachable = match (need.missing_replicas, need.is_draining) {
        (0, _) => need.target_replicas,
        (_, true) => need.kept_peers.len(),
        _ => return None,
    };
    let required = reachable
        .saturating_sub(silent)
        .max(need.minimum_replicas)
        .max(1);
    if confirmed.len() < required {
        return None;
    }
    // The destination of a move is among the first holders. Its release would undo the move.
    let mut first = need.kept_peers.iter().take(need.target_replicas);
    let is_destination = |peer| input.is_movable(pin) || pin.spec.user_allocations.contains(peer);
    if need.urgency == Urgency::Surplus
        && first.any(|peer| unconfirmed.contains(peer) && is_destination(peer))
    {
        return None;
    }
    // A surplus copy is released from an unconfirmed peer first.
    let peers = [confirmed.clone(), unconfirmed].concat();
    let keep = candidates.first_holders(&need.rules, peers, need.target_replicas);
    let safe = keep.iter().filter(|peer| confirmed.contains(peer));
    if candidates.vacancies(&need.rules, safe) > 0 {
        return None;
    }
    let stays = |peer: &&PeerId| keep.contains(peer);
    let allocations: Vec<_> = pin.allocations.iter().filter(stays).cloned().collect();
    if allocations.len() == pin.allocations.len() {
        return None;
    }
    Some(Command::SetAllocations {
        seq: pin.seq,
        if_rev: pin.rev,
        allocations,
        confirmed_holders: confirmed,
    })
}

/// Returns a command that releases no member.
fn placement_command(pin: &Pin, allocations: Vec<PeerId>) -> Command {
    Command::SetAllocations {
        seq: pin.seq,
        if_rev: pin.rev,
        allocations,
        confirmed_holders: Vec::new(),
    }
}

/// Risk of a pin, the highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// At most one of several copies is on a peer that is up.
    LastReplica,
    /// Fewer peers than the minimum are up.
    BelowMinimum,
    /// A copy is lost, and at least the minimum is on peers that are up.
    BelowTarget,
    /// A holder is draining, or the holders break the rules of the pin.
    Draining,
    /// The pin has more copies than wanted.
    Surplus,
}

impl Urgency {
    /// Returns whether fewer copies than the minimum are on peers that are up, or only one of
    /// several.
    #[must_use]
    pub fn is_urgent(self) -> bool {
        matches!(self, Self::LastReplica | Self::BelowMinimum)
    }
}

/// Difference between the wanted and the actual copies of a pin.
#[derive(Debug)]
struct RepairNeed {
    urgency: Urgency,
    /// Whether copies have to move although no holder is lost. The pin may lack other copies, for
    /// example after an earlier removal without a replacement.
    is_draining: bool,
    /// Number of peers to add.
    missing_replicas: usize,
    /// Number of wanted copies.
    target_replicas: usize,
    /// Minimum number of copies at any time.
    minimum_replicas: usize,
    /// Allocated peers that keep the pin. They are up or within the grace period.
    kept_peers: Vec<PeerId>,
    /// Kept peers that are up, so that they can confirm the pin.
    live_peers: Vec<PeerId>,
    /// Allocated peers to release, because they are lost, draining or excluded by a rule.
    leaving_peers: Vec<PeerId>,
    rules: Rules,
}

/// Returns the repair that a pin needs. Returns `None` for a pin without allocations, because all
/// peers or no peers hold it.
fn repair_need(pin: &Pin, input: &PlanInput<'_>) -> Option<RepairNeed> {
    let Holders::Allocated { min, .. } = pin.spec.holders() else {
        return None;
    };
    let target = usize::try_from(pin.target_copies.max(min)).unwrap_or(usize::MAX);
    let minimum = usize::try_from(min).unwrap_or(usize::MAX);
    let (mut kept_peers, mut live_peers, mut leaving_peers) = (Vec::new(), Vec::new(), Vec::new());
    let rules = pin.spec.placement().rules;
    // Copies on peers that are up, including draining ones, and copies to replace.
    let unallocated = target.saturating_sub(pin.allocations.len());
    let (mut live, mut lost) = (0, unallocated);
    for peer in &pin.allocations {
        // The member was removed after the pin was read.
        let Some(member) = input.member(peer) else {
            lost += 1;
            continue;
        };
        let is_up = member.down_for_ms.is_none();
        let is_lost = member.down_for_ms.is_some_and(|ms| ms >= input.grace_ms);
        live += usize::from(is_up);
        lost += usize::from(is_lost);
        if is_lost || member.draining || !input.candidates.permit(&rules, peer) {
            leaving_peers.push(peer.clone());
        } else {
            kept_peers.push(peer.clone());
            if is_up {
                live_peers.push(peer.clone());
            }
        }
    }
    let vacancies = input.candidates.vacancies(&rules, &kept_peers);
    if kept_peers.len() == target && leaving_peers.is_empty() && vacancies == 0 {
        return None;
    }
    let urgency = if lost > 0 && live <= 1 && target > 1 {
        Urgency::LastReplica
    } else if lost > 0 && live < minimum {
        Urgency::BelowMinimum
    } else if lost > 0 {
        Urgency::BelowTarget
    } else if !leaving_peers.is_empty() || vacancies > 0 {
        Urgency::Draining
    } else {
        Urgency::Surplus
    };
    let leaves_without_loss = lost == unallocated && !leaving_peers.is_empty();
    Some(RepairNeed {
        urgency,
        is_draining: urgency == Urgency::Draining || leaves_without_loss,
        missing_replicas: target.saturating_sub(kept_peers.len()).max(vacancies),
        target_replicas: target,
        minimum_replicas: minimum,
        kept_peers,
        live_peers,
        leaving_peers,
        rules,
    })
}

/// Pause of the repair, except for last copies. It ends when the peers return or leave the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairPause {
    /// Reason for the pause.
    pub reason: PauseReason,
    /// Peers that are down or disconnected.
    pub peers: Vec<PeerId>,
}

/// Reason for a [`RepairPause`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PauseReason {
    /// More than max(1, ⌊members / 3⌋) members are down.
    #[error("{down} members are down, more than {allowed}")]
    TooManyDown {
        /// Number of members that are down.
        down: usize,
        /// Maximum number for a repair.
        allowed: usize,
    },
    /// The leader has a connection to fewer than two thirds of the members.
    #[error("the leader is connected to only {connected} of {members} members")]
    TooFewConnected {
        /// Number of connected members.
        connected: usize,
        /// Number of all members.
        members: usize,
    },
}

/// Returns a pause if too many members are down or disconnected.
#[must_use]
pub fn check_pause(members: &[MemberHealth]) -> Option<RepairPause> {
    if is_injected(Mutation::RepairWithoutGuard) {
        return None;
    }
    let select = |is_missing: &dyn Fn(&MemberHealth) -> bool| -> Vec<PeerId> {
        let missing = members.iter().filter(|member| !member.ignored_by_guard);
        let missing = missing.filter(|member| is_missing(member));
        missing.map(|member| member.peer.clone()).collect()
    };
    let down = select(&|member| member.down_for_ms.is_some());
    let allowed = (members.len() / 3).max(1);
    if down.len() > allowed {
        return Some(RepairPause {
            reason: PauseReason::TooManyDown {
                down: down.len(),
                allowed,
            },
            peers: down,
        });
    }
    let disconnected = select(&|member| !member.connected);
    let connected = members.len() - disconnected.len();
    (connected * 3 < members.len() * 2).then(|| RepairPause {
        reason: PauseReason::TooFewConnected {
            connected,
            members: members.len(),
        },
        peers: disconnected,
    })
}
