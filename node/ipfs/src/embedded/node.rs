//! The embedded node as the [`IpfsNode`] of a peer.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_protocol::{
    api::{
        network::{ProviderSearch, Reachability},
        peers::SparedBlocks,
    },
    content::{Block, ipns},
    id::{Cid, PeerId},
    pin::PinMode,
    rpc::PinAnnouncement,
};
use tokio::{sync::watch, time::Instant};

use super::{
    Embedded, Members, OriginGateways, PinOrigins, bitswap::Bitswap, gc_guard::UploadGuard,
    is_http_address, search_ahead, store::BlockStore, transfer::Supply, verify,
};
use crate::{
    AnnouncementTotals, BlockSource, GcEvent, IpfsError, IpfsNode, IpfsStream, NodeInfo,
    NodePinRequest, PinProgress, RepoStat, Upload, denylist::Denylist, integrity::StoredBlocks,
};

#[async_trait]
impl IpfsNode for Embedded {
    async fn id(&self) -> Result<NodeInfo, IpfsError> {
        Ok(NodeInfo {
            id: self.peer_id().clone(),
            addresses: self.addresses(),
        })
    }

    async fn version(&self) -> Result<String, IpfsError> {
        Ok(env!("CARGO_PKG_VERSION").to_owned())
    }

    async fn pin(
        &self,
        request: NodePinRequest,
        progress: Box<dyn FnMut(PinProgress) + Send>,
    ) -> Result<(), IpfsError> {
        let session = self.bitswap.storing_session().of_root(request.cid);
        self.pin_dag(request, Some(session), progress)
            .await
            .map(drop)
    }

    fn roots_ahead(&self) -> usize {
        search_ahead::PINS_MAX
    }

    async fn fetch_root(&self, cid: Cid, origins: &[String]) -> Result<(), IpfsError> {
        Box::pin(self.search_ahead.fetch_root(self, cid, origins)).await
    }

    fn use_origins(&self, root: Cid, origins: &[String]) -> Option<Arc<PinOrigins>> {
        Some(self.transfers.use_origins(root, origins))
    }

    fn time_without_source(&self, root: &Cid) -> Option<Duration> {
        self.transfers.origins(root)?.time_without_source()
    }

    async fn admit_origins(&self, origins: Vec<String>) -> Vec<String> {
        let admit = async |origin: String| match is_http_address(&origin) {
            true => vec![OriginGateways::untrusted(&origin)],
            false => self.swarm.filter_origin(&origin).await,
        };
        futures::future::join_all(origins.into_iter().map(admit))
            .await
            .concat()
    }

    fn provider_search(&self, cid: &Cid) -> Option<ProviderSearch> {
        self.search_ahead.finder.as_ref()?.report(cid)
    }

    async fn may_pin_local(&self, cid: Cid) -> bool {
        // A small upload thus needs no job on another thread.
        let is_new = self.store.is_recent_leaf(&cid) && !self.store.is_known_missing(&cid);
        is_new || matches!(self.has_block(cid).await, Ok(true))
    }

    fn must_fetch(&self, cid: &Cid) -> bool {
        self.store.is_known_missing(cid)
    }

    async fn pin_local(&self, request: NodePinRequest) -> Result<bool, IpfsError> {
        self.pin_dag(request, None, Box::new(|_| {})).await
    }

    async fn unpin(&self, cid: Cid) -> Result<(), IpfsError> {
        self.remove_pin(cid).await
    }

    async fn pin_mode(&self, cid: Cid) -> Result<Option<PinMode>, IpfsError> {
        Ok(self.pins.get(&cid).await?.map(|pin| pin.mode))
    }

    async fn missing_content(&self, cid: Cid) -> Result<Option<String>, IpfsError> {
        match self.pins.get(&cid).await? {
            Some(pin) => self.find_bad_block(cid, pin.depth()).await,
            None => Err(IpfsError::NotPinned),
        }
    }

    fn stored_blocks(&self) -> Arc<dyn StoredBlocks> {
        Arc::new(verify::OwnBlocks::of(self))
    }

    async fn check_writes(&self) -> Result<(), IpfsError> {
        Ok(self.store.check_writes(self.pins.write_errors()).await?)
    }

    async fn lacks_block(&self, cid: Cid) -> bool {
        self.store.is_indexed() && self.has_block(cid).await == Ok(false)
    }

    fn loading(&self) -> Option<usize> {
        self.store.loading()
    }

    fn is_outside_dht(&self) -> bool {
        self.swarm.is_outside_dht()
    }

    fn damage_reports(&self) -> watch::Receiver<u64> {
        self.store.damage().reports()
    }

    fn has_damage(&self) -> bool {
        !self.store.damage().is_resolved()
    }

    fn has_found_damage(&self) -> bool {
        self.store.damage().is_found()
    }

    fn replaces_blocks(&self) -> bool {
        self.store.damage().has_corrupt()
    }

    fn set_damage_checked(&self, reports: u64) {
        self.store.damage().set_checked(reports);
    }

