//! Tests of all commands: request, output and exit code.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    process::{Command, Stdio},
};

use crate::common::{Routes, StubServer, head, response, run, run_with_stdout};

const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";
const OTHER: &str = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";
const P1: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";
const P2: &str = "12D3KooWMeLtjJkrx2SsM5wmWPkJ9acpT6VeG6rti56XnQDrSgdp";
const OK: &str = "200 OK";

fn pin(cid: &str) -> String {
    format!(
        r#"{{"replication_factor_min":1,"replication_factor_max":2,"name":"n","mode":"recursive","shard_size":0,"user_allocations":null,"expire_at":"0001-01-01T00:00:00Z","metadata":null,"pin_update":null,"origins":[],"cid":"{cid}","type":"pin","allocations":["{P2}","{P1}"],"max_depth":-1,"reference":null,"timestamp":"2026-11-22T13:57:18Z"}}
"#
    )
}

fn pin_line(cid: &str) -> String {
    format!(
        "{cid} | n | PIN | Repl. Factor: 1--2 | Allocations: [{P1} {P2}] | Recursive | Metadata: no | Exp: ∞ | Added: 2026-11-22 13:57:18\n"
    )
}

fn status(cid: &str, status: &str) -> String {
    format!(
        r#"{{"cid":"{cid}","name":"n","allocations":["{P1}"],"origins":[],"created":"2026-11-22T13:57:18Z","metadata":null,"peer_map":{{"{P1}":{{"peername":"peer1","ipfs_peer_id":"{P2}","status":"{status}","timestamp":"2026-11-22T13:57:16Z","error":"","attempt_count":0,"priority_pin":false}},"{P2}":{{"peername":"","status":"remote","timestamp":"2026-11-22T13:57:16Z","error":"","attempt_count":0,"priority_pin":false}}}}}}
"#
    )
}

fn status_text(cid: &str, status: &str) -> String {
    format!(
        "{cid} | n:\n    > peer1                : {status} | 2026-11-22T13:57:16Z | Attempts: 0 | Priority: false\n    > {P2} : REMOTE | 2026-11-22T13:57:16Z | Attempts: 0 | Priority: false\n"
    )
}

fn id() -> String {
    format!(
        r#"{{"id":"{P1}","addresses":["/ip4/127.0.0.1/tcp/9196/p2p/{P1}"],"cluster_peers":["{P1}","{P2}"],"cluster_peers_addresses":[],"version":"1.1.6","commit":"","rpc_protocol_version":"/ipfscluster/1.0/rpc","error":"","ipfs":{{"id":"{P2}","addresses":["/b","/a"],"error":""}},"peername":"peer1"}}
"#
    )
}

fn overview(status: &str) -> String {
    let peer = |id: &str, name: &str| {
        format!(
            r#"{{"id":"{id}","name":"{name}","state":["up"],"role":"voter","version":null,"free_bytes":null,"total_bytes":null,"pins":null,"queued":null,"failing":null,"down_since":null,"cordoned_until":null}}"#
        )
    };
    format!(
        r#"{{"status":"{status}","peer":"{P1}","scope":"admin","gateway":null,"leader":"{P1}","quorum":true,"voters":2,"voters_up":2,"failures_tolerated":0,"epoch":1,"peers":[{},{}],"pins":null,"repair":null,"problems":[]}}
"#,
        peer(P1, "peer1"),
        peer(P2, "peer2")
    )
}

fn explanation() -> String {
    format!(
        r#"{{"cid":"{CID}","pin":null,"size":0,"class":null,"replicas":0,"minimum":0,"cause":"not_pinned","message":"the CID is not pinned","hint":"pin it","peers":[],"candidates":[{{"id":"{P1}","name":"peer1","reason":null}}]}}
"#
    )
}

