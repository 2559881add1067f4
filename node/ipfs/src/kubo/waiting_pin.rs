//! Finds out that a running pin waits for blocks which an upload has brought since.
//!
//! `block/put` does not always wake a `pin/add` that searches for the block. Only a new request finds it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use ipfs_cluster_protocol::pin::PinMode;
use tokio::time::{Instant, sleep};

use super::{Kubo, integrity::RefLine, rpc::Command};
use crate::{IpfsError, NodePinRequest, integrity::BlockState};

/// Time without a block after which a pin counts as waiting.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// Minimum ratio of the pause to the duration of the last check.
const PAUSE_FACTOR: u32 = 10;

impl Kubo {
    /// Waits until the pin makes no progress although Kubo has all of its blocks.
    pub(super) async fn until_overtaken(&self, request: &NodePinRequest, blocks: &AtomicU64) {
        let uploads = || self.uploads.load(Ordering::Relaxed);
        let (mut checked, mut pause) = (uploads(), PAUSE_MIN);
        loop {
            let before = blocks.load(Ordering::Relaxed);
            sleep(pause).await;
            if checked == uploads() || before != blocks.load(Ordering::Relaxed) {
                continue;
            }
            let (stored, started_at) = (uploads(), Instant::now());
            match self.has_all_blocks(request).await {
                Ok(true) => return,
                Err(IpfsError::Unreachable(_)) => {}
                _ => checked = stored,
            }
            pause = PAUSE_MIN.max(PAUSE_FACTOR * started_at.elapsed());
        }
    }

    async fn has_all_blocks(&self, request: &NodePinRequest) -> Result<bool, IpfsError> {
        if request.mode == PinMode::Direct {
            return Ok(self.read_stored(&request.cid).await? != BlockState::Missing);
        }
        let timeout = self.timeouts.request;
        let command = Command::new("refs")
            .with_argument("arg", request.cid)
            .with_argument("recursive", true)
            .with_argument("unique", true)
            .with_argument("offline", true);
        let mut lines = self.rpc.post(command, timeout).await?.lines();
        while let Some(line) = lines.next::<RefLine>(Instant::now() + timeout).await? {
            if !line.error.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
