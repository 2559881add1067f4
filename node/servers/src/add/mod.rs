//! Uploads through the REST API, the IPFS proxy and the RPC of the embedded node.
//!
//! ```text
//! body ─▶ UploadParts ─┬─ files ───────▶ UploadImport ─┬─▶ UploadSession: stores blocks, pins the roots
//!                      └─ CAR archive ─▶ CarArchive ───┘
//! ```
//!
//! `dag_import` imports several CAR archives and pins all of their roots.
//!
//! The response starts before the end of the upload and reports each file in a line. The trailer
//! reports an error. Behind a proxy and for web pages, the response follows the upload, and its status reports an error.

mod car;
mod car_upload;
mod dag_import;
mod destination;
mod import;
pub(crate) mod link;
mod missing;
mod multipart;
mod node;
mod outputs;
mod tree;

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, stream::BoxStream};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::BodyDataStream;
pub(super) use ipfs_cluster_control::cluster::add::{BATCH_BYTES, is_full_batch};
use ipfs_cluster_control::{
    cluster::{
        Cluster, ClusterError, Commit, UploadSession,
        add::{Purpose, Uploaded},
    },
    features::folders::Folders,
};
use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::{
    api::{
        add::{AddFormat, AddParams, AddedOutput, CidProfile},
        folder::read_options,
        input::decode_file,
        json,
        site::parse_host,
    },
    limits::{BLOCK_BYTES_MAX, BLOCK_PUT_BLOCKS_MAX},
    placement::RULES_KEY,
    rpc::Existing,
};
use ipfs_cluster_runtime::{http::client::with_causes, scratch::Scratch};
use serde::Serialize;
use tokio::{sync::mpsc, time::timeout};

pub(super) use self::{
    dag_import::{dag_import, pins_roots},
    destination::Destination,
    import::ROOTS_MAX,
    missing::MissingBlocks,
};
use self::{
    import::{AddError, UploadImport},
    multipart::{MultipartError, MultipartEvent, MultipartParser, Names, boundary},
    node::{HashOnly, NodeUpload},
    outputs::{OutputSink, OutputTarget},
};
use super::{
    error::ApiError,
    filters::RequestBody,
    frames,
    ipfs_rpc::CidEncoder,
    request::ApiRequest,
    response::{self, Response, with_position},
};

/// Maximum size in bytes of an upload of single blocks.
const BLOCK_UPLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of results that wait for the client. Many clients read only after the upload.
const PENDING_OUTPUTS_MAX: usize = 32 * 1024;
/// Bytes that a form may add to its file.
const FORM_BYTES_MAX: u64 = 64 * 1024;
/// Maximum time without data from the client.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of bytes that are still read after an error.
const DRAIN_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum time for reading after an error.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Destination of an upload. An upload without a target only returns the CIDs.
#[derive(Debug, Clone)]
pub(super) enum UploadTarget {
    /// Peers that the cluster selects.
    Cluster(Cluster, Purpose),
    /// Peers that the cluster selects, and then the mutable files.
    Linked(Cluster, Purpose, Destination),
    /// Only the embedded IPFS node.
    Node(Arc<Embedded>),
}

impl UploadTarget {
    fn scratch(&self) -> Scratch {
        match self {
            Self::Cluster(cluster, _) | Self::Linked(cluster, ..) => cluster.scratch(),
            Self::Node(node) => node.scratch(),
        }
    }

    pub(super) fn cluster(&self) -> Option<&Cluster> {
        match self {
            Self::Cluster(cluster, _) | Self::Linked(cluster, ..) => Some(cluster),
            Self::Node(_) => None,
        }
    }
}

/// Starts an upload. `bytes` is the expected size, or 0 if it is unknown.
async fn start_upload(
    target: Option<UploadTarget>,
    params: &AddParams,
    bytes: u64,
) -> Result<Box<dyn UploadSession>, ClusterError> {
    match target {
        Some(
            UploadTarget::Cluster(cluster, purpose) | UploadTarget::Linked(cluster, purpose, _),
        ) => {
            cluster
                .start_upload_for(purpose, params.clone(), bytes)
                .await
        }
        Some(UploadTarget::Node(node)) => Ok(Box::new(NodeUpload::start(node, params))),
        None => Ok(Box::new(HashOnly)),
    }
}

