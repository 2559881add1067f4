//! Block store: durable blocks, verified on every read.
//!
//! Blocks share files ([`packs`]). Earlier formats also had [`files`] for single blocks, which stay in place.
//!
//! Each [`Partition`] writes its share of the blocks on its own executor, so several syncs run at
//! the same time. [`readers`] have separate executors and never wait for a sync.

mod count;
mod damage;
mod files;
mod garbage;
mod hashing;
mod leaves;
mod lookup;
mod manifest;
mod packs;
mod readers;
mod scan;
mod space;
#[cfg(test)]
mod tests;
mod verified;
mod write_errors;
mod writes;
mod written;

use std::{
    fmt,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::{
        hash::{inline_data, verify},
        links::{LinksError, links},
    },
    id::Cid,
};
use ipfs_cluster_runtime::{
    client_load::ClientLoad,
    env::{Env, ExecutorClosed, SerialExecutor},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use self::{
    files::{BlockFiles, DirectoryState},
    garbage::GarbageEstimate,
    leaves::LeafCache,
    manifest::Manifest,
    packs::Packs,
    readers::{Reader, Readers},
    verified::VerifiedBlocks,
    writes::QueuedWrite,
};
use super::gc_guard::{GcGuard, cid_key};
use crate::IpfsError;

pub(super) use self::{
    damage::Damage,
    scan::BlockGroup,
    write_errors::WriteErrors,
    written::{WrittenBytes, WrittenCounts},
};

/// Number of partitions. The value is part of the disk format, see `packs/<partition>`.
const PARTITIONS: usize = 4;

/// Maximum number of attempts of an operation that meets a changed pack or a damaged index.
const LOOKUPS_MAX: usize = 3;
const LOADING: &str = "the index is being built from the packs";
/// `ENOMEM`, `ENFILE` and `EMFILE`, which have the same numbers on Linux and macOS.
const MACHINE_LIMITS: [i32; 3] = [12, 23, 24];
/// Time for which the store reports no free space after the disk was full.
const DISK_FULL_PAUSE: Duration = Duration::from_secs(60);

/// Handle of the store. Cheap to clone.
#[derive(Clone)]
pub(super) struct BlockStore(Arc<BlockStoreShared>);

struct BlockStoreShared {
    files: BlockFiles,
    partitions: Vec<Arc<Partition>>,
    readers: Readers,
    opened_at: Instant,
    client_load: Arc<ClientLoad>,
    /// Size of the blocks outside of packs that are counted so far.
    file_bytes: AtomicU64,
    storage_max: u64,
    /// See [`BlockStore::storage_max`].
    usable_bytes: AtomicU64,
    gc_guard: GcGuard,
    garbage: GarbageEstimate,
    leaves: LeafCache,
    verified: VerifiedBlocks,
    /// Number of blocks that were removed since the start.
    removals: AtomicU64,
    /// Time of the last write that failed because the disk was full, until another write succeeds.
    disk_full_since: Mutex<Option<Instant>>,
    write_errors: WriteErrors,
    /// Notified after blocks were stored.
    grown: Notify,
    /// Whether all blocks of earlier processes are counted and durable.
    counted: watch::Sender<bool>,
    written: WrittenBytes,
    damage: Arc<Damage>,
}

/// Share of the blocks, with the executor that writes them.
struct Partition {
    executor: SerialExecutor,
    directories: Mutex<DirectoryState>,
    manifest: Arc<Manifest>,
    /// Number of the packs at the start, and of those that the index still lacks.
    listed_packs: AtomicUsize,
    unread_packs: AtomicUsize,
    packs: Packs,
    queued: Mutex<Option<QueuedWrite>>,
}

impl fmt::Debug for BlockStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlockStore").finish_non_exhaustive()
    }
}

impl BlockStore {
    /// Opens the store in a directory. The caller must also run [`Self::count_blocks_with_retry`],
    /// because all lookups and writes wait for its index.
    pub(super) async fn open(root: PathBuf, max: u64, env: &Env) -> Result<Self, StoreError> {
        let files = BlockFiles::new(env.disk.clone(), root);
        let damage = Arc::<Damage>::default();
        let written = WrittenBytes::default();
        let partitions = (0..PARTITIONS).map(|n| {
            let manifest = Arc::new(Manifest::new(
                env.disk.clone(),
                files.manifest(n),
                damage.clone(),
                written.0[n].clone(),
            ));
            Arc::new(Partition {
                executor: env.executors.serial_executor(&format!("ipfs-write-{n}")),
                directories: Mutex::new(DirectoryState::new(manifest.clone())),
                packs: Packs::new(
                    env.disk.clone(),
                    files.packs(n),
                    files.index(n),
                    damage.clone(),
                    manifest.clone(),
                ),
                manifest,
                queued: Mutex::default(),
                listed_packs: AtomicUsize::new(0),
                unread_packs: AtomicUsize::new(0),
            })
        });
        let store = Self(Arc::new(BlockStoreShared {
            partitions: partitions.collect(),
            files,
            readers: Readers::new(env.executors.clone()),
            file_bytes: AtomicU64::new(0),
            storage_max: max,
            opened_at: Instant::now(),
            usable_bytes: AtomicU64::new(max),
            gc_guard: GcGuard::default(),
            client_load: Arc::default(),
            garbage: GarbageEstimate::default(),
            leaves: LeafCache::default(),
            verified: VerifiedBlocks::default(),
            removals: AtomicU64::new(0),
            disk_full_since: Mutex::default(),
            write_errors: WriteErrors::default(),
            grown: Notify::new(),
            counted: watch::channel(false).0,
            written,
            damage,
        }));
        let shared = store.0.clone();
        store
            .0
            .readers
            .run(Reader::Client, move || shared.prepare())
            .await??;
        Ok(store)
    }

