//! Bits flip in stored blocks. No command calls such a copy whole, and good bytes replace it.

use std::time::Duration;

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, blocks, corrupt::flip_stored_bit, http, random_bytes, wait_until,
};
use serde_json::{Value, json};

use crate::{
    add, cat,
    claims::{owners, wait_for_owners},
    get, id, run_test,
};

const LIMIT: Duration = Duration::from_secs(60);
/// Exit code of a command that found a problem.
const PROBLEM: i32 = 4;

/// Uploads a file to some peers, and waits for their copies.
async fn store(cluster: &Cluster, query: &str, copies: usize) -> (String, Vec<u8>) {
    let data = random_bytes(1_300_000);
    let cid = add(&cluster.peers[0], query, &data).await;
    cluster.wait_for_status(0, &cid, "pinned", copies).await;
    (cid, data)
}

/// Damages a block in the middle of a file.
fn damage(peer: &Peer, data: &[u8]) {
    flip_stored_bit(&blocks::ipfs_dir(&peer.dir), &data[300_000..300_032]);
}

/// Runs `verify`. Returns its exit code, and the reports of the peers by their IDs.
fn verify(peer: &Peer, args: &[&str]) -> (i32, Value) {
    let (code, out, err) = peer.ctl(&[&["--enc", "json", "verify"], args].concat());
    let found: Value = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{out} {err}"));
    let peers = found["peers"].as_array().unwrap_or_else(|| panic!("{out}"));
    let by_id = |peer: &Value| (peer["id"].as_str().unwrap().to_owned(), peer.clone());
    (code, Value::Object(peers.iter().map(by_id).collect()))
}

fn copies(whole: u64, repaired: u64, damaged: u64) -> Value {
    json!({"whole": whole, "repaired": repaired, "damaged": damaged, "unread": 0, "pending": 0})
}

#[test]
fn drain_repairs_remaining_copy_before_release() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let (cid, data) = store(&cluster, "replication-min=1&replication-max=2", 2).await;
        damage(&cluster.peers[1], &data);
        let drained = cluster.peers[0].ctl(&["peers", "drain", &id(&cluster, 0), "--wait"]);
        assert_eq!(drained.0, 0, "{drained:?}");
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        assert_eq!(cluster.peers[0].ctl(&["ipfs", "gc"]).0, 0);
        assert!(cat(&cluster.peers[1], &cid).await == data);
    });
}

#[test]
fn moved_copy_is_not_read_again() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let query = format!("replication=1&user-allocations={}", id(&cluster, 0));
        let (cid, _) = store(&cluster, &query, 1).await;
        let drained = cluster.peers[0].ctl(&["peers", "drain", &id(&cluster, 0), "--wait"]);
        assert_eq!(drained.0, 0, "{drained:?}");
        blocks::verify_dag(&blocks::ipfs_dir(&cluster.peers[1].dir), &cid).unwrap();
        let hashed = cluster.peers[1]
            .metric("ipfscluster_hashed_bytes_total")
            .await;
        assert_eq!(hashed, 0);
    });
}

#[test]
fn upload_replaces_damaged_blocks() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        for query in ["cid-version=1", "cid-version=0", "chunker=size-1048576"] {
            let (cid, data) = store(&cluster, query, 1).await;
            damage(peer, &data);
            assert_eq!(add(peer, query, &data).await, cid);
            assert!(cat(peer, &cid).await == data, "{query}");
        }
        assert_eq!(
            verify(peer, &["--wait"]).1[id(&cluster, 0)]["copies"],
            copies(3, 0, 0)
        );
    });
}

#[test]
fn new_pin_hashes_old_blocks() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(2)).await;
        let (cid, data) = store(&cluster, "cid-version=1", 2).await;
        assert_eq!(cluster.peers[0].ctl(&["pin", "rm", "--wait", &cid]).0, 0);
        assert_eq!(cluster.peers[1].stop().await, Some(0));
        cluster.restart(1).await;
        damage(&cluster.peers[1], &data);
        cluster.peers[0]
            .wait_for_ctl(&["pin", "add", &cid], &cid)
            .await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        let (code, peers) = verify(&cluster.peers[0], &[&cid]);
        assert_eq!(
            (code, &peers[id(&cluster, 1)]["copies"]),
            (0, &copies(1, 0, 0))
        );
    });
}

async fn replace_pin(peer: &Peer, old: &str, new: &str) {
    let update = format!("/api/v0/pin/update?arg={old}&arg={new}");
    http::ok(http::request(peer.proxy_port(), "POST", &update).await).unwrap();
}

