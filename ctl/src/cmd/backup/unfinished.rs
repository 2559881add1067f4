//! Tells the cluster when a restore begins and when it has brought back everything.
//!
//! The overview warns in between, also if this process dies.

use std::{
    hash::{BuildHasher, RandomState},
    path::Path,
};

use ipfs_cluster_ctl::{
    client::{Client, Error},
    files::{
        export::{Backup, hash_file},
        summary::has_other_records,
    },
};
use ipfs_cluster_protocol::{
    api::{
        backup::{RecordBackup, RestoreStart},
        overview::ProblemCode,
    },
    records::restore::BACKUP_BYTES_MAX,
};
use sha2::{Digest, Sha256};

use super::{is_older_peer, is_stream};
use crate::{
    cmd::CommandContext,
    exit::{CommandError, ExitReason},
    output::table::printable,
};

/// Restore with the ID under which the cluster knows it. It has none in a dry run, and while a peer has an older version.
#[derive(Debug, Default)]
pub(in crate::cmd) struct Unfinished {
    id: Option<String>,
    /// Length of the start of the ID that all restores of this backup for the same owner share.
    whole_len: usize,
    /// Like `whole_len`, for the restores with the same list of pins.
    list_len: usize,
}

fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Backup that a restore reads.
pub(in crate::cmd) struct RestoreSource {
    start: RestoreStart,
    /// Hash of edited records, which follows the tenant in the ID. The unchanged files end their restore, but not the reverse.
    edit: String,
}

impl RestoreSource {
    /// Describes a whole backup. Its path can differ in a repetition.
    /// Another backup is not a repetition, because even a later one at the same path can lack what this one has.
    fn new(path: &Path, records: &RecordBackup) -> Self {
        let backup = match path.canonicalize() {
            Ok(absolute) if path.is_dir() || !is_stream(path) => absolute.display().to_string(),
            _ => "a piped backup".to_owned(),
        };
        let summary = &records.summary;
        let saved = match summary.records_sha256.as_str() {
            "" => format!("{} {}", summary.cluster, summary.index),
            hash => hash.to_owned(),
        };
        let start = RestoreStart::new(short_hash(&(saved + &summary.pins_sha256)), backup);
        Self {
            start,
            edit: String::new(),
        }
    }

    /// Like [`Self::new`], for a backup with content. Records that no hash covers may have been edited.
    pub(in crate::cmd) fn of_content(backup: &Backup) -> Self {
        let mut source = Self::new(&backup.dir, &backup.records);
        if has_other_records(&backup.records).is_none() && backup.differs_from_name().is_none() {
            source.start.id += &short_hash(&backup.records.to_lines());
        }
        source
    }

    /// Like [`Self::new`], for a list, which cannot finish the restore of its content.
    pub(super) fn of_list(path: &Path, records: &RecordBackup) -> Self {
        let (mut source, lines) = (Self::new(path, records), short_hash(&records.to_lines()));
        source.start.id += "list";
        match has_other_records(records) {
            None => source.start.id += &lines,
            Some(true) => source.edit = lines,
            Some(false) => {}
        }
        source
    }
}

/// Identifies other pins than those of the records. Only the same file repeats their restore, and nothing repeats a pipe.
fn id_of_other_pins(pins: &Path) -> String {
    let hash = pins.is_file().then(|| hash_file(pins).ok()).flatten();
    short_hash(&hash.unwrap_or_else(|| RandomState::new().hash_one(pins).to_string()))
}

/// Returns whether a peer is too old to remember restores.
fn is_unsupported(error: &Error) -> bool {
    is_older_peer(error) || error.status() == 409
}

async fn current_warning(client: &Client) -> Option<String> {
    let mut problems = client.overview().await.ok()?.problems.into_iter();
    let found = problems.find(|problem| problem.code == ProblemCode::RestoreUnfinished)?;
    Some(printable(&found.message))
}

