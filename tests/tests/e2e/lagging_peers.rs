//! Writes through a peer whose state is behind that of the cluster.

use std::time::Duration;

use ipfs_cluster_protocol::api::{tenant::TENANT_HEADER, token::TOKEN_PREFIX};
use ipfs_cluster_tests::{Cluster, LinkCondition, Peer, Setup, http, random_cid};

use crate::{
    add, get,
    owners::{assert_prints, run},
    run_test,
    trash::undo_in,
};

const REMOVAL: &str = "00000000000000aa";

fn patient(peers: usize) -> Setup {
    Setup::with_peers(peers).with_env("CLUSTER_RAFT_WAITFORLEADERTIMEOUT", "50s")
}

/// Starts a second peer that has no state for some seconds. Returns the port of its REST API.
async fn add_empty_peer(cluster: &mut Cluster) -> u16 {
    // The first batch of the log is then large.
    for _ in 0..40 {
        let path = format!("/pins/{}?meta-pad={}", random_cid(), "x".repeat(3000));
        http::ok(cluster.peers[0].request("POST", &path).await).unwrap();
    }
    cluster.set_link(0, LinkCondition::Throttle(40_000));
    let empty = cluster.add().await;
    cluster.peers[empty].rest_port()
}

#[test]
fn empty_peer_denies_no_tenant_and_no_token() {
    run_test(async {
        let mut cluster = Cluster::start(patient(1)).await;
        run(&cluster.peers[0], 0, "tenant create acme");
        let printed = run(
            &cluster.peers[0],
            0,
            "token create app --tenant acme --scope pin",
        );
        let token = printed
            .split_whitespace()
            .find(|word| word.starts_with(TOKEN_PREFIX));
        let port = add_empty_peer(&mut cluster).await;
        for header in [
            format!("Authorization: Bearer {}\r\n", token.expect(&printed)),
            format!("{TENANT_HEADER}: acme\r\n"),
        ] {
            let response = http::send(port, "GET", "/tenant", &header, b"")
                .await
                .unwrap();
            // The peer can have caught up by now.
            assert!(
                matches!(response.status, 200 | 503),
                "{header}{}",
                response.text()
            );
        }
    });
}

#[test]
fn dry_run_finds_names_without_a_quorum() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        cluster.wait_for_voters().await;
        add(&cluster.peers[0], "name=report", b"report").await;
        cluster.peers[1..].iter_mut().for_each(Peer::kill);
        assert_prints(
            &cluster.peers[0],
            0,
            "pin rm --dry-run report",
            &["1 would be unpinned", "no quorum has confirmed"],
        );
        assert_prints(
            &cluster.peers[0],
            2,
            "folder rm photos",
            &["next: start peer2 or peer3"],
        );
    });
}

