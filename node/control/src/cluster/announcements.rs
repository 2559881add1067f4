//! Divides the announcements of pins in the DHT among the members, and reports their progress.
//!
//! Two holders announce each pin: those with the lowest hash of CID and peer ID. Each peer computes
//! them from the state, the pings and the status tables. A peer that lacks information announces
//! the pin itself, because a third record does no harm.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{FutureExt, future::join_all};
use ipfs_cluster_consensus::storage::StateStore;
use ipfs_cluster_ipfs::{
    AnnouncementTotals, Reach, SharedIpfs,
    embedded::{Members, PinSources},
};
use ipfs_cluster_protocol::{
    api::{
        announcements::{AnnouncementProgress, Announcements, PeerAnnouncements},
        explain::DiscoveryStatus,
    },
    id::{Cid, PeerId, PinSeq, Rev},
    pin::{Holders, Pin, PinPhase},
    placement::Availability,
    rpc::{RpcRequest, RpcResponse},
    state::{Member, StateHeader, query},
    time::Timestamp,
};
use ipfs_cluster_runtime::{env::wall_clock, net::Net};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use roaring::RoaringTreemap;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Cluster, ClusterError,
    pin_sources::{self, MemberNodes},
    rpc::{call_error, call_remote},
};
use crate::{
    monitor::{Monitor, PING},
    status::StatusTables,
};

/// Number of holders that announce a pin. Browsers try only one address of each provider.
const ANNOUNCERS: usize = 2;
/// Age of a pin in milliseconds up to which a holder counts although it still lacks the content.
const FETCH_TIMEOUT_MS: u64 = 10 * 60 * 1000;
/// Interval at which the peer checks whether it has to announce further pins.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Time for the first pings after a start.
const FIRST_PINGS_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a response of another peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of members that a peer asks for DHT servers at once.
const QUERIED_MEMBERS: usize = 3;
/// Number of pins per read of the state. A read delays the state machine.
const PAGE_PINS: usize = 512;

/// Peers that announce a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Duty {
    Local,
    Others,
    /// Other holders announce the pin when they have fetched it.
    OthersLater,
}

/// Returns the order of a holder among the announcers and fetchers. All versions must compute the same
/// value.
pub(super) fn rank(cid: &[u8], peer: &PeerId) -> [u8; 32] {
    let hash = Sha256::new()
        .chain_update(cid)
        .chain_update(peer.as_bytes());
    hash.finalize().into()
}

/// Decides whether the local peer announces a pin that it has. `others` contains the other members
/// that announce, and `phase` returns the progress of one of them with the pin.
fn duty(
    pin: &Pin,
    local: &PeerId,
    others: &BTreeSet<PeerId>,
    phase: impl Fn(&PeerId) -> Option<PinPhase>,
    now: Timestamp,
) -> Duty {
    let is_everywhere = pin.spec.holders() == Holders::Everywhere;
    let holders = others.iter();
    let holders = holders.filter(|peer| is_everywhere || pin.allocations.contains(peer));
    let cid = pin.spec.cid.to_bytes();
    let own_rank = rank(&cid, local);
    let is_new = now.ms_since(pin.submitted_at) < FETCH_TIMEOUT_MS;
    let (mut pinned, mut fetching) = (0, 0);
    for peer in holders.filter(|peer| rank(&cid, peer) < own_rank) {
        match phase(peer) {
            Some(PinPhase::Pinned) => pinned += 1,
            None | Some(PinPhase::PinQueued | PinPhase::Pinning) if is_new => fetching += 1,
            _ => {}
        }
        if pinned == ANNOUNCERS {
            return Duty::Others;
        }
    }
    match pinned + fetching >= ANNOUNCERS {
        true => Duty::OthersLater,
        false => Duty::Local,
    }
}

/// View of the cluster for the embedded IPFS node. It has no reference to the node.
#[derive(Debug)]
struct MemberView {
    net: Net,
    state: StateStore,
    monitor: Monitor,
    tables: StatusTables,
    started: Instant,
    /// Last result of [`Members::announcers`].
    announcers: Mutex<Arc<BTreeSet<PeerId>>>,
    /// Pins whose duty the next check computes again.
    undecided: Mutex<RoaringTreemap>,
    nodes: MemberNodes,
}

