//! Uploads blocks with `block/put`, and reads them with `block/get`.

use futures::{StreamExt, TryStreamExt, stream};
use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use async_trait::async_trait;
use bytes::{BufMut, Bytes, BytesMut};
use ipfs_cluster_protocol::{
    api::{error::truncate_for_error, time::format_go_duration},
    content::{
        self, Block,
        hash::{HashFunction, VerifyError, inline_data, verify},
        path::ContentPath,
    },
    id::Cid,
    limits::{BLOCK_BYTES_MAX, BLOCK_PUT_BLOCKS_MAX},
};
use ipfs_cluster_runtime::http::full_body;
use serde::Deserialize;
use tokio::time::{Instant, timeout};

use super::{Kubo, integrity::state_in_error, rpc::Command};
use crate::{
    BlockSource, IpfsError, Upload,
    denylist::Subject,
    integrity::{BlockEvent, BlockState},
};

/// Size in bytes of the blocks in a `block/put`, above which no further block is added.
const BLOCK_PUT_BYTES_MAX: usize = 2 * BLOCK_BYTES_MAX;

/// Number of uploaded blocks that are read back concurrently.
const CONCURRENT_CHECKS: usize = 8;

/// Time after which a read reports the search for its block.
const SEARCH_REPORT_DELAY: Duration = Duration::from_secs(3);

/// End of the error for a corrupt block.
#[doc(hidden)]
pub const CORRUPT_IN_KUBO: &str = "on the Kubo node of this peer; use another peer, or let the operator run `ipfs-cluster-ctl verify`";

/// Line of `block/put`.
#[derive(Deserialize)]
struct BlockPutLine {
    #[serde(rename = "Key")]
    key: String,
}

/// Options of `block/put`, from which Kubo computes the CID. Kubo stores a block by its multihash, but
/// wakes only the requests that search for this exact CID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BlockFormat {
    is_v0: bool,
    codec: &'static str,
    hash: HashFunction,
    digest_len: usize,
}

impl BlockFormat {
    fn from_cid(cid: &Cid) -> Result<Self, IpfsError> {
        let hash = cid.0.hash();
        let unknown = || {
            let code = hash.code();
            IpfsError::from(VerifyError::Unsupported { cid: *cid, code })
        };
        Ok(Self {
            is_v0: u64::from(cid.0.version()) == 0,
            codec: match cid.0.codec() {
                content::DAG_PB => "dag-pb",
                content::DAG_CBOR => "dag-cbor",
                content::DAG_JSON => "dag-json",
                _ => "raw",
            },
            hash: HashFunction::by_code(hash.code()).ok_or_else(unknown)?,
            digest_len: hash.digest().len(),
        })
    }

    fn block_put_command(self) -> Command {
        let (option, codec) = match self.is_v0 {
            true => ("format", "v0"),
            false => ("cid-codec", self.codec),
        };
        let command = Command::new("block/put")
            .with_argument(option, codec)
            .with_argument("mhtype", self.hash.name())
            .with_argument("pin", false);
        let full_len = self.hash.digest(b"").digest().len();
        if self.digest_len == full_len {
            command
        } else {
            command.with_argument("mhlen", self.digest_len)
        }
    }
}

#[async_trait]
impl Upload for Kubo {
    async fn put(&self, blocks: Vec<Block>) -> Result<(), IpfsError> {
        self.write_check.observe(self.send_blocks(&blocks).await)?;
        let blocks = stream::iter(blocks).map(Ok);
        blocks
            .try_for_each_concurrent(CONCURRENT_CHECKS, |block| self.check_stored(block))
            .await
    }

    fn complete(self: Box<Self>) {}

    fn protects_blocks(&self) -> bool {
        false
    }
}

#[async_trait]
impl BlockSource for Kubo {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        let root = self.read_root.of(*cid);
        let mut fetch = pin!(self.fetch_block(cid));
        let early = timeout(SEARCH_REPORT_DELAY, &mut fetch).await;
        let is_missing = |error| state_in_error(error) == Some(BlockState::Missing);
        if early
            .as_ref()
            .map_or(true, |read| read.as_ref().is_err_and(is_missing))
        {
            let _ = self
                .block_events
                .send(BlockEvent::Searched { cid: *cid, root });
        }
        let fetched = match early {
            Ok(fetched) => fetched,
            Err(_) => fetch.await,
        };
        fetched?.ok_or_else(|| {
            // Fails without readers.
            let _ = self.block_events.send(BlockEvent::KeptCorrupt(*cid));
            IpfsError::Rejected(format!("{} {CORRUPT_IN_KUBO}", VerifyError::Mismatch(*cid)))
        })
    }

    fn check_path(&self, path: &ContentPath) -> Result<(), IpfsError> {
        self.denylist.check(&Subject::of_path(path))
    }

    fn set_unrelated(&self) {
        self.read_root.set_unrelated();
    }

    /// Resolves a path, which can have the IPNS names and the further codecs of the node.
    async fn resolve(&self, path: &str) -> Result<Cid, IpfsError> {
        self.denylist.check_resolution(path)?;
        let limit = self.timeouts.request;
        let resolved = timeout(limit, self.resolve_path(path)).await;
        resolved.map_err(|_| {
            let (path, limit) = (truncate_for_error(path), format_go_duration(limit));
            IpfsError::Unreachable(format!("the IPFS node did not resolve {path} in {limit}"))
        })?
    }
}

