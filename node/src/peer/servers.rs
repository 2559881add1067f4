//! HTTP servers of a peer.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use futures::{StreamExt, stream};
use ipfs_cluster_control::{
    cluster::Cluster,
    config::{ApiServer, Config, IpfsConnector, Proxy, Secret, values::parse_address},
};
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    http::{client::HttpClient, tls::TlsConnect},
    metrics::{Metrics, ProcessUsageFn},
    net::{self, HttpClientStreams, HttpHost, KeyPair, NetError, PeerStream, Protocol},
};
use ipfs_cluster_servers::{
    self as api, Access, ApiConfig, Login, ProxyConfig, ProxyTarget, Server, TlsServer, Users,
};
use tokio::sync::mpsc;

use super::{
    StartError,
    start::{Components, LocalIpfs},
};

/// Running servers.
#[derive(Debug)]
pub(super) struct Servers {
    pub(super) rest: Option<Server>,
    pub(super) pinning: Option<Server>,
    pub(super) proxy: Option<Server>,
    pub(super) metrics: Option<Server>,
    health: Option<Server>,
    /// Gateway of the embedded IPFS node.
    pub(super) gateway: Option<Server>,
    /// RPC API of the embedded IPFS node.
    pub(super) ipfs_rpc: Option<Server>,
    /// Separate libp2p hosts of the APIs. They stop when dropped.
    libp2p_hosts: Vec<HttpHost>,
}

/// Starts all configured servers.
pub(super) async fn start(
    components: &Components,
    ipfs: &LocalIpfs,
    process: Option<ProcessUsageFn>,
) -> Result<Servers, StartError> {
    let (config, env) = (&*components.config, &components.env);
    let cluster = &components.cluster;
    let read = cluster.clone();
    let metrics = Metrics::new(
        move || read.prometheus_metrics(),
        process,
        |registry| {
            if let Some(durations) = &ipfs.calls {
                durations.register(registry);
            }
        },
    );
    cluster.configure_ipfs_api(&config.ipfs_api);
    let mut hosts = Vec::new();
    let rest = match &config.rest {
        Some(rest) => {
            let mut streams = http_streams(components.net.accept(Protocol::Http));
            if let Some((host, own)) = libp2p_listener(rest, "REST API", env).await? {
                hosts.push(host);
                streams = stream::select(streams, own).boxed();
            }
            let rest = rest_config(rest, config, env, cluster, ipfs).await?;
            let served = api::serve_rest(rest, env, cluster.clone(), &metrics, Some(streams));
            let server = served.await?;
            tracing::info!(addresses = ?server.addresses(), "REST API listens");
            Some(server)
        }
        None => None,
    };
    let pinning = match &config.pinning {
        Some(pinning) => {
            let own = libp2p_listener(pinning, "Pinning Service API", env).await?;
            let streams = own.map(|(host, streams)| {
                hosts.push(host);
                streams
            });
            let pinning = api_config(pinning, "api.pinsvcapi", config, cluster).await?;
            let served = api::serve_pinning(pinning, env, cluster.clone(), &metrics, streams);
            let server = served.await?;
            tracing::info!(addresses = ?server.addresses(), "Pinning Service API listens");
            Some(server)
        }
        None => None,
    };
    let access = ipfs_access(config, cluster).await?;
    let proxy = serve_proxy(config, access.clone(), env, cluster, ipfs, &metrics).await?;
    let embedded = serve_embedded_ipfs(config, access, env, cluster, ipfs, &metrics);
    let (gateway, ipfs_rpc) = embedded.await?;
    let servers = Servers {
        rest,
        pinning,
        proxy,
        metrics: serve_metrics(config, env, cluster, &metrics).await?,
        health: serve_health(config, env, cluster).await?,
        gateway,
        ipfs_rpc,
        libp2p_hosts: hosts,
    };
    warn_about_open_listeners(config, &servers);
    Ok(servers)
}

async fn serve_metrics(
    config: &Config,
    env: &Env,
    cluster: &Cluster,
    metrics: &Metrics,
) -> Result<Option<Server>, StartError> {
    if !config.metrics.enable_stats {
        return Ok(None);
    }
    let listen = &config.metrics.prometheus_endpoint;
    let server = api::serve_metrics(listen, cluster.https().server(), env, metrics).await?;
    tracing::info!(addresses = ?server.addresses(), "metrics server listens");
    Ok(Some(server))
}

async fn serve_health(
    config: &Config,
    env: &Env,
    cluster: &Cluster,
) -> Result<Option<Server>, StartError> {
    let listen = &config.api.health_listen_multiaddress;
    if listen.is_empty() {
        return Ok(None);
    }
    let server = api::serve_health(listen, env, cluster.clone()).await?;
    tracing::info!(addresses = ?server.addresses(), "health server listens");
    Ok(Some(server))
}

