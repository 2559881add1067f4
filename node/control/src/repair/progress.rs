//! Progress of the repair for each member whose pins need other members.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::{health::RepairPeer, time::Time},
    command::Maintenance,
    id::{Cid, MemberNo, PeerId},
    repair::{MemberHealth, PinSample, RepairQueue},
    state::{
        Member, PinSet, StateRead, StoreError,
        query::{self, RemovedMember, StoredPin},
    },
    time::Timestamp,
};
use tokio::time::Instant;

/// Interval between two log messages about the progress for a member.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Time after which the measured speed replaces the configured one in estimates.
const MEASURED_AFTER: Duration = Duration::from_secs(10);
/// Time without a moved pin after which there is no estimate.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of pins without a target that a report names.
const STUCK_PINS_MAX: usize = 100;

/// Member whose pins need other members.
#[derive(Debug, Clone)]
pub(super) struct Cause {
    pub(super) number: MemberNo,
    /// State of the member for the report, without the numbers of pins.
    pub(super) peer: RepairPeer,
    /// Whether its pins move to other members now.
    pub(super) is_active: bool,
}

impl Cause {
    fn new(number: MemberNo, peer: PeerId, name: String, state: &str, since: Time) -> Self {
        let peer = RepairPeer {
            peer,
            state: state.to_owned(),
            since,
            repair_at: Time::ZERO,
            pins: 0,
            name,
            moved: 0,
            no_target: 0,
            seconds: None,
            obstacle: String::new(),
        };
        Self {
            number,
            peer,
            is_active: true,
        }
    }
}

/// Returns the members whose pins need other members. `health` contains the current members in
/// the same order.
pub(super) fn causes(
    members: &[Member],
    health: &[MemberHealth],
    removed: &[RemovedMember],
    grace_ms: u64,
    now: Timestamp,
) -> Vec<Cause> {
    let mut causes = Vec::new();
    for (member, health) in members.iter().zip(health) {
        let cause = |state, since| {
            let (peer, name) = (member.peer.clone(), member.name.clone());
            Cause::new(member.number, peer, name, state, since)
        };
        causes.push(match (member.down_since, health.down_for_ms) {
            (Some(since), Some(down)) if down >= grace_ms => cause("down", since.into()),
            (Some(since), _) => {
                let mut cause = cause("grace", since.into());
                let end = awaited_until(member, now);
                let repair_at = since.plus_ms(grace_ms).max(end.unwrap_or_default());
                cause.peer.repair_at = repair_at.into();
                cause.is_active = false;
                cause
            }
            (None, _) if member.is_draining() => cause("draining", Time::ZERO),
            (None, Some(broken)) => {
                let since = Timestamp(now.0.saturating_sub(broken));
                let mut cause = cause("store_broken", since.into());
                cause.is_active = broken >= grace_ms;
                if !cause.is_active {
                    cause.peer.repair_at = since.plus_ms(grace_ms).into();
                }
                cause
            }
            (None, None) => continue,
        });
    }
    let removed = removed.iter().filter(|member| member.pins_to_replace > 0);
    causes.extend(removed.map(|member| {
        let (peer, name) = (member.peer.clone(), member.name.clone());
        let since = member.removed_at.into();
        Cause::new(member.number, peer, name, "removed", since)
    }));
    causes
}

/// Returns the end of the cordon during which the repair waits for a member.
fn awaited_until(member: &Member, now: Timestamp) -> Option<Timestamp> {
    match member.maintenance {
        Some(Maintenance::Cordoned { until }) if member.is_awaited(now) => until,
        _ => None,
    }
}

/// Numbers of pins of a member.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MemberPins {
    /// Pins that still need the member: those allocated to it, and those of all members without a
    /// copy elsewhere.
    left: u64,
    /// Pins that no other member can store.
    no_target: u64,
}

impl MemberPins {
    /// Adds pins of all members that other members have not confirmed yet.
    pub(super) fn add_shared(&mut self, pins: u64) {
        self.left += pins;
    }

    /// Adds pins that other members fail to fetch.
    pub(super) fn add_stuck(&mut self, pins: u64) {
        self.no_target = self.left.min(self.no_target + pins);
    }
}

