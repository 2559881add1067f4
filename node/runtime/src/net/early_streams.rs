//! Streams that this peer opens shortly before it needs them.
//!
//! A new stream costs two round trips. An election and the first write need four streams, one after
//! the other. If the peer opens all of them at once, it waits only once.

use std::time::Duration;

use ipfs_cluster_protocol::id::PeerId;
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::Instant};

use super::{Net, protocols::Protocol, stream::PeerStream};

/// Time after which an unused stream is closed.
const LIFETIME: Duration = Duration::from_secs(3);

struct EarlyStream {
    peer: PeerId,
    protocol: Protocol,
    started_at: Instant,
    opening: JoinSet<Option<PeerStream>>,
}

#[derive(Default)]
pub(super) struct EarlyStreams(Mutex<Vec<EarlyStream>>);

impl EarlyStreams {
    /// Returns an unused stream as soon as it is open.
    pub(super) async fn take(&self, peer: &PeerId, protocol: Protocol) -> Option<PeerStream> {
        let mut stream = {
            let mut all = self.0.lock();
            let matches = |s: &EarlyStream| s.protocol == protocol && s.peer == *peer;
            let index = all.iter().position(matches)?;
            all.remove(index)
        };
        stream.opening.join_next().await?.ok()?
    }

    pub(super) fn close_expired(&self) {
        self.0.lock().retain(|s| s.started_at.elapsed() < LIFETIME);
    }

    pub(super) fn close_to(&self, peer: &PeerId) {
        self.0.lock().retain(|s| s.peer != *peer);
    }
}

impl Net {
    /// Starts to open streams for the next calls of [`Net::open`]. Does nothing if the peer is not
    /// connected, or if streams of an earlier call are left.
    pub fn open_early(&self, peer: &PeerId, protocols: &[Protocol]) {
        let mut all = self.0.shared.early_streams.0.lock();
        if !self.is_connected(peer) || all.iter().any(|s| s.peer == *peer) {
            return;
        }
        for &protocol in protocols {
            let (net, target) = (self.clone(), peer.clone());
            let mut opening = JoinSet::new();
            opening.spawn(async move { net.open_new(&target, protocol).await.ok() });
            all.push(EarlyStream {
                peer: peer.clone(),
                protocol,
                started_at: Instant::now(),
                opening,
            });
        }
    }
}
