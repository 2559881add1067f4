//! Retention of folders, and the cost of pins that share blocks.

use std::num::NonZeroU64;

use proptest::{collection::vec, prelude::*};

use super::{
    super::{pin_command, unpin},
    TestState, add_claim, at_level, cid, owners, peer, target,
    tenants::{act, release, request, set, sized},
    trash::{rows, with_id},
};
use crate::{
    claim::{ClaimCommand, Deployment, Owner},
    command::{Command, IfRev, LEVEL_FOLDERS, LEVEL_REVISIONS, LEVEL_VERSIONS, Rejection},
    records::{
        RecordChange,
        folder::{Branch, Retention, VersionOptions},
        share::Share,
        version::Version,
    },
    site::{History, Site},
    state::{query, trash},
    tenant::{Lease, Refusal, TenantAction},
    time::Timestamp,
    trash::Remover,
    tree::tree_key,
};

const KEY: &str = "a/photos";

fn with_quota(bytes: u64) -> TestState {
    let mut state = at_level(3, LEVEL_FOLDERS);
    state.apply_ok(set("a", |tenant| tenant.max_size = Some(bytes)));
    state
}

fn of_tenant(command: ClaimCommand) -> Command {
    act("a", TenantAction::Claim(command))
}

fn upload(n: u8, size: u64, (base, added): (u8, u64), key: Option<&str>) -> Command {
    let mut command = request("a", sized(n, size), None, None);
    if let Command::Tenant(_, TenantAction::Pin { pin, .. }) = &mut command {
        pin.share = Some(Share::new(cid(n), size, Some((cid(base), added))).into());
        pin.deploys_to = key.map(str::to_owned);
    }
    command
}

/// Adds a version of 30 bytes that shares 29 with the one before.
fn save(n: u8, is_incomplete: bool) -> Vec<Command> {
    let mut version = Deployment::new(KEY.to_owned(), target(n));
    version.folder = Some(
        VersionOptions {
            is_incomplete,
            ..VersionOptions::default()
        }
        .into(),
    );
    vec![
        upload(n, 30, (n - 1, 1), Some(KEY)),
        of_tenant(ClaimCommand::Deploy(version)),
    ]
}

fn save_after(n: u8, number: u64) -> Vec<Command> {
    let mut version = Deployment::new(KEY.to_owned(), target(n));
    version.folder.get_or_insert_default().follows = Some(number);
    vec![
        upload(n, 30, (n - 1, 1), Some(KEY)),
        of_tenant(ClaimCommand::Deploy(version)),
    ]
}

fn retain(count: u64, seconds: u64) -> Command {
    of_tenant(ClaimCommand::Retain(
        KEY.to_owned(),
        Retention {
            count: NonZeroU64::new(count),
            seconds: NonZeroU64::new(seconds),
        },
    ))
}

fn expire(newest: u8, now: u64) -> Command {
    Command::Claim(ClaimCommand::ExpireVersions(
        KEY.to_owned(),
        target(newest),
        Timestamp(now),
    ))
}

fn end_version(number: u64) -> Command {
    of_tenant(ClaimCommand::EndVersion(KEY.to_owned(), number))
}

fn saved_version(n: u8, deployed_at: u64) -> Version {
    Version {
        host: KEY.to_owned(),
        number: n.into(),
        target: target(n),
        deployed_at: Timestamp(deployed_at),
        tenant: Some("a".to_owned()),
        ..Version::default()
    }
}

fn lease(through: u8, bytes: u64) -> Command {
    Command::Claim(ClaimCommand::Lease(Lease {
        tenant: "a".to_owned(),
        peer: peer(through),
        bytes,
    }))
}

fn bytes(state: &TestState) -> u64 {
    query::tenant_usage(&state.model, "a").unwrap().bytes
}

/// Applies commands and an expiry, and returns the numbers of the versions.
fn versions_after(state: &mut TestState, commands: Vec<Command>, newest: u8) -> Vec<u64> {
    commands
        .into_iter()
        .for_each(|command| _ = state.apply_ok(command));
    state.apply_ok(expire(newest, state.clock));
    query::oldest_versions(&state.model, KEY, 100)
        .unwrap()
        .iter()
        .map(|version| version.number)
        .collect()
}