/// API of the client. It determines the format of the results and errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UploadApi {
    Rest,
    /// API of Kubo.
    Ipfs {
        encoder: CidEncoder,
        omits_empty_directories: bool,
    },
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct KuboOutput<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
    #[serde(skip_serializing_if = "json::is_zero")]
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    warning: &'a str,
}

impl<'a> KuboOutput<'a> {
    fn new(output: &'a AddedOutput, encoder: CidEncoder) -> Self {
        let is_progress = output.cid.is_none();
        Self {
            name: &output.name,
            hash: output.cid.map(|cid| encoder.encode(&cid)),
            bytes: output.bytes,
            size: (!is_progress).then(|| output.size.to_string()),
            warning: &output.warning,
        }
    }
}

impl UploadApi {
    fn omits_empty_directories(self) -> bool {
        matches!(self, Self::Ipfs { omits_empty_directories, .. } if omits_empty_directories)
    }

    fn line(self, output: &AddedOutput) -> serde_json::Result<Vec<u8>> {
        match self {
            Self::Rest => json::to_line(output),
            Self::Ipfs { encoder, .. } => json::to_line(&KuboOutput::new(output, encoder)),
        }
    }

    fn array(self, outputs: &[AddedOutput]) -> Response {
        match self {
            Self::Rest => response::json(StatusCode::OK, outputs),
            Self::Ipfs { encoder, .. } => {
                let outputs = outputs.iter().map(|o| KuboOutput::new(o, encoder));
                response::json(StatusCode::OK, &outputs.collect::<Vec<_>>())
            }
        }
    }

    fn error(self, error: AddError) -> Response {
        let error = match error {
            // Errors that Go IPFS Cluster also has keep its status 500.
            AddError::CarIncomplete(_) | AddError::CarWithoutRoot(_) | AddError::CarSize => {
                self.invalid("", error)
            }
            error => error.into(),
        };
        match self {
            Self::Rest => error.rest(),
            Self::Ipfs { .. } => error.kubo(),
        }
    }

    /// Returns the error for an invalid request. The IPFS API adds the context to the message.
    pub(super) fn invalid(self, context: &str, error: impl std::fmt::Display) -> ApiError {
        match self {
            Self::Rest => ApiError::bad_request(error),
            Self::Ipfs { .. } => ApiError::internal(format_args!("{context}{error}")),
        }
    }
}

/// Reads the use of an upload from its query, and checks its options for that.
pub(super) fn purpose(request: &ApiRequest, params: &mut AddParams) -> Result<Purpose, ApiError> {
    let query = &request.query;
    let flag = |key| query.bool(key, false).map_err(ApiError::bad_request);
    let purpose = match (
        query.get_all("folder").next(),
        query.get("deploy"),
        flag("raise")?,
    ) {
        (Some(name), "", _) => Purpose::Folder(
            Folders(&request.cluster).key(name)?,
            read_options(query).map_err(ApiError::bad_request)?,
        ),
        (Some(_), ..) => return Err(ApiError::bad_request("use either folder or deploy")),
        (None, ..)
            if ["follows", "keep", "keep-within", "message"]
                .iter()
                .any(|key| !query.get(key).is_empty()) =>
        {
            return Err(ApiError::bad_request(
                "follows, keep, keep-within and message need a folder; a site takes keep and message in POST /sites/{host}",
            ));
        }
        (None, "", true) => Purpose::Pin(Existing::RaiseByUpload { relabels: false }),
        (None, "", false) if flag("replace")? => Purpose::Pin(Existing::Replace),
        (None, "", false) => Purpose::default(),
        (None, host, _) => Purpose::Site(parse_host(host).map_err(ApiError::bad_request)?),
    };
    // Empty rules end those that a version of the operator would inherit.
    let inherits = matches!(purpose, Purpose::Folder(..)) && !request.cluster.is_limited();
    if inherits && query.get_all("on").next().is_some() {
        let rules = params.options.metadata.entry(RULES_KEY.to_owned());
        rules.or_default();
    }
    let checked = purpose.check(params).map_err(ApiError::from);
    checked.map_err(ApiError::with_client_status)?;
    Ok(purpose)
}

