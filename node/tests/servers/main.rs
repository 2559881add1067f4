//! Tests of all HTTP servers of a peer, which forms a cluster of its own.

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod add;
mod bulk;
mod claims;
mod events;
mod health;
mod kubo_clients;
mod library;
mod lists;
mod proxy;
mod rest;
mod routing;
mod rpc;

use ipfs_cluster_ipfs::embedded::{self, Embedded, EmbeddedConfig};
use std::{path::Path, sync::Arc, time::Duration};

use http::{HeaderMap, Request};
use http_body_util::BodyExt;
use ipfs_cluster_control::cluster::HealthCheck;
use ipfs_cluster_control::config::{
    self,
    init::{InitOptions, IpfsKind, init},
};
use ipfs_cluster_node::peer::{self, RunningPeer, StartOptions};
use ipfs_cluster_runtime::{
    env::{Addr, real},
    http::{client::HttpClient, empty_body, full_body},
};
use ipfs_cluster_tests::stubs::until;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);
const CID: &str = "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n";
const OTHER_CID: &str = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";
const BOUNDARY: &str = "xxBOUNDARYxx";

/// Client of one server.
struct Client(HttpClient);

/// Peer with an embedded IPFS node, and the clients of its servers.
struct Peer {
    running: RunningPeer,
    rest: Client,
    proxy: Client,
    rpc: Client,
    gateway: Client,
    _dir: TempDir,
}

/// Response with its whole body.
#[derive(Debug)]
struct TestResponse {
    status: u16,
    headers: HeaderMap,
    text: String,
    /// Trailer `X-Stream-Error`.
    trailer: Option<String>,
}

/// Starts an embedded IPFS node on loopback. It waits 5 seconds for unavailable blocks.
async fn embedded_node(dir: &Path) -> Arc<Embedded> {
    let config = EmbeddedConfig {
        pin_timeout: Duration::from_secs(5),
        ..EmbeddedConfig::on_loopback(dir)
    };
    embedded::start(config, &real::env()).await.unwrap()
}

fn local() -> [Addr; 1] {
    [Addr::Tcp("127.0.0.1".to_owned(), 0)]
}

impl Peer {
    async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts a peer with further environment variables.
    async fn start_with(further: &[(&str, &str)]) -> Self {
        ipfs_cluster_tests::util::raise_open_file_limit();
        let (dir, env) = (tempfile::tempdir().unwrap(), real::env());
        let any_port = "/ip4/127.0.0.1/tcp/0";
        let variables = [
            ("CLUSTER_LISTENMULTIADDRESS", any_port),
            ("CLUSTER_MDNSINTERVAL", "0s"),
            // Many tests pin content that no node has.
            ("CLUSTER_IPFSAPI_PINADDWAITS", "false"),
            ("CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS", any_port),
            ("CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS", any_port),
            ("CLUSTER_IPFSPROXY_LISTENMULTIADDRESS", any_port),
            ("CLUSTER_EMBEDDED_SWARMLISTENMULTIADDRESS", any_port),
            ("CLUSTER_EMBEDDED_RPCLISTENMULTIADDRESS", any_port),
            ("CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS", any_port),
            ("CLUSTER_EMBEDDED_GATEWAYTIMEOUT", "2s"),
            ("CLUSTER_EMBEDDED_GATEWAY_NODNSLINK", "true"),
            ("CLUSTER_EMBEDDED_PINTIMEOUT", "5s"),
        ];
        let variables = variables.iter().chain(further);
        let variables = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let variables = variables.collect();
        let options = InitOptions {
            ipfs: IpfsKind::Embedded,
            secret: None,
            peers: Vec::new(),
            listen: None,
            source: None,
        };
        init(dir.path(), &*env.disk, &variables, &options).unwrap();
        let loaded = config::load(dir.path(), &*env.disk, &variables).unwrap();
        let running = Box::pin(peer::start(loaded.config, env, StartOptions::default()));
        let running = running.await.unwrap();
        timeout(TIMEOUT, running.wait_until_ready()).await.unwrap();
        // Uploads also need the first metrics.
        let failed = || running.cluster().failed_checks(HealthCheck::ReadyForWrites);
        until("the peer accepts writes", || failed().is_empty()).await;
        let addresses = running.addresses();
        Self {
            rest: Client::new(&addresses.rest),
            proxy: Client::new(&addresses.proxy),
            rpc: Client::new(&addresses.ipfs_rpc),
            gateway: Client::new(&addresses.gateway),
            running,
            _dir: dir,
        }
    }

