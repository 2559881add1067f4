//! Builds HTTP responses: objects, streams of JSON lines, and files.
//!
//! `json_lines` sends the head of the response after the first item. An empty stream has status
//! 204, and an error before the first item gives an error object. The trailer `X-Stream-Error`
//! reports later errors. It is always present, and empty on success. For clients that request frames,
//! the module `frames` moves the trailer into the body.
//!
//! Streams of the IPFS API have the trailer only after an error. [`kubo_json`] omits the newline
//! after an object, like the proxy of Go IPFS Cluster.

use std::{fmt::Display, future::poll_fn, task::Poll};

use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use ipfs_cluster_control::cluster::{Commit, ItemStream};
use ipfs_cluster_ipfs::IpfsStream;
use ipfs_cluster_protocol::api::json;
use serde::Serialize;

use super::error::ApiError;
pub use ipfs_cluster_runtime::http::{Body, BoxError, Response, empty_body, full_body};

/// Maximum length of an error in a trailer.
const STREAM_ERROR_CHARS_MAX: usize = 4096;
/// Size in bytes at which a stream sends the collected lines, even if further ones are ready.
const CHUNK_BYTES: usize = 16 * 1024;

/// Content type of JSON.
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Content type of plain text.
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
/// Value of `X-Content-Type-Options`. Browsers then never run content of another type as a script.
pub(crate) const NO_SNIFF: HeaderValue = HeaderValue::from_static("nosniff");
/// Name of the trailer that reports errors of a stream.
pub(crate) const STREAM_ERROR: HeaderName = HeaderName::from_static("x-stream-error");
/// Value of the header `Trailer` of streams.
const STREAM_ERROR_TRAILER: HeaderValue = HeaderValue::from_static("X-Stream-Error");

