//! Forwards requests to Kubo, and learns the headers that the IPFS node adds to its responses.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header};
use http_body_util::BodyExt;
use ipfs_cluster_runtime::http::{BoxError, client::HttpClient};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{ProxyConfig, ProxyTarget};
use crate::{
    filters::RequestBody,
    guard,
    response::{self, Response, empty_body},
};

/// Maximum time until Kubo responds to a request for its headers.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time until Kubo starts a response. Kubo waits for the end of uploads and searches the
/// network.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Headers that depend on the web page that sends a request.
const CORS_HEADERS: [HeaderName; 3] = [
    header::ACCESS_CONTROL_ALLOW_ORIGIN,
    header::VARY,
    header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
];

/// Headers that concern a single connection.
const HOP_BY_HOP: [HeaderName; 7] = [
    header::CONNECTION,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
];

pub(super) type Headers = Vec<(HeaderName, HeaderValue)>;

/// Response headers of the IPFS node.
pub(super) struct NodeHeaders {
    /// `None` for the embedded node, whose headers are known.
    client: Option<HttpClient>,
    names: Vec<HeaderName>,
    path: String,
    ttl: Duration,
    cached: Mutex<Option<(Instant, Headers)>>,
}

impl NodeHeaders {
    pub(super) fn new(config: &ProxyConfig) -> Self {
        let mut names = vec![header::ACCESS_CONTROL_EXPOSE_HEADERS];
        names.extend(config.extract_headers.iter().cloned());
        Self {
            client: match &config.node {
                ProxyTarget::Http(client) => Some(client.clone()),
                ProxyTarget::Embedded(_) => None,
            },
            names,
            path: config.extract_path.clone(),
            ttl: config.extract_ttl,
            cached: Mutex::default(),
        }
    }

    /// Returns the headers that the node adds to the response to a request. If the node does not
    /// respond, there are none.
    pub(super) async fn get<B>(&self, request: &Request<B>) -> Headers {
        let Some(client) = &self.client else {
            return guard::kubo_cors_headers(request.headers());
        };
        let mut headers = self.common_headers(client).await;
        headers.extend(preflight_headers(client, request).await);
        headers
    }

    /// Returns the headers that all responses have.
    async fn common_headers(&self, client: &HttpClient) -> Headers {
        let cached = self.cached.lock().clone();
        if let Some((at, headers)) = cached
            && (self.ttl.is_zero() || at.elapsed() < self.ttl)
        {
            return headers;
        }
        let request = Request::post(self.path.as_str());
        let Some(received) = request_headers(client, request).await else {
            return Vec::new();
        };
        let headers = select_headers(&received, &self.names);
        *self.cached.lock() = Some((Instant::now(), headers.clone()));
        headers
    }
}

/// Returns the CORS headers for the page that sent a request.
async fn preflight_headers<B>(client: &HttpClient, request: &Request<B>) -> Headers {
    let mut preflight = Request::builder()
        .method(Method::OPTIONS)
        .uri(request.uri().path());
    for name in [header::ORIGIN, header::ACCESS_CONTROL_REQUEST_METHOD] {
        if let Some(value) = request.headers().get(&name) {
            preflight = preflight.header(name, value);
        }
    }
    match request_headers(client, preflight).await {
        Some(received) => select_headers(&received, &CORS_HEADERS),
        None => Vec::new(),
    }
}

async fn request_headers(
    client: &HttpClient,
    request: http::request::Builder,
) -> Option<HeaderMap> {
    let request = request.body(empty_body()).ok()?;
    let response = client.request(request, HEADERS_TIMEOUT).await.ok()?;
    Some(response.into_parts().0.headers)
}

fn select_headers(from: &HeaderMap, names: &[HeaderName]) -> Headers {
    let found = names
        .iter()
        .filter_map(|name| Some((name.clone(), from.get(name)?.clone())));
    found.collect()
}

pub(super) async fn forward_to_kubo(
    client: &HttpClient,
    request: Request<RequestBody>,
) -> Response {
    let (mut head, body) = request.into_parts();
    let has_body = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING]
        .iter()
        .any(|name| head.headers.contains_key(name));
    let body = match has_body {
        true => body.map_err(BoxError::from).boxed_unsync(),
        false => empty_body(),
    };
    remove_hop_by_hop(&mut head.headers);
    // Kubo rejects unknown host names. The client adds the name of the node.
    head.headers.remove(header::HOST);
    let request = Request::from_parts(head, body);
    match client.request(request, RESPONSE_TIMEOUT).await {
        Ok(response) => {
            let (mut head, body) = response.into_parts();
            remove_hop_by_hop(&mut head.headers);
            Response::from_parts(head, body.map_err(BoxError::from).boxed_unsync())
        }
        Err(error) => {
            tracing::warn!(%error, "failed to forward request to IPFS node");
            response::new(StatusCode::BAD_GATEWAY, empty_body())
        }
    }
}

/// Removes the headers that concern a single connection, including those that `Connection` lists.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let listed: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in listed.iter().chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
}
