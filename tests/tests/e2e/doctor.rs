//! Runs `ipfs-cluster-service doctor` for new, running and stopped peers.

use std::{fs, path::Path, time::Duration};

use ipfs_cluster_tests::{Cluster, Peer, Setup, util::wait_until};

use crate::{run_test, single_peer};

const LIMIT: Duration = Duration::from_secs(60);

/// Returns the exit code and the lines of the command.
pub(crate) fn doctor(peer: &Peer) -> (Option<i32>, String) {
    let output = peer.command(&["doctor"]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(stderr, "");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.code(), stdout)
}

/// Waits until the result of the command contains a text. Peers write their peerstore periodically.
async fn until_doctor_reports(peer: &Peer, text: &str) -> (Option<i32>, String) {
    wait_until(text, LIMIT, || {
        let (code, out) = doctor(peer);
        let found = out.contains(text);
        std::future::ready(if found { Ok((code, out)) } else { Err(out) })
    })
    .await
}

fn file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

#[test]
fn doctor_checks_new_peer_and_changes_nothing() {
    let temp = tempfile::tempdir().unwrap();
    let peer = single_peer(temp.path());
    let before = file_names(temp.path());
    let (code, out) = doctor(&peer);
    assert_eq!(code, Some(0), "{out}");
    for check in [
        "config",
        "identity",
        "disk",
        "ipfs",
        "ports",
        "exposure",
        "repair",
        "reachable",
        "state",
    ] {
        let line = format!("ok    {check}");
        assert!(out.contains(&line), "{check}: {out}");
    }
    assert_eq!(file_names(temp.path()), before);

    fs::write(temp.path().join("identity.json"), "{}").unwrap();
    let (code, out) = doctor(&peer);
    assert_eq!(code, Some(4), "{out}");
    assert!(out.contains("FAIL  identity  "), "{out}");
    assert!(out.contains("ok    config"), "{out}");
    fs::write(temp.path().join("service.json"), "{").unwrap();
    let (code, out) = doctor(&peer);
    assert_eq!(code, Some(4), "{out}");
    assert!(out.contains("FAIL  config"), "{out}");
}

#[test]
fn doctor_finds_dead_and_removed_peers() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3).without_relays()).await;
        let (code, out) = until_doctor_reports(&cluster.peers[0], "2 peers respond").await;
        assert_eq!(code, Some(0), "{out}");
        for text in [
            "ok    secret    2 peers have the same secret",
            "ok    clock     the clock agrees with 2 peers",
            "ok    state     member of cluster ",
            "ok    ipfs      the embedded IPFS node responds",
        ] {
            assert!(out.contains(text), "{text}: {out}");
        }

        until_doctor_reports(&cluster.peers[2], "2 peers respond").await;
        cluster.peers[2].kill();
        let (code, out) = doctor(&cluster.peers[0]);
        assert_eq!(code, Some(4), "{out}");
        assert!(
            out.contains("FAIL  reachable peer3 does not respond at /ip4/"),
            "{out}"
        );

        // The peer is removed while it is stopped, and does not know it.
        let removed = crate::id(&cluster, 2);
        let (code, out, err) = cluster.peers[0].ctl(&["peers", "rm", "--no-drain", &removed]);
        assert_eq!(code, 0, "{out}{err}");
        let (code, out) = until_doctor_reports(&cluster.peers[2], "was removed from cluster").await;
        assert_eq!(code, Some(4), "{out}");
    });
}
