//! Handlers of `/names`, `/keys` and `/backup/names`.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::StatusCode;
use ipfs_cluster_control::names::{Resolver, SearchScope};
use ipfs_cluster_protocol::{
    api::{
        input::clean_value,
        name::{PrivateKey, PublishRequest, RenameKeyRequest, ResolvedName, parse_name},
        time::parse_go_duration,
    },
    token::TokenScope,
};

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
    users::PIN_SCOPE_TTL_MAX,
};

pub(super) async fn keep(request: ApiRequest) -> Result<Response, ApiError> {
    let id = parse_name(request.path_parameter()).map_err(ApiError::bad_request)?;
    let kept = request.cluster.names().keep(&id).await?;
    tracing::info!(name = kept.name, user = request.user, "name kept");
    ok(&kept)
}

pub(super) async fn forget(request: ApiRequest) -> Result<Response, ApiError> {
    let name = request.path_parameter();
    request.cluster.names().forget(name).await?;
    tracing::info!(name, user = request.user, "name removed");
    Ok(response::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn publish(mut request: ApiRequest) -> Result<Response, ApiError> {
    let (body, names): (PublishRequest, _) = (request.read_json().await?, request.cluster.names());
    let ttl = body.ttl.as_deref().and_then(|t| parse_go_duration(t).ok());
    if ttl.is_some_and(|ttl| ttl > PIN_SCOPE_TTL_MAX) {
        request.require_scope(TokenScope::Admin)?;
    }
    let published = names.publish(request.path_parameter(), &body).await?;
    let (name, path) = (&published.name, &published.target);
    tracing::info!(name, path, user = request.user, "name published");
    ok(&published)
}

pub(super) async fn resolve(request: ApiRequest) -> Result<Response, ApiError> {
    let name = request
        .cluster
        .names()
        .expand_label(request.path_parameter());
    let (path, resolver) = (format!("/ipns/{name}"), request.cluster.resolver());
    let resolved = resolver.resolve(&path, SearchScope::Network).await?;
    let path = resolved.ok_or_else(|| Resolver::unknown_name(&name))?.path;
    ok(&ResolvedName { path })
}

pub(super) async fn add_key(mut request: ApiRequest) -> Result<Response, ApiError> {
    let body: PrivateKey = request.read_json().await?;
    let file = body
        .private_key
        .map(|key| STANDARD.decode(clean_value(&key)));
    let invalid = |_| ApiError::bad_request("invalid private_key: use base64");
    let (file, label) = (file.transpose().map_err(invalid)?, request.path_parameter());
    let added = request
        .cluster
        .names()
        .add_key(label, file.as_deref())
        .await?;
    tracing::info!(label, name = added.name, user = request.user, "key added");
    ok(&added)
}

pub(super) async fn export_key(request: ApiRequest) -> Result<Response, ApiError> {
    let label = request.path_parameter();
    let key = request.cluster.names().export_key(label).await?;
    tracing::info!(label, user = request.user, "key exported");
    let private_key = Some(STANDARD.encode(key));
    ok(&PrivateKey { private_key })
}

pub(super) async fn rename_key(mut request: ApiRequest) -> Result<Response, ApiError> {
    let RenameKeyRequest { label } = request.read_json().await?;
    let names = request.cluster.names();
    let renamed = names.rename_key(request.path_parameter(), &label, false);
    ok(&renamed.await?.0)
}

pub(super) async fn remove_key(request: ApiRequest) -> Result<Response, ApiError> {
    let label = request.path_parameter();
    let removed = request.cluster.names().remove_key(label).await?;
    tracing::info!(
        label,
        name = removed.name,
        user = request.user,
        "key removed"
    );
    ok(&removed)
}

pub(super) fn backup(request: &ApiRequest) -> Result<Response, ApiError> {
    ok(&request.cluster.names().export()?)
}

pub(super) async fn restore(mut request: ApiRequest) -> Result<Response, ApiError> {
    let name = request.read_json().await?;
    request.cluster.names().restore(&name).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}
