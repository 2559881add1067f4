//! Refusals in a form that clients of Kubo show to their users.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use tokio::{runtime::Handle, time::timeout};

use crate::{
    error::ApiError,
    filters::RequestBody,
    response::{self, Response},
};

/// First words of the commands of Kubo.
const KUBO_COMMANDS: &str = "bitswap block bootstrap cid commands config dag dht diag files filestore \
    key log mount multibase name object p2p pin ping provide pubsub refs repo routing shutdown stats \
    swarm version";
/// Maximum time for discarding the rest of an upload.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time without data after which the server stops to discard an upload.
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the response to a path below `/api/v0/` that the node does not serve.
///
/// `ipfs` prints "Command not found" instead of the text of a response with status 404. Only a
/// command that Kubo does not have either gets this status.
pub(crate) fn unsupported_command(path: &str) -> Response {
    let first = path.split('/').next().unwrap_or_default();
    if !KUBO_COMMANDS.split(' ').any(|known| known == first) {
        return response::text(StatusCode::NOT_FOUND, "404 page not found\n");
    }
    let text = match first {
        "files" => format!(
            "the mutable files of the cluster do not support \"ipfs {}\"",
            path.replace('/', " ")
        ),
        _ => format!(
            "the embedded IPFS node does not support \"ipfs {}\"; run the command on a Kubo node",
            path.replace('/', " ")
        ),
    };
    ApiError::new(StatusCode::NOT_IMPLEMENTED, text).kubo()
}

/// Makes the server read an upload to its end, even after a refusal.
///
/// Many clients read the response only after the upload. If the connection closes before, they
/// report a broken pipe instead of the reason.
pub(crate) fn read_to_end(request: Request<RequestBody>) -> Request<RequestBody> {
    match is_sent_at_once(request.headers()) {
        true => request.map(|body| UploadBody(Some(body)).boxed()),
        false => request,
    }
}

/// Reads a refused upload to its end, for the same reason as [`read_to_end`].
pub(crate) fn discard_upload(request: Request<impl Body<Data = Bytes> + Send + Unpin + 'static>) {
    if is_sent_at_once(request.headers()) {
        discard(request.into_body());
    }
}

/// Returns whether a request is an upload whose client does not wait for a response.
fn is_sent_at_once(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE);
    let is_upload = content_type.is_some_and(|t| t.as_bytes().starts_with(b"multipart/"));
    // A client with this header waits for a response, and a read would ask for the upload.
    is_upload && !headers.contains_key(header::EXPECT)
}

/// Reads the rest of a body in the background.
fn discard(mut body: impl Body<Data = Bytes> + Send + Unpin + 'static) {
    let discard = async move {
        while let Ok(Some(Ok(_))) = timeout(DISCARD_IDLE_TIMEOUT, body.frame()).await {}
    };
    if let Ok(runtime) = Handle::try_current() {
        // The task also ends with the connection.
        runtime.spawn(async move { timeout(DISCARD_TIMEOUT, discard).await });
    }
}

/// Body that discards its rest when it is dropped. Contains `None` after its end.
struct UploadBody(Option<RequestBody>);

impl Body for UploadBody {
    type Data = Bytes;
    type Error = warp::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, warp::Error>>> {
        let Some(body) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let frame = Pin::new(body).poll_frame(cx);
        if matches!(frame, Poll::Ready(None | Some(Err(_)))) {
            self.0 = None;
        }
        frame
    }
}

impl Drop for UploadBody {
    fn drop(&mut self) {
        if let Some(body) = self.0.take() {
            discard(body);
        }
    }
}
