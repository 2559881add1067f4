//! Replicates the command log to all members with Raft, and applies it to the state.
//!
//! ```text
//!  propose ─▶ proposer ─▶ openraft ─▶ log_store ─▶ storage::RaftLog      (synced)
//!                            │  ▲
//!             network ◀──────┘  └────── server      streams to and from the other members
//!                            │
//!                            └▶ state_machine ─▶ ipfs_cluster_core::state::apply ─▶ storage::StateStore
//! ```
//!
//! The modules in this diagram are in `raft`. The other modules have these tasks:
//!
//! ```text
//!  running, files         start and stop of openraft, and the files of the peer
//!  membership             admission, removal and voters; changed by the leader
//!  raft::election         replacement of a lost leader
//!  raft::compaction       length of the log
//!  peer_streams           streams to and from the other peers
//!  state_check            comparison of the state with the other members
//!  history                detection of old snapshots and copies of a machine
//!  dropped                pins of entries that a new leader has replaced
//!  fence                  rejection of writes after a recovery without this peer
//!  recovery               recovery without a quorum, on a stopped peer
//! ```
//!
//! The other parts of the peer use [`Consensus`].
//!
//! **Architecture invariant:** only this crate uses openraft's types. Stored and sent data has the
//! types in `raft::wire`, so a new version of openraft never changes the bytes.

#[doc(hidden)]
pub mod dropped;
pub mod events;
mod fence;
mod files;
mod history;
mod membership;
mod mirrors;
mod peer_streams;
mod raft;
mod recovery;
mod running;
mod session;
mod state_check;
mod status;
pub mod storage;
#[cfg(test)]
mod tests;
pub mod tokens;

use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
};

use ipfs_cluster_protocol::{
    command::{Command, Session, SessionCommand},
    deny::{DeniedHashes, DenyRule},
    id::{Epoch, LogIndex, PeerId},
    mutation::{Mutation, is_injected},
    name::{Name, NameTable},
    records::Record,
    rpc::WriteError,
    site::Site,
    token::AccessToken,
};
use ipfs_cluster_runtime::{
    env::Env,
    member_watch::{ClusterIdentity, MemberPublisher, MemberWatch},
    scratch::Scratch,
    spans,
    stage::StageTotals,
    worker::wait_for_value,
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout_at},
};
use tracing::Instrument as _;

use self::{
    dropped::DroppedPins,
    files::ConsensusFiles,
    peer_streams::PeerStreams,
    raft::{
        log_store::LogStore,
        proposer::{ClockCheck, not_running},
    },
    running::RunningRaft,
};
use crate::{
    events::EventLog,
    mirrors::Mirrors,
    storage::{DataDir, RaftLog, StateStore, StorageError},
    tokens::TokenList,
};

#[doc(hidden)]
pub use self::membership::{formation::Survey, inquiry::COPIED_IDENTITY};
pub use self::{
    fence::Fenced,
    membership::admission::JoinError,
    raft::{compaction::LOG_BYTES_MIN, log_store::LogEntryDigest, proposer::Committed},
    recovery::{
        NamedMember, RecoverError, Recovery, RecoveryPlan,
        import::{ImportError, ImportSummary, InitialMembers, StateImport},
        offline::{OfflinePeer, UncommittedEntries},
    },
    running::BarrierError,
    session::{CommandNumber, CommandNumbers},
    state_check::StateCheck,
    status::{RaftStatus, Role},
};

/// Configuration of the consensus.
#[derive(Debug, Clone)]
pub struct ConsensusConfig {
    /// Configuration directory of the peer, which contains the data directory.
    pub config_dir: std::path::PathBuf,
    /// Name of the peer, as users see it.
    pub peer_name: String,
    /// Log size in bytes below which the log is never purged; see [`LOG_BYTES_MIN`].
    pub log_bytes_min: u64,
}

/// Consensus of this peer. Cheap to clone.
#[derive(Clone)]
pub struct Consensus(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    /// Held while the peer starts, joins or stops.
    lifecycle: tokio::sync::Mutex<()>,
    /// Running Raft instance, if the peer is a member of a cluster.
    running: watch::Sender<Option<Arc<RunningRaft>>>,
    intent: watch::Sender<membership::formation::Intent>,
    /// Tasks of the running Raft instance. Dropping the set aborts them.
    tasks: Mutex<JoinSet<()>>,
    /// Tasks that accept streams from the start of the peer to its end.
    accept_tasks: Mutex<JoinSet<()>>,
}

