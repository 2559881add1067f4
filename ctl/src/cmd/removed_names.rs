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
use ipfs_cluster_ctl::client::{BulkMode, Client, Error};
use ipfs_cluster_protocol::{
    api::{edit::PinChanges, input::decode_file, pin::PinOptions},
    id::Cid,
    other_names::RemovedName,
    units::format_count,
};
use serde::Serialize;

use super::{
    CommandContext, cache_directory, item_counter, pin_set::CONCURRENT_EDITS, read_input,
    undo::quoted,
};
use crate::{
    exit::{CommandError, ExitReason},
    output::{Text, table::printable, units::counted},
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

    /// Returns an empty list for the unpins of this command. With a bar, its undo appears above it before the first name goes.
    pub(super) fn name_undo(&self, bar: Option<ProgressBar>) -> NameUndo {
        NameUndo {
            bar,
            client: self.client.clone(),
            program: self.program.clone(),
            list: Mutex::default(),
        }
    }
}

/// Names that a command removes. Prints their undo when it is dropped, so also after an error or an interruption.
pub(super) struct NameUndo {
    bar: Option<ProgressBar>,
    client: Client,
    program: String,
    list: Mutex<List>,
}

#[derive(Default)]
struct List {
    names: BTreeSet<RemovedName>,
    /// Exists from the first name on.
    file: Option<io::Result<(PathBuf, File)>>,
}

impl NameUndo {
    /// Awaits an unpin, after saving the names that a dry run of the same `lines` reports: its response may get lost.
    /// The restore of a name that has stayed changes nothing.
    pub(super) async fn around<T>(
        &self,
        lines: Bytes,
        unpin: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mode = BulkMode {
            dry_run: true,
            ..BulkMode::default()
        };
        let plan = self
            .client
            .change_pins(lines, &PinOptions::default(), mode)
            .await?;
        let planned = self.add(plan.kept.iter().flat_map(|line| &line.removed_names));
        let result = unpin.await;
        if matches!(result, Err(Error::Api { code: ..500, .. })) {
            let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
            list.names.retain(|name| !planned.contains(name));
        }
        result
    }

    /// Saves names, and returns the new ones.
    pub(super) fn add<'a>(
        &self,
        names: impl IntoIterator<Item = &'a RemovedName>,
    ) -> BTreeSet<RemovedName> {
        let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        let new = BTreeSet::from_iter(
            names
                .into_iter()
                .filter(|name| list.names.insert((*name).clone()))
                .cloned(),
        );
        if !new.is_empty()
            && let Ok((_, file)) = list.file.get_or_insert_with(|| self.start_list())
        {
            let lines = String::from_iter(to_lines(&new).map(|line| line + "\n"));
            if let Err(error) = file
                .write_all(lines.as_bytes())
                .and_then(|()| file.sync_data())
            {
                list.file = Some(Err(error));
            }
        }
        new
    }

    fn start_list(&self) -> io::Result<(PathBuf, File)> {
        let (path, file) = create_list()?;
        if let Some(bar) = &self.bar {
            bar.suspend(|| print_undo(&self.program, "names", &path));
        }
        Ok((path, file))
    }
}

impl Drop for NameUndo {
    fn drop(&mut self) {
        let list = self.list.get_mut().unwrap_or_else(PoisonError::into_inner);
        let (program, names) = (&self.program, counted(count_names(&list.names), "name"));
        match list.file.as_ref().filter(|_| !list.names.is_empty()) {
            None => {}
            Some(Ok(_)) if self.bar.is_some() => {}
            Some(Ok((path, _))) => print_undo(program, &names, path),
            Some(Err(error)) => {
                eprintln!(
                    "warning: the list for the undo was not written: {error}; set XDG_CACHE_HOME"
                );
                eprintln!(
                    "undo for {names} of pins that stay: save these lines, and run `{program} trash restore --names FILE`"
                );
                to_lines(&list.names).for_each(|line| eprintln!("{}", printable(&line)));
            }
        }
    }
}

fn print_undo(program: &str, names: &str, list: &Path) {
    let path = quoted(&list.to_string_lossy());
    eprintln!("undo for {names} of pins that stay: {program} trash restore --names {path}");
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
