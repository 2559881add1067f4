//! Tests of the planner by example. The test `model` runs the planner in a closed loop.

use std::collections::BTreeSet;

use roaring::RoaringBitmap;

use super::{
    MemberHealth, PauseReason, PlanInput, RepairPause, RepairQueue, RepairSets, RepairStep, SeqSet,
    Urgency, check_pause, plan, release_command, repair_need,
};
use crate::{
    command::Command,
    gossip::{Metric, MetricVersion},
    id::{MemberNo, PinSeq, Rev},
    pin::Pin,
    placement::{Availability, Candidate, Candidates, Families},
    records::share::Share,
    state::{
        query,
        tests::{TestState, peer, peers, spec},
    },
    time::Timestamp,
};

const GRACE_MS: u64 = 1000;

fn member(n: u8) -> MemberHealth {
    MemberHealth {
        peer: peer(n),
        down_for_ms: None,
        draining: false,
        connected: true,
        ignored_by_guard: false,
    }
}

fn down(n: u8, ms: u64) -> MemberHealth {
    MemberHealth {
        down_for_ms: Some(ms),
        connected: false,
        ..member(n)
    }
}

fn view_of(members: &[MemberHealth]) -> Candidates {
    let mut view = Candidates::new(Vec::new());
    for member in members {
        let availability = match (member.down_for_ms, member.draining) {
            (Some(_), _) => Availability::Down,
            (None, true) => Availability::Draining,
            (None, false) => Availability::Up,
        };
        view.insert(Candidate::new(member.peer.clone(), availability));
    }
    view
}

fn pin(n: u8, (min, max): (i32, i32), copies: u32, on: &[u8]) -> Pin {
    Pin {
        seq: PinSeq(u64::from(n)),
        rev: Rev(9),
        spec: spec(n, min, max),
        allocations: peers(on),
        target_copies: copies,
        submitted_at: Timestamp(0),
        claims: None,
    }
}

