//! Checks the placement rules with examples and random candidates.

use std::collections::{BTreeMap, BTreeSet};

use proptest::{collection::vec, prelude::*};

use super::{
    Availability, Candidate, Candidates, Obstacle, PlacementRequest, Reserved, Rules, place,
};
use crate::{
    gossip::{Metric, MetricVersion},
    id::{Cid, PeerId},
    pin::Replication,
    state::tests::peer,
    time::Timestamp,
};

fn cid(n: u32) -> Cid {
    let mut bytes = vec![0x01, 0x55, 0x12, 0x20];
    for i in 0..8 {
        bytes.extend((n ^ i).to_le_bytes());
    }
    Cid::from_bytes(&bytes).unwrap()
}

fn peers(numbers: &[u8]) -> Vec<PeerId> {
    numbers.iter().map(|n| peer(*n)).collect()
}

fn candidate(n: u8, zone: &str, free: i64, availability: Availability) -> Candidate {
    let metric = |name: &str, value: String, weight| Metric {
        name: name.into(),
        peer: peer(n),
        value,
        weight,
        partitionable: name == "tag:zone",
        valid: true,
        version: MetricVersion::default(),
        taken_at: Timestamp(0),
        ttl_ms: 30_000,
    };
    let tag = metric("tag:zone", zone.into(), 0);
    let free_space = metric("freespace", free.to_string(), free);
    Candidate {
        metrics: vec![Some(tag), Some(free_space)],
        ..Candidate::new(peer(n), availability)
    }
}

#[test]
fn peers_without_space_for_pin_are_skipped() {
    let peers = [(1, "a", 100), (2, "b", 1000), (3, "c", 500)];
    let cid = cid(1);
    let request = PlacementRequest {
        cid: &cid,
        size: 0,
        replication: Replication::Factor { min: 1, max: 3 },
        user_allocations: &[],
        rules: Rules::NONE,
        holders: &[],
        excluded: &[],
    };
    let chosen = |size: u64| place(&PlacementRequest { size, ..request }, &up(&peers));
    assert_eq!(chosen(0).unwrap().len(), 3);
    assert_eq!(chosen(100).unwrap().len(), 3);
    assert_eq!(chosen(101).unwrap(), [peer(2), peer(3)]);
    assert_eq!(chosen(1000).unwrap(), [peer(2)]);
    let error = chosen(1001).unwrap_err().to_string();
    assert!(error.starts_with("not enough peers"), "{error}");
    // Peer 2 has 400 bytes that are not reserved.
    let mut view = up(&peers);
    view.reserve(&peer(2), Reserved::for_pin(600));
    let request = PlacementRequest {
        size: 450,
        ..request
    };
    assert_eq!(place(&request, &view).unwrap(), [peer(3)]);
}

fn view(candidates: impl IntoIterator<Item = Candidate>) -> Candidates {
    let mut view = Candidates::new(vec!["tag:zone".into(), "freespace".into()]);
    for candidate in candidates {
        view.insert(candidate);
    }
    view
}

fn up(all: &[(u8, &str, i64)]) -> Candidates {
    view(
        all.iter()
            .map(|(n, zone, free)| candidate(*n, zone, *free, Availability::Up)),
    )
}

/// Places CID 1.
fn placed(
    view: &Candidates,
    factors: (i32, i32),
    current: &[u8],
    users: &[u8],
) -> Result<Vec<PeerId>, String> {
    let request = PlacementRequest {
        cid: &cid(1),
        size: 0,
        replication: Replication::new(factors.0, factors.1).unwrap(),
        user_allocations: &peers(users),
        rules: Rules::NONE,
        holders: &peers(current),
        excluded: &[],
    };
    place(&request, view).map_err(|e| e.to_string())
}

#[test]
fn zones_alternate_with_most_free_space_first() {
    let view = up(&[
        (1, "a", 90),
        (2, "a", 80),
        (3, "b", 10),
        (4, "b", 20),
        (5, "c", 5),
    ]);
    assert_eq!(placed(&view, (1, 1), &[], &[]), Ok(peers(&[1])));
    assert_eq!(placed(&view, (3, 3), &[], &[]), Ok(peers(&[1, 4, 5])));
    assert_eq!(placed(&view, (5, 5), &[], &[]), Ok(peers(&[1, 4, 5, 2, 3])));
    assert_eq!(placed(&view, (-1, -1), &[2], &[1]), Ok(vec![]));
}

