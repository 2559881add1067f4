//! Tests with scripted HTTP routers.

use std::time::Duration;

use ipfs_cluster_protocol::{
    content::{Block, RAW, hash::build_cid, options::ImportOptions},
    pin::PinMode,
};
use ipfs_cluster_runtime::env::{Connect, real};
use ipfs_cluster_tests::stubs::{
    cid,
    http_server::{ScriptedConnect, ScriptedServer, Step, chunk, chunked_head, end, plain},
    peer,
};
use ipfs_cluster_tests::{import_file, random_bytes};
use tempfile::TempDir;
use tokio::time::Instant;

use super::*;
use crate::{
    IpfsNode, NodePinRequest,
    embedded::{self, Embedded, EmbeddedConfig, RoutingType, tests::embedded_node},
};

fn router(server: &Arc<ScriptedServer>) -> Router {
    let connect: Arc<dyn Connect> = Arc::new(ScriptedConnect(server.clone()));
    Router::new("http://router.test/routing/v1/providers/", &connect).unwrap()
}

fn response(content_type: &str, body: &str) -> Vec<Step> {
    let head = format!("HTTP/1.1 200 X\r\nContent-Type: {content_type}\r\n");
    let length = format!("Content-Length: {}\r\n\r\n", body.len());
    vec![Step::Send([&head, &length, body].concat().into_bytes())]
}

/// Returns the head of a streamed response.
fn lines_head() -> Step {
    let head = b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n";
    Step::Send(head.to_vec())
}

fn record(n: u8, protocol: &str, address: &str) -> String {
    record_of(&peer(n), protocol, address)
}

