//! HTTP/1.1 client over [`Connect`], with a bounded pool of connections, streamed bodies and
//! trailers.
//!
//! The clients of Kubo and of the REST API build on this client, which has no knowledge of either.
//! The pool of hyper-util does not replace that of this client, because it has no limit.
//!
//! A request that never reached the server is sent again on a new connection. So is a request that
//! only reads, once, if a reused connection ends without a response. The client repeats no other
//! request, because the effect of the first attempt is unknown.
//!
//! The client decodes no compression. It requests uncompressed content, unless the caller sets
//! `Accept-Encoding`.

use std::{
    error::Error as StdError,
    fmt, io,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, Uri, header, uri::PathAndQuery};
use http_body::{Body as _, Frame, SizeHint};
use hyper::{
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use super::{
    Body, early_response::ServerConnection, empty_body, proxy::Proxy, response::compression,
};
use crate::env::{Addr, Connect};

/// Default maximum number of concurrent requests to a server.
pub(super) const HTTP_CONNECTIONS_MAX: usize = 128;
/// Maximum number of idle connections to a server.
const HTTP_IDLE_MAX: usize = 16;
/// Maximum size of the head of a response in bytes.
pub(super) const HTTP_HEAD_BYTES_MAX: usize = 64 * 1024;
/// Default `User-Agent` header.
pub(super) const USER_AGENT: &str = concat!("ipfs-cluster/", env!("CARGO_PKG_VERSION"));
/// Content coding without compression.
const IDENTITY: &str = "identity";

/// Maximum idle time of a reused connection. The HTTP server of Node.js, and thus js-ipfs, closes
/// idle connections after 5 s.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum time until an idle connection accepts another request.
const READY_TIMEOUT: Duration = Duration::from_millis(20);
/// Maximum time for opening a connection.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum timeout of a request, with which clocks cannot overflow.
const HEAD_TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Error of a request without a response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The server does not accept connections.
    #[error("failed to connect to {addr}: {source}")]
    Connect {
        /// Address of the server.
        addr: Addr,
        /// Error of the connection.
        source: io::Error,
    },
    /// The server did not respond in time.
    #[error("no response from {addr} within {after:?}")]
    Timeout {
        /// Address of the server.
        addr: Addr,
        /// Timeout of the request.
        after: Duration,
    },
    /// The connection failed, or the response is not valid HTTP.
    #[error("{addr}: {text}")]
    Protocol {
        /// Address of the server.
        addr: Addr,
        /// Error message of hyper.
        text: String,
    },
}

/// Client of one server. Clones share the connections.
#[derive(Clone)]
pub struct HttpClient(Arc<Pool>);

/// Way to a server.
#[derive(Clone)]
pub(super) enum Route {
    /// The streams lead to the server, directly or through a tunnel.
    Stream(Arc<dyn Connect>),
    /// A proxy forwards each request.
    Forwarded(Proxy),
}

struct Pool {
    route: Route,
    addr: Addr,
    /// Headers for the requests that lack them.
    defaults: HeaderMap,
    /// One permit for each concurrent request.
    permits: Arc<Semaphore>,
    /// Idle connections, oldest first.
    idle: Mutex<Vec<Idle>>,
}

struct Idle {
    conn: Connection,
    since: Instant,
}

/// Connection and its background task.
struct Connection {
    sender: SendRequest<Body>,
    _driver: JoinSet<()>,
}

impl fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpClient")
            .field("addr", &self.0.addr)
            .finish_non_exhaustive()
    }
}

impl HttpClient {
    /// Returns a client of the same server with other connections, `factor` times as many as the default.
    #[doc(hidden)]
    #[must_use]
    pub fn with_own_connections(&self, factor: usize) -> Self {
        Self(Arc::new(Pool {
            route: self.0.route.clone(),
            addr: self.0.addr.clone(),
            defaults: self.0.defaults.clone(),
            permits: Arc::new(Semaphore::new(
                HTTP_CONNECTIONS_MAX
                    .saturating_mul(factor)
                    .min(Semaphore::MAX_PERMITS),
            )),
            idle: Mutex::default(),
        }))
    }

    /// Creates a client that ignores `HTTP_PROXY`. The first request opens a connection.
    ///
    /// [`HttpUrl::client`](super::url::HttpUrl::client) creates the clients of outside services.
    pub fn new(connect: Arc<dyn Connect>, addr: Addr) -> Self {
        Self::with_connections(connect, addr, HTTP_CONNECTIONS_MAX)
    }

    /// Creates a client with at most `max` concurrent requests. Further ones wait. `usize::MAX`
    /// disables the limit.
    pub fn with_connections(connect: Arc<dyn Connect>, addr: Addr, max: usize) -> Self {
        Self::with_route(Route::Stream(connect), addr, max, HeaderMap::new())
    }

    /// Creates a client like [`Self::with_connections`] that sends plain HTTP through a proxy.
    #[must_use]
    pub fn with_proxy(proxy: Proxy, addr: Addr, max: usize) -> Self {
        Self::with_route(Route::Forwarded(proxy), addr, max, HeaderMap::new())
    }

