//! Examples for the options, texts and lists that the model does not know.

use super::{
    super::{TestState, cid, name_key, name_record, peer, peers, pin_command, spec, unpin},
    RULE, add_claim, add_request, at_level, claims_on, deploy, named, owners, publish, restore_pin,
    target,
};
use crate::{
    claim::{Claim, ClaimCommand, Deployment, Owner},
    command::{
        Command, CommandBatch, IfRev, LEVEL_CLAIMS, LEVEL_LINKS, Outcome, Rejection, SessionCommand,
    },
    id::LogIndex,
    limits::{ADOPTED_PARTS_MAX, CLAIMED_FACTORS_MAX, REQUESTS_PER_PIN_MAX, VERSIONS_PER_SITE_MAX},
    name::NameChange,
    pin::{PinMode, PinSpec, PinType},
    placement::RULES_KEY,
    request::{PinRequestId, PinRequestKey},
    state::{
        ROW_FORMAT, StateTx, Table, apply,
        query::{self, PinIndex, PinOrder, UnpinPlan},
    },
    time::Timestamp,
};

/// Returns a cluster in which the operator has pinned the CIDs 1 to `pins`.
fn with_pins(pins: u8) -> TestState {
    let mut cluster = at_level(3, LEVEL_CLAIMS);
    for n in 1..=pins {
        cluster.pin(spec(n, 1, 1), &[1]);
    }
    cluster
}

/// Returns the reason why an unpin fails. The plan for the unpin has to name the same.
fn refusal(cluster: &mut TestState, n: u8) -> String {
    let UnpinPlan::Refused(keeper) = query::unpin_plan(&cluster.model, &cid(n)).unwrap() else {
        panic!("an unpin of CID {n} ends a claim");
    };
    let rejection = cluster.rejected(unpin(n));
    assert_eq!(rejection, keeper.refusal());
    let start = format!("cannot unpin {}: it is ", cid(n));
    rejection
        .to_string()
        .strip_prefix(&start)
        .unwrap()
        .to_owned()
}

#[test]
fn refusals_name_the_site_or_the_name() {
    let mut cluster = with_pins(2);
    cluster.apply_ok(deploy("example.org", 1));
    publish(&mut cluster, 2);
    for n in [1, 2] {
        let plan = query::unpin_plan(&cluster.model, &cid(n)).unwrap();
        assert!(matches!(plan, UnpinPlan::Kept(_)), "{plan:?}");
        cluster.apply_ok(unpin(n));
        assert_eq!(cluster.log.last().unwrap().1.pins, [Some(cluster.get(n))]);
    }
    assert_eq!(
        refusal(&mut cluster, 1),
        r#"the live version of example.org; deploy another version or run "site rm example.org""#
    );
    assert_eq!(
        refusal(&mut cluster, 2),
        r#"the content of the name blog; publish other content or run "key rm --force blog""#
    );
    cluster.clock = 1_999_000;
    let change = NameChange::SetRecord(name_record(u64::MAX, &target(1), 0));
    cluster.apply_ok(Command::ChangeName {
        id: peer(1),
        change,
    });
    assert_eq!(
        refusal(&mut cluster, 2),
        "the former content of the name blog; wait until 1970-01-01T00:33:20Z"
    );
}

