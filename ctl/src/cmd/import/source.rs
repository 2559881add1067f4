//! Sources of `import`: files, Pinning Service APIs, clusters and IPFS nodes.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use ipfs_cluster_ctl::client::{
    Client, Credentials, Error, Options, ServiceClient, ServiceError, SocketConnector, Target,
    resolve,
};
use ipfs_cluster_protocol::{
    api::input::clean_value, limits::CONFIG_BYTES_MAX, units::format_span,
};
use ipfs_cluster_runtime::{env::Addr, http::url::HttpUrl};

use super::account::Account;
use crate::{cmd::connect::is_this_machine, exit::CommandError};

/// Variable with the token of the service.
pub(super) const TOKEN_VARIABLE: &str = "IPFS_CLUSTER_IMPORT_TOKEN";
/// Port of the RPC in the default configuration of Kubo.
const KUBO_PORT: u16 = 5001;
/// Path of the commands in the RPC of Kubo.
pub(super) const KUBO_PATH: &str = "/api/v0";
/// Maximum time for the headers of a response, and between two chunks of its body. Go IPFS Cluster
/// reads all pins before it responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for all attempts of a request.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// Place from which a command imports pins.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// File, or `-` for standard input.
    File(PathBuf),
    /// Server and path of an API.
    Server(Target, String, ServerKind),
}

/// API that an address stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerKind {
    /// Pinning Service API, or REST API of a cluster.
    Url,
    /// RPC of Kubo, or REST API of a cluster.
    Multiaddr,
    Kubo,
}

impl Source {
    pub(super) fn parse(text: &str) -> Result<Self, CommandError> {
        let error = |why: String| {
            CommandError::local("parsing the source", why).with_hint(
                "use a file, the URL of a Pinning Service API, or the address of a cluster or Kubo node",
            )
        };
        let is_file = text == "-" || Path::new(text).exists();
        let scheme = text
            .split_once("://")
            .map(|(scheme, _)| scheme.to_ascii_lowercase());
        match scheme.as_deref() {
            _ if is_file => Ok(Self::File(text.into())),
            Some("http" | "https") if is_url_of_file(text) => {
                let text = "the URL refers to a file instead of an API";
                let hint = "download the file and import it, or run `ipfs-cluster-ctl add --format car URL`";
                Err(CommandError::local("parsing the source", text).with_hint(hint))
            }
            Some("http" | "https") => Self::parse_url(text).map_err(error),
            _ if text.starts_with('/') => match Target::parse(text) {
                Ok(target) => Ok(Self::Server(target, String::new(), ServerKind::Multiaddr)),
                Err(_) => Err(error(format!("{text:?} is neither a file nor an address"))),
            },
            _ => Err(error(format!("the file {text:?} does not exist"))),
        }
    }

    fn parse_url(text: &str) -> Result<Self, String> {
        let url = HttpUrl::parse(text)?;
        let authority = text.split('/').nth(2).unwrap_or_default();
        if authority.contains('@') {
            let why = "the URL contains a login, which other users of this machine can see";
            return Err(format!("{why}; set USER:PASSWORD in {TOKEN_VARIABLE}"));
        }
        let Addr::Tcp(host, port) = url.addr() else {
            return Err(format!("invalid URL {text:?}"));
        };
        let target = Target::Tcp {
            host,
            port,
            tls: Some(url.is_https()),
        };
        let path = url.path().trim_end_matches('/');
        if path.ends_with(KUBO_PATH) || path.is_empty() && port == KUBO_PORT {
            let prefix = path.strip_suffix(KUBO_PATH).unwrap_or_default();
            return Ok(Self::Server(
                target,
                format!("{prefix}{KUBO_PATH}"),
                ServerKind::Kubo,
            ));
        }
        // The URL of the list instead of the API.
        let path = path.strip_suffix("/pins").unwrap_or(path);
        Ok(Self::Server(target, path.to_owned(), ServerKind::Url))
    }
}

fn is_url_of_file(url: &str) -> bool {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let name = path.splitn(4, '/').nth(3).unwrap_or_default();
    let extension = Path::new(name).extension().unwrap_or_default();
    let is_known = |known| extension.eq_ignore_ascii_case(known);
    ["car", "csv", "json", "txt"].into_iter().any(is_known) || query.contains("format=car")
}

