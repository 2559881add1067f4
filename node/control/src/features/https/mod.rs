//! Certificates of a peer, and the HTTPS address of its gateway.
//!
//! A certificate comes from files or from an ACME authority. `schedule` decides when and by which
//! member a certificate is ordered, with the `advice` of the authority. `renewal` runs the attempts,
//! `authority` sends an order over `transport`, `challenges` proves the control of the name, and `store`
//! keeps the result.
//!
//! **Invariant:** private keys are only in files of the peers and on their connections, never in the
//! Raft log.

mod advice;
mod authority;
mod challenges;
mod renewal;
mod schedule;
mod sites;
mod store;
mod transport;

use std::{
    fmt,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};
use ipfs_cluster_ipfs::embedded::{Embedded, server_url};
use ipfs_cluster_protocol::{
    api::time::Time,
    rpc::{AcmeRequest, RpcResponse},
    site::Site,
    time::Timestamp,
};
use ipfs_cluster_runtime::{
    env::{Addr, Connect, Env, wall_clock},
    http::{
        Body,
        certificate_directory::CertificateDirectory,
        certificates::{Certificate, CertificateFiles, Certificates, TlsError},
        client::HttpClient,
        empty_body, read_body,
        tls::{TlsConnect, TlsServer},
        url::HttpUrl,
    },
    worker::Tasks,
};
use multiaddr::{Multiaddr, Protocol};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OnceCell, watch},
    time::timeout,
};

pub use self::challenges::CHALLENGE_PATH;
use self::{challenges::Challenges, renewal::Renewals};
pub use crate::monitor::CertificateProblem;
use crate::{
    cluster::Cluster,
    config::{Config, IpfsConnector},
    monitor::gateway_url,
};

/// Interval between two checks whether the files of a certificate have changed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// Remaining validity below which a certificate is a problem, in milliseconds.
const EXPIRY_WARNING_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum length of the message of a problem in bytes. It can contain a text of the authority.
const MESSAGE_BYTES_MAX: usize = 1024;
/// Maximum size of a response of another server in bytes.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// Empty block, with which clients test a trustless gateway.
const PROBE_PATH: &str = "/ipfs/bafkqaaa?format=raw";

impl CertificateProblem {
    fn new(mut message: String, hint: impl Into<String>) -> Self {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self {
            message,
            hint: hint.into(),
        }
    }

    /// Returns the problem of a certificate in files that should contain `domain`.
    pub fn of_files(files: &CertificateFiles, domain: Option<&str>) -> Option<Self> {
        let (certificate, path) = (files.current(), files.path().display());
        if let Some(error) = files.error() {
            let message = format!("failed to load the changed certificate: {error}");
            return Some(Self::new(
                message,
                "correct the file; the former certificate stays in use",
            ));
        }
        if let Some(domain) = domain.filter(|domain| !certificate.contains(domain)) {
            let message = format!("the certificate in {path} does not contain the name {domain}");
            return Some(Self::new(
                message,
                "correct tls.domain, or replace the certificate",
            ));
        }
        expires_soon(&certificate).then(|| {
            let message = format!(
                "the certificate in {path} {}",
                describe_expiry(&certificate)
            );
            Self::new(
                message,
                "renew the certificate; the peer reads the files within a minute",
            )
        })
    }
}

fn expires_soon(certificate: &Certificate) -> bool {
    // The usual renewal of a certificate with a short lifetime is later than the warning.
    let warning_ms = EXPIRY_WARNING_MS.min(certificate.lifetime_ms() / 4);
    certificate.not_after.ms_since(wall_clock()) <= warning_ms
}

/// Returns `expires at TIME` or `expired at TIME`.
#[must_use]
pub fn describe_expiry(certificate: &Certificate) -> String {
    let verb = if certificate.is_expired() {
        "expired"
    } else {
        "expires"
    };
    format!("{verb} at {}", Time::from(certificate.not_after))
}

