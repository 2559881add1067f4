//! Slows down repair, drain and balance while clients load the node.

use std::{sync::Arc, time::Duration};

use ipfs_cluster_runtime::client_load::ClientLoad;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Maximum size in bytes and number of blocks of a yielding reply, and the pause after it. All streams of
/// a node together then send about 30 MB or 2,000 blocks per second.
pub(super) const REPLY_BYTES: usize = 256 * 1024;
pub(super) const REPLY_BLOCKS_MAX: usize = 16;
const PAUSE: Duration = Duration::from_millis(8);
/// Number of hashed bytes that take such a pause, which permits about 130 MB per second.
const HASHED_BYTES: usize = 1024 * 1024;

#[derive(Debug, Default)]
pub(in super::super) struct Yielding {
    load: Arc<ClientLoad>,
    sending: Pauses,
    hashing: Pauses,
}

/// End of the latest of successive pauses.
#[derive(Debug, Default)]
struct Pauses(Mutex<Option<Instant>>);

impl Pauses {
    /// Adds a pause for each `unit` of bytes, and returns its end.
    fn add(&self, bytes: usize, unit: usize) -> Instant {
        let (mut end, now) = (self.0.lock(), Instant::now());
        let start = end.map_or(now, |end| end.max(now));
        let [bytes, unit] = [bytes, unit].map(|n| u32::try_from(n).unwrap_or(u32::MAX));
        *end.insert(start + PAUSE * bytes / unit)
    }
}

impl Yielding {
    pub(super) fn new(load: Arc<ClientLoad>) -> Self {
        Self {
            load,
            ..Self::default()
        }
    }

    pub(super) fn has_clients(&self) -> bool {
        self.load.is_heavy()
    }

    /// Returns the end of the pause after a reply.
    pub(super) fn sent(&self, bytes: usize) -> Instant {
        self.sending.add(bytes.max(REPLY_BYTES), REPLY_BYTES)
    }

    /// Pauses after stored blocks were hashed, if the node has clients.
    pub(in super::super) async fn hashed(&self, bytes: usize) {
        if self.has_clients() {
            sleep_until(self.hashing.add(bytes, HASHED_BYTES)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_work_shares_one_rate_while_there_are_clients() {
        let (yielding, start) = (Yielding::default(), Instant::now());
        let hash = || join_all((0..10).map(|_| yielding.hashed(HASHED_BYTES)));
        hash().await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        yielding.load.add(Duration::from_secs(1));
        assert_eq!(yielding.sent(1) - start, PAUSE);
        assert_eq!(yielding.sent(2 * REPLY_BYTES) - start, 3 * PAUSE);
        hash().await;
        assert_eq!(start.elapsed(), 10 * PAUSE);
    }
}
