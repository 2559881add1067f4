//! One trustless HTTP gateway, of a provider or among the origins of a pin.
//!
//! A failure concerns the block or the gateway. Only the second kind starts a pause, which doubles until the gateway
//! responds again. Requests that fail together count once.
//!
//! **Invariants:** gateways are untrusted. Every block is verified, a response has a size limit and must make progress,
//! and a redirect may only lead to a subdomain of the gateway.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::TryStreamExt;
use http::{Request, Response, StatusCode, header};
use http_body_util::BodyDataStream;
use ipfs_cluster_protocol::{
    content::{
        hash::verify,
        ipns::{MEDIA_TYPE, format_name},
    },
    id::{Cid, PeerId},
    limits::{BLOCK_BYTES_MAX, IPNS_RECORD_BYTES_MAX},
};
use ipfs_cluster_runtime::{
    env::Connect,
    http::{
        client::{HttpClient, HttpError, ResponseBody},
        empty_body, read_body,
        response::{describe, is_redirect, retry_after},
        url::HttpUrl,
    },
};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use crate::embedded::USER_AGENT;

/// Media type of a block.
const RAW_TYPE: &str = "application/vnd.ipld.raw";
/// Maximum number of concurrent requests to a gateway.
pub(super) const REQUESTS_MAX: usize = 8;
/// Time limit for the head of a response. The gateway may have to fetch the block itself.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// A body must grow by this number of bytes within this time. All requests together then need 13 kbit/s.
const PROGRESS: (usize, Duration) = (4096, Duration::from_secs(20));
/// Maximum number of slow downloads that need no worker, and the time after which a download is slow.
const SLOW_DOWNLOADS: (usize, Duration) = (32, Duration::from_secs(2));
/// Time limit for the record of a name.
const RECORD_TIMEOUT: Duration = Duration::from_secs(15);
/// Limits of the text of an error.
const ERROR_TEXT: (usize, Duration) = (4096, Duration::from_secs(2));
/// Starts of the texts with which gateways report a missing block, whatever their status. Kubo knows the same ones.
const MISSING_TEXTS: [&str; 4] = [
    "ipld: could not find node",
    "peer does not have",
    "getting pieces containing cid",
    "failed to load root node",
];
/// Pause after the first failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause that the gateway has not requested, and maximum pause for which a request waits.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Maximum pause that `Retry-After` can request.
const REQUESTED_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Number of successive pauses from which requests fail instead of waiting.
const AWAITED_PAUSES_MAX: u32 = 5;
/// Maximum number of requests for one block after other failures, and to a busy gateway.
const ATTEMPTS_MAX: (usize, usize) = (3, 8);
/// Number of successive requests without a block from which a gateway is not promising.
const MISSES_MAX: u32 = 25;

/// Reason why the node asks a gateway.
pub(super) enum Role {
    /// A client has named the gateway. It is often the only source of thousands of pins, so requests also wait while it is
    /// unreachable. It may search for a block, so its silence concerns only this block.
    Origin,
    /// A search has found the gateway, which claims to have the content.
    Provider(Arc<Workers>),
}

/// Permits for the requests to all providers.
pub(super) struct Workers {
    usual: Semaphore,
    /// A slow download changes to one of these, so that it does not delay the fast providers.
    slow: Semaphore,
}

impl Workers {
    pub(super) fn new(count: usize) -> Self {
        Self {
            usual: Semaphore::new(count),
            slow: Semaphore::new(SLOW_DOWNLOADS.0),
        }
    }
}

pub(super) struct Gateway {
    /// URL for messages.
    pub(super) name: String,
    pub(super) url: HttpUrl,
    role: Role,
    /// The error means that this machine has no certificate authorities.
    client: Result<(HttpClient, Arc<dyn Connect>), String>,
    requests: Semaphore,
    roots_ahead: Arc<Semaphore>,
    /// Held by the one request that finds out whether a gateway is back.
    trial: tokio::sync::Mutex<()>,
    health: Mutex<Health>,
}

#[derive(Debug, Default)]
struct Health {
    /// Latest pause, until a later request gets a response.
    pause: Option<Pause>,
    /// Number of requests since the last block.
    misses: u32,
    /// Time at which a block or a part of one has last arrived.
    progress: Option<Instant>,
}

