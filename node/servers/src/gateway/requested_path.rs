//! Headers with the requested path, before any name is resolved.

use http::{HeaderMap, HeaderName};
use ipfs_cluster_protocol::{
    api::{link::unescape_path, query::escape_component, site::parse_host},
    content::ipns::format_name,
    id::{Cid, WideCid},
};

use super::content_response::set;

const IPFS_PATH: HeaderName = HeaderName::from_static("x-ipfs-path");
const IPFS_URI: HeaderName = HeaderName::from_static("ipfs-uri");
/// Maximum length of a URI in bytes, as in Kubo.
const URI_BYTES_MAX: usize = 8192;

/// Sets `Ipfs-Uri`, and `X-Ipfs-Path` for clients that do not know it. The path has escapes.
pub(super) fn set_requested_path(headers: &mut HeaderMap, path: &str) {
    set(headers, IPFS_PATH, path);
    match canonical_uri(path).filter(|uri| uri.len() <= URI_BYTES_MAX) {
        Some(uri) => set(headers, IPFS_URI, &uri),
        None => drop(headers.remove(IPFS_URI)),
    }
}

/// Returns the URI of a path in the form of IPIP-548.
fn canonical_uri(path: &str) -> Option<String> {
    let path = unescape_path(path);
    let mut names = path.split('/').filter(|name| !name.is_empty());
    let (namespace, root) = (names.next()?, names.next()?);
    let authority = match (namespace, root.parse::<Cid>()) {
        ("ipfs", Ok(cid)) => Cid(WideCid::new_v1(cid.0.codec(), *cid.0.hash())).to_string(),
        ("ipns", _) => root
            .parse()
            .map(|key| format_name(&key))
            .or_else(|_| parse_host(root))
            .ok()?,
        _ => return None,
    };
    let names = names.map(|name| match name {
        "." | ".." => "%2E".repeat(name.len()),
        _ => escape_component(name),
    });
    let below = String::from_iter(
        names
            .chain(path.ends_with('/').then(String::new))
            .map(|name| format!("/{name}")),
    );
    Some(format!("{namespace}://{authority}{below}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_has_one_spelling() {
        for (path, uri) in [
            (
                "/ipfs/QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n//a%20b/%c3%bc&+~/",
                Some(
                    "ipfs://bafybeihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku/a%20b/%C3%BC%26%2B~/",
                ),
            ),
            ("/ipns/Example.org./%2e", Some("ipns://example.org/%2E")),
            ("/ipns/word", None),
        ] {
            assert_eq!(canonical_uri(path).as_deref(), uri);
        }
    }
}
