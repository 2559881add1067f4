//! Changes of many pins: `pin add` and `pin rm` with several CIDs or a file, and `restore`.
//!
//! A thread reads the [list](super::list) and divides it into batches. Up to [`CONCURRENT_REQUESTS`]
//! batches are sent at a time. A batch that contains a CID of a previous one waits for it, so the last
//! line of a CID decides. Unpins start after the end of the list, [grouped by CID](by_cid).

mod batch;
mod by_cid;
mod pending;
mod raise;
mod report;

use std::{path::PathBuf, time::Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryFutureExt, TryStreamExt, stream, stream::FuturesOrdered};
use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::{BulkMode, Error};
use ipfs_cluster_protocol::{
    api::{
        bulk::{BulkLine, FailedLine},
        error::truncate_for_error,
        pin::PinOptions,
    },
    id::Cid,
    limits::NAME_CHARS_MAX,
    trash::Removal,
};

use self::{
    batch::{Batch, Line, encode_cid, start_reader},
    by_cid::Unpins,
    report::{Progress, SentBatch, describe_failure},
};
pub(super) use self::{
    batch::{BulkInput, PinSource, ServicePins, open},
    report::{BulkReport, count_if_any},
};
use super::{
    CommandContext,
    list::{Columns, Unread},
    removed_names::NameUndo,
    tenant::{remove_factors, select_line},
    undo::Undo,
};
use crate::{
    exit::{CommandError, ExitReason},
    output::{claims::describe_kept, table::printable},
};

/// Number of requests in flight.
const CONCURRENT_REQUESTS: usize = 4;
/// Number of paths or pins that are read concurrently.
pub(super) const CONCURRENT_LOOKUPS: usize = 16;

/// Flags for many pins.
#[derive(Debug, clap::Args)]
pub(crate) struct BulkFlags {
    /// Read pins from this file, or from standard input (-): a CID or link per line, optionally
    /// followed by a name, a table (CSV), or pins in JSON
    #[arg(long, value_name = "FILE")]
    pub(super) from: Option<PathBuf>,
    /// Use these columns of the table for CID and name: numbers or headings, such as 1,3
    #[arg(long, value_name = "CID,NAME", requires = "from")]
    pub(super) columns: Option<Columns>,
    /// Leave existing pins unchanged
    #[arg(long)]
    pub(super) if_absent: bool,
    /// Show the number of changes without making them
    #[arg(long)]
    pub(super) dry_run: bool,
}

/// Change of the pins in the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkAction {
    Pin,
    /// Pins the content of another service, and raises weaker pins.
    Import,
    Unpin,
    Restore,
}

/// Options of a command.
#[derive(Debug)]
pub(super) struct BulkJob {
    pub(super) action: BulkAction,
    /// Options that the lines lack.
    pub(super) options: PinOptions,
    pub(super) mode: BulkMode,
}

impl BulkJob {
    fn removes(&self) -> bool {
        self.action == BulkAction::Unpin && !self.mode.dry_run
    }
}

/// Returns whether one of the encoded lines may have a name.
fn has_names(lines: &[u8]) -> bool {
    const KEY: &[u8] = b"\"name\"";
    lines.windows(KEY.len()).any(|bytes| bytes == KEY)
}

impl CommandContext {
    /// Changes all pins of the input. The exit reason tells whether a line failed.
    pub(super) async fn change_pins(
        &self,
        job: BulkJob,
        input: BulkInput,
    ) -> Result<ExitReason, CommandError> {
        Ok(self.change_and_count_pins(job, input).await?.0)
    }

