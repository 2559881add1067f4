//! Forward proxies, which `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` select.
//!
//! The variables mean the same as in Go programs. HTTPS passes through a tunnel of the method
//! `CONNECT`, and plain HTTP is sent to the proxy with the whole URL. The matcher of hyper-util
//! does not replace this module, because it ignores ports in `NO_PROXY` and invalid values.
//!
//! **Invariants:** no error and no debug output contains the login of a proxy. An invalid variable
//! fails the requests that would use the proxy, so that they never bypass it.

use std::{
    convert::Infallible,
    fmt,
    future::pending,
    io,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use http::{HeaderValue, Request, StatusCode, header};
use hyper::{client::conn::http1, upgrade};
use hyper_util::rt::TokioIo;
use ipfs_cluster_protocol::api::input::clean_value;
use ipnet::IpNet;
use tokio::time::timeout;

use super::{
    client::{CONNECT_TIMEOUT, HTTP_HEAD_BYTES_MAX, USER_AGENT, with_causes},
    empty_body,
    tls::TlsConnect,
    url::{HttpUrl, basic_login},
};
use crate::env::{Addr, ByteStream, Connect};

/// Maximum time for a connection or a tunnel. It ends before the timeout of the client, whose error
/// does not name the proxy.
const PROXY_TIMEOUT: Duration = CONNECT_TIMEOUT.saturating_sub(Duration::from_millis(500));

/// Proxy settings of a process. The default has no proxy.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Proxies {
    http: Option<Arc<Setting>>,
    https: Option<Arc<Setting>>,
    exceptions: Vec<Exception>,
}

impl Proxies {
    /// Parses the variables that `lookup` returns. Upper case has precedence over lower case, and
    /// an empty variable counts as missing.
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: [&'static str; 2]| {
            names.into_iter().find_map(|name| {
                let value = clean_value(&lookup(name)?).to_owned();
                (!value.is_empty()).then_some((name, value))
            })
        };
        let setting = |names| {
            let (variable, value) = first(names)?;
            let server = Server::parse(&value);
            Some(Arc::new(Setting { variable, server }))
        };
        let (_, exceptions) = first(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        Self {
            http: setting(["HTTP_PROXY", "http_proxy"]),
            https: setting(["HTTPS_PROXY", "https_proxy"]),
            exceptions: exceptions.split(',').filter_map(Exception::parse).collect(),
        }
    }

    fn is_direct(&self, host: &str, port: u16) -> bool {
        let name = host.trim_end_matches('.').to_ascii_lowercase();
        let ip = name.parse().ok().map(|ip: IpAddr| ip.to_canonical());
        let is_this_machine = match ip {
            Some(ip) => ip.is_loopback() || ip.is_unspecified(),
            None => name == "localhost" || name.ends_with(".localhost"),
        };
        let mut exceptions = self.exceptions.iter();
        is_this_machine || exceptions.any(|exception| exception.matches(&name, ip, port))
    }
}

/// Item of `NO_PROXY`.
#[derive(Debug)]
struct Exception {
    hosts: Hosts,
    /// `None` for all ports.
    port: Option<u16>,
}

#[derive(Debug)]
enum Hosts {
    All,
    Network(IpNet),
    /// Name and its subdomains.
    Domain(String),
    /// Subdomains of a name, without the name.
    Subdomains(String),
}

impl Exception {
    /// Returns `None` for an invalid item. Other programs share the variable, and have other forms.
    fn parse(item: &str) -> Option<Self> {
        let item = item.trim().to_ascii_lowercase();
        let network = |text: &str| {
            let text = text.trim_matches(['[', ']']);
            let single = text.parse().map(|ip: IpAddr| ip.to_canonical().into());
            single.ok().or_else(|| text.parse().ok())
        };
        let (host, port) = match item.rsplit_once(':') {
            Some((host, port)) if network(&item).is_none() => (host, Some(port.parse().ok()?)),
            _ => (item.as_str(), None),
        };
        let name = host.trim_end_matches('.');
        let parent = name.strip_prefix("*.").or_else(|| name.strip_prefix('.'));
        let hosts = match (network(host), parent) {
            (Some(network), _) => Hosts::Network(network),
            (None, Some(parent)) => Hosts::Subdomains(parent.to_owned()),
            (None, None) if name.is_empty() => return None,
            (None, None) if name == "*" => Hosts::All,
            (None, None) => Hosts::Domain(name.to_owned()),
        };
        Some(Self { hosts, port })
    }

    fn matches(&self, name: &str, ip: Option<IpAddr>, port: u16) -> bool {
        let is_below = |parent: &str| name.strip_suffix(parent).is_some_and(|s| s.ends_with('.'));
        let has_host = match (&self.hosts, ip) {
            (Hosts::All, _) => true,
            (Hosts::Network(network), Some(ip)) => network.contains(&ip),
            (Hosts::Domain(domain), None) => name == domain || is_below(domain),
            (Hosts::Subdomains(parent), None) => is_below(parent),
            _ => false,
        };
        has_host && self.port.is_none_or(|only| only == port)
    }
}

/// Variable with a proxy.
#[derive(Debug)]
struct Setting {
    variable: &'static str,
    /// The error describes an invalid value, without repeating it.
    server: Result<Server, &'static str>,
}

#[derive(Debug)]
struct Server {
    url: HttpUrl,
    /// Value of the header `Proxy-Authorization`.
    login: Option<HeaderValue>,
    /// Created for the first connection to a proxy with HTTPS.
    tls: OnceLock<Result<TlsConnect, String>>,
}

