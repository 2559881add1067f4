//! Records in a backup: tokens, websites, names and rules.
//!
//! A backup has one JSON object per line: the records, a summary, and then the pins. Files keep the
//! pins apart, because Go IPFS Cluster reads them.

use std::collections::BTreeMap;

use ipfs_cluster_core::{
    catalog::Catalog,
    codec::DecodeError,
    limited_token::LimitedToken,
    limits::ROW_BYTES_MAX,
    records::{
        Kind, Record,
        folder::{Folder, Retention},
    },
    stable_hash::StableHasher,
    state::ROW_FORMAT,
    tenant::Tenant,
    token::AccessToken,
    version::Version,
};
use multibase::Base;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::error::truncate_for_error;

/// Maximum number of records in a request.
pub const RECORDS_PER_REQUEST_MAX: usize = 1024;

/// Record in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SavedRecord {
    /// Kind of the record: `token`, `site`, `name`, `rule`, `version`, `tenant`, `limited token` or `catalog`.
    pub kind: String,
    /// Description for readers. A restore ignores it.
    #[serde(default)]
    pub about: String,
    /// Record as the state contains it, with a checksum, in base64.
    pub row: String,
}

fn checksum(kind: &str, row: &[u8]) -> [u8; 8] {
    let mut hasher = StableHasher::new(0);
    hasher.write(kind.as_bytes());
    hasher.write(row);
    hasher.finish().to_be_bytes()
}

impl SavedRecord {
    /// Converts a row of the state.
    pub fn new(kind: &Kind, row: &[u8]) -> Result<Self, DecodeError> {
        let of_folder;
        let mut row = row;
        if kind.noun == Folder::NOUN {
            let mut folder: Folder = ROW_FORMAT.decode(row, ROW_BYTES_MAX)?;
            folder.0.history.clear_revision();
            of_folder = ROW_FORMAT.encode(&folder);
            row = &of_folder;
        }
        let mut saved = Self {
            kind: kind.noun.to_owned(),
            about: kind.describe(row)?,
            row: Base::Base64Pad.encode([row, &checksum(kind.noun, row)].concat()),
        };
        // Unlike events, backups are only for administrators.
        let limited = || Some(saved.decode::<LimitedToken>()?.token);
        if let Some(token) = saved.decode::<AccessToken>().or_else(limited) {
            saved.about = format!("{} {}", token.name, saved.about);
        }
        Ok(saved)
    }

    /// Returns the row of the state. Fails if the record is damaged.
    pub fn bytes(&self) -> Result<Vec<u8>, String> {
        let bytes = Base::Base64Pad.decode(&self.row).unwrap_or_default();
        match bytes.split_last_chunk() {
            Some((row, sum)) if *sum == checksum(&self.kind, row) => Ok(row.to_vec()),
            _ => Err("the record is damaged".to_owned()),
        }
    }

    /// Returns the place of the kind in a restore. Records need those of lower ranks: versions their website,
    /// catalogs their name, and tokens, websites and names their tenant.
    #[must_use]
    pub fn restore_rank(&self) -> u8 {
        match self.kind.as_str() {
            AccessToken::NOUN => 0,
            Tenant::NOUN => 1,
            Version::NOUN | Catalog::NOUN => 3,
            LimitedToken::NOUN => 4,
            _ => 2,
        }
    }

    /// Returns the record if it is whole and of this kind.
    #[must_use]
    pub fn decode<R: Record>(&self) -> Option<R> {
        let bytes = (self.kind == R::NOUN).then(|| self.bytes().ok())??;
        ROW_FORMAT.decode(&bytes, ROW_BYTES_MAX).ok()
    }
}

/// Line that ends the records of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BackupSummary {
    /// ID of the cluster.
    pub cluster: String,
    /// Log index of the records and the pins.
    pub index: u64,
    /// Number of the pins.
    pub pins: u64,
    /// Whether a quorum has confirmed that the backup contains all acknowledged writes.
    pub is_latest: bool,
    /// SHA-256 of the file with the pins, in hex. The client adds it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub pins_sha256: String,
    /// Number of the records in the file. The client adds it since version 0.5.0.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub records: Option<u64>,
    /// SHA-256 of these records in any order, in hex.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(skip)]
    pub records_sha256: String,
    /// Tenant whose part the files have. The client adds it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub tenant: Option<String>,
}

impl BackupSummary {
    /// Creates a summary.
    #[must_use]
    pub fn new(cluster: String, index: u64, pins: u64, is_latest: bool) -> Self {
        Self {
            cluster,
            index,
            pins,
            is_latest,
            pins_sha256: String::new(),
            records: None,
            records_sha256: String::new(),
            tenant: None,
        }
    }
}

/// Line of a backup before its pins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[non_exhaustive]
pub enum RecordLine {
    /// Record of any kind.
    Record(SavedRecord),
    /// End of the records.
    Summary(BackupSummary),
}

/// Records of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordBackup {
    /// Records in the order of their kinds and keys.
    pub records: Vec<SavedRecord>,
    /// Origin of the records.
    pub summary: BackupSummary,
}

