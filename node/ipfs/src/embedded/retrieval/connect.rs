//! Connections to the HTTP servers of unknown providers.
//!
//! **Invariant:** a proxy does not weaken `Swarm.AddrFilters`. With a filter, this node resolves the
//! name and requests a tunnel to a checked IP address, because the proxy could find another one.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use futures::{FutureExt, future::BoxFuture};
use ipfs_cluster_runtime::{
    env::{Addr, ByteStream, Connect},
    http::{
        dial::{alternate_families, first_connection},
        proxy::Proxy,
    },
};

use crate::embedded::swarm::AddressFilter;

/// Maximum number of addresses of a host that are tried.
const ADDRESSES_PER_HOST_MAX: usize = 3;

/// Rejects filtered addresses. The check follows the DNS query, because a public name can have a
/// private address.
#[derive(Clone)]
pub(super) struct FilteredConnect {
    pub(super) connect: Arc<dyn Connect>,
    pub(super) filter: AddressFilter,
    /// Whether the connections are for HTTPS. Plain HTTP has only private addresses, and no proxy.
    pub(super) is_https: bool,
}

impl FilteredConnect {
    async fn open(self, addr: Addr) -> io::Result<ByteStream> {
        let Addr::Tcp(host, port) = &addr else {
            return Err(io::Error::other(
                "HTTP servers of providers have TCP addresses",
            ));
        };
        let proxy = Proxy::for_https(&self.connect, &addr).filter(|_| self.is_https);
        // Only a filter without any range allows loopback.
        let allows_all = self.filter.allows_ip(Ipv4Addr::LOCALHOST.into());
        if allows_all && let Some(proxy) = &proxy {
            return proxy.tunnel(&addr).await;
        }
        let found = self.connect.resolve(host.clone()).await?;
        let allowed = found.into_iter().filter(|ip| self.filter.allows_ip(*ip));
        let mut addresses = alternate_families(allowed.map(|ip| (ip, *port).into()).collect());
        if addresses.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "all addresses of the host are in Swarm.AddrFilters",
            ));
        }
        addresses.truncate(ADDRESSES_PER_HOST_MAX);
        let (proxy, connect) = (&proxy, &self.connect);
        let attempt = |address: SocketAddr| async move {
            let addr = Addr::Tcp(address.ip().to_string(), address.port());
            match proxy {
                Some(proxy) => proxy.tunnel(&addr).await,
                None => connect.connect(addr).await,
            }
        };
        first_connection(addresses, attempt).await
    }
}

// `proxies` keeps its default, so that `TlsConnect` cannot open a tunnel around the filter.
impl Connect for FilteredConnect {
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        self.clone().open(addr).boxed()
    }
}
