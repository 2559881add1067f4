//! Generates the reference of commands, problems, statuses and metrics. `UPDATE_DOCS=1` writes the pages.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
    path::Path,
    process::Command,
    time::Duration,
};

use ipfs_cluster_protocol::api::{
    overview::{ProblemCode, ReplicaClass},
    status::TrackerStatus,
};
use ipfs_cluster_tests::{
    Cluster, Setup, binary,
    util::{repository, tls_fixture, wait_until},
};

use super::files_below;
use crate::{run_test, single_peer};

/// Pages that help with problems, and the codes of these problems.
#[rustfmt::skip]
const PROBLEM_PAGES: [(&str, &str); 26] = [
    ("[lost quorum](../emergencies/no-quorum.md)", "quorum_lost"),
    ("[peer down](../emergencies/peer-down.md)", "peer_down pins_unavailable task_stalled"),
    ("[full disk](../emergencies/disk-full.md)", "disk_full no_target"),
    ("[damage](../emergencies/damage.md)", "pins_lost content_lost damage_repaired"),
    ("[overview](monitoring.md#overview)", "recovering status_unknown pins_unconfirmed pins_below_minimum store_loading"),
    ("[causes](../operate/watch.md#find-a-cause)", "pins_failing queue_stalled clock_off"),
    ("[recovery](peer-files.md#recover-a-peer)", "fenced history_differs"),
    ("[IPFS nodes](peers.md#when-an-ipfs-node-fails)", "ipfs_unreachable ipfs_unwritable shared_store"),
    ("[peers](peers.md)", "repair_paused other_cluster settings_differ single_peer"),
    ("[websites](sites.md#check-the-health)", "site site_unpinned preview"),
    ("[HTTPS](https.md#find-out-why-a-certificate-is-missing)", "certificate"),
    ("[IPNS names](names.md#solve-problems)", "names"),
    ("[denylists](denylists.md#subscribe-to-lists)", "denylist"),
    ("[verification](verification.md)", "verification_overdue"),
    ("[logins](../deploy/access.md)", "open_api"),
    ("[catalogs](followers.md#publish-a-catalog)", "catalog_stale catalog_too_large"),
    ("[public network](public-network.md#check-the-entry-points)", "dht_unreachable"),
    ("[shards](claims.md#sharded-uploads)", "shards_missing"),
    ("[keys of Go](go-differences.md#check-the-configuration)", "ignored_key"),
    ("[alerts](../operate/alerts.md)", "notifications"),
    ("[trash](trash.md#interrupted-writes)", "writes_interrupted"),
    ("[folders](folders.md#choose-the-retention)", "folder_incomplete"),
    ("[mutable files](files.md#move-the-files-of-kubo-into-the-cluster)", "not_replicated"),
    ("[reads through Kubo](verification.md#let-kubo-hash-its-reads)", "reads_unhashed"),
    ("[tags](placement.md#tag-the-peers)", "metric_missing"),
    ("[restores](backups.md#unfinished-restores)", "restore_unfinished"),
];

fn check_page(name: &str, text: &str) {
    let path = repository().join("docs/reference").join(name);
    let text =
        format!("{text}\n<!-- Generated from the code by the tests of the documentation. -->\n");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, &text).unwrap();
    }
    let is_current = fs::read_to_string(path).is_ok_and(|current| current == text);
    assert!(
        is_current,
        "{name} is outdated; run this test with UPDATE_DOCS=1"
    );
}

/// Protects the characters of a help text that Markdown would interpret.
fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(at, part)| match at % 2 {
        0 => part
            .replace('*', "\\*")
            .replace('<', "\\<")
            .replace('~', "\\~"),
        _ => part.to_owned(),
    });
    Vec::from_iter(parts).join("`").replace('|', "\\|")
}

/// Help of a command, by its parts.
#[derive(Default)]
struct Help {
    about: Vec<String>,
    usage: String,
    commands: Vec<String>,
    /// Arguments and flags with their descriptions.
    flags: Vec<(String, String)>,
    /// Examples and notes.
    rest: String,
}

