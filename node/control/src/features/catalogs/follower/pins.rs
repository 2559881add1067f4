//! Makes the IPFS node hold the selected pins.
//!
//! The newest page comes first, so a new pin does not wait for a long first download. Retries get only half
//! of the workers, so unavailable content does not delay it either. Their order is random, so none starves.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    catalog::CatalogEntry,
    mutation::{Mutation, is_injected},
    pin::PinMode,
    time::{Timestamp, millis},
};
use ipfs_cluster_runtime::env::wall_clock;
use rand::seq::{IteratorRandom, SliceRandom};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    FailedPin, FollowError, Shared,
    fetch::{Fetch, FetchError, Fetched, Signals, release},
    overlap::Overlap,
    selection::{Inventory, Owned, Plan, Progress, Rank, budget, node_error, read_page},
    store::{self, LINEAGE, UNSELECTED, Unselected, rank_key},
};

const WORKERS: usize = 16;
/// Interval of the status, the retries and the unpins.
const TICK: Duration = Duration::from_secs(1);
/// Minimum time between two collections.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(3600);
/// Pause after a failure of the node or the database.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
/// First and longest pause after the failure of a pin.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30 * 60));
/// Maximum number of unpins in a tick.
const UNPINS_PER_TICK_MAX: usize = 1024;
/// Maximum number of failed pins whose errors the status has.
const NAMED_FAILURES_MAX: usize = 100;
/// Maximum length of such an error.
const ERROR_CHARS_MAX: usize = 400;
/// Lost pins stay this many times as long as removed ones, up to this time.
const KEEP_LOST: (u32, Duration) = (30, Duration::from_secs(30 * 24 * 3600));

fn kept_until(pin: Unselected, keep: Duration) -> Timestamp {
    let longer = keep.saturating_mul(KEEP_LOST.0).min(KEEP_LOST.1).max(keep);
    pin.since
        .plus_ms(millis(if pin.is_lost { longer } else { keep }))
}

/// Pages with waiting pins, and the waiting pins of the page in progress.
#[derive(Debug, Default)]
struct PageQueue {
    pages: BTreeSet<u32>,
    entries: Vec<CatalogEntry>,
}

#[derive(Debug)]
struct Failure {
    pause: Duration,
    retry_at: Instant,
}

/// State of the pins.
pub(super) struct Pins<'a> {
    shared: &'a Arc<Shared>,
    inventory: Inventory,
    plan: Option<Plan>,
    /// Version of the denylist in the plan.
    rules: u64,
    /// Pins that the node has, but that need an attempt: to adopt or to complete them.
    unfinished: BTreeSet<Rank>,
    /// Whether a pin to adopt has no size yet.
    adoption_waits: bool,
    /// Sum of the sizes of the owned pins and of the running attempts.
    used: u64,
    /// Whether new pins may count on shared bytes. Only the catalog claims these, so the node must be within its limit.
    trusts_overlap: bool,
    first_attempts: PageQueue,
    retries: PageQueue,
    jobs: JoinSet<Fetched>,
    /// Running attempts with the bytes that they add to `used`.
    running: BTreeMap<Rank, (u64, Signals)>,
    failures: BTreeMap<Rank, Failure>,
    errors: BTreeMap<Rank, FailedPin>,
    /// Owned pins that are not selected.
    kept: BTreeSet<Rank>,
    compared_at: Instant,
    /// Number of damage reports of the node before the last check.
    checked_damage: u64,
    collection: Collection,
}

/// Garbage collection of the embedded node after unpins.
#[derive(Debug, Default)]
struct Collection {
    is_due: bool,
    started_at: Option<Instant>,
    task: JoinSet<()>,
}

impl<'a> Pins<'a> {
    /// Runs until the database turns out to be damaged. After any other failure, starts again from the
    /// database and the node.
    pub(super) async fn run(shared: &'a Arc<Shared>) -> FollowError {
        let mut adopts = shared.config.adopts;
        loop {
            let result = async { Self::new(shared).await?.work(&mut adopts).await };
            match result.await {
                Err(FollowError::Failed(error)) => shared.report(|s| s.node_error = Some(error)),
                Err(damaged) => return damaged,
                Ok(()) => {}
            }
            sleep(FAILURE_PAUSE).await;
        }
    }