#[test]
fn unpin_through_empty_peer_keeps_its_undo() {
    run_test(async {
        let mut cluster = Cluster::start(patient(1)).await;
        let cid = add(&cluster.peers[0], "name=report", b"report").await;
        let (port, path) = (add_empty_peer(&mut cluster).await, format!("/pins/{cid}"));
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

/// Runs a test with the leader, and with a follower that gets each write later than its client.
fn with_slow_follower(test: impl AsyncFnOnce(&Peer, &Peer)) {
    run_test(async {
        let cluster = Cluster::start(patient(3)).await;
        cluster.wait_for_voters().await;
        let leader = cluster.leader().await;
        let slow = (leader + 1) % 3;
        cluster.set_link(slow, LinkCondition::Delay(Duration::from_millis(200)));
        test(&cluster.peers[leader], &cluster.peers[slow]).await;
    });
}

async fn latest_pin(peer: &Peer, cid: &str) -> serde_json::Value {
    get(
        peer,
        &format!("/allocations/{cid}?consistency=linearizable"),
    )
    .await
}

#[test]
fn follower_reads_the_writes_that_it_has_acknowledged() {
    run_test(async {
        let cluster = Cluster::start(patient(3)).await;
        cluster.wait_for_voters().await;
        let peer = &cluster.peers[(cluster.leader().await + 1) % 3];
        let (proxy, service) = (peer.proxy_port(), peer.pinning_port());
        // A follower applies a write only a moment after it has got the response of the leader.
        for round in 0..200_u8 {
            let cid = http::add(peer.rest_port(), "replication=1&local=true", &[round]).await;
            http::ok(peer.request("GET", &format!("/allocations/{cid}")).await).unwrap();
            for (command, status) in [("rm", 200), ("ls", 500)] {
                let path = format!("/api/v0/pin/{command}?arg={cid}");
                let response = http::request(proxy, "POST", &path).await.unwrap();
                assert_eq!(response.status, status, "pin {command}");
            }
            let body = serde_json::json!({"cid": cid}).to_string();
            let headers = "Content-Type: application/json\r\n";
            let added = http::send(service, "POST", "/pins", headers, body.as_bytes()).await;
            let added: serde_json::Value = added.unwrap().json().unwrap();
            let path = format!("/pins/{}", added["requestid"].as_str().unwrap());
            http::ok(http::request(service, "GET", &path).await).unwrap();
        }
    });
}

#[test]
fn version_through_slow_peer_keeps_latest_options() {
    with_slow_follower(async |leader, slow| {
        let query = "folder=photos&replication=1&local=true&meta-owner=me";
        add(leader, query, b"first").await;
        let pin = latest_pin(leader, &add(slow, "folder=photos", b"next").await).await;
        assert_eq!(pin["metadata"]["owner"], "me", "{pin}");
        assert_eq!(pin["replication_factor_min"], 1, "{pin}");
    });
}

#[test]
fn save_through_slow_peer_prints_its_undo() {
    with_slow_follower(async |leader, slow| {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "next").unwrap();
        add(leader, "folder=photos&replication=1&local=true", b"first").await;
        let printed = run(
            slow,
            0,
            &format!("folder save {} photos --keep 1", dir.path().display()),
        );
        assert!(undo_in(&printed).contains("--removal"), "{printed}");
    });
}

#[test]
fn upload_through_slow_peer_follows_the_latest_version() {
    with_slow_follower(async |leader, slow| {
        add(leader, "folder=photos&replication=1&local=true", b"first").await;
        add(slow, "folder=photos", b"next").await;
        let folder = get(slow, "/folders/photos?consistency=linearizable").await;
        assert_ne!(folder["newest"]["incomplete"], true, "{folder}");
    });
}

#[test]
fn backup_through_slow_peer_selects_the_latest_pins() {
    with_slow_follower(async |leader, slow| {
        let dir = tempfile::tempdir().unwrap();
        add(leader, "name=report&replication=1&local=true", b"report").await;
        let backup = format!(
            "backup --content --name report {}",
            dir.path().join("copy").display()
        );
        assert_prints(slow, 0, &backup, &["1 pin"]);
    });
}

#[test]
fn slow_peer_keeps_the_key_of_a_published_name() {
    with_slow_follower(async |leader, slow| {
        run(slow, 0, "key gen blog");
        let cid = add(slow, "", b"page").await;
        run(leader, 0, &format!("name publish --key blog {cid}"));
        assert_prints(slow, 1, "key rm blog", &["its name is published"]);
    });
}

#[test]
fn slow_peer_sets_quota_of_new_tenant() {
    with_slow_follower(async |leader, slow| {
        run(leader, 0, "tenant create acme");
        run(slow, 0, "tenant set acme --max-size 1GB");
    });
}

#[test]
fn tenant_pin_through_slow_peer_has_latest_factors() {
    with_slow_follower(async |leader, slow| {
        run(slow, 0, "tenant create acme --rmin 1 --rmax 1");
        // Several CIDs take the route for lists.
        for (copies, others) in [(2, String::new()), (3, format!(" {}", random_cid()))] {
            let cid = random_cid();
            run(
                leader,
                0,
                &format!("tenant set acme --rmin {copies} --rmax {copies}"),
            );
            run(
                slow,
                0,
                &format!("--tenant acme pin add --no-status {cid}{others}"),
            );
            assert_eq!(
                latest_pin(leader, &cid).await["replication_factor_min"],
                copies
            );
        }
    });
}

#[test]
fn slow_proxy_knows_the_mode_of_pins() {
    with_slow_follower(async |leader, slow| {
        let cid = add(leader, "replication=1&local=true", b"recursive").await;
        let path = format!("/api/v0/pin/rm?arg={cid}&recursive=false");
        let response = http::request(slow.proxy_port(), "POST", &path).await;
        let text = response.unwrap().text();
        assert!(text.contains("is pinned recursively"), "{text}");
    });
}
