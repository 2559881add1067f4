//! Pins of the embedded IPFS node that the cluster does not assign to this peer.
//!
//! A peer that has lost or rolled back its files misses the orders to unpin. Such a pin may also be the last copy of a
//! write that the cluster has lost, so only the operator removes it.

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{api::peers::ExtraPin, id::Cid, limits::LIST_PAGE_PINS_MAX};

use super::{Cluster, ClusterError, ItemStream};
use crate::tracker::select_extra;

impl Cluster {
    /// Lists the extra pins of this peer. Needs a quorum.
    pub async fn extra_pins(&self) -> Result<ItemStream<ExtraPin>, ClusterError> {
        self.prepare_extra_pins().await?;
        let (cluster, pins) = (self.clone(), self.0.ipfs.pins().await?);
        let pages = pins.try_chunks(LIST_PAGE_PINS_MAX);
        let pages = pages.map_err(|failed| ClusterError::from(failed.1));
        let extra = pages.and_then(move |page| {
            let cluster = cluster.clone();
            async move {
                let peer = cluster.0.local_peer.clone();
                let cids = Vec::from_iter(page.into_iter().map(|(cid, _)| cid));
                let read = cluster.read_state(move |state| select_extra(state, &peer, cids));
                Ok(futures::stream::iter(read.await?).map(|cid| Ok(ExtraPin::new(cid))))
            }
        });
        Ok(extra.try_flatten().boxed())
    }

    /// Removes an extra pin, and succeeds if the node has none for the CID. The blocks stay until a collection.
    pub async fn unpin_extra(&self, cid: Cid) -> Result<(), ClusterError> {
        self.prepare_extra_pins().await?;
        match self.0.tracker.unpin_extra(cid).await {
            Some(Ok(()) | Err(IpfsError::NotPinned)) => {
                tracing::info!(%cid, "removed extra pin from IPFS node");
                Ok(())
            }
            Some(Err(error)) => Err(ClusterError::invalid(format!(
                "cannot unpin {cid}: {error}"
            ))),
            None => Err(ClusterError::unavailable("the peer is stopping")),
        }
    }

    async fn prepare_extra_pins(&self) -> Result<(), ClusterError> {
        // Kubo's collections would not spare the blocks that other peers still need.
        if !self.0.ipfs.has_member_source() {
            return Err(ClusterError::invalid(
                "the peer uses Kubo; manage its pins with `ipfs pin ls` and `ipfs pin rm`",
            ));
        }
        self.wait_for_latest_writes().await.map(drop)
    }
}
