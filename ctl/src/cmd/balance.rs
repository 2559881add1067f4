//! `peers balance`: moves pins from full peers to empty peers.

use tokio::time::{Instant, sleep, timeout};

use super::{
    CommandContext,
    maintenance::{CHECK_INTERVAL, DrainFlags, ProgressOutput, STUCK_TIMEOUT},
};
use crate::{
    exit::{CommandError, ExitReason},
    output::Text,
};

/// Arguments of `peers balance`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("dry_run", |arg| arg.help("Only show the fill levels before and after the balance")))]
pub(crate) struct BalanceArgs {
    #[command(flatten)]
    flags: DrainFlags,
    /// End the running balance; pins that have moved stay on their new peers
    #[arg(long, conflicts_with_all = ["dry_run", "wait"])]
    cancel: bool,
}

impl CommandContext {
    /// Exits with 4 if `--dry-run` or `--wait` find that the peers stay unbalanced.
    pub(super) async fn balance(&self, args: BalanceArgs) -> Result<ExitReason, CommandError> {
        let (limit, is_dry_run) = (args.flags.timeout()?, args.flags.is_dry_run());
        if !is_dry_run {
            let report = match args.cancel {
                true => self.client.balance_cancel().await?,
                false => self.client.balance_start().await?,
            };
            if !args.flags.wait {
                self.encoding.print(&report)?;
                return Ok(ExitReason::Success);
            }
            let waited = match limit {
                None => Ok(self.follow_balance().await),
                Some(limit) => timeout(limit, self.follow_balance()).await,
            };
            waited.unwrap_or(Err(CommandError::WaitTimeout("the pins to move")))?;
        }
        let plan = self.client.balance_plan().await?;
        self.encoding.print(&plan)?;
        Ok(
            match plan.balanced_after && (is_dry_run || plan.copies == 0) {
                true => ExitReason::Success,
                false => ExitReason::ProblemFound,
            },
        )
    }

    async fn follow_balance(&self) -> Result<(), CommandError> {
        let (mut progress, mut waiting) = (ProgressOutput::new(), String::new());
        let mut responded_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let report = match self.client.balance().await {
                Ok(report) if report.since.is_none() => return Ok(()),
                Ok(report) => report,
                // The contacted peer may restart.
                Err(_) if responded_at.elapsed() < STUCK_TIMEOUT => continue,
                Err(e) => return Err(e.into()),
            };
            responded_at = Instant::now();
            // A new reason appears at once, also in a log file.
            if waiting != report.waiting {
                (progress, waiting) = (ProgressOutput::new(), report.waiting.clone());
            }
            progress.update(report.text().trim_end().to_owned());
        }
    }
}
