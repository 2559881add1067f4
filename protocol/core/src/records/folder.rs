//! Folders: names whose content has versions. They use the versions, claims and commands of websites.
//!
//! In the place of a host, a folder has the key `TENANT/NAME`, or `/NAME` for the operator. No host has a slash.

use std::{collections::BTreeMap, num::NonZeroU64, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    CommandError, Record, Rows,
    site::{History, Site},
};
use crate::{
    command::LEVEL_FOLDERS,
    id::{Cid, Epoch},
    limits::SITES_MAX,
    time::Timestamp,
};

/// Maximum length of the name of a folder in bytes.
const NAME_BYTES_MAX: usize = 128;
/// Maximum number of branches that a folder remembers. A restore sends all of them in one command, with 20 bytes each.
pub(crate) const BRANCHES_MAX: usize = 4096;
/// Maximum length of the message of a version in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1024;

/// Folder as the state contains it. Its live version is the newest one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Folder(pub Site);

/// Versions that a folder keeps. A version stays while one of the rules keeps it. Without a rule, all stay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Retention {
    /// Number of the newest versions that stay.
    pub count: Option<NonZeroU64>,
    /// Seconds for which a version stays after a later one has replaced it.
    pub seconds: Option<NonZeroU64>,
}

impl Retention {
    /// Returns the retention that keeps each version which one of the two keeps.
    pub(crate) fn widened_by(self, other: Option<Self>) -> Self {
        match other.unwrap_or(self) {
            other if [self, other].contains(&Self::default()) => Self::default(),
            other => Self {
                count: self.count.max(other.count),
                seconds: self.seconds.max(other.seconds),
            },
        }
    }

    /// Returns this retention after a request. A rule that the request lacks stays, unless the request keeps all versions.
    #[doc(hidden)]
    #[must_use]
    pub fn changed_by(self, request: Self) -> Self {
        match request == Self::default() {
            true => request,
            false => Self {
                count: request.count.or(self.count),
                seconds: request.seconds.or(self.seconds),
            },
        }
    }

    /// Returns whether the oldest of this many versions ends, now or with its age.
    #[doc(hidden)]
    #[must_use]
    pub fn is_exceeded_by(self, versions: u64) -> bool {
        self != Self::default() && versions > self.count.map_or(1, u64::from)
    }

    /// Returns the time from which its age no longer keeps a version.
    #[doc(hidden)]
    #[must_use]
    pub fn end_after(self, replaced_at: Timestamp) -> Timestamp {
        self.seconds.map_or_else(Timestamp::default, |seconds| {
            replaced_at.plus_ms(seconds.get().saturating_mul(1000))
        })
    }
}

/// Versions that one cluster has saved in a row. The first version starts a branch, and so does the next one after a restore
/// or a recovery, because another cluster may continue the same history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Branch {
    /// Number of the first version.
    #[serde(rename = "n")]
    pub first: u64,
    /// Time of the first version, which tells branches apart.
    #[serde(rename = "a")]
    pub begun_at: Timestamp,
}

/// Returns the start of the branch with a version, if it is known.
pub(crate) fn branch_of(branches: &[Branch], number: u64) -> Option<Timestamp> {
    let branch = branches.iter().rfind(|branch| branch.first <= number);
    branch.map(|branch| branch.begun_at)
}

impl History {
    /// Starts a branch for a new version, unless the last one is open in this epoch.
    pub(crate) fn extend_branch(&mut self, next: Branch, epoch: Epoch) {
        if self.open_in.replace(epoch) != Some(epoch) {
            // An interrupted restore leaves branches without versions.
            self.branches.retain(|branch| branch.first < next.first);
            self.branches.push(next);
            self.branches
                .drain(..self.branches.len().saturating_sub(BRANCHES_MAX));
        }
    }

