//! Transport that resolves host names with the current name servers of the machine.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use libp2p::{
    Multiaddr, Transport,
    core::transport::{DialOpts, ListenerId, TransportError, TransportEvent},
    dns::{ResolverConfig, ResolverOpts},
    multiaddr::Protocol,
};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time after which a lookup reads the file `hosts` again, as in Go. Each lookup reads the configuration.
const HOSTS_LIFETIME: Duration = Duration::from_secs(5);

type Resolver<T> = libp2p::dns::tokio::Transport<Shared<T>>;
type ReadConfig = Box<dyn Fn() -> (ResolverConfig, ResolverOpts) + Send>;

/// The transport of libp2p keeps its first configuration, so this one replaces it. Listeners and running dials stay.
pub(super) struct Resolving<T> {
    inner: Arc<Mutex<T>>,
    read_config: ReadConfig,
    current: Resolver<T>,
    /// Start and configuration of the current resolver. The configuration can only be compared as text.
    built: (Instant, String),
}

/// Transport below all resolvers.
pub(super) struct Shared<T>(Arc<Mutex<T>>);

fn resolver<T>(
    inner: &Arc<Mutex<T>>,
    (config, options): (ResolverConfig, ResolverOpts),
) -> Resolver<T> {
    Resolver::custom(Shared(inner.clone()), config, options)
}

impl<T> Resolving<T> {
    pub(super) fn new(inner: T, read_config: ReadConfig) -> Self {
        let (inner, config) = (Arc::new(Mutex::new(inner)), read_config());
        Self {
            built: (Instant::now(), format!("{config:?}")),
            current: resolver(&inner, config),
            inner,
            read_config,
        }
    }
}

impl<T: Transport<Error: Send, Dial: Send> + Send + Unpin + 'static> Transport for Resolving<T> {
    type Output = T::Output;
    type Error = <Resolver<T> as Transport>::Error;
    type ListenerUpgrade = <Resolver<T> as Transport>::ListenerUpgrade;
    type Dial = <Resolver<T> as Transport>::Dial;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<Self::Error>> {
        self.current.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.current.remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<Self::Error>> {
        let has_name = !matches!(
            address.iter().next(),
            Some(Protocol::Ip4(_) | Protocol::Ip6(_))
        );
        if has_name {
            let config = (self.read_config)();
            let text = format!("{config:?}");
            if text != self.built.1 || self.built.0.elapsed() >= HOSTS_LIFETIME {
                (self.current, self.built) =
                    (resolver(&self.inner, config), (Instant::now(), text));
            }
        }
        self.current.dial(address, options)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, Self::Error>> {
        Pin::new(&mut self.current).poll(cx)
    }
}

impl<T: Transport + Unpin> Transport for Shared<T> {
    type Output = T::Output;
    type Error = T::Error;
    type ListenerUpgrade = T::ListenerUpgrade;
    type Dial = T::Dial;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<T::Error>> {
        self.0.lock().listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.lock().remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<T::Dial, TransportError<T::Error>> {
        self.0.lock().dial(address, options)
    }

    fn poll(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<T::ListenerUpgrade, T::Error>> {
        Pin::new(&mut *self.0.lock()).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use libp2p::core::{
        Endpoint,
        transport::{MemoryTransport, PortUse},
    };
    use tokio::net::UdpSocket;

    use super::{super::dns::server, *};

    #[tokio::test]
    async fn lookup_goes_to_the_new_server() {
        let (former, new) = (
            UdpSocket::bind("127.0.0.1:0").await.unwrap(),
            UdpSocket::bind("127.0.0.1:0").await.unwrap(),
        );
        let configured = Arc::new(Mutex::new(former.local_addr().unwrap()));
        let read = configured.clone();
        let read = move || {
            (
                ResolverConfig::from_name_servers(vec![server(&read.lock())]),
                ResolverOpts::default(),
            )
        };
        let mut transport = Resolving::new(MemoryTransport::new(), Box::new(read));
        *configured.lock() = new.local_addr().unwrap();
        let options = DialOpts {
            role: Endpoint::Dialer,
            port_use: PortUse::New,
        };
        let dial = transport
            .dial("/dns4/node.example.org/tcp/1".parse().unwrap(), options)
            .unwrap();
        let mut query = [0; 512];
        tokio::select! {
            _ = dial => panic!("the new server got no query"),
            received = new.recv(&mut query) => assert!(received.unwrap() > 0),
        }
    }
}