#[derive(Debug, Clone)]
struct Pause {
    since: Instant,
    until: Instant,
    /// Number of successive pauses, including this one.
    count: u32,
    /// Whether requests wait for the end.
    is_awaited: bool,
    cause: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The gateway lacks the block, and may have others.
    Missing,
    /// The gateway has sent other bytes than those of the block.
    Wrong,
    /// Status 500, with which gateways report anything.
    Unclear,
    /// Status 502 or similar. A restart behind a proxy ends soon, so lasting errors may also concern single blocks.
    Broken,
    /// The gateway is overloaded, and can request a pause.
    Busy(Option<Duration>),
    /// The gateway is unreachable, or the connection has failed.
    Down,
}

/// Reason why a request has returned no block.
struct Failure(Fault, String);

impl Gateway {
    pub(super) fn new(url: HttpUrl, role: Role, connect: Result<Arc<dyn Connect>, String>) -> Self {
        Self {
            name: Self::name_of(&url),
            client: connect.and_then(|connect| Ok((new_client(&url, &connect)?, connect))),
            url,
            role,
            requests: Semaphore::new(REQUESTS_MAX),
            roots_ahead: Semaphore::new(REQUESTS_MAX).into(),
            trial: tokio::sync::Mutex::default(),
            health: Mutex::default(),
        }
    }

    pub(super) fn name_of(url: &HttpUrl) -> String {
        let scheme = if url.is_https() { "https" } else { "http" };
        format!("{scheme}://{}", url.host_header())
    }

    /// Waits for the turn of a pin without a worker. Thousands of such pins can wait, and only few of them may delay the
    /// blocks of other pins.
    pub(super) async fn turn_ahead(&self) -> Option<OwnedSemaphorePermit> {
        self.roots_ahead.clone().acquire_owned().await.ok()
    }

    /// Returns whether requests wait for a reason: the gateway has had a short pause or has sent bytes within this time.
    pub(super) fn is_working(&self, time: Duration) -> bool {
        let health = self.health.lock();
        let pause = health.pause.as_ref().filter(|pause| pause.is_awaited);
        let latest = pause.map(|pause| pause.until).max(health.progress);
        latest.is_some_and(|at| at.elapsed() < time)
    }

    /// Returns whether the latest failure has concerned the gateway, and not a block.
    pub(super) fn has_pause(&self) -> bool {
        self.health.lock().pause.is_some()
    }

    /// Returns whether few requests have failed since the last block.
    pub(super) fn is_promising(&self) -> bool {
        let health = self.health.lock();
        health.pause.is_none() && health.misses < MISSES_MAX
    }

    /// Returns the number of requests that the gateway can receive at once.
    pub(super) fn free_requests(&self) -> usize {
        self.requests.available_permits()
    }

    /// Returns a verified block. Calls `report` with the cause of each failure and pause.
    pub(super) async fn fetch(&self, cid: &Cid, report: impl Fn(&str)) -> Option<Bytes> {
        // A request keeps its permit during a pause, so that the others keep their order.
        let _permit = self.requests.acquire().await.ok()?;
        let mut attempts = 0;
        loop {
            let (started, result) = self.request_in_turn(cid, &report).await?;
            let Failure(fault, cause) = match result {
                Ok(block) => return Some(block),
                Err(failure) => failure,
            };
            attempts += 1;
            tracing::debug!(%cid, gateway = self.name, cause, "no block over HTTP");
            match fault {
                Fault::Broken | Fault::Busy(_) | Fault::Down => report(&cause),
                _ => report(&format!("{cause} for block {cid}")),
            }
            match fault {
                Fault::Unclear if attempts == 1 => {
                    sleep(PAUSE_MIN.saturating_sub(started.elapsed())).await
                }
                Fault::Broken | Fault::Down if attempts < ATTEMPTS_MAX.0 => {}
                Fault::Busy(_) if attempts < ATTEMPTS_MAX.1 => {}
                _ => return None,
            }
        }
    }

