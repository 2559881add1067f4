//! Lets streamed responses pass through reverse proxies.
//!
//! A proxy such as nginx drops trailers, and stops sending the body of a request when the response
//! starts.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Version, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use ipfs_cluster_protocol::api::frames::{FRAMES, FULL_DUPLEX, FrameLine, STREAM_HEADER};

use crate::response::{Body, BoxError, Response, STREAM_ERROR};

/// Headers that proxies add to requests.
const PROXY_HEADERS: [&str; 4] = ["via", "forwarded", "x-forwarded-for", "x-real-ip"];

/// Returns whether the client requests frames.
pub(crate) fn wants_frames(headers: &HeaderMap) -> bool {
    headers.get(STREAM_HEADER).is_some_and(|v| v == FRAMES)
}

/// Adds the header `Via` to a request of HTTP/1.0, because handlers do not see the version. By
/// default, nginx uses this version and adds no header.
pub(crate) fn mark_old_version<B>(request: &mut Request<B>) {
    if request.version() == Version::HTTP_10 {
        let via = HeaderValue::from_static("1.0 client");
        request.headers_mut().append(header::VIA, via);
    }
}

/// Returns whether a request may have passed a proxy.
pub(crate) fn is_proxied(headers: &HeaderMap) -> bool {
    let is_direct = headers
        .get(header::CONNECTION)
        .is_some_and(|v| v == FULL_DUPLEX);
    let has_proxy_header = PROXY_HEADERS.iter().any(|name| headers.contains_key(*name));
    has_proxy_header || (wants_frames(headers) && !is_direct)
}

/// Converts a response with a trailer to frames. Returns other responses unchanged.
pub(crate) fn with_frames(mut response: Response) -> Response {
    let is_ok = response.status() == StatusCode::OK;
    let headers = response.headers_mut();
    if !is_ok || headers.remove(header::TRAILER).is_none() {
        return response;
    }
    headers.remove(header::CONTENT_LENGTH);
    let binary = HeaderValue::from_static("application/octet-stream");
    headers.insert(header::CONTENT_TYPE, binary);
    headers.insert(STREAM_HEADER, HeaderValue::from_static(FRAMES));
    headers.append(header::VARY, HeaderValue::from_static(STREAM_HEADER));
    // Otherwise, nginx delays events until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response.map(framed_body)
}

fn framed_body(body: Body) -> Body {
    let frames = stream::unfold(Some(body), async |body| {
        let mut body = body?;
        let last = match body.frame().await {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => return Some(((FrameLine::Data(data.len()), Some(data)), Some(body))),
                Err(frame) => last_line(frame.trailers_ref()),
            },
            Some(Err(error)) => FrameLine::Error(error.to_string()),
            None => FrameLine::End,
        };
        Some(((last, None), None))
    });
    let pieces = frames.flat_map(|(line, data)| {
        let line = Bytes::from(line.to_string());
        stream::iter([line].into_iter().chain(data))
    });
    StreamBody::new(pieces.map(|piece| Ok::<_, BoxError>(Frame::data(piece)))).boxed_unsync()
}

fn last_line(trailers: Option<&HeaderMap>) -> FrameLine {
    match trailers.and_then(|trailers| trailers.get(STREAM_ERROR)) {
        Some(error) if !error.is_empty() => {
            FrameLine::Error(String::from_utf8_lossy(error.as_bytes()).into_owned())
        }
        _ => FrameLine::End,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::{JSON, streamed};

    #[tokio::test]
    async fn last_frame_replaces_trailer() {
        let body = async |texts: Vec<Result<Bytes, String>>| {
            let response = with_frames(streamed(JSON, stream::iter(texts).boxed()));
            assert_eq!(response.headers()[STREAM_HEADER], FRAMES);
            response.collect().await.unwrap().to_bytes()
        };
        let text = Ok(Bytes::from("ab"));
        assert_eq!(body(vec![text.clone()]).await, "data 2\nabend\n");
        let failed = vec![text, Err("disk\nfull".to_owned())];
        assert_eq!(body(failed).await, "data 2\naberror disk full\n");
    }
}
