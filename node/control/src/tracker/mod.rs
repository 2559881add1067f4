//! Makes the local IPFS node hold the pins that the state assigns to this peer.
//!
//! ```text
//!  changes of state    ─▶ scan: desired pins ─▶ status table: queued ─▶ queue
//!                                                                         │
//!  status table ◀─ phase ── job: next_action(desired, observed) ◀─────────┘
//!                            │ workers: is the root available?
//!                            │ owned_pins: does the cluster own the pin?
//!                            ▼
//!                           IPFS node ─▶ cluster::tracker_reports: removed pins, sizes
//! ```
//!
//! The tracker compares the state with the IPFS node. Only the list of owned pins is durable, so a
//! restart of the peer or of the IPFS node loses nothing. A scan of all pins follows a start.
//! Later, the feed of changes suffices, and `reconciler::comparison` finds the pins that the IPFS
//! node loses. [`Tracker`] is the handle for the other parts of the peer.
//!
//! **Invariant:** the tracker unpins only pins that the cluster ordered.

mod admission;
mod base;
mod failure_log;
mod job;
mod mutations;
mod origins;
mod overflow;
mod owned_pins;
mod queue;
mod received;
mod reconciler;
mod repair;
mod scan;
mod tenant_pins;
#[cfg(test)]
mod tests;
mod trees;
mod workers;

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ipfs_cluster_consensus::storage::StateStore;
use ipfs_cluster_ipfs::{IpfsError, SharedIpfs, embedded::OriginGateways};
use ipfs_cluster_protocol::{
    id::{Cid, ClusterId, PeerId, PinSeq, Rev},
    pin::PinPhase,
    rpc::PinAttempts,
    state::{StateRead, StoreError, query},
};
use ipfs_cluster_runtime::env::Env;
use tokio::{
    sync::{broadcast, mpsc, oneshot, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

pub use self::owned_pins::owns_pins;
pub(crate) use self::{
    base::{Base, BaseState},
    scan::{IpfsPins, SCANNED_PINS_MAX, list_ipfs_pins},
};
use self::{owned_pins::OwnedPins, reconciler::Reconciler, workers::Workers};
use crate::{config, status::StatusTables, verify::CopyLedger};

/// Default of [`TrackerParts::listed_pins_max`].
pub const LISTED_PINS_MAX: usize = 100_000;
/// Maximum number of requests that wait for the tracker.
const QUEUED_REQUESTS_MAX: usize = 64;
/// Maximum time for which a query waits for the result of a new job.
const RESULT_TIMEOUT: Duration = Duration::from_millis(50);
/// Maximum number of such queries. Each one takes a place among the requests of other peers.
const WAITING_QUERIES_MAX: usize = 64;
/// Error of an unpin with the setting `unpin_disable`.
pub(crate) const UNPIN_DISABLED: &str = "unpinning is disabled on this peer";
/// Number of unread results after which a query stops to wait.
const UNREAD_RESULTS_MAX: usize = 256;

/// Request to the tracker from another part of the peer.
#[derive(Debug)]
enum TrackerRequest {
    /// Retries one CID and returns whether it had failed.
    Recover(Cid, oneshot::Sender<bool>),
    /// Retries all failed pins and returns their CIDs.
    RecoverAll(oneshot::Sender<Vec<Cid>>),
    /// Returns the progress with one pin.
    Attempts(PinSeq, oneshot::Sender<PinAttempts>),
    /// Compares the pins with the IPFS node now.
    Compare,
    /// Removes a pin from the IPFS node, unless this peer has to hold it.
    UnpinExtra(Cid, oneshot::Sender<Result<(), IpfsError>>),
}

/// Number of waiting and running jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Load {
    /// Pins that wait for a worker or for a retry.
    pub queued: usize,
    /// Queued pins that an idle worker would fetch now.
    pub runnable: usize,
    /// Running jobs.
    pub running: usize,
}

/// Pin requests to the IPFS node since the start of the peer.
#[derive(Debug, Default)]
struct PinCounters {
    started: AtomicU64,
    failed: AtomicU64,
    /// Number of ended jobs and of reports of progress.
    steps: AtomicU64,
}

/// Handle of the tracker. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tracker {
    requests: mpsc::Sender<TrackerRequest>,
    load: watch::Receiver<Load>,
    counters: Arc<PinCounters>,
    results: broadcast::Sender<PinSeq>,
    pub(crate) ledger: Arc<CopyLedger>,
}

