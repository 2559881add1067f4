//! Lets pins grow to their maximum when further peers can store them.
//!
//! A pass starts with the pins that have the fewest copies, and uses the budget that the repair has left.

use std::{collections::VecDeque, time::Duration};

use ipfs_cluster_protocol::{
    command::LEVEL_GROWTH,
    id::{PeerId, PinSeq},
    placement::Rules,
    repair::{PlanInput, plan_growth},
    state::query,
    time::Timestamp,
};
use roaring::RoaringTreemap;
use tokio::time::Instant;

use super::{PLACEMENT_TIME, Repairer, Round, balance::PAGES_PER_ROUND};
use crate::cluster::ClusterError;

/// Number of pins per read of the state.
const PAGE_PINS: usize = 256;
/// Pause after a pass for each of its pins, because rules or full disks may keep them all as they are.
const PAUSE_PER_PIN: Duration = Duration::from_millis(5);

/// Passes of one leader.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// Pins that the current pass has not examined yet.
    left: VecDeque<RoaringTreemap>,
    /// Members that accepted copies at the start of the pass, and the start of the balance.
    occasion: (Vec<PeerId>, Option<Timestamp>),
    /// Start of the next pass without a new occasion.
    next_at: Option<Instant>,
}

impl Growth {
    pub(super) fn is_running(&self) -> bool {
        !self.left.is_empty()
    }
}

impl Repairer {
    /// Continues or starts a pass. If the repair is disabled, only a balance lets pins grow.
    pub(super) async fn grow_pins(&mut self, round: &Round) -> Result<(), ClusterError> {
        if round.feature_level < LEVEL_GROWTH || !(self.enabled || round.balance_since.is_some()) {
            self.growth = Growth::default();
            return Ok(());
        }
        self.start_growth(round).await?;
        let started_at = Instant::now();
        for _ in 0..PAGES_PER_ROUND {
            if started_at.elapsed() >= PLACEMENT_TIME || !self.grow_page(round).await? {
                break;
            }
            // Reads of cached rows do not wait, so the pass would starve the other tasks.
            tokio::task::yield_now().await;
        }
        self.has_work |= self.growth.is_running();
        Ok(())
    }

    async fn start_growth(&mut self, round: &Round) -> Result<(), ClusterError> {
        let pins = self.cluster.replicas().growable_pins(round.members.len());
        if pins.is_empty() {
            return Ok(());
        }
        let (candidates, rules) = (self.cluster.leader().candidates().await?, Rules::default());
        let open = candidates
            .obstacles(0, &rules)
            .filter(|(_, obstacle)| obstacle.is_none());
        let occasion = (
            open.map(|(peer, _)| peer.clone()).collect(),
            round.balance_since,
        );
        let last = &self.growth;
        if occasion != last.occasion || !last.is_running() && last.next_at <= Some(Instant::now()) {
            let count: u64 = pins.iter().map(RoaringTreemap::len).sum();
            let pause = PAUSE_PER_PIN * u32::try_from(count).unwrap_or(u32::MAX);
            self.growth = Growth {
                left: pins.into(),
                occasion,
                next_at: Some(Instant::now() + pause),
            };
        }
        Ok(())
    }

    /// Returns whether another page can follow.
    async fn grow_page(&mut self, round: &Round) -> Result<bool, ClusterError> {
        let Some(mut left) = self.growth.left.pop_front() else {
            return Ok(false);
        };
        let seqs = Vec::from_iter(left.iter().take(PAGE_PINS).map(PinSeq));
        let end = seqs.last().copied().unwrap_or_default().next();
        let mut pins = self
            .cluster
            .read_state(move |state| query::live_pins(state, &seqs))
            .await?;
        let with_content = self.cluster.movable_pins(&pins);
        let candidates = self.cluster.leader().candidates_for(&pins).await?;
        let input = PlanInput::new(&round.health, self.grace_ms(), false, &candidates);
        pins.retain(|pin| {
            with_content.contains(pin.seq)
                && !plan_growth(std::slice::from_ref(pin), &input).is_empty()
        });
        let budget = self.budget(pins.iter().map(|pin| pin.spec.size));
        let next = pins.get(budget).map_or(end, |pin| pin.seq);
        left.remove_range(..next.0);
        if !left.is_empty() {
            self.growth.left.push_front(left);
        }
        pins.truncate(budget);
        self.execute(plan_growth(&pins, &input), &pins, &input)
            .await;
        Ok(next == end)
    }
}
