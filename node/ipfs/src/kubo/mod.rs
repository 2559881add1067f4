//! IPFS node behind the RPC of Kubo (`/api/v0`): Kubo or a compatible program, such as js-ipfs.
//!
//! `rpc` sends a command and reads the response, and `blocks` uploads and reads blocks, and `pins` adds and lists pins.
//! This module handles the identity, size and connections of the node.

mod abandoned;
mod blocks;
mod capacity;
mod collection;
mod integrity;
mod inventory;
mod late;
mod paths;
mod pins;
mod records;
mod rpc;
#[cfg(test)]
mod tests;
mod write_check;

use std::{
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use ipfs_cluster_protocol::{
    id::{Cid, PeerId},
    kubo::is_reserved,
    pin::PinMode,
};
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    http::client::HttpClient,
};
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, de};
use tokio::{
    sync::{OnceCell, broadcast, watch},
    time::Instant,
};

use self::rpc::{Command, RpcClient};
use super::{
    BlockSource, GcEvent, IpfsError, IpfsNode, IpfsStream, NodeInfo, NodePinRequest, PinProgress,
    RepoStat, Upload,
    denylist::Denylist,
    integrity::{BlockEvent, BlockState, QUEUED_EVENTS_MAX, ReadRoot, StoredBlocks},
    read,
};

pub use self::{
    blocks::CORRUPT_IN_KUBO, collection::is_aborted_collection, integrity::only_kubo_reads,
    inventory::NetworkUse, rpc::RequestDurations,
};

/// Timeouts of the requests to Kubo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KuboTimeouts {
    /// Timeout of short requests, and between two parts of a streamed response.
    pub request: Duration,
    /// Time without a new block after which a pin fails.
    pub pin: Duration,
    /// Timeout of an unpin.
    pub unpin: Duration,
    /// Timeout of a garbage collection.
    pub gc: Duration,
}

impl Default for KuboTimeouts {
    fn default() -> Self {
        Self {
            request: Duration::from_secs(5 * 60),
            pin: Duration::from_secs(2 * 60),
            unpin: Duration::from_secs(3 * 3600),
            gc: Duration::from_secs(24 * 3600),
        }
    }
}

/// Client of the node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Kubo {
    rpc: RpcClient,
    timeouts: KuboTimeouts,
    /// Whether the node supports names of pins. Set after the first response to `version`.
    pin_names_supported: Arc<OnceCell<bool>>,
    /// Whether the node accepts only one block per `block/put`, as js-ipfs does.
    single_block_puts: Arc<AtomicBool>,
    /// Whether a read fails at a missing block instead of fetching it.
    reads_offline: bool,
    /// Each source of blocks is a clone with its own root.
    read_root: Arc<ReadRoot>,
    /// Held while the node searches its repository for corrupt blocks.
    discarding: Arc<tokio::sync::Mutex<()>>,
    /// Start of the latest garbage collection, until Kubo responds to it.
    gc_started_at: Arc<Mutex<Weak<Instant>>>,
    /// Whether the mutable files are known to have no entry for spared pins. Held while a collection uses it.
    lacks_spared: Arc<tokio::sync::Mutex<bool>>,
    abandoned: Arc<abandoned::AbandonedPins>,
    late: Arc<late::LateRequests>,
    block_events: broadcast::Sender<BlockEvent>,
    write_check: Arc<write_check::WriteCheck>,
    denylist: Denylist,
}

#[derive(Deserialize)]
struct IdResponse {
    #[serde(rename = "ID")]
    id: PeerId,
    #[serde(rename = "Addresses")]
    addresses: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct VersionResponse {
    #[serde(rename = "Version")]
    version: String,
}

#[derive(Deserialize)]
struct RepoStatResponse {
    #[serde(rename = "RepoSize", deserialize_with = "lenient_u64")]
    repo_size: u64,
    #[serde(rename = "StorageMax", deserialize_with = "lenient_u64", default)]
    storage_max: u64,
}

#[derive(Deserialize)]
struct SwarmPeersResponse {
    #[serde(rename = "Peers")]
    peers: Option<Vec<SwarmPeer>>,
}

#[derive(Deserialize)]
struct SwarmPeer {
    #[serde(rename = "Peer")]
    peer: PeerId,
}

fn reserved() -> IpfsError {
    IpfsError::rejected("peers with Kubo reserve this CID for their own requests; unpin it")
}

/// Reads an integer, a number above `u64::MAX`, or the string of js-ipfs.
fn lenient_u64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum LenientU64 {
        Whole(u64),
        Float(f64),
        Text(String),
    }
    match LenientU64::deserialize(deserializer)? {
        LenientU64::Whole(n) => Ok(n),
        // The cast saturates.
        LenientU64::Float(n) => Ok(n as u64),
        LenientU64::Text(text) => text.parse().map_err(de::Error::custom),
    }
}

