//! IPFS node in the process of the peer.
//!
//! ```text
//!  Embedded (impl IpfsNode) ─── pins               pinned CIDs
//!           │               ─── fetch, verify, gc  whole DAGs
//!           │               ─── transfer           copies between members
//!           ▼
//!  bitswap (client, server) ─── store              blocks on disk
//!           ▲               ─── routing, retrieval providers, and their HTTP gateways
//!  swarm (own swarm, own key)
//! ```
//!
//! The node has its own swarm, because IPFS is open to everyone and the secret closes the swarm of
//! the cluster. Members announce the addresses of their IPFS nodes to each other, and
//! the monitor in `ipfs_cluster_control` connects the nodes.

mod bitswap;
mod block_filter;
mod difference;
mod empty_directory;
pub(crate) mod fetch;
mod gc;
mod gc_guard;
mod members;
mod node;
mod pin;
mod pin_check;
mod pin_store;
mod provide;
mod public;
mod recent_blocks;
mod remove;
mod retrieval;
mod routing;
mod search_ahead;
mod store;
mod swarm;
#[cfg(test)]
pub(crate) mod tests;
mod transfer;
mod verify;
mod wanted;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use ipfs_cluster_protocol::{
    content::{hash::check_supported, path::ContentPath},
    id::{Cid, PeerId},
};
use ipfs_cluster_runtime::{
    env::{Disk, Env},
    net::{InvalidKey, KeyPair, NetError},
    scratch::Scratch,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;

pub(crate) use self::swarm::untrusted::has_only_public_hosts;
#[doc(hidden)]
pub use self::wanted::TrashedPin;
use self::{
    bitswap::Bitswap,
    members::Membership,
    pin_check::PinChecks,
    pin_store::PinStore,
    provide::Announcer,
    routing::{Finder, Routing},
    search_ahead::SearchAhead,
    store::BlockStore,
    swarm::{IpfsSwarm, KnownServers},
    transfer::Transfers,
};
pub use self::{
    members::{Members, PinSources},
    pin_check::PinCheck,
    pin_store::{PinDepth, PinRecord},
    public::{PublicNetwork, RoutingType, SwarmSettings},
    remove::BlockRemoval,
    retrieval::{GatewaySource, OriginGateways, is_http_address, server_url},
    store::StoreError,
    swarm::{ConnectedPeer, EntryPoint, PeerIdentity, Traffic, check_bootstrap, check_routers},
    transfer::PinOrigins,
    verify::VerifyEvent,
    wanted::WantedPins,
};
use super::{
    BlockSource, IpfsError, IpfsStream,
    denylist::{Denylist, Subject},
};

/// Version of the directory layout, in the file `format`.
pub const FORMAT: &str = "4";
/// Previous versions: without packs, without `pins.redb`, and without an index. This version can use such directories
/// as they are.
const PREVIOUS_FORMATS: [&str; 3] = ["1", "2", "3"];
/// Maximum size of the files `format` and `key` in bytes.
const METADATA_BYTES_MAX: u64 = 64 * 1024;
/// Name and version of the node, as other nodes, HTTP routers and gateways see them.
pub const USER_AGENT: &str = concat!("ipfs-cluster-embedded/", env!("CARGO_PKG_VERSION"));
/// Key of `service.json` for [`EmbeddedConfig::storage_max`].
pub const STORAGE_LIMIT_KEY: &str = ipfs_cluster_protocol::api::failure::STORAGE_LIMIT_KEY;
/// Number of pins that are read from the table at once.
const PINS_PER_PAGE: usize = 1024;

/// Configuration of the embedded node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EmbeddedConfig {
    /// Directory of the private key, the blocks and the pins. The first start creates the
    /// directory.
    pub directory: PathBuf,
    /// Multiaddrs of TCP and QUIC to listen on. Without one of QUIC, it uses the ports of TCP.
    pub listen: Vec<String>,
    /// Maximum size of all blocks in bytes.
    pub storage_max: u64,
    /// Time without a new block after which a pin fails.
    pub pin_timeout: Duration,
    /// Use of the public network.
    pub public: PublicNetwork,
}

impl EmbeddedConfig {
    /// Returns a configuration for tests: a free port on loopback, 1 GiB, a pin timeout of one
    /// minute and no public network.
    #[must_use]
    pub fn on_loopback(directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: directory.into(),
            listen: vec!["/ip4/127.0.0.1/tcp/0".into()],
            storage_max: 1 << 30,
            pin_timeout: Duration::from_secs(60),
            public: PublicNetwork::default(),
        }
    }
}

