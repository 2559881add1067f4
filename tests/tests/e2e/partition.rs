//! Separates one peer from the others, or freezes it. The peer rejects writes but serves reads. The
//! majority continues, and all peers agree afterwards.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use ipfs_cluster_tests::{
    Cluster, LinkCondition, Setup, http, random_bytes, random_cid, wait_until,
};

use crate::{add, run_test};

/// Configured write timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);
const LIMIT: Duration = Duration::from_secs(60);
/// Error message of Go IPFS Cluster without a leader.
const NO_LEADER: &str = "timed out waiting for leader: context deadline exceeded";

async fn check_partition(cluster: &Cluster, isolated: usize, condition: LinkCondition) {
    let other = (isolated + 1) % 3;
    let old = add(&cluster.peers[isolated], "", &random_bytes(1000)).await;
    cluster.wait_for_status(isolated, &old, "pinned", 3).await;

    cluster.set_link(isolated, condition);
    let new = random_cid();
    wait_until("write at the majority", LIMIT, || async {
        let path = format!("/pins/{new}?replication=1");
        http::ok(cluster.peers[other].request("POST", &path).await)
    })
    .await;
    let rejected = check_writes_rejected(cluster, isolated).await;
    for (path, status) in [
        (format!("/allocations/{old}"), 200),
        (format!("/allocations/{new}"), 404),
        (format!("/pins/{old}"), 200),
        ("/pins".to_owned(), 200),
        ("/id".to_owned(), 200),
    ] {
        let response = cluster.peers[isolated].request("GET", &path).await.unwrap();
        assert_eq!(response.status, status, "{path}: {response:?}");
    }

    cluster.set_link(isolated, LinkCondition::Open);
    wait_until("pin at the isolated peer", LIMIT, || async {
        let path = format!("/allocations/{new}");
        http::ok(cluster.peers[isolated].request("GET", &path).await)
    })
    .await;
    let added = add(&cluster.peers[isolated], "", &random_bytes(100_000)).await;
    cluster.wait_for_status(other, &added, "pinned", 3).await;
    let path = format!("/allocations/{rejected}?consistency=linearizable");
    let response = cluster.peers[other].request("GET", &path).await.unwrap();
    assert_eq!(response.status, 404, "{response:?}");
}

/// Writes until the peer notices the loss of the quorum. Returns a CID that was certainly not
/// pinned.
async fn check_writes_rejected(cluster: &Cluster, isolated: usize) -> String {
    wait_until("error message about the missing leader", LIMIT, || async {
        let cid = random_cid();
        let path = format!("/pins/{cid}?replication=1");
        let start = Instant::now();
        let response = cluster.peers[isolated]
            .request("POST", &path)
            .await
            .unwrap();
        let duration = start.elapsed();
        assert_eq!(response.status, 500, "{response:?}");
        assert!(
            duration < WRITE_TIMEOUT + Duration::from_secs(5),
            "{duration:?}"
        );
        match response.text() {
            text if text.contains(NO_LEADER) => Ok(cid),
            text => Err(text),
        }
    })
    .await
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "relays require /proc")]
fn isolated_peer_recovers() {
    run_test(async {
        let timeout = format!("{}s", WRITE_TIMEOUT.as_secs());
        let setup = Setup::with_peers(3).with_env("CLUSTER_RAFT_WAITFORLEADERTIMEOUT", &timeout);
        let cluster = Cluster::start(setup).await;
        for condition in [LinkCondition::Cut, LinkCondition::Silent] {
            let leader = cluster.leader().await;
            check_partition(&cluster, leader, condition).await;
            let leader = cluster.leader().await;
            check_partition(&cluster, (leader + 1) % 3, condition).await;
        }
    });
}

#[test]
fn frozen_peer_delays_one_upload() {
    run_test(async {
        // The ping of the frozen peer stays valid during the test.
        let setup = Setup::with_peers(3).with_env("CLUSTER_MONITORPINGINTERVAL", "60s");
        let cluster = Cluster::start(setup).await;
        let leader = cluster.leader().await;
        let frozen = &cluster.peers[(leader + 1) % 3];
        let signal = |name: &str| {
            let pid = frozen.pid().to_string();
            assert!(
                Command::new("kill")
                    .args([name, &pid])
                    .status()
                    .unwrap()
                    .success()
            );
        };
        let upload = async |query: &str| {
            let started = Instant::now();
            let cid = add(&cluster.peers[leader], query, &random_bytes(900)).await;
            (cid, started.elapsed())
        };
        upload("").await;
        signal("-STOP");
        let (first, delay) = upload("").await;
        let mut others = Duration::ZERO;
        for _ in 0..10 {
            let (cid, duration) = upload("replication=2").await;
            others += duration;
            let pin = crate::get(&cluster.peers[leader], &format!("/allocations/{cid}")).await;
            let peers = pin["allocations"].as_array().unwrap();
            let id = &frozen.addresses().id;
            assert!(
                peers.len() == 2 && !peers.iter().any(|peer| peer == id),
                "{pin}"
            );
        }
        signal("-CONT");
        assert!(delay < Duration::from_secs(5), "first upload: {delay:?}");
        assert!(others < Duration::from_secs(5), "other uploads: {others:?}");
        cluster.wait_for_status(leader, &first, "pinned", 3).await;
    });
}
