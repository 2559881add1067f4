//! Changes the members and voters of the cluster while this peer leads.
//!
//! The leader commits the first entries of a new cluster, sends the log to new members, removes
//! former members and keeps the number of voters odd. `plan` selects the next change. `admission`
//! and `join` are the two sides of an admission, and `membership_check` detects the removal of this
//! peer.

pub(super) mod admission;
pub(super) mod formation;
pub(super) mod inquiry;
pub(super) mod join;
pub(super) mod membership_check;
pub(super) mod plan;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_protocol::{
    command::Command,
    id::PeerId,
    mutation::announced_level,
    rpc::WriteError,
    state::{StateHeader, query},
};
use openraft::{
    ChangeMembers, EmptyNode, Instant as _, Precondition, async_runtime::WatchReceiver,
};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use self::plan::{VoterChange, VoterView};
use super::{raft::NodeId, running::RunningRaft, status::RaftStatus};
use crate::storage::ReadError;

/// Number of missing entries up to which a peer counts as caught up.
const CAUGHT_UP_LAG_MAX: u64 = 512;
/// Pause between two checks of the members.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for a command of the membership task.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum age of the last response of a peer that can vote.
const HEALTHY_WITHIN: Duration = Duration::from_secs(2);
/// Pause between two checks whether the peers have responded to a new heartbeat.
const RESPONSE_INTERVAL: Duration = Duration::from_millis(10);
/// Silence after which the leader replaces a voter.
const DEAD_AFTER: Duration = Duration::from_secs(30);
/// Minimum interval between two replacements that only spread the voters over failure domains.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(600);
/// Time limit for a change of the voters.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Times of the leadership of this peer.
#[derive(Debug, Default)]
struct Leadership {
    /// Start of the current leadership.
    since: Option<Instant>,
    /// Time at which this peer last replaced a voter to spread the voters over failure domains.
    rebalanced_at: Option<Instant>,
}

impl Leadership {
    /// Returns whether this peer has led long enough to consider a voter without any response dead.
    fn is_long_term(&self) -> bool {
        self.since.is_some_and(|since| since.elapsed() > DEAD_AFTER)
    }

    /// Returns whether the leader may replace a voter only to spread the voters over failure
    /// domains. A new leader does not know when the previous one did so, and waits for the whole
    /// interval.
    fn may_rebalance(&self) -> bool {
        let has_elapsed = |since: Instant| since.elapsed() >= REBALANCE_INTERVAL;
        self.since.is_some_and(has_elapsed) && self.rebalanced_at.is_none_or(has_elapsed)
    }
}

/// Updates the members and voters while this peer leads. Runs until Raft stops.
pub(super) async fn run(running: Arc<RunningRaft>) {
    let mut status = running.status.subscribe();
    let mut leadership = Leadership::default();
    loop {
        if !status.borrow_and_update().is_leader() {
            leadership.since = None;
        }
        if status.wait_for(RaftStatus::is_leader).await.is_err() {
            return;
        }
        leadership.since.get_or_insert_with(Instant::now);
        tokio::select! {
            biased;
            () = running.membership_wakeup.notified() => {}
            () = sleep(CHECK_INTERVAL) => {}
        }
        if !running.status.borrow().is_leader() || running.fenced().is_some() {
            continue;
        }
        if let Err(e) = update_membership(&running, &mut leadership).await {
            warn!(error = e, "failed to update Raft membership");
        }
    }
}

async fn update_membership(
    running: &RunningRaft,
    leadership: &mut Leadership,
) -> Result<(), String> {
    commit_first_entries(running).await?;
    let _change = running.membership_change.lock().await;
    let planned = plan_change(running, leadership, plan::next_change).await;
    let Some((view, Some(change))) = planned.map_err(|e| e.to_string())? else {
        return Ok(());
    };
    if matches!(change, VoterChange::RebalanceVoters { .. }) {
        leadership.rebalanced_at = Some(Instant::now());
    }
    info!(?change, "changing Raft membership");
    let changed = timeout(CHANGE_TIMEOUT, apply_change(running, &view, change)).await;
    changed.unwrap_or_else(|_| Err("timeout".into()))
}

