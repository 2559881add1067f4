//! File format of a pack.
//!
//! A pack consists of records. After the last record, a footer lists the blocks:
//!
//! | part | content |
//! |---|---|
//! | record | `BLCK`, length of the multihash (1 byte), length of the data (4), multihash, data |
//! | footer | entries, their length (4 bytes), first 8 bytes of their SHA-256, `PACKEND1` |
//! | entry | length of the multihash (1 byte), offset of the data (4), length of the data (4), multihash |
//!
//! In an entry, the highest bit of the length marks a node of dag-pb without links. Formats before 4 do not set it.
//! Numbers are big-endian. The multihash of a record is also its checksum.
//!
//! The footer is written after all records are durable. A block that the footer omits was removed.
//! If there is no footer, the pack contains all records with a valid multihash.

use std::io;

use ipfs_cluster_protocol::{
    content::{DAG_PB, RAW, hash::verify, links::links},
    id::{Cid, CidHash, WideCid},
    limits::BLOCK_BYTES_MAX,
};
use ipfs_cluster_runtime::env::DiskFile;
use sha2::{Digest as _, Sha256};

use super::{BlockKey, block_key};

const LEAF_FLAG: u32 = 1 << 31;
/// Maximum size of a footer in bytes.
pub(super) const FOOTER_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum size of a pack in bytes.
pub(super) const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Number of corrupt records at which a scan ends. The data of a block can resemble many records.
const CORRUPT_RECORDS_MAX: usize = 16 * 1024;

const RECORD_MAGIC: &[u8; 4] = b"BLCK";
const FOOTER_MAGIC: &[u8; 8] = b"PACKEND1";
/// Size of a record in bytes, without multihash and data.
const RECORD_HEADER_BYTES: usize = 4 + 1 + 4;
/// Size of the usual multihash.
const SHA256_BYTES: usize = 34;
/// Size of a footer in bytes, without its entries.
const TRAILER_BYTES: usize = 4 + 8 + 8;

/// Location of a block in its pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PackEntry {
    pub(super) key: BlockKey,
    pub(super) multihash: CidHash,
    /// Offset of the data.
    pub(super) offset: u32,
    pub(super) len: u32,
    pub(super) is_leaf: bool,
}

pub(super) fn join_flag(len: u32, is_leaf: bool) -> u32 {
    len | (u32::from(is_leaf) * LEAF_FLAG)
}

pub(super) fn split_flag(word: u32) -> (u32, bool) {
    (word & !LEAF_FLAG, word >= LEAF_FLAG)
}

/// Returns whether bytes have links as dag-pb, or `None` if they are no such node.
pub(super) fn has_links(data: &[u8]) -> Option<bool> {
    Some(
        !links(&Cid(WideCid::new_v1(DAG_PB, CidHash::default())), data)
            .ok()?
            .is_empty(),
    )
}

impl PackEntry {
    /// Returns the size of the record in bytes.
    pub(super) fn record_bytes(&self) -> u32 {
        self.len
            .saturating_add((RECORD_HEADER_BYTES + self.multihash.encoded_len()) as u32)
    }

    /// Returns the CID of the block with the codec of raw blocks, because packs do not contain the
    /// codec.
    pub(super) fn cid(&self) -> Cid {
        Cid(WideCid::new_v1(RAW, self.multihash))
    }
}

/// Content of a pack.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PackContents {
    pub(super) entries: Vec<PackEntry>,
    /// Offset after the last record.
    pub(super) end: u32,
    /// Whether the pack has a footer.
    pub(super) sealed: bool,
    /// Whether a pack without a footer begins with an inner node.
    pub(super) has_inner_nodes: bool,
    /// Number of corrupt records, plus the number of bytes that belong to no record.
    pub(super) damaged: u64,
}

impl PackContents {
    /// Returns the offset after the last valid record, or `None` if that record follows damage.
    pub(super) fn valid_len(&self) -> Option<u64> {
        if self.sealed {
            return Some(self.end.into());
        }
        let end = self
            .entries
            .last()
            .map_or(0, |last| u64::from(last.offset) + u64::from(last.len));
        (self
            .entries
            .iter()
            .map(|entry| u64::from(entry.record_bytes()))
            .sum::<u64>()
            == end)
            .then_some(end)
    }
}

fn u32_len(len: usize) -> Option<u32> {
    u32::try_from(len).ok()
}