    /// Sends a request after the pause, and returns its start and its result. Returns `None` instead of a long wait.
    async fn request_in_turn(
        &self,
        cid: &Cid,
        report: &impl Fn(&str),
    ) -> Option<(Instant, Result<Bytes, Failure>)> {
        let mut trial = None;
        loop {
            let pause = self.health.lock().pause.clone();
            match pause {
                Some(pause) if Instant::now() < pause.until => {
                    report(&pause.cause);
                    pause.is_awaited.then_some(())?;
                    trial = None;
                    sleep_until(pause.until).await;
                    continue;
                }
                Some(pause) if !pause.is_awaited && trial.is_none() => {
                    trial = Some(self.trial.lock().await);
                    continue;
                }
                Some(_) => {}
                None => trial = None,
            }
            let worker = match &self.role {
                Role::Provider(workers) => Some(workers.usual.acquire().await.ok()?),
                Role::Origin => None,
            };
            let started = Instant::now();
            // Another request may have failed in the meantime.
            if self
                .health
                .lock()
                .pause
                .as_ref()
                .is_none_or(|pause| pause.until <= started)
            {
                let result = self.request(cid, worker).await;
                self.record(started, &result);
                return Some((started, result));
            }
        }
    }

    fn record(&self, started: Instant, result: &Result<Bytes, Failure>) {
        let (mut health, now) = (self.health.lock(), Instant::now());
        health.misses = match result {
            Ok(_) => 0,
            Err(Failure(Fault::Wrong, _)) => MISSES_MAX,
            Err(_) => health.misses.saturating_add(1),
        };
        // Requests from before a pause tell nothing about the time after it.
        let is_news = health
            .pause
            .as_ref()
            .is_none_or(|pause| pause.since < started);
        let is_origin = matches!(self.role, Role::Origin);
        let has_worked = health.progress.is_some_and(|at| now < at + PAUSE_MAX);
        let pauses = health.pause.as_ref().map_or(0, |pause| pause.count);
        let (requested, is_worth_waiting, cause) = match result {
            Err(Failure(Fault::Broken, _)) if pauses >= AWAITED_PAUSES_MAX - 1 => return,
            Err(Failure(Fault::Broken, cause)) => (None, true, cause),
            Err(Failure(Fault::Busy(requested), cause)) => (*requested, true, cause),
            Err(Failure(Fault::Down, cause)) => (None, is_origin || has_worked, cause),
            Err(Failure(Fault::Wrong, cause)) if !is_origin => (None, has_worked, cause),
            _ => return drop(health.pause.take_if(|pause| is_news && pause.until <= now)),
        };
        let mut until = now + requested.unwrap_or_default().min(REQUESTED_PAUSE_MAX);
        let mut pause = health.pause.take().unwrap_or(Pause {
            since: now,
            until,
            count: 0,
            is_awaited: true,
            cause: String::new(),
        });
        if is_news {
            until = until.max(now + PAUSE_MAX.min(PAUSE_MIN * 2_u32.pow(pause.count.min(16))));
            (pause.since, pause.count) = (now, pause.count.saturating_add(1));
            pause.is_awaited = is_worth_waiting && pause.count < AWAITED_PAUSES_MAX;
        }
        pause.until = pause.until.max(until);
        pause.is_awaited &= pause.until <= now + PAUSE_MAX;
        match (pause.until - now).as_secs() {
            seconds if seconds > PAUSE_MAX.as_secs() => {
                pause.cause =
                    format!("{cause}; it has asked for a pause, and gets one of {seconds} s")
            }
            _ => pause.cause.clone_from(cause),
        }
        health.pause = Some(pause);
    }

