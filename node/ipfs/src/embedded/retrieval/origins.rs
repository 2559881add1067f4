//! Fetches blocks from the gateways that the origins of pins name.
//!
//! Unlike a provider from a search, such a gateway is often the only source of thousands of pins. Its
//! pauses are therefore short, and requests wait for their end. A client has chosen the gateway, so
//! plain HTTP and private addresses are permitted. For a tenant, `Swarm.AddrFilters` applies.
//!
//! **Invariants:** every block is verified. A redirect may only lead to a subdomain of the gateway.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use http::HeaderValue;
use http::{Response, StatusCode, header};
use indexmap::IndexMap;
use ipfs_cluster_protocol::id::Cid;
use ipfs_cluster_protocol::{
    content::ipns::format_name, id::PeerId, limits::IPNS_RECORD_BYTES_MAX,
};
use ipfs_cluster_runtime::http::read_body;
use ipfs_cluster_runtime::{
    env::Connect,
    http::{
        client::{HttpClient, HttpError, ResponseBody},
        response::{describe, is_redirect, retry_after},
        tls::TlsConnect,
        url::HttpUrl,
    },
};
use multiaddr::Multiaddr;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until},
};

use super::{
    FilteredConnect,
    server::{
        Outcome, RAW_TYPE, REQUESTS_PER_SERVER_MAX, block_path, block_request, gateway_url,
        read_block,
    },
};
use crate::{BlockSource, IpfsError, embedded::swarm::AddressFilter};

/// Maximum number of gateways whose connections and pauses are kept.
const KNOWN_GATEWAYS_MAX: usize = 256;
/// Maximum number of gateways among the origins of a pin that are used.
const GATEWAYS_PER_PIN_MAX: usize = 8;
/// Time limit for the head of a response. The gateway may have to fetch the block itself.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the body of a response.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause after the first failure. Each failure after a pause doubles it.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause, also if the gateway requests a longer one.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Number of successive pauses from which requests fail instead of waiting.
const AWAITED_PAUSES_MAX: u32 = 5;
/// Maximum number of requests for one block to a busy gateway.
const ATTEMPTS_MAX: usize = 3;

/// Start of the origins of tenants and catalogs. It never leaves this peer.
const FILTERED: &str = "filtered:";
/// Time limit for the record of a name.
const RECORD_TIMEOUT: Duration = Duration::from_secs(15);

/// URL of a gateway, and the record that it has sent.
type NamedRecord = (String, Vec<u8>);

/// Gateways among the origins of all pins. The pins share connections, limits and pauses.
pub struct OriginGateways {
    connect: Arc<dyn Connect>,
    /// Connections below TLS.
    connect_tls: Arc<dyn Connect>,
    /// Created on first use, because it reads the certificate authorities of the machine.
    tls: OnceLock<Result<Arc<dyn Connect>, String>>,
    /// Gateways by URL, the least recently used one first.
    known: Mutex<IndexMap<String, Arc<Gateway>>>,
    /// Gateways of tenants. They share neither connections nor pauses with the others.
    filtered: Option<Box<Self>>,
}

impl fmt::Debug for OriginGateways {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OriginGateways").finish_non_exhaustive()
    }
}

impl OriginGateways {
    /// Creates an empty set.
    pub fn new(connect: Arc<dyn Connect>) -> Self {
        Self {
            connect_tls: connect.clone(),
            connect,
            tls: OnceLock::new(),
            known: Mutex::default(),
            filtered: None,
        }
    }

    /// Adds the gateways of tenants, whose addresses must pass a filter.
    pub(in crate::embedded) fn with_filter(self, filter: &AddressFilter) -> Self {
        let connect = |is_https| {
            Arc::new(FilteredConnect {
                connect: self.connect.clone(),
                filter: filter.clone(),
                is_https,
            })
        };
        let filtered = Some(Box::new(Self {
            connect_tls: connect(true),
            ..Self::new(connect(false))
        }));
        Self { filtered, ..self }
    }

