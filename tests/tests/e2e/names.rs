//! Publishes IPNS names with `ipfs-cluster-ctl`, and reads them from the gateways.

use std::{fs, path::Path, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use ipfs_cluster_ipfs::ipns;
use ipfs_cluster_protocol::content::ipns::{MEDIA_TYPE, RecordData, format_name};
use ipfs_cluster_runtime::{env::wall_clock, net::KeyPair};
use ipfs_cluster_tests::{Cluster, Peer, http, util::tls_fixture, wait_until};
use serde_json::Value;

use crate::{
    add, cat, get, run_test, single_peer,
    sites::{LIMIT, assert_pages, assert_refused, ctl, deploy, until_shown, visit, with_gateways},
    versions::is_pinned,
};

/// Adds a text and points a key to it. Returns the path of the name.
async fn publish(peer: &Peer, key: &str, text: &str) -> String {
    let cid = add(peer, "", text.as_bytes()).await;
    let name = ctl(peer, &["name", "publish", "--key", key, &cid]);
    format!("/ipns/{}", name.trim())
}

/// Returns all files below a directory.
fn files(dir: &Path) -> Vec<Vec<u8>> {
    let entries = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let read = |path: std::path::PathBuf| match path.is_dir() {
        true => files(&path),
        false => Vec::from_iter(fs::read(path)),
    };
    entries.flat_map(read).collect()
}

#[test]
fn name_has_content_on_all_ways() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let name = ctl(peer, &["key", "gen", "blog"]).trim().to_owned();
        let (path, host) = (format!("/ipns/{name}"), format!("{name}.ipns.localhost"));
        let at_path = format!("127.0.0.1{path}");
        assert_pages(peer, &[(&at_path, 404, "no valid record")]).await;
        publish(peer, "blog", "first").await;
        assert_eq!(publish(peer, &name, "second").await, path);
        ctl(peer, &["site", "set", "blog.test", &path]);
        let pages = [
            (&*at_path, 200, "second"),
            (&format!("{host}/"), 200, "second"),
            (&format!("localhost{path}"), 301, &format!("http://{host}/")),
            ("blog.test/", 200, "second"),
            (
                &format!("localhost{path}?format=ipns-record"),
                200,
                "/ipfs/",
            ),
            (&format!("127.0.0.1/routing/v1{path}"), 200, "/ipfs/"),
        ];
        assert_pages(peer, &pages).await;
        let page = visit(peer, &at_path, "").await;
        assert_eq!(page.header("cache-control"), Some("public, max-age=300"));
        assert_eq!(page.header("x-ipfs-path"), Some(&*path));
        let record = visit(peer, &format!("{at_path}?format=ipns-record"), "").await;
        let file = format!("attachment; filename=\"{name}.ipns-record\"");
        assert!(
            record
                .header("content-disposition")
                .unwrap()
                .starts_with(&file)
        );
        let id: ipfs_cluster_protocol::id::PeerId = name.parse().unwrap();
        let moved = format!("{path}/a?b");
        assert_pages(peer, &[(&format!("127.0.0.1/ipns/{id}/a?b"), 302, &moved)]).await;
        assert_eq!(cat(peer, &path).await, b"second");
        assert_eq!(ctl(peer, &["cat", &path]), "second");
        let listed = &get(peer, "/names").await[0];
        assert_eq!(listed["sequence"], 1);
        let target = listed["target"].as_str().unwrap();
        assert_eq!(ctl(peer, &["name", "resolve", "blog"]).trim(), target);

        let publish = ["name", "publish", "--key"];
        for (args, cause) in [
            (&["none", target][..], "does not exist"),
            (&["blog", "bafkqaaa"], "not pinned"),
            (&["blog", target, "--sequence", "0"], "has sequence 1"),
            (&["blog", target, "--lifetime", "1s"], "minimum"),
            (&["blog", target, "--ttl", "soon"], "invalid ttl"),
        ] {
            assert_refused(peer, &[&publish, args].concat(), cause);
        }
        assert_refused(peer, &["key", "gen", "blog"], "already exists");
        assert_refused(peer, &["name", "rm", &name], "key rm blog");
        ctl(peer, &["key", "rename", "blog", "my news"]);
        assert_refused(peer, &["key", "rm", "my news"], "--force");
        ctl(peer, &["key", "rm", "my news", "--force"]);
        assert_pages(peer, &[(&at_path, 404, "")]).await;
    });
}

