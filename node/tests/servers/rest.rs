//! Tests of the REST API, the Pinning Service API and the metrics server.

use std::collections::BTreeMap;

use http::Request;
use ipfs_cluster_control::cluster::ClusterError;
use ipfs_cluster_runtime::{env::real, metrics::Metrics};
use ipfs_cluster_servers::{ApiConfig, Server, Users, serve_metrics, serve_pinning, serve_rest};

use super::{CID, Client, OTHER_CID, Peer, TestResponse, local};

#[tokio::test]
async fn pins_are_created_read_and_removed() {
    let peer = Peer::start().await;
    let (rest, id) = (&peer.rest, peer.id().await);
    for path in ["/allocations", "/pins", "/pins?filter=pinned,foo"] {
        let empty = rest.call("GET", path).await;
        assert_eq!((empty.status, empty.text.as_str()), (204, ""), "{path}");
        assert_eq!(empty.header("content-type"), "application/json", "{path}");
    }
    let path = format!("/pins/{CID}");
    let query = format!("name=a%3Cb&meta-k=v&user-allocations={id}");
    let pinned = rest.call("POST", &format!("{path}?{query}")).await;
    assert_eq!(pinned.status, 200);
    assert!(
        pinned.text.contains(r#""name":"a\u003cb""#),
        "{}",
        pinned.text
    );
    assert_eq!(pinned.json()["user_allocations"][0], id.as_str());
    let by_path = format!("/pins/ipfs/{OTHER_CID}");
    let direct = rest.call("POST", &format!("{by_path}?mode=direct")).await;
    assert_eq!(
        (direct.status, direct.json()["max_depth"].as_i64()),
        (200, Some(0))
    );

    let all = rest.call("GET", "/allocations").await;
    assert_eq!((all.status, all.lines().len()), (200, 2));
    assert_eq!(
        (all.header("trailer"), all.trailer.as_deref()),
        ("X-Stream-Error", Some(""))
    );
    let read = rest
        .call("GET", &format!("/allocations/{CID}"))
        .await
        .json();
    assert_eq!(read["user_allocations"], serde_json::Value::Null);
    let status = rest.call("GET", &path).await.json();
    assert!(status["peer_map"][&id]["status"].is_string(), "{status}");
    let some = rest.call("GET", &format!("/pins?cids={CID}")).await;
    assert_eq!(some.json()["cid"], CID);

    let removed = rest.call("DELETE", &path).await;
    assert_eq!(
        (removed.status, removed.json()["name"].as_str()),
        (200, Some("a<b"))
    );
    assert_ne!(removed.header("x-cluster-index"), "");
    let missing = rest.call("DELETE", &path).await;
    assert_eq!(missing.status, 404);
    assert_eq!(missing.error(), "pin is not part of the pinset");
    assert_eq!(rest.call("DELETE", &by_path).await.status, 200);
    assert!(peer.pins().await.is_empty());
}

#[tokio::test]
async fn reads_have_requested_consistency() {
    let peer = Peer::start().await;
    let rest = &peer.rest;
    let pinned = rest.call("POST", &format!("/pins/{CID}")).await;
    let (index, epoch) = ("x-cluster-index", "x-cluster-epoch");
    let (at, in_epoch) = (pinned.header(index), pinned.header(epoch));
    let query = format!("min-index={at}&epoch={in_epoch}");
    let read = rest.call("GET", &format!("/allocations?{query}")).await;
    assert_eq!((read.status, read.lines().len()), (200, 1));
    assert_eq!((read.header(index), read.header(epoch)), (at, in_epoch));
    let linearizable = rest.call("GET", "/pins?consistency=linearizable").await;
    assert_eq!(linearizable.header(epoch), in_epoch);
    for (query, status) in [
        ("min-index=2&epoch=99", 409),
        ("consistency=strong", 400),
        ("min-index=x", 400),
    ] {
        assert_eq!(
            rest.call("GET", &format!("/pins?{query}")).await.status,
            status,
            "{query}"
        );
    }
}

#[tokio::test]
async fn invalid_input_returns_400_and_commits_nothing() {
    let peer = Peer::start().await;
    let cid = "error decoding Cid: invalid cid: selected encoding not supported";
    let path = r#"error parsing path: invalid path "/ipfs/abc": invalid cid: selected encoding not supported"#;
    let peer_id = "error decoding Peer ID: failed to parse peer ID: invalid cid: selected encoding not supported";
    for (method, uri, message) in [
        ("GET", "/pins/abc", cid),
        ("POST", "/pins/abc", cid),
        ("DELETE", "/pins/abc", cid),
        ("GET", "/allocations/abc", cid),
        ("POST", "/pins/abc/recover", cid),
        ("GET", "/pins/recover", cid),
        ("GET", "/pins?cids=abc", cid),
        ("POST", "/pins/ipfs/abc", path),
        ("DELETE", "/pins/ipfs/abc", path),
        ("DELETE", "/peers/abc", peer_id),
        ("GET", "/allocations?filter=foo", "invalid filter value"),
        ("GET", "/pins?filter=undefined", "invalid filter value"),
        (
            "POST",
            &format!("/pins/{CID}?replication=x"),
            "parameter replication-min invalid",
        ),
        (
            "POST",
            &format!("/pins/ipfs/{CID}?expire-in=1"),
            "expire-in cannot be parsed: time: invalid duration \"1\"",
        ),
    ] {
        let response = peer.rest.call(method, uri).await;
        assert_eq!(
            (response.status, response.error().as_str()),
            (400, message),
            "{method} {uri}"
        );
    }
    for (body, message) in [
        ("not json", "error decoding request body"),
        ("", "error decoding request body"),
        (r#"{"peer_id":"abc"}"#, "error decoding peer_id"),
    ] {
        let response = peer.rest.send(Request::post("/peers"), body.as_bytes());
        let response = response.await;
        assert_eq!(
            (response.status, response.error().as_str()),
            (400, message),
            "{body}"
        );
    }
    assert!(peer.pins().await.is_empty());
}

#[tokio::test]
async fn paths_below_a_cid_are_accepted_as_cids() {
    let peer = Peer::start().await;
    let (pinning, _server) = serve(&peer, ApiConfig::default(), true).await;
    let rest = &peer.rest;
    let files: [(&str, Option<&[u8]>); 2] = [("a b", Some(b"one")), ("c", Some(b"two"))];
    let path = "/add?no-pin=true&wrap-with-directory=true";
    let added = rest.upload(path, &files).await.lines();
    let cid = |name: &str| {
        let entry = added.iter().find(|line| line["name"] == name).unwrap();
        entry["cid"].as_str().unwrap().to_owned()
    };
    let (file, other, root) = (cid("a b"), cid("c"), cid(""));

    for path in [
        format!("/pins/ipfs/{root}/"),
        format!("/pins/ipfs/{root}/a%20b/"),
        format!("/pins/{root}%2Fc"),
    ] {
        let pinned = rest.call("POST", &path).await;
        assert_eq!(pinned.status, 200, "{path}: {}", pinned.text);
    }
    let mut expected = vec![file.clone(), other, root.clone()];
    expected.sort();
    assert_eq!(peer.pins().await, expected);
    let encoded = format!("%2Fipfs%2F{root}%2Fa%20b");
    for path in [
        format!("/pins/{encoded}"),
        format!("/allocations/{encoded}"),
        format!("/pins?cids={encoded}"),
    ] {
        assert_eq!(rest.call("GET", &path).await.json()["cid"], *file, "{path}");
    }
    let line = format!("{{\"cid\":\"{root}/a b\",\"unpin\":true}}\n{{\"cid\":\"{root}/no\"}}");
    let bulk = rest.send(Request::post("/pins"), line.as_bytes()).await;
    let result = bulk.json();
    assert_eq!(
        (&result["applied"], &result["failed"][0]["line"]),
        (&1.into(), &2.into())
    );

    let request = Request::post("//pins");
    let body = format!("{{\"cid\":\"ipfs://{root}/a b\",\"name\":\"n\"}}");
    let requested = pinning.send(request, body.as_bytes()).await;
    assert_eq!(requested.status, 202, "{}", requested.text);
    assert_eq!(requested.json()["pin"]["cid"], *file);
    let path = format!("/pins?status=queued,pinning,pinned&cid={encoded}");
    assert_eq!(pinning.call("GET", &path).await.json()["count"], 1);
}

#[tokio::test]
async fn unmatched_requests_return_404_405_or_redirect() {
    let peer = Peer::start().await;
    let rest = &peer.rest;
    assert_eq!(rest.call("GET", "/nonexistent").await.error(), "not found");
    assert_eq!(rest.call("DELETE", "/pins").await.error(), "not found");
    let wrong_method = rest.call("PUT", "/id").await;
    assert_eq!((wrong_method.status, wrong_method.text.as_str()), (405, ""));
    assert_eq!(wrong_method.header("content-type"), "");
    let moved = rest.call("POST", "/pins/x/?name=x").await;
    assert_eq!(
        (moved.status, moved.header("location")),
        (307, "/pins/x?name=x")
    );
    let page = rest.call("GET", "/pins/ipfs/").await;
    assert_eq!(page.header("location"), "/pins/ipfs");
    assert!(
        page.text.starts_with("<a href=\"/pins/ipfs\">"),
        "{}",
        page.text
    );
}

#[tokio::test]
async fn metrics_contain_raft_and_requests() {
    let peer = Peer::start().await;
    peer.rest.call("POST", &format!("/pins/{CID}")).await;
    let metrics = peer.rest.call("GET", "/metrics").await;
    assert_eq!(metrics.status, 200);
    for line in [
        "ipfscluster_members 1",
        "ipfscluster_raft_role{role=\"leader\"} 1",
        "ipfscluster_raft_voters 1",
        "ipfscluster_raft_voters_changing 0",
        "ipfscluster_http_request_seconds_count{server=\"rest\",method=\"POST\",code=\"200\"} 1",
        "ipfscluster_http_requests_in_flight{server=\"rest\"} 1",
    ] {
        let found = metrics.text.lines().any(|l| l == line);
        assert!(found, "{line} in {}", metrics.text);
    }
    for name in [
        "ipfscluster_write_stage_runs_total{stage=\"sync\"} ",
        "ipfscluster_write_steps_total{stage=\"sync\"} ",
        "ipfscluster_raft_profile{profile=\"auto\"} 1",
        "ipfscluster_queue_length{queue=\"tracker\"} ",
        "ipfscluster_pins ",
    ] {
        let found = metrics.text.lines().any(|l| l.starts_with(name));
        assert!(found, "{name} in {}", metrics.text);
    }

    let registry = Metrics::default();
    let server = serve_metrics(&local(), None, &real::env(), &registry)
        .await
        .unwrap();
    let client = Client::new(server.addresses());
    assert_eq!(client.call("GET", "/metrics").await.status, 200);
    assert_eq!(client.call("GET", "/pins").await.status, 404);
    assert_eq!(client.call("POST", "/metrics").await.status, 405);
}

/// Starts a further REST API or Pinning Service API of a peer.
pub(super) async fn serve(peer: &Peer, config: ApiConfig, is_pinning: bool) -> (Client, Server) {
    let (env, cluster) = (real::env(), peer.running.cluster().clone());
    let metrics = Metrics::default();
    let config = ApiConfig {
        listen: local().to_vec(),
        ..config
    };
    let server = match is_pinning {
        true => serve_pinning(config, &env, cluster, &metrics, None).await,
        false => serve_rest(config, &env, cluster, &metrics, None).await,
    };
    let server = server.unwrap();
    (Client::new(server.addresses()), server)
}

#[tokio::test]
async fn api_with_users_requires_password_or_token() {
    let peer = Peer::start().await;
    let users = BTreeMap::from([("alice".to_owned(), "secretpw".to_owned())]);
    let config = ApiConfig {
        users: Users::new(users),
        headers: vec![
            ("x-custom".parse().unwrap(), "one".parse().unwrap()),
            ("x-custom".parse().unwrap(), "two".parse().unwrap()),
        ],
        ..ApiConfig::default()
    };
    let (pinning, _server) = serve(&peer, config.clone(), true).await;
    let rejected = pinning.call("GET", "/pins").await;
    assert_eq!(rejected.status, 401);
    let reason = &rejected.json()["error"]["reason"];
    assert_eq!(reason, "unauthorized: no auth provided");

    let (rest, _server) = serve(&peer, config, false).await;
    let count = |response: &TestResponse, name: &str| response.headers.get_all(name).iter().count();
    let rejected = rest.call("GET", "/nonexistent").await;
    assert_eq!((rejected.status, rejected.header("vary")), (401, ""));
    assert_eq!(count(&rejected, "www-authenticate"), 2);
    assert_eq!(count(&rejected, "x-custom"), 2);
    assert_eq!(rest.call("GET", "/health").await.status, 204);
    for path in ["/console", "/console/app.js"] {
        assert_eq!(rest.call("GET", path).await.status, 200, "{path}");
    }
    let login = async |method: &str, path: &str, credentials: &str| {
        let request = Request::builder().method(method).uri(path);
        rest.send(request.header("authorization", credentials), b"")
            .await
    };
    let basic = "Basic YWxpY2U6c2VjcmV0cHc=";
    let accepted = login("GET", "/version", basic).await;
    assert_eq!((accepted.status, count(&accepted, "x-custom")), (200, 2));
    let token = login("POST", "/token", basic).await.json();
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    assert_eq!(login("GET", "/version", &bearer).await.status, 200);
    let wrong = login("GET", "/version", "Basic YWxpY2U6eA==").await;
    assert_eq!(wrong.error(), "unauthorized: access denied");
}

#[tokio::test]
async fn one_login_protects_all_apis() {
    let users = ("CLUSTER_API_BASICAUTHCREDENTIALS", "key:secret");
    let peer = Peer::start_with(&[users]).await;
    let send = async |client: &Client, path: &str, login: &str, body: &str| {
        let request = Request::post(path).header("authorization", login);
        client.send(request, body.as_bytes()).await
    };
    let basic = "Basic a2V5OnNlY3JldA==";
    let token = r#"{"name":"reader","scope":"read"}"#;
    let token = send(&peer.rest, "/tokens", basic, token).await;
    assert_eq!(token.status, 200, "{}", token.text);
    let token = token.json()["token"].as_str().unwrap().to_owned();
    let reader = format!("Bearer {token}");
    for client in [&peer.rest, &peer.proxy, &peer.rpc] {
        let rejected = client.command("id").await;
        assert_eq!(rejected.status, 401);
        assert_eq!(rejected.json()["Message"], "unauthorized: no auth provided");
        assert!(rejected.headers.contains_key("www-authenticate"));
        let wrong = send(client, "/api/v0/id", "Basic a2V5Ong=", "").await;
        assert_eq!(wrong.status, 401);
        for login in [basic, &reader] {
            let id = send(client, "/api/v0/id", login, "").await;
            assert!(id.json()["ID"].is_string(), "{}", id.text);
        }
        let path = format!("/api/v0/pin/rm?arg={CID}");
        let refused = send(client, &path, &reader, "").await;
        assert_eq!(refused.status, 403);
        let message = refused.json()["Message"].to_string();
        assert!(message.contains("needs pin"), "{message}");
    }
    assert_eq!(peer.rest.call("GET", "/pins").await.status, 401);
    assert_eq!(peer.proxy.call("GET", "/health").await.status, 401);
    // The gateway is public.
    let empty = peer.gateway.call("GET", "/ipfs/bafkqaaa").await;
    assert_eq!(empty.status, 200);

    let path = format!("/api/v0/pin/add?arg={CID}");
    assert_eq!(send(&peer.rest, &path, basic, "").await.status, 200);
    let request = Request::get(format!("/allocations/{CID}"));
    let pin = peer
        .rest
        .send(request.header("authorization", &reader), b"");
    assert_eq!(pin.await.status, 200);
}

#[tokio::test]
async fn ipfs_commands_need_no_login_on_loopback() {
    let peer = Peer::start().await;
    let id = peer.rest.command("id").await.json();
    assert_eq!(id, peer.proxy.command("id").await.json());
    // As in Go IPFS Cluster.
    assert_eq!(peer.rest.call("GET", "/api/v0/id").await.status, 404);
    let (exposed, _server) = serve(&peer, ApiConfig::default(), false).await;
    let refused = exposed.command("id").await;
    assert_eq!(refused.status, 403);
    let message = refused.json()["Message"].to_string();
    assert!(message.contains("basic_auth_credentials"), "{message}");
}

#[tokio::test]
async fn console_is_validated_before_reuse_and_cannot_be_embedded() {
    let peer = Peer::start().await;
    let page = peer.rest.call("GET", "/console").await;
    assert_eq!(page.status, 200);
    assert_eq!(page.header("content-type"), "text/html; charset=utf-8");
    assert!(page.text.starts_with("<!doctype html>"), "{}", page.text);
    let script = peer.rest.call("GET", "/console/app.js").await;
    assert_eq!(
        script.header("content-type"),
        "text/javascript; charset=utf-8"
    );
    let request = Request::get("/console").header("if-none-match", page.header("etag"));
    let unchanged = peer.rest.send(request, b"").await;
    assert_eq!((unchanged.status, unchanged.text.as_str()), (304, ""));
    for response in [&page, &script, &unchanged] {
        let policy = response.header("content-security-policy");
        assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
        assert_eq!(response.header("cache-control"), "no-cache");
        assert_eq!(response.header("x-content-type-options"), "nosniff");
    }
    let moved = peer.rest.call("GET", "/console/").await;
    assert_eq!((moved.status, moved.header("location")), (307, "/console"));
    let missing = peer.rest.call("GET", "/console/x").await;
    assert_eq!(missing.status, 404, "{missing:?}");
}

#[tokio::test]
async fn foreign_writes_and_unknown_hosts_are_rejected() {
    let peer = Peer::start().await;
    let page = ("origin", "http://a.example");
    let send = async |client: &Client, method: &str, headers: &[(&str, &str)]| {
        let path = format!("/pins/{CID}");
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        client.send(request, b"").await
    };
    let read = send(&peer.rest, "GET", &[page]).await;
    assert_eq!(read.header("access-control-allow-origin"), "*");
    let preflight = [page, ("access-control-request-method", "GET")];
    let preflight = send(&peer.rest, "OPTIONS", &preflight).await;
    assert_eq!(preflight.status, 204);
    assert_eq!(preflight.header("access-control-allow-methods"), "GET");

    let rejected = send(&peer.rest, "POST", &[page]).await;
    assert_eq!(rejected.status, 403);
    assert!(rejected.error().contains("another site"));
    let rebound = [("host", "evil.example"), ("accept-language", "en")];
    let rejected = send(&peer.rest, "GET", &rebound).await;
    assert_eq!(rejected.status, 403);
    assert!(rejected.error().contains("api.allowed_hosts"));
    assert!(peer.pins().await.is_empty());
    let program = send(&peer.rest, "POST", &[("host", "c.example")]).await;
    assert_eq!(program.status, 200);

    let mut config = ApiConfig {
        allowed_hosts: vec!["evil.example".to_owned()],
        ..ApiConfig::default()
    };
    config.cors.methods.push("POST".to_owned());
    let (configured, _server) = serve(&peer, config, false).await;
    assert_eq!(send(&configured, "POST", &[page]).await.status, 200);
    assert_eq!(send(&configured, "GET", &rebound).await.status, 200);
}

/// Mistakes of clients: the expected status, the method, the path and the body. `bafyqaana` is an
/// empty map in dag-cbor.
const MISTAKES: &str = r#"
400 GET /ipfs/cat
400 GET /ipfs/cat?arg=abc
400 GET /ipfs/cat?arg=/other/{file}
404 GET /ipfs/cat?arg=/ipns/
404 GET /ipfs/cat?arg=/ipns/no_name
400 GET /ipfs/cat?arg={dir}
404 GET /ipfs/cat?arg={dir}/none
404 GET /ipfs/cat?arg={dir}/a/b
400 GET /ipfs/cat?arg=bafyqaana
400 GET /ipfs/ls?arg=abc
404 GET /ipfs/ls?arg=bafyqaana
404 GET /ipfs/ls?arg={dir}/none
400 GET /ipfs/stat?arg=/ipfs/abc
400 GET /ipfs/stat?arg=bafyqaana
404 GET /ipfs/stat?arg=bafyqaana/a
404 GET /ipfs/stat?arg={dir}/none
400 GET /pins/abc/explain
404 GET /pins/{dir}%2Fnone/explain
400 GET /pins/{dir}/explain?min-index=x
400 GET /pins/abc/claims
404 GET /pins/{file}/claims
400 GET /pins/{dir}/claims?limit=0
400 GET /pins/{dir}/claims?cursor=x
400 POST /pins?raise=x
400 POST /pins?dry-run=x
400 POST /pins?replication=x
400 GET /backup?consistency=x
400 POST /peers/abc/cordon
404 POST /peers/{other}/cordon
400 POST /peers/{own}/cordon?for=1000h
404 POST /peers/{other}/drain
404 POST /peers/{other}/uncordon
404 GET /peers/{other}/impact
400 POST /tokens {}
404 DELETE /tokens/none
404 DELETE /tokens/a%20b%00
400 POST /tenants/A%20b {}
400 POST /tenants/a {"max_size":-1}
400 POST /tenants/a {"add_domains":["a_b"]}
400 POST /tenants/a {"replication_factor_min":3,"replication_factor_max":2}
404 POST /tenants/a {"exists":true}
404 DELETE /tenants/none
400 DELETE /tenants/none?purge=x
400 POST /catalogs/A%20b {"all":true}
400 POST /catalogs/a {}
400 POST /catalogs/a {"all":true,"name_prefix":"a"}
400 POST /catalogs/a {"all":true,"metadata":{"a":"b"}}
400 POST /catalogs/a {"all":true,"gateways":["https://me:secret@a.test"]}
400 POST /catalogs/a?dry-run=x {"all":true}
404 DELETE /catalogs/none
404 GET /tenant
400 POST /sites/a.test/tokens {"name":"a","scope":"admin"}
400 POST /verify?cids=abc
404 POST /verify?cids=bafkqaaa
400 POST /verify?peer={other}
400 GET /verify?peer={other}
400 DELETE /verify?peer={other}
400 POST /sites/a.test {
400 POST /sites/a_b {"target":"/ipfs/{dir}"}
400 POST /sites/a.test {"target":"abc"}
409 POST /sites/a.test {"target":"/ipfs/{dir}/none"}
400 GET /folders/a@b
404 GET /folders/a/diff
404 GET /folders/a/versions/1
400 POST /folders/a
400 POST /folders/a?keep=0
400 POST /folders/a?keep-within=6m
404 DELETE /folders/a
400 POST /uploads?folder=ipfs {}
400 POST /uploads?folder=a&expire-in=1h {}
400 POST /uploads?shard=true {}
404 POST /uploads/{other}-1/missing []
400 POST /uploads/a/blocks zzz
404 DELETE /sites/a.test
404 GET /sites/a.test
404 POST /sites/a.test/previews/p {"target":"/ipfs/{dir}"}
400 POST /sites/a.test/previews/p?expire-in=91d {"target":"/ipfs/{dir}"}
400 DELETE /sites/a.test/previews/-
400 GET /pins?order=size&limit=1
400 GET /pins?cid-prefix=b
400 POST /names/abc
404 DELETE /names/abc
409 DELETE /names/blog
404 POST /names/none/publish {"target":"/ipfs/{dir}"}
400 POST /names/blog/publish {"target":"abc"}
400 POST /names/blog/publish {"target":"/ipfs/{dir}","ttl":"x"}
400 POST /names/blog/publish {"target":"/ipfs/{dir}","ttl":"-1s"}
400 POST /names/blog/publish {"target":"/ipfs/{dir}","lifetime":"99999999h"}
400 POST /names/blog/publish {"target":"/ipfs/{dir}","sequence":-1}
400 GET /names/no_name/resolve
404 GET /names/a.test/resolve
400 POST /keys/.a {}
409 POST /keys/blog {}
400 POST /keys/a {"private_key":"AAAA"}
404 POST /keys/none/export
400 POST /keys/blog/rename {"label":""}
404 DELETE /keys/none
400 POST /backup/restores {"id":"","backup":"a"}
400 POST /backup/restores {"id":"a"}
400 POST /backup/names {"name":"abc"}
400 POST /backup/names {"name":"{other}","key":{"label":"a","sealed":"%"}}
404 GET /ipfs/cat?arg=/ipfs/bafkqaaa/x
400 GET /ipfs/ls?arg=/ipfs/bafyaaaib/x
400 GET /denylist/check?arg=abc
400 POST /denylist/add {"rules":["abc"]}
400 POST /denylist/add?unpin=x {"rules":[]}
400 POST /denylist/remove []
400 POST /repair/pause
400 POST /repair/resume?force=x
400 GET /events?last=x
400 GET /events?cid=abc
400 GET /health/ready?for=x
404 GET /console/none.js
"#;

/// Uploads a directory with one file, and returns its CID.
async fn add_directory(peer: &Peer, file: &str, content: &[u8]) -> String {
    let path = "/add?wrap-with-directory=true";
    let added = peer.rest.upload(path, &[(file, Some(content))]).await;
    added.lines().last().unwrap()["cid"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[tokio::test]
async fn mistakes_of_clients_have_status_4xx() {
    let peer = Peer::start().await;
    let (dir, own) = (add_directory(&peer, "a", b"a").await, peer.id().await);
    let key = peer.rest.send(Request::post("/keys/blog"), b"{}").await;
    assert_eq!(key.status, 200, "{}", key.text);
    let other = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA";
    let table = MISTAKES.replace("{dir}", &dir).replace("{file}", CID);
    let table = table.replace("{own}", &own).replace("{other}", other);
    let mut wrong = Vec::new();
    for row in table.trim().lines() {
        let fields: Vec<&str> = row.splitn(4, ' ').collect();
        let request = Request::builder().method(fields[1]).uri(fields[2]);
        let body = fields.get(3).copied().unwrap_or_default();
        let response = peer.rest.send(request, body.as_bytes()).await;
        if response.status.to_string() != fields[0] {
            wrong.push(format!("{row}: {}", response.text));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    // As in Go IPFS Cluster.
    let missing = format!("/pins/ipfs/{dir}/none");
    assert_eq!(peer.rest.call("POST", &missing).await.status, 500);
}

#[tokio::test]
async fn library_refuses_site_with_invalid_redirects() {
    let peer = Peer::start().await;
    let dir = add_directory(&peer, "_redirects", b"/a /b 418").await;
    let cluster = peer.running.cluster();
    let request = serde_json::from_value(serde_json::json!({ "target": dir })).unwrap();
    let change = cluster.check_site("a.test", &request).await.unwrap();
    let error = cluster.set_site(change).await.unwrap_err();
    assert!(matches!(error, ClusterError::Invalid(_)), "{error}");
    assert!(
        error.to_string().starts_with("_redirects, line 1"),
        "{error}"
    );
    assert!(cluster.sites().is_empty());
}

#[tokio::test]
async fn pin_token_cannot_freeze_a_name() {
    let users = ("CLUSTER_API_BASICAUTHCREDENTIALS", "key:secret");
    let peer = Peer::start_with(&[users]).await;
    let send = async |path: &str, login: &str, body: &str| {
        let request = Request::post(path).header("authorization", login);
        peer.rest.send(request, body.as_bytes()).await
    };
    let admin = "Basic a2V5OnNlY3JldA==";
    let token = send("/tokens", admin, r#"{"name":"ci","scope":"pin"}"#).await;
    let ci = format!("Bearer {}", token.json()["token"].as_str().unwrap());
    assert_eq!(send("/keys/blog", &ci, "{}").await.status, 403);
    assert_eq!(send("/keys/blog", admin, "{}").await.status, 200);
    let publish = async |login: &str, option: &str| {
        let body = format!(r#"{{"target":"/ipfs/{CID}","force":true,{option}}}"#);
        send("/names/blog/publish", login, &body).await
    };
    let highest = u64::MAX / 2;
    for (sequence, status) in [(u64::MAX, 400), (highest + 1, 400), (highest, 200)] {
        let response = publish(&ci, &format!(r#""sequence":{sequence}"#)).await;
        assert_eq!(response.status, status, "{}", response.text);
    }
    assert_eq!(publish(&ci, r#""ttl":"25h""#).await.status, 403);
    let published = publish(admin, r#""ttl":"25h""#).await;
    assert_eq!(published.json()["sequence"], highest + 1);
}
