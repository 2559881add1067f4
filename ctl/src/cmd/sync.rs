//! `pin sync`: makes the pins of the cluster match a list.
//!
//! Each list has its own claim on its CIDs, and changes and ends no other. A pin that other owners keep
//! after a prune is not a failure, because the list is fulfilled.
//!
//! With older peers, a list marks the claim of the operator instead, so a CID can be in only one list.

mod plan;

use std::{
    collections::{BTreeMap, HashSet},
    fmt::Write as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ctl::client::{BulkMode, Consistency};
use ipfs_cluster_protocol::{
    api::{
        bulk::{BULK_LINES_MAX, FailedLine, KeptLine},
        claim::PinClaims,
        pin::{Pin, PinOptions},
        query::Query,
    },
    id::Cid,
    trash::Removal,
    units::{counted, format_count},
};
use serde::Serialize;
use serde_json::json;

pub(super) use self::plan::adapt_factors;
use self::plan::{PlannedPin, SyncPlan, WantedPins};
use super::{
    CommandContext,
    bulk::{
        BulkAction, BulkInput, BulkJob, BulkReport, CONCURRENT_LOOKUPS, PinSource, count_if_any,
    },
    flags::{PlacementFlags, confirm},
    list::{Columns, Entry},
};
use crate::{
    exit::{CommandError, ExitReason},
    output::{Text, claims::describe_kept, table::printable},
};

/// Maximum number of changes of each kind in the text output.
const PRINTED_CHANGES_MAX: usize = 10;

const NOTES: &str = "\
Each list has its own claim on its pins, and --prune ends only these claims. Without --list, a
list also depends on the path of its file. Options that a line lacks keep their values.";

/// Arguments of `pin sync`.
#[derive(Debug, clap::Args)]
#[command(after_help = NOTES)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is a flag of the command line"
)]
pub(crate) struct SyncArgs {
    /// Read the wanted pins from this file, or from standard input (-), in the formats of
    /// `pin add --from`
    file: PathBuf,
    /// Use these columns of the table for CID and name: numbers or headings, such as 1,3
    #[arg(long, value_name = "CID,NAME")]
    columns: Option<Columns>,
    /// Use this name for the list [default: the name of the file]
    #[arg(long, value_name = "NAME")]
    list: Option<String>,
    /// Unpin the pins that the list no longer contains
    #[arg(long)]
    prune: bool,
    /// Permit --prune with an empty list, which unpins all pins of the list
    #[arg(long, requires = "prune")]
    allow_empty: bool,
    /// Show the changes without making them
    #[arg(long)]
    dry_run: bool,
    /// Make the changes without asking
    #[arg(short, long, conflicts_with = "dry_run")]
    yes: bool,
    #[command(flatten)]
    placement: PlacementFlags,
}

/// Plan and its result.
#[derive(Debug, Serialize)]
struct SyncReport {
    #[serde(flatten)]
    plan: SyncPlan,
    prune: bool,
    /// Whether the changes were made.
    applied: bool,
    failed: Vec<FailedLine>,
    /// Pins of `remove` that other owners keep after a prune.
    kept: Vec<KeptLine>,
    /// Number of such pins, which can exceed the listed ones.
    #[serde(skip)]
    kept_count: u64,
}

impl SyncReport {
    fn new(plan: SyncPlan, prune: bool) -> Self {
        Self {
            plan,
            prune,
            applied: false,
            failed: Vec::new(),
            kept: Vec::new(),
            kept_count: 0,
        }
    }

    /// Stores the failed and the kept lines of the last changes.
    fn set_result(&mut self, sent: BulkReport) {
        (self.failed, self.kept) = (sent.sum.failed, sent.sum.kept);
        let failed: HashSet<Cid> = self
            .failed
            .iter()
            .filter_map(|line| line.cid.parse().ok())
            .collect();
        for pins in [
            &mut self.plan.add,
            &mut self.plan.change,
            &mut self.plan.remove,
        ] {
            pins.retain(|pin| !failed.contains(&pin.cid));
        }

        self.kept_count = sent.kept;
    }

