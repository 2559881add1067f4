//! Tests of the announcer with a stub of the DHT.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
};

use ipfs_cluster_protocol::{id::WideCid, pin::PinMode};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::stubs::{cid, peer, until};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::*;
use crate::embedded::{DirectoryLock, Members, RoutingType, swarm::SERVERS_PER_KEY};

/// DHT with exact lookups.
struct StubDht {
    peer: PeerId,
    servers: Vec<(u64, PeerId)>,
    public_addresses: Mutex<Vec<String>>,
    /// Receivers of the records of each multihash.
    records: Mutex<BTreeMap<Vec<u8>, Vec<PeerId>>>,
    lookups: AtomicUsize,
    /// Number of further streams that confirm nothing.
    refusals: AtomicUsize,
}

impl StubDht {
    fn new(servers: usize) -> Arc<Self> {
        // The number of lookups varies with the positions of the servers, so each run has the same ones.
        let id = |n| PeerId::from_bytes(&cid(u32::MAX - n).0.hash().to_bytes()).unwrap();
        let ids = (0..).map(id).take(servers);
        Arc::new(Self {
            peer: peer(0),
            servers: ids.map(|id| (position(id.as_bytes()), id)).collect(),
            public_addresses: Mutex::new(vec!["/ip4/192.0.2.1/tcp/4001".to_owned()]),
            records: Mutex::default(),
            lookups: AtomicUsize::new(0),
            refusals: AtomicUsize::new(0),
        })
    }

    fn closest_ids(&self, key: &[u8]) -> BTreeSet<PeerId> {
        let (center, mut servers) = (position(key), Vec::from_iter(&self.servers));
        if servers.len() > SERVERS_PER_KEY {
            servers.select_nth_unstable_by_key(SERVERS_PER_KEY, |(at, _)| at ^ center);
        }
        let closest = servers.into_iter().take(SERVERS_PER_KEY);
        closest.map(|(_, id)| id.clone()).collect()
    }

    /// Returns the number of records of a pin.
    fn count(&self, n: u32) -> usize {
        let records = self.records.lock();
        records.get(&cid(n).0.hash().to_bytes()).map_or(0, Vec::len)
    }
}

#[async_trait]
impl Dht for StubDht {
    fn peer(&self) -> &PeerId {
        &self.peer
    }

    fn public_addresses(&self) -> Vec<String> {
        self.public_addresses.lock().clone()
    }

    async fn closest(&self, key: &[u8]) -> Result<Closest, ProvideError> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let server = |id| DhtServer {
            id,
            addresses: Vec::new(),
        };
        Ok(Closest {
            servers: self.closest_ids(key).into_iter().map(server).collect(),
            is_whole_dht: self.servers.len() < SERVERS_PER_KEY,
        })
    }

    async fn send(&self, server: &DhtServer, keys: &[&[u8]]) -> usize {
        if self.refusals.load(Ordering::Relaxed) > 0 {
            self.refusals.fetch_sub(1, Ordering::Relaxed);
            return 0;
        }
        let mut records = self.records.lock();
        for key in keys {
            let receivers = records.entry(key.to_vec()).or_default();
            receivers.push(server.id.clone());
        }
        keys.len()
    }
}

/// Cluster in which each other member announces the pin with its number.
#[derive(Debug)]
struct StubMembers(Mutex<BTreeSet<u8>>);

#[async_trait]
impl Members for StubMembers {
    async fn announcers(&self, _: Reach) -> Option<BTreeSet<PeerId>> {
        Some(self.0.lock().iter().copied().map(peer).collect())
    }

    async fn own_announcements(&self, mut cids: Vec<Cid>, others: Others) -> Vec<Cid> {
        cids.retain(|c| !(0..9).any(|n| *c == cid(n.into()) && others.contains(&peer(n))));
        cids
    }

    async fn dht_servers(&self) -> Vec<String> {
        Vec::new()
    }
}

fn network() -> PublicNetwork {
    PublicNetwork {
        routing: RoutingType::DhtClient,
        provide: true,
        provide_interval: Duration::from_secs(22 * 3600),
        provide_workers: 16,
        ..PublicNetwork::default()
    }
}

/// Node with only pins and an announcer.
struct Node {
    pins: PinStore,
    announcer: Announcer,
    denylist: Denylist,
    tasks: JoinSet<()>,
}

