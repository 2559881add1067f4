//! Announces the pins of a cluster to DHT servers of Kubo, and joins the DHT without entry points.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_protocol::content::{RAW, hash::build_cid};
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, cluster::free_port, http, until_status, wait_until,
};
use serde_json::{Value, json};

use crate::{kubo::KuboDaemon, run_test};

const LIMIT: Duration = Duration::from_secs(120);
/// Maximum number of pins that `findprovs` searches.
const SEARCHED_PINS: u32 = 1000;
/// Maximum number of lines in a request.
const LINES_MAX: usize = 10_000;

async fn address_of(kubo: &KuboDaemon) -> String {
    kubo.client().id().await.unwrap().addresses.remove(0)
}

async fn connect(kubo: &KuboDaemon, other: &KuboDaemon) {
    let address = address_of(other).await;
    kubo.client().swarm_connect(address).await.unwrap();
}

fn setup(peers: usize, bootstrap: &str) -> Setup {
    let setup = Setup::with_peers(peers).without_relays();
    let setup = setup.edit_config(|_, config| {
        let address = format!("/ip4/127.0.0.1/tcp/{}", free_port());
        config["ipfs_connector"]["embedded"]["Addresses.Announce"] = json!(address);
    });
    setup
        .with_env("CLUSTER_EMBEDDED_ROUTING_TYPE", "dhtclient")
        .with_env("CLUSTER_EMBEDDED_ROUTING_LOOPBACKADDRESSESONLANDHT", "true")
        .with_env("CLUSTER_EMBEDDED_BOOTSTRAP", bootstrap)
        .with_env("CLUSTER_EMBEDDED_SWARM_ADDRFILTERS", "")
}

/// Returns a CID that contains its own content, so that a pin needs no upload.
fn cid(n: u32) -> String {
    let cid = build_cid(1, RAW, 0, 32, format!("{n:032}").as_bytes());
    cid.unwrap().to_string()
}

async fn pin(peer: &Peer, numbers: &[u32], query: &str) {
    for numbers in numbers.chunks(LINES_MAX) {
        let line = |n: &u32| format!("{}\n", json!({ "cid": cid(*n) }));
        let body: String = numbers.iter().map(line).collect();
        let path = format!("/pins?{query}");
        let response = http::send(peer.rest_port(), "POST", &path, "", body.as_bytes()).await;
        let response: Value = http::ok(response).unwrap().json().unwrap();
        assert_eq!(response["applied"], numbers.len(), "{response}");
    }
}

/// Pins the numbers below `count` on three peers.
async fn add_pins(peer: &Peer, count: u32) {
    for numbers in Vec::from_iter(0..count).chunks(LINES_MAX) {
        pin(peer, numbers, "").await;
        let last = cid(numbers[numbers.len() - 1]);
        until_status(peer.rest_port(), &last, "pinned", 3).await;
    }
}

/// Waits until the peers together have announced about this number of pins, and no pin waits.
async fn wait_for_announcements(peer: &Peer, pins: u64, limit: Duration) {
    wait_until("announcements", limit, || async {
        let report = http::ok(peer.request("GET", "/announcements").await)?;
        let report: Value = report.json().map_err(|e| e.to_string())?;
        let peers = report["peers"].as_array().unwrap().iter();
        let done = peers.filter(|peer| peer["status"] == "announced");
        let counts = done.map(|peer| peer["progress"]["announced"].as_u64().unwrap());
        match counts.sum::<u64>() >= pins - pins / 50 {
            true => Ok(()),
            false => Err(report.to_string()),
        }
    })
    .await;
}

/// Runs `ipfs routing findprovs` through the RPC.
async fn providers(kubo: &KuboDaemon, cid: &str) -> BTreeSet<String> {
    /// Type of an event with a provider.
    const PROVIDER: u64 = 4;
    let path = format!("/api/v0/routing/findprovs?arg={cid}");
    let response = http::ok(http::request(kubo.api_port(), "POST", &path).await);
    let events = response.unwrap().items().unwrap().into_iter();
    let found = events.filter(|event| event["Type"] == PROVIDER);
    let id = |event: Value| event["Responses"][0]["ID"].as_str().unwrap().to_owned();
    found.map(id).collect()
}

/// Waits until a peer has received pings in which all peers announce.
async fn wait_for_announcers(peer: &Peer, count: usize) {
    wait_until("pings of announcers", LIMIT, || async {
        let pings = http::ok(peer.request("GET", "/monitor/metrics/ping").await)?.text();
        match pings.matches("announces").count() == count {
            true => Ok(()),
            false => Err(pings),
        }
    })
    .await;
}

