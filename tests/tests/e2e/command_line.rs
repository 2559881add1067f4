//! The command line as people use it: names, tables, one form of JSON, backups and a saved connection.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use ipfs_cluster_tests::{Cluster, Peer, Setup, binary, random_cid, tenants::start_with_login};
use serde_json::Value;

use crate::{
    add, get,
    owners::{assert_prints, run},
    run_test,
};

/// Returns the output of a command on a terminal with this number of columns.
fn on_terminal(peer: &Peer, columns: usize, command: &str) -> String {
    let (ctl, port) = (binary::ctl(), peer.rest_port());
    let line = format!(
        "stty cols {columns} rows 40; '{}' --host 127.0.0.1:{port} {command} 2>/dev/null",
        ctl.display()
    );
    let output = Command::new("script")
        .args(["-qec", &line, "/dev/null"])
        .env("NO_COLOR", "1")
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap().replace('\r', "");
    assert!(output.status.success(), "{command}: {text}");
    assert!(
        text.lines().all(|line| line.chars().count() <= columns),
        "{text}"
    );
    text
}

#[test]
fn unique_name_stands_for_its_cid() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let cid = add(peer, "name=survey", b"answers").await;
        assert_eq!(run(peer, 0, "cat survey"), "answers");
        assert_eq!(run(peer, 0, "get survey -o -"), "answers");
        assert_prints(peer, 0, "status survey", &[&cid]);
        run(peer, 0, "key gen blog");
        run(peer, 0, "name publish --key blog survey");
        assert_prints(peer, 0, "name ls", &[&cid]);
        run(peer, 0, "key rm --force blog");
        assert_prints(
            peer,
            1,
            "cat other",
            &["no folder or pin is named \"other\""],
        );
        let second = add(peer, "name=survey", b"more answers").await;
        for command in ["cat survey", "pin rm survey"] {
            assert_prints(
                peer,
                1,
                command,
                &["several pins have the name", "pin ls --name"],
            );
        }
        run(peer, 0, &format!("pin set --name later {second}"));
        run(peer, 0, "pin rm survey later");
        // A name selects no row of the same CID with another name.
        add(peer, "name=junk", b"answers").await;
        run(peer, 0, "pin rm junk");
        assert_prints(peer, 0, "trash empty --yes junk", &["1 pin deleted"]);
        assert_prints(peer, 0, "trash restore survey", &["1 stored"]);
        assert_eq!(run(peer, 0, "pin ls -q"), format!("{cid}\n"));

        let dir = peer.dir.join("docs");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("file"), "text").unwrap();
        run(peer, 0, &format!("folder save {} docs", dir.display()));
        assert_prints(peer, 1, "pin rm docs", &["a folder or a site"]);
        // A name never means one thing for reads and another for writes.
        add(peer, "name=docs/file", b"other").await;
        assert_eq!(run(peer, 0, "cat docs/file"), "text");
        assert_prints(peer, 1, "pin rm docs/file", &["can also mean a path in"]);
        add(peer, "name=2026/report", b"report").await;
        assert_eq!(run(peer, 0, "cat 2026/report"), "report");
        let unknown = ["other: no pin has this name", "1 failed"];
        assert_prints(peer, 2, "pin rm 2026/report other", &unknown);
    });
}

#[test]
fn name_of_a_pin_never_selects_a_version() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        run(peer, 0, "tenant create acme");
        for (owner, text) in [("", "first"), ("--tenant acme ", "other")] {
            let dir = peer.dir.join(text);
            fs::create_dir(&dir).unwrap();
            let (path, save) = (
                dir.display(),
                format!("{owner}folder save {} docs", dir.display()),
            );
            fs::write(dir.join("file"), text).unwrap();
            run(peer, 0, &save);
            let add = format!("{owner}add -rQ --name snap {path}");
            let cid = run(peer, 0, &add);
            run(peer, 0, &format!("{owner}pin rm snap"));
            run(peer, 0, &add);
            fs::write(dir.join("file"), "second").unwrap();
            run(peer, 0, &save);
            run(peer, 1, &format!("{owner}pin rm docs"));
            let unpin = format!("{owner}pin rm {}", cid.trim());
            run(peer, 0, &unpin);
            assert_prints(peer, 2, &unpin, &["folder rm docs@1"]);
            assert_eq!(run(peer, 0, &format!("{owner}cat docs@1/file")), text);
            let remove = |version| format!("{owner}folder rm docs@{version}");
            assert_prints(peer, 2, &remove("2"), &["it is the newest one"]);
            assert_prints(peer, 1, &remove(""), &["use a number"]);
            assert_prints(
                peer,
                0,
                &remove("1"),
                &["removed version 1 of docs", "trash restore"],
            );
            run(peer, 0, &format!("{owner}add -rQ --name docs@1 {path}"));
            assert_prints(peer, 2, &format!("{owner}ls docs@1"), &["has no version 1"]);
            run(peer, 0, &format!("{owner}add -rQ --name docs@home {path}"));
            assert_prints(peer, 0, &format!("{owner}ls docs@home"), &["file"]);
        }
    });
}

