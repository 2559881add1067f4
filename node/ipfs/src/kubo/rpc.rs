//! Sends commands to the RPC of Kubo and reads the responses.
//!
//! A response is an error status, JSON, JSON lines or bytes. After a successful status, a trailer
//! can still report an error.
//!
//! [`RequestDurations`] measures the response times by command, for Prometheus.

use std::{io, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::stream;
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::BodyExt;
use ipfs_cluster_protocol::{api::failure::NOT_FROM_NODE, id::Cid, limits::JSON_BODY_BYTES_MAX};
use ipfs_cluster_runtime::{
    http::{
        Body,
        client::{HttpClient, HttpError, ResponseBody, with_causes},
        empty_body, read_limited,
    },
    spans,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        family::Family,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tracing::{Instrument, Span};

use crate::IpfsError;

/// Characters that `url.QueryEscape` in Go does not escape.
const QUERY_SAFE: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Option that Kubo ignores, but shows in its list of requests. The RPC of the embedded node refuses unknown options,
/// apart from those of the JavaScript client, such as this one.
pub(super) const TAG_OPTION: &str = "search-params";

/// Command with its arguments, as in a URL after `/api/v0/`.
#[derive(Debug, Clone)]
pub(super) struct Command {
    path: String,
    /// First arguments, which errors leave out.
    hidden: String,
    /// End of the URL that errors leave out.
    tag: String,
}

impl Command {
    pub(super) fn new(command: &str) -> Self {
        Self {
            path: command.to_string(),
            hidden: String::new(),
            tag: String::new(),
        }
    }

    /// Adds [`TAG_OPTION`] to a command with arguments.
    pub(super) fn with_tag(self, tag: u64) -> Self {
        let tag = format!("&{TAG_OPTION}={tag}");
        Self { tag, ..self }
    }

    /// Adds an argument that precedes those of [`Self::with_argument`].
    pub(super) fn with_hidden_argument(mut self, cid: Cid) -> Self {
        self.hidden = format!("{}arg={cid}&", self.hidden);
        self
    }

    /// Returns the path and the query of the request.
    fn target(&self) -> String {
        let (name, query) = self.path.split_once('?').unwrap_or((&self.path, ""));
        let target = format!("/api/v0/{name}?{}{query}{}", self.hidden, self.tag);
        target.trim_end_matches(['?', '&']).to_owned()
    }

    pub(super) fn with_argument(mut self, key: &str, value: impl ToString) -> Self {
        self.path
            .push(if self.path.contains('?') { '&' } else { '?' });
        self.path.push_str(key);
        self.path.push('=');
        let value = value.to_string();
        self.path.extend(utf8_percent_encode(&value, QUERY_SAFE));
        self
    }

    /// Returns the command without arguments.
    fn name(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    /// Returns the span from the request to the headers of the response.
    fn span(&self) -> Span {
        let command = self.name();
        tracing::info_span!(
            target: spans::TARGET,
            "ipfs",
            otel.name = format!("ipfs {command}"),
            otel.kind = "client",
        )
    }
}

/// HTTP client for the RPC. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct RpcClient {
    http: HttpClient,
    durations: RequestDurations,
    pub(super) unanswered: watch::Sender<()>,
}

/// Body of an error response.
#[derive(Deserialize)]
struct ErrorBody {
    #[serde(rename = "Message")]
    message: String,
}

impl RpcClient {
    pub(super) fn new(http: HttpClient) -> Self {
        Self {
            http,
            durations: RequestDurations::default(),
            unanswered: watch::Sender::default(),
        }
    }

    pub(super) fn durations(&self) -> &RequestDurations {
        &self.durations
    }

    /// Sends a command without a body; see [`Self::post_with_body`].
    pub(super) async fn post(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<RpcResponse, IpfsError> {
        self.post_with_body(command, None, empty_body(), timeout)
            .await
    }

    /// Sends a command. Returns when the headers of a successful response have arrived.
    pub(super) async fn post_with_body(
        &self,
        command: Command,
        content_type: Option<String>,
        body: Body,
        timeout: Duration,
    ) -> Result<RpcResponse, IpfsError> {
        let mut request = Request::post(command.target());
        if let Some(content_type) = content_type {
            request = request.header(header::CONTENT_TYPE, content_type);
        }
        let mut request = request.body(body).map_err(IpfsError::rejected)?;
        let span = command.span();
        spans::inject(&span, request.headers_mut());
        let started = Instant::now();
        let sent = self.http.request(request, timeout).instrument(span).await;
        let outcome = match &sent {
            Ok(response) if response.status() == StatusCode::OK => Outcome::Success,
            Ok(_) => Outcome::Rejected,
            Err(_) => Outcome::Unreachable,
        };
        self.durations
            .observe(command.name(), outcome, started.elapsed());
        let response = sent.map_err(|e| self.observe(self.unreachable_error(&command.path, &e)))?;
        let status = response.status();
        let response = RpcResponse {
            body: response.into_body(),
            request: format!("Post {:?}", self.url(&command.path)),
        };
        if status == StatusCode::OK {
            return Ok(response);
        }
        let body = response.bytes(JSON_BODY_BYTES_MAX, timeout).await?;
        Err(self.observe(error_status(&command.path, status, &body)))
    }

    fn observe(&self, error: IpfsError) -> IpfsError {
        if matches!(error, IpfsError::Unreachable(_)) {
            self.unanswered.send_replace(());
        }
        error
    }

    /// Sends a command and decodes its response as one JSON value.
    pub(super) async fn post_json<T: DeserializeOwned>(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<T, IpfsError> {
        let deadline = Instant::now() + timeout;
        let response = self.post(command, timeout).await?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        let request = response.request.clone();
        let body = response.bytes(JSON_BODY_BYTES_MAX, remaining).await?;
        serde_json::from_slice(&body).map_err(|e| invalid_response(&request, &e))
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/api/v0/{path}", self.http.addr())
    }

    /// Returns an error with the message of Go IPFS Cluster.
    fn unreachable_error(&self, path: &str, error: &HttpError) -> IpfsError {
        let cause = match error {
            HttpError::Connect { addr, source } => match source.kind() {
                io::ErrorKind::ConnectionRefused => {
                    format!("dial tcp {addr}: connect: connection refused")
                }
                _ => format!("dial tcp {addr}: {source}"),
            },
            HttpError::Timeout { .. } => "context deadline exceeded".to_string(),
            HttpError::Protocol { text, .. } => text.clone(),
        };
        IpfsError::Unreachable(format!("Post {:?}: {cause}", self.url(path)))
    }
}

/// Returns whether a request has reached the node, according to its result.
pub(super) fn is_answered<T>(result: &Result<T, IpfsError>) -> bool {
    match result {
        Err(IpfsError::Unreachable(_)) => false,
        Err(IpfsError::Rejected(text)) => !text.starts_with(NOT_FROM_NODE),
        _ => true,
    }
}

/// Converts an error response.
fn error_status(path: &str, status: StatusCode, body: &[u8]) -> IpfsError {
    let code = status.as_u16();
    let error = serde_json::from_slice::<ErrorBody>(body);
    let is_from_node = error.is_ok();
    let text = match error {
        Ok(ErrorBody { message }) if is_not_pinned(&message) => return IpfsError::NotPinned,
        Ok(ErrorBody { message }) => {
            let text = format!("IPFS error ({path}). Code: {code}. Message: {message}");
            if message.starts_with("no link named") {
                return IpfsError::NotFound(text);
            }
            text
        }
        Err(_) => {
            let body = String::from_utf8_lossy(body.get(..256).unwrap_or(body));
            let body = body.trim_end();
            format!("{NOT_FROM_NODE} ({path}). Code {code}: {body}")
        }
    };
    match code {
        // A proxy has got no response.
        408 | 502.. => IpfsError::Unreachable(text),
        500 if !is_from_node => IpfsError::Unreachable(text),
        _ => IpfsError::Rejected(text),
    }
}

/// Returns whether a message means that a CID is not pinned.
///
/// Kubo: "path '…' is not pinned", "not pinned or pinned indirectly". js-ipfs: "… is not pinned",
/// "… is pinned indirectly …", "… is indirectly pinned …".
fn is_not_pinned(message: &str) -> bool {
    ["not pinned", "pinned indirectly", "indirectly pinned"]
        .iter()
        .any(|text| message.contains(text))
}

fn invalid_response(request: &str, error: &serde_json::Error) -> IpfsError {
    IpfsError::Unreachable(format!("{request}: invalid response: {error}"))
}

/// Body of a successful response.
#[derive(Debug)]
pub(super) struct RpcResponse {
    body: ResponseBody,
    /// Method and URL, for error messages.
    request: String,
}

impl RpcResponse {
    /// Returns the next bytes, or `None` at the end. A trailer can still contain an error.
    pub(super) async fn next_chunk(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<Bytes>, IpfsError> {
        loop {
            let Ok(frame) = timeout_at(deadline, self.body.frame()).await else {
                let text = format!("{}: context deadline exceeded", self.request);
                return Err(IpfsError::Unreachable(text));
            };
            match frame {
                None => return Ok(None),
                Some(Err(e)) => {
                    let text = format!("{}: {}", self.request, with_causes(&e));
                    return Err(IpfsError::Unreachable(text));
                }
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => return Ok(Some(data)),
                    Err(frame) => {
                        if let Some(error) = frame.trailers_ref().and_then(stream_error) {
                            return Err(error);
                        }
                    }
                },
            }
        }
    }

    /// Returns the whole body, which must not exceed `max` bytes.
    pub(super) async fn bytes(self, max: usize, timeout: Duration) -> Result<Bytes, IpfsError> {
        let request = self.request.clone();
        let too_large = || IpfsError::Rejected(format!("{request}: response exceeds {max} bytes"));
        self.bytes_or(max, timeout, too_large).await
    }

    /// Like [`Self::bytes`], with another error for a larger body.
    pub(super) async fn bytes_or(
        self,
        max: usize,
        timeout: Duration,
        too_large: impl Fn() -> IpfsError,
    ) -> Result<Bytes, IpfsError> {
        let deadline = Instant::now() + timeout;
        let chunks = stream::try_unfold(self, |mut response| async move {
            let chunk = response.next_chunk(deadline).await?;
            Ok(chunk.map(|chunk| (chunk, response)))
        });
        Ok(read_limited(chunks, max, too_large).await?.into())
    }

    /// Decodes the body as lines of JSON.
    pub(super) fn lines(self) -> JsonLines {
        JsonLines {
            response: self,
            buffer: BytesMut::new(),
            ended: false,
        }
    }
}

/// Returns the error that Kubo sends in a trailer if a streamed response fails.
fn stream_error(trailers: &HeaderMap) -> Option<IpfsError> {
    let value = trailers.get("x-stream-error")?;
    let text = String::from_utf8_lossy(value.as_bytes());
    if text.is_empty() {
        None
    } else if is_not_pinned(&text) {
        Some(IpfsError::NotPinned)
    } else {
        Some(IpfsError::Rejected(text.into_owned()))
    }
}

/// Reader of a response with one JSON value per line.
#[derive(Debug)]
pub(super) struct JsonLines {
    response: RpcResponse,
    buffer: BytesMut,
    ended: bool,
}

impl JsonLines {
    /// Returns the next value, or `None` at the end.
    pub(super) async fn next<T: DeserializeOwned>(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<T>, IpfsError> {
        loop {
            let line = match self.buffer.iter().position(|b| *b == b'\n') {
                Some(end) => self.buffer.split_to(end + 1),
                None if self.ended => self.buffer.split(),
                None => {
                    self.read_more(deadline).await?;
                    continue;
                }
            };
            if !line.trim_ascii().is_empty() {
                let value = serde_json::from_slice(&line);
                return value
                    .map(Some)
                    .map_err(|e| invalid_response(&self.response.request, &e));
            }
            if self.ended && self.buffer.is_empty() {
                return Ok(None);
            }
        }
    }

    async fn read_more(&mut self, deadline: Instant) -> Result<(), IpfsError> {
        match self.response.next_chunk(deadline).await? {
            None => self.ended = true,
            Some(chunk) if self.buffer.len() + chunk.len() > JSON_BODY_BYTES_MAX => {
                let text = format!("{}: line of response is too long", self.response.request);
                return Err(IpfsError::Rejected(text));
            }
            Some(chunk) => self.buffer.extend_from_slice(&chunk),
        }
        Ok(())
    }
}

/// Metric of the response times by command. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RequestDurations(Family<DurationLabels, Histogram, fn() -> Histogram>);

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DurationLabels {
    /// Command without arguments, such as `pin/add`.
    command: String,
    outcome: &'static str,
}

/// Outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The headers of a successful response arrived. The metric excludes the body.
    Success,
    /// The node returned an error.
    Rejected,
    /// The node did not respond.
    Unreachable,
}

/// Returns a histogram from 1 ms to 17 minutes.
fn duration_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 4.0, 11))
}

impl Default for RequestDurations {
    fn default() -> Self {
        Self(Family::new_with_constructor(
            duration_histogram as fn() -> Histogram,
        ))
    }
}

impl RequestDurations {
    pub(super) fn observe(&self, command: &str, outcome: Outcome, duration: Duration) {
        let labels = DurationLabels {
            command: command.to_owned(),
            outcome: match outcome {
                Outcome::Success => "answered",
                Outcome::Rejected => "refused",
                Outcome::Unreachable => "unreachable",
            },
        };
        self.0
            .get_or_create(&labels)
            .observe(duration.as_secs_f64());
    }

    /// Registers the metric.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "ipfscluster_ipfs_request_seconds",
            "Time until the IPFS node returns the headers of its response",
            self.0.clone(),
        );
    }
}
