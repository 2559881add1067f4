//! Follower: keeps a copy of the pins in a catalog, without being a member of its cluster.
//!
//! ```text
//!  gateways, DHT ─▶ reader ─▶ store ─▶ selection ─▶ pins ─▶ fetch ─▶ IPFS node
//! ```
//!
//! **Invariants:** only a complete catalog with a newer signed record replaces the stored one. The follower
//! records a pin as its own before it pins, and unpins no other pin. It unpins only while a current record
//! confirms the catalog, and only after `keep_removed`, unless the pins exceed `max_size`.

mod fetch;
mod overlap;
mod pins;
mod reader;
mod selection;
mod status;
mod store;

use std::{fmt, sync::Arc};

use ipfs_cluster_ipfs::{
    BlockSource, SharedIpfs,
    denylist::Denylist,
    embedded::{self, Embedded, OriginGateways},
    kubo::{Kubo, KuboTimeouts},
};
use ipfs_cluster_protocol::api::pin::origin;
use ipfs_cluster_protocol::{catalog::CatalogEntry, content::catalog::Root, id::Cid};
use ipfs_cluster_runtime::{env::Env, worker::Tasks};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::status::{FailedPin, FollowStatus, PinCounts, PinState};
use self::{
    pins::Pins,
    reader::{Reader, Version},
    selection::Inventory,
    store::Store,
};
use crate::{config::follower::FollowerConfig, features::denylists::Subscriptions};

/// Error of a follower.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FollowError {
    /// The database is damaged. The follower sets it aside and continues without it.
    #[error("{0}")]
    Damaged(String),
    /// The text names the cause.
    #[error("{0}")]
    Failed(String),
}

impl FollowError {
    fn failed(cause: impl ToString) -> Self {
        Self::Failed(cause.to_string())
    }
}

/// IPFS node, for the operations that only one kind has.
enum Node {
    Embedded(Arc<Embedded>),
    /// Client without the denylist, which does not apply to the pins of the user.
    Kubo(Kubo),
}

/// Data of the tasks.
struct Shared {
    config: FollowerConfig,
    ipfs: SharedIpfs,
    node: Node,
    gateways: OriginGateways,
    store: Store,
    /// Latest complete catalog.
    version: watch::Sender<Option<Arc<Version>>>,
    /// Root that the latest request for the record has confirmed.
    confirmed: watch::Sender<Option<Cid>>,
    /// Origin of the gateway that has sent the latest record. It works, and it is a random one.
    preferred: Mutex<String>,
    status: watch::Sender<FollowStatus>,
}

impl Shared {
    /// Returns whether all pins of the node belong to the follower.
    fn owns_node(&self) -> bool {
        matches!(self.node, Node::Embedded(_))
    }

    fn report(&self, change: impl FnOnce(&mut FollowStatus)) {
        self.status.send_if_modified(|status| {
            let before = status.clone();
            change(status);
            *status != before
        });
    }

    async fn set_aside(&self, cause: String) -> Result<(), FollowError> {
        self.version.send_replace(None);
        self.store.set_aside(cause).await
    }

    fn version(&self) -> Option<Arc<Version>> {
        self.version.borrow().clone()
    }

    /// Returns the gateways as origins, the preferred one first. Only that of the address is exempt from
    /// the filters.
    fn gateway_origins(&self, root: Option<&Root>) -> Vec<String> {
        let origin = |url: &String| origin(url).ok();
        let own = self.config.address.gateway.as_ref().and_then(origin);
        let listed = root.iter().flat_map(|root| &root.gateways);
        let listed = listed.filter(|url| url.contains("://")).filter_map(origin);
        let listed = listed.filter(|origin| Some(origin) != own.as_ref());
        let listed = Vec::from_iter(listed.map(|origin| OriginGateways::untrusted(&origin)));
        let (mut origins, preferred) = (
            Vec::from_iter(own.into_iter().chain(listed)),
            self.preferred.lock(),
        );
        origins.sort_by_key(|origin| *origin != *preferred);
        origins
    }
}

/// Follower of one catalog. The name differs from that of the followers in Raft.
pub struct CatalogFollower {
    shared: Arc<Shared>,
    tasks: Tasks,
}

impl fmt::Debug for CatalogFollower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CatalogFollower").finish_non_exhaustive()
    }
}

