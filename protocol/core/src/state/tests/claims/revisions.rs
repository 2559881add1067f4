//! Saves of a folder that overlap with its other changes.

use std::num::NonZeroU64;

use super::{TestState, add_claim, at_level, cid, target, tenants::sized, trash::edit};
use crate::{
    claim::{ClaimCommand, Deployment, Owner},
    command::{Command, LEVEL_RETENTION, LEVEL_REVISIONS},
    edit::PinEdit,
    pin::Replication,
    placement::{MAX_SIZE_KEY, RULES_KEY},
    records::{RecordChange, folder::Retention, version::Version},
    site::History,
    state::query,
};

const KEY: &str = "/pictures";

fn history(state: &TestState) -> History {
    let folder = query::site(&state.model, KEY).unwrap();
    folder.unwrap_or_default().history
}

fn keep(count: u64) -> Retention {
    Retention {
        count: NonZeroU64::new(count),
        seconds: None,
    }
}

fn retain(count: u64) -> Command {
    Command::Claim(ClaimCommand::Retain(KEY.to_owned(), keep(count)))
}

fn copies(count: i32) -> Replication {
    Replication::try_from((count, count)).unwrap()
}

fn save(
    n: u8,
    follows: u64,
    count: u64,
    (factor, metadata): (i32, &[(&str, &str)]),
) -> [Command; 2] {
    let (mut spec, mut version) = (sized(n, 30), Deployment::new(KEY.to_owned(), target(n)));
    spec.replication = copies(factor);
    spec.metadata = metadata
        .iter()
        .map(|(key, value)| (key.to_string(), value.to_string()))
        .collect();
    let options = version.folder.get_or_insert_default();
    (options.follows, options.retention) = (Some(follows), Some(keep(count)));
    [
        add_claim(Owner::Deployment(KEY.to_owned()), spec),
        Command::Claim(ClaimCommand::Deploy(version)),
    ]
}

fn set_copies(n: u8) -> Command {
    let two = PinEdit {
        factors: (2, 2),
        ..PinEdit::default()
    };
    Command::Claim(edit(n, two))
}

fn apply_all(state: &mut TestState, commands: [Command; 2]) {
    commands.into_iter().for_each(|it| _ = state.apply_ok(it));
}

/// Returns commands that overtake a save in the ways that `choice` selects.
pub(super) fn commands(state: &TestState, n: u8, choice: u8) -> Vec<Command> {
    let (follows, is_set) = (history(state).revision(), |bit: u8| choice >> bit & 1 == 1);
    let mut commands = Vec::from_iter(is_set(0).then(|| retain(3)));
    commands.extend((choice == 0).then(|| set_copies(n)));
    if is_set(1) {
        commands.extend(save(n % 3 + 1, follows, 2, (2, &[("for", "all")])));
    }
    commands.extend(save(n, follows, 1, (1, &[("for", "one")])));
    commands
}

#[test]
fn request_changes_only_the_rules_that_it_names() {
    let within = Retention {
        seconds: NonZeroU64::new(3600),
        ..keep(0)
    };
    for (level, seconds) in [
        (LEVEL_RETENTION, within.seconds),
        (LEVEL_RETENTION - 1, None),
    ] {
        let state = &mut at_level(3, level);
        let with_count = |count| Retention {
            seconds,
            ..keep(count)
        };
        apply_all(state, save(1, 0, 0, (1, &[])));
        state.apply_ok(Command::Claim(ClaimCommand::Retain(KEY.to_owned(), within)));
        state.apply_ok(retain(5));
        assert_eq!(history(state).retention, with_count(5));
        apply_all(state, save(2, history(state).revision(), 1, (1, &[])));
        assert_eq!(history(state).retention, with_count(1));
        state.apply_ok(retain(0));
        assert_eq!(history(state).retention, Retention::default());
    }
}

#[test]
fn overtaken_save_only_adds_options() {
    let newer = [("a", "new"), (RULES_KEY, "zone=b")];
    let older = [("a", "old"), ("b", "old"), (RULES_KEY, "zone=a")];
    // The slow save has other content, or the same.
    for n in [3, 2] {
        let state = &mut at_level(3, LEVEL_REVISIONS);
        apply_all(state, save(1, 0, 0, (1, &[])));
        let follows = history(state).revision();
        apply_all(state, save(2, follows, 0, (3, &newer)));
        apply_all(state, save(n, follows, 0, (1, &older)));
        let owner = Owner::Version(KEY.to_owned(), n.into());
        let claim = query::claim(&state.model, &cid(n), &owner)
            .unwrap()
            .unwrap();
        let pin = query::pin_by_cid(&state.model, &cid(n)).unwrap().unwrap();
        assert_eq!(
            [claim.spec.replication, pin.spec.replication],
            [copies(3); 2]
        );
        let values = ["a", "b", RULES_KEY].map(|key| &*claim.spec.metadata[key]);
        assert_eq!(values, ["new", "old", newer[1].1]);
        apply_all(state, save(4, history(state).revision(), 0, (1, &[])));
        let pin = query::pin_by_cid(&state.model, &cid(4)).unwrap().unwrap();
        assert_eq!(pin.spec.replication, copies(1), "a current save decides");
    }
}

