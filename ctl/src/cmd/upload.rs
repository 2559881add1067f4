//! Shows the progress and the warnings of an upload.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::{
    Error,
    upload::{FileProblem, UploadEvent},
};
use ipfs_cluster_protocol::site::NOT_PINNED;

use super::status::progress_bar;
use crate::{exit::CommandError, output::table::printable};

/// Minimum time between two messages about retries. Concurrent requests fail together.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct UploadDisplay {
    pub(super) bar: ProgressBar,
    /// Number of the files that have changed, vanished or were unreadable.
    pub(super) problems: u64,
    /// Whether the upload may lack a listed file, or a part of it.
    pub(super) is_incomplete: bool,
    /// Whether the local disk may have damaged a file.
    pub(super) suspects_damage: bool,
    retried_at: Option<Instant>,
}

impl UploadDisplay {
    pub(super) fn new(bytes: u64) -> Self {
        let bar = progress_bar("{wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}");
        bar.set_length(bytes);
        Self {
            bar,
            problems: 0,
            is_incomplete: false,
            suspects_damage: false,
            retried_at: None,
        }
    }

    fn warn(&self, text: &str) {
        self.bar
            .suspend(|| eprintln!("warning: {}", printable(text)));
    }

    pub(super) fn problem(&mut self, path: &Path, problem: &FileProblem) {
        self.problems += 1;
        self.is_incomplete |= problem.makes_incomplete();
        self.suspects_damage |=
            matches!(problem, FileProblem::Differs(_) | FileProblem::Unwritten(_));
        self.warn(&format!("{} {problem}", path.display()));
    }

    pub(super) fn show(&mut self, event: &UploadEvent) -> Result<(), Error> {
        match event {
            UploadEvent::Progress(bytes) => self.bar.set_position(*bytes),
            UploadEvent::Added(line) if !line.warning.is_empty() => self.warn(&line.warning),
            UploadEvent::Problem(path, problem) => self.problem(path, problem),
            UploadEvent::Retry(error)
                if self
                    .retried_at
                    .is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) =>
            {
                self.retried_at = Some(Instant::now());
                self.warn(&format!("{error}; trying again"));
            }
            _ => {}
        }
        Ok(())
    }
}

/// Explains the refusal of a version whose upload has lost its pin.
pub(super) fn with_unpin_hint(mut error: CommandError) -> CommandError {
    if let CommandError::Request(Error::Api { message, hint, .. }) = &mut error
        && message.contains(NOT_PINNED)
    {
        *hint =
            Some("the upload has ended, for example by an unpin; repeat the command".to_owned());
    }
    error
}
