//! Progress of one attempt, which its job and the tracker share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures::{
    FutureExt,
    future::{Fuse, FusedFuture},
};
use ipfs_cluster_ipfs::IpfsError;
use tokio::sync::Notify;

/// Content that the IPFS node received in one attempt.
#[derive(Debug, Default)]
pub(super) struct ReceivedContent {
    pub(super) blocks: AtomicU64,
    /// 0 if the node does not report sizes.
    pub(super) bytes: AtomicU64,
    /// Whether the job has ended its search, and waits for a worker.
    pub(super) waits: AtomicBool,
    repetitions: Notify,
}

impl ReceivedContent {
    pub(super) fn blocks(&self) -> u64 {
        self.blocks.load(Ordering::Relaxed)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Lets the job repeat its request, whose progress then counts from the start.
    ///
    /// `block/put` does not always wake a request of Kubo that searches for the block.
    pub(super) fn repeat(&self) {
        self.blocks.store(0, Ordering::Relaxed);
        self.repetitions.notify_waiters();
    }

    /// Awaits a request to the node, and also the latest repetition, for which `request` gets `true`.
    ///
    /// The first request stays, because it keeps a garbage collection of Kubo from the blocks.
    pub(super) async fn repeating<F: Future<Output = Result<(), IpfsError>>>(
        &self,
        request: impl Fn(bool) -> F,
    ) -> Result<(), IpfsError> {
        let (mut first, mut second) = (
            Box::pin(request(false).fuse()),
            Box::pin(Fuse::terminated()),
        );
        loop {
            let result = tokio::select! {
                biased;
                result = &mut first => result,
                result = &mut second => result,
                () = self.repetitions.notified() => {
                    if first.is_terminated() {
                        std::mem::swap(&mut first, &mut second);
                    }
                    second.set(request(true).fuse());
                    continue;
                }
            };
            if result.is_ok() || first.is_terminated() && second.is_terminated() {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn either_request_completes_the_attempt() {
        let seconds = Duration::from_secs;
        // Duration and success of both requests, and of the attempt.
        for (first, second, expected) in [
            ((100, false), (5, true), (6, true)),
            ((2, false), (50, true), (51, true)),
            ((50, true), (2, false), (50, true)),
            ((2, false), (5, false), (6, false)),
        ] {
            let (received, started_at) = (ReceivedContent::default(), Instant::now());
            received.blocks.store(7, Ordering::Relaxed);
            let request = async |is_repeated| {
                let (time, succeeds) = if is_repeated { second } else { first };
                sleep(seconds(time)).await;
                succeeds
                    .then_some(())
                    .ok_or(IpfsError::Stalled(seconds(time)))
            };
            let repeat = sleep(seconds(1)).map(|()| received.repeat());
            let (result, ()) = tokio::join!(received.repeating(request), repeat);
            assert_eq!((started_at.elapsed().as_secs(), result.is_ok()), expected);
            assert_eq!(received.blocks(), 0);
        }
    }
}
