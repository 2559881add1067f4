//! Network in memory. Its streams are pipes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::{self, BoxFuture};
use ipfs_cluster_protocol::{
    hello::Hello,
    id::{Epoch, PeerId},
};
use ipfs_cluster_runtime::{
    member_watch::MemberPublisher,
    net::{PeerStream, Protocol},
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::metered_pipe::{MeteredPipe, PipeMeter};
use crate::peer_streams::PeerStreams;

#[derive(Default)]
struct State {
    listening: BTreeMap<(PeerId, Protocol), mpsc::Sender<PeerStream>>,
    members: BTreeMap<PeerId, MemberPublisher>,
    highest_epochs: BTreeMap<PeerId, watch::Sender<Epoch>>,
    meters: BTreeMap<(PeerId, Protocol), PipeMeter>,
    /// Peers that do not respond, like a machine without power.
    silent: BTreeSet<PeerId>,
    /// Peers without a connection until the next stream to them.
    disconnected: BTreeSet<PeerId>,
}

impl State {
    fn hello(&self, peer: &PeerId) -> Hello {
        let members = self.members.get(peer);
        members.map_or_else(Hello::default, |members| members.borrow().hello())
    }

    /// Rejects a peer in another epoch like the real handshake. The peer in the lower epoch learns
    /// the higher one.
    fn check_epochs(&self, a: &PeerId, b: &PeerId) -> io::Result<()> {
        let (of_a, of_b) = (self.hello(a), self.hello(b));
        if of_a.cluster.is_none() || of_b.cluster.is_none() || of_a.epoch == of_b.epoch {
            return Ok(());
        }
        for (peer, ours, theirs) in [(a, of_a.epoch, of_b.epoch), (b, of_b.epoch, of_a.epoch)] {
            if theirs > ours {
                self.highest_epochs[peer].send_modify(|known| *known = theirs.max(*known));
            }
        }
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

/// Network that the peers of a test share.
#[derive(Clone, Default)]
pub(super) struct MemoryNet(Arc<Mutex<State>>);

/// Access of one peer to the network.
pub(super) struct MemoryStreams {
    net: MemoryNet,
    local: PeerId,
}

impl MemoryNet {
    /// Starts or restarts a peer.
    pub(super) fn connect(&self, peer: &PeerId) -> Arc<dyn PeerStreams> {
        let mut state = self.0.lock();
        state
            .highest_epochs
            .insert(peer.clone(), watch::Sender::default());
        state
            .members
            .insert(peer.clone(), MemberPublisher::default());
        Arc::new(MemoryStreams {
            net: self.clone(),
            local: peer.clone(),
        })
    }

    /// Breaks the next stream of this protocol to a peer after this many bytes.
    pub(super) fn cut_after(&self, peer: &PeerId, protocol: Protocol, bytes: usize) {
        self.meter(peer, protocol).cut_after.store(bytes, Relaxed);
    }

    /// Returns the counters of the streams of this protocol to a peer.
    pub(super) fn meter(&self, peer: &PeerId, protocol: Protocol) -> PipeMeter {
        let mut state = self.0.lock();
        let meter = state.meters.entry((peer.clone(), protocol));
        meter.or_default().clone()
    }

    /// Lets requests to a peer time out.
    pub(super) fn silence(&self, peer: &PeerId) {
        self.0.lock().silent.insert(peer.clone());
    }

    /// Resets the connections to a peer. The next stream to the peer restores them.
    pub(super) fn disconnect(&self, peer: &PeerId) {
        self.0.lock().disconnected.insert(peer.clone());
    }

    /// Rejects all streams of this protocol to a peer.
    pub(super) fn cut(&self, peer: &PeerId, protocol: Protocol) {
        self.0.lock().listening.remove(&(peer.clone(), protocol));
    }
}

impl PeerStreams for MemoryStreams {
    fn local(&self) -> PeerId {
        self.local.clone()
    }

    fn open(
        &self,
        peer: &PeerId,
        protocol: Protocol,
    ) -> BoxFuture<'static, io::Result<PeerStream>> {
        let (net, local, peer) = (self.net.clone(), self.local.clone(), peer.clone());
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(256 * 1024);
            let meter = net.meter(&peer, protocol);
            meter.opened.fetch_add(1, Relaxed);
            if net.0.lock().silent.contains(&peer) {
                return future::pending().await;
            }
            let (sender, ours, theirs) = {
                let mut state = net.0.lock();
                state.check_epochs(&local, &peer)?;
                state.disconnected.remove(&peer);
                let listening = state.listening.get(&(peer.clone(), protocol));
                (listening.cloned(), state.hello(&local), state.hello(&peer))
            };
            let sender = sender.ok_or(io::ErrorKind::ConnectionRefused)?;
            let accepted = PeerStream::new(local, protocol, Box::new(far)).with_hello(ours);
            let sent = sender.send(accepted).await;
            sent.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            let pipe = MeteredPipe {
                pipe: Box::new(near),
                meter,
            };
            Ok(PeerStream::new(peer, protocol, Box::new(pipe)).with_hello(theirs))
        })
    }

    fn open_early(&self, _peer: &PeerId, _protocols: &[Protocol]) {}

    fn reconnect<'a>(&'a self, member: &'a PeerId) -> BoxFuture<'a, bool> {
        Box::pin(async { self.open(member, Protocol::Raft).await.is_ok() })
    }

    fn disconnected<'a>(&'a self, peer: &'a PeerId) -> BoxFuture<'a, ()> {
        Box::pin(async {
            while self.is_connected(peer) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
    }

    fn accept(&self, protocol: Protocol) -> mpsc::Receiver<PeerStream> {
        let (sender, streams) = mpsc::channel(16);
        let mut state = self.net.0.lock();
        state
            .listening
            .insert((self.local.clone(), protocol), sender);
        streams
    }

    fn is_connected(&self, peer: &PeerId) -> bool {
        let state = self.net.0.lock();
        let listening = state.listening.get(&(peer.clone(), Protocol::RaftAppend));
        !state.disconnected.contains(peer) && listening.is_some_and(|s| !s.is_closed())
    }

    fn members(&self) -> MemberPublisher {
        self.net.0.lock().members[&self.local].clone()
    }

    fn highest_known_epoch(&self) -> watch::Receiver<Epoch> {
        self.net.0.lock().highest_epochs[&self.local].subscribe()
    }

    fn add_addresses(&self, _peer: &PeerId, _addresses: Vec<String>) {}

    fn round_trip(&self, _peer: &PeerId) -> Option<Duration> {
        Some(Duration::from_millis(1))
    }

    fn addresses(&self, peer: &PeerId) -> Vec<String> {
        vec![format!("/memory/{peer}")]
    }
}
