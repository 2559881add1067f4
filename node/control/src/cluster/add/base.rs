//! Finds the earlier pin with which an upload shares blocks, and the peers that have a part of the upload.

use std::{cmp::Reverse, time::Duration};

use futures::{FutureExt, future::join_all};
use ipfs_cluster_protocol::{
    api::upload::{UploadEnd, UploadStart},
    claim::{Claim, Owner},
    command::LEVEL_FOLDERS,
    id::{Cid, PeerId},
    pin::{Pin, PinMode, PinSpec, PinType},
    placement::Obstacle,
    records::{RecordChange, share::Share},
    rpc::WriteRequest,
    site::target_root,
    state::{StateRead, query},
};
use tokio::time::timeout;

use super::{
    ReplicatedUpload, UploadRoot,
    destination::Destination,
    queries::{BlockQuery, BlockReply},
};
use crate::cluster::{Cluster, ClusterError};

/// Size below which a pin counts in full. Rows for its share would cost more than they save.
const SHARING_BYTES_MIN: u64 = 16 * 1024;
/// Maximum number of peers that get the sample of an upload.
const SAMPLED_PEERS_MAX: usize = 16;
/// Time after which a peer counts as having nothing of the sample.
pub(super) const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Previous version of a website or a folder, or the newest pin with the name of an upload.
#[derive(Debug, Clone)]
pub(super) struct Base {
    pub(super) pin: Pin,
    /// Options of the version.
    pub(super) claimed: Option<PinSpec>,
    /// Whether a client may leave out its blocks. A tenant could pay too little for a DAG with wrong sizes in its links.
    pub(super) is_trusted: bool,
}

impl Base {
    /// Returns what an upload takes from its base.
    pub(super) fn identity(&self) -> impl PartialEq {
        let options = self
            .claimed
            .as_ref()
            .map(|it| (it.replication, &it.metadata));
        (self.pin.spec.cid, options)
    }
}

/// Content that the cluster has before an upload.
#[derive(Debug, Default)]
pub(super) struct Nearby {
    pub(super) base: Option<Box<Base>>,
    /// Peers with a part of the content, the best first.
    pub(super) peers: Vec<PeerId>,
    /// Estimate of the bytes that these peers lack.
    pub(super) new_bytes: u64,
    /// Whether a full peer stays, because the new version only removes or moves content.
    pub(super) fits_anywhere: bool,
    /// Whether a full peer stays unless others can replace it, because the version seems to add nothing.
    pub(super) seems_unchanged: bool,
}

impl Nearby {
    pub(super) fn of(base: Option<Box<Base>>, bytes: u64) -> Self {
        let (peers, size) = base
            .as_ref()
            .map(|base| (base.pin.allocations.clone(), base.pin.spec.size))
            .unwrap_or_default();
        Self {
            base,
            peers,
            new_bytes: bytes.saturating_sub(size),
            ..Self::default()
        }
    }
}

impl Cluster {
    /// Returns whether all members know folders, shares and the queries of uploads.
    pub(crate) async fn has_folders(&self) -> Result<bool, ClusterError> {
        self.has_level(LEVEL_FOLDERS).await
    }

    /// Returns the live version of a website or a folder, or without one the newest pin with a name.
    pub(super) async fn find_base(
        &self,
        host: Option<&str>,
        name: &str,
    ) -> Result<Option<Box<Base>>, ClusterError> {
        if host.is_none() && name.is_empty() || !self.has_folders().await? {
            return Ok(None);
        }
        let (cluster, host, name) = (self.clone(), host.map(str::to_owned), name.to_owned());
        let read = move |state: &dyn StateRead| {
            let tenant = cluster.tenant();
            let Some(host) = host else {
                return Ok(query::newest_named(state, tenant, &name)?.map(|pin| Base {
                    pin,
                    claimed: None,
                    is_trusted: false,
                }));
            };
            let site = query::site(state, &host)?
                .filter(|site| !cluster.is_limited() || site.tenant.as_deref() == tenant);
            let Some((root, number)) =
                site.and_then(|site| Some((target_root(&site.target)?, site.history.live)))
            else {
                return Ok(None);
            };
            let is_trusted = match tenant {
                Some(tenant) => {
                    query::share(state, tenant, &root)?.is_some_and(|share| share.is_checked)
                }
                None => true,
            };
            let found = query::pin_by_cid(state, &root)?.zip(query::claim(
                state,
                &root,
                &Owner::Version(host, number),
            )?);
            Ok(found.map(|(pin, claim)| Base {
                pin,
                claimed: Some(claim.spec),
                is_trusted,
            }))
        };
        let is_dag =
            |spec: &PinSpec| (spec.mode, spec.pin_type) == (PinMode::Recursive, PinType::Data);
        Ok(self
            .read_state(read)
            .await?
            .filter(|base| is_dag(&base.pin.spec))
            // A tenant has not paid for content without a size, and so must not learn about its blocks.
            .filter(|base| base.pin.spec.size > 0 || !self.is_limited())
            .map(Box::new))
    }

