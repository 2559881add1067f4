//! Content with several names: a command with one name spares the others.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use ipfs_cluster_tests::{Cluster, Peer, Setup, binary, random_cid};

use crate::{
    add, get,
    owners::{assert_prints, run},
    run_test,
    terminal::on_terminal,
    trash::undo_in,
};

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
            assert_prints(peer, 0, &rm("c"), &["stays pinned: it also has the name"]);
            assert_prints(peer, 1, &rm("c"), &["no pin is named"]);
            assert_prints(
                peer,
                0,
                &rm("b file"),
                &["2 kept by other owners or names", "undo for names"],
            );
            assert_eq!(run(peer, 0, &format!("{owner}cat a")).len(), bytes);
            assert_prints(peer, 0, &rm("a"), &["trash restore --removal"]);
            assert_eq!(run(peer, 0, &format!("{owner}pin ls -q")), "");
        }
    });
}

/// Runs an unpin, and returns the command that it prints for the names of pins that stay.
fn undo_of_names(peer: &Peer, unpin: &str) -> String {
    let printed = run(peer, 0, unpin);
    let undo = printed
        .lines()
        .find_map(|line| line.split_once("stay: ipfs-cluster-ctl "));
    let undo = undo.expect(&printed).1.replace('\'', "");
    let host = format!("--host {} ", peer.addresses().rest[0]);
    assert!(undo.contains(&host), "{undo}");
    undo.replace(&host, "")
}

fn is_unpin(request: &str) -> bool {
    (request.starts_with("POST /pins") || request.starts_with("DELETE "))
        && !request.contains("dry-run=true")
}

/// Returns the port of a relay to a peer that loses the responses to some requests.
fn losing_relay(peer: &Peer, loses_response: fn(&str) -> bool) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let target = peer.addresses().rest[0]
        .rsplit(['/', ':'])
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let copy = |mut from: TcpStream, mut to: TcpStream, passes: &dyn Fn(&str) -> bool| {
        let mut buffer = [0; 4096];
        while let Ok(len @ 1..) = from.read(&mut buffer)
            && passes(&String::from_utf8_lossy(&buffer[..len]))
            && to.write_all(&buffer[..len]).is_ok()
        {}
        let _ = to.shutdown(Shutdown::Both);
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(("127.0.0.1", target)).unwrap();
            let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            let is_lost = Arc::new(AtomicBool::new(false));
            let loses = is_lost.clone();
            thread::spawn(move || {
                copy(from, to, &|text| {
                    loses.fetch_or(loses_response(text), Ordering::SeqCst);
                    true
                });
            });
            thread::spawn(move || copy(server, client, &|_| !is_lost.load(Ordering::SeqCst)));
        }
    });
    port
}

