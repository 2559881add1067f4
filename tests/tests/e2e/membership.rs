//! Adds and removes peers, and stops peers that leave the cluster.

mod last_copies;

use std::time::{Duration, Instant};

use futures::future::join_all;
use ipfs_cluster_tests::{Cluster, Peer, Setup, http, random_bytes, random_cid, wait_until};

use crate::{add, cat, get, id, run_test, single_peer, startup_errors::run_until_exit};

const LIMIT: Duration = Duration::from_secs(60);

/// Returns the output of `peers ls`.
fn peers(peer: &Peer) -> String {
    let (code, out, err) = peer.ctl(&["peers", "ls"]);
    assert_eq!(code, 0, "{out}{err}");
    out
}

/// Waits until a peer counts this number of pins in a class, such as `replicated`. The peer then has the
/// reports of their holders, and keeps them if a holder crashes.
pub(crate) async fn wait_for_class(peer: &Peer, class: &str, count: u64) {
    wait_until(class, LIMIT, || async {
        let pins = get(peer, "/overview").await["pins"].take();
        (pins[class] == count).then_some(()).ok_or(pins)
    })
    .await;
}

#[test]
fn fourth_peer_joins_leaves_and_rejoins() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let bytes = random_bytes(200_000);
        let everywhere = add(&cluster.peers[0], "", &bytes).await;
        cluster.add().await;
        cluster.wait_until_connected().await;
        cluster.wait_for_status(3, &everywhere, "pinned", 4).await;
        assert!(cat(&cluster.peers[3], &everywhere).await == bytes);
        let id = id(&cluster, 3);
        let query = format!("replace=true&replication=2&user-allocations={id}");
        let cid = add(&cluster.peers[0], &query, &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        check_drain(&mut cluster).await;
        cluster.wait_for_status(1, &cid, "pinned", 2).await;

        // Without `--bootstrap`, the removed peer must not create a new cluster.
        let (code, err) = run_until_exit(&cluster.peers[3], &[]);
        assert_eq!(code, Some(1), "{err}");
        assert!(err.contains("--bootstrap"), "{err}");
        cluster.restart(3).await;
        cluster.wait_until_connected().await;

        let cid = add(&cluster.peers[0], &query, &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        let (code, out, err) = cluster.peers[0].ctl(&["peers", "rm", "--no-drain", &id]);
        assert_eq!((code, out.as_str()), (0, ""), "{err}");
        assert_eq!(cluster.peers[3].wait_for_exit().await, Some(0));
        let info = cluster.wait_for_status(1, &cid, "pinned", 2).await;
        let allocations = info["allocations"].as_array().unwrap();
        assert!(!allocations.iter().any(|peer| *peer == *id), "{info}");
    });
}

/// Removes the last peer while it has a pin that no other peer can fetch. The removal ends after
/// the unpin.
async fn check_drain(cluster: &mut Cluster) {
    let id = id(cluster, 3);
    let cid = random_cid();
    let path = format!("/pins/{cid}?replication=1&user-allocations={id}");
    let response = cluster.peers[0].request("POST", &path).await.unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    let path = format!("/peers/{id}");
    let response = cluster.peers[0].request("DELETE", &path).await.unwrap();
    assert_eq!((response.status, response.text()), (204, String::new()));
    wait_until("progress of the drain", LIMIT, || async {
        let peers = peers(&cluster.peers[1]);
        let mut lines = peers.lines().filter(|line| line.starts_with(&id));
        let shown = lines.any(|line| line.contains("Leaving, 1 pin to go"));
        shown.then_some(()).ok_or(peers)
    })
    .await;
    assert!(cluster.peers[3].is_running());
    let path = format!("/pins/{cid}");
    let response = cluster.peers[0].request("DELETE", &path).await.unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(cluster.peers[3].wait_for_exit().await, Some(0));
    let log = cluster.peers[3].log();
    assert!(log.contains("removed from the cluster"), "{log}");
    assert!(cluster.peers[3].dir.join("state.old.0").exists());
    assert!(!peers(&cluster.peers[1]).contains(&id));
}

