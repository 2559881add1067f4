//! Restores the pins that a late request to Kubo has removed.

use std::future::ready;

use ipfs_cluster_ipfs::guard_interval;
use ipfs_cluster_protocol::pin::PinMode;
use tokio::time::Instant;

use super::Pins;
use crate::features::catalogs::follower::{
    FollowError,
    fetch::{Fetch, Signals, owned_pin},
    selection::{Progress, Rank, node_error},
    store::OwnedPin,
};

impl Pins<'_> {
    /// Starts the restores, and ends the guards in time.
    pub(super) async fn update_guards(&mut self) -> Result<(), FollowError> {
        if Instant::now() < self.guards_due_at {
            return Ok(());
        }
        let restorable = self.inventory.restorable(self.shared);
        self.restore_errors
            .retain(|rank, _| restorable.contains_key(rank) && self.kept.contains(rank));
        let guarded = self.inventory.guarded(self.shared);
        let interval = guard_interval(guarded.len());
        for (rank, cid) in guarded {
            let is_owned =
                self.inventory.owned.contains_key(&rank) || self.running.contains_key(&rank);
            let slot = self.plan.as_mut().and_then(|plan| plan.slot(&rank));
            let wanted = slot
                .as_ref()
                .map(|slot| slot.mode)
                .or(is_owned.then_some(PinMode::Direct));
            let update = self
                .shared
                .ipfs
                .update_guard(cid, Box::pin(ready(Ok(wanted))));
            if update.await.map_err(node_error)? {
                self.restore_errors.remove(&rank);
            } else if self.kept.contains(&rank)
                && let Some(mode) = restorable.get(&rank)
            {
                self.restore_kept(rank, *mode).await?;
            } else if let Some(slot) = slot.filter(|slot| slot.progress == Progress::Pinned) {
                slot.progress = Progress::Queued;
                self.first_attempts.pages.insert(slot.page);
                self.unfinished.insert(rank);
            }
        }
        self.guards_due_at = Instant::now() + interval;
        Ok(())
    }

    /// Returns the number of the kept pins, without those that need a restore.
    pub(super) fn whole_kept_pins(&self) -> usize {
        let restored = self.restore_errors.keys();
        self.kept.len() - restored.filter(|rank| self.kept.contains(*rank)).count()
    }

    /// Starts without a free worker, because a collection may delete the blocks meanwhile.
    async fn restore_kept(&mut self, rank: Rank, mode: PinMode) -> Result<(), FollowError> {
        if !self.running.contains_key(&rank)
            && let Some(OwnedPin { mut entry, .. }) = owned_pin(self.shared, &rank).await?
        {
            // The attempt to make a direct pin recursive may have failed.
            entry.mode = entry.mode.max(mode);
            let fetch = Fetch {
                rank,
                cost: entry.size,
                entry,
                adopts: false,
                origins: Vec::new(),
                signals: Signals::default(),
            };
            let error = format!(
                "kept pin {}: it lacks its pin or its guard, and the restore has not ended",
                fetch.entry.cid
            );
            self.restore_errors.entry(rank).or_insert(error);
            self.spawn(fetch, 0);
        }
        Ok(())
    }

    pub(super) fn restore_problem(&self) -> Option<String> {
        let first = self.restore_errors.values().next()?;
        Some(match self.restore_errors.len() {
            1 => first.clone(),
            pins => format!("{first} (first of {pins} such pins)"),
        })
    }

    /// Returns the number of attempts without the restores of kept pins, which may stall for days.
    pub(super) fn busy_workers(&self) -> usize {
        let ranks = self.running.keys();
        ranks.filter(|rank| !self.kept.contains(*rank)).count()
    }
}
