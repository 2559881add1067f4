//! Handlers of `/tokens`.

use http::StatusCode;
use ipfs_cluster_protocol::api::{
    hint::Reason,
    token::{CreateTokenRequest, TokenInfo},
};

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
};

pub(super) fn list(request: &ApiRequest) -> Result<Response, ApiError> {
    let tokens = request.cluster.access_tokens();
    let tokens = tokens.by_name().into_iter().map(TokenInfo::from);
    ok(&tokens.collect::<Vec<_>>())
}

pub(super) async fn create(mut request: ApiRequest) -> Result<Response, ApiError> {
    if request.users.is_empty() {
        let message =
            "failed to create token: this API has no credentials and accepts all requests";
        let hint = "set api.basic_auth_credentials, then restart the peer";
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            Reason::new(message, hint),
        ));
    }
    let body: CreateTokenRequest = request.read_json().await?;
    let created = request.cluster.create_token(body).await?;
    let (token, scope) = (&created.info.name, created.info.scope.as_str());
    tracing::info!(token, scope, user = request.user, "token created");
    ok(&created)
}

pub(super) async fn revoke(request: ApiRequest) -> Result<Response, ApiError> {
    let token = request.path_parameter();
    request.cluster.revoke_token(token).await?;
    tracing::info!(token, user = request.user, "token revoked");
    Ok(response::empty(StatusCode::NO_CONTENT))
}
