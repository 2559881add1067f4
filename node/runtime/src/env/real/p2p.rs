//! Transports for libp2p, and discovery of peers and the router on the same network segment.

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    net::{IpAddr, UdpSocket},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use libp2p::{
    Multiaddr, PeerId, Transport,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed, ListenerId, timeout::TransportTimeout},
    },
    identity::Keypair,
    mdns,
    multiaddr::Protocol,
    quic,
    swarm::{FromSwarm, NetworkBehaviour, NewListenAddr, ToSwarm},
    tcp, upnp,
};

use super::{dns, resolving::Resolving};
use crate::{
    env::{
        DIAL_TIMEOUT, DialFilter, FuturesByteStream, LocalDiscovery, TransportFactory,
        dial_filter::FilteredTransport,
    },
    net::is_quic,
};

/// Interval of the packets that keep a QUIC connection open in routers, as in Kubo.
const QUIC_KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Time without packets after which a QUIC connection ends, in milliseconds.
const QUIC_IDLE_TIMEOUT_MS: u32 = 35_000;
/// Maximum number of unread bytes of a QUIC connection, and of one of its streams. One stream
/// receives up to 20 MB/s at a round trip of 200 ms.
const QUIC_WINDOW_BYTES: (u32, u32) = (6 << 20, 4 << 20);

/// Creates transports that resolve host names.
#[derive(Debug)]
pub(super) struct TcpTransport;

fn tcp() -> tcp::tokio::Transport {
    // Nagle's algorithm would delay the small frames of Raft.
    tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
}

/// Adds the resolver above the filter, so that the filter sees IP addresses.
fn resolving<T>(inner: T, is_allowed: DialFilter) -> Boxed<T::Output>
where
    T: Transport<Error: Send + Sync, Dial: Send, ListenerUpgrade: Send> + Send + Unpin + 'static,
{
    let filtered = FilteredTransport { inner, is_allowed };
    Resolving::new(filtered, Box::new(dns::system_config)).boxed()
}

impl TransportFactory for TcpTransport {
    fn raw_transport(&self) -> io::Result<Boxed<FuturesByteStream>> {
        let pipes = tcp().map(|pipe, _| Box::new(pipe) as FuturesByteStream);
        Ok(resolving(pipes, Arc::new(|_| true)))
    }

    fn filtered_transport(&self, is_allowed: DialFilter) -> io::Result<Boxed<FuturesByteStream>> {
        let pipes = tcp().map(|pipe, _| Box::new(pipe) as FuturesByteStream);
        // The resolver tries the addresses of a name in turn, so each one has its own time limit.
        let pipes = TransportTimeout::with_outgoing_timeout(pipes, DIAL_TIMEOUT);
        Ok(resolving(pipes, is_allowed))
    }

    fn quic_transport(
        &self,
        key: &Keypair,
        is_allowed: DialFilter,
    ) -> Option<Boxed<(PeerId, StreamMuxerBox)>> {
        let mut config = quic::Config::new(key);
        config.handshake_timeout = DIAL_TIMEOUT;
        config.keep_alive_interval = QUIC_KEEP_ALIVE;
        config.max_idle_timeout = QUIC_IDLE_TIMEOUT_MS;
        (config.max_connection_data, config.max_stream_data) = QUIC_WINDOW_BYTES;
        let quic = quic::tokio::Transport::new(config);
        let quic = quic.map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));
        // The resolver would accept the addresses of all other transports, too.
        let (inner, is_allowed) = (resolving(quic, is_allowed), Arc::new(is_quic));
        Some(FilteredTransport { inner, is_allowed }.boxed())
    }
}

/// Runs the behaviours of libp2p for mDNS and UPnP without a swarm.
///
/// IPFS nodes announce themselves under the same name (`_p2p._udp.local`). Connections to them
/// fail, because they lack the pre-shared key.
#[derive(Debug)]
pub(super) struct Mdns;

impl LocalDiscovery for Mdns {
    fn discover(&self, service: &str, addresses: Vec<String>) -> BoxStream<'static, String> {
        let addresses: Vec<Multiaddr> = addresses.iter().filter_map(|a| a.parse().ok()).collect();
        let me = addresses.iter().find_map(peer_id);
        let Some(me) = me else {
            return stream::empty().boxed();
        };
        match mdns::tokio::Behaviour::new(mdns::Config::default(), me) {
            Ok(behaviour) => discovered_addresses(behaviour, addresses).boxed(),
            Err(error) => {
                tracing::warn!(service, %error, "failed to start multicast DNS");
                stream::empty().boxed()
            }
        }
    }

    fn forward_ports(&self, mut addresses: Vec<Multiaddr>) -> BoxStream<'static, bool> {
        // libp2p would also name the addresses of containers and VPNs to the router.
        let local = address_for_router().ok().map(Protocol::from);
        addresses.retain(|address| address.iter().next() == local);
        if addresses.is_empty() {
            return stream::empty().boxed();
        }
        let mut behaviour = upnp::tokio::Behaviour::default();
        for address in &addresses {
            report_listener(&mut behaviour, address);
        }
        let mut forwarded = BTreeSet::new();
        let changes = stream::poll_fn(move |cx| {
            loop {
                match ready!(behaviour.poll(cx)) {
                    ToSwarm::ExternalAddrConfirmed(address) => forwarded.insert(address),
                    ToSwarm::ExternalAddrExpired(address) => forwarded.remove(&address),
                    ToSwarm::GenerateEvent(
                        upnp::Event::GatewayNotFound | upnp::Event::NonRoutableGateway,
                    ) => return Poll::Ready(None),
                    _ => continue,
                };
                return Poll::Ready(Some(!forwarded.is_empty()));
            }
        });
        changes.boxed()
    }
}

