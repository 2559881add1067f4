//! `import`: pins the content of another service, and reports what is safe.
//!
//! [`source`] finds out what the argument refers to, [`pins`] and [`listing`] list the pins of a
//! service, [`bulk`](super::bulk) writes them, and [`copies`] checks their copies.
//!
//! The command has no state of its own. Existing pins are only raised, so a repeated command
//! continues an interrupted one.

mod copies;
mod listing;
mod pins;
mod source;

use std::{fmt::Write as _, path::PathBuf, time::Instant};

use ipfs_cluster_ctl::client::BulkMode;
use ipfs_cluster_protocol::{
    api::bulk::FailedLine,
    units::{format_count, format_span},
};
use serde::Serialize;

use self::{
    copies::Copies,
    pins::ServiceKind,
    source::{Service, Source, read_token},
};
use super::{
    CommandContext,
    bulk::{BulkAction, BulkInput, BulkJob, BulkReport, PinSource, count_if_any},
    flags::{PinFlags, optional_duration},
    list::Columns,
};
use crate::{
    exit::{CommandError, ExitReason},
    output::{Text, table::printable},
};

const EXAMPLES: &str = "\
Examples:
  export IPFS_CLUSTER_IMPORT_TOKEN=TOKEN
  ipfs-cluster-ctl import https://pins.example.org/psa  Import from a Pinning Service API
  ipfs-cluster-ctl import http://127.0.0.1:5001         Import the pins of a Kubo node
  ipfs-cluster-ctl import --wait export.csv             Import a file and wait for the copies

To continue after an interruption, repeat the command.";

/// Arguments of `import`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ImportArgs {
    /// Import the pins of this Pinning Service API, Kubo node or file
    ///
    /// A URL is that of a Pinning Service API. Kubo nodes have the port 5001, a path that ends in
    /// /api/v0 or a multiaddr. Files contain a table (CSV) or JSON, and - is standard input.
    source: String,
    /// Log in to the source with the token in this file [default: IPFS_CLUSTER_IMPORT_TOKEN]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Use these columns of a table for CID and name: numbers or headings, such as 1,3
    #[arg(long, value_name = "CID,NAME")]
    columns: Option<Columns>,
    /// Show the numbers of missing and of weaker pins without changing them
    #[arg(long)]
    dry_run: bool,
    /// Wait until no pin is being fetched
    #[arg(short, long, conflicts_with = "dry_run")]
    wait: bool,
    /// Stop waiting after this time, such as 12h
    #[arg(long, default_value = "", hide_default_value = true, requires = "wait")]
    wait_timeout: String,
    #[command(flatten)]
    pin: PinFlags,
}

/// Result of an import.
#[derive(Debug, Serialize)]
struct ImportReport {
    /// Number of pins in the source.
    pins: u64,
    /// Number of new pins. With `--dry-run`, the number of missing pins.
    added: u64,
    /// Number of existing pins that had weaker options.
    raised: u64,
    /// Number of pins that existed before, with at least the wanted options.
    unchanged: u64,
    /// Pins that the cluster rejected.
    failed: Vec<FailedLine>,
    /// State of all pins in the source. `None` with `--dry-run`.
    #[serde(flatten)]
    copies: Option<Copies>,
    #[serde(skip)]
    failures: u64,
    #[serde(skip)]
    elapsed: String,
}

impl ImportReport {
    fn new(report: BulkReport, copies: Option<Copies>) -> Self {
        Self {
            pins: report.sum.lines,
            added: report.sum.applied.saturating_sub(report.sum.raised),
            raised: report.sum.raised,
            unchanged: report.sum.unchanged,
            failed: report.sum.failed,
            copies,
            failures: report.failures,
            elapsed: format_span(report.elapsed),
        }
    }

    fn exit_reason(&self) -> ExitReason {
        match &self.copies {
            _ if self.failures > 0 => ExitReason::ServerError,
            Some(copies) if copies.missing + copies.unchecked > 0 => ExitReason::ProblemFound,
            _ => ExitReason::Success,
        }
    }
}

impl Text for ImportReport {
    fn text(&self) -> String {
        let [pins, added, unchanged, failed] =
            [self.pins, self.added, self.unchanged, self.failures].map(format_count);
        let (verb, raised) = match self.copies {
            Some(_) => ("added", "raised"),
            None => ("missing from the cluster", "with weaker options"),
        };
        let raised = count_if_any(self.raised, raised);
        let elapsed = &self.elapsed;
        let mut text = format!(
            "{pins} pins: {added} {verb}{raised}, {unchanged} unchanged, {failed} failed ({elapsed})\n"
        );
        let Some(copies) = &self.copies else {
            return text;
        };
        let [safe, fetching, missing] =
            [copies.safe, copies.fetching, copies.missing].map(format_count);
        let _ = writeln!(
            text,
            "copies: {safe} safe, {fetching} still fetching, {missing} not found"
        );
        if copies.unchecked > 0 {
            let _ = writeln!(text, "sharded pins not checked: {}", copies.unchecked);
        }
        for pin in &copies.not_found {
            let line = format!("not found: {} {}: {}", pin.cid, pin.name, pin.error);
            let _ = writeln!(text, "{}", printable(&line));
        }
        text
    }
}

