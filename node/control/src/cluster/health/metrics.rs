//! Metrics of the cluster and of this peer, one row each.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use ipfs_cluster_consensus::Role;
use ipfs_cluster_protocol::{
    api::{
        health::{STAGE_APPEND, STAGE_APPLY, STAGE_DECIDE, STAGE_SYNC},
        overview::{ProblemCode, ReplicaClass},
    },
    id::PeerId,
    pin::PinPhase,
};
use ipfs_cluster_runtime::{metrics::Metric, stage::StageTotals};

use crate::cluster::Cluster;

impl Cluster {
    /// Returns the current metrics of this peer.
    pub fn prometheus_metrics(&self) -> Vec<Metric> {
        let mut metrics = self.raft_metrics();
        metrics.extend(self.member_metrics());
        metrics.extend(self.pin_metrics());
        metrics.extend(self.upload_metrics());
        metrics.extend(self.write_metrics());
        metrics.extend(self.health_metrics());
        metrics.extend(self.announcement_metrics());
        metrics.extend(self.verification_metrics());
        metrics.extend(self.tenant_metrics());
        metrics.extend(self.0.extension.metrics());
        metrics
    }

    fn raft_metrics(&self) -> Vec<Metric> {
        let raft = self.0.consensus.status().borrow().clone();
        let role = match raft.role {
            Role::Stopped => "stopped",
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
        };
        let gauge = Metric::gauge::<u64>;
        vec![
            Metric::gauges(
                "ipfscluster_raft_role",
                "1 for the current role of this peer",
                "role",
                [(role, 1_u64)],
            ),
            gauge("ipfscluster_raft_term", "Current term", raft.term),
            gauge(
                "ipfscluster_raft_last_index",
                "Index of the last log entry",
                raft.last_index.0,
            ),
            gauge(
                "ipfscluster_raft_committed_index",
                "Index of the last committed log entry",
                raft.committed.0,
            ),
            gauge(
                "ipfscluster_raft_applied_index",
                "Index of the last applied log entry",
                raft.applied.0,
            ),
            gauge(
                "ipfscluster_raft_voters",
                "Voting members",
                raft.voters.len() as u64,
            ),
            gauge(
                "ipfscluster_raft_voters_changing",
                "1 while a quorum needs majorities of the old and the new voters",
                u64::from(self.0.consensus.is_changing_voters()),
            ),
        ]
    }

    fn member_metrics(&self) -> Vec<Metric> {
        let members = self.0.consensus.members();
        let members: Vec<PeerId> = members.borrow().members.keys().cloned().collect();
        let net = &self.0.net;
        let is_connected = |peer: &&PeerId| **peer == self.0.local_peer || net.is_connected(peer);
        let connected = members.iter().filter(is_connected).count();
        // Only one of the two informers is enabled.
        let mut disk = ["freespace", "reposize"].into_iter();
        let disk = disk.find_map(|name| self.0.monitor.current_metric(name, &self.0.local_peer));
        let mut metrics = vec![
            Metric::gauge(
                "ipfscluster_members",
                "Members of the cluster",
                members.len(),
            ),
            Metric::gauge(
                "ipfscluster_members_connected",
                "Members with a connection to this peer, including this peer",
                connected,
            ),
            Metric::counters(
                "ipfscluster_gossip_messages",
                "Gossip messages by outcome",
                "outcome",
                self.0.net.gossip_counters(),
            ),
        ];
        metrics.extend(disk.map(|metric| {
            Metric::gauge(
                "ipfscluster_informer_disk",
                "Latest weight of the disk informer",
                metric.metric.weight,
            )
        }));
        metrics
    }

    fn pin_metrics(&self) -> Vec<Metric> {
        let phases = self.0.tables.read_own(|own| own.phases().counts());
        let (started, failed) = self.0.tracker.pin_counts();
        let load = self.0.tracker.load();
        let repair = self.0.repair.borrow().clone();
        let gauge = Metric::gauge::<u64>;
        vec![
            gauge(
                "ipfscluster_pins",
                "Pins of the cluster",
                self.0.pin_count.load(Ordering::Relaxed),
            ),
            gauge(
                "ipfscluster_pins_pin_queued",
                "Pins that wait for a worker of this peer",
                phases.get(PinPhase::PinQueued),
            ),
            gauge(
                "ipfscluster_pins_pinning",
                "Pins whose content this peer fetches",
                phases.get(PinPhase::Pinning),
            ),
            gauge(
                "ipfscluster_pins_pin_error",
                "Pins that failed on this peer",
                phases.get(PinPhase::PinError),
            ),
            gauge(
                "ipfscluster_pins_ipfs_pins",
                "Pins on the IPFS node of this peer",
                phases.get(PinPhase::Pinned),
            ),
            gauge(
                "ipfscluster_pins_pin_add",
                "Pin requests to the IPFS node",
                started,
            ),
            gauge(
                "ipfscluster_pins_pin_add_errors",
                "Failed pin requests to the IPFS node",
                failed,
            ),
            Metric::gauges(
                "ipfscluster_queue_length",
                "Length of the pin queue: all jobs, ready jobs and running jobs",
                "queue",
                [
                    ("tracker", load.queued),
                    ("tracker_pressing", load.runnable),
                    ("tracker_running", load.running),
                ],
            ),
            Metric::gauges(
                "ipfscluster_repair_pins",
                "Pins with missing replicas, and pins that the leader has moved",
                "urgency",
                [
                    ("urgent", repair.urgent),
                    ("lacking", repair.lacking),
                    ("moved", repair.moved),
                ],
            ),
        ]
    }

