//! Removal of this peer from its cluster, as recorded in `removed.json`.
//!
//! A peer writes the file when it is no longer a member. The next start needs a decision of the
//! operator, because a new cluster without pins would look like a loss of all data.

use std::{
    io,
    path::{Path, PathBuf},
};

use ipfs_cluster_consensus::storage::DataDir;
use ipfs_cluster_protocol::{api::time::Time, id::ClusterId};
use ipfs_cluster_runtime::env::{Disk, wall_clock};
use serde::{Deserialize, Serialize};

use crate::{PeerError, peer::StartOptions};

/// Maximum size of the file in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// Content of the file, which operators can read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// Former cluster of the peer.
    pub cluster: ClusterId,
    /// Whether the peer removed itself when it stopped.
    pub has_left: bool,
    /// Time of the removal.
    pub at: Time,
}

fn path(config_dir: &Path) -> PathBuf {
    config_dir.join("removed.json")
}

impl Removal {
    /// Returns a removal at the current time.
    pub fn now(cluster: ClusterId, has_left: bool) -> Self {
        Self {
            cluster,
            has_left,
            at: Time::from(wall_clock()).whole_seconds(),
        }
    }

    /// Reads the file. Returns `None` if the peer was not removed.
    pub fn read(config_dir: &Path, disk: &dyn Disk) -> io::Result<Option<Self>> {
        let path = path(config_dir);
        if !disk.exists(&path) {
            return Ok(None);
        }
        let bytes = disk.read(&path, FILE_BYTES_MAX)?;
        serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(io::Error::other)
    }

    /// Writes the file.
    pub fn write(&self, config_dir: &Path, disk: &dyn Disk) -> io::Result<()> {
        disk.write_atomic(&path(config_dir), &serde_json::to_vec_pretty(self)?)
    }

    /// Deletes the file, if it exists.
    pub fn delete(config_dir: &Path, disk: &dyn Disk) -> io::Result<()> {
        let path = path(config_dir);
        if disk.exists(&path) {
            disk.remove_file(&path)?;
            disk.sync_dir(config_dir)?;
        }
        Ok(())
    }
}

/// Decision of the operator about the next start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextStart {
    /// `--bootstrap`: the peer joins a cluster.
    Join,
    /// `--start-empty`: the peer forms a new cluster.
    Form,
    /// Neither of the flags.
    Undecided,
}

impl NextStart {
    pub(crate) fn of(options: &StartOptions) -> Self {
        match (options.bootstrap.is_empty(), options.start_empty) {
            (false, _) => Self::Join,
            (true, true) => Self::Form,
            (true, false) => Self::Undecided,
        }
    }
}

/// Checks whether a peer may start after its removal.
///
/// Before the peer forms a new cluster, the function deletes the ID of the former one. The data
/// directory contains nothing else then.
pub(crate) fn check_start(
    config_dir: &Path,
    disk: &dyn Disk,
    next: NextStart,
) -> Result<(), PeerError> {
    let failed = PeerError::of_file(path(config_dir));
    let Some(removal) = Removal::read(config_dir, disk).map_err(failed)? else {
        return Ok(());
    };
    let data_dir = config_dir.join(DataDir::NAME);
    if disk.exists(&data_dir.join(DataDir::RAFT_LOG)) {
        // The peer has joined or formed a cluster since.
        return Ok(());
    }
    match next {
        NextStart::Join => Ok(()),
        NextStart::Form if disk.exists(&data_dir) => disk
            .remove_dir_all(&data_dir)
            .map_err(PeerError::of_file(data_dir)),
        NextStart::Form => Ok(()),
        NextStart::Undecided => Err(PeerError::FormerMember {
            cluster: removal.cluster,
            has_left: removal.has_left,
            at: removal.at,
        }),
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::env::real;

    use super::*;

    #[test]
    fn start_after_removal_needs_a_decision() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, env) = (dir.path(), real::env());
        let disk = &*env.disk;
        let check = |next| check_start(dir, disk, next).map_err(|e| e.to_string());
        assert_eq!(check(NextStart::Undecided), Ok(()));

        let data_dir = dir.join(DataDir::NAME);
        disk.create_dir_all(&data_dir).unwrap();
        let removal = Removal::now(ClusterId([7; 16]), false);
        removal.write(dir, disk).unwrap();
        assert_eq!(Removal::read(dir, disk).unwrap(), Some(removal));
        let error = check(NextStart::Undecided).unwrap_err();
        assert!(error.contains("was removed from cluster 0707"), "{error}");
        assert!(error.contains("--bootstrap") && error.contains("--start-empty"));
        assert_eq!(check(NextStart::Join), Ok(()));
        assert!(disk.exists(&data_dir));
        assert_eq!(check(NextStart::Form), Ok(()));
        assert!(!disk.exists(&data_dir));

        Removal::delete(dir, disk).unwrap();
        assert_eq!(check(NextStart::Undecided), Ok(()));
    }
}
