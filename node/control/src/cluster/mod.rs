//! Operations on the cluster, independent of the API that a client uses.
//!
//! ```text
//!  api ─▶ Cluster ─┬─ pins, pin_requests, add, members ─▶ write ─┬─▶ leader ─▶ consensus
//!                  │                                             └─▶ forward ─▶ remote leader
//!                  └─ status, health, repo ─▶ status tables, monitor, IPFS nodes
//! ```
//!
//! **Architecture invariants:** only `leader` decides about writes, and only the state machine
//! applies them. Nothing here imports a feature: features attach through `extension`.

pub mod add;
mod announcements;
#[doc(hidden)]
pub mod collection;
pub(crate) mod extension;
mod extra_pins;
#[doc(hidden)]
pub mod files;
pub mod forward;
pub(crate) mod health;
pub mod leader;
pub(crate) mod members;
mod pin_sources;
pub(crate) mod pins;
mod providers;
mod records;
pub mod rpc;
pub(crate) mod tenants;
mod tokens;
pub mod tracker_reports;
mod trash;
mod verification;
mod write;

use std::{
    collections::BTreeMap,
    ops::Deref,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use futures::stream::BoxStream;
use ipfs_cluster_consensus::{Consensus, RaftStatus, events::EventLog, storage::ReadError};
use ipfs_cluster_ipfs::{IpfsError, SharedIpfs};
use ipfs_cluster_protocol::{
    api::{health::RepairReport, hint::Reason},
    command::Rejection,
    id::{Cid, Epoch, LogIndex, PeerId},
    other_names::UnpinScope,
    placement::Rules,
    rpc::WriteError,
    state::{StateRead, StoreError},
    tenant::Refusal,
    units::format_count,
};
use ipfs_cluster_runtime::{member_watch::MemberWatch, net::Net, scratch::Scratch};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

#[doc(hidden)]
pub use self::pins::bulk::{BulkChange, BulkDetails};
pub use self::{
    add::{UploadRoot, UploadSession},
    health::overview::HealthCheck,
    members::{leave::LeaveError, maintenance},
    pins::{
        Commit, ReadConsistency,
        backup::Backup,
        bulk::{BulkOptions, BulkOutcome, ChangeEffect, PinChange},
        selection,
    },
    tenants::{Limits, RequestPlace},
};
use self::{
    extension::{Extension, ProblemBoard},
    forward::Forwarder,
    health::{notify, overview, replicas, stalls},
    leader::Leader,
    members::balance,
};
pub use crate::compat::{ClusterParts, sites};
use crate::{
    monitor::Monitor,
    status::{ReplicaIndex, StatusTables},
    tracker::Tracker,
    verify::{CopyLedger, Verifier},
};

/// Items of a response. The stream ends after an error.
pub type ItemStream<T> = BoxStream<'static, Result<T, ClusterError>>;

/// Configuration of the operations.
#[derive(Debug, Clone)]
pub struct ClusterSettings {
    /// Name of this peer, as users see it.
    pub peer_name: String,
    /// Minimum and maximum replication factor for pins without factors.
    pub default_replication: (i32, i32),
    /// Metrics that order the candidates for a pin.
    pub allocate_by: Vec<String>,
    /// Rules for new pins by the prefix of their names.
    pub rules_by_name: BTreeMap<String, Rules>,
    /// Whether this peer rejects the writes of clients.
    pub follower_mode: bool,
    /// Public address of a gateway, for links in the web console.
    pub gateway: Option<String>,
    /// Time limit for a write, including the wait for a leader.
    pub write_timeout: Duration,
    /// CID in responses for content whose CID is unknown.
    pub placeholder_cid: Cid,
}

/// Components that the operations use.
#[derive(Debug)]
pub(crate) struct CoreParts {
    pub(crate) local_peer: PeerId,
    pub(crate) settings: Arc<ClusterSettings>,
    pub(crate) net: Net,
    pub(crate) consensus: Consensus,
    pub(crate) ipfs: SharedIpfs,
    pub(crate) tables: StatusTables,
    pub(crate) monitor: Monitor,
    pub(crate) tracker: Tracker,
    pub(crate) repair: watch::Receiver<RepairReport>,
    pub(crate) leader: Leader,
    pub(crate) extension: Box<dyn Extension>,
}

/// Operations on the cluster, for the operator or within [`Limits`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Cluster(Arc<Inner>, Option<Arc<Limits>>, Sender);

/// User and options of the removals through a handle.
#[derive(Debug, Clone, Default)]
struct Sender {
    user: Option<Arc<str>>,
    removal: Option<ipfs_cluster_protocol::trash::RemovalId>,
    scope: UnpinScope,
}

#[derive(Debug)]
struct Inner {
    parts: CoreParts,
    forwarder: Forwarder,
    balance: balance::BalanceState,
    /// Number of pins in the state. A task updates it periodically.
    pin_count: AtomicU64,
    /// Creation time of the latest request ID in milliseconds.
    last_request_ms: AtomicU64,
    /// Log index and time of the latest write through this peer.
    own_write: Mutex<Option<(LogIndex, Instant)>>,
    /// Set before the servers start.
    ipfs_api: std::sync::OnceLock<crate::config::IpfsApi>,
    /// Notified when a client may have changed the mutable files or the keys of Kubo.
    unreplicated_changed: Notify,
    upload_counters: add::receive::UploadCounters,
    silent_peers: add::silent_peers::SilentPeers,
    leases: add::leases::Leases,
    edits: files::Queues,
    replicas: ReplicaIndex,
    replica_counter: replicas::ReplicaCounter,
    observer: overview::Observer,
    stalls: stalls::StallDetector,
    problems: ProblemBoard,
    interrupted: tokio::sync::Mutex<trash::salvage::InterruptedCids>,
    handover: trash::handover::Handover,
    trash_walks: trash::lost::Walks,
    notifier: notify::Notifier,
    verifier: Verifier,
    tenants: tenants::TenantStatus,
}

impl Deref for Inner {
    type Target = CoreParts;

    fn deref(&self) -> &CoreParts {
        &self.parts
    }
}

impl Cluster {
    pub(crate) fn from_parts(parts: CoreParts) -> Self {
        let replicas = ReplicaIndex::default();
        let cluster = Self(
            Arc::new(Inner {
                forwarder: Forwarder::new(parts.net.clone()),
                balance: balance::BalanceState::default(),
                pin_count: AtomicU64::new(0),
                last_request_ms: AtomicU64::new(0),
                own_write: Mutex::default(),
                ipfs_api: std::sync::OnceLock::new(),
                unreplicated_changed: Notify::new(),
                upload_counters: add::receive::UploadCounters::default(),
                silent_peers: add::silent_peers::SilentPeers::default(),
                leases: add::leases::Leases::default(),
                edits: files::Queues::default(),
                replica_counter: replicas::ReplicaCounter::new(&parts, replicas.clone()),
                replicas,
                observer: overview::Observer::default(),
                stalls: stalls::StallDetector::default(),
                problems: ProblemBoard::default(),
                interrupted: Default::default(),
                handover: Default::default(),
                trash_walks: Default::default(),
                notifier: notify::Notifier::default(),
                verifier: Verifier::default(),
                tenants: tenants::TenantStatus::default(),
                parts,
            }),
            None,
            Sender::default(),
        );
        cluster.0.leader.attach(&cluster);
        cluster
    }

    /// Returns the IPFS node of this peer.
    #[must_use]
    pub fn ipfs(&self) -> &SharedIpfs {
        &self.0.ipfs
    }

    /// Returns the place for temporary files.
    #[doc(hidden)]
    #[must_use]
    pub fn scratch(&self) -> Scratch {
        self.0.consensus.scratch()
    }

    /// Returns the status tables of all members.
    #[must_use]
    pub fn status_tables(&self) -> &StatusTables {
        &self.0.tables
    }

    /// Returns the classes of the pins. The index is at most a few seconds old.
    #[must_use]
    pub fn replicas(&self) -> &ReplicaIndex {
        &self.0.replicas
    }

    /// Waits for the next update of the replica index.
    pub(crate) async fn next_replica_count(&self) {
        self.0.replica_counter.next_count().await;
    }

    /// Updates the replica index until the peer stops. Starts after the recovery.
    pub async fn run_replica_index(self) {
        self.0.replica_counter.run().await;
    }

    /// Checks the tasks of this peer until it stops.
    pub async fn run_stall_checks(self) {
        self.0.stalls.run(&self.0.consensus, &self.0.tracker).await;
    }

    pub(crate) fn extension(&self) -> &dyn Extension {
        &*self.0.extension
    }

    pub(crate) fn problems(&self) -> &ProblemBoard {
        &self.0.problems
    }

    pub(crate) fn settings(&self) -> &ClusterSettings {
        &self.0.settings
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        &self.0.consensus
    }

    pub(crate) fn member_watch(&self) -> MemberWatch {
        self.0.consensus.members()
    }

    pub(crate) fn leader(&self) -> &Leader {
        &self.0.leader
    }

    pub(crate) fn monitor(&self) -> &Monitor {
        &self.0.monitor
    }

    pub(crate) fn tracker(&self) -> &Tracker {
        &self.0.tracker
    }

    pub(crate) fn ledger(&self) -> &CopyLedger {
        &self.0.tracker.ledger
    }

    pub(crate) fn verifier(&self) -> &Verifier {
        &self.0.verifier
    }

    pub(crate) fn net(&self) -> &Net {
        &self.0.net
    }

    /// Returns the counters of received uploads.
    pub(crate) fn uploads(&self) -> &add::receive::UploadCounters {
        &self.0.upload_counters
    }

    /// Returns whether this peer leads and accepts writes.
    pub(crate) fn is_leader(&self) -> bool {
        self.0.leader.is_leader()
    }

    /// Returns the recent events of the cluster.
    pub fn events(&self) -> &EventLog {
        self.0.consensus.events()
    }

    /// Returns the epoch of the cluster.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.0.consensus.epoch()
    }

    /// Returns an error while the state of this peer may be older than before the last stop.
    #[doc(hidden)]
    pub fn check_recovered(&self) -> Result<(), ClusterError> {
        let status = self.0.consensus.status();
        match entries_left(&status.borrow()) {
            Some(entries_left) => Err(ClusterError::Recovering {
                peer: self.0.settings.peer_name.clone(),
                entries_left,
            }),
            None => Ok(()),
        }
    }

    /// Reads the state of this peer. Fails while the state may be older than before the last stop.
    pub(crate) async fn read_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn StateRead) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ClusterError> {
        self.check_recovered()?;
        Ok(self.0.consensus.state().read(read).await?)
    }

    /// Adds all changes of the state to the search index of this peer. Returns whether later reads
    /// have an index, see [`StateRead::search_index`].
    async fn update_search_index(&self) -> Result<bool, ClusterError> {
        self.check_recovered()?;
        Ok(self.0.consensus.state().update_search_index().await?)
    }
}