/// Calls a function with the planner input for these members.
fn with<T>(members: &[MemberHealth], act: impl FnOnce(&PlanInput<'_>) -> T) -> T {
    let is_paused = check_pause(members).is_some();
    let candidates = view_of(members);
    act(&PlanInput::new(members, GRACE_MS, is_paused, &candidates))
}

fn urgency(pin: &Pin, members: &[MemberHealth]) -> Option<Urgency> {
    with(members, |input| {
        repair_need(pin, input).map(|need| need.urgency)
    })
}

#[test]
fn surplus_copy_leaves_the_peer_without_the_family() {
    let (members, pin) = ([1, 2, 3].map(member), pin(1, (2, 2), 2, &[1, 2, 3]));
    let (mut view, mut families) = (view_of(&members), Families::default());
    families.insert(&Share::new(pin.spec.cid, 10, None));
    for holder in peers(&[1, 3]) {
        families.add_home(&pin.spec.cid, &holder);
    }
    view.set_families(families);
    let kept = |input, confirmed: &[u8]| match release_command(&pin, &input, &peers(confirmed))? {
        Command::SetAllocations { allocations, .. } => Some(allocations),
        other => panic!("{other:?}"),
    };
    let input = || PlanInput::new(&members, GRACE_MS, false, &view);
    assert_eq!(kept(input(), &[1, 2, 3]), Some(peers(&[1, 3])));
    assert_eq!(kept(input(), &[1, 2]), Some(peers(&[1, 2])));
    let awaits = |reported, pending| input().awaits_family(&pin, &peers(reported), &peers(pending));
    assert!(awaits(&[1, 2], &[3]) && awaits(&[2, 3], &[1]));
    assert!(!awaits(&[1, 3], &[2]) && !awaits(&[1, 2], &[]));
    let mut moving = SeqSet::default();
    moving.insert(pin.seq);
    let balance = input().with_balance(Some(&moving));
    assert!(!balance.awaits_family(&pin, &peers(&[1, 2]), &peers(&[3])));
    assert_eq!(kept(balance, &[1, 2, 3]), Some(peers(&[1, 2])));
}

#[test]
fn repair_pauses_when_too_many_members_are_missing() {
    let all: Vec<_> = (1..=6).map(member).collect();
    let with_down = |numbers: &[u8]| {
        let mut members = all.clone();
        for n in numbers {
            members[usize::from(*n) - 1] = down(*n, 1);
        }
        check_pause(&members)
    };
    assert_eq!(with_down(&[1, 2]), None);
    let too_many_down = RepairPause {
        reason: PauseReason::TooManyDown {
            down: 3,
            allowed: 2,
        },
        peers: peers(&[1, 2, 5]),
    };
    assert_eq!(with_down(&[1, 2, 5]), Some(too_many_down));
    let mut silent = all.clone();
    for member in &mut silent[..3] {
        member.connected = false;
    }
    let too_few_connected = RepairPause {
        reason: PauseReason::TooFewConnected {
            connected: 3,
            members: 6,
        },
        peers: peers(&[1, 2, 3]),
    };
    assert_eq!(check_pause(&silent), Some(too_few_connected));
    assert_eq!(check_pause(&[down(1, 1), member(2), member(3)]), None);
    let mut ignored = [down(1, 1), down(2, 1), member(3)];
    assert!(check_pause(&ignored).is_some());
    ignored[0].ignored_by_guard = true;
    assert_eq!(check_pause(&ignored), None, "resumed by an operator");
}

#[test]
fn no_repair_within_grace_period_or_when_healthy() {
    let fine = [member(1), member(2), member(3)];
    let blip = [down(1, GRACE_MS - 1), member(2), member(3)];
    let lost = [down(1, GRACE_MS), member(2), member(3)];
    let two = pin(1, (2, 2), 2, &[1, 2]);
    assert_eq!(urgency(&two, &fine), None);
    assert_eq!(urgency(&two, &blip), None);
    assert_eq!(urgency(&two, &lost), Some(Urgency::LastReplica));
    let everywhere = pin(1, (-1, -1), 0, &[]);
    assert_eq!(urgency(&everywhere, &lost), None);
}

#[test]
fn urgency_depends_on_remaining_copies() {
    let mut members: Vec<_> = (1..=7).map(member).collect();
    members[0] = down(1, GRACE_MS);
    members[1].draining = true;
    for (factors, copies, on, expected) in [
        ((3, 3), 3, &[1, 3, 4][..], Urgency::BelowMinimum),
        ((1, 3), 3, &[1, 3, 4], Urgency::BelowTarget),
        ((1, 3), 2, &[1, 3], Urgency::LastReplica),
        ((1, 3), 2, &[2, 3], Urgency::Draining),
        ((1, 3), 2, &[3, 4, 5], Urgency::Surplus),
        // The third copy was on a removed member.
        ((1, 3), 3, &[3, 4], Urgency::BelowTarget),
    ] {
        assert_eq!(
            urgency(&pin(1, factors, copies, on), &members),
            Some(expected)
        );
    }
}

#[test]
fn most_urgent_repairs_come_first_within_budget() {
    let mut members: Vec<_> = (1..=7).map(member).collect();
    members[0] = down(1, GRACE_MS);
    members[1].draining = true;
    let pins = [
        pin(1, (1, 3), 2, &[2, 3]),
        pin(2, (1, 3), 3, &[1, 3, 4]),
        pin(3, (1, 3), 2, &[1, 3]),
        pin(4, (1, 2), 2, &[3, 4, 5]),
    ];
    let planned = with(&members, |input| plan(&pins, input, &BTreeSet::new(), 2));
    let made: Vec<_> = planned.steps.iter().map(|(urgency, _)| *urgency).collect();
    assert_eq!(
        made,
        [Urgency::LastReplica, Urgency::BelowTarget, Urgency::Surplus]
    );
    assert_eq!(planned.deferred, [(PinSeq(1), Urgency::Draining)]);
    let (_, RepairStep::AddReplicas(command)) = &planned.steps[0] else {
        panic!("{planned:?}");
    };
    let Command::SetAllocations {
        seq,
        allocations,
        confirmed_holders: confirmed,
        ..
    } = &**command
    else {
        panic!("{command:?}");
    };
    assert_eq!((*seq, &allocations[..2]), (PinSeq(3), &peers(&[1, 3])[..]));
    assert_eq!((allocations.len(), confirmed.len()), (3, 0));
}

#[test]
fn copies_go_to_peers_with_free_space() {
    let members = [down(1, GRACE_MS), member(2), member(3), member(4)];
    let mut view = Candidates::new(vec!["freespace".to_owned()]);
    for (n, weight) in [(3, 150), (4, 260)] {
        view.insert(Candidate {
            metrics: vec![Some(Metric {
                name: "freespace".to_owned(),
                peer: peer(n),
                value: String::new(),
                weight,
                partitionable: false,
                valid: true,
                version: MetricVersion::default(),
                taken_at: Timestamp(0),
                ttl_ms: 30_000,
            })],
            ..Candidate::new(peer(n), Availability::Up)
        });
    }
    let sized = |n: u8, size: u64| {
        let mut pin = pin(n, (2, 2), 2, &[1, 2]);
        pin.spec.size = size;
        pin
    };
    // Only peer 4 has space for the first pin. The second pin fits nowhere after that.
    let pins = [sized(1, 200), sized(2, 200), sized(3, 100), sized(4, 0)];
    let planned = plan(
        &pins,
        &PlanInput::new(&members, GRACE_MS, false, &view),
        &BTreeSet::new(),
        9,
    );
    let new: Vec<_> = planned
        .steps
        .iter()
        .filter_map(|(_, step)| match step {
            RepairStep::AddReplicas(command) => match &**command {
                Command::SetAllocations {
                    seq, allocations, ..
                } => Some((seq.0, allocations.last()?.clone())),
                _ => None,
            },
            RepairStep::ReleaseReplicas(_) => None,
        })
        .collect();
    assert_eq!(new, [(1, peer(4)), (3, peer(3)), (4, peer(4))]);
    let unplaceable = planned.unplaceable.iter().map(|(seq, _)| seq.0);
    assert_eq!(unplaceable.collect::<Vec<_>>(), [2]);
}

#[test]
fn paused_repair_still_copies_last_replicas() {
    let members = [down(1, GRACE_MS), down(2, GRACE_MS), member(3), member(4)];
    let pins = [pin(1, (1, 3), 3, &[1, 3, 4]), pin(2, (2, 2), 2, &[1, 3])];
    let planned = with(&members, |input| plan(&pins, input, &BTreeSet::new(), 9));
    assert_eq!(planned.deferred, [(PinSeq(1), Urgency::BelowTarget)]);
    assert!(matches!(
        &planned.steps[..],
        [(Urgency::LastReplica, RepairStep::AddReplicas(_))]
    ));
}

#[test]
fn pins_at_their_minimum_are_not_urgent_after_shrink() {
    let members = [member(1), member(2)];
    let pins = [pin(1, (2, 3), 3, &[1, 2]), pin(2, (3, 3), 3, &[1, 2])];
    let planned = with(&members, |input| plan(&pins, input, &BTreeSet::new(), 9));
    let urgent = planned.unplaceable.iter().map(|(_, u)| u.is_urgent());
    assert_eq!(urgent.collect::<Vec<_>>(), [true, false]);
}

#[test]
fn replicas_are_released_only_after_confirmation() {
    let members = [down(1, GRACE_MS), member(2), member(3)];
    let moved = pin(1, (2, 2), 2, &[1, 2, 3]);
    with(&members, |input| {
        let planned = plan(std::slice::from_ref(&moved), input, &BTreeSet::new(), 0);
        let [(_, RepairStep::ReleaseReplicas(release))] = &planned.steps[..] else {
            panic!("{planned:?}");
        };
        assert_eq!(release.holders, peers(&[2, 3]));
        assert_eq!(release_command(&moved, input, &peers(&[2])), None);
        assert_eq!(release_command(&moved, input, &peers(&[1, 2])), None);
        let Some(Command::SetAllocations {
            allocations,
            confirmed_holders: confirmed,
            ..
        }) = release_command(&moved, input, &peers(&[2, 3]))
        else {
            panic!("not released");
        };
        assert_eq!((allocations, confirmed), (peers(&[2, 3]), peers(&[2, 3])));
    });
}

#[test]
fn drain_without_replacement_stops_at_minimum_copies() {
    let mut members = [member(1), member(2), member(3)];
    members[0].draining = true;
    let enough = pin(1, (1, 3), 3, &[1, 2, 3]);
    let scarce = pin(2, (3, 3), 3, &[1, 2, 3]);
    with(&members, |input| {
        let planned = plan(
            &[enough.clone(), scarce.clone()],
            input,
            &BTreeSet::new(),
            9,
        );
        assert_eq!(planned.unplaceable.len(), 2);
        assert_eq!(planned.steps.len(), 1, "only the first can be released");
        assert_eq!(release_command(&enough, input, &peers(&[2])), None);
        assert!(release_command(&enough, input, &peers(&[2, 3])).is_some());
        assert_eq!(release_command(&scarce, input, &peers(&[2, 3])), None);
    });
}

#[test]
fn move_to_a_named_peer_waits_for_its_copy() {
    let mut moving = pin(1, (1, 1), 1, &[3, 2, 1]);
    moving.spec.user_allocations = peers(&[3]);
    with(&[member(1), member(2), member(3)], |input| {
        assert_eq!(release_command(&moving, input, &peers(&[1])), None);
        let Some(Command::SetAllocations { allocations, .. }) =
            release_command(&moving, input, &peers(&[1, 3]))
        else {
            panic!("not released");
        };
        assert_eq!(allocations, peers(&[3]));
    });
}

#[test]
fn last_copies_precede_a_large_drain() {
    let mut cluster = TestState::new(6);
    for n in 1..=100 {
        cluster.pin(spec(n, 1, 1), &[1]);
    }
    for n in 101..=160 {
        cluster.pin(spec(n, 1, 3), &[2, 3, 4]);
    }
    for n in 161..=190 {
        cluster.pin(spec(n, 2, 2), &[2, 5]);
    }
    cluster.apply_ok(Command::SetDraining {
        peer: peer(1),
        on: true,
    });
    cluster.apply_ok(Command::MarkDown { peer: peer(2) });
    let mut members: Vec<_> = (1..=6).map(member).collect();
    members[0].draining = true;
    members[1] = down(2, GRACE_MS);

    let mut placed = Vec::new();
    for _ in 0..4 {
        let mut queue = scanned_queue(&cluster, &members);
        for (urgency, command) in plan_next(&cluster, &mut queue, &members, 10) {
            placed.push(urgency);
            cluster.apply_ok(command);
        }
    }
    assert_eq!(placed[..30], [Urgency::LastReplica; 30]);
    assert_eq!(placed[30..], [Urgency::BelowTarget; 10]);
}

fn repair_sets(cluster: &TestState, health: &[MemberHealth]) -> RepairSets {
    let members = query::members(&cluster.model).unwrap();
    let removed = query::removed_members(&cluster.model).unwrap();
    RepairSets::new(&members, health, GRACE_MS, &removed)
}

fn stores_nothing(_: MemberNo, _: u64) -> RoaringBitmap {
    RoaringBitmap::new()
}

fn scanned_queue(cluster: &TestState, health: &[MemberHealth]) -> RepairQueue {
    let mut queue = RepairQueue::default();
    let sets = repair_sets(cluster, health);
    queue.scan(&cluster.model, &sets, &stores_nothing).unwrap();
    queue
}

/// Plans the next pins of the queue. Returns the commands that add replicas.
fn plan_next(
    cluster: &TestState,
    queue: &mut RepairQueue,
    health: &[MemberHealth],
    budget: usize,
) -> Vec<(Urgency, Command)> {
    let sets = repair_sets(cluster, health);
    let is_paused = check_pause(health).is_some();
    let selection = queue.select(&cluster.model, &sets, is_paused).unwrap();
    let of_removed = &selection.of_removed_members;
    let planned = with(health, |input| {
        plan(&selection.pins, input, of_removed, budget)
    });
    queue.record(&selection, &planned);
    let steps = planned.steps.into_iter();
    let added = steps.filter_map(|(urgency, step)| match step {
        RepairStep::AddReplicas(command) => Some((urgency, *command)),
        RepairStep::ReleaseReplicas(_) => None,
    });
    added.collect()
}

#[test]
fn each_queued_pin_is_planned_once_without_another_scan() {
    let mut cluster = TestState::new(5);
    for n in 1..=200 {
        cluster.pin(spec(n, 2, 2), &[1, 2]);
    }
    cluster.apply_ok(Command::MarkDown { peer: peer(1) });
    let mut members: Vec<_> = (1..=5).map(member).collect();
    members[0] = down(1, GRACE_MS);
    let mut queue = scanned_queue(&cluster, &members);
    let mut moved = BTreeSet::new();
    for _ in 0..5 {
        let commands = plan_next(&cluster, &mut queue, &members, 40);
        assert_eq!(commands.len(), 40);
        for (_, command) in commands {
            let Command::SetAllocations { seq, .. } = &command else {
                panic!("{command:?}");
            };
            assert!(moved.insert(*seq), "{seq} was planned twice");
            cluster.apply_ok(command);
        }
    }
    assert!(queue.is_empty());
    assert!(scanned_queue(&cluster, &members).is_empty());
}

#[test]
fn unplaceable_pins_do_not_delay_others() {
    let mut cluster = TestState::new(4);
    // Three copies need three of the remaining peers, and the fourth pin can use any.
    for n in 1..=100 {
        cluster.pin(spec(n, 4, 4), &[1, 2, 3, 4]);
    }
    cluster.pin(spec(101, 2, 2), &[1, 2]);
    let mut members: Vec<_> = (1..=4).map(member).collect();
    members[0] = down(1, GRACE_MS);
    cluster.apply_ok(Command::MarkDown { peer: peer(1) });
    let mut queue = scanned_queue(&cluster, &members);
    let commands = plan_next(&cluster, &mut queue, &members, 1);
    assert_eq!(commands.len(), 1, "the pin with a single copy comes first");
    for (_, command) in commands {
        cluster.apply_ok(command);
    }
    assert!(plan_next(&cluster, &mut queue, &members, 1).is_empty());
    assert_eq!(queue.unplaceable(), 100);
    assert!(queue.is_empty());
    let members_in_state = [MemberNo(1), MemberNo(9)];
    let unplaceable = queue.unplaceable_by_member(&cluster.model, &members_in_state);
    let (samples, others) = unplaceable.unwrap();
    let counts = samples.iter().map(|sample| sample.count);
    assert_eq!(counts.collect::<Vec<_>>(), [100, 0]);
    assert_eq!((samples[0].example, others.count), (Some(PinSeq(1)), 0));

    // The scan keeps the unplaceable pins, and a new peer takes them.
    let sets = repair_sets(&cluster, &members);
    queue.scan(&cluster.model, &sets, &stores_nothing).unwrap();
    assert_eq!(queue.unplaceable(), 100);
    cluster.apply_ok(Command::MarkUp { peer: peer(1) });
    let sets = repair_sets(&cluster, &(1..=4).map(member).collect::<Vec<_>>());
    queue.scan(&cluster.model, &sets, &stores_nothing).unwrap();
    assert_eq!(queue.unplaceable(), 0);
}

#[test]
fn guard_leaves_only_pins_with_one_copy() {
    let mut cluster = TestState::new(5);
    cluster.pin(spec(1, 1, 1), &[1]);
    cluster.pin(spec(2, 3, 3), &[1, 3, 4]);
    cluster.pin(spec(3, 2, 2), &[2, 3]);
    let mut members: Vec<_> = (1..=5).map(member).collect();
    members[0] = down(1, GRACE_MS);
    members[1] = down(2, GRACE_MS);
    let mut queue = scanned_queue(&cluster, &members);
    let planned = plan_next(&cluster, &mut queue, &members, 9);
    let seqs = planned.iter().map(|(_, command)| match command {
        Command::SetAllocations { seq, .. } => seq.0,
        _ => 0,
    });
    assert_eq!(seqs.collect::<Vec<_>>(), [3]);
    assert!(
        !queue.is_empty(),
        "the others wait for the end of the pause"
    );
}

#[test]
fn pins_with_complete_replacements_are_queued_for_release() {
    let mut cluster = TestState::new(3);
    let mut members: Vec<_> = (1..=3).map(member).collect();
    members[0] = down(1, GRACE_MS);
    for n in 1..=2 {
        cluster.pin(spec(n, 2, 2), &[1, 2]);
        let command = cluster.place(n, &[1, 2, 3], &[]);
        cluster.apply_ok(command);
    }
    let mut queue = scanned_queue(&cluster, &members);
    assert!(queue.is_empty(), "the replacements have no content");
    let (segment, offset) = cluster.get(2).seq.segment_and_offset();
    let stored = |_: MemberNo, of: u64| {
        let here = (of == segment).then_some(offset);
        here.into_iter().collect::<RoaringBitmap>()
    };
    let sets = repair_sets(&cluster, &members);
    queue.scan(&cluster.model, &sets, &stored).unwrap();
    assert!(!queue.is_empty());
    assert!(plan_next(&cluster, &mut queue, &members, 9).is_empty());
    assert!(queue.is_empty());
}
