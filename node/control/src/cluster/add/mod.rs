//! Uploads: selects the peers first, sends the blocks to all of them concurrently, and pins the
//! root at the end.

pub mod archives;
pub mod receive;
mod sharded;
pub(super) mod silent_peers;

use std::{collections::VecDeque, mem::take, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::add::{AddParams, AddedOutput},
    content::Block,
    id::{Cid, PeerId},
    limits::{BLOCK_BYTES_MAX, FRAME_BYTES_MAX},
    pin::{Holders, Pin},
    rpc::{BlockAck, BlockBatch, WriteRequest},
};
use ipfs_cluster_runtime::net::{PeerStream, Protocol};
use tokio::{sync::mpsc, task::JoinHandle};

use super::{Cluster, ClusterError, pins::Commit, rules::UploadSize};

/// Timeout for storing one batch on a peer.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of unconfirmed batches per peer. Batches that arrive during a write are stored
/// together, so they share their syncs.
const UNACKNOWLEDGED_BATCHES: usize = 4;
/// Maximum size in bytes of the blocks in a frame, unless a single block is larger.
const BLOCK_BATCH_BYTES_MAX: usize = 1024 * 1024;

/// Maximum number of roots of an upload that are pinned concurrently.
const CONCURRENT_PINS: usize = 64;

const _: () = assert!(BLOCK_BATCH_BYTES_MAX + BLOCK_BYTES_MAX < FRAME_BYTES_MAX);

/// Queue of the batches for one peer.
#[derive(Debug)]
enum BatchSender {
    /// Blocks for the IPFS node of this peer.
    Local(mpsc::Sender<Vec<Block>>),
    /// Encoded frames for another peer. All peers share the same frames.
    Remote(mpsc::Sender<Vec<Bytes>>),
}

/// Root of uploaded content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadRoot {
    pub cid: Cid,
    /// Size of its DAG in bytes.
    pub bytes: u64,
}

/// Upload in progress. If it is dropped before [`UploadSession::finish`], nothing is pinned.
#[async_trait]
pub trait UploadSession: Send {
    /// Returns the peers that receive the blocks.
    fn allocations(&self) -> Vec<PeerId>;

    /// Sends blocks to these peers. Waits while their queues are full.
    async fn put_blocks(&mut self, blocks: Vec<Block>) -> Result<(), ClusterError>;

    /// Returns the shards that were completed since the last call.
    fn take_shard_outputs(&mut self) -> Vec<AddedOutput> {
        Vec::new()
    }

    /// Completes the last shard.
    async fn end_of_blocks(&mut self) -> Result<(), ClusterError> {
        Ok(())
    }

    /// Waits until the blocks are stored, then pins the roots. Returns the last write.
    ///
    /// Returns `None` if the client requested no pin.
    async fn finish(
        self: Box<Self>,
        roots: Vec<UploadRoot>,
    ) -> Result<Option<Commit>, ClusterError>;
}

/// Upload to all peers that will pin the content.
#[derive(Debug)]
struct ReplicatedUpload {
    cluster: Cluster,
    size: UploadSize,
    params: AddParams,
    allocations: Vec<PeerId>,
    destinations: Vec<Destination>,
    /// Peers that failed, with their errors.
    failed: Vec<(PeerId, String)>,
}

/// Peer that receives the blocks.
#[derive(Debug)]
struct Destination {
    peer: PeerId,
    /// `None` after the last batch.
    batches: Option<BatchSender>,
    task: JoinHandle<Result<(), String>>,
}

impl Drop for Destination {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Cluster {
    /// Starts an upload. `bytes` is the expected size, or 0 if it is unknown.
    pub async fn start_upload(
        &self,
        params: AddParams,
        bytes: u64,
    ) -> Result<Box<dyn UploadSession>, ClusterError> {
        Ok(match params.shard {
            true => Box::new(self.start_sharded_upload(params)?),
            false => Box::new(self.start_replicated_upload(params, bytes).await?),
        })
    }

