//! Sections of `service.json`.
//!
//! The definition of a key contains its help text, type and default. The reader, the environment
//! variables and `init` use these definitions. `tests/reference.rs` generates
//! `docs/reference/configuration.md` from them.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use ipfs_cluster_ipfs::embedded::RoutingType;
use ipfs_cluster_protocol::{api::add::CidProfile, placement::Rules};
use ipfs_cluster_runtime::env::Addr;
use multiaddr::Multiaddr;
use serde_json::{Value, json};

use super::{
    ListSource, checks,
    document::SectionReader,
    error::ConfigError,
    values::{ConfigValue, PreSharedKey, Secret},
};

/// Key of a section.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) name: &'static str,
    #[cfg(test)]
    pub(super) help: &'static str,
    pub(super) default: fn() -> Value,
    pub(super) is_secret: bool,
    /// Converts the text of the environment variable.
    pub(super) json_from_text: fn(&str) -> Option<Value>,
}

/// Object in `service.json`, at a fixed path.
#[derive(Debug)]
pub(super) struct SectionInfo {
    /// Names from the root, separated by dots.
    pub(super) path: &'static str,
    /// Prefix of the environment variables.
    pub(super) variables: &'static str,
    #[cfg(test)]
    pub(super) help: &'static str,
    /// Whether a missing section turns a component off. Other sections then have their defaults.
    pub(super) optional: bool,
    pub(super) keys: &'static [Key],
}

/// Type of a section.
pub(super) trait Section: Sized {
    #[cfg(test)]
    const HELP: &'static str;
    const KEYS: &'static [Key];

