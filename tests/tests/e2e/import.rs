//! Imports pins from other services, IPFS nodes and files, also after an interruption.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::{query::Query, time::Time},
    content::options::ImportOptions,
};
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, binary, http, import_file, random_bytes, random_cid,
    server::{Request, Server},
    wait_until,
};
use serde_json::json;

use crate::{add, export::expect, run_test, single_peer};

const LIMIT: Duration = Duration::from_secs(60);
/// Number of pins after which `ipfs-cluster-ctl` sends a request to the cluster.
const BATCH: usize = 5000;
/// Last line of an import after which the source can go.
const COMPLETE: &str = "Nothing of the source would be lost: each of its pins has all copies.\n";

/// Returns the names of all pins by CID.
async fn pins(peer: &Peer) -> BTreeMap<String, String> {
    let response = peer.request("GET", "/allocations").await.unwrap();
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let pins = response.items().unwrap().into_iter();
    let pins: Vec<_> = pins
        .map(|pin| (text(&pin["cid"]), text(&pin["name"])))
        .collect();
    let count = pins.len();
    let pins = BTreeMap::from_iter(pins);
    assert_eq!(pins.len(), count, "a CID is pinned twice");
    pins
}

/// Pinning Service API with many equal times. Rejects one request, and all requests after some pages
/// until `is_open` is set.
struct Service {
    /// CIDs and times, the newest first.
    pins: Vec<(String, Time)>,
    pages: AtomicUsize,
    is_open: AtomicBool,
}

impl Service {
    const PAGES: usize = 7;

    fn respond(&self, request: &Request) -> Vec<u8> {
        if request.header("authorization") != "Bearer secret" {
            let body = json!({"error": {"reason": "UNAUTHORIZED", "details": "no token"}});
            return response("401 Unauthorized", &body.to_string());
        }
        if !request.path.starts_with("/psa/pins?") {
            return response("404 Not Found", "");
        }
        let page = self.pages.fetch_add(1, Ordering::SeqCst);
        if page == 2 {
            return response("503 Service Unavailable\r\nRetry-After: 0", "");
        }
        if page >= Self::PAGES && !self.is_open.load(Ordering::SeqCst) {
            return response("429 Too Many Requests\r\nRetry-After: 300", "");
        }
        let query = Query::parse(request.path.split_once('?').unwrap().1);
        let before: Option<Time> = match query.get("before") {
            "" => None,
            text => Some(text.parse().unwrap()),
        };
        let found = self
            .pins
            .iter()
            .filter(|(_, time)| before.is_none_or(|t| *time < t));
        let count = found.clone().count();
        let limit: usize = query.get("limit").parse().unwrap();
        assert!(limit <= 1000, "the specification permits 1000");
        let results = found.take(limit).map(|(cid, time)| {
            json!({
                "requestid": cid, "status": "pinned", "created": time,
                "pin": {"cid": cid, "name": format!("name of {cid}"), "meta": {"a": "b"}},
                "delegates": [], "info": null,
            })
        });
        let body = json!({"count": count, "results": results.collect::<Vec<_>>()});
        response("200 OK", &body.to_string())
    }
}