    /// Lets the set use [untrusted](Self::untrusted) gateways outside these ranges of addresses.
    #[must_use]
    pub fn excluding(self, ranges: Vec<Multiaddr>) -> Self {
        self.with_filter(&AddressFilter::new(ranges))
    }

    /// Marks an origin as one whose addresses must pass the filter.
    #[must_use]
    pub fn untrusted(origin: &str) -> String {
        format!("{FILTERED}{origin}")
    }

    /// Returns the record of a name from the gateway at an origin. The caller verifies the record.
    ///
    /// # Errors
    /// The error contains the URL of the gateway.
    pub async fn name_record(&self, origin: &str, name: &PeerId) -> Result<NamedRecord, String> {
        let gateway = self
            .at_origin(origin)
            .ok_or("invalid address of a gateway")?;
        let named = |cause| format!("gateway {}: {cause}", gateway.name);
        match gateway.name_record(name).await {
            Ok(record) => Ok((gateway.name.clone(), record)),
            Err(Failure::OfBlock(cause) | Failure::OfGateway(cause, _)) => Err(named(cause)),
        }
    }

    fn at_origin(&self, origin: &str) -> Option<Arc<Gateway>> {
        let (set, address) = match origin.strip_prefix(FILTERED) {
            Some(address) => (self.filtered.as_deref()?, address),
            None => (self, origin),
        };
        Some(set.gateway(gateway_url(address, |_| true)?))
    }

    /// Returns the blocks of the gateways among the origins of a pin, or `None` if there are none.
    pub fn source(&self, origins: &[String]) -> Option<GatewaySource> {
        let gateways = origins.iter().filter_map(|origin| self.at_origin(origin));
        let gateways: Vec<_> = gateways.take(GATEWAYS_PER_PIN_MAX).collect();
        (!gateways.is_empty()).then(|| GatewaySource {
            gateways: Mutex::new(gateways),
            last_error: Mutex::default(),
        })
    }

    fn gateway(&self, url: HttpUrl) -> Arc<Gateway> {
        let (scheme, connect) = match url.is_https() {
            true => ("https", self.tls.get_or_init(|| self.new_tls()).clone()),
            false => ("http", Ok(self.connect.clone())),
        };
        let name = format!("{scheme}://{}", url.host_header());
        let mut known = self.known.lock();
        let gateway = known.shift_remove(&name);
        let gateway = gateway.unwrap_or_else(|| Arc::new(Gateway::new(&name, url, connect)));
        if known.len() >= KNOWN_GATEWAYS_MAX {
            known.shift_remove_index(0);
        }
        known.insert(name, gateway.clone());
        gateway
    }

    fn new_tls(&self) -> Result<Arc<dyn Connect>, String> {
        let tls = TlsConnect::with_system_roots(self.connect_tls.clone())?;
        Ok(Arc::new(tls))
    }
}

/// Blocks of the gateways of one pin.
pub struct GatewaySource {
    /// The gateway that has sent the latest block comes first.
    gateways: Mutex<Vec<Arc<Gateway>>>,
    last_error: Mutex<Option<String>>,
}

impl fmt::Debug for GatewaySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GatewaySource").finish_non_exhaustive()
    }
}

impl GatewaySource {
    /// Waits for the turn of a pin without a worker. Thousands of such pins can wait, and only few of
    /// them may delay the blocks of other pins.
    pub(in crate::embedded) async fn turn_ahead(&self) -> Option<OwnedSemaphorePermit> {
        let turns = self.gateways.lock().first()?.requests_ahead.clone();
        turns.acquire_owned().await.ok()
    }

    /// Returns whether a gateway makes requests wait: it has a pause, or has sent a block within this
    /// time.
    pub(in crate::embedded) fn is_busy(&self, time: Duration) -> bool {
        self.gateways.lock().iter().any(|gateway| {
            let pause = gateway.pause.lock().as_ref().map(|pause| pause.until);
            let latest = pause.max(*gateway.last_block.lock());
            latest.is_some_and(|at| at.elapsed() < time)
        })
    }

    /// Returns the latest error, including the URL of its gateway.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }
}

