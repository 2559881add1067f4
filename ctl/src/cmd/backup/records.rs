//! Records in a backup: tokens, websites with their versions, names and rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    fs::File,
    io,
    path::Path,
};

use ipfs_cluster_ctl::{
    client::Error,
    files::{
        input,
        summary::{ListHash, has_other_records},
    },
};
use ipfs_cluster_protocol::{
    api::{
        backup::{
            BackupSummary, RecordBackup, RestoreOptions, RestoreResult, RestoredFolder, SavedRecord,
        },
        export,
    },
    catalog::Catalog,
    records::{
        Record,
        folder::{Folder, split_key},
        share::Share,
        version::Version,
    },
    site::Site,
    tenant::{Tenant, command_of},
    units::format_count,
};

use super::{BackupArgs, RestoreArgs, companion::Companion, former::Lists, is_stream, with_suffix};
use crate::{
    cmd::CommandContext,
    exit::CommandError,
    output::{table::printable, units::counted},
};

pub(super) const FILE: Companion = Companion {
    items: "records",
    name: "records",
    actions: ["reading the records", "writing the records"],
};
/// Maximum number of printed errors.
const ERRORS_MAX: usize = 10;

fn count_kinds<'a>(records: impl Iterator<Item = &'a SavedRecord>) -> BTreeMap<&'a str, u64> {
    let mut counts = BTreeMap::new();
    // Users do not create these.
    for record in records.filter(|record| record.kind != Share::NOUN) {
        *counts.entry(record.kind.as_str()).or_default() += 1;
    }
    counts
}

pub(super) fn write_backup(backup: &RecordBackup, args: &BackupArgs) -> Result<(), CommandError> {
    if !backup.summary.is_latest {
        eprintln!("warning: the peer has no quorum, so the backup may lack the latest writes");
    }
    let is_piped = is_stream(&args.file);
    if args.records.is_some() || !is_piped {
        let path = FILE.path(args.records.as_deref(), &args.file);
        FILE.write_to(&path, backup.records.len(), &backup.to_lines())?;
    } else {
        let flags = [
            ("site", &args.sites),
            ("name", &args.names),
            ("rule", &args.deny),
        ];
        let has_file = |kind: &str| flags.iter().any(|(k, path)| *k == kind && path.is_some());
        let lacking = count_kinds(backup.records.iter().filter(|r| !has_file(&r.kind)));
        let lacking: Vec<_> = lacking
            .iter()
            .map(|(kind, n)| format!("{n} {kind}s"))
            .collect();
        if !lacking.is_empty() {
            eprintln!(
                "warning: the backup lacks {}; add --records FILE, or --sites, --names and --deny \
                 for older versions",
                lacking.join(", ")
            );
        }
    }
    Lists::of(backup).write(args, is_piped)
}

/// Renames the records of an earlier backup, so that they do not pass for those of the new pins.
pub(super) fn set_aside(args: &BackupArgs) -> Result<(), CommandError> {
    let path = FILE.path(args.records.as_deref(), &args.file);
    if path.is_file() && !is_stream(&path) {
        let old = with_suffix(&path, ".old");
        std::fs::rename(&path, &old).map_err(|e| CommandError::local(FILE.actions[1], e))?;
        eprintln!(
            "The records of the earlier backup are now in {}.",
            old.display()
        );
    }
    Ok(())
}

/// Returns the number of pins in a file and its hash.
fn examine_pins(path: &Path) -> io::Result<(u64, String)> {
    let hash = ListHash::default();
    let (shape, mut file) = export::Shape::read(hash.reader(File::open(path)?))?;
    io::copy(&mut file, &mut io::sink())?;
    let (mut lines, sha256) = hash.finish();
    if shape.is_array() {
        lines = export::parse_reader(File::open(path)?).flatten().count() as u64;
    }
    Ok((lines, sha256))
}

/// Compares a piped list with the summary of its records after its end, and warns of a difference.
pub(super) fn fit_of_pipe(pins: u64, sha256: &str, summary: &BackupSummary) -> Fit {
    if sha256 == summary.pins_sha256 {
        return Fit::Matching;
    }
    warn_of_other_pins("the input", "its file of records", pins, summary);
    match pins < summary.pins {
        true => Fit::CutOff,
        false => Fit::Unchecked,
    }
}

fn warn_of_other_pins(
    list: impl Display,
    records: impl Display,
    pins: u64,
    summary: &BackupSummary,
) {
    let numbers = match pins == summary.pins {
        true => String::new(),
        false => format!(
            ": it has {} pins, and the backup had {}",
            format_count(pins),
            format_count(summary.pins)
        ),
    };
    eprintln!(
        "warning: {list} was cut off, edited or replaced after {records} was written{numbers}"
    );
}

pub(in crate::cmd) fn read_records(path: &Path) -> Result<RecordBackup, CommandError> {
    let read = input::read_records(path).map_err(|e| FILE.invalid(path, e))?;
    Ok(read.0)
}