    /// Finds the peers that have the sample of an upload. Also returns whether none has anything of it.
    pub(super) async fn find_nearby(
        &self,
        base: Option<Box<Base>>,
        start: &UploadStart,
    ) -> Result<(Nearby, bool), ClusterError> {
        let (root, is_version) = (
            base.as_ref().map(|base| base.pin.spec.cid),
            base.as_ref().is_some_and(|base| base.claimed.is_some()),
        );
        let holds_base =
            |peer: &PeerId| base.as_ref().is_some_and(|base| base.pin.is_held_by(peer));
        let (mut peers, silent) = (
            self.available_members().await?,
            self.0.silent_peers.current(&self.0.net),
        );
        peers.retain(|peer| {
            !start.sample.is_empty()
                && !silent.contains(peer)
                && (holds_base(peer) || !is_version && !self.is_limited())
        });
        peers.sort_by_key(|peer| !holds_base(peer));
        let count = |peer: &PeerId| self.count_present(peer.clone(), root, &start.sample);
        let counts = join_all(peers.iter().take(SAMPLED_PEERS_MAX).map(count)).await;
        let mut found = Vec::from_iter(peers.into_iter().zip(counts));
        found.sort_by_key(|(_, count)| Reverse(*count));
        let (most, all) = (
            found.first().map_or(0, |(_, count)| *count),
            start.sample.len(),
        );
        let stays = is_version
            || found
                .iter()
                .any(|(peer, count)| holds_base(peer) && count * 2 > all);
        let mut nearby = Nearby::of(base, 0);
        if !stays {
            // An interrupted upload may have left these blocks.
            let holds_base = |peer: &PeerId| nearby.peers.contains(peer);
            found.retain(|(peer, count)| count * 4 >= all && !holds_base(peer));
            nearby.peers = found.into_iter().map(|(peer, _)| peer).collect();
        }
        nearby.new_bytes = start.bytes.saturating_sub(start.unchanged_bytes) / all.max(1) as u64
            * (all - most) as u64;
        nearby.seems_unchanged = is_version && nearby.new_bytes == 0;
        Ok((nearby, most == 0 && all > 0 && !is_version))
    }

    /// Returns the holders of a base if one has most of a sample from the start of a stream. All other bytes may be new.
    pub(super) async fn near_base(
        &self,
        base: Box<Base>,
        sample: &[Cid],
        bytes: u64,
    ) -> Option<Nearby> {
        let holders = base
            .pin
            .allocations
            .iter()
            .filter(|peer| self.is_reachable(peer));
        let counts = join_all(
            holders.map(|peer| self.count_present(peer.clone(), Some(base.pin.spec.cid), sample)),
        )
        .await;
        counts
            .iter()
            .any(|count| count * 2 > sample.len())
            .then(|| Nearby {
                new_bytes: bytes,
                ..Nearby::of(Some(base), 0)
            })
    }

    async fn count_present(&self, peer: PeerId, base: Option<Cid>, cids: &[Cid]) -> usize {
        let begin = BlockQuery::Begin {
            base,
            is_limited: self.is_limited(),
        };
        let reply = self.ask_once(peer, vec![begin, BlockQuery::Missing(cids.to_vec())]);
        match timeout(SAMPLE_TIMEOUT, reply).await {
            Ok(Some(BlockReply::Missing(missing))) => cids.len().saturating_sub(missing.len()),
            _ => 0,
        }
    }

    /// Sends queries without blocks, and returns the last reply.
    async fn ask_once(&self, peer: PeerId, queries: Vec<BlockQuery>) -> Option<BlockReply> {
        let (peer, mut last) = (Destination::open(self, peer).await.ok()?, None);
        for query in queries {
            last = Some(peer.ask(query, 0).await);
        }
        let reply = last?.await.ok()?;
        if let Ok(copy) = peer.finish().await {
            copy.end(self, true).await;
        }
        Some(reply)
    }

    /// Lets a former holder compare a removed pin with a later one that has just returned. Without one, it takes
    /// the newest pin of the name, or else the live version of its site. An upload had that version as its base.
    pub(crate) async fn share_of_removed(
        &self,
        Claim { owner, spec, .. }: &Claim,
        restored: Option<Cid>,
        holders: Vec<PeerId>,
    ) -> Option<Share> {
        let host = match owner {
            Owner::Version(host, _) | Owner::Deployment(host) => Some(host.as_str()),
            _ => None,
        };
        let read = move |state: &dyn StateRead| {
            restored.map_or(Ok(None), |cid| query::pin_by_cid(state, &cid))
        };
        let live = self.find_base(host, "").await.ok()?;
        let base = match self.read_state(read).await.ok()? {
            _ if owner.is_temporary() && live.is_some() => live?.pin,
            Some(pin) => pin,
            None => self.find_base(None, &spec.name).await.ok()?.or(live)?.pin,
        };
        let added = self.measure_added(spec, &base, holders).await?;
        (added < spec.size).then(|| Share::new(spec.cid, spec.size, Some((base.spec.cid, added))))
    }

