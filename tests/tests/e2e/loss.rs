//! Loses the last copy of a pin, the data disk of a peer and the quorum. Each loss is reported with
//! a step that works.

use std::{fs, time::Duration};

use futures::StreamExt;
use ipfs_cluster_ctl::client::{Client, Target};
use ipfs_cluster_protocol::api::query::Query;
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, blocks, corrupt::flip_stored_bit, http, random_bytes, stubs, wait_until,
};

use crate::{add, cat, get, id, owners::run, run_test, single_peer};

/// Time limit for the detection of a problem.
const DETECTION: Duration = Duration::from_secs(60);

/// Waits until the overview contains a text. Returns the overview.
async fn overview_with(peer: &Peer, text: &str) -> String {
    peer.wait_for_ctl(&["overview"], text).await
}

/// Checks that all reports name the only pin as lost.
async fn assert_lost(peer: &Peer, cid: &str) {
    let overview = overview_with(peer, &format!("1 pin has lost all copies: thesis ({cid})")).await;
    assert!(overview.starts_with("Status: CRITICAL"), "{overview}");
    assert!(!overview.contains("no copy yet"), "{overview}");
    let (_, explained, _) = peer.ctl(&["pin", "explain", cid]);
    assert!(
        explained.contains("(thesis): CRITICAL, lost"),
        "{explained}"
    );
    let (_, listed, _) = peer.ctl(&["pin", "ls", "-q", "--replicas", "unavailable"]);
    assert_eq!(listed.trim(), cid);
    let health = peer.request("GET", "/health/cluster").await.unwrap();
    assert_eq!(health.status, 503);
    let metrics = peer.request("GET", "/metrics").await.unwrap().text();
    assert!(metrics.contains("ipfscluster_pins_lost 1"), "{metrics}");
}

#[test]
fn damaged_last_copy_is_critical_until_added_again() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let bytes = random_bytes(600_000);
        let cid = add(&cluster.peers[0], "name=thesis", &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        cluster.peers[0].stop().await;
        fs::remove_dir_all(blocks::ipfs_dir(&cluster.peers[0].dir).join("packs")).unwrap();
        cluster.restart(0).await;
        assert_lost(&cluster.peers[0], &cid).await;
        cluster.peers[0].stop().await;
        cluster.restart(0).await;
        assert_lost(&cluster.peers[0], &cid).await;
        assert_eq!(add(&cluster.peers[0], "name=thesis", &bytes).await, cid);
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        overview_with(&cluster.peers[0], "Status: OK").await;
    });
}

#[test]
fn lost_preview_is_not_left_to_a_restore() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        fs::write(dir.path().join("index.html"), "draft").unwrap();
        run(peer, 0, "site set a.test /ipns/b.test");
        let deploy = format!(
            "site deploy --preview draft {} a.test",
            dir.path().display()
        );
        run(peer, 0, &deploy);
        let cid = run(peer, 0, "pin ls -q");
        cluster.wait_for_status(0, cid.trim(), "pinned", 1).await;
        cluster.peers[0].stop().await;
        fs::remove_dir_all(blocks::ipfs_dir(&cluster.peers[0].dir).join("packs")).unwrap();
        cluster.restart(0).await;
        let peer = &cluster.peers[0];
        let overview = overview_with(peer, "1 pin has lost all copies").await;
        for text in [
            overview,
            run(peer, 0, &format!("pin explain {}", cid.trim())),
        ] {
            assert!(text.contains("site rm HOST --preview NAME"), "{text}");
            assert!(!text.contains("restore a backup"), "{text}");
        }
        run(peer, 0, "site rm a.test --preview draft");
        assert_eq!(run(peer, 0, "pin ls -q"), "");
    });
}