/// Returns the token of the service from a file or the environment, or an empty text.
pub(super) fn read_token(file: Option<&Path>) -> Result<String, CommandError> {
    let Some(path) = file else {
        let token = std::env::var(TOKEN_VARIABLE).unwrap_or_default();
        return Ok(clean_value(&token).to_owned());
    };
    let failed = |why: String| {
        CommandError::local("reading the token", format!("{}: {why}", path.display()))
    };
    let len = std::fs::metadata(path)
        .map_err(|e| failed(e.to_string()))?
        .len();
    if len > CONFIG_BYTES_MAX {
        return Err(failed("the file is too large for a token".to_owned()));
    }
    let text = std::fs::read_to_string(path).map_err(|e| failed(e.to_string()))?;
    match clean_value(&text) {
        "" => Err(failed("the file is empty".to_owned())),
        token => Ok(token.to_owned()),
    }
}

/// Service whose pins are imported. Repeats requests that fail temporarily.
#[derive(Debug)]
pub(super) struct Service {
    client: ServiceClient,
    /// Client of the server, without the path.
    server: Client,
    /// Address for error messages.
    name: String,
    /// Whether the service has responded, so that its address is valid.
    has_responded: bool,
    /// Whether the user knows that the service has no pages. A command may list it several times.
    pub(super) has_paging_note: bool,
}

impl Service {
    /// Creates the client of a service. A token with a colon is `USER:PASSWORD`.
    pub(super) async fn new(target: Target, path: &str, token: &str) -> Result<Self, CommandError> {
        let name = format!("{target}{path}");
        let targets = resolve(vec![target]).await;
        let targets = targets.map_err(|e| CommandError::local("resolving the source", e))?;
        let is_unprotected = |target: &Target| match target {
            Target::Tcp { host, tls, .. } => *tls != Some(true) && !is_this_machine(host),
            _ => false,
        };
        if !token.is_empty() && targets.iter().any(is_unprotected) {
            eprintln!("warning: sending the token to {name} without encryption");
        }
        let login = token.split_once(':').map(|(user, password)| Credentials {
            user: user.to_owned(),
            password: password.to_owned(),
        });
        let options = Options {
            token: Some(token.to_owned()).filter(|token| login.is_none() && !token.is_empty()),
            credentials: login,
            timeout: Some(RESPONSE_TIMEOUT),
            traffic_log: None,
        };
        let connector = Arc::new(SocketConnector::default());
        let client = Client::with_connector(connector, targets, options)?;
        Ok(Self {
            client: ServiceClient::new(client.clone(), path),
            server: client,
            name,
            has_responded: false,
            has_paging_note: false,
        })
    }

