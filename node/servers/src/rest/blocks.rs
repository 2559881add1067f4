//! Handler of `/ipfs/blocks`, which reads many blocks from the IPFS nodes of the cluster.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use ipfs_cluster_ipfs::BlockSource;
use ipfs_cluster_protocol::{
    api::blocks::{BLOCKS_PER_REQUEST_MAX, encode_frame},
    id::Cid,
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response},
};

/// Number of blocks of a request that are read concurrently.
const CONCURRENT_READS: usize = 32;
/// Maximum time without the arrival of any block.
const FIRST_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout after a block was not found, so that many lost blocks do not take hours.
const LATER_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads of one request.
struct Reads {
    source: Arc<dyn BlockSource>,
    /// Time of the latest block, and the timeout.
    progress: Mutex<(Instant, Duration)>,
}

impl Reads {
    async fn read(self: Arc<Self>, cid: Cid) -> Result<Bytes, String> {
        let (started_at, mut block) = (Instant::now(), pin!(self.source.get(&cid)));
        let deadline = || {
            let (arrived_at, timeout) = *self.progress.lock();
            arrived_at.max(started_at) + timeout
        };
        loop {
            match timeout_at(deadline(), &mut block).await {
                Ok(Ok(block)) => {
                    self.progress.lock().0 = Instant::now();
                    return Ok(block);
                }
                Ok(Err(error)) => return Err(error.to_string()),
                Err(_) if deadline() > Instant::now() => {}
                Err(_) => {
                    self.progress.lock().1 = LATER_TIMEOUT;
                    return Err("no peer has sent the block".to_owned());
                }
            }
        }
    }
}

pub(super) async fn read(mut request: ApiRequest) -> Result<Response, ApiError> {
    let cids: Vec<Cid> = request.read_json().await?;
    if cids.len() > BLOCKS_PER_REQUEST_MAX {
        return Err(ApiError::bad_request(format_args!(
            "more than {BLOCKS_PER_REQUEST_MAX} CIDs; send fewer at once"
        )));
    }
    let reads = Arc::new(Reads {
        source: request.cluster.ipfs().member_source(),
        progress: Mutex::new((Instant::now(), FIRST_TIMEOUT)),
    });
    reads.source.set_unrelated();
    let blocks = stream::iter(cids).map(move |cid| reads.clone().read(cid));
    let frames = blocks.buffered(CONCURRENT_READS).map(encode_frame);
    let frames = frames.flat_map(stream::iter).map(Ok);
    Ok(response::file("application/octet-stream", frames.boxed()))
}
