//! Overview of the cluster, and the health of this peer.
//!
//! A task observes the cluster every few seconds, and reports problems. The API returns the latest
//! observation, or makes a new one. An observation needs one request to the leader.

use futures::future::join_all;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ipfs_cluster_consensus::RaftStatus;
use ipfs_cluster_protocol::{
    api::{
        failure::PinFailure,
        health::RepairReport,
        overview::{
            ClusterHealth, ClusterStatus, Overview, OverviewPeer, PeerRole, PeerState, PinClasses,
            Problem, ProblemCode,
        },
        time::Time,
    },
    command::Maintenance,
    id::{Cid, PeerId, PinSeq, Rev},
    limits::PAGE_MAX,
    pin::PinPhase,
    placement::Availability,
    rpc::{RpcRequest, RpcResponse},
    state::{Member, StateHeader, StateRead, query},
    tenant::Tenant,
    time::Timestamp,
    token::TokenScope,
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{
    history::History,
    lasting::LastingPins,
    problems::{MemberSituation, ProblemLog, Situation},
};
use crate::{
    causes::PinKind,
    cluster::{Cluster, ClusterError, entries_left},
    monitor::StoreFault,
    status::ReplicaIndex,
    status::replicas::{MemberPins, ReplicaCounts},
    tracker::UNPIN_DISABLED,
};

/// Interval between two observations without a request of a client.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(3);
/// Age up to which an observation answers a request.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(1);
/// Timeout of the requests to the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without data from a member after which a request for a status asks it.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Minimum interval between two requests for a status that ask all members.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Time without a confirmed leader after which the quorum is lost. An election takes less time.
const QUORUM_LOST_AFTER: Duration = Duration::from_secs(5);
/// Time that the members have for their first ping after the start of this peer.
pub(super) const METRICS_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of failing or lost pins whose errors a problem considers.
pub(super) const FAILING_PINS_EXAMINED: usize = 64;
/// Number of lost pins that their problem names.
const NAMED_PINS_MAX: usize = 3;

/// State of the cluster at one time.
#[derive(Debug)]
struct Observation {
    at: Instant,
    /// Version of the count of the pins.
    counted: (Rev, Option<PinClasses>),
    leader: Option<PeerId>,
    quorum: bool,
    voters: u32,
    voters_up: u32,
    peers: Vec<OverviewPeer>,
    pins: Option<PinClasses>,
    repair: Option<RepairReport>,
    problems: Vec<Problem>,
}

/// Observations of this peer.
#[derive(Debug)]
pub(crate) struct Observer {
    latest: Mutex<Option<Arc<Observation>>>,
    /// Held during an observation, so that concurrent requests share it.
    state: tokio::sync::Mutex<ObserverState>,
    /// Whether the first metrics of the members have arrived.
    has_metrics: AtomicBool,
    /// Members that have not responded to a request for a client, with the end of the request.
    silent: Mutex<BTreeMap<PeerId, Instant>>,
    /// Whether they or the unfinished restores have changed since the latest observation began.
    is_outdated: AtomicBool,
    /// Last time at which a request for a status asked all members.
    probed_at: Mutex<Option<Instant>>,
    pub(super) history: History,
}

#[derive(Debug)]
struct ObserverState {
    problems: ProblemLog,
    unconfirmed: LastingPins,
    below_minimum: LastingPins,
    /// Last time at which a leader with a quorum was available.
    quorum_at: Instant,
}

impl ObserverState {
    /// Returns the numbers of pins that stay without a reported copy, and below their minimum.
    fn lasting_pins(&mut self, replicas: &ReplicaIndex, now: Instant) -> (u64, u64) {
        let unconfirmed = self.unconfirmed.update(replicas.unconfirmed_pins(), now);
        let below_minimum = self
            .below_minimum
            .update(replicas.pins_below_minimum(), now);
        // Their holder has its own problem. They still count as lasting, so that its removal leaves no gap.
        let below_minimum = below_minimum - replicas.pins_missing_a_holder();
        (
            (replicas.unconfirmed_restores() | unconfirmed).len(),
            below_minimum.len(),
        )
    }
}

impl Default for Observer {
    fn default() -> Self {
        Self {
            latest: Mutex::default(),
            has_metrics: AtomicBool::new(false),
            silent: Mutex::default(),
            is_outdated: AtomicBool::new(false),
            probed_at: Mutex::default(),
            history: History::default(),
            state: tokio::sync::Mutex::new(ObserverState {
                problems: ProblemLog::default(),
                unconfirmed: LastingPins::default(),
                below_minimum: LastingPins::default(),
                quorum_at: Instant::now(),
            }),
        }
    }
}

/// Health of this peer, without details.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthCheck {
    /// Whether a restart of the peer would help.
    Live,
    /// Whether the peer serves reads.
    ReadyForReads,
    /// Whether the peer also serves writes.
    ReadyForWrites,
}

