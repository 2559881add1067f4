//! Events and tokens.

use std::time::Duration;

use ipfs_cluster_tests::{Cluster, Peer, Setup, binary, http, random_cid, util::wait_until};
use serde_json::{Value, json};

use crate::{id, run_test, single_peer};

const LIMIT: Duration = Duration::from_secs(60);

/// Returns the events of a peer, including those of all earlier writes.
async fn events(peer: &Peer, query: &str) -> Vec<Value> {
    let path = format!("/events?consistency=linearizable&{query}");
    let response = peer.request("GET", &path).await.unwrap();
    assert!([200, 204].contains(&response.status), "{response:?}");
    response.items().unwrap()
}

#[test]
fn peers_have_the_same_events_until_a_restart() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let cid = random_cid();
        for (method, query) in [("POST", "?name=photos"), ("DELETE", "")] {
            let path = format!("/pins/{cid}{query}");
            let written = cluster.peers[1].request(method, &path).await.unwrap();
            assert_eq!(written.status, 200, "{written:?}");
        }
        let first = events(&cluster.peers[0], "type=pin,peer&last=1000").await;
        let pins: Vec<&Value> = first.iter().filter(|e| e["cid"] == cid.as_str()).collect();
        let types: Vec<&Value> = pins.iter().map(|event| &event["type"]).collect();
        assert_eq!(types, ["pin.added", "pin.removed"]);
        assert_eq!(pins[0]["detail"], "photos");
        let query = format!("type=pin&since={}", pins[0]["index"]);
        for peer in &cluster.peers {
            assert_eq!(
                json!(events(peer, &query).await),
                json!(pins),
                "{}",
                peer.name
            );
        }

        let lost = id(&cluster, 2);
        // After a crash, the peer would apply the whole log again.
        assert_eq!(cluster.peers[2].stop().await, Some(0));
        let peer = &cluster.peers[0];
        let query = format!("type=peer&peer={lost}");
        wait_until("an event of the lost peer", LIMIT, || async {
            let events = events(peer, &query).await;
            let last = events.last().map(|event| event["type"].clone());
            (last == Some(json!("peer.down")))
                .then_some(())
                .ok_or(format!("{last:?}"))
        })
        .await;
        let host = &peer.addresses().rest[0];
        let (code, out, err) = binary::run_ctl(host, &["events", "--peer", "peer3"]);
        assert_eq!(code, 0, "{out}{err}");
        assert!(out.starts_with("TIME (UTC) "), "{out}");
        assert!(out.contains("  peer.down        peer3  -\n"), "{out}");

        // A restarted peer cannot guarantee that it has all events.
        cluster.restart(2).await;
        let host = cluster.peers[2].addresses().rest[0].clone();
        let (code, out, err) = binary::run_ctl(&host, &["events", "--since", "1"]);
        assert_eq!(code, 2, "{out}{err}");
        assert!(err.contains("no events before index "), "{err}");
        assert!(err.contains("next: "), "{err}");
    });
}

#[test]
fn tokens_limit_rights_until_revocation() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let mut peer = single_peer(dir.path());
        peer.edit_config(|config| {
            for api in ["restapi", "pinsvcapi"] {
                config["api"][api]["basic_auth_credentials"] = json!({"alice": "pw"});
            }
        });
        peer.spawn(&[]);
        peer.wait_ready().await;
        let host = peer.addresses().rest[0].clone();
        let ctl = |login: &[&str], command: &[&str]| {
            let args = [&["--force-http"], login, command].concat();
            binary::run_ctl(&host, &args)
        };
        let alice = ["--basic-auth", "alice:pw"];
        let create = ["token", "create", "ci", "--scope", "pin"];
        let (code, token, err) = ctl(&alice, &create);
        assert_eq!(code, 0, "{token}{err}");
        let token = token.trim();
        assert!(token.starts_with("ict_"), "{token}");
        let (code, _, err) = ctl(&alice, &create);
        assert!(code == 2 && err.contains("exists"), "{err}");

        let login = ["--token", token];
        let cid = random_cid();
        let (code, out, err) = ctl(&login, &["pin", "add", &cid]);
        assert_eq!(code, 0, "{out}{err}");
        let (code, out, err) = ctl(&login, &["token", "ls"]);
        assert_eq!(code, 2, "{out}{err}");
        assert!(err.contains("scope"), "{err}");
        let bearer = format!("Authorization: Bearer {token}\r\n");
        let (rest, pinning) = (peer.rest_port(), peer.pinning_port());
        let listed = http::send(pinning, "GET", "/pins", &bearer, b"")
            .await
            .unwrap();
        assert_eq!(listed.status, 200, "{listed:?}");
        // A JWT would have all rights.
        let issued = http::send(rest, "POST", "/token", &bearer, b"")
            .await
            .unwrap();
        assert_eq!(issued.status, 403, "{issued:?}");

        let (code, out, _) = ctl(&alice, &["token", "ls"]);
        assert_eq!(code, 0);
        assert!(out.contains("\nci    pin    "), "{out}");
        let (code, out, err) = ctl(&alice, &["token", "revoke", "ci"]);
        assert_eq!(code, 0, "{out}{err}");
        let refused = http::send(rest, "GET", "/id", &bearer, b"").await.unwrap();
        assert_eq!(refused.status, 401, "{refused:?}");
        assert_eq!(peer.stop().await, Some(0));
    });
}

#[test]
fn open_api_creates_no_tokens() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let host = &cluster.peers[0].addresses().rest[0];
        let create = ["token", "create", "ci", "--scope", "read"];
        let (code, out, err) = binary::run_ctl(host, &create);
        assert_eq!(code, 2, "{out}");
        assert!(err.contains("has no credentials"), "{err}");
        assert!(err.contains("basic_auth_credentials"), "{err}");
    });
}
