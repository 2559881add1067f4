//! Reads the text of a rule as a gateway reads a URL. Commands and lists share this reading.

use ipfs_cluster_protocol::api::{
    input::clean_value,
    link::{ContentLink, handled_url, plain_site_path, split_scheme, unescape_path},
};

use super::Subject;

/// Returns whether a text starts with a scheme.
pub(super) fn is_link(text: &str) -> bool {
    split_scheme(text).is_some()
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
    let inner = handled_url(clean_value(text));
    let text = without_query(inner.as_deref().unwrap_or(clean_value(text)));
    text.ends_with('/') || (is_link(text) && text.matches('/').count() == 2)
}

/// Returns the path of a CID, a path or a link, without escapes and without the query.
pub(super) fn to_path(text: &str) -> Result<String, String> {
    let inner = handled_url(text);
    let text = inner.as_deref().unwrap_or(text);
    let text = if is_link(text) {
        text
    } else {
        without_query(text)
    };
    if let Some(path) = plain_site_path(text) {
        return Ok(path);
    }
    let (link, path) = (text.parse::<ContentLink>(), unescape_path(text));
    let has_host = text
        .split('/')
        .next()
        .is_some_and(|first| first.contains(['.', ':']));
    match link {
        Ok(link) if has_host => Ok(link.to_string()),
        Err(error) if is_link(text) => Err(error.to_string()),
        // The path has a second namespace.
        Ok(link) if Subject::parse(&path).is_err() => Ok(path.parse().unwrap_or(link).to_string()),
        _ => Ok(path),
    }
}
