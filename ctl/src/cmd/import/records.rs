//! Compares the records of a backup with the cluster: sites, names, rules and tokens.

use std::path::Path;

use ipfs_cluster_ctl::client::Client;
use ipfs_cluster_protocol::api::{
    backup::{RecordBackup, RestoreOptions},
    input::decode_file,
};

use super::account::Account;
use crate::{cmd::read_input, exit::CommandError};

const FILE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// Adds a gap if the cluster lacks records of a backup, or has other ones. `pins` is its file.
pub(super) async fn compare_records(
    client: &Client,
    backup: &RecordBackup,
    pins: &Path,
    account: &mut Account,
) -> Result<(), CommandError> {
    let mut options = RestoreOptions::default();
    (options.dry_run, options.overwrite) = (true, true);
    let result = client.restore_records(backup, options).await?;
    let kinds = result.restored.iter().filter(|(_, count)| **count > 0);
    let mut kinds = Vec::from_iter(kinds.map(|(kind, count)| format!("{count} {kind}s")));
    kinds.extend(result.errors.into_iter().take(1));
    if !kinds.is_empty() {
        let (pins, kinds) = (pins.display(), kinds.join(", "));
        let problem = format!("records of {pins} are missing or different here: {kinds}");
        let next = format!("take them with `ipfs-cluster-ctl restore --overwrite {pins}`");
        account.add_gap(0, problem, next);
    }
    Ok(())
}

/// Compares a list of this many entries with the records that `backup` has written next to it, if any.
pub(super) async fn compare_backup(
    client: &Client,
    pins: &Path,
    entries: u64,
    account: &mut Account,
) -> Result<(), CommandError> {
    let mut path = pins.as_os_str().to_owned();
    path.push(".records");
    let (path, action) = (Path::new(&path), "reading the records");
    if !path.is_file() {
        return Ok(());
    }
    let backup = RecordBackup::parse(&decode_file(&read_input(action, path, FILE_BYTES_MAX)?));
    let backup =
        backup.map_err(|e| CommandError::local(action, format!("{}: {e}", path.display())))?;
    if let unread @ 1.. = backup.summary.pins.saturating_sub(entries) {
        let problem = format!("{} lacks {unread} pins of its backup", pins.display());
        account.add_gap(unread, problem, "use a complete copy of the backup");
    }
    compare_records(client, &backup, pins, account).await
}