    async fn new(shared: &'a Arc<Shared>) -> Result<Self, FollowError> {
        let mut pins = Self {
            shared,
            inventory: Inventory::open(shared).await?,
            plan: None,
            rules: 0,
            unfinished: BTreeSet::new(),
            adoption_waits: false,
            used: 0,
            trusts_overlap: false,
            first_attempts: PageQueue::default(),
            retries: PageQueue::default(),
            jobs: JoinSet::new(),
            running: BTreeMap::new(),
            failures: BTreeMap::new(),
            errors: BTreeMap::new(),
            kept: BTreeSet::new(),
            compared_at: Instant::now(),
            checked_damage: 0,
            collection: Collection::default(),
        };
        pins.forget_missing().await?;
        Ok(pins)
    }

    /// Returns `Ok` if another node has taken the place of this one.
    async fn work(&mut self, adopts: &mut bool) -> Result<(), FollowError> {
        let (mut versions, mut tick_at) = (self.shared.version.subscribe(), Instant::now());
        let mut is_outdated = true;
        loop {
            let is_tick = tick_at <= Instant::now();
            if is_tick && self.compared_at.elapsed() >= self.comparison_interval() {
                if !self.compare().await? {
                    return Ok(());
                }
                is_outdated = true;
            }
            is_outdated |= is_tick && self.check_damage().await?;
            if is_outdated || self.rules != self.shared.ipfs.denylist().version() {
                let version = versions.borrow_and_update().clone();
                self.rules = self.shared.ipfs.denylist().version();
                self.plan = None;
                if let Some(version) = version {
                    self.plan = self.inventory.select(self.shared, version).await?;
                }
                self.apply_plan(*adopts).await?;
            }
            if is_tick {
                self.unpin_due().await?;
                self.resume_waiting();
            }
            self.start_fetches(*adopts).await?;
            if is_tick || is_outdated || self.running.is_empty() {
                *adopts &=
                    !self.is_confirmed() || self.adoption_waits || !self.unfinished.is_empty();
                self.report();
                tick_at = if is_tick {
                    Instant::now() + TICK
                } else {
                    tick_at
                };
            }
            is_outdated = tokio::select! {
                biased;
                Ok(()) = versions.changed() => true,
                Some(fetched) = self.jobs.join_next() => {
                    self.finish(fetched.map_err(FollowError::failed)?)?;
                    false
                }
                () = sleep_until(tick_at) => false,
            };
        }
    }

    /// Returns the time between two lists of the pins: from 30 seconds to an hour for a million pins.
    fn comparison_interval(&self) -> Duration {
        let listed = self.shared.status.borrow().listed_pins;
        let pins = listed.max(self.inventory.present.len() as u64);
        Duration::from_secs((pins / 250).clamp(30, 3600))
    }

    /// Lists the pins of the node again, because its user may have removed some. Returns false for
    /// another node.
    async fn compare(&mut self) -> Result<bool, FollowError> {
        let ipfs = &self.shared.ipfs;
        if !self
            .inventory
            .is_of_node(&ipfs.id().await.map_err(node_error)?.id)
        {
            return Ok(false);
        }
        self.inventory.present.clear();
        let mut pins = ipfs.pins().await.map_err(node_error)?;
        while let Some((cid, mode)) = pins.try_next().await.map_err(node_error)? {
            self.inventory.add_present(self.inventory.rank(&cid), mode);
        }
        self.compared_at = Instant::now();
        self.forget_missing().await.map(|()| true)
    }

    /// Ends the ownership of the pins that the node lacks.
    async fn forget_missing(&mut self) -> Result<(), FollowError> {
        let Inventory { owned, present, .. } = &self.inventory;
        let is_missing =
            |rank: &&Rank| !present.contains_key(*rank) && !self.running.contains_key(*rank);
        let missing = Vec::from_iter(owned.keys().filter(is_missing).copied());
        self.release(missing, false).await
    }

