//! Knowledge about the other members that the node uses for copies and on the public network.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use ipfs_cluster_protocol::id::{Cid, PeerId};

use crate::Reach;

/// Other members of the cluster.
#[async_trait]
pub trait Members: Send + Sync + fmt::Debug {
    /// Returns the other members that announce pins with at least this reach. Returns `None` while
    /// they are unknown.
    async fn announcers(&self, reach: Reach) -> Option<BTreeSet<PeerId>>;

    /// Returns the pins that this peer announces if `others` announce too, in their order. With
    /// fewer other members, the result loses no pin.
    async fn own_announcements(&self, cids: Vec<Cid>, others: Arc<BTreeSet<PeerId>>) -> Vec<Cid>;

    /// Returns those of these pins that more than a tree of mutable files keeps.
    #[doc(hidden)]
    async fn published(&self, cids: Vec<Cid>) -> Vec<Cid> {
        cids
    }

    /// Returns DHT servers that other members know, as multiaddrs with `/p2p/`.
    async fn dht_servers(&self) -> Vec<String>;

    /// Returns the members from which the node copies a pin.
    async fn sources(&self, _root: &Cid) -> PinSources {
        PinSources::default()
    }
}

/// IPFS nodes of the members that can send the blocks of a pin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PinSources {
    /// Nodes that have the pin.
    pub holders: Vec<PeerId>,
    /// Nodes that fetch the pin for this one. The first one that responds does so.
    pub fetchers: Vec<PeerId>,
    /// Nodes behind this one that fetch the pin. They have some blocks if they have started earlier.
    pub followers: Vec<PeerId>,
    /// Origins of the pin.
    pub origins: Vec<String>,
    /// Whether the copy yields to clients, because it only adds to stored ones.
    pub is_background: bool,
}

/// Relation of the node to a cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) enum Membership {
    Alone,
    /// The node starts before the components that know the members.
    Cluster(Arc<OnceLock<Arc<dyn Members>>>),
}

impl Membership {
    pub(super) fn new(is_in_cluster: bool) -> Self {
        match is_in_cluster {
            true => Self::Cluster(Arc::default()),
            false => Self::Alone,
        }
    }

    pub(super) fn set(&self, members: Arc<dyn Members>) {
        if let Self::Cluster(cell) = self {
            let _ = cell.set(members);
        }
    }

    pub(super) fn members(&self) -> Option<&dyn Members> {
        match self {
            Self::Alone => None,
            Self::Cluster(cell) => cell.get().map(|members| &**members),
        }
    }
}
