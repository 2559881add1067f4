//! Lengths that the packs and shards of a partition have at least. A start that finds them needs no check of the pins.
//!
//! The file `manifest-<partition>` is a list of records: key, length and checksum, each with 8 bytes in big-endian order.
//! The first record counts those that were written with it. A later record replaces an earlier one with its key.
//!
//! A length rises after the blocks are durable, and falls before they are removed. So the loss of the last records
//! hides no loss of older blocks. The first record of a pack is durable before a pin relies on the pack.
//!
//! **Invariant:** the file is removed before damage changes the store, and returns when all pins are complete.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use ipfs_cluster_runtime::env::{Disk, DiskFile, OpenMode};
use parking_lot::Mutex;

use super::Damage;

const RECORD_BYTES: usize = 24;
/// Key of the first record. Files with the key `u64::MAX` lack [`Part::REMOVED`], and so count as invalid.
const HEADER: u64 = u64::MAX - 1;
/// Number of outdated records that a file can have in addition to one for each current record.
const OUTDATED_RECORDS_MAX: usize = 4096;
/// Maximum size of a file in bytes, which suffices for 300 TB in a store.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// Key of a pack or of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part(u64);

impl Part {
    /// Stands for all bytes that have left the packs, so that the sum of the packs never falls.
    const REMOVED: Self = Self(2 << 32);
    /// Has the highest number of a removed pack in the place of a length.
    const LAST_REMOVED: Self = Self(3 << 32);

    fn is_pack(self) -> bool {
        self.0 >> 32 == 0
    }

    pub(super) fn pack(number: u32) -> Self {
        Self(number.into())
    }

    pub(super) fn shard(name: &str) -> Self {
        Self(1 << 32 | checksum(name.as_bytes()))
    }
}

/// Manifest of one partition. Changes run on the executor of the partition.
pub(super) struct Manifest {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    damage: Arc<Damage>,
    state: Mutex<State>,
    /// Whether the state has a file. Readers need not wait for the disk.
    is_saved: AtomicBool,
    /// See [`WrittenBytes`](super::WrittenBytes).
    written: Arc<AtomicU64>,
}

#[derive(Default)]
struct State {
    /// Lengths in the file that the start has not compared yet.
    expected: BTreeMap<Part, u64>,
    lengths: BTreeMap<Part, u64>,
    /// Bytes of the present, expected and removed packs.
    written: u64,
    /// Part of `written` in packs that the file lacked. No pin of this file can have counted them.
    unlisted: u64,
    /// File, and the number of its records.
    file: Option<(Arc<dyn DiskFile>, usize)>,
}

fn pack_bytes(lengths: &BTreeMap<Part, u64>) -> u64 {
    let packs = lengths
        .iter()
        .filter(|(part, _)| part.is_pack() || **part == Part::REMOVED);
    packs.fold(0, |sum, (_, len)| sum.saturating_add(*len))
}

fn checksum(bytes: &[u8]) -> u64 {
    crc32fast::hash(bytes).into()
}

fn encode(key: u64, len: u64) -> Vec<u8> {
    let sum = checksum([key, len].map(u64::to_be_bytes).as_flattened());
    [key, len, sum].map(u64::to_be_bytes).concat()
}

fn decode(record: &[u8]) -> Option<(u64, u64)> {
    let (&[key, len, _], _) = record.as_chunks() else {
        return None;
    };
    let [key, len] = [key, len].map(u64::from_be_bytes);
    (encode(key, len) == record).then_some((key, len))
}

/// Returns the lengths and the number of valid records. Only the end of the file may be torn.
fn parse(bytes: &[u8]) -> Option<(BTreeMap<Part, u64>, usize)> {
    let mut records = bytes.chunks(RECORD_BYTES).map(decode);
    let (HEADER, required) = records.next()?? else {
        return None;
    };
    let (mut lengths, mut count) = (BTreeMap::new(), 1);
    while let Some(Some((key, len))) = records.next() {
        lengths.insert(Part(key), len);
        count += 1;
    }
    lengths.retain(|_, len| *len > 0);
    (count as u64 > required && records.all(|record| record.is_none())).then_some((lengths, count))
}

