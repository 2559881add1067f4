//! Problems of the cluster, each with one sentence and one next step.
//!
//! [`detect`] derives the problems from the [`Situation`] that this peer observes. [`ProblemLog`]
//! remembers since when they last, and reports their start and end. The overview, the health
//! endpoints, the events, the metrics and the log use the same problems.

mod pins;
mod reports;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use ipfs_cluster_consensus::events::{EventLog, ProblemEvent};
use ipfs_cluster_protocol::{
    api::{
        failure::PinFailure,
        health::{RepairPeer, RepairReport},
        overview::{PinClasses, Problem, ProblemCode, Severity},
        time::Time,
    },
    id::{Cid, Epoch, PeerId},
    time::Timestamp,
    units::{format_count, format_span},
};

use crate::{
    causes::{self, Cause, Finding, PinKind, Step},
    cluster::ClusterError,
    monitor::{CLOCK_OFFSET_MAX_MS, CertificateProblem, PeerReport, Storage, StoreFault},
    status::replicas::ReplicaCounts,
    verify::LastVerified,
};

/// State of the cluster, as this peer observes it.
#[derive(Debug, Clone, Default)]
pub(super) struct Situation {
    pub(super) now: Timestamp,
    pub(super) local_name: String,
    /// Number of log entries to apply before this peer is ready, see [`entries_left`](crate::cluster::entries_left).
    pub(super) replay: Option<u64>,
    /// Tasks without progress.
    pub(super) stalled: Vec<(&'static str, Duration)>,
    /// Epochs of this peer and of the cluster that continues without it.
    pub(super) fenced: Option<(Epoch, Epoch)>,
    pub(super) has_quorum: bool,
    /// Whether the cluster has been recovered, and its configuration asks for more than one copy.
    pub(super) misses_former_peers: bool,
    /// Names of the voters, and whether they respond.
    pub(super) voters: Vec<(String, bool)>,
    pub(super) members: Vec<MemberSituation>,
    pub(super) counts: Option<Arc<ReplicaCounts>>,
    /// Number of pins in the state of this peer.
    pub(super) pins: u64,
    /// Names and CIDs of the first lost pins.
    pub(super) lost_pins: Vec<(String, Cid)>,
    /// Kinds of these pins.
    pub(super) lost_kinds: Vec<PinKind>,
    /// Number of pins whose holders are late with their first report of received content.
    pub(super) unconfirmed_pins: u64,
    /// Number of pins that are not new, and have had too few copies for some seconds.
    pub(super) pins_below_minimum: u64,
    /// Last error of a pin that cannot be fetched.
    pub(super) pin_error: Option<PinFailure>,
    /// Errors of the holders of each of the first lost pins.
    pub(super) lost_errors: Vec<Vec<PinFailure>>,
    /// Report of the leader.
    pub(super) repair: Option<RepairReport>,
    /// End of the pause by an operator.
    pub(super) paused_until: Option<Timestamp>,
    /// Problems that the features of this peer report.
    pub(super) reported: Vec<(ProblemCode, Finding)>,
}

impl Situation {
    /// Returns the classes of the pins, unless they may count the copies of members that have stopped.
    pub(super) fn checked_classes(&self) -> Option<PinClasses> {
        let is_doubtful = |member: &MemberSituation| {
            member.is_up && member.is_silent || member.is_unknown && !self.has_quorum
        };
        let is_checked = !self.members.iter().any(is_doubtful);
        Some(self.counts.as_ref().filter(|_| is_checked)?.classes)
    }

