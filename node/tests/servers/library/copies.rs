//! The wait for copies.

use std::time::Duration;

use ipfs_cluster_node::{
    Peer,
    protocol::api::{
        add::AddParams,
        copies::{CopiesGoal, CopiesState},
        pin::PinOptions,
    },
};
use tempfile::tempdir;

use super::{ANY_PORT, LIMIT, REST_LISTEN, add, add_with, distinct_bytes, start};
use crate::CID;

const GOAL: CopiesGoal = CopiesGoal::Minimum;

#[tokio::test]
async fn unavailable_content_is_fetching_until_the_timeout() {
    let dir = tempdir().unwrap();
    let peer = start(dir.path()).await;
    let (client, absent) = (peer.client(), CID.parse().unwrap());
    let found = client.wait_for_copies(absent, GOAL, LIMIT).await.unwrap();
    assert_eq!(found.state, CopiesState::NotPinned);

    let stored = add(&client, b"stored").await;
    client.pin(absent, &PinOptions::default()).await.unwrap();
    let found = client.wait_for_copies(absent, GOAL, Duration::from_millis(20));
    assert_eq!(found.await.unwrap().copies, 0);
    let found = client.copies(&[absent, stored], GOAL).await.unwrap();
    let found: Vec<_> = found
        .iter()
        .map(|pin| (pin.cid, pin.copies, pin.required))
        .collect();
    assert_eq!(found, [(absent, 0, 1), (stored, 1, 1)]);
}

#[tokio::test]
async fn wait_ends_when_no_peer_finds_the_content() {
    let dir = tempdir().unwrap();
    let peer = Peer::builder(dir.path()).set("ipfs_connector.embedded.pin_timeout", "100ms");
    let peer = peer.start().await.unwrap();
    let (client, cid) = (peer.client(), CID.parse().unwrap());
    client.pin(cid, &PinOptions::default()).await.unwrap();
    let found = client.wait_for_copies(cid, GOAL, LIMIT).await.unwrap();
    assert_eq!(found.state, CopiesState::Missing);
    assert!(!found.error.is_empty());
}

#[tokio::test]
async fn sharded_content_counts_the_copies_of_its_parts() {
    let dir = tempdir().unwrap();
    let peer = start(dir.path()).await;
    let mut params = AddParams {
        shard: true,
        ..AddParams::default()
    };
    params.options.shard_size = 600_000;
    let client = peer.client();
    let cid = add_with(&client, &distinct_bytes(400_000), &params).await;
    let found = client.wait_for_copies(cid, GOAL, LIMIT).await.unwrap();
    assert_eq!(
        (found.cid, found.state, found.copies),
        (cid, CopiesState::Enough, 1)
    );
}

#[tokio::test]
async fn invalid_parameters_get_400() {
    let dir = tempdir().unwrap();
    let peer = Peer::builder(dir.path()).set(REST_LISTEN, ANY_PORT);
    let peer = peer.start().await.unwrap();
    let rest = crate::Client::new(&peer.addresses().rest);
    for (query, status) in [
        (String::new(), 400),
        ("cids=x".to_owned(), 400),
        (format!("cids={CID}&goal=0"), 400),
        (format!("cids={CID}&wait=31s"), 400),
        (format!("cids={CID}&wait=-1s"), 400),
        (format!("cids={CID}&wait=30s&goal=2"), 200),
    ] {
        let response = rest.call("GET", &format!("/copies?{query}")).await;
        assert_eq!(response.status, status, "{query}");
    }
}