/// Takes the vote of a member before its removal. The member stops as soon as it has applied the
/// removal, and the quorum must not need it then. The caller holds the lock of the membership
/// changes, so that the member does not get another vote.
pub(super) async fn withdraw_vote(running: &RunningRaft, peer: &PeerId) -> Result<(), WriteError> {
    let unavailable = |e: String| {
        WriteError::Unavailable(format!(
            "failed to change the voters before the removal: {e}"
        ))
    };
    let leadership = Leadership::default();
    loop {
        let planned = plan_change(running, &leadership, |view| plan::withdraw_vote(view, peer));
        let Some((view, change)) = planned.await.map_err(|e| unavailable(e.to_string()))? else {
            return Err(WriteError::NotLeader { leader: None });
        };
        let Some(change) = change else {
            return Ok(());
        };
        if change.needs_responses() && !view.has_quorum() {
            return Err(unavailable("too few voters respond".to_owned()));
        }
        info!(?change, "changing Raft membership before a removal");
        let changed = apply_change(running, &view, change);
        changed.await.map_err(unavailable)?;
    }
}

/// Returns the leader's view and the change that `plan` selects, or `None` if this peer no longer
/// leads.
///
/// A peer that has just crashed still counts as healthy. New voters that need this peer would have
/// no quorum, and could not undo the change. So the change rests on new responses.
async fn plan_change(
    running: &RunningRaft,
    leadership: &Leadership,
    plan: impl Fn(&VoterView) -> Option<VoterChange>,
) -> Result<Option<(VoterView, Option<VoterChange>)>, ReadError> {
    let Some(view) = voter_view(running, leadership).await? else {
        return Ok(None);
    };
    let change = plan(&view);
    if !change.as_ref().is_some_and(VoterChange::needs_responses) {
        return Ok(Some((view, change)));
    }
    wait_for_responses(running).await;
    let view = voter_view(running, leadership).await?;
    Ok(view.map(|view| {
        let change = plan(&view);
        (view, change)
    }))
}

/// Waits until each peer has responded to a new heartbeat or no longer counts as healthy. This takes
/// at most [`HEALTHY_WITHIN`].
async fn wait_for_responses(running: &RunningRaft) {
    let started_at = Instant::now();
    // The next periodic heartbeat replaces a failed one.
    let _ = running.raft.trigger().heartbeat().await;
    let is_pending = || {
        let metrics = running.raft.metrics();
        let metrics = metrics.borrow_watched();
        let heartbeats = metrics.heartbeat.iter().flatten();
        let others = heartbeats.filter(|(id, _)| **id != running.node_id);
        let mut ages = others.filter_map(|(_, sent_at)| Some(sent_at.as_ref()?.elapsed()));
        ages.any(|age| age > started_at.elapsed() && age <= HEALTHY_WITHIN)
    };
    while is_pending() {
        sleep(RESPONSE_INTERVAL).await;
    }
}

/// Commits the first commands of a new cluster.
async fn commit_first_entries(running: &RunningRaft) -> Result<(), String> {
    let read = running.state.read(|state| {
        let members = query::members(state)?.len();
        Ok((StateHeader::load(state)?.cluster, members))
    });
    let (cluster, members) = read.await.map_err(|e| e.to_string())?;
    let Some(identity) = running.identity() else {
        return Ok(());
    };
    let mut commands = Vec::new();
    if cluster.is_none() {
        let (cluster, epoch) = (identity.cluster, identity.epoch);
        commands.push(Command::Init { cluster, epoch });
    }
    if members == 0 {
        commands.push(Command::AddMember {
            peer: running.node_id.peer().clone(),
            incarnation: running.node_id.incarnation(),
            name: running.config.peer_name.clone(),
            labels: BTreeMap::new(),
        });
        // A new cluster has no member with an older version.
        let level = announced_level();
        commands.push(Command::RaiseFeatureLevel { level });
    }
    for command in commands {
        let committed = running.propose_internal(command, Instant::now() + COMMAND_TIMEOUT);
        committed.await.map_err(|e| e.to_string())?;
    }
    Ok(())
}

