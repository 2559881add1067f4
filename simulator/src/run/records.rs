//! Checks the tokens, sites, names and rules after the faults.

use std::{collections::BTreeMap, sync::Arc};

use super::{Run, violated};
use crate::{
    invariants::Violation,
    oracle,
    records::{Outcome, Read, Records, published_index},
    world::{HostId, Micros},
};

/// Time limit for all peers to serve their applied entries.
const PUBLISH_TIMEOUT_US: Micros = 30_000_000;

impl Run {
    /// Fails if a client has received a wrong response.
    pub(super) fn check_record_clients(&mut self) -> Result<(), Violation> {
        let violation = self.workload.journal().violation.take();
        violation.map_or(Ok(()), Err)
    }

    /// Returns the records that each member serves, if all of them have published one log index.
    fn served_records(&self) -> Option<BTreeMap<HostId, Records>> {
        let mut common = None;
        let served = self.active_peers.iter().map(|peer| {
            let consensus = self.observer.peers().get(peer - 1)?.consensus()?;
            let index = published_index(&consensus)?;
            (*common.get_or_insert(index) == index).then(|| (*peer, Records::of_memory(&consensus)))
        });
        served.collect()
    }

    fn wait_for_served_records(&mut self) -> Result<BTreeMap<HostId, Records>, Violation> {
        let deadline = self.sim.now() + PUBLISH_TIMEOUT_US;
        loop {
            if let Some(served) = self.served_records() {
                return Ok(served);
            }
            if self.sim.now() >= deadline {
                let message = "the peers do not serve the records of one log index".to_owned();
                return Err(violated("records-published", message));
            }
            self.step()?;
        }
    }

    /// Compares the records of all peers and backups with the responses to the clients.
    pub(super) fn verify_records(&mut self) -> Result<(), Violation> {
        let served = self.wait_for_served_records()?;
        let (journal, now) = (self.workload.journal(), self.sim.now());
        let last = served.into_iter().map(|(peer, records)| Read {
            place: format!("the memory of peer {peer}"),
            from: now,
            to: now + 1,
            records: Arc::new(records),
        });
        let reads: Vec<Read> = journal.reads.iter().cloned().chain(last).collect();
        let unchecked = oracle::check_records(&journal.writes, &reads)
            .map_err(|message| violated("records-are-linearizable", message))?;
        let count = |wanted| {
            let ends = journal.writes.iter().filter_map(|write| write.end);
            ends.filter(|(_, outcome)| *outcome == wanted).count()
        };
        let summary = format!(
            "records: {} writes, {} acknowledged, {} unknown; {} reads and {} backups checked",
            journal.writes.len(),
            count(Outcome::Acknowledged),
            count(Outcome::Unknown),
            journal.compared,
            journal.reads.len()
        );
        drop(journal);
        self.report_event(&summary);
        if unchecked > 0 {
            self.report_event(&format!(
                "history of {unchecked} records is too large to check"
            ));
        }
        Ok(())
    }
}
