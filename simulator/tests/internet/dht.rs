//! DHT of 4,000 servers, whose routing tables also list 2,000 that are gone.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _, channel::mpsc};
use ipfs_cluster_protocol::content::protobuf::{
    ProtobufReader, Value, put_bytes_field, put_varint, put_varint_field,
};
use ipfs_cluster_runtime::{env::Env, net::streams::InboundStream};
use ipfs_cluster_sim::world::{HostId, Rng};
use libp2p::{Multiaddr, PeerId, Stream, identity::Keypair, swarm::SwarmEvent};
use sha2::{Digest as _, Sha256};
use tokio::time::sleep;

use crate::hosts::{Named, REGIONS, VOID, address, now, swarm};

const LIVE_SERVERS: usize = 4000;
const LISTED_SERVERS: usize = LIVE_SERVERS * 3 / 2;
pub(crate) const SERVERS_PER_KEY: usize = 20;
const ADD_PROVIDER: u64 = 2;
const GET_PROVIDERS: u64 = 3;

fn position(key: &[u8]) -> u64 {
    u64::from_be_bytes(*Sha256::digest(key).first_chunk().unwrap())
}

/// Encodes a peer for a response, with further addresses that no node on the Internet can dial.
pub(crate) fn entry(id: &PeerId, addresses: &[Multiaddr]) -> Vec<u8> {
    let useless = [
        "/ip4/192.168.1.7/tcp/4001",
        "/ip4/192.168.1.7/udp/4001/quic-v1",
        "/ip4/127.0.0.1/tcp/4001",
        "/ip4/11.0.0.1/udp/4001/quic-v1/webtransport",
    ];
    let useless = useless.iter().filter(|_| !addresses.is_empty());
    let mut entry = Vec::new();
    put_bytes_field(&mut entry, 1, &id.to_bytes());
    for address in useless
        .map(|a| a.parse().unwrap())
        .chain(addresses.to_vec())
    {
        put_bytes_field(&mut entry, 2, Multiaddr::as_ref(&address));
    }
    entry
}

struct Server {
    key: Keypair,
    position: u64,
    /// Host of a live server.
    host: Option<HostId>,
    address: Multiaddr,
    entry: Vec<u8>,
    /// Numbers of up to 20 random servers for each distance.
    table: OnceLock<Vec<u16>>,
}

pub(crate) struct Dht {
    servers: Vec<Server>,
    /// Sorted positions of the live servers.
    live: Vec<u64>,
    /// Range of the time that a search for providers takes, in seconds.
    search_seconds: (u64, u64),
    /// Ends of the running searches.
    searches: Mutex<BTreeMap<u64, Duration>>,
    /// Entries of providers by the key of their record.
    pub(crate) providers: Mutex<BTreeMap<Vec<u8>, Vec<Vec<u8>>>>,
    /// Entries with the current addresses of clients, by their ID.
    pub(crate) clients: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
    /// Bits of the closest live servers that have received a record, by the position of its key.
    pub(crate) received: Mutex<BTreeMap<u64, u32>>,
    pub(crate) connections: AtomicU64,
}

impl Dht {
    pub(crate) fn new(search_seconds: (u64, u64)) -> Self {
        let server = |n: usize| {
            let key = Keypair::generate_ed25519();
            let (id, region) = (key.public().to_peer_id(), REGIONS[n % REGIONS.len()]);
            let host = (n < LIVE_SERVERS).then_some(region);
            // Most servers that are gone send no response at all.
            let is_silent = host.is_none() && !n.is_multiple_of(4);
            let address = address(if is_silent { VOID } else { region }, 10_000 + n);
            Server {
                position: position(&id.to_bytes()),
                entry: entry(&id, std::slice::from_ref(&address)),
                table: OnceLock::new(),
                key,
                host,
                address,
            }
        };
        let servers: Vec<_> = (0..LISTED_SERVERS).map(server).collect();
        let mut live: Vec<_> = servers[..LIVE_SERVERS].iter().map(|s| s.position).collect();
        live.sort_unstable();
        Self {
            servers,
            live,
            search_seconds,
            searches: Mutex::default(),
            providers: Mutex::default(),
            clients: Mutex::default(),
            received: Mutex::default(),
            connections: AtomicU64::new(0),
        }
    }

    /// Returns the addresses of two live servers, and of one that is gone.
    pub(crate) fn bootstrap(&self) -> Vec<String> {
        let servers = [0, 1, LISTED_SERVERS - 1].map(|n| &self.servers[n]);
        let text = |s: &Server| format!("{}/p2p/{}", s.address, s.key.public().to_peer_id());
        servers.map(text).into()
    }

    /// Starts the servers of a host.
    pub(crate) fn spawn(self: &Arc<Self>, host: HostId, env: &Env) {
        for n in (0..LIVE_SERVERS).filter(|n| self.servers[*n].host == Some(host)) {
            let (dht, env) = (self.clone(), env.clone());
            tokio::spawn(async move {
                loop {
                    dht.run_until_idle(n, &env).await;
                }
            });
        }
    }

