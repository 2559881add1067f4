//! Copies blocks between the nodes of members, on one stream for all pins.
//!
//! ```text
//!  fetch ─▶ supply ─▶ link ── CIDs ───▶ server ─▶ store
//!           which     hashes ◀─ blocks ──  │
//!           member?   and stores           └─▶ relay ─▶ supply, bitswap, origins
//! ```
//!
//! The receiver walks the DAG, so it asks only for blocks that it lacks. The sender neither parses nor
//! hashes them. Bitswap takes each block that no member sends here.
//!
//! While no member has a pin, its holders form a chain, and each one relays the blocks to the next.
//! A relay fetches on request and needs no worker of the tracker. Two members therefore never wait for
//! each other, in whichever order they start their pins.

mod link;
mod message;
mod origins;
mod relay;
mod server;
mod supply;
#[cfg(test)]
mod tests;
mod weak_map;
mod yielding;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use ipfs_cluster_protocol::{
    content::Block,
    id::{Cid, PeerId},
};
use ipfs_cluster_runtime::env::FuturesByteStream;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinSet, time::Instant};

use self::{link::Link, weak_map::WeakMap, yielding::Yielding};
use super::{OriginGateways, StoreError, bitswap::Bitswap, members::Membership, store::BlockStore};
use crate::denylist::Denylist;

pub use self::origins::PinOrigins;
pub(super) use self::supply::Supply;

/// Name of the protocol.
pub(super) const PROTOCOL: &str = "/ipfs-cluster/copy/1";
/// Time after a failed write for which the node does not count as a relay.
const FULL_TIME: Duration = Duration::from_secs(10);
/// Size in bytes of the blocks that wait for the disk, from which each link writes its blocks before it
/// reads further ones.
const UNWRITTEN_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Connections of the node.
#[async_trait]
pub(super) trait Network: Send + Sync {
    fn is_connected(&self, peer: &PeerId) -> bool;

    /// Opens a stream to a connected peer. The error has the kind [`io::ErrorKind::Unsupported`] if the
    /// peer lacks the protocol.
    async fn open_transfer(&self, peer: &PeerId) -> io::Result<FuturesByteStream>;

    /// Connects to the peer of these multiaddrs, and returns it.
    async fn connect_origin(&self, addresses: &[String]) -> Option<PeerId>;
}

/// Parts of the node that both sides of a stream use.
struct Parts {
    store: BlockStore,
    bitswap: Bitswap,
    network: Arc<dyn Network>,
    denylist: Denylist,
    /// One permit for each byte that waits for the disk.
    unwritten: Semaphore,
    yielding: Yielding,
    /// Times of the last blocks of the pins that this node fetches, by their roots.
    own_fetches: WeakMap<Mutex<Instant>>,
    gateways: OriginGateways,
    /// Origins of the pins that this node fetches or relays, by their roots.
    origins: WeakMap<PinOrigins>,
}

impl Parts {
    /// Returns when the running fetch of a pin started or last got a block.
    fn last_progress(&self, root: &Cid) -> Option<Instant> {
        Some(*self.own_fetches.get(root)?.lock())
    }

    /// Stores verified blocks, and ends the wants for them.
    async fn put(&self, blocks: &[Block], in_flight: usize) -> Result<(), StoreError> {
        let _kept = self.store.gc_guard().keep(blocks.iter().map(|b| &b.cid));
        self.store.put_fetched(blocks.to_vec(), in_flight).await?;
        self.bitswap.blocks_stored(blocks);
        Ok(())
    }
}

/// Handle of the protocol. Cheap to clone.
#[derive(Clone)]
pub(super) struct Transfers {
    parts: Arc<Parts>,
    membership: Membership,
    members: Arc<Mutex<BTreeMap<PeerId, MemberLinks>>>,
}

/// Links to one member, with their tasks. New pins do not wait behind a repair, which has its own link.
#[derive(Default)]
struct MemberLinks([Option<(Arc<Link>, JoinSet<()>)>; 2]);

impl Drop for MemberLinks {
    fn drop(&mut self) {
        self.0.iter().flatten().for_each(|(link, _)| link.close());
    }
}

impl fmt::Debug for Transfers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transfers").finish_non_exhaustive()
    }
}

impl Transfers {
    pub(super) fn new(
        store: BlockStore,
        bitswap: Bitswap,
        network: Arc<dyn Network>,
        gateways: OriginGateways,
        denylist: Denylist,
        membership: Membership,
    ) -> Self {
        let parts = Parts {
            yielding: Yielding::new(store.client_load().clone()),
            store,
            bitswap,
            network,
            denylist,
            unwritten: Semaphore::new(UNWRITTEN_BYTES_MAX),
            own_fetches: WeakMap::default(),
            gateways,
            origins: WeakMap::default(),
        };
        Self {
            parts: Arc::new(parts),
            membership,
            members: Arc::default(),
        }
    }

    /// Replaces the list of the members' IPFS nodes. Requests to other nodes end.
    pub(super) fn set_members(&self, members: &[PeerId]) {
        let members: BTreeSet<_> = members.iter().collect();
        let mut known = self.members.lock();
        known.retain(|peer, _| members.contains(peer));
        for peer in members {
            known.entry(peer.clone()).or_default();
        }
    }

    pub(super) fn yielding(&self) -> &Yielding {
        &self.parts.yielding
    }

    /// Returns the link to a member, unless the member is disconnected or has failed recently.
    fn link(&self, peer: &PeerId, is_background: bool) -> Option<Arc<Link>> {
        if !self.parts.network.is_connected(peer) {
            return None;
        }
        let mut members = self.members.lock();
        let slot = &mut members.get_mut(peer)?.0[usize::from(is_background)];
        let (link, _) = slot.get_or_insert_with(|| {
            let link = Link::new(self.parts.clone(), peer.clone(), is_background);
            let task = JoinSet::from_iter([link.clone().run()]);
            (link, task)
        });
        link.is_usable().then(|| link.clone())
    }

    fn check_member(&self, peer: &PeerId) -> io::Result<()> {
        match self.members.lock().contains_key(peer) {
            true => Ok(()),
            false => Err(io::Error::other("peer is not a member")),
        }
    }

    /// Serves a stream that a peer opened, while the peer is a member.
    pub(super) async fn serve(self, peer: PeerId, stream: FuturesByteStream) {
        if let Err(error) = server::serve(self, peer.clone(), stream).await {
            tracing::debug!(%peer, %error, "closed stream with blocks for member");
        }
    }
}
