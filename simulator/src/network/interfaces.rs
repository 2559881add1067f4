//! Connects peers and clients to the simulated network.
//!
//! [`SimTransportFactory`] provides the transport of libp2p. pnet, noise, yamux and all protocols
//! run above it unchanged. [`SimSockets`] implements [`Listen`] and [`Connect`] for the `Env` of a
//! peer. [`ClientConnector`] connects the client library, which uses HTTP over byte streams and
//! over libp2p.

use std::{
    future::poll_fn,
    io,
    net::Ipv4Addr,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Ready},
};
use ipfs_cluster_ctl::client::{ByteStream as ClientByteStream, Connector, Libp2pDialer, Target};
use ipfs_cluster_runtime::env::{
    Addr, ByteStream, Connect, FuturesByteStream, Listen, Listener, TransportFactory,
};
use libp2p::{
    Multiaddr, Transport,
    core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent},
    multiaddr::Protocol,
};
use tokio::sync::OnceCell;
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use super::{
    ListenAddress, Port, address_of, host_of,
    pipe::{self, Acceptor, Pipe},
};
use crate::world::{HostId, World};

/// Creates the libp2p transports of one host.
#[derive(Debug, Clone)]
pub struct SimTransportFactory {
    /// Network of all hosts.
    pub world: World,
    /// Host of the transports.
    pub host: HostId,
}

impl TransportFactory for SimTransportFactory {
    fn raw_transport(&self) -> io::Result<Boxed<FuturesByteStream>> {
        let transport = PipeTransport {
            factory: self.clone(),
            listening: Vec::new(),
        };
        Ok(transport
            .map(|pipe, _| Box::new(pipe.compat()) as FuturesByteStream)
            .boxed())
    }
}

struct Listening {
    id: ListenerId,
    acceptor: Acceptor,
    announced: bool,
}

struct PipeTransport {
    factory: SimTransportFactory,
    listening: Vec<Listening>,
}

/// Resolves an IPv4 address, `localhost`, or a name such as `host7`, as seen by the host `me`.
fn resolve(me: HostId, name: &str) -> Option<HostId> {
    if let Ok(address) = name.parse::<Ipv4Addr>() {
        return host_of(me, address);
    }
    if name == "localhost" {
        return Some(me);
    }
    name.strip_prefix("host")?.parse().ok()
}

/// Parses `/ip4/…/tcp/…` and `/dns/hostN/tcp/…`.
fn place(me: HostId, address: &Multiaddr) -> Option<ListenAddress> {
    let mut parts = address.iter();
    let host = match parts.next()? {
        Protocol::Ip4(ip) => host_of(me, ip)?,
        Protocol::Dns(name) | Protocol::Dns4(name) => resolve(me, &name)?,
        _ => return None,
    };
    let Protocol::Tcp(port) = parts.next()? else {
        return None;
    };
    Some(ListenAddress {
        host,
        port: Port::Tcp(port),
    })
}

fn multiaddr(ip: Ipv4Addr, port: u16) -> Multiaddr {
    Multiaddr::empty()
        .with(Protocol::Ip4(ip))
        .with(Protocol::Tcp(port))
}

impl Listening {
    fn address(&self) -> Multiaddr {
        let port = match self.acceptor.place.port {
            Port::Tcp(port) => port,
            Port::Unix(_) => 0,
        };
        multiaddr(address_of(self.acceptor.place.host), port)
    }
}

impl Transport for PipeTransport {
    type Output = Pipe;
    type Error = io::Error;
    type ListenerUpgrade = Ready<io::Result<Pipe>>;
    type Dial = BoxFuture<'static, io::Result<Pipe>>;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        let Some(place) = place(self.factory.host, &address) else {
            return Err(TransportError::MultiaddrNotSupported(address));
        };
        let acceptor = Acceptor::bind(&self.factory.world, self.factory.host, place.port)
            .map_err(TransportError::Other)?;
        self.listening.push(Listening {
            id,
            acceptor,
            announced: false,
        });
        Ok(())
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        let before = self.listening.len();
        self.listening.retain(|l| l.id != id);
        self.listening.len() != before
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        _: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        let Some(to) = place(self.factory.host, &address) else {
            return Err(TransportError::MultiaddrNotSupported(address));
        };
        Ok(pipe::open(self.factory.world.clone(), self.factory.host, to).boxed())
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        for listening in &mut self.listening {
            if !listening.announced {
                listening.announced = true;
                return Poll::Ready(TransportEvent::NewAddress {
                    listener_id: listening.id,
                    listen_addr: listening.address(),
                });
            }
            if let Poll::Ready(accepted) = listening.acceptor.poll_accept(cx) {
                return Poll::Ready(match accepted {
                    Ok((pipe, host, port)) => TransportEvent::Incoming {
                        listener_id: listening.id,
                        upgrade: futures::future::ready(Ok(pipe)),
                        local_addr: listening.address(),
                        send_back_addr: multiaddr(address_of(host), port),
                    },
                    Err(error) => TransportEvent::ListenerError {
                        listener_id: listening.id,
                        error,
                    },
                });
            }
        }
        Poll::Pending
    }
}

