//! Client of the Routing V1 API over HTTP.
//!
//! The client follows no redirects, because a router is a third party that could name any host.

use std::{io, sync::Arc, time::Duration};

use futures::TryStreamExt;
use http::{Request, Response, StatusCode, header};
use http_body_util::BodyDataStream;
use ipfs_cluster_protocol::{
    content::ipns,
    id::{Cid, PeerId},
    limits::IPNS_RECORD_BYTES_MAX,
};
use ipfs_cluster_runtime::{
    env::Connect,
    http::{
        client::{HttpClient, ResponseBody},
        empty_body, read_body,
        response::{Pause, describe, has_media_type},
        url::HttpUrl,
    },
};
use multiaddr::{Multiaddr, Protocol};
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    time::timeout,
};
use tokio_util::io::StreamReader;

use super::Provider;
use crate::embedded::USER_AGENT;

/// Time limit of a query, including the body of the response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum accepted value of `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_secs(10 * 60);
/// Maximum size of a response in bytes. The client ignores the rest of a stream.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of addresses of a provider.
const ADDRESSES_MAX: usize = 32;
/// Protocols over which this node can fetch blocks.
const PROTOCOLS: [&str; 2] = ["transport-bitswap", "transport-ipfs-gateway-http"];
/// Media types of a list of providers.
const PROVIDER_TYPES: &str = "application/x-ndjson, application/json";
/// CID of the empty file, which tests of HTTP routers request.
const PROBED_CID: &str = "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku";

/// HTTP router.
pub(super) struct Router {
    client: HttpClient,
    pause: Pause,
    /// Path before the CID.
    path: String,
}

/// Record of a provider. Routers add fields, and older ones have a single protocol.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Record {
    #[serde(rename = "ID")]
    id: String,
    addrs: Option<Vec<String>>,
    protocols: Option<Vec<String>>,
    protocol: Option<String>,
}

/// Response of a router that does not stream.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    providers: Option<Vec<serde_json::Value>>,
}

impl Router {
    /// Creates the client of a router. `url` ends in `/routing/v1/providers`.
    pub(super) fn new(url: &str, connect: &Arc<dyn Connect>) -> Result<Self, String> {
        let url = HttpUrl::parse(url)?;
        Ok(Self {
            client: url.client(connect)?,
            pause: Pause::new(PAUSE_MAX),
            path: url.path().trim_end_matches('/').to_owned(),
        })
    }

    /// Reports the providers of a block as they arrive.
    pub(super) async fn find(
        &self,
        cid: &Cid,
        mut found: impl FnMut(Provider),
    ) -> Result<(), String> {
        let protocols = PROTOCOLS.join(",");
        let target = format!("{}/{cid}?filter-protocols=unknown,{protocols}", self.path);
        let query = async {
            let (head, body) = self.get(&target, PROVIDER_TYPES).await?.into_parts();
            match head.status {
                StatusCode::OK if has_media_type(&head.headers, "application/json") => {
                    read_document(body, &mut found).await
                }
                StatusCode::OK => read_lines(body, &mut found).await,
                _ => Ok(()),
            }
        };
        let result = timeout(QUERY_TIMEOUT, query).await.map_err(io::Error::from);
        result
            .flatten()
            .map_err(|error| format!("router {}: {error}", self.client.addr()))
    }

    /// Returns the record of an IPNS name. An unreachable router returns none.
    pub(super) async fn name_record(&self, name: &PeerId) -> Option<Vec<u8>> {
        let api = self.path.strip_suffix("/providers")?;
        let target = format!("{api}/ipns/{}", ipns::format_name(name));
        let response = self.get(&target, ipns::MEDIA_TYPE).await.ok()?;
        let body = (response.status() == StatusCode::OK).then(|| response.into_body())?;
        read_body(body, IPNS_RECORD_BYTES_MAX, QUERY_TIMEOUT)
            .await
            .ok()
    }

    /// Sends a request, unless the router has requested a pause. Fails for an unexpected status.
    async fn get(&self, target: &str, accept: &str) -> io::Result<Response<ResponseBody>> {
        self.pause.check().map_err(io::Error::other)?;
        let request = Request::get(target)
            .header(header::ACCEPT, accept)
            .header(header::USER_AGENT, USER_AGENT)
            .body(empty_body())
            .map_err(io::Error::other)?;
        let response = self.client.request(request, QUERY_TIMEOUT).await;
        let response = response.map_err(io::Error::other)?;
        self.pause.observe(&response);
        match response.status() {
            StatusCode::OK | StatusCode::NO_CONTENT | StatusCode::NOT_FOUND => Ok(response),
            _ => Err(io::Error::other(describe(&response))),
        }
    }
}

/// Checks that a router responds to a query.
pub(in crate::embedded) async fn check_router(
    url: &str,
    connect: &Arc<dyn Connect>,
) -> Result<(), String> {
    let router = Router::new(url, connect)?;
    let target = format!("{}/{PROBED_CID}", router.path);
    let response = router.get(&target, PROVIDER_TYPES).await;
    response.map(drop).map_err(|e| e.to_string())
}

