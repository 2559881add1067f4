//! Denies content with `ipfs-cluster-ctl deny`, with files and with URLs.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use ipfs_cluster_tests::{Cluster, Peer, http, random_cid, server::Server, wait_until};
use serde_json::json;

use crate::{
    add, get, run_test, single_peer,
    sites::{LIMIT, assert_pages, assert_refused, ctl, deploy, until_shown, visit, with_gateways},
};

async fn assert_denied(peer: &Peer, cid: &str) {
    let page = format!("127.0.0.1/ipfs/{cid}");
    let router = format!("127.0.0.1/routing/v1/providers/{cid}");
    let pages = [
        (&*page, 410, "denied by"),
        (&format!("{page}?format=car"), 410, "denied by"),
        (&router, 200, r#"{"Providers":[]}"#),
    ];
    assert_pages(peer, &pages).await;
    assert_eq!(visit(peer, &page, "If-None-Match: *\r\n").await.status, 410);
    for port in [peer.proxy_port(), peer.ipfs_rpc_port()] {
        for command in ["cat", "block/get", "dag/get", "pin/add"] {
            let path = format!("/api/v0/{command}?arg={cid}");
            let response = http::request(port, "POST", &path).await.unwrap();
            assert!(
                response.text().contains("denied by"),
                "{path}: {response:?}"
            );
        }
    }
    let pinned = peer.request("POST", &format!("/pins/{cid}")).await;
    assert_eq!(pinned.unwrap().status, 410);
}

#[test]
fn rule_applies_on_all_peers_until_removal() {
    run_test(async {
        let mut cluster = Cluster::start(with_gateways(3).with_ipfs_rpc()).await;
        let cid = add(&cluster.peers[0], "", b"forbidden").await;
        cluster.wait_for_status(0, &cid, "pinned", 3).await;
        let page = format!("127.0.0.1/ipfs/{cid}");
        for peer in &cluster.peers {
            assert_pages(peer, &[(&page, 200, "forbidden")]).await;
        }
        let link = format!("https://gw.test/ipfs/{cid}");
        ctl(&cluster.peers[1], &["deny", "add", "--note=case 7", &link]);
        assert_denied(&cluster.peers[1], &cid).await;
        for peer in &cluster.peers {
            until_shown(peer, &page, "denied by").await;
            assert_denied(peer, &cid).await;
        }
        let listed = ctl(&cluster.peers[0], &["deny", "ls"]);
        assert!(listed.contains("case 7") && !listed.contains(&cid));
        assert_eq!(cluster.peers[0].ctl(&["deny", "check", &cid]).0, 4);

        // The rule needs no quorum after a crash.
        cluster.peers.iter_mut().for_each(Peer::kill);
        cluster.restart(0).await;
        assert_pages(&cluster.peers[0], &[(&page, 410, "")]).await;
        cluster.restart(1).await;
        cluster.leader().await;
        let peer = &cluster.peers[0];
        let dir = tempfile::tempdir().unwrap();
        let backup = dir.path().join("backup").to_str().unwrap().to_owned();
        peer.wait_for_ctl(&["backup", &backup], "written").await;
        ctl(peer, &["deny", "rm", &cid]);
        assert_pages(peer, &[(&page, 200, "forbidden")]).await;
        ctl(peer, &["restore", &backup]);
        assert_eq!(get(peer, "/denylist").await["rules"][0]["note"], "case 7");
        ctl(peer, &["deny", "add", "--unpin", &cid]);
        assert_eq!(ctl(peer, &["pin", "ls"]), "");
    });
}

#[test]
fn paths_sites_and_names_can_be_denied() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let files = [
            ("index.html", "home"),
            ("a b/c", "c"),
            ("d", "d"),
            ("e", "e"),
        ];
        let root = deploy(peer, &files).await;
        ctl(peer, &["key", "gen", "blog"]);
        let name = ctl(peer, &["name", "publish", "--key=blog", &root]);
        let name = format!("/ipns/{}", name.trim());
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("rules").to_str().unwrap().to_owned();
        fs::write(&file, format!("{root}/a b")).unwrap();
        assert_refused(peer, &["deny", "add", "--from", &file], "line 1");
        assert_refused(peer, &["deny", "add", &format!("{root}/*")], "denylists");
        let rules = format!("\u{feff}# list\r\n{root}/a%20b\r\n/ipns/example.test/d\r\n{name}\r\n");
        fs::write(&file, rules).unwrap();
        assert_eq!(
            ctl(peer, &["deny", "add", "--from", &file]),
            "rules changed: 3\n"
        );
        fs::write(&file, ctl(peer, &["deny", "ls"])).unwrap();
        assert_refused(peer, &["deny", "add", "--from", &file], "backup --deny");
        let pages = [
            ("example.test/", 200, "home"),
            ("example.test/a%20b/c", 410, "denied by"),
            ("example.test/d", 410, "denied by"),
            ("example.test/e", 200, "e"),
            (&format!("127.0.0.1{root}//a%20b/c"), 410, "denied by"),
            (&format!("127.0.0.1{root}/d"), 200, "d"),
            (&format!("127.0.0.1{name}/e"), 410, "denied by"),
            (&format!("127.0.0.1/routing/v1{name}"), 200, "not found"),
        ];
        assert_pages(peer, &pages).await;
        assert_refused(peer, &["cat", &format!("{root}/a b/c")], "denied by");

        let listed = ctl(peer, &["ls", &root]);
        let directory = listed.lines().find(|line| line.contains("a b")).unwrap();
        ctl(peer, &["deny", "add", directory.split(' ').next().unwrap()]);
        assert_eq!(ctl(peer, &["ls", &root]).lines().count(), files.len());
    });
}

