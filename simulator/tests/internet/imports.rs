//! A peer pins content of which most providers are gone.

use std::{ops::Range, path::Path, sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use ipfs_cluster_control::{
    cluster::Cluster,
    config::{EnvVars, init::IpfsKind, settings::Settings},
};
use ipfs_cluster_ipfs::{IpfsNode as _, embedded::PublicNetwork};
use ipfs_cluster_node::peer::{self, StartOptions};
use ipfs_cluster_protocol::{
    api::{explain::PinCause, pin::PinOptions},
    content::{Block, RAW, hash::build_cid},
    id::Cid,
    token::TokenScope,
};
use ipfs_cluster_runtime::{env::Env, net::to_libp2p_id};
use ipfs_cluster_sim::world::HostId;
use libp2p::PeerId;
use tokio::time::sleep;

use crate::{
    dht::{Dht, entry},
    hosts::{FILTERS, HOME, Internet, REGIONS, VOID, address, node, now},
};

/// Number of live providers. Three times as many are gone.
const PROVIDERS: usize = 200;
const DAG_CBOR: u64 = 0x71;

/// Returns the root of a DAG, and the block to which it links. Only roots have records.
pub(crate) fn dag(n: usize) -> [Block; 2] {
    let block = |codec, data: Vec<u8>| Block {
        cid: build_cid(1, codec, 0x12, 32, &data).unwrap(),
        data: data.into(),
    };
    let leaf = block(RAW, format!("file {n}").repeat(500).into_bytes());
    let link = [&[0xd8, 42, 0x58, 37, 0][..], &leaf.cid.to_bytes()].concat();
    [block(DAG_CBOR, link), leaf]
}

fn root(n: usize) -> Cid {
    dag(n)[0].cid
}

pub(crate) fn add_record(dht: &Dht, n: usize, provider: Vec<u8>) {
    let mut providers = dht.providers.lock().unwrap();
    let key = root(n).0.hash().to_bytes();
    providers.entry(key).or_default().push(provider);
}

/// Adds this number of records of providers that are gone to some DAGs.
fn add_gone_providers(dht: &Dht, dags: impl Iterator<Item = usize>, count: usize) {
    let gone = (0..3 * PROVIDERS).map(|n| {
        let addresses = [[address(VOID, n + 1)], [address(REGIONS[0], n + 1)]];
        entry(&PeerId::random(), addresses.get(n % 3).map_or(&[], |a| a))
    });
    let gone: Vec<_> = gone.collect();
    for (n, other) in dags.flat_map(|n| (0..count).map(move |other| (n, other))) {
        add_record(dht, n, gone[(7 * n + other) % gone.len()].clone());
    }
}

/// Starts the providers of a region. Together, all providers have these DAGs once.
async fn start_providers(host: HostId, env: Env, dht: Arc<Dht>, dags: Range<usize>) {
    let own = (0..PROVIDERS.min(dags.len())).filter(|n| REGIONS[n % REGIONS.len()] == host);
    for n in own {
        let provider = node(5000 + n, PublicNetwork::default(), &env).await;
        let id = to_libp2p_id(provider.peer_id());
        let current = entry(&id, &[address(VOID, 5000 + n), address(host, 5000 + n)]);
        // Some providers have moved since their records, and some records have no address.
        let listed = match n % 10 {
            0 => entry(&id, &[address(VOID, 5000 + n)]),
            1 => entry(&id, &[]),
            _ => current.clone(),
        };
        dht.clients.lock().unwrap().insert(id.to_bytes(), current);
        for n in dags.clone().skip(n).step_by(PROVIDERS) {
            provider.block_put(dag(n).into()).await.unwrap();
            add_record(&dht, n, listed.clone());
        }
        tokio::spawn(async move {
            let _running = provider;
            std::future::pending::<()>().await;
        });
    }
}

/// Runs a test with providers of these DAGs.
fn with_peer<F: Future<Output = ()> + Send + 'static>(
    internet: Internet,
    available: Range<usize>,
    test: impl FnOnce(Cluster) -> F + Send + 'static,
) {
    let dht = internet.dht.clone();
    let providers =
        move |host, env| start_providers(host, env, dht.clone(), available.clone()).boxed();
    with_providers(internet, providers, test);
}

