//! Result of an import, with the verdict on its sources.

use std::{collections::BTreeMap, fmt::Write as _};

use ipfs_cluster_protocol::{
    api::bulk::FailedLine,
    units::{format_count, format_size, format_span},
};
use serde::Serialize;

use super::{
    account::{Account, Gap, LeftOut},
    copies::Copies,
};
use crate::{
    cmd::bulk::count_if_any,
    exit::ExitReason,
    output::{Text, table::printable, units::counted},
};

/// Result of an import.
#[derive(Debug, Serialize)]
pub(super) struct ImportReport {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    /// Number of pins that the command took from the sources, including the failed ones.
    pins: u64,
    /// Number of new pins. With `--dry-run`, the number of missing pins.
    added: u64,
    /// Number of existing pins that had weaker options.
    raised: u64,
    /// Number of pins that existed before, with at least the wanted options.
    unchanged: u64,
    /// Bytes of an export for pins that lacked them, which can be unchanged ones.
    uploaded: u64,
    /// Number of pins whose content an export lacks, and that have got origins. They can be unchanged ones.
    from_origins: u64,
    /// Number of such pins without origins. `copies` does not count them.
    without_source: u64,
    /// Pins that the cluster rejected.
    failed: Vec<FailedLine>,
    /// Number of all entries in the sources.
    entries: u64,
    /// Number of entries that the cluster accepted.
    taken: u64,
    left_out: BTreeMap<LeftOut, u64>,
    gaps: Vec<Gap>,
    /// Number of pins that keep another name or other metadata than an entry has.
    other_labels: u64,
    /// Number of names in the sources that are further names of their pins.
    further_names: u64,
    #[serde(skip)]
    lacks_labels: bool,
    /// Number of CIDs outside the columns that the user selected.
    other_cids: u64,
    /// Whether the sources can have further pins, which the command has not selected.
    is_selection: bool,
    /// State of all pins in the source. `None` with `--dry-run`.
    #[serde(flatten)]
    copies: Option<Copies>,
    /// Whether nothing of the selected pins would be lost, apart from `left_out`. `None` without `--wait`.
    complete: Option<bool>,
    #[serde(skip)]
    failures: u64,
    #[serde(skip)]
    elapsed: String,
}

impl ImportReport {
    pub(super) fn new(mut account: Account, copies: Option<Copies>, has_waited: bool) -> Self {
        if has_waited {
            account.distrust_empty_sources();
        }
        let mut report = Self {
            dry_run: copies.is_none(),
            entries: account.entries(),
            pins: account.sent.lines,
            added: account.sent.applied.saturating_sub(account.sent.raised),
            raised: account.sent.raised,
            unchanged: account.sent.unchanged,
            uploaded: account.uploaded,
            from_origins: account.from_origins,
            without_source: account.without_source,
            failed: account.sent.failed,
            taken: account.sent.lines.saturating_sub(account.failures),
            left_out: account.left_out,
            gaps: account.gaps,
            other_labels: account.other_labels.pins,
            further_names: account.other_labels.further_names,
            lacks_labels: account.other_labels.is_any_lacking,
            other_cids: account.other_cids,
            is_selection: account.is_selection || account.is_of_tenant,
            copies,
            complete: None,
            failures: account.failures,
            elapsed: format_span(account.elapsed),
        };
        let is_fetched = report.copies.as_ref().is_some_and(|c| c.fetching == 0);
        let is_complete = is_fetched && report.exit_reason() == ExitReason::Success;
        report.complete = has_waited.then_some(is_complete);
        report
    }

    pub(super) fn exit_reason(&self) -> ExitReason {
        match &self.copies {
            _ if self.failures > 0 => ExitReason::ServerError,
            _ if !self.gaps.is_empty() => ExitReason::ProblemFound,
            Some(copies) if copies.missing + copies.unchecked > 0 => ExitReason::ProblemFound,
            _ if self.complete == Some(false) => ExitReason::WaitTimeout,
            _ => ExitReason::Success,
        }
    }

    /// Returns the steps that are necessary for a positive verdict.
    pub(super) fn next_steps(&self) -> Vec<&str> {
        let mut steps: Vec<&str> = self.gaps.iter().map(|gap| gap.next.as_str()).collect();
        steps.dedup();
        let Some(copies) = &self.copies else {
            return steps;
        };
        if self.lacks_labels {
            steps.push("keep a list of the source for the other names and metadata");
        }
        if copies.fetching > 0 {
            steps.push("keep the source running, and repeat the command with --wait");
        }
        if copies.unchecked > 0 {
            steps.push("keep the source, upgrade the peer, and repeat the command");
        }
        if copies.removed > 0 {
            steps.push("keep the source, and repeat the command to bring back the removed pins");
        }
        if copies.missing > copies.removed {
            steps.push(
                "keep the source, and find the cause with `ipfs-cluster-ctl pin explain CID`; \
                 --origin names a gateway or an IPFS node that has the content, not a cluster peer",
            );
        }
        steps
    }

