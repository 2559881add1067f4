//! Versions of websites: their history, their claims and their backup.

use std::fs;

use ipfs_cluster_protocol::{
    api::backup::SavedRecord, records::Kind, site::Site, state::ROW_FORMAT,
};
use ipfs_cluster_tests::{Cluster, Peer, http};
use serde_json::{Value, json};

use crate::{
    get, run_test,
    sites::{assert_pages, assert_refused, ctl, directory, visit, with_gateways},
};

const HOST: &str = "shop.test";

/// Deploys a build whose page and script contain a number. Returns its CID.
async fn deploy(peer: &Peer, host: &str, build: u32, flags: &[&str]) -> String {
    let (script, text) = (format!("chunk-{build}.js"), format!("build {build}"));
    let rules = ("_redirects", "/* /index.html 200");
    let dir = directory(&[("index.html", &text), (&script, &text), rules]);
    let deploy = ["site", "deploy", dir.path().to_str().unwrap(), host];
    ctl(peer, &[&deploy, flags].concat());
    let versions = get(peer, &format!("/sites/{host}/versions?limit=1")).await;
    versions[0]["target"]
        .as_str()
        .unwrap()
        .replace("/ipfs/", "")
}

/// Returns the numbers of the versions, with a star after the live one.
fn history(peer: &Peer) -> String {
    let table = ctl(peer, &["site", "history", HOST]).replace(" (live)", "*");
    let numbers = table
        .lines()
        .skip(1)
        .filter_map(|line| line.split(' ').next());
    Vec::from_iter(numbers).join(" ")
}

pub(crate) async fn is_pinned(peer: &Peer, cid: &str) -> bool {
    let response = peer.request("GET", &format!("/allocations/{cid}")).await;
    let status = response.unwrap().status;
    assert!(matches!(status, 200 | 404), "{status}");
    status == 200
}

async fn owners(peer: &Peer, cid: &str) -> Value {
    get(peer, &format!("/allocations/{cid}")).await["claims"]["owners"].clone()
}

#[test]
fn history_follows_deployments_rollbacks_and_unpins() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let mut cids = Vec::new();
        for build in 1..=3 {
            cids.push(deploy(peer, HOST, build, &[]).await);
        }
        ctl(peer, &["site", "set", "www.test", "/ipns/shop.test"]);
        for url in ["shop.test/chunk-1.js", "www.test/chunk-1.js"] {
            let script = visit(peer, url, "Sec-Fetch-Dest: script\r\n").await;
            assert_eq!(script.text(), "build 1");
        }
        let page = get(peer, "/sites/shop.test/versions?before=3&limit=1").await;
        assert_eq!((&page[0]["number"], &page[1]), (&json!(2), &Value::Null));
        assert!(page[0]["size"].as_u64().unwrap() > 0);

        for (version, numbers, text) in [
            (&[][..], "3 2* 1", "build 2"),
            (&["3"], "3* 2 1", "build 3"),
            (&[&cids[0]], "3 2 1*", "build 1"),
        ] {
            ctl(peer, &[&["site", "rollback", HOST], version].concat());
            assert_eq!(history(peer), numbers);
            assert_pages(peer, &[("shop.test/", 200, text)]).await;
        }
        for (args, cause) in [
            (&["site", "rollback", HOST][..], "no version before"),
            (&["site", "rollback", HOST, "9"], "site history shop.test"),
            (&["site", "history", "other.test"], "does not exist"),
            (&["site", "set", "--keep=0", HOST, &cids[1]], "1 or more"),
            (&["pin", "rm", &cids[0]], "live version of shop.test"),
        ] {
            assert_refused(peer, args, cause);
        }
        ctl(peer, &["pin", "rm", &cids[1]]);
        assert_eq!(history(peer), "3 1*");

        let last = deploy(peer, HOST, 4, &["--keep=2"]).await;
        assert_eq!(history(peer), "4* 1", "the last live version stays");
        assert!(!is_pinned(peer, &cids[2]).await);
        ctl(peer, &["deny", "add", &cids[0]]);
        assert!(ctl(peer, &["site", "history", HOST]).contains("(denied)"));
        assert_refused(peer, &["site", "rollback", HOST], "denied");
        ctl(peer, &["site", "rollback", "--force", HOST]);
        assert!(ctl(peer, &["site", "ls"]).contains("(denied)"));
        peer.wait_for_ctl(&["overview"], "content of site shop.test is denied")
            .await;
        ctl(peer, &["site", "rm", "--unpin", HOST]);
        assert!(!is_pinned(peer, &last).await && !is_pinned(peer, &cids[0]).await);
    });
}

#[test]
fn history_shows_messages_of_deployments() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, message) = (&cluster.peers[0], "Fix a+b & ü");
        let first = deploy(peer, HOST, 1, &["--message", message]).await;
        deploy(peer, HOST, 2, &[]).await;
        ctl(
            peer,
            &["site", "set", "--keep=3", "-m", "Undo", HOST, &first],
        );
        let versions = get(peer, "/sites/shop.test/versions").await;
        assert_eq!(
            [0, 1, 2].map(|at| versions[at]["message"].as_str()),
            [Some("Undo"), None, Some(message)]
        );
        assert!(ctl(peer, &["site", "history", HOST]).contains(message));
        for (message, is_lost) in [("Undo", false), ("Again", true)] {
            let (code, _, notes) = peer.ctl(&["site", "set", "-m", message, HOST, &first]);
            assert_eq!(
                (code, notes.contains("the message is not stored")),
                (0, is_lost),
                "{notes}"
            );
        }

        let long = "x".repeat(1025);
        assert_refused(
            peer,
            &["site", "set", "-m", &long, HOST, &first],
            "message too long",
        );
        let (path, body) = (
            format!("/sites/{HOST}?message={long}"),
            json!({"target": first}).to_string(),
        );
        let response = http::send(peer.rest_port(), "POST", &path, "", body.as_bytes()).await;
        assert_eq!(response.unwrap().status, 400);
    });
}