#[test]
fn current_holders_count_for_zone_spread() {
    let view = up(&[(1, "a", 90), (2, "a", 80), (3, "b", 10)]);
    assert_eq!(placed(&view, (2, 2), &[2], &[]), Ok(peers(&[2, 3])));
}

#[test]
fn current_holders_stay_and_higher_maximum_adds_peers() {
    let view = up(&[(1, "a", 90), (2, "a", 80), (3, "a", 10)]);
    assert_eq!(placed(&view, (1, 2), &[3], &[]), Ok(peers(&[3, 1])));
    assert_eq!(placed(&view, (1, 3), &[3, 2], &[]), Ok(peers(&[3, 2, 1])));
    assert_eq!(placed(&view, (1, 1), &[3, 2], &[]), Ok(peers(&[3])));
}

#[test]
fn user_allocations_come_first_on_satisfied_pins_too() {
    let view = up(&[(1, "a", 90), (2, "a", 80), (3, "a", 10)]);
    assert_eq!(placed(&view, (2, 2), &[], &[3, 9]), Ok(peers(&[3, 1])));
    assert_eq!(placed(&view, (2, 2), &[1, 2], &[3]), Ok(peers(&[3, 1])));
    assert_eq!(placed(&view, (1, 1), &[1], &[3, 2]), Ok(peers(&[3])));
}

#[test]
fn down_draining_or_full_peers_receive_no_pins() {
    let view = view([
        candidate(1, "a", 90, Availability::Down),
        candidate(2, "a", 80, Availability::Draining),
        candidate(3, "a", 0, Availability::Up),
        candidate(4, "a", 10, Availability::Up),
    ]);
    assert_eq!(placed(&view, (1, 3), &[1, 2], &[3]), Ok(peers(&[4])));
    // A full holder keeps its pins.
    assert_eq!(placed(&view, (2, 2), &[3], &[]), Ok(peers(&[3, 4])));
    assert_eq!(
        placed(&view, (3, 4), &[1, 3], &[]),
        Err(
            "not enough peers to allocate CID. Needed at least: 2. Wanted at most: 3. Available \
             candidates: 1. See logs for more info."
                .into()
        )
    );
}

#[test]
fn each_unsuitable_peer_has_an_obstacle() {
    let mut view = view([
        candidate(1, "a", 90, Availability::Up),
        candidate(2, "a", 80, Availability::Draining),
        candidate(3, "a", 10, Availability::Up),
        candidate(4, "a", 90, Availability::Cordoned),
    ]);
    view.insert(Candidate::new(peer(5), Availability::Up));
    let found: Vec<_> = view
        .obstacles(50, Rules::NONE)
        .map(|(_, obstacle)| obstacle)
        .collect();
    let expected = [
        None,
        Some(Obstacle::Draining),
        Some(Obstacle::NoFreeSpace),
        Some(Obstacle::Cordoned),
        Some(Obstacle::NoMetrics),
    ];
    assert_eq!(found, expected);
}

#[test]
fn cordoned_peer_keeps_its_pins_and_gets_no_others() {
    let view = view([
        candidate(1, "a", 90, Availability::Cordoned),
        candidate(2, "a", 80, Availability::Up),
        candidate(3, "a", 10, Availability::Up),
    ]);
    assert_eq!(placed(&view, (2, 2), &[1], &[]), Ok(peers(&[1, 2])));
    assert_eq!(placed(&view, (2, 2), &[], &[1]), Ok(peers(&[2, 3])));
    assert!(placed(&view, (3, 3), &[], &[]).is_err());
}

#[test]
fn reserved_space_is_not_allocated_twice() {
    let mut view = up(&[(1, "a", 100), (2, "a", 60)]);
    let mut given = BTreeMap::new();
    for _ in 0..14 {
        let peer = placed(&view, (1, 1), &[], &[]).unwrap().remove(0);
        view.reserve(&peer, Reserved::for_pin(10));
        *given.entry(peer).or_insert(0) += 1;
    }
    // Both peers have about equal free space in the end.
    assert!((8..=10).contains(&given[&peer(1)]), "{given:?}");
    for _ in 0..2 {
        let peer = placed(&view, (1, 1), &[], &[]).unwrap().remove(0);
        view.reserve(&peer, Reserved::for_pin(10));
    }
    assert!(
        placed(&view, (1, 1), &[], &[]).is_err(),
        "all space is reserved"
    );
}

