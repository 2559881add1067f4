//! Moves a peer from Kubo to the embedded node.

use std::fs;

use ipfs_cluster_tests::{Cluster, Peer, Setup, http, random_bytes, run_test};
use serde_json::{Value, json};

use crate::{
    kubo::KuboDaemon,
    origins::{add_file, assert_content, ctl},
};

async fn cluster_with(kubo: &KuboDaemon) -> Cluster {
    let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
    let setup = Setup::with_peers(1).with_ipfs_node(0, &address);
    Cluster::start(setup.with_ipfs_rpc()).await
}

async fn add_pin(peer: &Peer) -> (String, Vec<u8>) {
    let bytes = random_bytes(700_000);
    let cid = http::add(peer.rest_port(), "name=own", &bytes).await;
    peer.wait_for_ctl(&["status", &cid], "PINNED").await;
    (cid, bytes)
}

/// Runs the command, checks its exit code, and returns its output.
fn replace(peer: &Peer, flags: &[&str], code: i32) -> String {
    let args = [&["replace-kubo"], flags].concat();
    let output = peer.command(&args).output().unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

async fn assert_refused(peer: &mut Peer) {
    let file = peer.dir.join("service.json");
    let former = fs::read(&file).unwrap();
    peer.edit_config(|config| config["ipfs_connector"] = json!({"embedded": {}}));
    peer.spawn(&[]);
    assert_eq!(peer.wait_ready_or_exit().await, Err(Some(1)));
    let log = peer.log_tail();
    assert!(log.contains("replace-kubo"), "{log}");
    fs::write(file, former).unwrap();
}

async fn node_pins(peer: &Peer) -> Value {
    let path = "/api/v0/pin/ls?type=all&names=true";
    let pins = http::request(peer.ipfs_rpc_port(), "POST", path).await;
    pins.unwrap().json::<Value>().unwrap()["Keys"].take()
}

pub(crate) fn content_outlives_kubo() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let mut cluster = cluster_with(&kubo).await;
        let peer = &cluster.peers[0];
        let (early, removed) = (add_pin(peer).await, add_pin(peer).await);
        let foreign = add_file(&kubo, &peer.dir, &["--pin-name=photos"]);
        let mutable = add_file(&kubo, &peer.dir, &["--pin=false", "--to-files=/notes"]);
        let (direct, _) = add_file(&kubo, &peer.dir, &["--pin=false"]);
        kubo.run(&["pin", "add", "--recursive=false", &direct]);
        let text = replace(peer, &[], 0);
        // `ipfs init` has pinned the empty directory.
        assert!(text.contains("6 of 6 pins"), "{text}");
        assert!(text.contains("Stop the peer") && !text.contains("deleted"));

        let late = add_pin(peer).await;
        ctl(peer, &["pin", "rm", "--wait", &removed.0]);
        let peer = &mut cluster.peers[0];
        peer.stop().await;
        assert_refused(peer).await;
        kubo.run(&["pin", "rm", &late.0]);
        let text = replace(peer, &[], 1);
        assert!(text.contains(&format!("not copied: {}", late.0)), "{text}");
        kubo.run(&["pin", "add", &late.0]);
        let former = fs::read(peer.dir.join("service.json")).unwrap();
        let text = replace(peer, &[], 0);
        assert!(text.contains("Routing.Type is none"), "{text}");
        assert!(text.ends_with("\nKubo can be deleted.\n"), "{text}");
        assert!(fs::read(peer.dir.join("service.json.kubo")).unwrap() == former);
        assert!(replace(peer, &[], 1).contains("already selects"));
        let root = kubo.run(&["files", "stat", "--hash", "/"]);
        drop(kubo);

        cluster.restart(0).await;
        let peer = &cluster.peers[0];
        for (cid, bytes) in [&early, &late, &foreign] {
            assert_content(peer, cid, bytes);
        }
        assert_content(peer, &format!("{root}/notes"), &mutable.1);
        let pins = node_pins(peer).await;
        assert_eq!(pins[&foreign.0]["Name"], "photos");
        assert_eq!(pins[&root]["Name"], "mutable files of Kubo");
        assert_eq!(pins[&direct]["Type"], "direct");
        assert_eq!(pins[&removed.0], Value::Null);
        // The cluster still owns its pins.
        peer.wait_for_ctl(&["status", &early.0], "PINNED").await;
        ctl(peer, &["pin", "rm", "--wait", &early.0]);
        assert_eq!(node_pins(peer).await[&early.0], Value::Null);
    });
}

pub(crate) fn incomplete_pin_needs_force() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let mut cluster = cluster_with(&kubo).await;
        let peer = &mut cluster.peers[0];
        let (cid, bytes) = add_pin(peer).await;
        peer.stop().await;
        assert_refused(peer).await;
        kubo.run(&["key", "gen", "blog"]);
        // Mutable files do not protect their blocks from this command.
        let (file, _) = add_file(&kubo, &peer.dir, &["--pin=false", "--to-files=/notes"]);
        let leaves = kubo.run(&["refs", &file]);
        let leaf = leaves.lines().next().unwrap();
        kubo.run(&["block", "rm", leaf]);

        let disk = tempfile::tempdir().unwrap();
        let folder = format!("--repo-folder={}/ipfs", disk.path().display());
        let text = replace(peer, &[&folder], 1);
        let named = format!("\"mutable files of Kubo\": block {leaf} is missing");
        assert!(text.contains(&named) && !text.contains("deleted"), "{text}");
        assert!(!peer.dir.join("service.json.kubo").exists());
        let text = replace(peer, &[&folder, "--force"], 1);
        assert!(text.contains(&named) && !text.contains("deleted"), "{text}");
        assert!(text.contains("\n  blog\n"), "{text}");
        drop(kubo);

        cluster.restart(0).await;
        assert_content(&cluster.peers[0], &cid, &bytes);
        assert!(!cluster.peers[0].dir.join("ipfs").exists());
    });
}
