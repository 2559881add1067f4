//! Moves a peer from Kubo to the embedded node.

use std::{fs, time::Duration};

use futures::TryStreamExt;
use ipfs_cluster_ipfs::{
    IpfsNode,
    copy::{DagPart, copy_dag},
    embedded::PinDepth,
};
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, cluster::loopback_env, extract_stored_peers, http, random_bytes,
    run_test, wait_until,
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::{
    embedded_node,
    kubo::KuboDaemon,
    origins::{add_file, assert_content, ctl},
    pin, read,
};

/// Starts the peer, and waits until it has replayed its log.
async fn restart(cluster: &mut Cluster) {
    cluster.restart(0).await;
    let peer = &cluster.peers[0];
    wait_until("readiness", Duration::from_secs(120), || async {
        http::ok(peer.request("GET", "/health/ready").await)
    })
    .await;
}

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
    select_embedded(peer);
    let start = peer.log().len();
    peer.spawn(&[]);
    assert_eq!(peer.wait_ready_or_exit().await, Err(Some(1)));
    let log = &peer.log()[start..];
    assert!(log.contains("replace-kubo"), "{log}");
    fs::write(file, former).unwrap();
}

fn select_embedded(peer: &Peer) {
    let node = json!({"embedded": {"Routing.Type": "none"}});
    peer.edit_config(|config| config["ipfs_connector"] = node);
}

fn select_kubo(peer: &Peer, kubo: &KuboDaemon) {
    let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
    let node = json!({"ipfshttp": {"node_multiaddress": address}});
    peer.edit_config(|config| config["ipfs_connector"] = node);
}

/// Pins content that a user has pinned on Kubo before, so that the cluster does not own the pin.
async fn adopt_pin(peer: &Peer, kubo: &KuboDaemon) -> (String, Vec<u8>) {
    let (cid, bytes) = add_file(kubo, &peer.dir, &[]);
    ctl(peer, &["pin", "add", &cid]);
    peer.wait_for_ctl(&["status", &cid], "PINNED").await;
    (cid, bytes)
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
        assert!(text.contains("does not know 3 of the pins"), "{text}");
        assert!(text.ends_with("\nKubo can be deleted.\n"), "{text}");
        assert!(fs::read(peer.dir.join("service.json.kubo")).unwrap() == former);
        assert!(replace(peer, &[], 1).contains("already selects"));
        let root = kubo.run(&["files", "stat", "--hash", "/"]);
        drop(kubo);

        restart(&mut cluster).await;
        let peer = &cluster.peers[0];
        for (cid, bytes) in [&early, &late, &foreign] {
            assert_content(peer, cid, bytes);
        }
        assert_content(peer, &format!("{root}/notes"), &mutable.1);
        peer.wait_for_ctl(&["ls", "ipfs-files"], "notes").await;
        let pins = node_pins(peer).await;
        assert_eq!(pins[&foreign.0]["Name"], "photos");
        assert_eq!(pins[&root]["Name"], "mutable files of Kubo");
        assert_eq!(pins[&direct]["Type"], "direct");
        assert_eq!(pins[&removed.0], Value::Null);
        let outside = peer.dir.join("pins-outside-cluster.json");
        ctl(peer, &["import", "--wait", outside.to_str().unwrap()]);
        peer.wait_for_ctl(&["pin", "ls", &foreign.0], "photos")
            .await;
        peer.wait_for_ctl(&["pin", "ls", &direct], "Direct").await;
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
        kubo.run(&["name", "publish", "--offline", "--allow-offline", &cid]);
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
        assert!(text.contains("\n  blog\n  self, for "), "{text}");
        drop(kubo);

        restart(&mut cluster).await;
        assert_content(&cluster.peers[0], &cid, &bytes);
        assert!(!cluster.peers[0].dir.join("ipfs").exists());
    });
}

