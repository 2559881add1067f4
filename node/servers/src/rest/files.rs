//! Handlers of `/files`.

use ipfs_cluster_control::cluster::files::{Files, FilesError};
use ipfs_cluster_protocol::api::folder::PlacedFiles;

use crate::{
    content_argument::resolve_cid,
    error::ApiError,
    request::ApiRequest,
    response::{Response, ok},
};

fn refusal(error: FilesError) -> ApiError {
    match error {
        FilesError::Edit(error) => ApiError::bad_request(error),
        FilesError::Cluster(error) => ApiError::from(error).with_client_status(),
    }
}

pub(super) async fn restore(request: ApiRequest) -> Result<Response, ApiError> {
    let root = resolve_cid(&request.cluster, request.query.get("arg")).await;
    let root = root.map_err(ApiError::with_client_status)?;
    Files(&request.cluster)
        .restore(root)
        .await
        .map_err(refusal)?;
    tracing::info!(user = request.user, "files restored");
    ok(&PlacedFiles::new("/".to_owned()))
}

pub(super) async fn import(request: ApiRequest) -> Result<Response, ApiError> {
    let root = resolve_cid(&request.cluster, request.query.get("arg")).await;
    let root = root.map_err(ApiError::with_client_status)?;
    let placed = Files(&request.cluster)
        .import(root)
        .await
        .map_err(refusal)?;
    ok(&placed)
}
