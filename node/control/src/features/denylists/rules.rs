//! Rules that all peers of the cluster apply.

use std::collections::BTreeSet;

use ipfs_cluster_ipfs::denylist::{Subject, parse_rule};
use ipfs_cluster_protocol::{
    api::deny::{
        DenyCheck, DenyRequest, DenyResult, DenyRuleInfo, DenylistInfo, RULES_PER_REQUEST_MAX,
    },
    deny::{DenyChange, DenyRule, RuleHash},
    limits::DENY_NOTE_BYTES_MAX,
    state::query,
};

use crate::{
    cluster::{Cluster, ClusterError, RequestError},
    features::Features,
};

/// Returns the rules of the cluster and the lists of this peer.
pub async fn list(cluster: &Cluster) -> Result<DenylistInfo, ClusterError> {
    let mut rules = cluster.read_state(|state| query::deny_rules(state)).await?;
    rules.sort_by_key(|rule| rule.added_at);
    let rules = rules.into_iter().map(DenyRuleInfo::from);
    Ok(DenylistInfo {
        rules: rules.collect(),
        lists: Features::of(cluster).subscriptions.list(),
    })
}

/// Returns the list that denies a CID, a path or a link on this peer.
pub fn check(cluster: &Cluster, content: &str) -> Result<DenyCheck, RequestError> {
    let subject = Subject::parse_link(content).map_err(RequestError::invalid)?;
    Ok(DenyCheck {
        path: subject.to_string(),
        denied_by: cluster.ipfs().denylist().denied_by(&subject),
    })
}

/// Adds or removes rules. Returns when this peer applies the change.
pub async fn set(
    cluster: &Cluster,
    request: DenyRequest,
    denied: bool,
) -> Result<DenyResult, RequestError> {
    if request.rules.len() > RULES_PER_REQUEST_MAX {
        let message = format!("too many rules: the limit is {RULES_PER_REQUEST_MAX} in a request");
        return Err(RequestError::invalid(message));
    }
    if request.note.len() > DENY_NOTE_BYTES_MAX {
        let message = format!("note too long: the limit is {DENY_NOTE_BYTES_MAX} bytes");
        return Err(RequestError::invalid(message));
    }
    let hashes = request.rules.iter().map(|rule| parse_rule(rule));
    let hashes = hashes.collect::<Result<BTreeSet<RuleHash>, _>>();
    let hashes: Vec<_> = hashes.map_err(RequestError::invalid)?.into_iter().collect();
    cluster.wait_for_latest_writes().await?;
    let current = cluster.records::<DenyRule>();
    let is_listed = |hash: &&RuleHash| current.borrow().hashes.binary_search(hash).is_ok();
    let changed = hashes.iter().filter(|h| is_listed(h) != denied).count() as u64;
    let note = denied.then_some(request.note);
    cluster
        .change::<DenyRule>(DenyChange::new(hashes, note))
        .await?;
    Ok(DenyResult { changed })
}