#[test]
fn concurrent_publications_get_different_sequences() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(2)).await;
        let post = async |peer: usize, path: String, body: &str| {
            let port = cluster.peers[peer].rest_port();
            let response = http::send(port, "POST", &path, "", body.as_bytes()).await;
            http::ok(response).unwrap().json::<Value>().unwrap()
        };
        // Both peers create the first secret.
        tokio::join!(
            post(0, "/keys/a".to_owned(), "{}"),
            post(1, "/keys/b".to_owned(), "{}")
        );
        for key in ["a", "b"] {
            let publish = async |n: usize| {
                let body = format!(r#"{{"target": "bafkqaaa/{n}", "force": true}}"#);
                let published = post(n % 2, format!("/names/{key}/publish"), &body).await;
                published["sequence"].as_u64().unwrap()
            };
            let mut sequences = futures::future::join_all((0..6).map(publish)).await;
            sequences.sort_unstable();
            assert_eq!(sequences, [0, 1, 2, 3, 4, 5]);
        }
    });
}

#[test]
fn name_survives_its_peer_and_new_secret() {
    run_test(async {
        let mut cluster = Cluster::start(with_gateways(3)).await;
        let first = cluster.leader().await;
        let other = (first + 1) % 3;
        let peer = &cluster.peers[first];
        let cid = add(peer, "", b"first").await;
        let name = ctl(peer, &["key", "gen", "blog"]);
        let publish = ["name", "publish", "--key=blog", "--lifetime=10s", &cid];
        ctl(peer, &publish);
        cluster.wait_for_status(first, &cid, "pinned", 3).await;
        cluster.peers[first].kill();
        let killed = wall_clock();

        let peer = &cluster.peers[other];
        let path = format!("127.0.0.1/routing/v1/ipns/{}", name.trim());
        wait_until("renewal by the new leader", LIMIT, || async {
            let record = visit(peer, &path, "").await.body;
            let record = ipns::verify(&name.trim().parse().unwrap(), record, killed);
            let lifetime = record.map_err(|e| e.to_string())?.lifetime_ms();
            (lifetime > 10_000)
                .then_some(())
                .ok_or(lifetime.to_string())
        })
        .await;

        for peer in &mut cluster.peers {
            peer.kill();
            peer.set_env("CLUSTER_SECRET", &"5e".repeat(32));
        }
        cluster.restart_all().await;
        cluster.leader().await;
        cluster.wait_until_connected().await;
        let path = self::publish(&cluster.peers[other], "blog", "second").await;
        until_shown(&cluster.peers[first], &format!("127.0.0.1{path}"), "second").await;
    });
}

