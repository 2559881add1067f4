//! Tests of the claims in the REST API and the IPFS proxy.

use http::Request;
use serde_json::{Value, json};

use super::Peer;

async fn post(peer: &Peer, path: &str, body: &Value) -> Value {
    let body = body.to_string();
    let response = peer.rest.send(Request::post(path), body.as_bytes()).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text);
    response.json()
}

/// Starts a peer with content that the operator and two sites keep. Returns the CID, too.
async fn peer_with_sites() -> (Peer, String) {
    let peer = Peer::start().await;
    let files = [("index.html", Some(&b"home"[..]))];
    let path = "/add?wrap-with-directory=true&name=own";
    let added = peer.rest.upload(path, &files).await.lines();
    let cid = added.last().unwrap()["cid"].as_str().unwrap().to_owned();
    for path in ["/sites/a.test", "/sites/b.test"] {
        post(&peer, path, &json!({ "target": cid })).await;
    }
    (peer, cid)
}

#[tokio::test]
async fn claims_are_listed_in_pages() {
    let (peer, cid) = peer_with_sites().await;
    let path = format!("/pins/{cid}/claims");
    let all = peer.rest.call("GET", &path).await.lines();
    let roles = Vec::from_iter(all.iter().map(|claim| claim["role"].as_str().unwrap()));
    let expected = [
        "a pin of the operator",
        "the live version of a.test",
        "the live version of b.test",
    ];
    assert_eq!(roles, expected);
    for limit in 1..=4 {
        let (mut listed, mut cursor) = (Vec::new(), String::new());
        loop {
            let path = format!("{path}?limit={limit}&cursor={cursor}");
            let page = peer.rest.call("GET", &path).await;
            assert!(page.lines().len() <= limit, "{}", page.text);
            listed.extend(page.lines());
            page.header("x-cluster-cursor").clone_into(&mut cursor);
            if cursor.is_empty() {
                break;
            }
        }
        assert_eq!(listed, all, "{limit}");
    }
    let explained = peer.rest.call("GET", &format!("/pins/{cid}/explain")).await;
    assert_eq!(explained.json()["claims"], json!(all));
}

#[tokio::test]
async fn unpins_name_the_owner_that_stays() {
    let (peer, cid) = peer_with_sites().await;
    let line = json!({ "cid": cid, "unpin": true });
    let plan = post(&peer, "/pins?dry-run=true", &line).await;
    assert_eq!(plan["kept"][0]["claim"]["owner"]["id"], "a.test", "{plan}");
    let remove = format!("pin/rm?arg={cid}");
    let kept = peer.proxy.command(&remove).await;
    assert_eq!(kept.json()["Pins"], json!([cid]));
    assert_eq!(peer.pins().await, std::slice::from_ref(&cid));

    let message = format!(
        "cannot unpin {cid}: it is the live version of a.test; \
         deploy another version or run \"site rm a.test\""
    );
    let refused = peer.proxy.command(&remove).await;
    assert_eq!(
        (refused.status, &refused.json()["Message"]),
        (500, &json!(message))
    );
    let refused = peer.rest.call("DELETE", &format!("/pins/{cid}")).await;
    assert_eq!((refused.status, refused.error()), (409, message.clone()));
    for path in ["/pins?dry-run=true", "/pins"] {
        let failed = &post(&peer, path, &line).await["failed"][0];
        assert_eq!(
            (&failed["code"], &failed["message"]),
            (&json!(409), &json!(message))
        );
    }
}

#[tokio::test]
async fn denial_ends_all_claims_of_both_versions() {
    let (peer, cid) = peer_with_sites().await;
    let parsed: ipfs_cluster_protocol::id::Cid = cid.parse().unwrap();
    let other = parsed.0.into_v1().unwrap().to_string();
    let kept = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG";
    for cid in [other.as_str(), kept] {
        post(&peer, "/pins", &json!({ "cid": cid })).await;
    }
    let unpinned = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";
    let rules = json!({ "rules": [other, unpinned, format!("/ipfs/{kept}/a")] });
    let result = post(&peer, "/denylist/add?unpin=true", &rules).await;
    assert_eq!(
        result,
        json!({ "changed": 3, "unpinned": 2, "unchecked_paths": 1 })
    );
    assert_eq!(peer.pins().await, [kept]);
}
