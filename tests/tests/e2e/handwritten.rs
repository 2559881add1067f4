//! Lists, links, names and files as people write them.

use std::{fs, process::Command};

use ipfs_cluster_tests::{Cluster, Peer, Setup, random_cid};

use crate::{add, get, run_test, single_peer};

/// Runs a command that must succeed. Returns its output.
fn ctl(peer: &Peer, args: &[&str]) -> String {
    let (code, out, err) = peer.ctl(args);
    assert_eq!(code, 0, "{args:?}: {out}{err}");
    out
}

/// Runs a command that must fail. Returns its errors.
fn failure(peer: &Peer, args: &[&str]) -> String {
    let (code, out, err) = peer.ctl(args);
    assert_eq!(code, 1, "{args:?}: {out}{err}");
    err
}

async fn name(peer: &Peer, cid: &str) -> String {
    let pin = get(peer, &format!("/allocations/{cid}")).await;
    pin["name"].as_str().unwrap().to_owned()
}

#[test]
fn lists_and_links_are_pinned() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("list");
        let path = file.to_str().unwrap();
        let from = ["pin", "add", "--from", path];

        let table = random_cid();
        let text =
            format!("\u{feff}\"Name\";\"CID\";\"Size\"\r\n\"a; \"\"b\"\"\";\"{table}\";\"2\"\r\n");
        fs::write(&file, text).unwrap();
        ctl(peer, &from);
        assert_eq!(name(peer, &table).await, "a; \"b\"");

        let (first, second) = (random_cid(), random_cid());
        fs::write(
            &file,
            format!("{first} https://ipfs.io/ipfs/{second}?x=1\n"),
        )
        .unwrap();
        assert!(ctl(peer, &from).starts_with("2 lines: 2 accepted"));

        // The output of one command is the input of another one.
        let listed = ctl(peer, &["--enc", "json", "pin", "ls"]);
        fs::write(&file, format!("\u{feff}{listed}")).unwrap();
        assert!(ctl(peer, &from).starts_with("3 lines: 0 accepted, 3 unchanged"));
        assert!(ctl(peer, &["restore", path]).starts_with("3 lines: 0 restored, 3 unchanged"));

        fs::write(
            &file,
            format!("{{\"cid\":\"{first}\",\"exipres\":\"2030-01-01\"}}\n"),
        )
        .unwrap();
        let (code, _, err) = peer.ctl(&from);
        assert!(code == 2 && err.contains("`exipres`"), "{err}");
        ctl(peer, &["pin", "add", "--ns", "--expire-in", "1d", &first]);
    });
}

#[test]
fn files_are_added_with_their_names() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let temp = tempfile::tempdir().unwrap();
        let path = |name: &str| temp.path().join(name).to_str().unwrap().to_owned();
        for directory in ["photos", "other"] {
            fs::create_dir(path(directory)).unwrap();
            fs::write(temp.path().join(directory).join("note"), directory).unwrap();
        }
        let root = ctl(peer, &["add", "-r", "-Q", &path("photos")]);
        let root = root.trim();
        assert_eq!(name(peer, root).await, "photos");

        let note = add(peer, "?no-pin=true", b"photos").await;
        for link in [
            format!("{root}/note"),
            format!("https://ipfs.io/ipfs/{root}/note"),
        ] {
            let pinned = ctl(peer, &["pin", "add", "--ns", &link]);
            assert!(pinned.starts_with(&note), "{pinned}");
        }
        ctl(peer, &["pin", "add", "--ns", &format!("/ipfs/{root}/")]);
        ctl(peer, &["status", &format!("ipfs://{root}")]);

        let error = failure(peer, &["add", &path("photos/note"), &path("other/note")]);
        assert!(
            error.contains("photos/note and ") && error.contains("other/note have"),
            "{error}"
        );
        let pipe = Command::new("mkfifo").arg(path("photos/pipe")).status();
        assert!(pipe.unwrap().success());
        let error = failure(peer, &["add", "-r", &path("photos")]);
        assert!(error.contains("photos/pipe is a named pipe"), "{error}");

        let long = format!("/pins/{root}?name={}", "x".repeat(256));
        let refused = peer.request("POST", &long).await.unwrap();
        assert_eq!(refused.status, 400, "{refused:?}");
        assert!(refused.text().contains("longer than 255 characters"));
    });
}

#[test]
fn long_names_are_imported_and_restored() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = single_peer(temp.path());
        let (cid, name) = (random_cid(), "x".repeat(300));
        let file = temp.path().join("pins.json");
        fs::write(
            &file,
            format!("\u{feff}{{\"cid\":\"{cid}\",\"name\":\"{name}\"}}\r\n"),
        )
        .unwrap();
        let path = file.to_str().unwrap();
        let imported = peer
            .command(&["state", "import", "-f", path])
            .output()
            .unwrap();
        assert!(imported.status.success(), "{imported:?}");
        peer.spawn(&[]);
        peer.wait_ready().await;
        // The first request waits until the peer has a leader.
        assert_eq!(self::name(&peer, &cid).await, name);
        let backup = temp.path().join("backup");
        let backup = backup.to_str().unwrap();
        ctl(&peer, &["backup", backup]);
        ctl(&peer, &["pin", "rm", "--ns", &cid]);
        assert!(ctl(&peer, &["restore", backup]).starts_with("1 lines: 1 restored"));
        assert_eq!(self::name(&peer, &cid).await, name);

        let invited = peer.command(&["invite"]).output().unwrap();
        let commands = String::from_utf8(invited.stdout).unwrap();
        let id = &peer.addresses().id;
        assert!(commands.contains("init --ipfs embedded\n"), "{commands}");
        assert!(
            commands.trim_end().ends_with(&format!("/p2p/{id}")),
            "{commands}"
        );
    });
}