#[test]
fn restore_leaves_the_latest_version_of_a_folder_the_newest() {
    run_test(async {
        let clusters = (
            Cluster::start(Setup::with_peers(1)).await,
            Cluster::start(Setup::with_peers(1)).await,
        );
        let (peer, heir) = (&clusters.0.peers[0], &clusters.1.peers[0]);
        let (dir, root) = (peer.dir.join("docs"), peer.dir.display());
        fs::create_dir(&dir).unwrap();
        for (text, keep) in [("first", "1"), ("second", "all")] {
            fs::write(dir.join("file"), text).unwrap();
            run(
                peer,
                0,
                &format!("folder save --keep {keep} {root}/docs docs"),
            );
            run(peer, 0, &format!("backup {root}/{text}.ndjson"));
            run(peer, 0, &format!("backup --content {root}/{text}"));
            run(heir, 0, &format!("restore {root}/{text}"));
            assert_eq!(run(heir, 0, "cat docs/file"), text);
        }
        assert_eq!(run(heir, 0, "folder ls"), run(peer, 0, "folder ls"));
        for peer in [peer, heir] {
            run(peer, 0, &format!("restore --overwrite {root}/first.ndjson"));
            run(peer, 0, "folder set --keep 1 docs");
            assert_eq!(run(peer, 0, "cat docs/file"), "second");
        }
        // The histories part, and the backup gets ahead.
        for (peer, text) in [(heir, "own"), (peer, "third"), (peer, "fourth")] {
            fs::write(dir.join("file"), text).unwrap();
            run(peer, 0, &format!("folder save {root}/docs docs"));
        }
        run(peer, 0, &format!("backup --content {root}/other"));
        let (code, report, _) = heir.ctl(&["restore", &format!("{root}/other")]);
        assert!(code != 0 && report.contains("folder rm"), "{report}");
        assert_eq!(run(heir, 0, "cat docs/file"), "own");
        run(peer, 0, &format!("backup {root}/other.ndjson"));
        let rehearsal = format!("restore --dry-run {root}/other.ndjson");
        assert_prints(heir, 2, &rehearsal, &["another history"]);
        let restore = format!("restore {root}/other");
        assert_prints(heir, 4, &restore, &["0 of 1 folders restored"]);
    });
}

