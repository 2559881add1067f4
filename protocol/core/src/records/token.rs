//! Tokens for the REST API and the Pinning Service API.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CommandError, Record, Rows};
use crate::{
    command::{LEVEL_OPERATIONS, Rejection},
    limits::{TOKEN_NAME_BYTES_MAX, TOKENS_MAX},
    time::Timestamp,
};

/// Rights of a token. Each scope includes the ones before.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum TokenScope {
    /// Read pins, peers and health.
    Read,
    /// Upload, pin and unpin.
    Pin,
    /// Everything, like a user with a password.
    Admin,
}

impl TokenScope {
    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Pin => "pin",
            Self::Admin => "admin",
        }
    }
}

/// Token as the state contains it. The token itself is known only to its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessToken {
    /// Unique name.
    #[serde(rename = "n")]
    pub name: String,
    /// Permitted requests.
    #[serde(rename = "s")]
    pub scope: TokenScope,
    /// Creation time.
    #[serde(rename = "c")]
    pub created_at: Timestamp,
    /// Time from which the token is invalid.
    #[serde(rename = "x", default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// SHA-256 of the token.
    #[serde(rename = "h")]
    pub digest: [u8; 32],
}

/// Change of the tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TokenChange {
    /// Adds a token with a new name.
    #[serde(rename = "c")]
    Create(AccessToken),
    /// Removes the token with this name.
    #[serde(rename = "r")]
    Revoke(String),
}

impl Record for AccessToken {
    const NOUN: &str = "token";
    const LEVEL: u32 = LEVEL_OPERATIONS;
    const ROWS_MAX: usize = TOKENS_MAX;

    type Key = String;
    type Change = TokenChange;
    type Mirror = Arc<BTreeMap<String, Self>>;

    fn key(&self) -> &String {
        &self.name
    }

    fn apply(rows: &mut Rows<'_, Self>, change: TokenChange) -> Result<(), CommandError> {
        match change {
            TokenChange::Create(token) => {
                if !(1..=TOKEN_NAME_BYTES_MAX).contains(&token.name.len()) {
                    let text = format!("invalid token name: use 1 to {TOKEN_NAME_BYTES_MAX} bytes");
                    return Err(Rejection::LimitExceeded(text).into());
                }
                if rows.get(&token.name)?.is_some() {
                    return Err(Rejection::TokenExists(token.name).into());
                }
                rows.put(token);
            }
            TokenChange::Revoke(name) => match rows.get(&name)? {
                Some(_) => rows.remove(&name),
                None => return Err(Rejection::UnknownToken(name).into()),
            },
        }
        Ok(())
    }

    /// Omits the name, which only administrators may read.
    fn describe(&self) -> String {
        format!("with scope {}", self.scope.as_str())
    }

    /// Keeps an existing token. Its predecessor with the same name may have leaked.
    fn restore(self, current: Option<Self>, _: bool) -> Vec<TokenChange> {
        Vec::from_iter(current.is_none().then_some(TokenChange::Create(self)))
    }
}