impl RecordBackup {
    /// Creates a backup that has only pins.
    #[must_use]
    pub fn without_records(summary: BackupSummary) -> Self {
        let records = Vec::new();
        Self { records, summary }
    }

    /// Parses and checks the lines. An operator may have deleted some of the records.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let (mut records, mut summary) = (Vec::new(), None);
        let lines = text.split(|byte| *byte == b'\n').zip(1..);
        for (line, number) in lines.filter(|(line, _)| !line.trim_ascii().is_empty()) {
            match serde_json::from_slice(line) {
                Ok(RecordLine::Record(record)) => {
                    record.bytes().map_err(|e| format!("line {number}: {e}"))?;
                    records.push(record);
                }
                Ok(RecordLine::Summary(found)) if summary.is_none() => summary = Some(found),
                Ok(_) => return Err(format!("line {number}: the file contains two backups")),
                Err(_) => {
                    let line = String::from_utf8_lossy(line);
                    let line = truncate_for_error(line.trim());
                    return Err(format!(
                        "line {number} is not a record of a backup: {line:?}"
                    ));
                }
            }
        }
        let summary = summary.ok_or("the file is cut off: its last line is missing")?;
        Ok(Self { records, summary })
    }

    /// Returns the lines.
    #[must_use]
    pub fn to_lines(&self) -> String {
        let records = self.records.iter().map(serde_json::to_string);
        let lines = records.chain([serde_json::to_string(&self.summary)]);
        lines.map(|line| line.unwrap_or_default() + "\n").collect()
    }

    /// Returns the records of a kind.
    #[must_use]
    pub fn of_kind<R: Record>(&self) -> Vec<R> {
        self.records
            .iter()
            .filter_map(SavedRecord::decode)
            .collect()
    }
}

/// Options of a restore. By default, it only adds missing records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Whether websites with another target get the one in the backup.
    pub overwrite: bool,
    /// Whether the peer only reports the changes.
    pub dry_run: bool,
    /// Whether missing tokens return although they may have been revoked. Otherwise only another
    /// cluster without tokens gets them, in one request.
    pub revoked_tokens: bool,
}

/// Request to restore records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RestoreRequest {
    /// ID of the cluster that made the backup.
    pub cluster: String,
    /// At most 1024 records.
    pub records: Vec<SavedRecord>,
    /// Records of the folders whose versions are among `records`. They only prove the history of these versions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub folders: Vec<SavedRecord>,
    /// Options of the restore.
    #[serde(flatten)]
    pub options: RestoreOptions,
}

/// Start of a restore. The overview warns until its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[doc(hidden)]
pub struct RestoreStart {
    /// Text of 1 to 128 bytes that each repetition of the restore uses again.
    pub id: String,
    /// Description of the backup for the overview, such as its path. At most 512 bytes.
    pub backup: String,
}

impl RestoreStart {
    /// Creates a request.
    #[must_use]
    pub fn new(id: String, backup: String) -> Self {
        Self { id, backup }
    }
}

/// Result of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RestoreResult {
    /// Numbers of the changed records, by kind.
    pub restored: BTreeMap<String, u64>,
    /// Names of the missing tokens that may have been revoked, and stay missing.
    pub revoked_tokens: Vec<String>,
    /// Records that the cluster has rejected, with causes and next steps.
    pub errors: Vec<String>,
    /// Folders that get versions, by their keys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub folders: BTreeMap<String, RestoredFolder>,
}

/// Folder that gets versions from a restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RestoredFolder {
    /// Retention after the restore.
    pub retention: Retention,
    /// Number of the versions that the folder has.
    pub versions: u64,
    /// Number of the further versions that it would get, after a dry run.
    pub planned: u64,
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_core::site::Site;

    use super::*;

    fn backup() -> RecordBackup {
        let site = Site {
            host: "a.test".to_owned(),
            target: "/ipns/b.test".to_owned(),
            ..Site::default()
        };
        let kind = Kind::named("site").unwrap();
        RecordBackup {
            records: vec![SavedRecord::new(kind, &ROW_FORMAT.encode(&site)).unwrap()],
            summary: BackupSummary::new("c1".to_owned(), 7, 2, true),
        }
    }

    #[test]
    fn lines_survive_other_line_ends_and_order() {
        let text = backup().to_lines();
        let reversed: Vec<&str> = text.lines().rev().collect();
        for text in [
            text.clone(),
            text.replace('\n', "\r\n\r\n"),
            reversed.join("\n"),
        ] {
            assert_eq!(RecordBackup::parse(text.as_bytes()), Ok(backup()));
        }
        assert_eq!(backup().of_kind::<Site>()[0].target, "/ipns/b.test");
    }

    #[test]
    fn damaged_or_cut_file_names_its_fault() {
        let text = backup().to_lines();
        let error = |text: &str| RecordBackup::parse(text.as_bytes()).unwrap_err();
        assert!(error(text.lines().next().unwrap()).contains("cut off"));
        assert!(error(&text[..text.len() - 3]).starts_with("line 2 is not"));
        assert!(error(&text.repeat(2)).contains("two backups"));
        let flipped = text.replace("\"row\":\"A", "\"row\":\"B");
        assert_eq!(error(&flipped), "line 1: the record is damaged");
    }
}