#[test]
fn removal_of_unavailable_peer_keeps_last_copies() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let id = id(&cluster, 2);
        let safe = add(&cluster.peers[0], "replication=2", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &safe, "pinned", 2).await;
        let query = format!("replication=1&user-allocations={id}");
        let cid = add(&cluster.peers[0], &query, &random_bytes(1000)).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        wait_for_class(&cluster.peers[0], "replicated", 2).await;
        cluster.peers[2].kill();
        cluster.wait_for_status(0, &cid, "cluster_error", 1).await;
        wait_until("detection of the failure", LIMIT, || async {
            let repair = get(&cluster.peers[0], "/repair").await;
            let down = repair["peers"][0]["peer"] == id.as_str();
            down.then_some(()).ok_or(repair.to_string())
        })
        .await;
        wait_until("the loss in the dry run", LIMIT, || async {
            let (code, _, err) = cluster.peers[0].ctl(&["peers", "rm", "--dry-run", &id]);
            (code == 4 && err.contains("has 1 of its pins"))
                .then_some(())
                .ok_or(err)
        })
        .await;
        let (code, out, err) = cluster.peers[0].ctl(&["peers", "rm", &id]);
        assert_eq!(code, 2, "{out}{err}");
        let text = format!("holds 1 of its pins ({cid})");
        assert!(out.contains(&text) && !out.contains(&safe), "{out}");
        assert!(peers(&cluster.peers[1]).contains(&id));
        let (code, out, err) = cluster.peers[0].ctl(&["peers", "rm", "--no-drain", &id]);
        assert_eq!(code, 0, "{out}{err}");
    });
}

/// Returns peers that leave the cluster when they stop.
fn leaving(peers: usize) -> Setup {
    Setup::with_peers(peers).with_env("CLUSTER_LEAVEONSHUTDOWN", "true")
}

#[test]
fn last_peer_stays_when_others_leave() {
    run_test(async {
        let mut cluster = Cluster::start(leaving(3)).await;
        let bytes = random_bytes(200_000);
        let cid = add(&cluster.peers[0], "", &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 3).await;
        for n in [2, 1] {
            let id = id(&cluster, n);
            assert_eq!(cluster.peers[n].stop().await, Some(0));
            let log = cluster.peers[n].log();
            assert!(log.contains("left the cluster"), "{log}");
            assert!(cluster.peers[n].dir.join("state.old.0").exists());
            assert!(!peers(&cluster.peers[0]).contains(&id));
        }
        let more = add(&cluster.peers[0], "", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &more, "pinned", 1).await;
        assert_eq!(cluster.peers[0].stop().await, Some(0));
        let log = cluster.peers[0].log();
        assert!(log.contains("last member of its cluster"), "{log}");
        cluster.restart(0).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        assert!(cat(&cluster.peers[0], &cid).await == bytes);
    });
}

#[test]
fn drain_without_target_raises_an_alert() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let bytes = random_bytes(100_000);
        let factors = "replication-min=3&replication-max=3";
        let cid = add(&cluster.peers[0], factors, &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 3).await;
        let leader = cluster.leader().await;
        let removed = (leader + 1) % 3;
        let id = id(&cluster, removed);
        let (code, _, error) = cluster.peers[leader].ctl(&["peers", "rm", &id]);
        assert_eq!(code, 0, "{error}");
        let alert = || async {
            let alerts = get(&cluster.peers[leader], "/health/alerts").await;
            let mut alerts = alerts.as_array().unwrap().iter();
            alerts.find(|alert| alert["name"] == "repair").cloned()
        };
        let raised = wait_until("alert", LIMIT, || async { alert().await.ok_or("none") }).await;
        assert_eq!(raised["peer"], id.as_str(), "{raised}");
        let text = raised["value"].as_str().unwrap();
        assert!(
            text.starts_with("1 pins lack copies") && text.contains(&cid),
            "{text}"
        );
        assert_eq!(get(&cluster.peers[leader], "/repair").await["stuck"], 1);
        let (_, status, _) = cluster.peers[leader].ctl(&["repair", "status"]);
        assert!(
            status.contains(&format!("copies of 1 pin.\n  {cid}\n")),
            "{status}"
        );

        // With two copies, the drain can finish.
        let path = format!("/pins/{cid}?replication-min=2&replication-max=2");
        let response = cluster.peers[leader].request("POST", &path).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
        wait_until("end of the alert", LIMIT, || async {
            alert().await.map_or(Ok(()), |alert| Err(alert.to_string()))
        })
        .await;
        assert_eq!(cluster.peers[removed].wait_for_exit().await, Some(0));
        assert!(cat(&cluster.peers[leader], &cid).await == bytes);
    });
}

