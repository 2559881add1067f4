//! Tests of the RPC and the gateway of the embedded node.

use std::sync::Arc;

use http::Request;
use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::{
    content::{car, hash},
    id::Cid,
};
use serde_json::json;

use super::{Peer, TestResponse, embedded_node};

impl Peer {
    fn node(&self) -> &Arc<Embedded> {
        self.running.embedded_ipfs().unwrap()
    }

    async fn rpc_upload(&self, command: &str, parts: &[(&str, Option<&[u8]>)]) -> TestResponse {
        self.rpc.upload(&format!("/api/v0/{command}"), parts).await
    }
}

#[tokio::test]
async fn added_files_are_pinned_locally_not_in_cluster() {
    let peer = Peer::start().await;
    let files: &[(&str, Option<&[u8]>)] =
        &[("d", None), ("d/a", Some(b"one")), ("d/b", Some(b"two"))];
    let hashed = peer.rpc_upload("add?only-hash=true", files).await.lines();
    let nothing = peer.rpc.command("pin/ls").await.json();
    assert_eq!(nothing, json!({"Keys": {}}));
    let added = peer.rpc_upload("add?pin-name=mine", files).await.lines();
    assert_eq!(hashed, added);
    let root = added.last().unwrap()["Hash"].as_str().unwrap().to_owned();
    let leaf = added[0]["Hash"].as_str().unwrap().to_owned();
    let pinned = peer.rpc.command("pin/ls?names=true").await.json();
    let expected = json!({"Type": "recursive", "Name": "mine"});
    assert_eq!(pinned["Keys"][&root], expected);
    assert_eq!(pinned["Keys"][&leaf], json!({"Type": "indirect"}));
    assert_eq!(pinned["Keys"].as_object().unwrap().len(), 3);
    let through = peer.rpc.command(&format!("pin/ls?arg={leaf}")).await.json();
    let expected = format!("indirect through {root}");
    assert_eq!(through["Keys"][&leaf]["Type"], expected.as_str());
    let roots = peer
        .rpc
        .command("pin/ls?stream=true&type=recursive")
        .await
        .lines();
    assert_eq!(roots, [json!({"Cid": root, "Type": "recursive"})]);
    assert_eq!(
        peer.rpc.command("pin/ls?name=unknown").await.json(),
        json!({"Keys": {}})
    );
    assert_eq!(peer.rpc.command("pin/ls?type=other").await.status, 500);
    let unpinned = peer
        .rpc_upload("add?pin=false", &[("c", Some(b"three"))])
        .await;
    let other = unpinned.lines()[0]["Hash"].as_str().unwrap().to_owned();
    let rejected = peer.rpc.command(&format!("pin/ls?arg={other}")).await;
    assert_eq!(rejected.status, 500);
    assert_eq!(
        rejected.json()["Message"],
        format!("path '{other}' is not pinned")
    );
    assert_eq!(peer.rpc_upload("add?to-files=/x", files).await.status, 501);
    assert!(peer.pins().await.is_empty());
}

#[tokio::test]
async fn pin_verify_reports_missing_blocks() {
    let peer = Peer::start().await;
    let files: &[(&str, Option<&[u8]>)] = &[("d/a", Some(b"one")), ("d/b", Some(b"two"))];
    let added = peer.rpc_upload("add", files).await.lines();
    let [leaf, root] = [0, 2].map(|n| added[n]["Hash"].as_str().unwrap().to_owned());
    let other = peer
        .rpc_upload("add", &[("c", Some(b"three"))])
        .await
        .lines();
    let other = other[0]["Hash"].as_str().unwrap().to_owned();
    assert_eq!(peer.rpc.command("pin/verify").await.text, "");
    let mut all = peer.rpc.command("pin/verify?verbose=true").await.lines();
    all.sort_by_key(|line| line["Cid"] != root.as_str());
    let complete = |cid: &str| json!({"Cid": cid, "Ok": true});
    assert_eq!(all, [complete(&root), complete(&other)]);

    peer.node().simulate_loss(&leaf.parse().unwrap());
    let why = format!("block {leaf} is missing");
    let incomplete = json!({"Cid": root, "BadNodes": [{"Cid": leaf, "Err": why}]});
    assert_eq!(peer.rpc.command("pin/verify").await.lines(), [incomplete]);
    let quiet = peer.rpc.command("pin/verify?quiet=true").await.lines();
    assert_eq!(quiet, [json!({"Cid": root})]);
    let both = peer.rpc.command("pin/verify?quiet=true&verbose=true").await;
    assert_eq!(both.status, 500);
}

