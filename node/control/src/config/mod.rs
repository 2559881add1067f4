//! Configuration directory of a peer: `service.json`, `identity.json` and the peerstore.
//!
//! `sections` defines the keys of `service.json`. `document` reads them from the file and from
//! environment variables. [`Config`] combines the sections and checks values that depend on each
//! other. `init` writes a new directory, and `source` fetches `service.json` from a URL.
//! `settings` contains the values of a program that embeds a peer, and `follower` those of `follow`.
//!
//! Errors name the key and valid values. Unknown keys only cause warnings.

mod checks;
mod document;
mod error;
pub mod follower;
mod go_keys;
pub mod identity;
pub mod init;
mod sections;
pub mod settings;
pub(crate) mod shared;
pub mod source;
pub mod switch;
#[cfg(test)]
mod tests;
mod tls;
pub mod values;
mod variables;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use ipfs_cluster_ipfs::embedded::{EmbeddedConfig, PublicNetwork, SwarmSettings};
use ipfs_cluster_protocol::{limits, pin::Replication, placement::Rules};
use ipfs_cluster_runtime::env::Disk;
use multiaddr::{Multiaddr, Protocol};

use self::{document::Document, sections::Section};

pub use self::{
    document::EnvVars,
    error::ConfigError,
    go_keys::{find_go_state, trusted_go_peers},
    identity::Identity,
    sections::{
        Allocator, Api, ApiServer, Cluster, ConnectionManager, Console, DiskInformer, DiskMetric,
        EmbeddedIpfs, IpfsApi, KuboConnector, Metrics, Monitor, Notifications, PinQueueInformer,
        Proxy, Raft, Repair, TagsInformer, Tls, TraceExport, Tracker,
    },
    values::{ListSource, PreSharedKey, Secret, SecretBytes},
};

/// Configuration of a peer.
#[derive(Debug, Clone)]
pub struct Config {
    /// Configuration directory.
    pub dir: PathBuf,
    /// Peer ID and private key.
    pub identity: Identity,
    /// Section `cluster`.
    pub cluster: Cluster,
    /// Section `cluster.connection_manager`.
    pub connection_manager: ConnectionManager,
    /// Section `consensus.raft`.
    pub raft: Raft,
    /// Size of the Raft log in bytes below which the peer does not truncate the log. Only
    /// simulations change this value.
    pub log_bytes_min: u64,
    /// Section `api`.
    pub api: Api,
    /// REST API, unless disabled.
    pub rest: Option<ApiServer>,
    /// Pinning Service API, unless disabled.
    pub pinning: Option<ApiServer>,
    /// IPFS proxy, unless disabled.
    pub proxy: Option<Proxy>,
    /// Section `api.ipfs`.
    pub ipfs_api: IpfsApi,
    /// Section `tls`.
    pub tls: Tls,
    /// IPFS node of the peer.
    pub ipfs: IpfsConnector,
    /// Section `pin_tracker.stateless`.
    pub tracker: Tracker,
    /// Section `monitor.pubsubmon`.
    pub monitor: Monitor,
    /// Metrics that select the peers for a pin.
    pub allocate_by: Vec<String>,
    /// Rules for new pins by the prefix of their names.
    pub rules_by_name: BTreeMap<String, Rules>,
    /// Metric of the free space, unless disabled.
    pub disk_informer: Option<DiskInformer>,
    /// Metric of the pin queue, unless disabled.
    pub pin_queue_informer: Option<PinQueueInformer>,
    /// Metrics with the tags of the peer, unless disabled.
    pub tags_informer: Option<TagsInformer>,
    /// Section `observations.metrics`.
    pub metrics: Metrics,
    /// Section `observations.tracing`.
    pub tracing: TraceExport,
    /// Section `repair`.
    pub repair: Repair,
    /// Section `console`.
    pub console: Console,
    /// Section `notifications`.
    pub notifications: Notifications,
    #[doc(hidden)]
    pub go_keys: go_keys::GoKeys,
}

/// IPFS node of a peer.
#[derive(Debug, Clone)]
pub enum IpfsConnector {
    /// Kubo node, used over its RPC API.
    Http(KuboConnector),
    /// IPFS node in the process of the peer.
    Embedded(EmbeddedIpfs),
}