#[test]
fn content_stays_until_its_last_name_is_unpinned() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        run(peer, 0, "tenant create acme");
        // A large upload takes other requests.
        for (owner, bytes) in [("", 5), ("", 5_000_000), ("--tenant acme ", 5)] {
            let path = peer.dir.join("file");
            fs::write(&path, vec![7; bytes]).unwrap();
            let add = |flags| format!("{owner}add -Q {flags}{}", path.display());
            let cid = run(peer, 0, &add("--name a "));
            let renamed = r#"the pin "a" has the same content, and is now named "b""#;
            assert_prints(peer, 0, &add("--name b "), &[renamed]);
            let kept = r#"the pin "b" has the same content, and keeps its name"#;
            assert_prints(peer, 0, &add(""), &[kept]);
            let repin = format!("{owner}pin add --no-status --name c {}", cid.trim());
            assert_prints(peer, 0, &repin, &[r#"also keeps the name "b""#]);
            let found = run(peer, 0, &format!("{owner}pin ls -q --name a"));
            assert_eq!(found, cid);
            let shown = on_terminal(peer, 300, &format!("{owner}pin ls c"));
            assert!(shown.contains("also named: a"), "{shown}");
            let listed = run(peer, 0, &format!("{owner}--json pin ls {}", cid.trim()));
            assert!(listed.contains(r#""metadata":null"#), "{listed}");
            let rm = |names| format!("{owner}pin rm {names}");
            assert_prints(peer, 0, &rm("c c --dry-run"), &["1 would be kept"]);
            assert_prints(
                peer,
                0,
                &rm("a b c file --dry-run"),
                &["4 would be unpinned"],
            );
            assert_prints(
                peer,
                1,
                &format!("{owner}pin set a --name z"),
                &["further name"],
            );
            assert_prints(peer, 0, &rm("c"), &["stays pinned: it also has the name"]);
            assert_prints(peer, 1, &rm("c"), &["no pin is named"]);
            assert_prints(peer, 0, &rm("b file"), &["2 kept"]);
            assert_eq!(run(peer, 0, &format!("{owner}cat a")).len(), bytes);
            assert_prints(peer, 0, &rm("a"), &["undo within 7 days"]);
            assert_eq!(run(peer, 0, &format!("{owner}pin ls -q")), "");
        }
    });
}

#[test]
fn expiry_under_a_name_spares_the_other_names() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let path = peer.dir.join("file");
        fs::write(&path, "same").unwrap();
        let cid = add(peer, "name=keep&replication=2", b"same").await;
        let brief = add(peer, "name=brief&replication=1&expire-in=1h", b"other").await;
        let (flags, path) = ("--name tmp --expire-in 1h --replication 2", path.display());
        for (command, text) in [
            (
                format!("pin add {flags} {cid}"),
                "keeps its longer lifetime",
            ),
            (
                format!("pin add {flags} {cid} {cid}"),
                "keeps its longer lifetime",
            ),
            (format!("add --replace {flags} {path}"), cid.as_str()),
            (format!("pin update {brief} {cid}"), cid.as_str()),
        ] {
            assert_prints(peer, 0, &command, &[text]);
            assert_prints(peer, 0, "pin ls keep", &["Exp: ∞", "Factor: 2--2"]);
        }
        for name in ["", "--name tmp "] {
            for cids in [cid.clone(), format!("{cid} {cid}")] {
                let command = format!("pin add {name}--expire-in 1h --replication 1 {cids}");
                assert_prints(
                    peer,
                    0,
                    &command,
                    &["keeps its longer lifetime and its copies"],
                );
                assert_prints(peer, 0, "pin ls keep", &["Exp: ∞", "Factor: 2--2"]);
            }
        }
        assert_prints(
            peer,
            1,
            "pin set --expire-in 1h tmp",
            &["would get an expiry"],
        );
        run(peer, 0, &format!("pin set --expire-in 1h {cid}"));
        run(peer, 0, "pin set --expire-in 2h tmp");
    });
}

