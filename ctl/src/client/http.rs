//! Requests to the first reachable target.

use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::BodyExt;
use ipfs_cluster_protocol::{
    api::{
        frames::{FRAMES, FULL_DUPLEX, STREAM_HEADER},
        tenant::TENANT_HEADER,
        trash::REMOVAL_HEADER,
    },
    trash::RemovalId,
};
use ipfs_cluster_runtime::{
    env::{Addr, Connect},
    http::{
        Body,
        client::{HttpClient, HttpError, ResponseBody, with_causes},
        empty_body, full_body,
        response::is_redirect,
    },
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    connect::{ByteStream, Connector, SocketConnector},
    error::Error,
    response::{ApiResponse, ItemStream},
    target::Target,
};

/// Header with the log index of a write.
const INDEX_HEADER: &str = "X-Cluster-Index";
/// Header `User-Agent` of all requests.
const USER_AGENT: &str = concat!("ipfs-cluster-ctl/", env!("CARGO_PKG_VERSION"));
/// Time that each target has for a check, unless the options set a timeout.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of redirects that a request follows.
const REDIRECTS_MAX: usize = 9;

/// User of a protected API.
#[derive(Clone)]
pub struct Credentials {
    /// Name of the user.
    pub user: String,
    /// Password, hidden in debug output.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// Callback for debugging. Receives method and path of each request, and status and body of each
/// response.
pub type TrafficLog = Arc<dyn Fn(&str) + Send + Sync>;

/// Options of a client.
#[derive(Clone, Default)]
pub struct Options {
    /// User for protected APIs.
    pub credentials: Option<Credentials>,
    /// Token for protected APIs. Takes precedence over `credentials`.
    pub token: Option<String>,
    /// Timeout for the headers of a response and for each chunk of its body. Disabled by default.
    pub timeout: Option<Duration>,
    /// Receives all requests and responses.
    pub traffic_log: Option<TrafficLog>,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("credentials", &self.credentials)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// Client for the API of a cluster. Sends requests to the first reachable target. Cheap to clone.
#[derive(Clone)]
pub struct Client(
    Arc<Inner>,
    Option<Arc<str>>,
    Option<Arc<str>>,
    Option<RemovalId>,
);

struct Inner {
    connector: Arc<dyn Connector>,
    servers: Vec<Server>,
    /// Index of the server that responded last.
    reached: AtomicUsize,
    options: Options,
    /// Highest log index in a response to a write or a linearizable read.
    index: AtomicU64,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("servers", &self.0.servers)
            .field("options", &self.0.options)
            .finish_non_exhaustive()
    }
}

/// Target and its connections.
#[derive(Debug, Clone)]
pub(super) struct Server {
    target: Arc<Target>,
    http: HttpClient,
}

/// HTTP connection for one request at a time.
#[derive(Debug)]
pub struct Connection(Server);

impl Client {
    /// Creates a client for APIs over TCP, unix sockets, or libp2p without a secret.
    pub fn new(targets: Vec<Target>) -> Result<Self, Error> {
        Self::with_connector(
            Arc::new(SocketConnector::default()),
            targets,
            Options::default(),
        )
    }

    /// Creates a client with custom connections.
    pub fn with_connector(
        connector: Arc<dyn Connector>,
        targets: Vec<Target>,
        options: Options,
    ) -> Result<Self, Error> {
        if targets.is_empty() {
            return Err(Error::Address(String::new()));
        }
        let servers = targets.into_iter().map(Arc::new);
        let servers = servers.map(|target| Server::new(&connector, target, usize::MAX));
        Ok(Self(
            Arc::new(Inner {
                servers: servers.collect(),
                connector,
                reached: AtomicUsize::new(0),
                options,
                index: AtomicU64::new(0),
            }),
            None,
            None,
            None,
        ))
    }

    /// Returns a client that acts as a tenant, or with `None` as its credentials say. This needs the scope
    /// `admin`. Peers without tenants ignore it, so check it with [`Client::tenant`].
    #[must_use]
    pub fn acting_as(&self, tenant: Option<&str>) -> Self {
        Self(
            self.0.clone(),
            tenant.map(Arc::from),
            self.2.clone(),
            self.3,
        )
    }

    /// Returns a client that adds parameters to the query of each pin, unpin and upload. Older peers ignore them.
    #[doc(hidden)]
    #[must_use]
    pub fn pinning_with(&self, parameters: &ipfs_cluster_protocol::api::query::Query) -> Self {
        let text = Some(parameters.to_string()).filter(|text| !text.is_empty());
        Self(self.0.clone(), self.1.clone(), text.map(Arc::from), self.3)
    }

    /// Returns a client whose removals can be selected in the trash with the parameter `removal`.
    #[must_use]
    pub fn removing_as(&self, id: RemovalId) -> Self {
        Self(self.0.clone(), self.1.clone(), self.2.clone(), Some(id))
    }

    /// Returns the highest log index of this client's writes. A read with this `min-index` includes
    /// all of them, on any peer.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.0.index.load(Ordering::Relaxed)
    }

