//! Collects the garbage of Kubo, and spares content without a pin.
//!
//! Incomplete content cannot be pinned, but Kubo keeps all blocks that it reaches from its mutable files. During a
//! collection, these have the entry [`SPARED_PATH`], which links to the spared roots.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    content::{
        Block, DAG_PB, RAW,
        dag_pb::{DagPbLink, DagPbNode},
        hash::HashFunction,
        unixfs::{UnixFs, UnixFsType},
    },
    id::{Cid, WideCid},
    kubo::{SPARED_PATH, spared_entry},
    limits::JSON_BODY_BYTES_MAX,
    pin::PinMode,
};
use serde::Deserialize;
use serde_json::Value;
use tokio::{sync::OwnedMutexGuard, time::Instant};

use super::{Kubo, rpc::Command};
use crate::{GcEvent, IpfsError, IpfsStream};

/// Start of the error with which Kubo ends a collection before it removes anything.
const ABORTED: &str = "garbage collection aborted";

/// Line of `repo/gc`.
#[derive(Deserialize)]
struct GcLine {
    #[serde(rename = "Key")]
    key: Option<IpldLink>,
    #[serde(rename = "Error", default)]
    error: String,
}

#[derive(Deserialize)]
struct IpldLink {
    #[serde(rename = "/")]
    cid: Cid,
}

/// Returns whether Kubo has ended a collection because it cannot follow the links of a pin.
#[doc(hidden)]
#[must_use]
pub fn is_aborted_collection(error: &IpfsError) -> bool {
    matches!(error, IpfsError::Rejected(text) if text.starts_with(ABORTED))
}

/// Returns a directory that links to the roots of pins.
fn directory_of(pins: &[(Cid, PinMode)]) -> Block {
    let links = pins.iter().enumerate().map(|(n, (cid, mode))| DagPbLink {
        cid: match mode {
            PinMode::Recursive => *cid,
            // A raw block has no links.
            PinMode::Direct => Cid(WideCid::new_v1(RAW, *cid.0.hash())),
        },
        name: format!("{n:05}").into(),
        dag_size: 0,
    });
    let node = DagPbNode {
        links: links.collect(),
        data: Some(UnixFs::new(UnixFsType::Directory).encode()),
    };
    let data = Bytes::from(node.encode());
    let cid = Cid(WideCid::new_v1(
        DAG_PB,
        HashFunction::SHA2_256.digest(&data),
    ));
    Block { cid, data }
}

impl Kubo {
    /// Starts a collection that keeps the stored blocks of these pins.
    pub(super) async fn collect_sparing(
        &self,
        pins: &[(Cid, PinMode)],
    ) -> Result<IpfsStream<GcEvent>, IpfsError> {
        let mut lacks_spared = self.remove_leftover().await?;
        if pins.is_empty() {
            return self.collect_garbage().await;
        }
        let directory = directory_of(pins);
        let copy = Command::new("files/cp")
            .with_argument("arg", format!("/ipfs/{}", directory.cid))
            .with_argument("arg", SPARED_PATH)
            .with_argument("offline", true);
        self.send_blocks(&[directory]).await?;
        *lacks_spared = false;
        self.run_on_files(copy).await?;
        // Only a failure to spare the pins is the error of this function.
        let events = stream::iter([self.collect_garbage().await]).try_flatten();
        let node = self.clone();
        let removal = async move {
            drop(lacks_spared);
            if let Err(error) = node.remove_leftover().await {
                tracing::debug!(%error, path = SPARED_PATH, "failed to remove entry from files of Kubo");
            }
            stream::empty()
        };
        Ok(events.chain(stream::once(removal).flatten()).boxed())
    }

    async fn collect_garbage(&self) -> Result<IpfsStream<GcEvent>, IpfsError> {
        let started_at = Arc::new(Instant::now());
        *self.gc_started_at.lock() = Arc::downgrade(&started_at);
        let deadline = *started_at + self.timeouts.gc;
        let command = Command::new("repo/gc").with_argument("stream-errors", true);
        let lines = self.rpc.post(command, self.timeouts.gc).await?.lines();
        let events = stream::try_unfold(
            (lines, None),
            move |(mut lines, first_error)| async move {
                let line: Option<GcLine> = match lines.next(deadline).await {
                    // After errors, Kubo ends the response with another one, which only refers to them.
                    Err(IpfsError::Rejected(_)) if first_error.is_some() => None,
                    line => line?,
                };
                let Some(GcLine { key, error }) = line else {
                    return Ok(None);
                };
                match key {
                    Some(IpldLink { cid }) if error.is_empty() => {
                        Ok(Some((GcEvent::Removed(cid), (lines, first_error))))
                    }
                    _ if error.starts_with(ABORTED) => Err(IpfsError::Rejected(format!(
                        "{ABORTED}: {}; run `verify`, and unpin content that stays damaged or fails to pin",
                        first_error.unwrap_or(error)
                    ))),
                    _ => {
                        let first_error = first_error.or_else(|| Some(error.clone()));
                        Ok(Some((GcEvent::Failed(error), (lines, first_error))))
                    }
                }
            },
        );
        Ok(events.boxed())
    }

    /// Removes the entry of an ended or interrupted collection. No other one adds it while the result exists.
    pub(super) async fn remove_leftover(&self) -> Result<OwnedMutexGuard<bool>, IpfsError> {
        let mut lacks_spared = self.lacks_spared.clone().lock_owned().await;
        if !*lacks_spared && self.has_spared().await? {
            let command = Command::new("files/rm")
                .with_argument("arg", SPARED_PATH)
                .with_argument("recursive", true)
                .with_argument("force", true);
            self.run_on_files(command).await?;
        }
        *lacks_spared = true;
        Ok(lacks_spared)
    }

    /// Fails if the mutable files have the entry, which a collection of another process may need.
    pub(super) async fn check_only_own_files(&self) -> Result<(), IpfsError> {
        let (problem, next) = spared_entry();
        match self.has_spared().await? {
            true => Err(IpfsError::Rejected(format!("{problem}; {next}"))),
            false => Ok(()),
        }
    }

    /// Returns whether the mutable files have more than the entry of a collection.
    #[doc(hidden)]
    pub async fn has_files_of_users(&self) -> Result<bool, IpfsError> {
        match self.stat_files().await?.entries {
            1 => {
                let command = Command::new("files/ls").with_argument("arg", "/");
                let list: Value = self.rpc.post_json(command, self.timeouts.request).await?;
                let mut entries = list["Entries"].as_array().into_iter().flatten();
                Ok(entries.any(|entry| entry["Name"] != SPARED_PATH[1..]))
            }
            entries => Ok(entries > 0),
        }
    }

    async fn has_spared(&self) -> Result<bool, IpfsError> {
        let command = Command::new("files/stat").with_argument("arg", SPARED_PATH);
        match self.run_on_files(command).await {
            Err(error @ IpfsError::Unreachable(_)) => Err(error),
            found => Ok(found.is_ok()),
        }
    }

    async fn run_on_files(&self, command: Command) -> Result<(), IpfsError> {
        let timeout = self.timeouts.request;
        let response = self.rpc.post(command, timeout).await?;
        response.bytes(JSON_BODY_BYTES_MAX, timeout).await.map(drop)
    }
}
