//! HTTP requests to an ACME authority.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use instant_acme::{BodyWrapper, BytesResponse, Error};
use ipfs_cluster_runtime::{
    env::Connect,
    http::{Body, client::HttpClient, empty_body, response::retry_after, url::HttpUrl},
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::send;

/// Timeout of a request to the authority.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum accepted value of `Retry-After`. The slowest limit of Let's Encrypt refills in 34 hours.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(48 * 3600);
/// Name of this client, which RFC 8555 requires in each request.
const USER_AGENT: &str = concat!("ipfs-cluster/", env!("CARGO_PKG_VERSION"));

/// Parts of the last response that the errors of the library lack.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastResponse {
    /// Status, or `None` if the last request got no response.
    pub(super) status: Option<StatusCode>,
    pub(super) retry_after: Option<Duration>,
}

/// Sends the requests of one attempt. Clones share the last response.
#[derive(Clone)]
pub(super) struct Transport {
    connect: Arc<dyn Connect>,
    last: Arc<Mutex<LastResponse>>,
}

impl Transport {
    pub(super) fn new(connect: Arc<dyn Connect>) -> Self {
        Self {
            connect,
            last: Arc::default(),
        }
    }

    pub(super) fn last(&self) -> LastResponse {
        *self.last.lock()
    }

    /// Returns a JSON document that needs no account.
    pub(super) async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, String> {
        let request = Request::get(url).body(empty_body());
        let response = self.send(request.map_err(|e| e.to_string())?).await?;
        if !response.status().is_success() {
            return Err(format!("{url} responds with status {}", response.status()));
        }
        serde_json::from_slice(response.body()).map_err(|e| format!("{url}: {e}"))
    }

    /// Sends a request. Bounds `Retry-After`, because the library would panic for a huge value.
    async fn send(&self, mut request: Request<Body>) -> Result<Response<Bytes>, String> {
        *self.last.lock() = LastResponse::default();
        let url = HttpUrl::parse(&request.uri().to_string())?;
        let agent = header::HeaderValue::from_static(USER_AGENT);
        request.headers_mut().insert(header::USER_AGENT, agent);
        let client = HttpClient::new(self.connect.clone(), url.addr());
        let mut response = send(&client, &url, request, REQUEST_TIMEOUT).await?;
        let (status, headers) = (Some(response.status()), response.headers_mut());
        let retry_after = retry_after(headers).map(|delay| delay.min(RETRY_AFTER_MAX));
        headers.remove(header::RETRY_AFTER);
        headers.extend(retry_after.map(|d| (header::RETRY_AFTER, d.as_secs().max(1).into())));
        *self.last.lock() = LastResponse {
            status,
            retry_after,
        };
        Ok(response)
    }

    /// Sends a request of the library, which would panic for an invalid URL for nonces.
    async fn forward(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, String> {
        let (url, is_directory) = (request.uri().to_string(), request.method() == Method::GET);
        let request = request.map(|body| body.map_err(|never| match never {}).boxed_unsync());
        let (parts, body) = self.send(request).await?.into_parts();
        if is_directory && !has_nonce_url(&body) {
            let status = parts.status;
            return Err(format!("{url} returns no ACME directory (status {status})"));
        }
        Ok(BytesResponse {
            parts,
            body: Box::new(body),
        })
    }
}

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let sent = self.clone().forward(request);
        sent.map(|result| result.map_err(|text| Error::Other(text.into())))
            .boxed()
    }
}

fn has_nonce_url(directory: &[u8]) -> bool {
    let directory: serde_json::Value = serde_json::from_slice(directory).unwrap_or_default();
    directory["newNonce"]
        .as_str()
        .is_some_and(|url| HttpUrl::parse(url).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_needs_valid_url_for_nonces() {
        assert!(has_nonce_url(br#"{"newNonce":"https://a.test/n"}"#));
        for text in ["<html>", "[]", r#"{"newNonce":"https://a b"}"#] {
            assert!(!has_nonce_url(text.as_bytes()), "{text}");
        }
    }
}
