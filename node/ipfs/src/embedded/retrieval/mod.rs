//! Fetches blocks from trustless HTTP gateways.
//!
//! Some providers serve blocks over HTTPS only. A search registers the servers of such providers,
//! and bitswap sessions request blocks from the servers by the provider's peer ID.
//!
//! [`origins`] has the gateways that clients have named. [`gateway`] sends the requests of both.

mod address;
mod connect;
mod gateway;
pub(super) mod origins;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use indexmap::IndexMap;
use ipfs_cluster_protocol::id::{Cid, PeerId};
use ipfs_cluster_runtime::{
    env::Connect,
    http::{tls::TlsConnect, url::HttpUrl},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

pub use self::{
    address::{is_http_address, server_url},
    origins::{GatewaySource, OriginGateways},
};
use self::{
    connect::FilteredConnect,
    gateway::{Gateway, Role, Workers},
};
use super::{bitswap::SessionKind, routing::Provider, swarm::AddressFilter};

/// Maximum number of registered providers. A new provider replaces the oldest one.
const PROVIDERS_MAX: usize = 1024;
/// Maximum number of servers of a provider.
const SERVERS_PER_PROVIDER_MAX: usize = 2;
/// Time after which the next server receives the request for a block, too.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(2);

/// HTTP servers of known providers. All sessions share them. Cheap to clone.
#[derive(Clone)]
pub(super) struct HttpSources(Arc<Sources>);

struct Sources {
    http: Arc<dyn Connect>,
    /// `None` if this machine has no certificate authorities.
    https: Option<Arc<dyn Connect>>,
    workers: Arc<Workers>,
    /// Servers of each provider, the oldest provider first.
    providers: Mutex<IndexMap<PeerId, Vec<Arc<Gateway>>>>,
}

impl fmt::Debug for HttpSources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpSources").finish_non_exhaustive()
    }
}

impl HttpSources {
    /// Sends at most `workers` requests at a time, apart from slow downloads.
    pub(super) fn new(connect: Arc<dyn Connect>, workers: usize, filter: AddressFilter) -> Self {
        let filtered = |is_https| {
            Arc::new(FilteredConnect {
                connect: connect.clone(),
                filter: filter.clone(),
                is_https,
            })
        };
        let https = TlsConnect::with_system_roots(filtered(true));
        let https = https.inspect_err(|error| {
            tracing::warn!(error, "failed to enable block requests over HTTPS");
        });
        Self(Arc::new(Sources {
            http: filtered(false),
            https: https.ok().map(|https| Arc::new(https) as Arc<dyn Connect>),
            workers: Workers::new(workers).into(),
            providers: Mutex::default(),
        }))
    }

    /// Adds the HTTP servers of a provider. Returns whether the provider has any.
    pub(super) fn register(&self, provider: &Provider) -> bool {
        let urls = provider.addresses.iter().filter_map(|a| server_url(a));
        let mut providers = self.0.providers.lock();
        let mut servers: Vec<Arc<Gateway>> = Vec::new();
        for url in urls {
            if servers.len() < SERVERS_PER_PROVIDER_MAX
                && servers.iter().all(|server| server.url != url)
            {
                let known = providers.values().flatten().find(|known| known.url == url);
                servers.extend(known.cloned().or_else(|| self.0.server(url)));
            }
        }
        if servers.is_empty() {
            return false;
        }
        providers.shift_remove(&provider.id);
        if providers.len() >= PROVIDERS_MAX {
            providers.shift_remove_index(0);
        }
        providers.insert(provider.id.clone(), servers);
        true
    }

    /// Returns whether a provider has registered servers.
    pub(super) fn knows(&self, provider: &PeerId) -> bool {
        self.0.providers.lock().contains_key(provider)
    }

    /// Returns whether a provider is worth a request without a record.
    pub(super) fn is_promising(&self, provider: &PeerId) -> bool {
        let servers = self.0.servers(std::slice::from_ref(provider));
        servers.iter().any(|(_, server)| server.is_promising())
    }

    /// Returns whether one of these providers [is working](Gateway::is_working).
    pub(super) fn is_working(&self, providers: &[PeerId], time: Duration) -> bool {
        self.0
            .servers(providers)
            .iter()
            .any(|(_, server)| server.is_working(time))
    }

    /// Returns a verified block from the HTTP servers of these providers, and its sender. Returns `None`
    /// if none of them has the block. Dropping the future cancels the requests.
    pub(super) async fn fetch(
        &self,
        cid: &Cid,
        kind: SessionKind,
        providers: &[PeerId],
    ) -> Option<(PeerId, Bytes)> {
        let (failed, mut requests) = (&Notify::new(), FuturesUnordered::new());
        for (provider, server) in self.0.servers(providers) {
            requests.push(async move {
                let _turn = match kind {
                    SessionKind::Root => server.turn_ahead().await,
                    _ => None,
                };
                Some((
                    provider,
                    server.fetch(cid, |_| failed.notify_waiters()).await?,
                ))
            });
            // The notification counts from the creation of its future.
            let failure = failed.notified();
            tokio::select! {
                biased;
                Some(response) = requests.next() => if response.is_some() {
                    return response;
                },
                () = failure => {}
                () = sleep(NEXT_SERVER_DELAY) => {}
            }
        }
        while let Some(response) = requests.next().await {
            if response.is_some() {
                return response;
            }
        }
        None
    }
}

impl Sources {
    fn server(&self, url: HttpUrl) -> Option<Arc<Gateway>> {
        let connect = match url.is_https() {
            true => self.https.clone()?,
            false => self.http.clone(),
        };
        Some(Arc::new(Gateway::new(
            url,
            Role::Provider(self.workers.clone()),
            Ok(connect),
        )))
    }

    /// Returns the servers of these providers, the promising ones with the fewest requests first.
    fn servers(&self, providers: &[PeerId]) -> Vec<(PeerId, Arc<Gateway>)> {
        let known = self.providers.lock();
        let mut servers: Vec<(PeerId, Arc<Gateway>)> = Vec::new();
        for id in providers {
            for server in known.get(id).into_iter().flatten() {
                let is_new = !servers.iter().any(|(_, other)| Arc::ptr_eq(other, server));
                if is_new {
                    servers.push((id.clone(), server.clone()));
                }
            }
        }
        servers.sort_by_cached_key(|(_, server)| {
            Reverse((server.is_promising(), server.free_requests()))
        });
        servers
    }
}
