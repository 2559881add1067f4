//! Garbage collection and size of the members' IPFS repositories.

use std::sync::atomic::Ordering;

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_ipfs::{GcEvent, IpfsError, RepoStat};
use ipfs_cluster_protocol::{
    api::peers::{RepoGc, RepoGcKey, RepoGcPeer, SparedBlocks},
    codec,
    limits::FRAME_BYTES_MAX,
    pin::Pin,
    rpc::{RpcRequest, RpcResponse},
    state::{PinSet, query},
};
use tokio::time::{Duration, Instant, sleep};

use crate::cluster::{Cluster, ClusterError, rpc::call_error};

/// Maximum encoded size of the blocks that the response of one peer names. The garbage collection
/// removes further blocks without naming them, so that the response fits into a frame.
const GC_KEYS_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// Time without progress after which a collection starts before the IPFS node has followed all unpins.
const UNPINS_STALLED_AFTER: Duration = Duration::from_secs(3);
const UNPINS_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Collects the garbage of this peer's IPFS node, or of all IPFS nodes one after the other.
    pub async fn repo_gc(&self, local: bool) -> Result<RepoGc, ClusterError> {
        let mut all = RepoGc::default();
        if local {
            let own = self.local_repo_gc().await?;
            all.peer_map.insert(own.peer.clone(), own);
            return Ok(all);
        }
        for member in self.members().await? {
            let collected = match self.call(&member.peer, RpcRequest::RepoGc).await {
                Ok(RpcResponse::RepoGc(collected)) => *collected,
                failed => RepoGcPeer {
                    peer: member.peer.clone(),
                    peername: member.name,
                    keys: Vec::new(),
                    error: call_error(failed),
                    spared: SparedBlocks::default(),
                    trash_blocks: None,
                    removed_blocks: None,
                    freed_bytes: None,
                },
            };
            all.peer_map.insert(member.peer, collected);
        }
        Ok(all)
    }

    /// Describes content that the IPFS node has without a pin and must keep, with the next step.
    async fn needed_content(&self) -> Result<Option<String>, ClusterError> {
        for spec in self.interrupted_pins().await? {
            if !self.0.ipfs.lacks_block(spec.cid).await {
                return Ok(Some(format!(
                    "{}, whose pin was interrupted; run `trash restore` or `trash empty` with `--reason interrupted`",
                    spec.cid
                )));
            }
        }
        // A pin that no peer can complete would prevent collections for good.
        let mut endangered = self.endangered_pins();
        while let Some(pin) = endangered.try_next().await? {
            if self.may_have_been_whole(&pin).await? {
                let cid = pin.spec.cid;
                return Ok(Some(format!(
                    "{cid}, which lacks copies elsewhere; try again when `status {cid}` shows all copies as pinned, \
                     or unpin it if you no longer need it"
                )));
            }
        }
        Ok(None)
    }

    /// Returns whether any node may have had all blocks of a pin. A pin that Kubo had before the cluster has no size.
    async fn may_have_been_whole(&self, pin: &Pin) -> Result<bool, IpfsError> {
        if !pin.spec.needs_size() || self.ledger().is_damaged(pin.seq) {
            return Ok(true);
        }
        match self.0.ipfs.stored_blocks().check_complete(&pin.spec).await {
            Err(error @ IpfsError::Unreachable(_)) => Err(error),
            Err(IpfsError::NotFound(_)) => Ok(false),
            _ => Ok(true),
        }
    }

    /// Returns the size of the embedded node's store. Kubo would read its whole repository for this.
    async fn embedded_bytes(&self) -> Option<u64> {
        let ipfs = Some(&self.0.ipfs).filter(|ipfs| ipfs.has_member_source())?;
        Some(ipfs.repo_stat().await.ok()?.repo_size)
    }

    /// Waits until the IPFS node has followed the earlier unpins, as long as it makes progress.
    async fn wait_for_unpins(&self) -> Result<(), ClusterError> {
        self.wait_briefly_for_writes().await;
        let (mut fewest, mut progress_at) = (u64::MAX, Instant::now());
        loop {
            let peer = self.0.local_peer.clone();
            let pending = self.read_state(move |state| {
                let own = query::member(state, &peer)?
                    .map(|own| own.number)
                    .into_iter();
                let sets = own.flat_map(|no| [PinSet::Tombstones(no), PinSet::PendingUnpin(no)]);
                sets.map(|set| query::set_len(state, set)).sum()
            });
            let pending: u64 = pending.await?;
            if pending < fewest {
                (fewest, progress_at) = (pending, Instant::now());
            }
            if pending == 0 || progress_at.elapsed() > UNPINS_STALLED_AFTER {
                return Ok(());
            }
            sleep(UNPINS_CHECK_INTERVAL).await;
        }
    }

    /// Collects the garbage of this peer's IPFS node.
    pub(crate) async fn local_repo_gc(&self) -> Result<RepoGcPeer, ClusterError> {
        self.wait_for_unpins().await?;
        // The embedded node spares such blocks itself.
        if !self.0.ipfs.has_member_source()
            && let Some(content) = self.needed_content().await?
        {
            // A node that does not respond lacks no block.
            self.0.ipfs.repo_stat().await?;
            return Err(ClusterError::invalid(format!(
                "refused to collect garbage: the IPFS node has blocks of {content}"
            )));
        }
        let before = self.embedded_bytes().await;
        let mut collected = self.0.ipfs.repo_gc().await?;
        let mut own = RepoGcPeer {
            peer: self.0.local_peer.clone(),
            peername: self.0.settings.peer_name.clone(),
            keys: Vec::new(),
            error: String::new(),
            spared: SparedBlocks::default(),
            trash_blocks: None,
            removed_blocks: None,
            freed_bytes: None,
        };
        let (mut bytes, mut removed) = (0, 0);
        while let Some(next) = collected.next().await {
            let key = match next {
                Ok(GcEvent::Removed(cid)) => RepoGcKey {
                    key: Some(cid),
                    error: String::new(),
                },
                Ok(GcEvent::Failed(error)) => RepoGcKey { key: None, error },
                // The stream ends, but the removed blocks are known.
                Err(error) => {
                    own.error = error.to_string();
                    break;
                }
            };
            if key.key.is_some() {
                removed += 1;
                self.uploads().collected.fetch_add(1, Ordering::Relaxed);
            }
            if bytes < GC_KEYS_BYTES_MAX {
                bytes += codec::encoded_len(&key);
                own.keys.push(key);
            } else {
                own.removed_blocks = Some(removed);
            }
        }
        let sizes = before.zip(self.embedded_bytes().await);
        let freed = sizes.map(|(before, after)| before.saturating_sub(after));
        own.freed_bytes = freed.filter(|bytes| *bytes > 0);
        own.spared = self.0.ipfs.spared_blocks();
        own.trash_blocks = Some(self.0.ipfs.collected_trash()).filter(|blocks| *blocks > 0);
        Ok(own)
    }

    /// Returns the total size of the IPFS repositories of all members that respond.
    pub async fn repo_stat(&self) -> Result<RepoStat, ClusterError> {
        let mut sum = RepoStat {
            repo_size: 0,
            storage_max: 0,
        };
        for member in self.members().await? {
            match self.call(&member.peer, RpcRequest::RepoStat).await {
                Ok(RpcResponse::RepoStat {
                    repo_size,
                    storage_max,
                }) => {
                    sum.repo_size = sum.repo_size.saturating_add(repo_size);
                    sum.storage_max = sum.storage_max.saturating_add(storage_max);
                }
                failed => {
                    let error = call_error(failed);
                    tracing::info!(peer = %member.peer, error, "failed to query repository size");
                }
            }
        }
        Ok(sum)
    }
}