#[test]
fn commands_with_one_name_spare_the_other_one() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        add(peer, "name=a&replication=2", b"same").await;
        let cid = add(peer, "name=b&replication=2", b"same").await;
        assert_prints(peer, 0, "pin ls --name a", &["| a |"]);
        assert_prints(peer, 0, "pin rm --dry-run a", &[r#"under "b""#]);
        assert_prints(peer, 1, "pin set --replication 1 a", &["fewer copies"]);
        run(peer, 0, "pin set --replication 2 a");
        let new = add(peer, "no-pin=true", b"new").await;
        let update = format!("pin update --no-status a {new}");
        assert_prints(peer, 0, &update, &["| a |"]);
        let list = peer.dir.join("list.txt");
        fs::write(&list, format!("{cid} x\n{cid} x\n")).unwrap();
        let unknown = format!("pin rm --from {}", list.display());
        assert_prints(&cluster.peers[1], 0, &unknown, &["2 kept"]);
        for (name, text) in [
            ("a", r#"under "b""#),
            ("a", r#"under "b""#),
            ("b", "1 lines: 1 "),
            ("b", "1 unchanged"),
        ] {
            fs::write(&list, format!("{cid} {name}\n")).unwrap();
            for flag in ["--dry-run ", ""] {
                let remove = format!("pin rm {flag}--from {}", list.display());
                assert_prints(peer, 0, &remove, &[text]);
            }
        }
    });
}

#[test]
fn list_that_does_not_tell_the_name_removes_no_pin_with_several() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        add(peer, "name=a", b"same").await;
        let cid = add(peer, "name=b", b"same").await;
        let list = peer.dir.join("list.csv");
        let remove = format!("pin rm --from {}", list.display());
        for (heading, name) in [("Label", "a"), ("Name", "")] {
            let single = add(peer, "name=single", b"other").await;
            fs::write(&list, format!("CID,{heading}\n{cid},{name}\n{single},\n")).unwrap();
            for command in [format!("{remove} --dry-run"), remove.clone()] {
                assert_prints(peer, 2, &command, &["it has several names", "2 lines: 1 "]);
            }
        }
        let (listed, synced) = (add(peer, "", b"listed").await, peer.dir.join("synced.txt"));
        fs::write(&synced, format!("{listed} keep\n")).unwrap();
        run(peer, 0, &format!("pin sync --yes {}", synced.display()));
        run(peer, 0, &format!("pin set --metadata k=v {listed}"));
        let expire = "pin set --where-metadata k=v --expire-in 1h --yes";
        assert_prints(peer, 1, expire, &["would get an expiry"]);
        run(peer, 0, &format!("pin add --name own {listed}"));
        fs::write(&list, format!("CID,Label\n{listed},own\n")).unwrap();
        assert_prints(peer, 2, &remove, &["it has several names"]);
        run(peer, 0, &format!("pin rm {listed}"));
        let others = format!("{}\n", random_cid()).repeat(10_000);
        fs::write(&list, format!("{cid} a\n{others}{cid} b\n")).unwrap();
        let dry_run = format!("{remove} --dry-run");
        assert_prints(peer, 0, &dry_run, &["may remove all of its names"]);
        fs::write(&list, format!("CID,Label\n{cid},a\n")).unwrap();
        assert_prints(peer, 0, &format!("{remove} --columns 1"), &["1 lines: 1 "]);
        assert_eq!(run(peer, 0, "pin ls"), "");
    });
}

#[test]
fn name_of_an_earlier_request_of_a_tenant_stands_for_its_pin() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (cid, file) = (add(peer, "", b"same").await, peer.dir.join("pins.ndjson"));
        run(peer, 0, "tenant create acme");
        run(peer, 0, &format!("--tenant acme pin add --name old {cid}"));
        run(peer, 0, &format!("backup {}", file.display()));
        run(peer, 0, "--tenant acme pin rm old");
        run(peer, 0, &format!("--tenant acme pin add --name new {cid}"));
        run(peer, 0, &format!("restore {}", file.display()));
        for name in ["old", "new"] {
            assert_eq!(run(peer, 0, &format!("--tenant acme cat {name}")), "same");
        }
        // A name that is gone leaves a version as it is.
        fs::create_dir(peer.dir.join("docs")).unwrap();
        fs::write(peer.dir.join("docs/file"), "text").unwrap();
        let docs = peer.dir.join("docs").display().to_string();
        run(peer, 0, &format!("--tenant acme folder save {docs} docs"));
        let version = run(peer, 0, "pin ls -q --name docs");
        fs::write(&file, format!("{} gone\n", version.trim())).unwrap();
        let remove = format!("--tenant acme pin rm --from {}", file.display());
        assert_prints(peer, 0, &remove, &["1 kept"]);
    });
}

