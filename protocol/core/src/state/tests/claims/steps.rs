//! Random commands of all owners on a few CIDs.

use std::ops::RangeInclusive;

use proptest::{collection::vec, option, prelude::*, sample::select};

use super::{
    super::{cid, name_key, name_record, peer, pin_command, spec, unpin},
    RULE, add_claim, add_request,
    model::ALL_PERMITTED,
    restore_pin, target,
};
use crate::{
    claim::{ClaimCommand, Deployment, Owner, TEMPORARY_CLAIM_MS},
    command::{Command, IfRev},
    id::Rev,
    name::NameChange,
    pin::{PinMode, PinSpec, PinType, Replication},
    placement::{MAX_SIZE_KEY, RULES_KEY},
    request::{PinRequestId, PinRequestKey},
    time::Timestamp,
};

pub(super) const DATA: RangeInclusive<u8> = 1..=3;
const ROOTS: RangeInclusive<u8> = 4..=5;
const SHARDS: RangeInclusive<u8> = 6..=7;
pub(super) const CIDS: RangeInclusive<u8> = 1..=7;
const LIST: u8 = 8;
pub(super) const HOSTS: [&str; 2] = ["a.org", "b.org"];
pub(super) const NAMES: RangeInclusive<u8> = 1..=2;
pub(super) const UPLOADS: RangeInclusive<u64> = 1..=2;
const REQUESTS: RangeInclusive<u64> = 1..=6;

#[derive(Debug, Clone)]
pub(super) enum Step {
    /// Command without the decisions of the leader. Its expiries count from the present.
    Run(Box<Command>),
    /// Waits for some milliseconds, and removes what has expired.
    Expire(u64),
    /// Releases the surplus copies of a pin.
    Repair(u8),
    /// A member reports all its removals.
    Report(u8),
    /// Removes the last member, or adds it again.
    ToggleMember,
    Repeat,
}

impl From<Command> for Step {
    fn from(command: Command) -> Self {
        Self::Run(Box::new(command))
    }
}

/// Returns options with only factors, a mode and the type of the CID.
fn plain(cids: RangeInclusive<u8>) -> impl Strategy<Value = PinSpec> {
    let factors = select(vec![(-1, -1), (1, 1), (1, 3), (2, 2), (2, 4), (3, 3)]);
    (cids, factors, 0..4).prop_map(|(n, (min, max), mode)| {
        let mut spec = spec(n, min, max);
        if ROOTS.contains(&n) {
            (spec.pin_type, spec.related_cid) = (PinType::Meta, Some(cid(LIST)));
        } else if SHARDS.contains(&n) {
            spec.pin_type = PinType::Shard;
        } else if mode == 0 {
            spec.mode = PinMode::Direct;
        }
        spec
    })
}

fn expiring(cids: RangeInclusive<u8>) -> impl Strategy<Value = PinSpec> {
    let expiry = option::weighted(0.3, (1..30_000u64).prop_map(Timestamp));
    (plain(cids), expiry).prop_map(|(spec, expire_at)| PinSpec { expire_at, ..spec })
}

fn with_placement() -> impl Strategy<Value = PinSpec> {
    (expiring(DATA), 0..4, 0..4).prop_map(|(mut spec, rules, limit)| {
        if rules == 0 {
            spec.metadata.insert(RULES_KEY.into(), RULE.into());
            if spec.replication == Replication::Everywhere {
                spec.replication = ALL_PERMITTED.try_into().unwrap();
            }
        }
        if limit == 0 {
            spec.metadata.insert(MAX_SIZE_KEY.into(), "1000".into());
        }
        spec
    })
}

fn any_host() -> impl Strategy<Value = String> {
    select(&HOSTS[..]).prop_map(str::to_owned)
}

fn any_target() -> impl Strategy<Value = String> {
    prop_oneof![
        6 => DATA.prop_map(target),
        1 => DATA.prop_map(|n| target(n) + "/docs"),
        2 => ROOTS.prop_map(target),
        1 => Just("/ipns/example.org".to_owned()),
    ]
}

fn of_operator() -> impl Strategy<Value = Command> {
    let update = |(from, spec)| ClaimCommand::Update {
        from: cid(from),
        spec: Box::new(spec),
        allocations: Vec::new(),
        if_rev: IfRev::Any,
    };
    let finish = |to| ClaimCommand::FinishUpdate {
        to: cid(to),
        if_rev: Rev(0),
    };
    prop_oneof![
        6 => with_placement().prop_map(|spec| pin_command(spec, &[], IfRev::Any)),
        8 => CIDS.prop_map(unpin),
        3 => (1..=*ROOTS.end(), with_placement()).prop_map(update).prop_map(Command::Claim),
        2 => DATA.prop_map(finish).prop_map(Command::Claim),
        1 => CIDS.prop_map(|n| Command::Claim(ClaimCommand::EndAll(cid(n)))),
    ]
}