/// Certificates of a peer. Cheap to clone.
#[derive(Clone)]
pub struct Https(Arc<Inner>);

struct Inner {
    env: Env,
    domain: Option<String>,
    /// Certificates of the section `tls`, if it has any.
    certificates: Option<Arc<Certificates>>,
    /// All certificates in files, each with the name that it must contain.
    files: Mutex<Vec<(Arc<CertificateFiles>, Option<String>)>>,
    directory: Option<Arc<CertificateDirectory>>,
    /// Websites, from the start of the tasks on.
    sites: OnceLock<watch::Receiver<Arc<[Site]>>>,
    renewals: Option<Arc<Renewals>>,
    challenges: Challenges,
    /// Notified when the authority has issued a certificate for the domain.
    domain_changed: Notify,
    /// URL of the gateway in `Addresses.Announce`.
    configured_url: Option<HttpUrl>,
    /// Listen address of the gateway with TLS.
    gateway: OnceLock<(String, u16)>,
    /// Connections that trust the authorities of this machine.
    trusted: OnceCell<Arc<dyn Connect>>,
}

impl fmt::Debug for Https {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Https").field(&self.0.domain).finish()
    }
}

impl Inner {
    fn new(env: &Env) -> Self {
        Self {
            env: env.clone(),
            domain: None,
            certificates: None,
            files: Mutex::default(),
            directory: None,
            sites: OnceLock::new(),
            renewals: None,
            challenges: Challenges::default(),
            domain_changed: Notify::new(),
            configured_url: None,
            gateway: OnceLock::new(),
            trusted: OnceCell::new(),
        }
    }
}

impl Https {
    #[cfg(test)]
    pub(crate) fn disabled(env: &Env) -> Self {
        Self(Arc::new(Inner::new(env)))
    }

    /// Reads the certificates of the section `tls`. Changes no file. The error contains the next step.
    pub async fn open(config: &Config, env: &Env) -> Result<Self, String> {
        let (tls, mut inner) = (&config.tls, Inner::new(env));
        inner.domain.clone_from(&tls.domain);
        if let IpfsConnector::Embedded(ipfs) = &config.ipfs {
            inner.configured_url = gateway_url(&ipfs.public_network().announce);
        }
        let mut files = None;
        if let (Some(chain), Some(key)) = (&tls.cert_file, &tls.key_file) {
            let loaded = CertificateFiles::load(env, chain, key).await.map_err(|e| {
                format!(
                    "tls: {e}; set cert_file and key_file to a PEM certificate and its key, which the \
                     user of the peer can read"
                )
            })?;
            let name = tls
                .domain
                .clone()
                .filter(|_| !tls.acme && tls.cert_dir.is_none());
            inner.files.get_mut().push((loaded.clone(), name));
            files = Some(loaded);
        }
        if let Some(path) = &tls.cert_dir {
            let loaded = CertificateDirectory::load(env, path).await;
            let invalid = |e| {
                format!("tls: {e}; set cert_dir to a directory that the user of the peer can read")
            };
            inner.directory = Some(loaded.map_err(invalid)?);
        }
        let certificates = Arc::new(
            Certificates::new(files, tls.domain.clone()).with_directory(inner.directory.clone()),
        );
        if tls.acme {
            inner.renewals = Some(Arc::new(
                Renewals::open(config, env, certificates.clone(), inner.directory.clone()).await?,
            ));
        }
        inner.certificates = tls.is_enabled().then_some(certificates);
        Ok(Self(Arc::new(inner)))
    }

    /// Returns the settings for listen addresses with `/tls`.
    #[must_use]
    pub fn server(&self) -> Option<TlsServer> {
        self.0.certificates.clone().map(TlsServer::new)
    }

