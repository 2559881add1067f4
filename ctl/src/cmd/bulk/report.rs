//! Progress and result of a change of many pins.

use std::{collections::BTreeSet, time::Duration};

use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::BulkMode;
use ipfs_cluster_protocol::{
    api::bulk::{BulkResult, FailedLine},
    id::Cid,
    units::{format_count, format_span},
};
use serde::{Serialize, Serializer};

use super::{BulkAction, BulkJob};
use crate::{
    cmd::{repin::print_replaced, status::progress_bar},
    output::{Text, table::printable, units::counted},
};

/// Maximum number of failed, and of kept lines in the JSON output. Stderr gets all failed lines.
const LISTED_FAILURES_MAX: usize = 10_000;
/// Maximum number of different hints that are printed.
const HINTS_MAX: usize = 16;

/// Result of a command.
#[derive(Debug, Serialize)]
pub(in crate::cmd) struct BulkReport {
    #[serde(flatten)]
    pub(in crate::cmd) sum: BulkResult,
    #[serde(skip)]
    action: BulkAction,
    #[serde(rename = "dry_run", serialize_with = "serialize_dry_run")]
    #[serde(skip_serializing_if = "is_real")]
    mode: BulkMode,
    /// Number of the lines that a restore for one tenant has left out.
    #[serde(skip)]
    pub(super) of_others: u64,
    /// Number of failed lines, which can exceed the listed ones.
    #[serde(skip)]
    pub(in crate::cmd) failures: u64,
    /// Number of pins that stay after their unpin, which can exceed the listed ones.
    #[serde(skip)]
    pub(in crate::cmd) kept: u64,
    #[serde(skip)]
    pub(in crate::cmd) elapsed: Duration,
    /// Binary CIDs of all imported pins.
    #[serde(skip)]
    pub(in crate::cmd) imported: Vec<Box<[u8]>>,
}

fn is_real(mode: &BulkMode) -> bool {
    !mode.dry_run
}

fn serialize_dry_run<S: Serializer>(mode: &BulkMode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bool(mode.dry_run)
}

impl Text for BulkReport {
    fn text(&self) -> String {
        let BulkResult {
            lines,
            applied,
            unchanged,
            raised,
            ..
        } = &self.sum;
        let applied = applied.saturating_sub(raised + self.kept);
        let pins = counted(*lines, "pin");
        let [lines, applied, unchanged, failed] =
            [*lines, applied, *unchanged, self.failures].map(format_count);
        if self.action == BulkAction::Restore && self.mode.dry_run {
            let differ = match self.mode.if_absent {
                true => "",
                false => " or differ",
            };
            let failed = match self.failures {
                0 => String::new(),
                _ => format!(", {failed} failed"),
            };
            let weaker = count_if_any(*raised, "have weaker options or fewer names");
            return format!(
                "{pins} in the file: {applied} are missing from the cluster{differ}{weaker}, \
                 {unchanged} are unchanged{failed}.\n"
            );
        }
        let verb = match self.action {
            BulkAction::Pin | BulkAction::Import if !self.mode.dry_run => "accepted",
            BulkAction::Pin | BulkAction::Import => "pinned",
            BulkAction::Unpin => "unpinned",
            BulkAction::Restore => "restored",
        };
        let would = if self.mode.dry_run { "would be " } else { "" };
        let elapsed = format_span(self.elapsed);
        let raised = count_if_any(*raised, &format!("{would}raised"));
        let keepers = match self
            .sum
            .kept
            .iter()
            .any(|line| !line.removed_names.is_empty())
        {
            true => "owners or names",
            false => "owners",
        };
        let kept = count_if_any(self.kept, &format!("{would}kept by other {keepers}"));
        format!(
            "{lines} lines: {applied} {would}{verb}{raised}{kept}, {unchanged} unchanged, \
             {failed} failed ({elapsed})\n"
        )
    }
}

