//! Describes the versions of websites and folders.

use ipfs_cluster_protocol::{
    api::site::{VERSION_PAGE_MAX, VersionInfo},
    records::version::Version,
    site::{Site, target_root},
    state::{StateRead, StoreError, query},
};

use super::targets::{Targets, recursive_pin};
use crate::cluster::{Cluster, ClusterError};

/// Returns up to `limit` versions with numbers below `before`, the newest first.
pub(super) async fn page(
    cluster: &Cluster,
    site: &Site,
    before: u64,
    limit: usize,
) -> Result<Vec<VersionInfo>, ClusterError> {
    let (own, host, live) = (cluster.clone(), site.host.clone(), site.history.live);
    cluster
        .read_state(move |state| {
            let versions =
                query::newest_versions(state, &host, before, limit.min(VERSION_PAGE_MAX))?;
            versions
                .into_iter()
                .map(|version| describe(&own, state, version, live))
                .collect()
        })
        .await
}

pub(super) fn describe(
    cluster: &Cluster,
    state: &dyn StateRead,
    version: Version,
    live: u64,
) -> Result<VersionInfo, StoreError> {
    let payer = version.tenant.clone().unwrap_or_default();
    let mut info = VersionInfo::from(version);
    info.live = info.number == live;
    info.denied = Targets(cluster).is_denied(&info.target);
    if let Some(root) = target_root(&info.target) {
        let pin = recursive_pin(state, &root)?;
        info.unpinned = pin.is_none();
        info.size = pin.map(|pin| pin.spec.size).filter(|size| *size > 0);
        info.added =
            query::share(state, &payer, &root)?.and_then(|share| share.base.map(|_| share.added));
    }
    Ok(info)
}
