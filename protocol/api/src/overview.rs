//! State of the cluster: peers, classes of pins, and problems with their next steps.
//!
//! The overview, the health endpoints, the events and the log use the same [`Problem`].

use std::{fmt, str::FromStr};

use ipfs_cluster_core::{id::PeerId, token::TokenScope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{health::RepairReport, network::Reachability, time::Time};

/// State of the cluster, as the contacted peer knows it. Unknown values are `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// Highest severity of the problems. `info` counts as `ok`.
    pub status: ClusterStatus,
    /// Contacted peer.
    pub peer: PeerId,
    /// Rights of the client.
    pub scope: TokenScope,
    /// Public address of the gateway for links, from the configuration.
    pub gateway: Option<String>,
    /// Current leader.
    pub leader: Option<PeerId>,
    /// Whether a leader with a quorum is available. Without it, pins are read-only.
    pub quorum: bool,
    /// Number of peers that vote.
    pub voters: u32,
    /// Number of voters that respond.
    pub voters_up: u32,
    /// Number of further voters that can fail without the loss of the quorum.
    pub failures_tolerated: u32,
    /// Number of recoveries without a quorum, plus 1.
    pub epoch: u64,
    /// Members of the cluster, by name.
    pub peers: Vec<OverviewPeer>,
    /// Classes of the pins. `null` while the contacted peer counts them for the first time, and without a quorum
    /// until it knows which members are down.
    pub pins: Option<PinClasses>,
    /// Progress of the repair. `null` if the leader does not respond.
    pub repair: Option<RepairReport>,
    /// Current problems, the most severe first.
    pub problems: Vec<Problem>,
    /// Number of the tenants.
    #[serde(default)]
    pub tenants: u64,
}

/// Figures of the cluster at one time. Unknown values are `null`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct OverviewSample {
    /// Time of the figures.
    pub time: Time,
    /// Size of the blocks on all peers that respond, in bytes. Each copy counts.
    pub stored_bytes: Option<u64>,
    /// Number of pins that peers still have to fetch.
    pub waiting: Option<u64>,
    /// Number of pins that have lost copies.
    pub to_repair: Option<u64>,
}

/// Member of the cluster. Unknown values are `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OverviewPeer {
    /// Peer ID.
    pub id: PeerId,
    /// Configured name.
    pub name: String,
    /// `up`, `down` or `unknown`, then the maintenance of the peer.
    pub state: Vec<PeerState>,
    /// Role in Raft.
    pub role: PeerRole,
    /// Version of the software.
    pub version: Option<String>,
    /// Free space for pins in bytes.
    pub free_bytes: Option<u64>,
    /// Capacity of the IPFS repository in bytes: the smaller of its limit and its disk.
    pub total_bytes: Option<u64>,
    /// Number of pins that the peer should hold.
    pub pins: Option<u64>,
    /// Number of pins that the peer still has to fetch.
    pub queued: Option<u64>,
    /// Number of pins whose last attempt failed.
    pub failing: Option<u64>,
    /// Time from which the peer is down. `null` if the peer is up.
    pub down_since: Option<Time>,
    /// End of the cordon. `null` if it has no end.
    pub cordoned_until: Option<Time>,
    /// Time since which the peer has hashed each of its copies. `null` if it is unknown.
    #[serde(default)]
    pub verified_at: Option<Time>,
    /// Way in which other IPFS nodes reach the embedded node of the peer. `null` if the node announces
    /// nothing.
    #[serde(default)]
    pub reachability: Option<Reachability>,
}

impl OverviewPeer {
    /// Returns whether the peer responds.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state.contains(&PeerState::Up)
    }
}

/// Availability or maintenance of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PeerState {
    /// The peer responds.
    Up,
    /// The peer does not respond.
    Down,
    /// The peer receives no new pins.
    Cordoned,
    /// The pins of the peer move to other peers.
    Draining,
    /// The pins of the peer move to other peers, and the peer then leaves the cluster.
    Removing,
    /// The peer has not responded since the contacted peer started, or is disconnected while the
    /// cluster has no quorum. Also a state that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl PeerState {
    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Cordoned => "cordoned",
            Self::Draining => "draining",
            Self::Removing => "removing",
            Self::Unknown => "unknown",
        }
    }
}

/// Role of a peer in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PeerRole {
    /// Voter that accepts writes.
    Leader,
    /// Peer that votes.
    Voter,
    /// Peer that receives the log but does not vote.
    Learner,
}

impl PeerRole {
    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Learner => "learner",
        }
    }
}