#[test]
fn only_names_key_opens_state_and_backup() {
    run_test(async {
        let (old, empty) = (
            Cluster::start(with_gateways(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let mut new = single_peer(empty.path());
        new.spawn(&[]);
        new.wait_ready().await;
        let (old, new) = (&old.peers[0], &new);
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let rsa = tls_fixture("rsa.key");
        ctl(old, &["key", "import", "rsa", rsa.to_str().unwrap()]);
        ctl(old, &["key", "gen", "blog"]);
        publish(old, "rsa", "other").await;
        let path = publish(old, "blog", "first").await;
        ctl(old, &["backup", &file("backup")]);
        let stored = [files(&old.dir), files(dir.path())].concat();
        ctl(old, &["key", "export", "blog", "--output", &file("key")]);
        let key = fs::read(file("key")).unwrap();
        let names: Value =
            serde_json::from_slice(&fs::read(file("backup.names")).unwrap()).unwrap();
        let sealed = names.as_array().unwrap().iter().map(|name| {
            let text = name["key"]["sealed"].as_str().unwrap();
            BASE64_STANDARD.decode(text).unwrap()
        });
        for content in stored.into_iter().chain(sealed) {
            assert!(!content.windows(32).any(|part| *part == key[4..36]));
        }

        assert_refused(new, &["restore", &file("backup")], "names.key");
        let target = ctl(old, &["name", "resolve", &path]);
        assert_eq!(ctl(new, &["name", "resolve", &path]), target);
        fs::copy(old.dir.join("names.key"), new.dir.join("names.key")).unwrap();
        ctl(new, &["restore", &file("backup")]);
        assert_eq!(publish(new, "blog", "second").await, path);
        publish(new, "rsa", "second").await;
        assert_eq!(get(new, "/names").await[0]["sequence"], 1);
    });
}

#[test]
fn lost_names_key_is_reported_until_import() {
    run_test(async {
        let mut cluster = Cluster::start(with_gateways(1)).await;
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("key").to_str().unwrap().to_owned();
        let peer = &mut cluster.peers[0];
        ctl(peer, &["key", "gen", "blog"]);
        let path = publish(peer, "blog", "first").await;
        ctl(peer, &["key", "export", "blog", "-o", &key]);
        assert_refused(peer, &["key", "export", "blog", "-o", &key], "new file");
        peer.kill();
        fs::remove_file(peer.dir.join("names.key")).unwrap();
        cluster.restart(0).await;

        let peer = &cluster.peers[0];
        until_shown(peer, &format!("127.0.0.1{path}"), "first").await;
        peer.wait_for_ctl(&["overview"], "names.key for key blog")
            .await;
        let args = ["name", "publish", "--key=blog", "--force", "bafkqaaa"];
        assert_refused(peer, &args, "key import");
        let other = tls_fixture("ecdsa.key");
        assert_refused(
            peer,
            &["key", "import", "x", other.to_str().unwrap()],
            "Ed25519",
        );
        ctl(peer, &["key", "import", "blog", &key]);
        assert_eq!(publish(peer, "blog", "second").await, path);
    });
}

#[test]
fn gateway_accepts_newer_records_of_kept_names() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, key) = (&cluster.peers[0], KeyPair::generate());
        let name = format_name(&key.peer_id());
        let cid = add(peer, "", b"signed at home").await;
        let record = |key: &KeyPair, sequence, valid_ms| {
            let data = RecordData {
                target: format!("/ipfs/{cid}"),
                sequence,
                valid_until: wall_clock().plus_ms(valid_ms).into(),
                ttl: Duration::from_secs(7),
            };
            ipns::sign(key, &data, wall_clock()).unwrap().bytes
        };
        let path = format!("/routing/v1/ipns/{name}");
        let kind = format!("Content-Type: {MEDIA_TYPE}\r\n");
        let put = async |headers: &str, record: &[u8], status, text: &str| {
            let response = http::send(peer.gateway_port(), "PUT", &path, headers, record).await;
            let response = response.unwrap();
            let is_expected = response.status == status && response.text().contains(text);
            assert!(is_expected, "{} {}", response.status, response.text());
        };
        let fifth = record(&key, 5, 3_600_000);
        put(&kind, &fifth, 403, "does not keep").await;
        ctl(peer, &["name", "keep", &format!("ipns://{name}/")]);
        put("", &fifth, 406, MEDIA_TYPE).await;
        put(&kind, &fifth, 200, "").await;
        put(&kind, &fifth, 200, "").await;
        put(&kind, &record(&key, 4, 9_000_000), 400, "sequence 5").await;
        put(&kind, &record(&key, 6, 0), 400, "expired").await;
        let foreign = record(&KeyPair::generate(), 6, 9_000_000);
        put(&kind, &foreign, 400, "signature").await;
        put(&kind, &[0; 11_000], 400, "invalid").await;

        let found = visit(peer, &format!("127.0.0.1{path}"), "").await;
        assert_eq!(found.header("content-type"), Some(MEDIA_TYPE));
        assert!(
            found
                .header("cache-control")
                .unwrap()
                .contains("max-age=7,")
        );
        assert!(found.header("etag").is_some() && found.body == fifth);
        let page = format!("127.0.0.1/ipns/{name}");
        assert_pages(peer, &[(&page, 200, "signed at home")]).await;
        ctl(peer, &["name", "rm", &name]);
        assert_pages(peer, &[(&page, 404, "")]).await;
    });
}