    fn weaker_text(&self) -> String {
        let describe = |pin: &PlannedPin| {
            Some(format!(
                "warning: {} gets {}\n",
                pin.cid,
                printable(pin.weaker.as_ref()?)
            ))
        };
        let mut lines = self.plan.change.iter().filter_map(describe);
        let mut text = String::from_iter(lines.by_ref().take(PRINTED_CHANGES_MAX));
        if let more @ 1.. = lines.count() {
            let _ = writeln!(
                text,
                "warning: {} more get weaker options",
                format_count(more as u64)
            );
        }
        text
    }

    /// Returns the lines for the pins that stay after a prune.
    fn kept_text(&self) -> String {
        let mut text = String::new();
        for kept in self.kept.iter().take(PRINTED_CHANGES_MAX) {
            let _ = writeln!(text, "{}", describe_kept(&kept.cid, &kept.claim));
        }
        if let more @ 1.. = self.kept_count.saturating_sub(PRINTED_CHANGES_MAX as u64) {
            let _ = writeln!(text, "{} more stay pinned", format_count(more));
        }
        if self.prune && self.plan.other_owners > 0 {
            let others = counted(self.plan.other_owners, "pin");
            let _ = writeln!(
                text,
                "not in the list, but kept for sites, names or other owners: {others}"
            );
        }
        text
    }

    /// Returns the number of changes that the command makes.
    fn changes(&self) -> usize {
        let removed = if self.prune {
            self.plan.remove.len()
        } else {
            0
        };
        self.plan.add.len() + self.plan.change.len() + removed
    }
}

impl Text for SyncReport {
    fn text(&self) -> String {
        let plan = &self.plan;
        let count = |pins: &[PlannedPin]| format_count(pins.len() as u64);
        let [add, change] = [&plan.add, &plan.change].map(|pins| count(pins));
        let remove = format_count((plan.remove.len() as u64).saturating_sub(self.kept_count));
        let kept = count_if_any(self.kept_count, "kept by other owners");
        let unchanged = format_count(plan.unchanged);
        if self.applied {
            let removed = if self.prune { &remove } else { "0" };
            let failed = format_count(self.failed.len() as u64);
            let stay = self.kept_text();
            return format!(
                "{stay}{add} added, {change} changed, {removed} removed{kept}, {failed} failed\n"
            );
        }
        let mut text = String::new();
        let removed = self.prune.then_some(('-', &plan.remove));
        let kinds = [('+', &plan.add), ('~', &plan.change)];
        for (sign, pins) in kinds.into_iter().chain(removed) {
            for pin in pins.iter().take(PRINTED_CHANGES_MAX) {
                let name = printable(&pin.name);
                let _ = writeln!(text, "{}", format!("{sign} {} {name}", pin.cid).trim_end());
            }
            if let Some(more) = pins
                .len()
                .checked_sub(PRINTED_CHANGES_MAX)
                .filter(|n| *n > 0)
            {
                let _ = writeln!(text, "{sign} {} more", format_count(more as u64));
            }
        }
        text.push_str(&self.weaker_text());
        text.push_str(&self.kept_text());
        let verb = if self.prune {
            "to remove"
        } else {
            "not in the file"
        };
        let list = &plan.list;
        let _ = writeln!(
            text,
            "list {list:?}: {add} to add, {change} to change, {remove} {verb}{kept}, {unchanged} unchanged"
        );
        if plan.repeated > 0 {
            let _ = writeln!(
                text,
                "lines that repeat a CID: {}; the last name counts",
                format_count(plan.repeated)
            );
        }
        if plan.other_lists > 0 {
            let others = counted(plan.other_lists, "pin");
            let _ = writeln!(text, "other lists have {others} of the file, too");
        }
        if plan.other_files > 0 {
            let others = counted(plan.other_files, "pin");
            let _ = writeln!(
                text,
                "the sync leaves {others} of a list {list:?} from another or an unknown file \
                 unchanged; if that list belongs to this file, add --list {list:?}"
            );
        }
        text
    }
}

