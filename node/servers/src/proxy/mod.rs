//! IPFS proxy: the API of the IPFS node, in which the cluster handles pins and uploads.
//!
//! ```text
//! request ─▶ ClusterRow::of ── pin/*, add, files/*, repo/*, … ────▶ run_command ─▶ Cluster
//!                 └─────────── all other requests ────────▶ forward ─▶ Kubo over HTTP
//!                                                                      or the embedded node
//! ```
//!
//! With the embedded node, the cluster also executes `key/*` and `name/*`. Kubo keeps its own keys.
//!
//! The proxy streams requests and responses. A slow reader on one side slows the writer on the
//! other side.
//!
//! [`NodeHeaders`] adds the headers of the IPFS node to the responses of the cluster, so that web
//! pages see no difference.

mod cluster_commands;
mod denials;
mod files;
mod hashed;
mod node;
mod pages;
mod pin_check;
mod publication;
mod put;

use std::{path::PathBuf, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use ipfs_cluster_control::cluster::{Cluster, add::Purpose};
use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::{
    api::query::{Query, unescape},
    token::TokenScope,
};
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    http::{
        access_log::LogComponent,
        client::HttpClient,
        server::{ListenError, Server, ServerLimits},
    },
    metrics::Metrics,
};
use warp::{Filter, filters::BoxedFilter};

pub(crate) use self::files::{explain_quota, within};
use self::{
    hashed::HashedReads,
    node::{Headers, NodeHeaders},
};
use super::{
    add::{self, UploadTarget},
    error::ApiError,
    filters::{Matched, RequestBody, request},
    guard::{self, Cors, ForeignPage, KnownHosts},
    ipfs_commands::{self, COMMANDS_PATH, ClusterCommand, Effect, Row, by_name, uses_files},
    ipfs_rpc::{self, Command, FoundCommand, IpfsRequest},
    login::{Access, Login},
    middleware::ServerConfig,
    response::Response,
    service::redirect_to_clean_path,
    users::{Caller, PUBLISH_PATH},
};

/// Value of the header `Server` in responses of the cluster.
const SERVER: HeaderValue = HeaderValue::from_static("ipfs-cluster/ipfsproxy/1.1.6");
/// Configuration of the IPFS proxy.
#[derive(Debug, Clone)]
pub struct ProxyConfig {
    /// Listen addresses.
    pub listen: Vec<Addr>,
    /// Login and certificate.
    pub access: Access,
    /// Limits of the server.
    pub limits: ServerLimits,
    /// File of the access log. By default, it is part of the log of the program.
    pub log_file: Option<PathBuf>,
    /// Public host names under which browsers may use the proxy.
    pub allowed_hosts: Vec<String>,
    /// IPFS node behind the proxy.
    pub node: ProxyTarget,
    /// Headers that the proxy copies from the node, in addition to those of CORS.
    pub extract_headers: Vec<HeaderName>,
    /// Path that the proxy requests to learn these headers.
    pub extract_path: String,
    /// Time for which the proxy caches these headers. Zero disables the expiry.
    pub extract_ttl: Duration,
}

/// IPFS node behind the proxy.
#[derive(Debug, Clone)]
pub enum ProxyTarget {
    /// RPC of an external node, such as Kubo.
    Http(HttpClient),
    /// Node in this process.
    Embedded(Arc<Embedded>),
}

/// Serves the IPFS proxy.
pub async fn serve_proxy(
    config: ProxyConfig,
    env: &Env,
    cluster: Cluster,
    metrics: &Metrics,
) -> Result<Server, ListenError> {
    if config.access.login.is_none() {
        cluster.add_open_api("IPFS proxy", config.listen.iter().any(Addr::is_public));
    }
    let filter = filter(&config, None, cluster.clone());
    let server = ServerConfig {
        tls: config.access.tls,
        login: Some(Login::for_proxy(&cluster, config.access.login)),
        limits: config.limits,
        log_file: config.log_file,
        ..ServerConfig::new(LogComponent::Proxy, &config.listen)
    };
    server.serve(env, metrics, filter).await
}