#[test]
fn assumed_sizes_rank_peers_but_reject_none() {
    // Each peer has space for one pin of the assumed size, but receives 50.
    let mut view = up(&[(1, "a", 1_500_000), (2, "a", 1_000_000)]);
    let mut given = BTreeMap::new();
    for _ in 0..100 {
        let peer = placed(&view, (1, 1), &[], &[]).unwrap().remove(0);
        view.reserve(&peer, Reserved::for_pin(0));
        *given.entry(peer).or_insert(0) += 1;
    }
    assert!((49..=51).contains(&given[&peer(1)]), "{given:?}");
    // Known sizes must fit in addition to the known reservations.
    view.reserve(&peer(1), Reserved::for_pin(1_000_000));
    let can_store = |size: u64| {
        let request = PlacementRequest {
            cid: &cid(1),
            size,
            replication: Replication::Factor { min: 1, max: 1 },
            user_allocations: &[],
            rules: Rules::NONE,
            holders: &[],
            excluded: &[],
        };
        [1, 2].map(|n| view.can_store(&peer(n), &request))
    };
    assert_eq!(can_store(500_000), [true, true]);
    assert_eq!(can_store(500_001), [false, true]);
    assert_eq!(can_store(1_000_001), [false, false]);
}

#[test]
fn equal_peers_receive_pins_evenly() {
    let equal: Vec<_> = (1..=10).map(|n| (n, "a", 1_000_000)).collect();
    let view = up(&equal);
    let mut given: BTreeMap<PeerId, u32> = BTreeMap::new();
    for n in 0..20_000 {
        let request = PlacementRequest {
            cid: &cid(n),
            size: 0,
            replication: Replication::new(2, 2).unwrap(),
            user_allocations: &[],
            rules: Rules::NONE,
            holders: &[],
            excluded: &[],
        };
        for peer in place(&request, &view).unwrap() {
            *given.entry(peer).or_default() += 1;
        }
    }
    let (least, most) = (given.values().min().unwrap(), given.values().max().unwrap());
    assert_eq!(given.len(), 10);
    assert!(most * 10 <= least * 11, "{given:?}");
}

