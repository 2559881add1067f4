//! Reports changes on the local IPFS node to the cluster: removed pins and learned sizes.
//!
//! The cluster deletes a tombstone after the IPFS nodes have removed the pin. Placement, repair and
//! space reservations use the size of a pin from its first report on.
//!
//! The IPFS node measures the size while it fetches the pin. The embedded node counts the bytes,
//! and Kubo reports them in the last line of `pin/add`. A `dag/stat` would read every block again.
//!
//! The holders of a pin report its size in turns, starting with the first allocation. The others
//! usually find the size in the state before their turn.

use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_protocol::{
    command::{LEVEL_SIZES, LearnedSize},
    id::{PeerId, PinSeq, Rev},
    limits,
    pin::Pin,
    rpc::WriteRequest,
    state::{
        StateHeader,
        query::{self, StoredPin},
    },
};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::{Cluster, ClusterError};
use crate::tracker::{MeasuredSize, RemovalReport};

/// Time in which removals are collected into one report.
const REMOVAL_BATCH_DELAY: Duration = Duration::from_millis(50);
/// Delay before a rejected removal report is sent again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Reports removed pins until the tracker stops. The tracker repeats a report until the state
/// contains it.
pub async fn report_removals(cluster: Cluster, mut removals: mpsc::Receiver<RemovalReport>) {
    while let Some(first) = removals.recv().await {
        sleep(REMOVAL_BATCH_DELAY).await;
        let mut reports = BTreeMap::from([(first.seq, first)]);
        while reports.len() < limits::REMOVED_SEQS_MAX
            && let Ok(more) = removals.try_recv()
        {
            reports.insert(more.seq, more);
        }
        for (as_of, seqs) in group_reports(reports.into_values().collect()) {
            let report = WriteRequest::ReportRemoved { as_of, seqs };
            while let Err(e) = cluster.write(report.clone()).await {
                tracing::debug!(error = %e, "failed to report removed pins");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Groups the reports by the revision for which they are valid, into as few groups as possible.
///
/// The state machine ignores a report that is older than the last change of the pin. A report must
/// not claim a later revision than the one that the tracker has read.
fn group_reports(mut reports: Vec<RemovalReport>) -> Vec<(Rev, Vec<PinSeq>)> {
    reports.sort_by_key(|report| report.as_of);
    let mut groups = Vec::new();
    while let Some(as_of) = reports.first().map(|oldest| oldest.as_of) {
        let (covered, later): (Vec<_>, Vec<_>) = reports
            .into_iter()
            .partition(|report| report.rev <= as_of || report.as_of == as_of);
        groups.push((as_of, covered.iter().map(|report| report.seq).collect()));
        reports = later;
    }
    groups
}

/// Maximum number of waiting sizes. Further ones are dropped.
const QUEUED_SIZES_MAX: usize = 16 * 1024;
/// Maximum number of reports of one size.
const SIZE_REPORTS_MAX: u32 = 3;
/// Interval between two size reports.
const SIZE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between the turns of two holders.
const TURN_DELAY: Duration = Duration::from_secs(10);
/// Last turn of a holder. Further holders share it.
const TURN_MAX: u32 = 60;
/// Delay after which the state contains a reported size, unless the report was lost.
const REPEAT_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
struct PendingSize {
    bytes: u64,
    due: Instant,
    /// Whether `due` is the turn of this peer.
    delayed: bool,
    /// Number of reports so far.
    reports: u32,
}

/// Reports measured sizes until the tracker stops.
pub async fn report_sizes(cluster: Cluster, mut measured: mpsc::Receiver<MeasuredSize>) {
    let mut reporter = SizeReporter {
        cluster,
        pending: BTreeMap::new(),
    };
    let mut timer = interval(SIZE_REPORT_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = timer.tick(), if !reporter.pending.is_empty() => {
                if let Err(e) = reporter.report_due().await {
                    tracing::debug!(error = %e, "failed to report sizes of pins");
                }
            }
            size = measured.recv() => match size {
                Some(size) => reporter.add(size),
                None => return,
            },
        }
    }
}

struct SizeReporter {
    cluster: Cluster,
    pending: BTreeMap<PinSeq, PendingSize>,
}

impl SizeReporter {
    fn add(&mut self, MeasuredSize { seq, bytes }: MeasuredSize) {
        if self.pending.len() < QUEUED_SIZES_MAX {
            let pending = PendingSize {
                bytes,
                due: Instant::now(),
                delayed: false,
                reports: 0,
            };
            self.pending.insert(seq, pending);
        }
    }

    async fn report_due(&mut self) -> Result<(), ClusterError> {
        let now = Instant::now();
        let due = self
            .pending
            .iter()
            .filter(|(_, pending)| pending.due <= now);
        let due = due.map(|(seq, _)| *seq);
        let due: Vec<PinSeq> = due.take(limits::SIZES_PER_REPORT_MAX).collect();
        if due.is_empty() {
            return Ok(());
        }
        let seqs = due.clone();
        let read = self.cluster.read_state(move |state| {
            let stored = query::pins_or_tombstones(state, &seqs)?.into_iter();
            let pins = stored.filter_map(StoredPin::live);
            let pins: BTreeMap<PinSeq, Pin> = pins.map(|pin| (pin.seq, pin)).collect();
            let level = StateHeader::load(state)?.feature_level;
            Ok((level, query::members(state)?, pins))
        });
        let (feature_level, members, pins) = read.await?;
        let members: Vec<PeerId> = members.into_iter().map(|member| member.peer).collect();
        // Only the leader raises the feature level, with its own report.
        let is_supported = feature_level >= LEVEL_SIZES || self.cluster.is_leader();
        let mut sizes = Vec::new();
        for seq in due {
            let pin = pins.get(&seq).filter(|_| is_supported);
            sizes.extend(self.next_report(seq, pin, &members, now));
        }
        if !sizes.is_empty() {
            let report = WriteRequest::ReportSizes { sizes };
            self.cluster.write(report).await?;
        }
        Ok(())
    }

    /// Returns the report of a size if it is the turn of this peer. Drops a size that the state
    /// contains or no longer needs.
    fn next_report(
        &mut self,
        seq: PinSeq,
        pin: Option<&Pin>,
        members: &[PeerId],
        now: Instant,
    ) -> Option<LearnedSize> {
        let Some(pin) = pin.filter(|pin| pin.spec.needs_size()) else {
            self.pending.remove(&seq);
            return None;
        };
        let pending = self.pending.get_mut(&seq)?;
        let turn = reporting_turn(pin, &self.cluster.0.local_peer, members);
        if turn > 0 && !pending.delayed {
            pending.delayed = true;
            pending.due = now + TURN_DELAY * turn;
            return None;
        }
        // Without its size, the pin of a tenant would stay pending.
        let is_paid = pin
            .claims
            .as_ref()
            .is_some_and(|claims| claims.of_tenants > 0);
        if pending.reports >= SIZE_REPORTS_MAX && !is_paid {
            self.pending.remove(&seq);
            return None;
        }
        pending.reports = pending.reports.saturating_add(1);
        pending.due = now + REPEAT_DELAY;
        Some(LearnedSize {
            seq,
            rev: pin.rev,
            bytes: pending.bytes,
        })
    }
}

/// Returns the number of holders that report the size of a pin before this peer.
fn reporting_turn(pin: &Pin, local_peer: &PeerId, members: &[PeerId]) -> u32 {
    let position = |peers: &[PeerId]| peers.iter().position(|peer| peer == local_peer);
    let turn = if pin.allocations.is_empty() {
        // All members hold the pin. Each pin starts with another member.
        let count = members.len().max(1);
        let first = usize::try_from(pin.seq.0 % count as u64).unwrap_or(0);
        position(members).map(|at| (at + count - first) % count)
    } else {
        position(&pin.allocations)
    };
    let last = pin.allocations.len().max(members.len());
    u32::try_from(turn.unwrap_or(last))
        .unwrap_or(u32::MAX)
        .min(TURN_MAX)
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::{
        id::Rev,
        pin::{PinSpec, Replication},
        time::Timestamp,
    };
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    fn report(seq: u64, rev: u64, as_of: u64) -> RemovalReport {
        RemovalReport {
            seq: PinSeq(seq),
            rev: Rev(rev),
            as_of: Rev(as_of),
        }
    }

    #[test]
    fn changes_before_oldest_snapshot_share_one_report() {
        let groups = group_reports(vec![report(1, 3, 9), report(2, 4, 7), report(3, 7, 8)]);
        assert_eq!(groups, [(Rev(7), vec![PinSeq(2), PinSeq(3), PinSeq(1)])]);
    }

    #[test]
    fn change_after_oldest_snapshot_gets_separate_report() {
        let groups = group_reports(vec![report(1, 4, 4), report(2, 6, 6), report(3, 2, 6)]);
        let expected = [
            (Rev(4), vec![PinSeq(1), PinSeq(3)]),
            (Rev(6), vec![PinSeq(2)]),
        ];
        assert_eq!(groups, expected);
    }

    fn pin(seq: u64, on: &[u8]) -> Pin {
        let cid = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi";
        Pin {
            seq: PinSeq(seq),
            rev: Rev(1),
            spec: PinSpec::new(cid.parse().unwrap(), Replication::Everywhere),
            allocations: on.iter().map(|n| peer(*n)).collect(),
            target_copies: 0,
            submitted_at: Timestamp(0),
            claims: None,
        }
    }

    #[test]
    fn holders_report_size_in_distinct_turns() {
        let members = [peer(1), peer(2), peer(3)];
        let turns = |pin: &Pin| [1, 2, 3].map(|n| reporting_turn(pin, &peer(n), &members));
        assert_eq!(turns(&pin(0, &[3, 1])), [1, 3, 0]);
        assert_eq!(turns(&pin(0, &[])), [0, 1, 2]);
        assert_eq!(turns(&pin(1, &[])), [2, 0, 1], "the first member differs");
        assert_eq!(
            reporting_turn(&pin(1, &[1]), &peer(9), &[]),
            1,
            "other peers come last"
        );
    }
}
