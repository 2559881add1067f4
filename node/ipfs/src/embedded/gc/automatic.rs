//! Collects garbage when the store is nearly full. The trash goes last, and its oldest pins first.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_protocol::{id::Rev, time::Timestamp, trash::Disposals};
use tokio::time::{Instant, timeout};

use super::{Embedded, erasure::Erasure, marking::Marks};
use crate::{GcEvent, IpfsError};

/// Percentage of the storage limit above which a collection starts, and may take trash.
const START_PERCENT: u64 = 90;
/// Percentage of the storage limit at which a collection ends.
const STOP_PERCENT: u64 = 80;
/// Delay between two collections.
pub(super) const PAUSE: Duration = Duration::from_secs(60);
/// Delay after which a store that stays full tries again, because its trash gets older.
pub(super) const FULL_PAUSE: Duration = Duration::from_secs(3600);
/// Delay after which a store without known garbage tries again, because the estimate can miss some.
const IDLE_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// Minimum delay after a collection that has left the store full, as a multiple of its duration.
pub(super) const REST_FACTOR: u32 = 10;
/// New garbage counts if it exceeds one of this many parts of the storage limit.
const GARBAGE_DIVISOR: u64 = 1000;
/// Interval at which a well-filled store checks whether the operator has emptied the trash.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of sweeps in a collection, and of markings before a sweep.
const ROUNDS_MAX: usize = 4;
/// Maximum number of times in a [`TrashByAge`].
const TIMES_MAX: usize = 1 << 18;

/// Sizes of the oldest pins in the trash, by the times of their removal.
#[derive(Debug, Default)]
pub(super) struct TrashByAge(BTreeMap<Timestamp, u64>);

impl TrashByAge {
    pub(super) fn add(&mut self, removed_at: Timestamp, size: u64) {
        let sum = self.0.entry(removed_at).or_default();
        *sum = sum.saturating_add(size);
        if self.0.len() > TIMES_MAX {
            self.0.pop_last();
        }
    }

    /// Returns the time up to which the pins have this size, or else the last time.
    fn covering(&self, mut bytes: u64) -> Option<Timestamp> {
        let enough = self.0.iter().find(|(_, size)| {
            bytes = bytes.saturating_sub(**size);
            bytes == 0
        });
        Some(*enough.or(self.0.last_key_value())?.0)
    }
}

impl Embedded {
    async fn bytes_above(&self, percent: u64) -> Result<u64, IpfsError> {
        Ok(self
            .store
            .used_bytes()
            .await?
            .saturating_sub(self.store.storage_max() / 100 * percent))
    }

    pub(super) async fn disposals(&self) -> Result<Disposals, IpfsError> {
        match &self.wanted {
            Some(wanted) => wanted.disposals().await,
            None => Ok(Disposals::default()),
        }
    }

    /// Returns whether the last collection may have kept blocks without a pin.
    async fn has_protected_blocks(&self) -> bool {
        let has_trash = match &self.wanted {
            Some(wanted) => wanted.trash().next().await.is_some(),
            None => false,
        };
        has_trash || self.store.gc_guard().spared() != Default::default()
    }

    /// Removes blocks down to a percentage of the limit. Returns their number.
    pub(super) async fn make_room(&self, percent: u64) -> Result<u64, IpfsError> {
        let (mut removed, mut taken) = (0, None);
        for _ in 0..ROUNDS_MAX {
            let mut next = TrashByAge::default();
            let mut garbage = self
                .sweep_unmarked(async |unfinished| {
                    let mut marks = Marks::default();
                    // A pin that returns between the two lists is in neither of them.
                    for _ in 0..ROUNDS_MAX {
                        let before = self.disposals().await?.restored;
                        self.mark_live_pins(&mut marks, unfinished.clone(), false)
                            .await?;
                        next.0.extend(self.mark_trash(&mut marks, taken).await?.0);
                        if self.disposals().await?.restored == before {
                            break;
                        }
                    }
                    Ok(marks.blocks)
                })
                .await?;
            while self.bytes_above(percent).await? > 0
                && let Some(event) = garbage.try_next().await?
            {
                match event {
                    GcEvent::Removed(_) => removed += 1,
                    GcEvent::Failed(error) => {
                        tracing::warn!(error, "failed to remove block");
                        self.store.garbage().set_unpins(true);
                    }
                }
            }
            taken = next.covering(self.bytes_above(STOP_PERCENT).await?);
            if taken.is_none() || self.bytes_above(START_PERCENT).await? == 0 {
                break;
            }
        }
        Ok(removed)
    }
}

