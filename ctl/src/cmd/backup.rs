//! `backup` and `restore`: write the pins and records of a running cluster to files, and read them again.

mod check;
mod companion;
mod earlier;
mod former;
mod records;
mod unfinished;

use std::{
    fs::File,
    io::{self, BufRead, BufReader, IsTerminal, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use ipfs_cluster_ctl::client::{BulkMode, Error};
use ipfs_cluster_ctl::files::{
    export::{BACKUPS, MANIFEST, export_of_backup},
    input::records_of,
    links::{SUFFIXES, is_stream, open_stream, place_of_backup, target},
    partial_file::{PartialFile, with_suffix},
    pin_list::{ListError, ListWriter, Selection},
    summary::{self, ListHash},
};
use ipfs_cluster_protocol::{
    api::backup::{RecordBackup, RestoreOptions},
    api::pin::{Pin, PinOptions},
    api::time::Time,
    export::parse_reader,
    units::format_size,
};
use serde::Serialize;

use self::{
    former::{FormerFiles, Lists},
    records::Fit,
};
pub(super) use self::{
    records::{drop_unrestorable, hold_back_catalogs, read_records, warn_of_other_records},
    unfinished::{RestoreSource, Unfinished},
};
use super::{
    CommandContext,
    bulk::{BulkAction, BulkJob, PinSource, open},
    export::{self, ExportFlags},
    import::{ContentFlags, ImportArgs},
};
use crate::{
    exit::{CommandError, ExitReason},
    output::{self, Text, advice::shell_word, units::counted},
};

/// Arguments of `backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = export::NOTES)]
pub(crate) struct BackupArgs {
    /// Write to this directory with --content, and otherwise to this file, pipe or standard output (-)
    #[arg(value_name = "PATH")]
    file: PathBuf,
    /// Save the content, too, as CAR files; a later run adds what is new
    #[arg(long, conflicts_with_all = ["records", "sites", "names", "deny"])]
    content: bool,
    #[command(flatten)]
    pub(super) export: ExportFlags,
    /// Write the tokens, websites, names and rules to this file [default: FILE.records]
    #[arg(long)]
    records: Option<PathBuf>,
    /// Write only the websites to this file [default: FILE.sites]
    #[arg(long, conflicts_with = "check")]
    sites: Option<PathBuf>,
    /// Write only the IPNS names and their encrypted keys to this file [default: FILE.names]
    #[arg(long, conflicts_with = "check")]
    names: Option<PathBuf>,
    /// Write only the denylist of the cluster to this file [default: FILE.deny]
    #[arg(long, conflicts_with = "check")]
    deny: Option<PathBuf>,
}

impl BackupArgs {
    /// Returns the paths of all parts, in the order of [`SUFFIXES`].
    fn files(&self) -> Vec<PathBuf> {
        let flags = [&self.records, &self.sites, &self.names, &self.deny, &None];
        let paths = flags.into_iter().zip(SUFFIXES).map(|(flag, suffix)| {
            flag.clone()
                .unwrap_or_else(|| with_suffix(&self.file, suffix))
        });
        paths.collect()
    }
}

/// Arguments of `restore`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "With content, the exit code is 0 only if the cluster has stored all of it. To continue after an interruption, repeat the command."
)]
pub(crate) struct RestoreArgs {
    /// Read this directory or file of `backup`, this CAR file, or standard input (-)
    // Only --abandon leaves the default in place, and reads nothing.
    #[arg(
        value_name = "PATH",
        required_unless_present = "abandon",
        default_value = "-",
        hide_default_value = true
    )]
    file: PathBuf,
    #[command(flatten)]
    content: ContentFlags,
    /// Read the tokens, websites, names and rules of a list of pins from this file [default: FILE.records]
    #[arg(long)]
    records: Option<PathBuf>,
    /// Read the websites of a list of pins from this file instead [default: FILE.sites]
    #[arg(long)]
    sites: Option<PathBuf>,
    /// Read the IPNS names of a list of pins from this file instead [default: FILE.names]
    #[arg(long)]
    names: Option<PathBuf>,
    /// Read the denylist of a list of pins from this file instead [default: FILE.deny]
    #[arg(long)]
    deny: Option<PathBuf>,
    /// Reset the pins, websites and tenants that differ from a list of pins, too
    #[arg(long)]
    overwrite: bool,
    /// Restore the missing tokens of a list of pins, although they may have been revoked [default: only into a new cluster]
    #[arg(long)]
    revoked_tokens: bool,
    /// Show the number of changes without making them
    #[arg(long)]
    dry_run: bool,
    /// Do without the rest of all unfinished restores, and end their warning in the overview
    #[arg(long, conflicts_with_all = ["file", "dry_run", "only", "only_name", "only_meta"])]
    abandon: bool,
}

