//! Errors and logins of the sources of `import`.

use crate::common::{Routes, StubServer, run};

/// Runs `import` with a source that responds to all requests with one status.
fn import(
    status: &'static str,
    body: &str,
    token: &str,
) -> (crate::common::CommandOutput, Vec<String>) {
    let routes: Routes = vec![("GET /psa/pins?", status, body.to_owned())];
    let server = StubServer::start(routes);
    let url = format!("http://127.0.0.1:{}/psa", server.port);
    let vars = [("IPFS_CLUSTER_IMPORT_TOKEN", token)];
    let output = run(&["--host", "127.0.0.1:1", "import", &url], &vars);
    (output, server.heads())
}

#[test]
fn errors_of_the_source_name_the_next_step() {
    let moved = "301 Moved Permanently\r\nLocation: https://a.example/psa";
    let limited = "429 Too Many Requests\r\nRetry-After: 7200";
    let dated = "503 Busy\r\nDate: Sun, 06 Nov 1994 08:00:00 GMT\r\n\
                 Retry-After: Sun, 06 Nov 1994 11:00:00 GMT";
    for (status, body, message, next) in [
        (
            moved,
            "",
            "redirects to https://a.example/psa",
            "use the new address",
        ),
        (
            "403 Forbidden",
            "<html>",
            "responded with status 403",
            "IPFS_CLUSTER_IMPORT_TOKEN",
        ),
        (
            "404 Not Found",
            "no page",
            "no page",
            "/api/v0 for a Kubo node",
        ),
        (
            limited,
            "",
            "responded with status 429",
            "repeat the command after 2h",
        ),
        (dated, "", "status 503", "repeat the command after 3h"),
        ("200 OK\r\nContent-Encoding: br", "x", "Encoding br", ""),
        ("200 OK", "<html>", "invalid response", ""),
    ] {
        let (output, _) = import(status, body, "");
        assert_eq!((output.code, output.out.as_str()), (1, ""), "{output:?}");
        assert!(output.err.contains(message), "{output:?}");
        assert!(output.err.contains(next), "{output:?}");
    }
}

#[test]
fn token_or_password_is_sent() {
    for (token, header) in [
        (" secret\n", "authorization: Bearer secret"),
        ("user:password", "authorization: Basic dXNlcjpwYXNzd29yZA=="),
    ] {
        let (output, heads) = import("401 Unauthorized", "", token);
        assert!(
            heads.len() == 2 && heads.iter().all(|head| head.contains(header)),
            "{heads:?}"
        );
        assert!(!output.err.contains("secret") && !output.err.contains("password"));
    }
}

const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";

#[test]
fn weaker_pin_on_old_peer_is_not_safe() {
    let unchanged = r#"{"lines":1,"applied":0,"unchanged":1,"failed":[]}"#;
    let pin = format!(r#"{{"cid":"{CID}","replication_factor_min":1,"replication_factor_max":1}}"#);
    let copies = format!(
        r#"{{"cid":"{CID}","name":"","state":"enough","copies":1,"required":1,"error":""}}"#
    );
    let server = StubServer::start(vec![
        ("POST /pins?", "200 OK", unchanged.to_owned()),
        ("GET /allocations/", "200 OK", pin),
        ("GET /copies?", "200 OK", copies + "\n"),
    ]);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, CID).unwrap();
    let path = file.path().to_str().unwrap();
    let import = |copies| server.run(&["import", "--rmin", copies, "--rmax", copies, path]);
    let (same, more) = (import("1"), import("2"));
    assert!(
        same.code == 0 && same.out.contains(" 1 reported"),
        "{same:?}"
    );
    assert!(
        more.code == 2 && more.out.contains(" 0 reported"),
        "{more:?}"
    );
    let cause = "fewer copies (1 instead of 2), and this peer is too old";
    assert!(more.err.contains(cause), "{more:?}");
    assert!(
        server
            .requests()
            .iter()
            .any(|request| request.contains("&if-absent=true&raise=true"))
    );
}

/// Runs `import --dry-run` with a source that has these responses.
fn dry_run(path: &str, routes: Routes) -> crate::common::CommandOutput {
    let source = StubServer::start(routes);
    let applied = r#"{"lines":1,"applied":1,"unchanged":0,"failed":[]}"#;
    let cluster = StubServer::start(vec![("POST /pins?", "200 OK", applied.to_owned())]);
    let url = format!("http://127.0.0.1:{}{path}", source.port);
    cluster.run(&["import", "--dry-run", &url])
}

