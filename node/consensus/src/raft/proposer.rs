//! Group commit: collects concurrent commands into one log entry.
//!
//! The proposer submits the first command immediately. While entries are pending, it collects the
//! next commands for up to [`BATCH_DELAY`]. Under load, an entry therefore contains the commands
//! that arrived during the sync of the previous entry.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    codec,
    command::{CommandBatch, ENTRY_FORMAT, Outcome, SessionCommand},
    id::{LogIndex, PeerId, Rev},
    limits,
    mutation::{Mutation, is_injected},
    pin::Pin,
    rpc::{WriteError, Written},
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;
use openraft::{
    Instant as _,
    async_runtime::WatchReceiver,
    error::ClientWriteError,
    impls::ProgressResponder,
    raft::{ClientWriteResponse, ClientWriteResult},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::{Instant, sleep_until},
};

use super::{EncodedBatch, Raft, TypeConfig, commit_notice::RecentWriters};
use crate::Shared;

/// Maximum number of commands in the queue.
const QUEUED_COMMANDS_MAX: usize = 8192;
/// Maximum number of entries that were submitted and have no outcome yet.
const PENDING_ENTRIES_MAX: usize = 8;
/// Maximum time to collect commands while other entries are pending.
const BATCH_DELAY: Duration = Duration::from_millis(1);
/// Encoded size of an entry without its commands.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// Time without a response from a quorum after which a leader rejects writes. Another peer may lead
/// by then, and the outcome of an accepted write would remain unknown.
const QUORUM_LOST_AFTER: Duration = Duration::from_secs(2);

/// Command that a quorum has stored and the state machine has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// Index of the log entry that contains the command.
    pub index: LogIndex,
    /// Revision of the state after the command. For a repeated command, the revision after the
    /// first one.
    pub rev: Rev,
    /// Time of the log entry.
    pub time: Timestamp,
    /// Pin that the command created or changed for a client. For a repeated command, the current
    /// pin.
    pub pin: Option<Pin>,
}

impl From<Committed> for Written {
    fn from(committed: Committed) -> Self {
        Self {
            index: committed.index,
            pin: None,
        }
    }
}

type ProposeResult = Result<Committed, WriteError>;

struct QueuedCommand {
    command: SessionCommand,
    len: usize,
    response: oneshot::Sender<ProposeResult>,
}

/// Collects commands into log entries and proposes them.
pub(crate) struct Proposer {
    raft: Raft,
    shared: Arc<Shared>,
    writers: RecentWriters,
    queue: mpsc::Sender<QueuedCommand>,
    task: JoinHandle<()>,
}

impl Drop for Proposer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the error of a write while Raft is not running.
pub(crate) fn not_running() -> WriteError {
    WriteError::Unavailable("Raft is not running on this peer".into())
}

fn unknown_outcome() -> WriteError {
    WriteError::Unknown("no confirmation by a quorum".into())
}

impl Proposer {
    pub(crate) fn start(raft: Raft, shared: Arc<Shared>, writers: RecentWriters) -> Self {
        let (queue, commands) = mpsc::channel(QUEUED_COMMANDS_MAX);
        let log_clock = LogClock {
            last: shared.state.applied().borrow().log_time,
            last_at: Instant::now(),
        };
        let task = ProposerTask {
            raft: raft.clone(),
            shared: shared.clone(),
            log_clock,
            next_batch: CommandBatchBuilder::default(),
            pending: FuturesUnordered::new(),
        };
        Self {
            raft,
            shared,
            writers,
            queue,
            task: tokio::spawn(task.run(commands)),
        }
    }

