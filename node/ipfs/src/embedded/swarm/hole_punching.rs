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
/// Maximum number of addresses that the other side may offer.
const OFFERED_ADDRESSES_MAX: usize = 32;
/// Maximum number of attempts for a connection through a relay. Kubo makes three.
const ATTEMPTS_MAX: usize = 6;

pub(super) struct Behaviour {
    local: PeerId,
    inner: dcutr::Behaviour,
    /// Addresses at which other nodes may reach this node, the latest one last.
    addresses: VecDeque<Multiaddr>,
    /// Direct connections, which a new behaviour must know.
    direct: BTreeMap<ConnectionId, PeerId>,
    relayed: usize,
    /// Latest dial of libp2p.
    last_attempt: Option<ConnectionId>,
    /// Number of attempts by peer, until its connection through a relay closes.
    attempts: BTreeMap<PeerId, usize>,
}

impl Behaviour {
    pub(super) fn new(local: PeerId) -> Self {
        Self {
            local,
            inner: dcutr::Behaviour::new(local),
            addresses: VecDeque::new(),
            direct: BTreeMap::new(),
            relayed: 0,
            last_attempt: None,
            attempts: BTreeMap::new(),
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
            self.attempts.clear();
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

    /// Limits the dials that the other side causes. libp2p dials whatever it is offered.
    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        _: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        if let Some(peer) = peer.filter(|_| self.last_attempt == Some(id)) {
            let attempts = self.attempts.entry(peer).or_default();
            *attempts += 1;
            if *attempts > ATTEMPTS_MAX || addresses.len() > OFFERED_ADDRESSES_MAX {
                return Err(ConnectionDenied::new("too many dials for hole punching"));
            }
        }
        Ok(Vec::new())
    }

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
                self.attempts.remove(&e.peer_id);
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
        let action = self.inner.poll(cx);
        if let Poll::Ready(ToSwarm::Dial { opts }) = &action {
            self.last_attempt = Some(opts.connection_id());
        }
        action
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_side_causes_limited_dials() {
        let (mut behaviour, peer) = (Behaviour::new(PeerId::random()), Some(PeerId::random()));
        let [attempt, own] = [1, 2].map(ConnectionId::new_unchecked);
        behaviour.last_attempt = Some(attempt);
        let mut dials = |id, count| {
            let addresses = vec![Multiaddr::empty(); count];
            let dial = behaviour.handle_pending_outbound_connection(
                id,
                peer,
                &addresses,
                Endpoint::Dialer,
            );
            dial.is_ok()
        };
        assert!(!dials(attempt, OFFERED_ADDRESSES_MAX + 1));
        assert!((1..ATTEMPTS_MAX).all(|_| dials(attempt, OFFERED_ADDRESSES_MAX)));
        assert!(!dials(attempt, 1));
        assert!(dials(own, OFFERED_ADDRESSES_MAX + 1));
    }
}
