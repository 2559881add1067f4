//! Progress of one attempt, which its job and the tracker share.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{Fuse, FusedFuture, select},
};
use ipfs_cluster_ipfs::IpfsError;
use tokio::{sync::Notify, time::timeout};

/// Time without progress that the slower of two requests gets after the other one has pinned the content.
const SLOWER_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Content that the IPFS node received in one attempt.
#[derive(Debug, Default)]
pub(super) struct ReceivedContent {
    pub(super) blocks: AtomicU64,
    /// 0 if the node does not report sizes.
    pub(super) bytes: AtomicU64,
    /// Whether the job has ended its search, and waits for a worker.
    pub(super) waits: AtomicBool,
    /// Whether the job fetches blocks, instead of hashing the stored ones.
    pub(super) fetches: AtomicBool,
    /// Whether a request may have blocks that `blocks` does not count.
    pub(super) has_uncounted: AtomicBool,
    /// Whether a request has succeeded, so that further ones only walk the same blocks again.
    is_whole: AtomicBool,
    repetitions: Notify,
}

impl ReceivedContent {
    pub(super) fn blocks(&self) -> u64 {
        self.blocks.load(Ordering::Relaxed)
    }

    /// Returns whether the end of the attempt would leave no block to a garbage collection of Kubo.
    pub(super) fn is_empty(&self) -> bool {
        self.blocks() == 0 && !self.has_uncounted.load(Ordering::Relaxed)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Records that a request has advanced to this number of blocks. A further walk raises the count, too, because
    /// uploads wait only while it grows.
    pub(super) fn advance(&self, blocks: u64) {
        match self.is_whole.load(Ordering::Relaxed) {
            true => self.blocks.fetch_add(1, Ordering::Relaxed),
            false => self.blocks.fetch_max(blocks, Ordering::Relaxed),
        };
    }

    /// Lets the job repeat its request, whose progress then counts from the start.
    ///
    /// A request of Kubo misses a block that arrives under another CID, or while its search begins.
    pub(super) fn repeat(&self) {
        if !self.is_whole.load(Ordering::Relaxed) {
            let had_blocks = self.blocks.swap(0, Ordering::Relaxed) > 0;
            self.has_uncounted.fetch_or(had_blocks, Ordering::Relaxed);
            self.repetitions.notify_waiters();
        }
    }

    /// Awaits a request to the node, and also the latest repetition, for which `request` gets `true`.
    ///
    /// The first request stays, because it keeps a garbage collection of Kubo from the blocks.
    ///
    /// A node may remove a pin before it pins the CID again, so the end of one request can leave no pin although the other
    /// one has succeeded. After a repetition, only `is_pinned` counts, which waits for the end of dropped requests.
    pub(super) async fn repeating<F, P>(
        &self,
        request: impl Fn(bool) -> F,
        is_pinned: impl FnOnce() -> P,
    ) -> Result<(), IpfsError>
    where
        F: Future<Output = Result<(), IpfsError>>,
        P: Future<Output = Result<bool, IpfsError>>,
    {
        let mut was_repeated = false;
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
                    was_repeated = true;
                    continue;
                }
            };
            if result.is_ok() || first.is_terminated() && second.is_terminated() {
                break result?;
            }
        }
        if !was_repeated {
            return Ok(());
        }
        self.is_whole.store(true, Ordering::Relaxed);
        let mut before = None;
        while !(first.is_terminated() && second.is_terminated())
            && before.replace(self.blocks()) != Some(self.blocks())
        {
            let _ = timeout(SLOWER_REQUEST_TIMEOUT, select(&mut first, &mut second)).await;
        }
        drop((first, second));
        match is_pinned().await? {
            true => Ok(()),
            false => Box::pin(request(true)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn either_request_completes_the_attempt() {
        let seconds = Duration::from_secs;
        // Duration and success of both requests, and of the attempt.
        for (first, second, expected) in [
            ((100, false), (5, true), (8, true)),
            ((7, true), (5, true), (7, true)),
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
            let (result, ()) =
                tokio::join!(received.repeating(request, || ready(Ok(true))), repeat);
            assert_eq!((started_at.elapsed().as_secs(), result.is_ok()), expected);
            assert_eq!(received.blocks(), 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pin_that_the_slower_request_removed_is_made_again() {
        let (received, has_pin) = (ReceivedContent::default(), Cell::new(false));
        // As in Kubo, a request removes the pin after it has found the root, and adds it after its walk.
        let request = async |is_repeated| {
            let (search, walk) = if is_repeated { (0, 1) } else { (3, 100) };
            sleep(Duration::from_secs(search)).await;
            has_pin.set(false);
            sleep(Duration::from_secs(walk)).await;
            has_pin.set(true);
            Ok(())
        };
        let repeat = sleep(Duration::from_secs(1)).map(|()| received.repeat());
        let pin = received.repeating(request, || ready(Ok(has_pin.get())));
        let (result, ()) = tokio::join!(pin, repeat);
        assert_eq!((result, has_pin.get()), (Ok(()), true));
    }

    #[tokio::test(start_paused = true)]
    async fn slower_request_with_progress_is_awaited() {
        let (received, started_at) = (ReceivedContent::default(), Instant::now());
        let request = async |is_repeated| {
            for step in 1..=if is_repeated { 1 } else { 10 } {
                sleep(Duration::from_secs(1)).await;
                received.advance(if is_repeated { 100 } else { step });
            }
            Ok(())
        };
        // The second call comes after a request has succeeded.
        let repeat = async {
            for pause in [500, 4000] {
                sleep(Duration::from_millis(pause)).await;
                received.repeat();
            }
        };
        let (result, ()) = tokio::join!(received.repeating(request, || ready(Ok(true))), repeat);
        assert_eq!((result, started_at.elapsed().as_secs()), (Ok(()), 10));
        assert_eq!(received.blocks(), 109);
    }
}
