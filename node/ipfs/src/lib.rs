//! IPFS node of a peer: the trait [`IpfsNode`], and its implementations [`embedded`] and [`kubo`].
//!
//! `read`, `links` and `export` read files, directories and DAGs through the [`BlockSource`] of either
//! implementation. `integrity` hashes them, and `denylist` decides which content the node refuses.
//! `copy` stores a DAG from another source.

mod capacity;
#[doc(hidden)]
pub mod changed_paths;
pub mod copy;
pub mod denylist;
pub mod embedded;
pub mod export;
mod frontier;
pub mod integrity;
pub mod ipns;
pub mod kubo;
pub mod links;
pub mod read;
pub mod size;
#[doc(hidden)]
pub mod uploaded;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, LazyLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{future::join_all, stream::BoxStream};
use indexmap::IndexMap;
use ipfs_cluster_protocol::{
    api::{
        explain::DiscoveryStatus,
        network::{ProviderSearch, Reachability},
        peers::SparedBlocks,
        time::format_go_duration,
    },
    content::{
        Block,
        hash::{VerifyError, verify},
        path::{ContentPath, PathError},
    },
    id::{Cid, PeerId},
    limits::DAG_SEEN_MAX,
    pin::PinMode,
    rpc::PinAnnouncement,
};
use tokio::{
    sync::{broadcast, watch},
    task::JoinSet,
};

pub use self::capacity::Capacity;
use self::{
    denylist::Denylist,
    integrity::{SourceBlocks, StoredBlocks},
};

/// Next step for a full store.
#[doc(hidden)]
pub const FREE_TRASH: &str =
    "free removed content with `ipfs-cluster-ctl trash empty` and `ipfs gc`";

/// Error of an operation of the IPFS node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IpfsError {
    /// The node does not respond, or its response is invalid.
    #[error("{0}")]
    Unreachable(String),
    /// The node rejected the request.
    #[error("{0}")]
    Rejected(String),
    /// A path contains a name that does not exist.
    #[error("{0}")]
    NotFound(String),
    /// No block arrived within this time.
    #[error("no progress for {}", format_go_duration(*.0))]
    Stalled(Duration),
    /// The CID is not pinned, or only as part of another pin.
    #[error("not pinned or pinned indirectly")]
    NotPinned,
    /// A rule denies the content.
    #[error("{path} is denied by {list}")]
    Denied {
        /// Requested content.
        path: String,
        /// Name of the list with the rule.
        list: String,
    },
}

impl IpfsError {
    pub fn rejected(reason: impl fmt::Display) -> Self {
        Self::Rejected(reason.to_string())
    }
}

impl From<VerifyError> for IpfsError {
    fn from(error: VerifyError) -> Self {
        Self::rejected(error)
    }
}

impl From<PathError> for IpfsError {
    fn from(error: PathError) -> Self {
        match error {
            PathError::NoLink { .. } | PathError::NotADirectory(_) => {
                Self::NotFound(error.to_string())
            }
            _ => Self::rejected(error),
        }
    }
}

/// Identity of an IPFS node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// Peer ID in the IPFS network.
    pub id: PeerId,
    /// Multiaddrs with `/p2p/`.
    pub addresses: Vec<String>,
}

/// Size of the node's block store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepoStat {
    /// Used bytes.
    pub repo_size: u64,
    /// Maximum in bytes. The embedded node reports its [capacity](Capacity).
    pub storage_max: u64,
}

/// Announcements of the node on the public IPFS network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncementTotals {
    /// Number of addresses at which other IPFS nodes reach the node.
    pub public_addresses: usize,
    /// Clients that the records serve. `None` without a public address and after repeated failures.
    pub reach: Option<Reach>,
    /// Estimated number of pins that other nodes can find at this node.
    pub announced: usize,
    /// Estimated number of pins that the node has yet to announce or to leave to other members.
    pub pending: usize,
    /// Number of successful announcements of pins since the start.
    pub succeeded: u64,
    /// Number of failed announcements of pins since the start.
    pub failed: u64,
    /// Number of records that servers confirmed since the start.
    pub records: u64,
    /// Number of servers that confirmed records within the last interval.
    pub servers: usize,
    /// Number of slices into which the node divides its pins.
    pub slices: usize,
    /// Number of slices that are not due.
    pub slices_done: usize,
    /// Estimated time for the due slices.
    pub time_left: Option<Duration>,
    /// Time for which the oldest due slice has waited.
    pub delay: Duration,
    /// Error of the last announcement.
    pub error: Option<String>,
}

