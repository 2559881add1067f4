//! Detects that the disk of the embedded IPFS node is not mounted.
//!
//! A peer would otherwise create an empty store below the mount point and fill the system disk. The
//! store and the configuration directory therefore contain the same ID.
//!
//! The check also stops a peer that has changed from Kubo to the embedded node without its content.

use std::{
    io,
    path::{Path, PathBuf},
};

use ipfs_cluster_consensus::{OfflinePeer, storage::DataDir};
use ipfs_cluster_control::{
    config::{Config, IpfsConnector, find_go_state},
    tracker::owns_pins,
};
use ipfs_cluster_protocol::{
    api::hint::with_hint,
    id::{PeerId, PinSeq},
    state::query,
};
use ipfs_cluster_runtime::env::{Disk, Env, wall_clock};

/// File in the store with its ID.
const ID_FILE: &str = "store-id";
/// File in the configuration directory with the ID of the store that the peer uses.
const EXPECTED_ID_FILE: &str = "ipfs-store-id";
/// File with which an operator accepts another store for one start.
const NEW_DISK_FILE: &str = "new-disk";
/// File in a store that `replace-kubo` has created and not yet completed.
const COPY_FILE: &str = "copy-of-kubo";
/// File in the configuration directory of a peer that has used Kubo after its embedded node.
const KUBO_FILE: &str = "used-kubo";
/// File that the stores of all versions contain.
const FORMAT_FILE: &str = "format";
/// Maximum size of an ID in bytes.
const ID_BYTES_MAX: u64 = 1024;

/// Next step of a peer whose content may be in Kubo.
const REPLACE_KUBO: &str = "if the peer used Kubo, restore the section ipfs_connector.ipfshttp and \
                            run `ipfs-cluster-service replace-kubo`";

/// Locations of the store of a peer and of its configuration.
#[derive(Debug, Clone)]
pub struct DataDisk {
    config_dir: PathBuf,
    store: PathBuf,
    peer: PeerId,
    /// ID for a store that has none.
    new_id: String,
}

fn read_id(disk: &dyn Disk, path: &Path) -> Option<Vec<u8>> {
    disk.read(path, ID_BYTES_MAX)
        .ok()
        .filter(|id| !id.is_empty())
}

/// Records that the peer starts with Kubo, so that a former store of the embedded node gets outdated.
pub(super) async fn remember_kubo(config_dir: PathBuf, env: &Env) {
    if !env.disk.exists(&config_dir.join(EXPECTED_ID_FILE)) {
        return;
    }
    let (disk, executor) = (env.disk.clone(), env.executors.serial_executor("data-disk"));
    let written = executor.run(move || disk.write_atomic(&config_dir.join(KUBO_FILE), &[]));
    if let Ok(Err(error)) = written.await {
        tracing::warn!(%error, "failed to record change of IPFS node");
    }
}

