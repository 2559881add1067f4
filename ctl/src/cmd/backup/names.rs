//! IPNS names in a backup: their records and encrypted keys.

use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::api::name::ExportedName;

use super::{
    BackupArgs, RestoreArgs,
    companion::{Companion, json},
};
use crate::{cmd::CommandContext, exit::CommandError};

const FILE: Companion = Companion {
    items: "names",
    name: "names",
    actions: ["reading the names", "writing the names"],
};

pub(super) fn read_backup(args: &RestoreArgs) -> Result<Vec<ExportedName>, CommandError> {
    let path = FILE.existing(args.names.as_deref(), &args.file);
    path.map_or(Ok(Vec::new()), |path| FILE.read_json(&path))
}

pub(super) fn write_backup(names: &[ExportedName], args: &BackupArgs) -> Result<(), CommandError> {
    FILE.write(
        args.names.as_deref(),
        &args.file,
        names.len(),
        &json(&names)?,
    )?;
    if names.iter().any(|name| name.key.is_some()) {
        eprintln!(
            "The keys are encrypted. Save names.key from the configuration directory of a peer in \
             another place."
        );
    }
    Ok(())
}

impl CommandContext {
    pub(super) async fn restore_names(
        &self,
        names: &[ExportedName],
        dry_run: bool,
    ) -> Result<(), CommandError> {
        let all = names.len();
        if all == 0 {
            return Ok(());
        }
        if dry_run {
            eprintln!("{all} names would be restored.");
            return Ok(());
        }
        let mut conflicts = Vec::new();
        for name in names {
            // The records of the other names must not expire because of one missing key.
            match self.client.restore_name(name).await {
                Err(conflict @ Error::Api { code: 409, .. }) => conflicts.push(conflict),
                result => result?,
            }
        }
        eprintln!("{} of {all} names restored.", all - conflicts.len());
        let first = conflicts.into_iter().next();
        first.map_or(Ok(()), |conflict| Err(conflict.into()))
    }
}
