//! Executes the steps of a repair plan.
//!
//! Replacements come first. A copy is released only after the other holders confirm that they have
//! hashed theirs.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, future::join_all, stream};
use ipfs_cluster_protocol::{
    command::Command,
    id::{PeerId, PinSeq, Rev},
    mutation::{Mutation, is_injected},
    pin::{Pin, PinPhase},
    repair::{PlanInput, Release, RepairStep, Urgency, release_command},
    rpc::{RpcRequest, RpcResponse, WriteError},
};
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;

/// Maximum number of concurrent steps.
const CONCURRENT_STEPS: usize = 32;
/// Time after which a plan starts no further release. Holders that hash large pins would delay the
/// next repairs. A later round queries them again.
const RELEASE_TIME: Duration = Duration::from_secs(3);
/// Maximum age of a confirmation that permits the release of other copies. The next round queries
/// slower peers again.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(5);

/// Executes the steps of a plan for `pins`. Returns the number of pins with new replicas.
pub(super) async fn execute(
    cluster: &Cluster,
    steps: Vec<(Urgency, RepairStep)>,
    pins: &[Pin],
    input: &PlanInput<'_>,
) -> u64 {
    let pins: BTreeMap<PinSeq, &Pin> = pins.iter().map(|pin| (pin.seq, pin)).collect();
    let started_at = Instant::now();
    let results = stream::iter(steps).map(|(urgency, step)| {
        let pins = &pins;
        async move {
            match step {
                RepairStep::AddReplicas(command) => {
                    tracing::debug!(?urgency, ?command, "adding replicas");
                    reserve_space(cluster, &command, pins);
                    propose(cluster, *command).await
                }
                RepairStep::ReleaseReplicas(release) => {
                    if started_at.elapsed() < RELEASE_TIME {
                        release_replicas(cluster, &release, urgency, pins, input).await;
                    }
                    false
                }
            }
        }
    });
    let added = results.buffer_unordered(CONCURRENT_STEPS);
    added
        .fold(0, |sum, added| async move { sum + u64::from(added) })
        .await
}

/// Reserves space on the new peers of a pin, so that the next placements take it into account.
fn reserve_space(cluster: &Cluster, command: &Command, pins: &BTreeMap<PinSeq, &Pin>) {
    if let Command::SetAllocations {
        seq, allocations, ..
    } = command
        && let Some(pin) = pins.get(seq)
    {
        let new = allocations.iter().filter(|p| !pin.allocations.contains(p));
        let new: Vec<PeerId> = new.cloned().collect();
        cluster.leader().reserve(&new, pin.spec.size);
    }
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
    let mut reported = release.holders.clone();
    reported.retain(|peer| reports_copy(cluster, peer, pin.seq));
    if release_command(pin, input, &reported).is_none() && !is_injected(Mutation::ReleaseOnGossip) {
        return;
    }
    let mut confirmed = Vec::new();
    let responses = ask_holders(cluster, release).await;
    for (peer, holds) in release.holders.iter().zip(responses) {
        match holds {
            Some(true) => confirmed.push(peer.clone()),
            // The holder is still hashing. It would lose its copy only because it is slower.
            None if urgency == Urgency::Surplus && reports_copy(cluster, peer, pin.seq) => return,
            _ => {}
        }
    }
    if let Some(command) = release_command(pin, input, &confirmed) {
        tracing::debug!(?command, "releasing replicas");
        let _members = cluster.leader().hold_members().await;
        propose(cluster, command).await;
    }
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

/// Returns the response of each holder, or `None` if the holder is not certain. Queries all of them
/// concurrently, because a confirmation soon becomes outdated.
async fn ask_holders(cluster: &Cluster, release: &Release) -> Vec<Option<bool>> {
    if is_injected(Mutation::ReleaseOnGossip) {
        return vec![Some(true); release.holders.len()];
    }
    let Release { seq, rev, .. } = *release;
    let queries = release.holders.iter().map(|peer| async move {
        let response = cluster.call(peer, RpcRequest::HasPin { seq, rev });
        match timeout(CONFIRMATION_AGE_MAX, response).await {
            Ok(Ok(RpcResponse::Bool(holds))) => Some(holds),
            failed => {
                tracing::debug!(%peer, %seq, ?failed, "holder did not confirm pin");
                None
            }
        }
    });
    join_all(queries).await
}

fn reports_copy(cluster: &Cluster, peer: &PeerId, seq: PinSeq) -> bool {
    let tables = cluster.status_tables();
    tables.read(|t| matches!(t.status(peer, seq, Rev(0)), Some((PinPhase::Pinned, _))))
}
