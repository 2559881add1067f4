//! Connects the providers of a block for bitswap.
//!
//! Many pins have the same providers. All searches therefore share the attempts and their failures.

use std::{collections::BTreeSet, fmt, future::ready, pin::pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    channel::mpsc,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesUnordered},
};
use hashlink::LruCache;
use ipfs_cluster_protocol::{
    api::network::ProviderSearch,
    id::{Cid, PeerId},
};
use ipfs_cluster_runtime::env::Env;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::{
    Provider, Routing,
    candidates::Candidates,
    results::{Outcome, SearchResults},
};
use crate::embedded::{
    PublicNetwork, RoutingType,
    bitswap::{ProviderFinder, SessionKind},
    retrieval::{HttpSources, is_http_address},
    swarm::{DialFailure, IpfsSwarm, Path},
};

/// Time limit of a search, including its connections.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for which searches do not repeat a failed connection.
const FAILURE_TIME: Duration = Duration::from_secs(60);
/// Time for which searches do not repeat a lookup of addresses, which takes dozens of connections.
const LOOKUP_FAILURE_TIME: Duration = Duration::from_secs(300);
/// Time in which a provider may connect, or another one send the block, without such a lookup.
const LOOKUP_DELAY: Duration = Duration::from_secs(2);
/// Number of attempts whose failures the node remembers.
const FAILURES_MAX: usize = 4096;
/// Maximum number of providers whose addresses one search looks up. Shared results do not count.
const ADDRESS_LOOKUPS_MAX: usize = 32;
/// Number of HTTP providers that the node asks before a search, because they sent other blocks.
const RECENT_HTTP_MAX: usize = 4;
/// Time that these providers have before the search starts.
const RECENT_HTTP_HEAD_START: Duration = Duration::from_secs(2);
/// Maximum number of found providers that wait for their session.
const REPORTED_MAX: usize = 1024;

/// Last attempt without a direct connection, with the time of the next one. The lock is held during an
/// attempt.
type LastFailure = Arc<tokio::sync::Mutex<Option<(Instant, Result<Path, DialFailure>)>>>;

/// Finds blocks on the public network. Cheap to clone.
#[derive(Clone)]
pub(in crate::embedded) struct Finder(Arc<Shared>);

struct Shared {
    routing: Routing,
    swarm: IpfsSwarm,
    /// `None` if the configuration disables block requests over HTTP.
    http: Option<HttpSources>,
    recent_http: Mutex<LruCache<PeerId, ()>>,
    results: Mutex<SearchResults>,
    /// Attempts by provider. One without addresses stands for the lookup of its addresses.
    failures: Mutex<LruCache<Provider, LastFailure>>,
}

impl fmt::Debug for Finder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Finder").finish_non_exhaustive()
    }
}

impl Finder {
    /// Returns `None` if the configuration disables the public network.
    pub(in crate::embedded) fn new(
        network: &PublicNetwork,
        routing: &Routing,
        swarm: &IpfsSwarm,
        env: &Env,
    ) -> Option<Self> {
        if network.routing == RoutingType::None {
            return None;
        }
        let workers = network.http_retrieval_workers;
        let http = (workers > 0).then(|| {
            let filter = swarm.address_filter().clone();
            HttpSources::new(env.connect.clone(), workers, filter)
        });
        Some(Self(Arc::new(Shared {
            routing: routing.clone(),
            swarm: swarm.clone(),
            http,
            recent_http: Mutex::new(LruCache::new(RECENT_HTTP_MAX)),
            results: Mutex::default(),
            failures: Mutex::new(LruCache::new(FAILURES_MAX)),
        })))
    }

    /// Returns the results of the latest searches for a block.
    pub(in crate::embedded) fn report(&self, cid: &Cid) -> Option<ProviderSearch> {
        self.0.results.lock().report(cid)
    }

    /// Records the result of a connection to an origin of a pin.
    pub(in crate::embedded) fn origin_dialed(
        &self,
        cid: &Cid,
        origin: &PeerId,
        result: Result<Path, DialFailure>,
    ) {
        self.0.results.lock().set(cid, origin, result.into(), &[]);
    }

    /// Records that a peer has sent the root of a DAG, so that it gets the requests for the rest.
    pub(in crate::embedded) fn root_received(&self, root: &Cid, from: &PeerId) {
        self.0.results.lock().set(root, from, Outcome::Sent, &[]);
    }
}

