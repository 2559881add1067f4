//! Handlers of `/tokens`.

use http::StatusCode;
use ipfs_cluster_protocol::api::{hint::Reason, token::CreateTokenRequest};

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
};

pub(super) fn list(request: &ApiRequest) -> Result<Response, ApiError> {
    ok(&request.cluster.tokens())
}

pub(super) async fn create(mut request: ApiRequest) -> Result<Response, ApiError> {
    // Such an API still honors the limits of a token.
    if request.users.is_empty() && !request.cluster.is_limited() && request.path.is_empty() {
        let message =
            "failed to create token: this API has no credentials and accepts all requests";
        let hint = "set api.basic_auth_credentials, then restart the peer";
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            Reason::new(message, hint),
        ));
    }
    let mut body: CreateTokenRequest = request.read_json().await?;
    // A token never gives more than it has.
    if let Some(last) = request.token.as_ref().and_then(|token| token.expires_at) {
        let wanted = body.expires_at.and_then(|end| end.timestamp());
        body.expires_at = Some(wanted.map_or(last, |end| end.min(last)).into());
    }
    let created = match request.path.first() {
        Some(host) => request.cluster.create_site_token(host, body).await?,
        None => request.cluster.create_token(body).await?,
    };
    let (token, scope) = (&created.info.name, created.info.scope.as_str());
    let (tenant, site) = (request.cluster.tenant(), created.info.site.as_deref());
    tracing::info!(
        token,
        scope,
        tenant,
        site,
        user = request.user,
        "token created"
    );
    ok(&created)
}

pub(super) async fn revoke(request: ApiRequest) -> Result<Response, ApiError> {
    let token = request.path_parameter();
    request.cluster.revoke_token(token).await?;
    tracing::info!(token, user = request.user, "token revoked");
    Ok(response::empty(StatusCode::NO_CONTENT))
}
