//! Turns uploads into versions of folders, and ends the versions that a folder no longer keeps.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::{add::AddParams, hint::Reason},
    claim::{ClaimCommand, Deployment, Owner},
    id::Cid,
    pin::Replication,
    placement::RULES_KEY,
    records::folder::{Folder, VersionOptions, label},
    rpc::ClaimRequest,
    site::target_root,
    state::query,
    tree::{TREE_NAME, is_tree},
};
use tokio::time::{Instant, sleep};

use super::{Purpose, base::Base};
use crate::cluster::{Cluster, ClusterError, Commit, files::Files};

/// Time for which a response waits for the end of older versions. Later, the leader ends them.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(3);

impl Cluster {
    pub(crate) async fn require_folders(&self) -> Result<(), ClusterError> {
        let text = "the cluster has no folders yet: a peer is unreachable or has an older version";
        let hint = "start and upgrade all peers: `ipfs-cluster-ctl overview`";
        self.has_folders()
            .await?
            .then_some(())
            .ok_or_else(|| ClusterError::Invalid(Reason::new(text, hint)))
    }

    /// Checks and completes the options for a version, and returns the owner of its upload.
    pub(super) async fn prepare_version(
        &self,
        purpose: &Purpose,
        params: &mut AddParams,
        base: Option<&Base>,
    ) -> Result<Option<Owner>, ClusterError> {
        let (Some(host), options) = (purpose.host(), &mut params.options) else {
            return Ok(None);
        };

        match purpose {
            Purpose::Files(_) => Box::pin(Files(self).require()).await?,
            // A tree relies on the sizes in its links, and on a directory as its root.
            Purpose::Folder(key, _) if is_tree(key) => {
                let text = format!("the folder {TREE_NAME} is the tree of `ipfs files`");
                let hint = "use another name, or `add` the directory and run `files restore CID`";
                return Err(ClusterError::Invalid(Reason::new(text, hint)));
            }
            _ => {}
        }
        if let Purpose::Folder(..) | Purpose::Files(_) = purpose {
            self.require_folders().await?;
            if params.no_pin {
                return Err(ClusterError::invalid("a version needs a pin; omit no-pin"));
            }
            if matches!(purpose, Purpose::Folder(..))
                && (params.shard || options.expire_at.is_some())
            {
                let text =
                    "a version of a folder has neither shards nor an expiry; use keep-within";
                return Err(ClusterError::invalid(text));
            }
            label(host).clone_into(&mut options.name);
            // A forgotten flag must not weaken a folder, or take it out of a catalog.
            if let Some(mut former) = base.and_then(|base| base.claimed.clone()) {
                if self.is_limited() {
                    former.metadata.remove(RULES_KEY);
                } else if (
                    options.replication_factor_min,
                    options.replication_factor_max,
                ) == (0, 0)
                    && (former.replication != Replication::Everywhere
                        || !options.metadata.contains_key(RULES_KEY))
                {
                    (
                        options.replication_factor_min,
                        options.replication_factor_max,
                    ) = former.replication.into();
                }
                former.metadata.append(&mut options.metadata);
                options.metadata = former.metadata;
            }
        }
        Ok(self
            .has_claims()
            .await?
            .then(|| Owner::Deployment(host.to_owned())))
    }

    /// Returns the revision that an upload follows if it starts now.
    pub(super) async fn folder_revision(
        &self,
        purpose: &Purpose,
    ) -> Result<Option<u64>, ClusterError> {
        let Purpose::Folder(key, _) = purpose else {
            return Ok(None);
        };
        let key = key.clone();
        let folder = self
            .read_state(move |state| query::site(state, &key))
            .await?;
        Ok(Some(folder.map_or(0, |folder| folder.history.revision())))
    }

    /// Returns a warning if the newest version of a folder has this root, and is incomplete.
    pub(super) async fn overtaken_version(&self, key: &str, root: Cid) -> Option<String> {
        let (name, key) = (label(key), key.to_owned());
        let newest = self.read_state(move |state| match query::site(state, &key)? {
            Some(folder) => query::version(state, &key, folder.history.live),
            None => Ok(None),
        });
        let newest = newest.await.ok()??;
        (newest.is_incomplete && target_root(&newest.target) == Some(root)).then(|| {
            format!(
                "another upload has ended meanwhile, so {name}@{} may be outdated; it counts as incomplete, and ends no other version",
                newest.number
            )
        })
    }

    /// Makes an upload with its copies the newest version of a folder.
    pub(super) async fn commit_version(
        &self,
        key: &str,
        root: Cid,
        options: &VersionOptions,
    ) -> Result<Commit, ClusterError> {
        let mut version = Deployment::new(key.to_owned(), format!("/ipfs/{root}"));
        self.2
            .user
            .as_deref()
            .unwrap_or_default()
            .clone_into(&mut version.by);
        (version.needs_pin, version.folder) = (true, Some(options.clone().into()));
        let index = self
            .write_claims(ClaimRequest::Command(ClaimCommand::Deploy(version)))
            .await?
            .index;
        self.wait_for_events(index).await;
        self.expire_versions(key).await;
        Ok(Commit {
            index,
            epoch: self.epoch(),
        })
    }

    /// Ends the due versions of a folder as soon as the newest one has its copies.
    pub(crate) async fn expire_versions(&self, key: &str) {
        let (leader, deadline) = (&self.0.leader, Instant::now() + EXPIRY_TIMEOUT);
        let due = || {
            self.records::<Folder>()
                .borrow()
                .get(key)
                .filter(|folder| leader.has_due_version(folder))
                .cloned()
        };
        while let Some(folder) = due().filter(|_| Instant::now() < deadline) {
            match leader.expiry_of_versions(&folder).await {
                Some(command) => {
                    if self.change_owner(command).await.is_err() {
                        return;
                    }
                }
                None => sleep(EXPIRY_TIMEOUT / 100).await,
            }
        }
    }
}
