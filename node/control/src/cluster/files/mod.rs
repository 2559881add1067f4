//! Mutable files (`ipfs files`): one [tree](ipfs_cluster_protocol::tree) for the operator and each tenant.
//!
//! ```text
//! any peer: content ─▶ holders, with a temporary claim
//!           edit ────▶ leader: queue ─▶ batch ─▶ holders pin the next root ─▶ SetRoot
//! ```
//!
//! **Invariant:** a root takes effect only after a holder has pinned its whole DAG. A failed batch leaves the tree as it was.

mod batch;
mod former;
mod queue;
mod view;

use std::time::Duration;

use futures::future::BoxFuture;
use ipfs_cluster_ipfs::{IpfsError, size::check_link_sizes};
use ipfs_cluster_protocol::{
    api::{folder::PlacedFiles, hint::Reason},
    claim::ClaimCommand,
    command::LEVEL_FILES,
    content::{
        Block, DAG_PB, RAW,
        edit::{Edit, EditError, Entry, TreePath},
    },
    id::Cid,
    records::folder::Folder,
    rpc::WriteError,
    state::query,
    tree::tree_key,
};
use serde::{Deserialize, Serialize};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

pub(super) use self::queue::Queues;
pub use self::view::View;
use super::{Cluster, ClusterError, add::Purpose};

/// Maximum size in bytes of the blocks that travel with an edit. Larger content needs an upload.
pub const ATTACHED_BYTES_MAX: usize = 128 * 1024;
/// Error of a removal or a move that has taken effect. Their responses have no place for a warning.
pub const MADE_WITH_ONE_COPY: &str = "the change is made, but only one holder of the files has stored it; run `ipfs-cluster-ctl overview`";
/// Pause before an edit without effect goes to the leader again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Time in which a former leader can still report the outcome of an edit.
const LAST_REPLY_TIME: Duration = Duration::from_secs(1);

/// Error of a command.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// The tree does not permit the command.
    #[error(transparent)]
    Edit(#[from] EditError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl From<IpfsError> for FilesError {
    fn from(error: IpfsError) -> Self {
        Self::Cluster(error.into())
    }
}

/// Place of the content that an edit links.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Linked {
    /// Blocks of a small file. Edits without content have none.
    Attached(Vec<Block>),
    /// The content has a temporary claim of the tree, which ends with the edit.
    Claimed(Cid),
}

impl Default for Linked {
    fn default() -> Self {
        Self::Attached(Vec::new())
    }
}

/// Edit for the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Submission {
    edit: Edit,
    linked: Linked,
}

/// Reply of the leader. The outer error concerns the cluster, the inner one the tree.
pub(super) type Outcome = Result<Result<(), EditError>, WriteError>;

/// Ends a temporary claim if the client leaves while the holders search for the content.
struct Abandoned(Option<(Cluster, Cid)>);

impl Drop for Abandoned {
    fn drop(&mut self) {
        if let Some(((cluster, cid), runtime)) = self.0.take().zip(Handle::try_current().ok()) {
            runtime.spawn(async move { Files(&cluster).release(cid).await });
        }
    }
}

/// Operations on the tree of the operator or of a tenant.
#[derive(Debug, Clone, Copy)]
pub struct Files<'a>(pub &'a Cluster);

impl<'a> Files<'a> {
    fn key(self) -> String {
        tree_key(self.0.tenant())
    }

    /// Returns the purpose of an upload that an edit will link. Without the edit, its pin ends after an hour.
    #[must_use]
    pub fn purpose(self) -> Purpose {
        Purpose::Files(self.key())
    }

    /// Returns whether all members know trees.
    pub async fn is_available(self) -> Result<bool, ClusterError> {
        self.0.has_level(LEVEL_FILES).await
    }

    pub(super) async fn require(self) -> Result<(), ClusterError> {
        let text =
            "the cluster has no mutable files yet: a peer is unreachable or has an older version";
        let hint = "start and upgrade all peers: `ipfs-cluster-ctl overview`";
        match self.is_available().await? {
            true => Ok(()),
            false => Err(ClusterError::Invalid(Reason::new(text, hint))),
        }
    }

    /// Returns whether this peer knows of an edit of the tree.
    #[must_use]
    pub fn has_tree(self) -> bool {
        self.0
            .records::<Folder>()
            .borrow()
            .contains_key(&self.key())
    }

    /// Like [`Self::has_tree`], and first waits for the writes through other peers.
    pub async fn has_latest_tree(self) -> Result<bool, ClusterError> {
        self.0.wait_for_latest_writes().await?;
        Ok(self.has_tree())
    }

