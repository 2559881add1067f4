//! Claims in an upgrade, an export and a restore.

use super::{
    super::{TestState, cid, peer, spec, unpin},
    add_claim, add_request, at_level, claims_on, deploy, named, owners, publish, target,
};
use crate::{
    claim::{ClaimCommand, Deployment, Owner},
    command::{Command, LEVEL_CLAIMS, LEVEL_RECORDS, Rejection},
    id::{PinSeq, Rev},
    pin::{PinSpec, PinType},
    records::{RecordChange, version::Version},
    request::PinRequestId,
    state::{
        StateHeader, check_invariants, query,
        restore::{RestoredPin, SavedPin, restore_saved_pins},
    },
    time::Timestamp,
};

const UPGRADE: Command = Command::RaiseFeatureLevel {
    level: LEVEL_CLAIMS,
};

fn version(number: u64) -> Owner {
    Owner::Version("a.org".into(), number)
}

fn remove_request(id: u64) -> Command {
    Command::RemoveRequest {
        id: PinRequestId(id),
    }
}

#[test]
fn upgrade_gives_sites_and_names_their_claims() {
    let mut cluster = at_level(3, LEVEL_RECORDS);
    for n in 1..=4 {
        cluster.pin(spec(n, 2, 2), &[1, 2]);
    }
    for (host, n) in [("a.org", 1), ("a.org", 2), ("a.org", 3), ("b.org", 9)] {
        cluster.apply_ok(deploy(host, n));
    }
    publish(&mut cluster, 4);
    let (pins, sites) = (
        [1, 2, 3, 4].map(|n| cluster.get(n)),
        query::sites(&cluster.model).unwrap(),
    );
    assert!(pins.iter().all(|pin| pin.claims.is_none()));
    let rejection = cluster.rejected(Command::Claim(ClaimCommand::EndAll(cid(1))));
    assert!(
        matches!(rejection, Rejection::FeatureLevel { .. }),
        "{rejection}"
    );
    cluster.apply_ok(UPGRADE);
    let others = [
        None,
        Some(version(1)),
        Some(version(2)),
        Some(Owner::Name(peer(1))),
    ];
    for ((mut pin, other), n) in pins.into_iter().zip(others).zip(1..) {
        assert_eq!(
            owners(&cluster, n),
            [vec![Owner::Operator], Vec::from_iter(other)].concat()
        );
        pin.claims = cluster.get(n).claims;
        assert_eq!(cluster.get(n), pin);
    }
    assert_eq!(owners(&cluster, 9), []);
    for (mut old, new) in sites.into_iter().zip(query::sites(&cluster.model).unwrap()) {
        old.history = new.history.clone();
        assert_eq!(old, new);
    }
}

#[test]
fn earlier_requests_end_their_pin_unless_the_operator_pins_it_again() {
    let mut cluster = at_level(3, LEVEL_RECORDS);
    for (id, n) in [(1, 1), (2, 1), (3, 2)] {
        cluster.apply_ok(add_request(id, spec(n, 1, 1), None));
    }
    cluster.apply_ok(UPGRADE);
    cluster.apply_ok(remove_request(1));
    assert_eq!(owners(&cluster, 1), [Owner::Operator]);
    cluster.apply_ok(remove_request(2));
    assert_eq!(owners(&cluster, 1), []);
    cluster.pin(spec(2, 1, 1), &[1]);
    cluster.apply_ok(remove_request(3));
    assert_eq!(owners(&cluster, 2), [Owner::Operator]);
}

#[test]
fn adoption_ends_only_at_its_revision() {
    let mut cluster = at_level(3, LEVEL_RECORDS);
    let shard = |n| PinSpec {
        pin_type: PinType::Shard,
        ..spec(n, 1, 1)
    };
    cluster.pin(shard(1), &[1]);
    let upgraded = cluster.apply_ok(UPGRADE);
    let adoption = |cluster: &TestState| StateHeader::load(&cluster.model).unwrap().adoption;
    let finish = |rev: Rev| Command::Claim(ClaimCommand::FinishAdoption(rev));
    assert_eq!(adoption(&cluster), Some(upgraded));
    let pinned = cluster.pin(shard(2), &[1]);
    cluster.apply_ok(finish(upgraded));
    assert_eq!(adoption(&cluster), Some(pinned));
    cluster.apply_ok(finish(pinned));
    assert_eq!(adoption(&cluster), None);
}

