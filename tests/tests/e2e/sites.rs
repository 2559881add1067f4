//! Publishes websites with `ipfs-cluster-ctl site`, and reads them from the gateways.

use std::{fs, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup,
    http::{self, Response},
    random_cid, wait_until,
};
use serde_json::json;
use tempfile::TempDir;

use crate::{get, run_test};

pub(crate) const LIMIT: Duration = Duration::from_secs(60);
const HOST: &str = "example.test";

pub(crate) fn with_gateways(peers: usize) -> Setup {
    Setup::with_peers(peers).with_env(
        "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
        "/ip4/127.0.0.1/tcp/0",
    )
}

pub(crate) fn directory(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    dir
}

pub(crate) fn ctl(peer: &Peer, args: &[&str]) -> String {
    let (code, out, err) = peer.ctl(args);
    assert_eq!(code, 0, "{args:?}: {out}{err}");
    out
}

pub(crate) fn assert_refused(peer: &Peer, args: &[&str], cause: &str) {
    let (code, out, err) = peer.ctl(args);
    let text = out + &err;
    assert!(code != 0 && text.contains(cause), "{args:?}: {text}");
}

/// Deploys files to [`HOST`]. Returns the target.
pub(crate) async fn deploy(peer: &Peer, files: &[(&str, &str)]) -> String {
    let dir = directory(files);
    let url = ctl(
        peer,
        &["site", "deploy", dir.path().to_str().unwrap(), HOST],
    );
    assert_eq!(url, format!("http://{HOST}:{}/\n", peer.gateway_port()));
    get(peer, "/sites").await[0]["target"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Requests `HOST/PATH` from the gateway of a peer.
pub(crate) async fn visit(peer: &Peer, url: &str, headers: &str) -> Response {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let headers = format!("Host: {host}\r\n{headers}");
    http::send(peer.gateway_port(), "GET", path, &headers, b"")
        .await
        .unwrap()
}

pub(crate) async fn until_shown(peer: &Peer, url: &str, text: &str) {
    wait_until(url, LIMIT, || async {
        let shown = visit(peer, url, "").await.text();
        shown.contains(text).then_some(()).ok_or(shown)
    })
    .await;
}

/// Checks the status of URLs, and the location or a part of the body.
pub(crate) async fn assert_pages(peer: &Peer, pages: &[(&str, u16, &str)]) {
    for (url, status, text) in pages {
        let page = visit(peer, url, "").await;
        let location = page.header("location");
        let matches = location.map_or(page.text().contains(text), |to| to == *text);
        assert!(
            page.status == *status && matches,
            "{url}: {} {location:?} {}",
            page.status,
            page.text()
        );
    }
}

const FILES: &[(&str, &str)] = &[
    ("index.html", "first"),
    ("404.html", "sorry"),
    ("app-1.js", "script"),
    ("my docs/index.html", "manual"),
    ("my docs/a/index.html", "chapter"),
    ("my docs/_redirects", "/b /a/"),
    (".env", "secret"),
    (".well-known/security.txt", "contact"),
    (
        "_redirects",
        "\u{feff}/old /?a=1 302\r\n/app/* /index.html 200\r\n/lost /none 200",
    ),
];

#[test]
fn site_has_pages_rules_aliases_and_cache_headers() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let first = deploy(peer, FILES).await;
        ctl(
            peer,
            &[
                "site",
                "set",
                "https://WWW.example.test/",
                "/ipns/example.test",
            ],
        );
        ctl(
            peer,
            &["site", "set", "manual.test", &format!("{first}/my docs")],
        );
        let pages = [
            ("Example.TEST.:80/", 200, "first"),
            ("example.test/my%20docs?x", 301, "/my%20docs/?x"),
            ("example.test/old?b=2", 302, "/?a=1"),
            ("example.test/app/settings", 200, "first"),
            ("example.test/?format=print", 200, "first"),
            ("example.test/lost", 404, ""),
            ("example.test/.env", 404, "sorry"),
            ("example.test/.well-known/security.txt", 200, "contact"),
            ("example.test/ipfs/bafkqaaa", 404, "sorry"),
            ("example.test/ipfs/bafkqaaa?format=raw", 200, ""),
            ("www.example.test/", 200, "first"),
            ("manual.test/", 200, "manual"),
            ("manual.test/a", 301, "/a/"),
            ("manual.test/b", 301, "/a/"),
            ("manual.test/../index.html", 404, ""),
            ("other.test/", 404, "other.test is not a site"),
            ("other.test/ipns/manual.test/a", 301, "/ipns/manual.test/a/"),
            ("manual-test.ipns.localhost/a/", 200, "chapter"),
        ];
        assert_pages(peer, &pages).await;
        let index = visit(peer, "example.test/", "").await;
        let known = format!("If-None-Match: {}\r\n", index.header("etag").unwrap());
        let again = visit(peer, "example.test/", &known).await;
        assert_eq!(again.status, 304);
        for page in [index, again] {
            assert_eq!(page.header("cache-control"), Some("public, max-age=60"));
        }
        let missing = visit(peer, "example.test/none", "").await;
        assert_eq!(missing.header("cache-control"), Some("no-cache"));

        deploy(peer, &[("index.html", "second")]).await;
        assert_eq!(
            visit(peer, "www.example.test/", &known).await.text(),
            "second"
        );
        let (script, from_page) = ("example.test/app-1.js", "Referer: http://example.test/\r\n");
        assert_eq!(visit(peer, script, from_page).await.text(), "script");
        assert_eq!(visit(peer, script, "").await.status, 404);
    });
}