fn response(status: &str, body: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

#[test]
fn killed_import_continues_without_loss() {
    run_test(async {
        const PINS: usize = 12_000;
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        // A border of a page is within 7 pins with the same time.
        let time = |n: usize| Time::from_unix(1_800_000_000 - i64::try_from(n / 7).unwrap(), 0);
        let service = Arc::new(Service {
            pins: (0..PINS)
                .map(|n| (random_cid(), time(n).unwrap()))
                .collect(),
            pages: AtomicUsize::new(0),
            is_open: AtomicBool::new(false),
        });
        let handler = service.clone();
        let server = Server::start(move |request| handler.respond(&request)).await;
        let url = format!("http://127.0.0.1:{}/psa", server.port());
        let (code, _, err) = peer.ctl(&["import", &url]);
        assert_eq!(code, 1, "{err}");
        assert!(err.contains("UNAUTHORIZED: no token"), "{err}");
        assert!(
            err.contains("next: set the token of the service in IPFS_CLUSTER_IMPORT_TOKEN"),
            "{err}"
        );

        let token = peer.dir.join("token");
        fs::write(&token, "secret\n").unwrap();
        let import = ["import", "--token-file", token.to_str().unwrap(), &url];
        let mut first = Command::new(binary::ctl());
        first
            .args(["--host", &peer.addresses().rest[0]])
            .args(import);
        let mut first = first.stderr(Stdio::null()).spawn().unwrap();
        wait_until("the first pins", LIMIT, || async {
            match pins(peer).await.len() {
                BATCH => Ok(()),
                count => Err(count.to_string()),
            }
        })
        .await;
        first.kill().unwrap();
        first.wait().unwrap();

        service.is_open.store(true, Ordering::SeqCst);
        let (code, out, err) = peer.ctl(&import);
        assert_eq!(code, 0, "{out}{err}");
        assert!(
            out.starts_with("12,000 pins: 7,000 added, 5,000 unchanged, 0 failed ("),
            "{out}"
        );
        let expected = service.pins.iter();
        let expected = expected.map(|(cid, _)| (cid.clone(), format!("name of {cid}")));
        assert!(pins(peer).await == expected.collect(), "the pins differ");
    });
}

/// Starts a peer of another cluster.
async fn other_cluster(dir: &std::path::Path) -> Peer {
    let mut peer = single_peer(dir);
    let rpc = "/ip4/127.0.0.1/tcp/0";
    peer.set_env("CLUSTER_EMBEDDED_RPCLISTENMULTIADDRESS", rpc);
    peer.spawn(&[]);
    peer.wait_ready().await;
    peer
}

#[test]
fn import_from_other_cluster_reports_missing_content() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "1s");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let temp = tempfile::tempdir().unwrap();
        let other = other_cluster(temp.path()).await;
        let url = format!("http://127.0.0.1:{}", other.rest_port());
        let (code, out, err) = peer.ctl(&["import", "--wait", &url]);
        assert!(code == 4 && out.contains(" has no entries\n"), "{out}{err}");
        let (first, second) = (random_bytes(300_000), random_bytes(1000));
        let cids = [
            add(&other, "name=first", &first).await,
            add(&other, "name=second", &second).await,
        ];
        // The old nodes are the origins of the content.
        let (code, out, err) = peer.ctl(&["import", "--wait", &url]);
        assert_eq!(code, 0, "{out}{err}");
        let expected = "source: 2 entries, 2 taken\ncopies: 2 safe, 0 still fetching, 0 not found\n\
                        pins now: 2 with 1 copy\n";
        assert!(out.ends_with(&format!("{expected}{COMPLETE}")), "{out}");
        assert_eq!(crate::cat(peer, &cids[0]).await, first);
        for port in [other.proxy_port(), other.rest_port()] {
            let text = expect(peer, 1, &format!("import http://127.0.0.1:{port}/api/v0"));
            assert!(text.contains("is the IPFS proxy of a cluster"), "{text}");
        }
        let missing = random_cid();
        let pinned = other
            .request("POST", &format!("/pins/{missing}?name=lost"))
            .await;
        assert_eq!(pinned.unwrap().status, 200);
        let (code, out, err) = peer.ctl(&["--enc", "json", "import", "--wait", &url]);
        assert_eq!(code, 4, "{out}{err}");
        let report: serde_json::Value = serde_json::from_str(&out).unwrap();
        let counts = ["pins", "added", "unchanged", "safe", "fetching", "missing"];
        assert_eq!(
            counts.map(|key| report[key].as_u64().unwrap()),
            [3, 1, 2, 2, 0, 1]
        );
        assert_eq!(report["not_found"][0]["cid"], missing);
        assert_eq!(report["not_found"][0]["name"], "lost");
        assert_eq!(report["pins_by_copies"], json!({"0": 1, "1": 2}));
        assert_eq!(report["complete"], false);

        // Thousands of pins that were added at once have almost the same time.
        let mut lines = String::new();
        let many: Vec<String> = (0..2500).map(|_| random_cid()).collect();
        for cid in &many {
            writeln!(lines, "{cid} pin {cid}").unwrap();
        }
        let file = temp.path().join("cids.txt");
        fs::write(&file, lines).unwrap();
        let (code, _, err) = other.ctl(&["pin", "add", "--from", file.to_str().unwrap()]);
        assert_eq!(code, 0, "{err}");
        let url = format!("http://127.0.0.1:{}", other.pinning_port());
        let (code, out, err) = peer.ctl(&["import", &url]);
        assert!(code == 4 && err.contains("from the REST API"), "{out}{err}");
        assert!(
            out.starts_with("2,503 pins: 2,500 added, 3 unchanged, 0 failed ("),
            "{out}{err}"
        );
        let imported = pins(peer).await;
        for cid in many {
            assert_eq!(imported[&cid], format!("pin {cid}"));
        }
    });
}