pub(super) fn any_commands(now: u64) -> impl Strategy<Value = Vec<Command>> {
    (0..19, 1..4_u8, 0..3_u8).prop_map(move |(kind, n, other)| match kind {
        0..=2 => save(n, other == 0),
        3 => save_after(n, other.into()),
        4 => vec![with_id(1, retain(other.into(), (n - 1).into()))],
        5 | 6 => vec![expire(n, now)],
        7 => vec![lease(n, other.into())],
        8 => {
            vec![RecordChange::new::<Share>(&Share::new(cid(n), 30, Some((cid(other), 2)))).into()]
        }
        9 | 10 => vec![end_version(n.into())],
        11 | 12 => vec![
            RecordChange::new::<Version>(&saved_version(
                n,
                now.saturating_sub(u64::from(other) * 100_000),
            ))
            .into(),
        ],
        13 => {
            let remover = Remover {
                keeps_versions: other > 0,
                ..Remover::default()
            };
            vec![Command::Removal(remover, release("a", n).into())]
        }
        16 | 17 => super::other_names::commands(n, other, kind == 16),
        14 | 15 => {
            let branch = Branch {
                first: other.into(),
                begun_at: Timestamp(other.into()),
            };
            let version = Version {
                begun_at: Some(branch.begun_at),
                ..saved_version(n, now)
            };
            let folder = saved_folder(target(n), n.into(), Retention::default(), vec![branch]);
            vec![
                request("a", sized(n, 30), None, None),
                folder,
                RecordChange::new::<Version>(&version).into(),
            ]
        }
        _ => vec![of_tenant(ClaimCommand::RemoveSite {
            host: KEY.to_owned(),
            unpin: true,
        })],
    })
}

#[test]
fn age_counts_from_the_replacement_and_spares_the_newest_version() {
    let state = &mut with_quota(40);
    assert_eq!(
        versions_after(state, [save(1, false), vec![retain(0, 100)]].concat(), 1),
        [1]
    );
    state.clock += 1_000_000;
    assert_eq!(
        versions_after(state, [save(2, false), save(2, false)].concat(), 2),
        [1, 2]
    );
    state.clock += 60_000;
    assert_eq!(versions_after(state, save(3, false), 3), [1, 2, 3]);
    assert_eq!(bytes(state), 32);
    state.clock += 60_000;
    assert_eq!(versions_after(state, vec![], 3), [2, 3]);
    state.clock += 1_000_000;
    assert_eq!(versions_after(state, vec![retain(2, 100)], 3), [2, 3]);
    assert_eq!(versions_after(state, vec![retain(0, 100)], 3), [3]);
    assert_eq!(bytes(state), 30);
}

#[test]
fn overtaken_version_ends_no_other_until_a_current_list_confirms_it() {
    let state = &mut with_quota(40);
    versions_after(state, [save(1, false), vec![retain(1, 0)]].concat(), 1);
    // The second command of each pair repeats one whose response was lost.
    for (n, follows, kept) in [
        (2, 1, &[2][..]),
        (2, 1, &[2]),
        (3, 1, &[2, 3]),
        (3, 1, &[2, 3]),
    ] {
        assert_eq!(versions_after(state, save_after(n, follows), n), kept);
    }
    let current = save_after(3, folder(state).history.revision());
    assert_eq!(versions_after(state, current, 3), [3]);
}

#[test]
fn unchanged_save_overtakes_an_earlier_run() {
    let state = &mut with_quota(40);
    let commands = [save(1, false), vec![retain(1, 0)], save_after(1, 1)];
    assert_eq!(versions_after(state, commands.concat(), 1), [1]);
    assert_eq!(versions_after(state, save_after(2, 1), 2), [1, 2]);
    let current = save_after(2, folder(state).history.revision());
    assert_eq!(versions_after(state, current, 2), [2]);
}

#[test]
fn save_from_before_a_removal_is_overtaken_and_only_widens_the_retention() {
    let state = &mut with_quota(100);
    let history = |state: &TestState| folder(state).history;
    versions_after(state, save_after(1, 0), 1);
    let follows = history(state).revision();
    let host = KEY.to_owned();
    state.apply_ok(of_tenant(ClaimCommand::RemoveSite { host, unpin: true }));
    versions_after(state, [save_after(1, 0), vec![retain(2, 0)]].concat(), 1);
    for (count, expected) in [(1, 2), (3, 3)] {
        let mut version = Deployment::new(KEY.to_owned(), target(2));
        let options = version.folder.get_or_insert_default();
        options.follows = Some(follows);
        options.retention.get_or_insert_default().count = NonZeroU64::new(count);
        let mut commands = save_after(2, follows);
        commands[1] = of_tenant(ClaimCommand::Deploy(version));
        assert_eq!(versions_after(state, commands, 2), [1, 2]);
        assert_eq!(history(state).retention.count, NonZeroU64::new(expected));
        assert_eq!(history(state).next_expiry, None);
    }
}

