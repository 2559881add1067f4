//! Forwards writes to the leader, and executes forwarded writes on the leader.
//!
//! Each follower has one stream to the leader. The stream carries many requests at a time, and the
//! responses arrive in any order.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ipfs_cluster_protocol::{
    api::hint::Reason,
    codec,
    command::{LEVEL_RECORDS, Rejection, Session},
    hello::feature_bit,
    id::PeerId,
    limits::FRAME_BYTES_MAX,
    rpc::{ForwardRequest, ForwardResponse, WriteError, WriteRequest, Written},
    time::millis,
};
use ipfs_cluster_runtime::{
    net::{Net, PeerReceiver, PeerSender, PeerStream, Protocol},
    spans,
};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tracing::{Instrument, Span};

use super::leader::Leader;

/// Maximum number of followers whose streams are served concurrently. A follower uses one stream.
pub const FOLLOWERS_MAX: usize = 256;
/// Maximum number of pending writes of one follower.
const FORWARD_IN_FLIGHT_MAX: usize = 4096;
/// Minimum number of pending writes from which on the follower removes those without a caller.
const CLEAN_UP_MIN: usize = 256;
/// Maximum length of a received `traceparent`. The current version of the format has 55 bytes.
const TRACEPARENT_BYTES_MAX: usize = 64;
/// Maximum time for a forwarded write, regardless of the timeout in the request.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Whether a queued write was sent. The stream task and the waiting caller race for the decision,
/// so the caller knows whether the leader may have received the write.
#[derive(Debug, Clone, Default)]
struct SendState(Arc<Mutex<SendDecision>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum SendDecision {
    #[default]
    Open,
    Sent,
    Cancelled,
}

impl SendState {
    fn decide(&self, decision: SendDecision) -> SendDecision {
        let mut decided = self.0.lock();
        if *decided == SendDecision::Open {
            *decided = decision;
        }
        *decided
    }

    /// Returns whether the write may be sent. Afterwards, the outcome is unknown without a
    /// response.
    fn start_sending(&self) -> bool {
        self.decide(SendDecision::Sent) == SendDecision::Sent
    }

    /// Cancels the write unless it was sent, and returns the error for the caller.
    fn cancel(&self, reason: String) -> WriteError {
        if self.decide(SendDecision::Cancelled) == SendDecision::Cancelled {
            WriteError::Unavailable(format!("failed to reach leader: {reason}"))
        } else {
            WriteError::Unknown(format!("no response from leader: {reason}"))
        }
    }
}

type WriteResult = Result<Written, WriteError>;

struct QueuedWrite {
    session: Session,
    request: WriteRequest,
    timeout: Duration,
    trace: Option<String>,
    state: SendState,
    response: oneshot::Sender<WriteResult>,
}

/// Forwards writes over a long-lived stream to the current leader.
#[derive(Debug)]
pub(crate) struct Forwarder {
    net: Net,
    leader_stream: Mutex<Option<LeaderStream>>,
}

#[derive(Debug, Clone)]
struct LeaderStream {
    leader: PeerId,
    queue: mpsc::Sender<QueuedWrite>,
}

impl Forwarder {
    pub(crate) fn new(net: Net) -> Self {
        Self {
            net,
            leader_stream: Mutex::new(None),
        }
    }

    /// Sends a write to the leader and waits for the response until `deadline`. Also returns when
    /// `replaced` resolves because another peer leads, since a hanging leader would not respond.
    pub(crate) async fn send(
        &self,
        leader: &PeerId,
        session: Session,
        request: WriteRequest,
        deadline: Instant,
        replaced: impl Future<Output = ()>,
    ) -> WriteResult {
        let stream = self.stream_to(leader);
        let (response, received) = oneshot::channel();
        let state = SendState::default();
        let write = QueuedWrite {
            session,
            request,
            timeout: deadline.saturating_duration_since(Instant::now()),
            trace: spans::traceparent(&Span::current()),
            state: state.clone(),
            response,
        };
        let closed = || state.cancel("stream closed".into());
        let exchange = async {
            stream.queue.send(write).await.map_err(|_| closed())?;
            received.await.map_err(|_| closed())?
        };
        tokio::select! {
            biased;
            result = exchange => result,
            () = replaced => Err(state.cancel("another peer leads".into())),
            () = sleep_until(deadline) => Err(state.cancel("timeout".into())),
        }
    }

    /// Returns the open stream to this leader, or starts a new one.
    fn stream_to(&self, leader: &PeerId) -> LeaderStream {
        let mut current = self.leader_stream.lock();
        if let Some(stream) = current.as_ref()
            && stream.leader == *leader
            && !stream.queue.is_closed()
        {
            return stream.clone();
        }
        let (queue, writes) = mpsc::channel(FORWARD_IN_FLIGHT_MAX);
        let stream = LeaderStream {
            leader: leader.clone(),
            queue,
        };
        // The task ends when the stream fails, or when a new stream replaces the last queue sender.
        tokio::spawn(run_stream(self.net.clone(), leader.clone(), writes));
        *current = Some(stream.clone());
        stream
    }
}

async fn run_stream(net: Net, leader: PeerId, mut queue: mpsc::Receiver<QueuedWrite>) {
    let reason = match net.open(&leader, Protocol::Forward).await {
        Err(e) => e.to_string(),
        Ok(stream) => exchange_messages(&mut queue, stream).await,
    };
    tracing::debug!(%leader, reason, "forward stream ended");
    queue.close();
    while let Some(write) = queue.recv().await {
        let error = write.state.cancel(reason.clone());
        let _ = write.response.send(Err(error));
    }
}

/// Sends the queued writes and receives their responses. Returns why the stream ended.
async fn exchange_messages(queue: &mut mpsc::Receiver<QueuedWrite>, stream: PeerStream) -> String {
    let features = stream.hello.features;
    let (mut sender, mut receiver) = stream.split();
    // Without a response, the callers learn from the dropped senders that the stream is closed.
    let mut pending = BTreeMap::<u64, oneshot::Sender<WriteResult>>::new();
    let mut clean_up_at = CLEAN_UP_MIN;
    let mut last_id = 0;
    let mut has_queued_frames = false;
    loop {
        // One flush sends all writes that are ready.
        if has_queued_frames && (queue.is_empty() || pending.len() >= FORWARD_IN_FLIGHT_MAX) {
            if let Err(e) = sender.flush().await {
                return e.to_string();
            }
            has_queued_frames = false;
        }
        tokio::select! {
            biased;
            response = receiver.recv_msg::<ForwardResponse>() => match response {
                Ok(Some(ForwardResponse { id, result })) => {
                    if let Some(response) = pending.remove(&id) {
                        let _ = response.send(result);
                    }
                }
                Ok(None) => return "leader closed the stream".into(),
                Err(e) => return e.to_string(),
            },
            write = queue.recv(), if pending.len() < FORWARD_IN_FLIGHT_MAX => {
                let Some(mut write) = write else {
                    return "another peer leads".into();
                };
                if features & feature_bit(LEVEL_RECORDS) == 0 {
                    write.request = write.request.for_older_leader();
                }
                let level = write.request.feature_level();
                if features & feature_bit(level) != feature_bit(level) {
                    let _ = write.response.send(Err(unsupported_by_leader(level)));
                    continue;
                }
                if !write.state.start_sending() {
                    continue;
                }
                // A removal after each write would take quadratic time during bulk requests.
                if pending.len() >= clean_up_at {
                    pending.retain(|_, response| !response.is_closed());
                    clean_up_at = (pending.len() * 2).clamp(CLEAN_UP_MIN, FORWARD_IN_FLIGHT_MAX - 1);
                }
                last_id += 1;
                pending.insert(last_id, write.response);
                let request = ForwardRequest {
                    id: last_id,
                    session: write.session,
                    timeout_ms: millis(write.timeout),
                    trace: write.trace,
                    request: write.request,
                };
                let frame = codec::encode(&request);
                // The stream would end, and with it all other pending writes.
                if frame.len() > FRAME_BYTES_MAX {
                    if let Some(response) = pending.remove(&last_id) {
                        let message = "request too large to forward to the leader";
                        let _ = response.send(Err(WriteError::invalid(message)));
                    }
                    continue;
                }
                if let Err(e) = sender.feed(frame).await {
                    return e.to_string();
                }
                has_queued_frames = true;
            }
        }
    }
}

/// Returns the error of a write that the leader would not understand. The leader would close the
/// stream with all other writes.
fn unsupported_by_leader(level: u32) -> WriteError {
    let message =
        format!("feature level {level} is not available: the leader has an older version");
    WriteError::Invalid(Reason::new(message, "upgrade the leader"))
}

/// Executes the writes of one follower concurrently.
pub async fn serve(leader: Leader, stream: PeerStream) -> Result<(), String> {
    let peer = stream.peer.clone();
    let (sender, receiver) = stream.split();
    let (responses, queue) = mpsc::channel(FORWARD_IN_FLIGHT_MAX);
    tokio::select! {
        biased;
        received = receive_requests(leader, receiver, responses, &peer) => received,
        sent = send_responses(sender, queue) => sent,
    }
}

async fn receive_requests(
    leader: Leader,
    mut receiver: PeerReceiver,
    responses: mpsc::Sender<ForwardResponse>,
    peer: &PeerId,
) -> Result<(), String> {
    let mut running = JoinSet::new();
    loop {
        let request = receiver.recv_msg::<ForwardRequest>().await;
        let Some(request) = request.map_err(|e| e.to_string())? else {
            // The follower closed its side and still expects the pending responses.
            while running.join_next().await.is_some() {}
            return Ok(());
        };
        if request.session.origin != *peer {
            let origin = request.session.origin;
            return Err(format!("rejected write: {peer} sent a session of {origin}"));
        }
        while running.try_join_next().is_some() {}
        if running.len() >= FORWARD_IN_FLIGHT_MAX {
            running.join_next().await;
        }
        let (leader, responses) = (leader.clone(), responses.clone());
        running.spawn(async move {
            let response = handle_request(&leader, request).await;
            let _ = responses.send(response).await;
        });
    }
}

async fn handle_request(leader: &Leader, request: ForwardRequest) -> ForwardResponse {
    let timeout = Duration::from_millis(request.timeout_ms).min(TIMEOUT_MAX);
    let deadline = Instant::now() + timeout;
    let span = tracing::info_span!(
        target: spans::TARGET, "forwarded", otel.kind = "server", op = request.request.name(),
    );
    let trace = request.trace.as_deref();
    spans::set_parent(&span, trace.filter(|t| t.len() <= TRACEPARENT_BYTES_MAX));
    let knows_rejections = request.request.feature_level() >= LEVEL_RECORDS;
    let write = Box::pin(leader.execute(request.session, request.request, deadline));
    let result = tokio::time::timeout_at(deadline, write.instrument(span)).await;
    let result = match result {
        Ok(Err(WriteError::Rejected(rejection)))
            if !knows_rejections && !matches!(rejection, Rejection::Claimed(_)) =>
        {
            Err(WriteError::invalid(rejection))
        }
        Ok(result) => result,
        Err(_) => Err(WriteError::Unknown("timeout at leader".into())),
    };
    let id = request.id;
    ForwardResponse { id, result }
}

async fn send_responses(
    mut sender: PeerSender,
    mut queue: mpsc::Receiver<ForwardResponse>,
) -> Result<(), String> {
    while let Some(response) = queue.recv().await {
        // One flush sends all responses that are ready.
        let mut next = Some(response);
        while let Some(response) = next {
            let frame = codec::encode(&response);
            sender.feed(frame).await.map_err(|e| e.to_string())?;
            next = queue.try_recv().ok();
        }
        sender.flush().await.map_err(|e| e.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::id::{Boot, Incarnation};

    use super::*;
    use crate::status::tests::pair;

    #[tokio::test]
    async fn write_to_hanging_leader_ends_when_another_peer_leads() {
        let (leader, follower) = pair().await;
        let (leader, follower) = (leader.net, follower.net);
        let mut streams = leader.accept(Protocol::Forward);
        let session = Session {
            origin: follower.local_peer().clone(),
            incarnation: Incarnation(2),
            boot: Boot(1),
            n: 1,
            first_pending: 1,
        };
        let forwarder = Forwarder::new(follower);
        let (elected, replaced) = oneshot::channel::<()>();
        let deadline = Instant::now() + Duration::from_secs(60);
        let replaced = async { replaced.await.unwrap() };
        let to = leader.local_peer();
        let sent = forwarder.send(to, session, WriteRequest::Leave, deadline, replaced);
        let hang = async {
            let mut stream = streams.recv().await.unwrap();
            let request = stream.recv_msg::<ForwardRequest>().await.unwrap();
            assert!(request.is_some());
            elected.send(()).unwrap();
            stream
        };
        let (result, _stream) = tokio::join!(sent, hang);
        assert!(matches!(result, Err(WriteError::Unknown(_))), "{result:?}");
        assert!(Instant::now() < deadline);
    }

    #[test]
    fn cancel_prevents_sending_and_reports_earlier_send() {
        let state = SendState::default();
        let cancel = |state: &SendState| state.cancel("timeout".into());
        assert!(matches!(cancel(&state), WriteError::Unavailable(_)));
        assert!(!state.start_sending());
        assert!(matches!(cancel(&state), WriteError::Unavailable(_)));
        let state = SendState::default();
        assert!(state.start_sending());
        assert!(matches!(cancel(&state), WriteError::Unknown(_)));
    }
}
