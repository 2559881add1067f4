//! `overview`: shows the state of the cluster, once or repeatedly.

use ipfs_cluster_ctl::client::Client;
use std::time::Duration;

use ipfs_cluster_protocol::api::overview::{ClusterStatus, Overview};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::CommandContext;
use crate::{
    exit::{CommandError, ExitReason},
    output::{self, Text},
};

/// Time without a response after which `--watch --check` fails.
const SILENCE_MAX: Duration = Duration::from_secs(40);

#[derive(Debug, clap::Args)]
pub(crate) struct OverviewArgs {
    /// Update the output every SECONDS [default: 2]
    #[arg(
        long,
        value_name = "SECONDS",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "2",
        value_parser = clap::value_parser!(u64).range(1..=86_400)
    )]
    watch: Option<u64>,
    /// Exit with 4 if the status is not OK; with --watch, as soon as this happens
    #[arg(long)]
    check: bool,
}

impl CommandContext {
    pub(super) async fn overview(&self, args: &OverviewArgs) -> Result<ExitReason, CommandError> {
        let finds_problem =
            |overview: &Overview| args.check && overview.status != ClusterStatus::Ok;
        // The first request fails like that of any command.
        let first = self.client.checking(Client::overview).await?;
        let Some(seconds) = args.watch else {
            self.encoding.print(&first)?;
            if !first.problems.is_empty() {
                self.print_console_link("");
            }
            return Ok(match finds_problem(&first) {
                true => ExitReason::ProblemFound,
                false => ExitReason::Success,
            });
        };
        let mut ticks = interval(Duration::from_secs(seconds));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        let (mut current, mut responded_at) = (Ok(first), Instant::now());
        loop {
            match &current {
                Ok(overview) => {
                    match self
                        .encoding
                        .table_width()
                        .and_then(|width| overview.table(width))
                    {
                        Some(text) => output::write(&repaint(&text))?,
                        None => self.encoding.print(overview)?,
                    }
                    if finds_problem(overview) {
                        return Ok(ExitReason::ProblemFound);
                    }
                }
                // The peer may restart.
                Err(e) => eprintln!("{e}"),
            }
            ticks.tick().await;
            current = self.client.checking(Client::overview).await;
            match current {
                Ok(_) => responded_at = Instant::now(),
                Err(e) if args.check && responded_at.elapsed() >= SILENCE_MAX => {
                    return Err(e.into());
                }
                Err(_) => {}
            }
        }
    }
}

/// Returns the codes that replace the content of a terminal. Overwriting the lines avoids flicker.
fn repaint(text: &str) -> String {
    const HOME: &str = "\u{1b}[H";
    const CLEAR_LINE: &str = "\u{1b}[K";
    const CLEAR_BELOW: &str = "\u{1b}[J";
    let lines = text.replace('\n', &format!("{CLEAR_LINE}\n"));
    format!("{HOME}{lines}{CLEAR_BELOW}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repaint_overwrites_longer_lines() {
        assert_eq!(repaint("a\nb\n"), "\u{1b}[Ha\u{1b}[K\nb\u{1b}[K\n\u{1b}[J");
    }
}
