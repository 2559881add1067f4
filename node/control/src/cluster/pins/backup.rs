//! Backup of a running cluster.
//!
//! Records and pins come from one read transaction, so the backup equals the state at its log index. The
//! transaction keeps freed pages of the state file. The backup therefore ends if the client stops
//! reading.

use std::time::Duration;

use futures::{StreamExt, stream};
use ipfs_cluster_consensus::storage::{FixedState, ReadError};
use ipfs_cluster_protocol::{
    api::backup::{BackupSummary, RecordLine, SavedRecord},
    id::{LogIndex, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    mutation::{Mutation, is_injected},
    pin::Pin,
    records::Kind,
    request::PinRequest,
    state::{StateHeader, StateRead, StoreError, query},
};
use tokio::{sync::mpsc, time::timeout};

use crate::cluster::{Cluster, ClusterError, Commit, ItemStream};

/// Time after which a backup ends if the client reads nothing.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of pages that the backup reads ahead.
const PAGES_AHEAD: usize = 1;
/// Maximum number of records in a page.
const PAGE_RECORDS_MAX: usize = 256;

/// Pin with its requests of the Pinning Service API.
type BackupItem = (Pin, Vec<PinRequest>);

/// Page of pins or records. Empty after the last item.
type Page<T> = Result<Vec<T>, ClusterError>;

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
    /// Starts a backup of the pins in the local state. Returns `None` while another backup runs.
    pub async fn backup(&self) -> Result<Option<Backup>, ClusterError> {
        self.start_backup(None).await
    }

    /// Like [`Cluster::backup`], and also returns the records at the same log index. The caller reads
    /// them before the pins. The backup contains all acknowledged writes, unless its summary says that
    /// no quorum has responded.
    pub async fn full_backup(
        &self,
    ) -> Result<Option<(ItemStream<RecordLine>, Backup)>, ClusterError> {
        let (pages, received) = mpsc::channel(PAGES_AHEAD);
        let is_latest = is_injected(Mutation::BackupWithoutBarrier)
            || self.wait_for_latest_writes().await.is_ok();
        let backup = self.start_backup(Some((pages, is_latest))).await?;
        Ok(backup.map(|backup| (receive_pages(received), backup)))
    }

    async fn start_backup(
        &self,
        records: Option<(mpsc::Sender<Page<RecordLine>>, bool)>,
    ) -> Result<Option<Backup>, ClusterError> {
        // Fails while the state may be older than before the last stop.
        self.read_state(|_| Ok(())).await?;
        let store = self.0.consensus.state();
        let Some(mut state) = store.fix_state().await.map_err(|e| store_error(&e))? else {
            return Ok(None);
        };
        let index = state.position().log.map_or(0, |log| log.index);
        let position = Commit {
            index: LogIndex(index),
            epoch: self.epoch(),
        };
        let (pages, received) = mpsc::channel(PAGES_AHEAD);
        tokio::spawn(async move {
            if let Some((records, is_latest)) = records {
                let read =
                    move |state: &dyn StateRead, from| read_records(state, from, index, is_latest);
                send_pages(&mut state, (0, Vec::new()), read, records).await?;
            }
            let read = |state: &dyn StateRead, from| {
                let page = query::exported_pins(state, from, LIST_PAGE_PINS_MAX)?;
                Ok((page.items, page.next))
            };
            send_pages(&mut state, PinSeq(0), read, pages).await
        });
        let pins = receive_pages(received);
        Ok(Some(Backup { position, pins }))
    }
}

/// Number of a kind, and the first key to read.
type RecordPosition = (usize, Vec<u8>);

/// Returns a page of the records and the start of the next one. The last page is the summary.
fn read_records(
    state: &dyn StateRead,
    (number, from): RecordPosition,
    index: u64,
    is_latest: bool,
) -> Result<(Vec<RecordLine>, Option<RecordPosition>), StoreError> {
    let Some(kind) = Kind::ALL
        .iter()
        .filter(|kind| kind.is_in_backups)
        .nth(number)
    else {
        let header = StateHeader::load(state)?;
        let cluster = header.cluster.map(|id| id.to_string()).unwrap_or_default();
        let summary = BackupSummary::new(cluster, index, header.live_pins, is_latest);
        return Ok((vec![RecordLine::Summary(summary)], None));
    };
    let rows = state.range(kind.table, &from, None, PAGE_RECORDS_MAX)?;
    let next = match rows.last() {
        Some((key, _)) => (number, [key, &[0][..]].concat()),
        None => (number + 1, Vec::new()),
    };
    let lines = rows.iter().map(|(_, row)| {
        let line = SavedRecord::new(kind, row).map(RecordLine::Record);
        line.map_err(|e| StoreError(format!("invalid {}: {e}", kind.noun)))
    });
    Ok((lines.collect::<Result<_, _>>()?, Some(next)))
}

fn store_error(error: &ReadError) -> ClusterError {
    ClusterError::Store(error.to_string())
}

/// Sends all pages. Returns `None` after an error, or if the client disconnects or reads nothing for
/// [`CLIENT_TIMEOUT`].
async fn send_pages<T: Send + 'static, P: Send + 'static>(
    state: &mut FixedState,
    first: P,
    read: impl Fn(&dyn StateRead, P) -> Result<(Vec<T>, Option<P>), StoreError> + Copy + Send + 'static,
    pages: mpsc::Sender<Page<T>>,
) -> Option<()> {
    let mut next = Some(first);
    loop {
        let page = match next.take() {
            None => Ok(Vec::new()),
            Some(from) => match state.read(move |state| read(state, from)).await {
                Ok((items, after)) => {
                    next = after;
                    // A page can lack items although others follow, and an empty one marks the end.
                    if items.is_empty() {
                        continue;
                    }
                    Ok(items)
                }
                Err(e) => Err(store_error(&e)),
            },
        };
        let is_end = page.as_ref().ok().map(Vec::is_empty);
        let sent = timeout(CLIENT_TIMEOUT, pages.send(page)).await;
        let sent = sent.inspect_err(|_| tracing::warn!("stopped backup without a reading client"));
        sent.ok()?.ok()?;
        if is_end? {
            return Some(());
        }
    }
}

/// Returns the items of the pages. The stream ends with an error if the end is missing.
fn receive_pages<T: Send + 'static>(pages: mpsc::Receiver<Page<T>>) -> ItemStream<T> {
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
        let (sender, received) = mpsc::channel::<Page<u8>>(1);
        drop(sender);
        let pins = receive_pages(received).try_collect::<Vec<_>>().await;
        assert!(matches!(pins, Err(ClusterError::Unavailable(_))));
        let (sender, received) = mpsc::channel::<Page<u8>>(1);
        sender.send(Ok(Vec::new())).await.unwrap();
        let pins = receive_pages(received).try_collect::<Vec<_>>().await;
        assert_eq!(pins.unwrap(), [0; 0]);
    }
}
