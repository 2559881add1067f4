//! The command line as people use it: names, backups and a saved connection.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use ipfs_cluster_tests::{Cluster, Peer, Setup, binary, tenants::start_with_login};
use serde_json::{Value, json};

use crate::{
    add,
    owners::{assert_prints, run},
    run_test,
};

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
        fs::write(dir.join("more"), "text").unwrap();
        run(peer, 0, &format!("folder save {} docs", dir.display()));
        let newest = run(peer, 0, "pin ls -q docs@2");
        for command in ["status", "recover", "pin ls", "pin explain"] {
            let texts = [
                "only the newest version of this folder, docs@2",
                newest.trim(),
            ];
            assert_prints(peer, 0, &format!("{command} docs"), &texts);
        }
        assert_prints(peer, 0, "verify docs", &["docs@2", "Whole: 1 copy"]);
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
fn sites_and_names_take_versions_and_paths() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let page = dir.path().join("www");
        fs::create_dir(&page).unwrap();
        fs::write(page.join("index.html"), "first").unwrap();
        run(
            peer,
            0,
            &format!("folder save {} docs", dir.path().display()),
        );
        let root = run(peer, 0, "pin ls -q docs@1");
        run(peer, 0, "key gen blog");
        run(peer, 0, "name publish --key blog docs@1");
        assert_prints(peer, 0, "name ls", &[root.trim()]);
        run(peer, 0, &format!("pin add --name other {}", root.trim()));
        let (code, _, err) = peer.ctl(&["site", "set", "a.test", "docs"]);
        assert!(
            code == 1 && err.contains("NAME@latest") && !err.contains("folder rm"),
            "{err}"
        );
        run(peer, 0, "site set a.test docs@1/www");
        assert_prints(peer, 0, "site ls", &[&format!("{}/www", root.trim())]);
        assert_prints(
            peer,
            1,
            "site set a.test typo",
            &["no pin is named \"typo\""],
        );
    });
}

#[test]
fn ended_versions_do_not_hide_their_folder() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        for number in 1..=3 {
            fs::write(dir.path().join("file"), number.to_string()).unwrap();
            run(
                peer,
                0,
                &format!("folder save {} docs", dir.path().display()),
            );
        }
        for number in 1..=2 {
            run(peer, 0, &format!("key gen k{number}"));
            run(
                peer,
                0,
                &format!("name publish --key k{number} docs@{number}"),
            );
            run(peer, 0, &format!("folder rm docs@{number}"));
        }
        assert_prints(
            peer,
            1,
            "name publish --key k1 docs",
            &["which has versions"],
        );
    });
}

#[test]
fn rules_take_names_but_no_unpin_without_an_undo() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let cid = add(peer, "name=leak", b"secret").await;
        assert_prints(peer, 1, "deny add --unpin leak", &["has no undo", &cid]);
        assert_prints(
            peer,
            2,
            "deny add typo",
            &["no pin is named \"typo\"", "/ipns/NAME"],
        );
        add(peer, "name=ipns/a.test", b"other").await;
        let long = "dir/a:".repeat(10);
        add(peer, &format!("name={long}"), b"long").await;
        run(peer, 0, &format!("deny check {long}"));
        run(peer, 0, "deny check leak");
        assert_prints(peer, 0, "deny add leak ipns/a.test", &[&cid]);
        run(peer, 4, &format!("deny check {cid}"));
        run(peer, 4, "deny check /ipns/a.test");
        run(peer, 0, "deny rm leak");
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a%20b?"), "text").unwrap();
        run(
            peer,
            0,
            &format!("folder save {} docs", dir.path().display()),
        );
        run(peer, 0, "deny add docs/a%20b?");
        assert_prints(peer, 1, "deny add --unpin docs/a", &["omit --unpin"]);
        add(peer, "name=docs/a", b"hidden").await;
        assert_prints(peer, 2, "deny add docs/a", &["can also mean a path"]);
        let root = run(peer, 0, "pin ls -q docs@1");
        run(
            peer,
            4,
            &format!("deny check /ipfs/{}/a%2520b%3F", root.trim()),
        );
        assert_eq!(run(peer, 0, "cat leak"), "secret");
    });
}

