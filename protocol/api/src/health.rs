//! Repair report, metrics and alerts of the API, and the names of the stages of a write.
//!
//! `/metrics` (time) and `ipfs-cluster-ctl bench` (CPU time) use the same stage names.

use ipfs_cluster_core::id::{Cid, PeerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::Time;

/// Progress of the repair.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepairReport {
    /// Leader, which plans the repair.
    pub leader: Option<PeerId>,
    /// Whether the configuration enables repair.
    pub enabled: bool,
    /// Reason for a pause. Empty if the repair is active.
    pub paused: String,
    /// Number of pins that are unavailable or under-replicated, as in the overview.
    pub urgent: u64,
    /// Number of pins that have their minimum of live replicas, but fewer than at their placement.
    pub lacking: u64,
    /// Number of pins whose missing copies no peer can store.
    #[serde(default)]
    pub stuck: u64,
    /// The oldest 100 of these pins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stuck_pins: Vec<Cid>,
    /// Peers that are down, draining or removed, and still have allocations.
    pub peers: Vec<RepairPeer>,
    /// Number of pins with new allocations since the start of the leader's term.
    pub moved: u64,
    /// End of a pause by an operator. `null` without such a pause.
    #[serde(default)]
    pub paused_until: Option<Time>,
    /// Maximum number of pins that get new allocations per second, or 0 without a limit.
    #[serde(default)]
    pub pins_per_second: u64,
}

/// Peer whose pins need new allocations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepairPeer {
    /// Peer ID.
    pub peer: PeerId,
    /// `down`, `grace`, `store_broken`, `draining` or `removed`.
    pub state: String,
    /// Start of this state.
    pub since: Time,
    /// Planned start of the repair. Zero after the start.
    pub repair_at: Time,
    /// Number of pins that are still allocated to the peer.
    pub pins: u64,
    /// Name of the peer.
    #[serde(default)]
    pub name: String,
    /// Number of pins that left the peer since the start of the leader's term.
    #[serde(default)]
    pub moved: u64,
    /// Number of pins of the peer whose missing copies no other peer can store.
    #[serde(default)]
    pub no_target: u64,
    /// Estimated time in seconds until the pins have left the peer. `null` while they do not move.
    #[serde(default)]
    pub seconds: Option<u64>,
    /// Reason why other peers cannot fetch the remaining pins, with the next step. Empty if there is
    /// none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub obstacle: String,
}

/// Value of a metric on a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Metric {
    /// `ping`, `freespace`, `reposize`, `pinqueue` or `tag:KEY`.
    pub name: String,
    /// Peer that measured the value.
    pub peer: PeerId,
    /// Value as text. The value of `ping` is a JSON object or empty.
    pub value: String,
    /// Expiry in nanoseconds since the Unix epoch.
    pub expire: i64,
    /// Whether the peer could measure the value.
    pub valid: bool,
    /// Weight for the selection of peers. Larger values are better.
    pub weight: i64,
    /// Whether peers with equal values form a group.
    pub partitionable: bool,
    /// Time of arrival in nanoseconds since the Unix epoch.
    pub received_at: i64,
}

/// Expired metric.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// Latest value.
    #[serde(flatten)]
    pub metric: Metric,
    /// Time at which the expiry was detected.
    pub triggered_at: Time,
}

/// Placement by the leader.
pub const STAGE_DECIDE: &str = "decide";
/// Write to the Raft log.
pub const STAGE_APPEND: &str = "append";
/// Sync of the Raft log to the disk.
pub const STAGE_SYNC: &str = "sync";
/// Write and sync, if a single thread does both.
pub const STAGE_APPEND_AND_SYNC: &str = "append_sync";
/// Change of the state in memory.
pub const STAGE_APPLY: &str = "apply";
/// Write to the state file.
pub const STAGE_STATE_FILE: &str = "state_file";

#[cfg(test)]
mod tests {
    use ipfs_cluster_core::time::Timestamp;

    use super::*;

    #[test]
    fn alert_json_is_metric_plus_triggered_at() {
        let peer = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";
        let alert = Alert {
            metric: Metric {
                name: "pinqueue".to_owned(),
                peer: peer.parse().unwrap(),
                value: "0".to_owned(),
                expire: 1_795_355_470_427_573_622,
                valid: true,
                weight: 0,
                partitionable: false,
                received_at: 1_795_355_440_427_573_622,
            },
            triggered_at: Time::from(Timestamp(0)),
        };
        let text = serde_json::to_string(&alert).unwrap();
        assert_eq!(
            text,
            format!(
                r#"{{"name":"pinqueue","peer":"{peer}","value":"0","expire":1795355470427573622,"valid":true,"weight":0,"partitionable":false,"received_at":1795355440427573622,"triggered_at":"1970-01-01T00:00:00Z"}}"#
            )
        );
        assert_eq!(serde_json::from_str::<Alert>(&text).unwrap(), alert);
    }
}
