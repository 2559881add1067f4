//! Commands from before [`Command::ChangeRecord`].
//!
//! Logs contain them, and older members understand no others. A new kind needs nothing here.

use super::{
    RecordChange,
    deny::{DenyChange, DenyRule},
    name::{Name, NameChange},
    site::{Site, SiteTarget},
    token::{AccessToken, TokenChange},
};
use crate::command::Command;

impl Command {
    /// Returns the change of records that the command makes.
    pub(crate) fn record_change(&self) -> Option<RecordChange> {
        Some(match self.clone() {
            Self::ChangeRecord(change) => change,
            Self::CreateToken { token } => {
                RecordChange::new::<AccessToken>(&TokenChange::Create(token))
            }
            Self::RevokeToken { name } => {
                RecordChange::new::<AccessToken>(&TokenChange::Revoke(name))
            }
            Self::SetSite { host, target } => {
                RecordChange::new::<Site>(&SiteTarget { host, target })
            }
            Self::ChangeName { id, change } => RecordChange::new::<Name>(&(id, change)),
            Self::SetDenied { hashes, note } => {
                RecordChange::new::<DenyRule>(&DenyChange { hashes, note })
            }
            _ => return None,
        })
    }
}

impl From<RecordChange> for Command {
    /// Returns the command with the lowest feature level that makes a change.
    fn from(change: RecordChange) -> Self {
        match change.decode::<AccessToken>() {
            Some(TokenChange::Create(token)) => return Self::CreateToken { token },
            Some(TokenChange::Revoke(name)) => return Self::RevokeToken { name },
            None => {}
        }
        if let Some(SiteTarget { host, target }) = change.decode::<Site>() {
            return Self::SetSite { host, target };
        }
        if let Some(DenyChange { hashes, note }) = change.decode::<DenyRule>() {
            return Self::SetDenied { hashes, note };
        }
        match change.decode::<Name>() {
            Some((_, NameChange::ReplaceKey(_))) | None => Self::ChangeRecord(change),
            Some((id, change)) => Self::ChangeName { id, change },
        }
    }
}
