//! Checks that a removal keeps the quorum.
//!
//! The end of the faults starts all peers, which restores a lost quorum. So the check runs during the
//! faults. It applies to a removal that starts while a majority of the voters runs undisturbed, and
//! ends with the next disturbance.

use super::{Run, violated};
use crate::{
    history::{ReadConsistency, RequestKind, Response},
    invariants::Violation,
    scenario::Fault,
    world::{HostId, Micros},
};

/// Times after a removal between which a linearizable read must succeed.
const READS_FROM_US: Micros = 15_000_000;
const READS_UNTIL_US: Micros = 25_000_000;
const READ: RequestKind = RequestKind::Read(ReadConsistency::Linearizable);

#[derive(Debug, Default)]
pub(super) struct QuorumWatch {
    has_partition: bool,
    /// Whether a link or a disk has been impaired.
    is_impaired: bool,
    /// Time of the removal that is being checked.
    since: Option<Micros>,
}

impl QuorumWatch {
    pub(super) fn cancel(&mut self) {
        self.since = None;
    }

    pub(super) fn note_fault(&mut self, fault: &Fault) {
        match fault {
            Fault::Heal => return self.has_partition = false,
            Fault::Partition { .. } | Fault::Bridge { .. } => self.has_partition = true,
            Fault::SlowLink { .. }
            | Fault::SlowDisk { .. }
            | Fault::FullDisk { .. }
            | Fault::SyncError { .. } => self.is_impaired = true,
            Fault::Crash { .. }
            | Fault::Shutdown { .. }
            | Fault::Wipe { .. }
            | Fault::Rollback { .. }
            | Fault::DamageBlocks { .. } => {}
            _ => return,
        }
        self.cancel();
    }
}

impl Run {
    pub(super) fn is_calm(&self) -> bool {
        !self.quorum.has_partition
            && !self.quorum.is_impaired
            && self.wiped_peers.is_empty()
            && self.leaving_members().is_empty()
    }

    /// Starts the check before a removal, if the cluster can keep its quorum.
    pub(super) fn watch_quorum(&mut self) {
        let is_calm = self.is_calm();
        let Some(status) = self.observer.latest_status(&self.active_peers) else {
            return;
        };
        let votes = |peer: &&HostId| {
            self.observer.statuses(&[**peer].into()).is_some()
                && self
                    .cluster
                    .id(**peer)
                    .is_some_and(|id| status.voters.contains(&id))
        };
        if is_calm && self.active_peers.iter().filter(votes).count() * 2 > status.voters.len() {
            self.quorum.since = Some(self.sim.now());
        }
    }

    /// Sends reads that need a quorum, until one of them succeeds or the time is over.
    pub(super) fn check_quorum(&mut self) -> Result<(), Violation> {
        let now = self.sim.now();
        let Some(since) = self
            .quorum
            .since
            .filter(|since| since + READS_FROM_US <= now)
        else {
            return Ok(());
        };
        let has_quorum = self.workload.history().lock().iter().any(|request| {
            let succeeded = matches!(request.response, Some((_, Response::Pins { .. })));
            request.kind == READ && request.from >= since + READS_FROM_US && succeeded
        });
        let peers = 1..=self.observer.peers().len();
        let running: Vec<HostId> = peers.filter(|peer| self.is_up(*peer)).collect();
        if has_quorum {
            self.quorum.cancel();
        } else if now >= since + READS_UNTIL_US {
            let message = format!("peers {running:?} run, but have no quorum since a removal");
            return Err(violated("removal-keeps-quorum", message));
        } else {
            for peer in running {
                self.workload.send(&self.sim, peer, READ, 1);
            }
        }
        Ok(())
    }
}
