//! Handlers of `/denylist`.

use ipfs_cluster_control::denylists::rules;

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{Response, ok},
};

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    ok(&rules::list(&request.cluster).await?)
}

pub(super) fn check(request: &ApiRequest) -> Result<Response, ApiError> {
    ok(&rules::check(&request.cluster, request.query.get("arg"))?)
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
