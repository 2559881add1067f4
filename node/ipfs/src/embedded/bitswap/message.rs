//! Decodes, encodes and transfers bitswap messages.
//!
//! The decoder is hand-written. For a hostile message, a generic decoder would allocate a multiple
//! of its size. Unwanted blocks are dropped while decoding.
//!
//! On a stream, a varint with its length precedes each message. Every read and write has a
//! deadline.

use std::{io, time::Duration};

use bytes::Bytes;
use futures::{AsyncReadExt, AsyncWriteExt};
use ipfs_cluster_protocol::{
    content::{
        Block, DAG_PB,
        hash::build_cid,
        protobuf::{
            ProtobufError, ProtobufReader, Value, put_bytes_field, put_varint, put_varint_field,
            varint_len,
        },
    },
    id::Cid,
    limits::BLOCK_BYTES_MAX,
};
use ipfs_cluster_runtime::env::FuturesByteStream;
use tokio::time::timeout;
use unsigned_varint::io::ReadError;

use super::{ALL_WANTS_MAX, Version};

/// Maximum size of a message in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of wants of a peer that the node remembers, and of entries in a message. Kubo has
/// the same limit.
pub(super) const WANTS_PER_PEER_MAX: usize = 1024;
/// Maximum number of blocks in a message. The node never requests more blocks at a time.
const BLOCKS_PER_MESSAGE_MAX: usize = ALL_WANTS_MAX;
/// Time after which an incoming stream without messages is closed.
const IDLE_STREAM_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for the transfer of a message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial size of the buffer for a message in bytes.
const BODY_BYTES_MIN: usize = 16 * 1024;

const _: () = assert!(BLOCK_BYTES_MAX < MESSAGE_BYTES_MAX);

/// Kind of a want.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WantKind {
    /// The sender wants the block.
    Block,
    /// The sender wants to know whether the receiver has the block.
    Have,
}

/// Entry of a wantlist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WantlistEntry {
    Want {
        cid: Cid,
        kind: WantKind,
        /// Whether the receiver replies if it lacks the block.
        send_dont_have: bool,
    },
    Cancel(Cid),
}

/// Bitswap message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) entries: Vec<WantlistEntry>,
    /// Whether the entries replace the previous wantlist.
    pub(super) full: bool,
    /// Blocks with CIDs that were computed from their data.
    pub(super) blocks: Vec<Block>,
    /// Blocks that the sender has (`true`) or lacks (`false`).
    pub(super) block_presences: Vec<(Cid, bool)>,
}

impl Message {
    /// Returns whether the message requests blocks. Idle nodes only ask who has one.
    pub(super) fn requests_blocks(&self) -> bool {
        let is_request = |entry: &_| matches!(entry, WantlistEntry::Want { kind, .. } if *kind == WantKind::Block);
        self.entries.iter().any(is_request)
    }

    /// Decodes a message. Skips unwanted blocks, unknown fields and CIDs, and everything above the
    /// limits.
    pub(super) fn decode(
        buf: &Bytes,
        is_wanted: impl Fn(&Cid) -> bool,
    ) -> Result<Self, ProtobufError> {
        let mut out = Self::default();
        let mut blocks = 0;
        let mut reader = ProtobufReader(buf);
        while let Some((field, value)) = reader.field()? {
            match (field, value) {
                (1, Value::Bytes(wantlist)) => out.decode_wantlist(wantlist)?,
                (2 | 3, Value::Bytes(payload)) if blocks < BLOCKS_PER_MESSAGE_MAX => {
                    blocks += 1;
                    let (cid, data) = match field {
                        // Version 1.0 sends blocks without CID.
                        2 => (build_cid(0, DAG_PB, 0x12, 32, payload), payload),
                        _ => decode_block(payload)?,
                    };
                    if let Some(cid) = cid.filter(&is_wanted) {
                        // A small block must not keep a large message in memory.
                        let data = match data.len() < buf.len() / 2 {
                            true => Bytes::copy_from_slice(data),
                            false => buf.slice_ref(data),
                        };
                        out.blocks.push(Block { cid, data });
                    }
                }
                (4, Value::Bytes(presence)) => {
                    let has_capacity = out.block_presences.len() < WANTS_PER_PEER_MAX;
                    let presence = decode_presence(presence)?.filter(|_| has_capacity);
                    out.block_presences.extend(presence);
                }
                _ => {}
            }
        }
        Ok(out)
    }

