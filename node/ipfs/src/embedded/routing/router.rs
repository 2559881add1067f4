//! Client of the Routing V1 API over HTTP.

use std::{future::ready, io, sync::Arc, time::Duration};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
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
        url::HttpUrl,
    },
};
use multiaddr::{Multiaddr, Protocol};
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    time::sleep,
};
use tokio_util::io::StreamReader;

use super::Provider;
use crate::embedded::USER_AGENT;

/// Time limit of a query, including the body of the response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response in bytes. The client ignores the rest.
const RESPONSE_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of addresses of a provider.
const ADDRESSES_MAX: usize = 16;
/// Protocols over which this node can fetch blocks.
const PROTOCOLS: [&str; 2] = ["transport-bitswap", "transport-ipfs-gateway-http"];
/// Media types of a list of providers.
const PROVIDER_TYPES: &str = "application/x-ndjson, application/json";
/// CID of the empty file, which tests of HTTP routers request.
const PROBED_CID: &str = "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku";

/// HTTP router.
pub(super) struct Router {
    client: HttpClient,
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
            path: url.path().trim_end_matches('/').to_owned(),
        })
    }

    /// Returns the providers of a block. An unreachable router returns none.
    pub(super) fn find(&self, cid: &Cid) -> BoxStream<'static, Provider> {
        let protocols = PROTOCOLS.join(",");
        let target = format!("{}/{cid}?filter-protocols=unknown,{protocols}", self.path);
        let client = self.client.clone();
        stream::once(async move { query(&client, &target).await })
            .filter_map(|response| {
                let log = |error: &_| tracing::debug!(%error, "failed to query HTTP router");
                ready(response.inspect_err(log).ok())
            })
            .flatten()
            .take_until(sleep(QUERY_TIMEOUT))
            .boxed()
    }

    /// Returns the record of an IPNS name. An unreachable router returns none.
    pub(super) async fn name_record(&self, name: &PeerId) -> Option<Vec<u8>> {
        let api = self.path.strip_suffix("/providers")?;
        let target = format!("{api}/ipns/{}", ipns::format_name(name));
        let response = get(&self.client, &target, ipns::MEDIA_TYPE).await.ok()?;
        let body = (response.status() == StatusCode::OK).then(|| response.into_body())?;
        read_body(body, IPNS_RECORD_BYTES_MAX, QUERY_TIMEOUT)
            .await
            .ok()
    }
}

/// Checks that a router responds to a query.
pub(in crate::embedded) async fn check_router(
    url: &str,
    connect: &Arc<dyn Connect>,
) -> Result<(), String> {
    let router = Router::new(url, connect)?;
    let target = format!("{}/{PROBED_CID}", router.path);
    let response = get(&router.client, &target, PROVIDER_TYPES).await;
    match response.map_err(|e| e.to_string())?.status() {
        StatusCode::OK | StatusCode::NOT_FOUND => Ok(()),
        status => Err(format!("response {status}")),
    }
}

async fn get(
    client: &HttpClient,
    target: &str,
    accept: &str,
) -> io::Result<Response<ResponseBody>> {
    let request = Request::get(target)
        .header(header::ACCEPT, accept)
        .header(header::USER_AGENT, USER_AGENT)
        .body(empty_body())
        .map_err(io::Error::other)?;
    let response = client.request(request, QUERY_TIMEOUT).await;
    response.map_err(io::Error::other)
}

async fn query(client: &HttpClient, target: &str) -> io::Result<BoxStream<'static, Provider>> {
    let response = get(client, target, PROVIDER_TYPES).await?;
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Ok(stream::empty().boxed()),
        // The client follows no redirects.
        status => return Err(io::Error::other(format!("response {status} from router"))),
    }
    let content_type = response.headers().get(header::CONTENT_TYPE);
    let is_document =
        content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/json"));
    let body = reader(response.into_body());
    match is_document {
        true => document(body).await,
        false => Ok(lines(body)),
    }
}

fn reader(body: ResponseBody) -> impl AsyncRead + Send + Unpin + 'static {
    let body = BodyDataStream::new(body).map_err(io::Error::other);
    StreamReader::new(body).take(RESPONSE_BYTES_MAX)
}

/// Reads a JSON document.
async fn document(mut body: impl AsyncRead + Unpin) -> io::Result<BoxStream<'static, Provider>> {
    let mut text = Vec::new();
    body.read_to_end(&mut text).await?;
    let document: Document = serde_json::from_slice(&text)?;
    let records = document.providers.unwrap_or_default().into_iter();
    let records = records.filter_map(|record| serde_json::from_value(record).ok());
    Ok(stream::iter(records.filter_map(provider)).boxed())
}

/// Reads one record per line. Skips lines that are not records of providers.
fn lines(body: impl AsyncRead + Send + Unpin + 'static) -> BoxStream<'static, Provider> {
    let next = |mut body: BufReader<_>| async move {
        let mut line = Vec::new();
        while let Ok(1..) = body.read_until(b'\n', &mut line).await {
            if let Some(provider) = serde_json::from_slice(&line).ok().and_then(provider) {
                return Some((provider, body));
            }
            line.clear();
        }
        None
    };
    stream::unfold(BufReader::new(body), next).boxed()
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
    let usable: Vec<String> = usable.take(ADDRESSES_MAX).collect();
    // A provider without addresses can be found in the DHT, but one with only unusable ones cannot.
    let is_reachable = addresses.is_empty() || !usable.is_empty();
    is_reachable.then_some(Provider {
        id,
        addresses: usable,
    })
}

/// Returns a multiaddr without the peer ID, unless the address leads through a relay.
fn usable_address(address: &str) -> Option<String> {
    let mut address: Multiaddr = address.parse().ok()?;
    if address.iter().any(|part| part == Protocol::P2pCircuit) {
        return None;
    }
    if matches!(address.iter().last(), Some(Protocol::P2p(_))) {
        address.pop();
    }
    (!address.is_empty()).then(|| address.to_string())
}