impl CommandContext {
    pub(super) async fn sync(&self, args: SyncArgs) -> Result<ExitReason, CommandError> {
        let list = list_name(&args)?;
        // A pipe has no lasting path. The target of a link can change with each version of the list.
        let file =
            (args.list.is_none() && args.file.is_file()).then(|| std::path::absolute(&args.file));
        let file = file
            .transpose()
            .map_err(|e| CommandError::local("reading the list", e))?;
        let placement = args.placement.add_to(BTreeMap::new())?;
        let source = PinSource::File {
            path: args.file,
            columns: args.columns,
        };
        let (lines, unread) = self.read_pins(source.into()).await?;
        let (mut plan, mut wanted) = SyncPlan::new(list, lines)?;
        plan.placement = placement;
        plan.file = file.map(|path| path.to_string_lossy().into_owned());
        let is_empty = wanted.is_empty();
        plan.has_claims = self.has_trash().await?;
        self.compare_pins(&mut plan, &mut wanted).await?;
        if plan.other_lists > 0 && !plan.has_claims {
            let text = format!(
                "the prunes of other lists would remove {} of this one",
                counted(plan.other_lists, "pin")
            );
            return Err(CommandError::local("syncing the list", text)
                .with_hint("upgrade all peers, so that lists can share pins"));
        }
        let mut parameters = Query::default();
        if plan.has_claims {
            parameters.push("list", &plan.list);
            parameters.push("list-file", plan.file.as_deref().unwrap_or_default());
        }
        let mut of_list = self.pinning_with(&parameters);
        plan.add_missing(wanted);
        plan.warn_of_ignored_rules();
        let mut report = SyncReport::new(plan, args.prune);
        if args.prune {
            report
                .plan
                .check_prune(is_empty && !args.allow_empty, &unread)?;
        }
        if report.changes() == 0 || args.dry_run && !self.may_forecast().await {
            self.encoding.print(&report)?;
            return Ok(ExitReason::Success);
        }
        if args.prune {
            report.kept = of_list.kept_after_unpin(&report.plan.remove).await?;
            report.kept_count = report.kept.len() as u64;
        }
        if !args.dry_run {
            // Standard output only contains the result.
            eprint!("{}", report.text());
            if !args.yes && !confirm()? {
                return Ok(ExitReason::Cancelled);
            }
        }
        of_list.started_at = std::time::Instant::now();
        if !of_list.apply(&mut report, args.dry_run).await? {
            return Ok(ExitReason::Cancelled);
        }
        self.encoding.print(&report)?;
        Ok(match report.failed.is_empty() {
            true => ExitReason::Success,
            false => ExitReason::ServerError,
        })
    }

    /// Returns whether the login may send a dry run to the cluster, or notes that it may not.
    async fn may_forecast(&self) -> bool {
        let planned = self.plan_unpins(Bytes::new()).await;
        let is_denied = planned.is_err_and(|error| error.status() == 403);
        if is_denied {
            eprintln!("note: this login only reads, so the cluster has not checked the changes");
        }
        !is_denied
    }

    /// Compares the claims of the list, and then the other pins.
    async fn compare_pins(
        &self,
        plan: &mut SyncPlan,
        wanted: &mut WantedPins,
    ) -> Result<(), CommandError> {
        let mut claimed = HashSet::new();
        if plan.has_claims {
            let mut claims: Vec<Pin> = self
                .client
                .synced_pins(&plan.list)
                .await?
                .try_collect()
                .await?;
            let (id, metadata) = (plan.id(), |pin: &Pin| {
                pin.metadata.clone().unwrap_or_default()
            });
            claims
                .sort_by_cached_key(|pin| (!id.owns(&metadata(pin)), !id.replaces(&metadata(pin))));
            for pin in claims.into_iter().filter(|pin| claimed.insert(pin.cid)) {
                plan.compare_claim(pin, wanted);
            }
        }
        let existing = self
            .client
            .allocations_with("all", Consistency::Linearizable);
        let mut existing = existing.await?;
        let mut shared = Vec::new();
        while let Some(pin) = existing.try_next().await? {
            if claimed.contains(&pin.cid) || wanted.contains_key(&pin.cid) {
                plan.add_rules(&pin);
            }
            match pin.claims.as_ref().is_some_and(PinClaims::has_operator)
                && wanted.contains_key(&pin.cid)
            {
                _ if claimed.contains(&pin.cid) => {}
                true => shared.push(pin),
                false => plan.compare(pin, wanted),
            }
        }
        let own = stream::iter(shared).map(|pin| self.with_own_options(pin));
        let own: Vec<_> = own.buffered(CONCURRENT_LOOKUPS).try_collect().await?;
        for pin in own.into_iter().flatten() {
            plan.compare(pin, wanted);
        }
        Ok(())
    }

