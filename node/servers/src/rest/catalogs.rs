//! Handlers of `/catalogs`.

use http::StatusCode;
use ipfs_cluster_control::features::catalogs::Catalogs;

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
};

pub(super) async fn create(mut request: ApiRequest) -> Result<Response, ApiError> {
    let dry_run = request.query.bool("dry-run", false);
    let dry_run = dry_run.map_err(ApiError::bad_request)?;
    let (settings, catalog) = (request.read_json().await?, request.path_parameter());
    let catalogs = Catalogs::of(&request.cluster);
    let info = Box::pin(catalogs.create(catalog, &settings, dry_run)).await?;
    if !dry_run {
        tracing::info!(catalog, user = request.user, "catalog created");
    }
    ok(&info)
}

pub(super) async fn remove(request: ApiRequest) -> Result<Response, ApiError> {
    let catalog = request.path_parameter();
    Catalogs::of(&request.cluster).remove(catalog).await?;
    tracing::info!(catalog, user = request.user, "catalog removed");
    Ok(response::empty(StatusCode::NO_CONTENT))
}