#[test]
fn copied_urls_deny_what_the_gateway_serves() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let root = deploy(peer, &[("index.html", ""), ("a b", "1"), ("a%20b", "2")]).await;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("rules").to_str().unwrap().to_owned();
        let status = async |url: &str| visit(peer, url, "").await.status;
        let paths = ["a%20b", "a%2520b", "a%20b?download=true"].map(|p| format!("{root}/{p}"));
        let rules = paths.iter().map(|p| (p.clone(), format!("127.0.0.1{p}")));
        let site = "example.test/a%20b?x";
        for (rule, url) in rules.chain([(format!("http://{site}"), site.to_owned())]) {
            fs::write(&file, &rule).unwrap();
            let (argument, from) = (&*rule, &*format!("--from={file}"));
            for (add, remove) in [(argument, from), (from, argument)] {
                assert_eq!(ctl(peer, &["deny", "add", add]), "rules changed: 1\n");
                assert_eq!(status(&url).await, 410, "{rule}");
                assert_eq!(peer.ctl(&["deny", "check", &rule]).0, 4, "{rule}");
                assert_eq!(ctl(peer, &["deny", "rm", remove]), "rules changed: 1\n");
                assert_eq!(status(&url).await, 200, "{rule}");
            }
        }
        for (rule, is_missing) in [
            (format!("{root}/a_b"), true),
            (format!("{root}/index.html/a"), true),
            ("/ipns/example.test/A b".to_owned(), true),
            ("/ipns/example.test/index".to_owned(), false),
            (format!("{root}/index.html"), false),
            (format!("{}/a", random_cid()), false),
        ] {
            let (code, _, notes) = peer.ctl(&["deny", "add", &rule]);
            let found = (
                code,
                notes.contains("does not exist"),
                notes.contains("failed to look up 1 path"),
            );
            let is_foreign = !rule.starts_with('/') && !rule.starts_with(&root);
            let expected = (if is_missing { 4 } else { 0 }, is_missing, is_foreign);
            assert_eq!(found, expected, "{rule}: {notes}");
            ctl(peer, &["deny", "rm", &rule]);
        }
        // Earlier versions stored this rule for the argument `a%20b`.
        ctl(peer, &["deny", "add", &paths[1]]);
        let checked = ctl(peer, &["deny", "check", &paths[0]]);
        assert_eq!(checked, format!("{root}/a b is allowed\n"));
        assert_eq!(ctl(peer, &["deny", "rm", &paths[0]]), "rules changed: 1\n");
    });
}

#[test]
fn invalid_rule_in_long_file_unpins_nothing() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let (cid, file) = (add(peer, "", b"denied").await, peer.dir.join("rules"));
        let others = String::from_iter((0..1100).map(|_| format!("{}\n", random_cid())));
        let deny = ["deny", "add", "--unpin", "--from", file.to_str().unwrap()];
        fs::write(&file, format!("{cid}\n{others}garbage\n")).unwrap();
        let (code, _, notes) = peer.ctl(&deny);
        assert!(
            code != 0 && notes.contains("1,024 rules changed"),
            "{notes}"
        );
        ctl(peer, &["pin", "ls", &cid]);
        fs::write(&file, format!("{cid}\n{others}")).unwrap();
        let (code, out, notes) = peer.ctl(&deny);
        assert_eq!((code, &*out), (0, "rules changed: 77\n"), "{notes}");
        assert!(notes.contains("pins removed: 1"), "{notes}");
    });
}