#[test]
fn overtaken_save_leaves_a_placement_that_peers_can_meet() {
    let (rule, limit) = ((RULES_KEY, "zone=a"), (MAX_SIZE_KEY, "30"));
    for (newer, older, expected) in [
        ((2, &[][..]), (3, &[][..]), (3, &[][..])),
        ((3, &[]), (1, &[rule]), (3, &[])),
        ((1, &[rule]), (3, &[]), (1, &[rule])),
        ((1, &[limit]), (1, &[]), (1, &[limit])),
    ] {
        let state = &mut at_level(3, LEVEL_REVISIONS);
        apply_all(state, save(1, 0, 0, newer));
        apply_all(state, save(2, 0, 0, older));
        let spec = query::pin_by_cid(&state.model, &cid(2))
            .unwrap()
            .unwrap()
            .spec;
        let metadata = Vec::from_iter(spec.metadata.iter().map(|(key, value)| (&**key, &**value)));
        assert_eq!(
            (spec.replication, &*metadata),
            (copies(expected.0), expected.1)
        );
    }
}

#[test]
fn overtaken_save_fails_at_a_newer_size_limit() {
    let state = &mut at_level(3, LEVEL_REVISIONS);
    apply_all(state, save(1, 0, 0, (1, &[(MAX_SIZE_KEY, "30")])));
    let [_, version] = save(2, 0, 0, (1, &[]));
    state.apply_ok(add_claim(Owner::Deployment(KEY.to_owned()), sized(2, 31)));
    let refusal = state.rejected(version).to_string();
    assert!(refusal.contains("max-size of 30 bytes"), "{refusal}");
}

#[test]
fn save_keeps_the_copies_that_an_edit_has_set_meanwhile() {
    let state = &mut at_level(3, LEVEL_REVISIONS);
    apply_all(state, save(1, 0, 0, (1, &[])));
    let follows = history(state).revision();
    state.apply_ok(set_copies(1));
    apply_all(state, save(2, follows, 0, (1, &[])));
    let pin = query::pin_by_cid(&state.model, &cid(2)).unwrap().unwrap();
    let version = query::version(&state.model, KEY, 2).unwrap().unwrap();
    assert_eq!(
        (pin.spec.replication, version.is_incomplete),
        (copies(2), false)
    );
}

#[test]
fn restore_of_more_copies_leaves_the_other_options() {
    let (state, options) = (
        &mut at_level(3, LEVEL_REVISIONS),
        [("a", "b"), (MAX_SIZE_KEY, "30")],
    );
    apply_all(state, save(1, 0, 0, (1, &options)));
    let follows = history(state).revision();
    let mut saved = sized(1, 30);
    saved.replication = copies(2);
    state.apply_ok(add_claim(Owner::Backup, saved));
    let version = query::version(&state.model, KEY, 1).unwrap().unwrap();
    state.apply_ok(RecordChange::new::<Version>(&version).into());
    apply_all(state, save(2, follows, 0, (1, &[])));
    let spec = query::pin_by_cid(&state.model, &cid(2))
        .unwrap()
        .unwrap()
        .spec;
    assert_eq!(spec.replication, copies(2));
    assert!(
        options
            .iter()
            .all(|(key, value)| spec.metadata[*key] == *value)
    );
}

#[test]
fn save_stays_complete_and_keeps_a_retention_that_was_set_meanwhile() {
    let state = &mut at_level(3, LEVEL_REVISIONS);
    apply_all(state, save(1, 0, 1, (1, &[])));
    for (n, set_before, set_during, expected) in [(2, 0, 1, 5), (3, 1, 1, 5), (4, 1, 0, 1)] {
        (0..set_before).for_each(|_| _ = state.apply_ok(retain(5)));
        let follows = history(state).revision();
        (0..set_during).for_each(|_| _ = state.apply_ok(retain(5)));
        apply_all(state, save(n, follows, 1, (1, &[])));
        assert_eq!(history(state).retention, keep(expected), "version {n}");
        let version = query::version(&state.model, KEY, n.into()).unwrap();
        assert!(!version.unwrap().is_incomplete, "version {n}");
    }
}

#[test]
fn new_retention_hides_no_save() {
    let state = &mut at_level(3, LEVEL_REVISIONS);
    apply_all(state, save(1, 0, 0, (1, &[])));
    let follows = history(state).revision();
    apply_all(state, save(2, follows, 0, (1, &[])));
    state.apply_ok(retain(5));
    apply_all(state, save(3, follows, 1, (1, &[])));
    let version = query::version(&state.model, KEY, 3).unwrap();
    assert!(version.unwrap().is_incomplete);
}
