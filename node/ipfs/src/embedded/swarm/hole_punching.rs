//! Replaces connections through relays by direct ones, with DCUtR of libp2p.
//!
//! libp2p remembers each attempt for ever, and offers only addresses that `identify` proposes. This
//! module adds the public addresses, and replaces the behaviour from time to time.

use std::{
    collections::{BTreeMap, VecDeque},
    task::{Context, Poll},
};

use libp2p::{
    Multiaddr, PeerId,
    core::{Endpoint, transport::PortUse},
    dcutr,
    swarm::{
        ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NewExternalAddrCandidate,
        THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
    },
};

use super::addresses::is_relayed;
use crate::embedded::is_http_address;

/// Maximum number of addresses that the node offers. The other side dials all of them.
const ADDRESSES_MAX: usize = 12;

pub(super) struct Behaviour {
    local: PeerId,
    inner: dcutr::Behaviour,
    /// Addresses at which other nodes may reach this node, the latest one last.
    addresses: VecDeque<Multiaddr>,
    /// Direct connections, which a new behaviour must know.
    direct: BTreeMap<ConnectionId, PeerId>,
    relayed: usize,
}

impl Behaviour {
    pub(super) fn new(local: PeerId) -> Self {
        Self {
            local,
            inner: dcutr::Behaviour::new(local),
            addresses: VecDeque::new(),
            direct: BTreeMap::new(),
            relayed: 0,
        }
    }

    pub(super) fn add_address(&mut self, address: &Multiaddr) {
        if !is_relayed(address) && !is_http_address(&address.to_string()) {
            self.addresses.retain(|other| other != address);
            self.addresses.push_back(address.clone());
            if self.addresses.len() > ADDRESSES_MAX {
                self.addresses.pop_front();
            }
        }
    }

    /// Prepares for a connection through a relay. Starts with a new behaviour if no attempt runs.
    fn prepare(&mut self) {
        if self.relayed == 0 {
            self.inner = dcutr::Behaviour::new(self.local);
            let none = Multiaddr::empty();
            for (id, peer) in &self.direct {
                let _ = self
                    .inner
                    .handle_established_inbound_connection(*id, *peer, &none, &none);
            }
        }
        for addr in &self.addresses {
            let candidate = NewExternalAddrCandidate { addr };
            self.inner
                .on_swarm_event(FromSwarm::NewExternalAddrCandidate(candidate));
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = THandler<dcutr::Behaviour>;
    type ToSwarm = dcutr::Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        match is_relayed(local) {
            true => self.prepare(),
            false => drop(self.direct.insert(id, peer)),
        }
        self.inner
            .handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port_use: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        match is_relayed(address) {
            true => self.prepare(),
            false => drop(self.direct.insert(id, peer)),
        }
        self.inner
            .handle_established_outbound_connection(id, peer, address, role, port_use)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match &event {
            FromSwarm::NewExternalAddrCandidate(e) => return self.add_address(e.addr),
            FromSwarm::ExternalAddrConfirmed(e) => self.add_address(e.addr),
            FromSwarm::ConnectionEstablished(e) if e.endpoint.is_relayed() => self.relayed += 1,
            FromSwarm::ConnectionClosed(e) if e.endpoint.is_relayed() => {
                self.relayed = self.relayed.saturating_sub(1);
            }
            FromSwarm::ConnectionClosed(e) => drop(self.direct.remove(&e.connection_id)),
            _ => {}
        }
        self.inner.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        self.inner.on_connection_handler_event(peer, id, event);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<dcutr::Event, THandlerInEvent<Self>>> {
        self.inner.poll(cx)
    }
}
