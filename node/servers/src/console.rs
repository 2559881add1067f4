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
     media-src blob:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);
/// Requires browsers to validate their copy. After an upgrade, all files have the same version.
const CACHE_CONTROL: HeaderValue = HeaderValue::from_static("no-cache");
/// Keeps the address of the peer from gateways that the console links to.
const REFERRER_POLICY: HeaderValue = HeaderValue::from_static("same-origin");

/// File that `/console` returns.
const INDEX: &str = "index.html";

/// Includes the files of the directory `console`, which are listed by content type.
macro_rules! files {
    ($($content_type:literal: $($name:literal)+;)+) => {
        &[$($(($name, $content_type, include_str!(concat!("console/", $name))),)+)+]
    };
}

/// Names, content types and contents.
const FILES: &[(&str, &str, &str)] = files! {
    "text/html; charset=utf-8": "index.html";
    "text/css; charset=utf-8": "style.css";
    "image/svg+xml": "icon.svg";
    "text/javascript; charset=utf-8":
        "add.js" "api.js" "app.js" "catalogs.js" "charts.js" "denylist.js" "deploy.js" "dialog.js"
        "errors.js" "events.js" "files.js" "folders.js" "format.js" "home.js" "html.js" "http.js"
        "icons.js" "input.js"
        "names.js" "overview.js" "parts.js" "peer.js" "picker.js" "pin-actions.js" "pin.js"
        "pins.js" "site.js" "sites.js" "state.js" "tenants.js" "tokens.js" "trash.js"
        "uploads.js" "verify.js" "viewer.js";
};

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
    let Some(&(_, content_type, content)) = FILES.iter().find(|(known, ..)| *known == name) else {
        let message = "not found".to_owned();
        return Err(ApiError::new(StatusCode::NOT_FOUND, message));
    };
    let mut response = match has_current_copy(request) {
        true => response::new(StatusCode::NOT_MODIFIED, empty_body()),
        false => response::typed(
            StatusCode::OK,
            HeaderValue::from_static(content_type),
            full_body(content.as_bytes()),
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
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn page_and_scripts_link_exactly_known_files() {
        let mut linked = BTreeSet::from([INDEX]);
        for (_, _, content) in FILES {
            for (before, after) in [("=\"/console/", '"'), (" from './", '\'')] {
                let links = content.split(before).skip(1);
                linked.extend(links.filter_map(|rest| rest.split(after).next()));
            }
        }
        let known: BTreeSet<&str> = FILES.iter().map(|(name, ..)| *name).collect();
        assert_eq!(linked, known);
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
