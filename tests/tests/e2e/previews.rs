//! Previews of websites.

use ipfs_cluster_tests::{Cluster, wait_until};

use crate::{
    get, run_test,
    sites::{
        LIMIT, assert_pages, assert_refused, ctl, deploy, directory, until_shown, visit,
        with_gateways,
    },
};

#[test]
fn preview_has_own_host_survives_crash_and_ends() {
    run_test(async {
        let mut cluster = Cluster::start(with_gateways(3)).await;
        let dir = directory(&[
            ("index.html", "draft"),
            ("_headers", "/*\n X-Robots-Tag: all"),
        ]);
        let preview = |name| {
            [
                "site",
                "deploy",
                dir.path().to_str().unwrap(),
                "example.test",
                "--preview",
                name,
            ]
        };
        let (url, peer) = ("fix-menu.preview.example.test/", &cluster.peers[0]);
        assert_refused(peer, &preview("a"), "deploy once without --preview");
        deploy(peer, &[("index.html", "live")]).await;
        let printed = ctl(peer, &preview("Fix/Menu"));
        assert!(
            printed.starts_with("http://fix-menu.preview.example.test:"),
            "{printed}"
        );
        assert_eq!(
            visit(peer, url, "").await.header("x-robots-tag"),
            Some("noindex")
        );
        assert_pages(peer, &[("example.test/", 200, "live")]).await;

        cluster.peers[1].kill();
        cluster.restart(1).await;
        until_shown(&cluster.peers[1], url, "draft").await;

        let peer = &cluster.peers[0];
        ctl(
            peer,
            &[&preview("fix-menu")[..], &["--expire-in", "1s"]].concat(),
        );
        until_shown(peer, url, "not a site").await;
        wait_until("only the site is pinned", LIMIT, || async {
            let pins = ctl(peer, &["pin", "ls"]);
            (pins.matches("bafy").count() == 1)
                .then_some(())
                .ok_or(pins)
        })
        .await;
    });
}

#[test]
fn previews_leave_with_their_site_and_stay_out_of_restore() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, dir) = (&cluster.peers[0], directory(&[("index.html", "draft")]));
        deploy(peer, &[("index.html", "live")]).await;
        for name in ["a", "b"] {
            ctl(
                peer,
                &[
                    "site",
                    "deploy",
                    dir.path().to_str().unwrap(),
                    "example.test",
                    "--preview",
                    name,
                ],
            );
        }
        ctl(peer, &["site", "rm", "example.test", "--preview", "a"]);
        let [a, b] = ["a.preview.example.test/", "b.preview.example.test/"];
        assert_pages(peer, &[(a, 404, ""), (b, 200, "draft")]).await;

        let (export, other) = (
            peer.dir.join("export"),
            Cluster::start(with_gateways(1)).await,
        );
        ctl(peer, &["export", export.to_str().unwrap()]);
        ctl(
            &other.peers[0],
            &["import", "--wait", export.to_str().unwrap()],
        );
        assert_pages(
            &other.peers[0],
            &[("example.test/", 200, "live"), (b, 404, "")],
        )
        .await;

        let file = peer.dir.join("pins.ndjson");
        ctl(peer, &["backup", file.to_str().unwrap()]);
        ctl(peer, &["site", "rm", "example.test"]);
        assert_pages(peer, &[(b, 404, "")]).await;
        let (code, _, notes) = peer.ctl(&["restore", file.to_str().unwrap()]);
        assert!(
            code == 0 && notes.contains("Previews are not restored"),
            "{notes}"
        );
        assert_pages(peer, &[("example.test/", 200, "live"), (b, 404, "")]).await;
    });
}

#[test]
fn token_of_site_makes_preview_live_by_cid() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, dir) = (&cluster.peers[0], directory(&[("index.html", "draft")]));
        deploy(peer, &[("index.html", "live")]).await;
        let token = ctl(
            peer,
            &[
                "token",
                "create",
                "ci",
                "--scope=pin",
                "--site=example.test",
            ],
        );
        let site = |args: &[&str]| {
            ctl(
                peer,
                &[&["--force-http", "--token", token.trim(), "site"], args].concat(),
            )
        };
        site(&[
            "deploy",
            "--preview=a",
            dir.path().to_str().unwrap(),
            "example.test",
        ]);
        let alias = [
            "site",
            "set",
            "example.test",
            "/ipns/a.preview.example.test",
        ];
        assert_refused(peer, &alias, "is a preview");
        let shown = get(peer, "/sites/example.test").await;
        site(&[
            "set",
            "example.test",
            shown["previews"][0]["target"].as_str().unwrap(),
        ]);
        site(&["rm", "example.test", "--preview=a"]);
        ctl(peer, &["ipfs", "gc"]);
        assert_pages(peer, &[("example.test/", 200, "draft")]).await;
    });
}

#[test]
fn refused_preview_keeps_its_upload_and_faulty_one_is_a_problem() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let live = deploy(peer, &[("index.html", "live")]).await;
        let dir = directory(&[("index.html", ""), ("_redirects", "/* /200.html 200")]);
        let preview = |name| {
            [
                "site",
                "deploy",
                dir.path().to_str().unwrap(),
                "example.test",
                name,
            ]
        };
        ctl(peer, &["site", "set", "a.preview.example.test", &live]);
        assert_refused(peer, &preview("--preview=a"), "is a site of its own");
        assert_eq!(ctl(peer, &["pin", "ls"]).matches("bafy").count(), 2);

        ctl(peer, &preview("--preview=b"));
        peer.wait_for_ctl(&["overview"], "preview b.preview.example.test: a rule")
            .await;
        ctl(peer, &["site", "rm", "example.test", "--preview=b"]);
        peer.wait_for_ctl(&["overview"], "no problems").await;
    });
}