#[test]
fn deployment_warns_of_fewer_copies() {
    run_test(async {
        let setup = Setup::with_peers(2)
            .with_env("CLUSTER_REPLICATIONFACTORMIN", "1")
            .with_env("CLUSTER_REPLICATIONFACTORMAX", "1");
        let cluster = Cluster::start(setup).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let deploy = |text: &str, flags: &[&str]| {
            fs::write(dir.path().join("index.html"), text).unwrap();
            let args = [
                &["site", "deploy", dir.path().to_str().unwrap(), "a.test"],
                flags,
            ];
            let (code, _, notes) = peer.ctl(&args.concat());
            assert_eq!(code, 0, "{notes}");
            notes.contains("fewer copies")
        };
        assert!(!deploy("first", &["--replication", "-1"]));
        assert!(!deploy("second", &["--replication", "1"]));
        assert!(!deploy("third", &["--replication", "-1"]));
        assert!(deploy("fourth", &[]));
        assert!(!deploy("fifth", &[]));
    });
}

#[test]
fn limit_lists_the_newest_pins_of_any_pattern() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        for name in ["f2", "f1", "other", "f4", "f3"] {
            add(peer, &format!("name={name}"), name.as_bytes()).await;
        }
        for command in [&["pin", "ls"][..], &["status"]] {
            let page = |flags: &[&str]| {
                let args = [command, &["--json", "--name", "f*", "--limit", "3"], flags];
                let (_, lines, note) = peer.ctl(&args.concat());
                let pins = lines
                    .lines()
                    .map(|line| serde_json::from_str::<Value>(line).unwrap());
                (Value::from_iter(pins.map(|pin| pin["name"].clone())), note)
            };
            let (names, note) = page(&[]);
            assert_eq!(names, json!(["f3", "f4", "f1"]));
            let cursor = note.trim().rsplit(' ').next().unwrap();
            assert_eq!(page(&["--cursor", cursor]).0, json!(["f2"]));
        }
        for command in ["pin ls", "pin ls f1", "pin ls --name f1"] {
            assert_prints(peer, 0, &format!("{command} --json"), &[r#""size":10}"#]);
            assert!(!run(peer, 0, &format!("{command} --enc json")).contains("\"size\""));
        }
    });
}

#[test]
fn wait_for_a_missing_peer_names_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let host = format!("/unix{}/missing", dir.path().display());
    let ready =
        |flags: &[&str]| binary::run_ctl(&host, &[&["health", "ready", "--wait"], flags].concat());
    let (code, _, notes) = ready(&["--wait-timeout", "1ms"]);
    assert!(code == 62 && notes.starts_with("waiting: "), "{notes}");
    assert_eq!(
        [ready(&["1ms"]).0, ready(&["1s", "--wait-timeout", "1s"]).0],
        [1, 1]
    );
}

#[test]
fn import_of_a_backup_names_what_it_leaves_to_restore() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        fs::write(dir.path().join("file"), "text").unwrap();
        let list = peer.dir.join("list").display().to_string();
        run(peer, 0, "tenant create acme");
        run(
            peer,
            0,
            &format!("--tenant acme folder save {} docs", dir.path().display()),
        );
        run(peer, 0, &format!("backup {list}"));
        let import = format!("import --dry-run {list}");
        assert_prints(peer, 0, &import, &["1 missing", "keeps the owners"]);
        assert_prints(
            peer,
            4,
            &format!("--tenant acme {import}"),
            &["are unchecked"],
        );
    });
}