/// Returns a response without headers.
pub fn new(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

/// Returns a response with a content type.
pub fn typed(status: StatusCode, content_type: HeaderValue, body: Body) -> Response {
    let mut response = new(status, body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, content_type);
    response
}

/// Returns a response of the API without content.
pub(crate) fn empty(status: StatusCode) -> Response {
    typed(status, JSON, empty_body())
}

/// Returns a plain text.
pub fn text(status: StatusCode, text: impl Into<String>) -> Response {
    typed(status, TEXT, full_body(text.into()))
}

/// Returns a JSON value with a newline.
pub(crate) fn json<T: Serialize + ?Sized>(status: StatusCode, value: &T) -> Response {
    encoded(status, json::to_line(value))
}

/// Returns a JSON value with status 200.
pub(crate) fn ok<T: Serialize + ?Sized>(value: &T) -> Result<Response, ApiError> {
    Ok(json(StatusCode::OK, value))
}

/// Returns an object of the IPFS API with status 200, without a newline.
pub(crate) fn kubo_ok<T: Serialize + ?Sized>(value: &T) -> Result<Response, ApiError> {
    Ok(kubo_json(StatusCode::OK, value))
}

/// Returns an object of the IPFS API, without a newline.
pub fn kubo_json<T: Serialize + ?Sized>(status: StatusCode, value: &T) -> Response {
    encoded(status, json::to_vec(value))
}

fn encoded(status: StatusCode, value: serde_json::Result<Vec<u8>>) -> Response {
    match value {
        Ok(bytes) => typed(status, JSON, full_body(bytes)),
        Err(error) => {
            tracing::error!(%error, "failed to encode response");
            empty(StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}

/// Returns a redirect without a body.
pub(crate) fn redirect(status: StatusCode, location: &str) -> Response {
    let mut response = new(status, empty_body());
    if let Ok(location) = HeaderValue::from_str(location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// Adds the position in the log that a write has, or that a read includes.
pub(crate) fn with_position(mut response: Response, position: Option<Commit>) -> Response {
    if let Some(commit) = position {
        let headers = response.headers_mut();
        headers.insert("x-cluster-index", HeaderValue::from(commit.index.0));
        headers.insert("x-cluster-epoch", HeaderValue::from(commit.epoch.0));
    }
    response
}

/// Escapes the special characters of HTML.
pub(crate) fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&#34;")
        .replace('\'', "&#39;")
}

/// Streams items of the REST API as JSON lines. The stream ends after an error.
pub(crate) async fn json_lines<T>(mut items: ItemStream<T>) -> Response
where
    T: Serialize + Send + 'static,
{
    let mut response = match items.next().await {
        None => empty(StatusCode::NO_CONTENT),
        Some(Err(error)) => ApiError::from(error).rest(),
        Some(Ok(first)) => {
            let items = stream::iter([Ok(first)]).chain(items);
            return streamed_lines(encode_lines(items.boxed()));
        }
    };
    let headers = response.headers_mut();
    headers.insert(header::TRAILER, STREAM_ERROR_TRAILER);
    response
}

/// Streams texts of the REST API. The head of the response does not wait for the first text.
pub(crate) fn streamed_lines(lines: TextStream) -> Response {
    with_trailer(JSON, streamed_body(lines, TrailerOnSuccess::Empty))
}

/// Streams items of the IPFS API as JSON lines.
pub(crate) fn kubo_lines<T: Serialize + Send + 'static>(items: IpfsStream<T>) -> Response {
    chunked_output(encode_lines(items))
}

/// Streams JSON lines with the header by which clients of Kubo recognize the lines.
pub(crate) fn chunked_output(lines: TextStream) -> Response {
    let mut response = streamed(JSON, lines);
    let headers = response.headers_mut();
    headers.insert("x-chunked-output", HeaderValue::from_static("1"));
    response
}

/// Encodes each item as a JSON value with a newline.
pub(crate) fn encode_lines<T, E>(items: BoxStream<'static, Result<T, E>>) -> TextStream
where
    T: Serialize + Send + 'static,
    E: Display + Send + 'static,
{
    let lines = items.map(|item| {
        let item = item.map_err(|e| e.to_string())?;
        let line = json::to_line(&item).map_err(|e| e.to_string())?;
        Ok(Bytes::from(line))
    });
    lines.boxed()
}

/// Streams the content of a file.
pub(crate) fn file(content_type: &'static str, content: IpfsStream<Bytes>) -> Response {
    let content = content.map(|piece| piece.map_err(|e| e.to_string()));
    streamed(HeaderValue::from_static(content_type), content.boxed())
}

/// Streams texts. The trailer reports an error, and is absent on success.
pub fn streamed(content_type: HeaderValue, texts: TextStream) -> Response {
    with_trailer(content_type, streamed_body(texts, TrailerOnSuccess::Absent))
}

fn with_trailer(content_type: HeaderValue, body: Body) -> Response {
    let mut response = typed(StatusCode::OK, content_type, body);
    let headers = response.headers_mut();
    headers.insert(header::TRAILER, STREAM_ERROR_TRAILER);
    response
}

/// Parts of a response. The stream ends after an error.
pub(crate) type TextStream = BoxStream<'static, Result<Bytes, String>>;

/// Trailer of a stream without errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrailerOnSuccess {
    /// The trailer is present, with an empty value.
    Empty,
    /// The trailer is absent.
    Absent,
}

/// Returns a body of texts. The first error ends the body and becomes its trailer.
pub(crate) fn streamed_body(texts: TextStream, on_success: TrailerOnSuccess) -> Body {
    let frames = stream::unfold(Some(texts), move |texts| async move {
        let mut texts = texts?;
        let (chunks, end) = next_chunks(&mut texts).await;
        let rest = end.is_none().then_some(texts);
        let chunks = chunks.into_iter().filter(|chunk| !chunk.is_empty());
        let trailer = end.and_then(|end| trailer(end.err(), on_success));
        Some((stream::iter(chunks.map(Frame::data).chain(trailer)), rest))
    });
    StreamBody::new(frames.flatten().map(Ok::<_, BoxError>)).boxed_unsync()
}

/// Joins the small texts that are ready, up to a large one, which is not copied. Waits for at least
/// one text. Also returns the result if the stream has ended.
async fn next_chunks(texts: &mut TextStream) -> ([Bytes; 2], Option<Result<(), String>>) {
    let (mut joined, mut large) = (BytesMut::new(), Bytes::new());
    let end = poll_fn(|cx| {
        while joined.len() < CHUNK_BYTES && large.is_empty() {
            match texts.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(text))) if text.len() >= CHUNK_BYTES => large = text,
                Poll::Ready(Some(Ok(text))) => joined.extend_from_slice(&text),
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => return Poll::Ready(Some(Ok(()))),
                Poll::Pending if joined.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(None)
    })
    .await;
    ([joined.freeze(), large], end)
}

fn trailer(error: Option<String>, on_success: TrailerOnSuccess) -> Option<Frame<Bytes>> {
    if error.is_none() && on_success == TrailerOnSuccess::Absent {
        return None;
    }
    Some(error_trailer(&error.unwrap_or_default()))
}

/// Returns the trailer that ends a stream with an error.
pub(crate) fn error_trailer(error: &str) -> Frame<Bytes> {
    Frame::trailers(HeaderMap::from_iter([(STREAM_ERROR, header_value(error))]))
}

/// Converts a text to a header value. Spaces replace control characters.
fn header_value(text: &str) -> HeaderValue {
    let printable: String = text
        .chars()
        .take(STREAM_ERROR_CHARS_MAX)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    let value = HeaderValue::from_bytes(printable.as_bytes());
    value.unwrap_or(HeaderValue::from_static("unprintable error"))
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_control::cluster::ClusterError;

    use super::*;

    async fn render(items: Vec<Result<u32, &str>>) -> (u16, String, Option<String>) {
        let items: Vec<_> = items
            .into_iter()
            .map(|item| item.map_err(|e| ClusterError::Store(e.to_owned())))
            .collect();
        let response = json_lines(stream::iter(items).boxed()).await;
        assert_eq!(response.headers()[header::TRAILER], "X-Stream-Error");
        let status = response.status().as_u16();
        let collected = response.into_body().collect().await.unwrap();
        let trailer = collected
            .trailers()
            .map(|t| t[&STREAM_ERROR].to_str().unwrap().to_owned());
        let text = String::from_utf8(collected.to_bytes().to_vec()).unwrap();
        (status, text, trailer)
    }

    #[tokio::test]
    async fn stream_outcome_sets_status_and_trailer() {
        assert_eq!(render(vec![]).await, (204, String::new(), None));
        assert_eq!(
            render(vec![Ok(1), Ok(2)]).await,
            (200, "1\n2\n".to_owned(), Some(String::new()))
        );
        assert_eq!(
            render(vec![Ok(1), Err("b\nc")]).await,
            (200, "1\n".to_owned(), Some("b c".to_owned()))
        );
        assert_eq!(
            render(vec![Err("x"), Ok(1)]).await,
            (500, "{\"code\":500,\"message\":\"x\"}\n".to_owned(), None)
        );
    }

    #[tokio::test]
    async fn upload_response_has_trailer_only_on_error() {
        let trailer = async |texts: Vec<Result<Bytes, String>>| {
            let texts = stream::iter(texts).boxed();
            let body = streamed_body(texts, TrailerOnSuccess::Absent);
            let collected = body.collect().await.unwrap();
            collected.trailers().map(|t| t[&STREAM_ERROR].clone())
        };
        let text = Ok(Bytes::from("a"));
        assert_eq!(trailer(vec![text.clone()]).await, None);
        assert_eq!(trailer(vec![text, Err("e".to_owned())]).await.unwrap(), "e");
    }
}