impl Node {
    /// Returns after the first sweeps.
    async fn start(dir: &Path, dht: &Arc<StubDht>) -> Self {
        let node = Self::start_with(dir, dht, network(), Membership::Alone).await;
        node.until_done().await;
        node
    }

    async fn start_with(
        dir: &Path,
        dht: &Arc<StubDht>,
        network: PublicNetwork,
        membership: Membership,
    ) -> Self {
        let env = real::env();
        let pins = PinStore::open(dir, DirectoryLock(Arc::new(())), Default::default(), &env);
        let pins = pins.await.unwrap();
        let (path, dht) = (dir.join("announced"), dht.clone());
        let denylist = Denylist::default();
        let (stored, denied) = (pins.clone(), denylist.clone());
        let announcer =
            Announcer::open(path, &network, dht, stored, membership, denied, &env).await;
        let mut tasks = JoinSet::new();
        tasks.spawn(announcer.clone().run());
        Self {
            pins,
            announcer,
            denylist,
            tasks,
        }
    }

    async fn pin(&self, n: u32, links_only: bool) {
        let record = PinRecord {
            mode: PinMode::Recursive,
            name: String::new(),
            links_only,
        };
        self.pins.wait_for_capacity().await.unwrap();
        self.pins.set(cid(n), Some(record)).await.unwrap();
        self.announcer.pinned(&cid(n));
    }

    async fn status(&self, n: u32) -> DiscoveryStatus {
        self.announcer.announcement(&cid(n)).await.status
    }

    /// Waits without a timeout, which the paused clock would reach during each read of the pins.
    async fn until(&self, condition: impl Fn(AnnouncementTotals) -> bool) {
        let shared = self.announcer.0.as_ref().unwrap();
        let mut changed = shared.changed.subscribe();
        let is_met = changed.wait_for(|()| condition(shared.totals()));
        is_met.await.unwrap();
    }

    async fn until_done(&self) {
        self.until(|totals| totals.pending == 0 && totals.slices_done == SLICES)
            .await;
    }

    async fn stop(mut self) {
        self.tasks.shutdown().await;
        self.announcer.flush().await;
        self.pins.close().await;
    }
}

fn dir() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// Returns sorted keys of one slice.
fn slice_keys(count: usize) -> Vec<Key> {
    let keys = (0..).map(|n| Key::new(&cid(n)));
    let mut keys = Vec::from_iter(keys.filter(|key| schedule::slice_of(key) == 7).take(count));
    keys.sort();
    keys
}

#[tokio::test]
async fn few_lookups_find_all_closest_servers() {
    for (servers, keys, lookups_max) in [
        (1, 2000, 1),
        (19, 2000, 1),
        (20, 2000, 12),
        (300, 2000, 20),
        (10_000, 1, 1),
        (10_000, 10, 20),
        (10_000, 2000, 50),
    ] {
        let (dht, keys) = (StubDht::new(servers), slice_keys(keys));
        let delivery = region::announce(&*dht, &keys, 16).await.unwrap();
        let records = keys.len() * servers.min(SERVERS_PER_KEY);
        assert_eq!(
            (delivery.records, delivery.failed),
            (records as u64, vec![])
        );
        let lookups = dht.lookups.load(Ordering::Relaxed);
        assert!(lookups <= lookups_max, "{servers} servers: {lookups}");
        for (key, receivers) in &*dht.records.lock() {
            assert_eq!(dht.closest_ids(key), receivers.iter().cloned().collect());
        }
    }
}

#[test]
fn position_depends_only_on_multihash() {
    let hash = *cid(1).0.hash();
    let cids = [0x55, 0x0129].map(|codec| WideCid::new_v1(codec, hash));
    for cid in cids.into_iter().chain(WideCid::new_v0(hash)).map(Cid) {
        let key = Key::new(&cid);
        assert_eq!(key.position, position(&hash.to_bytes()));
        assert_eq!(key.cid(), Some(cid));
    }
}