    /// Returns the CIDs in the state, in lexical order.
    async fn pins(&self) -> Vec<String> {
        let pins = self.rest.call("GET", "/allocations").await.lines();
        let cids = pins
            .iter()
            .map(|pin| pin["cid"].as_str().unwrap().to_owned());
        let mut cids: Vec<String> = cids.collect();
        cids.sort();
        cids
    }

    async fn id(&self) -> String {
        let own = self.rest.call("GET", "/id").await.json();
        own["id"].as_str().unwrap().to_owned()
    }
}

impl Client {
    fn new(addresses: &[Addr]) -> Self {
        Self(HttpClient::new(real::env().connect, addresses[0].clone()))
    }

    fn port(&self) -> u16 {
        match self.0.addr() {
            Addr::Tcp(_, port) | Addr::Tls(_, port) => *port,
            Addr::Unix(_) => panic!("expected TCP address"),
        }
    }

    async fn send(&self, request: http::request::Builder, body: &[u8]) -> TestResponse {
        let body = match body {
            [] => empty_body(),
            body => full_body(body.to_vec()),
        };
        let request = request.body(body).unwrap();
        let response = self.0.request(request, TIMEOUT).await.unwrap();
        let (head, body) = response.into_parts();
        let body = timeout(TIMEOUT, body.collect()).await.unwrap().unwrap();
        let trailer = body.trailers().and_then(|t| t.get("x-stream-error"));
        TestResponse {
            status: head.status.as_u16(),
            headers: head.headers,
            trailer: trailer.map(|v| v.to_str().unwrap().to_owned()),
            text: String::from_utf8(body.to_bytes().to_vec()).unwrap(),
        }
    }

    async fn call(&self, method: &str, path: &str) -> TestResponse {
        let request = Request::builder().method(method).uri(path);
        self.send(request, b"").await
    }

    /// Calls a command of the IPFS API.
    async fn command(&self, command: &str) -> TestResponse {
        self.call("POST", &format!("/api/v0/{command}")).await
    }

    /// Uploads files, and directories without content.
    async fn upload(&self, path: &str, parts: &[(&str, Option<&[u8]>)]) -> TestResponse {
        self.send(upload(path), &multipart(parts)).await
    }
}

fn upload(path: &str) -> http::request::Builder {
    let content_type = format!("multipart/form-data; boundary={BOUNDARY}");
    Request::post(path).header("content-type", content_type)
}

fn multipart(parts: &[(&str, Option<&[u8]>)]) -> Vec<u8> {
    let mut body = Vec::new();
    for (name, content) in parts {
        let media_type = match content {
            Some(_) => "application/octet-stream",
            None => "application/x-directory",
        };
        let head = format!(
            "--{BOUNDARY}\r\nContent-Disposition: form-data; name=\"file\"; filename=\"{name}\"\r\n\
             Content-Type: {media_type}\r\n\r\n"
        );
        body.extend_from_slice(head.as_bytes());
        body.extend_from_slice(content.unwrap_or_default());
        body.extend_from_slice(b"\r\n");
    }
    body.extend_from_slice(format!("--{BOUNDARY}--\r\n").as_bytes());
    body
}

impl TestResponse {
    fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap()
    }

    fn lines(&self) -> Vec<Value> {
        let lines = self.text.lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Returns the message of the error object.
    fn error(&self) -> String {
        let object = self.json();
        assert_eq!(object["code"], self.status);
        assert_eq!(self.header("content-type"), "application/json");
        object["message"].as_str().unwrap().to_owned()
    }
}
