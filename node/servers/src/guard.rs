//! Protects the servers from web pages.
//!
//! Any website can make a browser send requests to a local port. The servers therefore reject
//! writes of foreign pages, and [`KnownHosts`] rejects host names that a website could own.
//! Requests without the headers of a browser pass.
//!
//! [`Cors`] controls which web pages may call the APIs of the cluster. The RPC of the embedded IPFS
//! node follows Kubo: only pages of the same server may call the RPC.

use std::{net::IpAddr, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, uri::Authority};
use ipfs_cluster_protocol::api::hint::Reason;
use ipfs_cluster_runtime::env::Addr;

use super::{
    error::ApiError,
    response::{self, Response, empty_body},
};

/// Reason for rejecting the request of a web page.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ForeignPage {
    #[error("unknown host {0:?}; to use this name in a browser, add it to api.allowed_hosts")]
    Host(String),
    #[error("this API does not accept the request from a page of another site")]
    Origin,
}

impl ForeignPage {
    /// Returns the error of the APIs of the cluster, with the next step.
    pub(super) fn error(&self) -> ApiError {
        let message = match self {
            // The text contains the next step.
            Self::Host(_) => self.to_string().into(),
            Self::Origin => Reason::new(
                self,
                "list the page in `cors_allowed_origins`, and send a token or set `cors_allowed_methods`; a proxy in \
                 front of the API must keep the header `Host`",
            ),
        };
        ApiError::new(StatusCode::FORBIDDEN, message)
    }

    /// Returns the response of the servers that follow Kubo.
    pub(super) fn response(&self) -> Response {
        response::text(StatusCode::FORBIDDEN, format!("403 - Forbidden: {self}\n"))
    }
}

/// Domains that no website can own, because public DNS does not resolve these domains.
const PRIVATE_DOMAINS: [&str; 4] = [".localhost", ".local", ".internal", ".home.arpa"];

/// Host names under which browsers may call a server.
///
/// A website can resolve its own name to the address of this server (DNS rebinding). The browser
/// then treats the server as a part of the website.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownHosts {
    /// Public names in lower case. `None` accepts all names.
    names: Option<Vec<String>>,
}

impl KnownHosts {
    /// Accepts the names of the listen addresses and `allowed`.
    pub(crate) fn new(listen: &[Addr], allowed: &[String]) -> Self {
        let listen = listen.iter().filter_map(|addr| match addr {
            Addr::Tcp(host, _) | Addr::Tls(host, _) => Some(host.to_ascii_lowercase()),
            Addr::Unix(_) => None,
        });
        Self {
            names: Some(listen.chain(allowed.iter().cloned()).collect()),
        }
    }

    /// Rejects the request of a browser under an unknown name.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), ForeignPage> {
        let host = host(headers);
        match is_browser(headers) && !self.contains(&host) {
            true => Err(ForeignPage::Host(host)),
            false => Ok(()),
        }
    }

    fn contains(&self, host: &str) -> bool {
        let Some(names) = &self.names else {
            return true;
        };
        let Ok(authority) = host.parse::<Authority>() else {
            return host.is_empty();
        };
        let name = authority.host().to_ascii_lowercase();
        let name = name.trim_end_matches('.');
        let address = name.trim_start_matches('[').trim_end_matches(']');
        !name.contains('.') && !name.contains(':')
            || address.parse::<IpAddr>().is_ok()
            || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
            || names.iter().any(|known| known == name)
    }
}

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Returns whether a browser sent the request. Pages cannot suppress all of these headers.
pub(super) fn is_browser(headers: &HeaderMap) -> bool {
    is_page(headers) || headers.contains_key(header::ACCEPT_LANGUAGE)
}

/// Like [`is_browser`], but not for `fetch` of Node.js.
pub(super) fn is_page(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN) || headers.contains_key(SEC_FETCH_SITE)
}

/// Returns whether a page of another site sent the request.
///
/// Browsers send `Sec-Fetch-Site` only to servers with TLS or on the same machine, and `Origin`
/// only with writes and with reads of scripts.
pub(super) fn is_foreign(headers: &HeaderMap) -> bool {
    if own_origin(headers).is_some() {
        return false;
    }
    match headers.get(SEC_FETCH_SITE).map(HeaderValue::as_bytes) {
        Some(site) => !matches!(site, b"same-origin" | b"none"),
        None => headers.contains_key(header::ORIGIN),
    }
}