fn routes() -> Routes {
    let unknown = "{\"code\":404,\"message\":\"pin is not part of the pinset\"}\n";
    let gc = format!(
        r#"{{"peer_map":{{"{P1}":{{"peer":"{P1}","peername":"peer1","keys":[{{"key":"{CID}","error":""}}],"error":""}}}}}}"#
    );
    let traffic = r#"{"/ipfs/id/1.0.0":{"total_in":1250000,"total_out":12,"rate_in":1.5,"rate_out":0},"":{"total_in":1,"total_out":2,"rate_in":0,"rate_out":0}}"#;
    vec![
        ("GET /id ", OK, id()),
        ("GET /version ", OK, "{\"version\":\"1.1.6\"}\n".to_owned()),
        ("GET /peers ", OK, id()),
        ("GET /overview ", OK, overview("ok")),
        ("DELETE /peers/", "204 No Content", String::new()),
        ("POST /pins/ipfs/QmazuP", OK, pin(CID)),
        ("POST /pins/ipfs/QmUNLL", OK, pin(OTHER)),
        ("DELETE /pins/ipfs/QmazuP", OK, pin(CID)),
        ("DELETE /pins/ipfs/", "404 Not Found", unknown.to_owned()),
        ("GET /allocations/QmazuP", OK, pin(CID)),
        ("GET /allocations/", "404 Not Found", unknown.to_owned()),
        ("GET /allocations?", OK, pin(CID) + &pin(OTHER)),
        ("POST /pins/recover", "204 No Content", String::new()),
        (
            "GET /pins/QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi/explain",
            OK,
            explanation(),
        ),
        ("GET /pins/QmazuP", OK, status(CID, "pinned")),
        ("GET /pins/QmUNLL", OK, status(OTHER, "pinning")),
        (
            "GET /pins?",
            OK,
            status(CID, "pinned") + &status(OTHER, "pinning"),
        ),
        ("POST /pins/QmazuP", OK, status(CID, "pinned")),
        (
            "GET /monitor/metrics ",
            OK,
            "[\"ping\",\"freespace\"]\n".to_owned(),
        ),
        ("GET /health/alerts ", OK, "[]\n".to_owned()),
        ("GET /health/bandwidth ", OK, traffic.to_owned()),
        ("GET /health/ready?for=write ", OK, "{}".to_owned()),
        ("POST /ipfs/gc", OK, gc),
    ]
}

type Row = (String, String, String);

/// Returns arguments, the start of the request line, and the output.
fn row(args: &str, request: &str, out: &str) -> Row {
    (args.to_owned(), request.to_owned(), out.to_owned())
}

/// Returns the commands for peers and pins.
fn commands_on_pins() -> Vec<Row> {
    let id_text = format!(
        "{P1} | peer1 | Sees 1 other peers\n  > Addresses:\n    - /ip4/127.0.0.1/tcp/9196/p2p/{P1}\n  > IPFS: {P2}\n    - /a\n    - /b\n"
    );
    let pins = pin_line(CID) + &pin_line(OTHER);
    vec![
        row("id", "GET /id", &id_text),
        row("peers ls", "GET /peers", &id_text),
        row("version", "GET /version", "1.1.6\n"),
        row(
            &format!("peers rm {P2}"),
            &format!("DELETE /peers/{P2}"),
            "",
        ),
        row("peers rm peer2", &format!("DELETE /peers/{P2}"), ""),
        row("pin ls", "GET /allocations?filter=all", &pins),
        row(
            &format!("pin ls {CID}"),
            &format!("GET /allocations/{CID}"),
            &pin_line(CID),
        ),
        row(
            &format!("pin explain {CID}"),
            &format!("GET /pins/{CID}/explain"),
            &format!("{CID}: not pinned\nnext:  pin it\n\nPEER   CAN TAKE A REPLICA\npeer1  yes\n"),
        ),
        row(
            &format!("pin add --ns -rmin 2 --rmax=3 -n x --metadata a=b {CID}"),
            &format!(
                "POST /pins/ipfs/{CID}?replication-min=2&replication-max=3&name=x&mode=recursive&shard-size=0&user-allocations=&meta-a=b"
            ),
            &pin_line(CID),
        ),
        row(
            &format!("pin add --no-status -r -1 --mode direct -allocs peer1 {CID}"),
            &format!(
                "POST /pins/ipfs/{CID}?replication-min=-1&replication-max=-1&name=&mode=direct&shard-size=0&user-allocations={P1}"
            ),
            &pin_line(CID),
        ),
        row(
            &format!("pin update --ns {OTHER} {CID}"),
            &format!(
                "POST /pins/ipfs/{CID}?replication-min=0&replication-max=0&name=&mode=recursive&shard-size=0&user-allocations=&pin-update={OTHER}"
            ),
            &pin_line(CID),
        ),
        row(
            &format!("pin rm --ns {CID}"),
            &format!("DELETE /pins/ipfs/{CID}"),
            &pin_line(CID),
        ),
    ]
}