/// Returns the filter that responds to all requests. `cors` permits further web pages.
pub(super) fn filter(
    config: &ProxyConfig,
    cors: Option<Cors>,
    cluster: Cluster,
) -> BoxedFilter<(Response,)> {
    let service = Arc::new(ProxyService {
        hosts: config
            .access
            .known_hosts(&config.listen, &config.allowed_hosts),
        cors,
        reads: HashedReads::new(cluster.ipfs().block_events()),
        cluster,
        node_headers: NodeHeaders::new(config),
        node: config.node.clone(),
    });
    let filter = request().and(ipfs_rpc::command());
    let filter = filter.and(warp::ext::optional::<Caller>());
    let filter = filter.then(move |request, node_command, caller| {
        let service = service.clone();
        service.respond(request, node_command, caller)
    });
    filter.boxed()
}

struct ProxyService {
    hosts: KnownHosts,
    cors: Option<Cors>,
    cluster: Cluster,
    node_headers: NodeHeaders,
    node: ProxyTarget,
    reads: HashedReads,
}

/// Options of pins that only the cluster has.
const PIN_OPTIONS: &[&str] = &[
    "expire-at",
    "expire-in",
    "max-size",
    "meta-",
    "mode",
    "name",
    "on",
    "origins",
    "pin-update",
    "replication",
    "replication-max",
    "replication-min",
    "shard-size",
    "user-allocations",
];
/// Options of uploads that only the cluster has, in addition to [`PIN_OPTIONS`].
const ADD_OPTIONS: &[&str] = &[
    "format",
    "layout",
    "local",
    "no-pin",
    "shard",
    "unixfs-mode",
];

/// Row of a command that the cluster executes.
#[derive(Clone, Copy)]
struct ClusterRow {
    row: &'static Row,
    syntax: &'static Command,
    operation: ClusterCommand,
}

impl ClusterRow {
    /// Finds the command of a request for the cluster, with the argument in its path.
    fn of<B>(request: &Request<B>) -> Option<(Self, Option<String>)> {
        let (path, query) = (request.uri().path(), request.uri().query());
        let name = path.strip_prefix(COMMANDS_PATH)?;
        let (row, argument) = match by_name(name) {
            Some(row) => (row, None),
            None => {
                let (name, argument) =
                    name.rsplit_once('/').filter(|(_, last)| !last.is_empty())?;
                let row = by_name(name).filter(|row| {
                    row.cluster
                        .is_some_and(ClusterCommand::takes_argument_in_path)
                })?;
                (row, Some(unescape(argument)?))
            }
        };
        let (syntax, operation) = row.node.zip(row.cluster)?;
        let query = Query::parse(query.unwrap_or_default());
        let concerns_cluster = match operation {
            ClusterCommand::BlockPut | ClusterCommand::DagPut => {
                query.get_all("pin").next().and_then(ipfs_rpc::parse_flag) == Some(true)
            }
            ClusterCommand::DagImport => add::pins_roots(&query).unwrap_or(true),
            ClusterCommand::Files(_) => {
                request.method() == Method::POST && uses_files(request.uri())
            }
            _ => true,
        };
        let is_accepted = [Method::POST, Method::GET, Method::PUT].contains(request.method());
        (is_accepted && concerns_cluster).then_some((
            Self {
                row,
                syntax,
                operation,
            },
            argument,
        ))
    }

    async fn parse(
        self,
        query: &Query,
        headers: HeaderMap,
        body: RequestBody,
    ) -> Result<IpfsRequest, ApiError> {
        let options = match self.operation {
            ClusterCommand::Add => [PIN_OPTIONS, ADD_OPTIONS].concat(),
            ClusterCommand::DagImport | ClusterCommand::PinAdd => PIN_OPTIONS.to_vec(),
            _ => Vec::new(),
        };
        let request =
            IpfsRequest::parse(self.row.name, self.syntax, query, &options, headers, body).await?;
        // For these commands, clients of Go IPFS Cluster expect the error of an invalid path.
        if !matches!(
            self.operation,
            ClusterCommand::PinAdd | ClusterCommand::PinRm
        ) {
            self.syntax.require_arguments(&request.arguments)?;
        }
        Ok(request)
    }
}