/// Handles `POST /add` of the REST API.
pub(super) async fn add(mut request: ApiRequest) -> Result<Response, ApiError> {
    // Go's clients and programs with `AddParams` name all options that they know, and must keep their CIDs.
    if let Some(profile) = request.cluster.cid_profile()
        && (request.query.get("chunker").is_empty()
            || request.query.get(CidProfile::PARAMETER) == "default")
    {
        profile.set_as_default(&mut request.query);
    }
    let params = AddParams::from_query(&request.query, request.cluster.now());
    let mut params = params.map_err(ApiError::bad_request)?;
    let only_hash = request.query.bool("only-hash", false);
    let only_hash = only_hash.map_err(ApiError::bad_request)?;
    let target = UploadTarget::Cluster(request.cluster.clone(), purpose(&request, &mut params)?);
    upload(
        target,
        only_hash,
        UploadApi::Rest,
        params,
        &request.headers,
        request.body,
    )
    .await
}

/// Imports an upload.
pub(super) async fn upload(
    target: UploadTarget,
    only_hash: bool,
    api: UploadApi,
    params: AddParams,
    headers: &HeaderMap,
    body: RequestBody,
) -> Result<Response, ApiError> {
    let (scratch, target) = (target.scratch(), (!only_hash).then_some(target));
    let invalid_body = |e: AddError| api.invalid("error reading request: ", e);
    let parts = UploadParts::open(headers, body);
    let mut parts = parts.map_err(|e| invalid_body(e.into()))?;
    if !parts.has_parts().await.map_err(invalid_body)? {
        return Err(invalid_body(AddError::NoParts));
    }
    // A streamed response could report the refusal only in its trailer.
    let checked = match &target {
        Some(
            UploadTarget::Cluster(cluster, purpose) | UploadTarget::Linked(cluster, purpose, _),
        ) => {
            cluster
                .check_upload_of(&params, purpose.host(), parts.least_content())
                .await
        }
        _ => Ok(()),
    };
    if let Err(refusal) = checked {
        parts.refuse().await;
        return Err(refusal.into());
    }
    let mut response = match params.stream_channels {
        true if frames::is_proxied(headers) || frames::is_form(headers) => {
            let mut lines = Vec::new();
            let mut sink = OutputSink::new(OutputTarget::Lines(&mut lines), api);
            match import(target, scratch, params, &mut parts, &mut sink, api).await {
                Ok(position) => {
                    let lines = futures::stream::iter(lines).map(Ok).boxed();
                    with_position(response::chunked_output(lines), position)
                }
                Err(error) => api.error(error),
            }
        }
        true => stream_outputs(target, scratch, params, parts, api),
        false => {
            let mut outputs = Vec::new();
            let mut sink = OutputSink::new(OutputTarget::Array(&mut outputs), api);
            match import(target, scratch, params, &mut parts, &mut sink, api).await {
                Ok(position) => with_position(api.array(&outputs), position),
                Err(error) => api.error(error),
            }
        }
    };
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    Ok(response)
}

/// Returns a response with a line for each result. The import runs while the client reads the
/// response.
fn stream_outputs(
    target: Option<UploadTarget>,
    scratch: Scratch,
    params: AddParams,
    mut parts: UploadParts,
    api: UploadApi,
) -> Response {
    let (tx, mut rx) = mpsc::channel(PENDING_OUTPUTS_MAX);
    let work = async move {
        let mut outputs = OutputSink::new(OutputTarget::Stream(tx.clone()), api);
        if let Err(error) = import(target, scratch, params, &mut parts, &mut outputs, api).await {
            let _ = tx.send(Err(error.to_string())).await;
        }
    };
    let work = work.into_stream().filter_map(|()| async { None });
    let lines = futures::stream::poll_fn(move |cx| rx.poll_recv(cx));
    response::chunked_output(futures::stream::select(lines, work).boxed())
}

