//! Stub of an IPFS node. The tests set its behavior.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use ipfs_cluster_ipfs::{
    BlockSource, GcEvent, IpfsError, IpfsNode, IpfsStream, NodeInfo, NodePinRequest, PinProgress,
    RepoStat, Upload,
    integrity::{BlockState, StoredBlocks},
};
use ipfs_cluster_protocol::{
    id::{Cid, PeerId},
    pin::PinMode,
};
use parking_lot::Mutex;
use tokio::sync::watch;

#[derive(Debug, Default)]
struct World {
    down: bool,
    /// Time of each search for a root, if the node searches ahead.
    search_time: Option<Duration>,
    pins: BTreeMap<Cid, PinMode>,
    /// CIDs without available blocks, apart from those of `slow`.
    dead: BTreeSet<Cid>,
    /// CIDs of which the node has all blocks.
    local: BTreeSet<Cid>,
    /// CIDs that the node rejects.
    refused: BTreeSet<Cid>,
    /// Fetch times of CIDs. Each second, one block of 1000 bytes arrives.
    slow: BTreeMap<Cid, Duration>,
    /// Pins without all of their blocks.
    incomplete: BTreeSet<Cid>,
    blocks: Arc<Blocks>,
    damage: watch::Sender<u64>,
    damage_checked: u64,
    calls: usize,
    dials: usize,
    /// Number of requests for all pins.
    lists: usize,
    fetches: Vec<Cid>,
    unpinned: Vec<Cid>,
}

#[derive(Debug, Default)]
pub(super) struct Node(Mutex<World>);

/// Blocks of the node. The set contains the corrupt ones, which no other node has.
#[derive(Debug, Default)]
struct Blocks(Mutex<BTreeSet<Cid>>);

#[async_trait]
impl StoredBlocks for Blocks {
    async fn read(&self, cids: &[Cid]) -> Result<Vec<BlockState>, IpfsError> {
        let state = |cid| match self.0.lock().contains(cid) {
            true => BlockState::Corrupt,
            false => BlockState::Whole(Bytes::new()),
        };
        Ok(cids.iter().map(state).collect())
    }
    async fn fetch(&self, _: &Cid) -> Result<Bytes, IpfsError> {
        pending().await
    }
}

/// Time without a block after which a fetch fails.
const STALL: Duration = Duration::from_secs(120);

impl Node {
    pub(super) fn set_down(&self, down: bool) {
        self.0.lock().down = down;
    }
    pub(super) fn search_ahead(&self, time: Duration) {
        self.0.lock().search_time = Some(time);
    }
    pub(super) fn set_dead(&self, cid: Cid) {
        self.0.lock().dead.insert(cid);
    }
    /// Stores all blocks of a CID, as an upload does.
    pub(super) fn store(&self, cid: Cid) {
        self.0.lock().local.insert(cid);
    }
    pub(super) fn set_refused(&self, cid: Cid, refused: bool) {
        let mut world = self.0.lock();
        if refused {
            world.refused.insert(cid);
        } else {
            world.refused.remove(&cid);
        }
    }
    pub(super) fn set_slow(&self, cid: Cid, takes: Duration) {
        self.0.lock().slow.insert(cid, takes);
    }
    /// Pins a CID without the cluster.
    pub(super) fn user_pins(&self, cid: Cid) {
        self.0.lock().pins.insert(cid, PinMode::Recursive);
    }
    /// Unpins a CID without the cluster.
    pub(super) fn user_unpins(&self, cid: Cid) {
        self.0.lock().pins.remove(&cid);
    }
    /// Removes a block of a pin.
    pub(super) fn lose_block(&self, cid: Cid) {
        self.0.lock().incomplete.insert(cid);
    }
    /// Damages a block that only a hash finds, or repairs it.
    pub(super) fn set_corrupt(&self, cid: Cid, corrupt: bool) {
        let blocks = self.0.lock().blocks.clone();
        if corrupt {
            blocks.0.lock().insert(cid);
        } else {
            blocks.0.lock().remove(&cid);
        }
    }
    /// Reports damage that may concern any pin.
    pub(super) fn report_damage(&self) {
        self.0.lock().damage.send_modify(|reports| *reports += 1);
    }
    /// Returns whether the tracker found all pins complete after the last damage.
    pub(super) fn is_damage_checked(&self) -> bool {
        let world = self.0.lock();
        world.damage_checked == *world.damage.borrow()
    }
    /// Returns whether the node has a complete pin.
    pub(super) fn holds(&self, cid: Cid) -> bool {
        let world = self.0.lock();
        world.pins.contains_key(&cid) && !world.incomplete.contains(&cid)
    }
    pub(super) fn calls(&self) -> usize {
        self.0.lock().calls
    }
    pub(super) fn dials(&self) -> usize {
        self.0.lock().dials
    }
    pub(super) fn lists(&self) -> usize {
        self.0.lock().lists
    }
    /// Returns the number of started fetches of a CID.
    pub(super) fn fetches(&self, cid: Cid) -> usize {
        let world = self.0.lock();
        world.fetches.iter().filter(|c| **c == cid).count()
    }
    pub(super) fn unpinned(&self) -> Vec<Cid> {
        self.0.lock().unpinned.clone()
    }

