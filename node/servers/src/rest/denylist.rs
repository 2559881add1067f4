//! Handlers of `/denylist`.

use http::StatusCode;
use ipfs_cluster_control::{cluster::RequestError, denylists::rules};
use ipfs_cluster_protocol::api::hint::Reason;

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{Response, ok},
};

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    ok(&rules::list(&request.cluster).await?)
}

pub(super) async fn check(request: ApiRequest) -> Result<Response, ApiError> {
    match rules::check_resolved(&request.cluster, request.query.get("arg")).await {
        Err(RequestError::Cluster(cause)) => {
            let message = format!("no rule names the path, but its content is unchecked: {cause}");
            let reason = Reason::new(message, "check the CID of the content, or try again later");
            Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, reason))
        }
        checked => ok(&checked?),
    }
}

pub(super) async fn set(mut request: ApiRequest, denied: bool) -> Result<Response, ApiError> {
    let unpin = request.query.bool("unpin", false);
    let unpin = denied && unpin.map_err(ApiError::bad_request)?;
    let body = request.read_json().await?;
    let result = match unpin {
        true => rules::deny_and_unpin(&request.cluster, body).await?,
        false => rules::set(&request.cluster, body, denied).await?,
    };
    let rules = result.changed;
    tracing::info!(
        rules,
        denied,
        unpin,
        user = request.user,
        "denylist changed"
    );
    ok(&result)
}