#[test]
fn refusals_name_the_upload_or_the_update() {
    let mut cluster = with_pins(1);
    let of_type = |n, pin_type| PinSpec {
        pin_type,
        ..spec(n, 1, 1)
    };
    cluster.clock = 3_599_000;
    cluster.apply_ok(add_claim(Owner::Upload(7), of_type(2, PinType::Shard)));
    cluster.apply_ok(add_claim(Owner::Deployment("a.org".into()), spec(3, 1, 1)));
    let expected = "a part of a running upload; stop the upload if it still runs, or wait until 1970-01-01T02:00:00Z";
    assert_eq!(refusal(&mut cluster, 2), expected);
    let expected = "the upload of a deployment to a.org; wait until 1970-01-01T02:00:01Z";
    assert_eq!(refusal(&mut cluster, 3), expected);
    let (root, new) = (cid(4), cid(5));
    cluster.apply_ok(Command::Claim(ClaimCommand::FinishUpload {
        upload: 7,
        root: Box::new(of_type(4, PinType::Meta)),
        parts: 1,
        if_rev: None,
    }));
    assert_eq!(
        refusal(&mut cluster, 2),
        format!(r#"a part of {root}; run "pin rm {root}""#)
    );
    cluster.apply_ok(Command::Claim(ClaimCommand::Update {
        from: cid(1),
        spec: Box::new(spec(5, 1, 1)),
        allocations: peers(&[1]),
        if_rev: IfRev::Absent,
    }));
    assert_eq!(
        query::pending_updates(&cluster.model, None, 9),
        Ok(vec![new])
    );
    assert_eq!(
        query::pending_updates(&cluster.model, Some(new), 9),
        Ok(vec![])
    );
    assert_eq!(
        refusal(&mut cluster, 1),
        format!("the predecessor of {new}; wait until that has its copies")
    );
}

#[test]
fn pin_has_the_name_of_the_operator_or_else_of_the_oldest_claim() {
    let mut cluster = with_pins(0);
    let remove = |id| Command::RemoveRequest {
        id: PinRequestId(id),
    };
    for (command, name) in [
        (
            add_claim(Owner::Deployment("a.org".into()), spec(1, 1, 1)),
            "",
        ),
        (add_request(9, named(1, "first"), None), "first"),
        (add_request(2, named(1, "second"), None), "first"),
        (deploy("a.org", 1), "first"),
        (remove(9), "second"),
        (pin_command(named(1, "mine"), &[1], IfRev::Any), "mine"),
        (unpin(1), "a.org"),
    ] {
        cluster.apply_ok(command);
        assert_eq!(cluster.get(1).spec.name, name);
    }
}

#[test]
fn claims_keep_the_type_of_a_pin() {
    let mut cluster = with_pins(1);
    let shard = PinSpec {
        pin_type: PinType::Shard,
        ..spec(1, 1, 1)
    };
    cluster.apply_ok(add_claim(Owner::Upload(1), shard.clone()));
    cluster.apply_ok(unpin(1));
    assert_eq!(cluster.get(1).spec.pin_type, PinType::Data);
    let rejection = cluster.rejected(pin_command(shard, &[1], IfRev::Any));
    assert!(
        matches!(rejection, Rejection::TypeMismatch { .. }),
        "{rejection}"
    );
}

#[test]
fn site_and_name_claim_the_whole_content_once_it_is_pinned() {
    let mut cluster = with_pins(0);
    for mode in [PinMode::Direct, PinMode::Recursive] {
        cluster.pin(
            PinSpec {
                mode,
                ..spec(1, 1, 1)
            },
            &[1],
        );
        cluster.apply_ok(deploy("a.org", 1));
        publish(&mut cluster, 1);
        let modes = claims_on(&cluster, 1)
            .into_iter()
            .map(|claim| claim.spec.mode);
        assert_eq!(Vec::from_iter(modes), [mode; 3]);
    }
}

#[test]
fn new_rules_determine_the_number_of_copies() {
    let mut cluster = with_pins(0);
    cluster.pin(spec(1, 1, 3), &[1, 2, 3]);
    cluster.apply_ok(add_request(1, spec(1, 1, 3), None));
    let mut ruled = spec(1, 1, 3);
    ruled.metadata.insert(RULES_KEY.into(), RULE.into());
    cluster.pin(ruled, &[2]);
    let pin = cluster.get(1);
    assert_eq!((pin.target_copies, pin.allocations), (1, peers(&[2, 1, 3])));
}

#[test]
fn later_rules_wait_for_the_end_of_a_claim_on_all_peers() {
    let mut cluster = with_pins(0);
    cluster.apply_ok(add_request(1, spec(1, -1, -1), None));
    let mut ruled = spec(1, 1, 1);
    ruled.metadata.insert(RULES_KEY.into(), RULE.into());
    cluster.pin(ruled.clone(), &[2]);
    assert_eq!(cluster.get(1).spec.replication.min(), -1);
    let id = PinRequestId(1);
    cluster.apply_ok(Command::RemoveRequest { id });
    let pin = cluster.get(1);
    assert_eq!((pin.spec, pin.allocations), (ruled, peers(&[1, 2, 3])));
}

#[test]
fn one_command_expires_few_sharded_pins() {
    let mut cluster = with_pins(0);
    for n in 1..=6 {
        let mut root = spec(n, 1, 1);
        (root.pin_type, root.expire_at) = (PinType::Meta, Some(Timestamp(cluster.clock)));
        cluster.pin(root, &[]);
    }
    let expired =
        |cluster: &TestState| query::expired(&cluster.model, Timestamp(cluster.clock), 10).unwrap();
    for left in [2, 0] {
        let pins = expired(&cluster);
        cluster.apply_ok(Command::RemoveExpiredPins { pins });
        assert_eq!(expired(&cluster).len(), left);
    }
}

#[test]
fn claim_that_raises_the_minimum_needs_enough_holders() {
    let mut cluster = with_pins(1);
    let request = |on: &[u8]| Command::AddRequest {
        id: PinRequestId(1),
        spec: spec(1, 2, 2),
        allocations: peers(on),
        if_rev: IfRev::Any,
        replaces: None,
    };
    assert_eq!(
        cluster.rejected(request(&[1])),
        Rejection::TooFewCopies { have: 1, min: 2 }
    );
    cluster.apply_ok(request(&[3]));
    cluster.apply_ok(Command::RemoveRequest {
        id: PinRequestId(1),
    });
    let pin = cluster.get(1);
    assert_eq!((pin.target_copies, pin.allocations), (1, peers(&[3, 1])));
}

#[test]
fn pages_contain_each_claim_once() {
    let mut cluster = with_pins(1);
    for id in [2, 1] {
        cluster.apply_ok(add_request(id, spec(1, 1, 1), None));
    }
    cluster.apply_ok(deploy("a.org", 1));
    let request = |id| Owner::Request(PinRequestId(id));
    let all = [
        Owner::Operator,
        Owner::Version("a.org".into(), 1),
        request(1),
        request(2),
    ];
    for limit in 1..=5 {
        let (mut found, mut after) = (Vec::new(), None);
        for _ in 0..=all.len().div_ceil(limit) {
            let page =
                query::claims_page(&cluster.model, &cid(1), after.as_deref(), limit).unwrap();
            assert_eq!(page.len(), limit.min(all.len() - found.len()));
            after = page.last().map(|last| last.position.clone());
            found.extend(page.into_iter().map(|described| described.claim.owner));
        }
        assert_eq!(found, all);
    }
    assert_eq!(owners(&cluster, 2), []);
}

#[test]
fn search_by_name_finds_each_version_once() {
    let mut cluster = with_pins(7);
    for n in [2, 5] {
        cluster.pin(named(n, "a.org"), &[1]);
    }
    for n in [6, 1, 5, 1, 3, 1] {
        cluster.apply_ok(deploy("a.org", n));
    }
    cluster.apply_ok(deploy("a.org.uk", 4));
    for limit in 1..=4 {
        for (order, expected) in [
            (PinOrder::OldestFirst, [1, 2, 3, 5, 6]),
            (PinOrder::NewestFirst, [6, 5, 3, 2, 1]),
        ] {
            let (mut found, mut next) = (Vec::new(), Some(order.first_position()));
            while let Some(from) = next {
                let index = PinIndex::Name("a.org");
                let page = query::pins_in_index(&cluster.model, index, from, order, limit).unwrap();
                assert!(page.items.len() <= limit);
                found.extend(page.items.iter().map(|pin| pin.spec.cid));
                next = page.next;
            }
            assert_eq!(found, expected.map(cid), "{order:?} {limit}");
        }
    }
}

#[test]
fn publication_fails_if_its_content_has_lost_the_pin() {
    let mut cluster = with_pins(2);
    let (id, change) = (peer(1), NameChange::SetKey(name_key("blog")));
    cluster.apply_ok(Command::ChangeName { id, change });
    let publication = |n| {
        let (name, record) = (peer(1), Box::new(name_record(1, &target(n), 0)));
        Command::Claim(ClaimCommand::Publish { name, record })
    };
    cluster.apply_ok(unpin(1));
    let outcome = cluster.run(publication(1));
    assert!(
        matches!(outcome, Outcome::Rejected(Rejection::RecordConflict(_))),
        "{outcome:?}"
    );
    cluster.apply_ok(publication(2));
    assert_eq!(owners(&cluster, 2), [Owner::Operator, Owner::Name(peer(1))]);
}

#[test]
fn name_without_a_key_claims_nothing() {
    let mut cluster = with_pins(1);
    let change = |change| Command::ChangeName {
        id: peer(1),
        change,
    };
    cluster.apply_ok(change(NameChange::Keep));
    cluster.apply_ok(change(NameChange::SetRecord(name_record(1, &target(1), 0))));
    assert_eq!(owners(&cluster, 1), [Owner::Operator]);
    cluster.apply_ok(change(NameChange::SetKey(name_key("blog"))));
    assert_eq!(owners(&cluster, 1), [Owner::Operator, Owner::Name(peer(1))]);
}

#[test]
fn limits_reject_further_claims() {
    let mut cluster = with_pins(0);
    let add = |claims| {
        Command::Claim(ClaimCommand::Add {
            claims,
            allocations: peers(&[1]),
            if_rev: IfRev::Any,
            retries: false,
        })
    };
    let claim = Claim::new;
    let factors = (1..)
        .zip(1..)
        .map(|(n, max)| claim(Owner::Upload(n), spec(1, 1, max)));
    cluster.apply_ok(add(factors.take(CLAIMED_FACTORS_MAX).collect()));
    let requests = (1..=REQUESTS_PER_PIN_MAX as u64)
        .map(|n| claim(Owner::Request(PinRequestId(n)), spec(2, 1, 1)));
    cluster.apply_ok(add(requests.collect()));
    let parts = vec![cid(1); ADOPTED_PARTS_MAX + 1];
    let adopt = ClaimCommand::AdoptParts {
        root: cid(3),
        list: cid(4),
        parts,
        complete_at: None,
    };
    let mixed = vec![
        claim(Owner::Backup, spec(3, 1, 1)),
        claim(Owner::Upload(0), spec(4, 1, 1)),
    ];
    for (command, text) in [
        (
            add_request(999, spec(1, 2, 2), None),
            "too many different replication factors",
        ),
        (
            add_request(999, spec(2, 1, 1), None),
            "too many requests for one CID",
        ),
        (Command::Claim(adopt), "too many parts"),
        (
            add_claim(Owner::Deployment("a".repeat(254)), spec(3, 1, 1)),
            "invalid host",
        ),
        (
            add_claim(Owner::Version("a.org".into(), 1), spec(3, 1, 1)),
            "cannot add a claim",
        ),
        (
            add_claim(Owner::Name(peer(1)), spec(3, 1, 1)),
            "cannot add a claim",
        ),
        (add(mixed), "the claims have different CIDs"),
    ] {
        let rejection = cluster.rejected(command).to_string();
        assert!(rejection.starts_with(text), "{rejection}");
    }
}

#[test]
fn full_history_accepts_only_deployments_that_shorten_it() {
    let mut cluster = with_pins(0);
    cluster.apply_ok(deploy("a.org", 1));
    let mut site = query::sites(&cluster.model).unwrap().remove(0);
    // Only the count is full, so the test omits the check of the invariants.
    site.history.count = VERSIONS_PER_SITE_MAX;
    cluster
        .model
        .put(Table::Site, b"a.org", &ROW_FORMAT.encode(&site))
        .unwrap();
    let commands = [
        None,
        Some(VERSIONS_PER_SITE_MAX + 1),
        Some(VERSIONS_PER_SITE_MAX),
    ]
    .map(|keep| {
        let deployment = Deployment {
            keep,
            ..Deployment::new("a.org".into(), target(2))
        };
        SessionCommand {
            session: cluster.session(),
            command: Command::Claim(ClaimCommand::Deploy(deployment)),
        }
    });
    let entry = CommandBatch {
        time: Timestamp(0),
        commands: commands.into(),
    };
    let outcomes = apply(&mut cluster.model, LogIndex(99), &entry)
        .unwrap()
        .outcomes;
    let text = "too many versions of a.org: the limit is 100000; deploy with --keep";
    let refused = Outcome::Rejected(Rejection::LimitExceeded(text.into()));
    assert_eq!(outcomes[..2], [refused.clone(), refused]);
    assert!(
        matches!(outcomes[2], Outcome::Applied { .. }),
        "{outcomes:?}"
    );
}

#[test]
fn replaced_requests_keep_the_rules_of_the_operator() {
    // Older peers drop the rules, and each peer must get the same state.
    for (level, has_rules) in [(LEVEL_CLAIMS, false), (LEVEL_LINKS, true)] {
        let (mut cluster, mut ruled) = (at_level(3, level), spec(1, 1, 3));
        ruled.metadata.insert(RULES_KEY.into(), RULE.into());
        cluster.apply_ok(restore_pin(ruled, Some(1)));
        let mut request = add_request(2, spec(1, -1, -1), None);
        if let Command::AddRequest { allocations, .. } = &mut request {
            *allocations = peers(&[1]);
        }
        cluster.apply_ok(request);
        let replaces = Some(PinRequestKey::Cid(cid(1)));
        cluster.apply_ok(add_request(3, spec(2, 1, 1), replaces));
        let [update] = &claims_on(&cluster, 1)[..] else {
            panic!("only the update keeps the content");
        };
        assert_eq!(update.spec.metadata.contains_key(RULES_KEY), has_rules);
    }
}