    /// Continues with the endpoints below another path of the server.
    pub(super) fn set_path(&mut self, path: &str) {
        self.client = ServiceClient::new(self.server.clone(), path);
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the client for requests with a single attempt.
    pub(super) fn client(&self) -> &ServiceClient {
        &self.client
    }

    /// Returns the response of an endpoint that some services lack. Other errors are gaps.
    pub(super) fn optional<T>(
        &self,
        items: &str,
        response: Result<T, ServiceError>,
        account: &mut Account,
    ) -> Option<T> {
        if let Err(e) = &response
            && !matches!(e.error.status(), 404 | 501)
        {
            let problem = format!("the {items} are unknown: {}", self.name_failure(e));
            let next = "repeat the command with a login that can read everything of the source";
            account.add_gap(0, problem, next);
        }
        response.ok()
    }

    /// Sends a request until it succeeds, or fails permanently.
    pub(super) async fn request<T>(
        &mut self,
        send: impl AsyncFn(&ServiceClient) -> Result<T, ServiceError>,
    ) -> Result<T, ServiceError> {
        let (started_at, mut delay) = (Instant::now(), FIRST_RETRY_DELAY);
        loop {
            let error = match send(&self.client).await {
                Ok(response) => {
                    self.has_responded = true;
                    return Ok(response);
                }
                Err(e) => e,
            };
            let is_response = matches!(error.error, Error::Api { .. });
            self.has_responded |= is_response;
            // A service that always responds with `Retry-After: 0` must not cause a busy loop.
            let at_least = delay - FIRST_RETRY_DELAY;
            let wait = error.retry_after.map_or(delay, |wait| wait.max(at_least));
            let is_late = started_at.elapsed().saturating_add(wait) > ATTEMPTS_TIMEOUT;
            if !error.is_temporary() || !self.has_responded || is_late {
                return Err(error);
            }
            eprintln!(
                "{}; next attempt in {}",
                self.name_failure(&error),
                format_span(wait)
            );
            tokio::time::sleep(wait).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Returns an error with the address of the service.
    fn name_failure(&self, failed: &ServiceError) -> String {
        match &failed.error {
            // The messages of these errors contain the address.
            Error::Http { .. } | Error::Connect { .. } | Error::PlainHttp { .. } => {
                failed.to_string()
            }
            _ => format!("{}: {failed}", self.name),
        }
    }

    /// Returns the error of a request with the next step.
    pub(super) fn describe(&self, failed: &ServiceError) -> CommandError {
        let hint = match &failed.error {
            // The other hints of these errors concern the API of the cluster.
            Error::Connect { hint, .. }
            | Error::Api {
                hint: Some(hint), ..
            } if hint.contains("NO_PROXY") && failed.retry_after.is_none() => hint.clone(),
            Error::Api {
                code: 401 | 403, ..
            } => format!("set the token of the service in {TOKEN_VARIABLE}, or use --token-file"),
            // The client does not send the token to another server.
            Error::Api {
                code: 300..=399, ..
            } => "use the new address of the service".to_owned(),
            Error::Api {
                code: 404 | 405, ..
            } => {
                "use the URL of a Pinning Service API or cluster, or http://HOST:PORT/api/v0 for a Kubo node"
                    .to_owned()
            }
            _ if failed.is_temporary() && self.has_responded => match failed.retry_after {
                Some(wait) => format!("repeat the command after {}", format_span(wait)),
                None => "repeat the command later".to_owned(),
            },
            Error::Connect { .. } | Error::PlainHttp { .. } => {
                "check the address of the source".to_owned()
            }
            _ => String::new(),
        };
        let error = CommandError::local("reading the pins", self.name_failure(failed));
        error.with_next_step(Some(hint).filter(|hint| !hint.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_recognized() {
        let parse = |text: &str| Source::parse(text).unwrap();
        let tcp = |host: &str, port, tls| Target::Tcp {
            host: host.to_owned(),
            port,
            tls,
        };
        for (url, port, path) in [
            ("https://a.example/psa/", 443, "/psa"),
            ("https://a.example/v1/ipfs/pins", 443, "/v1/ipfs"),
            ("https://a.example:9097", 9097, ""),
        ] {
            let target = tcp("a.example", port, Some(true));
            assert_eq!(
                parse(url),
                Source::Server(target, path.to_owned(), ServerKind::Url)
            );
        }
        let kubo = |target| Source::Server(target, "/api/v0".to_owned(), ServerKind::Kubo);
        for url in ["http://127.0.0.1:5001", "http://127.0.0.1:5001/api/v0/"] {
            assert_eq!(parse(url), kubo(tcp("127.0.0.1", 5001, Some(false))));
        }
        assert_eq!(
            parse("/ip4/127.0.0.1/tcp/5001"),
            Source::Server(
                tcp("127.0.0.1", 5001, None),
                String::new(),
                ServerKind::Multiaddr
            )
        );
        assert_eq!(parse("-"), Source::File("-".into()));
        assert_eq!(parse("Cargo.toml"), Source::File("Cargo.toml".into()));
        for url in [
            "https://a.example/x.CAR?a=b",
            "https://a.example/ipfs/x?format=car",
        ] {
            let error = Source::parse(url).unwrap_err();
            assert!(error.hint().unwrap().contains("add --format car"), "{url}");
        }
        assert!(Source::parse("https://pins.car").is_ok());
        for text in ["missing.csv", "/missing/x.csv", "http://u:p@a.example/"] {
            let error = Source::parse(text).unwrap_err();
            assert!(error.hint().is_some(), "{error}");
        }
    }
}
