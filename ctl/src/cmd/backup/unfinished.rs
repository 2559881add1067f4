//! Tells the cluster when a restore begins and when it has brought back everything.
//!
//! The overview warns in between, also if this process dies.

use std::path::{self, Path};

use ipfs_cluster_ctl::client::{Client, Error};
use ipfs_cluster_protocol::{
    api::backup::{RecordBackup, RestoreStart},
    records::restore::BACKUP_BYTES_MAX,
};
use sha2::{Digest, Sha256};

use super::{is_older_peer, is_stream};
use crate::{
    cmd::CommandContext,
    exit::{CommandError, ExitReason},
};

/// Restore with the ID under which the cluster knows it. It has none in a dry run, and while a peer has an older version.
#[derive(Default)]
pub(in crate::cmd) struct Unfinished<'a>(Option<(&'a Client, String)>);

fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Describes the restore of a whole backup. Its path can differ in a repetition, but another backup can have fewer pins or records.
pub(in crate::cmd) fn whole_restore(path: &Path, records: &RecordBackup) -> RestoreStart {
    let backup = match path::absolute(path) {
        Ok(absolute) if path.is_dir() || !is_stream(path) => absolute.display().to_string(),
        _ => "a piped backup".to_owned(),
    };
    // The summary has a hash of the pins.
    RestoreStart::new(short_hash(&records.to_lines()), backup)
}

/// Returns whether a peer is too old to remember restores.
fn is_unsupported(error: &Error) -> bool {
    is_older_peer(error) || error.status() == 409
}

impl CommandContext {
    /// Precedes the first write of a restore. `selection` is empty for a whole backup, and otherwise the same in each repetition.
    pub(in crate::cmd) async fn begin_restore(
        &self,
        mut start: RestoreStart,
        selection: &str,
        dry_run: bool,
    ) -> Result<Unfinished<'_>, Error> {
        if dry_run {
            return Ok(Unfinished::default());
        }
        if self.tenant.is_some() || !selection.is_empty() {
            start.id += &short_hash(&format!("{:?} {selection}", self.tenant));
            start.backup.insert_str(0, "a part of ");
        }
        let end = start.backup.floor_char_boundary(BACKUP_BYTES_MAX);
        start.backup.truncate(end);
        match self.client.begin_restore(&start).await {
            Err(error) if is_unsupported(&error) => Ok(Unfinished::default()),
            begun => begun.map(|()| Unfinished(Some((&self.client, start.id)))),
        }
    }

    pub(super) async fn abandon_restores(&self) -> Result<ExitReason, CommandError> {
        match self.as_operator().client.end_restores("").await {
            Err(error) if is_unsupported(&error) => {}
            ended => ended?,
        }
        eprintln!("no restore counts as unfinished any more; whatever has returned stays");
        Ok(ExitReason::Success)
    }
}

impl Unfinished<'_> {
    /// Follows the last write. The restore stays unfinished unless the cluster has accepted all pins and records.
    pub(in crate::cmd) async fn end(self, is_complete: bool) -> Result<(), Error> {
        match self.0 {
            Some((client, id)) if is_complete => return client.end_restores(&id).await,
            Some(_) => eprintln!(
                "note: `overview` warns until a repetition brings back the rest, or until `ipfs-cluster-ctl restore --abandon`"
            ),
            None => {}
        }
        Ok(())
    }
}