#[test]
fn names_have_an_undo_after_a_lost_response_and_with_a_closed_stderr() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        for name in ["a", "b", "c"] {
            add(peer, &format!("name={name}"), b"same").await;
        }
        let unpin = |host: &str, names: &str| {
            let mut ctl = Command::new(binary::ctl());
            ctl.env_clear().env("XDG_CACHE_HOME", &peer.dir);
            ctl.args(["--host", host, "pin", "rm"])
                .args(names.split(' '));
            ctl
        };
        let relay = format!("127.0.0.1:{}", losing_relay(peer, is_unpin));
        for names in ["c", "b c"] {
            let output = unpin(&relay, names).output().unwrap();
            let printed = String::from_utf8(output.stderr).unwrap();
            assert!(!output.status.success(), "{printed}");
            run(peer, 1, "cat c");
            let path = printed
                .split("--names '")
                .nth(1)
                .expect(&printed)
                .split('\'')
                .next()
                .unwrap();
            run(peer, 0, &format!("trash restore --names {path}"));
            assert_prints(peer, 0, "--json pin ls b", &[r#""name":"c""#]);
        }
        let output = unpin(&relay, "a b c").output().unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        assert_prints(peer, 0, &undo_in(&printed), &["1 restored"]);
        let cid = add(peer, "name=single", b"other").await;
        let stderr =
            |host, names| String::from_utf8(unpin(host, names).output().unwrap().stderr).unwrap();
        let printed = stderr(&relay, &cid);
        // The undo spares a deliberate removal right after the failure.
        add(peer, "name=deliberate", b"unwanted").await;
        run(peer, 0, "pin rm deliberate");
        assert_prints(peer, 0, &undo_in(&printed), &["1 restored"]);
        assert_prints(peer, 0, "pin ls", &["single"]);
        let (no_peer, two) = (
            format!("/unix{}/none", peer.dir.display()),
            format!("{cid} {cid}"),
        );
        for cids in [&cid, &two, "a"] {
            let printed = stderr(&no_peer, cids);
            assert!(
                printed.contains("start the peer") && !printed.contains("trash"),
                "{printed}"
            );
        }
        let printed = stderr(&relay, "unknown");
        assert!(
            printed.contains("no pin is named") && !printed.contains("trash"),
            "{printed}"
        );
        let mut unpin = unpin(&peer.addresses().rest[0], "b c");
        let closed = io::pipe().unwrap().1;
        assert!(unpin.stderr(closed).output().unwrap().status.success());
    });
}

#[test]
fn prune_has_an_undo_after_a_lost_response() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let list = peer.dir.join("list.txt");
        let sync = format!("pin sync --yes --prune --allow-empty {}", list.display());
        static HAS_UNPINNED: AtomicBool = AtomicBool::new(false);
        let follows_write = |request: &str| {
            HAS_UNPINNED.fetch_or(is_unpin(request), Ordering::SeqCst)
                && request.starts_with("GET ")
        };
        for (loses_response, is_complete) in
            [(is_unpin as fn(&str) -> bool, false), (follows_write, true)]
        {
            // This CID contains its content.
            fs::write(&list, "bafkqabtimvwgy3yk pruned\n").unwrap();
            run(peer, 0, &sync);
            fs::write(&list, "").unwrap();
            let mut ctl = Command::new(binary::ctl());
            ctl.env_clear().arg(format!(
                "--host=127.0.0.1:{}",
                losing_relay(peer, loses_response)
            ));
            let output = ctl.args(sync.split(' ')).output().unwrap();
            let printed = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.success(), is_complete, "{printed}");
            assert_eq!(printed.matches("trash restore").count(), 1, "{printed}");
            assert_prints(peer, 0, "trash ls", &["pruned"]);
            assert_prints(peer, 0, &undo_in(&printed), &["1 restored"]);
            assert_prints(peer, 0, "pin ls", &["pruned"]);
        }
    });
}

#[test]
fn name_returns_only_to_the_claim_that_had_it() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        run(peer, 0, "tenant create acme");
        let cid = add(peer, "name=own", b"same").await;
        let list = peer.dir.join("list.txt");
        fs::write(&list, format!("{cid} listed\n")).unwrap();
        let sync = format!("pin sync --yes {}", list.display());
        run(peer, 0, &sync);
        let printed = run(peer, 0, &format!("pin rm --from {}", list.display()));
        assert!(
            printed.contains("--removal") && !printed.contains("--names"),
            "{printed}"
        );
        run(peer, 0, &sync);
        let path = format!("/pins/{cid}?only-name=true&name=listed");
        let response = peer.request("DELETE", &path).await.unwrap();
        assert_eq!(response.status, 200);
        let pin: serde_json::Value = response.json().unwrap();
        assert!(pin.get("removed_names").is_none(), "{pin}");
        add(peer, "name=second", b"same").await;
        let undo = undo_of_names(peer, "pin rm second");
        assert_prints(
            peer,
            2,
            &format!("--tenant acme {undo}"),
            &["another owner", "1 failed"],
        );
        for name in ["x", "y"] {
            run(
                peer,
                0,
                &format!("--tenant acme pin add --no-status --name {name} {cid}"),
            );
        }
        let of_tenant = undo_of_names(peer, "--tenant acme pin rm x");
        assert_prints(
            peer,
            2,
            &of_tenant.replace("--tenant acme ", ""),
            &["another owner"],
        );
        run(peer, 0, &format!("--tenant acme pin rm {cid}"));
        run(peer, 0, "pin rm own");
        assert_prints(
            peer,
            2,
            &undo,
            &["no longer pin", "0 names restored, 1 failed"],
        );
        run(peer, 0, "trash restore own");
        run(peer, 0, &undo);
        assert_prints(peer, 0, "--json pin ls own", &[r#""name":"second""#]);
        let wrong = format!("trash restore --names {}", list.display());
        assert_prints(peer, 1, &wrong, &["is no list of removed names"]);
    });
}