/// Returns whether a page sent a write that the IPFS node does not accept from this page, according
/// to the CORS headers of the node.
///
/// Browsers use GET for images and links, with no header that always identifies the page. Only
/// programs may therefore write with GET.
fn is_foreign_write<B>(request: &Request<B>, node_headers: &Headers) -> bool {
    let headers = request.headers();
    match *request.method() {
        Method::GET => guard::is_browser(headers),
        _ => guard::is_foreign(headers) && !guard::allows_page(node_headers, headers),
    }
}

impl ProxyService {
    async fn respond(
        self: Arc<Self>,
        request: Request<RequestBody>,
        node_command: FoundCommand,
        caller: Option<Caller>,
    ) -> Response {
        if let Err(rejected) = self.hosts.check(request.headers()) {
            return rejected.response();
        }
        if let Some(redirect) = redirect_to_clean_path(request.uri()) {
            return redirect;
        }
        let mut request = ipfs_rpc::read_to_end(request);
        let has_token = caller.as_ref().is_some_and(|caller| caller.token.is_some());
        let page = self
            .cors
            .as_ref()
            .and_then(|cors| pages::PermittedPage::of(cors, &request, has_token));
        if let Some(page) = &page {
            if let Some(response) = page.preflight(&request) {
                return response;
            }
            pages::remove_browser_headers(request.headers_mut());
        }
        let mut response = Box::pin(self.dispatch(request, node_command, caller)).await;
        if let Some(page) = page {
            page.allow(response.headers_mut());
        }
        response
    }

    async fn dispatch(
        &self,
        request: Request<RequestBody>,
        node_command: FoundCommand,
        caller: Option<Caller>,
    ) -> Response {
        let limited = caller.clone().filter(Caller::is_limited);
        if let Err(refusal) = self.check_publisher(caller.clone(), request.uri()) {
            return refusal.kubo();
        }
        let uses_files = uses_files(request.uri());
        if let ProxyTarget::Http(client) = &self.node
            && uses_files
            && limited.is_none()
        {
            let row = ipfs_commands::by_path(request.uri().path());
            let is_change = row.is_some_and(|row| row.effect != Effect::Nothing);
            match files::keeps_own_files(&self.cluster, client, is_change).await {
                Ok(true) => {
                    let forwarded = self.forward_files(request, node_command, caller).await;
                    return forwarded.unwrap_or_else(|error| error.kubo());
                }
                Ok(false) => {}
                Err(error) => return error.kubo(),
            }
        }
        let user = caller.as_ref().and_then(|caller| caller.name.as_deref());
        match (ClusterRow::of(&request), limited) {
            (Some((command, argument)), limited) => {
                let limits = limited.map(|caller| caller.limits).unwrap_or_default();
                let cluster = self.cluster.limited(&limits).used_by(user);
                self.run_command(&cluster, command, argument, request).await
            }
            (None, Some(caller)) => {
                // Kubo never gets the request of a tenant.
                let cluster = self.cluster.limited(&caller.limits);
                ipfs_rpc::respond(None, Some(&cluster), node_command, request).await
            }
            // Kubo would change its own files.
            (None, None) if uses_files && request.method() == Method::POST => {
                let name = request.uri().path().trim_start_matches(COMMANDS_PATH);
                ipfs_rpc::unsupported_command(name)
            }
            (None, None) => self.forward(node_command, request).await,
        }
    }

