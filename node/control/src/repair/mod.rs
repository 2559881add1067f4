//! Restores the number of copies of each pin while this peer leads.
//!
//! In each round, the leader updates the availability of the members, plans new places for the most
//! endangered pins of unavailable members (`ipfs_cluster_core::repair`), and executes the plan
//! at the pace of the peers. The leader keeps only the queue and timers in memory, so a new leader starts from the
//! state.
//!
//! For some missing copies, no peer is available. An alert then names the peer that the pins have
//! to leave, or the leader if there is no such peer.

mod alerts;
mod balance;
mod departures;
mod execute;
mod failing;
mod growth;
mod member_health;
mod pace;
mod progress;
mod shared_pins;

use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_protocol::{
    api::health::RepairReport,
    command::Command,
    id::{MemberNo, PeerId},
    pin::{Pin, PinPhase},
    repair::{
        Balance, MemberHealth, PlanInput, RepairPause, RepairQueue, RepairSets, RepairStep,
        check_pause, plan,
    },
    state::{
        Member, StateHeader, StateRead, StoreError,
        query::{self, RemovedMember},
    },
    status::PhaseSet,
    time::{Timestamp, millis},
};
use ipfs_cluster_runtime::env::wall_clock;
use roaring::RoaringBitmap;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

pub(crate) use self::execute::reports_usable_copy;
use self::{
    alerts::Alerts,
    departures::Departures,
    failing::FailingPins,
    growth::Growth,
    member_health::{Downtimes, add_store_faults, update_availability, update_labels},
    pace::Pace,
    progress::{Progress, causes, count_pins},
    shared_pins::SharedPins,
};
use crate::{
    cluster::{Cluster, ClusterError, members::maintenance::PAUSED_BY_OPERATOR},
    config,
};

/// Interval between two rounds if there is nothing to repair.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between two rounds during a repair.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a round starts no further plan.
const PLACEMENT_TIME: Duration = Duration::from_secs(1);
/// Number of new replicas in a plan from which the queue probably has further pins.
const FULL_PLAN_PINS: usize = 512;
/// Maximum interval between two scans for pins of unavailable members.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between two scans while the queue is empty.
const EMPTY_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two scans, as a multiple of the duration of a scan.
const SCAN_INTERVAL_FACTOR: u32 = 20;

/// Repairs pins while this peer leads, and publishes a report after each round.
///
/// Unless `enabled`, the pins of peers that are down stay where they are.
pub async fn run(
    cluster: Cluster,
    enabled: bool,
    config: config::Repair,
    report: watch::Sender<RepairReport>,
) {
    let idle = RepairReport {
        enabled,
        pins_per_second: whole_rate(config.pins_per_second),
        ..RepairReport::default()
    };
    report.send_replace(idle.clone());
    let mut repairer: Option<Repairer> = None;
    let mut pause = IDLE_INTERVAL;
    loop {
        sleep(pause).await;
        pause = IDLE_INTERVAL;
        if !cluster.is_leader() {
            if let Some(mut repairer) = repairer.take() {
                repairer.alerts.clear(cluster.monitor());
                report.send_replace(idle.clone());
            }
            continue;
        }
        let repairer =
            repairer.get_or_insert_with(|| Repairer::new(cluster.clone(), enabled, config.clone()));
        match repairer.run_round().await {
            Ok(found) => {
                if repairer.has_work || !found.peers.is_empty() {
                    pause = ACTIVE_INTERVAL;
                }
                report.send_replace(found);
            }
            Err(e) => tracing::warn!(error = %e, "failed to read state for repair"),
        }
    }
}

/// Repair during one term of this leader.
struct Repairer {
    cluster: Cluster,
    enabled: bool,
    config: config::Repair,
    downtimes: Downtimes,
    queue: RepairQueue,
    last_scan: Option<Scan>,
    /// Whether the last plan covered any pins.
    has_work: bool,
    pace: Pace,
    /// Number of pins that got new replicas.
    placed_pins: u64,
    pause_reason: String,
    shared_pins: SharedPins,
    departures: Departures,
    failing: FailingPins,
    growth: Growth,
    progress: Progress,
    alerts: Alerts,
    /// Running balance and its start.
    balance: Option<(Timestamp, Balance)>,
}

