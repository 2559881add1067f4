//! A holder is a store that works, and a pin gets as many holders as it may have.

use std::{fs, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Setup, assert_throughout, corrupt::flip_stored_bit, http, random_bytes, random_cid,
};

use crate::{add, cat, get, id, run_test, until_problem};

fn with_short_grace(peers: usize) -> Setup {
    Setup::with_peers(peers).with_env("CLUSTER_REPAIR_GRACE", "2s")
}

async fn pin_on_first_two(cluster: &Cluster, cid: &str) {
    let path = format!(
        "/pins/{cid}?replication=2&user-allocations={},{}",
        id(cluster, 0),
        id(cluster, 1)
    );
    http::ok(cluster.peers[0].request("POST", &path).await).unwrap();
}

async fn until_on_third(cluster: &Cluster, cid: &str) {
    cluster.peers[2]
        .wait_for_ctl(&["status", "--local", cid], ": PINNED")
        .await;
    let status = cluster.wait_for_status(0, cid, "remote", 1).await;
    assert_eq!(status["peer_map"][id(cluster, 1)]["status"], "remote");
}

#[test]
fn unwritable_store_gets_a_replacement() {
    run_test(async {
        let cluster = Cluster::start(with_short_grace(3)).await;
        let query = format!(
            "replication=2&user-allocations={},{}",
            id(&cluster, 0),
            id(&cluster, 1)
        );
        let cid = add(&cluster.peers[0], &query, b"before the fault").await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        let tmp = cluster.peers[1].dir.join("ipfs/tmp");
        fs::remove_dir(&tmp).unwrap();
        until_problem(&cluster.peers[0], "ipfs_unwritable").await;
        until_on_third(&cluster, &cid).await;
        let later = add(&cluster.peers[0], &query, b"after the fault").await;
        let pin = get(&cluster.peers[0], &format!("/allocations/{later}")).await;
        assert!(!pin["allocations"].to_string().contains(&id(&cluster, 1)));
        fs::create_dir(&tmp).unwrap();
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "no problems")
            .await;
    });
}

#[test]
fn failing_pin_moves_only_if_content_exists() {
    run_test(async {
        let mut cluster =
            Cluster::start(with_short_grace(3).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2s")).await;
        let query = format!("replication=1&user-allocations={}", id(&cluster, 0));
        let (cid, missing) = (
            add(&cluster.peers[0], &query, b"denied on one peer").await,
            random_cid(),
        );
        let list = cluster.peers[1].dir.join("local.deny");
        fs::write(&list, format!("/ipfs/{cid}\n")).unwrap();
        cluster.peers[1].stop().await;
        cluster.peers[1].set_env("CLUSTER_DENYLISTS", list.to_str().unwrap());
        cluster.restart(1).await;
        cluster.wait_until_connected().await;
        pin_on_first_two(&cluster, &missing).await;
        cluster.wait_for_status(0, &missing, "pin_error", 2).await;
        pin_on_first_two(&cluster, &cid).await;
        until_on_third(&cluster, &cid).await;
        let pin = get(&cluster.peers[0], &format!("/allocations/{missing}")).await;
        assert_eq!(pin["allocations"].as_array().unwrap().len(), 2);
    });
}

#[test]
fn pins_grow_to_maximum_when_peers_join() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let mut cids = Vec::new();
        for max in 1..=3 {
            let query = format!("replication-min=1&replication-max={max}");
            cids.push((
                add(&cluster.peers[0], &query, &random_bytes(100)).await,
                max,
            ));
        }
        cluster.add().await;
        cluster.add().await;
        for (cid, max) in cids.into_iter().rev() {
            cluster.wait_for_status(0, &cid, "pinned", max).await;
        }
    });
}