fn of_requests() -> impl Strategy<Value = Command> {
    let key = prop_oneof![
        REQUESTS.prop_map(|id| PinRequestKey::Id(PinRequestId(id))),
        DATA.prop_map(|n| PinRequestKey::Cid(cid(n))),
    ];
    prop_oneof![
        5 => (REQUESTS, plain(DATA), option::of(key)).prop_map(|(id, spec, key)| add_request(id, spec, key)),
        2 => REQUESTS.prop_map(|id| Command::RemoveRequest { id: PinRequestId(id) }),
        1 => DATA.prop_map(|n| Command::Claim(ClaimCommand::RemoveRequests(cid(n)))),
    ]
}

fn of_sites() -> impl Strategy<Value = Command> {
    let deployment = (any_host(), any_target(), option::of(0..4u64), any::<bool>());
    let deploy = deployment.prop_map(|(host, target, keep, needs_pin)| {
        ClaimCommand::Deploy(Deployment {
            keep,
            needs_pin,
            ..Deployment::new(host, target)
        })
    });
    let others = prop_oneof![
        5 => deploy,
        2 => (any_host(), 1..5u64).prop_map(|(host, version)| ClaimCommand::RollBack { host, version }),
        1 => (any_host(), any::<bool>()).prop_map(|(host, unpin)| ClaimCommand::RemoveSite { host, unpin }),
        1 => (any_host(), DATA).prop_map(|(host, n)| ClaimCommand::RefuseDeployment(host, cid(n))),
        1 => any_host().prop_map(|host| ClaimCommand::Abandon(Owner::Deployment(host))),
    ];
    prop_oneof![
        2 => (any_host(), with_placement()).prop_map(|(host, spec)| add_claim(Owner::Deployment(host), spec)),
        2 => (any_host(), option::weighted(0.9, any_target())).prop_map(|(host, target)| Command::SetSite { host, target }),
        4 => others.prop_map(Command::Claim),
    ]
}

fn of_names() -> impl Strategy<Value = Command> {
    (NAMES, 0..10, any_target(), 1..20_000u64).prop_map(|(n, kind, target, ttl_ms)| {
        let mut record = name_record(0, &target, 0);
        record.ttl_ms = ttl_ms;
        let change = match kind {
            0 => NameChange::Remove,
            1 => NameChange::Keep,
            2 | 3 => NameChange::SetKey(name_key(&format!("key{n}"))),
            _ => NameChange::SetRecord(record),
        };
        Command::ChangeName {
            id: peer(n),
            change,
        }
    })
}

fn of_shards() -> impl Strategy<Value = Command> {
    // `parts` is the number of lost shards here.
    let finish = (UPLOADS, expiring(ROOTS), 0..8u64).prop_map(|(upload, root, lot)| {
        ClaimCommand::FinishUpload {
            upload,
            root: Box::new(root),
            parts: u64::from(lot == 0),
            if_rev: None,
        }
    });
    // The leader replaces revision 1 with the current one. Revision 0 is outdated.
    let adoption = (
        ROOTS,
        vec(SHARDS.prop_map(cid), 1..3),
        option::of((0..2u64).prop_map(Rev)),
    );
    let adopt = adoption.prop_map(|(root, parts, complete_at)| ClaimCommand::AdoptParts {
        root: cid(root),
        list: cid(LIST),
        parts,
        complete_at,
    });
    let others = prop_oneof![
        4 => finish,
        4 => adopt,
        1 => UPLOADS.prop_map(ClaimCommand::RenewUpload),
        1 => UPLOADS.prop_map(|upload| ClaimCommand::Abandon(Owner::Upload(upload))),
    ];
    prop_oneof![
        3 => (UPLOADS, plain(SHARDS)).prop_map(|(upload, spec)| add_claim(Owner::Upload(upload), spec)),
        2 => expiring(*ROOTS.start()..=*SHARDS.end()).prop_map(|spec| pin_command(spec, &[], IfRev::Any)),
        4 => others.prop_map(Command::Claim),
    ]
}

fn of_backups() -> impl Strategy<Value = Command> {
    prop_oneof![
        (with_placement(), option::of(REQUESTS)).prop_map(|(spec, id)| restore_pin(spec, id)),
        plain(DATA).prop_map(|spec| add_claim(Owner::Backup, spec)),
        (REQUESTS, plain(DATA))
            .prop_map(|(id, spec)| add_claim(Owner::Request(PinRequestId(id)), spec)),
        (ROOTS, plain(SHARDS)).prop_map(|(root, spec)| add_claim(Owner::Root(cid(root)), spec)),
        (NAMES, plain(DATA)).prop_map(|(n, spec)| {
            let expire_at = Some(Timestamp(9000));
            add_claim(Owner::Name(peer(n)), PinSpec { expire_at, ..spec })
        }),
    ]
}

pub(super) fn any_step() -> impl Strategy<Value = Step> {
    let command = prop_oneof![
        5 => of_operator().boxed(),
        3 => of_requests().boxed(),
        4 => of_sites().boxed(),
        3 => of_names().boxed(),
        3 => of_shards().boxed(),
        2 => of_backups().boxed(),
    ];
    prop_oneof![
        40 => command.prop_map(Step::from),
        3 => select(vec![0, 0, 10_000, TEMPORARY_CLAIM_MS - 5000]).prop_map(Step::Expire),
        2 => CIDS.prop_map(Step::Repair),
        2 => (1..=3u8).prop_map(Step::Report),
        1 => Just(Step::ToggleMember),
        1 => Just(Step::Repeat),
    ]
}
