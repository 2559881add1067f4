//! Tests of the IPFS proxy, in front of a simulated Kubo and in front of the embedded node.

use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use ipfs_cluster_protocol::{
    content::{
        Block, DAG_PB, RAW,
        dag_pb::{DagPbLink, DagPbNode},
        hash::build_cid,
    },
    id::Cid,
    limits::BLOCK_BYTES_MAX,
};
use ipfs_cluster_runtime::{
    env::{Addr, Connect, real},
    http::{certificates::CertificateFiles, client::HttpClient, tls::TlsConnect},
    metrics::Metrics,
};
use ipfs_cluster_servers::{
    Access, Login, ProxyConfig, ProxyTarget, Server, ServerLimits, TlsServer, Users,
    response::{self, JSON, Response, empty_body, streamed},
    serve_proxy,
};
use serde_json::{Value, json};
use tokio_rustls::rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};

use super::{
    CID, Client, OTHER_CID, Peer, local,
    rpc::{archive, raw_block},
};

/// Origin whose pages may call the simulated node.
const PAGE: &str = "http://a.example";

/// Responds like the RPC of Kubo.
async fn kubo(request: Request<Incoming>) -> Response {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let path = head.uri.path();
    let mut response = match path {
        "/api/v0/echo" => {
            let host = head.headers[header::HOST].to_str().unwrap();
            let login = head.headers.contains_key(header::PROXY_AUTHORIZATION);
            let (method, uri, len) = (&head.method, &head.uri, body.len());
            let text = format!("{method} {uri} {host} login={login} {len}");
            response::text(StatusCode::OK, text)
        }
        "/api/v0/broken" => {
            let texts = [Ok(Bytes::from("start")), Err("disk full".to_owned())];
            streamed(JSON, stream::iter(texts).boxed())
        }
        "/api/v0/block/put" | "/api/v0/dag/put" if head.method == Method::POST => {
            put(path, head.uri.query().unwrap_or_default())
        }
        _ if head.method == Method::OPTIONS => response::new(StatusCode::NO_CONTENT, empty_body()),
        "/api/v0/version" => response::new(StatusCode::OK, empty_body()),
        _ => response::text(StatusCode::NOT_FOUND, "404 page not found\n"),
    };
    let headers = response.headers_mut();
    headers.insert(header::SERVER, HeaderValue::from_static("kubo/0"));
    let exposed = HeaderValue::from_static("X-Stream-Output");
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    if head.method == Method::OPTIONS
        && let Some(origin) = head.headers.get(header::ORIGIN)
        && origin == PAGE
    {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    }
    response
}

/// Returns the blocks that the simulated node reports.
fn stored_blocks() -> [Block; 2] {
    [&b"ab"[..], b"cd"].map(|data| Block {
        cid: build_cid(1, RAW, 0x12, 32, data).unwrap(),
        data: Bytes::from(data),
    })
}

/// Returns the output for two blocks, or the error for an unknown hash function.
fn put(path: &str, query: &str) -> Response {
    if query.contains("mhtype=foo") {
        let error = json!({"Message": "unrecognized multihash function: foo", "Code": 0});
        return response::kubo_json(StatusCode::INTERNAL_SERVER_ERROR, &error);
    }
    assert!(query.contains("pin=false"), "{query}");
    let line = |cid: &str| match path {
        "/api/v0/block/put" => format!("{{\"Key\":\"{cid}\",\"Size\":2}}\n"),
        _ => format!("{{\"Cid\":{{\"/\":\"{cid}\"}}}}\n"),
    };
    let lines = stored_blocks()
        .map(|block| line(&block.cid.to_string()))
        .concat();
    response::typed(StatusCode::OK, JSON, response::full_body(lines))
}

async fn start_kubo(tls: Option<TlsServer>) -> (Server, Addr) {
    let limits = ServerLimits::default();
    let kubo = Arc::new(|request| kubo(request).boxed());
    let server = Server::listen(&real::env(), &local(), tls, kubo, limits).await;
    let server = server.unwrap();
    let addr = server.addresses()[0].clone();
    (server, addr)
}

async fn start_proxy(peer: &Peer, connect: Arc<dyn Connect>, kubo: &Addr) -> (Client, Server) {
    start_proxy_with(peer, connect, kubo, Access::default()).await
}

