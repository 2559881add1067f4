//! Tests the cluster swarm on the simulated network: discovery, gossip, partitions and crashes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use ipfs_cluster_protocol::id::{ClusterId, Epoch, Incarnation, PeerId};
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    member_watch::{ClusterIdentity, MemberList},
    net::{KeyPair, Net, NetConfig, Topic},
};
use ipfs_cluster_sim::{
    disk::Crash,
    interpose,
    machines::host::Program,
    network::address_of,
    simulation::Simulation,
    world::{HostId, Trace},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Peer that publishes a message every second and counts the messages of the others.
#[derive(Clone)]
struct Gossiper {
    host: HostId,
    keys: Arc<Vec<KeyPair>>,
    received: Arc<Mutex<BTreeMap<PeerId, u64>>>,
    held: Arc<Mutex<Option<Net>>>,
}

impl Gossiper {
    fn members(&self) -> BTreeMap<PeerId, Incarnation> {
        let number = (1..).map(Incarnation);
        self.keys.iter().map(KeyPair::peer_id).zip(number).collect()
    }

    fn config(&self) -> NetConfig {
        let key_pair = self.keys[self.host - 1].clone();
        let first = self.keys[0].peer_id();
        NetConfig {
            cluster_secret: Some([7; 32]),
            listen: vec!["/ip4/0.0.0.0/tcp/9096".parse().unwrap()],
            bootstrap: vec![
                format!("/ip4/{}/tcp/9096/p2p/{first}", address_of(1))
                    .parse()
                    .unwrap(),
            ],
            ..NetConfig::new(key_pair)
        }
    }

    async fn run(self, env: Env) -> Result<(), String> {
        let net = ipfs_cluster_runtime::net::start(self.config(), &env)
            .await
            .map_err(|e| e.to_string())?;
        net.members().send_replace(Arc::new(MemberList {
            identity: Some(ClusterIdentity {
                cluster: ClusterId([1; 16]),
                epoch: Epoch(1),
                incarnation: Incarnation(self.host as u64),
            }),
            members: self.members(),
            index: None,
        }));
        *self.held.lock().unwrap() = Some(net.clone());
        let mut messages = net.subscribe(Topic::Metrics);
        let mut tick = tokio::time::interval(Duration::from_secs(1));
        let mut sent = 0;
        loop {
            tokio::select! {
                biased;
                Some(message) = messages.recv() => {
                    *self.received.lock().unwrap().entry(message.from).or_default() += 1;
                }
                _ = tick.tick() => {
                    sent += 1;
                    let _ = net.publish(Topic::Metrics, vec![self.host as u8, sent]).await;
                }
            }
        }
    }

    fn received_from(&self, host: HostId) -> u64 {
        let peer = self.keys[host - 1].peer_id();
        *self.received.lock().unwrap().get(&peer).unwrap_or(&0)
    }
}

impl Program for Gossiper {
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>> {
        self.clone().run(env).boxed()
    }

    fn release_handles(&mut self) {
        *self.held.lock().unwrap() = None;
    }
}

fn start(seed: u64, peers: usize) -> (Simulation, Vec<Gossiper>) {
    let mut sim = Simulation::new(seed, Trace::new(None));
    assert!(
        interpose::is_active(),
        "libc is not shadowed in this binary"
    );
    let keys = Arc::new((0..peers).map(|_| KeyPair::generate()).collect());
    let mut programs = Vec::new();
    for host in 1..=peers {
        let program = Gossiper {
            host,
            keys: Arc::clone(&keys),
            received: Arc::default(),
            held: Arc::default(),
        };
        let id = sim.add_host(format!("peer{host}"), program.clone());
        sim.start_host(id).unwrap();
        programs.push(program);
    }
    (sim, programs)
}

fn all_received(programs: &[Gossiper], at_least: u64) -> bool {
    programs.iter().all(|p| {
        let mut others = (1..=programs.len()).filter(|host| *host != p.host);
        others.all(|host| p.received_from(host) >= at_least)
    })
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn peers_discover_each_other_through_one() {
    let (mut sim, programs) = start(1, 4);
    let received = sim.run_until(Duration::from_secs(30), |_| all_received(&programs, 2));
    assert!(received, "{:?}", sim.take_exits());
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn partition_blocks_messages_until_healed() {
    let (mut sim, programs) = start(2, 3);
    assert!(sim.run_until(Duration::from_secs(30), |_| all_received(&programs, 1)));
    for other in [1, 2] {
        let mut world = sim.world().lock();
        world.network.links().cut(3, other);
        world.network.links().cut(other, 3);
    }
    sim.run_for(Duration::from_secs(2));
    let before = programs[2].received_from(1);
    sim.run_for(Duration::from_secs(20));
    assert_eq!(programs[2].received_from(1), before);
    sim.world().lock().network.heal();
    let back = sim.run_until(Duration::from_secs(60), |_| {
        programs[2].received_from(1) > before + 2 && programs[0].received_from(3) > before + 2
    });
    assert!(back, "{before} {}", programs[2].received_from(1));
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn restarted_peer_reconnects_after_power_loss() {
    for silent in [false, true] {
        let (mut sim, programs) = start(3, 3);
        assert!(sim.run_until(Duration::from_secs(30), |_| all_received(&programs, 1)));
        sim.crash_host(2, Crash::PowerLoss, silent);
        let before = programs[0].received_from(2);
        sim.run_for(Duration::from_secs(5));
        assert!(programs[0].received_from(2) <= before + 1);
        sim.start_host(2).unwrap();
        let back = sim.run_until(Duration::from_secs(60), |_| {
            programs[0].received_from(2) > before + 3
        });
        assert!(back, "silent {silent}");
    }
}

/// Sends consecutive numbers from host 2 to host 1. Returns the numbers that arrive.
fn send_numbers(sim: &mut Simulation) -> Arc<Mutex<Vec<u32>>> {
    let received: Arc<Mutex<Vec<u32>>> = Arc::default();
    let numbers = received.clone();
    let receiver = move |env: Env| {
        let numbers = numbers.clone();
        async move {
            let listening = env.listen.listen(Addr::Tcp("0.0.0.0".to_owned(), 80));
            let (mut stream, _) = listening.await.unwrap().accept().await.unwrap();
            while let Ok(number) = stream.read_u32().await {
                numbers.lock().unwrap().push(number);
            }
            Ok::<(), String>(())
        }
        .boxed()
    };
    let sender = |env: Env| {
        async move {
            let address = Addr::Tcp(address_of(1).to_string(), 80);
            let mut stream = env.connect.connect(address).await.unwrap();
            for number in 0.. {
                stream.write_u32(number).await.unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Ok::<(), String>(())
        }
        .boxed()
    };
    let hosts = [
        sim.add_host("receiver", receiver),
        sim.add_host("sender", sender),
    ];
    for host in hosts {
        sim.start_host(host).unwrap();
    }
    received
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn healed_partition_keeps_order_of_bytes() {
    let mut sim = Simulation::new(4, Trace::new(None));
    let received = send_numbers(&mut sim);
    sim.run_for(Duration::from_millis(100));
    sim.world().lock().network.links().cut(2, 1);
    sim.run_for(Duration::from_secs(1));
    sim.world().lock().network.heal();
    sim.run_for(Duration::from_secs(1));
    let received = received.lock().unwrap();
    assert!(received.len() > 1_500);
    assert!(received.iter().copied().eq(0..received.len() as u32));
}
