//! Tests of the classes of pins.

use proptest::prelude::*;

use super::*;

/// Replica of a pin on a member: allocated, pinned.
type Replica = (bool, bool);

/// Determines the class of one pin in the words of the specification.
fn class_of_pin(
    minimum: u32,
    members: &[(bool, bool)],
    replicas: &[Replica],
    is_lost: bool,
) -> ReplicaClass {
    let own = members.iter().zip(replicas).filter(|(_, r)| r.0);
    let own: Vec<_> = own.collect();
    let live = own.iter().filter(|((is_live, _), r)| *is_live && r.1);
    let live = u32::try_from(live.count()).unwrap();
    let is_uncertain = own.iter().any(|((is_live, known), _)| *is_live && !known);
    let mut silent = own.iter().filter(|((is_live, _), _)| !is_live);
    if live >= minimum {
        ReplicaClass::Replicated
    } else if live == 0 && !is_uncertain && silent.clone().any(|((_, known), r)| !known || r.1) {
        ReplicaClass::Unavailable
    } else if live > 0 && (is_lost || silent.next().is_some()) {
        ReplicaClass::UnderReplicated
    } else {
        ReplicaClass::Pending
    }
}

fn pins(selected: impl Iterator<Item = bool>) -> RoaringBitmap {
    let numbered = (0..).zip(selected);
    numbered
        .filter(|(_, is_in)| *is_in)
        .map(|(n, _)| n)
        .collect()
}

proptest! {
    #[test]
    fn bitmaps_agree_with_definition(
        members in proptest::collection::vec(any::<(bool, bool)>(), 1..6),
        replicas in proptest::collection::vec(
            (0u32..5, any::<bool>(), proptest::collection::vec(any::<Replica>(), 6)),
            0..40,
        ),
    ) {
        let mut by_minimum = BTreeMap::<u32, RoaringBitmap>::new();
        for (n, (minimum, ..)) in (0..).zip(&replicas) {
            by_minimum.entry(*minimum).or_default().insert(n);
        }
        let blocks: Vec<MemberBlock> = members.iter().enumerate().map(|(m, member)| MemberBlock {
            is_live: member.0,
            is_known: member.1,
            allocated: pins(replicas.iter().map(|(_, _, on)| on[m].0)),
            pinned: pins(replicas.iter().map(|(_, _, on)| on[m].1)),
            ..MemberBlock::default()
        }).collect();
        let lost = pins(replicas.iter().map(|(_, is_lost, _)| *is_lost));
        let count = classify(&by_minimum, &blocks, &lost, &History::default());
        for (n, (minimum, is_lost, on)) in (0..).zip(&replicas) {
            let expected = class_of_pin(*minimum, &members, on, *is_lost);
            for class in ReplicaClass::ALL {
                let is_in = count.classes[class as usize].contains(n);
                prop_assert_eq!(is_in, class == expected, "{} {:?}", n, class);
            }
            let mut own = members.iter().zip(on).filter(|(_, replica)| replica.0);
            let may_have_copy = own.any(|((_, is_known), replica)| !is_known || replica.1);
            let has_none = expected == ReplicaClass::Pending && !may_have_copy;
            prop_assert_eq!(count.without_copy.contains(n), has_none, "{}", n);
        }
    }
}

#[test]
fn replacement_without_content_does_not_count() {
    let member = |is_live, allocated: &[u32], pinned: &[u32]| MemberBlock {
        is_live,
        is_known: true,
        allocated: allocated.iter().copied().collect(),
        pinned: pinned.iter().copied().collect(),
        ..MemberBlock::default()
    };
    // Pin 1 lost a replica, pin 2 has a replacement, and the one of pin 3 waits for its content.
    let members = [
        member(false, &[1, 2, 3], &[1, 2, 3]),
        member(true, &[1, 2, 3], &[1, 2, 3]),
        member(true, &[2, 3], &[2]),
    ];
    let changed = RoaringBitmap::from([2, 3]);
    let found = pins_with_fewer_replicas(&members, RoaringBitmap::new(), &changed);
    assert_eq!(found, RoaringBitmap::from([1, 3]));
}

#[test]
fn pin_below_its_minimum_has_a_copy_and_no_doubtful_holder() {
    let all = RoaringBitmap::from([1, 2, 3, 4, 5]);
    let member = |is_live, allocated: &RoaringBitmap, pinned: &[u32]| MemberBlock {
        is_live,
        is_known: true,
        allocated: allocated.clone(),
        pinned: pinned.iter().copied().collect(),
        ..MemberBlock::default()
    };
    let mut members = [
        member(true, &all, &[1, 2, 3, 4]),
        member(true, &all, &[1]),
        member(false, &[3].into(), &[3]),
    ];
    members[1].requeued.insert(4);
    let by_minimum = BTreeMap::from([(2, all)]);
    let count = classify(
        &by_minimum,
        &members,
        &RoaringBitmap::new(),
        &History::default(),
    );
    assert_eq!(
        (count.below_minimum, count.of_absent),
        ([2, 3].into(), [3].into())
    );
}

