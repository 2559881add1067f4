//! The trash: claims that a command or an expiry has ended, and that a client can bring back.
//!
//! The operator and each tenant have their own rows. A row pins nothing, and counts for no quota.

use std::{fmt, num::NonZeroU64, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    claim::{Claim, ClaimCommand, Owner},
    command::{Command, LEVEL_TRASH, LEVEL_VERSIONS},
    id::{Cid, MemberNo, Rev},
    name::Name,
    pin::PinType,
    records::folder::split_key,
    site::Site,
    tenant::TenantAction,
    time::Timestamp,
    tree::TreeCommand,
};

/// Time for which a row stays, in milliseconds.
pub const KEPT_MS: u64 = 7 * 24 * 3600 * 1000;
/// Time in which no automatic collection takes what a command has removed, in milliseconds.
pub const GRACE_MS: u64 = 24 * 3600 * 1000;
/// Maximum number of rows of the operator. The quotas of a tenant limit its rows.
pub const ROWS_MAX: u64 = 10_000_000;
/// Maximum number of rows that one command deletes or passes to the operator.
pub const ROWS_PER_COMMAND: usize = 1024;

/// Revision of a removal, and the number of a row among those of the removal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RowId(pub Rev, pub u32);

/// Cause of the end of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Removal {
    /// A client removed the pin or the request.
    Unpin,
    /// A synced list no longer had the CID.
    Prune,
    /// The claim expired.
    Expiry,
    /// A site or a folder kept only later versions.
    Keep,
    /// The successor of an update got its copies.
    Update,
    /// A client removed the site.
    Site,
    /// A client removed the key of the name.
    Key,
    /// The operator removed the tenant.
    Tenant,
    /// A new leader lacked the write that made the claim.
    Interrupted,
    /// A client removed the folder, or one of its versions.
    Folder,
}

impl Removal {
    /// Names of all causes in the API.
    pub const NAMES: &[&str] = &[
        "unpin",
        "prune",
        "expiry",
        "keep",
        "update",
        "site",
        "folder",
        "key",
        "tenant",
        "interrupted",
    ];

    /// Returns the cause for the claims that a command ends, or `None` if they leave no rows.
    #[must_use]
    pub fn of(command: &Command) -> Option<Self> {
        Some(match command {
            Command::Unpin { .. }
            | Command::RemoveRequest { .. }
            | Command::Tenant(_, TenantAction::Unpin(_)) => Self::Unpin,
            Command::RemoveExpired { .. } | Command::RemoveExpiredPins { .. } => Self::Expiry,
            Command::Tenant(_, TenantAction::Remove { .. } | TenantAction::ContinueRemoval) => {
                Self::Tenant
            }
            Command::SetSite { .. } => Self::Site,
            Command::ChangeName { .. } | Command::Tenant(_, TenantAction::Name(..)) => Self::Key,
            Command::ChangeRecord(change) if change.decode::<Site>().is_some() => Self::Site,
            Command::ChangeRecord(change) if change.decode::<Name>().is_some() => Self::Key,
            Command::Claim(command) | Command::Tenant(_, TenantAction::Claim(command)) => {
                match command {
                    ClaimCommand::RemoveRequests(_) => Self::Unpin,
                    ClaimCommand::Prune(..) => Self::Prune,
                    ClaimCommand::EndPreview { if_ended: true, .. } => Self::Expiry,
                    ClaimCommand::RemoveSite { .. }
                    | ClaimCommand::EndPreview { .. }
                    | ClaimCommand::EndVersion(..) => Self::Site,
                    ClaimCommand::Deploy(_)
                    | ClaimCommand::Retain(..)
                    | ClaimCommand::ExpireVersions(..)
                    | ClaimCommand::Tree(_, TreeCommand::SetRoot(_)) => Self::Keep,
                    ClaimCommand::Salvage(_) => Self::Interrupted,
                    ClaimCommand::FinishUpdate { .. } => Self::Update,
                    _ => return None,
                }
            }
            _ => return None,
        })
    }
}

/// Number that a client gives to its removals, so that their undo selects no others. The text form has 16 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RemovalId(u64);

