//! Turns uploads into versions of folders, and ends the versions that a folder no longer keeps.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::{add::AddParams, hint::Reason},
    claim::{ClaimCommand, Deployment, Owner},
    pin::{PinMode, PinSpec, Replication},
    placement::{MAX_SIZE_KEY, RULES_KEY, rules_in},
    records::folder::{Folder, VersionOptions, label},
    rpc::ClaimRequest,
    site::{Site, target_root},
    state::{StateHeader, StateRead, StoreError, query},
    tree::{TREE_NAME, is_tree},
};
use tokio::time::{Instant, sleep};

use super::{Purpose, base::Base};
use crate::cluster::{Cluster, ClusterError, Commit, files::Files};

/// Time for which a response waits for the end of older versions. Later, the leader ends them.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of the newest versions among which an upload looks for its own.
const LATER_VERSIONS_MAX: usize = 256;

/// Maximum number of versions that the leader checks each second while older ones wait.
const COUNTED_VERSIONS_MAX: u64 = 1000;

/// Next step for a version that holds up the retention.
pub(crate) const END_HOLD: &str = "if a restore has left it out, repeat that; otherwise, remove it with \"folder rm NAME@VERSION\"";
/// Next step for a folder whose newest version lacks its claim.
pub(crate) const RENEW_CLAIM: &str = "if a restore has left it out, repeat that; otherwise, save once with --replication and --on, such as --on '' for no rules";

/// Checks the options that no version of a website or a folder can have.
pub(in crate::cluster) fn check_version_options(params: &AddParams) -> Result<(), ClusterError> {
    if params.shard || params.options.expire_at.is_some() {
        let text = "a version of a site or a folder can have no shards and no expiry";
        return Err(ClusterError::invalid(text));
    }
    Ok(())
}

impl Purpose {
    /// Checks that the options of an upload suit this use.
    pub fn check(&self, params: &AddParams) -> Result<(), ClusterError> {
        match self {
            Self::Pin(_) | Self::Link(_) => Ok(()),
            // A tree relies on the sizes in its links, and on a directory as its root.
            Self::Folder(key, _) if is_tree(key) => {
                let text = format!("the folder {TREE_NAME} is the tree of `ipfs files`");
                let hint = "use another name, or `add` the directory and run `files restore CID`";
                Err(ClusterError::Invalid(Reason::new(text, hint)))
            }
            Self::Folder(..) | Self::Files(_) if params.no_pin => {
                Err(ClusterError::invalid("a version needs a pin; omit no-pin"))
            }
            Self::Folder(..) | Self::Files(_) | Self::Site(_) => check_version_options(params),
        }
    }
}

/// Facts from the start of an upload to a folder.
#[derive(Debug, Default)]
pub(super) struct VersionStart {
    /// Revision that the client has named, or else the present one.
    pub(super) follows: Option<u64>,
    /// Whether the client has chosen the copies. Otherwise, the upload inherits them.
    names_copies: bool,
    /// Keys of the metadata that the client has chosen.
    named_keys: Vec<String>,
}

/// Returns whether the newest version of a folder lacks its claim, from which the next one would inherit.
pub(crate) fn lacks_newest_claim(state: &dyn StateRead, folder: &Site) -> Result<bool, StoreError> {
    let owner = Owner::Version(folder.host.clone(), folder.history.live);
    let claim = target_root(&folder.target).map(|root| query::claim(state, &root, &owner));
    Ok(!is_tree(&folder.host) && claim.transpose()?.flatten().is_none())
}

/// Returns a version without a pin among those that `--keep` counts. It must not push out one with content, so none ends.
/// The pin of another owner does not suffice, because it can end or lack the content.
pub(in crate::cluster) fn counted_without_pin(
    state: &dyn StateRead,
    folder: &Site,
) -> Result<Option<u64>, StoreError> {
    let Some(count) = (folder.history.retention.count).filter(|_| !is_tree(&folder.host)) else {
        return Ok(None);
    };
    let limit = count.get().min(COUNTED_VERSIONS_MAX) as usize;
    for version in query::newest_versions(state, &folder.host, u64::MAX, limit)? {
        if let Some(root) = target_root(&version.target)
            && query::claim(state, &root, &Owner::Version(version.host, version.number))?
                .is_none_or(|claim| claim.spec.mode != PinMode::Recursive)
        {
            return Ok(Some(version.number));
        }
    }
    Ok(None)
}

