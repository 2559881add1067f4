//! Detects a member that returns from an old snapshot of its machine, or that runs twice.
//!
//! Raft assumes that a disk forgets nothing. So members tell each other their last applied entries, at
//! each start and each new connection:
//!
//! | Finding | Effect |
//! |---|---|
//! | a member has applied more than a candidate has | no vote for the candidate, also not its own |
//! | a member has applied more than the only voter has | the voter stops |
//! | two members have applied different entries | they refuse each other, and the only voter stops |
//! | an older process has the same identity | the younger one stops |
//!
//! **Limit:** if all members with the lost entries are down, the others continue without these entries.
//! The difference shows at the return of such a member, by the [`Landmarks`]. The member keeps its pins and blocks.
//! Its last entries before a crash can look uncommitted. Their pins then become [`dropped`](crate::dropped) ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_protocol::id::{Incarnation, PeerId};
use ipfs_cluster_runtime::net::Protocol;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};

use crate::{
    Consensus,
    membership::inquiry::{self, COPIED_IDENTITY, Inquiry},
    raft::{LogId, NodeId, Raft},
    running::RunningRaft,
    storage::Landmarks,
};

/// Time after the start for which elections wait for silent members.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after the start in which a peer that is behind elects only the longest log. It may have forgotten
/// that it committed the end of this log. The limit permits an election without the owner of the log.
const TAIL_TIME: Duration = Duration::from_secs(10);
/// Interval between two checks for a connection, or for the arrival of missing entries.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum pause after a failed comparison. Older members never respond.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// Term and index of an entry, in the order of Raft.
type Position = Option<(u64, u64)>;

fn position(id: Option<LogId>) -> Position {
    id.map(|id| (id.committed_leader_id().term, id.index))
}

/// Last applied entry of this peer, and its term at that time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Committed {
    applied: Position,
    term: u64,
}

impl Committed {
    pub(crate) fn of(raft: &Raft) -> Self {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        Self {
            applied: position(metrics.last_applied),
            term: metrics.current_term,
        }
    }

    /// Returns whether a log with this entry lacks the applied one. Only an earlier leader may do so.
    pub(crate) fn contradicts(&self, leader_term: u64, entry: LogId) -> bool {
        leader_term >= self.term
            && self
                .applied
                .zip(position(Some(entry)))
                .is_some_and(|(own, theirs)| {
                    theirs.1 <= own.1 && theirs.0 > own.0 || theirs.1 >= own.1 && theirs.0 < own.0
                })
    }
}

/// Statement of one member to another.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Claim {
    applied: Position,
    last: Position,
    #[serde(default)]
    history: Landmarks,
    process: u64,
    /// Whether the receiver has applied other entries than the sender.
    differs: bool,
    /// Whether an older process has the identity of the receiver. `None` if the receiver has to ask again.
    is_copy: Option<bool>,
}

#[derive(Debug, Default)]
struct Findings {
    /// Last applied entries of the members with the same history. `None` for an unreachable member.
    applied: BTreeMap<NodeId, Position>,
    differing: BTreeSet<NodeId>,
    /// Longest log among the members that have applied more than this peer had.
    tail: Position,
    /// Whether each member has had its time to respond.
    is_complete: bool,
    /// Whether this peer has to stop.
    has_failed: bool,
}

/// Comparison of this process with the other members.
#[derive(Debug)]
pub(crate) struct History {
    /// Random number of the process.
    pub(crate) process: u64,
    pub(crate) started_at: Instant,
    findings: watch::Sender<Findings>,
}

impl History {
    pub(crate) fn new() -> Self {
        Self {
            process: rand::random(),
            started_at: Instant::now(),
            findings: watch::Sender::default(),
        }
    }

    /// Returns whether a log that ends with this entry has all entries that members have applied.
    pub(crate) fn may_lead(&self, last: Option<LogId>) -> bool {
        let found = self.findings.borrow();
        let has_tail = found.tail <= position(last) || self.started_at.elapsed() >= TAIL_TIME;
        found.is_complete
            && !found.has_failed
            && has_tail
            && found.applied.values().all(|at| *at <= position(last))
    }

