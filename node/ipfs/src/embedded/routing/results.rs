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
/// Number of connected providers whose addresses the node keeps.
const ADDRESS_LISTS_MAX: usize = 2048;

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
    /// Outcomes, the latest one last.
    providers: LinkedHashMap<PeerId, Outcome>,
}

pub(super) struct SearchResults {
    blocks: LruCache<Cid, BlockResults>,
    addresses: LruCache<PeerId, Vec<String>>,
}

impl Default for SearchResults {
    fn default() -> Self {
        Self {
            blocks: LruCache::new(BLOCKS_MAX),
            addresses: LruCache::new(ADDRESS_LISTS_MAX),
        }
    }
}

impl SearchResults {
    fn of(&mut self, cid: &Cid) -> Option<&mut BlockResults> {
        if !self.blocks.contains_key(cid) {
            self.blocks.insert(*cid, BlockResults::default());
        }
        self.blocks.get_mut(cid)
    }

    pub(super) fn started(&mut self, cid: &Cid) {
        if let Some(results) = self.of(cid) {
            (results.running, results.dropped) = (results.running + 1, 0);
        }
    }

    /// Records the end of a search. A search that its caller has dropped has no result.
    pub(super) fn stopped(&mut self, cid: &Cid, result: Option<Result<(), String>>) {
        if let Some(results) = self.blocks.peek_mut(cid) {
            results.running = results.running.saturating_sub(1);
            results.ended = result.map(Result::err).or(results.ended.take());
        }
    }

    pub(super) fn has(&self, cid: &Cid) -> bool {
        self.blocks.contains_key(cid)
    }

    pub(super) fn outcome(&self, cid: &Cid, provider: &PeerId) -> Option<Outcome> {
        self.blocks.peek(cid)?.providers.get(provider).copied()
    }

    /// Sets the outcome of a provider. Without addresses, the known ones stay.
    pub(super) fn set(&mut self, cid: &Cid, id: &PeerId, outcome: Outcome, addresses: &[String]) {
        if matches!(outcome, Outcome::Connected(_)) && !addresses.is_empty() {
            self.addresses.insert(id.clone(), addresses.to_vec());
        }
        let Some(results) = self.of(cid) else { return };
        results.providers.insert(id.clone(), outcome);
        if results.providers.len() > PROVIDERS_MAX {
            let providers = results.providers.iter();
            let oldest = providers.min_by_key(|(_, outcome)| outcome.is_source());
            if let Some(oldest) = oldest.map(|(id, _)| id.clone()) {
                results.providers.remove(&oldest);
                results.dropped += 1;
            }
        }
    }

    /// Returns the providers that have sent a block.
    pub(super) fn senders(&self, cid: &Cid) -> Vec<Provider> {
        let providers = self.blocks.peek(cid).into_iter().flat_map(|r| &r.providers);
        let senders = providers.filter(|(_, outcome)| **outcome == Outcome::Sent);
        let provider = |(id, _): (&PeerId, _)| Provider {
            id: id.clone(),
            addresses: self.addresses.peek(id).cloned().unwrap_or_default(),
        };
        senders.map(provider).collect()
    }

    pub(super) fn report(&self, cid: &Cid) -> Option<ProviderSearch> {
        let results = self.blocks.peek(cid)?;
        let mut report = ProviderSearch::default();
        report.running = results.running > 0;
        report.error = match &results.ended {
            Some(error) => error.clone(),
            None => (!report.running).then(|| "no search has run to its end".to_owned()),
        };
        report.found = results.providers.len() as u64 + results.dropped;
        let providers = results.providers.iter();
        let providers = providers.map(|(id, o)| FoundProvider::new(id.clone(), o.describe()));
        report.providers = providers.collect();
        Some(report)
    }
}
