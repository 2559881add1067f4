//! Results of the latest searches, for later requests and for `pin explain`.

use hashlink::{LinkedHashMap, LruCache};
use ipfs_cluster_protocol::{
    api::network::{FoundProvider, ProviderSearch},
    id::{Cid, PeerId},
};

use super::Provider;
use crate::embedded::swarm::{DialFailure, Path};

/// Number of blocks whose results the node keeps. This covers the pins that search ahead.
const BLOCKS_MAX: usize = 8192;
/// Maximum number of kept providers of a block.
const PROVIDERS_MAX: usize = 64;

/// Result of the latest attempt with a provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Listed,
    Failed(DialFailure),
    Connected(Path),
    ServesHttp,
    Lacks,
    Sent,
}

impl From<Result<Path, DialFailure>> for Outcome {
    fn from(result: Result<Path, DialFailure>) -> Self {
        result.map_or_else(Self::Failed, Self::Connected)
    }
}

impl Outcome {
    fn describe(self) -> String {
        let text = match self {
            Self::Failed(failure) => return failure.to_string(),
            Self::Listed => "was not tried to the end",
            Self::Connected(Path::Direct) => "is connected, but sends no block",
            Self::Connected(Path::Relayed) => "is behind NAT, and hole punching failed",
            Self::ServesHttp => "sends no block over HTTP",
            Self::Lacks => "lacks the block",
            Self::Sent => "sent the first block",
        };
        text.to_owned()
    }

    /// Returns whether the provider may send blocks.
    fn is_source(self) -> bool {
        matches!(self, Self::Connected(_) | Self::ServesHttp | Self::Sent)
    }
}

#[derive(Default)]
struct BlockResults {
    running: usize,
    /// Error of the latest search that ended, or `None` if none has ended.
    ended: Option<Option<String>>,
    /// Number of providers that `providers` had no space for.
    dropped: u64,
    /// Outcomes, with the addresses of the sources. The latest one is last.
    providers: LinkedHashMap<PeerId, (Outcome, Vec<String>)>,
}

pub(super) struct SearchResults(LruCache<Cid, BlockResults>);

impl Default for SearchResults {
    fn default() -> Self {
        Self(LruCache::new(BLOCKS_MAX))
    }
}

impl SearchResults {
    fn of(&mut self, cid: &Cid) -> Option<&mut BlockResults> {
        if !self.0.contains_key(cid) {
            self.0.insert(*cid, BlockResults::default());
        }
        self.0.get_mut(cid)
    }

    pub(super) fn started(&mut self, cid: &Cid) {
        if let Some(results) = self.of(cid) {
            (results.running, results.dropped) = (results.running + 1, 0);
        }
    }

    /// Records the end of a search. A search that its caller has dropped has no result.
    pub(super) fn stopped(&mut self, cid: &Cid, result: Option<Result<(), String>>) {
        if let Some(results) = self.0.peek_mut(cid) {
            results.running = results.running.saturating_sub(1);
            results.ended = result.map(Result::err).or(results.ended.take());
        }
    }

    pub(super) fn has(&self, cid: &Cid) -> bool {
        self.0.contains_key(cid)
    }

    pub(super) fn outcome(&self, cid: &Cid, provider: &PeerId) -> Option<Outcome> {
        Some(self.0.peek(cid)?.providers.get(provider)?.0)
    }

    /// Sets the outcome of a provider. Without addresses, the known ones stay.
    pub(super) fn set(&mut self, cid: &Cid, id: &PeerId, outcome: Outcome, addresses: &[String]) {
        let Some(results) = self.of(cid) else { return };
        let known = results.providers.remove(id).map(|(_, known)| known);
        let addresses = match (outcome.is_source(), addresses) {
            (false, _) => Vec::new(),
            (true, []) => known.unwrap_or_default(),
            (true, new) => new.to_vec(),
        };
        results.providers.insert(id.clone(), (outcome, addresses));
        if results.providers.len() > PROVIDERS_MAX {
            let providers = results.providers.iter();
            let oldest = providers.min_by_key(|(_, (outcome, _))| outcome.is_source());
            if let Some(oldest) = oldest.map(|(id, _)| id.clone()) {
                results.providers.remove(&oldest);
                results.dropped += 1;
            }
        }
    }

    /// Returns the providers that have sent a block.
    pub(super) fn senders(&self, cid: &Cid) -> Vec<Provider> {
        let providers = self.0.peek(cid).into_iter().flat_map(|r| &r.providers);
        let senders = providers.filter(|(_, (outcome, _))| *outcome == Outcome::Sent);
        let provider = |(id, (_, addresses)): (&PeerId, &(_, Vec<String>))| Provider {
            id: id.clone(),
            addresses: addresses.clone(),
        };
        senders.map(provider).collect()
    }

    pub(super) fn report(&self, cid: &Cid) -> Option<ProviderSearch> {
        let results = self.0.peek(cid)?;
        let mut report = ProviderSearch::default();
        report.running = results.running > 0;
        report.error = match &results.ended {
            Some(error) => error.clone(),
            None => (!report.running).then(|| "no search has run to its end".to_owned()),
        };
        report.found = results.providers.len() as u64 + results.dropped;
        let providers = results.providers.iter();
        let providers = providers.map(|(id, (o, _))| FoundProvider::new(id.clone(), o.describe()));
        report.providers = providers.collect();
        Some(report)
    }
}
