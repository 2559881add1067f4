//! Reports damage for a day after its repair, because a disk that has failed once often fails again.

use std::sync::atomic::Ordering;

use ipfs_cluster_protocol::{api::overview::Severity, time::Timestamp, units::format_count};
use serde::{Deserialize, Serialize};

use super::CopyLedger;
use crate::monitor::OwnProblem;

/// Time without a further repair after which the problem ends, in milliseconds.
const MEMORY_MS: u64 = 24 * 3600 * 1000;
/// Number of bad blocks from which a disk is suspect. A power failure can tear a few.
const SUSPECT_BLOCKS: u64 = 5;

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
        let blocks = blocks.max(ledger.repaired_blocks.load(Ordering::Relaxed));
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
    use super::*;

    #[test]
    fn warning_ends_with_clean_pass_or_quiet_day() {
        let (ledger, mut repairs, now) = (CopyLedger::default(), Repairs::default(), Timestamp(9));
        let severity =
            |repairs: &Repairs, at| Some(repairs.problem("a", Some(Timestamp(at)))?.severity);
        ledger
            .repaired_blocks
            .store(SUSPECT_BLOCKS, Ordering::Relaxed);
        repairs.update(&ledger, now);
        repairs.update(&ledger, now.plus_ms(MEMORY_MS - 1));
        assert_eq!(severity(&repairs, 8), Some(Severity::Warning));
        assert_eq!(severity(&repairs, 10), Some(Severity::Info));
        repairs.update(&ledger, now.plus_ms(MEMORY_MS));
        assert_eq!(severity(&repairs, 8), None);
    }
}