    fn decode_wantlist(&mut self, bytes: &[u8]) -> Result<(), ProtobufError> {
        let mut reader = ProtobufReader(bytes);
        while let Some((field, value)) = reader.field()? {
            match (field, value) {
                (1, Value::Bytes(entry)) => {
                    let has_capacity = self.entries.len() < WANTS_PER_PEER_MAX;
                    let entry = decode_entry(entry)?.filter(|_| has_capacity);
                    self.entries.extend(entry);
                }
                (2, Value::Number(full)) => self.full = full != 0,
                _ => {}
            }
        }
        Ok(())
    }

    /// Encodes a message without its length.
    pub(super) fn encode(&self, version: Version) -> Vec<u8> {
        let blocks: usize = self.blocks.iter().map(|block| block.data.len() + 64).sum();
        let cids = self.entries.len() + self.block_presences.len();
        let mut out = Vec::with_capacity(blocks + cids * 64 + 16);
        if !self.entries.is_empty() || self.full {
            let mut wantlist = vec![];
            for entry in &self.entries {
                put_bytes_field(&mut wantlist, 1, &encode_entry(entry));
            }
            if self.full {
                put_varint_field(&mut wantlist, 2, 1);
            }
            put_bytes_field(&mut out, 1, &wantlist);
        }
        for Block { cid, data } in &self.blocks {
            if version == Version::V1_0 {
                put_bytes_field(&mut out, 2, data);
                continue;
            }
            let prefix = cid_prefix(cid);
            // The data is written directly, because a nested message would copy it.
            let len = 2 + prefix.len() + 1 + varint_len(data.len() as u64) + data.len();
            put_varint(&mut out, 3 << 3 | 2);
            put_varint(&mut out, len as u64);
            put_bytes_field(&mut out, 1, &prefix);
            put_bytes_field(&mut out, 2, data);
        }
        for (cid, have) in &self.block_presences {
            let mut presence = vec![];
            put_bytes_field(&mut presence, 1, &cid.to_bytes());
            put_varint_field(&mut presence, 2, u64::from(!have));
            put_bytes_field(&mut out, 4, &presence);
        }
        out
    }
}

fn encode_entry(entry: &WantlistEntry) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    match entry {
        WantlistEntry::Want {
            cid,
            kind,
            send_dont_have,
        } => {
            put_bytes_field(&mut out, 1, &cid.to_bytes());
            // Priority
            put_varint_field(&mut out, 2, 1);
            put_varint_field(&mut out, 4, u64::from(*kind == WantKind::Have));
            put_varint_field(&mut out, 5, u64::from(*send_dont_have));
        }
        WantlistEntry::Cancel(cid) => {
            put_bytes_field(&mut out, 1, &cid.to_bytes());
            put_varint_field(&mut out, 3, 1);
        }
    }
    out
}

fn decode_entry(bytes: &[u8]) -> Result<Option<WantlistEntry>, ProtobufError> {
    let (mut cid, mut cancel) = (None, false);
    let (mut kind, mut send_dont_have) = (WantKind::Block, false);
    let mut reader = ProtobufReader(bytes);
    while let Some((field, value)) = reader.field()? {
        match (field, value) {
            (1, Value::Bytes(bytes)) => cid = Cid::from_bytes(bytes).ok(),
            (3, Value::Number(n)) => cancel = n != 0,
            (4, Value::Number(1)) => kind = WantKind::Have,
            (5, Value::Number(n)) => send_dont_have = n != 0,
            _ => {}
        }
    }
    Ok(cid.map(|cid| match cancel {
        true => WantlistEntry::Cancel(cid),
        false => WantlistEntry::Want {
            cid,
            kind,
            send_dont_have,
        },
    }))
}

