//! Table of the denied content.

use std::collections::BTreeSet;

use super::{
    apply::CommandError,
    rows::{self, ROW_FORMAT},
    tx::{StateRead, StateTx, StoreError, Table},
};
use crate::{
    command::Rejection,
    deny::{DenyRule, RuleHash},
    limits::{DENY_NOTE_BYTES_MAX, DENY_RULES_MAX},
    time::Timestamp,
};

/// Adds all missing rules, or none of them. Existing rules keep their notes.
pub(super) fn add(
    tx: &mut dyn StateTx,
    hashes: &[RuleHash],
    note: &str,
    log_time: Timestamp,
) -> Result<(), CommandError> {
    let exceeded = |text| Err(Rejection::LimitExceeded(text).into());
    if note.len() > DENY_NOTE_BYTES_MAX {
        return exceeded(format!(
            "note too long: the limit is {DENY_NOTE_BYTES_MAX} bytes"
        ));
    }
    let existing = denied_hashes(tx)?;
    let new = hashes.iter().filter(|h| existing.binary_search(h).is_err());
    let new: BTreeSet<&RuleHash> = new.collect();
    if existing.len() + new.len() > DENY_RULES_MAX {
        return exceeded(format!(
            "too many rules: the limit is {DENY_RULES_MAX}; use a file in cluster.denylists"
        ));
    }
    for hash in new {
        let rule = DenyRule {
            hash: *hash,
            note: note.to_owned(),
            added_at: log_time,
        };
        tx.put(Table::Denied, &hash.0, &ROW_FORMAT.encode(&rule))?;
    }
    Ok(())
}

/// Removes those of the rules that exist.
pub(super) fn remove(tx: &mut dyn StateTx, hashes: &[RuleHash]) -> Result<(), StoreError> {
    hashes
        .iter()
        .try_for_each(|hash| tx.delete(Table::Denied, &hash.0))
}

/// Returns the hashes of all rules in ascending order.
pub fn denied_hashes(read: &dyn StateRead) -> Result<Vec<RuleHash>, StoreError> {
    let rows = read.range(Table::Denied, &[], None, DENY_RULES_MAX)?;
    let hash = |key: &[u8]| {
        let hash = key.try_into().map(RuleHash);
        hash.map_err(|e| rows::invalid_row(Table::Denied, key, e))
    };
    rows.iter().map(|(key, _)| hash(key)).collect()
}

/// Returns all rules in the order of their hashes.
pub fn deny_rules(read: &dyn StateRead) -> Result<Vec<DenyRule>, StoreError> {
    rows::load_all(read, Table::Denied, DENY_RULES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::MemoryState;

    fn hash(n: usize) -> RuleHash {
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&(n as u64).to_be_bytes());
        RuleHash(hash)
    }

    #[test]
    fn repeated_rule_keeps_its_note() {
        let mut state = MemoryState::default();
        add(&mut state, &[hash(2), hash(2)], "first", Timestamp(1)).unwrap();
        add(&mut state, &[hash(2), hash(1)], "second", Timestamp(2)).unwrap();
        let rules = deny_rules(&state).unwrap();
        let notes: Vec<&str> = rules.iter().map(|rule| rule.note.as_str()).collect();
        assert_eq!(notes, ["second", "first"]);
        remove(&mut state, &[hash(1), hash(3)]).unwrap();
        assert_eq!(denied_hashes(&state).unwrap(), [hash(2)]);
    }

    #[test]
    fn command_above_limit_adds_nothing() {
        let (mut state, now) = (MemoryState::default(), Timestamp(1));
        for n in 1..DENY_RULES_MAX {
            state.put(Table::Denied, &hash(n).0, &[]).unwrap();
        }
        let two = [hash(0), hash(DENY_RULES_MAX)];
        assert!(add(&mut state, &two, "", now).is_err());
        assert_eq!(denied_hashes(&state).unwrap().len(), DENY_RULES_MAX - 1);
        assert_eq!(add(&mut state, &[hash(0), hash(1)], "", now), Ok(()));
    }
}
