//! Tests of the behavior that programs for Kubo expect from the IPFS API.

use std::time::Duration;

use http::Request;
use ipfs_cluster_ipfs::IpfsNode;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{CID, OTHER_CID, Peer, TIMEOUT, embedded_node, multipart, upload};

const USERS: (&str, &str) = ("CLUSTER_API_BASICAUTHCREDENTIALS", "key:secret");
const LOGIN: &str = "Basic a2V5OnNlY3JldA==";

#[tokio::test]
async fn progress_is_reported_for_each_file() {
    let (peer, large) = (Peer::start().await, vec![1; 300_000]);
    let files: &[(&str, Option<&[u8]>)] = &[
        ("d/a", Some(&large)),
        ("d/b", Some(b"")),
        ("d/c", Some(b"two")),
    ];
    let added = peer.proxy.upload("/api/v0/add?progress=true", files).await;
    let mut lines = added.lines();
    lines.retain(|line| line["Hash"].is_null());
    let expected = [
        json!({"Name": "d/a", "Bytes": 262_144}),
        json!({"Name": "d/a", "Bytes": 300_000}),
        json!({"Name": "d/b"}),
        json!({"Name": "d/c", "Bytes": 3}),
    ];
    assert_eq!(lines, expected);
}

#[tokio::test]
async fn unpinned_blocks_are_counted_and_removed() {
    let peer = Peer::start().await;
    let put = async |command: &str, data: &[u8]| {
        let path = format!("/api/v0/{command}");
        let stored = peer.proxy.upload(&path, &[("", Some(data))]).await;
        assert_eq!(stored.status, 200, "{}", stored.text);
        stored.json()
    };
    // Both requests contain parameters that Kubo ignores.
    let loose = put("dag/put?format=cbor&input-enc=json", b"1").await;
    let pinned = put("block/put?pin=true&version=1&cid=1,85", b"pinned").await;
    let [loose, pinned] = [&loose["Cid"]["/"], &pinned["Key"]].map(|cid| cid.as_str().unwrap());
    let blocks = async |command| peer.proxy.command(command).await.json()["NumObjects"].clone();
    assert_eq!(blocks("repo/stat").await, 2);
    assert_eq!(blocks("repo/stat?size-only=true").await, 0);

    // Until the node has pinned the block, its upload keeps it.
    let status = format!("/pins/{pinned}");
    let is_pinned = async {
        while !peer
            .rest
            .call("GET", &status)
            .await
            .text
            .contains(r#""status":"pinned""#)
        {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, is_pinned).await.unwrap();
    let remove = format!("block/rm?arg={loose}&arg={pinned}");
    let lines = peer.proxy.command(&remove).await.lines();
    assert_eq!(lines[0], json!({"Hash": loose}));
    assert!(lines[1]["Error"].as_str().unwrap().starts_with("pinned"));
    assert_eq!(blocks("repo/stat").await, 1);
}

#[tokio::test]
async fn node_reports_identity_and_traffic() {
    let (peer, dir) = (Peer::start().await, tempfile::tempdir().unwrap());
    let other = embedded_node(dir.path()).await;
    let unused = json!({"TotalIn": 0, "TotalOut": 0, "RateIn": 0.0, "RateOut": 0.0});
    assert_eq!(peer.proxy.command("stats/bw").await.json(), unused);
    let own = peer.proxy.command("id").await.json();
    let address = own["Addresses"][0].as_str().unwrap().to_owned();
    other.swarm_connect(address).await.unwrap();
    let identified = async {
        loop {
            match other.connected_peers().pop().and_then(|peer| peer.identity) {
                Some(identity) => return identity,
                None => sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let mut identity = timeout(TIMEOUT, identified).await.unwrap();
    identity.protocols.sort();
    assert_eq!(own["AgentVersion"], identity.agent_version);
    assert_eq!(own["Protocols"], json!(identity.protocols));

    let file: &[(&str, Option<&[u8]>)] = &[("f", Some(&[1; 100_000]))];
    let added = peer.proxy.upload("/api/v0/add", file).await.json();
    let cid = added["Hash"].as_str().unwrap().parse().unwrap();
    other.block_source().get(&cid).await.unwrap();
    let traffic = peer.proxy.command("stats/bw").await.json();
    let [received, sent] = ["TotalIn", "TotalOut"].map(|key| traffic[key].as_u64().unwrap());
    assert!(
        (1..100_000).contains(&received) && sent > 100_000,
        "{traffic}"
    );
    let version = peer.proxy.command("repo/version").await.json();
    assert_eq!(version, json!({"Version": "4"}));
    for client in [&peer.proxy, &peer.rpc] {
        let stat = client.command("stats/repo").await.json();
        assert_eq!(stat["Version"], "fs-repo@4");
    }
}

#[tokio::test]
async fn refusals_have_a_reason_and_no_status_404() {
    let peer = Peer::start().await;
    assert_eq!(peer.proxy.command("key/gen?arg=blog").await.status, 200);
    for (command, status, reason) in [
        (
            "files/touch?arg=/a",
            501,
            "do not support \"ipfs files touch\"",
        ),
        ("files/stat?arg=/a", 500, "file does not exist"),
        ("config/show", 501, "does not support \"ipfs config show\""),
        ("key/rm?arg=absent", 500, "no key named absent was found"),
        (
            "key/rename?arg=absent&arg=a",
            500,
            "no key named absent was found",
        ),
        (
            "name/publish?arg=bafkqaaa&key=absent",
            500,
            "\"absent\" does not exist",
        ),
        (
            "key/gen?arg=self",
            500,
            "cannot create key with name 'self'",
        ),
        (
            "key/rm?arg=blog&arg=self",
            500,
            "cannot remove key with name 'self'",
        ),
        ("key/rename?arg=blog&arg=self", 500, "cannot overwrite key"),
    ] {
        let refused = peer.proxy.command(command).await;
        assert_eq!(refused.status, status, "{command}");
        let message = refused.json()["Message"].as_str().unwrap().to_owned();
        assert!(message.contains(reason), "{command}: {message}");
    }
    assert_eq!(peer.rpc.command("key/list").await.status, 501);
}

#[tokio::test]
async fn second_import_keeps_first_name_of_key() {
    let peer = Peer::start().await;
    let key = ipfs_cluster_runtime::net::KeyPair::generate()
        .to_protobuf()
        .unwrap();
    for (label, status) in [("blog", 200), ("copy", 409), ("blog", 200)] {
        let path = format!("/api/v0/key/import?arg={label}");
        let imported = peer.proxy.upload(&path, &[("key", Some(&key))]).await;
        assert_eq!(imported.status, status, "{}", imported.text);
        let keys = peer.proxy.command("key/list").await.json();
        assert_eq!(keys["Keys"][0]["Name"], "blog");
    }
}

#[tokio::test]
async fn refused_upload_is_read_to_its_end() {
    let (open, closed) = (Peer::start().await, Peer::start_with(&[USERS]).await);
    for (port, refusal) in [
        (open.proxy.port(), "400"),
        (open.rpc.port(), "400"),
        (closed.proxy.port(), "401"),
        (closed.rest.port(), "401"),
    ] {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let head = "POST /api/v0/add?nocopy=true HTTP/1.1\r\nHost: a\r\nContent-Length: 2000000\r\n\
                    Content-Type: multipart/form-data; boundary=B\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status[9..], refusal.as_bytes());
        stream.write_all(&vec![0; 2_000_000]).await.unwrap();
        // The connection serves another request only if the server has read the whole upload.
        let next = format!(
            "POST /api/v0/version HTTP/1.1\r\nHost: a\r\nAuthorization: {LOGIN}\r\n\
             Connection: close\r\n\r\n"
        );
        stream.write_all(next.as_bytes()).await.unwrap();
        let mut rest = String::new();
        stream.read_to_string(&mut rest).await.unwrap();
        assert!(rest.contains("HTTP/1.1 200"), "{rest}");
    }
}

#[tokio::test]
async fn cors_settings_permit_pages_to_call_commands() {
    const PAGE: &str = "http://localhost:3000";
    const OTHER: &str = "http://other.example";
    for (origins, methods, page, command, is_permitted) in [
        (PAGE, "POST", PAGE, "add", true),
        (PAGE, "POST", PAGE, "key/list", true),
        (PAGE, "POST", OTHER, "add", false),
        (PAGE, "GET", PAGE, "add", false),
        ("*", "POST", PAGE, "version", true),
        ("*", "POST", PAGE, "key/list", false),
    ] {
        let peer = Peer::start_with(&[
            ("CLUSTER_RESTAPI_CORSALLOWEDORIGINS", origins),
            ("CLUSTER_RESTAPI_CORSALLOWEDMETHODS", methods),
        ])
        .await;
        let path = format!("/api/v0/{command}");
        let preflight = Request::options(&path).header("access-control-request-method", "POST");
        let file = multipart(&[("f", Some(b"text"))]);
        for (request, body, status) in [(preflight, &[][..], 204), (upload(&path), &file, 200)] {
            let response = peer.rest.send(request.header("origin", page), body).await;
            let found = (
                response.status,
                response.header("access-control-allow-origin"),
            );
            let expected = if is_permitted {
                (status, origins)
            } else {
                (403, "")
            };
            assert_eq!(found, expected, "{origins} {methods} {page} {command}");
        }
    }
}

#[tokio::test]
async fn dag_jose_block_is_stored_unchanged() {
    let (peer, block) = (Peer::start().await, b"\xa1\x6aciphertext\x41\x01");
    let put = async |command: &str| {
        let path = format!("/api/v0/{command}");
        peer.proxy.upload(&path, &[("", Some(block))]).await.json()
    };
    let node = put("dag/put?input-codec=dag-jose&store-codec=dag-jose").await;
    let key = &put("block/put?cid-codec=dag-jose").await["Key"];
    assert_eq!(node["Cid"]["/"].as_str(), Some(key.as_str().unwrap()));
}

/// Stores a block without a pin, and returns its CID.
async fn put_block(peer: &Peer, codec: &str, block: &[u8]) -> String {
    let path = format!("/api/v0/block/put?cid-codec={codec}");
    let stored = peer.proxy.upload(&path, &[("", Some(block))]).await;
    stored.json()["Key"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn update_of_direct_pin_is_refused() {
    let peer = Peer::start().await;
    let pin = format!("pin/add?arg={CID}&recursive=false");
    assert_eq!(peer.proxy.command(&pin).await.status, 200);
    for rest in [OTHER_CID, &format!("{OTHER_CID}&unpin=false"), CID] {
        let update = format!("pin/update?arg={CID}&arg={rest}");
        let text = peer.proxy.command(&update).await.text;
        assert!(text.contains("was not recursively pinned"), "{text}");
        assert_eq!(peer.pins().await, [CID]);
    }
}

#[tokio::test]
async fn pin_that_cannot_complete_is_refused() {
    let peer = Peer::start().await;
    let parent = async |child: &str| {
        let block = json!([{"/": CID}, {"/": child}]).to_string();
        put_block(&peer, "dag-json", block.as_bytes()).await
    };
    let malformed = put_block(&peer, "dag-cbor", b"\xff\xfe").await;
    let foreign = put_block(&peer, "eth-block", b"header").await;
    // The check skips missing blocks.
    let valid = parent(OTHER_CID).await;
    let pinned = peer.proxy.command(&format!("pin/add?arg={valid}")).await;
    assert_eq!(pinned.status, 200, "{}", pinned.text);
    for (root, reason) in [
        (malformed.clone(), format!("{malformed}: dag-cbor")),
        (parent(&malformed).await, format!("{malformed}: dag-cbor")),
        (
            parent(&parent(&foreign).await).await,
            format!("{foreign}: no decoder registered for multicodec code 144"),
        ),
    ] {
        for command in ["pin/add?", &format!("pin/update?arg={valid}&")] {
            let refused = peer.proxy.command(&format!("{command}arg={root}")).await;
            assert_eq!(refused.status, 500);
            assert!(refused.text.contains(&reason), "{}", refused.text);
            assert_eq!(peer.pins().await, [valid.as_str()]);
        }
    }
    let direct = format!("pin/add?arg={malformed}&recursive=false");
    assert_eq!(peer.proxy.command(&direct).await.status, 200);
}

#[tokio::test]
async fn url_has_room_for_thousand_cids() {
    let peer = Peer::start().await;
    let cid = put_block(&peer, "raw", b"block").await;
    let arguments = format!("&arg={cid}").repeat(1000);
    assert_eq!(arguments.len(), 64_000);
    for client in [&peer.proxy, &peer.rest, &peer.rpc] {
        let remove = format!("block/rm?force=true{arguments}");
        let lines = client.command(&remove).await.lines();
        assert_eq!(lines, vec![json!({"Hash": cid}); 1000]);
    }
}

#[tokio::test]
async fn scope_pin_publishes_only_existing_names() {
    let peer = Peer::start_with(&[USERS]).await;
    let token = Request::post("/tokens").header("authorization", LOGIN);
    let token = peer.rest.send(token, br#"{"name":"ci","scope":"pin"}"#);
    let ci = format!("Bearer {}", token.await.json()["token"].as_str().unwrap());
    for (login, command, status) in [
        (LOGIN, "key/gen?arg=blog", 200),
        (&ci, "name/publish?arg=bafkqaaa&key=blog", 200),
        (&ci, "name/publish?arg=bafkqaaa&k=blog&ttl=24h", 200),
        (&ci, "name/publish?arg=bafkqaaa&key=blog&ttl=25h", 403),
        (&ci, "name/publish?arg=bafkqaaa", 403),
        (&ci, "name/publish?arg=bafkqaaa&k=self", 403),
        (LOGIN, "name/publish?arg=bafkqaaa&ttl=25h", 200),
        (&ci, "name/publish?arg=bafkqaaa", 200),
    ] {
        let request = Request::post(format!("/api/v0/{command}")).header("authorization", login);
        let response = peer.proxy.send(request, b"").await;
        assert_eq!(response.status, status, "{command}: {}", response.text);
    }
}

#[tokio::test]
async fn permitted_page_reads_refusal_of_login() {
    const PAGE: &str = "http://localhost:3000";
    let origins = ("CLUSTER_RESTAPI_CORSALLOWEDORIGINS", PAGE);
    let methods = ("CLUSTER_RESTAPI_CORSALLOWEDMETHODS", "POST");
    let peer = Peer::start_with(&[USERS, origins, methods]).await;
    for path in ["/api/v0/id", "/add"] {
        for (page, allowed) in [(PAGE, PAGE), ("http://other.example", "")] {
            let request = Request::post(path).header("origin", page);
            let refused = peer.rest.send(request, b"").await;
            let found = refused.header("access-control-allow-origin");
            assert_eq!((refused.status, found), (401, allowed), "{path}");
        }
    }
}
