//! Relay client that accepts a circuit on any connection to its relay.
//!
//! libp2p keeps a reservation in the oldest direct connection to a relay, and refuses circuits on the other ones. AutoNAT
//! opens such connections, and the relays of Kubo use any of them. This module passes each request to the oldest one.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    task::{Context, Poll},
};

use libp2p::{
    Multiaddr, PeerId,
    core::{Endpoint, transport::PortUse},
    relay::client,
    swarm::{
        ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
        NetworkBehaviour, NotifyHandler, SubstreamProtocol, THandler, THandlerInEvent,
        THandlerOutEvent, ToSwarm,
        handler::{ConnectionEvent, FullyNegotiatedInbound},
    },
};

/// Maximum number of requests that wait in a connection, and in the behaviour. Further ones fail.
const WAITING_MAX: usize = 64;

type Inner = THandler<client::Behaviour>;
type Inbound = <Inner as ConnectionHandler>::InboundProtocol;
type InboundInfo = <Inner as ConnectionHandler>::InboundOpenInfo;
type Outbound = <Inner as ConnectionHandler>::OutboundProtocol;
type OutboundInfo = <Inner as ConnectionHandler>::OutboundOpenInfo;

/// Stream with which a relay requests a circuit.
pub(super) struct Request(FullyNegotiatedInbound<Inbound, InboundInfo>);

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").finish_non_exhaustive()
    }
}

/// Message between a connection and the behaviour.
#[derive(Debug)]
pub(super) enum Message<T> {
    Inner(T),
    Request(Request),
}

pub(super) struct Handler {
    inner: Inner,
    requests: VecDeque<Request>,
}

impl Handler {
    fn new(inner: Inner) -> Self {
        let requests = VecDeque::new();
        Self { inner, requests }
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Message<THandlerInEvent<client::Behaviour>>;
    type ToBehaviour = Message<THandlerOutEvent<client::Behaviour>>;
    type InboundProtocol = Inbound;
    type InboundOpenInfo = InboundInfo;
    type OutboundProtocol = Outbound;
    type OutboundOpenInfo = OutboundInfo;

    fn listen_protocol(&self) -> SubstreamProtocol<Inbound, InboundInfo> {
        self.inner.listen_protocol()
    }

    fn connection_keep_alive(&self) -> bool {
        self.inner.connection_keep_alive()
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Outbound, OutboundInfo, Self::ToBehaviour>> {
        match self.requests.pop_front().map(Message::Request) {
            Some(request) => Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(request)),
            None => self.inner.poll(cx).map(|e| e.map_custom(Message::Inner)),
        }
    }

    fn on_behaviour_event(&mut self, message: Self::FromBehaviour) {
        match message {
            Message::Inner(event) => self.inner.on_behaviour_event(event),
            Message::Request(Request(stream)) => self
                .inner
                .on_connection_event(ConnectionEvent::FullyNegotiatedInbound(stream)),
        }
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Inbound, Outbound, InboundInfo, OutboundInfo>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(stream) => {
                self.requests.push_back(Request(stream));
                self.requests.truncate(WAITING_MAX);
            }
            event => self.inner.on_connection_event(event),
        }
    }
}

pub(super) struct Behaviour {
    inner: client::Behaviour,
    /// Direct connections of each peer, the oldest one first.
    direct: BTreeMap<PeerId, Vec<ConnectionId>>,
    requests: VecDeque<(PeerId, Request)>,
}

impl Behaviour {
    pub(super) fn new(inner: client::Behaviour) -> Self {
        Self {
            inner,
            direct: BTreeMap::new(),
            requests: VecDeque::new(),
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = client::Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        self.inner
            .handle_established_inbound_connection(id, peer, local, remote)
            .map(Handler::new)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port_use: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        self.inner
            .handle_established_outbound_connection(id, peer, address, role, port_use)
            .map(Handler::new)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match &event {
            FromSwarm::ConnectionEstablished(e) if !e.endpoint.is_relayed() => {
                let connections = self.direct.entry(e.peer_id).or_default();
                connections.push(e.connection_id);
            }
            FromSwarm::ConnectionClosed(e) => {
                let mut connections = self.direct.remove(&e.peer_id).unwrap_or_default();
                connections.retain(|id| *id != e.connection_id);
                if !connections.is_empty() {
                    self.direct.insert(e.peer_id, connections);
                }
            }
            _ => {}
        }
        self.inner.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        message: THandlerOutEvent<Self>,
    ) {
        match message {
            Message::Inner(event) => self.inner.on_connection_handler_event(peer, id, event),
            Message::Request(request) => {
                self.requests.push_back((peer, request));
                self.requests.truncate(WAITING_MAX);
            }
        }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ToSwarm<client::Event, THandlerInEvent<Self>>> {
        while let Some((peer_id, request)) = self.requests.pop_front() {
            if let Some(oldest) = self.direct.get(&peer_id).and_then(|ids| ids.first()) {
                return Poll::Ready(ToSwarm::NotifyHandler {
                    peer_id,
                    handler: NotifyHandler::One(*oldest),
                    event: Message::Request(request),
                });
            }
        }
        self.inner.poll(cx).map(|e| e.map_in(Message::Inner))
    }
}
