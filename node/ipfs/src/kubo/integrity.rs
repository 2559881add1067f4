//! Reads the blocks on the disk of Kubo, and replaces corrupt ones.
//!
//! By default, Kubo returns a stored block without hashing it. It ignores a new copy of the block, and refuses to
//! remove a pinned block. Only `repo/verify` removes it, after a read of the whole repository.

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join_all;
use ipfs_cluster_protocol::{
    content::{
        Block,
        hash::{check_supported, inline_data},
    },
    id::Cid,
    limits::{BLOCK_BYTES_MAX, DAG_PENDING_MAX},
    pin::{PinMode, PinSpec},
};
use serde::{Deserialize, de::IgnoredAny};
use std::time::Duration;
use tokio::{
    sync::broadcast,
    time::{Instant, timeout},
};

use super::{Kubo, rpc::Command};
use crate::{
    IpfsError,
    integrity::{BlockEvent, BlockState, StoredBlocks},
};

/// Number of concurrent requests for one read.
const CONCURRENT_READS: usize = 4;
/// Maximum size of a block for [`StoredBlocks::read_large`]. Kubo exchanges none above 4 MiB.
const LARGE_BLOCK_BYTES_MAX: usize = 32 << 20;
/// Time for which an upload waits for the removal of a damaged block.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(20);
/// Part of that time for `block/rm` of a corrupt block. The command waits for all running pins of Kubo.
const CORRUPT_RM_TIMEOUT: Duration = Duration::from_secs(2);

/// End of the error for a block that the peer cannot hash.
const ONLY_KUBO_READS: &str =
    "exceeds 2 MiB or has an unsupported hash function, so only Kubo can read it";

/// Line of `refs`.
#[derive(Deserialize)]
struct RefLine {
    #[serde(rename = "Ref")]
    link: String,
    #[serde(rename = "Err", default)]
    error: String,
}

#[async_trait]
impl StoredBlocks for Kubo {
    async fn read(&self, cids: &[Cid]) -> Result<Vec<BlockState>, IpfsError> {
        let cids = cids.iter().take(CONCURRENT_READS);
        try_join_all(cids.map(|cid| self.read_stored(cid))).await
    }

    async fn read_large(&self, cid: &Cid) -> Result<Option<BlockState>, IpfsError> {
        self.read_up_to(cid, LARGE_BLOCK_BYTES_MAX).await.map(Some)
    }

    async fn fetch(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        let is_corrupt =
            async || Ok::<_, IpfsError>(self.read_stored(cid).await? == BlockState::Corrupt);
        match self.fetch_block(cid).await {
            Ok(Some(block)) => Ok(block),
            Err(error) if !is_corrupt().await? => Err(error),
            _ => Err(IpfsError::rejected(
                "Kubo keeps it until an upload, a `verify` with another copy, or `ipfs repo verify --drop`",
            )),
        }
    }

    fn events(&self) -> broadcast::Receiver<BlockEvent> {
        self.block_events.subscribe()
    }

    async fn foreign_links(&self, cid: &Cid) -> Result<Vec<Cid>, IpfsError> {
        let deadline = Instant::now() + self.timeouts.request;
        let command = Command::new("refs")
            .with_argument("arg", cid)
            .with_argument("offline", true);
        let response = self.rpc.post(command, self.timeouts.request).await?;
        let (mut lines, mut links) = (response.lines(), Vec::new());
        while let Some(RefLine { link, error }) = lines.next(deadline).await? {
            let failed = || IpfsError::Rejected(format!("failed to decode block {cid}: {error}"));
            let link = link.parse().ok().filter(|_| links.len() < DAG_PENDING_MAX);
            links.push(link.ok_or_else(failed)?);
        }
        Ok(links)
    }

    async fn check_complete(&self, spec: &PinSpec) -> Result<(), IpfsError> {
        // The progress keeps a long walk from the timeout.
        let command = match spec.mode {
            PinMode::Direct => Command::new("block/stat"),
            PinMode::Recursive => Command::new("dag/stat").with_argument("progress", true),
        };
        let command = command
            .with_argument("arg", spec.cid)
            .with_argument("offline", true);
        let timeout = self.timeouts.request;
        let mut response = self.rpc.post(command, timeout).await?;
        while response
            .next_chunk(Instant::now() + timeout)
            .await?
            .is_some()
        {}
        Ok(())
    }

    async fn discard(&self, cid: &Cid) -> Result<(), IpfsError> {
        let _turn = self.discarding.lock().await;
        let is_bad = async || {
            let state = self.read_stored(cid).await?;
            Ok::<_, IpfsError>(state == BlockState::Corrupt)
        };
        // The previous request may have removed this block, too.
        if !is_bad().await? {
            return Ok(());
        }
        // Kubo also responds with an error after it has removed the blocks.
        if let Err(error) = self.drop_corrupt_blocks().await {
            tracing::debug!(%error, "verification of Kubo repository ended with error");
        }
        match is_bad().await? {
            false => Ok(()),
            true => Err(IpfsError::rejected(
                "Kubo did not remove it, which needs version 0.39 or later",
            )),
        }
    }
}