/// Time after which Linux ends an attempt to connect (six retransmissions).
const CONNECT_DEADLINE: Duration = Duration::from_secs(127);

/// Sockets of a host.
#[derive(Debug, Clone)]
pub struct SimSockets {
    /// Network of all hosts.
    pub world: World,
    /// Host of the sockets.
    pub host: HostId,
}

impl SimSockets {
    fn place(&self, addr: Addr) -> io::Result<ListenAddress> {
        Ok(match addr {
            Addr::Unix(path) => ListenAddress {
                host: self.host,
                port: Port::Unix(path),
            },
            Addr::Tcp(name, port) | Addr::Tls(name, port) => ListenAddress {
                host: resolve(self.host, &name).ok_or_else(|| {
                    io::Error::new(io::ErrorKind::NotFound, format!("unknown host {name}"))
                })?,
                port: Port::Tcp(port),
            },
        })
    }
}

impl Connect for SimSockets {
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        let place = self.place(addr);
        let (world, host) = (self.world.clone(), self.host);
        async move {
            let opening = pipe::open(world, host, place?);
            let pipe = tokio::time::timeout(CONNECT_DEADLINE, opening)
                .await
                .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
            Ok(Box::new(pipe) as ByteStream)
        }
        .boxed()
    }
}

impl Listen for SimSockets {
    fn listen(&self, addr: Addr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let bound = self
            .place(addr)
            .and_then(|place| Acceptor::bind(&self.world, self.host, place.port));
        async move { Ok(Box::new(SimListener(bound?)) as Box<dyn Listener>) }.boxed()
    }
}

struct SimListener(Acceptor);

impl Listener for SimListener {
    fn local_addr(&self) -> Addr {
        match &self.0.place.port {
            Port::Tcp(port) => Addr::Tcp(address_of(self.0.place.host).to_string(), *port),
            Port::Unix(path) => Addr::Unix(path.clone()),
        }
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(ByteStream, Addr)>> {
        async move {
            let (pipe, host, port) = poll_fn(|cx| self.0.poll_accept(cx)).await?;
            let from = match self.0.place.port {
                Port::Tcp(_) => Addr::Tcp(address_of(host).to_string(), port),
                Port::Unix(_) => Addr::Unix(PathBuf::new()),
            };
            Ok((Box::new(pipe) as ByteStream, from))
        }
        .boxed()
    }
}

/// Connector of the client library for one host.
#[derive(Debug, Clone)]
pub struct ClientConnector {
    sockets: SimSockets,
    pipes: SimTransportFactory,
    secret: [u8; 32],
    /// Created for the first libp2p target, on the runtime of the host.
    dialer: Arc<OnceCell<Libp2pDialer>>,
}

impl ClientConnector {
    /// Creates a connector for a host. `secret` is the secret of the cluster.
    #[must_use]
    pub fn new(world: World, host: HostId, secret: [u8; 32]) -> Self {
        Self {
            sockets: SimSockets {
                world: world.clone(),
                host,
            },
            pipes: SimTransportFactory { world, host },
            secret,
            dialer: Arc::default(),
        }
    }

    async fn open(self, target: Target) -> io::Result<ClientByteStream> {
        let address = match target {
            Target::Tcp { host, port, .. } => Addr::Tcp(host, port),
            Target::Unix(path) => Addr::Unix(path),
            Target::DnsAddr(name) => {
                let text = format!("unsupported address {name}: the simulator has no DNS records");
                return Err(io::Error::new(io::ErrorKind::Unsupported, text));
            }
            Target::Libp2p { address, peer } => {
                let dialer = self.dialer.get_or_try_init(|| async {
                    Libp2pDialer::with_transport(self.pipes.raw_transport()?, Some(self.secret))
                });
                return dialer.await?.open(address, &peer).await;
            }
        };
        let stream = self.sockets.connect(address).await?;
        Ok(Box::new(stream))
    }
}

impl Connector for ClientConnector {
    fn connect(&self, target: &Target) -> BoxFuture<'static, io::Result<ClientByteStream>> {
        self.clone().open(target.clone()).boxed()
    }
}