/// Error of starting the embedded node.
#[derive(Debug, thiserror::Error)]
pub enum EmbeddedError {
    /// Another process uses the directory.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// A newer version created the directory.
    #[error(
        "{} has format {found:?}, but this version supports {FORMAT:?}: upgrade, or choose another directory",
        path.display()
    )]
    Format {
        /// Directory of the node.
        path: PathBuf,
        /// Content of the file `format`.
        found: String,
    },
    /// The private key is invalid.
    #[error(
        "{}: {why}; restore the file from a backup, or remove it to give the node another peer ID",
        path.display()
    )]
    Key {
        /// File of the key.
        path: PathBuf,
        /// Error of decoding the key.
        why: InvalidKey,
    },
    /// The swarm did not start.
    #[error("failed to start the IPFS node: {0}")]
    Net(#[from] NetError),
    /// The disk failed, or the pins are damaged.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Embedded IPFS node. The node stops when the value is dropped, or with [`Embedded::shutdown`].
#[derive(Debug)]
pub struct Embedded {
    swarm: IpfsSwarm,
    bitswap: Bitswap,
    store: BlockStore,
    pins: PinStore,
    /// Pins that garbage collection must also respect.
    wanted: Option<Arc<dyn WantedPins>>,
    pin_checks: PinChecks,
    scratch: Scratch,
    announcer: Announcer,
    routing: Routing,
    search_ahead: SearchAhead,
    transfers: Transfers,
    denylist: Denylist,
    membership: Membership,
    dht_servers: KnownServers,
    pin_timeout: Duration,
    /// Permits only one garbage collection at a time.
    gc_lock: Arc<tokio::sync::Mutex<()>>,
    /// Number of blocks in the trash that the latest collection of a client has removed.
    collected_trash: Arc<std::sync::atomic::AtomicU64>,
    /// Event loop of the swarm, and periodic tasks.
    tasks: Mutex<JoinSet<()>>,
    _lock: DirectoryLock,
}

/// Prevents other processes from using the directory.
#[derive(Clone)]
struct DirectoryLock(#[expect(dead_code, reason = "held, not read")] Arc<dyn Send + Sync>);

impl fmt::Debug for DirectoryLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirectoryLock")
    }
}

/// Starts an embedded node without a cluster.
pub async fn start(config: EmbeddedConfig, env: &Env) -> Result<Arc<Embedded>, EmbeddedError> {
    start_with(
        config,
        &SwarmSettings::default(),
        None,
        Denylist::default(),
        env,
    )
    .await
}

/// Starts the embedded node of a peer. Garbage collection keeps the pins that the cluster wants.
pub async fn start_in_cluster(
    config: EmbeddedConfig,
    wanted: Arc<dyn WantedPins>,
    denylist: Denylist,
    env: &Env,
) -> Result<Arc<Embedded>, EmbeddedError> {
    start_with(
        config,
        &SwarmSettings::default(),
        Some(wanted),
        denylist,
        env,
    )
    .await
}

/// Starts an embedded node with other transports and limits. A node in a cluster has wanted pins.
pub async fn start_with(
    config: EmbeddedConfig,
    settings: &SwarmSettings,
    wanted: Option<Arc<dyn WantedPins>>,
    denylist: Denylist,
    env: &Env,
) -> Result<Arc<Embedded>, EmbeddedError> {
    start_boxed(config, settings, wanted, denylist, env).await
}

