//! Starts, stops and estimates the balance of the peers. `crate::repair` executes it.

use std::time::Duration;

use futures::future::join_all;
use ipfs_cluster_protocol::{
    api::balance::{BalancePlan, BalanceReport, BalancedPeer},
    id::{PeerId, PinSeq},
    pin::{Pin, PinPhase},
    placement::{Availability, Obstacle},
    repair::{BalanceEstimate, Capacities, FillLevels, SeqSet},
    rpc::{RpcRequest, RpcResponse, WriteRequest},
    state::{
        Member, StateHeader,
        query::{self, Page},
    },
    status::PhaseSet,
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::cluster::{Cluster, ClusterError, health::hints::name_of};

/// Number of pins per read of the state. A read delays the state machine.
const PAGE_PINS: usize = 512;
/// Timeout for a response of another peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Data of the balance on this peer.
#[derive(Debug, Default)]
pub(crate) struct BalanceState {
    /// Last report of the repair on this peer.
    pub(crate) report: Mutex<BalanceReport>,
    /// Held during an estimate, which reads all pins several times.
    estimating: tokio::sync::Mutex<()>,
}

/// Members by their role in a balance.
#[derive(Debug, Default)]
pub(crate) struct Participants {
    pub(crate) capacities: Capacities,
    /// Descriptions of the members for which the balance waits.
    pub(crate) missing: Vec<String>,
    /// Descriptions of the members in maintenance.
    excluded: Vec<String>,
}

/// Returns the difference of the fill levels in percent, rounded down.
pub(crate) fn difference_percent(levels: &FillLevels) -> u64 {
    (levels.difference() * 100.0) as u64
}

impl Cluster {
    /// Starts or ends the balance. A running balance continues after another start.
    pub async fn set_balance(&self, on: bool) -> Result<BalanceReport, ClusterError> {
        let written = self.write(WriteRequest::SetBalance { on }).await?;
        self.wait_for_events(written.index).await;
        self.balance_status().await
    }

    /// Returns the progress of the balance.
    pub async fn balance_status(&self) -> Result<BalanceReport, ClusterError> {
        let header = self.read_state(|state| StateHeader::load(state)).await?;
        let mut report = BalanceReport {
            since: header.balance_since.map(Into::into),
            ..BalanceReport::default()
        };
        if report.since.is_none() {
            return Ok(report);
        }
        let leader = self.0.consensus.leader().borrow().clone();
        let response = async { self.call(&leader?, RpcRequest::Balance).await.ok() };
        match timeout(PEER_TIMEOUT, response).await {
            Ok(Some(RpcResponse::Balance(last))) if last.since == report.since => report = *last,
            Ok(Some(_)) => {}
            _ => report.waiting = "no leader responds".to_owned(),
        }
        Ok(report)
    }

    pub(crate) fn publish_balance(&self, report: BalanceReport) {
        *self.0.balance.report.lock() = report;
    }

    /// Computes the effects of a balance from the state of this peer.
    pub async fn balance_plan(&self) -> Result<BalancePlan, ClusterError> {
        let _turn = self.0.balance.estimating.lock().await;
        let members = self.members().await?;
        let found = self.participants(&members).await;
        let candidates = self.0.leader.candidates().await?;
        let mut estimate = BalanceEstimate::new(&found.capacities, candidates);
        let mut next = Some(PinSeq(0));
        while let Some(from) = next {
            let page = self.pin_page(from).await?;
            let movable = self.movable_pins(&page.items);
            estimate.set_families(&self.0.leader.families(&page.items).await?);
            next = estimate.examine(page, &movable);
        }
        let (before, (moved, after)) = (estimate.before(), estimate.after());
        let peers = members.into_iter().filter_map(|member| {
            let (pins, bytes) = before.stored_by(&member.peer);
            let (pins_after, bytes_after) = after.stored_by(&member.peer);
            Some(BalancedPeer {
                capacity: *found.capacities.get(&member.peer)?,
                id: member.peer,
                name: member.name,
                pins,
                bytes,
                pins_after,
                bytes_after,
            })
        });
        Ok(BalancePlan {
            peers: peers.collect(),
            excluded: [found.missing, found.excluded].concat(),
            copies: moved.copies,
            bytes: moved.bytes,
            unsized_pins: before.unsized_pins(),
            difference_percent: difference_percent(before),
            difference_percent_after: difference_percent(after),
            balanced_after: after.is_balanced(),
        })
    }

    /// Returns a page of all pins.
    pub(crate) async fn pin_page(&self, from: PinSeq) -> Result<Page<Pin>, ClusterError> {
        // Reads of cached rows do not wait, so a walk would starve the other tasks.
        tokio::task::yield_now().await;
        self.read_state(move |state| query::pins(state, from, PAGE_PINS, &|_| true))
            .await
    }

    /// Returns the pins that a holder stores and no holder has failed to fetch.
    pub(crate) fn movable_pins(&self, pins: &[Pin]) -> SeqSet {
        // A move changes the revision of a pin, so the phases count regardless of their age.
        let mut segments = std::collections::BTreeMap::new();
        let movable = pins.iter().filter(|pin| {
            let (segment, offset) = pin.seq.segment_and_offset();
            let mut has_holder_in = |phase| {
                pin.allocations.iter().any(|peer| {
                    let phases = || PhaseSet::from([phase]);
                    let read = || {
                        self.0
                            .tables
                            .read(|t| t.phases_in_segment(peer, &phases(), segment))
                    };
                    let known = segments.entry((peer, phase, segment));
                    known.or_insert_with(read).contains(offset)
                })
            };
            has_holder_in(PinPhase::Pinned) && !has_holder_in(PinPhase::PinError)
        });
        movable.map(|pin| pin.seq).collect()
    }

    pub(crate) async fn participants(&self, members: &[Member]) -> Participants {
        let mut found = Participants::default();
        let describe = |peer, predicate| format!("{} {predicate}", name_of(peer, members));
        let mut queries = Vec::new();
        for member in members {
            let peer = &member.peer;
            if member.is_draining() {
                found
                    .excluded
                    .push(describe(peer, Obstacle::Draining.predicate()));
            } else if member.is_cordoned(wall_clock()) {
                found
                    .excluded
                    .push(describe(peer, Obstacle::Cordoned.predicate()));
            } else if self.0.monitor.availability(member) == Availability::Down {
                found
                    .missing
                    .push(describe(peer, Obstacle::Down.predicate()));
            } else if self.0.monitor.store_fault(peer).is_some() {
                found
                    .missing
                    .push(describe(peer, Obstacle::BrokenStore.predicate()));
            } else {
                queries.push(async move { (peer, self.capacity(peer).await) });
            }
        }
        for (peer, capacity) in join_all(queries).await {
            match capacity.filter(|bytes| *bytes > 0) {
                Some(bytes) => _ = found.capacities.insert(peer.clone(), bytes),
                None => found.missing.push(describe(peer, "reports no capacity")),
            }
        }
        found
    }

    /// Returns the maximum size of the IPFS repository of a peer. The first ping can lack the size.
    async fn capacity(&self, peer: &PeerId) -> Option<u64> {
        let ping = self.0.monitor.last_ping(peer);
        if let Some(bytes) = ping.and_then(|ping| ping.storage_max) {
            return Some(bytes);
        }
        match timeout(PEER_TIMEOUT, self.call(peer, RpcRequest::RepoStat)).await {
            Ok(Ok(RpcResponse::RepoStat { storage_max, .. })) => Some(storage_max),
            _ => None,
        }
    }
}
