//! Folders with versions.

use std::num::NonZeroU64;

#[doc(inline)]
pub use ipfs_cluster_core::records::folder::{Retention, VersionOptions};
use ipfs_cluster_core::{
    records::folder::{check_message, label},
    site::Site,
    time::Timestamp,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    query::Query,
    site::VersionInfo,
    time::{Time, parse_go_duration},
};

/// Name whose content has versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FolderInfo {
    /// Name among the folders of the owner.
    pub name: String,
    /// Tenant that owns the folder, or `null` for the operator.
    pub tenant: Option<String>,
    /// Newest version.
    pub newest: VersionInfo,
    /// Number of the versions.
    pub versions: u64,
    /// Versions that the folder keeps.
    pub retention: Retention,
    /// Time from which the age of the oldest version counts. Absent if that is the newest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_replaced_at: Option<Time>,
    /// Number for the parameter `follows`. It changes with each upload, also an unchanged one, and with each other change of the retention or the newest version.
    #[serde(default)]
    pub revision: u64,
    /// Version without a pin of its own, in whose place older ones stay beyond the retention. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_by: Option<u64>,
}

impl FolderInfo {
    #[doc(hidden)]
    #[must_use]
    pub fn new(folder: Site, newest: VersionInfo, oldest_replaced_at: Option<Timestamp>) -> Self {
        Self {
            name: label(&folder.host).to_owned(),
            revision: folder.history.revision(),
            tenant: folder.tenant,
            newest,
            versions: folder.history.count,
            retention: folder.history.retention,
            oldest_replaced_at: oldest_replaced_at.map(Time::from),
            held_by: None,
        }
    }
}

/// Path that differs between two versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PathChange {
    /// Path within the folder. That of a directory ends with a slash.
    pub path: String,
    /// Kind of the difference.
    pub change: ChangeKind,
}

impl PathChange {
    #[doc(hidden)]
    #[must_use]
    pub fn new(path: String, change: ChangeKind) -> Self {
        Self { path, change }
    }
}

/// Difference of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ChangeKind {
    /// Only the second version has the path.
    Added,
    /// Only the first version has the path.
    Removed,
    /// The content or the stored attributes differ.
    Changed,
}

/// Parses the values of `keep` and `keep-within`. Returns `None` without both.
#[doc(hidden)]
pub fn parse_retention(
    keep: Option<&str>,
    within: Option<&str>,
) -> Result<Option<Retention>, &'static str> {
    let mut retention = Retention::default();
    match (keep, within) {
        (None, None) => return Ok(None),
        (Some("all"), Some(_)) => {
            return Err("keep-within has no effect if all versions stay; omit one of the two");
        }
        (None | Some("all"), _) => {}
        (Some(text), _) => {
            retention.count = Some(
                text.parse()
                    .map_err(|_| "invalid keep: use a number above 0, or \"all\"")?,
            )
        }
    }
    if let Some(text) = within {
        // restic reads "6m" as months.
        if text
            .strip_suffix('m')
            .is_some_and(|number| number.parse::<f64>().is_ok())
        {
            return Err(
                "invalid keep-within: \"m\" can mean minutes or months; use 180d, 12h or 90s",
            );
        }
        let seconds = parse_go_duration(text)
            .ok()
            .and_then(|time| NonZeroU64::new(time.as_secs()));
        retention.seconds =
            Some(seconds.ok_or("invalid keep-within: use a time such as 30d or 12h")?);
    }
    Ok(Some(retention))
}

/// Reads the options of a version from the query of an upload.
#[doc(hidden)]
pub fn read_options(query: &Query) -> Result<VersionOptions, String> {
    let mut options = VersionOptions::default();
    options.retention = parse_retention(
        query.get_all("keep").next(),
        query.get_all("keep-within").next(),
    )?;
    options.is_incomplete = query.bool("incomplete", false).map_err(|e| e.to_string())?;
    let follows = query.get_all("follows").next().map(str::parse).transpose();
    options.follows =
        follows.map_err(|_| "invalid follows: use the revision of the folder, or 0")?;
    query.get("message").clone_into(&mut options.message);
    check_message(&options.message)?;
    Ok(options)
}

/// Adds the parameters for [`read_options`] to a query.
#[doc(hidden)]
pub fn write_options(options: &VersionOptions, query: &mut Query) {
    query.push("message", &options.message);
    query.push("incomplete", options.is_incomplete);
    if let Some(number) = options.follows {
        query.push("follows", number);
    }
    if let Some(retention) = options.retention {
        write_retention(retention, query);
    }
}

/// Adds the parameters for [`parse_retention`] to a query.
#[doc(hidden)]
pub fn write_retention(retention: Retention, query: &mut Query) {
    match retention.count {
        Some(count) => query.push("keep", count),
        None if retention.seconds.is_none() => query.push("keep", "all"),
        None => {}
    }
    if let Some(seconds) = retention.seconds {
        query.push("keep-within", format!("{seconds}s"));
    }
}

/// Directory that has entered the mutable files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[doc(hidden)]
pub struct PlacedFiles {
    /// Path in `ipfs files`.
    pub path: String,
    /// Whether the path is from an earlier import, and clients have changed it since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_changed: bool,
}

impl PlacedFiles {
    #[must_use]
    pub fn new(path: String) -> Self {
        Self {
            path,
            is_changed: false,
        }
    }
}