impl CommandContext {
    /// Precedes the first write of a restore. `selection` is empty for a whole backup, and otherwise the same in each repetition.
    /// `other_pins` is a list that may differ from the one of the records.
    pub(in crate::cmd) async fn begin_restore(
        &self,
        RestoreSource { mut start, edit }: RestoreSource,
        (selection, other_pins): (&str, Option<&Path>),
        dry_run: bool,
    ) -> Result<Unfinished, Error> {
        if dry_run {
            return Ok(Unfinished::default());
        }
        // The end of a restore also ends those whose IDs start with its own.
        start.id.extend(self.tenant.as_deref().map(short_hash));
        start.id += &edit;
        let whole_len = start.id.len();
        start.id.extend(other_pins.map(id_of_other_pins));
        let list_len = start.id.len();
        start
            .id
            .extend((!selection.is_empty()).then(|| short_hash(selection)));
        if self.tenant.is_some() || !selection.is_empty() {
            // Other logins must not learn the names of the pins of a tenant.
            start.backup += &match (&self.tenant, selection) {
                (None, _) => format!(" {selection}"),
                (Some(tenant), "") => format!(" for tenant {tenant}"),
                (Some(tenant), _) => format!(" for a part of tenant {tenant}"),
            };
        }
        let end = start.backup.floor_char_boundary(BACKUP_BYTES_MAX);
        start.backup.truncate(end);
        match self.client.begin_restore(&start).await {
            Err(error) if is_unsupported(&error) => Ok(Unfinished::default()),
            begun => begun.map(|()| Unfinished {
                id: Some(start.id),
                whole_len,
                list_len,
            }),
        }
    }

    /// Tells that a new backup may have less than the one from which the cluster is being restored. Returns whether it has warned.
    pub(in crate::cmd) async fn warn_of_unfinished_restore(&self) -> bool {
        let warning = current_warning(&self.as_operator().client).await;
        warning
            .inspect(|text| eprintln!("warning: {text}; keep your earlier backup"))
            .is_some()
    }

    pub(super) async fn abandon_restores(&self) -> Result<ExitReason, CommandError> {
        if self.tenant.is_some() {
            let error = CommandError::local(
                "abandoning the restores",
                "--abandon applies to the whole cluster",
            );
            return Err(error.with_hint("omit --tenant"));
        }
        match self.client.end_restores("").await {
            Err(error) if is_unsupported(&error) => {}
            ended => ended?,
        }
        eprintln!("no restore counts as unfinished any more; whatever has returned stays");
        self.encoding
            .print_line(serde_json::json!({ "abandoned": true }))?;
        Ok(ExitReason::Success)
    }
}

impl Unfinished {
    /// Records that the list has turned out to be the one of its records, so that its end also ends the earlier attempts.
    pub(super) fn set_whole(&mut self) {
        if let Some(id) = &mut self.id {
            id.truncate(self.whole_len);
        }
    }

    /// Records that the user accepts a changed list, so that the end also ends the earlier attempts with this list.
    pub(super) fn accept_list(&mut self) {
        if let Some(id) = &mut self.id {
            id.truncate(self.list_len);
        }
    }
}

impl CommandContext {
    /// Ends the restores that have brought back all pins, content and records. The others stay unfinished.
    pub(in crate::cmd) async fn end_restores(
        &self,
        restores: impl IntoIterator<Item = (Unfinished, bool)>,
    ) -> Result<(), Error> {
        let (mut has_ended, mut has_stayed) = (false, false);
        for (restore, is_complete) in restores {
            let Some(id) = restore.id else { continue };
            if is_complete {
                self.client.end_restores(&id).await?;
            }
            has_ended |= is_complete;
            has_stayed |= !is_complete;
        }
        if has_stayed {
            eprintln!(
                "note: `overview` warns until a repetition finds nothing missing, or until `restore --abandon`"
            );
        } else if has_ended && let Some(text) = current_warning(&self.client).await {
            eprintln!(
                "warning: {text}\nnext: repeat that restore, which had another backup or selection; if `backup` has replaced its file since, use the copy FILE.old-HASH"
            );
        }
        Ok(())
    }
}
