//! Plans further holders for pins that have lost none. The caller knows that a member has their content.

use super::{PlanInput, RepairStep, Urgency, placement_command, repair_need};
use crate::{
    command::Command,
    id::PeerId,
    pin::Pin,
    placement::{Candidates, PlacementRequest, place, place_additional},
};

fn reserve(candidates: &mut Candidates, pin: &Pin, peers: &[PeerId]) {
    for peer in peers {
        candidates.reserve_copy(pin, peer);
    }
}

fn step(command: Command) -> (Urgency, RepairStep) {
    (
        Urgency::BelowTarget,
        RepairStep::AddReplicas(Box::new(command)),
    )
}

/// Gives pins as many holders as they would get if they were new. Skips those in repair.
#[doc(hidden)]
#[must_use]
pub fn plan_growth(pins: &[Pin], input: &PlanInput<'_>) -> Vec<(Urgency, RepairStep)> {
    let mut candidates = input.candidates.clone();
    let settled = pins.iter().filter(|pin| repair_need(pin, input).is_none());
    let steps = settled.filter_map(|pin| {
        let rules = pin.spec.placement().rules;
        let request = PlacementRequest::new(&pin.spec, &rules, &pin.allocations);
        let placed = place(&request, &candidates).ok()?.into_iter();
        let (kept, peers): (Vec<_>, Vec<_>) =
            placed.partition(|peer| pin.allocations.contains(peer));
        (kept.len() == pin.allocations.len() && !peers.is_empty()).then(|| {
            reserve(&mut candidates, pin, &peers);
            let (seq, if_rev) = (pin.seq, pin.rev);
            step(Command::AddCopies { seq, if_rev, peers })
        })
    });
    steps.collect()
}

/// Adds replacements for the holders that fail to fetch a pin. These holders stay at the end of the
/// list, and leave as a surplus when the others have confirmed their copies.
#[doc(hidden)]
#[must_use]
pub fn plan_replacements(
    pins: &[Pin],
    input: &PlanInput<'_>,
    is_failing: &dyn Fn(&Pin, &PeerId) -> bool,
) -> Vec<(Urgency, RepairStep)> {
    let mut candidates = input.candidates.clone();
    let steps = pins.iter().filter_map(|pin| {
        let leaving = repair_need(pin, input)
            .map(|need| need.leaving_peers)
            .unwrap_or_default();
        let holders = pin.allocations.iter().cloned();
        let (others, working): (Vec<_>, Vec<_>) =
            holders.partition(|peer| leaving.contains(peer) || is_failing(pin, peer));
        if others.len() == leaving.len() {
            return None;
        }
        let rules = pin.spec.placement().rules;
        let request = PlacementRequest {
            excluded: &others,
            ..PlacementRequest::new(&pin.spec, &rules, &working)
        };
        let missing = (pin.target_copies as usize).saturating_sub(working.len());
        let added = place_additional(&request, &working, missing, &candidates);
        reserve(&mut candidates, pin, &added);
        (!added.is_empty()).then(|| step(placement_command(pin, [working, added, others].concat())))
    });
    steps.collect()
}