impl CatalogFollower {
    /// Opens the directory and the IPFS node, without changing a pin. The caller has locked the directory.
    ///
    /// # Errors
    /// Fails if the directory follows another catalog.
    pub async fn open(config: FollowerConfig, env: &Env) -> Result<Self, FollowError> {
        let store = Store::open(&config.dir, env).await?;
        store.check_key(&config.address.key).await?;
        let (denylist, mut tasks) = (Denylist::default(), Tasks::new());
        let lists = Subscriptions::open(&config.denylists, &config.dir, env, denylist.clone());
        tasks.spawn("denylists", lists.await.map_err(FollowError::Failed)?.1);
        let (ipfs, node) = open_node(&config, denylist, env).await?;
        let ranges = config.embedded.address_filters.clone();
        let shared = Arc::new(Shared {
            gateways: OriginGateways::new(env.connect.clone()).excluding(ranges),
            status: watch::Sender::new(FollowStatus::new(&config)),
            version: watch::Sender::default(),
            confirmed: watch::Sender::default(),
            preferred: Mutex::default(),
            config,
            ipfs,
            node,
            store,
        });
        Ok(Self { shared, tasks })
    }

    /// Returns the IPFS node.
    #[must_use]
    pub fn ipfs(&self) -> &SharedIpfs {
        &self.shared.ipfs
    }

    /// Returns the blocks on the disk of the IPFS node.
    #[must_use]
    pub fn local_blocks(&self) -> Arc<dyn BlockSource> {
        match &self.shared.node {
            Node::Embedded(node) => node.local_blocks(),
            Node::Kubo(node) => node.local_blocks(),
        }
    }

    /// Returns the status and its later changes.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<FollowStatus> {
        self.shared.status.subscribe()
    }

    /// Follows the catalog. Returns only an error that a further attempt cannot cure. Cancel-safe.
    pub async fn run(&self) -> FollowError {
        let (shared, interval) = (&self.shared, self.shared.config.embedded.check_interval);
        if let Node::Embedded(node) = &shared.node
            && !interval.is_zero()
        {
            node.start_periodic_checks(interval);
        }
        loop {
            let error = tokio::select! {
                biased;
                error = Box::pin(Reader::run(shared)) => error,
                error = Box::pin(Pins::run(shared)) => error,
            };
            let FollowError::Damaged(cause) = error else {
                return error;
            };
            if let Err(error) = shared.set_aside(cause).await {
                return error;
            }
        }
    }

    /// Reads the stored catalog, for a follower that does not run.
    pub async fn load(&self) -> Result<(), FollowError> {
        let shared = &self.shared;
        // An export must also work with a damaged database, because the node still has the pins.
        let load = async || {
            Reader::open(shared).await?;
            if shared.owns_node() {
                Inventory::open(shared).await?;
            }
            Ok(())
        };
        match load().await {
            Err(FollowError::Damaged(cause)) => shared.set_aside(cause).await?,
            result => return result,
        }
        load().await
    }

    /// Calls `each` for the pins of the catalog, and then for those that have left it and are still kept.
    pub async fn list(
        &self,
        mut each: impl FnMut(CatalogEntry, PinState) -> Result<(), String>,
    ) -> Result<(), FollowError> {
        let (inventory, _) = Inventory::read(&self.shared).await?;
        let each = |entry, state| each(entry, state).map_err(FollowError::Failed);
        inventory.list(&self.shared, each).await
    }

    /// Stops the embedded node and closes the files.
    pub async fn shutdown(self) {
        drop(self.tasks);
        if let Node::Embedded(node) = &self.shared.node {
            node.shutdown().await;
        }
        self.shared.store.close().await;
    }
}

async fn open_node(
    config: &FollowerConfig,
    denylist: Denylist,
    env: &Env,
) -> Result<(SharedIpfs, Node), FollowError> {
    let settings = &config.embedded;
    if let Some(addr) = &config.kubo {
        let timeouts = KuboTimeouts {
            pin: settings.pin_timeout,
            ..KuboTimeouts::default()
        };
        let kubo = Kubo::new(addr.clone(), env, timeouts);
        return Ok((
            Arc::new(kubo.clone().with_denylist(denylist)),
            Node::Kubo(kubo),
        ));
    }
    let (mut node, swarm) = (settings.node_config(), settings.swarm_settings());
    node.storage_max = config.max_size;
    let node = embedded::start_with(node, &swarm, None, denylist, env).await;
    let node = node.map_err(FollowError::failed)?;
    Ok((node.clone(), Node::Embedded(node)))
}