impl MemberView {
    fn is_local_duty(&self, pin: &Pin, others: &BTreeSet<PeerId>, now: Timestamp) -> bool {
        let phase = |peer: &PeerId| {
            let tables = &self.tables;
            tables.read(|tables| Some(tables.status(peer, pin.seq, pin.rev)?.0))
        };
        let duty = duty(pin, self.net.local_peer(), others, phase, now);
        // The feed of changes skips new pins, although their holders may change too.
        let is_new = Duration::from_millis(now.ms_since(pin.submitted_at)) < 2 * CHECK_INTERVAL;
        if duty == Duty::OthersLater || duty == Duty::Others && is_new {
            self.undecided.lock().insert(pin.seq.0);
        }
        duty == Duty::Local
    }

    /// Announces those of the pins that changed after `since` and are the duty of this peer.
    async fn review(&self, seqs: impl IntoIterator<Item = u64>, since: Rev, ipfs: &SharedIpfs) {
        let mut seqs = seqs.into_iter().map(PinSeq).peekable();
        while seqs.peek().is_some() {
            let page: Vec<PinSeq> = seqs.by_ref().take(PAGE_PINS).collect();
            let pins = self.state.read(move |state| query::live_pins(state, &page));
            // After an error, the next sweep announces the pins.
            let pins = pins.await.unwrap_or_default();
            let (others, now) = (self.announcers.lock().clone(), wall_clock());
            for pin in pins.iter().filter(|pin| pin.rev > since) {
                if pin.is_held_by(self.net.local_peer()) && self.is_local_duty(pin, &others, now) {
                    ipfs.announce_again(&pin.spec.cid);
                }
            }
        }
    }
}

#[async_trait]
impl Members for MemberView {
    async fn announcers(&self, reach: Reach) -> Option<BTreeSet<PeerId>> {
        // A peer that starts without a quorum has no own ping, but it must announce its pins.
        let is_starting = self.started.elapsed() < FIRST_PINGS_TIMEOUT;
        if is_starting && !self.monitor.has_first_metrics(&[], FIRST_PINGS_TIMEOUT) {
            return None;
        }
        let members = self.state.read(|state| query::members(state)).await;
        let announces = |member: &Member| {
            let ping = self.monitor.last_ping(&member.peer);
            // A member that is being drained loses its pins soon.
            member.peer != *self.net.local_peer()
                && matches!(
                    self.monitor.availability(member),
                    Availability::Up | Availability::Cordoned
                )
                && ping
                    .and_then(|ping| ping.announces)
                    .is_some_and(|theirs| theirs.covers(reach))
        };
        let members = members.unwrap_or_default().into_iter().filter(announces);
        let announcers: BTreeSet<PeerId> = members.map(|member| member.peer).collect();
        *self.announcers.lock() = Arc::new(announcers.clone());
        Some(announcers)
    }

    async fn own_announcements(&self, cids: Vec<Cid>, others: Arc<BTreeSet<PeerId>>) -> Vec<Cid> {
        let mut own = Vec::new();
        for cids in cids.chunks(PAGE_PINS) {
            let page = cids.to_vec();
            let pins = self
                .state
                .read(move |state| query::pins_by_cid(state, &page));
            let mut pins = pins.await.unwrap_or_default().into_iter();
            let now = wall_clock();
            own.extend(cids.iter().filter(|_| {
                let pin = pins.next().flatten();
                pin.is_none_or(|pin| self.is_local_duty(&pin, &others, now))
            }));
        }
        own
    }

    async fn published(&self, cids: Vec<Cid>) -> Vec<Cid> {
        let pins = self
            .state
            .read(move |state| query::pins_by_cid(state, &cids));
        let pins = pins.await.unwrap_or_default().into_iter().flatten();
        pins.filter(|pin| !pin.is_only_in_trees())
            .map(|pin| pin.spec.cid)
            .collect()
    }