/// Returns a new cluster with the exported pins of another one.
pub(super) fn import(from: &TestState) -> TestState {
    let exported = query::exported_pins(&from.model, PinSeq(0), 100)
        .unwrap()
        .items;
    let saved = exported.into_iter().map(|(pin, requests)| {
        let claims = pin.claims.map(|claims| claims.saved).unwrap_or_default();
        let (spec, allocations, submitted_at) = (pin.spec, pin.allocations, pin.submitted_at);
        SavedPin::new(
            RestoredPin {
                spec,
                allocations,
                submitted_at,
                requests,
            },
            claims,
        )
    });
    let level = StateHeader::load(&from.model).unwrap().feature_level;
    let mut cluster = at_level(3, level);
    cluster.clock = from.clock;
    let header = restore_saved_pins(
        &mut cluster.model,
        &Vec::from_iter(saved),
        Timestamp(from.clock),
    );
    cluster.index = header.unwrap().index.0;
    check_invariants(&cluster.model).unwrap();
    cluster
}

#[test]
fn import_keeps_the_pins_and_their_owners() {
    let mut old = at_level(3, LEVEL_RECORDS);
    old.apply_ok(add_request(1, named(1, "earlier"), None));
    old.apply_ok(UPGRADE);
    old.apply_ok(add_request(2, spec(1, 2, 3), None));
    old.apply_ok(add_request(3, named(2, "request"), None));
    let expire_at = Some(Timestamp(9_000_000));
    old.pin(
        PinSpec {
            expire_at,
            ..named(3, "mine")
        },
        &[2],
    );
    old.apply_ok(add_request(4, spec(3, -1, -1), None));
    let shard = PinSpec {
        pin_type: PinType::Shard,
        ..spec(4, 2, 2)
    };
    old.apply_ok(add_claim(Owner::Root(cid(5)), shard));
    old.pin(
        PinSpec {
            pin_type: PinType::Meta,
            ..spec(5, 2, 2)
        },
        &[],
    );
    let mut new = import(&old);
    for n in 1..=5 {
        let [old, new] = [&old, &new].map(|cluster| {
            let pin = cluster.get(n);
            let claims = claims_on(cluster, n)
                .into_iter()
                .map(|claim| (claim.owner, claim.spec));
            let requests = query::requests_of_pin(&cluster.model, pin.seq).unwrap();
            (
                pin.spec,
                pin.allocations,
                pin.submitted_at,
                Vec::from_iter(claims),
                requests,
            )
        });
        assert_eq!(old, new, "CID {n}");
    }
    new.apply_ok(remove_request(1));
    assert_eq!(owners(&new, 1), [Owner::Request(PinRequestId(2))]);
    new.apply_ok(unpin(5));
    assert_eq!(owners(&new, 4), []);
}

#[test]
fn restored_sites_and_names_take_over_the_claims_of_a_backup() {
    let mut old = at_level(3, LEVEL_CLAIMS);
    for n in [1, 2] {
        old.apply_ok(add_claim(Owner::Deployment("a.org".into()), spec(n, 2, 3)));
        old.apply_ok(deploy("a.org", n));
    }
    publish(&mut old, 2);
    let mut new = import(&old);
    assert_eq!(
        [1, 2].map(|n| owners(&new, n)),
        [[Owner::Backup], [Owner::Backup]]
    );
    let mut live = Deployment::new("a.org".into(), target(2));
    live.number = Some(2);
    new.apply_ok(Command::Claim(ClaimCommand::Deploy(live)));
    let versions = query::oldest_versions(&old.model, "a.org", 9).unwrap();
    for version in &versions {
        new.apply_ok(RecordChange::new::<Version>(version).into());
    }
    publish(&mut new, 2);
    assert_eq!(
        query::oldest_versions(&new.model, "a.org", 9).as_ref(),
        Ok(&versions)
    );
    for n in [1, 2] {
        assert_eq!(
            (owners(&new, n), new.get(n).spec),
            (owners(&old, n), old.get(n).spec)
        );
    }
    let other = Version {
        target: target(3),
        ..versions[0].clone()
    };
    let rejection = new.rejected(RecordChange::new::<Version>(&other).into());
    assert!(
        matches!(rejection, Rejection::RecordConflict(_)),
        "{rejection}"
    );
}