    /// Selects the peers that will store the content, and starts an upload to them.
    async fn start_replicated_upload(
        &self,
        params: AddParams,
        bytes: u64,
    ) -> Result<ReplicatedUpload, ClusterError> {
        self.check_not_fenced()?;
        // The CID is still unknown. It only affects the placement if several peers are equally
        // suitable.
        let spec = self.pin_spec(self.0.settings.placeholder_cid, &params.options)?;
        let mut allocations = match spec.holders() {
            Holders::Allocated { .. } => {
                let selected = self.0.leader.select_peers(&spec, &[], bytes).await?;
                self.replace_silent_peers(&spec, selected, bytes).await
            }
            Holders::Everywhere | Holders::NoPeer => Vec::new(),
        };
        let local_peer = &self.0.local_peer;
        let can_hold = allocations.is_empty()
            || (spec.user_allocations.is_empty() && spec.placement().rules.is_empty())
            || allocations.contains(local_peer);
        // A peer that will not hold the content may delete it before others have fetched it.
        let is_local = params.local && can_hold && !self.is_draining().await?;
        if is_local && !allocations.is_empty() && !allocations.contains(local_peer) {
            // This peer replaces the least suitable one.
            allocations.pop();
            allocations.insert(0, local_peer.clone());
        }
        let mut peers = match (&allocations[..], is_local) {
            (_, true) => vec![local_peer.clone()],
            ([], false) => self.available_members().await?,
            (selected, false) => selected.to_vec(),
        };
        // These peers fetch the content when they respond again.
        let silent = self.0.silent_peers.current(&self.0.net);
        if peers.iter().any(|peer| !silent.contains(peer)) {
            peers.retain(|peer| !silent.contains(peer));
        }
        let destinations = peers
            .into_iter()
            .map(|peer| self.destination(peer))
            .collect();
        Ok(ReplicatedUpload {
            cluster: self.clone(),
            size: UploadSize::new(&params.options)?,
            params,
            allocations,
            destinations,
            failed: Vec::new(),
        })
    }

    /// Returns the members with a recent ping.
    async fn available_members(&self) -> Result<Vec<PeerId>, ClusterError> {
        let members = self.members().await?.into_iter().map(|m| m.peer);
        let expired = self.0.monitor.expired_pings();
        Ok(members.filter(|p| !expired.contains(p)).collect())
    }

    fn destination(&self, peer: PeerId) -> Destination {
        let (batches, task) = if peer == self.0.local_peer {
            let (batches, queue) = mpsc::channel(UNACKNOWLEDGED_BATCHES);
            let task = tokio::spawn(store_local(self.clone(), queue));
            (BatchSender::Local(batches), task)
        } else {
            let (batches, queue) = mpsc::channel(UNACKNOWLEDGED_BATCHES);
            let task = tokio::spawn(send_to_peer(self.clone(), peer.clone(), queue));
            (BatchSender::Remote(batches), task)
        };
        Destination {
            peer,
            batches: Some(batches),
            task,
        }
    }
}

#[async_trait]
impl UploadSession for ReplicatedUpload {
    fn allocations(&self) -> Vec<PeerId> {
        self.destinations.iter().map(|d| d.peer.clone()).collect()
    }

    /// Sends blocks to all peers. Waits while the queue of the slowest peer is full.
    ///
    /// A peer that fails receives no further blocks, and fetches the content after it is pinned.
    ///
    /// # Errors
    /// Returns an error if all peers have failed.
    async fn put_blocks(&mut self, blocks: Vec<Block>) -> Result<(), ClusterError> {
        self.size.add(&blocks)?;
        let (mut broken, mut frames) = (Vec::new(), None);
        for (at, destination) in self.destinations.iter().enumerate() {
            let sent = match &destination.batches {
                Some(BatchSender::Local(batches)) => batches.send(blocks.clone()).await.is_ok(),
                Some(BatchSender::Remote(batches)) => {
                    let frames = frames.get_or_insert_with(|| encode_frames(&blocks)).clone();
                    batches.send(frames).await.is_ok()
                }
                None => false,
            };
            if !sent {
                broken.push(at);
            }
        }
        for at in broken.into_iter().rev() {
            let destination = self.destinations.remove(at);
            self.finish_destination(destination).await;
        }
        self.check_destinations()
    }

    async fn finish(
        mut self: Box<Self>,
        roots: Vec<UploadRoot>,
    ) -> Result<Option<Commit>, ClusterError> {
        let Some(first) = roots.first() else {
            return Ok(None);
        };
        let allocations = self.finish_blocks(first.cid).await?;
        if self.params.no_pin {
            return Ok(None);
        }
        let pin = |root: UploadRoot| self.pin(root.cid, root.bytes, allocations.clone()).boxed();
        let pins = stream::iter(roots.into_iter().map(pin)).buffer_unordered(CONCURRENT_PINS);
        let commits: Vec<Commit> = pins.map_ok(|(_, commit)| commit).try_collect().await?;
        Ok(commits.into_iter().max_by_key(|commit| commit.index))
    }
}

impl ReplicatedUpload {
    /// Pins a root on the peers that received the blocks.
    async fn pin(
        &self,
        root: Cid,
        bytes: u64,
        allocations: Option<Vec<PeerId>>,
    ) -> Result<(Pin, Commit), ClusterError> {
        let mut spec = self.cluster.pin_spec(root, &self.params.options)?;
        spec.size = bytes;
        let request = WriteRequest::Pin {
            spec: Box::new(spec),
            holders: allocations,
        };
        let written = self.cluster.write(request).await?;
        let (pin, commit) = self.cluster.committed_pin(written)?;
        self.cluster.protect_upload(&pin).await?;
        Ok((pin, commit))
    }