/// Returns the commands for status, health and IPFS nodes.
fn commands_on_status() -> Vec<Row> {
    let both = status_text(CID, "PINNED") + &status_text(OTHER, "PINNING");
    vec![
        row("status", "GET /pins?local=false&filter=", &both),
        row(
            "status --local --filter pinned,error",
            "GET /pins?local=true&filter=",
            &both,
        ),
        row(
            &format!("status {CID}"),
            &format!("GET /pins/{CID}?local=false"),
            &status_text(CID, "PINNED"),
        ),
        row(
            &format!("status {CID} {OTHER}"),
            &format!("GET /pins?local=false&cids={CID},{OTHER}"),
            &both,
        ),
        row("recover --local", "POST /pins/recover?local=true", ""),
        row(
            &format!("recover {CID}"),
            &format!("POST /pins/{CID}/recover?local=false"),
            &status_text(CID, "PINNED"),
        ),
        row(
            "health metrics",
            "GET /monitor/metrics",
            "ping\nfreespace\n",
        ),
        row("health alerts", "GET /health/alerts", ""),
        row(
            "health ready",
            "GET /health/ready?for=write",
            "The peer accepts writes.\n",
        ),
        row(
            "health bandwidth",
            "GET /health/bandwidth",
            "                         : In:     1 B. Out:     2 B. RateIn: 0.00B/s. RateOut: 0.00B/s\n           /ipfs/id/1.0.0: In:  1.3 MB. Out:    12 B. RateIn: 1.50B/s. RateOut: 0.00B/s\n",
        ),
        row(
            "ipfs gc --local",
            "POST /ipfs/gc?local=true",
            &format!("peer1          \n  > CIDs:\n    - {CID}\n"),
        ),
    ]
}

#[test]
fn commands_send_requests_and_print_text() {
    for (args, request, out) in commands_on_pins().into_iter().chain(commands_on_status()) {
        let server = StubServer::start(routes());
        let split_args: Vec<&str> = args.split(' ').collect();
        let run = server.run(&split_args);
        let warning = match args.starts_with("pin rm") {
            true => {
                "warning: this removal has no undo, because a peer is older than version 0.5.0, or was until seconds ago\n"
            }
            // The stub still lists the peer.
            false if args.starts_with("peers rm") => {
                "note: the peer stays until other peers have its content; repeat the command with --wait to follow that\n"
            }
            false => "",
        };
        assert_eq!(
            (run.code, run.err.as_str()),
            (0, warning),
            "{args}: {}",
            run.out
        );
        assert_eq!(run.out, out, "{args}");
        let mut made = server.requests();
        made.retain(|made| !made.contains("/trash/info"));
        // Commands for a peer also read the members.
        made.retain(|made| !made.contains("/overview"));
        let last = made.last().unwrap();
        assert!(last.starts_with(&request), "{args}: {made:?}");
    }
}

#[test]
fn client_unpins_denied_content_on_old_peer() {
    let mut routes = routes();
    routes.push((
        "POST /denylist/add?unpin=true",
        OK,
        "{\"changed\":1}".to_owned(),
    ));
    let server = StubServer::start(routes);
    let run = server.run(&["deny", "add", "--unpin", CID]);
    assert!(run.err.starts_with("pins removed: 1\n"), "{run:?}");
    let requests = server.requests();
    assert!(
        requests[2].starts_with("DELETE /pins/ipfs/bafy"),
        "{requests:?}"
    );
}

#[test]
fn json_output_format() {
    let server = StubServer::start(routes());
    let version = server.run(&["--enc", "json", "version"]);
    assert_eq!(version.out, "{\n    \"version\": \"1.1.6\"\n}\n");
    let pins = server.run(&["--encoding=json", "pin", "ls"]);
    assert_eq!(pins.out.matches("\n}\n").count(), 2, "{}", pins.out);
    let traffic = server.run(&["-enc=json", "health", "bandwidth"]);
    assert!(
        traffic
            .out
            .contains("\"rate_in\": 1.5,\n        \"rate_out\": 0\n"),
        "{}",
        traffic.out
    );
    let names = server.run(&["-enc=json", "health", "metrics"]);
    assert_eq!(names.out, "[\n    \"ping\",\n    \"freespace\"\n]\n");
}