impl ApiServer {
    /// Returns the identity of the separate libp2p host, if configured.
    #[must_use]
    pub fn libp2p_identity(&self) -> Option<Identity> {
        let key = self.private_key.as_ref()?;
        // The reader has reported an invalid identity.
        Identity::parse(&self.id, key.expose(), "id").ok()
    }
}

impl EmbeddedIpfs {
    /// Returns the settings of the node.
    #[must_use]
    pub fn node_config(&self) -> EmbeddedConfig {
        let listen = self.swarm_listen_multiaddress.iter();
        EmbeddedConfig {
            directory: self.repo_folder.clone(),
            listen: listen.map(ToString::to_string).collect(),
            storage_max: match self.storage_max_bytes {
                0 => u64::MAX,
                limit => limit,
            },
            pin_timeout: self.pin_timeout,
            public: self.public_network(),
        }
    }

    /// Returns the settings for the public network.
    #[must_use]
    pub fn public_network(&self) -> PublicNetwork {
        let texts = |addresses: &[Multiaddr]| addresses.iter().map(ToString::to_string).collect();
        PublicNetwork {
            routing: self.routing_type,
            bootstrap: texts(&self.bootstrap),
            delegated_routers: self.delegated_routers.clone(),
            provide: self.provide,
            provide_interval: self.provide_interval,
            provide_workers: self.provide_workers,
            announce: texts(&self.announce),
            address_filters: texts(&self.address_filters),
            http_retrieval_workers: if self.http_retrieval {
                self.http_retrieval_workers
            } else {
                0
            },
            lan_dht: self.lan_dht,
        }
    }

    /// Returns the settings for transports and connections.
    #[must_use]
    pub fn swarm_settings(&self) -> SwarmSettings {
        let mut swarm = SwarmSettings::default();
        swarm.high_water = self.high_water;
        swarm.low_water = match self.connection_manager.as_str() {
            "none" => usize::MAX,
            _ => self.low_water.min(self.high_water),
        };
        swarm.grace_period = self.grace_period;
        (swarm.quic, swarm.websocket, swarm.relay) = (self.quic, self.websocket, self.relay);
        swarm.relay_client = self.relay_client;
        swarm.static_relays = self.static_relays.iter().map(ToString::to_string).collect();
        swarm.hole_punching = self.hole_punching;
        swarm.upnp = !self.disable_port_mapping;
        swarm
    }
}

impl IpfsConnector {
    /// Returns whether the IPFS node keeps content that the cluster unpins.
    #[must_use]
    pub fn unpin_disable(&self) -> bool {
        match self {
            Self::Http(http) => http.unpin_disable,
            Self::Embedded(embedded) => embedded.unpin_disable,
        }
    }
}

/// Configuration with messages for the log.
#[derive(Debug)]
pub struct LoadedConfig {
    /// Configuration of the peer.
    pub config: Config,
    /// Unknown keys and other likely mistakes.
    pub warnings: Vec<String>,
    /// Keys of Go IPFS Cluster without effect.
    pub notes: Vec<String>,
}

/// Reads a configuration directory. Blocks the thread.
pub fn load(dir: &Path, disk: &dyn Disk, vars: &EnvVars) -> Result<LoadedConfig, ConfigError> {
    with_variables(read_file(dir, disk)?, dir, disk, vars)
}

fn read_file(dir: &Path, disk: &dyn Disk) -> Result<Document, ConfigError> {
    let path = dir.join(init::CONFIG_FILE);
    let bytes = disk
        .read(&path, limits::CONFIG_BYTES_MAX)
        .map_err(|source| ConfigError::Open {
            path: path.clone(),
            source,
        })?;
    let document = Document::parse(&path, &bytes)?;
    if document.get(source::SOURCE_KEY).is_some() {
        return Err(ConfigError::Section {
            section: source::SOURCE_KEY,
            problem: "the daemon fetches the configuration from a URL when it starts",
        });
    }
    Ok(document)
}