    /// Waits until all peers have stored the blocks. Returns the allocations for the pin, or `None`
    /// if the content is not allocated to specific peers.
    pub(super) async fn finish_blocks(
        &mut self,
        root: Cid,
    ) -> Result<Option<Vec<PeerId>>, ClusterError> {
        let mut stored = 0;
        for destination in take(&mut self.destinations) {
            stored += usize::from(self.finish_destination(destination).await);
        }
        if stored == 0 {
            self.check_destinations()?;
        }
        for (peer, error) in &self.failed {
            let hint = "the peer fetches the content after it is pinned";
            tracing::warn!(%peer, %root, error, hint, "failed to upload blocks to peer");
        }
        if !self.failed.is_empty() && !self.allocations.is_empty() {
            let spec = self.cluster.pin_spec(root, &self.params.options)?;
            let selected = take(&mut self.allocations);
            let replaced = self.cluster.replace_silent_peers(&spec, selected, 0);
            self.allocations = replaced.await;
        }
        Ok(Some(self.allocations.clone()).filter(|a| !a.is_empty()))
    }

    /// Returns whether a peer stored all blocks.
    async fn finish_destination(&mut self, mut destination: Destination) -> bool {
        // Closing the queue ends the task after the last batch.
        destination.batches = None;
        let result = (&mut destination.task).await;
        match result.unwrap_or_else(|e| Err(e.to_string())) {
            Ok(()) => true,
            Err(error) => {
                self.failed.push((destination.peer.clone(), error));
                false
            }
        }
    }

    /// Returns an error if all peers have failed.
    fn check_destinations(&self) -> Result<(), ClusterError> {
        if !self.destinations.is_empty() {
            return Ok(());
        }
        let errors = self.failed.iter();
        let errors: Vec<String> = errors
            .map(|(peer, error)| format!("{peer}: {error}"))
            .collect();
        let errors = errors.join("; ");
        Err(ClusterError::unavailable(format!(
            "no peer stored the blocks: {errors}"
        )))
    }
}

async fn store_local(
    cluster: Cluster,
    mut queue: mpsc::Receiver<Vec<Block>>,
) -> Result<(), String> {
    let upload = cluster.ipfs().begin_upload();
    let mut batches = Vec::new();
    while queue.recv_many(&mut batches, UNACKNOWLEDGED_BATCHES).await > 0 {
        let blocks = take(&mut batches).concat();
        let stored = cluster.uploads().store_blocks(&*upload, blocks).await;
        stored.map_err(|e| e.to_string())?;
    }
    upload.complete();
    Ok(())
}

async fn send_to_peer(
    cluster: Cluster,
    peer: PeerId,
    mut queue: mpsc::Receiver<Vec<Bytes>>,
) -> Result<(), String> {
    let (net, silent) = (&cluster.0.net, &cluster.0.silent_peers);
    let opened = silent.watch(net, &peer, 0, net.open(&peer, Protocol::Blocks));
    let mut stream = opened.await?.map_err(|e| e.to_string())?;
    // Sizes of the frames without a response.
    let mut pending = VecDeque::new();
    while let Some(frames) = queue.recv().await {
        for frame in frames {
            if pending.len() == UNACKNOWLEDGED_BATCHES {
                let ack = receive_ack(&mut stream);
                silent
                    .watch(net, &peer, pending.iter().sum(), ack)
                    .await??;
                pending.pop_front();
            }
            pending.push_back(frame.len() as u64);
            let sent = stream.send_large(&frame);
            let sent = silent.watch(net, &peer, pending.iter().sum(), sent);
            sent.await?.map_err(|e| e.to_string())?;
        }
    }
    while !pending.is_empty() {
        let ack = receive_ack(&mut stream);
        silent
            .watch(net, &peer, pending.iter().sum(), ack)
            .await??;
        pending.pop_front();
    }
    let end = BlockBatch { blocks: Vec::new() };
    stream.send_msg(&end).await.map_err(|e| e.to_string())
}

async fn receive_ack(stream: &mut PeerStream) -> Result<(), String> {
    match stream.recv_msg_timeout::<BlockAck>(STORE_TIMEOUT).await {
        Ok(BlockAck::Stored) => Ok(()),
        Ok(BlockAck::Failed(error)) => Err(error),
        Err(e) => Err(e.to_string()),
    }
}

/// Encodes blocks as frames of limited size.
fn encode_frames(blocks: &[Block]) -> Vec<Bytes> {
    let mut frames = Vec::new();
    let mut push = |blocks: Vec<Block>| frames.push(BlockBatch { blocks }.encode().into());
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for block in blocks {
        // Small blocks are shorter than their CIDs.
        let block_bytes = BlockBatch::bytes_of(block);
        if bytes + block_bytes > BLOCK_BATCH_BYTES_MAX && !batch.is_empty() {
            push(take(&mut batch));
            bytes = 0;
        }
        bytes += block_bytes;
        batch.push(block.clone());
    }
    if !batch.is_empty() {
        push(batch);
    }
    frames
}
