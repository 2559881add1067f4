//! Remembers the restores that have not brought back everything, and reports them.

use ipfs_cluster_protocol::{
    api::{hint::Reason, input::printable, overview::ProblemCode, time::Time},
    command::LEVEL_RESTORES,
    records::restore::{RestoreChange, UnfinishedRestore},
};

use crate::{
    causes::{Finding, Step, list},
    cluster::{Cluster, RequestError},
};

/// Records the start or the end of a restore.
pub async fn change(cluster: &Cluster, change: RestoreChange) -> Result<(), RequestError> {
    change.check().map_err(RequestError::invalid)?;
    if !cluster.has_level(LEVEL_RESTORES).await? {
        return Err(RequestError::Conflict(Reason::new(
            "the cluster remembers no restores yet: a peer is unreachable or has an older version",
            "start and upgrade all peers: `ipfs-cluster-ctl overview`",
        )));
    }
    cluster.change::<UnfinishedRestore>(change).await?;
    cluster.outdate_overview();
    Ok(())
}

pub(super) fn report_problem(cluster: &Cluster) {
    let restores = cluster.records::<UnfinishedRestore>().borrow().clone();
    let described = Vec::from_iter(restores.values().map(|restore| {
        let begun_at = Time::from(restore.begun_at).whole_seconds();
        format!("{} (begun {begun_at})", printable(&restore.backup))
    }));
    let problem = (!described.is_empty()).then(|| {
        let backups = list(&described, "and");
        Finding::new(
            format!("the restore of {backups} is unfinished, so pins, content and records can be missing"),
            Step::write(
                "wait for its end, repeat it and follow the steps that it prints, or do without the rest: ipfs-cluster-ctl restore --abandon",
            ),
        )
    });
    cluster
        .problems()
        .set(ProblemCode::RestoreUnfinished, problem);
}
