//! Follows a name to its content.
//!
//! A key has a record in the state or in the network. A domain is a website of the cluster or has a
//! DNSLink. Clients choose the names, so the cache and the number of searches have limits.

use std::{fmt, sync::Arc, time::Duration};

use hashlink::LruCache;
use ipfs_cluster_ipfs::{IpfsError, SharedIpfs, ipns};
use ipfs_cluster_protocol::{
    api::{
        error::truncate_for_error,
        site::{parse_target, split_name},
    },
    id::PeerId,
    limits::SITE_TARGET_BYTES_MAX,
    name::{NameRecord, NameTable},
    site::{OPEN_PAGES_MS, Site},
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};

use super::dnslink::DnsLinks;
use crate::{
    cluster::{ClusterError, RequestError},
    features::sites::{NAME_CHAIN_MAX, find_site},
};

/// Time for which browsers use the files of a website without a request.
const SITE_MAX_AGE: Duration = Duration::from_secs(60);
/// Maximum number of former versions in which a gateway looks for a file.
const FORMER_PATHS_MAX: usize = 32;
/// Maximum number of foreign names in the cache.
const CACHED_NAMES_MAX: usize = 4096;
/// Maximum time for which the cache contains a record.
const CACHE_TIME_MAX: Duration = Duration::from_secs(3600);
/// Time until the next search for a name without a record.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// Maximum number of concurrent searches for clients.
const CONCURRENT_SEARCHES_MAX: usize = 32;
/// Timeout of a search, and of the wait for other searches.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);

/// Sources of the records of foreign keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchScope {
    /// Foreign keys have no records.
    Cluster,
    /// The cache, then the network.
    Network,
    /// A new search in the network.
    NetworkWithoutCache,
}

/// Content of a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// Path without escapes.
    pub path: String,
    /// Time for which clients may keep the result.
    pub max_age: Duration,
    /// Path before a recent change of a website.
    pub previous: Option<String>,
}

impl Resolved {
    fn join(self, below: &str) -> Self {
        Self {
            path: self.path + below,
            previous: self.previous.map(|previous| previous + below),
            ..self
        }
    }
}

/// Resolver of the names of a peer. Cheap to clone.
#[derive(Clone)]
pub struct Resolver {
    ipfs: SharedIpfs,
    sites: watch::Receiver<Arc<[Site]>>,
    names: watch::Receiver<Arc<NameTable>>,
    dns: Option<Arc<DnsLinks>>,
    /// Whether the IPFS node resolves foreign names itself.
    node_resolves: bool,
    foreign: Arc<ForeignRecords>,
}

struct ForeignRecords {
    /// Results of searches, with the times at which they expire.
    cache: Mutex<LruCache<PeerId, (Option<NameRecord>, Instant)>>,
    searches: Semaphore,
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

/// Returns the time for which clients may cache a record.
fn max_age(record: &NameRecord) -> Duration {
    Duration::from_millis(record.ttl_ms.min(record.valid_until.ms_since(wall_clock())))
}

/// Returns the content that pages of a website may still have open, the latest first.
fn recent_targets(site: &Site) -> impl Iterator<Item = &str> {
    let previous = site.previous.as_deref().filter(|_| site.history.is_empty());
    let previous = previous.map(|target| (target, site.updated_at));
    let recent = site.history.recent.iter().map(|v| (&*v.target, v.until));
    recent.chain(previous).filter_map(|(target, until)| {
        let is_recent = wall_clock().ms_since(until) < OPEN_PAGES_MS;
        (is_recent && split_name(target).is_none()).then_some(target)
    })
}

impl Resolver {
    /// Creates a resolver without DNSLink.
    #[must_use]
    pub fn new(
        ipfs: SharedIpfs,
        sites: watch::Receiver<Arc<[Site]>>,
        names: watch::Receiver<Arc<NameTable>>,
    ) -> Self {
        Self {
            ipfs,
            sites,
            names,
            dns: None,
            node_resolves: true,
            foreign: Arc::new(ForeignRecords {
                cache: Mutex::new(LruCache::new(CACHED_NAMES_MAX)),
                searches: Semaphore::new(CONCURRENT_SEARCHES_MAX),
            }),
        }
    }

    /// Resolves all names for a node that knows none.
    pub(super) fn replace_node_resolution(&mut self, dns: Option<DnsLinks>) {
        (self.dns, self.node_resolves) = (dns.map(Arc::new), false);
    }