/// The box keeps the crates of the callers from compiling the node again.
fn start_boxed<'a>(
    config: EmbeddedConfig,
    settings: &'a SwarmSettings,
    wanted: Option<Arc<dyn WantedPins>>,
    denylist: Denylist,
    env: &'a Env,
) -> BoxFuture<'a, Result<Arc<Embedded>, EmbeddedError>> {
    Box::pin(async move {
        let (key, lock) = load_key(&config.directory, env).await?;
        let store = BlockStore::open(config.directory.clone(), config.storage_max, env).await?;
        let (swarm, event_loop) =
            swarm::start(&key, &config.listen, &config.public, settings, env).await?;
        let pins = PinStore::open(&config.directory, lock.clone(), store.written(), env).await?;
        let routing = Routing::new(&config.public, swarm.clone(), env);
        let finder = Finder::new(&config.public, &routing, &swarm, env);
        let search_ahead = SearchAhead::new(finder.clone());
        let finder = finder.map(|finder| Arc::new(finder) as _);
        let bitswap = Bitswap::new(
            store.clone(),
            Arc::new(swarm.clone()),
            finder,
            denylist.clone(),
        );
        let (membership, dht_servers) =
            (Membership::new(wanted.is_some()), KnownServers::default());
        let transfers = Transfers::new(
            store.clone(),
            bitswap.clone(),
            Arc::new(swarm.clone()),
            OriginGateways::new(env.connect.clone()).with_filter(swarm.address_filter()),
            denylist.clone(),
            membership.clone(),
        );
        let mut tasks = JoinSet::new();
        tasks.spawn(event_loop.run(Some((bitswap.clone(), transfers.clone()))));
        tasks.spawn(swarm.clone().traverse_nat(env.clone()));
        tasks.spawn(load_store(store.clone(), pins.clone()));
        let path = config.directory.join("dht-servers");
        let known = dht_servers.clone();
        tasks.spawn(known.run(swarm.clone(), path, membership.clone(), env.clone()));
        let announcer = Announcer::open(
            config.directory.join("announced"),
            &config.public,
            Arc::new(swarm.clone()),
            pins.clone(),
            membership.clone(),
            denylist.clone(),
            env,
        );
        let announcer = announcer.await;
        tasks.spawn(announcer.clone().run());
        let node = Arc::new(Embedded {
            swarm,
            bitswap,
            store,
            pins,
            wanted,
            pin_checks: PinChecks::default(),
            scratch: Scratch::new(env, &config.directory),
            announcer,
            routing,
            search_ahead,
            transfers,
            denylist,
            membership,
            dht_servers,
            pin_timeout: config.pin_timeout,
            gc_lock: Arc::default(),
            collected_trash: Arc::default(),
            tasks: Mutex::new(tasks),
            _lock: lock,
        });
        node.start_upkeep(gc::Erasure::new(config.directory.join("erased"), env));
        Ok(node)
    })
}

async fn load_store(store: BlockStore, pins: PinStore) {
    // Only the pins tell whether the packs are outdated. An upgrade loads them slowly, but checks them anyway.
    if store.damage().is_resolved() {
        pins.wait_for_load().await;
    }
    store.count_blocks_with_retry().await;
}

/// Opens the directory of a node.
async fn load_key(dir: &Path, env: &Env) -> Result<(KeyPair, DirectoryLock), EmbeddedError> {
    let (disk, opened_dir) = (env.disk.clone(), dir.to_path_buf());
    let executor = env.executors.serial_executor("ipfs-dir");
    let opened = executor.run(move || open_directory(&*disk, &opened_dir));
    let (key, lock) = opened.await.map_err(StoreError::from)??;
    let path = dir.join("key");
    let key = KeyPair::from_protobuf(&key).map_err(|why| EmbeddedError::Key { path, why })?;
    Ok((key, lock))
}

/// Locks the directory, checks its format and returns the private key. Creates missing files.
fn open_directory(disk: &dyn Disk, dir: &Path) -> Result<(Vec<u8>, DirectoryLock), EmbeddedError> {
    let created = disk.create_dir_all(dir);
    created.map_err(|e| StoreError::io(dir, &e))?;
    let lock = disk.lock(&dir.join("lock")).map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => EmbeddedError::InUse(dir.to_path_buf()),
        _ => StoreError::io(dir, &e).into(),
    })?;
    check_format(disk, dir)?;
    let path = dir.join("key");
    let failed = |e| StoreError::io(&path, &e);
    let key = if disk.exists(&path) {
        disk.read(&path, METADATA_BYTES_MAX).map_err(failed)?
    } else {
        let key = KeyPair::generate()
            .to_protobuf()
            .expect("an Ed25519 key has a protobuf form");
        disk.write_atomic(&path, &key).map_err(failed)?;
        key
    };
    Ok((key, DirectoryLock(lock.into())))
}

/// Writes the format of this version, unless a newer version created the directory.
fn check_format(disk: &dyn Disk, dir: &Path) -> Result<(), EmbeddedError> {
    let path = dir.join("format");
    let failed = |e| StoreError::io(&path, &e);
    if disk.exists(&path) {
        let found = disk.read(&path, METADATA_BYTES_MAX).map_err(failed)?;
        let found = String::from_utf8_lossy(&found).trim().to_string();
        if found == FORMAT {
            return Ok(());
        }
        if !PREVIOUS_FORMATS.contains(&found.as_str()) {
            let path = dir.to_path_buf();
            return Err(EmbeddedError::Format { path, found });
        }
    }
    let written = disk.write_atomic(&path, FORMAT.as_bytes());
    Ok(written.map_err(failed)?)
}

