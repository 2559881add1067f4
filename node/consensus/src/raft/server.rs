//! Serves the Raft requests of other peers: appends, votes, leadership transfers, reads and
//! snapshots.
//!
//! The server accepts streams from the start of the peer to its end, even while Raft is not
//! running. Raft streams wait until Raft runs, because the leader may send entries before a new
//! member has stored its identity. Join requests do not wait.
//!
//! **Invariant:** only members can open Raft streams, and the server checks every vote against the
//! authenticated sender. An invalid message closes only its own stream.

use std::{io, sync::Arc, time::Duration};

use futures::{StreamExt, future, pin_mut};
use ipfs_cluster_protocol::{
    id::{Incarnation, PeerId},
    limits,
};
use ipfs_cluster_runtime::net::{PeerStream, Protocol, StreamError, serve_streams};
use openraft::{
    LinearizerOption, Snapshot,
    async_runtime::WatchReceiver,
    raft::{TransferLeaderRequest, VoteRequest},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::timeout,
};
use tracing::debug;

use super::{
    LogId, NodeId, Raft, TypeConfig, Vote,
    election::LeaderView,
    state_machine::{SnapshotData, snapshot_meta},
    wire::{
        AppendRequest, AppendResponse, RaftRequest, RaftResponse, SnapshotMessage, SnapshotReply,
        WireVote, decode_message, to_log_id,
    },
};
use crate::{
    history::{Committed, History},
    membership::{admission, formation::Intent, membership_check},
    peer_streams::{PeerStreams, transfer_timeout},
    running::RunningRaft,
    storage::{Chunk, Landmarks, StateStore},
};

/// Maximum number of concurrent streams per protocol. Sufficient for a few streams from each of 32
/// members, and for streams that are about to close.
const STREAMS_MAX: usize = 256;
/// Time limit for the confirmation of a read by a quorum.
const READ_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest accepted difference between a received term and the own one. Each election adds one, so
/// only a faulty peer exceeds the limit. The last term would end all elections.
const TERM_JUMP_MAX: u64 = 1 << 32;

/// Handler of the streams to a running Raft instance.
#[derive(Clone)]
struct RaftServer {
    raft: Raft,
    state: StateStore,
    node_id: NodeId,
    streams: Arc<dyn PeerStreams>,
    history: Arc<History>,
    /// Position of this peer at the start of the stream.
    committed: Committed,
}

fn invalid(e: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, e.to_string())
}

impl RaftServer {
    fn new(running: &RunningRaft) -> Self {
        Self {
            raft: running.raft.clone(),
            state: running.state.clone(),
            node_id: running.node_id.clone(),
            streams: running.streams.clone(),
            history: running.history.clone(),
            committed: Committed::of(&running.raft),
        }
    }

    /// Checks that a vote belongs to its sender and has a plausible term.
    fn check_vote(&self, vote: &Vote, peer: &PeerId, from: Incarnation) -> io::Result<()> {
        let node = &vote.leader_id.voted_for;
        if node.peer() != peer || node.incarnation() != from {
            return Err(invalid(format!("{peer}#{from} sent a vote of {node}")));
        }
        if self.history.differs(node) {
            return Err(invalid(format!("{node} has another history")));
        }
        let (term, own) = (
            vote.leader_id.term,
            self.raft.metrics().borrow_watched().current_term,
        );
        if term.saturating_sub(own) > TERM_JUMP_MAX {
            return Err(invalid(format!("term {term} is too far beyond {own}")));
        }
        Ok(())
    }

    /// Checks that a leader does not replace committed entries. openraft would skip them, and continue.
    fn check_entries(
        &self,
        vote: &Vote,
        history: Option<Landmarks>,
        mut ids: impl Iterator<Item = LogId>,
    ) -> io::Result<()> {
        if history.is_some_and(|history| self.state.position().contradicts(&history))
            || ids.any(|id| self.committed.contradicts(vote.leader_id.term, id))
        {
            self.history.set_differs(&vote.leader_id.voted_for);
            return Err(invalid("the leader lacks committed entries"));
        }
        Ok(())
    }

