//! Pins that the cluster wants on this node.

use std::fmt;

use async_trait::async_trait;
use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    id::{Cid, Rev},
    time::Timestamp,
    trash::Disposals,
};

use super::PinDepth;
use crate::{IpfsError, IpfsStream};

/// Source of the pins that the cluster wants on this node.
///
/// The node records a pin some time after the cluster has acknowledged it. Garbage collection
/// therefore also asks this source.
#[async_trait]
pub trait WantedPins: Send + Sync + fmt::Debug {
    /// Lists the pins, including all that were acknowledged before the call.
    ///
    /// # Errors
    /// Fails if the peer may not know all pins, for example after a restart without a quorum.
    async fn list(&self) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError>;

    /// Like [`Self::list`], with the pins of the other peers.
    async fn list_all(&self) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        self.list().await
    }

    /// Lists the removed pins that a client can still restore.
    #[doc(hidden)]
    fn trash(&self) -> IpfsStream<TrashedPin> {
        stream::empty().boxed()
    }

    /// Returns when pins last left the trash.
    #[doc(hidden)]
    async fn disposals(&self) -> Result<Disposals, IpfsError> {
        Ok(Disposals::default())
    }

    /// Returns whether the node may still have pins that the cluster removed up to a revision.
    #[doc(hidden)]
    async fn has_unpins(&self, _until: Rev) -> Result<bool, IpfsError> {
        Ok(false)
    }
}

/// Removed pin that a client can still restore.
#[derive(Debug, Clone, Copy)]
pub struct TrashedPin {
    pub root: Cid,
    pub depth: PinDepth,
    /// Size in bytes, or 0 if it is unknown.
    pub size: u64,
    pub removed_at: Timestamp,
    /// Whether an automatic collection may take the blocks if it needs the space.
    pub may_yield: bool,
}