#[test]
fn positions_and_listings_avoid_no_rule() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let setup = with_gateways(1).with_env("CLUSTER_DENYLISTS", dir.path().to_str().unwrap());
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let root = deploy(peer, &[("d/e/index.html", "secret"), ("index.html", "")]).await;
        let dag_get = async |path: &str| {
            let command = format!("/api/v0/dag/get?arg={path}");
            let response = http::request(peer.proxy_port(), "POST", &command).await;
            response.unwrap().text()
        };
        ctl(peer, &["deny", "add", &format!("{root}/d/e")]);
        for base in [&root, "/ipns/example.test", &root.replace("ipfs", "ipld")] {
            for path in ["Links/0/Hash/e/index.html", "d/Links/0/Hash"] {
                let path = format!("{base}/{path}");
                let refusal = dag_get(&path).await;
                assert!(refusal.contains("use the name"), "{path}: {refusal}");
                assert_refused(peer, &["deny", "check", &path], "use the name");
            }
        }
        assert_eq!(dag_get(&format!("{root}/Links/0/Name")).await, "\"d\"");
        ctl(peer, &["deny", "rm", &format!("{root}/d/e")]);

        fs::write(dir.path().join(".new"), "index.html").unwrap();
        fs::rename(dir.path().join(".new"), dir.path().join("a.deny")).unwrap();
        until_shown(peer, "example.test/index.html", "denied by a.deny").await;
        let page = format!("{root}/d/e/");
        assert_verdict(peer, &page, true).await;
        let checked = peer.ctl(&["deny", "check", &format!("{page}?a=b")]).1;
        assert_eq!(checked, format!("{page} is denied by a.deny\n"));

        let list = format!("{root}/*\n!{root}\n!{root}/index.html");
        fs::write(dir.path().join(".new"), list).unwrap();
        fs::rename(dir.path().join(".new"), dir.path().join("b.deny")).unwrap();
        until_shown(peer, "example.test/d/e/index.html", "denied by b.deny").await;
        assert_verdict(peer, &format!("{root}/index.html"), false).await;

        let site = "/ipns/example.test";
        let list = format!("{site}/*\n!{site}\n!{site}/index.html");
        fs::write(dir.path().join(".new"), list).unwrap();
        fs::rename(dir.path().join(".new"), dir.path().join("c.deny")).unwrap();
        until_shown(peer, "example.test/other", "denied by c.deny").await;
        assert_verdict(peer, &format!("{site}/index.html"), false).await;
    });
}

/// Checks that all readers agree on a path below `/ipfs` or `/ipns`.
async fn assert_verdict(peer: &Peer, path: &str, is_denied: bool) {
    let status = if is_denied { 410 } else { 200 };
    let on_host = path.strip_prefix("/ipns/").map(str::to_owned);
    let on_host = on_host.filter(|url| url.contains(".test/"));
    for url in on_host.into_iter().chain([format!("127.0.0.1{path}")]) {
        assert_eq!(visit(peer, &url, "").await.status, status, "{url}");
    }
    let (code, out, err) = peer.ctl(&["deny", "check", path]);
    assert_eq!(code, if is_denied { 4 } else { 0 }, "{path}: {out}{err}");
    // Only the gateway shows a page for a directory.
    if path.ends_with('/') {
        return;
    }
    let read = peer.request("GET", &format!("/ipfs/cat?arg={path}")).await;
    assert_eq!(read.unwrap().status, status, "cat {path}");
    let command = format!("/api/v0/cat?arg={path}");
    let read = http::request(peer.proxy_port(), "POST", &command).await;
    let read = read.unwrap();
    let found = (read.status == 200, read.text().contains("denied by"));
    assert_eq!(found, (!is_denied, is_denied), "proxy {path}: {read:?}");
}