fn decode_presence(bytes: &[u8]) -> Result<Option<(Cid, bool)>, ProtobufError> {
    let (mut cid, mut have) = (None, true);
    let mut reader = ProtobufReader(bytes);
    while let Some((field, value)) = reader.field()? {
        match (field, value) {
            (1, Value::Bytes(bytes)) => cid = Cid::from_bytes(bytes).ok(),
            (2, Value::Number(n)) => have = n == 0,
            _ => {}
        }
    }
    Ok(cid.map(|cid| (cid, have)))
}

/// Returns the data of a block and its CID, or `None` instead of the CID if the hash function is
/// unknown.
fn decode_block(bytes: &[u8]) -> Result<(Option<Cid>, &[u8]), ProtobufError> {
    let (mut prefix, mut data) = (&[][..], &[][..]);
    let mut reader = ProtobufReader(bytes);
    while let Some((field, value)) = reader.field()? {
        match (field, value) {
            (1, Value::Bytes(bytes)) => prefix = bytes,
            (2, Value::Bytes(bytes)) => data = bytes,
            _ => {}
        }
    }
    Ok((cid_from_prefix(prefix, data), data))
}

/// Encodes the parts of a CID before the digest: version, codec, hash function and digest length.
fn cid_prefix(cid: &Cid) -> Vec<u8> {
    let hash = cid.0.hash();
    let version = u64::from(cid.0.version());
    let mut out = Vec::with_capacity(16);
    for number in [version, cid.0.codec(), hash.code(), u64::from(hash.size())] {
        put_varint(&mut out, number);
    }
    out
}

fn cid_from_prefix(prefix: &[u8], data: &[u8]) -> Option<Cid> {
    let mut reader = ProtobufReader(prefix);
    let mut next = || reader.varint().ok();
    let (version, codec, code, len) = (next()?, next()?, next()?, next()?);
    build_cid(version, codec, code, usize::try_from(len).ok()?, data)
}

/// Reads the length of the next message. Returns `None` at the end of the stream, or if it is idle.
pub(super) async fn read_length(stream: &mut FuturesByteStream) -> io::Result<Option<usize>> {
    let read = unsigned_varint::aio::read_usize(stream);
    match timeout(IDLE_STREAM_TIMEOUT, read).await {
        Err(_) => Ok(None),
        Ok(Ok(len)) if len > MESSAGE_BYTES_MAX => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("message has {len} bytes, more than {MESSAGE_BYTES_MAX}"),
        )),
        Ok(Ok(len)) => Ok(Some(len)),
        Ok(Err(ReadError::Io(e))) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Ok(Err(e)) => Err(e.into()),
    }
}

