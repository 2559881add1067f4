//! Older runs of a backup with content, which alone can bring back a removed pin.

use std::fs;

use ipfs_cluster_tests::{
    Cluster, Setup, corrupt::flip_stored_bit, random_bytes, random_cid, run_test,
};

use crate::{add, export::expect};

#[test]
fn restore_names_the_run_that_has_a_removed_pin() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let dir = temp.path().display();
        let cid = add(peer, "name=photos", b"photos").await;
        expect(peer, 0, &format!("backup --content {dir}"));
        expect(peer, 0, "pin rm photos");
        add(peer, "name=later", b"later").await;
        expect(peer, 0, &format!("backup --content {dir}"));
        let text = expect(peer, 1, &format!("restore --only-name typo {dir}"));
        assert!(text.contains("no other run has it"), "{text}");
        for flags in ["--only-name photos".to_owned(), format!("--only {cid}")] {
            let text = expect(peer, 1, &format!("restore {flags} {dir}"));
            let run = text.split_once("run that has it: ").expect(&text).1.trim();
            expect(peer, 0, &format!("restore {flags} {run}"));
            assert_eq!(expect(peer, 0, "cat photos"), "photos");
            expect(peer, 0, "pin rm photos");
        }
    });
}

#[test]
fn check_covers_older_runs() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let dir = temp.path().display();
        let cid = add(peer, "name=photos", b"photos").await;
        expect(peer, 0, &format!("backup --content {dir}"));
        let mut runs = fs::read_dir(temp.path().join("backups")).unwrap();
        let run = runs.next().unwrap().unwrap().path();
        expect(peer, 0, "pin rm photos");
        add(peer, "name=later", b"later").await;
        expect(peer, 0, &format!("backup --content {dir}"));
        let text = expect(peer, 1, &format!("backup --check {}", run.display()));
        assert!(text.contains("check all runs"), "{text}");
        // Neither an interrupted run nor the directory of a file server is a run.
        for name in [".partial", "@eaDir"] {
            fs::create_dir(run.with_file_name(name)).unwrap();
        }
        fs::write(run.with_file_name(".partial").join("pins.ndjson"), "").unwrap();
        let check = |code| expect(peer, code, &format!("backup --check {dir}"));
        assert!(check(0).contains("The backup is complete"));

        fs::remove_file(temp.path().join("content-000001.car")).unwrap();
        expect(peer, 0, &format!("backup --content {dir}"));
        assert!(check(4).contains("the run lacks content of 1 pin"));
        // Version 0.4 wrote no such file.
        fs::remove_file(run.join("missing")).unwrap();
        assert!(check(4).contains("the run lacks content of 1 pin"));
        fs::write(run.join("missing"), "photos").unwrap();
        assert!(check(4).contains("one CID per line"));
        fs::write(run.join("missing"), "\u{feff}All\r\n").unwrap();
        let text = check(0);
        assert!(text.contains(&format!("warning: {cid} photos")), "{text}");
        assert!(text.contains("Other runs lack content of 1 pin"), "{text}");

        let records = run.join("pins.ndjson.records");
        fs::write(&records, fs::read_to_string(&records).unwrap() + "\n").unwrap();
        assert!(check(4).contains("pins.ndjson.records: the file was cut off"));

        fs::write(run.join("pins.ndjson"), "").unwrap();
        let text = check(4);
        assert!(text.contains("unreadable in 1 other run"), "{text}");
        let text = expect(peer, 1, &format!("restore --only-name photos {dir}"));
        assert!(text.contains("is unreadable"), "{text}");
        fs::remove_dir_all(run).unwrap();
        add(peer, "name=last", b"last").await;
        expect(peer, 0, &format!("backup --content {dir}"));
        assert!(!temp.path().join("backups/.partial").exists());
        assert!(check(0).contains("The backup is complete"));
    });
}

#[test]
fn incomplete_run_excuses_only_the_pins_that_it_lacked() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let (dir, bytes, unknown) = (temp.path().display(), random_bytes(1000), random_cid());
        add(peer, "name=photos", &bytes).await;
        expect(peer, 0, &format!("pin add --no-status {unknown}"));
        expect(peer, 4, &format!("backup --content {dir}"));
        expect(peer, 0, "pin rm photos");
        expect(peer, 0, &format!("pin rm {unknown}"));
        expect(peer, 0, &format!("backup --content {dir}"));
        expect(peer, 0, &format!("backup --check {dir}"));
        let text = expect(peer, 1, &format!("restore --only {unknown} {dir}"));
        assert!(text.contains("may lack its content"), "{text}");

        flip_stored_bit(temp.path(), &bytes[500..532]);
        let text = expect(peer, 0, &format!("backup --content --repair {dir}"));
        assert!(
            text.contains("older runs") && !text.contains("is gone"),
            "{text}"
        );
        let text = expect(peer, 4, &format!("backup --check {dir}"));
        assert!(text.contains("the run lacks content of 1 pin"), "{text}");
    });
}

#[test]
fn check_tells_a_direct_pin_from_a_recursive_one() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let (dir, bytes) = (temp.path().display(), random_bytes(600_000));
        let cid = add(peer, "", &bytes).await;
        for mode in ["direct", "recursive"] {
            expect(peer, 0, &format!("pin rm {cid}"));
            expect(peer, 0, &format!("pin add --wait --mode {mode} {cid}"));
            expect(peer, 0, &format!("backup --content {dir}"));
        }
        expect(peer, 0, &format!("pin rm {cid}"));
        expect(peer, 0, &format!("backup --content {dir}"));
        fs::remove_file(temp.path().join("content-000002.car")).unwrap();
        let text = expect(peer, 4, &format!("backup --check {dir}"));
        assert!(text.contains("unreadable in 1 other run"), "{text}");
    });
}