#[test]
fn parts_that_cannot_be_read_are_gaps() {
    let empty = r#"{"count":0,"results":[]}"#.to_owned();
    let invalid_id = r#"{"error":{"reason":"error decoding requestID: invalid cid"}}"#;
    let go_cluster = vec![
        ("GET /pins?", "200 OK", empty),
        ("GET /pins/", "400 Bad Request", invalid_id.to_owned()),
    ];
    let kubo = vec![
        ("POST /api/v0/id", "200 OK", "{}".to_owned()),
        ("POST /api/v0/pin/ls", "200 OK", String::new()),
        ("POST /api/v0/files/stat", "403 Forbidden", String::new()),
    ];
    for (path, routes, problem) in [
        ("", go_cluster, "is the Pinning Service API of a cluster"),
        ("/api/v0", kubo, "the mutable files are unknown: "),
    ] {
        let output = dry_run(path, routes);
        assert_eq!(output.code, 4, "{output:?}");
        assert!(output.out.contains(problem), "{output:?}");
        assert!(output.err.starts_with("next: "), "{output:?}");
    }
}

#[test]
fn fewer_pins_than_count_are_a_gap() {
    let request = format!(r#"{{"created":"2025-01-01T00:00:00Z","pin":{{"cid":"{CID}"}}}}"#);
    let page = |count: u32, results: &str| format!(r#"{{"count":{count},"results":[{results}]}}"#);
    let output = dry_run(
        "",
        vec![
            (
                "GET /pins?status=queued%2Cpinning%2Cpinned&limit=1000 ",
                "200 OK",
                page(1500, &request),
            ),
            (
                "GET /pins?status=queued%2Cpinning%2Cpinned&limit=10000&",
                "200 OK",
                page(1, &request),
            ),
            ("GET /pins?", "200 OK", page(0, "")),
        ],
    );
    assert_eq!(output.code, 4, "{output:?}");
    for text in [
        "source: 1,500 entries, 1 would be taken, 1,499 not read\n",
        " counts 1,500 pins, but lists 1\n",
    ] {
        assert!(output.out.contains(text), "{output:?}");
    }
}

#[test]
fn token_goes_to_one_service_only() {
    let servers = [(); 2].map(|()| StubServer::start(Vec::new()));
    let [a, b] = servers
        .each_ref()
        .map(|s| format!("http://127.0.0.1:{}", s.port));
    let vars = [("IPFS_CLUSTER_IMPORT_TOKEN", "secret")];
    let output = run(&["--host", &a, "import", &a, &b], &vars);
    assert!(output.err.contains("a command of its own"), "{output:?}");
    assert!(servers.iter().all(|server| server.requests().is_empty()));
}

#[test]
fn failed_requests_are_counted() {
    let page = |status: &str| {
        let pin = format!(r#"{{"cid":"{CID}"}}"#);
        format!(r#"{{"count":7,"results":[{{"status":"{status}","pin":{pin}}}]}}"#)
    };
    // The second service ignores the filter.
    for (status, is_counted) in [("failed", true), ("pinned", false)] {
        let empty = r#"{"count":0,"results":[]}"#.to_owned();
        let routes = vec![
            ("GET /pins?status=failed", "200 OK", page(status)),
            ("GET /pins?", "200 OK", empty),
        ];
        let output = dry_run("", routes);
        let line = "left out: 7 failed at the source\n";
        assert_eq!(output.out.contains(line), is_counted, "{output:?}");
    }
}

#[test]
fn old_peer_gets_no_upload_of_several_archives() {
    let (server, temp) = (StubServer::start(Vec::new()), tempfile::tempdir().unwrap());
    let [a, b] = ["a.car", "b.car"].map(|name| temp.path().join(name).display().to_string());
    for path in [&a, &b] {
        std::fs::write(path, "archive").unwrap();
    }
    let output = server.run(&["add", "--format", "car", &a, &b]);
    assert!(
        output.code == 1 && output.err.contains("too old"),
        "{output:?}"
    );
    assert!(server.requests().iter().all(|line| !line.contains("/add")));
}
