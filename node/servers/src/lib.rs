//! HTTP servers of a peer: REST API, Pinning Service API, IPFS proxy, and the gateway and RPC of
//! the embedded IPFS node.
//!
//! ```text
//! http ─▶ middleware ─┬─▶ service ─▶ rest, pinning_service ─┬─▶ Cluster
//!                     ├─▶ proxy ────────────────────────────┘
//!                     │     └──▶ Kubo, or ipfs_rpc
//!                     ├─▶ ipfs_rpc, gateway ─▶ embedded IPFS node
//!                     └─▶ routing ─▶ Cluster
//! ```
//!
//! Each server is a filter of warp, and `filters` finds the endpoint of a path. `middleware` logs and
//! measures the requests. `login` checks their users and tokens, which `users` defines. `guard`
//! protects all servers from foreign web pages. `add` imports uploads for three of the servers.
//!
//! The REST API also serves the commands of the proxy, at `/api/v0`.
//! `console` contains the files of the web console, which the REST API serves.
//!
//! The root of this crate converts the configuration of the servers.

mod add;
mod arrays;
mod console;
mod content_argument;
mod error;
mod filters;
mod frames;
mod gateway;
mod guard;
mod https;
mod ipfs_commands;
mod ipfs_rpc;
mod login;
mod middleware;
mod openapi;
mod pinning_service;
mod proxy;
mod refusal_log;
mod request;
pub mod response;
mod rest;
mod routing;
mod service;
mod tenants;
mod users;

use std::{collections::BTreeMap, future::ready, path::PathBuf, sync::Arc, time::Duration};

use http::{HeaderName, HeaderValue, Method, StatusCode};
use ipfs_cluster_control::{cluster::Cluster, config};
use ipfs_cluster_protocol::api::query::Query;
pub use ipfs_cluster_runtime::http::{
    server::{IncomingConnections, ListenError, Server, ServerLimits},
    tls::TlsServer,
};
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    http::{access_log::LogComponent, filter},
    metrics::Metrics,
};
use warp::{
    Filter,
    filters::{BoxedFilter, path::FullPath},
    reject::{self, MethodNotAllowed},
};

pub use self::{
    console::console_url,
    gateway::serve_gateway,
    guard::Cors,
    ipfs_rpc::serve_ipfs_rpc,
    login::{Access, Login},
    proxy::{ProxyConfig, ProxyTarget, serve_proxy},
    users::Users,
};
use self::{
    error::{ApiError, ErrorFormat},
    filters::{Matched, always, by_path, recovered},
    ipfs_commands::COMMANDS_PATH,
    middleware::ServerConfig,
    response::Response,
    service::{ApiService, Route},
};

/// Configuration of the REST API or the Pinning Service API.
#[derive(Debug, Clone, Default)]
pub struct ApiConfig {
    /// Listen addresses.
    pub listen: Vec<Addr>,
    /// Certificate. Without a certificate, the server does not use TLS.
    pub tls: Option<TlsServer>,
    /// Limits of the server.
    pub limits: ServerLimits,
    /// File of the access log. By default, it is part of the log of the program.
    pub log_file: Option<PathBuf>,
    /// Users of the API.
    pub users: Users,
    /// Public host names under which browsers may use a server without TLS and users.
    pub allowed_hosts: Vec<String>,
    /// Permissions of foreign web pages.
    pub cors: Cors,
    /// Further headers of the responses. A name may occur several times.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// IPFS node behind `/api/v0` of the REST API. Without it, the API rejects these requests.
    pub ipfs_node: Option<ProxyTarget>,
}

impl ApiConfig {
    fn access(&self, cluster: &Cluster) -> Access {
        Access {
            tls: self.tls.clone(),
            login: Login::for_ipfs(cluster, &self.users),
        }
    }
}

/// Serves the REST API on the configured addresses and on `connections`, such as streams of other
/// peers.
pub async fn serve_rest(
    config: ApiConfig,
    env: &Env,
    cluster: Cluster,
    metrics: &Metrics,
    connections: Option<IncomingConnections>,
) -> Result<Server, ListenError> {
    let api = ApiDefinition {
        component: LogComponent::Rest,
        routes: rest::ROUTES,
        error_format: ApiError::rest,
        commands: Some(ipfs_commands(&config, &cluster)),
    };
    serve_api(api, config, env, cluster, metrics, connections).await
}

