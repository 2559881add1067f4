//! Undo for the names that an unpin takes from pins that stay.
//!
//! The trash has no rows for them, because these would push out removed content. They go into a list for `trash restore --names`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    hash::{BuildHasher, RandomState},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::{BulkMode, Error};
use ipfs_cluster_protocol::{
    api::{bulk::BulkResult, edit::PinChanges, input::decode_file, pin::PinOptions},
    id::Cid,
    other_names::RemovedName,
    units::format_count,
};
use serde::Serialize;

use super::{
    CommandContext, cache_directory, item_counter, pin_set::CONCURRENT_EDITS, read_input,
    undo::require_printed,
};
use crate::{
    exit::{CommandError, ExitReason},
    output::{Text, advice::shell_quoted, table::printable, units::counted},
};

const READING: &str = "reading the names";
/// Maximum size of a list in bytes.
const LIST_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Age from which a later command deletes a list.
const LIST_AGE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Result of `trash restore --names`.
#[derive(Debug, Serialize)]
struct NamesReport {
    restored: u64,
    failed: u64,
}

impl Text for NamesReport {
    fn text(&self) -> String {
        let (restored, failed) = (counted(self.restored, "name"), format_count(self.failed));
        format!("{restored} restored, {failed} failed\n")
    }
}

/// Counts a name once if several claims of its pin had it.
fn count_names<'a>(names: impl IntoIterator<Item = &'a RemovedName>) -> u64 {
    BTreeSet::from_iter(
        names
            .into_iter()
            .map(|removed| (removed.cid, &removed.name)),
    )
    .len() as u64
}

impl CommandContext {
    /// Gives the names in a list back to their claims.
    pub(super) async fn restore_removed_names(
        &self,
        path: &Path,
    ) -> Result<ExitReason, CommandError> {
        let names = read_list(path)?;
        let mut pins = BTreeMap::<Cid, Vec<_>>::new();
        for removed in &names {
            pins.entry(removed.cid).or_default().push(removed);
        }
        // Concurrent edits of one pin would have to be repeated.
        let edits = stream::iter(pins).map(async |(cid, names)| {
            let mut refused = Vec::new();
            for removed in names {
                let changes = PinChanges {
                    restored_name: Some(removed.clone()),
                    ..PinChanges::default()
                };
                match self.client.edit_pin(cid, None, &changes).await {
                    Ok(_) => {}
                    Err(
                        error @ Error::Api {
                            code: 400 | 404..500,
                            ..
                        },
                    ) => refused.push((removed, error)),
                    Err(error) => return Err(error),
                }
            }
            Ok(refused)
        });
        let (bar, mut failed) = (item_counter(), Vec::new());
        let mut edits = std::pin::pin!(edits.buffer_unordered(CONCURRENT_EDITS));
        while let Some(refused) = edits.next().await {
            for (removed, error) in refused? {
                bar.suspend(|| eprintln!("{}", printable(&format!("{}: {error}", removed.name))));
                failed.push(removed);
            }
            bar.inc(1);
        }
        bar.finish_and_clear();
        let failed = count_names(failed);
        let restored = count_names(&names) - failed;
        self.encoding.print(&NamesReport { restored, failed })?;
        Ok(match failed {
            0 => ExitReason::Success,
            _ => ExitReason::ServerError,
        })
    }

    /// Returns the result that the unpins in these lines would have.
    pub(super) async fn plan_unpins(&self, lines: Bytes) -> Result<BulkResult, Error> {
        let mode = BulkMode {
            dry_run: true,
            ..BulkMode::default()
        };
        self.client
            .change_pins(lines, &PinOptions::default(), mode)
            .await
    }

    /// Returns an empty list for the unpins of this command. Its undo appears above the bar.
    pub(super) fn name_undo(&self, bar: ProgressBar) -> NameUndo {
        NameUndo {
            bar,
            restore: self.caller.command("trash restore --names"),
            list: Mutex::default(),
        }
    }
}

/// Names that a command removes.
pub(super) struct NameUndo {
    bar: ProgressBar,
    /// Undo without its file.
    restore: String,
    list: Mutex<List>,
}

#[derive(Default)]
struct List {
    names: BTreeSet<RemovedName>,
    /// Exists from the first name on.
    file: Option<File>,
    has_failed: bool,
}

impl NameUndo {
    /// Precedes an unpin, and saves the names that its dry run reports: its response may get lost.
    /// The restore of a name that has stayed changes nothing.
    pub(super) fn announce(&self, plan: &BulkResult) -> Result<(), CommandError> {
        self.add(plan.kept.iter().flat_map(|line| &line.removed_names));
        require_printed()
    }

    /// Saves names in the list, or prints them if that fails.
    pub(super) fn add<'a>(&self, names: impl IntoIterator<Item = &'a RemovedName>) {
        let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        let new = BTreeSet::from_iter(
            names
                .into_iter()
                .filter(|name| list.names.insert((*name).clone()))
                .cloned(),
        );
        if new.is_empty() {
            return;
        }
        let print = |names| to_lines(names).for_each(|line| eprintln!("{}", printable(&line)));
        self.bar.suspend(|| {
            if list.has_failed {
                print(&new);
            } else if let Err(error) = self.write(&mut list.file, &new) {
                list.has_failed = true;
                eprintln!(
                    "warning: the list for the undo was not written: {error}; set XDG_CACHE_HOME"
                );
                eprintln!(
                    "undo for names of pins that stay: save the lines that start with {{, and run `{} FILE`",
                    self.restore
                );
                print(&list.names);
            }
        });
    }

    fn write(&self, file: &mut Option<File>, names: &BTreeSet<RemovedName>) -> io::Result<()> {
        let file = match file {
            Some(file) => file,
            None => {
                let (path, created) = create_list()?;
                let (restore, path) = (&self.restore, shell_quoted(&path.to_string_lossy()));
                eprintln!("undo for names of pins that stay: {restore} {path}");
                file.insert(created)
            }
        };
        file.write_all(String::from_iter(to_lines(names).map(|line| line + "\n")).as_bytes())?;
        file.sync_data()
    }
}

fn to_lines(names: &BTreeSet<RemovedName>) -> impl Iterator<Item = String> {
    names.iter().flat_map(serde_json::to_string)
}

fn read_list(path: &Path) -> Result<Vec<RemovedName>, CommandError> {
    let text = read_input(READING, path, LIST_BYTES_MAX)?;
    let text = decode_file(&text);
    let names: Result<Vec<_>, _> = serde_json::Deserializer::from_slice(&text)
        .into_iter()
        .collect();
    let cause = match names {
        Ok(names) if !names.is_empty() => return Ok(names),
        Ok(_) => "it is empty".to_owned(),
        Err(error) => error.to_string(),
    };
    let text = format!("{} is no list of removed names: {cause}", path.display());
    Err(CommandError::local(READING, printable(&text))
        .with_hint("use the file that `pin rm` has printed"))
}

fn create_list() -> io::Result<(PathBuf, File)> {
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
    let file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    Ok((path, file))
}
