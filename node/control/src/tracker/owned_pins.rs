//! Records which pins on the IPFS node belong to the cluster.
//!
//! The cluster owns a pin that did not exist on the node when the cluster ordered it. The tracker
//! never removes other pins.
//!
//! The tracker records a pin durably before the IPFS node pins it. If the file is lost, every pin
//! on the node counts as foreign. The node may then keep pins for too long, but never loses a
//! foreign pin.
//!
//! The file has a header with the cluster ID and records of 10 bytes. A record contains the
//! operation (1 adds a pin, 0 removes it), the seq in big-endian order and a checksum. A crash can
//! damage the end of the file, and the next write replaces this end. After damage in another place,
//! only the records behind it count, because the damaged record may have removed any earlier pin.
//! The log reports this damage.

use std::{
    collections::BTreeMap,
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_protocol::{
    id::{ClusterId, PinSeq},
    limits::OWNED_PINS_BYTES_MAX,
};
use ipfs_cluster_runtime::env::{Disk, DiskFile, Env, OpenMode, SerialExecutor};
use parking_lot::Mutex;
use roaring::RoaringTreemap;

const MAGIC: &[u8; 8] = b"ipfclgr1";
const HEADER: usize = 8 + 16;
const RECORD: usize = 10;
/// Number of records above which a start compacts the file, if most of them are obsolete.
const COMPACTION_RECORDS_MIN: u64 = 4096;

/// Durable set of the owned pins. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct OwnedPins(Arc<Inner>);

struct Inner {
    executor: SerialExecutor,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// None after a failure, because a later sync of the same descriptor can succeed without the
    /// lost data.
    file: Mutex<Option<Arc<dyn DiskFile>>>,
    entries: Mutex<Entries>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, entries) = (&self.path, &self.entries);
        f.debug_struct("Inner")
            .field("path", path)
            .field("entries", entries)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Entries {
    pins: RoaringTreemap,
    /// Changes that may not be durable yet: true adds the pin, false removes it. After a failed
    /// sync, the next write repeats all of them.
    unsynced: BTreeMap<PinSeq, bool>,
    /// Length of the durable part of the file. While the file is read, without the header.
    synced_len: u64,
}

impl OwnedPins {
    /// Opens the file of a cluster. Replaces the file of another cluster.
    pub(super) async fn open(env: &Env, path: PathBuf, cluster: ClusterId) -> io::Result<Self> {
        let executor = env.executors.serial_executor("owned-pins");
        let (disk, file_path) = (env.disk.clone(), path.clone());
        let opened = executor.run(move || open(&*disk, &file_path, cluster));
        let (file, entries) = opened.await??;
        Ok(Self(Arc::new(Inner {
            executor,
            disk: env.disk.clone(),
            path,
            file: Mutex::new(Some(file)),
            entries: Mutex::new(entries),
        })))
    }

    /// Returns whether the pin on the IPFS node belongs to the cluster.
    pub(super) fn contains(&self, seq: PinSeq) -> bool {
        self.0.entries.lock().pins.contains(seq.0)
    }

    pub(super) fn all(&self) -> RoaringTreemap {
        self.0.entries.lock().pins.clone()
    }

    /// Adds a pin durably. Concurrent calls share a sync. After an error, the set does not contain
    /// the pin.
    pub(super) async fn insert(&self, seq: PinSeq) -> io::Result<()> {
        {
            let mut entries = self.0.entries.lock();
            if entries.pins.insert(seq.0) {
                entries.unsynced.insert(seq, true);
            }
        }
        let synced = self.sync().await;
        if synced.is_err() {
            self.remove(seq);
        }
        synced
    }

    /// Removes a pin. The pin may return after a crash.
    pub(super) fn remove(&self, seq: PinSeq) {
        let mut entries = self.0.entries.lock();
        if entries.pins.remove(seq.0) {
            entries.unsynced.insert(seq, false);
        }
    }

    /// Removes a pin durably. Later pins of its CID on the IPFS node are then foreign.
    pub(super) async fn remove_durably(&self, seq: PinSeq) -> io::Result<()> {
        self.remove(seq);
        let is_unsynced = self.0.entries.lock().unsynced.contains_key(&seq);
        if is_unsynced {
            self.sync().await
        } else {
            Ok(())
        }
    }

    async fn sync(&self) -> io::Result<()> {
        let inner = self.0.clone();
        self.0.executor.run(move || inner.write()).await?
    }
}

impl Inner {
    /// Writes the pending records. Runs in the executor, so only one call runs at a time.
    fn write(&self) -> io::Result<()> {
        let (pending, at) = {
            let entries = self.entries.lock();
            (entries.unsynced.clone(), entries.synced_len)
        };
        if pending.is_empty() {
            return Ok(());
        }
        let records: Vec<u8> = pending
            .iter()
            .flat_map(|(seq, owned)| record(*seq, *owned))
            .collect();
        let file = self.file.lock().take();
        let file = match file {
            Some(file) => file,
            None => self.disk.open(&self.path, OpenMode::ReadWrite)?,
        };
        file.write_at(at, &records)?;
        file.sync()?;
        *self.file.lock() = Some(file);
        let mut entries = self.entries.lock();
        entries.synced_len += records.len() as u64;
        entries
            .unsynced
            .retain(|seq, owned| pending.get(seq) != Some(owned));
        Ok(())
    }
}

/// Returns whether the cluster owns a pin on the IPFS node, according to the file of a stopped peer.
pub fn owns_pins(disk: &dyn Disk, path: &Path) -> bool {
    let bytes = disk.read(path, OWNED_PINS_BYTES_MAX).unwrap_or_default();
    let mut entries = Entries::default();
    read(bytes.get(HEADER..).unwrap_or_default(), &mut entries);
    !entries.pins.is_empty()
}

fn record(seq: PinSeq, owned: bool) -> [u8; RECORD] {
    let mut record = [0; RECORD];
    record[0] = u8::from(owned);
    record[1..9].copy_from_slice(&seq.0.to_be_bytes());
    record[9] = checksum(&record[..9]);
    record
}

fn checksum(bytes: &[u8]) -> u8 {
    bytes.iter().fold(0x5a, |sum: u8, byte| {
        sum.rotate_left(3) ^ byte.wrapping_mul(31)
    })
}

fn header(cluster: ClusterId) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    header[..8].copy_from_slice(MAGIC);
    header[8..].copy_from_slice(&cluster.0);
    header
}

