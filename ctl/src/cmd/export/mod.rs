//! `export`: writes the pins of the cluster and their content to a directory.
//!
//! A run writes the [`backup`], lets [`download`] add the blocks that the archives lack, and ends
//! with the manifest. [`files::export`](ipfs_cluster_ctl::files::export) describes the files. The archives are the only state, so a repeated
//! command continues an interrupted one.

mod backup;
mod check;
mod directory;
mod download;

use std::{
    collections::BTreeSet,
    fmt::Display,
    path::{Path, PathBuf},
    time::Instant,
};

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::Client;
use ipfs_cluster_ctl::files::{
    archive_writer::{ArchiveWriter, Written},
    archives::{
        Archives, NOT_FOUND,
        walk::{Subtree, Walk},
    },
    export::{
        BACKUPS, CONTENT, FORMAT, IncompletePin, LISTED_PINS_MAX, MANIFEST, Manifest,
        describe_content, list_archives, lock, time_text, write_roots,
    },
};
use ipfs_cluster_protocol::{
    api::{backup::RecordBackup, pin::Pin, query::Query},
    content::car::block_key,
    id::Cid,
    units::{format_count, format_size, format_span, parse_size},
};
use serde::Serialize;

use self::{
    backup::Selected,
    download::{Download, Failures, skim_all},
};
pub(super) use self::{
    backup::{Backup, export_of_backup},
    check::scan_content,
    directory::read_manifest,
};
use super::{CommandContext, selection::ConditionFlags, status::progress_bar};
use crate::{
    exit::{CommandError, ExitReason},
    output::{Text, table::printable, units::counted},
};

/// Minimum size limit of an archive in bytes. Each block must fit.
const ARCHIVE_BYTES_MIN: u64 = 3_000_000;

const EXAMPLES: &str = "\
Examples:
  ipfs-cluster-ctl export /mnt/copy                   Export everything, or add what is new
  ipfs-cluster-ctl export --name 'photos*' ./photos   Export some pins
  ipfs-cluster-ctl export --check /mnt/copy           Verify an export without a cluster
  ipfs-cluster-ctl import --wait /mnt/copy            Bring everything back

To continue after an interruption, repeat the command. The exit code is 4 if content is missing.";

/// Arguments of `export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ExportArgs {
    /// Write to this directory
    dir: PathBuf,
    /// Export only these pins [default: all pins, websites, names, rules and tokens]
    cids: Vec<String>,
    #[command(flatten)]
    conditions: ConditionFlags,
    /// Limit the size of each archive
    #[arg(long, value_name = "SIZE", default_value = "256MB", value_parser = archive_size)]
    archive_size: u64,
    /// Hash the whole export instead, without contacting the cluster
    #[arg(long, conflicts_with_all = ["cids", "ConditionFlags", "archive_size"])]
    check: bool,
}

fn archive_size(text: &str) -> Result<u64, String> {
    match parse_size(text).map_err(|e| e.to_string())? {
        ..ARCHIVE_BYTES_MIN => Err(format!("use at least {}", format_size(ARCHIVE_BYTES_MIN))),
        size => Ok(size),
    }
}

/// Pins whose content the archives lack.
#[derive(Debug, Default, Serialize)]
struct IncompletePins {
    #[serde(rename = "incomplete_pins")]
    count: u64,
    #[serde(rename = "incomplete")]
    listed: Vec<IncompletePin>,
    /// Binary CIDs of all of them.
    #[serde(skip)]
    cids: BTreeSet<Box<[u8]>>,
    /// Number of those that the cluster no longer has.
    #[serde(skip)]
    unpinned: u64,
}

