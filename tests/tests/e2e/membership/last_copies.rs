//! Removes peers that may have the last good copy of a pin.

use std::fs;

use futures::future::join_all;
use ipfs_cluster_protocol::content::options::ImportOptions;
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, corrupt::flip_stored_bit, http, import_file, random_bytes, wait_until,
};

use crate::{
    add, cat, get, id, run_test,
    sites::{LIMIT, ctl},
};

const WAIT: [&str; 3] = ["--wait", "--wait-timeout", "90s"];

/// Uploads content to these peers, and waits until each running peer knows of all copies.
async fn add_to(cluster: &mut Cluster, holders: &[usize], bytes: &[u8]) -> String {
    let ids: Vec<String> = holders.iter().map(|n| id(cluster, *n)).collect();
    let (copies, ids) = (ids.len(), ids.join(","));
    let query = format!("replication={copies}&user-allocations={ids}");
    let cid = add(&cluster.peers[0], &query, bytes).await;
    for peer in cluster.running() {
        cluster.wait_for_status(peer, &cid, "pinned", copies).await;
    }
    cid
}

async fn is_member(peer: &Peer, id: &str) -> bool {
    let members = get(peer, "/id").await["cluster_peers"].take();
    members.as_array().unwrap().iter().any(|peer| peer == id)
}

async fn wait_until_down(peer: &Peer, id: &str) {
    wait_until("detection of the failure", LIMIT, || async {
        let repair = peer.request("GET", "/repair").await;
        let repair = http::ok(repair)?.text();
        repair.contains(id).then_some(()).ok_or(repair)
    })
    .await;
}

/// Runs `peers rm --wait`. Returns the exit code and the output.
fn remove(peer: &Peer, id: &str) -> (i32, String) {
    let (code, out, err) = peer.ctl(&[&["peers", "rm", id], &WAIT[..]].concat());
    (code, out + &err)
}

#[test]
fn only_holder_stays_after_restart_and_repin() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let holder = id(&cluster, 2);
        let cid = add_to(&mut cluster, &[2], &random_bytes(1000)).await;
        cluster.peers[2].kill();
        // The status table of the holder is lost with the other processes.
        cluster.peers[0].kill();
        cluster.peers[1].kill();
        cluster.restart(0).await;
        cluster.restart(1).await;
        let peer = &cluster.peers[0];
        wait_until_down(peer, &holder).await;
        let path = format!("/pins/{cid}?replication=1&name=photos");
        http::ok(peer.request("POST", &path).await).unwrap();
        let (code, text) = remove(peer, &holder);
        assert_eq!(code, 2, "{text}");
        assert!(text.contains(&format!("1 of its pins ({cid})")), "{text}");
        assert!(is_member(peer, &holder).await);
    });
}

#[test]
fn lost_peer_stays_if_other_copy_is_damaged() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let (lost, bytes) = (id(&cluster, 2), random_bytes(600_000));
        let cid = add_to(&mut cluster, &[1, 2], &bytes).await;
        cluster.peers[2].kill();
        // The restart ends the trust in the bytes that have just arrived.
        assert_eq!(cluster.peers[1].stop().await, Some(0));
        let store = cluster.peers[1].dir.join("ipfs");
        flip_stored_bit(&store, &bytes[300_000..300_064]);
        cluster.restart(1).await;
        let peer = &cluster.peers[0];
        wait_until_down(peer, &lost).await;
        let (code, text) = remove(peer, &lost);
        assert!(code != 0 && text.contains(&cid), "{text}");
        assert!(is_member(peer, &lost).await);
    });
}

#[test]
fn one_of_two_leaving_holders_stays() {
    run_test(async {
        let setup = Setup::with_peers(5).with_env("CLUSTER_LEAVEONSHUTDOWN", "true");
        let mut cluster = Cluster::start(setup).await;
        let bytes = random_bytes(100_000);
        let cid = add_to(&mut cluster, &[3, 4], &bytes).await;
        // Without a new copy, only one of the holders can leave.
        ctl(&cluster.peers[0], &["repair", "pause", "--for", "1h"]);
        join_all(cluster.peers[3..].iter_mut().map(Peer::stop)).await;
        let has_state = |n: &usize| !cluster.peers[*n].dir.join("state.old.0").exists();
        let stayed = (3..5).find(has_state).expect("both holders have left");
        let log = cluster.peers[stayed].log();
        assert!(log.contains("stays a member"), "{log}");
        cluster.restart(stayed).await;
        assert!(cat(&cluster.peers[stayed], &cid).await == bytes);
    });
}

