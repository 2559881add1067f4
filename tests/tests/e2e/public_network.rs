//! Checks which data a peer reveals, as `docs/reference/public-network.md` describes.

use std::{
    fs, future,
    io::{self, ErrorKind, Read},
    net::TcpListener,
    time::Duration,
};

use ipfs_cluster_tests::{Peer, cluster::loopback_env, random_cid, until_status, wait_until};
use serde_json::{Value, json};

use crate::{run_test, single_peer};

const LIMIT: Duration = Duration::from_secs(60);
const PEER_ID: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

/// Returns a port that counts as a host outside of the cluster.
fn listen() -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

/// Returns the start of an HTTP request.
fn read_request(listener: &TcpListener) -> io::Result<String> {
    let (mut stream, _) = listener.accept()?;
    stream.set_read_timeout(Some(LIMIT))?;
    let mut bytes = [0; 1024];
    let length = stream.read(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
}

/// Pins a CID without content and waits until the search has failed.
async fn search(peer: &Peer) -> String {
    let cid = random_cid();
    let pinned = peer.request("POST", &format!("/pins/{cid}")).await;
    assert_eq!(pinned.unwrap().status, 200);
    until_status(peer.rest_port(), &cid, "pin_error", 1).await;
    cid
}

#[test]
fn peer_contacts_strangers_only_if_configured() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = single_peer(temp.path());
        let (bootstrap, router) = (listen(), listen());
        let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
        peer.edit_config(|config| {
            let node = &mut config["ipfs_connector"]["embedded"];
            // Versions without the public network did not write this key.
            node.as_object_mut().unwrap().remove("Routing.Type");
            let address = format!("/ip4/127.0.0.1/tcp/{}/p2p/{PEER_ID}", port(&bootstrap));
            node["Bootstrap"] = json!([address]);
            let url = format!("http://127.0.0.1:{}/routing/v1/providers", port(&router));
            node["Routing.DelegatedRouters"] = json!([url]);
            node["Swarm.AddrFilters"] = json!([]);
            // Longer than the time after which the node searches outside of the cluster.
            node["pin_timeout"] = json!("4s");
        });
        peer.spawn(&[]);
        peer.wait_ready().await;
        let first = search(&peer).await;
        for stranger in [&bootstrap, &router] {
            let none = stranger.accept().unwrap_err();
            assert_eq!(none.kind(), ErrorKind::WouldBlock);
        }

        peer.stop().await;
        peer.edit_config(|config| {
            config["ipfs_connector"]["embedded"]["Routing.Type"] = json!("autoclient");
        });
        peer.spawn(&[]);
        peer.wait_ready().await;
        let second = search(&peer).await;
        wait_until("connection to the DHT", LIMIT, || {
            future::ready(bootstrap.accept())
        })
        .await;
        // After the restart, the node also searches for the first CID again.
        let request = wait_until("request to the router", LIMIT, || {
            future::ready(read_request(&router))
        })
        .await;
        let path = request.strip_prefix("GET /routing/v1/providers/");
        let is_search =
            path.is_some_and(|path| [first, second].iter().any(|c| path.starts_with(c)));
        assert!(is_search, "{request}");
        peer.stop().await;
    });
}

#[test]
fn init_lists_announced_data() {
    for (routing, is_public) in [(None, true), (Some("none"), false)] {
        let temp = tempfile::tempdir().unwrap();
        let peer = Peer::existing("new", temp.path(), loopback_env("new"));
        let mut init = peer.command(&["init", "--ipfs", "embedded"]);
        init.envs(routing.map(|value| ("CLUSTER_EMBEDDED_ROUTING_TYPE", value)));
        let output = init.output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{text}");
        for data in ["pins and its IP addresses", "CIDs of missing content"] {
            assert_eq!(text.contains(data), is_public, "{text}");
        }
        let written = fs::read(temp.path().join("service.json")).unwrap();
        let written: Value = serde_json::from_slice(&written).unwrap();
        let expected = if is_public { "autoclient" } else { "none" };
        let node = &written["ipfs_connector"]["embedded"];
        assert_eq!(node["Routing.Type"], expected, "{node}");
    }
}