#[test]
fn server_error_exits_with_2() {
    let server = StubServer::start(routes());
    let text = server.run(&["pin", "rm", OTHER]);
    assert_eq!(
        (text.code, text.out.as_str()),
        (
            2,
            "An error occurred:\n  Code: 404\n  Message: pin is not part of the pinset\n"
        )
    );
    let json = server.run(&["--enc", "json", "pin", "ls", OTHER]);
    assert_eq!(
        (json.code, json.out.as_str()),
        (
            2,
            "{\n    \"code\": 404,\n    \"message\": \"pin is not part of the pinset\"\n}\n"
        )
    );
}

#[test]
fn gc_exits_with_2_if_a_peer_failed() {
    let gc = format!(
        r#"{{"peer_map":{{"{P1}":{{"peer":"{P1}","peername":"peer1","keys":[],"error":"no answer"}}}}}}"#
    );
    let server = StubServer::start(vec![("POST /ipfs/gc", OK, gc)]);
    let run = server.run(&["ipfs", "gc"]);
    assert_eq!(run.code, 2, "{run:?}");
    assert!(
        run.out.contains("peer1           | ERROR: no answer"),
        "{run:?}"
    );
}

#[test]
fn missing_server_exits_with_1() {
    // Port 1 is not in use.
    let none = run(&["--host", "/ip4/127.0.0.1/tcp/1", "id"], &[]);
    assert_eq!(none.code, 1);
    assert!(
        none.out
            .starts_with("An error occurred:\n  Code: 0\n  Message: "),
        "{none:?}"
    );
}

#[test]
fn errors_print_the_next_step_to_stderr() {
    let hinted = "404 Not Found\r\nX-Cluster-Hint: search by name: `%C3%A9`";
    let body = "{\"code\":404,\"message\":\"pin is not part of the pinset\"}\n";
    let server = StubServer::start(vec![("GET /allocations/", hinted, body.to_owned())]);
    let missing = server.run(&["pin", "ls", CID]);
    assert_eq!(
        (missing.code, missing.err.as_str()),
        (2, "next: search by name: `é`\n")
    );
    // Go IPFS Cluster and older versions have no overview.
    let old = server.run(&["overview"]);
    let hint = "\nnext: upgrade the peer, or select another one with `--host`\n";
    assert_eq!((old.code, old.out.as_str()), (2, ""));
    assert!(
        old.err.starts_with("error: ") && old.err.ends_with(hint),
        "{old:?}"
    );
    let none = run(&["--host", "127.0.0.1:1", "id"], &[]);
    assert!(
        none.out
            .ends_with("Message: failed to connect to 127.0.0.1:1: connection refused\n"),
        "{none:?}"
    );
    assert!(none.err.starts_with("next: start the peer"), "{none:?}");
    let both = run(&["--host", "127.0.0.1:1,127.0.0.1:2", "id"], &[]);
    assert!(
        both.err.contains("; also failed to connect to 127.0.0.1:1"),
        "{both:?}"
    );
    let invalid = run(&["--host", "ftp://x", "id"], &[]);
    let text = "error parsing host: \"ftp://x\" is not an API address\nnext: use HOST:PORT, ";
    assert!(invalid.err.starts_with(text), "{invalid:?}");
    assert_eq!(invalid.code, 1);
}

#[test]
fn overview_check_exits_with_4_on_problems() {
    let healthy = StubServer::start(routes());
    let run = healthy.run(&["overview", "--check"]);
    assert_eq!((run.code, run.err.as_str()), (0, ""));
    assert!(
        run.out
            .starts_with("Status: OK   Leader: peer1   Quorum: 2 of 2")
    );
    let routes = vec![("GET /overview ", OK, overview("warning"))];
    let degraded = StubServer::start(routes);
    assert_eq!(degraded.run(&["overview"]).code, 0);
    let watched = degraded.run(&["overview", "--watch=1", "--check", "--enc", "json"]);
    assert_eq!(watched.code, 4, "{watched:?}");
    let printed: serde_json::Value = serde_json::from_str(&watched.out).unwrap();
    assert_eq!(printed["status"], "warning");
}