/// Returns the result of [`has_other_records`]. Warns of a difference.
pub(in crate::cmd) fn warn_of_other_records(path: &Path, backup: &RecordBackup) -> Option<bool> {
    let differs = has_other_records(backup)?;
    if differs {
        let count = backup.records.len() as u64;
        let numbers = backup.summary.records.filter(|written| *written != count);
        let numbers = numbers.map(|written| {
            let (records, written) = (counted(count, "record"), format_count(written));
            format!(": it has {records}, and the backup had {written}")
        });
        let (path, numbers) = (path.display(), numbers.unwrap_or_default());
        eprintln!("warning: {path} was changed after the backup{numbers}");
    }
    Some(differs)
}

/// Relation of a file of pins to the records next to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    Matching,
    /// The pins come from a pipe that has not ended, or the user has named the records, and so accepts an edited file.
    Unchecked,
    /// An older version may have replaced the pins. The records could then contain tokens that were revoked in between.
    Replaced,
    /// Like `Replaced`, with fewer pins.
    CutOff,
}

impl Fit {
    /// Describes the part of the backup that a restore then brings back. Only a whole one ends the warning of another attempt.
    pub(super) fn selection(self) -> &'static str {
        match self {
            Self::Matching => "",
            Self::Unchecked => "with unchecked pins",
            Self::Replaced | Self::CutOff => "without its records",
        }
    }
}

/// Returns the number of pins in a regular file that differs from the summary in its `records`. Warns of that, and of an outdated backup.
pub(super) fn changed_pins(
    list: &Path,
    records: &Path,
    summary: &BackupSummary,
) -> Result<Option<u64>, CommandError> {
    if !summary.is_latest {
        eprintln!("warning: the backup was made without a quorum, and may lack the latest writes");
    }
    let pins = list.is_file().then(|| examine_pins(list));
    let pins = pins.transpose().map_err(|e| FILE.invalid(list, e))?;
    let Some((lines, _)) = pins.filter(|(_, hash)| *hash != summary.pins_sha256) else {
        return Ok(None);
    };
    warn_of_other_pins(list.display(), records.display(), lines, summary);
    Ok(Some(lines))
}

/// Reads the records, if the backup has a file of them.
pub(super) fn read_backup(args: &RestoreArgs) -> Result<Option<(RecordBackup, Fit)>, CommandError> {
    let Some(path) = args
        .records
        .clone()
        .or_else(|| input::records_of(&args.file))
    else {
        eprintln!(
            "The backup has no file of records, so it has no tokens; name one with --records."
        );
        return Ok(None);
    };
    let backup = read_records(&path)?;
    warn_of_other_records(&path, &backup);
    let Some(lines) = changed_pins(&args.file, &path, &backup.summary)? else {
        let fit = if args.file.is_file() {
            Fit::Matching
        } else {
            Fit::Unchecked
        };
        return Ok(Some((backup, fit)));
    };
    let path = path.display();
    if args.records.is_none() && !backup.records.is_empty() {
        let kinds = count_kinds(backup.records.iter()).into_iter();
        let kinds = Vec::from_iter(kinds.map(|(kind, count)| counted(count, kind))).join(", ");
        let kinds = printable(&kinds);
        eprintln!("warning: ignoring {path} with its {kinds}; to restore it, add --records {path}");
    }
    let fit = match args.records {
        Some(_) => Fit::Unchecked,
        None if lines < backup.summary.pins => Fit::CutOff,
        None => Fit::Replaced,
    };
    Ok(Some((backup, fit)))
}

/// Omits previews, and the versions of the websites that the user has deleted or reads from another file.
pub(in crate::cmd) fn drop_unrestorable(backup: &mut RecordBackup) {
    backup.records.retain(|record| {
        record
            .decode::<Site>()
            .is_none_or(|site| site.preview.is_none())
    });

    let folders = backup.of_kind().into_iter().map(|Folder(folder)| folder);
    let hosts = BTreeSet::from_iter(
        backup
            .of_kind::<Site>()
            .into_iter()
            .chain(folders)
            .map(|site| site.host),
    );
    backup.records.retain(|record| {
        let version = record.decode::<Version>();
        version.is_none_or(|version| hosts.contains(&version.host))
    });
}

/// Removes the catalogs from a restore that lacks pins. Returns the problem and the next step if there were any.
pub(in crate::cmd) fn hold_back_catalogs(
    backup: &mut RecordBackup,
) -> Option<(&'static str, &'static str)> {
    let count = backup.records.len();
    backup.records.retain(|record| record.kind != Catalog::NOUN);
    let next = "restore these pins, or publish without them: `ipfs-cluster-ctl catalog create` with the former name keeps the address";
    let problem = "catalogs wait for the missing pins, which their followers would drop";
    (backup.records.len() < count).then_some((problem, next))
}

