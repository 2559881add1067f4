//! Headers, clean URLs, compression and health of websites.

use ipfs_cluster_tests::{Cluster, Peer, random_cid, wait_until};

use crate::{
    membership::wait_for_class,
    run_test,
    sites::{assert_pages, assert_refused, ctl, deploy, directory, visit, with_gateways},
};

const HEADERS: &str = "\u{feff}/*\r\n  X-Frame-Options: DENY\r\n  ! Access-Control-Allow-Origin\r\n\
    /files/*\r\n  Directory-Listing: on\r\n/app*\r\n  Cache-Control: no-store\r\n";
const REDIRECTS: &str = "https://www.example.test/* https://example.test/:splat 301!\n\
    /secret/* /404.html 404!\n/about /never 302\n/app/* /index.html 200\n\
    /draft.html /404.html 404!\n/old /404.html 410!\n";

async fn deploy_example(peer: &Peer) -> String {
    let long = "<p>text</p>".repeat(1000);
    let files = [
        ("index.html", &*long),
        ("about.html", "about us"),
        ("404.html", "sorry"),
        ("app.css", ""),
        ("assets/index-BqK3x_9a.js", "code"),
        ("secret/a.txt", "hidden"),
        ("draft.html", "hidden"),
        ("old.html", "hidden"),
        ("files/a.txt", ""),
        ("_headers", HEADERS),
        ("_redirects", REDIRECTS),
    ];
    deploy(peer, &files).await
}

#[test]
fn site_behaves_like_static_host_and_cid_does_not() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let target = deploy_example(peer).await;
        ctl(
            peer,
            &["site", "set", "www.example.test", "/ipns/example.test"],
        );
        let pages = [
            ("example.test/about", 200, "about us"),
            ("example.test/about/?a", 301, "/about?a"),
            ("example.test/app.css/", 301, "/app.css"),
            ("example.test/assets/", 404, "sorry"),
            ("example.test/files/", 200, "a.txt"),
            ("example.test/draft", 404, "sorry"),
            ("example.test/old.html", 410, "sorry"),
            ("example.test/_headers", 404, "sorry"),
            ("example.test/secret%%32%46a.txt", 404, "sorry"),
            ("example.test/app/x?format=raw", 200, "text"),
            ("example.test//%73ecret/a.txt", 404, "sorry"),
            ("example.test/secret/a.txt?format=raw", 404, "sorry"),
            (
                "www.example.test/about?a",
                301,
                "https://example.test/about?a",
            ),
            (&*format!("127.0.0.1{target}/about"), 404, ""),
            (
                &*format!("127.0.0.1{target}/assets/"),
                200,
                "index-BqK3x_9a.js",
            ),
        ];
        assert_pages(peer, &pages).await;

        ctl(peer, &["deny", "add", "/ipns/example.test/about.html"]);
        assert_pages(peer, &[("example.test/about", 410, "")]).await;
        assert_refused(
            peer,
            &["deny", "check", "/ipns/example.test/about"],
            "denied",
        );
        ctl(peer, &["deny", "rm", "/ipns/example.test/about.html"]);
        ctl(peer, &["deny", "add", "/ipns/example.test/about"]);
        assert_pages(peer, &[("example.test/about.html", 410, "")]).await;
        assert_refused(
            peer,
            &["deny", "check", "/ipns/example.test/about.html"],
            "denied",
        );
    });
}

#[test]
fn site_has_own_headers_and_compression() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let target = deploy_example(peer).await;
        // The second response comes from memory.
        for (path, cache) in [
            ("/", Some("public, max-age=60")),
            ("/app.css", Some("no-store")),
            ("/app.css?format=raw", Some("public, max-age=60")),
            ("/app/page", Some("no-store")),
            ("/app/missing.js", Some("public, max-age=60")),
            (
                "/assets/index-BqK3x_9a.js",
                Some("public, max-age=31536000, immutable"),
            ),
            ("/assets/index-CqK3x_9a.js", Some("no-cache")),
        ]
        .repeat(2)
        {
            let page = visit(peer, &format!("example.test{path}"), "").await;
            let names = [
                "cache-control",
                "x-frame-options",
                "access-control-allow-origin",
            ];
            assert_eq!(
                names.map(|name| page.header(name)),
                [cache, Some("DENY"), None],
                "{path}"
            );
        }

        for (url, headers, encoding) in [
            ("example.test/", "Accept-Encoding: gzip, br\r\n", Some("br")),
            ("example.test/", "Accept-Encoding: gzip\r\n", Some("gzip")),
            (
                "example.test/",
                "Accept-Encoding: gzip\r\nRange: bytes=1-\r\n",
                None,
            ),
            ("example.test/", "", None),
            (
                &*format!("127.0.0.1{target}/"),
                "Accept-Encoding: gzip\r\n",
                None,
            ),
        ] {
            wait_until("the encoding fits", crate::sites::LIMIT, || async {
                let page = visit(peer, url, headers).await;
                let is_short = page.body.len() < 1000;
                let found = (page.header("content-encoding"), is_short);
                (found == (encoding, encoding.is_some()))
                    .then_some(())
                    .ok_or(format!("{headers}: {found:?}"))
            })
            .await;
        }
    });
}