/// Returns the filter for the commands of the IPFS API on the port of the REST API.
fn ipfs_commands(config: &ApiConfig, cluster: &Cluster) -> BoxedFilter<(Response,)> {
    let is_command = |method: Method, path: FullPath| {
        let is_accepted = [Method::POST, Method::OPTIONS].contains(&method);
        let is_command = is_accepted && path.as_str().starts_with(COMMANDS_PATH);
        ready(is_command.then_some(()).ok_or_else(reject::not_found))
    };
    let is_command = warp::method().and(warp::path::full()).and_then(is_command);
    let is_command = is_command.untuple_one();
    let Some(node) = config.ipfs_node.clone() else {
        let refuse = || {
            let text = "/api/v0 is only available with a login: set basic_auth_credentials in the \
                        section api of service.json";
            ApiError::new(StatusCode::FORBIDDEN, text).kubo()
        };
        return is_command.map(refuse).boxed();
    };
    let cors = Some(config.cors.clone());
    let config = ProxyConfig {
        listen: config.listen.clone(),
        access: config.access(cluster),
        limits: config.limits,
        log_file: None,
        allowed_hosts: config.allowed_hosts.clone(),
        node,
        extract_headers: Vec::new(),
        extract_path: "/api/v0/version".to_owned(),
        extract_ttl: Duration::from_secs(300),
    };
    is_command
        .and(proxy::filter(&config, cors, cluster.clone()))
        .boxed()
}

/// Serves the Pinning Service API on the configured addresses and on `connections`.
pub async fn serve_pinning(
    config: ApiConfig,
    env: &Env,
    cluster: Cluster,
    metrics: &Metrics,
    connections: Option<IncomingConnections>,
) -> Result<Server, ListenError> {
    let api = ApiDefinition {
        component: LogComponent::Pinning,
        routes: pinning_service::ROUTES,
        error_format: ApiError::pinning_service,
        commands: None,
    };
    serve_api(api, config, env, cluster, metrics, connections).await
}

/// Differences between the APIs of the cluster.
struct ApiDefinition {
    component: LogComponent,
    routes: &'static [Route],
    error_format: ErrorFormat,
    /// Commands of the IPFS API on the same port.
    commands: Option<BoxedFilter<(Response,)>>,
}

async fn serve_api(
    api: ApiDefinition,
    config: ApiConfig,
    env: &Env,
    cluster: Cluster,
    metrics: &Metrics,
    connections: Option<IncomingConnections>,
) -> Result<Server, ListenError> {
    if config.users.is_empty() {
        let name = match api.component {
            LogComponent::Rest => "REST API",
            _ => "Pinning Service API",
        };
        cluster.add_open_api(name, config.listen.iter().any(Addr::is_public));
    }
    let access = config.access(&cluster);
    let headers = config.headers.clone();
    let login = Login::for_cluster(
        &cluster,
        &config.users,
        api.error_format,
        headers,
        &config.cors,
    );
    let service = ApiService {
        cluster,
        metrics: metrics.clone(),
        routes: api.routes,
        error_format: api.error_format,
        users: config.users,
        login: login.clone(),
        hosts: access.known_hosts(&config.listen, &config.allowed_hosts),
        has_tls: config.tls.is_some(),
        cors: config.cors,
        headers: config.headers,
    };
    let filter = match api.commands {
        Some(commands) => commands.or(service.filter()).unify().boxed(),
        None => service.filter(),
    };
    let server = ServerConfig {
        component: api.component,
        listen: &config.listen,
        tls: config.tls,
        login: Some(login),
        limits: config.limits,
        log_file: config.log_file,
        connections,
    };
    server.serve(env, metrics, filter).await
}

/// Serves only the metrics.
pub async fn serve_metrics(
    listen: &[Addr],
    tls: Option<TlsServer>,
    env: &Env,
    metrics: &Metrics,
) -> Result<Server, ListenError> {
    let metrics = metrics.clone();
    let pages = [("/metrics", ())];
    let respond = move |(), _: &Query| rest::prometheus_metrics(&metrics);
    serve_pages(listen, tls, env, &pages, "use /metrics", respond).await
}

/// Serves only the checks of this peer, to supervisors without credentials.
pub async fn serve_health(
    listen: &[Addr],
    env: &Env,
    cluster: Cluster,
) -> Result<Server, ListenError> {
    let tls = cluster.https().server();
    let pages = [("/health/live", false), ("/health/ready", true)];
    let respond = move |is_ready, query: &Query| match is_ready {
        true => rest::health::ready(&cluster, query),
        false => Ok(rest::health::live(&cluster)),
    };
    serve_pages(
        listen,
        tls,
        env,
        &pages,
        "use /health/live or /health/ready",
        respond,
    )
    .await
}

