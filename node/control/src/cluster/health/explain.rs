//! Explains why a pin is not replicated, and whether other IPFS nodes can find it.
//!
//! This peer knows the state, the metrics and the status tables. It asks only the peers that still
//! lack the content for the details of their attempts, and only the others for their announcements.
//! [`cause`], [`discovery`] and [`browsers`] derive the texts and the next steps.

mod browsers;
mod cause;
mod discovery;
mod parts;

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, future::join_all, stream};
use ipfs_cluster_protocol::{
    api::{
        explain::{
            BrowserAccess, DiscoveryStatus, ExplainedPeer, PinCandidate, PinDiscovery,
            PinExplanation, ReplicaStatus,
        },
        pin::Pin as ApiPin,
        steps::Unplaced,
        tally::{CopyState, Holder},
        time::Time,
    },
    id::{Cid, PeerId, Rev},
    pin::{Pin, PinPhase, PinType},
    placement::{Availability, Candidates, Obstacle, PlacementRequest},
    rpc::{PinAttempts, RpcRequest, RpcResponse},
    state::{Member, StateHeader, StateRead, query},
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::{Instant, timeout_at};

use self::cause::{Facts, HolderFacts, RepairFacts};
use super::hints::{limit_hint, rule_hint};
use crate::{
    causes::PinKind,
    cluster::{Cluster, ClusterError, pins::status::StatusView},
    monitor::Storage,
    status::StatusTables,
};

/// Time for the responses of all peers.
const PEERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of peers queried concurrently.
const CONCURRENT_REQUESTS: usize = 64;

fn label(member: &Member) -> String {
    member.peer.label(&member.name)
}

/// Returns the kind of a pin whose factors `pin set` of its CID does not change.
fn foreign_factors(pin: &Pin) -> Option<Unplaced> {
    match (pin.spec.pin_type, &pin.claims) {
        (PinType::Data, Some(claims)) => (claims.of_tenants > 0).then_some(Unplaced::OfTenant),
        (PinType::Data, None) => None,
        _ => Some(Unplaced::Shard),
    }
}

/// Returns the peers that cannot take a replica, with the reasons.
fn blocked(candidates: &[(Member, Option<Obstacle>)]) -> Vec<(PeerId, Obstacle)> {
    let blocked = candidates
        .iter()
        .filter_map(|(m, why)| Some((m.peer.clone(), (*why)?)));
    blocked.collect()
}

/// Returns why each of the members cannot take a replica, or `None` if it can.
fn obstacles(
    candidates: &Candidates,
    members: &[Member],
    pin: Option<&Pin>,
) -> Vec<(Member, Option<Obstacle>)> {
    let needs = pin.map(|pin| (pin.spec.size, pin.spec.placement().rules));
    let (size, rules) = needs.unwrap_or_default();
    let obstacles: BTreeMap<_, _> = candidates.obstacles(size, &rules).collect();
    let with_obstacle = members.iter().map(|member| {
        let obstacle = obstacles.get(&member.peer).copied();
        (member.clone(), obstacle.unwrap_or(Some(Obstacle::Down)))
    });
    with_obstacle.collect()
}

/// Returns the message and the hint for a rule that the available peers cannot meet.
fn unmet_rule(candidates: &Candidates, members: &[Member], pin: &Pin) -> Option<(String, String)> {
    let rules = pin.spec.placement().rules;
    let rule =
        candidates.unmet_rule(&PlacementRequest::new(&pin.spec, &rules, &pin.allocations))?;
    Some((
        rule.to_string(),
        rule_hint(&rule, pin.spec.size, candidates, members),
    ))
}

fn labeled(candidates: &[(Member, Option<Obstacle>)]) -> Vec<(String, Option<Obstacle>)> {
    Vec::from_iter(candidates.iter().map(|(member, why)| (label(member), *why)))
}

fn to_candidate((member, obstacle): (Member, Option<Obstacle>)) -> PinCandidate {
    PinCandidate {
        id: member.peer,
        name: member.name,
        reason: obstacle.map(|obstacle| obstacle.to_string()),
    }
}

impl Cluster {
    /// Explains one pin, without the parts of sharded content.
    async fn explain_pin(&self, cid: Cid) -> Result<PinExplanation, ClusterError> {
        let view = self.status_view(false).await?;
        let deadline = Instant::now() + PEERS_TIMEOUT;
        let read = move |state: &dyn StateRead| {
            let paused_until = StateHeader::load(state)?.repair_paused_until;
            let pin = query::pin_by_cid(state, &cid)?;
            let kind = PinKind::of(state, pin.as_ref())?;
            Ok((pin, kind, query::members(state)?, paused_until))
        };
        let (pin, kind, members, paused_until) = self.read_state(read).await?;
        let is_holder = |m: &Member| pin.iter().any(|pin| pin.is_held_by(&m.peer));
        let (holding, others): (Vec<_>, Vec<_>) = members.iter().cloned().partition(is_holder);
        let (now, all) = (wall_clock(), self.0.leader.candidates().await?);
        let candidates = obstacles(&all, &others, pin.as_ref());
        let (mut holders, mut peers, mut discovery, mut browsers) = (vec![], vec![], None, None);
        if let Some(pin) = &pin {
            let found = self.discovery(pin, &holding, deadline);
            let attempts = self.attempts(pin, holding.clone(), deadline);
            let (attempts, (found, access)) = tokio::join!(attempts, found);
            (discovery, browsers) = (Some(found), access);
            let explain =
                |(member, attempts)| self.explain_holder(pin, &member, &view, attempts, now);
            (holders, peers) = attempts.into_iter().filter_map(explain).unzip();
        }
        let (has_lost_holder, was_lost) = self.losses(pin.as_ref(), &view);
        let has_leader = self.has_leader();
        let doubted_holder = |pin| view.doubted_holder(pin, &self.0.tables);
        let facts = Facts {
            cid,
            now,
            rule: pin.as_ref().map(|pin| pin.spec.holders()),
            members: members.len(),
            voters: self.voters(&members, has_leader),
            has_leader,
            was_lost,
            doubted: pin.as_ref().and_then(doubted_holder),
            kind,
            limit_hint: limit_hint(&self.0.monitor, &blocked(&candidates), &members),
            holders,
            candidates: labeled(&candidates),
            has_lost_holder,
            foreign_factors: pin.as_ref().and_then(foreign_factors),
            target_copies: pin.as_ref().map_or(0, |pin| pin.target_copies),
            repair: match has_lost_holder {
                true => self.repair_facts(paused_until, now, deadline).await,
                false => RepairFacts::Active,
            },
            max_size: pin.as_ref().and_then(|pin| pin.spec.placement().max_size),
            unmet_rule: pin.as_ref().and_then(|pin| unmet_rule(&all, &members, pin)),
        };
        let (explained, tally) = (cause::explain(&facts), facts.tally());
        Ok(PinExplanation {
            cid,
            pin: pin.as_ref().map(ApiPin::from),
            size: pin.as_ref().map_or(0, |pin| pin.spec.size),
            class: explained.class,
            replicas: tally.copies(),
            minimum: tally.minimum(),
            cause: explained.cause,
            message: explained.message,
            hint: explained.hint,
            discovery,
            browsers,
            claims: Vec::new(),
            peers,
            candidates: candidates.into_iter().map(to_candidate).collect(),
        })
    }

    /// Requests the attempts of the members that are up and lack the content. Older members do not
    /// respond.
    async fn attempts(
        &self,
        pin: &Pin,
        members: Vec<Member>,
        deadline: Instant,
    ) -> Vec<(Member, Option<PinAttempts>)> {
        let request = RpcRequest::PinAttempts { seq: pin.seq };
        let queries = stream::iter(members).map(|member| {
            let request = request.clone();
            async move {
                let is_up = self.may_respond(&member);
                if !is_up || self.shown_phase(pin, &member.peer) == Some(PinPhase::Pinned) {
                    return (member, None);
                }
                let response = timeout_at(deadline, self.call(&member.peer, request)).await;
                let attempts = match response {
                    Ok(Ok(RpcResponse::PinAttempts(attempts))) => Some(*attempts),
                    _ => None,
                };
                (member, attempts)
            }
        });
        queries.buffered(CONCURRENT_REQUESTS).collect().await
    }

    /// Returns whether other IPFS nodes and browsers can find a pin. Requests the announcements of
    /// the members that have the content.
    async fn discovery(
        &self,
        pin: &Pin,
        members: &[Member],
        deadline: Instant,
    ) -> (PinDiscovery, Option<BrowserAccess>) {
        let cid = pin.spec.cid;
        if pin.spec.pin_type != PinType::Data {
            let sharded = DiscoveryStatus::Sharded.into();
            return (discovery::explain(cid, &[(String::new(), sharded)]), None);
        }
        let has_content = |member: &&Member| {
            self.may_respond(member)
                && self.shown_phase(pin, &member.peer) == Some(PinPhase::Pinned)
        };
        let queries = members.iter().filter(has_content).map(|member| async move {
            let request = self.call(&member.peer, RpcRequest::Announcement { cid });
            let mut announcement = match timeout_at(deadline, request).await {
                Ok(Ok(RpcResponse::Announcement(announcement))) => *announcement,
                _ => DiscoveryStatus::Unknown.into(),
            };
            // A peer may know only the time of its last sweep, which precedes a new pin.
            let pin_age = wall_clock().ms_since(pin.submitted_at);
            announcement.age_ms = announcement.age_ms.map(|age| age.min(pin_age));
            let access = self
                .browser_access(&member.peer, announcement.status, deadline)
                .await;
            ((label(member), announcement), (label(member), access))
        });
        let (announcements, access): (Vec<_>, Vec<_>) = join_all(queries).await.into_iter().unzip();
        (
            discovery::explain(cid, &announcements),
            browsers::explain(&access),
        )
    }

    /// Returns the phase of a pin in the status table of a peer.
    fn shown_phase(&self, pin: &Pin, peer: &PeerId) -> Option<PinPhase> {
        let tables = &self.0.tables;
        tables.read(|tables| Some(tables.status(peer, pin.seq, pin.rev)?.0))
    }

    fn explain_holder(
        &self,
        pin: &Pin,
        member: &Member,
        view: &StatusView,
        attempts: Option<PinAttempts>,
        now: Timestamp,
    ) -> Option<(HolderFacts, ExplainedPeer)> {
        let (monitor, peer) = (&self.0.monitor, &member.peer);
        let column = view.peers.iter().find(|column| column.peer == *peer)?;
        let progress = Progress::new(&self.0.tables, pin, peer, attempts);
        let ping = monitor.last_ping(peer);
        let is_up = self.may_respond(member);
        let reachability = ping.as_ref().and_then(|ping| ping.reachability);
        let fault = column.uncounted.as_ref().filter(|_| is_up);
        let ipfs_error = fault.map(|fault| {
            ping.and_then(|ping| ping.ipfs_error)
                .unwrap_or_else(|| fault.describe())
        });
        let Holder {
            is_up: is_live,
            copy,
        } = self.0.tables.read(|tables| column.holder(pin, tables));
        let (status, since) = match (is_live, &ipfs_error) {
            (true, _) => progress.status(now),
            (false, Some(_)) => (ReplicaStatus::IpfsUnreachable, None),
            (false, None) => (ReplicaStatus::Down, member.down_since),
        };
        let blocks = progress.response.as_ref().map(|known| known.blocks);
        let error = ipfs_error.or(progress.error);
        let facts = HolderFacts {
            name: label(member),
            status,
            is_draining: member.is_draining(),
            // The response is newer than the table.
            copy: match status {
                ReplicaStatus::Pinned => CopyState::Whole,
                _ => copy,
            },
            since,
            failed: progress.failed.unwrap_or(0),
            blocks,
            pins_ahead: progress
                .response
                .as_ref()
                .and_then(|known| known.pins_ahead),
            error: error.clone().unwrap_or_default(),
            search_error: (progress.response.as_ref())
                .and_then(|known| known.search.as_ref()?.error.clone()),
            full_disk: monitor.storage(peer).filter(Storage::is_short),
        };
        let next_attempt = progress
            .response
            .as_ref()
            .and_then(|known| known.retry_in_ms);
        let explained = ExplainedPeer {
            id: peer.clone(),
            name: member.name.clone(),
            status,
            since: since.map(|since| Time::from(since).whole_seconds()),
            attempts: progress.failed,
            blocks,
            error,
            next_attempt: next_attempt.map(|ms| Time::from(now.plus_ms(ms)).whole_seconds()),
            search: progress.response.and_then(|known| known.search),
            reachability: reachability.filter(|_| is_up),
        };
        Some((facts, explained))
    }

    /// Returns whether a pin has lost a holder, and whether it had lost all copies at the last count.
    fn losses(&self, pin: Option<&Pin>, view: &StatusView) -> (bool, bool) {
        let tally = pin.map(|pin| view.tally(pin, &self.0.tables, &self.0.replicas));
        tally.map_or((false, false), |it| (it.has_lost_holder, it.was_lost))
    }

    fn has_leader(&self) -> bool {
        self.0.consensus.leader().borrow().is_some()
            && self.latest_problems().is_none_or(|(_, quorum)| quorum)
    }

    /// Returns the names of the voters, and whether they respond.
    fn voters(&self, members: &[Member], has_leader: bool) -> Vec<(String, bool)> {
        let voters = self.0.consensus.status().borrow().voters.clone();
        let voters = members.iter().filter(|m| voters.contains(&m.peer));
        // The ping of a disconnected peer expires later than the quorum.
        let is_up = |member: &Member| {
            self.0.monitor.availability(member) != Availability::Down
                && (has_leader || self.is_reachable(&member.peer))
        };
        voters.map(|m| (label(m), is_up(m))).collect()
    }

    /// Returns whether the repair replaces lost replicas now.
    async fn repair_facts(
        &self,
        paused_until: Option<Timestamp>,
        now: Timestamp,
        deadline: Instant,
    ) -> RepairFacts {
        if let Some(until) = paused_until.filter(|until| *until > now) {
            return RepairFacts::PausedUntil(until);
        }
        match timeout_at(deadline, self.repair_status()).await {
            Ok(Ok(report)) if !report.enabled => RepairFacts::Disabled,
            Ok(Ok(report)) if !report.paused.is_empty() => RepairFacts::Paused(report.paused),
            _ => RepairFacts::Active,
        }
    }
}

/// Progress of a peer with a pin, from its response or else from its status table.
struct Progress {
    response: Option<PinAttempts>,
    phase: Option<PinPhase>,
    phase_since: Option<Timestamp>,
    /// Number of failed attempts, if known.
    failed: Option<u32>,
    error: Option<String>,
}

impl Progress {
    fn new(tables: &StatusTables, pin: &Pin, peer: &PeerId, response: Option<PinAttempts>) -> Self {
        let (shown, is_known) = tables.read(|tables| {
            let shown = tables.status(peer, pin.seq, pin.rev);
            let shown = shown.map(|(phase, info)| (phase, info.cloned()));
            (shown, tables.as_of(peer) > Rev(0))
        });
        let phase = shown.as_ref().map(|(phase, _)| *phase);
        let info = shown.and_then(|(_, info)| info);
        let phase_since = info.as_ref().map(|info| info.phase_since);
        let (phase, failed, error) = match (&response, info) {
            (Some(response), _) => (
                response.phase,
                Some(response.failed),
                response.error.clone(),
            ),
            (None, Some(info)) => (phase, Some(info.attempts), info.error),
            (None, None) => (phase, is_known.then_some(0), String::new()),
        };
        Self {
            response,
            phase,
            phase_since,
            failed,
            error: Some(error).filter(|error| !error.is_empty()),
        }
    }

    /// Returns the status of a peer that responds, and its start.
    fn status(&self, now: Timestamp) -> (ReplicaStatus, Option<Timestamp>) {
        let running = self.response.as_ref().and_then(|known| known.running_ms);
        let retry = self.response.as_ref().and_then(|known| known.retry_in_ms);
        let status = match (self.phase, running, retry) {
            (Some(PinPhase::Pinned), _, _) => ReplicaStatus::Pinned,
            (_, Some(ms), _) => {
                let started_at = Timestamp(now.0.saturating_sub(ms));
                return (ReplicaStatus::Fetching, Some(started_at));
            }
            (_, None, Some(_)) => ReplicaStatus::Waiting,
            (Some(PinPhase::Pinning), ..) if self.response.is_none() => ReplicaStatus::Fetching,
            (Some(PinPhase::PinError), ..) if self.response.is_none() => ReplicaStatus::Waiting,
            _ => ReplicaStatus::Queued,
        };
        (status, self.phase_since)
    }
}