#[test]
fn errors_of_visitors_are_problems() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        deploy(peer, &[("_redirects", "/* https://other.test/:splat")]).await;
        peer.wait_for_ctl(&["site", "ls"], " ok").await;
        for (file, content, cause) in [
            ("_headers", "X-A: b", "_headers, line 1: a path"),
            ("_redirects", "/a /b", "the front page has status 404"),
            ("_redirects", "/ /a\n/a /", "loop"),
        ] {
            let dir = directory(&[(file, content)]);
            assert_refused(
                peer,
                &[
                    "site",
                    "deploy",
                    dir.path().to_str().unwrap(),
                    "example.test",
                ],
                cause,
            );
        }

        let (code, _, warning) = peer.ctl(&["site", "set", "www.test", "/ipns/exampel.test"]);
        assert!(
            code == 0 && warning.contains("site set www.test"),
            "{warning}"
        );
        peer.wait_for_ctl(&["overview"], "site www.test").await;
        ctl(peer, &["site", "set", "www.test", "/ipns/example.test"]);
        peer.wait_for_ctl(&["overview"], "no problems").await;

        deploy(
            peer,
            &[("index.html", ""), ("_redirects", "/* /200.html 200")],
        )
        .await;
        peer.wait_for_ctl(&["site", "ls"], "/200.html, which does not exist")
            .await;
        deploy(
            peer,
            &[
                ("index.html", ""),
                ("a.html", ""),
                ("_redirects", "/a /a/ 301!"),
            ],
        )
        .await;
        peer.wait_for_ctl(&["site", "ls"], "/a redirects in a loop")
            .await;
        let notes = peer.ctl(&["site", "rm", "example.test"]).2;
        assert!(notes.contains("www.test follows example.test"), "{notes}");
    });
}

#[test]
fn rollbacks_skip_bad_version_and_outage_is_503() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        for step in ["good", "bad", "", "third", "fourth", "", ""] {
            match step {
                "" => ctl(peer, &["site", "rollback", "example.test"]),
                page => deploy(peer, &[("index.html", page)]).await,
            };
        }
        ctl(
            peer,
            &["site", "set", "--force", "lost.test", &random_cid()],
        );
        assert_pages(
            peer,
            &[("example.test/", 200, "good"), ("lost.test/", 503, "")],
        )
        .await;
    });
}

#[test]
fn deployment_that_repairs_a_site_prints_no_warning() {
    run_test(async {
        let mut cluster = Cluster::start(with_gateways(3)).await;
        let dir = directory(&[("index.html", "page")]);
        let (path, holder) = (dir.path().to_str().unwrap(), crate::id(&cluster, 2));
        let peer = &cluster.peers[0];
        let add = [
            "add",
            "-rQ",
            "--cid-version=1",
            "--rmin=1",
            "--rmax=1",
            "--wait",
            "--allocations",
            &holder,
            path,
        ];
        let cid = ctl(peer, &add);
        ctl(peer, &["site", "set", "example.test", cid.trim()]);
        wait_for_class(&cluster.peers[0], "replicated", 1).await;
        cluster.peers[2].kill();
        let peer = &cluster.peers[0];
        peer.wait_for_ctl(&["site", "ls"], "no peer that responds")
            .await;
        let (code, out, notes) =
            peer.ctl(&["site", "deploy", "--replication=2", path, "example.test"]);
        assert!(
            code == 0 && notes.contains(cid.trim()) && !notes.contains("deploy again"),
            "{out}{notes}"
        );
    });
}

#[test]
fn rollback_removes_header_from_caches() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        deploy(peer, &[("index.html", "page")]).await;
        deploy(
            peer,
            &[
                ("index.html", "page"),
                (
                    "_headers",
                    "/*\n Content-Security-Policy: script-src 'none'",
                ),
            ],
        )
        .await;
        let etag = visit(peer, "example.test/", "")
            .await
            .header("etag")
            .unwrap()
            .to_owned();
        let statuses = async || {
            let mut statuses = Vec::new();
            for condition in [
                "If-None-Match",
                "Cache-Control: no-cache\r\nIf-None-Match",
                "Range: bytes=1-\r\nIf-Range",
            ] {
                statuses.push(
                    visit(peer, "example.test/", &format!("{condition}: {etag}\r\n"))
                        .await
                        .status,
                );
            }
            statuses
        };
        assert_eq!(statuses().await, [304, 304, 206]);
        ctl(peer, &["site", "rollback", "example.test"]);
        assert_eq!(statuses().await, [200, 200, 200]);
    });
}

#[test]
fn redirects_of_netlify_deploy_with_warnings() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let rules = "/api/* https://other.test/:splat 200\n/shop/*/reviews /r?item=:splat\n/ p=:id /post/:id 301!\n/ /de/ 302! Language=de";
        let (peer, dir) = (
            &cluster.peers[0],
            directory(&[("index.html", "front"), ("_redirects", rules)]),
        );
        let (code, _, warnings) = peer.ctl(&[
            "site",
            "deploy",
            dir.path().to_str().unwrap(),
            "example.test",
        ]);
        assert!(
            code == 0 && warnings.contains("_redirects, line 1: the rule has no effect: a proxy"),
            "{warnings}"
        );
        let pages = [
            ("example.test/shop/hat/reviews?a=b", 301, "/r?item=hat"),
            ("example.test/?p=7", 301, "/post/7?p=7"),
            ("example.test/", 200, "front"),
        ];
        assert_pages(peer, &pages).await;
        for (cookie, status) in [("a=b", 302), ("a=b; nf_lang=en", 200)] {
            let page = visit(
                peer,
                "example.test/",
                &format!("Accept-Language: de-AT\r\nCookie: {cookie}\r\n"),
            )
            .await;
            assert_eq!(page.status, status, "{cookie}");
        }
    });
}