/// Reads the upload, stores its blocks and pins its roots. Returns the position of the last pin in
/// the log.
async fn import(
    target: Option<UploadTarget>,
    scratch: Scratch,
    params: AddParams,
    parts: &mut UploadParts,
    outputs: &mut OutputSink<'_>,
    api: UploadApi,
) -> Result<Option<Commit>, AddError> {
    let imported = match params.format {
        AddFormat::Car if matches!(target, Some(UploadTarget::Linked(..))) => {
            Err(AddError::CarLinked)
        }
        AddFormat::Car => car_upload::import(target, &params, parts, outputs).await,
        AddFormat::UnixFs => import_files(target, scratch, params, parts, outputs, api).await,
    };
    if let Some(text) = imported.as_ref().ok().and_then(|u| u.warning.as_ref())
        && !matches!(api, UploadApi::Ipfs { .. })
    {
        outputs.warn(text);
    }
    if let Some(single_copy) = imported.as_ref().ok().and_then(|u| u.single_copy.as_ref()) {
        outputs.warn_of_single_copy(single_copy);
        if let (UploadApi::Ipfs { .. }, Err(error)) = (api, single_copy.ipfs_warning()) {
            outputs.flush().await?;
            return Err(error.into());
        }
    }
    let flushed = outputs.flush().await;
    if imported.is_err() {
        parts.drain().await;
    }
    imported.and_then(|uploaded| flushed.map(|()| uploaded.commit))
}

async fn import_files(
    target: Option<UploadTarget>,
    scratch: Scratch,
    params: AddParams,
    parts: &mut UploadParts,
    outputs: &mut OutputSink<'_>,
    api: UploadApi,
) -> Result<Uploaded, AddError> {
    let mut upload = UploadImport::start(target, scratch, params, parts.bytes, api).await?;
    loop {
        match parts.next().await? {
            MultipartEvent::Part(head) => upload.open(head, outputs).await?,
            MultipartEvent::Data(bytes) => upload.data(bytes, outputs).await?,
            MultipartEvent::PartEnd => upload.close(outputs).await?,
            MultipartEvent::End => return upload.finish(outputs).await,
        }
    }
}

type BodyStream = BoxStream<'static, Result<Bytes, String>>;

/// Parts of a multipart request body.
pub(super) struct UploadParts {
    body: BodyStream,
    parser: MultipartParser,
    peeked: Option<MultipartEvent>,
    /// Size of the body, or 0 if it is unknown.
    bytes: u64,
    /// Limits of an upload link.
    limit: Option<link::OneFile>,
}

impl UploadParts {
    /// Starts to read a body.
    pub(super) fn open(headers: &HeaderMap, body: RequestBody) -> Result<Self, MultipartError> {
        let data = BodyDataStream::new(body).map(|data| data.map_err(|e| with_causes(&e)));
        Self::from_stream(headers, data.boxed())
    }

    fn from_stream(headers: &HeaderMap, body: BodyStream) -> Result<Self, MultipartError> {
        let text = |name| headers.get(name)?.to_str().ok();
        let content_type = text(header::CONTENT_TYPE).unwrap_or_default();
        let length = text(header::CONTENT_LENGTH).and_then(|text| text.parse().ok());
        let mut parser = MultipartParser::new(&boundary(content_type)?);
        if frames::is_form(headers) {
            parser.names = Names::Escaped;
        }
        Ok(Self {
            body,
            parser,
            limit: None,
            peeked: None,
            bytes: length.unwrap_or(0),
        })
    }

    fn is_form(&self) -> bool {
        self.parser.names != Names::Query
    }

    async fn has_parts(&mut self) -> Result<bool, AddError> {
        let event = self.read().await?;
        let is_part = event != MultipartEvent::End;
        self.peeked = Some(event);
        Ok(is_part)
    }

    pub(super) fn expected_bytes(&self) -> u64 {
        self.bytes
    }

    /// Estimates the content of a plain form from below. Directories and other clients can have more headers than content.
    fn least_content(&self) -> u64 {
        let is_directory =
            matches!(&self.peeked, Some(MultipartEvent::Part(head)) if head.path.contains(&b'/'));
        match self.is_form() && !is_directory {
            true => self.bytes.saturating_sub(FORM_BYTES_MAX + self.bytes / 32),
            false => 0,
        }
    }

    /// Prepares the refusal of an upload that has not started. The sender of a form gets it at once.
    async fn refuse(mut self) {
        match self.is_form() {
            true => drop(tokio::spawn(async move { self.drain().await })),
            false => self.drain().await,
        }
    }

    /// Returns the next data of the first part, or `None` at its end.
    pub(super) async fn next_of_first_part(&mut self) -> Result<Option<Bytes>, AddError> {
        loop {
            match self.next().await? {
                MultipartEvent::Part(_) => {}
                MultipartEvent::Data(data) => return Ok(Some(data)),
                MultipartEvent::PartEnd => return Ok(None),
                MultipartEvent::End => return Err(AddError::NoParts),
            }
        }
    }

