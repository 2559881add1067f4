//! Tests of the kinds, through the commands of the log.

use std::{cell::Cell, collections::BTreeSet, sync::Arc};

use proptest::prelude::*;
use roaring::RoaringBitmap;

use super::{
    Changes, CommandError, Kind, Mirror, Record, RecordChange,
    deny::{DeniedHashes, DenyChange, DenyRule, RuleHash},
    name::{Name, NameChange},
    site::{History, Site, SiteTarget},
    token::{AccessToken, TokenChange, TokenScope},
};
use crate::{
    command::{Command, FEATURE_LEVEL_MAX, LEVEL_RECORDS, LEVEL_SITES, Rejection},
    event::EventType::{self, RecordAdded, RecordChanged, RecordRemoved},
    id::PinSeq,
    limits::{DENY_RULES_MAX, SITE_TARGET_BYTES_MAX, SITES_MAX},
    state::{
        MemoryState, PinSet, Row, StateRead, StateTx, StoreError, Table, query,
        tests::{TestState, name_key, name_record, peer},
    },
    time::Timestamp,
};

type Events = Vec<(EventType, String)>;

fn apply<R: Record>(state: &mut dyn StateTx, change: R::Change) -> Result<Events, CommandError> {
    let mut changes = Changes::default();
    RecordChange::new::<R>(&change).apply(&mut changes, state, Timestamp(1))?;
    Ok(changes.events().map(|e| (e.event_type, e.detail)).collect())
}

fn one(event_type: EventType, detail: &str) -> Result<Events, CommandError> {
    Ok(vec![(event_type, detail.to_owned())])
}

fn site(host: &str, target: Option<&str>) -> SiteTarget {
    SiteTarget::new(host.to_owned(), target.map(str::to_owned))
}

fn hash(n: usize) -> RuleHash {
    let mut hash = [0; 32];
    hash[..8].copy_from_slice(&(n as u64).to_be_bytes());
    RuleHash(hash)
}

fn rules(numbers: &[usize], note: Option<&str>) -> DenyChange {
    let hashes = numbers.iter().map(|n| hash(*n)).collect();
    DenyChange::new(hashes, note.map(str::to_owned))
}

fn record(sequence: u64, target: &str, valid_until: u64) -> NameChange {
    NameChange::SetRecord(name_record(sequence, target, valid_until))
}

fn key(label: &str) -> NameChange {
    NameChange::SetKey(name_key(label))
}

fn token(digest: u8) -> AccessToken {
    AccessToken {
        name: "ci".to_owned(),
        scope: TokenScope::Pin,
        created_at: Timestamp(1),
        expires_at: None,
        digest: [digest; 32],
    }
}

#[test]
fn kinds_have_their_own_nouns_and_consecutive_tables() {
    let nouns: BTreeSet<_> = Kind::ALL.iter().map(|kind| kind.noun).collect();
    assert_eq!(nouns.len(), Kind::ALL.len());
    for (number, table) in Table::ALL.into_iter().enumerate() {
        assert_eq!(table as usize, number);
    }
}

#[test]
fn site_remembers_its_previous_target() {
    let command = |target| Command::from(RecordChange::new::<Site>(&site("a.test", target)));
    let mut state = TestState::new(1);
    let early = state.rejected(command(Some("1")));
    assert!(matches!(early, Rejection::FeatureLevel { .. }));
    state.apply_ok(Command::RaiseFeatureLevel { level: LEVEL_SITES });
    state.apply_ok(command(Some("1")));
    state.apply_ok(command(Some("2")));
    let expected = Site {
        preview: None,
        tenant: None,
        host: "a.test".to_owned(),
        target: "2".to_owned(),
        previous: Some("1".to_owned()),
        updated_at: Timestamp(state.clock),
        history: History::default(),
    };
    state.apply_ok(command(Some("2")));
    assert_eq!(query::sites(&state.model).unwrap(), [expected]);
    state.apply_ok(command(None));
    assert_eq!(query::sites(&state.model).unwrap(), []);
}

#[test]
fn generic_command_requires_its_level() {
    let change = |change| Command::from(RecordChange::new::<Name>(&(peer(1), change)));
    let replace = change(NameChange::ReplaceKey(name_key("blog")));
    assert_eq!(replace.feature_level(), LEVEL_RECORDS);
    let mut state = TestState::new(1);
    let level = LEVEL_RECORDS - 1;
    state.apply_ok(Command::RaiseFeatureLevel { level });
    let early = state.rejected(replace.clone());
    assert!(matches!(early, Rejection::FeatureLevel { .. }));
    let level = FEATURE_LEVEL_MAX;
    state.apply_ok(Command::RaiseFeatureLevel { level });
    assert_eq!(state.rejected(replace.clone()), Rejection::UnknownName);
    state.apply_ok(change(key("old")));
    state.apply_ok(replace);
    let names = query::names(&state.model).unwrap();
    assert_eq!(names[&peer(1)].label(), Some("blog"));
}

