//! Lists the versions of a website, and returns to one of them.

use ipfs_cluster_protocol::{
    api::{
        error::truncate_for_error,
        hint::Reason,
        site::{SiteInfo, VERSION_PAGE_MAX, VersionInfo, parse_target},
    },
    command::LEVEL_LINKS,
    records::version::Version,
    site::Site,
    state::{StateRead, StoreError, query},
};

use super::{SiteChange, Sites};
use crate::{
    cluster::{ClusterError, RequestError},
    features::versions,
};

fn not_yet(lack: &str) -> RequestError {
    let text = format!("{lack} yet: a peer is unreachable or has an older version");
    let hint = "start and upgrade all peers: `ipfs-cluster-ctl overview`";
    RequestError::Conflict(Reason::new(text, hint))
}

impl Sites {
    /// Returns an error while the feature level has no versions.
    pub(super) async fn require_versions(&self) -> Result<(), RequestError> {
        if self.0.has_claims().await? {
            return Ok(());
        }
        Err(not_yet("sites have no versions"))
    }

    /// Returns whether each leader can decode the message of a deployment.
    pub(super) async fn has_messages(&self) -> Result<bool, RequestError> {
        Ok(self.0.has_level(LEVEL_LINKS).await?)
    }

    /// Returns a warning unless the live version has the message of its deployment.
    pub(super) async fn lost_message(&self, site: &Site, message: &str) -> Option<String> {
        let (host, number) = (site.host.clone(), site.history.live);
        if message.is_empty() {
            return None;
        }
        let read = move |state: &dyn StateRead| query::version(state, &host, number);
        let cause = match self.has_messages().await.ok()? {
            false => "a peer is unreachable or has an older version",
            true if self.0.read_state(read).await.ok()??.message == message => return None,
            true => "unchanged content makes no version",
        };
        Some(format!("the message is not stored: {cause}"))
    }

    /// Returns up to `limit` versions with numbers below `before`, the newest first. Needs no quorum.
    pub async fn history(
        &self,
        host: &str,
        before: u64,
        limit: usize,
    ) -> Result<Vec<VersionInfo>, RequestError> {
        self.0.check_recovered()?;
        self.require_versions().await?;
        Ok(versions::page(&self.0, &self.find(host)?, before, limit).await?)
    }

    /// Makes an existing version live, with the checks of a deployment.
    ///
    /// `version` is a number, a CID or a target. The default is the version that was live before, or else
    /// the newest one below the live one.
    pub async fn roll_back(
        &self,
        host: &str,
        version: Option<&str>,
        force: bool,
    ) -> Result<SiteInfo, RequestError> {
        let site = self.require(host).await?;
        self.require_versions().await?;
        let Some(found) = self.find_version(&site, version).await? else {
            let (host, live) = (&site.host, site.history.live);
            let text = match version {
                Some(text) => format!("{host} has no version {:?}", truncate_for_error(text)),
                None => format!("{host} has no version before the live version {live}"),
            };
            let hint = format!("list the versions: `ipfs-cluster-ctl site history {host}`");
            return Err(RequestError::NotFound(Reason::new(text, hint)));
        };
        let change = self.check_target(found.host, found.target, force).await?;
        let rollback = Some(found.number);
        self.set(SiteChange { rollback, ..change }).await
    }

    pub(super) async fn find_version(
        &self,
        site: &Site,
        text: Option<&str>,
    ) -> Result<Option<Version>, ClusterError> {
        let (host, live) = (site.host.clone(), site.history.live);
        let text = text.map(|text| text.trim().to_owned());
        // After an earlier rollback, the versions in between were bad.
        let previous = site
            .history
            .recent
            .iter()
            .find(|former| former.number < live);
        let below = previous.map_or(live, |former| former.number + 1);
        let read = move |state: &dyn StateRead| {
            let Some(text) = text else {
                return Ok(query::newest_versions(state, &host, below, 1)?.pop());
            };
            match (text.parse(), parse_target(&text)) {
                (Ok(number), _) => query::version(state, &host, number),
                (_, Ok(target)) => newest_within(state, &host, &target),
                _ => Ok(None),
            }
        };
        self.0.read_state(read).await
    }
}

/// Returns the newest version whose target is a path or lies below it.
fn newest_within(
    state: &dyn StateRead,
    host: &str,
    path: &str,
) -> Result<Option<Version>, StoreError> {
    let is_within = |version: &Version| {
        let below = version.target.strip_prefix(path);
        below.is_some_and(|below| below.is_empty() || below.starts_with('/'))
    };
    let mut before = u64::MAX;
    loop {
        let page = query::newest_versions(state, host, before, VERSION_PAGE_MAX)?;
        let Some(oldest) = page.last() else {
            return Ok(None);
        };
        before = oldest.number;
        if let Some(found) = page.into_iter().find(is_within) {
            return Ok(Some(found));
        }
    }
}