#[async_trait]
impl ProviderFinder for Finder {
    fn find(&self, cid: &Cid) -> BoxStream<'static, PeerId> {
        let (found, providers) = mpsc::channel(REPORTED_MAX);
        let (shared, cid) = (self.0.clone(), *cid);
        let search = async move { Search::new(&shared, cid, found).run().await };
        stream::select(providers, stream::once(search).filter_map(|()| ready(None))).boxed()
    }

    fn senders(&self, root: &Cid) -> Option<BoxStream<'static, PeerId>> {
        let senders = self.0.results.lock().senders(root);
        let connect = |provider: Provider| {
            let shared = self.0.clone();
            async move {
                let serves_http = shared.serves_http(&provider.id);
                (serves_http || shared.connect(&provider).await.is_ok()).then_some(provider.id)
            }
        };
        let connections: FuturesUnordered<_> = senders.into_iter().map(connect).collect();
        (!connections.is_empty()).then(|| connections.filter_map(ready).boxed())
    }

    fn lacks(&self, cid: &Cid, peer: &PeerId) {
        let mut results = self.0.results.lock();
        if results.outcome(cid, peer).is_some() {
            results.set(cid, peer, Outcome::Lacks, &[]);
        }
    }

    fn sends_over_http(&self, providers: &[PeerId], time: Duration) -> bool {
        self.0
            .http
            .as_ref()
            .is_some_and(|http| http.is_working(providers, time))
    }

    async fn fetch_over_http(
        &self,
        cid: &Cid,
        kind: SessionKind,
        providers: &[PeerId],
    ) -> Option<Bytes> {
        let (sender, block) = self.0.http.as_ref()?.fetch(cid, kind, providers).await?;
        let mut results = self.0.results.lock();
        if results.has(cid) {
            results.set(cid, &sender, Outcome::Sent, &[]);
        }
        self.0.recent_http.lock().insert(sender, ());
        Some(block)
    }
}

impl Shared {
    fn serves_http(&self, provider: &PeerId) -> bool {
        self.http.as_ref().is_some_and(|http| http.knows(provider))
    }

    /// Returns the HTTP providers that may have a block because they have sent others.
    fn promising_http(&self) -> Vec<PeerId> {
        let is_promising =
            |id: &&PeerId| self.http.as_ref().is_some_and(|http| http.is_promising(id));
        let recent = self.recent_http.lock();
        recent
            .iter()
            .map(|(id, ())| id)
            .filter(is_promising)
            .cloned()
            .collect()
    }

    /// Returns whether an attempt would only take the result of a running or recent one.
    fn is_shared(&self, provider: &Provider) -> bool {
        let failures = self.failures.lock();
        failures
            .peek(provider)
            .is_some_and(|last| match last.try_lock() {
                Ok(ended) => ended.is_some_and(|(until, _)| Instant::now() < until),
                Err(_) => true,
            })
    }

    /// Connects to a provider at its addresses, or at those in the DHT if it has none.
    async fn connect(&self, provider: &Provider) -> Result<Path, DialFailure> {
        if self.swarm.is_connected(&provider.id) {
            return self.swarm.connect_provider(provider).await;
        }
        let last_failure = {
            let mut failures = self.failures.lock();
            let shared = failures.get(provider).cloned().unwrap_or_default();
            failures.insert(provider.clone(), shared.clone());
            shared
        };
        let mut last_failure = last_failure.lock().await;
        if let Some((_, result)) = last_failure.filter(|(until, _)| Instant::now() < *until)
            && result.ok() == self.swarm.path(&provider.id)
        {
            return result;
        }
        let is_lookup = provider.addresses.is_empty() && self.routing.uses_dht;
        if is_lookup {
            sleep(LOOKUP_DELAY).await;
        }
        let (result, pause) = match is_lookup && !self.swarm.is_connected(&provider.id) {
            true => (
                self.swarm.connect_by_id(&provider.id).await,
                LOOKUP_FAILURE_TIME,
            ),
            false => (self.swarm.connect_provider(provider).await, FAILURE_TIME),
        };
        let is_own = |cause| matches!(cause, DialFailure::OwnLimit | DialFailure::LookupFailed);
        let is_kept = result != Ok(Path::Direct) && !result.is_err_and(is_own);
        *last_failure = is_kept.then(|| (Instant::now() + pause, result));
        result
    }
}

/// Attempt of a search that has ended. The lookup of new addresses has no source.
type Attempt = (Option<usize>, Provider, Result<Path, DialFailure>);

/// Search for the providers of one block.
struct Search<'a> {
    finder: &'a Shared,
    cid: Cid,
    found: mpsc::Sender<PeerId>,
    attempts: FuturesUnordered<BoxFuture<'a, Attempt>>,
    connected: BTreeSet<PeerId>,
    lookups: usize,
    result: Option<Result<(), String>>,
}

impl Drop for Search<'_> {
    fn drop(&mut self) {
        let result = self.result.take();
        self.finder.results.lock().stopped(&self.cid, result);
    }
}

impl<'a> Search<'a> {
    fn new(finder: &'a Shared, cid: Cid, found: mpsc::Sender<PeerId>) -> Self {
        finder.results.lock().started(&cid);
        Self {
            finder,
            cid,
            found,
            attempts: FuturesUnordered::new(),
            connected: BTreeSet::new(),
            lookups: 0,
            result: None,
        }
    }

