//! Announces pins to 300 DHT servers of libp2p in this process, over TCP on loopback.
//!
//! The servers do not store the records. They mark which of the true closest servers have received
//! each one. The ignored test is the benchmark:
//!
//! ```sh
//! cargo test -p ipfs-cluster-ipfs --test announcements -- --ignored --nocapture
//! ```

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures::{StreamExt, stream};
use ipfs_cluster_ipfs::{
    IpfsNode, NodePinRequest,
    embedded::{self, EmbeddedConfig, PublicNetwork, RoutingType},
};
use ipfs_cluster_protocol::{
    content::{RAW, hash::build_cid},
    pin::PinMode,
};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::util::wait_until;
use libp2p::{
    Multiaddr, PeerId, StreamProtocol, Swarm, SwarmBuilder,
    connection_limits::{self, ConnectionLimits},
    kad::{self, InboundRequest, store::MemoryStore},
    noise,
    swarm::{NetworkBehaviour, SwarmEvent},
    tcp, yamux,
};
use peak_alloc::PeakAlloc;
use rand::seq::SliceRandom;
use sha2::{Digest, Sha256};
use tokio::task::JoinSet;

#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

const SERVERS: usize = 300;
const SERVERS_PER_KEY: usize = 20;
/// Length of the content of a pin. Its multihash has the length of one with SHA-256.
const CONTENT_BYTES: usize = 32;

#[derive(NetworkBehaviour)]
struct Server {
    limits: connection_limits::Behaviour,
    dht: kad::Behaviour<MemoryStore>,
}

/// Requests that the servers have received.
struct Received {
    /// Positions of the running servers.
    servers: Vec<u64>,
    /// Bits of the closest servers that have the record, by the number of the pin.
    in_place: Vec<AtomicU32>,
    records: AtomicU64,
}

fn position(key: &[u8]) -> u64 {
    u64::from_be_bytes(*Sha256::digest(key).first_chunk().unwrap())
}

impl Received {
    fn add(&self, server: u64, key: &[u8]) {
        self.records.fetch_add(1, Relaxed);
        let center = position(key);
        let is_closer = |other: &&u64| **other ^ center < server ^ center;
        let rank = self.servers.iter().filter(is_closer).count();
        if rank < SERVERS_PER_KEY {
            let pin = u32::from_be_bytes(*key.last_chunk().unwrap());
            self.in_place[pin as usize].fetch_or(1 << rank, Relaxed);
        }
    }
}

async fn listening_server() -> (Swarm<Server>, Multiaddr) {
    let builder = SwarmBuilder::with_new_identity().with_tokio();
    let tcp = tcp::Config::default().nodelay(true);
    let builder = builder.with_tcp(tcp, noise::Config::new, yamux::Config::default);
    let builder = builder.unwrap().with_behaviour(|key| {
        let id = key.public().to_peer_id();
        let mut config = kad::Config::new(StreamProtocol::new("/ipfs/kad/1.0.0"));
        config.set_record_filtering(kad::StoreInserts::FilterBoth);
        config.set_periodic_bootstrap_interval(None);
        let mut dht = kad::Behaviour::with_config(id, MemoryStore::new(id), config);
        dht.set_mode(Some(kad::Mode::Server));
        // Without own connections, a server never notices that others are gone.
        let limits = ConnectionLimits::default().with_max_pending_outgoing(Some(0));
        let limits = connection_limits::Behaviour::new(limits);
        Server { limits, dht }
    });
    let mut swarm = builder.unwrap().build();
    let any = "/ip4/127.0.0.1/tcp/0".parse().unwrap();
    swarm.listen_on(any).unwrap();
    loop {
        if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
            return (swarm, address);
        }
    }
}

async fn serve(mut swarm: Swarm<Server>, received: Arc<Received>) {
    let own = position(&swarm.local_peer_id().to_bytes());
    loop {
        if let SwarmEvent::Behaviour(ServerEvent::Dht(kad::Event::InboundRequest {
            request:
                InboundRequest::AddProvider {
                    record: Some(record),
                },
        })) = swarm.select_next_some().await
        {
            received.add(own, record.key.as_ref());
        }
    }
}

