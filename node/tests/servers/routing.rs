//! Tests of the routing API, which shares the port of the gateway.

use std::{
    slice,
    time::{Duration, Instant},
};

use http::Request;
use ipfs_cluster_protocol::{
    content::DAG_PB,
    id::{Cid, WideCid},
};
use serde_json::{Value, json};

use super::{CID, Client, OTHER_CID, Peer, TIMEOUT, TestResponse};

const HELLO: &[(&str, Option<&[u8]>)] = &[("a", Some(b"hello"))];

/// Uploads a file. Returns its CID.
async fn add(client: &Client, path: &str, key: &str) -> Cid {
    let added = client.upload(path, HELLO).await;
    let cid = added.lines()[0][key].as_str().unwrap().to_owned();
    cid.parse().unwrap()
}

/// Waits until the router knows a provider of a CID.
async fn providers(peer: &Peer, cid: impl ToString) -> Value {
    let path = format!("/routing/v1/providers/{}", cid.to_string());
    let start = Instant::now();
    loop {
        let response = peer.gateway.call("GET", &path).await;
        assert_eq!(response.status, 200, "{response:?}");
        let found = response.json()["Providers"].clone();
        if found != json!([]) {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "{response:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn router_returns_holder_and_gateway_of_pin() {
    let peer = Peer::start().await;
    let v0 = add(&peer.rest, "/add", "cid").await;
    assert_eq!(v0.to_bytes()[0], 0x12);
    let found = providers(&peer, v0).await;
    let ipfs = peer.rest.call("GET", "/id").await.json()["ipfs"].clone();
    let [tcp, quic] = [0, 1].map(|n| {
        let address = ipfs["addresses"][n].as_str().unwrap();
        address.split_once("/p2p/").unwrap().0
    });
    let holder = json!({
        "Schema": "peer", "ID": ipfs["id"], "Addrs": [tcp, quic], "Protocols": ["transport-bitswap"],
    });
    assert_eq!(found[0], holder);
    let gateway = format!("/ip4/127.0.0.1/tcp/{}/http", peer.gateway.port());
    assert_eq!(found[1]["Addrs"], json!([gateway]));
    assert_eq!(
        found[1]["Protocols"],
        json!(["transport-ipfs-gateway-http"])
    );
    assert_eq!(found.as_array().unwrap().len(), 2);

    // Kubo converts CIDs to version 1 and requests a record on each line.
    let v1 = Cid(WideCid::new_v1(DAG_PB, *v0.0.hash()));
    let query = "filter-protocols=unknown,transport-bitswap";
    let request = Request::get(format!("/routing/v1/providers/{v1}?{query}"));
    let request = request.header("accept", "application/x-ndjson,application/json");
    let lines = peer.gateway.send(request, b"").await;
    assert_eq!(lines.header("content-type"), "application/x-ndjson");
    assert_eq!(lines.lines(), slice::from_ref(&holder));

    let node = ipfs["id"].as_str().unwrap();
    let path = format!("/routing/v1/peers/{node}");
    let found = peer.gateway.call("GET", &path).await.json();
    assert_eq!(found, json!({"Peers": [holder]}));
}

#[tokio::test]
async fn router_returns_local_node_for_unpinned_block() {
    let peer = Peer::start().await;
    let cid = add(&peer.rpc, "/api/v0/add?pin=false", "Hash").await;
    let found = providers(&peer, cid).await;
    let node = peer.rest.call("GET", "/id").await.json()["ipfs"]["id"].clone();
    assert_eq!(
        (&found[0]["ID"], found.as_array().unwrap().len()),
        (&node, 2)
    );
}

#[tokio::test]
async fn unknown_content_and_invalid_requests_have_specified_status() {
    let peer = Peer::start().await;
    // No IPFS node has the content of this pin.
    let pinned = peer.rest.call("POST", &format!("/pins/{CID}")).await;
    assert_eq!(pinned.status, 200);
    let call = async |method: &str, path: &str| -> TestResponse {
        let response = peer
            .gateway
            .call(method, &format!("/routing/v1/{path}"))
            .await;
        assert_eq!(response.header("access-control-allow-origin"), "*");
        response
    };
    for path in [format!("providers/{CID}"), format!("providers/{OTHER_CID}")] {
        let response = call("GET", &path).await;
        assert_eq!(
            (response.status, response.json()),
            (200, json!({"Providers": []}))
        );
    }
    let response = call("GET", &format!("peers/{}", peer.id().await)).await;
    assert_eq!(
        (response.status, response.json()),
        (200, json!({"Peers": []}))
    );
    for (method, path, status) in [
        ("HEAD", format!("providers/{CID}"), 200),
        ("OPTIONS", format!("providers/{CID}"), 204),
        ("GET", "providers/x".to_owned(), 422),
        ("GET", "peers/x".to_owned(), 422),
        ("GET", "unknown/x".to_owned(), 400),
        ("GET", String::new(), 400),
        ("GET", "ipns/x".to_owned(), 400),
        ("PUT", "providers/".to_owned(), 501),
    ] {
        let response = call(method, &path).await;
        assert_eq!(response.status, status, "{method} {path}");
    }
}
