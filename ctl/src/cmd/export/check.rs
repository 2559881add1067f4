//! `backup --check`: verifies a backup with content without a cluster.

use std::{
    collections::HashSet,
    fmt::Write as _,
    path::{Path, PathBuf},
};

use ipfs_cluster_ctl::files::{
    archives::{
        Archives,
        walk::{Subtree, Walk},
    },
    export::{
        BACKUPS, Backup, CONTENT, ExportError, IncompletePins, MANIFEST, Manifest, Missing, ROOTS,
        archive_name, describe_content, export_of_backup, hash_file, list_archives, list_backups,
        read_manifest,
    },
};
use ipfs_cluster_protocol::{api::error::truncate_for_error, units::format_size};
use serde::Serialize;

use super::{errors::read_error, remind_of_keys};
use crate::{
    cmd::{CommandContext, status::progress_bar},
    exit::{CommandError, ExitReason},
    output::{Text, advice::shell_word, report_failure, table::printable, units::counted},
};

/// Result of a check.
#[derive(Debug, Serialize)]
struct CheckReport {
    index: u64,
    time: String,
    /// Whether a quorum has confirmed that the export contains all acknowledged writes.
    is_latest: bool,
    /// CIDs and conditions of the export. Empty for all pins.
    selection: String,
    pins: u64,
    archives: usize,
    bytes: u64,
    /// Missing and damaged files.
    faults: Vec<String>,
    #[serde(flatten)]
    incomplete: IncompletePins,
    other_runs: OtherRuns,
}

/// Result for the runs that the manifest does not name. Only they can bring back a removed pin.
#[derive(Debug, Default, Serialize)]
struct OtherRuns {
    /// Runs whose list of pins or records is damaged, or that have lost content.
    damaged: Vec<PathBuf>,
    /// Number of their pins that lack content. The runs may never have had it.
    incomplete_pins: u64,
}

impl OtherRuns {
    /// Prints and returns the problems. `walk` has checked the latest run.
    async fn check(
        export: &Path,
        latest: &Backup,
        archives: &Archives,
        walk: &mut Walk,
        known: &IncompletePins,
    ) -> Result<Self, CommandError> {
        let (mut found, mut incomplete) = (Self::default(), HashSet::new());
        let bar = progress_bar("{spinner} checking the other runs, {pos} so far");
        let runs = list_backups(export)?.into_iter();
        for run in bar.wrap_iter(runs.filter(|run| *run != latest.dir)) {
            let checked = async {
                let backup = Backup::open_unchanged(&run)?;
                let (missing, mut lost) = (Missing::read(&run)?, 0);
                for line in backup.pins()? {
                    let pin = line?.pin;
                    if known.contains(&pin.cid) {
                        continue;
                    }
                    let root = Subtree::of(&pin);
                    let key = (root.cid, root.depth as u8);
                    if !incomplete.contains(&key) {
                        let Err(lack) = walk.check(archives, root).await else {
                            continue;
                        };
                        incomplete.insert(key);
                        let text = format!("{} {} of {}: {lack}", pin.cid, pin.name, run.display());
                        bar.suspend(|| eprintln!("warning: {}", printable(&text)));
                    }
                    lost += u64::from(!missing.contains(&pin.cid));
                }
                Ok::<_, ExportError>(lost)
            };
            let fault = match checked.await {
                Ok(0) => continue,
                Ok(lost) => format!(
                    "{}: the run lacks content of {}",
                    run.display(),
                    counted(lost, "pin")
                ),
                Err(error) => error.to_string(),
            };
            bar.suspend(|| eprintln!("damaged: {}", printable(&fault)));
            found.damaged.push(run);
        }
        found.incomplete_pins = incomplete.len() as u64;
        bar.finish_and_clear();
        Ok(found)
    }
}

impl Text for OtherRuns {
    fn text(&self) -> String {
        let mut text = String::new();
        if let runs @ 1.. = self.damaged.len() as u64 {
            let _ = writeln!(
                text,
                "The backup is damaged or unreadable in {}.",
                counted(runs, "other run")
            );
        }
        if let pins @ 1.. = self.incomplete_pins {
            let cause = match self.damaged.is_empty() {
                true => " An interrupted or incomplete run may never have had it.",
                false => "",
            };
            let _ = writeln!(
                text,
                "Other runs lack content of {} that the latest one does not have.{cause}",
                counted(pins, "pin")
            );
        }
        text
    }
}

impl Text for CheckReport {
    fn text(&self) -> String {
        let [pins, incomplete] = [self.pins, self.incomplete.count].map(|n| counted(n, "pin"));
        let archives = counted(self.archives as u64, "archive");
        let (index, bytes) = (self.index, format_size(self.bytes));
        let others = self.other_runs.text();
        let verdict = match (self.incomplete.count, self.faults.len()) {
            (0, 0) if !self.is_latest => {
                "The backup may lack the latest writes, because the peer had no quorum.".into()
            }
            (0, 0) if !self.selection.is_empty() => format!(
                "The selected pins are complete, and the latest run has no others: {}",
                printable(&truncate_for_error(&self.selection))
            ),
            (0, 0) if !others.is_empty() => "The latest run is complete.".into(),
            (0, 0) => "The backup is complete: each block of each pin has the right hash.".into(),
            (0, faults) => format!(
                "The backup is damaged in {}.",
                counted(faults as u64, "file")
            ),
            _ => format!("The backup is incomplete: it lacks content of {incomplete}."),
        };
        let time = printable(&self.time);
        format!("{pins} as of {time} (index {index}), in {archives} ({bytes})\n{verdict}\n{others}")
    }
}

