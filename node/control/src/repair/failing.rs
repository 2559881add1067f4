//! Gives a pin another holder if one peer has failed to fetch it for the grace period.
//!
//! A member has to confirm its copy first. Content that no member has would fail on each further peer.

use std::{collections::VecDeque, time::Duration};

use futures::future::join_all;
use ipfs_cluster_protocol::{
    api::failure::PinFailure,
    id::{PeerId, PinSeq},
    limits::PAGE_MAX,
    pin::{Pin, PinPhase},
    repair::{PlanInput, plan_replacements},
    rpc::Confirmation,
    state::query,
};
use roaring::RoaringTreemap;
use tokio::time::{Instant, timeout};

use super::{
    Repairer, Round,
    execute::{CONFIRMATION_AGE_MAX, reports_usable_copy},
};
use crate::cluster::{Cluster, ClusterError};

/// Number of groups into which the failures of a grace period are divided.
const GROUPS: u32 = 8;
/// Maximum number of pins whose copies the holders hash in a round.
const CONFIRMED_PINS_MAX: usize = 16;

/// Failing pins by their age.
#[derive(Debug, Default)]
pub(super) struct FailingPins {
    /// Pins that have failed in each round since a time, the oldest first.
    recent: VecDeque<(Instant, RoaringTreemap)>,
    /// Pins that have failed for the grace period.
    due: RoaringTreemap,
    /// Due pins that the current pass has not examined yet.
    unexamined: RoaringTreemap,
}

impl FailingPins {
    fn update(&mut self, mut failing: RoaringTreemap, grace: Duration) {
        for known in self
            .recent
            .iter_mut()
            .map(|(_, pins)| pins)
            .chain([&mut self.due])
        {
            *known &= &failing;
            failing -= &*known;
        }
        let may_add = self
            .recent
            .back()
            .is_none_or(|(since, _)| since.elapsed() >= grace / GROUPS);
        if may_add && !failing.is_empty() {
            self.recent.push_back((Instant::now(), failing));
        }
        while let Some((since, pins)) = self.recent.front()
            && since.elapsed() >= grace
        {
            self.due |= pins;
            self.recent.pop_front();
        }
        self.unexamined &= &self.due;
        if self.unexamined.is_empty() {
            self.unexamined.clone_from(&self.due);
        }
    }
}

impl Repairer {
    pub(super) async fn replace_failing_holders(
        &mut self,
        round: &Round,
    ) -> Result<(), ClusterError> {
        let cluster = &self.cluster.clone();
        self.failing.update(
            cluster.replicas().failing_pins_with_copy(),
            self.config.grace,
        );
        let seqs = Vec::from_iter(self.failing.unexamined.iter().take(PAGE_MAX).map(PinSeq));
        let Some(&last) = seqs.last().filter(|_| self.enabled) else {
            return Ok(());
        };
        let mut pins = cluster
            .read_state(move |state| query::live_pins(state, &seqs))
            .await?;
        let candidates = cluster.leader().candidates_for(&pins).await?;
        let input = PlanInput::new(&round.health, self.grace_ms(), false, &candidates);
        let plan =
            |pins: &[Pin]| plan_replacements(pins, &input, &|pin, peer| fails(cluster, pin, peer));
        pins.retain(|pin| !plan(std::slice::from_ref(pin)).is_empty());
        let budget = self
            .budget(pins.iter().map(|pin| pin.spec.size))
            .min(CONFIRMED_PINS_MAX);
        let next = pins.get(budget).map_or(last.next(), |pin| pin.seq);
        self.failing.unexamined.remove_range(..next.0);
        pins.truncate(budget);
        let confirmed = join_all(pins.into_iter().map(|pin| with_copy(cluster, pin))).await;
        let pins = Vec::from_iter(confirmed.into_iter().flatten());
        self.has_work |= self.execute(plan(&pins), &pins, &input).await > 0;
        Ok(())
    }
}

/// Returns whether a peer has failed for a reason that another peer may not have.
fn fails(cluster: &Cluster, pin: &Pin, peer: &PeerId) -> bool {
    cluster
        .status_tables()
        .read(|tables| match tables.last_status(peer, pin.seq) {
            Some((phase, Some(info))) if phase != PinPhase::Pinned && info.attempts > 0 => {
                !PinFailure::parse(&info.error).concerns_all_peers()
            }
            _ => false,
        })
}

/// Returns the pin if a holder confirms its copy.
async fn with_copy(cluster: &Cluster, pin: Pin) -> Option<Pin> {
    let has_copy = |peer: &&PeerId| reports_usable_copy(cluster, peer, pin.seq);
    let holder = pin.allocations.iter().find(has_copy)?;
    let response = timeout(
        CONFIRMATION_AGE_MAX,
        cluster.ask_for_copy(holder, pin.seq, pin.rev),
    )
    .await;
    (response == Ok(Confirmation::Hashed)).then_some(pin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn success_restarts_the_grace_period() {
        let mut pins = FailingPins::default();
        let rounds: [(&[u64], &[u64]); 5] = [
            (&[1, 2], &[]),
            (&[1, 3], &[]),
            (&[1, 2, 3], &[1]),
            (&[2, 3], &[3]),
            (&[2], &[2]),
        ];
        for (failing, due) in rounds {
            pins.update(failing.iter().collect(), Duration::from_secs(60));
            assert_eq!(Vec::from_iter(&pins.due), due);
            tokio::time::advance(Duration::from_secs(30)).await;
        }
    }
}
