//! Handlers of `/sites`.

use http::StatusCode;
use ipfs_cluster_control::features::sites::Sites;
use ipfs_cluster_protocol::{api::site::SetSiteRequest, token::TokenScope};

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
};

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    ok(&Sites::of(&request.cluster).list().await?)
}

pub(super) async fn set(mut request: ApiRequest) -> Result<Response, ApiError> {
    let body: SetSiteRequest = request.read_json().await?;
    let sites = Sites::of(&request.cluster);
    let change = sites.check(request.path_parameter(), &body).await?;
    if change.is_new {
        // A new host can hide the gateway itself, and causes the order of a certificate.
        request.require_scope(TokenScope::Admin)?;
    }
    let site = sites.set(change).await?;
    let (host, path) = (&site.host, &site.target);
    tracing::info!(host, path, user = request.user, "site set");
    ok(&site)
}

pub(super) async fn remove(request: ApiRequest) -> Result<Response, ApiError> {
    let host = request.path_parameter();
    Sites::of(&request.cluster).remove(host).await?;
    tracing::info!(host, user = request.user, "site removed");
    Ok(response::empty(StatusCode::NO_CONTENT))
}