#[test]
fn sharded_pins_move_and_sites_are_gaps() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let temp = tempfile::tempdir().unwrap();
        let other = other_cluster(temp.path()).await;
        let content = random_bytes(1_500_000);
        let path = "/add?name=big&shard=true&shard-size=600000";
        let added = http::upload(other.rest_port(), path, &content).await;
        let added = added.unwrap().items().unwrap();
        let file = added.iter().find(|line| line["name"] == "f").unwrap();
        let cid = file["cid"].as_str().unwrap().to_owned();
        let set_site = ["site", "set", "a.example", &cid];
        let deny = ["deny", "add", "/ipns/bad.test"];
        for command in [&set_site[..], &["key", "gen", "blog"], &deny] {
            let (code, _, err) = other.ctl(command);
            assert_eq!(code, 0, "{err}");
        }
        let address = format!("/ip4/127.0.0.1/tcp/{}", other.rest_port());
        let import = ["import", "--wait", &address];
        let (code, out, err) = peer.ctl(&import);
        assert!(
            code == 4 && err.contains("with --content DIR"),
            "{out}{err}"
        );
        for text in [
            " parts of sharded pins\ncopies: 1 safe, ",
            "has sites that this cluster lacks: a.example\n",
            "has IPNS names that this cluster lacks: blog\n",
            "has deny rules that this cluster lacks: //",
        ] {
            assert!(out.contains(text), "{out}");
        }
        assert_eq!(pins(peer).await, [(cid.clone(), "big".to_owned())].into());
        let key = temp.path().join("key");
        let key = key.to_str().unwrap();
        for (peer, command) in [
            (peer, &set_site[..]),
            (peer, &deny),
            (&other, &["key", "export", "-o", key, "blog"]),
            (peer, &["key", "import", "blog", key]),
        ] {
            let (code, _, err) = peer.ctl(command);
            assert_eq!(code, 0, "{err}");
        }
        let (code, out, err) = peer.ctl(&import);
        assert!(code == 0 && out.ends_with(COMPLETE), "{out}{err}");
        drop(other);
        assert_eq!(crate::cat(peer, &cid).await, content);
    });
}

#[test]
fn repeated_import_uses_new_origin() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "1s");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let temp = tempfile::tempdir().unwrap();
        let other = other_cluster(temp.path()).await;
        let content = random_bytes(1000);
        let cid = add(&other, "", &content).await;
        let file = temp.path().join("list.txt");
        fs::write(&file, format!("{cid} photos\n")).unwrap();
        let import = ["import", "--wait", file.to_str().unwrap()];
        let (code, out, err) = peer.ctl(&import);
        assert!(code == 4 && out.contains(" 1 not found"), "{out}{err}");
        let note = format!("still waiting, and {cid} has an error: ");
        assert_eq!(err.matches(&note).count(), 1, "{err}");
        let node = crate::get(&other, "/id").await;
        let origin = node["ipfs"]["addresses"][0].as_str().unwrap();
        let (code, out, err) = peer.ctl(&[&import[..], &["--origin", origin]].concat());
        assert!(code == 0 && out.ends_with(COMPLETE), "{out}{err}");
        let pin = crate::get(peer, &format!("/allocations/{cid}")).await;
        assert_eq!(pin["origins"], json!([origin]));
        assert_eq!(pin["name"], "photos");
    });
}

