//! HTML pages that show dag-cbor and dag-json to browsers.

use std::fmt::Write as _;

use http::HeaderMap;
use ipfs_cluster_protocol::{
    api::query::escape_component,
    content::{
        ipld::{self, Ipld},
        path::is_file_name,
    },
    id::Cid,
};

use super::{codec::Codec, generated::Place};
use crate::response::{Response, escape_html};

/// Size in bytes from which on a page omits further values.
const PAGE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Number of bytes that a page shows of a byte string.
const SHOWN_BYTES_MAX: usize = 64;

/// Returns the page of a block, or `None` if the block has no value with links.
pub(super) fn respond(
    place: &Place,
    cid: Cid,
    block: &[u8],
    headers: &HeaderMap,
) -> Option<Response> {
    let codec = Codec::by_code(cid.0.codec()).filter(|codec| codec.has_links())?;
    let value = ipld::decode(cid.0.codec(), block).ok()?;
    let etag = Place::etag("DagIndex", &cid);
    Some(Place::unchanged(&etag, headers).unwrap_or_else(|| {
        let mut body = format!(
            "<p>{cid} is {0}. <a href=\"?format={0}\">Get the block</a></p>\n",
            codec.name
        );
        render(&value, Some(&place.href), &mut body);
        if body.len() >= PAGE_BYTES_MAX {
            body.push_str("<p>This page does not show all values.</p>\n");
        }
        place.page("Node", &body, etag)
    }))
}

/// Appends a value. `href` is its address, unless a key on the way cannot be part of a path.
fn render(value: &Ipld, href: Option<&str>, out: &mut String) {
    let _ = match (value, href) {
        (Ipld::Null, _) => write!(out, "null"),
        (Ipld::Bool(value), _) => write!(out, "{value}"),
        (Ipld::Integer(value), _) => write!(out, "{value}"),
        (Ipld::Float(value), _) => write!(out, "{value:?}"),
        (Ipld::Text(text), _) => write!(out, "<q>{}</q>", escape_html(text)),
        (Ipld::Bytes(bytes), _) => {
            let (start, len) = (&bytes[..bytes.len().min(SHOWN_BYTES_MAX)], bytes.len());
            let more = if len > start.len() { "…" } else { "" };
            write!(
                out,
                "<code>{}{more}</code> ({len} bytes)",
                hex::encode(start)
            )
        }
        (Ipld::Link(cid), Some(href)) => write!(out, "<a href=\"{href}\">{cid}</a>"),
        (Ipld::Link(cid), None) => write!(out, "{cid}"),
        (Ipld::List(items), _) => {
            let rows = items.iter().enumerate();
            return render_rows(rows.map(|(n, item)| (n.to_string(), item)), href, out);
        }
        (Ipld::Map(entries), _) => {
            let rows = entries.iter().map(|(key, value)| (key.clone(), value));
            return render_rows(rows, href, out);
        }
    };
}

fn render_rows<'a>(
    rows: impl Iterator<Item = (String, &'a Ipld)>,
    href: Option<&str>,
    out: &mut String,
) {
    out.push_str("<table>\n");
    for (key, value) in rows {
        if out.len() >= PAGE_BYTES_MAX {
            break;
        }
        let href = href.filter(|href| is_file_name(&key) && href.len() + key.len() < 8192);
        let href = href.map(|href| format!("{href}/{}", escape_component(&key)));
        let _ = write!(out, "<tr><th>{}</th><td>", escape_html(&key));
        render(value, href.as_deref(), out);
        out.push_str("</td></tr>\n");
    }
    out.push_str("</table>\n");
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::content::DAG_JSON;

    use super::*;

    fn page(json: &str) -> String {
        let (value, mut out) = (ipld::decode(DAG_JSON, json.as_bytes()), String::new());
        render(&value.unwrap(), Some("/root"), &mut out);
        out
    }

    #[test]
    fn texts_stay_text_and_links_follow_the_path() {
        let page = page(r#"{"<k>":["<script>",{"/":"bafkqaaa"}],"..":{"/":"bafkqaaa"}}"#);
        assert!(
            !page.contains("<k>") && !page.contains("<script>"),
            "{page}"
        );
        assert!(
            page.contains("<a href=\"/root/%3Ck%3E/1\">bafkqaaa</a>"),
            "{page}"
        );
        assert_eq!(page.matches("<a ").count(), 1, "{page}");
    }

    #[test]
    fn long_keys_do_not_multiply_the_page() {
        let links = [r#"{"/":"bafkqaaa"}"#; 30_000].join(",");
        let page = page(&format!(r#"{{"{}":[{links}]}}"#, "k".repeat(8000)));
        assert!(page.len() < 2 * PAGE_BYTES_MAX, "{}", page.len());
    }
}