    /// Returns all servers with their indexes, starting with the one that responded last.
    fn servers(&self) -> impl Iterator<Item = (usize, &Server)> {
        let servers = self.0.servers.iter().enumerate();
        let reached = self.0.reached.load(Ordering::Relaxed);
        servers.clone().skip(reached).chain(servers.take(reached))
    }

    /// Runs a read that must end. A target that does not finish it in time passes it to the next one.
    #[doc(hidden)]
    pub async fn checking<T>(
        &self,
        read: impl AsyncFn(&Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let limit = self.timeout().unwrap_or(CHECK_TIMEOUT);
        let mut result = Err(Error::Timeout(limit));
        for (index, _) in self.servers() {
            self.0.reached.store(index, Ordering::Relaxed);
            result = tokio::time::timeout(limit, read(self))
                .await
                .unwrap_or(Err(Error::Timeout(limit)));
            if !matches!(
                result,
                Err(Error::Timeout(_) | Error::Http { .. } | Error::Api { code: 502.., .. })
            ) {
                break;
            }
        }
        result
    }

    /// Opens a separate connection to the first reachable target.
    pub async fn open_connection(&self) -> Result<Connection, Error> {
        let mut failed = Vec::new();
        for (_, server) in self.servers() {
            let server = Server::new(&self.0.connector, server.target.clone(), 1);
            match server.http.connect().await {
                Ok(()) => return Ok(Connection(server)),
                Err(e) => failed.push(server.error(e)),
            }
        }
        Err(Error::of_all_targets(failed))
    }

    /// Returns the timeout for the next chunk of a response.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.0.options.timeout
    }

    /// Passes a text to [`Options::traffic_log`].
    pub(super) fn log_text(&self, text: &str) {
        if let Some(watch) = &self.0.options.traffic_log {
            watch(text);
        }
    }

    /// Passes received bytes to [`Options::traffic_log`].
    pub(super) fn log_bytes(&self, bytes: &[u8]) {
        if self.0.options.traffic_log.is_some() {
            self.log_text(String::from_utf8_lossy(bytes).trim_end());
        }
    }

    /// Sends a request without a body and parses the response.
    pub(super) async fn get_object<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
    ) -> Result<T, Error> {
        self.send(method, path, empty_body()).await?.json().await
    }

    /// Sends a request without a body and streams the objects in the response.
    pub(super) async fn get_stream<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
    ) -> Result<ItemStream<T>, Error> {
        let response = self.send(method, path, empty_body()).await?;
        Ok(ItemStream::new(response))
    }

    /// Sends a JSON body.
    pub(super) async fn post_json(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<ApiResponse, Error> {
        let body = serde_json::to_vec(body).map_err(|e| Error::Decode(e.to_string()))?;
        self.send(Method::POST, path, full_body(body)).await
    }

    /// Sends a request and waits for the headers of the response. Converts HTTP errors.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<ApiResponse, Error> {
        self.send_with_type(method, path, None, body).await
    }

    /// Sends a request with a content type.
    /// The box keeps the crates of the callers from compiling the transports again.
    pub(super) fn send_with_type<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        content_type: Option<&'a str>,
        body: Body,
    ) -> BoxFuture<'a, Result<ApiResponse, Error>> {
        Box::pin(async move {
            let response = self.exchange(method, path, content_type, body).await?;
            response.checked().await
        })
    }

    /// Sends a request and waits for the headers of the response, which can be an error.
    ///
    /// A GET request follows redirects within its server. Other servers must not get the credentials.
    pub(super) async fn exchange(
        &self,
        method: Method,
        path: &str,
        content_type: Option<&str>,
        body: Body,
    ) -> Result<ApiResponse, Error> {
        let path = &*match &self.2 {
            Some(further) if method == Method::POST && path.contains('?') => {
                format!("{path}&{further}")
            }
            Some(further) if method == Method::DELETE && !path.contains('?') => {
                format!("{path}?{further}")
            }
            _ => path.to_owned(),
        };
        let redirects = if method == Method::GET {
            REDIRECTS_MAX
        } else {
            0
        };
        let (mut server, mut response) = self.send_once(method, path, content_type, body).await?;
        let mut path = path.to_owned();
        for _ in 0..redirects {
            let Some(next) = server.redirected_path(&path, &response) else {
                break;
            };
            path = next;
            let sent = self.send_once(Method::GET, &path, None, empty_body());
            (server, response) = sent.await?;
        }
        Ok(ApiResponse::new(self.clone(), server.clone(), response))
    }

    /// Sends a request to the first reachable server.
    async fn send_once(
        &self,
        method: Method,
        path: &str,
        content_type: Option<&str>,
        body: Body,
    ) -> Result<(&Server, Response<ResponseBody>), Error> {
        self.log_text(&format!("{method} {path}"));
        let mut request = self.request(method, path, content_type, body)?;
        let mut failed = Vec::new();
        for (index, server) in self.servers() {
            match server.send(request, self.timeout()).await {
                Ok(response) => {
                    self.0.reached.store(index, Ordering::Relaxed);
                    self.record_index(&response);
                    self.log_text(&response.status().to_string());
                    return Ok((server, response));
                }
                Err((error, None)) => return Err(error),
                // The request never reached this server.
                Err((error, Some(unsent))) => {
                    failed.push(error);
                    request = unsent;
                }
            }
        }
        Err(Error::of_all_targets(failed))
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        content_type: Option<&str>,
        body: Body,
    ) -> Result<Request<Body>, Error> {
        let removal = self.3.filter(|_| !method.is_safe());
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::CONNECTION, FULL_DUPLEX)
            .header(STREAM_HEADER, FRAMES);
        if let Some(kind) = content_type {
            request = request.header(header::CONTENT_TYPE, kind);
        }
        if let Some(id) = removal {
            request = request.header(REMOVAL_HEADER, id.to_string());
        }
        if let Some(tenant) = &self.1 {
            request = request.header(TENANT_HEADER, &**tenant);
        }
        if let Some(token) = &self.0.options.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        } else if let Some(Credentials { user, password }) = &self.0.options.credentials {
            let token = STANDARD.encode(format!("{user}:{password}"));
            request = request.header(header::AUTHORIZATION, format!("Basic {token}"));
        }
        request.body(body).map_err(|e| Error::Http {
            target: path.to_owned(),
            why: e.to_string(),
        })
    }

    fn record_index(&self, response: &Response<ResponseBody>) {
        let index = response.headers().get(INDEX_HEADER);
        if let Some(n) = index.and_then(|v| v.to_str().ok()?.parse().ok()) {
            self.0.index.fetch_max(n, Ordering::Relaxed);
        }
    }
}

