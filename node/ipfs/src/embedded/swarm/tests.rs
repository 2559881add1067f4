//! Tests against a DHT server, on loopback.

use std::time::Duration;

use futures::StreamExt as _;
use ipfs_cluster_protocol::{
    content::{RAW, hash::build_cid},
    id::{Cid, PeerId},
};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::{cluster::free_port, util::wait_until};
use libp2p::{
    Swarm, SwarmBuilder, autonat, identify,
    kad::{self, store::MemoryStore},
    noise,
    swarm::{NetworkBehaviour, SwarmEvent},
    tcp, yamux,
};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::{
    IpfsNode as _,
    embedded::{
        Embedded, EmbeddedConfig, PublicNetwork, RoutingType, check_bootstrap, provide::Dht as _,
        routing::Provider, start,
    },
};

const LIMIT: Duration = Duration::from_secs(30);

#[derive(NetworkBehaviour)]
struct ServerBehaviour {
    dht: kad::Behaviour<MemoryStore>,
    identify: identify::Behaviour,
    autonat: autonat::v2::server::Behaviour,
}

/// DHT servers that know each other through the first one. They stop when the value is dropped.
#[derive(Default)]
struct Servers {
    addresses: Vec<String>,
    tasks: JoinSet<()>,
}

impl Servers {
    async fn start(count: usize) -> Self {
        let mut servers = Self::default();
        for _ in 0..count {
            let mut swarm = server();
            swarm
                .listen_on("/ip4/127.0.0.1/tcp/0".parse().unwrap())
                .unwrap();
            let address = loop {
                if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
                    break address;
                }
            };
            if let Some(first) = servers.addresses.first() {
                let first: libp2p::Multiaddr = first.parse().unwrap();
                swarm.dial(first).unwrap();
            }
            let id = *swarm.local_peer_id();
            servers.addresses.push(format!("{address}/p2p/{id}"));
            servers.tasks.spawn(run(swarm));
        }
        servers
    }
}

fn server() -> Swarm<ServerBehaviour> {
    SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(
            tcp::Config::default(),
            noise::Config::new,
            yamux::Config::default,
        )
        .unwrap()
        .with_behaviour(|key| {
            let id = key.public().to_peer_id();
            let config = kad::Config::new(kad::PROTOCOL_NAME);
            let mut dht = kad::Behaviour::with_config(id, MemoryStore::new(id), config);
            dht.set_mode(Some(kad::Mode::Server));
            let identify = identify::Config::new("ipfs/0.1.0".into(), key.public());
            ServerBehaviour {
                dht,
                identify: identify::Behaviour::new(identify),
                autonat: autonat::v2::server::Behaviour::default(),
            }
        })
        .unwrap()
        .with_swarm_config(|config| config.with_idle_connection_timeout(LIMIT))
        .build()
}

async fn run(mut swarm: Swarm<ServerBehaviour>) {
    loop {
        let event = swarm.select_next_some().await;
        if let SwarmEvent::Behaviour(ServerBehaviourEvent::Identify(identify::Event::Received {
            peer_id,
            info,
            ..
        })) = event
            && info.protocols.contains(&kad::PROTOCOL_NAME)
        {
            for address in info.listen_addrs {
                swarm.behaviour_mut().dht.add_address(&peer_id, address);
            }
        }
    }
}

struct Node {
    node: std::sync::Arc<Embedded>,
    listen: String,
    _directory: TempDir,
}

/// Starts a node that uses these servers. `change` changes the configuration for the listen address.
async fn node(servers: &Servers, change: impl Fn(&mut PublicNetwork, &str)) -> Node {
    let directory = tempfile::tempdir().unwrap();
    let listen = format!("/ip4/127.0.0.1/tcp/{}", free_port());
    let mut public = PublicNetwork {
        routing: RoutingType::DhtClient,
        bootstrap: servers.addresses.clone(),
        ..PublicNetwork::default()
    };
    change(&mut public, &listen);
    let config = EmbeddedConfig {
        listen: vec![listen.clone()],
        public,
        ..EmbeddedConfig::on_loopback(directory.path())
    };
    ipfs_cluster_tests::util::raise_open_file_limit();
    let node = start(config, &real::env()).await.unwrap();
    Node {
        node,
        listen,
        _directory: directory,
    }
}

fn announce_listen_address(public: &mut PublicNetwork, listen: &str) {
    public.announce = vec![listen.to_owned()];
}

fn cid() -> Cid {
    build_cid(1, RAW, 0x12, 32, b"block").unwrap()
}

impl Node {
    async fn provide(&self) {
        let swarm = &self.node.swarm;
        let key = cid().0.hash().to_bytes();
        for server in swarm.closest(&key).await.unwrap().servers {
            assert_eq!(swarm.send(&server, &[&key]).await, 1);
        }
    }

