//! Web console: static files that are part of the program.
//!
//! Everyone may read the files. Their scripts call the REST API with the token of the user.

use std::sync::LazyLock;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use ipfs_cluster_runtime::env::Addr;
use sha2::{Digest, Sha256};

use super::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, empty_body, full_body},
};

/// Limits pages to the scripts, styles and responses of this server. Foreign pages cannot embed
/// them.
const CONTENT_SECURITY_POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);
/// Requires browsers to validate their copy. After an upgrade, all files have the same version.
const CACHE_CONTROL: HeaderValue = HeaderValue::from_static("no-cache");
/// Keeps the address of the peer from gateways that the console links to.
const REFERRER_POLICY: HeaderValue = HeaderValue::from_static("same-origin");

/// File that `/console` returns.
const INDEX: &str = "index.html";

/// Names, content types and contents.
const FILES: [(&str, &str, &[u8]); 8] = [
    (
        INDEX,
        "text/html; charset=utf-8",
        include_bytes!("console/index.html"),
    ),
    (
        "app.js",
        "text/javascript; charset=utf-8",
        include_bytes!("console/app.js"),
    ),
    (
        "api.js",
        "text/javascript; charset=utf-8",
        include_bytes!("console/api.js"),
    ),
    (
        "sites.js",
        "text/javascript; charset=utf-8",
        include_bytes!("console/sites.js"),
    ),
    (
        "tenants.js",
        "text/javascript; charset=utf-8",
        include_bytes!("console/tenants.js"),
    ),
    (
        "verify.js",
        "text/javascript; charset=utf-8",
        include_bytes!("console/verify.js"),
    ),
    (
        "style.css",
        "text/css; charset=utf-8",
        include_bytes!("console/style.css"),
    ),
    (
        "icon.svg",
        "image/svg+xml",
        include_bytes!("console/icon.svg"),
    ),
];

/// Entity tag of all files.
static ETAG: LazyLock<String> = LazyLock::new(|| {
    let mut hash = Sha256::new();
    for (_, _, content) in FILES {
        hash.update(content);
    }
    format!("\"{}\"", hex::encode(&hash.finalize()[..16]))
});

/// Returns the page of the console.
pub(super) fn page(request: &ApiRequest) -> Result<Response, ApiError> {
    file(INDEX, &request.headers)
}

/// Returns the file that the path names.
pub(super) fn asset(request: &ApiRequest) -> Result<Response, ApiError> {
    file(request.path_parameter(), &request.headers)
}

fn file(name: &str, request: &HeaderMap) -> Result<Response, ApiError> {
    let Some((_, content_type, content)) = FILES.into_iter().find(|(known, ..)| *known == name)
    else {
        let message = "not found".to_owned();
        return Err(ApiError::new(StatusCode::NOT_FOUND, message));
    };
    let mut response = match has_current_copy(request) {
        true => response::new(StatusCode::NOT_MODIFIED, empty_body()),
        false => response::typed(
            StatusCode::OK,
            HeaderValue::from_static(content_type),
            full_body(content),
        ),
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, response::NO_SNIFF);
    headers.insert(header::REFERRER_POLICY, REFERRER_POLICY);
    headers.insert(header::CACHE_CONTROL, CACHE_CONTROL);
    if let Ok(etag) = HeaderValue::from_str(&ETAG) {
        headers.insert(header::ETAG, etag);
    }
    Ok(response)
}

/// Returns whether the browser has the current version. Proxies can mark its tag as weak.
fn has_current_copy(request: &HeaderMap) -> bool {
    let mut tags = request.get_all(header::IF_NONE_MATCH).iter();
    tags.any(|tags| tags.to_str().is_ok_and(|tags| tags.contains(&*ETAG)))
}

/// Returns the URL of the console for a browser on this machine, or `None` if the REST API has no
/// TCP address.
pub fn console_url(listen: &[Addr], has_tls: bool) -> Option<String> {
    listen.iter().find_map(|addr| {
        let scheme = if has_tls || addr.is_tls() {
            "https"
        } else {
            "http"
        };
        let (host, port) = addr.host_and_port()?;
        let host = match host {
            "0.0.0.0" => "127.0.0.1",
            "::" => "::1",
            host => host,
        };
        let addr = Addr::Tcp(host.to_owned(), port);
        Some(format!("{scheme}://{addr}/console"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_links_only_known_files() {
        let page = std::str::from_utf8(FILES[0].2).unwrap();
        let attributes = page.split(['"', '\'']);
        let linked: Vec<&str> = attributes
            .filter_map(|value| value.strip_prefix("/console/"))
            .collect();
        assert_eq!(linked.len(), FILES.len() - 1, "{linked:?}");
        for name in linked {
            assert!(file(name, &HeaderMap::new()).is_ok(), "{name}");
        }
    }

    #[test]
    fn url_opens_console_on_this_machine() {
        let tcp = |host: &str| Addr::Tcp(host.to_owned(), 9094);
        for (host, has_tls, url) in [
            ("127.0.0.1", false, "http://127.0.0.1:9094/console"),
            ("0.0.0.0", false, "http://127.0.0.1:9094/console"),
            ("::", true, "https://[::1]:9094/console"),
            ("a.example", true, "https://a.example:9094/console"),
        ] {
            let socket = Addr::Unix("/run/api.sock".into());
            let found = console_url(&[socket, tcp(host)], has_tls);
            assert_eq!(found.as_deref(), Some(url));
        }
        assert_eq!(console_url(&[], false), None);
    }
}