#[test]
fn removed_last_holder_is_critical_after_restarts() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        // Without an upload of the pin and in this mode, the state has no size.
        let holder = id(&cluster, 2);
        let cid = add(
            &cluster.peers[2],
            "local=true&no-pin=true",
            &random_bytes(1000),
        )
        .await;
        let options = format!("name=thesis&mode=direct&replication=1&user-allocations={holder}");
        let path = format!("/pins/{cid}?{options}");
        assert_eq!(
            cluster.peers[0]
                .request("POST", &path)
                .await
                .unwrap()
                .status,
            200
        );
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        cluster.peers[2].kill();
        overview_with(&cluster.peers[0], "1 pin cannot be read").await;
        let (code, out, err) = cluster.peers[0].ctl(&["peers", "rm", "--no-drain", &holder]);
        assert_eq!(code, 0, "{out}{err}");
        assert_lost(&cluster.peers[0], &cid).await;
        wait_until("new allocation", DETECTION, || async {
            let pin = get(&cluster.peers[0], &format!("/allocations/{cid}")).await;
            pin["allocations"][0]
                .as_str()
                .map(drop)
                .ok_or(pin.to_string())
        })
        .await;
        cluster.peers[..2].iter_mut().for_each(Peer::kill);
        cluster.peers[..2]
            .iter_mut()
            .for_each(|peer| peer.spawn(&[]));
        cluster.peers[0].wait_ready().await;
        assert_lost(&cluster.peers[0], &cid).await;
    });
}

#[test]
fn root_with_lost_shard_is_lost() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, bytes) = (&cluster.peers[0], random_bytes(1_500_000));
        let path = "/add?shard=true&shard-size=600000&name=big";
        let response = http::upload(peer.rest_port(), path, &bytes).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
        let root = get(peer, "/allocations?filter=meta-pin").await;
        let root = root["cid"].as_str().unwrap();
        peer.wait_for_ctl(&["pin", "explain", root], ": replicated")
            .await;
        flip_stored_bit(&blocks::ipfs_dir(&peer.dir), &bytes[300_000..300_064]);
        peer.ctl(&["verify", root]);
        let explained = peer
            .wait_for_ctl(&["pin", "explain", root], "CRITICAL, lost")
            .await;
        assert!(explained.contains("shard=true"), "{explained}");
        overview_with(peer, "shard=true").await;
        let pins = &get(peer, "/overview").await["pins"];
        let parts = |class| peer.ctl(&["pin", "ls", "--replicas", class]).1;
        let (whole, lost) = (parts("replicated"), parts("unavailable"));
        assert!(
            lost.contains(root) && whole.lines().all(|line| line.contains("SHARD-PIN")),
            "{whole}{lost}"
        );
        assert!(lost.contains("CLUSTERDAG-PIN"), "{lost}");
        assert_eq!(pins["replicated"], whole.lines().count(), "{pins}");
    });
}

#[test]
fn overview_counts_the_damage_that_a_verification_has_just_found() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, bytes) = (&cluster.peers[0], random_bytes(600_000));
        add(peer, "", &bytes).await;
        overview_with(peer, "Status: OK").await;
        flip_stored_bit(&blocks::ipfs_dir(&peer.dir), &bytes[300_000..300_064]);
        assert_eq!(peer.ctl(&["verify", "--wait"]).0, 4);
        assert_eq!(
            peer.ctl(&["pin", "ls", "-q", "--replicas", "replicated"])
                .1
                .trim(),
            ""
        );
        assert_eq!(get(peer, "/overview").await["pins"]["replicated"], 0);
    });
}

#[test]
fn verification_fails_while_one_pin_has_no_copy() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, missing) = (&cluster.peers[0], stubs::cid(1).to_string());
        let whole = add(peer, "", &random_bytes(1000)).await;
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &missing]).0, 0);
        for args in [&["verify", "--wait"][..], &["verify", &whole, &missing]] {
            let (code, _, note) = peer.ctl(args);
            assert!(code == 4 && note.contains(&missing), "{code} {note}");
        }
        assert_eq!(peer.ctl(&["verify", &whole]).0, 0);
        // The command reads this list while a starting peer cannot select by class.
        let client = Client::new(vec![Target::parse(&peer.addresses().rest[0]).unwrap()]).unwrap();
        let all = client.select_statuses(&Query::default()).await.unwrap();
        assert_eq!((all.pins.count().await, all.cursor), (2, None));
    });
}

#[test]
fn disabled_unpin_is_no_problem() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_UNPINDISABLE", "true");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let cid = add(peer, "", &random_bytes(1000)).await;
        assert_eq!(peer.ctl(&["pin", "rm", "--no-status", &cid]).0, 0);
        peer.wait_for_ctl(&["status", &cid], "UNPIN_ERROR").await;
        let note = peer.ctl(&["status", "--failing"]).2;
        assert!(note.contains("unpinning is disabled"), "{note}");
        // A change of the pins ends the use of an earlier observation.
        add(peer, "", &random_bytes(1000)).await;
        let overview = peer.ctl(&["overview"]).1;
        assert!(
            overview.contains("Status: ") && !overview.contains("fails to unpin"),
            "{overview}"
        );
    });
}

