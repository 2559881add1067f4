//! Sends the records of many keys to their closest DHT servers, with few lookups.
//!
//! Neighboring keys have the same servers. [`ServerMap`] collects the servers that lookups return,
//! and knows in which parts of the key space no others exist. Each round of lookups explores the
//! unknown parts that may contain closer servers. The number of lookups therefore depends on the
//! number of servers, not on the number of keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use futures::{StreamExt, future::join_all, stream};
use ipfs_cluster_protocol::id::Cid;
use tokio::task::yield_now;

use super::Dht;
use crate::embedded::swarm::{
    Closest, DhtServer, LookupError, ProvideError, SERVERS_PER_KEY, position,
};

/// Number of leading bits that identify a cell, the smallest explored part of the key space. This
/// is sufficient for 100,000 servers.
const CELL_BITS: u32 = 14;
const CELLS: usize = 1 << CELL_BITS;
/// Maximum number of lookups for one list of keys.
const LOOKUPS_MAX: usize = 512;
/// Number of keys whose records are assigned to servers at once. Each key takes 80 bytes.
const KEYS_PER_BATCH: usize = 32 * 1024;
/// Number of keys after which the assignment lets other tasks run.
const KEYS_PER_TURN: usize = 256;
/// Number of servers that must confirm a record. In a small DHT, half of the servers are enough.
const CONFIRMATIONS_MIN: usize = 5;

/// Numbers from which [`target`] creates a key in each cell.
static TARGETS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut numbers = vec![0; CELLS];
    let mut missing = CELLS;
    // About 170,000 hashes reach all cells.
    for number in 1..u32::MAX {
        let slot = &mut numbers[cell(position(&target(number)))];
        if *slot == 0 {
            (*slot, missing) = (number, missing - 1);
        }
        if missing == 0 {
            break;
        }
    }
    numbers
});

/// Returns a multihash of SHA-256, because some servers require a key in the form of a peer ID.
fn target(number: u32) -> [u8; 34] {
    let mut key = [0; 34];
    key[..2].copy_from_slice(&[0x12, 32]);
    key[2..6].copy_from_slice(&number.to_be_bytes());
    key
}

fn cell(position: u64) -> usize {
    (position >> (u64::BITS - CELL_BITS)) as usize
}

/// CID in a compact form, ordered by its position in the DHT.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) position: u64,
    cid: Box<[u8]>,
}

impl Key {
    pub(super) fn new(cid: &Cid) -> Self {
        Self::from_bytes(cid.to_bytes())
    }

    /// Converts an encoded CID.
    pub(super) fn from_bytes(cid: Vec<u8>) -> Self {
        Self {
            position: position(multihash(&cid)),
            cid: cid.into(),
        }
    }

    pub(super) fn cid(&self) -> Option<Cid> {
        Cid::from_bytes(&self.cid).ok()
    }

    fn multihash(&self) -> &[u8] {
        multihash(&self.cid)
    }
}

/// Returns the multihash in an encoded CID. A CID of version 0 contains nothing else.
fn multihash(cid: &[u8]) -> &[u8] {
    match cid {
        [1, rest @ ..] => unsigned_varint::decode::u64(rest).map_or(cid, |(_codec, hash)| hash),
        _ => cid,
    }
}

/// Servers near some keys.
struct ServerMap {
    /// Servers by position.
    servers: BTreeMap<u64, DhtServer>,
    /// Cells whose servers are all known.
    explored: Vec<bool>,
    /// Positions of the successful lookups.
    looked_up: BTreeSet<u64>,
    /// Number of cells that the last lookup explored.
    reach: usize,
}

impl ServerMap {
    fn new() -> Self {
        Self {
            servers: BTreeMap::new(),
            explored: vec![false; CELLS],
            looked_up: BTreeSet::new(),
            reach: 0,
        }
    }

    /// Adds the result of a lookup.
    ///
    /// Responses also list servers that are gone, and these displace live ones. A lookup can
    /// therefore miss servers in the farther half of its result, which does not count as explored.
    fn add(&mut self, key: &[u8], closest: Closest) {
        let center = position(key);
        let mut distances = Vec::new();
        for server in closest.servers {
            let at = position(server.id.as_bytes());
            distances.push(at ^ center);
            self.servers.insert(at, server);
        }
        distances.sort_unstable();
        self.reach = match distances.get(distances.len() / 2) {
            _ if closest.is_whole_dht => CELLS,
            middle => middle.map_or(1, |distance| cell(*distance).max(1)),
        };
        for distance in 0..self.reach {
            self.explored[cell(center) ^ distance] = true;
        }
        self.looked_up.insert(center);
    }

    /// Returns the nearest unexplored cell that may contain servers for the keys of a cell.
    fn gap(&self, center: usize) -> Option<usize> {
        let distances = self.servers.keys().map(|at| cell(*at) ^ center);
        let mut distances: Vec<usize> = distances.collect();
        distances.sort_unstable();
        let radius = distances.get(SERVERS_PER_KEY - 1).unwrap_or(&(CELLS - 1));
        let mut cells = (0..=*radius).map(|distance| center ^ distance);
        cells.find(|cell| !self.explored[*cell])
    }

