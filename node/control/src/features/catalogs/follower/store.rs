//! Database of a follower, in `follow.redb`.
//!
//! | key | value |
//! |---|---|
//! | `b`, SHA-256 | block of the catalog |
//! | `k` | key of the catalog |
//! | `l` | lineage of the catalog with which the owned pins were last compared |
//! | `n` | ID of the IPFS node, on which the ranks depend |
//! | `o`, rank | [`OwnedPin`] |
//! | `r` | record of the latest complete catalog |
//! | `u`, rank | [`Unselected`] |
//!
//! Without the file, the follower reads the catalog again. Its pins on a Kubo node then count as the user's.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_protocol::{
    catalog::CatalogEntry,
    codec::Format,
    content::{catalog::BlockId, ipns::format_name},
    id::PeerId,
    limits::PIN_BYTES_MAX,
    time::Timestamp,
};
use ipfs_cluster_runtime::{
    database::{FileRow, RowFile},
    env::{Disk, Env, SerialExecutor},
};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{FollowError, selection::Rank};

const FILE: &str = "follow.redb";
const FORMAT: Format = Format(1);
/// Size of the page cache in bytes.
const CACHE_BYTES: usize = 8 * 1024 * 1024;

pub(super) const BLOCK: u8 = b'b';
pub(super) const KEY: &[u8] = b"k";
pub(super) const LINEAGE: &[u8] = b"l";
pub(super) const NODE: &[u8] = b"n";
pub(super) const OWNED: u8 = b'o';
pub(super) const RECORD: &[u8] = b"r";
pub(super) const UNSELECTED: u8 = b'u';

/// Key with its new value, or `None` to remove the row.
pub(super) type Change = (Vec<u8>, Option<Vec<u8>>);

/// Pin that the follower has added, or is about to add.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwnedPin {
    /// Entry with the size that counts toward the budget.
    #[serde(rename = "e")]
    pub(super) entry: CatalogEntry,
    /// Name of a direct pin of the user that this pin replaces, and that returns afterwards.
    #[serde(rename = "d")]
    pub(super) replaced_direct: Option<String>,
    /// Name that Kubo reports for the pin, if it is not that of the follower.
    #[serde(rename = "k", default, skip_serializing_if = "Option::is_none")]
    pub(super) kubo_name: Option<String>,
}

impl OwnedPin {
    pub(super) fn new(entry: CatalogEntry) -> Self {
        Self {
            entry,
            replaced_direct: None,
            kubo_name: None,
        }
    }
}

/// State of an owned pin that is no longer selected.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Unselected {
    #[serde(rename = "s")]
    pub(super) since: Timestamp,
    /// Whether the pin has left with a change of the lineage. The follower may then have the last copy.
    #[serde(rename = "l")]
    pub(super) is_lost: bool,
}

pub(super) fn block_key(id: &BlockId) -> Vec<u8> {
    [&[BLOCK][..], &id.0].concat()
}

pub(super) fn rank_key(kind: u8, rank: &Rank) -> Vec<u8> {
    [&[kind][..], rank].concat()
}

pub(super) fn row(kind: u8, rank: &Rank, value: &impl Serialize) -> Change {
    (rank_key(kind, rank), Some(FORMAT.encode(value)))
}

/// Returns the changes that forget an owned pin.
pub(super) fn removal(rank: &Rank) -> [Change; 2] {
    [OWNED, UNSELECTED].map(|kind| (rank_key(kind, rank), None))
}

pub(super) fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, FollowError> {
    let decoded = FORMAT.decode(value, PIN_BYTES_MAX);
    decoded.map_err(|e| FollowError::Failed(format!("failed to read {FILE}: {e}")))
}

/// Open database. Cheap to clone.
#[derive(Clone)]
pub(super) struct Store(Arc<Inner>);

struct Inner {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    executor: SerialExecutor,
    file: RwLock<Option<RowFile>>,
    /// Changes of concurrent writes, which share a transaction.
    unwritten: Mutex<BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
}

impl Inner {
    fn open(&self) -> io::Result<()> {
        *self.file.write() = Some(RowFile::open(
            self.disk.clone(),
            self.path.clone(),
            CACHE_BYTES,
        )?);
        Ok(())
    }

    fn close(&self) {
        self.file.write().take().inspect(RowFile::close);
    }

