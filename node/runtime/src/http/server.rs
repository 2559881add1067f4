//! Accepts connections and serves each with one [`HttpService`] until shutdown.

use std::{
    fmt,
    future::{Future, ready},
    io,
    panic::AssertUnwindSafe,
    path::PathBuf,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::BoxStream};
use http::{HeaderName, HeaderValue, Request, StatusCode, Version, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    Response,
    connection::{ClientConnection, HEAD_BYTES_MAX, Oversized, head_bytes_max},
    full_body, http2,
    tls::TlsServer,
};
use crate::env::{Addr, ByteStream, Env, Listener};

/// Header with the scheme of a request. A server with TLS sets it, like a reverse proxy.
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Limits of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerLimits {
    /// Maximum time for the head of a request.
    pub read_header_timeout: Duration,
    /// Maximum time between two requests of a connection.
    pub idle_timeout: Duration,
    /// Maximum number of concurrent connections. The server does not accept further ones.
    pub connections_max: usize,
    /// Maximum time for a whole request. `None` disables the limit.
    pub read_timeout: Option<Duration>,
    /// Maximum time from the head of a request to the end of its response. `None` disables the
    /// limit.
    pub write_timeout: Option<Duration>,
    /// Maximum size of the headers of a request in bytes, without the URL.
    pub max_header_bytes: usize,
    /// Maximum time for pending requests during the shutdown.
    pub shutdown_timeout: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            read_header_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(120),
            read_timeout: None,
            write_timeout: None,
            connections_max: 16 * 1024,
            max_header_bytes: HEAD_BYTES_MAX,
            shutdown_timeout: Duration::from_secs(5),
        }
    }
}

/// Function that responds to all requests of a server. The extensions of a request contain its
/// [`ClientName`].
pub type HttpService = Arc<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response> + Send + Sync>;

/// Sender of a request: an address, or the ID of a peer.
#[derive(Debug, Clone)]
pub struct ClientName(pub Arc<str>);

/// Accepted connections with the names of their clients.
pub type IncomingConnections = BoxStream<'static, (ByteStream, String)>;

/// Error of starting a server.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address is in use, or not permitted.
    #[error("failed to listen on {addr}: {source}{}", listen_hint(addr, source))]
    Listen {
        /// Configured address.
        addr: Addr,
        /// Error of the operating system.
        #[source]
        source: io::Error,
    },
    /// The file of the access log cannot be opened.
    #[error("failed to open access log {path}: {source}", path = path.display())]
    Log {
        /// Configured file.
        path: PathBuf,
        /// Error of the operating system.
        #[source]
        source: io::Error,
    },
}

fn listen_hint(addr: &Addr, error: &io::Error) -> &'static str {
    match (addr.host_and_port(), error.kind()) {
        (Some((_, 1..1024)), io::ErrorKind::PermissionDenied) => {
            "; give the program the capability CAP_NET_BIND_SERVICE, or use a port above 1023"
        }
        _ => "",
    }
}

/// Running server. Dropping the value closes all connections.
pub struct Server {
    addresses: Vec<Addr>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
    settings: ConnectionSettings,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

impl Server {
    /// Listens on `addrs`, with TLS on those that `tls` secures.
    pub async fn listen(
        env: &Env,
        addrs: &[Addr],
        tls: Option<TlsServer>,
        service: HttpService,
        limits: ServerLimits,
    ) -> Result<Self, ListenError> {
        let mut server = Self {
            addresses: Vec::new(),
            stop: watch::Sender::new(false),
            tasks: JoinSet::new(),
            settings: ConnectionSettings::new(service, limits),
        };
        let slots = Arc::new(Semaphore::new(limits.connections_max));
        for addr in addrs {
            let failed = |source| ListenError::Listen {
                addr: addr.clone(),
                source,
            };
            let mut settings = server.settings.clone();
            settings.tls = tls.clone().filter(|tls| tls.secures(addr));
            if addr.is_tls() && settings.tls.is_none() {
                return Err(failed(io::Error::other("the server has no certificate")));
            }
            let listener = env.listen.listen(addr.clone()).await.map_err(failed)?;
            server.addresses.push(match listener.local_addr() {
                Addr::Tcp(host, port) if addr.is_tls() => Addr::Tls(host, port),
                local => local,
            });
            server.spawn_accept_loop(incoming(listener), settings, slots.clone());
        }
        Ok(server)
    }

    /// Serves further connections, without TLS.
    pub fn add_connections(&mut self, connections: IncomingConnections) {
        let settings = self.settings.clone();
        let slots = Arc::new(Semaphore::new(settings.limits.connections_max));
        self.spawn_accept_loop(connections, settings, slots);
    }