    async fn find_provider(&self) -> Provider {
        let swarm = &self.node.swarm;
        let find = async || {
            let found = Mutex::new(None);
            let keep = |provider| *found.lock() = Some(provider);
            let result = swarm.find_providers(&cid(), &keep).await;
            found.into_inner().ok_or(format!("{result:?}"))
        };
        wait_until("find provider", LIMIT, find).await
    }

    fn provider(&self, addresses: Vec<String>) -> Provider {
        let id = self.node.peer_id().clone();
        Provider { id, addresses }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn provided_block_is_found_through_dht() {
    let servers = Servers::start(2).await;
    let a = node(&servers, announce_listen_address).await;
    let b = node(&servers, |_, _| {}).await;
    a.provide().await;
    let found = b.find_provider().await;
    assert_eq!(found, a.provider(vec![a.listen.clone()]));
    b.node.swarm.connect_provider(&found).await.unwrap();
    let connected = b.node.connected_peers();
    assert!(connected.iter().any(|peer| peer.peer == found.id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn provider_without_address_is_found_through_dht() {
    let servers = Servers::start(2).await;
    let a = node(&servers, |public, _| public.bootstrap.truncate(1)).await;
    let (_, id) = servers.addresses[1].rsplit_once('/').unwrap();
    let id = id.parse::<PeerId>().unwrap();
    let connect = || a.node.swarm.connect_by_id(&id);
    wait_until("connect", LIMIT, connect).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_node_announces_nothing() {
    let servers = Servers::start(1).await;
    let a = node(&servers, |_, _| {}).await;
    assert_eq!(a.node.swarm.public_addresses(), Vec::<String>::new());
    let closest = a.node.swarm.closest(b"key").await.unwrap();
    assert_eq!(a.node.swarm.send(&closest.servers[0], &[b"key"]).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filter_applies_only_to_learned_addresses() {
    let servers = Servers::start(1).await;
    let a = node(&servers, |_, _| {}).await;
    let exclude = |public: &mut PublicNetwork, _: &str| {
        public.address_filters = vec!["/ip4/10.0.0.0/ipcidr/8".to_owned()];
    };
    let b = node(&servers, exclude).await;
    let learned = a.provider(vec![a.listen.clone()]);
    b.node.swarm.connect_provider(&learned).await.unwrap_err();
    let named = format!("{}/p2p/{}", a.listen, a.node.peer_id());
    b.node.swarm_connect(named).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn autonat_confirms_reported_address() {
    let servers = Servers::start(3).await;
    let announce = |public: &mut PublicNetwork, _: &str| {
        public.provide = true;
        public.provide_interval = Duration::from_secs(3600);
    };
    let a = node(&servers, announce).await;
    let confirmed = async || match a.node.swarm.public_addresses() {
        addresses if addresses.is_empty() => Err("no public address"),
        addresses => Ok(addresses),
    };
    let confirmed = wait_until("public address", LIMIT, confirmed).await;
    let quic = a.listen.replace("/tcp/", "/udp/") + "/quic-v1";
    assert_eq!(confirmed, [a.listen.clone(), quic]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_value_is_found_through_dht() {
    let servers = Servers::start(3).await;
    let a = node(&servers, |_, _| {}).await;
    let b = node(&servers, |_, _| {}).await;
    let (key, value) = (b"/ipns/name".to_vec(), vec![7; 10 * 1024]);
    let put = async || match a.node.dht_put(key.clone(), value.clone()).await {
        Ok(3) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    wait_until("put", LIMIT, put).await;
    let get = async || match b.node.dht_get(key.clone()).await {
        values if values.is_empty() => Err("no value"),
        values => Ok(values),
    };
    assert_eq!(wait_until("get", LIMIT, get).await, [value]);
    assert!(b.node.dht_get(b"/ipns/other".to_vec()).await.is_empty());
    a.node.dht_put(key, vec![0; 17 * 1024]).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_dht_servers_pass_as_entry_points() {
    let servers = Servers::start(1).await;
    let client = node(&servers, |_, _| {}).await;
    let id = client.node.peer_id();
    let public = PublicNetwork {
        routing: RoutingType::DhtClient,
        bootstrap: vec![
            servers.addresses[0].clone(),
            format!("{}/p2p/{id}", client.listen),
            format!(
                "/ip4/127.0.0.1/tcp/{}/p2p/{}",
                free_port(),
                libp2p::PeerId::random()
            ),
        ],
        ..PublicNetwork::default()
    };
    let checked = check_bootstrap(&public, &real::env()).await.unwrap();
    let responds = checked.iter().map(|point| point.error.is_none());
    assert_eq!(
        Vec::from_iter(responds),
        [true, false, false],
        "{checked:?}"
    );
}
