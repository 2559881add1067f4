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
        assert!(heads[0].contains(header), "{heads:?}");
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
    assert!(same.code == 0 && same.out.contains(" 1 safe"), "{same:?}");
    assert!(more.code == 2 && more.out.contains(" 0 safe"), "{more:?}");
    let cause = "fewer copies (1--1 instead of 2--2), and this peer is too old";
    assert!(more.err.contains(cause), "{more:?}");
    assert!(server.requests()[0].contains("&if-absent=true&raise=true"));
}