/// Returns a further part of a summary, or an empty text for a count of 0.
pub(in crate::cmd) fn count_if_any(count: u64, words: &str) -> String {
    match count {
        0 => String::new(),
        count => format!(", {} {words}", format_count(count)),
    }
}

/// Request and its result.
#[derive(Debug, Default)]
pub(super) struct SentBatch {
    pub(super) body: Vec<u8>,
    /// Numbers of the sent lines in the file, and their CIDs if known.
    pub(super) lines: Vec<(u64, Option<Cid>)>,
    /// Lines that are invalid and not sent.
    pub(super) failed: Vec<FailedLine>,
    /// Number of the lines of other tenants, which are not sent.
    pub(super) of_others: usize,
    /// Number of the last line.
    pub(super) last_line: u64,
    /// Number of all pins, or 0 if it is unknown.
    pub(super) expected: u64,
    pub(super) result: BulkResult,
}

/// Progress of a command.
pub(super) struct Progress {
    pub(super) report: BulkReport,
    /// Line of the file up to which all lines have a result.
    last_line: u64,
    pub(super) bar: ProgressBar,
    /// Printed hints.
    hints: BTreeSet<String>,
}

impl Progress {
    pub(super) fn new(job: &BulkJob) -> Self {
        Self {
            report: BulkReport {
                sum: BulkResult::default(),
                action: job.action,
                mode: job.mode,
                of_others: 0,
                failures: 0,
                kept: 0,
                elapsed: Duration::ZERO,
                imported: Vec::new(),
            },
            last_line: 0,
            bar: progress_bar(match job.action {
                BulkAction::Import => {
                    "{spinner} {human_pos} of {human_len} pins, {per_sec} {elapsed}"
                }
                _ => "{spinner} {human_pos} lines, {per_sec} {elapsed}",
            }),
            hints: BTreeSet::new(),
        }
    }

    /// Adds the result of a batch, and prints its failed lines.
    pub(super) fn add(&mut self, batch: SentBatch) {
        let result = batch.result;
        self.bar.suspend(|| {
            result
                .replaced
                .iter()
                .for_each(|pin| print_replaced(pin, self.report.mode.dry_run))
        });
        self.report.of_others += count(batch.of_others);
        let sum = &mut self.report.sum;
        sum.lines += result.lines + count(batch.failed.len());
        sum.applied += result.applied;
        sum.unchanged += result.unchanged;
        sum.raised += result.raised;
        let kept = result
            .kept
            .iter()
            .filter(|line| line.unknown_name.is_none());
        self.report.kept += count(kept.count());
        let room = LISTED_FAILURES_MAX.saturating_sub(sum.deleted_versions.len());
        sum.deleted_versions
            .extend(result.deleted_versions.into_iter().take(room));
        let mut lines = batch.lines;
        let room = LISTED_FAILURES_MAX.saturating_sub(sum.kept.len());
        for mut kept in result.kept.into_iter().take(room) {
            let at = usize::try_from(kept.line)
                .ok()
                .and_then(|n| n.checked_sub(1));
            kept.line = at.and_then(|at| lines.get(at)).map_or(0, |line| line.0);
            sum.kept.push(kept);
        }
        let number_in_file = |failed: FailedLine| {
            let at = usize::try_from(failed.line).unwrap_or(usize::MAX);
            let line = at.checked_sub(1).and_then(|at| lines.get_mut(at));
            let number = line.map(|(number, cid)| {
                *cid = None;
                *number
            });
            FailedLine {
                line: number.unwrap_or_default(),
                ..failed
            }
        };
        let sent = result.failed.into_iter().map(number_in_file);
        let mut failed: Vec<FailedLine> = batch.failed.into_iter().chain(sent).collect();
        failed.sort_by_key(|failed| failed.line);
        if self.report.action == BulkAction::Import {
            let cids = lines.iter().filter_map(|(_, cid)| *cid);
            let cids = cids.map(|cid| cid.0.to_bytes().into_boxed_slice());
            self.report.imported.extend(cids);
        }
        for line in failed {
            self.report.failures += 1;
            self.print_failure(&line);
            if self.report.sum.failed.len() < LISTED_FAILURES_MAX {
                self.report.sum.failed.push(line);
            }
        }
        self.last_line = self.last_line.max(batch.last_line);
        let done = self.report.sum.lines;
        self.bar.set_length(batch.expected.max(done));
        self.bar.set_position(done);
    }

