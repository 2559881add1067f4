//! Reads CAR archives of the versions 1 and 2, and writes version 1.
//!
//! An archive of version 1 consists of a header in dag-cbor, `{roots, version}`, and a section for
//! each block. A section contains its length as a varint, the CID and the data. An archive of
//! version 2 starts with `{version: 2}` and 40 bytes with the position of an archive of version 1.
//! The reader ignores its index.

use std::{io, ops::Range};

use bytes::{Buf, Bytes, BytesMut};
use ipfs_cluster_core::{
    id::{Cid, WideCid},
    limits::{BLOCK_BYTES_MAX, CID_BYTES_MAX},
};

use super::{
    Block,
    hash::{inline_data, multihash_key},
    ipld::{self, CborError},
    protobuf::put_varint,
};

/// Maximum size of a header in bytes.
const CAR_HEADER_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of roots.
pub const CAR_ROOTS_MAX: usize = 8192;
/// Size of the fixed header of version 2 in bytes, without the pragma.
const V2_HEADER: usize = 40;
/// Size of the pragma `{version: 2}` with its length, in bytes.
const V2_PRAGMA: u64 = 11;

/// Error of reading an archive.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CarError {
    /// The archive is incomplete. The message is that of Kubo.
    #[error("unexpected EOF")]
    Eof,
    /// The header is not valid dag-cbor.
    #[error("invalid CAR header: {0}")]
    Header(CborError),
    /// The version is unknown.
    #[error("invalid CAR version: {0}")]
    Version(u64),
    /// The header has too many roots.
    #[error("CAR header: more than {CAR_ROOTS_MAX} roots")]
    Roots,
    /// The length of a section is invalid.
    #[error("CAR: invalid length of a section: {0} bytes")]
    Section(u64),
    /// A section has no valid CID.
    #[error("CAR: a block has no valid CID: {0}")]
    Cid(String),
    /// The payload of version 2 starts within the header.
    #[error("CAR: invalid offset of the payload: {0}")]
    Offset(u64),
}

/// Item of an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CarItem {
    /// Roots from the header. This is always the first item.
    Roots(Vec<Cid>),
    /// Block that was not verified yet.
    Block(Block),
}

/// Reader of a streamed archive. It keeps at most one section and the current part of the stream in
/// memory.
#[derive(Debug)]
pub struct CarReader {
    buffered: BytesMut,
    state: State,
    /// Remaining bytes of the payload. Only version 2 contains this size.
    remaining: Option<u64>,
    /// Number of all bytes that were pushed.
    pushed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Before the pragma of version 2 or the header of version 1.
    Start,
    /// Before the fixed header of version 2.
    V2,
    /// Before the payload of version 2, at this distance in bytes.
    Skip(u64),
    /// Before the header in the payload of version 2.
    Header,
    Blocks,
    /// Zeros after the blocks fill the file to a fixed size.
    Padding,
    /// The payload of version 2 has ended.
    End,
}

impl Default for CarReader {
    fn default() -> Self {
        Self {
            buffered: BytesMut::new(),
            state: State::Start,
            remaining: None,
            pushed: 0,
        }
    }
}

impl CarReader {
    /// Adds the next part of the stream. The caller should then take all items.
    pub fn push(&mut self, bytes: &[u8]) {
        self.pushed += bytes.len() as u64;
        if self.state != State::End {
            self.buffered.extend_from_slice(bytes);
        }
    }

