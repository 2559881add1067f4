//! Tokens of the cluster for the APIs.

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ipfs_cluster_consensus::tokens::{TokenList, digest};
use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        token::{CreateTokenRequest, CreatedToken, TOKEN_PREFIX, TokenInfo},
    },
    command::Rejection,
    id::LogIndex,
    limits::TOKEN_NAME_BYTES_MAX,
    rpc::WriteRequest,
    token::AccessToken,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::timeout;

use super::{Cluster, ClusterError, RequestError};

/// Maximum time for which a response waits until this peer has applied its change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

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
        let write = WriteRequest::CreateToken {
            token: Box::new(token),
        };
        self.change_tokens(write, &info.name).await?;
        Ok(CreatedToken {
            info,
            token: secret,
        })
    }

    /// Deletes a token.
    pub async fn revoke_token(&self, name: &str) -> Result<(), RequestError> {
        let write = WriteRequest::RevokeToken {
            name: name.to_owned(),
        };
        self.change_tokens(write, name).await
    }

    /// Commits a change and waits until this peer has applied it, so that the next request of the
    /// client finds the change.
    async fn change_tokens(&self, write: WriteRequest, name: &str) -> Result<(), RequestError> {
        let written = self.write(write).await;
        let written = written.map_err(|error| token_error(error, name))?;
        self.wait_for_events(written.index).await;
        Ok(())
    }

    /// Waits until this peer has published the changes of a log entry, but not for long.
    pub async fn wait_for_events(&self, index: LogIndex) {
        let published = self.events().wait_for_index(index);
        // A slow peer responds nevertheless, because the change is committed.
        let _ = timeout(APPLY_TIMEOUT, published).await;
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

/// Recognizes the rejections of the state machine, which other peers send as text.
fn token_error(error: ClusterError, name: &str) -> RequestError {
    let text = error.to_string();
    let name = name.to_owned();
    if text == Rejection::TokenExists(name.clone()).to_string() {
        let hint =
            "use another name, or revoke the token first: `ipfs-cluster-ctl token revoke NAME`";
        return RequestError::Conflict(Reason::new(text, hint));
    }
    if text == Rejection::UnknownToken(name).to_string() {
        let hint = "list the tokens: `ipfs-cluster-ctl token ls`";
        return RequestError::NotFound(Reason::new(text, hint));
    }
    RequestError::Cluster(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_recognized() {
        let error = |rejection: Rejection| token_error(ClusterError::invalid(rejection), "ci");
        let exists = error(Rejection::TokenExists("ci".to_owned()));
        assert!(matches!(exists, RequestError::Conflict(_)));
        let unknown = error(Rejection::UnknownToken("ci".to_owned()));
        assert!(matches!(unknown, RequestError::NotFound(_)));
        let other = error(Rejection::NotPinned);
        assert!(matches!(other, RequestError::Cluster(_)));
    }

    #[test]
    fn invalid_names_are_rejected() {
        assert!(check_name("ci runner ü").is_ok());
        for name in ["", "..", "a\nb", &"x".repeat(129)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }
}
