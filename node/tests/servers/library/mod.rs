//! Peers that run in the process of the test, through `Peer::builder`.

mod copies;
mod version_0_1_0;
mod version_0_2_0;
mod version_0_3_0;

use std::{fs, net::TcpListener, path::Path, time::Duration};

use ipfs_cluster_node::{
    Peer, PeerBuilder, PeerError,
    client::{Client, Credentials, Error, Options, UploadEntry},
    config::{ConfigError, EnvVars},
    futures::TryStreamExt,
    peer::StartError,
    protocol::{
        api::{
            add::AddParams,
            copies::{CopiesGoal, CopiesState},
            query::Query,
        },
        id::Cid,
    },
    serde_json::json,
};
use tempfile::tempdir;
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(120);
const ANY_PORT: &str = "/ip4/127.0.0.1/tcp/0";
const REST_LISTEN: &str = "api.restapi.http_listen_multiaddress";

async fn start(dir: &Path) -> Peer {
    Peer::builder(dir).start().await.unwrap()
}

async fn start_error(builder: PeerBuilder) -> PeerError {
    builder.start().await.unwrap_err()
}

async fn add_with(client: &Client, content: &[u8], params: &AddParams) -> Cid {
    let added = client.add(vec![UploadEntry::bytes("file", content)], params);
    added.await.unwrap().root().await.unwrap()
}

/// Adds a file and waits for all of its copies.
async fn add(client: &Client, content: &[u8]) -> Cid {
    let cid = add_with(client, content, &AddParams::default()).await;
    let found = client.wait_for_copies(cid, CopiesGoal::All, LIMIT).await;
    assert_eq!(found.unwrap().state, CopiesState::Enough);
    cid
}

async fn cat(client: &Client, cid: Cid) -> Vec<u8> {
    let content = client.content_cat(&cid.to_string()).await.unwrap();
    content.try_collect::<Vec<_>>().await.unwrap().concat()
}

