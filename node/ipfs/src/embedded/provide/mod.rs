//! Announces the roots of the pins in the DHT, so that other IPFS nodes find them.
//!
//! [`schedule`] selects the keys: new pins at once, and all pins of one slice of the key space in
//! turn. In a cluster, [`Members`](super::Members) then removes the pins that other members announce. [`region`]
//! finds the servers of the remaining keys and sends the records.
//!
//! Only a node with a public address announces, because DHT servers reject other records. The
//! announcement of an unpinned CID expires.

mod region;
mod schedule;

use std::{collections::BTreeSet, fmt, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    api::explain::DiscoveryStatus,
    id::{Cid, PeerId},
    rpc::PinAnnouncement,
    tree::TREE_NAME,
};
use ipfs_cluster_runtime::env::{Env, wall_clock};
use ipfs_cluster_runtime::saved_file::SavedFile;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use self::{
    region::Key,
    schedule::{Announcements, Batch, Others, Outcome, Progress, SLICES, Schedule, Share, Sweep},
};
use super::{
    PINS_PER_PAGE, PublicNetwork,
    members::Membership,
    pin_store::{PinRecord, PinStore},
    store::StoreError,
    swarm::{Closest, DhtServer, ProvideError, position},
};
use crate::{AnnouncementTotals, Reach, denylist::Denylist};

/// Number of keys up to which one pass over the pins serves several slices. Each takes 72 bytes.
const SCANNED_KEYS_MAX: usize = 256 * 1024;
/// Number of slices whose new pins are announced concurrently.
const CONCURRENT_BATCHES: usize = 4;
/// Pause after a batch of new pins. In a fast DHT, each pin of an import would otherwise cost a lookup.
const BATCH_PAUSE: Duration = Duration::from_millis(250);
/// Interval at which the node checks for due slices, its public addresses and the other members.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between two changes of the file.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay of a slice that causes a warning.
const DELAY_MAX: Duration = Duration::from_secs(4 * 3600);

/// Part of the swarm that announces.
#[async_trait]
pub(super) trait Dht: Send + Sync {
    /// Returns the ID of this node.
    fn peer(&self) -> &PeerId;

    /// Returns the addresses at which other nodes reach this node.
    fn public_addresses(&self) -> Vec<String>;

    /// Looks up the servers that are closest to a key.
    async fn closest(&self, key: &[u8]) -> Result<Closest, ProvideError>;

    /// Announces multihashes to a server, in their order. Returns how many the server confirmed.
    async fn send(&self, server: &DhtServer, keys: &[&[u8]]) -> usize;
}

/// Announces the pins of the node. Cheap to clone.
#[derive(Clone)]
pub(super) struct Announcer(Option<Arc<Shared>>);

/// State of an enabled announcer.
struct Shared {
    dht: Arc<dyn Dht>,
    pins: PinStore,
    membership: Membership,
    denylist: Denylist,
    /// Number of servers that receive the records of a slice concurrently.
    workers: usize,
    schedule: Mutex<Schedule>,
    /// Notified after a change of the schedule, and periodically.
    changed: watch::Sender<()>,
    file: SavedFile<Announcements>,
}

impl fmt::Debug for Announcer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Announcer").finish_non_exhaustive()
    }
}

impl Announcer {
    /// Opens the file. Without announcements in the configuration, the announcer does nothing.
    pub(super) async fn open(
        path: PathBuf,
        network: &PublicNetwork,
        dht: Arc<dyn Dht>,
        pins: PinStore,
        membership: Membership,
        denylist: Denylist,
        env: &Env,
    ) -> Self {
        if !network.announces() {
            return Self(None);
        }
        let (file, previous) = SavedFile::open(path, "ipfs-announced", env).await;
        let offset = position(dht.peer().as_bytes());
        Self(Some(Arc::new(Shared {
            dht,
            pins,
            membership,
            denylist,
            workers: network.provide_workers,
            schedule: Mutex::new(Schedule::new(network.provide_interval, offset, previous)),
            changed: watch::Sender::default(),
            file,
        })))
    }

    /// Announces a new or changed pin soon.
    pub(super) fn pinned(&self, cid: &Cid) {
        if let Some(shared) = &self.0 {
            let key = Key::new(cid);
            shared.schedule.lock().add(key);
            shared.changed.send_replace(());
        }
    }

