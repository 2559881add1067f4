//! Uses the web console in Chromium.

use ipfs_cluster_tests::{Cluster, DevCluster, Setup, run_test};
use serde_json::json;

use crate::clients;

const USER: &str = "alice";
const PASSWORD: &str = "pw";

/// Runs a test of `console.mjs`.
fn run_browser(test: &str, port: u16, parameters: &[&str]) {
    let url = format!("http://127.0.0.1:{port}/console");
    let args = [&[test, &url], parameters].concat();
    clients::run("node", "browser/console.mjs", &args);
}

/// Runs a test that can kill peers. The console is that of the first peer.
fn run_with_peers(test: &str, peers: &str) {
    let cluster = DevCluster::start(&["--peers", peers, "--repair-grace", "1s"]);
    let pids: Vec<String> = cluster.peers.iter().map(|p| p.pid.to_string()).collect();
    let pids: Vec<&str> = pids.iter().map(String::as_str).collect();
    run_browser(test, cluster.peers[0].rest_port(), &pids);
}

pub(crate) fn pins() {
    run_with_peers("pins", "3");
}

pub(crate) fn peers() {
    run_with_peers("peers", "4");
}

pub(crate) fn sites() {
    run_with_peers("sites", "2");
}

pub(crate) fn files() {
    run_with_peers("files", "1");
}

pub(crate) fn uploads() {
    run_with_peers("uploads", "1");
}

pub(crate) fn list() {
    run_with_peers("list", "2");
}

pub(crate) fn names() {
    run_with_peers("names", "1");
}

pub(crate) fn catalogs() {
    run_with_peers("catalogs", "1");
}

pub(crate) fn folders() {
    run_with_peers("folders", "1");
}

pub(crate) fn trash() {
    run_with_peers("trash", "1");
}

pub(crate) fn login() {
    run_test(async {
        let setup = Setup::with_peers(1).with_closed_api();
        let setup = setup.edit_config(|_, config| {
            config["api"]["restapi"]["basic_auth_credentials"] = json!({ USER: PASSWORD });
        });
        let cluster = Cluster::start(setup).await;
        let port = cluster.peers[0].rest_port();
        run_browser("login", port, &[USER, PASSWORD]);
    });
}