fn record_of(id: &PeerId, protocol: &str, address: &str) -> String {
    format!(r#"{{"Schema":"peer","ID":"{id}","Addrs":["{address}"],"Protocols":["{protocol}"]}}"#)
}

fn provider(n: u8, addresses: &[&str]) -> Provider {
    Provider {
        id: peer(n),
        addresses: addresses.iter().map(|a| (*a).to_owned()).collect(),
    }
}

#[tokio::test(start_paused = true)]
async fn usable_records_become_providers() {
    let tcp = "/ip4/1.2.3.4/tcp/4001";
    let relay = format!("{tcp}/p2p/{}/p2p-circuit", peer(9));
    let records = [
        "no record".to_owned(),
        record(1, "transport-bitswap", &format!("{tcp}/p2p/{}", peer(1))),
        record(2, "transport-graphsync-filecoinv1", tcp),
        record(3, "transport-bitswap", &relay),
        record(
            4,
            "transport-ipfs-gateway-http",
            "/dns/a.example/tcp/443/https",
        ),
        format!(r#"{{"ID":"{}","Addrs":null}}"#, peer(5)),
        r#"{"ID":"x"}"#.to_owned(),
    ];
    let expected = [
        provider(1, &[tcp]),
        provider(3, &[&relay]),
        provider(4, &["/dns/a.example/tcp/443/https"]),
        provider(5, &[]),
    ];
    let lines = records.join("\n");
    let document = format!(r#"{{"Providers":[{}]}}"#, records[1..].join(","));
    for (content_type, body) in [
        ("application/x-ndjson", lines),
        ("application/json; charset=utf-8", document),
    ] {
        let server = ScriptedServer::new(move |_| response(content_type, &body));
        let mut found = Vec::new();
        router(&server)
            .find(&cid(1), |p| found.push(p))
            .await
            .unwrap();
        assert_eq!(found, expected, "{content_type}");
        let target = &server.requests()[0].target;
        let path = format!("/routing/v1/providers/{}?", cid(1));
        assert!(target.starts_with(&path), "{target}");
    }
}

#[tokio::test(start_paused = true)]
async fn hostile_router_costs_bounded_time_and_memory() {
    let redirect = b"HTTP/1.1 302 X\r\nLocation: /again\r\nContent-Length: 0\r\n\r\n";
    let hour = Duration::from_secs(3600);
    let endless = |head| {
        let mut steps = vec![chunk([b' '; 64 * 1024]); 20];
        steps.insert(0, head);
        steps.push(Step::Wait(hour));
        steps
    };
    let scripts = [
        vec![Step::Send(redirect.to_vec())],
        vec![Step::Wait(hour)],
        vec![lines_head(), chunk("{"), Step::Wait(hour)],
        endless(chunked_head(200)),
        endless(lines_head()),
        vec![Step::Close],
    ];
    for (n, script) in scripts.into_iter().enumerate() {
        let server = ScriptedServer::new(move |_| script.clone());
        let start = Instant::now();
        let result = router(&server)
            .find(&cid(1), |p| panic!("found {p:?}"))
            .await;
        // The client ignores the rest of a long stream.
        assert_eq!(result.is_ok(), n == 4, "script {n}: {result:?}");
        assert!(start.elapsed() < Duration::from_secs(31), "script {n}");
        assert_eq!(server.requests().len(), 1, "script {n}");
    }
}

#[tokio::test(start_paused = true)]
async fn record_arrives_before_end_of_response() {
    let line = record(1, "transport-bitswap", "/ip4/1.2.3.4/tcp/4001") + "\n";
    let server = ScriptedServer::new(move |_| {
        let wait = Step::Wait(Duration::from_secs(10));
        vec![lines_head(), chunk(&line), wait, end(None)]
    });
    let start = Instant::now();
    let mut found = Vec::new();
    let keep = |provider: Provider| found.push((provider.id, start.elapsed().as_secs()));
    router(&server).find(&cid(1), keep).await.unwrap();
    assert_eq!(found, [(peer(1), 0)]);
}

/// Starts a node that knows only an HTTP router.
async fn node(dir: &TempDir, router: &Arc<ScriptedServer>) -> Arc<Embedded> {
    let public = PublicNetwork {
        routing: RoutingType::Delegated,
        delegated_routers: vec!["http://router.test/routing/v1/providers".to_owned()],
        http_retrieval_workers: 4,
        ..PublicNetwork::default()
    };
    let config = EmbeddedConfig {
        public,
        ..EmbeddedConfig::on_loopback(dir.path())
    };
    let env = Env {
        connect: Arc::new(ScriptedConnect(router.clone())),
        ..real::env()
    };
    embedded::start(config, &env).await.unwrap()
}

async fn pin(node: &Embedded, cid: Cid) {
    let request = NodePinRequest::new(cid, PinMode::Recursive, "");
    node.pin(request, Box::new(|_| {})).await.unwrap();
}

#[tokio::test]
async fn pin_finds_unconnected_node_through_router() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let provider = embedded_node(dirs[0].path()).await;
    let cid = build_cid(1, RAW, 0x12, 32, b"hello").unwrap();
    let data = b"hello".as_slice().into();
    provider.block_put(vec![Block { cid, data }]).await.unwrap();
    let address = &provider.addresses()[0];
    let record = record_of(provider.peer_id(), "transport-bitswap", address);
    let router = ScriptedServer::new(move |_| response("application/x-ndjson", &record));
    let node = node(&dirs[1], &router).await;
    pin(&node, cid).await;
    assert_eq!(
        node.swarm_peers().await.unwrap(),
        [provider.peer_id().clone()]
    );
}

#[tokio::test]
async fn pin_fetches_block_from_http_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let cid = build_cid(1, RAW, 0x12, 32, b"hello").unwrap();
    let address = "/ip4/127.0.0.1/tcp/8080/http";
    let record = record(1, "transport-ipfs-gateway-http", address);
    let server = ScriptedServer::new(move |request| match request.target.starts_with("/ipfs/") {
        true => plain(200, "hello"),
        false => response("application/x-ndjson", &record),
    });
    let node = node(&dir, &server).await;
    pin(&node, cid).await;
    assert!(node.swarm_peers().await.unwrap().is_empty());
}

#[tokio::test]
async fn gateway_of_one_pin_serves_next_ones_without_search() {
    let dir = tempfile::tempdir().unwrap();
    let cids = ["a", "b", "c"].map(|text| build_cid(1, RAW, 0x12, 32, text.as_bytes()).unwrap());
    let record = record(
        1,
        "transport-ipfs-gateway-http",
        "/ip4/127.0.0.1/tcp/8080/http",
    );
    let server = ScriptedServer::new(move |request| {
        let is_block = |cid: &Cid| request.target.starts_with(&format!("/ipfs/{cid}"));
        match cids.iter().position(is_block) {
            Some(n) => plain(200, ["a", "b", "c"][n]),
            None => response("application/x-ndjson", &record),
        }
    });
    let node = node(&dir, &server).await;
    for cid in cids {
        node.fetch_root(cid, &[]).await.unwrap();
        assert!(node.may_pin_local(cid).await);
    }
    let searches = server
        .requests()
        .into_iter()
        .filter(|r| r.target.starts_with("/routing"));
    assert_eq!(searches.count(), 1);
}

#[tokio::test]
async fn missing_leaf_is_found_through_record_of_root() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let provider = embedded_node(dirs[0].path()).await;
    let (root, blocks) = import_file(&random_bytes(600_000).into(), &ImportOptions::default());
    provider.block_put(blocks.clone()).await.unwrap();
    let record = record_of(
        provider.peer_id(),
        "transport-bitswap",
        &provider.addresses()[0],
    );
    let router =
        ScriptedServer::new(
            move |request| match request.target.contains(&root.cid.to_string()) {
                true => response("application/x-ndjson", &record),
                false => plain(404, ""),
            },
        );
    let node = node(&dirs[1], &router).await;
    let first = blocks.into_iter().filter(|block| block.cid == root.cid);
    node.block_put(first.collect()).await.unwrap();
    pin(&node, root.cid).await;
}

#[tokio::test]
async fn silent_gateway_does_not_delay_later_one() {
    let dir = tempfile::tempdir().unwrap();
    let cid = build_cid(1, RAW, 0x12, 32, b"hello").unwrap();
    let records = [1, 2].map(|n| {
        let address = format!("/ip4/127.0.0.1/tcp/{n}/http");
        chunk(record(n, "transport-ipfs-gateway-http", &address) + "\n")
    });
    let server = ScriptedServer::new(move |request| match request.headers["host"].as_str() {
        "127.0.0.1:1" => vec![Step::Wait(Duration::from_secs(3600))],
        "127.0.0.1:2" => plain(200, "hello"),
        _ => {
            let [first, second] = records.clone();
            let wait = Step::Wait(Duration::from_secs(1));
            vec![lines_head(), first, wait, second, end(None)]
        }
    });
    let node = node(&dir, &server).await;
    let start = Instant::now();
    pin(&node, cid).await;
    assert!(start.elapsed() < Duration::from_secs(8));
}
