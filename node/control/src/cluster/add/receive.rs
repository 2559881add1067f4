//! Stores the blocks of uploads on this peer, and confirms them after they are durable.

use std::{
    pin::pin,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    time::Duration,
};

use ipfs_cluster_ipfs::{IpfsError, Upload};
use ipfs_cluster_protocol::{
    content::{Block, hash::verify},
    rpc::{BlockAck, BlockBatch},
};
use ipfs_cluster_runtime::net::PeerStream;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    destination::UNACKNOWLEDGED_BATCHES,
    forwarded::Forwarded,
    queries::{BlockQuery, LocalUpload},
};
use crate::cluster::Cluster;

/// Maximum number of concurrent uploads from other peers.
pub const CONCURRENT_UPLOADS_MAX: usize = 4096;
/// Maximum time for which this peer still reads from a sender after an error.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of waiting blocks at which no further batch joins them. Kubo takes time for each block,
/// and the sender has a timeout for each confirmation.
const WAITING_BLOCKS_MAX: usize = 512;

/// Uploaded blocks since the start of this peer.
#[derive(Debug, Default)]
pub(crate) struct UploadCounters {
    /// Blocks sent to the IPFS node.
    pub(in crate::cluster) sent: AtomicU64,
    /// Blocks that the node rejected.
    pub(in crate::cluster) errors: AtomicU64,
    /// Blocks that the node stored.
    pub(in crate::cluster) stored: AtomicU64,
    /// Size of the stored blocks in bytes.
    pub(in crate::cluster) bytes: AtomicU64,
    /// Blocks that the running uploads remember.
    pub(super) remembered: AtomicUsize,
    /// Blocks that garbage collections removed. Kubo also removes those of running uploads.
    pub(in crate::cluster) collected: AtomicU64,
}

/// [`BlockBatch`] with a field for the end of the upload, which older peers ignore.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct UploadMessage {
    /// Next blocks. An empty list without a query ends the upload.
    #[serde(rename = "b")]
    pub(super) blocks: Vec<Block>,
    /// Whether committed pins keep the blocks of the ended upload on the receiver.
    #[serde(rename = "p", default)]
    pub(super) is_pinned: bool,
    /// Query after the confirmation of all blocks so far. Older peers get none.
    #[serde(rename = "q", default, skip_serializing_if = "Option::is_none")]
    pub(super) query: Option<Box<BlockQuery>>,
    /// Request for an upload that the receiver leads. It is the only message of its stream.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub(super) forwarded: Option<Box<Forwarded>>,
}

/// Ends an upload. Without a pin, the node protects the blocks for some time.
///
/// # Errors
/// Fails if the blocks count as a copy only after the node has pinned them.
pub(super) fn end_upload(upload: Box<dyn Upload>, is_pinned: bool) -> Result<(), String> {
    let is_protected = upload.protects_blocks();
    if !is_pinned {
        upload.complete();
    }
    match is_protected {
        true => Ok(()),
        false => Err("the IPFS node does not protect blocks without a pin".to_owned()),
    }
}

impl UploadCounters {
    /// Stores blocks and counts them.
    pub(in crate::cluster) async fn store_blocks(
        &self,
        upload: &dyn Upload,
        batch: Vec<Block>,
    ) -> Result<(), IpfsError> {
        let blocks = batch.len() as u64;
        let bytes = batch.iter().map(|block| block.data.len() as u64).sum();
        self.sent.fetch_add(blocks, Ordering::Relaxed);
        let stored = upload.put(batch).await;
        if stored.is_ok() {
            self.stored.fetch_add(blocks, Ordering::Relaxed);
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        } else {
            self.errors.fetch_add(blocks, Ordering::Relaxed);
        }
        stored
    }
}

/// Reads the remaining batches after an error. The sender only reads replies between two batches.
/// If the stream ended earlier, the sender would not receive the error.
async fn drain(stream: &mut PeerStream) {
    let rest = async {
        while let Ok(Some(batch)) = stream.recv_msg::<BlockBatch>().await
            && !batch.blocks.is_empty()
        {}
    };
    let _ = timeout(DRAIN_TIMEOUT, rest).await;
}

/// Receives and verifies the blocks of a batch. An empty batch ends the upload. Cancel-safe.
async fn receive_batch(stream: &mut PeerStream) -> Result<UploadMessage, String> {
    let batch = stream.recv_msg::<UploadMessage>().await;
    let batch = batch.map_err(|e| e.to_string())?;
    let batch = batch.ok_or("sender closed the stream")?;
    for block in &batch.blocks {
        verify(&block.cid, &block.data).map_err(|e| e.to_string())?;
    }
    Ok(batch)
}