#[test]
fn peer_stops_without_quorum() {
    run_test(async {
        let mut cluster = Cluster::start(leaving(3)).await;
        cluster.peers[1].kill();
        cluster.peers[2].kill();
        let start = Instant::now();
        assert_eq!(cluster.peers[0].stop().await, Some(0));
        let duration = start.elapsed();
        assert!(duration < Duration::from_secs(20), "{duration:?}");
        let log = cluster.peers[0].log();
        assert!(log.contains("failed to leave the cluster"), "{log}");
        assert!(!cluster.peers[0].dir.join("state.old.0").exists());
    });
}

#[test]
fn cluster_stops_within_five_seconds() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let start = Instant::now();
        let codes = join_all(cluster.peers.iter_mut().map(Peer::stop)).await;
        let duration = start.elapsed();
        assert_eq!(codes, [Some(0); 3]);
        assert!(duration < Duration::from_secs(5), "{duration:?}");
        cluster.restart_all().await;
        cluster.wait_until_connected().await;
    });
}

/// Removes the leader while only this peer has some uploads. Returns their CIDs with the content.
async fn remove_leader_after_uploads(cluster: &mut Cluster) -> Vec<(String, Vec<u8>)> {
    let leader = cluster.leader().await;
    let (id, mut added) = (id(cluster, leader), Vec::new());
    for _ in 0..6 {
        let bytes = random_bytes(2_000_000);
        let cid = add(&cluster.peers[leader], "local=true", &bytes).await;
        added.push((cid, bytes));
    }
    let other = *cluster.running().iter().find(|n| **n != leader).unwrap();
    let remove = ["peers", "rm", &id, "--wait", "--wait-timeout", "1m"];
    let preview = cluster.peers[other].ctl(&["peers", "rm", &id, "--dry-run"]);
    assert!(
        preview.1.contains(" has ") && !preview.1.contains(" has 0 pins"),
        "{preview:?}"
    );
    let (code, out, err) = cluster.peers[other].ctl(&remove);
    assert_eq!(code, 0, "{out}{err}");
    assert_eq!(cluster.peers[leader].wait_for_exit().await, Some(0));
    added
}

#[test]
fn removed_leaders_leave_quorum_and_content() {
    run_test(async {
        let setup = Setup::with_peers(4).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "3s");
        let mut cluster = Cluster::start(setup).await;
        // No peer can fetch this pin, so it does not delay the removal for longer.
        let path = format!("/pins/{}", random_cid());
        let response = cluster.peers[0].request("POST", &path).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
        let mut added = Vec::new();
        for left in (1..=3).rev() {
            added.extend(remove_leader_after_uploads(&mut cluster).await);
            let running = cluster.running();
            assert_eq!(running.len(), left);
            for peer in running {
                let peer = &cluster.peers[peer];
                let written = add(peer, "", &random_bytes(1000)).await;
                cat(peer, &written).await;
                for (cid, bytes) in &added {
                    assert!(cat(peer, cid).await == *bytes, "{cid} at {}", peer.name);
                }
            }
        }
    });
}

#[test]
fn leader_is_removed_without_drain() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let leader = cluster.leader().await;
        let stopped = (leader + 1) % 3;
        cluster.peers[stopped].kill();
        let id = id(&cluster, leader);
        // The removed peer itself receives the request.
        let (code, out, err) = cluster.peers[leader].ctl(&["peers", "rm", "--no-drain", &id]);
        assert_eq!(code, 0, "{out}{err}");
        assert_eq!(cluster.peers[leader].wait_for_exit().await, Some(0));
        let last = (leader + 2) % 3;
        add(&cluster.peers[last], "", &random_bytes(1000)).await;
        assert!(!peers(&cluster.peers[last]).contains(&id));
        cluster.restart(stopped).await;
        cluster.wait_until_connected().await;
    });
}