    /// Creates a client that adds `headers` to the requests that lack them.
    pub(super) fn with_route(route: Route, addr: Addr, max: usize, headers: HeaderMap) -> Self {
        let host = match &addr {
            Addr::Tcp(..) | Addr::Tls(..) => HeaderValue::from_str(&addr.to_string()).ok(),
            Addr::Unix(_) => None,
        };
        let host = host.unwrap_or(HeaderValue::from_static("localhost"));
        let mut defaults = HeaderMap::from_iter([
            (header::HOST, host),
            (header::USER_AGENT, HeaderValue::from_static(USER_AGENT)),
            (header::ACCEPT_ENCODING, HeaderValue::from_static(IDENTITY)),
        ]);
        defaults.extend(headers);
        Self(Arc::new(Pool {
            route,
            addr,
            defaults,
            permits: Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS))),
            idle: Mutex::new(Vec::new()),
        }))
    }

    /// Returns the address of the server.
    #[must_use]
    pub fn addr(&self) -> &Addr {
        &self.0.addr
    }

    /// Opens the connection of the next request.
    pub async fn connect(&self) -> Result<(), HttpError> {
        let (lease, _) = self.0.acquire(true).await?;
        lease.release();
        Ok(())
    }

    /// Sends a request and waits for the head of its response.
    ///
    /// The timeout includes the wait for a connection, but not the body.
    pub async fn request(
        &self,
        request: Request<Body>,
        head_timeout: Duration,
    ) -> Result<Response<ResponseBody>, HttpError> {
        let sent = self.try_request(request, head_timeout).await;
        sent.map_err(|(error, _)| error)
    }

    /// Sends a request like [`Self::request`]. A request that never reached the server is returned
    /// with the error.
    pub async fn try_request(
        &self,
        mut request: Request<Body>,
        head_timeout: Duration,
    ) -> Result<Response<ResponseBody>, (HttpError, Option<Request<Body>>)> {
        let pool = &self.0;
        pool.prepare(&mut request);
        let needs_identity = request.headers()[header::ACCEPT_ENCODING] == IDENTITY;
        let mut response = match pool.send(request, head_timeout).await {
            Ok(response) => response,
            Err((error, mut unsent)) => {
                // The caller may send the request to another server.
                if let Some(request) = &mut unsent {
                    request.headers_mut().remove(header::PROXY_AUTHORIZATION);
                }
                return Err((error, unsent));
            }
        };
        let has_content = response.status().is_success() && !response.body().is_end_stream();
        if needs_identity
            && has_content
            && let Some(coding) = compression(response.headers())
        {
            let text = format!(
                "unsupported Content-Encoding {coding}; let the server send uncompressed content"
            );
            let addr = pool.addr.clone();
            return Err((HttpError::Protocol { addr, text }, None));
        }
        if let Route::Forwarded(proxy) = &pool.route {
            response.extensions_mut().insert(proxy.clone());
        }
        Ok(response)
    }
}

