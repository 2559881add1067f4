//! Lists, compares and removes folders and their versions. Uploads create them. Reads need no quorum.

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_ipfs::changed_paths::changed_paths;
use ipfs_cluster_protocol::{
    api::{
        error::truncate_for_error,
        folder::{FolderInfo, PathChange, Retention},
        hint::Reason,
        site::{VERSION_PAGE_MAX, VersionInfo},
        time::Time,
    },
    claim::ClaimCommand,
    records::{
        folder::{Folder, check_name, folder_key, label},
        version::Version,
    },
    site::Site,
    state::{StateRead, StoreError, query},
    time::Timestamp,
    tree::is_tree,
};

use super::versions;
use crate::{
    causes::{Finding, Step, list},
    cluster::{
        Cluster, ClusterError, ItemStream, RequestError,
        add::{END_HOLD, RENEW_CLAIM, lacks_newest_claim},
    },
};

/// Operations on the folders of the operator or of a tenant.
#[derive(Debug, Clone, Copy)]
pub struct Folders<'a>(pub &'a Cluster);

impl Folders<'_> {
    /// Returns the key for a name.
    pub fn key(&self, name: &str) -> Result<String, RequestError> {
        check_name(name).map_err(RequestError::invalid)?;
        Ok(folder_key(self.0.tenant(), name))
    }

    async fn find(&self, name: &str) -> Result<Site, RequestError> {
        let key = self.key(name)?;
        let found = self.0.read_state(move |state| query::site(state, &key));
        found.await?.ok_or_else(|| self.unknown(name))
    }

    /// Describes the folders. The operator also sees those of the tenants.
    pub async fn list(&self) -> Result<Vec<FolderInfo>, ClusterError> {
        let cluster = self.0.clone();
        self.0
            .read_state(move |state| {
                let mut listed = Vec::new();
                for Folder(folder) in query::records(state)? {
                    if !cluster.is_limited() || folder.tenant.as_deref() == cluster.tenant() {
                        listed.extend(describe(&cluster, state, folder)?);
                    }
                }
                Ok(listed)
            })
            .await
    }

    /// Names the folders of the operator whose newest version is incomplete or has no pin, or whose retention waits. Tenants cannot raise its alerts.
    pub(super) async fn problem(&self) -> Result<Option<Finding>, ClusterError> {
        let folders = self.0.records::<Folder>().borrow().clone();
        if folders.is_empty() {
            return Ok(None);
        }
        let mut hold = None;
        for Folder(folder) in folders.values().filter(|folder| folder.0.tenant.is_none()) {
            if hold.is_none() {
                hold = self.0.hold_of_retention(&folder.host).await;
            }
        }
        let read = self.0.read_state(move |state| {
            let (mut names, mut unpinned) = (Vec::new(), Vec::new());
            for Folder(folder) in folders.values().filter(|folder| folder.0.tenant.is_none()) {
                // The watch can be behind the state.
                let Some(folder) = query::site(state, &folder.host)? else {
                    continue;
                };
                if lacks_newest_claim(state, &folder)? {
                    unpinned.push(label(&folder.host).to_owned());
                } else if query::version(state, &folder.host, folder.history.live)?
                    .is_some_and(|newest| newest.is_incomplete)
                {
                    names.push(label(&folder.host).to_owned());
                }
            }
            Ok((names, unpinned))
        });
        let (names, unpinned) = read.await?;
        let kinds = [
            (unpinned, "has no pin", RENEW_CLAIM),
            (
                names,
                "is incomplete, so no older one expires",
                "save the folder again with one run at a time, and follow the advice of \"folder save\" for each file that it names",
            ),
        ];
        let found = kinds.iter().filter(|(names, ..)| !names.is_empty());
        let texts = found.clone().map(|(names, fault, _)| {
            format!(
                "the newest version of folder {} {fault}",
                list(names, "and")
            )
        });
        let step = found.map(|(.., step)| *step).next();
        let step = step.or(hold.as_ref().map(|_| END_HOLD));
        let message = Vec::from_iter(texts.chain(hold)).join("; ");
        Ok(step.map(|step| Finding::new(message, Step::write(step))))
    }

    pub async fn get(&self, name: &str) -> Result<FolderInfo, RequestError> {
        let (key, cluster) = (self.key(name)?, self.0.clone());
        let found = self.0.read_state(move |state| {
            query::site(state, &key)?.map_or(Ok(None), |folder| describe(&cluster, state, folder))
        });
        found.await?.ok_or_else(|| self.unknown(name))
    }

    /// Returns up to `limit` versions with numbers below `before`, the newest first.
    pub async fn history(
        &self,
        name: &str,
        before: u64,
        limit: usize,
    ) -> Result<Vec<VersionInfo>, RequestError> {
        Ok(versions::page(self.0, &self.find(name).await?, before, limit).await?)
    }

    /// Returns the version with a number, the `latest` one, or the one of a time or of the end of a day.
    pub async fn version(&self, name: &str, text: &str) -> Result<VersionInfo, RequestError> {
        let (folder, cluster, shown) = (
            self.find(name).await?,
            self.0.clone(),
            truncate_for_error(text),
        );
        let number = text
            .parse()
            .ok()
            .or((text == "latest").then_some(folder.history.live));
        let time = text
            .parse::<Time>()
            .or_else(|_| format!("{text}T23:59:59Z").parse())
            .ok();
        if number.is_none() && time.is_none() {
            return Err(RequestError::invalid(format_args!(
                "invalid version {shown:?}: use a number, 2026-01-31 or 2026-01-31T12:00:00Z"
            )));
        }
        let found = self.0.read_state(move |state| {
            let found = match number {
                Some(number) => query::version(state, &folder.host, number)?,
                // Lists show whole seconds.
                None => version_at(
                    state,
                    &folder.host,
                    time.and_then(|time| time.whole_seconds().timestamp())
                        .unwrap_or_default()
                        .plus_ms(999),
                )?,
            };
            found
                .map(|version| versions::describe(&cluster, state, version, folder.history.live))
                .transpose()
        });
        let hint = format!("list the versions: `ipfs-cluster-ctl folder history {name}`");
        found.await?.ok_or_else(|| {
            RequestError::NotFound(Reason::new(
                match number {
                    Some(_) => format!("folder {name} has no version {shown}"),
                    None => format!("folder {name} has no version from {shown} or before"),
                },
                hint,
            ))
        })
    }

    /// Returns the paths that differ. The defaults are the newest version, and the one before `to`.
    pub async fn diff(
        &self,
        name: &str,
        from: Option<&str>,
        to: Option<&str>,
    ) -> Result<ItemStream<PathChange>, RequestError> {
        let to = self.version(name, to.unwrap_or("latest")).await?;
        let first = || {
            RequestError::NotFound(Reason::new(
                format!("folder {name} has no version before {}", to.number),
                format!("list the versions: `ipfs-cluster-ctl folder history {name}`"),
            ))
        };
        let from = match from {
            Some(from) => self.version(name, from).await?,
            None => self
                .history(name, to.number, 1)
                .await?
                .pop()
                .ok_or_else(first)?,
        };
        let source = self.0.content_source(&to.target).await?;
        let (old, new) = (
            source.resolve(&from.target).await?,
            source.resolve(&to.target).await?,
        );
        Ok(changed_paths(source, old, new)
            .map_err(ClusterError::from)
            .boxed())
    }

    /// Changes the retention, and ends the versions that it does not keep.
    pub async fn retain(
        &self,
        name: &str,
        retention: Retention,
    ) -> Result<FolderInfo, RequestError> {
        self.0.wait_for_latest_writes().await?;
        let key = self.find(name).await?.host;
        self.0
            .change_owner(ClaimCommand::Retain(key.clone(), retention))
            .await?;
        self.0.expire_versions(&key).await;
        self.get(name).await
    }

    /// Removes a folder, and unpins the versions that nothing else needs.
    pub async fn remove(&self, name: &str) -> Result<(), RequestError> {
        self.0.wait_for_latest_writes().await?;
        let host = self.find(name).await?.host;
        self.0
            .change_owner(ClaimCommand::RemoveSite { host, unpin: true })
            .await
    }

    /// Removes a version that is not the newest one.
    pub async fn remove_version(&self, name: &str, number: u64) -> Result<(), RequestError> {
        self.0.wait_for_latest_writes().await?;
        let key = self.find(name).await?.host;
        self.0
            .change_owner(ClaimCommand::EndVersion(key, number))
            .await
    }

    fn unknown(&self, name: &str) -> RequestError {
        let hint = match self.0.tenant() {
            Some(_) => "list the folders: `ipfs-cluster-ctl folder ls`",
            None => {
                "list the folders: `ipfs-cluster-ctl folder ls`; that of a tenant needs --tenant"
            }
        };
        RequestError::NotFound(Reason::new(format!("folder {name} does not exist"), hint))
    }
}