#[test]
fn names_of_backups_and_lists_join_those_of_a_pin() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let [file, list] = ["pins.ndjson", "list.txt"].map(|name| peer.dir.join(name));
        let cid = add(peer, "", b"same").await;
        run(peer, 0, "tenant create acme");
        for name in ["x", "y"] {
            run(
                peer,
                0,
                &format!("--tenant acme pin add --name {name} {cid}"),
            );
        }
        run(peer, 0, &format!("backup {}", file.display()));
        run(peer, 0, &format!("pin rm {cid}"));
        run(peer, 0, "--tenant acme pin rm y");
        fs::write(&list, format!("{cid} a\n{cid} b\n")).unwrap();
        let report = run(peer, 0, &format!("import {}", list.display()));
        assert!(!report.contains("not taken"), "{report}");
        run(peer, 0, &format!("restore {}", file.display()));
        let named = get(peer, &format!("/allocations/{cid}?names=true")).await;
        assert_eq!(named["metadata"]["also-named:b"], "1");
        assert_prints(
            peer,
            0,
            "--tenant acme pin rm x",
            &[r#"it also has the name "y""#],
        );
        run(peer, 0, "--tenant acme pin rm y");
        assert_prints(peer, 0, "pin explain b", &[r#"under "a", "b", no name"#]);
        assert_prints(peer, 1, "pin set --expire-in 1h a", &["other names"]);
        run(peer, 0, &format!("pin rm {cid}"));
        run(peer, 0, "trash restore b");
        assert_prints(peer, 0, "pin rm a", &[r#"it also has the name "b""#]);
        assert_prints(peer, 0, "pin rm b", &["also stored without a name"]);
    });
}

#[test]
fn only_the_unpin_of_a_cid_deletes_a_version_of_a_site() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[1];
        let old = add(peer, "name=old", b"first").await;
        add(peer, "name=new", b"second").await;
        run(peer, 0, "site set example.org old");
        run(peer, 0, "site set example.org new");
        let kept = "stays pinned: it is version 1 of example.org";
        assert_prints(peer, 0, "pin rm old --dry-run", &[kept]);
        assert_prints(peer, 0, "pin rm old", &[kept]);
        add(peer, "name=old", b"first").await;
        assert_prints(
            peer,
            2,
            "pin rm old typo",
            &[kept, "typo: no pin has this name"],
        );
        let planned = ["would delete version 1 of site example.org"];
        assert_prints(peer, 0, &format!("pin rm --dry-run {old}"), &planned);
        let deleted = "deleted version 1 of site example.org";
        assert_prints(peer, 0, &format!("pin rm {old}"), &[deleted]);
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires script of util-linux")]
fn table_of_pins_tells_versions_apart() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, folder) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        for text in ["one", "two"] {
            fs::write(folder.path().join("file"), text).unwrap();
            let save = format!("folder save {} work", folder.path().display());
            run(peer, 0, &save);
        }
        let table = on_terminal(peer, 120, "pin ls");
        assert!(
            table.contains("work@1 ") && table.contains("work@2 "),
            "{table}"
        );
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires script of util-linux")]
fn terminal_gets_tables_and_json_has_one_form() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let cid = add(
            peer,
            &format!("name={}", "long-".repeat(30)),
            &[7; 2_000_000],
        )
        .await;
        add(peer, "name=a%1B%5B2J%E2%80%AEb", b"escape").await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        for (columns, command, texts) in [
            (
                120,
                "pin ls",
                &["NAME", "2.0 MB", &cid, "a [2J b", "\n2 pins, 2.0 MB\n"][..],
            ),
            (
                60,
                "status",
                &["long-long-", "2 pinned", "\n2 pins, 2.0 MB\n"],
            ),
            (80, "peers ls", &["peer2", "\n2 peers, "]),
            (120, &format!("pin rm {cid}"), &[]),
            (
                80,
                "ipfs gc",
                &["REMOVED BLOCKS", " removed, 855 kB freed\n"],
            ),
        ] {
            let text = on_terminal(peer, columns, command);
            assert!(texts.iter().all(|part| text.contains(part)), "{text}");
        }
        run(peer, 0, "key gen blog");
        for (command, lines) in [
            ("pin ls", 1),
            ("peers ls", 2),
            ("key ls", 1),
            ("health metrics", 4),
            ("site ls", 0),
            ("overview", 1),
            ("health ready", 1),
            ("health graph", 1),
        ] {
            let text = run(peer, 0, &format!("{command} --json"));
            let objects = text
                .lines()
                .map(|line| serde_json::from_str::<Value>(line).unwrap());
            assert_eq!(
                objects.filter(Value::is_object).count(),
                lines,
                "{command}: {text}"
            );
        }
    });
}

