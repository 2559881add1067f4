//! Starts the components of a peer in order.
//!
//! [`Components::act`] starts the components that act on the state. They start after the recovery.
//! Before, the state may be older than at the last stop.

use std::{path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_consensus::{Consensus, ConsensusConfig, RaftStatus, storage::DataDir};
use ipfs_cluster_control::features::catalogs::Catalogs;
use ipfs_cluster_control::{
    cluster::{
        Cluster, ClusterParts, ClusterSettings,
        add::receive,
        forward,
        leader::{Leader, expiry, feature_level, shards, updates},
        rpc,
        tracker_reports::{report_removals, report_sizes},
    },
    config::{Config, IpfsConnector},
    denylists::Subscriptions,
    features::sites::Sites,
    https::Https,
    monitor::{self, Monitor, Sampler},
    names::NameParts,
    repair,
    status::{self, StatusTables},
    tracker::{self, Inbox, Tracker, TrackerParts},
    verify,
};
use ipfs_cluster_ipfs::{
    SharedIpfs,
    denylist::Denylist,
    embedded::{self, Embedded},
    kubo::{Kubo, KuboTimeouts, RequestDurations},
};
use ipfs_cluster_protocol::{api::health::RepairReport, status::TableId};
use ipfs_cluster_runtime::{
    env::Env,
    member_watch::ClusterIdentity,
    metrics::ProcessUsageFn,
    net::{self, KeyPair, Net, NetConfig, NetError, Protocol, peerstore},
    worker::Tasks,
};
use multiaddr::Multiaddr;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::{
    DataDisk, StartError, data_disk::remember_kubo, join, running::RunningPeer, servers,
    wanted_pins::AllocatedPins,
};

/// Maximum number of queued pin sizes. Other peers with the pin report further sizes.
const QUEUED_SIZE_REPORTS_MAX: usize = 4096;
/// Maximum number of queued reports of removed pins.
const QUEUED_REMOVAL_REPORTS_MAX: usize = 1024;
/// Time that tasks have to finish when the peer stops.
const TASKS_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Options of a start that are not part of the configuration.
#[derive(Debug, Clone, Default)]
pub struct StartOptions {
    /// Addresses of other peers. A peer without state joins their cluster.
    pub bootstrap: Vec<Multiaddr>,
    /// Whether a peer without state forms a new cluster without asking known peers.
    pub start_empty: bool,
    /// Returns the resource usage of the process, if the process runs only this peer.
    pub process: Option<ProcessUsageFn>,
}

/// Starts a peer. Returns when the peer is a member of a cluster and its servers listen.
pub async fn start(
    config: Config,
    env: Env,
    options: StartOptions,
) -> Result<RunningPeer, StartError> {
    start_and_report(config, env, options, &mut None).await
}

/// Starts a peer, and sets `opened` as soon as the consensus is open. After an error, its tasks keep
/// the files open until its shutdown.
/// The box keeps the crates of the callers from compiling the peer again.
pub(crate) fn start_and_report(
    config: Config,
    env: Env,
    options: StartOptions,
    opened: &mut Option<Consensus>,
) -> BoxFuture<'_, Result<RunningPeer, StartError>> {
    Box::pin(start_components(config, env, options, opened))
}