#[test]
fn copy_of_a_stopped_holder_is_in_doubt_before_its_ping_expires() {
    run_test(async {
        let setup = Setup::with_peers(3).with_env("CLUSTER_MONITORPINGINTERVAL", "5m");
        let mut cluster = Cluster::start(setup).await;
        let cid = add(&cluster.peers[0], "replication=3", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &cid, "pinned", 3).await;
        cluster.peers[2].kill();
        let peer = &cluster.peers[0];
        peer.wait_for_ctl(&["status", &cid], "does not respond")
            .await;
        let explained = peer.ctl(&["pin", "explain", &cid]).1;
        assert!(
            explained.contains("under-replicated, 2 of 3"),
            "{explained}"
        );
        let listed = |class| peer.ctl(&["pin", "ls", "-q", "--replicas", class]).1;
        assert_eq!(listed("replicated").trim(), "");
        assert_eq!(listed("under-replicated").trim(), cid);
    });
}

async fn assert_refused(peer: &mut Peer, text: &str) {
    peer.spawn(&[]);
    assert_eq!(peer.wait_ready_or_exit().await, Err(Some(1)));
    let log = peer.log_tail();
    assert!(log.contains(text) && log.contains("new-disk"), "{log}");
}

#[test]
fn peer_without_data_disk_refuses_to_start() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let (store, away) = (temp.path().join("ipfs"), temp.path().join("away"));
        let mut peer = single_peer(&temp.path().join("peer"));
        peer.set_env("CLUSTER_EMBEDDED_REPOFOLDER", store.to_str().unwrap());
        peer.spawn(&[]);
        peer.wait_ready().await;
        let bytes = random_bytes(1000);
        let cid = add(&peer, "name=thesis", &bytes).await;
        peer.wait_for_ctl(&["status", &cid], "PINNED").await;
        peer.stop().await;

        fs::rename(&store, &away).unwrap();
        assert_refused(&mut peer, "is missing").await;
        let doctor = peer.command(&["doctor"]).output().unwrap();
        assert!(String::from_utf8_lossy(&doctor.stdout).contains("mount its disk"));
        // Earlier versions wrote no IDs.
        fs::remove_file(peer.dir.join("ipfs-store-id")).unwrap();
        fs::remove_file(away.join("store-id")).unwrap();
        assert_refused(&mut peer, "is missing").await;
        assert!(!store.exists());
        fs::rename(&away, &store).unwrap();
        peer.spawn(&[]);
        peer.wait_ready().await;
        assert!(cat(&peer, &cid).await == bytes);
        peer.stop().await;

        fs::rename(&store, &away).unwrap();
        fs::create_dir(&store).unwrap();
        assert_refused(&mut peer, "is missing").await;
        fs::write(store.join("new-disk"), "").unwrap();
        peer.set_env("CLUSTER_EMBEDDED_PINTIMEOUT", "1s");
        peer.spawn(&[]);
        peer.wait_ready().await;
        assert_lost(&peer, &cid).await;
        peer.stop().await;
        fs::remove_dir_all(&store).unwrap();
        fs::rename(&away, &store).unwrap();
        assert_refused(&mut peer, "another IPFS store").await;
    });
}

#[test]
fn peer_without_quorum_leads_to_recovery() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let cid = add(&cluster.peers[0], "replication=2", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        cluster.peers[1..].iter_mut().for_each(Peer::kill);
        overview_with(&cluster.peers[0], "peer3 has been down").await;
        let overview = overview_with(&cluster.peers[0], "raft recover").await;
        for write in ["ctl peers", "ctl repair"] {
            assert!(!overview.contains(write), "{overview}");
        }

        cluster.peers[0].stop().await;
        cluster.peers[0].spawn(&[]);
        cluster.peers[0].wait_ready().await;
        let peer = &cluster.peers[0];
        let (code, out, err) = peer.ctl(&["overview", "--check"]);
        assert_eq!(code, 4, "{out}{err}");
        let overview = overview_with(peer, "raft recover").await;
        for text in ["Status: CRITICAL", "\npeer2 ", "peer1 knows 1 pin"] {
            assert!(overview.contains(text), "{overview}");
        }
        let (_, _, refused) = peer.ctl(&["pin", "ls"]);
        assert!(refused.contains("raft recover"), "{refused}");
    });
}