/// Returns bytes without equal blocks.
fn distinct_bytes(words: u32) -> Vec<u8> {
    (0..words).flat_map(u32::to_le_bytes).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_restart_in_turn_with_their_content() {
    let dir = tempdir().unwrap();
    let dirs = ["1", "2", "3"].map(|name| dir.path().join(name));
    let first = start(&dirs[0]).await;
    let second = Peer::builder(&dirs[1]).join(&first).start().await.unwrap();
    let third = Peer::builder(&dirs[2]).secret(first.secret().unwrap());
    let third = third.bootstrap(second.multiaddrs().to_vec());
    let third = third.start().await.unwrap();
    let cid = add(&third.client(), b"before").await;
    let mut former = Vec::new();
    for peer in [first, second, third] {
        former.push((peer.id().clone(), peer.multiaddrs().to_vec()));
        peer.shutdown().await.unwrap();
    }

    let mut peers = Vec::new();
    for (dir, former) in dirs.iter().zip(former) {
        let peer = start(dir).await;
        assert_eq!((peer.id().clone(), peer.multiaddrs().to_vec()), former);
        peers.push(peer);
    }
    for peer in &peers {
        timeout(LIMIT, peer.ready()).await.unwrap().unwrap();
        assert_eq!(cat(&peer.client(), cid).await, b"before");
    }
    let cid = add(&peers[0].client(), b"after").await;
    assert_eq!(cat(&peers[2].client(), cid).await, b"after");
}

#[tokio::test]
async fn http_ports_open_only_on_request() {
    let dir = tempdir().unwrap();
    let builder = Peer::builder(dir.path()).set(REST_LISTEN, ANY_PORT);
    let builder = builder.set("api.pinsvcapi.http_listen_multiaddress", ANY_PORT);
    let name = ("CLUSTER_PEERNAME".to_owned(), "variable".to_owned());
    let builder = builder.set("cluster.peername", "key").variables([name]);
    let peer = builder.start().await.unwrap();
    assert_eq!(peer.addresses().pinning.len(), 1);
    let http = crate::Client::new(&peer.addresses().rest);
    assert_eq!(http.call("GET", "/id").await.json()["peername"], "variable");
    peer.shutdown().await.unwrap();

    let peer = start(dir.path()).await;
    let all = peer.addresses();
    let servers = [
        &all.rest,
        &all.proxy,
        &all.pinning,
        &all.metrics,
        &all.gateway,
        &all.ipfs_rpc,
    ];
    assert!(servers.iter().all(|ports| ports.is_empty()), "{all:?}");
    assert_eq!(&peer.client().id().await.unwrap().id, peer.id());
}

#[tokio::test]
async fn directory_is_locked_until_the_peer_stops() {
    let dir = tempdir().unwrap();
    let peer = start(dir.path()).await;
    let client = peer.client();
    let cid = add(&client, b"kept").await;
    let error = start_error(Peer::builder(dir.path())).await;
    assert!(matches!(error, PeerError::Locked { .. }), "{error}");

    drop(peer);
    let restart = async {
        loop {
            match Peer::builder(dir.path()).start().await {
                Err(PeerError::Locked { .. }) => {}
                started => break started.unwrap(),
            }
        }
    };
    let peer = timeout(LIMIT, restart).await.unwrap();
    assert_eq!(cat(&peer.client(), cid).await, b"kept");
    let error = client.id().await.unwrap_err().to_string();
    assert!(error.ends_with("the peer has stopped"), "{error}");
}

#[tokio::test]
async fn invalid_settings_name_their_key() {
    let dir = tempdir().unwrap();
    let builder = || Peer::builder(dir.path());
    for (builder, expected) in [
        (builder().set("cluster.peer_name", "a"), "cluster.peer_name"),
        (builder().set("repair.grace", "soon"), "repair.grace"),
        (builder().secret("short"), "cluster.secret"),
    ] {
        match start_error(builder).await {
            PeerError::Config(ConfigError::Value { key, .. }) => assert_eq!(key, expected),
            other => panic!("{other}"),
        }
        assert!(!dir.path().join("service.json").exists());
    }
}

#[tokio::test]
async fn failed_start_can_be_repeated() {
    let (dir, other_dir) = (tempdir().unwrap(), tempdir().unwrap());
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("/ip4/127.0.0.1/tcp/{}", taken.local_addr().unwrap().port());
    let error = start_error(Peer::builder(dir.path()).set(REST_LISTEN, taken)).await;
    assert!(
        matches!(error, PeerError::Start(StartError::Listen(_))),
        "{error}"
    );
    let first = start(dir.path()).await;

    let without_secret = Peer::builder(other_dir.path()).bootstrap(first.multiaddrs().to_vec());
    let error = start_error(without_secret).await;
    assert!(
        matches!(error, PeerError::Start(StartError::Bootstrap(_))),
        "{error}"
    );
    let second = Peer::builder(other_dir.path()).join(&first).start().await;
    second.unwrap().shutdown().await.unwrap();
    assert_eq!(start(other_dir.path()).await.secret(), first.secret());
}

#[tokio::test]
async fn member_without_configuration_gets_no_new_secret() {
    let dir = tempdir().unwrap();
    start(dir.path()).await.shutdown().await.unwrap();
    fs::remove_file(dir.path().join("service.json")).unwrap();
    let error = start_error(Peer::builder(dir.path())).await;
    assert!(
        matches!(error, PeerError::Config(ConfigError::Open { .. })),
        "{error}"
    );
}

#[tokio::test]
async fn removed_peer_stops_and_needs_a_decision() {
    let (dir, other_dir) = (tempdir().unwrap(), tempdir().unwrap());
    let first = start(dir.path()).await;
    let second = Peer::builder(other_dir.path());
    let removed = second.clone().join(&first).start().await.unwrap();
    first.client().peer_rm(removed.id(), false).await.unwrap();
    let error = timeout(LIMIT, removed.stopped()).await.unwrap();
    assert!(matches!(error, PeerError::Removed), "{error}");

    let error = start_error(second.clone()).await;
    assert!(matches!(error, PeerError::FormerMember { .. }), "{error}");
    let alone = second.start_empty().start().await.unwrap();
    assert_eq!(alone.client().overview().await.unwrap().peers.len(), 1);
}

#[tokio::test]
async fn only_the_own_client_needs_no_login() {
    let dir = tempdir().unwrap();
    let builder = Peer::builder(dir.path()).set("api.basic_auth_credentials", json!({"a": "b"}));
    let peer = builder.start().await.unwrap();
    add(&peer.client(), b"content").await;
    for (password, status) in [(None, 401), (Some("c"), 401), (Some("b"), 200)] {
        let credentials = password.map(|password| Credentials {
            user: "a".to_owned(),
            password: password.to_owned(),
        });
        let client = peer.client_with(Options {
            credentials,
            ..Options::default()
        });
        assert_eq!(
            client.id().await.map_or_else(|e| e.status(), |_| 200),
            status
        );
    }
}

#[tokio::test]
async fn streams_pass_the_pipe() {
    let dir = tempdir().unwrap();
    let peer = start(dir.path()).await;
    let client = peer.client();
    let query = Query::parse("type=pin&follow=true");
    let mut events = client.events(&query).await.unwrap().events;
    let content = distinct_bytes(2 * 1024 * 1024);
    let cid = add(&client, &content).await;
    assert!(cat(&client, cid).await == content);
    let event = timeout(LIMIT, events.try_next()).await.unwrap().unwrap();
    assert_eq!(event.unwrap().cid, Some(cid));

    let params = AddParams {
        chunker: "none".to_owned(),
        ..AddParams::default()
    };
    let refused = async {
        let added = client.add(vec![UploadEntry::bytes("file", content)], &params);
        added.await?.root().await
    };
    let error = refused.await.unwrap_err();
    assert!(matches!(error, Error::Api { .. }), "{error}");

    peer.shutdown().await.unwrap();
    let rest = timeout(LIMIT, events.try_collect::<Vec<_>>()).await;
    assert!(rest.is_ok(), "the events do not end");
}

#[tokio::test]
async fn peer_stores_content_in_an_external_node() {
    let (dir, node_dir) = (tempdir().unwrap(), tempdir().unwrap());
    let rpc = "ipfs_connector.embedded.rpc_listen_multiaddress";
    let node = Peer::builder(node_dir.path()).set(rpc, ANY_PORT);
    let node = node.start().await.unwrap();
    let rpc = crate::Client::new(&node.addresses().ipfs_rpc);
    let address = format!("/ip4/127.0.0.1/tcp/{}", rpc.port());
    let peer = Peer::builder(dir.path()).kubo(address.parse().unwrap());
    let peer = peer.start().await.unwrap();
    let cid = add(&peer.client(), b"external").await;
    assert!(rpc.command("pin/ls").await.text.contains(&cid.to_string()));
    peer.shutdown().await.unwrap();

    let again = Peer::builder(dir.path()).listen(([127, 0, 0, 1], 0));
    again.start().await.unwrap().shutdown().await.unwrap();
    let error = start_error(Peer::builder(dir.path()).embedded_ipfs()).await;
    assert!(matches!(error, PeerError::Config(_)), "{error}");
}

#[tokio::test]
async fn programs_for_earlier_versions_run() {
    let listeners = [
        "CLUSTER_LISTENMULTIADDRESS",
        "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS",
        "CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS",
        "CLUSTER_IPFSPROXY_LISTENMULTIADDRESS",
        "CLUSTER_EMBEDDED_SWARMLISTENMULTIADDRESS",
    ];
    let mut variables = EnvVars::from(listeners.map(|name| (name.into(), ANY_PORT.into())));
    variables.insert("CLUSTER_MDNSINTERVAL".into(), "0s".into());
    let dir = tempdir().unwrap();
    let dirs = ["1", "2", "3"].map(|name| dir.path().join(name));
    Box::pin(version_0_1_0::run(&dirs[0], &variables))
        .await
        .unwrap();
    Box::pin(version_0_2_0::run(&dirs[1], &variables))
        .await
        .unwrap();
    Box::pin(version_0_3_0::run(&dirs[2], &variables))
        .await
        .unwrap();
}