/// Error for the clients of the APIs.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClusterError {
    /// The pin does not exist.
    #[error("pin is not part of the pinset")]
    NotPinned,
    /// The cluster rejects the request. A retry has the same result.
    #[error("{0}")]
    Invalid(Reason),
    /// No leader with a quorum was available in time. The write has no effect.
    #[error("timed out waiting for leader: context deadline exceeded")]
    NoLeader,
    /// The outcome of the write is unknown.
    #[error(
        "{0}; the write may or may not have happened, so read the state before the next attempt"
    )]
    Unknown(String),
    /// This peer cannot handle the request now. A write has no effect.
    #[error("{0}")]
    Unavailable(Reason),
    /// The state of this peer may be older than before its last stop.
    #[error("{peer} is not ready: {}", recovery_progress(*.entries_left))]
    Recovering {
        /// Name of this peer.
        peer: String,
        /// Number of log entries that this peer has to apply. 0 until a leader responds.
        entries_left: u64,
    },
    /// The index in the request belongs to another epoch.
    #[error("index of epoch {requested} rejected: the cluster is in epoch {local}")]
    EpochMismatch {
        /// Epoch in the request.
        requested: Epoch,
        /// Epoch of this cluster.
        local: Epoch,
    },
    /// The cluster continues in a later epoch without this peer or without its leader.
    #[error("{0}")]
    Fenced(String),
    /// This peer has not applied the requested index in time.
    #[error("index not applied within {0:?}")]
    NotAppliedInTime(Duration),
    /// The IPFS node returned an error.
    #[error(transparent)]
    Ipfs(#[from] IpfsError),
    /// The state file cannot be read. The peer is about to stop.
    #[error("{0}")]
    Store(String),
    /// Only other owners keep the pin. The text names one, and the command that ends its claim.
    #[error("{0}")]
    Claimed(String),
    /// A quota or the rights of a tenant do not permit the request.
    #[error(transparent)]
    Tenant(#[from] Refusal),
}

/// Error of a request about a token, a website, a name or a rule.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request is malformed.
    #[error("{0}")]
    Invalid(Reason),
    /// The state of the cluster does not permit the request.
    #[error("{0}")]
    Conflict(Reason),
    /// The object does not exist.
    #[error("{0}")]
    NotFound(Reason),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl From<IpfsError> for RequestError {
    fn from(error: IpfsError) -> Self {
        Self::Cluster(error.into())
    }
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> Self {
        Self::Cluster(refusal.into())
    }
}

impl RequestError {
    /// Returns the error of a malformed request, without a next step.
    pub fn invalid(message: impl ToString) -> Self {
        Self::Invalid(message.to_string().into())
    }
}

/// Returns the number of log entries that a starting peer has to apply. The number is 0 until a
/// leader responds. Returns `None` after the start.
fn entries_left(status: &RaftStatus) -> Option<u64> {
    status.recovering.then(|| match status.leader {
        Some(_) => status.last_index.0.saturating_sub(status.applied.0),
        None => 0,
    })
}

/// Describes what a starting peer waits for.
fn recovery_progress(entries_left: u64) -> String {
    match entries_left {
        0 => "no leader with a majority of the peers has responded yet".to_owned(),
        1 => "1 log entry is left to replay".to_owned(),
        left => format!("{} log entries are left to replay", format_count(left)),
    }
}

impl ClusterError {
    /// Returns a rejection without a next step.
    pub fn invalid(message: impl ToString) -> Self {
        Self::Invalid(message.to_string().into())
    }

    /// Returns a temporary error without a next step.
    pub fn unavailable(message: impl ToString) -> Self {
        Self::Unavailable(message.to_string().into())
    }

    /// Returns the next step of the user, if the error determines it.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NotPinned => Some("search by name: `ipfs-cluster-ctl pin ls --name NAME`"),
            Self::Recovering {
                entries_left: 0, ..
            } => {
                let retry = "retry in a few seconds, or start the other voters";
                return Some(format!("{retry}; {}", crate::causes::RECOVER_QUORUM));
            }
            Self::Recovering { .. } | Self::NotAppliedInTime(_) => {
                Some("retry in a few seconds, or use another peer")
            }
            Self::Ipfs(IpfsError::Denied { .. }) => {
                Some("list the rules: `ipfs-cluster-ctl deny ls`")
            }
            Self::Invalid(reason) | Self::Unavailable(reason) => reason.hint.as_deref(),
            Self::NoLeader
            | Self::Unknown(_)
            | Self::EpochMismatch { .. }
            | Self::Fenced(_)
            | Self::Ipfs(_)
            | Self::Claimed(_)
            | Self::Tenant(_)
            | Self::Store(_) => None,
        };
        hint.map(str::to_owned)
    }
}

impl From<ReadError> for ClusterError {
    fn from(error: ReadError) -> Self {
        Self::Store(error.to_string())
    }
}

impl From<WriteError> for ClusterError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NotLeader { .. } => Self::NoLeader,
            WriteError::NotPinned => Self::NotPinned,
            WriteError::Invalid(text) => Self::Invalid(text),
            WriteError::Rejected(Rejection::Claimed(text)) => Self::Claimed(text),
            WriteError::Rejected(Rejection::Tenant(refusal)) => refusal.into(),
            WriteError::Rejected(rejection) => Self::invalid(rejection),
            WriteError::Unknown(text) => Self::Unknown(text),
            WriteError::Fenced(text) => Self::Fenced(text),
            WriteError::Unavailable(_) | WriteError::Conflict => Self::unavailable(error),
        }
    }
}
