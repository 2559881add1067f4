//! Implements openraft's network with [`PeerStreams`]. Leaders and candidates use it.
//!
//! Each follower has one long-lived stream for entries. The stream carries many requests at a time,
//! and the responses arrive in order. Heartbeats have a separate stream, so they never wait behind
//! entries.
//!
//! The sender closes a stream only after a failure or an overdue response. If openraft abandons
//! requests, the sender keeps the stream and skips their responses.

use std::{
    collections::VecDeque,
    io,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use ipfs_cluster_protocol::{codec, id::Incarnation, limits};
use ipfs_cluster_runtime::net::{PeerReceiver, PeerSender, PeerStream, Protocol};
use openraft::{
    EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::time::{Instant, timeout_at};
use tracing::info;

use super::{
    NodeId, TypeConfig, Vote,
    commit_notice::{RecentWriters, skip_needless},
    known_entries::KnownEntries,
    state_machine::SnapshotData,
    wire::{
        AppendRequest, AppendResponse, RaftMessage, RaftRequest, RaftResponse, SnapshotMessage,
        SnapshotReply,
    },
};
use crate::{
    peer_streams::{PeerStreams, transfer_timeout},
    storage::{Chunk, Landmarks, StateStore},
};

/// Maximum number of pending append requests to one follower.
const APPEND_IN_FLIGHT_MAX: usize = 64;
/// Time limit for the receiver of a snapshot to sync and install the state.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;
type AppendResults<'s> = BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>>;

/// Creates the connections of this peer to the other nodes.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    pub(crate) streams: Arc<dyn PeerStreams>,
    /// Incarnation of this peer.
    pub(crate) incarnation: Incarnation,
    pub(crate) writers: RecentWriters,
    pub(crate) known_entries: KnownEntries,
    pub(crate) state: StateStore,
}

/// Connection to one node. openraft creates separate connections for entries, heartbeats, votes and
/// snapshots.
pub(crate) struct Connection {
    factory: NetworkFactory,
    target: NodeId,
    // openraft requires `Sync`, which streams are not. The mutexes are never locked.
    append: Mutex<Option<AppendStream>>,
    request_stream: Mutex<Option<PeerStream>>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Connection;

    async fn new_client(&mut self, target: NodeId, _node: &EmptyNode) -> Connection {
        Connection {
            factory: self.clone(),
            target,
            append: Mutex::new(None),
            request_stream: Mutex::new(None),
        }
    }
}

/// Returns the error for an unreachable peer. openraft then pauses before the next attempt.
fn unreachable_error(e: &io::Error) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(e))
}

/// Returns the error for a failed request. Only repeated failures cause a pause.
fn network_error(e: &io::Error) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(e))
}

fn unexpected_response() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected response")
}

impl NetworkFactory {
    /// Adds the incarnations of both peers to a message.
    fn message<T>(&self, target: &NodeId, body: T) -> RaftMessage<T> {
        RaftMessage {
            from: self.incarnation,
            to: target.incarnation(),
            body,
        }
    }

    async fn open(
        &self,
        target: &NodeId,
        protocol: Protocol,
        deadline: Instant,
    ) -> io::Result<PeerStream> {
        timeout_at(deadline, self.streams.open(target.peer(), protocol)).await?
    }

    /// Sends a single request on a new stream. openraft itself uses [`Connection`].
    pub(crate) async fn request(
        &self,
        target: &NodeId,
        request: RaftRequest,
        deadline: Instant,
    ) -> io::Result<RaftResponse> {
        let mut stream = self.open(target, Protocol::Raft, deadline).await?;
        let request = self.message(target, request);
        Box::pin(exchange(&mut stream, &request, deadline)).await
    }
}

/// Sends a request and receives the response.
async fn exchange(
    stream: &mut PeerStream,
    request: &RaftMessage<RaftRequest>,
    deadline: Instant,
) -> io::Result<RaftResponse> {
    timeout_at(deadline, stream.send_msg(request)).await??;
    Ok(stream.recv_msg_until(deadline).await?)
}

/// Stream for entries or heartbeats.
struct AppendStream {
    sender: PeerSender,
    receiver: PeerReceiver,
    /// Deadlines of the outstanding responses, in order.
    response_deadlines: VecDeque<Instant>,
    /// Number of outstanding responses, counted from the first, whose requests were abandoned.
    abandoned_responses: usize,
    /// History for the first request.
    history: Option<Landmarks>,
}

impl AppendStream {
    /// Receives the next response. Returns `None` for an abandoned request. Cancel-safe.
    async fn next_response(&mut self) -> io::Result<Option<StreamAppendResult<TypeConfig>>> {
        let due = self
            .response_deadlines
            .front()
            .copied()
            .ok_or_else(unexpected_response)?;
        let appended: AppendResponse = self.receiver.recv_msg_until(due).await?;
        self.response_deadlines.pop_front();
        if self.abandoned_responses == 0 {
            return Ok(Some(appended.into()));
        }
        self.abandoned_responses -= 1;
        match appended {
            // A rejection is the last response on the stream, so the current requests get none.
            AppendResponse::Conflict(_) | AppendResponse::HigherVote(_) => {
                Ok(Some(appended.into()))
            }
            AppendResponse::Matches(_) => Ok(None),
        }
    }