#[test]
fn pages_in_several_files_make_one_import() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let mut cids = Vec::new();
        for _ in 0..2 {
            cids.push(add(peer, "", &random_bytes(100)).await);
        }
        let deleted = random_cid();
        let row =
            |cid: &str, time: Option<&str>| json!({"ipfs_pin_hash": cid, "date_unpinned": time});
        let pages = [
            json!({"count": 3, "rows": [row(&cids[0], None), row(&deleted, Some("2025-02-01"))]}),
            json!({"count": 3, "rows": [row(&cids[1], None)]}),
            json!({"data": {"files": [{"cid": cids[0]}], "next_page_token": "abc"}}),
            json!({"data": {"files": [], "next_page_token": null}}),
        ];
        let import = |numbers: &[usize]| {
            let files = numbers.iter().map(|number| {
                let file = peer.dir.join(format!("page-{number}.json"));
                fs::write(&file, pages[*number].to_string()).unwrap();
                file.to_str().unwrap().to_owned()
            });
            let files: Vec<String> = files.collect();
            let files = files.iter().map(String::as_str);
            peer.ctl(&Vec::from_iter(
                ["import", "--wait"].into_iter().chain(files),
            ))
        };
        for (numbers, expected, text) in [
            (
                &[0][..],
                4,
                "page-0.json counts 3 entries, but the pages have 2\n",
            ),
            (
                &[0, 0],
                4,
                "page-0.json counts 3 entries, but the pages have 2\n",
            ),
            (&[2], 4, "page-2.json refers to a further page\n"),
            (&[3], 4, "the source has no entries\n"),
            (
                &[0, 1, 2, 3],
                0,
                "source: 4 entries, 2 taken, 2 left out\nleft out: 1 deleted, 1 repeated\n",
            ),
        ] {
            let (code, out, err) = import(numbers);
            assert!(code == expected && out.contains(text), "{out}{err}");
            assert_eq!(out.ends_with(COMPLETE), code == 0, "{out}");
        }
        assert!(!pins(peer).await.contains_key(&deleted));
    });
}

#[test]
fn backup_in_one_array_is_restored() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let cids = [
            add(peer, "name=a", b"a").await,
            add(peer, "name=b", b"b").await,
        ];
        let before = pins(peer).await;
        let file = peer.dir.join("backup");
        let path = file.to_str().unwrap();
        assert_eq!(peer.ctl(&["backup", path]).0, 0);
        assert_eq!(peer.ctl(&["pin", "rm", &cids[0], &cids[1]]).0, 0);
        let lines = fs::read_to_string(&file).unwrap();
        let open = format!("[{}", lines.trim().replace('\n', ","));
        fs::write(&file, format!("{open}]")).unwrap();
        let records = format!("{path}.records");
        let (code, out, err) = peer.ctl(&["restore", path, "--records", &records]);
        assert_eq!(code, 0, "{out}{err}");
        assert_eq!(pins(peer).await, before);
        fs::write(&file, open).unwrap();
        let (code, out, err) = peer.ctl(&["restore", path]);
        assert!(
            code == 1 && err.contains("no closing bracket"),
            "{out}{err}"
        );
    });
}

