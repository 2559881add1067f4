//! The overview warns of a restore that has not brought back everything.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use ipfs_cluster_ctl::files::export::{PINS, RECORDS};
use ipfs_cluster_tests::{Cluster, Peer, Setup, binary, cluster::free_port, http};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::{
    owners::run,
    run_test,
    sites::{directory, with_gateways},
};

const WARNING: &str = "is unfinished";

fn warns(peer: &Peer) -> bool {
    peer.ctl(&["overview"]).1.contains(WARNING)
}

fn start(peer: &Peer, args: &[&str]) -> Child {
    let host = format!("/ip4/127.0.0.1/tcp/{}", peer.rest_port());
    let mut command = Command::new(binary::ctl());
    command
        .env_clear()
        .args(["--host", &host, "restore"])
        .args(args);
    command.stdin(Stdio::piped()).spawn().unwrap()
}

#[test]
fn killed_restore_warns_until_its_repetition() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        for name in ["a", "b"] {
            http::add(peer.rest_port(), &format!("name={name}"), name.as_bytes()).await;
        }
        run(peer, 0, "tenant create alice --max-size 1GB");
        run(peer, 0, &format!("backup {path}/list"));
        run(peer, 0, &format!("backup --content {path}/copy"));

        let mut heir = Cluster::start(Setup::with_peers(2)).await;
        run(&heir.peers[0], 0, &format!("restore --dry-run {path}/copy"));
        assert!(!warns(&heir.peers[0]));
        let mut restore = start(
            &heir.peers[0],
            &["-", "--records", &format!("{path}/list.records")],
        );
        let list = fs::read_to_string(dir.path().join("list")).unwrap();
        writeln!(
            restore.stdin.as_ref().unwrap(),
            "{}",
            list.lines().next().unwrap()
        )
        .unwrap();
        heir.peers[1].wait_for_ctl(&["overview"], WARNING).await;
        heir.peers[1]
            .wait_for_ctl(&["tenant", "ls"], "1.0 GB")
            .await;
        restore.kill().unwrap();
        restore.wait().unwrap();
        heir.peers.iter_mut().for_each(Peer::kill);
        heir.restart_all().await;
        heir.wait_until_connected().await;
        let new = &heir.peers[0];
        run(new, 0, "health ready --wait 2m");
        assert!(warns(new));

        // Neither a part nor another backup has the rest.
        run(peer, 0, &format!("backup --content --name a {path}/part"));
        run(new, 0, &format!("restore {path}/part"));
        let cut = run(new, 1, &format!("restore - --records {path}/list.records"));
        assert!(cut.contains("it has 0 pins, and the backup had 2"), "{cut}");
        run(new, 0, &format!("restore --only-name a {path}/copy"));
        assert!(run(new, 0, &format!("backup {path}/other")).contains(WARNING));
        assert!(run(new, 0, &format!("backup {path}/other")).contains("other.old-"));
        assert!(run(new, 0, &format!("export {path}/export")).contains(WARNING));
        let records = fs::read_to_string(dir.path().join("other.records")).unwrap();
        assert!(!records.contains("restore"), "{records}");
        assert!(run(new, 0, &format!("restore {path}/other")).contains("repeat that restore"));
        assert!(warns(new));
        run(new, 1, "--tenant alice restore --abandon");
        run(new, 0, &format!("restore {path}/list"));
        assert!(!warns(new));
    });
}

