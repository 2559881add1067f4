//! Links the roots of an upload in the mutable files (`add --to-files`).

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_control::cluster::{Cluster, files::Files};
use ipfs_cluster_protocol::{
    content::edit::{Edit, Parents, Place, Present, TreePath},
    id::Cid,
};

use crate::{
    error::ApiError,
    proxy::{explain_quota, within},
};

/// Number of roots that can share a change of the tree.
const CONCURRENT_LINKS: usize = 32;

/// Path in a tree: that of the only root, or of the directory for all roots.
#[derive(Debug, Clone)]
pub(crate) struct Destination {
    cluster: Cluster,
    path: TreePath,
}

fn place(path: TreePath) -> Place {
    Place {
        path,
        parents: Parents::Exist,
        present: Present::Nothing,
    }
}

impl Destination {
    /// Fails if the tree cannot take the upload.
    pub(crate) async fn open(cluster: &Cluster, text: &str) -> Result<Self, ApiError> {
        let path = if text.is_empty() { "/" } else { text }.parse::<TreePath>();
        let path = path.map_err(|error| ApiError::internal(format_args!("to-files: {error}")))?;
        // No upload has this name.
        let sample = place(path.named("/"));
        let checked = Files(cluster).view().await?.check(&sample).await;
        checked.map_err(within(format!(
            "to-files: cannot put node in path \"{path}\""
        )))?;
        let cluster = cluster.clone();
        Ok(Self { cluster, path })
    }

    pub(super) async fn link(&self, roots: Vec<(String, Cid)>) -> Result<(), ApiError> {
        let link = async |(name, cid): (String, Cid)| {
            let path = self.path.named(&name);
            let refusal = within(format!("to-files: cannot put node in path \"{path}\""));
            let path = path.to_string().parse()?;
            let linked = Files(&self.cluster).link(cid, |entry| Edit::Link(entry, place(path)));
            linked.await.map_err(refusal).map_err(explain_quota)
        };
        if roots.len() > 1 && !self.path.is_directory() {
            return Err(ApiError::internal(format_args!(
                "to-files: MFS destination is a file: only one entry can be copied to \"{}\"",
                self.path
            )));
        }
        let links = stream::iter(roots).map(link).buffered(CONCURRENT_LINKS);
        links.try_collect().await
    }
}
