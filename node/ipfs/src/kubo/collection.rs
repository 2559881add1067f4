//! Collects the garbage of Kubo, and spares content without a pin.
//!
//! Incomplete content cannot be pinned, but Kubo keeps all blocks that it reaches from its mutable files. During a
//! collection, these have the entry [`SPARED_PATH`], which links to the spared roots.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{id::Cid, pin::PinMode};
use serde::Deserialize;
use tokio::{sync::OwnedMutexGuard, time::Instant};

use super::{Kubo, files::SPARED_PATH, rpc::Command};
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
        *lacks_spared = false;
        self.add_entry(SPARED_PATH, pins).await?;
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
        if !*lacks_spared {
            self.remove_entry(SPARED_PATH).await?;
        }
        *lacks_spared = true;
        Ok(lacks_spared)
    }
}
