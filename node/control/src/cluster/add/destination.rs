//! Sends the blocks of an upload to one peer.
//!
//! The stream to the peer stays open until the pin is committed. The peer protects the blocks from
//! garbage collection for this time, and its last response proves that it has not restarted.

use std::{collections::VecDeque, fmt, mem::take, time::Duration};

use bytes::Bytes;
use futures::TryStreamExt;
use ipfs_cluster_ipfs::{
    Upload,
    copy::{DagPart, read_stored},
};
use ipfs_cluster_protocol::{
    codec::encoded_len,
    content::Block,
    id::PeerId,
    limits::{BLOCK_BYTES_MAX, FRAME_BYTES_MAX},
    rpc::{BlockAck, BlockBatch},
};
use ipfs_cluster_runtime::net::{PeerStream, Protocol};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::timeout,
};

use super::{
    queries::{BlockQuery, BlockReply, LocalUpload},
    receive::{UploadMessage, end_upload},
};
use crate::cluster::Cluster;

/// Timeout for storing one batch on a peer.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of unconfirmed batches per peer. Batches that arrive during a write are stored
/// together, so they share their syncs.
pub(super) const UNACKNOWLEDGED_BATCHES: usize = 4;
/// Maximum size in bytes of the blocks in a frame, unless a single block is larger.
const BLOCK_BATCH_BYTES_MAX: usize = 1024 * 1024;

const _: () = assert!(BLOCK_BATCH_BYTES_MAX + BLOCK_BYTES_MAX < FRAME_BYTES_MAX);

/// Time for a reply, and further time for each block that the upload has named so far.
const REPLY_TIMEOUT: (Duration, Duration) = (Duration::from_secs(120), Duration::from_millis(20));

#[derive(Debug)]
enum Queued<T> {
    Batch(Vec<T>),
    Query(Box<BlockQuery>, Duration, oneshot::Sender<BlockReply>),
}

/// Queue of the batches for one peer.
#[derive(Debug)]
enum BatchSender {
    /// Blocks for the IPFS node of this peer.
    Local(mpsc::Sender<Queued<Block>>),
    /// Encoded frames for another peer. All peers share the same frames.
    Remote(mpsc::Sender<Queued<Bytes>>),
}

/// Peer that receives the blocks.
#[derive(Debug)]
pub(super) struct Destination {
    pub(super) peer: PeerId,
    /// `None` after the last batch.
    batches: Option<BatchSender>,
    task: JoinHandle<Result<OpenUpload, String>>,
}

impl Drop for Destination {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Upload that has not ended on its peer.
enum OpenUpload {
    Local(Box<dyn Upload>),
    Remote(Box<PeerStream>),
}

impl fmt::Debug for OpenUpload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenUpload")
    }
}

/// Peer that has synced all blocks. Dropping the value releases the blocks.
#[derive(Debug)]
pub(super) struct StoredCopy {
    pub(super) peer: PeerId,
    upload: OpenUpload,
}

impl Destination {
    /// Starts an upload on a peer. Fails if the peer is unreachable.
    pub(super) async fn open(cluster: &Cluster, peer: PeerId) -> Result<Self, String> {
        let (batches, task) = if peer == cluster.0.local_peer {
            let (batches, queue) = mpsc::channel(UNACKNOWLEDGED_BATCHES);
            let task = tokio::spawn(store_local(cluster.clone(), queue));
            (BatchSender::Local(batches), task)
        } else {
            let (net, silent) = (&cluster.0.net, &cluster.0.silent_peers);
            let opened = silent.watch(net, &peer, 0, net.open(&peer, Protocol::Blocks));
            let stream = Box::pin(opened).await?.map_err(|e| e.to_string())?;
            let (batches, queue) = mpsc::channel(UNACKNOWLEDGED_BATCHES);
            let task = tokio::spawn(send_to_peer(cluster.clone(), peer.clone(), stream, queue));
            (BatchSender::Remote(batches), task)
        };
        Ok(Self {
            peer,
            batches: Some(batches),
            task,
        })
    }

    /// Queues blocks, and waits while the queue is full. Returns false if the peer has failed.
    /// `frames` caches the encoded blocks for the other peers.
    pub(super) async fn send(&self, blocks: &[Block], frames: &mut Option<Vec<Bytes>>) -> bool {
        match &self.batches {
            Some(BatchSender::Local(batches)) => {
                batches.send(Queued::Batch(blocks.to_vec())).await.is_ok()
            }
            Some(BatchSender::Remote(batches)) => {
                let frames = frames.get_or_insert_with(|| encode_frames(blocks)).clone();
                batches.send(Queued::Batch(frames)).await.is_ok()
            }
            None => false,
        }
    }

    /// Queues a query that may concern this number of blocks. Only a peer that has failed gives no reply.
    pub(super) async fn ask(
        &self,
        query: BlockQuery,
        blocks: usize,
    ) -> oneshot::Receiver<BlockReply> {
        let (sender, reply) = oneshot::channel();
        let limit = REPLY_TIMEOUT.0 + REPLY_TIMEOUT.1 * blocks.try_into().unwrap_or(u32::MAX);
        match &self.batches {
            Some(BatchSender::Local(queue)) => {
                drop(queue.send(Queued::Query(query.into(), limit, sender)).await)
            }
            Some(BatchSender::Remote(queue)) => {
                drop(queue.send(Queued::Query(query.into(), limit, sender)).await)
            }
            None => {}
        }
        reply
    }