impl Kubo {
    /// Returns a block, or `None` if it is corrupt.
    pub(super) async fn fetch_block(&self, cid: &Cid) -> Result<Option<Bytes>, IpfsError> {
        self.denylist.check_cid(cid)?;
        if let Some(data) = inline_data(cid) {
            return Ok(Some(Bytes::copy_from_slice(data)));
        }
        let timeout = self.timeouts.request;
        let command = self.read_command("block/get", cid);
        let response = match self.rpc.post(command, timeout).await {
            Err(error) if state_in_error(&error) == Some(BlockState::Corrupt) => return Ok(None),
            response => response?,
        };
        let block = response.bytes(BLOCK_BYTES_MAX, timeout).await?;
        match verify(cid, &block) {
            Ok(()) => Ok(Some(block)),
            Err(VerifyError::Mismatch(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn send_blocks(&self, blocks: &[Block]) -> Result<(), IpfsError> {
        let mut rest = blocks;
        while let Some(first) = rest.first() {
            if inline_data(&first.cid).is_some() {
                rest = &rest[1..];
                continue;
            }
            let format = BlockFormat::from_cid(&first.cid)?;
            let n = match self.single_block_puts.load(Ordering::Relaxed) {
                true => 1,
                false => block_put_batch(format, rest)?,
            };
            let post = |n| self.post_batch(format.block_put_command(), &rest[..n]);
            let stored = match post(n).await {
                Err(IpfsError::Rejected(_)) if n > 1 => post(1).await?,
                stored => stored?,
            };
            if stored < n {
                // js-ipfs accepts one block and at most 1 MiB per request.
                self.single_block_puts.store(true, Ordering::Relaxed);
            }
            rest = &rest[stored..];
        }
        Ok(())
    }

    /// Sends blocks of one format. Returns how many of the first blocks the node stored.
    async fn post_batch(&self, command: Command, blocks: &[Block]) -> Result<usize, IpfsError> {
        let (content_type, body) = multipart(blocks.iter().map(|block| &block.data[..]));
        let timeout = self.timeouts.request;
        let deadline = Instant::now() + timeout;
        let response =
            self.rpc
                .post_with_body(command, Some(content_type), full_body(body), timeout);
        let mut lines = response.await?.lines();
        let mut stored = 0;
        while let Some(BlockPutLine { key }) = lines.next(deadline).await? {
            let is_same = |cid: &Cid| key.parse::<Cid>().is_ok_and(|k| k.0.hash() == cid.0.hash());
            match blocks.get(stored) {
                Some(block) if is_same(&block.cid) => stored += 1,
                Some(Block { cid, .. }) => {
                    let text = format!("the IPFS node stored block {cid} as {key}");
                    return Err(IpfsError::Rejected(text));
                }
                None => {
                    let text = format!("the IPFS node stored unexpected block {key}");
                    return Err(IpfsError::Rejected(text));
                }
            }
        }
        if stored == 0 {
            let text = "the IPFS node did not confirm the blocks";
            return Err(IpfsError::rejected(text));
        }
        Ok(stored)
    }
}

/// Returns how many of the first blocks fit into one request with this format.
fn block_put_batch(format: BlockFormat, blocks: &[Block]) -> Result<usize, IpfsError> {
    let (mut n, mut bytes) = (0, 0);
    for Block { cid, data } in blocks.iter().take(BLOCK_PUT_BLOCKS_MAX) {
        bytes += data.len();
        let is_same = inline_data(cid).is_none() && BlockFormat::from_cid(cid)? == format;
        if !is_same || (n > 0 && bytes > BLOCK_PUT_BYTES_MAX) {
            break;
        }
        n += 1;
    }
    Ok(n)
}

/// Returns the content type and the body of a form with files.
pub(super) fn multipart<'a>(files: impl Iterator<Item = &'a [u8]> + Clone) -> (String, Bytes) {
    let boundary = format!("{:032x}", rand::random::<u128>());
    let size: usize = files.clone().map(|file| file.len() + 160).sum();
    let mut body = BytesMut::with_capacity(size + 64);
    for file in files {
        body.put_slice(format!("--{boundary}\r\n").as_bytes());
        body.put_slice(b"Content-Disposition: form-data; name=\"data\"; filename=\"data\"\r\n");
        body.put_slice(b"Content-Type: application/octet-stream\r\n\r\n");
        body.put_slice(file);
        body.put_slice(b"\r\n");
    }
    body.put_slice(format!("--{boundary}--\r\n").as_bytes());
    (
        format!("multipart/form-data; boundary={boundary}"),
        body.freeze(),
    )
}
