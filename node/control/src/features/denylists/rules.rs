//! Rules that all peers of the cluster apply.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream};
use ipfs_cluster_ipfs::{
    IpfsError,
    denylist::{ENTRY_BY_POSITION, SIBLING_SUFFIX, Subject, former_rules, is_page, parse_rule},
};
use ipfs_cluster_protocol::{
    api::{
        deny::{
            DenyCheck, DenyRequest, DenyResult, DenyRuleInfo, DenylistInfo, RULES_PER_REQUEST_MAX,
            denied_cids,
        },
        link::site_path,
        site::split_name,
    },
    content::{path::ContentPath, resolver::PathResolver},
    deny::{DenyChange, DenyRule, RuleHash},
    limits::DENY_NOTE_BYTES_MAX,
    state::query,
};
use tokio::time::{sleep, timeout};

use crate::{
    cluster::{Cluster, ClusterError, RequestError},
    features::{Features, names::SearchScope},
};

/// Number of CIDs per read of the state, and of concurrent unpins.
const CIDS_PER_STEP: usize = 256;
/// Maximum time to resolve the names and directories of a checked path.
const RESOLUTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time by which the search for missing paths delays the rules of a request.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of paths that this search follows concurrently.
const CONCURRENT_SEARCHES: usize = 16;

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

/// Returns the list that denies a CID, a path or a link on this peer. Resolves nothing, unlike
/// [`check_resolved`].
pub fn check(cluster: &Cluster, content: &str) -> Result<DenyCheck, RequestError> {
    let subject = Subject::parse_link(content).map_err(RequestError::invalid)?;
    Ok(DenyCheck {
        path: subject.to_string(),
        denied_by: cluster.ipfs().denylist().denied_by(&subject),
    })
}

/// Returns the list that denies a read of a CID, a path or a link on this peer.
///
/// # Errors
/// Fails if a name or a directory on the way is unavailable, because a rule may deny its content.
pub async fn check_resolved(cluster: &Cluster, content: &str) -> Result<DenyCheck, RequestError> {
    let subject = Subject::parse_link(content).map_err(RequestError::invalid)?;
    let is_page = is_page(content);
    let checked = async {
        if is_page
            && let denied @ Err(ClusterError::Ipfs(IpfsError::Denied { .. })) =
                check_read(cluster, &subject.index_page().to_path()).await
        {
            return denied;
        }
        let path = subject.to_path();
        let is_site = |host| Features::of(cluster).names.resolver.is_site(host);
        if split_name(&path).is_some_and(|(host, below)| below.len() > 1 && is_site(host)) {
            check_other_address(cluster, &path).await?;
        }
        check_read(cluster, &path).await
    };
    let checked = timeout(RESOLUTION_TIMEOUT, checked).await;
    let denied_by = match checked.unwrap_or(Err(IpfsError::Stalled(RESOLUTION_TIMEOUT).into())) {
        Err(ClusterError::Ipfs(IpfsError::Denied { list, .. })) => Some(list),
        Err(ClusterError::Ipfs(IpfsError::Rejected(text))) if text == ENTRY_BY_POSITION => {
            return Err(RequestError::invalid(text));
        }
        // The path leads to no content.
        Ok(()) | Err(ClusterError::Ipfs(IpfsError::NotFound(_) | IpfsError::Rejected(_))) => None,
        Err(error) => return Err(error.into()),
    };
    let path = format!("{subject}{}", if is_page { "/" } else { "" });
    Ok(DenyCheck { path, denied_by })
}

/// Fails if a rule names the other address of a page, which a website serves with and without `.html`.
async fn check_other_address(cluster: &Cluster, path: &str) -> Result<(), ClusterError> {
    let denial = async |suffix: &str| {
        let checked = match path.strip_suffix(".html") {
            Some(clean) => {
                let resolver = &Features::of(cluster).names.resolver;
                let resolved = resolver.content_path(format!("{clean}{suffix}"));
                resolved.await.map(drop)
            }
            None => check_read(cluster, &format!("{path}.html{suffix}")).await,
        };
        (checked.err()).filter(|e| matches!(e, ClusterError::Ipfs(IpfsError::Denied { .. })))
    };
    match denial("").await {
        Some(denied) if denial(SIBLING_SUFFIX).await.is_none() => Err(denied),
        _ => Ok(()),
    }
}