fn host(headers: &HeaderMap) -> String {
    let host = headers.get(header::HOST).map(HeaderValue::as_bytes);
    String::from_utf8_lossy(host.unwrap_or_default()).into_owned()
}

const VARY_ORIGIN: HeaderValue = HeaderValue::from_static("Origin");
/// `Vary` header of preflight responses, and of all responses of Kubo.
const VARY_PREFLIGHT: HeaderValue = HeaderValue::from_static(
    "Origin, Access-Control-Request-Method, Access-Control-Request-Headers",
);
const TRUE: HeaderValue = HeaderValue::from_static("true");

/// Permissions of foreign web pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cors {
    /// Allowed origins. Each can contain one `*`, which stands for any text.
    pub origins: Vec<String>,
    /// Allowed methods.
    pub methods: Vec<String>,
    /// Allowed request headers, or `*`.
    pub headers: Vec<String>,
    /// Response headers that pages may read.
    pub exposed: Vec<String>,
    /// Whether browsers may send credentials.
    pub credentials: bool,
    /// Time for which browsers may cache a preflight response. Zero omits the header.
    pub max_age: Duration,
}

impl Default for Cors {
    fn default() -> Self {
        let own = |list: &[&str]| list.iter().map(|s| (*s).to_owned()).collect();
        Self {
            origins: own(&["*"]),
            methods: own(&["GET"]),
            headers: Vec::new(),
            exposed: own(&[
                "Content-Type",
                "X-Stream-Output",
                "X-Chunked-Output",
                "X-Content-Length",
            ]),
            credentials: true,
            max_age: Duration::ZERO,
        }
    }
}

/// Headers that listed pages may send, and may read.
const LISTED_HEADERS: ([&str; 5], [&str; 6]) = (
    [
        "Authorization",
        "Content-Type",
        "X-Cluster-Removal",
        "X-Cluster-Stream",
        "X-Cluster-Tenant",
    ],
    [
        "X-Cluster-Cursor",
        "X-Cluster-Epoch",
        "X-Cluster-Hint",
        "X-Cluster-Index",
        "X-Cluster-Stream",
        "Retry-After",
    ],
);

/// Returns whether a preflight announces the header `Authorization`.
pub(crate) fn announces_token(method: &Method, headers: &HeaderMap) -> bool {
    let names = headers
        .get(header::ACCESS_CONTROL_REQUEST_HEADERS)
        .and_then(|names| names.to_str().ok());
    let mut names = names.unwrap_or_default().split(',');
    method == Method::OPTIONS && names.any(|name| name.trim().eq_ignore_ascii_case("authorization"))
}

impl Cors {
    /// Returns the permissions for upload links. The link is the credential, so any page may use it.
    pub(crate) fn for_links() -> Self {
        Self {
            methods: vec!["POST".to_owned()],
            headers: vec!["*".to_owned()],
            exposed: vec!["X-Cluster-Hint".to_owned()],
            credentials: false,
            ..Self::default()
        }
    }

    /// Returns the entries that match an origin. As in Go, the case does not matter.
    fn matches(&self, origin: &HeaderValue) -> impl Iterator<Item = String> {
        let origin = String::from_utf8_lossy(origin.as_bytes()).to_ascii_lowercase();
        let patterns = self.origins.iter().map(|entry| entry.to_ascii_lowercase());
        patterns.filter(move |pattern| match pattern.split_once('*') {
            Some((start, end)) => origin
                .strip_prefix(start)
                .is_some_and(|rest| rest.ends_with(end)),
            None => *pattern == origin,
        })
    }

    /// Returns whether an entry names an origin. Entries such as `*` and `https://*` name none.
    pub(crate) fn is_listed(&self, origin: &HeaderValue) -> bool {
        self.matches(origin).any(|pattern| {
            pattern
                .split_once("://")
                .map_or(!pattern.ends_with('*'), |(_, host)| host != "*")
        })
    }

    /// Returns the value of `Access-Control-Allow-Origin` if a page may send the request.
    ///
    /// With a token of the cluster, a listed page may use each method. Unlike a password, no browser adds one by itself.
    pub(crate) fn allowed_origin(
        &self,
        origin: &HeaderValue,
        method: &str,
        has_token: bool,
    ) -> Option<HeaderValue> {
        let has_method = self.methods.iter().any(|m| m.eq_ignore_ascii_case(method));
        if self.is_listed(origin) {
            return (has_method || has_token).then(|| origin.clone());
        }
        (has_method && self.matches(origin).next().is_some()).then(|| HeaderValue::from_static("*"))
    }

