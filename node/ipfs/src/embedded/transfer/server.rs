//! Sends the blocks that a member requests.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::{AsyncReadExt, FutureExt, Stream, StreamExt, future::try_join};
use ipfs_cluster_protocol::{
    codec,
    content::Block,
    id::{Cid, PeerId},
    rpc::BlockBatch,
};
use ipfs_cluster_runtime::env::FuturesByteStream;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    FULL_TIME, Transfers,
    message::{
        IDLE_TIMEOUT, PROGRESS_TIMEOUT, RelayedPin, Reply, Request, UNANSWERED_MAX, read_messages,
        write_frame,
    },
    relay::Relay,
    yielding,
};

/// Size in bytes of the blocks in a reply, from which no further block is added.
const REPLY_BYTES: usize = 512 * 1024;
/// Maximum number of blocks in a reply.
const REPLY_BLOCKS_MAX: usize = 128;
/// Maximum number of relays that a stream keeps for further requests.
const RELAYS_MAX: usize = 32;
/// Interval between empty replies while a relay waits for blocks.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Open requests of one stream.
struct Exchange {
    transfers: Transfers,
    receiver: PeerId,
    /// Blocks to read, with the pin for which the node fetches a missing one.
    queue: VecDeque<(Cid, Option<Arc<RelayedPin>>)>,
    unanswered: usize,
    /// Latest relays.
    relays: VecDeque<Arc<Relay>>,
    /// Fetches of relays, and checks of corrupt blocks.
    tasks: JoinSet<()>,
    /// Blocks that relays fetch. Dropping a value ends the fetch.
    wanted: BTreeMap<Cid, oneshot::Sender<()>>,
    /// Blocks that a relay has stored or given up.
    relayed: (mpsc::Sender<Cid>, mpsc::Receiver<Cid>),
    is_background: bool,
    receiver_has_clients: bool,
    /// End of the pause after the last reply.
    next_reply_at: Instant,
}

/// Answers requests until the stream ends. Reads the next blocks while it sends the previous ones.
pub(super) async fn serve(
    transfers: Transfers,
    receiver: PeerId,
    stream: FuturesByteStream,
) -> io::Result<()> {
    transfers.check_member(&receiver)?;
    let (reader, mut writer) = stream.split();
    let may_wait = |silence| silence < IDLE_TIMEOUT + PROGRESS_TIMEOUT;
    let mut requests = pin!(read_messages::<Request>(reader, may_wait));
    let mut exchange = Exchange {
        transfers,
        receiver,
        queue: VecDeque::new(),
        unanswered: 0,
        relays: VecDeque::new(),
        tasks: JoinSet::new(),
        wanted: BTreeMap::new(),
        relayed: mpsc::channel(UNANSWERED_MAX),
        is_background: false,
        receiver_has_clients: false,
        next_reply_at: Instant::now(),
    };
    let mut reply = exchange.next_reply(&mut requests).await?;
    loop {
        reply.is_full = exchange.transfers.parts.store.has_failed_within(FULL_TIME);
        let bytes: usize = reply.blocks.iter().map(BlockBatch::bytes_of).sum();
        let frame = codec::encode_with_capacity(&reply, bytes + 64);
        drop(reply);
        let sent = write_frame(&mut writer, &frame);
        (reply, ()) = try_join(exchange.next_reply(&mut requests), sent).await?;
    }
}

impl Exchange {
    async fn next_reply(
        &mut self,
        requests: &mut (impl Stream<Item = io::Result<Request>> + Unpin),
    ) -> io::Result<Reply> {
        if self.next_reply_at > Instant::now() {
            sleep_until(self.next_reply_at).await;
        }
        let mut heartbeat = pin!(sleep(HEARTBEAT_INTERVAL));
        loop {
            while self.tasks.try_join_next().is_some() {}
            while let Some(Some(request)) = requests.next().now_or_never() {
                self.accept(request?)?;
            }
            while let Ok(cid) = self.relayed.1.try_recv() {
                self.queue.push_back((cid, None));
            }
            if !self.queue.is_empty() {
                match self.read().await {
                    reply if reply.blocks.is_empty() && reply.missing.is_empty() => {}
                    reply => return Ok(reply),
                }
                match heartbeat.deadline() <= Instant::now() {
                    true => return Ok(Reply::default()),
                    false => continue,
                }
            }
            tokio::select! {
                biased;
                Some(cid) = self.relayed.1.recv() => self.queue.push_back((cid, None)),
                request = requests.next() => {
                    if self.unanswered == 0 {
                        heartbeat.set(sleep(HEARTBEAT_INTERVAL));
                    }
                    self.accept(request.ok_or(io::ErrorKind::UnexpectedEof)??)?;
                }
                () = &mut heartbeat, if self.unanswered > 0 => return Ok(Reply::default()),
            }
        }
    }