impl Help {
    fn read(program: &Path, path: &str) -> Self {
        let mut command = Command::new(program);
        let output = command
            .env_clear()
            .args(path.split_whitespace())
            .arg("--help")
            .output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        let (mut help, mut section) = (Self::default(), "about");
        for (before, line) in std::iter::once("").chain(text.lines()).zip(text.lines()) {
            let (content, indent) = (line.trim(), line.len() - line.trim_start().len());
            if let Some(usage) = line.strip_prefix("Usage: ") {
                (help.usage, section) = (usage.to_owned(), "usage");
            } else if matches!(line, "Commands:" | "Arguments:" | "Options:") {
                section = line;
            } else if section == "about" {
                help.about.push(escape(line));
            } else if section == "rest" || (indent == 0 && !line.is_empty()) {
                section = "rest";
                writeln!(help.rest, "{line}").unwrap();
            } else if content.is_empty() || section == "usage" {
            } else if section == "Commands:" {
                let name = content.split(' ').next().unwrap();
                let is_command =
                    indent <= 4 && name != "help" && name.starts_with(char::is_lowercase);
                help.commands.extend(is_command.then(|| name.to_owned()));
            } else if indent <= 6 {
                let (flag, text) = content.split_once("  ").unwrap_or((content, ""));
                help.flags
                    .push((flag.replace('|', "\\|"), escape(text.trim())));
            } else {
                let text = &mut help.flags.last_mut().unwrap().1;
                // The first paragraph has no period.
                let lacks_period = before.trim().is_empty()
                    && !text.ends_with(['.', ':'])
                    && content.starts_with(char::is_uppercase);
                let period = if lacks_period { "." } else { "" };
                write!(text, "{period} {}", escape(content)).unwrap();
            }
        }
        help
    }
}

/// Appends a command and those below it. `shared` has the flags that an earlier section has described.
fn describe(out: &mut String, program: &Path, path: &str, shared: &[(String, String)]) {
    let help = Help::read(program, path);
    if !path.is_empty() {
        let level = "#".repeat(1 + path.split(' ').count());
        write!(out, "\n{level} `{path}`\n").unwrap();
    }
    write!(out, "\n{}\n", help.about.join("\n").trim_end()).unwrap();
    let is_group = !path.is_empty() && !help.commands.is_empty();
    if !is_group {
        write!(out, "\n```text\n{}\n```\n", help.usage).unwrap();
    }
    let is_own = |flag: &&(String, String)| !flag.0.ends_with("--help") && !shared.contains(flag);
    let rows = help.flags.iter().filter(is_own);
    let rows =
        String::from_iter(rows.map(|(flag, text)| format!("| `{flag}` | {} |\n", text.trim())));
    if !rows.is_empty() {
        write!(out, "\n| argument | effect |\n|---|---|\n{rows}").unwrap();
    }
    // The version would outdate the page with each release.
    let rest = help
        .rest
        .split("\nThis is version")
        .next()
        .unwrap()
        .trim_end();
    if !rest.is_empty() && !is_group {
        write!(out, "\n```text\n{rest}\n```\n").unwrap();
    }
    let shared = if path.is_empty() { &help.flags } else { shared };
    for name in &help.commands {
        describe(out, program, format!("{path} {name}").trim_start(), shared);
    }
}

#[test]
fn reference_of_commands_matches_the_help() {
    for (page, program) in [
        ("commands.md", binary::ctl()),
        ("service-commands.md", binary::service()),
        ("simulator-commands.md", binary::simulator()),
    ] {
        let mut text = format!(
            "# Commands of `{}`\n",
            program.file_name().unwrap().display()
        );
        describe(&mut text, &program, "", &[]);
        check_page(page, &text);
    }
}

/// Returns the doc comment of a variant in a file of the API types.
fn meaning(file: &str, kind: &str, variant: impl std::fmt::Debug) -> String {
    let source = fs::read_to_string(repository().join("protocol/api/src").join(file)).unwrap();
    let (_, body) = source.split_once(&format!("pub enum {kind} {{\n")).unwrap();
    let (mut comment, name) = (Vec::new(), format!("{variant:?}"));
    for line in body.lines().map(str::trim) {
        match line.strip_prefix("/// ") {
            Some(text) => comment.push(text),
            None if line.split([',', ' ']).next() == Some(&name) => return comment.join(" "),
            None if line.starts_with("#[") => {}
            None => comment.clear(),
        }
    }
    panic!("{kind} lacks {name}");
}

#[test]
fn reference_of_problems_and_statuses_matches_the_types() {
    let mut text = String::from(
        "# Problems\n\n`ipfs-cluster-ctl overview` prints each problem with its severity and its next step. \
         Its code is in `overview --json`, in notifications and in the metric `ipfscluster_problems`.\n\n\
         | code | meaning | see |\n|---|---|---|\n",
    );
    for (name, code) in BTreeMap::from(ProblemCode::ALL.map(|code| (code.as_str(), code))) {
        let mut pages = PROBLEM_PAGES.iter();
        let page = pages.find(|(_, codes)| codes.split(' ').any(|own| own == name));
        let (page, _) = page.unwrap_or_else(|| panic!("no page helps with {name}"));
        writeln!(
            text,
            "| `{name}` | {} | {page} |",
            meaning("overview.rs", "ProblemCode", code)
        )
        .unwrap();
    }
    check_page("problems.md", &text);

    let mut text = String::from(
        "# Statuses\n\n## Status on a peer\n\n`ipfs-cluster-ctl status` shows one of these for each pin and peer. \
         A pipe gets them in upper case, and a terminal shows `remote` as \"needs no copy\".\n\n| status | meaning |\n|---|---|\n",
    );
    for status in TrackerStatus::ALL {
        writeln!(
            text,
            "| `{}` | {} |",
            status.as_str(),
            meaning("status.rs", "TrackerStatus", status)
        )
        .unwrap();
    }
    text += "\n## Class of a pin\n\nThe overview counts the pins by their class, and `pin ls --replicas CLASS` lists them. \
             A replica is live if its peer and its IPFS node respond.\n\n| class | meaning |\n|---|---|\n";
    for class in ReplicaClass::ALL {
        writeln!(
            text,
            "| `{}` | {} |",
            class.as_str(),
            meaning("overview.rs", "ReplicaClass", class)
        )
        .unwrap();
    }
    check_page("statuses.md", &text);
}

