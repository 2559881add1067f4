//! Runs the production code of a follower of a catalog on a simulated host.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture};
use ipfs_cluster_control::{
    config::{EnvVars, follower::FollowerConfig},
    features::catalogs::follower::{CatalogFollower, FollowStatus, PinState},
};
use ipfs_cluster_protocol::id::Cid;
use ipfs_cluster_runtime::env::Env;
use tokio::time::sleep;

use super::host::Program;
use crate::world::{Micros, virtual_now};

const DIR: &str = "/follow";
/// Time for which followers keep a removed pin.
pub(crate) const KEEP_REMOVED: Duration = Duration::from_secs(15);
const VIEW_INTERVAL: Duration = Duration::from_secs(1);
const COLLECTION_INTERVAL: Duration = Duration::from_secs(20);

/// State of a follower at one time.
#[derive(Debug, Clone, Default)]
pub(crate) struct FollowerView {
    /// Time before the reads.
    pub(crate) at: Micros,
    pub(crate) status: FollowStatus,
    /// Pins as the follower lists them.
    pub(crate) states: BTreeMap<Cid, PinState>,
    /// Listed sizes of these pins.
    pub(crate) sizes: BTreeMap<Cid, u64>,
    /// Pins of the IPFS node, after that list.
    pub(crate) pins: BTreeSet<Cid>,
    /// Pins that lack a block.
    pub(crate) incomplete: BTreeSet<Cid>,
}

/// Values that a follower shares with the run.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    /// Address of the catalog, once it exists.
    pub(crate) address: Option<String>,
    /// View that the run has not checked yet.
    pub(crate) view: Option<FollowerView>,
    /// Whether views have the incomplete pins.
    pub(crate) checks_blocks: bool,
    /// Error with which the program has ended.
    pub(crate) error: Option<String>,
}

/// Program that runs a follower. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct FollowerProgram {
    pub(crate) max_size: u64,
    pub(crate) share: &'static str,
    pub(crate) exchange: Arc<Mutex<Exchange>>,
}

impl FollowerProgram {
    pub(crate) fn exchange(&self) -> MutexGuard<'_, Exchange> {
        self.exchange.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn config(&self, env: &Env, address: &str) -> Result<FollowerConfig, String> {
        let variables = [
            ("CLUSTER_EMBEDDED_ROUTING_TYPE", "none"),
            ("CLUSTER_EMBEDDED_SWARM_ADDRFILTERS", ""),
            ("CLUSTER_EMBEDDED_PINTIMEOUT", "20s"),
        ];
        let variables = EnvVars::from_iter(variables.map(|(k, v)| (k.to_owned(), v.to_owned())));
        let (size, keep) = (
            self.max_size.to_string(),
            format!("{}s", KEEP_REMOVED.as_secs()),
        );
        let flags = [
            ("address", address),
            ("max_size", &size),
            ("share", self.share),
            ("keep_removed", &keep),
        ];
        let (disk, dir) = (&*env.disk, Path::new(DIR));
        let created = disk
            .create_dir_all(dir)
            .and_then(|()| disk.sync_dir(Path::new("/")));
        created.map_err(|e| e.to_string())?;
        FollowerConfig::load(dir, disk, &variables, &flags).map_err(|e| e.to_string())
    }

    async fn view(&self, follower: &CatalogFollower) -> Option<FollowerView> {
        let mut view = FollowerView {
            at: virtual_now(),
            status: follower.status().borrow().clone(),
            ..FollowerView::default()
        };
        let listed = follower.list(|entry, state| {
            view.sizes.insert(entry.cid, entry.size);
            view.states.insert(entry.cid, state);
            Ok(())
        });
        listed.await.ok()?;
        let pins = follower.ipfs().pins().await.ok()?;
        view.pins = pins.map_ok(|(cid, _)| cid).try_collect().await.ok()?;
        let checks_blocks = self.exchange().checks_blocks;
        for cid in view.pins.iter().filter(|_| checks_blocks) {
            if let Ok(Some(_)) = follower.ipfs().missing_content(*cid).await {
                view.incomplete.insert(*cid);
            }
        }
        Some(view)
    }

    async fn run(&self, env: Env) -> Result<(), String> {
        let address = loop {
            let address = self.exchange().address.clone();
            match address {
                Some(address) => break address,
                None => sleep(VIEW_INTERVAL).await,
            }
        };
        let follower = Box::pin(CatalogFollower::open(self.config(&env, &address)?, &env)).await;
        let follower = follower.map_err(|e| e.to_string())?;
        let views = async {
            loop {
                sleep(VIEW_INTERVAL).await;
                let view = Box::pin(self.view(&follower)).await;
                self.exchange().view = view;
            }
        };
        let collections = async {
            loop {
                sleep(COLLECTION_INTERVAL).await;
                if let Ok(events) = follower.ipfs().repo_gc().await {
                    events.count().await;
                }
            }
        };
        tokio::select! {
            biased;
            error = follower.run() => Err(error.to_string()),
            never = views => never,
            never = collections => never,
        }
    }
}

impl Program for FollowerProgram {
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>> {
        let program = self.clone();
        async move {
            let result = Box::pin(program.run(env)).await;
            program.exchange().error = result.clone().err();
            result
        }
        .boxed()
    }
}