/// Runs a test with a peer that has the default settings, after a program has started the providers of each region.
pub(crate) fn with_providers<F: Future<Output = ()> + Send + 'static>(
    internet: Internet,
    providers: impl Fn(HostId, Env) -> BoxFuture<'static, ()> + Clone + 'static,
    test: impl FnOnce(Cluster) -> F + Send + 'static,
) {
    let (dht, mut settings) = (internet.dht.clone(), Settings::default());
    settings.set("ipfs_connector.embedded.Routing.Type", "dhtclient");
    let mut set = |key: &str, value: Vec<String>| {
        settings.set(&format!("ipfs_connector.embedded.{key}"), value);
    };
    set("Bootstrap", dht.bootstrap());
    set("Swarm.AddrFilters", FILTERS.map(str::to_owned).into());
    set("Addresses.Announce", vec![address(HOME, 4001).to_string()]);
    let home = move |env: Env| async move {
        let dir = Path::new("/cluster");
        settings.init(dir, &*env.disk, IpfsKind::Embedded).unwrap();
        let loaded = settings.load(dir, &*env.disk, &EnvVars::new(), None);
        let started = peer::start(loaded.unwrap().config, env, StartOptions::default());
        let running = Box::pin(started).await.unwrap();
        test(running.cluster().clone()).await;
    };
    internet.run(Duration::from_secs(1200), providers, move |env| {
        home(env).boxed()
    });
}

pub(crate) async fn pin_all(cluster: &Cluster, dags: impl Iterator<Item = usize>) {
    let pin = async |n| {
        cluster.pin(root(n), PinOptions::default()).await.unwrap();
    };
    stream::iter(dags).for_each_concurrent(16, pin).await;
}

/// Waits until this number of pins have their copy. Returns the time since the call.
pub(crate) async fn time_until_safe(cluster: &Cluster, count: u64) -> Duration {
    let started_at = now();
    loop {
        let overview = cluster.overview(TokenScope::Read).await.unwrap();
        if overview.pins.is_some_and(|pins| pins.replicated >= count) {
            println!("{count} pins are safe after {:.0?}", now() - started_at);
            return now() - started_at;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Waits until a pin has failed, and returns the results of its providers.
async fn failure(cluster: &Cluster, n: usize) -> String {
    loop {
        let mut explained = cluster.explain(root(n)).await.unwrap();
        // The next attempt may already search again.
        if explained.cause == PinCause::NoProvider
            && let Some(search) = explained.peers.remove(0).search
            && search.is_complete()
        {
            return search.to_string();
        }
        sleep(Duration::from_secs(1)).await;
    }
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn available_cids_among_unavailable_ones_become_safe() {
    Internet::test((10, 10), |internet| {
        add_gone_providers(&internet.dht, 0..1500, 3);
        with_peer(internet, 0..1000, async |cluster| {
            let mixed = (0..1000).flat_map(|n| [n, n + 1000]);
            let pins = pin_all(&cluster, mixed).boxed();
            let (time, ()) = tokio::join!(time_until_safe(&cluster, 1000), pins);
            assert!(time < Duration::from_secs(180));
            let results = failure(&cluster, 1000).await;
            assert!(results.starts_with("found 3 providers: "), "{results}");
            for result in [
                "does not respond",
                "refuses connections",
                "has no known address",
            ] {
                assert!(results.contains(&format!("{result} (1)")), "{results}");
            }
            assert_eq!(failure(&cluster, 1999).await, "found no provider");
        });
    });
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn live_provider_is_found_among_gone_ones() {
    Internet::test((3, 20), |internet| {
        add_gone_providers(&internet.dht, 0..10, 30);
        add_gone_providers(&internet.dht, 10..20, 150);
        with_peer(internet, 0..20, async |cluster| {
            pin_all(&cluster, 0..20).boxed().await;
            // One provider among 150 has moved. The seeds 1 to 7 need 28 to 32 seconds.
            assert!(time_until_safe(&cluster, 20).await < Duration::from_secs(90));
        });
    });
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn pins_arrive_after_outage_of_own_network() {
    Internet::test((3, 20), |internet| {
        let world = internet.world();
        with_peer(internet, 0..100, async move |cluster| {
            pin_all(&cluster, 0..100).boxed().await;
            time_until_safe(&cluster, 10).await;
            for region in REGIONS {
                world.lock().network.links().cut(HOME, region);
            }
            sleep(Duration::from_secs(150)).await;
            world.lock().network.heal();
            world.lock().network.links().cut(HOME, VOID);
            // Servers that count as gone would be skipped for five minutes.
            assert!(time_until_safe(&cluster, 100).await < Duration::from_secs(280));
        });
    });
}
