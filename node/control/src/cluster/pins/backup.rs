//! Backup of a running cluster: `GET /backup`.
//!
//! The pins come from one read transaction, so the backup equals the state at its log index. The
//! transaction keeps freed pages of the state file. The backup therefore ends if the client stops
//! reading.

use std::time::Duration;

use futures::{StreamExt, stream};
use ipfs_cluster_consensus::storage::{FixedState, ReadError};
use ipfs_cluster_protocol::{
    id::{LogIndex, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    pin::Pin,
    request::PinRequest,
    state::query,
};
use tokio::{sync::mpsc, time::timeout};

use crate::cluster::{Cluster, ClusterError, Commit, ItemStream};

/// Time after which a backup ends if the client reads nothing.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of pages that the backup reads ahead.
const PAGES_AHEAD: usize = 1;

/// Pin with its requests of the Pinning Service API.
type BackupItem = (Pin, Vec<PinRequest>);

/// Page of pins. Empty after the last pin.
type BackupPage = Result<Vec<BackupItem>, ClusterError>;

/// Pins as of one log index.
pub struct Backup {
    /// Position of the state in the log.
    pub position: Commit,
    /// All pins with their requests.
    pub pins: ItemStream<BackupItem>,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup")
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts a backup of the local state. Returns `None` while another backup runs.
    pub async fn backup(&self) -> Result<Option<Backup>, ClusterError> {
        // Fails while the state may be older than before the last stop.
        self.read_state(|_| Ok(())).await?;
        let store = self.0.consensus.state();
        let Some(state) = store.fix_state().await.map_err(|e| store_error(&e))? else {
            return Ok(None);
        };
        let index = state.position().log.map_or(0, |log| log.index);
        let position = Commit {
            index: LogIndex(index),
            epoch: self.epoch(),
        };
        let (pages, received) = mpsc::channel(PAGES_AHEAD);
        tokio::spawn(read_pages(state, pages));
        let pins = receive_pages(received);
        Ok(Some(Backup { position, pins }))
    }
}

fn store_error(error: &ReadError) -> ClusterError {
    ClusterError::Store(error.to_string())
}

/// Sends all pins. Stops if the client disconnects or reads nothing for [`CLIENT_TIMEOUT`].
async fn read_pages(mut state: FixedState, pages: mpsc::Sender<BackupPage>) {
    let mut next = Some(PinSeq(0));
    while let Some(from) = next {
        let page = state.read(move |read| query::exported_pins(read, from, LIST_PAGE_PINS_MAX));
        let page = match page.await {
            Ok(page) => {
                next = page.next;
                Ok(page.items)
            }
            Err(e) => {
                next = None;
                Err(store_error(&e))
            }
        };
        let is_failed = page.is_err();
        // A page can lack pins although others follow, and an empty one marks the end.
        if page.as_ref().is_ok_and(Vec::is_empty) {
            continue;
        }
        match timeout(CLIENT_TIMEOUT, pages.send(page)).await {
            Ok(Ok(())) if !is_failed => {}
            Ok(_) => return,
            Err(_) => {
                tracing::warn!("stopped backup without a reading client");
                return;
            }
        }
    }
    let _ = timeout(CLIENT_TIMEOUT, pages.send(Ok(Vec::new()))).await;
}

/// Returns the pins of the pages. The stream ends with an error if the end is missing.
fn receive_pages(pages: mpsc::Receiver<BackupPage>) -> ItemStream<BackupItem> {
    let pages = stream::unfold(Some(pages), |pages| async move {
        let mut pages = pages?;
        match pages.recv().await {
            Some(Ok(page)) if page.is_empty() => None,
            Some(Ok(page)) => Some((Ok(page), Some(pages))),
            Some(Err(e)) => Some((Err(e), None)),
            None => {
                let text = format!(
                    "backup incomplete: the client has read nothing for {}s",
                    CLIENT_TIMEOUT.as_secs()
                );
                Some((Err(ClusterError::unavailable(text)), None))
            }
        }
    });
    let items = pages.flat_map(|page| match page {
        Ok(page) => stream::iter(page).map(Ok).left_stream(),
        Err(e) => stream::iter([Err(e)]).right_stream(),
    });
    items.boxed()
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn missing_end_is_an_error() {
        let (sender, received) = mpsc::channel(1);
        drop(sender);
        let pins = receive_pages(received).try_collect::<Vec<_>>().await;
        assert!(matches!(pins, Err(ClusterError::Unavailable(_))));
        let (sender, received) = mpsc::channel(1);
        sender.send(Ok(Vec::new())).await.unwrap();
        let pins = receive_pages(received).try_collect::<Vec<_>>().await;
        assert_eq!(pins.unwrap(), []);
    }
}
