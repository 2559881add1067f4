//! Reports damage for a day after its repair, because a disk that has failed once often fails again.

use hashlink::LinkedHashMap;
use ipfs_cluster_ipfs::integrity::PinReport;
use ipfs_cluster_protocol::{
    api::overview::Severity, id::Cid, time::Timestamp, units::format_count,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::CopyLedger;
use crate::monitor::OwnProblem;

/// Time without a further repair after which the problem ends, in milliseconds.
const MEMORY_MS: u64 = 24 * 3600 * 1000;
/// Number of bad blocks from which a disk is suspect. A power failure can tear a few.
const SUSPECT_BLOCKS: u64 = 5;
/// Maximum number of remembered repaired blocks.
const RECENT_BLOCKS_MAX: usize = 1024;

/// Number of the blocks that walks through copies have replaced since the start, and the times of the last ones.
#[derive(Debug, Default)]
pub(super) struct RepairedBlocks(Mutex<(u64, LinkedHashMap<Cid, Instant>)>);

impl RepairedBlocks {
    /// Counts the repairs of a walk, except those that another walk has reported since its start.
    pub(super) fn add(&self, report: &PinReport, started_at: Instant) {
        let (count, recent) = &mut *self.0.lock();
        let mut repaired = report.repaired;
        for cid in &report.repaired_blocks {
            if recent.insert(*cid, Instant::now()) >= Some(started_at) {
                repaired = repaired.saturating_sub(1);
            }
            if recent.len() > RECENT_BLOCKS_MAX {
                recent.pop_front();
            }
        }
        *count += repaired;
    }
}

/// Repairs since the last day without any.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Repairs {
    last_at: Timestamp,
    copies: u64,
    blocks: u64,
    /// Numbers of the ledger at the last update. They start at 0 with each process.
    #[serde(skip)]
    counted: (u64, u64),
}

impl Repairs {
    pub(super) fn update(&mut self, ledger: &CopyLedger, now: Timestamp) {
        if self.last_at.0.abs_diff(now.0) >= MEMORY_MS {
            (self.copies, self.blocks) = (0, 0);
        }
        let [[_, copies], [_, blocks]] = ledger.damage_counts();
        // The embedded node and a walk often replace the same block.
        let blocks = blocks.max(ledger.repaired_blocks.0.lock().0);
        let before = std::mem::replace(&mut self.counted, (copies, blocks));
        if before != self.counted {
            self.copies = self.copies.saturating_add(copies - before.0);
            self.blocks = self.blocks.saturating_add(blocks - before.1);
            self.last_at = now;
        }
    }

    /// Returns the problem. `verified_at` is the start of the last pass over all copies.
    pub(super) fn problem(&self, peer: &str, verified_at: Option<Timestamp>) -> Option<OwnProblem> {
        let damage = match (self.blocks, self.copies) {
            (0, 0) => return None,
            (0, 1) => "1 damaged copy".to_owned(),
            (0, copies) => format!("{} damaged copies", format_count(copies)),
            (1, _) => "1 damaged block".to_owned(),
            (blocks, _) => format!("{} damaged blocks", format_count(blocks)),
        };
        let is_suspect = self.blocks >= SUSPECT_BLOCKS && verified_at < Some(self.last_at);
        Some(OwnProblem::new(
            if is_suspect {
                Severity::Warning
            } else {
                Severity::Info
            },
            format!("{peer} has lately repaired {damage}"),
            format!(
                "check its disk, then hash all copies: ipfs-cluster-ctl verify --peer {peer} --wait"
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ipfs_cluster_protocol::content::options::ImportOptions;
    use ipfs_cluster_tests::import_file;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_walks_count_a_block_once() {
        let (root, _) = import_file(&"block".to_owned().into(), &ImportOptions::default());
        let (blocks, mut report) = (RepairedBlocks::default(), PinReport::default());
        (report.repaired, report.repaired_blocks) = (1, vec![root.cid]);
        for expected in [1, 2] {
            let started_at = Instant::now();
            blocks.add(&report, started_at);
            blocks.add(&report, started_at);
            assert_eq!(blocks.0.lock().0, expected);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }

    #[test]
    fn warning_ends_with_clean_pass_or_quiet_day() {
        let (ledger, mut repairs, now) = (CopyLedger::default(), Repairs::default(), Timestamp(9));
        let severity =
            |repairs: &Repairs, at| Some(repairs.problem("a", Some(Timestamp(at)))?.severity);
        ledger.repaired_blocks.0.lock().0 = SUSPECT_BLOCKS;
        repairs.update(&ledger, now);
        repairs.update(&ledger, now.plus_ms(MEMORY_MS - 1));
        assert_eq!(severity(&repairs, 8), Some(Severity::Warning));
        assert_eq!(severity(&repairs, 10), Some(Severity::Info));
        repairs.update(&ledger, now.plus_ms(MEMORY_MS));
        assert_eq!(severity(&repairs, 8), None);
    }
}
