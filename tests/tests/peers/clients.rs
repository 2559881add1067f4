//! Runs published clients of the APIs.

use std::{process::Command, time::Duration};

use ipfs_cluster_tests::{Cluster, Peer, Setup, http, util::repository, wait_until};

use crate::{PYTHON, run_test, script};

/// Error messages of the cluster and of an IPFS node for a CID that is not pinned.
const NOT_IN_CLUSTER: &str = "not part of the pinset";
const NOT_ON_NODE: &str = "not pinned or pinned indirectly";
/// Maximum time for the start of a peer.
const DEADLINE: Duration = Duration::from_secs(60);

/// Starts a peer and runs clients.
fn with_peer(test: impl FnOnce(&Peer)) {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_rpc()).await;
        test(&cluster.peers[0]);
    });
}

pub(crate) fn run(program: &str, path: &str, args: &[&str]) {
    let mut command = Command::new(program);
    let output = command.arg(script(path)).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains(" passed, 0 failed"),
        "{command:?}: {}\n{text}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
}

fn run_python(path: &str, args: &[&str]) {
    run(repository().join(PYTHON).to_str().unwrap(), path, args);
}

pub(crate) fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}/")
}

pub(crate) fn javascript() {
    with_peer(|peer| {
        run("node", "http-clients/rest.mjs", &[&url(peer.rest_port())]);
        let (proxy, node) = (url(peer.proxy_port()), url(peer.ipfs_rpc_port()));
        run("node", "http-clients/proxy.mjs", &[&proxy, NOT_IN_CLUSTER]);
        run("node", "http-clients/proxy.mjs", &[&node, NOT_ON_NODE]);
        run(
            "node",
            "http-clients/pinning.mjs",
            &[&url(peer.pinning_port())],
        );
    });
}

pub(crate) fn python() {
    with_peer(|peer| {
        run_python("python-clients/rest.py", &[&url(peer.rest_port())]);
        for (port, not_pinned) in [
            (peer.proxy_port(), NOT_IN_CLUSTER),
            (peer.ipfs_rpc_port(), NOT_ON_NODE),
        ] {
            let args = ["127.0.0.1", &port.to_string(), not_pinned];
            run_python("python-clients/proxy.py", &args);
        }
    });
}

/// Sends generated requests. The responses must match the OpenAPI document.
pub(crate) fn schemathesis() {
    with_peer(|peer| run_python("python-clients/describe.py", &[&url(peer.rest_port())]));
}

/// Runs `@ipfs-shipyard/pinning-service-compliance`, which also expects refusals of wrong tokens.
pub(crate) fn pinning_compliance() {
    run_test(async {
        let credentials = "compliance:password";
        let setup = Setup::with_peers(1).with_closed_api();
        let setup = setup.with_env("CLUSTER_API_BASICAUTHCREDENTIALS", credentials);
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        wait_until("a peer that accepts writes", DEADLINE, || async {
            http::ok(peer.request("GET", "/health/ready?for=write").await)
        })
        .await;
        let (pinning, rest) = (url(peer.pinning_port()), url(peer.rest_port()));
        run(
            "node",
            "pinning-compliance/run.mjs",
            &[&pinning, &rest, credentials],
        );
    });
}