#[test]
fn printed_undo_brings_back_names_of_pins_that_stay() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        run(peer, 0, "tenant create acme");
        let cid = add(
            peer,
            "name=a&replication=1&max-size=1GB&expire-in=9h&meta-k=v",
            b"same",
        )
        .await;
        add(peer, "name=single", b"other").await;
        for (owner, flags) in [
            ("", "--replication 1 --max-size 1GB --expire-in 9h "),
            ("--tenant acme ", ""),
        ] {
            for name in ["a", "b", "c"] {
                let flags = format!("{flags}--metadata k=v --name {name}");
                run(
                    peer,
                    0,
                    &format!("{owner}pin add --no-status {flags} {cid}"),
                );
            }
            let options = || {
                let pin = run(peer, 0, &format!("{owner}--json pin ls {cid}"));
                let pin: serde_json::Value = serde_json::from_str(&pin).unwrap();
                ["name", "replication_factor_max", "expire_at", "metadata"]
                    .map(|key| pin[key].clone())
            };
            let before = options();
            for (names, count) in [("a", "1 name"), ("c", "1 name"), ("b c", "2 names")] {
                let undo = undo_of_names(peer, &format!("{owner}pin rm {names}"));
                for _ in 0..2 {
                    assert_prints(peer, 0, &undo, &[&format!("{count} restored, 0 failed")]);
                }
                for name in ["a", "b", "c"] {
                    assert_eq!(run(peer, 0, &format!("{owner}cat {name}")), "same");
                }
                assert_eq!(options(), before);
            }
        }
        assert_prints(
            peer,
            0,
            "pin rm a single",
            &["--removal", "undo for names "],
        );
        // The tenant keeps the pin, but the trash has these names.
        let printed = run(peer, 0, "pin rm b c");
        assert!(!printed.contains("--names"), "{printed}");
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
            2,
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
        assert_prints(peer, 2, "pin set --replication 1 a", &["fewer copies"]);
        run(peer, 0, "pin set --replication 2 a");
        let new = add(peer, "no-pin=true", b"new").await;
        let update = format!("pin update --no-status a {new}");
        assert_prints(peer, 0, &update, &["| a |"]);
        let list = peer.dir.join("list.txt");
        fs::write(&list, format!("{cid} x\n{cid} x\n")).unwrap();
        let unknown = format!("pin rm --from {}", list.display());
        assert_prints(
            &cluster.peers[1],
            0,
            &unknown,
            &["2 unchanged", r#"is not named "x""#],
        );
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
fn line_without_name_spares_pin_with_several_names() {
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
        for (line, code, text) in [
            (format!("{cid},"), 2, "it has several names"),
            (format!("{cid}\t\n"), 2, "it has several names"),
            (
                format!("[\n\"{cid}\",\n\"{cid}\"\n]"),
                0,
                "1 would be unpinned",
            ),
            (
                format!(r#"{{"cid":"{cid}","label":"a"}}"#),
                2,
                "it has several names",
            ),
            (
                format!(r#"{{"cid":"{cid}","name":null}}"#),
                2,
                "it has several names",
            ),
            (
                format!(r#"{{"cid":"{cid}","filename":"a"}}"#),
                0,
                r#"under "b""#,
            ),
        ] {
            fs::write(&list, line).unwrap();
            assert_prints(peer, code, &format!("{remove} --dry-run"), &[text]);
        }
        for (lines, code, command) in [
            (String::new(), 0, "pin rm a b"),
            (format!("{cid} a\n{cid}\n"), 0, &remove),
            (format!("cid,name\n{cid},a\n{cid},\n{cid},b\n"), 2, &remove),
        ] {
            fs::write(&list, lines).unwrap();
            run(peer, code, command);
            assert_prints(peer, 0, "trash restore a", &["1 restored"]);
            assert_prints(peer, 0, "pin rm --dry-run b", &[r#"under "a""#]);
        }
        fs::write(&list, format!("CID,Label\n{cid},a\n")).unwrap();
        assert_prints(peer, 0, &format!("{remove} --columns 1"), &["1 lines: 1 "]);
        assert_eq!(run(peer, 0, "pin ls"), "");
    });
}

#[test]
fn name_in_a_synced_list_counts_as_another_name() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let list = peer.dir.join("list.csv");
        let remove = format!("pin rm --from {}", list.display());
        let (listed, synced) = (add(peer, "", b"listed").await, peer.dir.join("synced.txt"));
        fs::write(&synced, format!("{listed} keep\n")).unwrap();
        run(peer, 0, &format!("pin sync --yes {}", synced.display()));
        assert_prints(peer, 0, &format!("pin ls {listed}"), &[r#"under "keep""#]);
        run(peer, 0, &format!("pin set --metadata k=v {listed}"));
        let expire = "pin set --where-metadata k=v --expire-in 1h --yes";
        assert_prints(peer, 2, expire, &["would get an expiry"]);
        run(peer, 0, &format!("pin add --name own {listed}"));
        fs::write(&list, format!("CID,Label\n{listed},own\n")).unwrap();
        assert_prints(peer, 2, &remove, &["it has several names"]);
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
        assert_prints(peer, 0, &remove, &["1 unchanged", "stays pinned"]);
        for name in ["a", "b", "c", "d"] {
            run(
                peer,
                0,
                &format!(
                    "--tenant acme pin add --no-status --name {name} {}",
                    version.trim()
                ),
            );
        }
        assert_prints(peer, 0, "--tenant acme pin rm a", &["undo for names "]);
        assert_prints(peer, 0, "--tenant acme pin rm b c", &["undo for names "]);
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
        assert!(
            !report.contains("not taken") && !report.contains("keep a list"),
            "{report}"
        );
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
        assert_prints(peer, 2, "pin set --expire-in 1h a", &["other names"]);
        run(peer, 0, &format!("pin rm {cid}"));
        run(peer, 0, "trash restore b");
        assert_prints(peer, 0, "pin rm a", &[r#"it also has the name "b""#]);
        assert_prints(peer, 0, "pin rm b", &["also stored without a name"]);
    });
}

#[test]
fn distant_lines_of_a_list_act_like_adjacent_ones() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        add(peer, "name=a", b"same").await;
        let cid = add(peer, "name=b", b"same").await;
        let list = peer.dir.join("list.csv");
        let others = String::from_iter((0..11_000).map(|_| random_cid() + ",x\n"));
        let write = |last| fs::write(&list, format!("cid,name\n{cid},a\n{others}{cid},{last}\n"));
        let remove = format!("pin rm --from {}", list.display());
        write("b").unwrap();
        assert_prints(
            peer,
            0,
            &format!("{remove} --dry-run"),
            &["2 would be unpinned"],
        );
        assert_prints(peer, 0, &remove, &["2 unpinned"]);
        run(peer, 0, "trash restore a");
        write("").unwrap();
        assert_prints(peer, 2, &remove, &["line 11003", "it has several names"]);
        assert_prints(peer, 0, "pin ls b", &[&cid]);
    });
}

#[test]
fn restore_reports_a_name_that_it_brings_back() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        add(peer, "name=a", b"same").await;
        add(peer, "name=b", b"same").await;
        let file = peer.dir.join("pins.backup");
        run(peer, 0, &format!("backup {}", file.display()));
        run(peer, 0, "pin rm a");
        let restore = format!("restore {}", file.display());
        assert_prints(
            peer,
            0,
            &format!("{restore} --dry-run"),
            &["1 have weaker options or fewer names"],
        );
        assert_prints(peer, 0, &restore, &["1 raised, 0 unchanged"]);
        assert_prints(peer, 0, &restore, &["1 unchanged"]);
    });
}

