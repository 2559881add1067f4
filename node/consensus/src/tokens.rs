//! Tokens of the cluster, as the APIs check them.

use std::{collections::BTreeMap, sync::Arc};

use ipfs_cluster_protocol::token::AccessToken;
use sha2::{Digest, Sha256};

/// Tokens by their names.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TokenList(pub(crate) Arc<BTreeMap<String, AccessToken>>);

impl TokenList {
    pub fn new(tokens: Vec<AccessToken>) -> Self {
        let tokens = tokens.into_iter();
        Self(Arc::new(tokens.map(|t| (t.name.clone(), t)).collect()))
    }

    /// Returns the entry of a token. The entry can have expired.
    pub fn find(&self, token: &[u8]) -> Option<&AccessToken> {
        let digest = digest(token);
        self.0.values().find(|known| known.digest == digest)
    }

    /// Returns the tokens in the order of their names.
    pub fn by_name(&self) -> Vec<&AccessToken> {
        self.0.values().collect()
    }
}

/// Returns the hash of a token that the state contains.
pub fn digest(token: &[u8]) -> [u8; 32] {
    Sha256::digest(token).into()
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::{time::Timestamp, token::TokenScope};

    use super::*;

    #[test]
    fn tokens_are_found_by_secret() {
        let token = |name: &str| AccessToken {
            name: name.to_owned(),
            scope: TokenScope::Read,
            created_at: Timestamp(1),
            expires_at: None,
            digest: digest(name.as_bytes()),
        };
        let list = TokenList::new(vec![token("b"), token("a")]);
        assert_eq!(list.find(b"a"), Some(&token("a")));
        assert_eq!(list.find(b"c"), None);
        assert_eq!(list.by_name(), [&token("a"), &token("b")]);
    }
}