    async fn request<'a>(
        &'a self,
        cid: &Cid,
        mut worker: Option<SemaphorePermit<'a>>,
    ) -> Result<Bytes, Failure> {
        let (response, _client) = self
            .get(&format!("/ipfs/{cid}?format=raw"), RAW_TYPE)
            .await?;
        let mut slow_at = Some(Instant::now() + SLOW_DOWNLOADS.1);
        let mut chunks = BodyDataStream::new(response.into_body());
        let (mut data, mut due) = (Vec::new(), (PROGRESS.0, Instant::now() + PROGRESS.1));
        loop {
            let Ok(Ok(chunk)) = timeout_at(due.1, chunks.try_next()).await else {
                return Err(Failure(Fault::Down, "incomplete response".into()));
            };
            let Some(chunk) = chunk else { break };
            if data.len() + chunk.len() > BLOCK_BYTES_MAX {
                return Err(Failure(Fault::Wrong, "response above 2 MiB".into()));
            }
            data.extend_from_slice(&chunk);
            if data.len() >= due.0 {
                due = (data.len() + PROGRESS.0, Instant::now() + PROGRESS.1);
                self.health.lock().progress = Some(Instant::now());
            }
            if let Role::Provider(workers) = &self.role
                && slow_at.is_some_and(|at| at <= Instant::now())
                && let Ok(permit) = workers.slow.try_acquire()
            {
                drop(worker.replace(permit));
                slow_at = None;
            }
        }
        verify(cid, &data).map_err(|_| Failure(Fault::Wrong, "wrong bytes".into()))?;
        self.health.lock().progress = Some(Instant::now());
        // Callers keep the block, and count only its length.
        Ok(data.into_boxed_slice().into())
    }

    /// Returns the unverified record of a name.
    pub(super) async fn name_record(&self, name: &PeerId) -> Result<Vec<u8>, String> {
        let path = format!("/ipns/{}?format=ipns-record", format_name(name));
        let read = async {
            let (response, _client) = self
                .get(&path, MEDIA_TYPE)
                .await
                .map_err(|failure| failure.1)?;
            let body = read_body(response.into_body(), IPNS_RECORD_BYTES_MAX, RECORD_TIMEOUT);
            body.await.map_err(|e| format!("invalid record: {e}"))
        };
        let late = |_| Err("no response in time".into());
        timeout(RECORD_TIMEOUT, read).await.unwrap_or_else(late)
    }

    /// Returns a response with the status 200, and its client, which must outlive the body.
    async fn get(
        &self,
        path: &str,
        accept: &'static str,
    ) -> Result<(Response<ResponseBody>, HttpClient), Failure> {
        let unusable = |cause| Failure(Fault::Missing, cause);
        let (mut client, connect) = self.client.clone().map_err(unusable)?;
        let mut response = self.send(&client, &self.url, path, accept).await?;
        if let Some(url) = self.subdomain(&response) {
            client = new_client(&url, &connect).map_err(unusable)?;
            response = self.send(&client, &url, url.path(), accept).await?;
        }
        if response.status() == StatusCode::OK {
            return Ok((response, client));
        }
        let (status, requested, cause) = (
            response.status(),
            retry_after(response.headers()),
            describe(&response),
        );
        // After the whole text, the connection serves the next request.
        let text = read_body(response.into_body(), ERROR_TEXT.0, ERROR_TEXT.1)
            .await
            .unwrap_or_default();
        let fault = match status.as_u16() {
            _ if MISSING_TEXTS
                .iter()
                .any(|start| text.starts_with(start.as_bytes())) =>
            {
                Fault::Missing
            }
            429 | 503 => Fault::Busy(requested),
            // The search of the gateway has found nothing.
            ..500 | 504 => Fault::Missing,
            _ if requested.is_some() => Fault::Busy(requested),
            500 => Fault::Unclear,
            _ => Fault::Broken,
        };
        Err(Failure(fault, cause))
    }

    async fn send(
        &self,
        client: &HttpClient,
        url: &HttpUrl,
        path: &str,
        accept: &'static str,
    ) -> Result<Response<ResponseBody>, Failure> {
        let request = Request::get(path)
            .header(header::HOST, url.host_header())
            .header(header::ACCEPT, accept)
            .header(header::USER_AGENT, USER_AGENT)
            .body(empty_body());
        let request = request.map_err(|e| Failure(Fault::Missing, e.to_string()))?;
        let response = client.request(request, HEAD_TIMEOUT).await;
        response.map_err(|error| match error {
            HttpError::Timeout { .. } => {
                let has_searched =
                    matches!(self.role, Role::Origin) || self.is_working(HEAD_TIMEOUT);
                let fault = if has_searched {
                    Fault::Missing
                } else {
                    Fault::Down
                };
                Failure(fault, "no response in time".into())
            }
            HttpError::Connect { source, .. } => {
                let mut cause = source.to_string();
                if cause.contains("invalid peer certificate") {
                    cause.push_str(
                        "; check the URL, or name the authority in SSL_CERT_FILE of the peer",
                    );
                }
                Failure(Fault::Down, cause)
            }
            HttpError::Protocol { text, .. } => Failure(Fault::Down, text),
        })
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