async fn start_proxy_with(
    peer: &Peer,
    connect: Arc<dyn Connect>,
    kubo: &Addr,
    access: Access,
) -> (Client, Server) {
    let cluster = peer.running.cluster().clone();
    let config = ProxyConfig {
        listen: local().to_vec(),
        access,
        limits: ServerLimits::default(),
        log_file: None,
        allowed_hosts: Vec::new(),
        node: ProxyTarget::Http(HttpClient::new(connect, kubo.clone())),
        extract_headers: Vec::new(),
        extract_path: "/api/v0/version".to_owned(),
        extract_ttl: Duration::from_secs(300),
    };
    let metrics = Metrics::default();
    let server = serve_proxy(config, &real::env(), cluster, &metrics).await;
    let server = server.unwrap();
    (Client::new(server.addresses()), server)
}

#[tokio::test]
async fn non_cluster_requests_are_forwarded_to_kubo() {
    let peer = Peer::start().await;
    let (kubo, addr) = start_kubo(None).await;
    let (proxy, _server) = start_proxy(&peer, real::env().connect, &addr).await;
    let request =
        Request::post("/api/v0/echo?arg=a%2Fb").header("proxy-authorization", "Basic eA==");
    let echo = proxy.send(request, &vec![7; 3_000_000]).await;
    assert_eq!(echo.header("server"), "kubo/0");
    // The host is that of the node.
    let expected = format!("POST /api/v0/echo?arg=a%2Fb {addr} login=false 3000000");
    assert_eq!(echo.text, expected);
    let broken = proxy.command("broken").await;
    let (text, trailer) = (broken.text.as_str(), broken.trailer.as_deref());
    assert_eq!((text, trailer), ("start", Some("disk full")));
    assert_eq!(proxy.command("nope").await.status, 404);
    let unclean = proxy.call("POST", "/api//v0/echo").await;
    let expected = format!("POST /api/v0/echo {addr} login=false 0");
    assert_eq!((unclean.status, unclean.text), (200, expected));

    // Without the node, the cluster still accepts pins.
    kubo.shutdown().await;
    let forwarded = proxy.command("version").await;
    assert_eq!((forwarded.status, forwarded.text.as_str()), (502, ""));
    assert_eq!(
        proxy.command(&format!("pin/add?arg={CID}")).await.status,
        200
    );
}