    /// Returns the keys for the next lookups. Removes the cells whose servers are known from `open`.
    fn next_lookups(&self, open: &mut Vec<&[Key]>) -> Vec<Vec<u8>> {
        let is_open = |key: &&Key| !self.looked_up.contains(&key.position);
        let mut gaps: Vec<usize> = Vec::new();
        open.retain(|keys| {
            let key = keys.iter().find(is_open);
            let gap = key.and_then(|key| self.gap(cell(key.position)));
            gaps.extend(gap.filter(|gap| gaps.iter().all(|other| other ^ gap >= self.reach)));
            gap.is_some()
        });
        // The gaps around a single key take several lookups, but the key itself takes one.
        let keys = open.iter().copied().flatten().filter(is_open);
        match keys.clone().nth(2 * gaps.len()) {
            None => keys.map(|key| key.multihash().to_vec()).collect(),
            Some(_) => gaps
                .iter()
                .map(|gap| target(TARGETS[*gap]).into())
                .collect(),
        }
    }

    /// Finds the closest servers of sorted keys.
    async fn explore(dht: &dyn Dht, keys: &[Key]) -> Result<Self, ProvideError> {
        let mut map = Self::new();
        let cells = keys.chunk_by(|a, b| cell(a.position) == cell(b.position));
        let mut open: Vec<&[Key]> = cells.collect();
        // The first lookup shows how dense the servers are.
        let mut lookups = Vec::from_iter(keys.first().map(|key| key.multihash().to_vec()));
        let mut left = LOOKUPS_MAX;
        while !lookups.is_empty() {
            let rest = left.checked_sub(lookups.len());
            left = rest.ok_or(LookupError::Incomplete)?;
            let results = join_all(lookups.iter().map(|key| dht.closest(key))).await;
            if results.iter().all(Result::is_err)
                && let Some(Err(error)) = results.first()
            {
                return Err(error.clone());
            }
            for (key, closest) in lookups.iter().zip(results) {
                if let Ok(closest) = closest {
                    map.add(key, closest);
                }
            }
            lookups = map.next_lookups(&mut open);
        }
        Ok(map)
    }

    /// Returns for the position of each server the indices of its keys.
    async fn assign(&self, keys: &[Key]) -> BTreeMap<u64, Vec<u32>> {
        let mut assigned = BTreeMap::<u64, Vec<u32>>::new();
        let mut servers: Vec<u64> = self.servers.keys().copied().collect();
        for (index, key) in (0..).zip(keys) {
            if servers.len() > SERVERS_PER_KEY {
                servers.select_nth_unstable_by_key(SERVERS_PER_KEY, |at| at ^ key.position);
            }
            for at in servers.iter().take(SERVERS_PER_KEY) {
                assigned.entry(*at).or_default().push(index);
            }
            if (index as usize + 1).is_multiple_of(KEYS_PER_TURN) {
                yield_now().await;
            }
        }
        assigned
    }
}

/// Result of [`announce`].
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// Number of records that servers confirmed.
    pub(super) records: u64,
    /// Positions of the servers that confirmed records.
    pub(super) servers: BTreeSet<u64>,
    /// Keys that too few servers confirmed, in their order.
    pub(super) failed: Vec<Key>,
}

/// Announces sorted keys of one slice. Up to `workers` servers receive records concurrently.
pub(super) async fn announce(
    dht: &dyn Dht,
    keys: &[Key],
    workers: usize,
) -> Result<Delivery, ProvideError> {
    let mut map = ServerMap::explore(dht, keys).await?;
    let required = map.servers.len().div_ceil(2).min(CONFIRMATIONS_MIN);
    let mut delivery = Delivery::default();
    for keys in keys.chunks(KEYS_PER_BATCH) {
        let mut confirmations = vec![0u8; keys.len()];
        let mut lost = Vec::new();
        let servers = &map.servers;
        let sends = stream::iter(map.assign(keys).await).map(|(at, indices)| async move {
            let hashes = indices.iter().map(|n| keys[*n as usize].multihash());
            let hashes: Vec<&[u8]> = hashes.collect();
            (at, dht.send(&servers[&at], &hashes).await, indices)
        });
        let mut sends = sends.buffer_unordered(workers.max(1));
        while let Some((at, confirmed, indices)) = sends.next().await {
            for index in indices.iter().take(confirmed) {
                confirmations[*index as usize] += 1;
            }
            delivery.records += confirmed as u64;
            delivery.servers.extend((confirmed > 0).then_some(at));
            lost.extend((confirmed < indices.len()).then_some(at));
        }
        drop(sends);
        // Each further batch would wait for the same timeout.
        map.servers.retain(|at, _| !lost.contains(at));
        let failed = keys.iter().zip(confirmations);
        let failed = failed.filter(|(_, count)| usize::from(*count) < required);
        delivery.failed.extend(failed.map(|(key, _)| key.clone()));
    }
    match !keys.is_empty() && delivery.failed.len() == keys.len() {
        true => Err(ProvideError::NotStored),
        false => Ok(delivery),
    }
}