impl Kubo {
    /// Reads an uploaded block back, because Kubo keeps an existing file. Replaces a corrupt or lost one.
    pub(super) async fn check_stored(&self, block: Block) -> Result<(), IpfsError> {
        let cid = block.cid;
        let before = self.read_stored(&cid).await?;
        match before {
            BlockState::Whole(_) => return Ok(()),
            // Kubo skips a lost block while its cache has the CID, which the read has now ended.
            BlockState::Missing => {}
            BlockState::Corrupt => self.remove_damaged(&cid, CORRUPT_RM_TIMEOUT).await,
            // `discard` does not remove such a block.
            BlockState::Unreadable(_) => self.remove_damaged(&cid, DISCARD_TIMEOUT).await,
        }
        self.write_check.observe(self.send_blocks(&[block]).await)?;
        match self.read_stored(&cid).await? {
            BlockState::Whole(_) if before == BlockState::Missing => Ok(()),
            BlockState::Whole(_) => {
                tracing::warn!(%cid, "replaced corrupt block");
                Ok(())
            }
            BlockState::Missing => Err(IpfsError::Rejected(format!(
                "Kubo did not keep block {cid}; upload again when its garbage collection has ended, or restart it"
            ))),
            _ => Err(IpfsError::Rejected(format!(
                "Kubo keeps a damaged copy of block {cid}; run `ipfs repo verify --drop`, then upload again"
            ))),
        }
    }

    /// Tries to remove a block, first with `block/rm`.
    async fn remove_damaged(&self, cid: &Cid, rm_timeout: Duration) {
        let removal = async {
            let command = Command::new("block/rm").with_argument("arg", cid);
            let _ = self.rpc.post_json::<IgnoredAny>(command, rm_timeout).await;
            self.discard(cid).await
        };
        let _ = timeout(DISCARD_TIMEOUT, removal).await;
    }

    pub(super) async fn read_stored(&self, cid: &Cid) -> Result<BlockState, IpfsError> {
        self.read_up_to(cid, BLOCK_BYTES_MAX).await
    }

    async fn read_up_to(&self, cid: &Cid, bytes_max: usize) -> Result<BlockState, IpfsError> {
        let only_kubo = || IpfsError::Rejected(format!("block {cid} {ONLY_KUBO_READS}"));
        if let Some(data) = inline_data(cid) {
            return Ok(BlockState::Whole(Bytes::copy_from_slice(data)));
        }
        let timeout = self.timeouts.request;
        let command = Command::new("block/get")
            .with_argument("arg", cid)
            .with_argument("offline", true);
        match self.rpc.post(command, timeout).await {
            Ok(response) => {
                check_supported(cid).map_err(|_| only_kubo())?;
                let data = response.bytes_or(bytes_max, timeout, only_kubo).await?;
                Ok(BlockState::of(cid, data))
            }
            Err(error) => state_in_error(&error).ok_or(error),
        }
    }

    async fn drop_corrupt_blocks(&self) -> Result<(), IpfsError> {
        let deadline = Instant::now() + self.timeouts.gc;
        let command = Command::new("repo/verify").with_argument("drop", true);
        let mut response = self.rpc.post(command, self.timeouts.gc).await?;
        while response.next_chunk(deadline).await?.is_some() {}
        Ok(())
    }
}

/// Returns whether a read has failed at a block that the peer cannot hash.
#[doc(hidden)]
#[must_use]
pub fn only_kubo_reads(error: &IpfsError) -> bool {
    matches!(error, IpfsError::Rejected(text) if text.ends_with(ONLY_KUBO_READS))
}

/// Returns what an error of `block/get` says about the block. Most errors say nothing, for example
/// the refusal of a proxy.
pub(super) fn state_in_error(error: &IpfsError) -> Option<BlockState> {
    let IpfsError::Rejected(text) = error else {
        return None;
    };
    let (_, message) = text.split_once("Message: ")?;
    let has = |parts: &[&str]| parts.iter().any(|part| message.contains(part));
    if has(&["not found locally", "could not find"]) {
        Some(BlockState::Missing)
    } else if has(&["different hash than requested", "was corrupt"]) {
        Some(BlockState::Corrupt)
    } else {
        has(&["input/output error"]).then(|| BlockState::Unreadable(message.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_the_block_are_damage() {
        let state = |text: &str| state_in_error(&IpfsError::rejected(text));
        let of = |message: &str| state(&format!("IPFS error (x). Code: 500. Message: {message}"));
        let missing = "block was not found locally (offline): ipld: could not find Qm";
        assert_eq!(of(missing), Some(BlockState::Missing));
        let corrupt = "block in storage has different hash than requested";
        assert_eq!(of(corrupt), Some(BlockState::Corrupt));
        assert_eq!(of("Kubo RPC Access Denied"), None);
        assert_eq!(state("Code 404: could not find the page"), None);
    }
}
