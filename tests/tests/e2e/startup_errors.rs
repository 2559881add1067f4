//! Starts peers with invalid configurations, and checks errors, warnings and logs.

use std::{
    fs,
    future::ready,
    process::Stdio,
    time::{Duration, Instant},
};

use ipfs_cluster_tests::{Cluster, Peer, Setup, cluster::SECRET, wait_until};

use crate::{add, run_test, single_peer};

const LIMIT: Duration = Duration::from_secs(30);
/// Time after which a test kills a daemon that does not exit.
const EXIT_LIMIT: Duration = Duration::from_secs(120);

/// Runs a daemon that must exit without a signal. Returns its exit code and stderr.
pub(crate) fn run_until_exit(peer: &Peer, args: &[&str]) -> (Option<i32>, String) {
    let args = [&["daemon"], args].concat();
    let stderr = tempfile::NamedTempFile::new().unwrap();
    let mut command = peer.command(&args);
    command.stdout(Stdio::null());
    let mut daemon = command.stderr(stderr.reopen().unwrap()).spawn().unwrap();
    let start = Instant::now();
    while daemon.try_wait().unwrap().is_none() && start.elapsed() < EXIT_LIMIT {
        std::thread::sleep(Duration::from_millis(20));
    }
    // Fails only if the process has already ended.
    let _ = daemon.kill();
    let code = daemon.wait().unwrap().code();
    let text = fs::read(stderr.path()).unwrap();
    (code, String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn invalid_secret_is_not_printed() {
    let temp = tempfile::tempdir().unwrap();
    let mut peer = single_peer(temp.path());
    peer.set_env("CLUSTER_SECRET", "swordfish");
    let (code, err) = run_until_exit(&peer, &[]);
    assert_eq!(code, Some(1));
    assert!(
        err.contains("cluster.secret (set by CLUSTER_SECRET)"),
        "{err}"
    );
    assert!(
        err.contains("64 hex digits") && !err.contains("swordfish"),
        "{err}"
    );
}

#[test]
fn missing_service_json_exits_with_1() {
    let temp = tempfile::tempdir().unwrap();
    let peer = single_peer(temp.path());
    fs::remove_file(temp.path().join("service.json")).unwrap();
    let (code, err) = run_until_exit(&peer, &[]);
    let file = temp.path().join("service.json");
    let expected = format!(
        "error loading configurations: open {}: no such file or directory\n",
        file.display()
    );
    assert_eq!((code, err), (Some(1), expected));
}

#[test]
fn second_process_in_directory_is_rejected() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (code, err) = run_until_exit(&cluster.peers[0], &[]);
        assert_eq!(code, Some(1));
        assert!(
            err.contains("error obtaining execution lock: lock"),
            "{err}"
        );
        assert!(
            err.contains("someone else has the lock\nnext: stop "),
            "{err}"
        );
    });
}

#[test]
fn port_in_use_is_reported() {
    let taken = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = taken.local_addr().unwrap().port();
    let address = format!("/ip4/127.0.0.1/tcp/{port}");
    for variable in [
        "CLUSTER_LISTENMULTIADDRESS",
        "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS",
        "CLUSTER_IPFSPROXY_LISTENMULTIADDRESS",
        "CLUSTER_EMBEDDED_SWARMLISTENMULTIADDRESS",
    ] {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = single_peer(temp.path());
        peer.set_env(variable, &address);
        let (code, err) = run_until_exit(&peer, &[]);
        assert_eq!(code, Some(1), "{variable}: {err}");
        assert!(err.contains(&port.to_string()), "{variable}: {err}");
        assert!(err.to_lowercase().contains("in use"), "{variable}: {err}");
    }
}

