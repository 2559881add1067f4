//! `import`: pins the content of other services, and tells whether anything of them would be lost.
//!
//! [`source`] finds out what an argument refers to. [`files`], [`pins`], [`cluster`] and [`kubo`] list
//! the entries, [`intake`] selects those that [`bulk`](super::bulk) writes, and [`copies`] checks their
//! copies. All of them add to one [`account`], from which [`report`] derives the verdict.
//!
//! The command has no state of its own. Existing pins are only raised, so a repeated command
//! continues an interrupted one.

mod account;
mod addresses;
mod archives;
mod cluster;
mod copies;
mod files;
mod holders;
mod intake;
mod kubo;
mod labels;
mod listing;
mod lists;
mod pins;
mod records;
mod report;
mod source;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Instant,
};

use ipfs_cluster_ctl::client::BulkMode;
use ipfs_cluster_protocol::api::{
    input::printable, pin::PinOptions, status::TrackerStatus, time::Time,
};

use self::{
    account::{Account, LeftOut},
    archives::OnlyFlags,
    intake::Intake,
    lists::Lists,
    report::ImportReport,
    source::{KUBO_PATH, ServerKind, Service, Source, read_token},
};
use super::{
    CommandContext,
    bulk::{BulkAction, BulkJob},
    flags::{PinFlags, optional_duration},
    list::Columns,
};
use crate::{
    exit::{CommandError, ExitReason},
    output::units::counted,
};

const NOTES: &str = "\
The variable IPFS_CLUSTER_IMPORT_TOKEN has the token for the source. With --wait, the exit code is 0
only if nothing of the selected pins would be lost, apart from those that the report leaves out,
such as expired ones. To continue after an interruption, repeat the command.";

/// Arguments of `import`.
#[derive(Debug, clap::Args)]
#[command(after_help = NOTES)]
pub(crate) struct ImportArgs {
    /// Import the pins of these Pinning Service APIs, clusters, Kubo nodes or files
    ///
    /// A URL is that of a Pinning Service API or of the REST API of a cluster. Kubo nodes have the
    /// port 5001, a path that ends in /api/v0 or a multiaddr. Files contain a table (CSV) or JSON,
    /// and - is standard input. CAR files and their directories also
    /// contain the content.
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<String>,
    /// Log in to the source with the token in this file [default: IPFS_CLUSTER_IMPORT_TOKEN]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Use these columns of a table for CID and name: numbers or headings, such as 1,3
    #[arg(long, value_name = "CID,NAME")]
    columns: Option<Columns>,
    /// Show the numbers of missing and of weaker pins without changing them
    #[arg(long)]
    dry_run: bool,
    /// Wait for the copies, and tell whether anything of the sources would be lost
    #[arg(short, long, conflicts_with = "dry_run")]
    wait: bool,
    /// Stop waiting after this time, such as 12h
    #[arg(long, default_value = "", hide_default_value = true, requires = "wait")]
    wait_timeout: String,
    /// Store this many copies instead of those of the source; -1 for one copy on each peer
    #[arg(long, value_name = "N", conflicts_with_all = ["replication_min", "replication_max"])]
    replication: Option<i32>,
    #[command(flatten)]
    only: OnlyFlags,
    #[command(flatten)]
    pin: PinFlags,
}

/// Flags of `restore` that need a backup with content.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct ContentFlags {
    #[command(flatten)]
    only: OnlyFlags,
    /// Store this many copies instead of those in a backup with content; -1 for one copy on each peer
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    replication: Option<i32>,
    /// Fetch what a backup with content lacks from this IPFS node or gateway; can be repeated
    #[arg(long, value_name = "ADDRESS")]
    origin: Vec<String>,
}

impl ImportArgs {
    /// Returns the arguments that bring back a backup with content.
    pub(super) fn of_backup(
        path: &Path,
        flags: ContentFlags,
        dry_run: bool,
    ) -> Result<Self, CommandError> {
        let invalid = || CommandError::local("reading the backup", "the path is not valid UTF-8");
        Ok(Self {
            sources: vec![path.to_str().ok_or_else(invalid)?.to_owned()],
            token_file: None,
            columns: None,
            dry_run,
            wait: !dry_run,
            wait_timeout: String::new(),
            replication: flags.replication,
            only: flags.only,
            pin: PinFlags::with_origins(flags.origin),
        })
    }
}