/// Returns the names of the metrics in the source of the peer.
fn defined_metrics() -> BTreeSet<String> {
    let crates = ["control", "ipfs", "runtime", "servers"];
    let files =
        crates.map(|name| files_below(&repository().join("node").join(name).join("src"), "rs"));
    let mut names = BTreeSet::new();
    for source in files
        .concat()
        .iter()
        .map(|file| fs::read_to_string(file).unwrap())
    {
        let rests = source.split("\"ipfscluster_").skip(1);
        names.extend(rests.map(|rest| format!("ipfscluster_{}", rest.split('"').next().unwrap())));
    }
    names
}

/// Returns the row of each metric that has a value, by the name of the metric.
fn metric_rows(text: &str) -> impl Iterator<Item = (String, String)> {
    text.split("# HELP ").skip(1).filter_map(|family| {
        let mut lines = family.lines();
        let (name, help) = lines.next()?.split_once(' ')?;
        let kind = lines.next()?.rsplit(' ').next()?;
        let sample = lines.next().filter(|line| line.starts_with(name))?;
        let labels = sample
            .split(['{', ','])
            .skip(1)
            .filter_map(|pair| pair.split_once('='));
        let labels = Vec::from_iter(labels.map(|(label, _)| format!("`{label}`"))).join(", ");
        let suffix = if kind == "counter" { "_total" } else { "" };
        Some((
            name.to_owned(),
            format!("| `{name}{suffix}` | {kind} | {labels} | {help} |\n"),
        ))
    })
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
fn reference_of_metrics_matches_running_peers() {
    run_test(async {
        // The RPC of this peer replaces Kubo. It also announces pins, without any address in the DHT, and has a certificate.
        let temp = tempfile::tempdir().unwrap();
        let mut node = single_peer(temp.path());
        for (variable, value) in [
            (
                "CLUSTER_EMBEDDED_RPCLISTENMULTIADDRESS",
                "/ip4/127.0.0.1/tcp/0",
            ),
            ("CLUSTER_EMBEDDED_ROUTING_TYPE", "dhtclient"),
            ("CLUSTER_EMBEDDED_BOOTSTRAP", ""),
            ("CLUSTER_EMBEDDED_SWARM_DISABLENATPORTMAP", "true"),
            (
                "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
                "/ip4/127.0.0.1/tcp/0/tls",
            ),
            (
                "CLUSTER_TLS_CERTFILE",
                tls_fixture("node.crt").to_str().unwrap(),
            ),
            (
                "CLUSTER_TLS_KEYFILE",
                tls_fixture("node.key").to_str().unwrap(),
            ),
        ] {
            node.set_env(variable, value);
        }
        node.spawn(&[]);
        node.wait_ready().await;
        let rpc = format!("/ip4/127.0.0.1/tcp/{}", node.ipfs_rpc_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &rpc)).await;
        node.wait_for_ctl(&["tenant", "create", "alice", "--max-size", "1GB"], "alice")
            .await;
        let defined = defined_metrics();
        let rows = wait_until("all metrics", Duration::from_secs(60), || async {
            let mut rows = BTreeMap::new();
            for peer in [&node, &cluster.peers[0]] {
                rows.extend(metric_rows(
                    &peer.request("GET", "/metrics").await.unwrap().text(),
                ));
            }
            match defined.iter().find(|name| !rows.contains_key(*name)) {
                Some(name) => Err(format!("no peer of this test reports {name}")),
                None => Ok(rows),
            }
        });
        let text = format!(
            "# Metrics\n\nEach peer serves these metrics at `/metrics` of its REST API, and with `daemon --stats` also on port 8888. \
             A metric is absent while its value is unknown, or if the peer does not use its feature.\n\n\
             | metric | type | labels | meaning |\n|---|---|---|---|\n{}",
            String::from_iter(rows.await.into_values())
        );
        check_page("metrics.md", &text);
    });
}