    /// Rejects writes from foreign pages that the settings do not permit.
    pub(crate) fn check_write(
        &self,
        method: &Method,
        headers: &HeaderMap,
        has_token: bool,
    ) -> Result<(), ForeignPage> {
        let origin = headers.get(header::ORIGIN);
        let allowed = origin.and_then(|o| self.allowed_origin(o, method.as_str(), has_token));
        match method.is_safe() || allowed.is_some() || !is_foreign(headers) {
            true => Ok(()),
            false => Err(ForeignPage::Origin),
        }
    }

    /// Returns the response to a preflight, or `None` for other requests.
    pub(crate) fn preflight(&self, method: &Method, request: &HeaderMap) -> Option<Response> {
        if method != Method::OPTIONS {
            return None;
        }
        let origin = request.get(header::ORIGIN)?;
        let wanted = request.get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
        let mut response = response::new(StatusCode::NO_CONTENT, empty_body());
        let headers = response.headers_mut();
        headers.insert(header::VARY, VARY_PREFLIGHT);
        let requested_headers = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS);
        let (is_listed, has_token) = (self.is_listed(origin), announces_token(method, request));
        let origin = self.allowed_origin(origin, wanted.to_str().unwrap_or_default(), has_token);
        let Some(origin) =
            origin.filter(|_| requested_headers.is_none_or(|a| self.allows_headers(a, is_listed)))
        else {
            return Some(response);
        };
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, wanted.clone());
        if self.credentials {
            headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, TRUE);
        }
        if let Some(requested_headers) = requested_headers {
            headers.insert(
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                requested_headers.clone(),
            );
        }
        if !self.max_age.is_zero() {
            let seconds = HeaderValue::from(self.max_age.as_secs());
            headers.insert(header::ACCESS_CONTROL_MAX_AGE, seconds);
        }
        Some(response)
    }

    fn allows_headers(&self, requested: &HeaderValue, is_listed: bool) -> bool {
        let Ok(requested) = requested.to_str() else {
            return false;
        };
        requested.split(',').map(str::trim).all(|name| {
            let same = |h: &String| h == "*" || h.eq_ignore_ascii_case(name);
            name.is_empty()
                || self.headers.iter().any(same)
                || is_listed
                    && LISTED_HEADERS
                        .0
                        .iter()
                        .any(|known| known.eq_ignore_ascii_case(name))
        })
    }

    /// Adds the CORS headers to a response, except to that of a preflight.
    pub(crate) fn apply(&self, method: &Method, origin: Option<&HeaderValue>, to: &mut HeaderMap) {
        to.append(header::VARY, VARY_ORIGIN);
        // A listed page also reads why its write was refused.
        let allowed = origin.and_then(|o| self.allowed_origin(o, method.as_str(), true));
        let Some(allowed) = allowed else { return };
        let further = LISTED_HEADERS.1.into_iter().filter(|_| allowed != "*");
        let exposed = Vec::from_iter(self.exposed.iter().map(String::as_str).chain(further));
        to.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        if self.credentials {
            to.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, TRUE);
        }
        if let Ok(exposed) = HeaderValue::from_str(&exposed.join(", "))
            && !exposed.is_empty()
        {
            to.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
    }
}

const KUBO_EXPOSED_HEADERS: HeaderValue =
    HeaderValue::from_static("X-Stream-Output, X-Chunked-Output, X-Content-Length");

/// Returns the origin of the page if the page and the request have the same server. As in Kubo, the
/// loopback names are one host.
fn own_origin(headers: &HeaderMap) -> Option<&HeaderValue> {
    let server = |authority: &str| {
        let authority: Authority = authority.to_ascii_lowercase().parse().ok()?;
        let is_loopback = ["127.0.0.1", "[::1]"].contains(&authority.host());
        let host = if is_loopback {
            "localhost"
        } else {
            authority.host()
        };
        Some((host.to_owned(), authority.port_u16()))
    };
    let origin = headers.get(header::ORIGIN)?;
    let (_, page) = origin.to_str().ok()?.split_once("://")?;
    (server(page)? == server(&host(headers))?).then_some(origin)
}

