//! Commands of the IPFS API with the guarantees of Kubo.

use ipfs_cluster_tests::{
    Cluster, Setup, blocks, http, random_bytes, random_cid, tenants::start_with_login,
};
use serde_json::Value;

use crate::{add, run_test};

async fn command(port: u16, command: &str) -> http::Response {
    http::request(port, "POST", &format!("/api/v0/{command}"))
        .await
        .unwrap()
}

#[test]
fn pin_add_returns_after_two_peers_stored_the_content() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(3)).await;
        let cid = add(
            &cluster.peers[0],
            "replication=1",
            &random_bytes(20_000_000),
        )
        .await;
        let pin = format!("pin/add?arg={cid}&replication=3&progress=true");
        let lines = command(cluster.peers[1].proxy_port(), &pin)
            .await
            .items()
            .unwrap();
        let whole = cluster
            .peers
            .iter()
            .filter(|peer| blocks::verify_dag(&blocks::ipfs_dir(&peer.dir), &cid).is_ok());
        assert!(whole.count() >= 2);
        assert_eq!(lines.last().unwrap()["Pins"][0], cid.as_str());
    });
}

#[test]
fn waiting_pin_replaces_a_crashed_holder() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let port = cluster.peers[0].proxy_port();
        let cid = http::ipfs_add(port, "pin=false", b"content").await;
        let holders = [0, 2].map(|n| crate::id(&cluster, n)).join(",");
        let old = add(
            &cluster.peers[0],
            &format!("replication=2&user-allocations={holders}"),
            b"old",
        )
        .await;
        let new = http::ipfs_add(port, "pin=false", b"new").await;
        cluster.peers[2].kill();
        let pin = format!("pin/add?arg={cid}&replication=2&user-allocations={holders}");
        for (request, cid) in [
            (pin, &cid),
            (format!("pin/update?arg={old}&arg={new}"), &new),
        ] {
            let response = command(port, &request).await;
            assert_eq!(response.status, 200, "{}", response.text());
            cluster.wait_for_status(0, cid, "pinned", 2).await;
        }
    });
}

#[test]
fn progress_of_pin_add_has_the_bytes_of_its_blocks() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "3s");
        let cluster = Cluster::start(setup).await;
        let port = cluster.peers[0].proxy_port();
        let leaf = http::ipfs_add(port, "pin=false&cid-version=1", &random_bytes(100_000)).await;
        let links = serde_json::json!([{"/": leaf}, {"/": random_cid()}]).to_string();
        let root = http::upload(port, "/api/v0/dag/put", links.as_bytes()).await;
        let root = root.unwrap().items().unwrap()[0]["Cid"]["/"].clone();
        let pin = format!("pin/add?progress=true&arg={}", root.as_str().unwrap());
        let lines = command(port, &pin).await.items().unwrap();
        let most = lines.iter().filter_map(|line| line["Bytes"].as_u64()).max();
        assert!(
            most.is_some_and(|bytes| (100_000..100_200).contains(&bytes)),
            "{lines:?}"
        );
    });
}

#[test]
fn pin_add_fails_without_content_unless_configured() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "1s");
        let mut cluster = Cluster::start(setup).await;
        let pin = format!("pin/add?arg={}", random_cid());
        let port = cluster.peers[0].proxy_port();
        let late = command(port, &format!("{pin}&timeout=1s")).await.text();
        assert!(late.contains("context deadline exceeded"), "{late}");
        let failed = command(port, &pin).await.text();
        assert!(
            failed.contains("no peer has stored") && failed.contains("ipfs pin rm"),
            "{failed}"
        );

        // Configurations of earlier versions lack the section.
        cluster.peers[0].kill();
        cluster.peers[0]
            .edit_config(|config| drop(config["api"].as_object_mut().unwrap().remove("ipfs")));
        cluster.restart(0).await;
        let early = command(
            cluster.peers[0].proxy_port(),
            &format!("pin/add?arg={}", random_cid()),
        )
        .await;
        assert_eq!(early.status, 200, "{}", early.text());
    });
}

#[test]
fn all_peers_list_one_key_self() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let list = async |n: usize| {
            command(cluster.peers[n].proxy_port(), "key/list")
                .await
                .json::<Value>()
                .unwrap()
        };
        let (first, second) = tokio::join!(list(0), list(1));
        assert_eq!(first["Keys"][0]["Name"], "self");
        assert_eq!(first, second);
    });
}

#[test]
fn tenant_puts_and_reads_nodes_within_its_quota() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 100kB");
        let post = async |command: &str, body: &str| {
            alice
                .call(peer.proxy_port(), &format!("POST /api/v0/{command}"), body)
                .await
        };
        let json = r#"{"at":82497.63712086187}"#;
        let put: Value = post("dag/put?pin=true", json).await.json().unwrap();
        let cid = put["Cid"]["/"].as_str().unwrap();
        assert_eq!(post(&format!("dag/get?arg={cid}"), "").await.text(), json);
        assert!(alice.ctl(peer, "pin ls").contains(cid));
        assert!(post("id", "").await.json::<Value>().unwrap()["ID"].is_string());

        let large = "x".repeat(200_000);
        assert!(
            post("block/put?pin=true", &large)
                .await
                .text()
                .contains("quota")
        );
        let unpinned = post("block/put", "x").await;
        assert_eq!(unpinned.status, 403, "{}", unpinned.text());
        assert_eq!(alice.get(peer, "/allocations").await.len(), 1);
    });
}