/// Warns about each listener through which other machines can change pins without a login. Gateway
/// and metrics are read-only.
fn warn_about_open_listeners(config: &Config, servers: &Servers) {
    let listen =
        |server: &Option<Server>| server.iter().flat_map(Server::addresses).cloned().collect();
    for (section, api, server) in [
        ("api.restapi", &config.rest, &servers.rest),
        ("api.pinsvcapi", &config.pinning, &servers.pinning),
    ] {
        let open = api
            .as_ref()
            .filter(|api| !has_users(&api.basic_auth_credentials));
        let Some(api) = open else { continue };
        let hint = "set basic_auth_credentials, or listen on 127.0.0.1";
        warn_if_public(section, hint, listen(server));
        // The libp2p host of an API accepts all peers.
        let libp2p = api.libp2p_listen_multiaddress.iter();
        let libp2p = libp2p.filter_map(|address| parse_address(&address.to_string()));
        warn_if_public(section, hint, libp2p.collect());
    }
    if !has_users(&config.api.basic_auth_credentials) {
        let hint = "set api.basic_auth_credentials, or listen on 127.0.0.1";
        warn_if_public("api.ipfsproxy", hint, listen(&servers.proxy));
        warn_if_public("ipfs_connector.embedded", hint, listen(&servers.ipfs_rpc));
    }
}

fn warn_if_public(section: &str, hint: &str, addresses: Vec<Addr>) {
    for address in addresses.iter().filter(|address| address.is_public()) {
        tracing::warn!(section, %address, hint, "API accepts writes from the network without login");
    }
}

/// Returns whether only this machine, and other members, can reach an API.
fn is_local(api: &ApiServer) -> bool {
    !api.http_listen_multiaddress.iter().any(Addr::is_public)
        && api.libp2p_listen_multiaddress.is_empty()
}

fn has_users(users: &Option<BTreeMap<String, Secret<String>>>) -> bool {
    users.as_ref().is_some_and(|users| !users.is_empty())
}

/// Returns the IPFS node that executes the commands of the IPFS API.
fn ipfs_node(config: &Config, env: &Env, ipfs: &LocalIpfs) -> Result<ProxyTarget, StartError> {
    Ok(match (&ipfs.embedded, &config.proxy, &config.ipfs) {
        (Some(node), ..) => ProxyTarget::Embedded(node.clone()),
        (None, None, IpfsConnector::Http(kubo)) => {
            let address = kubo.node_multiaddress.clone();
            ProxyTarget::Http(HttpClient::new(env.connect.clone(), address))
        }
        (None, Some(proxy), _) => ProxyTarget::Http(proxy_target(proxy, env)?),
        (None, None, IpfsConnector::Embedded(_)) => {
            let error = "the embedded IPFS node does not run";
            return Err(StartError::Config(error.to_owned()));
        }
    })
}

/// Returns the login and the certificate of the IPFS proxy and of the RPC API.
async fn ipfs_access(config: &Config, cluster: &Cluster) -> Result<Access, StartError> {
    let api = &config.api;
    let users = api.basic_auth_credentials.iter().flatten();
    let users = users.map(|(user, password)| (user.clone(), password.expose().clone()));
    Ok(Access {
        tls: load_tls("api", &api.ssl_cert_file, &api.ssl_key_file, cluster).await?,
        login: Login::for_ipfs(cluster, &Users::new(users.collect())),
    })
}

/// Starts the proxy in front of the IPFS node.
async fn serve_proxy(
    config: &Config,
    access: Access,
    env: &Env,
    cluster: &Cluster,
    ipfs: &LocalIpfs,
    metrics: &Metrics,
) -> Result<Option<Server>, StartError> {
    let Some(proxy) = &config.proxy else {
        return Ok(None);
    };
    let node = ipfs_node(config, env, ipfs)?;
    let proxy = ProxyConfig::new(proxy, access, &config.api.allowed_hosts, node);
    let proxy = proxy.map_err(|e| StartError::Config(e.to_string()))?;
    let server = api::serve_proxy(proxy, env, cluster.clone(), metrics).await?;
    tracing::info!(addresses = ?server.addresses(), "IPFS proxy listens");
    Ok(Some(server))
}