pub(crate) fn edited_config_is_refused() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let mut cluster = cluster_with(&kubo).await;
        let peer = &mut cluster.peers[0];
        let first = adopt_pin(peer, &kubo).await;
        peer.stop().await;
        assert_refused(peer).await;
        let text = replace(peer, &["--json"], 0);
        let result: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
        assert_eq!(result["changed"], true);
        // The embedded node has never run.
        select_kubo(peer, &kubo);
        restart(&mut cluster).await;
        let peer = &mut cluster.peers[0];
        peer.stop().await;
        assert_refused(peer).await;
        replace(peer, &[], 0);
        restart(&mut cluster).await;

        // After a return to Kubo, the store of the embedded node lacks newer pins.
        cluster.peers[0].stop().await;
        select_kubo(&cluster.peers[0], &kubo);
        restart(&mut cluster).await;
        let peer = &mut cluster.peers[0];
        let second = adopt_pin(peer, &kubo).await;
        peer.stop().await;
        assert_refused(peer).await;
        replace(peer, &[], 0);
        drop(kubo);
        restart(&mut cluster).await;
        cluster.peers[0].stop().await;
        restart(&mut cluster).await;
        for (cid, bytes) in [first, second] {
            assert_content(&cluster.peers[0], &cid, &bytes);
        }
    });
}

pub(crate) fn peer_without_pins_switches_freely() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let mut cluster = cluster_with(&kubo).await;
        cluster.peers[0].stop().await;
        select_embedded(&cluster.peers[0]);
        restart(&mut cluster).await;
        assert!(cluster.peers[0].dir.join("ipfs/format").exists());
    });
}

pub(crate) fn go_state_needs_import() {
    run_test(async {
        let (kubo, temp) = (KuboDaemon::offline(), tempfile::tempdir().unwrap());
        let mut peer = Peer::init("go", temp.path(), loopback_env("go"));
        select_kubo(&peer, &kubo);
        fs::create_dir(peer.dir.join("raft")).unwrap();
        fs::write(peer.dir.join("raft/raft.db"), "bolt").unwrap();
        for flags in [&[][..], &["--force"]] {
            let text = replace(&peer, flags, 1);
            assert!(
                text.contains("state import") && !text.contains("deleted"),
                "{text}"
            );
        }
        assert!(!peer.dir.join("ipfs").exists() && !peer.dir.join("service.json.kubo").exists());

        let pins = peer.dir.join("pins.json");
        fs::write(&pins, "").unwrap();
        let mut import = peer.command(&[
            "state",
            "import",
            "--force",
            "--allow-empty",
            pins.to_str().unwrap(),
        ]);
        let output = import.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_refused(&mut peer).await;
        assert!(replace(&peer, &[], 0).ends_with("\nKubo can be deleted.\n"));
    });
}

pub(crate) fn state_of_earlier_version_is_read() {
    // The first version has another format of the state, and has lost some blocks.
    for (commit, is_whole) in [("86b8e19", false), ("af89e51", true)] {
        let (kubo, temp) = (KuboDaemon::offline(), tempfile::tempdir().unwrap());
        let expected = extract_stored_peers(commit, temp.path());
        let mut peer = Peer::existing("c0", &temp.path().join("c0"), loopback_env("c0"));
        let (store, former) = (peer.dir.join("ipfs"), temp.path().join("former"));
        fs::rename(&store, &former).unwrap();
        select_kubo(&peer, &kubo);
        run_test(async {
            assert_refused(&mut peer).await;
            let text = replace(&peer, &[], 1);
            let (pins, everywhere) = (expected.pins.iter(), json!(-1));
            for pin in pins.filter(|pin| pin.get("replication_factor_min") == Some(&everywhere)) {
                let line = format!("not copied: {}", pin["cid"].as_str().unwrap());
                assert!(text.contains(&line), "{commit}: {line}: {text}");
            }
            assert!(
                text.contains("not copied") && !text.contains("deleted"),
                "{text}"
            );
            if !is_whole {
                return;
            }
            let (node, client) = (embedded_node(&former).await, kubo.client());
            let pins: Vec<_> = node.pins().await.unwrap().try_collect().await.unwrap();
            for (cid, _) in &pins {
                let (source, part) = (node.local_blocks(), DagPart::new(*cid, PinDepth::All));
                copy_dag(&client, &*source, part, |_| {}).await.unwrap();
                pin(&client, *cid).await;
            }
            assert!(replace(&peer, &[], 0).ends_with("\nKubo can be deleted.\n"));
            let (node, mut files) = (embedded_node(&store).await, 0);
            for (cid, _) in pins {
                if let Some(digest) = expected.files.get(&cid.to_string()) {
                    let found = Sha256::digest(read(&*node, cid).await);
                    assert_eq!(format!("{found:x}"), *digest);
                    files += 1;
                }
            }
            assert!(files > 0);
        });
    }
}