    /// Runs a server until its last connection closes. A used swarm would keep its buffers, and these
    /// would count as memory of the tested node.
    async fn run_until_idle(self: &Arc<Self>, n: usize, env: &Env) {
        let (server, (accepted, mut inbound)) = (&self.servers[n], mpsc::channel(64));
        let mut swarm = swarm(&server.key, accepted, &[Named("/ipfs/kad/1.0.0")], env);
        swarm.listen_on(server.address.clone()).unwrap();
        loop {
            tokio::select! {
                biased;
                Some(InboundStream { stream, .. }) = inbound.next() => {
                    tokio::spawn(self.clone().serve(n, stream));
                }
                event = swarm.select_next_some() => if let SwarmEvent::ConnectionClosed { .. } = event {
                    self.connections.fetch_add(1, Relaxed);
                    if swarm.network_info().connection_counters().num_connections() == 0 {
                        return;
                    }
                },
            }
        }
    }

    /// Returns the number of live servers that are closer to a key than this one.
    fn rank(&self, server: &Server, key: u64) -> usize {
        let distance = server.position ^ key;
        let free = u64::MAX >> distance.leading_zeros().min(63);
        let near = &self.live[self.live.partition_point(|at| *at < key & !free)..];
        let near = near.iter().take_while(|at| **at <= key | free);
        let closer = near.filter(|at| **at ^ key < distance);
        closer.take(SERVERS_PER_KEY).count()
    }

    fn table(&self, n: usize) -> &[u16] {
        let own = &self.servers[n];
        own.table.get_or_init(|| {
            let (mut rng, mut buckets) = (Rng::new(own.position, "table"), [0; 65]);
            let (first, step) = (
                rng.in_range(0, 5999) as usize,
                7 + 30 * rng.in_range(0, 99) as usize,
            );
            // The step has no common divisor with the number of servers.
            let others = (0..LISTED_SERVERS).map(|i| (first + i * step) % LISTED_SERVERS);
            let fitting = others.filter(|other| {
                let bucket = (self.servers[*other].position ^ own.position).leading_zeros();
                buckets[bucket as usize] += 1;
                *other != n && buckets[bucket as usize] <= SERVERS_PER_KEY
            });
            fitting.map(|other| other as u16).collect()
        })
    }

    /// Returns the time until the end of the search for a key. The first request starts it.
    fn search_time_left(&self, key: u64) -> Duration {
        let (min, max) = self.search_seconds;
        let time = Duration::from_secs(min + key % (max - min + 1));
        let mut searches = self.searches.lock().unwrap();
        let end = searches.entry(key).or_insert(now() + time);
        if now() > *end + Duration::from_secs(15) {
            *end = now() + time;
        }
        end.saturating_sub(now())
    }

    async fn serve(self: Arc<Self>, n: usize, stream: Stream) -> Option<()> {
        let mut stream = futures::io::BufReader::with_capacity(1024, stream);
        loop {
            let len = unsigned_varint::aio::read_usize(&mut stream).await.ok()?;
            let mut request = vec![0; len];
            stream.read_exact(&mut request).await.ok()?;
            let mut fields = ProtobufReader(&request);
            let (Ok(Some((1, Value::Number(kind)))), Ok(Some((2, Value::Bytes(key))))) =
                (fields.field(), fields.field())
            else {
                panic!("invalid request {request:?}");
            };
            let (at, server) = (position(key), &self.servers[n]);
            if kind == ADD_PROVIDER {
                let bit = 1 << self.rank(server, at) & ((1 << SERVERS_PER_KEY) - 1);
                *self.received.lock().unwrap().entry(at).or_default() |= bit;
                continue;
            }
            if kind == GET_PROVIDERS {
                sleep(self.search_time_left(at)).await;
            }
            let (response, mut framed) = (self.response(n, kind, key), Vec::new());
            put_varint(&mut framed, response.len() as u64);
            stream.write_all(&[framed, response].concat()).await.ok()?;
            stream.flush().await.ok()?;
        }
    }

    fn response(&self, n: usize, kind: u64, key: &[u8]) -> Vec<u8> {
        let (at, mut response) = (position(key), Vec::new());
        put_varint_field(&mut response, 1, kind);
        if self.rank(&self.servers[n], at) < SERVERS_PER_KEY {
            let providers = self.providers.lock().unwrap();
            let listed = providers.get(key).filter(|_| kind == GET_PROVIDERS);
            for provider in listed.into_iter().flatten() {
                put_bytes_field(&mut response, 9, provider);
            }
            if let Some(client) = self.clients.lock().unwrap().get(key) {
                put_bytes_field(&mut response, 8, client);
            }
        }
        let known = self.table(n).iter().map(|n| &self.servers[usize::from(*n)]);
        let mut known: Vec<_> = known.collect();
        known.select_nth_unstable_by_key(SERVERS_PER_KEY, |server| server.position ^ at);
        for server in &known[..SERVERS_PER_KEY] {
            put_bytes_field(&mut response, 8, &server.entry);
        }
        response
    }
}
