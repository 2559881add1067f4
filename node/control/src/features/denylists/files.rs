//! Lists in local files.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_ipfs::denylist::RuleList;
use ipfs_cluster_protocol::time::Timestamp;
use ipfs_cluster_runtime::env::{Disk, OpenMode, wall_clock};
use sha2::{Digest, Sha256};

use super::{LIST_BYTES_MAX, ListDisk, REFRESH_MS, Update, UpdateError};

/// Maximum number of lists in a directory.
const FILES_MAX: usize = 256;
/// Number of bytes at the end of a file in which the peer looks for changes. The disk reports no
/// times.
const COMPARED_BYTES: u64 = 64 * 1024;

/// File, or directory with files.
pub(super) struct Files {
    path: PathBuf,
    disk: ListDisk,
    /// Fingerprint and time of the last attempt, and its error.
    last: Option<([u8; 32], Timestamp, Option<UpdateError>)>,
    read_at: Option<Timestamp>,
}

/// Returns the lists at a path in alphabetical order.
fn paths(disk: &dyn Disk, path: &Path) -> Result<Vec<PathBuf>, String> {
    let Ok(entries) = disk.list(path) else {
        return Ok(vec![path.to_owned()]);
    };
    let lists = entries.iter().filter(|entry| {
        let name = entry.name.to_ascii_lowercase();
        !entry.is_dir && name.ends_with(".deny") && !name.starts_with('.')
    });
    let paths: Vec<PathBuf> = lists.map(|entry| path.join(&entry.name)).collect();
    match paths.len() <= FILES_MAX {
        true => Ok(paths),
        false => Err(format!("{}: more than {FILES_MAX} lists", path.display())),
    }
}

/// Returns a hash of the names, lengths and ends of the lists.
fn fingerprint(disk: &dyn Disk, path: &Path) -> Result<[u8; 32], String> {
    let mut hash = Sha256::new();
    for path in paths(disk, path)? {
        let mut add = || -> io::Result<()> {
            let file = disk.open(&path, OpenMode::Read)?;
            let len = file.len()?;
            let mut end = vec![0; len.min(COMPARED_BYTES) as usize];
            file.read_at(len.saturating_sub(COMPARED_BYTES), &mut end)?;
            hash.update(path.as_os_str().as_encoded_bytes());
            hash.update(len.to_be_bytes());
            hash.update(end);
            Ok(())
        };
        add().map_err(|e| format!("{}: {e}", path.display()))?;
    }
    Ok(hash.finalize().into())
}

fn read(disk: &dyn Disk, path: &Path) -> Result<Arc<RuleList>, String> {
    // Clients of the gateway see the name.
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let file = disk.read(path, LIST_BYTES_MAX).map_err(|e| e.to_string());
    let list = file.and_then(|file| RuleList::parse(&name, &file));
    list.map(Arc::new)
        .map_err(|cause| format!("{}: {cause}", path.display()))
}

impl Files {
    pub(super) fn new(path: PathBuf, disk: ListDisk) -> Self {
        Self {
            path,
            disk,
            last: None,
            read_at: None,
        }
    }

    /// Returns the time of the last successful read.
    pub(super) fn read_at(&self) -> Option<Timestamp> {
        self.read_at
    }

    /// Reads the lists if they have changed.
    pub(super) async fn update(&mut self) -> Update {
        let (path, now) = (self.path.clone(), wall_clock());
        let current = self.disk.run(move |disk| fingerprint(disk, &path)).await?;
        if let Some((known, at, error)) = &self.last
            && *known == current
            && now.ms_since(*at) < REFRESH_MS
        {
            return error.clone().map_or(Ok(None), Err);
        }
        let path = self.path.clone();
        let all =
            move |disk: &dyn Disk| paths(disk, &path)?.iter().map(|p| read(disk, p)).collect();
        let lists = self.disk.run(all).await;
        self.last = Some((current, now, lists.as_ref().err().cloned()));
        let lists = lists?;
        self.read_at = Some(now);
        Ok(Some(lists))
    }
}
