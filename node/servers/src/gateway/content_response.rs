//! Responses with content: whole, or in ranges.

use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, future::ready, stream};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use ipfs_cluster_ipfs::{IpfsError, IpfsStream};
use ipfs_cluster_protocol::api::query::escape_component;
use sha2::{Digest, Sha256};

use super::ranges::{self, ByteRange, Part};
use crate::response::{self, Body, BoxError, Response, empty_body};

/// `Cache-Control` of content, which never changes for a CID.
pub(super) const IMMUTABLE_CACHE: HeaderValue =
    HeaderValue::from_static("public, max-age=29030400, immutable");

/// Size in bytes of the start of an archive that is read before its response.
const CHECKED_BYTES: usize = 16 * 1024;

/// Display of the content in a browser, with the file name.
pub(super) enum Disposition {
    Inline(String),
    Attachment(String),
}

impl Disposition {
    pub(super) fn add_to(&self, headers: &mut HeaderMap) {
        let (kind, name) = match self {
            Self::Inline(name) => ("inline", name),
            Self::Attachment(name) => {
                set(headers, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
                ("attachment", name)
            }
        };
        set(
            headers,
            header::CONTENT_DISPOSITION,
            &content_disposition(kind, name),
        );
    }
}

/// Sets a header, unless the text is not a valid value.
pub(super) fn set(headers: &mut HeaderMap, name: HeaderName, text: &str) {
    if let Ok(value) = HeaderValue::from_str(text) {
        headers.insert(name, value);
    }
}

/// Headers of content.
pub(super) struct ContentResponse {
    content_type: String,
    etag: String,
    pub(super) cache: HeaderValue,
    pub(super) disposition: Option<Disposition>,
    /// Size in bytes, if it is known.
    len: Option<u64>,
}

impl ContentResponse {
    pub(super) fn new(content_type: &str, etag: String, len: Option<u64>) -> Self {
        Self {
            content_type: content_type.to_owned(),
            etag,
            cache: IMMUTABLE_CACHE,
            disposition: None,
            len,
        }
    }

    /// Returns the requested ranges of a block.
    pub(super) async fn of_block(
        self,
        ranges: &[ByteRange],
        block: Bytes,
    ) -> Result<Response, IpfsError> {
        let read = move |(from, len): Part| {
            let rest = block.slice(from as usize..);
            let part = rest.slice(..len.min(rest.len() as u64) as usize);
            ready(Ok(stream::iter([Ok(part)]).boxed()))
        };
        self.of_ranges(ranges, read).await
    }

    /// Returns the requested ranges of content, of which `read` returns a part.
    pub(super) async fn of_ranges<F>(
        mut self,
        ranges: &[ByteRange],
        read: impl Fn(Part) -> F + Send + 'static,
    ) -> Result<Response, IpfsError>
    where
        F: Future<Output = Result<IpfsStream<Bytes>, IpfsError>> + Send + 'static,
    {
        let size = self.len.unwrap_or(0);
        let Some(parts) = ranges::select(ranges, size) else {
            let content = read((0, u64::MAX));
            return Ok(self.whole(content.await?));
        };
        let mut response = match parts[..] {
            [] => return Ok(unsatisfiable(size)),
            [part] => {
                self.len = Some(part.1);
                let content = read(part);
                let mut response = self.whole(content.await?);
                let range = ranges::content_range(part, size);
                set(response.headers_mut(), header::CONTENT_RANGE, &range);
                response
            }
            [first, ..] => {
                // A missing block can only change the status before the first part.
                let content = read(first);
                drop(content.await?);
                self.multipart(parts, size, read)
            }
        };
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        Ok(response)
    }