/// Kinds of the public addresses of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Reach {
    /// Whether IPFS nodes can connect.
    pub libp2p: bool,
    /// Whether browsers can connect.
    pub https: bool,
}

impl Reach {
    /// Returns `None` if there are no addresses.
    fn of(addresses: &[String]) -> Option<Self> {
        let has = |is_http| {
            addresses
                .iter()
                .any(|a| embedded::is_http_address(a) == is_http)
        };
        let (libp2p, https) = (has(false), has(true));
        (libp2p || https).then_some(Self { libp2p, https })
    }

    /// Returns whether this node serves all clients that the other node serves.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        (self.libp2p || !other.libp2p) && (self.https || !other.https)
    }
}

/// Event of a garbage collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GcEvent {
    /// The node removed a block.
    Removed(Cid),
    /// The node failed to remove a block.
    Failed(String),
}

/// Progress of a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PinProgress {
    /// Blocks found or fetched so far.
    pub blocks: u64,
    /// Bytes of these blocks, or 0 if the node does not report them.
    pub bytes: u64,
}

/// Request to pin a CID on the IPFS node.
#[derive(Debug, Clone)]
pub struct NodePinRequest {
    /// Root of the pinned DAG.
    pub cid: Cid,
    /// Recursive or direct.
    pub mode: PinMode,
    /// Whether a recursive pin ends at the links of the root. A shard lists inner nodes, and other
    /// shards contain the blocks below them.
    pub links_only: bool,
    /// Name of the pin. May be empty.
    pub name: String,
    /// Existing pin that shares most blocks with the new one.
    pub update_from: Option<Cid>,
}

impl NodePinRequest {
    /// Creates a request without a previous pin.
    #[must_use]
    pub fn new(cid: Cid, mode: PinMode, name: &str) -> Self {
        Self {
            cid,
            mode,
            links_only: false,
            name: name.to_owned(),
            update_from: None,
        }
    }
}

/// Streamed response of the node. The stream ends after an error.
pub type IpfsStream<T> = BoxStream<'static, Result<T, IpfsError>>;

/// Data of a node that the cluster does not replicate.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct OwnData {
    /// Root of the mutable files, unless there are none.
    pub files: Option<Cid>,
    /// Labels of the keys, with their IPNS names.
    pub keys: Vec<(String, String)>,
}

/// IPFS node that stores the content of the cluster. Each call has its own timeout.
#[async_trait]
pub trait IpfsNode: Send + Sync + fmt::Debug {
    /// Returns the identity and the addresses of the node.
    async fn id(&self) -> Result<NodeInfo, IpfsError>;

    /// Returns the version of the node.
    async fn version(&self) -> Result<String, IpfsError>;

    /// Pins a CID. Returns when the node has stored every block of the pin.
    ///
    /// The node calls `progress` as blocks arrive. Dropping the future stops the fetch.
    ///
    /// # Errors
    /// Returns [`IpfsError::Stalled`] if no block arrives within the configured timeout.
    async fn pin(
        &self,
        request: NodePinRequest,
        progress: Box<dyn FnMut(PinProgress) + Send>,
    ) -> Result<(), IpfsError>;

    /// Returns the number of concurrent calls of [`Self::fetch_root`] that the node can use. The number
    /// is 0 for Kubo.
    fn roots_ahead(&self) -> usize {
        0
    }

    /// Finds and stores the root block of a pin, so that [`Self::pin`] starts with a provider. The call
    /// waits while other searches run.
    ///
    /// # Errors
    /// Returns [`IpfsError::Stalled`] if no node sends the block.
    async fn fetch_root(&self, _cid: Cid, _origins: &[String]) -> Result<(), IpfsError> {
        Ok(())
    }

    /// Lets the node fetch a pin from the gateways among its origins, while the result exists. Returns
    /// `None` if the node cannot use gateways.
    fn use_origins(&self, _root: Cid, _origins: &[String]) -> Option<Arc<embedded::PinOrigins>> {
        None
    }

    /// Returns the time since the last block of a running pin, if the node has searched in vain for the next ones. The
    /// caller keeps the result of [`Self::use_origins`]. Kubo does not tell.
    fn time_without_source(&self, _root: &Cid) -> Option<Duration> {
        None
    }

    /// Returns those origins of tenants that the node may use, in the form for [`Self::use_origins`]. Kubo
    /// gets only public IP addresses.
    async fn admit_origins(&self, mut origins: Vec<String>) -> Vec<String> {
        origins.retain(|origin| embedded::has_only_public_hosts(origin));
        origins
    }