fn any_candidates() -> impl Strategy<Value = Vec<Candidate>> {
    let availability = prop_oneof![
        6 => Just(Availability::Up),
        1 => Just(Availability::Down),
        1 => Just(Availability::Draining),
        1 => Just(Availability::Cordoned),
    ];
    vec((0..4u8, 0..5i64, availability, 0..8u8), 0..9).prop_map(|all| {
        let numbered = all.into_iter().zip(1..);
        numbered
            .map(|((zone, free, availability, odd), n)| {
                let zone = ["a", "b", "c", ""][usize::from(zone)];
                let mut candidate = candidate(n, zone, free * 10, availability);
                match odd {
                    0 => candidate.metrics[0] = None,
                    1 => candidate.metrics[1] = None,
                    2 => candidate.metrics.truncate(1),
                    3 => candidate.reserved.known_bytes = u64::MAX,
                    4 => candidate.reserved.assumed_bytes = u64::MAX,
                    _ => {}
                }
                candidate
            })
            .collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    #[test]
    fn random_placements_follow_all_rules(
        candidates in any_candidates(),
        (min, more) in (1..5i32, 0..4i32),
        current in vec(0..11u8, 0..5),
        users in vec(0..11u8, 0..4),
        excluded in vec(0..11u8, 0..3),
        salt in 0..1000u32,
    ) {
        let max = min + more;
        let view = view(candidates);
        let (current, users, excluded) = (peers(&current), peers(&users), peers(&excluded));
        let request = PlacementRequest {
            cid: &cid(salt),
            size: 0,
            replication: Replication::new(min, max).unwrap(),
            user_allocations: &users,
rules: Rules::NONE,
            holders: &current,
            excluded: &excluded,
        };
        let holds = |p: &PeerId| current.contains(p) && view.keeps_copies(p) && !excluded.contains(p);
        let fit = |p: &PeerId| {
            holds(p) || (view.can_store(p, &request) && !excluded.contains(p))
        };
        let fitting: BTreeSet<_> = view.iter().map(|c| &c.peer).filter(|p| fit(p)).collect();
        let most = usize::try_from(max).unwrap().min(fitting.len());
        match place(&request, &view) {
            Err(_) => prop_assert!(fitting.len() < usize::try_from(min).unwrap()),
            Ok(chosen) => {
                let distinct: BTreeSet<_> = chosen.iter().collect();
                prop_assert_eq!(distinct.len(), chosen.len(), "a peer is selected twice");
                prop_assert_eq!(chosen.len(), most, "too few peers");
                prop_assert!(chosen.iter().all(fit), "peer cannot store the pin");
                let wanted: BTreeSet<_> = users.iter().filter(|p| fit(p)).collect();
                let first = wanted.len().min(most);
                prop_assert!(chosen[..first].iter().all(|p| wanted.contains(p)), "user allocations are not first");
                let lost = current.iter().any(|p| holds(p) && !distinct.contains(p));
                let others = chosen.iter().any(|p| !holds(p) && !wanted.contains(p));
                prop_assert!(!(lost && others), "a new peer replaces a holder");
                prop_assert_eq!(place(&request, &view).unwrap(), chosen, "placement is not deterministic");
            }
        }
    }

    #[test]
    fn copies_spread_evenly_over_zones_with_space(
        candidates in any_candidates(),
        copies in 1..9i32,
    ) {
        let view = view(candidates);
        let request = PlacementRequest {
            cid: &cid(1),
            size: 0,
            replication: Replication::new(1, copies).unwrap(),
            user_allocations: &[],
rules: Rules::NONE,
            holders: &[],
            excluded: &[],
        };
        let zone = |p: &PeerId| {
            let found = view.iter().find(|c| c.peer == *p).unwrap();
            found.metrics[0].as_ref().unwrap().value.clone()
        };
        let Ok(chosen) = place(&request, &view) else { return Ok(()) };
        let mut eligible: BTreeMap<String, usize> = BTreeMap::new();
        for c in view.iter().filter(|c| view.can_store(&c.peer, &request)) {
            *eligible.entry(zone(&c.peer)).or_default() += 1;
        }
        let mut used: BTreeMap<String, usize> = BTreeMap::new();
        for p in &chosen {
            *used.entry(zone(p)).or_default() += 1;
        }
        let most = used.values().max().copied().unwrap_or(0);
        for (zone, eligible) in eligible {
            let here = used.get(&zone).copied().unwrap_or(0);
            prop_assert!(
                here == eligible || here + 1 >= most,
                "zone {zone}: {here}, another {most}"
            );
        }
    }
}

#[test]
fn nearly_full_peer_only_supplies_required_copies() {
    let mut view = up(&[(1, "a", 100), (2, "b", 1000), (3, "c", 2000)]);
    view.set_fill(peer(2), super::Fill::NearlyFull);
    view.set_fill(peer(3), super::Fill::Full);
    assert_eq!(placed(&view, (1, 1), &[], &[]).unwrap(), [peer(1)]);
    assert_eq!(placed(&view, (1, 3), &[], &[]).unwrap(), peers(&[1, 2]));
    assert!(placed(&view, (3, 3), &[], &[]).is_err());
    view.set_fill(peer(3), super::Fill::NearlyFull);
    assert_eq!(placed(&view, (1, 3), &[], &[]).unwrap().len(), 2);
    assert_eq!(placed(&view, (3, 3), &[], &[]).unwrap().len(), 3);
}

#[test]
fn family_outweighs_free_space_but_not_zones() {
    let mut view = up(&[(1, "a", 100), (2, "a", 200), (3, "a", 900), (4, "b", 500)]);
    view.families
        .insert(&crate::records::share::Share::new(cid(1), 10, None));
    for holder in peers(&[1, 2]) {
        view.families.add_holder(&cid(1), &holder);
    }
    assert_eq!(placed(&view, (2, 2), &[], &[]), Ok(peers(&[2, 4])));
}
