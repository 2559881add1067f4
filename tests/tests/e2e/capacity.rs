//! Limits the storage of peers. Reports name the limit, and full peers receive no copies.

use ipfs_cluster_tests::{Cluster, Setup, random_bytes};

use crate::{add, get, id, run_test};

const KEY: &str = "ipfs_connector.embedded.storage_max_bytes";

#[test]
fn capacity_without_limit_is_the_disk() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_STORAGEMAXBYTES", "0");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let disk = ipfs_cluster_runtime::env::real::disk_space(&peer.dir).unwrap();
        let path = "/api/v0/repo/stat";
        let stat = ipfs_cluster_tests::http::request(peer.proxy_port(), "POST", path).await;
        let stat: serde_json::Value = stat.unwrap().json().unwrap();
        let capacity = stat["StorageMax"].as_u64().unwrap();
        assert!(
            (disk.free / 2..disk.total).contains(&capacity),
            "{stat} {disk:?}"
        );
    });
}

#[test]
fn reports_name_the_storage_limit() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_STORAGEMAXBYTES", "1000000");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let step = format!("raise {KEY} on peer1");
        let overview = peer.wait_for_ctl(&["overview"], &step).await;
        assert!(!overview.contains("peers drain"), "{overview}");
        let doctor = peer.command(&["doctor"]).output().unwrap();
        assert!(
            String::from_utf8_lossy(&doctor.stdout).contains(&step),
            "{doctor:?}"
        );
        let file = peer.dir.join("large");
        std::fs::write(&file, random_bytes(1_500_000)).unwrap();
        for replication in ["-1", "1"] {
            let option = format!("--replication={replication}");
            let (code, out, err) = peer.ctl(&["add", &option, file.to_str().unwrap()]);
            assert!(
                code != 0 && format!("{out}{err}").contains(KEY),
                "{out}{err}"
            );
        }
    });
}

#[test]
fn balance_and_placement_avoid_nearly_full_peer() {
    run_test(async {
        let setup = Setup::with_peers(2).edit_config(|number, config| {
            let limit: u64 = [2_000_000_000, 1_000_000_000][number];
            config["ipfs_connector"]["embedded"]["storage_max_bytes"] = limit.into();
        });
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        peer.wait_for_ctl(&["overview"], "peer2 has").await;
        let mut cids = Vec::new();
        for _ in 0..6 {
            let cid = add(peer, "replication=1", &random_bytes(10_000)).await;
            cluster.wait_for_status(0, &cid, "pinned", 1).await;
            cids.push(cid);
        }
        peer.ctl(&["peers", "balance", "--wait"]);
        for cid in cids {
            let pin = get(peer, &format!("/allocations/{cid}")).await;
            assert_eq!(pin["allocations"], serde_json::json!([id(&cluster, 0)]));
        }
        let cid = add(
            peer,
            "replication-min=1&replication-max=2",
            &random_bytes(10_000),
        )
        .await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
    });
}