#[test]
fn peer_with_last_copy_does_not_leave() {
    run_test(async {
        let mut cluster = Cluster::start(leaving(3)).await;
        let id = id(&cluster, 2);
        let bytes = random_bytes(1000);
        let query = format!("replication=1&user-allocations={id}");
        let cid = add(&cluster.peers[0], &query, &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        assert_eq!(cluster.peers[2].stop().await, Some(0));
        let log = cluster.peers[2].log();
        assert!(
            log.contains("no other available peer holds 1 of the pins"),
            "{log}"
        );
        assert!(peers(&cluster.peers[0]).contains(&id));
        cluster.restart(2).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        assert!(cat(&cluster.peers[0], &cid).await == bytes);
    });
}

/// Kills a peer and deletes its state, but not its identity and its peerstore.
fn lose_state(peer: &mut Peer) {
    peer.kill();
    std::fs::remove_dir_all(peer.dir.join("state")).unwrap();
}

#[test]
fn member_without_state_joins_its_cluster_again() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let cid = add(&cluster.peers[0], "", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &cid, "pinned", 3).await;
        lose_state(&mut cluster.peers[2]);
        cluster.peers[2].spawn(&[]);
        cluster.peers[2].wait_ready().await;
        cluster.wait_until_connected().await;
        cluster.wait_for_status(2, &cid, "pinned", 3).await;
        let new = add(&cluster.peers[2], "", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &new, "pinned", 3).await;

        // Without the others, it must not form a second cluster.
        lose_state(&mut cluster.peers[2]);
        for peer in &mut cluster.peers[..2] {
            peer.stop().await;
        }
        let (code, err) = run_until_exit(&cluster.peers[2], &[]);
        assert_eq!(code, Some(1), "{err}");
        for hint in ["has no state", "--bootstrap", "--start-empty"] {
            assert!(err.contains(hint), "{hint}: {err}");
        }
    });
}

#[test]
fn only_member_without_state_needs_a_decision() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = single_peer(temp.path());
        for _ in 0..2 {
            peer.spawn(&[]);
            peer.wait_ready().await;
            wait_until("peer to accept writes", Duration::from_secs(30), || async {
                http::ok(peer.request("GET", "/health/ready?for=write").await)
            })
            .await;
            add(&peer, "", &random_bytes(1000)).await;
            assert_eq!(peer.stop().await, Some(0));
        }
        std::fs::remove_dir_all(temp.path().join("state")).unwrap();
        let (code, err) = run_until_exit(&peer, &[]);
        assert_eq!(code, Some(1), "{err}");
        assert!(
            err.contains("no other member") && err.contains("--start-empty"),
            "{err}"
        );
        let cleanup = peer.command(&["state", "cleanup", "-f"]).output();
        assert!(cleanup.unwrap().status.success());
        peer.spawn(&[]);
        peer.wait_ready().await;
        assert_eq!(peer.stop().await, Some(0));
    });
}

#[test]
fn pin_stays_unavailable_while_its_repair_has_no_source() {
    run_test(async {
        let mut cluster =
            Cluster::start(Setup::with_peers(3).with_env("CLUSTER_REPAIR_GRACE", "1s")).await;
        let query = format!("replication=1&user-allocations={}", id(&cluster, 2));
        let cid = add(&cluster.peers[0], &query, &random_bytes(1000)).await;
        let path = format!("/pins/{cid}/explain");
        wait_for_class(&cluster.peers[0], "replicated", 1).await;
        cluster.peers[2].kill();
        let found = wait_until("a second holder", LIMIT, || async {
            let found = get(&cluster.peers[0], &path).await;
            found["peers"][1]
                .is_object()
                .then(|| found.clone())
                .ok_or(found)
        })
        .await;
        assert_eq!(found["class"], "unavailable", "{found}");
    });
}
