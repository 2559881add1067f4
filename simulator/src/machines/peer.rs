//! Runs the production code of a peer on a simulated host, with a simulated `Env`.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures::{FutureExt as _, future::BoxFuture};
use ipfs_cluster_consensus::{Consensus, RaftStatus};
use ipfs_cluster_control::{
    cluster::Cluster,
    config::{
        self, EnvVars, Identity, Secret,
        init::{InitOptions, IpfsKind, ListenAddresses},
    },
};
use ipfs_cluster_node::peer::{self, ExitReason, StartOptions};
use ipfs_cluster_protocol::id::PeerId;
use ipfs_cluster_runtime::env::{Disk, Env};
use tokio::sync::oneshot;

use super::host::Program;
use crate::{machines::kubo::RPC_PORT, network::address_of, scenario::PeerConfig, world::HostId};

/// Configuration directory on each host.
const CONFIG_DIR: &str = "/cluster";
/// Port of the cluster swarm.
pub const SWARM_PORT: u16 = 9096;
/// Port of the REST API.
pub const REST_PORT: u16 = 9094;
/// Port of the IPFS proxy.
pub(crate) const PROXY_PORT: u16 = 9095;
/// Port of the gateway, in a scenario with followers.
pub(crate) const GATEWAY_PORT: u16 = 8080;
/// Port of the Pinning Service API.
pub(crate) const PINNING_PORT: u16 = 9097;

/// Secret of all simulated clusters.
const SECRET: [u8; 32] = [7; 32];

/// Identities and settings of the peers in a cluster.
#[derive(Debug)]
pub struct ClusterSetup {
    identities: BTreeMap<HostId, Identity>,
    /// Peers that form the cluster. New peers join through them.
    initial_peers: Vec<HostId>,
    /// Peers that the operators have added, and not removed.
    members: Mutex<Vec<HostId>>,
    /// Zones by peer. Each peer has its zone as the tag `group`.
    zones: BTreeMap<HostId, String>,
    /// Hosts of the Kubo nodes by peer.
    kubos: BTreeMap<HostId, HostId>,
    /// Addresses of another cluster that the peers know.
    other_cluster_addresses: Vec<String>,
    peer_config: PeerConfig,
    /// Default replication factors, if they differ from those of a new configuration.
    replication: Option<(i32, i32)>,
    /// Whether the REST API requires a login. Only such an API creates and checks tokens.
    has_login: bool,
}

impl ClusterSetup {
    /// Generates the identities of the peers on these hosts. The `first` peers form the cluster.
    #[must_use]
    pub fn generate(
        hosts: impl IntoIterator<Item = HostId>,
        first: usize,
        peer_config: PeerConfig,
    ) -> Self {
        let identity = |host| (host, Identity::generate());
        let identities: BTreeMap<_, _> = hosts.into_iter().map(identity).collect();
        Self {
            initial_peers: identities.keys().take(first).copied().collect(),
            identities,
            members: Mutex::default(),
            zones: BTreeMap::new(),
            kubos: BTreeMap::new(),
            other_cluster_addresses: Vec::new(),
            peer_config,
            replication: None,
            has_login: false,
        }
    }

    /// Sets the peers that the operators name to a starting peer once they have removed its initial peers.
    pub(crate) fn set_members(&self, members: Vec<HostId>) {
        *self.members.lock().unwrap_or_else(PoisonError::into_inner) = members;
    }

    /// Returns the peers through which a peer without state joins.
    fn contacts_of(&self, peer: HostId) -> Vec<HostId> {
        let members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        let mut others = self
            .initial_peers
            .iter()
            .filter(|host| **host != peer)
            .peekable();
        match members.is_empty()
            || others.peek().is_none()
            || others.any(|host| members.contains(host))
        {
            true => self.initial_peers.clone(),
            false => members.clone(),
        }
    }

    /// Sets the default replication factors.
    pub(crate) fn with_replication(self, replication: Option<(i32, i32)>) -> Self {
        Self {
            replication,
            ..self
        }
    }

    /// Sets whether the REST API requires a login.
    pub(crate) fn with_login(self, has_login: bool) -> Self {
        Self { has_login, ..self }
    }

    /// Returns the user and the password of the REST API, if the API requires a login.
    pub(crate) fn login(&self) -> Option<(String, String)> {
        let login = || ("operator".to_owned(), "simulated".to_owned());
        self.has_login.then(login)
    }

    /// Sets the zones and the Kubo nodes of the peers.
    #[must_use]
    pub fn with_zones_and_kubos(
        self,
        zones: BTreeMap<HostId, String>,
        kubos: BTreeMap<HostId, HostId>,
    ) -> Self {
        Self {
            zones,
            kubos,
            ..self
        }
    }

