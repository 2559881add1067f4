//! Handlers of `/verify`.

use ipfs_cluster_protocol::api::verify::VerifySelection;

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{Response, ok},
};

/// Handles `POST /verify`.
pub(super) async fn start(request: ApiRequest) -> Result<Response, ApiError> {
    let selection = selection(&request)?;
    let started = request.cluster.start_verification(&selection).await?;
    let selection = selection.to_query().to_string();
    tracing::info!(selection, user = request.user, "verification started");
    ok(&started)
}

/// Handles `GET /verify`.
pub(super) async fn progress(request: ApiRequest) -> Result<Response, ApiError> {
    ok(&request.cluster.verification(&selection(&request)?).await?)
}

/// Handles `DELETE /verify`.
pub(super) async fn cancel(request: ApiRequest) -> Result<Response, ApiError> {
    let selection = selection(&request)?;
    let canceled = request.cluster.cancel_verification(&selection).await?;
    let selection = selection.to_query().to_string();
    tracing::info!(selection, user = request.user, "verification canceled");
    ok(&canceled)
}

fn selection(request: &ApiRequest) -> Result<VerifySelection, ApiError> {
    VerifySelection::from_query(&request.query).map_err(ApiError::bad_request)
}
