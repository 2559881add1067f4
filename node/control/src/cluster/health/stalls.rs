//! Detects tasks of this peer that make no progress although they wait for no client, peer or IPFS
//! node. Only a restart of the peer helps then.

use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_consensus::{Consensus, RaftStatus};
use ipfs_cluster_protocol::id::{LogIndex, PinSeq};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::tracker::Tracker;

/// Interval between two checks of a task.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time without progress after which a task is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Detector with the start of the pending check of each task.
#[derive(Debug, Default)]
pub(crate) struct StallDetector(Mutex<BTreeMap<&'static str, Instant>>);

impl StallDetector {
    fn begin(&self, task: &'static str) {
        self.0.lock().insert(task, Instant::now());
    }

    fn end(&self, task: &'static str) {
        self.0.lock().remove(task);
    }

    /// Returns the tasks without progress, and the time since their last progress.
    pub(crate) fn stalled(&self) -> Vec<(&'static str, Duration)> {
        let pending = self.0.lock();
        let ages = pending.iter().map(|(task, since)| (*task, since.elapsed()));
        ages.filter(|(_, age)| *age >= STALLED_AFTER).collect()
    }

    /// Checks the tasks of this peer until it stops.
    pub(crate) async fn run(&self, consensus: &Consensus, tracker: &Tracker) {
        tokio::join!(
            self.check_state_reads(consensus),
            self.check_state_machine(consensus),
            self.check_tracker(consensus, tracker)
        );
    }

    async fn check_state_reads(&self, consensus: &Consensus) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.begin("state");
            // An error stops the peer in another place.
            let _ = consensus.state().read(|_| Ok(())).await;
            self.end("state");
        }
    }

    /// Checks that the state machine applies the committed entries in the log of this peer.
    async fn check_state_machine(&self, consensus: &Consensus) {
        const TASK: &str = "state machine";
        let mut waiting_at = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let status = consensus.status().borrow().clone();
            let waiting = waiting_index(&status);
            if waiting.is_none() {
                self.end(TASK);
            } else if waiting != waiting_at {
                self.begin(TASK);
            }
            waiting_at = waiting;
        }
    }

    async fn check_tracker(&self, consensus: &Consensus, tracker: &Tracker) {
        loop {
            sleep(CHECK_INTERVAL).await;
            // The tracker starts after the recovery.
            if !consensus.status().borrow().recovering {
                self.begin("tracker");
                // No pin has this number, so the request costs nothing.
                let _ = tracker.attempts(PinSeq(0)).await;
                self.end("tracker");
            }
        }
    }
}

/// Returns the last applied entry if the next one is available and committed.
fn waiting_index(status: &RaftStatus) -> Option<LogIndex> {
    let available = status.committed.min(status.last_index);
    (status.applied < available).then_some(status.applied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_pending_checks_count_as_stalled() {
        let checks = StallDetector::default();
        checks.begin("state");
        checks.begin("tracker");
        sleep(STALLED_AFTER - Duration::from_secs(1)).await;
        assert_eq!(checks.stalled(), []);
        checks.end("state");
        sleep(Duration::from_secs(5)).await;
        assert_eq!(checks.stalled(), [("tracker", Duration::from_secs(64))]);
    }

    #[test]
    fn missing_entries_are_no_task_of_the_state_machine() {
        let status = |applied, last_index, committed| RaftStatus {
            applied: LogIndex(applied),
            last_index: LogIndex(last_index),
            committed: LogIndex(committed),
            ..RaftStatus::default()
        };
        assert_eq!(waiting_index(&status(5, 9, 7)), Some(LogIndex(5)));
        assert_eq!(waiting_index(&status(5, 5, 90)), None);
        assert_eq!(waiting_index(&status(7, 9, 7)), None);
    }
}