    /// Returns the tree with all acknowledged edits.
    pub fn view(self) -> BoxFuture<'a, Result<View, FilesError>> {
        Box::pin(async move {
            self.0.wait_for_latest_writes().await?;
            Ok(View::open(self.0, self.key()).await?)
        })
    }

    /// Changes the tree. Returns after the new root has its copies.
    pub fn edit(self, edit: Edit, linked: Linked) -> BoxFuture<'a, Result<(), FilesError>> {
        Box::pin(async move {
            let cluster = self.0;
            cluster.check_writes_enabled()?;
            self.require().await?;
            let submission = Submission { edit, linked };
            let deadline = Instant::now() + cluster.settings().write_timeout;
            loop {
                cluster.check_not_fenced()?;
                match self.submit(submission.clone(), deadline).await {
                    Err(WriteError::NotLeader { .. } | WriteError::Unavailable(_))
                        if Instant::now() + RETRY_INTERVAL < deadline =>
                    {
                        sleep(RETRY_INTERVAL).await;
                    }
                    outcome => return Ok(outcome.map_err(ClusterError::from)??),
                }
            }
        })
    }

    /// Sends an edit to the leader. No peer may repeat it after an unknown outcome.
    async fn submit(self, submission: Submission, deadline: Instant) -> Outcome {
        let cluster = self.0;
        let leader = cluster.wait_for_leader(deadline).await;
        let leader = leader.ok_or(WriteError::NotLeader { leader: None })?;
        if leader == cluster.0.local_peer {
            return cluster.queue_edit(submission).await;
        }
        let replaced = async {
            cluster.wait_for_other_leader(&leader).await;
            sleep(LAST_REPLY_TIME).await;
        };
        tokio::select! {
            biased;
            outcome = cluster.forward_edit(&leader, submission) => outcome,
            () = replaced => Err(WriteError::Unknown("the leader has changed".to_owned())),
        }
    }

    /// Copies content to the holders of the tree, and then links it.
    pub fn link(
        self,
        cid: Cid,
        edit: impl FnOnce(Entry) -> Edit + Send + 'a,
    ) -> BoxFuture<'a, Result<(), FilesError>> {
        Box::pin(async move {
            if ![DAG_PB, RAW].contains(&cid.0.codec()) {
                return Err(not_unixfs(cid));
            }
            let is_new = self.0.claim_for_tree(&self.key(), cid).await?;
            let mut abandoned = Abandoned(is_new.then(|| (self.0.clone(), cid)));
            let entry = self.stored_entry(cid).await;
            abandoned.0 = None;
            let result = match entry {
                Ok(entry) => self.edit(edit(entry), Linked::Claimed(cid)).await,
                Err(error) => Err(error),
            };
            if is_new {
                self.release_after(&result, cid).await;
            }
            result
        })
    }

    /// Ends the temporary claim on content unless an edit has done so, or may still do so.
    pub async fn release_after(self, result: &Result<(), FilesError>, cid: Cid) {
        if !matches!(
            result,
            Ok(()) | Err(FilesError::Cluster(ClusterError::Unknown(_)))
        ) {
            self.release(cid).await;
        }
    }

    async fn release(self, cid: Cid) {
        let end = ClaimCommand::RefuseDeployment(self.key(), cid);
        // Otherwise the claim expires.
        let _ = self.0.change_owner(end).await;
    }

    /// Waits for the copies of claimed content. A tenant pays for the sizes in its links, so these must be right.
    async fn stored_entry(self, cid: Cid) -> Result<Entry, FilesError> {
        self.0.wait_for_claimed(&self.key(), cid).await?;
        let source = self.0.ipfs().member_source();
        let block = view::read_block(&*source, cid).await?;
        let entry = Entry::of(cid, &block.data).map_err(|_| not_unixfs(cid))?;
        if let Some(tenant) = self.0.tenant().map(str::to_owned) {
            let share = self.0.read_state(move |s| query::share(s, &tenant, &cid));
            if !share.await?.is_some_and(|share| share.is_checked) {
                check_link_sizes(&*source, cid, entry.size).await?;
            }
        }
        Ok(entry)
    }

    /// Makes a directory the root. The former root stays a version.
    pub async fn restore(self, root: Cid) -> Result<(), FilesError> {
        self.link(root, Edit::Restore).await
    }

    /// Brings the tree of another node along, and removes no file. A repeated import keeps the changes of clients.
    pub async fn import(self, root: Cid) -> Result<PlacedFiles, FilesError> {
        self.link(root, Edit::Import).await?;
        let beside = TreePath::of_import(&root);
        match self.view().await?.find(&beside).await {
            Err(FilesError::Edit(_)) => Ok(PlacedFiles::new(TreePath::default().to_string())),
            found => {
                let mut placed = PlacedFiles::new(beside.to_string());
                placed.is_changed = found?.cid != root;
                Ok(placed)
            }
        }
    }
}

fn not_unixfs(cid: Cid) -> FilesError {
    let text = format!("source must be a valid UnixFS (dag-pb or raw codec): {cid} is not");
    EditError::Other(text).into()
}
