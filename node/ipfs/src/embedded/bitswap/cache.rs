//! Blocks of other members that the node reads but does not store.

use std::{collections::BTreeMap, mem, time::Duration};

use bytes::Bytes;
use ipfs_cluster_protocol::id::Cid;
use tokio::time::Instant;

/// Size in bytes at which a generation is complete. The cache holds two generations.
const GENERATION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Estimated memory of an entry in bytes, in addition to its block.
const ENTRY_BYTES: usize = 256;
/// Time after which a block is fetched again, so that it disappears when its holders have deleted it.
const LIFETIME: Duration = Duration::from_secs(15);

/// Recently read blocks. A complete generation replaces the previous one. Reading a block moves it
/// to the latest generation.
#[derive(Debug, Default)]
pub(super) struct BlockCache {
    latest: BTreeMap<Cid, (Bytes, Instant)>,
    latest_bytes: usize,
    previous: BTreeMap<Cid, (Bytes, Instant)>,
}

impl BlockCache {
    pub(super) fn get(&mut self, cid: &Cid) -> Option<Bytes> {
        if let Some(entry) = self.previous.remove(cid) {
            self.keep(*cid, entry);
        }
        let (data, fetched_at) = self.latest.get(cid).or_else(|| self.previous.get(cid))?;
        (fetched_at.elapsed() < LIFETIME).then(|| data.clone())
    }

    pub(super) fn insert(&mut self, cid: Cid, data: Bytes) {
        self.previous.remove(&cid);
        self.keep(cid, (data, Instant::now()));
    }

    fn keep(&mut self, cid: Cid, entry: (Bytes, Instant)) {
        let bytes = entry.0.len() + ENTRY_BYTES;
        if self.latest.insert(cid, entry).is_some() {
            return;
        }
        self.latest_bytes += bytes;
        if self.latest_bytes >= GENERATION_BYTES_MAX {
            self.previous = mem::take(&mut self.latest);
            self.latest_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::cid;

    use super::*;

    #[test]
    fn unused_blocks_leave_full_cache() {
        let data = Bytes::from(vec![0; 1024 * 1024]);
        let mut cache = BlockCache::default();
        for n in 0..100 {
            cache.insert(cid(n), data.clone());
            assert_eq!(cache.get(&cid(0)), Some(data.clone()), "block 0 is in use");
            let held = cache.latest.len() + cache.previous.len();
            assert!(held * data.len() <= 2 * GENERATION_BYTES_MAX);
        }
        assert_eq!(cache.get(&cid(1)), None);
        assert_eq!(cache.get(&cid(99)), Some(data));
    }

    #[tokio::test(start_paused = true)]
    async fn reads_do_not_prolong_a_block() {
        let (mut cache, data) = (BlockCache::default(), Bytes::from_static(&[7]));
        cache.insert(cid(1), data.clone());
        for expected in [Some(data.clone()), None] {
            tokio::time::advance(LIFETIME * 2 / 3).await;
            assert_eq!(cache.get(&cid(1)), expected);
        }
        cache.insert(cid(1), data.clone());
        assert_eq!(cache.get(&cid(1)), Some(data));
    }

    #[test]
    fn repeated_block_counts_once() {
        let mut cache = BlockCache::default();
        for _ in 0..3 {
            cache.insert(cid(1), Bytes::from_static(&[7]));
        }
        assert_eq!(cache.latest_bytes, 1 + ENTRY_BYTES);
    }
}
