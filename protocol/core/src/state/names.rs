//! Table of the IPNS names.

use super::{
    apply::CommandError,
    rows::{self, ROW_FORMAT},
    tx::{StateRead, StateTx, StoreError, Table},
};
use crate::{
    command::Rejection,
    id::PeerId,
    limits::{IPNS_RECORD_BYTES_MAX, KEY_LABEL_BYTES_MAX, NAMES_MAX, SEALED_KEY_BYTES_MAX},
    name::{Name, NameChange, NameKey, NameRecord, NameTable},
};

/// Changes a name. The origin of the command has verified the signature of a record.
pub(super) fn change(
    tx: &mut dyn StateTx,
    id: &PeerId,
    change: &NameChange,
) -> Result<(), CommandError> {
    let mut name = match (rows::load(tx, Table::Ipns, id.as_bytes())?, change) {
        (Some(name), _) => name,
        (None, NameChange::SetRecord(_) | NameChange::Remove) => {
            return Err(Rejection::UnknownName.into());
        }
        (None, NameChange::Keep | NameChange::SetKey(_)) => {
            let count = tx.range(Table::Ipns, &[], None, NAMES_MAX)?.len();
            check_limit("too many names", count + 1, NAMES_MAX)?;
            let (id, key, record) = (id.clone(), None, None);
            Name { id, key, record }
        }
    };
    match change {
        NameChange::Keep => {}
        NameChange::SetKey(key) => {
            check_key(tx, id, key)?;
            name.key = Some(key.clone());
        }
        NameChange::SetRecord(record) => {
            check_record(record, name.record.as_ref())?;
            name.record = Some(record.clone());
        }
        NameChange::Remove => return Ok(tx.delete(Table::Ipns, id.as_bytes())?),
    }
    Ok(tx.put(Table::Ipns, id.as_bytes(), &ROW_FORMAT.encode(&name))?)
}

fn check_limit(problem: &str, value: usize, max: usize) -> Result<(), Rejection> {
    match value <= max {
        true => Ok(()),
        false => Err(Rejection::LimitExceeded(format!(
            "{problem}: the limit is {max}"
        ))),
    }
}

fn check_key(read: &dyn StateRead, id: &PeerId, key: &NameKey) -> Result<(), CommandError> {
    check_limit("label too long", key.label.len(), KEY_LABEL_BYTES_MAX)?;
    check_limit("key too large", key.sealed.len(), SEALED_KEY_BYTES_MAX)?;
    let has_label = |other: &Name| other.id != *id && other.label() == Some(&key.label);
    match names(read)?.values().any(has_label) {
        true => Err(Rejection::KeyExists(key.label.clone()).into()),
        false => Ok(()),
    }
}

fn check_record(record: &NameRecord, current: Option<&NameRecord>) -> Result<(), Rejection> {
    let bytes = record.bytes.len().max(record.target.len());
    check_limit("record too large", bytes, IPNS_RECORD_BYTES_MAX)?;
    match current.filter(|current| !record.replaces(current)) {
        Some(current) => Err(Rejection::StaleRecord {
            current: current.sequence,
        }),
        None => Ok(()),
    }
}

/// Returns all names.
pub fn names(read: &dyn StateRead) -> Result<NameTable, StoreError> {
    let names: Vec<Name> = rows::load_all(read, Table::Ipns, NAMES_MAX)?;
    let names = names.into_iter().map(|name| (name.id.clone(), name));
    Ok(names.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{
        MemoryState,
        tests::{name_key, name_record, peer},
    };

    fn record(sequence: u64, target: &str, valid_until: u64) -> NameChange {
        NameChange::SetRecord(name_record(sequence, target, valid_until))
    }

    fn key(label: &str) -> NameChange {
        NameChange::SetKey(name_key(label))
    }

    #[test]
    fn only_newer_records_of_known_names_are_stored() {
        let mut state = MemoryState::default();
        let mut apply = |next| change(&mut state, &peer(1), &next);
        assert_eq!(apply(record(5, "a", 9)), Err(Rejection::UnknownName.into()));
        apply(NameChange::Keep).unwrap();
        apply(record(5, "a", 9)).unwrap();
        for stale in [record(4, "a", 99), record(5, "a", 9), record(5, "b", 99)] {
            let rejection = Rejection::StaleRecord { current: 5 };
            assert_eq!(apply(stale), Err(rejection.into()));
        }
        for next in [record(5, "a", 10), record(6, "b", 1), NameChange::Keep] {
            apply(next).unwrap();
        }
        apply(key("blog")).unwrap();
        let stored = names(&state).unwrap().remove(&peer(1)).unwrap();
        assert_eq!(stored.record.unwrap().target, "b");
    }

    #[test]
    fn label_is_unique_until_rename_or_removal() {
        let mut state = MemoryState::default();
        let mut apply = |n, next| change(&mut state, &peer(n), &next);
        apply(1, key("blog")).unwrap();
        apply(1, key("blog")).unwrap();
        let exists = Rejection::KeyExists("blog".to_owned());
        assert_eq!(apply(2, key("blog")), Err(exists.into()));
        apply(1, key("old")).unwrap();
        apply(2, key("blog")).unwrap();
        apply(2, NameChange::Remove).unwrap();
        apply(3, key("blog")).unwrap();
        assert_eq!(names(&state).unwrap().len(), 2);
    }
}
