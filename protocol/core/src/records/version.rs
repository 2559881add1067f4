//! Versions of websites and folders. The commands of the sites create and remove them.

use serde::{Deserialize, Serialize};

use super::{CommandError, Record, Rows, folder::split_key};
use crate::{command::LEVEL_CLAIMS, limits::VERSIONS_MAX, time::Timestamp};

/// Target that a website has or had.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Version {
    /// Host name of the website.
    #[serde(rename = "h")]
    pub host: String,
    /// Number within the website, starting at 1.
    #[serde(rename = "n")]
    pub number: u64,
    /// Content, as in [`Site::target`](super::site::Site::target).
    #[serde(rename = "t")]
    pub target: String,
    /// Time of the deployment.
    #[serde(rename = "a")]
    pub deployed_at: Timestamp,
    /// Token or user that deployed. Empty without a login.
    #[serde(rename = "b", default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Tenant of the website, so that a restore cannot put the version into that of another owner.
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Text of the client. The following fields are only for folders.
    #[serde(rename = "m", default, skip_serializing_if = "String::is_empty")]
    #[doc(hidden)]
    pub message: String,
    /// Time at which a later version followed.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub replaced_at: Option<Timestamp>,
    /// Whether the client could not read some files.
    #[serde(rename = "i", default, skip_serializing_if = "std::ops::Not::not")]
    #[doc(hidden)]
    pub is_incomplete: bool,
    /// Start of the [branch](super::folder::Branch) in which the version was saved.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub begun_at: Option<Timestamp>,
}

/// Returns the key of a version. The versions of a host are adjacent and ordered by their numbers.
pub(crate) fn version_key(host: &str, number: u64) -> Vec<u8> {
    [host.as_bytes(), &[0], &number.to_be_bytes()].concat()
}

impl Record for Version {
    const NOUN: &str = "version";
    const LEVEL: u32 = LEVEL_CLAIMS;
    const ROWS_MAX: usize = VERSIONS_MAX;

    /// Host name. A website has many versions, so [`Record::row_key`] adds the number.
    type Key = String;
    /// Version of a backup.
    type Change = Self;
    type Mirror = ();

    fn key(&self) -> &String {
        &self.host
    }

    fn row_key(&self) -> Vec<u8> {
        version_key(&self.host, self.number)
    }

    fn apply(rows: &mut Rows<'_, Self>, version: Self) -> Result<(), CommandError> {
        rows.put(version);
        Ok(())
    }

    fn describe(&self) -> String {
        format!(
            "{} of {}: {}",
            self.number,
            self.host.trim_start_matches('/'),
            self.target
        )
    }

    /// The restore of a website creates its live version with the time of the restore.
    fn restore(self, current: Option<Self>, _: bool) -> Vec<Self> {
        let is_due = |now: Self| match now.target == self.target {
            true => now.deployed_at > self.deployed_at,
            // The state machine names the conflict.
            false => split_key(&self.host).is_some(),
        };
        Vec::from_iter(current.is_none_or(is_due).then_some(self))
    }
}