/// Scan for pins that need repair.
struct Scan {
    sets: RepairSets,
    ended_at: Instant,
    took: Duration,
}

/// Members at the start of a round.
struct Round {
    now: Timestamp,
    members: Vec<Member>,
    removed: Vec<RemovedMember>,
    health: Vec<MemberHealth>,
    /// End of a pause by an operator.
    paused_until: Option<Timestamp>,
    /// Start of the running balance.
    balance_since: Option<Timestamp>,
    feature_level: u32,
}

impl Repairer {
    fn new(cluster: Cluster, enabled: bool, config: config::Repair) -> Self {
        Self {
            cluster,
            enabled,
            pace: Pace::new(config.pins_per_second),
            config,
            downtimes: Downtimes::default(),
            queue: RepairQueue::default(),
            last_scan: None,
            has_work: false,
            placed_pins: 0,
            pause_reason: String::new(),
            shared_pins: SharedPins::default(),
            departures: Departures::default(),
            failing: FailingPins::default(),
            growth: Growth::default(),
            progress: Progress::default(),
            alerts: Alerts::default(),
            balance: None,
        }
    }

    fn grace_ms(&self) -> u64 {
        millis(self.config.grace)
    }

    async fn run_round(&mut self) -> Result<RepairReport, ClusterError> {
        let members = self.cluster.members().await?;
        update_availability(&self.cluster, &members).await;
        update_labels(&self.cluster, &members).await;
        let round = self.start_round().await?;
        let guard = check_pause(&round.health);
        self.log_pause(pause_reason(round.paused_until, guard.as_ref()));
        let has_clients = self.cluster.leader().has_clients();
        self.pace.start_round(round.members.len(), has_clients);
        // A pause by an operator stops all repair.
        if round.paused_until.is_none() {
            let (started_at, mut releases) = (Instant::now(), true);
            while self.repair_pins(&round, guard.is_some(), releases).await?
                && started_at.elapsed() < PLACEMENT_TIME
            {
                releases = false;
            }
        } else {
            self.has_work = false;
        }
        if self.pause_reason.is_empty() {
            self.replace_failing_holders(&round).await?;
            self.grow_pins(&round).await?;
        }
        self.balance_pins(&round).await?;
        for member in round.removed.iter().filter(|member| member.needs_cleanup) {
            let member = member.number;
            let command = Command::CleanUpMember { member };
            let _ = self.cluster.leader().propose_internal(command).await;
        }
        self.shared_pins
            .check(&self.cluster, &round.members)
            .await?;
        self.check_departures(&round).await?;
        self.report(round).await
    }

    /// Reads the members and their health.
    async fn start_round(&mut self) -> Result<Round, ClusterError> {
        let read = self.cluster.read_state(|state| {
            let header = StateHeader::load(state)?;
            let removed = query::removed_members(state)?;
            Ok((header, query::members(state)?, removed))
        });
        let (header, members, removed) = read.await?;
        let now = wall_clock();
        self.downtimes.update(&members, now);
        let net = self.cluster.net();
        let is_connected = |peer: &PeerId| peer == net.local_peer() || net.is_connected(peer);
        let mut health = self
            .downtimes
            .member_health(&members, self.enabled, now, is_connected);
        if self.enabled {
            add_store_faults(&self.cluster, &members, &mut health, now);
        }
        Ok(Round {
            now,
            health,
            members,
            removed,
            balance_since: header.balance_since,
            feature_level: header.feature_level,
            paused_until: header.repair_paused_until.filter(|until| now < *until),
        })
    }

