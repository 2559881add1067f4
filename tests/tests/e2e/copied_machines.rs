//! Clones and old snapshots of the machine of a member.

use std::{fs, path::Path, process::Command, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, cluster::loopback_env, http, random_bytes, wait_until,
};
use tempfile::TempDir;

use crate::{add, run_test, until_problem};

fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(from.join("."))
            .arg(to)
            .status()
            .unwrap()
            .success()
    );
}

async fn until_writable(peer: &Peer) {
    wait_until("writes", Duration::from_secs(60), || async {
        http::ok(peer.request("GET", "/health/ready?for=write").await)
    })
    .await;
}

async fn take_snapshot(cluster: &mut Cluster, peer: usize) -> TempDir {
    let snapshot = tempfile::tempdir().unwrap();
    cluster.peers[peer].stop().await;
    copy(&cluster.peers[peer].dir, snapshot.path());
    cluster.restart(peer).await;
    until_writable(&cluster.peers[peer]).await;
    snapshot
}

fn roll_back(peer: &mut Peer, snapshot: &TempDir) {
    peer.kill();
    fs::remove_dir_all(&peer.dir).unwrap();
    copy(snapshot.path(), &peer.dir);
}

/// Adds a file, and waits until this number of peers has it.
async fn write(cluster: &Cluster, peer: usize, copies: usize) -> String {
    until_writable(&cluster.peers[peer]).await;
    let cid = add(&cluster.peers[peer], "", &random_bytes(100)).await;
    cluster.wait_for_status(peer, &cid, "pinned", copies).await;
    cid
}

#[test]
fn clone_is_refused_and_original_keeps_running() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3).without_relays()).await;
        let snapshot = take_snapshot(&mut cluster, 1).await;
        cluster.wait_until_connected().await;
        let mut with_state = Peer::existing("clone", snapshot.path(), loopback_env("clone"));
        with_state.spawn(&[]);
        let mut clones = vec![(with_state, snapshot)];
        assert_eq!(clones[0].0.wait_for_exit().await, Some(1));
        for (original, via) in [(0, 2), (1, 2), (2, 2)] {
            let dir = tempfile::tempdir().unwrap();
            let mut clone = crate::single_peer(dir.path());
            fs::copy(
                cluster.peers[original].dir.join("identity.json"),
                clone.dir.join("identity.json"),
            )
            .unwrap();
            clone.spawn(&[cluster.address(via)]);
            assert_eq!(clone.wait_for_exit().await, Some(1));
            clones.push((clone, dir));
        }
        for (clone, _) in &clones {
            assert!(
                clone.log_tail().contains("the same identity.json"),
                "{}",
                clone.log_tail()
            );
        }
        for peer in 0..3 {
            write(&cluster, peer, 3).await;
        }
    });
}

#[test]
fn only_voter_stops_after_return_to_snapshot() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(2)).await;
        let snapshot = take_snapshot(&mut cluster, 0).await;
        let cid = write(&cluster, 0, 2).await;
        roll_back(&mut cluster.peers[0], &snapshot);
        assert_eq!(cluster.start_until_exit(0).await, Some(1));
        assert!(cluster.peers[0].log_tail().contains("old snapshot"));
        cluster.peers[1].wait_for_ctl(&["pin", "ls"], &cid).await;
    });
}

#[test]
fn one_of_three_catches_up_after_snapshot() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let snapshot = take_snapshot(&mut cluster, 1).await;
        let cid = write(&cluster, 1, 3).await;
        roll_back(&mut cluster.peers[1], &snapshot);
        cluster.restart(1).await;
        cluster.wait_for_status(1, &cid, "pinned", 3).await;
        write(&cluster, 1, 3).await;
    });
}

#[test]
fn only_peer_with_lost_writes_keeps_them() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let snapshot = take_snapshot(&mut cluster, 1).await;
        cluster.peers[2].stop().await;
        let cid = write(&cluster, 0, 2).await;
        roll_back(&mut cluster.peers[1], &snapshot);
        cluster.peers[0].stop().await;
        cluster.peers[1].spawn(&[]);
        cluster.peers[2].spawn(&[]);
        cluster.peers[1].wait_ready().await;
        until_writable(&cluster.peers[1]).await;
        cluster.peers[0].spawn(&[]);
        until_problem(&cluster.peers[1], "history_differs").await;
        cluster.peers[0].stop().await;
        let export = cluster.peers[0]
            .command(&["state", "export"])
            .output()
            .unwrap();
        assert!(
            String::from_utf8_lossy(&export.stdout).contains(&cid),
            "{export:?}"
        );
    });
}

#[test]
fn snapshot_before_a_join_removes_no_member() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let snapshot = take_snapshot(&mut cluster, 0).await;
        cluster.add().await;
        let cid = write(&cluster, 0, 2).await;
        roll_back(&mut cluster.peers[0], &snapshot);
        assert_eq!(cluster.start_until_exit(0).await, Some(1));
        assert!(cluster.peers[0].log_tail().contains("old snapshot"));
        cluster.peers[1].wait_for_ctl(&["pin", "ls"], &cid).await;
    });
}

#[test]
fn clone_stops_when_frozen_original_continues() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3).without_relays()).await;
        let snapshot = take_snapshot(&mut cluster, 2).await;
        cluster.wait_until_connected().await;
        let pid = cluster.peers[2].pid().to_string();
        let signal = |name: &str| {
            assert!(
                Command::new("kill")
                    .args([name, &pid])
                    .status()
                    .unwrap()
                    .success()
            )
        };
        signal("-STOP");
        let mut clone = Peer::existing("clone", snapshot.path(), loopback_env("clone"));
        let earlier = clone.log().len();
        clone.spawn(&[]);
        wait_until("recovery", Duration::from_secs(60), || async {
            clone.log()[earlier..]
                .contains("recovered state")
                .then_some(())
                .ok_or(clone.log_tail())
        })
        .await;
        signal("-CONT");
        assert_eq!(clone.wait_for_exit().await, Some(1));
        assert!(clone.log_tail().contains("keep the old directory"));
        write(&cluster, 0, 3).await;
    });
}
