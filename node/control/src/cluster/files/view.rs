//! Gives the editor the blocks of a tree.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ipfs::{BlockSource, IpfsError};
use ipfs_cluster_protocol::{
    content::{
        Block,
        edit::{EditError, Editor, Entry, Obstacle, Place, TreePath},
    },
    id::Cid,
    state::query,
    tree::TREE_NAME,
};
use tokio::{task::consume_budget, time::timeout};

use super::FilesError;
use crate::cluster::{Cluster, ClusterError};

/// Time after which a block of a directory counts as missing.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
const CONCURRENT_READS: usize = 16;
/// Maximum number of bytes that one operation reads.
const READ_BYTES_MAX: usize = 128 << 20;
/// Number of roots that a lookup tries. A collection can take the directories of a root that has just been replaced.
const ROOTS_MAX: usize = 3;

/// Tree as of one root.
#[derive(Debug)]
pub struct View {
    cluster: Cluster,
    key: String,
    /// `None` before the first edit.
    pub(super) root: Option<Cid>,
    pub(super) editor: Editor,
    source: Arc<dyn BlockSource>,
    /// Last failed read, for which further edits of a batch do not wait again.
    failure: Option<(Vec<Cid>, IpfsError)>,
}

pub(super) async fn read_block(source: &dyn BlockSource, cid: Cid) -> Result<Block, IpfsError> {
    let silent = |_| IpfsError::Unreachable(format!("no peer has sent block {cid}"));
    let data = timeout(READ_TIMEOUT, source.get(&cid))
        .await
        .map_err(silent)??;
    Ok(Block { cid, data })
}

impl View {
    /// Opens the root in the state of this peer. Without its block, only a restore works.
    pub(super) async fn open(cluster: &Cluster, key: String) -> Result<Self, ClusterError> {
        // A search on the public network would reveal the root.
        let source = cluster.ipfs().member_source();
        let (mut root, mut attempts) = (cluster.tree_root(&key).await?, 1);
        let mut failure = None;
        let editor = loop {
            let Some(cid) = root else {
                break Editor::empty();
            };
            let error = match read_block(&*source, cid).await {
                Ok(block) => break Editor::open(block).map_err(IpfsError::from)?,
                Err(error) => error,
            };
            (root, attempts) = (cluster.tree_root(&key).await?, attempts + 1);
            if root == Some(cid) {
                let text = format!(
                    "the root of the files is unavailable: {error}; start its holders, or run `ipfs-cluster-ctl files restore` \
                     with a version from `folder history {TREE_NAME}`"
                );
                failure = Some((vec![cid], IpfsError::Unreachable(text)));
                break Editor::unread(cid);
            }
            if attempts > ROOTS_MAX {
                return Err(error.into());
            }
        };
        Ok(Self {
            cluster: cluster.clone(),
            key,
            root,
            editor,
            source,
            failure,
        })
    }

    /// Returns the blocks of the members.
    #[must_use]
    pub fn source(&self) -> &Arc<dyn BlockSource> {
        &self.source
    }

    /// Returns whether an edit has stored a root.
    #[must_use]
    pub fn stored_root(&self) -> Option<Cid> {
        self.root
    }

    /// Repeats an operation of the editor until it has its blocks.
    pub async fn run<T>(
        &mut self,
        operation: impl Fn(&mut Editor) -> Result<T, Obstacle>,
    ) -> Result<T, FilesError> {
        let mut bytes = 0;
        while bytes <= READ_BYTES_MAX {
            consume_budget().await;
            let cids = match operation(&mut self.editor) {
                Ok(result) => return Ok(result),
                Err(Obstacle::Refused(error)) => return Err(error.into()),
                Err(Obstacle::Unread(cids)) => cids,
            };
            if let Some((_, error)) = self.failure.as_ref().filter(|(of, _)| *of == cids) {
                return Err(error.clone().into());
            }
            let source = &*self.source;
            let reads = stream::iter(cids.clone()).map(|cid| read_block(source, cid));
            let mut blocks = reads.buffered(CONCURRENT_READS);
            while bytes <= READ_BYTES_MAX
                && let Some(block) = blocks.try_next().await.transpose()
            {
                let block =
                    block.inspect_err(|e| self.failure = Some((cids.clone(), e.clone())))?;
                bytes += block.data.len();
                self.editor.push_block(block);
            }
        }
        Err(EditError::Other("the directories on the path are too large".to_owned()).into())
    }

    /// Fails if this root cannot take an entry at a place.
    pub async fn check(&mut self, place: &Place) -> Result<(), FilesError> {
        self.run(|editor| editor.check(place)).await
    }

    /// Returns the entry at a path, whose first block the editor then has. The view may move to a later root.
    pub async fn find(&mut self, path: &TreePath) -> Result<Entry, FilesError> {
        let find = |editor: &mut Editor| {
            let entry = editor.find(path)?;
            editor.block(&entry.cid).map(|_| entry)
        };
        for _ in 1..ROOTS_MAX {
            match self.run(find).await {
                Err(FilesError::Cluster(_))
                    if self.cluster.tree_root(&self.key).await? != self.root =>
                {
                    *self = Self::open(&self.cluster, self.key.clone()).await?;
                }
                found => return found,
            }
        }
        self.run(find).await
    }
}

impl Cluster {
    pub(super) async fn tree_root(&self, key: &str) -> Result<Option<Cid>, ClusterError> {
        let key = key.to_owned();
        self.read_state(move |state| query::tree_root(state, &key))
            .await
    }
}