async fn start_components(
    config: Config,
    env: Env,
    options: StartOptions,
    opened: &mut Option<Consensus>,
) -> Result<RunningPeer, StartError> {
    config
        .check_first_start(&env)
        .await
        .map_err(StartError::Config)?;
    let env = env.with_reserves(data_directories(&config));
    let data_disk = DataDisk::of(&config);
    match &data_disk {
        Some(disk) => disk.verify(&env).await.map_err(StartError::Config)?,
        None => remember_kubo(config.dir.clone(), &env).await,
    }
    let mut workers = Tasks::new();
    let https = Https::open(&config, &env)
        .await
        .map_err(StartError::Config)?;
    let net = net::start(net_config(&config, &env, &options).await?, &env).await?;
    let addresses = net.listen_addresses();
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    tracing::info!(peer = %net.local_peer(), ?addresses, "swarm listens");
    let consensus = ConsensusConfig {
        config_dir: config.dir.clone(),
        peer_name: config.cluster.peername.clone(),
        log_bytes_min: config.log_bytes_min,
    };
    let consensus = Consensus::open(consensus, env.clone(), Arc::new(net.clone())).await?;
    *opened = Some(consensus.clone());
    consensus.set_cluster_name(config.go_keys.cluster_name.clone());
    let wanted = AllocatedPins::new(consensus.clone(), net.local_peer().clone());
    let of_node = wanted.cluster.clone();
    let denylist = Denylist::new(consensus.denied());
    let lists = &config.cluster.denylists;
    let opened = Subscriptions::open(lists, &config.dir, &env, denylist.clone()).await;
    let (subscriptions, updates) = opened.map_err(StartError::Config)?;
    workers.spawn("denylists", updates);
    let ipfs = LocalIpfs::open(&config.ipfs, wanted, denylist, &env).await?;
    if let Some(disk) = data_disk {
        disk.remember(&env).await;
    }
    let (failed, failures) = mpsc::channel(1);
    watch_bootstrap_peers(&mut workers, &consensus, &net, &options.bootstrap, &failed);
    let peerstore = join::Peerstore::new(&config, &env);
    let identity = join::join_or_form(&consensus, &net, &options, &peerstore).await?;
    tracing::info!(
        cluster = %identity.cluster, epoch = %identity.epoch,
        incarnation = %identity.incarnation, "joined cluster"
    );

    let files = (https, subscriptions);
    let (components, inbox) = Components::new(config, env, net, consensus, &ipfs, identity, files)?;
    of_node.attach(&components.cluster);
    components.watch_clock(&mut workers).await;
    components.serve_peers(&mut workers);
    components.observe(&mut workers);
    let acting = components.clone();
    workers.spawn_graceful("after recovery", |stop| async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            recovered = wait_for_recovery(acting.consensus.status()) => if !recovered { return },
        }
        acting.act(inbox, &failed, stop).await;
    });
    let servers = servers::start(&components, &ipfs, options.process).await?;
    let cluster = &components.cluster;
    cluster
        .https()
        .start(cluster, ipfs.embedded.clone(), &mut workers);
    Ok(RunningPeer::new(
        workers, servers, components, ipfs, failures,
    ))
}

/// Returns the directories with the state of the peer and with its embedded IPFS node. They can be on
/// different disks.
fn data_directories(config: &Config) -> Vec<PathBuf> {
    let mut dirs = vec![config.dir.clone()];
    if let IpfsConnector::Embedded(ipfs) = &config.ipfs {
        dirs.push(ipfs.repo_folder.clone());
    }
    dirs
}

/// Components of a peer. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Components {
    pub(super) config: Arc<Config>,
    pub(super) env: Env,
    pub(super) net: Net,
    pub(super) consensus: Consensus,
    pub(super) cluster: Cluster,
    identity: ClusterIdentity,
    ipfs: SharedIpfs,
    monitor: Monitor,
    tables: StatusTables,
    leader: Leader,
    repair_report: watch::Sender<RepairReport>,
}

impl Components {
    async fn watch_clock(&self, workers: &mut Tasks) {
        let path = self.config.dir.join("clock");
        workers.spawn(
            "clock",
            self.monitor.clone().watch_clock(path, &self.env).await,
        );
    }

    fn new(
        config: Config,
        env: Env,
        net: Net,
        consensus: Consensus,
        ipfs: &LocalIpfs,
        identity: ClusterIdentity,
        (https, subscriptions): (Https, Subscriptions),
    ) -> Result<(Self, Inbox), StartError> {
        let settings = Arc::new(cluster_settings(&config)?);
        let ping_ttl = 2 * config.cluster.monitor_ping_interval;
        let monitor = Monitor::new(net.local_peer().clone(), ping_ttl);
        let clock = monitor.clone();
        consensus.set_clock_check(move || clock.clock_is_confirmed());
        let tables = StatusTables::new(TableId {
            peer: net.local_peer().clone(),
            incarnation: identity.incarnation,
            boot: consensus.sessions().boot(),
        });
        let leader = Leader::new(
            consensus.clone(),
            monitor.clone(),
            ipfs.node.clone(),
            settings.clone(),
            net.clone(),
            tables.clone(),
        );
        let (tracker, inbox) = Tracker::new();
        let repair_report = watch::Sender::<RepairReport>::default();
        let cluster = Cluster::new(ClusterParts {
            local_peer: net.local_peer().clone(),
            settings,
            net: net.clone(),
            consensus: consensus.clone(),
            ipfs: ipfs.node.clone(),
            tables: tables.clone(),
            monitor: monitor.clone(),
            tracker,
            repair: repair_report.subscribe(),
            leader: leader.clone(),
            https,
            names: NameParts::new(&config, &env, &consensus, ipfs.node.clone()),
            subscriptions,
        });
        let components = Self {
            config: Arc::new(config),
            env,
            net,
            consensus,
            cluster,
            identity,
            ipfs: ipfs.node.clone(),
            monitor,
            tables,
            leader,
            repair_report,
        };
        Ok((components, inbox))
    }

