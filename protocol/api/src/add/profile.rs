//! Named sets of the options that decide the CIDs of an upload.

use std::{fmt, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AddParams, ImportTuning, Query};

/// Named options of IPIP-499, with which all programs compute the same CIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub enum CidProfile {
    /// CIDs of version 0 and chunks of 256 KiB, the defaults of Kubo.
    #[serde(rename = "unixfs-v0-2015")]
    UnixFsV0_2015,
    /// CIDs of version 1, raw chunks of 1 MiB, 1,024 links per block, and directories of up to 256 KiB per block.
    #[serde(rename = "unixfs-v1-2025")]
    UnixFsV1_2025,
}

/// Start of a chunker that also selects the directories of [`CidProfile::UnixFsV1_2025`]. [`AddParams`] cannot get a field,
/// and older peers reject this chunker, whereas they would ignore a parameter and compute other CIDs.
pub(super) const V1_2025_CHUNKER: &str = "unixfs-v1-2025:";

impl CidProfile {
    /// Name of the parameter that selects a profile. Its value `default` selects that of the peer, if it has one.
    pub const PARAMETER: &str = "cid-profile";

    /// Returns the parameters of an upload with this profile.
    #[must_use]
    pub fn params(self) -> AddParams {
        match self {
            Self::UnixFsV0_2015 => AddParams::default(),
            Self::UnixFsV1_2025 => AddParams {
                chunker: format!("{V1_2025_CHUNKER}size-1048576"),
                cid_version: 1,
                raw_leaves: true,
                tuning: ImportTuning {
                    file_links: Some(1024),
                    ..ImportTuning::default()
                },
                ..AddParams::default()
            },
        }
    }

    /// Makes this profile the default of a request. With `default`, it replaces the options that all clients send.
    #[doc(hidden)]
    pub fn set_as_default(self, query: &mut Query) {
        match query.get(Self::PARAMETER) {
            "" => {}
            "default" => ["chunker", "cid-version", "hash", "raw-leaves"]
                .into_iter()
                .for_each(|key| query.set(key, "")),
            _ => return,
        }
        query.set(Self::PARAMETER, self);
    }
}

impl fmt::Display for CidProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnixFsV0_2015 => "unixfs-v0-2015",
            Self::UnixFsV1_2025 => "unixfs-v1-2025",
        })
    }
}

impl FromStr for CidProfile {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::UnixFsV0_2015, Self::UnixFsV1_2025].into_iter();
        all.find(|profile| profile.to_string() == name)
            .ok_or("use unixfs-v1-2025 or unixfs-v0-2015")
    }
}
