//! `backup --content`: writes the pins of the cluster and their content to a directory.
//!
//! The command selects the pins and prints the result. [`Export`] writes the files.

mod check;
mod errors;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ctl::files::{
    archive_writer::Written,
    export::{BACKUPS, Backup, Export, ExportError, Finished, IncompletePins, Settings},
    pin_list::{ListError, Selection},
};
use ipfs_cluster_protocol::{
    api::{query::Query, status::TrackerStatus},
    units::{format_count, format_size, format_span, parse_size},
};
use serde::Serialize;
use tokio::time::timeout;

pub(super) use self::check::scan_content;
use super::{CommandContext, parse_link, selection::ConditionFlags, status::progress_bar};
use crate::{
    exit::{CommandError, ExitReason},
    output::{Text, table::printable, units::counted},
};

/// Minimum size limit of an archive in bytes. Each block must fit.
const ARCHIVE_BYTES_MIN: u64 = 3_000_000;
const ARCHIVE_BYTES: u64 = 256_000_000;
const CONCURRENT_RECOVERIES: usize = 8;
/// Time for the recovery of all incomplete pins. A holder that finds damage also verifies its other copies.
const RECOVERIES_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) const NOTES: &str = "\
To continue after an interruption, repeat the command. The exit code is 4 if content is missing.";

/// Arguments of `export`.
#[derive(Debug, clap::Args)]
#[command(after_help = NOTES)]
pub(crate) struct ExportArgs {
    /// Write to this directory
    pub(super) dir: PathBuf,
    #[command(flatten)]
    pub(super) flags: ExportFlags,
}

/// Flags for a backup with content.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct ExportFlags {
    /// Save only the pins with these CIDs or names; a selection needs --content [default: all pins, websites, names, rules and tokens]
    cids: Vec<String>,
    #[command(flatten)]
    conditions: ConditionFlags,
    /// Limit the size of each archive [default: 256MB]
    #[arg(long, value_name = "SIZE", value_parser = archive_size)]
    archive_size: Option<u64>,
    /// Hash an existing backup instead, without contacting the cluster
    #[arg(long, conflicts_with_all = ["cids", "ConditionFlags", "archive_size"])]
    pub(super) check: bool,
    /// Hash the earlier archives too, and replace the damaged ones
    #[arg(long, conflicts_with = "check")]
    repair: bool,
}

fn archive_size(text: &str) -> Result<u64, String> {
    match parse_size(text).map_err(|e| e.to_string())? {
        ..ARCHIVE_BYTES_MIN => Err(format!("use at least {}", format_size(ARCHIVE_BYTES_MIN))),
        size => Ok(size),
    }
}

/// Result of an export.
#[derive(Debug, Serialize)]
struct ExportReport {
    directory: PathBuf,
    index: u64,
    pins: u64,
    /// Whether a quorum has confirmed that the export contains all acknowledged writes.
    is_latest: bool,
    records: usize,
    new: Written,
    #[serde(flatten)]
    incomplete: IncompletePins,
    /// Whether the export contains archives that this run has not hashed.
    has_earlier_archives: bool,
    #[serde(skip)]
    elapsed: String,
}

impl Text for ExportReport {
    fn text(&self) -> String {
        let exported = self.pins - self.incomplete.count;
        format!(
            "{} of {} and {} as of index {} are in {}\nnew: {}, {} in {} ({})\n",
            format_count(exported),
            counted(self.pins, "pin"),
            counted(self.records as u64, "record"),
            self.index,
            self.directory.display(),
            counted(self.new.blocks, "block"),
            format_size(self.new.bytes),
            counted(self.new.archives, "archive"),
            self.elapsed
        )
    }
}