#[tokio::test]
async fn pins_are_added_updated_and_removed() {
    let peer = Peer::start().await;
    let put = peer
        .rpc_upload("block/put", &[("a", Some(b"a block"))])
        .await;
    let a = put.lines()[0]["Key"].as_str().unwrap().to_owned();
    let put = peer
        .rpc_upload("block/put?pin=true", &[("b", Some(b"another"))])
        .await;
    let b = put.lines()[0]["Key"].as_str().unwrap().to_owned();
    let modes = async || peer.rpc.command("pin/ls").await.json()["Keys"].clone();
    assert_eq!(modes().await, json!({&b: {"Type": "recursive"}}));
    let direct = peer
        .rpc
        .command(&format!("pin/add?arg={a}&type=direct"))
        .await;
    assert_eq!(direct.json(), json!({"Pins": [&a]}));
    assert_eq!(modes().await[&a]["Type"], "direct");
    let pin = format!("pin/add?arg=/ipfs/{a}&progress=true&name=n");
    let progress = peer.rpc.command(&pin).await;
    assert_eq!(progress.lines().last().unwrap(), &json!({"Pins": [&a]}));
    let named = peer
        .rpc
        .command("pin/ls?names=true&type=recursive")
        .await
        .json();
    assert_eq!(named["Keys"][&a]["Name"], "n");
    let update = format!("pin/update?arg={a}&arg={b}");
    let rejected = peer.rpc.command(&update).await;
    let message = "'to' cid was already recursively pinned";
    assert_eq!(rejected.json()["Message"], message);
    peer.rpc.command(&format!("pin/rm?arg={b}")).await;
    let moved = peer.rpc.command(&update).await;
    assert_eq!(moved.json(), json!({"Pins": [&a, &b]}));
    let named = peer.rpc.command("pin/ls?names=true").await.json();
    let expected = json!({&b: {"Type": "recursive", "Name": "n"}});
    assert_eq!(named["Keys"], expected, "the name moves");
    let rejected = peer
        .rpc
        .command(&format!("pin/update?arg={a}&arg={b}"))
        .await;
    assert!(
        rejected.text.contains("not recursively pinned"),
        "{}",
        rejected.text
    );
    assert_eq!(
        peer.rpc.command(&format!("pin/rm?arg={b}")).await.json(),
        json!({"Pins": [&b]})
    );
    let rejected = peer.rpc.command(&format!("pin/rm?arg={b}")).await;
    assert_eq!(rejected.status, 500);
    assert_eq!(
        rejected.json()["Message"],
        "not pinned or pinned indirectly"
    );
}

#[tokio::test]
async fn missing_arguments_and_content_are_errors() {
    let peer = Peer::start().await;
    for call in [
        "pin/add",
        "pin/rm",
        "pin/update",
        "swarm/connect",
        "dag/stat",
    ] {
        assert_eq!(peer.rpc.command(call).await.status, 400, "{call}");
    }
    let missing = peer.rpc.command(
        "pin/add?progress=true&arg=bafkreicysg23kiwv34eg2d7qweipxwosdo2py4ldv42nbauguluen5v6am",
    );
    assert!(
        missing
            .await
            .trailer
            .unwrap()
            .contains("no progress for 5s")
    );
}