    /// Waits until a member has accepted this process. The metrics and writes of a copy would displace
    /// those of the original.
    pub(crate) async fn wait_until_accepted(&self) {
        let is_accepted = |f: &Findings| {
            !f.has_failed && (f.is_complete || f.applied.values().any(Option::is_some))
        };
        let _ = self.findings.subscribe().wait_for(is_accepted).await;
    }

    pub(crate) fn differs(&self, member: &NodeId) -> bool {
        self.findings.borrow().differing.contains(member)
    }

    pub(crate) fn set_differs(&self, member: &NodeId) {
        self.findings.send_modify(|found| {
            found.applied.insert(member.clone(), None);
            if found.differing.insert(member.clone()) {
                tracing::error!(%member, "member has another history, refusing its entries and votes");
            }
        });
    }
}

impl Consensus {
    /// Returns the members that have applied other entries than this peer, or with another result.
    #[doc(hidden)]
    #[must_use]
    pub fn other_histories(&self) -> Vec<PeerId> {
        let mut peers = self.0.state_check.differing();
        if let Some(running) = self.running() {
            peers.extend(
                running
                    .history
                    .findings
                    .borrow()
                    .differing
                    .iter()
                    .map(|id| id.peer().clone()),
            );
        }
        Vec::from_iter(peers)
    }
}

/// Compares this peer with each member, and permits elections. Runs until Raft stops.
pub(crate) async fn run(running: Arc<RunningRaft>) {
    let history = &running.history;
    let (mut members, mut findings) = (running.members.subscribe(), history.findings.subscribe());
    let (mut tasks, mut followed) = (JoinSet::new(), BTreeMap::<NodeId, AbortHandle>::new());
    let mut behind_since = None;
    loop {
        let list = members.borrow_and_update().members.clone().into_iter();
        let others = list.filter(|(peer, _)| peer != running.node_id.peer());
        let others =
            BTreeSet::from_iter(others.map(|(peer, incarnation)| NodeId::new(peer, incarnation)));
        followed
            .extract_if(.., |id, _| !others.contains(id))
            .for_each(|(_, task)| task.abort());
        for id in &others {
            followed
                .entry(id.clone())
                .or_insert_with(|| tasks.spawn(follow(running.clone(), id.clone())));
        }
        history.findings.send_modify(|found| {
            found.applied.retain(|id, _| others.contains(id));
            found.differing.retain(|id| others.contains(id));
            found.is_complete |= found.applied.len() == others.len()
                || history.started_at.elapsed() >= FIRST_ROUND_TIMEOUT;
        });
        findings.mark_unchanged();

        let may_lead = history.may_lead(last_entry(&running.raft).await);
        running.raft.runtime_config().elect(may_lead);
        if may_lead {
            behind_since = None;
        } else if behind_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_DELAY_MAX {
            behind_since = None;
            let found = history.findings.borrow();
            let member = found
                .applied
                .iter()
                .max_by_key(|(_, at)| **at)
                .map(|(id, _)| id.peer().as_str());
            let hint = "keep this member running; if it is lost for good, a restart of the others continues without its last writes";
            tracing::warn!(
                member,
                hint,
                "waiting for committed entries before elections"
            );
        }
        tokio::select! {
            biased;
            _ = members.changed() => {}
            _ = findings.changed() => {}
            Some(_) = tasks.join_next() => {}
            () = sleep(CHECK_INTERVAL), if !may_lead => {}
        }
    }
}

/// Compares this peer with a member after each new connection.
async fn follow(running: Arc<RunningRaft>, member: NodeId) {
    let (streams, peer) = (&running.streams, member.peer());
    if !streams.is_connected(peer) {
        streams.reconnect(peer).await;
    }
    let mut delay = CHECK_INTERVAL;
    loop {
        let is_connected = streams.is_connected(peer);
        let is_compared = is_connected && exchange(&running, &member).await.is_ok();
        if !running
            .history
            .findings
            .borrow()
            .applied
            .contains_key(&member)
        {
            running
                .history
                .findings
                .send_modify(|found| _ = found.applied.entry(member.clone()).or_default());
        }
        if is_compared {
            streams.disconnected(peer).await;
        }
        delay = match is_connected && !is_compared {
            true => RETRY_DELAY_MAX.min(2 * delay),
            false => CHECK_INTERVAL,
        };
        sleep(delay).await;
    }
}

async fn last_entry(raft: &Raft) -> Option<LogId> {
    raft.with_raft_state(|state| state.log_ids.last().copied())
        .await
        .ok()?
}

