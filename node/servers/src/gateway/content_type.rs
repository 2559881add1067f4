//! Content types of files: by name, then by the first bytes.
//!
//! Many links lead to a file without a name. Browsers save content of an unknown type instead of
//! displaying it.

use std::{borrow::Cow, sync::Arc, time::Duration};

use futures::TryStreamExt;
use ipfs_cluster_ipfs::{BlockSource, IpfsError, read};
use ipfs_cluster_protocol::{api::content::ContentEntry, id::Cid};
use serde::de::IgnoredAny;
use tokio::time::timeout;

use super::ranges::Part;

/// Number of bytes that determine the type.
const SAMPLE_BYTES: u64 = 8192;
/// Maximum time for a sample that the response does not contain.
const OPTIONAL_SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);
const UTF8_TEXT: &str = "text/plain; charset=utf-8";
const BOM_UTF8: &[u8] = b"\xef\xbb\xbf";

/// Returns the content type of a file. `part` is the first range that the client has requested.
pub(super) async fn of_file(
    source: &Arc<dyn BlockSource>,
    entry: &ContentEntry,
    cid: Cid,
    part: Option<Part>,
) -> Result<String, IpfsError> {
    if let Some(known) = of_name(&entry.name) {
        return Ok(known);
    }
    let mut sample = Vec::new();
    let read = async {
        let mut chunks = read::read_file(source, cid, (0, SAMPLE_BYTES)).await?;
        while let Some(chunk) = chunks.try_next().await? {
            sample.extend_from_slice(&chunk);
        }
        Ok::<_, IpfsError>(())
    };
    match part {
        // A range must not depend on blocks outside of it.
        Some((from, len)) if from > 0 || len < entry.size.min(SAMPLE_BYTES) => {
            let _ = timeout(OPTIONAL_SAMPLE_TIMEOUT, read).await;
        }
        _ => read.await?,
    }
    let is_whole = sample.len() as u64 >= entry.size;
    Ok(match of_content(&sample) {
        _ if sample.is_empty() && !is_whole => "application/octet-stream",
        UTF8_TEXT if is_json(&sample, is_whole) => "application/json",
        found => found,
    }
    .to_owned())
}

/// Returns whether a text is an object or an array, or the start of one.
fn is_json(sample: &[u8], is_whole: bool) -> bool {
    let mut text = sample.strip_prefix(BOM_UTF8).unwrap_or(sample);
    // The parser takes a number that is cut off for an invalid one.
    while !is_whole && let [start @ .., b'.' | b'e' | b'E' | b'+' | b'-'] = text {
        text = start;
    }
    let parsed = || serde_json::from_slice::<IgnoredAny>(text);
    matches!(text.trim_ascii_start(), [b'{' | b'[', ..])
        && parsed().map_or_else(|error| !is_whole && error.is_eof(), |_| true)
}

fn of_name(name: &str) -> Option<String> {
    let known = mime_guess::from_path(name).first()?;
    Some(match known.essence_str() {
        // The page can declare another encoding, which the header would override.
        "text/html" => "text/html".to_owned(),
        text if text.starts_with("text/") => format!("{text}; charset=utf-8"),
        other => other.to_owned(),
    })
}

/// Returns the content type of a file that starts with these bytes.
fn of_content(sample: &[u8]) -> &'static str {
    let text = decode_utf16(sample).map_or(Cow::Borrowed(sample), Cow::Owned);
    let text = text.strip_prefix(BOM_UTF8).unwrap_or(&text);
    let found = infer::get(text).map(|found| found.mime_type());
    if text.iter().any(is_binary) {
        return found.unwrap_or("application/octet-stream");
    }
    let markup = text.trim_ascii_start();
    match found {
        _ if markup.starts_with(b"<svg") => "image/svg+xml",
        Some("text/xml") if memchr::memmem::find(markup, b"<svg").is_some() => "image/svg+xml",
        // The signatures of other formats, such as "BM", are also the start of texts.
        Some(known @ ("text/html" | "text/xml" | "application/pdf")) => known,
        _ if is_utf8(sample) => UTF8_TEXT,
        // The browser detects the encoding.
        _ => "text/plain",
    }
}