    /// Lets the peers know the addresses of another cluster.
    #[must_use]
    pub fn with_addresses_of(self, others: &Self) -> Self {
        let addresses = others
            .initial_peers
            .iter()
            .filter_map(|host| others.address(*host));
        Self {
            other_cluster_addresses: addresses.collect(),
            ..self
        }
    }

    /// Returns the secret, which the clients of the swarm need.
    #[must_use]
    pub fn secret(&self) -> [u8; 32] {
        SECRET
    }

    /// Returns the peers that form the cluster.
    #[must_use]
    pub fn initial_peers(&self) -> &[HostId] {
        &self.initial_peers
    }

    /// Returns the ID of a peer.
    #[must_use]
    pub fn id(&self, host: HostId) -> Option<PeerId> {
        Some(self.identities.get(&host)?.peer_id.clone())
    }

    /// Returns the hosts by peer ID.
    #[must_use]
    pub fn hosts_by_peer(&self) -> BTreeMap<PeerId, HostId> {
        let by_peer = |(host, identity): (&HostId, &Identity)| (identity.peer_id.clone(), *host);
        self.identities.iter().map(by_peer).collect()
    }

    /// Returns the zones by peer ID.
    #[must_use]
    pub fn zones_by_peer(&self) -> BTreeMap<PeerId, String> {
        let zone = |(host, zone): (&HostId, &String)| Some((self.id(*host)?, zone.clone()));
        self.zones.iter().filter_map(zone).collect()
    }

    /// Returns the swarm address of a peer.
    fn address(&self, host: HostId) -> Option<String> {
        let id = self.id(host)?;
        Some(format!(
            "/ip4/{}/tcp/{SWARM_PORT}/p2p/{id}",
            address_of(host)
        ))
    }
}

/// Handles of a running peer.
#[derive(Debug, Clone)]
pub struct PeerHandles {
    /// Consensus, with log and state.
    pub consensus: Consensus,
    /// Operations behind the APIs.
    pub cluster: Cluster,
}

/// Handles of a peer while it runs. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct RunningPeer(Arc<Mutex<Process>>);

#[derive(Debug, Default)]
struct Process {
    handles: Option<PeerHandles>,
    /// Requests a clean stop. The value replaces `leave_on_shutdown`.
    shutdown: Option<oneshot::Sender<bool>>,
    /// Whether a process run has ended because the peer was no longer a member.
    is_retired: bool,
}

impl RunningPeer {
    fn lock(&self) -> MutexGuard<'_, Process> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the handles of the current process run, once the peer is a member.
    #[must_use]
    pub fn handles(&self) -> Option<PeerHandles> {
        self.lock().handles.clone()
    }

    /// Stops the peer like `SIGTERM`. Returns `false` if the peer has not started or already stops.
    pub(crate) fn shut_down(&self, leaves: bool) -> bool {
        let shutdown = self.lock().shutdown.take();
        shutdown.is_some_and(|shutdown| shutdown.send(leaves).is_ok())
    }

    /// Returns whether the peer has stopped as a former member. The daemon then moves its state aside.
    pub(crate) fn is_retired(&self) -> bool {
        self.lock().is_retired
    }

    /// Returns the consensus of the current process run, once the peer is a member.
    #[must_use]
    pub fn consensus(&self) -> Option<Consensus> {
        Some(self.handles()?.consensus)
    }

    /// Reads the Raft status of the current process run, once the peer is a member.
    pub fn status<T>(&self, read: impl FnOnce(&RaftStatus) -> T) -> Option<T> {
        let process = self.lock();
        let status = process.handles.as_ref()?.consensus.status();
        Some(read(&status.borrow()))
    }

    fn put(&self, handles: Option<PeerHandles>) {
        let old = std::mem::replace(&mut self.lock().handles, handles);
        // Dropped after the lock, because the drop may use the disk or the network.
        drop(old);
    }
}

/// Program that runs a peer.
#[derive(Debug, Clone)]
pub struct PeerProgram {
    host: HostId,
    cluster: Arc<ClusterSetup>,
    running: RunningPeer,
    /// Number of the current process run, starting at 1.
    run_number: u32,
}

impl PeerProgram {
    /// Creates the program of a peer. The first peer of a cluster forms it, and the others join.
    #[must_use]
    pub fn new(host: HostId, cluster: Arc<ClusterSetup>, running: RunningPeer) -> Self {
        Self {
            host,
            cluster,
            running,
            run_number: 0,
        }
    }