    fn accept(&mut self, request: Request) -> io::Result<()> {
        self.transfers.check_member(&self.receiver)?;
        let blocks = request.groups.iter().map(|group| group.cids.len());
        self.unanswered += blocks.sum::<usize>();
        if self.unanswered > UNANSWERED_MAX || request.corrupt.len() > UNANSWERED_MAX {
            return Err(io::Error::other("too many requests"));
        }
        (self.is_background, self.receiver_has_clients) =
            (request.is_background, request.has_clients);
        for group in request.groups {
            let relayed = group.relayed.map(Arc::new);
            let blocks = group.cids.into_iter().map(|cid| (cid, relayed.clone()));
            self.queue.extend(blocks);
        }
        if !request.abandoned.is_empty() {
            let abandoned = BTreeSet::from_iter(request.abandoned);
            self.wanted.retain(|cid, _| !abandoned.contains(cid));
            let queued = self
                .queue
                .iter_mut()
                .filter(|(cid, _)| abandoned.contains(cid));
            queued.for_each(|(_, relayed)| *relayed = None);
        }
        if !request.corrupt.is_empty() && self.tasks.len() < 2 * UNANSWERED_MAX {
            let store = self.transfers.parts.store.clone();
            self.tasks.spawn(async move {
                for cid in request.corrupt {
                    // The read moves a corrupt block aside, and the node then fetches it again.
                    if let Err(error) = store.get(&cid).await {
                        tracing::error!(%error, "failed to read requested block");
                    }
                }
            });
        }
        Ok(())
    }

    fn relay(&mut self, pin: Arc<RelayedPin>) -> Arc<Relay> {
        if let Some(relay) = self.relays.iter().find(|relay| relay.serves(&pin)) {
            return relay.clone();
        }
        let relay = Arc::new(Relay::new(&self.transfers, pin));
        self.relays.truncate(RELAYS_MAX - 1);
        self.relays.push_front(relay.clone());
        relay
    }

    /// Reads the first blocks of the queue, and starts the relays for missing ones.
    async fn read(&mut self) -> Reply {
        let has_clients = self.receiver_has_clients || self.transfers.yielding().has_clients();
        let yields = self.is_background && has_clients;
        let (blocks_max, bytes_max) = match yields {
            true => (yielding::REPLY_BLOCKS_MAX, yielding::REPLY_BYTES),
            false => (REPLY_BLOCKS_MAX, REPLY_BYTES),
        };
        let cids = self.queue.iter().take(blocks_max).map(|(cid, _)| *cid);
        let found = self
            .transfers
            .parts
            .store
            .read_unchecked(cids.collect(), bytes_max);
        let found = found.await;
        let (mut reply, mut relays) = (Reply::default(), Vec::<(Arc<_>, Vec<_>)>::new());
        for ((cid, relayed), data) in self.queue.drain(..found.len()).zip(found) {
            self.wanted.remove(&cid);
            match (data, relayed) {
                _ if self.transfers.parts.denylist.check_cid(&cid).is_err() => {
                    reply.missing.push(cid)
                }
                (Some(data), _) => reply.blocks.push(Block { cid, data }),
                (None, None) => reply.missing.push(cid),
                (None, Some(pin)) => match relays.last_mut() {
                    Some((last, cids)) if *last == pin => cids.push(cid),
                    _ => relays.push((pin, vec![cid])),
                },
            }
        }
        for (pin, cids) in relays {
            let relay = self.relay(pin);
            let cids = Vec::from_iter(cids.into_iter().map(|cid| {
                let (wanted, abandoned) = oneshot::channel();
                self.wanted.insert(cid, wanted);
                (cid, abandoned)
            }));
            self.tasks.spawn(relay.fetch(cids, self.relayed.0.clone()));
        }
        self.unanswered -= reply.blocks.len() + reply.missing.len();
        if yields {
            let bytes: usize = reply.blocks.iter().map(|block| block.data.len()).sum();
            self.next_reply_at = self.transfers.yielding().sent(bytes);
        }
        reply
    }
}
