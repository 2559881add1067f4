//! Reads the text of a rule as a gateway reads a URL. Commands and lists share this reading.

use std::net::IpAddr;

use ipfs_cluster_protocol::{
    api::{input::clean_value, link::ContentLink, query::unescape_bytes},
    id::PeerId,
};

/// Returns whether a text starts with a scheme.
pub(super) fn is_link(text: &str) -> bool {
    let scheme = text.split_once("://").map(|(scheme, _)| scheme);
    scheme.is_some_and(|scheme| !scheme.contains('/'))
}

/// Decodes the escapes of a path. A path with another `%` has no escapes.
pub(super) fn unescape(path: &str) -> String {
    let bytes = unescape_bytes(path.as_bytes());
    String::from_utf8_lossy(bytes.as_deref().unwrap_or(path.as_bytes())).into()
}

/// Removes a query and a fragment. Outside of links, only `?KEY=…` counts, because names of files
/// also contain `?` and `#`.
fn without_query(text: &str) -> &str {
    if is_link(text) {
        return text.split(['?', '#']).next().unwrap_or_default();
    }
    let is_key = |key: &str| !key.is_empty() && !key.contains(['/', ' ']);
    let is_query = |query: &str| query.split_once('=').is_some_and(|(key, _)| is_key(key));
    let parts = text.split_once('?').filter(|(_, query)| is_query(query));
    parts.map_or(text, |(path, _)| path)
}

/// Returns whether a gateway shows `index.html` for a path or a link.
#[must_use]
pub fn is_page(text: &str) -> bool {
    let text = without_query(clean_value(text));
    text.ends_with('/') || (is_link(text) && text.matches('/').count() == 2)
}

/// Returns the path of a CID, a path or a link, without escapes and without the query.
pub(super) fn to_path(text: &str) -> Result<String, String> {
    let text = without_query(text);
    if !is_link(text) {
        return Ok(unescape(text));
    }
    let of_content = || text.parse::<ContentLink>().map(|link| link.to_string());
    path_below_name(text).map_or_else(|| of_content().map_err(|e| e.to_string()), Ok)
}

/// Returns the path of `http://NAME.ipns.HOST/…` or `http://SITE/…`.
fn path_below_name(link: &str) -> Option<String> {
    let (scheme, rest) = link.split_once("://")?;
    if !["http", "https"].contains(&&*scheme.to_ascii_lowercase()) {
        return None;
    }
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = host.split(':').next()?.to_ascii_lowercase();
    let is_gateway = matches!(path.split('/').next(), Some("ipfs" | "ipns"));
    let name = match Vec::from_iter(host.splitn(3, '.'))[..] {
        [key, "ipns", _] if key.parse::<PeerId>().is_ok() => key.to_owned(),
        // A domain in one label has `-` for a dot, and `--` for a hyphen.
        [label, "ipns", _] => {
            let parts = label.split("--").map(|part| part.replace('-', "."));
            Vec::from_iter(parts).join("-")
        }
        [_] | [_, "ipfs", _] => return None,
        _ if is_gateway || host.parse::<IpAddr>().is_ok() => return None,
        _ => host
            .split_once(".ipns.")
            .map_or(&*host, |(domain, _)| domain)
            .to_owned(),
    };
    Some(format!("/ipns/{name}/{}", unescape(path)))
}
