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
use crate::{command::LEVEL_FOLDERS, id::Cid, limits::SITES_MAX};

/// Maximum length of the name of a folder in bytes.
const NAME_BYTES_MAX: usize = 128;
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

impl History {
    /// Returns the retention that also keeps what a later backup of the folder keeps, if that is more.
    #[doc(hidden)]
    #[must_use]
    pub fn widened_by(&self, newest: u64, saved: Retention) -> Option<Retention> {
        let (own, all) = (self.retention, Retention::default());
        let joined = match [own, saved].contains(&all) {
            true => all,
            false => Retention {
                count: own.count.max(saved.count),
                seconds: own.seconds.max(saved.seconds),
            },
        };
        (newest > self.live && joined != own).then_some(joined)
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
    /// New retention of the folder. `None` keeps the present one.
    #[serde(rename = "r")]
    pub retention: Option<Retention>,
    /// Whether the client could not read some files. No version expires until a complete one follows.
    #[serde(rename = "i")]
    pub is_incomplete: bool,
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