/// Reads and verifies the content of an export. Prints and returns the faults of its files.
pub(in crate::cmd) async fn scan_content(
    dir: &Path,
    manifest: Option<&Manifest>,
) -> Result<(Archives, Vec<String>), CommandError> {
    let (mut archives, mut faults) = (Archives::default(), Vec::new());
    let present = describe_content(dir)?;
    let bar = progress_bar("verifying {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}");
    bar.set_length(present.iter().map(|archive| archive.bytes).sum());
    for listed in manifest.iter().flat_map(|manifest| &manifest.archives) {
        match present.iter().find(|found| found.name == listed.name) {
            None => faults.push(format!("{}: the file is missing", listed.name)),
            Some(found) if found == listed => {}
            Some(found) => faults.push(format!(
                "{}: the file has {} bytes instead of {}",
                found.name, found.bytes, listed.bytes
            )),
        }
    }
    for (_, path) in list_archives(dir, CONTENT)? {
        let fault = archives.scan_exported(&path, &bar, &mut |_, _| ()).await;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !faults.iter().any(|known| known.starts_with(&*name)) {
            faults.extend(fault.map(|fault| format!("{name}: {fault}")));
        }
    }
    for (number, hash) in (1..).zip(manifest.iter().flat_map(|m| &m.roots_sha256)) {
        let name = archive_name(ROOTS, number);
        match hash_file(&dir.join(&name)) {
            Ok(found) if found == *hash => {}
            Ok(_) => faults.push(format!("{name}: the file has changed")),
            Err(error) => faults.push(format!("{name}: {error}")),
        }
    }
    bar.finish_and_clear();
    for fault in &faults {
        eprintln!("damaged: {}", printable(fault));
    }
    Ok((archives, faults))
}

impl CommandContext {
    pub(super) async fn check_export(&self, dir: &Path) -> Result<ExitReason, CommandError> {
        if let Some((_, export)) = export_of_backup(dir) {
            let export = printable(&shell_word(export.display()));
            let hint = format!("check all runs: ipfs-cluster-ctl backup --check {export}");
            return Err(read_error(dir, "this is only one run of a backup").with_hint(hint));
        }
        let Some(manifest) = read_manifest(dir)? else {
            let cause = format_args!("no finished backup, because {MANIFEST} is missing");
            let hint = "check the path, or run `ipfs-cluster-ctl backup --content DIR` to its end";
            return Err(read_error(dir, cause).with_hint(hint));
        };
        let backup = match Backup::of(dir, &manifest) {
            Ok(backup) => backup,
            Err(error) => {
                report_failure(&error.into(), None);
                return Ok(ExitReason::ProblemFound);
            }
        };
        let (archives, faults) = scan_content(dir, Some(&manifest)).await?;
        let (mut walk, mut incomplete) = (Walk::default(), IncompletePins::default());
        for pin in backup.pins()? {
            let pin = pin?.pin;
            if let Err(lack) = walk.check(&archives, Subtree::of(&pin)).await {
                incomplete.add(&pin, &lack);
            }
        }
        let other_runs = OtherRuns::check(dir, &backup, &archives, &mut walk, &incomplete).await?;
        let present = describe_content(dir)?;
        if present
            .iter()
            .any(|archive| !manifest.archives.contains(archive))
            && faults.is_empty()
        {
            eprintln!(
                "warning: a later run has not finished; repeat `backup --content` to add its pins"
            );
        }
        let report = CheckReport {
            index: manifest.index,
            time: manifest.time,
            is_latest: backup.records.summary.is_latest,
            selection: manifest.selection,
            pins: manifest.pins,
            archives: present.len(),
            bytes: present.iter().map(|archive| archive.bytes).sum(),
            faults,
            incomplete,
            other_runs,
        };
        self.encoding.print(&report)?;
        remind_of_keys(&backup);
        let has_damaged_runs = !report.other_runs.damaged.is_empty();
        match (report.faults.len(), report.incomplete.count) {
            (0, 0) if report.is_latest && has_damaged_runs => {}
            (0, 0) if report.is_latest => return Ok(ExitReason::Success),
            (0, 0) => eprintln!("next: repeat the backup through a peer with a quorum"),
            (0, _) => eprintln!("next: repeat the backup, which names the cause for each pin"),
            _ => eprintln!("next: if the cluster still runs, repeat the backup with --repair"),
        }
        if has_damaged_runs {
            eprintln!(
                "next: for a damaged list, check its permissions, get it from another copy, or move its run out of `{BACKUPS}`\n\
                 next: for lost content, get its archive from another copy, or use `ipfs-cluster-ctl trash restore` and repeat the backup; \
                 to accept the loss, write the CIDs or `all` into the file `missing` of each such run"
            );
        }
        Ok(ExitReason::ProblemFound)
    }
}