#[test]
fn missing_paths_and_loops_need_force() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let root = deploy(peer, &[("index.html", "home")]).await;
        let [blog, other] = ["blog", "other"]
            .map(|label| format!("/ipns/{}", ctl(peer, &["key", "gen", label]).trim()));
        ctl(
            peer,
            &[
                "name",
                "publish",
                "--key=blog",
                &format!("{root}/index.html"),
            ],
        );
        ctl(peer, &["name", "publish", "--key=other", &blog]);
        ctl(peer, &["site", "set", "www.test", &other]);
        assert_refused(
            peer,
            &["name", "publish", "--key=blog", "/ipns/blog"],
            "invalid target",
        );
        assert_refused(
            peer,
            &["name", "publish", "--key", &blog, &blog],
            "leads back",
        );
        let mistakes = [
            (&*format!("{root}/dits"), "no link named"),
            ("/ipns/example.test/dits", "no link named"),
            (&blog, "leads back"),
            (&other, "leads back"),
            ("/ipns/www.test", "leads back"),
        ];
        for (target, cause) in mistakes {
            assert_refused(peer, &["name", "publish", "--key=blog", target], cause);
            let path = format!("/api/v0/name/publish?key=blog&arg={target}");
            let response = http::request(peer.proxy_port(), "POST", &path).await;
            let text = response.unwrap().text();
            assert!(text.contains(cause), "{target}: {text}");
        }
        assert_pages(peer, &[("www.test/", 200, "home")]).await;
        for (target, cause) in mistakes {
            let (code, _, err) = peer.ctl(&["name", "publish", "--key=blog", "--force", target]);
            let is_warning = |line: &str| line.starts_with("warning: ") && line.contains(cause);
            assert!(code == 0 && err.lines().any(is_warning), "{target}: {err}");
        }
    });
}

#[test]
fn name_keeps_content_or_reports_it() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        ctl(peer, &["key", "gen", "blog"]);
        let mut cids = Vec::new();
        for ttl in ["1h", "1s", "1h"] {
            let cid = add(peer, "", format!("text {}", cids.len()).as_bytes()).await;
            ctl(peer, &["name", "publish", "--key=blog", "--ttl", ttl, &cid]);
            ctl(peer, &["pin", "rm", &cid]);
            assert_refused(peer, &["pin", "rm", &cid], "the content of the name blog");
            cids.push(cid);
        }
        wait_until("the short TTL ends", LIMIT, || async {
            let is_gone = !is_pinned(peer, &cids[1]).await;
            is_gone.then_some(()).ok_or_else(|| "pinned".to_owned())
        })
        .await;
        assert_refused(
            peer,
            &["pin", "rm", &cids[0]],
            "former content of the name blog",
        );

        ctl(peer, &["deny", "add", &cids[2]]);
        assert!(ctl(peer, &["name", "ls"]).contains("(denied)"));
        peer.wait_for_ctl(&["overview"], "content of name blog is denied")
            .await;
        ctl(
            peer,
            &["name", "publish", "--key=blog", "--force", &cids[1]],
        );
        assert!(ctl(peer, &["name", "ls"]).contains("(not pinned)"));
        peer.wait_for_ctl(&["overview"], "content of name blog is not pinned")
            .await;
        ctl(peer, &["key", "rm", "blog", "--force"]);
        assert!(!is_pinned(peer, &cids[0]).await);
    });
}
