//! One trustless HTTP gateway.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, StatusCode, header};
use ipfs_cluster_protocol::{content::hash::verify, id::Cid, limits::BLOCK_BYTES_MAX};
use ipfs_cluster_runtime::{
    env::Connect,
    http::{
        Body, BodyError,
        client::{HttpClient, ResponseBody},
        empty_body, read_body,
        response::retry_after,
        url::HttpUrl,
    },
};
use multiaddr::{Multiaddr, Protocol};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::Instant};

use crate::embedded::{USER_AGENT, bitswap::SessionKind};

/// Media type of a block.
pub(super) const RAW_TYPE: &str = "application/vnd.ipld.raw";
/// Maximum number of concurrent requests to a server.
pub(super) const REQUESTS_PER_SERVER_MAX: usize = 8;
/// Time limit for the head of a response, including the connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the body of a response.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of successive missing blocks after which the server gets a pause.
const MISSES_MAX: u32 = 100;
/// Pause after the first failure. Each further failure doubles it.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// Maximum pause, and the pause after a wrong block.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Returns the URL of a trustless gateway at a multiaddr. Plain HTTP is permitted only for IP
/// addresses of private networks.
pub fn server_url(address: &str) -> Option<HttpUrl> {
    gateway_url(address, |ip| ip.is_some_and(is_private))
}

/// Returns the URL of a gateway at a multiaddr. `permits_http` gets the IP address of a gateway
/// without TLS, or `None` for a name.
pub(super) fn gateway_url(
    address: &str,
    permits_http: fn(Option<IpAddr>) -> bool,
) -> Option<HttpUrl> {
    let address: Multiaddr = address.parse().ok()?;
    let mut parts = address.iter();
    let (host, ip) = match parts.next()? {
        Protocol::Ip4(ip) => (ip.to_string(), Some(IpAddr::from(ip))),
        Protocol::Ip6(ip) => (format!("[{ip}]"), Some(IpAddr::from(ip))),
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => {
            (name.into_owned(), None)
        }
        _ => return None,
    };
    let Protocol::Tcp(port) = parts.next()? else {
        return None;
    };
    let parts = parts.filter(|part| !matches!(part, Protocol::P2p(_)));
    let url = match parts.collect::<Vec<_>>().as_slice() {
        [Protocol::Https] | [Protocol::Tls, Protocol::Http] => format!("https://{host}:{port}"),
        [Protocol::Tls, Protocol::Sni(name), Protocol::Http] => format!("https://{name}:{port}"),
        [Protocol::Http] if permits_http(ip) => format!("http://{host}:{port}"),
        _ => return None,
    };
    HttpUrl::parse(&url).ok()
}

/// Returns whether a multiaddr belongs to an HTTP server, to which libp2p cannot connect.
pub fn is_http_address(address: &str) -> bool {
    let mut parts = address.split('/');
    parts.any(|part| part == "http" || part == "https")
}

fn is_private(ip: IpAddr) -> bool {
    let is_private = match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    };
    is_private || ip.is_loopback()
}

/// Server of one or more providers.
pub(super) struct Server {
    pub(super) url: HttpUrl,
    client: HttpClient,
    requests: Semaphore,
    /// Hundreds of roots may wait for a slow server. Only few of them delay the blocks of other pins.
    roots_ahead: Semaphore,
    health: Mutex<Health>,
}

#[derive(Debug, Default)]
struct Health {
    /// Number of missing blocks since the last block.
    misses: u32,
    /// Number of failures since the last block.
    failures: u32,
    paused_until: Option<Instant>,
}

/// Result of a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Block(Bytes),
    /// The server lacks the block, or does not serve it.
    Missing,
    /// The server is unreachable, slow or overloaded. The response can request a pause.
    Failed(Option<Duration>),
    /// The content does not match the CID.
    Invalid,
    /// The response is larger than any block.
    TooLarge,
}

impl Health {
    fn record(&mut self, outcome: &Outcome, now: Instant) {
        let pause = match outcome {
            Outcome::Block(_) => {
                *self = Self::default();
                return;
            }
            Outcome::Missing => {
                self.misses += 1;
                if self.misses < MISSES_MAX {
                    return;
                }
                // An import can have a long row of CIDs that the server has deleted.
                self.misses = 0;
                PAUSE_MIN
            }
            Outcome::Failed(requested) => {
                self.failures = self.failures.saturating_add(1);
                let doublings = (self.failures - 1).min(16);
                let pause = PAUSE_MIN * 2_u32.pow(doublings);
                requested.unwrap_or_default().max(pause)
            }
            Outcome::Invalid | Outcome::TooLarge => PAUSE_MAX,
        };
        let until = now + pause.min(PAUSE_MAX);
        self.paused_until = self.paused_until.max(Some(until));
    }
}