#[test]
fn update_hashes_only_the_difference() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let (peer, (old, mut data)) = (&cluster.peers[0], store(&cluster, "", 2).await);
        data.push(1);
        let new = http::ipfs_add(peer.proxy_port(), "pin=false", &data).await;
        replace_pin(peer, &old, &new).await;
        wait_for_owners(peer, &old, "").await;
        for peer in &cluster.peers {
            assert_eq!(peer.metric("ipfscluster_hashed_bytes_total").await, 0);
            blocks::verify_dag(&blocks::ipfs_dir(&peer.dir), &new).unwrap();
        }
    });
}

#[test]
fn update_to_damaged_earlier_pin_keeps_old_content() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_IPFSAPI_PINADDWAITS", "false");
        let cluster = Cluster::start(setup).await;
        let (peer, (old, _)) = (&cluster.peers[0], store(&cluster, "", 1).await);
        let (new, data) = store(&cluster, "cid-version=1", 1).await;
        damage(peer, &data);
        replace_pin(peer, &old, &new).await;
        cluster
            .wait_for_status(0, &new, "unexpectedly_unpinned", 1)
            .await;
        assert_eq!(owners(peer, &old).await, "update");
    });
}

#[test]
fn corrupt_record_header_costs_no_block() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let data = random_bytes(8_000_000);
        let cid = add(&cluster.peers[0], "", &data).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        // The bit belongs to the length of the first record.
        let pack = blocks::ipfs_dir(&cluster.peers[0].dir).join("packs/0/00000001");
        let mut bytes = std::fs::read(&pack).unwrap();
        bytes[7] ^= 1;
        std::fs::write(&pack, bytes).unwrap();
        assert_eq!(verify(&cluster.peers[0], &[&cid]).0, 0);
        cluster.peers[0].kill();
        cluster.restart(0).await;
        assert!(cat(&cluster.peers[0], &cid).await == data);
    });
}

#[test]
fn recover_finds_damaged_block() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (cid, data) = store(&cluster, "cid-version=1", 1).await;
        damage(&cluster.peers[0], &data);
        assert_eq!(cluster.peers[0].ctl(&["recover", &cid]).0, 0);
        let lost = "unexpectedly_unpinned";
        cluster.wait_for_status(0, &cid, lost, 1).await;
        add(&cluster.peers[0], "cid-version=1", &data).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
    });
}

#[test]
fn recover_names_the_copy_that_it_has_not_hashed() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(2)).await;
        let (cid, _) = store(&cluster, "cid-version=1", 2).await;
        assert!(
            !cluster.peers[0]
                .ctl(&["recover", &cid])
                .1
                .contains("not hashed")
        );
        cluster.peers[1].kill();
        let (_, out, err) = cluster.peers[0].ctl(&["recover", &cid]);
        // The metrics of the peer may already have expired.
        let is_named = out.contains("PINNED: not hashed: ") || out.contains("CLUSTER_ERROR");
        assert!(is_named, "{out}{err}");
    });
}

#[test]
fn verify_repairs_and_reports_damage() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let (first, second) = (&cluster.peers[0], &cluster.peers[1]);
        let (shared, shared_data) = store(&cluster, "name=shared", 2).await;
        let query = format!(
            "name=single&replication=1&user-allocations={}",
            id(&cluster, 1)
        );
        let (single, single_data) = store(&cluster, &query, 1).await;
        damage(second, &shared_data);
        damage(second, &single_data);

        let (code, peers) = verify(first, &["--name", "sha*", "--wait"]);
        assert_eq!(code, 0, "{peers}");
        assert_eq!(peers[id(&cluster, 0)]["copies"], copies(1, 0, 0));
        assert_eq!(peers[id(&cluster, 1)]["copies"], copies(0, 1, 0));
        let events = ["events", "--cid", &shared];
        let events = first.wait_for_ctl(&events, "problem.damage_repaired").await;
        assert!(events.contains("problem.damage_found"), "{events}");

        let (code, peers) = verify(first, &["--wait"]);
        let found = &peers[id(&cluster, 1)];
        assert_eq!((code, &found["copies"]), (PROBLEM, &copies(1, 0, 1)));
        assert_eq!(found["failures"][0]["cid"], *single);
        assert_eq!(found["failures"][0]["name"], "single");
        let lost = "unexpectedly_unpinned";
        cluster.wait_for_status(0, &single, lost, 1).await;
        for (outcome, count) in [("found", 2), ("repaired", 1)] {
            let name = format!("ipfscluster_damaged_copies_total{{outcome=\"{outcome}\"}}");
            assert_eq!(second.metric(&name).await, count, "{outcome}");
        }
        assert_eq!(verify(first, &["--name", "none", "--wait"]).0, PROBLEM);
    });
}