impl RestoreArgs {
    fn options(&self) -> RestoreOptions {
        let mut options = RestoreOptions::default();
        (options.overwrite, options.dry_run) = (self.overwrite, self.dry_run);
        options.revoked_tokens = self.revoked_tokens;
        options
    }
}

/// Pins that a peer sends.
struct Pins {
    chunks: BoxStream<'static, Result<Bytes, Error>>,
    index: u64,
    /// Number of the pins, if the peer has announced it.
    count: Option<u64>,
    /// Tenant whose part is written.
    tenant: Option<String>,
}

/// Result of a backup.
#[derive(Debug, Serialize)]
struct BackupReport {
    pins: u64,
    index: u64,
    bytes: u64,
    file: PathBuf,
    #[serde(skip)]
    sha256: String,
}

impl Text for BackupReport {
    fn text(&self) -> String {
        format!(
            "{} as of index {} written to {} ({}).\n",
            counted(self.pins, "pin"),
            self.index,
            self.file.display(),
            format_size(self.bytes)
        )
    }
}

/// Returns whether an error means that the peer lacks the endpoints for records.
fn is_older_peer(error: &Error) -> bool {
    matches!(error.status(), 404 | 405)
}

/// Warns of the pins of other owners in the output of `pin ls`, which pass to the operator. Fails for a missing file.
fn check_list(args: &RestoreArgs) -> Result<(), CommandError> {
    let path = &args.file;
    // A pipe cannot be read again.
    if is_stream(path) {
        return Ok(());
    }
    let file = File::open(path).map_err(|error| {
        CommandError::local("reading the backup", format!("{}: {error}", path.display()))
    })?;
    if args.records.is_none() && records_of(path).is_none() {
        let pins = parse_reader(BufReader::new(file)).map_while(Result::ok);
        let mut claims = pins.filter_map(|exported| exported.pin.claims);
        if claims.any(|claims| claims.saved.is_empty() && !claims.has_operator()) {
            eprintln!(
                "warning: this list lacks the claims of tenants, sites and folders, so their pins pass to the operator; `backup` saves the claims"
            );
        }
    }
    Ok(())
}

/// Returns the error for a list with fewer pins than its records name.
fn lacks_pins(path: &Path) -> CommandError {
    let (list, hint) = match path.is_file() {
        true => (
            path.display().to_string(),
            "use a complete copy, or accept this file with --records",
        ),
        false => (
            "the input".to_owned(),
            "repeat the restore with the whole list; to accept this one, save it as a file first",
        ),
    };
    let cause = format!("{list} lacks pins of the backup");
    CommandError::local("reading the backup", cause).with_hint(hint)
}

/// Returns the backup to which a manifest or a file of records belongs.
fn whole_backup(file: &Path) -> Option<PathBuf> {
    if file.file_name()? == MANIFEST && file.with_file_name(BACKUPS).is_dir() {
        return Some(file.with_file_name(".").components().collect());
    }
    let suffix = format!(".{}", file.extension()?.to_str()?);
    let pins = file.with_extension("");
    (SUFFIXES.contains(&&*suffix) && pins.is_file()).then_some(pins)
}

/// Fails for a further file of a backup. `command` takes the whole one.
fn refuse_part(file: &Path, command: &str) -> Result<(), CommandError> {
    let Some(whole) = whole_backup(file) else {
        return Ok(());
    };
    let (file, whole) = (file.display(), whole.display());
    let text = format!("{file} is a part of the backup {whole}");
    let hint = format!("run `ipfs-cluster-ctl {command} {}`", shell_word(whole));
    Err(CommandError::local("reading the backup", text).with_hint(hint))
}