    /// Returns the results of the latest searches for a block, if the node still knows them.
    fn provider_search(&self, _cid: &Cid) -> Option<ProviderSearch> {
        None
    }

    /// Returns whether [`Self::pin_local`] may succeed, because the node has the root block.
    async fn may_pin_local(&self, _cid: Cid) -> bool {
        false
    }

    /// Returns whether the node knows without I/O that it cannot pin a CID locally.
    #[doc(hidden)]
    fn must_fetch(&self, _cid: &Cid) -> bool {
        false
    }

    /// Pins a CID if the node already stores every block of the pin. Otherwise, returns false and
    /// changes nothing. The node does not use the network.
    ///
    /// A Kubo node cannot do this and always returns false.
    async fn pin_local(&self, _request: NodePinRequest) -> Result<bool, IpfsError> {
        Ok(false)
    }

    /// Removes a pin. Returns [`IpfsError::NotPinned`] if there is none.
    async fn unpin(&self, cid: Cid) -> Result<(), IpfsError>;

    /// Returns the mode of the direct or recursive pin of a CID.
    async fn pin_mode(&self, cid: Cid) -> Result<Option<PinMode>, IpfsError>;

    /// Returns why the content of a pin is incomplete, or `None` if the node has all blocks. Returns
    /// [`IpfsError::NotPinned`] if there is no pin. Kubo does not report this.
    async fn missing_content(&self, _cid: Cid) -> Result<Option<String>, IpfsError> {
        Ok(None)
    }

    /// Returns the blocks on the disk of the node, for [`integrity::PinWalk`].
    fn stored_blocks(&self) -> Arc<dyn StoredBlocks> {
        Arc::new(SourceBlocks(self.block_source()))
    }

    /// Returns the number of times at which the node found damage that may concern any pin. The
    /// caller then checks all pins with [`Self::missing_content`].
    fn damage_reports(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }

    /// Returns a channel that changes with each request to which the node has not responded.
    #[doc(hidden)]
    fn unanswered_requests(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }

    /// Returns the channel in which a further client of Kubo reports corrupt blocks.
    #[doc(hidden)]
    fn block_events(&self) -> broadcast::Sender<integrity::BlockEvent> {
        broadcast::Sender::new(1)
    }

    /// Returns whether the node has a pin that covers a mode.
    #[doc(hidden)]
    async fn has_copy(&self, cid: Cid, mode: PinMode) -> Result<bool, IpfsError> {
        Ok((self.pin_mode(cid).await?).is_some_and(|found| found.covers(mode)))
    }

    /// Returns the data that the node keeps apart from its pins.
    #[doc(hidden)]
    async fn own_data(&self) -> Result<OwnData, IpfsError> {
        Ok(OwnData::default())
    }

    /// Returns whether the node hashes the stored blocks that it gives to its own clients.
    #[doc(hidden)]
    async fn hashes_reads(&self) -> Result<bool, IpfsError> {
        Ok(true)
    }

    /// Returns whether the node knows of damage that it has not repaired yet.
    #[doc(hidden)]
    fn has_damage(&self) -> bool {
        false
    }

    /// Like [`Self::has_damage`], but the first check of a new or upgraded store does not count.
    #[doc(hidden)]
    fn has_found_damage(&self) -> bool {
        false
    }

    /// Returns whether the node is fetching corrupt blocks again. It reports damage only if that fails.
    #[doc(hidden)]
    fn replaces_blocks(&self) -> bool {
        false
    }

    /// Records that a check found all pins complete. The check started after this number of damage
    /// reports.
    fn set_damage_checked(&self, _reports: u64) {}

    /// Returns the progress of a start in percent, until the node serves blocks.
    #[doc(hidden)]
    fn loading(&self) -> Option<usize> {
        None
    }

    /// Fails with [`IpfsError::Rejected`] if the store accepts no blocks although it has space. The
    /// call is cheap as long as writes succeed.
    #[doc(hidden)]
    async fn check_writes(&self) -> Result<(), IpfsError> {
        Ok(())
    }

    /// Returns whether the node confirms that it does not store a block.
    #[doc(hidden)]
    async fn lacks_block(&self, _cid: Cid) -> bool {
        false
    }

    /// Returns whether the node has entry points of a DHT, and reaches none of its servers.
    #[doc(hidden)]
    fn is_outside_dht(&self) -> bool {
        false
    }

    /// Lists all direct and recursive pins. Kubo can list a CID with both modes.
    async fn pins(&self) -> Result<IpfsStream<(Cid, PinMode)>, IpfsError>;