impl From<u64> for RemovalId {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl fmt::Display for RemovalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for RemovalId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = hex::FromHex::from_hex(text);
        let bytes = bytes.map_err(|_| "the ID of a removal has 16 hex digits")?;
        Ok(Self(u64::from_be_bytes(bytes)))
    }
}

/// Sender and time of a removal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Remover {
    /// Token or user. Empty without a login, and for the cluster itself.
    #[serde(rename = "b", default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Time by the clocks of the members. One wrong clock can have moved the log time for good.
    #[serde(rename = "t")]
    pub at: Timestamp,
    /// Absent if the client has sent none, and for removals that no client has begun.
    #[serde(rename = "i", default, skip_serializing_if = "Option::is_none")]
    pub id: Option<RemovalId>,
    /// Whether an unpin ends no version of a website. Never set in a row.
    #[serde(rename = "k", default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_versions: bool,
    /// Name to which an unpin is limited. Never set in a row.
    #[serde(rename = "n", default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Names that the unpin takes together with `name`. Never set in a row.
    #[serde(rename = "m", default, skip_serializing_if = "Vec::is_empty")]
    pub further_names: Vec<String>,
}

impl Remover {
    /// Returns the feature level from which peers understand the value.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        match self.keeps_versions || !self.name.is_empty() {
            true => LEVEL_VERSIONS,
            false => LEVEL_TRASH,
        }
    }
}

/// Ended claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrashRow {
    /// Position in the trash.
    #[serde(rename = "i")]
    pub id: RowId,
    /// Tenant in whose trash the row is.
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Claim, with the type and the size of its pin.
    #[serde(rename = "c")]
    pub claim: Claim,
    /// Members that stored the pin.
    #[serde(rename = "h")]
    pub holders: Vec<MemberNo>,
    /// Cause of the removal. Clients see [`Self::cause`].
    #[serde(rename = "w")]
    pub reason: Removal,
    /// Sender and time of the removal.
    #[serde(rename = "r")]
    pub remover: Remover,
    /// Bytes that another version has too, and that do not count for the size of the trash.
    #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
    pub(crate) shared: Option<NonZeroU64>,
}

impl TrashRow {
    /// Returns the cause of the removal. The command for websites also removes folders.
    #[must_use]
    pub fn cause(&self) -> Removal {
        match (self.reason, &self.claim.owner) {
            (Removal::Site, Owner::Version(key, _)) if split_key(key).is_some() => Removal::Folder,
            (reason, _) => reason,
        }
    }

    /// Returns whether another pin shared bytes with this one. For a tenant, the sizes in its links are then right.
    #[must_use]
    pub fn was_shared(&self) -> bool {
        self.shared.is_some()
    }

    pub(crate) fn counted_bytes(&self) -> u64 {
        self.claim
            .spec
            .size
            .saturating_sub(self.shared.map_or(0, u64::from))
    }

    /// Returns whether peers keep the blocks. No quota limits those of an incomplete fetch, and the parts of a
    /// sharded root have their own rows.
    #[must_use]
    pub fn keeps_blocks(&self) -> bool {
        let spec = &self.claim.spec;
        !(self.tenant.is_some() && spec.needs_size()) && spec.pin_type != PinType::Meta
    }

    /// Returns the root of the sharded content of which the row is a part. Users only name the root.
    #[must_use]
    pub fn part_of(&self) -> Option<Cid> {
        match self.claim.owner {
            Owner::Root(root) => Some(root),
            _ => None,
        }
    }
}

/// Reason why rows leave the trash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Disposal {
    /// A client has restored the claims.
    Restored,
    /// A client has given them up.
    Emptied,
    /// The rows have reached their maximum age.
    Expired,
}

/// Size of the trash of the operator or of a tenant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashSize {
    /// Number of the rows.
    pub rows: u64,
    /// Known size of their distinct pins in bytes.
    pub bytes: u64,
}

/// Last revisions at which rows left the trash. Collections watch them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disposals {
    /// Last restore.
    pub restored: Rev,
    /// Last time that the operator emptied its trash.
    pub emptied: Rev,
    /// Last time that a client gave up content of a tenant.
    #[serde(default, skip_serializing_if = "crate::pin::is_default")]
    pub erased: Rev,
}
