//! Tokens of the cluster for the APIs.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ipfs_cluster_consensus::tokens::{TokenList, digest};
use ipfs_cluster_protocol::{
    api::token::{CreateTokenRequest, CreatedToken, TOKEN_PREFIX, TokenInfo},
    limits::TOKEN_NAME_BYTES_MAX,
    token::{AccessToken, TokenChange},
};
use ipfs_cluster_runtime::env::wall_clock;

use super::{Cluster, RequestError};

impl Cluster {
    /// Returns the tokens that the APIs accept.
    pub fn access_tokens(&self) -> Arc<TokenList> {
        self.0.consensus.tokens()
    }

    /// Creates a token. Only the response contains its secret.
    pub async fn create_token(
        &self,
        request: CreateTokenRequest,
    ) -> Result<CreatedToken, RequestError> {
        check_name(&request.name)?;
        let now = wall_clock();
        let expires_at = request.expires_at.and_then(|at| at.timestamp());
        if expires_at.is_some_and(|at| at <= now) {
            let message = "invalid expires_at: the time is in the past";
            return Err(RequestError::invalid(message));
        }
        let secret = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        let secret = format!("{TOKEN_PREFIX}{secret}");
        let token = AccessToken {
            name: request.name,
            scope: request.scope,
            created_at: now,
            expires_at,
            digest: digest(secret.as_bytes()),
        };
        let info = TokenInfo::from(&token);
        self.change::<AccessToken>(TokenChange::Create(token))
            .await?;
        Ok(CreatedToken {
            info,
            token: secret,
        })
    }

    /// Deletes a token.
    pub async fn revoke_token(&self, name: &str) -> Result<(), RequestError> {
        self.change::<AccessToken>(TokenChange::Revoke(name.to_owned()))
            .await
    }
}

fn check_name(name: &str) -> Result<(), RequestError> {
    // `DELETE /tokens/..` is not a clean path, so no request could revoke such a token.
    if [".", ".."].contains(&name) {
        let message = format!("invalid token name {name:?}: use letters or digits");
        return Err(RequestError::invalid(message));
    }
    if name.is_empty() || name.len() > TOKEN_NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(RequestError::invalid(format!(
            "invalid token name: use 1 to {TOKEN_NAME_BYTES_MAX} bytes without control characters"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        assert!(check_name("ci runner ü").is_ok());
        for name in ["", "..", "a\nb", &"x".repeat(129)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }
}