/// Last automatic collection.
#[derive(Default)]
struct LastRun {
    at: Option<Instant>,
    emptied: Option<Rev>,
    has_grown: bool,
    found: Found,
    /// Minimum delay until the next run.
    rest: Duration,
}

/// Result of a collection.
#[derive(Debug, Default, Clone, Copy)]
enum Found {
    /// The run has removed blocks or failed, so the next one may find more.
    #[default]
    Garbage,
    /// Only trash and uploads, whose protection ends with time.
    Protected,
    Nothing,
}

impl LastRun {
    fn pause(&self, has_new_garbage: bool) -> Duration {
        self.rest.max(match (self.found, has_new_garbage) {
            (Found::Nothing, false) => IDLE_PAUSE,
            (Found::Garbage, _) | (_, true) if self.has_grown => PAUSE,
            _ => FULL_PAUSE,
        })
    }

    async fn collect_if_due(&mut self, node: &Embedded) -> Result<(), IpfsError> {
        if self.emptied.is_some() && node.bytes_above(STOP_PERCENT).await? == 0 {
            return Ok(());
        }
        let emptied = node.disposals().await?.emptied;
        let is_emptied = self
            .emptied
            .replace(emptied)
            .is_some_and(|last| last != emptied);
        let garbage = node.store.garbage();
        let pause = self.pause(garbage.may_exceed(node.store.storage_max() / GARBAGE_DIVISOR));
        let is_due = self.at.is_none_or(|at| at.elapsed() >= pause);
        if is_emptied || is_due && node.bytes_above(START_PERCENT).await? > 0 {
            garbage.set_unpins(false);
            let started_at = Instant::now();
            let removed = node
                .make_room(if is_emptied { 0 } else { STOP_PERCENT })
                .await;
            (self.at, self.has_grown) = (Some(Instant::now()), removed.is_err());
            let is_full = node.bytes_above(START_PERCENT).await? > 0;
            self.rest = if is_full {
                started_at.elapsed() * REST_FACTOR
            } else {
                Duration::ZERO
            };
            self.found = match (&removed, is_full) {
                (Ok(0), true) if node.has_protected_blocks().await => Found::Protected,
                (Ok(0), true) => Found::Nothing,
                _ => Found::Garbage,
            };
            let blocks = removed?;
            tracing::info!(
                blocks,
                "collected garbage because IPFS store was nearly full"
            );
        }
        Ok(())
    }
}

/// Runs until the node stops.
pub(in super::super) async fn run_automatic_gc(node: Weak<Embedded>, mut erasure: Erasure) {
    let mut last = LastRun::default();
    while let Some(store) = node.upgrade().map(|node| node.store.clone()) {
        last.has_grown |= timeout(CHECK_INTERVAL, store.wait_for_growth())
            .await
            .is_ok();
        drop(store);
        let Some(node) = node.upgrade() else { return };
        if let Err(error) = last.collect_if_due(&node).await {
            tracing::warn!(%error, "failed to collect garbage in nearly full IPFS store");
        }
        if let Err(error) = erasure.collect_if_due(&node).await {
            tracing::warn!(%error, "failed to collect deleted content of tenants");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_without_garbage_starts_no_run() {
        for (found, has_new_garbage, rest, pause) in [
            (Found::Nothing, false, PAUSE, IDLE_PAUSE),
            (Found::Protected, false, PAUSE, FULL_PAUSE),
            (Found::Nothing, true, Duration::ZERO, PAUSE),
            (Found::Garbage, false, Duration::ZERO, PAUSE),
            (Found::Garbage, true, 5 * PAUSE, 5 * PAUSE),
        ] {
            let last = LastRun {
                has_grown: true,
                found,
                rest,
                ..LastRun::default()
            };
            assert_eq!(last.pause(has_new_garbage), pause, "{found:?}");
        }
    }
}
