//! Frame of the pages that the gateway generates for directories and nodes.

use std::fmt::Write as _;

use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderValue};
use ipfs_cluster_protocol::{api::query::escape_component, content::path::ContentPath, id::Cid};

use super::{
    content_response::{ContentResponse, not_modified},
    request::matches_etag,
};
use crate::response::{Response, escape_html};

/// Version of the layout, as part of the ETag.
const VERSION: u32 = 4;
/// `Cache-Control` of the pages, whose appearance depends on the version of this program.
const CACHE: HeaderValue =
    HeaderValue::from_static("public, max-age=604800, stale-while-revalidate=2678400");

/// Style of the pages, with the colors of the console.
const STYLE: &str = include_str!("generated.css");

/// Address under which a client finds the base of a website.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mount<'a> {
    /// Path on the host of the client: empty, or `/ipns/NAME`.
    pub(super) prefix: &'a str,
    /// `/ipns/NAME` or `/ipfs/CID`.
    pub(super) name: &'a str,
    /// Number of names between the CID and the base.
    pub(super) depth: usize,
}

/// Marks a response whose links depend on the [`Mount`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Generated;

/// Position of content as the client sees it.
#[derive(Debug)]
pub(super) struct Place {
    /// Path on the host of the client, with escapes and without a final slash.
    pub(super) href: String,
    pub(super) has_parent: bool,
    /// Path as HTML, without and with links to its parents.
    title: String,
    heading: String,
}

impl Place {
    pub(super) fn new(path: &ContentPath, mount: Option<Mount<'_>>) -> Self {
        let root = format!("/ipfs/{}", path.root);
        let Mount {
            prefix,
            name,
            depth,
        } = mount.unwrap_or(Mount {
            prefix: &root,
            name: &root,
            depth: 0,
        });
        let (mut href, mut title) = (escape_html(prefix), escape_html(name));
        let (namespace, name) = title.rsplit_once('/').unwrap_or_default();
        let mut heading = format!("{namespace}/<a href=\"{href}/\">{name}</a>");
        for name in path.segments.iter().skip(depth) {
            let text = escape_html(name);
            let _ = write!(href, "/{}", escape_component(name));
            let _ = write!(title, "/{text}");
            let _ = write!(heading, "/<a href=\"{href}\">{text}</a>");
        }
        let has_parent = path.segments.len() > depth;
        Self {
            href,
            has_parent,
            title,
            heading,
        }
    }

    pub(super) fn etag(kind: &str, cid: &Cid) -> String {
        format!("\"{kind}-{VERSION}_CID-{cid}\"")
    }

    /// Returns the response to a client that has the page.
    pub(super) fn unchanged(etag: &str, headers: &HeaderMap) -> Option<Response> {
        matches_etag(headers, etag).then(|| not_modified(etag, CACHE))
    }

    /// Returns a page whose heading has these words before the path.
    pub(super) fn page(&self, words: &str, body: &str, etag: String) -> Response {
        let Self { title, heading, .. } = self;
        let page = format!(
            "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
             <title>{title}</title><style>{STYLE}</style></head><body><main>\n\
             <h1>{words} {heading}</h1>\n{body}</main></body></html>\n"
        );
        let len = Some(page.len() as u64);
        let mut response = ContentResponse::new("text/html; charset=utf-8", etag, len);
        response.cache = CACHE;
        let mut response = response.whole(stream::iter([Ok(page.into())]).boxed());
        response.extensions_mut().insert(Generated);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn place_hides_the_base_of_a_site_and_escapes_names() {
        let path = ContentPath::parse("bafkqaaa/public/<i>").unwrap();
        let place = Place::new(&path, None);
        assert_eq!(place.href, "/ipfs/bafkqaaa/public/%3Ci%3E");
        assert!(!format!("{place:?}").contains("<i>"), "{place:?}");
        for (depth, href, has_parent) in [(1, "/%3Ci%3E", true), (2, "", false)] {
            let (prefix, name) = ("", "/ipns/a.test");
            let place = Place::new(
                &path,
                Some(Mount {
                    prefix,
                    name,
                    depth,
                }),
            );
            assert_eq!((&*place.href, place.has_parent), (href, has_parent));
            assert!(place.heading.starts_with("/ipns/<a href=\"/\">a.test</a>"));
        }
    }
}