/// Warns if catalogs are among the numbers of restored records. They may lack pins that only followers have.
fn warn_of_catalogs(restored: &BTreeMap<String, u64>) {
    if restored.get("catalog").is_some_and(|count| *count > 0) {
        eprintln!(
            "warning: restored catalogs are public at once, and their followers drop each pin that \
             they lack, by default after 24 hours, or after 30 days in a new cluster; ask them \
             for `ipfs-cluster-service follow --backup` if the backup lacks pins"
        );
    }
}

/// Names the folders whose next save can end restored versions.
fn warn_of_excess_versions(folders: &BTreeMap<String, RestoredFolder>) {
    for (key, folder) in folders {
        if folder
            .retention
            .is_exceeded_by(folder.versions + folder.planned)
        {
            let (tenant, name) = split_key(key).unwrap_or_default();
            let set = command_of(tenant, &format!("folder set --keep all {name}"));
            let note = format!(
                "note: the next save of {name} may end restored versions that its retention does not keep; \
                 to keep all, run `ipfs-cluster-ctl {set}` after the restore"
            );
            eprintln!("{}", printable(&note));
        }
    }
}

/// Returns the end of a summary for the records that a restore leaves as they are.
pub(super) fn existing(count: u64) -> String {
    match count {
        0 => String::new(),
        _ => format!(
            "; the cluster already has {}, which can differ from the backup",
            format_count(count)
        ),
    }
}

fn print_counts<'a>(
    records: impl Iterator<Item = &'a SavedRecord>,
    result: &RestoreResult,
    options: RestoreOptions,
) {
    let verb = if options.dry_run { "would be " } else { "" };
    for (kind, all) in count_kinds(records) {
        let count = result.restored.get(kind).unwrap_or(&0);
        let is_explained = !result.errors.is_empty()
            || kind.ends_with("token") && !result.revoked_tokens.is_empty();
        let rest = match is_explained {
            true => String::new(),
            false => existing(all.saturating_sub(*count)),
        };
        eprintln!(
            "{count} of {all} {}s {verb}restored{rest}.",
            printable(kind)
        );
    }
}

impl CommandContext {
    /// Removes the records that `restore` and `import` leave out.
    pub(in crate::cmd) fn prepare_records(
        &self,
        backup: &mut RecordBackup,
    ) -> Result<(), CommandError> {
        self.select_records(backup)?;
        let sites = backup.of_kind::<Site>();
        if sites.iter().any(|site| site.preview.is_some()) {
            eprintln!("Previews are not restored; deploy them again.");
        }
        drop_unrestorable(backup);
        Ok(())
    }

    /// Precedes the pins, which would create their tenants without quotas. [`Self::restore_records`] repeats a rejected one.
    pub(in crate::cmd) async fn restore_tenants(
        &self,
        backup: &RecordBackup,
        options: RestoreOptions,
    ) -> Result<(), Error> {
        let mut tenants = RecordBackup::without_records(backup.summary.clone());
        tenants.records.extend(
            backup
                .records
                .iter()
                .filter(|record| record.kind == Tenant::NOUN)
                .cloned(),
        );
        let result = self.client.restore_records(&tenants, options).await?;
        print_counts(tenants.records.iter(), &result, options);
        if options.overwrite && result.restored.values().any(|count| *count > 0) {
            eprintln!(
                "warning: with --overwrite, tenants get the quotas, the domains and the state of the backup, and a lower quota shortens their trash"
            );
        }
        Ok(())
    }

    /// Restores prepared records, and prints the changes. The caller reports those that stay missing.
    pub(in crate::cmd) async fn restore_records(
        &self,
        backup: &RecordBackup,
        options: RestoreOptions,
    ) -> Result<RestoreResult, Error> {
        let result = self.client.restore_records(backup, options).await?;
        let others = backup
            .records
            .iter()
            .filter(|record| record.kind != Tenant::NOUN);
        print_counts(others, &result, options);
        warn_of_catalogs(&result.restored);
        warn_of_excess_versions(&result.folders);
        if !options.dry_run
            && result
                .restored
                .iter()
                .any(|(kind, count)| kind.ends_with("token") && *count > 0)
        {
            eprintln!(
                "Tokens that were revoked after the backup are valid again: check `ipfs-cluster-ctl token ls`, and for those of a tenant add --tenant."
            );
        }
        Ok(result)
    }

    /// Restores prepared records, and fails if the cluster rejects one.
    pub(super) async fn restore_all_records(
        &self,
        backup: &RecordBackup,
        args: &RestoreArgs,
    ) -> Result<(), Error> {
        let result = self.restore_records(backup, args.options()).await?;
        if !result.revoked_tokens.is_empty() {
            eprintln!(
                "These tokens may have been revoked, and return only with --revoked-tokens: {}",
                printable(&result.revoked_tokens.join(", "))
            );
        }
        for error in result.errors.iter().take(ERRORS_MAX) {
            eprintln!("{}", printable(error));
        }
        match result.errors.len() {
            0 => Ok(()),
            failed => Err(Error::Api {
                code: 409,
                message: format!("{failed} of {} records rejected", backup.records.len()),
                hint: Some("remove the causes above, and repeat the restore".to_owned()),
            }),
        }
    }
}