#[test]
fn versions_end_with_the_id_that_made_them_due() {
    let state = &mut at_level(3, LEVEL_VERSIONS);
    state.apply_ok(set("a", |_| {}));
    versions_after(state, (1..=4).flat_map(|n| save(n, false)).collect(), 4);
    let shorten = vec![with_id(1, retain(2, 0)), with_id(2, end_version(3))];
    assert_eq!(versions_after(state, shorten, 4), [2, 4]);
    let mut next = save(5, false);
    next[1] = with_id(3, next[1].clone());
    assert_eq!(versions_after(state, next, 5), [4, 5]);
    assert_eq!(
        versions_after(state, vec![with_id(4, retain(0, 100))], 5),
        [4, 5]
    );
    state.clock += 200_000;
    assert_eq!(versions_after(state, vec![], 5), [5]);
    let ids = Vec::from_iter(rows(state, Some("a")).iter().map(|row| row.remover.id));
    assert_eq!(
        ids,
        [Some(2), Some(1), Some(3), None].map(|id| id.map(Into::into))
    );
}

#[test]
fn waiting_versions_keep_their_first_id() {
    let state = &mut at_level(3, LEVEL_VERSIONS);
    state.apply_ok(set("a", |_| {}));
    versions_after(state, (1..=6).flat_map(|n| save(n, false)).collect(), 6);
    let save_as = |id, n, is_incomplete| {
        let steps = save(n, is_incomplete);
        [steps[0].clone(), with_id(id, steps[1].clone())]
    };
    // The second command keeps version 4 again, and the third one changes nothing.
    let mut commands = vec![with_id(1, retain(2, 0)), with_id(2, retain(3, 0))];
    commands.extend(
        [
            save_as(3, 6, false),
            save_as(4, 7, true),
            save_as(5, 8, false),
        ]
        .concat(),
    );
    commands.push(with_id(6, retain(1, 0)));
    assert_eq!(versions_after(state, commands, 8), [8]);
    let ids = Vec::from_iter(rows(state, Some("a")).iter().map(|row| row.remover.id));
    // The incomplete save leaves its surplus to the next one.
    assert_eq!(ids, [1, 1, 1, 5, 5, 6, 6].map(|id| Some(id.into())));
}

#[test]
fn versions_stay_for_an_incomplete_or_unconfirmed_successor() {
    let state = &mut with_quota(40);
    assert_eq!(
        versions_after(
            state,
            [save(1, false), vec![retain(1, 0)], save(2, true)].concat(),
            2
        ),
        [1, 2]
    );
    assert_eq!(versions_after(state, save(3, false), 2), [1, 2, 3]);
    assert_eq!(versions_after(state, vec![], 3), [3]);
}

#[test]
fn trash_has_room_for_all_versions_of_a_removed_folder() {
    let state = &mut with_quota(40);
    versions_after(state, (1..=3).flat_map(|n| save(n, false)).collect(), 3);
    state.apply_ok(of_tenant(ClaimCommand::RemoveSite {
        host: KEY.to_owned(),
        unpin: true,
    }));
    let size = trash::size(&state.model, Some("a")).unwrap();
    assert_eq!((size.rows, size.bytes), (3, 32));
}

#[test]
fn successors_of_one_base_add_up_for_followers() {
    let mut state = with_quota(100);
    let totals = [(1, 0), (2, 1), (3, 1)].map(|(n, base)| {
        state.apply_ok(upload(n, 30, (base, 5), None));
        query::share(&state.model, "", &cid(n))
            .unwrap()
            .unwrap()
            .lineage()
            .total
    });
    assert_eq!(totals, [30, 35, 40]);
}

#[test]
fn leases_of_all_peers_count_for_the_quota() {
    let mut state = with_quota(40);
    state.apply_ok(lease(1, 25));
    for command in [lease(2, 25), upload(1, 30, (0, 1), None)] {
        assert!(matches!(
            state.rejected(command),
            Rejection::Tenant(Refusal::Quota(_))
        ));
    }
    state.apply_ok(act("a", TenantAction::Remove { purge: false }));
    assert_eq!(query::leases(&state.model).unwrap(), []);
}

