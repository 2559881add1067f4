//! Executes the steps of a repair plan.
//!
//! Replacements come first. A copy is released only after the other holders confirm that they have
//! hashed theirs.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, future::join_all, stream};
use ipfs_cluster_protocol::{
    command::Command,
    id::{PeerId, PinSeq},
    mutation::{Mutation, is_injected},
    pin::{Pin, PinPhase},
    repair::{PlanInput, Release, RepairStep, Urgency, release_command},
    rpc::{Confirmation, WriteError},
};
use tokio::time::{Instant, sleep, timeout};

use super::Repairer;
use crate::cluster::Cluster;

/// Maximum number of concurrent steps, if there are releases among them. Holders hash this many copies
/// at a time.
const CONCURRENT_STEPS: usize = 32;
/// Maximum number of concurrent steps that only add replicas. They share their syncs of the log.
const CONCURRENT_ADDITIONS: usize = 256;
/// Maximum number of concurrent steps while clients write, and the pause before each step. The peers then
/// get their work in portions that delay a request only briefly.
const YIELDING_STEPS: usize = 4;
const YIELDING_PAUSE: Duration = Duration::from_millis(6);
/// Time after which a plan starts no further release. Holders that hash large pins would delay the
/// next repairs. A later round queries them again.
const RELEASE_TIME: Duration = Duration::from_secs(3);
/// Maximum age of a confirmation that permits the release of other copies. The next round queries
/// slower peers again.
pub(super) const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(5);

impl Repairer {
    /// Executes the steps of a plan for `pins`. Returns the number of pins with new replicas.
    pub(super) async fn execute(
        &mut self,
        steps: Vec<(Urgency, RepairStep)>,
        pins: &[Pin],
        input: &PlanInput<'_>,
    ) -> usize {
        let pins: BTreeMap<PinSeq, &Pin> = pins.iter().map(|pin| (pin.seq, pin)).collect();
        let is_addition = |(_, step): &_| matches!(step, RepairStep::AddReplicas(_));
        let yields = self.pace.has_clients();
        let concurrency = match steps.iter().all(is_addition) {
            _ if yields => YIELDING_STEPS,
            true => CONCURRENT_ADDITIONS,
            false => CONCURRENT_STEPS,
        };
        let (cluster, pins, started_at) = (&self.cluster, &pins, Instant::now());
        let results = stream::iter(steps).map(|(urgency, step)| async move {
            if yields && started_at.elapsed() < RELEASE_TIME {
                sleep(YIELDING_PAUSE).await;
            }
            match step {
                RepairStep::AddReplicas(command) => {
                    tracing::debug!(?urgency, ?command, "adding replicas");
                    let added = reserve_space(cluster, &command, pins, input);
                    propose(cluster, *command).await.then_some(added?)
                }
                RepairStep::ReleaseReplicas(release) => {
                    if started_at.elapsed() < RELEASE_TIME {
                        release_replicas(cluster, &release, urgency, pins, input).await;
                    }
                    None
                }
            }
        });
        let results: Vec<_> = results.buffer_unordered(concurrency).collect().await;
        let mut placed = 0;
        for (seq, bytes, peers) in results.into_iter().flatten() {
            self.pace.start(seq, bytes, peers);
            placed += 1;
        }
        self.placed_pins += placed as u64;
        placed
    }
}

/// Reserves space on the new peers of a pin, so that the next placements take it into account. Returns
/// the pin, its size and these peers.
fn reserve_space(
    cluster: &Cluster,
    command: &Command,
    pins: &BTreeMap<PinSeq, &Pin>,
    input: &PlanInput<'_>,
) -> Option<(PinSeq, u64, Vec<PeerId>)> {
    let (Command::SetAllocations {
        seq, allocations, ..
    }
    | Command::AddCopies {
        seq,
        peers: allocations,
        ..
    }) = command
    else {
        return None;
    };
    let pin = pins.get(seq)?;
    let new = allocations.iter().filter(|p| !pin.allocations.contains(p));
    let new: Vec<PeerId> = new.cloned().collect();
    cluster.leader().reserve(&new, input.own_bytes(pin));
    Some((*seq, pin.spec.size, new))
}