    /// Serves requests of other peers, also during the recovery.
    fn serve_peers(&self, workers: &mut Tasks) {
        let net = &self.net;
        let leader = self.leader.clone();
        let writes = net.serve(Protocol::Forward, forward::FOLLOWERS_MAX, move |stream| {
            forward::serve(leader.clone(), stream)
        });
        workers.spawn("forward server", writes);
        let cluster = self.cluster.clone();
        let requests = net.serve(Protocol::Rpc, rpc::CONCURRENT_REQUESTS_MAX, move |stream| {
            rpc::serve(cluster.clone(), stream)
        });
        workers.spawn("rpc server", requests);
        let (cluster, uploads_max) = (self.cluster.clone(), receive::CONCURRENT_UPLOADS_MAX);
        let uploads = net.serve(Protocol::Blocks, uploads_max, move |stream| {
            receive::serve(cluster.clone(), stream)
        });
        workers.spawn("block server", uploads);
        workers.spawn("unfinished uploads", self.cluster.clone().run_leases());
    }

    /// Starts the components that observe the cluster and do not change anything.
    fn observe(&self, workers: &mut Tasks) {
        monitor::start(
            &self.monitor,
            &self.net,
            self.config.monitor.check_interval,
            rpc::metrics_query(&self.net),
            workers,
        );
        workers.spawn("members", self.clone().follow_members());
        workers.spawn("pin count", self.cluster.clone().run_pin_counter());
        workers.spawn("observer", self.cluster.clone().run_observer());
        workers.spawn(
            "membership checks",
            self.cluster.clone().run_membership_checks(&self.config),
        );
        workers.spawn(
            "notifications",
            self.cluster
                .clone()
                .run_notifications(&self.config, &self.env),
        );
        workers.spawn("stall checks", self.cluster.clone().run_stall_checks());
        workers.spawn("announcements", self.cluster.clone().run_announcements());
        workers.spawn("epoch alert", self.cluster.clone().run_epoch_alert());
    }

    /// Passes each change of the membership to the monitor and the status tables.
    async fn follow_members(self) {
        let mut members = self.consensus.members();
        loop {
            let present = members
                .borrow_and_update()
                .members
                .keys()
                .cloned()
                .collect();
            self.monitor.set_members(&present);
            self.tables.set_members(&present);
            if members.changed().await.is_err() {
                return;
            }
        }
    }

    /// Runs the components that act on the state, until the peer stops or one of them fails.
    async fn act(self, inbox: Inbox, failed: &mpsc::Sender<String>, stop: CancellationToken) {
        let mut workers = Tasks::new();
        status::start(
            &self.tables,
            &self.net,
            self.consensus.state_check().clone(),
            status::GossipIntervals::default(),
            &mut workers,
        );
        let sampler = Sampler::new(
            self.net.local_peer().clone(),
            monitor_settings(&self.config),
            self.ipfs.clone(),
            self.tables.clone(),
            monitor::pin_sizes(self.consensus.state()),
        );
        let sampler = sampler.with_certificates(self.cluster.https().clone());
        let sampler = sampler.with_verification(&self.cluster);
        self.start_verification(&mut workers).await;
        monitor::start_publishing(sampler, &self.net, &self.monitor, &mut workers);
        self.start_tracker(inbox, &mut workers);
        workers.spawn(
            "own checks",
            self.cluster.clone().run_own_checks(self.config.clone()),
        );
        workers.spawn("replica index", self.cluster.clone().run_replica_index());
        let repair = repair::run(
            self.cluster.clone(),
            !self.config.cluster.disable_repinning,
            self.config.repair.clone(),
            self.repair_report.clone(),
        );
        workers.spawn("repair", repair);
        let (leader, interval) = (self.leader.clone(), self.config.cluster.state_sync_interval);
        workers.spawn("feature level", feature_level::run(leader.clone()));
        workers.spawn("updates", updates::run(leader.clone()));
        let (cluster, files) = (
            self.cluster.clone(),
            super::KuboFiles::open(&self.config.dir, &self.env).await,
        );
        workers.spawn("mutable files", async move {
            tokio::join!(biased; cluster.clone().run_trees(), files.import(&cluster));
        });
        workers.spawn("shard claims", shards::run(leader.clone()));
        workers.spawn("expiry", expiry::run(leader, interval));
        workers.spawn("tenants", self.cluster.clone().run_tenants());
        self.cluster.names().start(&mut workers);
        Sites::of(&self.cluster).start(&mut workers);
        Catalogs::of(&self.cluster).start(&mut workers);
        tokio::select! {
            biased;
            () = stop.cancelled() => workers.shutdown(TASKS_STOP_TIMEOUT).await,
            ended = workers.wait_for_exit() => {
                let _ = failed.send(ended.to_string()).await;
            }
        }
    }