impl CommandContext {
    pub(super) async fn import(&self, args: ImportArgs) -> Result<ExitReason, CommandError> {
        let timeout = optional_duration("parsing wait-timeout", &args.wait_timeout)?;
        let token = read_token(args.token_file.as_deref())?;
        let options = args.pin.with_peer_ids(&self.client).await?.options(0)?;
        let source = Source::parse(&args.source)?;
        let job = BulkJob {
            action: BulkAction::Import,
            options,
            mode: BulkMode {
                if_absent: true,
                dry_run: args.dry_run,
                restore: false,
            },
        };
        let report = match source {
            Source::File(path) => {
                let columns = args.columns;
                let input = BulkInput::from(PinSource::File { path, columns });
                self.send_changes(&job, input).await?
            }
            Source::PinningService(target, path) => {
                let service = Service::new(target, &path, &token).await?;
                let kind = ServiceKind::PinningService;
                self.import_from(service, kind, &job).await?
            }
            Source::Kubo(target, path) => {
                let service = Service::new(target, &path, &token).await?;
                self.import_from(service, ServiceKind::Kubo, &job).await?
            }
        };
        let Some(mut report) = report else {
            return Ok(ExitReason::Cancelled);
        };
        if args.dry_run {
            let report = ImportReport::new(report, None);
            self.encoding.print(&report)?;
            return Ok(report.exit_reason());
        }
        let imported = std::mem::take(&mut report.imported);
        let until = match (args.wait, timeout) {
            (false, _) => Some(Instant::now()),
            (true, Some(timeout)) => Instant::now().checked_add(timeout),
            (true, None) => None,
        };
        let checked = tokio::select! {
            biased;
            Ok(()) = tokio::signal::ctrl_c() => {
                eprintln!("all pins are in the cluster\nnext: repeat the command to check their copies");
                return Ok(ExitReason::Cancelled);
            }
            checked = self.check_copies(imported, until) => checked,
        };
        let report = ImportReport::new(report, Some(checked?));
        self.encoding.print(&report)?;
        print_next_step(&report);
        let is_fetching = report.copies.as_ref().is_some_and(|c| c.fetching > 0);
        Ok(match report.exit_reason() {
            ExitReason::Success if args.wait && is_fetching => ExitReason::WaitTimeout,
            reason => reason,
        })
    }

    /// Writes the pins of a service while listing them.
    async fn import_from(
        &self,
        service: Service,
        kind: ServiceKind,
        job: &BulkJob,
    ) -> Result<Option<BulkReport>, CommandError> {
        let (source, listing) = pins::list(service, kind);
        let listing = async {
            listing.await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            report = self.send_changes(job, source.into()) => report,
            () = listing => Ok(None),
        }
    }
}

fn print_next_step(report: &ImportReport) {
    let Some(copies) = &report.copies else {
        return;
    };
    if copies.fetching > 0 {
        eprintln!("next: keep the source running, and repeat the command with --wait");
    }
    if copies.unchecked > 0 {
        eprintln!("next: keep the source, upgrade the peer, and repeat the command");
    }
    if copies.missing > 0 {
        eprintln!(
            "next: keep the source, and find the cause with `ipfs-cluster-ctl pin explain CID`"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn report_lists_pins_that_were_not_found() {
        let missing = copies::MissingPin {
            cid: "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi"
                .parse()
                .unwrap(),
            name: "a\nb".to_owned(),
            error: "no progress".to_owned(),
        };
        let copies = Copies {
            safe: 1_000,
            fetching: 2,
            missing: 1,
            unchecked: 0,
            not_found: vec![missing],
        };
        let mut report = ImportReport {
            pins: 1_003,
            added: 3,
            raised: 0,
            unchanged: 1_000,
            failed: Vec::new(),
            copies: Some(copies),
            failures: 0,
            elapsed: format_span(Duration::from_secs(5)),
        };
        assert_eq!(
            report.text(),
            "1,003 pins: 3 added, 1,000 unchanged, 0 failed (5s)\n\
             copies: 1,000 safe, 2 still fetching, 1 not found\n\
             not found: QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi a b: no progress\n"
        );
        assert_eq!(report.exit_reason(), ExitReason::ProblemFound);
        report.copies = None;
        assert_eq!(report.exit_reason(), ExitReason::Success);
        assert!(
            report
                .text()
                .starts_with("1,003 pins: 3 missing from the cluster, ")
        );
    }
}
