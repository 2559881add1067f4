//! Uploads of archives with several roots, which are pinned on the same peers.

use ipfs_cluster_protocol::{
    api::{
        add::{AddFormat, AddParams},
        pin::PinOptions,
    },
    content::Block,
    id::Cid,
    pin::Pin,
};

use super::{OnError, ReplicatedUpload, UploadRoot, UploadSession, Uploaded};
use crate::cluster::{Cluster, ClusterError, Commit};

/// Upload of archives. Nothing is pinned before [`ArchiveUpload::pin_all`].
#[derive(Debug)]
pub struct ArchiveUpload {
    upload: ReplicatedUpload,
}

impl Cluster {
    /// Selects the peers that will store the archives, and starts an upload to them. `bytes` is the
    /// expected size, or 0 if it is unknown.
    pub async fn start_archive_upload(
        &self,
        options: PinOptions,
        bytes: u64,
    ) -> Result<ArchiveUpload, ClusterError> {
        let params = AddParams {
            options,
            format: AddFormat::Car,
            ..AddParams::default()
        };
        Ok(ArchiveUpload {
            upload: self.start_replicated_upload(params, bytes).await?,
        })
    }
}

impl ArchiveUpload {
    /// Sends blocks to the selected peers. Waits while their queues are full.
    pub async fn put_blocks(&mut self, blocks: Vec<Block>) -> Result<(), ClusterError> {
        self.upload.put_blocks(blocks).await
    }

    /// Reports that the archives link to blocks outside of them, see [`UploadSession::set_partial`].
    pub fn set_partial(&mut self) {
        self.upload.set_partial();
    }

    /// Waits until the peers have stored the blocks. If a peer has failed, the log names `root`.
    pub async fn end_of_blocks(&mut self, root: Option<Cid>) -> Result<(), ClusterError> {
        let root = root.unwrap_or(self.upload.cluster.0.settings.placeholder_cid);
        self.upload.finish_blocks(root).await
    }

    /// Pins a root on these peers. `bytes` is the size of its DAG, or 0 if it is unknown.
    pub async fn pin(&self, root: Cid, bytes: u64) -> Result<(Pin, Commit), ClusterError> {
        let roots = [UploadRoot { cid: root, bytes }];
        let pinned = self
            .upload
            .pin_roots(&roots, false, OnError::Stop)
            .await
            .pop();
        let pinned = pinned.ok_or(ClusterError::NotPinned)??;
        Ok((pinned.pin, pinned.commit))
    }

    /// Pins roots on these peers and ends the upload. Returns a result for each root.
    pub async fn pin_all(self, roots: &[UploadRoot]) -> Vec<Result<Uploaded, ClusterError>> {
        let pinned = self
            .upload
            .pin_roots(roots, !roots.is_empty(), OnError::Continue)
            .await;
        pinned.into_iter().map(|root| Ok(root?.into())).collect()
    }
}
