//! HTTP server and client over any byte stream, without knowledge of endpoints.

pub mod access_log;
pub mod certificates;
pub mod client;
mod connection;
mod early_response;
pub mod filter;
mod http2;
pub mod server;
pub mod tls;
pub mod url;

use std::{convert::Infallible, error::Error as StdError};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full, combinators::UnsyncBoxBody};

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

fn from_infallible(error: Infallible) -> BoxError {
    match error {}
}
