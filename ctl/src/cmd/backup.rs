//! `backup` and `restore`: write all pins of a running cluster to a file, and read them again.

mod companion;
mod names;
mod rules;
mod sites;

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::BulkMode;
use ipfs_cluster_protocol::{
    api::pin::PinOptions,
    units::{format_count, format_size},
};
use serde::Serialize;

use self::companion::or_default;
use super::{
    CommandContext,
    bulk::{BulkAction, BulkJob, PinSource},
};
use crate::{
    exit::{CommandError, ExitReason},
    output::Text,
};

/// Arguments of `backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// Write the pins to this file or pipe, or to standard output (-)
    file: PathBuf,
    /// Write the websites to this file [default: FILE.sites]
    #[arg(long)]
    sites: Option<PathBuf>,
    /// Write the IPNS names and their encrypted keys to this file [default: FILE.names]
    #[arg(long)]
    names: Option<PathBuf>,
    /// Write the denylist of the cluster to this file [default: FILE.deny]
    #[arg(long)]
    deny: Option<PathBuf>,
}

/// Arguments of `restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// Read the pins from this file, or from standard input (-)
    file: PathBuf,
    /// Read the websites from this file [default: FILE.sites]
    #[arg(long)]
    sites: Option<PathBuf>,
    /// Read the IPNS names from this file [default: FILE.names]
    #[arg(long)]
    names: Option<PathBuf>,
    /// Read the denylist of the cluster from this file [default: FILE.deny]
    #[arg(long)]
    deny: Option<PathBuf>,
    /// Reset pins and websites that differ from those in the file, too
    #[arg(long)]
    overwrite: bool,
    /// Show the number of changes without making them
    #[arg(long)]
    dry_run: bool,
}

/// Result of a backup.
#[derive(Debug, Serialize)]
struct BackupReport {
    pins: u64,
    index: u64,
    bytes: u64,
    file: PathBuf,
}

impl Text for BackupReport {
    fn text(&self) -> String {
        format!(
            "{} pins as of index {} written to {} ({}).\n",
            format_count(self.pins),
            self.index,
            self.file.display(),
            format_size(self.bytes)
        )
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}

/// Returns whether a path stands for standard output, a pipe, a device or a link.
fn is_stream(path: &Path) -> bool {
    path == Path::new("-") || std::fs::symlink_metadata(path).is_ok_and(|found| !found.is_file())
}

impl CommandContext {
    pub(super) async fn backup(&self, args: BackupArgs) -> Result<(), CommandError> {
        // A site or a name follows its pin, so this order includes the pins of all of them.
        let sites = self.site_targets().await?;
        let names = or_default(self.client.backup_names().await)?;
        let rules = or_default(self.client.denylist().await)?.rules;
        self.backup_pins(&args).await?;
        sites::write_backup(&sites, &args)?;
        rules::write_backup(&rules, &args)?;
        names::write_backup(&names, &args)
    }

    /// Writes the pins. A regular file with the final name is always complete.
    async fn backup_pins(&self, args: &BackupArgs) -> Result<(), CommandError> {
        if args.file == Path::new("-") {
            let output = BufWriter::new(io::stdout());
            let (report, _) = self.write_backup(output, args.file.clone()).await?;
            eprint!("{}", report.text());
            return Ok(());
        }
        if is_stream(&args.file) {
            return self.backup_into(args.file.clone()).await;
        }
        let partial = with_suffix(&args.file, ".partial");
        let failed = |e: io::Error| {
            CommandError::local("writing the backup", format!("{}: {e}", partial.display()))
        };
        let file = File::create(&partial).map_err(failed)?;
        let written = self.write_backup(file, args.file.clone()).await;
        let finished = written.and_then(|(report, file)| {
            let renamed = file.sync_all();
            let renamed = renamed.and_then(|()| std::fs::rename(&partial, &args.file));
            renamed.map_err(failed)?;
            Ok(report)
        });
        match finished {
            Ok(report) => self.encoding.print(&report),
            Err(e) => {
                // The error of the backup is more important.
                let _ = std::fs::remove_file(&partial);
                Err(e)
            }
        }
    }

    /// Writes a backup into a pipe, a device or the target of a link.
    async fn backup_into(&self, path: PathBuf) -> Result<(), CommandError> {
        let name = path.display().to_string();
        let failed =
            |e: io::Error| CommandError::local("writing the backup", format!("{name}: {e}"));
        let file = File::create(&path).map_err(failed)?;
        let (report, file) = self.write_backup(file, path).await?;
        if file.metadata().is_ok_and(|target| target.is_file()) {
            file.sync_all().map_err(failed)?;
        }
        // The target can be standard output.
        eprint!("{}", report.text());
        Ok(())
    }

    async fn write_backup<W: Write>(
        &self,
        mut output: W,
        file: PathBuf,
    ) -> Result<(BackupReport, W), CommandError> {
        let failed = |e: io::Error| match e.kind() {
            io::ErrorKind::BrokenPipe => CommandError::OutputClosed,
            _ => CommandError::local("writing the backup", e),
        };
        let chunks = self.client.backup().await?;
        let index = self.client.last_index();
        let (mut pins, mut bytes) = (0, 0);
        let mut chunks = Box::pin(chunks);
        while let Some(chunk) = chunks.try_next().await? {
            output.write_all(&chunk).map_err(failed)?;
            let lines = chunk.iter().filter(|byte| **byte == b'\n').count();
            pins += u64::try_from(lines).unwrap_or(u64::MAX);
            bytes += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
        }
        output.flush().map_err(failed)?;
        let report = BackupReport {
            pins,
            index,
            bytes,
            file,
        };
        Ok((report, output))
    }

    pub(super) async fn restore(&self, args: RestoreArgs) -> Result<ExitReason, CommandError> {
        let sites = sites::read_backup(&args)?;
        let (names, rules) = (names::read_backup(&args)?, rules::read_backup(&args)?);
        let job = BulkJob {
            action: BulkAction::Restore,
            options: PinOptions::default(),
            mode: BulkMode {
                if_absent: !args.overwrite,
                dry_run: args.dry_run,
                restore: true,
            },
        };
        let input = PinSource::File {
            path: args.file.clone(),
            columns: None,
        };
        let exit = self.change_pins(job, input.into()).await?;
        if exit != ExitReason::Cancelled {
            // Earlier rules would reject the pins that the cluster had in spite of them.
            self.restore_rules(&rules, args.dry_run).await?;
            self.restore_sites(sites, &args).await?;
            self.restore_names(&names, args.dry_run).await?;
        }
        Ok(exit)
    }
}
