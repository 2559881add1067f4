//! Hashes in the summary of a backup, which tell whether its files are the ones that were written.

use std::{
    io::{self, Read},
    sync::Arc,
};

use ipfs_cluster_protocol::api::{backup::RecordBackup, input::file_reader};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// Lines of a list as `backup` writes them: none is empty, and each ends with a line feed.
#[derive(Debug, Clone, Default)]
struct Lines {
    hasher: Sha256,
    count: u64,
    is_within_line: bool,
}

impl Lines {
    fn push(&mut self, text: &[u8]) {
        let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
        for part in text.split_inclusive(is_end) {
            let line = part.split(is_end).next().unwrap_or_default();
            self.hasher.update(line);
            self.is_within_line |= !line.is_empty();
            if line.len() < part.len() && std::mem::take(&mut self.is_within_line) {
                self.hasher.update(b"\n");
                self.count += 1;
            }
        }
    }
}

/// Hash of a list of pins that another thread can read. The encoding and the line ends of an editor do not change it.
#[derive(Debug, Default)]
pub struct ListHash(Arc<Mutex<Lines>>);

struct Reader<R>(R, Arc<Mutex<Lines>>);

impl ListHash {
    /// Returns a reader that decodes and hashes the list.
    pub fn reader<R: Read>(&self, input: R) -> impl Read + use<R> {
        Reader(file_reader(input), self.0.clone())
    }

    /// Returns the number of the complete lines so far, and the SHA-256 of all in hex.
    #[must_use]
    pub fn finish(&self) -> (u64, String) {
        let mut lines = self.0.lock().clone();
        let count = lines.count;
        lines.push(b"\n");
        (count, hex::encode(lines.hasher.finalize()))
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.lock().push(&buffer[..length]);
        Ok(length)
    }
}

/// Covers the records in any order, and the summary.
fn hash_records(backup: &RecordBackup) -> String {
    let (records, summary) = (backup.records.iter(), &backup.summary);
    let mut lines = Vec::from_iter(records.map(|it| [&it.kind, &it.about, &it.row]));
    lines.sort_unstable();
    let tenant = summary.tenant.as_deref().unwrap_or_default();
    let mut hasher = Sha256::new_with_prefix(format!(
        "{}\n{}\n{}\n{}\n{tenant}\n",
        summary.cluster, summary.index, summary.pins, summary.is_latest
    ));
    for text in lines.into_iter().flatten() {
        hasher.update(text);
        hasher.update(b"\n");
    }
    hex::encode(hasher.finalize())
}

/// Completes the summary before the records are written, with the number and the hash of the written pins.
pub fn complete(backup: &mut RecordBackup, pins: u64, pins_sha256: String) {
    let summary = &mut backup.summary;
    (summary.pins, summary.pins_sha256) = (pins, pins_sha256);
    summary.records = Some(backup.records.len() as u64);
    backup.summary.records_sha256 = hash_records(backup);
}

/// Returns whether the records differ from the written ones, or `None` if an earlier version has written no hash.
#[must_use]
pub fn has_other_records(backup: &RecordBackup) -> Option<bool> {
    let written = &backup.summary.records_sha256;
    (!written.is_empty()).then(|| *written != hash_records(backup))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editors_do_not_change_the_hash_of_a_list() {
        let hash = |file: &[u8]| {
            let (hash, (start, end)) = (ListHash::default(), file.split_at(file.len() / 2));
            io::copy(&mut hash.reader(start.chain(end)), &mut io::sink()).unwrap();
            hash.finish().1
        };
        let written = hex::encode(Sha256::digest("a b\nc\n"));
        let utf16 = "\u{feff}a b\r\nc\r\n".encode_utf16();
        let utf16 = Vec::from_iter(utf16.flat_map(u16::to_le_bytes));
        for file in [&b"a b\nc\n"[..], b"\xef\xbb\xbfa b\r\n\r\nc", &utf16] {
            assert_eq!(hash(file), written);
        }
        assert_ne!(hash(b"a b\nd\n"), written);
        assert_eq!(hash(b""), hex::encode(Sha256::digest("")));
    }
}
