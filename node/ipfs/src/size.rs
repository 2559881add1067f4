//! Measures a DAG before it is pinned.

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{content::links::links, id::Cid, pin::PinMode};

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