    /// Plans the repair of the most endangered pins, and executes the plan. Without `releases`, only
    /// adds replicas. Returns whether further pins can get replicas at once.
    async fn repair_pins(
        &mut self,
        round: &Round,
        is_paused: bool,
        releases: bool,
    ) -> Result<bool, ClusterError> {
        let sets = RepairSets::new(
            &round.members,
            &round.health,
            self.grace_ms(),
            &round.removed,
        );
        if self.is_scan_due(&sets) {
            let (started_at, scanned) = (Instant::now(), sets.clone());
            let (tables, pinned) = (
                self.cluster.status_tables().clone(),
                PhaseSet::from([PinPhase::Pinned]),
            );
            let peers = round.members.iter().map(|m| (m.number, m.peer.clone()));
            let peers: BTreeMap<MemberNo, PeerId> = peers.collect();
            let scan = self.with_queue(move |queue, state| {
                let stored = |member, segment| {
                    let peer = peers.get(&member);
                    peer.map_or_else(RoaringBitmap::new, |peer| {
                        tables.read(|tables| tables.phases_in_segment(peer, &pinned, segment))
                    })
                };
                queue.scan(state, &scanned, &stored)
            });
            scan.await?;
            self.last_scan = Some(Scan {
                sets: sets.clone(),
                ended_at: Instant::now(),
                took: started_at.elapsed(),
            });
        }
        let Ok(mut candidates) = self.cluster.leader().candidates().await else {
            return Ok(false);
        };
        let select = self.with_queue(move |queue, state| {
            queue.check_rules(state, &candidates)?;
            let selection = queue.select(state, &sets, is_paused)?;
            let cids = selection.pins.iter().map(|pin| pin.spec.cid);
            candidates.set_families(query::families(state, cids)?);
            Ok((selection, candidates))
        });
        let (selection, candidates) = select.await?;
        let movable = round
            .balance_since
            .map(|_| self.cluster.movable_pins(&selection.pins));
        let input = PlanInput::new(&round.health, self.grace_ms(), is_paused, &candidates);
        let input = input.with_balance(movable.as_ref());
        let unmoved = |pin: &&Pin| pin.allocations.len() as u64 <= u64::from(pin.target_copies);
        let budget = self.budget(selection.pins.iter().filter(unmoved).map(|p| p.spec.size));
        let mut plan = plan(
            &selection.pins,
            &input,
            &selection.of_removed_members,
            budget,
        );
        self.has_work = !releases || !plan.steps.is_empty() || !plan.deferred.is_empty();
        if !releases {
            // The releases stay in the queue.
            plan.steps.retain(|(urgency, step)| match step {
                RepairStep::AddReplicas(_) => true,
                RepairStep::ReleaseReplicas(release) => {
                    plan.deferred.push((release.seq, *urgency));
                    false
                }
            });
        }
        self.queue.record(&selection, &plan);
        let placed = self.execute(plan.steps, &selection.pins, &input).await;
        Ok(placed >= FULL_PLAN_PINS && placed < budget)
    }

    /// Returns how many pins with these sizes may get new peers now.
    fn budget(&mut self, sizes: impl IntoIterator<Item = u64>) -> usize {
        self.cluster.status_tables().read(|tables| {
            self.pace
                .update(|peer: &PeerId, seq| tables.last_phase(peer, seq));
        });
        self.pace.budget(sizes)
    }

    fn is_scan_due(&self, sets: &RepairSets) -> bool {
        let Some(last) = &self.last_scan else {
            return true;
        };
        if last.sets != *sets {
            return true;
        }
        let interval = match self.queue.is_empty() {
            true => EMPTY_SCAN_INTERVAL,
            false => SCAN_INTERVAL,
        };
        let interval = interval.max(last.took * SCAN_INTERVAL_FACTOR);
        let may_find_pins = sets.has_leaving_members() || self.has_work;
        may_find_pins && last.ended_at.elapsed() >= interval
    }