    /// Like [`Self::change_pins`], with the number of the pins in the input.
    pub(super) async fn change_and_count_pins(
        &self,
        job: BulkJob,
        input: BulkInput,
    ) -> Result<(ExitReason, u64), CommandError> {
        // An unpin begins before it looks up its names.
        if job.mode.dry_run && job.action != BulkAction::Unpin {
            self.begin_dry_run().await;
        }
        let Some(report) = self.send_changes(&job, input).await? else {
            return Ok((ExitReason::Cancelled, 0));
        };
        for kept in &report.sum.kept {
            if let Some(name) = &kept.unknown_name {
                eprintln!(
                    "{}",
                    printable(&format!("{} is not named {name:?}", kept.cid))
                );
            }
            eprintln!("{}", describe_kept(&kept.cid, &kept.claim));
        }
        for version in &report.sum.deleted_versions {
            eprintln!(
                "would delete version {} of site {}",
                version.version.unwrap_or_default(),
                printable(&version.id)
            );
        }
        self.encoding.print(&report)?;
        if job.action == BulkAction::Pin && !job.mode.dry_run && report.sum.applied > 0 {
            let command = if self.is_tenant().await {
                "tenant show"
            } else {
                "overview"
            };
            eprintln!("next: follow the copies with `ipfs-cluster-ctl {command}`");
        }
        let exit = match report.failures {
            0 => ExitReason::Success,
            _ => ExitReason::ServerError,
        };
        Ok((exit, report.sum.lines + report.of_others))
    }

    /// Lets the peer apply all acknowledged writes, or notes that it has not.
    pub(super) async fn begin_dry_run(&self) {
        if self.catch_up().await.is_err_and(|e| e.status() != 403) {
            eprintln!(
                "note: no quorum has confirmed the pins of this peer, so the real run may differ or fail"
            );
        }
    }

    /// Sends the changes of all pins in the input, and prints those that fail. Returns `None` after
    /// an interruption.
    pub(super) async fn send_changes(
        &self,
        job: &BulkJob,
        input: BulkInput,
    ) -> Result<Option<BulkReport>, CommandError> {
        self.send_changes_as(Removal::Unpin, job, input).await
    }

    /// Like [`Self::send_changes`], with the cause of the unpins.
    pub(super) async fn send_changes_as(
        &self,
        reason: Removal,
        job: &BulkJob,
        input: BulkInput,
    ) -> Result<Option<BulkReport>, CommandError> {
        let mut progress = Progress::new(job);
        let (undo, names) = (self.undo(reason), self.name_undo(progress.bar.clone()));
        if !self
            .send_batches(job, input, &mut progress, (&undo, &names))
            .await?
        {
            return Ok(None);
        }
        if job.removes() && progress.report.sum.applied > 0 {
            tokio::select! {
                () = undo.finish(None) => {}
                Ok(()) = tokio::signal::ctrl_c() => return Ok(None),
            }
        }
        let adds_pins = job.action != BulkAction::Unpin && progress.report.sum.applied > 1;
        if job.mode.dry_run && adds_pins && self.is_tenant().await {
            eprintln!(
                "note: a dry run checks each pin by itself; together, they can exceed the quota"
            );
        }
        Ok(Some(progress.report))
    }