/// Returns the address from which the search for a router starts. Sends no packet.
fn address_for_router() -> io::Result<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect("239.255.255.250:1900")?;
    Ok(socket.local_addr()?.ip())
}

fn report_listener(behaviour: &mut impl NetworkBehaviour, address: &Multiaddr) {
    behaviour.on_swarm_event(FromSwarm::NewListenAddr(NewListenAddr {
        listener_id: ListenerId::next(),
        addr: address,
    }));
}

fn peer_id(address: &Multiaddr) -> Option<PeerId> {
    address.iter().find_map(|part| match part {
        Protocol::P2p(peer) => Some(peer),
        _ => None,
    })
}

struct MdnsStream {
    behaviour: mdns::tokio::Behaviour,
    found: VecDeque<String>,
}

impl MdnsStream {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<String> {
        loop {
            if let Some(address) = self.found.pop_front() {
                return Poll::Ready(address);
            }
            match self.behaviour.poll(cx) {
                Poll::Ready(ToSwarm::GenerateEvent(mdns::Event::Discovered(peers))) => {
                    for (peer, address) in peers {
                        if let Ok(address) = address.with_p2p(peer) {
                            self.found.push_back(address.to_string());
                        }
                    }
                }
                Poll::Ready(_) => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

fn discovered_addresses(
    mut behaviour: mdns::tokio::Behaviour,
    addresses: Vec<Multiaddr>,
) -> impl stream::Stream<Item = String> + Send {
    for address in &addresses {
        // The behaviour appends the peer ID itself.
        let bare: Multiaddr = address
            .iter()
            .filter(|part| !matches!(part, Protocol::P2p(_)))
            .collect();
        report_listener(&mut behaviour, &bare);
    }
    let mut search = MdnsStream {
        behaviour,
        found: VecDeque::new(),
    };
    stream::poll_fn(move |cx| search.poll_next(cx).map(Some))
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::Pin, time::Duration};

    use futures::{AsyncReadExt as _, AsyncWriteExt as _};
    use libp2p::core::{
        Endpoint,
        transport::{DialOpts, PortUse, TransportEvent},
    };

    use super::*;

    async fn next(
        t: &mut Boxed<FuturesByteStream>,
    ) -> TransportEvent<<Boxed<FuturesByteStream> as Transport>::ListenerUpgrade, io::Error> {
        poll_fn(|cx| Pin::new(&mut *t).poll(cx)).await
    }

    #[tokio::test]
    async fn dialer_sends_bytes_to_listener() {
        let mut server = TcpTransport.raw_transport().unwrap();
        let any: Multiaddr = "/ip4/127.0.0.1/tcp/0".parse().unwrap();
        server.listen_on(ListenerId::next(), any).unwrap();
        let TransportEvent::NewAddress { listen_addr, .. } = next(&mut server).await else {
            panic!("no address");
        };
        let mut client = TcpTransport.raw_transport().unwrap();
        let options = DialOpts {
            role: Endpoint::Dialer,
            port_use: PortUse::New,
        };
        let dial = client.dial(listen_addr, options).unwrap();
        let accept = async {
            let TransportEvent::Incoming { upgrade, .. } = next(&mut server).await else {
                panic!("no connection");
            };
            upgrade.await
        };
        let both = async { tokio::join!(dial, accept) };
        let (near, far) = tokio::time::timeout(Duration::from_secs(10), both)
            .await
            .unwrap();
        let (mut near, mut far) = (near.unwrap(), far.unwrap());
        near.write_all(b"hello").await.unwrap();
        let mut got = [0; 5];
        far.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"hello");
    }

    #[tokio::test]
    async fn filter_applies_to_resolved_names() {
        let is_loopback = |address: &Multiaddr| {
            address.iter().any(|part| match part {
                Protocol::Ip4(ip) => ip.is_loopback(),
                Protocol::Ip6(ip) => ip.is_loopback(),
                _ => false,
            })
        };
        let allowed = Arc::new(move |address: &Multiaddr| !is_loopback(address));
        let mut client = TcpTransport.filtered_transport(allowed).unwrap();
        for address in ["/ip4/127.0.0.1/tcp/1", "/dns4/localhost/tcp/1"] {
            let options = DialOpts {
                role: Endpoint::Dialer,
                port_use: PortUse::New,
            };
            let dial = client.dial(address.parse().unwrap(), options).unwrap();
            let error = dial.await.err().unwrap().to_string();
            assert!(error.contains("Unsupported resolved address"), "{error}");
        }
    }
}
