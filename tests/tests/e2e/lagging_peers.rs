//! Writes through a peer whose state is behind that of the cluster.

use std::time::Duration;

use ipfs_cluster_tests::{Cluster, LinkCondition, Setup, http, random_cid};

use crate::{add, get, owners::assert_prints, run_test};

const REMOVAL: &str = "00000000000000aa";

fn patient(peers: usize) -> Setup {
    Setup::with_peers(peers).with_env("CLUSTER_RAFT_WAITFORLEADERTIMEOUT", "50s")
}

#[test]
fn unpin_through_empty_peer_keeps_its_undo() {
    run_test(async {
        let mut cluster = Cluster::start(patient(1)).await;
        let cid = add(&cluster.peers[0], "name=report", b"report").await;
        // The first batch of the log then takes seconds.
        for _ in 0..40 {
            let path = format!("/pins/{}?meta-pad={}", random_cid(), "x".repeat(3000));
            http::ok(cluster.peers[0].request("POST", &path).await).unwrap();
        }
        cluster.set_link(0, LinkCondition::Throttle(40_000));
        let empty = cluster.add().await;
        let (port, path) = (cluster.peers[empty].rest_port(), format!("/pins/{cid}"));
        let header = format!("X-Cluster-Removal: {REMOVAL}\r\n");
        // The peer cannot always describe the pin that it has removed.
        http::send(port, "DELETE", &path, &header, b"")
            .await
            .unwrap();
        cluster.set_link(0, LinkCondition::Open);
        let undo = format!("trash restore --removal {REMOVAL}");
        assert_prints(&cluster.peers[0], 0, &undo, &["1 restored"]);
    });
}

#[test]
fn version_through_slow_peer_keeps_latest_options() {
    run_test(async {
        let cluster = Cluster::start(patient(3)).await;
        cluster.wait_for_voters().await;
        let leader = cluster.leader().await;
        let slow = (leader + 1) % 3;
        let (leader, follower) = (&cluster.peers[leader], &cluster.peers[slow]);
        cluster.set_link(slow, LinkCondition::Delay(Duration::from_millis(200)));
        for round in 0..3 {
            let first = format!("/add?folder=f{round}&replication=1&local=true&meta-owner=me");
            http::ok(http::upload(leader.rest_port(), &first, &[round]).await).unwrap();
            let next = format!("/add?folder=f{round}");
            let saved = http::upload(follower.rest_port(), &next, &[round, 1]).await;
            let added = http::ok(saved).unwrap().items().unwrap().pop().unwrap();
            let cid = added["cid"].as_str().unwrap();
            let path = format!("/allocations/{cid}?consistency=linearizable");
            let pin = get(leader, &path).await;
            assert_eq!(pin["metadata"]["owner"], "me", "{pin}");
            assert_eq!(pin["replication_factor_min"], 1, "{pin}");
        }
    });
}