    async fn dht_servers(&self) -> Vec<String> {
        let pings = self.monitor.current_metrics(PING).into_iter();
        let mut peers: Vec<PeerId> = pings.map(|ping| ping.metric.peer).collect();
        peers.retain(|peer| peer != self.net.local_peer());
        peers.shuffle(&mut rand::rng());
        let queries = peers.iter().take(QUERIED_MEMBERS).map(|peer| async move {
            let request = call_remote(&self.net, peer, &RpcRequest::DhtServers);
            match timeout(PEER_TIMEOUT, request).await {
                Ok(Ok(RpcResponse::DhtServers(servers))) => servers,
                _ => Vec::new(),
            }
        });
        join_all(queries).await.concat()
    }

    async fn sources(&self, root: &Cid) -> PinSources {
        let (cid, local) = (*root, self.net.local_peer());
        let pin = self.state.read(move |state| query::pin_by_cid(state, &cid));
        let Ok(Some(pin)) = pin.await else {
            return PinSources::default();
        };
        let nodes = self.nodes.get(&self.monitor, local);
        // A holder keeps its blocks while it has yet to report a change of the pin.
        let phase = |peer: &PeerId| {
            let tables = &self.tables;
            tables.read(|tables| tables.last_phase(peer, pin.seq))
        };
        pin_sources::sources(&pin, local, &nodes, phase, wall_clock())
    }
}

