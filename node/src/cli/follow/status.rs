//! `follow --status`, and the files through which the running follower responds.
//!
//! The follower rewrites `status.json` after changes. It writes the list of its pins only when a request
//! file appears, because that list can have a million lines.

use std::{
    fs::{self, File, TryLockError},
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use ipfs_cluster_control::features::catalogs::follower::{CatalogFollower, FollowStatus, PinState};
use ipfs_cluster_protocol::{
    api::input::{printable, shell_word},
    units::format_size,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::sleep;

use super::{LOCK_FILE, PROBLEM_FOUND, REPORT_INTERVAL, failed};
use crate::cli::{CommandContext, CommandError, args::Follow, stdout::Stdout};

const STATUS_FILE: &str = "status.json";
const LIST_REQUEST_FILE: &str = "list.request";
const LIST_FILE: &str = "list.txt";
/// Start of a list that has only an error.
const ERROR_START: &str = "error: ";
/// Maximum time for which `--list` waits for the running follower.
const LIST_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Writer of the files.
pub(super) struct StatusFiles {
    dir: PathBuf,
    written: Option<FollowStatus>,
}

async fn write_list(
    follower: &CatalogFollower,
    status: &FollowStatus,
    out: impl Write,
) -> Result<(), String> {
    let mut out = BufWriter::new(out);
    let listed = follower.list(|entry, state| {
        let failure = status.failed.iter().find(|pin| pin.cid == entry.cid);
        let (state, error) = match failure.filter(|_| state == PinState::Queued) {
            Some(pin) => ("failed".to_owned(), pin.error.as_str()),
            None => (state.to_string(), ""),
        };
        let size = if entry.size == 0 {
            "-".to_owned()
        } else {
            format_size(entry.size)
        };
        let line = format!(
            "{}  {state:<11}  {size:>8}  {}  {error}",
            entry.cid, entry.name
        );
        writeln!(out, "{}", printable(line.trim_end())).map_err(|e| e.to_string())
    });
    listed.await.map_err(|e| e.to_string())?;
    out.flush().map_err(|e| e.to_string())
}

impl StatusFiles {
    pub(super) fn new(dir: &Path) -> Self {
        let (dir, written) = (dir.to_owned(), None);
        Self { dir, written }
    }

    /// Needs no sync, because the file is outdated after a crash anyway.
    pub(super) fn write_status(&mut self, status: &FollowStatus) {
        if self.written.as_ref() != Some(status) {
            let (path, text) = (
                self.dir.join(STATUS_FILE),
                serde_json::to_vec(status).unwrap_or_default(),
            );
            let new = path.with_extension("new");
            if fs::write(&new, text)
                .and_then(|()| fs::rename(&new, &path))
                .is_ok()
            {
                self.written = Some(status.clone());
            } else {
                let _ = fs::remove_file(path);
            }
        }
    }

    pub(super) async fn update(&mut self, follower: &CatalogFollower, status: &FollowStatus) {
        self.write_status(status);
        let (request, path) = (self.dir.join(LIST_REQUEST_FILE), self.dir.join(LIST_FILE));
        if !request.exists() {
            return;
        }
        let new = path.with_extension("new");
        let written = async {
            write_list(
                follower,
                status,
                File::create(&new).map_err(|e| e.to_string())?,
            )
            .await
        };
        if let Err(error) = written.await {
            let _ = fs::write(&new, format!("{ERROR_START}{error}"));
        }
        let _ = fs::rename(new, path);
        let _ = fs::remove_file(request);
    }
}

fn is_running(dir: &Path) -> bool {
    let lock = File::open(dir.join(LOCK_FILE));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Prints the list of the running follower.
async fn request_list(dir: &Path) -> io::Result<()> {
    let (request, path, started) = (
        dir.join(LIST_REQUEST_FILE),
        dir.join(LIST_FILE),
        Instant::now(),
    );
    let _ = fs::remove_file(&path);
    File::create(&request)?;
    while request.exists() {
        if !is_running(dir) || started.elapsed() > LIST_TIMEOUT {
            return Err(io::Error::other("the follower does not respond; try again"));
        }
        sleep(REPORT_INTERVAL / 5).await;
    }
    let list = fs::read_to_string(&path)?;
    match list.strip_prefix(ERROR_START) {
        Some(error) => Err(io::Error::other(error)),
        None => Stdout.write_all(list.as_bytes()),
    }
}

impl CommandContext {
    pub(super) async fn follow_status(&self, args: &Follow) -> Result<ExitCode, CommandError> {
        let (dir, config) = (&self.config_dir, self.follower_config(&[])?);
        let is_running = is_running(dir);
        let saved = fs::read(dir.join(STATUS_FILE)).ok();
        let saved = saved.and_then(|text| serde_json::from_slice::<FollowStatus>(&text).ok());
        let mut problems = saved
            .as_ref()
            .map(FollowStatus::problems)
            .unwrap_or_default();
        if !is_running {
            problems.push(
                format!("the follower does not run; start it with `ipfs-cluster-service --config {} follow`", shell_word(dir.display()))
            );
        } else if saved.is_none() {
            problems.push(format!(
                "the follower is starting, or cannot write {STATUS_FILE}"
            ));
        }
        let mut status = saved.unwrap_or_default();
        status.address = config.address.to_string();
        let text = if args.json {
            let mut json = serde_json::to_value(&status).unwrap_or_default();
            (json["running"], json["problems"]) = (is_running.into(), problems.clone().into());
            format!("{json:#}")
        } else {
            let notes = status
                .size_warning()
                .map(|warning| format!("note: {warning}"));
            let problems = problems.iter().map(|problem| format!("problem: {problem}"));
            let lines = [status.summary(wall_clock())]
                .into_iter()
                .chain(notes)
                .chain(problems);
            Vec::from_iter(lines).join("\n")
        };
        if !args.list {
            println!("{text}");
        } else if is_running {
            eprintln!("{text}");
            request_list(dir).await.map_err(failed)?;
        } else {
            eprintln!("{text}");
            let opened = self.open_follower(config).await?;
            let listed = async {
                opened.follower.load().await.map_err(failed)?;
                write_list(&opened.follower, &status, Stdout)
                    .await
                    .map_err(failed)
            };
            let listed = listed.await;
            opened.follower.shutdown().await;
            listed?;
        }
        Ok(if problems.is_empty() {
            ExitCode::SUCCESS
        } else {
            PROBLEM_FOUND.into()
        })
    }
}