impl CommandContext {
    async fn check_backup(&self, args: &BackupArgs) -> Result<ExitReason, CommandError> {
        let failed = |text| CommandError::local("checking the backup", text);
        if is_stream(&args.file) && !args.file.is_dir() {
            let error = failed("a pipe cannot be checked".to_owned());
            return Err(error.with_hint("save the list as a file first"));
        }
        if let Err(error) = args.file.metadata() {
            return Err(failed(format!("{}: {error}", args.file.display())));
        }
        let list = place_of_backup(&args.file);
        refuse_part(&list, "backup --check")?;
        // The list of a run says nothing about its content.
        let run = list.parent().and_then(export_of_backup);
        match (run.filter(|_| list.is_file()), &args.records) {
            (None, records) if list.is_file() && !args.content => {
                self.check_list_backup(&list, records.as_deref())
            }
            (_, Some(_)) => Err(failed(
                "--records applies only to a backup without content".to_owned(),
            )),
            (Some((run, _)), None) => self.export(&run, &args.export).await,
            (None, None) => self.export(&args.file, &args.export).await,
        }
    }

    pub(super) async fn backup(&self, args: BackupArgs) -> Result<ExitReason, CommandError> {
        if args.export.check {
            return Box::pin(self.check_backup(&args)).await;
        }
        if args.content {
            return self.export(&args.file, &args.export).await;
        }
        if args.export != ExportFlags::default() || args.file.is_dir() {
            let text = "a directory and a selection of pins are only possible with the content";
            return Err(CommandError::local("writing the backup", text)
                .with_hint("add --content, or name only a file"));
        }
        self.check_tenant().await?;
        self.as_operator().backup_list(args).await?;
        if io::stderr().is_terminal() {
            eprintln!(
                "note: this backup has no content; `ipfs-cluster-ctl backup --content DIRECTORY` saves that, too"
            );
        }
        Ok(ExitReason::Success)
    }

    async fn backup_list(&self, mut args: BackupArgs) -> Result<(), CommandError> {
        args.file = place_of_backup(&args.file);
        let files = args.files();
        let is_repeated = |path: &&PathBuf| files.iter().filter(|other| other == path).count() > 1;
        if let Some(path) = files.iter().find(is_repeated) {
            let cause = format!("two parts of the backup would go to {}", path.display());
            return Err(CommandError::local("writing the backup", cause));
        }
        if files.contains(&"-".into()) {
            output::require_open()?;
        }
        let is_restoring = self.warn_of_unfinished_restore().await;
        let (mut records, chunks) = match self.client.full_backup().await {
            Err(error) if is_older_peer(&error) => return self.backup_of_older_peer(&args).await,
            backup => backup?,
        };
        self.select_records(&mut records)?;
        records.summary.tenant.clone_from(&self.tenant);
        earlier::keep(&args, Some(&records.summary), is_restoring)?;
        let (index, count) = (records.summary.index, Some(records.summary.pins));
        let pins = Pins {
            chunks,
            index,
            count,
            tenant: self.tenant.clone(),
        };
        let report = self.backup_pins(pins, &args).await?;
        summary::complete(&mut records, report.pins, report.sha256);
        records::write_backup(&records, &args)
    }

    async fn backup_of_older_peer(&self, args: &BackupArgs) -> Result<(), CommandError> {
        // A site or a name follows its pin, so this order includes the pins of all of them.
        let lists = Lists::fetch(&self.client).await?;
        let chunks = self.client.backup().await?.boxed();
        earlier::keep(args, None, false)?;
        let (index, count) = (self.client.last_index(), None);
        let pins = Pins {
            chunks,
            index,
            count,
            tenant: None,
        };
        self.backup_pins(pins, args).await?;
        eprintln!("warning: the peer has an older version, so the backup lacks the tokens");
        records::set_aside(args)?;
        lists.write(args, false)
    }

    /// Writes the pins. A regular file with the final name is always complete.
    async fn backup_pins(
        &self,
        pins: Pins,
        args: &BackupArgs,
    ) -> Result<BackupReport, CommandError> {
        if args.file == Path::new("-") {
            let output = io::stdout();
            let (report, _) = write_pins(pins, output, args.file.clone()).await?;
            eprint!("{}", report.text());
            return Ok(report);
        }
        if is_stream(&args.file) {
            return backup_into(pins, args.file.clone()).await;
        }
        let failed = |e: io::Error| {
            CommandError::local(
                "writing the backup",
                format!("{}: {e}", args.file.display()),
            )
        };
        let path = target(&args.file);
        let file = PartialFile::create(&path).map_err(failed)?;
        let (report, file) = write_pins(pins, file, args.file.clone()).await?;
        file.finish(&path).map_err(failed)?;
        match args.files().contains(&"-".into()) {
            true => eprint!("{}", report.text()),
            false => self.encoding.print(&report)?,
        }
        Ok(report)
    }
}

