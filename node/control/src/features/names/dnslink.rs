//! DNSLink: the TXT record `dnslink=/ipfs/CID` of `_dnslink.HOST` names the content of a host.
//!
//! Clients choose the names, so the cache and the number of concurrent lookups have limits.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use hashlink::LruCache;
use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::api::site::{is_domain, parse_target};
use ipfs_cluster_runtime::env::{Connect, TxtRecords};
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

const NAMES_MAX: usize = 10_000;
const CONCURRENT_LOOKUPS_MAX: usize = 32;
/// Maximum length of a record in bytes.
const RECORD_BYTES_MAX: usize = 1024;
/// Timeout of a lookup, including the wait for other lookups.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_secs(5 * 60);
/// Time until the next lookup of a name without a link, and after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Time for which the last response stays valid while lookups fail.
const STALE_MAX: Duration = Duration::from_secs(60 * 60);

/// Target of a name, and the time for which the target is still valid.
type Link = (String, Duration);

/// Resolver with a cache.
pub(super) struct DnsLinks {
    connect: Arc<dyn Connect>,
    servers: Vec<SocketAddr>,
    names: Mutex<LruCache<String, Arc<CachedName>>>,
    lookups: Semaphore,
}

#[derive(Default)]
struct CachedName {
    latest: Mutex<Option<Lookup>>,
    /// Held during a lookup, so that concurrent requests share it.
    refresh: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone)]
struct Lookup {
    target: Result<Option<String>, String>,
    received: Instant,
    expires: Instant,
}

impl DnsLinks {
    pub(super) fn new(connect: Arc<dyn Connect>, servers: Vec<SocketAddr>) -> Self {
        Self {
            connect,
            servers,
            names: Mutex::new(LruCache::new(NAMES_MAX)),
            lookups: Semaphore::new(CONCURRENT_LOOKUPS_MAX),
        }
    }

    /// Returns the link of a name, or `None` if the name has none.
    pub(super) async fn find(&self, name: &str) -> Result<Option<Link>, IpfsError> {
        if !is_domain(name) || name.ends_with(".localhost") {
            return Ok(None);
        }
        let lookup = self.current(name).await;
        let target = lookup.target.map_err(|cause| {
            let text = format!("failed to resolve _dnslink.{name}: {cause}");
            IpfsError::Unreachable(text)
        })?;
        let ttl = lookup.expires.saturating_duration_since(Instant::now());
        Ok(target.map(|target| (target, ttl)))
    }

    async fn current(&self, name: &str) -> Lookup {
        let cached = self.entry(name);
        let valid = |grace: Duration| {
            let latest = cached.latest.lock().clone();
            latest.filter(|latest| Instant::now() < latest.expires + grace)
        };
        // Only one request for a busy website waits for a slow DNS server.
        let is_refreshing = cached.refresh.try_lock().is_err();
        if let Some(latest) = valid(if is_refreshing {
            RETRY_DELAY
        } else {
            Duration::ZERO
        }) {
            return latest;
        }
        let _refresh = cached.refresh.lock().await;
        if let Some(latest) = valid(Duration::ZERO) {
            return latest;
        }
        let records = self.query(name).await;
        let mut latest = cached.latest.lock();
        let lookup = Lookup::new(records, latest.take(), Instant::now());
        latest.insert(lookup).clone()
    }

    fn entry(&self, name: &str) -> Arc<CachedName> {
        let mut names = self.names.lock();
        names.get(name).cloned().unwrap_or_else(|| {
            let new = Arc::<CachedName>::default();
            names.insert(name.to_owned(), new.clone());
            new
        })
    }

    async fn query(&self, name: &str) -> Result<TxtRecords, String> {
        let records = timeout(LOOKUP_TIMEOUT, async {
            let _permit = self.lookups.acquire().await;
            let name = format!("_dnslink.{name}");
            self.connect.txt_records(name, self.servers.clone()).await
        });
        let records = records
            .await
            .map_err(|_| "no response from the DNS server")?;
        records.map_err(|e| e.to_string())
    }
}

impl Lookup {
    fn new(records: Result<TxtRecords, String>, earlier: Option<Self>, now: Instant) -> Self {
        let is_usable =
            |earlier: &Self| earlier.target.is_ok() && now < earlier.received + STALE_MAX;
        let (target, received, ttl) = match (records, earlier.filter(is_usable)) {
            (Ok(records), _) => match target_of(&records.texts) {
                found @ Ok(Some(_)) => (found, now, records.ttl.clamp(TTL_MIN, TTL_MAX)),
                other => (other, now, RETRY_DELAY),
            },
            (Err(_), Some(earlier)) => (earlier.target, earlier.received, RETRY_DELAY),
            (Err(cause), None) => (Err(cause), now, RETRY_DELAY),
        };
        Self {
            target,
            received,
            expires: now + ttl,
        }
    }
}

/// Returns the first valid link in alphabetical order, so that all peers select the same one.
/// Returns an error if all links are invalid.
fn target_of(texts: &[String]) -> Result<Option<String>, String> {
    let texts = texts.iter().filter(|text| text.len() <= RECORD_BYTES_MAX);
    // Forms of some DNS providers keep the quotes that people copy.
    let is_padding = |c: char| c.is_whitespace() || c == '"';
    let links = texts.filter_map(|text| text.trim_matches(is_padding).strip_prefix("dnslink="));
    links.map(parse_target).min().transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(texts: &[&str], ttl: u64) -> TxtRecords {
        TxtRecords {
            texts: texts.iter().map(|text| (*text).to_owned()).collect(),
            ttl: Duration::from_secs(ttl),
        }
    }

    #[test]
    fn first_valid_link_is_selected() {
        let target = |texts| target_of(&records(texts, 0).texts);
        let several = &[
            "dnslink=/ipns/b.test",
            "dnslink=/ipfs/x",
            "\"dnslink=/ipns/A.test\"",
        ];
        assert_eq!(target(several), Ok(Some("/ipns/a.test".to_owned())));
        assert_eq!(target(&["v=spf1"]), Ok(None));
        assert!(
            target(&["dnslink=/ipns/k51"])
                .unwrap_err()
                .contains("a domain or a key")
        );
    }

    #[test]
    fn link_outlasts_failures_for_one_hour() {
        let start = Instant::now();
        let found = |ttl| Lookup::new(Ok(records(&["dnslink=/ipfs/bafkqaaa"], ttl)), None, start);
        for (ttl, used) in [(0, 10), (77, 77), (86_400, 300)] {
            assert_eq!((found(ttl).expires - start).as_secs(), used);
        }
        let fail = |earlier, after| Lookup::new(Err("down".into()), Some(earlier), start + after);
        let stale = fail(found(60), STALE_MAX - RETRY_DELAY);
        assert_eq!(stale.target, found(60).target);
        assert!(fail(stale, STALE_MAX).target.is_err());
        let removed = Lookup::new(Ok(records(&[], 0)), Some(found(60)), start);
        assert_eq!(removed.target, Ok(None));
    }
}
