//! Tests of the trash, of edits, and of the claims of lists.

use proptest::{option, prelude::*};

use super::{
    RULE, TestState, add_request, at_level, cid, deploy, first_members, named, owners, peers, spec,
    tenants::{act, release, request, set, sized},
};
use crate::{
    claim::{ClaimCommand, Owner},
    command::{
        Command, IfRev, LEVEL_GROWTH, LEVEL_SALVAGE, LEVEL_TRASH, LEVEL_VERSIONS, Rejection,
    },
    edit::PinEdit,
    list::ListId,
    pin::{PinSpec, Replication},
    placement::RULES_KEY,
    state::{
        query,
        tests::unpin,
        trash::{self, Scan},
    },
    tenant::TenantAction,
    time::Timestamp,
    trash::{Disposal, Removal, Remover, TrashRow},
};

pub(super) fn rows(state: &TestState, tenant: Option<&str>) -> Vec<TrashRow> {
    Scan::oldest_first(tenant).page(&state.model, 1000).unwrap()
}

fn list(name: &str) -> ListId {
    ListId {
        name: name.to_owned(),
        file: None,
    }
}

fn listed(name: &str, mut spec: PinSpec) -> PinSpec {
    list(name).write_to(&mut spec.metadata);
    spec
}

pub(super) fn sync(name: &str, spec: PinSpec) -> Command {
    let peers = first_members(&spec);
    Command::Claim(ClaimCommand::Sync(
        listed(name, spec).into(),
        peers,
        IfRev::Any,
    ))
}

pub(super) fn edit(n: u8, edit: PinEdit) -> ClaimCommand {
    ClaimCommand::Edit(cid(n), edit.into(), peers(&[1, 2]), IfRev::Any)
}

fn by_ann(at: u64, command: Command) -> Command {
    Command::Removal(
        Remover {
            by: "ann".to_owned(),
            at: Timestamp(at),
            ..Remover::default()
        },
        command.into(),
    )
}

pub(super) fn with_id(id: u64, command: Command) -> Command {
    let remover = Remover {
        id: Some(id.into()),
        ..Remover::default()
    };
    Command::Removal(remover, command.into())
}

/// Draws a command of [`LEVEL_TRASH`] or later.
pub(super) fn any_command(state: &TestState) -> impl Strategy<Value = Command> + use<> {
    let (all, now) = (Scan::all().page(&state.model, 3).unwrap(), state.clock);
    (0..10, 1..=3_u8, "[xy]", option::of(Just("a"))).prop_map(move |(kind, n, name, tenant)| {
        let send = |command| match tenant {
            Some(tenant) => act(tenant, TenantAction::Claim(command)),
            None => Command::Claim(command),
        };
        match kind {
            0..=1 => sync(&name, spec(n, 1, 2)),
            2 => request("a", listed(&name, sized(n, 30)), None, None),
            3..=4 => by_ann(now, send(ClaimCommand::Prune(cid(n), list(&name)))),
            5 => send(edit(
                n,
                PinEdit {
                    name: Some(name),
                    ..PinEdit::default()
                },
            )),
            6 => send(edit(
                n,
                PinEdit {
                    factors: (0, n.into()),
                    all_owners: name == "x",
                    ..PinEdit::default()
                },
            )),
            7 => by_ann(now, unpin(n)),
            8 => Command::Claim(ClaimCommand::Salvage(named(n, &name).into())),
            _ => {
                let why =
                    [Disposal::Restored, Disposal::Emptied, Disposal::Expired][usize::from(n - 1)];
                Command::Claim(ClaimCommand::Dispose(
                    tenant.map(str::to_owned),
                    all.iter().map(|row| row.id).collect(),
                    why,
                ))
            }
        }
    })
}

#[test]
fn unpin_leaves_row_from_its_level_on() {
    let mut state = at_level(3, LEVEL_GROWTH);
    for n in 1..=3 {
        state.pin(named(n, "photo"), &[2]);
    }
    state.apply_ok(unpin(1));
    state.apply_ok(Command::RaiseFeatureLevel { level: LEVEL_TRASH });
    state.apply_ok(by_ann(7, unpin(2)));
    state.apply_ok(Command::Claim(ClaimCommand::EndAll(cid(3))));
    let [row] = &rows(&state, None)[..] else {
        panic!()
    };
    assert_eq!(
        (&row.claim.spec, row.holders[0].0, row.reason),
        (&named(2, "photo"), 2, Removal::Unpin)
    );
    assert_eq!((&*row.remover.by, row.remover.at), ("ann", Timestamp(7)));
}

