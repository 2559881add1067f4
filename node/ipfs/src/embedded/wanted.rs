//! Pins that the cluster wants on this node.

use std::fmt;

use async_trait::async_trait;
use ipfs_cluster_protocol::id::Cid;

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
}