    /// Lets an administrator use the mutable files of Kubo.
    async fn forward_files(
        &self,
        request: Request<RequestBody>,
        node_command: FoundCommand,
        caller: Option<Caller>,
    ) -> Result<Response, ApiError> {
        let uri = request.uri().clone();
        caller.map_or(Ok(()), |caller| {
            caller.check_access(uri.path(), TokenScope::Admin)
        })?;
        let name = uri.path().trim_start_matches(COMMANDS_PATH);
        if name == "add" {
            return Err(ApiError::bad_request(
                "option \"to-files\" is not supported while the Kubo node keeps the mutable files; use \"ipfs files cp\", or \
                 move them into the cluster as `ipfs-cluster-ctl overview` describes",
            ));
        }
        let response = self.forward(node_command, request).await;
        let query = Query::parse(uri.query().unwrap_or_default());
        if name == "files/cp"
            && response.status() == StatusCode::OK
            && query.get("arg").starts_with("/ipfs/")
        {
            files::complete_copy(&self.cluster, query.get("arg")).await?;
        }
        Ok(response)
    }

    /// Checks the scope of a request for `name/publish`. Without a login, there is no caller.
    fn check_publisher(&self, caller: Option<Caller>, uri: &Uri) -> Result<(), ApiError> {
        let Some(caller) = caller.filter(|_| uri.path() == PUBLISH_PATH) else {
            return Ok(());
        };
        let required = publication::required_scope(&self.cluster, &self.node, uri);
        caller.check_access(PUBLISH_PATH, required)
    }

    async fn run_command(
        &self,
        cluster: &Cluster,
        command: ClusterRow,
        argument: Option<String>,
        request: Request<RequestBody>,
    ) -> Response {
        let node_headers = self.node_headers.get(&request).await;
        if command.row.effect != Effect::Nothing && is_foreign_write(&request, &node_headers) {
            return ForeignPage::Origin.response();
        }
        let response = self
            .run_in_cluster(cluster, command, argument, request)
            .await;
        let mut response = response.unwrap_or_else(|error| error.kubo());
        let headers = response.headers_mut();
        headers.insert(header::SERVER, SERVER);
        for (name, value) in node_headers {
            headers.insert(name, value);
        }
        response
    }

    async fn run_in_cluster(
        &self,
        cluster: &Cluster,
        command: ClusterRow,
        argument: Option<String>,
        request: Request<RequestBody>,
    ) -> Result<Response, ApiError> {
        let (head, body) = request.into_parts();
        let mut query = ipfs_rpc::parse_query(head.uri.query().unwrap_or_default())?;
        if let Some(argument) = argument {
            query.set("arg", argument);
        }
        let request = command.parse(&query, head.headers, body).await?;
        let timeout = request.timeout()?;
        let node = match &self.node {
            ProxyTarget::Embedded(node) => Some(&**node),
            ProxyTarget::Http(_) => None,
        };
        let response = Box::pin(async {
            match command.operation {
                ClusterCommand::RepoStat => {
                    cluster_commands::repo_stat(cluster, node, &request).await
                }
                ClusterCommand::RepoGc => cluster_commands::repo_gc(cluster, &request).await,
                ClusterCommand::PinAdd => cluster_commands::add(cluster, node, &request).await,
                ClusterCommand::Files(command) => files::run(cluster, command, request)
                    .await
                    .map_err(explain_quota),
                ClusterCommand::PinRm => cluster_commands::rm(cluster, &request).await,
                ClusterCommand::PinLs => cluster_commands::ls(cluster, &request).await,
                ClusterCommand::PinUpdate => {
                    cluster_commands::update(cluster, node, &request).await
                }
                ClusterCommand::Add => {
                    ipfs_rpc::upload(
                        UploadTarget::Cluster(cluster.clone(), Purpose::default()),
                        request,
                    )
                    .await
                }
                ClusterCommand::DagImport => {
                    let target = UploadTarget::Cluster(cluster.clone(), Purpose::default());
                    let (options, headers) = (&request.options, &request.headers);
                    add::dag_import(target, options, headers, request.body).await
                }
                ClusterCommand::BlockPut if node.is_some() || cluster.is_limited() => {
                    put::pin_encoded(cluster, ipfs_rpc::encode_blocks(request).await?).await
                }
                ClusterCommand::DagPut if node.is_some() || cluster.is_limited() => {
                    put::pin_encoded(cluster, ipfs_rpc::encode_nodes(request).await?).await
                }
                ClusterCommand::BlockPut | ClusterCommand::DagPut => {
                    self.put_with_kubo(cluster, command, request).await
                }
            }
        });
        ipfs_rpc::respond_within(timeout, response).await
    }

