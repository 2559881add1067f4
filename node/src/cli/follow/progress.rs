//! Shows what a running follower does: in one changing line on a terminal, and as a log elsewhere.

use std::{
    io::{self, IsTerminal},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};
use ipfs_cluster_control::{
    config::follower::FollowerConfig,
    features::catalogs::follower::{FollowStatus, PinCounts},
};
use ipfs_cluster_protocol::units::format_size;
use ipfs_cluster_runtime::env::wall_clock;

/// Minimum time between two lines of a log while pins are queued.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Time in which the changing errors of a lasting problem cause no further lines.
const PROBLEM_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Progress {
    bar: ProgressBar,
    /// Numbers in the last line of the log, with its time.
    logged: Option<(PinCounts, Instant)>,
    problems: Vec<String>,
    warned_at: Instant,
    has_warned_of_size: bool,
}

impl Progress {
    pub(super) fn start(config: &FollowerConfig) -> Self {
        let bar = match io::stderr().is_terminal() {
            true => ProgressBar::new_spinner(),
            false => ProgressBar::hidden(),
        };
        let style = ProgressStyle::with_template("{msg}");
        let progress = Self {
            bar: bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner())),
            logged: None,
            problems: Vec::new(),
            warned_at: Instant::now(),
            has_warned_of_size: false,
        };
        let place = match &config.kubo {
            Some(addr) => format!("on Kubo at {addr}, which frees space only with `ipfs repo gc`"),
            None => format!("in {}", config.dir.display()),
        };
        let size = format_size(config.max_size);
        progress.print(&format!(
            "following {}; storing up to {size} {place}",
            config.address
        ));
        for warning in &config.warnings {
            progress.print(&format!("warning: {warning}"));
        }
        progress
    }

    fn print(&self, line: &str) {
        self.bar.suspend(|| eprintln!("{line}"));
    }

    pub(super) fn show(&mut self, status: &FollowStatus) {
        if let Some(warning) = status.size_warning().filter(|_| !self.has_warned_of_size) {
            self.print(&format!("warning: {warning}"));
            self.has_warned_of_size = true;
        }
        let problems = status.problems();
        let is_due =
            problems.len() != self.problems.len() || self.warned_at.elapsed() >= PROBLEM_INTERVAL;
        if is_due && problems != self.problems {
            for problem in problems
                .iter()
                .filter(|problem| !self.problems.contains(problem))
            {
                self.print(&format!("warning: {problem}"));
            }
            if problems.is_empty() {
                self.print("the problems are over");
            }
            (self.problems, self.warned_at) = (problems, Instant::now());
        }
        let summary = status.summary(wall_clock());
        if !self.bar.is_hidden() {
            return self.bar.set_message(summary);
        }
        let is_due = |(last, at): (PinCounts, Instant)| {
            last != status.pins && (status.pins.queued == 0 || at.elapsed() >= LINE_INTERVAL)
        };
        if status.root.is_some() && self.logged.is_none_or(is_due) {
            self.print(&summary);
            self.logged = Some((status.pins, Instant::now()));
        }
    }
}
