//! `trash`: lists, restores and gives up removed pins.

use std::path::PathBuf;

use clap::Subcommand;
use futures::{Stream, TryStreamExt};
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        query::Query,
        trash::{TrashEntry, TrashReport},
    },
    id::PeerId,
    trash::{Removal, RemovalId},
    units::{format_count, format_size},
};

use super::{
    CommandContext,
    flags::confirm,
    parse_link,
    selection::{name_conditions, parse_pair},
    status::progress_bar,
};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{
        self, Encoding, Text, format_time,
        maintenance::leaving_trash,
        table::{Align, CID, Column, NAME, SIZE, Table, printable},
        units::counted,
    },
};

const NOTES: &str = "\
Exits with 4 if one of several CIDs is not in the trash, if a name or metadata does not return, or if no peer confirms the content of a restored pin.";

#[derive(Debug, Subcommand)]
pub(crate) enum TrashArgs {
    /// List removed pins, the newest first
    Ls {
        #[command(flatten)]
        rows: RowFlags,
        /// List at most this many pins
        #[arg(long, value_name = "N")]
        limit: Option<u32>,
        /// Only print the CIDs
        #[arg(short, long)]
        quiet: bool,
    },
    /// Bring back removed pins with their options
    #[command(after_help = NOTES)]
    Restore {
        #[command(flatten)]
        rows: RowFlags,
        /// Restore the whole trash
        #[arg(long)]
        all: bool,
        /// Restore the names that `pin rm` has taken from pins that stay, and has written to this file
        #[arg(long, value_name = "FILE", conflicts_with_all = ["all", "RowFlags"])]
        names: Option<PathBuf>,
    },
    /// Give up all or some removed pins, so that the peers can delete their content
    Empty {
        #[command(flatten)]
        rows: RowFlags,
        /// Empty the trash without asking
        #[arg(short, long)]
        yes: bool,
    },
}

/// Conditions of rows.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct RowFlags {
    /// Select the pins with these CIDs, or the one with this name
    #[arg(value_name = "CID")]
    cids: Vec<String>,
    /// Select pins with this name; 'NAME*' matches the beginning, '*TEXT*' any part in any case
    #[arg(long)]
    name: Option<String>,
    /// Select pins with this metadata; repeat the option for several keys
    #[arg(long = "metadata", visible_alias = "meta", value_name = "KEY=VALUE", value_parser = parse_pair)]
    meta: Vec<(String, String)>,
    /// Select pins that were removed since this time, such as 2h, 2026-12-31 or 2026-12-31T09:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Select pins that were removed up to this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Select pins that were removed for this reason
    #[arg(long, value_parser = Removal::NAMES.to_vec())]
    reason: Option<String>,
    /// Select the pins that one command has removed, with the ID that it has printed
    #[arg(long, value_name = "ID")]
    removal: Option<RemovalId>,
}

fn name_of(reason: Removal) -> String {
    format!("{reason:?}").to_lowercase()
}

/// Returns the CID, name, size, owner, time and cause of a row.
fn fields(row: &TrashEntry) -> [String; 6] {
    let size = match row.size {
        0 => "-".to_owned(),
        bytes => format_size(bytes),
    };
    let owner = &row.claim.owner;
    let owner = match (&*owner.kind, &owner.tenant) {
        ("tenant", Some(tenant)) => format!("tenant {tenant}"),
        (kind, _) => match owner.version {
            Some(number) => format!("{kind} {}@{number}", owner.id),
            None => format!("{kind} {}", owner.id),
        },
    };
    let cause = match &*row.removed_by {
        "" => name_of(row.reason),
        user => format!("{} by {user}", name_of(row.reason)),
    };
    let at = row.removed_at.whole_seconds().to_string();
    let (cid, name) = (row.cid.to_string(), row.claim.name.clone());
    [cid, name, size, owner.trim_end().to_owned(), at, cause].map(|text| printable(&text))
}

impl Text for TrashEntry {
    fn text(&self) -> String {
        fields(self).join(" | ") + "\n"
    }
}

/// Prints rows for a terminal.
async fn print_table(
    mut rows: impl Stream<Item = Result<TrashEntry, Error>> + Unpin,
    width: usize,
) -> Result<(), CommandError> {
    const COLUMNS: &[Column] = &[
        NAME,
        SIZE,
        ("REMOVED (UTC)", Align::Left, &[]),
        ("REASON", Align::Left, &[(4, 6)]),
        ("OWNER", Align::Left, &[(1, 0)]),
        CID,
    ];
    let (mut table, mut count) = (Table::within(COLUMNS, width), 0);
    while let Some(row) = rows.try_next().await? {
        let [cid, name, size, owner, _, cause] = fields(&row);
        let name = match row.claim.owner.version {
            Some(number) => format!("{}@{number}", printable(&row.claim.owner.id)),
            None if name.is_empty() => cid.clone(),
            None => name,
        };
        table.row([name, size, format_time(row.removed_at), cause, owner, cid]);
        output::write(&table.ready())?;
        count += 1;
    }
    let lines = if count == 0 {
        String::new()
    } else {
        table.render() + "\n"
    };
    let (pins, note) = (counted(count, "pin"), table.note());
    output::write(&format!("{lines}{pins} in the trash\n{note}"))
}

