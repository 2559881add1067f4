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

use super::{Peer, TIMEOUT, embedded_node, multipart, upload};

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
    assert_eq!(version, json!({"Version": "3"}));
}

#[tokio::test]
async fn refusals_have_a_reason_and_no_status_404() {
    let peer = Peer::start().await;
    assert_eq!(peer.proxy.command("key/gen?arg=blog").await.status, 200);
    for (command, status, reason) in [
        ("files/mkdir?arg=/a", 501, "no mutable files"),
        ("files/stat?arg=/a", 501, "no mutable files"),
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
    let peer = Peer::start().await;
    for port in [peer.proxy.port(), peer.rpc.port()] {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let head = "POST /api/v0/add?to-files=/a HTTP/1.1\r\nHost: a\r\nContent-Length: 2000000\r\n\
                    Content-Type: multipart/form-data; boundary=B\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 400");
        stream.write_all(&vec![0; 2_000_000]).await.unwrap();
        // The connection serves another request only if the server has read the whole upload.
        let next = "POST /api/v0/version HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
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