impl HealthCheck {
    /// Returns whether the check fails because of a problem.
    fn fails_for(self, code: ProblemCode) -> bool {
        match code {
            ProblemCode::TaskStalled => true,
            ProblemCode::Recovering | ProblemCode::Fenced | ProblemCode::StoreLoading => {
                self != Self::Live
            }
            ProblemCode::QuorumLost => self == Self::ReadyForWrites,
            _ => false,
        }
    }
}

/// Part of the state that an observation reads.
#[derive(Debug, Default)]
pub(crate) struct StoredMembers {
    pub(crate) members: Vec<Member>,
    pins: u64,
    paused_until: Option<Timestamp>,
}

impl Cluster {
    /// Observes the cluster until the peer stops.
    pub async fn run_observer(self) {
        loop {
            sleep(OBSERVE_INTERVAL).await;
            let now = self.observe(OBSERVATION_AGE_MAX).await;
            self.record_sample(&now.peers, now.pins);
        }
    }

    /// Returns the state of the cluster for a client with these rights. A peer that has the problem
    /// `recovering` shows the members of its stored state, which may be outdated.
    pub async fn overview(&self, scope: TokenScope) -> Result<Overview, ClusterError> {
        let now = self.observe_for_client().await;
        let settings = &self.0.settings;
        let majority = now.voters / 2 + 1;
        Ok(Overview {
            tenants: self.records::<Tenant>().borrow().len() as u64,
            status: ClusterStatus::of(&now.problems),
            peer: self.0.local_peer.clone(),
            scope: match settings.follower_mode {
                true => TokenScope::Read,
                false => scope,
            },
            gateway: settings.gateway.clone(),
            leader: now.leader.clone(),
            quorum: now.quorum,
            voters: now.voters,
            voters_up: now.voters_up,
            failures_tolerated: match now.quorum {
                true => now.voters_up.saturating_sub(majority),
                false => 0,
            },
            epoch: self.epoch().0,
            peers: now.peers.clone(),
            pins: now.pins,
            repair: now.repair.clone(),
            problems: now.problems.clone(),
        })
    }

    /// Returns the current state of a member, or `None` if the peer is not a member.
    pub async fn member_overview(&self, peer: &PeerId) -> Option<OverviewPeer> {
        let now = self.observe(Duration::ZERO).await;
        now.peers.iter().find(|member| member.id == *peer).cloned()
    }

    /// Returns the problems of the cluster, and whether the copies are counted and no problem is
    /// critical.
    pub async fn cluster_health(&self) -> (ClusterHealth, bool) {
        let now = self.observe_for_client().await;
        let status = ClusterStatus::of(&now.problems);
        let is_unknown = now.problems.iter().any(|problem| match problem.code {
            // The start of one member must not fail the check of all peers.
            ProblemCode::StatusUnknown => problem.peer.is_none(),
            code => code == ProblemCode::Recovering,
        });
        let health = ClusterHealth {
            status,
            problems: now.problems.clone(),
        };
        (health, status != ClusterStatus::Critical && !is_unknown)
    }