    /// Returns whether a host is a website of the cluster.
    #[must_use]
    pub fn is_site(&self, host: &str) -> bool {
        find_site(&self.sites.borrow(), host).is_some()
    }

    /// Returns whether a host is a preview of a website.
    #[must_use]
    pub fn is_preview(&self, host: &str) -> bool {
        find_site(&self.sites.borrow(), host).is_some_and(|site| site.preview.is_some())
    }

    /// Returns the error for a name without content.
    #[must_use]
    pub fn unknown_name(name: &str) -> RequestError {
        let name = truncate_for_error(name);
        let message = if name.contains('.') {
            format!("{name} is not a site of this gateway and has no DNSLink; use /ipfs/CID")
        } else if name.parse::<PeerId>().is_ok() {
            format!("could not resolve name: {name} has no valid record")
        } else {
            let cause = "use a domain, or the name of a key such as k51…";
            return RequestError::invalid(format!("invalid name {name:?}: {cause}"));
        };
        RequestError::NotFound(message.into())
    }

    /// Converts `/ipns/NAME/…` to a path that the IPFS node resolves. Returns other paths unchanged.
    pub async fn content_path(&self, path: String) -> Result<String, ClusterError> {
        let Some((name, _)) = split_name(&path) else {
            return Ok(path);
        };
        let scope = match self.node_resolves {
            true => SearchScope::Cluster,
            false => SearchScope::Network,
        };
        let error = match Box::pin(self.resolve(&path, scope)).await {
            Ok(Some(resolved)) => return Ok(resolved.path),
            Ok(None) if self.node_resolves => return Ok(path),
            Ok(None) => Self::unknown_name(name),
            Err(RequestError::Cluster(error)) => return Err(error),
            Err(error) => error,
        };
        Err(IpfsError::NotFound(error.to_string()).into())
    }

    /// Follows `/ipns/NAME/…` to `/ipfs/CID/…`. Returns `None` if the first name does not exist.
    pub async fn resolve(
        &self,
        path: &str,
        scope: SearchScope,
    ) -> Result<Option<Resolved>, RequestError> {
        let Some((name, below)) = split_name(path) else {
            return Ok(None);
        };
        let denylist = self.ipfs.denylist();
        denylist.check_path(path)?;
        let Some((resolved, aliases)) = self.resolve_with_aliases(name, scope).await? else {
            return Ok(None);
        };
        denylist.check_below(&aliases, below)?;
        Ok(Some(resolved.join(below)))
    }

    /// Follows a name to its content. Also returns each `/ipns/…` on the way, because their rules
    /// apply to the paths below the name.
    pub async fn resolve_with_aliases(
        &self,
        name: &str,
        scope: SearchScope,
    ) -> Result<Option<(Resolved, Vec<String>)>, RequestError> {
        let path = format!("/ipns/{name}");
        let Some(mut resolved) = self.follow(&path, scope).await? else {
            return Ok(None);
        };
        let mut aliases = vec![path.clone()];
        let path = truncate_for_error(&path);
        for links in 1.. {
            let Some((name, below)) = split_name(&resolved.path) else {
                break;
            };
            if links == NAME_CHAIN_MAX {
                let text = format!("failed to resolve {path}: more than {NAME_CHAIN_MAX} links");
                return Err(RequestError::invalid(text));
            }
            if below.len() > SITE_TARGET_BYTES_MAX {
                return Err(RequestError::invalid(format!("path of {path} is too long")));
            }
            let next = self.follow(&resolved.path, scope).await?;
            let mut next = next.ok_or_else(|| Self::unknown_name(name))?;
            next.max_age = next.max_age.min(resolved.max_age);
            aliases.push(std::mem::replace(&mut resolved, next).path);
        }
        Ok(Some((resolved, aliases)))
    }

    /// Replaces the name at the start of a path by its target, which can be another name.
    pub async fn follow(
        &self,
        path: &str,
        scope: SearchScope,
    ) -> Result<Option<Resolved>, RequestError> {
        let Some((name, below)) = split_name(path) else {
            return Ok(None);
        };
        self.ipfs.denylist().check_path(path)?;
        // Each request to a website gets here, and would pay for the error and for the size of the search.
        let link = match (!name.contains('.')).then(|| name.parse::<PeerId>()) {
            Some(Ok(id)) => Box::pin(self.follow_key(&id, scope)).await?,
            _ => self.follow_domain(&name.to_ascii_lowercase()).await?,
        };
        Ok(link.map(|link| link.join(below)))
    }

