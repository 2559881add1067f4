//! Unpins of names in a bulk request, and the plans of its dry run.

use std::{collections::BTreeMap, iter::Peekable, sync::atomic::Ordering};

use ipfs_cluster_protocol::{
    command::Rejection,
    id::{Cid, LogIndex},
    rpc::{WriteError, WriteRequest},
    state::query::{self, UnpinPlan},
};

use super::{BulkChange, BulkRun, ChangeEffect, LineResults, PinChange};
use crate::cluster::{Cluster, ClusterError};

/// Size from which an unpin takes no further name. All names of a claim are smaller.
const NAMES_BYTES_MAX: usize = 16 * 1024;

impl BulkChange {
    /// Returns the name to which the change limits an unpin.
    pub(super) fn unpinned_name(&self) -> Option<&str> {
        self.name.as_deref().filter(|_| self.is_unpin())
    }

    fn is_unpin(&self) -> bool {
        matches!(self.change, PinChange::Unpin(_)) && self.list.is_none()
    }
}

/// Puts the lines with names last if a CID has only unpins. One write then ends the pin with all of its names.
pub(super) fn sort_unpins(changes: &mut [(usize, BulkChange)]) {
    if changes.iter().all(|(_, line)| line.is_unpin()) {
        changes.sort_by_key(|(_, line)| line.name.as_ref().map(|name| !name.is_empty()));
    }
}

/// Returns the position and the name of an unpin, and takes those of the unpins that follow it.
pub(super) fn adjacent_names(
    (position, name): (usize, &str),
    changes: &mut Peekable<impl Iterator<Item = (usize, BulkChange)>>,
) -> Vec<(usize, String)> {
    let (mut names, mut bytes) = (vec![(position, name.to_owned())], name.len());
    while let Some((position, line)) = changes.next_if(|(_, line)| {
        bytes < NAMES_BYTES_MAX && line.unpinned_name().is_some_and(|name| !name.is_empty())
    }) {
        let name = line.name.unwrap_or_default();
        bytes += name.len();
        names.push((position, name));
    }
    names
}

impl BulkRun {
    /// Removes names with one write, so that the trash gets all of them. `planned` has the names that a dry run has not really removed.
    pub(super) async fn unpin_names(
        &self,
        cid: Cid,
        lines: Vec<(usize, String)>,
        planned: &mut Vec<String>,
    ) -> LineResults {
        let (mut results, mut positions, mut names) =
            (Vec::new(), BTreeMap::new(), planned.clone());
        for (position, name) in lines {
            // The repetition of a list finds names that are already gone.
            let has_name = match names.contains(&name) {
                true => Ok(false),
                false => self.has_name(cid, &name).await,
            };
            match has_name {
                Ok(true) => {
                    positions.insert(name.clone(), position);
                    names.push(name);
                }
                Ok(false) => {
                    self.details.lock().unknown_names.insert(position);
                    results.push((position, Ok(ChangeEffect::Unchanged)));
                }
                Err(error) => results.push((position, Err(error))),
            }
        }
        if self.options.dry_run {
            planned.clone_from(&names);
        }
        if let Some(name) = names.pop().filter(|_| !positions.is_empty()) {
            let cluster = self
                .cluster
                .clone()
                .unpinning_name(name)
                .unpinning_further_names(names);
            let result = self.take_names(&cluster, cid, &positions).await;
            results.extend(
                positions
                    .into_values()
                    .map(|position| (position, result.clone())),
            );
        }
        results
    }

    /// Unpins the names of `cluster`, and notes those that no row of the trash will have.
    async fn take_names(
        &self,
        cluster: &Cluster,
        cid: Cid,
        positions: &BTreeMap<String, usize>,
    ) -> Result<ChangeEffect, ClusterError> {
        let plan = cluster.name_plan(cid).await?;
        let effect = match self.options.dry_run {
            true => Self::planned_unpin(cluster, cid).await?,
            false => {
                self.write_through(cluster, WriteRequest::Unpin { cid })
                    .await?
            }
        };
        if self.options.dry_run && !plan.ends_claim() {
            self.details.lock().only_names.extend(positions.values());
        }
        let is_kept = effect == ChangeEffect::Kept && !self.options.dry_run;
        let kept_at = is_kept.then(|| LogIndex(self.last_index.load(Ordering::Relaxed)));
        for removed in cluster.removed_names(cid, plan, kept_at).await {
            if let Some(position) = positions.get(&removed.name) {
                let names = &mut self.details.lock().removed_names;
                names.entry(*position).or_default().push(removed);
            }
        }
        Ok(effect)
    }

    /// Fails if the owner of the name refuses its unpin.
    async fn has_name(&self, cid: Cid, name: &str) -> Result<bool, ClusterError> {
        let cluster = self.cluster.clone().unpinning_name(name.to_owned());
        let refusal = match Self::refusal(&cluster, cid).await? {
            None => return Ok(true),
            Some(Rejection::UnknownRecord(_) | Rejection::NotPinned) => return Ok(false),
            Some(refusal) => refusal,
        };
        // The tenant has no request, and the refusal is about one of its versions.
        if cluster.tenant().is_some()
            && let Some(keeper) = cluster.keeper(cid, None).await?
            && !keeper.claim.spec.has_name(name)
        {
            return Ok(false);
        }
        Err(WriteError::from(refusal).into())
    }

    /// Fails if an unpin of the CID would remove several names besides the `planned` ones.
    pub(super) async fn check_single_name(
        &self,
        cid: Cid,
        planned: &[String],
    ) -> Result<(), ClusterError> {
        let tenant = self.cluster.tenant().map(str::to_owned);
        let names = self
            .cluster
            .read_state(move |state| query::unpinned_names(state, tenant.as_deref(), &cid));
        match names
            .await?
            .iter()
            .filter(|name| !planned.contains(name))
            .count()
        {
            0 | 1 => Ok(()),
            _ => Err(ClusterError::invalid(format!(
                "cannot unpin {cid}: it has several names, and the line has none; select the column of the names \
                 with --columns, or unpin all names with \"pin rm {cid}\""
            ))),
        }
    }

    async fn refusal(cluster: &Cluster, cid: Cid) -> Result<Option<Rejection>, ClusterError> {
        let (scope, tenant) = (cluster.2.scope.clone(), cluster.tenant().map(str::to_owned));
        cluster
            .read_state(move |state| query::planned_refusal(state, tenant.as_deref(), &cid, &scope))
            .await
    }

    pub(super) async fn planned_unpin(
        cluster: &Cluster,
        cid: Cid,
    ) -> Result<ChangeEffect, ClusterError> {
        if let Some(refusal) = Self::refusal(cluster, cid).await? {
            return Err(WriteError::from(refusal).into());
        }
        match cluster.unpin_plan(cid).await? {
            UnpinPlan::Kept(_) => Ok(ChangeEffect::Kept),
            _ => Ok(ChangeEffect::Applied),
        }
    }
}