impl Text for TrashReport {
    fn text(&self) -> String {
        let [rows, failed, stored, missing] =
            [self.rows, self.failed, self.stored, self.missing].map(format_count);
        let lines = String::from_iter(
            self.missing_cids
                .iter()
                .map(|cid| format!("not found yet: {cid}\n")),
        );
        // Several owners or removals can have the same CID.
        let content = match self.stored + self.missing {
            cids if cids == self.rows || cids == 0 => "content".to_owned(),
            cids => format!("their content has {}", counted(cids, "CID")),
        };
        format!(
            "{lines}{rows} restored, {failed} failed; {content}: {stored} stored, {missing} not found yet\n"
        )
    }
}

pub(super) const QUOTA_NOTE: &str = "note: the trash keeps only the newest pins that fit the quota, so removals and a lower quota can push out earlier ones";

/// Names the selected CIDs that a change has not found.
fn report_unknown(report: &TrashReport) -> ExitReason {
    for cid in &report.unknown_cids {
        eprintln!(
            "warning: {cid} is not in the trash: it was never there, has left it, or fails the other conditions"
        );
    }
    match report.unknown_cids.is_empty() {
        true => ExitReason::Success,
        false => ExitReason::ProblemFound,
    }
}

/// Shows the progress of a change, and returns its result.
async fn follow(
    mut reports: impl Stream<Item = Result<TrashReport, Error>> + Unpin,
) -> Result<TrashReport, Error> {
    let bar = progress_bar("{spinner} {human_pos} pins {msg} {elapsed}");
    while let Some(report) = reports.try_next().await? {
        if report.done {
            bar.finish_and_clear();
            return Ok(report);
        }
        bar.set_position(report.rows);
        if report.missing > 0 {
            bar.set_message(format!(
                "restored, {} to check",
                format_count(report.missing)
            ));
        }
    }
    Err(Error::Decode(
        "the response has no result; repeat the command".to_owned(),
    ))
}

impl CommandContext {
    pub(super) async fn trash(
        &self,
        command: Option<TrashArgs>,
    ) -> Result<ExitReason, CommandError> {
        match command {
            None => return Ok(help(&["trash"])),
            Some(TrashArgs::Restore {
                names: Some(path), ..
            }) => return self.restore_removed_names(&path).await,
            Some(TrashArgs::Restore { rows, all, .. }) => {
                if !all && rows == RowFlags::default() {
                    return Err(CommandError::local("restoring pins", "no pin is selected").with_hint("name a CID from `ipfs-cluster-ctl trash ls`, or use --since 1h, --name or --all"));
                }
                return self.restore_rows(&self.select_rows(rows).await?).await;
            }
            Some(TrashArgs::Empty { rows, yes }) => {
                return self.empty_rows(self.select_rows(rows).await?, yes).await;
            }
            Some(TrashArgs::Ls { rows, limit, quiet }) => {
                let mut query = self.select_rows(rows).await?;
                if let Some(limit) = limit {
                    query.push("limit", limit);
                }
                let mut rows = self.client.trash(&query).await?;
                if let Some(width) = self.encoding.table_width().filter(|_| !quiet) {
                    print_table(rows, width).await?;
                } else {
                    while let Some(row) = rows.try_next().await? {
                        match quiet && self.encoding != Encoding::Lines {
                            true => output::write(&format!("{}\n", row.cid))?,
                            false => self.encoding.print(&row)?,
                        }
                    }
                }
                self.note_tenants().await;
            }
        }
        Ok(ExitReason::Success)
    }

    /// Names the tenants whose rows a command of the operator omits.
    async fn note_tenants(&self) {
        if let Ok(Some(info)) = self.client.trash_info().await
            && !info.tenants.is_empty()
        {
            eprintln!(
                "note: select the trash of these tenants with --tenant: {}",
                printable(&info.tenants.join(", "))
            );
        }
    }

    async fn select_rows(&self, rows: RowFlags) -> Result<Query, CommandError> {
        let mut query = Query::default();
        query.push("all", true);
        let mut conditions = rows
            .name
            .as_deref()
            .map(name_conditions)
            .transpose()?
            .unwrap_or_default();
        for text in &rows.cids {
            query.push("cids", self.removed_cid(text).await?);
            if parse_link(text).is_ok() {
                continue;
            }
            if rows.cids.len() > 1 || rows.name.is_some() {
                let error = CommandError::local(
                    "selecting pins",
                    "a name cannot be combined with other pins or --name",
                );
                return Err(error.with_hint("name one pin at a time, or use CIDs"));
            }
            // The same CID can have rows with other names.
            conditions.name = Some(text.clone());
        }
        conditions.metadata.extend(rows.meta);
        conditions.add_to(&mut query);
        for (key, text) in [
            ("reason", rows.reason),
            ("removal", rows.removal.map(|id| id.to_string())),
            ("since", rows.since),
            ("until", rows.until),
        ] {
            if let Some(text) = text {
                query.push(key, text.trim());
            }
        }
        Ok(query)
    }

