//! Clones and old snapshots of the machine of a member.

use std::{fs, path::Path, process::Command, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, cluster::loopback_env, http, random_bytes, wait_until,
};
use tempfile::TempDir;

use crate::{
    add, cat,
    owners::{assert_prints, run},
    run_test, until_problem,
};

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

fn signal(peer: &Peer, name: &str) {
    assert!(
        Command::new("kill")
            .args([name, &peer.pid().to_string()])
            .status()
            .unwrap()
            .success()
    );
}

/// Stops a peer. On a busy machine, its threads can still store an entry after `kill` has returned.
async fn freeze(peer: &Peer) {
    signal(peer, "-STOP");
    let is_stopped = |task: fs::DirEntry| {
        let status = fs::read_to_string(task.path().join("status"));
        status.is_ok_and(|status| status.contains("State:\tT"))
    };
    wait_until("stopped threads", Duration::from_secs(30), || async {
        let tasks = fs::read_dir(format!("/proc/{}/task", peer.pid()));
        let has_stopped = tasks.into_iter().flatten().flatten().all(is_stopped);
        has_stopped.then_some(()).ok_or("a thread runs")
    })
    .await;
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
fn operator_removes_the_pins_that_a_snapshot_brings_back() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let (kept, ended) = (write(&cluster, 1, 3).await, write(&cluster, 1, 3).await);
        let snapshot = take_snapshot(&mut cluster, 1).await;
        run(&cluster.peers[1], 0, &format!("pin rm --wait {ended}"));
        // The peer must not see the order to unpin again.
        cluster.peers[1].stop().await;
        let dir = cluster.peers[1].dir.join("ipfs");
        fs::remove_dir_all(&dir).unwrap();
        copy(&snapshot.path().join("ipfs"), &dir);
        cluster.restart(1).await;
        let peer = &cluster.peers[1];
        let listed = peer.wait_for_ctl(&["ipfs", "extra-pins"], &ended).await;
        assert_eq!(listed.trim(), ended);
        assert_prints(
            peer,
            1,
            "ipfs extra-pins --unpin",
            &["may be the only copy", "--yes"],
        );
        assert_prints(
            peer,
            1,
            &format!("ipfs extra-pins --unpin --yes {kept}"),
            &["is no extra pin"],
        );
        let refused = peer
            .request("DELETE", &format!("/ipfs/extra-pins/{kept}"))
            .await;
        assert_eq!(refused.unwrap().status, 400);
        assert_prints(
            peer,
            0,
            "ipfs extra-pins --unpin --yes",
            &["Removed 1 extra pin"],
        );
        assert_prints(peer, 0, "ipfs extra-pins", &["0 extra pins"]);
        assert_prints(
            peer,
            0,
            "ipfs gc --local",
            &["blocks that were in the trash: 1"],
        );
        cluster.wait_for_status(1, &kept, "pinned", 3).await;
    });
}

#[test]
fn only_peer_with_lost_writes_keeps_them() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let snapshot = take_snapshot(&mut cluster, 1).await;
        cluster.peers[2].stop().await;
        until_writable(&cluster.peers[0]).await;
        add(&cluster.peers[0], "", b"committed write").await;
        // The log of the peer does not yet record that this write is committed.
        let cid = add(&cluster.peers[0], "", b"last write").await;
        cluster.peers[0].kill();
        roll_back(&mut cluster.peers[1], &snapshot);
        cluster.peers[1].spawn(&[]);
        cluster.peers[2].spawn(&[]);
        cluster.peers[1].wait_ready().await;
        until_writable(&cluster.peers[1]).await;
        cluster.peers[0].spawn(&[]);
        until_problem(&cluster.peers[1], "history_differs").await;
        cluster.peers[0].stop().await;
        let (keeper, file) = (&cluster.peers[0], snapshot.path().join("pins.json"));
        let file = file.to_str().unwrap();
        for step in [
            &["state", "export", "-f", file][..],
            &["state", "cleanup", "--force"],
        ] {
            assert!(
                keeper.command(step).output().unwrap().status.success(),
                "{step:?}"
            );
        }
        let address = cluster.address(1);
        cluster.peers[0].spawn(&[address]);
        cluster.peers[0].wait_ready().await;

        cluster.peers[1].ctl(&["import", file]);
        cluster.wait_for_status(1, &cid, "pinned", 3).await;
    });
}

