//! Runs a cluster with slow, narrow and broken links.

use std::{collections::BTreeSet, time::Duration};

use ipfs_cluster_tests::{
    Cluster, LinkCondition, Setup, http, random_bytes, random_cid, wait_until,
};

use crate::{add, cat, run_test};

const LIMIT: Duration = Duration::from_secs(60);

/// Pins a new CID. Repeats the request until the peer accepts it.
async fn write(cluster: &Cluster, number: usize) -> String {
    let what = format!("a write at {}", cluster.peers[number].name);
    wait_until(&what, LIMIT, || async {
        let cid = random_cid();
        let path = format!("/pins/{cid}?replication=1");
        let response = cluster.peers[number].request("POST", &path).await;
        http::ok(response).map(|_| cid)
    })
    .await
}

/// Waits until all peers list all CIDs.
async fn wait_for_pins(cluster: &Cluster, cids: &BTreeSet<String>) {
    for peer in &cluster.peers {
        let what = format!("every acknowledged pin at {}", peer.name);
        wait_until(&what, LIMIT, || async {
            let response = peer.request("GET", "/allocations").await;
            let pins = response
                .and_then(|a| a.items())
                .map_err(|e| e.to_string())?;
            let known: BTreeSet<&str> = pins.iter().filter_map(|p| p["cid"].as_str()).collect();
            let lacks = cids.iter().filter(|c| !known.contains(c.as_str())).count();
            if lacks == 0 {
                Ok(())
            } else {
                Err(format!("{lacks} of {} missing", cids.len()))
            }
        })
        .await;
    }
}

#[test]
fn slow_links_lose_nothing() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(3)).await;
        cluster.set_link(1, LinkCondition::Delay(Duration::from_millis(100)));
        cluster.set_link(2, LinkCondition::Throttle(200_000));
        let mut cids = BTreeSet::new();
        for round in 0..12 {
            cids.insert(write(&cluster, round % 3).await);
        }
        let bytes = random_bytes(500_000);
        let added = add(&cluster.peers[2], "", &bytes).await;
        cluster.wait_for_status(0, &added, "pinned", 3).await;
        assert!(cat(&cluster.peers[1], &added).await == bytes);
        wait_for_pins(&cluster, &cids).await;
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "relays require /proc")]
fn connection_resets_lose_nothing() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(3)).await;
        let mut cids = BTreeSet::new();
        for round in 0..9 {
            let broken = round % 3;
            cluster.set_link(broken, LinkCondition::Cut);
            cids.insert(write(&cluster, (broken + 1) % 3).await);
            cluster.set_link(broken, LinkCondition::Open);
            cids.insert(write(&cluster, broken).await);
        }
        wait_for_pins(&cluster, &cids).await;
        let bytes = random_bytes(200_000);
        let added = add(&cluster.peers[0], "", &bytes).await;
        cluster.wait_for_status(2, &added, "pinned", 3).await;
    });
}