impl Embedded {
    fn start_upkeep(self: &Arc<Self>, erasure: gc::Erasure) {
        let mut tasks = self.tasks.lock();
        let store = self.store.clone();
        tasks.spawn(async move { store.keep_files().await });
        tasks.spawn(gc::run_automatic_gc(Arc::downgrade(self), erasure));
        tasks.spawn(verify::replace_corrupt_blocks(Arc::downgrade(self)));
    }

    /// Reports a request of a client. With many of them, repair, drain and balance leave most of the node to clients.
    pub fn client_seen(&self) {
        self.store.client_load().add_request();
    }

    /// Returns the peer ID in the IPFS network.
    pub fn peer_id(&self) -> &PeerId {
        self.swarm.peer()
    }

    /// Returns the place for temporary files.
    #[doc(hidden)]
    #[must_use]
    pub fn scratch(&self) -> Scratch {
        self.scratch.clone()
    }

    /// Returns the multiaddrs of the node, with `/p2p/`. The public ones come last, because members
    /// usually share a network.
    pub fn addresses(&self) -> Vec<String> {
        let mut addresses = self.swarm.addresses();
        for address in self.swarm.public_addresses() {
            let address = format!("{address}/p2p/{}", self.peer_id());
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Starts or ends the announcement of the gateway as an address of this node.
    pub async fn announce_gateway(&self, address: multiaddr::Multiaddr, is_announced: bool) {
        self.swarm.set_public(address, is_announced).await;
    }

    /// Stops the node: closes the swarm, fails pending fetches, and waits for running writes.
    pub async fn shutdown(&self) {
        self.bitswap.close();
        self.transfers.set_members(&[]);
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        self.store.flush().await;
        self.announcer.flush().await;
        self.pins.close().await;
    }

    /// Returns whether the store contains a block.
    pub async fn has_block(&self, cid: Cid) -> Result<bool, IpfsError> {
        let sizes = self.store.block_sizes(vec![cid]).await?;
        Ok(sizes.into_iter().all(|size| size.is_some()))
    }

    /// Returns the blocks of the local store and of the other members, for one request. The node
    /// does not store the blocks of other members.
    pub fn cluster_blocks(&self) -> Arc<dyn BlockSource> {
        Arc::new(self.bitswap.member_session())
    }

    /// Returns the blocks of the local store only, for one request.
    pub fn local_blocks(&self) -> Arc<dyn BlockSource> {
        Arc::new(LocalBlocks {
            store: self.store.clone(),
            denylist: self.denylist.clone(),
        })
    }

    /// Returns the number of removed blocks and of changes of the denylist since the start. Caches of
    /// content compare it.
    pub fn removals(&self) -> u64 {
        self.store.removals() + self.denylist.version()
    }

    /// Returns the connected peers.
    pub fn connected_peers(&self) -> Vec<ConnectedPeer> {
        self.swarm.connected_peers()
    }

    /// Returns the protocols that the node offers to connected peers, sorted by name.
    pub fn protocols(&self) -> Vec<String> {
        self.swarm.protocols()
    }

    /// Returns the bytes that the node has exchanged with other IPFS nodes.
    pub fn traffic(&self) -> Traffic {
        self.swarm.traffic()
    }

    /// Returns the direct or recursive pin of a CID.
    pub async fn pin_record(&self, cid: &Cid) -> Result<Option<PinRecord>, IpfsError> {
        Ok(self.pins.get(cid).await?)
    }

    /// Returns all pins, in the order of their encoded CIDs.
    pub fn pin_records(&self) -> IpfsStream<(Cid, PinRecord)> {
        let pins = self.pins.clone();
        let pages = stream::try_unfold(Some(None), move |position| {
            let pins = pins.clone();
            async move {
                let Some(after) = position else {
                    return Ok(None);
                };
                let page = pins.page(after, PINS_PER_PAGE).await?;
                let pins = stream::iter(page.pins.into_iter().map(Ok));
                Ok::<_, IpfsError>(Some((pins, page.next.map(Some))))
            }
        });
        pages.try_flatten().boxed()
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        self.bitswap.close();
        self.transfers.set_members(&[]);
    }
}

#[derive(Debug)]
struct LocalBlocks {
    store: BlockStore,
    denylist: Denylist,
}

#[async_trait]
impl BlockSource for LocalBlocks {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        check_supported(cid)?;
        self.denylist.check_cid(cid)?;
        let block = self.store.get(cid).await?;
        let block = block.or_else(|| empty_directory::block_of(cid));
        block.ok_or_else(|| {
            IpfsError::NotFound(format!(
                "block was not found locally (offline): ipld: could not find {cid}"
            ))
        })
    }

    fn check_path(&self, path: &ContentPath) -> Result<(), IpfsError> {
        self.denylist.check(&Subject::of_path(path))
    }
}