/// Writes a backup into a pipe, a device or an open file.
async fn backup_into(pins: Pins, path: PathBuf) -> Result<BackupReport, CommandError> {
    let name = path.display().to_string();
    let failed = |e: io::Error| CommandError::local("writing the backup", format!("{name}: {e}"));
    let file = open_stream(&path).map_err(failed)?;
    let (report, file) = write_pins(pins, file, path).await?;
    if file.metadata().is_ok_and(|target| target.is_file()) {
        file.sync_all().map_err(failed)?;
    }
    // The target can be standard output.
    eprint!("{}", report.text());
    Ok(report)
}

async fn write_pins<W: Write>(
    Pins {
        chunks,
        index,
        count,
        tenant,
    }: Pins,
    output: W,
    file: PathBuf,
) -> Result<(BackupReport, W), CommandError> {
    let failed = |e: io::Error| match e.kind() {
        io::ErrorKind::BrokenPipe => CommandError::OutputClosed,
        _ => CommandError::local("writing the backup", e),
    };
    let (mut list, mut only) = (ListWriter::new(output), Selection::of_tenant(tenant));
    let received = list.receive(chunks, count, &mut only).await;
    received.map_err(|error| match error {
        ListError::Receive(error) => error.into(),
        ListError::Write(error) => failed(error),
    })?;
    let list = list.finish().map_err(failed)?;
    let report = BackupReport {
        pins: list.pins,
        index,
        bytes: list.bytes,
        file,
        sha256: list.sha256,
    };
    Ok((report, list.output))
}

pub(super) fn has_expired(pin: &Pin) -> bool {
    is_past(pin.expire_at)
}

pub(super) fn is_past(time: Time) -> bool {
    time.timestamp()
        .is_some_and(|at| at <= super::clock::earliest())
}