#[async_trait]
impl BlockSource for GatewaySource {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        let (gateways, of_first) = (self.gateways.lock().clone(), Mutex::new(String::new()));
        for (position, gateway) in gateways.into_iter().enumerate() {
            // The first gateway has worked before, so an unreachable one must not hide its refusal.
            let report = |cause: &str| {
                let mut error = format!("gateway {}: {cause}", gateway.name);
                match position {
                    0 => *of_first.lock() = format!("{error}; "),
                    _ => error.insert_str(0, &of_first.lock()),
                }
                *self.last_error.lock() = Some(error);
            };
            if let Some(block) = gateway.fetch(cid, report).await {
                let mut gateways = self.gateways.lock();
                gateways.sort_by_key(|other| !Arc::ptr_eq(other, &gateway));
                return Ok(block);
            }
        }
        Err(IpfsError::NotFound(self.last_error().unwrap_or_default()))
    }
}

struct Gateway {
    /// URL for messages.
    name: String,
    url: HttpUrl,
    /// The error means that this machine has no certificate authorities.
    client: Result<(HttpClient, Arc<dyn Connect>), String>,
    requests: Semaphore,
    requests_ahead: Arc<Semaphore>,
    /// Latest pause since the last block.
    pause: Mutex<Option<Pause>>,
    last_block: Mutex<Option<Instant>>,
}

#[derive(Debug, Clone)]
struct Pause {
    until: Instant,
    /// Number of successive pauses, including this one.
    count: u32,
    cause: String,
}

/// Reason why a request has returned no block.
enum Failure {
    /// The gateway may still have other blocks.
    OfBlock(String),
    /// The gateway is unreachable or overloaded. Its response can request a pause.
    OfGateway(String, Option<Duration>),
}

impl Gateway {
    fn new(name: &str, url: HttpUrl, connect: Result<Arc<dyn Connect>, String>) -> Self {
        let client = connect.and_then(|connect| Ok((new_client(&url, &connect)?, connect)));
        Self {
            name: name.to_owned(),
            url,
            client,
            requests: Semaphore::new(REQUESTS_PER_SERVER_MAX),
            requests_ahead: Semaphore::new(REQUESTS_PER_SERVER_MAX).into(),
            pause: Mutex::default(),
            last_block: Mutex::default(),
        }
    }

    /// Returns a verified block. Calls `report` with the cause of each failure and pause.
    async fn fetch(&self, cid: &Cid, report: impl Fn(&str)) -> Option<Bytes> {
        // A request keeps its permit during a pause, so that the others keep their order.
        let _permit = self.requests.acquire().await.ok()?;
        for _ in 0..ATTEMPTS_MAX {
            let pause = self.pause.lock().clone();
            if let Some(pause) = pause.filter(|pause| Instant::now() < pause.until) {
                report(&pause.cause);
                if pause.count >= AWAITED_PAUSES_MAX {
                    return None;
                }
                sleep_until(pause.until).await;
            }
            match self.request(cid).await {
                Ok(block) => {
                    let now = Instant::now();
                    *self.last_block.lock() = Some(now);
                    self.pause.lock().take_if(|pause| pause.until <= now);
                    return Some(block);
                }
                Err(Failure::OfBlock(cause)) => {
                    report(&format!("{cause} for block {cid}"));
                    return None;
                }
                Err(Failure::OfGateway(cause, requested)) => {
                    report(&cause);
                    self.start_pause(cause, requested);
                }
            }
        }
        None
    }

    fn start_pause(&self, cause: String, requested: Option<Duration>) {
        let (mut pause, now) = (self.pause.lock(), Instant::now());
        // Concurrent requests fail together, and count once.
        if pause.as_ref().is_some_and(|pause| now < pause.until) {
            return;
        }
        let earlier = pause.as_ref().map_or(0, |pause| pause.count);
        let length = PAUSE_MIN * 2_u32.pow(earlier.min(16));
        *pause = Some(Pause {
            until: now + length.max(requested.unwrap_or_default()).min(PAUSE_MAX),
            count: earlier.saturating_add(1),
            cause,
        });
    }

