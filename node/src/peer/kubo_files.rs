//! Gives the cluster the mutable files that `replace-kubo` has copied to the embedded node.

use std::{path::Path, time::Duration};

use ipfs_cluster_control::cluster::{Cluster, files::Files};
use ipfs_cluster_protocol::id::Cid;
use ipfs_cluster_runtime::{env::Env, saved_file::SavedFile};
use tokio::time::sleep;

/// Pause after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Root of the files that wait for their import.
#[derive(Debug)]
pub struct KuboFiles(SavedFile<Option<Cid>>, Option<Cid>);

impl KuboFiles {
    /// Opens the file in the directory of a peer.
    pub async fn open(dir: &Path, env: &Env) -> Self {
        let (file, root) = SavedFile::open(dir.join("kubo-files"), "kubo-files", env).await;
        Self(file, root)
    }

    /// Records the root for the next start.
    pub async fn save(&self, root: Option<Cid>) {
        self.0.save(root).await;
    }

    pub(super) async fn import(self, cluster: &Cluster) {
        let Some(root) = self.1 else { return };
        loop {
            match Files(cluster).import(root).await {
                Ok(placed) => {
                    break tracing::info!(path = placed.path, "imported mutable files of Kubo");
                }
                Err(error) => {
                    tracing::warn!(%root, %error, "failed to import mutable files of Kubo")
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
        self.save(None).await;
    }
}