    /// Returns the position of the end of the latest item in the stream.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.pushed - self.buffered.len() as u64
    }

    /// Returns the next item, or `None` if it is incomplete.
    pub fn next_item(&mut self) -> Result<Option<CarItem>, CarError> {
        loop {
            match self.state {
                State::Start => {
                    let Some(header) = self.next_section(CAR_HEADER_BYTES_MAX)? else {
                        return Ok(None);
                    };
                    match parse_header(&header)? {
                        (1, roots) => return Ok(Some(self.roots(roots))),
                        (2, _) => self.state = State::V2,
                        (other, _) => return Err(CarError::Version(other)),
                    }
                }
                State::V2 => {
                    if self.buffered.len() < V2_HEADER {
                        return Ok(None);
                    }
                    let mut header = self.buffered.split_to(V2_HEADER);
                    header.advance(16);
                    let (offset, size) = (header.get_u64_le(), header.get_u64_le());
                    let before = offset.checked_sub(V2_PRAGMA + V2_HEADER as u64);
                    self.state = State::Skip(before.ok_or(CarError::Offset(offset))?);
                    self.remaining = Some(size);
                }
                State::Skip(0) => self.state = State::Header,
                State::Skip(n) => {
                    let skipped = n.min(self.buffered.len() as u64);
                    if skipped == 0 {
                        return Ok(None);
                    }
                    self.buffered.advance(skipped as usize);
                    self.state = State::Skip(n - skipped);
                }
                State::Header => {
                    let Some(header) = self.next_section(CAR_HEADER_BYTES_MAX)? else {
                        return Ok(None);
                    };
                    return match parse_header(&header)? {
                        (1, roots) => Ok(Some(self.roots(roots))),
                        (other, _) => Err(CarError::Version(other)),
                    };
                }
                State::Blocks if self.remaining == Some(0) => {
                    self.state = State::End;
                    self.buffered.clear();
                }
                State::Blocks if self.buffered.first() == Some(&0) => self.state = State::Padding,
                State::Padding => return self.skip_padding().map(|()| None),
                State::Blocks => {
                    let section = self.next_section(BLOCK_BYTES_MAX + CID_BYTES_MAX)?;
                    return section.map(block).transpose();
                }
                State::End => return Ok(None),
            }
        }
    }

    /// Checks that the archive is complete.
    pub fn finish(self) -> Result<(), CarError> {
        match self.state {
            State::End => Ok(()),
            State::Padding if self.remaining.is_none() => Ok(()),
            State::Blocks if self.buffered.is_empty() && self.remaining.is_none_or(|l| l == 0) => {
                Ok(())
            }
            _ => Err(CarError::Eof),
        }
    }

    /// Fails if anything follows the zeros, which then are a hole in the archive.
    fn skip_padding(&mut self) -> Result<(), CarError> {
        let len = self.remaining.unwrap_or(u64::MAX);
        let len = len.min(self.buffered.len() as u64);
        if self.buffered.split_to(len as usize).iter().any(|b| *b != 0) {
            return Err(CarError::Section(0));
        }
        self.remaining = self.remaining.map(|left| left - len);
        if self.remaining == Some(0) {
            self.state = State::End;
        }
        Ok(())
    }

    fn roots(&mut self, roots: Vec<Cid>) -> CarItem {
        self.state = State::Blocks;
        CarItem::Roots(roots)
    }

    /// Returns the next section, or `None` if it is incomplete.
    fn next_section(&mut self, max: usize) -> Result<Option<Bytes>, CarError> {
        let Some((len, prefix)) = varint(&self.buffered)? else {
            return Ok(None);
        };
        let whole = len.saturating_add(prefix as u64);
        if len == 0 || len > max as u64 || self.remaining.is_some_and(|left| whole > left) {
            return Err(CarError::Section(len));
        }
        if (self.buffered.len() as u64) < whole {
            return Ok(None);
        }
        self.remaining = self.remaining.map(|left| left - whole);
        self.buffered.advance(prefix);
        Ok(Some(self.buffered.split_to(len as usize).freeze()))
    }
}

/// Decodes a varint and returns its length. Returns `None` if it is incomplete.
fn varint(bytes: &[u8]) -> Result<Option<(u64, usize)>, CarError> {
    match unsigned_varint::decode::u64(bytes) {
        Ok((value, rest)) => Ok(Some((value, bytes.len() - rest.len()))),
        Err(unsigned_varint::decode::Error::Insufficient) => Ok(None),
        Err(_) => Err(CarError::Section(u64::MAX)),
    }
}

/// Returns the version and the roots.
fn parse_header(bytes: &[u8]) -> Result<(u64, Vec<Cid>), CarError> {
    let mut rest = bytes;
    let (major, pairs) = ipld::read_header(&mut rest).map_err(CarError::Header)?;
    if major != 5 || pairs > 2 {
        return Err(CarError::Header(CborError(
            "not a map of version and roots",
        )));
    }
    let (mut version, mut roots) = (None, vec![]);
    for _ in 0..pairs {
        match ipld::take_text(&mut rest, 16).map_err(CarError::Header)? {
            b"version" => match ipld::read_header(&mut rest).map_err(CarError::Header)? {
                (0, n) => version = Some(n),
                _ => return Err(CarError::Header(CborError("the version is not a number"))),
            },
            // Go writes `null` for an empty list.
            b"roots" if rest.first() == Some(&0xf6) => rest = &rest[1..],
            b"roots" => {
                let (major, n) = ipld::read_header(&mut rest).map_err(CarError::Header)?;
                if major != 4 {
                    return Err(CarError::Header(CborError("the roots are not a list")));
                }
                if n > CAR_ROOTS_MAX as u64 {
                    return Err(CarError::Roots);
                }
                for _ in 0..n {
                    roots.push(ipld::link(&mut rest).map_err(CarError::Header)?);
                }
            }
            _ => return Err(CarError::Header(CborError("unknown key"))),
        }
    }
    let version = version.ok_or(CarError::Header(CborError("missing version")))?;
    Ok((version, roots))
}

