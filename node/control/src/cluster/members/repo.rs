//! Garbage collection and size of the members' IPFS repositories.

use std::{
    fmt::Display,
    sync::{Arc, atomic::Ordering},
};

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_ipfs::{GcEvent, IpfsError, IpfsStream, RepoStat, kubo::is_aborted_collection};
use ipfs_cluster_protocol::{
    api::failure::PinFailure,
    api::peers::{RepoGc, RepoGcKey, RepoGcPeer, SparedBlocks},
    codec,
    limits::FRAME_BYTES_MAX,
    pin::PinSpec,
    rpc::{RpcRequest, RpcResponse},
    state::{PinSet, query},
};
use parking_lot::Mutex;
use roaring::RoaringTreemap;
use tokio::time::{Duration, Instant, sleep};

use crate::{
    causes::check_disks,
    cluster::{
        Cluster, ClusterError,
        collection::{Endangered, relies_on_links},
        leader::last_copies::had_content,
        rpc::call_error,
    },
};

/// Maximum encoded size of the blocks that the response of one peer names. The garbage collection
/// removes further blocks without naming them, so that the response fits into a frame.
const GC_KEYS_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// Maximum number of pins that a collection of Kubo spares. Their links fit into one block.
const SPARED_PINS_MAX: usize = 10_000;
/// Time without progress after which a collection starts before the IPFS node has followed all unpins.
const UNPINS_STALLED_AFTER: Duration = Duration::from_secs(3);
const UNPINS_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Content that the IPFS node has not pinned, and that a collection must keep.
#[derive(Debug, Clone)]
struct NeededPin {
    spec: PinSpec,
    is_interrupted: bool,
    /// Whether the cluster had the content, and no other peer has confirmed it. A missing block then prevents the collection.
    may_be_last_copy: bool,
}

impl NeededPin {
    fn needs_all_links(&self) -> bool {
        self.may_be_last_copy && relies_on_links(&self.spec)
    }

    fn lost_link(&self, error: &dyn Display) -> ClusterError {
        self.refusal(&format!(
            "no link reaches the blocks below an unreadable one: {error}"
        ))
    }

    fn refusal(&self, cause: &str) -> ClusterError {
        let cid = self.spec.cid;
        let content = match self.is_interrupted {
            true => format!(
                "{cid}, whose pin was interrupted; run `trash restore` or `trash empty` with `--reason interrupted`"
            ),
            false if PinFailure::parse(cause).is_of_disk() => {
                format!("{cid}; {}", check_disks("this peer"))
            }
            false => format!(
                "{cid}, which lacks confirmed copies elsewhere; try again when its other holders run and have hashed \
                 their copies, or else add or restore its content again, or unpin it"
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
    async fn start_collection(
        &self,
        released: Arc<Mutex<RoaringTreemap>>,
    ) -> Result<IpfsStream<GcEvent>, ClusterError> {
        let ipfs = &self.0.ipfs;
        // The embedded node spares such blocks itself.
        if ipfs.has_member_source() {
            return Ok(ipfs.repo_gc().await?);
        }
        // Kubo that does not respond would seem to have all blocks.
        ipfs.version().await?;
        let mut needed = self.needed_pins(released).await?;
        let Some(first) = needed.first().cloned() else {
            return Ok(ipfs.repo_gc().await?);
        };
        if needed.len() > SPARED_PINS_MAX {
            let cause = format!("a collection spares at most {SPARED_PINS_MAX} pins");
            return Err(first.refusal(&cause));
        }
        let pins = Vec::from_iter(needed.iter().map(|pin| (pin.spec.cid, pin.spec.mode)));
        needed.retain(NeededPin::needs_all_links);
        for pin in needed {
            match ipfs.stored_blocks().check_complete(&pin.spec).await {
                Ok(()) => {}
                Err(error @ IpfsError::Unreachable(_)) => return Err(error.into()),
                Err(_) if pin.is_interrupted && self.is_stored_elsewhere(&pin.spec).await? => {}
                Err(error) => return Err(pin.lost_link(&error)),
            }
        }
        match ipfs.repo_gc_sparing(&pins).await {
            Err(IpfsError::Rejected(cause)) => Err(first.refusal(&cause)),
            started => Ok(started?),
        }
    }

    /// Returns the needed pins, or more than [`SPARED_PINS_MAX`] of them.
    async fn needed_pins(
        &self,
        released: Arc<Mutex<RoaringTreemap>>,
    ) -> Result<Vec<NeededPin>, ClusterError> {
        let mut needed = Vec::new();
        for spec in self.interrupted_pins().await? {
            let pin = NeededPin {
                is_interrupted: true,
                may_be_last_copy: had_content(&spec, false),
                spec,
            };
            if !self.0.ipfs.lacks_block(pin.spec.cid).await {
                needed.push(pin);
            } else if pin.needs_all_links() && !self.is_stored_elsewhere(&pin.spec).await? {
                // Such a pin has no holders, so any member may have lost its root.
                return Err(
                    pin.lost_link(&"the root is missing, and no running peer has all blocks")
                );
            }
        }
        let mut endangered = self.endangered_pins(released).take(SPARED_PINS_MAX + 1);
        while let Some(Endangered { pin, is_elsewhere }) = endangered.try_next().await? {
            needed.push(NeededPin {
                is_interrupted: false,
                may_be_last_copy: !is_elsewhere && self.was_whole(&pin).await?,
                spec: pin.spec,
            });
        }
        Ok(needed)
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
        let released = Arc::default();
        let mut collected = self.start_collection(Arc::clone(&released)).await?;
        // Another collection may have ended meanwhile. The embedded node removes nothing until the stream is read.
        let before = self.embedded_bytes().await;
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
                    if is_aborted_collection(&error) {
                        self.record_collection(true);
                    }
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
        if own.error.is_empty() {
            self.record_collection(false);
            self.ledger().pinned_once.remove_all(&released.lock());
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
