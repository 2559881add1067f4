//! Unpins of one among several names.

use super::{
    at_level, cid, deploy, owners, spec,
    tenants::{release, request, set, sized},
};
use crate::{
    claim::{ClaimCommand, Owner},
    command::{Command, LEVEL_VERSIONS},
    edit::PinEdit,
    other_names::{UnpinScope, name_entry},
    pin::PinSpec,
    state::{
        query::{self, UnpinPlan},
        tests::unpin,
    },
    trash::Remover,
};

fn named(mut spec: PinSpec, name: &str, others: &[&str]) -> PinSpec {
    name.clone_into(&mut spec.name);
    spec.metadata
        .extend(others.iter().map(|other| name_entry(other)));
    spec
}

fn by_name(name: &str, unpin: Command) -> Command {
    let remover = Remover {
        name: name.to_owned(),
        ..Remover::default()
    };
    Command::Removal(remover, unpin.into())
}

/// Gives a pin of the operator or of the tenant `a` two names, and unpins one or another name.
pub(super) fn commands(n: u8, name: u8, is_of_tenant: bool) -> Vec<Command> {
    let name = name.to_string();
    if is_of_tenant {
        let pin = request("a", named(sized(n, 5), "0", &["1"]), None, None);
        return vec![
            pin,
            by_name(&name, release("a", n)),
            by_name("1", release("a", n)),
        ];
    }
    let (key, value) = name_entry("1");
    let edit = PinEdit {
        name: Some("0".to_owned()),
        metadata: [(key, Some(value))].into(),
        ..PinEdit::default()
    };
    vec![
        Command::Claim(super::trash::edit(n, edit)),
        by_name(&name, unpin(n)),
        by_name("1", unpin(n)),
    ]
}

#[test]
fn pin_ends_with_its_last_name() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    state.pin(named(spec(1, 1, 1), "c", &["a", "b"]), &[1]);
    let refusal = state.rejected(by_name("d", unpin(1))).to_string();
    assert!(refusal.contains(r#"it is not named "d""#), "{refusal}");
    let scope = UnpinScope {
        name: "c".to_owned(),
        ..UnpinScope::default()
    };
    let UnpinPlan::Kept(keeper) = query::plan_unpin(&state.model, &cid(1), &scope).unwrap() else {
        panic!("the plan ends the pin");
    };
    assert_eq!(keeper.role, r#"a pin of the operator under "b", "a""#);
    for (name, left) in [("c", Some("b")), ("a", Some("b")), ("b", None)] {
        state.apply_ok(by_name(name, unpin(1)));
        let pin = query::pin_by_cid(&state.model, &cid(1)).unwrap();
        assert_eq!(pin.map(|pin| pin.spec.name).as_deref(), left);
    }
}

#[test]
fn unpin_of_several_names_leaves_all_of_them_in_the_trash() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    state.pin(named(spec(1, 1, 1), "d", &["a", "b", "c"]), &[1]);
    for ([name, further], left) in [(["d", "c"], Some("b")), (["a", "b"], None)] {
        let remover = Remover {
            name: name.to_owned(),
            further_names: vec![further.to_owned()],
            ..Remover::default()
        };
        state.apply_ok(Command::Removal(remover, unpin(1).into()));
        let pin = query::pin_by_cid(&state.model, &cid(1)).unwrap();
        assert_eq!(pin.map(|pin| pin.spec.name).as_deref(), left);
    }
    let row = super::trash::rows(&state, None).remove(0);
    assert_eq!(Vec::from_iter(row.claim.spec.names()), ["b", "a"]);
}

#[test]
fn unpin_of_a_name_spares_requests_with_other_names() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    state.apply_ok(set("a", |_| {}));
    state.apply_ok(request("a", named(sized(1, 5), "x", &[]), Some(7), None));
    for name in ["z", "y"] {
        state.apply_ok(request("a", named(sized(1, 5), name, &[]), None, None));
    }
    for (name, claims) in [("y", 2), ("z", 1), ("x", 0)] {
        state.apply_ok(by_name(name, release("a", 1)));
        assert_eq!(owners(&state, 1).len(), claims);
    }
}