#[test]
fn peer_with_wrong_secret_is_rejected() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let temp = tempfile::tempdir().unwrap();
        let mut peer = single_peer(temp.path());
        peer.set_env("CLUSTER_SECRET", &"ab".repeat(32));
        let member = cluster.peers[0].addresses().swarm[0].clone();
        let (code, err) = run_until_exit(&peer, &["--bootstrap", &member]);
        assert_eq!(code, Some(1));
        assert!(err.contains("secret"), "{err}");
        let (_, peers, _) = cluster.peers[0].ctl(&["peers", "ls"]);
        assert!(peers.contains("Sees 0 other peers"), "{peers}");
        // The rejected peer has left nothing behind and can join with the right secret.
        peer.set_env("CLUSTER_SECRET", SECRET);
        peer.spawn(&[member]);
        peer.wait_ready().await;
        // The peer rejects reads until it has recovered the state.
        wait_until("both peers to be listed", LIMIT, || {
            let (_, peers, err) = peer.ctl(&["peers", "ls"]);
            let both = peers.contains("Sees 1 other peers");
            ready(both.then_some(()).ok_or(format!("{peers}{err}")))
        })
        .await;
    });
}

#[test]
fn unknown_config_key_is_logged() {
    let temp = tempfile::tempdir().unwrap();
    let mut peer = single_peer(temp.path());
    let path = temp.path().join("service.json");
    let text = fs::read_to_string(&path)
        .unwrap()
        .replacen('{', "{\"colour\": 1,", 1);
    fs::write(&path, text).unwrap();
    // Makes the peer exit after the warning.
    peer.set_env(
        "CLUSTER_IPFSPROXY_LISTENMULTIADDRESS",
        "/ip4/192.0.2.1/tcp/1",
    );
    let (code, err) = run_until_exit(&peer, &[]);
    assert_eq!(code, Some(1));
    assert!(err.contains("colour: unknown key, ignored"), "{err}");
}

#[test]
fn open_listeners_are_logged() {
    run_test(async {
        let public = "/ip4/0.0.0.0/tcp/0";
        let tls = |file| format!("{}/fixtures/tls/{file}", env!("CARGO_MANIFEST_DIR"));
        let login = ("BASICAUTHCREDENTIALS", "alice:secretpw".to_owned());
        let (certificate, key) = (
            ("SSLCERTFILE", tls("rsa.crt")),
            ("SSLKEYFILE", tls("rsa.key")),
        );
        // TLS encrypts connections, but accepts all clients.
        for (pinning, warnings) in [(vec![login], 0), (vec![certificate, key], 1)] {
            let mut setup = Setup::with_peers(1)
                .with_env("CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS", public)
                .with_env("CLUSTER_IPFSPROXY_LISTENMULTIADDRESS", public)
                .with_env("CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS", public);
            for (name, value) in pinning {
                setup = setup.with_env(&format!("CLUSTER_PINSVCAPI_{name}"), &value);
            }
            let cluster = Cluster::start(setup).await;
            let log = cluster.peers[0].log();
            let warned = |section: &str| {
                let lines = log.lines().filter(|l| l.contains("without login"));
                lines.filter(|l| l.contains(section)).count()
            };
            let sections = ["api.restapi", "api.ipfsproxy", "api.pinsvcapi"];
            assert_eq!(sections.map(warned), [1, 1, warnings], "{log}");
        }
    });
}

#[test]
fn secrets_are_not_logged_or_served() {
    run_test(async {
        let setup = Setup::with_peers(2).with_env("IPFS_CLUSTER_LOG_LEVEL", "debug");
        let cluster = Cluster::start(setup).await;
        let cid = add(&cluster.peers[0], "", b"hello").await;
        cluster.wait_for_status(1, &cid, "pinned", 2).await;
        for peer in &cluster.peers {
            let identity = fs::read(peer.dir.join("identity.json")).unwrap();
            let identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
            let key = identity["private_key"].as_str().unwrap();
            let mut texts = vec![("the log", peer.log())];
            for path in [
                "/id",
                "/peers",
                "/metrics",
                "/version",
                "/health/graph",
                "/repair",
            ] {
                let response = peer.request("GET", path).await.unwrap();
                assert_eq!(response.status, 200, "{path}: {response:?}");
                texts.push((path, response.text()));
            }
            assert!(
                texts[0].1.contains("\"DEBUG\""),
                "the log has no debug lines"
            );
            for (what, text) in texts {
                assert!(!text.contains(SECRET), "{what} contains the secret");
                assert!(!text.contains(key), "{what} contains the key");
            }
        }
    });
}