/// Upload that asks to become the next version of a folder.
pub(super) struct VersionRequest {
    pub(super) key: String,
    pub(super) spec: PinSpec,
    pub(super) options: VersionOptions,
    pub(super) start: VersionStart,
}

impl VersionRequest {
    /// Describes how the folder differs from this request after its commit.
    fn differences(&self, state: &dyn StateRead) -> Result<Vec<String>, StoreError> {
        let (key, name, root) = (&self.key, label(&self.key), self.spec.cid);
        let mut found = Vec::new();
        let latest = query::newest_versions(state, key, u64::MAX, LATER_VERSIONS_MAX)?;
        if let Some(own) = latest
            .iter()
            .find(|it| target_root(&it.target) == Some(root))
        {
            let version = format!("{name}@{}", own.number);
            if own.is_incomplete && !self.options.is_incomplete {
                found.push(format!(
                    "another upload has ended meanwhile, so {version} may be outdated; it counts as incomplete, and ends no other version"
                ));
            }
            let claim = query::claim(state, &root, &Owner::Version(key.clone(), own.number))?;
            let pin = query::pin_by_cid(state, &root)?;
            if claim
                .as_ref()
                .is_some_and(|claim| !self.is_met_by(&claim.spec))
            {
                found.push(format!(
                    "{version} has other copies, rules, limits or metadata than requested, because a save replaces them only with changed files, and if nothing else changes the folder meanwhile; see `ipfs-cluster-ctl pin ls {root}`"
                ));
            }
            // A tenant learns nothing about other owners.
            if let Some((claim, pin)) = claim.zip(pin)
                && claim.tenant().is_none()
                && let rules = claim.spec.placement().rules
                && (rules != pin.spec.placement().rules
                    || !rules.is_empty() && pin.spec.replication == Replication::Everywhere)
            {
                found.push(format!(
                    "{version} has the content of an earlier pin or version, whose placement decides where the copies are; see `ipfs-cluster-ctl pin explain {root}`; `pin set` changes it for all owners"
                ));
            }
        }
        if let Some((folder, wanted)) = query::site(state, key)?.zip(self.options.retention)
            && folder.history.retention.changed_by(wanted) != folder.history.retention
        {
            found.push(format!(
                "{name} has changed meanwhile, so it does not have the requested retention; to change that, run `ipfs-cluster-ctl folder set {name}` with --keep or --keep-within"
            ));
        }
        Ok(found)
    }

