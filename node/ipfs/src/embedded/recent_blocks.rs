//! Set of blocks that forgets old ones, in limited memory.

use std::time::Duration;

use tokio::time::Instant;

use super::{block_filter::BlockFilter, gc_guard::BlockKey};

/// Time for which blocks are added to the same filter.
const PERIOD: Duration = Duration::from_secs(600);
/// Maximum number of filters. With more blocks, the last filter keeps its blocks longer.
const PERIODS_MAX: usize = 8;

/// Blocks with the approximate times of their last additions.
#[derive(Debug, Default)]
pub(super) struct RecentBlocks(Vec<Period>);

/// Blocks that were added at about the same time.
#[derive(Debug)]
struct Period {
    start: Instant,
    /// Time of the last addition.
    end: Instant,
    blocks: BlockFilter,
}

impl RecentBlocks {
    pub(super) fn insert(&mut self, key: &BlockKey, now: Instant) {
        let is_current = |period: &Period| now - period.start < PERIOD;
        if self.0.is_empty() || self.0.len() < PERIODS_MAX && !self.0.last().is_some_and(is_current)
        {
            self.0.push(Period {
                start: now,
                end: now,
                blocks: BlockFilter::default(),
            });
        }
        if let Some(period) = self.0.last_mut() {
            period.end = now;
            period.blocks.insert(key);
        }
    }

    pub(super) fn contains(&self, key: &BlockKey) -> bool {
        self.0.iter().any(|period| period.blocks.contains(key))
    }

    /// Changes the time of all blocks that were added since `since` to `now`.
    pub(super) fn renew(&mut self, since: Instant, now: Instant) {
        for period in self.0.iter_mut().filter(|period| period.end >= since) {
            period.end = now;
        }
    }

    /// Removes blocks that were added longer than `ttl` ago.
    pub(super) fn expire(&mut self, now: Instant, ttl: Duration) {
        self.0.retain(|period| now - period.end < ttl);
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::cid;

    use super::{super::gc_guard::cid_key, *};

    #[test]
    fn recent_blocks_need_few_filters() {
        let (mut recent, mut now) = (RecentBlocks::default(), Instant::now());
        for n in 0..100 {
            recent.insert(&cid_key(&cid(n)).unwrap(), now);
            now += PERIOD;
            recent.expire(now, 6 * PERIOD);
        }
        assert!(recent.0.len() <= PERIODS_MAX);
        assert!((95..100).all(|n| recent.contains(&cid_key(&cid(n)).unwrap())));
        assert!(!recent.contains(&cid_key(&cid(50)).unwrap()));
    }
}