#[test]
fn removed_peer_reports_its_own_removal() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let bytes = random_bytes(1000);
        let cid = add_to(&mut cluster, &[2], &bytes).await;
        let (code, text) = remove(&cluster.peers[2], &id(&cluster, 2));
        assert_eq!(code, 0, "{text}");
        assert_eq!(cluster.peers[2].wait_for_exit().await, Some(0));
        assert!(cat(&cluster.peers[0], &cid).await == bytes);
    });
}

#[test]
fn denied_pin_only_keeps_its_last_holder() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let shared = add_to(&mut cluster, &[1, 2], &random_bytes(1000)).await;
        let single = add_to(&mut cluster, &[2], &random_bytes(1000)).await;
        let (peer, holder) = (&cluster.peers[0], id(&cluster, 2));
        ctl(peer, &["deny", "add", &shared]);
        ctl(peer, &["deny", "add", &single]);
        let (code, out, _) = peer.ctl(&["peers", "rm", &holder, "--dry-run"]);
        assert!(code == 4 && out.contains("they are denied"), "{out}");
        let (code, text) = remove(peer, &holder);
        assert_eq!(code, 4, "{text}");
        assert!(text.contains(&single) && !text.contains(&shared), "{text}");
        assert!(is_member(peer, &holder).await);

        http::ok(peer.request("DELETE", &format!("/pins/{single}")).await).unwrap();
        let (code, text) = remove(peer, &holder);
        assert_eq!(code, 0, "{text}");
    });
}

#[test]
fn files_next_to_denied_file_get_new_copies() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3).with_ipfs_rpc()).await;
        let dir = tempfile::tempdir().unwrap();
        for n in 0..200 {
            fs::write(dir.path().join(n.to_string()), random_bytes(100)).unwrap();
        }
        let (stays, leaves) = (id(&cluster, 1), id(&cluster, 2));
        let holders = format!("--allocations={stays},{leaves}");
        let path = dir.path().to_str().unwrap();
        let peer = &cluster.peers[0];
        let added = ctl(peer, &["add", "-rq", "--replication=2", &holders, path]);
        let cids: Vec<&str> = added.lines().collect();
        let [denied, permitted @ .., root] = &cids[..] else {
            panic!("{added}");
        };
        cluster.wait_for_status(0, root, "pinned", 2).await;
        ctl(peer, &["deny", "add", denied]);
        let (code, text) = remove(peer, &leaves);
        assert_eq!(code, 0, "{text}");

        cluster.peers[1].kill();
        for cid in permitted {
            let path = format!("/api/v0/block/stat?offline=true&arg={cid}");
            let port = cluster.peers[0].ipfs_rpc_port();
            http::ok(http::request(port, "POST", &path).await).unwrap();
        }
    });
}

#[test]
fn failed_pin_keeps_peer_with_its_blocks() {
    run_test(async {
        let setup = Setup::with_peers(3).with_ipfs_rpc();
        let cluster = Cluster::start(setup.with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2s")).await;
        let (peer, holder) = (&cluster.peers[0], id(&cluster, 2));
        // The holder has only the root of a file.
        let (root, blocks) = import_file(&random_bytes(600_000).into(), &ImportOptions::default());
        let block = blocks.iter().find(|block| block.cid == root.cid).unwrap();
        let (port, path) = (
            cluster.peers[2].ipfs_rpc_port(),
            "/api/v0/block/put?format=v0",
        );
        http::ok(http::upload(port, path, &block.data).await).unwrap();
        let cid = root.cid.to_string();
        let path = format!("/pins/{cid}?replication=1&user-allocations={holder}");
        http::ok(peer.request("POST", &path).await).unwrap();
        cluster.wait_for_status(0, &cid, "pin_error", 1).await;
        let (code, text) = remove(peer, &holder);
        assert!(code == 4 && text.contains(&cid), "{text}");
        assert!(is_member(peer, &holder).await);
    });
}