proptest! {
    /// The bits of a number are the blocks of a pin.
    #[test]
    fn tenant_pays_at_least_for_its_distinct_blocks(pins in vec(1..64_u8, 6), steps in vec((0..6_usize, 0..9_usize), 1..30)) {
        let (mut state, size) = (with_quota(1000), |bits: u8| u64::from(bits.count_ones()));
        for (pin, base) in steps {
            let pin = pins[pin];
            state.run(match pins.get(base) {
                Some(base) => upload(pin, size(pin), (*base, size(pin & !base)), None),
                None => release("a", pin),
            });
            let held = pins.iter().filter(|pin| query::pin_by_cid(&state.model, &cid(**pin)).unwrap().is_some());
            prop_assert!(bytes(&state) >= size(held.fold(0, |all, pin| all | pin)));
        }
    }
}

#[test]
fn version_ends_only_by_its_number() {
    let state = &mut with_quota(100);
    state.apply_ok(Command::RaiseFeatureLevel {
        level: LEVEL_VERSIONS,
    });
    let saves = [save(1, false), save(2, false), save(3, false)].concat();
    versions_after(state, saves, 3);
    state.apply_ok(request("a", sized(1, 30), None, None));
    state.apply_ok(release("a", 1));
    for (command, cause) in [
        (release("a", 1), "run \"folder rm photos@1\""),
        (release("a", 2), "run \"folder rm photos@2\""),
        (end_version(3), "the newest one"),
        (end_version(4), "has no version 4"),
    ] {
        let refusal = state.rejected(command).to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
    assert_eq!(versions_after(state, vec![end_version(2)], 3), [1, 3]);
    assert_eq!(versions_after(state, vec![retain(1, 0)], 3), [3]);
}

#[test]
fn unpin_gives_up_uploads_if_nothing_else_keeps_their_pin() {
    let state = &mut with_quota(100);
    let of_operator = |key: &str| add_claim(Owner::Deployment(key.to_owned()), sized(1, 30));
    state.apply_ok(of_operator("/photos"));
    state.apply_ok(upload(1, 30, (0, 30), Some(KEY)));
    state.rejected(unpin(1));
    state.rejected(release("a", 1));
    state.apply_ok(Command::RaiseFeatureLevel {
        level: LEVEL_VERSIONS,
    });
    state.apply_ok(of_operator("a.test"));
    state.apply_ok(pin_command(sized(1, 30), &[1], IfRev::Any));
    state.apply_ok(request("a", sized(1, 30), None, None));
    state.apply_ok(unpin(1));
    for claims in [3, 2] {
        state.rejected(unpin(1));
        state.apply_ok(release("a", 1));
        assert_eq!(owners(state, 1).len(), claims);
    }
    assert_eq!(bytes(state), 0);
    state.apply_ok(unpin(1));
    assert_eq!(owners(state, 1), []);
    for (tenant, count) in [(None, 3), (Some("a"), 2)] {
        let ends = Vec::from_iter(
            rows(state, tenant)
                .iter()
                .map(|row| row.claim.spec.expire_at),
        );
        assert_eq!(ends, vec![None; count]);
    }
    let forced = |host: &str| {
        Command::Claim(ClaimCommand::Deploy(Deployment::new(
            host.to_owned(),
            target(1),
        )))
    };
    state.rejected(forced("a.test"));
    state.apply_ok(forced("b.test"));

    for key in [&tree_key(None), "/photos"] {
        state.apply_ok(of_operator(key));
        state.rejected(unpin(1));
    }
}

#[test]
fn given_up_upload_takes_only_its_new_bytes_of_the_trash() {
    let state = &mut with_quota(40);
    state.apply_ok(Command::RaiseFeatureLevel {
        level: LEVEL_VERSIONS,
    });
    state.apply_ok(request("a", sized(9, 30), None, None));
    state.apply_ok(release("a", 9));
    versions_after(state, save(1, false), 1);
    state.apply_ok(upload(2, 30, (1, 1), Some(KEY)));
    state.apply_ok(release("a", 2));
    let rows = rows(state, Some("a"));
    let found = Vec::from_iter(
        rows.iter()
            .map(|row| (&*row.claim.spec.name, row.counted_bytes())),
    );
    assert_eq!(found, [("", 30), ("photos", 1)]);
}

#[test]
fn upload_next_to_a_version_shows_no_expiry() {
    let state = &mut with_quota(100);
    for has_version in [false, true] {
        state.apply_ok(add_claim(
            Owner::Deployment("a.test".to_owned()),
            sized(1, 30),
        ));
        let pin = query::pin_by_cid(&state.model, &cid(1)).unwrap().unwrap();
        let seen = query::site_claim(&state.model, pin.seq, "a.test").unwrap();
        assert_eq!(seen.unwrap().spec.expire_at.is_none(), has_version);
        let version = Deployment::new("a.test".to_owned(), target(1));
        state.apply_ok(Command::Claim(ClaimCommand::Deploy(version)));
    }
}

#[test]
fn upload_hides_no_version_of_another_owner() {
    let state = &mut with_quota(100);
    state.apply_ok(request("a", sized(1, 30), None, None));
    let version = Deployment::new("a.org".to_owned(), target(1));
    state.apply_ok(of_tenant(ClaimCommand::Deploy(version)));
    let upload = Owner::Deployment("a.org".to_owned());
    state.apply_ok(add_claim(upload.clone(), sized(1, 30)));
    let pin = query::pin_by_cid(&state.model, &cid(1)).unwrap().unwrap();
    let seen = |tenant| {
        query::matching_site_claim(&state.model, pin.seq, "a.org", |c| c.tenant() == tenant)
            .unwrap()
            .map(|claim| (claim.owner, claim.spec.expire_at.is_some()))
    };
    let version = Owner::Version("a.org".to_owned(), 1);
    assert_eq!(seen(Some("a")), Some((version, false)));
    assert_eq!(seen(None), Some((upload, true)));
    assert_eq!(seen(Some("b")), None);
}

/// Folder and its versions.
type Backup = (Site, Vec<Version>);

fn new_cluster(clock: u64) -> TestState {
    let mut state = with_quota(1000);
    state.apply_ok(Command::RaiseFeatureLevel {
        level: LEVEL_VERSIONS,
    });
    state.clock += clock;
    state
}

fn save_all(state: &mut TestState, contents: &[u8]) -> Backup {
    for command in contents.iter().flat_map(|n| save(*n, false)) {
        state.clock += 1000;
        state.apply_ok(command);
    }
    (
        folder(state),
        query::oldest_versions(&state.model, KEY, 100).unwrap(),
    )
}

fn folder(state: &TestState) -> Site {
    query::site(&state.model, KEY).unwrap().unwrap()
}

fn saved_folder(
    target: String,
    number: u64,
    retention: Retention,
    branches: Vec<Branch>,
) -> Command {
    let mut saved = Deployment::new(KEY.to_owned(), target);
    saved.folder = Some(
        VersionOptions {
            retention: Some(retention),
            branches,
            ..VersionOptions::default()
        }
        .into(),
    );
    (saved.number, saved.tenant) = (Some(number), Some("a".to_owned()));
    Command::Claim(ClaimCommand::Deploy(saved))
}

/// Restores the pins, the folder and the versions. Returns the numbers of those with another history.
fn restore_all(state: &mut TestState, (saved, versions): &Backup) -> Vec<u64> {
    for n in 1..9 {
        state.apply_ok(request("a", sized(n, 30), None, None));
    }
    let History {
        live,
        retention,
        branches,
        ..
    } = saved.history.clone();
    state.run(saved_folder(
        saved.target.clone(),
        live,
        retention,
        branches,
    ));
    let mut refused = Vec::new();
    for version in versions {
        let conflict = query::version_conflict(&state.model, folder(state), Some(saved), version);
        let command = Command::from(RecordChange::new::<Version>(version));
        let Some(refusal) = conflict.unwrap() else {
            state.apply_ok(command);
            continue;
        };
        if version.begun_at.is_some() || version.number > folder(state).history.live {
            assert_eq!(state.rejected(command), refusal);
        }
        let refusal = refusal.to_string();
        assert!(refusal.contains("--tenant a folder rm photos"), "{refusal}");
        refused.push(version.number);
    }
    refused
}

fn is_continued_by(state: &TestState, (saved, _): &Backup) -> bool {
    let newest = (saved.history.live, saved.target.as_str());
    let options = saved.history.saved_options();
    let history = query::restored_history(&state.model, &folder(state), newest, &options);
    history.unwrap().is_ok()
}

#[test]
fn backup_without_branches_joins_only_a_folder_with_its_newest_version() {
    let without_branches = |clock| {
        let mut state = with_quota(1000);
        state.clock += clock;
        state
    };
    let (origin, heir) = (&mut without_branches(0), &mut new_cluster(10_000));
    save_all(origin, &[1, 2, 3]);
    origin.apply_ok(retain(3, 0));
    let whole = save_all(origin, &[]);
    assert!(restore_all(heir, &whole).is_empty());
    heir.apply_ok(end_version(2));
    let before = folder(heir);
    let other = &mut without_branches(50_000);
    let (short, long) = (save_all(other, &[4, 5]), save_all(other, &[6, 7]));
    assert_eq!(restore_all(heir, &short), [1, 2]);
    assert_eq!(restore_all(heir, &long), [1, 2, 3, 4]);
    assert_eq!(folder(heir), before);
    assert!(restore_all(heir, &whole).is_empty());
    assert_eq!(versions_after(heir, Vec::new(), 3), [1, 2, 3]);
}

#[test]
fn save_from_before_a_restore_is_overtaken() {
    for is_removed in [true, false] {
        let (origin, heir) = (&mut new_cluster(0), &mut new_cluster(0));
        let level = LEVEL_REVISIONS;
        heir.apply_ok(Command::RaiseFeatureLevel { level });
        let first = save_all(origin, &[1]);
        restore_all(heir, &first);
        let follows = folder(heir).history.revision();
        if is_removed {
            let host = KEY.to_owned();
            heir.apply_ok(of_tenant(ClaimCommand::RemoveSite { host, unpin: true }));
            restore_all(heir, &first);
        } else {
            restore_all(heir, &save_all(origin, &[2]));
        }
        versions_after(heir, save_after(3, follows), 3);
        let newest = query::version(&heir.model, KEY, folder(heir).history.live);
        assert!(newest.unwrap().unwrap().is_incomplete, "{is_removed}");
    }
}

#[test]
fn restored_version_needs_its_pin() {
    let (origin, heir) = (&mut new_cluster(0), &mut new_cluster(0));
    restore_all(heir, &save_all(origin, &[1]));
    let (_, versions) = save_all(origin, &[9]);
    let refusal = heir.rejected(RecordChange::new::<Version>(&versions[1]).into());
    assert!(refusal.to_string().contains("not pinned"), "{refusal}");
}

#[test]
fn unrelated_backup_changes_nothing_after_an_interrupted_restore() {
    let (first, heir) = (&mut new_cluster(0), &mut new_cluster(90_000));
    save_all(first, &[1]);
    first.apply_ok(retain(1, 0));
    restore_all(heir, &(folder(first), Vec::new()));
    let (before, other) = (folder(heir), save_all(&mut new_cluster(50_000), &[2, 3, 4]));
    assert!(!is_continued_by(heir, &other));
    assert_eq!(restore_all(heir, &other), [1, 2, 3]);
    assert_eq!(folder(heir), before);
}

#[test]
fn later_backup_continues_an_interrupted_restore() {
    let (origin, heir) = (&mut new_cluster(0), &mut new_cluster(90_000));
    save_all(origin, &[1, 2]);
    origin.apply_ok(retain(1, 0));
    let earlier = (folder(origin), Vec::new());
    restore_all(heir, &earlier);
    origin.apply_ok(retain(2, 0));
    assert!(restore_all(heir, &save_all(origin, &[3])).is_empty());
    restore_all(heir, &earlier);
    assert_eq!(versions_after(heir, Vec::new(), 3), [1, 2, 3]);
    let history = folder(heir).history;
    assert_eq!(
        (history.live, history.retention.count, history.next_expiry),
        (3, NonZeroU64::new(2), None)
    );
}

#[test]
fn only_one_continuation_of_a_backup_is_restored() {
    let (origin, second) = (&mut new_cluster(0), &mut new_cluster(50_000));
    let shared = save_all(origin, &[1, 2]);
    restore_all(second, &shared);
    let (short, long) = (save_all(second, &[3]), save_all(origin, &[4, 5, 6]));
    for (first, other, refused) in [(&short, &long, vec![3, 4, 5]), (&long, &short, vec![3])] {
        let heir = &mut new_cluster(90_000);
        assert!(restore_all(heir, &shared).is_empty());
        assert!(is_continued_by(heir, first));
        assert!(restore_all(heir, first).is_empty());
        assert!(!is_continued_by(heir, other));
        assert_eq!(restore_all(heir, other), refused);
        assert_eq!(folder(heir).target, first.0.target);
    }
}