    fn spawn_accept_loop(
        &mut self,
        connections: IncomingConnections,
        settings: ConnectionSettings,
        slots: Arc<Semaphore>,
    ) {
        let stop = self.stop.subscribe();
        self.tasks
            .spawn(accept_loop(connections, settings, slots, stop));
    }

    /// Runs a task of the server. [`Self::shutdown`] waits for the task.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Returns the addresses with their actual ports.
    #[must_use]
    pub fn addresses(&self) -> &[Addr] {
        &self.addresses
    }

    /// Rejects new requests and waits for pending ones until the configured timeout.
    pub async fn shutdown(mut self) {
        self.stop.send_replace(true);
        let ended = async { while self.tasks.join_next().await.is_some() {} };
        let _ = timeout(
            self.settings.limits.shutdown_timeout + Duration::from_secs(1),
            ended,
        )
        .await;
    }
}

/// Accepts the connections of a listener. After an error, such as too many open files, it tries
/// again.
fn incoming(listener: Box<dyn Listener>) -> IncomingConnections {
    futures::stream::unfold(listener, |mut listener| async move {
        loop {
            match listener.accept().await {
                Ok((stream, client)) => return Some(((stream, client.to_string()), listener)),
                Err(error) => {
                    let addr = listener.local_addr();
                    tracing::warn!(%error, %addr, "failed to accept connection");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    })
    .boxed()
}

#[derive(Clone)]
struct ConnectionSettings {
    service: HttpService,
    tls: Option<TlsServer>,
    limits: ServerLimits,
    http2_slots: Arc<Semaphore>,
}

impl ConnectionSettings {
    fn new(service: HttpService, limits: ServerLimits) -> Self {
        Self {
            service,
            tls: None,
            limits,
            http2_slots: Arc::new(Semaphore::new(http2::SHARED_STREAMS_MAX)),
        }
    }
}

async fn accept_loop(
    mut accepted: IncomingConnections,
    settings: ConnectionSettings,
    slots: Arc<Semaphore>,
    mut stop: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    loop {
        let permit = tokio::select! {
            biased;
            _ = stop.wait_for(|s| *s) => break,
            Some(_) = connections.join_next() => continue,
            permit = slots.clone().acquire_owned() => permit,
        };
        let Ok(permit) = permit else { break };
        let next = tokio::select! {
            biased;
            _ = stop.wait_for(|s| *s) => break,
            next = accepted.next() => next,
        };
        let Some((stream, client)) = next else { break };
        connections.spawn(serve_connection(
            stream,
            ClientName(client.into()),
            settings.clone(),
            stop.clone(),
            permit,
        ));
    }
    drop(accepted);
    while connections.join_next().await.is_some() {}
}

/// Serves a connection until the client closes it, or until the end of the current request after a
/// stop.
async fn serve_connection(
    stream: ByteStream,
    client: ClientName,
    settings: ConnectionSettings,
    mut stop: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
) {
    let ConnectionSettings {
        service,
        tls,
        limits,
        http2_slots,
    } = settings;
    let (stream, version) = match &tls {
        Some(tls) => match tls.accept(stream, limits.read_header_timeout).await {
            Some(accepted) => accepted,
            None => return,
        },
        None => (stream, Version::HTTP_11),
    };
    let respond = move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        if tls.is_some() {
            request
                .headers_mut()
                .insert(FORWARDED_PROTO, HeaderValue::from_static("https"));
        }
        let response = AssertUnwindSafe(service(request)).catch_unwind();
        response.map(|result| result.unwrap_or_else(|_| internal_error()))
    };
    if version == Version::HTTP_2 {
        let service = Arc::new(move |request| respond(request).boxed());
        return Box::pin(http2::serve(stream, service, limits, http2_slots, stop)).await;
    }
    let connection = ClientConnection::new(stream, limits);
    let head = connection.current_head();
    let handler = service_fn(move |request: Request<Incoming>| {
        head.report(request.body());
        let response = match head.oversized() {
            Some(part) => ready(refuse_head(part)).left_future(),
            None => respond(request).right_future(),
        };
        async move {
            Ok::<_, io::Error>(match limits.write_timeout {
                Some(limit) => timeout(limit, response).await?,
                None => response.await,
            })
        }
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .title_case_headers(true)
        .header_read_timeout(limits.idle_timeout)
        .max_header_size(head_bytes_max(limits.max_header_bytes))
        .max_buf_size(head_bytes_max(limits.max_header_bytes));
    let mut connection = pin!(builder.serve_connection(TokioIo::new(connection), handler));
    // An error concerns only the client: it disconnected, or received the reason as a response.
    tokio::select! {
        biased;
        _ = stop.wait_for(|s| *s) => connection.as_mut().graceful_shutdown(),
        _ = connection.as_mut() => return,
    }
    let _ = timeout(limits.shutdown_timeout, connection).await;
}

/// Returns the response after a panic, which the panic hook has already logged.
fn internal_error() -> Response {
    error_response(StatusCode::INTERNAL_SERVER_ERROR, "internal error")
}

fn refuse_head(part: Oversized) -> Response {
    match part {
        Oversized::Url => error_response(
            StatusCode::URI_TOO_LONG,
            "the URL is longer than 64 KiB; send at most 1000 CIDs in one request",
        ),
        Oversized::Headers => error_response(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "the headers of the request are too large; send fewer or shorter headers",
        ),
    }
}

/// Returns an error that clients of the cluster and of Kubo can read. `ipfs` requires the key `type`.
fn error_response(status: StatusCode, message: &'static str) -> Response {
    let code = status.as_u16();
    let body = format!("{{\"code\":{code},\"message\":\"{message}\",\"type\":\"error\"}}\n");
    let mut response = Response::new(full_body(body));
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http::HeaderMap;
    use http_body::Frame;
    use http_body_util::{BodyExt, StreamBody};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use warp::{Filter, path::FullPath};

    use super::*;
    use crate::{
        env::real,
        http::{
            BoxError,
            client::{HttpClient, HttpError},
            empty_body, filter,
        },
    };

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Responds with a trailer, and panics at the path `/panic`.
    async fn respond(path: FullPath) -> Response {
        assert_ne!(path.as_str(), "/panic", "requested by the test");
        with_trailer("text".to_owned())
    }

    fn with_trailer(text: String) -> Response {
        let error = HeaderValue::from_static("none");
        let trailers = HeaderMap::from_iter([(HeaderName::from_static("x-error"), error)]);
        let frames = [Frame::data(text.into()), Frame::trailers(trailers)];
        let frames = stream::iter(frames.map(Ok::<_, BoxError>));
        let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
        let trailer = HeaderValue::from_static("X-Error");
        response.headers_mut().insert(header::TRAILER, trailer);
        response
    }

    async fn start(limits: ServerLimits) -> (Server, Addr) {
        let listen = [Addr::Tcp("127.0.0.1".to_owned(), 0)];
        let service = Arc::new(filter::service(warp::path::full().then(respond).boxed()));
        let server = Server::listen(&real::env(), &listen, None, service, limits).await;
        let server = server.unwrap();
        let addr = server.addresses()[0].clone();
        (server, addr)
    }

    /// Sends raw bytes and reads until the server closes the connection.
    async fn send_raw(addr: &Addr, bytes: &[u8]) -> String {
        let mut stream = real::env().connect.connect(addr.clone()).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut response = Vec::new();
        let read = stream.read_to_end(&mut response);
        timeout(TIMEOUT, read).await.unwrap().unwrap();
        String::from_utf8_lossy(&response).into_owned()
    }

    #[tokio::test]
    async fn panicking_handler_returns_500_and_server_continues() {
        let (server, addr) = start(ServerLimits::default()).await;
        let client = HttpClient::new(real::env().connect, addr);
        let get = async |path: &str| {
            let request = Request::get(path).body(empty_body()).unwrap();
            let response = client.request(request, TIMEOUT).await?;
            let status = response.status().as_u16();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            Ok::<_, HttpError>((status, body))
        };
        let (status, body) = get("/panic").await.unwrap();
        assert_eq!(status, 500);
        assert!(String::from_utf8_lossy(&body).contains("internal error"));
        assert_eq!(get("/").await.unwrap().0, 200);
        server.shutdown().await;
        assert!(get("/").await.is_err());
    }

    #[tokio::test]
    async fn pipelined_requests_get_trailers_without_te_header() {
        let (_server, addr) = start(ServerLimits::default()).await;
        let request = "GET / HTTP/1.1\r\nHost: x\r\n\r\n";
        let last = "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        let response = send_raw(&addr, format!("{request}{request}{last}").as_bytes()).await;
        assert_eq!(response.matches("HTTP/1.1 200 OK").count(), 3, "{response}");
        let trailers = response.matches("0\r\nX-Error: none\r\n\r\n").count();
        assert_eq!(trailers, 3, "{response}");
    }

    /// Responds with the path, the number of `TE` headers and the body of a request.
    async fn echo(request: Request<Incoming>) -> Response {
        let (head, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let te = head.headers.get_all(header::TE).iter().count();
        let body = String::from_utf8_lossy(&body);
        with_trailer(format!("[{} {te} {body}]", head.uri))
    }

    #[tokio::test]
    async fn requests_in_any_pieces_get_trailers() {
        let requests = "POST /a HTTP/1.1\r\nContent-Length: 22\r\n\r\nGET /no HTTP/1.1\r\n\r\n.\n\
             GET /b HTTP/1.1\r\nUpgrade: h2c\r\n\r\n\
             \r\nPUT /c HTTP/1.1\nTransfer-Encoding: chunked\n\n\
             3;x=y\r\na\n\n\r\nA\r\n0123456789\r\n0\r\nT: u\r\n\r\n\
             GET /d HTTP/1.1\r\nConnection: close\r\n\r\n";
        let service = Arc::new(|request| echo(request).boxed());
        let settings = ConnectionSettings::new(service, ServerLimits::default());
        let (stop, slots) = (watch::Sender::new(false), Arc::new(Semaphore::new(1)));
        for step in 1..requests.len() {
            // The server reads at most `step` bytes at once.
            let (mut client, server) = tokio::io::duplex(step);
            let serve = serve_connection(
                Box::new(server),
                ClientName("test".into()),
                settings.clone(),
                stop.subscribe(),
                slots.clone().acquire_owned().await.unwrap(),
            );
            let exchange = async {
                let (mut read, mut write) = tokio::io::split(&mut client);
                let mut response = String::new();
                let sent = write.write_all(requests.as_bytes());
                let (sent, read) = tokio::join!(sent, read.read_to_string(&mut response));
                sent.and(read).unwrap();
                response
            };
            let (response, ()) = tokio::join!(exchange, serve);
            let bodies = response
                .split('[')
                .skip(1)
                .filter_map(|text| text.split_once(']'));
            let bodies: Vec<_> = bodies.map(|(body, _)| body).collect();
            let expected = [
                "/a 1 GET /no HTTP/1.1\r\n\r\n.\n",
                "/b 1 ",
                "/c 1 a\n\n0123456789",
                "/d 1 ",
            ];
            assert_eq!(bodies, expected, "in steps of {step}");
            let trailers = response.matches("0\r\nX-Error: none\r\n\r\n").count();
            assert_eq!(trailers, 4, "in steps of {step}");
        }
    }

    #[tokio::test]
    async fn malformed_and_oversized_heads_are_rejected() {
        let (_server, addr) = start(ServerLimits::default()).await;
        let long = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "y".repeat(200_000));
        for (bytes, status) in [
            (&b"\x16\x03\x01\x02\x00\x01"[..], "HTTP/1.1 400"),
            (b"nonsense\r\n\r\n", "HTTP/1.1 400"),
            (long.as_bytes(), "HTTP/1.1 431"),
        ] {
            let response = send_raw(&addr, bytes).await;
            assert!(response.starts_with(status), "{response}");
        }
    }

    #[tokio::test]
    async fn heads_pass_up_to_limit_then_get_reason() {
        let limits = ServerLimits {
            max_header_bytes: 4096,
            ..ServerLimits::default()
        };
        let (_server, addr) = start(limits).await;
        let large = |bytes| format!("X: {}\r\n", "y".repeat(bytes));
        for (query, headers, status) in [
            (65_500, large(8000), 200),
            (0, "A: b\r\n".repeat(98), 200),
            (65_535, String::new(), 414),
            (4 << 20, String::new(), 414),
            (0, large(8200), 431),
            (0, "A: b\r\n".repeat(99), 431),
        ] {
            let query = "q".repeat(query);
            // The refusal must not replace the response to an earlier request.
            let requests = format!(
                "GET / HTTP/1.1\r\n\r\nPOST /?{query} HTTP/1.1\r\n{headers}Connection: close\r\n\r\n"
            );
            let text = send_raw(&addr, requests.as_bytes()).await;
            let responses: Vec<_> = text.split("HTTP/1.1 ").skip(1).collect();
            let statuses: Vec<_> = responses.iter().map(|r| r[..3].to_owned()).collect();
            assert_eq!(statuses, ["200".to_owned(), status.to_string()], "{text}");
            let reason = format!("{{\"code\":{status},\"message\":\"the ");
            assert_eq!(text.contains(&reason), status != 200, "{text}");
        }
    }

    #[tokio::test]
    async fn slow_or_idle_client_is_disconnected() {
        let limits = ServerLimits {
            read_header_timeout: Duration::from_millis(50),
            idle_timeout: Duration::from_millis(50),
            ..ServerLimits::default()
        };
        let (_server, addr) = start(limits).await;
        for bytes in ["GET / HTTP/1.1\r\nHost: x", ""] {
            let response = send_raw(&addr, bytes.as_bytes()).await;
            assert!(!response.contains("200 OK"), "{response}");
        }
    }
}