async fn own_claim(running: &RunningRaft, member: &NodeId) -> Claim {
    Claim {
        last: position(last_entry(&running.raft).await),
        applied: Committed::of(&running.raft).applied,
        process: running.history.process,
        history: running.state.position().history(),
        differs: running.history.differs(member),
        is_copy: Some(false),
    }
}

async fn exchange(running: &RunningRaft, member: &NodeId) -> io::Result<()> {
    let mut stream = running.streams.open(member.peer(), Protocol::Join).await?;
    let own = own_claim(running, member).await;
    let theirs: Claim = inquiry::ask(&mut stream, &Inquiry::History(own.clone())).await?;
    if theirs.is_copy == Some(true) {
        stop(running, COPIED_IDENTITY.to_owned());
    }
    compare(running, member, &theirs).await?;
    let differs = running.history.differs(member);
    if differs && !theirs.differs {
        return Err(io::Error::other(
            "the member does not know the difference yet",
        ));
    }
    let applied = theirs.applied.filter(|_| !differs);
    running.history.findings.send_modify(|found| {
        found.applied.insert(member.clone(), applied);
        if own.last < applied {
            found.tail = found.tail.max(theirs.last);
        }
    });
    theirs
        .is_copy
        .map(drop)
        .ok_or(io::ErrorKind::TimedOut.into())
}

/// Returns whether a member has applied other entries. Stops an only voter that lacks entries of this peer.
pub(crate) async fn finds_difference(running: &RunningRaft, peer: &PeerId) -> bool {
    let Some(incarnation) = running.members.borrow().members.get(peer).copied() else {
        return false;
    };
    let member = NodeId::new(peer.clone(), incarnation);
    // Older versions do not respond.
    let _ = exchange(running, &member).await;
    running.history.differs(&member)
}

pub(crate) async fn respond(
    running: &RunningRaft,
    peer: &PeerId,
    incarnation: Option<Incarnation>,
    theirs: Claim,
) -> io::Result<Claim> {
    // A snapshot can be older than the admission of the sender, so unknown members count, too.
    let member = NodeId::new(
        peer.clone(),
        incarnation.ok_or(io::ErrorKind::PermissionDenied)?,
    );
    let is_known = running.members.borrow().members.get(peer).copied() == incarnation;
    let is_copy = match is_known {
        true => inquiry::is_copy(running, peer, theirs.process).await,
        false => Some(false),
    };
    if is_copy != Some(true) {
        compare(running, &member, &theirs).await?;
    }
    Ok(Claim {
        is_copy,
        ..own_claim(running, &member).await
    })
}

/// Records a difference. Stops this peer if it has lost entries that no leader can send again.
async fn compare(running: &RunningRaft, member: &NodeId, theirs: &Claim) -> io::Result<()> {
    let Some((term, index)) = theirs.applied else {
        return Ok(());
    };
    let own = running.node_id.clone();
    let read = running.raft.with_raft_state(move |state| {
        let votes_alone = state.membership_state.effective().voter_ids().eq([own]);
        let has_written = state.server_state.is_leader() && state.vote_ref().leader_id.term == term;
        (
            position(state.log_ids.last().copied()),
            votes_alone,
            has_written,
        )
    });
    let (last, votes_alone, has_written) = read.await.map_err(io::Error::other)?;
    let differs = theirs.differs || running.state.position().contradicts(&theirs.history);
    let (lacks, peer) = (last.is_none_or(|(_, own)| own < index), member.peer());
    if differs {
        running.history.set_differs(member);
    }
    if votes_alone && (differs || lacks) || has_written && lacks {
        stop(
            running,
            format!(
                "this peer has lost writes that {peer} still has, probably by a return to an old snapshot or backup of \
             its machine; if the other peers have no quorum, stop {peer}, run `ipfs-cluster-service raft recover` \
             there and start it; here, save later pins with `state export`, run `state cleanup`, join with \
             `daemon --bootstrap ADDRESS`, and add these pins with `ipfs-cluster-ctl import`"
            ),
        );
    }
    Ok(())
}

pub(crate) fn stop(running: &RunningRaft, reason: String) {
    running
        .history
        .findings
        .send_modify(|found| found.has_failed = true);
    running.failure.send_replace(Some(reason));
}
