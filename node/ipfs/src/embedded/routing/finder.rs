//! Connects the providers of a block for bitswap.

use std::future::ready;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use ipfs_cluster_protocol::id::{Cid, PeerId};
use ipfs_cluster_runtime::env::Env;

use super::{PROVIDERS_MAX, Provider, Routing};
use crate::embedded::{
    PublicNetwork, RoutingType,
    bitswap::ProviderFinder,
    retrieval::{HttpSources, is_http_address},
    swarm::IpfsSwarm,
};

/// Finds blocks on the public network.
#[derive(Debug)]
pub(in crate::embedded) struct Finder {
    routing: Routing,
    swarm: IpfsSwarm,
    /// `None` if the configuration disables block requests over HTTP.
    http: Option<HttpSources>,
}

impl Finder {
    /// Returns `None` if the configuration disables the public network.
    pub(in crate::embedded) fn new(
        network: &PublicNetwork,
        routing: &Routing,
        swarm: &IpfsSwarm,
        env: &Env,
    ) -> Option<Self> {
        if network.routing == RoutingType::None {
            return None;
        }
        let workers = network.http_retrieval_workers;
        let http = (workers > 0).then(|| {
            let filter = swarm.address_filter().clone();
            HttpSources::new(env.connect.clone(), workers, filter)
        });
        Some(Self {
            routing: routing.clone(),
            swarm: swarm.clone(),
            http,
        })
    }
}

#[async_trait]
impl ProviderFinder for Finder {
    fn find(&self, cid: &Cid) -> BoxStream<'static, PeerId> {
        let (swarm, http) = (self.swarm.clone(), self.http.clone());
        let this_node = self.swarm.peer().clone();
        self.routing
            .find(cid)
            .filter(move |provider| ready(provider.id != this_node))
            .flat_map_unordered(PROVIDERS_MAX, move |provider| {
                let serves_http = http.as_ref().is_some_and(|http| http.register(&provider));
                let registered = stream::iter(serves_http.then(|| provider.id.clone()));
                let connected = stream::once(connect(swarm.clone(), provider));
                registered.chain(connected.filter_map(ready)).boxed()
            })
            .boxed()
    }

    async fn fetch_over_http(&self, cid: &Cid, providers: &[PeerId]) -> Option<Bytes> {
        self.http.as_ref()?.fetch(cid, providers).await
    }
}

/// Connects to a provider, unless the provider serves only HTTP.
async fn connect(swarm: IpfsSwarm, mut provider: Provider) -> Option<PeerId> {
    let has_addresses = !provider.addresses.is_empty();
    provider
        .addresses
        .retain(|address| !is_http_address(address));
    if has_addresses && provider.addresses.is_empty() {
        return None;
    }
    match swarm.connect_provider(&provider).await {
        Ok(()) => Some(provider.id),
        Err(error) => {
            tracing::debug!(peer = %provider.id, error, "failed to connect to provider");
            None
        }
    }
}