impl Server {
    fn parse(value: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = value.split_once("://").unwrap_or(("http", value));
        let scheme = scheme.to_ascii_lowercase();
        if scheme.starts_with("socks") {
            return Err("SOCKS is not supported; use a URL such as http://HOST:PORT");
        }
        // A parser of URLs would take a part of a password with `/` or `#` for the host.
        let (login, address) = match rest.rsplit_once('@') {
            Some((login, address)) => (basic_login(login), address),
            None => (None, rest),
        };
        let url = HttpUrl::parse(&format!("{scheme}://{address}"));
        Ok(Self {
            url: url.map_err(|_| "invalid value; use a URL such as http://HOST:PORT")?,
            login,
            tls: OnceLock::new(),
        })
    }
}

/// Failure of a proxy or of its variable. An [`io::Error`] of a connection contains this error.
#[derive(Debug, thiserror::Error)]
#[error("{proxy}: {cause}")]
#[non_exhaustive]
pub struct ProxyError {
    /// Proxy of the failed connection.
    pub proxy: Proxy,
    cause: String,
}

/// Proxy for a server. Cheap to clone.
///
/// A response to plain HTTP has its proxy as an extension, because the proxy may be its author.
#[derive(Clone)]
#[non_exhaustive]
pub struct Proxy {
    setting: Arc<Setting>,
    connect: Arc<dyn Connect>,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variable = self.setting.variable;
        match &self.setting.server {
            Ok(server) => write!(f, "proxy {} in {variable}", server.url.addr()),
            Err(_) => write!(f, "proxy in {variable}"),
        }
    }
}

impl Proxy {
    /// Returns the proxy for HTTPS to a server, or `None` for a direct connection.
    pub fn for_https(connect: &Arc<dyn Connect>, server: &Addr) -> Option<Self> {
        Self::select(connect, server, |proxies| proxies.https.clone())
    }

    /// Returns the proxy for plain HTTP to a server, or `None` for a direct connection.
    pub fn for_http(connect: &Arc<dyn Connect>, server: &Addr) -> Option<Self> {
        Self::select(connect, server, |proxies| proxies.http.clone())
    }

    fn select(
        connect: &Arc<dyn Connect>,
        server: &Addr,
        setting: fn(&Proxies) -> Option<Arc<Setting>>,
    ) -> Option<Self> {
        let (proxies, (host, port)) = (connect.proxies()?, server.host_and_port()?);
        Some(Self {
            setting: setting(proxies).filter(|_| !proxies.is_direct(host, port))?,
            connect: connect.clone(),
        })
    }

    /// Returns the next step of the user after a failure.
    #[must_use]
    pub fn hint(&self) -> String {
        let variable = self.setting.variable;
        format!("check {variable}, or add the server to NO_PROXY")
    }

    /// Returns the value of the header `Proxy-Authorization`.
    pub(super) fn login(&self) -> Option<HeaderValue> {
        self.setting.server.as_ref().ok()?.login.clone()
    }

    /// Connects to the proxy itself.
    pub(super) async fn connect(&self) -> io::Result<ByteStream> {
        self.attempt(self.open()).await
    }

    /// Opens a tunnel to a server. The proxy resolves the host name.
    pub async fn tunnel(&self, server: &Addr) -> io::Result<ByteStream> {
        let tunnel = async { request_tunnel(self.open().await?, server, self.login()).await };
        self.attempt(Box::pin(tunnel)).await
    }

    /// Limits the time of a connection attempt, and names the proxy in its error.
    async fn attempt(
        &self,
        opening: impl Future<Output = Result<ByteStream, String>>,
    ) -> io::Result<ByteStream> {
        let opened = timeout(PROXY_TIMEOUT, opening).await;
        let opened =
            opened.unwrap_or_else(|_| Err(format!("no response within {PROXY_TIMEOUT:?}")));
        opened.map_err(|cause| {
            let proxy = self.clone();
            io::Error::other(ProxyError { proxy, cause })
        })
    }

    async fn open(&self) -> Result<ByteStream, String> {
        let server = self.setting.server.as_ref().map_err(|why| *why)?;
        let addr = server.url.addr();
        let stream = self.connect.connect(addr.clone()).await;
        let stream = stream.map_err(|e| e.to_string())?;
        if !server.url.is_https() {
            return Ok(stream);
        }
        let load = || TlsConnect::with_system_roots(self.connect.clone());
        let tls = server.tls.get_or_init(load).as_ref()?;
        tls.secure(addr, stream).await.map_err(|e| e.to_string())
    }
}

async fn request_tunnel(
    stream: ByteStream,
    server: &Addr,
    login: Option<HeaderValue>,
) -> Result<ByteStream, String> {
    let mut request = Request::connect(server.to_string())
        .header(header::HOST, server.to_string())
        .header(header::USER_AGENT, USER_AGENT);
    if let Some(login) = login {
        request = request.header(header::PROXY_AUTHORIZATION, login);
    }
    let request = request.body(empty_body()).map_err(|e| e.to_string())?;
    let failed = |error: hyper::Error| with_causes(&error);
    let (mut sender, driver) = http1::Builder::new()
        .max_header_size(HTTP_HEAD_BYTES_MAX)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(failed)?;
    let driver = async {
        // The exchange receives the error.
        let _ = driver.with_upgrades().await;
        pending::<Infallible>().await
    };
    let exchange = async {
        let response = sender.send_request(request).await.map_err(failed)?;
        match response.status() {
            status if status.is_success() => upgrade::on(response).await.map_err(failed),
            status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED => Err(format!(
                "response {status}; use a URL such as http://USER:PASSWORD@HOST:PORT"
            )),
            status => Err(format!("response {status}")),
        }
    };
    tokio::select! {
        biased;
        tunnel = exchange => Ok(Box::new(TokioIo::new(tunnel?))),
        never = driver => match never {},
    }
}
