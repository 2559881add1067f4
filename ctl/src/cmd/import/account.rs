//! Compares an import with its sources.
//!
//! Each entry of a source is sent to the cluster, left out for a harmless reason, or part of a gap.

use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_protocol::api::bulk::BulkResult;
use serde::Serialize;

use super::{
    copies::Copies,
    labels::{Labels, OtherLabels},
};
use crate::cmd::{backup::Unfinished, bulk::BulkReport};

/// Maximum number of failed lines in the JSON output.
const LISTED_FAILURES_MAX: usize = 10_000;

/// Reason why an entry needs no pin of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum LeftOut {
    Deleted,
    Expired,
    Duplicate,
    /// Shard or list of shards. The pin of the root covers the content.
    ShardPart,
    /// Preview, or upload that had not ended at the time of an export.
    Unfinished,
    /// Request whose content the service could not fetch.
    Failed,
}

impl LeftOut {
    /// Returns the words that follow a number in the report.
    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::Expired => "expired",
            Self::Duplicate => "repeated",
            Self::Unfinished => "previews or unfinished uploads",
            Self::Failed => "failed at the source",
            Self::ShardPart => "parts of sharded pins",
        }
    }
}

/// Part of a source that would be lost, or that the command cannot check.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Gap {
    pub(super) problem: String,
    /// Step that closes the gap.
    pub(super) next: String,
}

/// Sum of all sources of an import.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// Sum of the responses of the cluster.
    pub(super) sent: BulkResult,
    /// Number of failed lines, which can exceed the listed ones.
    pub(super) failures: u64,
    /// Binary CIDs whose copies the command checks.
    pub(super) imported: Vec<Box<[u8]>>,
    pub(super) elapsed: Duration,
    /// Bytes that the command has sent from exports.
    pub(super) uploaded: u64,
    pub(super) left_out: BTreeMap<LeftOut, u64>,
    /// Number of entries that the sources have, but that the command could not read.
    pub(super) unread: u64,
    pub(super) labels: Labels,
    pub(super) other_labels: OtherLabels,
    /// Number of CIDs outside the columns that the user selected.
    pub(super) other_cids: u64,
    /// Whether the command takes only some pins of its source.
    pub(super) is_selection: bool,
    /// Whether the command takes only the part of one tenant from a backup.
    pub(super) is_of_tenant: bool,
    pub(super) gaps: Vec<Gap>,
    /// Restores of backups, each with whether only the copies of its pins are still due.
    pub(super) restores: Vec<(Unfinished, bool)>,
    /// Number of accepted pins whose content a backup lacks, and that have got origins.
    pub(super) from_origins: u64,
    /// Number of such pins without origins. They are not among `imported`.
    pub(super) without_source: u64,
    /// Roots of the mutable files of Kubo nodes.
    pub(super) trees: Vec<String>,
    /// Names of the sources without entries.
    pub(super) empty_sources: Vec<String>,
}

impl Account {
    pub(super) fn new(is_selection: bool) -> Self {
        Self {
            is_selection,
            ..Self::default()
        }
    }

    /// Adds the pins of [`send_changes`](crate::cmd::CommandContext::send_changes).
    pub(super) fn add_sent(&mut self, mut report: BulkReport) {
        self.sent.lines += report.sum.lines;
        self.sent.applied += report.sum.applied;
        self.sent.unchanged += report.sum.unchanged;
        self.sent.raised += report.sum.raised;
        self.sent.failed.append(&mut report.sum.failed);
        self.sent.failed.truncate(LISTED_FAILURES_MAX);
        self.failures += report.failures;
        self.imported.append(&mut report.imported);
        self.elapsed += report.elapsed;
    }

    /// Returns the different CIDs, sorted.
    pub(super) fn take_imported(&mut self) -> Vec<Box<[u8]>> {
        self.imported.sort_unstable();
        self.imported.dedup();
        std::mem::take(&mut self.imported)
    }

    /// Returns the restores, each with whether it is complete. Without a wait, peers may still be pinning the uploaded content.
    pub(super) fn take_restores(
        &mut self,
        copies: &Copies,
        has_waited: bool,
    ) -> Vec<(Unfinished, bool)> {
        let is_fetching = copies.fetching > 0 && (has_waited || self.from_origins > 0);
        let has_copies = copies.missing == 0 && !is_fetching;
        let restores = self.restores.drain(..);
        Vec::from_iter(restores.map(|(restore, is_sent)| (restore, is_sent && has_copies)))
    }

    pub(super) fn leave_out(&mut self, reason: LeftOut) {
        *self.left_out.entry(reason).or_default() += 1;
    }

    /// Adds a gap. `unread` is the number of its entries that were neither sent nor left out, or 0.
    pub(super) fn add_gap(&mut self, unread: u64, problem: impl ToString, next: impl ToString) {
        self.unread = self.unread.saturating_add(unread);
        self.gaps.push(Gap {
            problem: problem.to_string(),
            next: next.to_string(),
        });
    }

    /// Adds CIDs that a list has besides its entries. They are a gap unless the user selected the columns.
    pub(super) fn add_other_cids(&mut self, count: u64, description: &str, has_selected: bool) {
        if has_selected {
            self.other_cids += count;
        } else {
            let next = "add a list of the other CIDs to the command, or import each column of a table with --columns";
            self.add_gap(count, format!("the import left out {description}"), next);
        }
    }

    /// Returns the number of all entries of the sources, as far as it is known.
    pub(super) fn entries(&self) -> u64 {
        let read = self.sent.lines + self.left_out.values().sum::<u64>();
        read.saturating_add(self.unread)
    }

    /// Adds a gap for each source without entries. A wrong token or address has the same result.
    pub(super) fn distrust_empty_sources(&mut self) {
        let mut names = std::mem::take(&mut self.empty_sources);
        if names.is_empty() && self.gaps.is_empty() && self.entries() == 0 {
            names.push("the source".to_owned());
        }
        for name in names {
            let next = "check that the address, the token or the file is the right one";
            self.add_gap(0, format!("{name} has no entries"), next);
        }
    }
}
