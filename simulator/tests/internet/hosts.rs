//! Hosts of the network: the tested node, and regions with round trips of 50 to 300 ms to it.

use std::{process::Command, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use ipfs_cluster_ipfs::embedded::{self, Embedded, EmbeddedConfig, PublicNetwork, RoutingType};
use ipfs_cluster_runtime::{
    env::Env,
    net::streams::{self, InboundSender, StreamProtocol},
};
use ipfs_cluster_sim::{
    network::{Link, address_of},
    simulation::Simulation,
    world::{HostId, Trace, World, virtual_now},
};
use libp2p::{
    Multiaddr, Swarm, Transport as _, core::upgrade::Version, identify, identity::Keypair, noise,
    ping, swarm::NetworkBehaviour, yamux,
};
use tokio::time::sleep;

use crate::{HEAP, HEAP_BYTES_MAX, dht::Dht};

/// Host of the tested node.
pub(crate) const HOME: HostId = 1;
pub(crate) const REGIONS: [HostId; 6] = [2, 3, 4, 5, 6, 7];
/// Host that no packet reaches.
pub(crate) const VOID: HostId = 99;
/// Ranges that the tested node does not dial.
pub(crate) const FILTERS: [&str; 1] = ["/ip4/192.168.0.0/ipcidr/16"];

/// Variable that marks the process of a single test.
const OWN_PROCESS: &str = "INTERNET_TEST_PROCESS";

/// Runs the current test in a new process, whose heap contains nothing of other tests.
fn repeat_in_own_process() {
    let output = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            std::thread::current().name().unwrap(),
            "--nocapture",
        ])
        .env(OWN_PROCESS, "1")
        .output()
        .unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    print!("{printed}");
    assert!(output.status.success() && printed.contains(" 1 passed;"));
}

pub(crate) fn address(host: HostId, port: usize) -> Multiaddr {
    format!("/ip4/{}/tcp/{port}", address_of(host))
        .parse()
        .unwrap()
}

pub(crate) fn now() -> Duration {
    Duration::from_micros(virtual_now())
}

/// Waits for a condition in virtual time.
pub(crate) async fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(200)).await;
    }
}

/// Network of one test.
pub(crate) struct Internet {
    simulation: Simulation,
    pub(crate) dht: Arc<Dht>,
}

impl Internet {
    /// Runs a test on its own network. The search for a provider takes a time in this range.
    pub(crate) fn test(search_seconds: (u64, u64), test: impl FnOnce(Self)) {
        if std::env::var_os(OWN_PROCESS).is_none() {
            return repeat_in_own_process();
        }
        let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
        let simulation = Simulation::new(seed, Trace::new(None));
        let mut world = simulation.world().lock();
        let links = world.network.links();
        links.cut(HOME, VOID);
        for (region, n) in REGIONS.into_iter().zip(1..) {
            let link = Link {
                latency_us: (n * 25_000, n * 25_000),
                bytes_per_second: 12_500_000,
                ..Link::default()
            };
            links.set(HOME, region, Some(link));
            links.set(region, HOME, Some(link));
        }
        drop(world);
        let dht = Arc::new(Dht::new(search_seconds));
        test(Self { simulation, dht });
    }

    pub(crate) fn world(&self) -> World {
        self.simulation.world().clone()
    }

    /// Starts the servers, and a program in each region. After these programs, runs the one of the
    /// tested node. Fails if that takes more than this time or too much memory.
    pub(crate) fn run(
        mut self,
        limit: Duration,
        region: impl Fn(HostId, Env) -> BoxFuture<'static, ()> + Clone + 'static,
        home: impl FnOnce(Env) -> BoxFuture<'static, ()> + 'static,
    ) {
        let (simulation, mut home) = (&mut self.simulation, Some(home));
        simulation.add_host("home", move |env| home.take().unwrap()(env).map(Ok).boxed());
        for host in REGIONS {
            let (dht, region) = (self.dht.clone(), region.clone());
            simulation.add_host("region", move |env: Env| {
                dht.spawn(host, &env);
                region(host, env).map(Ok).boxed()
            });
            simulation.start_host(host).unwrap();
        }
        self.run_programs(REGIONS.len(), Duration::from_secs(60));
        let before = HEAP.current_usage();
        HEAP.reset_peak_usage();
        self.simulation.start_host(HOME).unwrap();
        self.run_programs(1, limit);
        let growth = HEAP.peak_usage() - before;
        let connections = &self.dht.connections;
        println!(
            "{} MB, {connections:?} closed connections to servers",
            growth / 1_000_000
        );
        assert!(growth < HEAP_BYTES_MAX);
    }

    fn run_programs(&mut self, mut count: usize, limit: Duration) {
        let end = self.simulation.now() + limit.as_micros() as u64;
        while count > 0 {
            assert!(self.simulation.now() < end, "no end within {limit:?}");
            self.simulation.run_for(Duration::from_millis(100));
            for (_, exit) in self.simulation.take_exits() {
                exit.unwrap();
                count -= 1;
            }
        }
    }
}

/// Returns the settings of a node that uses the DHT and announces its pins.
pub(crate) fn public_network(dht: &Dht) -> PublicNetwork {
    PublicNetwork {
        routing: RoutingType::DhtClient,
        bootstrap: dht.bootstrap(),
        provide: true,
        provide_interval: Duration::from_secs(22 * 3600),
        provide_workers: 16,
        announce: vec![address(HOME, 4001).to_string()],
        address_filters: FILTERS.map(str::to_owned).into(),
        ..PublicNetwork::default()
    }
}

/// Starts an embedded node. Its port names its directory.
pub(crate) async fn node(port: usize, public: PublicNetwork, env: &Env) -> Arc<Embedded> {
    let config = EmbeddedConfig {
        listen: vec![format!("/ip4/0.0.0.0/tcp/{port}")],
        pin_timeout: Duration::from_secs(120),
        public,
        ..EmbeddedConfig::on_loopback(format!("/{port}"))
    };
    embedded::start(config, env).await.unwrap()
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Named(pub(crate) &'static str);

impl StreamProtocol for Named {
    fn name(self) -> &'static str {
        self.0
    }
}

#[derive(NetworkBehaviour)]
pub(crate) struct Stranger {
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    pub(crate) streams: streams::Behaviour<Named>,
}

/// Returns a swarm that accepts streams of these protocols, and closes no connection.
pub(crate) fn swarm(
    key: &Keypair,
    accepted: InboundSender<Named>,
    protocols: &'static [Named],
    env: &Env,
) -> Swarm<Stranger> {
    let transport = env.transport.raw_transport().unwrap().upgrade(Version::V1);
    let transport = transport.authenticate(noise::Config::new(key).unwrap());
    let transport = transport.multiplex(yamux::Config::default()).boxed();
    let identify = identify::Config::new("ipfs/0.1.0".into(), key.public()).with_cache_size(0);
    let behaviour = Stranger {
        identify: identify::Behaviour::new(identify),
        ping: ping::Behaviour::default(),
        streams: streams::Behaviour::new(accepted, protocols),
    };
    let config = libp2p::swarm::Config::with_tokio_executor();
    let config = config.with_idle_connection_timeout(Duration::from_secs(86_400));
    Swarm::new(transport, behaviour, key.public().to_peer_id(), config)
}