/// Encodes the part of a record before the data. Returns `None` if the block is too large.
pub(super) fn record_header(multihash: &CidHash, data: &[u8]) -> Option<Vec<u8>> {
    let multihash = multihash.to_bytes();
    let (hash_len, data_len) = (u8::try_from(multihash.len()).ok()?, u32_len(data.len())?);
    let mut out = Vec::with_capacity(RECORD_HEADER_BYTES + multihash.len());
    out.extend_from_slice(RECORD_MAGIC);
    out.push(hash_len);
    out.extend_from_slice(&data_len.to_be_bytes());
    out.extend_from_slice(&multihash);
    Some(out)
}

/// Encodes a footer. Returns `None` if it would be too long.
pub(super) fn footer(entries: &[PackEntry]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(entries.len() * 48 + TRAILER_BYTES);
    for entry in entries {
        let multihash = entry.multihash.to_bytes();
        out.push(u8::try_from(multihash.len()).ok()?);
        out.extend_from_slice(&entry.offset.to_be_bytes());
        out.extend_from_slice(&join_flag(entry.len, entry.is_leaf).to_be_bytes());
        out.extend_from_slice(&multihash);
    }
    let (len, sum) = (u32_len(out.len())?, Sha256::digest(&out));
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(sum.first_chunk::<8>()?);
    out.extend_from_slice(FOOTER_MAGIC);
    (out.len() <= FOOTER_BYTES_MAX).then_some(out)
}

/// Removes bytes from the front of a slice.
fn take<'a>(rest: &mut &'a [u8], n: usize) -> Option<&'a [u8]> {
    let (taken, left) = rest.split_at_checked(n)?;
    *rest = left;
    Some(taken)
}

fn read_u32(rest: &mut &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*take(rest, 4)?.first_chunk()?))
}

fn parse_entry(rest: &mut &[u8]) -> Option<PackEntry> {
    let hash_len = usize::from(*take(rest, 1)?.first()?);
    let (offset, (len, is_leaf)) = (read_u32(rest)?, split_flag(read_u32(rest)?));
    entry(take(rest, hash_len)?, offset, len, is_leaf)
}

fn entry(multihash: &[u8], offset: u32, len: u32, is_leaf: bool) -> Option<PackEntry> {
    let (key, multihash) = (block_key(multihash)?, CidHash::from_bytes(multihash).ok()?);
    (len as usize <= BLOCK_BYTES_MAX).then_some(PackEntry {
        key,
        multihash,
        offset,
        len,
        is_leaf,
    })
}

fn read(file: &dyn DiskFile, at: u64, len: usize) -> io::Result<Option<Vec<u8>>> {
    let mut out = vec![0; len];
    let n = file.read_at(at, &mut out)?;
    Ok((n == len).then_some(out))
}

/// Reads the footer of a pack, or all records if the pack has no valid footer.
pub(super) fn read_pack(file: &dyn DiskFile) -> io::Result<PackContents> {
    let len = file.len()?;
    match read_footer(file, len)? {
        Some(contents) if !is_within_record(file, &contents, len)? => Ok(contents),
        _ => scan(file, len),
    }
}

/// Returns whether a footer is only the end of the last block, which may contain a pack itself.
fn is_within_record(file: &dyn DiskFile, footer: &PackContents, len: u64) -> io::Result<bool> {
    if footer
        .entries
        .iter()
        .map(|entry| u64::from(entry.record_bytes()))
        .sum::<u64>()
        == u64::from(footer.end)
    {
        return Ok(false);
    }
    let mut at = 0;
    if let Some(last) = footer.entries.last() {
        let start = last
            .offset
            .saturating_add(last.len)
            .saturating_sub(last.record_bytes());
        if start < footer.end
            && read_record_header(file, start)?.is_some_and(|found| found.key == last.key)
        {
            at = start;
        }
    }
    while at < footer.end
        && let Some(entry) = read_record_header(file, at)?
    {
        at = entry.offset.saturating_add(entry.len);
    }
    Ok(u64::from(at) == len)
}

/// Returns whether a block could pass for the footer of an open pack.
pub(super) fn ends_like_footer(data: &[u8]) -> bool {
    data.ends_with(FOOTER_MAGIC)
}