/// Splits a section into CID and data.
fn block(section: Bytes) -> Result<CarItem, CarError> {
    let mut rest = io::Cursor::new(&section);
    let cid = WideCid::read_bytes(&mut rest).map_err(|e| CarError::Cid(e.to_string()))?;
    let at = usize::try_from(rest.position()).map_err(|_| CarError::Eof)?;
    let data = section.slice(at.min(section.len())..);
    let cid = Cid(cid);
    Ok(CarItem::Block(Block { cid, data }))
}

/// Identity of a block. Archives may use several CIDs for the same block.
pub type BlockKey = u128;

/// Returns the key of a block.
#[must_use]
pub fn block_key(cid: &Cid) -> BlockKey {
    BlockKey::from_be_bytes(multihash_key(&cid.0.hash().to_bytes()))
}

/// Returns whether a root only marks an archive without roots: the empty inline block.
#[must_use]
pub fn is_placeholder(root: &Cid) -> bool {
    inline_data(root).is_some_and(<[u8]>::is_empty)
}

/// Returns whether a root stands for none, unless the archives contain its block. Tools write such
/// a root first, and cannot replace it in a pipe.
#[must_use]
pub fn may_be_placeholder(root: &Cid) -> bool {
    const KNOWN: [&str; 2] = [
        "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi",
        "bafybeiczsscdsbs7ffqz55asqdf3smv6klcw3gofszvwlyarci47bgf354",
    ];
    is_placeholder(root) || KNOWN.contains(&root.to_string().as_str())
}

/// Encodes the header of an archive of version 1.
#[must_use]
pub fn encode_header(roots: &[Cid]) -> Vec<u8> {
    let mut inner = vec![];
    ipld::put_header(&mut inner, 5, 2);
    ipld::put_header(&mut inner, 3, 5);
    inner.extend(b"roots");
    ipld::put_header(&mut inner, 4, roots.len() as u64);
    for root in roots {
        ipld::put_link(&mut inner, root);
    }
    ipld::put_header(&mut inner, 3, 7);
    inner.extend(b"version");
    ipld::put_header(&mut inner, 0, 1);
    let mut out = Vec::with_capacity(inner.len() + 4);
    put_varint(&mut out, inner.len() as u64);
    out.extend(inner);
    out
}

/// Encodes the start of the section of a block with this size: all but the data.
#[must_use]
pub fn section_head(cid: &Cid, size: usize) -> Vec<u8> {
    let name = cid.to_bytes();
    let mut out = Vec::with_capacity(name.len() + 10);
    put_varint(&mut out, (name.len() + size) as u64);
    out.extend(name);
    out
}

/// Decodes the start of a section. Returns the CID, and the range of the data in the section.
pub fn parse_section_head(bytes: &[u8]) -> Result<(Cid, Range<usize>), CarError> {
    let (len, prefix) = varint(bytes)?.ok_or(CarError::Eof)?;
    if len > (BLOCK_BYTES_MAX + CID_BYTES_MAX) as u64 {
        return Err(CarError::Section(len));
    }
    let end = prefix + len as usize;
    let mut rest = io::Cursor::new(&bytes[prefix..end.min(bytes.len())]);
    let cid = WideCid::read_bytes(&mut rest).map_err(|e| CarError::Cid(e.to_string()))?;
    Ok((Cid(cid), prefix + rest.position() as usize..end))
}

/// Encodes the section of a block.
#[must_use]
pub fn section(cid: &Cid, data: &[u8]) -> Vec<u8> {
    [&section_head(cid, data.len()), data].concat()
}

#[cfg(test)]
mod tests;