#[test]
fn pin_that_its_live_holder_checks_again_is_not_unavailable() {
    let both = RoaringBitmap::from([1, 2]);
    let member = |is_live, pinned: &RoaringBitmap| MemberBlock {
        is_live,
        is_known: true,
        allocated: both.clone(),
        pinned: pinned.clone(),
        ..MemberBlock::default()
    };
    let none = RoaringBitmap::new();
    let mut members = [member(false, &both), member(true, &none)];
    members[1].requeued.insert(1);
    let by_minimum = BTreeMap::from([(2, both.clone())]);
    let count = classify(&by_minimum, &members, &none, &History::default());
    let unavailable = &count.classes[ReplicaClass::Unavailable as usize];
    assert_eq!((unavailable, &count.without_copy), (&[2].into(), &none));
}

#[test]
fn pins_of_all_members_need_two_replicas() {
    let by_minimum = BTreeMap::from([(EVERYWHERE, RoaringBitmap::from([7]))]);
    let member = |is_pinned: bool| MemberBlock {
        is_live: true,
        is_known: true,
        allocated: RoaringBitmap::from([7]),
        pinned: pins((0..8).map(|n| is_pinned && n == 7)),
        ..MemberBlock::default()
    };
    let class = |members: &[MemberBlock]| {
        let count = classify(
            &by_minimum,
            members,
            &RoaringBitmap::new(),
            &History::default(),
        );
        let mut classes = ReplicaClass::ALL.into_iter();
        classes.find(|class| count.classes[*class as usize].contains(7))
    };
    assert_eq!(class(&[member(true)]), Some(ReplicaClass::Replicated));
    let joining = [member(true), member(false)];
    assert_eq!(class(&joining), Some(ReplicaClass::Pending));
    let joined = [member(true), member(true), member(false)];
    assert_eq!(class(&joined), Some(ReplicaClass::Replicated));
}

#[test]
fn changed_and_removed_pins_leave_their_minimum() {
    let index = ReplicaIndex::default();
    let factor = |min| Some((Holders::Allocated { min, max: 3 }, false));
    index.update([(PinSeq(5), factor(1)), (PinSeq(70_000), factor(2))]);
    index.update([(PinSeq(5), factor(3)), (PinSeq(70_000), None)]);
    let index = index.0.lock();
    let five = BTreeMap::from([(3, RoaringBitmap::from([5]))]);
    assert_eq!(index.blocks[&0].by_minimum, five);
    assert!(index.blocks[&1].by_minimum.is_empty());
}

#[test]
fn pin_is_lost_once_no_holder_can_have_it() {
    let pin = |is_in: bool| pins([is_in].into_iter());
    let holder = |state: &&str| MemberBlock {
        is_live: *state != "down",
        is_known: *state != "unknown",
        allocated: pin(true),
        pinned: pin(["pinned", "down"].contains(state)),
        fetching: pin(*state == "fetching"),
        damaged: pin(*state == "damaged"),
        failing: pin(*state == "failing"),
        ..MemberBlock::default()
    };
    for (evidence, holders, is_lost) in [
        ("none", &["failing"][..], false),
        ("none", &[], false),
        ("none", &["damaged", "queued"], true),
        ("size", &["fetching"], false),
        ("size", &["failing"], true),
        ("size", &[], true),
        ("copy", &["fetching", "failing"], true),
        ("copy", &[], true),
        ("copy", &["queued", "failing"], false),
        ("copy", &["damaged", "pinned"], false),
        ("copy", &["damaged", "down"], false),
        ("copy", &["damaged", "unknown"], false),
        ("loss", &["queued"], true),
        ("loss", &["pinned"], false),
    ] {
        let history = History {
            had_copy: pin(["copy", "loss"].contains(&evidence)),
            sized: pin(evidence == "size"),
            was_lost: pin(evidence == "loss"),
        };
        let members: Vec<MemberBlock> = holders.iter().map(holder).collect();
        let by_minimum = BTreeMap::from([(1, pin(true))]);
        let classes = classify(&by_minimum, &members, &pin(false), &history).classes();
        assert_eq!(classes.lost == 1, is_lost, "{evidence} {holders:?}");
        assert_eq!(classes.total, 1);
        assert!(!is_lost || (classes.unavailable, classes.without_copy) == (1, 0));
    }
}

#[test]
fn removed_pin_of_a_lagging_index_is_not_lost() {
    use ipfs_cluster_protocol::{state::MemoryState, status::TableId};
    let tables = StatusTables::new(TableId {
        peer: ipfs_cluster_runtime::net::KeyPair::generate().peer_id(),
        incarnation: Incarnation(1),
        boot: Boot(1),
    });
    let index = ReplicaIndex::default();
    index.update([(
        PinSeq(5),
        Some((Holders::Allocated { min: 1, max: 1 }, true)),
    )]);
    let members = ReplicaMembers {
        present: Vec::new(),
        removed: Vec::new(),
    };
    let classes = index.classes_with(&MemoryState::default(), &tables, &members, 0);
    assert_eq!(classes.unwrap().lost, 0);
}