    /// Returns the metrics for alerts. They are absent until the values are known.
    fn health_metrics(&self) -> Vec<Metric> {
        let mut metrics = Vec::new();
        if let Some((problems, quorum)) = self.latest_problems() {
            metrics.push(Metric::gauge(
                "ipfscluster_quorum",
                "Whether a leader with a quorum is available: 0 or 1",
                u64::from(quorum),
            ));
            let count = |code| problems.iter().filter(|found| **found == code).count();
            metrics.push(Metric::gauges(
                "ipfscluster_problems",
                "Problems of the cluster by code",
                "code",
                ProblemCode::ALL.map(|code| (code.as_str(), count(code))),
            ));
        }
        if let Some(classes) = self.0.replicas.classes() {
            metrics.push(Metric::gauge(
                "ipfscluster_pins_lost",
                "Pins of the cluster that had a copy and have none",
                classes.lost,
            ));
            metrics.push(Metric::gauges(
                "ipfscluster_pins_by_replicas",
                "Pins of the cluster by the availability of their replicas",
                "class",
                ReplicaClass::ALL.map(|class| (class.as_str(), classes.of(class))),
            ));
        }
        metrics
    }

    /// Returns the metrics of the public IPFS network. They are absent if the IPFS node does not
    /// announce pins.
    fn announcement_metrics(&self) -> Vec<Metric> {
        let Some(totals) = self.0.ipfs.announcement_totals() else {
            return Vec::new();
        };
        vec![
            Metric::gauge(
                "ipfscluster_public_addresses",
                "Addresses at which other IPFS nodes reach the IPFS node of this peer",
                totals.public_addresses,
            ),
            Metric::gauges(
                "ipfscluster_pins_by_announcement",
                "Pins of this peer by their announcement to other IPFS nodes",
                "state",
                [
                    ("announced", totals.announced),
                    ("pending", totals.pending),
                    // Existing alerts compare this series.
                    ("over_limit", 0),
                ],
            ),
            Metric::counters(
                "ipfscluster_announcements",
                "Announcements of pins by outcome",
                "outcome",
                [("succeeded", totals.succeeded), ("failed", totals.failed)],
            ),
            Metric::gauge(
                "ipfscluster_announcement_delay_seconds",
                "Time for which the oldest due announcements of this peer have waited",
                totals.delay.as_secs(),
            ),
        ]
    }

    fn upload_metrics(&self) -> Vec<Metric> {
        let uploads = &self.0.upload_counters;
        let gauge = |name, help, count: &AtomicU64| {
            Metric::gauge(name, help, count.load(Ordering::Relaxed))
        };
        vec![
            gauge(
                "ipfscluster_blocks_put",
                "Uploaded blocks sent to the IPFS node",
                &uploads.sent,
            ),
            gauge(
                "ipfscluster_blocks_put_errors",
                "Uploaded blocks that the IPFS node rejected",
                &uploads.errors,
            ),
            gauge(
                "ipfscluster_blocks_added",
                "Uploaded blocks that the IPFS node stored",
                &uploads.stored,
            ),
            gauge(
                "ipfscluster_blocks_added_size",
                "Size of the stored uploaded blocks in bytes",
                &uploads.bytes,
            ),
        ]
    }

    fn write_metrics(&self) -> Vec<Metric> {
        let (append, sync) = self.0.consensus.log_write_times();
        let stages: [(&str, StageTotals); 4] = [
            (STAGE_DECIDE, self.0.leader.placement_time()),
            (STAGE_APPEND, append),
            (STAGE_SYNC, sync),
            (STAGE_APPLY, self.0.consensus.state().apply_time()),
        ];
        vec![
            Metric::counters(
                "ipfscluster_write_seconds",
                "Time in each stage of a write",
                "stage",
                stages.map(|(stage, totals)| (stage, Duration::from_nanos(totals.nanos))),
            ),
            Metric::counters(
                "ipfscluster_write_stage_runs",
                "Runs of each stage of a write",
                "stage",
                stages.map(|(stage, totals)| (stage, totals.runs)),
            ),
            // Dashboards of version 0.1.0 use the following metrics.
            Metric::counters(
                "ipfscluster_write_steps",
                "Former name of ipfscluster_write_stage_runs",
                "stage",
                stages.map(|(stage, totals)| (stage, totals.runs)),
            ),
            Metric::gauges(
                "ipfscluster_raft_profile",
                "Always auto, because all links use the same timeouts",
                "profile",
                [("auto", 1_u64)],
            ),
        ]
    }
}
