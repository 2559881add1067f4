//! Finds nodes that have a block, and records of names, through the DHT and HTTP routers.
//!
//! Both answer at the same time, as in Kubo. [`Finder`] connects the found nodes for bitswap.

mod candidates;
mod finder;
mod results;
mod router;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc};

use futures::future::join_all;
use ipfs_cluster_protocol::id::{Cid, PeerId};
use ipfs_cluster_runtime::{env::Env, http::url::without_login};

use self::router::Router;
use super::{PublicNetwork, swarm::IpfsSwarm};

pub(super) use self::{finder::Finder, router::check_router};

/// Node that has a block.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
                tracing::warn!(url = without_login(url), error, "failed to use HTTP router");
            });
            router.ok()
        });
        Self {
            swarm,
            uses_dht: network.routing.uses_dht(),
            routers: routers.collect(),
        }
    }

    /// Reports each record of a provider with the number of its source. Ends in bounded time.
    ///
    /// # Errors
    /// Returns the causes if some sources have failed.
    async fn find(
        &self,
        cid: &Cid,
        found: &(dyn Fn(usize, Provider) + Sync),
    ) -> Result<(), String> {
        let dht = async {
            let found = |provider| found(0, provider);
            match self.uses_dht {
                true => self.swarm.find_providers(cid, &found).await.err(),
                false => None,
            }
        };
        let routers = self.routers.iter().zip(1..);
        let routers =
            routers.map(|(router, n)| router.find(cid, move |provider| found(n, provider)));
        let (dht, routers) = tokio::join!(biased; dht, join_all(routers));
        let errors = dht.map(|error| error.to_string()).into_iter();
        let errors: Vec<_> = errors
            .chain(routers.into_iter().filter_map(Result::err))
            .collect();
        match errors.is_empty() {
            true => Ok(()),
            false => Err(errors.join(", ")),
        }
    }

    /// Returns the records of an IPNS name that the routers have.
    pub(super) async fn name_records(&self, name: &PeerId) -> Vec<Vec<u8>> {
        let routers = self.routers.iter().map(|router| router.name_record(name));
        join_all(routers).await.into_iter().flatten().collect()
    }
}