impl Cluster {
    /// Tells the IPFS node about the other members, and about pins whose announcers change. Runs
    /// until the peer stops.
    pub async fn run_announcements(self) {
        let view = Arc::new(MemberView {
            net: self.0.net.clone(),
            state: self.0.consensus.state().clone(),
            monitor: self.0.monitor.clone(),
            tables: self.0.tables.clone(),
            started: Instant::now(),
            announcers: Mutex::default(),
            undecided: Mutex::default(),
            nodes: MemberNodes::default(),
        });
        let ipfs = &self.0.ipfs;
        ipfs.join_cluster(view.clone());
        if ipfs.announcement_totals().is_none() {
            return std::future::pending().await;
        }
        let feed = view.state.changes().subscribe();
        let mut seen = None;
        loop {
            let header = view.state.read(|state| StateHeader::load(state)).await;
            if let Some(changes) = feed.next(Rev(0)).now_or_never() {
                let next = header.ok().map(|header| (changes.up_to, header.next_seq.0));
                if let Some((rev, first_new)) = std::mem::replace(&mut seen, next) {
                    // The IPFS node announces a new pin when it has the content.
                    let changed = changes.seqs.into_iter().take_while(|seq| *seq < first_new);
                    view.review(changed, rev, ipfs).await;
                }
            }
            let undecided = std::mem::take(&mut *view.undecided.lock());
            view.review(undecided, Rev(0), ipfs).await;
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the progress of the announcements on all members.
    pub async fn announcements(&self) -> Result<Announcements, ClusterError> {
        let members = self.members().await?.into_iter();
        let queries = members.map(|member| async move {
            let request = self.call(&member.peer, RpcRequest::Announcements);
            let response = match self.0.monitor.availability(&member) {
                Availability::Down => Err("peer is down".to_owned()),
                _ => timeout(PEER_TIMEOUT, request)
                    .await
                    .unwrap_or_else(|_| Err(format!("no response within {PEER_TIMEOUT:?}"))),
            };
            let (status, progress, error) = match response {
                Ok(RpcResponse::Announcements(own)) => (own.status, own.progress, own.error),
                failed => (DiscoveryStatus::Unknown, None, call_error(failed)),
            };
            PeerAnnouncements {
                id: member.peer.clone(),
                name: member.name,
                status,
                progress,
                error,
            }
        });
        let peers = join_all(queries).await;
        Ok(Announcements { peers })
    }

    /// Returns the progress of the announcements on this peer.
    pub(super) async fn local_announcements(&self) -> PeerAnnouncements {
        let (ipfs, settings) = (&self.0.ipfs, &self.0.settings);
        let totals = ipfs.announcement_totals();
        let status = match &totals {
            None => ipfs.announcement(&settings.placeholder_cid).await.status,
            Some(totals) if totals.public_addresses == 0 => DiscoveryStatus::NoPublicAddress,
            Some(totals) if totals.pending > 0 => DiscoveryStatus::Pending,
            Some(_) => DiscoveryStatus::Announced,
        };
        PeerAnnouncements {
            id: self.0.local_peer.clone(),
            name: settings.peer_name.clone(),
            status,
            progress: totals.as_ref().map(to_progress),
            error: totals.and_then(|totals| totals.error).unwrap_or_default(),
        }
    }
}

fn to_progress(totals: &AnnouncementTotals) -> AnnouncementProgress {
    AnnouncementProgress {
        announced: totals.announced as u64,
        pending: totals.pending as u64,
        slices: totals.slices as u64,
        slices_done: totals.slices_done as u64,
        records: totals.records,
        servers: totals.servers as u64,
        seconds_left: totals.time_left.map(|time| time.as_secs()),
        delay_seconds: totals.delay.as_secs(),
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::pin::{PinSpec, Replication};
    use ipfs_cluster_tests::stubs::{cid, peer};

    use super::*;

    const NEW: Timestamp = Timestamp(1000);
    const OLD: Timestamp = Timestamp(FETCH_TIMEOUT_MS);

    /// Returns a pin of peers 1 to 3, or of all peers.
    fn pin(n: u32, is_everywhere: bool) -> Pin {
        let (factor, holders) = if is_everywhere { (-1, 0) } else { (3, 3) };
        Pin {
            seq: PinSeq(1),
            rev: Rev(1),
            spec: PinSpec::new(cid(n), Replication::new(factor, factor).unwrap()),
            allocations: (1..=holders).map(peer).collect(),
            target_copies: 3,
            submitted_at: Timestamp(0),
            claims: None,
        }
    }

    /// Returns the holders that announce a pin if all of them have it.
    fn announcers(pin: &Pin, up: &BTreeSet<PeerId>) -> BTreeSet<PeerId> {
        let announces = |local: &&PeerId| {
            let others = up.iter().filter(|peer| peer != local).cloned().collect();
            (pin.allocations.is_empty() || pin.allocations.contains(local))
                && duty(pin, local, &others, |_| Some(PinPhase::Pinned), OLD) == Duty::Local
        };
        up.iter().filter(announces).cloned().collect()
    }

    #[test]
    fn two_holders_announce_also_after_failure() {
        let all: BTreeSet<PeerId> = (1..=5).map(peer).collect();
        let rest: BTreeSet<PeerId> = (2..=5).map(peer).collect();
        for (is_everywhere, expected) in [(false, 630..700), (true, 360..440)] {
            let mut by_first = 0;
            for pin in (0..1000).map(|n| pin(n, is_everywhere)) {
                let (before, after) = (announcers(&pin, &all), announcers(&pin, &rest));
                assert_eq!((before.len(), after.len()), (2, 2));
                assert!((&before & &rest).is_subset(&after));
                by_first += usize::from(before.contains(&peer(1)));
            }
            assert!(expected.contains(&by_first), "{by_first}");
        }
    }

    #[test]
    fn holder_without_content_passes_its_place() {
        let pin = pin(1, false);
        let mut order = pin.allocations.clone();
        order.sort_by_key(|peer| rank(&pin.spec.cid.to_bytes(), peer));
        let others = order[..2].iter().cloned().collect();
        for (phase, now, expected) in [
            (Some(PinPhase::Pinned), NEW, Duty::Others),
            (Some(PinPhase::Pinning), NEW, Duty::OthersLater),
            (None, NEW, Duty::OthersLater),
            (Some(PinPhase::PinError), NEW, Duty::Local),
            (Some(PinPhase::Pinning), OLD, Duty::Local),
        ] {
            let phase = |peer: &PeerId| match *peer == order[0] {
                true => phase,
                false => Some(PinPhase::Pinned),
            };
            assert_eq!(duty(&pin, &order[2], &others, phase, now), expected);
        }
    }
}