impl CommandContext {
    /// Prints the number of expired pins in a file, because peers report them as unchanged.
    fn note_expired(&self, path: &Path) {
        // A pipe cannot be read again.
        let Some(Ok(file)) = path.is_file().then(|| File::open(path)) else {
            return;
        };
        let mut only = Selection::of_tenant(self.tenant.clone());
        let lines = BufReader::new(file).lines().map_while(Result::ok);
        // Most pins never expire, and need no parser. The claim of a tenant has its own expiry.
        let lines =
            lines.filter(|line| self.tenant.is_some() || !line.contains(r#""expire_at":"0001-"#));
        let pins = lines.filter_map(|line| only.apply(serde_json::from_str(&line).ok()?));
        if let count @ 1.. = pins.filter(|line| has_expired(&line.pin)).count() {
            let pins = counted(count as u64, "expired pin");
            eprintln!(
                "warning: {pins} not restored, and counted as unchanged; to restore such a pin, change its expire_at in the file, and name its file of records, if any, with --records"
            );
        }
    }

    pub(super) async fn restore(&self, args: RestoreArgs) -> Result<ExitReason, CommandError> {
        if args.abandon {
            return self.abandon_restores().await;
        }
        // The other parts could bring back more than the user wants.
        refuse_part(&args.file, "restore")?;
        let failed =
            |text, hint| Err(CommandError::local("reading the backup", text).with_hint(hint));
        if !args.file.is_dir() && args.file.extension().is_none_or(|end| end != "car") {
            return match args.content == ContentFlags::default() {
                true => self.as_operator().restore_list(args).await,
                false => failed(
                    "a flag applies only to a backup with content",
                    "name its directory, or omit --only, --replication and --origin",
                ),
            };
        }
        let files = [&args.records, &args.sites, &args.names, &args.deny];
        if args.overwrite || args.revoked_tokens || files.iter().any(|file| file.is_some()) {
            let hint = "restore the content without this flag, and then the file of the pins below its directory `backups`";
            let problem = "--overwrite, --revoked-tokens, --records, --sites, --names and --deny apply only to a backup without content";
            return failed(problem, hint);
        }
        Box::pin(self.import(ImportArgs::of_backup(
            &args.file,
            args.content,
            args.dry_run,
        )?))
        .await
    }

    async fn restore_list(&self, mut args: RestoreArgs) -> Result<ExitReason, CommandError> {
        args.file = place_of_backup(&args.file);
        check_list(&args)?;
        if let Some((backup, _)) = args.file.parent().and_then(export_of_backup) {
            eprintln!(
                "note: this file belongs to a backup with content; to bring back the content too, run \
                 `ipfs-cluster-ctl restore {}`",
                shell_word(backup.display())
            );
        }
        let found = records::read_backup(&args)?;
        // The user who names the records accepts edited files.
        let is_changed = args.records.is_none()
            && found.as_ref().is_some_and(|(backup, fit)| {
                *fit == Fit::Replaced || summary::has_other_records(backup) == Some(true)
            });
        let origin = found
            .as_ref()
            .map(|(backup, fit)| (RestoreSource::of_list(&args.file, backup), *fit));
        let mut records = found.and_then(|(backup, fit)| {
            matches!(fit, Fit::Matching | Fit::Unchecked).then_some(backup)
        });
        // The other files have no owners.
        let former = match self.tenant {
            Some(_) => FormerFiles::default(),
            None => FormerFiles::read(&args, records.as_mut())?,
        };
        if let Some(records) = &mut records {
            self.prepare_records(records)?;
        }
        // Any text can pass for a list, so only one with records counts as a backup.
        let mut unfinished = Unfinished::default();
        let mut fit = Fit::Unchecked;
        let has_own_records = (&args.sites, &args.names, &args.deny) == (&None, &None, &None);
        if let Some((start, own)) = origin {
            fit = own;
            let other_pins = (fit != Fit::Matching).then_some(&*args.file);
            let selection = match fit.selection() {
                "" if !has_own_records => "with records of other files",
                selection => selection,
            };
            unfinished = self
                .begin_restore(start, (selection, other_pins), args.dry_run)
                .await?;
        }
        let mut exit = self.send_list(&args, records, former, &mut fit).await;
        if fit == Fit::CutOff && exit.as_ref().is_ok_and(|it| *it != ExitReason::Cancelled) {
            exit = Err(lacks_pins(&args.file));
        }
        if is_changed && matches!(exit, Ok(ExitReason::Success)) {
            eprintln!(
                "incomplete: these files differ from the backup, so the cluster may lack some of it"
            );
            eprintln!("next: restore an unchanged copy, or accept these files with --records");
            exit = Ok(ExitReason::ProblemFound);
        }
        match fit {
            Fit::Matching if has_own_records => unfinished.set_whole(),
            Fit::Unchecked if has_own_records => unfinished.accept_list(),
            _ => {}
        }
        let is_complete = matches!(exit, Ok(ExitReason::Success));
        self.end_restores([(unfinished, is_complete)]).await?;
        exit
    }

    /// Sends the tenants, the pins, and then the other records. Sets `fit` after the end of a pipe.
    async fn send_list(
        &self,
        args: &RestoreArgs,
        mut records: Option<RecordBackup>,
        mut former: FormerFiles,
        fit: &mut Fit,
    ) -> Result<ExitReason, CommandError> {
        if let Some(records) = &records {
            match self.restore_tenants(records, args.options()).await {
                Err(error) if is_older_peer(&error) => {}
                restored => restored?,
            }
        }
        let job = BulkJob {
            action: BulkAction::Restore,
            options: PinOptions::default(),
            mode: BulkMode {
                if_absent: !args.overwrite,
                dry_run: args.dry_run,
                restore: true,
            },
        };
        let hash = ListHash::default();
        let input = PinSource::Reader(Box::new(hash.reader(open(&args.file)?)));
        let (exit, pins) = self.change_and_count_pins(job, input.into()).await?;
        if exit == ExitReason::Cancelled {
            return Ok(exit);
        }
        if let Some(records) = records.as_ref().filter(|_| !args.file.is_file()) {
            *fit = records::fit_of_pipe(pins, &hash.finish().1, &records.summary);
            // Rules would refuse the missing pins in a repetition, and catalogs would lack them.
            if *fit == Fit::CutOff {
                return Ok(exit);
            }
        }
        self.note_expired(&args.file);
        // Earlier rules would reject the pins that the cluster had in spite of them.
        let mut restored = Ok(());
        if let Some(records) = &mut records {
            if exit != ExitReason::Success
                && let Some((problem, next)) = hold_back_catalogs(records)
            {
                eprintln!("warning: {problem}\nnext: {next}");
            }
            match self.restore_all_records(records, args).await {
                Err(error) if is_older_peer(&error) => {
                    eprintln!("warning: the peer has an older version, and restores no tokens");
                    former.extend(records);
                }
                result => restored = result,
            }
        }
        self.restore_former(former, args).await?;
        restored?;
        Ok(exit)
    }
}
