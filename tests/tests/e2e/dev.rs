//! Runs `ipfs-cluster-service dev`.

use std::{fs, process::Command, time::Duration};

use ipfs_cluster_tests::{DevCluster, binary, http, wait_until};

use crate::run_test;

#[test]
fn dev_starts_and_stops_on_signal() {
    let mut dev = DevCluster::start(&["--peers", "3"]);
    assert_eq!(dev.peers.len(), 3, "{dev:?}");
    let config = fs::read(dev.peers[0].dir.join("service.json")).unwrap();
    let config: serde_json::Value = serde_json::from_slice(&config).unwrap();
    let node = &config["ipfs_connector"]["embedded"];
    assert_eq!(node["Routing.Type"], "none", "{node}");
    run_test(async {
        for peer in &dev.peers {
            let port = peer.rest_port();
            wait_until("all peers listed", Duration::from_secs(30), || async {
                let response = http::request(port, "GET", "/peers")
                    .await
                    .map_err(|e| e.to_string())?;
                let ids = response.items().map_err(|e| e.to_string())?;
                if ids.len() == 3 {
                    Ok(())
                } else {
                    Err(response.text())
                }
            })
            .await;
        }
    });
    run_test(async {
        // Each peer has its own IPFS node with RPC and gateway.
        let peer = &dev.peers[0];
        let added = http::upload(peer.ipfs_rpc_port(), "/api/v0/add?cid-version=1", b"mine").await;
        let added = added.unwrap().json::<serde_json::Value>().unwrap();
        let path = format!("/ipfs/{}", added["Hash"].as_str().unwrap());
        let shown = http::request(peer.gateway_port(), "GET", &path).await;
        assert_eq!(shown.unwrap().text(), "mine");
        let listed = http::request(peer.rest_port(), "GET", "/allocations").await;
        assert_eq!(
            listed.unwrap().status,
            204,
            "the cluster pins nothing of it"
        );
    });
    assert!(dev.interrupt().success());
    assert!(!dev.directory().join("peer1/addresses.json").exists());
}

#[test]
fn failed_start_shows_the_error_of_the_peer() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("peer1/cluster.lock")).unwrap();
    let mut dev = Command::new(binary::service());
    dev.args(["dev", "--peers", "1", "--folder"]);
    let output = dev.arg(dir.path()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("error obtaining execution lock"), "{error}");
}