    async fn send(&mut self, request: &RaftMessage<AppendRequest>) -> io::Result<()> {
        let len = request.body.body_len();
        let deadline = Instant::now() + transfer_timeout(len);
        // A canceled call queues nothing, so no response is outstanding.
        timeout_at(deadline, self.sender.feed(codec::encode(request))).await??;
        // The responses arrive in order, so each is due no earlier than the previous one.
        let due = self
            .response_deadlines
            .back()
            .map_or(deadline, |last| deadline.max(*last));
        self.response_deadlines.push_back(due);
        Ok(timeout_at(deadline, self.sender.flush()).await??)
    }

    /// Returns whether openraft still expects a response.
    fn has_pending_responses(&self) -> bool {
        self.response_deadlines.len() > self.abandoned_responses
    }
}

/// Series of append requests from openraft, with their responses. The stream outlives the exchange.
struct AppendExchange<'s, S> {
    factory: &'s NetworkFactory,
    target: &'s NodeId,
    /// `None` after a failure or a rejection.
    stream: &'s mut Option<AppendStream>,
    /// `None` after the last request.
    requests: Option<S>,
    /// Whether the next request can contain entries that the follower already has.
    may_omit: bool,
}

impl<S> Drop for AppendExchange<'_, S> {
    /// Marks the outstanding responses as abandoned, so that the next exchange skips them.
    fn drop(&mut self) {
        if let Some(stream) = self.stream {
            stream.abandoned_responses = stream.response_deadlines.len();
        }
    }
}

impl<S> AppendExchange<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// Returns the next result, and sends requests in the meantime. Returns `None` after the last
    /// response.
    async fn next_result(&mut self) -> Option<RpcResult<StreamAppendResult<TypeConfig>>> {
        let out = self.exchange().await?;
        // The other side closes the stream after a rejection.
        if !matches!(out, Ok(Ok(_))) {
            *self.stream = None;
            self.factory.known_entries.forget(self.target);
        }
        Some(out.map_err(|e| network_error(&e)))
    }

    async fn exchange(&mut self) -> Option<io::Result<StreamAppendResult<TypeConfig>>> {
        let stream = self.stream.as_mut()?;
        loop {
            if !stream.has_pending_responses() && self.requests.is_none() {
                return None;
            }
            let has_pending = !stream.response_deadlines.is_empty();
            let has_capacity = stream.response_deadlines.len() < APPEND_IN_FLIGHT_MAX;
            let requests = has_capacity && self.requests.is_some();
            let input = &mut self.requests;
            let request = async {
                match input {
                    Some(input) => input.next().await,
                    None => None,
                }
            };
            let request = tokio::select! {
                biased;
                response = stream.next_response(), if has_pending => match response {
                    Ok(Some(response)) => return Some(Ok(response)),
                    Ok(None) => continue,
                    Err(e) => return Some(Err(e)),
                },
                request = request, if requests => request,
            };
            let Some(mut request) = request else {
                self.requests = None;
                continue;
            };
            if self.may_omit && !request.entries.is_empty() {
                self.may_omit = self.factory.known_entries.omit(self.target, &mut request);
            }
            let mut request = AppendRequest::from(request);
            request.history = stream.history.take();
            let request = self.factory.message(self.target, request);
            if let Err(e) = stream.send(&request).await {
                return Some(Err(e));
            }
        }
    }
}

impl Connection {
    /// Sends a request and reuses the stream of the previous one. A failed request closes the
    /// stream, because its late response would look like the response to the next request.
    async fn request(&mut self, request: RaftRequest, within: Duration) -> RpcResult<RaftResponse> {
        let deadline = Instant::now() + within;
        let kept = self.request_stream.get_mut().ok().and_then(Option::take);
        let mut stream = match kept {
            Some(stream) => stream,
            None => {
                let opened = self.factory.open(&self.target, Protocol::Raft, deadline);
                opened.await.map_err(|e| unreachable_error(&e))?
            }
        };
        let request = self.factory.message(&self.target, request);
        let reply = exchange(&mut stream, &request, deadline).await;
        let reply = reply.map_err(|e| network_error(&e))?;
        if let Ok(slot) = self.request_stream.get_mut() {
            *slot = Some(stream);
        }
        match reply {
            RaftResponse::Failed(why) => Err(network_error(&io::Error::other(why))),
            reply => Ok(reply),
        }
    }

