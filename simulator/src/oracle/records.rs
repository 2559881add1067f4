//! Checks the writes of tokens, sites, names and rules. Each key is a register.

use std::collections::BTreeSet;

use super::{
    linearize::{Verdict, linearize},
    register::{Kind, Operation},
};
use crate::{
    history::WriteId,
    records::{Change, Key, Outcome, Read, Value, Write, describe},
    world::Micros,
};

/// Number of writes that a message shows.
const SHOWN_WRITES: usize = 4;

/// Checks that one order of the writes explains all responses and reads. Returns the number of keys
/// whose history is too large to check.
pub(crate) fn check_records(writes: &[Write], reads: &[Read]) -> Result<usize, String> {
    let shown = reads.iter().flat_map(|read| read.records.0.keys());
    let keys: BTreeSet<&Key> = writes.iter().map(|w| &w.key).chain(shown).collect();
    let mut given_up = 0;
    for key in keys {
        let writes = writes.iter().filter(|write| write.key == *key).collect();
        let register = Register { key, writes };
        match linearize(&register.operations(reads)) {
            Verdict::Linearizable => {}
            Verdict::LimitReached => given_up += 1,
            Verdict::NotLinearizable(_) => return Err(register.explain(reads)),
        }
    }
    Ok(given_up)
}

struct Register<'a> {
    key: &'a Key,
    writes: Vec<&'a Write>,
}

fn operation(from: Micros, to: Option<Micros>, kind: Kind) -> Operation {
    Operation {
        from,
        to,
        index: None,
        index_is_exact: true,
        kind,
    }
}