#[test]
fn store_of_two_peers_counts_once() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let mut node = crate::single_peer(dir.path());
        node.set_env(
            "CLUSTER_EMBEDDED_RPCLISTENMULTIADDRESS",
            "/ip4/127.0.0.1/tcp/0",
        );
        node.spawn(&[]);
        node.wait_ready().await;
        let rpc = &node.addresses().ipfs_rpc[0];
        let cluster = Cluster::start(
            Setup::with_peers(2)
                .with_ipfs_node(0, rpc)
                .with_ipfs_node(1, rpc),
        )
        .await;
        let peer = &cluster.peers[0];
        until_problem(peer, "shared_store").await;
        let cid = add(peer, "", b"one copy").await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        assert_eq!(get(peer, &format!("/copies?cids={cid}")).await["copies"], 1);
        let (_, out, _) = peer.ctl(&["verify", &cid]);
        assert!(out.contains("Whole: 1 copy."), "{out}");
        let request = http::request(peer.pinning_port(), "GET", &format!("/pins/{cid}"))
            .await
            .unwrap();
        assert!(
            request.text().contains(r#""status":"pinning""#),
            "{}",
            request.text()
        );
        let twin = id(&cluster, 1);
        assert_eq!(
            peer.request("DELETE", &format!("/peers/{twin}"))
                .await
                .unwrap()
                .status
                / 100,
            2
        );
        peer.wait_for_ctl(&["--enc", "json", "repair", "status"], "is no other copy")
            .await;
        assert_eq!(
            get(peer, "/overview").await["peers"]
                .as_array()
                .unwrap()
                .len(),
            2
        );
    });
}

#[test]
fn import_repairs_copy_before_its_verdict() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, data, export) = (
            &cluster.peers[0],
            random_bytes(900_000),
            dir.path().to_str().unwrap(),
        );
        let cid = add(peer, "", &data).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        assert_eq!(peer.ctl(&["export", export]).0, 0);
        // The hashes of this import must not count for the next one.
        assert_eq!(peer.ctl(&["import", "--wait", export]).0, 0);
        flip_stored_bit(&peer.dir.join("ipfs"), &data[500_000..500_032]);
        let (code, out, err) = peer.ctl(&["import", "--wait", export]);
        assert_eq!(code, 0, "{out}{err}");
        assert!(cat(peer, &cid).await == data);
        until_problem(peer, "damage_repaired").await;
    });
}

#[test]
fn root_without_shards_is_a_problem() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &mut cluster.peers[0];
        add(
            peer,
            "shard=true&shard-size=1000000",
            &random_bytes(2_000_000),
        )
        .await;
        let pin = get(peer, "/allocations?filter=meta-pin").await;
        peer.stop().await;
        let file = peer.dir.join("root.json");
        fs::write(&file, pin.to_string()).unwrap();
        let import = peer
            .command(&["state", "import", "--force", file.to_str().unwrap()])
            .output()
            .unwrap();
        assert!(import.status.success(), "{import:?}");
        cluster.restart(0).await;
        until_problem(&cluster.peers[0], "shards_missing").await;
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires prlimit")]
fn lack_of_file_descriptors_is_no_damage() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(900_000));
        let cid = add(peer, "", &data).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        let target = ipfs_cluster_ctl::client::Target::parse(&peer.addresses().rest[0]).unwrap();
        let client = ipfs_cluster_ctl::client::Client::new(vec![target]).unwrap();
        let (mut connection, recover) = (
            client.open_connection().await.unwrap(),
            format!("/pins/{cid}/recover"),
        );
        connection.post(&recover).await.unwrap();
        let limit = |files: &str| {
            let args = [
                format!("--pid={}", peer.pid()),
                format!("--nofile={files}:"),
            ];
            assert!(
                std::process::Command::new("prlimit")
                    .args(args)
                    .status()
                    .unwrap()
                    .success()
            );
        };
        limit("3");
        let (_, body) = connection.post(&recover).await.unwrap();
        limit("1024");
        assert!(
            String::from_utf8_lossy(&body).contains("Too many open files"),
            "{body:?}"
        );
        assert_throughout("no damage", Duration::from_secs(2), || async {
            (!peer.log().contains("damaged copy"))
                .then_some(())
                .ok_or(peer.log_tail())
        })
        .await;
        assert!(cat(peer, &cid).await == data);
    });
}