/// Reads a configuration directory whose `service.json` was fetched from a URL.
pub fn load_fetched(
    dir: &Path,
    disk: &dyn Disk,
    vars: &EnvVars,
    (url, bytes): (&str, &[u8]),
) -> Result<LoadedConfig, ConfigError> {
    with_variables(parse_fetched(url, bytes)?, dir, disk, vars)
}

fn parse_fetched(url: &str, bytes: &[u8]) -> Result<Document, ConfigError> {
    let document = Document::parse(Path::new(url), bytes)?;
    if document.get(source::SOURCE_KEY).is_some() {
        return Err(ConfigError::Source {
            url: url.to_owned(),
            why: "a sourced configuration cannot point to another source".to_owned(),
        });
    }
    Ok(document)
}

fn with_variables(
    mut document: Document,
    dir: &Path,
    disk: &dyn Disk,
    vars: &EnvVars,
) -> Result<LoadedConfig, ConfigError> {
    document.apply_variables(vars);
    go_keys::apply_variables(&mut document, vars);
    let identity = Identity::load(dir, disk, vars)?;
    let host = init::host_name(disk, vars);
    let mut loaded = LoadedConfig::read(&document, dir, identity, host)?;
    loaded.warnings.extend(variables::warnings(vars));
    Ok(loaded)
}

impl LoadedConfig {
    fn read(
        document: &Document,
        dir: &Path,
        identity: Identity,
        host: Option<String>,
    ) -> Result<Self, ConfigError> {
        let (unknown, without_effect) = document.unused_keys();
        let unknown = unknown.iter();
        let mut warnings = unknown
            .map(|path| format!("{path}: unknown key, ignored"))
            .collect();
        let notes = without_effect
            .into_iter()
            .map(|(reason, paths)| format!("keys without effect, {reason}: {}", paths.join(", ")));
        let reader = Reader { document, dir };
        let mut config = reader.config(identity, host, &mut warnings)?;
        reader.apply_tls(&mut config, &mut warnings)?;
        config
            .cluster
            .peer_addresses
            .append(&mut config.go_keys.addresses);
        warnings.extend(
            config
                .go_keys
                .ignored
                .iter()
                .map(|(key, step)| format!("{key} has no effect: {step}")),
        );
        if config.cluster.disable_repinning {
            warnings.push(
                "cluster.disable_repinning is true: pins on lost peers are not copied to other \
                 peers; remove the key to enable the repair"
                    .to_owned(),
            );
        }
        Ok(Self {
            config,
            warnings,
            notes: notes.collect(),
        })
    }
}

/// Combines the sections, and checks values that depend on each other.
struct Reader<'a> {
    document: &'a Document,
    dir: &'a Path,
}

