//! Settings and start of a [`Peer`].

use std::{
    fmt, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use ipfs_cluster_control::config::{
    Config, ConfigError, EnvVars, IpfsConnector, Secret,
    init::{CONFIG_FILE, IpfsKind},
    settings::Settings,
    values::to_multiaddr,
};
use ipfs_cluster_ctl::client::{Credentials, Options};
use ipfs_cluster_runtime::env::{Addr, Env, real};
use multiaddr::{Multiaddr, Protocol};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{Peer, connect, pipe::pipe};
use crate::{
    PeerError,
    directory::{self, DirectoryLock},
    peer::StartOptions,
    ports::free_address,
    supervisor::Supervisor,
};

/// Maximum time for which a start waits until the peer is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// User of [`Peer::client`] in the access log, if the REST API has users.
const OWN_USER: &str = "(library)";

const SECRET: &str = "cluster.secret";
const LISTEN: &str = "cluster.listen_multiaddress";
const IPFS_LISTEN: &str = "ipfs_connector.embedded.swarm_listen_multiaddress";
const KUBO: &str = "ipfs_connector.ipfshttp.node_multiaddress";

/// Settings of a [`Peer`].
///
/// A new peer has an embedded IPFS node and a random secret. It listens for other peers on a free
/// port of 127.0.0.1, and keeps this port. It opens no HTTP port, reads no `CLUSTER_` variable,
/// and does not contact the public IPFS network.
///
/// The first start writes `service.json` with these defaults, the secret and the choice of the IPFS
/// node. All other settings override the file for one start.
#[derive(Clone)]
#[must_use = "call `start`"]
pub struct PeerBuilder {
    dir: PathBuf,
    secret: Option<String>,
    /// Type of the IPFS node, unless the directory decides.
    ipfs: Option<IpfsKind>,
    kubo: Option<Multiaddr>,
    listen: Option<SocketAddr>,
    settings: Vec<(String, Value)>,
    variables: EnvVars,
    options: StartOptions,
}

impl fmt::Debug for PeerBuilder {
    /// Omits the settings, which can contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerBuilder")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

impl PeerBuilder {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            secret: None,
            ipfs: None,
            kubo: None,
            listen: None,
            settings: Vec::new(),
            variables: EnvVars::new(),
            options: StartOptions::default(),
        }
    }

    /// Stores the content in an IPFS node inside the peer. This is the default of a new directory.
    pub fn embedded_ipfs(mut self) -> Self {
        (self.ipfs, self.kubo) = (Some(IpfsKind::Embedded), None);
        self
    }

    /// Stores the content in the Kubo node with this RPC address, such as `/ip4/127.0.0.1/tcp/5001`.
    pub fn kubo(mut self, rpc: Multiaddr) -> Self {
        (self.ipfs, self.kubo) = (Some(IpfsKind::Http), Some(rpc));
        self
    }

    /// Sets the secret that all peers of the cluster share: 64 hex digits.
    pub fn secret(mut self, secret: impl Into<String>) -> Self {
        self.secret = Some(secret.into());
        self
    }

    /// Joins the cluster of the peers with these addresses, unless the peer is already a member.
    pub fn bootstrap(mut self, addresses: impl IntoIterator<Item = Multiaddr>) -> Self {
        self.options.bootstrap.extend(addresses);
        self
    }

    /// Joins the cluster of another peer in this process, with its secret and its addresses.
    pub fn join(mut self, member: &Peer) -> Self {
        self.secret = Some(member.secret().unwrap_or_default().to_owned());
        self.bootstrap(member.multiaddrs().to_vec())
    }

    /// Lets a former member, or a peer that lost its state, form a new cluster without pins.
    pub fn start_empty(mut self) -> Self {
        self.options.start_empty = true;
        self
    }

    /// Listens for other peers at this address, such as `0.0.0.0:9096`. The embedded IPFS node uses
    /// a free port of the same IP address.
    pub fn listen(mut self, address: impl Into<SocketAddr>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Sets a key of `service.json` by its path, such as `cluster.replication_factor_min`.
    /// [`PeerBuilder::start`] rejects unknown keys and invalid values.
    pub fn set(mut self, key: impl Into<String>, value: impl Into<Value>) -> Self {
        self.settings.push((key.into(), value.into()));
        self
    }

    /// Applies the `CLUSTER_` variables in a list such as [`std::env::vars`], after all other
    /// settings.
    pub fn variables(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        self.variables.extend(variables);
        self
    }

    /// Starts the peer, which forms a cluster, joins one, or continues as a member.
    ///
    /// A new peer and the only member of a cluster also wait up to 30 seconds until they are ready.
    /// Other peers may need the start of further members; wait for them with [`Peer::ready`].
    ///
    /// # Errors
    /// Returns [`PeerError::Locked`] if the directory is in use, [`PeerError::Config`] for an invalid
    /// setting, and [`PeerError::Start`] if a port is in use or the peer cannot join.
    pub async fn start(self) -> Result<Peer, PeerError> {
        let env = real::env();
        let (lock, is_new) = Box::pin(self.prepare(&env)).await?;
        let started = Box::pin(self.start_locked(lock.clone(), &env)).await;
        if started.is_err() && is_new && !directory::is_member(&self.dir, &*env.disk) {
            // The file would keep a wrong secret. The error of the start is more important.
            let _ = env.disk.remove_file(&self.dir.join(CONFIG_FILE));
        }
        drop(lock);
        let peer = started?;
        if peer.supervisor.has_quorum {
            timeout(READY_TIMEOUT, peer.ready())
                .await
                .unwrap_or(Ok(()))?;
        }
        Ok(peer)
    }

    /// Locks the directory, and creates a missing configuration. Returns whether it was missing.
    async fn prepare(&self, env: &Env) -> Result<(DirectoryLock, bool), PeerError> {
        let failed = || PeerError::of_file(self.dir.clone());
        // Other members find a restarted peer at its former port.
        let free = free_address(env, "127.0.0.1").await.map_err(failed())?;
        let initial = self.initial_settings(&free);
        let kind = self.ipfs.unwrap_or(IpfsKind::Embedded);
        let (dir, disk) = (self.dir.clone(), env.disk.clone());
        let prepared = env.executors.serial_executor("directory").run(move || {
            let created = disk.create_dir_all(&dir);
            created.map_err(PeerError::of_file(dir.clone()))?;
            let lock = directory::lock(&dir, &*disk)?;
            // A member that lost its configuration must not get another secret.
            let is_new =
                !disk.exists(&dir.join(CONFIG_FILE)) && !directory::is_member(&dir, &*disk);
            if is_new {
                initial.init(&dir, &*disk, kind)?;
            }
            Ok((lock, is_new))
        });
        prepared.await.map_err(io::Error::other).map_err(failed())?
    }

    /// Returns the settings that the first start writes.
    fn initial_settings(&self, free: &Addr) -> Settings {
        let mut settings = Settings::default();
        settings.set(LISTEN, to_multiaddr(free));
        settings.set("cluster.mdns_interval", "0s");
        settings.set("api.restapi.http_listen_multiaddress", json!([]));
        settings.set("api.ipfsproxy", Value::Null);
        settings.set("api.pinsvcapi", Value::Null);
        match &self.kubo {
            Some(rpc) => settings.set(KUBO, rpc.to_string()),
            None => settings.set(IPFS_LISTEN, "/ip4/127.0.0.1/tcp/0"),
        }
        if let Some(secret) = &self.secret {
            settings.set(SECRET, secret.as_str());
        }
        settings
    }

    /// Returns the settings that override the file.
    fn overrides(&self, has_embedded_ipfs: bool) -> Settings {
        let mut settings = Settings::default();
        if let Some(secret) = &self.secret {
            settings.set(SECRET, secret.as_str());
        }
        if let Some(rpc) = &self.kubo {
            settings.set(KUBO, rpc.to_string());
        }
        if let Some(address) = self.listen {
            let at = |port| {
                Multiaddr::from(address.ip())
                    .with(Protocol::Tcp(port))
                    .to_string()
            };
            settings.set(LISTEN, at(address.port()));
            if has_embedded_ipfs {
                settings.set(IPFS_LISTEN, at(0));
            }
        }
        for (key, value) in &self.settings {
            settings.set(key, value.clone());
        }
        settings
    }

    async fn start_locked(&self, lock: DirectoryLock, env: &Env) -> Result<Peer, PeerError> {
        let dir: &Path = &self.dir;
        let without_ipfs = self.overrides(false);
        let mut loaded = directory::load(dir, env, &without_ipfs, &self.variables).await?;
        let has_embedded_ipfs = matches!(loaded.config.ipfs, IpfsConnector::Embedded(_));
        // A key of the embedded node would add its section to the file of a peer with Kubo.
        if has_embedded_ipfs && self.listen.is_some() {
            loaded = directory::load(dir, env, &self.overrides(true), &self.variables).await?;
        }
        let config = &mut loaded.config;
        if self.ipfs == Some(IpfsKind::Embedded) && !has_embedded_ipfs {
            return Err(PeerError::Config(ConfigError::Section {
                section: "ipfs_connector",
                problem: "the directory belongs to a peer with a Kubo node; use another directory",
            }));
        }
        let credentials = add_own_user(config)?;
        let id = config.identity.peer_id.clone();
        let secret = config.cluster.secret.as_ref();
        let secret = secret.map(|secret| Secret::new(hex::encode(secret.expose())));
        let (pipe, connections) = pipe();
        let (env, options) = (env.clone(), self.options.clone());
        let supervisor = Supervisor::start(lock, loaded, env, options, Some(connections)).await?;
        let options = Options {
            credentials,
            ..Options::default()
        };
        Ok(Peer {
            supervisor,
            id,
            dir: dir.to_owned(),
            secret,
            client: connect(&pipe, dir, options),
            pipe,
        })
    }
}

/// Adds a user with a random password to a REST API that requires a login.
fn add_own_user(config: &mut Config) -> Result<Option<Credentials>, ConfigError> {
    let rest = config.rest.as_mut().ok_or(ConfigError::Section {
        section: "api.restapi",
        problem: "missing section, which the client needs; to open no port, set \
                  http_listen_multiaddress to []",
    })?;
    let users = rest.basic_auth_credentials.as_mut();
    Ok(users.filter(|users| !users.is_empty()).map(|users| {
        let (user, password) = (OWN_USER.to_owned(), hex::encode(rand::random::<[u8; 32]>()));
        users.insert(user.clone(), Secret::new(password.clone()));
        Credentials { user, password }
    }))
}