#[test]
fn restore_takes_each_kind_of_backup() {
    run_test(async {
        let (old, new) = tokio::join!(
            Cluster::start(Setup::with_peers(1)),
            Cluster::start(Setup::with_peers(1))
        );
        let (old, new) = (&old.peers[0], &new.peers[0]);
        let (first, second) = (
            add(old, "name=a", b"first").await,
            add(old, "name=b", b"second").await,
        );
        let [copy, list] = ["copy", "list"].map(|name| old.dir.join(name).display().to_string());
        run(old, 0, &format!("backup --content {copy}"));
        run(old, 0, &format!("backup --check {copy}"));
        run(old, 0, &format!("backup {list}"));
        assert_prints(old, 1, &format!("backup {copy}"), &["add --content"]);
        assert_prints(
            new,
            1,
            &format!("restore --only-name a {list}"),
            &["with content"],
        );

        assert_prints(
            new,
            1,
            &format!("restore {copy}/manifest.json"),
            &[&format!("restore {copy}`")],
        );
        assert_prints(
            new,
            1,
            &format!("restore {list}.records"),
            &[&format!("restore {list}`")],
        );

        run(new, 0, &format!("restore --dry-run {copy}"));
        run(
            new,
            0,
            &format!("restore --only-name a --replication 1 {copy}"),
        );
        assert_prints(new, 0, "pin ls", &["Repl. Factor: 1--1"]);
        assert_eq!(run(new, 0, "pin ls -q"), format!("{first}\n"));
        run(new, 0, &format!("restore {copy}"));
        assert_eq!(run(new, 0, &format!("cat {second}")), "second");
        run(new, 0, &format!("restore {list}"));

        // The name gets other content.
        let named = old.dir.join("named").display().to_string();
        run(old, 0, &format!("backup --content {named} a"));
        run(old, 0, "pin rm a");
        run(old, 0, "pin set --name a b");
        run(old, 0, &format!("backup --content {named} a"));
        let restore = format!("restore --only a {copy}");
        assert_prints(old, 1, &restore, &["--only-name"]);

        let dir = old.dir.join("docs");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("file"), "text").unwrap();
        run(old, 0, &format!("folder save {} docs", dir.display()));
        let listed = old.dir.join("listed");
        fs::write(&listed, run(old, 0, "pin ls --json")).unwrap();
        let restore = format!("restore {}", listed.display());
        assert_prints(new, 0, &restore, &["pass to the operator"]);
    });
}

#[test]
fn saved_login_goes_only_to_the_saved_host() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let ctl = |token: &str, command: &str| {
            let mut program = Command::new(binary::ctl());
            program
                .env_clear()
                .env("HOME", &peer.dir)
                .env("IPFS_CLUSTER_TOKEN", token);
            let output = program.args(command.split(' ')).output().unwrap();
            (
                output.status.code().unwrap(),
                String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
            )
        };
        let host = format!("--host http://127.0.0.1:{}", peer.rest_port());
        let (save, file) = (
            format!("connection save {host}"),
            peer.dir.join(".config/ipfs-cluster/connection.json"),
        );
        assert_eq!((ctl("wrong", &save).0, file.exists()), (2, false));
        let (code, shown) = ctl(&operator.0, &save);
        assert!(code == 0 && !shown.contains(&operator.0), "{shown}");
        assert_eq!(
            fs::metadata(&file).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(ctl(&operator.0, "connection save"), (0, shown));
        assert_eq!(ctl("", "token ls").0, 0);
        assert_eq!(ctl("", &format!("token ls {host}")).0, 2);
        assert_eq!(ctl("wrong", "token ls").0, 2);

        fs::write(&file, r#"{"Token": "a"}"#).unwrap();
        assert!(ctl("", "token ls").1.contains("connection rm"));
        for command in ["backup", "export"] {
            let (_, output) = ctl("", &format!("{command} --check missing"));
            assert!(!output.contains("connection"), "{output}");
        }
        assert_eq!((ctl("", "connection rm").0, file.exists()), (0, false));
    });
}

#[test]
fn upload_without_quorum_prints_no_cid() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let file = cluster.peers[0].dir.join("file");
        fs::write(&file, "content").unwrap();
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "3 of 3 voters")
            .await;
        cluster.peers[1..].iter_mut().for_each(Peer::kill);
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "Quorum: lost")
            .await;
        let (code, out, error) = cluster.peers[0].ctl(&["add", file.to_str().unwrap()]);
        assert!(
            code == 2 && !out.contains("added") && error.contains("quorum"),
            "{out}{error}"
        );
        assert_prints(&cluster.peers[0], 2, "pin rm name", &["quorum"]);
    });
}