/// `ANNOUNCED_PINS` and `DHT_SERVERS` change the size of the test.
pub(crate) fn two_providers() {
    let number = |name, default| std::env::var(name).map_or(default, |n| n.parse().unwrap());
    let (pins, servers): (u32, u32) = (number("ANNOUNCED_PINS", 2000), number("DHT_SERVERS", 3));
    run_test(async {
        let servers: Vec<_> = (0..servers).map(|_| KuboDaemon::dht_server()).collect();
        for server in &servers[1..] {
            connect(server, &servers[0]).await;
        }
        // On a busy machine, short pings expire, and the other peers then announce every pin.
        let setup = setup(3, &address_of(&servers[0]).await);
        let cluster = Cluster::start(setup.with_env("CLUSTER_MONITORPINGINTERVAL", "5s")).await;
        let (peer, started) = (&cluster.peers[0], Instant::now());
        for peer in &cluster.peers {
            wait_for_announcers(peer, 3).await;
        }
        add_pins(peer, pins).await;
        let limit = LIMIT + Duration::from_millis(5 * u64::from(pins));
        wait_for_announcements(peer, 2 * u64::from(pins), limit).await;

        let stranger = KuboDaemon::dht_client();
        connect(&stranger, &servers[0]).await;
        let mut with_more = 0;
        for _ in 0..SEARCHED_PINS.min(pins / 10) {
            let cid = cid(rand::random_range(0..pins));
            let found = wait_until("two providers", LIMIT, || async {
                match providers(&stranger, &cid).await.len() {
                    count @ 2.. => Ok(count),
                    count => Err(format!("{cid} has {count}")),
                }
            });
            with_more += u32::from(found.await > 2);
        }
        let (_, report, _) = peer.ctl(&["announcements"]);
        println!(
            "{report}{:?}, {with_more} with a third provider",
            started.elapsed()
        );
        assert!(with_more < SEARCHED_PINS.min(pins / 10) / 2);
    });
}

/// Waits until Kubo finds the IPFS node of a peer as the provider of each pin.
async fn wait_for_provider(kubo: &KuboDaemon, peer: &Peer, numbers: &[u32]) {
    let id: Value = http::ok(peer.request("GET", "/id").await)
        .unwrap()
        .json()
        .unwrap();
    let id = id["ipfs"]["id"].as_str().unwrap();
    for n in numbers {
        wait_until("provider", LIMIT, || async {
            let found = providers(kubo, &cid(*n)).await;
            found.contains(id).then_some(()).ok_or(format!("{found:?}"))
        })
        .await;
    }
}

pub(crate) fn remaining_holder_announces() {
    run_test(async {
        let server = KuboDaemon::dht_server();
        let cluster = Cluster::start(setup(3, &address_of(&server).await)).await;
        let peer = &cluster.peers[0];
        wait_for_announcers(peer, 3).await;
        add_pins(peer, 30).await;
        wait_for_announcements(peer, 60, LIMIT).await;
        let numbers: Vec<u32> = (0..30).collect();
        let id = &peer.addresses().id;
        let query = format!("replication-min=1&replication-max=1&user-allocations={id}");
        pin(peer, &numbers, &query).await;
        wait_for_provider(&server, peer, &numbers).await;
    });
}

/// The interval makes the takeover start after 14 seconds, and the regular sweeps too late.
pub(crate) fn takeover() {
    run_test(async {
        let server = KuboDaemon::dht_server();
        let setup = setup(3, &address_of(&server).await);
        let setup = setup.with_env("CLUSTER_EMBEDDED_PROVIDE_DHT_INTERVAL", "30m");
        let mut cluster = Cluster::start(setup).await;
        for peer in &cluster.peers {
            wait_for_announcers(peer, 3).await;
        }
        add_pins(&cluster.peers[0], 30).await;
        wait_for_announcements(&cluster.peers[0], 60, LIMIT).await;
        cluster.peers[2].kill();
        for peer in &cluster.peers[..2] {
            wait_for_provider(&server, peer, &Vec::from_iter(0..30)).await;
        }
        let down = "peer3: peer is down";
        cluster.peers[0]
            .wait_for_ctl(&["announcements"], down)
            .await;
    });
}

/// Waits until a peer announces a new pin.
async fn check_announcement(peer: &Peer, kubo: &KuboDaemon, n: u32) {
    wait_until("readiness", LIMIT, || async {
        http::ok(peer.request("GET", "/health/ready?for=write").await)
    })
    .await;
    pin(peer, &[n], "").await;
    wait_for_provider(kubo, peer, &[n]).await;
    let explain = ["pin", "explain", &cid(n)];
    peer.wait_for_ctl(&explain, "nodes can find the pin").await;
}

pub(crate) fn lost_entry_point() {
    run_test(async {
        let (entry, server) = (KuboDaemon::dht_server(), KuboDaemon::dht_server());
        connect(&server, &entry).await;
        let (address, other) = (address_of(&entry).await, address_of(&server).await);
        wait_until("second server in the DHT", LIMIT, || async {
            let path = format!(
                "/api/v0/routing/findpeer?arg={}",
                &other[other.len() - 52..]
            );
            http::ok(http::request(entry.api_port(), "POST", &path).await)
        })
        .await;
        let mut cluster = Cluster::start(setup(1, &address)).await;
        check_announcement(&cluster.peers[0], &server, 1).await;
        let doctor = |peer: &Peer| {
            let output = peer.command(&["doctor"]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let out = doctor(&cluster.peers[0]);
        assert!(out.contains("ok    dht       1 of 1 addresses"), "{out}");

        drop(entry);
        let out = doctor(&cluster.peers[0]);
        assert!(out.contains(&format!("dht       {address} fails")), "{out}");
        assert!(out.contains("warn  dht       0 of 1 addresses"), "{out}");
        cluster.peers[0].kill();
        cluster.restart(0).await;
        check_announcement(&cluster.peers[0], &server, 2).await;
        let new = cluster.add().await;
        check_announcement(&cluster.peers[new], &server, 3).await;
    });
}
