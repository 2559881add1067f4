//! Servers of the DHT that have responded to this node, and those that are gone.
//!
//! The table covers the whole key space evenly, unlike the buckets of Kademlia. A busy node thus
//! starts each lookup next to its key, and contacts no server on the way.

use std::{collections::BTreeMap, time::Duration};

use hashlink::LruCache;
use libp2p::{PeerId, kad::PeerInfo};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

/// Maximum number of known servers. Each takes about 500 bytes.
const SERVERS_MAX: usize = 8192;
/// Maximum number of servers that count as gone.
const GONE_MAX: usize = 16 * 1024;
/// Time for which lookups skip a server that is gone.
const GONE_TIME: Duration = Duration::from_secs(300);
/// Time without any response after which the network of this node may have been down.
const SILENCE: Duration = Duration::from_secs(5);

/// Returns the first 64 bits of the place of a multihash or a peer ID in the DHT.
pub(in crate::embedded) fn position(key: &[u8]) -> u64 {
    let hash = Sha256::digest(key);
    hash.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

pub(super) fn position_of(peer: &PeerId) -> u64 {
    position(&peer.to_bytes())
}

/// Identifies a server together with its addresses. A wrong entry of one server therefore does not
/// hide the right ones of others.
fn fingerprint(server: &PeerInfo) -> u64 {
    let addresses = server
        .addrs
        .iter()
        .map(|address| position(address.as_ref()));
    addresses.fold(position_of(&server.peer_id), u64::wrapping_add)
}

pub(in super::super) struct ServerTable {
    /// Servers by position, with the time of their last response.
    servers: BTreeMap<u64, (PeerInfo, Instant)>,
    /// Times of failures by fingerprint.
    gone: LruCache<u64, Instant>,
    last_response: Option<Instant>,
    /// Time of the first response after the latest silence.
    resumed_at: Option<Instant>,
}

impl Default for ServerTable {
    fn default() -> Self {
        Self {
            servers: BTreeMap::new(),
            gone: LruCache::new(GONE_MAX),
            last_response: None,
            resumed_at: None,
        }
    }
}

impl ServerTable {
    pub(super) fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    pub(in super::super) fn contains(&self, peer: &PeerId) -> bool {
        self.servers.contains_key(&position_of(peer))
    }

    pub(in super::super) fn responded(&mut self, server: PeerInfo) {
        let (at, now) = (position_of(&server.peer_id), Instant::now());
        if self
            .last_response
            .replace(now)
            .is_some_and(|last| now - last > SILENCE)
        {
            self.resumed_at = Some(now);
        }
        self.gone.remove(&fingerprint(&server));
        self.servers.insert(at, (server, now));
        if self.servers.len() > SERVERS_MAX {
            // Many new servers near one key displace each other, and no others.
            let neighbors = [
                self.servers.range(..at).next_back(),
                self.servers.range(at..).nth(1),
            ];
            let nearest = neighbors.into_iter().flatten().map(|(other, _)| *other);
            if let Some(nearest) = nearest.min_by_key(|other| other.abs_diff(at)) {
                self.servers.remove(&nearest);
            }
        }
    }

    /// Records the failure of a request. The server counts as gone only if other servers have
    /// kept responding since the request, because the network of this node may be down.
    pub(super) fn failed(&mut self, server: &PeerInfo, requested_at: Instant) {
        let at = position_of(&server.peer_id);
        let is_same = |(known, _): &(PeerInfo, _)| known.addrs == server.addrs;
        if self.servers.get(&at).is_some_and(is_same) {
            self.servers.remove(&at);
        }
        if self.last_response.is_some_and(|at| at > requested_at)
            && self.resumed_at.is_none_or(|at| at <= requested_at)
        {
            self.gone.insert(fingerprint(server), Instant::now());
        }
    }

    pub(super) fn is_gone(&self, server: &PeerInfo) -> bool {
        let failed_at = self.gone.peek(&fingerprint(server));
        failed_at.is_some_and(|at| at.elapsed() < GONE_TIME)
    }

    /// Returns the servers that are closest to a position.
    pub(super) fn closest(&self, center: u64, count: usize) -> Vec<PeerInfo> {
        let near = |bits: u32| {
            let free = u64::MAX >> bits;
            self.servers.range(center & !free..=center | free)
        };
        let bits = (1..20).rev().find(|bits| near(*bits).nth(count).is_some());
        let mut servers: Vec<_> = near(bits.unwrap_or(0)).collect();
        servers.sort_unstable_by_key(|(at, _)| *at ^ center);
        let closest = servers.into_iter().take(count);
        closest.map(|(_, (server, _))| server.clone()).collect()
    }

    /// Returns the servers with the latest responses.
    pub(super) fn latest(&self, count: usize) -> Vec<PeerInfo> {
        let mut servers: Vec<_> = self.servers.values().collect();
        servers.sort_by_key(|(_, at)| *at);
        let latest = servers.into_iter().rev().take(count);
        latest.map(|(server, _)| server.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn server(address: &str) -> PeerInfo {
        PeerInfo {
            peer_id: PeerId::random(),
            addrs: vec![address.parse().unwrap()],
        }
    }

    #[tokio::test]
    async fn full_table_returns_closest_servers() {
        let mut table = ServerTable::default();
        for _ in 0..SERVERS_MAX + 100 {
            table.responded(server("/ip4/1.1.1.1/tcp/1"));
        }
        assert_eq!(table.servers.len(), SERVERS_MAX);
        for center in [0, u64::MAX, position(b"key")] {
            let mut all: Vec<u64> = table.servers.keys().copied().collect();
            all.sort_unstable_by_key(|at| at ^ center);
            let closest = table.closest(center, 40).into_iter();
            let closest: Vec<u64> = closest.map(|s| position_of(&s.peer_id)).collect();
            assert_eq!(closest, all[..40]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn server_is_gone_only_while_others_respond() {
        let (mut table, dead) = (ServerTable::default(), server("/ip4/1.1.1.1/tcp/1"));
        let requested_at = Instant::now();
        table.failed(&dead, requested_at);
        assert!(!table.is_gone(&dead), "the network may be down");
        advance(Duration::from_secs(1)).await;
        table.responded(server("/ip4/1.1.1.2/tcp/1"));
        table.failed(&dead, requested_at);
        assert!(table.is_gone(&dead));
        let moved = PeerInfo {
            peer_id: dead.peer_id,
            ..server("/ip4/1.1.1.3/tcp/1")
        };
        assert!(!table.is_gone(&moved));
        advance(GONE_TIME).await;
        assert!(!table.is_gone(&dead));
        table.responded(server("/ip4/1.1.1.2/tcp/1"));
        table.failed(&dead, requested_at);
        assert!(!table.is_gone(&dead), "the network was down");
    }
}