/// Data of this peer. [`Consensus`] and [`RunningRaft`] share it.
struct Shared {
    config: ConsensusConfig,
    env: Env,
    data_dir: DataDir,
    log: RaftLog,
    /// openraft's view of `log`.
    log_store: LogStore,
    state: StateStore,
    streams: Arc<dyn PeerStreams>,
    sessions: CommandNumbers,
    status: watch::Sender<RaftStatus>,
    leader: watch::Sender<Option<PeerId>>,
    /// Reason why openraft stopped unexpectedly.
    failure: watch::Sender<Option<String>>,
    members: MemberPublisher,
    clock_check: OnceLock<ClockCheck>,
    state_check: StateCheck,
    events: EventLog,
    mirrors: Mirrors,
    /// Highest epoch of the cluster that this peer knows.
    highest_known_epoch: watch::Sender<Epoch>,
    /// Later epoch that a member claims although this peer has a quorum.
    disputed_epoch: watch::Sender<Option<Epoch>>,
}

impl Shared {
    fn identity(&self) -> Option<ClusterIdentity> {
        self.members.borrow().identity
    }
}

impl Deref for Inner {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").finish_non_exhaustive()
    }
}

impl Consensus {
    /// Returns the state of this peer.
    #[must_use]
    pub fn state(&self) -> &StateStore {
        &self.0.state
    }

    #[doc(hidden)]
    #[must_use]
    pub fn dropped_pins(&self) -> &DroppedPins {
        &self.0.log_store.dropped
    }

    /// Returns the data directory.
    #[must_use]
    pub fn data_dir(&self) -> &DataDir {
        &self.0.data_dir
    }

    /// Returns the place for temporary files.
    #[doc(hidden)]
    #[must_use]
    pub fn scratch(&self) -> Scratch {
        Scratch::new(&self.0.env, self.0.data_dir.path())
    }

    /// Returns the time spent on writing and on syncing the log.
    #[must_use]
    pub fn log_write_times(&self) -> (StageTotals, StageTotals) {
        self.0.log.write_times()
    }