#[test]
fn tenant_pushes_out_only_its_oldest_rows() {
    let mut state = at_level(3, LEVEL_TRASH);
    state.apply_ok(set("a", |settings| settings.max_size = Some(100)));
    state.pin(spec(9, 1, 1), &[1]);
    state.apply_ok(unpin(9));
    for n in [1, 2, 3, 3] {
        state.apply_ok(request("a", sized(n, 40), None, None));
        state.apply_ok(release("a", n));
    }
    let cids = |state: &TestState, tenant| {
        Vec::from_iter(rows(state, tenant).iter().map(|row| row.claim.spec.cid))
    };
    assert_eq!(cids(&state, Some("a")), [2, 3, 3].map(cid));
    assert_eq!(trash::size(&state.model, Some("a")).unwrap().bytes, 80);
    state.apply_ok(request("a", sized(4, 100), None, None));
    state.apply_ok(act("a", TenantAction::Remove { purge: true }));
    assert_eq!(cids(&state, None), [9, 2, 3, 3, 4].map(cid));
    assert_eq!(trash::owners(&state.model).unwrap(), [None]);
}

#[test]
fn prune_ends_only_claim_of_its_list() {
    let mut state = at_level(3, LEVEL_TRASH);
    state.apply_ok(set("a", |_| {}));
    state.pin(spec(1, 1, 1), &[1]);
    for name in ["x", "y"] {
        state.apply_ok(sync(name, spec(1, 1, 1)));
        state.apply_ok(request("a", listed(name, sized(2, 5)), None, None));
    }
    state.apply_ok(Command::Claim(ClaimCommand::Prune(cid(1), list("x"))));
    state.apply_ok(act(
        "a",
        TenantAction::Claim(ClaimCommand::Prune(cid(2), list("y"))),
    ));
    assert_eq!(owners(&state, 1), [Owner::Operator, list("y").owner()]);
    assert_eq!(owners(&state, 2).len(), 1);
}

#[test]
fn cancelled_update_returns_old_content() {
    let mut state = at_level(3, LEVEL_TRASH);
    state.apply_ok(set("a", |_| {}));
    state.pin(named(1, "old"), &[1]);
    state.apply_ok(Command::Claim(ClaimCommand::Update {
        from: cid(1),
        spec: spec(2, 1, 1).into(),
        allocations: peers(&[1]),
        if_rev: IfRev::Any,
    }));
    state.apply_ok(unpin(2));
    assert_eq!(state.get(1).operator_spec(), Some(&named(1, "old")));
    state.apply_ok(request("a", named(3, "old"), None, None));
    state.apply_ok(request("a", spec(4, 1, 1), None, Some(3)));
    state.apply_ok(release("a", 4));
    let claim = query::tenant_claim(&state.model, "a", &cid(3))
        .unwrap()
        .unwrap();
    assert!(matches!(claim.owner, Owner::Tenant(..)) && claim.spec.name == "old");
}

#[test]
fn unpin_cancels_own_update_to_shared_content() {
    let mut state = at_level(3, LEVEL_SALVAGE);
    state.apply_ok(set("a", |_| {}));
    state.pin(named(1, "old"), &[1]);
    state.apply_ok(Command::Claim(ClaimCommand::Update {
        from: cid(1),
        spec: spec(2, 1, 1).into(),
        allocations: peers(&[1]),
        if_rev: IfRev::Any,
    }));
    state.apply_ok(request("a", spec(3, 1, 1), None, None));
    state.apply_ok(request("a", spec(2, 1, 1), None, Some(3)));
    state.apply_ok(unpin(2));
    assert_eq!(state.get(1).operator_spec(), Some(&named(1, "old")));
    assert_eq!(owners(&state, 3), [Owner::TenantUpdate("a".into(), cid(2))]);
}

#[test]
fn claim_gets_all_peers_when_rules_end() {
    let mut state = at_level(3, LEVEL_TRASH);
    let mut ruled = spec(1, 1, 1);
    ruled.metadata.insert(RULES_KEY.to_owned(), RULE.to_owned());
    state.pin(ruled, &[1]);
    state.apply_ok(set("a", |_| {}));
    state.apply_ok(request("a", spec(1, -1, -1), None, None));
    assert_eq!(state.get(1).allocations, peers(&[1]));
    state.apply_ok(unpin(1));
    assert_eq!(state.get(1).spec.replication, Replication::Everywhere);
}

#[test]
fn edit_lowers_live_site_and_keeps_name() {
    let mut state = at_level(3, LEVEL_TRASH);
    state.pin(
        PinSpec {
            name: "build".to_owned(),
            ..spec(1, 3, 3)
        },
        &[1, 2, 3],
    );
    state.apply_ok(deploy("a.org", 1));
    for (all_owners, copies) in [(false, 3), (true, 1)] {
        state.apply_ok(Command::Claim(edit(
            1,
            PinEdit {
                factors: (1, 1),
                all_owners,
                ..PinEdit::default()
            },
        )));
        assert_eq!(
            (state.get(1).target_copies, &*state.get(1).spec.name),
            (copies, "build")
        );
    }
}

