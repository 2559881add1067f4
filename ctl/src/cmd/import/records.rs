//! Compares the records of a backup with the cluster: sites, names, rules and tokens.

use std::path::Path;

use ipfs_cluster_ctl::{client::Client, files::input::records_of};
use ipfs_cluster_protocol::{
    api::backup::{RecordBackup, RestoreOptions},
    records::{Record, share::Share},
};

use super::account::Account;
use crate::{
    cmd::backup::{drop_unrestorable, read_records, warn_of_other_records},
    exit::CommandError,
    output::{advice::shell_word, units::counted},
};

/// Adds a gap for the tokens of a backup that a restore leaves out. `pins` is its file.
pub(super) fn report_revoked(tokens: &[String], pins: &Path, account: &mut Account) {
    if !tokens.is_empty() {
        let (names, pins) = (tokens.join(", "), shell_word(pins.display()));
        let problem = format!("tokens that may have been revoked are left out: {names}");
        let next =
            format!("to take the tokens, run `ipfs-cluster-ctl restore --revoked-tokens {pins}`");
        account.add_gap(0, problem, next);
    }
}

/// Adds a gap if a file of records is not the one that was written, and returns whether it did. `differs` decides for records without a hash.
pub(super) fn report_other_records(
    path: &Path,
    backup: &RecordBackup,
    differs: bool,
    account: &mut Account,
) -> bool {
    let differs = warn_of_other_records(path, backup).unwrap_or(differs);
    if differs {
        let problem = format!("{} may lack records of its backup", path.display());
        account.add_gap(0, problem, "use an unchanged copy of the backup");
    }
    differs
}

/// Adds a gap if the cluster lacks records of a backup, or has other ones. `pins` is its file.
pub(super) async fn compare_records(
    client: &Client,
    backup: &RecordBackup,
    pins: &Path,
    account: &mut Account,
) -> Result<(), CommandError> {
    let mut options = RestoreOptions::default();
    (options.dry_run, options.overwrite) = (true, true);
    let mut backup = backup.clone();
    drop_unrestorable(&mut backup);
    // Those of pins that have not returned do not return either.
    backup.records.retain(|record| record.kind != Share::NOUN);
    let result = client.restore_records(&backup, options).await?;
    let kinds = result.restored.iter().filter(|(_, count)| **count > 0);
    let mut kinds = Vec::from_iter(kinds.map(|(kind, count)| counted(*count, kind)));
    kinds.extend(result.errors.into_iter().take(1));
    if !kinds.is_empty() {
        let (pins, kinds) = (shell_word(pins.display()), kinds.join(", "));
        let problem = format!("records of {pins} are missing or different here: {kinds}");
        let next = format!("take them with `ipfs-cluster-ctl restore --overwrite {pins}`");
        account.add_gap(0, problem, next);
    }
    report_revoked(&result.revoked_tokens, pins, account);
    Ok(())
}

/// Compares a list of this many entries with the records that `backup` has written next to it, if any.
pub(super) async fn compare_backup(
    client: &Client,
    pins: &Path,
    entries: u64,
    account: &mut Account,
) -> Result<(), CommandError> {
    let Some(path) = records_of(pins) else {
        return Ok(());
    };
    let backup = read_records(&path)?;
    report_other_records(&path, &backup, false, account);
    if let unread @ 1.. = backup.summary.pins.saturating_sub(entries) {
        let problem = format!(
            "{} lacks {} of its backup",
            pins.display(),
            counted(unread, "pin")
        );
        account.add_gap(unread, problem, "use a complete copy of the backup");
    }
    if backup.records.is_empty() {
        return Ok(());
    }
    let restore = format!("`ipfs-cluster-ctl restore {}`", shell_word(pins.display()));
    eprintln!(
        "note: `import` makes each pin of this backup your own, so one that only a folder, a site, a name or a tenant keeps counts as missing; {restore} keeps the owners"
    );
    match compare_records(client, &backup, pins, account).await {
        Err(CommandError::Request(error)) if error.status() == 403 => {
            let problem = format!("the records of {} are unchecked", pins.display());
            account.add_gap(0, problem, format!("with the scope admin, run {restore}"));
            Ok(())
        }
        compared => compared,
    }
}