    /// Returns the size of the block store.
    async fn repo_stat(&self) -> Result<RepoStat, IpfsError>;

    /// Returns the bytes that the node can still store. Free space on the disk may reduce the
    /// value.
    async fn free_space(&self) -> Result<u64, IpfsError> {
        let stat = self.repo_stat().await?;
        Ok(stat.storage_max.saturating_sub(stat.repo_size))
    }

    /// Returns the space for blocks, and what limits it.
    async fn capacity(&self) -> Result<Capacity, IpfsError> {
        let stat = self.repo_stat().await?;
        Ok(Capacity::of_limit(stat.storage_max, stat.repo_size, None))
    }

    /// Removes the blocks that belong to no pin.
    async fn repo_gc(&self) -> Result<IpfsStream<GcEvent>, IpfsError>;

    /// Like [`Self::repo_gc`], but keeps the stored blocks of these pins, which may be incomplete. Removes nothing if it
    /// cannot keep them. The embedded node finds such pins itself.
    #[doc(hidden)]
    async fn repo_gc_sparing(
        &self,
        _pins: &[(Cid, PinMode)],
    ) -> Result<IpfsStream<GcEvent>, IpfsError> {
        Err(IpfsError::rejected("the node spares only its pins"))
    }

    /// Returns the blocks without a pin that the latest garbage collection has kept.
    fn spared_blocks(&self) -> SparedBlocks {
        SparedBlocks::default()
    }

    /// Returns the number of blocks in the trash that the latest garbage collection of a client has removed.
    #[doc(hidden)]
    fn collected_trash(&self) -> u64 {
        0
    }

    /// Connects the node to a multiaddr with `/p2p/`.
    async fn swarm_connect(&self, address: String) -> Result<(), IpfsError>;

    /// Connects the node to one peer, at all of these multiaddrs with `/p2p/` together.
    async fn connect_peer(&self, addresses: Vec<String>) -> Result<(), IpfsError> {
        let results = join_all(addresses.into_iter().map(|a| self.swarm_connect(a))).await;
        let best = results.into_iter().min_by_key(Result::is_err);
        best.unwrap_or_else(|| Err(IpfsError::rejected("no address")))
    }

    /// Returns how other nodes reach this node. Returns `None` for Kubo, and for a node that announces
    /// nothing.
    fn reachability(&self) -> Option<Reachability> {
        None
    }

    /// Returns the connected peers.
    async fn swarm_peers(&self) -> Result<Vec<PeerId>, IpfsError>;

    /// Reports the IPFS nodes of the other members, which a node exempts from its connection
    /// limits.
    fn set_members(&self, _members: &[PeerId]) {}

    /// Lets the node share announcements and DHT servers with the other members.
    fn join_cluster(&self, _members: Arc<dyn embedded::Members>) {}

    /// Returns DHT servers that the node knows, as multiaddrs with `/p2p/`.
    fn dht_servers(&self) -> Vec<String> {
        Vec::new()
    }

    /// Announces a pin soon, because its announcers may have changed.
    fn announce_again(&self, _cid: &Cid) {}

    /// Returns whether nodes outside the cluster can find a pin. Kubo does not report this.
    async fn announcement(&self, _cid: &Cid) -> PinAnnouncement {
        DiscoveryStatus::Kubo.into()
    }

    /// Returns the announcements of the node, or `None` if they are disabled or unknown.
    fn announcement_totals(&self) -> Option<AnnouncementTotals> {
        None
    }

    /// Returns the rules for content that the node refuses.
    fn denylist(&self) -> &Denylist {
        static EMPTY: LazyLock<Denylist> = LazyLock::new(Denylist::default);
        &EMPTY
    }

    /// Sends the signed record of an IPNS name to the DHT.
    async fn put_name_record(&self, _name: &PeerId, _record: &[u8]) -> Result<(), IpfsError> {
        Err(IpfsError::rejected("the IPFS node does not support IPNS"))
    }

    /// Returns the records of an IPNS name that the network has. The caller verifies them.
    async fn name_records(&self, _name: &PeerId) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// Starts an upload.
    fn begin_upload(&self) -> Box<dyn Upload>;

    /// Verifies blocks and stores them as one upload.
    async fn block_put(&self, blocks: Vec<Block>) -> Result<(), IpfsError> {
        for block in &blocks {
            verify(&block.cid, &block.data)?;
        }
        let upload = self.begin_upload();
        upload.put(blocks).await?;
        upload.complete();
        Ok(())
    }

    /// Returns the blocks of the local store and of the network, for one request.
    fn block_source(&self) -> Arc<dyn BlockSource>;