/// Numbers of pins by class. Each pin is in one class.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PinClasses {
    /// Number of pins. Sharded content counts with its parts, because no peer stores its root.
    pub total: u64,
    /// Pins with at least their minimum of live replicas.
    pub replicated: u64,
    /// Pins that peers still have to fetch.
    pub pending: u64,
    /// Pins of the class `pending` without a complete replica on any peer.
    #[serde(default)]
    pub without_copy: u64,
    /// Pins that lost replicas, but have a live one.
    pub under_replicated: u64,
    /// Pins whose replicas are all lost, or on peers that do not respond.
    pub unavailable: u64,
    /// Pins of the class `unavailable` that had a replica, and have none on any peer.
    #[serde(default)]
    pub lost: u64,
    /// Pins of any class whose last attempt failed on a peer.
    pub failing: u64,
    /// Time of the count.
    pub counted_at: Time,
}

impl PinClasses {
    /// Adds the numbers of other pins.
    pub fn add(&mut self, other: &Self) {
        self.total += other.total;
        self.replicated += other.replicated;
        self.pending += other.pending;
        self.without_copy += other.without_copy;
        self.under_replicated += other.under_replicated;
        self.unavailable += other.unavailable;
        self.lost += other.lost;
        self.failing += other.failing;
    }

    /// Returns the number of pins in a class.
    #[must_use]
    pub fn of(&self, class: ReplicaClass) -> u64 {
        match class {
            ReplicaClass::Replicated => self.replicated,
            ReplicaClass::Pending => self.pending,
            ReplicaClass::UnderReplicated => self.under_replicated,
            ReplicaClass::Unavailable => self.unavailable,
        }
    }
}

/// Availability of a pin. The first condition that applies determines the class, in the order
/// `replicated`, `unavailable`, `under_replicated`, `pending`.
///
/// A replica is live while its peer and the IPFS node of the peer respond.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaClass {
    /// The pin has at least its minimum of live replicas.
    Replicated,
    /// Peers that respond still have to fetch the content, or fail to.
    Pending,
    /// The pin has a live replica, and one of its peers does not respond or was removed.
    UnderReplicated,
    /// The pin has no live replica. A peer that does not respond may have one, or all are lost.
    Unavailable,
}

impl ReplicaClass {
    /// All classes, in the order of the overview.
    pub const ALL: [Self; 4] = [
        Self::Replicated,
        Self::Pending,
        Self::UnderReplicated,
        Self::Unavailable,
    ];

    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Replicated => "replicated",
            Self::Pending => "pending",
            Self::UnderReplicated => "under_replicated",
            Self::Unavailable => "unavailable",
        }
    }
}

impl fmt::Display for ReplicaClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Error of an unknown class of pins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid class: use replicated, pending, under_replicated or unavailable")]
pub struct ReplicaClassError;

impl FromStr for ReplicaClass {
    type Err = ReplicaClassError;

    /// Parses a name. Also accepts hyphens, as in the headings of the overview.
    fn from_str(text: &str) -> Result<Self, ReplicaClassError> {
        let name = text.replace('-', "_");
        let mut classes = Self::ALL.into_iter();
        classes
            .find(|class| class.as_str() == name)
            .ok_or(ReplicaClassError)
    }
}

/// State of the cluster in one word.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ClusterStatus {
    /// No problem needs an operator.
    #[default]
    Ok,
    /// An operator should act soon.
    Warning,
    /// An operator must act now.
    Critical,
}

impl ClusterStatus {
    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    /// Returns the highest severity of some problems.
    pub fn of<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Self {
        let severities = problems.into_iter().map(|problem| problem.severity.into());
        severities.max().unwrap_or_default()
    }
}

impl From<Severity> for ClusterStatus {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Info => Self::Ok,
            Severity::Warning => Self::Warning,
            Severity::Critical => Self::Critical,
        }
    }
}

/// Urgency of a problem.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// No action is necessary.
    Info,
    /// An operator should act soon.
    Warning,
    /// An operator must act now.
    Critical,
}

impl Severity {
    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// Problem with its next step. `code` and `peer` identify it; the texts change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// Kind of the problem.
    pub code: ProblemCode,
    /// Urgency of the next step.
    pub severity: Severity,
    /// Affected peer. `null` if the problem concerns the cluster.
    pub peer: Option<PeerId>,
    /// Start of the problem.
    pub since: Time,
    /// Description in one sentence, with names and numbers.
    pub message: String,
    /// Next step. A command comes last, after a colon.
    pub hint: String,
}