#[test]
fn full_table_accepts_only_known_hosts() {
    let mut state = MemoryState::default();
    apply::<Site>(&mut state, site("known", Some("1"))).unwrap();
    for n in 1..SITES_MAX {
        state.put(Table::Site, &n.to_be_bytes(), &[]).unwrap();
    }
    let full = Rejection::LimitExceeded("too many sites: the limit is 10000".to_owned());
    let mut set = |host, target| apply::<Site>(&mut state, site(host, Some(target)));
    assert_eq!(set("new", "1"), Err(full.into()));
    assert_eq!(set("known", "2"), one(RecordChanged, "site known: 2"));
    let long = "x".repeat(SITE_TARGET_BYTES_MAX + 1);
    assert!(set("known", &long).is_err());
}

#[test]
fn only_newer_records_of_known_names_are_stored() {
    let mut state = MemoryState::default();
    let mut apply = |next| apply::<Name>(&mut state, (peer(1), next));
    assert_eq!(apply(record(5, "a", 9)), Err(Rejection::UnknownName.into()));
    apply(NameChange::Keep).unwrap();
    apply(record(5, "a", 9)).unwrap();
    for stale in [record(4, "a", 99), record(5, "a", 9), record(5, "b", 99)] {
        let rejection = Rejection::StaleRecord { current: 5 };
        assert_eq!(apply(stale), Err(rejection.into()));
    }
    assert_eq!(
        apply(record(5, "a", 10)),
        Ok(vec![]),
        "a renewal is no event"
    );
    for next in [record(6, "b", 1), NameChange::Keep] {
        apply(next).unwrap();
    }
    assert_eq!(apply(key("blog")), one(RecordChanged, "name blog: b"));
}

#[test]
fn label_is_unique_until_rename_or_removal() {
    let mut state = MemoryState::default();
    let mut apply = |n, next| apply::<Name>(&mut state, (peer(n), next));
    apply(1, key("blog")).unwrap();
    apply(1, key("blog")).unwrap();
    let exists = Rejection::KeyExists("blog".to_owned());
    assert_eq!(apply(2, key("blog")), Err(exists.into()));
    apply(1, key("old")).unwrap();
    apply(2, key("blog")).unwrap();
    apply(2, NameChange::Remove).unwrap();
    apply(3, key("blog")).unwrap();
    assert_eq!(query::names(&state).unwrap().len(), 2);
}

#[test]
fn repeated_rule_keeps_its_note() {
    let mut state = MemoryState::default();
    apply::<DenyRule>(&mut state, rules(&[2, 2], Some("first"))).unwrap();
    let added = apply::<DenyRule>(&mut state, rules(&[2, 1, 4], Some("second")));
    assert_eq!(added, one(RecordAdded, "rule of the denylist (2 times)"));
    let stored = query::deny_rules(&state).unwrap();
    let notes: Vec<&str> = stored.iter().map(|rule| rule.note.as_str()).collect();
    assert_eq!(notes, ["second", "first", "second"]);
    let removed = apply::<DenyRule>(&mut state, rules(&[1, 3], None));
    assert_eq!(removed, one(RecordRemoved, "rule of the denylist"));
    assert_eq!(query::denied_hashes(&state).unwrap(), [hash(2), hash(4)]);
}

#[test]
fn command_above_limit_adds_nothing() {
    let mut state = MemoryState::default();
    let all: Vec<usize> = (1..DENY_RULES_MAX).collect();
    for some in all.chunks(1000) {
        apply::<DenyRule>(&mut state, rules(some, Some(""))).unwrap();
    }
    assert!(apply::<DenyRule>(&mut state, rules(&[0, DENY_RULES_MAX], Some(""))).is_err());
    assert_eq!(query::deny_rules(&state).unwrap().len(), DENY_RULES_MAX - 1);
    assert!(apply::<DenyRule>(&mut state, rules(&[0, 1], Some(""))).is_ok());
}

/// State that counts the rows that it returns.
#[derive(Default)]
struct Counting(MemoryState, Cell<usize>);

impl Counting {
    fn count(&self, rows: Vec<Row>) -> Vec<Row> {
        self.1.set(self.1.get() + rows.len());
        rows
    }
}