#[test]
fn wrong_log_time_expires_no_further_claim() {
    let mut state = at_level(3, LEVEL_TRASH);
    let now = state.clock;
    let until = |ms: u64| PinSpec {
        expire_at: Some(Timestamp(now + ms)),
        ..spec(1, 1, 1)
    };
    state.pin(until(90_000), &[1]);
    state.apply_ok(add_request(1, until(10_000), None));
    state.clock += 1_000_000;
    let pin = state.get(1);
    state.apply_ok(by_ann(
        now + 20_000,
        Command::RemoveExpired {
            seq: pin.seq,
            if_rev: pin.rev,
        },
    ));
    assert_eq!(owners(&state, 1), [Owner::Operator]);
}

#[test]
fn full_trash_keeps_interrupted_write() {
    use crate::{
        command::{CommandBatch, SessionCommand},
        id::LogIndex,
        state::{StateTx, Table, apply, rows::ROW_FORMAT},
        trash::{ROWS_MAX, TrashSize},
    };
    let mut state = at_level(3, LEVEL_SALVAGE);
    state.pin(spec(1, 1, 1), &[1]);
    state.pin(spec(3, 1, 1), &[1]);
    state.apply_ok(unpin(1));
    state.apply_ok(Command::Claim(ClaimCommand::Salvage(spec(2, 1, 1).into())));
    let size = ROW_FORMAT.encode(&TrashSize {
        rows: ROWS_MAX + 5,
        bytes: 0,
    });
    state.model.put(Table::Trash, b"s\xff\0", &size).unwrap();
    let commands = vec![SessionCommand {
        session: state.session(),
        command: unpin(3),
    }];
    apply(
        &mut state.model,
        LogIndex(1000),
        &CommandBatch {
            time: Timestamp(state.clock),
            commands,
        },
    )
    .unwrap();
    assert_eq!(
        Vec::from_iter(rows(&state, None).iter().map(|row| row.claim.spec.cid)),
        [cid(2), cid(3)]
    );
}

#[test]
fn unpin_can_keep_the_versions_of_a_site() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    for n in [1, 2] {
        state.pin(spec(n, 1, 1), &[1]);
        state.apply_ok(deploy("example.org", n));
    }
    let remover = Remover {
        keeps_versions: true,
        ..Remover::default()
    };
    let keeping = Command::Removal(remover, unpin(1).into());
    state.apply_ok(keeping.clone());
    assert!(matches!(state.rejected(keeping), Rejection::Claimed(_)));
    assert_eq!(
        owners(&state, 1),
        [Owner::Version("example.org".to_owned(), 1)]
    );
    state.apply_ok(unpin(1));
    assert_eq!(owners(&state, 1), []);
}

#[test]
fn repeated_unpin_of_a_tenant_ends_no_version() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    state.apply_ok(set("a", |_| {}));
    for n in [1, 2] {
        state.apply_ok(request("a", sized(n, 5), None, None));
        state.apply_ok(super::tenants::deploy("a", "a.org", n));
    }
    state.apply_ok(release("a", 1));
    let refusal = state.rejected(release("a", 1)).to_string();
    assert!(
        refusal.contains("version 1 of a.org, and its pin is in the trash"),
        "{refusal}"
    );
    let rows = Scan::of_cid(Some("a"), &cid(1))
        .page(&state.model, 9)
        .unwrap();
    let ids = Vec::from_iter(rows.iter().map(|row| row.id));
    state.apply_ok(Command::Claim(ClaimCommand::Dispose(
        Some("a".to_owned()),
        ids,
        Disposal::Emptied,
    )));
    state.apply_ok(release("a", 1));
    assert_eq!(owners(&state, 1), []);
}

#[test]
fn entry_tells_restored_pins_from_new_ones() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    state.pin(spec(1, 1, 1), &[1]);
    let pin = state.get(1);
    state.apply_ok(unpin(1));
    assert!(state.log.iter().all(|(_, entry)| entry.restored.is_empty()));
    state.apply_ok(Command::RestorePin {
        spec: pin.spec,
        allocations: pin.allocations,
        if_rev: IfRev::Any,
        submitted_at: pin.submitted_at,
        requests: Vec::new(),
    });
    assert_eq!(state.log.last().unwrap().1.restored, [state.get(1).seq]);
    state.apply_ok(set("a", |_| {}));
    let pin = request("a", sized(2, 5), None, None);
    for command in [pin.clone(), release("a", 2), pin] {
        state.apply_ok(command);
    }
    let rows = Scan::of_cid(Some("a"), &cid(2)).page(&state.model, 9);
    let ids = Vec::from_iter(rows.unwrap().iter().map(|row| row.id));
    let dispose = ClaimCommand::Dispose(Some("a".to_owned()), ids, Disposal::Restored);
    state.apply_ok(Command::Claim(dispose));
    assert_eq!(state.log.last().unwrap().1.restored, [state.get(2).seq]);
}
