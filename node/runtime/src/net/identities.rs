//! Tells who is at the other end: this process, a copy of an identity, or a peer of another cluster.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_protocol::id::{ClusterId, PeerId};
use libp2p::Multiaddr;

use super::{
    DialError, Net, PeerStream, Protocol, SwarmCommand, addresses, hello,
    start::CONNECTIONS_PER_PEER_MAX, to_libp2p_id,
};

#[doc(hidden)]
impl Net {
    /// Opens a stream on each connection to a peer. Two processes may have the same identity.
    pub fn open_each(
        &self,
        peer: &PeerId,
        proto: Protocol,
    ) -> Vec<BoxFuture<'static, Option<PeerStream>>> {
        let open = |newer| -> BoxFuture<'static, _> {
            let (net, peer) = (self.clone(), peer.clone());
            Box::pin(async move {
                let command = |reply| SwarmCommand::Open(to_libp2p_id(&peer), newer, proto, reply);
                let (_, stream) = net.send_command(command).await?.ok()?;
                hello::greet_acceptor(&net.0.shared, &peer, proto, stream)
                    .await
                    .ok()
            })
        };
        (0..CONNECTIONS_PER_PEER_MAX).map(open).collect()
    }

    /// Like [`Self::dial`], but returns the ID of this peer for one of its own addresses. Returns `None`
    /// if another process with this ID listens there.
    pub async fn peer_at(&self, address: Multiaddr) -> Result<Option<PeerId>, DialError> {
        let shared = &self.0.shared;
        let named = addresses::peer_of(&address);
        if named.is_some_and(|peer| peer != shared.local_libp2p) {
            return self.dial(address).await.map(Some);
        }
        let bare = addresses::without_peer(&address);
        if self
            .listen_addresses()
            .contains(&addresses::with_peer(&bare, &shared.local_libp2p))
        {
            return Ok(Some(shared.local.clone()));
        }
        let accepted = || shared.accepted_connections.load(Ordering::Relaxed);
        let before = accepted();
        match self.dial(bare.clone()).await {
            Err(DialError::BadAddress(_)) if addresses::is_dialable(&bare) => {
                Ok((accepted() > before).then(|| shared.local.clone()))
            }
            // Many routers do not let a machine reach its own public address.
            _ if named.is_some() => Ok(Some(shared.local.clone())),
            dialed => dialed.map(Some),
        }
    }

    /// Returns the peers of other clusters that this peer has met within this time.
    pub fn other_clusters(&self, within: Duration) -> BTreeMap<PeerId, ClusterId> {
        let mut met = self.0.shared.other_clusters.lock();
        met.retain(|_, (_, at)| at.elapsed() < within);
        met.iter()
            .map(|(peer, (cluster, _))| (peer.clone(), *cluster))
            .collect()
    }
}
