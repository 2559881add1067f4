//! Response of `POST /ipfs/blocks`.
//!
//! The body has a frame for each requested CID, in the order of the request. It contains one byte
//! (0 for a block, 1 for an error), the length in four bytes (big-endian), and the block or the message.

use bytes::{Buf, Bytes, BytesMut};
use ipfs_cluster_core::limits::BLOCK_BYTES_MAX;

/// Maximum number of CIDs in a request.
pub const BLOCKS_PER_REQUEST_MAX: usize = 4096;
const HEAD_BYTES: usize = 5;

/// Block that was not verified yet, or the reason why the peer could not read it.
pub type BlockResult = Result<Bytes, String>;

/// Returns the head and the rest of a frame.
#[must_use]
pub fn encode_frame(block: BlockResult) -> [Bytes; 2] {
    // Bitswap and Kubo can bring larger blocks than an upload.
    let block = block.and_then(|data| match data.len() {
        ..=BLOCK_BYTES_MAX => Ok(data),
        len => Err(format!(
            "the block has {len} bytes, and the limit is {BLOCK_BYTES_MAX}"
        )),
    });
    let (kind, data) = block.map_or_else(|error| (1, error.into()), |data| (0, data));
    let len = u32::try_from(data.len()).unwrap_or(u32::MAX);
    [[&[kind][..], &len.to_be_bytes()].concat().into(), data]
}

/// Removes the first frame from a buffer. Returns `None` if it is incomplete.
pub fn take_frame(buffer: &mut BytesMut) -> Result<Option<BlockResult>, String> {
    let Some([kind, len @ ..]) = buffer.first_chunk::<HEAD_BYTES>().copied() else {
        return Ok(None);
    };
    let len = u32::from_be_bytes(len) as usize;
    if kind > 1 || len > BLOCK_BYTES_MAX {
        return Err("invalid frame of a block".to_owned());
    }
    if buffer.len() < HEAD_BYTES + len {
        return Ok(None);
    }
    buffer.advance(HEAD_BYTES);
    let data = buffer.split_to(len).freeze();
    Ok(Some(match kind {
        0 => Ok(data),
        _ => Err(String::from_utf8_lossy(&data).into_owned()),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_block_becomes_an_error_of_its_own() {
        let frame = encode_frame(Ok(vec![0; BLOCK_BYTES_MAX + 1].into()));
        let block = take_frame(&mut frame.concat()[..].into()).unwrap().unwrap();
        assert!(block.unwrap_err().contains("the limit is"));
    }

    #[test]
    fn frames_are_decoded_from_single_bytes() {
        let sent = [Ok("data".into()), Err("gone".to_owned()), Ok(Bytes::new())];
        let (mut buffer, mut received) = (BytesMut::new(), Vec::new());
        for byte in sent.clone().into_iter().flat_map(encode_frame).flatten() {
            buffer.extend([byte]);
            received.extend(take_frame(&mut buffer).unwrap());
        }
        assert_eq!(received, sent);
        for invalid in [&b"<html>"[..], &[0, 255, 0, 0, 0]] {
            assert!(take_frame(&mut invalid.into()).is_err());
        }
    }
}