    /// Serves a stream with log entries or heartbeats.
    async fn serve_append(self, stream: PeerStream) -> io::Result<()> {
        let (peer, own) = (stream.peer.clone(), self.node_id.incarnation());
        let (mut sender, receiver) = stream.split();
        // openraft reads the requests in a separate task. The task ends when `_open` is dropped.
        let (_open, closed) = oneshot::channel::<()>();
        let server = self.clone();
        let requests = receiver
            .into_frames()
            .take_until(closed)
            .map(move |frame| {
                let (from, mut append) =
                    decode_message::<AppendRequest>(&frame?, own).map_err(invalid)?;
                let history = append.history.take();
                let request = append.into_request().map_err(invalid)?;
                server.check_vote(&request.vote, &peer, from)?;
                let ids = request.entries.iter().map(|entry| entry.log_id);
                server.check_entries(&request.vote, history, ids.chain(request.prev_log_id))?;
                Ok::<_, io::Error>(request)
            })
            .take_while(|request| {
                if let Err(e) = request {
                    debug!(error = %e, "rejected append request");
                }
                future::ready(request.is_ok())
            })
            .filter_map(|request| future::ready(request.ok()));
        let results = self.raft.stream_append(requests);
        pin_mut!(results);
        while let Some(result) = results.next().await {
            let result = result.map_err(io::Error::other)?;
            let is_rejected = result.is_err();
            let response = AppendResponse::from(result);
            timeout(transfer_timeout(0), sender.send_msg(&response)).await??;
            if is_rejected {
                break;
            }
        }
        Ok(timeout(transfer_timeout(0), sender.finish()).await??)
    }

    /// Serves a stream with votes, leadership transfers and reads. Each request has one response.
    async fn serve_requests(self, mut stream: PeerStream) -> io::Result<()> {
        while let Some(frame) = stream.recv().await? {
            let (from, request) = decode_message::<RaftRequest>(&frame, self.node_id.incarnation())
                .map_err(invalid)?;
            let reply = self.respond(&stream.peer, from, request).await?;
            timeout(transfer_timeout(0), stream.send_msg(&reply)).await??;
        }
        Ok(())
    }

    async fn respond(
        &self,
        peer: &PeerId,
        from: Incarnation,
        request: RaftRequest,
    ) -> io::Result<RaftResponse> {
        Ok(match request {
            RaftRequest::Vote {
                vote,
                last,
                leader_transfer,
                pre_vote,
            } => {
                let vote = Vote::from(vote);
                self.check_vote(&vote, peer, from)?;
                let mut request = VoteRequest::new(vote, last.map(to_log_id));
                request.leadership_transfer = leader_transfer;
                self.vote(request, pre_vote).await
            }
            RaftRequest::Transfer {
                from: leader,
                to,
                last,
            } => {
                let leader = Vote::from(leader);
                // Only the leader itself can transfer its leadership.
                self.check_vote(&leader, peer, from)?;
                let request = TransferLeaderRequest::new(leader, to, last.map(to_log_id));
                match self.raft.handle_transfer_leader(request).await {
                    Ok(accepted) => RaftResponse::Transfer(accepted.is_ok()),
                    Err(e) => RaftResponse::Failed(e.to_string()),
                }
            }
            RaftRequest::ReadIndex => RaftResponse::ReadIndex(read_index(&self.raft).await),
        })
    }

    /// Responds to a vote request. Ignores openraft's leader lease if this peer has lost the
    /// leader.
    async fn vote(&self, mut request: VoteRequest<TypeConfig>, pre_vote: bool) -> RaftResponse {
        if !self.history.may_lead(request.last_log_id) {
            return RaftResponse::Failed("another member may have later entries".to_owned());
        }
        let view = LeaderView::load(&self.raft).await;
        let response = match view {
            Some(view) if pre_vote && view.is_lost(&self.node_id, &*self.streams).await => {
                return view.pre_vote(request.last_log_id.as_ref());
            }
            _ if pre_vote => self.raft.pre_vote(request).await,
            view => {
                let lost = view.is_some_and(|view| view.seems_lost(&self.node_id, &*self.streams));
                request.leadership_transfer |= lost;
                self.raft.vote(request).await
            }
        };
        response.map_or_else(
            |e| RaftResponse::Failed(e.to_string()),
            |r| RaftResponse::vote(&r),
        )
    }

    /// Receives the state of the leader and installs it.
    async fn serve_snapshot(self, mut stream: PeerStream) -> io::Result<()> {
        let reply = match self.receive_snapshot(&mut stream).await {
            Ok(vote) => SnapshotReply::Vote(vote),
            Err(e) => SnapshotReply::Failed(e.to_string()),
        };
        Ok(timeout(transfer_timeout(0), stream.send_msg(&reply)).await??)
    }

