//! Set of blocks that needs four bytes for each block.
//!
//! The set never misses an added block. It may contain another block: about one in 100,000, and
//! more if the set is full. Garbage collection then keeps a block that it could remove, until the
//! next collection with another salt.
//!
//! The set is a list of Bloom filters, because their size cannot change. Each filter is larger than
//! the one before. All bits of a block are in one cache line.

use std::hash::{BuildHasher, RandomState};

use super::gc_guard::BlockKey;

/// Group of bits that a block selects.
pub(super) type Line = [u64; 8];

/// Number of blocks per line at which a filter is full.
const BLOCKS_PER_LINE: usize = 16;
/// Number of lines of the first filter. It takes 64 KiB.
const LINES_MIN: usize = 1024;
/// Factor between the sizes of two filters.
const GROWTH: usize = 4;
/// Maximum number of lines of a filter. It takes 64 MiB.
const LINES_MAX: usize = 1024 * 1024;
/// Maximum number of filters. Together, they take up to 1.3 GiB and contain up to 340 million blocks
/// before the rate of errors rises.
const FILTERS_MAX: usize = 25;

/// Set of blocks that may contain others, too.
#[derive(Debug)]
pub(super) struct BlockFilter {
    salt: RandomState,
    filters: Vec<Filter>,
}

/// Bloom filter of a fixed size.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) lines: Vec<Line>,
    /// Number of additions that changed the filter.
    len: usize,
}

impl Default for BlockFilter {
    fn default() -> Self {
        Self {
            salt: RandomState::new(),
            filters: vec![],
        }
    }
}

impl Filter {
    pub(super) fn new(lines: usize) -> Self {
        Self {
            lines: vec![Line::default(); lines],
            len: 0,
        }
    }

    fn is_full(&self) -> bool {
        self.len >= self.lines.len() * BLOCKS_PER_LINE
    }

    /// Returns the line of a block.
    fn line(&self, hash: u64) -> usize {
        // The bits within the line depend on the other half of the hash.
        (((hash >> 32) * self.lines.len() as u64) >> 32) as usize
    }

    pub(super) fn contains(&self, hash: u64, bits: &Line) -> bool {
        let line = &self.lines[self.line(hash)];
        line.iter().zip(bits).all(|(line, bit)| line & bit != 0)
    }

    pub(super) fn insert(&mut self, hash: u64, bits: &Line) {
        let at = self.line(hash);
        for (line, bit) in self.lines[at].iter_mut().zip(bits) {
            *line |= bit;
        }
        self.len += 1;
    }
}

/// Returns one bit for each number of a line. Files of the index depend on the result.
pub(super) fn bits(hash: u64) -> Line {
    // Odd constants spread the lower half of the hash over the upper six bits of each product.
    const FACTORS: [u32; 8] = [
        0x47b6_137b,
        0x4497_4d91,
        0x8824_ad5b,
        0xa2b7_289d,
        0x7054_95c7,
        0x2df1_424b,
        0x9efc_4947,
        0x5c6b_fb31,
    ];
    let lower = (hash & u64::from(u32::MAX)) as u32;
    FACTORS.map(|factor| 1 << (lower.wrapping_mul(factor) >> 26))
}

impl BlockFilter {
    /// Adds a block.
    pub(super) fn insert(&mut self, key: &BlockKey) {
        let hash = self.salt.hash_one(key);
        let bits = bits(hash);
        if self.filters.iter().any(|f| f.contains(hash, &bits)) {
            return;
        }
        let has_place = self.filters.last().is_some_and(|f| !f.is_full());
        if !has_place && self.filters.len() < FILTERS_MAX {
            let last = self.filters.last().map_or(0, |f| f.lines.len());
            let lines = (last * GROWTH).clamp(LINES_MIN, LINES_MAX);
            self.filters.push(Filter::new(lines));
        }
        if let Some(last) = self.filters.last_mut() {
            last.insert(hash, &bits);
        }
    }

    /// Returns true for each added block, and for a few others.
    pub(super) fn contains(&self, key: &BlockKey) -> bool {
        let hash = self.salt.hash_one(key);
        let bits = bits(hash);
        self.filters.iter().any(|f| f.contains(hash, &bits))
    }

    /// Returns the number of blocks, without a few that the set had before their addition.
    pub(super) fn len(&self) -> usize {
        self.filters.iter().map(|f| f.len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u32) -> BlockKey {
        let mut key = [7; 16];
        key[4..8].copy_from_slice(&n.to_le_bytes());
        key
    }

    #[test]
    fn added_blocks_are_found_and_few_others() {
        const BLOCKS: u32 = 500_000;
        let mut set = BlockFilter::default();
        assert!(!set.contains(&key(0)));
        for n in 0..BLOCKS {
            set.insert(&key(n));
            set.insert(&key(n));
        }
        assert!((0..BLOCKS).all(|n| set.contains(&key(n))));
        let wrong = (BLOCKS..2 * BLOCKS).filter(|n| set.contains(&key(*n)));
        assert!(wrong.count() < 100);
        let len = set.len();
        assert!(
            len <= BLOCKS as usize && len > BLOCKS as usize - 100,
            "{len}"
        );
        let bytes: usize = set.filters.iter().map(|f| f.lines.len() * 64).sum();
        assert!(bytes < 6 << 20, "{bytes}");
    }
}