    /// Returns whether members may store pins that this peer does not know.
    fn has_two_histories(&self) -> bool {
        self.members.iter().any(|member| {
            member
                .report
                .problems
                .contains_key(&ProblemCode::HistoryDiffers)
        })
    }
}

/// State of a member.
#[derive(Debug, Clone, Default)]
pub(super) struct MemberSituation {
    pub(super) peer: Option<PeerId>,
    pub(super) name: String,
    pub(super) is_up: bool,
    /// Whether the member is this peer. It can count as down after its clone has stopped.
    pub(super) is_local: bool,
    /// Whether the member has not responded since this peer started.
    pub(super) is_unknown: bool,
    /// Whether the member has not responded to a request since its last ping.
    pub(super) is_silent: bool,
    pub(super) down_since: Option<Timestamp>,
    /// End of a cordon during which the repair waits for the member.
    pub(super) awaited_until: Option<Timestamp>,
    pub(super) ipfs_error: Option<String>,
    pub(super) store_fault: Option<StoreFault>,
    pub(super) report: PeerReport,
    pub(super) certificate: Option<CertificateProblem>,
    /// Number of pins whose content the IPFS node lost and did not fetch again yet.
    pub(super) lost_pins: u64,
    /// Number of pins whose last unpin failed, and one of their errors.
    pub(super) failed_unpins: Option<(u64, String)>,
    pub(super) verified: Option<LastVerified>,
    /// Whether the status table of the member is missing.
    pub(super) lacks_status: bool,
    pub(super) storage: Option<Storage>,
    /// Milliseconds by which the clock is ahead of the others.
    pub(super) clock_ahead_ms: i64,
}

/// Identity of a problem.
pub(super) type ProblemKey = (ProblemCode, Option<PeerId>);

pub(super) fn key(problem: &Problem) -> ProblemKey {
    (problem.code, problem.peer.clone())
}

/// Current problems.
#[derive(Debug, Default)]
pub(super) struct ProblemLog(BTreeMap<ProblemKey, (Timestamp, Problem)>);

impl ProblemLog {
    /// Detects the current problems. Reports those that started or ended.
    pub(super) fn update(&mut self, situation: &Situation, events: &EventLog) -> Vec<Problem> {
        let problems = detect(situation, &|key| self.0.get(key).map(|(since, _)| *since));
        let now = situation.now;
        let current: BTreeMap<ProblemKey, (Timestamp, Problem)> = problems
            .iter()
            .map(|problem| {
                let key = key(problem);
                let since = self.0.get(&key).map_or(now, |(since, _)| *since);
                (key, (since, problem.clone()))
            })
            .collect();
        for (key, (_, problem)) in &current {
            let known = self.0.get(key).map(|(_, known)| known.severity);
            if known.is_none_or(|known| known < problem.severity) {
                log_raised(problem);
                record(events, problem, true, now);
            }
        }
        for (key, (since, problem)) in &self.0 {
            if !current.contains_key(key) {
                let peer = problem.peer.as_ref().map(ToString::to_string);
                let lasted = format_span(Duration::from_millis(now.ms_since(*since)));
                tracing::info!(code = %problem.code, peer, lasted, "problem cleared");
                record(events, problem, false, now);
            }
        }
        self.0 = current;
        problems
    }
}

fn log_raised(problem: &Problem) {
    let Problem {
        code,
        message: text,
        hint,
        ..
    } = problem;
    let peer = problem.peer.as_ref().map(ToString::to_string);
    let severity = match code {
        // Each start has these problems.
        ProblemCode::Recovering | ProblemCode::StatusUnknown | ProblemCode::StoreLoading => {
            Severity::Info
        }
        _ => problem.severity,
    };
    match severity {
        Severity::Critical => tracing::error!(%code, peer, text, hint, "problem raised"),
        Severity::Warning => tracing::warn!(%code, peer, text, hint, "problem raised"),
        Severity::Info => tracing::info!(%code, peer, text, hint, "problem raised"),
    }
}

/// Adds a problem to the events. The state machine already reports peers that are down, and a
/// status is unknown at each start.
fn record(events: &EventLog, problem: &Problem, is_raised: bool, now: Timestamp) {
    if !matches!(
        problem.code,
        ProblemCode::PeerDown | ProblemCode::StatusUnknown
    ) {
        events.record_problem(ProblemEvent {
            is_raised,
            code: problem.code,
            peer: problem.peer.clone(),
            message: problem.message.clone(),
            time: now,
        });
    }
}

/// Returns the problems, the most severe first. `known` returns the start of a known problem.
fn detect(situation: &Situation, known: &dyn Fn(&ProblemKey) -> Option<Timestamp>) -> Vec<Problem> {
    let mut detector = Detector {
        situation,
        known,
        found: Vec::new(),
    };
    detector.check_local_peer();
    detector.check_quorum();
    detector.check_former_peers();
    for member in &situation.members {
        detector.check_member(member);
        detector.check_certificate(member);
    }
    detector.check_reports();
    detector.check_knowledge();
    detector.check_pins();
    detector.check_repair();
    detector.check_minimum();
    for (code, cause) in &situation.reported {
        detector.add_general(*code, Severity::Warning, cause.clone());
    }
    let mut found = detector.found;
    found.sort_by_key(|problem| (Reverse(problem.severity), key(problem)));
    found
}

struct Detector<'a> {
    situation: &'a Situation,
    known: &'a dyn Fn(&ProblemKey) -> Option<Timestamp>,
    found: Vec<Problem>,
}