#[test]
fn whole_pipe_ends_the_warning_of_a_cut_one() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        for name in ["a", "b"] {
            http::add(peer.rest_port(), &format!("name={name}"), name.as_bytes()).await;
        }
        run(peer, 0, "tenant create alice --max-size 1GB");
        run(peer, 0, &format!("backup {path}/list"));
        let list = fs::read_to_string(dir.path().join("list")).unwrap();
        let (first, records) = (list.lines().next().unwrap(), format!("{path}/list.records"));
        let (array, sites) = (format!("[{first}]"), format!("{path}/list.sites"));
        fs::write(&sites, "{}").unwrap();
        for owner in [&[][..], &["--tenant", "alice"]] {
            // Edited pins and records are accepted, but are not the rest of the backup.
            for (input, flags, code, is_unfinished) in [
                (first, &[][..], 1, true),
                (&array, &[], 1, true),
                (&format!(" {list}"), &[], 0, true),
                (&list, &["--sites", &sites], 0, true),
                (&list, &[], 0, false),
            ] {
                let args = [owner, flags, &["-", "--records", &records]].concat();
                let mut restore = start(peer, &args);
                write!(restore.stdin.take().unwrap(), "{input}").unwrap();
                let result = (restore.wait().unwrap().code(), warns(peer));
                assert_eq!(result, (Some(code), is_unfinished), "{args:?} {input}");
            }
        }
        let mut cut = start(peer, &["--tenant", "alice", "-", "--records", &records]);
        write!(cut.stdin.take().unwrap(), "{first}").unwrap();
        assert!(!cut.wait().unwrap().success() && warns(peer));
        run(peer, 0, &format!("restore {path}/list"));
        assert!(!warns(peer));
        run(peer, 0, "tenant set alice --max-size 2GB");
        let reset = run(
            peer,
            0,
            &format!("restore --overwrite --dry-run {path}/list"),
        );
        assert!(reset.contains("tenants get the quotas"), "{reset}");
    });
}

#[test]
fn refused_restore_warns_until_it_is_abandoned() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        let cid = http::add(peer.rest_port(), "name=a", b"a").await;
        run(peer, 0, &format!("backup {path}/list"));
        run(peer, 0, &format!("backup --content {path}/copy"));
        let heir = Cluster::start(Setup::with_peers(1)).await;
        let new = &heir.peers[0];
        fs::write(dir.path().join("cut"), "").unwrap();
        fs::copy(
            dir.path().join("list.records"),
            dir.path().join("cut.records"),
        )
        .unwrap();
        for (code, restore) in [
            (4, "--replication 2 copy"),
            (4, "--replication 2 --only-name a copy"),
            (1, "cut"),
        ] {
            let (flags, file) = restore.split_at(restore.rfind(' ').map_or(0, |at| at + 1));
            let printed = run(new, code, &format!("restore {flags}{path}/{file}"));
            assert!(printed.contains("restore --abandon"), "{printed}");
            let overview = run(new, 4, "overview --check");
            assert!(
                overview.contains(&format!("/{file}"))
                    && overview.contains("--only-name a") == flags.contains("--only-name a"),
                "{overview}"
            );
            run(new, 1, &format!("restore --abandon {path}/{file}"));
            run(new, 0, "restore --abandon");
            assert!(!warns(new));
        }
        run(new, 1, "restore");
        run(
            peer,
            0,
            "deny add bafkreigawlbrb5yu4bim7kwm2axk7g6barnwe5wfceir52uacugzqtycoi",
        );
        run(peer, 0, &format!("backup --content {path}/copy"));
        run(new, 1, &format!("--tenant typo restore {path}/copy"));
        assert!(!warns(new));
        assert!(!run(new, 0, "pin ls").contains(&cid));
    });
}