    fn read(values: &SectionReader<'_>) -> Result<Self, ConfigError>;
}

/// Returns the name of a key: the text before its field, or the name of the field.
macro_rules! key_name {
    ($key:ident) => {
        stringify!($key)
    };
    ($key:ident $name:literal) => {
        $name
    };
}

/// Defines a section as a struct. The default follows the type, in JSON. A function of
/// [`checks`] after `=>` checks the value.
macro_rules! section {
    (
        $(#[doc = $about:literal])*
        $(@$attribute:ident)?
        pub struct $section:ident {
            $(
                $(#[doc = $help:literal])*
                $($name:literal)? $key:ident: $type:ty = $default:tt $(=> $check:ident)?,
            )*
        }
    ) => {
        $(#[doc = $about])*
        #[derive(Debug, Clone)]
        $(#[$attribute])?
        #[allow(clippy::struct_excessive_bools, reason = "each is a key of the section")]
        pub struct $section {
            $($(#[doc = $help])* pub $key: $type,)*
        }

        impl Section for $section {
            #[cfg(test)]
            const HELP: &'static str = concat!($($about),*);
            const KEYS: &'static [Key] = &[$(Key {
                name: key_name!($key $($name)?),
                #[cfg(test)]
                help: concat!($($help),*),
                default: || json!($default),
                is_secret: <$type>::IS_SECRET,
                json_from_text: <$type>::json_from_text,
            },)*];

            fn read(values: &SectionReader<'_>) -> Result<Self, ConfigError> {
                Ok(Self {
                    $($key: {
                        let name = key_name!($key $($name)?);
                        let value: $type = values.get(name)?;
                        $(values.check(name, checks::$check(&value))?;)?
                        value
                    },)*
                })
            }
        }
    };
}

section! {
    /// Cluster peer and its connections to other peers.
    pub struct Cluster {
        /// Name of the peer. The default is the host name.
        peername: String = "",
        /// Secret that all peers of the cluster share. Without a secret, any host can connect.
        secret: Option<PreSharedKey> = null,
        /// Whether the peer leaves the cluster when it stops.
        leave_on_shutdown: bool = false,
        /// Addresses for connections between peers. Only TCP is supported.
        listen_multiaddress: Vec<Multiaddr> = "/ip4/0.0.0.0/tcp/9096",
        /// Addresses that the peer announces instead of its listen addresses.
        announce_multiaddress: Vec<Multiaddr> = [],
        /// Addresses that the peer never announces.
        no_announce_multiaddress: Vec<Multiaddr> = [],
        /// Timeout for connecting to a peer.
        dial_peer_timeout: Duration = "3s" => positive,
        /// Interval at which the leader removes expired pins.
        state_sync_interval: Duration = "5m0s" => positive,
        /// Maximum delay before a failed pin is tried again.
        pin_recover_interval: Duration = "12m0s" => positive,
        /// Minimum number of copies of a pin; -1 for one copy on each peer.
        replication_factor_min: i32 = (-1),
        /// Maximum number of copies of a pin; -1 for one copy on each peer.
        replication_factor_max: i32 = (-1),
        /// Interval of the ping metric. A peer without a ping for two intervals is unavailable.
        monitor_ping_interval: Duration = "15s" => positive,
        /// Enables the search for peers in the local network, unless 0.
        mdns_interval: Duration = "10s",
        /// Whether to disable the repair of pins on unavailable peers.
        disable_repinning: bool = false,
        /// Whether the peer rejects changes to pins.
        follower_mode: bool = false,
        /// File with the addresses of known peers, one per line.
        peerstore_file: PathBuf = "peerstore",
        /// Addresses of other peers, ending in /p2p/PEER. New peers that list each other form one cluster.
        peer_addresses: Vec<Multiaddr> = [],
        /// Files, directories and URLs with rules for content that the peer refuses. Later lists
        /// override earlier ones.
        denylists: Vec<ListSource> = [],
    }
}

section! {
    /// Connections with hosts that are not members of the cluster.
    pub struct ConnectionManager {
        /// Maximum number of these connections.
        high_water: u32 = 400 => positive,
    }
}

section! {
    /// Raft consensus.
    pub struct Raft {
        /// Timeout for changes while the cluster has no leader.
        wait_for_leader_timeout: Duration = "15s" => positive,
        /// Number of old state directories that `state cleanup` keeps.
        backups_rotate: u32 = 6 => positive,
    }
}

section! {
    /// Settings of all APIs.
    pub struct Api {
        /// Public host names of the APIs. Browsers can only use these names, localhost and IP
        /// addresses.
        allowed_hosts: Vec<String> = [] => host_names,
        /// Users of all APIs and their passwords. Without users, the APIs require no login.
        basic_auth_credentials: Option<BTreeMap<String, Secret<String>>> = null,
        /// File with the TLS certificate chain of all APIs in PEM format. Requires `ssl_key_file`.
        ssl_cert_file: Option<PathBuf> = "",
        /// File with the private key of the certificate in PEM format.
        ssl_key_file: Option<PathBuf> = "",
        /// Addresses for supervisors, which serve `/health/live` and `/health/ready` without login.
        health_listen_multiaddress: Vec<Addr> = [],
    }
}

section! {
    /// HTTP server of the Pinning Service API or the REST API. The keys for users and TLS extend those
    /// of the section `api`.
    pub struct ApiServer {
        /// Addresses of the server.
        http_listen_multiaddress: Vec<Addr> = "/ip4/127.0.0.1/tcp/9094",
        /// File with the TLS certificate chain in PEM format. Requires `ssl_key_file`.
        ssl_cert_file: Option<PathBuf> = "",
        /// File with the private key of the certificate in PEM format.
        ssl_key_file: Option<PathBuf> = "",
        /// Addresses of a separate libp2p host for this API. Requires `id` and `private_key`.
        libp2p_listen_multiaddress: Vec<Multiaddr> = [],
        /// Peer ID of the libp2p host.
        id: String = "",
        /// Private key of the libp2p host, in the format of `identity.json`.
        private_key: Option<Secret<String>> = "",
        /// Timeout for reading a request; 0 for no timeout.
        read_timeout: Duration = "0s",
        /// Timeout for reading the headers of a request.
        read_header_timeout: Duration = "5s" => positive,
        /// Timeout for writing a response; 0 for no timeout.
        write_timeout: Duration = "0s",
        /// Time after which the server closes an idle connection.
        idle_timeout: Duration = "2m0s" => positive,
        /// Maximum size of the headers of a request.
        max_header_bytes: usize = 4096 => header_bytes,
        /// Further users of this API and their passwords.
        basic_auth_credentials: Option<BTreeMap<String, Secret<String>>> = null,
        /// File for the access log. The default is the log of the peer.
        http_log_file: Option<PathBuf> = "",
        /// Headers added to each response: names and lists of values.
        headers: BTreeMap<String, Vec<String>> = {},
        /// Origins that can use the API in a browser; `*` for any origin.
        cors_allowed_origins: Vec<String> = ["*"],
        /// Methods that other origins can use.
        cors_allowed_methods: Vec<String> = ["GET"],
        /// Request headers that other origins can send.
        cors_allowed_headers: Vec<String> = [],
        /// Response headers that other origins can read.
        cors_exposed_headers: Vec<String> =
            ["Content-Type", "X-Stream-Output", "X-Chunked-Output", "X-Content-Length"],
        /// Whether other origins can send credentials.
        cors_allow_credentials: bool = true,
        /// Time for which browsers cache these rules.
        cors_max_age: Duration = "0s",
    }
}

section! {
    /// Certificates for all listen addresses that end in `/tls`.
    pub struct Tls {
        /// Host name of this peer. The IPFS node announces its gateway under this name.
        domain: Option<String> = "",
        /// File with the certificate chain in PEM format. Requires `key_file`.
        cert_file: Option<PathBuf> = "",
        /// File with the private key of the certificate in PEM format.
        key_file: Option<PathBuf> = "",
        /// Directory with your own certificates and keys for any domains, such as /etc/letsencrypt/live.
        cert_dir: Option<PathBuf> = "",
        /// Whether to order certificates for `domain` and all sites. This accepts the terms of the
        /// certificate authority.
        acme: bool = false,
        /// Email address for messages of the authority.
        acme_email: Option<String> = "",
        /// URL of the authority.
        acme_directory: String = "https://acme-v02.api.letsencrypt.org/directory",
        /// File with the root certificates of a private authority in PEM format.
        acme_ca_file: Option<PathBuf> = "",
        /// Port at which the authority contacts the gateway. Public authorities use only 80.
        acme_http_port: u16 = 80 => positive,
    }
}

section! {
    /// IPFS proxy: the Kubo RPC API, with pins managed by the cluster.
    pub struct Proxy {
        /// Addresses of the proxy.
        listen_multiaddress: Vec<Addr> = "/ip4/127.0.0.1/tcp/9095",
        /// RPC address of the Kubo node that executes all other commands.
        node_multiaddress: Addr = "/ip4/127.0.0.1/tcp/5001" => without_tls,
        /// Whether to connect to the Kubo node over HTTPS.
        node_https: bool = false,
        /// File for the access log. The default is the log of the peer.
        log_file: Option<PathBuf> = "",
        /// Timeout for reading a request; 0 for no timeout.
        read_timeout: Duration = "0s",
        /// Timeout for reading the headers of a request.
        read_header_timeout: Duration = "5s" => positive,
        /// Timeout for writing a response; 0 for no timeout.
        write_timeout: Duration = "0s",
        /// Time after which the proxy closes an idle connection.
        idle_timeout: Duration = "1m0s" => positive,
        /// Maximum size of the headers of a request.
        max_header_bytes: usize = 4096 => header_bytes,
        /// Additional headers that the proxy copies from responses of the Kubo node.
        extract_headers_extra: Vec<String> = [],
        /// Path from which the proxy requests these headers.
        extract_headers_path: String = "/api/v0/version",
        /// Time for which the proxy caches these headers.
        extract_headers_ttl: Duration = "5m0s",
    }
}

section! {
    /// Commands of the IPFS API, on the IPFS proxy and on the REST API.
    @non_exhaustive
    pub struct IpfsApi {
        /// Whether `pin add` and `pin update` respond only after the content is stored, as in Kubo, and uploads fail if their pin needs two copies and gets one. `init --ipfs embedded` writes `true`.
        pin_add_waits: bool = false,
        /// Options of uploads that name no others, in all APIs: `unixfs-v1-2025` or `unixfs-v0-2015`.
        cid_profile: Option<CidProfile> = "",
    }
}

section! {
    /// Kubo node that stores the pins of the peer.
    pub struct KuboConnector {
        /// RPC address of the Kubo node.
        node_multiaddress: Addr = "/ip4/127.0.0.1/tcp/5001" => without_tls,
        /// Timeout for requests without a timeout of their own.
        ipfs_request_timeout: Duration = "5m0s" => positive,
        /// Time without progress after which a pin fails.
        pin_timeout: Duration = "2m0s" => positive,
        /// Timeout for unpinning.
        unpin_timeout: Duration = "3h0m0s" => positive,
        /// Timeout for garbage collection.
        repogc_timeout: Duration = "24h0m0s" => positive,
        /// Interval at which the peer hashes all of its copies; 0 for no schedule.
        check_interval: Duration = "168h0m0s",
        /// Whether the Kubo node keeps content that the cluster unpins.
        unpin_disable: bool = false,
    }
}

section! {
    /// IPFS node inside the cluster peer, which replaces Kubo.
    pub struct EmbeddedIpfs {
        /// Addresses of TCP and QUIC for other IPFS nodes. Without one of QUIC, it uses the ports of TCP.
        swarm_listen_multiaddress: Vec<Multiaddr> = "/ip4/0.0.0.0/tcp/4001",
        /// Addresses of the Kubo RPC API, which is off by default.
        rpc_listen_multiaddress: Vec<Addr> = [],
        /// Addresses of the IPFS gateway, which is off by default.
        gateway_listen_multiaddress: Vec<Addr> = [],
        /// Host names with a subdomain for each CID.
        gateway_hosts: Vec<String> = ["localhost"] => host_names,
        /// Time within which the gateway starts to respond.
        gateway_timeout: Duration = "1m0s" => positive,
        /// IP addresses of the DNS servers for DNSLink. By default, those of the machine.
        gateway_dns_servers: Vec<SocketAddr> = [],
        /// Directory for blocks, pins and the key of the node.
        repo_folder: PathBuf = "ipfs",
        /// Maximum size of all blocks, in bytes; 0 for the size of the disk, less a margin.
        storage_max_bytes: u64 = 0,
        /// Interval at which the peer hashes all of its copies; 0 for no schedule.
        check_interval: Duration = "168h0m0s",
        /// Time without progress after which a pin fails.
        pin_timeout: Duration = "2m0s" => positive,
        /// Whether the node keeps content that the cluster unpins.
        unpin_disable: bool = false,
        /// Use of the public network: `none`, `autoclient` (DHT and HTTP routers), `dhtclient` or
        /// `delegated` (HTTP routers). `init` writes `autoclient`.
        "Routing.Type" routing_type: RoutingType = "none",
        /// URLs of at most 8 HTTP routers, ending in /routing/v1/providers.
        "Routing.DelegatedRouters" delegated_routers: Vec<String> =
            ["https://cid.contact/routing/v1/providers"] => router_urls,
        /// Whether to join the DHT for local networks instead of the public DHT, for tests.
        "Routing.LoopbackAddressesOnLanDHT" lan_dht: bool = false,
        /// Addresses of the first peers in the DHT, ending in /p2p/PEER.
        "Bootstrap" bootstrap: Vec<Multiaddr> = BOOTSTRAP => peer_addresses,
        /// Whether the node announces its pins in the DHT.
        "Provide.Enabled" provide: bool = true,
        /// Interval at which the node repeats each announcement, at most 48 hours.
        "Provide.DHT.Interval" provide_interval: Duration = "22h0m0s" => provide_interval,
        /// Number of DHT servers that receive the announcements of a slice of the pins concurrently.
        "Provide.DHT.MaxWorkers" provide_workers: usize = 16 => positive,
        /// Public addresses to announce instead of the detected addresses. An address that ends in
        /// `/tls/http` replaces that of the gateway.
        "Addresses.Announce" announce: Vec<Multiaddr> = [] => announced_addresses,
        /// Address ranges in which the node contacts only members and the origins of pins.
        "Swarm.AddrFilters" address_filters: Vec<Multiaddr> = ADDRESS_FILTERS => address_ranges,
        /// `basic` to close idle connections, or `none` to close them only for new ones.
        "Swarm.ConnMgr.Type" connection_manager: String = "basic" => connection_manager,
        /// Number of connections above which the node closes idle ones. Members do not count.
        "Swarm.ConnMgr.HighWater" high_water: usize = 96 => high_water,
        /// Number of connections at which the node stops closing idle ones, at most `HighWater`.
        "Swarm.ConnMgr.LowWater" low_water: usize = 32,
        /// Time for which a new connection does not count as idle.
        "Swarm.ConnMgr.GracePeriod" grace_period: Duration = "20s",
        /// Whether the node dials QUIC and listens for it.
        "Swarm.Transports.Network.QUIC" quic: bool = true,
        /// Whether the node dials `ws` and `wss`.
        "Swarm.Transports.Network.Websocket" websocket: bool = true,
        /// Whether the node uses relays, to reach other nodes and to be reached.
        "Swarm.Transports.Network.Relay" relay: bool = true,
        /// Whether a node without a public address announces the addresses of two relays.
        "Swarm.RelayClient.Enabled" relay_client: bool = true,
        /// Addresses of relays that replace those of the public network, ending in /p2p/PEER.
        "Swarm.RelayClient.StaticRelays" static_relays: Vec<Multiaddr> = [] => peer_addresses,
        /// Whether the node replaces a connection through a relay by a direct one.
        "Swarm.EnableHolePunching" hole_punching: bool = true,
        /// Whether a node that announces pins does not ask its router with UPnP to forward its port.
        "Swarm.DisableNatPortMap" disable_port_mapping: bool = false,
        /// Whether to download blocks from HTTP gateways that announce them.
        "HTTPRetrieval.Enabled" http_retrieval: bool = true,
        /// Maximum number of concurrent requests to these gateways, apart from 32 slow downloads.
        "HTTPRetrieval.NumWorkers" http_retrieval_workers: usize = 16 => positive,
        /// Whether the gateway serves only content of the cluster.
        "Gateway.NoFetch" gateway_no_fetch: bool = true,
        /// Whether the gateway ignores DNSLink and never looks up names in DNS.
        "Gateway.NoDNSLink" gateway_no_dnslink: bool = false,
        /// Whether the gateway reports to other IPFS nodes which peers store a CID, at
        /// `/routing/v1`. `init` writes `true`.
        "Gateway.ExposeRoutingAPI" gateway_routing_api: bool = false,
    }
}

/// First peers in the public DHT, as in Kubo.
const BOOTSTRAP: &[&str] = &[
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmQCU2EcMqAqQPR2i9bChDtGNJchTbq5TbXJJ16u19uLTa",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmbLHAnMoJPWSCR5Zhtx6BHJX9KiKNN6tpvbUcqanj75Nb",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmcZf59bWwK5XFi76CZX8cbJ4BhTzzA3gU1ZjYZcYW3dwt",
    "/dnsaddr/va1.bootstrap.libp2p.io/p2p/12D3KooWKnDdG3iXw9eTFijk3EWSunZcFi54Zka4wmtqtt6rPxc8",
    "/ip4/104.131.131.82/tcp/4001/p2p/QmaCpDMGvV2BGHeYERUEnRQAwe3N8SzbUtfsmvsqQLuvuJ",
    "/ip4/104.131.131.82/udp/4001/quic-v1/p2p/QmaCpDMGvV2BGHeYERUEnRQAwe3N8SzbUtfsmvsqQLuvuJ",
];

/// Address ranges that are not public, as in the `server` profile of Kubo.
const ADDRESS_FILTERS: &[&str] = &[
    "/ip4/10.0.0.0/ipcidr/8",
    "/ip4/100.64.0.0/ipcidr/10",
    "/ip4/127.0.0.0/ipcidr/8",
    "/ip4/169.254.0.0/ipcidr/16",
    "/ip4/172.16.0.0/ipcidr/12",
    "/ip4/192.0.0.0/ipcidr/24",
    "/ip4/192.0.2.0/ipcidr/24",
    "/ip4/192.168.0.0/ipcidr/16",
    "/ip4/198.18.0.0/ipcidr/15",
    "/ip4/198.51.100.0/ipcidr/24",
    "/ip4/203.0.113.0/ipcidr/24",
    "/ip4/240.0.0.0/ipcidr/4",
    "/ip6/::/ipcidr/3",
    "/ip6/2001:2::/ipcidr/48",
    "/ip6/2001:db8::/ipcidr/32",
    "/ip6/fc00::/ipcidr/7",
    "/ip6/fe80::/ipcidr/10",
];

section! {
    /// Pinning on the IPFS node of the peer.
    pub struct Tracker {
        /// Number of pins that the IPFS node fetches concurrently.
        concurrent_pins: usize = 10 => positive,
        /// Age up to which a pin has priority.
        priority_pin_max_age: Duration = "24h0m0s",
        /// Maximum number of queued pins.
        max_pin_queue_size: usize = 1_000_000 => positive,
    }
}

section! {
    /// Monitoring of other peers.
    pub struct Monitor {
        /// Interval of the check for expired metrics.
        check_interval: Duration = "15s" => positive,
    }
}

section! {
    /// Selection of the peers that store a pin.
    pub struct Allocator {
        /// Metrics to select by. Pins are spread over the values of each `tag:NAME`.
        allocate_by: Vec<String> = ["tag:group", "freespace"],
        /// [Rules](placement.md) for new pins without rules, by the prefix of their names.
        rules_by_name: BTreeMap<String, Rules> = {},
    }
}

section! {
    /// Metric of the free space or the repository size.
    pub struct DiskInformer {
        /// Time after which the metric expires.
        metric_ttl: Duration = "30s" => positive,
        /// Metric to publish: `freespace` or `reposize`.
        metric_type: DiskMetric = "freespace",
    }
}

section! {
    /// Metric of the number of queued pins.
    pub struct PinQueueInformer {
        /// Time after which the metric expires.
        metric_ttl: Duration = "30s" => positive,
        /// Number of queued pins that count as equal.
        weight_bucket_size: u64 = 100_000 => positive,
    }
}

section! {
    /// Metrics with the tags of the peer.
    pub struct TagsInformer {
        /// Time after which the metrics expire.
        metric_ttl: Duration = "30s" => positive,
        /// Names and values of the tags.
        tags: BTreeMap<String, String> = {"group": "default"},
    }
}

section! {
    /// Metrics for Prometheus. The REST API always serves them at `/metrics`.
    pub struct Metrics {
        /// Whether to serve the metrics on separate addresses.
        enable_stats: bool = false,
        /// Addresses for `enable_stats`.
        prometheus_endpoint: Vec<Addr> = "/ip4/127.0.0.1/tcp/8888",
    }
}

section! {
    /// Traces for an OpenTelemetry collector.
    pub struct TraceExport {
        /// Whether to send traces.
        enable_tracing: bool = false,
        /// URL of the collector (OTLP over HTTP), without `/v1/traces`.
        otlp_endpoint: String = "http://127.0.0.1:4318" => http_url,
        /// Fraction of requests to trace, from 0 to 1.
        sampling_prob: f64 = 0.3 => fraction,
        /// Name of the service in the traces.
        service_name: String = "cluster-daemon",
    }
}

section! {
    /// Repair of pins that lack copies.
    pub struct Repair {
        /// Time after which the pins of an unavailable peer or IPFS node are copied to other peers.
        grace: Duration = "5m0s",
        /// Maximum number of pins copied per second. With 0, the pace follows what the peers finish.
        pins_per_second: f64 = 0.0 => not_negative,
    }
}

section! {
    /// Web console.
    pub struct Console {
        /// Public URL of a gateway for links to content. Without it, the console copies `ipfs://` links.
        gateway: String = "" => gateway_url,
    }
}

section! {
    /// [Messages](../operate/alerts.md) about problems. Use the same values on all peers.
    @non_exhaustive
    pub struct Notifications {
        /// URL of an ntfy topic or a Slack-compatible hook. It gets a message when a problem begins and ends.
        url: Option<Secret<String>> = "" => hook_url,
        /// URL that gets a GET request in each interval, so that a service can notice silence.
        heartbeat_url: Option<Secret<String>> = "" => hook_url,
        /// Interval of these requests.
        heartbeat_interval: Duration = "1m0s" => positive,
    }
}

/// Metric that the disk informer publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskMetric {
    /// Free space of the IPFS node.
    FreeSpace,
    /// Size of the IPFS repository.
    RepoSize,
}

impl ConfigValue for DiskMetric {
    fn accepted() -> String {
        "\"freespace\" or \"reposize\"".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        match value.as_str()? {
            "freespace" => Some(Self::FreeSpace),
            "reposize" => Some(Self::RepoSize),
            _ => None,
        }
    }
}

impl ConfigValue for RoutingType {
    fn accepted() -> String {
        "\"none\", \"autoclient\", \"dhtclient\" or \"delegated\"".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        match value.as_str()? {
            "none" => Some(Self::None),
            "autoclient" => Some(Self::AutoClient),
            "dhtclient" => Some(Self::DhtClient),
            "delegated" => Some(Self::Delegated),
            _ => None,
        }
    }
}

const fn always<S: Section>(path: &'static str, variables: &'static str) -> SectionInfo {
    SectionInfo {
        path,
        variables,
        #[cfg(test)]
        help: S::HELP,
        optional: false,
        keys: S::KEYS,
    }
}

const fn optional<S: Section>(path: &'static str, variables: &'static str) -> SectionInfo {
    SectionInfo {
        optional: true,
        ..always::<S>(path, variables)
    }
}

/// All sections, in the order of a new file.
pub(super) const SECTIONS: &[SectionInfo] = &[
    always::<Cluster>("cluster", "CLUSTER"),
    always::<ConnectionManager>("cluster.connection_manager", "CLUSTER_CONNECTIONMANAGER"),
    always::<Raft>("consensus.raft", "CLUSTER_RAFT"),
    always::<Api>("api", "CLUSTER_API"),
    always::<IpfsApi>("api.ipfs", "CLUSTER_IPFSAPI"),
    optional::<Proxy>("api.ipfsproxy", "CLUSTER_IPFSPROXY"),
    optional::<ApiServer>(PINNING_SERVICE, "CLUSTER_PINSVCAPI"),
    optional::<ApiServer>("api.restapi", "CLUSTER_RESTAPI"),
    always::<Tls>("tls", "CLUSTER_TLS"),
    optional::<KuboConnector>("ipfs_connector.ipfshttp", "CLUSTER_IPFSHTTP"),
    optional::<EmbeddedIpfs>("ipfs_connector.embedded", "CLUSTER_EMBEDDED"),
    always::<Tracker>("pin_tracker.stateless", "CLUSTER_STATELESS"),
    always::<Monitor>("monitor.pubsubmon", "CLUSTER_PUBSUBMON"),
    optional::<Allocator>("allocator.balanced", "CLUSTER_BALANCED"),
    optional::<DiskInformer>("informer.disk", "CLUSTER_DISK"),
    optional::<PinQueueInformer>("informer.pinqueue", "CLUSTER_PINQUEUE"),
    optional::<TagsInformer>("informer.tags", "CLUSTER_TAGS"),
    always::<Metrics>("observations.metrics", "CLUSTER_METRICS"),
    always::<TraceExport>("observations.tracing", "CLUSTER_TRACING"),
    always::<Repair>("repair", "CLUSTER_REPAIR"),
    always::<Notifications>("notifications", "CLUSTER_NOTIFICATIONS"),
    always::<Console>("console", "CLUSTER_CONSOLE"),
];

const PINNING_SERVICE: &str = "api.pinsvcapi";

impl SectionInfo {
    /// Returns the default of a key.
    pub(super) fn default_value(&self, key: &Key) -> Value {
        // Both APIs have the same keys, but cannot share a port.
        if self.path == PINNING_SERVICE && key.name == "http_listen_multiaddress" {
            return json!("/ip4/127.0.0.1/tcp/9097");
        }
        (key.default)()
    }

    /// Returns the environment variable of a key.
    pub(super) fn variable(&self, key: &Key) -> String {
        let name = key.name.replace('_', "").replace('.', "_").to_uppercase();
        format!("{}_{name}", self.variables)
    }
}
