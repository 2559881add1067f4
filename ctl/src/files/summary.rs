//! Hashes in the summary of a backup, which tell whether its files are the ones that were written.

use ipfs_cluster_protocol::api::backup::{RecordBackup, SavedRecord};
use sha2::{Digest, Sha256};

/// Ignores the order and the descriptions, which a restore ignores, too.
fn hash_records(records: &[SavedRecord]) -> String {
    let mut rows = Vec::from_iter(records.iter().map(|record| (&record.kind, &record.row)));
    rows.sort_unstable();
    let mut hasher = Sha256::new();
    for (kind, row) in rows {
        hasher.update(format!("{kind}\n{row}\n"));
    }
    hex::encode(hasher.finalize())
}

/// Completes the summary before the records are written, with the number and the hash of the written pins.
pub fn complete(backup: &mut RecordBackup, pins: u64, pins_sha256: String) {
    let summary = &mut backup.summary;
    (summary.pins, summary.pins_sha256) = (pins, pins_sha256);
    summary.records = Some(backup.records.len() as u64);
    summary.records_sha256 = hash_records(&backup.records);
}

/// Returns whether the records differ from the written ones, or `None` if an earlier version has written no hash.
#[must_use]
pub fn has_other_records(backup: &RecordBackup) -> Option<bool> {
    let written = &backup.summary.records_sha256;
    (!written.is_empty()).then(|| *written != hash_records(&backup.records))
}