impl IncompletePins {
    /// Prints and records a pin.
    fn add(&mut self, pin: &Pin, lack: &dyn Display) {
        let (cid, name, error) = (pin.cid, pin.name.clone(), lack.to_string());
        eprintln!(
            "{}",
            printable(&format!("incomplete: {cid} {name}: {error}"))
        );
        self.count += 1;
        self.cids.insert(cid.to_bytes().into());
        if self.listed.len() < LISTED_PINS_MAX {
            self.listed.push(IncompletePin { cid, name, error });
        }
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
    pub(super) async fn export(&self, args: ExportArgs) -> Result<ExitReason, CommandError> {
        if args.check {
            return self.check_export(&args.dir).await;
        }
        self.check_tenant().await?;
        let selection = self.select_for_export(&args).await;
        let exported = async { self.as_operator().write_export(&args, selection?).await }.await;
        let report = exported.map_err(|error| match error {
            CommandError::Request(error) if error.is_unsupported() => {
                CommandError::local("exporting", "the peer is too old for an export")
                    .with_hint("upgrade the peer, or contact another one with --host")
            }
            other => other,
        })?;
        self.encoding.print(&report)?;
        if report.has_earlier_archives {
            eprintln!("note: earlier archives were not hashed again; `export --check` does this");
        }
        if !report.is_latest {
            eprintln!("incomplete: the peer has no quorum, so the latest writes may be missing");
            eprintln!("next: export again through a peer with a quorum");
        }
        if report.incomplete.count > report.incomplete.unpinned {
            eprintln!(
                "next: find the cause with `ipfs-cluster-ctl pin explain CID`, and export again"
            );
        } else if report.incomplete.count > 0 {
            eprintln!("next: export again");
        }
        Ok(match report.is_latest && report.incomplete.count == 0 {
            true => ExitReason::Success,
            false => ExitReason::ProblemFound,
        })
    }

    async fn write_export(
        &self,
        args: &ExportArgs,
        (mut selection, selected): (String, Selected),
    ) -> Result<ExportReport, CommandError> {
        let (dir, started_at, time) = (&args.dir, Instant::now(), time_text());
        if let Some(tenant) = &self.tenant {
            selection = format!("tenant {tenant} {selection}").trim_end().to_owned();
        }
        let _lock = lock(dir)?;
        let previous = read_manifest(dir)?;
        // A damaged backup only makes this run read the archives.
        let old = previous.as_ref().and_then(|m| Backup::of(dir, m).ok());
        let accept = |new: &RecordBackup| check_continues(dir, previous.as_ref(), new, &selection);
        let fetched = Backup::fetch(self, dir, selected, old.as_ref(), accept).await;
        let (backup, unmatched) = fetched?;
        if let Some(cid) = unmatched
            .filter(|_| !args.cids.is_empty())
            .as_ref()
            .and_then(first_cid)
        {
            let text = format!("{cid} is not pinned, or is only a part of a pin");
            return Err(CommandError::local("selecting pins", text).with_hint("see `pin ls`"));
        }
        let complete = match previous.as_ref().zip(old) {
            Some((previous, old)) => complete_pins(dir, previous, &old)?,
            None => Walk::default(),
        };
        let (new, failures) = self
            .download(args, previous.as_ref(), &backup, &complete)
            .await?;
        let incomplete = find_incomplete(&self.client, dir, &backup, complete, &failures).await?;
        let roots_sha256 = write_roots(dir, complete_roots(&backup, &incomplete)?)?;
        let summary = &backup.records.summary;
        let name = backup.dir.file_name().unwrap_or_default();
        let manifest = Manifest {
            format: FORMAT,
            cluster: summary.cluster.clone(),
            index: summary.index,
            time,
            selection,
            backup: name.to_string_lossy().into_owned(),
            records_sha256: backup.records_sha256.clone(),
            pins: summary.pins,
            archives: describe_content(dir)?,
            roots_sha256,
            incomplete_pins: incomplete.count,
            incomplete: incomplete.listed.clone(),
        };
        manifest.write(dir)?;
        backup.remind_of_keys();
        if let Some(previous) = &previous {
            note_losses(previous, &manifest);
        }
        Ok(ExportReport {
            directory: dir.clone(),
            index: summary.index,
            pins: summary.pins,
            is_latest: summary.is_latest,
            records: backup.records.records.len(),
            new,
            has_earlier_archives: manifest.archives.len() as u64 > new.archives,
            incomplete,
            elapsed: format_span(started_at.elapsed()),
        })
    }

    /// Returns the text of the selection, and the selected pins.
    async fn select_for_export(
        &self,
        args: &ExportArgs,
    ) -> Result<(String, Selected), CommandError> {
        let (mut selected, mut query) = (BTreeSet::<Box<[u8]>>::new(), Query::default());
        args.conditions
            .conditions(&self.client)
            .await?
            .add_to(&mut query);
        let conditions = query.to_string();
        match (args.cids.is_empty(), conditions.is_empty()) {
            (true, true) => Ok((conditions, None)),
            (false, false) => {
                let text = "CIDs cannot be combined with conditions";
                Err(CommandError::local("selecting pins", text))
            }
            (false, true) => {
                for text in &args.cids {
                    selected.insert(self.cid(text).await?.to_bytes().into());
                }
                let cids = selected.iter().flat_map(|cid| Cid::from_bytes(cid));
                let cids = Vec::from_iter(cids.map(|cid| cid.to_string()));
                Ok((cids.join(" "), Some(selected)))
            }
            (true, false) => {
                query.set("filter", "pin,meta-pin");
                loop {
                    let mut page = self.client.select_pins(&query).await?;
                    while let Some(pin) = page.pins.try_next().await? {
                        selected.insert(pin.cid.to_bytes().into());
                    }
                    let Some(cursor) = page.cursor else { break };
                    query.set("cursor", cursor);
                }
                if selected.is_empty() {
                    let error =
                        CommandError::local("selecting pins", "no pin has these conditions");
                    return Err(error.with_hint("try them with `pin ls`"));
                }
                Ok((conditions, Some(selected)))
            }
        }
    }

    async fn download(
        &self,
        args: &ExportArgs,
        previous: Option<&Manifest>,
        backup: &Backup,
        complete: &Walk,
    ) -> Result<(Written, Failures), CommandError> {
        let present = list_archives(&args.dir, CONTENT)?;
        // A copy of the export may still have an archive that is missing here.
        let listed = previous.and_then(Manifest::last_archive);
        let last = present.last().map(|(number, _)| *number).max(listed);
        let mut writer = ArchiveWriter::new(&args.dir, last.unwrap_or(0), args.archive_size);
        let bar = progress_bar("{spinner} {human_pos} of {human_len} pins, {msg} {elapsed}");
        bar.set_length(backup.records.summary.pins);
        let download = Download {
            pins: &mut backup.pins()?,
            walk: complete.clone(),
            unread: present.into_iter().map(|(_, path)| path).collect(),
            archives: Archives::default(),
            writer: &mut writer,
            bar: &bar,
        };
        let failures = download.run(&self.client).await;
        // The next run continues after the blocks that arrived before an error.
        let written = writer.finish();
        bar.finish_and_clear();
        if let Err(CommandError::Request(_)) = &failures {
            eprintln!("the export is unfinished; repeat the command to continue");
        }
        failures.and_then(|failures| Ok((written?, failures)))
    }
}

/// Prints what the previous run had and this one lacks.
fn note_losses(old: &Manifest, new: &Manifest) {
    if old.pins > new.pins {
        let (pins, name) = (counted(old.pins, "pin"), printable(&old.backup));
        eprintln!("note: the previous run had {pins}, listed in {BACKUPS}/{name}");
    }
    let names = BTreeSet::from_iter(new.archives.iter().map(|archive| &archive.name));
    if let Some(lost) = old.archives.iter().find(|old| !names.contains(&old.name)) {
        let name = printable(&lost.name);
        eprintln!("note: {name} is gone, so older runs in {BACKUPS} may lack content");
    }
}

fn first_cid(cids: &BTreeSet<Box<[u8]>>) -> Option<Cid> {
    Cid::from_bytes(cids.first()?).ok()
}

/// Refuses a backup that would hide the pins of the previous run from `import`.
fn check_continues(
    dir: &Path,
    previous: Option<&Manifest>,
    new: &RecordBackup,
    selection: &str,
) -> Result<(), CommandError> {
    let other = match previous {
        Some(old) if old.cluster != new.summary.cluster => "another cluster",
        Some(old) if !new.summary.is_latest && old.index > new.summary.index => {
            "a later state than this peer has without a quorum"
        }
        Some(old) if !selection.is_empty() && old.selection != selection => "other pins",
        _ => return Ok(()),
    };
    let text = format!("{} contains the export of {other}", dir.display());
    let hint = format!("use another directory, or move {MANIFEST} away to reuse the archives");
    Err(CommandError::local("exporting", text).with_hint(hint))
}

/// Returns a walk that skips the complete pins of the previous run, if all of its archives exist.
fn complete_pins(dir: &Path, previous: &Manifest, backup: &Backup) -> Result<Walk, CommandError> {
    let mut walk = Walk::default();
    if describe_content(dir)?.starts_with(&previous.archives)
        && previous.incomplete.len() as u64 == previous.incomplete_pins
    {
        let incomplete = BTreeSet::from_iter(previous.incomplete.iter().map(|p| block_key(&p.cid)));
        for pin in backup.pins()? {
            let subtree = Subtree::of(&pin?.pin);
            if !incomplete.contains(&block_key(&subtree.cid)) {
                walk.visit(&subtree);
            }
        }
    }
    Ok(walk)
}

/// Finds and prints the pins that the failed blocks belong to.
async fn find_incomplete(
    client: &Client,
    dir: &Path,
    backup: &Backup,
    mut walk: Walk,
    failures: &Failures,
) -> Result<IncompletePins, CommandError> {
    let (mut archives, mut incomplete) = (Archives::default(), IncompletePins::default());
    if failures.errors.is_empty() {
        return Ok(incomplete);
    }
    let paths = list_archives(dir, CONTENT)?.into_iter().map(|(_, p)| p);
    let bar = progress_bar("{spinner} {msg}");
    skim_all(&mut archives, paths.collect(), &bar).await;
    bar.finish_and_clear();
    let mut responds = true;
    for pin in backup.pins()? {
        let pin = pin?.pin;
        if let Err(mut lack) = walk.check(&archives, Subtree::of(&pin)).await {
            for (cid, reason) in lack.named.iter_mut().filter(|(_, r)| r == NOT_FOUND) {
                let error = failures.errors.get(&block_key(cid));
                *reason = error.map_or("no peer has sent it", |e| e).to_owned();
            }
            let mut status = 200;
            if responds && incomplete.listed.len() < LISTED_PINS_MAX {
                status = client
                    .allocation(pin.cid)
                    .await
                    .map_or_else(|e| e.status(), |_| 200);
                responds = matches!(status, 200 | 404);
            }
            if status == 404 {
                incomplete.add(&pin, &"it was unpinned during the export");
                incomplete.unpinned += 1;
            } else {
                incomplete.add(&pin, &lack);
            }
        }
    }
    Ok(incomplete)
}

/// Returns the CIDs of the complete recursive pins.
fn complete_roots(
    backup: &Backup,
    incomplete: &IncompletePins,
) -> Result<impl Iterator<Item = Result<Cid, CommandError>>, CommandError> {
    let root = |pin: &Pin| {
        let Subtree { cid, depth } = Subtree::of(pin);
        (depth.is_none() && !incomplete.cids.contains(&cid.to_bytes()[..])).then_some(cid)
    };
    Ok((backup.pins()?).filter_map(move |line| line.map(|line| root(&line.pin)).transpose()))
}
