//! Tells the embedded IPFS node which pins the cluster assigns to this peer.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_consensus::Consensus;
use ipfs_cluster_ipfs::{
    IpfsError, IpfsStream,
    embedded::{PinDepth, WantedPins},
};
use ipfs_cluster_protocol::{
    id::{Cid, PeerId, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    pin::{PinSpec, PinType},
    reconcile::Desired,
    state::{StateRead, StoreError, query},
};
use tokio::time::Instant;

/// Time limit for the confirmation that the state of this peer is current.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Pins of this peer in the replicated state.
#[derive(Debug)]
pub(super) struct AllocatedPins {
    pub(super) consensus: Consensus,
    pub(super) local_peer: PeerId,
}

/// Page of pins, and the start of the next one.
type Page = (Vec<(Cid, PinDepth)>, Option<PinSeq>);
type ReadPage = fn(&dyn StateRead, &PeerId, PinSeq) -> Result<Page, StoreError>;

#[async_trait]
impl WantedPins for AllocatedPins {
    async fn list(&self) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        self.read(allocated_pins).await
    }

    async fn list_all(&self) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        self.read(all_pins).await
    }
}

impl AllocatedPins {
    async fn read(&self, page: ReadPage) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        // After a restart or a partition, the state may lack pins that the cluster acknowledged.
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        self.consensus.read_barrier(deadline).await.map_err(|e| {
            IpfsError::Rejected(format!(
                "refused to remove blocks: this peer may not know all of its pins: {e}; try again \
                 when the cluster has a leader"
            ))
        })?;
        let state = self.consensus.state().clone();
        let local_peer = Arc::new(self.local_peer.clone());
        let pages = stream::try_unfold(Some(PinSeq(0)), move |from| {
            let (state, local_peer) = (state.clone(), local_peer.clone());
            async move {
                let Some(from) = from else { return Ok(None) };
                let (pins, next) = state
                    .read(move |state| page(state, &local_peer, from))
                    .await
                    .map_err(IpfsError::rejected)?;
                let pins = stream::iter(pins.into_iter().map(Ok));
                Ok::<_, IpfsError>(Some((pins, next)))
            }
        });
        Ok(pages.try_flatten().boxed())
    }
}

fn root_and_depth(spec: &PinSpec) -> (Cid, PinDepth) {
    let links_only = spec.pin_type == PinType::Shard;
    (spec.cid, PinDepth::new(spec.mode, links_only))
}

fn all_pins(state: &dyn StateRead, _: &PeerId, from: PinSeq) -> Result<Page, StoreError> {
    let page = query::pins(state, from, LIST_PAGE_PINS_MAX, &|_| true)?;
    let pins = page.items.iter().map(|pin| root_and_depth(&pin.spec));
    Ok((pins.collect(), page.next))
}

fn allocated_pins(
    state: &dyn StateRead,
    local_peer: &PeerId,
    from: PinSeq,
) -> Result<Page, StoreError> {
    let Some(member) = query::member(state, local_peer)? else {
        return Ok((vec![], None));
    };
    let page = query::allocated_seqs(state, member.number, from, LIST_PAGE_PINS_MAX)?;
    let mut pins = Vec::with_capacity(page.items.len());
    for seq in page.items {
        if let Desired::Hold { spec, .. } = query::desired_state(state, member.number, seq)? {
            pins.push(root_and_depth(&spec));
        }
    }
    Ok((pins, page.next))
}