impl CommandContext {
    pub(super) async fn export(
        &self,
        dir: &Path,
        args: &ExportFlags,
    ) -> Result<ExitReason, CommandError> {
        if args.check {
            return self.check_export(dir).await;
        }
        self.check_tenant().await?;
        self.warn_of_unfinished_restore().await;
        let run = async || {
            // A peer that lags would select too few pins.
            let is_selection =
                !args.cids.is_empty() || args.conditions != ConditionFlags::default();
            let is_current =
                !is_selection || self.as_operator().client.latest_trash_info().await.is_ok();
            let selection = self.select_for_export(args).await?;
            self.as_operator()
                .write_export(dir, args, selection, is_current)
                .await
        };
        let mut exported = Box::pin(run()).await;
        // The second run is short, because the archives have nearly all blocks.
        if exported
            .as_ref()
            .is_ok_and(|report| report.incomplete.has_former_root)
        {
            eprintln!(
                "note: a collection has taken a former root of `ipfs files`; exporting again"
            );
            exported = Box::pin(run()).await;
        }
        let report = exported.map_err(|error| match error {
            CommandError::Request(error) if error.is_unsupported() => {
                CommandError::local("exporting", "the peer is too old for a backup with content")
                    .with_hint("upgrade the peer, or contact another one with --host")
            }
            other => other,
        })?;
        self.encoding.print(&report)?;
        if report.has_earlier_archives {
            eprintln!("note: earlier archives were not hashed again; `backup --check` does this");
        }
        if !report.is_latest {
            eprintln!("incomplete: the peer has no quorum, so the latest writes may be missing");
            eprintln!("next: repeat the backup through a peer with a quorum");
        }
        if report.incomplete.count > report.incomplete.unpinned {
            eprintln!(
                "next: find the cause with `ipfs-cluster-ctl verify CID` and `pin explain CID`, or unpin what is lost, and repeat the backup"
            );
        } else if report.incomplete.count > 0 {
            eprintln!("next: repeat the backup");
        }
        Ok(match report.is_latest && report.incomplete.count == 0 {
            true => ExitReason::Success,
            false => ExitReason::ProblemFound,
        })
    }

    async fn write_export(
        &self,
        dir: &Path,
        args: &ExportFlags,
        (mut selection, mut selected): (String, Selection),
        is_current: bool,
    ) -> Result<ExportReport, CommandError> {
        let started_at = Instant::now();
        if let Some(tenant) = &self.tenant {
            selection = format!("tenant {tenant} {selection}").trim_end().to_owned();
        }
        let (mut records, chunks) = self.client.full_backup().await?;
        records.summary.is_latest &= is_current;
        if selected.has_cids() {
            records.records.clear();
        }
        self.select_records(&mut records)?;
        let settings = Settings {
            selection,
            archive_bytes_max: args.archive_size.unwrap_or(ARCHIVE_BYTES),
            repairs: args.repair,
            bar: progress_bar("{spinner} {human_pos} of {human_len} pins, {msg} {elapsed}"),
        };
        let export = Export::open(dir, &records.summary, settings)?;
        let (mut list, announced) = (export.list()?, Some(records.summary.pins));
        let received = list.receive(chunks, announced, &mut selected).await;
        received.map_err(|error| match error {
            ListError::Receive(error) => CommandError::from(error),
            ListError::Write(error) => export.list_error(error).into(),
        })?;
        if !args.cids.is_empty()
            && let Some(cid) = selected.unmatched().next()
        {
            let text = format!("{cid} is not pinned, or is only a part of a pin");
            return Err(CommandError::local("selecting pins", text).with_hint("see `pin ls`"));
        }
        let run = export.finish(list, records, &self.client).await;
        if let Err(ExportError::Source(_)) = &run {
            eprintln!("the backup is unfinished; repeat the command to continue");
        }
        let run = run?;
        remind_of_keys(&run.backup);
        note_losses(&run, args.repair);
        self.recover_incomplete(&run.incomplete).await;
        Ok(ExportReport {
            directory: dir.to_owned(),
            index: run.manifest.index,
            pins: run.manifest.pins,
            is_latest: run.backup.records.summary.is_latest,
            records: run.backup.records.records.len(),
            new: run.new,
            has_earlier_archives: !args.repair
                && run.manifest.archives.len() as u64 > run.new.archives,
            incomplete: run.incomplete,
            elapsed: format_span(started_at.elapsed()),
        })
    }

