//! Tests of the rules in placement and repair.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::{
    command::{Command, IfRev},
    id::{PinSeq, Rev},
    pin::Pin,
    repair::{
        DrainEstimate, MemberHealth, PlanInput, RepairQueue, RepairSets, RepairStep, plan,
        release_command,
    },
    state::tests::{TestState, peer, peers, spec},
    time::Timestamp,
};

/// Returns the members 1, 2, … with a region and an optional tier, such as `eu ssd`.
fn members(tags: &[&str]) -> Candidates {
    let mut candidates = Candidates::new(Vec::new());
    for (values, n) in tags.iter().zip(1..) {
        let tags = ["tag:region", "tag:tier"]
            .into_iter()
            .zip(values.split(' '));
        candidates.insert(Candidate {
            tags: tags
                .map(|(key, value)| (key.into(), value.into()))
                .collect(),
            ..Candidate::new(peer(n), Availability::Up)
        });
    }
    candidates
}

fn pin(rules: &str, copies: u8, on: &[u8]) -> Pin {
    let mut spec = spec(1, copies.into(), copies.into());
    spec.metadata.insert(RULES_KEY.into(), rules.into());
    Pin {
        seq: PinSeq(1),
        rev: Rev(1),
        spec,
        allocations: peers(on),
        target_copies: copies.into(),
        submitted_at: Timestamp(0),
        claims: None,
    }
}

fn placed(pin: &Pin, candidates: &Candidates) -> Result<Vec<PeerId>, String> {
    let rules = pin.spec.placement().rules;
    let request = PlacementRequest::new(&pin.spec, &rules, &pin.allocations);
    let mut chosen = place(&request, candidates).map_err(|e| e.to_string())?;
    chosen.sort();
    Ok(chosen)
}

/// Returns the allocations after the repair. One member drains, and the `confirming` ones store the
/// content.
fn repaired(mut pin: Pin, candidates: &Candidates, draining: u8, confirming: &[u8]) -> Vec<PeerId> {
    let health = candidates.iter().map(|member| MemberHealth {
        peer: member.peer.clone(),
        down_for_ms: None,
        draining: member.peer == peer(draining),
        connected: true,
        ignored_by_guard: false,
    });
    let health: Vec<_> = health.collect();
    let input = PlanInput::new(&health, 0, false, candidates);
    for _ in 0..3 {
        for (_, step) in plan(std::slice::from_ref(&pin), &input, &BTreeSet::new(), 1).steps {
            let command = match step {
                RepairStep::AddReplicas(command) => Some(*command),
                RepairStep::ReleaseReplicas(_) => release_command(&pin, &input, &peers(confirming)),
            };
            if let Some(Command::SetAllocations { allocations, .. }) = command {
                pin.allocations = allocations;
            }
        }
    }
    pin.allocations
}

#[test]
fn typed_rules_are_cleaned_or_rejected() {
    let rules: Rules = " tag:region = EU : 2, tier=ssd,\r\n".parse().unwrap();
    assert_eq!(rules.to_string(), "region=EU:2,tier=ssd");
    assert!(members(&["eu ssd", "Eu SSD"]).satisfy(&rules, &peers(&[1, 2])));
    for (text, error) in [
        ("", "use TAG=VALUE"),
        ("region:eu", "use TAG=VALUE"),
        ("region!=eu", "use TAG=VALUE"),
        ("region=eu,us", "\"us\": use TAG=VALUE"),
        ("region=eu:1 tier=ssd:1", "use TAG=VALUE"),
        ("region=eu:0", "must be 1 to 32"),
        ("region=eu:1,region=EU:2", "conflicts"),
        ("region=eu,region=us:1", "conflicts"),
        ("a=b:20,c=d:20", "too many"),
    ] {
        let found = text.parse::<Rules>().unwrap_err().to_string();
        assert!(found.contains(error), "{text}: {found}");
    }
}

#[test]
fn factors_cover_reserved_copies() {
    for (rules, requested, default, expected) in [
        ("a=b:2,a=c:1", (0, 0), (-1, -1), Some((3, 3))),
        ("a=b:2", (0, 0), (1, 4), Some((2, 4))),
        ("a=b:2", (3, 0), (-1, -1), Some((3, 3))),
        ("a=b:2", (-1, -1), (1, 1), Some((2, 1024))),
        ("a=b:2", (1, 1), (-1, -1), None),
        ("a=b", (0, 0), (-1, -1), Some((1, 1024))),
        ("a=b", (0, 0), (2, 3), Some((2, 3))),
    ] {
        let options = pin(rules, 1, &[]).spec.placement();
        assert_eq!(
            options.factors(requested, default).ok(),
            expected,
            "{rules} {requested:?}"
        );
    }
}