    fn is_met_by(&self, stored: &PinSpec) -> bool {
        let (found, wanted) = (stored.placement(), self.spec.placement());
        let has_value = |key: &String| match key.as_str() {
            RULES_KEY => found.rules == wanted.rules,
            MAX_SIZE_KEY => found.max_size == wanted.max_size,
            _ => stored.metadata.get(key) == self.spec.metadata.get(key),
        };
        (!self.start.names_copies || stored.replication == self.spec.replication)
            && self.start.named_keys.iter().all(has_value)
    }
}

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
        let Some(host) = purpose.host() else {
            return Ok(None);
        };
        purpose.check(params)?;
        if let Purpose::Files(_) = purpose {
            Box::pin(Files(self).require()).await?;
        }
        if let Purpose::Folder(..) | Purpose::Files(_) = purpose {
            self.require_folders().await?;
            let options = &mut params.options;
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
                        || rules_in(&options.metadata).is_none())
                {
                    (
                        options.replication_factor_min,
                        options.replication_factor_max,
                    ) = former.replication.into();
                }
                former.metadata.append(&mut options.metadata);
                options.metadata = former.metadata;
            }
            if rules_in(&options.metadata).is_none() {
                options.metadata.remove(RULES_KEY);
            }
        }
        Ok(self
            .has_claims()
            .await?
            .then(|| Owner::Deployment(host.to_owned())))
    }

    /// Describes an upload to a folder that starts now. Precedes the search for the base, whose options must not be older.
    pub(super) async fn start_version(
        &self,
        purpose: &Purpose,
        params: &AddParams,
    ) -> Result<VersionStart, ClusterError> {
        let Purpose::Folder(key, version) = purpose else {
            return Ok(VersionStart::default());
        };
        let host = key.clone();
        let read = move |state: &dyn StateRead| match query::site(state, &host)? {
            Some(folder) => Ok((
                folder.history.revision(),
                lacks_newest_claim(state, &folder)?,
            )),
            None => Ok((0, false)),
        };
        let (revision, lacks_claim) = self.read_state(read).await?;
        let options = &params.options;
        let factors = (
            options.replication_factor_min,
            options.replication_factor_max,
        );
        let names_copies = factors != (0, 0) && !self.is_limited();
        // The defaults could mean fewer copies, or copies where the rules permit none.
        if lacks_claim
            && !(names_copies && options.metadata.contains_key(RULES_KEY) || self.is_limited())
        {
            return Err(ClusterError::Invalid(Reason::new(
                format!(
                    "the newest version of {} has no pin, so its copies, rules, size limit and metadata are unknown",
                    label(key)
                ),
                RENEW_CLAIM,
            )));
        }
        Ok(VersionStart {
            follows: version.follows.or(Some(revision)),
            names_copies,
            named_keys: options.metadata.keys().cloned().collect(),
        })
    }

    /// Makes an upload with its copies the newest version of a folder. Warns where the result differs from the request.
    pub(super) async fn commit_version(
        &self,
        mut request: VersionRequest,
    ) -> Result<(Commit, Option<String>), ClusterError> {
        request.options.follows = request.start.follows;
        let key = request.key.clone();
        let mut version = Deployment::new(key.clone(), format!("/ipfs/{}", request.spec.cid));
        self.2
            .user
            .as_deref()
            .unwrap_or_default()
            .clone_into(&mut version.by);
        (version.needs_pin, version.folder) = (true, Some(request.options.clone().into()));
        let index = self
            .write_claims(ClaimRequest::Command(ClaimCommand::Deploy(version)))
            .await?
            .index;
        self.wait_for_events(index).await;
        let compare = move |state: &dyn StateRead| {
            let is_applied = StateHeader::load(state)?.index >= index;
            is_applied.then(|| request.differences(state)).transpose()
        };
        let warning = match self.read_state(compare).await {
            Ok(Some(mut found)) => {
                let hold = self.hold_of_retention(&key).await;
                found.extend(hold.map(|hold| format!("{hold}; {END_HOLD}")));
                (!found.is_empty()).then(|| found.join("; "))
            }
            _ => Some(format!(
                "this peer lags, and has not checked whether the version is complete and has its options; see `ipfs-cluster-ctl folder history {}`",
                label(&key)
            )),
        };
        self.expire_versions(&key).await;
        let epoch = self.epoch();
        Ok((Commit { index, epoch }, warning))
    }

    fn due_folder(&self, key: &str) -> Option<Folder> {
        let folder = self.records::<Folder>().borrow().get(key).cloned();
        folder.filter(|folder| self.0.leader.has_due_version(folder))
    }

    /// Returns the version without a pin because of which the due ones stay.
    pub(crate) fn holding_version(
        &self,
        state: &dyn StateRead,
        folder: &Folder,
    ) -> Result<Option<u64>, StoreError> {
        match self.0.leader.has_due_version(folder) {
            true => counted_without_pin(state, &folder.0),
            false => Ok(None),
        }
    }

    /// Describes the result of [`Self::holding_version`].
    pub(crate) async fn hold_of_retention(&self, key: &str) -> Option<String> {
        let (folder, cluster) = (self.due_folder(key)?, self.clone());
        let found = self.read_state(move |state| cluster.holding_version(state, &folder));
        let (name, number) = (label(key), found.await.ok()??);
        Some(format!(
            "{name}@{number} has no pin of its own, so older versions stay in its place"
        ))
    }

    /// Ends the due versions of a folder as soon as the newest one has its copies.
    pub(crate) async fn expire_versions(&self, key: &str) {
        if self.hold_of_retention(key).await.is_some() {
            return;
        }
        let (leader, deadline) = (&self.0.leader, Instant::now() + EXPIRY_TIMEOUT);
        while let Some(folder) = self.due_folder(key).filter(|_| Instant::now() < deadline) {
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
