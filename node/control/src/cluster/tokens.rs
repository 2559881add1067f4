//! Tokens of the cluster for the APIs.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ipfs_cluster_consensus::tokens::{TokenList, digest};
use ipfs_cluster_protocol::{
    api::{
        site::parse_host,
        token::{CreateTokenRequest, CreatedToken, TOKEN_PREFIX, TokenInfo},
    },
    limited_token::{LimitedToken, LimitedTokenChange},
    limits::TOKEN_NAME_BYTES_MAX,
    token::{AccessToken, TokenChange, TokenScope},
};
use ipfs_cluster_runtime::env::wall_clock;

use super::{Cluster, Limits, RequestError};

impl Cluster {
    /// Returns the tokens that the APIs accept.
    pub fn access_tokens(&self) -> Arc<TokenList> {
        self.0.consensus.tokens()
    }

    /// Returns the limited token with a secret. It can have expired.
    #[must_use]
    pub fn find_limited_token(&self, secret: &[u8]) -> Option<LimitedToken> {
        self.records::<LimitedToken>()
            .borrow()
            .get(&digest(secret))
            .cloned()
    }

    /// Describes the tokens of the operator, or of the tenant for which this handle acts.
    #[must_use]
    pub fn tokens(&self) -> Vec<TokenInfo> {
        let (own, limited) = (
            self.access_tokens(),
            self.records::<LimitedToken>().borrow().clone(),
        );
        let own = own
            .by_name()
            .into_iter()
            .filter(|_| !self.is_limited())
            .map(TokenInfo::from);
        let limited = limited
            .values()
            .filter(|token| token.tenant.as_deref() == self.tenant());
        let mut tokens = Vec::from_iter(own.chain(limited.map(TokenInfo::from)));
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        tokens
    }

    /// Creates a token. Only the response contains its secret.
    pub async fn create_token(
        &self,
        request: CreateTokenRequest,
    ) -> Result<CreatedToken, RequestError> {
        self.create_token_for(request, None).await
    }

    /// Creates a token that only deploys to one website.
    pub async fn create_site_token(
        &self,
        host: &str,
        request: CreateTokenRequest,
    ) -> Result<CreatedToken, RequestError> {
        let host = parse_host(host).map_err(RequestError::invalid)?;
        if request.scope != TokenScope::Pin {
            return Err(RequestError::invalid(
                "invalid scope: a token for one site has the scope pin",
            ));
        }
        self.wait_for_latest_writes().await?;
        self.check_host(&host, true)?;
        self.create_token_for(request, Some(host)).await
    }

    /// Commits a change of the limited tokens. The caller has limited it to the tenant of this handle.
    async fn change_limited_token(&self, change: LimitedTokenChange) -> Result<(), RequestError> {
        self.limited(&Limits::default())
            .change::<LimitedToken>(change)
            .await
    }

    async fn create_token_for(
        &self,
        request: CreateTokenRequest,
        site: Option<String>,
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
        let limited = LimitedToken::new(token, self.tenant().map(str::to_owned), site);
        let info = TokenInfo::from(&limited);
        match self.store_token(limited.clone()).await {
            // A concurrent request may have taken the last free place. The leader then frees that of an expired token.
            Err(RequestError::Conflict(_)) => self.store_token(limited).await?,
            stored => stored?,
        }
        Ok(CreatedToken {
            info,
            token: secret,
        })
    }

    async fn store_token(&self, limited: LimitedToken) -> Result<(), RequestError> {
        match limited.tenant.is_some() || limited.site.is_some() {
            true => {
                self.change_limited_token(LimitedTokenChange::Create(limited))
                    .await
            }
            false => {
                self.change::<AccessToken>(TokenChange::Create(limited.token))
                    .await
            }
        }
    }

    /// Deletes a token.
    pub async fn revoke_token(&self, name: &str) -> Result<(), RequestError> {
        let tenant = self.tenant().map(str::to_owned);
        if tenant.is_none() {
            let revoked = self
                .change::<AccessToken>(TokenChange::Revoke(name.to_owned()))
                .await;
            let is_missing = matches!(revoked, Err(RequestError::NotFound(_)));
            if !is_missing {
                return revoked;
            }
            self.wait_for_latest_writes().await?;
            if !self.tokens().iter().any(|token| token.name == name) {
                return revoked;
            }
        }
        self.change_limited_token(LimitedTokenChange::Revoke(tenant, name.to_owned()))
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
