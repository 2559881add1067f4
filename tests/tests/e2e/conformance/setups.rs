//! Starts a cluster for each group of exchanges, and repeats the manual steps between exchanges.

use std::{collections::BTreeSet, time::Duration};

use ipfs_cluster_tests::{Cluster, Setup, cluster::free_port, http, run_test, wait_until};
use serde_json::{Value, json};

use super::{
    id_map::{ALICE, ALICE_PASSWORD},
    player::{Api, Replay},
};

/// Time limit until the cluster is in the recorded state.
const LIMIT: Duration = Duration::from_secs(60);

pub(crate) const GROUPS: [&str; 13] = [
    "pinsvc-auth",
    "pinsvc-plain",
    "proxy-ipfs-down",
    "proxy-plain",
    "rest-auth",
    "rest-content",
    "rest-crdt",
    "rest-ipfs-down",
    "rest-no-quorum",
    "rest-peer-down",
    "rest-plain",
    "rest-repair",
    "rest-tls",
];

/// In the recordings, the third peer has its own tags.
fn tags(number: usize, config: &mut Value) {
    if number == 2 {
        config["informer"]["tags"]["tags"] = json!({"group": "g3", "region": "eu"});
    }
}

fn plain(peers: usize) -> Setup {
    Setup::with_peers(peers)
        .with_env("CLUSTER_IPFSAPI_PINADDWAITS", "false")
        .edit_config(tags)
        // Pins of unavailable content must fail during the test.
        .with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "5s")
}

/// Kubo always has the empty directory.
async fn add_empty_directory(cluster: &Cluster) {
    let body = b"--B\r\nContent-Disposition: form-data; name=\"data\"\r\n\r\n\x0a\x02\x08\x01\r\n--B--\r\n";
    let headers = "Content-Type: multipart/form-data; boundary=B\r\n";
    for peer in &cluster.peers {
        let path = "/api/v0/block/put?format=v0";
        let response = http::send(peer.proxy_port(), "POST", path, headers, body).await;
        let response = response.unwrap();
        let empty = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";
        assert!(response.text().contains(empty), "{response:?}");
    }
}

#[test]
fn rest_plain_matches_recording() {
    run_test(async {
        let cluster = Cluster::start(plain(3)).await;
        add_empty_directory(&cluster).await;
        let player = Replay::new("rest-plain", Api::Rest, &cluster).await;
        let mut player = player.with_openapi(&cluster, "").await;
        player.until("empty-cids", &cluster).await;
        // Before this exchange, the recorded cluster was restarted for the group rest-auth.
        let mut between = Replay::new("rest-auth", Api::Rest, &cluster).await;
        between.send_unchecked("headers-add", &cluster).await;
        player.finish(&cluster).await;
    });
}

#[test]
fn rest_auth_matches_recording() {
    fn users(_: usize, config: &mut Value) {
        let rest = &mut config["api"]["restapi"];
        rest["basic_auth_credentials"] = json!({"alice": ALICE_PASSWORD});
        rest["headers"] = json!({"X-Custom": ["one", "two"]});
        rest["cors_allowed_origins"] = json!(["http://example.org"]);
    }
    run_test(async {
        let setup = Setup::with_peers(3).edit_config(users).with_closed_api();
        let mut cluster = Cluster::start(setup).await;
        let player = Replay::new("rest-auth", Api::Rest, &cluster).await;
        let mut player = player.with_openapi(&cluster, ALICE).await;
        player.until("headers-stream", &cluster).await;
        // In the recording, the third peer was unavailable for one exchange.
        cluster.peers[2].kill();
        player.until("headers-add", &cluster).await;
        cluster.restart(2).await;
        player.finish(&cluster).await;
    });
}

#[test]
fn pinning_service_auth_matches_recording() {
    fn users(_: usize, config: &mut Value) {
        let service = &mut config["api"]["pinsvcapi"];
        service["basic_auth_credentials"] = json!({"bob": "pw2"});
        service["headers"] = json!({"X-Custom": ["one", "two"]});
    }
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1).edit_config(users)).await;
        let player = Replay::new("pinsvc-auth", Api::PinningService, &cluster).await;
        player.finish(&cluster).await;
    });
}

#[test]
fn rest_content_matches_recording() {
    run_test(async {
        let setup = plain(3)
            .with_env("CLUSTER_REPLICATIONFACTORMIN", "2")
            .with_env("CLUSTER_REPLICATIONFACTORMAX", "2");
        let cluster = Cluster::start(setup).await;
        let player = Replay::new("rest-content", Api::Rest, &cluster).await;
        let player = player.with_openapi(&cluster, "").await;
        player.finish(&cluster).await;
    });
}

#[test]
fn proxy_plain_matches_recording() {
    run_test(async {
        let cluster = Cluster::start(plain(3)).await;
        add_empty_directory(&cluster).await;
        let mut before = Replay::new("rest-plain", Api::Rest, &cluster).await;
        before.until("allocations", &cluster).await;
        let player = Replay::new("proxy-plain", Api::Proxy, &cluster).await;
        player.finish(&cluster).await;
    });
}

#[test]
fn pinning_service_plain_matches_recording() {
    run_test(async {
        let cluster = Cluster::start(plain(3)).await;
        add_empty_directory(&cluster).await;
        let mut before = Replay::new("rest-plain", Api::Rest, &cluster).await;
        before.until("allocations", &cluster).await;
        let player = Replay::new("pinsvc-plain", Api::PinningService, &cluster).await;
        player.finish(&cluster).await;
    });
}

