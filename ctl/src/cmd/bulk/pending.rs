//! Sends the lines of a request, and repeats those that exceed the pending pins of a tenant.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ipfs_cluster_ctl::client::{BulkMode, Error};
use ipfs_cluster_protocol::api::bulk::BulkResult;

use super::{BulkAction, BulkJob};
use crate::cmd::CommandContext;

/// Pause before lines are repeated. The peers report fetched pins once a second.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time without an accepted line after which the remaining ones fail.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const TOO_MANY_REQUESTS: u16 = 429;

impl CommandContext {
    async fn send_once(
        &self,
        lines: Bytes,
        job: &BulkJob,
        mode: BulkMode,
    ) -> Result<BulkResult, Error> {
        match job.action {
            BulkAction::Import => self.raise_pins(lines, &job.options, mode).await,
            _ => self.client.change_pins(lines, &job.options, mode).await,
        }
    }

    pub(super) async fn send_lines(
        &self,
        body: Bytes,
        job: &BulkJob,
        mode: BulkMode,
    ) -> Result<BulkResult, Error> {
        let mut result = self.send_once(body.clone(), job, mode).await?;
        let lines = Vec::from_iter(body.split_inclusive(|byte| *byte == b'\n'));
        let line = |number: u64| {
            lines
                .get(usize::try_from(number).ok()?.checked_sub(1)?)
                .copied()
        };
        let (mut accepted_at, mut is_first) = (Instant::now(), true);
        while accepted_at.elapsed() < STALL_TIMEOUT {
            let refused = Vec::from_iter(
                result
                    .failed
                    .extract_if(.., |failed| failed.code == TOO_MANY_REQUESTS),
            );
            let Some(first) = refused.first() else {
                break;
            };
            if std::mem::take(&mut is_first) {
                eprintln!(
                    "waiting until the peers have fetched earlier pins: {}",
                    crate::output::table::printable(&first.message)
                );
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            let again = Vec::from_iter(
                refused
                    .iter()
                    .map(|failed| line(failed.line).unwrap_or_default()),
            );
            let repeated = self.send_once(again.concat().into(), job, mode).await?;
            if repeated.applied > 0 {
                accepted_at = Instant::now();
            }
            result.applied += repeated.applied;
            result.unchanged += repeated.unchanged;
            result.raised += repeated.raised;
            for mut failed in repeated.failed {
                let at = usize::try_from(failed.line)
                    .ok()
                    .and_then(|number| number.checked_sub(1));
                failed.line = at
                    .and_then(|at| refused.get(at))
                    .map_or(0, |earlier| earlier.line);
                result.failed.push(failed);
            }
        }
        Ok(result)
    }
}