    /// Reads all parts as blocks.
    pub(super) async fn read_blocks(mut self) -> Result<Vec<Bytes>, AddError> {
        let (mut blocks, mut bytes) = (Vec::new(), 0);
        let mut block = BytesMut::new();
        loop {
            match self.next().await? {
                MultipartEvent::Part(_) => {}
                MultipartEvent::Data(data) => {
                    bytes += data.len();
                    block.extend_from_slice(&data);
                    if block.len() > BLOCK_BYTES_MAX || bytes > BLOCK_UPLOAD_BYTES_MAX {
                        return Err(AddError::BlockTooLarge);
                    }
                }
                MultipartEvent::PartEnd if blocks.len() == BLOCK_PUT_BLOCKS_MAX => {
                    return Err(AddError::TooManyParts);
                }
                MultipartEvent::PartEnd => blocks.push(block.split().freeze()),
                MultipartEvent::End => return Ok(blocks),
            }
        }
    }

    /// Reads all parts, which are text files, as lines of one text.
    pub(super) async fn read_text(mut self, bytes_max: usize) -> Result<Vec<u8>, AddError> {
        let (mut text, mut part) = (Vec::new(), Vec::new());
        loop {
            let event = self.next().await?;
            if let MultipartEvent::Data(data) = &event {
                part.extend_from_slice(data);
            }
            if text.len() + part.len() > bytes_max {
                return Err(AddError::TextTooLarge(bytes_max));
            }
            match event {
                MultipartEvent::Part(_) | MultipartEvent::Data(_) => {}
                MultipartEvent::PartEnd => {
                    text.extend_from_slice(&decode_file(&part));
                    text.push(b'\n');
                    part.clear();
                }
                MultipartEvent::End => return Ok(text),
            }
        }
    }

    /// Reads a limited part of the remaining upload. Many clients read the response only after the
    /// upload, and a reset of the connection would discard the response.
    async fn drain(&mut self) {
        let rest = async {
            let mut left = DRAIN_BYTES_MAX;
            while let Some(Ok(bytes)) = self.body.next().await {
                left = left.saturating_sub(bytes.len());
                if left == 0 {
                    return;
                }
            }
        };
        let _ = timeout(DRAIN_TIMEOUT, rest).await;
    }

    async fn next(&mut self) -> Result<MultipartEvent, AddError> {
        match self.peeked.take() {
            Some(event) => Ok(event),
            None => self.read().await,
        }
    }

    async fn read(&mut self) -> Result<MultipartEvent, AddError> {
        loop {
            if let Some(event) = self.parser.next()? {
                self.limit
                    .as_mut()
                    .map_or(Ok(()), |limit| limit.add_event(&event))?;
                return Ok(event);
            }
            match timeout(STALL_TIMEOUT, self.body.next()).await {
                Err(_) => return Err(AddError::Stalled),
                Ok(Some(Ok(bytes))) => {
                    self.limit
                        .as_mut()
                        .map_or(Ok(()), |limit| limit.add_body(bytes.len()))?;
                    self.parser.feed(&bytes);
                }
                Ok(Some(Err(e))) => return Err(AddError::Body(e)),
                Ok(None) => self.parser.finish(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_output_is_encoded_like_kubo() {
        let text = |output: &AddedOutput| {
            let api = UploadApi::Ipfs {
                encoder: CidEncoder::default(),
                omits_empty_directories: false,
            };
            let line = api.line(output).unwrap();
            String::from_utf8(line).unwrap()
        };
        let cid = "QmV28EG5yaJwEwUQeYBtHqhNdAwEiqWM5Huvf1MxnV9aUJ";
        let file = AddedOutput {
            name: "hello.txt".to_owned(),
            cid: cid.parse().ok(),
            size: 20,
            ..AddedOutput::default()
        };
        assert_eq!(
            text(&file),
            format!("{{\"Name\":\"hello.txt\",\"Hash\":\"{cid}\",\"Size\":\"20\"}}\n")
        );
        let progress = AddedOutput {
            bytes: 5,
            ..AddedOutput::default()
        };
        assert_eq!(text(&progress), "{\"Name\":\"\",\"Bytes\":5}\n");
    }
}