    /// Commits a command and returns its result. Fails on peers that do not lead.
    pub(crate) async fn propose(
        &self,
        command: SessionCommand,
        deadline: Instant,
    ) -> ProposeResult {
        if let Some(fenced) = self.shared.fenced() {
            return Err(WriteError::Fenced(fenced.to_string()));
        }
        let len = codec::encoded_len(&command);
        let max = limits::ENTRY_BYTES_MAX - ENTRY_OVERHEAD_BYTES;
        if len > max {
            return Err(WriteError::invalid(format!(
                "command too large: {len} bytes, the limit is {max} bytes"
            )));
        }
        if self.has_lost_quorum() {
            return Err(WriteError::NotLeader { leader: None });
        }
        if command.session.origin != *self.raft.node_id().peer() {
            self.writers.add(&command.session.origin);
        }
        let (response, outcome) = oneshot::channel();
        let queued = QueuedCommand {
            command,
            len,
            response,
        };
        let overloaded = || WriteError::Unavailable("too many pending commands".into());
        self.queue.try_send(queued).map_err(|e| match e {
            mpsc::error::TrySendError::Full(_) => overloaded(),
            mpsc::error::TrySendError::Closed(_) => not_running(),
        })?;
        match tokio::time::timeout_at(deadline, outcome).await {
            Ok(Ok(result)) => result,
            _ if is_injected(Mutation::UnknownReportedAsRejected) => Err(overloaded()),
            _ => Err(unknown_outcome()),
        }
    }

    /// Returns whether this peer still considers itself the leader but no quorum responds.
    pub(crate) fn has_lost_quorum(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let since_quorum_ack = metrics.last_quorum_acked.map(|at| at.elapsed());
        // Each write runs this check, so the cheap comparison comes first.
        since_quorum_ack.is_some_and(|elapsed| elapsed > QUORUM_LOST_AFTER)
            && metrics.membership_config.membership().voter_ids().count() > 1
    }
}

/// Commands of the next log entry.
#[derive(Default)]
struct CommandBatchBuilder {
    commands: Vec<SessionCommand>,
    responses: Vec<oneshot::Sender<ProposeResult>>,
    bytes: usize,
    /// Time of the first command.
    started_at: Option<Instant>,
}

impl CommandBatchBuilder {
    fn fits(&self, len: usize) -> bool {
        self.commands.len() < limits::ENTRY_COMMANDS_MAX
            && self.bytes + len + ENTRY_OVERHEAD_BYTES <= limits::ENTRY_BYTES_MAX
    }

    fn push(&mut self, queued: QueuedCommand) {
        self.started_at.get_or_insert_with(Instant::now);
        self.bytes += queued.len;
        self.commands.push(queued.command);
        self.responses.push(queued.response);
    }
}

type PendingEntry = futures::future::BoxFuture<'static, ()>;

struct ProposerTask {
    raft: Raft,
    shared: Arc<Shared>,
    log_clock: LogClock,
    next_batch: CommandBatchBuilder,
    pending: FuturesUnordered<PendingEntry>,
}

impl ProposerTask {
    async fn run(mut self, mut queue: mpsc::Receiver<QueuedCommand>) {
        // Received command that did not fit into the batch.
        let mut left_over: Option<QueuedCommand> = None;
        loop {
            while let Some(next) = left_over.take().or_else(|| queue.try_recv().ok()) {
                if !self.next_batch.fits(next.len) {
                    left_over = Some(next);
                    break;
                }
                self.next_batch.push(next);
            }
            if self.should_submit(left_over.is_some()) {
                self.submit().await;
                continue;
            }
            let submit_at = self.next_batch.started_at;
            let submit_at = submit_at.map_or_else(Instant::now, |at| at + BATCH_DELAY);
            let may_submit = self.pending.len() < PENDING_ENTRIES_MAX;
            tokio::select! {
                biased;
                Some(()) = self.pending.next() => {}
                next = queue.recv(), if left_over.is_none() => match next {
                    Some(next) => left_over = Some(next),
                    None => return,
                },
                () = sleep_until(submit_at), if may_submit && self.next_batch.started_at.is_some() => {}
            }
        }
    }

    fn should_submit(&self, is_full: bool) -> bool {
        let Some(started_at) = self.next_batch.started_at else {
            return false;
        };
        match self.pending.len() {
            0 => true,
            n if n < PENDING_ENTRIES_MAX => is_full || started_at.elapsed() >= BATCH_DELAY,
            _ => false,
        }
    }

