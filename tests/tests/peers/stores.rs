//! Kubo nodes die, return empty or keep damaged blocks, while their peers run.

use std::{collections::BTreeSet, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Setup, cluster::free_port, corrupt::flip_stored_bit, http, random_bytes, run_test,
    wait_until,
};

use crate::kubo::KuboDaemon;

fn address(port: u16) -> String {
    format!("/ip4/127.0.0.1/tcp/{port}")
}

pub(crate) fn one_of_three_dies() {
    run_test(async {
        let mut nodes = Vec::from_iter((0..3).map(|_| KuboDaemon::offline()));
        let mut setup = Setup::with_peers(3).with_env("CLUSTER_REPAIR_GRACE", "3s");
        for (number, node) in nodes.iter().enumerate() {
            setup = setup.with_ipfs_node(number, &address(node.api_port()));
        }
        let cluster = Cluster::start(setup).await;
        let query = format!(
            "replication=2&user-allocations={}",
            cluster.peers[0].addresses().id
        );
        let mut files = Vec::new();
        for _ in 0..6 {
            let data = random_bytes(300_000);
            files.push((
                http::add(cluster.peers[1].rest_port(), &query, &data).await,
                data,
            ));
        }
        let single = query.replace("replication=2", "replication=1");
        let last = http::add(cluster.peers[0].rest_port(), &single, b"last copy").await;
        cluster.wait_for_status(1, &last, "pinned", 1).await;
        drop(nodes.remove(0));
        for node in &nodes {
            wait_until("all pins", Duration::from_secs(90), || async {
                let pins = node.run(&["pin", "ls", "--type=recursive"]);
                let missing = BTreeSet::from_iter(
                    files
                        .iter()
                        .map(|file| &file.0)
                        .filter(|cid| !pins.contains(*cid)),
                );
                missing
                    .is_empty()
                    .then_some(())
                    .ok_or(format!("{missing:?}"))
            })
            .await;
            for (cid, data) in &files {
                assert!(
                    node.command()
                        .args(["cat", "--offline", cid])
                        .output()
                        .unwrap()
                        .stdout
                        == *data
                );
            }
        }
        for flag in ["--dry-run", "--wait"] {
            let (code, out, err) = cluster.peers[1].ctl(&["peers", "rm", "peer1", flag]);
            assert!(
                code == 4 && err.contains("IPFS node does not respond"),
                "{out}{err}"
            );
        }
    });
}

pub(crate) fn returns_empty() {
    run_test(async {
        let address = address(free_port());
        let node = KuboDaemon::at(&address);
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        http::add(cluster.peers[0].rest_port(), "", b"only copy").await;
        drop(node);
        let _empty = KuboDaemon::at(&address);
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "lost all copies")
            .await;
    });
}

pub(crate) fn upload_over_damaged_block() {
    run_test(async {
        let node = KuboDaemon::offline();
        let cluster =
            Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address(node.api_port()))).await;
        let data = random_bytes(900_000);
        http::ipfs_add(node.api_port(), "pin=false&cid-version=1", &data).await;
        // The block has no pin at first.
        for _ in 0..2 {
            flip_stored_bit(&node.repo().join("blocks"), &data[500_000..500_032]);
            let cid = http::add(cluster.peers[0].rest_port(), "cid-version=1", &data).await;
            assert!(
                node.command()
                    .args(["cat", "--offline", &cid])
                    .output()
                    .unwrap()
                    .stdout
                    == data
            );
        }
    });
}
