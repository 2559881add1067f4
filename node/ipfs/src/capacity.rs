//! Capacity of an IPFS node: the smaller of its configured limit and its disk.

use ipfs_cluster_runtime::env::RESERVE_BYTES;

/// Largest margin of a disk in bytes.
const MARGIN_BYTES_MAX: u64 = 10 << 30;

/// Space of an IPFS node for blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capacity {
    /// Size of all blocks that fit, in bytes.
    pub bytes: u64,
    /// Size of the further blocks that fit, in bytes.
    pub free: u64,
    /// Configuration key that limits the free space. `None` if the disk does.
    pub limit_key: Option<&'static str>,
}

impl Capacity {
    /// Returns the capacity of a node whose disk is unknown.
    pub(crate) fn of_limit(limit: u64, used: u64, limit_key: Option<&'static str>) -> Self {
        Self {
            bytes: limit,
            free: limit.saturating_sub(used),
            limit_key,
        }
    }

    /// Reduces the capacity to a disk with these total and free bytes. A margin of 1 % stays free
    /// for the state of the peer and for other programs.
    pub(crate) fn on_disk(self, total: u64, free: u64) -> Self {
        let margin = (total / 100).clamp(RESERVE_BYTES, MARGIN_BYTES_MAX);
        let free = free.saturating_sub(margin);
        Self {
            bytes: self.bytes.min(total.saturating_sub(margin)),
            free: self.free.min(free),
            limit_key: self.limit_key.filter(|_| self.free < free),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    #[test]
    fn smaller_of_limit_and_disk_applies() {
        let capacity = |limit, free| {
            let found = Capacity::of_limit(limit, 4 * GB, Some("key")).on_disk(100 * GB, free);
            (found.bytes / GB, found.free / GB, found.limit_key)
        };
        assert_eq!(capacity(u64::MAX, 96 * GB), (99, 95, None));
        assert_eq!(capacity(10 * GB, 96 * GB), (10, 6, Some("key")));
        assert_eq!(capacity(10 * GB, 3 * GB), (10, 2, None));
        assert_eq!(capacity(GB, 96 * GB), (1, 0, Some("key")));
        assert_eq!(capacity(GB, 0), (1, 0, None));
    }
}