#[test]
fn removal_of_unknown_peer_is_reported() {
    let server = StubServer::start(vec![
        ("GET /peers ", OK, id()),
        ("DELETE /peers/", "204 No Content", String::new()),
    ]);
    let run = server.run(&["peers", "rm", P2]);
    let note = format!("{P2} is not a member of this cluster\n");
    assert_eq!((run.code, run.err), (0, note));
}

#[test]
fn environment_selects_host_and_token() {
    let server = StubServer::start(routes());
    let host = format!("http://127.0.0.1:{}", server.port);
    let vars = [
        ("IPFS_CLUSTER_HOST", host.as_str()),
        ("IPFS_CLUSTER_TOKEN", "ict_1"),
        ("CLUSTER_CREDENTIALS", "user:pass"),
    ];
    let with_token = run(&["version"], &vars);
    assert_eq!(
        (with_token.code, with_token.err.as_str()),
        (0, ""),
        "{with_token:?}"
    );
    assert!(server.heads()[0].contains("authorization: Bearer ict_1\r\n"));
    let with_flag = run(&["version", "--basic-auth", "user:pass"], &vars);
    assert_eq!(with_flag.code, 0, "{with_flag:?}");
    assert!(server.heads()[1].contains("authorization: Basic "));
}

#[test]
fn usage_errors_exit_with_1_or_3() {
    let server = StubServer::start(routes());
    for (args, code, message) in [
        (&["frob"][..], 3, "No help topic for 'frob'\n"),
        (&["pin", "frob"], 3, "No help topic for 'frob'\n"),
        (
            &["pin", "list"],
            3,
            "No help topic for 'list'\nnext: try `ipfs-cluster-ctl pin ls`\n",
        ),
        (
            &["overveiw"],
            3,
            "No help topic for 'overveiw'\nnext: try `ipfs-cluster-ctl overview`\n",
        ),
        (
            &["status", "--filter", "frob"],
            1,
            "error parsing filter flag: invalid filter",
        ),
        (
            &["pin", "ls", "-filter", "frob"],
            1,
            "error parsing filter flag: unknown pin type",
        ),
        (&["status", "abc"], 1, "error parsing cid: "),
        (
            &["peers", "rm", "abc"],
            1,
            "error finding peer: no peer is named \"abc\"\nnext: use one of peer1, peer2\n",
        ),
        (&["--enc", "xml", "id"], 1, "unsupported encoding"),
        (&["--secret", "xy", "id"], 1, "error parsing secret: "),
        (
            &["pin", "add", "--expire-in", "soon", CID],
            1,
            "error parsing expire-in: ",
        ),
        (
            &["pin", "add", "--metadata", "x", CID],
            1,
            "error parsing metadata: ",
        ),
        (&["id", "--frob"], 1, "--frob"),
    ] {
        let run = server.run(args);
        assert_eq!(
            (run.code, run.out.as_str()),
            (code, ""),
            "{args:?}: {}",
            run.err
        );
        assert!(run.err.contains(message), "{args:?}: {}", run.err);
    }
    let none = run(&[], &[]);
    assert_eq!(none.code, 0);
    assert!(none.out.contains("Usage: ipfs-cluster-ctl"), "{}", none.out);
    let version = run(&["--version"], &[]);
    let api = "ipfs-cluster-ctl version 1.1.6 (API), release ";
    let release = version.out.strip_prefix(api).unwrap();
    assert!(release.starts_with(env!("CARGO_PKG_VERSION")), "{release}");
}

#[test]
fn wait_ends_at_goal_or_exits_with_62() {
    let server = StubServer::start(routes());
    let reached = server.run(&["pin", "add", "--wait", CID]);
    assert_eq!((reached.code, reached.out), (0, status_text(CID, "PINNED")));
    let quiet = server.run(&["pin", "add", "--wait", "--ns", CID]);
    assert_eq!((quiet.code, quiet.out), (0, pin_line(CID)));
    let late = server.run(&["pin", "add", "-w", "-wt", "1s", OTHER]);
    assert_eq!(
        (late.code, late.err.as_str()),
        (
            62,
            "error waiting for pin status: context deadline exceeded\n"
        )
    );
}