/// Returns whether a byte is in no text. Browsers use the same rule.
fn is_binary(byte: &u8) -> bool {
    matches!(byte, 0..=8 | 0x0b | 0x0e..=0x1a | 0x1c..=0x1f)
}

/// Returns whether a text is UTF-8. The sample can end within a character.
fn is_utf8(sample: &[u8]) -> bool {
    std::str::from_utf8(sample)
        .err()
        .is_none_or(|error| error.error_len().is_none())
}

/// Converts a text of Windows programs, which starts with a byte order mark.
fn decode_utf16(sample: &[u8]) -> Option<Vec<u8>> {
    let to_unit = match sample {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return None,
    };
    let units = sample[2..].as_chunks().0.iter().map(|unit| to_unit(*unit));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.ok().map(String::into_bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn known_extension_determines_type() {
        for (name, expected) in [
            ("a.txt", Some("text/plain; charset=utf-8")),
            ("a.HTML", Some("text/html")),
            ("a b.png", Some("image/png")),
            ("a.json", Some("application/json")),
            ("README", None),
            ("a.unknown", None),
            ("", None),
        ] {
            assert_eq!(of_name(name).as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn json_is_recognized_by_each_of_its_starts() {
        let json = "\u{feff} {\"a\\u00e4\": [1.5e3, -2, true, null, \"ä\"]}\n".as_bytes();
        assert!(is_json(json, true));
        for len in 5..json.len() - 1 {
            assert!(
                is_json(&json[..len], false) && !is_json(&json[..len], true),
                "{len}"
            );
        }
        for other in ["12", "\"a\"", "[link](a)", "{a}", "{}\n{}"] {
            assert!(!is_json(other.as_bytes(), false), "{other}");
        }
    }

    #[test]
    fn first_bytes_determine_type() {
        let utf16 = |text: &str| {
            let units = text.encode_utf16().flat_map(u16::to_le_bytes);
            [0xff, 0xfe].into_iter().chain(units).collect::<Vec<u8>>()
        };
        let cut = &"é".repeat(9).into_bytes()[..17];
        let cases: &[(&[u8], &str)] = &[
            (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", "image/png"),
            (b"\xff\xd8\xff\xe0\0\x10JFIF", "image/jpeg"),
            (b"%PDF-1.4\n", "application/pdf"),
            (b"PK\x03\x04\x14\0\0\0", "application/zip"),
            (b"\0\0\0\x18ftypmp42\0\0\0\0mp42isom", "video/mp4"),
            (b"<!DOCTYPE html><p>hi", "text/html"),
            (b"\xef\xbb\xbf\r\n<html lang=\"de\">", "text/html"),
            (&utf16("<html><p>hi"), "text/html"),
            (b"<?xml version=\"1.0\"?><feed>", "text/xml"),
            (b"<?xml version=\"1.0\"?>\n<!-- x --><svg>", "image/svg+xml"),
            (b"<svg xmlns=\"\">", "image/svg+xml"),
            (b"some text\n", "text/plain; charset=utf-8"),
            (b"BM is no bitmap here", "text/plain; charset=utf-8"),
            (b"#!/bin/sh\necho", "text/plain; charset=utf-8"),
            (cut, "text/plain; charset=utf-8"),
            (b"", "text/plain; charset=utf-8"),
            (b"Stra\xdfe", "text/plain"),
            (&utf16("Straße"), "text/plain"),
            (b"\x01\x02\x03\x04", "application/octet-stream"),
        ];
        for (sample, expected) in cases {
            assert_eq!(of_content(sample), *expected, "{sample:?}");
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(sample in proptest::collection::vec(any::<u8>(), 0..99)) {
            of_content(&sample);
            of_content(&[b"\xff\xfe", &sample[..]].concat());
        }
    }
}
