//! Lets the next entries tell a follower about a commit.
//!
//! After each commit, openraft sends a request without entries: a *notice*. While a client writes
//! without a pause, notices are half of all messages, although the next entries contain the same
//! commit index. The leader then holds a notice for a moment, and drops it if entries follow.
//! openraft takes their response as the response to the notice, too.
//!
//! A follower whose own clients write gets each notice at once, because they may read next.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, stream};
use ipfs_cluster_protocol::id::PeerId;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

/// Maximum delay of a notice.
const DELAY: Duration = Duration::from_millis(2);
/// Number of needless notices in a row after which the next ones are held.
const NEEDLESS_NOTICES_MIN: u32 = 8;
/// Time after its last write in which a follower gets each notice at once.
const WRITER_MEMORY: Duration = Duration::from_secs(1);

/// Followers that have recently forwarded a write. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentWriters(Arc<Mutex<BTreeMap<PeerId, Instant>>>);

impl RecentWriters {
    pub(super) fn add(&self, peer: &PeerId) {
        let mut writers = self.0.lock();
        if writers.insert(peer.clone(), Instant::now()).is_none() {
            writers.retain(|_, at| at.elapsed() < WRITER_MEMORY);
        }
    }

    pub(super) fn contains(&self, peer: &PeerId) -> bool {
        let at = self.0.lock().get(peer).copied();
        at.is_some_and(|at| at.elapsed() < WRITER_MEMORY)
    }
}

struct Requests<S, F> {
    input: stream::Fuse<S>,
    can_wait: F,
    /// Time of the last request, if it was a notice.
    notice_at: Option<Instant>,
    /// Number of notices in a row after which the next request came within [`DELAY`].
    needless: u32,
}

impl<S: Stream + Unpin, F: Fn(&S::Item) -> bool> Requests<S, F> {
    async fn next(&mut self) -> Option<S::Item> {
        let request = self.input.next().await?;
        match self.notice_at.take() {
            Some(at) if at.elapsed() <= DELAY => self.needless = self.needless.saturating_add(1),
            Some(_) => self.needless = 0,
            None => {}
        }
        if !(self.can_wait)(&request) {
            return Some(request);
        }
        self.notice_at = Some(Instant::now());
        if self.needless >= NEEDLESS_NOTICES_MIN
            && let Ok(Some(next)) = timeout(DELAY, self.input.next()).await
        {
            self.notice_at = None;
            return Some(next);
        }
        Some(request)
    }
}

/// Returns the requests without the needless notices. `can_wait` selects notices.
pub(super) fn skip_needless<S: Stream + Unpin>(
    input: S,
    can_wait: impl Fn(&S::Item) -> bool,
) -> impl Stream<Item = S::Item> {
    let requests = Requests {
        input: input.fuse(),
        can_wait,
        notice_at: None,
        needless: 0,
    };
    stream::unfold(requests, |mut requests| async {
        Some((requests.next().await?, requests))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sent entries (`e`) and notices (`n`). A space is a pause.
    async fn sent(requests: &str) -> String {
        let input = stream::iter(requests.chars()).filter(|&request| async move {
            if request == ' ' {
                tokio::time::sleep(DELAY * 5).await;
            }
            request != ' '
        });
        let sent = skip_needless(Box::pin(input), |request| *request == 'n');
        sent.collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn single_writes_keep_their_notices() {
        assert_eq!(sent(&"en ".repeat(20)).await, "en".repeat(20));
    }

    #[tokio::test(start_paused = true)]
    async fn series_of_writes_ends_with_one_notice() {
        let (series, expected) = ("en".repeat(12), "en".repeat(8) + "eeeen");
        assert_eq!(sent(&series).await, expected);
        let twice = sent(&format!("{series} {series}")).await;
        assert_eq!(twice, expected.repeat(2));
    }

    #[tokio::test(start_paused = true)]
    async fn follower_is_a_writer_for_a_while() {
        let (writers, peer) = (RecentWriters::default(), ipfs_cluster_tests::stubs::peer);
        writers.add(&peer(1));
        assert!(writers.contains(&peer(1)) && !writers.contains(&peer(2)));
        tokio::time::advance(WRITER_MEMORY).await;
        assert!(!writers.contains(&peer(1)));
    }
}