/// Returns the leader's view of the voters, or `None` if this peer no longer leads.
async fn voter_view(
    running: &RunningRaft,
    leadership: &Leadership,
) -> Result<Option<VoterView>, ReadError> {
    let members = running.state.read(|state| query::members(state)).await?;
    let metrics = running.raft.metrics().borrow_watched().clone();
    let (Some(heartbeat), Some(replication)) = (&metrics.heartbeat, &metrics.replication) else {
        return Ok(None);
    };
    let membership = metrics.membership_config.membership();
    let mut view = VoterView {
        leader: running.node_id.clone(),
        leaving: running.is_leaving(),
        removing: BTreeSet::new(),
        may_rebalance: leadership.may_rebalance(),
        joint: membership.get_joint_config().len() > 1,
        voters: membership.voter_ids().collect(),
        learners: membership.learner_ids().collect(),
        members: BTreeMap::new(),
        healthy: BTreeSet::from([running.node_id.clone()]),
        dead: BTreeSet::new(),
        caught_up: BTreeSet::from([running.node_id.clone()]),
    };
    for m in members {
        if m.is_removing() {
            view.removing.insert(m.peer.clone());
        }
        view.members.insert(m.peer, (m.incarnation, m.labels));
    }
    for (id, acked) in heartbeat {
        match acked.as_ref().map(|at| at.elapsed()) {
            Some(ago) if ago <= HEALTHY_WITHIN => {
                view.healthy.insert(id.clone());
            }
            Some(ago) if ago <= DEAD_AFTER => {}
            Some(_) => {
                view.dead.insert(id.clone());
            }
            // A leader only knows the responses since its election.
            None if leadership.is_long_term() => {
                view.dead.insert(id.clone());
            }
            None => {}
        }
    }
    let last = metrics.last_log_index.unwrap_or(0);
    for (id, matched) in replication {
        if matched.is_some_and(|m| m.index + CAUGHT_UP_LAG_MAX >= last) {
            view.caught_up.insert(id.clone());
        }
    }
    Ok(Some(view))
}

async fn apply_change(
    running: &RunningRaft,
    view: &VoterView,
    change: VoterChange,
) -> Result<(), String> {
    let one = |id: NodeId| BTreeSet::from([id]);
    let node = |id: NodeId| BTreeMap::from([(id, EmptyNode::new())]);
    let (change, retain) = match change {
        VoterChange::TransferLeadership(to) => {
            let transferred = running.raft.trigger().transfer_leader(to).await;
            return transferred.map_err(|e| e.to_string());
        }
        // An empty change completes the pending one.
        VoterChange::LeaveJoint => (ChangeMembers::AddVoterIds(BTreeSet::new()), false),
        VoterChange::AddLearner(id) => (ChangeMembers::AddNodes(node(id)), true),
        VoterChange::RemoveNode(id) if view.learners.contains(&id) => {
            (ChangeMembers::RemoveNodes(one(id)), true)
        }
        VoterChange::RemoveNode(id) => (ChangeMembers::RemoveVoters(one(id)), false),
        VoterChange::ReplaceIncarnation { out, with } => {
            let leaves = if view.learners.contains(&out) {
                ChangeMembers::RemoveNodes(one(out))
            } else {
                ChangeMembers::RemoveVoters(one(out))
            };
            let batch = vec![leaves, ChangeMembers::AddNodes(node(with))];
            (ChangeMembers::Batch(batch), false)
        }
        VoterChange::ReplaceVoter { out, with } | VoterChange::RebalanceVoters { out, with } => {
            let stays = view.members.contains_key(out.peer());
            let batch = vec![
                ChangeMembers::AddVoterIds(one(with)),
                ChangeMembers::RemoveVoters(one(out)),
            ];
            (ChangeMembers::Batch(batch), stays)
        }
        VoterChange::AddVoters(ids) => (ChangeMembers::AddVoterIds(ids), true),
        VoterChange::RemoveVoters(ids) => (ChangeMembers::RemoveVoters(ids), true),
    };
    let metrics = running.raft.metrics().borrow_watched().clone();
    let unchanged = [Precondition::LastMembershipLogId {
        last_membership_log_id: *metrics.membership_config.log_id(),
    }];
    let changed = running.raft.change_membership_if(change, retain, unchanged);
    changed.await.map(drop).map_err(|e| e.to_string())
}