impl Kubo {
    /// Creates a client for the RPC at an address. The first request opens the connection.
    #[must_use]
    pub fn new(addr: Addr, env: &Env, timeouts: KuboTimeouts) -> Self {
        // A closed connection must not deliver its request later; see `abandoned`.
        let connect = env
            .connect
            .resetting()
            .unwrap_or_else(|| env.connect.clone());
        Self::with_client(HttpClient::new(connect, addr), timeouts)
    }

    /// Like [`Self::new`], with existing connections.
    #[doc(hidden)]
    #[must_use]
    pub fn with_client(http: HttpClient, timeouts: KuboTimeouts) -> Self {
        Self {
            rpc: RpcClient::new(http),
            timeouts,
            pin_names_supported: Arc::default(),
            single_block_puts: Arc::default(),
            reads_offline: false,
            read_root: Arc::new(ReadRoot::unrelated()),
            discarding: Arc::default(),
            gc_started_at: Arc::default(),
            lacks_spared: Arc::default(),
            abandoned: Arc::default(),
            late: Arc::default(),
            block_events: broadcast::Sender::new(QUEUED_EVENTS_MAX),
            write_check: Arc::default(),
            denylist: Denylist::default(),
        }
    }

    /// Refuses requests for denied content. The gateway and bitswap of Kubo do not know the rules.
    #[must_use]
    pub fn with_denylist(self, denylist: Denylist) -> Self {
        Self { denylist, ..self }
    }

    /// Reports corrupt blocks to the readers of another client.
    #[doc(hidden)]
    #[must_use]
    pub fn with_block_events(self, block_events: broadcast::Sender<BlockEvent>) -> Self {
        Self {
            block_events,
            ..self
        }
    }

    /// Returns a client whose reads fail at a missing block if this is set.
    #[doc(hidden)]
    #[must_use]
    pub fn with_offline_reads(self, reads_offline: bool) -> Self {
        Self {
            reads_offline,
            ..self
        }
    }

    /// Returns the command that reads a block or a path for a client.
    fn read_command(&self, name: &str, argument: impl std::fmt::Display) -> Command {
        let command = Command::new(name).with_argument("arg", argument);
        match self.reads_offline {
            true => command.with_argument("offline", true),
            false => command,
        }
    }

    /// Returns the metric of the response times.
    #[must_use]
    pub fn request_durations(&self) -> &RequestDurations {
        self.rpc.durations()
    }
}

#[async_trait]
impl IpfsNode for Kubo {
    async fn id(&self) -> Result<NodeInfo, IpfsError> {
        let command = Command::new("id");
        let IdResponse { id, addresses } =
            self.rpc.post_json(command, self.timeouts.request).await?;
        // Old versions omit the peer ID.
        let suffix = format!("/p2p/{id}");
        let complete = |address: String| match address.contains("/p2p/") {
            true => address,
            false => address + &suffix,
        };
        let addresses = addresses.unwrap_or_default();
        Ok(NodeInfo {
            id,
            addresses: addresses.into_iter().map(complete).collect(),
        })
    }

    async fn version(&self) -> Result<String, IpfsError> {
        let command = Command::new("version");
        let response: VersionResponse = self.rpc.post_json(command, self.timeouts.request).await?;
        Ok(response.version)
    }

    async fn pin(
        &self,
        request: NodePinRequest,
        mut progress: Box<dyn FnMut(PinProgress) + Send>,
    ) -> Result<(), IpfsError> {
        self.denylist.check_cid(&request.cid)?;
        if is_reserved(request.cid) {
            return Err(reserved());
        }
        self.end_earlier_requests(request.cid).await?;
        if request.mode != PinMode::Recursive || !self.update_pin(&request).await {
            self.add_pin(&request, &mut progress).await?;
        }
        Ok(())
    }

