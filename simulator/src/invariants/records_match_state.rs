//! States, copies in memory and backups have equal records at equal log indexes.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::id::LogIndex;

use super::Invariant;
use crate::{observe::Observation, records::RecordsAt};

#[derive(Debug, Default)]
pub(super) struct RecordsMatchState {
    /// First observation of each index.
    first: BTreeMap<LogIndex, RecordsAt>,
}

impl Invariant for RecordsMatchState {
    fn name(&self) -> &'static str {
        "records-match-state"
    }

    fn check(&mut self, seen: &Observation) -> Result<(), String> {
        let Observation::Records(seen) = seen else {
            return Ok(());
        };
        let first = self.first.entry(seen.index).or_insert_with(|| seen.clone());
        match seen.records.difference(&first.records) {
            None => Ok(()),
            Some(difference) => Err(format!(
                "{:?} of peer {} differs from {:?} of peer {} at index {}: {difference}",
                seen.source, seen.peer, first.source, first.peer, seen.index
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{invariants::tests::site_at, records::Source};

    #[test]
    fn memory_that_differs_from_state_is_detected() {
        let mut invariant = RecordsMatchState::default();
        let mut check = |source, index, target| invariant.check(&site_at(source, index, target));
        assert_eq!(check(Source::State, 1, Some("a")), Ok(()));
        assert_eq!(check(Source::Backup, 1, Some("a")), Ok(()));
        assert_eq!(check(Source::State, 2, None), Ok(()));
        assert!(check(Source::Memory, 2, Some("a")).is_err());
    }
}
