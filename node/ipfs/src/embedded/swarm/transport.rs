//! Transports of the swarm: TCP, WebSocket and relays with noise and yamux, and QUIC.

use std::{fmt, sync::Arc, time::Duration};

use ipfs_cluster_runtime::{
    env::{DialFilter, Env},
    net::{self, NetError, is_plain_tcp, is_quic, websocket::WithWebSocket},
};
use libp2p::{
    Multiaddr, PeerId, Swarm, Transport as _,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed, OptionalTransport, timeout::TransportTimeout},
        upgrade,
    },
    identity::Keypair,
    multiaddr::Protocol,
    noise, relay,
    swarm::SwarmEvent,
    yamux,
};

use super::{
    Behaviour, BehaviourEvent, addresses::Dialable, filter::AddressFilter, late_flush::LateFlush,
    paced::PacedMuxer, traffic::TrafficCounter,
};
use crate::embedded::SwarmSettings;

/// Timeout for connecting to a peer, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the transport, and the addresses that it can dial.
pub(super) fn build(
    key: &Keypair,
    relay: relay::client::Transport,
    settings: &SwarmSettings,
    filter: AddressFilter,
    traffic: Arc<TrafficCounter>,
    env: &Env,
) -> Result<(Boxed<(PeerId, StreamMuxerBox)>, Dialable), NetError> {
    let failed = |e: &dyn fmt::Display| NetError::Transport(e.to_string());
    let rules = filter.clone();
    let is_allowed: DialFilter = Arc::new(move |address| rules.allows(address));
    let pipes = env.transport.filtered_transport(is_allowed.clone());
    let pipes = relay.or_transport(WithWebSocket::new(pipes.map_err(|e| failed(&e))?));
    let streams = pipes
        .upgrade(upgrade::Version::V1Lazy)
        .authenticate(noise::Config::new(key).map_err(|e| failed(&e))?)
        .multiplex(LateFlush(yamux::Config::default()))
        .boxed();
    let quic = settings
        .quic
        .then(|| env.transport.quic_transport(key, is_allowed));
    let quic = quic.flatten();
    let dialable = Dialable {
        quic: quic.is_some(),
        websocket: settings.websocket,
        relay: settings.relay,
        filter,
        resolver: env.connect.clone(),
    };
    let quic = quic.map_or_else(OptionalTransport::none, OptionalTransport::some);
    let all = quic.or_transport(streams).map(move |either, endpoint| {
        let (peer, inner) = either.into_inner();
        let muxer = PacedMuxer {
            inner,
            traffic: traffic.clone(),
            is_relayed: endpoint.is_relayed(),
        };
        (peer, StreamMuxerBox::new(muxer))
    });
    Ok((
        TransportTimeout::new(all, CONNECT_TIMEOUT).boxed(),
        dialable,
    ))
}

/// Listens on the configured addresses, and for QUIC on the ports of TCP. Returns all events of the
/// swarm since the call.
pub(super) async fn listen(
    swarm: &mut Swarm<Behaviour>,
    configured: Vec<Multiaddr>,
    has_quic: bool,
    env: &Env,
) -> Result<Vec<SwarmEvent<BehaviourEvent>>, NetError> {
    let (quic, others): (Vec<_>, Vec<_>) =
        configured.into_iter().partition(|a| has_quic && is_quic(a));
    let mut events = net::listen(swarm, &others, false, env).await?;
    for address in &quic {
        net::listen_on(swarm, address, env, &mut events).await?;
    }
    if !has_quic || !quic.is_empty() {
        return Ok(events);
    }
    // A listener reports its port once for each network interface.
    let mut ports = Vec::new();
    for event in &events {
        if let SwarmEvent::NewListenAddr {
            listener_id,
            address,
        } = event
            && let Some(Protocol::Tcp(port)) = address.iter().nth(1)
            && !ports.contains(&(*listener_id, port))
        {
            ports.push((*listener_id, port));
        }
    }
    for (tcp, (_, port)) in others.iter().filter(|a| is_plain_tcp(a)).zip(ports) {
        let udp = [Protocol::Udp(port), Protocol::QuicV1];
        let address = tcp.iter().take(1).chain(udp).collect();
        // Earlier configurations do not name the port, so the node starts without it.
        if let Err(error) = net::listen_on(swarm, &address, env, &mut events).await {
            let hint = "free the UDP port, or set Swarm.Transports.Network.QUIC to false";
            tracing::warn!(%error, hint, "failed to listen for QUIC");
        }
    }
    Ok(events)
}