    /// Returns the blocks like [`Self::block_source`], for a pin that other members fetch, too.
    fn pin_source(&self, _root: Cid) -> Arc<dyn BlockSource> {
        self.block_source()
    }

    /// Returns the blocks like [`Self::block_source`], for a client that waits. The embedded node ends
    /// the search for a block that no node offers, and names the cause.
    fn client_source(&self) -> Arc<dyn BlockSource> {
        self.block_source()
    }

    /// Returns the blocks that the cluster has. The embedded node asks only members, and does not
    /// store their blocks.
    fn member_source(&self) -> Arc<dyn BlockSource> {
        self.block_source()
    }

    /// Returns whether [`Self::member_source`] never fetches from other nodes than those of the members.
    fn has_member_source(&self) -> bool {
        false
    }

    /// Returns the bytes of the file at a path.
    async fn cat(&self, path: String) -> Result<IpfsStream<Bytes>, IpfsError> {
        read::cat(&self.client_source(), &path).await
    }
}

/// Shared handle of the IPFS node.
pub type SharedIpfs = Arc<dyn IpfsNode>;

/// Shared handle of the blocks for one request.
type Source = Arc<dyn BlockSource>;

/// Visited blocks of a DAG, as CIDs or multihashes. The set has a limit, so a block of a very large
/// DAG may count as new again.
#[derive(Default)]
struct SeenBlocks(BTreeSet<Box<[u8]>>);

impl SeenBlocks {
    /// Adds a block and returns whether it is new.
    fn insert(&mut self, key: Vec<u8>) -> bool {
        match self.0.len() < DAG_SEEN_MAX {
            true => self.0.insert(key.into()),
            false => !self.contains(&key),
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.0.contains(key)
    }
}

/// Maximum number of peers among the origins of a pin that the node connects to.
const CONNECTED_ORIGINS_MAX: usize = 10;

/// Returns the addresses of each of the first peers among the origins of a pin, without gateways.
fn origins_by_peer(origins: &[String]) -> Vec<Vec<String>> {
    let mut peers = IndexMap::<&str, Vec<String>>::new();
    for origin in origins.iter().filter(|a| !embedded::is_http_address(a)) {
        let peer = origin.rsplit_once("/p2p/").map_or(&**origin, |(_, id)| id);
        peers.entry(peer).or_default().push(origin.clone());
    }
    peers.into_values().take(CONNECTED_ORIGINS_MAX).collect()
}

/// Connects the node to the origins of a pin, in the background. Dropping the returned tasks
/// cancels them.
pub fn connect_origins(node: &SharedIpfs, origins: &[String]) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for addresses in origins_by_peer(origins) {
        let node = node.clone();
        tasks.spawn(async move {
            if let Err(error) = node.connect_peer(addresses.clone()).await {
                tracing::debug!(?addresses, %error, "failed to connect to origin of pin");
            }
        });
    }
    tasks
}

/// Upload of related blocks. The node protects the blocks from garbage collection while the upload
/// exists.
///
/// Dropping an incomplete upload releases its blocks.
#[async_trait]
pub trait Upload: Send + Sync + fmt::Debug {
    /// Stores blocks. They are durable when the method returns. The caller has verified them.
    async fn put(&self, blocks: Vec<Block>) -> Result<(), IpfsError>;

    /// Protects blocks like uploaded ones. Those that the node has afterwards are durable.
    #[doc(hidden)]
    async fn keep(&self, _cids: &[Cid]) -> Result<(), IpfsError> {
        Ok(())
    }

    /// Ends the upload. The node still protects the blocks for some time, so that the caller can
    /// pin them.
    fn complete(self: Box<Self>);

    /// Returns whether garbage collection spares the blocks until the node has pinned them.
    fn protects_blocks(&self) -> bool {
        true
    }
}

/// Blocks for one request.
///
/// The embedded node first requests a block from the peers that sent earlier blocks of the same
/// request.
#[async_trait]
pub trait BlockSource: Send + Sync + fmt::Debug {
    /// Returns a block from the local store or from the network.
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError>;

    /// Fails if a rule denies a path below a CID.
    fn check_path(&self, _path: &ContentPath) -> Result<(), IpfsError> {
        Ok(())
    }

    /// Declares before the first request that the blocks belong to different DAGs.
    #[doc(hidden)]
    fn set_unrelated(&self) {}

    /// Resolves a path to a CID.
    async fn resolve(&self, path: &str) -> Result<Cid, IpfsError> {
        read::resolve(self, path).await
    }
}