    /// Returns whether other nodes can find a pin at this node.
    pub(super) async fn announcement(&self, cid: &Cid) -> PinAnnouncement {
        let Some(shared) = &self.0 else {
            return DiscoveryStatus::Disabled.into();
        };
        if shared.dht.public_addresses().is_empty() {
            return DiscoveryStatus::NoPublicAddress.into();
        }
        let key = Key::new(cid);
        let progress = shared.schedule.lock().progress(&key, wall_clock());
        let (age, others) = match progress {
            Progress::Announced(age) => (age, Others::default()),
            Progress::Swept(age, others) => (age, others),
            Progress::Pending(error) => {
                return PinAnnouncement {
                    error: error.map_or_else(String::new, |error| error.to_string()),
                    ..DiscoveryStatus::Pending.into()
                };
            }
        };
        match shared.select(vec![key], &others).await {
            Ok((keys, _)) if !keys.is_empty() => PinAnnouncement {
                age_ms: u64::try_from(age.as_millis()).ok(),
                ..DiscoveryStatus::Announced.into()
            },
            _ => DiscoveryStatus::Pending.into(),
        }
    }

    /// Returns the progress, or `None` if announcements are disabled.
    pub(super) fn totals(&self) -> Option<AnnouncementTotals> {
        self.0.as_deref().map(Shared::totals)
    }

    /// Announces pins until the future is dropped.
    pub(super) async fn run(self) {
        if let Some(shared) = self.0 {
            tokio::join!(
                biased;
                shared.observe(),
                shared.run_sweeps(),
                shared.run_batches(),
                shared.run_saves()
            );
        }
    }

    /// Writes the progress.
    pub(super) async fn flush(&self) {
        if let Some(shared) = &self.0 {
            shared.save().await;
        }
    }
}

impl Shared {
    /// Returns whether other nodes may learn of a pin. Every announcement passes this check.
    fn is_public(&self, cid: &Cid, pin: &PinRecord) -> bool {
        // Only this cluster knows the CIDs of shards.
        !pin.links_only && self.denylist.check_cid(cid).is_ok()
    }

    fn totals(&self) -> AnnouncementTotals {
        let (pins, addresses) = (self.pins.len(), self.dht.public_addresses());
        self.schedule.lock().totals(pins, &addresses, wall_clock())
    }

    /// Passes the public addresses and the other members to the schedule.
    async fn observe(&self) {
        let mut was_late = false;
        loop {
            let addresses = self.dht.public_addresses();
            let others = match (&self.membership, Reach::of(&addresses)) {
                (Membership::Alone, _) => Some(BTreeSet::new()),
                (Membership::Cluster(members), Some(reach)) => match members.get() {
                    Some(members) => members.announcers(reach).await,
                    None => None,
                },
                (Membership::Cluster(_), None) => None,
            };
            self.schedule
                .lock()
                .observe(addresses, others, wall_clock());
            self.changed.send_replace(());
            let totals = self.totals();
            let is_late = totals.delay > DELAY_MAX;
            if is_late && !was_late {
                tracing::warn!(
                    delay = ?totals.delay,
                    error = totals.error,
                    workers = self.workers,
                    hint = "see `ipfs-cluster-ctl announcements`; without an error, double \
                            Provide.DHT.MaxWorkers or add a peer",
                    "announcements are behind schedule"
                );
            }
            was_late = is_late;
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn run_batches(&self) {
        let mut changed = self.changed.subscribe();
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < CONCURRENT_BATCHES
                && let Some(batch) = self.begin_batch()
            {
                running.push(self.announce_batch(batch));
            }
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                _ = changed.changed() => {}
            }
        }
    }

    fn begin_batch(&self) -> Option<Batch> {
        self.schedule.lock().begin_batch()
    }

    async fn announce_batch(&self, batch: Batch) {
        let selected = self.select(batch.keys.to_vec(), &batch.others).await;
        let outcome = self.announce(selected).await;
        let now = wall_clock();
        self.schedule.lock().complete_batch(&batch, outcome, now);
        self.changed.send_replace(());
        sleep(BATCH_PAUSE).await;
    }

    async fn run_sweeps(&self) {
        let mut changed = self.changed.subscribe();
        loop {
            let max = (SCANNED_KEYS_MAX * SLICES / self.pins.len().max(1)).max(1);
            let sweeps = self.schedule.lock().begin_sweeps(max, wall_clock());
            if sweeps.is_empty() {
                let _ = changed.changed().await;
                continue;
            }
            let mut scanned = self.scan(&sweeps).await;
            for sweep in sweeps {
                let keys = scanned.as_mut().map_err(|error| error.clone());
                let keys = keys.map(|slices| std::mem::take(&mut slices[sweep.slice]));
                if self.schedule.lock().is_wanted(&sweep) {
                    self.sweep(&sweep, keys).await;
                }
            }
        }
    }