#[test]
fn mistakes_leave_site_unchanged_or_are_reported() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let target = deploy(peer, FILES).await;
        for (files, cause) in [
            (
                &[("dist/index.html", "")][..],
                "dist, which has an index.html",
            ),
            (
                &[("index.html", ""), ("_redirects", "\n/a /b 299")],
                "_redirects, line 2",
            ),
        ] {
            let dir = directory(files);
            assert_refused(
                peer,
                &["site", "deploy", dir.path().to_str().unwrap(), HOST],
                cause,
            );
        }
        for (target, cause) in [
            (random_cid(), "not pinned"),
            (format!("{target}/none"), "no link named"),
            (format!("/ipns/{HOST}"), "leads back"),
        ] {
            assert_refused(peer, &["site", "set", HOST, &target], cause);
        }
        assert_refused(peer, &["site", "rm", "other.test"], "does not exist");
        assert_pages(peer, &[("example.test/", 200, "first")]).await;

        let until_problem = |expected: bool| {
            wait_until("the overview changes", LIMIT, move || async move {
                let problems = get(peer, "/overview").await["problems"].to_string();
                (problems.contains("site_unpinned") == expected)
                    .then_some(())
                    .ok_or(problems)
            })
        };
        let forced = random_cid();
        ctl(peer, &["site", "set", "--force", HOST, &forced]);
        until_problem(true).await;
        assert!(ctl(peer, &["site", "ls"]).contains("(not pinned)"));
        ctl(peer, &["pin", "add", "--no-status", &forced]);
        peer.wait_for_ctl(&["overview"], "was pinned later").await;
        ctl(peer, &["site", "set", "--force", HOST, &forced]);
        ctl(peer, &["pin", "rm", "--no-status", &forced]);
        assert_refused(peer, &["pin", "rm", &forced], "live version");
        ctl(peer, &["site", "rm", HOST]);
        until_problem(false).await;
        assert_pages(peer, &[("example.test/", 404, "not a site")]).await;
    });
}