fn describe(
    cluster: &Cluster,
    state: &dyn StateRead,
    folder: Site,
) -> Result<Option<FolderInfo>, StoreError> {
    let Some(newest) = query::version(state, &folder.host, folder.history.live)? else {
        return Ok(None);
    };
    let newest = versions::describe(cluster, state, newest, folder.history.live)?;
    let oldest = query::replaced_versions(state, &folder, 1)?.pop();
    let folder = Folder(folder);
    let held_by = cluster.holding_version(state, &folder)?;
    let mut info = FolderInfo::new(folder.0, newest, oldest.map(|(_, at)| at));
    info.held_by = held_by;
    Ok(Some(info))
}

/// Returns the version that was the newest one at a time, if it still exists.
fn version_at(
    state: &dyn StateRead,
    key: &str,
    time: Timestamp,
) -> Result<Option<Version>, StoreError> {
    let mut before = u64::MAX;
    loop {
        let page = query::newest_versions(state, key, before, VERSION_PAGE_MAX)?;
        let Some(oldest) = page.last() else {
            return Ok(None);
        };
        before = oldest.number;
        if let Some(found) = page.into_iter().find(|version| {
            // The version of a tree has the time of its last edit, and the next one that of a later edit.
            version.deployed_at <= time
                && (is_tree(key) || version.replaced_at.is_none_or(|end| end > time))
        }) {
            return Ok(Some(found));
        }
    }
}