    async fn start_verification(&self, workers: &mut Tasks) {
        let file = self.consensus.data_dir().path().join(verify::FILE_NAME);
        let interval = match &self.config.ipfs {
            IpfsConnector::Embedded(ipfs) => ipfs.check_interval,
            IpfsConnector::Http(ipfs) => ipfs.check_interval,
        };
        let settings = verify::Settings::new(file, interval, self.config.repair.pins_per_second);
        let run = Box::pin(verify::load(
            self.cluster.clone(),
            settings,
            self.env.clone(),
        ))
        .await;
        workers.spawn("verification", run);
    }

    /// Starts the tracker and the tasks that send its reports to the leader.
    fn start_tracker(&self, inbox: Inbox, workers: &mut Tasks) {
        let (removal_reports, removals) = mpsc::channel(QUEUED_REMOVAL_REPORTS_MAX);
        let (measured_sizes, sizes) = mpsc::channel(QUEUED_SIZE_REPORTS_MAX);
        let parts = TrackerParts {
            local_peer: self.net.local_peer().clone(),
            cluster: self.identity.cluster,
            owned_pins_file: self.consensus.data_dir().path().join(DataDir::OWNED_PINS),
            state: self.consensus.state().clone(),
            ipfs: self.ipfs.clone(),
            tables: self.tables.clone(),
            removal_reports,
            measured_sizes,
            config: self.config.tracker.clone(),
            scan_interval: self.config.cluster.pin_recover_interval,
            listed_pins_max: tracker::LISTED_PINS_MAX,
            unpin_disable: self.config.ipfs.unpin_disable(),
        };
        workers.spawn("size reports", report_sizes(self.cluster.clone(), sizes));
        let env = self.env.clone();
        workers.spawn_graceful("tracker", |stop| tracker::run(parts, inbox, env, stop));
        let removals = report_removals(self.cluster.clone(), removals);
        workers.spawn("removal reports", removals);
    }
}

/// Stops a member of one cluster that the operator tells to join another cluster.
fn watch_bootstrap_peers(
    workers: &mut Tasks,
    consensus: &Consensus,
    net: &Net,
    bootstrap: &[Multiaddr],
    failed: &mpsc::Sender<String>,
) {
    if consensus.identity().is_none() {
        return;
    }
    let (consensus, net) = (consensus.clone(), net.clone());
    let (bootstrap, failed) = (bootstrap.to_vec(), failed.clone());
    workers.spawn("bootstrap", async move {
        if let Some(why) = join::find_other_cluster(&consensus, &net, &bootstrap).await {
            let _ = failed.send(why).await;
        }
        std::future::pending().await
    });
}

async fn net_config(
    config: &Config,
    env: &Env,
    options: &StartOptions,
) -> Result<NetConfig, NetError> {
    let cluster = &config.cluster;
    let key_pair = KeyPair::from_protobuf(config.identity.private_key.expose())?;
    let known = read_peerstore(env, cluster.peerstore_file.clone()).await;
    // While joining, the peer learns the peer ID of the other addresses.
    let has_peer_id = |a: &&Multiaddr| matches!(a.iter().last(), Some(multiaddr::Protocol::P2p(_)));
    let named = options.bootstrap.iter().filter(has_peer_id);
    let bootstrap = cluster.peer_addresses.iter().chain(named).chain(&known);
    Ok(NetConfig {
        cluster_secret: cluster.secret.as_ref().map(|psk| *psk.expose()),
        listen: cluster.listen_multiaddress.clone(),
        announce: cluster.announce_multiaddress.clone(),
        no_announce: cluster.no_announce_multiaddress.clone(),
        bootstrap: bootstrap.cloned().collect(),
        non_member_connections_max: config.connection_manager.high_water,
        dial_timeout: cluster.dial_peer_timeout,
        peerstore: Some(cluster.peerstore_file.clone()),
        mdns: !cluster.mdns_interval.is_zero(),
        ..NetConfig::new(key_pair)
    })
}

