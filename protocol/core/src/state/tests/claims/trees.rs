//! Roots and versions of mutable files.

use proptest::prelude::*;

use super::{
    TestState, at_level, cid, owners, peers, target,
    tenants::{set, sized},
    transfer::import,
};
use crate::{
    claim::{ClaimCommand, Owner},
    command::{Command, LEVEL_FILES, Outcome},
    id::Cid,
    pin::PinSpec,
    state::{query, trash::Scan},
    time::Timestamp,
    tree::{KEPT_VERSIONS, NEXT_ROOT, NewRoot, TREE_NAME, TreeCommand, VERSION_INTERVAL_MS},
};

const KEY: &str = "a/ipfs-files";

fn start() -> TestState {
    let mut state = at_level(3, LEVEL_FILES);
    state.apply_ok(set("a", |_| ()));
    state
}

fn of_tree(command: TreeCommand) -> Command {
    Command::Claim(ClaimCommand::Tree(KEY.to_owned(), command))
}

fn root(state: &TestState) -> Option<Cid> {
    query::tree_root(&state.model, KEY).unwrap()
}

/// Prepares a root of 30 bytes that adds 4 to the present one.
fn prepare(state: &TestState, n: u8) -> Command {
    let name = TREE_NAME.to_owned();
    of_tree(TreeCommand::Prepare {
        spec: PinSpec {
            name,
            ..sized(n, 30)
        }
        .into(),
        allocations: peers(&[1, 2, 3]),
        base: root(state).map(|base| (base, 4)),
    })
}

fn set_root(state: &TestState, n: u8, if_root: Option<Cid>, starts_version: bool) -> Command {
    let new = NewRoot {
        root: cid(n),
        if_root,
        by: "app".to_owned(),
        starts_version,
        linked: Vec::new(),
        released: Vec::new(),
        now: Timestamp(state.clock + 1000),
    };
    of_tree(TreeCommand::SetRoot(new.into()))
}

fn release(state: &TestState) -> Command {
    let roots = query::passing_roots(&state.model, KEY).unwrap().into_iter();
    of_tree(TreeCommand::Release(
        roots.map(|(n, claim)| (claim.spec.cid, n)).collect(),
    ))
}

fn edit(state: &mut TestState, n: u8) {
    state.apply_ok(prepare(state, n));
    let commit = set_root(state, n, root(state), false);
    state.apply_ok(Command::Removal(Default::default(), commit.into()));
}

fn versions(state: &TestState) -> Vec<String> {
    let versions = query::oldest_versions(&state.model, KEY, 100).unwrap();
    versions.into_iter().map(|version| version.target).collect()
}

fn bytes(state: &TestState) -> u64 {
    query::tenant_usage(&state.model, "a").unwrap().bytes
}

pub(super) fn any_commands(state: &TestState) -> impl Strategy<Value = Vec<Command>> + use<> {
    let mut choices = vec![vec![release(state)]];
    for n in 1..5 {
        choices.push(vec![
            prepare(state, n),
            set_root(state, n, root(state), n == 1),
        ]);
        choices.push(vec![match n {
            1 => prepare(state, n),
            2 => set_root(state, 1, root(state), false),
            3 => of_tree(TreeCommand::Measure {
                root: root(state).unwrap_or(cid(2)),
                base: cid(1),
                added: 1,
            }),
            _ => Command::Claim(ClaimCommand::RemoveSite {
                host: KEY.to_owned(),
                unpin: true,
            }),
        }]);
    }
    proptest::sample::select(choices)
}

#[test]
fn edits_of_one_hour_are_one_version() {
    let mut state = start();
    (1..=3).for_each(|n| edit(&mut state, n));
    assert_eq!(versions(&state), [target(3)]);
    state.clock += VERSION_INTERVAL_MS;
    (4..=5).for_each(|n| edit(&mut state, n));
    assert_eq!(versions(&state), [target(3), target(5)]);
    assert!(matches!(owners(&state, 4)[..], [Owner::Files(..)]));

    state.apply_ok(release(&state));
    assert!([1, 2, 4].iter().all(|n| owners(&state, *n).is_empty()));
    assert!(Scan::all().page(&state.model, 10).unwrap().is_empty());
    assert!(
        state
            .log
            .iter()
            .all(|(_, result)| result.events.iter().all(|e| e.cid.is_none()))
    );
}

#[test]
fn busy_tree_ends_its_oldest_versions() {
    let mut state = start();
    for n in 1..=KEPT_VERSIONS as u8 + 2 {
        state.clock += VERSION_INTERVAL_MS;
        edit(&mut state, n);
    }
    assert_eq!(versions(&state).len() as u64, KEPT_VERSIONS);
    assert_eq!(versions(&state)[0], target(3));
}

#[test]
fn root_needs_its_preparation_and_its_predecessor() {
    let mut state = start();
    edit(&mut state, 1);
    state.apply_ok(prepare(&state, 2));
    state.apply_ok(prepare(&state, 3));
    assert_eq!(owners(&state, 2), []);
    assert_eq!(owners(&state, 3), [Owner::Files(KEY.to_owned(), NEXT_ROOT)]);
    for (n, if_root) in [(2, Some(cid(1))), (3, None), (3, Some(cid(2)))] {
        let outcome = state.run(set_root(&state, n, if_root, false));
        assert!(matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
    }
    assert_eq!(root(&state), Some(cid(1)));
}

#[test]
fn tenant_pays_for_the_root_and_what_its_versions_add() {
    let mut state = start();
    edit(&mut state, 1);
    state.clock += VERSION_INTERVAL_MS;
    (2..=4).for_each(|n| edit(&mut state, n));
    state.apply_ok(release(&state));
    assert_eq!(bytes(&state), 30 + 3 * 4);
    let (root, base) = (cid(4), cid(1));
    state.apply_ok(of_tree(TreeCommand::Measure {
        root,
        base,
        added: 5,
    }));
    assert_eq!(bytes(&state), 30 + 5);
}

#[test]
fn restored_root_stays_private_before_its_version_returns() {
    let mut state = start();
    edit(&mut state, 1);
    let restored = import(&state);
    assert!(matches!(owners(&restored, 1)[..], [Owner::Tenant(..)]));
    let pin = query::pin_by_cid(&restored.model, &cid(1)).unwrap();
    assert!(pin.unwrap().is_only_in_trees());
}
