//! Undo for the names that an unpin takes from pins that stay.
//!
//! The trash has no rows for them, because these would push out removed content. They go into a list for `import`.

use std::{
    collections::BTreeMap,
    fs,
    hash::{BuildHasher, RandomState},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::{claim::ClaimInfo, pin::Pin, time::Time, trash::TrashEntry},
    id::Cid,
    other_names::names_in,
    pin::PinMode,
};
use serde::Serialize;

use super::cache_directory;
use crate::output::{table::printable, units::counted};

/// Age from which a later command deletes a list.
const LIST_AGE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Options of a pin. An import with these raises nothing.
#[derive(Debug, Serialize)]
pub(super) struct KeptOptions {
    replication_factor_min: i32,
    replication_factor_max: i32,
    mode: PinMode,
    expire_at: Time,
}

impl From<&ClaimInfo> for KeptOptions {
    fn from(claim: &ClaimInfo) -> Self {
        Self {
            replication_factor_min: claim.replication_factor_min,
            replication_factor_max: claim.replication_factor_max,
            mode: claim.mode,
            expire_at: claim.expire_at.unwrap_or_default(),
        }
    }
}

impl From<&Pin> for KeptOptions {
    fn from(pin: &Pin) -> Self {
        Self {
            replication_factor_min: pin.replication_factor_min,
            replication_factor_max: pin.replication_factor_max,
            mode: pin.mode,
            expire_at: pin.expire_at,
        }
    }
}

#[derive(Serialize)]
struct Line<'a> {
    cid: &'a Cid,
    name: &'a str,
    #[serde(flatten)]
    options: &'a KeptOptions,
}

/// Names with their CIDs.
#[derive(Debug, Default)]
pub(super) struct RemovedNames(BTreeMap<(Cid, String), KeptOptions>);

impl RemovedNames {
    pub(super) fn add(&mut self, cid: Cid, name: String, options: KeptOptions) {
        self.0.insert((cid, name), options);
    }

    /// Leaves out the names that the trash brings back.
    pub(super) fn leave_out(&mut self, TrashEntry { cid, claim, .. }: &TrashEntry) {
        for name in names_in(&claim.metadata).chain([claim.name.as_str()]) {
            self.0.remove(&(*cid, name.to_owned()));
        }
    }

    /// Writes the list, and prints the command that imports it. `program` is its start.
    pub(super) fn print_undo(&self, program: &str) {
        if self.0.is_empty() {
            return;
        }
        let lines = self.0.iter().flat_map(|((cid, name), options)| {
            serde_json::to_string(&Line { cid, name, options }).map(|line| line + "\n")
        });
        let (lines, names) = (
            String::from_iter(lines),
            counted(self.0.len() as u64, "name"),
        );
        match write_list(&lines) {
            Ok(path) => {
                let path = printable(&path.to_string_lossy()).replace('\'', r"'\''");
                eprintln!("undo for {names} of pins that stay: {program} import '{path}'");
            }
            Err(error) => {
                eprintln!(
                    "warning: the list for the undo was not written: {error}; set XDG_CACHE_HOME"
                );
                eprintln!(
                    "undo for {names} of pins that stay: pass these lines to `{program} import -`"
                );
                lines
                    .lines()
                    .for_each(|line| eprintln!("{}", printable(line)));
            }
        }
    }
}

fn write_list(lines: &str) -> io::Result<PathBuf> {
    let directory = cache_directory()?.join("removed-names");
    fs::create_dir_all(&directory)?;
    for old in fs::read_dir(&directory)?.flatten() {
        let written_at = old.metadata().and_then(|file| file.modified());
        if written_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LIST_AGE_MAX)) {
            // Another command may have been faster.
            let _ = fs::remove_file(old.path());
        }
    }
    let path = directory.join(format!("{:016x}.json", RandomState::new().hash_one(0)));
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    file.write_all(lines.as_bytes())?;
    Ok(path)
}
