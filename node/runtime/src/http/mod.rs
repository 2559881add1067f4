//! HTTP server and client over any byte stream, without knowledge of endpoints.

pub mod access_log;
pub mod certificate_directory;
pub mod certificates;
pub mod client;
mod connection;
pub mod dial;
mod early_response;
pub mod filter;
mod http2;
pub mod proxy;
pub mod response;
pub mod server;
pub mod tls;
pub mod url;

use std::{convert::Infallible, error::Error as StdError, pin::pin, time::Duration};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use http_body_util::{BodyDataStream, BodyExt, Empty, Full, combinators::UnsyncBoxBody};

/// Error of a request body or response body.
pub type BoxError = Box<dyn StdError + Send + Sync>;
/// Body of a request of the client or of a response of a server.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
/// Response of a server.
pub type Response = http::Response<Body>;

/// Returns an empty body.
#[must_use]
pub fn empty_body() -> Body {
    Empty::new().map_err(from_infallible).boxed_unsync()
}

/// Returns a body from memory.
#[must_use]
pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    let body = Full::new(bytes.into());
    body.map_err(from_infallible).boxed_unsync()
}

/// Reason why [`read_body`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BodyError {
    /// The body has more than this number of bytes.
    #[error("length limit exceeded (limit: {0} bytes)")]
    TooLarge(usize),
    /// The body did not end within this time.
    #[error("incomplete response after {0:?}")]
    Late(Duration),
    /// The connection failed.
    #[error("{}", client::with_causes(&**.0))]
    Failed(BoxError),
}

/// Joins the chunks of a response. Fails with `too_large` as soon as they exceed `bytes_max`.
///
/// All clients read whole responses with this function. Those with frames or trailers in their
/// protocol pass the decoded chunks, and the others call [`read_body`].
pub async fn read_limited<E>(
    chunks: impl Stream<Item = Result<Bytes, E>>,
    bytes_max: usize,
    too_large: impl FnOnce() -> E,
) -> Result<Vec<u8>, E> {
    let (mut chunks, mut content) = (pin!(chunks), Vec::new());
    while let Some(chunk) = chunks.try_next().await? {
        if chunk.len() > bytes_max - content.len() {
            return Err(too_large());
        }
        content.extend_from_slice(&chunk);
    }
    // Callers keep the content, and count only its length.
    content.shrink_to_fit();
    Ok(content)
}

/// Reads the whole body of a response, up to a size in bytes and within a time.
pub async fn read_body(
    body: client::ResponseBody,
    bytes_max: usize,
    limit: Duration,
) -> Result<Vec<u8>, BodyError> {
    let chunks = BodyDataStream::new(body).map_err(|e| BodyError::Failed(e.into()));
    let read = read_limited(chunks, bytes_max, || BodyError::TooLarge(bytes_max));
    let read = tokio::time::timeout(limit, read).await;
    read.unwrap_or(Err(BodyError::Late(limit)))
}

fn from_infallible(error: Infallible) -> BoxError {
    match error {}
}