    fn print_failure(&mut self, failed: &FailedLine) {
        let is_new = !failed.hint.is_empty()
            && self.hints.len() < HINTS_MAX
            && self.hints.insert(failed.hint.clone());
        self.bar.suspend(|| {
            eprintln!("{}", describe_failure(failed));
            if is_new {
                eprintln!("next: {}", failed.hint);
            }
        });
    }

    /// Prints how much was processed, and returns whether it was anything. CIDs in the arguments have
    /// no lines.
    pub(super) fn print_position(&self) -> bool {
        self.bar.finish_and_clear();
        match (self.report.action, self.report.sum.lines, self.last_line) {
            (BulkAction::Import, 0, _) => return false,
            (BulkAction::Import, pins, _) => eprintln!("stopped after {}", counted(pins, "pin")),
            (_, _, 0) => return false,
            (_, _, line) => eprintln!("stopped after line {}", format_count(line)),
        }
        true
    }

    /// Prints how much was processed, and how to continue.
    pub(super) fn print_stop(&self) {
        let BulkReport { action, mode, .. } = &self.report;
        if self.print_position() && !mode.dry_run {
            eprintln!(
                "next: {}",
                match action {
                    BulkAction::Pin => "repeat the command with --if-absent",
                    BulkAction::Import => "repeat the command to continue",
                    BulkAction::Unpin | BulkAction::Restore => "repeat the command",
                }
            );
        }
    }
}

/// Returns the message of a failed line. CIDs in the arguments have line 0.
pub(super) fn describe_failure(failed: &FailedLine) -> String {
    let mut text = match failed.line {
        0 => String::new(),
        line => format!("line {line}: "),
    };
    if !failed.cid.is_empty() {
        text.push_str(&format!("{}: ", failed.cid));
    }
    printable(&(text + &failed.message))
}

fn count(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";

    #[test]
    fn summary_names_the_change() {
        let report = |action, dry_run| BulkReport {
            sum: BulkResult {
                replaced: Vec::new(),
                lines: 1_204_113,
                applied: 1_204_100,
                unchanged: 12,
                failed: Vec::new(),
                kept: Vec::new(),
                deleted_versions: Vec::new(),
                without_trash: 0,
                raised: 0,
            },
            action,
            mode: BulkMode {
                dry_run,
                if_absent: true,
                ..BulkMode::default()
            },
            of_others: 0,
            failures: 1,
            kept: 0,
            elapsed: Duration::from_millis(29_400),
            imported: Vec::new(),
        };
        assert_eq!(
            report(BulkAction::Pin, false).text(),
            "1,204,113 lines: 1,204,100 accepted, 12 unchanged, 1 failed (29s)\n"
        );
        assert_eq!(
            report(BulkAction::Restore, true).text(),
            "1,204,113 pins in the file: 1,204,100 are missing from the cluster, 12 are unchanged, \
             1 failed.\n"
        );
        let mut restored = report(BulkAction::Restore, false);
        restored.sum.raised = 100;
        let counts = "1,204,000 restored, 100 raised, 12 unchanged";
        assert!(restored.text().contains(counts), "{}", restored.text());
    }

    #[test]
    fn failures_name_line_and_cid() {
        let failed = |line, cid: &str| {
            describe_failure(&FailedLine {
                line,
                cid: cid.to_owned(),
                code: 400,
                message: "a\nb".to_owned(),
                hint: String::new(),
            })
        };
        assert_eq!(failed(17, CID), format!("line 17: {CID}: a b"));
        assert_eq!(
            (failed(0, CID), failed(2, "")),
            (format!("{CID}: a b"), "line 2: a b".into())
        );
    }
}