#[tokio::test]
async fn dag_stat_counts_blocks_and_swarm_connects_peer() {
    let peer = Peer::start().await;
    let big = vec![7; 600_000];
    let files: &[(&str, Option<&[u8]>)] = &[("a", Some(&big)), ("b", Some(b"b"))];
    let added = peer.rpc_upload("add?cid-version=1", files).await.lines();
    let cid = |at: usize| added[at]["Hash"].as_str().unwrap().to_owned();
    let stat = peer
        .rpc
        .command(&format!("dag/stat?arg={}&arg={}", cid(0), cid(1)))
        .await;
    let stat = &stat.lines()[0];
    // The first file has a root, two equal leaves and a shorter leaf. The second file is a single
    // block.
    assert_eq!(stat["UniqueBlocks"], 4);
    assert_eq!(stat["DagStats"][0]["NumBlocks"], 3);
    assert_eq!(
        stat["DagStats"][1],
        json!({"Cid": cid(1), "Size": 1, "NumBlocks": 1})
    );
    let full = peer.rpc.command("repo/stat").await.json();
    assert!(full["RepoSize"].as_u64().unwrap() > 300_000 && full["NumObjects"].is_u64());
    let unpinned = peer.rpc.command(&format!("pin/rm?arg={}", cid(1))).await;
    assert_eq!(unpinned.status, 200);
    assert_eq!(peer.rpc.command("repo/gc").await.status, 200);
    let me = peer.rpc.command("id").await.json();
    assert_eq!(me["ID"], peer.node().peer_id().to_string());
    let dir = tempfile::tempdir().unwrap();
    let other = embedded_node(dir.path()).await;
    let to = other.addresses()[0].clone();
    let connected = peer
        .rpc
        .command(&format!("swarm/connect?arg={to}"))
        .await
        .json();
    let expected = format!("connect {} success", other.peer_id());
    assert_eq!(connected, json!({"Strings": [expected]}));
    let peers = peer.rpc.command("swarm/peers?direction=true").await.json();
    let connected = &peers["Peers"][0];
    assert_eq!(connected["Peer"], other.peer_id().to_string());
    // The Go client of Kubo rejects an empty address.
    assert_eq!(
        format!(
            "{}/p2p/{}",
            connected["Addr"].as_str().unwrap(),
            other.peer_id()
        ),
        to
    );
    assert_eq!(
        (&connected["Direction"], &connected["Latency"]),
        (&json!(2), &json!(null))
    );
    let latency = peer.rpc.command("swarm/peers?latency=true").await.json();
    assert!(latency["Peers"][0]["Latency"].is_string(), "{latency}");
}

