//! Attacks the HTTP servers of a peer. The peer must respond to other clients during and after each
//! attack.

use std::time::Duration;

use futures::future::join_all;
use ipfs_cluster_tests::{Cluster, Peer, Setup, http, util::process_memory, wait_until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::run_test;

const LIMIT: Duration = Duration::from_secs(30);
const IDLE_CONNECTIONS: usize = 10_000;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
fn hostile_clients_do_not_block_others() {
    run_test(async {
        let setup = Setup::with_peers(1)
            .with_env("CLUSTER_RESTAPI_READHEADERTIMEOUT", "1s")
            .with_env("CLUSTER_PINSVCAPI_READHEADERTIMEOUT", "1s")
            .with_env("CLUSTER_IPFSPROXY_READHEADERTIMEOUT", "1s")
            .with_env("CLUSTER_PINSVCAPI_READTIMEOUT", "2s")
            .with_env("CLUSTER_PINSVCAPI_WRITETIMEOUT", "2s");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        endless_headers_time_out(peer).await;
        slow_bodies_time_out(peer).await;
        unread_responses_use_little_memory(peer).await;
        oversized_requests_are_rejected(peer).await;
        aborted_uploads_pin_nothing(peer).await;
        idle_connections_are_harmless(peer).await;
    });
}

async fn check_responsive(peer: &Peer) {
    for port in [peer.rest_port(), peer.pinning_port()] {
        let response = http::request(port, "GET", "/health").await.unwrap();
        assert_eq!(response.status, 204, "{response:?}");
    }
    let version = http::request(peer.proxy_port(), "POST", "/api/v0/version").await;
    assert_eq!(version.unwrap().status, 200);
}

fn ports(peer: &Peer) -> [u16; 3] {
    [peer.rest_port(), peer.pinning_port(), peer.proxy_port()]
}

async fn connect(port: u16) -> TcpStream {
    TcpStream::connect(("127.0.0.1", port)).await.unwrap()
}

/// Reads until the server closes or resets the connection.
async fn read_to_end(mut stream: TcpStream) -> String {
    let mut all = Vec::new();
    let _ = timeout(LIMIT, stream.read_to_end(&mut all)).await.unwrap();
    String::from_utf8_lossy(&all).into_owned()
}

/// Sends the start of a request to each port. The server must close the connections without this
/// status.
async fn check_timeout(peer: &Peer, ports: impl Iterator<Item = u16>, start: &[u8], status: &str) {
    let mut slow = Vec::new();
    for port in ports {
        let mut stream = connect(port).await;
        stream.write_all(start).await.unwrap();
        slow.push(stream);
    }
    check_responsive(peer).await;
    for stream in slow {
        let text = read_to_end(stream).await;
        assert!(!text.contains(status), "{text}");
    }
    check_responsive(peer).await;
}

async fn endless_headers_time_out(peer: &Peer) {
    let ports = (0..300).map(|n| ports(peer)[n % 3]);
    check_timeout(peer, ports, b"GET /id HTTP/1.1\r\nX-A: b\r\n", " 200 ").await;
}

/// Only the Pinning Service API has a configured timeout for complete requests.
async fn slow_bodies_time_out(peer: &Peer) {
    let start = b"POST /pins HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{\"cid\":";
    let ports = std::iter::repeat_n(peer.pinning_port(), 100);
    check_timeout(peer, ports, start, " 202 ").await;
}

async fn unread_responses_use_little_memory(peer: &Peer) {
    let memory = || process_memory(peer.pid(), "VmRSS");
    let before = memory();
    let clients = (0..90).map(|n| async move {
        let mut stream = connect(ports(peer)[n % 3]).await;
        // The responses exceed the socket buffers, so the server must stop reading requests.
        let requests = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(5000);
        let _ = timeout(Duration::from_secs(2), stream.write_all(&requests)).await;
        stream
    });
    let clients = join_all(clients).await;
    check_responsive(peer).await;
    let growth = memory().saturating_sub(before);
    assert!(
        growth < 256 << 20,
        "{growth} bytes for {} clients",
        clients.len()
    );
    drop(clients);
    check_responsive(peer).await;
}

/// The server may close the connection instead of a response.
async fn oversized_requests_are_rejected(peer: &Peer) {
    let many = "A: b\r\n".repeat(20_000);
    let long = format!("X-Long: {}\r\n", "y".repeat(200_000));
    for port in ports(peer) {
        for headers in [&many, &long] {
            if let Ok(response) = http::send(port, "GET", "/health", headers, b"").await {
                assert_eq!(response.status, 431, "{response:?}");
            }
        }
    }
    let large = vec![b' '; 3 * 1024 * 1024];
    for (port, path) in [(peer.rest_port(), "/peers"), (peer.pinning_port(), "/pins")] {
        if let Ok(response) = http::send(port, "POST", path, "", &large).await {
            assert_eq!(response.status, 400, "{response:?}");
        }
    }
    check_responsive(peer).await;
}

async fn aborted_uploads_pin_nothing(peer: &Peer) {
    let part = "--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"f\"\r\n\r\n";
    let head = "POST /add HTTP/1.1\r\nHost: x\r\nContent-Length: 100000000\r\n\
                Content-Type: multipart/form-data; boundary=B\r\n\r\n";
    for _ in 0..20 {
        let mut stream = connect(peer.rest_port()).await;
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.write_all(part.as_bytes()).await.unwrap();
        stream.write_all(&[b'x'; 500_000]).await.unwrap();
    }
    // Chunked uploads that end within a chunk, after a chunk, or with an invalid chunk.
    let head = "Host: x\r\nTransfer-Encoding: chunked\r\n\
                Content-Type: multipart/form-data; boundary=B\r\n\r\n";
    for (port, path) in [
        (peer.rest_port(), "/add"),
        (peer.proxy_port(), "/api/v0/add"),
    ] {
        for end in ["3e8\r\nabc", "3\r\nabc\r\n", "3\r\nabcdef", "zz\r\n", ""] {
            let request = format!(
                "POST {path} HTTP/1.1\r\n{head}{:x}\r\n{part}\r\n{end}",
                part.len()
            );
            let mut stream = connect(port).await;
            stream.write_all(request.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            read_to_end(stream).await;
        }
    }
    check_responsive(peer).await;
    let pins = peer.request("GET", "/allocations").await.unwrap();
    assert_eq!(pins.status, 204, "{pins:?}");
}

async fn idle_connections_are_harmless(peer: &Peer) {
    ipfs_cluster_tests::util::raise_open_file_limit();
    let mut connections = Vec::new();
    while connections.len() < IDLE_CONNECTIONS {
        let Ok(connection) = TcpStream::connect(("127.0.0.1", peer.rest_port())).await else {
            // Keep some files for the requests below.
            connections.truncate(connections.len() - 100);
            break;
        };
        connections.push(connection);
    }
    assert!(connections.len() > 500, "{}", connections.len());
    wait_until("response", LIMIT, || async {
        http::ok(peer.request("GET", "/id").await)
    })
    .await;
    check_responsive(peer).await;
    drop(connections);
    check_responsive(peer).await;
}
