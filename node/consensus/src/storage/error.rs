//! Errors of the storage. They name the file and the next step of the operator.

use std::{
    io,
    path::{Path, PathBuf},
};

use ipfs_cluster_protocol::{id::ClusterId, state::tx::StoreError};
use ipfs_cluster_runtime::{database::catch_panic, env::ExecutorClosed};

/// Error of opening a store or the data directory.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// An operation on a file failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// Path of the file or directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// File of another version of the program.
    #[error(
        "{} has format {found}, this version reads format {supported}; use the version that wrote it",
        path.display()
    )]
    UnsupportedFormat {
        /// Path of the file.
        path: PathBuf,
        /// Format of the file.
        found: u32,
        /// Format that this version reads.
        supported: u32,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "{} belongs to cluster {found}, not to {expected}; move the directory away to join as a new peer",
        path.display()
    )]
    OtherCluster {
        /// Path of the data directory.
        path: PathBuf,
        /// Owner of the directory.
        found: ClusterId,
        /// Cluster of this peer.
        expected: ClusterId,
    },
    /// Another process uses the data directory.
    #[error("{} is in use by another process; stop that process first", path.display())]
    InUse {
        /// Path of the data directory.
        path: PathBuf,
    },
    /// A file is damaged or cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The peer is shutting down.
    #[error(transparent)]
    Closed(#[from] ExecutorClosed),
}

impl StorageError {
    /// Returns a function that adds the path of the file to an I/O error.
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Io { path, source }
    }

    /// Returns the error for a damaged file.
    pub(crate) fn damaged(path: &Path, what: impl std::fmt::Display) -> Self {
        damaged(path, what).into()
    }
}

/// Error of reading or changing the state.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The store failed, after which the peer stops.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The peer is shutting down.
    #[error(transparent)]
    Closed(#[from] ExecutorClosed),
}

/// Next step of the operator after a damage.
const DAMAGED_FILE_HINT: &str = "this file holds no content; run \"ipfs-cluster-service state \
     cleanup\", then start the peer with --bootstrap to copy the pins from other peers; if this is the \
     only peer, run \"state export -f pins.json\" and \"state import pins.json\" instead, or import a \
     backup";

/// Runs work on a redb file and converts its panics into errors.
///
/// redb reports most damage as errors, but some damage reaches an internal assertion, for example a
/// flipped bit in a page header. The peer must then name the file and stop cleanly. A panic would
/// only end the thread of the executor.
pub(super) fn catch_redb_panic<T>(
    path: &Path,
    work: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    catch_panic(work).unwrap_or_else(|what| Err(damaged(path, what)))
}

/// Returns the error for a damaged file.
pub(super) fn damaged(path: &Path, what: impl std::fmt::Display) -> StoreError {
    StoreError(format!(
        "{} is damaged: {what}; {DAMAGED_FILE_HINT}",
        path.display()
    ))
}

/// Adds the path of the file to an error of redb.
pub(super) fn redb_error<E: Into<redb::Error>>(path: &Path) -> impl FnOnce(E) -> StoreError {
    let path = path.to_path_buf();
    move |e| match e.into() {
        redb::Error::Io(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
            damaged(&path, "the end of the file is missing")
        }
        redb::Error::Io(e) if e.kind() != io::ErrorKind::InvalidData => {
            StoreError(format!("{}: {e}", path.display()))
        }
        redb::Error::PreviousIo => StoreError(format!(
            "{}: closed after an earlier disk failure; restart the peer",
            path.display()
        )),
        e => damaged(&path, e),
    }
}