    /// Returns the settings of a server with its own certificate.
    pub async fn server_with_files(&self, chain: &Path, key: &Path) -> Result<TlsServer, TlsError> {
        let files = CertificateFiles::load(&self.0.env, chain, key).await?;
        self.0.files.lock().push((files.clone(), None));
        Ok(TlsServer::everywhere(files))
    }

    /// Returns whether this peer has a valid certificate for a host name in lower case.
    #[must_use]
    pub fn has_certificate(&self, name: &str) -> bool {
        self.0.certificates.iter().any(|all| all.is_valid_for(name))
    }

    /// Records the listen addresses of the gateway.
    pub fn set_gateway(&self, listen: &[Addr]) {
        let secured = listen.iter().filter(|addr| addr.is_tls());
        let best = secured
            .filter_map(Addr::host_and_port)
            .min_by_key(|(host, _)| host.contains(':'));
        if let Some((host, port)) = best {
            self.0.gateway.get_or_init(|| (host.to_owned(), port));
        }
    }

    /// Returns the port at which clients reach the gateway with TLS.
    #[must_use]
    pub fn gateway_port(&self) -> Option<u16> {
        let (_, port) = self.0.gateway.get()?;
        match &self.0.configured_url {
            Some(url) => Some(url.addr().host_and_port()?.1),
            None => Some(*port),
        }
    }

    /// Returns the URL under which the IPFS node announces its gateway.
    #[must_use]
    pub fn gateway_url(&self) -> Option<HttpUrl> {
        let own = || server_url(&self.gateway_address()?.to_string());
        self.0.configured_url.clone().or_else(own)
    }

    fn gateway_address(&self) -> Option<Multiaddr> {
        let (domain, (host, port)) = (self.0.domain.as_ref()?, self.0.gateway.get()?);
        let name = match host.contains(':') {
            true => Protocol::Dns6(domain.into()),
            false => Protocol::Dns4(domain.into()),
        };
        Some(Multiaddr::from_iter([
            name,
            Protocol::Tcp(*port),
            Protocol::Tls,
            Protocol::Http,
        ]))
    }

    /// Returns the response to a pending challenge of the authority.
    #[must_use]
    pub fn challenge(&self, token: &str) -> Option<String> {
        self.0.challenges.get(token)
    }

    /// Starts the tasks that keep the certificates current. The servers already listen.
    pub fn start(&self, cluster: &Cluster, node: Option<Arc<Embedded>>, workers: &mut Tasks) {
        if let Some(renewals) = &self.0.renewals {
            workers.spawn("certificate orders", renewals.clone().run(cluster.clone()));
        }
        self.0.sites.get_or_init(|| cluster.records::<Site>());
        if self.0.certificates.is_some() || !self.0.files.lock().is_empty() {
            workers.spawn("certificates", self.clone().watch(node));
        }
    }

    /// Reloads the files. Announces the gateway only with a valid certificate, because Kubo does not
    /// try the other addresses of a provider with an HTTP address.
    async fn watch(self, node: Option<Arc<Embedded>>) {
        let address = self
            .gateway_address()
            .filter(|_| self.0.configured_url.is_none());
        let mut is_announced = false;
        loop {
            let is_valid = self.0.domain.iter().any(|name| self.has_certificate(name));
            if let (Some(node), Some(address)) = (&node, &address)
                && is_valid != is_announced
            {
                node.announce_gateway(address.clone(), is_valid).await;
                is_announced = is_valid;
            }
            let _ = timeout(RELOAD_INTERVAL, self.0.domain_changed.notified()).await;
            let all = self.0.files.lock().clone();
            for (files, _) in all {
                files.reload().await;
            }
            if let Some(directory) = &self.0.directory {
                directory.reload().await;
                self.0
                    .renewals
                    .iter()
                    .for_each(|renewals| renewals.review_names());
            }
        }
    }

