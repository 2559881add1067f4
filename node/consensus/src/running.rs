//! Starts and stops openraft, and proposes commands while it runs.
//!
//! [`RunningRaft`] contains openraft and the data that its tasks share, from one start to the next
//! stop. Before a planned stop, a leader transfers the leadership to another voter.

use std::{collections::BTreeMap, io, ops::Deref, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_protocol::{
    command::{Command, SessionCommand},
    id::{Incarnation, LogIndex, PeerId},
    mutation::{Mutation, is_injected},
    rpc::WriteError,
    state::StateHeader,
};
use ipfs_cluster_runtime::member_watch::ClusterIdentity;
use openraft::{EmptyNode, Instant as _, async_runtime::WatchReceiver};
use tokio::{
    sync::{Mutex, Notify, Semaphore, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::warn;

use super::{
    Consensus, Shared, fence,
    history::{self, History},
    membership::{self, membership_check},
    raft::{
        self, NodeId, Raft,
        commit_notice::RecentWriters,
        compaction, election, full_disk,
        known_entries::KnownEntries,
        network::NetworkFactory,
        proposer::{Committed, Proposer, not_running},
        server,
        state_machine::StateMachine,
        wire::{RaftRequest, RaftResponse},
    },
    status::{self, Role},
};
use crate::storage::StorageError;

/// Pause between two requests for the read index while no leader responds.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Time limit for one request for the read index. A lost leader must not use up the whole deadline.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum age of the last response of a voter that can become leader immediately.
const SUCCESSOR_SILENCE_MAX: Duration = Duration::from_secs(2);
/// Time limit for the transfer of the leadership before a planned stop. If all peers stop at the
/// same time, each one waits for a peer that is about to stop.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time that the next leader has to remove a peer that transferred its leadership. Without a removal,
/// the peer can lead again.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum time for which a removed peer still votes.
const VOTE_END_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for which a stop waits for the current work of the state machine.
const STATE_MACHINE_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// openraft between a start and the next stop, with the data that its tasks share.
pub(super) struct RunningRaft {
    shared: Arc<Shared>,
    pub(super) raft: Raft,
    pub(super) node_id: NodeId,
    pub(super) factory: NetworkFactory,
    pub(super) proposer: Proposer,
    pub(super) history: Arc<History>,
    /// Held during a change of the members, so that changes do not overlap.
    pub(super) membership_change: Mutex<()>,
    /// Wakes the membership task before its next check.
    pub(super) membership_wakeup: Notify,
    /// Time until which this peer must not lead, because it is about to leave the cluster.
    leaving_until: parking_lot::Mutex<Option<Instant>>,
    /// Permits for checks of unknown peers.
    pub(super) membership_checks: Semaphore,
    /// See [`StateMachine::has_stopped`].
    pub(super) has_stopped: watch::Sender<bool>,
}

impl Deref for RunningRaft {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// Error of a read that waits for committed entries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// No leader confirmed in time which entries are committed.
    #[error("no confirmation by a leader with a quorum")]
    NoQuorum,
    /// This peer has not applied the index in time.
    #[error("log index {0} not applied in time")]
    NotApplied(LogIndex),
    /// Raft is not running, for example because the peer is not a member of a cluster.
    #[error("Raft is not running on this peer")]
    NotRunning,
}

impl RunningRaft {
    /// Commits a command that no client requested.
    pub(super) async fn propose_internal(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Committed, WriteError> {
        let number = self.sessions.next();
        let session = number.session();
        let command = SessionCommand { session, command };
        self.proposer.propose(command, deadline).await
    }

    /// Returns whether this peer is about to leave the cluster.
    pub(super) fn is_leaving(&self) -> bool {
        let until = *self.leaving_until.lock();
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns the leader that openraft follows.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.raft.metrics().borrow_watched().current_leader.clone()
    }

    /// Returns the responding voter with the most complete log, if this peer leads.
    fn successor(&self) -> Option<NodeId> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let (replication, heartbeat) = (metrics.replication?, metrics.heartbeat?);
        let responds = |id: &NodeId| {
            let acked = heartbeat.get(id).and_then(Option::as_ref);
            acked.is_some_and(|at| at.elapsed() < SUCCESSOR_SILENCE_MAX)
        };
        let voters = metrics.membership_config.membership().voter_ids();
        voters
            .filter(|id| *id != self.node_id && responds(id))
            .max_by_key(|id| replication.get(id).copied().flatten())
    }

    /// Starts to transfer the leadership, if this peer leads and another voter can take it. Returns
    /// this voter.
    pub(super) async fn offer_leadership(&self) -> Option<NodeId> {
        let successor = self.successor()?;
        let offered = self.raft.trigger().transfer_leader(successor.clone()).await;
        if let Err(e) = offered {
            warn!(error = %e, "failed to transfer leadership");
            return None;
        }
        Some(successor)
    }

    /// Returns the index that this peer has to apply to read all entries committed before the call.
    pub(super) async fn read_index(&self, deadline: Instant) -> Result<LogIndex, BarrierError> {
        loop {
            let response = timeout_at(deadline, self.request_read_index(deadline)).await;
            match response {
                Ok(Some(index)) => return Ok(LogIndex(index)),
                Ok(None) if Instant::now() + RETRY_INTERVAL < deadline => {}
                Ok(None) | Err(_) => return Err(BarrierError::NoQuorum),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn request_read_index(&self, deadline: Instant) -> Option<u64> {
        if is_injected(Mutation::StaleReadAsLinearizable) {
            return Some(self.state.applied().borrow().index.0);
        }
        let leader = self.leader()?;
        if leader == self.node_id {
            return server::read_index(&self.raft).await;
        }
        let deadline = deadline.min(Instant::now() + READ_INDEX_TIMEOUT);
        let response = self
            .factory
            .request(&leader, RaftRequest::ReadIndex, deadline);
        match response.await {
            Ok(RaftResponse::ReadIndex(index)) => index,
            _ => None,
        }
    }

    /// Waits until this peer has applied `index`.
    pub(super) async fn wait_applied(
        &self,
        index: LogIndex,
        deadline: Instant,
    ) -> Result<(), BarrierError> {
        let mut applied = self.state.applied();
        let reached = applied.wait_for(|a| a.index >= index);
        match timeout_at(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(BarrierError::NotRunning),
            Err(_) => Err(BarrierError::NotApplied(index)),
        }
    }
}

impl Consensus {
    /// Returns the identity with the epoch of the state, which may be later than the stored one.
    pub(super) async fn with_state_epoch(
        &self,
        identity: ClusterIdentity,
    ) -> Result<ClusterIdentity, StorageError> {
        let path = self.0.data_dir.path();
        let header = self.0.state.read(|state| StateHeader::load(state)).await;
        let header = header.map_err(|e| StorageError::io(path)(io::Error::other(e)))?;
        if let Some(found) = header.cluster.filter(|c| *c != identity.cluster) {
            return Err(StorageError::OtherCluster {
                path: path.to_path_buf(),
                found,
                expected: identity.cluster,
            });
        }
        Ok(ClusterIdentity {
            epoch: identity.epoch.max(header.epoch),
            ..identity
        })
    }

    /// Starts openraft and its tasks.
    pub(super) async fn start(&self, identity: ClusterIdentity) -> Result<(), StorageError> {
        let members = &self.0.members;
        members.send_modify(|list| Arc::make_mut(list).set_identity(identity));
        let started = self.start_raft(identity).await;
        started.map_err(StorageError::io(self.0.data_dir.path()))
    }

    /// The box keeps the crates of the callers from compiling openraft again.
    fn start_raft(&self, identity: ClusterIdentity) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let shared = &self.0.shared;
            shared.sessions.set_incarnation(identity.incarnation);
            let reset = shared.state_check.reset(&shared.state).await;
            reset.map_err(io::Error::other)?;
            let node_id = NodeId::new(shared.streams.local(), identity.incarnation);
            let factory = NetworkFactory {
                streams: shared.streams.clone(),
                incarnation: identity.incarnation,
                writers: RecentWriters::default(),
                known_entries: KnownEntries::default(),
                state: shared.state.clone(),
            };
            let config = Arc::new(raft::config().map_err(io::Error::other)?);
            let has_stopped = watch::Sender::new(false);
            let machine = StateMachine {
                store: shared.state.clone(),
                local_peer: shared.streams.local(),
                members: shared.members.clone(),
                state_check: shared.state_check.clone(),
                events: shared.events.clone(),
                mirrors: shared.mirrors.clone(),
                has_stopped: has_stopped.subscribe(),
            };
            // The server must know the members before it accepts the first stream.
            machine.publish_members().await?;
            machine.load_records().await?;
            let log = shared.log_store.clone();
            let raft = Raft::new(node_id.clone(), config, factory.clone(), log, machine).await;
            let raft = raft.map_err(io::Error::other)?;
            let is_initialized = raft.is_initialized().await.map_err(io::Error::other)?;
            if identity.incarnation == Incarnation(1) && !is_initialized {
                let first = BTreeMap::from([(node_id.clone(), EmptyNode::new())]);
                raft.initialize(first).await.map_err(io::Error::other)?;
            }
            let running = Arc::new(RunningRaft {
                shared: shared.clone(),
                proposer: Proposer::start(raft.clone(), shared.clone(), factory.writers.clone()),
                raft,
                node_id,
                factory,
                history: Arc::new(History::new()),
                membership_change: Mutex::new(()),
                membership_wakeup: Notify::new(),
                leaving_until: parking_lot::Mutex::default(),
                membership_checks: Semaphore::new(membership_check::CONCURRENT_CHECKS_MAX),
                has_stopped,
            });
            // A new cluster needs its first entries immediately.
            running.membership_wakeup.notify_one();
            let mut tasks = JoinSet::new();
            tasks.spawn(status::run(running.clone()));
            tasks.spawn(status::wait_for_recovery(running.clone()));
            tasks.spawn(history::run(running.clone()));
            tasks.spawn(election::run(running.clone()));
            tasks.spawn(membership::run(running.clone()));
            tasks.spawn(membership_check::run(running.clone()));
            tasks.spawn(fence::watch_epochs(running.clone()));
            tasks.spawn(compaction::run(running.clone()));
            tasks.spawn(full_disk::run(running.clone()));
            *self.0.tasks.lock() = tasks;
            self.0.running.send_replace(Some(running));
            Ok(())
        })
    }

    /// Transfers the leadership if this peer leads. Returns when another peer leads or after
    /// `LEADERSHIP_TRANSFER_TIMEOUT`.
    pub async fn transfer_leadership(&self) {
        let Some(running) = self.running() else {
            return;
        };
        let Some(successor) = running.offer_leadership().await else {
            return;
        };
        let mut status = self.status();
        let transferred = status.wait_for(|s| s.role != Role::Leader && s.leader.is_some());
        if timeout(LEADERSHIP_TRANSFER_TIMEOUT, transferred)
            .await
            .is_err()
        {
            warn!(%successor, "failed to transfer leadership in time");
        }
    }

    /// Prepares the removal of this peer: the peer transfers its leadership now, and whenever it
    /// becomes leader again within `REMOVAL_TIMEOUT`. If there is no other voter, a learner first
    /// gets a vote. Returns whether another peer leads before `deadline`.
    pub async fn resign_leadership(&self, deadline: Instant) -> bool {
        let Some(running) = self.running() else {
            return false;
        };
        *running.leaving_until.lock() = Some(deadline + REMOVAL_TIMEOUT);
        running.membership_wakeup.notify_one();
        let local = self.0.streams.local();
        let mut status = self.status();
        let another = status.wait_for(|s| s.leader.as_ref().is_some_and(|l| *l != local));
        let resigned = matches!(timeout_at(deadline, another).await, Ok(Ok(_)));
        if !resigned {
            // Without a successor, the cluster still needs this leader.
            *running.leaving_until.lock() = None;
        }
        resigned
    }

    /// Returns whether this peer is about to leave, see [`Self::resign_leadership`].
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.running().is_some_and(|running| running.is_leaving())
    }

    /// Waits until this peer has no vote any more, for at most `VOTE_END_TIMEOUT`. A leader with
    /// an older version removes a member before its vote, and needs the vote for this change.
    pub async fn wait_for_end_of_vote(&self) {
        let local = self.0.streams.local();
        let mut status = self.status();
        let ended = status.wait_for(|s| s.role == Role::Stopped || !s.voters.contains(&local));
        // The leader may stop to send the log before this peer learns of the change.
        let _ = timeout(VOTE_END_TIMEOUT, ended).await;
    }

    /// Waits until the quorum no longer needs a removed member. Fails on peers that do not lead.
    pub async fn wait_until_removed(
        &self,
        peer: &PeerId,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        let running = self.running().ok_or_else(not_running)?;
        running.membership_wakeup.notify_one();
        let mut status = self.status();
        let removed = status.wait_for(|s| {
            s.role != Role::Leader || !(s.voters.contains(peer) || s.learners.contains(peer))
        });
        let unknown = || WriteError::Unknown("the removed peer may still have a vote".into());
        match timeout_at(deadline, removed).await {
            Ok(Ok(s)) if s.role == Role::Leader => {}
            Ok(Ok(s)) => {
                let leader = s.leader.clone();
                return Err(WriteError::NotLeader { leader });
            }
            Ok(Err(_)) | Err(_) => return Err(unknown()),
        }
        // The observed change of the voters may not be committed yet. The membership task holds
        // this lock until then.
        let committed = timeout_at(deadline, running.membership_change.lock()).await;
        committed.map(drop).map_err(|_| unknown())
    }

    /// Stops openraft and its tasks. The tasks stop first, because openraft logs an error for each
    /// later call.
    pub(super) async fn stop(&self) {
        let running = self.0.running.send_replace(None);
        let mut tasks = std::mem::take(&mut *self.0.tasks.lock());
        tasks.shutdown().await;
        let Some(running) = running else {
            return;
        };
        if let Err(e) = running.raft.shutdown().await {
            warn!(error = %e, "failed to stop openraft");
        }
        running.has_stopped.send_replace(true);
        let ended = timeout(STATE_MACHINE_STOP_TIMEOUT, running.has_stopped.closed());
        if ended.await.is_err() {
            warn!("failed to stop state machine in time");
        }
    }

    /// Stops the peer as planned: transfers the leadership, stops openraft, then syncs and closes
    /// both files.
    pub async fn shutdown(&self) {
        let running = self.running();
        // The transfer would interrupt a change of the voters, which openraft logs as an error.
        let _change = match &running {
            Some(running) => {
                let unchanged = running.membership_change.lock();
                timeout(LEADERSHIP_TRANSFER_TIMEOUT, unchanged).await.ok()
            }
            None => None,
        };
        self.transfer_leadership().await;
        let _lifecycle = self.0.lifecycle.lock().await;
        let mut accept_tasks = std::mem::take(&mut *self.0.accept_tasks.lock());
        accept_tasks.shutdown().await;
        self.stop().await;
        self.0.status.send_modify(|s| s.role = Role::Stopped);
        if let Err(e) = self.0.state.close().await {
            warn!(error = %e, "failed to close state file");
        }
        if let Err(e) = self.0.log.close().await {
            warn!(error = %e, "failed to close log file");
        }
    }
}
