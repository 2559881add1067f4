//! A peer never serves older records than before, unless it lost its disk.
//!
//! After a crash, the state may lack entries that changed only pins. A revoked token must stay
//! revoked, because the peer may not reach a quorum for a long time.

use std::collections::BTreeMap;

use super::Invariant;
use crate::{
    observe::Observation,
    records::{RecordsAt, Source},
    world::HostId,
};

#[derive(Debug, Default)]
pub(super) struct RecordsNeverRevert {
    /// Records with the highest index that each peer has served.
    newest: BTreeMap<HostId, RecordsAt>,
}

impl Invariant for RecordsNeverRevert {
    fn name(&self) -> &'static str {
        "records-never-revert"
    }

    fn check(&mut self, seen: &Observation) -> Result<(), String> {
        let seen = match seen {
            Observation::Records(seen) if seen.source == Source::Memory => seen,
            Observation::DiskLost { peer } => {
                self.newest.remove(peer);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let Some(newest) = self.newest.get(&seen.peer).filter(|n| n.index > seen.index) else {
            self.newest.insert(seen.peer, seen.clone());
            return Ok(());
        };
        match seen.records.difference(&newest.records) {
            None => Ok(()),
            Some(difference) => Err(format!(
                "peer {} serves index {} after index {}: {difference}",
                seen.peer, seen.index, newest.index
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::tests::site_at;

    #[test]
    fn removed_record_returns_only_after_disk_loss() {
        let mut invariant = RecordsNeverRevert::default();
        let served = |index, target| site_at(Source::Memory, index, target);
        for seen in [served(1, Some("a")), served(3, None), served(2, None)] {
            assert_eq!(invariant.check(&seen), Ok(()));
        }
        assert!(invariant.check(&served(1, Some("a"))).is_err());
        assert_eq!(invariant.check(&Observation::DiskLost { peer: 1 }), Ok(()));
        assert_eq!(invariant.check(&served(1, Some("a"))), Ok(()));
    }
}