#[test]
fn gateway_check_cat_and_proxy_agree() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let setup = with_gateways(1).with_env("CLUSTER_DENYLISTS", dir.path().to_str().unwrap());
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let names = "index.html 404.html free by-cid by-path by-site by-alias listed any.exe \
                     dir/a docs/a docs/b docs/index.html exact/a pages/index.html all/a all/b";
        let mut files = Vec::from_iter(names.split(' ').map(|name| (name, name)));
        let redirects = "/rewritten /by-site 200\n/missing /by-site 404\n/gone /by-cid 404";
        files.extend([("empty", ""), ("_redirects", redirects)]);
        let former = [("index.html", ""), ("old.js", "old"), ("kept.js", "kept")];
        deploy(peer, &former).await;
        let root = deploy(peer, &files).await;
        let (site, www, docs) = ("/ipns/example.test", "/ipns/www.test", "/ipns/docs.test");
        ctl(peer, &["site", "set", "www.test", site]);
        ctl(peer, &["site", "set", "docs.test", &format!("{www}/docs")]);
        ctl(peer, &["key", "gen", "blog"]);
        let key = ctl(peer, &["name", "publish", "--key=blog", www]);
        let key = format!("/ipns/{}", key.trim());
        let cid = async |name: &str| {
            let entry = get(peer, &format!("/ipfs/stat?arg={root}/{name}")).await;
            entry["cid"].as_str().unwrap().to_owned()
        };
        let (file, directory, empty) = (cid("by-cid").await, cid("dir").await, cid("empty").await);
        let rules = format!(
            "{file} {directory} {root}/by-path {root}/pages/index.html {www}/by-alias \
             {site}/by-site {site}/docs/a {site}/docs/index.html {site}/old.js {site}/404.html"
        );
        let arguments = ["deny", "add"].into_iter().chain(rules.split(' '));
        let (code, _, notes) = peer.ctl(&Vec::from_iter(arguments));
        assert_eq!((code, notes.lines().count()), (4, 1), "{notes}");
        assert!(notes.contains("old.js does not exist"), "{notes}");
        assert_refused(peer, &["deny", "add", &empty], "empty block");
        let list = format!("{root}/exact\nany.exe\n/ipfs/{empty}\n{site}/listed a=b\n");
        let list = format!("{list}{root}/all/*\n+{root}/all/b\n");
        fs::write(dir.path().join(".new"), list).unwrap();
        fs::rename(dir.path().join(".new"), dir.path().join("a.deny")).unwrap();
        until_shown(peer, "example.test/listed", "denied by a.deny").await;

        // Number of roots under which a path is denied. Each root leads to the next.
        let roots = [&*key, www, site, &root];
        for (paths, denied) in [
            (&["", "free", "empty", "docs/b", "all/b"][..], 0),
            (&["by-alias"], 2),
            (&["by-site", "listed", "docs/a", "docs/"], 3),
            (
                &[
                    "by-cid", "by-path", "dir/a", "any.exe", "pages/", "all/a", "exact/a",
                ],
                4,
            ),
        ] {
            for (number, root) in roots.iter().enumerate() {
                for path in paths {
                    assert_verdict(peer, &format!("{root}/{path}"), number < denied).await;
                }
            }
        }
        for (path, is_denied) in [("", true), ("a", true), ("b", false)] {
            assert_verdict(peer, &format!("{docs}/{path}"), is_denied).await;
        }
        assert_substitutes_are_denied(peer).await;
    });
}

/// Checks the files that a website shows for paths that it lacks.
async fn assert_substitutes_are_denied(peer: &Peer) {
    for host in ["example.test", "www.test"] {
        for (path, status, hidden) in [
            ("rewritten", 410, "by-site"),
            ("missing", 404, "by-site"),
            ("gone", 404, "by-cid"),
            ("unknown", 404, "404.html"),
            ("old.js", 410, "old"),
            ("kept.js", 200, ""),
        ] {
            let page = visit(peer, &format!("{host}/{path}"), "Referer: /\r\n").await;
            assert_eq!(page.status, status, "{host}/{path}");
            assert_ne!(page.text(), hidden, "{host}/{path}");
        }
    }
}

#[test]
fn file_of_peer_applies_without_restart() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let setup = with_gateways(1).with_ipfs_rpc();
        let setup = setup.with_env("CLUSTER_DENYLISTS", dir.path().to_str().unwrap());
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let (cid, missing) = (add(peer, "", b"forbidden").await, random_cid());
        ctl(peer, &["pin", "add", "--no-status", &missing]);
        let page = format!("127.0.0.1/ipfs/{cid}");
        until_shown(peer, &page, "forbidden").await;
        let list = dir.path().join("a.deny");
        fs::write(&list, format!("/ipfs/{cid}\n/ipfs/{missing}\n")).unwrap();
        until_shown(peer, &page, "denied by a.deny").await;
        assert_denied(peer, &cid).await;
        peer.wait_for_ctl(&["status", &missing], "denied by a.deny")
            .await;

        fs::write(dir.path().join("new"), "nonsense").unwrap();
        fs::rename(dir.path().join("new"), &list).unwrap();
        peer.wait_for_ctl(&["overview"], "stays at 2 rules").await;
        assert_pages(peer, &[(&page, 410, "")]).await;
        fs::write(&list, format!("/ipfs/{cid}\n")).unwrap();
        fs::write(dir.path().join("b.deny"), format!("!/ipfs/{cid}\n")).unwrap();
        until_shown(peer, &page, "forbidden").await;
    });
}

