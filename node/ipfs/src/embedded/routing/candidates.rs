//! Selects the next provider that a search connects to.
//!
//! Most records name nodes that are gone. Therefore only connected providers count, and each source
//! has its own limits, so that the useless records of one do not hide those of another.

use std::collections::{BTreeSet, VecDeque};

use super::Provider;

/// Number of connected providers from one source at which the search tries no more, as in Kubo.
const CONNECTED_MAX: usize = 10;
/// Maximum number of concurrent connection attempts for one source.
const ATTEMPTS_MAX: usize = 16;
/// Maximum number of providers of one source that wait for an attempt.
const QUEUED_MAX: usize = 128;
/// Maximum number of records that a search takes from one source.
const RECORDS_MAX: usize = 512;

#[derive(Default)]
struct Source {
    queued: VecDeque<Provider>,
    records: usize,
    attempts: usize,
    connected: usize,
}

/// Providers of one search, by the number of their source.
#[derive(Default)]
pub(super) struct Candidates {
    sources: Vec<Source>,
    /// A provider is new again with other addresses.
    seen: BTreeSet<Provider>,
}

impl Candidates {
    /// Adds a record. Returns whether it is new. A provider that an earlier search has tried follows
    /// the others.
    pub(super) fn add(&mut self, source: usize, provider: &Provider, was_tried: bool) -> bool {
        let len = self.sources.len().max(source + 1);
        self.sources.resize_with(len, Source::default);
        let source = &mut self.sources[source];
        let has_space = source.queued.len() < QUEUED_MAX && source.records < RECORDS_MAX;
        if !has_space || !self.seen.insert(provider.clone()) {
            return false;
        }
        source.records += 1;
        match was_tried {
            true => source.queued.push_back(provider.clone()),
            false => source.queued.push_front(provider.clone()),
        }
        true
    }

    /// Starts an attempt. Returns its source and its provider.
    pub(super) fn next(&mut self) -> Option<(usize, Provider)> {
        self.sources.iter_mut().enumerate().find_map(|(n, source)| {
            let is_free = source.attempts < ATTEMPTS_MAX && source.connected < CONNECTED_MAX;
            let provider = source.queued.pop_front_if(|_| is_free)?;
            source.attempts += 1;
            Some((n, provider))
        })
    }

    /// Ends an attempt.
    pub(super) fn finish(&mut self, source: usize, is_connected: bool) {
        if let Some(source) = self.sources.get_mut(source) {
            source.attempts -= 1;
            source.connected += usize::from(is_connected);
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    /// Adds providers and tries them in turn. Returns the numbers of the tried ones.
    fn tried(sources: &[std::ops::Range<u8>], is_up: fn(u8) -> bool, earlier: u8) -> BTreeSet<u8> {
        let mut candidates = Candidates::default();
        for (source, numbers) in sources.iter().enumerate() {
            for n in numbers.clone() {
                let (id, addresses) = (peer(n), vec![n.to_string()]);
                candidates.add(source, &Provider { id, addresses }, n >= earlier);
            }
        }
        let mut tried = BTreeSet::new();
        while let Some((source, provider)) = candidates.next() {
            let n = provider.addresses[0].parse().unwrap();
            assert!(tried.insert(n));
            candidates.finish(source, is_up(n));
        }
        tried
    }

    #[test]
    fn only_connected_providers_count_for_their_source() {
        assert_eq!(tried(&[0..50, 40..60], |n| n == 0, 255).len(), 60);
        let tried = tried(&[0..50, 100..103], |_| true, 255);
        assert_eq!(tried, (40..50).chain(100..103).collect());
    }

    #[test]
    fn retry_takes_other_providers() {
        assert_eq!(tried(&[0..50, 0..0], |_| true, 40), (30..40).collect());
    }
}