    async fn release(&mut self, ranks: Vec<Rank>, unpins: bool) -> Result<(), FollowError> {
        let shared = self.shared;
        let releases = stream::iter(ranks).map(|rank| release(shared, rank, unpins));
        let mut releases = releases.buffer_unordered(WORKERS);
        while let Some(released) = releases.try_next().await? {
            let Some(rank) = released else { continue };
            let owned = self.inventory.owned.remove(&rank).unwrap_or_default();
            self.used = self.used.saturating_sub(owned.bytes);
            self.inventory.present.remove(&rank);
            self.inventory.overlap.set(&rank, false);
            self.kept.remove(&rank);
            self.collection.is_due |= unpins && shared.owns_node();
        }
        Ok(())
    }

    /// Finds the incomplete pins after the node has reported damage. Returns whether there are any.
    async fn check_damage(&mut self) -> Result<bool, FollowError> {
        let ipfs = &self.shared.ipfs;
        let reports = *ipfs.damage_reports().borrow();
        if reports == self.checked_damage {
            return Ok(false);
        }
        let (mut pins, mut is_damaged) = (ipfs.pins().await.map_err(node_error)?, false);
        while let Some((cid, _)) = pins.try_next().await.map_err(node_error)? {
            if let Ok(Some(error)) = ipfs.missing_content(cid).await {
                tracing::warn!(%cid, error, "fetching damaged pin again");
                self.unfinished.insert(self.inventory.rank(&cid));
                is_damaged = true;
            }
        }
        self.checked_damage = reports;
        if !is_damaged {
            ipfs.set_damage_checked(reports);
        }
        Ok(is_damaged)
    }

    /// Queues the missing pins of a new plan.
    async fn apply_plan(&mut self, adopts: bool) -> Result<(), FollowError> {
        (self.first_attempts, self.retries, self.adoption_waits) = Default::default();
        let (Some(plan), owned) = (&mut self.plan, &mut self.inventory.owned) else {
            return Ok(());
        };
        for slot in &mut plan.slots {
            let rank = &slot.rank;
            match owned.get_mut(rank) {
                _ if slot.progress != Progress::Pinned => {}
                Some(owned) => owned.bytes = owned.bytes.max(slot.cost),
                None if !adopts => {}
                // With its size, the pin may not fit, and would then be unpinned.
                None if slot.cost == 0 && slot.mode == PinMode::Recursive => {
                    self.adoption_waits = true
                }
                None => _ = self.unfinished.insert(*rank),
            }
            if self.running.contains_key(rank) {
                slot.progress = Progress::Running;
            } else if slot.progress == Progress::Pinned && !self.unfinished.contains(rank) {
                self.failures.remove(rank);
            } else if self.failures.contains_key(rank) {
                slot.progress = Progress::Failed;
            } else {
                slot.progress = Progress::Queued;
                self.first_attempts.pages.insert(slot.page);
            }
        }
        let is_selected = |rank: &Rank| plan.position(rank).is_some();
        self.unfinished.retain(is_selected);
        self.failures.retain(|rank, _| is_selected(rank));
        self.errors
            .retain(|rank, _| self.failures.contains_key(rank));
        let unselected = self.running.iter().filter(|(rank, _)| !is_selected(rank));
        unselected.for_each(|(_, (_, signals))| signals.stop.cancel());
        let bytes = owned
            .values()
            .map(|pin| pin.bytes)
            .chain(self.running.values().map(|r| r.0));
        self.used = bytes.fold(0, u64::saturating_add);
        self.inventory.overlap = plan.overlap.of(&self.inventory.overlap, |rank| {
            owned.contains_key(rank) || self.running.contains_key(rank)
        });
        let (ipfs, max_size) = (&self.shared.ipfs, self.shared.config.max_size);
        self.trusts_overlap = self.shared.owns_node()
            || (plan.overlap.has_families() || self.inventory.overlap.bytes() > 0)
                && ipfs
                    .repo_stat()
                    .await
                    .is_ok_and(|stat| stat.repo_size <= max_size);
        self.mark_unselected().await
    }