    async fn request(&self, cid: &Cid) -> Result<Bytes, Failure> {
        let (response, _client) = self.get(&block_path(cid), RAW_TYPE).await?;
        match read_block(cid, response.into_body(), BODY_TIMEOUT).await {
            Outcome::Block(block) => Ok(block),
            Outcome::Invalid => Err(Failure::OfBlock("wrong bytes".into())),
            Outcome::TooLarge => Err(Failure::OfBlock("response above 2 MiB".into())),
            _ => Err(Failure::OfGateway("incomplete response".into(), None)),
        }
    }

    async fn name_record(&self, name: &PeerId) -> Result<Vec<u8>, Failure> {
        let path = format!("/ipns/{}?format=ipns-record", format_name(name));
        let read = async {
            let (response, _client) = self.get(&path, "application/vnd.ipfs.ipns-record").await?;
            let body = read_body(response.into_body(), IPNS_RECORD_BYTES_MAX, RECORD_TIMEOUT);
            body.await
                .map_err(|e| Failure::OfBlock(format!("invalid record: {e}")))
        };
        let late = || Err(Failure::OfBlock("no response in time".into()));
        timeout(RECORD_TIMEOUT, read)
            .await
            .unwrap_or_else(|_| late())
    }

    /// Returns a response with the status 200, and its client, which must outlive the body.
    async fn get(
        &self,
        path: &str,
        accept: &'static str,
    ) -> Result<(Response<ResponseBody>, HttpClient), Failure> {
        let (mut client, connect) = self.client.clone().map_err(Failure::OfBlock)?;
        let mut response = send(&client, &self.url, path, accept).await?;
        if let Some(url) = self.subdomain(&response) {
            client = new_client(&url, &connect).map_err(Failure::OfBlock)?;
            response = send(&client, &url, url.path(), accept).await?;
        }
        let status = response.status();
        // Gateways respond with 504 if they do not find a block.
        let is_busy = status == StatusCode::TOO_MANY_REQUESTS
            || (status.is_server_error() && status != StatusCode::GATEWAY_TIMEOUT);
        if is_busy {
            let requested = retry_after(response.headers());
            return Err(Failure::OfGateway(describe(&response), requested));
        }
        if status != StatusCode::OK {
            return Err(Failure::OfBlock(describe(&response)));
        }
        Ok((response, client))
    }

    /// Returns the target of a redirect to `LABEL.ipfs.HOST` or `LABEL.ipns.HOST`, as subdomain gateways send it.
    fn subdomain(&self, response: &Response<ResponseBody>) -> Option<HttpUrl> {
        let location = response.headers().get(header::LOCATION)?.to_str().ok()?;
        let next = self.url.redirect(location).ok()?;
        let host = next.host_header();
        let (_, parent) = host.split_once('.')?;
        let (namespace, parent) = parent.split_once('.')?;
        let is_subdomain = ["ipfs", "ipns"].contains(&&*namespace.to_ascii_lowercase())
            && parent.eq_ignore_ascii_case(&self.url.host_header())
            && next.is_https() == self.url.is_https();
        (is_redirect(response.status()) && is_subdomain).then_some(next)
    }
}

/// Creates the client of a gateway. For HTTPS, `connect` has TLS and uses the proxy.
fn new_client(url: &HttpUrl, connect: &Arc<dyn Connect>) -> Result<HttpClient, String> {
    match url.is_https() {
        // `HttpUrl::client` would read the certificate authorities again for each redirect.
        true => Ok(HttpClient::new(connect.clone(), url.addr())),
        false => url.client(connect),
    }
}