#[test]
fn site_survives_lost_quorum_crash_and_recovery() {
    run_test(async {
        let mut cluster = Cluster::start(with_gateways(3)).await;
        deploy(&cluster.peers[1], FILES).await;
        for peer in &cluster.peers {
            until_shown(peer, "example.test/", "first").await;
        }
        cluster.peers.iter_mut().for_each(Peer::kill);
        cluster.restart(0).await;
        assert_pages(&cluster.peers[0], &[("example.test/", 200, "first")]).await;
        assert!(ctl(&cluster.peers[0], &["site", "ls"]).contains(HOST));

        cluster.peers[0].kill();
        let recovered = cluster.peers[0]
            .command(&["raft", "recover", "--force"])
            .output()
            .unwrap();
        assert!(recovered.status.success(), "{recovered:?}");
        cluster.restart(0).await;
        let new = cluster.add().await;
        until_shown(&cluster.peers[new], "example.test/", "first").await;
    });
}

#[test]
fn backup_restores_sites() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let file = peer.dir.join("pins.ndjson");
        let file = file.to_str().unwrap();
        deploy(peer, FILES).await;
        ctl(peer, &["site", "set", "www.test", "/ipns/example.test"]);
        ctl(peer, &["backup", file]);
        assert!(peer.ctl(&["backup", "-"]).2.contains("--sites"));
        ctl(peer, &["site", "rm", "www.test"]);
        deploy(peer, &[("index.html", "second")]).await;
        for (flags, status, text) in [
            (&["--dry-run"][..], 404, ""),
            (&[], 200, "second"),
            (&["--overwrite"], 200, "first"),
        ] {
            ctl(peer, &[&["restore", file], flags].concat());
            assert_pages(peer, &[("www.test/", status, text)]).await;
        }
    });
}

#[test]
fn pin_token_changes_only_existing_sites() {
    run_test(async {
        let setup = Setup::with_peers(1)
            .with_closed_api()
            .edit_config(|_, config| {
                config["api"]["restapi"]["basic_auth_credentials"] = json!({"a": "b"});
            });
        let cluster = Cluster::start(setup).await;
        let port = cluster.peers[0].rest_port();
        let admin = "Authorization: Basic YTpi\r\n";
        let created = wait_until("the peer accepts writes", LIMIT, || async {
            let body = br#"{"name": "ci", "scope": "pin"}"#;
            http::ok(http::send(port, "POST", "/tokens", admin, body).await)
        });
        let created: serde_json::Value = created.await.json().unwrap();
        let token = &*format!(
            "Authorization: Bearer {}\r\n",
            created["token"].as_str().unwrap()
        );
        for (login, method, status) in [
            (token, "POST", 403),
            (admin, "POST", 200),
            (token, "POST", 200),
            (token, "DELETE", 403),
        ] {
            let body = if method == "POST" {
                r#"{"target": "bafkqaaa", "force": true}"#
            } else {
                ""
            };
            let response = http::send(port, method, "/sites/a.test", login, body.as_bytes());
            assert_eq!(response.await.unwrap().status, status, "{method} {login}");
        }
        let send = async |login: &str, method, path, body: &str| {
            http::send(port, method, path, login, body.as_bytes())
                .await
                .unwrap()
        };
        let reader = send(
            admin,
            "POST",
            "/tokens",
            r#"{"name": "r", "scope": "read"}"#,
        )
        .await;
        let reader: serde_json::Value = reader.json().unwrap();
        let reader = &*format!(
            "Authorization: Bearer {}\r\n",
            reader["token"].as_str().unwrap()
        );
        send(
            token,
            "POST",
            "/sites/a.test",
            r#"{"target": "/ipns/b.test"}"#,
        )
        .await;
        for (login, by) in [(token, json!(["ci", "a"])), (reader, json!([null, null]))] {
            let versions = send(login, "GET", "/sites/a.test/versions", "").await;
            let versions: serde_json::Value = versions.json().unwrap();
            assert_eq!(json!([versions[0]["by"], versions[1]["by"]]), by);
        }
        for (login, status) in [(reader, 403), (token, 200)] {
            let rollback = send(login, "POST", "/sites/a.test/rollback?force=true", "").await;
            assert_eq!(rollback.status, status, "{}", rollback.text());
        }
        assert_eq!(send(admin, "DELETE", "/sites/a.test", "").await.status, 204);
    });
}
