//! Checksums of blocks that matched their CIDs.
//!
//! SHA-256 takes longer than reading a block and sending it to a client. Later reads of a block
//! therefore compare a checksum of 64 bits over CID and content, with a seed of this process. Each
//! read still examines all bytes.

use std::{
    hash::BuildHasher,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use foldhash::quality::RandomState;
use ipfs_cluster_protocol::{content::hash::verify, id::Cid};

/// Number of checksums. They need 512 KiB and cover up to 16 GiB in blocks of the default size.
const SLOTS: u64 = 1 << 16;

/// Recently verified blocks. A block replaces the block with the same slot.
#[derive(Debug, Default)]
pub(super) struct VerifiedBlocks(OnceLock<(RandomState, Box<[AtomicU64]>)>);

impl VerifiedBlocks {
    /// Returns whether the content belongs to the CID.
    pub(super) fn is_valid(&self, cid: &Cid, data: &[u8]) -> bool {
        let (hasher, slots) = self.0.get_or_init(|| {
            let slots = (0..SLOTS).map(|_| AtomicU64::new(0));
            (RandomState::default(), slots.collect())
        });
        let name = (cid.0.hash().code(), cid.0.hash().digest());
        let slot = &slots[(hasher.hash_one(name) % SLOTS) as usize];
        // 0 marks an empty slot.
        let checksum = hasher.hash_one((name, data)).max(1);
        if slot.load(Ordering::Relaxed) == checksum {
            return true;
        }
        let is_valid = verify(cid, data).is_ok();
        if is_valid {
            slot.store(checksum, Ordering::Relaxed);
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::content::options::ImportOptions;
    use ipfs_cluster_tests::{import_file, stubs::cid};

    use super::*;

    #[test]
    fn damage_after_first_read_is_detected() {
        let (_, blocks) = import_file(&vec![0; 600].into(), &ImportOptions::default());
        let (block, verified) = (&blocks[0], VerifiedBlocks::default());
        for bit in 0..block.data.len() * 8 {
            assert!(verified.is_valid(&block.cid, &block.data));
            let mut damaged = block.data.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(!verified.is_valid(&block.cid, &damaged), "bit {bit}");
            assert!(!verified.is_valid(&block.cid, &block.data[..bit / 8]));
        }
        assert!(!verified.is_valid(&cid(1), &block.data));
    }
}