async fn send(
    client: &HttpClient,
    url: &HttpUrl,
    path: &str,
    accept: &'static str,
) -> Result<Response<ResponseBody>, Failure> {
    let mut request = block_request(url, path).map_err(|e| Failure::OfBlock(e.to_string()))?;
    let accept = HeaderValue::from_static(accept);
    request.headers_mut().insert(header::ACCEPT, accept);
    let response = client.request(request, HEAD_TIMEOUT).await;
    response.map_err(|error| match error {
        // A gateway searches for a long time if it lacks a block.
        HttpError::Timeout { .. } => Failure::OfBlock("no response in time".into()),
        HttpError::Connect { source, .. } => {
            let mut cause = source.to_string();
            if cause.contains("invalid peer certificate") {
                cause.push_str(
                    "; check the URL, or name the authority in SSL_CERT_FILE of the peer",
                );
            }
            Failure::OfGateway(cause, None)
        }
        HttpError::Protocol { text, .. } => Failure::OfGateway(text, None),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use ipfs_cluster_protocol::{api::pin::origin, content::options::ImportOptions};
    use ipfs_cluster_tests::{
        import_file,
        stubs::http_server::{ScriptedConnect, ScriptedServer, Step, plain},
    };

    use super::*;

    fn block() -> (Cid, String) {
        let options = ImportOptions {
            raw_leaves: true,
            ..ImportOptions::default()
        };
        (import_file(&"data".into(), &options).0.cid, "data".into())
    }

    fn source(server: &Arc<ScriptedServer>) -> GatewaySource {
        let gateways = OriginGateways::new(Arc::new(ScriptedConnect(server.clone())));
        let origins = [origin("http://gw.test").unwrap()];
        gateways.source(&origins).unwrap()
    }

    fn head(status: u16, header: &str) -> Vec<Step> {
        let head = format!("HTTP/1.1 {status} X\r\n{header}\r\ncontent-length: 0\r\n\r\n");
        vec![Step::Wait(PAUSE_MIN), Step::Send(head.into())]
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_share_one_capped_pause() {
        let ((cid, data), count) = (block(), AtomicUsize::new(0));
        let server = ScriptedServer::new(move |_| match count.fetch_add(1, Ordering::Relaxed) {
            ..REQUESTS_PER_SERVER_MAX => head(429, "retry-after: 3000"),
            _ => plain(200, &data),
        });
        let (source, start) = (source(&server), Instant::now());
        let blocks = join_all((0..50).map(|_| source.get(&cid))).await;
        assert!(blocks.iter().all(|block| *block == Ok("data".into())));
        assert_eq!(start.elapsed().as_secs(), 61);
    }

    #[tokio::test(start_paused = true)]
    async fn limited_gateway_is_busy_and_hanging_one_is_not() {
        let hang = vec![Step::Wait(PAUSE_MAX * 10)];
        for (steps, is_busy) in [(head(429, "retry-after: 60"), true), (hang, false)] {
            let source = source(&ScriptedServer::new(move |_| steps.clone()));
            let waited = timeout(PAUSE_MAX, source.get(&block().0)).await;
            assert!(!matches!(waited, Ok(Ok(_))));
            assert_eq!(source.is_busy(PAUSE_MIN), is_busy);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failing_gateway_gets_few_requests() {
        let (server, (cid, _)) = (ScriptedServer::new(|_| head(503, "a: b")), block());
        let source = source(&server);
        for result in join_all((0..1000).map(|_| source.get(&cid))).await {
            let error = result.unwrap_err().to_string();
            assert!(error.starts_with("gateway http://gw.test: response 503"));
        }
        assert_eq!(server.requests().len(), 5 * REQUESTS_PER_SERVER_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn redirects_lead_only_to_subdomains() {
        for (location, is_followed) in [
            ("http://cid.ipfs.gw.test/?format=raw", true),
            ("http://cid.ipfs.gw.test:81/", false),
            ("http://cid.ipfs.gw.test.other.test/", false),
            ("http://other.test/", false),
        ] {
            let (cid, data) = block();
            let server = ScriptedServer::new(move |request| match &*request.headers["host"] {
                "gw.test" => head(301, &format!("location: {location}")),
                _ => plain(200, &data),
            });
            let result = source(&server).get(&cid).await;
            assert_eq!(result.is_ok(), is_followed, "{location}: {result:?}");
            assert_eq!(server.requests().len(), 1 + usize::from(is_followed));
        }
    }
}