/// Other end of the channels of a [`Tracker`].
#[derive(Debug)]
pub struct Inbox {
    requests: mpsc::Receiver<TrackerRequest>,
    load: watch::Sender<Load>,
    counters: Arc<PinCounters>,
    results: broadcast::Sender<PinSeq>,
    ledger: Arc<CopyLedger>,
}

/// Keeps the CIDs that the state does not assign to a peer.
pub(crate) fn select_extra(
    state: &dyn StateRead,
    peer: &PeerId,
    cids: Vec<Cid>,
) -> Result<Vec<Cid>, StoreError> {
    let pins = query::pins_by_cid(state, &cids)?.into_iter().zip(cids);
    let extra = pins.filter(|(pin, _)| !pin.as_ref().is_some_and(|pin| pin.is_held_by(peer)));
    Ok(extra.map(|(_, cid)| cid).collect())
}

impl Tracker {
    /// Returns a handle, and the inbox for [`run`].
    pub fn new() -> (Self, Inbox) {
        let (request_tx, request_rx) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let (load_tx, load_rx) = watch::channel(Load::default());
        let counters = Arc::<PinCounters>::default();
        let handle = Self {
            requests: request_tx,
            load: load_rx,
            counters: counters.clone(),
            results: broadcast::Sender::new(UNREAD_RESULTS_MAX),
            ledger: Arc::default(),
        };
        let inbox = Inbox {
            requests: request_rx,
            load: load_tx,
            counters,
            results: handle.results.clone(),
            ledger: handle.ledger.clone(),
        };
        (handle, inbox)
    }

    /// Retries a CID immediately. Returns false if it did not fail on this peer.
    pub async fn recover(&self, cid: Cid) -> bool {
        let (tx, rx) = oneshot::channel();
        let sent = self.requests.send(TrackerRequest::Recover(cid, tx)).await;
        sent.is_ok() && rx.await.unwrap_or(false)
    }

    /// Removes a pin that the state does not assign to this peer. Returns `None` if the tracker has stopped.
    pub(crate) async fn unpin_extra(&self, cid: Cid) -> Option<Result<(), IpfsError>> {
        let (tx, rx) = oneshot::channel();
        let request = TrackerRequest::UnpinExtra(cid, tx);
        self.requests.send(request).await.ok()?;
        rx.await.ok()
    }

    /// Retries all failed pins of this peer immediately, and returns their CIDs.
    pub async fn recover_all(&self) -> Vec<Cid> {
        let (tx, rx) = oneshot::channel();
        match self.requests.send(TrackerRequest::RecoverAll(tx)).await {
            Ok(()) => rx.await.unwrap_or_default(),
            Err(_) => Vec::new(),
        }
    }

    /// Returns the progress of this peer with one pin. Returns `None` if the tracker is not
    /// running.
    pub async fn attempts(&self, seq: PinSeq) -> Option<PinAttempts> {
        let (tx, rx) = oneshot::channel();
        let request = TrackerRequest::Attempts(seq, tx);
        self.requests.send(request).await.ok()?;
        rx.await.ok()
    }

    /// Like [`Self::attempts`], and first waits a moment for the result if the pin is unknown or its job is new.
    /// A caller that polls thus learns of a small pin at once.
    pub(crate) async fn attempts_after_result(&self, seq: PinSeq) -> Option<PinAttempts> {
        let mut results = self.results.subscribe();
        let attempts = self.attempts(seq).await?;
        let running = attempts.running_ms.map(Duration::from_millis);
        let may_end_soon = match attempts.phase {
            None => true,
            Some(PinPhase::Pinned) => false,
            Some(_) => running.is_some_and(|time| time < RESULT_TIMEOUT),
        };
        if !may_end_soon || self.results.receiver_count() > WAITING_QUERIES_MAX {
            return Some(attempts);
        }
        let result = async move { while results.recv().await.is_ok_and(|of| of != seq) {} };
        let _ = timeout(RESULT_TIMEOUT, result).await;
        self.attempts(seq).await
    }