    async fn restore_rows(&self, query: &Query) -> Result<ExitReason, CommandError> {
        let report = follow(self.client.restore_trash(query).await?).await?;
        if report.rows + report.failed == 0 {
            let error = CommandError::local(
                "restoring pins",
                "the trash has no such pin, or it is already restored",
            );
            return Err(error.with_hint("list the trash with `ipfs-cluster-ctl trash ls`; each tenant has its own, and old versions stay in `folder history` until the newest one has its copies"));
        }
        report
            .errors
            .iter()
            .for_each(|error| eprintln!("{}", printable(error)));
        if report.failed > 0
            && let Ok(Some(info)) = self.client.trash_info().await
            && info.has_quota
        {
            eprintln!("{QUOTA_NOTE}");
        }
        for conflict in &report.conflicts {
            eprintln!("warning: {}", printable(conflict));
        }
        if report.incomplete > 0 {
            let flag = match query.get("removal") {
                "" => String::new(),
                id => format!(" --removal {id}"),
            };
            eprintln!(
                "warning: the trash keeps {} with names or metadata that did not return; `{}{flag}` shows all of these",
                counted(report.incomplete, "restored pin"),
                self.caller.command("--json trash ls")
            );
            eprintln!(
                "next: set the values with `pin set CID --metadata KEY=VALUE`, or remove other names with `pin rm NAME` until the missing ones fit, and repeat the restore; otherwise they leave the trash 7 days after their removal"
            );
        }
        if report.without_expiry > 0 {
            eprintln!(
                "{} had expired or had less than a minute left, and returned without an expiry",
                counted(report.without_expiry, "pin")
            );
        }
        self.encoding.print(&report)?;
        if report.missing > 0 {
            eprintln!(
                "next: follow the pins with `ipfs-cluster-ctl status`, because large ones take longer; restore collected content from a backup, or add it again. \
                 Pins that stay in the trash leave it with a further restore"
            );
        }
        let exit = report_unknown(&report);
        Ok(match report {
            TrashReport { failed: 1.., .. } => ExitReason::ServerError,
            TrashReport { missing: 1.., .. }
            | TrashReport {
                incomplete: 1.., ..
            } => ExitReason::ProblemFound,
            _ => exit,
        })
    }

    async fn empty_rows(
        &self,
        mut query: Query,
        is_confirmed: bool,
    ) -> Result<ExitReason, CommandError> {
        if !is_confirmed {
            // The confirmation does not cover later removals.
            if query.get("until").is_empty()
                && let Some(info) = self.client.trash_info().await?
            {
                query.push("until", info.now);
            }
            let rows = self
                .client
                .trash(&query)
                .await?
                .try_fold(0, async |count, _| Ok(count + 1))
                .await?;
            eprintln!("{} will be gone for good", counted(rows, "removed pin"));
            if !confirm()? {
                return Ok(ExitReason::Cancelled);
            }
        }
        let report = follow(self.client.empty_trash(&query).await?).await?;
        match self.encoding {
            Encoding::Text => output::write(&format!(
                "{} deleted from the trash\n",
                counted(report.rows, "pin")
            ))?,
            encoding => encoding.print(&report)?,
        }
        if !report.warning.is_empty() {
            eprintln!("warning: {}", printable(&report.warning));
        }
        let mut exit = report_unknown(&report);
        if let (0, id) = (report.rows, query.get("removal"))
            && !id.is_empty()
        {
            eprintln!("warning: the trash has no such pin of removal {id}");
            exit = ExitReason::ProblemFound;
        }
        self.note_tenants().await;
        Ok(exit)
    }

    /// Names the trash that `--no-drain` gives up. Returns whether there is any.
    pub(super) async fn warn_of_lost_trash(&self, peer: &PeerId) -> bool {
        let rows = match self.client.peer_impact(peer).await {
            Ok(impact) => impact.if_drained.trash,
            // The removal itself reports an unknown peer, a missing right or a missing connection.
            Err(Error::Api { code: ..500, .. } | Error::Connect { .. }) => 0,
            Err(error) => {
                eprintln!(
                    "warning: failed to check the trash: {}",
                    printable(&error.to_string())
                );
                0
            }
        };
        eprint!(
            "{}",
            leaving_trash(
                rows,
                "With --no-drain, it leaves the cluster. Keep the disk of the peer for 7 days."
            )
        );
        rows > 0
    }
}