#[test]
fn wait_for_shards_fails_with_an_old_peer() {
    let sharded = pin(CID).replace(r#""type":"pin""#, r#""type":"meta-pin""#);
    let mut all = vec![("GET /allocations/", OK, sharded)];
    all.extend(routes());
    let output = StubServer::start(all).run(&["pin", "add", "--wait", CID]);
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.err.contains("upgrade the peer"), "{output:?}");
}

#[test]
fn credentials_imply_https() {
    let server = StubServer::start(routes());
    let forced = server.run(&["--basic-auth", "user:pass", "--force-http", "version"]);
    assert_eq!(forced.code, 0, "{forced:?}");
    assert!(server.heads()[0].contains("authorization: Basic dXNlcjpwYXNz\r\n"));
    let host = format!("/ip4/127.0.0.1/tcp/{}", server.port);
    let vars = [("CLUSTER_CREDENTIALS", "user")];
    let from_environment = run(&["--host", &host, "-f", "version"], &vars);
    assert_eq!(from_environment.code, 0, "{from_environment:?}");
    assert!(server.heads()[1].contains("authorization: Basic dXNlcjo=\r\n"));
}

#[test]
fn debug_shows_requests_and_bodies_on_stderr() {
    let server = StubServer::start(routes());
    let run = server.run(&["--debug", "version"]);
    assert_eq!(run.out, "1.1.6\n");
    assert!(
        run.err.contains("GET /version") && run.err.contains("{\"version\":\"1.1.6\"}"),
        "{}",
        run.err
    );
}

#[test]
fn ctl_tries_next_host() {
    let server = StubServer::start(routes());
    let hosts = format!("/ip4/127.0.0.1/tcp/1,/dns4/localhost/tcp/{}", server.port);
    let run = run(&["-l", &hosts, "version"], &[]);
    assert_eq!((run.code, run.out.as_str()), (0, "1.1.6\n"), "{}", run.err);
}

#[test]
fn completions_manual_and_command_list_are_printed() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run(&["completion", shell], &[]);
        assert_eq!(script.code, 0);
        assert!(
            script.out.contains("ipfs-cluster-ctl") && script.out.contains("recover"),
            "{shell}"
        );
    }
    let manual = run(&["man"], &[]);
    assert!(
        manual.out.contains(".TH ipfs-cluster-ctl 1"),
        "{}",
        manual.out
    );
    let directory = tempfile::tempdir().unwrap();
    let pages = run(&["man", directory.path().to_str().unwrap()], &[]);
    assert_eq!(pages.code, 0, "{pages:?}");
    assert!(directory.path().join("ipfs-cluster-ctl-pin-add.1").exists());
    let pages = std::fs::read_dir(directory.path()).unwrap();
    let mut names = pages.map(|page| page.unwrap().file_name().into_string().unwrap());
    assert!(names.all(|name| !name.contains("-help")));
    let list = run(&["commands"], &[]);
    for line in [
        "ipfs-cluster-ctl id",
        "ipfs-cluster-ctl pin",
        "ipfs-cluster-ctl pin add",
        "ipfs-cluster-ctl commands",
    ] {
        assert!(
            list.out.lines().any(|l| l == line),
            "{line} in {}",
            list.out
        );
    }
}

#[test]
fn unknown_unpin_without_trash_has_no_undo() {
    let failed = r#"{"code":500,"message":"timed out"}"#.to_owned();
    let server = StubServer::start(vec![("DELETE /pins", "500 Failed", failed)]);
    let run = server.run(&["pin", "rm", CID]);
    assert!(
        run.err.contains("has no undo") && !run.err.contains("restore"),
        "{run:?}"
    );
}

#[test]
fn failed_lookup_prevents_removal_without_undo() {
    let failed = |route| {
        (
            route,
            "500 Failed",
            r#"{"code":500,"message":"failed"}"#.to_owned(),
        )
    };
    let server = StubServer::start(vec![failed("GET /trash/info"), failed("GET /sites")]);
    let several = format!("pin rm {CID} {OTHER}");
    let single = format!("pin rm {CID}");
    for line in [&several, &single, "site rm a.test", "folder rm a"] {
        let run = server.run_in_shell(line);
        assert!(run.code == 2 && !run.err.contains("undo"), "{run:?}");
    }
    assert!(
        server
            .requests()
            .iter()
            .all(|line| line.starts_with("GET "))
    );
}

