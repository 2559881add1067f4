//! Rules that all peers of the cluster apply.

use std::collections::BTreeSet;

use futures::future::join_all;
use ipfs_cluster_ipfs::denylist::{Subject, parse_rule};
use ipfs_cluster_protocol::{
    api::deny::{
        DenyCheck, DenyRequest, DenyResult, DenyRuleInfo, DenylistInfo, RULES_PER_REQUEST_MAX,
        denied_cids,
    },
    deny::{DenyChange, DenyRule, RuleHash},
    limits::DENY_NOTE_BYTES_MAX,
    state::query,
};

use crate::{
    cluster::{Cluster, ClusterError, RequestError},
    features::Features,
};

/// Number of CIDs per read of the state, and of concurrent unpins.
const CIDS_PER_STEP: usize = 256;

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
    let unpinned = None;
    Ok(DenyResult { changed, unpinned })
}

/// Adds rules, and removes the pins of their CIDs with all claims.
pub async fn deny_and_unpin(
    cluster: &Cluster,
    request: DenyRequest,
) -> Result<DenyResult, RequestError> {
    let cids = Vec::from_iter(request.rules.iter().flat_map(|rule| denied_cids(rule)));
    let mut result = set(cluster, request, true).await?;
    let mut removed = 0;
    for cids in cids.chunks(CIDS_PER_STEP) {
        let cids = cids.to_vec();
        let pins = cluster.read_state(move |state| query::pins_by_cid(state, &cids));
        let mut unpins = Vec::new();
        for pin in pins.await?.into_iter().flatten() {
            unpins.push(cluster.end_all_claims(pin.spec.cid));
        }
        for unpinned in join_all(unpins).await {
            match unpinned {
                Ok(_) => removed += 1,
                Err(ClusterError::NotPinned) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    result.unpinned = Some(removed);
    Ok(result)
}
