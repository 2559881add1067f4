//! Finds the intact blocks behind a fault in an archive.
//!
//! Sections have no marker, and a damaged length can point anywhere. The search therefore tries each
//! position, and accepts a section only if its data has the hash in its CID.

use std::{collections::BTreeSet, ops::Range, os::unix::fs::FileExt};

use bytes::{Buf, Bytes, BytesMut};
use ipfs_cluster_protocol::{
    content::{
        Block,
        car::parse_section_head,
        hash::{check_supported, inline_data, verify},
    },
    limits::{BLOCK_BYTES_MAX, CID_BYTES_MAX},
};
use tokio::task::yield_now;

use super::CHUNK_BYTES;

/// Number of bytes that the operating system reads or fails to read together.
const SECTOR_BYTES: u64 = 4096;
/// Maximum size of the length of a section in bytes.
const PREFIX_BYTES_MAX: usize = 4;
const SECTION_BYTES_MAX: usize = PREFIX_BYTES_MAX + CID_BYTES_MAX + BLOCK_BYTES_MAX;
/// Number of bytes that the search may hash in vain, at first and for each byte that it passes.
/// Content that imitates many sections would otherwise take hours.
const BUDGET_BYTES: u64 = 1 << 30;
const BUDGET_PER_BYTE: u64 = 64;

/// Search in a part of an archive.
pub(super) struct Salvage<'a, F> {
    input: &'a F,
    /// Positions that the search has not passed.
    rest: Range<u64>,
    /// First bytes of the rest.
    window: BytesMut,
    /// Numbers of the unreadable sectors.
    bad_sectors: BTreeSet<u64>,
    budget: u64,
}

impl<'a, F: FileExt> Salvage<'a, F> {
    pub(super) fn new(input: &'a F, rest: Range<u64>) -> Self {
        Self {
            input,
            rest,
            window: BytesMut::new(),
            bad_sectors: BTreeSet::new(),
            budget: BUDGET_BYTES,
        }
    }

    /// Passes each intact block to `add`, with the position of its end.
    pub(super) async fn run(mut self, add: &mut impl FnMut(Block, u64)) {
        while !self.rest.is_empty() {
            while self.window.len() < SECTION_BYTES_MAX && self.read_more() {
                yield_now().await;
            }
            let mut step = 1;
            if let Some((block, len)) = self.section() {
                add(block, self.rest.start + len as u64);
                step = len;
            }
            self.window.advance(step);
            self.rest.start += step as u64;
            self.budget += step as u64 * BUDGET_PER_BYTE;
        }
    }

    /// Extends the window. Returns `false` at the end of the archive.
    fn read_more(&mut self) -> bool {
        let start = self.rest.start + self.window.len() as u64;
        let end = self.rest.end.min(start + CHUNK_BYTES as u64);
        if start == end {
            return false;
        }
        let mut chunk = vec![0; (end - start) as usize];
        if self.input.read_exact_at(&mut chunk, start).is_err() {
            for sector in sectors(start..end) {
                let from = start.max(sector * SECTOR_BYTES);
                let to = end.min((sector + 1) * SECTOR_BYTES);
                let part = &mut chunk[(from - start) as usize..(to - start) as usize];
                if self.input.read_exact_at(part, from).is_err() {
                    self.bad_sectors.insert(sector);
                }
            }
        }
        self.window.extend_from_slice(&chunk);
        true
    }

    /// Returns the intact block at the start of the window, and the size of its section.
    fn section(&mut self) -> Option<(Block, usize)> {
        let mut prefix = self.window.iter().take(PREFIX_BYTES_MAX);
        let cid_start = prefix.position(|byte| *byte < 0x80)? + 1;
        // The first bytes of a CID exclude most positions faster than the parser.
        if !matches!(self.window[cid_start..], [0x12, 0x20, ..] | [1, ..]) {
            return None;
        }
        let (cid, range) = parse_section_head(&self.window).ok()?;
        let (len, data) = (range.end, self.window.get(range)?);
        let touched = sectors(self.rest.start..self.rest.start + len as u64);
        let has_hash = inline_data(&cid).is_none() && check_supported(&cid).is_ok();
        if !has_hash || self.bad_sectors.range(touched).next().is_some() {
            return None;
        }
        let budget_after_miss = self.budget.checked_sub(len as u64)?;
        if verify(&cid, data).is_err() {
            self.budget = budget_after_miss;
            return None;
        }
        let data = Bytes::copy_from_slice(data);
        Some((Block { cid, data }, len))
    }
}

/// Returns the numbers of the sectors that contain a range of bytes.
fn sectors(bytes: Range<u64>) -> Range<u64> {
    bytes.start / SECTOR_BYTES..bytes.end.div_ceil(SECTOR_BYTES)
}