#[test]
fn missing_file_prevents_start() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let mut peer = single_peer(dir.path());
        peer.edit_config(|config| config["cluster"]["denylists"] = json!("none.deny"));
        peer.spawn(&[]);
        assert_eq!(peer.wait_ready_or_exit().await, Err(Some(1)));
        assert!(peer.log().contains("none.deny"), "{}", peer.log());
    });
}

#[test]
fn downloads_use_the_proxies() {
    run_test(async {
        let cid = random_cid();
        let list = cid.clone();
        let proxy = Server::start(move |request| {
            let (status, body) = match request.path.as_str() {
                "http://lists.invalid/a.deny" => (200, list.as_str()),
                "lists.invalid:443" => (403, ""),
                _ => (502, ""),
            };
            let len = body.len();
            format!("HTTP/1.1 {status} X\r\nContent-Length: {len}\r\n\r\n{body}").into_bytes()
        });
        let proxy = proxy.await;
        let dir = tempfile::tempdir().unwrap();
        let mut peer = single_peer(dir.path());
        for variable in ["HTTP_PROXY", "HTTPS_PROXY"] {
            peer.set_env(variable, &format!("u:secret@127.0.0.1:{}", proxy.port()));
        }
        let urls = "http://lists.invalid/a.deny,https://lists.invalid/b.deny";
        peer.set_env("CLUSTER_DENYLISTS", urls);
        peer.spawn(&[]);
        peer.wait_ready().await;
        peer.wait_for_ctl(&["deny", "check", &cid], "denied").await;
        let refusal = "in HTTPS_PROXY: response 403";
        peer.wait_for_ctl(&["overview"], refusal).await;
        assert!(!peer.log().contains("u:secret"), "{}", peer.log());
    });
}

#[test]
fn download_keeps_last_good_list() {
    run_test(async {
        let cids = [random_cid(), random_cid(), random_cid()];
        let list = Arc::new(Mutex::new(cids.join("\n")));
        let conditions = Arc::new(Mutex::new(Vec::new()));
        let (served, seen) = (list.clone(), conditions.clone());
        let server = Server::start(move |request| {
            let (list, known) = (served.lock().unwrap(), request.header("if-none-match"));
            let (len, etag) = (list.len(), format!("\"{}\"", list.len()));
            seen.lock().unwrap().push(known.to_owned());
            let response = match known == etag {
                true => "HTTP/1.1 304 Not Modified\r\n\r\n".to_owned(),
                false => format!(
                    "HTTP/1.1 200 OK\r\nETag: {etag}\r\nContent-Length: {len}\r\n\r\n{list}"
                ),
            };
            response.into_bytes()
        });
        let server = server.await;
        let dir = tempfile::tempdir().unwrap();
        let mut peer = single_peer(dir.path());
        let url = format!("http://127.0.0.1:{}/bad.deny?token=secret", server.port());
        peer.set_env("CLUSTER_DENYLISTS", &url);
        peer.spawn(&[]);
        peer.wait_ready().await;
        let denial = peer
            .wait_for_ctl(&["deny", "check", &cids[2]], "denied")
            .await;
        assert!(denial.ends_with("/bad.deny\n"), "{denial}");

        let start_next_day = async |peer: &mut Peer| {
            peer.kill();
            let mut files = fs::read_dir(peer.dir.join("denylist-cache"))
                .unwrap()
                .flatten();
            let state = files.find(|file| file.path().extension().unwrap() == "json");
            let state = state.unwrap().path();
            let mut checked: serde_json::Value =
                serde_json::from_slice(&fs::read(&state).unwrap()).unwrap();
            checked["at"] = json!(1);
            fs::write(state, checked.to_string()).unwrap();
            peer.spawn(&[]);
            peer.wait_ready().await;
            assert_eq!(peer.ctl(&["deny", "check", &cids[2]]).0, 4);
        };
        start_next_day(&mut peer).await;
        wait_until("conditional request", LIMIT, || async {
            let status = get(&peer, "/denylist").await["lists"][0].clone();
            let is_new = !status["updated_at"].as_str().unwrap().starts_with("1970");
            is_new.then_some(()).ok_or(status)
        })
        .await;
        assert!(!conditions.lock().unwrap()[1].is_empty());
        list.lock().unwrap().clone_from(&cids[0]);
        start_next_day(&mut peer).await;
        peer.wait_for_ctl(&["overview"], "has only 1 rules").await;
        drop(server);
        start_next_day(&mut peer).await;
        peer.wait_for_ctl(&["overview"], "stays at 3 rules").await;
    });
}