    async fn run(self, env: Env) -> Result<(), String> {
        let dir = Path::new(CONFIG_DIR);
        if !env.disk.exists(&dir.join(config::init::CONFIG_FILE)) {
            self.init(&*env.disk)?;
        }
        let loaded = config::load(dir, &*env.disk, &EnvVars::new());
        let mut config = loaded.map_err(|e| e.to_string())?.config;
        self.cluster.peer_config.apply(&mut config);
        if let Some(factors) = self.cluster.replication {
            let cluster = &mut config.cluster;
            (
                cluster.replication_factor_min,
                cluster.replication_factor_max,
            ) = factors;
        }
        if let (Some((user, password)), Some(rest)) = (self.cluster.login(), &mut config.rest) {
            rest.basic_auth_credentials = Some([(user, Secret::new(password))].into());
        }
        let zone = self.cluster.zones.get(&self.host);
        if let (Some(zone), Some(informer)) = (zone, &mut config.tags_informer) {
            informer.tags.insert("group".to_owned(), zone.clone());
        }
        let options = StartOptions {
            bootstrap: self.bootstrap()?,
            // The first peer would otherwise join the other cluster, if that one forms earlier.
            start_empty: !self.cluster.other_cluster_addresses.is_empty(),
            ..StartOptions::default()
        };
        let mut running = Box::pin(peer::start(config, env, options))
            .await
            .map_err(|e| e.to_string())?;
        self.running.put(Some(PeerHandles {
            consensus: running.consensus().clone(),
            cluster: running.cluster().clone(),
        }));
        let (shutdown, requested) = oneshot::channel();
        self.running.lock().shutdown = Some(shutdown);
        let leaves = tokio::select! {
            biased;
            exit = running.wait() => {
                self.running.lock().is_retired = exit == ExitReason::Removed;
                return match exit {
                    ExitReason::Removed => Ok(()),
                    ExitReason::Failed(why) => Err(why),
                };
            }
            Ok(leaves) = requested => leaves,
        };
        if leaves {
            let left = running.leave().await;
            tracing::info!(?left, "tried to leave cluster");
            self.running.lock().is_retired = left.is_ok();
        }
        self.running.put(None);
        running.shutdown().await;
        Ok(())
    }

    /// Writes the configuration, like `ipfs-cluster-service init`.
    fn init(&self, disk: &dyn Disk) -> Result<(), String> {
        let dir = Path::new(CONFIG_DIR);
        let identity = self.cluster.identities.get(&self.host);
        disk.create_dir_all(dir).map_err(|e| e.to_string())?;
        disk.sync_dir(Path::new("/")).map_err(|e| e.to_string())?;
        identity
            .ok_or("no such peer")?
            .save(dir, disk)
            .map_err(|e| e.to_string())?;
        let tcp = |port: u16| format!("/ip4/0.0.0.0/tcp/{port}");
        let kubo = self.cluster.kubos.get(&self.host);
        let node = kubo.map(|kubo| format!("/ip4/{}/tcp/{RPC_PORT}", address_of(*kubo)));
        let options = InitOptions {
            ipfs: if node.is_some() {
                IpfsKind::Http
            } else {
                IpfsKind::Embedded
            },
            secret: Some(hex::encode(SECRET)),
            peers: self.cluster.other_cluster_addresses.clone(),
            listen: Some(ListenAddresses {
                swarm: tcp(SWARM_PORT),
                rest: tcp(REST_PORT),
                proxy: tcp(PROXY_PORT),
                pinning: tcp(PINNING_PORT),
                ipfs_swarm: tcp(4001),
            }),
            source: None,
        };
        let variables = ["CLUSTER_IPFSHTTP", "CLUSTER_IPFSPROXY"]
            .into_iter()
            .filter_map(|section| Some((format!("{section}_NODEMULTIADDRESS"), node.clone()?)));
        config::init::init(dir, disk, &variables.collect(), &options)
            .map(|_| ())
            .map_err(|e| e.to_string())
    }

    /// Returns the bootstrap addresses. In its first process run, the first peer forms the cluster
    /// and the others join through it. Later, a peer that lost its state joins through any of its contacts.
    fn bootstrap<A>(&self) -> Result<Vec<A>, String>
    where
        A: std::str::FromStr<Err: std::fmt::Display>,
    {
        let first = &self.cluster.initial_peers;
        let one_list = self.cluster.peer_config.one_list;
        let early = !one_list && self.run_number == 1 && first.contains(&self.host);
        let contacts = self.cluster.contacts_of(self.host);
        let via = if early { first.get(..1) } else { None };
        let others = via
            .unwrap_or(&contacts)
            .iter()
            .filter(|host| one_list || **host != self.host);
        let addresses = others.filter_map(|host| self.cluster.address(*host));
        let parsed = addresses.map(|text| text.parse().map_err(|e| format!("{text}: {e}")));
        parsed.collect()
    }
}

impl Program for PeerProgram {
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>> {
        self.run_number += 1;
        self.clone().run(env).boxed()
    }

    fn release_handles(&mut self) {
        self.running.put(None);
    }
}