    /// Starts the time of the owned pins that the plan lacks, and ends it for those that have returned.
    async fn mark_unselected(&mut self) -> Result<(), FollowError> {
        let (Some(plan), store) = (&self.plan, &self.shared.store) else {
            return Ok(());
        };
        let before = store.get(LINEAGE.to_vec()).await?;
        let lineage = Some(plan.version.root.lineage.to_be_bytes().to_vec());
        // After the loss of the database, the cause of a removal is unknown.
        let (is_rebuilt, now) = (before != lineage, wall_clock());
        let mut changes = Vec::from_iter(is_rebuilt.then(|| (LINEAGE.to_vec(), lineage)));
        self.kept.clear();
        for (rank, pin) in &mut self.inventory.owned {
            if plan.position(rank).is_none() {
                self.kept.insert(*rank);
                let was_lost = pin.unselected.map(|pin| pin.is_lost);
                let is_lost =
                    (is_rebuilt || was_lost == Some(true)) && !plan.surplus.contains(rank);
                if was_lost != Some(is_lost) {
                    let new = Unselected {
                        since: now,
                        is_lost,
                    };
                    changes.push(store::row(UNSELECTED, rank, pin.unselected.insert(new)));
                }
            } else if pin.unselected.take().is_some() {
                changes.push((rank_key(UNSELECTED, rank), None));
            }
        }
        store.write(changes).await
    }

    /// Returns whether the plan is that of the current catalog.
    fn is_confirmed(&self) -> bool {
        let confirmed = *self.shared.confirmed.borrow();
        self.plan
            .as_ref()
            .is_some_and(|plan| confirmed == Some(plan.version.cid))
    }

    /// Unpins the kept pins whose time is over, and those that exceed a lowered `max_size`.
    async fn unpin_due(&mut self) -> Result<(), FollowError> {
        // Without its cluster, the follower may have the last copy.
        if !self.is_confirmed() {
            return Ok(());
        }
        let config = &self.shared.config;
        let (now, keep) = (wall_clock(), config.keep_removed);
        let overlap = &mut self.inventory.overlap;
        let (mut used, is_over) = (
            self.used,
            self.used.saturating_sub(overlap.bytes()) > config.max_size,
        );
        let mut due = Vec::new();
        let idle = self
            .kept
            .iter()
            .filter(|rank| !self.running.contains_key(*rank));
        let idle = idle.map(|rank| {
            (
                rank,
                self.inventory.owned.get(rank).copied().unwrap_or_default(),
            )
        });
        // A lowered size unpins lost pins last.
        let is_lost = |pin: &Owned| pin.unselected.is_some_and(|pin| pin.is_lost);
        let others = idle.clone().filter(|(_, pin)| !is_lost(pin));
        for (rank, pin) in others.chain(idle.filter(|(_, pin)| is_lost(pin))) {
            let has_ended = pin
                .unselected
                .is_some_and(|pin| now >= kept_until(pin, keep));
            let has_ended = has_ended || is_injected(Mutation::FollowerUnpinsAtOnce);
            if has_ended
                || is_over && used.saturating_sub(overlap.bytes()) > budget(config.max_size)
            {
                overlap.set(rank, false);
                used = used.saturating_sub(pin.bytes);
                due.push(*rank);
            }
            if due.len() >= UNPINS_PER_TICK_MAX && !is_over {
                break;
            }
        }
        let is_last = due.len() < UNPINS_PER_TICK_MAX || is_over;
        self.release(due, true).await?;
        let Collection {
            is_due,
            started_at,
            task,
        } = &mut self.collection;
        if *is_due && is_last && started_at.is_none_or(|at| at.elapsed() >= COLLECTION_INTERVAL) {
            (*is_due, *started_at, *task) = (false, Some(Instant::now()), JoinSet::new());
            let ipfs = self.shared.ipfs.clone();
            task.spawn(async move {
                match ipfs.repo_gc().await {
                    Ok(events) => _ = events.count().await,
                    Err(error) => tracing::debug!(%error, "failed to collect garbage"),
                }
            });
        }
        Ok(())
    }