impl Server {
    fn new(connector: &Arc<dyn Connector>, target: Arc<Target>, connections_max: usize) -> Self {
        let connect = Arc::new(TargetConnect(connector.clone(), target.clone()));
        // Only for debug output: `TargetConnect` knows the target.
        let addr = Addr::Tcp(target.authority(), 0);
        let http = match connector.forward_proxy(&target) {
            Some(proxy) => HttpClient::with_proxy(proxy, addr, connections_max),
            None => HttpClient::with_connections(connect, addr, connections_max),
        };
        Self { target, http }
    }

    /// Returns the path and the query of a redirect to this server.
    fn redirected_path(&self, path: &str, response: &Response<ResponseBody>) -> Option<String> {
        let location = response.headers().get(header::LOCATION);
        let location = location.filter(|_| is_redirect(response.status()))?;
        let url = self.target.url(path)?;
        let next = url.redirect(location.to_str().ok()?).ok()?;
        next.has_origin_of(&url).then(|| next.path().to_owned())
    }

    /// Sends a request and waits for the headers of the response. Returns an unsent request with
    /// the error.
    async fn send(
        &self,
        mut request: Request<Body>,
        timeout: Option<Duration>,
    ) -> Result<Response<ResponseBody>, (Error, Option<Request<Body>>)> {
        match HeaderValue::from_str(&self.target.host_header()) {
            Ok(host) => request.headers_mut().insert(header::HOST, host),
            Err(e) => return Err((self.broken(&e), Some(request))),
        };
        let timeout = timeout.unwrap_or(Duration::MAX);
        let sent = self.http.try_request(request, timeout).await;
        sent.map_err(|(error, unsent)| (self.error(error), unsent))
    }

    fn error(&self, error: HttpError) -> Error {
        match error {
            HttpError::Connect { source, .. } => Error::connect(&self.target, &source),
            HttpError::Timeout { after, .. } => Error::Timeout(after),
            HttpError::Protocol { text, .. } => Error::Http {
                target: self.target.to_string(),
                why: text,
            },
        }
    }

    /// Returns the error of a response with an incomplete body.
    pub(super) fn broken(&self, error: &dyn std::error::Error) -> Error {
        Error::Http {
            target: self.target.to_string(),
            why: with_causes(error),
        }
    }
}

/// Connects to one target.
struct TargetConnect(Arc<dyn Connector>, Arc<Target>);

impl Connect for TargetConnect {
    fn connect(&self, _: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        self.0.connect(&self.1)
    }
}

impl Connection {
    /// Returns the target of the connection.
    #[must_use]
    pub fn target(&self) -> &Target {
        &self.0.target
    }

    /// Sends a request without a body. Returns status and body of the response. Intended for load
    /// generators.
    pub async fn post(&mut self, path: &str) -> Result<(u16, Bytes), Error> {
        let server = &self.0;
        let request = Request::post(path).header(header::USER_AGENT, USER_AGENT);
        let request = request.body(empty_body()).map_err(|e| server.broken(&e))?;
        let response = server.send(request, None).await.map_err(|(e, _)| e)?;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await;
        Ok((status, body.map_err(|e| server.broken(&e))?.to_bytes()))
    }
}