    fn with_file<T>(&self, work: impl FnOnce(&RowFile) -> io::Result<T>) -> io::Result<T> {
        work(self.file.read().as_ref().ok_or(ErrorKind::NotConnected)?)
    }
}

impl Store {
    pub(super) async fn open(dir: &Path, env: &Env) -> Result<Self, FollowError> {
        let store = Self(Arc::new(Inner {
            disk: env.disk.clone(),
            path: dir.join(FILE),
            executor: env.executors.serial_executor("follower"),
            file: RwLock::default(),
            unwritten: Mutex::default(),
        }));
        let opened = async {
            store.run(Inner::open).await?;
            store.get(KEY.to_vec()).await
        };
        match opened.await {
            Err(FollowError::Damaged(cause)) => store.set_aside(cause).await?,
            opened => drop(opened?),
        }
        Ok(store)
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> io::Result<T> + Send + 'static,
    ) -> Result<T, FollowError> {
        let inner = self.0.clone();
        let done = self.0.executor.run(move || work(&inner)).await;
        done.map_err(io::Error::from).flatten().map_err(|error| {
            let text = format!("{}: {error}", self.0.path.display());
            match error.kind() {
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof => FollowError::Damaged(text),
                _ => FollowError::Failed(text),
            }
        })
    }

    /// Replaces a damaged file by an empty one.
    pub(super) async fn set_aside(&self, error: String) -> Result<(), FollowError> {
        let hint = "no pin is lost; with Kubo, run once with --adopt";
        tracing::warn!(error, hint, "set damaged database aside");
        self.run(|inner| {
            inner.close();
            inner.unwritten.lock().clear();
            inner
                .disk
                .rename(&inner.path, &inner.path.with_extension("damaged"))?;
            inner.open()
        })
        .await
    }

    pub(super) async fn close(&self) {
        let inner = self.0.clone();
        let _ = self.0.executor.run(move || inner.close()).await;
    }

    /// Fails if the database has the catalog of another key.
    pub(super) async fn check_key(&self, key: &PeerId) -> Result<(), FollowError> {
        let stored = self.get(KEY.to_vec()).await?;
        match stored.and_then(|bytes| PeerId::from_bytes(&bytes).ok()) {
            Some(other) if other != *key => Err(FollowError::Failed(format!(
                "{} follows the catalog /ipns/{}; name another directory with --config",
                self.0.path.parent().unwrap_or(&self.0.path).display(),
                format_name(&other)
            ))),
            _ => Ok(()),
        }
    }

    pub(super) async fn get(&self, key: Vec<u8>) -> Result<Option<Vec<u8>>, FollowError> {
        let values = self.run(move |inner| inner.with_file(|file| file.get(&[key])));
        Ok(values.await?.pop().flatten())
    }

    /// Calls `each` with the rest of the key and the value of all rows of a kind.
    pub(super) async fn scan(
        &self,
        kind: u8,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), FollowError>,
    ) -> Result<(), FollowError> {
        let (mut after, limit) = (vec![kind], if kind == BLOCK { 16 } else { 1024 });
        loop {
            let page =
                self.run(move |inner| inner.with_file(|file| file.page(Some(&after), limit)));
            let mut rows: Vec<FileRow> = page.await?;
            rows.retain(|(key, _)| key.first() == Some(&kind));
            for (key, value) in &rows {
                each(&key[1..], value)?;
            }
            match rows.pop() {
                Some((last, _)) => after = last,
                None => return Ok(()),
            }
        }
    }

    /// Applies changes together. They are durable when the method returns. After an error, the next
    /// write applies them.
    pub(super) async fn write(&self, changes: Vec<Change>) -> Result<(), FollowError> {
        if changes.is_empty() {
            return Ok(());
        }
        self.0.unwritten.lock().extend(changes);
        self.run(|inner| {
            let mut changes = std::mem::take(&mut *inner.unwritten.lock());
            if changes.is_empty() {
                return Ok(());
            }
            let rows = changes.iter().map(|(key, value)| (&key[..], value.clone()));
            inner.with_file(|file| file.write(rows)).inspect_err(|_| {
                let mut newer = inner.unwritten.lock();
                changes.append(&mut newer);
                *newer = changes;
            })
        })
        .await
    }
}