#[test]
fn pins_of_ipfs_node_are_imported() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let temp = tempfile::tempdir().unwrap();
        let node = other_cluster(temp.path()).await;
        let rpc = node.ipfs_rpc_port();
        let content = random_bytes(300_000);
        let recursive = http::ipfs_add(rpc, "pin=false", &content).await;
        let direct = http::ipfs_add(rpc, "pin=false", &random_bytes(100)).await;
        for pin in [
            format!("arg={recursive}&name=photos"),
            format!("arg={direct}&recursive=false"),
        ] {
            let path = format!("/api/v0/pin/add?{pin}");
            let response = http::request(rpc, "POST", &path).await.unwrap();
            assert_eq!(response.status, 200, "{response:?}");
        }
        let address = format!("/ip4/127.0.0.1/tcp/{rpc}");
        let (code, out, err) = peer.ctl(&["import", "--wait", &address]);
        assert_eq!(code, 0, "{out}{err}");
        assert!(out.contains(" 2 safe") && out.ends_with(COMPLETE), "{out}");
        assert_eq!(crate::cat(peer, &recursive).await, content);
        let pin = crate::get(peer, &format!("/allocations/{recursive}")).await;
        assert_eq!(
            (&pin["name"], &pin["mode"]),
            (&json!("photos"), &json!("recursive"))
        );
        let pin = crate::get(peer, &format!("/allocations/{direct}")).await;
        assert_eq!(pin["mode"], "direct");
        let own = format!("import --wait http://127.0.0.1:{}", peer.rest_port());
        assert!(expect(peer, 1, &own).contains("belongs to the cluster"));
        let text = expect(&node, 4, &format!("import --wait {address}"));
        assert!(
            text.contains("on the IPFS node of a peer of this cluster"),
            "{text}"
        );
        // A Pinning Service API has another URL.
        let url = format!("http://127.0.0.1:{rpc}");
        let (code, _, err) = peer.ctl(&["import", &url]);
        assert_eq!(code, 1, "{err}");
        assert!(
            err.contains("http://HOST:PORT/api/v0 for a Kubo node"),
            "{err}"
        );
    });
}

#[test]
fn exports_of_hosted_services_are_imported() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let cids = [random_cid(), random_cid(), random_cid()];
        // Go IPFS Cluster and hosted services have names that our clients cannot choose.
        let long = "n".repeat(300);
        let table = format!(
            "\u{feff}Name;CID;Size\r\n\"a; b\";{};1\r\n{long};https://a.example/ipfs/{};2\r\n",
            cids[0], cids[1]
        );
        let json = json!({"count": 2, "rows": [
            {"id": "1", "ipfs_pin_hash": cids[1], "metadata": {"name": "other", "keyvalues": null}},
            {"id": "2", "ipfs_pin_hash": cids[2], "metadata": {"name": "c", "keyvalues": {"k": 1}}},
        ]});
        for (name, text, expected) in [
            (
                "pins.csv",
                table,
                "2 pins: 2 added, 0 unchanged, 0 failed (",
            ),
            (
                "pins.json",
                json.to_string(),
                "2 pins: 1 added, 1 unchanged, 0 failed (",
            ),
        ] {
            let file = peer.dir.join(name);
            fs::write(&file, text).unwrap();
            let import = ["import", file.to_str().unwrap()];
            let (_, dry, err) = peer.ctl(&[&import[..], &["--dry-run"]].concat());
            assert!(dry.contains(" missing from the cluster, "), "{dry}{err}");
            let (code, out, err) = peer.ctl(&import);
            assert_eq!(code, 0, "{out}{err}");
            assert!(out.starts_with(expected), "{out}");
        }
        let [a, b, c] = cids;
        let names = BTreeMap::from([
            (a, "a; b".to_owned()),
            (b, long),
            (c.clone(), "c".to_owned()),
        ]);
        assert_eq!(pins(peer).await, names);
        let pin = crate::get(peer, &format!("/allocations/{c}")).await;
        assert_eq!(pin["metadata"], json!({"k": "1"}));
    });
}

