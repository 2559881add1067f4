//! Messages of a transfer. As in an upload, a frame is its length in 4 bytes and a message in CBOR.

use std::{io, time::Duration};

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Stream, stream};
use ipfs_cluster_protocol::{codec, content::Block, id::Cid, limits::FRAME_BYTES_MAX};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;

/// Maximum number of requested blocks without a reply.
pub(super) const UNANSWERED_MAX: usize = 1024;
/// Time without a byte after which a sender with open requests has failed.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without a request after which the receiver closes its stream.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for sending a frame, and for the next reply to a request.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Request for blocks. Each block gets one reply, in any order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Request {
    #[serde(rename = "g")]
    pub(super) groups: Vec<Group>,
    /// Earlier blocks that did not match their hashes.
    #[serde(rename = "x")]
    pub(super) corrupt: Vec<Cid>,
    /// Earlier blocks that the sender need not fetch anymore. They still get their replies. Older members ignore them.
    #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
    pub(super) abandoned: Vec<Cid>,
    /// Whether the blocks are further copies of stored pins.
    #[serde(rename = "b")]
    pub(super) is_background: bool,
    /// Whether the receiver serves clients at present.
    #[serde(rename = "c")]
    pub(super) has_clients: bool,
}

/// Blocks with the same options.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Group {
    #[serde(rename = "c")]
    pub(super) cids: Vec<Cid>,
    /// With a pin, the sender fetches the blocks that it lacks.
    #[serde(rename = "r")]
    pub(super) relayed: Option<RelayedPin>,
}

/// Pin that the sender fetches for the receiver, and for itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RelayedPin {
    #[serde(rename = "r")]
    pub(super) root: Cid,
    #[serde(rename = "o")]
    pub(super) origins: Vec<String>,
}

/// Batch of blocks as in an upload, with a field for the missing ones. An empty reply shows that the
/// sender still works.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Reply {
    /// Blocks as they are on the disk of the sender.
    #[serde(rename = "b")]
    pub(super) blocks: Vec<Block>,
    #[serde(rename = "m")]
    pub(super) missing: Vec<Cid>,
    /// Whether the sender cannot store blocks, and so cannot relay them.
    #[serde(rename = "f", default)]
    pub(super) is_full: bool,
}

pub(super) async fn write_frame(
    writer: &mut (impl AsyncWrite + Unpin),
    frame: &[u8],
) -> io::Result<()> {
    let len = u32::try_from(frame.len()).map_err(io::Error::other)?;
    let write = async {
        writer.write_all(&len.to_be_bytes()).await?;
        writer.write_all(frame).await?;
        writer.flush().await
    };
    timeout(PROGRESS_TIMEOUT, write).await?
}

/// Returns the messages of a stream. After each [`SILENCE_TIMEOUT`] without a byte, `may_wait` receives
/// the length of the silence and decides whether it is an error. So is the end of the stream.
pub(super) fn read_messages<T: DeserializeOwned>(
    reader: impl AsyncRead + Unpin,
    may_wait: impl Fn(Duration) -> bool,
) -> impl Stream<Item = io::Result<T>> {
    let open = (reader, may_wait, Vec::new());
    stream::try_unfold(open, async |(mut reader, may_wait, mut buffer)| {
        let mut len = [0; 4];
        fill(&mut reader, &mut len, &may_wait).await?;
        let len = u32::from_be_bytes(len) as usize;
        if len > FRAME_BYTES_MAX {
            return Err(io::Error::other(format!("frame has {len} bytes")));
        }
        buffer.resize(len.max(buffer.len()), 0);
        fill(&mut reader, &mut buffer[..len], &may_wait).await?;
        let message = codec::decode(&buffer[..len], FRAME_BYTES_MAX).map_err(io::Error::other)?;
        Ok(Some((message, (reader, may_wait, buffer))))
    })
}

async fn fill(
    reader: &mut (impl AsyncRead + Unpin),
    mut buffer: &mut [u8],
    may_wait: &impl Fn(Duration) -> bool,
) -> io::Result<()> {
    let mut silence = Duration::ZERO;
    while !buffer.is_empty() {
        match timeout(SILENCE_TIMEOUT, reader.read(buffer)).await {
            Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => (buffer, silence) = (&mut buffer[read?..], Duration::ZERO),
            Err(elapsed) => {
                silence += SILENCE_TIMEOUT;
                if !may_wait(silence) {
                    return Err(elapsed.into());
                }
            }
        }
    }
    Ok(())
}
