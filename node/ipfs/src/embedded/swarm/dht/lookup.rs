//! Asks the servers that are closest to a key, and learns closer ones from their responses.
//!
//! The lookups of libp2p cannot wait for a free connection, and take every failed dial for a dead
//! server. They also share no knowledge, so each one waits for the same dead servers again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    AsyncWriteExt as _, FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered,
};
use libp2p::kad::PeerInfo;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout, timeout_at},
};

use super::{
    SERVERS_PER_KEY,
    messages::{self, CLOSER_PEERS, ListedPeer},
    table::{position, position_of},
};
use crate::embedded::swarm::{
    DialFailure, IpfsSwarm,
    addresses::is_relayed,
    manager::{Hold, Purpose},
};

/// Time limit of a lookup, including its waits for free connections.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the connection to a server and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which the lookup asks another server in addition to a silent one.
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// Time after which the lookup can end without the response of a server.
const OVERDUE_AFTER: Duration = Duration::from_secs(10);
/// Number of servers that a lookup asks concurrently, as in Kubo. Slow ones do not count.
const CONCURRENT_REQUESTS: usize = 10;
/// Number of closest servers among which the lookup replaces slow ones.
const WINDOW: usize = SERVERS_PER_KEY + CONCURRENT_REQUESTS;
/// Maximum number of requests of a lookup.
const REQUESTS_MAX: usize = 256;
/// Maximum number of servers that a lookup remembers without a request.
const CANDIDATES_MAX: usize = 8 * SERVERS_PER_KEY;
/// Maximum number of addresses of a server.
const ADDRESSES_MAX: usize = 8;

/// Result of a lookup.
#[derive(Debug, Default)]
pub(in super::super) struct Found {
    /// Closest servers that responded.
    pub(super) servers: Vec<PeerInfo>,
    /// Whether the DHT has no other servers.
    pub(super) is_whole_dht: bool,
    /// Whether the lookup may have missed closer servers, because of a time limit, or of a limit or
    /// the network of this node.
    pub(super) is_cut_short: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    New,
    /// The request waits for a free connection, or for other requests to its server.
    Queued,
    Asked(Instant),
    Responded,
    Failed,
}

struct Candidate {
    server: PeerInfo,
    progress: Progress,
    /// Whether the server has responded to an earlier lookup.
    is_known: bool,
}

enum Step {
    Held(Arc<Hold>, Option<OwnedSemaphorePermit>),
    Done(Result<Vec<u8>, DialFailure>),
}

struct Lookup<'a> {
    swarm: &'a IpfsSwarm,
    center: u64,
    request: &'a [u8],
    /// Servers by their distance to the key.
    candidates: BTreeMap<u64, Candidate>,
    running: FuturesUnordered<BoxFuture<'a, (u64, Step)>>,
    requests: usize,
    /// Largest number of servers in a response, including those that the lookup skips.
    longest_list: usize,
    /// Number of failed servers that had responded to an earlier lookup.
    lost: usize,
    is_cut_short: bool,
}

impl IpfsSwarm {
    /// Sends a message of this kind to the servers that are closest to a key. Passes each response
    /// to a function. Dropping the future stops the lookup.
    pub(super) async fn lookup(
        &self,
        kind: u64,
        key: &[u8],
        on_response: &mut (dyn FnMut(&[u8]) + Send),
    ) -> Found {
        let mut request = Vec::new();
        messages::put_message(&mut request, kind, key, &[]);
        let mut lookup = Lookup {
            swarm: self,
            center: position(key),
            request: &request,
            candidates: BTreeMap::new(),
            running: FuturesUnordered::new(),
            requests: 0,
            longest_list: 0,
            lost: 0,
            is_cut_short: false,
        };
        lookup.add_known();
        let is_late = timeout(LOOKUP_TIMEOUT, lookup.run(on_response)).await;
        lookup.finish(is_late.is_err())
    }

    /// Sends a request of a lookup, and returns the response.
    async fn ask_held(
        &self,
        server: PeerInfo,
        hold: Arc<Hold>,
        request: &[u8],
    ) -> Result<Vec<u8>, DialFailure> {
        let asked = async {
            // Thousands of requests wait for their response, and need this memory no longer.
            let mut stream = self.open_dht(server, false, hold.clone()).boxed().await?;
            let response = messages::exchange(&mut stream, request).await;
            let _ = stream.close().await;
            response.map_err(|_| DialFailure::Handshake)
        };
        let response = timeout(REQUEST_TIMEOUT, asked).await;
        response.unwrap_or(Err(DialFailure::TimedOut))
    }
}