#[test]
fn rules_override_holders_and_preferred_peers() {
    let all = members(&["us", "us", "eu", "asia"]);
    let mut either = pin("region=eu,region=asia", 2, &[1]);
    either.spec.user_allocations = peers(&[2]);
    assert_eq!(placed(&either, &all), Ok(peers(&[3, 4])));
    assert_eq!(
        placed(&pin("region=eu:1", 2, &[1, 2]), &all),
        Ok(peers(&[1, 3]))
    );
    let error = "rule region=eu:2 cannot be met: 1 of 2 required peers are available";
    assert_eq!(
        placed(&pin("region=us:1,region=eu:2", 3, &[]), &all),
        Err(error.into())
    );
}

#[test]
fn drain_keeps_reserved_copy_until_replaced() {
    let mut pin = pin("region=eu:1", 2, &[1, 2]);
    pin.spec.replication = Replication::Factor { min: 1, max: 2 };
    let mut alone = members(&["eu", "us", "us"]);
    assert_eq!(repaired(pin.clone(), &alone, 1, &[1, 2, 3]), peers(&[1, 2]));
    let mut estimate = DrainEstimate::default();
    estimate.examine(&pin, &peer(1), &mut alone);
    assert_eq!(estimate.no_target, 1);
    let two = members(&["eu", "us", "us", "eu"]);
    assert_eq!(repaired(pin.clone(), &two, 1, &[1, 2]), peers(&[1, 2, 4]));
    assert_eq!(repaired(pin, &two, 1, &[2, 4]), peers(&[2, 4]));
}

#[test]
fn changed_tags_move_pins() {
    for rules in ["region=eu", "region=eu:1"] {
        let (mut state, mut queue) = (TestState::new(2), RepairQueue::default());
        let Pin {
            spec, allocations, ..
        } = pin(rules, 1, &[1]);
        state.apply_ok(Command::Pin {
            spec,
            allocations,
            if_rev: IfRev::Any,
        });
        let mut selected = |candidates: &Candidates| {
            for _ in 0..2 {
                queue.check_rules(&state.model, candidates).unwrap();
            }
            queue
                .select(&state.model, &RepairSets::default(), false)
                .unwrap()
                .pins
        };
        assert_eq!(selected(&members(&["eu", "eu"])), []);
        let changed = members(&["us", "eu"]);
        assert_eq!(
            repaired(selected(&changed).remove(0), &changed, 0, &[1, 2]),
            peers(&[2])
        );
    }
}

#[test]
fn changed_rules_move_pins_without_other_tags() {
    let (mut state, mut queue) = (TestState::new(2), RepairQueue::default());
    let candidates = members(&["eu", "us"]);
    // The end of a claim can change the rules like this, without new allocations.
    for (rules, count) in [("region=eu", 0), ("region=us", 1)] {
        let Pin { spec, .. } = pin(rules, 1, &[1]);
        state.pin(spec, &[1]);
        for _ in 0..2 {
            queue.check_rules(&state.model, &candidates).unwrap();
        }
        let selected = queue.select(&state.model, &RepairSets::default(), false);
        assert_eq!(selected.unwrap().pins.len(), count, "{rules}");
    }
}

proptest! {
    #[test]
    fn overlapping_rules_are_met_whenever_possible(
        tags in prop::collection::vec("(eu|us) (ssd|hdd)", 1..7),
        (eu, ssd, others) in (1..3_u8, 1..3_u8, 0..2_u8),
        holders in prop::collection::vec(1..7_u8, 0..4),
    ) {
        // Hall's condition for two rules.
        let suffice = |chosen: &[PeerId]| {
            let count = |words: &[&str]| {
                let chosen = tags.iter().zip(1..).filter(|(_, n)| chosen.contains(&peer(*n)));
                chosen.filter(|(tags, _)| words.iter().any(|word| tags.contains(word))).count() as u8
            };
            count(&["eu"]) >= eu
                && count(&["ssd"]) >= ssd
                && count(&["eu", "ssd"]) >= eu + ssd
                && count(&[""]) >= eu + ssd + others
        };
        let all = members(&tags.iter().map(String::as_str).collect::<Vec<_>>());
        let pin = pin(&format!("region=eu:{eu},tier=ssd:{ssd}"), eu + ssd + others, &holders);
        match placed(&pin, &all) {
            Ok(chosen) => prop_assert!(suffice(&chosen) && chosen.len() as u32 == pin.target_copies),
            Err(_) => prop_assert!(!suffice(&peers(&[1, 2, 3, 4, 5, 6]))),
        }
    }
}