/// Kind of a problem.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCode {
    /// The peer has started, and still replays the log or waits for the metrics of the others.
    Recovering,
    /// A task of the peer makes no progress.
    TaskStalled,
    /// No leader has a quorum.
    QuorumLost,
    /// The cluster was recovered without the peer.
    Fenced,
    /// Pins had a replica, and no peer has one any more.
    PinsLost,
    /// Pins have no live replica.
    PinsUnavailable,
    /// The IPFS node of a peer lost content of its pins.
    ContentLost,
    /// A peer does not respond.
    PeerDown,
    /// No peer can take a missing replica.
    NoTarget,
    /// The disk of a peer is almost full.
    DiskFull,
    /// A peer cannot reach its IPFS node.
    IpfsUnreachable,
    /// The repair is paused.
    RepairPaused,
    /// The clock of a peer is wrong.
    ClockOff,
    /// The last attempt to pin or to unpin content failed.
    PinsFailing,
    /// The content of a website is not pinned, or denied.
    SiteUnpinned,
    /// A TLS certificate of a peer is missing, invalid or about to expire.
    Certificate,
    /// An IPNS name is about to expire or lacks its content, or the peer cannot decrypt a key.
    Names,
    /// The peer cannot update a denylist.
    Denylist,
    /// The contacted peer does not know the copies of all pins yet.
    StatusUnknown,
    /// A peer has not hashed all of its copies for two intervals.
    VerificationOverdue,
    /// The cluster has tenants, and other machines reach an API of the contacted peer without a login.
    OpenApi,
    /// Visitors of a website get an error, for another cause than `site_unpinned` and `certificate`.
    Site,
    /// The leader has failed to publish a catalog for 10 minutes.
    CatalogStale,
    /// A catalog selects more pins than it can list.
    CatalogTooLarge,
    /// Visitors of a preview get an error.
    Preview,
    /// The IPFS node of a peer accepts no writes, or the peer cannot record its requests to Kubo.
    IpfsUnwritable,
    /// Two peers use the same IPFS node.
    SharedStore,
    /// Pins wait on a peer that makes no progress.
    QueueStalled,
    /// The embedded node of a peer reaches no server of the DHT.
    DhtUnreachable,
    /// A part of sharded content has no pin.
    ShardsMissing,
    /// A peer has repaired damage within the last day.
    DamageRepaired,
    /// A peer meets another cluster with the same secret.
    OtherCluster,
    /// Members have different pins after the same writes.
    HistoryDiffers,
    /// Members have different values of a key that should agree.
    SettingsDiffer,
    /// A recovery has left only one peer, so no pin has a second copy.
    SinglePeer,
    /// A key of Go IPFS Cluster about trust or the place of data has no effect.
    IgnoredKey,
    /// A peer fails to send a notification.
    Notifications,
    /// The trash has pins whose writes a new leader lacked.
    WritesInterrupted,
    /// No peer reports a copy of content that the cluster has received.
    PinsUnconfirmed,
    /// The embedded IPFS node of a peer reads its packs after a start.
    StoreLoading,
    /// A version of a folder of the operator may lack files or has no pin, and is the newest one or holds up the retention.
    FolderIncomplete,
    /// Only the Kubo node of one peer has some mutable files or keys.
    NotReplicated,
    /// Pins that had their minimum of copies have fewer now, although their peers are up.
    PinsBelowMinimum,
    /// The Kubo node of a peer does not hash the blocks that `ipfs cat` and other commands read.
    ReadsUnhashed,
    /// A peer gets no new copies, because it lacks a metric of `allocate_by`, such as a tag.
    MetricMissing,
    /// A restore runs, was interrupted, or has not brought back all pins, content and records.
    RestoreUnfinished,
    /// Problem that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl ProblemCode {
    /// All problems that this version detects.
    pub const ALL: [Self; 46] = [
        Self::Recovering,
        Self::TaskStalled,
        Self::QuorumLost,
        Self::Fenced,
        Self::PinsLost,
        Self::PinsUnavailable,
        Self::ContentLost,
        Self::PeerDown,
        Self::NoTarget,
        Self::DiskFull,
        Self::IpfsUnreachable,
        Self::RepairPaused,
        Self::ClockOff,
        Self::PinsFailing,
        Self::SiteUnpinned,
        Self::Certificate,
        Self::Names,
        Self::Denylist,
        Self::StatusUnknown,
        Self::VerificationOverdue,
        Self::OpenApi,
        Self::Site,
        Self::CatalogStale,
        Self::CatalogTooLarge,
        Self::Preview,
        Self::IpfsUnwritable,
        Self::SharedStore,
        Self::QueueStalled,
        Self::DhtUnreachable,
        Self::ShardsMissing,
        Self::DamageRepaired,
        Self::OtherCluster,
        Self::HistoryDiffers,
        Self::SettingsDiffer,
        Self::SinglePeer,
        Self::IgnoredKey,
        Self::Notifications,
        Self::WritesInterrupted,
        Self::PinsUnconfirmed,
        Self::StoreLoading,
        Self::FolderIncomplete,
        Self::NotReplicated,
        Self::PinsBelowMinimum,
        Self::ReadsUnhashed,
        Self::MetricMissing,
        Self::RestoreUnfinished,
    ];

    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Recovering => "recovering",
            Self::TaskStalled => "task_stalled",
            Self::QuorumLost => "quorum_lost",
            Self::Fenced => "fenced",
            Self::PinsLost => "pins_lost",
            Self::PinsUnavailable => "pins_unavailable",
            Self::ContentLost => "content_lost",
            Self::PeerDown => "peer_down",
            Self::NoTarget => "no_target",
            Self::DiskFull => "disk_full",
            Self::IpfsUnreachable => "ipfs_unreachable",
            Self::RepairPaused => "repair_paused",
            Self::ClockOff => "clock_off",
            Self::PinsFailing => "pins_failing",
            Self::SiteUnpinned => "site_unpinned",
            Self::Certificate => "certificate",
            Self::Names => "names",
            Self::Denylist => "denylist",
            Self::OpenApi => "open_api",
            Self::Site => "site",
            Self::CatalogStale => "catalog_stale",
            Self::CatalogTooLarge => "catalog_too_large",
            Self::Preview => "preview",
            Self::IpfsUnwritable => "ipfs_unwritable",
            Self::SharedStore => "shared_store",
            Self::QueueStalled => "queue_stalled",
            Self::WritesInterrupted => "writes_interrupted",
            Self::PinsUnconfirmed => "pins_unconfirmed",
            Self::StoreLoading => "store_loading",
            Self::FolderIncomplete => "folder_incomplete",
            Self::NotReplicated => "not_replicated",
            Self::DhtUnreachable => "dht_unreachable",
            Self::ShardsMissing => "shards_missing",
            Self::DamageRepaired => "damage_repaired",
            Self::OtherCluster => "other_cluster",
            Self::HistoryDiffers => "history_differs",
            Self::SettingsDiffer => "settings_differ",
            Self::SinglePeer => "single_peer",
            Self::IgnoredKey => "ignored_key",
            Self::Notifications => "notifications",
            Self::PinsBelowMinimum => "pins_below_minimum",
            Self::ReadsUnhashed => "reads_unhashed",
            Self::MetricMissing => "metric_missing",
            Self::RestoreUnfinished => "restore_unfinished",
            Self::StatusUnknown => "status_unknown",
            Self::VerificationOverdue => "verification_overdue",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for ProblemCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Response of `/health/cluster`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterHealth {
    /// Highest severity of the problems. `info` counts as `ok`.
    pub status: ClusterStatus,
    /// Current problems, the most severe first.
    pub problems: Vec<Problem>,
}