/// Starts the servers with full routing tables, and then stops `gone` of them. Returns the address
/// of a running one.
async fn start_servers(gone: usize, pins: u32) -> (JoinSet<()>, Arc<Received>, String) {
    let mut swarms = Vec::new();
    let mut all: Vec<(PeerId, Multiaddr)> = Vec::new();
    for _ in 0..SERVERS {
        let (swarm, address) = listening_server().await;
        all.push((*swarm.local_peer_id(), address));
        swarms.push(swarm);
    }
    let entry = format!("{}/p2p/{}", all[0].1, all[0].0);
    swarms.truncate(SERVERS - gone);
    let ids = swarms.iter().map(|swarm| swarm.local_peer_id().to_bytes());
    let received = Arc::new(Received {
        servers: ids.map(|id| position(&id)).collect(),
        in_place: (0..pins).map(|_| AtomicU32::new(0)).collect(),
        records: AtomicU64::new(0),
    });
    let mut tasks = JoinSet::new();
    for mut swarm in swarms {
        all.shuffle(&mut rand::rng());
        for (id, address) in &all {
            swarm.behaviour_mut().dht.add_address(id, address.clone());
        }
        tasks.spawn(serve(swarm, received.clone()));
    }
    (tasks, received, entry)
}

/// Pins CIDs that contain their own content, which ends in their number.
async fn add_pins(dir: &Path, numbers: std::ops::Range<u32>) {
    let node = embedded::start(EmbeddedConfig::on_loopback(dir), &real::env()).await;
    let node = &node.unwrap();
    let pin = |n: u32| async move {
        let mut content = [0; CONTENT_BYTES];
        *content.last_chunk_mut().unwrap() = n.to_be_bytes();
        let cid = build_cid(1, RAW, 0, CONTENT_BYTES, &content).unwrap();
        let request = NodePinRequest::new(cid, PinMode::Recursive, "");
        assert!(node.pin_local(request).await.unwrap());
    };
    stream::iter(numbers).for_each_concurrent(2048, pin).await;
    node.shutdown().await;
}

/// Announces all pins of a directory, and checks the records and the memory.
async fn measure(dir: &Path, pins: u32, gone: usize) {
    let (mut servers, received, entry) = start_servers(gone, pins).await;
    let _ = std::fs::remove_file(dir.join("announced"));
    let public = PublicNetwork {
        routing: RoutingType::DhtClient,
        bootstrap: vec![entry],
        provide: true,
        provide_interval: Duration::from_secs(22 * 3600),
        provide_workers: 16,
        announce: vec!["/ip4/127.0.0.1/tcp/4001".to_owned()],
        ..PublicNetwork::default()
    };
    let config = EmbeddedConfig {
        public,
        ..EmbeddedConfig::on_loopback(dir)
    };
    HEAP.reset_peak_usage();
    let (heap, started) = (HEAP.current_usage(), Instant::now());
    let node = embedded::start(config, &real::env()).await.unwrap();
    let limit = Duration::from_secs(120 + u64::from(pins) / 100);
    let totals = wait_until("announcements", limit, async || {
        match node.announcement_totals().unwrap() {
            totals if totals.pending == 0 && totals.slices_done == totals.slices => Ok(totals),
            totals => Err(format!("{totals:?}")),
        }
    });
    let totals = totals.await;
    let seconds = started.elapsed().as_secs_f64();
    let megabytes = (HEAP.peak_usage() - heap) / 1_000_000;
    let records = received.records.load(Relaxed);
    let in_place = received.in_place.iter();
    let in_place: u32 = in_place.map(|bits| bits.load(Relaxed).count_ones()).sum();
    let percent = 100.0 * f64::from(in_place) / f64::from(pins) / SERVERS_PER_KEY as f64;
    println!(
        "{pins} pins, {gone} servers gone: {seconds:.1} s, {:.0} records/s, {percent:.2} % in \
         place, {megabytes} MB",
        records as f64 / seconds
    );
    assert!(records >= totals.records, "confirmed records have arrived");
    assert!(percent >= 95.0 && megabytes < 100);
    node.shutdown().await;
    servers.shutdown().await;
}

async fn measure_sizes(sizes: &[u32]) {
    ipfs_cluster_tests::util::raise_open_file_limit();
    let (dir, mut pins) = (tempfile::tempdir().unwrap(), 0);
    for size in sizes {
        add_pins(dir.path(), pins..*size).await;
        pins = *size;
        for gone in [0, SERVERS / 3] {
            measure(dir.path(), pins, gone).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_reach_closest_servers() {
    measure_sizes(&[6000]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "benchmark"]
async fn million_pins_reach_closest_servers() {
    measure_sizes(&[100_000, 1_000_000]).await;
}