impl Register<'_> {
    /// Returns the first write with this change, because reads cannot tell equal changes apart.
    fn id(&self, change: &Change) -> Option<WriteId> {
        let first = self.writes.iter().position(|w| w.change == *change);
        first.map(WriteId)
    }

    /// Returns the write that created a value, or an ID without a write.
    fn origin(&self, value: &Value) -> WriteId {
        let id = match (value, value.target()) {
            (Value::Name { .. }, Some(target)) => self.id(&Change::Publish {
                target: target.to_owned(),
            }),
            (Value::Name { id, .. }, None) => {
                let added = |id| self.id(&Change::AddKey { id });
                added(Some(id.clone())).or_else(|| added(None))
            }
            _ => self.id(&Change::Set(value.clone())),
        };
        id.unwrap_or(WriteId(usize::MAX))
    }

    fn operations(&self, reads: &[Read]) -> Vec<Operation> {
        let read = |read: &Read| {
            let origin = read.records.0.get(self.key).map(|value| self.origin(value));
            operation(read.from, Some(read.to), Kind::Read(origin))
        };
        let reads: Vec<Operation> = reads.iter().map(read).collect();
        let is_seen = |id| reads.iter().any(|read| read.kind == Kind::Read(Some(id)));
        let write = |write: &&Write| {
            let kind = match &write.change {
                Change::Remove => Kind::Clear,
                Change::SetIfAbsent(value) => Kind::Fill(self.origin(value)),
                change => Kind::Write(self.id(change)?),
            };
            let (to, kind) = match (write.end, kind) {
                (Some((to, Outcome::Acknowledged)), _) => (Some(to), kind),
                (Some((to, Outcome::Absent)), _) => (Some(to), Kind::Read(None)),
                (Some((_, Outcome::Rejected)), _) => return None,
                // An unanswered write that no read shows only slows down the search.
                (_, Kind::Write(id) | Kind::Fill(id)) if !is_seen(id) => return None,
                _ => (None, kind),
            };
            Some(operation(write.from, to, kind))
        };
        let mut all: Vec<Operation> = self.writes.iter().filter_map(write).collect();
        all.extend(reads);
        all.sort_by_key(|operation| operation.from);
        all
    }

    /// Describes the first read that no order explains, and the writes before the read.
    fn explain(&self, reads: &[Read]) -> String {
        let fails = |count: &usize| {
            let operations = self.operations(reads.get(..*count).unwrap_or_default());
            matches!(linearize(&operations), Verdict::NotLinearizable(_))
        };
        let count = (0..reads.len()).find(fails).unwrap_or(reads.len());
        let read = count.checked_sub(1).and_then(|last| reads.get(last));
        let mut text = match read {
            Some(read) => format!(
                "{} is {} in {} at {} ms",
                self.key,
                describe(read.records.0.get(self.key)),
                read.place,
                read.to / 1_000
            ),
            None => format!("a peer responded that {} does not exist", self.key),
        };
        text += ", which no order of the writes explains; latest writes:";
        let is_earlier = |write: &&&Write| read.is_none_or(|read| write.from <= read.to);
        let latest = self.writes.iter().rev().filter(is_earlier);
        for write in latest.take(SHOWN_WRITES) {
            let outcome = write.end.map_or(Outcome::Unknown, |(_, outcome)| outcome);
            let (change, at) = (&write.change, write.from / 1_000);
            text += &format!(" {change:?} at {at} ms ({outcome:?});");
        }
        text.trim_end_matches(';').to_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::records::{self, Outcome::*, Records};

    fn key() -> Key {
        Key::of(records::Kind::Site, 0)
    }

    fn site(target: &str) -> Value {
        let target = target.to_owned();
        Value::Site { target }
    }

    /// Returns whether consecutive writes explain consecutive reads after them.
    fn explains(writes: &[(Change, Outcome)], values: &[Option<Value>]) -> bool {
        let write = |((change, outcome), n): (&(Change, Outcome), Micros)| Write {
            key: key(),
            change: change.clone(),
            from: 2 * n,
            end: Some((2 * n + 1, *outcome)),
        };
        let read = |(value, n): (&Option<Value>, Micros)| Read {
            place: String::new(),
            from: 2 * n,
            to: 2 * n + 1,
            records: Arc::new(Records(value.iter().map(|v| (key(), v.clone())).collect())),
        };
        let writes: Vec<_> = writes.iter().zip(0..).map(write).collect();
        let reads: Vec<_> = values.iter().zip(50..).map(read).collect();
        check_records(&writes, &reads) == Ok(0)
    }

    #[test]
    fn last_acknowledged_change_must_stay() {
        let set = |target| (Change::Set(site(target)), Acknowledged);
        assert!(explains(&[set("a"), set("b")], &[Some(site("b"))]));
        assert!(!explains(&[set("a"), set("b")], &[Some(site("a"))]));
        assert!(!explains(&[set("a")], &[None]));
        assert!(!explains(&[], &[Some(site("a"))]));
        let removed = [set("a"), (Change::Remove, Acknowledged)];
        assert!(explains(&removed, &[None]));
        assert!(!explains(&removed, &[None, Some(site("a"))]));
        assert!(!explains(&[set("a"), (Change::Remove, Absent)], &[]));
    }

    #[test]
    fn unknown_write_applies_at_most_once() {
        let writes = |outcome| {
            let later = (Change::Set(site("b")), Acknowledged);
            [(Change::Set(site("a")), outcome), later]
        };
        let (a, b) = (Some(site("a")), Some(site("b")));
        assert!(explains(&writes(Unknown), &[b.clone(), b.clone()]));
        assert!(explains(&writes(Unknown), &[b.clone(), a.clone()]));
        assert!(!explains(&writes(Unknown), &[a.clone(), b.clone()]));
        assert!(!explains(&writes(Rejected), &[b, a]));
    }

    #[test]
    fn restore_brings_back_only_missing_record() {
        let set = |target| (Change::Set(site(target)), Acknowledged);
        let restore = (Change::SetIfAbsent(site("a")), Acknowledged);
        let replaced = [set("a"), set("b"), restore.clone()];
        assert!(explains(&replaced, &[Some(site("b"))]));
        assert!(!explains(&replaced, &[Some(site("a"))]));
        let removed = [set("a"), (Change::Remove, Acknowledged), restore];
        assert!(explains(&removed, &[Some(site("a"))]));
        assert!(!explains(&removed, &[None]));
    }

    #[test]
    fn unanswered_key_may_have_any_name() {
        let name = |id: &str| {
            let (id, record) = (id.to_owned(), None);
            [Some(Value::Name { id, record })]
        };
        let id = Some("k1".to_owned());
        let answered = [(Change::AddKey { id }, Acknowledged)];
        assert!(explains(&answered, &name("k1")));
        assert!(!explains(&answered, &name("k2")));
        let unanswered = [(Change::AddKey { id: None }, Unknown)];
        assert!(explains(&unanswered, &name("k2")));
    }
}