impl Reader<'_> {
    fn config(
        &self,
        identity: Identity,
        host: Option<String>,
        warnings: &mut Vec<String>,
    ) -> Result<Config, ConfigError> {
        let allocator: Option<Allocator> = self.optional("allocator.balanced")?;
        let mut api: Api = self.section("api")?;
        api.allowed_hosts = lower_case(api.allowed_hosts);
        self.check_tls("api", &api.ssl_cert_file, &api.ssl_key_file)?;
        let rest = self.api_server("api.restapi", &api, warnings)?;
        let pinning = self.api_server("api.pinsvcapi", &api, warnings)?;
        Ok(Config {
            dir: self.dir.to_owned(),
            cluster: self.cluster(&identity, host, warnings)?,
            identity,
            connection_manager: self.section("cluster.connection_manager")?,
            raft: self.raft()?,
            log_bytes_min: ipfs_cluster_consensus::LOG_BYTES_MIN,
            api,
            rest,
            pinning,
            proxy: self.proxy()?,
            ipfs_api: self.section("api.ipfs")?,
            tls: self.tls()?,
            ipfs: self.ipfs(warnings)?,
            tracker: self.section("pin_tracker.stateless")?,
            monitor: self.section("monitor.pubsubmon")?,
            rules_by_name: allocator
                .as_ref()
                .map(|found| found.rules_by_name.clone())
                .unwrap_or_default(),
            allocate_by: allocator
                .map_or_else(|| vec!["freespace".to_owned()], |found| found.allocate_by),
            disk_informer: self.optional("informer.disk")?,
            pin_queue_informer: self.optional("informer.pinqueue")?,
            tags_informer: self.optional("informer.tags")?,
            metrics: self.section("observations.metrics")?,
            tracing: self.section("observations.tracing")?,
            repair: self.section("repair")?,
            console: self.section("console")?,
            notifications: self.section("notifications")?,
            go_keys: go_keys::GoKeys::read(self.document)?,
        })
    }

    fn optional<S: Section>(&self, path: &'static str) -> Result<Option<S>, ConfigError> {
        self.document.section(path, self.dir)
    }

    fn section<S: Section>(&self, path: &'static str) -> Result<S, ConfigError> {
        self.optional(path)?.ok_or(ConfigError::Section {
            section: path,
            problem: "missing section",
        })
    }

    fn cluster(
        &self,
        identity: &Identity,
        host: Option<String>,
        warnings: &mut Vec<String>,
    ) -> Result<Cluster, ConfigError> {
        // Without the section, the peer would have no secret.
        if self.document.get("cluster").is_none() {
            return Err(ConfigError::Section {
                section: "cluster",
                problem: "missing section; `ipfs-cluster-service init` writes a complete file",
            });
        }
        let mut cluster: Cluster = self.section("cluster")?;
        if cluster.secret.is_none() {
            warnings.push(
                "cluster.secret is missing: all hosts that reach this peer can join the cluster"
                    .to_owned(),
            );
        }
        if cluster.peername.is_empty() {
            cluster.peername = host.unwrap_or_else(|| {
                let id = identity.peer_id.to_string();
                let end = id.get(id.len().saturating_sub(6)..);
                format!("peer-{}", end.unwrap_or(&id))
            });
        }
        self.keep_tcp(
            "cluster.listen_multiaddress",
            &mut cluster.listen_multiaddress,
            warnings,
        )?;
        let (min, max) = (
            &mut cluster.replication_factor_min,
            &mut cluster.replication_factor_max,
        );
        for factor in [&mut *min, &mut *max] {
            // In Go IPFS Cluster, 0 stands for the default.
            if *factor == 0 {
                *factor = -1;
            }
        }
        Replication::new(*min, *max).map_err(|_| {
            let instead = "use -1 for both replication factors, or at least 1 with min <= max";
            self.document
                .invalid("cluster.replication_factor_min", instead)
        })?;
        let has_peer_id = |a: &Multiaddr| matches!(a.iter().last(), Some(Protocol::P2p(_)));
        if !cluster.peer_addresses.iter().all(has_peer_id) {
            let instead = "use addresses that end in /p2p/PEER";
            return Err(self.document.invalid("cluster.peer_addresses", instead));
        }
        Ok(cluster)
    }

    fn raft(&self) -> Result<Raft, ConfigError> {
        let has = |path| self.document.get(path).is_some();
        let problem = match (has("consensus.raft"), has("consensus.crdt")) {
            (true, true) => "more than one consensus section; remove `crdt`",
            (false, false) => "missing section `raft`, which may be empty",
            // A peer that used CRDT before continues with the defaults of Raft.
            _ => return self.section("consensus.raft"),
        };
        Err(ConfigError::Section {
            section: "consensus",
            problem,
        })
    }

    fn check_tls(
        &self,
        section: &str,
        certificate: &Option<PathBuf>,
        key: &Option<PathBuf>,
    ) -> Result<(), ConfigError> {
        let missing = match (certificate, key) {
            (Some(_), None) => "ssl_key_file",
            (None, Some(_)) => "ssl_cert_file",
            _ => return Ok(()),
        };
        let instead = "TLS requires both ssl_cert_file and ssl_key_file";
        Err(self
            .document
            .invalid(&format!("{section}.{missing}"), instead))
    }

    /// Reads the section of an API. It includes the users and the certificate of all APIs.
    fn api_server(
        &self,
        path: &'static str,
        all: &Api,
        warnings: &mut Vec<String>,
    ) -> Result<Option<ApiServer>, ConfigError> {
        let Some(mut api) = self.optional::<ApiServer>(path)? else {
            return Ok(None);
        };
        let key = |name: &str| format!("{path}.{name}");
        self.check_tls(path, &api.ssl_cert_file, &api.ssl_key_file)?;
        if api.ssl_cert_file.is_none() {
            api.ssl_cert_file.clone_from(&all.ssl_cert_file);
            api.ssl_key_file.clone_from(&all.ssl_key_file);
        }
        if let Some(users) = &all.basic_auth_credentials {
            let own = api.basic_auth_credentials.take().unwrap_or_default();
            let users = users.clone().into_iter().chain(own);
            api.basic_auth_credentials = Some(users.collect());
        }
        for (user, password) in api.basic_auth_credentials.iter().flatten() {
            let password = password.expose();
            let warning = format!(
                "basic_auth_credentials: the password of {user} starts or ends with a space or \
                 line end"
            );
            if password.trim() != password && !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        let listen = key("libp2p_listen_multiaddress");
        let has_address = !api.libp2p_listen_multiaddress.is_empty();
        let missing = match (has_address, api.id.as_str(), &api.private_key) {
            (false, "", None) => return Ok(Some(api)),
            (true, id, Some(private_key)) if !id.is_empty() => {
                Identity::parse(id, private_key.expose(), &key("id"))?;
                self.keep_tcp(&listen, &mut api.libp2p_listen_multiaddress, warnings)?;
                return Ok(Some(api));
            }
            (false, ..) => listen,
            (true, "", _) => key("id"),
            (true, ..) => key("private_key"),
        };
        let instead = "a libp2p host requires libp2p_listen_multiaddress, id and private_key";
        Err(self.document.invalid(&missing, instead))
    }

    fn proxy(&self) -> Result<Option<Proxy>, ConfigError> {
        let proxy: Option<Proxy> = self.optional("api.ipfsproxy")?;
        let is_unix = |proxy: &Proxy| {
            matches!(
                proxy.node_multiaddress,
                ipfs_cluster_runtime::env::Addr::Unix(_)
            )
        };
        if proxy.as_ref().is_some_and(|p| p.node_https && is_unix(p)) {
            let instead = "use false: connections to a unix socket have no TLS";
            return Err(self.document.invalid("api.ipfsproxy.node_https", instead));
        }
        Ok(proxy)
    }

    fn ipfs(&self, warnings: &mut Vec<String>) -> Result<IpfsConnector, ConfigError> {
        let http = self.optional("ipfs_connector.ipfshttp")?;
        let embedded: Option<EmbeddedIpfs> = self.optional("ipfs_connector.embedded")?;
        match (http, embedded) {
            (Some(http), None) => Ok(IpfsConnector::Http(http)),
            (None, Some(mut embedded)) => {
                let listen = "ipfs_connector.embedded.swarm_listen_multiaddress";
                self.keep_tcp(listen, &mut embedded.swarm_listen_multiaddress, warnings)?;
                embedded.gateway_hosts = lower_case(embedded.gateway_hosts);
                Ok(IpfsConnector::Embedded(embedded))
            }
            _ => Err(ConfigError::Section {
                section: "ipfs_connector",
                problem: "exactly one of `ipfshttp` (a Kubo node) and `embedded` (an IPFS node in \
                          this process) is required; the section may be empty",
            }),
        }
    }

    /// Removes listen addresses that do not use TCP, with a warning.
    fn keep_tcp(
        &self,
        path: &str,
        addresses: &mut Vec<Multiaddr>,
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigError> {
        addresses.retain(|address| {
            let mut parts = address.iter().skip(1);
            let is_tcp = matches!((parts.next(), parts.next()), (Some(Protocol::Tcp(_)), None));
            if !is_tcp {
                warnings.push(format!(
                    "{path}: {address} is ignored, only TCP is supported"
                ));
            }
            is_tcp
        });
        if addresses.is_empty() {
            let instead = "use at least one address /ip4/…/tcp/PORT or /ip6/…/tcp/PORT";
            return Err(self.document.invalid(path, instead));
        }
        Ok(())
    }
}

/// Host names in requests are compared in lower case.
fn lower_case(hosts: Vec<String>) -> Vec<String> {
    hosts.iter().map(|host| host.to_ascii_lowercase()).collect()
}
