//! Checks the content of names, before and after their publication.

use ipfs_cluster_protocol::{
    api::{name::NameInfo, site::parse_target},
    content::ipns::format_name,
    id::PeerId,
    name::Name,
    site::target_root,
};

use super::Names;
use crate::{
    causes::Finding,
    cluster::{ClusterError, RequestError},
    features::targets::Targets,
};

/// Returns the label and the target of a name that the cluster signs.
fn signed_target(name: &Name) -> Option<(&str, &str)> {
    Some((name.label()?, &name.record.as_ref()?.target))
}

impl Names {
    /// Describes all names like [`Names::list`], and marks those whose content has no pin.
    pub async fn list_with_pins(&self) -> Result<Vec<NameInfo>, ClusterError> {
        let mut names = self.list();
        let targets = Vec::from_iter(
            names
                .iter()
                .map(|n| n.target.as_deref().unwrap_or_default()),
        );
        let faults = Targets(&self.0).faults(&targets).await?;
        for (name, faults) in names.iter_mut().zip(faults) {
            name.unpinned = faults.unpinned;
            if let Some(root) = name.target.as_deref().and_then(target_root) {
                name.unpinned |= !self.0.owns(root).await?;
            }
        }
        Ok(names)
    }

    /// Describes the most urgent problem of the keys, the records and their content.
    pub(in crate::features) async fn problem(&self) -> Option<Finding> {
        let renewal = self.parts().renewal_problem.lock().clone();
        if renewal.is_some() {
            return renewal;
        }
        let names = self.table();
        let owners = Vec::from_iter(names.values().filter_map(signed_target));
        Targets(&self.0).problem("name", &owners).await
    }

    /// Returns an error if a target leads back to the name of a key.
    pub async fn check_loop(&self, key: &str, target: &str) -> Result<(), RequestError> {
        let target = parse_target(target).map_err(RequestError::invalid)?;
        let name = format_name(&self.require_key(key).await?.0.id);
        Targets(&self.0).follow(&target, &name).map(drop)
    }

    /// Checks a new target. With `force`, returns the cause of a refusal as a warning.
    pub(super) async fn check_target(
        &self,
        id: &PeerId,
        target: &str,
        force: bool,
    ) -> Result<Option<String>, RequestError> {
        match self.check_content(id, target).await {
            Err(RequestError::Invalid(reason) | RequestError::Conflict(reason))
                if force && !self.0.is_limited() =>
            {
                Ok(Some(reason.message))
            }
            checked => checked.map(|()| None),
        }
    }

    async fn check_content(&self, id: &PeerId, target: &str) -> Result<(), RequestError> {
        let targets = Targets(&self.0);
        let path = targets.follow(target, &format_name(id))?;
        targets.check_pin(target, false).await?;
        // A plain CID has no path to miss, so its name need not wait for the first copy.
        let has_path = target.split('/').nth(3).is_some();
        if !has_path || targets.check_pin(&path, true).await? {
            return Ok(());
        }
        let source = self.0.block_source();
        Targets::check_found(&path, source.resolve(&path)).await
    }
}
