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
    api::{bulk::KeptLine, claim::OwnerInfo, pin::Pin, time::Time},
    id::Cid,
    pin::PinMode,
    placement::PlacementOptions,
};
use serde::Serialize;

use super::{CommandContext, cache_directory};
use crate::output::{table::printable, units::counted};

/// Age from which a later command deletes a list.
const LIST_AGE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Name with the options of its pin, so that an import changes nothing else.
#[derive(Debug, Serialize)]
struct Line {
    cid: Cid,
    name: String,
    replication_factor_min: i32,
    replication_factor_max: i32,
    mode: PinMode,
    expire_at: Time,
    metadata: BTreeMap<String, String>,
}

#[derive(Debug, Default)]
pub(super) struct RemovedNames {
    is_of_tenant: bool,
    lines: Vec<Line>,
}

impl RemovedNames {
    pub(super) fn new(is_of_tenant: bool) -> Self {
        let lines = Vec::new();
        Self {
            is_of_tenant,
            lines,
        }
    }

    /// Returns whether the user's own pin stays. Otherwise, the trash has the name.
    fn is_own(&self, keeper: &OwnerInfo) -> bool {
        keeper.kind
            == if self.is_of_tenant {
                "tenant"
            } else {
                "operator"
            }
    }

    fn placement(&self, of_pin: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let mut metadata = BTreeMap::new();
        if !self.is_of_tenant {
            PlacementOptions::inherit(&mut metadata, of_pin);
        }
        metadata
    }

    /// Adds the name in a line of a bulk request.
    pub(super) fn add_line(
        &mut self,
        KeptLine {
            cid,
            claim,
            removed_name,
            ..
        }: &KeptLine,
    ) {
        if let (Ok(cid), Some(name), true) = (cid.parse(), removed_name, self.is_own(&claim.owner))
        {
            self.lines.push(Line {
                cid,
                name: name.clone(),
                replication_factor_min: claim.replication_factor_min,
                replication_factor_max: claim.replication_factor_max,
                mode: claim.mode,
                expire_at: claim.expire_at.unwrap_or_default(),
                metadata: self.placement(&claim.metadata),
            });
        }
    }

    /// Adds a name, given the pin after its unpin.
    pub(super) fn add(&mut self, name: &str, pin: &Pin) {
        let keeper = pin.claims.as_ref().and_then(|claims| claims.owners.first());
        if keeper.is_some_and(|keeper| self.is_own(keeper)) {
            self.lines.push(Line {
                cid: pin.cid,
                name: name.to_owned(),
                replication_factor_min: pin.replication_factor_min,
                replication_factor_max: pin.replication_factor_max,
                mode: pin.mode,
                expire_at: pin.expire_at,
                metadata: self.placement(&pin.metadata.clone().unwrap_or_default()),
            });
        }
    }

    /// Writes the list, and prints the command that imports it.
    pub(super) fn print_undo(&self, context: &CommandContext) {
        if self.lines.is_empty() {
            return;
        }
        let mut program = context.program();
        // Another cluster would accept the list, too.
        program.extend(
            context
                .host
                .as_deref()
                .map(|host| format!(" --host {}", quoted(host))),
        );
        let lines = self.lines.iter().flat_map(serde_json::to_string);
        let lines = String::from_iter(lines.map(|line| line + "\n"));
        let names = counted(self.lines.len() as u64, "name");
        match write_list(&lines) {
            Ok(path) => {
                let path = quoted(&path.to_string_lossy());
                eprintln!("undo for {names} of pins that stay: {program} import {path}");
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

/// Returns a text as one word for a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", printable(text).replace('\'', r"'\''"))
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