async fn read_document(body: ResponseBody, found: impl FnMut(Provider)) -> io::Result<()> {
    let text = read_body(body, RESPONSE_BYTES_MAX, QUERY_TIMEOUT).await;
    let document: Document = serde_json::from_slice(&text.map_err(io::Error::other)?)?;
    let records = document.providers.unwrap_or_default().into_iter();
    let records = records.filter_map(|record| serde_json::from_value(record).ok());
    records.filter_map(provider).for_each(found);
    Ok(())
}

/// Reads one record per line. Skips lines that are not records of providers.
async fn read_lines(body: ResponseBody, mut found: impl FnMut(Provider)) -> io::Result<()> {
    let body = StreamReader::new(BodyDataStream::new(body).map_err(io::Error::other));
    let mut lines = BufReader::new(body.take(RESPONSE_BYTES_MAX as u64)).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        if let Some(provider) = serde_json::from_slice(&line).ok().and_then(provider) {
            found(provider);
        }
    }
    Ok(())
}

/// Converts a record. Returns `None` if this node cannot fetch from the provider.
fn provider(record: Record) -> Option<Provider> {
    let mut protocols = record.protocols.unwrap_or_default();
    protocols.extend(record.protocol);
    let is_supported = |protocol: &String| PROTOCOLS.contains(&protocol.as_str());
    if !protocols.is_empty() && !protocols.iter().any(is_supported) {
        return None;
    }
    let id = record.id.parse().ok()?;
    let addresses = record.addrs.unwrap_or_default();
    let usable = addresses
        .iter()
        .filter_map(|address| usable_address(address));
    let mut usable: Vec<Multiaddr> = usable.collect();
    // A provider has several addresses for each relay, which must not displace its own.
    usable.sort_by_key(|address| address.iter().any(|part| part == Protocol::P2pCircuit));
    usable.truncate(ADDRESSES_MAX);
    // A provider without addresses can be found in the DHT, but one with only unusable ones cannot.
    let is_reachable = addresses.is_empty() || !usable.is_empty();
    is_reachable.then_some(Provider {
        id,
        addresses: usable.iter().map(Multiaddr::to_string).collect(),
    })
}

/// Returns a multiaddr without the final peer ID. The address of a relay keeps the ID of the relay.
fn usable_address(address: &str) -> Option<Multiaddr> {
    let mut address: Multiaddr = address.parse().ok()?;
    if matches!(address.iter().last(), Some(Protocol::P2p(_))) {
        address.pop();
    }
    (!address.is_empty()).then_some(address)
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::{
        cid,
        http_server::{ScriptedConnect, ScriptedServer, Step},
        peer,
    };
    use serde_json::json;

    use super::*;

    const URL: &str = "http://u:p@router.test/routing/v1/providers";

    /// Returns a router with one response. `head` is a status and header lines.
    fn serve(head: &str, body: &str) -> (Arc<ScriptedServer>, Arc<dyn Connect>) {
        let length = body.len();
        let response = format!("HTTP/1.1 {head}\r\nContent-Length: {length}\r\n\r\n{body}");
        let server = ScriptedServer::new(move |_| vec![Step::Send(response.clone().into())]);
        (server.clone(), Arc::new(ScriptedConnect(server)))
    }

    #[tokio::test(start_paused = true)]
    async fn relay_addresses_follow_direct_ones() {
        let direct = "/ip4/192.0.2.1/udp/1/quic-v1";
        let relay = |port| format!("/ip4/192.0.2.9/tcp/{port}/p2p/{}/p2p-circuit", peer(9));
        let addresses = (0..40).map(relay).chain([direct.to_owned()]);
        let addresses = Vec::from_iter(addresses.map(|a| format!("{a}/p2p/{}", peer(1))));
        let body = json!({"Providers": [{"ID": peer(1).to_string(), "Addrs": addresses}]});
        let head = "200 X\r\nContent-Type: Application/JSON; charset=utf-8";
        let (server, connect) = serve(head, &body.to_string());
        let router = Router::new(URL, &connect).unwrap();
        let mut found = Vec::new();
        router
            .find(&cid(1), |provider| found = provider.addresses)
            .await
            .unwrap();
        let expected = [direct.to_owned()].into_iter().chain((0..31).map(relay));
        assert_eq!(found, Vec::from_iter(expected));
        let headers = &server.requests()[0].headers;
        assert_eq!(headers["host"], "router.test");
        assert_eq!(headers["authorization"], "Basic dTpw");
    }

    #[tokio::test(start_paused = true)]
    async fn busy_router_gets_bounded_pause() {
        let (server, connect) = serve("429 X\r\nRetry-After: 86400", "");
        let router = Router::new(URL, &connect).unwrap();
        for (seconds, requests) in [(0, 1), (599, 1), (1, 2)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let error = router.find(&cid(1), drop).await.unwrap_err();
            assert!(
                error.starts_with("router router.test:80: ") && error.contains("429"),
                "{error}"
            );
            assert_eq!(server.requests().len(), requests, "after {seconds} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn check_names_new_location_of_router() {
        let (_, connect) = serve("308 X\r\nLocation: https://new.test/r", "");
        let error = check_router(URL, &connect).await.unwrap_err();
        assert!(error.contains("https://new.test/r"), "{error}");
    }
}