fn open(
    disk: &dyn Disk,
    path: &Path,
    cluster: ClusterId,
) -> io::Result<(Arc<dyn DiskFile>, Entries)> {
    let bytes = if disk.exists(path) {
        disk.read(path, OWNED_PINS_BYTES_MAX)?
    } else {
        Vec::new()
    };
    let header = header(cluster);
    let mut entries = Entries::default();
    let mut damaged = false;
    if let Some(records) = bytes.strip_prefix(&header) {
        damaged = read(records, &mut entries);
    }
    if damaged || !(bytes.is_empty() || bytes.starts_with(&header)) {
        tracing::warn!(
            path = %path.display(),
            hint = "the cluster does not unpin the missing pins from the IPFS node; remove them \
                    there manually",
            "list of owned pins is damaged or belongs to another cluster"
        );
    }
    let records = entries.synced_len / RECORD as u64;
    if !bytes.starts_with(&header) || records > COMPACTION_RECORDS_MIN.max(4 * entries.pins.len()) {
        let mut fresh = header.to_vec();
        for seq in &entries.pins {
            fresh.extend_from_slice(&record(PinSeq(seq), true));
        }
        disk.write_atomic(path, &fresh)?;
        entries.synced_len = fresh.len() as u64;
    } else {
        entries.synced_len += HEADER as u64;
    }
    let file = disk.open(path, OpenMode::ReadWrite)?;
    // Records behind a damaged one must not become valid later.
    file.set_len(entries.synced_len)?;
    file.sync()?;
    Ok((file, entries))
}

/// Reads the records. Returns whether a damaged record precedes valid ones.
fn read(records: &[u8], entries: &mut Entries) -> bool {
    let mut damaged = false;
    // Set within a series of damaged records. True if one of them is empty, as after a crash during
    // a write.
    let mut gap: Option<bool> = None;
    for (n, record) in (1..).zip(records.chunks_exact(RECORD)) {
        let Some((op, seq)) = parse(record) else {
            let is_empty = record.iter().all(|byte| *byte == 0);
            gap = Some(is_empty || gap.unwrap_or(false));
            continue;
        };
        match gap.take() {
            Some(true) => return damaged,
            Some(false) => {
                entries.pins.clear();
                damaged = true;
            }
            None => {}
        }
        if op == 1 {
            entries.pins.insert(seq);
        } else {
            entries.pins.remove(seq);
        }
        entries.synced_len = n * RECORD as u64;
    }
    damaged
}

/// Parses a record. Returns `None` if the record is damaged.
fn parse(record: &[u8]) -> Option<(u8, u64)> {
    let (body, sum) = record.split_at_checked(RECORD - 1)?;
    let (op, seq) = body.split_first()?;
    let seq = <[u8; 8]>::try_from(seq).ok()?;
    (sum == [checksum(body)] && *op <= 1).then_some((*op, u64::from_be_bytes(seq)))
}