    /// Queues the failed pins whose pause is over, and those that fit now.
    fn resume_waiting(&mut self) {
        let (budget, now) = (budget(self.shared.config.max_size), Instant::now());
        let is_due = |rank| {
            self.failures
                .get(rank)
                .is_none_or(|f: &Failure| f.retry_at <= now)
        };
        for slot in self.plan.iter_mut().flat_map(|plan| &mut plan.slots) {
            let mut common =
                || u64::from(self.trusts_overlap) * self.inventory.overlap.bytes_with(&slot.rank);
            let (progress, queue) = match slot.progress {
                Progress::NoRoom
                    if self.used.saturating_add(slot.cost).saturating_sub(common()) <= budget =>
                {
                    (Progress::Queued, &mut self.first_attempts)
                }
                Progress::Failed if is_due(&slot.rank) => (Progress::Retry, &mut self.retries),
                _ => continue,
            };
            slot.progress = progress;
            queue.pages.insert(slot.page);
        }
    }

    /// Returns the next entry whose slot has this progress.
    async fn next_entry(
        &mut self,
        progress: Progress,
    ) -> Result<Option<CatalogEntry>, FollowError> {
        let queue = match progress {
            Progress::Retry => &mut self.retries,
            _ => &mut self.first_attempts,
        };
        while let Some(plan) = &self.plan {
            while let Some(entry) = queue.entries.pop() {
                let slot = plan
                    .position(&self.inventory.rank(&entry.cid))
                    .map(|at| plan.slots[at]);
                if slot.is_some_and(|slot| (slot.progress, slot.mode) == (progress, entry.mode)) {
                    return Ok(Some(entry));
                }
            }
            let page = match progress {
                Progress::Retry => queue.pages.iter().choose(&mut rand::rng()),
                _ => queue.pages.last(),
            };
            let page = page.copied().and_then(|at| queue.pages.take(&at));
            let Some(id) = page.and_then(|at| plan.version.pages.get(at as usize)) else {
                break;
            };
            queue.entries = read_page(self.shared, id).await?.unwrap_or_default();
            queue.entries.shuffle(&mut rand::rng());
        }
        Ok(None)
    }

    async fn start_fetches(&mut self, adopts: bool) -> Result<(), FollowError> {
        for (progress, workers) in [(Progress::Queued, WORKERS), (Progress::Retry, WORKERS / 2)] {
            while self.running.len() < workers
                && let Some(entry) = self.next_entry(progress).await?
            {
                self.start_fetch(entry, adopts);
            }
        }
        Ok(())
    }

    fn start_fetch(&mut self, entry: CatalogEntry, adopts: bool) {
        let (shared, rank) = (self.shared, self.inventory.rank(&entry.cid));
        let Some(plan) = &mut self.plan else { return };
        let version = plan.version.clone();
        let Some(slot) = plan.slot(&rank) else { return };
        let owned = self.inventory.owned.get(&rank).map_or(0, |pin| pin.bytes);
        let added = slot.cost.saturating_sub(owned);
        let common = u64::from(self.trusts_overlap) * self.inventory.overlap.bytes_with(&rank);
        let fits = self.used.saturating_add(added).saturating_sub(common)
            <= budget(shared.config.max_size);
        if !(fits || added == 0 || self.unfinished.contains(&rank)) {
            slot.progress = Progress::NoRoom;
            return;
        }
        slot.progress = Progress::Running;
        let fetch = Fetch {
            rank,
            entry,
            cost: slot.cost,
            adopts: adopts || shared.owns_node(),
            origins: shared.gateway_origins(Some(&version.root)),
            signals: Signals::default(),
        };
        self.used = self.used.saturating_add(added);
        self.inventory.overlap.set(&rank, true);
        self.running.insert(rank, (added, fetch.signals.clone()));
        self.jobs.spawn(fetch.run(shared.clone()));
    }

