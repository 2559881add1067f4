//! Handlers of `/tenants` and `/tenant`.

use http::StatusCode;
use ipfs_cluster_protocol::api::hint::Reason;

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
};

pub(super) async fn own(request: ApiRequest) -> Result<Response, ApiError> {
    let Some(tenant) = request.cluster.tenant() else {
        let reason = Reason::new(
            "the caller is no tenant",
            "list the tenants: `ipfs-cluster-ctl tenant ls`",
        );
        return Err(ApiError::new(StatusCode::NOT_FOUND, reason));
    };
    let mut info = request.cluster.tenant_info(tenant).await?;
    info.scope = Some(request.scope);
    if request
        .query
        .bool("uploads", false)
        .map_err(ApiError::bad_request)?
    {
        info.uploads = request.cluster.tenant_uploads(tenant).await?;
    }
    ok(&info)
}

pub(super) async fn set(mut request: ApiRequest) -> Result<Response, ApiError> {
    let (settings, tenant) = (request.read_json().await?, request.path_parameter());
    let info = request.cluster.set_tenant(tenant, settings).await?;
    tracing::info!(tenant, user = request.user, "tenant set");
    ok(&info)
}

pub(super) async fn remove(request: ApiRequest) -> Result<Response, ApiError> {
    let purge = request
        .query
        .bool("purge", false)
        .map_err(ApiError::bad_request)?;
    let tenant = request.path_parameter();
    request.cluster.remove_tenant(tenant, purge).await?;
    tracing::info!(tenant, purge, user = request.user, "tenant removed");
    Ok(response::empty(StatusCode::NO_CONTENT))
}
