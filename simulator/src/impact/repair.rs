//! Repairs an exported cluster in virtual time.
//!
//! State machine, planner, placement and guard are those of the peers. Each round does what a round
//! of the leader does in `node/control/src/repair/`. Only the availability of the peers and the
//! speed of the copies are simulated.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    command::{Command, CommandBatch, Maintenance, Outcome, Session, SessionCommand},
    id::{Boot, MemberNo, PeerId, PinSeq},
    limits::ENTRY_COMMANDS_MAX,
    pin::Pin,
    placement::{Availability, Candidate, Candidates, Obstacle, PlacementRequest, Reserved},
    repair::{
        MemberHealth, PlanInput, RepairPause, RepairQueue, RepairSets, RepairStep, check_pause,
        plan, release_command,
    },
    state::{Member, PinSet, StateHeader, StoreError, apply, query},
    time::Timestamp,
};

use super::{
    Event, ExportedCluster, Impact, RepairSettings,
    copies::{Copies, Shortage},
    faults::Change,
    transfers::{Transfer, Transfers},
};

/// Maximum number of rounds. A repair takes about 1000.
const ROUNDS_MAX: usize = 100_000;
/// Maximum number of plans in a round.
const PLANS_PER_ROUND_MAX: usize = 10_000;
/// Minimum interval between two rounds in milliseconds.
const ROUND_MS: u64 = 1000;
/// Number of rounds in the time that a repair takes at least, so that results are exact to 1 %.
const ROUNDS_PER_REPAIR: u64 = 100;
/// Maximum number of named pins.
const EXAMPLES_MAX: usize = 10;

/// Repair after some faults.
pub(super) struct Repair<'a> {
    cluster: &'a mut ExportedCluster,
    settings: &'a RepairSettings,
    members: BTreeMap<PeerId, MemberNo>,
    copies: Copies,
    /// Whether copies have ended since the last scan of the queue.
    has_new_copies: bool,
    transfers: Transfers,
    queue: RepairQueue,
    scanned: Option<RepairSets>,
    /// Members that the leader reaches.
    up: BTreeSet<MemberNo>,
    /// Times from which the other members are silent.
    silent_since: BTreeMap<MemberNo, u64>,
    /// Space for new copies.
    reserved: BTreeMap<PeerId, Reserved>,
    /// Number of pins that may get new replicas now.
    budget: f64,
    /// Time since the start in milliseconds.
    now: u64,
    /// Number of the last command.
    last_command: u64,
    pause: Option<RepairPause>,
    impact: Impact,
}

impl<'a> Repair<'a> {
    pub(super) fn new(cluster: &'a mut ExportedCluster, settings: &'a RepairSettings) -> Self {
        let members = cluster.peers.iter().map(|p| (p.id.clone(), p.member));
        let members: BTreeMap<PeerId, MemberNo> = members.collect();
        Self {
            copies: cluster.copies.clone(),
            up: members.values().copied().collect(),
            transfers: Transfers::new(settings.mbit),
            cluster,
            settings,
            members,
            has_new_copies: false,
            queue: RepairQueue::default(),
            scanned: None,
            silent_since: BTreeMap::new(),
            reserved: BTreeMap::new(),
            budget: 0.0,
            now: 0,
            last_command: 0,
            pause: None,
            impact: Impact {
                keeps_quorum: true,
                ..Impact::default()
            },
        }
    }