impl Lookup<'_> {
    fn add(&mut self, server: PeerInfo, is_known: bool) {
        let distance = position_of(&server.peer_id) ^ self.center;
        self.candidates.entry(distance).or_insert(Candidate {
            server,
            progress: Progress::New,
            is_known,
        });
    }

    fn add_known(&mut self) {
        let known = self
            .swarm
            .shared
            .servers
            .lock()
            .closest(self.center, WINDOW);
        for server in known {
            self.add(server, true);
        }
    }

    async fn run(&mut self, on_response: &mut (dyn FnMut(&[u8]) + Send)) {
        while let Some(next_check) = self.start_requests() {
            let Ok(Some((distance, step))) = timeout_at(next_check, self.running.next()).await
            else {
                // After a start, all lookups wait for the same few servers until one learns others.
                if self.candidates.len() < WINDOW {
                    self.add_known();
                }
                continue;
            };
            match step {
                Step::Held(hold, turn) => self.ask(distance, hold, turn),
                Step::Done(Ok(response)) => {
                    on_response(&response);
                    self.responded(distance, &response);
                }
                Step::Done(Err(failure)) => self.failed(distance, failure),
            }
        }
    }

    /// Queues requests to the closest servers. Returns the time of the next call without an event, or
    /// `None` if the lookup is over.
    fn start_requests(&mut self) -> Option<Instant> {
        let (now, swarm) = (Instant::now(), self.swarm);
        let is_prompt = |progress| match progress {
            Progress::Asked(at) => now < at + SLOW_AFTER,
            _ => progress == Progress::Queued,
        };
        let mut prompt = self
            .candidates
            .values()
            .filter(|c| is_prompt(c.progress))
            .count();
        let (mut expected, mut responded, mut is_waiting) = (0, 0, false);
        let open = self.candidates.iter_mut();
        let open = open.filter(|(_, candidate)| candidate.progress != Progress::Failed);
        for (&distance, candidate) in open.take(WINDOW) {
            if candidate.progress == Progress::New
                && expected < SERVERS_PER_KEY
                && prompt < CONCURRENT_REQUESTS
                && self.requests < REQUESTS_MAX
            {
                (candidate.progress, prompt) = (Progress::Queued, prompt + 1);
                self.requests += 1;
                let peer = candidate.server.peer_id;
                let step = async move {
                    let hold = swarm.manager.hold(peer, Purpose::Dht).await;
                    let turn = hold.requests.clone().acquire_owned().await;
                    (distance, Step::Held(hold, turn.ok()))
                };
                self.running.push(step.boxed());
            }
            match candidate.progress {
                Progress::Responded => responded += 1,
                Progress::Asked(at) if now >= at + OVERDUE_AFTER => {}
                _ => is_waiting = true,
            }
            let is_slow =
                matches!(candidate.progress, Progress::Asked(at) if now >= at + SLOW_AFTER);
            expected += usize::from(!is_slow);
            if responded == SERVERS_PER_KEY {
                break;
            }
        }
        let is_over = responded == SERVERS_PER_KEY && !is_waiting || self.running.is_empty();
        (!is_over).then(|| now + SLOW_AFTER / 4)
    }

    fn ask(&mut self, distance: u64, hold: Arc<Hold>, turn: Option<OwnedSemaphorePermit>) {
        let Some(candidate) = self.candidates.get_mut(&distance) else {
            return;
        };
        // Another lookup may have tried the server during the wait.
        if self.swarm.shared.servers.lock().is_gone(&candidate.server) {
            candidate.progress = Progress::Failed;
            return;
        }
        candidate.progress = Progress::Asked(Instant::now());
        let server = candidate.server.clone();
        let response = self.swarm.ask_held(server, hold, self.request);
        let step = response.map(move |response| {
            drop(turn);
            (distance, Step::Done(response))
        });
        self.running.push(step.boxed());
    }

    fn responded(&mut self, distance: u64, response: &[u8]) {
        if let Some(candidate) = self.candidates.get_mut(&distance) {
            candidate.progress = Progress::Responded;
            self.swarm.add_server(candidate.server.clone());
        }
        for (listed, count) in messages::peers(response, CLOSER_PEERS).zip(1..=WINDOW) {
            self.longest_list = self.longest_list.max(count);
            self.add_listed(&listed);
        }
        let new = self
            .candidates
            .iter()
            .filter(|(_, c)| c.progress == Progress::New);
        if let Some(&limit) = new.map(|(distance, _)| distance).nth(CANDIDATES_MAX) {
            let is_kept = |at: &u64, c: &mut Candidate| *at < limit || c.progress != Progress::New;
            self.candidates.retain(is_kept);
        }
    }

    fn add_listed(&mut self, listed: &ListedPeer<'_>) {
        let (swarm, distance) = (self.swarm, position(listed.id) ^ self.center);
        if self.candidates.contains_key(&distance) || listed.id == swarm.peer.as_bytes() {
            return;
        }
        let addresses = listed.addresses();
        let usable = addresses.filter(|a| !is_relayed(a) && swarm.dialable.check(a, false).is_ok());
        let addrs: Vec<_> = usable.take(ADDRESSES_MAX).collect();
        if let Some(peer_id) = listed.peer_id().filter(|_| !addrs.is_empty()) {
            let server = PeerInfo { peer_id, addrs };
            if !swarm.shared.servers.lock().is_gone(&server) {
                self.add(server, false);
            }
        }
    }

    fn failed(&mut self, distance: u64, failure: DialFailure) {
        let Some(candidate) = self.candidates.get_mut(&distance) else {
            return;
        };
        let progress = std::mem::replace(&mut candidate.progress, Progress::Failed);
        if failure == DialFailure::OwnLimit {
            self.is_cut_short = true;
        } else if let Progress::Asked(at) = progress {
            self.lost += usize::from(candidate.is_known);
            let mut servers = self.swarm.shared.servers.lock();
            servers.failed(&candidate.server, at);
        }
    }

    fn finish(self, is_late: bool) -> Found {
        let is_whole_dht = self.candidates.len().max(self.longest_list) < SERVERS_PER_KEY;
        let responded = self.candidates.into_values();
        let responded = responded.filter(|candidate| candidate.progress == Progress::Responded);
        Found {
            servers: responded.take(SERVERS_PER_KEY).map(|c| c.server).collect(),
            is_whole_dht,
            // Servers that were up a short time ago rarely fail together.
            is_cut_short: self.is_cut_short
                || is_late
                || self.requests == REQUESTS_MAX
                || self.lost > SERVERS_PER_KEY / 2,
        }
    }
}