/// Applies the rules to the arguments of a read that an external IPFS node executes. Returns only
/// denials and the timeout, because the node reports other errors in its own words.
pub async fn check_arguments(cluster: &Cluster, paths: &[&str]) -> Result<(), ClusterError> {
    let denylist = cluster.ipfs().denylist();
    paths
        .iter()
        .try_for_each(|path| denylist.check_path(path))?;
    let resolved = async {
        for path in paths {
            if let Err(denied @ ClusterError::Ipfs(IpfsError::Denied { .. })) =
                check_read(cluster, path).await
            {
                return Err(denied);
            }
        }
        Ok(())
    };
    timeout(RESOLUTION_TIMEOUT, resolved)
        .await
        .unwrap_or(Err(IpfsError::Stalled(RESOLUTION_TIMEOUT).into()))
}

/// Applies the rules to the paths that an external IPFS node is about to read. Unlike
/// [`check_arguments`], also fails for a path that this peer cannot follow.
pub async fn check_forwarded(cluster: &Cluster, paths: &[&str]) -> Result<(), ClusterError> {
    // Only the cluster knows the aliases of a name, and the node may find another target.
    let names = Vec::from_iter(paths.iter().copied().filter(|path| path.contains("ipns/")));
    check_arguments(cluster, &names).await?;
    let followed = async {
        for path in paths {
            let (denylist, source) = (cluster.ipfs().denylist(), cluster.ipfs().block_source());
            denylist.check_forwarded(&*source, path).await?;
        }
        Ok(())
    };
    let followed = timeout(RESOLUTION_TIMEOUT, followed).await;
    Ok(followed.unwrap_or(Err(IpfsError::Stalled(RESOLUTION_TIMEOUT)))?)
}

/// Takes the steps of a read up to the first block of the content, and returns their error.
async fn check_read(cluster: &Cluster, path: &str) -> Result<(), ClusterError> {
    // The source for clients would report a missing block like a missing name.
    let (denylist, source) = (cluster.ipfs().denylist(), cluster.ipfs().block_source());
    if denylist.is_empty() {
        return Ok(());
    }
    let path = Features::of(cluster)
        .names
        .resolver
        .content_path(path.to_owned())
        .await?;
    Ok(denylist.check_content(&*source, &path).await?)
}

/// Returns whether a directory of the cluster lacks a name in a path, or `None` if that is unknown.
async fn is_missing(cluster: &Cluster, path: &str) -> Option<bool> {
    let names = &Features::of(cluster).names.resolver;
    let resolved = Box::pin(names.resolve(path, SearchScope::Cluster)).await;
    let path = (resolved.ok()?).map_or_else(|| path.to_owned(), |resolved| resolved.path);
    let source = cluster.ipfs().member_source();
    let mut resolver = PathResolver::new(ContentPath::parse(&path).ok()?).with_fields();
    while let Some(cid) = resolver.next_block() {
        if let Err(error) = resolver.push_block(&source.get(&cid).await.ok()?) {
            return Some(matches!(error.into(), IpfsError::NotFound(_)));
        }
    }
    Some(false)
}