    fn finish(
        &mut self,
        Fetched {
            rank,
            entry,
            owned,
            result,
        }: Fetched,
    ) -> Result<(), FollowError> {
        let added = self.running.remove(&rank).map_or(0, |(added, _)| added);
        let before = self.inventory.owned.remove(&rank).unwrap_or_default();
        self.inventory.overlap.set(&rank, owned.is_some());
        self.used = self.used.saturating_sub(added.saturating_add(before.bytes));
        let mut slot = self.plan.as_mut().and_then(|plan| plan.slot(&rank));
        if let Some(bytes) = owned {
            self.used = self.used.saturating_add(bytes);
            let pin = self.inventory.owned.entry(rank).or_insert(before);
            pin.bytes = bytes;
            // The entry has left while its last block arrived.
            if slot.is_none() {
                let (since, is_lost) = (wall_clock(), false);
                pin.unselected.get_or_insert(Unselected { since, is_lost });
                self.kept.insert(rank);
            }
        }
        let progress = match result {
            Ok(()) => {
                let mode = self.inventory.present.entry(rank).or_insert(entry.mode);
                *mode = entry.mode.min(*mode);
                self.unfinished.remove(&rank);
                self.failures.remove(&rank);
                self.errors.remove(&rank);
                slot.iter_mut()
                    .for_each(|slot| slot.cost = owned.unwrap_or(slot.cost));
                // A direct pin may have become recursive during the attempt.
                match slot.as_ref().filter(|slot| !mode.covers(slot.mode)) {
                    Some(_) => Progress::Failed,
                    None => Progress::Pinned,
                }
            }
            Err(FetchError::OfFollower(error)) => return Err(error),
            Err(FetchError::OfPin(_)) if slot.is_none() => return Ok(()),
            Err(FetchError::OfPin(error)) => {
                let pause = self
                    .failures
                    .get(&rank)
                    .map_or(RETRY_PAUSES.0, |last| 2 * last.pause);
                let pause = pause.min(RETRY_PAUSES.1);
                self.failures.insert(
                    rank,
                    Failure {
                        pause,
                        retry_at: Instant::now() + pause,
                    },
                );
                if self.errors.len() < NAMED_FAILURES_MAX || self.errors.contains_key(&rank) {
                    let (cid, error) = (entry.cid, error.chars().take(ERROR_CHARS_MAX).collect());
                    self.errors.insert(rank, FailedPin { cid, error });
                }
                Progress::Failed
            }
        };
        slot.iter_mut().for_each(|slot| slot.progress = progress);
        Ok(())
    }

    fn report(&self) {
        let mut counts = self
            .plan
            .as_ref()
            .map(|plan| plan.left_out)
            .unwrap_or_default();
        for slot in self.plan.iter().flat_map(|plan| &plan.slots) {
            counts.selected += 1;
            counts.selected_bytes = counts.selected_bytes.saturating_add(slot.cost);
            match slot.progress {
                Progress::Pinned => {
                    counts.pinned += 1;
                    counts.pinned_bytes = counts.pinned_bytes.saturating_add(slot.cost);
                }
                Progress::NoRoom => counts.waiting_for_room += 1,
                Progress::Running if self.failures.contains_key(&slot.rank) => counts.failed += 1,
                Progress::Failed | Progress::Retry => counts.failed += 1,
                Progress::Queued | Progress::Running => counts.queued += 1,
            }
        }
        if let Some(plan) = &self.plan {
            let is_pinned = |rank: &Rank| {
                plan.position(rank)
                    .is_some_and(|at| plan.slots[at].progress == Progress::Pinned)
            };
            counts.selected_bytes = counts.selected_bytes.saturating_sub(plan.overlap.bytes());
            counts.pinned_bytes = counts
                .pinned_bytes
                .saturating_sub(plan.overlap.of(&Overlap::default(), is_pinned).bytes());
        }
        counts.kept = match self.plan {
            Some(_) => self.kept.len(),
            None => self.inventory.owned.len(),
        } as u64;
        let kept = self
            .kept
            .iter()
            .filter_map(|rank| self.inventory.owned.get(rank)?.unselected);
        let lost = kept.filter(|pin| pin.is_lost).inspect(|_| counts.lost += 1);
        let lost_until = lost
            .map(|pin| kept_until(pin, self.shared.config.keep_removed))
            .min();
        let received = self
            .running
            .values()
            .map(|(_, s)| s.received.load(Ordering::Relaxed));
        counts.received_bytes = received.fold(0, u64::saturating_add);
        let failed = Vec::from_iter(self.errors.values().cloned());
        let root = self.plan.as_ref().map(|plan| plan.version.cid);
        self.shared.report(|status| {
            (status.pins, status.failed, status.root, status.node_error) =
                (counts, failed, root, None);
            status.lost_until = lost_until;
        });
    }
}