    /// Returns the recent content of the websites to which `/ipns/NAME/…` leads, the latest first.
    pub async fn former_paths(&self, path: &str, scope: SearchScope) -> Vec<String> {
        let (mut path, mut former) = (path.to_owned(), Vec::new());
        for _ in 0..NAME_CHAIN_MAX {
            let Some((name, below)) = split_name(&path) else {
                break;
            };
            if let Some(site) = find_site(&self.sites.borrow(), &name.to_ascii_lowercase()) {
                former.extend(recent_targets(site).map(|target| [target, below].concat()));
            }
            let Ok(Some(next)) = self.follow(&path, scope).await else {
                break;
            };
            path = next.path;
        }
        former.truncate(FORMER_PATHS_MAX);
        former
    }

    async fn follow_domain(&self, domain: &str) -> Result<Option<Resolved>, RequestError> {
        // Without a quorum, the row of a preview can outlast its time.
        let is_current = |site: &&Site| site.preview.is_none() || !site.has_ended(wall_clock());
        let site = find_site(&self.sites.borrow(), domain)
            .filter(is_current)
            .map(|site| Resolved {
                path: site.target.clone(),
                max_age: SITE_MAX_AGE,
                previous: recent_targets(site).next().map(str::to_owned),
            });
        let (None, Some(dns)) = (&site, &self.dns) else {
            return Ok(site);
        };
        let link = Box::pin(dns.find(domain)).await?;
        Ok(link.map(|(path, max_age)| Resolved {
            path,
            max_age,
            previous: None,
        }))
    }

    async fn follow_key(
        &self,
        id: &PeerId,
        scope: SearchScope,
    ) -> Result<Option<Resolved>, RequestError> {
        // The cluster decides about the names that it signs, even if it cannot renew their records.
        let own = self.names.borrow().get(id).cloned();
        let record = match own.filter(|name| name.key.is_some() && name.record.is_some()) {
            Some(name) => name.record,
            None => self.record(id, scope).await.map(|(record, _)| record),
        };
        let Some(record) = record else {
            return Ok(None);
        };
        Ok(Some(Resolved {
            path: parse_target(&record.target).map_err(IpfsError::Rejected)?,
            max_age: max_age(&record),
            previous: None,
        }))
    }

    /// Returns the valid record of a name, and the time for which clients may cache it.
    pub async fn record(&self, id: &PeerId, scope: SearchScope) -> Option<(NameRecord, Duration)> {
        self.ipfs.denylist().check_name(id).ok()?;
        let is_valid = |record: &NameRecord| record.valid_until > wall_clock();
        let own = self.names.borrow().get(id).and_then(|n| n.record.clone());
        let record = match own.filter(is_valid) {
            Some(record) => record,
            None if scope == SearchScope::Cluster => return None,
            None => Box::pin(self.foreign_record(id, scope)).await?,
        };
        let max_age = max_age(&record);
        is_valid(&record).then_some((record, max_age))
    }

    async fn foreign_record(&self, id: &PeerId, scope: SearchScope) -> Option<NameRecord> {
        let cached = || self.foreign.cache.lock().get(id).cloned();
        let fresh =
            || cached().filter(|(_, end)| scope == SearchScope::Network && Instant::now() < *end);
        if let Some((record, _)) = fresh() {
            return record;
        }
        let _permit = timeout(SEARCH_TIMEOUT, self.foreign.searches.acquire())
            .await
            .ok()?;
        if let Some((record, _)) = fresh() {
            return record;
        }
        let found = self.search(id).await;
        let keep = found.as_ref().map_or(RETRY_DELAY, max_age);
        // A search can miss the newest record. The earlier one then stays until it expires.
        let earlier = cached().and_then(|(record, _)| record);
        let records = earlier.into_iter().chain(found);
        let valid = records.filter(|record| record.valid_until > wall_clock());
        let record = valid.max_by_key(|record| (record.sequence, record.valid_until));
        let entry = (record.clone(), Instant::now() + keep.min(CACHE_TIME_MAX));
        self.foreign.cache.lock().insert(id.clone(), entry);
        record
    }

    /// Returns the newest valid record that the network has.
    pub(super) async fn search(&self, id: &PeerId) -> Option<NameRecord> {
        self.ipfs.denylist().check_name(id).ok()?;
        let records = timeout(SEARCH_TIMEOUT, self.ipfs.name_records(id)).await;
        ipns::newest(id, records.ok()?, wall_clock())
    }
}
