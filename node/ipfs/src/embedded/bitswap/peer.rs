//! Queues and sends messages to one bitswap peer.
//!
//! [`SendQueue`] has one wantlist entry and one reply per block. A later message about a block
//! replaces the earlier one, so the number of wanted blocks bounds the queue. [`write_loop`] sends
//! the queue over one stream, which it opens when needed.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use indexmap::IndexMap;
use ipfs_cluster_protocol::{
    content::Block,
    id::{Cid, PeerId},
    limits::BLOCK_BYTES_MAX,
};
use ipfs_cluster_runtime::env::FuturesByteStream;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use super::{
    ALL_WANTS_MAX, Version,
    message::{self, MESSAGE_BYTES_MAX, Message, WantlistEntry},
    server::Reply,
};
use crate::{denylist::Denylist, embedded::store::BlockStore};

/// Number of queued replies above which the node stops reading from the peer.
const REPLIES_QUEUED_MAX: usize = 1024;
/// Number of queued wantlist entries above which cancels are dropped.
const ENTRIES_QUEUED_MAX: usize = 4096;
/// Maximum number of replies in a message.
const REPLIES_PER_BATCH: usize = 64;
/// Maximum number of wantlist entries in a message.
const ENTRIES_PER_BATCH: usize = 1024;
/// Size in bytes of the blocks in a message, above which no further block is added.
const BLOCK_BYTES_PER_BATCH: usize = 512 * 1024;
/// Delay before the next stream after a failure.
const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// Time after which an outgoing stream without messages is closed.
const IDLE_STREAM_TIMEOUT: Duration = Duration::from_secs(60);

const _: () = assert!(ALL_WANTS_MAX * 2 <= ENTRIES_QUEUED_MAX);
const _: () = assert!(BLOCK_BYTES_PER_BATCH + BLOCK_BYTES_MAX < MESSAGE_BYTES_MAX);

#[derive(Debug, Default)]
struct QueuedMessages {
    entries: IndexMap<Cid, WantlistEntry>,
    replies: IndexMap<Cid, Reply>,
}

/// Queue of the messages to one peer. Other tasks fill the queue, and [`write_loop`] empties it.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    queued: Mutex<QueuedMessages>,
    filled: Notify,
    emptied: Notify,
}

/// Content of the next message.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) entries: Vec<WantlistEntry>,
    pub(super) replies: Vec<(Cid, Reply)>,
}

impl SendQueue {
    pub(super) fn push_entry(&self, entry: WantlistEntry) {
        let (cid, cancels) = match entry {
            WantlistEntry::Want { cid, .. } => (cid, false),
            WantlistEntry::Cancel(cid) => (cid, true),
        };
        let mut queued = self.queued.lock();
        // A cancel only saves work for the peer, and this peer reads no messages.
        if cancels && queued.entries.len() >= ENTRIES_QUEUED_MAX {
            queued.entries.shift_remove(&cid);
            return;
        }
        queued.entries.insert(cid, entry);
        drop(queued);
        self.filled.notify_one();
    }

    pub(super) fn push_reply(&self, cid: Cid, reply: Reply) {
        self.queued.lock().replies.insert(cid, reply);
        self.filled.notify_one();
    }

    /// Waits until the queue has capacity for more replies.
    pub(super) async fn wait_for_capacity(&self) {
        loop {
            let emptied = self.emptied.notified();
            if self.queued.lock().replies.len() < REPLIES_QUEUED_MAX {
                return;
            }
            emptied.await;
        }
    }

    /// Removes the next messages from the queue. Waits while the queue is empty.
    pub(super) async fn next_batch(&self) -> Batch {
        loop {
            let filled = self.filled.notified();
            let batch = self.drain_batch();
            if !batch.entries.is_empty() || !batch.replies.is_empty() {
                self.emptied.notify_waiters();
                return batch;
            }
            filled.await;
        }
    }

    fn drain_batch(&self) -> Batch {
        let mut queued = self.queued.lock();
        let entries = queued.entries.len().min(ENTRIES_PER_BATCH);
        let replies = queued.replies.len().min(REPLIES_PER_BATCH);
        Batch {
            entries: queued.entries.drain(..entries).map(|(_, e)| e).collect(),
            replies: queued.replies.drain(..replies).collect(),
        }
    }

    /// Returns replies that did not fit into a message to the front of the queue.
    pub(super) fn requeue(&self, replies: impl DoubleEndedIterator<Item = (Cid, Reply)>) {
        let mut queued = self.queued.lock();
        for (cid, reply) in replies.rev() {
            if !queued.replies.contains_key(&cid) {
                queued.replies.shift_insert(0, cid, reply);
            }
        }
        drop(queued);
        self.filled.notify_one();
    }
}

/// Opens a stream to a connected peer.
#[async_trait]
pub(in super::super) trait StreamOpener: Send + Sync {
    async fn open(&self, peer: &PeerId) -> io::Result<(Version, FuturesByteStream)>;

    /// Reports that blocks are in flight to or from a peer, so that its connection stays open.
    fn exchanges_blocks(&self, _peer: &PeerId) {}