/// Returns the addresses of the last run. An unreadable file only causes a warning.
async fn read_peerstore(env: &Env, path: PathBuf) -> Vec<Multiaddr> {
    let disk = env.disk.clone();
    let executor = env.executors.serial_executor("peerstore");
    let file = path.display().to_string();
    match executor.run(move || peerstore::load(&*disk, &path)).await {
        Ok(Ok((addresses, warnings))) => {
            for warning in warnings {
                tracing::warn!(file, %warning, "invalid line in peerstore");
            }
            addresses
        }
        Ok(Err(e)) => {
            tracing::warn!(file, error = %e, "failed to read peerstore");
            Vec::new()
        }
        Err(_) => Vec::new(),
    }
}

fn cluster_settings(config: &Config) -> Result<ClusterSettings, StartError> {
    let cluster = &config.cluster;
    Ok(ClusterSettings {
        peer_name: cluster.peername.clone(),
        default_replication: (
            cluster.replication_factor_min,
            cluster.replication_factor_max,
        ),
        allocate_by: config.allocate_by.clone(),
        rules_by_name: config.rules_by_name.clone(),
        follower_mode: cluster.follower_mode,
        gateway: Some(config.console.gateway.clone()).filter(|url| !url.is_empty()),
        write_timeout: config.raft.wait_for_leader_timeout,
        placeholder_cid: ipfs_cluster_control::cluster::add::PLACEHOLDER_CID
            .parse()
            .map_err(|e| StartError::Config(format!("{e}")))?,
    })
}

fn monitor_settings(config: &Config) -> monitor::Settings {
    monitor::Settings {
        peer_name: config.cluster.peername.clone(),
        ping_ttl: 2 * config.cluster.monitor_ping_interval,
        disk: config.disk_informer.clone(),
        tags: config.tags_informer.clone(),
        pin_queue: config.pin_queue_informer.clone(),
    }
}

/// Returns false if the consensus stopped before.
async fn wait_for_recovery(mut status: watch::Receiver<RaftStatus>) -> bool {
    let recovered = status.wait_for(|status| !status.recovering).await.is_ok();
    if recovered {
        tracing::info!("recovered state");
    }
    recovered
}

/// IPFS node of the peer.
#[derive(Debug)]
pub(super) struct LocalIpfs {
    pub(super) node: SharedIpfs,
    /// Embedded node, which the peer also stops.
    pub(super) embedded: Option<Arc<Embedded>>,
    /// Durations of the requests to a Kubo node.
    pub(super) calls: Option<RequestDurations>,
}

impl LocalIpfs {
    async fn open(
        config: &IpfsConnector,
        wanted: AllocatedPins,
        denylist: Denylist,
        env: &Env,
    ) -> Result<Self, StartError> {
        match config {
            IpfsConnector::Embedded(e) => {
                let config = e.node_config();
                let (swarm, wanted) = (e.swarm_settings(), Some(Arc::new(wanted) as _));
                let embedded = embedded::start_with(config, &swarm, wanted, denylist, env).await?;
                // The peer verifies the pins of the cluster. Only clients of the RPC add other pins.
                if !e.check_interval.is_zero() && !e.rpc_listen_multiaddress.is_empty() {
                    embedded.start_periodic_checks(e.check_interval);
                }
                tracing::info!(addresses = ?embedded.addresses(), "embedded IPFS node listens");
                Ok(Self {
                    node: embedded.clone(),
                    embedded: Some(embedded),
                    calls: None,
                })
            }
            IpfsConnector::Http(h) => {
                let timeouts = KuboTimeouts {
                    request: h.ipfs_request_timeout,
                    pin: h.pin_timeout,
                    unpin: h.unpin_timeout,
                    gc: h.repogc_timeout,
                };
                let kubo = Kubo::new(h.node_multiaddress.clone(), env, timeouts);
                let kubo = kubo.with_denylist(denylist);
                let calls = Some(kubo.request_durations().clone());
                let node: SharedIpfs = Arc::new(kubo);
                if let Err(e) = node.id().await {
                    tracing::warn!(
                        node = %h.node_multiaddress, error = %e,
                        hint = "start the node, or set ipfs_connector.ipfshttp.node_multiaddress; \
                                `init --ipfs embedded` configures an embedded IPFS node",
                        "failed to connect to IPFS node"
                    );
                }
                Ok(Self {
                    node,
                    embedded: None,
                    calls,
                })
            }
        }
    }

    pub(super) async fn shutdown(&self) {
        if let Some(embedded) = &self.embedded {
            embedded.shutdown().await;
        }
    }
}