    /// Lets the holders hash those pins that still have the status `pinned`. The backup does not depend on the result.
    async fn recover_incomplete(&self, pins: &IncompletePins) {
        let recover = async |cid| {
            let status = self.client.status(cid, false).await;
            let mut copies = status.iter().flat_map(|status| status.peer_map.values());
            if copies.any(|copy| copy.status == TrackerStatus::Pinned) {
                let _ = self.client.recover(cid, false).await;
            }
        };
        let requests =
            stream::iter(pins.first_cids()).for_each_concurrent(CONCURRENT_RECOVERIES, recover);
        let _ = timeout(RECOVERIES_TIMEOUT, requests).await;
    }

    /// Returns the text of the selection, and the selected pins.
    async fn select_for_export(
        &self,
        args: &ExportFlags,
    ) -> Result<(String, Selection), CommandError> {
        let (mut selected, mut query) =
            (Selection::of_tenant(self.tenant.clone()), Query::default());
        args.conditions
            .conditions(&self.client)
            .await?
            .add_to(&mut query);
        let conditions = query.to_string();
        match (args.cids.is_empty(), conditions.is_empty()) {
            (true, true) => Ok((conditions, selected)),
            (false, false) => {
                let text = "CIDs cannot be combined with conditions";
                Err(CommandError::local("selecting pins", text))
            }
            (false, true) => {
                for text in &args.cids {
                    selected.add(&self.cid(text).await?);
                }
                // The next run continues this backup, even if a name has other content by then.
                let texts = match args.cids.iter().all(|text| parse_link(text).is_ok()) {
                    true => Vec::from_iter(selected.unmatched().map(|cid| cid.to_string())),
                    false => Vec::from_iter(BTreeSet::from_iter(args.cids.clone())),
                };
                Ok((texts.join(" "), selected))
            }
            (true, false) => {
                query.set("filter", "pin,meta-pin");
                loop {
                    let mut page = self.client.select_pins(&query).await?;
                    while let Some(pin) = page.pins.try_next().await? {
                        selected.add(&pin.cid);
                    }
                    let Some(cursor) = page.cursor else { break };
                    query.set("cursor", cursor);
                }
                if !selected.has_cids() {
                    let error =
                        CommandError::local("selecting pins", "no pin has these conditions");
                    return Err(error.with_hint("try them with `pin ls`"));
                }
                Ok((conditions, selected))
            }
        }
    }
}

fn remind_of_keys(backup: &Backup) {
    if backup.records.records.iter().any(|r| r.kind == "name") {
        eprintln!("note: the keys of names need a copy of names.key, which no backup contains");
    }
}

/// Prints what the previous run had and this one lacks.
fn note_losses(run: &Finished, has_repaired: bool) {
    let next = match has_repaired {
        true => "a new archive has its intact blocks, and the old file now ends in .damaged",
        false => "`backup --content --repair` replaces this file",
    };
    for (path, fault) in &run.damaged {
        let text = printable(&format!("{}: {fault}", path.display()));
        eprintln!("warning: {text}; {next}");
    }
    let (Some(old), new) = (&run.previous, &run.manifest) else {
        return;
    };
    if old.pins > new.pins {
        let (pins, name) = (counted(old.pins, "pin"), printable(&old.backup));
        eprintln!("note: the previous run had {pins}, listed in {BACKUPS}/{name}");
    }
    let names = BTreeSet::from_iter(new.archives.iter().map(|archive| &archive.name));
    let is_damaged = |name: &str| run.damaged.iter().any(|(path, _)| path.ends_with(name));
    let mut gone = old.archives.iter().map(|archive| &archive.name);
    let cause = match gone.find(|name| !names.contains(name) && !is_damaged(name)) {
        Some(name) => format!("{} is gone", printable(name)),
        None if run.damaged.is_empty() => return,
        None => "only the blocks of current pins are fetched again".to_owned(),
    };
    eprintln!(
        "note: {cause}, so older runs in {BACKUPS} may lack content; `backup --check` finds out"
    );
}