    /// Makes the changes, and adds their results to the report. Unpins nothing if another change
    /// failed. A dry run only adds the pins that would fail. Returns `false` after an interruption.
    async fn apply(&self, report: &mut SyncReport, dry_run: bool) -> Result<bool, CommandError> {
        let job = |action| BulkJob {
            action,
            options: PinOptions::default(),
            mode: BulkMode {
                dry_run,
                ..BulkMode::default()
            },
        };
        let plan = &report.plan;
        let pins = plan.add.iter().chain(&plan.change);
        let lines = pins.map(|planned| serde_json::to_vec(&planned.pin).map(Entry::Object));
        let lines = lines.collect::<Result<_, _>>();
        let lines = lines.map_err(|e| CommandError::local("writing the pins", e))?;
        let written = PinSource::Entries(lines).into();
        let Some(written) = self.send_changes(&job(BulkAction::Pin), written).await? else {
            return Ok(false);
        };
        report.applied = !dry_run;
        if report.prune && written.failures > 0 {
            eprintln!("note: --prune removes nothing while a line fails");
            report.prune = false;
        }
        if dry_run && report.prune {
            return Ok(true);
        }
        if !report.prune || report.plan.remove.is_empty() {
            report.set_result(written);
            return Ok(true);
        }
        let removed = BulkInput {
            targets: Vec::from_iter(report.plan.remove.iter().map(|pin| pin.cid.to_string())),
            source: None,
        };
        let job = job(BulkAction::Unpin);
        let removed = self.send_changes_as(Removal::Prune, &job, removed).await?;
        Ok(removed.map(|sent| report.set_result(sent)).is_some())
    }

    /// Returns the pins that other owners would keep after an unpin.
    async fn kept_after_unpin(&self, pins: &[PlannedPin]) -> Result<Vec<KeptLine>, CommandError> {
        let shared = pins.iter().filter(|planned| planned.pin.claims.is_some());
        let lines = shared.map(|pin| json!({ "cid": pin.cid, "unpin": true }).to_string());
        let mode = BulkMode {
            dry_run: true,
            ..BulkMode::default()
        };
        let (options, mut kept) = (PinOptions::default(), Vec::new());
        for lines in Vec::from_iter(lines).chunks(BULK_LINES_MAX) {
            let planned = self
                .client
                .change_pins(lines.join("\n").into(), &options, mode);
            kept.extend(planned.await?.kept);
        }
        // The lines of these requests are not those of the file.
        for pin in &mut kept {
            pin.line = 0;
        }
        Ok(kept)
    }
}

