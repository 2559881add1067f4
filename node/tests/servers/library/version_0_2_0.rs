//! Program that embeds a peer with the paths of version 0.2.0.

use std::{error::Error, path::Path};

use ipfs_cluster_node::{
    config::{
        self,
        init::{InitOptions, IpfsKind, init},
    },
    env::real,
    peer::{self, StartOptions},
};

pub(super) async fn run(dir: &Path, variables: &config::EnvVars) -> Result<(), Box<dyn Error>> {
    let env = real::env();
    let options = InitOptions {
        ipfs: IpfsKind::Embedded,
        secret: None,
        peers: Vec::new(),
        listen: None,
        source: None,
    };
    init(dir, &*env.disk, variables, &options)?;
    let loaded = config::load(dir, &*env.disk, variables)?;
    let running = Box::pin(peer::start(loaded.config, env, StartOptions::default())).await?;
    running.wait_until_ready().await;
    assert_eq!(running.cluster().members().await?.len(), 1);
    running.shutdown().await;
    Ok(())
}

/// All public items of that version.
#[allow(unused_imports, deprecated, reason = "the imports are the test")]
mod paths {
    mod api {
        use ipfs_cluster_node::api::{
            ApiConfig, Cors, HeaderError, IncomingConnections, ListenError, ProxyConfig,
            ProxyTarget, Server, ServerLimits, TlsError, TlsServer, Users, console_url,
            serve_gateway, serve_ipfs_rpc, serve_metrics, serve_pinning, serve_proxy, serve_rest,
        };
    }
    mod cluster {
        use ipfs_cluster_node::cluster::{
            Backup, BulkOptions, BulkOutcome, ChangeEffect, Cluster, ClusterError, ClusterSettings,
            Commit, ItemStream, LeaveError, PinChange, ReadConsistency, UploadSession,
        };
    }
    mod config {
        use ipfs_cluster_node::config::{
            Allocator, Api, ApiServer, Cluster, Config, ConfigError, ConnectionManager, Console,
            DiskInformer, DiskMetric, EmbeddedIpfs, EnvVars, Identity, IpfsConnector,
            KuboConnector, LoadedConfig, Metrics, Monitor, PinQueueInformer, PreSharedKey, Proxy,
            Raft, Repair, Secret, SecretBytes, TagsInformer, TraceExport, Tracker, find_go_state,
            load, load_fetched,
        };
    }
    mod config_identity {
        use ipfs_cluster_node::config::identity::{FILE, Identity};
    }
    mod config_init {
        use ipfs_cluster_node::config::init::{
            CONFIG_FILE, InitOptions, InitResult, IpfsKind, ListenAddresses, PEERSTORE_FILE, init,
        };
    }
    mod config_source {
        use ipfs_cluster_node::config::source::{fetch, read_source};
    }
    mod config_values {
        use ipfs_cluster_node::config::values::{
            PreSharedKey, Secret, SecretBytes, parse_address, to_multiaddr,
        };
    }
    mod consensus {
        use ipfs_cluster_node::consensus::{
            BarrierError, CommandNumber, CommandNumbers, Committed, Consensus, ConsensusConfig,
            Fenced, ImportError, ImportSummary, InitialMembers, JoinError, LOG_BYTES_MIN,
            LogEntryDigest, NamedMember, OfflinePeer, RaftStatus, RecoverError, Recovery,
            RecoveryPlan, Role, StateCheck, StateImport, UncommittedEntries,
        };
    }
    mod env {
        use ipfs_cluster_node::env::{
            Addr, ByteStream, Connect, DialFilter, DirEntry, Disk, DiskFile, Duplex, Env,
            ExecutorClosed, Executors, FuturesByteStream, FuturesDuplex, Job, JobExecutor, Listen,
            Listener, LocalDiscovery, OpenMode, SerialExecutor, TransportFactory, wall_clock,
        };
    }
    mod env_real {
        use ipfs_cluster_node::env::real::{
            DiskSpace, OpenFileLimit, ProcessUsage, disk_space, env, is_shared_file, lock_holder,
            open_files_max, port_owner, process_usage, raise_open_file_limit,
        };
    }
    mod http {
        use ipfs_cluster_node::http::{Body, BoxError, empty_body, full_body};
    }
    mod http_client {
        use ipfs_cluster_node::http::client::{HttpClient, HttpError, ResponseBody};
    }
    mod ipfs {
        use ipfs_cluster_node::ipfs::{
            AnnouncementTotals, BlockSource, GcEvent, IpfsError, IpfsNode, IpfsStream, NodeInfo,
            NodePinRequest, PinProgress, RepoStat, SharedIpfs, Upload,
        };
    }
    mod ipfs_embedded {
        use ipfs_cluster_node::ipfs::embedded::{
            Embedded, EmbeddedConfig, EmbeddedError, PublicNetwork, RoutingType, StoreError, start,
        };
    }
    mod ipfs_kubo {
        use ipfs_cluster_node::ipfs::kubo::{Kubo, KuboTimeouts, RequestDurations};
    }
    mod member_watch {
        use ipfs_cluster_node::member_watch::{MemberList, MemberPublisher, MemberWatch};
    }
    mod metrics {
        use ipfs_cluster_node::metrics::{Metrics, ProcessUsageFn};
    }
    mod monitor {
        use ipfs_cluster_node::monitor::{
            Alert, CLOCK_ALERT, CLOCK_OFFSET_MAX_MS, MetricsQuery, Monitor, PING, Ping,
            ReceivedMetric, Settings, start,
        };
    }
    mod net {
        use ipfs_cluster_node::net::{
            DialError, GossipMessage, HttpClientStreams, HttpHost, InvalidKey, KeyPair, Net,
            NetConfig, NetError, PeerReceiver, PeerSender, PeerStream, Protocol, PublishError,
            StreamError, StreamOpenError, Topic, serve_http, start,
        };
    }
    mod net_peerstore {
        use ipfs_cluster_node::net::peerstore::{PeerstoreWarning, load, parse, peers};
    }
    mod peer {
        use ipfs_cluster_node::peer::{
            Addresses, ExitReason, RunningPeer, StartError, StartOptions, start,
        };
    }
    mod root {
        use ipfs_cluster_node::repair;
    }
    mod spans {
        use ipfs_cluster_node::spans::{ExportError, Exporter, TARGET};
    }
    mod stage {
        use ipfs_cluster_node::stage::{StageTimer, StageTotals};
    }
    mod status {
        use ipfs_cluster_node::status::{
            GossipIntervals, ReplicaIndex, StatusTables, TablesView, start,
        };
    }
    mod status_replicas {
        use ipfs_cluster_node::status::replicas::{
            MemberPins, ReplicaCounts, ReplicaIndex, ReplicaMember, ReplicaMembers,
        };
    }
    mod storage {
        use ipfs_cluster_node::storage::{
            AppliedPosition, ApplyTransaction, ChangeFeed, ChangeSet, ClusterIdentity, DataDir,
            LogPos, Position, ReadError, StateStore, StateStoreOptions, StorageError,
            catches_panics,
        };
    }
    mod tracker {
        use ipfs_cluster_node::tracker::{Load, Tracker};
    }
    mod worker {
        use ipfs_cluster_node::worker::{TaskExited, Tasks};
    }
}
