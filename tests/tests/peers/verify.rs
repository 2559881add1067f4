//! A bit flips in a block of Kubo, which serves the block without a check.

use ipfs_cluster_tests::{Cluster, Setup, corrupt::flip_stored_bit, http, random_bytes, run_test};

use crate::kubo::KuboDaemon;

pub(crate) fn repair_kubo() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let mut cluster = Cluster::start(Setup::with_peers(2).with_ipfs_node(1, &address)).await;
        let data = random_bytes(600_000);
        let query = "replication-min=1&replication-max=2";
        let cid = http::add(cluster.peers[0].rest_port(), query, &data).await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);

        let (peer, saved) = (&cluster.peers[1], cluster.peers[1].dir.join("saved"));
        let get = ["get", &cid, "-o", saved.to_str().unwrap()];
        let (code, out, err) = peer.ctl(&get);
        assert!(code != 0 && !saved.exists(), "{out} {err}");
        assert!((out + &err).contains("ipfs-cluster-ctl verify"), "{err}");

        // The damaged copy does not permit the release of the good one, also after a restart.
        let first = cluster.peers[0].addresses().id.clone();
        assert_eq!(cluster.peers[0].ctl(&["peers", "drain", &first]).0, 0);
        let lost = "unexpectedly_unpinned";
        cluster.wait_for_status(1, &cid, lost, 1).await;
        assert_eq!(cluster.peers[1].stop().await, Some(0));
        cluster.restart(1).await;
        cluster.wait_for_status(1, &cid, lost, 1).await;
        let status = cluster.wait_for_status(1, &cid, "pinned", 1).await;
        assert_eq!(status["peer_map"][&first]["status"], "pinned");

        let (code, out, err) = cluster.peers[0].ctl(&["verify", &cid]);
        assert!(
            code == 0 && out.contains("1 of them after a repair"),
            "{out} {err}"
        );
        let drained = cluster.peers[0].ctl(&["peers", "drain", &first, "--wait"]);
        assert_eq!(drained.0, 0, "{drained:?}");
        let read = kubo.command().args(["cat", "--offline", &cid]).output();
        assert!(read.unwrap().stdout == data);
        assert_eq!(cluster.peers[1].ctl(&get).0, 0);
        assert!(std::fs::read(&saved).unwrap() == data);
    });
}

pub(crate) fn restore_dropped_block() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(600_000));
        let cid = http::add(peer.rest_port(), "", &data).await;
        flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);
        // The cache of Kubo keeps the CID of the deleted block.
        let dropped = kubo.command().args(["repo", "verify", "--drop"]).output();
        assert!(format!("{dropped:?}").contains("1 removed"), "{dropped:?}");
        assert_eq!(http::add(peer.rest_port(), "", &data).await, cid);
        let read = kubo.command().args(["cat", "--offline", &cid]).output();
        assert!(read.unwrap().stdout == data);
    });
}
