//! Handlers of `/sites`.

use std::time::Duration;

use http::StatusCode;
use ipfs_cluster_control::cluster::RequestError;
use ipfs_cluster_protocol::{
    api::{hint::Reason, site::SetSiteRequest},
    site::target_root,
    token::TokenScope,
};
use tokio::time::timeout;

use crate::{
    error::ApiError,
    gateway::redirects,
    request::ApiRequest,
    response::{self, Response, ok},
};

/// Time within which the IPFS node has to read the file `_redirects` of a new target.
const RULES_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    ok(&request.cluster.list_sites().await?)
}

pub(super) async fn set(mut request: ApiRequest) -> Result<Response, ApiError> {
    let body: SetSiteRequest = request.read_json().await?;
    let cluster = &request.cluster;
    let change = cluster.check_site(request.path_parameter(), &body).await?;
    if change.is_new {
        // A new host can hide the gateway itself, and causes the order of a certificate.
        request.require_scope(TokenScope::Admin)?;
    }
    if !body.force && target_root(&change.target).is_some() {
        let source = cluster.ipfs().block_source();
        let checked = timeout(RULES_TIMEOUT, redirects::check(&source, &change.target)).await;
        let checked = checked.unwrap_or_else(|_| Err("no peer has _redirects yet".to_owned()));
        let hint = "correct the file and deploy again; the site is unchanged";
        checked.map_err(|cause| RequestError::Conflict(Reason::new(cause, hint)))?;
    }
    let site = cluster.set_site(change).await?;
    let (host, path) = (&site.host, &site.target);
    tracing::info!(host, path, user = request.user, "site set");
    ok(&site)
}

pub(super) async fn remove(request: ApiRequest) -> Result<Response, ApiError> {
    let host = request.path_parameter();
    request.cluster.remove_site(host).await?;
    tracing::info!(host, user = request.user, "site removed");
    Ok(response::empty(StatusCode::NO_CONTENT))
}