#[tokio::test]
async fn several_arguments_are_all_used() {
    let peer = Peer::start().await;
    let files: &[(&str, Option<&[u8]>)] =
        &[("d/a", Some(b"one")), ("e/b", Some(b"two")), ("e/c", None)];
    let added = peer.rpc_upload("add", files).await.lines();
    let names: Vec<_> = added
        .iter()
        .map(|line| line["Name"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["d/a", "d", "e/b", "e/c", "e"]);
    let cid = |at: usize| added[at]["Hash"].as_str().unwrap().to_owned();
    let paths = format!("arg={}/a&arg={}/b", cid(1), cid(4));
    let text = async |command: String| peer.rpc.command(&command).await.text;
    assert_eq!(text(format!("cat?{paths}")).await, "onetwo");
    assert_eq!(text(format!("cat?{paths}&offset=2&length=3")).await, "etw");
    assert_eq!(text(format!("cat?{paths}&offset=4")).await, "wo");

    // Further arguments are in the body.
    let lines = format!("\u{feff}{}\r\n\r\n{}", cid(1), cid(4));
    let stdin: &[(&str, Option<&[u8]>)] = &[("stdin", Some(lines.as_bytes()))];
    let listed = peer.rpc_upload("ls", stdin).await.json();
    let objects = listed["Objects"].as_array().unwrap();
    let entries: Vec<_> = objects
        .iter()
        .map(|object| {
            (
                object["Hash"].as_str().unwrap(),
                object["Links"].as_array().unwrap().len(),
            )
        })
        .collect();
    assert_eq!(entries, [(&*cid(1), 1), (&*cid(4), 2)]);
    let edges = peer.rpc_upload("refs?edges=true", stdin).await.lines();
    let edge =
        |from: usize, to: usize| json!({"Ref": format!("{} -> {}", cid(from), cid(to)), "Err": ""});
    assert_eq!(edges, [edge(1, 0), edge(4, 2), edge(4, 3)]);
    let utf16: Vec<u8> = lines.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let utf16: &[(&str, Option<&[u8]>)] = &[("stdin", Some(&utf16))];
    let removed = peer.rpc_upload("pin/rm", utf16).await.json();
    assert_eq!(removed, json!({"Pins": [cid(1), cid(4)]}));
    let binary: &[(&str, Option<&[u8]>)] = &[("stdin", Some(b"\x80Q"))];
    let rejected = peer.rpc_upload("pin/rm", binary).await;
    assert!(rejected.text.contains("not UTF-8"), "{}", rejected.text);
}

#[tokio::test]
async fn options_for_offline_use_timeout_and_cids_have_effect() {
    let peer = Peer::start().await;
    let (absent, _) = raw_block(b"absent");
    let offline = peer
        .rpc
        .command(&format!("cat?arg={absent}&offline=true"))
        .await;
    assert!(
        offline.text.contains("not found locally (offline)"),
        "{}",
        offline.text
    );
    let late = peer
        .rpc
        .command(&format!("cat?arg={absent}&timeout=100ms"))
        .await;
    assert_eq!(late.json()["Message"], "context deadline exceeded");
    let file: &[(&str, Option<&[u8]>)] = &[("a", Some(b"a"))];
    let added = peer.rpc_upload("add?cid-base=base32", file).await.lines();
    let upgraded = added[0]["Hash"].as_str().unwrap().to_owned();
    assert!(upgraded.starts_with("bafybei"), "{upgraded}");
    let pins = peer
        .rpc
        .command("pin/ls?cid-base=base36&type=recursive")
        .await
        .json();
    let keys: Vec<_> = pins["Keys"].as_object().unwrap().keys().collect();
    assert!(keys.len() == 1 && keys[0].starts_with('k'), "{keys:?}");
    let text = peer.rpc.command("pin/ls?encoding=text").await;
    assert_eq!(text.status, 400);
}

pub(super) fn raw_block(data: &'static [u8]) -> (Cid, &'static [u8]) {
    (hash::build_cid(1, 0x55, 0x12, 32, data).unwrap(), data)
}

pub(super) fn archive(roots: &[Cid], blocks: &[(Cid, &[u8])]) -> Vec<u8> {
    let sections = blocks.iter().map(|(cid, data)| car::section(cid, data));
    [car::encode_header(roots)]
        .into_iter()
        .chain(sections)
        .collect::<Vec<_>>()
        .concat()
}

#[tokio::test]
async fn imported_car_roots_are_pinned() {
    let peer = Peer::start().await;
    let (a, b, absent) = (raw_block(b"a"), raw_block(b"bb"), raw_block(b"absent"));
    let first = archive(&[a.0, absent.0], &[a, b]);
    let second = archive(&[a.0, b.0], &[b]);
    let parts: &[(&str, Option<&[u8]>)] = &[("1.car", Some(&first)), ("2.car", Some(&second))];
    let imported = peer
        .rpc_upload("dag/import?stats=true", parts)
        .await
        .lines();
    let root = |cid: Cid, error: &str| json!({"Root": {"Cid": {"/": cid}, "PinErrorMsg": error}});
    let missing = format!("ipld: could not find {}", absent.0);
    let stats = json!({"Stats": {"BlockCount": 3, "BlockBytesCount": 5}});
    let expected = [
        root(a.0, ""),
        root(absent.0, &missing),
        root(b.0, ""),
        stats,
    ];
    assert_eq!(imported, expected);
    let keys = peer.rpc.command("pin/ls").await.json()["Keys"].clone();
    assert_eq!(keys.as_object().unwrap().len(), 2);
    assert_eq!(keys[a.0.to_string()]["Type"], "recursive");

    let c = raw_block(b"ccc");
    let third = archive(&[c.0], &[c]);
    let parts: &[(&str, Option<&[u8]>)] = &[("3.car", Some(&third))];
    let silent = peer.rpc_upload("dag/import?pin-roots=false", parts).await;
    assert_eq!((silent.status, silent.text.as_str()), (200, ""));
    let kept = peer.rpc.command(&format!("cat?arg={}", c.0)).await;
    assert_eq!(kept.text, "ccc");
    let rejected = peer.rpc_upload("dag/import?local-only=true&pin-roots=true", parts);
    assert_eq!(rejected.await.status, 500);
}

#[tokio::test]
async fn invalid_car_import_leaves_no_pins_or_blocks() {
    let peer = Peer::start().await;
    let (a, b) = (raw_block(b"a"), raw_block(b"bb"));
    let valid = archive(&[a.0], &[a, b]);
    let corrupt = archive(&[a.0], &[a, (b.0, b"other")]);
    let truncated = &valid[..valid.len() - 1];
    for (invalid, message) in [
        (
            truncated,
            format!("import failed after block \"{}\": unexpected EOF", a.0),
        ),
        (
            &corrupt[..],
            format!("import failed at block \"{}\": ", b.0),
        ),
        (&b"no archive"[..], "unexpected EOF".to_owned()),
    ] {
        let parts: &[(&str, Option<&[u8]>)] = &[("1", Some(&valid)), ("2", Some(invalid))];
        let rejected = peer.rpc_upload("dag/import", parts).await;
        assert_eq!(rejected.status, 500);
        let error = rejected.json()["Message"].as_str().unwrap().to_owned();
        assert!(error.starts_with(&message), "{error}, not {message}");
        assert_eq!(peer.rpc.command("pin/ls").await.json(), json!({"Keys": {}}));
    }
    assert_eq!(peer.rpc.command("repo/gc").await.status, 200);
    assert_eq!(peer.rpc.command("repo/stat").await.json()["NumObjects"], 0);
    assert_eq!(peer.rpc_upload("dag/import", &[]).await.status, 500);
}

#[tokio::test]
async fn invalid_rpc_requests_are_rejected() {
    let peer = Peer::start().await;
    let added = peer
        .rpc_upload("add", &[("index.html", Some(b"<script>"))])
        .await;
    let cid = added.lines()[0]["Hash"].as_str().unwrap().to_owned();
    let page = peer.rpc.call("GET", &format!("/ipfs/{cid}")).await;
    assert_eq!(page.status, 404, "pages would have the origin of the RPC");
    let many = "a\n".repeat(65_536);
    for command in ["pin/add", "pin/rm", "dag/stat", "swarm/connect"] {
        let command = format!("{command}?arg={cid}");
        let rejected = peer
            .rpc_upload(&command, &[("stdin", Some(many.as_bytes()))])
            .await;
        assert_eq!(rejected.status, 400, "{command}");
        let message = &rejected.json()["Message"];
        let expected = "more than 65536 arguments; send fewer at once";
        assert_eq!(message, expected, "{command}");
    }
    assert_eq!(peer.rpc.call("GET", "/api/v0/pin/ls").await.status, 405);
    assert_eq!(peer.rpc.command("config/show").await.status, 501);

    let own = format!("http://localhost:{}", peer.rpc.port());
    for (origin, host, status) in [
        (own.as_str(), "", 200),
        ("http://localhost:3000", "", 403),
        ("http://evil.example", "", 403),
        ("http://evil.example", "evil.example", 403),
    ] {
        let mut request = Request::post("/api/v0/pin/ls").header("origin", origin);
        if !host.is_empty() {
            request = request.header("host", host);
        }
        let response = peer.rpc.send(request, b"").await;
        assert_eq!(response.status, status, "{origin} {host}");
        if status == 200 {
            assert_eq!(response.header("access-control-allow-origin"), origin);
        }
    }
}

#[tokio::test]
async fn gateway_serves_each_root_on_subdomain() {
    let peer = Peer::start().await;
    let added = peer
        .rpc_upload("add?cid-version=1", &[("a", Some(b"hello"))])
        .await;
    let cid = added.lines()[0]["Hash"].as_str().unwrap().to_owned();
    let get = async |host: &str, path: &str| {
        let request = Request::get(path).header("host", host);
        peer.gateway.send(request, b"").await
    };
    let by_path = get("127.0.0.1", &format!("/ipfs/{cid}")).await;
    assert_eq!((by_path.status, by_path.text.as_str()), (200, "hello"));
    let moved = get("localhost:8080", &format!("/ipfs/{cid}")).await;
    assert_eq!(moved.status, 301);
    let location = format!("http://{cid}.ipfs.localhost:8080/");
    assert_eq!(moved.header("location"), location);
    let by_host = get(&format!("{cid}.ipfs.localhost:8080"), "/").await;
    assert_eq!((by_host.status, by_host.text.as_str()), (200, "hello"));
    let (missing, _) = raw_block(b"missing");
    for (path, status) in [
        ("/", 404),
        ("/api/v0/id", 404),
        ("/ipns/example.test", 404),
        ("/ipns/k51", 400),
        (&format!("/ipfs/{missing}"), 404),
    ] {
        assert_eq!(get("127.0.0.1", path).await.status, status, "{path}");
    }
}