impl Detector<'_> {
    /// Returns the start of a problem.
    fn since(&self, code: ProblemCode, peer: Option<&PeerId>) -> Timestamp {
        (self.known)(&(code, peer.cloned())).unwrap_or(self.situation.now)
    }

    fn add(
        &mut self,
        code: ProblemCode,
        severity: Severity,
        peer: Option<&PeerId>,
        since: Timestamp,
        cause: Finding,
    ) {
        let hint = match self.situation.has_quorum {
            true => Some(cause.hint.to_string()),
            false => cause.hint.without_quorum(),
        };
        self.found.push(Problem {
            code,
            severity,
            peer: peer.cloned(),
            since: Time::from(since),
            message: cause.message,
            hint: hint.unwrap_or_else(|| causes::RESTORE_QUORUM.to_owned()),
        });
    }

    /// Adds a problem of the cluster.
    fn add_general(&mut self, code: ProblemCode, severity: Severity, cause: Finding) {
        let since = self.since(code, None);
        self.add(code, severity, None, since, cause);
    }

    fn check_local_peer(&mut self) {
        let situation = self.situation;
        if let Some(entries_left) = situation.replay {
            let peer = situation.local_name.clone();
            let error = ClusterError::Recovering { peer, entries_left };
            let cause = Finding::new(error.to_string(), self.wait_step());
            self.add_general(ProblemCode::Recovering, Severity::Warning, cause);
        }
        if let Some((task, time)) = situation.stalled.first() {
            let message = format!(
                "task \"{task}\" of {} has made no progress for {}",
                situation.local_name,
                format_span(*time)
            );
            let cause = Finding::new(message, "restart the peer and keep its log");
            self.add_general(ProblemCode::TaskStalled, Severity::Critical, cause);
        }
        if let Some((local, cluster)) = situation.fenced {
            let cause = Cause::fenced(local, cluster).into();
            self.add_general(ProblemCode::Fenced, Severity::Critical, cause);
        }
    }

    /// Returns the next step for a problem that ends by itself in a cluster with a quorum.
    fn wait_step(&self) -> &'static str {
        match self.situation.has_quorum {
            true => "retry in a few seconds",
            false => causes::RESTORE_QUORUM,
        }
    }

    /// Reports what this peer cannot check yet, so that an unknown state is never OK.
    fn check_knowledge(&mut self) {
        let (situation, code) = (self.situation, ProblemCode::StatusUnknown);
        let local = &situation.local_name;
        let counts = situation.counts.as_ref();
        let Some(counts) = counts.filter(|_| !situation.members.is_empty()) else {
            let pins = pin_count(situation.pins);
            let message = format!("{local} knows {pins}, and has not counted the copies yet");
            let cause = Finding::new(message, self.wait_step());
            return self.add_general(code, Severity::Warning, cause);
        };

        for member in &situation.members {
            let (peer, name) = (member.peer.as_ref(), &member.name);
            let pins = peer.and_then(|peer| counts.members.get(peer));
            let has_pins = pins.is_some_and(|pins| pins.allocated > 0);
            let cause = if member.is_unknown {
                let message = format!("{local} does not know whether {name} is up");
                Finding::new(message, format!("start {name} if it does not run"))
            } else if member.is_up && member.is_silent {
                Finding::new(
                    format!("{name} does not respond to {local}"),
                    format!("check {name} and its network"),
                )
            } else if member.is_up && member.lacks_status && has_pins {
                let message = format!("{name} has not reported the status of its pins yet");
                Finding::new(message, self.wait_step())
            } else {
                continue;
            };
            self.add(code, Severity::Warning, peer, self.since(code, peer), cause);
        }
    }

    fn check_quorum(&mut self) {
        let situation = self.situation;
        // A fenced peer has no leader, and only its own problem can be solved.
        if situation.has_quorum || situation.fenced.is_some() {
            return;
        }
        let mut cause = Finding::quorum_lost(&situation.voters);
        if situation.has_two_histories() {
            cause.hint = "follow the steps for the peers with other pins".into();
        }
        self.add_general(ProblemCode::QuorumLost, Severity::Critical, cause);
    }

    /// A pin on all peers counts as replicated with the only peer that is left.
    fn check_former_peers(&mut self) {
        let situation = self.situation;
        if situation.misses_former_peers && situation.members.len() == 1 && situation.pins > 0 {
            let cause = Finding::new(
                format!(
                    "{} is the only peer after a recovery, so no pin has a second copy",
                    situation.local_name
                ),
                Step::write(
                    "add peers: ipfs-cluster-service invite; to stay with one peer, set cluster.replication_factor_min and max to 1",
                ),
            );
            self.add_general(ProblemCode::SinglePeer, Severity::Warning, cause);
        }
    }

    fn check_member(&mut self, member: &MemberSituation) {
        let (peer, name) = (member.peer.as_ref(), &member.name);
        if member.is_unknown {
            return;
        }
        if !member.is_up {
            self.add_down_peer(member);
            return;
        }
        if let Some(error) = &member.ipfs_error {
            let code = ProblemCode::IpfsUnreachable;
            let since = self.since(code, peer);
            let lasted = Duration::from_millis(self.situation.now.ms_since(since));
            let cause = Finding::ipfs_unreachable(name, lasted, error);
            self.add(code, Severity::Warning, peer, since, cause);
        }
        self.check_unpins(member);
        if member.lost_pins > 0 {
            let pins = pin_count(member.lost_pins);
            let mut message = format!("{name} lost content of {pins} and tries to fetch it again");
            if member.report.has_unassigned_damage {
                message = format!("{message}; it {}", causes::UNASSIGNED_DAMAGE);
            }
            let hint = format!(
                "check the disk of {name}, run `ipfs-cluster-ctl verify --wait` if this lasts, and list the pins: \
                 ipfs-cluster-ctl status --filter unexpectedly_unpinned"
            );
            let code = ProblemCode::ContentLost;
            let since = self.since(code, peer);
            let cause = Finding::new(message, hint);
            self.add(code, Severity::Warning, peer, since, cause);
        }
        if let Some(storage) = member.storage.as_ref().filter(|s| s.is_short()) {
            let has_room = |other: &MemberSituation| {
                other.is_up && other.storage.as_ref().is_some_and(|s| !s.is_short())
            };
            let can_drain = self.situation.members.iter().any(has_room);
            let cause = Finding::disk_full(name, storage, can_drain);
            let code = ProblemCode::DiskFull;
            let since = self.since(code, peer);
            self.add(code, Severity::Warning, peer, since, cause);
        }
        if let Some(verified) = member.verified.filter(|verified| verified.is_overdue) {
            let Situation {
                now, paused_until, ..
            } = *self.situation;
            let age = verified
                .at
                .map(|at| Duration::from_millis(now.ms_since(at)));
            let is_paused = paused_until.is_some_and(|until| until > now);
            let cause = Finding::verification_overdue(name, age, is_paused);
            let code = ProblemCode::VerificationOverdue;
            self.add(code, Severity::Warning, peer, self.since(code, peer), cause);
        }
        let ahead = member.clock_ahead_ms;
        if ahead.unsigned_abs() > CLOCK_OFFSET_MAX_MS {
            let cause = Cause::clock_off(name, ahead).into();
            let code = ProblemCode::ClockOff;
            let since = self.since(code, peer);
            self.add(code, Severity::Warning, peer, since, cause);
        }
    }

    fn check_certificate(&mut self, member: &MemberSituation) {
        if let Some(CertificateProblem { message, hint }) = &member.certificate {
            let (code, peer) = (ProblemCode::Certificate, member.peer.as_ref());
            let cause = Finding::new(format!("{}: {message}", member.name), hint.as_str());
            self.add(code, Severity::Warning, peer, self.since(code, peer), cause);
        }
    }

    fn add_down_peer(&mut self, member: &MemberSituation) {
        let situation = self.situation;
        let (code, peer, name) = (ProblemCode::PeerDown, member.peer.as_ref(), &member.name);
        let since = member.down_since.unwrap_or_else(|| self.since(code, peer));
        let down = format_span(Duration::from_millis(situation.now.ms_since(since)));
        let down = format!("{name} has been down for {down}");
        let counts = situation.counts.as_ref();
        let pins = counts.and_then(|counts| counts.members.get(peer?));
        let has_last_copy =
            situation.has_two_histories() || pins.is_some_and(|pins| pins.unavailable > 0);
        let pins = pins.map(|pins| pins.allocated);
        let mut reports = situation.repair.iter().flat_map(|repair| &repair.peers);
        let report = reports.find(|report| Some(&report.peer) == peer);
        let start_or = |write: String| Step::either(format!("start {name}"), write);
        let remove = match has_last_copy {
            true => format!("start {name}: it may have the last copy of pins").into(),
            false => start_or(format!(
                "remove it if it is lost for good: ipfs-cluster-ctl peers rm {name}"
            )),
        };
        if let Some(until) = member.awaited_until {
            let message = format!(
                "{down}; the repair waits for it until {}",
                clock_time(until)
            );
            let hint = start_or(format!(
                "end its maintenance: ipfs-cluster-ctl peers uncordon {name}"
            ));
            self.add(
                code,
                Severity::Info,
                peer,
                since,
                Finding::new(message, hint),
            );
            return;
        }
        let cause = match report {
            Some(report) if report.pins > 0 => match repair_start(report, situation.now) {
                Some(_) if has_last_copy => Finding::new(
                    format!(
                        "{down}; it stores {}",
                        pin_count(pins.unwrap_or(report.pins))
                    ),
                    remove,
                ),
                Some(wait) => Finding::new(
                    format!(
                        "{down}; repair of its {} starts in {}",
                        pin_count(report.pins),
                        format_span(wait)
                    ),
                    start_or(format!(
                        "postpone the repair: ipfs-cluster-ctl peers cordon {name} --for 1h"
                    )),
                ),
                None => Finding::new(
                    format!("{down}; {} left to repair", pins_are(report.pins)),
                    remove,
                ),
            },
            _ => match pins.filter(|pins| *pins > 0) {
                Some(pins) => Finding::new(
                    format!("{down}; it stores {}", pin_count(pins)),
                    format!("start {name}"),
                ),
                None => Finding::new(down, remove),
            },
        };
        self.add(code, Severity::Warning, peer, since, cause);
    }

    fn has_lost_pins(&self) -> bool {
        let mut members = self.situation.members.iter();
        members.any(|member| member.lost_pins > 0)
    }

    fn check_repair(&mut self) {
        let situation = self.situation;
        let is_current = |report: &&RepairReport| situation.has_quorum && report.leader.is_some();
        let Some(repair) = situation.repair.as_ref().filter(is_current) else {
            return;
        };
        if repair.stuck > 0 {
            let message = format!(
                "the repair finds no peer for further replicas of {}",
                pin_count(repair.stuck)
            );
            let mut hint = causes::place_stuck_pins();
            if self.has_lost_pins() {
                hint = format!("{}; otherwise {hint}", causes::REPAIR_BLOCKS);
            } else if situation.counts.iter().any(|it| it.classes.lost > 0) {
                hint =
                    format!("first bring back the lost pins, which may be among them; then {hint}");
            }
            let cause = Finding::new(message, hint);
            self.add_general(ProblemCode::NoTarget, Severity::Warning, cause);
        }
        let waiting = format!("{} waiting", pins_are(repair.urgent));
        let code = ProblemCode::RepairPaused;
        if let Some(until) = situation
            .paused_until
            .filter(|until| *until > situation.now)
        {
            let message = format!("repair is paused until {}, {waiting}", clock_time(until));
            let cause = Finding::new(message, causes::resume_repair());
            self.add_general(code, Severity::Warning, cause);
        } else if !repair.enabled {
            let message = format!("repair is disabled in the configuration, {waiting}");
            let hint = causes::ENABLE_REPAIR;
            self.add_general(code, Severity::Info, Finding::new(message, hint));
        } else if !repair.paused.is_empty() && repair.paused_until.is_none() {
            let reason = self.with_names(&repair.paused);
            let message = format!("repair is paused, {waiting}: {reason}");
            let hint = causes::force_repair();
            self.add_general(code, Severity::Warning, Finding::new(message, hint));
        }
    }

    /// Replaces the IDs of members by their names.
    fn with_names(&self, text: &str) -> String {
        let members = self.situation.members.iter();
        let named = members.filter_map(|member| Some((member.peer.as_ref()?, &member.name)));
        named.fold(text.to_owned(), |text, (peer, name)| {
            text.replace(peer.as_str(), name)
        })
    }
}

/// Returns the time until the repair of a peer starts, or `None` if it has started.
fn repair_start(report: &RepairPeer, now: Timestamp) -> Option<Duration> {
    let at = report.repair_at.timestamp().filter(|at| *at > now)?;
    Some(Duration::from_millis(at.ms_since(now)))
}

fn pin_count(pins: u64) -> String {
    match pins {
        1 => "1 pin".to_owned(),
        pins => format!("{} pins", format_count(pins)),
    }
}

fn pins_are(pins: u64) -> String {
    match pins {
        1 => "1 pin is".to_owned(),
        pins => format!("{} pins are", format_count(pins)),
    }
}

/// Formats a time of the next 24 hours.
pub(super) fn clock_time(at: Timestamp) -> String {
    let minutes = at.0 / 60_000 % (24 * 60);
    format!("{:02}:{:02} UTC", minutes / 60, minutes % 60)
}