#[test]
fn only_the_same_backup_ends_the_warning() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        let cid = http::add(peer.rest_port(), "name=a", b"a").await;
        run(peer, 0, &format!("backup {path}/list"));
        run(peer, 0, &format!("backup --content {path}/copy"));
        let heir = Cluster::start(Setup::with_peers(1)).await;
        let new = &heir.peers[0];
        fs::write(dir.path().join("cut"), "").unwrap();

        // An edited list is not the whole backup.
        run(new, 0, &format!("deny add {cid}"));
        run(new, 2, &format!("restore {path}/list"));
        run(
            new,
            0,
            &format!("restore {path}/cut --records {path}/list.records"),
        );
        assert!(run(new, 4, "overview --check").contains("/list (begun"));
        run(new, 0, &format!("deny rm {cid}"));
        assert_eq!(
            new.ctl(&["--json", "restore", "--abandon"]).1,
            "{\"abandoned\":true}\n"
        );

        // A later run can lack what the refused one has.
        run(new, 4, &format!("restore --replication 2 {path}/copy"));
        run(peer, 0, "pin rm a");
        http::add(peer.rest_port(), "name=b", b"b").await;
        run(peer, 0, &format!("backup --content {path}/copy"));
        run(new, 0, &format!("restore {path}/copy"));
        let overview = run(new, 4, "overview --check");
        let named = overview
            .split_whitespace()
            .find(|word| word.contains("/copy/backups/"))
            .unwrap();
        run(new, 0, &format!("restore {named}"));
        assert!(!warns(new) && run(new, 0, "pin ls").contains(&cid));
    });
}

#[test]
fn copy_that_lacks_a_part_keeps_the_warning() {
    run_test(async {
        let (cluster, heir) = tokio::join!(
            Cluster::start(Setup::with_peers(1)),
            Cluster::start(Setup::with_peers(1))
        );
        let (peer, new) = (&cluster.peers[0], &heir.peers[0]);
        http::add(peer.rest_port(), "name=a", b"a").await;
        run(peer, 0, "tenant create alice --max-size 1GB");
        let copy = peer.dir.join("copy");
        run(peer, 0, &format!("backup --content {}", copy.display()));
        let entries = |dir: &Path| fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
        let restore = |code, flags: &str, dir: &Path| {
            run(new, code, &format!("restore {flags}{}", dir.display()))
        };

        let is_content = |path: &PathBuf| path.to_str().unwrap().contains("/content-");
        let archive = entries(&copy).find(is_content).unwrap();
        fs::rename(&archive, peer.dir.join("away")).unwrap();
        let report = restore(4, "", &copy);
        assert!(report.contains("lacks content of 1 pin") && report.contains("not counted: 1 pin"));
        assert!(warns(new));
        fs::rename(peer.dir.join("away"), &archive).unwrap();
        restore(0, "", &copy);
        assert!(!warns(new));

        // Only the name of its directory has the hash of the records of 0.4.0.
        let written = entries(&copy.join("backups")).next().unwrap();
        let text = fs::read_to_string(written.join(RECORDS)).unwrap();
        let (records, summary) = text.trim_end().rsplit_once('\n').unwrap();
        let mut summary: Value = serde_json::from_str(summary).unwrap();
        let fields = summary.as_object_mut().unwrap();
        for key in ["records", "records_sha256"] {
            fields.remove(key).unwrap();
        }
        let write_run = |name: &str, records: &str| {
            let dir = written.with_file_name(name);
            fs::create_dir(&dir).unwrap();
            fs::copy(written.join(PINS), dir.join(PINS)).unwrap();
            fs::write(dir.join(RECORDS), records).unwrap();
            dir
        };
        let whole = format!("{records}\n{summary}\n");
        let hash = u32::from_be_bytes(Sha256::digest(&whole)[..4].try_into().unwrap());
        let original = write_run(&format!("20260101T000000Z-{hash:08x}"), &whole);
        let edited = write_run("mine", &format!("{summary}\n"));
        run(new, 0, "pin rm a");
        restore(4, "--replication 2 ", &original);
        restore(0, "", &edited);
        assert!(warns(new));
        restore(0, "", &original);
        assert!(!warns(new));
    });
}

