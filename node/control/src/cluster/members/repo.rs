//! Garbage collection and size of the members' IPFS repositories.

use std::sync::atomic::Ordering;

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_ipfs::{GcEvent, IpfsError, IpfsStream, RepoStat};
use ipfs_cluster_protocol::{
    api::peers::{RepoGc, RepoGcKey, RepoGcPeer, SparedBlocks},
    codec,
    id::Cid,
    limits::FRAME_BYTES_MAX,
    pin::{PinMode, PinSpec},
    rpc::{RpcRequest, RpcResponse},
    state::{PinSet, query},
};
use tokio::time::{Duration, Instant, sleep};

use crate::cluster::{Cluster, ClusterError, rpc::call_error};

/// Maximum encoded size of the blocks that the response of one peer names. The garbage collection
/// removes further blocks without naming them, so that the response fits into a frame.
const GC_KEYS_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// Maximum number of pins that a collection of Kubo spares. Their links fit into one block.
const SPARED_PINS_MAX: usize = 10_000;
/// Time without progress after which a collection starts before the IPFS node has followed all unpins.
const UNPINS_STALLED_AFTER: Duration = Duration::from_secs(3);
const UNPINS_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Reason why a collection must keep content that the IPFS node has not pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Interrupted,
    LacksCopies,
    /// The pin lacks copies, and the one of this peer was whole.
    Damaged,
}

impl Need {
    fn refusal(self, cid: Cid, cause: &str) -> ClusterError {
        let content = match self {
            Self::Interrupted => format!(
                "{cid}, whose pin was interrupted; run `trash restore` or `trash empty` with `--reason interrupted`"
            ),
            Self::LacksCopies | Self::Damaged => format!(
                "{cid}, which lacks copies elsewhere; try again when `status {cid}` shows all copies as pinned, \
                 or unpin it if you no longer need it"
            ),
        };
        ClusterError::invalid(format!(
            "refused to collect garbage: the IPFS node cannot keep the blocks of {content} ({cause})"
        ))
    }
}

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

    /// Starts a collection that spares the content which the IPFS node has without a pin and must keep.
    async fn start_collection(&self) -> Result<IpfsStream<GcEvent>, ClusterError> {
        let ipfs = &self.0.ipfs;
        // The embedded node spares such blocks itself.
        if ipfs.has_member_source() {
            return Ok(ipfs.repo_gc().await?);
        }
        // Kubo that does not respond would seem to have all blocks.
        ipfs.version().await?;
        let mut pins = Vec::new();
        for spec in self.interrupted_pins().await? {
            if !ipfs.lacks_block(spec.cid).await {
                self.check_reachable(&spec, Need::Interrupted).await?;
                pins.push((spec.cid, spec.mode));
            }
        }
        let mut first = pins.first().map(|(cid, _)| (*cid, Need::Interrupted));
        let mut endangered = self.endangered_pins().take(SPARED_PINS_MAX + 1);
        while let Some(pin) = endangered.try_next().await? {
            let need = match self.ledger().is_damaged(pin.seq) {
                true => Need::Damaged,
                false => Need::LacksCopies,
            };
            self.check_reachable(&pin.spec, need).await?;
            pins.push((pin.spec.cid, pin.spec.mode));
            first.get_or_insert((pin.spec.cid, need));
        }
        let Some((cid, need)) = first else {
            return Ok(ipfs.repo_gc().await?);
        };
        if pins.len() > SPARED_PINS_MAX {
            return Err(need.refusal(
                cid,
                &format!("a collection spares at most {SPARED_PINS_MAX} pins"),
            ));
        }
        match ipfs.repo_gc_sparing(&pins).await {
            Err(IpfsError::Rejected(cause)) => Err(need.refusal(cid, &cause)),
            started => Ok(started?),
        }
    }

    /// Fails if the node may have blocks of a pin that no link reaches. A fetch leaves none, because it starts at the root.
    async fn check_reachable(&self, spec: &PinSpec, need: Need) -> Result<(), ClusterError> {
        // A pin that no peer has ever completed would prevent collections for good.
        if spec.mode == PinMode::Direct || spec.needs_size() && need != Need::Damaged {
            return Ok(());
        }
        match self.0.ipfs.stored_blocks().check_complete(spec).await {
            Ok(()) => Ok(()),
            Err(error @ IpfsError::Unreachable(_)) => Err(error.into()),
            Err(error) => Err(need.refusal(
                spec.cid,
                &format!("no link reaches the blocks below a missing one: {error}"),
            )),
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
        let before = self.embedded_bytes().await;
        let mut collected = self.start_collection().await?;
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
                    continue;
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
