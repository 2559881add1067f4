//! Space of the members for pins.

use ipfs_cluster_protocol::{id::PeerId, placement::Fill};

use super::Monitor;

/// Free space in bytes below which a peer is nearly full.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// Part of the capacity below which a peer is nearly full: 1/20.
const FREE_PART_MIN: u64 = 20;

/// Space of a member for pins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Storage {
    /// Free space in bytes.
    pub(crate) free: u64,
    /// Capacity in bytes.
    pub(crate) total: Option<u64>,
    /// Configuration key that limits the free space. `None` if the disk does.
    pub(crate) limit_key: Option<String>,
}

impl Storage {
    /// Returns how much the member can still store.
    pub(crate) fn fill(&self) -> Fill {
        let free_min = FREE_BYTES_MIN.max(self.total.unwrap_or(0) / FREE_PART_MIN);
        match self.free {
            0 => Fill::Full,
            free if free < free_min => Fill::NearlyFull,
            _ => Fill::Normal,
        }
    }

    /// Returns whether the member has the problem `disk_full`.
    pub(crate) fn is_short(&self) -> bool {
        self.fill() != Fill::Normal
    }
}

impl Monitor {
    /// Returns the space of a member, or `None` if its metrics are missing or have expired.
    pub(crate) fn storage(&self, peer: &PeerId) -> Option<Storage> {
        let ping = self.last_ping(peer).unwrap_or_default();
        Some(Storage {
            free: self.free_bytes(peer, ping.storage_max)?,
            total: ping.storage_max,
            limit_key: ping.storage_limit_key,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_nearly_full_below_either_threshold() {
        for (free, total, fill) in [
            (0, None, Fill::Full),
            (FREE_BYTES_MIN - 1, None, Fill::NearlyFull),
            (FREE_BYTES_MIN, None, Fill::Normal),
            (49 << 30, Some(1000 << 30), Fill::NearlyFull),
            (50 << 30, Some(1000 << 30), Fill::Normal),
        ] {
            let limit_key = None;
            assert_eq!(
                Storage {
                    free,
                    total,
                    limit_key
                }
                .fill(),
                fill,
                "{free}"
            );
        }
    }
}