#[test]
fn verify_includes_shards() {
    run_test(async {
        // The pass that follows the first damage could repair the second one.
        let setup = Setup::with_peers(2).with_env("CLUSTER_EMBEDDED_CHECKINTERVAL", "0s");
        let cluster = Cluster::start(setup).await;
        let data = random_bytes(1_300_000);
        let query = "name=big&shard=true&shard-size=600000&replication=2";
        let cid = add(&cluster.peers[0], query, &data).await;
        let settled = || async {
            let (code, peers) = verify(&cluster.peers[0], &[&cid]);
            let is_whole = |n| peers[id(&cluster, n)]["copies"] == copies(4, 0, 0);
            let is_settled = code == 0 && is_whole(0) && is_whole(1);
            is_settled.then_some(()).ok_or(peers.to_string())
        };
        wait_until("three shards and their list", LIMIT, settled).await;
        for selection in [vec![cid.as_str()], vec!["--name", "big*", "--wait"]] {
            damage(&cluster.peers[1], &data);
            let (code, peers) = verify(&cluster.peers[0], &selection);
            assert_eq!(
                (code, &peers[id(&cluster, 1)]["copies"]),
                (0, &copies(3, 1, 0))
            );
        }
    });
}

#[test]
fn verify_continues_after_crash_and_pause() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let (cid, data) = store(&cluster, "", 3).await;
        damage(&cluster.peers[2], &data);
        assert_eq!(
            cluster.peers[0].ctl(&["repair", "pause", "--for", "1h"]).0,
            0
        );
        assert_eq!(verify(&cluster.peers[0], &[]).0, 0);
        cluster.peers[2].kill();
        cluster.restart(2).await;
        let paused = || async {
            let found = get(&cluster.peers[0], "/verify").await;
            let mut peers = found["peers"].as_array().unwrap().iter();
            let is_paused = peers.all(|peer| peer["state"] == "paused");
            is_paused.then_some(()).ok_or(found.to_string())
        };
        wait_until("paused verification", LIMIT, paused).await;
        cluster.peers[0]
            .wait_for_ctl(&["repair", "resume"], "")
            .await;
        let (code, peers) = verify(&cluster.peers[0], &["--status", "--wait"]);
        assert_eq!(code, 0, "{peers}");
        assert_eq!(peers[id(&cluster, 2)]["state"], "done");
        cluster.wait_for_status(0, &cid, "pinned", 3).await;

        // The result of a peer that misses a request is unknown, also after its return.
        cluster.peers[2].kill();
        let (code, peers) = verify(&cluster.peers[0], &["--wait"]);
        assert_eq!(
            (code, &peers[id(&cluster, 2)]["state"]),
            (PROBLEM, &json!("unknown"))
        );
        cluster.restart(2).await;
        let status = || async {
            let (code, peers) = verify(&cluster.peers[0], &["--status"]);
            let is_missed = peers[id(&cluster, 2)]["state"] == "not_started";
            is_missed.then_some(code).ok_or(peers.to_string())
        };
        assert_eq!(wait_until("missed request", LIMIT, status).await, PROBLEM);
    });
}

#[test]
fn overdue_verification_is_a_warning() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_CHECKINTERVAL", "2s");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        store(&cluster, "", 1).await;
        let wait_for_warning = |is_expected: bool| {
            wait_until("state of the warning", LIMIT, move || async move {
                let overview = get(peer, "/overview").await;
                let mut problems = overview["problems"].as_array().unwrap().iter();
                let warns = problems.any(|problem| problem["code"] == "verification_overdue");
                let has_time = overview["peers"][0]["verified_at"].is_string();
                let is_reached = has_time && warns == is_expected;
                is_reached.then_some(()).ok_or(overview.to_string())
            })
        };
        assert_eq!(peer.ctl(&["repair", "pause", "--for", "1h"]).0, 0);
        wait_for_warning(true).await;
        assert_eq!(peer.ctl(&["repair", "resume"]).0, 0);
        wait_for_warning(false).await;
    });
}
