//! Mutable files in front of Kubo.

use ipfs_cluster_tests::{Cluster, Setup, http, random_bytes};

use crate::{kubo::KuboDaemon, run_test};

async fn start(nodes: &[KuboDaemon; 2]) -> Cluster {
    let address = |n: usize| format!("/ip4/127.0.0.1/tcp/{}", nodes[n].api_port());
    let other = nodes[1].run(&["id", "--format", "<addrs>"]);
    nodes[0].run(&["swarm", "connect", other.lines().next().unwrap()]);
    let setup = Setup::with_peers(2).with_ipfs_node(0, &address(0));
    Cluster::start(setup.with_ipfs_node(1, &address(1))).await
}

async fn post(port: u16, command: &str) -> Vec<u8> {
    let response = http::request(port, "POST", &format!("/api/v0/{command}")).await;
    http::ok(response).unwrap().body
}

/// The WebUI imports with `add --pin=false` and `files cp`.
pub(crate) fn linked_upload_survives_collection() {
    run_test(async {
        let nodes = [(); 2].map(|()| KuboDaemon::offline());
        // The first peer passes its commands on while this file exists only there.
        nodes[0].run(&["files", "mkdir", "/own"]);
        let mut cluster = start(&nodes).await;
        // Without a quorum, the other peer may have started the tree.
        nodes[1].run(&["files", "mkdir", "/own"]);
        cluster.peers[0].kill();
        let port = cluster.peers[1].proxy_port();
        let refused = http::request(port, "POST", "/api/v0/files/mkdir?arg=/alone").await;
        assert!(http::ok(refused).is_err());
        assert_eq!(nodes[1].run(&["files", "ls"]), "own");
        nodes[1].run(&["files", "rm", "-r", "/own"]);
        cluster.restart(0).await;
        cluster.wait_until_connected().await;
        let ports = [0, 1].map(|n| cluster.peers[n].proxy_port());
        let contents = [(); 2].map(|()| random_bytes(600_000));
        for n in [0, 1] {
            let cid = http::ipfs_add(nodes[1 - n].api_port(), "pin=false", &contents[n]).await;
            post(ports[n], &format!("files/cp?arg=/ipfs/{cid}&arg=/file")).await;
            post(ports[n], "repo/gc").await;
            assert!(post(ports[n], "files/read?arg=/file").await == contents[n]);
        }
        assert!(post(ports[0], "files/read?arg=/file").await == contents[1]);
        let root = nodes[0].run(&["files", "stat", "--hash", "/"]);
        let (code, _, printed) = cluster.peers[0].ctl(&["files", "import", &root]);
        assert_eq!(code, 0, "{printed}");
        let read = format!("files/read?arg=/imported-{}/file", &root[root.len() - 8..]);
        assert!(post(ports[1], &read).await == contents[0]);
    });
}