#[tokio::test]
async fn restart_announces_only_new_pins() {
    let (dir, dht) = (dir(), StubDht::new(1));
    let node = Node::start(dir.path(), &dht).await;
    node.pin(1, false).await;
    node.pin(2, true).await;
    node.until_done().await;
    assert_eq!(node.status(2).await, DiscoveryStatus::Pending);
    node.stop().await;

    let node = Node::start(dir.path(), &dht).await;
    assert_eq!(node.status(1).await, DiscoveryStatus::Announced);
    node.pin(3, false).await;
    node.until_done().await;
    assert_eq!([1, 2, 3].map(|n| dht.count(n)), [1, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn pins_wait_for_public_address() {
    let (dir, dht) = (dir(), StubDht::new(1));
    let addresses = std::mem::take(&mut *dht.public_addresses.lock());
    let node = Node::start_with(dir.path(), &dht, network(), Membership::Alone).await;
    node.pin(1, false).await;
    node.pin(2, false).await;
    sleep(2 * CHECK_INTERVAL).await;
    node.pins.set(cid(2), None).await.unwrap();
    assert_eq!(dht.count(1), 0);
    assert_eq!(node.status(1).await, DiscoveryStatus::NoPublicAddress);
    *dht.public_addresses.lock() = addresses;
    node.until_done().await;
    assert_eq!(node.status(1).await, DiscoveryStatus::Announced);
    assert_eq!(dht.count(2), 0);
    let totals = node.announcer.totals().unwrap();
    assert_eq!((totals.announced, totals.servers, totals.failed), (1, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn denied_pins_are_not_announced() {
    let (dir, dht) = (dir(), StubDht::new(1));
    let node = Node::start(dir.path(), &dht).await;
    let list = crate::denylist::RuleList::parse("", cid(1).to_string().as_bytes());
    node.denylist.set_lists(vec![Arc::new(list.unwrap())]);
    node.pin(1, false).await;
    node.pin(2, false).await;
    node.until_done().await;
    assert_eq!([1, 2].map(|n| dht.count(n)), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn refused_records_are_sent_again() {
    let (dir, dht) = (dir(), StubDht::new(3));
    let node = Node::start(dir.path(), &dht).await;
    dht.refusals.store(2, Ordering::Relaxed);
    node.pin(1, false).await;
    node.until_done().await;
    let totals = node.announcer.totals().unwrap();
    assert_eq!((totals.failed, totals.succeeded, dht.count(1)), (1, 1, 4));
}

#[tokio::test(start_paused = true)]
async fn takeover_announces_only_pins_of_lost_member() {
    let (dir, dht) = (dir(), StubDht::new(1));
    let members = Arc::new(StubMembers(Mutex::new([1, 2].into())));
    let membership = Membership::new(true);
    membership.set(members.clone());
    let node = Node::start_with(dir.path(), &dht, network(), membership).await;
    node.until_done().await;
    for n in 1..=3 {
        node.pin(n, false).await;
    }
    node.until_done().await;
    assert_eq!([1, 2, 3].map(|n| dht.count(n)), [0, 0, 1]);
    assert_eq!(node.status(2).await, DiscoveryStatus::Pending);
    members.0.lock().remove(&2);
    node.until(|totals| totals.succeeded > 1).await;
    node.until_done().await;
    assert_eq!([1, 2, 3].map(|n| dht.count(n)), [0, 1, 1]);
    assert_eq!(node.status(2).await, DiscoveryStatus::Announced);
    assert_eq!(node.announcer.totals().unwrap().announced, 2);
}

#[tokio::test]
async fn damaged_file_repeats_announcements() {
    let (dir, dht) = (dir(), StubDht::new(1));
    let node = Node::start(dir.path(), &dht).await;
    node.pin(1, false).await;
    node.until_done().await;
    node.stop().await;
    std::fs::write(dir.path().join("announced"), b"damaged").unwrap();
    let _node = Node::start(dir.path(), &dht).await;
    until("pin is announced again", || dht.count(1) == 2).await;
}

#[tokio::test]
async fn disabled_announcer_reports_nothing() {
    let (dir, dht) = (dir(), StubDht::new(1));
    for network in [
        PublicNetwork::default(),
        PublicNetwork {
            routing: RoutingType::Delegated,
            ..network()
        },
        PublicNetwork {
            provide: false,
            ..network()
        },
    ] {
        let node = Node::start_with(dir.path(), &dht, network, Membership::Alone).await;
        node.pin(1, false).await;
        assert_eq!(node.status(1).await, DiscoveryStatus::Disabled);
        assert_eq!(node.announcer.totals(), None);
        node.stop().await;
    }
    assert!(!dir.path().join("announced").exists());
}