impl Server {
    pub(super) fn new(url: HttpUrl, connect: Arc<dyn Connect>) -> Self {
        let client = HttpClient::with_connections(connect, url.addr(), REQUESTS_PER_SERVER_MAX);
        Self {
            url,
            client,
            requests: Semaphore::new(REQUESTS_PER_SERVER_MAX),
            roots_ahead: Semaphore::new(REQUESTS_PER_SERVER_MAX),
            health: Mutex::default(),
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        let paused_until = self.health.lock().paused_until;
        paused_until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns whether few requests have failed since the last block.
    pub(super) fn is_promising(&self) -> bool {
        let health = self.health.lock();
        health.failures == 0 && health.misses < MISSES_MAX / 4
    }

    /// Returns the number of requests that the server can receive at once.
    pub(super) fn free_requests(&self) -> usize {
        self.requests.available_permits()
    }

    /// Requests a block. Waits for a permit of the server and then for one of `workers`, so that a
    /// slow server cannot occupy all workers.
    pub(super) async fn fetch(
        self: Arc<Self>,
        cid: &Cid,
        kind: SessionKind,
        workers: &Semaphore,
    ) -> Option<Bytes> {
        let _root = match kind {
            SessionKind::Root => Some(self.roots_ahead.acquire().await),
            _ => None,
        };
        let _request = self.requests.acquire().await.ok()?;
        let _worker = workers.acquire().await.ok()?;
        // An earlier request may have failed in the meantime.
        if self.is_paused() {
            return None;
        }
        let outcome = self.request(cid).await;
        self.health.lock().record(&outcome, Instant::now());
        match outcome {
            Outcome::Block(block) => Some(block),
            outcome => {
                tracing::debug!(%cid, server = %self.client.addr(), ?outcome, "no block over HTTP");
                None
            }
        }
    }

    async fn request(&self, cid: &Cid) -> Outcome {
        let Ok(request) = block_request(&self.url, &block_path(cid)) else {
            return Outcome::Missing;
        };
        let response = match self.client.request(request, HEAD_TIMEOUT).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(%error, "failed to request block over HTTP");
                return Outcome::Failed(None);
            }
        };
        match response.status() {
            StatusCode::OK => read_block(cid, response.into_body(), BODY_TIMEOUT).await,
            status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Outcome::Failed(retry_after(response.headers()))
            }
            // Redirects could lead to any host.
            _ => Outcome::Missing,
        }
    }
}

pub(super) fn block_path(cid: &Cid) -> String {
    format!("/ipfs/{cid}?format=raw")
}

pub(super) fn block_request(server: &HttpUrl, path: &str) -> http::Result<Request<Body>> {
    Request::get(path)
        .header(header::HOST, server.host_header())
        .header(header::ACCEPT, RAW_TYPE)
        .header(header::USER_AGENT, USER_AGENT)
        .body(empty_body())
}

pub(super) async fn read_block(cid: &Cid, body: ResponseBody, timeout: Duration) -> Outcome {
    match read_body(body, BLOCK_BYTES_MAX, timeout).await {
        Ok(data) if verify(cid, &data).is_ok() => Outcome::Block(data.into()),
        Ok(_) => Outcome::Invalid,
        Err(BodyError::TooLarge(_)) => Outcome::TooLarge,
        _ => Outcome::Failed(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_gateway_addresses_have_urls() {
        let url = |address| server_url(address).map(|url| (url.is_https(), url.authority()));
        let https = |authority: &str| Some((true, authority.to_owned()));
        assert_eq!(url("/dns4/a.example/tcp/443/https"), https("a.example:443"));
        assert_eq!(
            url("/ip6/2606::1/tcp/8443/tls/http"),
            https("[2606::1]:8443")
        );
        assert_eq!(
            url("/ip4/1.2.3.4/tcp/443/tls/sni/a.example/http"),
            https("a.example:443")
        );
        let http = Some((false, "127.0.0.1:8080".to_owned()));
        assert_eq!(url("/ip4/127.0.0.1/tcp/8080/http"), http);
        for address in [
            "",
            "/ip4/1.2.3.4/tcp/80/http",
            "/dns4/localhost/tcp/80/http",
            "/ip4/1.2.3.4/tcp/4001",
            "/ip4/1.2.3.4/tcp/443/tls/ws",
            "/ip4/1.2.3.4/udp/443/quic-v1",
        ] {
            assert_eq!(url(address), None, "{address}");
        }
    }

    #[test]
    fn pause_doubles_until_next_block() {
        let (mut health, now) = (Health::default(), Instant::now());
        for seconds in [10, 20, 40] {
            health.record(&Outcome::Failed(None), now);
            let until = now + Duration::from_secs(seconds);
            assert_eq!(health.paused_until, Some(until));
        }
        for _ in 0..40 {
            health.record(&Outcome::Failed(Some(Duration::MAX)), now);
        }
        assert_eq!(health.paused_until, Some(now + PAUSE_MAX));
        health.record(&Outcome::Block(Bytes::new()), now);
        assert_eq!(health.paused_until, None);
        for _ in 1..MISSES_MAX {
            health.record(&Outcome::Missing, now);
        }
        assert_eq!(health.paused_until, None);
        health.record(&Outcome::Missing, now);
        assert_eq!(health.paused_until, Some(now + PAUSE_MIN));
    }
}