/// Response of `/health/live` and `/health/ready`. Without credentials, it contains no details.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerHealth {
    /// Highest severity of the problems. `info` counts as `ok`.
    pub status: ClusterStatus,
    /// Problems that the endpoint checks.
    pub problems: Vec<PeerHealthProblem>,
}

/// Problem without details.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerHealthProblem {
    /// Kind of the problem.
    pub code: ProblemCode,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_json() {
        for code in ProblemCode::ALL {
            assert_eq!(serde_json::to_value(code).unwrap(), code.as_str());
        }
        for class in ReplicaClass::ALL {
            assert_eq!(serde_json::to_value(class).unwrap(), class.as_str());
            assert_eq!(class.as_str().parse(), Ok(class));
        }
        assert_eq!(
            "under-replicated".parse(),
            Ok(ReplicaClass::UnderReplicated)
        );
        assert_eq!("lost".parse::<ReplicaClass>(), Err(ReplicaClassError));
    }

    #[test]
    fn values_of_newer_versions_are_unknown() {
        let code: ProblemCode = serde_json::from_str("\"other\"").unwrap();
        assert_eq!(code, ProblemCode::Unknown);
        let state: PeerState = serde_json::from_str("\"other\"").unwrap();
        assert_eq!(state, PeerState::Unknown);
    }

    #[test]
    fn info_does_not_change_the_status() {
        let problem = |severity| Problem {
            code: ProblemCode::PeerDown,
            severity,
            peer: None,
            since: Time::ZERO,
            message: String::new(),
            hint: String::new(),
        };
        let problems = [problem(Severity::Info)];
        assert_eq!(ClusterStatus::of(&problems), ClusterStatus::Ok);
        let problems = [problem(Severity::Warning), problem(Severity::Info)];
        assert_eq!(ClusterStatus::of(&problems), ClusterStatus::Warning);
    }
}
