//! The data directory `<config>/state`, which belongs to one cluster and to one running process.
//!
//! Go IPFS Cluster keeps its data in `raft/`, `badger/` and similar directories next to it. This
//! program never changes them.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_runtime::{
    env::{Disk, Env},
    member_watch::ClusterIdentity,
};
use serde::{Deserialize, Serialize};

use super::{error::StorageError, former_formats};

/// File with the identity of the peer.
pub(super) const META_FILE: &str = "meta.json";
/// Maximum size of this file in bytes.
pub(super) const META_FILE_BYTES_MAX: u64 = 64 * 1024;
/// Version of the directory layout.
const FORMAT_VERSION: u32 = 3;

/// Content of [`META_FILE`], which operators can read.
#[derive(Debug, Serialize, Deserialize)]
struct MetaFile {
    format: u32,
    #[serde(default)]
    identity: Option<ClusterIdentity>,
}

/// Open data directory. Dropping the last clone releases its lock.
#[derive(Clone)]
pub struct DataDir {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    _lock: Arc<dyn Send + Sync>,
}

impl fmt::Debug for DataDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataDir")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl DataDir {
    /// Name of the data directory within the configuration directory.
    pub const NAME: &'static str = "state";
    /// File of the pins that the cluster owns on the IPFS node.
    pub const OWNED_PINS: &'static str = "owned-pins";
    /// Directory of the log. A data directory without it belongs to a peer that has not joined a cluster yet.
    pub const RAFT_LOG: &'static str = "log";
    /// State file.
    pub const STATE: &'static str = "state.redb";

    /// Returns whether a peer has run in a data directory. `state import` writes only the other files.
    #[doc(hidden)]
    pub fn has_run(disk: &dyn Disk, path: &Path) -> bool {
        [Self::OWNED_PINS, former_formats::OWNED_PINS]
            .iter()
            .any(|name| disk.exists(&path.join(name)))
    }

    /// Opens and locks the data directory inside `config_dir`. Creates a missing directory, and
    /// converts those of earlier versions.
    pub async fn open(env: &Env, config_dir: &Path) -> Result<Self, StorageError> {
        let path = config_dir.join(Self::NAME);
        let disk = env.disk.clone();
        env.executors
            .serial_executor("data-dir")
            .run(move || Self::open_blocking(disk, path))
            .await?
    }

    fn open_blocking(disk: Arc<dyn Disk>, path: PathBuf) -> Result<Self, StorageError> {
        disk.create_dir_all(&path)
            .map_err(StorageError::io(&path))?;
        let lock = disk.lock(&path.join("lock")).map_err(|e| {
            if e.kind() == std::io::ErrorKind::WouldBlock {
                StorageError::InUse { path: path.clone() }
            } else {
                StorageError::io(&path)(e)
            }
        })?;
        let data_dir = Self {
            path,
            disk,
            _lock: Arc::from(lock),
        };
        let (disk, path) = (&data_dir.disk, &data_dir.path);
        match data_dir.read_meta()? {
            None => data_dir.write_meta(None)?,
            Some(meta) if meta.format < FORMAT_VERSION => {
                former_formats::convert_files(disk, path, meta.format)?;
                data_dir.write_meta(meta.identity)?;
            }
            Some(_) => {}
        }
        former_formats::rename_files(&**disk, path)?;
        Ok(data_dir)
    }

    /// Deletes the data of earlier versions that the conversion has kept. The peer is ready with the
    /// converted data.
    pub async fn delete_old_data(&self, env: &Env) -> Result<(), StorageError> {
        let data_dir = self.clone();
        env.executors
            .serial_executor("data-dir")
            .run(move || former_formats::delete_old_files(&*data_dir.disk, &data_dir.path))
            .await?
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the disk is full, so that the peer writes to its reserve.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.disk.is_full(&self.path)
    }

    /// Returns the path of a file in the directory.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Returns the identity of this peer. `None` before the peer has formed or joined a cluster.
    pub async fn identity(&self, env: &Env) -> Result<Option<ClusterIdentity>, StorageError> {
        let data_dir = self.clone();
        env.executors
            .serial_executor("data-dir")
            .run(move || Ok(data_dir.read_meta()?.and_then(|m| m.identity)))
            .await?
    }

    /// Stores the identity of this peer. Refuses to assign the data directory to another cluster.
    pub async fn set_identity(
        &self,
        env: &Env,
        identity: ClusterIdentity,
    ) -> Result<(), StorageError> {
        let data_dir = self.clone();
        env.executors
            .serial_executor("data-dir")
            .run(move || {
                let found = data_dir.read_meta()?.and_then(|m| m.identity);
                match found {
                    Some(found) if found.cluster != identity.cluster => {
                        Err(StorageError::OtherCluster {
                            path: data_dir.path.clone(),
                            found: found.cluster,
                            expected: identity.cluster,
                        })
                    }
                    Some(found) if found == identity => Ok(()),
                    _ => data_dir.write_meta(Some(identity)),
                }
            })
            .await?
    }

    /// Reads the identity of a peer without the lock of its data directory, so the peer may run.
    pub fn read_identity(
        disk: &dyn Disk,
        config_dir: &Path,
    ) -> Result<Option<ClusterIdentity>, StorageError> {
        let meta = read_meta(disk, &config_dir.join(Self::NAME))?;
        Ok(meta.and_then(|meta| meta.identity))
    }

    fn read_meta(&self) -> Result<Option<MetaFile>, StorageError> {
        read_meta(&*self.disk, &self.path)
    }

    fn write_meta(&self, identity: Option<ClusterIdentity>) -> Result<(), StorageError> {
        let path = self.file(META_FILE);
        let meta = MetaFile {
            format: FORMAT_VERSION,
            identity,
        };
        let text = serde_json::to_vec_pretty(&meta).expect("own types always encode");
        self.disk
            .write_atomic(&path, &text)
            .map_err(StorageError::io(&path))
    }
}

/// Reads [`META_FILE`] in a data directory.
fn read_meta(disk: &dyn Disk, data_dir: &Path) -> Result<Option<MetaFile>, StorageError> {
    let path = data_dir.join(META_FILE);
    if !disk.exists(&path) {
        return Ok(None);
    }
    let bytes = disk
        .read(&path, META_FILE_BYTES_MAX)
        .map_err(StorageError::io(&path))?;
    // Files of newer versions may have other fields, so check the format first.
    #[derive(Deserialize)]
    struct FormatOnly {
        format: u32,
    }
    let damaged = |e: serde_json::Error| StorageError::damaged(&path, e);
    let FormatOnly { format } = serde_json::from_slice(&bytes).map_err(damaged)?;
    if !(1..=FORMAT_VERSION).contains(&format) {
        return Err(StorageError::UnsupportedFormat {
            path: data_dir.to_owned(),
            found: format,
            supported: FORMAT_VERSION,
        });
    }
    serde_json::from_slice(&bytes).map_err(damaged).map(Some)
}