/// Pins that no other member can store, with an example.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Unplaceable {
    pub(super) pins: u64,
    pub(super) example: Option<Cid>,
}

/// Numbers of pins of some members.
#[derive(Debug)]
pub(super) struct Counts {
    pub(super) pins: BTreeMap<MemberNo, MemberPins>,
    /// Pins without a target, in the order of the members.
    pub(super) unplaceable: Vec<Unplaceable>,
    /// Pins without a target that none of these members stores.
    pub(super) others: Unplaceable,
    /// First of all pins without a target.
    pub(super) stuck_pins: Vec<Cid>,
}

/// Counts the pins of members.
pub(super) fn count_pins(
    state: &dyn StateRead,
    queue: &RepairQueue,
    members: &[MemberNo],
) -> Result<Counts, StoreError> {
    let (samples, others) = queue.unplaceable_by_member(state, members)?;
    let mut pins = BTreeMap::new();
    for (member, sample) in members.iter().zip(&samples) {
        let of_member = MemberPins {
            left: query::set_len(state, PinSet::Allocated(*member))?,
            no_target: sample.count,
        };
        pins.insert(*member, of_member);
    }
    let resolve = |sample: PinSample| {
        let seqs: Vec<_> = sample.example.into_iter().collect();
        let mut found = query::pins_or_tombstones(state, &seqs)?.into_iter();
        let pin = found.next().and_then(StoredPin::live);
        Ok::<_, StoreError>(Unplaceable {
            pins: sample.count,
            example: pin.map(|pin| pin.spec.cid),
        })
    };
    let stuck = query::live_pins(state, &queue.first_unplaceable(STUCK_PINS_MAX))?;
    Ok(Counts {
        pins,
        stuck_pins: stuck.iter().map(|pin| pin.spec.cid).collect(),
        unplaceable: samples.into_iter().map(resolve).collect::<Result<_, _>>()?,
        others: resolve(others)?,
    })
}

/// Progress for all members during the term of this leader. Logs its start, its end, and the
/// numbers of each minute.
#[derive(Debug, Default)]
pub(super) struct Progress(BTreeMap<MemberNo, MemberProgress>);

#[derive(Debug)]
struct MemberProgress {
    cause: String,
    /// ID and name of the peer, if the peer is draining.
    drained_peer: Option<(PeerId, String)>,
    /// Highest number of pins since the start.
    pins_at_start: u64,
    started_at: Instant,
    logged_at: Instant,
    moved: u64,
    /// Time at which the number of moved pins last changed.
    moved_at: Instant,
}

impl Progress {
    /// Returns the members whose repair has started.
    pub(super) fn members(&self) -> impl Iterator<Item = MemberNo> {
        self.0.keys().copied()
    }

    /// Returns the causes with their numbers. `pins` also contains [`Self::members`].
    /// `pins_per_second` is `None` while the repair is paused, and 0 without a limit.
    pub(super) fn update(
        &mut self,
        causes: Vec<Cause>,
        pins: &BTreeMap<MemberNo, MemberPins>,
        pins_per_second: Option<f64>,
    ) -> Vec<RepairPeer> {
        let pins_of = |number: MemberNo| pins.get(&number).copied().unwrap_or_default();
        let is_repaired = |cause: &&Cause| cause.is_active && pins_of(cause.number).left > 0;
        let active = causes.iter().filter(is_repaired);
        let active: BTreeSet<MemberNo> = active.map(|cause| cause.number).collect();
        let ended = self.0.extract_if(.., |number, _| !active.contains(number));
        for (number, progress) in ended {
            progress.log_end(pins_of(number).left);
        }
        let with_numbers = causes.into_iter().map(|cause| {
            let (mut peer, pins) = (cause.peer, pins_of(cause.number));
            (peer.pins, peer.no_target) = (pins.left, pins.no_target);
            if active.contains(&cause.number) {
                let progress = self.0.entry(cause.number);
                let progress = progress.or_insert_with(|| MemberProgress::start(&peer));
                progress.record(pins);
                peer.moved = progress.moved;
                peer.seconds = pins_per_second.and_then(|rate| progress.seconds_left(pins, rate));
                progress.log(&peer);
            }
            peer
        });
        with_numbers.collect()
    }
}