/// The leader cannot know whether the voter had confirmed the entry before its return to the snapshot.
#[test]
fn replaced_entry_goes_to_trash() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        write(&cluster, 0, 3).await;
        let leader = cluster.leader().await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let cid = add(
            &cluster.peers[leader],
            "local=true&no-pin=true",
            b"last write",
        )
        .await;
        for peer in others {
            freeze(&cluster.peers[peer]).await;
        }
        let path = format!("/pins/{cid}?name=last");
        assert!(http::ok(cluster.peers[leader].request("POST", &path).await).is_err());
        cluster.peers.iter_mut().for_each(Peer::kill);
        for peer in others {
            cluster.peers[peer].spawn(&[]);
        }
        for peer in others {
            cluster.peers[peer].wait_ready().await;
        }
        until_writable(&cluster.peers[others[0]]).await;
        cluster.restart(leader).await;

        let peer = &cluster.peers[others[0]];
        until_problem(peer, "writes_interrupted").await;
        peer.wait_for_ctl(&["trash", "ls"], "| last |").await;
        assert!(peer.ctl(&["overview"]).1.starts_with("Status: WARNING"));
        assert_eq!(cluster.peers[leader].ctl(&["ipfs", "gc", "--local"]).0, 0);
        peer.ctl(&["trash", "restore", "--reason", "interrupted"]);
        cluster.wait_for_status(leader, &cid, "pinned", 3).await;
        peer.wait_for_ctl(&["overview"], "no problems").await;
    });
}

#[test]
fn learner_refuses_second_history_of_one_term() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(2)).await;
        let snapshot = take_snapshot(&mut cluster, 0).await;
        let first = write(&cluster, 0, 2).await;
        cluster.peers[1].stop().await;
        roll_back(&mut cluster.peers[0], &snapshot);
        cluster.restart(0).await;
        let mut last = String::new();
        for _ in 0..20 {
            last = ipfs_cluster_tests::random_cid().to_string();
            cluster.peers[0]
                .wait_for_ctl(&["pin", "add", "--no-status", &last], &last)
                .await;
        }
        cluster.peers[1].spawn(&[]);
        assert_eq!(cluster.peers[0].wait_for_exit().await, Some(1));
        cluster.peers[1].stop().await;
        let export = cluster.peers[1]
            .command(&["state", "export"])
            .output()
            .unwrap();
        let pins = String::from_utf8_lossy(&export.stdout);
        assert!(pins.contains(&first) && !pins.contains(&last), "{pins}");
    });
}

#[test]
fn check_fails_as_soon_as_peer_freezes() {
    run_test(async {
        let cluster =
            Cluster::start(Setup::with_peers(3).with_env("CLUSTER_MONITORPINGINTERVAL", "60s"))
                .await;
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "Status: OK")
            .await;
        signal(&cluster.peers[2], "-STOP");
        let (code, text, _) = cluster.peers[0].ctl(&["overview", "--check"]);
        signal(&cluster.peers[2], "-CONT");
        assert!(code == 4 && text.contains("does not respond"), "{text}");
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "Status: OK")
            .await;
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

/// Adds new content until the clone is its only holder.
///
/// Until the connections of the frozen original time out, they get a part of the gossip, and the clone can count as down.
async fn add_on(clone: &Peer, id: &str) -> (String, Vec<u8>) {
    let path = format!("/add?local=true&replication=1&user-allocations={id}");
    wait_until(
        "an upload to the clone",
        Duration::from_secs(90),
        || async {
            let content = random_bytes(100);
            let response = http::ok(http::upload(clone.rest_port(), &path, &content).await)?;
            match response.items().unwrap().last() {
                Some(added) if added["allocations"] == serde_json::json!([id]) => {
                    Ok((added["cid"].as_str().unwrap().to_owned(), content))
                }
                _ => Err(format!("{response:?}")),
            }
        },
    )
    .await
}

#[test]
fn clone_stops_when_frozen_original_continues() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3).without_relays()).await;
        let snapshot = take_snapshot(&mut cluster, 2).await;
        cluster.wait_until_connected().await;
        signal(&cluster.peers[2], "-STOP");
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
        clone.wait_ready().await;
        until_writable(&clone).await;
        let (cid, content) = add_on(&clone, &crate::id(&cluster, 2)).await;
        signal(&cluster.peers[2], "-CONT");
        assert_eq!(clone.wait_for_exit().await, Some(1));
        assert!(clone.log_tail().contains("keep the old directory"));
        until_problem(&cluster.peers[2], "fenced").await;
        cluster.peers[2].stop().await;
        cluster.restart(2).await;
        // The leader may have recorded the copy before the clone stopped.
        wait_until("warning", Duration::from_secs(120), || async {
            let (_, overview, _) = cluster.peers[0].ctl(&["overview"]);
            let is_named = ["no peer has confirmed", "has lost all copies"]
                .iter()
                .any(|text| overview.contains(text));
            is_named.then_some(()).ok_or(overview)
        })
        .await;
        let new = cluster.init().await;
        fs::remove_file(clone.dir.join("ipfs/key")).unwrap();
        copy(
            &clone.dir.join("ipfs"),
            &cluster.peers[new].dir.join("ipfs"),
        );
        let address = cluster.address(0);
        cluster.peers[new].spawn(&[address]);
        cluster.peers[new].wait_ready().await;
        assert_eq!(cat(&cluster.peers[0], &cid).await, content);
        cluster.peers[0].ctl(&["recover", &cid]);
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        write(&cluster, 2, 4).await;
    });
}
