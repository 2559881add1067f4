//! Elects a new leader as soon as the voters have lost the old one.
//!
//! openraft has one election timeout, which has to suit the slowest cluster. It remains as a
//! fallback. Before it expires, each voter checks the leader by its own connection to the leader
//! and by the time since the last message. A voter that lost the leader asks the other voters
//! whether they lost the leader, too. It starts an election only if a majority did. One voter with
//! a broken connection therefore cannot depose a leader.
//!
//! **Invariant:** these elections bypass openraft's leader lease. No read may rely on the lease; see
//! [`read_index`](super::server::read_index).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_runtime::net::Protocol;
use openraft::{
    Instant as _, ServerState,
    async_runtime::WatchReceiver,
    raft::{VoteRequest, VoteResponse},
    type_config::alias::InstantOf,
    vote::RaftVote,
};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{
    LeaderId, LogId, NodeId, Raft, TypeConfig, Vote,
    wire::{RaftRequest, RaftResponse},
};
use crate::{peer_streams::PeerStreams, running::RunningRaft};

/// Pause between two checks while the cluster has no leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Pause between two heartbeats. A follower receives the next one only after it confirmed the last.
/// A shorter pause costs processor time at rest. [`SILENCE_MAX`] leaves time for a retransmission.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// Silence after which a leader is lost, in addition to [`RECONNECT_ROUND_TRIPS`].
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// Duration of an election, in addition to [`RECONNECT_ROUND_TRIPS`]. It includes two disk writes.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(400);
/// Number of election timeouts that a candidate gets at most. Their number grows with each failed
/// election, so that slow disks can finish one.
const ELECTION_TIMEOUTS_MAX: u32 = 8;
/// Delay between the first elections of two voters, in addition to [`RECONNECT_ROUND_TRIPS`].
const CANDIDATE_DELAY: Duration = Duration::from_millis(40);
/// Round trips needed to connect to a peer and to exchange the first messages.
const RECONNECT_ROUND_TRIPS: u32 = 6;
/// Assumed round trip to a peer without a measurement.
const DEFAULT_ROUND_TRIP: Duration = Duration::from_millis(150);
/// Time limit for the response of another voter.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);
/// Streams to another voter during a change of the leader: for the support, the vote, entries and
/// heartbeats, or for the writes of clients if the other voter wins.
const ELECTION_STREAMS: [Protocol; 5] = [
    Protocol::Raft,
    Protocol::Raft,
    Protocol::RaftAppend,
    Protocol::RaftAppend,
    Protocol::Forward,
];

/// The leader from the point of view of this peer.
#[derive(Debug, Clone)]
pub(crate) struct LeaderView {
    vote: Vote,
    role: ServerState,
    last_log_id: Option<LogId>,
    /// Time of the last message of the leader or candidate.
    last_message: Option<InstantOf<TypeConfig>>,
}

impl LeaderView {
    pub(crate) async fn load(raft: &Raft) -> Option<Self> {
        let view = raft.with_raft_state(|state| Self {
            vote: state.vote_ref().clone(),
            role: state.server_state,
            last_log_id: state.log_ids.last().copied(),
            last_message: state.vote_last_modified(),
        });
        view.await.ok()
    }

    fn leader(&self) -> &NodeId {
        &self.vote.leader_id.voted_for
    }