/// Reads a message of a known length. Memory grows with the received bytes and never exceeds the
/// length.
pub(super) async fn read_body(stream: &mut FuturesByteStream, len: usize) -> io::Result<Bytes> {
    let read = async {
        let mut body = Vec::new();
        while body.len() < len {
            let read = body.len();
            let next = (8 * read).max(BODY_BYTES_MIN).min(len);
            body.reserve_exact(next - read);
            body.resize(next, 0);
            stream.read_exact(&mut body[read..]).await?;
        }
        Ok(body.into())
    };
    let body = timeout(MESSAGE_TIMEOUT, read).await;
    body.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Writes a message and its length.
pub(super) async fn write_message(stream: &mut FuturesByteStream, body: &[u8]) -> io::Result<()> {
    let mut buffer = unsigned_varint::encode::usize_buffer();
    let len = unsigned_varint::encode::usize(body.len(), &mut buffer);
    let write = async {
        stream.write_all(len).await?;
        stream.write_all(body).await?;
        stream.flush().await
    };
    timeout(MESSAGE_TIMEOUT, write)
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use ipfs_cluster_protocol::content::RAW;
    use ipfs_cluster_tests::corrupt;
    use proptest::prelude::{any, prop_assert, proptest};

    fn block(data: &'static [u8]) -> Block {
        let cid = build_cid(1, RAW, 0x12, 32, data).unwrap();
        let data = Bytes::from_static(data);
        Block { cid, data }
    }

    fn decode(bytes: Vec<u8>) -> Result<Message, ProtobufError> {
        Message::decode(&bytes.into(), |_| true)
    }

    fn sample() -> Message {
        let (a, b) = (block(b"a"), block(b"b"));
        let data = Bytes::from_static(&[0x0a, 2, 8, 1]);
        let cid = build_cid(0, DAG_PB, 0x12, 32, &data).unwrap();
        let v0 = Block { cid, data };
        let want = |cid, kind| WantlistEntry::Want {
            cid,
            kind,
            send_dont_have: true,
        };
        Message {
            entries: vec![
                want(a.cid, WantKind::Block),
                want(b.cid, WantKind::Have),
                WantlistEntry::Cancel(v0.cid),
            ],
            full: true,
            block_presences: vec![(a.cid, true), (b.cid, false)],
            blocks: vec![a, b, v0],
        }
    }

    #[test]
    fn messages_round_trip_through_encoding() {
        let message = sample();
        for version in [Version::V1_1, Version::V1_2] {
            assert_eq!(decode(message.encode(version)), Ok(message.clone()));
        }
        let old = decode(message.encode(Version::V1_0)).unwrap();
        assert_eq!(old.blocks[2], message.blocks[2]);
    }

    #[test]
    fn block_cid_is_computed_from_its_bytes() {
        let whole = sample().encode(Version::V1_2);
        let at = whole.windows(3).position(|w| w == [0x12, 1, b'a']).unwrap() + 2;
        let mut bytes = whole;
        bytes[at] = b'x';
        let message = decode(bytes).unwrap();
        assert_eq!(message.blocks[0], block(b"x"));
    }

    #[test]
    fn entries_above_limit_are_dropped() {
        let entry = WantlistEntry::Cancel(block(b"a").cid);
        let many = Message {
            entries: vec![entry; WANTS_PER_PEER_MAX + 10],
            ..Message::default()
        };
        let read = decode(many.encode(Version::V1_2)).unwrap();
        assert_eq!(read.entries.len(), WANTS_PER_PEER_MAX);
    }

    #[test]
    fn unwanted_and_excess_blocks_are_dropped() {
        let many = Message {
            blocks: vec![block(b""); BLOCKS_PER_MESSAGE_MAX + 1],
            ..Message::default()
        };
        let bytes = many.encode(Version::V1_2);
        let read = decode(bytes.clone()).unwrap();
        assert_eq!(read.blocks.len(), BLOCKS_PER_MESSAGE_MAX);
        let read = Message::decode(&bytes.into(), |_| false).unwrap();
        assert_eq!(read.blocks.len(), 0);
    }

    #[test]
    fn small_block_does_not_keep_message_in_memory() {
        let message = Message {
            blocks: vec![block(b"small")],
            ..Message::default()
        };
        let mut bytes = message.encode(Version::V1_2);
        put_bytes_field(&mut bytes, 99, &[0; 1000]);
        let buf = Bytes::from(bytes);
        let read = Message::decode(&buf, |_| true).unwrap();
        assert_eq!(read.blocks, message.blocks);
        assert!(buf.is_unique());
    }

    #[test]
    fn corrupted_messages_never_panic_or_forge_blocks() {
        let mut seeds = corrupt::recorded_inputs();
        seeds.extend(vec![sample().encode(Version::V1_2); 2000]);
        corrupt::fuzz(&seeds, |bytes, _| {
            if let Ok(message) = decode(bytes.to_vec()) {
                for Block { cid, data } in message.blocks {
                    let verified = ipfs_cluster_protocol::content::hash::verify(&cid, &data);
                    assert!(verified.is_ok(), "{cid}");
                }
            }
        });
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in any::<Vec<u8>>()) {
            let _ = decode(bytes);
        }

        #[test]
        fn flipped_bit_never_panics_or_forges_block(at in any::<usize>(), bit in 0u8..8) {
            let mut bytes = sample().encode(Version::V1_2);
            let at = at % bytes.len();
            bytes[at] ^= 1 << bit;
            if let Ok(message) = decode(bytes) {
                for Block { cid, data } in message.blocks {
                    prop_assert!(ipfs_cluster_protocol::content::hash::verify(&cid, &data).is_ok());
                }
            }
        }
    }
}
