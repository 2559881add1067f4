//! Handlers of upload links.

use http::header;
use ipfs_cluster_control::cluster::{
    ClusterError,
    add::{Purpose, links::LinkUpload},
};
use ipfs_cluster_protocol::{api::add::AddedOutput, tenant::LinkUse};
use ipfs_cluster_runtime::http::access_log::User;

use super::{
    AddError, FORM_BYTES_MAX, MultipartError, MultipartEvent, Names, OutputSink, OutputTarget,
    UploadApi, UploadParts, UploadTarget, import,
};
use crate::{
    error::ApiError,
    frames,
    request::ApiRequest,
    response::{Response, ok, with_position},
};

/// Limits a form to one file of a maximum size.
#[derive(Default)]
pub(super) struct OneFile {
    max: u64,
    has_started: bool,
    content: u64,
    body: u64,
}

impl OneFile {
    pub(super) fn add_body(&mut self, bytes: usize) -> Result<(), AddError> {
        self.body += bytes as u64;
        self.check(self.body)
    }

    pub(super) fn add_event(&mut self, event: &MultipartEvent) -> Result<(), AddError> {
        match event {
            MultipartEvent::Data(data) => self.content += data.len() as u64,
            MultipartEvent::Part(head) => {
                let is_other =
                    ["application/x-directory", "application/symlink"].contains(&&*head.media_type);
                if std::mem::replace(&mut self.has_started, true)
                    || is_other
                    || head.path.is_empty()
                    || head.path.contains(&b'/')
                {
                    return Err(AddError::LinkParts);
                }
            }
            MultipartEvent::End if !self.has_started => return Err(AddError::LinkParts),
            MultipartEvent::PartEnd | MultipartEvent::End => {}
        }
        self.check(self.body)
    }

    fn check(&self, body: u64) -> Result<(), AddError> {
        match self.content.max(body.saturating_sub(FORM_BYTES_MAX)) > self.max {
            true => Err(AddError::AboveLink(self.max)),
            false => Ok(()),
        }
    }
}

/// Handles `POST /upload-links`.
pub(crate) async fn create(mut request: ApiRequest) -> Result<Response, ApiError> {
    let options = request.read_json().await?;
    let text = |name: &str| request.headers.get(name)?.to_str().ok();
    let is_https = request.has_tls || text("x-forwarded-proto") == Some("https");
    let scheme = if is_https { "https" } else { "http" };
    let origin = format!(
        "{scheme}://{}",
        text(header::HOST.as_str()).unwrap_or_default()
    );
    let token = request.token.as_ref().map(|token| token.digest);
    ok(&request
        .cluster
        .create_upload_link(token, options, &origin)
        .await?)
}

/// Handles the upload with a link. The request has no other login.
pub(crate) async fn add(mut request: ApiRequest) -> Result<Response, ApiError> {
    frames::mark_form(&mut request.headers);
    let opened = request.cluster.open_upload_link(&request.query).await;
    let mut parts = match UploadParts::open(&request.headers, request.body) {
        Ok(parts) => parts,
        Err(error) => {
            return Err(opened
                .err()
                .map_or_else(|| ApiError::bad_request(error), Into::into));
        }
    };
    let link = match admit(opened.map_err(Into::into), &mut parts).await {
        Ok(link) => link,
        Err(refusal) => {
            parts.refuse().await;
            return Err(refusal.into());
        }
    };
    let target = UploadTarget::Cluster(
        link.cluster.clone(),
        Purpose::Link(link.grant.clone().into()),
    );
    let (scratch, mut outputs) = (target.scratch(), Vec::new());
    let mut sink = OutputSink::new(OutputTarget::Array(&mut outputs), UploadApi::Rest);
    let position = import(
        link.stored.is_none().then_some(target),
        scratch,
        link.params.clone(),
        &mut parts,
        &mut sink,
        UploadApi::Rest,
    )
    .await;
    let is_empty = parts.limit.is_some_and(|limit| !limit.has_started);
    let position = position.map_err(|error| match error {
        AddError::Multipart(MultipartError::Truncated) if is_empty => {
            ApiError::bad_request(AddError::LinkParts)
        }
        AddError::Multipart(_) | AddError::LinkParts | AddError::Body(_) => {
            ApiError::bad_request(error)
        }
        error => error.into(),
    })?;
    let root = AddedOutput {
        allocations: Vec::new(),
        ..outputs.pop().unwrap_or_default()
    };
    if link.stored.is_some() && link.stored != root.cid {
        return Err(ClusterError::from(LinkUse::refusal()).into());
    }
    let mut response = with_position(ok(&root)?, position);
    response.extensions_mut().insert(User(link.user.clone()));
    Ok(response)
}

/// Checks all that is known before the content arrives.
async fn admit(
    opened: Result<LinkUpload, AddError>,
    parts: &mut UploadParts,
) -> Result<LinkUpload, AddError> {
    let link = opened?;
    let limit = OneFile {
        max: link.grant.options.max_size,
        ..OneFile::default()
    };
    parts.parser.names = Names::Literal;
    parts.limit.insert(limit).check(parts.bytes)?;
    if link.stored.is_none() {
        link.cluster
            .check_upload_of(&link.params, None, parts.least_content())
            .await?;
    }
    Ok(link)
}