    /// Returns the options with which a restore brings back this history.
    #[doc(hidden)]
    #[must_use]
    pub fn saved_options(&self) -> VersionOptions {
        VersionOptions {
            retention: Some(self.retention),
            branches: self.branches.clone(),
            ..VersionOptions::default()
        }
    }

    /// Returns this history after the restore of its backup with the version `newest`.
    /// From a later backup, it gets the branches, and keeps what one of the two retentions keeps.
    pub(crate) fn continued_by(&self, newest: u64, saved: &VersionOptions) -> Self {
        if newest <= self.live {
            return self.clone();
        }
        Self {
            retention: self.retention.widened_by(saved.retention),
            branches: saved.branches.clone(),
            open_in: None,
            ..self.clone()
        }
    }
}

/// Options for the next version of a folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct VersionOptions {
    /// Text for the list of the versions.
    #[serde(rename = "m")]
    pub message: String,
    /// Rules of the retention that change. Without any rule, the folder keeps all versions. `None` changes nothing.
    #[serde(rename = "r")]
    pub retention: Option<Retention>,
    /// Whether the client could not read some files. No version expires until a complete one follows.
    #[serde(rename = "i")]
    pub is_incomplete: bool,
    /// Branches of the folder in a backup.
    #[serde(rename = "b", default, skip_serializing_if = "Vec::is_empty")]
    pub branches: Vec<Branch>,
    /// Revision of the folder when the client began to list its files, or 0. After another save, the list may be
    /// outdated: a new version counts as incomplete. After any change of the revision, the folder keeps its rules and its
    /// size limit, and the version can only add to its retention, copies and metadata.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<u64>,
}

/// Returns the key of a folder.
#[must_use]
pub fn folder_key(tenant: Option<&str>, name: &str) -> String {
    format!("{}/{name}", tenant.unwrap_or_default())
}

/// Returns the tenant and the name in the key of a folder, or `None` for the host of a website.
#[must_use]
pub fn split_key(key: &str) -> Option<(Option<&str>, &str)> {
    let (tenant, name) = key.split_once('/')?;
    Some((Some(tenant).filter(|tenant| !tenant.is_empty()), name))
}

/// Returns the name of a folder, or the host of a website.
#[must_use]
pub fn label(key: &str) -> &str {
    split_key(key).map_or(key, |(_, name)| name)
}

/// Checks the name of a folder. Commands accept it in the place of a CID or a path.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(char::is_alphanumeric)
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || "-_.".contains(c));
    if !is_valid {
        return Err(format!(
            "invalid name of a folder: use 1 to {NAME_BYTES_MAX} bytes of letters, digits, \"-\", \"_\" and \
             \".\", starting with a letter or a digit"
        ));
    }
    match name.parse::<Cid>().is_ok() || ["ipfs", "ipld", "ipns"].contains(&name) {
        true => Err(format!(
            "invalid name of a folder: {name} is the start of an IPFS path; use another name"
        )),
        false => Ok(()),
    }
}

/// Checks the message of a version.
pub fn check_message(message: &str) -> Result<(), String> {
    match message.len() {
        ..=MESSAGE_BYTES_MAX => Ok(()),
        _ => Err(format!(
            "message too long: the limit is {MESSAGE_BYTES_MAX} bytes"
        )),
    }
}

impl Record for Folder {
    const NOUN: &str = "folder";
    const LEVEL: u32 = LEVEL_FOLDERS;
    const ROWS_MAX: usize = SITES_MAX;

    type Key = String;
    /// Only the commands for claims change a folder, also during a restore.
    type Change = ();
    type Mirror = Arc<BTreeMap<String, Self>>;

    fn key(&self) -> &String {
        &self.0.host
    }

    fn apply(_: &mut Rows<'_, Self>, (): ()) -> Result<(), CommandError> {
        Ok(())
    }

    fn describe(&self) -> String {
        self.0.host.trim_start_matches('/').to_owned()
    }

    fn restore(self, _: Option<Self>, _: bool) -> Vec<()> {
        Vec::new()
    }
}