    /// Reports a request for blocks. It does not show that the connection still works.
    fn expects_blocks(&self, _peer: &PeerId) {}
}

/// Sends the queue of a peer. The task runs while the peer is connected.
pub(super) async fn write_loop(
    peer: PeerId,
    opener: Arc<dyn StreamOpener>,
    store: BlockStore,
    denylist: Denylist,
    queue: Arc<SendQueue>,
) {
    let mut stream = None;
    loop {
        let Ok(mut batch) = timeout(IDLE_STREAM_TIMEOUT, queue.next_batch()).await else {
            // An open stream would keep the connection from becoming idle.
            stream = None;
            continue;
        };
        for (cid, reply) in &mut batch.replies {
            if denylist.check_cid(cid).is_err() {
                *reply = Reply::DontHave;
            }
        }
        let message = build_message(&peer, batch, &store, &queue).await;
        if !message.blocks.is_empty() {
            opener.exchanges_blocks(&peer);
        } else if message.requests_blocks() {
            opener.expects_blocks(&peer);
        }
        if let Err(error) = send_message(&peer, &*opener, &mut stream, &message).await {
            // Both sides repeat their requests if a block does not arrive.
            tracing::debug!(%peer, %error, "failed to send bitswap message");
            tokio::time::sleep(REOPEN_DELAY).await;
        }
    }
}

/// Reads the blocks of a batch. Replies that do not fit into the message return to the queue.
async fn build_message(
    peer: &PeerId,
    batch: Batch,
    store: &BlockStore,
    queue: &SendQueue,
) -> Message {
    let mut message = Message {
        entries: batch.entries,
        ..Message::default()
    };
    let mut bytes = 0;
    let mut replies = batch.replies.into_iter();
    while bytes < BLOCK_BYTES_PER_BATCH
        && let Some((cid, reply)) = replies.next()
    {
        match reply {
            Reply::Have => message.block_presences.push((cid, true)),
            Reply::DontHave => message.block_presences.push((cid, false)),
            Reply::Block => match read_block(peer, &cid, store).await {
                Some(data) => {
                    bytes += data.len();
                    message.blocks.push(Block { cid, data });
                }
                None => message.block_presences.push((cid, false)),
            },
        }
    }
    if replies.len() > 0 {
        queue.requeue(replies);
    }
    message
}

async fn read_block(peer: &PeerId, cid: &Cid, store: &BlockStore) -> Option<Bytes> {
    match store.get(cid).await {
        Ok(block) => block,
        Err(error) => {
            tracing::error!(%peer, %error, "failed to read requested block");
            None
        }
    }
}

/// Sends a message over the open stream. If that fails, sends it over a new stream.
async fn send_message(
    peer: &PeerId,
    opener: &dyn StreamOpener,
    stream: &mut Option<(Version, FuturesByteStream)>,
    message: &Message,
) -> io::Result<()> {
    if let Some((version, open)) = stream {
        match message::write_message(open, &message.encode(*version)).await {
            Ok(()) => return Ok(()),
            Err(_) => *stream = None,
        }
    }
    let (version, mut new) = opener.open(peer).await?;
    message::write_message(&mut new, &message.encode(version)).await?;
    *stream = Some((version, new));
    Ok(())
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::cid;

    use super::*;
    use crate::embedded::bitswap::message::WantKind;

    #[tokio::test]
    async fn later_entry_replaces_earlier_for_same_block() {
        let queue = SendQueue::default();
        let want = WantlistEntry::Want {
            cid: cid(1),
            kind: WantKind::Have,
            send_dont_have: true,
        };
        queue.push_entry(want);
        queue.push_entry(WantlistEntry::Cancel(cid(1)));
        queue.push_reply(cid(2), Reply::DontHave);
        queue.push_reply(cid(2), Reply::Block);
        let batch = queue.next_batch().await;
        assert_eq!(batch.entries, [WantlistEntry::Cancel(cid(1))]);
        assert_eq!(batch.replies, [(cid(2), Reply::Block)]);
    }

    #[tokio::test]
    async fn full_queue_has_capacity_after_batch_taken() {
        let queue = SendQueue::default();
        for n in 0..REPLIES_QUEUED_MAX as u32 {
            queue.push_reply(cid(n), Reply::Have);
        }
        let (capacity, batch) = (queue.wait_for_capacity(), queue.next_batch());
        tokio::pin!(capacity);
        assert!(futures::poll!(capacity.as_mut()).is_pending());
        let batch = batch.await;
        capacity.await;
        queue.requeue(batch.replies.into_iter());
        assert_eq!(
            queue.next_batch().await.replies[0].0,
            cid(0),
            "the order is unchanged"
        );
    }

    #[tokio::test]
    async fn cancels_beyond_queue_limit_are_dropped() {
        let queue = SendQueue::default();
        for n in 0..ENTRIES_QUEUED_MAX as u32 * 2 {
            queue.push_entry(WantlistEntry::Cancel(cid(n)));
        }
        assert_eq!(queue.queued.lock().entries.len(), ENTRIES_QUEUED_MAX);
    }
}