    fn up(&self) -> Result<(), IpfsError> {
        let mut world = self.0.lock();
        world.calls += 1;
        if world.down {
            return Err(IpfsError::Unreachable("connection refused".into()));
        }
        Ok(())
    }

    async fn fetch(
        &self,
        request: NodePinRequest,
        mut progress: Box<dyn FnMut(PinProgress) + Send>,
    ) -> Result<(), IpfsError> {
        self.up()?;
        let cid = request.cid;
        let (dead, refused, slow) = {
            let mut world = self.0.lock();
            world.fetches.push(cid);
            let slow = world.slow.get(&cid).copied().unwrap_or_default();
            (
                world.dead.contains(&cid),
                world.refused.contains(&cid),
                slow,
            )
        };
        if refused {
            return Err(IpfsError::Rejected("no".into()));
        }
        for blocks in 1..=slow.as_secs() {
            let bytes = blocks * 1000;
            progress(PinProgress { blocks, bytes });
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        if dead {
            tokio::time::sleep(STALL).await;
            return Err(IpfsError::Stalled(STALL));
        }
        self.up()?;
        let mut world = self.0.lock();
        world.pins.insert(cid, request.mode);
        world.incomplete.remove(&cid);
        Ok(())
    }
}

#[async_trait]
impl IpfsNode for Node {
    async fn pin(
        &self,
        request: NodePinRequest,
        progress: Box<dyn FnMut(PinProgress) + Send>,
    ) -> Result<(), IpfsError> {
        self.fetch(request, progress).await
    }
    fn roots_ahead(&self) -> usize {
        self.0.lock().search_time.map_or(0, |_| 256)
    }
    async fn fetch_root(&self, cid: Cid, _: &[String]) -> Result<(), IpfsError> {
        let time = self.0.lock().search_time.unwrap_or_default();
        tokio::time::sleep(time).await;
        match self.0.lock().dead.contains(&cid) {
            true => Err(IpfsError::Stalled(time)),
            false => Ok(()),
        }
    }
    async fn may_pin_local(&self, cid: Cid) -> bool {
        self.0.lock().local.contains(&cid)
    }
    async fn pin_local(&self, request: NodePinRequest) -> Result<bool, IpfsError> {
        self.up()?;
        let mut world = self.0.lock();
        let is_local = world.local.contains(&request.cid);
        if is_local {
            world.pins.insert(request.cid, request.mode);
        }
        Ok(is_local)
    }
    async fn unpin(&self, cid: Cid) -> Result<(), IpfsError> {
        self.up()?;
        let had = {
            let mut world = self.0.lock();
            world.unpinned.push(cid);
            world.pins.remove(&cid)
        };
        // The pin is removed before the response arrives.
        tokio::task::yield_now().await;
        had.map(drop).ok_or(IpfsError::NotPinned)
    }
    async fn pin_mode(&self, cid: Cid) -> Result<Option<PinMode>, IpfsError> {
        self.up()?;
        Ok(self.0.lock().pins.get(&cid).copied())
    }
    async fn missing_content(&self, cid: Cid) -> Result<Option<String>, IpfsError> {
        self.up()?;
        let is_incomplete = self.0.lock().incomplete.contains(&cid);
        Ok(is_incomplete.then(|| "a block is missing".to_owned()))
    }
    fn damage_reports(&self) -> watch::Receiver<u64> {
        self.0.lock().damage.subscribe()
    }
    fn set_damage_checked(&self, reports: u64) {
        self.0.lock().damage_checked = reports;
    }
    async fn pins(&self) -> Result<IpfsStream<(Cid, PinMode)>, IpfsError> {
        self.up()?;
        let pins = {
            let mut world = self.0.lock();
            world.lists += 1;
            world.pins.clone()
        };
        Ok(stream::iter(pins.into_iter().map(Ok)).boxed())
    }
    async fn id(&self) -> Result<NodeInfo, IpfsError> {
        pending().await
    }
    async fn version(&self) -> Result<String, IpfsError> {
        pending().await
    }
    async fn repo_stat(&self) -> Result<RepoStat, IpfsError> {
        pending().await
    }
    async fn repo_gc(&self) -> Result<IpfsStream<GcEvent>, IpfsError> {
        pending().await
    }
    async fn swarm_connect(&self, _: String) -> Result<(), IpfsError> {
        self.0.lock().dials += 1;
        pending().await
    }
    async fn swarm_peers(&self) -> Result<Vec<PeerId>, IpfsError> {
        pending().await
    }
    fn begin_upload(&self) -> Box<dyn Upload> {
        panic!("the tracker uploads nothing")
    }
    fn block_source(&self) -> Arc<dyn BlockSource> {
        panic!("the tracker reads no blocks")
    }
    fn stored_blocks(&self) -> Arc<dyn StoredBlocks> {
        self.0.lock().blocks.clone()
    }
    async fn cat(&self, _: String) -> Result<IpfsStream<Bytes>, IpfsError> {
        pending().await
    }
}
