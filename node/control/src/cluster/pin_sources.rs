//! Decides from which members the embedded IPFS node copies a pin.
//!
//! While no member has the pin, its first holder fetches it from outside, and each other holder takes
//! the blocks from the one before it. No uplink then carries the pin twice. Each peer computes the same order, without further messages.

use std::{sync::Arc, time::Duration};

use ipfs_cluster_ipfs::embedded::PinSources;
use ipfs_cluster_protocol::{
    id::PeerId,
    pin::{Pin, PinPhase},
    time::Timestamp,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::announcements::rank;
use crate::monitor::{Monitor, PING};

/// Maximum number of holders in a chain, each of which adds a delay. Further chains branch off.
const CHAIN_HOLDERS_MAX: usize = 8;
/// Age in milliseconds from which a pin that another member has is copied in the background.
const BACKGROUND_AGE_MS: u64 = 60_000;
/// Time for which the list of the nodes is used.
const NODES_TIME: Duration = Duration::from_secs(1);

/// Other members with a current ping, and their IPFS nodes.
type Nodes = Arc<[(PeerId, PeerId)]>;

/// Latest list of the nodes. Each pin needs it, and pings are JSON.
#[derive(Debug, Default)]
pub(super) struct MemberNodes(Mutex<Option<(Instant, Nodes)>>);

impl MemberNodes {
    pub(super) fn get(&self, monitor: &Monitor, local: &PeerId) -> Nodes {
        let mut known = self.0.lock();
        known.take_if(|(at, _)| at.elapsed() >= NODES_TIME);
        let (_, nodes) = known.get_or_insert_with(|| {
            let pings = monitor.current_metrics(PING).into_iter();
            let others = pings.map(|p| p.metric.peer).filter(|peer| peer != local);
            let nodes = others.filter_map(|peer| {
                let node = monitor.last_ping(&peer)?.ipfs_id?;
                Some((peer, node))
            });
            (Instant::now(), nodes.collect())
        });
        nodes.clone()
    }
}

/// Returns the sources of a pin for the local peer. `phase` returns the progress of another member.
pub(super) fn sources(
    pin: &Pin,
    local: &PeerId,
    nodes: &[(PeerId, PeerId)],
    phase: impl Fn(&PeerId) -> Option<PinPhase>,
    now: Timestamp,
) -> PinSources {
    let cid = pin.spec.cid.to_bytes();
    let own_rank = rank(&cid, local);
    let (mut sources, mut earlier) = (PinSources::default(), Vec::new());
    for (peer, node) in nodes {
        let phase = phase(peer);
        if phase == Some(PinPhase::Pinned) {
            sources.holders.push(node.clone());
        }
        // A relay stores the blocks, so only a holder can be one.
        if pin.is_held_by(peer) && pin.is_held_by(local) {
            // The status keeps an error during the next attempt, which must not load the source twice.
            let has_started = matches!(phase, Some(PinPhase::Pinning | PinPhase::PinError));
            let can_fetch = has_started || matches!(phase, None | Some(PinPhase::PinQueued));
            let rank = Some(rank(&cid, peer)).filter(|rank| *rank < own_rank);
            if rank.is_none() && has_started {
                sources.followers.push(node.clone());
            }
            earlier.extend(rank.map(|rank| (rank, can_fetch.then_some(node))));
        }
    }
    earlier.sort();
    if earlier.len() % CHAIN_HOLDERS_MAX == 0 {
        earlier.truncate(earlier.len().saturating_sub(CHAIN_HOLDERS_MAX - 1));
    }
    let fetchers = earlier.into_iter().rev();
    sources.fetchers = fetchers.filter_map(|(_, node)| node.cloned()).collect();
    sources.origins.clone_from(&pin.spec.origins);
    let is_moving = pin.allocations.len() as u64 > u64::from(pin.target_copies);
    let is_old = now.ms_since(pin.submitted_at) >= BACKGROUND_AGE_MS;
    sources.is_background = !sources.holders.is_empty() && (is_moving || is_old);
    sources
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::{
        id::{PinSeq, Rev},
        pin::{PinSpec, Replication},
    };
    use ipfs_cluster_tests::stubs::{cid, peer};

    use super::*;

    fn pin(holders: u8) -> Pin {
        Pin {
            seq: PinSeq(1),
            rev: Rev(1),
            spec: PinSpec::new(cid(1), Replication::new(1, holders.into()).unwrap()),
            allocations: (1..=holders).map(peer).collect(),
            target_copies: holders.into(),
            submitted_at: Timestamp(0),
            claims: None,
        }
    }

    /// Returns the sources of a peer among 20. A node has the ID of its peer.
    fn sources_of(pin: &Pin, n: u8, phase: impl Fn(&PeerId) -> PinPhase) -> PinSources {
        let others = (1..=20).filter(|other| *other != n);
        let nodes = Vec::from_iter(others.map(|other| (peer(other), peer(other))));
        sources(pin, &peer(n), &nodes, |p| Some(phase(p)), Timestamp(0))
    }

    #[test]
    fn one_holder_fetches_and_the_others_form_chains() {
        for (holders, chains) in [(1, 1), (3, 1), (8, 1), (9, 2), (20, 3)] {
            let all = (1..=holders).map(|n| sources_of(&pin(holders), n, |_| PinPhase::Pinning));
            let asked = Vec::from_iter(all.filter_map(|s| s.fetchers.into_iter().next()));
            assert_eq!(asked.len(), usize::from(holders) - 1);
            let senders = std::collections::BTreeSet::from_iter(asked);
            assert_eq!(senders.len(), usize::from(holders) - chains, "{holders}");
        }
        let outsider = sources_of(&pin(3), 4, |_| PinPhase::Pinning);
        assert_eq!(outsider.fetchers, []);
    }

    #[test]
    fn chain_stays_after_a_failed_attempt_and_skips_a_damaged_holder() {
        let all = (1..=3).map(|n| (n, sources_of(&pin(3), n, |_| PinPhase::Pinning).fetchers));
        let (last, order) = all.max_by_key(|(_, fetchers)| fetchers.len()).unwrap();
        let phase = |peer: &PeerId| match *peer == order[0] {
            true => PinPhase::UnexpectedlyUnpinned,
            false => PinPhase::PinError,
        };
        assert_eq!(sources_of(&pin(3), last, phase).fetchers, order[1..]);
    }

    #[test]
    fn move_of_a_stored_pin_runs_in_the_background() {
        let phase = |other: &PeerId| match *other == peer(7) {
            true => PinPhase::Pinned,
            false => PinPhase::PinQueued,
        };
        let mut pin = pin(3);
        let new = sources_of(&pin, 1, phase);
        assert_eq!((new.holders, new.is_background), (vec![peer(7)], false));
        pin.target_copies = 2;
        assert!(sources_of(&pin, 1, phase).is_background);
    }
}