#[test]
fn origin_brings_the_content_that_a_backup_lacks() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let copy = dir.path().display();
        run(peer, 0, "tenant create alice --max-size 1GB");
        let reads = [
            ("add -r -n plain DIR", "cat plain/file"),
            ("folder save DIR docs", "cat docs/file"),
            (
                "--tenant alice add -r -n own DIR",
                "--tenant alice cat own/file",
            ),
        ];
        for (store, _) in reads {
            let files = directory(&[("file", store)]);
            run(
                peer,
                0,
                &store.replace("DIR", files.path().to_str().unwrap()),
            );
        }
        run(peer, 0, &format!("backup --content {copy}"));
        for file in fs::read_dir(dir.path()).unwrap().map(Result::unwrap) {
            if file.file_name().to_str().unwrap().starts_with("content-") {
                fs::remove_file(file.path()).unwrap();
            }
        }
        let origin = format!("--origin http://127.0.0.1:{}", peer.gateway_port());
        for has_pins in [false, true] {
            let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "5s");
            let heir = Cluster::start(setup).await;
            let new = &heir.peers[0];
            if has_pins {
                assert!(run(new, 4, &format!("restore {copy}")).contains("--origin"));
                let dry_run = run(new, 4, &format!("restore --dry-run {origin} {copy}"));
                assert!(dry_run.contains("without --dry-run"), "{dry_run}");
                // Tenants do not learn the addresses of the operator.
                let closed = format!("127.0.0.1:{}", free_port());
                let failed = run(new, 4, &format!("restore --origin http://{closed} {copy}"));
                let status = run(new, 0, "--tenant alice --json status own");
                assert!(
                    failed.contains(&closed) && !status.contains(&closed),
                    "{failed}{status}"
                );
                assert!(failed.contains("waiting until the peers have"), "{failed}");
                assert!(warns(new));
            }
            let report = run(new, 0, &format!("restore {origin} {copy}"));
            assert!(report.contains("ask the origins for 3 pins"), "{report}");
            assert!(!warns(new));
            for (store, read) in reads {
                assert_eq!(run(new, 0, read), store);
            }
        }
    });
}

#[test]
fn version_whose_pin_has_no_space_for_an_origin_is_named() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let (copy, files) = (dir.path().display(), directory(&[("file", "text")]));
        let save = format!("--json folder save {} docs", files.path().display());
        let saved = peer.ctl(&Vec::from_iter(save.split(' '))).1;
        let saved: Value = serde_json::from_str(&saved).unwrap();
        run(peer, 0, &format!("backup --content {copy}"));
        fs::remove_file(dir.path().join("content-000001.car")).unwrap();
        let origin = format!("--origin http://127.0.0.1:{}", peer.gateway_port());
        let heir = Cluster::start(Setup::with_peers(1)).await;
        let (new, text) = (&heir.peers[0], "x".repeat(12_270));
        let cid = saved["cid"].as_str().unwrap();
        run(new, 0, &format!("pin add --metadata k={text} {cid}"));
        let failed = run(new, 2, &format!("restore {origin} {copy}"));
        assert!(failed.contains("no space for the origins"), "{failed}");
    });
}

#[test]
fn pin_without_room_for_an_origin_names_a_way() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let (copy, cid) = (dir.path().display(), crate::add(peer, "", b"text").await);
        let text = "x".repeat(12_270);
        run(peer, 0, &format!("pin add --metadata k={text} {cid}"));
        run(peer, 0, &format!("backup --content {copy}"));
        fs::remove_file(dir.path().join("content-000001.car")).unwrap();
        let origin = format!("--origin http://127.0.0.1:{}", peer.gateway_port());
        let heir = Cluster::start(Setup::with_peers(1)).await;
        let new = &heir.peers[0];
        let failed = run(new, 2, &format!("restore {origin} {copy}"));
        assert!(
            failed.contains("no space for the origins") && failed.contains("import FILE"),
            "{failed}"
        );
        let path = format!("/ipfs/{cid}?format=car");
        let car = http::send(peer.gateway_port(), "GET", &path, "", b"").await;
        let file = new.dir.join("content.car");
        fs::write(&file, car.unwrap().body).unwrap();
        run(new, 0, &format!("import {}", file.display()));
        run(new, 0, &format!("restore {copy}"));
        let pin = crate::get(new, &format!("/allocations/{cid}")).await;
        assert_eq!(pin["metadata"]["k"], text);
        assert_eq!(run(new, 0, &format!("cat {cid}")), "text");
    });
}