#[test]
fn previews_and_refusals_do_not_change_site() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let cid = deploy(peer, HOST, 1, &["--replication=-1"]).await;
        assert_eq!(
            deploy(peer, "preview.test", 1, &["--replication=1"]).await,
            cid
        );
        let pin = get(peer, &format!("/allocations/{cid}")).await;
        assert_eq!(pin["replication_factor_min"], -1);
        for host in [HOST, "preview.test"] {
            assert!(ctl(peer, &["pin", "ls", "--name", host]).contains(&cid));
        }
        ctl(peer, &["site", "rm", "--unpin", "preview.test"]);
        let version = json!([{"kind": "site", "id": HOST, "version": 1}]);
        assert_eq!(owners(peer, &cid).await, version);

        let other_upload = crate::add(peer, "deploy=shop.test", b"running").await;
        let dir = directory(&[("index.html", ""), ("_redirects", "/a /b 999")]);
        let deploy = ["site", "deploy", dir.path().to_str().unwrap(), HOST];
        assert_refused(peer, &deploy, "_redirects, line 1");
        assert_eq!(history(peer), "1*");
        assert_eq!(ctl(peer, &["pin", "ls", "--name", HOST]).lines().count(), 1);
        assert_eq!(get_lines(peer, "/allocations").await, 2);
        assert!(is_pinned(peer, &other_upload).await);

        ctl(peer, &["site", "rm", HOST]);
        assert_eq!(owners(peer, &cid).await, Value::Null);
        ctl(peer, &["pin", "rm", &cid]);
        assert!(!is_pinned(peer, &cid).await);
    });
}

async fn get_lines(peer: &Peer, path: &str) -> usize {
    let response = peer.request("GET", path).await.unwrap();
    response.text().lines().count()
}

#[test]
fn new_cluster_gets_history_and_claims() {
    run_test(async {
        let (old, new) = tokio::join!(
            Cluster::start(with_gateways(1)),
            Cluster::start(with_gateways(1))
        );
        let (old, new) = (&old.peers[0], &new.peers[0]);
        let mut cids = Vec::new();
        for build in 1..=4 {
            cids.push(deploy(old, HOST, build, &["--keep=3"]).await);
        }
        ctl(old, &["site", "rollback", HOST]);
        ctl(old, &["key", "gen", "blog"]);
        ctl(old, &["name", "publish", "--key=blog", &cids[1]]);
        let file = old.dir.join("backup").to_str().unwrap().to_owned();
        ctl(old, &["backup", &file]);
        fs::copy(old.dir.join("names.key"), new.dir.join("names.key")).unwrap();
        let records = fs::read_to_string(format!("{file}.records")).unwrap();
        let reversed = Vec::from_iter(records.lines().rev()).join("\n");
        fs::write(format!("{file}.records"), reversed).unwrap();

        for (flags, report, pins) in [
            (&["--dry-run"][..], "3 of 3 versions would be restored", 0),
            (&[], "3 of 3 versions restored", 3),
            (&["--overwrite"], "0 of 3 versions restored", 3),
        ] {
            let (code, out, err) = new.ctl(&[&["restore", &file], flags].concat());
            assert!(code == 0 && err.contains(report), "{flags:?}: {out}{err}");
            assert_eq!(get_lines(new, "/allocations").await, pins);
        }
        assert_eq!(history(new), "4 3* 2");
        let previous = &get(new, "/sites/shop.test").await["previous"];
        assert_eq!(*previous, format!("/ipfs/{}", cids[1]));
        let path = "/sites/shop.test/versions";
        assert_eq!(get(new, path).await, get(old, path).await);
        for cid in &cids[1..] {
            assert_eq!(owners(new, cid).await, owners(old, cid).await);
        }

        let without_history = Site {
            host: "old.test".to_owned(),
            target: format!("/ipfs/{}", cids[3]),
            ..Site::default()
        };
        let record = SavedRecord::new(&Kind::of::<Site>(), &ROW_FORMAT.encode(&without_history));
        let body = json!({"cluster": "", "records": [record.unwrap()]}).to_string();
        let restored = http::send(
            new.rest_port(),
            "POST",
            "/backup/records",
            "",
            body.as_bytes(),
        );
        http::ok(restored.await).unwrap();
        assert!(ctl(new, &["site", "history", "old.test"]).contains("1 (live)"));
    });
}

#[test]
fn forced_deployment_fails_after_the_unpin_of_its_upload() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].rest_port());
        deploy(peer, HOST, 1, &["--force"]).await;
        let added = http::upload(port, &format!("/add?deploy={HOST}"), b"page").await;
        let added: Value = added.unwrap().json().unwrap();
        let cid = added["cid"].as_str().unwrap();
        let (code, _, printed) = peer.ctl(&["pin", "rm", cid]);
        assert!(code == 0 && printed.contains("trash restore"), "{printed}");
        let body = json!({"target": cid, "force": true}).to_string();
        for below in ["?keep=1", "/previews/a"] {
            let path = format!("/sites/{HOST}{below}");
            let response = http::send(port, "POST", &path, "", body.as_bytes()).await;
            assert_eq!(response.unwrap().status, 409, "{path}");
        }
        assert_eq!(history(peer), "1*");
        ctl(peer, &["trash", "restore", cid]);
        assert!(ctl(peer, &["pin", "ls", cid]).contains("Exp: ∞"));
        ctl(peer, &["site", "set", "--force", HOST, cid]);
    });
}