    /// Calls a function with the queue and the state.
    async fn with_queue<T: Send + 'static>(
        &mut self,
        access: impl FnOnce(&mut RepairQueue, &dyn StateRead) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ClusterError> {
        let mut queue = std::mem::take(&mut self.queue);
        // An error loses the queue. The next round then scans again.
        let last_scan = self.last_scan.take();
        let read = self.cluster.read_state(move |state| {
            let result = access(&mut queue, state)?;
            Ok((queue, result))
        });
        let (queue, result) = read.await?;
        (self.queue, self.last_scan) = (queue, last_scan);
        Ok(result)
    }

    fn log_pause(&mut self, reason: String) {
        if reason != self.pause_reason {
            if reason.is_empty() {
                tracing::info!("resuming repair");
            } else {
                tracing::warn!(reason, "pausing repair");
            }
            self.pause_reason = reason;
        }
    }

    async fn report(&mut self, round: Round) -> Result<RepairReport, ClusterError> {
        let Round {
            now,
            members,
            removed,
            health,
            paused_until,
            ..
        } = round;
        let mut causes = causes(&members, &health, &removed, self.grace_ms(), now);
        let mut numbers: Vec<MemberNo> = causes.iter().map(|cause| cause.number).collect();
        let ended = self.progress.members().filter(|no| !numbers.contains(no));
        let ended: Vec<MemberNo> = ended.collect();
        numbers.extend(ended);
        let read = self.with_queue(move |queue, state| count_pins(state, queue, &numbers));
        let mut counts = read.await?;
        for (number, pins) in &mut counts.pins {
            pins.add_shared(
                self.shared_pins.left(*number) + self.departures.trash.get(number).unwrap_or(&0),
            );
        }
        for cause in &mut causes {
            if let Some(obstacle) = self.departures.obstacle(cause.number)
                && let Some(pins) = counts.pins.get_mut(&cause.number)
            {
                pins.add_stuck(obstacle.pins);
                cause.peer.obstacle.clone_from(&obstacle.text);
            }
        }

        // The pins of a removed peer have to leave no member, so the alert names the leader.
        let local_peer = self.cluster.net().local_peer();
        let mut unplaceable = BTreeMap::from([(local_peer.clone(), counts.others)]);
        for (cause, of_peer) in causes.iter().zip(counts.unplaceable) {
            let is_member = cause.peer.state != "removed";
            let subject = if is_member {
                &cause.peer.peer
            } else {
                local_peer
            };
            let known = unplaceable.entry(subject.clone()).or_default();
            known.pins += of_peer.pins;
            known.example = known.example.or(of_peer.example);
        }
        self.alerts.update(unplaceable, self.cluster.monitor());

        let rate = self.config.pins_per_second;
        let current_rate = self.pause_reason.is_empty().then_some(rate);
        let classes = self.cluster.replicas().counts().unwrap_or_default();
        Ok(RepairReport {
            leader: Some(local_peer.clone()),
            enabled: self.enabled,
            paused: self.pause_reason.clone(),
            urgent: classes.classes.unavailable + classes.classes.under_replicated,
            lacking: classes.lacking,
            stuck: self.queue.unplaceable(),
            stuck_pins: counts.stuck_pins,
            peers: self.progress.update(causes, &counts.pins, current_rate),
            moved: self.placed_pins,
            paused_until: paused_until.map(Into::into),
            pins_per_second: whole_rate(rate),
        })
    }
}

/// Returns the reason why the repair is paused, or an empty text.
fn pause_reason(paused_until: Option<Timestamp>, guard: Option<&RepairPause>) -> String {
    if paused_until.is_some() {
        return PAUSED_BY_OPERATOR.to_owned();
    }
    guard.map_or(String::new(), |RepairPause { reason, peers }| {
        let peers: Vec<String> = peers.iter().map(ToString::to_string).collect();
        format!("{reason}; missing: {}", peers.join(", "))
    })
}

/// Rounds a rate up to a whole number.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the configuration permits no negative rate"
)]
fn whole_rate(pins_per_second: f64) -> u64 {
    pins_per_second.ceil() as u64
}