/// Starts the gateway and the RPC API of the embedded IPFS node.
async fn serve_embedded_ipfs(
    config: &Config,
    access: Access,
    env: &Env,
    cluster: &Cluster,
    ipfs: &LocalIpfs,
    metrics: &Metrics,
) -> Result<(Option<Server>, Option<Server>), StartError> {
    let (IpfsConnector::Embedded(wanted), Some(node)) = (&config.ipfs, &ipfs.embedded) else {
        return Ok((None, None));
    };
    let mut gateway = None;
    if !wanted.gateway_listen_multiaddress.is_empty() {
        let server = api::serve_gateway(wanted, env, cluster, node.clone(), metrics).await?;
        tracing::info!(addresses = ?server.addresses(), "IPFS gateway listens");
        gateway = Some(server);
    }
    let mut rpc = None;
    if !wanted.rpc_listen_multiaddress.is_empty() {
        let listen = &wanted.rpc_listen_multiaddress;
        if access.login.is_none() {
            cluster.add_open_api("IPFS RPC", listen.iter().any(Addr::is_public));
        }
        let (hosts, access) = (&config.api.allowed_hosts, access.without_tenants(cluster));
        let server = api::serve_ipfs_rpc(listen, access, hosts, env, node.clone(), metrics);
        let server = server.await?;
        tracing::info!(addresses = ?server.addresses(), "IPFS RPC listens");
        rpc = Some(server);
    }
    Ok((gateway, rpc))
}

/// Creates the client for the IPFS node behind the proxy.
fn proxy_target(proxy: &Proxy, env: &Env) -> Result<HttpClient, StartError> {
    let mut connect = env.connect.clone();
    if proxy.node_https {
        // The IPFS node is a part of this peer, and not an outside service.
        let secured = TlsConnect::with_system_roots(connect).map(TlsConnect::without_proxy);
        connect = Arc::new(
            secured
                .map_err(|why| StartError::Config(format!("api.ipfsproxy.node_https: {why}")))?,
        );
    }
    Ok(HttpClient::new(connect, proxy.node_multiaddress.clone()))
}

/// Returns the configuration of the REST API. The API only serves the commands of the IPFS node if
/// other machines need a login.
async fn rest_config(
    rest: &ApiServer,
    config: &Config,
    env: &Env,
    cluster: &Cluster,
    ipfs: &LocalIpfs,
) -> Result<ApiConfig, StartError> {
    let mut api = api_config(rest, "api.restapi", config, cluster).await?;
    if has_users(&rest.basic_auth_credentials) || is_local(rest) {
        api.ipfs_node = Some(ipfs_node(config, env, ipfs)?);
    }
    Ok(api)
}

/// Converts the configuration of an API and reads its certificate.
async fn api_config(
    server: &ApiServer,
    section: &str,
    config: &Config,
    cluster: &Cluster,
) -> Result<ApiConfig, StartError> {
    let tls = load_tls(
        section,
        &server.ssl_cert_file,
        &server.ssl_key_file,
        cluster,
    )
    .await?;
    let api = ApiConfig::new(server, &config.api.allowed_hosts, tls);
    api.map_err(|e| StartError::Config(e.to_string()))
}

/// Returns the own certificate of an API, or those of the section `tls`.
async fn load_tls(
    section: &str,
    certificates: &Option<PathBuf>,
    key: &Option<PathBuf>,
    cluster: &Cluster,
) -> Result<Option<TlsServer>, StartError> {
    let (Some(certificates), Some(key)) = (certificates, key) else {
        return Ok(cluster.https().server());
    };
    let loaded = cluster.https().server_with_files(certificates, key).await;
    let loaded = loaded.map_err(|e| {
        let hint = "set ssl_cert_file and ssl_key_file to a PEM certificate and its key, which \
                    the user of the peer can read";
        StartError::Config(format!("{section}: {e}; {hint}"))
    });
    loaded.map(Some)
}

/// Starts the separate libp2p host of an API, if configured.
async fn libp2p_listener(
    server: &ApiServer,
    api: &str,
    env: &Env,
) -> Result<Option<(HttpHost, HttpClientStreams)>, StartError> {
    let Some(identity) = server.libp2p_identity() else {
        return Ok(None);
    };
    let key_pair = KeyPair::from_protobuf(identity.private_key.expose()).map_err(NetError::from)?;
    let listen = &server.libp2p_listen_multiaddress;
    let (host, streams) = net::serve_http(&key_pair, listen, env).await?;
    tracing::info!(api, addresses = ?host.addresses(), "libp2p host of API listens");
    Ok(Some((host, streams)))
}

/// Accepts HTTP over streams between peers.
fn http_streams(streams: mpsc::Receiver<PeerStream>) -> api::IncomingConnections {
    let pipes = stream::unfold(streams, |mut streams| async {
        let stream = streams.recv().await?;
        let peer = stream.peer.to_string();
        Some(((stream.into_inner(), peer), streams))
    });
    pipes.boxed()
}

impl Servers {
    pub(super) async fn shutdown(self) {
        let own = [self.gateway, self.ipfs_rpc, self.health];
        let all = [self.rest, self.pinning, self.proxy, self.metrics];
        for server in all.into_iter().chain(own).flatten() {
            server.shutdown().await;
        }
        drop(self.libp2p_hosts);
    }
}
