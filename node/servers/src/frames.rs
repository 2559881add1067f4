//! Lets streamed responses pass through reverse proxies, and reach web pages.
//!
//! A proxy such as nginx drops trailers, and stops sending the body of a request when the response
//! starts. Browsers do the same, or read the response only after the upload.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Version, header};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use ipfs_cluster_protocol::api::frames::{FRAMES, FULL_DUPLEX, FrameLine, STREAM_HEADER};

use crate::{
    error::ApiError,
    response::{Body, BoxError, JSON, Response, STREAM_ERROR},
};

/// Headers that proxies add to requests.
const PROXY_HEADERS: [&str; 4] = ["via", "forwarded", "x-forwarded-for", "x-real-ip"];

/// Header that marks the request of a page or of a generated client for the handlers.
const FORM_HEADER: &str = "x-cluster-form";

/// Marks a client that sends plain forms: it escapes no `+` in names, and reads no trailer.
pub(crate) fn mark_form(headers: &mut HeaderMap) {
    headers.insert(FORM_HEADER, HeaderValue::from_static("plain"));
}

pub(crate) fn is_form(headers: &HeaderMap) -> bool {
    headers.contains_key(FORM_HEADER)
}

/// Repeats the error of a trailer as the last line of JSON. Other content breaks off instead.
pub(crate) fn with_error_in_body(response: Response, is_kubo: bool) -> Response {
    if !response.headers().contains_key(header::TRAILER) {
        return response;
    }
    let is_json = response.headers().get(header::CONTENT_TYPE) == Some(&JSON);
    let convert = move |frame: Result<Frame<Bytes>, BoxError>| async move {
        let frame = frame?;
        let Some(text) = stream_error(frame.trailers_ref()) else {
            return Ok(frame);
        };
        let error = match (is_json, is_kubo) {
            (false, _) => return Err::<_, BoxError>(text.into()),
            (true, false) => ApiError::internal(text).rest(),
            (true, true) => ApiError::internal(text).kubo(),
        };
        Ok(Frame::data(error.collect().await?.to_bytes()))
    };
    response.map(|body| StreamBody::new(BodyStream::new(body).then(convert)).boxed_unsync())
}

/// Returns the error in the trailers of a stream.
pub(crate) fn stream_error(trailers: Option<&HeaderMap>) -> Option<String> {
    let error = trailers?
        .get(STREAM_ERROR)
        .filter(|error| !error.is_empty())?;
    Some(String::from_utf8_lossy(error.as_bytes()).into_owned())
}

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
                Err(frame) => {
                    stream_error(frame.trailers_ref()).map_or(FrameLine::End, FrameLine::Error)
                }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::{JSON, streamed};

    #[tokio::test]
    async fn page_finds_error_in_body() {
        let body = async |content_type| {
            let texts = stream::iter([Ok(Bytes::from("1\n")), Err("full".to_owned())]);
            let response = with_error_in_body(streamed(content_type, texts.boxed()), false);
            Some(response.collect().await.ok()?.to_bytes())
        };
        assert_eq!(
            body(JSON).await.unwrap(),
            "1\n{\"code\":500,\"message\":\"full\"}\n"
        );
        assert_eq!(body(HeaderValue::from_static("text/plain")).await, None);
    }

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