/// Returns a copy of a request that has no body and no effect. `PUT` and `DELETE` are idempotent,
/// but their second response could report a failure after a success.
fn copy_if_safe(request: &Request<Body>) -> Option<Request<Body>> {
    (request.method().is_safe() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::new(empty_body());
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.version_mut() = request.version();
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}

impl Pool {
    /// Adds the default headers. Reduces the URI to path and query, unless a proxy needs the host.
    fn prepare(&self, request: &mut Request<Body>) {
        let target = request
            .uri()
            .path_and_query()
            .cloned()
            .unwrap_or(PathAndQuery::from_static("/"));
        *request.uri_mut() = Uri::from(target.clone());
        for (name, value) in &self.defaults {
            let entry = request.headers_mut().entry(name);
            entry.or_insert_with(|| value.clone());
        }
        let Route::Forwarded(proxy) = &self.route else {
            return;
        };
        let host = request.headers()[header::HOST].as_bytes();
        let url = Uri::builder().scheme("http").authority(host);
        // The proxy rejects a request with an invalid host.
        if let Ok(url) = url.path_and_query(target).build() {
            *request.uri_mut() = url;
        }
        if let Some(login) = proxy.login() {
            let headers = request.headers_mut();
            headers.insert(header::PROXY_AUTHORIZATION, login);
        }
    }

    async fn send(
        self: &Arc<Self>,
        mut request: Request<Body>,
        head_timeout: Duration,
    ) -> Result<Response<ResponseBody>, (HttpError, Option<Request<Body>>)> {
        let deadline = Instant::now() + head_timeout.min(HEAD_TIMEOUT_MAX);
        let late = |_| HttpError::Timeout {
            addr: self.addr.clone(),
            after: head_timeout,
        };
        let mut may_reuse = true;
        loop {
            let acquired = timeout_at(deadline, self.acquire(may_reuse)).await;
            let (mut lease, reused) = match acquired.map_err(late).flatten() {
                Ok(acquired) => acquired,
                Err(error) => return Err((error, Some(request))),
            };
            let copy = reused.then(|| copy_if_safe(&request)).flatten();
            let sent = lease.conn.sender.try_send_request(request);
            let mut failed = match timeout_at(deadline, sent).await {
                Ok(Ok(response)) => {
                    return Ok(response.map(|body| ResponseBody {
                        body,
                        lease: Some(lease),
                    }));
                }
                Ok(Err(failed)) => failed,
                Err(elapsed) => return Err((late(elapsed), None)),
            };
            let (unsent, error) = (failed.take_message(), failed.into_error());
            match (unsent, copy) {
                // The server had closed the idle connection before the request.
                (Some(unsent), _) if reused => request = unsent,
                // The server closed the idle connection while the request was in flight.
                (None, Some(copy)) if !error.is_parse() => (request, may_reuse) = (copy, false),
                (unsent, _) => return Err((self.protocol_error(&error), unsent)),
            }
        }
    }

    /// Returns a connection, and whether it was idle before.
    async fn acquire(self: &Arc<Self>, may_reuse: bool) -> Result<(Lease, bool), HttpError> {
        let permit = self.permits.clone().acquire_owned().await;
        let permit = permit.map_err(|e| self.protocol_error(&e))?;
        let idle = match may_reuse {
            true => self.take_idle().await,
            false => None,
        };
        let (conn, reused) = match idle {
            Some(conn) => (conn, true),
            None => (self.open().await?, false),
        };
        let lease = Lease {
            conn,
            _permit: permit,
            pool: Arc::downgrade(self),
        };
        Ok((lease, reused))
    }

    /// Returns the most recently used idle connection that accepts a request.
    async fn take_idle(&self) -> Option<Connection> {
        loop {
            let mut conn = {
                let mut idle = self.idle.lock();
                idle.retain(|i| i.since.elapsed() < IDLE_TIMEOUT && !i.conn.sender.is_closed());
                idle.pop()?.conn
            };
            // The background task may need a moment to process the end of the last response. A
            // connection that is not ready by then still sends the body of its last request.
            if let Ok(Ok(())) = timeout(READY_TIMEOUT, conn.sender.ready()).await {
                return Some(conn);
            }
        }
    }

    async fn open(&self) -> Result<Connection, HttpError> {
        let opening = match &self.route {
            Route::Stream(connect) => connect.connect(self.addr.clone()),
            Route::Forwarded(proxy) => Box::pin(proxy.connect()),
        };
        let stream = timeout(CONNECT_TIMEOUT, opening)
            .await
            .unwrap_or_else(|_| {
                let text = format!("no response within {CONNECT_TIMEOUT:?}");
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            })
            .map_err(|source| HttpError::Connect {
                addr: self.addr.clone(),
                source,
            })?;
        let (sender, driver) = http1::Builder::new()
            .max_header_size(HTTP_HEAD_BYTES_MAX)
            .handshake(TokioIo::new(ServerConnection::new(stream)))
            .await
            .map_err(|e| self.protocol_error(&e))?;
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            // The caller receives the error with the response or its body.
            let _ = driver.await;
        });
        Ok(Connection {
            sender,
            _driver: tasks,
        })
    }

    fn protocol_error(&self, error: &dyn StdError) -> HttpError {
        HttpError::Protocol {
            addr: self.addr.clone(),
            text: match &self.route {
                Route::Stream(_) => with_causes(error),
                Route::Forwarded(proxy) => format!("{proxy}: {}", with_causes(error)),
            },
        }
    }
}

/// Returns the message of an error with all its causes, as Go prints them.
pub fn with_causes(error: &dyn StdError) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(c) = cause {
        let c_text = c.to_string();
        if !text.ends_with(&c_text) {
            text.push_str(": ");
            text.push_str(&c_text);
        }
        cause = c.source();
    }
    text
}

/// Connection in use.
struct Lease {
    conn: Connection,
    _permit: OwnedSemaphorePermit,
    pool: Weak<Pool>,
}

impl Lease {
    /// Returns the connection to the pool after a complete response.
    fn release(self) {
        let Some(pool) = self.pool.upgrade() else {
            return;
        };
        if !self.conn.sender.is_closed() {
            let mut idle = pool.idle.lock();
            idle.push(Idle {
                conn: self.conn,
                since: Instant::now(),
            });
            if idle.len() > HTTP_IDLE_MAX {
                idle.remove(0);
            }
        }
    }
}

/// Body of a response.
///
/// The pool reuses the connection after the end of the body. Dropping an incomplete body closes the
/// connection, so that the server stops.
pub struct ResponseBody {
    body: Incoming,
    lease: Option<Lease>,
}

impl fmt::Debug for ResponseBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseBody")
            .field("body", &self.body)
            .finish_non_exhaustive()
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        match &polled {
            Poll::Ready(None) => {
                if let Some(lease) = self.lease.take() {
                    lease.release();
                }
            }
            Poll::Ready(Some(Err(_))) => self.lease = None,
            Poll::Ready(Some(Ok(_))) | Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ResponseBody {
    /// Releases the connection of an empty body, which hyper never polls.
    fn drop(&mut self) {
        if self.body.is_end_stream()
            && let Some(lease) = self.lease.take()
        {
            lease.release();
        }
    }
}