    /// Returns the size of all blocks in bytes. Waits until they are counted.
    pub(super) async fn used_bytes(&self) -> Result<u64, StoreError> {
        self.wait_until_counted().await?;
        self.wait_until_indexed().await;
        Ok(self.0.used_bytes())
    }

    /// Waits until blocks were stored after the last call.
    pub(super) async fn wait_for_growth(&self) {
        self.0.grown.notified().await;
    }

    /// Returns whether a block has no links, and arrived or was hashed within the last hour.
    pub(super) fn is_recent_leaf(&self, cid: &Cid) -> bool {
        self.0.leaves.is_recent(cid)
    }

    /// Returns whether lookups no longer wait for the start.
    pub(super) fn is_indexed(&self) -> bool {
        self.0
            .partitions
            .iter()
            .all(|partition| *partition.packs.loaded().borrow())
    }

    pub(super) fn is_known_missing(&self, cid: &Cid) -> bool {
        self.0.is_missing(cid)
    }

    pub(super) fn removals(&self) -> u64 {
        self.0.removals.load(Ordering::Acquire)
    }

    pub(super) fn client_load(&self) -> &Arc<ClientLoad> {
        &self.0.client_load
    }

    pub(super) fn garbage(&self) -> &GarbageEstimate {
        &self.0.garbage
    }

    pub(super) fn gc_guard(&self) -> &GcGuard {
        &self.0.gc_guard
    }

    pub(super) fn written(&self) -> WrittenBytes {
        self.0.written.clone()
    }

    pub(super) fn damage(&self) -> &Arc<Damage> {
        &self.0.damage
    }

    /// Returns a block, or `None` if it does not exist. A corrupt block is moved to `corrupt/` and
    /// returns an error.
    pub(super) async fn get(&self, cid: &Cid) -> Result<Option<Bytes>, StoreError> {
        self.get_checked(cid, Reader::Upkeep, |_, cid, data| {
            verify(cid, data).is_ok()
        })
        .await
    }

    /// Returns a block like [`Self::get`]. Repeated reads are faster, see [`verified`].
    pub(super) async fn get_for_client(&self, cid: &Cid) -> Result<Option<Bytes>, StoreError> {
        let started_at = Instant::now();
        let block = self
            .get_checked(cid, Reader::Client, VerifiedBlocks::is_valid)
            .await;
        self.0.client_load.add(started_at.elapsed());
        block
    }

    async fn get_checked(
        &self,
        cid: &Cid,
        reader: Reader,
        check: fn(&VerifiedBlocks, &Cid, &[u8]) -> bool,
    ) -> Result<Option<Bytes>, StoreError> {
        if let Some(data) = inline_data(cid) {
            return Ok(Some(Bytes::copy_from_slice(data)));
        }
        let cid = *cid;
        let read = self.with_index(reader, move |store| {
            let data = store.read(&cid)?;
            let is_valid = data
                .as_ref()
                .is_none_or(|d| check(&store.verified, &cid, d));
            Ok::<_, StoreError>(is_valid.then_some(data))
        });
        match read.await? {
            Some(data) => Ok(data),
            None => self.quarantine(cid).await,
        }
    }

    /// Reads the first blocks of a list, up to this size and at least one, for a receiver that hashes
    /// them. An unreadable block counts as missing.
    pub(super) async fn read_unchecked(
        &self,
        cids: Vec<Cid>,
        bytes_max: usize,
    ) -> Vec<Option<Bytes>> {
        let count = cids.len();
        match self
            .with_index(Reader::Upkeep, move |store| {
                store.read_batch(&cids, bytes_max)
            })
            .await
        {
            Ok(blocks) => blocks
                .into_iter()
                .map(|(_, read)| read.ok().flatten())
                .collect(),
            Err(_) => vec![None; count],
        }
    }

    /// Returns whether the store has ever found a block corrupt.
    pub(super) async fn was_corrupt(&self, cid: Cid) -> bool {
        let files = self.0.files.clone();
        let found = self
            .0
            .readers
            .run(Reader::Client, move || files.is_quarantined(&cid));
        found.await.unwrap_or(false)
    }