impl Manifest {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        damage: Arc<Damage>,
        written: Arc<AtomicU64>,
    ) -> Self {
        Self {
            disk,
            path,
            damage,
            state: Mutex::default(),
            is_saved: AtomicBool::new(false),
            written,
        }
    }

    /// Reads the file. Returns whether it is valid.
    pub(super) fn load(&self) -> bool {
        let parsed = self
            .disk
            .read(&self.path, FILE_BYTES_MAX)
            .ok()
            .and_then(|bytes| parse(&bytes));
        let (Some((mut expected, records)), Ok(file)) =
            (parsed, self.disk.open(&self.path, OpenMode::ReadWrite))
        else {
            // The file may be readable at the next start, and would then lack the changes of this process.
            self.discard();
            return false;
        };
        *self.state.lock() = State {
            written: pack_bytes(&expected),
            lengths: expected.split_off(&Part::REMOVED),
            expected,
            unlisted: 0,
            file: Some((file, records)),
        };
        self.is_saved.store(true, Ordering::Relaxed);
        true
    }

    pub(super) fn is_saved(&self) -> bool {
        self.is_saved.load(Ordering::Relaxed)
    }

    /// Records the length that a part has on the disk. Returns whether it has lost bytes.
    pub(super) fn compare(&self, part: Part, len: u64) -> bool {
        let [removed, last_removed] =
            [Part::REMOVED, Part::LAST_REMOVED].map(|part| self.get(part));
        let mut state = self.state.lock();
        let expected = state.expected.remove(&part).unwrap_or(0);
        let expected = *state.lengths.entry(part).or_insert(expected);
        // A crash or a backup has brought back a removed pack, whose bytes must not count twice.
        let returned = if expected == 0 && part.0 <= last_removed {
            len.min(removed)
        } else {
            0
        };
        state.written = state.written.saturating_sub(returned);
        if expected == 0 && part.is_pack() && state.file.is_some() {
            state.unlisted += len - returned;
        }
        drop(state);
        if len < expected {
            self.report_damage();
        }
        self.resize(part, len);
        if returned > 0 {
            self.record(Part::REMOVED, removed - returned);
        }
        len < expected
    }

    /// Reports damage if the pins were saved after more bytes than the packs account for. No write may precede this.
    pub(super) fn compare_with_pins(&self) {
        let (mut state, saved) = (self.state.lock(), self.written.load(Ordering::Relaxed));
        // Newer packs can outlast a restore of older ones, and must not make up for their bytes.
        let listed = state
            .written
            .saturating_sub(std::mem::take(&mut state.unlisted));
        let missing_bytes = saved.saturating_sub(state.written);
        state.written += missing_bytes;
        let written = state.written;
        drop(state);
        if listed < saved {
            if self.is_saved() {
                tracing::warn!("packs of IPFS node are older than its pins");
            }
            self.report_damage();
            self.add_removed(missing_bytes);
        }
        self.sync();
        self.written.fetch_max(written, Ordering::Relaxed);
    }

    /// Reports the parts that the start has not found.
    pub(super) fn finish_comparison(&self) {
        let missing = std::mem::take(&mut self.state.lock().expected);
        if !missing.is_empty() {
            tracing::warn!(
                missing = missing.len(),
                "packs or directories of blocks vanished while IPFS node was stopped"
            );
            self.report_damage();
        }
        self.add_removed(pack_bytes(&missing));
    }

    /// Records a length. It survives the end of the process, and after [`Self::sync`] also a loss of power.
    pub(super) fn set(&self, part: Part, len: u64) {
        let is_new_pack = part.is_pack() && len > 0 && self.get(part) == 0;
        self.resize(part, len);
        if is_new_pack {
            self.sync();
        }
        self.written
            .fetch_max(self.state.lock().written, Ordering::Relaxed);
    }

    fn resize(&self, part: Part, len: u64) {
        if part.is_pack() {
            let mut state = self.state.lock();
            let before = state.lengths.get(&part).copied().unwrap_or(0);
            state.written = state.written.saturating_add(len.saturating_sub(before));
            drop(state);
            if len == 0 && before > 0 {
                self.record(Part::LAST_REMOVED, part.0.max(self.get(Part::LAST_REMOVED)));
            }
            self.add_removed(before.saturating_sub(len));
        }
        self.record(part, len);
    }

    fn get(&self, part: Part) -> u64 {
        self.state.lock().lengths.get(&part).copied().unwrap_or(0)
    }

    /// Returns the highest number of a removed pack. New packs need higher ones.
    pub(super) fn last_removed(&self) -> u32 {
        self.get(Part::LAST_REMOVED) as u32
    }

    fn add_removed(&self, bytes: u64) {
        self.record(Part::REMOVED, self.get(Part::REMOVED).saturating_add(bytes));
    }

    fn record(&self, part: Part, len: u64) {
        let mut state = self.state.lock();
        let before = match len {
            0 => state.lengths.remove(&part),
            _ => state.lengths.insert(part, len),
        };
        let records_max = 2 * (state.lengths.len() + state.expected.len())
            + if self.disk.wants_small_files() {
                4
            } else {
                OUTDATED_RECORDS_MAX
            };
        let written = match &mut state.file {
            _ if before.unwrap_or(0) == len => Ok(()),
            None => Ok(()),
            Some((_, records)) if *records >= records_max => self.rewrite(&mut state),
            Some((file, records)) => file
                .write_at((*records * RECORD_BYTES) as u64, &encode(part.0, len))
                .map(|()| *records += 1),
        };
        drop(state);
        self.discard_after_error(written);
    }

    pub(super) fn sync(&self) {
        let synced = self
            .state
            .lock()
            .file
            .as_ref()
            .map_or(Ok(()), |(file, _)| file.sync());
        self.discard_after_error(synced);
    }

    /// Requests a check of all pins, also from the next process.
    pub(super) fn report_damage(&self) {
        self.damage.report();
        self.discard();
    }

    /// Removes the file, so that the next start checks all pins.
    pub(super) fn discard(&self) {
        self.state.lock().file = None;
        let dir = self.path.parent().unwrap_or(Path::new("."));
        let removed = self
            .disk
            .remove_file(&self.path)
            .and_then(|()| self.disk.sync_dir(dir));
        // While the damage lasts, `follow_damage` tries again.
        let remains = removed.is_err_and(|error| error.kind() != ErrorKind::NotFound);
        self.is_saved
            .store(remains && !self.damage.is_resolved(), Ordering::Relaxed);
    }

    /// Writes the file if all pins are complete, and removes it otherwise.
    pub(super) fn follow_damage(&self) {
        if !self.damage.is_resolved() {
            return self.discard();
        }
        let written = self.rewrite(&mut self.state.lock());
        self.discard_after_error(written);
    }

    fn rewrite(&self, state: &mut State) -> io::Result<()> {
        let count = state.lengths.len() + state.expected.len();
        let mut bytes = encode(HEADER, count as u64);
        bytes.extend(
            state
                .lengths
                .iter()
                .chain(&state.expected)
                .flat_map(|(part, len)| encode(part.0, *len)),
        );
        self.disk.write_atomic(&self.path, &bytes)?;
        state.file = Some((self.disk.open(&self.path, OpenMode::ReadWrite)?, count + 1));
        self.is_saved.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn discard_after_error(&self, written: io::Result<()>) {
        if let Err(error) = written {
            tracing::debug!(%error, "failed to write manifest of IPFS store");
            self.discard();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_appended_end_may_be_invalid() {
        let file = [
            encode(HEADER, 1),
            encode(1, 10),
            encode(1, 20),
            encode(1, 30),
        ]
        .concat();
        let length = |bytes: &[u8]| Some(parse(bytes)?.0[&Part::pack(1)]);
        assert_eq!(length(&file), Some(30));
        for at in 0..file.len() {
            let (mut flipped, record) = (file.clone(), at / RECORD_BYTES);
            flipped[at] ^= 1;
            assert_eq!(length(&flipped), [None, None, None, Some(20)][record]);
            assert_eq!(
                length(&file[..at]),
                [None, None, Some(10), Some(20)][record]
            );
        }
    }

    /// Returns whether a start trusts packs with these lengths, after the manifest has recorded some changes.
    fn is_whole(changes: &[(u32, u64)], saved_with_pins: u64, found: &[(u32, u64)]) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let open = |written: u64| {
            Manifest::new(
                ipfs_cluster_runtime::env::real::env().disk,
                dir.path().join("manifest"),
                Arc::default(),
                Arc::new(written.into()),
            )
        };
        let manifest = open(0);
        manifest.follow_damage();
        for (number, len) in changes {
            manifest.set(Part::pack(*number), *len);
        }
        let manifest = open(saved_with_pins);
        assert!(manifest.load());
        for (number, len) in found {
            manifest.compare(Part::pack(*number), *len);
        }
        manifest.compare_with_pins();
        manifest.finish_comparison();
        manifest.damage.is_resolved()
    }

    #[test]
    fn returned_pack_hides_no_lost_bytes() {
        let (changes, found) = ([(1, 10), (2, 100), (2, 0)], [(1, 10), (2, 100)]);
        assert!(is_whole(&changes, 110, &found));
        assert!(!is_whole(&changes, 111, &found));
    }

    #[test]
    fn newer_pack_hides_no_lost_bytes() {
        // A pin has extended the first pack to 20 bytes. Only the second pack outlasts the restore.
        assert!(!is_whole(&[(1, 10)], 20, &[(1, 10), (2, 100)]));
        // A loss of power takes only the last records of the manifest.
        assert!(is_whole(&[(1, 10)], 20, &[(1, 20), (2, 100)]));
    }
}