    /// Returns the keys of the pins by slice, only for the slices of these sweeps.
    async fn scan(&self, sweeps: &[Sweep]) -> Result<Vec<Vec<Key>>, StoreError> {
        let wanted = sweeps.iter().fold(0u64, |bits, s| bits | 1 << s.slice);
        let convert = move |cid| {
            Some(Key::from_bytes(cid)).filter(|key| wanted >> schedule::slice_of(key) & 1 == 1)
        };
        let mut slices = vec![Vec::new(); SLICES];
        let collect = |key| slices[schedule::slice_of(&key)].push(key);
        self.pins.scan(convert, collect).await?;
        Ok(slices)
    }

    async fn sweep(&self, sweep: &Sweep, keys: Result<Vec<Key>, StoreError>) {
        let started = Instant::now();
        let selected = async {
            let mut keys = keys?;
            keys.sort_unstable();
            keys.dedup();
            let (mut keys, share) = self.select(keys, &sweep.others).await?;
            if let Some(covered) = &sweep.covered {
                let (announced, _) = self.select(keys.clone(), covered).await?;
                keys.retain(|key| announced.binary_search(key).is_err());
            }
            Ok((keys, share))
        };
        let outcome = self.announce(selected.await).await;
        let mut schedule = self.schedule.lock();
        schedule.complete_sweep(sweep, outcome, started.elapsed(), wall_clock());
        self.changed.send_replace(());
    }

    /// Returns the keys that are pinned, and that this node announces despite the other members.
    async fn select(&self, keys: Vec<Key>, others: &Others) -> Result<Selection, StoreError> {
        let (mut selected, mut share) = (Vec::new(), Share::default());
        for keys in keys.chunks(PINS_PER_PAGE) {
            let mut cids: Vec<Cid> = keys.iter().filter_map(Key::cid).collect();
            let mut pins = self.pins.get_all(cids.clone()).await?.into_iter();
            let mut in_trees = BTreeSet::new();
            cids.retain(|cid| {
                let pin = pins.next().flatten();
                in_trees.extend(
                    pin.as_ref()
                        .filter(|pin| pin.name == TREE_NAME)
                        .map(|_| *cid),
                );
                share.examined += u64::from(pin.is_some());
                pin.is_some_and(|pin| self.is_public(cid, &pin))
            });
            // A root reveals all files. The record keeps its name when a client pins the root, too.
            if let Some(members) = self.membership.members().filter(|_| !in_trees.is_empty()) {
                for cid in members.published(Vec::from_iter(in_trees.clone())).await {
                    in_trees.remove(&cid);
                }
            }
            cids.retain(|cid| !in_trees.contains(cid));
            if let Some(members) = self.membership.members().filter(|_| !others.is_empty()) {
                cids = members.own_announcements(cids, others.clone()).await;
            }
            selected.extend(cids.iter().map(Key::new));
        }
        share.selected = selected.len() as u64;
        Ok((selected, share))
    }

    async fn announce(&self, selected: Result<Selection, StoreError>) -> Outcome {
        let (result, (keys, share)) = match selected {
            Ok(selected) => {
                let result = region::announce(&*self.dht, &selected.0, self.workers).await;
                (result, selected)
            }
            Err(error) => (Err(error.into()), Selection::default()),
        };
        if let Err(error) = &result {
            tracing::debug!(pins = keys.len(), %error, "failed to announce pins");
        }
        Outcome {
            share,
            keys,
            result,
        }
    }

    /// Saves each change soon, so that a crash does not hide a new pin without records.
    async fn run_saves(&self) {
        let mut changed = self.changed.subscribe();
        while changed.changed().await.is_ok() {
            if self.save().await {
                sleep(SAVE_INTERVAL).await;
            }
        }
    }

    /// Returns whether the progress has changed.
    async fn save(&self) -> bool {
        let announcements = self.schedule.lock().announcements();
        self.file.save(announcements).await
    }
}

/// Sorted keys to announce, and their part of the examined pins.
type Selection = (Vec<Key>, Share);

#[cfg(test)]
mod tests;