/// Returns the paths of rules that lead to nothing, also not as the address of a page without `.html`, and the
/// number of paths for which that is unknown.
async fn missing_paths(cluster: &Cluster, rules: &[String]) -> (Vec<String>, u64) {
    let subjects = rules.iter().flat_map(|rule| Subject::parse_link(rule));
    let paths = BTreeMap::from_iter(subjects.map(|rule| (rule.to_path(), rule.to_string())));
    let has_names = |(path, _): &(String, String)| path.matches('/').count() > 2;
    let paths = Vec::from_iter(paths.into_iter().filter(has_names));
    let count = paths.len();
    let search = |(path, shown): (String, String)| async move {
        let page = format!("{path}.html");
        let is_missing = is_missing(cluster, &path).await? && is_missing(cluster, &page).await?;
        Some(is_missing.then_some(shown))
    };
    let found = stream::iter(paths)
        .map(search)
        .buffer_unordered(CONCURRENT_SEARCHES)
        .take_until(sleep(SEARCH_TIMEOUT));
    let found: Vec<Option<Option<String>>> = Box::pin(found.collect()).await;
    let unchecked = count - found.iter().flatten().count();
    let missing = BTreeSet::from_iter(found.into_iter().flatten().flatten());
    (Vec::from_iter(missing), unchecked as u64)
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
    let mut hashes = hashes.map_err(RequestError::invalid)?;
    let mut subjects = request
        .rules
        .iter()
        .flat_map(|rule| Subject::parse_link(rule));
    if let Some(empty) = subjects.find(|subject| denied && subject.is_empty_block()) {
        return Err(RequestError::invalid(format!(
            "cannot deny {empty}: unrelated content shares this empty block; omit the rule"
        )));
    }
    cluster.wait_for_latest_writes().await?;
    // The host of a website serves its own files, also at paths with a CID.
    let is_site = |host: &str| Features::of(cluster).names.resolver.is_site(host);
    let pages = request.rules.iter().filter_map(|rule| site_path(rule));
    let pages =
        pages.filter(|path| denied && split_name(path).is_some_and(|(host, _)| is_site(host)));
    hashes.extend(
        pages
            .flat_map(|path| Subject::parse(&path))
            .map(|page| page.hash()),
    );
    let current = cluster.records::<DenyRule>();
    let is_listed = |hash: &&RuleHash| current.borrow().hashes.binary_search(hash).is_ok();
    if !denied {
        let former = request.rules.iter().flat_map(|rule| former_rules(rule));
        hashes.extend(former.filter(|hash| is_listed(&hash)));
    }
    let hashes = Vec::from_iter(hashes);
    let changed = hashes.iter().filter(|h| is_listed(h) != denied).count() as u64;
    // Afterwards, the peer refuses to follow these paths.
    let (missing_paths, unchecked_paths) = match denied {
        true => missing_paths(cluster, &request.rules).await,
        false => (Vec::new(), 0),
    };
    let note = denied.then_some(request.note);
    // Former rules can make the hashes more than the rules of a request.
    let (first, rest) = hashes.split_at(hashes.len().min(RULES_PER_REQUEST_MAX));
    for hashes in [first]
        .into_iter()
        .chain(rest.chunks(RULES_PER_REQUEST_MAX))
    {
        let change = DenyChange::new(hashes.to_vec(), note.clone());
        cluster.change::<DenyRule>(change).await?;
    }
    Ok(DenyResult {
        changed,
        unpinned: None,
        missing_paths,
        unchecked_paths,
    })
}

/// Adds rules, and removes the pins of their CIDs with all claims, and their rows in the trash.
pub async fn deny_and_unpin(
    cluster: &Cluster,
    request: DenyRequest,
) -> Result<DenyResult, RequestError> {
    let subjects = (request.rules.iter()).flat_map(|rule| Subject::parse_link(rule));
    let cids = Vec::from_iter(subjects.flat_map(|subject| denied_cids(&subject.to_path())));
    let mut result = set(cluster, request, true).await?;
    let mut removed = 0;
    for cids in cids.chunks(CIDS_PER_STEP) {
        let wanted = cids.to_vec();
        let pins = cluster.read_state(move |state| query::pins_by_cid(state, &wanted));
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
        cluster.purge_trash(cids.to_vec()).await?;
    }
    result.unpinned = Some(removed);
    Ok(result)
}