    async fn receive_snapshot(&self, stream: &mut PeerStream) -> io::Result<WireVote> {
        let own = self.node_id.incarnation();
        let (from, start) = next_snapshot_message(stream, own, transfer_timeout(0)).await?;
        let SnapshotMessage::Start(vote) = start else {
            return Err(invalid("snapshot without start message"));
        };
        let vote = Vote::from(vote);
        self.check_vote(&vote, &stream.peer, from)?;
        let Chunk::Start { position } = next_chunk(stream, own).await? else {
            return Err(invalid("snapshot without position"));
        };
        self.check_entries(
            &vote,
            Some(position.history()),
            position.log.map(to_log_id).into_iter(),
        )?;
        let receiver = self.state.receive_snapshot(position).await;
        let mut receiver = receiver.map_err(io::Error::other)?;
        let resume = SnapshotReply::ResumeFrom(receiver.progress());
        timeout(transfer_timeout(0), stream.send_msg(&resume)).await??;
        let received = loop {
            let chunk = next_chunk(stream, own).await?;
            if let Some(received) = receiver
                .write_chunk(chunk)
                .await
                .map_err(io::Error::other)?
            {
                break received;
            }
        };
        let snapshot = Snapshot {
            meta: snapshot_meta(&received.position)?,
            snapshot: SnapshotData::Received(Box::new(received)),
        };

        let response = self.raft.install_full_snapshot(vote, snapshot).await;
        Ok(WireVote::from(&response.map_err(io::Error::other)?.vote))
    }
}

async fn next_snapshot_message(
    stream: &mut PeerStream,
    own: Incarnation,
    within: Duration,
) -> io::Result<(Incarnation, SnapshotMessage)> {
    let frame = timeout(within, stream.recv()).await??;
    decode_message(&frame.ok_or(StreamError::Ended)?, own).map_err(invalid)
}

async fn next_chunk(stream: &mut PeerStream, own: Incarnation) -> io::Result<Chunk> {
    let within = transfer_timeout(limits::FRAME_BYTES_MAX);
    match next_snapshot_message(stream, own, within).await?.1 {
        SnapshotMessage::Chunk(chunk) => Ok(chunk),
        SnapshotMessage::Start(_) => Err(invalid("repeated start message")),
    }
}

/// Returns the index that a peer has to apply before a linearizable read, if this peer leads.
///
/// **Invariant:** a quorum confirms each read. The voters may elect another leader before openraft's
/// leader lease expires, so a read that relies on the lease could return outdated data.
pub(crate) async fn read_index(raft: &Raft) -> Option<u64> {
    let confirmed = LinearizerOption::new(Some(Duration::ZERO), true);
    let confirmed = confirmed.with_wait_timeout(READ_CONFIRMATION_TIMEOUT);
    let read = raft.get_read_log_id(confirmed).await.ok()?;
    Some(read.0.index())
}

/// Watch of the running Raft instance. `None` while Raft is not running.
pub(crate) type RunningWatch = watch::Receiver<Option<Arc<RunningRaft>>>;

/// Accepts the streams of all Raft protocols. Dropping the set stops the server.
pub(crate) fn start(
    streams: &dyn PeerStreams,
    running: &RunningWatch,
    intent: watch::Receiver<Intent>,
) -> JoinSet<()> {
    let append = streams.accept(Protocol::RaftAppend);
    let requests = streams.accept(Protocol::Raft);
    let snapshots = streams.accept(Protocol::RaftSnapshot);
    let joins = streams.accept(Protocol::Join);
    let mut tasks = JoinSet::new();
    tasks.spawn(serve(append, running.clone(), RaftServer::serve_append));
    tasks.spawn(serve(requests, running.clone(), RaftServer::serve_requests));
    tasks.spawn(serve(
        snapshots,
        running.clone(),
        RaftServer::serve_snapshot,
    ));
    let running = running.clone();
    tasks.spawn(serve_streams(
        joins,
        admission::CONCURRENT_ADMISSIONS_MAX,
        move |stream| admission::serve(running.borrow().clone(), intent.borrow().clone(), stream),
    ));
    tasks
}

/// Serves the streams of one protocol after the start of Raft. Rejects streams of non-members.
async fn serve<F>(
    streams: mpsc::Receiver<PeerStream>,
    running: RunningWatch,
    handler: fn(RaftServer, PeerStream) -> F,
) where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let serve = move |stream: PeerStream| {
        let mut running = running.clone();
        async move {
            let running = match running.wait_for(Option::is_some).await {
                Ok(running) => running.clone(),
                Err(_) => None,
            };
            let Some(running) = running else {
                return Ok(());
            };
            let authorized =
                membership_check::authorize(&running, &stream.peer, stream.incarnation()).await;
            authorized.map_err(invalid)?;
            let server = RaftServer::new(&running);
            // An open stream must not keep the data of a stopped instance in memory.
            drop(running);
            handler(server, stream).await
        }
    };
    serve_streams(streams, STREAMS_MAX, serve).await;
}
