//! Pins content that only the gateway of a Kubo node offers.

use std::{fs, path::Path, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, random_bytes, run_test, server::Server, wait_until,
};
use serde_json::{Value, json};

use crate::{kubo::KuboDaemon, read};

/// Adds a random file to Kubo, and returns its CID and its content.
pub(crate) fn add_file(kubo: &KuboDaemon, dir: &Path, flags: &[&str]) -> (String, Vec<u8>) {
    let (file, bytes) = (dir.join("file"), random_bytes(1_500_000));
    fs::write(&file, &bytes).unwrap();
    let args = [&["add", "-Q", file.to_str().unwrap()], flags].concat();
    (kubo.run(&args), bytes)
}

pub(crate) fn ctl(peer: &Peer, args: &[&str]) -> String {
    let (code, out, err) = peer.ctl(args);
    assert_eq!(code, 0, "{args:?}: {out}{err}");
    out
}

pub(crate) fn assert_content(peer: &Peer, path: &str, bytes: &[u8]) {
    let file = peer.dir.join("download");
    ctl(peer, &["get", path, "-o", file.to_str().unwrap()]);
    assert!(fs::read(&file).unwrap() == bytes, "{path} differs");
    fs::remove_file(file).unwrap();
}

pub(crate) fn both_nodes_fetch_from_gateway() {
    run_test(async {
        let (old, own) = (KuboDaemon::offline(), KuboDaemon::offline());
        let url = format!("http://localhost:{}/ipfs/", old.gateway_port());
        let address = format!("/ip4/127.0.0.1/tcp/{}", own.api_port());
        // Separate clusters cannot get the blocks from each other.
        for (setup, has_kubo) in [
            (Setup::with_peers(1).with_ipfs_node(0, &address), true),
            (Setup::with_peers(1), false),
        ] {
            let cluster = Cluster::start(setup).await;
            let peer = &cluster.peers[0];
            let (cid, bytes) = add_file(&old, &peer.dir, &[]);
            ctl(peer, &["pin", "add", "--wait", "--origin", &url, &cid]);
            assert_content(peer, &cid, &bytes);
            if has_kubo {
                assert!(read(&own.client(), cid.parse().unwrap()).await == bytes);
            }

            // A new origin ends a search that would last for minutes.
            let (cid, _) = add_file(&old, &peer.dir, &[]);
            ctl(peer, &["pin", "add", &cid]);
            peer.wait_for_ctl(&["status", &cid], "PINNING").await;
            ctl(peer, &["pin", "add", "--origin", &url, &cid]);
            peer.wait_for_ctl(&["status", &cid], "PINNED").await;

            let (large, _) = add_file(&old, &peer.dir, &[]);
            ctl(
                peer,
                &["pin", "add", "--max-size=1MB", "--origin", &url, &large],
            );
            peer.wait_for_ctl(&["status", &large], "PIN_ERROR").await;
        }
    });
}

pub(crate) fn new_origin_replaces_wrong_bytes() {
    run_test(async {
        let old = KuboDaemon::offline();
        let wrong = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nwrong";
        let liar = Server::start(|_| wrong.to_vec()).await;
        // With routing, the node fetches the root of a pin before the rest.
        let setup = Setup::with_peers(1)
            .with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2s")
            .edit_config(|_, config| {
                let node = &mut config["ipfs_connector"]["embedded"];
                node["Routing.Type"] = json!("dhtclient");
                node["Routing.LoopbackAddressesOnLanDHT"] = json!(true);
                node["Routing.DelegatedRouters"] = json!([]);
                node["Bootstrap"] = json!([]);
                node["Provide.Enabled"] = json!(false);
            });
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let (cid, bytes) = add_file(&old, &peer.dir, &["--cid-version=1"]);
        let list = peer.dir.join("pins.txt");
        fs::write(&list, &cid).unwrap();
        let list = list.to_str().unwrap();

        let url = format!("http://127.0.0.1:{}", liar.port());
        ctl(peer, &["import", "--origin", &url, list]);
        let error = format!("gateway {url}: wrong bytes for block {cid}");
        peer.wait_for_ctl(&["status", &cid], &error).await;

        let url = format!("http://127.0.0.1:{}", old.gateway_port());
        ctl(peer, &["import", "--origin", &url, list]);
        peer.wait_for_ctl(&["status", &cid], "PINNED").await;
        assert_content(peer, &cid, &bytes);
    });
}

pub(crate) fn fetch_with_some_blocks_takes_a_new_origin() {
    run_test(async {
        let (old, own) = (KuboDaemon::offline(), KuboDaemon::isolated());
        let url = format!("http://127.0.0.1:{}", old.gateway_port());
        let address = format!("/ip4/127.0.0.1/tcp/{}", own.api_port());
        for setup in [
            Setup::with_peers(1).with_ipfs_node(0, &address),
            Setup::with_peers(1),
        ] {
            // No fetch ends by itself.
            let setup = setup
                .with_env("CLUSTER_IPFSHTTP_PINTIMEOUT", "1h")
                .with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "1h");
            let cluster = Cluster::start(setup).await;
            let peer = &cluster.peers[0];
            let (cid, bytes) = add_file(&old, &peer.dir, &[]);
            let path = format!("/ipfs/{cid}?format=car&dag-scope=block");
            let root = http::send(old.gateway_port(), "GET", &path, "", b"").await;
            let car = peer.dir.join("root.car");
            fs::write(&car, root.unwrap().body).unwrap();
            ctl(
                peer,
                &["add", "--format=car", "--no-pin", car.to_str().unwrap()],
            );
            ctl(peer, &["pin", "add", "--no-status", &cid]);
            wait_until("the root block", Duration::from_secs(60), || async {
                let pin = ctl(peer, &["--json", "pin", "explain", &cid]);
                let pin: Value = serde_json::from_str(&pin).unwrap();
                let blocks = pin["peers"][0]["blocks"].as_u64();
                blocks.filter(|blocks| *blocks > 0).ok_or(pin)
            })
            .await;
            ctl(peer, &["pin", "add", "--origin", &url, &cid]);
            peer.wait_for_ctl(&["status", &cid], "PINNED").await;
            assert_content(peer, &cid, &bytes);

            let (large, _) = add_file(&old, &peer.dir, &[]);
            ctl(peer, &["pin", "add", "--no-status", &large]);
            peer.wait_for_ctl(&["status", &large], "PINNING").await;
            ctl(
                peer,
                &["pin", "add", "--max-size=1MB", "--origin", &url, &large],
            );
            peer.wait_for_ctl(&["status", &large], "PIN_ERROR").await;
        }
    });
}