async fn release_replicas(
    cluster: &Cluster,
    release: &Release,
    urgency: Urgency,
    pins: &BTreeMap<PinSeq, &Pin>,
    input: &PlanInput<'_>,
) {
    let Some(pin) = pins.get(&release.seq) else {
        return;
    };
    // A query lets the holder hash its copy, and the result would expire during a slow move.
    let (mut reported, mut pending) = (Vec::new(), Vec::new());
    for peer in &release.holders {
        match reported_phase(cluster, peer, pin.seq) {
            Some(PinPhase::Pinned) => reported.push(peer.clone()),
            // After a change of the pin, its holders report their copies at different times.
            Some(PinPhase::PinQueued | PinPhase::Pinning) => pending.push(peer.clone()),
            _ => {}
        }
    }
    if input.awaits_family(pin, &reported, &pending) {
        return;
    }
    if release_command(pin, input, &reported).is_none() && !is_injected(Mutation::ReleaseOnGossip) {
        return;
    }
    let mut confirmed = Vec::new();
    let responses = ask_holders(cluster, release).await;
    for (peer, holds) in release.holders.iter().zip(responses) {
        match holds {
            Confirmation::Hashed => confirmed.push(peer.clone()),
            Confirmation::Absent => {}
            // The holder is still hashing. It would lose its copy only because it is slower.
            _ if urgency == Urgency::Surplus
                && reported_phase(cluster, peer, pin.seq) == Some(PinPhase::Pinned) =>
            {
                return;
            }
            _ => {}
        }
    }
    if let Some(command) = release_command(pin, input, &confirmed)
        && !unpins_kept_copy(cluster, pin, &command)
    {
        tracing::debug!(?command, "releasing replicas");
        let _members = cluster.leader().hold_members().await;
        propose(cluster, command).await;
    }
}

/// Returns whether a released peer uses the IPFS node of a peer that keeps the pin.
fn unpins_kept_copy(cluster: &Cluster, pin: &Pin, release: &Command) -> bool {
    let Command::SetAllocations {
        allocations: kept, ..
    } = release
    else {
        return false;
    };
    let mut released = pin.allocations.iter().filter(|peer| !kept.contains(peer));
    released.any(|peer| {
        kept.iter()
            .any(|kept| !cluster.monitor().has_other_store(kept, peer))
    })
}

/// Returns whether the command was applied.
async fn propose(cluster: &Cluster, command: Command) -> bool {
    match cluster.leader().propose_internal(command).await {
        Ok(_) => true,
        // The pin changed, so the next round plans its repair again.
        Err(WriteError::Conflict) => false,
        Err(error) => {
            tracing::debug!(%error, "repair step rejected");
            false
        }
    }
}

/// Returns the response of each holder. Queries all of them concurrently, because a confirmation
/// soon becomes outdated.
async fn ask_holders(cluster: &Cluster, release: &Release) -> Vec<Confirmation> {
    if is_injected(Mutation::ReleaseOnGossip) {
        return vec![Confirmation::Hashed; release.holders.len()];
    }
    let Release { seq, rev, .. } = *release;
    let queries = release.holders.iter().map(|peer| async move {
        let response = timeout(CONFIRMATION_AGE_MAX, cluster.ask_for_copy(peer, seq, rev)).await;
        tracing::debug!(%peer, %seq, ?response, "asked holder for its copy");
        response.unwrap_or(Confirmation::Reading)
    });
    join_all(queries).await
}

fn reported_phase(cluster: &Cluster, peer: &PeerId, seq: PinSeq) -> Option<PinPhase> {
    cluster.status_tables().read(|t| t.last_phase(peer, seq))
}

/// Returns whether a peer reports a copy, and it and its IPFS node respond.
pub(crate) fn reports_usable_copy(cluster: &Cluster, peer: &PeerId, seq: PinSeq) -> bool {
    cluster.is_reachable(peer)
        && cluster.monitor().uncounted_store(peer).is_none()
        && reported_phase(cluster, peer, seq) == Some(PinPhase::Pinned)
}
