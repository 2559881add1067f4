//! Connections and streams between the peers, as Raft uses them.

use std::{io, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_protocol::id::{Epoch, PeerId};
use ipfs_cluster_runtime::{
    member_watch::MemberPublisher,
    net::{Net, PeerStream, Protocol},
};
use multiaddr::Multiaddr;
use tokio::sync::{mpsc, watch};
use tracing::debug;

/// Network of the peer: [`Net`], or pipes in memory in tests.
pub trait PeerStreams: Send + Sync + 'static {
    /// Returns the ID of this peer.
    fn local(&self) -> PeerId;
    /// Opens a stream. The call has its own time limit.
    fn open(&self, peer: &PeerId, protocol: Protocol)
    -> BoxFuture<'static, io::Result<PeerStream>>;
    /// Opens a stream on each existing connection to a peer. The futures have no time limit.
    #[doc(hidden)]
    fn open_each(
        &self,
        _peer: &PeerId,
        _protocol: Protocol,
    ) -> Vec<BoxFuture<'static, Option<PeerStream>>> {
        Vec::new()
    }
    /// Starts to open streams for the next calls of `open`.
    fn open_early(&self, peer: &PeerId, protocols: &[Protocol]);
    /// Connects to a member. Returns `false` as soon as its known addresses have failed.
    fn reconnect<'a>(&'a self, member: &'a PeerId) -> BoxFuture<'a, bool>;
    /// Resolves when this peer has no connection to `peer`.
    fn disconnected<'a>(&'a self, peer: &'a PeerId) -> BoxFuture<'a, ()>;
    /// Returns the streams that other peers open.
    fn accept(&self, protocol: Protocol) -> mpsc::Receiver<PeerStream>;
    /// Returns whether this peer has a connection to `peer`.
    fn is_connected(&self, peer: &PeerId) -> bool;
    /// Returns the watch in which the consensus publishes the members.
    fn members(&self) -> MemberPublisher;
    /// Returns the highest epoch of the cluster that a member has reported, if it is above the own
    /// epoch.
    fn highest_known_epoch(&self) -> watch::Receiver<Epoch>;
    /// Adds multiaddrs of a peer.
    fn add_addresses(&self, peer: &PeerId, addresses: Vec<String>);
    /// Returns the last measured round trip to a peer.
    fn round_trip(&self, peer: &PeerId) -> Option<Duration>;
    /// Returns the known multiaddrs of any peer.
    fn addresses(&self, peer: &PeerId) -> Vec<String>;
}

impl PeerStreams for Net {
    fn local(&self) -> PeerId {
        self.local_peer().clone()
    }

    fn open(
        &self,
        peer: &PeerId,
        protocol: Protocol,
    ) -> BoxFuture<'static, io::Result<PeerStream>> {
        let (net, peer) = (self.clone(), peer.clone());
        Box::pin(async move {
            Self::open(&net, &peer, protocol)
                .await
                .map_err(io::Error::other)
        })
    }

    fn open_each(
        &self,
        peer: &PeerId,
        protocol: Protocol,
    ) -> Vec<BoxFuture<'static, Option<PeerStream>>> {
        Self::open_each(self, peer, protocol)
    }

    fn open_early(&self, peer: &PeerId, protocols: &[Protocol]) {
        Self::open_early(self, peer, protocols);
    }

    fn reconnect<'a>(&'a self, member: &'a PeerId) -> BoxFuture<'a, bool> {
        Box::pin(async {
            // Before `open` fails, it searches for other addresses, which takes several round trips.
            tokio::select! {
                biased;
                opened = Self::open(self, member, Protocol::Raft) => opened.is_ok(),
                () = self.wait_until_unreachable(member) => false,
            }
        })
    }

    fn disconnected<'a>(&'a self, peer: &'a PeerId) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let mut connections = self.connections();
            // The sender exists as long as this handle.
            let _ = connections.wait_for(|all| !all.contains_key(peer)).await;
        })
    }

    fn accept(&self, protocol: Protocol) -> mpsc::Receiver<PeerStream> {
        Self::accept(self, protocol)
    }

    fn is_connected(&self, peer: &PeerId) -> bool {
        Self::is_connected(self, peer)
    }

    fn members(&self) -> MemberPublisher {
        Self::members(self).clone()
    }

    fn highest_known_epoch(&self) -> watch::Receiver<Epoch> {
        Self::highest_known_epoch(self)
    }

    fn add_addresses(&self, peer: &PeerId, addresses: Vec<String>) {
        let mut known = Vec::with_capacity(addresses.len());
        for address in addresses {
            match address.parse::<Multiaddr>() {
                Ok(address) => known.push(address),
                Err(e) => debug!(%peer, error = %e, "skipped invalid address"),
            }
        }
        Self::add_addresses(self, peer, &known);
    }

    fn round_trip(&self, peer: &PeerId) -> Option<Duration> {
        Self::round_trip(self, peer)
    }

    fn addresses(&self, peer: &PeerId) -> Vec<String> {
        let known = if peer == self.local_peer() {
            self.listen_addresses()
        } else {
            self.addresses_of(peer)
        };
        known.iter().map(ToString::to_string).collect()
    }
}

/// Returns the time limit for the transfer of this many bytes. It does not depend on openraft's
/// heartbeat interval, because one slow disk write would then close the stream.
pub(super) fn transfer_timeout(bytes: usize) -> Duration {
    let micros = u64::try_from(bytes).unwrap_or(u64::MAX);
    Duration::from_secs(2) + Duration::from_micros(micros)
}