fn remove_marker(disk: &dyn Disk, dir: &Path, name: &str) -> io::Result<()> {
    let marker = dir.join(name);
    if disk.exists(&marker) {
        disk.remove_file(&marker)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}

impl DataDisk {
    /// Returns the locations, or `None` if the peer has no embedded IPFS node.
    #[must_use]
    pub fn of(config: &Config) -> Option<Self> {
        let IpfsConnector::Embedded(ipfs) = &config.ipfs else {
            return None;
        };
        Some(Self {
            config_dir: config.dir.clone(),
            store: ipfs.repo_folder.clone(),
            peer: config.identity.peer_id.clone(),
            new_id: format!("{} {}\n", config.identity.peer_id, wall_clock().0),
        })
    }

    /// Checks that the store is the one of the last start.
    ///
    /// # Errors
    /// Returns a message with the next step if the store is missing or another one.
    pub fn check(&self, disk: &dyn Disk) -> Result<(), String> {
        if disk.exists(&self.store.join(NEW_DISK_FILE)) {
            return Ok(());
        }
        let has_store = disk.exists(&self.store.join(FORMAT_FILE));
        let expected = read_id(disk, &self.config_dir.join(EXPECTED_ID_FILE));
        let owned_pins = self
            .config_dir
            .join(DataDir::NAME)
            .join(DataDir::OWNED_PINS);
        let is_inside = self.store.starts_with(&self.config_dir);
        let is_expected = match &expected {
            Some(_) => read_id(disk, &self.store.join(ID_FILE)) == expected,
            // Earlier versions wrote no ID.
            None if has_store => true,
            // Go IPFS Cluster has always used Kubo.
            None if !find_go_state(&self.config_dir, disk).is_empty() => false,
            // The store would be on the disk of the state, so it is missing after a change from Kubo.
            None if is_inside => !owns_pins(disk, &owned_pins),
            None => !disk.exists(&owned_pins),
        };
        let is_partial = disk.exists(&self.store.join(COPY_FILE));
        if is_expected && !is_partial {
            return Ok(());
        }
        let store = self.store.display();
        let message = match (is_partial, has_store) {
            (true, _) => format!("{store} contains an unfinished copy of the content of Kubo"),
            (_, true) => format!("{store} contains another IPFS store than at the last start"),
            (_, false) => format!("the IPFS store of this peer is missing in {store}"),
        };
        let mut steps = Vec::new();
        if !is_partial && (expected.is_some() || !is_inside) {
            steps.push("mount its disk, or correct ipfs_connector.embedded.repo_folder");
        }
        if is_partial || expected.is_none() {
            steps.push(REPLACE_KUBO);
        }
        Err(self.refusal(message, &steps))
    }

    fn refusal(&self, message: String, steps: &[&str]) -> String {
        let (store, steps) = (self.store.display(), steps.join("; "));
        let hint = format!(
            "{steps}; to use this directory as it is and fetch what it lacks from other peers, run \
             `mkdir -p {store} && touch {store}/{NEW_DISK_FILE}`"
        );
        with_hint(message, hint)
    }

    /// Marks a new store as an unfinished copy of Kubo, with which the peer does not start. Returns
    /// false for a store of another origin. The directory must exist.
    pub fn begin_copy(&self, disk: &dyn Disk) -> io::Result<bool> {
        let marker = self.store.join(COPY_FILE);
        if !disk.exists(&self.store.join(FORMAT_FILE)) {
            disk.write_atomic(&marker, &[])?;
        }
        Ok(disk.exists(&marker))
    }

    /// Removes the mark of [`Self::begin_copy`].
    pub fn end_copy(&self, disk: &dyn Disk) -> io::Result<()> {
        remove_marker(disk, &self.store, COPY_FILE)
    }

    /// Runs [`Self::check`] outside of the runtime. Also refuses a change from Kubo if the peer holds
    /// pins that the cluster does not own, such as all pins from Go IPFS Cluster.
    pub(super) async fn verify(&self, env: &Env) -> Result<(), String> {
        let (this, disk) = (self.clone(), env.disk.clone());
        let executor = env.executors.serial_executor("data-disk");
        let checked = executor.run(move || this.check(&*disk).map(|()| this.follows_kubo(&*disk)));
        let follows_kubo = checked.await.map_err(|e| e.to_string())??;
        if !follows_kubo || !Box::pin(self.holds_pins(env)).await? {
            return Ok(());
        }
        let store = self.store.display();
        let message = format!("{store} may lack pins, because the last start used Kubo");
        Err(self.refusal(message, &[REPLACE_KUBO]))
    }

    /// Returns whether the last start used Kubo, and no operator has accepted the store since.
    fn follows_kubo(&self, disk: &dyn Disk) -> bool {
        let state = self.config_dir.join(DataDir::NAME);
        let has_run = DataDir::has_run(disk, &state);
        let has_store = disk.exists(&self.store.join(FORMAT_FILE));
        has_run
            && (!has_store || disk.exists(&self.config_dir.join(KUBO_FILE)))
            && !disk.exists(&self.store.join(NEW_DISK_FILE))
    }

    /// Returns whether the state of the stopped peer assigns a pin to the peer.
    async fn holds_pins(&self, env: &Env) -> Result<bool, String> {
        let offline = OfflinePeer::open(env, &self.config_dir).await;
        let offline = offline.map_err(|e| e.to_string())?;
        let applied = offline.apply_committed(&self.peer).await;
        applied.map_err(|e| e.to_string())?;
        let peer = self.peer.clone();
        let read = offline.state().read(move |state| {
            let Some(member) = query::member(state, &peer)? else {
                return Ok(false);
            };
            let page = query::allocated_seqs(state, member.number, PinSeq(0), 1)?;
            Ok(!page.items.is_empty())
        });
        let holds_pins = read.await.map_err(|e| e.to_string())?;
        offline.close().await.map_err(|e| e.to_string())?;
        Ok(holds_pins)
    }

    /// Records the opened store for the next start. A full disk must not prevent this start.
    pub(super) async fn remember(self, env: &Env) {
        let (disk, executor) = (env.disk.clone(), env.executors.serial_executor("data-disk"));
        if let Ok(Err(error)) = executor.run(move || self.write_ids(&*disk)).await {
            tracing::warn!(%error, "failed to record ID of IPFS store");
        }
    }

    /// After a crash between two of the writes, the next start passes the check again.
    fn write_ids(&self, disk: &dyn Disk) -> io::Result<()> {
        self.accept(disk)?;
        self.end_copy(disk)?;
        remove_marker(disk, &self.store, NEW_DISK_FILE)
    }

    /// Makes this store the one of the peer, until the peer starts with Kubo.
    pub fn accept(&self, disk: &dyn Disk) -> io::Result<()> {
        let path = self.store.join(ID_FILE);
        let id = match read_id(disk, &path) {
            Some(id) => id,
            None => {
                disk.write_atomic(&path, self.new_id.as_bytes())?;
                // The entry of a new store in its parent directory may not be durable yet.
                self.store
                    .parent()
                    .map_or(Ok(()), |dir| disk.sync_dir(dir))?;
                self.new_id.clone().into_bytes()
            }
        };
        let expected = self.config_dir.join(EXPECTED_ID_FILE);
        if read_id(disk, &expected).as_ref() != Some(&id) {
            disk.write_atomic(&expected, &id)?;
        }
        remove_marker(disk, &self.config_dir, KUBO_FILE)
    }
}