    /// Asks one of the holders of a DAG for the bytes that a base lacks.
    pub(in crate::cluster) async fn measure_added(
        &self,
        spec: &PinSpec,
        base: &Pin,
        holders: Vec<PeerId>,
    ) -> Option<u64> {
        let end = UploadEnd {
            root: spec.cid,
            size: spec.size,
            uses_base: false,
            incomplete: false,
        };
        let query = BlockQuery::Check(end.into(), Some(base.spec.cid));
        let holder = holders
            .into_iter()
            .find(|peer| base.is_held_by(peer) && self.is_reachable(peer))?;
        least_added(&[self.ask_once(holder, vec![query]).await?])
    }

    /// Returns the peers with a part of the content that can take the rest. A version stays on a cordoned peer.
    pub(super) async fn usable_peers(
        &self,
        nearby: &Nearby,
        spec: &PinSpec,
        is_version: bool,
        keeps_full: bool,
    ) -> Result<Vec<PeerId>, ClusterError> {
        let mut peers = nearby.peers.clone();
        if !peers.is_empty() {
            let (candidates, rules) = (self.0.leader.candidates().await?, spec.placement().rules);
            for (peer, obstacle) in candidates.obstacles(nearby.new_bytes, &rules) {
                match obstacle {
                    None | Some(Obstacle::NoMetrics) => {}
                    Some(Obstacle::Cordoned) if is_version && nearby.base.is_some() => {}
                    Some(Obstacle::NoFreeSpace) if keeps_full => {}
                    Some(_) => peers.retain(|other| other != peer),
                }
            }
        }
        Ok(peers)
    }

    /// Records a share of the operator. After an error, the pin only counts in full.
    pub(crate) async fn record_share(&self, share: &Share) {
        if let Err(error) = self
            .write_unlimited(WriteRequest::ChangeRecord(RecordChange::new::<Share>(
                share,
            )))
            .boxed()
            .await
        {
            tracing::debug!(cid = %share.cid, %error, "failed to record shared bytes");
        }
    }
}

impl ReplicatedUpload {
    pub(super) fn base_root(&self) -> Option<Cid> {
        self.base.as_ref().map(|base| base.pin.spec.cid)
    }

    /// Lets the bytes of the base pass the quota. The commit checks those that are new.
    pub(super) fn admit_base(&mut self) {
        self.size.raise_quota(self.base_bytes());
    }

    pub(super) fn base_bytes(&self) -> u64 {
        self.base.as_ref().map_or(0, |base| base.pin.spec.size)
    }

    /// Queues a query for all peers. The result waits for the replies of those that have not failed.
    pub(super) async fn ask(
        &self,
        query: BlockQuery,
        blocks: usize,
    ) -> impl Future<Output = Vec<BlockReply>> + use<> {
        let replies = join_all(
            self.destinations
                .iter()
                .map(|peer| peer.ask(query.clone(), blocks)),
        )
        .await;
        async { join_all(replies).await.into_iter().flatten().collect() }
    }

    /// Measures the bytes that a DAG which this peer has built adds to the base.
    pub(super) async fn compare_with_base(&mut self, root: UploadRoot) {
        if root.bytes < SHARING_BYTES_MIN || !self.cluster.has_folders().await.unwrap_or(false) {
            return;
        }
        let end = UploadEnd {
            root: root.cid,
            size: root.bytes,
            uses_base: false,
            incomplete: false,
        };
        let replies = match self.base_root() {
            None => Vec::new(),
            base => self.ask(BlockQuery::Check(end.into(), base), 0).await.await,
        };
        self.added = least_added(&replies).or(Some(root.bytes));
    }

    /// Returns what the state has to know about the bytes that the upload shares.
    pub(super) fn share_of(&self, root: UploadRoot) -> Option<Box<Share>> {
        let (added, is_version) = (
            self.added.filter(|_| root.bytes >= SHARING_BYTES_MIN)?,
            self.owner.is_some(),
        );
        // A version with hardly any old bytes starts a family, which can move on its own.
        let shared_min = root.bytes / if is_version { 32 } else { 2 };
        let base = self
            .base_root()
            .filter(|base| *base != root.cid && added < root.bytes - shared_min);
        let is_needed = base.is_some() || is_version && self.cluster.tenant().is_some();
        is_needed.then(|| Share::new(root.cid, root.bytes, base.zip(Some(added))).into())
    }
}

/// Returns the best bound of the added bytes, or `None` if no peer has the DAG.
pub(super) fn least_added(replies: &[BlockReply]) -> Option<u64> {
    replies
        .iter()
        .filter_map(|reply| match reply {
            BlockReply::Whole(added) => Some(*added),
            _ => None,
        })
        .min()
}