#[test]
fn sync_changes_only_pins_of_its_list() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let [a, b, c, manual] = [(); 4].map(|()| random_cid());
        let file = peer.dir.join("site.txt");
        let path = file.to_str().unwrap();
        let sync = |lines: String, flags: &[&str]| {
            fs::write(&file, lines).unwrap();
            peer.ctl(&[&["pin", "sync", path], flags].concat())
        };
        let (code, _, err) = peer.ctl(&["pin", "add", "--ns", "-n", "manual", &manual]);
        assert_eq!(code, 0, "{err}");

        let (code, out, err) = sync(format!("{a} a\n{b} b\n"), &[]);
        assert_eq!((code, out.as_str()), (1, ""), "{err}");
        assert!(
            err.starts_with(&format!("+ {a} a\n+ {b} b\nlist \"site.txt\": 2 to add, ")),
            "{err}"
        );
        assert!(
            err.ends_with("next: make the changes with --yes\n"),
            "{err}"
        );
        assert_eq!(pins(peer).await.len(), 1);
        let (code, out, err) = sync(format!("{a} a\n{b} b\n"), &["--yes"]);
        assert_eq!(
            (code, out.as_str()),
            (0, "2 added, 0 changed, 0 removed, 0 failed\n"),
            "{err}"
        );

        let second = format!("{a} renamed\n{c} c\n");
        let (_, out, _) = sync(second.clone(), &["--dry-run", "--prune"]);
        let plan = format!("+ {c} c\n~ {a} renamed\n- {b} b\n");
        assert!(out.starts_with(&plan), "{out}");
        let (code, out, err) = sync(second.clone(), &["--yes", "--prune"]);
        assert_eq!(
            (code, out.as_str()),
            (0, "1 added, 1 changed, 1 removed, 0 failed\n"),
            "{err}"
        );
        let (_, out, _) = sync(second, &["--yes", "--prune"]);
        assert!(
            out.ends_with("0 to add, 0 to change, 0 to remove, 2 unchanged\n"),
            "{out}"
        );
        let named = |pins: &[(&String, &str)]| {
            let pins = pins
                .iter()
                .map(|(cid, name)| ((*cid).clone(), (*name).to_owned()));
            pins.collect::<BTreeMap<_, _>>()
        };
        let all = named(&[(&a, "renamed"), (&c, "c"), (&manual, "manual")]);
        assert_eq!(pins(peer).await, all);

        // Damaged and empty files change nothing.
        for lines in [format!("{a} renamed\n{}", &c[..20]), String::new()] {
            let (code, out, err) = sync(lines, &["--yes", "--prune"]);
            assert_eq!(code, 1, "{out}{err}");
        }
        // Another list does not change the pins of this one.
        let (_, out, _) = sync(format!("{a} x\n"), &["--dry-run", "--list", "other"]);
        assert!(out.contains("other lists have 1 pin of the file"), "{out}");
        assert_eq!(pins(peer).await, all);
        let (code, out, err) = sync(String::new(), &["--yes", "--prune", "--allow-empty"]);
        assert_eq!(
            (code, out.as_str()),
            (0, "0 added, 0 changed, 2 removed, 0 failed\n"),
            "{err}"
        );
        assert_eq!(pins(peer).await, named(&[(&manual, "manual")]));
    });
}

#[test]
fn files_with_one_name_are_different_lists() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let sync = |dir: &str, cids: &[&str], flags: &[&str]| {
            let file = peer.dir.join(dir).join("pins.txt");
            fs::create_dir_all(peer.dir.join(dir)).unwrap();
            fs::write(&file, cids.join("\n")).unwrap();
            let sync = ["pin", "sync", "--yes", "--prune", file.to_str().unwrap()];
            let (code, out, err) = peer.ctl(&[&sync[..], flags].concat());
            assert_eq!(code, 0, "{out}{err}");
            err + &out
        };
        let [a, b, c] = [(); 3].map(|()| random_cid());
        let named = ["--list", "pins.txt"];
        // Like the pins of older versions, these have no file.
        sync("a", &[&a, &c], &named);
        let text = sync("b", &[&b], &[]);
        assert!(text.contains("2 pins of a list \"pins.txt\" "), "{text}");
        assert!(text.contains("add --list \"pins.txt\""), "{text}");
        for (dir, cids, flags, expected) in [
            (
                "a",
                &[&*a, &c][..],
                &[][..],
                "0 added, 2 changed, 0 removed",
            ),
            ("a", &[&a], &[], "0 added, 0 changed, 1 removed"),
            ("b", &[&b], &[], "0 to add, 0 to change, 0 to remove"),
            ("moved", &[&a], &[], "other lists have 1 pin of the file"),
            ("moved", &[&a, &b], &named, "0 added, 2 changed, 0 removed"),
        ] {
            let text = sync(dir, cids, flags);
            assert!(text.contains(expected), "{dir}: {text}");
        }
        assert_eq!(pins(peer).await.len(), 2);
    });
}