    async fn run(mut self) {
        let recent = self.finder.promising_http();
        let head_start = RECENT_HTTP_HEAD_START * u32::from(!recent.is_empty());
        for provider in recent {
            let _ = self.found.try_send(provider);
        }
        sleep(head_start).await;
        let result = timeout(SEARCH_TIMEOUT, self.connect_providers()).await;
        self.result = Some(result.unwrap_or_else(|_| Err("the search timed out".to_owned())));
    }

    async fn connect_providers(&mut self) -> Result<(), String> {
        let (finder, cid) = (self.finder, self.cid);
        let (candidates, listed) = (Mutex::new(Candidates::default()), Notify::new());
        let on_record = |source: usize, provider: Provider| {
            let mut results = finder.results.lock();
            let outcome = results.outcome(&cid, &provider.id);
            let was_tried = outcome.is_some_and(|outcome| outcome != Outcome::Listed);
            if provider.id != *finder.swarm.peer()
                && candidates.lock().add(source, &provider, was_tried)
            {
                if outcome.is_none() {
                    results.set(&cid, &provider.id, Outcome::Listed, &[]);
                }
                listed.notify_one();
            }
        };
        let mut sources = pin!(finder.routing.find(&cid, &on_record));
        let mut result = None;
        loop {
            let next = candidates.lock().next();
            if let Some((source, provider)) = next {
                if !self.start(source, provider) {
                    candidates.lock().finish(source, false);
                }
                continue;
            }
            if let Some(result) = result.take_if(|_| self.attempts.is_empty()) {
                return result;
            }
            tokio::select! {
                biased;
                Some((source, provider, dialed)) = self.attempts.next() => {
                    let is_new = self.finish(provider, dialed);
                    if let Some(source) = source {
                        candidates.lock().finish(source, is_new);
                    }
                }
                () = listed.notified() => {}
                ended = &mut sources, if result.is_none() => result = Some(ended),
            }
        }
    }

    /// Starts to use a provider. Returns whether a connection attempt runs.
    fn start(&mut self, source: usize, mut provider: Provider) -> bool {
        if self.connected.contains(&provider.id) {
            return false;
        }
        let filter = self.finder.swarm.address_filter();
        let is_filtered =
            |a: &String| is_http_address(a) && a.parse().is_ok_and(|a| !filter.allows(&a));
        if !provider.addresses.is_empty() && provider.addresses.iter().all(is_filtered) {
            self.set(&provider, Outcome::Failed(DialFailure::Filtered));
            return false;
        }
        let http = self.finder.http.as_ref();
        if http.is_some_and(|http| http.register(&provider)) {
            self.set(&provider, Outcome::ServesHttp);
            let _ = self.found.try_send(provider.id.clone());
            provider.addresses.retain(|a| !is_http_address(a));
            if provider.addresses.is_empty() {
                return false;
            }
        }
        // The addresses in a record can be two days old.
        let may_look_up = self.finder.routing.uses_dht && self.lookups < ADDRESS_LOOKUPS_MAX;
        if may_look_up && !provider.addresses.is_empty() {
            let (id, addresses) = (provider.id.clone(), Vec::new());
            let lookup = Provider { id, addresses };
            // Otherwise, each retry could spend its lookups on the same providers that are gone.
            self.lookups += usize::from(!self.finder.is_shared(&lookup));
            self.attempt(None, lookup);
        }
        self.attempt(Some(source), provider);
        true
    }

    fn attempt(&mut self, source: Option<usize>, provider: Provider) {
        let finder = self.finder;
        let attempt = async move {
            let result = finder.connect(&provider).await;
            (source, provider, result)
        };
        self.attempts.push(attempt.boxed());
    }

    /// Processes the end of an attempt. Returns whether another provider can send blocks now.
    fn finish(&mut self, provider: Provider, result: Result<Path, DialFailure>) -> bool {
        if self.connected.contains(&provider.id) {
            return false;
        }
        let Err(failure) = result else {
            self.set(&provider, result.into());
            self.connected.insert(provider.id.clone());
            let _ = self.found.try_send(provider.id);
            return result == Ok(Path::Direct);
        };
        let known = self.finder.results.lock().outcome(&self.cid, &provider.id);
        let says_more = failure > DialFailure::LookupFailed || known == Some(Outcome::Listed);
        if says_more && known != Some(Outcome::ServesHttp) {
            self.set(&provider, Outcome::Failed(failure));
        }
        false
    }

    fn set(&self, provider: &Provider, outcome: Outcome) {
        let mut results = self.finder.results.lock();
        results.set(&self.cid, &provider.id, outcome, &provider.addresses);
    }
}
