//! Tells the embedded IPFS node which blocks the cluster needs on this peer.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_consensus::Consensus;
use ipfs_cluster_control::cluster::collection::LateCluster;
use ipfs_cluster_ipfs::{
    IpfsError, IpfsStream,
    embedded::{PinDepth, TrashedPin, WantedPins},
};
use ipfs_cluster_protocol::{
    id::{Cid, PeerId, PinSeq, Rev},
    limits::LIST_PAGE_PINS_MAX,
    mutation::{Mutation, is_injected},
    pin::{PinSpec, PinType},
    reconcile::Desired,
    state::{
        StateRead, StoreError, query,
        trash::{self, Scan},
    },
    time::Timestamp,
    trash::{Disposals, GRACE_MS, Removal, TrashRow},
};
use tokio::time::Instant;

/// Time limit for the confirmation that the state of this peer is current.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Pins of this peer in the replicated state.
#[derive(Debug)]
pub(super) struct AllocatedPins {
    consensus: Consensus,
    local_peer: PeerId,
    pub(super) cluster: LateCluster,
}

/// Page of pins, and the start of the next one.
type Page = (Vec<(Cid, PinDepth)>, Option<PinSeq>);
type ReadPage = fn(&dyn StateRead, &PeerId, PinSeq) -> Result<Page, StoreError>;

#[async_trait]
impl WantedPins for AllocatedPins {
    async fn list(&self) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        let endangered = self
            .cluster
            .endangered_pins()
            .map_ok(|pin| root_and_depth(&pin.spec));
        let allocated = self.read(allocated_pins).await?;
        Ok(allocated
            .chain(endangered.map_err(IpfsError::rejected))
            .boxed())
    }

    fn trash(&self) -> IpfsStream<TrashedPin> {
        let (state, now) = (self.consensus.state().clone(), self.cluster.earliest_time());
        let pages = stream::try_unfold((state, Scan::all()), move |(state, mut scan)| async move {
            let read = state.read(move |state| Ok((scan.page(state, LIST_PAGE_PINS_MAX)?, scan)));
            let (rows, scan) = read.await.map_err(IpfsError::rejected)?;
            let pins = Vec::from_iter(rows.iter().filter_map(|row| trashed_pin(row, now)).map(Ok));
            Ok::<_, IpfsError>((!rows.is_empty()).then(|| (stream::iter(pins), (state, scan))))
        });
        pages.try_flatten().boxed()
    }

    async fn disposals(&self) -> Result<Disposals, IpfsError> {
        self.consensus
            .state()
            .read(trash::disposals)
            .await
            .map_err(IpfsError::rejected)
    }

    async fn has_unpins(&self, until: Rev) -> Result<bool, IpfsError> {
        let local_peer = self.local_peer.clone();
        let read = move |state: &dyn StateRead| {
            let Some(member) = query::member(state, &local_peer)? else {
                return Ok(false);
            };
            let page = query::seqs_to_unpin(state, member.number, PinSeq(0), LIST_PAGE_PINS_MAX)?;
            for seq in page.items {
                let desired = query::desired_state(state, member.number, seq)?;
                if matches!(desired, Desired::Unpin { rev, .. } if rev <= until) {
                    return Ok(true);
                }
            }
            Ok(page.next.is_some())
        };
        self.consensus
            .state()
            .read(read)
            .await
            .map_err(IpfsError::rejected)
    }

    async fn list_all(&self) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        self.read(all_pins).await
    }
}

impl AllocatedPins {
    pub(super) fn new(consensus: Consensus, local_peer: PeerId) -> Self {
        Self {
            consensus,
            local_peer,
            cluster: LateCluster::default(),
        }
    }

    async fn read(&self, page: ReadPage) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        // After a restart or a partition, the state may lack pins that the cluster acknowledged.
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        self.consensus.read_barrier(deadline).await.map_err(|e| {
            IpfsError::Rejected(format!(
                "refused to remove blocks: this peer may not know all of its pins: {e}; try again \
                 when the cluster has a leader"
            ))
        })?;
        // The pages are read later, so they contain a pin that is restored meanwhile.
        let interrupted = self
            .cluster
            .interrupted_pins()
            .await
            .map_err(IpfsError::rejected)?;
        let interrupted = stream::iter(interrupted).map(|spec| Ok(root_and_depth(&spec)));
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
        Ok(pages.try_flatten().chain(interrupted).boxed())
    }
}

fn root_and_depth(spec: &PinSpec) -> (Cid, PinDepth) {
    let links_only = spec.pin_type == PinType::Shard;
    (spec.cid, PinDepth::new(spec.mode, links_only))
}

fn trashed_pin(row: &TrashRow, now: Option<Timestamp>) -> Option<TrashedPin> {
    let (spec, removed_at) = (&row.claim.spec, row.remover.at);
    let (root, depth) = root_and_depth(spec);
    let may_yield = row.reason == Removal::Expiry || Some(removed_at.plus_ms(GRACE_MS)) <= now;
    let is_spared = row.keeps_blocks() && !is_injected(Mutation::CollectionIgnoresTrash);
    is_spared.then_some(TrashedPin {
        root,
        depth,
        size: spec.size,
        removed_at,
        may_yield,
    })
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