impl StateRead for Counting {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.1.set(self.1.get() + 1);
        self.0.get(table, key)
    }
    fn range(
        &self,
        t: Table,
        a: &[u8],
        b: Option<&[u8]>,
        n: usize,
    ) -> Result<Vec<Row>, StoreError> {
        Ok(self.count(self.0.range(t, a, b, n)?))
    }
    fn range_back(
        &self,
        t: Table,
        a: &[u8],
        b: Option<&[u8]>,
        n: usize,
    ) -> Result<Vec<Row>, StoreError> {
        Ok(self.count(self.0.range_back(t, a, b, n)?))
    }
    fn set_segment(&self, set: PinSet, segment: u64) -> Result<RoaringBitmap, StoreError> {
        self.0.set_segment(set, segment)
    }
    fn set_segments(&self, set: PinSet, from: u64, limit: usize) -> Result<Vec<u64>, StoreError> {
        self.0.set_segments(set, from, limit)
    }
    fn row_count_bounds(&self, table: Table) -> Result<(usize, usize), StoreError> {
        self.0.row_count_bounds(table)
    }
}

impl StateTx for Counting {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.0.put(table, key, value)
    }
    fn delete(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        self.0.delete(table, key)
    }
    fn edit_set(&mut self, set: PinSet, seq: PinSeq, member: bool) -> Result<(), StoreError> {
        self.0.edit_set(set, seq, member)
    }
}

#[test]
fn last_rule_reads_as_much_as_first() {
    let mut state = Counting::default();
    let reads = (0..DENY_RULES_MAX).map(|n| {
        apply::<DenyRule>(&mut state, rules(&[n], Some(""))).unwrap();
        state.1.take()
    });
    assert_eq!(reads.collect::<BTreeSet<_>>(), [2].into());
}

#[test]
fn restore_keeps_newer_tokens_sites_and_records() {
    assert_eq!(
        token(1).restore(None, false),
        [TokenChange::Create(token(1))]
    );
    assert_eq!(token(1).restore(Some(token(2)), true), []);
    let with = |target: &str| Site {
        target: target.to_owned(),
        ..Site::default()
    };
    assert_eq!(with("1").restore(Some(with("2")), false), []);
    assert_eq!(with("1").restore(Some(with("1")), true), []);
    assert_eq!(
        with("1").restore(Some(with("2")), true),
        [site("", Some("1"))]
    );
    let name = |label: Option<&str>, sequence| Name {
        id: peer(1),
        key: label.map(name_key),
        record: Some(name_record(sequence, "a", 9)),
    };
    let restore = |current| name(Some("blog"), 5).restore(current, true);
    assert_eq!(restore(Some(name(Some("renamed"), 6))), []);
    assert_eq!(restore(Some(name(None, 5))), [(peer(1), key("blog"))]);
    let all = [NameChange::Keep, record(5, "a", 9), key("blog")];
    assert_eq!(restore(None), all.map(|change| (peer(1), change)));
}

#[test]
fn change_of_other_version_is_unknown() {
    let known = RecordChange::new::<Site>(&site("a.test", None));
    assert!(known.is_known());
    for table in [Table::Pin as u8, Table::Token as u8, u8::MAX] {
        let mut other = serde_json::to_value(&known).unwrap();
        other["t"] = table.into();
        let other: RecordChange = serde_json::from_value(other).unwrap();
        assert!(!other.is_known());
        let (mut changes, mut state) = (Changes::default(), MemoryState::default());
        let applied = other.apply(&mut changes, &mut state, Timestamp(1));
        assert!(matches!(applied, Err(CommandError::Store(_))));
    }
}

proptest! {
    #[test]
    fn mirrors_equal_their_tables(
        steps in prop::collection::vec(prop::collection::btree_map(10..40_usize, any::<bool>(), 0..12), 1..12)
    ) {
        let (mut denied, mut sites) = (DeniedHashes::default(), Arc::<[Site]>::default());
        let rule = |n| DenyRule { hash: hash(n), note: String::new(), added_at: Timestamp(1) };
        let site = |n: usize| Site { host: n.to_string(), ..Site::default() };
        let mut expected = BTreeSet::new();
        for step in steps {
            let keys = |exists| step.iter().filter(move |(_, e)| **e == exists).map(|(n, _)| *n);
            let (reader, earlier) = (sites.clone(), sites.to_vec());
            denied.update(keys(true).map(rule).collect(), keys(false).map(rule).collect());
            sites.update(keys(true).map(site).collect(), keys(false).map(site).collect());
            expected.extend(keys(true));
            expected.retain(|n| step.get(n) != Some(&false));
            prop_assert_eq!(&denied.hashes, &expected.iter().map(|n| hash(*n)).collect::<Vec<_>>());
            prop_assert_eq!(sites.to_vec(), expected.iter().map(|n| site(*n)).collect::<Vec<_>>());
            prop_assert_eq!(reader.to_vec(), earlier);
        }
    }
}