const TRASH_INFO: &str = r#"{"enabled":true,"has_quota":false,"tenants":[],"rows":0,"bytes":0,"now":"2026-11-22T13:57:18Z"}"#;

#[test]
fn killed_unpin_has_an_undo() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let mut ctl = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-ctl").unwrap());
    let ctl = ctl.env_clear().args(["--host", &host, "pin", "rm", CID]);
    let mut ctl = ctl.stderr(Stdio::piped()).spawn().unwrap();
    // Only the unpin keeps its connection, and gets no response.
    let _unpin = listener
        .incoming()
        .map(Result::unwrap)
        .find_map(|mut stream| {
            if head(&mut stream).starts_with("DELETE /pins") {
                return Some(stream);
            }
            let length = TRASH_INFO.len();
            let headers = format!("connection: close\r\ncontent-length: {length}");
            write!(stream, "HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{TRASH_INFO}").unwrap();
            None
        });
    ctl.kill().unwrap();
    let printed = String::from_utf8(ctl.wait_with_output().unwrap().stderr).unwrap();
    assert!(printed.contains("trash restore --removal"), "{printed}");
}

#[test]
fn forced_deployment_fails_if_its_upload_has_ended() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("index.html"), "page").unwrap();
    let added = format!(r#"{{"name":"site","cid":"{CID}","size":4}}"#);
    let site = format!(
        r#"{{"host":"a.test","target":"/ipfs/{CID}","previous":null,"updated_at":"2026-11-22T13:57:18Z","unpinned":true,"url":null}}"#
    );
    let missing = r#"{"code":404,"message":"pin is not part of the pinset"}"#.to_owned();
    let server = StubServer::start(vec![
        ("POST /add", OK, added),
        ("POST /sites/a.test", OK, site),
        ("GET /allocations", "404 Not Found", missing),
    ]);
    let path = directory.path().to_str().unwrap();
    let run = server.run(&["site", "deploy", "--force", path, "a.test"]);
    assert!(
        run.code == 1 && run.out.is_empty() && run.err.contains("no lasting pin"),
        "{run:?}"
    );
}

const PURGE: &str = "tenant rm --purge --yes a";

fn with_trash_and_tenant(state: &str) -> StubServer {
    let tenant = format!(
        r#"{{"name":"a","state":"{state}","usage":{{"pins":1,"bytes":1,"pending":0}},"max_pins":9,"max_pending":9,"replication_factor_min":0,"replication_factor_max":0,"domains":[],"tokens":0}}"#
    );
    StubServer::start(vec![
        ("GET /trash/info", OK, TRASH_INFO.to_owned()),
        ("GET /tenant", OK, tenant),
    ])
}

#[test]
fn repeated_purge_has_no_second_undo() {
    let run = with_trash_and_tenant("removing").run_in_shell(PURGE);
    assert!(
        run.err.contains("an earlier command has begun") && !run.err.contains("--removal"),
        "{run:?}"
    );
}

#[test]
fn removals_wait_for_their_undo() {
    let is_read =
        |request: &String| request.starts_with("GET ") || request.contains("dry-run=true");
    let (single, several) = (format!("pin rm {CID}"), format!("pin rm {CID} {OTHER}"));
    for line in [&single, &several, "folder rm a", "site rm a.test", PURGE] {
        let server = with_trash_and_tenant("active");
        assert_eq!(server.run_in_shell(&format!("{line} 2>/dev/full")).code, 1);
        let requests = server.requests();
        assert!(requests.iter().all(is_read), "{requests:?}");
        let run = server.run_in_shell(line);
        let first = run.err.lines().next().unwrap();
        let (_, id) = first.split_once("trash restore --removal ").expect(first);
        let header = format!("x-cluster-removal: {id}");
        let mut heads = server.heads().into_iter();
        let removal = heads.find(|head| !is_read(head)).unwrap();
        assert!(removal.contains(&header), "{line}: {removal}");
    }
}

#[test]
fn login_without_trash_learns_its_removal_id() {
    let denied = r#"{"code":403,"message":"access denied"}"#.to_owned();
    let server =
        StubServer::start([vec![("GET /trash/info", "403 Forbidden", denied)], routes()].concat());
    let run = server.run(&["pin", "rm", CID]);
    assert!(
        run.code == 0 && run.err.matches("trash ls --removal").count() == 1,
        "{run:?}"
    );
}

