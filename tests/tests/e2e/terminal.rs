//! Output of the command line: tables that fit a terminal, and one form of JSON.

use std::{fs, process::Command};

use ipfs_cluster_tests::{Cluster, Peer, Setup, binary};
use serde_json::Value;

use crate::{
    add,
    owners::{assert_prints, run},
    run_test,
};

/// Returns the output of a command on a terminal with this number of columns.
pub(crate) fn on_terminal(peer: &Peer, columns: usize, command: &str) -> String {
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
        assert_prints(peer, 0, "status work@1", &["PINNED"]);
        assert_prints(peer, 1, "pin rm work@1", &["folder rm work@1`"]);
        assert_prints(peer, 1, "pin rm work@latest", &["folder rm work@NUMBER"]);
        let table = on_terminal(peer, 120, "pin ls");
        assert!(
            table.contains("work@1 ") && table.contains("work@2 "),
            "{table}"
        );
        assert!(on_terminal(peer, 80, "folder history work").contains("shows the CIDs"));
        assert!(on_terminal(peer, 60, "folder ls").contains("\nwork "));
        run(peer, 0, "folder rm work");
        let table = on_terminal(peer, 80, "trash ls");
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
        run(peer, 0, "tenant create acme");
        run(peer, 0, "site set a.test /ipns/b.test");
        for command in ["key ls", "--help"] {
            on_terminal(peer, 80, command);
        }
        run(peer, 0, "deny add /ipns/c.test /ipns/d.test");
        for (command, name) in [("tenant rm acme", "acme"), ("site rm a.test", "a.test")] {
            let args = Vec::from_iter(command.split(' ').chain(["--json"]));
            assert_eq!(peer.ctl(&args).1, format!("{{\"removed\":\"{name}\"}}\n"));
        }
        for (command, lines) in [
            ("pin ls", 1),
            ("peers ls", 2),
            ("key ls", 1),
            ("health metrics", 4),
            ("site ls", 0),
            ("overview", 1),
            ("health ready", 1),
            ("health ready --wait", 1),
            ("health ready -w", 1),
            ("health ready --wait 1m", 1),
            ("health ready --wait=1m", 1),
            ("deny ls", 2),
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
#[cfg_attr(not(target_os = "linux"), ignore = "requires script of util-linux")]
fn reports_fit_a_narrow_terminal() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let first = add(peer, "name=same-photos&cid-version=1", b"first").await;
        add(peer, "name=same-photos&cid-version=1", b"second").await;
        cluster.wait_for_status(0, &first, "pinned", 2).await;
        for (command, text) in [
            ("pin ls", &*format!("\n  {first}\n")),
            (&format!("pin explain {first}"), "cause: "),
            ("overview", "only one of two peers votes"),
            ("events", "peer2"),
            ("health bandwidth", "PROTOCOL"),
            ("health metrics ping", "\npeer1 "),
            ("add --only-hash Cargo.toml", "hashed "),
        ] {
            let shown = on_terminal(peer, 80, command);
            assert!(shown.contains(text), "{shown}");
        }
    });
}