    /// Describes the problems with certificates. The hint belongs to the first one.
    pub(crate) fn problem(&self) -> Option<CertificateProblem> {
        let all = self.0.files.lock().clone();
        let found = all
            .iter()
            .find_map(|(files, name)| CertificateProblem::of_files(files, name.as_deref()));
        let ordered = self
            .0
            .renewals
            .as_ref()
            .and_then(|renewals| renewals.problem());
        let causes = [
            found,
            self.directory_problem(),
            ordered,
            self.sites_problem(),
        ];
        causes.into_iter().flatten().reduce(|first, next| {
            CertificateProblem::new(format!("{}; {}", first.message, next.message), first.hint)
        })
    }

    /// Returns the earliest expiry of the certificates in use.
    pub(crate) fn first_expiry(&self) -> Option<Timestamp> {
        let ordered = self.0.renewals.as_ref().and_then(|all| all.first_expiry());
        let own = self
            .served_names()
            .into_iter()
            .filter_map(|name| Some(self.own_certificate(&name)?.not_after))
            .min();
        let all = self.0.files.lock();
        all.iter()
            .map(|(files, _)| files.current().not_after)
            .chain(ordered)
            .chain(own)
            .min()
    }

    /// Handles the request of a member. Peers without ACME also respond to challenges.
    pub(crate) fn respond(&self, request: AcmeRequest) -> RpcResponse {
        match (request, &self.0.renewals) {
            (AcmeRequest::Challenge { token, response }, _) => {
                self.0.challenges.add(token, response)
            }
            (
                AcmeRequest::Certificate {
                    directory,
                    name,
                    is_site,
                },
                Some(renewals),
            ) => {
                return RpcResponse::Certificate(renewals.share(&directory, &name, is_site));
            }
            (AcmeRequest::Issued { name }, Some(renewals)) => renewals.retry_now(&name),
            (_, None) => return RpcResponse::Bool(false),
        }
        RpcResponse::Bool(true)
    }

    /// Requests a block from a gateway as a browser does, and verifies the certificate.
    pub async fn probe(&self, gateway: &HttpUrl, limit: Duration) -> Result<(), String> {
        let trusted = self
            .0
            .trusted
            .get_or_try_init(|| connect_with_system_roots(&self.0.env));
        let client = HttpClient::new(trusted.await?.clone(), gateway.addr());
        get(&client, &gateway.redirect(PROBE_PATH)?, limit)
            .await
            .map(drop)
    }
}

async fn connect_with_system_roots(env: &Env) -> Result<Arc<dyn Connect>, String> {
    let (executor, connect) = (
        env.executors.serial_executor("certificates"),
        env.connect.clone(),
    );
    let loaded = executor
        .run(|| TlsConnect::with_system_roots(connect))
        .await;
    Ok(Arc::new(loaded.map_err(|e| e.to_string())??))
}

/// Returns the body of a successful response.
async fn get(client: &HttpClient, url: &HttpUrl, limit: Duration) -> Result<Bytes, String> {
    let request = Request::get(url.path()).body(empty_body());
    let response = send(client, url, request.map_err(|e| e.to_string())?, limit).await?;
    match response.status() {
        status if status.is_success() => Ok(response.into_body()),
        status => Err(format!("{} responds with status {status}", client.addr())),
    }
}

/// Sends a request with the host of a URL, and reads the whole response.
async fn send(
    client: &HttpClient,
    url: &HttpUrl,
    mut request: Request<Body>,
    limit: Duration,
) -> Result<Response<Bytes>, String> {
    let host = HeaderValue::try_from(url.authority()).map_err(|e| e.to_string())?;
    request.headers_mut().insert(header::HOST, host);
    let response = client.request(request, limit).await;
    let (head, body) = response.map_err(|e| e.to_string())?.into_parts();
    let body = read_body(body, RESPONSE_BYTES_MAX, limit).await;
    let body = body.map_err(|e| format!("{}: {e}", client.addr()))?;
    Ok(Response::from_parts(head, body.into()))
}