    async fn pins(&self) -> Result<IpfsStream<(Cid, PinMode)>, IpfsError> {
        let pins = self.pin_records().map_ok(|(cid, pin)| (cid, pin.mode));
        Ok(pins.boxed())
    }

    async fn repo_stat(&self) -> Result<RepoStat, IpfsError> {
        Ok(RepoStat {
            repo_size: self.store.used_bytes().await?,
            storage_max: self.store.capacity().await?.bytes,
        })
    }

    async fn free_space(&self) -> Result<u64, IpfsError> {
        Ok(self.store.free_space().await?)
    }

    async fn capacity(&self) -> Result<crate::Capacity, IpfsError> {
        Ok(self.store.capacity().await?)
    }

    async fn repo_gc(&self) -> Result<IpfsStream<GcEvent>, IpfsError> {
        self.collect_garbage().await
    }

    fn collected_trash(&self) -> u64 {
        self.collected_trash
            .load(std::sync::atomic::Ordering::Relaxed)
    }

    fn spared_blocks(&self) -> SparedBlocks {
        self.store.gc_guard().spared()
    }

    async fn swarm_connect(&self, address: String) -> Result<(), IpfsError> {
        self.connect_peer(vec![address]).await
    }

    async fn connect_peer(&self, addresses: Vec<String>) -> Result<(), IpfsError> {
        let connected = self.swarm.connect(&addresses).await;
        let (peer, result) = connected.map_err(IpfsError::Rejected)?;
        let failed = |cause| IpfsError::Rejected(format!("connect {peer} failure: peer {cause}"));
        result.map_err(failed)?;
        self.bitswap.prefer(&peer);
        Ok(())
    }

    fn reachability(&self) -> Option<Reachability> {
        self.swarm.reachability()
    }

    async fn swarm_peers(&self) -> Result<Vec<PeerId>, IpfsError> {
        let connected = self.swarm.connected_peers().into_iter();
        Ok(connected.map(|connected| connected.peer).collect())
    }

    fn set_members(&self, members: &[PeerId]) {
        self.swarm.set_members(members);
        self.bitswap.set_members(members);
        self.transfers.set_members(members);
    }

    fn join_cluster(&self, members: Arc<dyn Members>) {
        self.membership.set(members);
    }

    fn dht_servers(&self) -> Vec<String> {
        self.dht_servers.list()
    }

    fn announce_again(&self, cid: &Cid) {
        self.announcer.pinned(cid);
    }

    async fn announcement(&self, cid: &Cid) -> PinAnnouncement {
        self.announcer.announcement(cid).await
    }

    fn announcement_totals(&self) -> Option<AnnouncementTotals> {
        self.announcer.totals()
    }

    fn denylist(&self) -> &Denylist {
        &self.denylist
    }

    async fn put_name_record(&self, name: &PeerId, record: &[u8]) -> Result<(), IpfsError> {
        self.dht_put(ipns::routing_key(name), record.to_vec())
            .await
            .map(drop)
    }

    async fn name_records(&self, name: &PeerId) -> Vec<Vec<u8>> {
        let in_dht = self.dht_get(ipns::routing_key(name));
        let (in_dht, routed) = tokio::join!(in_dht, self.routing.name_records(name));
        [in_dht, routed].concat()
    }

    fn begin_upload(&self) -> Box<dyn Upload> {
        Box::new(EmbeddedUpload {
            guard: self.store.gc_guard().begin_upload(),
            store: self.store.clone(),
            bitswap: self.bitswap.clone(),
        })
    }

    fn block_source(&self) -> Arc<dyn BlockSource> {
        Arc::new(self.bitswap.session())
    }

    fn pin_source(&self, root: Cid) -> Arc<dyn BlockSource> {
        Supply::new(&self.transfers, root).into_source()
    }

    fn member_source(&self) -> Arc<dyn BlockSource> {
        self.cluster_blocks()
    }

    fn has_member_source(&self) -> bool {
        true
    }

    fn client_source(&self) -> Arc<dyn BlockSource> {
        self.client_seen();
        Arc::new(self.bitswap.session().giving_up())
    }
}

#[derive(Debug)]
struct EmbeddedUpload {
    guard: UploadGuard,
    store: BlockStore,
    bitswap: Bitswap,
}

#[async_trait]
impl Upload for EmbeddedUpload {
    async fn put(&self, blocks: Vec<Block>) -> Result<(), IpfsError> {
        self.store.admit_upload().await?;
        let (load, started_at) = (self.store.client_load(), Instant::now());
        load.add_request();
        self.guard.protect(blocks.iter().map(|block| &block.cid));
        self.store.put(blocks.clone()).await?;
        load.add(started_at.elapsed());
        self.bitswap.blocks_stored(&blocks);
        Ok(())
    }

    async fn keep(&self, cids: &[Cid]) -> Result<(), IpfsError> {
        self.store.admit_upload().await?;
        self.guard.protect(cids.iter());
        Ok(self.store.wait_until_counted().await?)
    }

    fn complete(self: Box<Self>) {
        self.guard.complete();
    }
}