/// Returns the name of the list.
fn list_name(args: &SyncArgs) -> Result<String, CommandError> {
    let name = match &args.list {
        Some(name) => name.clone(),
        None if args.file == Path::new("-") => String::new(),
        None => {
            let name = args.file.file_name().unwrap_or_default();
            name.to_string_lossy().into_owned()
        }
    };
    match name.trim() {
        "" => {
            let error = CommandError::local("reading the list", "the list has no name");
            Err(error.with_hint("name the list with --list NAME"))
        }
        name => Ok(name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::list::LIST_KEY;

    use super::*;

    const CIDS: [&str; 4] = [
        "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi",
        "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn",
        "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n",
        "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi",
    ];

    fn existing(cid: usize, name: &str, list: &str) -> Pin {
        let metadata = match list {
            "" => "null".to_owned(),
            list => format!(r#"{{"{LIST_KEY}":"{list}"}}"#),
        };
        let cid = CIDS[cid];
        let json = format!(
            r#"{{"cid":"{cid}","name":"{name}","replication_factor_min":2,"replication_factor_max":3,"metadata":{metadata},"origins":[]}}"#
        );
        serde_json::from_str(&json).unwrap()
    }

    /// Returns the names of the changes in the plan for a list "a".
    fn plan(lines: &[(usize, &str)], pins: Vec<Pin>) -> (SyncPlan, [Vec<String>; 3]) {
        let line = |(number, (cid, keys)): (u64, &(usize, &str))| {
            let json = format!(r#"{{"cid":"{}"{keys}}}"#, CIDS[*cid]);
            (
                number,
                CIDS[*cid].parse().unwrap(),
                serde_json::from_str(&json).unwrap(),
            )
        };
        let lines = (1..).zip(lines).map(line).collect();
        let (mut plan, mut wanted) = SyncPlan::new("a".to_owned(), lines).unwrap();
        for pin in pins {
            plan.compare(pin, &mut wanted);
        }
        plan.add_missing(wanted);
        let names = |pins: &[PlannedPin]| pins.iter().map(|pin| pin.name.clone()).collect();
        let changes = [names(&plan.add), names(&plan.change), names(&plan.remove)];
        (plan, changes)
    }

    #[test]
    fn plan_adds_changes_and_removes_own_pins() {
        let pins = vec![
            existing(0, "same", "a"),
            existing(1, "old", "a"),
            existing(2, "gone", "a"),
        ];
        let lines = [
            (3, r#","name":"second""#),
            (0, ""),
            (1, r#","name":"first line of the CID""#),
            (1, r#","name":"new""#),
        ];
        let (plan, changes) = plan(&lines, pins);
        let expected = [vec!["second"], vec!["new"], vec!["gone"]];
        assert_eq!(
            changes.map(|names| names.join(",")),
            expected.map(|n| n.join(","))
        );
        assert_eq!((plan.unchanged, plan.other_lists), (1, 0));
        // Options that the line lacks stay.
        assert_eq!(plan.change[0].pin.replication_factor_max, 3);
        assert_eq!(plan.add[0].pin.metadata.as_ref().unwrap()[LIST_KEY], "a");
    }

    #[test]
    fn contradicting_lines_are_refused() {
        for options in [
            json!({"replication_factor_min": 1}),
            json!({"expire_at": "2040-01-01T00:00:00Z"}),
            json!({"mode": "direct"}),
            json!({"metadata": {"placement-on": "region=eu"}}),
        ] {
            let line = |number, mut keys: serde_json::Value| {
                keys["cid"] = CIDS[0].into();
                (
                    number,
                    CIDS[0].parse().unwrap(),
                    serde_json::from_value(keys).unwrap(),
                )
            };
            let plan = |first| {
                SyncPlan::new(
                    "a".to_owned(),
                    vec![line(2, first), line(5, options.clone())],
                )
            };
            assert!(
                format!("{:?}", plan(json!({})).err()).contains("lines 2 and 5"),
                "{options}"
            );
            assert_eq!(plan(options.clone()).unwrap().0.repeated, 1);
        }
    }

    #[test]
    fn plan_names_weaker_options() {
        let (plan, _) = plan(
            &[(0, r#","replication_factor_min":1"#)],
            vec![existing(0, "", "a")],
        );
        let text = SyncReport::new(plan, false).text();
        assert!(
            text.contains("gets fewer copies (1 to 3 instead of 2 to 3)"),
            "{text}"
        );
    }

    #[test]
    fn pins_of_other_lists_stay_unchanged() {
        let pins = vec![
            existing(0, "", "b"),
            existing(1, "", "b"),
            existing(2, "mine", ""),
            existing(3, "unlisted", ""),
        ];
        let (plan, changes) = plan(&[(0, r#","name":"x""#), (2, "")], pins);
        // The list takes over the pin without a list.
        assert_eq!(changes, [vec![], vec!["mine".to_owned()], vec![]]);
        assert_eq!((plan.unchanged, plan.other_lists), (0, 1));
    }

    #[test]
    fn long_plans_are_shortened() {
        let add = (0..1234).map(|_| existing(0, "n", "").into()).collect();
        let plan = SyncPlan {
            list: "a".to_owned(),
            add,
            ..SyncPlan::default()
        };
        let mut report = SyncReport::new(plan, true);
        let text = report.text();
        assert_eq!(text.lines().count(), PRINTED_CHANGES_MAX + 2);
        let end = "+ 1,224 more\nlist \"a\": 1,234 to add, 0 to change, 0 to remove, 0 unchanged\n";
        assert!(text.ends_with(end), "{text}");
        report.applied = true;
        assert_eq!(
            report.text(),
            "1,234 added, 0 changed, 0 removed, 0 failed\n"
        );
    }
}