    /// Waits until the peer has synced all blocks.
    pub(super) async fn finish(mut self) -> Result<StoredCopy, String> {
        // Closing the queue ends the task after the last batch.
        self.batches = None;
        let upload = (&mut self.task).await.map_err(|e| e.to_string())??;
        let peer = self.peer.clone();
        Ok(StoredCopy { peer, upload })
    }
}

impl Cluster {
    /// Sends the stored blocks of a DAG to a peer, and waits for their sync. Only the state protects them there.
    pub(in crate::cluster) async fn send_stored(
        &self,
        part: DagPart,
        peer: PeerId,
    ) -> Result<(), String> {
        let destination = Destination::open(self, peer).await?;
        let mut batches = read_stored(&**self.ipfs(), part);
        while let Some(blocks) = batches.try_next().await.map_err(|e| e.to_string())?
            && destination.send(&blocks, &mut None).await
        {}
        destination.finish().await?.end(self, true).await;
        Ok(())
    }
}

impl StoredCopy {
    /// Ends the upload. `is_pinned` states that committed pins keep the blocks on this peer.
    ///
    /// Returns the peer if it confirms that it keeps the blocks. Older peers and peers with Kubo do not.
    pub(super) async fn end(self, cluster: &Cluster, is_pinned: bool) -> Option<PeerId> {
        let is_intact = match self.upload {
            OpenUpload::Local(upload) => end_upload(upload, is_pinned).is_ok(),
            OpenUpload::Remote(mut stream) => {
                let exchange = async {
                    let end = UploadMessage {
                        is_pinned,
                        ..UploadMessage::default()
                    };
                    stream.send_msg(&end).await.map_err(|e| e.to_string())?;
                    receive_ack(&mut stream).await
                };
                let (net, silent) = (&cluster.0.net, &cluster.0.silent_peers);
                Box::pin(silent.watch(net, &self.peer, 0, exchange)).await == Ok(Ok(()))
            }
        };
        is_intact.then_some(self.peer)
    }
}

async fn store_local(
    cluster: Cluster,
    mut queue: mpsc::Receiver<Queued<Block>>,
) -> Result<OpenUpload, String> {
    let (upload, mut waiting) = (LocalUpload::begin(&cluster), Vec::new());
    while queue.recv_many(&mut waiting, UNACKNOWLEDGED_BATCHES).await > 0 {
        let (mut blocks, mut queries) = (Vec::new(), Vec::new());
        for next in take(&mut waiting) {
            match next {
                Queued::Batch(batch) => blocks.extend(batch),
                Queued::Query(query, limit, sender) => queries.push((query, limit, sender)),
            }
        }
        if !blocks.is_empty() {
            let stored = cluster.uploads().store_blocks(&*upload, blocks);
            stored.await.map_err(|e| e.to_string())?;
        }
        for (query, limit, sender) in queries {
            let _ = sender.send(
                timeout(limit, upload.reply(*query))
                    .await
                    .map_err(|e| e.to_string())??,
            );
        }
    }
    Ok(OpenUpload::Local(upload))
}

async fn send_to_peer(
    cluster: Cluster,
    peer: PeerId,
    mut stream: PeerStream,
    mut queue: mpsc::Receiver<Queued<Bytes>>,
) -> Result<OpenUpload, String> {
    let (net, silent) = (&cluster.0.net, &cluster.0.silent_peers);
    // Sizes of the frames without a response.
    let mut pending = VecDeque::new();
    while let Some(next) = queue.recv().await {
        match next {
            Queued::Batch(frames) => {
                for frame in frames {
                    receive_acks(
                        (&cluster, &peer),
                        &mut stream,
                        &mut pending,
                        UNACKNOWLEDGED_BATCHES - 1,
                    )
                    .await?;
                    pending.push_back(frame.len() as u64);
                    let sent = stream.send_large(&frame);
                    let sent = silent.watch(net, &peer, pending.iter().sum(), sent);
                    sent.await?.map_err(|e| e.to_string())?;
                }
            }
            Queued::Query(query, limit, sender) => {
                receive_acks((&cluster, &peer), &mut stream, &mut pending, 0).await?;
                let message = UploadMessage {
                    query: Some(query),
                    ..UploadMessage::default()
                };
                let exchange = async {
                    stream.send_msg(&message).await?;
                    stream.recv_msg_timeout(limit).await
                };
                match Box::pin(silent.watch(net, &peer, encoded_len(&message) as u64, exchange))
                    .await?
                    .map_err(|e| e.to_string())?
                {
                    BlockReply::Failed(error) => return Err(error),
                    reply => drop(sender.send(reply)),
                }
            }
        }
    }
    receive_acks((&cluster, &peer), &mut stream, &mut pending, 0).await?;
    Ok(OpenUpload::Remote(Box::new(stream)))
}

/// Waits until at most `left` frames are without a response.
async fn receive_acks(
    (cluster, peer): (&Cluster, &PeerId),
    stream: &mut PeerStream,
    pending: &mut VecDeque<u64>,
    left: usize,
) -> Result<(), String> {
    while pending.len() > left {
        cluster
            .0
            .silent_peers
            .watch(
                &cluster.0.net,
                peer,
                pending.iter().sum(),
                receive_ack(stream),
            )
            .await??;
        pending.pop_front();
    }
    Ok(())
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