/// Stores and confirms all batches. Receives the next ones while the disk is busy. Returns the first
/// message without blocks.
async fn store_upload(
    counters: &UploadCounters,
    upload: &dyn Upload,
    stream: &mut PeerStream,
) -> Result<UploadMessage, String> {
    let mut batches = Vec::new();
    loop {
        if batches.is_empty() {
            batches.push(receive_batch(stream).await?);
        }
        // The sender ends the upload after the last confirmation.
        if batches.iter().all(|batch| batch.blocks.is_empty()) {
            return Ok(batches.pop().unwrap_or_default());
        }
        let storing = batches.len();
        let blocks = batches.drain(..).flat_map(|batch| batch.blocks).collect();
        let mut stored = pin!(counters.store_blocks(upload, blocks));
        loop {
            let has_capacity = storing + batches.len() < UNACKNOWLEDGED_BATCHES
                && batches.iter().map(|b| b.blocks.len()).sum::<usize>() < WAITING_BLOCKS_MAX;
            tokio::select! {
                biased;
                stored = &mut stored => break stored.map_err(|e| e.to_string())?,
                batch = receive_batch(stream), if has_capacity => batches.push(batch?),
            }
        }
        for _ in 0..storing {
            let sent = stream.send_msg(&BlockAck::Stored).await;
            sent.map_err(|e| e.to_string())?;
        }
    }
}

/// Receives an upload from another peer.
pub async fn serve(cluster: Cluster, mut stream: PeerStream) -> Result<(), String> {
    let upload = LocalUpload::begin(&cluster);
    let received = async {
        loop {
            let mut message = store_upload(cluster.uploads(), &*upload, &mut stream).await?;
            let Some(query) = message.query.take() else {
                return Ok::<_, String>(message);
            };
            let reply = upload.reply(*query).await?;
            stream.send_msg(&reply).await.map_err(|e| e.to_string())?;
        }
    };
    match received.await {
        Ok(UploadMessage {
            forwarded: Some(request),
            ..
        }) => request.reply(&cluster, stream).await,
        Ok(UploadMessage { is_pinned, .. }) => {
            let ended = end_upload(upload, is_pinned);
            let ack = ended.map_or_else(BlockAck::Failed, |()| BlockAck::Stored);
            // Older peers have closed the stream.
            let _ = stream.send_msg(&ack).await;
            Ok(())
        }
        Err(error) => {
            let failed = BlockAck::Failed(error.clone());
            if stream.send_msg(&failed).await.is_ok() {
                drain(&mut stream).await;
            }
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use ipfs_cluster_protocol::{
        content::{RAW, hash::build_cid},
        hello::Hello,
    };
    use ipfs_cluster_runtime::net::{KeyPair, Protocol};
    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;

    const WRITE_TIME: Duration = Duration::from_secs(1);

    /// Records the number of blocks in each completed write.
    #[derive(Debug, Default)]
    struct SlowDisk(Mutex<Vec<usize>>);

    #[async_trait]
    impl Upload for SlowDisk {
        async fn put(&self, blocks: Vec<Block>) -> Result<(), IpfsError> {
            sleep(WRITE_TIME).await;
            self.0.lock().push(blocks.len());
            Ok(())
        }

        fn complete(self: Box<Self>) {}
    }

    /// Returns the sender and the receiver of a stream with a batch for each block.
    async fn stream_with(blocks: Vec<Block>) -> (PeerStream, PeerStream) {
        let [mut sender, receiver] = <[_; 2]>::from(tokio::io::duplex(64 * 1024)).map(|pipe| {
            let peer = KeyPair::generate().peer_id();
            PeerStream::new(peer, Protocol::Blocks, Box::new(pipe)).with_hello(Hello::default())
        });
        for block in blocks {
            let blocks = vec![block];
            sender.send_msg(&BlockBatch { blocks }).await.unwrap();
        }
        (sender, receiver)
    }

    fn block(number: usize) -> Block {
        let data = number.to_string();
        let cid = build_cid(1, RAW, 0x12, 32, data.as_bytes()).unwrap();
        let data = data.into();
        Block { cid, data }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_batches_share_write_before_confirmation() {
        let count = UNACKNOWLEDGED_BATCHES + 1;
        let (mut sender, mut receiver) = stream_with((0..count).map(block).collect()).await;
        let (disk, counters) = (SlowDisk::default(), UploadCounters::default());
        let confirmed = async {
            for confirmed in 1..=count {
                assert_eq!(sender.recv_msg().await.unwrap(), Some(BlockAck::Stored));
                assert!(disk.0.lock().iter().sum::<usize>() >= confirmed);
            }
            sender
                .send_msg(&BlockBatch { blocks: vec![] })
                .await
                .unwrap();
        };
        let (stored, ()) = tokio::join!(store_upload(&counters, &disk, &mut receiver), confirmed);
        assert!(!stored.unwrap().is_pinned);
        assert_eq!(*disk.0.lock(), [1, UNACKNOWLEDGED_BATCHES - 1, 1]);
    }

    #[tokio::test]
    async fn older_peer_reads_end_of_pinned_upload() {
        let (mut sender, mut receiver) = stream_with(vec![]).await;
        let end = UploadMessage {
            is_pinned: true,
            ..UploadMessage::default()
        };
        sender.send_msg(&end).await.unwrap();
        let batch = receiver.recv_msg().await.unwrap();
        assert_eq!(batch, Some(BlockBatch { blocks: vec![] }));
    }

    #[tokio::test(start_paused = true)]
    async fn block_with_wrong_hash_is_not_stored() {
        let (cid, data) = (block(1).cid, block(2).data);
        let (_sender, mut receiver) = stream_with(vec![Block { cid, data }]).await;
        let (disk, counters) = (SlowDisk::default(), UploadCounters::default());
        let stored = store_upload(&counters, &disk, &mut receiver).await;
        assert!(stored.unwrap_err().contains("does not match its hash"));
        assert!(disk.0.lock().is_empty());
    }
}