#[test]
fn check_finds_a_changed_list_of_pins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        add(peer, "name=a", b"first").await;
        let list = peer.dir.join("list").display().to_string();
        let check = format!("backup --check {list}");
        run(peer, 0, &format!("backup {list}"));
        assert_prints(
            peer,
            0,
            &check,
            &["1 pin", "is unchanged", "has no content"],
        );
        assert_prints(peer, 1, &format!("{check} --records missing"), &["missing"]);
        assert_prints(
            peer,
            1,
            &format!("{check}.records"),
            &[&format!("{check}`")],
        );
        assert_prints(peer, 1, "backup --check -", &["a pipe cannot"]);
        let text = fs::read_to_string(&list).unwrap();
        fs::write(&list, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        run(peer, 0, &check);
        fs::write(&list, format!(" {text}")).unwrap();
        assert_prints(peer, 4, &format!("restore {list}"), &["with --records"]);
        let is_unfinished = || run(peer, 0, "overview --json").contains("restore_unfinished");
        assert!(is_unfinished());
        run(peer, 0, &format!("restore {list} --records {list}.records"));
        assert!(!is_unfinished());
        fs::write(&list, "").unwrap();
        assert_prints(peer, 4, &check, &["it has 0 pins, and the backup had 1"]);
        fs::remove_file(format!("{list}.records")).unwrap();
        assert_prints(peer, 1, &check, &["has no file of records"]);
        // The list of a backup with content says nothing about that content.
        let copy = peer.dir.join("copy");
        run(peer, 0, &format!("backup --content {}", copy.display()));
        let part = fs::read_dir(copy.join("backups"))
            .unwrap()
            .next()
            .unwrap()
            .unwrap()
            .path();
        let check = format!("backup --check {}/pins.ndjson", part.display());
        assert_prints(peer, 1, &check, &["check all runs"]);
        let check = format!("backup --check {} --records {list}", copy.display());
        assert_prints(peer, 1, &check, &["--records applies only"]);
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
        // The content of the other history stays as a pin.
        let (code, content, note) = heir.ctl(&["cat", "docs/file"]);
        assert_eq!((code, &*content), (0, "own"));
        assert!(note.contains("for a plain pin with this name"), "{note}");
        run(peer, 0, &format!("backup {root}/other.ndjson"));
        let rehearsal = format!("restore --dry-run {root}/other.ndjson");
        assert_prints(heir, 2, &rehearsal, &["another history"]);
        let restore = format!("restore {root}/other");
        assert_prints(heir, 4, &restore, &["0 of 1 folders restored"]);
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
fn check_finds_changed_records() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        run(peer, 0, "deny add /ipns/a.test /ipns/b.test");
        let list = peer.dir.join("list").display().to_string();
        run(peer, 0, &format!("backup {list}"));
        let path = format!("{list}.records");
        let text = fs::read_to_string(&path).unwrap();
        let [a, b, summary] = Vec::from_iter(text.lines())[..] else {
            panic!("{text}");
        };
        let mut former: Value = serde_json::from_str(summary).unwrap();
        let fields = former.as_object_mut().unwrap();
        fields.retain(|key, _| !key.starts_with("records"));
        let (former, later) = (
            former.to_string(),
            summary.replace("\"index\":", "\"index\":9"),
        );
        for (lines, code, verdict) in [
            (&[summary, b, a][..], 0, "unchanged"),
            (&[a, b, &former], 0, "unchecked"),
            (&[a, b], 4, "damaged"),
            (&[a, b, &later], 4, "changed"),
            (&[a, a, summary], 4, "changed"),
            (&[a, summary], 4, "changed"),
        ] {
            fs::write(&path, lines.join("\r\n")).unwrap();
            let (found, out, err) = peer.ctl(&["backup", "--check", "--json", &list]);
            let report: Value = serde_json::from_str(&out).unwrap();
            assert_eq!(
                (found, &report["file_of_records"]),
                (code, &json!(verdict)),
                "{err}"
            );
            assert_eq!(report["is_unchanged"], verdict == "unchanged");
        }
        let warning = "it has 1 record, and the backup had 2";
        assert_prints(peer, 4, &format!("restore {list}"), &[warning]);
        let is_unfinished = || run(peer, 0, "overview --json").contains("restore_unfinished");
        assert!(is_unfinished());
        fs::write(&path, &text).unwrap();
        run(peer, 0, &format!("restore {list}"));
        assert!(!is_unfinished());
        fs::write(&path, [a, summary].join("\n")).unwrap();
        run(peer, 0, &format!("restore {list} --records {path}"));
        let copy = peer.dir.join("copy");
        add(peer, "name=a", b"first").await;
        run(peer, 0, &format!("backup --content {}", copy.display()));
        let mut runs = fs::read_dir(copy.join("backups")).unwrap();
        let dir = runs.next().unwrap().unwrap().path();
        let path = dir.join("pins.ndjson.records");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.split_once('\n').unwrap().1).unwrap();
        let restore = format!("restore {}", dir.display());
        assert_prints(peer, 4, &restore, &[warning, "may lack records"]);
        fs::write(&path, text).unwrap();
        run(peer, 0, &format!("{restore}/pins.ndjson"));
        assert!(is_unfinished());
        run(peer, 0, &restore);
        assert!(!is_unfinished());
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
        run(old, 0, &format!("restore --only a {copy}"));
        assert!(run(old, 0, "pin ls -q").contains(&first));
        let restore = format!("restore --only a,{second} {copy}");
        assert_prints(old, 1, &restore, &["either CIDs or one name"]);
        run(old, 1, &format!("restore --only= {copy}"));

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
