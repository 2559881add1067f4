//! Tokens of the API. The state contains only their hashes, so a token appears once: in the
//! response to its creation.

use ipfs_cluster_core::{
    limited_token::LimitedToken,
    token::{AccessToken, TokenScope},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::Time;

/// Start of all tokens. JSON Web Tokens start with other characters.
pub const TOKEN_PREFIX: &str = "ict_";

/// Token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    /// Unique name.
    pub name: String,
    /// Requests that the token permits.
    pub scope: TokenScope,
    /// Creation time.
    pub created_at: Time,
    /// Time from which the token is invalid, or `null`.
    pub expires_at: Option<Time>,
    /// Only site to which the token deploys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

impl From<&LimitedToken> for TokenInfo {
    fn from(limited: &LimitedToken) -> Self {
        Self {
            site: limited.site.clone(),
            ..Self::from(&limited.token)
        }
    }
}

impl From<&AccessToken> for TokenInfo {
    fn from(token: &AccessToken) -> Self {
        Self {
            name: token.name.clone(),
            scope: token.scope,
            created_at: token.created_at.into(),
            expires_at: token.expires_at.map(Time::from),
            site: None,
        }
    }
}

/// Request for a new token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreateTokenRequest {
    /// Unique name.
    pub name: String,
    /// Requests that the token permits.
    pub scope: TokenScope,
    /// Time from which the token is invalid. `null`: it never expires.
    #[serde(default)]
    pub expires_at: Option<Time>,
}

/// New token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedToken {
    /// Name, rights and times.
    #[serde(flatten)]
    pub info: TokenInfo,
    /// Value for the header `Authorization: Bearer`. The cluster cannot show it again.
    pub token: String,
}

impl std::fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreatedToken")
            .field("info", &self.info)
            .finish_non_exhaustive()
    }
}