    /// Returns `false` after an interruption.
    async fn send_batches(
        &self,
        job: &BulkJob,
        input: BulkInput,
        progress: &mut Progress,
        (undo, names): (&Undo<'_>, &NameUndo),
    ) -> Result<bool, CommandError> {
        if job.action == BulkAction::Pin && input.source.is_some() {
            self.read_clock().await;
        }
        let bar = progress.bar.clone();
        let mut batches = Box::pin(self.batches(job.action, input)?);
        let started_at = Instant::now();
        let interrupted = tokio::signal::ctrl_c();
        tokio::pin!(interrupted);
        let mut in_flight = FuturesOrdered::new();
        let mut waiting: Option<Batch> = None;
        let mut is_complete = false;
        while !is_complete || waiting.is_some() || !in_flight.is_empty() {
            let is_free = in_flight.len() < CONCURRENT_REQUESTS;
            if let Some(batch) = waiting.take_if(|b| in_flight.is_empty() || !b.has_earlier_cid) {
                in_flight.push_back(self.send_batch(batch, job, (undo, names), &bar));
                continue;
            }
            tokio::select! {
                biased;
                Ok(()) = &mut interrupted => {
                    progress.print_stop();
                    return Ok(false);
                }
                Some(sent) = in_flight.next() => match sent {
                    Ok(sent) => progress.add(sent),
                    Err(e) => {
                        progress.print_stop();
                        return Err(e);
                    }
                },
                next = batches.next(), if !is_complete && is_free && waiting.is_none() => match next {
                    Some(Ok(batch)) => waiting = Some(batch),
                    Some(Err(e)) => {
                        // The last complete batches are not lost.
                        while let Some(Ok(sent)) = in_flight.next().await {
                            progress.add(sent);
                        }
                        match job.action {
                            // The error names the next step.
                            BulkAction::Import => drop(progress.print_position()),
                            _ => progress.print_stop(),
                        }
                        return Err(e);
                    }
                    None => is_complete = true,
                },
            }
        }
        progress.bar.finish_and_clear();
        progress.report.elapsed = started_at.elapsed();
        Ok(true)
    }

    /// Returns the requests for an input.
    fn batches(
        &self,
        action: BulkAction,
        input: BulkInput,
    ) -> Result<impl Stream<Item = Result<Batch, CommandError>>, CommandError> {
        let mut reader = start_reader(action, input)?;
        let mut batches = stream::poll_fn(move |cx| reader.poll_recv(cx));
        if action != BulkAction::Unpin {
            return Ok(batches.left_stream());
        }
        let grouped = async move {
            let mut unpins = Unpins::default();
            while let Some(batch) = batches.try_next().await? {
                unpins.add(self.encode_batch(batch).await?);
            }
            Ok(stream::iter(unpins.into_batches().map(Ok)))
        };
        Ok(grouped.try_flatten_stream().right_stream())
    }

    /// Reads all pins of an input without changing them. Fails if a line is invalid, after printing all
    /// such lines.
    pub(super) async fn read_pins(
        &self,
        input: BulkInput,
    ) -> Result<(Vec<(u64, Cid, BulkLine)>, Unread), CommandError> {
        let action = "reading the list";
        self.read_clock().await;
        let mut batches = start_reader(BulkAction::Pin, input)?;
        let (mut pins, mut failures, mut unread) = (Vec::new(), 0, Unread::default());
        while let Some(batch) = batches.recv().await {
            let mut batch = batch?;
            unread = std::mem::take(&mut batch.unread);
            let mut encoded = self.encode_batch(batch).await?;
            let lines = encoded.body.split(|byte| *byte == b'\n');
            for (line, (number, cid)) in lines.zip(encoded.lines) {
                let parsed = serde_json::from_slice::<BulkLine>(line).map_err(|e| e.to_string());
                match (parsed, cid) {
                    (Ok(pin), Some(cid)) => pins.push((number, cid, pin)),
                    (parsed, _) => encoded.failed.push(FailedLine {
                        line: number,
                        cid: String::new(),
                        code: 400,
                        message: parsed.err().unwrap_or_else(|| "invalid cid".to_owned()),
                        hint: String::new(),
                    }),
                }
            }
            for failed in &encoded.failed {
                eprintln!("{}", describe_failure(failed));
                failures += 1;
            }
        }
        match failures {
            0 => Ok((pins, unread)),
            _ => {
                let text = match failures {
                    1 => "1 line is invalid, so nothing was changed".to_owned(),
                    _ => format!("{failures} lines are invalid, so nothing was changed"),
                };
                Err(CommandError::local(action, text).with_hint("correct these lines"))
            }
        }
    }

    async fn send_batch(
        &self,
        mut batch: Batch,
        job: &BulkJob,
        (undo, names): (&Undo<'_>, &NameUndo),
        bar: &ProgressBar,
    ) -> Result<SentBatch, CommandError> {
        let all = batch.lines.len();
        if let Some(tenant) = self
            .tenant
            .as_ref()
            .filter(|_| job.action == BulkAction::Restore)
        {
            batch.lines.retain_mut(|line| match &mut line.line {
                Line::Json(json) => select_line(json, tenant).map(|own| *json = own).is_some(),
                Line::Path(..) => true,
            });
        }
        if job.action != BulkAction::Unpin && self.is_tenant().await {
            for line in &mut batch.lines {
                if let Line::Json(json) = &mut line.line {
                    remove_factors(json);
                }
            }
        }
        let mode = BulkMode {
            restore: job.mode.restore || batch.is_restore,
            ..job.mode
        };
        let (has_long_names, of_others) = (batch.is_restore, all - batch.lines.len());
        let mut sent = self.encode_batch(batch).await?;
        sent.of_others = of_others;
        let body = std::mem::take(&mut sent.body);
        if body.is_empty() {
            return Ok(sent);
        }
        let body = Bytes::from(body);
        let request = self.send_lines(body.clone(), job, mode);
        if job.removes() {
            Box::pin(undo.announce_if(async || self.fills_trash(&body).await, bar)).await?;
        }
        if job.removes() && has_names(&body) {
            names.announce(&self.plan_unpins(body).await?)?;
            sent.result = request.await?;
            names.add(sent.result.kept.iter().flat_map(|line| &line.removed_names));
            return Ok(sent);
        }
        match request.await {
            Ok(result) => sent.result = result,
            // A restore requires more rights than the other pins.
            Err(e @ Error::Api { .. }) if has_long_names => {
                let lines = std::mem::take(&mut sent.lines).into_iter();
                sent.failed.extend(lines.map(|(line, cid)| FailedLine {
                    line,
                    cid: cid.map(|cid| cid.to_string()).unwrap_or_default(),
                    code: e.status(),
                    message: format!("the name is longer than {NAME_CHARS_MAX} characters: {e}"),
                    hint: e.hint().unwrap_or_default(),
                }));
            }
            Err(e) => return Err(e.into()),
        }
        Ok(sent)
    }

    /// Returns the body of a request. Resolves the paths of the batch.
    async fn encode_batch(&self, batch: Batch) -> Result<SentBatch, Error> {
        let mut sent = SentBatch {
            failed: batch.failed,
            last_line: batch.last_line,
            expected: batch.expected,
            ..SentBatch::default()
        };
        let encoded = batch.lines.into_iter().map(async |line| {
            let json = match line.line {
                Line::Json(json) => Ok((line.cid, json)),
                Line::Path(path, keys, unsplit) => {
                    let unsplit = unsplit.as_ref().and_then(|path| path.as_str());
                    let found = self.resolve_line(line.number, &path, unsplit).await?;
                    found.map(|cid| (Some(cid), encode_cid(cid, keys)))
                }
            };
            Ok::<_, Error>((line.number, json))
        });
        let mut encoded = std::pin::pin!(stream::iter(encoded).buffered(CONCURRENT_LOOKUPS));
        while let Some((number, json)) = encoded.next().await.transpose()? {
            match json {
                Ok((cid, json)) => {
                    sent.lines.push((number, cid));
                    sent.body.extend_from_slice(&json);
                    sent.body.push(b'\n');
                }
                Err(failed) => sent.failed.push(failed),
            }
        }
        Ok(sent)
    }

    /// Returns the CID of a path, or the failure of its line. A line fails if it is also a path as a whole.
    async fn resolve_line(
        &self,
        line: u64,
        path: &str,
        unsplit: Option<&str>,
    ) -> Result<Result<Cid, FailedLine>, Error> {
        let failed = |code, message, hint| FailedLine {
            line,
            cid: truncate_for_error(path),
            code,
            message,
            hint,
        };
        let mut found = self.resolve(path).await;
        if let Some(unsplit) = unsplit.filter(|_| !found.as_ref().is_err_and(is_unanswered)) {
            match self.resolve(unsplit).await {
                Ok(_) => {
                    let message = "the whole line is also a path, so its name is unclear";
                    let hint = "put the path in double quotes, or add the heading `cid` to a list without names";
                    return Ok(Err(failed(400, message.to_owned(), hint.to_owned())));
                }
                Err(e) if is_unanswered(&e) => found = Err(e),
                Err(_) => {}
            }
        }
        match found {
            Err(e @ Error::Api { .. }) => {
                let hint = e.hint().unwrap_or_default();
                Ok(Err(failed(e.status(), e.to_string(), hint)))
            }
            found => found.map(Ok),
        }
    }
}

/// Returns whether an error leaves open if a path exists.
fn is_unanswered(error: &Error) -> bool {
    !matches!(error, Error::Api { .. }) || error.status() >= 500
}