    /// Lets Kubo encode and store blocks, because it has more codecs. Then uploads and pins them in the cluster.
    async fn put_with_kubo(
        &self,
        cluster: &Cluster,
        command: ClusterRow,
        request: IpfsRequest,
    ) -> Result<Response, ApiError> {
        let node_command = Matched {
            endpoint: (command.row.name, command.syntax),
            parameters: Vec::new(),
        };
        let mut options = request.options;
        options.set("pin", "false");
        let uri = format!("{COMMANDS_PATH}{}?{options}", command.row.name);
        let mut forwarded = Request::new(request.body);
        *forwarded.method_mut() = Method::POST;
        *forwarded.uri_mut() = uri.parse().map_err(ApiError::internal)?;
        *forwarded.headers_mut() = request.headers;
        let response = self.forward(Ok(node_command), forwarded).await;
        match response.status() {
            StatusCode::OK => {
                put::pin_outputs(cluster, command.operation, response.into_body()).await
            }
            _ => Ok(response),
        }
    }

    /// Returns the response of the node.
    async fn forward(&self, command: FoundCommand, request: Request<RequestBody>) -> Response {
        match &self.node {
            ProxyTarget::Http(client) => match denials::check(&self.cluster, client, request).await
            {
                Ok(request) => {
                    let effect = ipfs_commands::by_path(request.uri().path()).map(|row| row.effect);
                    let response = Box::pin(self.reads.forward(client, request)).await;
                    if matches!(effect, Some(Effect::Files | Effect::Keys)) {
                        self.cluster.request_check_of_unreplicated();
                    }
                    response.unwrap_or_else(|error| error.kubo())
                }
                Err(refusal) => refusal.kubo(),
            },
            ProxyTarget::Embedded(node) => {
                ipfs_rpc::respond(Some(node.clone()), Some(&self.cluster), command, request).await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cluster_commands_are_intercepted() {
        let find = |method: &str, uri: &str| {
            let request = Request::builder().method(method).uri(uri).body(()).unwrap();
            ClusterRow::of(&request).map(|(found, argument)| (found.operation, argument))
        };
        let post = |path: &str| find("POST", path);
        let with = |call, argument: &str| Some((call, Some(argument.to_owned())));
        assert_eq!(
            post("/api/v0/pin/add"),
            Some((ClusterCommand::PinAdd, None))
        );
        assert_eq!(
            post("/api/v0/pin/rm/Qm%2Fa"),
            with(ClusterCommand::PinRm, "Qm/a")
        );
        assert_eq!(post("/api/v0/pin/ls/x"), with(ClusterCommand::PinLs, "x"));
        assert_eq!(post("/api/v0/add"), Some((ClusterCommand::Add, None)));
        assert!(find("GET", "/api/v0/pin/ls").is_some());
        let put = |query: &str| post(&format!("/api/v0/block/put?{query}"));
        assert_eq!(put("pin=true"), Some((ClusterCommand::BlockPut, None)));
        assert_eq!(put("pin=false"), None);
        let import = |query: &str| post(&format!("/api/v0/dag/import?{query}"));
        for query in ["", "pin-roots=true&stats=true", "pin-roots=maybe"] {
            assert_eq!(import(query), Some((ClusterCommand::DagImport, None)));
        }
        assert_eq!(import("pin-roots=false"), None);
        assert_eq!(import("local-only=true"), None);
        for path in [
            "/api/v0/pin/ls/",
            "/api/v0/pin/add/ipfs/x",
            "/api/v0/cat",
            "/pin/ls",
            "/api/v0/pin/update/x",
        ] {
            assert_eq!(post(path), None, "{path}");
        }
        assert_eq!(find("OPTIONS", "/api/v0/pin/ls"), None);
    }
}
