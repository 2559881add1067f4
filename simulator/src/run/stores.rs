//! Checks that the status OK of a cluster at rest means that each pin has its copies on the disks.

use std::{collections::BTreeSet, time::Duration};

use ipfs_cluster_protocol::{
    api::{
        overview::{Problem, ProblemCode, ReplicaClass, Severity},
        tally::Tally,
    },
    id::PinSeq,
    pin::Pin,
    token::TokenScope,
};
use tokio::sync::mpsc;

use super::{Run, micros, violated};
use crate::{invariants::Violation, observe::Observation, scenario::IpfsFault, world::HostId};

/// Time in which the peers notice each fault of a store, in addition to three intervals of their pings.
const NOTICE_TIME: Duration = Duration::from_secs(10);
/// Time for the overviews of the peers, and for new snapshots.
const ROUND_TIME: Duration = Duration::from_millis(1500);
/// Number of rounds for which a copy must be missing. The snapshots differ while a pin moves.
const ROUNDS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct StoreFaults {
    pub(super) has_any: bool,
    read_only: BTreeSet<HostId>,
}

impl Run {
    pub(super) fn note_broken_store(&mut self, peer: HostId) -> Result<(), Violation> {
        self.stores.has_any = true;
        self.cluster
            .id(peer)
            .map_or(Ok(()), |id| self.observe(Observation::StoreBroken(id)))
    }

    pub(super) fn note_failing_pins(&mut self) -> Result<(), Violation> {
        let peers = self
            .observer
            .peers()
            .iter()
            .filter_map(|peer| peer.handles());
        let seqs =
            peers.flat_map(|peer| peer.cluster.replicas().failing_pins(PinSeq(0), usize::MAX));
        let seqs = Vec::from_iter(seqs);
        self.note_failed_fetches(&seqs);
        self.observe(Observation::PinsFailing(seqs))
    }

    pub(super) fn set_read_only(&mut self, peer: HostId, on: bool) {
        if let Some(host) = self.sim.host(self.node_of(peer)) {
            host.disk().set_store_read_only(on);
        }
        self.stores.read_only.remove(&peer);
        self.stores.read_only.extend(on.then_some(peer));
    }

    /// Lets the cluster come to rest while the faults of its stores last, and checks its status.
    pub(super) fn rest_with_broken_stores(
        &mut self,
        ping_interval: Duration,
    ) -> Result<(), Violation> {
        if !self.stores.has_any {
            return Ok(());
        }
        self.end_faults_of_machines()?;
        self.report_event("all faults end, except those of IPFS nodes");
        self.run_for(NOTICE_TIME + 3 * ping_interval)?;
        self.check_status()
    }

    fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.sim.now() + micros(time);
        while self.sim.now() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Fails if a copy is missing although a peer reports OK.
    pub(super) fn check_status(&mut self) -> Result<(), Violation> {
        let mut message = String::new();
        for _ in 0..ROUNDS {
            let Some(missing) = self.find_missing_copy(false, &|pin| !self.is_pending(pin)) else {
                return Ok(());
            };
            let (sender, mut content) = mpsc::channel(1);
            for &peer in &self.active_peers {
                let handles = self
                    .observer
                    .peers()
                    .get(peer - 1)
                    .and_then(|running| running.handles());
                let (Some(handles), Some(host), sender) =
                    (handles, self.sim.host(peer), sender.clone())
                else {
                    continue;
                };
                host.spawn(self.sim.now(), async move {
                    let found = handles.cluster.overview(TokenScope::Read).await;
                    // An interrupted write or restore says nothing about the copies of pins.
                    let is_harmless = |p: &Problem| {
                        p.severity == Severity::Info
                            || matches!(
                                p.code,
                                ProblemCode::WritesInterrupted | ProblemCode::RestoreUnfinished
                            )
                    };
                    if found.is_ok_and(|o| o.problems.iter().all(is_harmless)) {
                        let _ = sender.try_send(peer);
                    }
                });
            }
            self.run_for(ROUND_TIME)?;
            let Ok(peer) = content.try_recv() else {
                return Ok(());
            };
            message = format!("peer {peer} reports OK, but {missing}");
        }
        Err(violated("ok-means-copies", message))
    }

    /// Returns whether an overview counts a pin as one that the holders still fetch.
    fn is_pending(&self, pin: &Pin) -> bool {
        let mut peers = self
            .observer
            .peers()
            .iter()
            .filter_map(|peer| peer.handles());
        peers.any(|peer| peer.cluster.replicas().class_of(pin.seq) == Some(ReplicaClass::Pending))
    }

    /// Describes a pin with fewer readable copies than its minimum.
    pub(super) fn find_missing_copy(
        &self,
        needs_writes: bool,
        is_due: &dyn Fn(&Pin) -> bool,
    ) -> Option<String> {
        let state = self.newest_snapshot()?;
        let mut peers = &self.active_peers | &BTreeSet::from_iter(self.leaving_members());
        peers.retain(|peer| {
            let fault = self.kubos.get(peer).map(|kubo| kubo.node.fault());
            let is_read_only = needs_writes && self.stores.read_only.contains(peer);
            !is_read_only && !matches!(fault, Some(IpfsFault::Down | IpfsFault::Hung))
        });
        state.pins.iter().filter(|pin| is_due(pin)).find_map(|pin| {
            let minimum =
                Tally::new(pin.spec.holders(), state.members.len(), []).minimum() as usize;
            let holders = Vec::from_iter(
                peers
                    .iter()
                    .filter(|peer| self.has_copy(**peer, pin))
                    .take(minimum),
            );
            let (seq, cid) = (pin.seq, pin.spec.cid);
            (holders.len() < minimum).then(|| {
                format!(
                    "pin {seq} ({cid}) needs {minimum} copies, and only peers {holders:?} have one"
                )
            })
        })
    }

    /// Returns whether a peer stores a pin. Bits that no peer has read since they flipped do not count.
    fn has_copy(&self, peer: HostId, pin: &Pin) -> bool {
        let cid = pin.spec.cid;
        let pins = self
            .snapshots
            .get(&peer)
            .and_then(|view| view.ipfs_pins.as_ref());
        pins.is_some_and(|pins| pins.contains(&cid))
            && (self.complete_copies.contains(&(peer, pin.seq))
                || self.may_stay_damaged(peer, cid)
                || self.damage.corrupt_disks.contains(&peer)
                || self.has_blocks(peer, &self.workload.blocks_of(&cid)))
    }
}