    /// Compares the pins with an IPFS node that may have lost them.
    pub(crate) async fn compare(&self) {
        let _ = self.requests.send(TrackerRequest::Compare).await;
    }

    /// Returns a number that changes while jobs make progress.
    pub(crate) fn steps(&self) -> u64 {
        self.counters.steps.load(Ordering::Relaxed)
    }

    /// Returns the number of pin requests to the IPFS node since the start, and of failed ones.
    #[must_use]
    pub fn pin_counts(&self) -> (u64, u64) {
        let count = |n: &AtomicU64| n.load(Ordering::Relaxed);
        (count(&self.counters.started), count(&self.counters.failed))
    }

    /// Returns the number of waiting and running jobs.
    #[must_use]
    pub fn load(&self) -> Load {
        *self.load.borrow()
    }
}

/// Reports that the IPFS node no longer has a pin of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemovalReport {
    pub(crate) seq: PinSeq,
    /// Last change of the pin or its tombstone in the state that the job read.
    pub(crate) rev: Rev,
    /// Revision of that state.
    pub(crate) as_of: Rev,
}

/// Size of a pin that the IPFS node measured while it fetched the content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeasuredSize {
    pub(crate) seq: PinSeq,
    pub(crate) bytes: u64,
}

/// Components and settings of the tracker.
#[derive(Debug)]
pub struct TrackerParts {
    pub local_peer: PeerId,
    pub cluster: ClusterId,
    pub owned_pins_file: PathBuf,
    pub state: StateStore,
    pub ipfs: SharedIpfs,
    pub tables: StatusTables,
    pub removal_reports: mpsc::Sender<RemovalReport>,
    pub measured_sizes: mpsc::Sender<MeasuredSize>,
    pub config: config::Tracker,
    /// Interval of the comparison with the IPFS node.
    pub scan_interval: Duration,
    /// Maximum number of pins on an IPFS node that the tracker compares completely in each
    /// interval.
    pub listed_pins_max: usize,
    /// Whether the tracker never unpins content.
    pub unpin_disable: bool,
}

/// Context of all jobs. Cheap to clone.
#[derive(Debug, Clone)]
struct JobContext {
    parts: Arc<TrackerParts>,
    owned_pins: OwnedPins,
    workers: Workers,
    trees: trees::TreeTurns,
    gateways: Arc<OriginGateways>,
    load: watch::Receiver<Load>,
    counters: Arc<PinCounters>,
    /// Pins whose jobs have ended with a result.
    results: broadcast::Sender<PinSeq>,
    ledger: Arc<CopyLedger>,
}

/// Runs the tracker until the peer stops.
pub async fn run(parts: TrackerParts, inbox: Inbox, env: Env, stop: CancellationToken) {
    let path = parts.owned_pins_file.clone();
    match OwnedPins::open(&env, path.clone(), parts.cluster).await {
        Ok(owned_pins) => {
            // The saved set lacks the last seconds before a crash, and the pins of older releases.
            if !parts.ipfs.has_member_source() {
                inbox.ledger.pinned_once.extend(&owned_pins.all());
            }
            let context = JobContext {
                trees: trees::TreeTurns::default(),
                workers: Workers::new(parts.config.concurrent_pins),
                gateways: Arc::new(OriginGateways::new(env.connect.clone())),
                parts: Arc::new(parts),
                owned_pins,
                load: inbox.load.subscribe(),
                counters: inbox.counters.clone(),
                results: inbox.results.clone(),
                ledger: inbox.ledger.clone(),
            };
            Reconciler::new(context, inbox).run(stop).await;
        }
        Err(e) => tracing::error!(
            path = %path.display(), error = %e,
            hint = "repair the disk, or delete the file; the cluster then never unpins the pins \
                    that the IPFS node has now",
            "failed to open list of owned pins"
        ),
    }
}