    /// Returns a watch of the Raft status.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.0.status.subscribe()
    }

    /// Returns a watch of the leader. Unlike the status, it does not change with each log entry.
    #[must_use]
    pub fn leader(&self) -> watch::Receiver<Option<PeerId>> {
        self.0.leader.subscribe()
    }

    /// Waits until Raft stops unexpectedly, and returns the reason. The peer must restart, because
    /// only a new start detects what the disk contains.
    pub async fn wait_for_failure(&self) -> String {
        wait_for_value(self.0.failure.subscribe()).await
    }

    /// Returns the cluster of this peer, or `None` before the peer has formed or joined one.
    #[must_use]
    pub fn identity(&self) -> Option<ClusterIdentity> {
        self.0.identity()
    }

    /// Returns the epoch of the cluster, or 0 without a cluster.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.identity().map_or(Epoch(0), |i| i.epoch)
    }

    /// Returns the reason if the cluster continues in a later epoch without this peer. The peer
    /// then rejects all writes.
    #[must_use]
    pub fn fenced(&self) -> Option<Fenced> {
        self.0.fenced()
    }

    /// Returns a watch of the later epoch that a member claims although this peer has a quorum.
    pub fn disputed_epoch(&self) -> watch::Receiver<Option<Epoch>> {
        self.0.disputed_epoch.subscribe()
    }

    /// Returns the comparison of the state with the other members.
    #[must_use]
    pub fn state_check(&self) -> &StateCheck {
        &self.0.state_check
    }

    /// Returns the recent events of the cluster.
    pub fn events(&self) -> &EventLog {
        &self.0.events
    }

    /// Returns the records of a kind in the applied state, and their later changes.
    pub fn records<R: Record>(&self) -> watch::Receiver<R::Mirror> {
        self.0.mirrors.subscribe::<R>()
    }

    /// Returns the tokens of the cluster.
    pub fn tokens(&self) -> Arc<TokenList> {
        Arc::new(TokenList(self.records::<AccessToken>().borrow().clone()))
    }

    /// Returns the websites in the applied state, in the order of their hosts.
    pub fn sites(&self) -> watch::Receiver<Arc<[Site]>> {
        self.records::<Site>()
    }

    /// Returns the IPNS names in the applied state.
    pub fn names(&self) -> watch::Receiver<Arc<NameTable>> {
        self.records::<Name>()
    }

    /// Returns the denylist in the applied state.
    pub fn denied(&self) -> watch::Receiver<DeniedHashes> {
        self.records::<DenyRule>()
    }

    /// Returns a watch of the cluster and its members.
    #[must_use]
    pub fn members(&self) -> MemberWatch {
        self.0.members.subscribe()
    }

    /// Returns the source of the numbers for all commands of this peer.
    #[must_use]
    pub fn sessions(&self) -> &CommandNumbers {
        &self.0.sessions
    }

    /// Sets the check whether a majority of the members confirms the wall clock of this peer. While
    /// it returns false, this peer as leader does not move the log time to its wall clock. Only the
    /// first call has an effect.
    pub fn set_clock_check(&self, is_confirmed: impl Fn() -> bool + Send + Sync + 'static) {
        let _ = self.0.clock_check.set(Box::new(is_confirmed));
    }

    fn running(&self) -> Option<Arc<RunningRaft>> {
        self.0.running.borrow().clone()
    }

    /// Commits a command and returns its result. Fails on peers that do not lead. `session`
    /// identifies the command across retries.
    pub async fn propose(
        &self,
        session: Session,
        command: Command,
        deadline: Instant,
    ) -> Result<Committed, WriteError> {
        let raft = self.running().ok_or_else(not_running)?;
        // Covers the replication to a quorum and the state machine.
        let span = tracing::info_span!(target: spans::TARGET, "log");
        let command = SessionCommand { session, command };
        let committed = raft.proposer.propose(command, deadline);
        committed.instrument(span).await
    }

    /// Removes a member from the state, after the quorum no longer needs its vote. Fails on peers
    /// that do not lead, and on the member itself. If the member must be `empty`, the removal also
    /// fails while pins are allocated to the member.
    pub async fn remove_member(
        &self,
        peer: PeerId,
        empty: bool,
        deadline: Instant,
    ) -> Result<Committed, WriteError> {
        let raft = self.running().ok_or_else(not_running)?;
        if peer == self.0.streams.local() {
            return Err(WriteError::NotLeader { leader: None });
        }
        let voted = async {
            let change = raft.membership_change.lock().await;
            membership::withdraw_vote(&raft, &peer).await?;
            Ok(change)
        };
        // The lock prevents that the member gets another vote before its removal.
        let _change = timeout_at(deadline, voted).await.unwrap_or_else(|_| {
            let reason = "timeout for the change of the voters before the removal";
            Err(WriteError::Unavailable(reason.into()))
        })?;
        let force = !empty;
        let removal = Command::RemoveMember { peer, force };
        // Until the next check of the members, the heartbeats tell the peer that the removal is
        // committed.
        raft.propose_internal(removal, deadline).await
    }

    /// Waits until this peer has applied all entries that were committed before the call. Works on
    /// any peer.
    pub async fn read_barrier(&self, deadline: Instant) -> Result<LogIndex, BarrierError> {
        let raft = self.running().ok_or(BarrierError::NotRunning)?;
        let index = raft.read_index(deadline).await?;
        if !is_injected(Mutation::ReadWithoutWait) {
            raft.wait_applied(index, deadline).await?;
        }
        Ok(index)
    }

    /// Waits until this peer has applied `index`.
    pub async fn wait_applied(
        &self,
        index: LogIndex,
        deadline: Instant,
    ) -> Result<(), BarrierError> {
        let raft = self.running().ok_or(BarrierError::NotRunning)?;
        raft.wait_applied(index, deadline).await
    }

    /// Opens the files of the peer. Starts Raft if the peer is a member of a cluster.
    pub async fn open(
        config: ConsensusConfig,
        env: Env,
        streams: Arc<dyn PeerStreams>,
    ) -> Result<Self, StorageError> {
        let files = ConsensusFiles::open(&env, &config.config_dir).await?;
        let boot = files.next_boot().await?;
        let dropped = DroppedPins::open(files.data_dir.file("dropped-pins"), &env).await;
        let log_store = LogStore::new(files.log.clone(), &files.recovered, dropped)
            .map_err(StorageError::io(&files.data_dir.file(DataDir::RAFT_LOG)))?;
        let members = streams.members();
        let applied = *files.state.applied().borrow();
        let running = watch::Sender::new(None);
        let intent = watch::Sender::default();
        let accept_tasks = raft::server::start(&*streams, &running.subscribe(), intent.subscribe());
        let consensus = Self(Arc::new(Inner {
            shared: Arc::new(Shared {
                config,
                env,
                data_dir: files.data_dir,
                log: files.log,
                log_store,
                state: files.state,
                sessions: CommandNumbers::new(streams.local(), boot),
                streams,
                status: watch::Sender::default(),
                leader: watch::Sender::default(),
                failure: watch::Sender::new(None),
                state_check: StateCheck::new(members.subscribe()),
                events: EventLog::new(applied.index, applied.log_time),
                mirrors: Mirrors::default(),
                members,
                clock_check: OnceLock::new(),
                highest_known_epoch: watch::Sender::new(files.highest_known_epoch),
                disputed_epoch: watch::Sender::new(None),
            }),
            lifecycle: tokio::sync::Mutex::new(()),
            running,
            intent,
            tasks: Mutex::default(),
            accept_tasks: Mutex::new(accept_tasks),
        }));
        if let Some(identity) = files.identity {
            let identity = consensus.with_state_epoch(identity).await?;
            let shared = &consensus.0.shared;
            shared.data_dir.set_identity(&shared.env, identity).await?;
            consensus.start(identity).await?;
        }
        Ok(consensus)
    }
}