    async fn submit(&mut self) {
        let batch = std::mem::take(&mut self.next_batch);
        let is_clock_confirmed = self.shared.clock_check.get().is_none_or(|check| check());
        let applied_time = self.shared.state.applied().borrow().log_time;
        let entry = CommandBatch {
            time: self.log_clock.next(applied_time, is_clock_confirmed),
            commands: batch.commands,
        };
        let bytes = EncodedBatch(Bytes::from(ENTRY_FORMAT.encode(&entry)));
        let (responder, done) = ProgressResponder::<TypeConfig, _>::complete_only();
        let submitted = self.raft.client_write_ff(bytes, Some(responder)).await;
        if submitted.is_err() {
            return respond_all(batch.responses, &not_running());
        }
        let local = self.raft.node_id().peer().clone();
        self.pending.push(Box::pin(async move {
            match done.await {
                Ok(result) => respond(batch.responses, result, &local),
                // openraft has stopped. The log may contain the entry.
                Err(_) => respond_all(batch.responses, &unknown_outcome()),
            }
        }));
    }
}

/// Returns whether a majority of the members confirms the wall clock of this peer.
pub(crate) type ClockCheck = Box<dyn Fn() -> bool + Send + Sync>;

/// Time of the next entry. Log time never goes back, so one entry with a wrong time would set it
/// for good.
struct LogClock {
    last: Timestamp,
    last_at: Instant,
}

impl LogClock {
    /// Returns the wall clock if it is `confirmed`. Otherwise, log time continues at its own pace.
    fn next(&mut self, applied: Timestamp, confirmed: bool) -> Timestamp {
        let since = self.last_at.elapsed().as_millis();
        let wall = wall_clock();
        let time = if confirmed {
            wall
        } else {
            wall.min(self.last.plus_ms(u64::try_from(since).unwrap_or(u64::MAX)))
        };
        self.last_at = Instant::now();
        self.last = if is_injected(Mutation::LogTimeNotMonotonic) {
            time
        } else {
            time.max(self.last).max(applied)
        };
        self.last
    }
}

fn respond_all(responses: Vec<oneshot::Sender<ProposeResult>>, error: &WriteError) {
    for response in responses {
        // Fails if the caller has timed out.
        let _ = response.send(Err(error.clone()));
    }
}

fn respond(
    responses: Vec<oneshot::Sender<ProposeResult>>,
    result: ClientWriteResult<TypeConfig>,
    local: &PeerId,
) {
    let ClientWriteResponse { log_id, data, .. } = match result {
        Ok(response) => response,
        Err(ClientWriteError::ForwardToLeader(forward)) => {
            let leader = forward.leader_id.map(|id| id.peer().clone());
            // Until a quorum responds to a new leader, openraft rejects writes and names this peer.
            let leader = leader.filter(|leader| leader != local);
            return respond_all(responses, &WriteError::NotLeader { leader });
        }
        Err(_) => return respond_all(responses, &unknown_outcome()),
    };
    debug_assert_eq!(responses.len(), data.outcomes.len());
    let (index, time) = (LogIndex(log_id.index), data.time);
    let results = data.outcomes.into_iter().zip(data.pins);
    for (response, (outcome, pin)) in responses.into_iter().zip(results) {
        let _ = response.send(match outcome {
            Outcome::Applied { rev } | Outcome::AlreadyAt { rev } => Ok(Committed {
                index,
                rev,
                time,
                pin,
            }),
            Outcome::Conflict { .. } => Err(WriteError::Conflict),
            Outcome::Rejected(rejection) => Err(rejection.into()),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unconfirmed_clock_does_not_move_log_time() {
        const HOUR_MS: u64 = 3_600_000;
        let before = Timestamp(wall_clock().0 - HOUR_MS);
        let mut clock = LogClock {
            last: before,
            last_at: Instant::now(),
        };
        let time = clock.next(before, false);
        assert!(time >= before && time < before.plus_ms(HOUR_MS / 2));
        assert!(clock.next(before, true) >= before.plus_ms(HOUR_MS));
        let ahead = wall_clock().plus_ms(HOUR_MS);
        assert_eq!(clock.next(ahead, true), ahead);
    }
}
