//! Raw streams for several protocols, as a `NetworkBehaviour`.
//!
//! [`Behaviour`] opens an outbound stream on the newest connection to the peer and returns the
//! stream through a oneshot channel. [`Handler`] negotiates the streams of one connection.
//!
//! All inbound streams go into one bounded channel. If the channel is full, a limited number of
//! streams wait in their connection. A burst of streams is therefore delayed, not dropped.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    fmt::Debug,
    future, iter, slice,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::channel::mpsc;
use libp2p::{
    Multiaddr, PeerId, Stream,
    core::{
        Endpoint,
        transport::PortUse,
        upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo},
    },
    swarm::{
        ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
        NetworkBehaviour, NotifyHandler, StreamUpgradeError, SubstreamProtocol, ToSwarm,
        handler::{ConnectionEvent, DialUpgradeError, FullyNegotiatedOutbound},
    },
};
use tokio::sync::oneshot;

/// Maximum number of accepted streams of one connection that wait for capacity in the channel.
const ACCEPTED_STREAMS_MAX: usize = 1024;
/// Maximum number of streams negotiated at the same time on one connection.
const NEGOTIATING_STREAMS_MAX: usize = 512;
/// Maximum number of streams of one connection that wait for their negotiation.
const QUEUED_REQUESTS_MAX: usize = 4096;
/// Time limit for the negotiation of a stream.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Protocol of a stream.
pub trait StreamProtocol: Copy + Debug + Send + Sync + Unpin + 'static {
    /// Returns the name that both sides negotiate.
    fn name(self) -> &'static str;
}

/// Stream that another peer opened.
#[derive(Debug)]
pub struct InboundStream<P> {
    pub peer: PeerId,
    pub(crate) protocol: P,
    pub stream: Stream,
}

pub type InboundSender<P> = mpsc::Sender<InboundStream<P>>;

/// Error of opening a stream on a connection.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StreamError {
    #[error("not connected")]
    NotConnected,
    #[error("peer does not support the protocol")]
    Unsupported,
    #[error("negotiation timed out")]
    TimedOut,
    #[error("connection failed: {0}")]
    Failed(String),
}

/// Receives the stream and its negotiated protocol. The behaviour drops the sender if the
/// connection closes.
pub type StreamReply<P> = oneshot::Sender<Result<(P, Stream), StreamError>>;

/// Request for a stream of one of these protocols. The first that the other side supports is used.
#[derive(Debug)]
pub struct StreamRequest<P: 'static> {
    protocols: &'static [P],
    reply: StreamReply<P>,
}

/// Opens and accepts streams.
#[derive(Debug)]
pub struct Behaviour<P: 'static> {
    inbound: InboundSender<P>,
    /// Protocols that other peers may open.
    protocols: &'static [P],
    /// Open connections per peer: those through a relay, then the others from the oldest one.
    connections: BTreeMap<PeerId, Vec<ConnectionId>>,
    pending: VecDeque<ToSwarm<Infallible, StreamRequest<P>>>,
    waker: Option<Waker>,
}

impl<P: StreamProtocol> Behaviour<P> {
    pub fn new(inbound: InboundSender<P>, protocols: &'static [P]) -> Self {
        Self {
            inbound,
            protocols,
            connections: BTreeMap::new(),
            pending: VecDeque::new(),
            waker: None,
        }
    }

    /// Opens a stream on the newest connection to the peer. After a network failure, an older
    /// connection may be dead.
    pub fn open(&mut self, peer_id: PeerId, protocols: &'static [P], reply: StreamReply<P>) {
        self.open_on(0, peer_id, protocols, reply);
    }