    async fn request_vote(
        &mut self,
        rpc: &VoteRequest<TypeConfig>,
        dry: bool,
        within: Duration,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        match self.request(RaftRequest::vote(rpc, dry), within).await? {
            RaftResponse::Vote {
                vote,
                granted,
                last,
            } => {
                let last = last.map(super::wire::to_log_id);
                if let Some(last) = last.filter(|_| granted && !dry) {
                    self.factory.known_entries.add(&self.target, rpc, last);
                }
                Ok(VoteResponse::new(Vote::from(vote), last, granted))
            }
            _ => Err(network_error(&unexpected_response())),
        }
    }

    async fn send_snapshot(
        &self,
        vote: &Vote,
        data: SnapshotData,
    ) -> io::Result<SnapshotResponse<TypeConfig>> {
        let SnapshotData::Local(source) = data else {
            return Err(io::Error::other("cannot send a received snapshot"));
        };
        let (factory, target) = (&self.factory, &self.target);
        let deadline = Instant::now() + transfer_timeout(0);
        let opened = factory.open(target, Protocol::RaftSnapshot, deadline);
        let mut stream = opened.await?;
        // The log is not purged during a transfer. Start the transfer after the connection, or two
        // unreachable peers could prevent the purge forever.
        let started = timeout_at(deadline, source.start()).await?;
        let mut reader = started.map_err(io::Error::other)?;
        let position = reader.position();
        for message in [
            SnapshotMessage::Start(vote.into()),
            SnapshotMessage::Chunk(Chunk::Start { position }),
        ] {
            let message = factory.message(target, message);
            timeout_at(deadline, stream.send_msg(&message)).await??;
        }
        match stream.recv_msg_until(deadline).await? {
            SnapshotReply::ResumeFrom(progress) => {
                if !progress.is_start() {
                    info!(peer = %target, "resuming snapshot transfer");
                }
                reader.skip_to(progress);
            }
            SnapshotReply::Failed(why) => return Err(io::Error::other(why)),
            SnapshotReply::Vote(_) => return Err(unexpected_response()),
        }
        while let Some(chunk) = reader.next().await.map_err(io::Error::other)? {
            let message = factory.message(target, SnapshotMessage::Chunk(chunk));
            let deadline = Instant::now() + transfer_timeout(limits::FRAME_BYTES_MAX);
            timeout_at(deadline, stream.send_msg(&message)).await??;
        }
        match stream.recv_msg_timeout(INSTALL_TIMEOUT).await? {
            SnapshotReply::Vote(vote) => Ok(SnapshotResponse::new(vote.into())),
            SnapshotReply::Failed(why) => Err(io::Error::other(why)),
            SnapshotReply::ResumeFrom(_) => Err(unexpected_response()),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<TypeConfig>> {
        let request = Box::pin(stream::once(async { rpc }));
        let mut responses = self.stream_append(request, option).await?;
        match responses.next().await {
            Some(response) => response.map(AppendEntriesResponse::from),
            None => Err(network_error(&unexpected_response())),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<AppendResults<'s>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // After a failure, openraft delays the next request. Without this wait, the peer would
            // try to connect to an unreachable follower without a pause.
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed());
            };
            let (writers, follower) = (self.factory.writers.clone(), self.target.peer().clone());
            let input = skip_needless(input, move |request: &AppendEntriesRequest<TypeConfig>| {
                request.entries.is_empty() && !writers.contains(&follower)
            });
            let input = stream::iter([first]).chain(input).boxed();
            let slot = self
                .append
                .get_mut()
                .map_err(|_| network_error(&unexpected_response()))?;
            if slot.is_none() {
                let deadline = Instant::now() + transfer_timeout(0);
                let opened = self
                    .factory
                    .open(&self.target, Protocol::RaftAppend, deadline);
                let (sender, receiver) = opened.await.map_err(|e| unreachable_error(&e))?.split();
                *slot = Some(AppendStream {
                    sender,
                    receiver,
                    response_deadlines: VecDeque::new(),
                    abandoned_responses: 0,
                    history: Some(self.factory.state.position().history()),
                });
            }
            let exchange = AppendExchange {
                factory: &self.factory,
                target: &self.target,
                stream: slot,
                requests: Some(input),
                may_omit: true,
            };
            let results = stream::unfold(exchange, |mut exchange| async {
                let result = exchange.next_result().await?;
                Some((result, exchange))
            });
            Ok(results.boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(&rpc, false, option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(&rpc, true, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut cancel = pin!(cancel);
        tokio::select! {
            biased;
            closed = &mut cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(&vote, snapshot.snapshot) => {
                sent.map_err(|e| StreamingError::Unreachable(Unreachable::new(&e)))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        match self
            .request(RaftRequest::transfer(&req), option.hard_ttl())
            .await?
        {
            RaftResponse::Transfer(true) => Ok(Ok(())),
            RaftResponse::Transfer(false) => {
                let expected = req.last_log_id().copied();
                Ok(Err(openraft::raft::TransferLeaderError::LogNotFlushed {
                    expected,
                    actual: None,
                }))
            }
            _ => Err(network_error(&unexpected_response())),
        }
    }
}