/// Returns `None` if the footer is missing or invalid.
fn read_footer(file: &dyn DiskFile, len: u64) -> io::Result<Option<PackContents>> {
    let Some(at) = len.checked_sub(TRAILER_BYTES as u64) else {
        return Ok(None);
    };
    let Some(trailer) = read(file, at, TRAILER_BYTES)? else {
        return Ok(None);
    };
    let mut rest = trailer.as_slice();
    let bytes = read_u32(&mut rest).unwrap_or(u32::MAX);
    let (Some(sum), true) = (take(&mut rest, 8), rest == FOOTER_MAGIC) else {
        return Ok(None);
    };
    let (Some(end), true) = (
        at.checked_sub(u64::from(bytes)),
        bytes as usize <= FOOTER_BYTES_MAX,
    ) else {
        return Ok(None);
    };
    let Some(bytes) = read(file, end, bytes as usize)? else {
        return Ok(None);
    };
    if Sha256::digest(&bytes).get(..8) != Some(sum) {
        return Ok(None);
    }
    let (mut entries, mut rest) = (vec![], bytes.as_slice());
    while !rest.is_empty() {
        let Some(entry) = parse_entry(&mut rest) else {
            return Ok(None);
        };
        entries.push(entry);
    }
    let Ok(end) = u32::try_from(end) else {
        return Ok(None);
    };
    Ok(Some(PackContents {
        entries,
        end,
        sealed: true,
        has_inner_nodes: false,
        damaged: 0,
    }))
}

/// Reads and verifies the records. After a corrupt one, continues at the next header, because the
/// length of the corrupt record may be wrong.
fn scan(file: &dyn DiskFile, len: u64) -> io::Result<PackContents> {
    let mut found = PackContents::default();
    let (mut next, mut data, mut corrupt) = (Some(0), Vec::new(), 0);
    while let Some(at) = next.filter(|at| u64::from(*at) < len.min(FILE_BYTES_MAX)) {
        let mut is_valid = false;
        if let Some(entry) = read_record_header(file, at)?
            && let Some(end) = entry.offset.checked_add(entry.len)
            && u64::from(end) <= len
        {
            data.resize(entry.len as usize, 0);
            is_valid = file.read_at(u64::from(entry.offset), &mut data)? == data.len()
                && verify(&entry.cid(), &data).is_ok();
            found.damaged += u64::from(at.saturating_sub(found.end)) + u64::from(!is_valid);
            found.end = found.end.max(end);
            let links = has_links(&data);
            found.has_inner_nodes |= at == 0 && links == Some(true);
            found.entries.extend(is_valid.then_some(PackEntry {
                is_leaf: links == Some(false),
                ..entry
            }));
            next = Some(end);
        }
        if !is_valid {
            corrupt += 1;
            next = next_magic(file, at + 1)?.filter(|_| corrupt < CORRUPT_RECORDS_MAX);
        }
    }
    found.damaged += len.saturating_sub(u64::from(found.end));
    Ok(found)
}

/// Returns the first offset from `at` on at which a record may start.
fn next_magic(file: &dyn DiskFile, mut at: u32) -> io::Result<Option<u32>> {
    const STEP: u32 = 4096;
    let mut bytes = [0; STEP as usize + RECORD_MAGIC.len() - 1];
    while u64::from(at) < FILE_BYTES_MAX {
        let n = file.read_at(u64::from(at), &mut bytes)?;
        let mut windows = bytes[..n].windows(RECORD_MAGIC.len());
        if let Some(found) = windows.position(|window| window == RECORD_MAGIC) {
            return Ok(u32_len(found).map(|found| at + found));
        }
        if n < bytes.len() {
            break;
        }
        at += STEP;
    }
    Ok(None)
}

/// Reads the header of the record at an offset. Returns `None` if it is invalid.
fn read_record_header(file: &dyn DiskFile, at: u32) -> io::Result<Option<PackEntry>> {
    let mut header = [0; RECORD_HEADER_BYTES + u8::MAX as usize];
    let mut n = file.read_at(
        u64::from(at),
        &mut header[..RECORD_HEADER_BYTES + SHA256_BYTES],
    )?;
    if usize::from(header[RECORD_MAGIC.len()]) > SHA256_BYTES {
        n = file.read_at(u64::from(at), &mut header)?;
    }
    let mut rest = header.get(..n).unwrap_or_default();
    let parse = |rest: &mut &[u8]| {
        if take(rest, RECORD_MAGIC.len())? != RECORD_MAGIC {
            return None;
        }
        let hash_len = usize::from(*take(rest, 1)?.first()?);
        let len = read_u32(rest)?;
        let header_len = u32_len(RECORD_HEADER_BYTES + hash_len)?;
        entry(
            take(rest, hash_len)?,
            at.checked_add(header_len)?,
            len,
            false,
        )
    };
    Ok(parse(&mut rest))
}