    /// Returns the problems for which a check of this peer fails. Waits for nothing.
    pub fn failed_checks(&self, check: HealthCheck) -> Vec<ProblemCode> {
        let consensus = &self.0.consensus;
        let latest = self.0.observer.latest.lock().clone();
        let has_problem = |is: bool, code| is.then_some(code);
        let found = [
            has_problem(self.0.ipfs.loading().is_some(), ProblemCode::StoreLoading),
            has_problem(
                !self.0.stalls.stalled().is_empty(),
                ProblemCode::TaskStalled,
            ),
            has_problem(
                consensus.status().borrow().recovering
                    || check == HealthCheck::ReadyForWrites && !self.has_metrics(),
                ProblemCode::Recovering,
            ),
            has_problem(
                consensus.fenced().is_some()
                    || self
                        .0
                        .monitor
                        .report_of(&self.0.local_peer)
                        .problems
                        .contains_key(&ProblemCode::Fenced),
                ProblemCode::Fenced,
            ),
            has_problem(
                latest.is_some_and(|latest| !latest.quorum),
                ProblemCode::QuorumLost,
            ),
        ];
        let found = found.into_iter().flatten();
        found.filter(|code| check.fails_for(*code)).collect()
    }

    /// Returns whether this peer has received the metrics that select the peers of a pin. Before, it
    /// refuses uploads.
    pub(in crate::cluster) fn has_metrics(&self) -> bool {
        let known = &self.0.observer.has_metrics;
        if !known.load(Ordering::Relaxed) {
            let names = &self.0.settings.allocate_by;
            let has_all = self.0.monitor.has_first_metrics(names, METRICS_TIMEOUT);
            known.fetch_or(has_all, Ordering::Relaxed);
        }
        known.load(Ordering::Relaxed)
    }

