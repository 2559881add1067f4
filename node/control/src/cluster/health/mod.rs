//! Reports about the health of the cluster. This file returns metrics, alerts and repair status.

mod explain;
pub(crate) mod hints;
mod history;
mod lasting;
mod membership;
mod metrics;
pub(super) mod notify;
pub(super) mod overview;
mod own_checks;
mod problems;
pub(super) mod replicas;
mod shards;
pub(super) mod stalls;
mod unhashed;
mod unreplicated;

use std::{cmp::Reverse, sync::atomic::Ordering, time::Duration};

use ipfs_cluster_protocol::{
    api::{
        health::{Alert, Metric, RepairReport},
        hint::Reason,
        peers::Bandwidth,
        time::Time,
    },
    rpc::{RpcRequest, RpcResponse},
    state::StateHeader,
    time::Timestamp,
};
use tokio::time::timeout;

use super::{Cluster, ClusterError, health::hints::name_of, rpc::call_error};
use crate::monitor::{self, ReceivedMetric};

/// Name of the alert about a member with a later epoch.
const EPOCH_ALERT: &str = "epoch";
/// Timeout of the requests for the alerts and the repair status of the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval between two updates of the number of pins.
const PIN_COUNT_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Returns the current values of a metric, sorted by peer.
    #[must_use]
    pub fn metrics(&self, name: &str) -> Vec<Metric> {
        let metrics = self.0.monitor.current_metrics(name);
        metrics.iter().map(to_api_metric).collect()
    }

    /// Returns the names of all known metrics.
    #[must_use]
    pub fn metric_names(&self) -> Vec<String> {
        self.0.monitor.metric_names().into_iter().collect()
    }

    /// Returns the alerts of this peer and of the leader, the newest first. Only the leader has
    /// alerts about the repair.
    pub async fn alerts(&self) -> Vec<Alert> {
        let mut alerts = self.local_alerts();
        let leader = self.0.consensus.leader().borrow().clone();
        let Some(leader) = leader.filter(|leader| *leader != self.0.local_peer) else {
            return alerts;
        };
        let request = self.call(&leader, RpcRequest::Alerts);
        if let Ok(Ok(RpcResponse::Alerts(others))) = timeout(LEADER_TIMEOUT, request).await {
            let known = |metric: &Metric| {
                let mut alerts = alerts.iter().map(|alert| &alert.metric);
                alerts.any(|own| own.peer == metric.peer && own.name == metric.name)
            };
            let others = others.into_iter().filter(|(metric, _)| !known(metric));
            let others: Vec<Alert> = others
                .map(|(metric, triggered_at)| Alert {
                    metric,
                    triggered_at,
                })
                .collect();
            alerts.extend(others);
            alerts.sort_by_key(|alert| Reverse(alert.triggered_at));
        }
        alerts
    }

    /// Returns the alerts of this peer, the newest first.
    pub(super) fn local_alerts(&self) -> Vec<Alert> {
        let alert = |alert: &monitor::Alert| Alert {
            metric: to_api_metric(&alert.metric),
            triggered_at: Time::from(alert.raised_at),
        };
        self.0.monitor.alerts().iter().map(alert).collect()
    }

    /// Raises an alert while a member is in a later epoch than the cluster with the quorum. Runs
    /// until the peer stops.
    pub async fn run_epoch_alert(self) {
        let mut disputed = self.0.consensus.disputed_epoch();
        let (monitor, local) = (&self.0.monitor, &self.0.local_peer);
        loop {
            let epoch = *disputed.borrow_and_update();
            match epoch {
                Some(epoch) => {
                    let text = format!(
                        "a member is in epoch {epoch}, but this cluster has a quorum; run \"state \
                         cleanup\" on that member, then rejoin"
                    );
                    monitor.raise_alert(EPOCH_ALERT, local, text);
                }
                None => monitor.clear_alert(EPOCH_ALERT, local),
            }
            if disputed.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the network traffic between the peers by protocol.
    #[must_use]
    pub fn bandwidth(&self) -> Bandwidth {
        self.0.net.bandwidth()
    }

    /// Updates the number of pins in the state until the peer stops.
    pub async fn run_pin_counter(self) {
        let mut applied = self.0.consensus.state().applied();
        loop {
            let counted = self.0.consensus.state().read(StateHeader::load).await;
            if let Ok(system) = counted {
                self.0.pin_count.store(system.live_pins, Ordering::Relaxed);
            }
            tokio::time::sleep(PIN_COUNT_INTERVAL).await;
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the status of the repair, which the leader executes.
    pub async fn repair_status(&self) -> Result<RepairReport, ClusterError> {
        let leader = self.0.consensus.leader().borrow().clone();
        let leader = leader.ok_or(ClusterError::NoLeader)?;
        let request = self.call(&leader, RpcRequest::Repair);
        let response = timeout(LEADER_TIMEOUT, request).await;
        match response.unwrap_or_else(|_| Err("timeout".to_owned())) {
            Ok(RpcResponse::Repair(report)) => Ok(*report),
            failed => {
                let error = call_error(failed);
                tracing::debug!(%leader, error, "failed to read repair status");
                let members = self.members().await.unwrap_or_default();
                let name = name_of(&leader, &members);
                Err(ClusterError::Unavailable(Reason::new(
                    format!("failed to read repair status: leader {name} does not respond"),
                    "retry in a few seconds, or check the voters: `ipfs-cluster-ctl overview`",
                )))
            }
        }
    }
}

/// Converts a metric for the API.
fn to_api_metric(received: &ReceivedMetric) -> Metric {
    let nanos = |at: Timestamp| {
        i64::try_from(at.0)
            .unwrap_or(i64::MAX)
            .saturating_mul(1_000_000)
    };
    Metric {
        name: received.metric.name.clone(),
        peer: received.metric.peer.clone(),
        value: received.metric.value.clone(),
        expire: nanos(received.expires_at()),
        valid: received.metric.valid,
        weight: received.metric.weight,
        partitionable: received.metric.partitionable,
        received_at: nanos(received.received_at),
    }
}
