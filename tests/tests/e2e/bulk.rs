//! Pins from a file, backup and restore.

use std::{fmt::Write as _, path::Path, time::Instant};

use ipfs_cluster_tests::{Cluster, Peer, Setup, random_cid};

use crate::run_test;

/// Writes a file and returns its path.
fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Runs a command. Returns the exit code, stdout without the duration in brackets, and stderr.
fn run(peer: &Peer, args: &[&str]) -> (i32, String, String) {
    let (code, out, err) = peer.ctl(args);
    let summary = out.rsplit_once(" (").map_or(out.trim(), |(text, _)| text);
    (code, summary.to_owned(), err)
}

#[test]
fn line_with_two_readings_changes_no_pin() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let files = dir.path().join("files");
        std::fs::create_dir(&files).unwrap();
        for name in ["a", "a b"] {
            write(&files, name, name);
        }
        let (_, root, _) = run(peer, &["add", "-r", "-Q", files.to_str().unwrap()]);
        let lines = format!("# cid\n{root}/a b\n{root}/a c\n\"{root}/a\" b\n\"{root}/a b\"\n");
        let list = write(dir.path(), "list", &lines);
        for command in ["add", "rm"] {
            let (code, out, err) = run(peer, &["pin", command, "--from", &list]);
            assert!(code == 2 && out.ends_with(" 1 failed"), "{out} {err}");
            assert!(
                err.contains("line 2") && err.contains("also a path"),
                "{err}"
            );
        }
    });
}

#[test]
fn pins_from_a_file_are_backed_up_and_restored() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(3)).await;
        let dir = tempfile::tempdir().unwrap();
        let mut lines = String::from("# all pins\n");
        for n in 0..6000 {
            writeln!(lines, "{} pin {n}", random_cid()).unwrap();
        }
        writeln!(lines, "{} {}", random_cid(), "n".repeat(256)).unwrap();
        let cids = write(dir.path(), "cids.txt", &lines);
        let add = ["pin", "add", "--from", &cids, "--rmin", "2", "--rmax", "2"];
        // The commands work through any peer.
        let (code, out, err) = run(&cluster.peers[1], &add);
        assert_eq!(
            (code, out.as_str()),
            (2, "6,001 lines: 6,000 accepted, 0 unchanged, 1 failed")
        );
        assert!(err.starts_with("line 6002: "), "{err}");
        assert!(
            err.contains(": the name is longer than 255 characters"),
            "{err}"
        );
        let again = "6,001 lines: 0 accepted, 6,000 unchanged, 1 failed";
        for peer in &cluster.peers {
            assert_eq!(run(peer, &add).1, again);
            let (_, out, _) = run(peer, &[&add[..], &["--name", "x", "--if-absent"]].concat());
            assert_eq!(out, again);
        }

        let file = dir.path().join("pins.ndjson");
        let backup = file.to_str().unwrap();
        let (code, out, err) = run(&cluster.peers[2], &["backup", backup]);
        assert_eq!(code, 0, "{out}{err}");
        assert!(out.starts_with("6,000 pins as of index "), "{out}");
        let mut pins: Vec<String> = std::fs::read_to_string(&file)
            .unwrap()
            .lines()
            .map(str::to_owned)
            .collect();
        assert_eq!(pins.len(), 6000);
        assert!(!dir.path().join("pins.ndjson.partial").exists());

        let removed = write(dir.path(), "some.ndjson", &pins[..100].join("\n"));
        let (code, out, _) = run(&cluster.peers[0], &["pin", "rm", "--from", &removed]);
        assert_eq!(
            (code, out.as_str()),
            (0, "100 lines: 100 unpinned, 0 unchanged, 0 failed")
        );
        let (code, out, _) = run(&cluster.peers[1], &["restore", backup, "--dry-run"]);
        assert_eq!(
            (code, out.as_str()),
            (
                0,
                "6,000 pins in the file: 100 are missing from the cluster, 5,900 are unchanged."
            )
        );
        let (code, out, err) = run(&cluster.peers[1], &["restore", backup]);
        assert_eq!(
            (code, out.as_str()),
            (0, "6,000 lines: 100 restored, 5,900 unchanged, 0 failed"),
            "{err}"
        );
        let (code, restored, err) = cluster.peers[0].ctl(&["backup", "-"]);
        assert_eq!(code, 0, "{err}");
        let mut restored: Vec<String> = restored.lines().map(str::to_owned).collect();
        // Restored pins get new numbers, which determine the order.
        pins.sort();
        restored.sort();
        assert!(pins == restored, "the restored pins differ");
    });
}

/// Prints the time for a million pins.
///
/// ```sh
/// cargo test --release -p ipfs-cluster-tests --test e2e -- --ignored million_pins --nocapture
/// ```
#[test]
#[ignore = "measures the speed of a release build"]
fn million_pins_are_added_within_a_minute() {
    run_test(async {
        const PINS: usize = 1_000_000;
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let dir = tempfile::tempdir().unwrap();
        let mut lines = String::with_capacity(PINS * 60);
        for _ in 0..PINS {
            writeln!(lines, "{}", random_cid()).unwrap();
        }
        let cids = write(dir.path(), "cids.txt", &lines);
        for expected in ["1,000,000 accepted", "1,000,000 unchanged"] {
            let started_at = Instant::now();
            let (code, out, err) = cluster.peers[0].ctl(&["pin", "add", "--from", &cids]);
            println!("{out}");
            assert_eq!(code, 0, "{err}");
            assert!(out.contains(expected), "{out}");
            assert!(started_at.elapsed().as_secs() < 60, "{out}");
        }
    });
}