#[test]
fn folders_with_the_same_content_keep_their_names() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        fs::write(dir.path().join("file"), "same").unwrap();
        for name in ["first", "second"] {
            run(
                peer,
                0,
                &format!(
                    "folder save --replication 2 {} {name}",
                    dir.path().display()
                ),
            );
        }
        for name in ["first", "second"] {
            assert_prints(
                peer,
                0,
                &format!("pin ls --name {name}"),
                &[&format!("| {name} |")],
            );
        }
        for target in ["--yes --where-name second", "first@1"] {
            assert_prints(
                peer,
                2,
                &format!("pin set {target} -r 1"),
                &["fewer copies"],
            );
        }
        assert_prints(
            peer,
            0,
            "pin set first@1 -r 1 --all-owners",
            &["Factor: 1--1"],
        );
        fs::write(dir.path().join("file"), "new").unwrap();
        run(
            peer,
            0,
            &format!("folder save --replication 2 {} third", dir.path().display()),
        );
        assert_prints(peer, 0, "pin set third@1 -r 1", &["Factor: 1--1"]);
        let cid = run(peer, 0, "pin ls --quiet --name first");
        run(peer, 0, &format!("pin add --name own {}", cid.trim()));
        assert_eq!(run(peer, 0, "pin ls --name first"), "");
    });
}