/// Returns whether a response with these headers lets the page that sent `request` read the
/// response.
pub(super) fn allows_page(response: &[(HeaderName, HeaderValue)], request: &HeaderMap) -> bool {
    let allowed = response
        .iter()
        .find(|(name, _)| *name == header::ACCESS_CONTROL_ALLOW_ORIGIN);
    allowed.is_some_and(|(_, value)| value == "*" || Some(value) == request.get(header::ORIGIN))
}

/// Returns the response of Kubo to a preflight, or `None` for other requests.
pub(super) fn kubo_preflight(method: &Method, request: &HeaderMap) -> Option<Response> {
    let wanted = request.get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
    let origin = own_origin(request).filter(|_| method == Method::OPTIONS)?;
    let mut response = response::new(StatusCode::NO_CONTENT, empty_body());
    let headers = response.headers_mut();
    headers.insert(header::VARY, VARY_PREFLIGHT);
    if wanted == "POST" {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, wanted.clone());
    }
    Some(response)
}

/// Returns the CORS headers of Kubo for the page that sent a request.
pub(super) fn kubo_cors_headers(request: &HeaderMap) -> Vec<(HeaderName, HeaderValue)> {
    let mut found = vec![
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, KUBO_EXPOSED_HEADERS),
        (header::VARY, VARY_PREFLIGHT),
    ];
    if let Some(origin) = own_origin(request) {
        found.push((header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone()));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(pairs: &[(HeaderName, &str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|(k, v)| (k.clone(), v.parse().unwrap()));
        pairs.collect()
    }

    #[test]
    fn preflight_allows_only_configured_methods_and_headers() {
        let cors = Cors::default();
        let preflight = |method: &str, headers: &str| {
            let mut pairs = vec![
                (header::ORIGIN, "http://a.example"),
                (header::ACCESS_CONTROL_REQUEST_METHOD, method),
            ];
            if !headers.is_empty() {
                pairs.push((header::ACCESS_CONTROL_REQUEST_HEADERS, headers));
            }
            cors.preflight(&Method::OPTIONS, &request(&pairs)).unwrap()
        };
        let allowed = preflight("GET", "");
        assert_eq!(allowed.status(), StatusCode::NO_CONTENT);
        assert_eq!(allowed.headers()[header::ACCESS_CONTROL_ALLOW_ORIGIN], "*");
        assert_eq!(
            allowed.headers()[header::ACCESS_CONTROL_ALLOW_METHODS],
            "GET"
        );
        for rejected in [preflight("POST", ""), preflight("GET", "authorization")] {
            assert_eq!(rejected.headers().len(), 1);
        }
        assert!(
            cors.preflight(&Method::OPTIONS, &HeaderMap::new())
                .is_none()
        );
    }

    #[test]
    fn cors_headers_match_allowed_origin_and_method() {
        let origin = HeaderValue::from_static("http://a.example");
        let headers = |cors: &Cors, method: Method| {
            let mut headers = HeaderMap::new();
            cors.apply(&method, Some(&origin), &mut headers);
            headers
        };
        let default = Cors::default();
        assert_eq!(
            headers(&default, Method::GET)[header::ACCESS_CONTROL_ALLOW_ORIGIN],
            "*"
        );
        assert_eq!(headers(&default, Method::POST).len(), 1);
        let own = Cors {
            origins: vec!["http://a.example".to_owned()],
            ..Cors::default()
        };
        assert_eq!(
            headers(&own, Method::GET)[header::ACCESS_CONTROL_ALLOW_ORIGIN],
            origin
        );
        let other = Cors {
            origins: vec!["http://b.example".to_owned()],
            ..Cors::default()
        };
        assert_eq!(headers(&other, Method::GET).len(), 1);
    }

    /// Headers of a request to `host`, as a browser sends them with a write.
    fn from_page(origin: &str, host: &str) -> HeaderMap {
        request(&[
            (header::ORIGIN, origin),
            (header::HOST, host),
            (header::ACCESS_CONTROL_REQUEST_METHOD, "POST"),
        ])
    }

    #[test]
    fn only_pages_of_same_server_are_own() {
        for (origin, host) in [
            ("http://localhost:5001", "127.0.0.1:5001"),
            ("https://a.example", "A.example"),
            ("http://[::1]:5001", "localhost:5001"),
        ] {
            let own = from_page(origin, host);
            assert!(!is_foreign(&own), "{origin} {host}");
            let response = kubo_preflight(&Method::OPTIONS, &own).unwrap();
            assert_eq!(response.status(), 204);
            assert_eq!(
                response.headers()[header::ACCESS_CONTROL_ALLOW_ORIGIN],
                origin
            );
            assert_eq!(kubo_cors_headers(&own).len(), 3);
        }
        for origin in [
            "http://localhost:3000",
            "http://localhost",
            "http://evil.example",
            "http://localhost.evil.example:5001",
            "null",
            "\t",
        ] {
            let foreign = from_page(origin, "localhost:5001");
            assert!(is_foreign(&foreign), "{origin}");
            assert_eq!(kubo_cors_headers(&foreign).len(), 2);
        }
        assert!(!is_foreign(&HeaderMap::new()));
    }

    #[test]
    fn fetch_site_identifies_foreign_page() {
        for (site, foreign) in [
            ("same-origin", false),
            ("none", false),
            ("same-site", true),
            ("cross-site", true),
        ] {
            let headers = request(&[(SEC_FETCH_SITE, site)]);
            assert_eq!(is_foreign(&headers), foreign, "{site}");
            let write = Cors::default().check_write(&Method::POST, &headers, false);
            assert_eq!(write.is_err(), foreign, "{site}");
        }
    }

    #[test]
    fn writes_require_configured_origin_and_method() {
        let page = from_page("http://a.example", "127.0.0.1:9094");
        let mut cors = Cors::default();
        assert_eq!(cors.check_write(&Method::GET, &page, false), Ok(()));
        let foreign = Err(ForeignPage::Origin);
        assert_eq!(cors.check_write(&Method::POST, &page, false), foreign);
        cors.methods.push("POST".to_owned());
        assert_eq!(cors.check_write(&Method::POST, &page, false), Ok(()));
        cors.origins = vec!["http://b.example".to_owned()];
        assert_eq!(cors.check_write(&Method::POST, &page, false), foreign);
    }

    #[test]
    fn listed_page_may_use_its_token() {
        let mut cors = Cors::default();
        cors.origins.extend([
            "https://*.A.example".to_owned(),
            "http://B.example".to_owned(),
            "https://*".to_owned(),
        ]);
        for (origin, is_listed) in [
            ("https://x.y.a.example", true),
            ("http://b.example", true),
            ("https://a.example", false),
            ("https://x.a.example.org", false),
            ("http://b.example:81", false),
        ] {
            let mut page = from_page(origin, "127.0.0.1:9094");
            assert_eq!(
                cors.check_write(&Method::POST, &page, true).is_ok(),
                is_listed,
                "{origin}"
            );
            assert!(cors.check_write(&Method::POST, &page, false).is_err());
            let names = HeaderValue::from_static("authorization, content-type");
            page.insert(header::ACCESS_CONTROL_REQUEST_HEADERS, names);
            let response = cors.preflight(&Method::OPTIONS, &page).unwrap();
            assert_eq!(response.headers().len() > 1, is_listed, "{origin}");
            let mut headers = HeaderMap::new();
            cors.apply(&Method::GET, page.get(header::ORIGIN), &mut headers);
            let exposed = headers[header::ACCESS_CONTROL_EXPOSE_HEADERS]
                .to_str()
                .unwrap();
            assert_eq!(exposed.contains("X-Cluster-Cursor"), is_listed, "{origin}");
        }
    }

    #[test]
    fn browsers_need_known_host_name() {
        let listen = [Addr::Tcp("Node.example".to_owned(), 9094)];
        let hosts = KnownHosts::new(&listen, &["c.example".to_owned()]);
        let under = |host: &str| request(&[(header::ACCEPT_LANGUAGE, "en"), (header::HOST, host)]);
        for known in [
            "localhost:9094",
            "127.0.0.1:9094",
            "[::1]:9094",
            "cluster0:9094",
            "api.ipfs.svc.cluster.local",
            "node.example",
            "C.example.:9094",
        ] {
            assert_eq!(hosts.check(&under(known)), Ok(()), "{known}");
        }
        for unknown in [
            "evil.example:9094",
            "127.0.0.1.evil.example",
            "localhost.example",
            "a b",
        ] {
            let rejected = Err(ForeignPage::Host(unknown.to_owned()));
            assert_eq!(hosts.check(&under(unknown)), rejected);
        }
        assert_eq!(KnownHosts::default().check(&under("evil.example")), Ok(()));
        let program = request(&[(header::HOST, "evil.example")]);
        assert_eq!(hosts.check(&program), Ok(()));
    }
}