impl MemberProgress {
    fn start(peer: &RepairPeer) -> Self {
        let name = peer.peer.label(&peer.name);
        let cause = format!("{name} {}", peer.state);
        tracing::info!(cause, pins = peer.pins, "repair started");
        let now = Instant::now();
        Self {
            cause,
            drained_peer: (peer.state == "draining").then(|| (peer.peer.clone(), name)),
            pins_at_start: peer.pins,
            started_at: now,
            logged_at: now,
            moved: 0,
            moved_at: now,
        }
    }

    fn record(&mut self, pins: MemberPins) {
        self.pins_at_start = self.pins_at_start.max(pins.left);
        let moved = self.pins_at_start - pins.left;
        if moved != self.moved {
            (self.moved, self.moved_at) = (moved, Instant::now());
        }
    }

    /// Estimates the time until the pins have moved. Returns `None` if no other member can store
    /// them, or if they do not move.
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the result is an estimate and not negative"
    )]
    fn seconds_left(&self, pins: MemberPins, pins_per_second: f64) -> Option<u64> {
        if self.moved_at.elapsed() >= STALLED_AFTER {
            return None;
        }
        let movable = pins.left.saturating_sub(pins.no_target);
        let elapsed = self.started_at.elapsed();
        let rate = if elapsed >= MEASURED_AFTER && self.moved > 0 {
            self.moved as f64 / elapsed.as_secs_f64()
        } else {
            pins_per_second
        };
        (movable > 0 && rate > 0.0).then(|| (movable as f64 / rate).ceil() as u64)
    }

    fn log(&mut self, peer: &RepairPeer) {
        if self.logged_at.elapsed() < LOG_INTERVAL {
            return;
        }
        self.logged_at = Instant::now();
        let (cause, moved, left) = (&self.cause, peer.moved, peer.pins);
        let (no_target, seconds) = (peer.no_target, peer.seconds);
        tracing::info!(cause, moved, left, no_target, seconds, "repair progress");
    }

    /// Logs the end of the repair. Pins are left if the member returned.
    fn log_end(&self, left: u64) {
        let (cause, moved) = (&self.cause, self.pins_at_start.saturating_sub(left));
        let took = Duration::from_secs(self.started_at.elapsed().as_secs());
        tracing::info!(cause, moved, left, ?took, "repair finished");
        if let Some((peer, name)) = &self.drained_peer
            && left == 0
        {
            tracing::info!(%peer, name, "peer drained");
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    fn cause(is_active: bool) -> Cause {
        let cause = Cause::new(MemberNo(1), peer(1), "peer1".into(), "down", Time::ZERO);
        Cause { is_active, ..cause }
    }

    #[tokio::test(start_paused = true)]
    async fn estimate_uses_measured_speed() {
        let mut progress = Progress::default();
        let mut update = |left, no_target, rate| {
            let pins = BTreeMap::from([(MemberNo(1), MemberPins { left, no_target })]);
            let peer = progress.update(vec![cause(true)], &pins, rate).remove(0);
            (peer.moved, peer.seconds)
        };
        assert_eq!(update(1000, 0, Some(0.0)), (0, None), "no limit");
        assert_eq!(update(1000, 0, Some(100.0)), (0, Some(10)));
        tokio::time::advance(Duration::from_secs(20)).await;
        assert_eq!(update(900, 0, Some(100.0)), (100, Some(180)));
        assert_eq!(update(900, 0, None), (100, None), "paused");
        tokio::time::advance(STALLED_AFTER).await;
        assert_eq!(update(900, 0, Some(100.0)), (100, None), "stalled");
        assert_eq!(update(5, 5, Some(100.0)), (995, None), "no target");
        assert_eq!(update(0, 0, Some(100.0)), (0, None));
    }

    #[test]
    fn waiting_member_has_no_estimate() {
        let mut progress = Progress::default();
        let seven = MemberPins {
            left: 7,
            no_target: 0,
        };
        let pins = BTreeMap::from([(MemberNo(1), seven)]);
        let peers = progress.update(vec![cause(false)], &pins, Some(1.0));
        assert_eq!((peers[0].pins, peers[0].seconds), (7, None));
        assert!(progress.0.is_empty());
    }
}