/// Serves a few pages without login.
async fn serve_pages<T: Copy + Send + Sync + 'static>(
    listen: &[Addr],
    tls: Option<TlsServer>,
    env: &Env,
    pages: &[(&'static str, T)],
    hint: &'static str,
    respond: impl Fn(T, &Query) -> Result<Response, ApiError> + Clone + Send + Sync + 'static,
) -> Result<Server, ListenError> {
    let pages = pages.iter().map(|(path, page)| (*path, always(*page)));
    let is_read = warp::get().or(warp::head()).unify();
    let found = is_read.and(by_path(pages.collect())).and(filters::query());
    let found = recovered(
        found.map(|page, query| (page, query)).boxed(),
        move |rejection| {
            let (status, text) = match rejection.find::<MethodNotAllowed>() {
                Some(_) => (
                    StatusCode::METHOD_NOT_ALLOWED,
                    "method not allowed; use GET".to_owned(),
                ),
                None => (StatusCode::NOT_FOUND, format!("not found; {hint}")),
            };
            ApiError::new(status, text).rest()
        },
    );
    let response = found.map(
        move |found: Result<(Matched<T>, Option<String>), Response>| {
            let (page, query) = match found {
                Ok(found) => found,
                Err(rejected) => return rejected,
            };
            let query = Query::parse(query.as_deref().unwrap_or_default());
            respond(page.endpoint, &query).unwrap_or_else(|error| error.rest())
        },
    );
    let service = Arc::new(filter::service(response.boxed()));
    Server::listen(env, listen, tls, service, ServerLimits::default()).await
}

/// Error of a configured header.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid HTTP header {name:?}")]
pub struct HeaderError {
    /// Configured name.
    pub name: String,
}

/// Converts a configured timeout. Zero disables the timeout.
fn optional(timeout: Duration) -> Option<Duration> {
    Some(timeout).filter(|timeout| !timeout.is_zero())
}

fn header_name(text: &str) -> Result<HeaderName, HeaderError> {
    text.parse().map_err(|_| HeaderError {
        name: text.to_owned(),
    })
}

fn configured_headers(
    map: &BTreeMap<String, Vec<String>>,
) -> Result<Vec<(HeaderName, HeaderValue)>, HeaderError> {
    let mut all = Vec::new();
    for (key, values) in map {
        for value in values {
            let value =
                HeaderValue::from_str(value).map_err(|_| HeaderError { name: key.clone() })?;
            all.push((header_name(key)?, value));
        }
    }
    Ok(all)
}

impl From<&config::ApiServer> for Cors {
    fn from(c: &config::ApiServer) -> Self {
        Self {
            origins: c.cors_allowed_origins.clone(),
            methods: c.cors_allowed_methods.clone(),
            headers: c.cors_allowed_headers.clone(),
            exposed: c.cors_exposed_headers.clone(),
            credentials: c.cors_allow_credentials,
            max_age: c.cors_max_age,
        }
    }
}

impl ApiConfig {
    /// Converts the configuration of a server. The caller has loaded its certificate, and adds the
    /// IPFS node.
    pub fn new(
        c: &config::ApiServer,
        allowed_hosts: &[String],
        tls: Option<TlsServer>,
    ) -> Result<Self, HeaderError> {
        let users = c.basic_auth_credentials.iter().flatten();
        let users = users.map(|(user, password)| (user.clone(), password.expose().clone()));
        Ok(Self {
            listen: c.http_listen_multiaddress.clone(),
            tls,
            limits: ServerLimits {
                read_header_timeout: c.read_header_timeout,
                idle_timeout: c.idle_timeout,
                read_timeout: optional(c.read_timeout),
                write_timeout: optional(c.write_timeout),
                max_header_bytes: c.max_header_bytes,
                ..ServerLimits::default()
            },
            log_file: c.http_log_file.clone(),
            users: Users::new(users.collect()),
            allowed_hosts: allowed_hosts.to_vec(),
            cors: Cors::from(c),
            headers: configured_headers(&c.headers)?,
            ipfs_node: None,
        })
    }
}

impl ProxyConfig {
    /// Creates the configuration of a proxy for `node`.
    pub fn new(
        c: &config::Proxy,
        access: Access,
        allowed_hosts: &[String],
        node: ProxyTarget,
    ) -> Result<Self, HeaderError> {
        let extra = c.extract_headers_extra.iter().map(|text| header_name(text));
        Ok(Self {
            listen: c.listen_multiaddress.clone(),
            access,
            limits: ServerLimits {
                read_header_timeout: c.read_header_timeout,
                idle_timeout: c.idle_timeout,
                read_timeout: optional(c.read_timeout),
                write_timeout: optional(c.write_timeout),
                max_header_bytes: c.max_header_bytes,
                ..ServerLimits::default()
            },
            log_file: c.log_file.clone(),
            allowed_hosts: allowed_hosts.to_vec(),
            node,
            extract_headers: extra.collect::<Result<_, _>>()?,
            extract_path: c.extract_headers_path.clone(),
            extract_ttl: c.extract_headers_ttl,
        })
    }
}

#[cfg(test)]
mod config_tests {
    use super::*;

    #[test]
    fn configured_headers_are_parsed_and_validated() {
        let two = BTreeMap::from([("X-A".to_owned(), vec!["1".to_owned(), "2".to_owned()])]);
        assert_eq!(configured_headers(&two).unwrap().len(), 2);
        let bad = BTreeMap::from([("X A".to_owned(), vec!["1".to_owned()])]);
        assert_eq!(configured_headers(&bad).unwrap_err().name, "X A");
        let bad = BTreeMap::from([("X-A".to_owned(), vec!["1\n2".to_owned()])]);
        assert!(configured_headers(&bad).is_err());
    }
}
