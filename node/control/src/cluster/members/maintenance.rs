//! Maintenance of peers and control of the repair.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::{
        health::RepairReport,
        maintenance::{DrainImpact, PeerImpact, StopImpact},
        overview::OverviewPeer,
    },
    id::{PeerId, PinSeq},
    limits::PAGE_MAX,
    placement::{Candidates, FREE_SPACE},
    repair::{DrainEstimate, remaining_peers},
    rpc::{MaintenanceChange, WriteRequest},
    state::{Member, PinSet, StateHeader, StateRead, query},
    time::millis,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::timeout;

use crate::cluster::{Cluster, ClusterError};

/// Reason in the report while an operator has paused the repair.
pub(crate) const PAUSED_BY_OPERATOR: &str = "paused by an operator";
/// Maximum time for a cordon and for a pause of the repair.
pub const MAINTENANCE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of pins that an estimate of a drain examines.
const EXAMINED_PINS_MAX: u64 = 10_000;
/// Number of pins that one read of the state examines.
const EXAMINED_PAGE_PINS: usize = 1000;
/// Timeout for a response of the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Returns a member, or `None` if the peer is not a member.
    pub(crate) async fn member(&self, peer: &PeerId) -> Result<Option<Member>, ClusterError> {
        let peer = peer.clone();
        self.read_state(move |state| query::member(state, &peer))
            .await
    }

    /// Returns whether the pins of this peer move to other peers.
    pub(crate) async fn is_draining(&self) -> Result<bool, ClusterError> {
        let own = self.member(&self.0.local_peer).await?;
        Ok(own.is_some_and(|own| own.is_draining()))
    }

    /// Starts or ends the maintenance of a member. Returns `None` if the peer is not a member.
    pub async fn set_maintenance(
        &self,
        peer: &PeerId,
        change: MaintenanceChange,
    ) -> Result<Option<OverviewPeer>, ClusterError> {
        if self.member(peer).await?.is_none() {
            return Ok(None);
        }
        let request = WriteRequest::SetMaintenance {
            peer: peer.clone(),
            change,
        };
        self.wait_for_events(self.write(request).await?.index).await;
        Ok(self.member_overview(peer).await)
    }

    /// Pauses the repair.
    pub async fn pause_repair(&self, duration: Duration) -> Result<RepairReport, ClusterError> {
        let for_ms = millis(duration);
        let written = self.write(WriteRequest::PauseRepair { for_ms }).await?;
        self.wait_for_events(written.index).await;
        self.repair_status().await
    }

    /// Ends a pause of the repair. With `force`, the repair also continues although too many
    /// members are down.
    pub async fn resume_repair(&self, force: bool) -> Result<RepairReport, ClusterError> {
        let written = self.write(WriteRequest::ResumeRepair { force }).await?;
        self.wait_for_events(written.index).await;
        let mut report = self.repair_status().await?;
        if force {
            report.paused.clear();
        }
        Ok(report)
    }

    /// Returns the last report of the repair on this peer, with the pause in the current state.
    pub(crate) async fn repair_report(&self) -> Result<RepairReport, ClusterError> {
        let read = |state: &dyn StateRead| Ok(StateHeader::load(state)?.repair_paused_until);
        let until = self.read_state(read).await?;
        let until = until.filter(|until| wall_clock() < *until);
        let mut report = self.0.repair.borrow().clone();
        report.paused_until = until.map(Into::into);
        if until.is_some() {
            PAUSED_BY_OPERATOR.clone_into(&mut report.paused);
        } else if report.paused == PAUSED_BY_OPERATOR {
            report.paused.clear();
        }
        Ok(report)
    }

    /// Returns the effects of a stop and of a drain of a member, or `None` if the peer is not a
    /// member.
    pub async fn peer_impact(&self, peer: &PeerId) -> Result<Option<PeerImpact>, ClusterError> {
        let Some(member) = self.member(peer).await? else {
            return Ok(None);
        };
        Ok(Some(PeerImpact {
            if_stopped: self.stop_impact(&member).await?,
            if_drained: self.drain_impact(member).await?,
        }))
    }

    async fn stop_impact(&self, member: &Member) -> Result<StopImpact, ClusterError> {
        let voters = self.0.consensus.status().borrow().voters.clone();
        let silent = self.0.monitor.expired_pings();
        let others = voters.iter().filter(|voter| **voter != member.peer);
        let voters_up = others.filter(|voter| !silent.contains(*voter)).count();
        // Without a complete index, the classes of some pins are unknown.
        let changes = match self.replicas().classes() {
            None => None,
            Some(_) => Some(self.0.replica_counter.classes_if_stopped(member).await?),
        };
        let increase = |before: u64, after: u64| after.saturating_sub(before);
        Ok(StopImpact {
            quorum: voters_up > voters.len() / 2,
            voters_up: u32::try_from(voters_up).unwrap_or(u32::MAX),
            voters: u32::try_from(voters.len()).unwrap_or(u32::MAX),
            unavailable: changes
                .as_ref()
                .map(|(now, later)| increase(now.unavailable, later.unavailable)),
            under_replicated: changes
                .as_ref()
                .map(|(now, later)| increase(now.under_replicated, later.under_replicated)),
        })
    }

    async fn drain_impact(&self, member: Member) -> Result<DrainImpact, ClusterError> {
        let (peer, number) = (member.peer, member.number);
        let allocated = PinSet::Allocated(number);
        let read = move |state: &dyn StateRead| {
            let shared = query::set_len(state, PinSet::Everywhere)?;
            Ok((query::set_len(state, allocated)?, shared))
        };
        let (to_move, shared) = self.read_state(read).await?;
        let (without_copy, shared_bytes) = self.pins_without_copy_elsewhere(&peer).await?;
        let candidates = self.0.leader.candidates().await?;
        let remaining_peers = remaining_peers(&candidates, &peer);
        let (mut estimate, denied) = self.examine_pins(allocated, &peer, candidates).await?;
        if remaining_peers == 0 && without_copy > 0 {
            estimate.examined += without_copy;
            estimate.no_target += without_copy;
            estimate.needed_peers = estimate.needed_peers.max(1);
        }
        let pins_per_second = match timeout(LEADER_TIMEOUT, self.repair_status()).await {
            Ok(Ok(report)) => Some(report.pins_per_second).filter(|rate| *rate > 0),
            _ => None,
        };
        let metrics = self.0.monitor.current_metrics(FREE_SPACE).into_iter();
        let others = metrics.filter(|metric| metric.metric.peer != peer);
        let free = others.map(|metric| u64::try_from(metric.metric.weight).unwrap_or(0));
        Ok(DrainImpact {
            pins: to_move + shared,
            without_copy,
            bytes: [estimate.bytes_of(to_move), shared_bytes]
                .into_iter()
                .flatten()
                .reduce(u64::saturating_add),
            free_bytes: free.reduce(u64::saturating_add),
            seconds: pins_per_second.map(|rate| (to_move + without_copy).div_ceil(rate)),
            pins_per_second,
            examined: estimate.examined,
            no_target: estimate.no_target,
            needed_peers: estimate.needed_peers,
            remaining_peers,
            denied,
            trash: self.trash_only_on(&peer).await?,
            lost: self.lost_pins_of(peer).await?,
        })
    }

    /// Returns the number of pins of a peer among the first ones that have lost all copies.
    async fn lost_pins_of(&self, peer: PeerId) -> Result<u64, ClusterError> {
        let limit = usize::try_from(EXAMINED_PINS_MAX).unwrap_or(usize::MAX);
        let seqs = self.replicas().lost_pins(PinSeq(0), limit);
        self.read_state(move |state| {
            let mut count = 0;
            for seqs in seqs.chunks(PAGE_MAX) {
                let pins = query::live_pins(state, seqs)?;
                count += pins.iter().filter(|pin| pin.is_held_by(&peer)).count() as u64;
            }
            Ok(count)
        })
        .await
    }

    /// Returns the number of pins of all members that no other available member reports as pinned,
    /// and their estimated size in bytes.
    async fn pins_without_copy_elsewhere(
        &self,
        peer: &PeerId,
    ) -> Result<(u64, Option<u64>), ClusterError> {
        let (monitor, uncounted) = (&self.0.monitor, self.0.monitor.uncounted_members());
        let members = self.members().await?.into_iter().map(|member| member.peer);
        let others = members
            .filter(|other| monitor.has_other_store(other, peer) && !uncounted.contains(other));
        let (others, tables): (Vec<PeerId>, _) = (others.collect(), self.0.tables.clone());
        self.read_state(move |state| {
            let not_elsewhere =
                |segment, pins| Ok(tables.read(|t| t.not_pinned_by(&others, segment, pins)));
            let (mut count, mut next) = (0_u64, Some(PinSeq(0)));
            let mut sizes = DrainEstimate::default();
            while let Some(from) = next {
                let set = [PinSet::Everywhere];
                let page = query::filtered_seqs(state, &set, &not_elsewhere, from, PAGE_MAX)?;
                if count < EXAMINED_PINS_MAX {
                    let pins = query::pins_or_tombstones(state, &page.items)?.into_iter();
                    for pin in pins.filter_map(query::StoredPin::live) {
                        sizes.sized_pins += u64::from(pin.spec.size > 0);
                        sizes.known_bytes = sizes.known_bytes.saturating_add(pin.spec.size);
                    }
                }
                count += page.items.len() as u64;
                next = page.next;
            }
            Ok((count, sizes.bytes_of(count)))
        })
        .await
    }

    /// Examines the first pins of a set. Also returns the number of denied ones.
    async fn examine_pins(
        &self,
        set: PinSet,
        leaving: &PeerId,
        mut candidates: Candidates,
    ) -> Result<(DrainEstimate, u64), ClusterError> {
        let (mut estimate, mut denied) = (DrainEstimate::default(), 0);
        let mut next = Some(PinSeq(0));
        while let Some(from) = next
            && estimate.examined < EXAMINED_PINS_MAX
        {
            let read = move |state: &dyn StateRead| {
                query::pins_in_set(state, set, from, EXAMINED_PAGE_PINS)
            };
            let page = self.read_state(read).await?;
            candidates.set_families(self.0.leader.families(&page.items).await?);
            for pin in &page.items {
                estimate.examine(pin, leaving, &mut candidates);
                denied += u64::from(self.0.ipfs.denylist().check_cid(&pin.spec.cid).is_err());
            }
            next = page.next;
        }
        Ok((estimate, denied))
    }
}