fn import_job(options: PinOptions, dry_run: bool) -> BulkJob {
    BulkJob {
        action: BulkAction::Import,
        options,
        mode: BulkMode {
            if_absent: true,
            dry_run,
            restore: false,
        },
    }
}

impl CommandContext {
    pub(super) async fn import(&self, args: ImportArgs) -> Result<ExitReason, CommandError> {
        let is_export =
            |source: &&String| self.tenant.is_some() && archives::is_export(Path::new(source));
        match args.sources.iter().filter(is_export).count() {
            0 if args
                .sources
                .iter()
                .any(|source| archives::is_export(Path::new(source)))
                && self.is_tenant().await =>
            {
                Err(
                    CommandError::local("importing", "only the operator can restore a backup")
                        .with_hint("import its CAR files, or ask the operator"),
                )
            }
            0 => {
                self.check_tenant().await?;
                self.import_sources(args).await
            }
            // `--tenant` selects from exports, which keep their owners.
            exports if exports == args.sources.len() => {
                Box::pin(self.as_operator().import_sources(args)).await
            }
            _ => Err(CommandError::local(
                "importing",
                "--tenant selects from a backup, and takes over other sources",
            )
            .with_hint("use `ipfs-cluster-ctl restore` for the backup")),
        }
    }

    async fn import_sources(&self, args: ImportArgs) -> Result<ExitReason, CommandError> {
        let timeout = optional_duration("parsing wait-timeout", &args.wait_timeout)?;
        let token = read_token(args.token_file.as_deref())?;

        let mut lists = open_sources(&args.sources, args.columns, &token).await?;
        self.read_clock().await;
        let (pin, dry_run) = (args.pin.with_peer_ids(&self.client).await?, args.dry_run);
        let job = import_job(pin.options(args.replication.unwrap_or(0))?, dry_run);
        if dry_run {
            self.begin_dry_run().await;
        }

        let mut account = Account::new(args.only != OnlyFlags::default());
        let archives = self.import_archives(&job, &mut lists, &args.only, &mut account);
        if !archives.await? {
            return Ok(ExitReason::Cancelled);
        }
        if let Some(end) = job.options.expire_at.filter(|_| args.wait) {
            let problem = format!("the new pins expire at {}", Time::from(end));
            account.add_gap(0, problem, "repeat the command without --expire-in");
        }
        // All paths from here on are lists.
        let list = async |intake: &mut Intake<'_>| {
            self.list_services(&mut lists.services, intake).await?;
            files::list_files(&self.client, &lists, intake).await
        };
        if !self.import_entries(&job, &mut account, list).await? {
            return Ok(ExitReason::Cancelled);
        }
        if args.dry_run {
            return self.print_import(&ImportReport::new(account, None, false));
        }
        // A new pin has the labels of its only entry.
        if account.sent.unchanged + account.sent.raised > 0
            || account.left_out.contains_key(&LeftOut::Duplicate)
        {
            account.other_labels = account.labels.compare(&self.client).await?;
        }
        let until = match (args.wait, timeout) {
            (false, _) => Some(Instant::now()),
            (true, Some(timeout)) => Instant::now().checked_add(timeout),
            (true, None) => None,
        };
        let checked = async {
            let imported = account.take_imported();
            if !args.wait {
                return self.check_copies(&imported, until, false).await;
            }
            let copies = self
                .wait_for_holders(&imported, until, &mut account)
                .await?;
            if account.sent.applied > 0
                && account.gaps.is_empty()
                && copies.safe == imported.len() as u64
            {
                self.find_new_pins(job, &mut lists.services, &mut account)
                    .await;
            }
            Ok(copies)
        };
        let copies = tokio::select! {
            biased;
            Ok(()) = tokio::signal::ctrl_c() => {
                eprintln!("the copies are unchecked\nnext: repeat the command to check them");
                return Ok(ExitReason::Cancelled);
            }
            copies = Box::pin(checked) => copies?,
        };
        let restores = account.take_restores(&copies, args.wait);
        self.end_restores(restores).await?;
        self.import_trees(&mut account).await;
        self.print_import(&ImportReport::new(account, Some(copies), args.wait))
    }

    /// Links the roots of the mutable files that have their copies. Their pins keep the content in any case.
    async fn import_trees(&self, account: &mut Account) {
        for root in std::mem::take(&mut account.trees) {
            let Ok(cid) = root.parse() else { continue };
            let is_stored = self.client.status(cid, false).await.is_ok_and(|info| {
                let mut peers = info.peer_map.values();
                peers.any(|peer| peer.status == TrackerStatus::Pinned)
            });
            let problem = match is_stored {
                false => "no peer has their content yet".to_owned(),
                true => match self.client.place_files(&root, false).await {
                    Ok(placed) => {
                        super::files::warn_of_changes(&placed);
                        eprintln!(
                            "the mutable files of Kubo are at {} in `ipfs files`",
                            printable(&placed.path)
                        );
                        continue;
                    }
                    Err(error) => printable(&error.to_string()),
                },
            };
            eprintln!("note: `ipfs files` does not show the files of Kubo: {problem}");
            eprintln!("next: run `ipfs-cluster-ctl files import {cid}`");
        }
    }

    /// Adds a gap if services have gained pins during the wait for the copies.
    async fn find_new_pins(
        &self,
        mut job: BulkJob,
        services: &mut [(Service, ServerKind)],
        account: &mut Account,
    ) {
        if services.is_empty() || account.failures > 0 {
            return;
        }
        job.mode.dry_run = true;
        let mut again = Account::default();
        let list = async |intake: &mut Intake<'_>| self.list_services(services, intake).await;
        let listed = self.import_entries(&job, &mut again, list).await;
        let new = again.sent.applied.saturating_sub(again.sent.raised) + again.failures;
        let problem = match (listed, new) {
            (Ok(true), 0) => return account.gaps.append(&mut again.gaps),
            (Ok(true), new) => format!(
                "the source has gained {} during the import",
                counted(new, "pin")
            ),
            (Ok(false), _) => "the search for newer pins was interrupted".to_owned(),
            (Err(error), _) => format!("the source may have newer pins: {error}"),
        };
        account.add_gap(
            0,
            problem,
            "stop the writes to the source, and repeat the command",
        );
    }

    async fn list_services(
        &self,
        services: &mut [(Service, ServerKind)],
        intake: &mut Intake<'_>,
    ) -> Result<(), CommandError> {
        for (service, kind) in services {
            self.list_service(service, *kind, intake).await?;
        }
        Ok(())
    }

    async fn list_service(
        &self,
        service: &mut Service,
        kind: ServerKind,
        intake: &mut Intake<'_>,
    ) -> Result<(), CommandError> {
        let before = (intake.listed, intake.account.gaps.len());
        if kind != ServerKind::Kubo && cluster::is_cluster(service).await {
            cluster::list_cluster(service, &self.client, intake).await?;
        } else if kind == ServerKind::Url {
            pins::list_requests(service, intake).await?;
        } else {
            if kind == ServerKind::Multiaddr {
                service.set_path(KUBO_PATH);
            }
            kubo::list_node(service, &self.client, intake).await?;
        }
        if (intake.listed, intake.account.gaps.len()) == before {
            intake.account.empty_sources.push(service.name().to_owned());
        }
        Ok(())
    }

    fn print_import(&self, report: &ImportReport) -> Result<ExitReason, CommandError> {
        self.encoding.print(report)?;
        for step in report.next_steps() {
            eprintln!("next: {step}");
        }
        Ok(report.exit_reason())
    }
}

/// Returns the local paths and the services in the arguments.
async fn open_sources(
    sources: &[String],
    columns: Option<Columns>,
    token: &str,
) -> Result<Lists, CommandError> {
    let (mut paths, mut services) = (Vec::new(), Vec::new());
    for source in sources {
        match Source::parse(source)? {
            Source::File(path) => paths.push(path),
            Source::Server(..) if !token.is_empty() && !services.is_empty() => {
                let cause = "the token of one service would also go to the others";
                let error = CommandError::local("parsing the source", cause);
                return Err(error.with_hint("import each service with a command of its own"));
            }
            Source::Server(target, path, kind) => {
                services.push((Service::new(target, &path, token).await?, kind));
            }
        }
    }
    Ok(Lists {
        services,
        paths,
        columns,
        piped: BTreeMap::new(),
    })
}
