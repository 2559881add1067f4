//! Raft status of this peer, derived from openraft's metrics.

use std::{collections::BTreeSet, mem::take, sync::Arc};

use ipfs_cluster_protocol::{
    id::{LogIndex, PeerId},
    mutation::{Mutation, is_injected},
};
use openraft::{ServerState, async_runtime::WatchReceiver, error::Fatal};
use tokio::time::Instant;

use super::{Consensus, raft::RaftMetrics, running::RunningRaft};

/// Raft role of this peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// Raft is not running.
    #[default]
    Stopped,
    /// The peer accepts writes.
    Leader,
    /// The peer votes.
    Follower,
    /// The peer requests votes.
    Candidate,
    /// The peer receives the log without a vote.
    Learner,
}

/// Raft status of this peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// Role of this peer.
    pub role: Role,
    /// Current leader, if known.
    pub leader: Option<PeerId>,
    /// Current term.
    pub term: u64,
    /// Last entry in the log of this peer.
    pub last_index: LogIndex,
    /// Last entry that a quorum has stored.
    pub committed: LogIndex,
    /// Last entry that this peer has applied.
    pub applied: LogIndex,
    /// Voters of the cluster.
    pub voters: BTreeSet<PeerId>,
    /// Peers that receive the log and may become voters.
    pub learners: BTreeSet<PeerId>,
    /// Whether the state may be older than before the last stop of this peer.
    pub recovering: bool,
}

impl Default for RaftStatus {
    fn default() -> Self {
        Self {
            role: Role::Stopped,
            leader: None,
            term: 0,
            last_index: LogIndex(0),
            committed: LogIndex(0),
            applied: LogIndex(0),
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            recovering: true,
        }
    }
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        _ => Role::Stopped,
    }
}

type VotersAndLearners = (BTreeSet<PeerId>, BTreeSet<PeerId>);

fn voters_and_learners(m: &RaftMetrics) -> VotersAndLearners {
    let membership = m.membership_config.membership();
    let voters = membership.voter_ids().map(|id| id.peer().clone());
    let learners = membership.learner_ids().map(|id| id.peer().clone());
    (voters.collect(), learners.collect())
}

/// Converts metrics that change with each entry. Voters and learners rarely change.
fn from_metrics(m: &RaftMetrics) -> RaftStatus {
    let index = |id: Option<u64>| LogIndex(id.unwrap_or(0));
    RaftStatus {
        role: match m.running_state {
            Ok(()) => role(m.state),
            Err(_) => Role::Stopped,
        },
        leader: m.current_leader.as_ref().map(|id| id.peer().clone()),
        term: m.current_term,
        last_index: index(m.last_log_index),
        committed: index(m.cluster_committed.map(|id| id.index)),
        applied: index(m.last_applied.map(|id| id.index)),
        ..RaftStatus::default()
    }
}

impl RaftStatus {
    /// Returns whether this peer leads and has recovered its state.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader && !self.recovering
    }

    /// Updates the values that openraft reports, and returns whether any of them changed. Another
    /// task updates `recovering`.
    fn update(&mut self, reported: Self, members: Option<VotersAndLearners>) -> bool {
        let old = (take(&mut self.voters), take(&mut self.learners));
        let mut new = Self {
            recovering: self.recovering,
            ..reported
        };
        let changed = *self != new || members.as_ref().is_some_and(|members| *members != old);
        (new.voters, new.learners) = members.unwrap_or(old);
        *self = new;
        changed
    }
}

impl Consensus {
    /// Returns whether a quorum needs majorities of both the old and the new voters. [`RaftStatus::voters`]
    /// then contains all of them.
    #[must_use]
    pub fn is_changing_voters(&self) -> bool {
        self.running().is_some_and(|running| {
            let stored = running
                .raft
                .metrics()
                .borrow_watched()
                .membership_config
                .clone();
            stored.membership().get_joint_config().len() > 1
        })
    }

    /// Returns whether a leader confirms before `deadline` that it has a quorum.
    pub async fn has_quorum(&self, deadline: Instant) -> bool {
        let Some(running) = self.running() else {
            return false;
        };
        let status = self.status().borrow().clone();
        match status.role {
            Role::Stopped => false,
            Role::Leader => !running.proposer.has_lost_quorum(),
            _ => status.leader.is_some() && running.read_index(deadline).await.is_ok(),
        }
    }
}

/// Updates the status until openraft stops. If openraft stops because of an error, reports the
/// failure.
pub(super) async fn run(running: Arc<RunningRaft>) {
    let mut metrics = running.raft.metrics();
    let mut last_membership = None;
    loop {
        let (new, members, running_state) = {
            let m = metrics.borrow_watched();
            let membership = Some(*m.membership_config.log_id());
            let members = (last_membership != membership).then(|| voters_and_learners(&m));
            last_membership = membership;
            (from_metrics(&m), members, m.running_state.clone())
        };
        let leader = new.leader.clone();
        running
            .status
            .send_if_modified(|status| status.update(new, members));
        if *running.leader.borrow() != leader {
            running.leader.send_replace(leader);
        }
        if running_state.is_err() || metrics.changed().await.is_err() {
            running.status.send_modify(|s| s.role = Role::Stopped);
            if let Err(e @ (Fatal::StorageError(_) | Fatal::Panicked)) = running_state {
                let failure = format!("Raft stopped: {e}; check the disk, then restart the peer");
                running.failure.send_replace(Some(failure));
            }
            return;
        }
    }
}

/// Clears `recovering` once the state is at least as recent as before the last stop.
pub(super) async fn wait_for_recovery(running: Arc<RunningRaft>) {
    let recovered = is_injected(Mutation::ReadBeforeRecovery)
        || running.raft.wait_for_recovery(None).await.is_ok();
    running.history.wait_until_accepted().await;
    if recovered {
        running.status.send_modify(|s| s.recovering = false);
    }
}
