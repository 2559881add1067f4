//! Measures a DAG before it is pinned.

use std::collections::HashSet;

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    content::{DAG_PB, dag_pb::DagPbNode, edit::Entry, links::links},
    id::Cid,
    limits::DAG_PENDING_MAX,
    pin::PinMode,
};

use crate::{BlockSource, IpfsError, PinProgress, embedded::PinDepth, frontier::Frontier};

/// Maximum number of blocks that are fetched concurrently, and so beyond the limit.
const CONCURRENT_FETCHES: usize = 16;

/// Fetches the blocks of a pin and returns their size in bytes. Stops as soon as the size exceeds
/// `limit`. The sizes in the links of a DAG can be wrong, so they do not count.
pub async fn measure(
    source: &dyn BlockSource,
    root: Cid,
    mode: PinMode,
    limit: u64,
    mut progress: impl FnMut(PinProgress),
) -> Result<u64, IpfsError> {
    let (mut frontier, mut fetches) = (
        Frontier::new(root, PinDepth::new(mode, false)),
        FuturesUnordered::new(),
    );
    let mut done = PinProgress::default();
    while done.bytes <= limit {
        while fetches.len() < CONCURRENT_FETCHES
            && let Some((cid, place)) = frontier.pop()
        {
            fetches.push(async move { source.get(&cid).await.map(|block| (cid, place, block)) });
        }
        let Some((cid, place, block)) = fetches.next().await.transpose()? else {
            break;
        };
        done.blocks += 1;
        done.bytes = done.bytes.saturating_add(block.len() as u64);
        progress(done);
        if place.has_children() {
            frontier.push_links(place, links(&cid, &block).map_err(IpfsError::rejected)?)?;
        }
    }
    Ok(done.bytes)
}

/// Reads a DAG of UnixFS, and fails unless it has this size and each of its links states the right one.
#[doc(hidden)]
pub async fn check_link_sizes(
    source: &dyn BlockSource,
    root: Cid,
    size: u64,
) -> Result<(), IpfsError> {
    let (mut pending, mut seen) = (vec![(root.to_bytes(), size)], HashSet::new());
    let mut fetches = FuturesUnordered::new();
    loop {
        while fetches.len() < CONCURRENT_FETCHES
            && let Some((cid, size)) = pending.pop()
        {
            let cid = Cid::from_bytes(&cid).map_err(IpfsError::rejected)?;
            fetches.push(async move { source.get(&cid).await.map(|block| (cid, size, block)) });
        }
        let Some((cid, size, block)) = fetches.next().await.transpose()? else {
            return Ok(());
        };
        if Entry::of(cid, &block)?.size != size {
            return Err(IpfsError::Rejected(format!(
                "the link to {cid} states a wrong size; add the content again with `ipfs add`"
            )));
        }
        if cid.0.codec() == DAG_PB {
            let links = DagPbNode::decode(&block)
                .map_err(IpfsError::rejected)?
                .links;
            let links = links
                .iter()
                .map(|link| (link.cid.to_bytes(), link.dag_size));
            pending.extend(links.filter(|link| seen.insert(link.clone())));
        }
        if pending.len() > DAG_PENDING_MAX {
            return Err(IpfsError::rejected(
                "the DAG has too many links on one path",
            ));
        }
        if seen.len() > DAG_PENDING_MAX {
            seen.clear();
        }
    }
}