#[tokio::test]
async fn only_administrators_publish_with_keys_of_kubo() {
    const ADMIN: &str = "Basic a2V5OnNlY3JldA==";
    let peer = Peer::start_with(&[("CLUSTER_API_BASICAUTHCREDENTIALS", "key:secret")]).await;
    let token = Request::post("/tokens").header("authorization", ADMIN);
    let token = peer.rest.send(token, br#"{"name":"ci","scope":"pin"}"#);
    let ci = format!("Bearer {}", token.await.json()["token"].as_str().unwrap());
    let users = Users::new([("key".to_owned(), "secret".to_owned())].into());
    let login = Login::for_ipfs(peer.running.cluster(), &users);
    let ((_kubo, addr), access) = (start_kubo(None).await, Access { tls: None, login });
    let (proxy, _server) = start_proxy_with(&peer, real::env().connect, &addr, access).await;
    // The simulated node does not know the command.
    for (login, status) in [(ci.as_str(), 403), (ADMIN, 404)] {
        let request = Request::post("/api/v0/name/publish?key=blog").header("authorization", login);
        assert_eq!(proxy.send(request, b"").await.status, status);
    }
}

#[tokio::test]
async fn https_node_needs_trusted_certificate() {
    let (peer, env) = (Peer::start().await, real::env());
    let file = |name: &str| {
        let tls = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/tls");
        tls.join(name)
    };
    let files = CertificateFiles::load(&env, &file("node.crt"), &file("node.key")).await;
    let tls = files.map(TlsServer::everywhere);
    let (_kubo, addr) = start_kubo(Some(tls.unwrap())).await;
    let trusting = |name: &str| {
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_file(file(name)).unwrap();
        roots.add(authority).unwrap();
        roots
    };
    for (name, status) in [("authority.crt", 200), ("rsa.crt", 502)] {
        let connect = TlsConnect::with_roots(env.connect.clone(), trusting(name)).unwrap();
        let (proxy, _server) = start_proxy(&peer, Arc::new(connect), &addr).await;
        assert_eq!(proxy.command("version").await.status, status);
    }
}

#[tokio::test]
async fn pin_commands_use_cluster_pinset() {
    let peer = Peer::start().await;
    let (_kubo, addr) = start_kubo(None).await;
    let (proxy, _server) = start_proxy(&peer, real::env().connect, &addr).await;
    let added = proxy.command(&format!("pin/add?arg={CID}&name=n")).await;
    assert_eq!(added.text, format!(r#"{{"Pins":["{CID}"]}}"#));
    assert_eq!(added.header("server"), "ipfs-cluster/ipfsproxy/1.1.6");
    assert_eq!(added.header("content-type"), "application/json");
    let exposed = added.header("access-control-expose-headers");
    assert_eq!(exposed, "X-Stream-Output");
    let direct = format!("pin/add/{OTHER_CID}?type=direct");
    let direct = proxy.command(&direct).await;
    assert_eq!(direct.text, format!(r#"{{"Pins":["{OTHER_CID}"]}}"#));

    let all = proxy.call("GET", "/api/v0/pin/ls").await;
    assert_eq!(all.json()["Keys"][CID]["Type"], "recursive");
    assert_eq!(all.json()["Keys"][OTHER_CID]["Type"], "direct");
    assert!(!all.text.ends_with('\n'));
    let one = proxy.command(&format!("pin/ls?arg={CID}")).await;
    let expected = format!(r#"{{"Keys":{{"{CID}":{{"Type":"recursive"}}}}}}"#);
    assert_eq!(one.text, expected);
    let streamed = proxy.command("pin/ls?stream=true&type=direct").await;
    let expected = format!("{{\"Cid\":\"{OTHER_CID}\",\"Type\":\"direct\"}}\n");
    assert_eq!(streamed.text, expected);
    let one = proxy.command(&format!("pin/ls/{CID}?s=true")).await;
    assert_eq!(one.text, format!(r#"{{"Cid":"{CID}","Type":"recursive"}}"#));

    let both = format!("arg={CID}&arg=/ipfs/{OTHER_CID}");
    let removed = proxy.command(&format!("pin/rm?{both}")).await;
    let expected = format!(r#"{{"Pins":["{CID}","{OTHER_CID}"]}}"#);
    assert_eq!(removed.text, expected);
    assert_eq!(proxy.command("pin/ls").await.text, r#"{"Keys":{}}"#);
    assert_eq!(proxy.command("pin/ls?stream=true").await.text, "");

    proxy.command(&format!("pin/add?arg={OTHER_CID}")).await;
    let update = format!("pin/update?arg={OTHER_CID}&arg=/ipfs/{CID}");
    let expected = format!(r#"{{"Pins":["{OTHER_CID}","{CID}"]}}"#);
    assert_eq!(proxy.command(&update).await.text, expected);
    // No node has the new content, so the old one stays, also after the end of the new pin.
    assert_eq!(peer.pins().await, [OTHER_CID, CID]);
    proxy.command(&format!("pin/rm?arg={CID}")).await;
    assert_eq!(peer.pins().await, [OTHER_CID]);
    for (query, message) in [
        ("", r#"argument "from-path" is required"#),
        ("?arg=a", r#"argument "to-path" is required"#),
    ] {
        let rejected = proxy.command(&format!("pin/update{query}")).await;
        assert_eq!(
            (rejected.status, &rejected.json()["Message"]),
            (400, &json!(message))
        );
    }
}

#[tokio::test]
async fn block_and_dag_put_pin_in_cluster() {
    let peer = Peer::start().await;
    let (_kubo, addr) = start_kubo(None).await;
    let (proxy, _server) = start_proxy(&peer, real::env().connect, &addr).await;
    let put = async |command: &str| {
        let request = Request::post(format!("/api/v0/{command}"));
        proxy.send(request, b"upload").await
    };
    let ipfs = peer.running.cluster().ipfs();
    ipfs.block_put(stored_blocks().to_vec()).await.unwrap();
    let blocks = put("block/put?pin=true&cid-codec=raw").await;
    let [first, second] = stored_blocks().map(|block| block.cid);
    let expected =
        format!("{{\"Key\":\"{first}\",\"Size\":2}}\n{{\"Key\":\"{second}\",\"Size\":2}}\n");
    assert_eq!(
        (blocks.status, blocks.text, blocks.trailer),
        (200, expected, None)
    );
    assert_eq!(peer.pins().await.len(), 2);
    let nodes = put("dag/put?pin=true").await;
    assert_eq!(nodes.lines().len(), 2);
    let rejected = put("block/put?pin=true&mhtype=foo").await;
    assert_eq!(rejected.status, 500);
    assert!(
        rejected.text.contains("multihash function: foo"),
        "{}",
        rejected.text
    );
    assert_eq!(rejected.header("server"), "ipfs-cluster/ipfsproxy/1.1.6");
}

fn imported_root(cid: Cid, error: &str) -> Value {
    json!({"Root": {"Cid": {"/": cid}, "PinErrorMsg": error}})
}

#[tokio::test]
async fn imported_car_roots_are_pinned_in_cluster() {
    let peer = Peer::start().await;
    let (_kubo, addr) = start_kubo(None).await;
    let (proxy, _server) = start_proxy(&peer, real::env().connect, &addr).await;
    for (client, one, two) in [
        (&proxy, raw_block(b"a"), raw_block(b"bb")),
        (&peer.proxy, raw_block(b"c"), raw_block(b"dd")),
    ] {
        let first = archive(&[one.0], &[one]);
        let second = archive(&[two.0, one.0], &[two]);
        let parts: &[(&str, Option<&[u8]>)] = &[("1.car", Some(&first)), ("2.car", Some(&second))];
        let path = "/api/v0/dag/import?stats=true&allow-big-block=true&name=site";
        let imported = client.upload(path, parts).await;
        let stats = json!({"Stats": {"BlockCount": 2, "BlockBytesCount": 3}});
        let expected = [imported_root(one.0, ""), imported_root(two.0, ""), stats];
        assert_eq!(imported.lines(), expected);
        assert_eq!(imported.header("x-chunked-output"), "1");
        assert_eq!((imported.status, imported.trailer), (200, None));
        let pins = peer.pins().await;
        assert!(pins.contains(&one.0.to_string()) && pins.contains(&two.0.to_string()));
        let path = format!("/allocations/{}", one.0);
        let pin = peer.rest.call("GET", &path).await;
        assert_eq!(pin.json()["name"], "site");
    }
}

#[tokio::test]
async fn incomplete_car_is_pinned_only_if_blocks_exist() {
    let peer = Peer::start().await;
    let import = async |query: &str, archive: &[u8]| {
        let path = format!("/api/v0/dag/import?{query}");
        peer.proxy.upload(&path, &[("x.car", Some(archive))]).await
    };
    let parent = |child: Cid| {
        let link = DagPbLink {
            cid: child,
            name: b"child".to_vec(),
            dag_size: 1,
        };
        let node = DagPbNode {
            links: vec![link],
            data: None,
        };
        let data = node.encode();
        (build_cid(1, DAG_PB, 0x12, 32, &data).unwrap(), data)
    };
    let (existing, absent) = (raw_block(b"existing"), raw_block(b"absent"));
    let stored = archive(&[existing.0], &[existing]);
    let silent = import("pin-roots=false", &stored).await;
    assert_eq!((silent.status, silent.text.as_str()), (200, ""));
    assert!(peer.pins().await.is_empty());

    let (root, data) = parent(existing.0);
    let changes = import("", &archive(&[root], &[(root, &data)])).await;
    assert_eq!(changes.lines(), [imported_root(root, "")]);
    let (incomplete, data) = parent(absent.0);
    let failed = import("", &archive(&[incomplete], &[(incomplete, &data)])).await;
    let message = format!(
        "block was not found locally (offline): ipld: could not find {}",
        absent.0
    );
    assert_eq!(failed.lines(), [imported_root(incomplete, &message)]);
    assert_eq!(peer.pins().await, [root.to_string()]);

    let big = vec![0; BLOCK_BYTES_MAX + 1];
    let cid = build_cid(1, RAW, 0x12, 32, &big).unwrap();
    let rejected = import("", &archive(&[cid], &[(cid, &big)])).await;
    assert_eq!(rejected.status, 500);
    let message = rejected.json()["Message"].as_str().unwrap().to_owned();
    let expected = "import failed: produced block is over 2MiB: ";
    assert!(message.starts_with(expected), "{message}");
}

#[tokio::test]
async fn errors_return_500_with_recorded_message() {
    let peer = Peer::start().await;
    let not_pinned = format!("Error: path '{CID}' is not pinned");
    for (command, message) in [
        (
            "pin/add?arg=abc",
            r#"Error parsing IPFS Path: invalid path "abc": path does not have enough components"#,
        ),
        (
            "pin/rm",
            r#"Error parsing IPFS Path: invalid path "": path does not have enough components"#,
        ),
        (
            &format!("pin/rm?arg={CID}"),
            "not pinned or pinned indirectly: pin is not part of the pinset",
        ),
        (
            &format!("pin/update?arg={CID}&arg={CID}"),
            "'from' cid was not recursively pinned already: pin is not part of the pinset",
        ),
        (&format!("pin/ls?arg={CID}"), &not_pinned),
        (
            "pin/ls?arg=abc",
            "invalid cid: selected encoding not supported",
        ),
        (
            "add?layout=foo",
            "error parsing options:layout parameter is invalid",
        ),
        (
            "add",
            "error reading request: request Content-Type isn't multipart/form-data",
        ),
    ] {
        let failed = peer.proxy.command(command).await;
        assert_eq!(failed.status, 500, "{command}");
        let expected = json!({"Message": message, "Code": 0, "Type": "error"});
        assert_eq!(failed.json(), expected, "{command}");
        assert!(!failed.text.ends_with('\n'));
    }
    assert!(peer.pins().await.is_empty());
}

#[tokio::test]
async fn pin_options_have_same_effect_as_in_kubo() {
    let peer = Peer::start().await;
    let proxy = &peer.proxy;
    let direct = proxy
        .command(&format!("pin/add?arg={CID}&recursive=false&name=alpha"))
        .await;
    assert_eq!(direct.status, 200);
    let lines = format!("{OTHER_CID}\n/ipfs/{CID}/\n");
    let stdin: &[(&str, Option<&[u8]>)] = &[("stdin", Some(lines.as_bytes()))];
    let added = proxy.upload("/api/v0/pin/add?name=beta", stdin).await;
    assert_eq!(added.json(), json!({"Pins": [OTHER_CID, CID]}));
    // A recursive pin cannot lose the blocks below its root.
    let refused = proxy.command(&format!("pin/add?arg={CID}&r=false")).await;
    let message = format!("pin: {CID} already pinned recursively");
    assert_eq!(refused.json()["Message"], message);
    let refused = proxy.command(&format!("pin/rm?arg={CID}&r=false")).await;
    assert_eq!(
        refused.json()["Message"],
        format!("{CID} is pinned recursively")
    );

    proxy
        .command(&format!("pin/add?arg={CID}&name=alpha"))
        .await;
    let named = proxy.command("pin/ls?name=alp&stream=true").await;
    let alpha = json!({"Cid": CID, "Name": "alpha", "Type": "recursive"});
    assert_eq!(named.lines(), [alpha]);
    let names = proxy.command("pin/ls?names=true").await.json();
    assert_eq!(names["Keys"][OTHER_CID]["Name"], "beta");
    let both = proxy
        .command(&format!("pin/ls?arg={OTHER_CID}&arg=/ipfs/{CID}"))
        .await;
    assert_eq!(both.json()["Keys"].as_object().unwrap().len(), 2);
    assert_eq!(proxy.command("pin/ls?type=indirect").await.status, 400);
    assert_eq!(proxy.command("pin/ls?nmae=alpha").await.status, 400);
    let direct = proxy
        .command(&format!("pin/ls?type=direct&arg={CID}"))
        .await;
    assert!(direct.text.contains("is not pinned"), "{}", direct.text);

    let removed = proxy.upload("/api/v0/pin/rm", stdin).await;
    assert_eq!(removed.json(), json!({"Pins": [OTHER_CID, CID]}));
    assert!(peer.pins().await.is_empty());
}

#[tokio::test]
async fn embedded_node_stores_blocks_of_cluster_pins() {
    let peer = Peer::start().await;
    let node: &[(&str, Option<&[u8]>)] = &[("", Some(br#"{"a":1}"#))];
    for command in ["dag/put?pin=true", "block/put?pin=1"] {
        let path = format!("/api/v0/{command}");
        let stored = peer.proxy.upload(&path, node).await;
        assert_eq!((stored.status, stored.trailer), (200, None), "{command}");
    }
    assert_eq!(peer.pins().await.len(), 2);
}

#[tokio::test]
async fn add_options_have_same_effect_as_in_kubo() {
    let peer = Peer::start().await;
    let add = async |query: &str| {
        let files: &[(&str, Option<&[u8]>)] = &[("a", Some(b"a")), ("b", Some(b"b"))];
        let path = format!("/api/v0/add?{query}");
        peer.proxy.upload(&path, files).await
    };
    let hashed = add("n=true").await.lines();
    assert_eq!((hashed.len(), peer.pins().await.len()), (2, 0));
    for refused in ["nocopy=true", "fast-provide-wait=true"] {
        let refused = add(refused).await;
        assert_eq!(refused.status, 400);
        assert!(
            refused.text.contains("is not supported"),
            "{}",
            refused.text
        );
    }
    let added = add("pin-name=mine&replication-min=1&replication-max=1")
        .await
        .lines();
    assert_eq!(added, hashed);
    for file in &added {
        let path = format!("/allocations/{}", file["Hash"].as_str().unwrap());
        assert_eq!(peer.rest.call("GET", &path).await.json()["name"], "mine");
    }
    let blake3 = add("hash=blake3").await.lines();
    assert!(blake3[0]["Hash"].as_str().unwrap().starts_with("bafkr4i"));
}

#[tokio::test]
async fn pins_of_foreign_pages_are_rejected() {
    let peer = Peer::start().await;
    let (_kubo, addr) = start_kubo(None).await;
    let (proxy, _server) = start_proxy(&peer, real::env().connect, &addr).await;
    let pin_add = format!("/api/v0/pin/add?arg={CID}");
    let evil = ("origin", "http://evil.example");
    for client in [&proxy, &peer.proxy] {
        for (method, header) in [
            ("POST", evil),
            ("PUT", evil),
            ("POST", ("sec-fetch-site", "cross-site")),
            ("GET", ("sec-fetch-site", "cross-site")),
            // Image in a page, with an address in the local network.
            ("GET", ("accept-language", "en")),
        ] {
            let request = Request::builder().method(method).uri(&pin_add);
            let response = client.send(request.header(header.0, header.1), b"").await;
            assert_eq!(response.status, 403, "{method} {header:?}");
        }
        let rebound = Request::post(&pin_add).header("host", "evil.example");
        let rebound = client.send(rebound.header(evil.0, evil.1), b"").await;
        assert_eq!(rebound.status, 403);
    }
    assert!(peer.pins().await.is_empty());
    assert_eq!(proxy.call("GET", &pin_add).await.status, 200);
    let allowed = Request::post(&pin_add).header("origin", PAGE);
    let allowed = proxy.send(allowed, b"").await;
    let origin = allowed.header("access-control-allow-origin");
    assert_eq!((allowed.status, origin), (200, PAGE));
}

#[tokio::test]
async fn embedded_node_executes_other_commands() {
    let peer = Peer::start().await;
    let proxy = &peer.proxy;
    let file: &[(&str, Option<&[u8]>)] = &[("hello.txt", Some(b"hello cluster\n"))];
    let added = proxy
        .upload("/api/v0/add?chunker=size-4&name=x", file)
        .await;
    let cid = "QmWwAGj1SF3MDPQvWqcQWSGB3w3D67qCeqtfAqNCh9B2La";
    let expected = json!({"Name": "hello.txt", "Hash": cid, "Size": "228"});
    assert_eq!((added.status, added.json()), (200, expected));
    assert_eq!(peer.pins().await, [cid]);
    let unpinned = proxy
        .upload("/api/v0/add?pin=false", &[("a", Some(b"a"))])
        .await;
    assert_eq!((unpinned.status, unpinned.trailer), (200, None));
    assert_eq!(peer.pins().await.len(), 1);

    let content = proxy.command(&format!("cat?arg={cid}")).await;
    assert_eq!(
        (content.text.as_str(), content.trailer),
        ("hello cluster\n", None)
    );
    let resolved = proxy.command(&format!("resolve?arg=/ipfs/{cid}")).await;
    assert_eq!(resolved.json()["Path"], format!("/ipfs/{cid}"));
    assert!(proxy.command("id").await.json()["ID"].is_string());
    let stat = proxy.command("repo/stat?size-only=true").await.json();
    assert!(stat["RepoSize"].as_u64().unwrap() > 0, "{stat}");
    let gc = proxy.command("repo/gc").await;
    assert_eq!((gc.status, gc.trailer), (200, None), "{}", gc.text);
    assert_eq!(proxy.call("GET", "/api/v0/id").await.status, 405);
    for path in ["/api/v0/unknown", "/"] {
        assert_eq!(proxy.call("POST", path).await.status, 404, "{path}");
    }
    let page = proxy.call("GET", &format!("/ipfs/{cid}")).await;
    assert_eq!(page.status, 404, "pages would have the origin of the API");
}
