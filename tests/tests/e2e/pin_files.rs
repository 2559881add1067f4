//! Exports, imports and backups of pins in unusual situations.

use std::{fs, os::unix::fs::FileTypeExt as _, process::Command};

use ipfs_cluster_runtime::net::KeyPair;
use ipfs_cluster_tests::{Cluster, Peer, Setup, corrupt::len_without_zeros, random_cid};
use serde_json::{Value, json};

use crate::run_test;

/// Runs a command for the directory of a peer. Returns whether it succeeded, stdout and stderr.
fn service(peer: &Peer, args: &[&str]) -> (bool, String, String) {
    let output = peer.command(args).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (
        output.status.success(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

/// Starts a peer with a pin.
async fn peer_with_pin() -> (Cluster, String) {
    let cluster = Cluster::start(Setup::with_peers(1)).await;
    let cid = random_cid();
    let path = format!("/pins/{cid}");
    let pinned = cluster.peers[0].request("POST", &path).await.unwrap();
    assert_eq!(pinned.status, 200);
    (cluster, cid)
}

#[test]
fn empty_import_requires_a_flag() {
    run_test(async {
        let (mut cluster, cid) = peer_with_pin().await;
        cluster.peers[0].stop().await;
        let peer = &cluster.peers[0];
        fs::write(peer.dir.join("empty"), "").unwrap();
        let file = peer.dir.join("empty");
        let file = file.to_str().unwrap();
        let (succeeded, _, err) = service(peer, &["state", "import", "-f", file]);
        assert!(!succeeded && err.contains("--allow-empty"), "{err}");
        let (_, pins, _) = service(peer, &["state", "export"]);
        assert!(pins.contains(&cid), "{pins}");
        let (succeeded, _, err) = service(peer, &["state", "import", "-f", "--allow-empty", file]);
        assert!(succeeded, "{err}");
        assert_eq!(service(peer, &["state", "export"]).1, "");
    });
}

#[test]
fn backup_writes_into_pipe_and_link() {
    run_test(async {
        let (cluster, cid) = peer_with_pin().await;
        let peer = &cluster.peers[0];
        let path = |name: &str| peer.dir.join(name);
        let (pipe, link, target) = (path("pipe"), path("link"), path("target"));
        assert!(
            Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );
        fs::write(&target, "old").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let reader = pipe.clone();
        let reader = std::thread::spawn(move || fs::read_to_string(reader).unwrap());
        for file in [&pipe, &link] {
            let (code, _, err) = peer.ctl(&["backup", file.to_str().unwrap()]);
            assert_eq!(code, 0, "{err}");
        }
        assert!(reader.join().unwrap().contains(&cid));
        assert!(fs::symlink_metadata(&pipe).unwrap().file_type().is_fifo());
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert!(fs::read_to_string(&target).unwrap().contains(&cid));
        assert!(path("target.records").is_file());
        let (code, _, err) = peer.ctl(&["restore", link.to_str().unwrap()]);
        assert!(code == 0 && !err.contains("no file of records"), "{err}");
        // A link of the records has its own place, even before its target exists.
        std::os::unix::fs::symlink(path("elsewhere"), path("link.records")).unwrap();
        assert_eq!(peer.ctl(&["backup", link.to_str().unwrap()]).0, 0);
        assert!(path("elsewhere").is_file());
        let mut files = fs::read_dir(&peer.dir).unwrap().flatten();
        let is_copy = |file: &fs::DirEntry| {
            file.file_name()
                .to_string_lossy()
                .starts_with("target.old-")
        };
        assert_eq!(
            fs::read(files.find(is_copy).unwrap().path()).unwrap(),
            b"old"
        );

        let mut backup = Command::new(ipfs_cluster_tests::binary::ctl());
        backup.args(["--host", &peer.addresses().rest[0], "backup", "/dev/stdout"]);
        let mut out = fs::File::create(path("out")).unwrap();
        std::io::Write::write_all(&mut out, b"earlier\n").unwrap();
        let status = backup.stderr(out.try_clone().unwrap()).stdout(out).status();
        assert!(status.unwrap().success() && !path("out.records").exists());
        let pins = fs::read_to_string(&target).unwrap();
        let out = fs::read_to_string(path("out")).unwrap();
        assert!(out.starts_with(&format!("earlier\n{pins}")), "{out}");
    });
}

#[test]
fn pins_survive_a_truncated_log_of_the_only_peer() {
    run_test(async {
        let (mut cluster, cid) = peer_with_pin().await;
        cluster.peers[0].stop().await;
        let log = cluster.peers[0].dir.join("state/log/0000000000000000");
        let bytes = fs::read(&log).unwrap();
        fs::write(&log, &bytes[..len_without_zeros(&bytes) / 2]).unwrap();
        assert_eq!(cluster.start_until_exit(0).await, Some(1));
        let peer = &cluster.peers[0];
        let error = peer.log_tail();
        assert!(error.contains("0000000000000000 is damaged"), "{error}");
        assert!(error.contains("state export -f pins.json"), "{error}");
        let pins = peer.dir.join("pins.json");
        let pins = pins.to_str().unwrap();
        let (succeeded, _, err) = service(peer, &["state", "export", "-f", pins]);
        assert!(succeeded && err.contains("may lack"), "{err}");
        let (succeeded, _, err) = service(peer, &["state", "import", "-f", pins]);
        assert!(succeeded, "{err}");
        cluster.restart(0).await;
        let path = format!("/allocations/{cid}");
        let pin = cluster.peers[0].request("GET", &path).await.unwrap();
        assert_eq!(pin.status, 200);
    });
}

#[test]
fn import_makes_no_members_of_volunteers() {
    run_test(async {
        let (mut cluster, _) = peer_with_pin().await;
        cluster.peers[0].stop().await;
        let peer = &cluster.peers[0];
        let (pins, config) = (peer.dir.join("pins"), peer.dir.join("service.json"));
        fs::write(&pins, service(peer, &["state", "export"]).1).unwrap();
        let ids = Vec::from_iter((0..40).map(|_| KeyPair::generate().peer_id().to_string()));
        let lines = ids
            .iter()
            .map(|id| format!("/ip4/127.0.0.1/tcp/1/p2p/{id}\n"));
        let peerstore = String::from_iter(lines);
        for (trusted, members, warning) in [
            (json!(ids[..2]), 3, "skipped 38 peers"),
            (json!([]), 1, "replace a secret"),
            (json!([ids[0], "*"]), 41, "no new peer can join"),
        ] {
            let mut file: Value = serde_json::from_slice(&fs::read(&config).unwrap()).unwrap();
            file["consensus"] = json!({"crdt": {"trusted_peers": trusted}});
            fs::write(&config, file.to_string()).unwrap();
            fs::write(peer.dir.join("peerstore"), &peerstore).unwrap();
            let (_, out, err) = service(peer, &["state", "import", "-f", pins.to_str().unwrap()]);
            assert!(
                out.contains(&format!("cluster of {members} peer")) && err.contains(warning),
                "{out}{err}"
            );
        }
    });
}
