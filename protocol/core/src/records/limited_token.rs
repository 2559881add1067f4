//! Tokens that are limited to a tenant, to a website, or to both.
//!
//! They have their own table, so that no older peer can take one for a token of the operator.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    CommandError, Record, RecordChange, Rows,
    tenant::{self, Tenant, TenantState},
    token::{AccessToken, TokenChange},
};
use crate::{
    command::{Command, LEVEL_TENANTS, Rejection},
    limits::{HOST_BYTES_MAX, TENANT_TOKENS_MAX, TENANTS_MAX, TOKEN_NAME_BYTES_MAX, TOKENS_MAX},
    state::{StateRead, StoreError, Table, query, rows},
    time::Timestamp,
};

/// Token with its limits. Its name is unique among the tokens of its tenant, or of the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitedToken {
    /// Name, scope and secret.
    #[serde(rename = "k")]
    pub token: AccessToken,
    /// Tenant as which the token acts. `None` stands for the operator.
    #[serde(rename = "t")]
    pub tenant: Option<String>,
    /// Only website to which the token deploys.
    #[serde(rename = "h")]
    pub site: Option<String>,
}

/// Change of the limited tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LimitedTokenChange {
    /// Adds a token with a new name.
    #[serde(rename = "c")]
    Create(LimitedToken),
    /// Removes the token with this tenant and name.
    #[serde(rename = "r")]
    Revoke(Option<String>, String),
}

fn key_prefix(tenant: Option<&str>) -> Vec<u8> {
    [tenant.unwrap_or_default().as_bytes(), &[0]].concat()
}

impl LimitedToken {
    /// Limits a token.
    #[must_use]
    pub fn new(token: AccessToken, tenant: Option<String>, site: Option<String>) -> Self {
        Self {
            token,
            tenant,
            site,
        }
    }

    /// Returns the limited tokens of a tenant, or of the operator.
    pub(crate) fn of(read: &dyn StateRead, tenant: Option<&str>) -> Result<Vec<Self>, StoreError> {
        let below = [tenant.unwrap_or_default().as_bytes(), &[1]].concat();
        let found = read.range(
            Table::LimitedToken,
            &key_prefix(tenant),
            Some(&below),
            TOKENS_MAX,
        )?;
        found
            .iter()
            .map(|(key, value)| rows::decode(Table::LimitedToken, key, value))
            .collect()
    }

    /// Returns the token that a command creates. A token of the operator can have no limits.
    #[doc(hidden)]
    #[must_use]
    pub fn created_by(command: &Command) -> Option<Self> {
        match command {
            Command::CreateToken { token } => Some(Self::new(token.clone(), None, None)),
            Command::ChangeRecord(change) => match change.decode::<Self>()? {
                LimitedTokenChange::Create(token) => Some(token),
                LimitedTokenChange::Revoke(..) => None,
            },
            _ => None,
        }
    }

    /// Returns the commands that revoke the expired tokens whose name or place this new token needs.
    #[doc(hidden)]
    pub fn make_room(
        &self,
        read: &dyn StateRead,
        now: Timestamp,
    ) -> Result<Vec<Command>, StoreError> {
        let mut all = Self::of(read, self.tenant.as_deref())?;
        if self.tenant.is_none() {
            let unlimited = query::tokens(read)?.into_iter();
            all.extend(unlimited.map(|token| Self::new(token, None, None)));
        }
        let has_expired = |old: &Self| old.token.expires_at.is_some_and(|end| end <= now);
        let (mut displaced, mut others): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|old| old.token.name == self.token.name);
        if !displaced.iter().all(has_expired) {
            return Ok(Vec::new());
        }
        others.retain(|old| old.has_limits() == self.has_limits());
        if others.len() >= self.count_max() {
            displaced.extend(others.into_iter().find(has_expired));
        }
        let revoke = |old: Self| match old.has_limits() {
            true => {
                RecordChange::new::<Self>(&LimitedTokenChange::Revoke(old.tenant, old.token.name))
            }
            false => RecordChange::new::<AccessToken>(&TokenChange::Revoke(old.token.name)),
        };
        Ok(displaced
            .into_iter()
            .map(revoke)
            .map(Command::from)
            .collect())
    }

    fn has_limits(&self) -> bool {
        self.tenant.is_some() || self.site.is_some()
    }

    /// Returns the maximum number of the tokens that the owner of this one has in one table.
    fn count_max(&self) -> usize {
        match self.tenant {
            Some(_) => TENANT_TOKENS_MAX,
            None => TOKENS_MAX,
        }
    }

    fn check_new(&self, read: &dyn StateRead) -> Result<(), CommandError> {
        let (name, site) = (&self.token.name, self.site.as_deref());
        if !(1..=TOKEN_NAME_BYTES_MAX).contains(&name.len())
            || site.is_some_and(|host| host.len() > HOST_BYTES_MAX)
        {
            return Err(Rejection::LimitExceeded("invalid name or site of a token".into()).into());
        }
        let others = Self::of(read, self.tenant.as_deref())?;
        let mut exists = others.iter().any(|other| other.token.name == *name);
        let max = self.count_max();
        if let Some(owner) = &self.tenant {
            let found: Option<Tenant> = rows::load(read, Table::Tenant, owner.as_bytes())?;
            found
                .filter(|found| found.state != TenantState::Removing)
                .ok_or_else(|| tenant::unknown(owner))?;
        } else {
            exists |= read.get(Table::Token, name.as_bytes())?.is_some();
        }
        if exists {
            return Err(Rejection::TokenExists(name.clone()).into());
        }
        if others.len() >= max {
            let text = format!("too many tokens: the limit is {max}; revoke one");
            return Err(Rejection::LimitExceeded(text).into());
        }
        Ok(())
    }
}

impl Record for LimitedToken {
    const NOUN: &str = "limited token";
    const LEVEL: u32 = LEVEL_TENANTS;
    const ROWS_MAX: usize = TOKENS_MAX + TENANTS_MAX * TENANT_TOKENS_MAX;

    /// Hash of the secret, by which requests find the token.
    type Key = [u8; 32];
    type Change = LimitedTokenChange;
    type Mirror = Arc<BTreeMap<[u8; 32], Self>>;

    fn key(&self) -> &[u8; 32] {
        &self.token.digest
    }

    fn row_key(&self) -> Vec<u8> {
        [&key_prefix(self.tenant.as_deref())[..], self.key()].concat()
    }

    fn apply(rows: &mut Rows<'_, Self>, change: LimitedTokenChange) -> Result<(), CommandError> {
        match change {
            LimitedTokenChange::Create(token) => {
                token.check_new(rows.state)?;
                rows.put(token);
            }
            LimitedTokenChange::Revoke(tenant, name) => {
                let mut all = Self::of(rows.state, tenant.as_deref())?.into_iter();
                let found = all.find(|found| found.token.name == name);
                rows.remove_record(&found.ok_or(Rejection::UnknownToken(name))?);
            }
        }
        Ok(())
    }

    fn describe(&self) -> String {
        let tenant = self.tenant.iter().map(|name| format!(" of tenant {name}"));
        let site = self.site.iter().map(|host| format!(" for {host}"));
        self.token.describe() + &String::from_iter(tenant.chain(site))
    }

    fn restore(self, current: Option<Self>, _: bool) -> Vec<LimitedTokenChange> {
        Vec::from_iter(
            current
                .is_none()
                .then_some(LimitedTokenChange::Create(self)),
        )
    }
}