    fn source_text(&self) -> String {
        let (entries, taken) = (counted(self.entries, "entry"), format_count(self.taken));
        let left_out = self.left_out.values().sum();
        let unread = self.entries.saturating_sub(self.pins + left_out);
        let others = [
            (left_out, "left out"),
            (self.failures, "failed"),
            (unread, "not read"),
        ];
        let others = others.map(|(count, words)| count_if_any(count, words));
        let would = match self.copies {
            Some(_) => "",
            None => "would be ",
        };
        let others = others.concat();
        let mut text = format!("source: {entries}, {taken} {would}taken{others}\n");
        let reasons = self.left_out.iter();
        let reasons = reasons.map(|(reason, count)| count_if_any(*count, reason.words()));
        if let Some(reasons) = reasons.collect::<String>().strip_prefix(", ") {
            let _ = writeln!(text, "left out: {reasons}");
        }
        if self.other_labels > 0 {
            let pins = counted(self.other_labels, "pin");
            let _ = writeln!(text, "not shown: another name or other metadata for {pins}");
        }
        if self.further_names > 0 {
            let names = counted(self.further_names, "further name");
            let _ = writeln!(text, "also named: these pins have {names} from the source");
        }
        if self.other_cids > 0 {
            let cids = counted(self.other_cids, "CID");
            let _ = writeln!(text, "not taken: {cids} in other columns");
        }
        text
    }

    fn verdict(&self) -> &'static str {
        let may_have_content =
            |reason: &LeftOut| matches!(reason, LeftOut::Expired | LeftOut::Unfinished);
        match self.complete {
            None => "The copies are unchecked; for a verdict, repeat the command with --wait.",
            Some(true) if self.is_selection => {
                "Each selected pin has all copies; keep the source for its other pins."
            }
            Some(true) if self.other_cids > 0 => {
                "Each pin of the selected column has all copies; the other columns are unchecked."
            }
            Some(true) if self.left_out.keys().any(may_have_content) => {
                "Each pin that was taken has all copies; only the source may have the content that is left out."
            }
            Some(true) if self.other_labels > 0 => {
                "No content of the source would be lost: each of its pins has all copies."
            }
            Some(true) => "Nothing of the source would be lost: each of its pins has all copies.",
            Some(false) => "Keep the source: a part of it could be lost.",
        }
    }
}

fn copies_text(copies: &Copies, is_hashed: bool) -> String {
    let state = if is_hashed { "safe" } else { "reported" };
    let [safe, fetching, missing] =
        [copies.safe, copies.fetching, copies.missing].map(format_count);
    let mut text =
        format!("copies: {safe} {state}, {fetching} still fetching, {missing} not found\n");
    let groups = copies.pins_by_copies.iter().rev().map(|(copies, pins)| {
        count_if_any(
            *pins,
            &format!("with {}", counted((*copies).into(), "copy")),
        )
    });
    if let Some(groups) = groups.collect::<String>().strip_prefix(", ") {
        let _ = writeln!(text, "pins now: {groups}");
    }
    if copies.unchecked > 0 {
        let _ = writeln!(text, "pins not checked: {}", copies.unchecked);
    }
    for pin in &copies.not_found {
        let line = format!("not found: {} {}: {}", pin.cid, pin.name, pin.error);
        let _ = writeln!(text, "{}", printable(&line));
    }
    text
}