    /// Applies the events and repairs the pins, until nothing changes any more.
    pub(super) fn run(mut self, events: &[Event]) -> Result<Impact, StoreError> {
        for (seq, member) in self.cluster.missing.clone() {
            self.start_transfer(seq, member)?;
        }
        let mut events = events.iter().peekable();
        for _ in 0..ROUNDS_MAX {
            while let Some(event) = events.next_if(|event| event.at_ms <= self.now) {
                self.apply_event(event)?;
            }
            self.finish_transfers();
            let is_active = self.has_quorum()? && self.run_round()?;
            let interval = self.round_interval()?;
            let next = if is_active {
                Some(self.now + interval)
            } else {
                let copied = self
                    .transfers
                    .next_end()
                    .map(|e| e.max(self.now + interval));
                copied.into_iter().chain(self.next_deadline()?).min()
            };
            let event = events.peek().map(|event| event.at_ms);
            let Some(next) = next.into_iter().chain(event).min() else {
                break;
            };
            self.refill_budget(next - self.now, is_active);
            self.now = next;
        }
        self.finish()
    }

    /// Adds the budget for some time. Like a leader, an idle repair saves the budget of one second.
    fn refill_budget(&mut self, elapsed_ms: u64, is_active: bool) {
        let saved_ms = if is_active { elapsed_ms } else { ROUND_MS };
        let budget_of = |ms: u64| self.settings.pins_per_second * ms as f64 / 1000.0;
        let limit = budget_of(saved_ms).max(1.0);
        self.budget = (self.budget + budget_of(elapsed_ms)).min(limit);
    }

    fn apply_event(&mut self, event: &Event) -> Result<(), StoreError> {
        for change in &event.changes {
            self.apply_change(change)?;
        }
        self.record_shortage()
    }

    fn apply_change(&mut self, change: &Change) -> Result<(), StoreError> {
        match change {
            Change::Availability { down } => {
                let all = self.members.values().copied();
                self.up = all.filter(|member| !down.contains(member)).collect();
                self.silent_since.retain(|member, _| down.contains(member));
                for member in down {
                    self.silent_since.entry(*member).or_insert(self.now);
                }
                self.impact.keeps_quorum &= self.has_quorum()?;
                for transfer in self.transfers.interrupt(&self.up) {
                    self.restart_transfer(transfer);
                }
            }
            Change::DiskLoss { members } => {
                for member in members {
                    for seq in self.copies.remove_member(*member) {
                        self.start_transfer(seq, *member)?;
                    }
                }
            }
            Change::Commands(commands) => _ = self.apply(commands.clone())?,
        }
        Ok(())
    }

    /// Records the pins with too few reachable copies, if there are more than before.
    fn record_shortage(&mut self) -> Result<(), StoreError> {
        let cluster = &self.cluster;
        let Shortage {
            too_few,
            none,
            examples,
        } = cluster
            .minimum
            .shortage(&self.copies, &self.up, EXAMPLES_MAX);
        let impact = &mut self.impact;
        impact.below_minimum = impact.below_minimum.max(too_few);
        if none > impact.without_copy {
            impact.without_copy = none;
            let pins = query::pins_or_tombstones(&cluster.state, &examples)?.into_iter();
            let pins = pins.filter_map(query::StoredPin::live);
            impact.examples = pins.map(|pin| (pin.spec.cid, pin.spec.name)).collect();
        }
        Ok(())
    }

    /// Returns whether the leader reaches a majority of the members.
    fn has_quorum(&self) -> Result<bool, StoreError> {
        let members = query::members(&self.cluster.state)?;
        let up = members.iter().filter(|m| self.up.contains(&m.number));
        Ok(up.count() * 2 > members.len())
    }

    fn log_time(&self) -> Timestamp {
        Timestamp(self.now + 1)
    }

