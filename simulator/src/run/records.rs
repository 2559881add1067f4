//! Checks the tokens, sites, names and rules after the faults, and the backups.

use std::{collections::BTreeMap, sync::Arc};

use ipfs_cluster_protocol::id::Cid;
use tokio::sync::oneshot::error::TryRecvError;

use super::{Run, converged::RESPONSE_TIMEOUT_US, violated};
use crate::{
    invariants::Violation,
    observe::Observation,
    oracle,
    records::{Outcome, Read, Records, RecordsAt, Source, published_index},
    workload::Backup,
    world::{HostId, Micros},
};

/// Time limit for all peers to serve their applied entries.
const PUBLISH_TIMEOUT_US: Micros = 30_000_000;
/// Time after the timeout of a client after which no peer works on its request.
const LATE_WRITE_US: Micros = 20_000_000;
/// Time limit for the last restore.
const RESTORE_TIMEOUT_US: Micros = 120_000_000;

impl Run {
    /// Fails if a client has received a wrong response.
    pub(super) fn check_record_clients(&mut self) -> Result<(), Violation> {
        let mut journal = self.workload.journal();
        let violation = journal.violation.take();
        let backup = journal.backups.get(self.checked_backups).cloned();
        drop(journal);
        if let Some(backup) = backup {
            self.checked_backups += 1;
            self.check_backup(&backup)?;
        }
        violation.map_or(Ok(()), Err)
    }

    /// Compares a backup with the states at its log index.
    fn check_backup(&mut self, backup: &Backup) -> Result<(), Violation> {
        let (peer, index) = (backup.peer, backup.index);
        let mut states = self.snapshots.values();
        if let Some(state) = states.find(|state| state.state_header.index == index) {
            let saved = backup
                .pins
                .iter()
                .map(|line| (line.pin.cid, &line.pin.name));
            let saved: BTreeMap<Cid, &String> = saved.collect();
            let pins = state.pins.iter().map(|pin| (pin.spec.cid, &pin.spec.name));
            let pins: BTreeMap<Cid, &String> = pins.collect();
            let mut cids = pins.keys().chain(saved.keys());
            let difference = cids.find(|cid| saved.get(cid) != pins.get(cid)).map(|cid| {
                let (found, expected) = (saved.get(cid), pins.get(cid));
                format!("pin {cid} has the name {found:?}, not {expected:?}")
            });
            self.observe(Observation::Backup {
                peer,
                index,
                difference,
            })?;
        }
        self.observe(Observation::Records(RecordsAt {
            peer,
            source: Source::Backup,
            index,
            records: backup.records.clone(),
        }))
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
            "records: {} writes, {} acknowledged, {} unknown; {} reads, {} backups, {} restores",
            journal.writes.len(),
            count(Outcome::Acknowledged),
            count(Outcome::Unknown),
            journal.compared,
            journal.backups.len(),
            journal.restores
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

    /// Deletes all records and some pins, and checks that a backup brings them back.
    pub(super) fn verify_restore(&mut self) -> Result<(), Violation> {
        let (Some(backup), Some(peer)) = (self.workload.random_backup(), self.active_peers.last())
        else {
            return Ok(());
        };
        let (peer, index) = (*peer, backup.index);
        let failed = |why| {
            violated(
                "restore-complete",
                format!("backup of index {index}: {why}"),
            )
        };
        self.wait_for_late_writes()?;
        // Restored pins keep their old allocations, which the properties of new pins forbid.
        self.invariants.keep_only_records();
        // Only peers that knew a key must have its secret, and these peers may have left.
        let has_secrets = self.leaving.is_empty();
        let level = self.cluster_level();
        let mut result = self
            .workload
            .restore(&self.sim, peer, backup.clone(), has_secrets, level);
        let deadline = self.sim.now() + RESTORE_TIMEOUT_US;
        loop {
            match result.try_recv() {
                Ok(result) => break result.map_err(failed)?,
                Err(TryRecvError::Empty) if self.sim.now() < deadline => self.step()?,
                Err(_) => return Err(failed(format!("peer {peer} does not finish the restore"))),
            }
        }
        for (peer, served) in self.wait_for_served_records()? {
            let mut expected = Records::clone(&backup.records);
            // A restored name adopts the later record that the network still has.
            for (key, value) in &mut expected.0 {
                if let Some(later) = served.0.get(key).filter(|found| found.follows(value)) {
                    *value = later.clone();
                }
            }
            if let Some(difference) = served.difference(&expected) {
                return Err(failed(format!("on peer {peer}, {difference}")));
            }
        }
        let count = backup.records.0.len();
        self.report_event(&format!(
            "peer {peer} has restored the backup of index {index} with {count} records"
        ));
        Ok(())
    }

    fn wait_for_late_writes(&mut self) -> Result<(), Violation> {
        let journal = self.workload.journal();
        let ends = journal.writes.iter().filter_map(|write| write.end);
        let unknown = ends.filter(|(_, outcome)| *outcome == Outcome::Unknown);
        let last = unknown.map(|(at, _)| at).max();
        drop(journal);
        let history = self.workload.history().lock();
        let unanswered = history.iter().rfind(|request| request.response.is_none());
        let last = last.max(unanswered.map(|request| request.from + RESPONSE_TIMEOUT_US));
        drop(history);
        while last.is_some_and(|last| self.sim.now() < last + LATE_WRITE_US) {
            self.step()?;
        }
        Ok(())
    }
}
