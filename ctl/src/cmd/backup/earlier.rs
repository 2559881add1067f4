//! Keeps an earlier backup that the new one does not continue.
//!
//! After the loss of a cluster, a nightly job would otherwise replace the only good backup with that of
//! the empty new cluster. A refusal would leave the new cluster without backups.

use std::{fs::File, io, path::Path};

use ipfs_cluster_ctl::files::{
    export::{Conflict, hash_file},
    partial_file::{PartialFile, with_suffix},
};
use ipfs_cluster_protocol::api::backup::BackupSummary;

use super::{
    BackupArgs, SUFFIXES, is_stream,
    records::{FILE, read_records},
};
use crate::exit::CommandError;

const UNKNOWN: &str = "a cluster that may be another one";
const RESTORED: &str = "a state that the unfinished restore may need";

/// Copies all parts of such a backup to `FILE.old-HASH`. Older peers send no summary.
/// During a restore, the new backup continues none.
pub(super) fn keep(
    args: &BackupArgs,
    new: Option<&BackupSummary>,
    is_restoring: bool,
) -> Result<(), CommandError> {
    let records = FILE.path(args.records.as_deref(), &args.file);
    let expects_records = new.is_some() && args.records.is_none() && !is_stream(&args.file);
    let (origin, hashed) = if has_content(&records) {
        match (read_records(&records), new) {
            (Ok(old), Some(new)) => match conflict(&old.summary, new) {
                Some(conflict) => (conflict.to_string(), &records),
                None if is_restoring => (RESTORED.to_owned(), &records),
                None => return Ok(()),
            },
            _ => (UNKNOWN.to_owned(), &records),
        }
    } else if expects_records && has_content(&args.file) {
        (UNKNOWN.to_owned(), &args.file)
    } else {
        return Ok(());
    };
    let failed = |path: &Path, e: io::Error| {
        CommandError::local(
            "keeping the earlier backup",
            format!("{}: {e}", path.display()),
        )
        .with_hint("move the earlier backup away, or write to another file")
    };
    let hash = hash_file(hashed).map_err(|e| failed(hashed, e))?;
    let base = if has_content(&args.file) || !is_stream(&args.file) {
        &args.file
    } else {
        &records
    };
    let kept = with_suffix(base, &format!(".old-{hash:.8}"));
    for (path, suffix) in args.files().iter().zip(SUFFIXES) {
        let target = with_suffix(&kept, suffix);
        // An interrupted run may have replaced the original of an existing copy.
        if is_file(path) && !target.exists() {
            copy(path, &target).map_err(|e| failed(path, e))?;
        }
    }
    eprintln!(
        "warning: {} had the backup of {origin}; a copy is in {}*",
        base.display(),
        kept.display()
    );
    Ok(())
}

fn conflict(old: &BackupSummary, new: &BackupSummary) -> Option<Conflict> {
    let is_narrower = new.tenant.is_some() && new.tenant != old.tenant;
    Conflict::between(&old.cluster, old.index, new).or(is_narrower.then_some(Conflict::Selection))
}

fn is_file(path: &Path) -> bool {
    path != Path::new("-") && path.is_file()
}

fn has_content(path: &Path) -> bool {
    is_file(path) && path.metadata().is_ok_and(|file| file.len() > 0)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut file = PartialFile::create(to)?;
    io::copy(&mut File::open(from)?, &mut file)?;
    file.finish(to)
}