    /// Repeats a failed selection of peers while the first metrics are missing.
    pub(in crate::cluster) async fn with_first_metrics<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        select: impl Fn() -> F,
    ) -> Result<T, E> {
        let deadline = Instant::now() + METRICS_TIMEOUT;
        loop {
            let is_last = self.has_metrics() || Instant::now() >= deadline;
            match select().await {
                Err(_) if !is_last => {}
                selected => return selected,
            }
            sleep(METRICS_TIMEOUT / 50).await;
        }
    }

    /// Returns the latest problems, and whether a leader with a quorum was available.
    pub(crate) fn latest_problems(&self) -> Option<(Vec<ProblemCode>, bool)> {
        let latest = self.0.observer.latest.lock().clone()?;
        let codes = latest.problems.iter().map(|problem| problem.code);
        Some((codes.collect(), latest.quorum))
    }

    pub(super) async fn recent_problems(&self) -> Vec<Problem> {
        self.observe(2 * OBSERVE_INTERVAL).await.problems.clone()
    }

    /// Returns a recent observation. Clients often ask just after a start or a change of pins.
    async fn observe_for_client(&self) -> Arc<Observation> {
        let counter = &self.0.replica_counter;
        let is_first = self.check_recovered().is_ok() && counter.wait_for_first_count().await;
        counter.count_recent_pins().await;
        let counted = self
            .0
            .observer
            .latest
            .lock()
            .as_ref()
            .map(|latest| latest.counted);
        let is_counted = is_first || counted != Some(counter.version());
        let is_starting = |code: &ProblemCode| {
            matches!(code, ProblemCode::Recovering | ProblemCode::StatusUnknown)
        };
        let was_starting = self
            .latest_problems()
            .is_some_and(|(codes, quorum)| quorum && codes.iter().any(is_starting));
        let is_whole = |(codes, _): (Vec<_>, _)| !codes.contains(&ProblemCode::ContentLost);
        let has_new_damage =
            self.damage_problem().is_some() && self.latest_problems().is_some_and(is_whole);
        self.probe_members(|_| true).await;
        let has_changed = self.0.observer.is_outdated.load(Ordering::Relaxed);
        match has_changed || is_counted || was_starting || has_new_damage {
            true => self.observe(Duration::ZERO).await,
            false => self.observe(OBSERVATION_AGE_MAX).await,
        }
    }

    /// Asks the members, so that the status does not show the copies of a stopped one as certain. A series of requests asks
    /// all of them once in an interval, and otherwise those that have closed their connection or sent nothing lately.
    pub(in crate::cluster) async fn probe_quiet_members(&self) {
        let asks_all = {
            let mut probed_at = self.0.observer.probed_at.lock();
            probed_at.take_if(|at| at.elapsed() >= PROBE_INTERVAL);
            probed_at
                .is_none()
                .then(|| *probed_at = Some(Instant::now()))
                .is_some()
        };
        let is_recent = |at: Instant| !asks_all && at.elapsed() < QUIET_TIME;
        let is_unknown = |peer: &PeerId| {
            let is_active =
                self.is_reachable(peer) && self.0.net.last_received(peer).is_some_and(is_recent);
            !is_active && !self.is_silent(peer)
        };
        Box::pin(self.probe_members(is_unknown)).await;
        if asks_all {
            *self.0.observer.probed_at.lock() = Some(Instant::now());
        }
    }

    /// Asks each selected member whose ping is still valid, because it may have stopped since.
    pub(super) async fn probe_members(&self, is_selected: impl Fn(&PeerId) -> bool) {
        let (members, expired) = (
            self.member_watch().borrow().clone(),
            self.0.monitor.expired_pings(),
        );
        let is_open = |peer: &PeerId| {
            *peer != self.0.local_peer
                && members.members.contains_key(peer)
                && !expired.contains(peer)
        };
        let asked = members.members.keys();
        let asked = Vec::from_iter(asked.filter(|peer| is_open(peer) && is_selected(peer)));
        let probes = asked.iter().copied().map(|peer| async move {
            let started_at = Instant::now();
            let is_silent = self.is_silent(peer)
                || match timeout(LEADER_TIMEOUT, self.call(peer, RpcRequest::Metrics)).await {
                    Ok(Ok(_)) => false,
                    // A refusal is a response.
                    Ok(Err(_)) => !self.is_reachable(peer),
                    Err(_) => {
                        self.0.net.last_received(peer) < Some(started_at + LEADER_TIMEOUT / 2)
                    }
                };
            is_silent.then(|| (peer.clone(), Instant::now()))
        });
        let silent = BTreeMap::from_iter(join_all(probes).await.into_iter().flatten());
        let mut known = self.0.observer.silent.lock();
        let before = Vec::from_iter(known.keys().cloned());
        known.retain(|peer, _| is_open(peer) && !asked.contains(&peer));
        known.extend(silent);
        let has_changed = &self.0.observer.is_outdated;
        has_changed.fetch_or(!known.keys().eq(&before), Ordering::Relaxed);
    }

    /// Lets the next overview show a change that a client has just made.
    pub(crate) fn outdate_overview(&self) {
        (self.0.observer.is_outdated).store(true, Ordering::Relaxed);
    }

    /// Returns whether a member has a valid ping, and has not been silent since.
    pub(in crate::cluster) fn may_respond(&self, member: &Member) -> bool {
        self.0.monitor.availability(member) != Availability::Down && !self.is_silent(&member.peer)
    }

    pub(in crate::cluster) fn is_silent(&self, peer: &PeerId) -> bool {
        self.0.observer.silent.lock().get(peer).copied() > self.0.net.last_received(peer)
    }

    /// Returns an observation that is not older than `age_max` at the time of the call. Concurrent calls
    /// share the next observation.
    async fn observe(&self, age_max: Duration) -> Arc<Observation> {
        let called_at = Instant::now();
        let mut state = self.0.observer.state.lock().await;
        let latest = self.0.observer.latest.lock().clone();
        if let Some(latest) = latest.filter(|latest| latest.at + age_max > called_at) {
            return latest;
        }
        self.report_damage();
        let has_changed = &self.0.observer.is_outdated;
        has_changed.store(false, Ordering::Relaxed);
        let observation = Arc::new(self.observe_now(&mut state).await);
        *self.0.observer.latest.lock() = Some(observation.clone());
        observation
    }

    async fn observe_now(&self, observer: &mut ObserverState) -> Observation {
        let (started, consensus) = (Instant::now(), &self.0.consensus);
        let raft = consensus.status().borrow().clone();
        let (is_confirmed, repair, stored, _) = tokio::join!(
            consensus.has_quorum(Instant::now() + LEADER_TIMEOUT),
            self.leader_report(raft.leader.clone()),
            self.stored_members(),
            timeout(LEADER_TIMEOUT, self.0.extension.report_problems(self)),
        );
        if is_confirmed {
            observer.quorum_at = Instant::now();
        }
        // The time of the requests does not count, because an election can take as long.
        let unconfirmed = started.saturating_duration_since(observer.quorum_at);
        let quorum = unconfirmed < QUORUM_LOST_AFTER;
        let (counted, counts) = (self.0.replica_counter.version(), self.0.replicas.counts());
        let (unconfirmed_pins, pins_below_minimum) =
            observer.lasting_pins(&self.0.replicas, started);
        let (lost_pins, lost_kinds) = self.first_lost_pins().await.into_iter().unzip();
        let (now, clocks) = (wall_clock(), self.0.monitor.clock_deviations_ms());
        let observed = |member| (member, self.member_situation(member, quorum, &clocks, now));
        let members: Vec<_> = stored.members.iter().map(observed).collect();
        let voters = self.voter_states(&raft, &members, quorum);
        let leader = raft.leader.clone().filter(|_| quorum);
        let mut peers = Vec::from_iter(members.iter().map(|(member, found)| {
            let role = match leader.as_ref() == Some(&member.peer) {
                true => PeerRole::Leader,
                false if raft.voters.contains(&member.peer) => PeerRole::Voter,
                false => PeerRole::Learner,
            };
            self.overview_peer(member, found, role, counts.as_deref(), now)
        }));
        peers.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        let situation = Situation {
            now,
            local_name: self.0.settings.peer_name.clone(),
            replay: entries_left(&raft),
            stalled: self.0.stalls.stalled(),
            fenced: consensus.fenced().map(|f| (f.local, f.cluster)),
            has_quorum: quorum,
            misses_former_peers: self.epoch().0 > 1 && self.0.settings.default_replication.1 != 1,
            voters,
            members: members.into_iter().map(|(_, found)| found).collect(),
            pins: stored.pins,
            lost_pins,
            lost_kinds,
            unconfirmed_pins,
            pins_below_minimum,
            pin_error: self.last_pin_error(),
            lost_errors: self.errors_of_lost_pins(),
            counts,
            repair,
            paused_until: stored.paused_until,
            reported: self.0.problems.list(),
        };
        let problems = observer.problems.update(&situation, consensus.events());
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let up = situation.voters.iter().filter(|(_, is_up)| *is_up);
        Observation {
            at: started,
            counted,
            leader,
            quorum,
            voters: count(situation.voters.len()),
            voters_up: count(up.count()),
            peers,
            pins: situation.checked_classes(),
            repair: situation.repair,
            problems,
        }
    }

    /// Returns the names of the voters, and whether they respond.
    fn voter_states(
        &self,
        raft: &RaftStatus,
        members: &[(&Member, MemberSituation)],
        quorum: bool,
    ) -> Vec<(String, bool)> {
        let voter = |peer: &PeerId| match members.iter().find(|(m, _)| m.peer == *peer) {
            Some((_, found)) => {
                let is_starting = found.is_unknown && self.is_reachable(peer);
                (
                    found.name.clone(),
                    (found.is_up || is_starting)
                        && !found.is_silent
                        && found.store_fault != Some(StoreFault::OtherHistory),
                )
            }
            None => (peer.to_string(), quorum || self.is_reachable(peer)),
        };
        raft.voters.iter().map(voter).collect()
    }

    pub(crate) fn is_reachable(&self, peer: &PeerId) -> bool {
        *peer == self.0.local_peer || self.0.net.is_connected(peer)
    }

    /// Requests the repair report of the leader. Returns `None` if the leader does not respond.
    async fn leader_report(&self, leader: Option<PeerId>) -> Option<RepairReport> {
        let leader = leader?;
        let request = self.call(&leader, RpcRequest::Repair);
        match timeout(LEADER_TIMEOUT, request).await {
            Ok(Ok(RpcResponse::Repair(report))) => Some(*report),
            _ => None,
        }
    }

    /// Reads the members. During the recovery, they may be outdated.
    pub(crate) async fn stored_members(&self) -> StoredMembers {
        let read = self.0.consensus.state().read(|state: &dyn StateRead| {
            let header = StateHeader::load(state)?;
            Ok(StoredMembers {
                members: query::members(state)?,
                pins: header.live_pins,
                paused_until: header.repair_paused_until,
            })
        });
        // A stalled state must not prevent the report about it.
        let read = timeout(LEADER_TIMEOUT, read).await;
        read.ok().and_then(Result::ok).unwrap_or_default()
    }

    fn member_situation(
        &self,
        member: &Member,
        quorum: bool,
        clocks: &BTreeMap<PeerId, i64>,
        now: Timestamp,
    ) -> MemberSituation {
        let monitor = &self.0.monitor;
        // A peer that waits for a quorum after its start sends no pings.
        let is_waiting =
            !quorum && !monitor.has_responded(&member.peer) && self.is_reachable(&member.peer);
        let is_down = monitor.availability(member) == Availability::Down && !is_waiting;
        // Without a quorum, the pings of disconnected peers have not expired yet.
        let may_respond = quorum || self.is_reachable(&member.peer);
        let is_up = !is_down && may_respond && monitor.has_responded(&member.peer);
        let is_unknown = !is_down && !is_up;
        let ping = monitor.last_ping(&member.peer).filter(|_| is_up);
        MemberSituation {
            peer: Some(member.peer.clone()),
            name: member.peer.label(&member.name),
            is_up,
            is_unknown,
            is_local: member.peer == self.0.local_peer,
            is_silent: self.is_silent(&member.peer),
            down_since: member.down_since,
            awaited_until: match member.maintenance {
                Some(Maintenance::Cordoned { until }) => until.filter(|until| *until > now),
                _ => None,
            },
            certificate: ping
                .as_ref()
                .and_then(|ping| ping.certificate_problem.clone()),
            verified: ping.as_ref().and_then(|ping| ping.verified),
            ipfs_error: ping.and_then(|ping| ping.ipfs_error),
            store_fault: monitor.store_fault(&member.peer).map(|(fault, _)| fault),
            report: monitor.report_of(&member.peer),
            lost_pins: self.0.tables.read(|tables| tables.lost_pins(&member.peer)),
            failed_unpins: self.failed_unpins(&member.peer),
            lacks_status: self.0.tables.read(|tables| tables.as_of(&member.peer)) == Rev(0),
            storage: monitor.storage(&member.peer).filter(|_| is_up),
            clock_ahead_ms: clocks.get(&member.peer).copied().unwrap_or_default(),
        }
    }

    /// Returns their number and the first known error, unless the configuration disables unpins.
    fn failed_unpins(&self, peer: &PeerId) -> Option<(u64, String)> {
        let phase = PinPhase::UnpinError;
        self.0.tables.read(|tables| {
            let first = tables.pins_in_phases([peer], &[phase].into(), PinSeq(0), PAGE_MAX);
            let attempt = first
                .iter()
                .find_map(|seq| tables.last_status(peer, *seq)?.1);
            let error = attempt.map_or("", |attempt| &attempt.error);
            (!first.is_empty() && error != UNPIN_DISABLED)
                .then(|| (tables.pins_with_phase(peer, phase), error.to_owned()))
        })
    }

    fn overview_peer(
        &self,
        member: &Member,
        found: &MemberSituation,
        role: PeerRole,
        counts: Option<&ReplicaCounts>,
        now: Timestamp,
    ) -> OverviewPeer {
        let pins: Option<MemberPins> = counts.and_then(|c| c.members.get(&member.peer).copied());
        let ping = self.0.monitor.last_ping(&member.peer);
        OverviewPeer {
            id: member.peer.clone(),
            name: found.name.clone(),
            state: peer_states(member, found, now),
            role,
            verified_at: ping
                .as_ref()
                .and_then(|ping| Some(ping.verified?.at?.into())),
            reachability: ping
                .as_ref()
                .and_then(|ping| ping.reachability)
                .filter(|_| found.is_up),
            version: ping.and_then(|ping| ping.version),
            free_bytes: found.storage.as_ref().map(|storage| storage.free),
            total_bytes: found.storage.as_ref().and_then(|storage| storage.total),
            pins: pins.map(|pins| pins.allocated),
            queued: pins.filter(|_| found.is_up).map(|pins| pins.queued),
            failing: pins.filter(|_| found.is_up).map(|pins| pins.failing),
            down_since: member.down_since.filter(|_| !found.is_up).map(Time::from),
            cordoned_until: found.awaited_until.map(Time::from),
        }
    }

    /// Returns the names and CIDs of the first lost pins, with their kinds.
    async fn first_lost_pins(&self) -> Vec<((String, Cid), PinKind)> {
        let seqs = self.0.replicas.lost_pins(PinSeq(0), NAMED_PINS_MAX);
        if seqs.is_empty() {
            return Vec::new();
        }
        let read = self.read_state(move |state| {
            let pins = query::live_pins(state, &seqs)?.into_iter();
            pins.map(|pin| {
                PinKind::of(state, Some(&pin)).map(|kind| ((pin.spec.name, pin.spec.cid), kind))
            })
            .collect()
        });
        let pins = timeout(LEADER_TIMEOUT, read).await;
        pins.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Returns the latest error among some of those failing pins that the problem describes.
    fn last_pin_error(&self) -> Option<PinFailure> {
        let pins = self.0.replicas.worst_failing_pins();
        let seqs = Vec::from_iter(pins.iter().take(FAILING_PINS_EXAMINED).map(PinSeq));
        self.errors_of(&seqs).into_iter().next()
    }

    fn errors_of_lost_pins(&self) -> Vec<Vec<PinFailure>> {
        let seqs = self.0.replicas.lost_pins(PinSeq(0), FAILING_PINS_EXAMINED);
        seqs.iter().map(|seq| self.errors_of(&[*seq])).collect()
    }

    /// Returns the errors of the failed attempts, the latest first.
    pub(in crate::cluster) fn errors_of(&self, seqs: &[PinSeq]) -> Vec<PinFailure> {
        self.0.tables.read(|tables| {
            let infos = tables.all().flat_map(|table| {
                let phases = table.phases();
                seqs.iter().filter_map(|seq| phases.get(*seq)?.1)
            });
            let failed = infos.filter(|info| info.attempts > 0 && !info.error.is_empty());
            let mut failed = Vec::from_iter(failed);
            failed.sort_by_key(|info| info.phase_since);
            let errors = failed.iter().rev();
            errors.map(|info| PinFailure::parse(&info.error)).collect()
        })
    }
}

