//! Decides how many pins get new peers: as many as the peers finish, within the configured rate.

use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_protocol::{
    id::{PeerId, PinSeq},
    pin::PinPhase,
};
use tokio::time::Instant;

/// Maximum number of copies in flight.
const COPIES_MAX: usize = 4096;
/// Maximum size of the copies in flight in bytes, for each member.
const BYTES_PER_MEMBER: u64 = 1 << 30;
/// Size in bytes up to which a copy counts, so that a few huge pins leave workers for others.
const COUNTED_BYTES_MAX: u64 = BYTES_PER_MEMBER / 16;
/// Maximum number of pins in a round while clients write.
const YIELDING_PINS_MAX: usize = 256;
/// Time without a finished copy after which the copies of a peer no longer delay other pins.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time in which a peer reports a new copy, unless the pin has changed again.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Pace {
    /// Configured pins per second, or `None` without a limit.
    rate: Option<f64>,
    /// Number of pins that the rate permits now.
    credit: f64,
    last_refill: Option<Instant>,
    in_flight: BTreeMap<PeerId, Copies>,
    members: u64,
    has_clients: bool,
    /// Number of pins with new peers in this round.
    started: usize,
}

/// Unfinished copies of one peer.
#[derive(Debug)]
struct Copies {
    /// Counted bytes and start of each copy.
    pins: BTreeMap<PinSeq, (u64, Instant)>,
    /// Time of the first start, or of the last end.
    progress_at: Instant,
}

impl Pace {
    /// A rate of 0 means unlimited.
    pub(super) fn new(pins_per_second: f64) -> Self {
        Self {
            rate: (pins_per_second > 0.0).then_some(pins_per_second),
            credit: 0.0,
            last_refill: None,
            in_flight: BTreeMap::new(),
            members: 1,
            has_clients: false,
            started: 0,
        }
    }

    /// Adds the credit for the time since the last round, up to that of one second.
    pub(super) fn start_round(&mut self, members: usize, has_clients: bool) {
        let (now, rate) = (Instant::now(), self.rate.unwrap_or_default());
        let last = self.last_refill.replace(now);
        let elapsed = last.map_or(1.0, |last| (now - last).as_secs_f64());
        self.credit = (self.credit + elapsed * rate).min(rate.max(1.0));
        (self.members, self.has_clients, self.started) = (members as u64, has_clients, 0);
    }

    /// Forgets the copies that have ended. `phase` returns the progress of a peer with a pin.
    pub(super) fn update(&mut self, phase: impl Fn(&PeerId, PinSeq) -> Option<PinPhase>) {
        self.in_flight.retain(|peer, copies| {
            let before = copies.pins.len();
            copies
                .pins
                .retain(|seq, (_, started_at)| match phase(peer, *seq) {
                    Some(phase) => matches!(phase, PinPhase::PinQueued | PinPhase::Pinning),
                    None => started_at.elapsed() < REPORT_TIMEOUT,
                });
            if copies.pins.len() < before {
                copies.progress_at = Instant::now();
            }
            !copies.pins.is_empty() && copies.progress_at.elapsed() < STALL_TIMEOUT
        });
    }

    /// Returns how many pins may get new peers now. `sizes` has the bytes of the next pins, as far as
    /// they are known.
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the credit is small and not negative"
    )]
    pub(super) fn budget(&self, sizes: impl IntoIterator<Item = u64>) -> usize {
        let copies = || self.in_flight.values().flat_map(|peer| peer.pins.values());
        let mut bytes: u64 = copies().map(|(bytes, _)| bytes).sum();
        let fitting = sizes.into_iter().position(|size| {
            bytes += size.min(COUNTED_BYTES_MAX);
            bytes > self.members * BYTES_PER_MEMBER
        });
        let limits = [
            fitting,
            self.rate.map(|_| self.credit.max(0.0) as usize),
            (self.has_clients).then(|| YIELDING_PINS_MAX.saturating_sub(self.started)),
        ];
        let free = COPIES_MAX.saturating_sub(copies().count());
        limits.into_iter().flatten().fold(free, usize::min)
    }

    /// Records that a pin has new peers.
    pub(super) fn start(&mut self, seq: PinSeq, bytes: u64, peers: Vec<PeerId>) {
        let now = Instant::now();
        (self.credit, self.started) = (self.credit - 1.0, self.started + 1);
        for peer in peers {
            let copies = self.in_flight.entry(peer).or_insert(Copies {
                pins: BTreeMap::new(),
                progress_at: now,
            });
            copies.pins.insert(seq, (bytes.min(COUNTED_BYTES_MAX), now));
        }
    }

    pub(super) fn has_clients(&self) -> bool {
        self.has_clients
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;
    use tokio::time::advance;

    use super::*;

    fn started(pins: u64, bytes: u64) -> Pace {
        let mut pace = Pace::new(0.0);
        pace.start_round(2, false);
        (0..pins).for_each(|n| pace.start(PinSeq(n), bytes, vec![peer(1)]));
        pace
    }

    #[tokio::test(start_paused = true)]
    async fn budget_follows_the_finished_copies() {
        let mut pace = started(4096, 10);
        assert_eq!(pace.budget([10]), 0);
        pace.update(|_, seq| match seq.0 {
            ..100 => Some(PinPhase::Pinned),
            100 => Some(PinPhase::PinError),
            101 => None,
            _ => Some(PinPhase::PinQueued),
        });
        assert_eq!(pace.budget([10]), 101);
        advance(STALL_TIMEOUT).await;
        pace.update(|_, _| Some(PinPhase::Pinning));
        assert_eq!(pace.budget([10]), 4096, "the peer has stalled");
    }

    #[test]
    fn bytes_in_flight_are_limited() {
        assert_eq!(started(0, 0).budget([u64::MAX; 99]), 32);
        assert_eq!(started(30, u64::MAX).budget([1 << 20; 999]), 128);
    }

    #[tokio::test(start_paused = true)]
    async fn configured_rate_and_clients_limit_a_round() {
        let mut pace = Pace::new(10.0);
        pace.start_round(3, false);
        (0..10).for_each(|n| pace.start(PinSeq(n), 0, vec![peer(1)]));
        advance(Duration::from_millis(500)).await;
        pace.start_round(3, false);
        assert_eq!(pace.budget([]), 5);
        let mut pace = Pace::new(0.0);
        pace.start_round(3, true);
        pace.start(PinSeq(1), 0, vec![peer(1)]);
        assert_eq!(pace.budget([]), YIELDING_PINS_MAX - 1);
    }
}
