//! Spends the budget that the repair has left on the moves of a balance.

use ipfs_cluster_protocol::{
    api::balance::BalanceReport,
    command::Command,
    id::Rev,
    placement::Obstacle,
    repair::{Balance, PlanInput},
    state::query::{self, StoredPin},
};

use super::{Repairer, Round};
use crate::cluster::{ClusterError, health::hints::name_of, members::balance::difference_percent};

/// Maximum number of pages per round, so that a count of all pins does not delay a repair.
pub(super) const PAGES_PER_ROUND: usize = 128;

impl Repairer {
    /// Continues the balance if one runs, and publishes its progress.
    pub(super) async fn balance_pins(&mut self, round: &Round) -> Result<(), ClusterError> {
        let known = self.balance.take();
        let Some(since) = round.balance_since else {
            return Ok(());
        };
        let mut balance = known.and_then(|(start, balance)| (start == since).then_some(balance));
        let found = self.cluster.participants(&round.members).await;
        let waiting = if !self.pause_reason.is_empty() {
            "the repair is paused".to_owned()
        } else if !found.missing.is_empty() {
            found.missing.join(", ")
        } else if self.growth.is_running() {
            "pins first grow to their maximum".to_owned()
        } else {
            balance.take_if(|balance| *balance.capacities() != found.capacities);
            let balance = balance.get_or_insert_with(|| Balance::new(found.capacities));
            self.move_pins(balance, round).await?
        };
        let mut report = BalanceReport {
            since: Some(since.into()),
            waiting,
            ..BalanceReport::default()
        };
        if let Some(balance) = balance {
            report.moving = balance.moving().len() as u64;
            if let Some((moved, levels)) = balance.progress() {
                (report.copies, report.bytes) = (moved.copies, moved.bytes);
                report.difference_percent = Some(difference_percent(levels));
            }
            let (leader, end) = (self.cluster.leader(), Command::SetBalance { on: false });
            if balance.is_complete() && leader.propose_internal(end).await.is_ok() {
                tracing::info!(
                    copies = report.copies,
                    bytes = report.bytes,
                    "balance finished"
                );
            }
            self.balance = Some((since, balance));
        }
        self.cluster.publish_balance(report);
        Ok(())
    }

    /// Starts the next moves. Returns why the balance waits, or an empty text.
    async fn move_pins(
        &mut self,
        balance: &mut Balance,
        round: &Round,
    ) -> Result<String, ClusterError> {
        let (cluster, grace_ms) = (self.cluster.clone(), self.grace_ms());
        // Without the table of a peer, its pins would seem to have no content.
        let mut peers = balance.capacities().keys();
        let tables = cluster.status_tables();
        if let Some(peer) = peers.find(|peer| tables.read(|t| t.as_of(peer)) == Rev(0)) {
            return Ok(format!(
                "{} reports no status",
                name_of(peer, &round.members)
            ));
        }
        let seqs = balance.moving();
        let moving = cluster.read_state(move |state| query::pins_or_tombstones(state, &seqs));
        let moving: Vec<_> = moving
            .await?
            .into_iter()
            .filter_map(StoredPin::live)
            .collect();
        let candidates = cluster.leader().candidates().await?;
        let input = PlanInput::new(&round.health, grace_ms, false, &candidates);
        balance.check_moves(
            &moving,
            &input.with_balance(Some(&cluster.movable_pins(&moving))),
        );
        for _ in 0..PAGES_PER_ROUND {
            let Some(from) = balance.next_page(self.budget([u64::MAX])) else {
                break;
            };
            let page = cluster.pin_page(from).await?;
            // The moves of the last page have reserved space.
            let candidates = cluster.leader().candidates_for(&page.items).await?;
            if let Some(peer) = balance.awaited_peer(&candidates) {
                let name = name_of(peer, &round.members);
                return Ok(format!("{name} {}", Obstacle::NoMetrics.predicate()));
            }

            let movable = cluster.movable_pins(&page.items);
            let input = PlanInput::new(&round.health, grace_ms, false, &candidates);
            let input = input.with_balance(Some(&movable));
            // Any pin may move. A repair must not wait until more bytes than usual have arrived.
            let mut sizes = Vec::from_iter(page.items.iter().map(|pin| pin.spec.size));
            sizes.sort_unstable();
            let steps = balance.plan(&page, &input, self.budget(sizes.into_iter().rev()));
            self.execute(steps, &page.items, &input).await;
        }
        self.has_work = true;
        Ok(String::new())
    }
}