fn peer_states(member: &Member, found: &MemberSituation, now: Timestamp) -> Vec<PeerState> {
    let availability = match found {
        MemberSituation {
            is_up: true,
            is_silent: true,
            ..
        } => PeerState::Unknown,
        MemberSituation { is_up: true, .. } => PeerState::Up,
        MemberSituation {
            is_unknown: true, ..
        } => PeerState::Unknown,
        _ => PeerState::Down,
    };
    let maintenance = match member.maintenance {
        Some(Maintenance::Draining) => Some(PeerState::Draining),
        Some(Maintenance::Removing) => Some(PeerState::Removing),
        Some(Maintenance::Cordoned { .. }) if member.is_cordoned(now) => Some(PeerState::Cordoned),
        _ => None,
    };
    [availability].into_iter().chain(maintenance).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_of_a_peer_fail_as_documented() {
        use HealthCheck::{Live, ReadyForReads, ReadyForWrites};
        for (code, failed) in [
            (
                ProblemCode::TaskStalled,
                vec![Live, ReadyForReads, ReadyForWrites],
            ),
            (ProblemCode::Recovering, vec![ReadyForReads, ReadyForWrites]),
            (ProblemCode::Fenced, vec![ReadyForReads, ReadyForWrites]),
            (ProblemCode::QuorumLost, vec![ReadyForWrites]),
            (ProblemCode::PinsUnavailable, vec![]),
        ] {
            let checks = [Live, ReadyForReads, ReadyForWrites].into_iter();
            let found: Vec<_> = checks.filter(|check| check.fails_for(code)).collect();
            assert_eq!(found, failed, "{code}");
        }
    }
}