    fn multipart<F>(
        mut self,
        parts: Vec<Part>,
        size: u64,
        read: impl Fn(Part) -> F + Send + 'static,
    ) -> Response
    where
        F: Future<Output = Result<IpfsStream<Bytes>, IpfsError>> + Send + 'static,
    {
        // Content cannot contain a hash of its own CID.
        let boundary = hex::encode(Sha256::digest(&self.etag));
        let kind = format!("multipart/byteranges; boundary={boundary}");
        let kind = std::mem::replace(&mut self.content_type, kind);
        let parts = Vec::from_iter(parts.into_iter().map(|part| {
            let range = ranges::content_range(part, size);
            let head = format!(
                "\r\n--{boundary}\r\nContent-Type: {kind}\r\nContent-Range: {range}\r\n\r\n"
            );
            (head, part)
        }));
        let end = format!("\r\n--{boundary}--\r\n");
        let lens = parts
            .iter()
            .flat_map(|(head, part)| [head.len() as u64, part.1]);
        self.len = Some(lens.fold(end.len() as u64, u64::saturating_add));
        let text = |text: String| stream::iter([Ok(Bytes::from(text))]);
        let parts = stream::iter(parts)
            .flat_map(move |(head, part)| text(head).chain(read(part).try_flatten_stream()));
        self.whole(parts.chain(text(end)).boxed())
    }

    pub(super) fn whole(self, content: IpfsStream<Bytes>) -> Response {
        let mut response = response::new(StatusCode::OK, body(content));
        let headers = response.headers_mut();
        set(headers, header::CONTENT_TYPE, &self.content_type);
        headers.insert(header::CACHE_CONTROL, self.cache);
        set(headers, header::ETAG, &self.etag);
        headers.extend(self.len.map(|len| (header::CONTENT_LENGTH, len.into())));
        let unit = if self.len.is_some() { "bytes" } else { "none" };
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static(unit));
        if let Some(disposition) = self.disposition {
            disposition.add_to(headers);
        }
        response
    }
}

/// Reads the start of a stream, so that an early error becomes the status of the response.
pub(super) async fn with_checked_start(
    mut rest: IpfsStream<Bytes>,
) -> Result<IpfsStream<Bytes>, IpfsError> {
    let (mut start, mut bytes) = (Vec::new(), 0);
    while bytes < CHECKED_BYTES {
        let Some(piece) = rest.next().await.transpose()? else {
            return Ok(stream::iter(start).boxed());
        };
        bytes += piece.len().max(1);
        start.push(Ok(piece));
    }
    Ok(stream::iter(start).chain(rest).boxed())
}

/// Returns the response to a client that already has the content.
pub(super) fn not_modified(etag: &str, cache: HeaderValue) -> Response {
    let mut response = response::new(StatusCode::NOT_MODIFIED, empty_body());
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, cache);
    let etag = HeaderValue::from_str(etag);
    headers.extend(etag.ok().map(|etag| (header::ETAG, etag)));
    response
}

fn unsatisfiable(size: u64) -> Response {
    let text = "range exceeds the content\n";
    let mut response = response::text(StatusCode::RANGE_NOT_SATISFIABLE, text);
    if let Ok(value) = HeaderValue::from_str(&format!("bytes */{size}")) {
        response.headers_mut().insert(header::CONTENT_RANGE, value);
    }
    response
}

/// Formats `Content-Disposition`, with an ASCII name for old clients.
fn content_disposition(what: &str, name: &str) -> String {
    let plain = |c: char| (c.is_ascii_graphic() || c == ' ') && !matches!(c, '"' | '\\');
    let ascii: String = name
        .chars()
        .map(|c| if plain(c) { c } else { '_' })
        .collect();
    let escaped = escape_component(name);
    format!("{what}; filename=\"{ascii}\"; filename*=UTF-8''{escaped}")
}

/// Returns a body that closes the connection after an error, so that clients detect incomplete
/// content.
fn body(pieces: IpfsStream<Bytes>) -> Body {
    let frames = pieces.map(|piece| piece.map(Frame::data).map_err(BoxError::from));
    StreamBody::new(frames).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn only_an_early_error_precedes_the_response() {
        let pieces = |bytes| {
            let failure = Err(IpfsError::rejected("invalid name"));
            stream::iter([Ok(Bytes::from(vec![0; bytes])), failure]).boxed()
        };
        assert!(with_checked_start(pieces(512)).await.is_err());
        let mut late = with_checked_start(pieces(CHECKED_BYTES)).await.unwrap();
        assert_eq!(late.try_next().await.unwrap().unwrap().len(), CHECKED_BYTES);
        assert!(late.try_next().await.is_err());
    }
}
