//! Finds nodes that have a block, and records of names, through the DHT and HTTP routers.
//!
//! Both answer at the same time, as in Kubo. [`Finder`] connects the found nodes for bitswap.

mod finder;
mod router;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt, future::ready, sync::Arc, time::Duration};

use futures::{
    StreamExt,
    future::join_all,
    stream::{self, BoxStream},
};
use ipfs_cluster_protocol::id::{Cid, PeerId};
use ipfs_cluster_runtime::env::Env;
use tokio::time::sleep;

use self::router::Router;
use super::{PublicNetwork, swarm::IpfsSwarm};

pub(super) use self::{finder::Finder, router::check_router};

/// Maximum number of providers of a search.
const PROVIDERS_MAX: usize = 10;
/// Maximum number of providers from one HTTP router if the DHT is in use. Useless results of a
/// router thus leave some for the DHT.
const PROVIDERS_PER_ROUTER_MAX: usize = 5;
/// Time limit of a search. Most lookups in the public DHT take 10 to 20 s.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Node that has a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Provider {
    pub(crate) id: PeerId,
    /// Multiaddrs without `/p2p/`. May be empty.
    pub(crate) addresses: Vec<String>,
}

/// Content routing of the embedded node. Cheap to clone.
#[derive(Clone)]
pub(super) struct Routing {
    swarm: IpfsSwarm,
    uses_dht: bool,
    routers: Arc<[Router]>,
}

impl fmt::Debug for Routing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routing").finish_non_exhaustive()
    }
}

impl Routing {
    pub(super) fn new(network: &PublicNetwork, swarm: IpfsSwarm, env: &Env) -> Self {
        let urls = match network.routing.uses_routers() {
            true => network.delegated_routers.as_slice(),
            false => &[],
        };
        let routers = urls.iter().filter_map(|url| {
            let router = Router::new(url, &env.connect);
            let router = router.inspect_err(|error| {
                tracing::warn!(url, error, "failed to use HTTP router");
            });
            router.ok()
        });
        Self {
            swarm,
            uses_dht: network.routing.uses_dht(),
            routers: routers.collect(),
        }
    }

    /// Returns at most 10 providers of a block, each once. The stream ends in bounded time.
    /// Dropping the stream stops all queries.
    pub(super) fn find(&self, cid: &Cid) -> BoxStream<'static, Provider> {
        let routers = self.routers.iter().map(|router| router.find(cid));
        let dht = self.uses_dht.then(|| self.swarm.find_providers(cid));
        merge(routers.collect(), dht)
    }

    /// Returns the records of an IPNS name that the routers have.
    pub(super) async fn name_records(&self, name: &PeerId) -> Vec<Vec<u8>> {
        let routers = self.routers.iter().map(|router| router.name_record(name));
        join_all(routers).await.into_iter().flatten().collect()
    }
}

/// Merges the results of one search.
fn merge(
    routers: Vec<BoxStream<'static, Provider>>,
    dht: Option<BoxStream<'static, Provider>>,
) -> BoxStream<'static, Provider> {
    let per_router = match dht {
        Some(_) => PROVIDERS_PER_ROUTER_MAX,
        None => PROVIDERS_MAX,
    };
    let routers = routers
        .into_iter()
        .map(|found| found.take(per_router).boxed());
    let mut seen = BTreeSet::new();
    stream::select_all(routers.chain(dht))
        .filter(move |provider| ready(seen.insert(provider.id.clone())))
        .take(PROVIDERS_MAX)
        .take_until(sleep(SEARCH_TIMEOUT))
        .boxed()
}