#[test]
fn lost_output_fails_the_command() {
    let token = r#"{"name":"ci","scope":"pin","created_at":"2026-11-22T13:57:18Z","token":"t"}"#;
    let server =
        StubServer::start([routes(), vec![("POST /tokens", OK, token.to_owned())]].concat());
    for line in ["backup -", &format!("cat {CID}")] {
        let closed = server.run_in_shell(&format!("{line} >&-"));
        assert!(
            closed.code == 1 && closed.err.contains("output is closed"),
            "{closed:?}"
        );
        let discarded = server.run_in_shell(&format!("{line} 1<>/dev/null"));
        assert!(!discarded.err.contains("output is closed"), "{discarded:?}");
    }
    assert_eq!(
        server
            .run_in_shell(&format!("pin rm {CID} 2>/dev/full"))
            .code,
        1
    );
    let closed = server.run_in_shell("token create ci --scope pin >&-");
    assert!(
        closed.code == 1 && closed.err.contains("output is closed"),
        "{closed:?}"
    );
    let created = server.run_in_shell("token create ci --scope pin >/dev/full");
    assert!(
        created.code == 1 && created.err.contains("was not printed"),
        "{created:?}"
    );
    assert!(
        server
            .requests()
            .last()
            .unwrap()
            .starts_with("DELETE /tokens/ci")
    );
}

#[test]
fn errors_name_a_stopped_peer_and_a_placeholder() {
    let failed = run(
        &[
            "--host",
            "/unix/no/peer",
            "--token",
            "TOKEN",
            "status",
            "photos",
        ],
        &[],
    );
    assert_eq!(failed.code, 1);
    for text in [
        "TOKEN is only a placeholder",
        "error searching for a name: \"photos\": failed to connect",
    ] {
        assert!(failed.err.contains(text), "{failed:?}");
    }
}

#[test]
fn closed_stdout_exits_with_141_silently() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let listed = run_with_stdout(writer, &["commands"], &[]);
    assert_eq!((listed.code, listed.err.as_str()), (141, ""));
}

#[test]
fn older_peer_gets_no_change_of_versions() {
    let server = StubServer::start(Vec::new());
    let site = tempfile::tempdir().unwrap();
    std::fs::write(site.path().join("index.html"), "home").unwrap();
    for args in [
        &[
            "deploy",
            "--keep=2",
            site.path().to_str().unwrap(),
            "a.test",
        ][..],
        &["set", "--keep=2", "a.test", "/ipns/b.test"],
        &["rm", "--unpin", "a.test"],
        &["history", "a.test"],
        &["rollback", "a.test"],
    ] {
        let run = server.run(&[&["site"], args].concat());
        let text = run.out + &run.err;
        assert!(
            run.code != 0 && text.contains("too old for versions"),
            "{args:?}: {text}"
        );
    }
    let requests = server.requests();
    let is_harmless = |line: &String| line.starts_with("GET ") || line.contains("/rollback?");
    assert!(requests.iter().all(is_harmless), "{requests:?}");
}

#[test]
fn failed_download_names_a_peer_that_is_down() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let host = format!(
        "/ip4/127.0.0.1/tcp/{}",
        listener.local_addr().unwrap().port()
    );
    let mut program = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-ctl").unwrap());
    let program = program.env_clear().args(["--host", &host, "cat", CID]);
    let mut program = program.stderr(Stdio::piped()).spawn().unwrap();
    let routes = vec![
        (
            "GET /overview",
            OK,
            overview("warning").replace(r#"["up"]"#, r#"["down"]"#),
        ),
        (
            "GET /ipfs/",
            "500 Failed",
            r#"{"code":500,"message":"no block"}"#.to_owned(),
        ),
    ];
    let accept = || {
        let mut stream = listener.accept().unwrap().0;
        (response(&routes, &head(&mut stream)), stream)
    };
    let (mut download, mut states) = (accept(), accept());
    states.1.write_all(states.0.as_bytes()).unwrap();
    let mut lines = BufReader::new(program.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(lines.any(|line| line.contains("does not respond")));
    download.1.write_all(download.0.as_bytes()).unwrap();
    let error = String::from_iter(lines);
    assert!(
        error.contains("no block; peer1 does not respond"),
        "{error}"
    );
    assert_eq!(program.wait().unwrap().code(), Some(2));
}