/// Waits until the first peer reports this number of members.
async fn wait_for_members(cluster: &Cluster, count: usize) {
    let what = format!("{count} members");
    wait_until(&what, LIMIT, || async {
        let response = http::send(cluster.peers[0].rest_port(), "GET", "/id", "", b"").await;
        let own: Value = response.map_err(|e| e.to_string())?.json().unwrap();
        let members = own["cluster_peers"].as_array().map_or(0, Vec::len);
        (members == count).then_some(()).ok_or(own.to_string())
    })
    .await;
}

/// Waits until the first peer is a learner.
async fn wait_for_learner(cluster: &Cluster) {
    wait_until("first peer without a vote", LIMIT, || async {
        let role = cluster.peers[0].role().await;
        (role.as_deref() == Some("learner"))
            .then_some(())
            .ok_or(role.unwrap_or_default())
    })
    .await;
}

/// Waits until the first peer knows that there is no leader. Before, the outcome of a write may be
/// unknown.
async fn wait_for_leader_loss(cluster: &Cluster) {
    wait_until("detection of the lost leader", LIMIT, || async {
        let path = "/pins/QmSnuWmxptJZdLJpKRarxBMS2Ju2oANVrgbr2xWbie9b2D";
        let port = cluster.peers[0].rest_port();
        let response = http::send(port, "DELETE", path, "", b"").await;
        let text = response.map_err(|e| e.to_string())?.text();
        let lost = text.contains("timed out waiting for leader");
        lost.then_some(()).ok_or(text)
    })
    .await;
}

#[test]
fn rest_without_quorum_matches_recording() {
    run_test(async {
        let setup = plain(3)
            .with_env("CLUSTER_RAFT_WAITFORLEADERTIMEOUT", "2s")
            .with_env("CLUSTER_REPAIR_GRACE", "1s")
            .with_env("CLUSTER_REPLICATIONFACTORMIN", "2")
            .with_env("CLUSTER_REPLICATIONFACTORMAX", "2");
        let mut cluster = Cluster::start(setup).await;
        let player = Replay::new("rest-no-quorum", Api::Rest, &cluster).await;
        // The recorded cluster had lost and removed its third peer, and then received content.
        let mut before = Replay::new("rest-repair", Api::Rest, &cluster).await;
        let mut content = Replay::new("rest-content", Api::Rest, &cluster).await;
        before.until("repin2-alloc-2-2", &cluster).await;
        cluster.peers[2].kill();
        before.until("repin2-alloc-after-rm-2-2", &cluster).await;
        wait_for_members(&cluster, 2).await;
        content.until("keepalive-header", &cluster).await;
        // Only the leader of two peers votes. The first peer must be the other one. A leader hands
        // over before its removal, which cannot end, because the pins need both peers.
        let first = &cluster.peers[0];
        assert_eq!(first.ctl(&["peers", "rm", &first.name]).0, 0);
        wait_for_learner(&cluster).await;
        assert_eq!(first.ctl(&["peers", "uncordon", &first.name]).0, 0);
        cluster.peers[1].kill();
        wait_for_leader_loss(&cluster).await;
        player.finish(&cluster).await;
    });
}

/// Starts a cluster in which the IPFS node of the first peer is unavailable.
async fn start_with_node_down() -> Cluster {
    let address = format!("/ip4/127.0.0.1/tcp/{}", free_port());
    let cluster = Cluster::start(plain(3).with_ipfs_node(0, &address)).await;
    let mut before = Replay::new("rest-plain", Api::Rest, &cluster).await;
    before.send_unchecked("add-simple", &cluster).await;
    cluster
}

#[test]
fn rest_with_ipfs_node_down_matches_recording() {
    run_test(async {
        let cluster = start_with_node_down().await;
        let player = Replay::new("rest-ipfs-down", Api::Rest, &cluster).await;
        let player = player.with_openapi(&cluster, "").await;
        player.finish(&cluster).await;
    });
}

#[test]
fn proxy_with_ipfs_node_down_matches_recording() {
    run_test(async {
        let cluster = start_with_node_down().await;
        let player = Replay::new("proxy-ipfs-down", Api::Proxy, &cluster).await;
        player.finish(&cluster).await;
    });
}

#[test]
fn rest_with_peer_down_matches_recording() {
    run_test(async {
        let setup = plain(3)
            .with_env("CLUSTER_DISABLEREPINNING", "true")
            .with_env("CLUSTER_STATESYNCINTERVAL", "1s");
        let mut cluster = Cluster::start(setup).await;
        let mut player = Replay::new("rest-peer-down", Api::Rest, &cluster).await;
        player.until("peerdown-peers", &cluster).await;
        cluster.peers[2].kill();
        player.finish(&cluster).await;
    });
}

#[test]
fn rest_repair_matches_recording() {
    run_test(async {
        let setup = plain(3).with_env("CLUSTER_REPAIR_GRACE", "1s");
        let mut cluster = Cluster::start(setup).await;
        let mut player = Replay::new("rest-repair", Api::Rest, &cluster).await;
        player.until("repin2-alloc-2-2", &cluster).await;
        cluster.peers[2].kill();
        player.finish(&cluster).await;
    });
}

#[test]
fn response_shapes_match_crdt_recording() {
    run_test(async {
        let setup = plain(2).with_env("CLUSTER_STATESYNCINTERVAL", "1s");
        let cluster = Cluster::start(setup).await;
        let player = Replay::new("rest-crdt", Api::Rest, &cluster)
            .await
            .compare_shapes();
        player.finish(&cluster).await;
    });
}

#[test]
fn group_names_are_unique() {
    assert_eq!(GROUPS.iter().collect::<BTreeSet<_>>().len(), GROUPS.len());
}