impl Text for ImportReport {
    fn text(&self) -> String {
        let pins = counted(self.pins, "pin");
        let [added, unchanged, failed] =
            [self.added, self.unchanged, self.failures].map(format_count);
        let (verb, raised) = match self.copies {
            Some(_) => ("added", "raised"),
            None => ("missing from the cluster", "with weaker options"),
        };
        let raised = count_if_any(self.raised, raised);
        let elapsed = &self.elapsed;
        let mut text = format!(
            "{pins}: {added} {verb}{raised}, {unchanged} unchanged, {failed} failed ({elapsed})\n"
        );
        if self.uploaded > 0 {
            let size = format_size(self.uploaded);
            let _ = writeln!(text, "content: {size} uploaded for the pins that lacked it");
        }
        if self.from_origins > 0 {
            let pins = counted(self.from_origins, "pin");
            let _ = writeln!(
                text,
                "content: the peers were told to ask the origins for {pins}"
            );
        }
        text.push_str(&self.source_text());
        text.extend(
            self.copies
                .as_ref()
                .map(|copies| copies_text(copies, self.complete.is_some())),
        );
        if self.without_source > 0 && self.copies.is_some() {
            let pins = counted(self.without_source, "pin");
            let _ = writeln!(
                text,
                "not counted: {pins} whose content the peers have to find elsewhere"
            );
        }
        for gap in &self.gaps {
            let _ = writeln!(text, "incomplete: {}", printable(&gap.problem));
        }
        if self.copies.is_some() {
            let _ = writeln!(text, "{}", self.verdict());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::copies::MissingPin, *};

    fn account(pins: u64) -> Account {
        let mut account = Account::default();
        (account.sent.lines, account.sent.applied) = (pins, pins);
        account.elapsed = Duration::from_secs(5);
        account
    }

    fn safe(pins: u64) -> Copies {
        Copies {
            safe: pins,
            pins_by_copies: BTreeMap::from([(2, pins)]),
            ..Copies::default()
        }
    }

    #[test]
    fn report_compares_with_the_source() {
        let missing = MissingPin {
            cid: "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi"
                .parse()
                .unwrap(),
            name: "a\nb".to_owned(),
            error: "no progress".to_owned(),
        };
        let mut copies = safe(1_000);
        (copies.fetching, copies.missing, copies.not_found) = (2, 1, vec![missing]);
        copies.pins_by_copies.extend([(1, 2), (0, 1)]);
        let mut account = account(1_003);
        for reason in [LeftOut::Duplicate, LeftOut::Deleted, LeftOut::Deleted] {
            account.leave_out(reason);
        }
        account.add_gap(94, "a page is missing", "add it");
        let report = ImportReport::new(account, Some(copies), true);
        assert_eq!(
            report.text(),
            "1,003 pins: 1,003 added, 0 unchanged, 0 failed (5s)\n\
             source: 1,100 entries, 1,003 taken, 3 left out, 94 not read\n\
             left out: 2 deleted, 1 repeated\n\
             copies: 1,000 safe, 2 still fetching, 1 not found\n\
             pins now: 1,000 with 2 copies, 2 with 1 copy, 1 with 0 copies\n\
             not found: QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi a b: no progress\n\
             incomplete: a page is missing\n\
             Keep the source: a part of it could be lost.\n"
        );
        assert_eq!(report.next_steps()[0], "add it");
    }

    #[test]
    fn only_complete_import_succeeds_after_wait() {
        use ExitReason::{ProblemFound, ServerError, Success, WaitTimeout};
        type Change = fn(&mut Account, &mut Copies);
        let cases: [(Change, _, _); 8] = [
            (|_, _| (), Success, Success),
            (|a, _| a.failures = 1, ServerError, ServerError),
            (|a, _| a.add_gap(0, "", ""), ProblemFound, ProblemFound),
            (|a, _| *a = account(0), ProblemFound, Success),
            (
                |a, _| a.empty_sources.push("a".into()),
                ProblemFound,
                Success,
            ),
            (|_, c| c.missing = 1, ProblemFound, ProblemFound),
            (|_, c| c.unchecked = 1, ProblemFound, ProblemFound),
            (|_, c| c.fetching = 1, WaitTimeout, Success),
        ];
        for (change, after_wait, without_wait) in cases {
            let [waited, unchecked] = [true, false].map(|has_waited| {
                let (mut account, mut copies) = (account(3), safe(3));
                change(&mut account, &mut copies);
                ImportReport::new(account, Some(copies), has_waited)
            });
            assert_eq!(waited.exit_reason(), after_wait, "{waited:?}");
            assert_eq!(waited.complete, Some(after_wait == Success));
            assert_eq!(unchecked.exit_reason(), without_wait, "{unchecked:?}");
            assert!(unchecked.text().contains("The copies are unchecked"));
        }
    }

    #[test]
    fn other_cids_restrict_the_verdict() {
        for (has_selected, line) in [(false, "incomplete: "), (true, "not taken: 2 CIDs")] {
            let mut account = account(3);
            account.add_other_cids(2, "2 CIDs in column 3", has_selected);
            let report = ImportReport::new(account, Some(safe(3)), true);
            assert_eq!(report.complete, Some(has_selected));
            assert!(report.text().contains(line) && !report.text().contains("would be lost"));
        }
    }
}