    /// Returns the links of a stored block.
    pub(super) async fn links(&self, cid: &Cid) -> Result<Vec<Cid>, IpfsError> {
        let block = self.get(cid).await?;
        let block = block.ok_or_else(|| IpfsError::NotFound(format!("block {cid} is missing")))?;
        match links(cid, &block) {
            Ok(links) => Ok(links),
            // The node cannot pin blocks below such a block.
            Err(LinksError::Codec(_)) => Ok(vec![]),
            Err(error) => Err(IpfsError::Rejected(format!("{cid}: {error}"))),
        }
    }

    /// Removes a block, as a damaged disk would.
    pub(super) fn simulate_loss(&self, cid: &Cid) {
        let Some(key) = cid_key(cid) else { return };
        let (cid, len) = (*cid, 0);
        let block = files::StoredBlock {
            key,
            cid,
            len,
            offset: 0,
        };
        let partition = &self.0.partitions[self.0.partition(&cid)];
        if let Ok(Some(at)) = partition.packs.find(&key) {
            partition.packs.remove(at.pack, &at.block(key, cid));
        }
        let _ = self
            .0
            .files
            .remove(&mut partition.directories.lock(), &block);
    }
}

impl BlockStoreShared {
    /// Returns the partition that owns a block.
    fn partition(&self, cid: &Cid) -> usize {
        partition_of(&files::shard_and_name(cid).0)
    }

    fn used_bytes(&self) -> u64 {
        self.partitions
            .iter()
            .map(|partition| partition.packs.block_bytes())
            .sum::<u64>()
            + self.file_bytes.load(Ordering::Relaxed)
    }

    fn count_removal(&self, bytes: u64, is_file: bool) {
        self.removals.fetch_add(1, Ordering::Release);
        self.garbage.subtract(bytes);
        let subtract = |used: u64| is_file.then(|| used.saturating_sub(bytes));
        let order = Ordering::Relaxed;
        let _ = self.file_bytes.fetch_update(order, order, subtract);
    }
}

/// Returns the partition that owns a shard.
fn partition_of(shard: &str) -> usize {
    shard.bytes().map(usize::from).sum::<usize>() % PARTITIONS
}

/// Error of the block store or of the pins.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The disk returned an error.
    #[error("{}: {text}", path.display())]
    Io {
        /// File or directory.
        path: PathBuf,
        /// Message of the operating system.
        text: String,
    },
    /// The disk is full.
    #[error(
        "{} ({}: {text}); free some space, because this peer accepts no new pins; {}", ipfs_cluster_protocol::api::failure::STORE_DISK_FULL, path.display(), crate::FREE_TRASH
    )]
    DiskFull {
        /// File that was being written.
        path: PathBuf,
        /// Message of the operating system.
        text: String,
    },
    /// The store reached its configured maximum size.
    #[error(
        "the IPFS store is full: {used} of {max} bytes used, {incoming} more needed; raise {}, or set \
         it to 0 to use the whole disk, or {}",
        super::STORAGE_LIMIT_KEY,
        crate::FREE_TRASH
    )]
    StorageMaxReached {
        /// Used bytes.
        used: u64,
        /// Configured maximum in bytes.
        max: u64,
        /// Size of the new blocks in bytes.
        incoming: u64,
    },
    /// The content of a block has changed on the disk.
    #[error("block {cid} was corrupt in {} and was moved to the directory \"corrupt\"", path.display())]
    Corrupt {
        /// CID of the block.
        cid: Cid,
        /// File that contained the block.
        path: PathBuf,
    },
    /// A file with the pins is damaged.
    #[error(
        "{} is damaged: {reason}; restore the file, or remove it: the peer then pins the content of \
         the cluster again, and other pins in the file are lost",
        path.display()
    )]
    DamagedPins {
        /// File with pins.
        path: PathBuf,
        /// Cause of the error.
        reason: String,
    },
    /// The node is shutting down.
    #[error("the IPFS store is closed")]
    Closed,
}

impl From<ExecutorClosed> for StoreError {
    fn from(_: ExecutorClosed) -> Self {
        Self::Closed
    }
}

impl From<StoreError> for IpfsError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Closed => Self::Unreachable(error.to_string()),
            _ if error.is_transient() => Self::Unreachable(error.to_string()),
            _ => Self::rejected(error),
        }
    }
}

impl StoreError {
    fn loading(index: &Path) -> Self {
        Self::Io {
            path: index.to_owned(),
            text: LOADING.to_owned(),
        }
    }

    fn is_loading(&self) -> bool {
        matches!(self, Self::Io { text, .. } if text == LOADING)
    }

    /// Returns whether file descriptors, memory or the index were lacking, which says nothing about the blocks.
    pub(super) fn is_transient(&self) -> bool {
        let Self::Io { text, .. } = self else {
            return false;
        };
        self.is_loading()
            || MACHINE_LIMITS
                .iter()
                .any(|code| text.contains(&format!("(os error {code})")))
    }

    pub(super) fn io(path: &Path, error: &io::Error) -> Self {
        let (path, text) = (path.to_path_buf(), error.to_string());
        match error.kind() {
            // `FileTooLarge` means that the process reached its file size limit.
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
                Self::DiskFull { path, text }
            }
            _ => Self::Io { path, text },
        }
    }
}