#[test]
fn part_of_a_download_is_not_added() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        for status in ["206 Partial Content", "202 Accepted"] {
            let server = Server::start(move |_| response(status, "part")).await;
            let url = format!("http://127.0.0.1:{}/file", server.port());
            let (code, out, err) = peer.ctl(&["add", &url]);
            assert!(code == 1 && err.contains(&status[..3]), "{out}{err}");
        }
        assert!(pins(peer).await.is_empty());
    });
}

#[test]
fn pins_get_missing_labels_and_other_ones_are_reported() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let (dir, cid) = (temp.path().display(), add(peer, "", b"contract").await);
        expect(peer, 0, &format!("export {dir}/copy"));
        expect(peer, 0, &format!("pin rm {cid}"));
        let [from, to] = ["copy/content-000001.car", "a.car"].map(|name| temp.path().join(name));
        fs::rename(from, to).unwrap();
        let row = |name: &str| {
            let metadata = json!({"customer": "17", "sync-list": "other"});
            json!({"cid": cid, "name": name, "metadata": metadata}).to_string()
        };
        fs::write(temp.path().join("list.json"), row("a.pdf")).unwrap();
        let import = format!("import --wait {dir}/a.car {dir}/list.json");
        let text = expect(peer, 0, &import);
        let pin = crate::get(peer, &format!("/allocations/{cid}")).await;
        assert_eq!(pin["name"], "a.pdf", "{text}");
        assert_eq!(pin["metadata"], json!({"customer": "17"}));
        let row = |name: &str| json!({"cid": cid, "name": name}).to_string();
        for (rows, is_taken) in [(row("a.pdf"), true), (row("a.pdf") + &row("b.pdf"), false)] {
            fs::write(temp.path().join("list.json"), rows).unwrap();
            let text = expect(peer, 0, &import);
            assert_eq!(text.contains(COMPLETE), is_taken, "{text}");
            assert_eq!(text.contains("metadata for 1 pin\n"), !is_taken, "{text}");
        }
    });
}

#[test]
fn changes_during_the_wait_prevent_the_verdict() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let other = other_cluster(temp.path()).await;
        let url = format!("http://127.0.0.1:{}", other.rest_port());
        let early = add(&other, "", b"early").await;
        for problem in ["was removed during this command", "has gained 1 pin during"] {
            // The import waits until this content exists.
            let bytes = random_bytes(1000);
            let (late, _) = import_file(&bytes.clone().into(), &ImportOptions::default());
            expect(&other, 0, &format!("pin add --no-status {}", late.cid));
            let mut import = Command::new(binary::ctl());
            import.args([
                "--host",
                &peer.addresses().rest[0],
                "import",
                "--wait",
                &url,
            ]);
            import.stdout(Stdio::piped()).stderr(Stdio::piped());
            let import = import.spawn().unwrap();
            peer.wait_for_ctl(&["pin", "ls"], &late.cid.to_string())
                .await;
            peer.wait_for_ctl(&["status", &early], "PINNED").await;
            match problem.contains("removed") {
                true => expect(peer, 0, &format!("pin rm {early}")),
                false => add(&other, "", b"new").await,
            };
            add(peer, "no-pin=true", &bytes).await;
            let output = import.wait_with_output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(
                output.status.code() == Some(4) && text.contains(problem),
                "{text}"
            );
            let steps = String::from_utf8_lossy(&output.stderr);
            assert!(!steps.contains("pin explain"), "{steps}");
            let repeats = steps.contains("to bring back the removed pins");
            assert_eq!(repeats, problem.contains("removed"), "{steps}");
        }
    });
}