    /// Opens a stream on the connection that has this number of newer ones.
    pub(super) fn open_on(
        &mut self,
        newer: usize,
        peer_id: PeerId,
        protocols: &'static [P],
        reply: StreamReply<P>,
    ) {
        let Some(connection) = self
            .connections
            .get(&peer_id)
            .and_then(|c| c.iter().nth_back(newer))
        else {
            let _ = reply.send(Err(StreamError::NotConnected));
            return;
        };
        self.pending.push_back(ToSwarm::NotifyHandler {
            peer_id,
            handler: NotifyHandler::One(*connection),
            event: StreamRequest { protocols, reply },
        });
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn handler(&self, peer: PeerId) -> Handler<P> {
        Handler {
            peer,
            protocols: self.protocols,
            inbound: self.inbound.clone(),
            accepted: VecDeque::new(),
            requests: VecDeque::new(),
            negotiating: 0,
        }
    }
}

impl<P: StreamProtocol> NetworkBehaviour for Behaviour<P> {
    type ConnectionHandler = Handler<P>;
    type ToSwarm = Infallible;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<Handler<P>, ConnectionDenied> {
        Ok(self.handler(peer))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<Handler<P>, ConnectionDenied> {
        Ok(self.handler(peer))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(e) => {
                let connections = self.connections.entry(e.peer_id).or_default();
                match e.endpoint.is_relayed() {
                    true => connections.insert(0, e.connection_id),
                    false => connections.push(e.connection_id),
                }
            }
            FromSwarm::ConnectionClosed(e) => {
                if let Some(connections) = self.connections.get_mut(&e.peer_id) {
                    connections.retain(|c| *c != e.connection_id);
                    if connections.is_empty() {
                        self.connections.remove(&e.peer_id);
                    }
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: Infallible) {
        match event {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Infallible, StreamRequest<P>>> {
        if let Some(event) = self.pending.pop_front() {
            return Poll::Ready(event);
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// Streams of one connection.
#[derive(Debug)]
pub struct Handler<P: 'static> {
    peer: PeerId,
    protocols: &'static [P],
    inbound: InboundSender<P>,
    /// Accepted streams that wait for capacity in `inbound`.
    accepted: VecDeque<InboundStream<P>>,
    /// Requests that wait for their negotiation.
    requests: VecDeque<StreamRequest<P>>,
    negotiating: usize,
}

impl<P: StreamProtocol> Handler<P> {
    fn accept(&mut self, (protocol, stream): (P, Stream)) {
        if self.accepted.len() >= ACCEPTED_STREAMS_MAX {
            tracing::warn!(peer = %self.peer, ?protocol, "reset stream because too many streams wait");
            return;
        }
        self.accepted.push_back(InboundStream {
            peer: self.peer,
            protocol,
            stream,
        });
    }

    fn deliver_streams(&mut self, cx: &mut Context<'_>) {
        while !self.accepted.is_empty() {
            match self.inbound.poll_ready(cx) {
                Poll::Pending => return,
                // The receiver is gone, because this peer shuts down.
                Poll::Ready(Err(_)) => self.accepted.clear(),
                Poll::Ready(Ok(())) => {
                    if let Some(next) = self.accepted.pop_front() {
                        let _ = self.inbound.start_send(next);
                    }
                }
            }
        }
    }
}

impl<P: StreamProtocol> ConnectionHandler for Handler<P> {
    type FromBehaviour = StreamRequest<P>;
    type ToBehaviour = Infallible;
    type InboundProtocol = Negotiation<P>;
    type OutboundProtocol = Negotiation<P>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = StreamReply<P>;

    fn listen_protocol(&self) -> SubstreamProtocol<Negotiation<P>> {
        SubstreamProtocol::new(Negotiation(self.protocols), ()).with_timeout(NEGOTIATION_TIMEOUT)
    }

    fn connection_keep_alive(&self) -> bool {
        !self.accepted.is_empty()
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Negotiation<P>, StreamReply<P>, Infallible>> {
        self.deliver_streams(cx);
        while self.negotiating < NEGOTIATING_STREAMS_MAX {
            let Some(StreamRequest { protocols, reply }) = self.requests.pop_front() else {
                break;
            };
            if reply.is_closed() {
                continue;
            }
            self.negotiating += 1;
            let protocol = SubstreamProtocol::new(Negotiation(protocols), reply)
                .with_timeout(NEGOTIATION_TIMEOUT);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, request: StreamRequest<P>) {
        if self.requests.len() < QUEUED_REQUESTS_MAX {
            self.requests.push_back(request);
        } else {
            let error = StreamError::Failed("too many streams are being opened".into());
            let _ = request.reply.send(Err(error));
        }
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Negotiation<P>, Negotiation<P>, (), StreamReply<P>>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(inbound) => self.accept(inbound.protocol),
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound {
                protocol: stream,
                info: reply,
            }) => {
                self.negotiating = self.negotiating.saturating_sub(1);
                let _ = reply.send(Ok(stream));
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info: reply, error }) => {
                self.negotiating = self.negotiating.saturating_sub(1);
                let _ = reply.send(Err(match error {
                    StreamUpgradeError::Timeout => StreamError::TimedOut,
                    StreamUpgradeError::NegotiationFailed => StreamError::Unsupported,
                    StreamUpgradeError::Io(e) => StreamError::Failed(e.to_string()),
                    StreamUpgradeError::Apply(never) => match never {},
                }));
            }
            _ => {}
        }
    }
}

/// Negotiates one of these protocols, the first ones preferred.
#[derive(Debug, Clone, Copy)]
pub struct Negotiation<P: 'static>(&'static [P]);

#[derive(Debug, Clone, Copy)]
pub struct NamedProtocol<P>(P);

impl<P: StreamProtocol> AsRef<str> for NamedProtocol<P> {
    fn as_ref(&self) -> &str {
        self.0.name()
    }
}

impl<P: StreamProtocol> UpgradeInfo for Negotiation<P> {
    type Info = NamedProtocol<P>;
    type InfoIter = iter::Map<iter::Copied<slice::Iter<'static, P>>, fn(P) -> NamedProtocol<P>>;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.iter().copied().map(NamedProtocol)
    }
}

impl<P: StreamProtocol> InboundUpgrade<Stream> for Negotiation<P> {
    type Output = (P, Stream);
    type Error = Infallible;
    type Future = future::Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, protocol: NamedProtocol<P>) -> Self::Future {
        future::ready(Ok((protocol.0, stream)))
    }
}

impl<P: StreamProtocol> OutboundUpgrade<Stream> for Negotiation<P> {
    type Output = (P, Stream);
    type Error = Infallible;
    type Future = future::Ready<Result<Self::Output, Infallible>>;

    fn upgrade_outbound(self, stream: Stream, protocol: NamedProtocol<P>) -> Self::Future {
        future::ready(Ok((protocol.0, stream)))
    }
}