#[test]
fn unpin_of_a_name_spares_versions() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    for n in [1, 2] {
        state.pin(named(spec(n, 1, 1), "example.org", &[]), &[1]);
        state.apply_ok(deploy("example.org", n));
    }
    state.apply_ok(by_name("example.org", unpin(1)));
    assert_eq!(
        owners(&state, 1),
        [Owner::Version("example.org".to_owned(), 1)]
    );
    // The removal of a site leaves its content under its host.
    state.pin(named(spec(1, 1, 1), "own", &[]), &[1]);
    let host = "example.org".to_owned();
    state.apply_ok(Command::Claim(ClaimCommand::RemoveSite {
        host,
        unpin: false,
    }));
    state.apply_ok(by_name("own", unpin(1)));
    assert_eq!(owners(&state, 1), [Owner::Operator]);
}

#[test]
fn index_finds_a_further_name() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    for (n, name, other) in [(1, "b", "a"), (2, "c", "ab"), (3, "a", "d")] {
        state.pin(named(spec(n, 1, 1), name, &[other]), &[1]);
    }
    let (index, order) = (query::PinIndex::Name("a"), query::PinOrder::OldestFirst);
    let (mut from, mut found) = (Some(order.first_position()), Vec::new());
    while let Some(position) = from {
        let page = query::pins_in_index(&state.model, index, position, order, 1).unwrap();
        found.extend(page.items.iter().map(|pin| pin.spec.cid));
        from = page.next;
    }
    assert_eq!(found, [cid(1), cid(3)]);
}

fn edit_of(only_name: Option<&str>, edit: PinEdit) -> Command {
    let only_name = only_name.map(str::to_owned);
    Command::Claim(super::trash::edit(1, PinEdit { only_name, ..edit }))
}

#[test]
fn name_returns_after_a_concurrent_write_has_kept_its_claim() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    state.pin(named(spec(1, 1, 1), "a", &[]), &[1]);
    let scope = UnpinScope {
        name: "a".to_owned(),
        ..UnpinScope::default()
    };
    let plan = |model| query::NamePlan::new(model, None, &cid(1), &scope).unwrap();
    let earlier = state.model.clone();
    assert_eq!(plan(&earlier).into_removed(&query::NamePlan::default()), []);
    state.pin(named(spec(1, 1, 1), "b", &["a"]), &[1]);
    state.apply_ok(by_name("a", unpin(1)));
    let later = state.model.clone();
    let restored_name = plan(&earlier).into_removed(&plan(&later)).pop();
    state.apply_ok(edit_of(
        None,
        PinEdit {
            restored_name,
            ..PinEdit::default()
        },
    ));
    let pin = query::pin_by_cid(&state.model, &cid(1)).unwrap().unwrap();
    assert_eq!(Vec::from_iter(pin.spec.names()), ["a", "b"]);
}

#[test]
fn rename_replaces_exactly_one_name() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    state.pin(named(spec(1, 1, 1), "c", &["a", "b"]), &[1]);
    let rename = |old, new: &str| {
        let name = Some(new.to_owned());
        edit_of(
            old,
            PinEdit {
                name,
                ..PinEdit::default()
            },
        )
    };
    for (old, new, names) in [
        (Some("a"), "x", &["x", "c", "b"][..]),
        (None, "b", &["b", "c"]),
        (Some("b"), "y", &["y", "c"]),
    ] {
        state.apply_ok(rename(old, new));
        let pin = query::pin_by_cid(&state.model, &cid(1)).unwrap().unwrap();
        assert_eq!(Vec::from_iter(pin.spec.names()), names);
    }
    state.rejected(rename(Some("b"), "z"));
    state.rejected(rename(Some("c"), &"z".repeat(256)));
}

#[test]
fn edit_through_a_name_weakens_no_list_that_has_just_arrived() {
    let mut state = at_level(3, LEVEL_VERSIONS);
    state.pin(named(spec(1, 2, 2), "a", &[]), &[1, 2]);
    state.apply_ok(super::trash::sync("list", named(spec(1, 2, 2), "b", &[])));
    let lower = PinEdit {
        factors: (1, 1),
        ..PinEdit::default()
    };
    let refusal = state
        .rejected(edit_of(Some("a"), lower.clone()))
        .to_string();
    assert!(refusal.contains("would get fewer copies"), "{refusal}");
    state.apply_ok(edit_of(None, lower));
}
