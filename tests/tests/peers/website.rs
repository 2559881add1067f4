//! Opens a website of three peers in Chromium.

use std::collections::BTreeMap;

use ipfs_cluster_tests::{Cluster, Setup, binary, cluster::free_port, run_test, util::tls_fixture};
use serde_json::json;

use crate::clients;

pub(crate) fn survive_deployment_and_failures() {
    run_test(async {
        let [cert, key] =
            ["node.crt", "node.key"].map(|name| tls_fixture(name).display().to_string());
        let setup = Setup::with_peers(0)
            .with_closed_api()
            .with_env("CLUSTER_TLS_CERTFILE", &cert)
            .with_env("CLUSTER_TLS_KEYFILE", &key);
        let mut cluster = Cluster::start(setup).await;
        let (port, mut peers) = (free_port(), BTreeMap::new());
        for address in ["127.0.0.1", "127.0.0.2", "127.0.0.3"] {
            let number = cluster.init().await;
            let listen = format!("/ip4/{address}/tcp/{port}/tls");
            cluster.peers[number].set_env("CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS", &listen);
            cluster.restart(number).await;
            peers.insert(address, cluster.peers[number].pid());
        }
        cluster.wait_until_connected().await;
        cluster.wait_for_voters().await;
        let (ctl, api) = (binary::ctl(), &cluster.peers[0].addresses().rest[0]);
        let settings =
            json!({"ctl": ctl, "api": api, "port": port, "peers": peers, "cert": cert, "key": key});
        clients::run("node", "browser/website.mjs", &[&settings.to_string()]);
    });
}