    /// Returns the time until the next round of an active repair.
    fn round_interval(&self) -> Result<u64, StoreError> {
        let mut affected = 0;
        for member in self.silent_since.keys() {
            affected += query::set_len(&self.cluster.state, PinSet::Allocated(*member))?;
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "conversions from floating point saturate"
        )]
        let repair_ms = (affected as f64 * 1000.0 / self.settings.pins_per_second) as u64;
        Ok((repair_ms.max(self.now) / ROUNDS_PER_REPAIR).max(ROUND_MS))
    }

    /// Returns the next time at which a member counts as down, as lost, or as up again.
    fn next_deadline(&self) -> Result<Option<u64>, StoreError> {
        let mut deadlines = Vec::new();
        for member in query::members(&self.cluster.state)? {
            let silent = self.silent_since.get(&member.number);
            deadlines.extend(silent.map(|since| since + self.settings.ping_ttl_ms()));
            let down = member.down_since.filter(|_| silent.is_some());
            deadlines.extend(down.map(|since| since.0 + self.settings.grace_ms()));
            if let Some(Maintenance::Cordoned { until: Some(until) }) = member.maintenance {
                deadlines.push(until.0);
            }
        }
        deadlines.retain(|at| *at > self.now);
        Ok(deadlines.into_iter().min())
    }

    /// Executes a round of the leader. Returns whether the repair continues without a new event.
    fn run_round(&mut self) -> Result<bool, StoreError> {
        self.update_availability()?;
        let members = query::members(&self.cluster.state)?;
        let removed = query::removed_members(&self.cluster.state)?;
        let health: Vec<MemberHealth> = members.iter().map(|m| self.health(m)).collect();
        let grace_ms = self.settings.grace_ms();
        let sets = RepairSets::new(&members, &health, grace_ms, &removed);
        self.pause = check_pause(&health);
        let is_paused = self.pause.is_some();
        let mut is_active = false;
        for _ in 0..PLANS_PER_ROUND_MAX {
            if std::mem::take(&mut self.has_new_copies) || self.scanned.as_ref() != Some(&sets) {
                let stored = |member, segment| self.copies.segment(member, segment);
                self.queue.scan(&self.cluster.state, &sets, &stored)?;
                self.scanned = Some(sets.clone());
            }
            let unplaceable = self.queue.unplaceable();
            let selection = self.queue.select(&self.cluster.state, &sets, is_paused)?;
            let candidates = self.candidates(&members);
            let input = PlanInput::new(&health, grace_ms, is_paused, &candidates);
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "the budget is not negative"
            )]
            let budget = self.budget as usize;
            let plan = plan(
                &selection.pins,
                &input,
                &selection.of_removed_members,
                budget,
            );
            self.queue.record(&selection, &plan);
            is_active |= !is_paused && !plan.deferred.is_empty();
            let steps = plan.steps.into_iter().map(|(_, step)| step);
            let is_changed = self.execute(steps, &selection.pins, &input)?;
            is_active |= is_changed;
            // Other queued pins may have an available peer.
            let is_examined = self.queue.unplaceable() > unplaceable;
            if !is_changed && !is_examined {
                break;
            }
        }
        Ok(is_active)
    }

    /// Records which members are down, like the leader.
    fn update_availability(&mut self) -> Result<(), StoreError> {
        let mut commands = Vec::new();
        for member in query::members(&self.cluster.state)? {
            let silent = self.silent_since.get(&member.number);
            let is_down = silent.is_some_and(|at| self.now >= at + self.settings.ping_ttl_ms());
            let peer = member.peer;
            match (member.down_since, is_down) {
                (None, true) => commands.push(Command::MarkDown { peer }),
                (Some(_), false) => commands.push(Command::MarkUp { peer }),
                _ => {}
            }
        }
        self.apply(commands)?;
        Ok(())
    }

    fn health(&self, member: &Member) -> MemberHealth {
        let now = self.log_time();
        let down_since = member.down_since.filter(|_| !member.is_awaited(now));
        MemberHealth {
            peer: member.peer.clone(),
            down_for_ms: down_since.map(|since| now.ms_since(since)),
            draining: member.is_draining(),
            connected: self.up.contains(&member.number),
            ignored_by_guard: member.ignored_by_guard,
        }
    }

    fn candidates(&self, members: &[Member]) -> Candidates {
        let names = &self.cluster.allocate_by;
        let mut candidates = Candidates::new(names.clone());
        for member in members {
            let availability = if member.is_cordoned(self.log_time()) {
                Availability::Cordoned
            } else if !self.up.contains(&member.number) {
                Availability::Down
            } else if member.is_draining() {
                Availability::Draining
            } else {
                Availability::Up
            };
            let peer = &member.peer;
            let metric = |name: &String| self.cluster.metrics.get(peer, name).cloned();
            candidates.insert(Candidate {
                metrics: names.iter().map(metric).collect(),
                reserved: self.reserved.get(peer).copied().unwrap_or_default(),
                tags: self.cluster.metrics.tags(peer),
                ..Candidate::new(peer.clone(), availability)
            });
        }
        candidates
    }

    /// Executes the steps of a plan. Returns whether a pin changed.
    fn execute(
        &mut self,
        steps: impl Iterator<Item = RepairStep>,
        pins: &[Pin],
        input: &PlanInput<'_>,
    ) -> Result<bool, StoreError> {
        let pins: BTreeMap<PinSeq, &Pin> = pins.iter().map(|pin| (pin.seq, pin)).collect();
        let commands = steps.filter_map(|step| match step {
            RepairStep::AddReplicas(command) => Some(*command),
            RepairStep::ReleaseReplicas(release) => {
                let stores = |peer: &&PeerId| {
                    let member = self.members.get(*peer);
                    member.is_some_and(|m| {
                        self.up.contains(m) && self.copies.contains(*m, release.seq)
                    })
                };
                let confirmed: Vec<PeerId> =
                    release.holders.iter().filter(stores).cloned().collect();
                release_command(pins.get(&release.seq)?, input, &confirmed)
            }
        });
        let commands: Vec<Command> = commands.collect();
        let applied = self.apply(commands)?;
        for command in &applied {
            if let Command::SetAllocations {
                seq, allocations, ..
            } = command
                && let Some(pin) = pins.get(seq)
            {
                self.follow(pin, allocations)?;
            }
        }
        Ok(!applied.is_empty())
    }

    /// Lets the members fetch or remove the content of a pin after a change of its allocations.
    fn follow(&mut self, pin: &Pin, allocations: &[PeerId]) -> Result<(), StoreError> {
        let added = allocations.iter().filter(|p| !pin.allocations.contains(p));
        let added: Vec<PeerId> = added.cloned().collect();
        self.budget -= f64::from(u8::from(!added.is_empty()));
        for peer in &added {
            let reserved = self.reserved.entry(peer.clone()).or_default();
            *reserved = reserved.plus(Reserved::for_pin(pin.spec.size));
            if let Some(member) = self.members.get(peer).copied()
                && !self.copies.contains(member, pin.seq)
            {
                self.start_transfer(pin.seq, member)?;
            }
        }
        let released = pin.allocations.iter().filter(|p| !allocations.contains(p));
        for member in released.filter_map(|peer| self.members.get(peer).copied()) {
            if self.copies.contains(member, pin.seq) {
                self.copies.remove(member, pin.seq);
            } else {
                self.transfers.cancel(pin.seq, member);
            }
        }
        Ok(())
    }

    fn start_transfer(&mut self, seq: PinSeq, to: MemberNo) -> Result<(), StoreError> {
        let pin = query::stored(&self.cluster.state, seq)?.and_then(query::StoredPin::live);
        let bytes = pin.map_or(0, |pin| pin.spec.size);
        self.restart_transfer(Transfer { seq, to, bytes });
        Ok(())
    }

    fn restart_transfer(&mut self, transfer: Transfer) {
        let (copies, Transfer { seq, to, .. }) = (&self.copies, transfer);
        let is_up = self.up.contains(&to);
        let sources = self.up.iter().copied();
        let sources =
            sources.filter(|member| is_up && *member != to && copies.contains(*member, seq));
        self.transfers.start(self.now, transfer, sources);
    }

    fn finish_transfers(&mut self) {
        for (end, Transfer { seq, to, bytes }) in self.transfers.finish(self.now) {
            self.copies.insert(to, seq);
            self.has_new_copies = true;
            self.impact.copied_pins += 1;
            self.impact.copied_bytes = self.impact.copied_bytes.saturating_add(bytes);
            self.impact.copied_after_ms = self.impact.copied_after_ms.max(end);
        }
    }

    /// Applies commands like a log entry. Returns those that changed the state.
    fn apply(&mut self, commands: Vec<Command>) -> Result<Vec<Command>, StoreError> {
        let mut applied = Vec::new();
        let members = query::members(&self.cluster.state)?;
        let Some(leader) = members.iter().find(|m| self.up.contains(&m.number)) else {
            return Ok(applied);
        };
        let mut commands = commands.into_iter().peekable();
        while commands.peek().is_some() {
            let batch = commands.by_ref().take(ENTRY_COMMANDS_MAX).map(|command| {
                self.last_command += 1;
                let session = Session {
                    origin: leader.peer.clone(),
                    incarnation: leader.incarnation,
                    boot: Boot(1),
                    n: self.last_command,
                    first_pending: self.last_command,
                };
                SessionCommand { session, command }
            });
            let batch = CommandBatch {
                commands: batch.collect(),
                time: self.log_time(),
            };
            let index = StateHeader::load(&self.cluster.state)?.index.next();
            let result = apply(&mut self.cluster.state, index, &batch)?;
            let outcomes = batch.commands.into_iter().zip(result.outcomes);
            let changed = outcomes.filter(|(_, o)| matches!(o, Outcome::Applied { .. }));
            applied.extend(changed.map(|(command, _)| command.command));
        }
        Ok(applied)
    }

    /// Counts the pins that still lack copies.
    fn finish(mut self) -> Result<Impact, StoreError> {
        let ExportedCluster {
            minimum, target, ..
        } = &*self.cluster;
        self.impact.lost = minimum.shortage(&self.copies, &self.up, 0).none;
        self.impact.unrepaired = target.shortage(&self.copies, &self.up, 0).too_few;
        if self.impact.unrepaired > 0 {
            self.impact.reason = self.reason()?;
        }
        Ok(self.impact)
    }

    /// Returns the reason why pins with a copy still lack others, as the end of a sentence.
    fn reason(&self) -> Result<String, StoreError> {
        if !self.has_quorum()? {
            return Ok("no majority of the peers is left".to_owned());
        }
        if let Some(pause) = &self.pause {
            return Ok(format!("the repair pauses while {}", pause.reason));
        }
        let state = &self.cluster.state;
        let (_, sample) = self.queue.unplaceable_by_member(state, &[])?;
        let seqs: Vec<PinSeq> = sample.example.into_iter().collect();
        let mut pins = query::pins_or_tombstones(state, &seqs)?.into_iter();
        let Some(pin) = pins.next().and_then(query::StoredPin::live) else {
            return Ok(String::new());
        };
        let candidates = self.candidates(&query::members(state)?);
        let rules = pin.spec.placement().rules;
        if let Some(rule) =
            candidates.unmet_rule(&PlacementRequest::new(&pin.spec, &rules, &pin.allocations))
        {
            return Ok(rule.to_string());
        }
        let others = candidates.obstacles(pin.spec.size, &rules);
        let others = others.filter(|(peer, _)| !pin.allocations.contains(peer));
        let full = others.filter(|(_, obstacle)| *obstacle == Some(Obstacle::NoFreeSpace));
        let full = full.map(|(peer, _)| self.cluster.name_of(peer));
        let full: Vec<String> = full.collect();
        Ok(match full.as_slice() {
            [] => "each other peer already has a copy or is down".to_owned(),
            full => format!("{} {}", full.join(", "), Obstacle::NoFreeSpace.predicate()),
        })
    }
}