    /// Returns the time since the last message, or an upper limit if this view is outdated.
    fn silence(&self) -> Duration {
        self.last_message.map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Longest silence of a live leader or candidate.
    fn silence_max(&self, streams: &dyn PeerStreams) -> Duration {
        let reconnect = reconnect_time(streams, self.leader());
        if self.vote.committed {
            return SILENCE_MAX + reconnect;
        }
        (ELECTION_TIMEOUT + reconnect) * self.failed_elections().clamp(1, ELECTION_TIMEOUTS_MAX)
    }

    fn silence_left(&self, streams: &dyn PeerStreams) -> Duration {
        self.silence_max(streams).saturating_sub(self.silence())
    }

    /// Number of elections since the last leader. Each leader writes an entry, so later terms are
    /// those of failed elections.
    fn failed_elections(&self) -> u32 {
        let last_term = self
            .last_log_id
            .map_or(0, |id| id.committed_leader_id().term);
        let failed = self.vote.leader_id.term.saturating_sub(last_term);
        u32::try_from(failed).unwrap_or(u32::MAX)
    }

    /// Delay between the elections of two voters, in addition to [`RECONNECT_ROUND_TRIPS`]. It
    /// grows with each failed election, because the measured round trips can be out of date.
    fn candidate_delay(&self) -> Duration {
        let failed = match self.vote.committed {
            true => 0,
            false => self.failed_elections(),
        };
        CANDIDATE_DELAY * 4_u32.pow(failed.min(2))
    }

    /// Returns whether the leader is silent or disconnected. A disconnected leader may still lead.
    pub(crate) fn seems_lost(&self, own: &NodeId, streams: &dyn PeerStreams) -> bool {
        match self.role {
            // openraft counts the responses of the followers.
            ServerState::Leader => false,
            // This peer led before its restart.
            ServerState::Follower if self.leader() == own => true,
            _ => self.silence() > self.silence_max(streams) || self.is_disconnected(own, streams),
        }
    }

    fn is_disconnected(&self, own: &NodeId, streams: &dyn PeerStreams) -> bool {
        self.vote.committed && self.leader() != own && !streams.is_connected(self.leader().peer())
    }

    /// Returns whether the leader is lost. Connects to a disconnected leader first, because a
    /// network fault may have reset the connections of a live leader.
    pub(super) async fn is_lost(&self, own: &NodeId, streams: &dyn PeerStreams) -> bool {
        if !self.seems_lost(own, streams) {
            return false;
        }
        let remaining = self.silence_left(streams);
        if remaining.is_zero() || !self.is_disconnected(own, streams) {
            return true;
        }
        timeout(remaining, streams.reconnect(self.leader().peer())).await != Ok(true)
    }

    /// Responds to a candidate that asks for support before its election. This peer supports every
    /// candidate whose log is complete. A candidate with an old term learns the term in its
    /// election.
    pub(super) fn pre_vote(&self, last_log_id: Option<&LogId>) -> RaftResponse {
        let granted = last_log_id >= self.last_log_id.as_ref();
        let response = VoteResponse::<TypeConfig>::new(&self.vote, self.last_log_id, granted);
        RaftResponse::vote(&response)
    }
}

fn reconnect_time(streams: &dyn PeerStreams, peer: &NodeId) -> Duration {
    let round_trip = streams.round_trip(peer.peer());
    round_trip.unwrap_or(DEFAULT_ROUND_TRIP) * RECONNECT_ROUND_TRIPS
}

/// Sends heartbeats while this peer leads, and checks the leader otherwise. Runs until Raft stops.
pub(crate) async fn run(running: Arc<RunningRaft>) {
    let (own, streams) = (&running.node_id, &*running.streams);
    let mut server = running.raft.server_metrics();
    loop {
        if server.borrow_and_update().state.is_leader() {
            if running.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            sleep(HEARTBEAT_INTERVAL).await;
            continue;
        }
        let Some(view) = LeaderView::load(&running.raft).await else {
            return;
        };
        if view.seems_lost(own, streams) {
            replace_lost_leader(&running, &view).await;
        } else if view.vote.committed && view.leader() != own {
            tokio::select! {
                biased;
                _ = server.changed() => {}
                () = streams.disconnected(view.leader().peer()) => {}
                () = sleep(view.silence_left(streams) + Duration::from_millis(1)) => {}
            }
            continue;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Starts an election if this peer and a majority of the voters have lost the leader.
async fn replace_lost_leader(running: &RunningRaft, view: &LeaderView) {
    let voters = Voters::load(running);
    let (own, streams) = (&running.node_id, &*running.streams);
    // openraft elects a single voter.
    let may_elect = voters.all.contains(own) && voters.all.len() > 1;
    if !may_elect || !running.history.may_lead(view.last_log_id) {
        return;
    }
    let others = voters.all.iter();
    let others = others.filter(|voter| *voter != own && *voter != view.leader());
    for voter in others.clone() {
        streams.open_early(voter.peer(), &ELECTION_STREAMS);
    }
    if !view.is_lost(own, streams).await {
        return;
    }
    let reconnect = others.map(|voter| reconnect_time(streams, voter)).max();
    let reconnect = reconnect.unwrap_or_default();
    sleep((view.candidate_delay() + reconnect) * voters.rank(own, view)).await;
    let Some(now) = LeaderView::load(&running.raft).await else {
        return;
    };
    if now.vote != view.vote || !now.seems_lost(own, streams) {
        return;
    }
    if !voters.support(running, &now).await {
        sleep(CANDIDATE_DELAY + reconnect / RECONNECT_ROUND_TRIPS).await;
        return;
    }
    info!(leader = %now.leader(), silence = ?now.silence(), "leader lost, starting election");
    if let Err(e) = running.raft.trigger().elect(false).await {
        warn!(error = %e, "failed to start election");
    }
}

struct Voters {
    all: BTreeSet<NodeId>,
    /// Sets of which each needs a majority. There are two while the voters change.
    quorums: Vec<BTreeSet<NodeId>>,
}

impl Voters {
    fn load(running: &RunningRaft) -> Self {
        let metrics = running.raft.metrics();
        let metrics = metrics.borrow_watched();
        let quorums = metrics.membership_config.membership().get_joint_config();
        Self {
            all: quorums.iter().flatten().cloned().collect(),
            quorums: quorums.clone(),
        }
    }

    /// Position of a voter in the order of the elections. The order changes with each term, and the
    /// lost leader is the last. After a failed election, each candidate has voted for itself, so
    /// all voters count.
    fn rank(&self, own: &NodeId, view: &LeaderView) -> u32 {
        let lost = Some(view.leader()).filter(|_| view.vote.committed);
        let candidates = self.all.iter().filter(|voter| Some(*voter) != lost);
        let count = candidates.clone().count();
        let rank = candidates.clone().position(|voter| voter == own);
        let term = usize::try_from(view.vote.leader_id.term).unwrap_or(0);
        let rank = rank.map_or(count, |at| (at + term % count) % count);
        u32::try_from(rank).unwrap_or(0)
    }

    /// Returns whether a majority has lost the leader and would elect this peer.
    async fn support(&self, running: &RunningRaft, view: &LeaderView) -> bool {
        let leader_id = LeaderId {
            term: view.vote.leader_id.term.saturating_add(1),
            voted_for: running.node_id.clone(),
        };
        let vote = Vote::from_leader_id(leader_id, false);
        let request = VoteRequest::<TypeConfig>::new(vote, view.last_log_id);
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let others = self.all.iter().filter(|voter| **voter != running.node_id);
        let mut responses: FuturesUnordered<_> = others
            .map(|voter| {
                let request = RaftRequest::vote(&request, true);
                async move {
                    let response = running.factory.request(voter, request, deadline).await;
                    matches!(response, Ok(RaftResponse::Vote { granted: true, .. }))
                        .then_some(voter)
                }
            })
            .collect();
        let mut supporters = BTreeSet::from([&running.node_id]);
        while !self.is_quorum(&supporters) {
            match responses.next().await {
                Some(supporter) => supporters.extend(supporter),
                None => return false,
            }
        }
        true
    }

    fn is_quorum(&self, supporters: &BTreeSet<&NodeId>) -> bool {
        let has_majority = |set: &BTreeSet<NodeId>| {
            set.iter()
                .filter(|voter| supporters.contains(voter))
                .count()
                * 2
                > set.len()
        };
        self.quorums.iter().all(has_majority)
    }
}
