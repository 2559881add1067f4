//! HTML pages that list directories.

use std::{fmt::Write as _, sync::Arc};

use http::{HeaderMap, StatusCode};
use ipfs_cluster_ipfs::{BlockSource, IpfsError, read};
use ipfs_cluster_protocol::{
    api::{
        content::{ContentEntry, ContentKind},
        query::escape_component,
    },
    id::Cid,
    units::format_size,
};

use super::{generated::Place, request::GatewayRequest};
use crate::response::{self, Response, escape_html};

/// Maximum number of entries on a page.
const GATEWAY_ENTRIES_MAX: usize = 10_000;
/// Size in bytes from which on a page omits further entries.
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Redirects to the path with a final slash, because the links of an index page are relative.
pub(super) fn redirect_to_slash(request: &GatewayRequest) -> Response {
    let (path, query) = &request.path_and_query;
    let query = if query.is_empty() {
        String::new()
    } else {
        format!("?{query}")
    };
    // Browsers interpret a path with two initial slashes as a host name.
    let location = format!("/{}/{query}", path.trim_matches('/'));
    response::redirect(StatusCode::MOVED_PERMANENTLY, &location)
}

/// Returns the page for a directory.
pub(super) async fn listing(
    source: &Arc<dyn BlockSource>,
    place: &Place,
    cid: Cid,
    headers: &HeaderMap,
) -> Result<Response, IpfsError> {
    let etag = Place::etag("DirIndex", &cid);
    if let Some(unchanged) = Place::unchanged(&etag, headers) {
        return Ok(unchanged);
    }
    let (entries, is_complete) = read::collect_directory(source, cid, GATEWAY_ENTRIES_MAX).await?;
    Ok(place.page("Index of", &render(place, &entries, !is_complete), etag))
}

fn render(place: &Place, entries: &[ContentEntry], mut more: bool) -> String {
    let (mut page, href) = (
        "<table class=\"files\">\n<tr><th>Name</th><th>CID</th><th>Size</th></tr>\n".to_owned(),
        &place.href,
    );
    if place.has_parent {
        let _ = writeln!(
            page,
            "<tr><td><a href=\"{href}/..\">..</a></td><td></td><td></td></tr>"
        );
    }
    for entry in entries {
        // Each row repeats the path.
        if page.len() >= PAGE_BYTES_MAX {
            more = true;
            break;
        }
        let (slash, size) = match entry.kind {
            ContentKind::File => ("", format_size(entry.size)),
            ContentKind::Directory => ("/", String::new()),
            ContentKind::Symlink => ("", String::new()),
        };
        let (link, name) = (escape_component(&entry.name), escape_html(&entry.name));
        let cid = entry.cid.map(|cid| cid.to_string()).unwrap_or_default();
        // No path leads to a name that is not UTF-8.
        let link = match entry.name.contains(char::REPLACEMENT_CHARACTER) {
            true => format!("/ipfs/{cid}?filename={link}"),
            false => format!("{href}/{link}"),
        };
        let _ = writeln!(
            page,
            "<tr><td><a href=\"{link}\">{name}</a>{slash}</td><td>{cid}</td><td>{size}</td></tr>"
        );
    }
    page.push_str("</table>\n");
    if more {
        page.push_str("<p>This page does not show all entries.</p>\n");
    }
    page
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::content::path::ContentPath;

    use super::*;

    #[test]
    fn html_listing_escapes_names_and_path() {
        let entry = ContentEntry {
            name: "<b a=\"'&?#".to_owned(),
            cid: None,
            kind: ContentKind::Directory,
            size: 0,
            target: None,
            mode: None,
            mtime: None,
            mtime_nsecs: None,
        };
        let latin1 = ContentEntry {
            name: "caf\u{fffd}".to_owned(),
            cid: "bafkqaaa".parse().ok(),
            ..entry.clone()
        };
        let page = render(
            &Place::new(&ContentPath::parse("bafkqaaa/<i>").unwrap(), None),
            &[entry, latin1],
            true,
        );
        assert!(!page.contains("<b a") && !page.contains("<i>"), "{page}");
        assert!(
            page.contains("href=\"/ipfs/bafkqaaa/%3Ci%3E/%3Cb%20a%3D%22%27%26%3F%23\""),
            "{page}"
        );
        assert!(page.contains("\"/ipfs/bafkqaaa?filename=caf%EF%BF%BD\""));
        assert!(page.contains("does not show all entries"));
    }
}
