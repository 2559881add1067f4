//! Configuration directory of a peer, as the library and the commands of `ipfs-cluster-service` use
//! it. Not a stable interface.

pub mod addresses;
pub mod removal;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_consensus::storage::DataDir;
use ipfs_cluster_control::config::{
    self, Config, ConfigError, EnvVars, LoadedConfig, settings::Settings, source,
};
use ipfs_cluster_protocol::api::hint::with_hint;
use ipfs_cluster_runtime::{
    env::{Disk, Env, real},
    http::url::without_login,
};

use self::removal::Removal;
use crate::PeerError;

/// File that a running peer locks.
pub const LOCK_FILE: &str = "cluster.lock";

/// Lock of a directory, released on drop.
pub type DirectoryLock = Arc<dyn Send + Sync>;

/// Locks a directory. Blocks the thread for up to two seconds.
pub fn lock(dir: &Path, disk: &dyn Disk) -> Result<DirectoryLock, PeerError> {
    let path = dir.join(LOCK_FILE);
    let locked = disk.lock(&path).map(Arc::from);
    locked.map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => PeerError::Locked {
            process: real::lock_holder(&path),
            path,
        },
        kind => {
            let source = io::Error::new(kind, with_hint(e, "make the file writable"));
            PeerError::File { path, source }
        }
    })
}

/// Reads the configuration, from a URL if the file refers to one.
pub async fn load(
    dir: &Path,
    env: &Env,
    settings: &Settings,
    vars: &EnvVars,
) -> Result<LoadedConfig, ConfigError> {
    let disk = &*env.disk;
    let Some(url) = source::read_source(dir, disk)? else {
        return settings.load(dir, disk, vars, None);
    };
    let fetched = source::fetch(&env.connect, &url).await?;
    let url = without_login(&url);
    let mut loaded = settings.load(dir, disk, vars, Some((&url, &fetched)))?;
    let note = format!("fetched service.json from {url}");
    loaded.notes.push(note);
    Ok(loaded)
}

/// Returns whether the directory belongs, or belonged, to a member of a cluster.
pub(crate) fn is_member(dir: &Path, disk: &dyn Disk) -> bool {
    !matches!(DataDir::read_identity(disk, dir), Ok(None))
}

/// Rejects a directory with pins of Go IPFS Cluster that were not imported.
pub fn check_go_state(dir: &Path, disk: &dyn Disk) -> Result<(), PeerError> {
    let found = config::find_go_state(dir, disk);
    if found.is_empty() || disk.exists(&dir.join(DataDir::NAME)) {
        return Ok(());
    }
    Err(PeerError::GoState {
        dir: dir.to_owned(),
        found: found.iter().map(ToString::to_string).collect(),
    })
}

/// Moves the data directory to a backup, and returns the path of the backup. Deletes the oldest
/// backup if there are too many.
pub fn archive_state(config: &Config, disk: &dyn Disk) -> io::Result<PathBuf> {
    let dir = config.dir.join(DataDir::NAME);
    let old = |n: u32| PathBuf::from(format!("{}.old.{n}", dir.display()));
    let last = config.raft.backups_rotate.saturating_sub(1);
    if disk.exists(&old(last)) {
        disk.remove_dir_all(&old(last))?;
    }
    for n in (0..last).rev().filter(|n| disk.exists(&old(*n))) {
        disk.rename(&old(n), &old(n + 1))?;
    }
    disk.rename(&dir, &old(0))?;
    disk.sync_dir(&config.dir)?;
    Ok(old(0))
}

/// Moves the state aside, but keeps the cluster ID, and records the removal. A start without
/// bootstrap addresses then fails instead of forming a new cluster.
pub(crate) async fn retire_state(
    config: &Config,
    env: &Env,
    has_left: bool,
) -> io::Result<PathBuf> {
    let open = || DataDir::open(env, &config.dir);
    let identity = async { open().await?.identity(env).await };
    let identity = identity.await.map_err(io::Error::other)?;
    if let Some(identity) = identity {
        Removal::now(identity.cluster, has_left).write(&config.dir, &*env.disk)?;
    }
    let aside = archive_state(config, &*env.disk)?;
    if let Some(identity) = identity {
        let kept = async { open().await?.set_identity(env, identity).await };
        kept.await.map_err(io::Error::other)?;
    }
    Ok(aside)
}