#[test]
fn each_name_is_renamed_by_itself() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (file, list) = (peer.dir.join("file"), peer.dir.join("list.txt"));
        fs::write(&file, "same").unwrap();
        run(peer, 0, "tenant create acme");
        for owner in ["--tenant acme ", ""] {
            let add = |name| {
                run(
                    peer,
                    0,
                    &format!("{owner}add -Q --name {name} {}", file.display()),
                )
            };
            let [cid, _] = ["a", "b"].map(add);
            fs::write(&list, format!("{} listed\n", cid.trim())).unwrap();
            run(
                peer,
                0,
                &format!("{owner}pin sync --yes {}", list.display()),
            );
            for (old, new) in [("a", "y"), ("y", "z")] {
                run(peer, 0, &format!("{owner}pin set {old} --name {new}"));
                assert_eq!(run(peer, 0, &format!("{owner}pin ls --name {old}")), "");
            }
            run(
                peer,
                2,
                &format!("{owner}pin set z --remove-metadata also-named:b"),
            );
            for name in ["z", "b"] {
                run(peer, 0, &format!("{owner}pin rm {name}"));
            }
            assert_prints(peer, 0, &format!("{owner}pin ls"), &["| listed |"]);
        }
    });
}

#[test]
fn rename_of_a_cid_spares_the_name_in_a_list() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (cid, list) = (
            add(peer, "name=own", b"same").await,
            peer.dir.join("list.txt"),
        );
        fs::write(&list, format!("{cid} listed\n")).unwrap();
        run(peer, 0, &format!("pin sync --yes {}", list.display()));
        assert_prints(
            peer,
            0,
            &format!("pin set {cid} --name new --expire-in 1h"),
            &["| new |"],
        );
        run(peer, 0, "pin rm new");
        assert_prints(peer, 0, "pin ls", &["| listed |"]);
    });
}
