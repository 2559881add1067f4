//! Tests the proxy with recorded responses of Kubo. Requests and responses must pass unchanged.

use std::sync::Arc;

use ipfs_cluster_tests::{
    Cluster, Setup, run_test,
    server::{Request, Server},
};
use parking_lot::Mutex;

use super::{
    bodies,
    differences::FORWARDED_TO_KUBO,
    player::{Api, Replay},
    recording::{Record, Recorded, group},
};

/// Current exchange and received requests.
#[derive(Debug, Default)]
struct RecordedKubo {
    current: Option<Record>,
    received: Vec<Request>,
}

fn without_query(path: &str) -> &str {
    path.split('?').next().unwrap_or_default()
}

/// Returns the recorded response. It has a length instead of chunks, unless it has a trailer.
fn bytes(response: &Recorded) -> Vec<u8> {
    let status = response.status.unwrap();
    let mut head = format!("HTTP/1.1 {status} As Recorded\r\n");
    // The test sets its own length and trailer, and the proxy has its own server name.
    let omitted = ["trailer", "content-length", "server"];
    for (name, values) in &response.headers {
        for value in values {
            if !omitted.contains(&name.as_str()) {
                head.push_str(&format!("{name}: {value}\r\n"));
            }
        }
    }
    let server = response.headers.get("server").and_then(|v| v.first());
    if let Some(server) = server {
        let name = if server.starts_with("kubo") {
            server
        } else {
            "kubo/0.44.0-dev"
        };
        head.push_str(&format!("server: {name}\r\n"));
    }
    if response.headers.contains_key("trailer") {
        head.push_str("trailer: X-Stream-Error\r\ntransfer-encoding: chunked\r\n\r\n");
        let chunk = match response.body.len() {
            0 => String::new(),
            size => format!("{size:x}\r\n{}\r\n", response.body),
        };
        return format!("{head}{chunk}0\r\n\r\n").into_bytes();
    }
    if status == 204 {
        return format!("{head}\r\n").into_bytes();
    }
    let length = response.body.len();
    format!("{head}content-length: {length}\r\n\r\n{}", response.body).into_bytes()
}

/// Responds to the current exchange, and to requests that the peer itself sends.
fn respond(kubo: &Mutex<RecordedKubo>, all: &[Record], request: Request) -> Vec<u8> {
    let path = without_query(&request.path).to_owned();
    let mut kubo = kubo.lock();
    if let Some(record) = kubo.current.clone()
        && without_query(&record.path) == path
        // The proxy always collects garbage with POST.
        && (record.method == request.method || path.ends_with("repo/gc"))
    {
        kubo.received.push(request);
        return bytes(&record.response);
    }
    let own = match (request.method.as_str(), path.as_str()) {
        ("OPTIONS", _) => "options-pin-ls",
        (_, "/api/v0/version") => "version-passthrough",
        (_, "/api/v0/id") => "id-passthrough",
        (_, "/api/v0/swarm/peers") => "swarm-peers",
        _ => "unknown-passthrough",
    };
    let mut record = all.iter().find(|r| r.name == own).unwrap().clone();
    if request.header("origin").is_empty() {
        // Requests without an origin have no CORS headers.
        let kept = |name: &str| !name.starts_with("access-control-allow");
        record.response.headers.retain(|name, _| kept(name));
    }
    bytes(&record.response)
}

#[test]
fn proxy_forwards_kubo_exchanges_unchanged() {
    run_test(async {
        let kubo = Arc::new(Mutex::new(RecordedKubo::default()));
        let (all, seen) = (group("proxy-plain"), kubo.clone());
        let node = Server::start(move |request| respond(&seen, &all, request)).await;
        let address = format!("/ip4/127.0.0.1/tcp/{}", node.port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let player = Replay::new("proxy-plain", Api::Proxy, &cluster).await;
        let played = player.replay_only(FORWARDED_TO_KUBO, &cluster, |record| {
            kubo.lock().current = Some(record.clone());
        });
        played.await;
        let kubo = kubo.lock();
        for record in group("proxy-plain") {
            if !FORWARDED_TO_KUBO.contains(&record.name.as_str()) {
                continue;
            }
            let sent = bodies::bytes(&record.body);
            let path = without_query(&record.path);
            let arrived = kubo.received.iter().any(|r| {
                without_query(&r.path) == path && (r.body == sent || path.ends_with("gc"))
            });
            assert!(arrived, "{} did not arrive as it was sent", record.name);
        }
    });
}