    async fn unpin(&self, cid: Cid) -> Result<(), IpfsError> {
        self.remove_pin(cid).await
    }

    fn must_fetch(&self, _: &Cid) -> bool {
        true
    }

    async fn pin_mode(&self, cid: Cid) -> Result<Option<PinMode>, IpfsError> {
        self.end_earlier_requests(cid).await?;
        self.stored_pin_mode(cid).await
    }

    async fn pins(&self) -> Result<IpfsStream<(Cid, PinMode)>, IpfsError> {
        self.lasting_pins().await
    }

    fn unanswered_requests(&self) -> watch::Receiver<()> {
        self.rpc.unanswered.subscribe()
    }

    async fn check_writes(&self) -> Result<(), IpfsError> {
        self.write_check.run(self).await
    }

    async fn lacks_block(&self, cid: Cid) -> bool {
        self.read_stored(&cid).await == Ok(BlockState::Missing)
    }

    async fn repo_stat(&self) -> Result<RepoStat, IpfsError> {
        let command = Command::new("repo/stat").with_argument("size-only", true);
        let stat: RepoStatResponse = self.rpc.post_json(command, self.timeouts.request).await?;
        Ok(RepoStat {
            repo_size: stat.repo_size,
            storage_max: stat.storage_max,
        })
    }

    async fn free_space(&self) -> Result<u64, IpfsError> {
        Ok(self.read_capacity().await?.free)
    }

    async fn capacity(&self) -> Result<crate::Capacity, IpfsError> {
        self.read_capacity().await
    }

    async fn repo_gc(&self) -> Result<IpfsStream<GcEvent>, IpfsError> {
        self.collect_sparing(&[]).await
    }

    async fn repo_gc_sparing(
        &self,
        pins: &[(Cid, PinMode)],
    ) -> Result<IpfsStream<GcEvent>, IpfsError> {
        self.collect_sparing(pins).await
    }

    async fn swarm_connect(&self, address: String) -> Result<(), IpfsError> {
        let command = Command::new("swarm/connect").with_argument("arg", address);
        let _: de::IgnoredAny = self.rpc.post_json(command, self.timeouts.request).await?;
        Ok(())
    }

    async fn swarm_peers(&self) -> Result<Vec<PeerId>, IpfsError> {
        let command = Command::new("swarm/peers");
        let response: SwarmPeersResponse =
            self.rpc.post_json(command, self.timeouts.request).await?;
        let peers = response.peers.unwrap_or_default();
        Ok(peers.into_iter().map(|peer| peer.peer).collect())
    }

    fn begin_upload(&self) -> Box<dyn Upload> {
        Box::new(self.clone())
    }

    fn block_source(&self) -> Arc<dyn BlockSource> {
        Arc::new(Self {
            read_root: Arc::default(),
            ..self.clone()
        })
    }

    fn stored_blocks(&self) -> Arc<dyn StoredBlocks> {
        Arc::new(self.clone())
    }

    fn block_events(&self) -> broadcast::Sender<BlockEvent> {
        self.block_events.clone()
    }

    async fn own_data(&self) -> Result<crate::OwnData, IpfsError> {
        self.files_and_keys().await
    }

    /// Reads the setting that Kubo applies at its start.
    async fn hashes_reads(&self) -> Result<bool, IpfsError> {
        Ok(self.config().await?["Datastore"]["HashOnRead"] == true)
    }

    fn denylist(&self) -> &Denylist {
        &self.denylist
    }

    async fn put_name_record(&self, name: &PeerId, record: &[u8]) -> Result<(), IpfsError> {
        self.put_record(name, record).await
    }

    async fn name_records(&self, name: &PeerId) -> Vec<Vec<u8>> {
        Vec::from_iter(self.get_record(name).await)
    }

    /// Checks the path as the proxy does, because the further codecs of Kubo can have several names for one link.
    async fn cat(&self, path: String) -> Result<IpfsStream<Bytes>, IpfsError> {
        self.denylist.check_forwarded(self, &path).await?;
        read::cat(&self.block_source(), &path).await
    }
}
